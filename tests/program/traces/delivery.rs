//! Which spans are sent again, which are lost, and how an operator learns of it.

use std::time::{Duration, SystemTime};

use super::collector::{CLOSE, Collector, SILENCE};
use super::{PATIENCE, put_traced, serve};
use crate::command::{Server, free_address};
use crate::waiting::within;

/// So long that no test reaches it, in milliseconds.
const NEVER: &str = "600000";

fn await_metric(server: &Server, sample: &str) {
    within(&format!("/metrics has {sample}"), PATIENCE, || {
        crate::http::get(&server.address, "/metrics").contains(&format!("\n{sample}\n"))
    });
}

#[test]
fn a_batch_is_sent_again_after_a_temporary_failure() {
    let failures = [CLOSE, "429 Busy", "502 Gateway", "503 Busy", "504 Late"];
    let collector = Collector::start(&failures.map(|failure| [failure, "200 OK"]).concat());
    let server = serve(&[("~ENDPOINT", &collector.url)], &[]);
    let client = server.client();
    for failure in failures {
        put_traced(&client, "jobs", 1);
        let (first, second) = (collector.request(), collector.request());
        assert_eq!(first.body, second.body, "{failure}");
        let pause = second.time.duration_since(first.time).expect("it is later");
        assert!(pause >= Duration::from_millis(250), "{failure}: {pause:?}");
    }
    await_metric(&server, "ringway_spans_exported_total 5");
}

#[test]
fn retry_after_is_honoured_as_a_date_and_in_seconds() {
    let date = httpdate::fmt_http_date(SystemTime::now() + Duration::from_secs(3));
    let until = format!("503 Busy\r\nretry-after: {date}");
    let collector = Collector::start(&[&until, "429 Busy\r\nretry-after: 2"]);
    let server = serve(&[("~ENDPOINT", &collector.url)], &[]);
    put_traced(&server.client(), "jobs", 1);
    let [_, second, third] = [(); 3].map(|()| collector.request().time);
    // The clocks of the wait and of the date may drift a little.
    let date = httpdate::parse_http_date(&date).expect("a date");
    assert!(second + Duration::from_millis(100) >= date);
    assert!(third >= second + Duration::from_millis(1900));
}

#[test]
fn spans_wait_for_a_collector_that_starts_late_or_hangs() {
    let address = free_address();
    let url = format!("http://{address}");
    let mut server = serve(&[("~ENDPOINT", &url), ("~TIMEOUT", "1000")], &[]);
    put_traced(&server.client(), "jobs", 1);
    assert!(server.next_line_with("another attempt").contains(&url));
    let collector = Collector::start_at(&address, &[SILENCE], None);
    assert_eq!(collector.request().body, collector.request().body);
}

#[test]
fn refused_spans_are_counted_and_not_sent_again() {
    let partial = r#"200 OK|{"partialSuccess":{"rejectedSpans":"1","errorMessage":"too\nold"}}"#;
    let cases = [
        ("400 Bad", "400 Bad Request"),
        ("500 Broken", "500 Internal Server Error"),
        (r#"401 No|{"message":"hush1, hush2 or hush3?"}"#, "***, *** or ***?; check the key"),
        (partial, "rejects them: too old"),
        ("200 OK\r\ncontent-type: text/html|<html>", "a web page"),
    ];
    let warning = r#"200 OK|{"partialSuccess":{"errorMessage":"mind this"}}"#;
    let collector = Collector::start(&[&cases.map(|case| case.0)[..], &[warning]].concat());
    let url = collector.url.replace("//", "//me:hush1@") + "?key=hush2";
    let mut server = serve(&[("~HEADERS", "key=Bearer hush3")], &["--otlp", &url]);
    let client = server.client();
    for (index, (_, why)) in cases.iter().enumerate() {
        put_traced(&client, &format!("q{index}"), 1);
        assert_eq!(collector.request().spans()[0]["name"], format!("put q{index}"));
        let line = server.next_line_with("1 spans are lost");
        assert!(line.contains(why) && !line.contains("hush"), "{line}");
    }
    put_traced(&client, "jobs", 1);
    server.next_line_with("warns: mind this");
    await_metric(&server, "ringway_spans_dropped_total{reason=\"rejected\"} 5");
    await_metric(&server, "ringway_spans_exported_total 1");
    let printed = crate::command::run(&["serve", "--otlp", &url, "--print-config"]).well();
    assert!(printed.contains("# otlp is set") && !printed.contains("hush"), "{printed}");
}

#[test]
fn a_server_goes_on_without_its_collector() {
    let url = format!("http://{}", free_address());
    let mut server = serve(&[("OTEL_BSP_EXPORT_TIMEOUT", "200")], &["--otlp", &url]);
    put_traced(&server.client(), "jobs", 1);
    let line = server.next_line_with("spans are lost");
    assert!(line.contains("\"level\":\"WARN\""), "{line}");
    await_metric(&server, "ringway_spans_dropped_total{reason=\"unsent\"} 1");
}

#[test]
fn a_silent_collector_costs_bounded_memory_and_a_bounded_wait_at_the_end() {
    let collector = Collector::start(&[SILENCE]);
    let limits = [("OTEL_BSP_MAX_QUEUE_SIZE", "10"), ("~TIMEOUT", "0")];
    let server = serve(&limits, &["--otlp", &collector.url, "--drain", "0s"]);
    put_traced(&server.client(), "jobs", 1);
    collector.request();
    put_traced(&server.client(), "jobs", 25);
    await_metric(&server, "ringway_spans_dropped_total{reason=\"overflow\"} 15");
    server.signal("TERM");
    let (status, said) = server.ended();
    assert!(status.success() && said.contains("11 spans are lost: the server ends"), "{said}");
}

#[test]
fn the_last_spans_are_sent_at_the_end() {
    let collector = Collector::start(&[]);
    let batches = [("OTEL_BSP_SCHEDULE_DELAY", NEVER), ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "3")];
    let server = serve(&batches, &["--otlp", &collector.url, "--drain", "0s"]);
    put_traced(&server.client(), "jobs", 5);
    assert_eq!(collector.request().spans().len(), 3);
    server.signal("TERM");
    assert_eq!(collector.request().spans().len(), 2);
    assert!(server.ended().0.success());
}
