//! The state of the server, and the drivers, disks and certificates of its hosts.

use super::durations::describe;
use super::workers::escaped;
use super::{add, add_gauge, cluster};
use crate::cluster::Survey;
use crate::queues::Queues;
use crate::resources::{DriverInUse, Resources};

/// A metric, what it means, and its value at a time in seconds since 1970.
type Row = (&'static str, &'static str, fn(&Resources, i64) -> Option<i64>);

const ROWS: [Row; 4] = [
    ("ringway_disk_size_bytes", "Size of the file system of the data directory.", |it, _| {
        (it.disk_size_bytes > 0).then_some(it.disk_size_bytes as i64)
    }),
    ("ringway_disk_free_bytes", "Room on the file system of the data directory.", |it, _| {
        (it.disk_size_bytes > 0).then_some(it.disk_free_bytes as i64)
    }),
    ("ringway_certificate_remaining_seconds", "Time until the certificate expires.", |it, now| {
        (it.valid_until_s != 0).then_some(it.valid_until_s.saturating_sub(now))
    }),
    ("ringway_certificate_lifetime_seconds", "The whole validity of the certificate.", |it, _| {
        (it.valid_until_s != 0).then_some(it.valid_until_s.saturating_sub(it.valid_from_s))
    }),
];

/// Returns the whole page of a server that restores its queues. It needs no token, like `/readyz`.
pub fn while_restoring() -> String {
    let mut text = String::new();
    write_state(&mut text, false, true);
    text
}

/// Appends what every page has.
pub fn write_state(text: &mut String, is_complete: bool, is_restoring: bool) {
    let help = "0 if figures are missing, because the shards did not answer in time or none serve.";
    add_gauge(text, "ringway_scrape_complete", help, is_complete);
    add_gauge(text, "ringway_restoring", "1 while the server reads its queues.", is_restoring);
}

/// Appends the driver of this host. A follower passes a scrape on to the leader.
pub fn write_driver(text: &mut String) {
    const NAME: &str = "ringway_driver_info";
    describe(text, NAME, "gauge", "The driver of the shards that serve, and why it was chosen.");
    for driver in DriverInUse::here() {
        add(text, format_args!("{NAME}{{{}}} 1\n", driver_labels(&driver)));
    }
}

/// Appends the driver of each member that is reachable.
pub fn write_member_drivers(text: &mut String, Survey { status, drivers, .. }: &Survey) {
    const NAME: &str = "ringway_cluster_member_driver_info";
    describe(text, NAME, "gauge", "The driver of a member's shards, and why it was chosen.");
    for (member, drivers) in status.members.iter().zip(drivers).filter(|(it, _)| it.reachable) {
        let member = cluster::labels(member);
        for driver in drivers.iter().map(driver_labels) {
            add(text, format_args!("{NAME}{},{driver}}} 1\n", member.trim_end_matches('}')));
        }
    }
}

fn driver_labels(DriverInUse { name, reason }: &DriverInUse) -> String {
    format!("driver=\"{}\",reason=\"{}\"", escaped(name), escaped(reason))
}

/// Appends the resources of the server; in a cluster, those of each member that is reachable.
pub fn write_resources(text: &mut String, queues: &Queues, survey: Option<&Survey>) {
    let help = "1 while puts are refused because the disk is full.";
    add_gauge(text, "ringway_disk_full", help, queues.session.is_disk_full());
    let help = "1 if payloads were found damaged, or files deleted, since the start.";
    add_gauge(text, "ringway_disk_damaged", help, queues.session.damages() > 0);
    let hosts = match survey.filter(|survey| !survey.status.members.is_empty()) {
        None => vec![(String::new(), queues.shard.monitor.read())],
        Some(Survey { status, resources, .. }) => {
            let members = status.members.iter().zip(resources).filter(|(it, _)| it.reachable);
            members.map(|(member, resources)| (cluster::labels(member), *resources)).collect()
        }
    };
    let now_s = (queues.session.executor().now().wall_ms / 1_000) as i64;
    for (name, help, value) in ROWS {
        describe(text, name, "gauge", help);
        for (labels, resources) in &hosts {
            if let Some(value) = value(resources, now_s) {
                add(text, format_args!("{name}{labels} {value}\n"));
            }
        }
    }
}
