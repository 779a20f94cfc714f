//! What a run found, for machines: the fields of the JSON document.
//!
//! Counts and histograms add up, over threads and over hosts. Rates and percentiles follow.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::figure::percent;
use crate::floors::Latency;
use crate::load::settings::{Operation, Settings};
use crate::load::tally::Measured;
use crate::load::timeline::{Latencies, Timeline};

/// The result of a run. Later versions add fields and keep these.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// When the measurement began, in seconds since 1970.
    pub began: f64,
    /// Seconds measured.
    pub seconds: f64,
    /// Operations done meanwhile, in messages.
    pub messages: u64,
    /// Operations a second, and at most the offered ones: late work of the warm-up is no gain.
    pub messages_per_second: f64,
    /// Payload bytes a second.
    pub bytes_per_second: f64,
    /// Requests answered meanwhile, refusals not counted.
    pub requests: u64,
    /// Requests a second.
    pub requests_per_second: f64,
    /// Open loop: the rate that was asked for.
    pub offered_per_second: Option<f64>,
    /// Latency of a request of any kind, from its (intended) sending to its reply.
    pub latency_ns: Latency,
    /// The same by kind: put, take, ack, nack, echo; `operation` is a whole round of put-take,
    /// `push` goes from the sending of a put to the delivery of its messages.
    pub latency_ns_by_kind: BTreeMap<String, Latency>,
    /// Messages of refused requests, in the whole run.
    pub refused: u64,
    /// Messages of failed requests, lost and duplicated messages, in the whole run.
    pub failed: u64,
    /// Messages put and never delivered, of those failed.
    pub lost: u64,
    /// Messages delivered more often than they were put, of those failed.
    pub duplicate: u64,
    /// Messages that were delivered again because their lease had ended or they were given back.
    pub redelivered: u64,
    /// Messages that were given back.
    pub nacked: u64,
    /// Requests that got no reply. Their latency is their age when they were given up.
    pub unanswered: u64,
    /// Open loop: requests that were due and never sent. Their latency is their age at the end.
    pub unsent: u64,
    /// Operations without work: duplicates of `--ids`, and takes from an empty backlog.
    pub skipped: u64,
    /// How often a connection was lost.
    pub lost_connections: u64,
    /// The longest time that a thread waited without any reply, or a connection was missing.
    pub longest_pause_ns: u64,
    /// Unfinished messages at the end, in the queues of `--queue` or `--keep-backlog`.
    pub backlog: Option<u64>,
    /// Messages of these queues that died, expired or were dropped or purged during the run.
    pub discarded: u64,
    /// The refusals by their code.
    pub refusals: Vec<Refused>,
    /// What failed, in sentences.
    pub errors: Vec<String>,
    /// What a reader should know before trusting the figures.
    pub warnings: Vec<String>,
    /// What an acknowledgement meant: the lowest level in the replies to puts.
    pub acknowledged: Option<String>,
    /// How much was done meanwhile, ten times a second, but at most 600 times.
    pub timeline: Vec<Moment>,
    /// The run's settings.
    pub settings: Settings,
    /// The run by the shard that owns the queues.
    pub by_shard: Vec<Shard>,
    /// CPU time of the server for one operation, in nanoseconds: of its whole processes if the
    /// settings name them, or else of its shards, without the threads that write files.
    pub server_cpu_ns_per_message: Option<f64>,
    /// That time for all operations.
    pub server_cpu_ns: u64,
    /// CPU time of the generator's threads for one request, in nanoseconds; polling in vain is not
    /// counted.
    pub load_cpu_ns_per_request: f64,
    /// That time for all requests.
    pub load_cpu_ns: u64,
    /// Whether the generator ran on CPUs of the shards.
    pub shares_cpus: bool,
    /// How busy the generator's threads were, 0 to 1: near 1, it measured itself.
    pub load_busy_share: f64,
    /// Connections that did nothing and were still open at the end.
    pub idle_connections: usize,
    /// Whether Ctrl-C ended the run early.
    pub interrupted: bool,
    /// Why the run could not go on, if it could not.
    pub aborted: Option<String>,
    /// All latencies. Only saved results have them.
    #[serde(skip_serializing_if = "Histograms::is_missing")]
    pub histograms: Histograms,
}

/// The latencies of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Histograms {
    /// Of the whole run, to 0.1 %.
    pub by_kind: BTreeMap<String, Latencies<3>>,
    /// Over time.
    pub timeline: Timeline,
}

impl Histograms {
    /// Returns true if they were left out.
    pub fn is_missing(&self) -> bool {
        self.timeline.spans.is_empty()
    }

    /// Returns a quantile of the kind of request for which it is longest. All kinds together would
    /// hide an overload, since only the first request of an operation has to wait for its turn.
    pub fn slowest(&self, quantile: f64) -> Option<u64> {
        let kinds = self.by_kind.iter().filter(|(kind, _)| *kind != "operation");
        kinds.map(|(_, it)| it.0.value_at_quantile(quantile)).max()
    }

    /// Returns the latencies of all kinds of requests together.
    pub fn of_requests(&self) -> Latencies<3> {
        let (mut all, kinds) =
            (Latencies::default(), Measured::ALL.iter().filter(|it| it.is_request()));
        kinds.filter_map(|kind| self.by_kind.get(kind.as_str())).for_each(|it| all.add(it));
        all
    }
}

/// A moment of a run.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Moment {
    /// Seconds since the beginning of the measurement.
    pub seconds: f64,
    /// Operations a second since the moment before.
    pub messages_per_second: f64,
}

/// How often a code refused.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Refused {
    /// The stable code.
    pub code: u16,
    /// Requests refused.
    pub requests: u64,
    /// What the server said, and what can be done.
    pub sentence: String,
}

/// One shard's part in the run.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Shard {
    /// Its number.
    pub shard: usize,
    /// The CPU that it runs on.
    pub cpu: u64,
    /// Connections that it serves.
    pub connections: u64,
    /// Operations on its queues, in messages.
    pub messages: u64,
    /// Operations on its queues a second.
    pub messages_per_second: f64,
    /// Requests that it read.
    pub requests: u64,
    /// Batches that it handed to other shards.
    pub handoffs: u64,
    /// CPU time that it used, in nanoseconds.
    pub cpu_ns: u64,
    /// The part of that time in which it worked, and did not look for work.
    pub work_ns: u64,
    /// The time in which it had work, and another thread had its CPU.
    pub kept_off_ns: u64,
    /// Share of the measured time that it was on its CPU, 0 to 1.
    pub busy_share: f64,
}

/// Busier than this, the generator measures itself.
pub const BUSY_SHARE_MAX: f64 = 0.9;
/// An open loop that does less of what was offered gets a warning.
const SERVED_SHARE_MIN: f64 = 0.99;
/// Most sentences of failures that are kept.
const SENTENCES_MAX: usize = 8;

impl Report {
    /// Nothing is counted yet, of a server with so many shards.
    pub fn new(shards: usize) -> Self {
        let by_shard = (0..shards).map(|shard| Shard { shard, ..Shard::default() }).collect();
        Self { by_shard, ..Self::default() }
    }

    /// Adds the run of another host against the same server, which did not begin earlier. Rates are
    /// then of the time from the first beginning to the last end.
    pub fn add_host(&mut self, other: &Self) {
        let later = (other.began - self.began).max(0.0);
        self.add_counts(other, (later * 1e9) as u64);
        self.seconds = self.seconds.max(later + other.seconds);
        self.offered_per_second = [&*self, other].iter().map(|it| it.offered_per_second).sum();
        self.settings.rate = self.offered_per_second;
        self.settings.cpus.clear();
        self.settings.threads += other.settings.threads;
        self.settings.connections += other.settings.connections;
        self.settings.idle_connections += other.settings.idle_connections;
        self.backlog = match self.settings.queue.is_empty() {
            true => [self.backlog, other.backlog].into_iter().sum(),
            false => self.backlog.max(other.backlog),
        };
        self.discarded = self.discarded.max(other.discarded);
        // The server's own figures include the work for all hosts already.
        self.derive();
    }

    /// Adds the counts of a thread or a host that began so much later.
    pub(super) fn add_counts(&mut self, other: &Self, later_ns: u64) {
        self.messages += other.messages;
        self.requests += other.requests;
        self.refused += other.refused;
        self.failed += other.failed;
        self.lost += other.lost;
        self.duplicate += other.duplicate;
        self.redelivered += other.redelivered;
        self.nacked += other.nacked;
        self.unanswered += other.unanswered;
        self.unsent += other.unsent;
        self.skipped += other.skipped;
        self.lost_connections += other.lost_connections;
        self.idle_connections += other.idle_connections;
        self.load_cpu_ns += other.load_cpu_ns;
        self.longest_pause_ns = self.longest_pause_ns.max(other.longest_pause_ns);
        self.shares_cpus |= other.shares_cpus;
        self.interrupted |= other.interrupted;
        self.aborted = self.aborted.take().or(other.aborted.clone());
        let rank =
            |it: &String| ["durable", "written", "memory"].iter().position(|name| name == it);
        self.acknowledged =
            self.acknowledged.iter().chain(&other.acknowledged).cloned().max_by_key(rank);
        for theirs in &other.refusals {
            match self.refusals.iter_mut().find(|it| it.code == theirs.code) {
                Some(known) => known.requests += theirs.requests,
                None => self.refusals.push(theirs.clone()),
            }
        }
        other.errors.iter().for_each(|sentence| self.note_error(sentence));
        other.warnings.iter().for_each(|sentence| self.warn(sentence.clone()));
        for (shard, theirs) in self.by_shard.iter_mut().zip(&other.by_shard) {
            shard.messages += theirs.messages;
        }
        for (kind, theirs) in &other.histograms.by_kind {
            self.histograms.by_kind.entry(kind.clone()).or_default().add(theirs);
        }
        self.histograms.timeline.add(&other.histograms.timeline, later_ns);
    }

    /// Computes the rates, shares and percentiles.
    pub(super) fn derive(&mut self) {
        let over = |number: u64, whole: f64| if whole > 0.0 { number as f64 / whole } else { 0.0 };
        let (seconds, ns) = (self.seconds, self.seconds * 1e9);
        let most = self.offered_per_second.unwrap_or(f64::MAX);
        self.messages_per_second = over(self.messages, seconds).min(most);
        self.bytes_per_second = self.messages_per_second * self.settings.mean_size();
        self.requests_per_second = over(self.requests, seconds);
        self.server_cpu_ns_per_message =
            Some(over(self.server_cpu_ns, self.messages as f64)).filter(|ns| *ns > 0.0);
        self.load_cpu_ns_per_request = over(self.load_cpu_ns, self.requests as f64);
        self.load_busy_share = over(self.load_cpu_ns, ns * self.settings.threads as f64).min(1.0);
        for shard in &mut self.by_shard {
            shard.messages_per_second = over(shard.messages, seconds);
            shard.busy_share = over(shard.cpu_ns, ns);
        }
        self.latency_ns = Latency::of(&self.histograms.of_requests().0);
        let Histograms { by_kind, timeline } = &mut self.histograms;
        self.latency_ns_by_kind =
            by_kind.iter().map(|(kind, it)| (kind.clone(), Latency::of(&it.0))).collect();
        timeline.end_at(ns as u64);
        let start = |at: usize| (at as u64 * timeline.span_ns()) as f64 / 1e9;
        let moments = timeline.spans.iter().enumerate().map(|(at, span)| {
            let seconds = if at + 1 < timeline.spans.len() { start(at + 1) } else { seconds };
            Moment { seconds, messages_per_second: over(span.messages, seconds - start(at)) }
        });
        self.timeline = moments.collect();
    }

    /// Returns true if an open loop did less than this share of its operations. Those that were due
    /// in the last `grace` seconds may still be under way.
    pub fn misses_rate(&self, share: f64, grace: f64) -> bool {
        let Settings { threads, batch, warmup, .. } = self.settings;
        // No operation can end before the first one has come through.
        let shortest_ns = self.histograms.by_kind.values().map(|it| it.0.min()).max().unwrap_or(0);
        let filling = (shortest_ns as f64 / 1e9 - warmup.as_secs_f64()).max(0.0);
        let excused =
            grace + filling.min(self.seconds / 4.0 + self.settings.work.delay.as_secs_f64());
        let done = self.messages + self.skipped + threads as u64 * u64::from(batch);
        self.offered_per_second
            .is_some_and(|it| (done as f64) < share * it * (self.seconds - excused))
    }

    /// Compares the offered rate with the achieved one, in a sentence.
    pub fn describe_rate(&self) -> String {
        let (offered, done) = (self.offered_per_second.unwrap_or(0.0), self.messages_per_second);
        format!("{offered:.0} operations a second were offered and {done:.0} done")
    }

    pub(super) fn add_warnings(&mut self) {
        if self.load_busy_share > BUSY_SHARE_MAX {
            self.warn(format!(
                "the load generator is the bottleneck itself: its threads were busy {} of the \
                 time; give it more CPUs with --fit or --threads, or add load hosts",
                percent(self.load_busy_share)
            ));
        }
        if self.misses_rate(SERVED_SHARE_MIN, 0.02) {
            self.warn(self.describe_rate());
        }
        if self.settings.operation != Operation::Echo && self.server_cpu_ns == 0 {
            self.warn("the server's CPU time is unknown".to_owned());
        }
        if self.interrupted {
            self.warn(format!("a signal has ended the run after {:.1} s", self.seconds));
        }
        let wanted = self.settings.idle_connections;
        if let closed @ 1.. = wanted - self.idle_connections {
            self.warn(format!("the server closed {closed} of {wanted} idle connections"));
        }
    }

    /// Adds a warning, unless it is there.
    pub fn warn(&mut self, sentence: String) {
        if !self.warnings.contains(&sentence) {
            self.warnings.push(sentence);
        }
    }

    pub(super) fn note_error(&mut self, sentence: &str) {
        if self.errors.len() < SENTENCES_MAX && !self.errors.iter().any(|old| old == sentence) {
            self.errors.push(sentence.to_owned());
        }
    }

    /// Whether everything that was asked for was done.
    pub fn is_clean(&self) -> bool {
        self.refused + self.failed + self.lost_connections == 0 && self.aborted.is_none()
    }
}
