//! What one thread counts: operations, refusals, failures, latencies, and where messages went.

use ringway_client::{Code, Level};

use crate::load::control::Stage;
use crate::load::report::{Refused, Report};
use crate::load::timeline::Latencies;

/// What a latency is of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Measured {
    /// A put, from its intended sending to its reply.
    Put,
    /// A take.
    Take,
    /// An acknowledgement.
    Ack,
    /// Messages given back.
    Nack,
    /// An echo.
    Echo,
    /// Messages pushed, from the sending of their put.
    Push,
    /// Put, take and acknowledgement of a batch together.
    Operation,
}

impl Measured {
    /// Every one, in the order of the histograms.
    pub const ALL: [Measured; 7] = [
        Measured::Put,
        Measured::Take,
        Measured::Ack,
        Measured::Nack,
        Measured::Echo,
        Measured::Push,
        Measured::Operation,
    ];

    /// The word of the reports.
    pub fn as_str(self) -> &'static str {
        ["put", "take", "ack", "nack", "echo", "push", "operation"][self as usize]
    }

    /// Returns true for a request and its reply, and false for a way through the queue.
    pub fn is_request(self) -> bool {
        !matches!(self, Self::Push | Self::Operation)
    }
}

/// Everything that one thread counts.
///
/// Operations count if they end within the measured time. A latency also counts if its reply comes
/// later or never, since those are the longest.
#[derive(Default)]
pub struct Tally {
    /// This thread's part of the report.
    pub counts: Report,
    /// The times of the measurement.
    pub stage: Stage,
    /// When the replies at hand were read.
    pub now_ns: u64,
    /// When the last counted operation ended.
    pub done_ns: u64,
    /// Whether the replies at hand are within the measured time.
    is_counting: bool,
    /// The latencies of requests that were due before this time belong to the warm-up.
    sent_ns_min: u64,
    /// Their place in the timeline.
    span: usize,
    is_paced: bool,
    /// The lowest level of acknowledgement seen.
    level: Option<Level>,
    latencies: [Latencies<3>; Measured::ALL.len()],
    /// By [`Measured`]: a time of sending, and how many replies to requests of that time came. They
    /// are recorded together, so that a reply costs a comparison and not a histogram's arithmetic.
    pending: [(u64, u64); Measured::ALL.len()],
    /// Operations since the last [`Tally::settle`].
    done: u64,
}

impl Tally {
    /// Nothing is counted yet, of a server with so many shards.
    pub fn new(shards: usize, is_paced: bool) -> Self {
        Self { counts: Report::new(shards), is_paced, ..Self::default() }
    }

    /// Sets the time of the following replies, in a stage that ends at `until_ns`.
    #[inline]
    pub fn set_time(&mut self, now_ns: u64, until_ns: u64) {
        let Stage { from_ns, earlier_ns, .. } = self.stage;
        (self.now_ns, self.is_counting) = (now_ns, (from_ns..until_ns).contains(&now_ns));
        // A closed loop sends nothing during a stall, so only its earlier requests can show one.
        self.sent_ns_min =
            if self.is_paced || now_ns.min(until_ns) < from_ns { from_ns } else { 0 };
        let at_ns = earlier_ns + now_ns.min(until_ns.saturating_sub(1)).saturating_sub(from_ns);
        self.span = self.counts.histograms.timeline.reach(at_ns);
    }

    /// Records what the replies at hand have left pending.
    #[inline]
    pub fn settle(&mut self) {
        for what in Measured::ALL {
            let (sent_ns, count) = std::mem::take(&mut self.pending[what as usize]);
            self.record(what, sent_ns, count);
        }
        if let done @ 1.. = std::mem::take(&mut self.done) {
            self.counts.histograms.timeline.spans[self.span].messages += done;
            (self.counts.messages, self.done_ns) = (self.counts.messages + done, self.now_ns);
        }
    }

    /// `messages` operations were done on a queue of `shard`.
    #[inline]
    pub fn done(&mut self, shard: usize, messages: u32) {
        if self.is_counting {
            self.done += u64::from(messages);
            self.counts.by_shard[shard].messages += u64::from(messages);
        }
    }

    /// So many operations had nothing to do: they were duplicates, or their queue was empty.
    pub fn skip(&mut self, messages: u32) {
        self.counts.skipped += u64::from(self.is_counting) * u64::from(messages);
    }

    /// A reply came that was no refusal.
    #[inline]
    pub fn reply(&mut self, what: Measured, sent_ns: u64) {
        self.count_request();
        self.note(what, sent_ns);
    }

    /// Counts a reply without its latency.
    #[inline]
    pub fn count_request(&mut self) {
        self.counts.requests += u64::from(self.is_counting);
    }

    /// A request will get no reply.
    pub fn unanswered(&mut self, what: Measured, sent_ns: u64) {
        self.counts.unanswered += 1;
        self.note(what, sent_ns);
    }

    /// Notes the time from `sent_ns` until now.
    #[inline]
    pub fn note(&mut self, what: Measured, sent_ns: u64) {
        let pending = &mut self.pending[what as usize];
        if pending.0 == sent_ns {
            pending.1 += 1;
            return;
        }
        let (earlier_ns, count) = std::mem::replace(pending, (sent_ns, 1));
        self.record(what, earlier_ns, count);
    }

    /// Records the time from `sent_ns` until now for so many requests.
    #[inline]
    pub fn record(&mut self, what: Measured, sent_ns: u64, count: u64) {
        if count > 0 && sent_ns >= self.sent_ns_min {
            let ns = self.now_ns.saturating_sub(sent_ns);
            self.latencies[what as usize].record(ns, count);
            if what.is_request() {
                self.counts.histograms.timeline.spans[self.span].latencies.record(ns, count);
            }
        }
    }

    /// The load had no service between these times.
    #[inline]
    pub fn pause(&mut self, since_ns: u64, now_ns: u64) {
        let ns = now_ns.saturating_sub(since_ns.max(self.stage.from_ns));
        self.counts.longest_pause_ns = self.counts.longest_pause_ns.max(ns);
    }

    /// A put was acknowledged at a level.
    #[inline]
    pub fn acknowledged(&mut self, level: Level) {
        if self.level != Some(level) {
            self.level = Some(self.level.map_or(level, |lowest| lowest.min(level)));
        }
    }

    /// A request of so many messages was refused.
    #[cold]
    pub fn refuse(&mut self, code: Code, sentence: &str, messages: u32) {
        let (counts, number) = (&mut self.counts, code as u16);
        counts.refused += u64::from(messages.max(1));
        if let Some(known) = counts.refusals.iter_mut().find(|it| it.code == number) {
            known.requests += 1;
            return;
        }
        let sentence = format!("{sentence} (code {number}: {})", code.remedy());
        counts.refusals.push(Refused { code: number, requests: 1, sentence });
        if code == Code::NoSuchQueue {
            counts.aborted = Some("a queue was deleted, or lost in a restart".to_owned());
        }
    }

    /// So many messages have an unknown fate or a wrong reply.
    #[cold]
    pub fn fail(&mut self, messages: u64, sentence: &str) {
        self.counts.failed += messages;
        self.counts.note_error(sentence);
    }

    /// Returns the thread's part of the report.
    pub fn finish(mut self) -> Report {
        let kinds =
            Measured::ALL.into_iter().zip(self.latencies).filter(|(_, it)| !it.0.is_empty());
        self.counts.histograms.by_kind =
            kinds.map(|(kind, it)| (kind.as_str().into(), it)).collect();
        Report { acknowledged: self.level.map(|level| level.as_str().to_owned()), ..self.counts }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_replies_count_and_a_stall_from_the_warm_up_shows_in_a_closed_loop() {
        for (is_paced, count, max) in [(true, 4, 700), (false, 5, 900)] {
            let mut tally = Tally::new(1, is_paced);
            tally.stage.from_ns = 1000;
            for (now_ns, sent) in
                [(990, &[0][..]), (1400, &[500, 1100, 1100, 1200]), (2000, &[1300])]
            {
                tally.set_time(now_ns, 1500);
                sent.iter().for_each(|sent_ns| tally.reply(Measured::Put, *sent_ns));
                tally.settle();
            }
            let report = tally.finish();
            let puts = &report.histograms.by_kind["put"].0;
            assert_eq!((puts.len(), puts.max(), report.requests), (count, max, 4));
        }
    }
}
