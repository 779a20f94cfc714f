//! Knows the dead letters that do not belong to the latest job of their id: those of earlier jobs,
//! and those of other groups than the oldest one.
//!
//! Each such **other letter** is a dead job that is only kept for its letter. Its hash covers the
//! id, the group and the time of its death, so it needs no changes of its own kind. While its
//! message is in the queue itself, because the letter is pending or has returned to its group, the
//! sequence of that message takes the place of the time. No two letters of an id and a group get
//! the same time.

use ringway_requests::words::{Failure, State};

use super::notes::{EARLIER, Inherited, Place};
use super::{Jobs, Label, noted};
use crate::log::changes::job::{Job, PENDING};
use crate::log::changes::{Change, Changes, List};

/// The hash of the id, whether the letter is replaced, its sequence, and its slot.
pub(super) type Entry = (u128, bool, u64, u32);

/// A put examines at most so many letters with its id.
const EXAMINED_MAX: usize = 1_024;

/// Returns the hash of an other letter. `mark` is the time of its death, or its sequence while it
/// is pending.
fn hash_of_letter(id: u128, group: &str, mark: u64) -> u128 {
    let bytes = [&id.to_le_bytes(), group.as_bytes()].concat();
    xxhash_rust::xxh3::xxh3_128_with_seed(&bytes, mark)
}

fn mark_of(job: &Job) -> u64 {
    if job.pending().is_some() { job.sequence } else { job.ended_ms }
}

impl Jobs {
    /// Returns the slots of the other letters with an id, the latest first.
    pub fn other_letters(&self, id: u128, are_replaced: bool) -> impl Iterator<Item = u32> {
        let all = (id, are_replaced, 0, 0)..=(id, are_replaced, u64::MAX, u32::MAX);
        self.letters.range(all).rev().map(|entry| entry.3)
    }

    /// Returns the slots of all letters that are replaced.
    pub fn replaced_letters(&self) -> impl Iterator<Item = u32> {
        self.letters.iter().filter(|entry| entry.1).map(|entry| entry.3)
    }

    #[inline]
    pub fn has_other_letters(&self) -> bool {
        !self.letters.is_empty()
    }

    /// Returns the slot of an other letter: see [`hash_of_letter`].
    pub fn other_letter(&self, id: u128, group: &str, mark: u64) -> Option<u32> {
        self.has_other_letters().then(|| self.find(hash_of_letter(id, group, mark)))?
    }

    /// Returns a time of death that no letter of an id has in these groups: `now_ms` if possible.
    pub fn unused_time<'a>(
        &self,
        id: u128,
        groups: impl Iterator<Item = &'a str> + Clone,
        now_ms: u64,
    ) -> u64 {
        let has_letter = |job: &&Job| job.state == State::Dead && job.pending().is_none();
        let latest_ms = self.find(id).map(|it| &self[it]).filter(has_letter).map(|it| it.ended_ms);
        let is_used = |ms: u64| {
            latest_ms == Some(ms)
                || groups.clone().any(|it| self.other_letter(id, it, ms).is_some())
        };
        if !is_used(now_ms) {
            return now_ms;
        }
        // Many letters may have died at once, so the search begins at the newest ones.
        let newest = [false, true].into_iter().filter_map(|is_replaced| {
            self.letters.range((id, is_replaced, 0, 0)..(id, is_replaced, PENDING, 0)).next_back()
        });
        let from = newest.map(|entry| self[entry.3].ended_ms).fold(now_ms, u64::max);
        (from..).find(|ms| !is_used(*ms)).expect("the letters are finite")
    }

    /// Returns the slot of the dead job with an id whose letter has this sequence.
    pub fn of_letter(&self, id: u128, sequence: u64) -> Option<u32> {
        let latest = self.find(id).filter(|it| self[*it].state == State::Dead);
        let others = [false, true].into_iter().flat_map(|is_replaced| {
            self.letters
                .range((id, is_replaced, sequence, 0)..=(id, is_replaced, sequence, u32::MAX))
        });
        latest.filter(|it| self[*it].sequence == sequence).or(others.map(|it| it.3).next())
    }

    /// Returns the hash of the id of a finished job.
    pub fn id_of(&self, slot: u32) -> u128 {
        let Label { id, .. } = self.label(slot);
        if id.is_empty() { self[slot].id } else { self.hash(id) }
    }

    pub fn is_other_letter(&self, slot: u32) -> bool {
        self[slot].state == State::Dead && self.id_of(slot) != self[slot].id
    }

    /// Returns true if an other letter has died in this group.
    pub fn has_died_in(&self, slot: u32, group: &str) -> bool {
        hash_of_letter(self.id_of(slot), group, mark_of(&self[slot])) == self[slot].id
    }

    /// Returns true if a later job or a cancellation has made an other letter obsolete.
    pub fn is_replaced(&self, slot: u32) -> bool {
        self[slot].state == State::Dead
            && self.notes.cancelled.contains(&self[slot].id)
            && self.is_other_letter(slot)
    }

    /// Adds a letter that the queue did not know, as the latest job of its id if there is none.
    pub fn adopt(&mut self, job: Job, group: &str, label: Label<'_>, changes: &mut Changes) {
        if self.find(job.id).is_some() {
            return self.add_other_letter(job, group, label, None, changes);
        }
        let mut labels = Vec::new();
        label.write(&mut labels);
        self.add_dead(Job { is_kept: true, ..job }, &labels, Inherited::default(), changes);
    }

    /// Adds an other letter.
    pub fn add_other_letter(
        &mut self,
        job: Job,
        group: &str,
        label: Label<'_>,
        error: Option<&str>,
        changes: &mut Changes,
    ) {
        let failure = |error: &str| Failure {
            attempt: job.attempts,
            at_ms: job.ended_ms,
            error: error.into(),
        };
        let notes =
            Inherited { errors: Vec::from_iter(error.map(failure)), ..Inherited::default() };
        let (id, mut labels) = (hash_of_letter(job.id, group, mark_of(&job)), Vec::new());
        label.write(&mut labels);
        self.add_dead(Job { id, is_kept: true, ..job }, &labels, notes, changes);
    }

    /// Turns a dead job of this group into an other letter, which frees its id.
    pub fn set_aside(&mut self, slot: u32, group: &str, changes: &mut Changes) {
        let job = self[slot];
        // An outcome of an earlier version has no labels, so its id is not known.
        if self.label(slot).id.is_empty() {
            return;
        }
        let id = hash_of_letter(job.id, group, mark_of(&job));
        self.rewrite(slot, Job { id, is_kept: true, ..job }, changes);
    }

    /// Notes that the message of a job in this group has become a letter, which may be pending.
    /// `death` has its sequence, time and attempts.
    pub fn note_letter(
        &mut self,
        slot: u32,
        group: &str,
        death: Job,
        error: Option<&str>,
        changes: &mut Changes,
    ) {
        let Job { id, is_kept, .. } = self[slot];
        if let Some(error) = error.filter(|_| is_kept && !self.notes.contains(id)) {
            self.note(id, noted::ERROR, death.attempts, death.ended_ms, error.as_bytes(), changes);
        }
        let id = match self.is_other_letter(slot) {
            true => hash_of_letter(death.id, group, mark_of(&death)),
            false => id,
        };
        self.rewrite(slot, Job { id, is_kept, ..death }, changes);
    }

    /// Marks the other letters as replaced that are the same job as a message, except for those in
    /// the `spared` slots.
    pub fn replace_letters(&mut self, label: &Label<'_>, spared: &[u32], changes: &mut Changes) {
        let letters = self.other_letters(self.hash(label.id), false).take(EXAMINED_MAX);
        let letters = letters.filter(|slot| !spared.contains(slot));
        for slot in Vec::from_iter(letters.filter(|it| self.label(*it).is_same_job(label))) {
            self.mark(self[slot].id, noted::CANCELLED, changes);
        }
    }

    fn rewrite(&mut self, slot: u32, job: Job, changes: &mut Changes) {
        let (old, labels) = (self[slot].id, self.slots[slot].2.clone());
        let mut notes = self.notes.take(old);
        notes.is_cancelled &= self.is_other_letter(slot);
        self.mark(old, noted::FORGOTTEN, changes);
        self.add_dead(job, &labels, notes, changes);
    }

    fn add_dead(&mut self, job: Job, labels: &[u8], notes: Inherited, changes: &mut Changes) {
        let (queue, id) = (self.queue, job.id);
        if self.find(id).is_some() {
            self.mark(id, noted::FORGOTTEN, changes);
        }
        let jobs = [Job { is_kept: false, is_moving: false, ..job }];
        self.change(Change::JobsEnded { queue, jobs: List::Values(&jobs) }, changes);
        self.change(Change::JobsLabelled { queue, count: 1, labels }, changes);
        for Place { position, length, .. } in notes.places {
            self.change(Change::JobPacked { queue, id, what: EARLIER, position, length }, changes);
        }
        for Failure { attempt, at_ms, error } in notes.errors {
            self.note(id, noted::ERROR, attempt, at_ms, error.as_bytes(), changes);
        }
        let marks = [noted::KEPT, noted::MOVED_ON, noted::CANCELLED];
        for (what, is_set) in
            marks.into_iter().zip([job.is_kept, job.is_moving, notes.is_cancelled])
        {
            if is_set {
                self.mark(id, what, changes);
            }
        }
    }

    /// Enters a job into `letters` if it is an other letter, or brings its entry up to date.
    pub(super) fn list_letter(&mut self, slot: u32) {
        if self.is_other_letter(slot) {
            self.unlist_letter(slot);
            let (id, is_replaced) = (self.id_of(slot), self.is_replaced(slot));
            self.letters.insert((id, is_replaced, self[slot].sequence, slot));
        }
    }

    #[cold]
    pub(super) fn unlist_letter(&mut self, slot: u32) {
        let (id, sequence) = (self.id_of(slot), self[slot].sequence);
        for is_replaced in [false, true] {
            self.letters.remove(&(id, is_replaced, sequence, slot));
        }
    }
}
