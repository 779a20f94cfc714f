//! Checks that no message is lost: every group received and settled each copy that it was to get,
//! unless the copy became a dead letter or may be gone for a known reason.

use super::super::event::Stretch;
use super::super::state::{Copy, Delivery, Ended, Group, Holding, Outcome, Queue, SCHEDULED, band};
use super::super::{Checker, Verdict};

/// A sentence about a message that a group misses, and whether the message may have expired.
type Missing = (String, bool);

impl Checker {
    pub(super) fn lost(&self) {
        for (number, queue) in &self.queues {
            if queue.deletions > 0 {
                continue;
            }
            let unused = Group::default();
            let groups = queue.groups.iter().map(|(group, known)| (*group, known));
            let first = (!queue.groups.contains_key(&0)).then_some((0, &unused));
            for (group, known) in first.into_iter().chain(groups) {
                if queue.is_removed(known) {
                    continue;
                }
                let missing = self.missing(*number, queue, group, known);
                self.unexcused(queue, known, &missing);
            }
        }
    }

    /// Returns the messages that a group should have received, or received again.
    fn missing(&self, number: u64, queue: &Queue, group: u32, known: &Group) -> Vec<Missing> {
        let mut missing = Vec::new();
        for (message, holding) in &queue.holdings {
            for index in &holding.copies {
                let copy = &self.copies[*index];
                let (put_ns, _) = self.stored_between(copy);
                if self.misses(copy, group, known, put_ns) && !self.moved_on(queue, *message) {
                    let sentence = format!("group {group} misses {copy}");
                    missing.push((sentence, self.may_expire(*message, number, put_ns)));
                }
            }
            let (short, put_ns) = self.short(queue, holding, known);
            for _ in 0..short {
                let sentence = format!(
                    "group {group} misses message {message}, acknowledged by queue {number:#x}"
                );
                missing.push((sentence, self.may_expire(*message, number, put_ns)));
            }
        }
        missing
    }

    /// Returns true if a copy should have come to a group, or come again.
    fn misses(&self, copy: &Copy, group: u32, known: &Group, put_ns: u64) -> bool {
        let course = copy.courses.get(&group).map_or(&[][..], |course| &course[..]);
        let open = match course.last() {
            Some(last) => self.deliveries[*last].is_open(),
            None => {
                let there = copy.acknowledged || !copy.courses.is_empty();
                let later = known.made.is_none_or(|(_, known_ns, _)| known_ns <= put_ns);
                there && (later || self.is_replayed(copy, known, put_ns))
            }
        };
        // If there are several groups, a dead letter does not say which one it comes from.
        open && copy.letters.is_empty()
    }

    /// Returns how many copies of a message were acknowledged without a known sequence and were not
    /// found later, and when the first of them can have been put. Copies whose removal was
    /// requested while they were scheduled do not count.
    fn short(&self, queue: &Queue, holding: &Holding, known: &Group) -> (u64, u64) {
        let somewhere = |put: &usize| self.copies_of_put(*put) == 0;
        let asked = holding.puts.iter().filter(|put| somewhere(put));
        let put_ns = asked.map(|put| self.puts[*put].asked_ns).min().unwrap_or(0);
        if known.made.is_some_and(|(_, known_ns, _)| known_ns > put_ns) {
            return (0, put_ns);
        }
        let unlinked = holding.copies.iter().filter(|copy| self.copies[**copy].put.is_none());
        let scheduled = holding.scheduled.iter();
        let removed = scheduled.filter(|sequence| queue.removals.contains_key(sequence));
        let excused = (unlinked.count() + removed.count()) as u64 + holding.letters_shared;
        (u64::from(holding.unplaced).saturating_sub(excused), put_ns)
    }

    /// Returns how many runs of final sequences the reply to a put contains. Scheduled messages get
    /// their final sequence later.
    fn copies_of_put(&self, put: usize) -> usize {
        match &self.puts[put].outcome {
            Outcome::Stored(stretches) => {
                let is_final = |stretch: &&Stretch| band(stretch.first_sequence) != SCHEDULED;
                stretches.iter().filter(is_final).count()
            }
            _ => 0,
        }
    }

    /// Returns true if a message may have been moved to another queue, directly or as a dead
    /// letter.
    fn moved_on(&self, queue: &Queue, message: u64) -> bool {
        let dead = queue.dead_letters.iter().filter_map(|dead| self.queues.get(dead));
        let moved_to = dead.chain([queue]).flat_map(|queue| &queue.moved_to);
        let mut reached = moved_to.filter_map(|to| self.queues.get(to));
        reached.any(|to| {
            let gone = to.groups.values().any(|group| group.gone > 0);
            // A copy that is not known to come from a put may have been moved there.
            let unlinked = |copy: &usize| self.copies[*copy].put.is_none();
            let holding = to.holdings.get(&message);
            gone || holding.is_some_and(|holding| holding.copies.iter().any(unlinked))
        })
    }

    /// Reports missing messages that are neither explained by the group's figures nor by lost
    /// replies.
    fn unexcused(&self, queue: &Queue, known: &Group, missing: &[Missing]) {
        let dead = queue.dead_letters.iter().filter_map(|dead| self.queues[dead].groups.get(&0));
        let sum = |sum: (u64, u64), group: &Group| {
            (sum.0.saturating_add(group.gone), sum.1.saturating_add(group.expired))
        };
        // A crash that undoes the deletion of a group does not bring its figures back.
        let alike = queue.groups.values().filter(|_| queue.has_unseen_end(known));
        let own = alike.fold((known.gone, known.expired), |(gone, expired), other| {
            (gone.max(other.gone), expired.max(other.expired))
        });
        let (gone, expired) = dead.fold(own, sum);
        let immortal = missing.iter().filter(|(_, mortal)| !mortal);
        let all = missing.len() as u64;
        let lost = |sentence: String| self.violation(Verdict::Lost, sentence);
        if all > gone.saturating_add(expired) {
            let known =
                format!(", as {all} of which {gone} may be gone and {expired} have expired");
            missing.iter().for_each(|(sentence, _)| lost(sentence.clone() + &known));
        } else if immortal.clone().count() as u64 > gone {
            immortal.for_each(|(sentence, _)| lost(sentence.clone()));
        }
    }
}

impl Delivery {
    /// Returns true if the delivery was acknowledged.
    pub(super) fn is_acked(&self) -> bool {
        matches!(self.settled, Some((Ended::Acked, _)))
    }

    /// Returns true if the message must be delivered again: it was leased, and certainly not
    /// acknowledged.
    fn is_open(&self) -> bool {
        self.lease.is_some() && self.acks_open == 0 && !self.is_acked()
    }
}
