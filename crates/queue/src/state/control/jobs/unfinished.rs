//! Derives the unfinished jobs from the messages. No change records them, so a serving store, a
//! standby and a start all follow one rule:
//!
//! Each message with an id that the oldest group needs is an unfinished job, unless it is the dead
//! letter of another queue, or its id is taken. An outcome takes an id, and so does a later
//! message. Such a *shadowed* message becomes the job when the id is free again.
//!
//! Messages are shadowed after the oldest group was deleted, since the next one may still need
//! earlier jobs. In a standby it also happens between two changes: an outcome can precede the end
//! of its message, and a put precedes the change that forgets the earlier job with its id.

use std::collections::BTreeSet;

use ringway_protocol::{QueueName, Record};

use super::Jobs;
use crate::log::dead_letter::QUEUE_HEADER;
use crate::log::piece::Piece;
use crate::log::segments::Segments;

/// Which messages with ids are jobs. It follows from the name of their queue.
#[derive(Clone, Copy, Debug)]
pub(super) enum Admitted {
    /// None, in a queue of dead letters.
    None,
    /// All but dead letters. Those that have returned to the queue with this hash are jobs again.
    Own(u128),
    /// All, in the queue of a workflow, for which a letter is a start like any other.
    All,
}

impl Jobs {
    /// Notes the name of the queue. After a change, its jobs have to be found again.
    pub fn set_name(&mut self, name: &QueueName) {
        self.admitted = match name.as_str() {
            _ if name.is_dead_letter() => Admitted::None,
            name if name.ends_with(ringway_workflows::SUFFIX) => Admitted::All,
            name => Admitted::Own(self.hash(name.as_bytes())),
        };
    }

    /// Returns false for a message that is no job, whatever its id is.
    #[inline]
    pub fn admits(&self, message: &Record<'_>) -> bool {
        match self.admitted {
            Admitted::None => false,
            Admitted::Own(name) => {
                message.header(QUEUE_HEADER).is_none_or(|died_in| self.hash(died_in) == name)
            }
            Admitted::All => true,
        }
    }

    /// Returns true if a standby keeps the unfinished jobs up to date.
    #[inline]
    pub fn are_followed(&self) -> bool {
        self.followed_orphans.is_some()
    }

    /// Removes the unfinished jobs, but not their notes, so that their messages can enter again.
    pub fn begin_anew(&mut self, is_standby: bool) {
        Vec::from_iter(self.unfinished()).into_iter().for_each(|slot| self.remove(slot));
        self.cancelling.clear();
        self.shadowed.clear();
        self.followed_orphans = is_standby.then(|| BTreeSet::from_iter(self.find_orphans()));
    }

    fn find_orphans(&self) -> impl Iterator<Item = u128> {
        self.notes.ids().filter(|id| self.find(*id).is_none())
    }

    /// Marks the cancelled jobs again, and finds the notes without a job. Visits all notes unless
    /// the jobs were followed, which they no longer are then.
    pub fn review_notes(&mut self) {
        self.orphans = match self.followed_orphans.take() {
            Some(orphans) => Vec::from_iter(orphans),
            None => self.find_orphans().collect(),
        };
        for id in &self.notes.cancelled {
            let job = self.find(*id).map(|slot| self[slot]).filter(|it| !it.state.is_finished());
            self.cancelling.extend(job.map(|job| job.sequence));
        }
    }

    /// Returns the ids that [`Jobs::review_notes`] has found without a job.
    pub fn orphans(&self) -> &[u128] {
        &self.orphans
    }

    /// Notes that the oldest group needs a message.
    pub fn enter(&mut self, message: &Record<'_>, sequence: u64) {
        match message.id() {
            Some(id) if self.admits(message) => self.enter_id(self.hash(id), sequence),
            id => self.has_met_letters |= id.is_some(),
        }
    }

    /// Like [`Jobs::enter`], for a message that is admitted.
    pub fn enter_id(&mut self, id: u128, sequence: u64) {
        if self.find(id).is_none() {
            self.add(id, sequence);
            self.followed_orphans.iter_mut().for_each(|it| _ = it.remove(&id));
        } else {
            self.shadowed.insert((id, sequence));
            self.review_id(id);
        }
    }

    /// Notes that the oldest group no longer needs a message, which leaves no outcome.
    pub fn leave(&mut self, message: &Record<'_>, sequence: u64) {
        let Some(id) = message.id().map(|id| self.hash(id)) else { return };
        let slot = self.find(id).filter(|slot| self.is_unfinished(*slot, sequence));
        slot.into_iter().for_each(|slot| self.remove(slot));
        self.shadowed.remove(&(id, sequence));
        self.review_id(id);
    }

    /// Like [`Jobs::leave`] for adjacent messages of a standby.
    pub fn leave_all(&mut self, segments: &Segments, piece: &Piece) {
        if self.are_followed() {
            let segment = &segments[piece.segment];
            segment.for_each_traits(*piece, |one, traits| self.leave(&traits, one.sequence));
        }
    }

    /// Notes the new sequence of a scheduled message that is due.
    pub fn move_message(&mut self, message: &Record<'_>, from: u64, to: u64) {
        let Some(id) = message.id().map(|id| self.hash(id)) else { return };
        if let Some(slot) = self.find(id).filter(|slot| self.is_unfinished(*slot, from)) {
            self[slot].sequence = to;
        } else if self.shadowed.remove(&(id, from)) {
            self.shadowed.insert((id, to));
        }
        self.review_id(id);
    }

    /// Returns the slot for an outcome, or `None` if its id has one already.
    pub(super) fn slot_for_outcome(&mut self, id: u128, sequence: u64) -> Option<u32> {
        let Some(slot) = self.find(id) else {
            self.followed_orphans.iter_mut().for_each(|it| _ = it.remove(&id));
            return Some(self.add(id, sequence));
        };
        let job = Some(self[slot]).filter(|job| !job.state.is_finished())?;
        self.shadowed.insert((id, job.sequence));
        Some(slot)
    }

    /// Gives an id to its latest message unless it has an outcome, and notes whether its notes are
    /// without a job.
    #[inline(always)]
    pub(super) fn review_id(&mut self, id: u128) {
        if !self.shadowed.is_empty() {
            self.promote(id);
        }
        if self.are_followed() {
            let is_orphan = self.find(id).is_none() && self.notes.contains(id);
            let orphans = self.followed_orphans.get_or_insert_default();
            _ = if is_orphan { orphans.insert(id) } else { orphans.remove(&id) };
        }
    }

    #[cold]
    fn promote(&mut self, id: u128) {
        let Some(&(_, latest)) = self.shadowed.range((id, 0)..=(id, u64::MAX)).next_back() else {
            return;
        };
        match self.find(id) {
            None => _ = self.add(id, latest),
            Some(slot) if self[slot].state.is_finished() || self[slot].sequence > latest => return,
            Some(slot) => {
                let earlier = std::mem::replace(&mut self[slot].sequence, latest);
                self.shadowed.insert((id, earlier));
                let is_cancelled = self.cancelling.remove(&earlier);
                self.cancelling.extend(is_cancelled.then_some(latest));
            }
        }
        self.shadowed.remove(&(id, latest));
    }
}
