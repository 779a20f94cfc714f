//! Checks dead letters: each has the reason that it states, and a message becomes at most one for
//! each group.

use super::super::event::{Letter, Reason};
use super::super::state::{Copy, Delivery};
use super::super::{Checker, Verdict};

impl Checker {
    pub(super) fn letters_with_reason(&self) {
        for copy in self.copies.iter().filter(|copy| !copy.letters.is_empty()) {
            if copy.letters.len() > self.groups_max(copy.queue) && self.dies_alone(copy) {
                let letters = copy.letters.len();
                self.violation(Verdict::Duplicate, format!("{copy} is {letters} dead letters"));
            }
            if self.is_acked_by_all(copy) {
                let sentence = format!("{copy} was acknowledged, and is a dead letter too");
                self.violation(Verdict::Duplicate, sentence);
            }
            for letter in &copy.letters {
                if let Some(why) = self.without_reason(copy, letter) {
                    self.violation(Verdict::Letter, format!("{copy} is a dead letter, {why}"));
                }
            }
        }
    }

    /// Returns true if no other queue of the same name may have held the same message. Dead letters
    /// of such queues look the same.
    fn dies_alone(&self, copy: &Copy) -> bool {
        let letters = self.queues[&copy.queue].dead_letters.iter().map(|dead| &self.queues[dead]);
        let mut others =
            letters.flat_map(|dead| &dead.origins).filter(|other| **other != copy.queue);
        others.all(|other| {
            let other = &self.queues[other];
            other.moved_from.is_empty() && !other.holdings.contains_key(&copy.message)
        })
    }

    /// Returns true if a dead letter can come from this copy.
    pub(in super::super) fn may_have_died(&self, copy: &Copy, letter: &Letter) -> bool {
        !self.is_acked_by_all(copy) && self.without_reason(copy, letter).is_none()
    }

    /// Returns true if the queue has only one group, and that group has acknowledged the copy.
    fn is_acked_by_all(&self, copy: &Copy) -> bool {
        self.groups_max(copy.queue) == 1 && self.deliveries_of(copy).any(Delivery::is_acked)
    }

    fn without_reason(&self, copy: &Copy, letter: &Letter) -> Option<String> {
        let facts = self.queues[&copy.queue].facts;
        let (most, deliveries) = (facts.deliveries_max, letter.deliveries);
        match letter.reason {
            Reason::Deliveries if most == 0 || deliveries < most => {
                Some(format!("delivered too often after {deliveries} of {most} deliveries"))
            }
            Reason::Rejected if !self.deliveries_of(copy).any(|delivery| delivery.rejected) => {
                Some("and nobody rejected it".to_owned())
            }
            Reason::Expired if !facts.dead_letter_expired => {
                Some("expired, and its queue drops what expires".to_owned())
            }
            Reason::Expired => {
                let (put_ns, _) = self.stored_between(copy);
                let expired = self.may_expire(copy.message, copy.queue, put_ns);
                (!expired).then(|| "expired, before its time was over".to_owned())
            }
            _ => None,
        }
    }
}
