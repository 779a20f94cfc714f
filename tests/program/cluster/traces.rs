//! The spans of a cluster: of hosts that stop leading, and lost ones.

use std::collections::HashSet;

use super::Cluster;
use crate::alerts::{Recording, Scrape};
use crate::traces::collector::Collector;
use crate::traces::put_traced;

#[test]
fn spans_outlast_a_change_of_the_leader_and_the_end_of_their_host() {
    let collector = Collector::start(&[]);
    let cluster = Cluster::of(2, &["--otlp", &collector.url]);
    let mut ids = HashSet::new();
    for next in [Some(1), Some(0), None] {
        put_traced(&cluster.client(), "jobs", 1);
        match next {
            Some(host) => _ = cluster.ask(0, &format!("lead {}", cluster.ip(host))).well(),
            None => cluster.server(cluster.leader()).signal("TERM"),
        }
        let span = collector.spans(1).remove(0);
        assert!(ids.insert(span["spanId"].to_string()), "the id of {span} was used before");
    }
}

#[ignore = "needs promtool"]
#[test]
fn lost_spans_raise_one_alert_for_a_cluster() {
    let collector = Collector::start(&["401 No"]);
    let cluster = Cluster::of(2, &["--otlp", &collector.url]);
    let hosts = [0, 1].map(|host| &*cluster.server(host).address);
    let client = cluster.client();
    put_traced(&client, "jobs", 1);
    client.purge(client.open("jobs").expect("it exists")).expect("purged");
    let lost = Scrape::when(&hosts, |it| it.sum("spans_dropped_total") == 2.0);
    let query = r#"count(ALERTS{alertname="RingwaySpansLost", alertstate="firing"})"#;
    let once = serde_json::json!([{ "labels": "{}", "value": 1 }]);
    Recording::repeating(&Scrape::default(), &lost).answers(&[(query.to_owned(), once)]);
}
