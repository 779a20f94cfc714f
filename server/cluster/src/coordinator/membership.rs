//! The requests that found a cluster, add or remove a member, and choose the leader.
//!
//! `tried_at` is the tick at which the coordinator last did something for the request.

use super::forming::forming_problem;
use super::progress::{Progress, conflict};
use crate::limits::{LISTENING_TICKS, MEMBERS_MAX, PARTING_TICKS};
use crate::node::Node;
use crate::roster::{Member, Roster};
use crate::wire::{Body, Join};
use ringway_proto::JoinClusterRequest;

pub fn init(node: &mut Node, tried_at: &mut Option<u64>) -> Progress {
    if node.is_forming() {
        let problem = forming_problem(node);
        return Err(conflict(format!("with --cluster-hosts there is no `init`: {problem}")));
    }
    if let Some(member) = node.earlier_cluster() {
        return Err(conflict(format!(
            "the cluster of {member} has a member at this address, so `init` would found a \
             second one: run `ringway cluster join {member}`, or stop the hosts of that cluster"
        )));
    }
    let roster = node.next_roster(node.new_id(0), vec![as_voter(node)]);
    if node.now() < LISTENING_TICKS { Ok(false) } else { found(node, roster, tried_at) }
}

pub fn as_voter(node: &Node) -> Member {
    let (id, address) = (node.id(), node.config().address.clone());
    Member { id, address, is_voter: true, ..Member::default() }
}

pub fn found(node: &mut Node, roster: Roster, tried_at: &mut Option<u64>) -> Progress {
    // A leader without a majority steps down within a second.
    let is_idle = !node.is_checkpointing() && node.log().files.is_synced();
    if is_idle && !node.is_leader() {
        node.found_with(roster);
        *tried_at = Some(node.now());
    }
    Ok(false)
}

pub fn join(node: &mut Node, request: &JoinClusterRequest, tried_at: &mut Option<u64>) -> Progress {
    if node.has_own_queues() {
        return Err(conflict(
            "this host has stored queues without a cluster, and would lose them: start it with \
             an empty data directory, or keep them with `ringway cluster init`",
        ));
    }
    if tried_at.is_none_or(|at| node.now() - at >= PARTING_TICKS) {
        if tried_at.is_none() {
            node.output().renewals.push(request.member.clone());
        }
        let (address, replaces) = (node.config().address.clone(), request.replaces.clone());
        let join = Join { id: node.id(), address, replaces, format: node.config().format };
        node.send_to(request.member.clone(), 0, Body::Join(join));
        *tried_at = Some(node.now());
    }
    Ok(false)
}

pub fn leave(node: &mut Node, address: &str, tried_at: &mut Option<u64>) -> Progress {
    let ids = match members_at(node, address) {
        Err(_) if tried_at.is_some() => return Ok(true),
        ids => ids.map_err(conflict)?,
    };
    let roster = node.roster().clone().with_leaving(&ids);
    if roster == *node.roster() {
        return Ok(true);
    }
    let mut rest = roster.clone();
    rest.members.retain(|member| !member.is_leaving);
    if !rest.has_majority(|id| node.is_reachable(id)) {
        return Err(conflict(format!("without {address}, no majority would be reachable")));
    }
    if node.may_change_roster() {
        node.propose_roster(&roster);
        *tried_at = Some(node.now());
    }
    Ok(false)
}

pub fn lead(node: &mut Node, address: &str) -> Progress {
    let ids = members_at(node, address).map_err(conflict)?;
    if ids.contains(&node.id()) {
        return Ok(note_balance(node, false));
    }
    let to = ids.into_iter().find(|id| node.can_lead(*id) && !node.has_handover());
    let to = to.filter(|_| note_balance(node, false));
    Ok(to.inspect(|to| node.move_lead(*to)).is_some())
}

/// Returns true when the roster says whether the cluster is balanced.
pub fn note_balance(node: &mut Node, is_balanced: bool) -> bool {
    if node.roster().is_balanced != is_balanced && node.may_change_roster() {
        node.propose_roster(&Roster { is_balanced, ..node.roster().clone() });
    }
    node.roster().is_balanced == is_balanced
}

/// Handles the wish of a host to join, which it repeats until the leader talks to it.
pub fn add_member(node: &mut Node, from: u64, join: Join) {
    let refusal = if node.roster().cluster == 0 {
        let host = &node.config().address;
        format!("{host} is no member of a cluster: run `ringway cluster init` there first")
    } else if !node.is_leader() {
        let leader = node.leader().filter(|_| from == join.id);
        return leader.into_iter().for_each(|to| node.send(to, Body::Join(join.clone())));
    } else if node.roster().at(&join.address).contains(&join.id) || !node.may_change_roster() {
        return;
    } else {
        match roster_with(node, &join) {
            Ok(roster) => return node.propose_roster(&roster),
            Err(refusal) => refusal,
        }
    };
    node.send_to(join.address, join.id, Body::JoinRefused(refusal));
}

fn roster_with(node: &Node, join: &Join) -> Result<Roster, String> {
    let (mut roster, Join { id, address, .. }) = (node.roster().clone(), join.clone());
    if roster.member(id).is_some() || roster.removed.contains(&id) {
        return Err("the cluster knows this data directory: start with an empty one".to_owned());
    }
    if join.format < roster.format {
        return Err(format!(
            "the cluster uses format {}, which this version cannot read: upgrade Ringway on \
             this host",
            roster.format
        ));
    }
    if roster.members.len() >= MEMBERS_MAX {
        return Err(format!("a cluster has at most {MEMBERS_MAX} members: let one leave first"));
    }
    // A host at the address of a member has lost its disk.
    let mut replaces = roster.at(&address);
    if !join.replaces.is_empty() {
        replaces.extend(members_at(node, &join.replaces)?);
    }
    roster.members.push(Member { id, address, replaces, ..Member::default() });
    Ok(roster)
}

/// Returns the ids of the members with an address, or a sentence that lists all addresses.
fn members_at(node: &Node, address: &str) -> Result<Vec<u64>, String> {
    Some(node.roster().at(address)).filter(|ids| !ids.is_empty()).ok_or_else(|| {
        let all: Vec<_> = node.roster().members.iter().map(|member| &*member.address).collect();
        format!("{address} is no member: the members are {}", all.join(", "))
    })
}
