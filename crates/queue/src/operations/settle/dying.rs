//! Moves messages that could not be delivered successfully to the dead-letter queue of their queue.
//!
//! The dead-letter queue is an ordinary queue on the same shard. A dead letter is the original
//! record with additional headers before its attributes. They tell why the message became a dead
//! letter, and how often, where and when it was delivered: see [`DeadLetter`]. If the dead-letter
//! queue refuses a message, this is counted and its letter is [pending](super::pending), so it is
//! neither lost nor delivered again.
//!
//! [`Store::send_dead_letters`] makes the dead letter of every message that is still in its queue.

use ringway_protocol::record::{CAUGHT, REPEATS, REPLY_TO};
use ringway_protocol::request::{DEFAULT_GROUP_NAME, Put};
use ringway_protocol::{FullPolicy, QueueId, QueueOptions, Record, Records, Rejection, record};
use ringway_workflows::{SUFFIX, names_step};

use super::returning::REFUSED_MS;
use crate::clock::{Now, deadline_ns};
use crate::log::dead_letter::{DeadLetter, LastError, Reason};
use crate::log::journal::CONTENTS_FORMAT;
use crate::log::notices::{Condemned, Notice};
use crate::log::piece::Piece;
use crate::operations::settle::failures::Failure;
use crate::state::caller::Caller;
use crate::state::control::tracking::Letter;
use crate::state::ending::Ending;
use crate::state::free::FULL;
use crate::state::groups::GroupSlot;
use crate::state::placements::Stored;
use crate::state::queue::Queue;
use crate::state::quota::Leeway;
use crate::store::Store;

impl Store {
    /// Removes and returns a part of a spread queue that has created its dead-letter queue without
    /// the other parts.
    pub fn next_dead_letters_alone(&mut self) -> Option<QueueId> {
        self.dead_letters_alone.pop()
    }

    /// Turns messages of a group into dead letters, one by one. They must be neither leased nor
    /// ready. `claimed` tells whether they keep their keys busy.
    ///
    /// Messages over the limits of this turn or of the disk follow later.
    #[cold]
    pub(crate) fn dead_letter(
        &mut self,
        holder: GroupSlot,
        mut piece: Piece,
        reason: Reason,
        claimed: bool,
        now: Now,
    ) {
        let GroupSlot { slot, group } = holder;
        if reason == Reason::Replayed {
            return self.on_replayed(holder, piece, now);
        }
        while piece.count > 0 {
            if let count @ 1.. = self.pending_at_once(holder, &piece) {
                let end = piece.sequence + u64::from(count);
                let front = self.segments.split(&mut piece, end);
                self.keep_all_pending(holder, front, reason, claimed, now);
                continue;
            }
            if self.dead_letters_left == 0
                || self.segments.changes.lacks_room(slot)
                || !self.segments.is_ready(&piece)
                || self.lacks_room_for_failure(slot, &piece)
            {
                return self.postpone_dead_letter(holder, piece, reason, claimed, now);
            }
            self.dead_letters_left -= 1;
            let mut rest = piece;
            let message = rest.split_front(1, self.segments[piece.segment].span(piece.offset, 1));
            // The caller of an expired message is notified afterwards.
            if reason != Reason::Expired && !self.needs_letter_now(holder, &message, reason, now) {
                piece = rest;
                continue;
            }
            self.note_failure(holder, &message, Failure::Died(reason));
            if reason != Reason::Expired && self.is_caught(holder, &message) {
                self.end_without_letter(holder, &message, now);
                piece = rest;
                continue;
            }
            match self.send_told(holder, &message, reason, now) {
                Err(_) => self.keep_pending(holder, message, reason, claimed, now),
                Ok(()) if reason == Reason::Expired => {
                    self.catalog.at_mut(slot).groups.at_mut(group).counters.expired += 1;
                    self.end(holder, &message, claimed, Ending::Withdrawn);
                }
                Ok(()) => self.end(holder, &message, claimed, Ending::Done),
            }
            piece = rest;
        }
    }

    /// Sends the letter of a message with its error, which is kept if the letter is refused.
    pub(super) fn send_told(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        one: &Piece,
        reason: Reason,
        now: Now,
    ) -> Result<(), Rejection> {
        let key = (self.catalog.at(slot).id, group, one.sequence);
        let error = self.callers.told.get(&key).cloned();
        self.send_dead_letters(slot, &[group], one, reason, error.as_ref(), now)?;
        self.callers.told.remove(&key);
        Ok(())
    }

    pub(crate) fn has_id(&self, one: &Piece) -> bool {
        self.segments.traits_of(one).id().is_some()
    }

    /// Returns false if a message that has failed for good waits until its caller has been told, or
    /// ends without a letter because its workflow repeats it. It must keep its key busy, and its
    /// record must be in memory if it has headers.
    pub(super) fn needs_letter_now(
        &mut self,
        holder: GroupSlot,
        one: &Piece,
        reason: Reason,
        now: Now,
    ) -> bool {
        let queue = self.catalog.at(holder.slot);
        let key = (queue.id, holder.group, one.sequence);
        if !queue.has_headers || !queue.answers(holder.group) {
            return true;
        }
        if self.callers.told.get(&key).is_none() && self.tell_caller(holder, one, reason) {
            self.delay_dead_letter(holder, *one, reason, deadline_ns(now.ns, REFUSED_MS));
            return false;
        }
        let record = record::first(self.segments[one.segment].record(one.offset));
        let is_repeated = record.is_some_and(|(it, _)| has_next_attempt(&it));
        if reason != Reason::Deliveries || !is_repeated {
            return true;
        }
        let has_error = self.callers.told.get(&key).is_some_and(|it| !it.sentence().is_empty());
        if one.losses > 0 && !has_error {
            self.note_lost_step(holder, one, now);
        }
        self.end_without_letter(holder, one, now);
        false
    }

    /// Returns true for a step whose failure its workflow handles. Its record must be in memory.
    fn is_caught(&self, holder: GroupSlot, one: &Piece) -> bool {
        let queue = self.catalog.at(holder.slot);
        let record = || record::first(self.segments[one.segment].record(one.offset));
        queue.has_headers
            && queue.answers(holder.group)
            && record().is_some_and(|(step, _)| is_step_with(&step, CAUGHT))
    }

    /// Ends a failed step that no operator has to look at, in all groups.
    fn end_without_letter(&mut self, holder: GroupSlot, one: &Piece, now: Now) {
        let id = self.catalog.at(holder.slot).id;
        self.callers.told.remove(&(id, holder.group, one.sequence));
        self.catalog.at_mut(holder.slot).groups.at_mut(holder.group).counters.removed += 1;
        self.end(holder, one, true, Ending::Repeated);
        self.remove_where_waiting(id, one.sequence, now);
    }

    /// Tells the workflow of a message, if it is a step, that its dead letter has this sequence.
    fn report_letter(&mut self, holder: GroupSlot, one: &Piece, sequence: u64) {
        let queue = self.catalog.at(holder.slot);
        if queue.has_headers
            && queue.answers(holder.group)
            && let Some(letters) = queue.dead_letters
            && let step = self.segments.traits_of(one)
            && Caller::in_queue(&step, queue.name.as_str()).is_some()
        {
            let notice = self.notice_of_letter(&step, letters, sequence);
            self.segments.notices.extend(notice);
        }
    }

    /// Returns what tells the workflow of a message, if it is a step, where its dead letter is.
    pub(crate) fn notice_of_letter(
        &self,
        step: &Record<'_>,
        queue: QueueId,
        sequence: u64,
    ) -> Option<Notice> {
        let is_known = self.segments.changes.journal.allows(CONTENTS_FORMAT);
        let posting = Caller::of(step).filter(|_| is_known)?.letter(queue, sequence)?;
        Some(Notice::DeadLetter(posting, ringway_workflows::Stored { queue, sequence }))
    }

    /// Puts a copy of a message into the dead-letter queue for each of these groups: all copies or
    /// none. Counts a refusal.
    pub(crate) fn send_dead_letters(
        &mut self,
        slot: u32,
        groups: &[usize],
        message: &Piece,
        reason: Reason,
        error: Option<&LastError>,
        now: Now,
    ) -> Result<(), Rejection> {
        let is_last = self.catalog.at(slot).is_freed_by_one_end(&self.segments, message);
        if self.is_too_full(slot, groups.len() as u64)
            || self.lacks_memory_for_letters(slot, is_last)
        {
            self.count_refused(slot, groups);
            return Err(FULL);
        }
        let mut dead_letters = std::mem::take(&mut self.dead_letter);
        dead_letters.clear();
        let segment = &self.segments[message.segment];
        let record = segment.record(message.offset);
        let queue = self.catalog.at(slot);
        let put_ms = segment.put_at_ms(message.sequence);
        let died_ms = queue.time_of_death(&self.segments, groups, message, now);
        for group in groups {
            let (group, queue) = (queue.groups.at(*group).name(), queue.name.as_str());
            let letter = DeadLetter { reason, queue, group, message, put_ms, died_ms, now };
            letter.write(record, error, &mut dead_letters);
        }
        let leeway = if is_last { Leeway::Unlimited } else { Leeway::Twice };
        let outcome = self.put_dead_letters(slot, &dead_letters, groups.len() as u32, leeway, now);
        let bytes = dead_letters.len();
        self.dead_letter = dead_letters;
        let outcome = outcome.map(|first| {
            self.segments.changes.journal.use_room(bytes);
            self.segments.spender.spend(bytes as u64);
            let queue = self.catalog.at_mut(slot);
            for (group, sequence) in groups.iter().zip(first..) {
                let letter = Letter { sequence, died_ms };
                queue.report_death(&mut self.segments, *group, message, reason, error, letter);
            }
            for (group, sequence) in groups.iter().copied().zip(first..) {
                self.report_letter(GroupSlot { slot, group }, message, sequence);
            }
            self.on_died(slot, now);
        });
        for group in groups {
            let counters = &mut self.catalog.at_mut(slot).groups.at_mut(*group).counters;
            match outcome {
                Ok(()) => counters.dead_lettered += 1,
                Err(_) => counters.dead_letters_refused += 1,
            }
        }
        outcome
    }

    /// Makes a dead letter of a message that the server itself has taken for the default group.
    /// The message cannot wait, so no limit applies. Its letter takes the room that it leaves.
    pub(crate) fn reject_taken(
        &mut self,
        slot: u32,
        record: &Record<'_>,
        sequence: u64,
        why: Rejection,
        now: Now,
    ) -> Result<(), Rejection> {
        let (mut original, mut bytes) = (Vec::new(), Vec::new());
        record.write(&mut original);
        let letter = DeadLetter {
            reason: Reason::Rejected,
            queue: self.catalog.at(slot).name.as_str(),
            group: DEFAULT_GROUP_NAME,
            message: &Piece::unseen(sequence, 0, 0, 1),
            put_ms: now.ms(),
            died_ms: now.wall_ms,
            now,
        };
        letter.write(&original, Some(&LastError::new(why.sentence, "")), &mut bytes);
        let put = Put::new(self.declare_dead_letters(slot)?, Records::parse(&bytes, 1)?);
        self.put_beyond_limits(&put, now, &mut Stored::new())?;
        self.on_dead_letters(slot, now);
        self.segments.changes.journal.use_room(bytes.len());
        self.segments.spender.spend(bytes.len() as u64);
        self.catalog.at_mut(slot).groups.at_mut(0).counters.dead_lettered += 1;
        Ok(())
    }

    /// Returns true if the dead-letter queue of the queue in `slot` is too full for this number of
    /// dead letters, whatever their size.
    fn is_too_full(&self, slot: u32, dead_letters: u64) -> bool {
        let id = self.catalog.at(slot).dead_letters;
        let queue = id.and_then(|id| self.catalog.get(id).ok());
        queue.is_some_and(|queue| {
            let options = &queue.options;
            !queue.pause.puts
                && options.full_policy != FullPolicy::DropOldest
                && queue.logs.counted() + dead_letters > options.messages_max
        })
    }

    /// Counts the letters of a message as refused by a full queue, without writing them.
    fn count_refused(&mut self, slot: u32, groups: &[usize]) {
        if let Some(id) = self.catalog.at(slot).dead_letters
            && let Ok(queue) = self.catalog.get_mut(id)
        {
            queue.counters.refused += groups.len() as u64;
        }
        for group in groups {
            self.catalog.at_mut(slot).groups.at_mut(*group).counters.dead_letters_refused += 1;
        }
    }

    /// Puts dead letters into the dead-letter queue of the queue in `slot`, and creates that queue
    /// if necessary. The dead-letter queue counts a refusal. Returns the first sequence.
    fn put_dead_letters(
        &mut self,
        slot: u32,
        dead_letters: &[u8],
        count: u32,
        leeway: Leeway,
        now: Now,
    ) -> Result<u64, Rejection> {
        let id = self.declare_dead_letters(slot)?;
        let records = Records::parse(dead_letters, count).inspect_err(|_| {
            debug_assert!(false, "a dead letter is a valid record");
        })?;
        let mut stored = Stored::new();
        // A quota of the dead-letter queue alone has not counted the message yet.
        let is_counted = self.catalog.get(id)?.quotas & !self.catalog.at(slot).quotas == 0;
        let leeway = if is_counted { leeway } else { Leeway::None };
        self.put_with(leeway, &Put::new(id, records), now, &mut stored)?;
        self.on_dead_letters(slot, now);
        Ok(stored.first_sequence())
    }

    /// Returns the options for the dead-letter queue of a queue, or `None` if it exists. It gets
    /// the level of the queue.
    pub fn dead_letter_options(&self, id: QueueId) -> Result<Option<QueueOptions>, Rejection> {
        let queue = self.catalog.get(id)?;
        let name = queue.name.dead_letter();
        Ok(name.and_then(|name| self.catalog.options_for_new(&name, &queue.options)))
    }

    /// Finds or creates the dead-letter queue of the queue in `slot`.
    fn declare_dead_letters(&mut self, slot: u32) -> Result<QueueId, Rejection> {
        let queue = self.catalog.at(slot);
        if let Some(id) = queue.dead_letters.filter(|id| self.catalog.get(*id).is_ok()) {
            return Ok(id);
        }
        let (part, id, name) = (queue.logs.part_number(), queue.id, queue.name.dead_letter());
        let (options, name) = (self.dead_letter_options(id)?, name.as_ref());
        let name = name.map_or("", |name| name.as_str());
        let (dead_letters, made) = self.declare_part(name, options, part)?;
        if made && part > 0 {
            // Clients cannot find this part yet, because the name leads to the first part.
            self.dead_letters_alone.push(id);
        }
        self.catalog.at_mut(slot).dead_letters = Some(dead_letters);
        Ok(dead_letters)
    }
}

/// Tells the caller or workflow of a message that the message becomes a dead letter.
///
/// The caller is notified first, and the message waits meanwhile. So if the server ends in between,
/// the caller is notified again.
impl Store {
    /// Schedules the notice to the caller of a message that becomes a dead letter. Returns false if
    /// there is no caller to notify.
    fn tell_caller(&mut self, holder: GroupSlot, message: &Piece, reason: Reason) -> bool {
        let (queue, record) = (self.catalog.at(holder.slot), self.segments.traits_of(message));
        let caller = Caller::in_queue(&record, queue.name.as_str());
        let caller = caller.filter(|it| !it.is_restricted && queue.answers(holder.group));
        let posting = caller.and_then(|it| it.failure(&reason.error(message.deliveries), false));
        let Some(posting) = posting else { return false };
        let condemned = (queue.id, holder.group, message.sequence);
        self.segments.notices.push(Notice::Dying(posting, condemned));
        true
    }

    /// Removes and returns what must be sent to callers and workflows.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.segments.notices)
    }

    /// Takes a message out of those that wait for their caller, and returns it with the reason.
    pub(crate) fn take_condemned(&mut self, message: Condemned) -> Option<(Piece, Reason)> {
        let (id, group, sequence) = message;
        let groups = &mut self.catalog.get_mut(id).ok()?.groups;
        groups.get(group)?;
        let delayed = groups.at_mut(group).delayed.as_deref_mut()?;
        let reason = delayed.dead_letter_reason(sequence)?;
        Some((delayed.remove(&self.segments, sequence)?, reason))
    }

    /// Makes a message a dead letter, now that its caller has the error or is gone.
    pub fn note_told(&mut self, message: Condemned, now: Now) {
        let (id, group, _) = message;
        let is_pending =
            |it: &Queue| it.groups.get(group).is_some_and(|it| it.is_pending(message.2));
        // The caller may have been told twice.
        if self.catalog.get(id).is_ok_and(is_pending) {
            return;
        }
        let Some((piece, reason)) = self.take_condemned(message) else { return };
        if self.callers.told.get(&message).is_none() {
            self.callers.told.insert(message, LastError::default());
        }
        self.dead_letter(GroupSlot { slot: id.slot() as u32, group }, piece, reason, true, now);
        self.catalog.at(id.slot() as u32).check();
        self.stir(id, now.ns);
        self.offer(id, group);
    }
}

/// Returns true for a step that its workflow sends again if this message fails.
pub(super) fn has_next_attempt(step: &Record<'_>) -> bool {
    is_step_with(step, REPEATS)
}

fn is_step_with(step: &Record<'_>, header: &str) -> bool {
    step.header(header).is_some()
        && step.header(REPLY_TO).is_some_and(|to| to.ends_with(SUFFIX.as_bytes()))
        && names_step(step)
}
