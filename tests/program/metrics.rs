//! `/metrics` as Prometheus reads it.

use std::collections::{HashMap, HashSet};
use std::io::Write;
use std::process::{Command, Stdio};

use ringway_client::TakeOptions;

use crate::command::{Finished, Server};
use crate::deploy::queries_of_the_dashboard;

fn get(server: &Server, path: &str) -> String {
    let mut command = Command::new("curl");
    command.args(["-sS", "-m", "30", &format!("http://{}{path}", server.address)]);
    Finished::new(command.output().expect("curl is there")).well()
}

/// The samples of a page, whose form is checked.
fn samples(page: &str) -> HashMap<&str, f64> {
    let (mut kinds, mut samples, mut current) = (HashSet::new(), HashMap::new(), "");
    for line in page.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, _) = rest.split_once(' ').expect("a name and a type");
            assert!(kinds.insert(name), "{name} is described twice");
            current = name;
        } else if !line.starts_with("# HELP ") {
            let (sample, value) = line.rsplit_once(' ').expect("a sample and its value");
            let name = sample.split('{').next().unwrap_or_default();
            let of_histogram = ["_bucket", "_sum", "_count"];
            let base = of_histogram.iter().find_map(|end| name.strip_suffix(end));
            let is_described = name == current || base == Some(current);
            assert!(is_described, "{sample} follows its description");
            let value = value.parse().expect("a number");
            assert!(samples.insert(sample, value).is_none(), "{sample} is there twice");
        }
    }
    samples
}

#[ignore = "needs promtool"]
#[test]
fn the_figures_of_shards_and_queues_are_there() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let jobs = client.declare("jobs", None).expect("made");
    client.put(jobs, &["one", "two", "three"]).expect("put");
    let one = TakeOptions { messages_max: 1, ..TakeOptions::default() };
    let taken = client.take(jobs, &one).expect("taken");
    client.ack(&taken, &[taken.all()]).expect("acknowledged");
    for number in 0..30 {
        client.declare(&format!("many/{number}"), None).expect("made");
    }
    client.open("nothing").expect_err("there is no such queue");
    let worker = r#"{"state":"idle","jobs":12,"errors":0,"restarts":0,"memory_bytes":9}"#;
    let pool = r#""queue":"jobs","host":"here","pid":7,"waiting":0"#;
    client.report(jobs, &format!("{{{pool},\"workers\":[{worker}]}}")).expect("reported");
    let page = get(&server, "/metrics");
    let found = samples(&page);
    assert_eq!(found["ringway_queue_messages{queue=\"jobs\"}"], 2.0);
    assert_eq!(found["ringway_queue_acknowledged_total{queue=\"jobs\"}"], 1.0);
    let put = |shard: u32| found[&*format!("ringway_messages_put_total{{shard=\"{shard}\"}}")];
    assert!(put(0) + put(1) >= 3.0);
    assert!(found["ringway_memory_bytes"] > 1e6);
    let queues = |page: &str| page.matches("\nringway_queue_ready{").count();
    assert_eq!(queues(&page), 31);
    assert_eq!(queues(&get(&server, "/metrics?queues=10")), 10);
    assert_eq!(queues(&get(&server, "/metrics?prefix=many/2")), 11);
    assert!(get(&server, "/metrics?queue=jobs").contains("'queue' is unknown"));

    let put = "ringway_request_duration_seconds_count{shard=\"0\",request=\"put\"}";
    let other = put.replace("shard=\"0\"", "shard=\"1\"");
    let puts = found.get(put).unwrap_or(&0.0) + found.get(&*other).unwrap_or(&0.0);
    assert!(puts >= 1.0, "{page}");
    assert!(page.contains("ringway_requests_refused_total{"), "{page}");
    assert_eq!(found["ringway_pool_jobs_total{queue=\"jobs\",host=\"here\",pid=\"7\"}"], 12.0);

    let queries = queries_of_the_dashboard();
    let is_name = |letter: char| letter.is_ascii_lowercase() || letter == '_';
    let words = queries.iter().flat_map(|query| query.split(|letter| !is_name(letter)));
    let metrics: HashSet<_> = words.filter(|word| word.starts_with("ringway_")).collect();
    assert!(metrics.len() > 20, "the dashboard names metrics");
    for metric in metrics.into_iter().filter(|it| !it.starts_with("ringway_member_")) {
        let metric = metric.trim_end_matches("_bucket");
        assert!(page.contains(&format!("# TYPE {metric} ")), "there is no metric {metric}");
    }

    let mut promtool = Command::new("promtool");
    promtool.args(["check", "metrics"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut checking = promtool.spawn().expect("promtool is installed");
    checking.stdin.take().expect("stdin is piped").write_all(page.as_bytes()).expect("it reads");
    Finished::new(checking.wait_with_output().expect("it ends")).well();
}

#[ignore = "needs promtool"]
#[test]
fn prometheus_understands_the_alerts_and_the_queries_of_the_dashboard() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let rules = folder.path().join("queries.yml");
    let queries = queries_of_the_dashboard();
    let queries = queries.iter().enumerate().map(|(number, query)| {
        // Grafana replaces its variables.
        let query = query.replace("$__rate_interval", "1m").replace("$instance", ".*");
        let query = query.replace("$queue", ".*");
        format!("      - record: ringway:query{number}\n        expr: {query:?}\n")
    });
    let queries: String = queries.collect();
    let text = format!("groups:\n  - name: dashboard\n    rules:\n{queries}");
    std::fs::write(&rules, text).expect("written");
    let mut promtool = Command::new("promtool");
    promtool.args(["check", "rules", concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/alerts.yml")]);
    Finished::new(promtool.arg(rules).output().expect("promtool is installed")).well();
}

#[test]
fn a_spread_queue_has_each_of_its_series_once() {
    let server = Server::start(&["--shards", "3"]);
    server.queue(&["declare", "wide", "--spread", "3"]).well();
    server.queue(&["put", "wide", "a"]).well();
    let text = crate::http::get(&server.address, "/metrics");
    assert_eq!(text.matches("ringway_queue_ready{queue=\"wide\"} 1\n").count(), 1, "{text}");
}
