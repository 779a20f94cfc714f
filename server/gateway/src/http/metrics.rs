//! The figures of the server and its queues in the text format of Prometheus.
//!
//! Tables say how the figures of the native protocol are called here. Names of queues are the only
//! text of users, and no name has a character with a meaning in this format.
//!
//! A scrape always gets a page. The figures of `host` and `cluster` are read from memory. The rest
//! are asked of the shards, and are left out if these do not answer in time.

mod attention;
mod cluster;
pub mod counters;
mod durations;
mod groups;
mod host;
mod jobs;
pub mod workers;
mod workflows;

use super::fields::whole;
use super::json::of_type;
use super::problem::Problem;
use super::text;
use crate::queues::{Figures, Queues, Refused};
use crate::response::Body;
use ::http::{Response, StatusCode};
use futures_util::future::{Either, select};
use futures_util::{StreamExt, TryStreamExt, stream};
use ringway_operator::Server;
use ringway_operator::overview::{self, Status};
use ringway_protocol::{Code, Permission, QueueId};
use ringway_requests::survey::{ENTRIES_MAX, Survey};
use ringway_requests::words::{Ask, Summary};
use std::fmt::Write;
use std::pin::pin;

pub use host::while_restoring;

pub const TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// Queues with figures of their own, unless the request says another number, and at most.
pub const QUEUES_DEFAULT: u64 = 1_000;
pub const QUEUES_MAX: u64 = 10_000;
/// Queues that are asked at the same time. Others wait, so that no turn of a shard gets longer.
const AT_ONCE: usize = 16;
/// Nanoseconds to wait for a reply. Replies wait for the disk, and Prometheus gives up after 10 s.
const PATIENCE_NS: u64 = 4_000_000_000;
/// Nanoseconds for all replies on a connection that is turned away. The shard ends it after 1 s.
const TURNED_AWAY_NS: u64 = 400_000_000;

/// Bytes of a sample beside the names of its queue and group.
const LINE_BYTES: usize = 52;
/// Samples that are written before the shard may have something else to do.
const SAMPLES_BETWEEN_PAUSES: usize = 64;

/// A figure, its metric with labels that tell it from others of this name, and what it means. The
/// names say the rest: a metric that ends with `_total` is a counter, and a figure that ends with
/// `_ms` or `_ns` is a time. Figures of one metric stand together.
type Row = (&'static str, &'static str, &'static str);

/// Figures of a shard.
const OF_SHARD: &[Row] = &[
    ("connections", "ringway_connections", "Open connections."),
    ("connections_accepted", "ringway_connections_accepted_total", "Accepted connections."),
    ("accept_errors", "ringway_accept_errors_total", "Accepts that failed."),
    ("queues", "ringway_queues", "Queues; each shard of a spread queue counts."),
    (
        "requests_native",
        "ringway_requests_total{interface=\"native\"}",
        "Requests, by the interface on which they came.",
    ),
    ("requests_http", "ringway_requests_total{interface=\"http\"}", ""),
    ("requests_lanes", "ringway_requests_total{interface=\"lane\"}", ""),
    ("requests_server", "ringway_requests_total{interface=\"server\"}", ""),
    ("shed", "ringway_requests_shed_total", "Requests and connections refused for want of memory."),
    ("puts", "ringway_messages_put_total", "Messages put."),
    ("takes", "ringway_messages_delivered_total", "Messages delivered."),
    ("acks", "ringway_messages_acknowledged_total", "Messages acknowledged."),
    ("bytes_in", "ringway_received_bytes_total", "Bytes received."),
    ("bytes_out", "ringway_sent_bytes_total", "Bytes sent."),
    (
        "receive_buffers_empty",
        "ringway_receive_buffers_empty_total",
        "Times that all receive buffers were in use.",
    ),
    ("handoffs_out", "ringway_handoffs_total", "Batches for other shards."),
    (
        "handoffs_full",
        "ringway_handoffs_full_total",
        "Times that the way to another shard was full.",
    ),
    ("turns", "ringway_turns_total", "Turns of the shard's loop."),
    ("parks", "ringway_sleeps_total", "Times that the shard went to sleep."),
    ("cpu_ns", "ringway_cpu_seconds_total", "CPU time of the shard."),
    (
        "busy_ns",
        "ringway_busy_seconds_total",
        "Time of turns that did something; the rest of the CPU time is waiting for work.",
    ),
    (
        "kept_off_ns",
        "ringway_cpu_taken_seconds_total",
        "Time in which the host ran something else on the CPU while the shard had work.",
    ),
    ("stored_bytes", "ringway_stored_bytes_total", "Bytes of changes written to the disk."),
    ("longest_turn_ns", "ringway_turn_longest_seconds", "The longest turn since the start."),
    (
        "turn_own_p9999_ns",
        "ringway_turn_p9999_seconds",
        "9,999 of 10,000 turns took no longer, without the time that the host took.",
    ),
];

/// Figures of the process, which every shard has.
const OF_PROCESS: &[Row] = &[
    ("memory_bytes", "ringway_memory_bytes", "Memory of the process."),
    ("uptime_ms", "ringway_uptime_seconds", "Time since the start."),
];

/// Figures of a queue.
const OF_QUEUE: &[Row] = &[
    (
        "messages",
        "ringway_queue_messages",
        "Messages that a group of consumers is not done with, or that are scheduled.",
    ),
    ("ready", "ringway_queue_ready", "Messages that takes would get now."),
    ("leased", "ringway_queue_leased", "Messages that consumers work on."),
    ("blocked", "ringway_queue_blocked", "Messages that wait for another one with their key."),
    ("delayed", "ringway_queue_delayed", "Messages that wait before a retry."),
    ("scheduled", "ringway_queue_scheduled", "Messages scheduled for later."),
    (
        "oldest_age_ms",
        "ringway_queue_oldest_seconds",
        "Age of the oldest message that is not done.",
    ),
    ("live_bytes", "ringway_queue_bytes", "Bytes of messages, without payloads over 64 KiB."),
    ("held_bytes", "ringway_queue_held_bytes", "Bytes that the queue holds, with all payloads."),
    ("waiting_takes", "ringway_queue_waiting_takes", "Takes that wait."),
    ("subscriptions", "ringway_queue_subscriptions", "Subscriptions."),
    ("held_puts", "ringway_queue_held_puts", "Puts that wait for room."),
    ("paused", "ringway_queue_paused", "What is paused: 1 puts, 2 takes, 3 both, 0 nothing."),
    ("limited", "ringway_queue_limited", "1 if limits hold back all ready messages."),
    ("puts", "ringway_queue_put_total", "Messages put."),
    ("takes", "ringway_queue_delivered_total", "Messages delivered."),
    ("acks", "ringway_queue_acknowledged_total", "Messages acknowledged."),
    ("nacks", "ringway_queue_given_back_total", "Messages given back."),
    (
        "expired_leases",
        "ringway_queue_expired_leases_total",
        "Leases that ran out: consumers were too slow, or are gone.",
    ),
    ("redeliveries", "ringway_queue_redelivered_total", "Messages delivered again."),
    (
        "dead_lettered",
        "ringway_queue_dead_letters_total",
        "Messages that failed too often and became dead letters.",
    ),
    (
        "refused",
        "ringway_queue_refused_total",
        "Messages refused because the queue was full or they were too large.",
    ),
    ("dropped", "ringway_queue_dropped_total", "Messages dropped for room."),
    ("expired", "ringway_queue_expired_total", "Messages that expired."),
];

/// Which queues have figures of their own.
#[derive(Debug)]
pub struct Wanted {
    prefix: String,
    queues: u64,
}

impl Wanted {
    pub fn of(query: &str) -> Result<Self, Problem> {
        let mut wanted = Self { prefix: String::new(), queues: QUEUES_DEFAULT };
        for (name, value) in text::pairs(query) {
            match &*name {
                "prefix" => wanted.prefix = value.into_owned(),
                "queues" => match whole(&value) {
                    Some(queues @ 0..=QUEUES_MAX) => wanted.queues = queues,
                    _ => return Err(Problem::wrong("'queues' is 0 to 10000")),
                },
                _ => {
                    let sentence = format!("'{name}' is unknown: write prefix or queues");
                    return Err(Problem::wrong(sentence));
                }
            }
        }
        Ok(wanted)
    }
}

/// All metrics. Prometheus asks for them every few seconds.
pub async fn respond(queues: &Queues, wanted: &Wanted) -> Response<Body> {
    let (mut text, serves) = (String::new(), queues.check_leader().is_ok());
    let time_ns = if queues.session.turned_away().is_some() { TURNED_AWAY_NS } else { u64::MAX };
    let plane =
        async { queues.check_leader().map(|()| write_plane(&mut text, queues, wanted))?.await };
    let status = within(queues, time_ns, plane).await;
    let is_complete = status.is_ok();
    attention::write(
        &mut text,
        &status.unwrap_or_else(|why| super::overview::unserved(queues, &why)),
    );
    let survey = queues.shard.cluster.as_ref().map(|cluster| cluster.survey());
    host::write_state(&mut text, is_complete, false);
    host::write_driver(&mut text);
    cluster::write_serving(&mut text, survey.as_deref(), serves);
    if queues.session.check_cluster(None).is_ok() {
        host::write_resources(&mut text, queues, survey.as_deref());
        counters::write(&mut text, &queues.shard.monitor.counters(), survey.as_deref());
        survey.iter().for_each(|survey| cluster::write_members(&mut text, &survey.status));
        survey.iter().for_each(|survey| host::write_member_drivers(&mut text, survey));
    }
    of_type(TYPE, StatusCode::OK, Body::new(text))
}

/// Appends the figures that the shards have to be asked for. It only waits between whole lines.
async fn write_plane(
    text: &mut String,
    queues: &Queues,
    wanted: &Wanted,
) -> Result<Status, Refused> {
    let shards = match queues.session.may(Permission::Operate, "") {
        true => in_time(queues, queues.stat_plane()).await?,
        // Other users see the figures of their queues.
        false => Vec::new(),
    };
    let numbered = shards.iter().enumerate();
    let subjects = numbered.map(|(shard, figures)| (format!("shard=\"{shard}\""), figures));
    let pause = async || queues.session.executor().pause().await;
    Writer { subjects: &subjects.collect::<Vec<_>>() }.write(text, OF_SHARD, pause).await;
    if let Some(figures) = shards.first() {
        durations::write(text, queues.session.stats());
        Writer { subjects: &[(String::new(), figures)] }.write(text, OF_PROCESS, pause).await;
    }

    let (prefix, most) = (wanted.prefix.clone(), wanted.queues as u32);
    let survey = Survey { prefix, queues: most, entries: ENTRIES_MAX, ..Survey::default() };
    let all = overview::read(&super::overview::Patient(queues), &survey).await?;
    let listed = Vec::from_iter(all.queues.into_iter().map(|it| (it.name, QueueId(it.id))));
    let help = "1 if there are more queues than the parameter `queues` allows.";
    add_gauge(text, "ringway_scrape_truncated", help, all.totals.queues > wanted.queues);
    let figures = stream::iter(&listed).map(async |(name, queue)| {
        let figures = async {
            let figures = queues.stat(*queue).await?;
            queues.hold(bytes_of(name.len(), OF_QUEUE, &figures))?;
            let summary: Summary = queues.control_of(*queue, &Ask::Summary {}).await?;
            Ok((name, groups::read(queues, name, *queue, &figures).await?, figures, summary))
        };
        match in_time(queues, figures).await {
            // It was deleted a moment ago.
            Err(why) if why.code == Code::NoSuchQueue => Ok(None),
            figures => figures.map(Some),
        }
    });
    let figures: Vec<_> = figures.buffered(AT_ONCE).try_collect().await?;
    let (mut of_queues, mut of_groups, mut summaries) = (Vec::new(), Vec::new(), Vec::new());
    for (name, groups, figures, summary) in figures.iter().flatten() {
        summaries.push((name.as_str(), summary));
        of_queues.push((format!("queue=\"{name}\""), figures));
        for (group, figures) in groups {
            of_groups.push((format!("queue=\"{name}\",group=\"{group}\""), figures));
        }
        pause().await;
    }
    Writer { subjects: &of_queues }.write(text, OF_QUEUE, pause).await;
    Writer { subjects: &of_groups }.write(text, groups::ROWS, pause).await;
    jobs::write(text, &summaries);
    workflows::write(text, queues, &listed).await?;
    attention::write_rest(
        text,
        super::overview::rest_of(all.totals, of_queues.iter().map(|it| it.1)),
    );
    workers::write(text, queues).await.map(|()| all.status)
}

/// Returns the memory for the figures of a queue or group, and for their lines.
fn bytes_of(names_bytes: usize, rows: &[Row], figures: &Figures) -> usize {
    size_of_val(&figures[..]) + rows.len() * (LINE_BYTES + names_bytes)
}

/// Waits for a reply of the shards, but not for as long as a stalled disk takes.
pub(super) async fn in_time<T>(
    queues: &Queues,
    reply: impl Future<Output = Result<T, Refused>>,
) -> Result<T, Refused> {
    within(queues, PATIENCE_NS, reply).await
}

async fn within<T>(
    queues: &Queues,
    time_ns: u64,
    work: impl Future<Output = Result<T, Refused>>,
) -> Result<T, Refused> {
    if time_ns == u64::MAX {
        return work.await;
    }
    match select(pin!(work), queues.session.executor().sleep(time_ns)).await {
        Either::Left((outcome, _)) => outcome,
        Either::Right(_) => Err(Refused::new(Code::Overloaded, "the shards do not answer")),
    }
}

/// The metrics of some subjects, each with its labels. All samples of a metric follow its
/// description.
struct Writer<'a> {
    subjects: &'a [(String, &'a Figures)],
}

impl Writer<'_> {
    /// Appends the samples of all subjects. `pause` is awaited regularly, since there may be very
    /// many.
    async fn write(&self, text: &mut String, rows: &[Row], pause: impl AsyncFn()) {
        // All subjects have the same columns.
        let Some((labels, first)) = self.subjects.first() else { return };
        let mut described = "";
        for (figure, metric, help) in rows {
            let (name, more) = metric.split_once('{').unwrap_or((metric, ""));
            let column = first.iter().position(|(known, _)| known == figure);
            let Some(column) = column else { continue };
            if described != name {
                described = name;
                let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
                add(text, format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
            }
            let (start, end) = match (&**labels, more) {
                ("", _) => ("", " ".to_owned()),
                (_, "") => ("{", "} ".to_owned()),
                (_, more) => ("{", format!(",{more} ")),
            };
            for samples in self.subjects.chunks(SAMPLES_BETWEEN_PAUSES) {
                for (labels, figures) in samples {
                    for part in [name, start, labels, &end] {
                        text.push_str(part);
                    }
                    add_value(text, figures[column].1, digits_below_a_second(figure));
                    text.push('\n');
                }
                pause().await;
            }
        }
    }
}

/// Appends a value whose last digits stand behind the point. There can be very many values, and
/// this takes a fraction of the time of a floating-point number.
fn add_value(text: &mut String, value: u64, digits: u32) {
    let mut buffer = itoa::Buffer::new();
    let unit = 10_u64.pow(digits);
    text.push_str(buffer.format(value / unit));
    let rest = value % unit;
    if rest > 0 {
        // The 1 in front keeps the zeros behind it.
        let rest = buffer.format(unit + rest);
        text.push('.');
        text.push_str(rest[1..].trim_end_matches('0'));
    }
}

/// Returns how many digits of a figure are behind the point if it is in seconds; 0 if it is not a
/// time.
fn digits_below_a_second(figure: &str) -> u32 {
    match figure.rsplit_once('_') {
        Some((_, "ms")) => 3,
        Some((_, "ns")) => 9,
        _ => 0,
    }
}

/// Appends a metric without labels that is 0 or 1.
fn add_gauge(text: &mut String, name: &str, help: &str, is_so: bool) {
    durations::describe(text, name, "gauge", help);
    add(text, format_args!("{name} {}\n", u8::from(is_so)));
}

fn add(text: &mut String, more: std::fmt::Arguments<'_>) {
    text.write_fmt(more).expect("memory takes all text");
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringway_protocol::reply::{QUEUE_COLUMNS, SHARD_COLUMNS};
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Waker};

    #[test]
    fn every_row_has_a_figure_and_follows_the_rules_of_names() {
        let of_shard = OF_SHARD.iter().chain(OF_PROCESS).map(|row| (row, &SHARD_COLUMNS[..]));
        for ((figure, metric, _), columns) in
            of_shard.chain(OF_QUEUE.iter().map(|row| (row, &QUEUE_COLUMNS[..])))
        {
            assert!(columns.contains(figure), "{figure}");
            let is_time = metric.trim_end_matches("_total").ends_with("_seconds");
            assert_eq!(is_time, digits_below_a_second(figure) > 0, "{metric}");
        }
    }

    #[test]
    fn times_are_written_in_seconds() {
        for (value, digits, written) in [
            (1_500_000_000, 9, "1.5"),
            (1_000_000_001, 9, "1.000000001"),
            (30, 3, "0.03"),
            (2000, 3, "2"),
            (u64::MAX, 0, "18446744073709551615"),
        ] {
            let mut text = String::new();
            add_value(&mut text, value, digits);
            assert_eq!(text, written);
        }
    }

    #[test]
    fn samples_of_a_metric_stand_together_below_its_description() {
        let figures = vec![("requests_native", 7), ("requests_http", 8), ("cpu_ns", 1_500_000_000)];
        let shards = [0, 1].map(|shard| (format!("shard=\"{shard}\""), &figures));
        let mut text = String::new();
        let rows: Vec<Row> = OF_SHARD
            .iter()
            .filter(|row| ["requests_native", "requests_http", "cpu_ns"].contains(&row.0))
            .copied()
            .collect();
        let writer = Writer { subjects: &shards };
        let mut context = Context::from_waker(Waker::noop());
        let written = pin!(writer.write(&mut text, &rows, async || ())).poll(&mut context);
        assert!(written.is_ready(), "nothing has paused");
        let expected = "\
            # HELP ringway_requests_total Requests, by the interface on which they came.\n\
            # TYPE ringway_requests_total counter\n\
            ringway_requests_total{shard=\"0\",interface=\"native\"} 7\n\
            ringway_requests_total{shard=\"1\",interface=\"native\"} 7\n\
            ringway_requests_total{shard=\"0\",interface=\"http\"} 8\n\
            ringway_requests_total{shard=\"1\",interface=\"http\"} 8\n\
            # HELP ringway_cpu_seconds_total CPU time of the shard.\n\
            # TYPE ringway_cpu_seconds_total counter\n\
            ringway_cpu_seconds_total{shard=\"0\"} 1.5\n\
            ringway_cpu_seconds_total{shard=\"1\"} 1.5\n";
        assert_eq!(text, expected);
    }
}
