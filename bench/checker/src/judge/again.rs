//! Checks deliveries after the first one: each needs a cause in the delivery before it.

use super::super::state::{Copy, Delivery, Ended};
use super::super::{Checker, Verdict};

impl Checker {
    pub(super) fn redeliveries(&self) {
        self.courses().for_each(|(copy, group, course)| self.redeliveries_to(copy, group, course));
    }

    fn redeliveries_to(&self, copy: &Copy, group: u32, course: &[usize]) {
        let queue = &self.queues[&copy.queue];
        let delivery = |at: &usize| &self.deliveries[*at];
        let mut unseen = course.first().is_some_and(|first| delivery(first).count > 1);
        for pair in course.windows(2) {
            let (earlier, later) = (delivery(&pair[0]), delivery(&pair[1]));
            unseen |= earlier.count + 1 < later.count;
            let adjacent = earlier.count + 1 == later.count;
            let Some((verdict, why)) = self.without_cause(earlier, later, adjacent) else {
                continue;
            };
            let again = later.count;
            self.violation(verdict, format!("{copy} came to group {group} again ({again}): {why}"));
        }
        if unseen && queue.groups.get(&group).is_none_or(|group| group.takes_unseen == 0) {
            let sentence = format!("{copy} counts a delivery that no take can have had");
            self.violation(Verdict::Duplicate, sentence);
        }
        let most = queue.facts.deliveries_max;
        if let Some(last) = course.last().map(delivery)
            && most > 0
            && last.count > most
        {
            let sentence = format!("{copy} was delivered {} times, of {most}", last.count);
            self.violation(Verdict::Duplicate, sentence);
        }
    }

    /// Returns a verdict and a reason if `later` must not follow `earlier` in the deliveries of a
    /// copy to a group. `adjacent` is true if the server made no delivery between them. Only then
    /// does the delay of a returned message have to be over.
    fn without_cause(
        &self,
        earlier: &Delivery,
        later: &Delivery,
        adjacent: bool,
    ) -> Option<(Verdict, &'static str)> {
        match earlier.settled {
            Some((_, asked_ns)) if asked_ns > later.seen_ns => {
                return Some((Verdict::Stale, "what came before was settled after that"));
            }
            Some((Ended::Acked, _)) => {
                return Some((Verdict::Duplicate, "what came before had been acknowledged"));
            }
            _ => {}
        }
        let Some(lease) = earlier.lease else {
            return Some((Verdict::Duplicate, "it had been taken for good"));
        };
        let left_ns = earlier.subscription.and_then(|at| self.subscriptions[at].ended_ns);
        let left = left_ns.is_some_and(|ended_ns| ended_ns <= later.seen_ns);
        if left || self.leases[lease].until_ns <= later.seen_ns.saturating_add(self.slack_ns) {
            return None;
        }
        let Some((asked_ns, delay_ns)) = earlier.nack.filter(|nack| nack.0 <= later.seen_ns) else {
            return Some((Verdict::Duplicate, "its lease had not run out"));
        };
        let due_ns = asked_ns.saturating_add(delay_ns);
        let early = adjacent && later.seen_ns.saturating_add(self.slack_ns) < due_ns;
        early.then_some((Verdict::Early, "it was given back for longer"))
    }
}
