//! The counters that each process keeps for itself: of spans, and of the requests of SQS.

use super::durations::describe;
use super::{add, cluster};
use crate::cluster::Survey;
use crate::resources::Counter;
use crate::sqs::AllCounts;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const METRICS: [(&str, &str); 3] = [
    ("ringway_sqs_requests_total", "Requests of SQS, by action and result."),
    ("ringway_spans_exported_total", "Spans that the collector has accepted."),
    ("ringway_spans_dropped_total", "Spans that are lost, by the reason."),
];

/// What has become of the spans of a process. The thread that exports them is the only writer.
#[derive(Default, Debug)]
pub struct SpanCounts {
    /// The collector has accepted them.
    pub exported: AtomicU64,
    /// The collector has refused them for good.
    pub rejected: AtomicU64,
    /// All attempts to send them have failed.
    pub unsent: AtomicU64,
    /// Their queue was full.
    pub overflowed: AtomicU64,
}

/// Returns those of this process.
pub fn read(spans: Option<&SpanCounts>, sqs: &AllCounts) -> Vec<Counter> {
    let counter =
        |metric: usize, labels, value| Counter { name: METRICS[metric].0.into(), labels, value };
    let of_sqs = |(action, result, count)| {
        counter(0, format!("action=\"{action}\",result=\"{result}\""), count)
    };
    let mut all = Vec::from_iter(sqs.read().into_iter().map(of_sqs));
    if let Some(SpanCounts { exported, rejected, unsent, overflowed }) = spans {
        all.push(counter(1, String::new(), exported.load(Relaxed)));
        for (reason, count) in
            [("rejected", rejected), ("unsent", unsent), ("overflow", overflowed)]
        {
            all.push(counter(2, format!("reason=\"{reason}\""), count.load(Relaxed)));
        }
    }
    all
}

/// Appends the `own` counters; in a cluster, those of each member that is reachable.
pub fn write(text: &mut String, own: &[Counter], survey: Option<&Survey>) {
    let hosts = match survey.filter(|survey| !survey.status.members.is_empty()) {
        None => vec![(String::new(), own)],
        Some(Survey { status, counters, .. }) => {
            let members = status.members.iter().zip(counters).filter(|(it, _)| it.reachable);
            members.map(|(member, counters)| (cluster::labels(member), &counters[..])).collect()
        }
    };
    for (name, help) in METRICS {
        describe(text, name, "counter", help);
        for (member, counters) in &hosts {
            for Counter { labels, value, .. } in counters.iter().filter(|it| it.name == name) {
                let labels = format!("{labels},{}", member.trim_matches(['{', '}']));
                match labels.trim_matches(',') {
                    "" => add(text, format_args!("{name} {value}\n")),
                    labels => add(text, format_args!("{name}{{{labels}}} {value}\n")),
                }
            }
        }
    }
}
