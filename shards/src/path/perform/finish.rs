//! Ends the delivery of a job with its outcome.
//!
//! The result or the last error is stored first, in the queue that the message names, and only then
//! does the message leave its lease. If one log of this shard has both queues, the two changes are
//! stored together or not at all. Otherwise an operation waits until the first one is committed.

use ringway_protocol::Tag;
use ringway_protocol::bytes::{Reader, text};
use ringway_protocol::reply::{self, Settlement};
use ringway_protocol::request::{Finish, Outcome, Put, Range, Ranges, Settle, Upload};
use ringway_protocol::{BlobId, Code, Kind, LeaseId, Permission, QueueId, Records, Rejection};
use ringway_workflows::{Inquiry, Send, Stored, Ticket};

use super::administer::report_options;
use super::{Asker, Performed, Performer};
use crate::origin::UserId;
pub use crate::queue::Post;
use crate::queue::journal::CONTENTS_FORMAT;
use crate::queue::{AfterFailure, Condemned, Mark, Notice, Posting, Report, Store};

/// Milliseconds until the job of a lane runs again if the posting to its caller was refused.
const REFUSED_MS: u32 = 1_000;

const NO_PLACE: Rejection = Rejection::new(
    Code::Conflict,
    "the queue that the message names for its result, in ringway-reply-to, does not exist",
);
const RESTRICTED: Rejection = Rejection::new(
    Code::Forbidden,
    "neither the producer of the message nor this user may put into the queue for its result",
);

/// The step that ends a job after the posting to its caller is stored.
#[derive(Clone, Debug)]
pub struct Ending {
    queue: QueueId,
    lease: LeaseId,
    range: Range,
    end: End,
    report: Option<Report>,
    /// Whether the job can end without the posting if the queue of the caller does not exist.
    may_miss: bool,
    /// The kind of the posting.
    pub post: Post,
}

#[derive(Clone, Debug)]
enum End {
    /// The message is acknowledged. If it is not leased any more, this only yields the verdict.
    Acknowledge,
    Fail(AfterFailure),
    Return,
    Continue,
}

impl Ending {
    /// Returns the outcome of the request if the posting was refused with this code, or `None` if
    /// the request gets the same refusal.
    pub fn despite(&self, code: Code) -> Option<Result<(), Rejection>> {
        matches!(code, Code::NoSuchQueue | Code::InvalidName).then_some(if self.may_miss {
            Ok(())
        } else {
            Err(NO_PLACE)
        })
    }
}

impl Performer {
    /// Returns true if a finish concerns the queue of a caller in another log.
    pub fn finishes_elsewhere(&self, finish: &Finish<'_>) -> bool {
        let finish = self.of_part(finish);
        let caller = self.stores.get(finish.queue).caller(&finish);
        finish.outcome != Outcome::NotBegun
            && caller.is_some_and(|caller| !self.shares_log(finish.queue, caller.queue))
    }

    /// Carries out a finish that concerns only this shard.
    pub(super) fn finish(
        &mut self,
        asker: Asker,
        finish: &Finish<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Performed, Rejection> {
        let (posting, ending) = self.plan_finish(asker.origin.identity.user, finish)?;
        if let Some(posting) = posting
            && let Err(why) = self.post_here(&posting, ending.post)
        {
            ending.despite(why.code).unwrap_or(Err(why))?;
        }
        self.end_job(ending, asker.ids(), out)?;
        Ok(Performed::Answered)
    }

    /// Carries out the finish of a lane, which gets no reply.
    pub(super) fn finish_for_lane(&mut self, finish: &Finish<'_>) {
        match self.plan_finish(UserId::PROCESS, finish) {
            Ok((Some(posting), ending)) => self.send(posting, Sender::Lane(ending)),
            Ok((None, ending)) => self.end_for_lane(ending, Ok(())),
            // The queue was deleted with its messages.
            Err(_) => {}
        }
    }

    /// Ends the job of a lane. If its posting was refused, it runs again after a pause.
    fn end_for_lane(&mut self, mut ending: Ending, stored: Result<(), &str>) {
        if let Err(why) = stored {
            log::warn!("a job runs again, because its caller cannot be told its end: {why}");
            ending.end = End::Fail(AfterFailure::Retry(REFUSED_MS));
        }
        // This fails only if the queue was deleted with its messages.
        self.end_job(ending, Tag::new(0, 0), &mut Vec::new()).ok();
    }

    /// Decides which posting the caller of a job gets, and how the job ends afterwards. Changes
    /// nothing.
    pub fn plan_finish(
        &mut self,
        user: UserId,
        finish: &Finish<'_>,
    ) -> Result<(Option<Posting>, Ending), Rejection> {
        let finish = self.of_part(finish);
        let Finish { queue, lease, range, outcome } = finish;
        let is_leased = self.stores.get(queue).leased(&finish)?.is_some();
        let end = match outcome {
            Outcome::NotBegun => End::Return,
            Outcome::Progress(_) if is_leased => End::Continue,
            Outcome::Failed(failed) => {
                let after_failure = self.stores.of(queue).after_failure(&finish, &failed, self.now);
                after_failure.map_or(End::Acknowledge, End::Fail)
            }
            Outcome::Done(_) | Outcome::Progress(_) => End::Acknowledge,
        };
        let mut report = self.stores.get(queue).report_of(&finish, self.now);
        if let Some(noted) = report.as_ref().filter(|_| is_leased && user != UserId::PROCESS)
            && let Some(why) = self.not_stored.filter(|it| it.code == Code::ResourceExhausted)
            && self.stores.get(queue).is_recorded(queue)
            && noted.bytes() > 0
            && let journal = self.stores.journal()
            && !((noted.is_result() || journal.has_room()) && journal.claim_room(noted.bytes()))
        {
            // It would use the room that acknowledgements, purges and checkpoints need.
            if noted.is_result() {
                return Err(why);
            }
            report = None;
        }
        let mut ending =
            Ending { queue, lease, range, end, report, may_miss: true, post: Post::Answer };
        let Some(caller) = self.stores.get(queue).caller(&finish) else {
            return Ok((None, ending));
        };
        let may_answer =
            !caller.is_restricted || self.gate.may(user, Permission::Put, caller.queue);
        let posting = match (outcome, &ending.end) {
            (Outcome::Done(_), _) if !may_answer => return Err(RESTRICTED),
            (Outcome::Done(result), _) => {
                ending.may_miss = caller.ends_with_its_queue();
                let posting = caller.result(result)?;
                if posting.records.len() <= self.stores.get(queue).bytes_freed_by(&finish) {
                    ending.post = Post::Replacement;
                }
                Some(posting)
            }
            (Outcome::Progress(message), _) => caller.progress(message)?,
            (Outcome::Failed(failed), End::Fail(dead @ AfterFailure::Dead(..))) => {
                caller.failure(failed.error, dead.is_rejection())
            }
            _ => None,
        };
        Ok((posting.filter(|_| may_answer), ending))
    }

    /// Ends a job after the posting to its caller is stored, and writes the reply.
    pub fn end_job(
        &mut self,
        ending: Ending,
        ids: Tag,
        out: &mut Vec<u8>,
    ) -> Result<(), Rejection> {
        let (Ending { queue, lease, range, end, report, .. }, mut room) = (ending, [0; 8]);
        let settle = Settle { queue, lease, ranges: Ranges::one(range, &mut room), delay_ms: 0 };
        let Self { stores, verdicts, now, .. } = self;
        verdicts.clear();
        let finish = Finish { queue, lease, range, outcome: Outcome::NotBegun };
        report.iter().for_each(|report| stores.of(queue).note_report(&finish, report));
        let (kind, settlement) = match end {
            End::Acknowledge => (Some(Kind::Ack), stores.of(queue).ack(&settle, *now, verdicts)?),
            End::Fail(after_failure) => {
                let failed =
                    stores.of(queue).fail(&finish, &settle, after_failure, *now, verdicts)?;
                (Some(Kind::Nack), failed)
            }
            End::Return => {
                (Some(Kind::Nack), stores.of(queue).return_unbegun(&settle, *now, verdicts)?)
            }
            End::Continue => (None, Settlement { settled: 1, ..Settlement::default() }),
        };
        if kind == Some(Kind::Ack) {
            self.stats().acks.add(u64::from(settlement.settled));
        }
        kind.into_iter().for_each(|kind| self.trace_settlement(kind, &settle));
        reply::settled(out, Kind::Finish, ids, settlement, &self.verdicts);
        Ok(())
    }

    /// Returns the finish with the id of the part that has its lease, if its queue is spread.
    fn of_part<'a>(&self, finish: &Finish<'a>) -> Finish<'a> {
        Finish { queue: self.spreads.leased(finish.queue, finish.lease), ..*finish }
    }
}

/// Puts messages that the server itself writes into queues that it knows by name: steps of
/// workflows, results and errors for callers, and reports of worker pools.
impl Performer {
    /// Returns the shard of the queue with this name.
    pub fn shard_named(&self, name: &str) -> usize {
        let partitions = self.stores.partitions();
        partitions.shard(partitions.named(name))
    }

    /// Fails if the queue with this name is in a Raft group that is absent.
    pub fn check_named(&self, name: &str) -> Result<(), Rejection> {
        let partitions = self.stores.partitions();
        partitions.check_whole().or_else(|_| partitions.check_served(&[partitions.id_named(name)]))
    }

    /// Returns true if the queue with this name is in the same log as a queue of this shard.
    pub(super) fn shares_log(&self, own: QueueId, name: &str) -> bool {
        let partitions = self.stores.partitions();
        partitions.share_log(own.partition(), partitions.named(name))
    }

    /// Tells callers and workflows what has become of their messages. Returns the number of
    /// these.
    pub fn send_notices(&mut self) -> usize {
        let notices: Vec<_> = self.stores.active_mut().flat_map(Store::take_notices).collect();
        let (count, mut marks) = (notices.len(), Vec::new());
        for notice in notices {
            match notice {
                Notice::Left(mark) => marks.extend(mark.to_le_bytes()),
                Notice::DeadLetter(posting, step) => self.send(posting, Sender::DeadStep(step)),
                Notice::Ended(posting) => self.send(posting, Sender::Ended),
                Notice::Dying(posting, message) => self.send(posting, Sender::DeadLetter(message)),
                Notice::Replayed(posting, step) => self.send(posting, Sender::Replayed(step)),
            }
        }
        if !marks.is_empty() {
            self.note_departures(&marks);
            // Hosts of an earlier version do not know this request.
            if self.stores.journal().allows(CONTENTS_FORMAT) {
                self.forwards.push(Forward::Departures(marks));
            }
        }
        count
    }

    /// Notes callers that have left and withdrawn calls, with 8 bytes for each.
    pub fn note_departures(&mut self, marks: &[u8]) {
        for mark in marks.as_chunks().0 {
            self.stores.first().note_departure(Mark(u64::from_le_bytes(*mark)), self.now);
        }
    }

    /// Puts a posting into its queue, or leaves that to an operation if another log has the
    /// queue.
    pub(super) fn send(&mut self, posting: Posting, sender: Sender) {
        let is_here = match sender.queue() {
            Some(own) => self.shares_log(own, &posting.queue),
            None => {
                self.shard_named(&posting.queue) == self.shard
                    && !self.stores.partitions().is_split()
            }
        };
        if !is_here {
            return self.forwards.push(Forward::Post(posting, sender));
        }
        let stored = self.post_here(&posting, sender.post());
        self.note_posted(&sender, stored.map_err(|why| (why.code, why.sentence)));
    }

    /// Tells the sender of a posting where it is stored, or why it is not.
    pub fn note_posted(&mut self, sender: &Sender, outcome: Result<Stored, (Code, &str)>) {
        let is_refused = matches!(outcome, Err((Code::NoSuchQueue | Code::Conflict, _)));
        let is_unwanted = matches!(outcome, Err((Code::Conflict, _)));
        let is_answer = matches!(sender.post(), Post::Answer | Post::Replacement);
        let outcome = match outcome {
            // A caller whose queue is gone no longer waits for the answer.
            Err((Code::NoSuchQueue, _)) if is_answer => Ok(None),
            outcome => outcome.map(Some).map_err(|(_, sentence)| sentence),
        };
        match sender {
            Sender::Workflow(flow, ticket) => {
                self.stores.of(*flow).note_step(*flow, ticket, outcome, self.now);
            }
            Sender::Lane(ending) => self.end_for_lane(ending.clone(), outcome.map(drop)),
            Sender::DeadLetter(message) if outcome.is_ok() => {
                self.stores.of(message.0).note_told(*message, self.now);
            }
            Sender::Replayed(step) if outcome.is_ok() || is_refused => {
                self.stores.of(step.0).note_offered(*step, !is_refused, self.now);
            }
            Sender::DeadStep(step) if is_unwanted => {
                self.stores.of(step.queue).remove_letter_of_step(*step);
            }
            // The message waits, and its posting is repeated later.
            Sender::DeadLetter(_) | Sender::Replayed(_) => {}
            // A workflow also finds out by itself that its message is gone.
            Sender::Ended | Sender::Pool | Sender::DeadStep(_) => {}
        }
    }

    /// Puts a posting into its queue, which must belong to this shard.
    fn post_here(&mut self, posting: &Posting, post: Post) -> Result<Stored, Rejection> {
        self.post(&posting.queue, Records::parse(&posting.records, posting.count)?, post)
    }

    /// Puts a posting that another shard has [encoded](Posting::encode).
    pub fn post_encoded(&mut self, body: &[u8]) -> Result<Stored, Rejection> {
        let (name, records, post) = read_posting(body)?;
        self.post(name, records, post)
    }

    /// Adds chunks to the blob of a step, on the terms of the step itself. Returns the id of the
    /// blob in place of a sequence.
    pub fn add_step_chunks(&mut self, body: &[u8]) -> Result<Stored, Rejection> {
        let mut reader = Reader::new(body);
        let (mut blob, mut offset, total) = (BlobId(reader.u64()?), reader.u64()?, reader.u64()?);
        let (name, records, post) = read_posting(reader.rest())?;
        let queue = self.open_for(name, post)?;
        self.admit_chunks(&Put::new(queue, records), offset, total)?;
        for record in records.iter() {
            let chunk = Upload { queue, blob, offset, total, bytes: record.payload };
            (blob, offset) = self.stores.of(queue).upload(&chunk, self.now)?;
        }
        self.note_chunks(&Put::new(queue, records), total);
        Ok(Stored { queue, sequence: blob.0 })
    }

    /// Opens the queue of a posting, or creates it.
    fn open_for(&mut self, name: &str, post: Post) -> Result<QueueId, Rejection> {
        Ok(match (self.stores.open(name), post) {
            // Also while room is short, since only its steps let an instance end.
            (Err(_), Post::Step | Post::LaterStep) => {
                self.deleted.check_step(name, post)?;
                self.declare_part(self.stores.partitions().named(name), name, None, 0)?.0
            }
            (Err(_), Post::Report) => self.declare(name, Some(report_options()))?.0,
            (found, _) => found?,
        })
    }

    fn post(&mut self, name: &str, records: Records<'_>, post: Post) -> Result<Stored, Rejection> {
        let queue = self.open_for(name, post)?;
        let sequence = match post {
            Post::Answer | Post::Replacement => self.put_answer(&Put::new(queue, records), post)?,
            Post::Report => self.enqueue(UserId::PROCESS, queue, records)?,
            Post::Replayed => {
                let store = self.stores.of(queue);
                records.iter().try_for_each(|offer| store.offer_step(queue, &offer, self.now))?;
                0
            }
            Post::Step | Post::LaterStep => {
                match self.stores.of(queue).find_resent(queue, records.as_bytes(), self.now) {
                    Some(sequence) => sequence,
                    None => self.put_steps(&Put::new(queue, records))?,
                }
            }
        };
        Ok(Stored { queue, sequence })
    }

    fn put_steps(&mut self, put: &Put<'_>) -> Result<u64, Rejection> {
        self.admit_steps(put)?;
        self.stores.of(put.queue).put_steps(put, self.now, &mut self.stored)?;
        self.note_put(put);
        Ok(self.stored.first_sequence())
    }

    fn put_answer(&mut self, put: &Put<'_>, post: Post) -> Result<u64, Rejection> {
        if let Err(why) = self.admit_answer(put, post) {
            return if self.is_spare_result(put) { Ok(0) } else { Err(why) };
        }
        self.stores.of(put.queue).put_answer(put, self.now, &mut self.stored)?;
        self.note_put(put);
        Ok(self.stored.first_sequence())
    }
}

/// Reads an [encoded](Posting::encode) posting: the name of its queue, its records and its kind.
fn read_posting(body: &[u8]) -> Result<(&str, Records<'_>, Post), Rejection> {
    let mut reader = Reader::new(body);
    let post = Post::ALL.get(usize::from(reader.u8()?)).copied();
    let post = post.ok_or(Rejection::malformed("a shard sends an unknown kind of posting"))?;
    let (length, count) = (reader.u8()?, reader.u32()?);
    let name = text(reader.bytes(length.into())?)?;
    Ok((name, Records::parse(reader.rest(), count)?, post))
}

/// The sender of a posting, which waits until the posting is stored.
#[derive(Clone, Debug)]
pub enum Sender {
    /// The workflow of this queue.
    Workflow(QueueId, Ticket),
    /// A message that becomes a dead letter.
    DeadLetter(Condemned),
    /// A job that has ended.
    Ended,
    /// A step that has returned from the dead letters.
    Replayed(Condemned),
    /// The dead letter of a step.
    DeadStep(Stored),
    /// The job of a thread of this process. The job ends when the posting is stored.
    Lane(Ending),
    /// A worker pool. It needs no outcome, because its next report follows soon.
    Pool,
}

/// Work for another shard, which an operation passes on.
#[derive(Debug)]
pub enum Forward {
    /// Messages that the other shard must put into a queue.
    Post(Posting, Sender),
    /// Questions that the other shard must answer for the workflow of this queue.
    Inquire(QueueId, Inquiry),
    /// A step of the workflow of this queue whose payload has to become a blob, on any shard.
    LongStep(QueueId, Send),
    /// The marks of callers that have left and of withdrawn calls, for all other shards.
    Departures(Vec<u8>),
}

impl Sender {
    /// Returns the queue whose changes depend on the posting, if there is one.
    fn queue(&self) -> Option<QueueId> {
        match self {
            Self::Workflow(queue, _) | Self::Lane(Ending { queue, .. }) => Some(*queue),
            Self::DeadLetter(message) | Self::Replayed(message) => Some(message.0),
            Self::DeadStep(step) => Some(step.queue),
            Self::Ended | Self::Pool => None,
        }
    }

    /// Returns the kind of this sender's posting.
    pub fn post(&self) -> Post {
        match self {
            Self::Workflow(_, ticket) if !ticket.is_answer => Post::of_step(ticket),
            Self::Workflow(..) | Self::DeadLetter(_) | Self::Ended => Post::Answer,
            Self::Lane(ending) => ending.post,
            Self::Replayed(_) | Self::DeadStep(_) => Post::Replayed,
            Self::Pool => Post::Report,
        }
    }
}
