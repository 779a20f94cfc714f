//! How group 0 moves [replicas](crate::placement) as the [plan](crate::planning) asks.
//!
//! A group has one move at a time, and a host gets one group at a time.

use super::Node;
use crate::limits::RETURN_TICKS;
use crate::placement::{Placement, Replica};
use crate::planning::{Move, Plan, Site};
use crate::roster::{Member, Roster};
use crate::wire::Holding;
use ringway_proto::GroupMove;
use ringway_shards::storage::format::PLACED_VERSION;

impl Node {
    /// Takes the steps that are due in all groups, with one change of the roster.
    pub(super) fn move_replicas(&mut self) {
        if !self.roster.has_no_queues() || !self.may_change_roster() {
            return;
        }
        if self.roster.placements().is_empty() {
            return self.begin_placing();
        }
        let before = self.roster.placements();
        let has_moves = || self.is_survey_due() && !self.plan(before, false).complete().is_empty();
        if before.iter().all(Placement::is_steady) && !has_moves() {
            return;
        }
        let (mut next, followed) = (before.to_vec(), self.followed());
        for (placement, has_followed) in next.iter_mut().zip(&followed) {
            if *has_followed {
                placement.advance();
            }
            let new = placement.replicas.iter_mut().filter(|replica| !replica.is_voter);
            new.for_each(|replica| replica.is_leaving |= self.cannot_copy(replica.host));
        }
        let mut plan = self.plan(&next, true);
        let are_well =
            self.roster.members.iter().all(|it| it.is_leaving || self.unfit(it).is_none());
        while let Some(it) = plan.next(
            |group, host| self.obstacle_of(group, host).is_none(),
            |it| {
                // An absent group must not keep the others from a host.
                let is_led = |group: &usize| !self.is_absent(*group as u8 + 1);
                let led = || (0..next.len()).filter(is_led).map(|group| &next[group]);
                let is_busy = |host| led().flat_map(|it| it.on(host)).any(|it| !it.is_voter);
                let is_free = is_led(&it.group) && followed[it.group] && next[it.group].is_steady();
                is_free && !it.to.is_some_and(is_busy) && (are_well || !plan.is_optional(it))
            },
        ) {
            plan.apply(it);
            self.begin_move(it, &mut next[it.group]);
        }
        if next != before {
            let changed = next.iter_mut().zip(before).filter(|(next, before)| next != before);
            changed.for_each(|(placement, _)| placement.version += 1);
            self.layouts.evens_out |= self.roster.is_balanced;
            self.propose_roster(&with_placements(self.roster.clone(), next));
        }
    }

    /// Returns the moves that are under way, and then those that will follow.
    pub(super) fn moves(&self) -> Vec<GroupMove> {
        let (placements, mut all) = (self.roster.placements(), Vec::new());
        let address = |host: Option<u64>| host.and_then(|it| self.address_of(it)).cloned();
        let mut add = |Move { group, from, to }, state: &str, obstacle: Option<String>| {
            let Holding { bytes, sent_bytes, .. } =
                to.map(|_| self.holding(group)).unwrap_or_default();
            let copied_bytes = if state == "copying" { sent_bytes.min(bytes) } else { 0 };
            let [from, to] = [from, to].map(|host| address(host).unwrap_or_default());
            let (group, state, obstacle) =
                (group as u32 + 1, state.into(), obstacle.unwrap_or_default());
            all.push(GroupMove { group, from, to, state, obstacle, copied_bytes, bytes });
        };
        let stuck = |group: usize| {
            let absences = self.known.layout.iter().flat_map(|layout| &layout.absences);
            absences.filter(|it| it.group as usize == group + 1).map(|it| it.why.clone()).next()
        };
        for (group, placement) in placements.iter().enumerate() {
            for it in placement.replicas.iter().filter(|replica| !replica.is_steady()) {
                let (host, replaces) = (Some(it.host), Some(it.replaces));
                let unfit = self.roster.member(it.host).and_then(|member| self.unfit(member));
                match it.is_leaving {
                    true => add(Move { group, from: host, to: None }, "leaving", stuck(group)),
                    false => add(
                        Move { group, from: replaces, to: host },
                        "copying",
                        stuck(group).or(unfit),
                    ),
                }
            }
        }
        let mut plan = self.plan(placements, true);
        for it in plan.complete() {
            let mut others = self.roster.members.iter().filter(|member| !member.is_leaving);
            let other =
                plan.is_optional(&it).then(|| others.find_map(|it| self.unfit(it))).flatten();
            let obstacle = it.to.and_then(|to| self.obstacle_of(it.group, to)).or(other);
            add(it, "waiting", stuck(it.group).or(obstacle));
        }
        all
    }

    /// Returns the plan that these placements lead to. The leaders only decide between its moves.
    pub(super) fn plan(&self, placements: &[Placement], with_leaders: bool) -> Plan {
        let site = |&Member { id, is_leaving, .. }| {
            let zone = self.peers.get(&id).map(|peer| &peer.report.zone);
            let zone = if id == self.id() { Some(&self.config.zone) } else { zone };
            Site { id, is_leaving, zone: zone.cloned().unwrap_or_default() }
        };
        let seen = if with_leaders { self.seen() } else { Vec::new() };
        let members = self.roster.members.iter().filter(|it| it.is_voter || it.is_leaving);
        Plan {
            sites: members.map(site).collect(),
            groups: placements.iter().map(Placement::next_hosts).collect(),
            leaders: seen.iter().map(|group| group.leader).collect(),
            replicas: self.roster.split.as_ref().map_or(0, |split| split.replicas as usize),
        }
    }

    /// Gives a cluster of format 10 its placements, when all members that stay are upgraded.
    fn begin_placing(&mut self) {
        let format = PLACED_VERSION.into();
        if self.are_all_upgraded(format, |member| !member.is_leaving) {
            let mut placement = Placement { version: 1, ..self.roster.placement(1).into_owned() };
            placement.replicas.retain(|replica| self.roster.member(replica.host).is_some());
            let placements = vec![placement; self.group_count().into()];
            self.propose_roster(&with_placements(
                Roster { format, ..self.roster.clone() },
                placements,
            ));
        }
    }

    /// Returns for each group whether a majority has stored the members of its placement.
    fn followed(&self) -> Vec<bool> {
        let reports = self.roster.members.iter().flat_map(|member| self.replicas_of(member.id));
        let reports = Vec::from_iter(reports);
        let has_followed = |(group, placement): (u32, &Placement)| {
            placement.has_majority(|replica| {
                let expected = (group, replica.id, placement.version);
                reports.iter().any(|it| (it.group, it.replica, it.followed) == expected)
            })
        };
        (1..).zip(self.roster.placements()).map(has_followed).collect()
    }

    fn begin_move(&self, Move { group, from, to }: Move, placement: &mut Placement) {
        let [old, new] =
            [from, to].map(|it| it.and_then(|id| self.address_of(id)).map_or("-", |it| it));
        log::info!("the Raft group {} moves from {old} to {new}", group + 1);
        if let Some(host) = to {
            let (id, replaces) = (self.new_id(group), from.unwrap_or(0));
            return placement.replicas.push(Replica { id, host, replaces, ..Replica::default() });
        }
        placement.replicas.iter_mut().for_each(|it| it.is_leaving = Some(it.host) == from);
    }

    /// Returns true if a host should give up the group that it is copying.
    fn cannot_copy(&self, host: u64) -> bool {
        self.roster.member(host).is_none_or(|member| member.is_leaving)
            || self.report_of(host).is_full
            || !self.is_reachable(host) && self.silence_of(host) >= RETURN_TICKS
    }

    /// Returns why a member can get no group now.
    fn unfit(&self, Member { id, address, .. }: &Member) -> Option<String> {
        match *id {
            id if !self.is_reachable(id) => Some(format!("{address} is down")),
            id if !self.has_good_disk(id) => Some(format!("the disk of {address} is not well")),
            _ => None,
        }
    }

    /// Returns why a host cannot get the group with this index now.
    fn obstacle_of(&self, group: usize, host: u64) -> Option<String> {
        let member = self.roster.member(host)?;
        self.unfit(member).or_else(|| self.lack_of_room(member, 1, self.holding(group).bytes))
    }

    /// Returns the largest figures that the reachable replicas of the group with this index have.
    fn holding(&self, group: usize) -> Holding {
        let own = self.groups.states.values().map(|state| &state.holding);
        let peers = self.peers.iter().filter(|(id, _)| self.is_reachable(**id));
        let all = own.chain(peers.flat_map(|(_, peer)| &peer.report.holdings));
        all.filter(|it| it.group as usize == group + 1).fold(Holding::default(), |most, it| {
            let (bytes, sent_bytes) =
                (most.bytes.max(it.bytes), most.sent_bytes.max(it.sent_bytes));
            Holding { bytes, sent_bytes, ..most }
        })
    }
}

pub fn with_placements(mut roster: Roster, placements: Vec<Placement>) -> Roster {
    roster.split.as_mut().expect("it is split").placements = placements;
    roster
}
