//! Keeps dead letters *pending* while their queue, the memory or the disk has no room for them.
//!
//! Such a message has ended in all other respects: its job is dead, its caller knows, and its key
//! is free. It stays among the delayed messages of its group, until a time that never comes.

use ringway_protocol::Code;

use super::returning::{LOADED_MS, NO_ROOM_MS, PUT_OFF_MS, REFUSED_MS};
use crate::clock::{Now, deadline_ns};
use crate::limits::{PENDING_ERRORS_BYTES_MAX, PENDING_ERRORS_BYTES_MIN, STORED_ERRORS_MAX};
use crate::log::changes::Change;
use crate::log::changes::job::PENDING;
use crate::log::dead_letter::{LastError, Reason};
use crate::log::notices::Condemned;
use crate::log::piece::Piece;
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;
use crate::operations::settle::failures::Failure;
use crate::state::control::tracking::Letter;
use crate::state::delayed::PENDING_NS;
use crate::state::ending::Ending;
use crate::state::groups::GroupSlot;
use crate::state::queue::Queue;
use crate::store::Store;

/// The records of so many pieces are loaded together.
const LOADED_TOGETHER: usize = 256;
/// A refusal is logged if no letter has been pending for so long.
const LOGGED_NS: u64 = 60_000_000_000;

impl Store {
    /// Returns for how many messages at the front of a piece the letters become pending at once.
    /// Those with keys must not pass earlier ones.
    pub(super) fn pending_at_once(&mut self, holder: GroupSlot, piece: &Piece) -> u32 {
        let group = self.catalog.at(holder.slot).groups.at(holder.group);
        if self.segments.changes.lacks_room(holder.slot) {
            piece.count
        } else if group.delayed.as_deref().is_some_and(|it| it.has_pending()) {
            let segment = &self.segments[piece.segment];
            let keys = segment.keys(segment.index(piece.sequence), piece.count);
            keys.iter().take_while(|key| **key != NO_KEY).count() as u32
        } else {
            0
        }
    }

    /// Returns true if expired jobs of a queue end in time although their letters have no room.
    /// Other messages with their own time to live keep their places until a take reaches them.
    pub(crate) fn expires_without_room(&self, slot: u32) -> bool {
        self.catalog.at(slot).known_jobs().is_some()
    }

    /// Makes the letters of messages pending, each after its caller has been told.
    pub(super) fn keep_all_pending(
        &mut self,
        holder: GroupSlot,
        mut piece: Piece,
        reason: Reason,
        claimed: bool,
        now: Now,
    ) {
        let mut run = None::<Piece>;
        while piece.count > 0 {
            // That the first record of a piece is in memory says nothing about the later ones.
            if self.catalog.at(holder.slot).may_have_handlers() && !self.segments.is_ready(&piece) {
                self.postpone_dead_letter(holder, piece, reason, claimed, now);
                break;
            }
            let next = piece.sequence + 1;
            let one = self.segments.split(&mut piece, next);
            if self.lacks_room_for_failure(holder.slot, &one) {
                self.postpone_dead_letter(holder, one, reason, claimed, now);
                continue;
            }
            if reason != Reason::Expired && !self.needs_letter_now(holder, &one, reason, now) {
                continue;
            }
            self.note_failure(holder, &one, Failure::Died(reason));
            if !run.as_mut().is_some_and(|run| run.join(&one))
                && let Some(before) = run.replace(one)
            {
                self.keep_pending(holder, before, reason, claimed, now);
            }
        }
        run.into_iter().for_each(|run| self.keep_pending(holder, run, reason, claimed, now));
    }

    /// Makes the letters of messages pending whose callers know. `claimed` tells whether they keep
    /// their keys busy.
    pub(super) fn keep_pending(
        &mut self,
        holder: GroupSlot,
        piece: Piece,
        reason: Reason,
        claimed: bool,
        now: Now,
    ) {
        let (queue, mut rest) = (self.catalog.at_mut(holder.slot), piece);
        queue.free_keys(&self.segments, holder.group, &piece, claimed);
        if reason == Reason::Expired {
            queue.groups.at_mut(holder.group).counters.expired += u64::from(piece.count);
        }
        while rest.count > 0 && queue.known_jobs().is_some() {
            let next = rest.sequence + 1;
            let one = self.segments.split(&mut rest, next);
            let error = self.callers.told.get(&(queue.id, holder.group, one.sequence));
            let letter = Letter { sequence: PENDING | one.sequence, died_ms: now.wall_ms };
            queue.report_death(&mut self.segments, holder.group, &one, reason, error, letter);
        }
        self.on_died(holder.slot, now);
        let delayed = self.delayed_of(holder);
        if !delayed.has_pending() {
            let last_ns = std::mem::replace(&mut delayed.retry_ns, deadline_ns(now.ns, NO_ROOM_MS));
            // A full disk is in the log already.
            if last_ns + LOGGED_NS <= now.ns && !self.segments.changes.lacks_room(holder.slot) {
                let name = self.catalog.at(holder.slot).name.as_str();
                log::warn!("dead letters of {name} wait, because {name}.dead refuses them");
            }
        }
        self.delay_dead_letter(holder, piece, reason, PENDING_NS);
        self.keep_errors(holder, &piece);
    }

    /// Keeps the errors of letters that have become pending, as far as memory and disk allow.
    fn keep_errors(&mut self, GroupSlot { slot, group }: GroupSlot, piece: &Piece) {
        let (told, changes) = (&mut self.callers.told, &mut self.segments.changes);
        let bytes_max =
            self.shortage.map_or(PENDING_ERRORS_BYTES_MAX, |_| PENDING_ERRORS_BYTES_MIN);
        let has_room = changes.journal.has_room() && changes.is_stored(slot);
        let (id, mut from) = (self.catalog.at(slot).id, piece.sequence);
        while let Some(message) = told.first_in(id, group, from..piece.end()) {
            told.limit(message, bytes_max);
            if has_room && told.stored() < STORED_ERRORS_MAX {
                told.store(&message).into_iter().for_each(|change| changes.record(|| change));
            }
            from = message.2 + 1;
        }
    }

    /// Forgets the errors of a group's oldest messages if these have ended without a letter.
    pub(super) fn forget_dropped_errors(&mut self, GroupSlot { slot, group }: GroupSlot) {
        let queue = self.catalog.at(slot);
        while let Some(message) = self.callers.told.first_in(queue.id, group, 0..u64::MAX)
            && queue.message(&self.segments, message.2).is_none()
        {
            self.callers.told.remove(&message);
        }
    }

    /// Returns the changes that restore the errors of a group's pending letters.
    pub(crate) fn explanations<'a>(
        &'a self,
        queue: &'a Queue,
        group: usize,
    ) -> impl Iterator<Item = Change<'a>> {
        let errors = self.callers.told.changes(queue.id, group);
        errors.filter(move |it| queue.groups.at(group).is_pending(it.0)).map(|it| it.1)
    }

    /// Applies an `Explained`.
    pub(crate) fn explain_again(&mut self, message: Condemned, error: LastError) {
        self.callers.told.insert(message, error);
        self.callers.told.store(&message);
        if self.callers.told.stored().is_multiple_of(2 * STORED_ERRORS_MAX) {
            self.forget_stale_errors();
        }
    }

    /// Forgets the errors of messages whose letters are no longer pending, in a store that follows.
    pub(crate) fn forget_stale_errors(&mut self) {
        self.callers.told.retain(|(id, group, sequence)| {
            let group = self.catalog.get(*id).ok().and_then(|queue| queue.groups.get(*group));
            group.is_some_and(|group| group.is_pending(*sequence))
        });
    }

    /// Sends the pending letters of a group in their order, until one is refused. Subtracts their
    /// number from `left`.
    pub(super) fn send_pending(&mut self, holder: GroupSlot, left: &mut u32, now: Now) {
        let GroupSlot { slot, group } = holder;
        let pause_ms = loop {
            let delayed = self.delayed_of(holder);
            let from = delayed.retry_from;
            let Some((mut piece, reason)) = delayed.pending_from(from).next() else {
                break REFUSED_MS;
            };
            if *left == 0 || self.dead_letters_left == 0 {
                break PUT_OFF_MS;
            }
            if self.segments.changes.lacks_room(slot) {
                break NO_ROOM_MS;
            }
            let first = from.max(piece.sequence);
            self.segments.split(&mut piece, first);
            if !self.segments.is_ready(&piece) {
                let later = self.delayed_of(holder).pending_from(piece.end()).take(LOADED_TOGETHER);
                Vec::from_iter(later).iter().for_each(|(it, _)| _ = self.segments.is_ready(it));
                break LOADED_MS;
            }
            (*left, self.dead_letters_left) = (*left - 1, self.dead_letters_left - 1);
            let one = self.segments.split(&mut piece, first + 1);
            let key = (self.catalog.at(slot).id, group, first);
            let Err(why) = self.send_told(holder, &one, reason, now) else {
                let (one, _) = self.take_condemned(key).expect("it is pending");
                match reason {
                    Reason::Expired => self.end(holder, &one, true, Ending::Withdrawn),
                    _ => self.end(holder, &one, true, Ending::Done),
                }
                if self.catalog.at(slot).message(&self.segments, first).is_none() {
                    self.steps.withdrawn.remove(&(key.0, first));
                }
                continue;
            };
            if why.code != Code::TooLarge {
                break REFUSED_MS;
            }
            self.delayed_of(holder).retry_from = one.end();
        };
        let delayed = self.delayed_of(holder);
        delayed.retry_ns = deadline_ns(now.ns, pause_ms);
        if pause_ms == REFUSED_MS {
            delayed.retry_from = 0;
        }
    }
}

impl Queue {
    /// Returns the number of pending letters in all groups.
    pub(crate) fn pending_letters(&self) -> u64 {
        self.groups.iter().filter_map(|(_, it)| it.delayed.as_deref()).map(|it| it.pending).sum()
    }

    /// Lets the next messages of their keys pass these messages.
    pub(crate) fn free_keys(
        &mut self,
        segments: &Segments,
        group: usize,
        piece: &Piece,
        claimed: bool,
    ) {
        if self.keys.is_none() {
            return;
        }
        for sequence in piece.sequence..piece.end() {
            let key = segments[piece.segment].key_of(sequence);
            let keys = &mut self.groups.at_mut(group).keys;
            if let Some(next) =
                keys.let_pass(key, sequence, claimed, self.options.priority, segments)
            {
                self.let_follow(segments, group, next);
            }
        }
    }
}
