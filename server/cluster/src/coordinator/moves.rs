//! How the leader moves [replicas](crate::placement) as the [plan](crate::planning) asks.
//!
//! A host gets one group at a time. A group has one move at a time, unless that waits for a host
//! that is lost for good.

use super::placing::Placing;
use super::survey::{self, group_count, holding, lack_of_room, replicas_of, seen};
use super::upgrades::are_all_upgraded;
use crate::limits::RETURN_TICKS;
use crate::node::Node;
use crate::placement::{Placement, Replica};
use crate::planning::{Move, Plan, Site};
use crate::roster::{Member, Roster};
use crate::wire::Holding;
use ringway_proto::GroupMove;
use ringway_shards::storage::format::PLACED_VERSION;

/// Takes the steps that are due in all groups, with one change of the roster.
pub fn move_replicas(node: &mut Node, placing: &mut Placing) {
    if !node.roster().has_no_queues() || !node.may_change_roster() {
        return;
    }
    if node.roster().placements().is_empty() {
        return begin_placing(node);
    }
    let before = node.roster().placements();
    let has_moves = || survey::is_due(node) && !plan(node, before, false).complete().is_empty();
    if before.iter().all(Placement::is_steady) && !has_moves() {
        return;
    }
    let (mut next, followed) = (before.to_vec(), followed(node));
    for (placement, has_followed) in next.iter_mut().zip(&followed) {
        if *has_followed {
            placement.advance();
        }
        let new = placement.replicas.iter_mut().filter(|replica| !replica.is_voter);
        new.for_each(|replica| replica.is_leaving |= cannot_copy(node, replica.host));
    }
    let mut plan = plan(node, &next, true);
    // An absent group must not keep the others from a host.
    let is_led = Vec::from_iter((1..=group_count(node)).map(|it| !placing.is_absent(node, it)));
    let is_busy = |all: &[Placement], host| {
        let led = all.iter().zip(&is_led).filter(|(_, is_led)| **is_led);
        led.flat_map(|(placement, _)| placement.on(host)).any(|it| !it.is_voter)
    };
    for group in (0..next.len()).filter(|group| is_led[*group]) {
        if let Some(it) = way_out(node, &plan, group, &next[group])
            && !it.to.is_some_and(|host| is_busy(&next, host))
        {
            plan.apply(it);
            begin_move(node, it, &mut next[group]);
        }
    }
    let are_well =
        node.roster().members.iter().all(|it| it.is_leaving || unfit(node, it).is_none());
    while let Some(it) = plan.next(
        |group, host| obstacle_of(node, group, host).is_none(),
        |it| {
            let is_free = is_led[it.group] && followed[it.group] && next[it.group].is_steady();
            is_free
                && !it.to.is_some_and(|host| is_busy(&next, host))
                && (are_well || !plan.is_optional(it))
        },
    ) {
        plan.apply(it);
        begin_move(node, it, &mut next[it.group]);
    }
    if next != before {
        let changed = next.iter_mut().zip(before).filter(|(next, before)| next != before);
        changed.for_each(|(placement, _)| placement.version += 1);
        if node.roster().is_balanced {
            placing.even_out();
        }
        node.propose_roster(&with_placements(node.roster().clone(), next));
    }
}

/// Returns the moves that are under way, and then those that will follow.
pub fn moves(node: &Node) -> Vec<GroupMove> {
    let (placements, mut all) = (node.roster().placements(), Vec::new());
    let address = |host: Option<u64>| host.and_then(|it| node.address_of(it)).cloned();
    let mut add = |Move { group, from, to }, state: &str, obstacle: Option<String>| {
        let Holding { bytes, sent_bytes, .. } =
            to.map(|_| holding(node, group)).unwrap_or_default();
        let copied_bytes = if state == "copying" { sent_bytes.min(bytes) } else { 0 };
        let [from, to] = [from, to].map(|host| address(host).unwrap_or_default());
        let (group, state, obstacle) =
            (group as u32 + 1, state.into(), obstacle.unwrap_or_default());
        all.push(GroupMove { group, from, to, state, obstacle, copied_bytes, bytes });
    };
    let stuck = |group: usize| {
        let absences = node.layout().into_iter().flat_map(|layout| &layout.absences);
        absences.filter(|it| it.group as usize == group + 1).map(|it| it.why.clone()).next()
    };
    for (group, placement) in placements.iter().enumerate() {
        for it in placement.replicas.iter().filter(|replica| !replica.is_steady()) {
            let (host, replaces) = (Some(it.host), Some(it.replaces));
            let unfit = node.roster().member(it.host).and_then(|member| unfit(node, member));
            match it.is_leaving {
                true if placement.replicas.iter().any(|new| new.replaces == it.host) => {}
                true => {
                    let awaited =
                        awaited(node, placement).next().and_then(|it| node.address_of(it));
                    let down = awaited.map(|address| format!("{address} is down"));
                    add(Move { group, from: host, to: None }, "leaving", stuck(group).or(down))
                }
                false => {
                    add(Move { group, from: replaces, to: host }, "copying", stuck(group).or(unfit))
                }
            }
        }
    }
    let mut plan = plan(node, placements, true);
    for it in plan.complete() {
        let mut others = node.roster().members.iter().filter(|member| !member.is_leaving);
        let other = plan.is_optional(&it).then(|| others.find_map(|it| unfit(node, it))).flatten();
        let obstacle = it.to.and_then(|to| obstacle_of(node, it.group, to)).or(other);
        add(it, "waiting", stuck(it.group).or(obstacle));
    }
    all
}

/// Returns the plan that these placements lead to. The leaders only decide between its moves.
pub fn plan(node: &Node, placements: &[Placement], with_leaders: bool) -> Plan {
    let site = |&Member { id, is_leaving, .. }| {
        let zone = node.host_report(id).map(|report| &report.zone);
        Site { id, is_leaving, zone: zone.cloned().unwrap_or_default() }
    };
    let seen = if with_leaders { seen(node) } else { Vec::new() };
    let leaves = |id: &u64| node.roster().member(*id).is_some_and(|member| member.is_leaving);
    let counts = |it: &&Member| it.is_voter || it.is_leaving || it.replaces.iter().any(leaves);
    let members = node.roster().members.iter().filter(counts);
    Plan {
        sites: members.map(site).collect(),
        groups: placements.iter().map(Placement::next_hosts).collect(),
        leaders: seen.iter().map(|group| group.leader).collect(),
        replicas: node.roster().split.as_ref().map_or(0, |split| split.replicas as usize),
    }
}

/// Gives a cluster of format 10 its placements, when all members that stay are upgraded.
fn begin_placing(node: &mut Node) {
    let format = PLACED_VERSION.into();
    if are_all_upgraded(node, format, |member| !member.is_leaving) {
        let mut placement = Placement { version: 1, ..node.roster().placement(1).into_owned() };
        placement.replicas.retain(|replica| node.roster().member(replica.host).is_some());
        let placements = vec![placement; group_count(node).into()];
        node.propose_roster(&with_placements(
            Roster { format, ..node.roster().clone() },
            placements,
        ));
    }
}

/// Returns for each group whether a majority has stored the members of its placement.
fn followed(node: &Node) -> Vec<bool> {
    let reports = node.roster().members.iter().flat_map(|member| replicas_of(node, member.id));
    let reports = Vec::from_iter(reports);
    let has_followed = |(group, placement): (u32, &Placement)| {
        placement.has_majority(|replica| {
            let expected = (group, replica.id, placement.version);
            reports.iter().any(|it| (it.group, it.replica, it.followed) == expected)
        })
    };
    (1..).zip(node.roster().placements()).map(has_followed).collect()
}

/// Returns the hosts that are down, if a replica cannot leave because the rest has no majority.
fn awaited(node: &Node, placement: &Placement) -> impl Iterator<Item = u64> {
    let is_held_up = placement.replicas.iter().any(|it| it.is_leaving && it.is_voter)
        && !placement.has_majority(|it| !node.is_gone(it.host));
    placement.next_hosts().into_iter().filter(move |host| is_held_up && node.is_gone(*host))
}

/// Returns a second move for a group whose first one waits for a host that will not return.
fn way_out(node: &Node, plan: &Plan, group: usize, placement: &Placement) -> Option<Move> {
    let has_left = |host: &u64| node.roster().member(*host).is_none_or(|it| it.is_leaving);
    let from = Some(awaited(node, placement).find(has_left)?);
    let to = |fits: &dyn Fn(u64) -> bool| {
        let fits = |_, host| placement.on(host).is_none() && fits(host);
        plan.next(fits, |it| it.group == group).and_then(|it| it.to)
    };
    match to(&|host| obstacle_of(node, group, host).is_none()) {
        None if to(&|_| true).is_some() || placement.next_hosts().len() == 1 => None,
        to => Some(Move { group, from, to }),
    }
}

fn begin_move(node: &Node, Move { group, from, to }: Move, placement: &mut Placement) {
    let [old, new] =
        [from, to].map(|it| it.and_then(|id| node.address_of(id)).map_or("-", |it| it));
    log::info!("the Raft group {} moves from {old} to {new}", group + 1);
    if let Some(host) = to {
        let (id, replaces) = (node.new_id(group), from.unwrap_or(0));
        // The replica of a lost host must not vote beside that of its replacement. But if another
        // one is leaving, that vote holds it back until the group has its new copy.
        let is_replaced = node.roster().members.iter().any(|it| it.replaces.contains(&replaces));
        if is_replaced && node.is_gone(replaces) && placement.is_steady() {
            placement.replicas.iter_mut().for_each(|it| it.is_leaving = it.host == replaces);
        }
        return placement.replicas.push(Replica { id, host, replaces, ..Replica::default() });
    }
    placement.replicas.iter_mut().for_each(|it| it.is_leaving |= Some(it.host) == from);
}

/// Returns true if a host should give up the group that it is copying.
fn cannot_copy(node: &Node, host: u64) -> bool {
    node.roster().member(host).is_none_or(|member| member.is_leaving)
        || node.report_of(host).is_full
        || !node.is_reachable(host) && node.silence_of(host) >= RETURN_TICKS
}

/// Returns why a member can get no group now.
fn unfit(node: &Node, Member { id, address, .. }: &Member) -> Option<String> {
    match *id {
        id if !node.is_reachable(id) => Some(format!("{address} is down")),
        id if !node.has_good_disk(id) => Some(format!("the disk of {address} is not well")),
        _ => None,
    }
}

/// Returns why a host cannot get the group with this index now.
fn obstacle_of(node: &Node, group: usize, host: u64) -> Option<String> {
    let member = node.roster().member(host)?;
    unfit(node, member).or_else(|| lack_of_room(node, member, 1, holding(node, group).bytes))
}

pub fn with_placements(mut roster: Roster, placements: Vec<Placement>) -> Roster {
    roster.split.as_mut().expect("it is split").placements = placements;
    roster
}
