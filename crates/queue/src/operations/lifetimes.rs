//! Ends messages that have expired: after their own time to live or the queue's, whichever is
//! shorter.
//!
//! An expired message is never delivered, since takes skip it. To free memory without takes, a
//! queue with a time to live checks its oldest messages from time to time, and a message with its
//! own time to live has an entry in a timer queue. A message expires for each group that is not
//! done with it. A leased message does not expire, but it does when it returns and would be
//! delivered again. The job of a failure handler outlives the time to live of its queue.

use ringway_protocol::Rejection;

use super::settle::returning::{LOADED_MS, NO_ROOM_MS, REFUSED_MS};
use crate::clock::{Now, deadline_ns};
use crate::limits::FREED_PIECES_MAX;
use crate::log::dead_letter::Reason;
use crate::log::logs::{SCHEDULED, priority_of};
use crate::log::piece::{Budget, Piece};
use crate::log::segment::NO_KEY;
use crate::log::timers::Timer;
use crate::operations::settle::failures::Failure;
use crate::state::ending::Ending;
use crate::state::groups::GroupSlot;
use crate::store::Store;

/// Milliseconds between two checks of a queue whose expired messages are all leased.
const LOOK_AGAIN_MS: u64 = 1_000;

/// Maximum number of logs that one call checks for dead segments whose sends have ended.
const LINGERING_PER_CALL_MAX: usize = 8;

impl Store {
    /// Ends a message whose own time to live is over. If it is leased, or its dead letters are
    /// refused, checks again later.
    pub(crate) fn expire_message(&mut self, place: u64, now: Now) {
        let Some(spot) = self.segments.spot(place) else {
            return self.segments.entry_ended(place);
        };
        let segment = &self.segments[spot.segment];
        let (slot, sequence) = (segment.queue, segment.first_sequence + u64::from(spot.index));
        if self.catalog.find(slot).is_none() {
            // The queue was deleted, and its segments are freed later.
            return self.segments.entry_ended(place);
        }
        let (bytes, key) = (segment.span(spot.offset, 1), segment.key_of(sequence));
        let put_ms = segment.put_at_ms(sequence);
        let piece = Piece { bytes, ..Piece::unseen(sequence, spot.segment, spot.offset, 1) };
        for group in 0..self.catalog.at(slot).groups.places() {
            let queue = self.catalog.at_mut(slot);
            let cursors = &mut queue.logs.of_mut(sequence).cursors;
            if queue.groups.get(group).is_none() || group >= cursors.len() {
                continue;
            }
            if let Some(piece) = cursors.at_mut(group).remove_returned(&self.segments, sequence) {
                self.end_expired(GroupSlot { slot, group }, piece, true, now);
            } else if let Some(piece) =
                queue.groups.at_mut(group).keys.remove(key, sequence, &self.segments)
            {
                self.end_expired(GroupSlot { slot, group }, piece, false, now);
            }
        }
        if self.segments.spot(place).is_none() {
            return self.segments.entry_ended(place);
        }
        let unseen = self.unseen_by(slot, &piece);
        let needs_letter = !unseen.is_empty() && self.catalog.at(slot).keeps_expired();
        let needs_record = needs_letter
            || unseen.iter().any(|&group| self.may_call_handler(GroupSlot { slot, group }, &piece));
        let is_job = needs_letter && self.expires_without_room(slot) && self.has_id(&piece);
        if needs_record && self.segments.changes.lacks_room(slot) {
            unseen
                .iter()
                .filter(|_| is_job)
                .for_each(|it| self.expire_job(slot, *it, sequence, now));
            return self.schedule.insert_expiry(deadline_ns(now.ns, NO_ROOM_MS), place);
        }
        if needs_record && !self.segments.is_ready(&piece) {
            return self.schedule.insert_expiry(deadline_ns(now.ns, LOADED_MS), place);
        }
        if needs_record && self.lacks_room_for_failure(slot, &piece) {
            return self.schedule.insert_expiry(deadline_ns(now.ns, REFUSED_MS), place);
        }
        let log = self.catalog.at(slot).logs.at(priority_of(sequence));
        let needing = log.needing(&self.segments[piece.segment], sequence);
        if unseen.len() == usize::from(needing)
            && self.expire_unseen(slot, &unseen, piece, now).is_ok()
        {
            return self.segments.entry_ended(place);
        }
        unseen.iter().filter(|_| is_job).for_each(|it| self.expire_job(slot, *it, sequence, now));
        // If only leases hold the message, it expires anyway when it returns. So the next check can
        // wait until the message is twice as old.
        let age_ms = now.ms().saturating_sub(put_ms);
        let again_ms = if unseen.is_empty() { age_ms.max(LOOK_AGAIN_MS) } else { LOOK_AGAIN_MS };
        let again_ns = now.ns.saturating_add(again_ms.saturating_mul(1_000_000));
        self.schedule.insert_expiry(again_ns, place);
    }

    /// Ends an expired job that a group has not seen, although its letter may have no room.
    fn expire_job(&mut self, slot: u32, group: usize, sequence: u64, now: Now) {
        if let Some((one, claimed)) = self.take_out(GroupSlot { slot, group }, sequence) {
            self.end_expired(GroupSlot { slot, group }, one, claimed, now);
        }
    }

    /// Returns the groups whose cursors have yet to reach a message.
    fn unseen_by(&self, slot: u32, piece: &Piece) -> Vec<usize> {
        let queue = self.catalog.at(slot);
        let cursors = &queue.logs.at(priority_of(piece.sequence)).cursors;
        let before = |group: &usize| {
            let cursor = cursors.at(*group);
            cursor.active && cursor.start <= piece.sequence && cursor.awaits(piece.sequence)
        };
        queue.groups.iter().map(|(group, _)| group).filter(before).collect()
    }

    /// Ends an expired message that none of the groups that need it has received. Returns an error
    /// if the message must become dead letters but these are refused.
    fn expire_unseen(
        &mut self,
        slot: u32,
        groups: &[usize],
        piece: Piece,
        now: Now,
    ) -> Result<(), Rejection> {
        let queue = self.catalog.at_mut(slot);
        if queue.keeps_expired() {
            self.send_dead_letters(slot, groups, &piece, Reason::Expired, None, now)?;
        } else {
            for group in groups {
                queue.report_end(&mut self.segments, Some(*group), &piece, Ending::Expired);
            }
        }
        for holder in groups.iter().map(|&group| GroupSlot { slot, group }) {
            if self.may_call_handler(holder, &piece) {
                self.note_failure(holder, &piece, Failure::Died(Reason::Expired));
            }
        }
        let queue = self.catalog.at_mut(slot);
        let key = self.segments[piece.segment].key_of(piece.sequence);
        for group in groups {
            let group = queue.groups.at_mut(*group);
            group.counters.expired += 1;
            if key != NO_KEY {
                group.keys.finish(key);
            }
        }
        let log = queue.logs.of_mut(piece.sequence);
        log.remove(&mut self.segments, piece.segment, piece.sequence);
        queue.check();
        let id = queue.id;
        self.stir(id, now.ns);
        Ok(())
    }

    /// Ends messages that a take of a group found expired.
    #[cold]
    pub(crate) fn end_culled(&mut self, slot: u32, group: usize, now: Now) {
        let mut expired = std::mem::take(&mut self.selection.expired);
        for (piece, claimed) in expired.drain(..) {
            self.end_or_spare(GroupSlot { slot, group }, piece, claimed, now);
        }
        self.selection.expired = expired;
    }

    /// Like [`Store::end_expired`] for messages that were chosen by their age alone. The jobs of
    /// failure handlers among them are ready again with the next timer. Returns true if there were
    /// any.
    fn end_or_spare(&mut self, holder: GroupSlot, piece: Piece, claimed: bool, now: Now) -> bool {
        let queue = self.catalog.at(holder.slot);
        if !queue.mortal || queue.options.ttl_ms == 0 || !queue.answers(holder.group) {
            self.end_expired(holder, piece, claimed, now);
            return false;
        }
        let mut stretches = std::mem::take(&mut self.stretches);
        queue.cull(&self.segments, piece, now, |piece, expired| stretches.push((piece, expired)));
        let spares = stretches.iter().any(|(_, expired)| !expired);
        for (piece, expired) in stretches.drain(..) {
            match expired {
                true => self.end_expired(holder, piece, claimed, now),
                false => self.keep_back(holder, piece, claimed, now.ns),
            }
        }
        self.stretches = stretches;
        spares
    }

    /// Ends expired messages of a group that are neither leased nor ready. `claimed` tells whether
    /// they keep their keys busy.
    pub(crate) fn end_expired(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        piece: Piece,
        claimed: bool,
        now: Now,
    ) {
        let queue = self.catalog.at_mut(slot);
        let (id, keyed) = (queue.id, queue.keys.is_some());
        if queue.keeps_expired() {
            self.dead_letter(GroupSlot { slot, group }, piece, Reason::Expired, claimed, now);
        } else {
            self.drop_expired(GroupSlot { slot, group }, piece, claimed, now);
        }
        self.stir(id, now.ns);
        if keyed && claimed {
            // The next message with the same key may be ready now.
            self.offer(id, group);
        }
    }

    /// Ends expired messages without dead letters. Those with failure handlers have the limits of
    /// dead letters, and follow later if they exceed them.
    fn drop_expired(&mut self, holder: GroupSlot, mut piece: Piece, claimed: bool, now: Now) {
        let calls_handlers = self.may_call_handler(holder, &piece);
        while piece.count > 0 {
            if calls_handlers && !self.can_call_handler(holder.slot, &piece) {
                // The next ones wait for their records before they leave the log.
                self.catalog.at_mut(holder.slot).handlers();
                return self.postpone_dead_letter(holder, piece, Reason::Expired, claimed, now);
            }
            let end = if calls_handlers { piece.sequence + 1 } else { piece.end() };
            let front = self.segments.split(&mut piece, end);
            if calls_handlers {
                self.dead_letters_left -= 1;
                self.note_failure(holder, &front, Failure::Died(Reason::Expired));
            }
            let group = self.catalog.at_mut(holder.slot).groups.at_mut(holder.group);
            group.counters.expired += u64::from(front.count);
            self.end(holder, &front, claimed, Ending::Expired);
        }
    }

    /// Returns true if the handler of the first of these messages can get its job now.
    fn can_call_handler(&mut self, slot: u32, piece: &Piece) -> bool {
        self.dead_letters_left > 0
            && self.segments.is_ready(piece)
            && !self.lacks_room_for_failure(slot, piece)
    }

    /// Ends those messages of a group that have expired, and passes the remaining messages to
    /// `keep`. The messages must not be leased, and must keep their keys busy.
    #[inline]
    pub(crate) fn sift_returned(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        piece: Piece,
        now: Now,
        mut keep: impl FnMut(&mut Self, Piece),
    ) {
        let queue = self.catalog.at(slot);
        if !queue.is_mortal() {
            return keep(self, piece);
        }
        let mut stretches = std::mem::take(&mut self.stretches);
        queue.cull(&self.segments, piece, now, |piece, expired| stretches.push((piece, expired)));
        for (piece, expired) in stretches.drain(..) {
            if expired {
                self.end_expired(GroupSlot { slot, group }, piece, true, now);
            } else {
                self.watch_returned(slot, &piece);
                keep(self, piece);
            }
        }
        self.stretches = stretches;
    }

    /// Moves the next expiry check of a queue forward if returned messages expire before it. The
    /// check was planned while they were leased.
    fn watch_returned(&mut self, slot: u32, piece: &Piece) {
        let queue = self.catalog.at(slot);
        let Some(timer) = queue.lifetimes else { return };
        let put_ms = self.segments[piece.segment].put_at_ms(piece.sequence);
        let at_ns = put_ms.saturating_add(queue.options.ttl_ms).saturating_mul(1_000_000);
        if at_ns < self.wheel.deadline_ns(timer) {
            self.wheel.rearm(timer, at_ns);
        }
    }

    /// Arms the timer that checks a queue with a time to live, unless it is armed.
    #[inline]
    pub(crate) fn watch_lifetimes(&mut self, slot: u32, now: Now) {
        let queue = self.catalog.at_mut(slot);
        if queue.options.ttl_ms > 0 && queue.lifetimes.is_none() {
            let in_ns = queue.options.ttl_ms.saturating_mul(1_000_000);
            let timer = self.wheel.arm(now.ns.saturating_add(in_ns), Timer::Lifetimes(slot));
            queue.lifetimes = Some(timer);
        }
    }

    /// Ends the oldest messages of a queue that have expired, and arms the timer for the next
    /// check. Subtracts the ended messages from `left`, and stops at 0.
    pub(crate) fn look_at_lifetimes(&mut self, slot: u32, left: &mut u32, now: Now) {
        let queue = self.catalog.at_mut(slot);
        queue.lifetimes = None;
        let ttl_ms = queue.options.ttl_ms;
        if ttl_ms == 0 {
            return;
        }
        let mut next_ms = now.ms() + LOOK_AGAIN_MS.min(ttl_ms);
        for group in queue.groups.indices() {
            let oldest = self.end_oldest(GroupSlot { slot, group }, left, now);
            next_ms = oldest.map_or(next_ms, |at_ms| next_ms.min(at_ms + ttl_ms));
        }
        let queue = self.catalog.at_mut(slot);
        queue.check();
        if queue.logs.live() > 0 {
            let pause_ms = if self.segments.changes.lacks_room(slot) { NO_ROOM_MS } else { 1 };
            let at_ns = next_ms.max(now.ms() + u64::from(pause_ms)).saturating_mul(1_000_000);
            queue.lifetimes = Some(self.wheel.arm(at_ns, Timer::Lifetimes(slot)));
        } else {
            queue.forget_spared();
        }
    }

    /// Ends a group's waiting messages that have expired by the queue's time to live. Returns when
    /// the oldest remaining one was put, in milliseconds of the monotonic clock.
    fn end_oldest(&mut self, holder: GroupSlot, left: &mut u32, now: Now) -> Option<u64> {
        loop {
            let before = *left;
            let logs =
                (0..SCHEDULED).map(|priority| self.end_oldest_of(holder, priority, left, now));
            let oldest = logs.flatten().min();
            if *left == before || *left == 0 {
                let aside = (0..SCHEDULED).map(|it| self.end_oldest_aside(holder, it, left, now));
                return aside.flatten().chain(oldest).min();
            }
            // The next messages with the same keys are ready now. They can be in a priority that
            // was checked before, so check all of them again.
        }
    }

    /// Ends expired messages of a single priority, the oldest first. Returns when the oldest
    /// remaining one was put, in milliseconds of the monotonic clock.
    fn end_oldest_of(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        priority: usize,
        left: &mut u32,
        now: Now,
    ) -> Option<u64> {
        let needs_room = !self.expires_without_room(slot);
        loop {
            let queue = self.catalog.at_mut(slot);
            queue.logs.get(priority)?;
            let (before_ms, needs_records) = (queue.oldest_put_ms(now), queue.reads_expired());
            let spared = queue.known_handlers().map(|it| &it.spared_until);
            let from = spared.and_then(|it| it.get(&(group, priority)).copied()).unwrap_or(0);
            let log = queue.logs.at_mut(priority);
            let (put_ms, expired) = log.first_put(&mut self.segments, group, from, before_ms)?;
            let count = expired.min(*left);
            let budget = Budget { messages_max: count, bytes_max: u32::MAX };
            let segments = &mut self.segments;
            if count == 0
                || needs_records
                    && (needs_room && segments.changes.lacks_room(slot)
                        || log.next_in_memory(segments, group, budget) == 0)
            {
                return Some(put_ms);
            }
            let (piece, claimed) = log.next_from(&mut self.segments, group, from, count)?;
            *left -= piece.count;
            if self.end_or_spare(GroupSlot { slot, group }, piece, claimed, now) {
                let spared = &mut self.catalog.at_mut(slot).handlers().spared_until;
                spared.insert((group, priority), piece.end());
            }
        }
    }

    /// Like [`Store::end_oldest_of`], for the messages that wait for their keys.
    fn end_oldest_aside(
        &mut self,
        holder @ GroupSlot { slot, group }: GroupSlot,
        priority: usize,
        left: &mut u32,
        now: Now,
    ) -> Option<u64> {
        let (needs_room, mut tried) = (!self.expires_without_room(slot), None);
        loop {
            let (queue, segments) = (self.catalog.at_mut(slot), &mut self.segments);
            let (log, keys) = (queue.logs.get(priority)?, &queue.groups.at(group).keys);
            let passed = log.earliest(segments)..log.cursors.at(group).sequence;
            // A message whose dead letter was refused is set aside again.
            let first = keys.first_aside(log, segments, passed);
            let (sequence, at) = first.filter(|it| tried.replace(*it) != Some(*it))?;
            let put_ms = segments[at].put_at_ms(sequence);
            let mut can_die = || {
                self.dead_letters_left > 0
                    && !(needs_room && segments.changes.lacks_room(slot))
                    && segments.is_ready(&segments.piece(at, sequence, 1))
            };
            if *left == 0
                || put_ms >= queue.oldest_put_ms(now)
                || queue.reads_expired() && !can_die()
            {
                return Some(put_ms);
            }
            let keys = &mut queue.groups.at_mut(group).keys;
            let one = keys.remove(segments[at].key_of(sequence), sequence, &*segments)?;
            *left -= 1;
            self.end_expired(holder, one, false, now);
        }
    }

    /// Arms the timer for a queue with an age limit for kept messages, unless it is armed.
    #[inline]
    pub(crate) fn watch_kept(&mut self, slot: u32, now: Now) {
        let queue = self.catalog.at_mut(slot);
        if queue.keeps_unwatched() {
            let at_ns = now.ns.saturating_add(queue.options.keep_ms.saturating_mul(1_000_000));
            queue.rare().kept = Some(self.wheel.arm(at_ns, Timer::Kept(slot)));
        }
    }

    /// Drops messages that a queue has kept for too long, and arms the timer for the next check.
    pub(crate) fn look_at_kept(&mut self, slot: u32, now: Now) {
        let queue = self.catalog.at_mut(slot);
        queue.rare().kept = None;
        if queue.options.keep_ms == 0 {
            return;
        }
        let next_ms = queue.trim_old(&mut self.segments, now);
        let id = queue.id;
        self.note_held(id);
        if let Some(at_ms) = next_ms {
            let timer = self.wheel.arm(at_ms.saturating_mul(1_000_000), Timer::Kept(slot));
            self.catalog.at_mut(slot).rare().kept = Some(timer);
        }
    }

    /// Sets whether unused memory is returned to the system without delay.
    pub fn set_short_of_memory(&mut self, short: bool) {
        self.shortage = short.then(|| self.shortage.unwrap_or(usize::MAX));
    }

    /// Returns true if deleted queues and segments have freed so much memory that it is worth
    /// returning it from the allocator to the system. If so, restarts the count.
    #[inline]
    pub fn has_freed_much(&mut self) -> bool {
        self.segments.take_freed(FREED_PIECES_MAX)
    }

    /// Frees dead segments. Checks all logs that have started to keep dead segments since the last
    /// call, and some of the logs whose dead segments were still pinned by a send.
    #[cold]
    pub(crate) fn give_memory_back(&mut self) {
        for _ in 0..LINGERING_PER_CALL_MAX {
            let Some((slot, priority)) = self.segments.lingering.old.pop_front() else { break };
            self.give_back(slot, priority);
        }
        for index in 0..self.segments.lingering.new.len() {
            let (slot, priority) = self.segments.lingering.new[index];
            self.give_back(slot, priority);
        }
        self.segments.lingering.new.clear();
    }

    fn give_back(&mut self, slot: u32, priority: usize) {
        let Some(queue) = self.catalog.find_mut(slot) else { return };
        if queue.logs.get(priority).is_none_or(|log| !log.is_lingering) {
            // The log belonged to an earlier queue in this slot.
            return;
        }
        let (id, log) = (queue.id, queue.logs.at_mut(priority));
        log.reap(&mut self.segments);
        if log.live == 0 {
            log.release_dead_tail(&mut self.segments);
        }
        log.is_lingering = log.lingers();
        if log.is_lingering {
            self.segments.lingering.old.push_back((slot, priority));
        }
        queue.rest(&mut self.segments, &mut self.discarded);
        self.segments.note_room(slot);
        self.note_held(id);
    }
}
