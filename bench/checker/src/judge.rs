//! The judgement at the end of a history, on everything that shows only when the whole history is
//! known.

mod active;
mod again;
mod credit;
mod keys;
mod letters;
mod lost;
mod order;
mod paused;
mod starts;
mod surplus;
mod times;

use super::{Checker, Verdict, Violations};

impl Checker {
    /// Judges the history and returns all violations. Before this, takes that are part of the
    /// history must have emptied every group.
    pub fn finish(mut self) -> Violations {
        for course in self.copies.iter_mut().flat_map(|copy| copy.courses.values_mut()) {
            course.sort_by_key(|delivery| self.deliveries[*delivery].count);
        }
        self.publish_unseen();
        self.unanswered();
        self.stored_in_order();
        self.first_seen_in_order();
        self.urgent_first();
        self.redeliveries();
        self.keys_in_order();
        self.too_early_or_late();
        self.letters_with_reason();
        self.within_credit();
        self.nothing_from_before();
        self.one_consumer();
        self.nothing_while_paused();
        self.nothing_removed();
        self.surplus_copies();
        self.unseen_transfers();
        self.lost();
        let mut violations = self.violations.into_inner();
        violations.sort();
        violations
    }

    fn unanswered(&self) {
        let open = self.connections.iter().filter(|(_, one)| one.ended_ns.is_none());
        for (number, connection) in open {
            for (name, outstanding) in &connection.outstanding {
                if !self.is_subscribed(outstanding) {
                    let ask = &outstanding.ask;
                    let sentence = format!("connection {number} waits for {name:?}, {ask:?}");
                    self.violation(Verdict::Unanswered, sentence);
                }
            }
        }
    }

    /// Returns true if a request is an answered subscription, which will receive more deliveries.
    fn is_subscribed(&self, asked: &super::state::Outstanding) -> bool {
        let subscribes = matches!(asked.ask, super::Ask::Subscribe(_));
        subscribes && self.subscriptions[asked.place].name.is_some()
            || matches!(asked.ask, super::Ask::UnjudgedPushes)
    }
}
