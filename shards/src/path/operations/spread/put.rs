//! Puts a batch whose messages belong to several parts of a spread queue. Each part gets its own
//! messages. The receipts of the parts are merged into one, in the order of the batch.
//!
//! Either all parts store their messages, or none does. First, each part checks whether it would
//! store its messages, and keeps a copy. The parts store their copies only after all of them have
//! agreed.

use ringway_protocol::limits::PUT_STRETCHES_MAX;
use ringway_protocol::reply::{self, PUT_RUN_BYTES, PutRun, Receipt};
use ringway_protocol::request::{Put, put_prefix};
use ringway_protocol::{Code, Kind, Level, QueueId, Records, Rejection, Reply, record};

use super::Spread;
use crate::origin::Origin;
use crate::path::operations::among::{DECIDE, PREPARE, decide};
use crate::path::operations::holds::Held;
use crate::path::operations::runner::{Begun, Runner};
use crate::path::operations::transfer::Target;
use crate::path::operations::{Job, Operation, Refusal, ShardReply};

/// Refuses a batch with more messages than a receipt can name individually.
pub(in crate::path::operations) fn check_stretches(messages: u32) -> Result<(), Rejection> {
    if messages > PUT_STRETCHES_MAX {
        let sentence = "a batch for several parts has up to 4,096 messages";
        return Err(Rejection::new(Code::TooLarge, sentence));
    }
    Ok(())
}

impl Runner<'_> {
    /// Starts a put whose messages go to several parts.
    pub(in crate::path::operations) fn put_to_parts(
        &mut self,
        origin: Origin,
        put: &Put<'_>,
    ) -> Result<Begun, Rejection> {
        self.performer.may_put()?;
        let spread = self.spread(put.queue)?;
        let rest = match self.target(put)? {
            Target::Split(_, rest) => rest,
            Target::Whole(part) => spread.parts.iter().position(|it| *it == part).unwrap_or(0),
        };
        check_stretches(put.records.count())?;
        if let Some(shard) = self.full(&spread.parts)? {
            return Ok(Begun::Full(shard));
        }
        // The messages are stored after all parts have agreed. Later requests must not overtake
        // them.
        let held = Held::Queue { queue: put.queue, after: put.queue };
        Ok(self.start((origin, Kind::Put), Some(held), |runner, memory| {
            memory.split.begin(runner, put, (&spread, rest), 0);
            Job::Put
        }))
    }
}

/// Completes a put to several parts that has begun, and replies.
pub(in crate::path::operations) async fn put(operation: &Operation, split: &mut SplitPut) {
    split.agree(operation).await;
    // All requests whose order matters are sent now.
    operation.with(|runner| runner.let_go());
    let is_stored = split.store(operation).await;
    operation.with(|runner| match is_stored {
        true => runner.reply(0, |out, ids| reply::receipt(out, ids, &split.receipt())),
        false => split.refuse(runner),
    });
}

/// A put to several parts.
#[derive(Debug, Default)]
pub(in crate::path::operations) struct SplitPut {
    /// The number of the request to the first part. The number for another part is higher by the
    /// part's index.
    number: u32,
    /// The parts. Each has the number of the copy that it keeps until all parts have agreed, or 0
    /// if it keeps none.
    parts: Vec<(QueueId, u64)>,
    /// For each message the index of its part, and its run in the receipt.
    places: Vec<u8>,
    runs: Vec<[u8; PUT_RUN_BYTES]>,
    /// The level at which the parts store their messages.
    pub level: Level,
    /// The first refusal by a part.
    refusal: Option<Refusal>,
}

impl SplitPut {
    /// Asks each part that gets messages whether it would store them. The part with the index
    /// `rest` gets the messages that may go to any part. `number` is the number of the request to
    /// the first part.
    pub fn begin(
        &mut self,
        runner: &mut Runner<'_>,
        put: &Put<'_>,
        (spread, rest): (&Spread, usize),
        number: u32,
    ) {
        self.number = number;
        self.parts.extend(spread.parts.iter().map(|part| (*part, 0)));
        self.places.extend(put.records.iter().map(|record| spread.of(&record, rest) as u8));
        self.runs.resize(self.places.len(), [0; PUT_RUN_BYTES]);
        for (index, part) in spread.parts.iter().enumerate() {
            let mine = || self.places.iter().map(|place| usize::from(*place) == index);
            let count = mine().filter(|is_mine| *is_mine).count() as u32;
            if count > 0 {
                runner.ask((runner.shard_of(*part), number + index as u32), PREPARE, |out| {
                    put_prefix(out, *part, count);
                    some_of(put.records, mine(), out);
                });
            }
        }
    }

    /// Awaits the answers of all parts. Then tells them to store their messages, or to drop them.
    pub async fn agree(&mut self, operation: &Operation) {
        operation.replies(|_, reply| self.hear(&reply)).await;
        operation.with(|runner| self.decide(runner));
    }

    /// Waits until the parts have stored or dropped their messages. Returns true if the messages
    /// are stored.
    pub async fn store(&mut self, operation: &Operation) -> bool {
        operation.replies(|_, reply| self.hear(&reply)).await;
        !self.is_refused()
    }

    /// Notes the reply of a part: a refusal, the receipt for its messages, or the number of the
    /// copy that it keeps. The reply of a part that has dropped its copy is empty.
    pub fn hear(&mut self, reply: &ShardReply<'_>) {
        let index = (reply.part - self.number) as u8;
        if let Some(why) = Refusal::of(reply) {
            self.refusal.get_or_insert(why);
        } else if let Ok(Reply::Put(receipt)) = Reply::decode(reply.frame) {
            self.level = receipt.level;
            let mine = self.places.iter().zip(&mut self.runs).filter(|(place, _)| **place == index);
            mine.zip(each(&receipt)).for_each(|((_, run), stored)| *run = stored.to_bytes());
        } else if let Some(kept) = reply.frame.body.first_chunk() {
            self.parts[usize::from(index)].1 = u64::from_le_bytes(*kept);
        }
    }

    /// Tells the parts that keep copies to store them, or to drop them if a part has refused.
    pub fn decide(&mut self, runner: &mut Runner<'_>) {
        let stores = !self.is_refused();
        for ((part, kept), number) in self.parts.iter().zip(self.number..) {
            if *kept != 0 {
                let asked = (runner.shard_of(*part), number);
                runner.ask(asked, DECIDE, |out| decide(out, *part, *kept, stores));
            }
        }
    }

    pub fn is_refused(&self) -> bool {
        self.refusal.is_some()
    }

    /// Replies with the reason why the messages were not stored.
    pub fn refuse(&self, runner: &mut Runner<'_>) {
        runner.refuse(self.refusal.as_ref().expect("a part has refused"));
    }

    /// Returns the receipt for the whole batch, in the order of its messages.
    pub fn receipt(&mut self) -> Receipt<'_> {
        self.runs.dedup_by(|next, last| {
            let [Some(next), Some(run)] = [&*next, last].map(PutRun::from_bytes) else {
                unreachable!("every part has replied")
            };
            let follows = run.outcome == next.outcome
                && run.first_sequence + u64::from(run.count) == next.first_sequence;
            if follows {
                *last = PutRun { count: run.count + next.count, ..run }.to_bytes();
            }
            follows
        });
        Receipt::of_runs(self.level, &self.runs)
    }

    /// Removes the content, and frees buffers with more than `bytes_max` bytes.
    pub fn clear(&mut self, bytes_max: usize) {
        (self.number, self.refusal) = (0, None);
        self.parts.clear();
        self.places.clear();
        self.runs.clear();
        if self.runs.capacity() * PUT_RUN_BYTES > bytes_max {
            (self.places, self.runs) = (Vec::new(), Vec::new());
        }
    }
}

/// Returns the messages of a receipt, each as a run of its own.
fn each(receipt: &Receipt<'_>) -> impl Iterator<Item = PutRun> {
    receipt.runs().flat_map(|run| {
        let sequences = run.first_sequence..run.first_sequence + u64::from(run.count);
        sequences.map(move |first_sequence| PutRun { first_sequence, count: 1, ..run })
    })
}

/// Appends the records for which `wanted` is true.
fn some_of(records: Records<'_>, wanted: impl Iterator<Item = bool>, out: &mut Vec<u8>) {
    let mut rest = records.as_bytes();
    for wanted in wanted {
        let (one, after) = rest.split_at(record::record_bytes(rest));
        if wanted {
            out.extend_from_slice(one);
        }
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use ringway_protocol::reply::PutOutcome;
    use ringway_protocol::{Frame, HEADER_BYTES, Header};

    use super::*;
    use ringway_protocol::Tag;

    #[test]
    fn receipts_of_parts_become_one_in_the_order_of_the_batch() {
        let places = vec![0, 2, 2, 0, 0, 2, 0];
        let runs = vec![[0; PUT_RUN_BYTES]; places.len()];
        let mut split = SplitPut { number: 7, places, runs, ..SplitPut::default() };
        let run = |first_sequence, count, outcome| PutRun { first_sequence, count, outcome };
        let receipts = [
            (2, vec![run(90, 3, PutOutcome::Stored)]),
            (0, vec![run(5, 1, PutOutcome::Duplicate), run(40, 3, PutOutcome::Stored)]),
        ];
        for (part, runs) in receipts {
            let runs: Vec<_> = runs.into_iter().map(PutRun::to_bytes).collect();
            let mut bytes = Vec::new();
            reply::receipt(&mut bytes, Tag::new(0, 0), &Receipt::of_runs(Level::Memory, &runs));
            let (header, body) = bytes.split_first_chunk::<HEADER_BYTES>().expect("a frame");
            let frame = Frame { header: Header::decode(header), body };
            split.hear(&ShardReply { shard: 0, part: 7 + part, queue: 0, pushed: false, frame });
        }
        let expected = [
            run(5, 1, PutOutcome::Duplicate),
            run(90, 2, PutOutcome::Stored),
            run(40, 2, PutOutcome::Stored),
            run(92, 1, PutOutcome::Stored),
            run(42, 1, PutOutcome::Stored),
        ];
        assert_eq!(split.receipt().runs().collect::<Vec<_>>(), expected);
    }

    #[test]
    fn each_part_gets_its_own_records() {
        let mut bytes = Vec::new();
        for payload in [&b"one"[..], b"", b"three"] {
            record::write(&mut bytes, &[], payload);
        }
        let records = Records::parse(&bytes, 3).expect("valid records");
        let mut some = Vec::new();
        some_of(records, [true, false, true].into_iter(), &mut some);
        let some = Records::parse(&some, 2).expect("valid records");
        let payloads: Vec<_> = some.iter().map(|record| record.payload).collect();
        assert_eq!(payloads, [&b"one"[..], b"three"]);
    }
}
