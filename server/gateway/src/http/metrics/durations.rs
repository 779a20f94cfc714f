//! What the shards count by kind and by code: how long requests and syncs took, and why requests
//! were refused. The native protocol has no columns for these figures.

use super::add;
use ringway_protocol::{Code, Kind};
use ringway_shards::stats::{Durations, ShardStats};

const REQUESTS: &str = "ringway_request_duration_seconds";
const SYNCS: &str = "ringway_sync_duration_seconds";
const REFUSED: &str = "ringway_requests_refused_total";
/// Alerts read these codes, and Prometheus only sees the increase of a counter that it knows.
const ALWAYS: [Code; 4] =
    [Code::QueueFull, Code::QuotaExceeded, Code::TooLarge, Code::TooManyConnections];

/// Appends the figures of all shards. Most kinds and codes that have not occurred are left out.
pub fn write(text: &mut String, stats: &[ShardStats]) {
    let shards = || stats.iter().enumerate();
    describe(
        text,
        REQUESTS,
        "histogram",
        "How long requests took; waiting for messages is left out.",
    );
    for (shard, stats) in shards() {
        for kind in Kind::ALL {
            let labels = format!("shard=\"{shard}\",request=\"{}\"", word(kind));
            write_durations(text, REQUESTS, &labels, stats.durations.of(kind));
        }
    }
    let help = "How long it took to write and sync changes of queues; in a cluster, on a majority.";
    describe(text, SYNCS, "histogram", help);
    for (shard, stats) in shards() {
        write_durations(text, SYNCS, &format!("shard=\"{shard}\""), &stats.syncs);
    }
    let name = "ringway_history_forgotten_total";
    describe(text, name, "counter", "Finished jobs and instances that were forgotten early.");
    for (shard, stats) in shards() {
        let count = stats.forgotten_history().get();
        add(text, format_args!("{name}{{shard=\"{shard}\"}} {count}\n"));
    }
    describe(text, REFUSED, "counter", "Refused requests, by the code of the refusal.");
    for (shard, stats) in shards() {
        for code in Code::ALL {
            let count = stats.refused.of(*code);
            if count > 0 || ALWAYS.contains(code) {
                let labels = format_args!("{{shard=\"{shard}\",code=\"{code:?}\"}}");
                add(text, format_args!("{REFUSED}{labels} {count}\n"));
            }
        }
    }
}

fn word(kind: Kind) -> String {
    format!("{kind:?}").to_lowercase()
}

pub fn describe(text: &mut String, name: &str, kind: &str, help: &str) {
    add(text, format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
}

fn write_durations(text: &mut String, name: &str, labels: &str, durations: &Durations) {
    let mut count = 0;
    let buckets: Vec<u64> = durations.buckets().collect();
    if buckets.iter().all(|bucket| *bucket == 0) {
        return;
    }
    let bounds = Durations::BOUNDS_NS.iter().map(|bound| (*bound as f64 / 1e9).to_string());
    for (bound, bucket) in bounds.chain(["+Inf".to_owned()]).zip(buckets) {
        count += bucket;
        add(text, format_args!("{name}_bucket{{{labels},le=\"{bound}\"}} {count}\n"));
    }
    let sum = durations.sum_ns() as f64 / 1e9;
    add(text, format_args!("{name}_sum{{{labels}}} {sum}\n{name}_count{{{labels}}} {count}\n"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_include_those_before_them() {
        let stats = [ShardStats::default()];
        for took_ns in [20_000, 25_000, 600_000, 60_000_000_000] {
            stats[0].durations.of(Kind::Put).add(took_ns);
        }
        stats[0].refused.add(Code::QueueFull, 3);
        let mut text = String::new();
        write(&mut text, &stats);
        let has = |line: &str| assert!(text.lines().any(|it| it == line), "{line}\n{text}");
        let bucket = |bound, count| {
            let labels = "shard=\"0\",request=\"put\"";
            has(&format!("{REQUESTS}_bucket{{{labels},le=\"{bound}\"}} {count}"));
        };
        for (bound, count) in [("0.000025", 2), ("0.0005", 2), ("0.001", 3), ("5", 3), ("+Inf", 4)]
        {
            bucket(bound, count);
        }
        has(&format!("{REQUESTS}_sum{{shard=\"0\",request=\"put\"}} 60.000645"));
        has(&format!("{REFUSED}{{shard=\"0\",code=\"QueueFull\"}} 3"));
        assert!(!text.contains("request=\"take\""), "there was none");
    }
}
