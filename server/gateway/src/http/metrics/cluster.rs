//! The metrics of the members of a cluster.

use super::add;
use super::durations::describe;
use super::workers::escaped;
use crate::cluster::Survey;
use ringway_proto::{ClusterMember, ClusterStatus};
use std::collections::BTreeMap;

type Row = (&'static str, &'static str, fn(&ClusterMember) -> u64);

const ROWS: [Row; 8] = [
    ("ringway_member_leads", "1 for the leader.", |it| (it.role == "leader").into()),
    ("ringway_member_partitions", "Partitions that the member leads.", |it| {
        it.partitions.len() as u64
    }),
    ("ringway_member_groups", "Raft groups that the member stores.", |it| {
        it.stored_groups.len() as u64
    }),
    ("ringway_member_reachable", "1 if the answering host hears the member.", |it| {
        it.reachable.into()
    }),
    ("ringway_member_sick", "1 if the member fails or stalls repeatedly.", |it| it.sick.into()),
    ("ringway_member_lag", "Entries by which the member's log is behind.", |it| it.lag),
    ("ringway_member_disk_ok", "1 unless the disk is full, stalled or damaged.", |it| {
        (it.disk == "ok").into()
    }),
    ("ringway_member_disk_bytes", "Bytes of log files and the checkpoint.", |it| it.disk_bytes),
];

/// Appends the metric by which queries count a cluster once, although each host shows all of it.
pub fn write_serving(text: &mut String, survey: Option<&Survey>, serves: bool) {
    let name = "ringway_cluster_serving";
    let help = "1 if the host serves the queues of its cluster, itself or through the leader.";
    describe(text, name, "gauge", help);
    if let Some(Survey { status, .. }) = survey {
        let (id, serves) = (&status.cluster_id, u8::from(serves));
        add(text, format_args!("{name}{{cluster_id=\"{id}\"}} {serves}\n"));
    }
}

/// Appends the term, the state of the groups, and that of each member.
pub fn write_members(text: &mut String, status: &ClusterStatus) {
    describe(text, "ringway_elections_total", "counter", "The term of the leader.");
    add(text, format_args!("ringway_elections_total {}\n", status.term));
    for (name, help, count) in [
        ("ringway_absent_groups", "Raft groups that are not served.", status.absent_groups.len()),
        ("ringway_group_moves", "Moves of Raft groups that are left.", status.moves.len()),
    ] {
        describe(text, name, "gauge", help);
        add(text, format_args!("{name} {count}\n"));
    }
    describe(text, "ringway_cluster_spare_hosts", "gauge", "How many more hosts may fail.");
    add(text, format_args!("ringway_cluster_spare_hosts {}\n", status.spare_hosts));
    for (name, help, value) in ROWS {
        describe(text, name, "gauge", help);
        for member in &status.members {
            add(text, format_args!("{name}{} {}\n", labels(member), value(member)));
        }
    }
    let name = "ringway_link_broken";
    describe(text, name, "gauge", "1 if the messages of a member that is up do not reach another.");
    // A host that replaces itself is listed twice.
    let hosts = BTreeMap::from_iter(status.members.iter().map(|it| (&it.address, &it.unheard)));
    for (to, unheard) in &hosts {
        for from in hosts.keys().filter(|from| *from != to) {
            let (is_broken, from, to) =
                (u8::from(unheard.contains(from)), escaped(from), escaped(to));
            add(text, format_args!("{name}{{from=\"{from}\",to=\"{to}\"}} {is_broken}\n"));
        }
    }
}

/// Returns the labels of a member, with their braces.
pub fn labels(member: &ClusterMember) -> String {
    format!("{{member=\"{}\",id=\"{}\"}}", escaped(&member.address), member.id)
}
