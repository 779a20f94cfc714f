//! How a cluster or a further group continues whose majority is lost for good.
//!
//! One node begins a new cluster with its own log, under an id that the lost ones do not know.

use super::membership::{as_voter, found};
use super::moves::with_placements;
use super::placing::Placing;
use super::progress::{Progress, conflict};
use super::survey::{group_count, missing_hosts, replicas_of, stored_groups};
use crate::checkpoint::roster_in;
use crate::node::Node;
use crate::placement::{Placement, Replica};
use crate::roster::Roster;
use crate::wire::GroupReport;
use ringway_gateway::cluster::Refusal;
use ringway_proto::RecoverClusterRequest;
use ringway_shards::storage::groups::{path_of, replica_in};

const GIVING_UP: &str = "--without-lost-groups gives up their queues, with the parts and \
    bindings that spread queues have there";

/// Carries out the request of an operator.
pub fn recover(
    node: &mut Node,
    placing: &Placing,
    request: &RecoverClusterRequest,
    tried_at: &mut Option<u64>,
) -> Progress {
    if node.roster().cluster == 0 {
        return Err(conflict("this host has no data of a cluster: use `ringway cluster init`"));
    }
    let counts = |id| {
        node.is_reachable(id)
            && !node.report_of(id).is_restored
            && (id != node.id() || node.excluded().is_none())
    };
    if node.roster().has_majority(counts) || node.leader().is_some_and(|id| id != node.id()) {
        return recover_groups(node, placing, request, tried_at);
    }
    let roster = roster_alone(node, request)?;
    check_newest(node)?;
    let warning = "changes that only the lost hosts have will be gone, even if they were \
        acknowledged, and these hosts must never start with their data again: confirm that \
        with --accept-data-loss";
    request.accept_data_loss.then_some(()).ok_or_else(|| conflict(warning))?;
    found(node, roster, tried_at)
}

/// Returns the roster in which this host is the only member, with the groups that it has.
fn roster_alone(node: &Node, request: &RecoverClusterRequest) -> Result<Roster, Refusal> {
    let mut roster = node.next_roster(node.new_id(0), vec![as_voter(node)]);
    let Some(split) = &mut roster.split else { return Ok(roster) };
    let newest = node.roster().split.clone().unwrap_or_default();
    (split.replicas, split.move_bytes_per_second) = (newest.replicas, newest.move_bytes_per_second);
    // The groups may have bindings that this log has not heard of.
    split.topics.clear();
    // After the split, the queues of the checkpoint are outdated.
    let (host, has_queues) = (node.config().archive.folder().path(), !newest.is_done);
    let (mut placements, mut lost) = (Vec::new(), Vec::new());
    for group in 1..=split.count() {
        let has_files = roster_in(&path_of(host, group)).is_ok_and(|it| it.is_some());
        let found = replica_in(host, group).filter(|_| has_files);
        let id = found.or(has_queues.then_some(node.id())).unwrap_or_else(|| {
            lost.push(group);
            node.new_id(group.into())
        });
        placements.push(alone(Replica::founder(id, node.id()), 0, roster.cluster));
    }
    if !lost.is_empty() && !request.without_lost_groups {
        return Err(conflict(format!(
            "this host lacks the Raft groups {lost:?}: stop it, and add them from the \
             directories or backups of other hosts with `ringway data merge`; \
             {GIVING_UP}"
        )));
    }
    Ok(with_placements(roster, placements))
}

fn check_newest(node: &Node) -> Result<(), Refusal> {
    let has_all = |id| stored_groups(node, id).len() == usize::from(group_count(node));
    let end = |id| {
        let report = node.report_of(id);
        (report.group_entries, report.last_term, report.last_index)
    };
    // Hosts with different groups cannot be compared.
    let left = node.roster().members.iter().filter(|it| node.is_reachable(it.id));
    let left = left.filter(|it| has_all(it.id) && has_all(node.id()));
    match left.max_by_key(|it| end(it.id)).filter(|it| end(it.id) > end(node.id())) {
        Some(best) => Err(conflict(format!("{} has newer data: recover there", best.address))),
        None => Ok(()),
    }
}

/// Lets each group without a majority continue with its newest replica that is left.
fn recover_groups(
    node: &mut Node,
    placing: &Placing,
    request: &RecoverClusterRequest,
    tried_at: &mut Option<u64>,
) -> Progress {
    let mut placements = node.roster().placements().to_vec();
    let is_lost =
        |group: &u8| placing.is_absent(node, *group) && !missing_hosts(node, *group).is_empty();
    let lost = Vec::from_iter((1..=placements.len() as u8).filter(is_lost));
    if lost.is_empty() {
        return Err(conflict("the cluster has a majority, so it needs no recovery"));
    }
    let gone = Vec::from_iter(lost.iter().filter(|it| newest_replica(node, **it).is_none()));
    if !gone.is_empty() && !request.without_lost_groups {
        return Err(conflict(format!(
            "no host that is left has the Raft groups {gone:?}: start one of their hosts; \
             {GIVING_UP}"
        )));
    }
    if !request.accept_data_loss {
        let known = lost.iter().map(|group| entries_out_of_reach(node, *group)).sum::<u64>();
        return Err(conflict(format!(
            "the Raft groups {lost:?} will lose the changes that only their missing hosts \
             have, even if they were acknowledged, and even if these hosts return; by their \
             last reports, that is {known} log entries or more: confirm that with \
             --accept-data-loss"
        )));
    }
    if node.may_change_roster() {
        for group in lost {
            let id = node.new_id(group.into());
            let replica = newest_replica(node, group).unwrap_or(Replica::founder(id, node.id()));
            let placement = &mut placements[usize::from(group - 1)];
            *placement = alone(replica, placement.version, id);
            log::warn!("the Raft group {group} continues without its missing hosts");
        }
        node.propose_roster(&with_placements(node.roster().clone(), placements));
        *tried_at = Some(node.now());
    }
    Ok(false)
}

fn newest_replica(node: &Node, group: u8) -> Option<Replica> {
    let has_files = |it: &GroupReport| it.group == u32::from(group) && it.has_files;
    let is_left = |host| node.is_reachable(host) && replicas_of(node, host).iter().any(has_files);
    let placement = node.roster().placement(group);
    let left = placement.replicas.iter().filter(|it| is_left(it.host));
    left.max_by_key(|it| end_on(node, it.host, group)).map(|it| Replica::founder(it.id, it.host))
}

/// Returns how many entries of a group only its missing hosts are known to have.
fn entries_out_of_reach(node: &Node, group: u8) -> u64 {
    let index = |replica: &Replica| end_on(node, replica.host, group).1;
    let most = node.roster().placement(group).replicas.iter().map(index).max().unwrap_or(0);
    most - newest_replica(node, group).as_ref().map_or(0, index)
}

/// Returns the term and the index of the last entry that a host has reported of a group.
fn end_on(node: &Node, host: u64, group: u8) -> (u64, u64) {
    let report = node.report_of(host);
    let holding = report.holdings.iter().find(|it| it.group == u32::from(group));
    holding.map_or((0, 0), |it| (it.last_term, it.last_index))
}

/// Returns the placement of a recovered group, which follows this version.
fn alone(replica: Replica, version: u64, cluster: u64) -> Placement {
    Placement { replicas: vec![replica], version: version + 1, cluster }
}
