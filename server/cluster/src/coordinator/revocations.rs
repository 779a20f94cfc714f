//! A token that one host has revoked is refused by all hosts, for good.
//!
//! Each host has its own file of users. It reports the revocations that it knows of until the
//! roster has them, so they outlast that host, and need no majority to take effect.

use super::survey::reports;
use crate::limits::REVOCATIONS_REPORTED_MAX;
use crate::node::Node;
use ringway_gateway::resources::Monitor;
use ringway_shards::storage::format::CONTENTS_VERSION;

/// Tells this host the revocations of the cluster, and the cluster those of this host.
pub fn exchange(node: &mut Node, own: &Monitor) {
    let stored = &node.roster().revoked;
    own.note_revoked(stored.iter().chain(reports(node).flat_map(|it| &it.revoked)).copied());
    let known = own.revoked().into_iter();
    let new = known.filter(|token| stored.binary_search(token).is_err());
    let new = Vec::from_iter(new.take(REVOCATIONS_REPORTED_MAX));
    if node.host_report_mut().revoked != new {
        node.host_report_mut().revoked = new;
        node.report_now();
    }
}

/// Lets the leader add the revocations that it knows of to the roster.
pub fn store(node: &mut Node) {
    let known = node.host_report(node.id()).into_iter().flat_map(|report| &report.revoked);
    let is_new = |token: &u64| node.roster().revoked.binary_search(token).is_err();
    let new = Vec::from_iter(known.copied().filter(is_new));
    // An older host would drop them from the next roster that it writes.
    let are_kept = node.roster().format >= u32::from(CONTENTS_VERSION);
    if !new.is_empty() && are_kept && node.may_change_roster() {
        let mut roster = node.roster().clone();
        roster.revoked.extend(new);
        roster.revoked.sort_unstable();
        node.propose_roster(&roster);
    }
}
