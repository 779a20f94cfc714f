//! The rules by which hosts, their disks and their certificates need attention.

use crate::cluster::Survey;
use crate::resources::Resources;
use ringway_proto::{ClusterMember, ClusterStatus};
use ringway_requests::attention::{Cause, Entry};

/// A disk is almost full with less than a tenth free, and less than these bytes.
const AMPLE_BYTES: u64 = 20 << 30;
/// A certificate expires soon with less than a fifth of its lifetime left, and these seconds.
const AMPLE_SECONDS: i64 = 14 * 86_400;

/// Returns the entries of a server, or of all members of its cluster, without their times.
pub fn of(own: Resources, survey: Option<&Survey>, now_ms: u64) -> Vec<Entry> {
    let mut entries = Vec::new();
    survey.iter().for_each(|survey| of_cluster(&survey.status, &mut entries));
    let members = survey.iter().flat_map(|it| it.status.members.iter().zip(&it.resources));
    for (member, resources) in members.filter(|(member, _)| member.reachable) {
        of_resources(&format!("host {}", member.address), resources, now_ms, &mut entries);
    }
    survey.iter().for_each(|survey| of_users(survey, &mut entries));
    if survey.is_none_or(|survey| survey.status.members.is_empty()) {
        of_resources("server", &own, now_ms, &mut entries);
    }
    entries
}

/// Names the hosts whose users are not those that most hosts have.
fn of_users(survey: &Survey, entries: &mut Vec<Entry>) {
    let hosts = survey.status.members.iter().zip(survey.resources.iter().map(|it| it.users_hash));
    let hosts = Vec::from_iter(hosts.filter(|(member, hash)| member.reachable && *hash != 0));
    let count = |hash: u64| hosts.iter().filter(|other| other.1 == hash).count();
    let Some((usual, usual_hash)) = hosts.iter().max_by_key(|(_, hash)| count(*hash)) else {
        return;
    };
    for (member, _) in hosts.iter().filter(|(_, hash)| hash != usual_hash) {
        let host = format!("host {}", member.address);
        let text = format!("The {host} has other users than {}.", usual.address);
        let remedy = "Copy the newest file of users to all hosts";
        entries.push(Entry::new(Cause::UsersDiffer, &host, &text, remedy));
    }
}

fn of_resources(host: &str, it: &Resources, now_ms: u64, entries: &mut Vec<Entry>) {
    if it.is_departing {
        let text = format!("The {host} has got the signal to stop.");
        entries.push(Entry::new(Cause::Draining, host, &text, "Start it again when it has ended"));
    }
    if it.disk_free_bytes < AMPLE_BYTES.min(it.disk_size_bytes / 10) {
        let (free, size) = (it.disk_free_bytes >> 20, it.disk_size_bytes >> 20);
        let text = format!("The disk of the {host} has {free} of {size} MiB free.");
        let remedy = "Enlarge it, or let consumers empty the largest queues. This shows them";
        entries.push(Entry::new(Cause::DiskLow, host, &text, remedy).run("usage --by disk"));
    }
    let invalid = match (it.has_invalid_users, it.has_invalid_certificates) {
        (true, true) => Some("users and certificates"),
        (true, false) => Some("users"),
        (false, true) => Some("certificates"),
        (false, false) => None,
    };
    if let Some(what) = invalid {
        let text = format!("The {host} cannot load its changed {what}, and keeps the old ones.");
        let remedy = "Correct the file that its log names, or the next start will fail";
        entries.push(Entry::new(Cause::ReloadFailed, host, &text, remedy));
    }
    let left_s = it.valid_until_s - (now_ms / 1_000) as i64;
    if it.valid_until_s != 0 && left_s < AMPLE_SECONDS.min((it.valid_until_s - it.valid_from_s) / 5)
    {
        let when = if left_s < 0 {
            "has expired".into()
        } else {
            format!("expires in {} hours", left_s / 3_600)
        };
        let remedy =
            "Replace the files of --cert and --key. The server reads them without a restart";
        entries.push(Entry::new(
            Cause::Certificate,
            host,
            &format!("The certificate of the {host} {when}."),
            remedy,
        ));
    }
}

/// Adds the entries of a cluster, as one of its hosts sees it.
pub fn of_cluster(status: &ClusterStatus, entries: &mut Vec<Entry>) {
    let runbook = "Follow the runbook in docs/cluster.md. This shows the members";
    if !status.problem.is_empty() {
        let text = format!("The queues are not served: {}.", status.problem);
        entries.push(
            Entry::new(Cause::NotServing, &format!("host {}", status.host), &text, runbook)
                .run("cluster ls"),
        );
    }
    for absent in &status.absent_groups {
        let text = format!("Some queues are not shown: {}.", absent.reason);
        let remedy = "Start one of these hosts. If they are lost, \
            see \"A group without a majority\" in docs/cluster.md";
        entries.push(Entry::new(
            Cause::GroupAbsent,
            &format!("Raft group {}", absent.group),
            &text,
            remedy,
        ));
    }
    // The lost directory of a host that replaces itself is listed too.
    let is_up =
        |address: &String| status.members.iter().any(|it| it.reachable && it.address == *address);
    for member in status.members.iter().filter(|it| it.reachable || !is_up(&it.address)) {
        of_member(status, member, entries);
    }
    let is_explained =
        |it: &Entry| matches!(it.cause, Cause::HostDown | Cause::HostDisk | Cause::NotServing);
    let (hosts, wanted) = (status.members.len(), hosts_wanted(status));
    if (1..wanted).contains(&hosts) && status.problem.is_empty() {
        let text =
            format!("The cluster has {hosts} of {wanted} hosts: {}.", safety(status.spare_hosts));
        let remedy = format!("Start {}", new_host(&format!("join {}", status.leader)));
        entries.push(Entry::new(Cause::CopiesMissing, "cluster", &text, &remedy));
    } else if hosts > 0 && status.spare_hosts <= 0 && !entries.iter().any(is_explained) {
        let text =
            format!("A host stops, or still lacks its data: {}.", safety(status.spare_hosts));
        let remedy = "Stop no host until this entry is gone. This shows the progress";
        entries.push(Entry::new(Cause::CopiesMissing, "cluster", &text, remedy).run("cluster ls"));
    }
}

/// Returns the end of a remedy whose command goes to a host that does not exist yet.
fn new_host(arguments: &str) -> String {
    format!("a new host with an empty directory, and run `ringway cluster {arguments}` there")
}

/// Says how many more hosts may fail.
pub fn safety(spare_hosts: i32) -> String {
    match spare_hosts {
        ..0 => "too few hosts can confirm changes".to_owned(),
        0 => "no more hosts may fail".to_owned(),
        1 => "1 more host may fail".to_owned(),
        count => format!("{count} more hosts may fail"),
    }
}

/// Returns the fewest members with which a cluster has all its copies, and survives a failure.
fn hosts_wanted(status: &ClusterStatus) -> usize {
    status.replicas.max(3) as usize
}

fn of_member(status: &ClusterStatus, member: &ClusterMember, entries: &mut Vec<Entry>) {
    let (address, host) = (&member.address, format!("host {}", member.address));
    let entry = |cause, text: String, remedy: &str| Entry::new(cause, &host, &text, remedy);
    if member.sick || member.restarts_often {
        let text = match member.sick {
            true => {
                format!("The {host} fails again and again; the last time, {}.", member.last_failure)
            }
            false => format!("The {host} restarts again and again."),
        };
        let remedy = "Look for the cause in its log, its memory and its CPU limit";
        entries.push(entry(Cause::HostSick, text, remedy));
    }
    if !member.reachable {
        let text = format!("The {host} is down or out of reach: {}.", safety(status.spare_hosts));
        let first = "Start it again, or read its log if it runs";
        let left = status.members.len() - 1;
        // Without a majority, the cluster would refuse both changes.
        return entries.push(if !status.problem.is_empty() || status.spare_hosts < 0 {
            entry(Cause::HostDown, text, &format!("{first}. If it is lost, see docs/cluster.md"))
        } else if left < hosts_wanted(status) {
            let replace = new_host(&format!("replace {address} --via {}", status.leader));
            entry(Cause::HostDown, text, &format!("{first}. If it is lost, start {replace}"))
        } else {
            let copies = if status.replicas > 0 { status.replicas as usize } else { left };
            let remedy = format!(
                "{first}. Only if it is lost for good, remove it; then at most {} of the {left} \
                 other hosts may fail",
                (copies - 1) / 2
            );
            entry(Cause::HostDown, text, &remedy).run(&format!("cluster leave {address}"))
        });
    }
    if member.disk != "ok" {
        let remedy = if member.disk == "full" {
            "Enlarge it, or remove other files from it"
        } else {
            "Check that disk, and follow the runbook in docs/cluster.md"
        };
        entries.push(entry(
            Cause::HostDisk,
            format!("The disk of the {host} is {}: {}.", member.disk, safety(status.spare_hosts)),
            remedy,
        ));
    }
    for from in &member.unheard {
        let text = format!("Messages of {from} do not reach {address}, although both are up.");
        let remedy = "Check the routes and the firewall between them";
        entries.push(Entry::new(
            Cause::LinkBroken,
            &format!("link from {from} to {address}"),
            &text,
            remedy,
        ));
    }
}
