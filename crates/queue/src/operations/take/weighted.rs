//! Lets weighted priorities take turns. A take begins where the last one of its group has stopped.

use super::SIFTED_PER_TAKE_MAX;
use crate::clock::Now;
use crate::log::logs::SCHEDULED;
use crate::log::piece::Budget;
use crate::log::segments::Segments;
use crate::state::control::subqueues::GroupLog;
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
        // Each priority may examine so many, or the busy keys of one would hide the others.
        let (mut unsifted, mut in_vain) = ([SIFTED_PER_TAKE_MAX; SCHEDULED], 0);
        while selection.wants_more(limits) && in_vain < SCHEDULED {
            let (priority, left) = self.groups.at(group).turn.current();
            let before = (selection.count, selection.sifted);
            // A tenant may have a claim for messages that have gone, which only a turn ends.
            if self.logs.get(priority).is_some_and(|it| it.ready(group) > 0 || self.has_tenants()) {
                let sifted_max = selection.sifted + unsifted[priority];
                let limits = limits.at_most(selection.count + left);
                self.sift(
                    GroupLog { group, priority },
                    sifted_max,
                    segments,
                    limits,
                    now,
                    selection,
                );
                unsifted[priority] = sifted_max.saturating_sub(selection.sifted);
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
