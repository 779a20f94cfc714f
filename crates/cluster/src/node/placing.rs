//! How the leader of group 0 makes layouts of the other groups, and spreads their leaders.
//!
//! Each group elects its own leader, and the shards of that host lead its partitions. So no change
//! is forwarded. A layout only joins the offers of these hosts to one plane, and ends with the
//! first of them. A layout begins without the groups that have lost their majority, and ends when
//! one of these returns.

use super::Node;
use crate::limits::{LAYOUT_TICKS, MAJORITY_TICKS, MOVING_TICKS, PARTING_TICKS};
use crate::planning::spread;
use crate::wire::{Absence, GroupLead, GroupReport, Layout, Leader};
use ringway_shards::storage::groups::FIRST_TERM;
use std::collections::BTreeSet;

/// The newest that the members know of a group.
#[derive(Clone, Copy, Default)]
pub struct Seen {
    term: u64,
    /// The id of the host that leads it, or 0.
    pub leader: u64,
    /// The report of that host.
    of_leader: Option<GroupReport>,
}

impl Seen {
    /// Returns the offer with which a layout can begin.
    fn lead(&self) -> Option<GroupLead> {
        let report = self.of_leader.filter(|it| it.offer > 0 && !it.is_used)?;
        Some(GroupLead { host: self.leader, term: report.term, offer: report.offer })
    }
}

impl Node {
    /// Ends the layout if one of its offers has ended.
    pub(super) fn watch_offers(&mut self) {
        let may_have_ended = self.is_split() && self.is_leader() && self.layouts.has_news;
        let Some(layout) = self.known.layout.as_ref().filter(|_| may_have_ended) else { return };
        let has_ended = |(lead, seen): (&GroupLead, Seen)| {
            let offer = seen.of_leader.map(|it| (it.term, it.offer));
            lead.host != 0 && offer != Some((lead.term, lead.offer))
        };
        if layout.leads.iter().zip(self.seen()).any(has_ended) {
            self.end_layout(self.now);
        }
    }

    /// Moves leaders if that is due, and begins a layout when each group has an offer or is absent.
    pub(super) fn place_groups(&mut self) {
        let is_due = self.layouts.has_news || self.known.layout.is_none();
        if !is_due || !self.is_leader() || self.handover.is_some() {
            return;
        }
        self.watch_offers();
        let seen = self.seen();
        let (hosts, well) = self.possible_hosts(&seen);
        for (group, Seen { leader, of_leader, .. }) in (1..).zip(&seen) {
            let is_usable = hosts.iter().any(|host| host.id == *leader);
            match of_leader.is_some_and(|it| is_usable && !it.is_unproven) {
                true => _ = self.layouts.leaderless.remove(&group),
                false => _ = self.layouts.leaderless.entry(group).or_insert(self.now),
            }
        }
        self.update_wishes(&seen, &hosts, &well);
        self.find_cut(&Vec::from_iter(seen.iter().map(|group| group.of_leader)));
        self.layouts.has_news = false;
        let lead = |group: u8| {
            let is_led = !self.layouts.leaderless.contains_key(&group);
            seen[usize::from(group - 1)].lead().filter(|_| is_led)
        };
        if let Some(layout) = &self.known.layout {
            // Groups often return together, and their leaders may still move.
            if layout.absences.iter().any(|it| lead(it.group as u8).is_some()) {
                self.end_layout(self.now + MOVING_TICKS);
            }
            return;
        }
        let knows_topics = self.is_roster_settled() && !self.roster.placements().is_empty();
        let may_miss = |group| self.is_absent(group) && knows_topics;
        let leads = (1..=self.group_count())
            .map(|group| lead(group).or(may_miss(group).then(GroupLead::default)));
        let Some(leads) = leads.collect::<Option<Vec<_>>>() else { return };
        let since = *self.layouts.waits_since.get_or_insert(self.now);
        if leads.iter().any(|lead| lead.host != 0)
            && (self.layouts.wishes.is_empty() || self.now >= since + MOVING_TICKS)
        {
            self.lay_out_groups(hosts, leads);
        }
    }

    fn lay_out_groups(&mut self, mut hosts: Vec<Leader>, leads: Vec<GroupLead>) {
        hosts.retain(|host| host.id == self.id() || leads.iter().any(|it| it.host == host.id));
        hosts[1..].sort_by_key(|host| self.roster.members.iter().position(|it| it.id == host.id));
        let absent = (1..).zip(&leads).filter(|(_, lead)| lead.host == 0).map(|(group, _)| group);
        let absence = |group: u8| Absence {
            group: group.into(),
            why: self.why_absent(group),
            topics: self.stored_topics(group),
        };
        let absences = Vec::from_iter(absent.map(absence));
        absences.iter().for_each(|absence| log::error!("{}", absence.why));
        let groups = self.roster.split.as_ref().expect("it is split").groups.clone();
        self.begin_layout(Layout { hosts, groups, leads, absences, ..Layout::default() });
    }

    /// Returns true if clients should not wait any longer for a group.
    pub(super) fn is_absent(&self, group: u8) -> bool {
        self.layouts.leaderless.get(&group).is_some_and(|since| {
            let could_elect =
                self.roster.placement(group).has_majority(|it| self.is_reachable(it.host));
            // Each host needs a moment for the files of a new group.
            self.roster.has_no_queues()
                && self.now - since >= if could_elect { MAJORITY_TICKS } else { LAYOUT_TICKS }
        })
    }

    /// Names the hosts of a group that are out of reach.
    pub(super) fn missing_hosts(&self, group: u8) -> Vec<String> {
        let placement = self.roster.placement(group);
        let missing = self.roster.members.iter().filter(|it| !self.is_reachable(it.id));
        let name = |address: &String| match self.roster.at(address).len() {
            1 => address.clone(),
            _ => format!("the lost directory of {address}"),
        };
        missing.filter(|it| placement.on(it.id).is_some()).map(|it| name(&it.address)).collect()
    }

    pub(super) fn why_absent(&self, group: u8) -> String {
        let (placement, missing) = (self.roster.placement(group), self.missing_hosts(group));
        let all = self.roster.members.iter().filter(|it| placement.on(it.id).is_some());
        let cause = match missing.is_empty() {
            false => format!("has no majority without {}", missing.join(" and ")),
            true => {
                let all = Vec::from_iter(all.map(|member| &*member.address));
                format!("has no leader that can serve among {}", all.join(", "))
            }
        };
        format!("the Raft group {group} {cause}, so its queues wait: see `ringway cluster ls`")
    }

    /// Returns true if clients should not wait any longer for a layout.
    pub(super) fn lacks_group_leader(&self) -> bool {
        let leaderless = self.layouts.leaderless.values();
        let late = leaderless.filter(|since| self.now - **since >= MAJORITY_TICKS + PARTING_TICKS);
        late.count() > 0
            && self.known.layout.is_none()
            && self.hosting.arranged.is_some()
            && (self.roster.placements().is_empty()
                || !self.roster.has_no_queues()
                || self.layouts.leaderless.len() == usize::from(self.group_count()))
    }

    /// Returns the reports of the replicas that the placement has on a host.
    pub(super) fn replicas_of(&self, host: u64) -> Vec<GroupReport> {
        let is_placed = |report: &GroupReport| {
            let group =
                u8::try_from(report.group).ok().filter(|it| (1..=self.group_count()).contains(it));
            let id = if report.replica == 0 { host } else { report.replica };
            group.is_some_and(|it| self.roster.placement(it).on(host).is_some_and(|it| it.id == id))
        };
        let own = self.groups.states.values().filter(|_| host == self.id()).map(|it| &it.report);
        let other = self.peers.get(&host).into_iter().flat_map(|peer| &peer.report.groups);
        own.chain(other).copied().filter(is_placed).collect()
    }

    pub(super) fn seen(&self) -> Vec<Seen> {
        let mut all = vec![Seen::default(); self.group_count().into()];
        for id in self.roster.members.iter().map(|it| it.id).filter(|id| self.is_reachable(*id)) {
            for report in self.replicas_of(id) {
                let seen = &mut all[report.group as usize - 1];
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

    /// Returns hosts that can form a plane, and the ids of those that should lead groups.
    fn possible_hosts(&self, seen: &[Seen]) -> (Vec<Leader>, Vec<u64>) {
        let is_well = |id| self.may_lead(id) && !self.layouts.returns_at.contains_key(&id);
        let members =
            self.roster.members.iter().map(|it| it.id).filter(|id| self.is_reachable(*id));
        let rank = |id| (!is_well(id), seen.iter().all(|group| group.leader != id), id);
        let mut members = Vec::from_iter(members.map(rank));
        members.sort_by_key(|(is_unwell, leads_none, _)| (*is_unwell, *leads_none));
        let hosts = self.hosts_for_groups(members.iter().map(|it| it.2).collect());
        let well = members.iter().filter(|it| !it.0 && hosts.iter().any(|host| host.id == it.2));
        let well = well.map(|it| it.2).collect();
        (hosts, well)
    }

    /// Returns those of some members that can form a plane. Earlier ones are preferred, unless
    /// another choice stores more groups.
    fn hosts_for_groups(&self, mut members: Vec<u64>) -> Vec<Leader> {
        let preferred = self.hosts_together(members.iter().copied());
        if preferred.len() == members.len() {
            return preferred;
        }
        let stored = |hosts: &[Leader]| {
            BTreeSet::from_iter(hosts.iter().flat_map(|host| self.stored_groups(host.id))).len()
        };
        for next in 0..members.len() {
            let with = |id| self.hosts_together(members[..next].iter().copied().chain([id]));
            let best = (next..members.len()).rev().max_by_key(|it| stored(&with(members[*it])));
            members[next..=best.unwrap_or(next)].rotate_right(1);
        }
        let other = self.hosts_together(members.into_iter());
        if stored(&other) > stored(&preferred) { other } else { preferred }
    }

    /// Returns the hosts that may lead a group. A host that is not well is better than none.
    fn candidates(&self, (group, leader): (u8, u64), hosts: &[Leader], well: &[u64]) -> Vec<u64> {
        let placement = self.roster.placement(group);
        let voters = placement.replicas.iter().filter(|it| it.is_steady()).map(|it| it.host);
        let mut all = Vec::from_iter(voters.filter(|id| hosts.iter().any(|host| host.id == *id)));
        if leader == 0 && !placement.has_majority(|it| self.is_reachable(it.host)) {
            return Vec::new();
        }
        let mut prefer = |is_better: &dyn Fn(u64) -> bool| {
            if all.iter().any(|id| is_better(*id)) {
                all.retain(|id| is_better(*id));
            }
        };
        // A leader can only hand over to a host that it hears.
        let hears = Some(leader).filter(|id| *id != 0).map(|id| self.report_of(id).hears.clone());
        prefer(&|id| hears.as_ref().is_some_and(|hears| hears.contains(&id)));
        prefer(&|id| well.contains(&id));
        prefer(&|id| id == self.id() && !self.roster.is_balanced);
        prefer(&|id| well.contains(&id) || self.may_lead(id));
        prefer(&|id| id == leader && !(well.contains(&id) && self.roster.is_balanced));
        all
    }

    /// Each move pauses all clients. So groups only leave hosts that should have none, and go to
    /// hosts that have less than half of their share.
    fn update_wishes(&mut self, seen: &[Seen], hosts: &[Leader], well: &[u64]) {
        let leaders = Vec::from_iter(seen.iter().map(|group| group.leader));
        let candidates = (1..).zip(leaders.clone()).map(|it| self.candidates(it, hosts, well));
        let candidates = Vec::from_iter(candidates);
        let with = |ids: &[u64]| {
            let all = ids.iter().copied().zip(&candidates).filter(|(_, all)| !all.is_empty());
            Vec::from_iter(all)
        };
        let wishes = with(&self.layouts.wishes);
        if !wishes.is_empty()
            && wishes != with(&leaders)
            && wishes.iter().all(|(wish, all)| all.contains(wish))
        {
            return;
        }
        let share = seen.len() / well.len().max(1);
        let count = |host: &u64| leaders.iter().filter(|leader| *leader == host).count();
        let is_new = !self.roster.has_no_queues()
            || seen.iter().any(|group| group.term == u64::from(FIRST_TERM));
        let has_strays = with(&leaders).iter().any(|(id, all)| *id != 0 && !all.contains(id));
        let may_even_out = with(&leaders).iter().all(|(id, _)| *id != 0)
            && self.roster.placements().iter().all(|placement| placement.is_steady());
        let is_uneven = self.layouts.evens_out || well.iter().any(|it| 2 * count(it) < share);
        let evens_out =
            may_even_out && is_uneven && well.iter().all(|id| self.report_of(*id).is_ready);
        self.layouts.evens_out &= !evens_out;
        let wishes = (is_new || has_strays || evens_out).then(|| spread(&leaders, &candidates));
        let wishes = wishes.filter(|it| *it != leaders).unwrap_or_default();
        if wishes != self.layouts.wishes {
            (self.layouts.wishes, self.layouts.waits_since) = (wishes, None);
            self.report_now();
        }
    }
}
