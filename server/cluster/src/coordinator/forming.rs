//! How a host that is no member finds its cluster, or founds it, from the list of
//! `--cluster-hosts`.
//!
//! It asks all listed hosts what they have. If one is a member, it joins. A cluster is founded only
//! when every listed host has answered that it is none. Decision 0019 has the reasons.

use crate::limits::{ASKING_TICKS, REPEAT_TICKS, SILENT_TICKS};
use crate::node::Node;
use crate::refusals;
use crate::roster::Member;
use crate::wire::{Body, Join, Standing};
use ringway_protocol::Rejection;
use std::collections::BTreeSet;

/// What a host that is no member does next.
enum Step {
    /// It founds a cluster with these voters.
    Found(Vec<Member>),
    /// It asks the member with this address.
    Join(String),
    /// It waits, for a reason that clients are told, and because of these hosts.
    Wait(Rejection, Vec<String>),
}

/// Asks the other hosts, and takes the step that their answers allow.
pub fn form(node: &mut Node) {
    if !node.is_forming() || node.now() % ASKING_TICKS != 1 {
        return;
    }
    // Members that are not listed call this host if it was one of them.
    let members = node.recent_callers().filter(|(_, it)| it.cluster != 0).map(|it| it.0);
    for address in other_hosts(node).chain(members).cloned().collect::<BTreeSet<_>>() {
        node.renew_if_unanswered(&address);
        node.send_to(address, 0, Body::Seek(()));
    }
    let is_idle = node.may_checkpoint() && node.log().files.is_synced();
    match next_step(node) {
        Step::Found(voters) if is_idle => {
            log::warn!("all hosts of --cluster-hosts are new, so this one founds the cluster");
            node.found_cluster(voters);
        }
        Step::Join(member) if node.leader().is_none() => {
            let (id, address) = (node.id(), node.config().address.clone());
            let join = Join { id, address, format: node.config().format, ..Join::default() };
            node.send_to(member, 0, Body::Join(join));
        }
        Step::Wait(..) if node.now() > REPEAT_TICKS => node.warn_once(forming_problem(node)),
        _ => {}
    }
}

/// Returns why this host is no member yet, and the hosts that are the cause.
pub fn obstacle(node: &Node) -> (Rejection, Vec<String>) {
    match next_step(node) {
        Step::Wait(..) if !node.strangers().is_empty() => {
            (refusals::OTHER_SECRET, node.strangers().to_vec())
        }
        Step::Found(_) => (refusals::FORMING, Vec::new()),
        Step::Join(member) => (refusals::JOINING, vec![member]),
        Step::Wait(why, hosts) => (why, hosts),
    }
}

/// Returns the obstacle as one sentence.
pub fn forming_problem(node: &Node) -> String {
    match obstacle(node) {
        (why, hosts) if hosts.is_empty() => why.sentence.to_owned(),
        (why, hosts) => format!("{} ({})", why.sentence, hosts.join(", ")),
    }
}

fn other_hosts(node: &Node) -> impl Iterator<Item = &String> {
    node.config().hosts.iter().filter(|it| !it.eq_ignore_ascii_case(&node.config().address))
}

fn next_step(node: &Node) -> Step {
    let members: Vec<_> = node.recent_callers().filter(|(_, it)| it.cluster != 0).collect();
    if members.is_empty() {
        return step_without_cluster(node);
    }
    let addresses = || members.iter().map(|(address, _)| (*address).clone()).collect();
    if node.has_own_queues() {
        return Step::Wait(refusals::OWN_QUEUES, addresses());
    }
    // Earlier versions do not answer, but they call the member that had this address.
    let led: Vec<_> =
        members.iter().filter(|(_, it)| it.standing().is_none_or(|it| it.has_leader)).collect();
    // A host that answers later may belong to another cluster.
    let is_early =
        node.now() < SILENT_TICKS && other_hosts(node).any(|it| node.answer_of(it).is_none());
    match led.first() {
        _ if is_early => Step::Wait(refusals::FORMING, Vec::new()),
        None => Step::Wait(refusals::LEADERLESS, addresses()),
        Some((_, one)) if led.iter().any(|(_, other)| other.cluster != one.cluster) => {
            Step::Wait(refusals::DIVIDED, addresses())
        }
        // One of the members may not reach the leader, so they take turns.
        Some(_) => Step::Join(led[(node.now() / ASKING_TICKS) as usize % led.len()].0.clone()),
    }
}

fn step_without_cluster(node: &Node) -> Step {
    let (own, mut all, mut silent) = (node.standing(), Vec::new(), Vec::new());
    for address in &node.config().hosts {
        match node.answer_of(address) {
            _ if address.eq_ignore_ascii_case(&node.config().address) => {
                all.push((&node.config().address, node.id(), &own));
            }
            Some((id, standing)) => all.push((address, id, standing)),
            None => silent.push(address.clone()),
        }
    }
    let those = |have: &dyn Fn(u64, &Standing) -> bool| -> Vec<String> {
        all.iter().filter(|it| have(it.1, it.2)).map(|it| it.0.clone()).collect()
    };
    let differing = those(&|_, it| it.hosts != own.hosts);
    let copies = those(&|id, _| all.iter().filter(|other| other.1 == id).count() > 1);
    let with_queues = those(&|_, it| it.has_own_queues);
    let older = those(&|_, it| it.format < node.usual_format());
    let founder = with_queues.first().unwrap_or(&node.config().hosts[0]);
    let founds = founder.eq_ignore_ascii_case(&node.config().address);
    if !differing.is_empty() {
        Step::Wait(refusals::OTHER_LIST, differing)
    } else if !copies.is_empty() {
        Step::Wait(refusals::COPIED, copies)
    } else if with_queues.len() > 1 {
        Step::Wait(refusals::SEVERAL_WITH_QUEUES, with_queues)
    } else if !silent.is_empty() {
        Step::Wait(refusals::UNANSWERED, silent)
    } else if !founds || all.iter().any(|it| it.2.is_invited) {
        Step::Wait(refusals::FORMING, Vec::new())
    } else if !older.is_empty() {
        Step::Wait(refusals::OLDER, older)
    } else {
        let voter = |(address, id, _): (&String, u64, _)| Member {
            id,
            address: address.clone(),
            is_voter: true,
            ..Member::default()
        };
        Step::Found(all.into_iter().map(voter).collect())
    }
}
