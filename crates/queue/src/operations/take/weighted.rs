//! Lets weighted priorities take turns. A take begins where the last one of its group has stopped.

use crate::clock::Now;
use crate::log::logs::SCHEDULED;
use crate::log::piece::Budget;
use crate::log::segments::Segments;
use crate::state::queue::Queue;
use crate::state::selection::Selection;

impl Queue {
    /// Adds as many messages of each priority as its share, again and again. Ends before a message
    /// that does not fit, so that it is the first one of the next take.
    pub(super) fn collect_by_weight(
        &mut self,
        group: usize,
        segments: &mut Segments,
        limits: Budget,
        now: Now,
        selection: &mut Selection,
    ) {
        let mut in_vain = 0;
        while selection.wants_more(limits) && in_vain < SCHEDULED {
            let (priority, left) = self.groups.at(group).turn.current();
            let before = (selection.count, selection.sifted);
            // A tenant may have a claim for messages that have gone, which only a turn ends.
            if let Some(ready) = self.logs.get(priority).map(|log| log.ready(group))
                && (ready > 0 || self.has_tenants())
            {
                // Messages wait for a busy key in the order in which they were examined. So that
                // order needs the same shares.
                let competes = self.keys.is_some() && self.logs.ready(group) > ready;
                selection.turn_ends_at = competes.then_some(selection.sifted + left);
                let limits = limits.at_most(selection.count + left);
                self.sift(group, priority, segments, limits, now, selection);
                selection.turn_ends_at = None;
            }
            let turn = &mut self.groups.at_mut(group).turn;
            if selection.lacks_bytes || !selection.wants_more(limits) {
                return turn.spend(priority, selection.count - before.0);
            }
            *turn = turn.next();
            in_vain = if (selection.count, selection.sifted) == before { in_vain + 1 } else { 0 };
        }
    }
}
