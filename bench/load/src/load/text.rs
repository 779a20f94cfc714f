//! What a run found, for people.

use comfy_table::Table;

use crate::figure::{Figure, count, percent, time};
use crate::floors::Latency;
use crate::load::report::{Report, Shard};
use crate::load::settings::{Acknowledge, Operation};
use ringway_command::table::plain;
use ringway_command::terminal;

/// A shorter pause is not worth a line.
pub const PAUSE_NS_MIN: u64 = 250_000_000;

/// The report as text, ending in a line break.
pub fn render(report: &Report) -> String {
    let mut text = headline(report);
    text.push_str(&format!("{}\n", latencies(report)));
    if report.by_shard.len() > 1 {
        text.push_str(&format!("{}\n", shards(report)));
    }
    text + &terminal::lines(&closing(report))
}

fn headline(report: &Report) -> String {
    let settings = &report.settings;
    let operation = settings.operation;
    let sizes = match settings.work.size_max.filter(|most| *most > settings.size) {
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
        let (times, n) = (latency.all().map(time), latency.count);
        [name.to_owned()].into_iter().chain(times).chain([count(n as f64)]).collect()
    };
    let kinds = &report.latency_ns_by_kind;
    let kinds = kinds.iter().filter(|_| kinds.len() > 1).map(|(name, latency)| row(name, latency));
    let heads = ["latency", "p50", "p90", "p95", "p99", "p99.9", "max", "count"];
    plain(&heads, 1, kinds.chain([row("request", &report.latency_ns)]))
}

fn shards(report: &Report) -> Table {
    let heads = ["shard", "cpu", "connections", "operations/s", "requests", "handoffs", "busy"];
    let row = |shard: &Shard| {
        let known = |text| if report.server_cpu_ns > 0 { text } else { "-".to_owned() };
        vec![
            shard.shard.to_string(),
            known(shard.cpu.to_string()),
            known(shard.connections.to_string()),
            count(shard.messages_per_second),
            known(count(shard.requests as f64)),
            known(count(shard.handoffs as f64)),
            known(percent(shard.busy_share)),
        ]
    };
    plain(&heads, 1, report.by_shard.iter().map(row))
}

/// Returns a line for each kind of event that the figures do not explain.
pub fn events(report: &Report) -> Vec<String> {
    let Report { unanswered, unsent, lost_connections: lost, longest_pause_ns, .. } = *report;
    let refusals = report.refusals.iter();
    let mut lines = Vec::from_iter(
        refusals.map(|it| format!("refused {} times: {}", it.requests, it.sentence)),
    );
    lines.extend(report.errors.iter().map(|error| format!("failed: {error}")));
    if unanswered + unsent > 0 {
        let counts = format!("{unanswered} unanswered, {unsent} due and never sent");
        lines.push(format!("requests: {counts}; they count with their age"));
    }
    if lost > 0 || longest_pause_ns >= PAUSE_NS_MIN {
        lines.push(format!("longest pause: {}; lost connections: {lost}", time(longest_pause_ns)));
    }
    let discarded = format!("dead, expired or dropped meanwhile: {}", report.discarded);
    lines.extend(report.backlog.map(|left| format!("backlog at the end: {left}; {discarded}")));
    lines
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
    lines.extend(events(report));
    if let Some(level) = &report.acknowledged {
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
