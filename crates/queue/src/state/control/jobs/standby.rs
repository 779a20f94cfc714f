//! Keeps the unfinished jobs of a standby.
//!
//! Each message with an id that the oldest group needs is an unfinished job, unless its id is
//! taken. That happens between two changes: an outcome can precede the end of its message, and a
//! put precedes the change that forgets the earlier job with its id.

use std::collections::BTreeSet;

use super::Jobs;
use crate::containers::heap::heap;
use crate::log::piece::Piece;
use crate::log::segments::Segments;

/// What a standby knows beside its jobs.
#[derive(Debug, Default)]
pub(super) struct Followed {
    /// The ids and sequences of the messages whose ids are taken.
    pub shadowed: BTreeSet<(u128, u64)>,
    /// The ids that have notes and no job.
    orphans: BTreeSet<u128>,
}

impl Jobs {
    /// Returns true if a standby keeps the unfinished jobs up to date.
    #[inline]
    pub fn are_followed(&self) -> bool {
        self.followed.is_some()
    }

    /// Removes the unfinished jobs, but not their notes, so that their messages can enter again.
    pub fn begin_anew(&mut self, is_standby: bool) {
        Vec::from_iter(self.unfinished()).into_iter().for_each(|slot| self.remove(slot));
        self.cancelling.clear();
        self.followed = is_standby.then(|| {
            let orphans = self.notes.ids().filter(|id| self.find(*id).is_none()).collect();
            Box::new(Followed { orphans, ..Followed::default() })
        });
    }

    /// Marks the cancelled jobs again, and finds the notes without a job. Visits all notes unless
    /// the jobs were followed, which they no longer are then.
    pub fn review_notes(&mut self) {
        self.orphans = match self.followed.take() {
            Some(followed) => Vec::from_iter(followed.orphans),
            None => self.notes.ids().filter(|id| self.find(*id).is_none()).collect(),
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
    pub fn enter(&mut self, id: Option<&[u8]>, sequence: u64) {
        let Some(id) = id.map(|id| self.hash(id)) else { return };
        if self.find(id).is_none() {
            self.add(id, sequence);
            self.followed.iter_mut().for_each(|it| _ = it.orphans.remove(&id));
        } else if let Some(followed) = &mut self.followed {
            followed.shadowed.insert((id, sequence));
        }
    }

    /// Notes that the oldest group of a standby no longer needs a message.
    pub fn leave(&mut self, id: Option<&[u8]>, sequence: u64) {
        let Some(id) = id.map(|id| self.hash(id)) else { return };
        if self.followed.as_mut().is_some_and(|it| !it.shadowed.remove(&(id, sequence)))
            && let Some(slot) = self.find(id).filter(|slot| self.is_unfinished(*slot, sequence))
        {
            self.remove(slot);
            self.review_id(id);
        }
    }

    /// Like [`Jobs::leave`] for adjacent messages.
    pub fn leave_all(&mut self, segments: &Segments, piece: &Piece) {
        if self.are_followed() {
            let segment = &segments[piece.segment];
            segment.for_each_traits(*piece, |one, traits| self.leave(traits.id(), one.sequence));
        }
    }

    /// Returns the slot for an applied outcome, or `None` if its id has one already.
    pub(super) fn slot_for_outcome(&mut self, id: u128, sequence: u64) -> Option<u32> {
        let Some(slot) = self.find(id) else {
            self.followed.iter_mut().for_each(|it| _ = it.orphans.remove(&id));
            return Some(self.add(id, sequence));
        };
        let job = Some(self[slot]).filter(|job| !job.state.is_finished())?;
        self.followed.as_mut()?.shadowed.insert((id, job.sequence));
        Some(slot)
    }

    /// Gives an id without a job to a message that has it, or else notes whether it has notes.
    #[inline]
    pub(super) fn review_id(&mut self, id: u128) {
        let is_free = self.are_followed() && self.find(id).is_none();
        let Some(followed) = self.followed.as_mut().filter(|_| is_free) else { return };
        followed.orphans.remove(&id);
        if let Some(&(_, sequence)) = followed.shadowed.range((id, 0)..=(id, u64::MAX)).next() {
            followed.shadowed.remove(&(id, sequence));
            self.add(id, sequence);
        } else if self.notes.contains(id) {
            followed.orphans.insert(id);
        }
    }
}

heap!(Followed: shadowed, orphans);
