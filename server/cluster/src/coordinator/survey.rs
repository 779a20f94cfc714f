//! What the roster and the reports of all hosts say about the further groups.

use crate::limits::SURVEY_TICKS;
use crate::node::Node;
use crate::placement::Replica;
use crate::roster::Member;
use crate::wire::{GroupLead, GroupReport, Holding, Report};

/// The newest that the members know of a group.
#[derive(Clone, Copy, Default)]
pub struct Seen {
    pub term: u64,
    /// The id of the host that leads it, or 0.
    pub leader: u64,
    /// The report of that host.
    pub of_leader: Option<GroupReport>,
}

impl Seen {
    /// Returns the offer with which a layout can begin.
    pub fn lead(&self) -> Option<GroupLead> {
        let report = self.of_leader.filter(|it| it.offer > 0 && !it.is_used)?;
        Some(GroupLead { host: self.leader, term: report.term, offer: report.offer })
    }
}

/// Returns true if this tick needs a look at all members, which costs more after a split.
pub fn is_due(node: &Node) -> bool {
    !node.is_split() || node.now() % SURVEY_TICKS == 1
}

/// Returns the number of further groups.
pub fn group_count(node: &Node) -> u8 {
    node.roster().split.as_ref().filter(|_| node.is_split()).map_or(0, |split| split.count())
}

/// Returns the groups in which a host votes.
pub fn stored_groups(node: &Node, host: u64) -> Vec<u8> {
    let votes =
        |group: &u8| node.roster().placement(*group).on(host).is_some_and(Replica::is_steady);
    (1..=group_count(node)).filter(votes).collect()
}

/// Returns the reports of the replicas that the placement has on a host.
pub fn replicas_of(node: &Node, host: u64) -> Vec<GroupReport> {
    let is_placed = |report: &GroupReport| {
        let group =
            u8::try_from(report.group).ok().filter(|it| (1..=group_count(node)).contains(it));
        let id = if report.replica == 0 { host } else { report.replica };
        group.is_some_and(|it| node.roster().placement(it).on(host).is_some_and(|it| it.id == id))
    };
    node.host_report(host)
        .into_iter()
        .flat_map(|report| &report.groups)
        .copied()
        .filter(is_placed)
        .collect()
}

pub fn seen(node: &Node) -> Vec<Seen> {
    let mut all = vec![Seen::default(); group_count(node).into()];
    for id in node.roster().members.iter().map(|it| it.id).filter(|id| node.is_reachable(*id)) {
        for report in replicas_of(node, id) {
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

/// Names the hosts of a group that are out of reach.
pub fn missing_hosts(node: &Node, group: u8) -> Vec<String> {
    let placement = node.roster().placement(group);
    let missing = node.roster().members.iter().filter(|it| !node.is_reachable(it.id));
    let name = |address: &String| match node.roster().at(address).len() {
        1 => address.clone(),
        _ => format!("the lost directory of {address}"),
    };
    missing.filter(|it| placement.on(it.id).is_some()).map(|it| name(&it.address)).collect()
}

pub fn why_absent(node: &Node, group: u8) -> String {
    let (placement, missing) = (node.roster().placement(group), missing_hosts(node, group));
    let all = node.roster().members.iter().filter(|it| placement.on(it.id).is_some());
    let cause = match missing.is_empty() {
        false => format!("has no majority without {}", missing.join(" and ")),
        true => {
            let all = Vec::from_iter(all.map(|member| &*member.address));
            format!("has no leader that can serve among {}", all.join(", "))
        }
    };
    format!("the Raft group {group} {cause}, so its queues wait: see `ringway cluster ls`")
}

/// Returns what the reachable members have last reported of their groups.
pub fn reports(node: &Node) -> impl Iterator<Item = &Report> {
    let reachable = node.roster().members.iter().filter(|member| node.is_reachable(member.id));
    reachable.filter_map(|member| node.host_report(member.id))
}

/// Returns the largest figures that the reachable replicas of the group with this index have.
pub fn holding(node: &Node, group: usize) -> Holding {
    let all = reports(node).flat_map(|report| &report.holdings);
    all.filter(|it| it.group as usize == group + 1).fold(Holding::default(), |most, it| {
        let (bytes, sent_bytes) = (most.bytes.max(it.bytes), most.sent_bytes.max(it.sent_bytes));
        Holding { bytes, sent_bytes, ..most }
    })
}

/// Returns a sentence if a member has no room for so many groups, with so many bytes in all.
pub fn lack_of_room(node: &Node, member: &Member, groups: usize, bytes: u64) -> Option<String> {
    let disk = node.report_of(member.id).resources.filter(|it| it.disk_size_bytes > 0)?;
    let needed = bytes + node.config().archive.bytes_to_split(groups as u32, disk.disk_size_bytes);
    let (free, needed) = (disk.disk_free_bytes >> 20, needed.div_ceil(1 << 20));
    (free < needed).then(|| format!("{} has {free} MiB free, and needs {needed}", member.address))
}

/// Returns the topics of a group. They are complete if the roster is settled.
pub fn stored_topics(node: &Node, group: u8) -> Vec<u8> {
    let split = node.roster().split.as_ref();
    split.and_then(|it| it.topics.get(usize::from(group - 1))).cloned().unwrap_or_default()
}
