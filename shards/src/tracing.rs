//! Traces of messages: how long each waited, and how long its consumer had it.
//!
//! A message with the header `traceparent` of [W3C Trace Context][] belongs to a trace. If its
//! producer wants the trace to be recorded, the shard reports spans:
//!
//! ```text
//!   producer ──put──► wait ──delivery──► process ──acknowledgement──►
//! ```
//! Only traced messages are remembered, and of those a limited number, until the first group of
//! consumers is done with them. A restart forgets them.
//!
//! [W3C Trace Context]: https://www.w3.org/TR/trace-context/

use crate::limits::TRACED_MAX;
use crate::queue::{Stored, Taken};
use crate::reports::Reports;
use crate::world::Now;
use ringway_protocol::request::Settle;
use ringway_protocol::{LeaseId, QueueId, Record, Records};
use std::collections::{BTreeMap, VecDeque};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The header with the context of a message.
pub const TRACE_PARENT: &str = "traceparent";

/// How far the clock of the spans may be from the wall clock, which has only milliseconds.
const CLOCK_ERROR_NS: u64 = 5_000_000;

/// What a message or its consumer did for some time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Span {
    /// The trace.
    pub trace: u128,
    /// Identifies the span in its trace.
    pub id: u64,
    /// The span that it follows from.
    pub parent: u64,
    /// What happened: `put`, `wait` or `process`.
    pub name: &'static str,
    /// The name of the queue.
    pub queue: String,
    /// The sequence of the message in the queue.
    pub sequence: u64,
    /// When it began, in nanoseconds since 1970.
    pub start_ns: u64,
    /// When it ended.
    pub end_ns: u64,
    /// Why the message was not processed.
    pub failure: Option<&'static str>,
}

/// The trace of a message, and the last span that belongs to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Context {
    trace: u128,
    parent: u64,
}

impl Context {
    /// Reads the value of `traceparent`. Returns `None` if it is not valid, or if the trace is not
    /// to be recorded.
    pub fn read(value: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(value).ok()?;
        let mut parts = text.split('-');
        let [version, trace, parent, flags] = [(); 4].map(|()| parts.next().unwrap_or_default());
        let number = |digits: &str, length| {
            let is_valid = digits.len() == length
                && digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            u128::from_str_radix(digits, 16).ok().filter(|_| is_valid)
        };
        let version = number(version, 2).filter(|version| *version != 0xff)?;
        if version == 0 && parts.next().is_some() {
            return None;
        }
        let (trace, parent) = (number(trace, 32)?, number(parent, 16)? as u64);
        let is_recorded = number(flags, 2)? & 1 == 1 && trace != 0 && parent != 0;
        is_recorded.then_some(Self { trace, parent })
    }
}

/// A traced message that is in its queue.
#[derive(Clone, Copy, Debug)]
struct Waiting {
    context: Context,
    since_ns: u64,
    /// Its last lease, if that was not settled.
    lease: LeaseId,
}

/// A traced message that a consumer has.
#[derive(Debug)]
struct Leased {
    /// Its index in the lease.
    index: u32,
    sequence: u64,
    context: Context,
    since_ns: u64,
}

/// The traced messages of one shard.
#[derive(Debug)]
pub struct Traces {
    spans: Reports<Span>,
    /// Makes the ids of spans.
    seed: u64,
    made: u64,
    /// What has to be added to the monotonic clock to get nanoseconds since 1970.
    ahead_ns: u64,
    waiting: BTreeMap<(QueueId, u64), Waiting>,
    /// The keys of `waiting`, oldest first. Some may be gone.
    order: VecDeque<(QueueId, u64)>,
    leased: BTreeMap<LeaseId, Vec<Leased>>,
}

impl Traces {
    /// Reports to `spans`. Shards must have different seeds.
    pub fn new(spans: Reports<Span>, seed: u64) -> Self {
        let (waiting, order, leased) = Default::default();
        Self { spans, seed, made: 0, ahead_ns: 0, waiting, order, leased }
    }

    /// Returns nanoseconds since 1970. The wall clock has only milliseconds, so it is read again
    /// only when it was set.
    fn wall_ns(&mut self, now: Now) -> u64 {
        let wall_ns = now.wall_ms * 1_000_000;
        if now.ns.wrapping_add(self.ahead_ns).abs_diff(wall_ns) > CLOCK_ERROR_NS {
            self.ahead_ns = wall_ns.wrapping_sub(now.ns);
        }
        now.ns.wrapping_add(self.ahead_ns)
    }

    /// Notes the traced messages of a batch that was stored.
    #[cold]
    pub fn note_put(
        &mut self,
        queue: QueueId,
        name: &str,
        records: Records<'_>,
        stored: &Stored,
        now: Now,
    ) {
        let now_ns = self.wall_ns(now);
        // Few messages are traced, so their sequences are only looked for when one is found.
        let with_attributes = |(_, record): &(_, Record<'_>)| record.has_attributes();
        for (index, record) in (0..).zip(records.iter()).filter(with_attributes) {
            let value = record.headers().find(|(name, _)| name.eq_ignore_ascii_case(TRACE_PARENT));
            let Some(context) = value.and_then(|(_, value)| Context::read(value)) else { continue };
            let Some(sequence) = stored.new_sequence(index) else { continue };
            let context = self.report("put", context, name, sequence, (now_ns, now_ns), None);
            let waiting = Waiting { context, since_ns: now_ns, lease: LeaseId::NONE };
            self.waiting.insert((queue, sequence), waiting);
            self.order.push_back((queue, sequence));
        }
        while self.order.len() > TRACED_MAX {
            let key = self.order.pop_front().expect("there are so many");
            if let Some(Waiting { lease, .. }) = self.waiting.remove(&key) {
                self.take_leased(lease, |message| message.sequence == key.1);
            }
        }
    }

    /// Returns true if no traced message waits or is leased.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.leased.is_empty()
    }

    /// Notes which traced messages are delivered. `name` returns the name of the queue.
    #[inline]
    pub fn note_delivery(
        &mut self,
        queue: QueueId,
        name: impl FnOnce() -> String,
        taken: &Taken,
        now: Now,
    ) {
        if self.waiting.is_empty() {
            return;
        }
        let (mut index, mut found) = (0, Vec::new());
        for run in taken.runs.iter().map(|taken| taken.run) {
            let first = run.first_sequence;
            let keys = (queue, first)..(queue, first + u64::from(run.count));
            let here = self.waiting.range(keys);
            found.extend(here.map(|((_, sequence), waiting)| {
                (index + (sequence - first) as u32, *sequence, *waiting)
            }));
            index += run.count;
        }
        if !found.is_empty() {
            let now_ns = self.wall_ns(now);
            self.deliver(queue, &name(), taken.lease, found, now_ns);
        }
    }

    fn deliver(
        &mut self,
        queue: QueueId,
        name: &str,
        lease: LeaseId,
        found: Vec<(u32, u64, Waiting)>,
        now_ns: u64,
    ) {
        for (index, sequence, Waiting { context, mut since_ns, lease: earlier }) in found {
            for lost in self.take_leased(earlier, |message| message.sequence == sequence) {
                let why = Some("the lease has ended without an answer");
                let time = (lost.since_ns, now_ns);
                self.report("process", lost.context, name, sequence, time, why);
                since_ns = now_ns;
            }
            let waited = self.report("wait", context, name, sequence, (since_ns, now_ns), None);
            if lease == LeaseId::NONE {
                self.waiting.remove(&(queue, sequence));
                continue;
            }
            let message = Leased { index, sequence, context: waited, since_ns: now_ns };
            self.leased.entry(lease).or_default().push(message);
            if let Some(waiting) = self.waiting.get_mut(&(queue, sequence)) {
                waiting.lease = lease;
            }
        }
    }

    /// Notes which traced messages of a lease are done, or come back. `queue` returns the name of
    /// the queue, and whether it has several groups, which each get its messages.
    #[inline]
    pub fn note_settlement(
        &mut self,
        queue: impl FnOnce() -> (String, bool),
        settle: &Settle<'_>,
        is_done: bool,
        now: Now,
    ) {
        if self.leased.is_empty() || !self.leased.contains_key(&settle.lease) {
            return;
        }
        let ((name, is_shared), now_ns) = (queue(), self.wall_ns(now));
        let is_meant = |message: &Leased| {
            let offset = |first: u32| message.index.checked_sub(first);
            let mut ranges = settle.ranges.iter();
            ranges.any(|range| offset(range.first).is_some_and(|offset| offset < range.count))
        };
        for message in self.take_leased(settle.lease, is_meant) {
            let Leased { sequence, context, since_ns, .. } = message;
            let failure = (!is_done).then_some("given back");
            self.report("process", context, &name, sequence, (since_ns, now_ns), failure);
            let key = (settle.queue, sequence);
            if is_done && !is_shared {
                self.waiting.remove(&key);
            } else if let Some(waiting) = self.waiting.get_mut(&key) {
                (waiting.since_ns, waiting.lease) = (now_ns, LeaseId::NONE);
            }
        }
    }

    /// Removes the messages of a lease for which `is_meant` returns true.
    fn take_leased(&mut self, lease: LeaseId, is_meant: impl Fn(&Leased) -> bool) -> Vec<Leased> {
        let Some(messages) = self.leased.get_mut(&lease) else { return Vec::new() };
        let taken = messages.extract_if(.., |message| is_meant(message)).collect();
        if messages.is_empty() {
            self.leased.remove(&lease);
        }
        taken
    }

    /// Reports a span. Returns the context of what follows from it.
    fn report(
        &mut self,
        name: &'static str,
        Context { trace, parent }: Context,
        queue: &str,
        sequence: u64,
        (start_ns, end_ns): (u64, u64),
        failure: Option<&'static str>,
    ) -> Context {
        self.made += 1;
        // A host of a cluster that leads again counts from 0, with its earlier seed.
        let id = xxh3_64_with_seed(&self.made.to_le_bytes(), self.seed ^ end_ns).max(1);
        let queue = queue.to_owned();
        let span = Span { trace, id, parent, name, queue, sequence, start_ns, end_ns, failure };
        self.spans.send(span);
        Context { trace, parent: id }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn a_context_is_read_as_the_standard_says() {
        let read = |text: &str| Context::read(text.as_bytes()).is_some();
        assert!(read(PARENT));
        // A later version may add fields.
        assert!(read(&PARENT.replace("00-4", "01-4").replace("-01", "-01-what")));
        for wrong in [
            "",
            "00",
            &PARENT.to_uppercase(),
            &PARENT.replace("-01", "-00"),
            &PARENT.replace("-01", "-01-what"),
            &PARENT.replace("00-4", "ff-4"),
            &PARENT.replace("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32)),
            &PARENT.replace("00f067aa0ba902b7", &"0".repeat(16)),
            &PARENT.replace("00f067aa0ba902b7", "+0f067aa0ba902b7"),
        ] {
            assert!(!read(wrong), "{wrong}");
        }
    }
}
