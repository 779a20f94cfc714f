//! How the leader of group 0 makes layouts of the other groups, and spreads their leaders.
//!
//! Each group elects its own leader, and the shards of that host lead its partitions. So no change
//! is forwarded. A layout only joins the offers of these hosts to one plane, and ends with the
//! first of them.

use super::Node;
use crate::limits::{MAJORITY_TICKS, MOVING_TICKS};
use crate::wire::{GroupLead, GroupReport, Layout};
use ringway_shards::storage::groups::FIRST_TERM;

/// The newest that the members know of a group.
#[derive(Clone, Copy, Default)]
struct Seen {
    term: u64,
    /// The id of its leader, or 0.
    leader: u64,
    /// The report of that host.
    of_leader: Option<GroupReport>,
}

impl Node {
    /// Ends the layout if one of its offers has ended.
    pub(super) fn watch_offers(&mut self) {
        let layout = self.known.layout.as_ref().filter(|_| self.is_split() && self.is_leader());
        let Some(layout) = layout else { return };
        let has_ended = |(lead, seen): (&GroupLead, Seen)| {
            seen.of_leader.is_none_or(|it| (it.term, it.offer) != (lead.term, lead.offer))
        };
        if layout.leads.iter().zip(self.seen()).any(has_ended) {
            self.end_layout(self.now);
        }
    }

    /// Moves leaders if that is due, and begins a layout when each group has an offer.
    pub(super) fn place_groups(&mut self) {
        if !self.is_leader() || self.handover.is_some() {
            return;
        }
        let seen = self.seen();
        let is_leaderless = seen.iter().any(|group| group.leader == 0);
        let since = self.layouts.leaderless_since.unwrap_or(self.now);
        self.layouts.leaderless_since = is_leaderless.then_some(since);
        self.update_wishes(&seen);
        self.find_cut(&Vec::from_iter(seen.iter().map(|group| group.of_leader)));
        let lead = |group: &Seen| {
            let report = group.of_leader.filter(|it| it.offer > 0 && !it.is_used)?;
            Some(GroupLead { host: group.leader, term: report.term, offer: report.offer })
        };
        let leads = seen.iter().map(lead).collect::<Option<Vec<_>>>();
        let Some(leads) = leads.filter(|_| self.known.layout.is_none()) else { return };
        let since = *self.layouts.waits_since.get_or_insert(self.now);
        let hosts = self.hosts_together(|id, _| leads.iter().any(|lead| lead.host == id));
        if leads.iter().all(|lead| hosts.iter().any(|host| host.id == lead.host))
            && (self.layouts.wishes.is_empty() || self.now >= since + MOVING_TICKS)
        {
            let groups = self.roster.split.as_ref().expect("it is split").groups.clone();
            self.begin_layout(Layout { hosts, groups, leads, ..Layout::default() });
        }
    }

    /// Returns true if clients should not wait any longer for a layout.
    pub(super) fn lacks_group_leader(&self) -> bool {
        let since = self.layouts.leaderless_since.filter(|_| self.groups.are_open);
        since.is_some_and(|since| self.now - since >= MAJORITY_TICKS)
    }

    fn seen(&self) -> Vec<Seen> {
        let mut all = vec![Seen::default(); self.group_count().into()];
        for id in self.roster.members.iter().map(|it| it.id).filter(|id| self.is_reachable(*id)) {
            for report in self.report_of(id).groups {
                let Some(seen) = all.get_mut((report.group as usize).wrapping_sub(1)) else {
                    continue;
                };
                if report.term > seen.term {
                    *seen = Seen { term: report.term, ..Seen::default() };
                }
                if report.term == seen.term && report.leader != 0 {
                    seen.leader = report.leader;
                    seen.of_leader = seen.of_leader.or((report.leader == id).then_some(report));
                }
            }
        }
        all
    }

    /// Each move pauses all clients. So groups only leave hosts that should have none, and go to
    /// hosts that have less than half of their share.
    fn update_wishes(&mut self, seen: &[Seen]) {
        let leaders = Vec::from_iter(seen.iter().map(|group| group.leader));
        let hosts = self.hosts_together(|id, _| {
            let has_failed = self.layouts.returns_at.contains_key(&id);
            self.roster.is_balanced && self.may_lead(id) && self.is_reachable(id) && !has_failed
        });
        let mut hosts = Vec::from_iter(hosts.iter().map(|host| host.id));
        if !self.may_lead(self.id()) {
            hosts.remove(0);
        }
        let wishes = &self.layouts.wishes;
        if !wishes.is_empty() && *wishes != leaders && wishes.iter().all(|id| hosts.contains(id)) {
            return;
        }
        let share = seen.len() / hosts.len().max(1);
        let count = |host: &u64| leaders.iter().filter(|leader| *leader == host).count();
        let is_new = seen.iter().any(|group| group.term <= u64::from(FIRST_TERM));
        let has_strays = leaders.iter().any(|id| *id != 0 && !hosts.contains(id));
        let may_even_out =
            !leaders.contains(&0) && hosts.iter().all(|id| self.report_of(*id).is_ready);
        let is_uneven = self.layouts.evens_out || hosts.iter().any(|it| 2 * count(it) < share);
        self.layouts.evens_out &= !may_even_out;
        let is_due = !hosts.is_empty() && (is_new || has_strays || may_even_out && is_uneven);
        let wishes = is_due.then(|| spread(&leaders, &hosts)).filter(|it| *it != leaders);
        let wishes = wishes.unwrap_or_default();
        if wishes != self.layouts.wishes {
            (self.layouts.wishes, self.layouts.waits_since) = (wishes, None);
            self.report_now();
        }
    }
}

/// Returns a host for each group. Their shares differ by one at most, and few leaders change.
fn spread(leaders: &[u64], hosts: &[u64]) -> Vec<u64> {
    let (share, mut extra) = (leaders.len() / hosts.len(), leaders.len() % hosts.len());
    let mut counts = vec![0; hosts.len()];
    let mut keep = |leader: &u64| {
        let count = &mut counts[hosts.iter().position(|host| host == leader)?];
        if *count >= share {
            extra = extra.checked_sub(1).filter(|_| *count == share)?;
        }
        *count += 1;
        Some(*leader)
    };
    let kept = Vec::from_iter(leaders.iter().map(&mut keep));
    let mut least_busy = || {
        let host = (0..hosts.len()).min_by_key(|host| counts[*host]).expect("there is a host");
        counts[host] += 1;
        hosts[host]
    };
    kept.into_iter().map(|leader| leader.unwrap_or_else(&mut least_busy)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]
        #[test]
        fn shares_become_even_and_then_stay(leaders in vec(0..7_u64, 1..20), hosts in 1..6_u64) {
            let hosts = Vec::from_iter(1..=hosts);
            let wishes = spread(&leaders, &hosts);
            let share = leaders.len() / hosts.len();
            prop_assert!(wishes.iter().all(|wish| hosts.contains(wish)));
            for host in &hosts {
                let count = |all: &[u64]| all.iter().filter(|it| *it == host).count();
                let kept = leaders.iter().zip(&wishes).filter(|it| *it == (host, host)).count();
                prop_assert!((share..=share + 1).contains(&count(&wishes)));
                prop_assert!(kept >= count(&leaders).min(share));
            }
            prop_assert_eq!(spread(&wishes, &hosts), wishes);
        }
    }
}
