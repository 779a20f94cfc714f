//! How the leader makes layouts of the further groups, and spreads their leaders.
//!
//! Each group elects its own leader, and the shards of that host lead its partitions. So no change
//! is forwarded. A layout only joins the offers of these hosts to one plane, and ends with the
//! first of them. A layout begins without the groups that have lost their majority, and ends when
//! one of these returns.

use super::balancing::hosts_together;
use super::cuts::Cuts;
use super::health::{Health, Symptom, lost_hosts};
use super::survey::{
    self, Seen, group_count, replicas_of, seen, stored_groups, stored_topics, why_absent,
};
use crate::limits::{LAYOUT_TICKS, MAJORITY_TICKS, MOVING_TICKS, PARTING_TICKS};
use crate::node::Node;
use crate::planning::spread;
use crate::wire::{Absence, GroupLead, Layout, LayoutId, Leader};
use ringway_shards::storage::groups::FIRST_TERM;
use std::collections::{BTreeMap, BTreeSet};

/// What only the leader knows about the leaders of the groups.
#[derive(Debug, Default)]
pub struct Placing {
    /// Since when the next layout waits for groups that move.
    waits_since: Option<u64>,
    /// While groups move: the id of the host that should lead each of them.
    wishes: Vec<u64>,
    /// Whether they have to be spread evenly, on request or after replicas have moved.
    evens_out: bool,
    /// Since when each of those that have no leader that could serve has had none.
    leaderless: BTreeMap<u8, u64>,
    /// Whether their states may have changed since the leader last looked.
    has_news: bool,
    /// The tick before which no leader moves, so that the answer to a request can leave.
    waits_until: u64,
    cuts: Cuts,
}

/// What each host remembers of the leaders of the groups, in case it has to lead group 0.
///
/// A group that moves loses the messages of its `memory` queues. So a host that returns, or its
/// replacement, gets the groups that it had, and the other hosts keep their own.
#[derive(Debug, Default)]
pub struct Homes {
    /// The last layout, and the leader of each group in it.
    layout: LayoutId,
    leaders: Vec<u64>,
    /// The same, or an earlier leader that has led no group since.
    hosts: Vec<u64>,
}

impl Homes {
    pub fn follow(&mut self, node: &Node) {
        for new in node.roster().members.iter().filter(|member| !member.replaces.is_empty()) {
            self.hosts
                .iter_mut()
                .filter(|it| new.replaces.contains(it))
                .for_each(|it| *it = new.id);
        }
        let Some(layout) = node.layout().filter(|it| it.id() != self.layout) else { return };
        (self.layout, self.leaders) =
            (layout.id(), layout.leads.iter().map(|it| it.host).collect());
        self.hosts.resize(self.leaders.len(), 0);
        for (home, leader) in self.hosts.iter_mut().zip(&self.leaders) {
            if node.roster().member(*home).is_none() || self.leaders.contains(home) {
                *home = *leader;
            }
        }
    }

    /// Returns these leaders after each group has returned whose home is among its candidates.
    fn returned(&self, leaders: &[u64], candidates: &[Vec<u64>]) -> Vec<u64> {
        let home = |group: usize| self.hosts.get(group).filter(|it| candidates[group].contains(it));
        (0..leaders.len()).map(|group| *home(group).unwrap_or(&leaders[group])).collect()
    }
}

impl Placing {
    /// Has the leaders spread evenly as soon as all hosts are ready for that.
    pub fn even_out(&mut self) {
        self.evens_out = true;
    }

    /// Keeps the layout for a moment, in which the answer to a request can leave.
    pub fn wait_for_answer(&mut self, node: &Node) {
        self.waits_until = node.now() + PARTING_TICKS;
    }

    pub fn tick(&mut self, node: &Node) {
        // Reports are news too, so a layout that is calm needs few further looks.
        let is_calm = self.leaderless.is_empty() && !self.cuts.is_pausing();
        self.has_news |= !is_calm || node.now() == self.waits_until || survey::is_due(node);
    }

    /// Ends the layout if one of its offers has ended.
    pub fn watch_offers(&mut self, node: &mut Node, health: &mut Health) {
        self.has_news |= node.take_news().of_members;
        let may_have_ended = node.is_split() && node.is_leader() && self.has_news;
        let Some(layout) = node.layout().filter(|_| may_have_ended) else { return };
        let has_ended = |(lead, seen): &(GroupLead, Seen)| {
            let offer = seen.of_leader.map(|it| (it.term, it.offer));
            lead.host != 0 && offer != Some((lead.term, lead.offer))
        };
        match layout.leads.iter().copied().zip(seen(node)).find(has_ended) {
            // A leader that hands over ends its offer before the election.
            Some((lead, seen)) if seen.term > lead.term && self.wishes.is_empty() => {
                health.lose(node, lead.host, Symptom::Outvoted);
            }
            Some(_) => node.end_layout(node.now()),
            None => {}
        }
    }

    /// Moves leaders if that is due, and begins a layout when each group has an offer or is absent.
    pub fn place_groups(&mut self, node: &mut Node, health: &mut Health, homes: &Homes) {
        self.has_news |= node.take_news().of_members;
        let is_due = self.has_news || node.layout().is_none();
        if !is_due || !node.is_leader() || node.has_handover() {
            return;
        }
        self.watch_offers(node, health);
        let seen = seen(node);
        let (hosts, well) = possible_hosts(node, health, &seen);
        for (group, Seen { leader, of_leader, .. }) in (1..).zip(&seen) {
            let is_usable = hosts.iter().any(|host| host.id == *leader);
            match of_leader.is_some_and(|it| is_usable && !it.is_unproven) {
                true => _ = self.leaderless.remove(&group),
                false => _ = self.leaderless.entry(group).or_insert(node.now()),
            }
        }
        if node.now() >= self.waits_until || !node.is_layout_lasting() {
            self.update_wishes(node, homes, &seen, &hosts, &well);
        }
        self.cuts.find(node, &Vec::from_iter(seen.iter().map(|group| group.of_leader)));
        self.has_news = false;
        let lead = |group: u8| {
            let is_led = !self.leaderless.contains_key(&group);
            seen[usize::from(group - 1)].lead().filter(|_| is_led)
        };
        if let Some(layout) = node.layout() {
            // Groups often return together, and their leaders may still move.
            if layout.absences.iter().any(|it| lead(it.group as u8).is_some()) {
                node.end_layout(node.now() + MOVING_TICKS);
            }
            return;
        }
        let knows_topics = node.is_roster_settled() && !node.roster().placements().is_empty();
        let may_miss = |group| self.is_absent(node, group) && knows_topics;
        let leads = (1..=group_count(node))
            .map(|group| lead(group).or(may_miss(group).then(GroupLead::default)));
        let Some(leads) = leads.collect::<Option<Vec<_>>>() else { return };
        let since = *self.waits_since.get_or_insert(node.now());
        if leads.iter().any(|lead| lead.host != 0)
            && (self.wishes.is_empty() || node.now() >= since + MOVING_TICKS)
        {
            self.waits_since = None;
            lay_out_groups(node, hosts, leads);
        }
    }

    /// Returns true if clients should not wait any longer for a group.
    pub fn is_absent(&self, node: &Node, group: u8) -> bool {
        self.leaderless.get(&group).is_some_and(|since| {
            let could_elect =
                node.roster().placement(group).has_majority(|it| node.is_reachable(it.host));
            // Each host needs a moment for the files of a new group.
            node.roster().has_no_queues()
                && node.now() - since >= if could_elect { MAJORITY_TICKS } else { LAYOUT_TICKS }
        })
    }

    /// Returns true if clients should not wait any longer for a layout.
    pub fn lacks_group_leader(&self, node: &Node) -> bool {
        let leaderless = self.leaderless.values();
        let late =
            leaderless.filter(|since| node.now() - **since >= MAJORITY_TICKS + PARTING_TICKS);
        late.count() > 0
            && node.layout().is_none()
            && (node.roster().placements().is_empty()
                || !node.roster().has_no_queues()
                || self.leaderless.len() == usize::from(group_count(node)))
    }

    /// Each move pauses all clients. So groups only leave hosts that should have none, and go to
    /// hosts that have less than half of their share.
    fn update_wishes(
        &mut self,
        node: &mut Node,
        homes: &Homes,
        seen: &[Seen],
        hosts: &[Leader],
        well: &[u64],
    ) {
        let leaders = Vec::from_iter(seen.iter().map(|group| group.leader));
        let candidates = (1..).zip(leaders.clone()).map(|it| candidates(node, it, hosts, well));
        let candidates = Vec::from_iter(candidates);
        let with = |ids: &[u64]| {
            let all = ids.iter().copied().zip(&candidates).filter(|(_, all)| !all.is_empty());
            Vec::from_iter(all)
        };
        let wishes = with(&self.wishes);
        let is_open = |(wish, leader): (&(u64, _), (u64, _))| ![0, leader.0].contains(&wish.0);
        if wishes.iter().zip(with(&leaders)).any(is_open)
            && wishes.iter().all(|(wish, all)| *wish == 0 || all.contains(wish))
        {
            return;
        }
        let share = seen.len() / well.len().max(1);
        let count = |host: &u64| leaders.iter().filter(|leader| *leader == host).count();
        let is_new = !node.roster().has_no_queues()
            || seen.iter().any(|group| group.term == u64::from(FIRST_TERM));
        let may_even_out = with(&leaders).iter().all(|(id, _)| *id != 0)
            && node.roster().placements().iter().all(|placement| placement.is_steady());
        let is_uneven = self.evens_out || well.iter().any(|it| 2 * count(it) < share);
        let evens_out =
            may_even_out && is_uneven && well.iter().all(|id| node.report_of(*id).is_ready);
        self.evens_out &= !evens_out;
        let wishes = match is_new || evens_out {
            true => spread(&homes.returned(&leaders, &candidates), &candidates),
            false => place_strays(node, homes, &leaders, candidates),
        };
        let wishes = Some(wishes).filter(|it| *it != leaders).unwrap_or_default();
        if wishes != self.wishes {
            node.host_report_mut().wishes.clone_from(&wishes);
            (self.wishes, self.waits_since) = (wishes, None);
            node.report_now();
        }
    }
}

/// Returns new leaders for the groups that have to leave their hosts. All others stay.
fn place_strays(
    node: &Node,
    homes: &Homes,
    leaders: &[u64],
    mut candidates: Vec<Vec<u64>>,
) -> Vec<u64> {
    for (index, (all, leader)) in candidates.iter_mut().zip(leaders).enumerate() {
        let is_ready = |host: &u64| {
            replicas_of(node, *host).iter().any(|it| it.group as usize == index + 1 && it.is_ready)
        };
        if all.contains(leader) {
            *all = vec![*leader];
        } else if *leader == 0 && lost_hosts(node).all(|id| homes.leaders.get(index) != Some(&id)) {
            all.clear();
        } else if all.iter().any(is_ready) {
            all.retain(is_ready);
        }
    }
    spread(leaders, &candidates)
}

fn lay_out_groups(node: &mut Node, mut hosts: Vec<Leader>, leads: Vec<GroupLead>) {
    hosts.retain(|host| host.id == node.id() || leads.iter().any(|it| it.host == host.id));
    hosts[1..].sort_by_key(|host| node.roster().members.iter().position(|it| it.id == host.id));
    let absent = (1..).zip(&leads).filter(|(_, lead)| lead.host == 0).map(|(group, _)| group);
    let absence = |group: u8| Absence {
        group: group.into(),
        why: why_absent(node, group),
        topics: stored_topics(node, group),
    };
    let absences = Vec::from_iter(absent.map(absence));
    absences.iter().for_each(|absence| log::error!("{}", absence.why));
    let groups = node.roster().split.as_ref().expect("it is split").groups.clone();
    node.begin_layout(Layout { hosts, groups, leads, absences, ..Layout::default() });
}

/// Returns hosts that can form a plane, and the ids of those that should lead groups.
fn possible_hosts(node: &Node, health: &Health, seen: &[Seen]) -> (Vec<Leader>, Vec<u64>) {
    let is_well = |id| health.is_well(node, id);
    let members = node.roster().members.iter().map(|it| it.id).filter(|id| node.is_reachable(*id));
    let rank = |id| (!is_well(id), seen.iter().all(|group| group.leader != id), id);
    let mut members = Vec::from_iter(members.map(rank));
    members.sort_by_key(|(is_unwell, leads_none, _)| (*is_unwell, *leads_none));
    let hosts = hosts_for_groups(node, members.iter().map(|it| it.2).collect());
    let well = members.iter().filter(|it| !it.0 && hosts.iter().any(|host| host.id == it.2));
    let well = well.map(|it| it.2).collect();
    (hosts, well)
}

/// Returns those of some members that can form a plane. Earlier ones are preferred, unless
/// another choice stores more groups.
fn hosts_for_groups(node: &Node, mut members: Vec<u64>) -> Vec<Leader> {
    let preferred = hosts_together(node, members.iter().copied());
    if preferred.len() == members.len() {
        return preferred;
    }
    let stored = |hosts: &[Leader]| {
        BTreeSet::from_iter(hosts.iter().flat_map(|host| stored_groups(node, host.id))).len()
    };
    for next in 0..members.len() {
        let with = |id| hosts_together(node, members[..next].iter().copied().chain([id]));
        let best = (next..members.len()).rev().max_by_key(|it| stored(&with(members[*it])));
        members[next..=best.unwrap_or(next)].rotate_right(1);
    }
    let other = hosts_together(node, members.into_iter());
    if stored(&other) > stored(&preferred) { other } else { preferred }
}

/// Returns the hosts that may lead a group. A host that is not well is better than none.
fn candidates(node: &Node, (group, leader): (u8, u64), hosts: &[Leader], well: &[u64]) -> Vec<u64> {
    let placement = node.roster().placement(group);
    let voters = placement.replicas.iter().filter(|it| it.is_steady()).map(|it| it.host);
    let mut all = Vec::from_iter(voters.filter(|id| hosts.iter().any(|host| host.id == *id)));
    if leader == 0 && !placement.has_majority(|it| node.is_reachable(it.host)) {
        return Vec::new();
    }
    let mut prefer = |is_better: &dyn Fn(u64) -> bool| {
        if all.iter().any(|id| is_better(*id)) {
            all.retain(|id| is_better(*id));
        }
    };
    // A leader can only hand over to a host that it hears.
    let hears = Some(leader).filter(|id| *id != 0).map(|id| node.report_of(id).hears.clone());
    prefer(&|id| hears.as_ref().is_some_and(|hears| hears.contains(&id)));
    prefer(&|id| well.contains(&id));
    prefer(&|id| id == node.id() && !node.roster().is_balanced);
    prefer(&|id| well.contains(&id) || node.may_lead(id));
    prefer(&|id| id == leader && !(well.contains(&id) && node.roster().is_balanced));
    all
}
