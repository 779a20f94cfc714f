//! Saved results: their comparison, the sum of several hosts, and the guide that uses them.

use std::fs;
use std::process::Command;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use super::{begin, briefly, end, fails, number, passes, serve};
use crate::command::{Finished, run, without_settings};

fn read(path: &str) -> Value {
    serde_json::from_slice(&fs::read(path).expect("it was saved")).expect("it is JSON")
}

#[test]
fn a_regression_of_over_a_fifth_fails_a_comparison() {
    let (server, folder) = (serve(1), tempfile::tempdir().expect("a temporary folder"));
    let [before, after] =
        ["before", "after"].map(|it| folder.path().join(it).display().to_string());
    let printed = passes(briefly(&server.address, &format!("--rate=1k --save={before}")));
    let compare = |later: &Value| {
        fs::write(&after, later.to_string()).expect("the test's own file");
        run(&["compare", &before, &after]).code
    };
    let mut saved = read(&before);
    assert_eq!([compare(&saved), compare(&printed)], [Some(0); 2]);
    saved["loads"][0]["report"]["latency_ns_by_kind"]["ack"]["p50"] = json!(10_000_000);
    // Parts of the earlier run with these numbers of messages; the changed figure; the exit code.
    for (parts, path, factor, code) in [
        ([9, 9], "messages_per_second", 0.82, 0),
        ([9, 9], "messages_per_second", 0.78, 1),
        ([3, 9], "messages_per_second", 0.78, 3),
        ([9, 9], "latency_ns_by_kind/ack/p50", 1.18, 0),
        ([9, 9], "latency_ns_by_kind/ack/p50", 1.22, 1),
        ([9, 9], "latency_ns_by_kind/take/p99", 1000.0, 1),
    ] {
        let spans = parts.map(|messages| json!({ "messages": messages, "latencies": "1000:9" }));
        saved["loads"][0]["report"]["histograms"]["timeline"]["spans"] = json!(spans);
        fs::write(&before, saved.to_string()).expect("the test's own file");
        let mut later = saved.clone();
        let figure =
            later["loads"][0]["report"].pointer_mut(&format!("/{path}")).expect("a figure");
        *figure = json!((figure.as_f64().expect("a number") * factor).round() as u64);
        assert_eq!(compare(&later), Some(code), "{path} x {factor}");
    }
    assert_eq!(compare(&json!({ "format": 9 })), Some(2));
    assert_eq!(compare(&json!({})), Some(2));
    // A run that could not begin replaces the file, and proves nothing on either side.
    fails(super::load(&crate::command::free_address(), &format!("--save={after}")), "connect");
    assert_eq!(
        [[&before, &after], [&after, &before]].map(|[a, b]| run(&["compare", a, b]).code),
        [Some(1); 2]
    );
}

#[test]
fn the_output_of_the_last_release_is_read() {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/program/load/saved.json");
    assert!(run(&["compare", file, file]).well().contains("load: put p99"));
    assert!(run(&["report", file, "--html=/dev/stdout"]).well().contains("Throughput over time"));
}

#[test]
fn hosts_have_their_own_queues_and_add_up_with_whole_histograms() {
    let (server, folder) = (serve(1), tempfile::tempdir().expect("a temporary folder"));
    let files = ["one", "other"].map(|it| folder.path().join(it).display().to_string());
    let start = UNIX_EPOCH.elapsed().expect("after 1970").as_secs() + 6;
    let flags =
        format!("--op=put --rate=100 --duration=2s --queue-prefix=same. --keep --start-at={start}");
    let loads =
        files.each_ref().map(|file| begin(&server.address, &format!("{flags} --save={file}")));
    let [one, other] = loads.map(end).map(passes);
    assert!(number(&one, "began") >= start && number(&other, "began") >= start);
    assert_eq!(server.client().list("same.").expect("listed").len(), 2);
    let add = |later: u64, limit: &str| -> Value {
        for (file, (began, puts)) in files.iter().zip([(0, "1000:180"), (later, "2000:20")]) {
            let mut saved = read(file);
            saved["loads"][0]["report"]["began"] = json!(start + began);
            saved["loads"][0]["report"]["histograms"]["by_kind"]["put"] = json!(puts);
            fs::write(file, saved.to_string()).expect("the test's own file");
        }
        let words =
            ["report", "--json", &files[0], &files[1]].into_iter().chain(limit.split_whitespace());
        serde_json::from_str(&run(&Vec::from_iter(words)).stdout).expect("one document")
    };
    let sum = passes(add(0, ""));
    assert_eq!(number(&sum, "messages"), number(&one, "messages") + number(&other, "messages"));
    let figures = ["latency_ns/p90", "latency_ns/p95", "offered_per_second", "seconds"];
    assert_eq!(figures.map(|it| number(&sum, it)), [1000, 2000, 200, 2]);
    fails(add(0, "--at-least=10M"), "at least 10000000");
    fails(add(60, ""), "only 2 of the 62 s");
    assert!(run(&["report", &files[0], &files[0]]).one_line(2).contains("counted already"));
    assert!(run(&["load", "--start-at=2020-01-01T00:00:00Z"]).stderr.contains("next 24 hours"));
}

/// `EXACT=1` runs the commands unchanged, and `RINGWAY` names another program.
#[ignore = "needs ip and namespaces"]
#[test]
fn the_guide_works_with_two_load_hosts() {
    let blocks = crate::pages::page("docs/load.md").split("\n```sh\n").skip(1);
    let mut commands = String::from_iter(blocks.filter_map(|block| block.split("```").next()));
    if crate::command::setting("EXACT", 0) == 0 {
        commands = commands.replace("--duration 30s", "--duration 10s --pipeline 1 --pause 20ms");
        commands = commands.replace("--at-least 10M", "--at-least 10");
    }
    let program = std::env::var("RINGWAY").unwrap_or(env!("CARGO_BIN_EXE_ringway").into());
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut shell = without_settings(Command::new("unshare"));
    shell.args([
        "-Urnm",
        "bash",
        "-c",
        &format!("{}{commands}", include_str!("hosts.sh")),
        &program,
    ]);
    let printed = Finished::new(shell.current_dir(&folder).output().expect("a shell")).well();
    println!("{printed}");
    let saved = read(&format!("{}/all.json", folder.path().display()));
    assert!(
        (0..12).all(|it| number(&saved, &format!("loads/0/report/by_shard/{it}/messages")) > 0)
    );
    assert_eq!(number(&saved, "loads/0/report/settings/connections"), 2 * 12 * 16);
    assert!(
        fs::read_to_string(folder.path().join("all.html"))
            .expect("a page")
            .contains("2 load hosts")
    );
}
