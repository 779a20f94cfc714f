//! What a run found, for people.

use comfy_table::Table;

use crate::figure::{Figure, scaled};
use crate::floors::Latency;
use crate::load::report::{Report, Shard};
use crate::load::settings::{Acknowledge, Operation};
use ringway_command::table::plain;

/// The report as text, ending in a line break.
pub fn render(report: &Report) -> String {
    let mut text = headline(report);
    text.push_str(&format!("{}\n", latencies(report)));
    if report.by_shard.len() > 1 {
        text.push_str(&format!("{}\n", shards(report)));
    }
    text.push_str(&closing(report));
    text
}

fn headline(report: &Report) -> String {
    let settings = &report.settings;
    let operation = settings.operation;
    let sizes = match settings.work.size_max {
        Some(most) => format!("{} to {most}", settings.size),
        None => settings.size.to_string(),
    };
    let mut text = format!(
        "{operation}: {} operations/s of {} B, {} requests/s, {}, over {:.1} s\n",
        count(report.messages_per_second),
        sizes,
        count(report.requests_per_second),
        Figure::BytesPerSecond.show(report.bytes_per_second),
        report.seconds,
    );
    if let Some(offered) = report.offered_per_second {
        text.push_str(&format!("offered: {}/s\n", count(offered)));
    }
    text
}

fn latencies(report: &Report) -> Table {
    let row = |name: &str, latency: &Latency| {
        let Latency { count: n, p50, p90, p99, p999, max } = *latency;
        let times = [p50, p90, p99, p999, max].map(|ns| Figure::P50Ns.show(ns as f64));
        [name.to_owned()].into_iter().chain(times).chain([count(n as f64)]).collect()
    };
    let kinds = &report.latency_ns_by_kind;
    let kinds = kinds.iter().filter(|_| kinds.len() > 1).map(|(name, latency)| row(name, latency));
    let heads = ["latency", "p50", "p90", "p99", "p99.9", "max", "count"];
    plain(&heads, 1, kinds.chain([row("request", &report.latency_ns)]))
}

fn shards(report: &Report) -> Table {
    let heads = ["shard", "cpu", "connections", "operations/s", "requests", "handoffs", "busy"];
    let row = |shard: &Shard| {
        vec![
            shard.shard.to_string(),
            shard.cpu.to_string(),
            shard.connections.to_string(),
            count(shard.messages_per_second),
            count(shard.requests as f64),
            count(shard.handoffs as f64),
            percent(shard.busy_share),
        ]
    };
    plain(&heads, 1, report.by_shard.iter().map(row))
}

fn closing(report: &Report) -> String {
    let mut lines = vec![format!("errors: {} refused, {} failed", report.refused, report.failed)];
    if report.lost + report.duplicate + report.redelivered + report.nacked > 0 {
        lines.push(format!(
            "messages: {} lost, {} duplicated, {} given back, {} redelivered",
            report.lost, report.duplicate, report.nacked, report.redelivered
        ));
    }
    if report.settings.idle_connections > 0 {
        lines.push(format!(
            "connections: {}, and {} that did nothing",
            report.settings.connections, report.idle_connections
        ));
    }
    for refusal in &report.refusals {
        lines.push(format!("refused {} times: {}", refusal.requests, refusal.sentence));
    }
    lines.extend(report.errors.iter().map(|error| format!("failed: {error}")));
    if let Some(level) = report.acknowledged {
        let taken = match (report.settings.operation, report.settings.acknowledge) {
            (Operation::Put, _) => "",
            (_, Acknowledge::Lease) => "; taken under a lease, acknowledged by a request",
            (_, Acknowledge::AtOnce) => "; acknowledged as they were taken",
        };
        lines.push(format!("acknowledged: '{level}'{}{taken}", meaning(level)));
    }
    let server = (report.server_cpu_ns_per_message)
        .map_or("unknown".to_owned(), |ns| format!("{ns:.0} ns an operation"));
    lines.push(format!(
        "cpu: server {server}; load {:.0} ns a request, {} busy",
        report.load_cpu_ns_per_request,
        percent(report.load_busy_share),
    ));
    lines.push(String::new());
    lines.join("\n")
}

fn meaning(level: &str) -> &'static str {
    match level {
        "memory" => " (in the memory of its shard)",
        "written" => " (written to the journal)",
        "durable" => " (synced to disk)",
        _ => "",
    }
}

fn percent(share: f64) -> String {
    format!("{:.0} %", 100.0 * share)
}

fn count(number: f64) -> String {
    scaled(number, 1e3, &["", " K", " M", " G"])
}
