//! What a host says about its cluster: to operators, and to the clients that connect to it.

use super::forming::{forming_problem, obstacle};
use super::health::Health;
use super::membership::as_voter;
use super::moves::moves;
use super::safety::Safety;
use super::survey::{group_count, reports, stored_groups, why_absent};
use crate::limits::{MAJORITY_TICKS, SILENT_TICKS};
use crate::node::Node;
use crate::refusals::{
    BEHIND, CANNOT_WRITE, ELECTING, ERASED, LACKS_FILES, NO_GROUP_LEADER, NO_MAJORITY, NO_MEMBER,
    OTHER_SECRET, REMOVED, RESTORED,
};
use crate::roster::Member;
use ringway_proto::{AbsentGroup, ClusterMember, ClusterStatus};
use ringway_protocol::Rejection;

/// What happens to the connections of clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Route {
    /// They wait for an election, or for the layout that follows it.
    Wait,
    /// The shards of this host serve them.
    Here,
    /// They are passed on to the leader with this address.
    Leader(String),
    /// They can only ask about the cluster, and get this refusal otherwise.
    Refuse(Rejection),
}

/// Returns what happens to the connections of clients now.
pub fn route(node: &Node, lacks_group_leader: bool) -> Route {
    let may_wait = node.roster().cluster != 0 && node.ticks_without_leader() < MAJORITY_TICKS;
    match node.leader().and_then(|leader| node.address_of(leader)) {
        _ if node.excluded().is_some() => Route::Refuse(refusal(node)),
        Some(_) if lacks_group_leader => Route::Refuse(NO_GROUP_LEADER),
        // Clients of other hosts wait there for the next leader.
        Some(_) if node.is_leader() && node.is_handing_over() => Route::Wait,
        Some(_) if node.is_leader() || node.place().is_some() => Route::Here,
        Some(_) if node.expects_layout() => Route::Wait,
        Some(address) => Route::Leader(address.clone()),
        None if may_wait => Route::Wait,
        None => Route::Refuse(refusal(node)),
    }
}

/// Returns why a follower is not ready, although it passes its clients on to the leader.
pub fn ailment(node: &Node) -> Option<Rejection> {
    let cannot_write = (node.lacks_room() || node.is_stalled()).then_some(CANNOT_WRITE);
    let lacks_files = node.lacks_files().then_some(LACKS_FILES);
    lacks_files.or(cannot_write).or(node.is_far_behind().then_some(BEHIND))
}

/// Returns the cluster as this node sees it.
pub fn status(node: &Node, health: &Health, lacks_group_leader: bool) -> ClusterStatus {
    let leader = node.leader().and_then(|leader| node.address_of(leader));
    let is_member = node.roster().cluster != 0 && node.excluded() != Some(REMOVED);
    // A host that catches up has earlier rosters at first. In those, the member with its address
    // can be the one that it replaces.
    let is_unlisted =
        node.roster().member(node.id()).is_none() && !node.roster().removed.contains(&node.id());
    let unlisted = is_unlisted.then(|| Member { is_voter: false, ..as_voter(node) });
    let members = node.roster().members.iter().chain(&unlisted).filter(|_| is_member);
    let safety = Safety::of(node);
    let status_of = |member: &Member| ClusterMember {
        may_stop: leader.is_some() && safety.spare_hosts(Some(member.id)) >= 0,
        ..status_of(node, health, member)
    };
    ClusterStatus {
        host: node.config().address.clone(),
        problem: match leader {
            Some(_) if lacks_group_leader => NO_GROUP_LEADER.sentence.to_owned(),
            Some(_) => String::new(),
            None if node.is_forming() && node.excluded().is_none() => forming_problem(node),
            None => refusal(node).sentence.to_owned(),
        },
        cluster_id: if is_member {
            format!("{:016x}", node.roster().cluster)
        } else {
            String::new()
        },
        term: node.term(),
        leader: leader.cloned().unwrap_or_default(),
        members: members.map(status_of).collect(),
        spare_hosts: safety.spare_hosts(None),
        balanced: node.roster().is_balanced,
        groups: group_count(node).into(),
        replicas: node.roster().split.as_ref().map_or(0, |split| split.replicas),
        move_bytes_per_second: node.roster().split.as_ref().map_or(0, |split| split.move_rate()),
        moves: if node.roster().placements().is_empty() { Vec::new() } else { moves(node) },
        absent_groups: absent_groups(node),
    }
}

fn absent_groups(node: &Node) -> Vec<AbsentGroup> {
    let absences = node.layout().into_iter().flat_map(|layout| &layout.absences);
    // Other hosts may be missing by now than when the layout began.
    let absent = |group: u8| AbsentGroup { group: group.into(), reason: why_absent(node, group) };
    absences.map(|absence| absent(absence.group as u8)).collect()
}

/// Returns true if this host has just lost its leader, and reaches enough hosts to get another.
pub fn is_electing(node: &Node) -> bool {
    node.leader().is_none()
        && node.takes_part()
        && node.ticks_without_leader() < SILENT_TICKS
        && node.roster().has_majority(|id| node.is_reachable(id))
}

/// Returns why this host serves no queues while it knows no leader.
pub fn refusal(node: &Node) -> Rejection {
    match node.excluded() {
        Some(why) => why,
        None if is_electing(node) => ELECTING,
        None if !node.strangers().is_empty() => OTHER_SECRET,
        None if node.awaits_voters() => RESTORED,
        None if node.roster().cluster != 0 => NO_MAJORITY,
        None if node.is_forming() => obstacle(node).0,
        None if node.earlier_cluster().is_some() => ERASED,
        None => NO_MEMBER,
    }
}

fn status_of(node: &Node, health: &Health, member: &Member) -> ClusterMember {
    let report = node.report_of(member.id);
    let lags = reports(node).flat_map(|it| &it.lags).filter(|it| it.id == member.id);
    let lag = lags.fold(node.lag_of(member.id), |sum, lag| sum + lag.entries);
    let role = match member {
        Member { is_leaving: true, .. } => "leaving",
        Member { is_voter: false, .. } => "joining",
        _ if node.leader() == Some(member.id) => "leader",
        _ => "follower",
    };
    let disk = match (report.is_full, report.is_stalled) {
        _ if report.version.is_empty() => "",
        _ if report.lacks_files => "damaged",
        (true, _) => "full",
        (_, true) => "stalled",
        _ => "ok",
    };
    let layout = node.layout().filter(|_| node.have_all_begun());
    let partitions = layout.map(|it| it.partitions_of(member.id, node.roster().partitions));
    let leads = (1..).zip(layout.iter().flat_map(|layout| &layout.leads));
    ClusterMember {
        groups: leads.filter(|(_, lead)| lead.host == member.id).map(|it| it.0).collect(),
        partitions: partitions.unwrap_or_default(),
        address: member.address.clone(),
        id: format!("{:016x}", member.id),
        role: role.to_owned(),
        reachable: node.is_reachable(member.id),
        clients: report.clients.clone(),
        lag,
        disk: disk.to_owned(),
        disk_bytes: report.disk_bytes,
        version: report.version.clone(),
        zone: report.zone.clone(),
        stored_groups: stored_groups(node, member.id).into_iter().map(u32::from).collect(),
        restarts_often: node.sees_restarts_of(member.id)
            || reports(node).any(|it| it.restarting.contains(&member.id)),
        ..health.status_of(node, member.id)
    }
}
