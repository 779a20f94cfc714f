//! How the leader of a cluster that is not split chooses the hosts that lead the partitions.
//!
//! Without `ringway cluster balance`, the leader is the only host of its layouts.

use super::health::Health;
use crate::limits::PARTING_TICKS;
use crate::node::Node;
use crate::wire::{Layout, Leader, Report};
use ringway_protocol::limits::SHARDS_MAX;
use std::borrow::Cow;

#[derive(Debug, Default)]
pub struct Balancing {
    /// Since when the next layout waits for a member.
    waits_since: Option<u64>,
}

impl Balancing {
    /// Begins a layout if there is none, and the standby has the whole log with this entry.
    pub fn lay_out(&mut self, node: &mut Node, health: &Health, index: u64) {
        if !node.may_lay_out(index) {
            return;
        }
        // A host that has just failed still counts as reachable, but does not get the last entry.
        let hosts = choose(node, health, |id| node.copied_by(id) >= index);
        let is_early = node.now() < *self.waits_since.get_or_insert(node.now()) + PARTING_TICKS;
        if is_early && hosts.len() < choose(node, health, |_| true).len() {
            return;
        }
        if hosts.len() > 1 {
            node.ping();
        }
        self.waits_since = None;
        node.begin_layout(Layout { index, hosts, ..Layout::default() });
    }
}

/// Returns true if a new layout would be better than the current one.
pub fn could_be_better(node: &Node, health: &Health) -> bool {
    let (sharers, is_ready) = (node.sharers(), node.standby_readiness());
    if sharers.iter().skip(1).any(|sharer| !health.is_well(node, sharer.id)) {
        return true;
    }
    if !node.roster().is_balanced {
        // A new layout also uses up a standby that is not needed any more.
        return is_ready.unwrap_or(sharers.len() > 1);
    }
    let next = choose(node, health, |id| node.has_caught_up(id));
    let all_stay = sharers.iter().all(|sharer| next.iter().any(|host| host.id == sharer.id));
    is_ready == Some(true) && next.len() > sharers.len() && all_stay
}

/// Returns this host, and the members that can lead beside it and have a property.
fn choose(node: &Node, health: &Health, fits: impl Fn(u64) -> bool) -> Vec<Leader> {
    let members = node.roster().members.iter().filter(|_| node.roster().is_balanced);
    let is_fit = |id: &u64| node.report_of(*id).is_ready && health.is_well(node, *id) && fits(*id);
    hosts_together(node, members.map(|member| member.id).filter(is_fit))
}

/// Returns this host, and those of some members that can form a plane with all earlier ones.
pub fn hosts_together(node: &Node, members: impl Iterator<Item = u64>) -> Vec<Leader> {
    let mut chosen = vec![(node.id(), node.report_of(node.id()))];
    for id in members.filter(|id| *id != node.id()) {
        let report = node.report_of(id);
        let gets_on = |(other, its): &(u64, Cow<'_, Report>)| {
            // During an upgrade, a group may be stored only by hosts of the other version.
            let is_alike = its.handoffs == report.handoffs
                && (its.version == report.version || !node.roster().placements().is_empty());
            is_alike && its.hears.contains(&id) && report.hears.contains(other)
        };
        let shards = chosen.iter().map(|(_, it)| it).chain([&report]).map(|it| it.shards.len());
        let has_room =
            shards.sum::<usize>() <= SHARDS_MAX && chosen.len() < node.roster().partitions as usize;
        if has_room && chosen.iter().all(gets_on) {
            chosen.push((id, report));
        }
    }
    chosen.into_iter().map(|(id, _)| node.as_host_of_layout(id)).collect()
}
