//! Which hosts should lead no partitions, because they have failed.

use crate::limits::{DOUBT_TICKS, LAYOUT_TICKS, RETURN_TICKS};
use crate::node::Node;
use crate::wire::Leader;
use std::collections::BTreeMap;

/// What the leader knows of the health of the members.
#[derive(Debug, Default)]
pub struct Health {
    /// The tick before which a member that has failed gets no partitions.
    returns_at: BTreeMap<u64, u64>,
}

impl Health {
    /// Returns true if a member should get partitions.
    pub fn is_well(&self, node: &Node, id: u64) -> bool {
        node.may_lead(id) && !self.returns_at.contains_key(&id)
    }

    /// Forgets all failures, at the request of an operator.
    pub fn forgive(&mut self) {
        self.returns_at.clear();
    }

    /// Ends the layout if one of its hosts has failed.
    pub fn judge(&mut self, node: &mut Node) {
        let now = node.now();
        for voter in node.roster().voters().filter(|_| node.roster().is_balanced) {
            if !node.is_reachable(voter.id) || node.is_split() && !node.has_good_disk(voter.id) {
                self.returns_at.insert(voter.id, now + RETURN_TICKS);
            }
        }
        self.returns_at.retain(|_, at| *at > now);
        let is_silent = |at: Option<u64>| at.is_none_or(|at| now >= at + DOUBT_TICKS);
        node.doubt_layout(node.sharers().iter().any(|sharer| is_silent(sharer.heard_at)));
        let hosts = node.layout().into_iter().flat_map(|layout| &layout.hosts[1..]);
        let failed: Vec<_> = hosts.filter_map(|it| Some((it.id, fault_of(node, it)?))).collect();
        failed.into_iter().for_each(|(id, why)| self.lose(node, id, why));
    }

    /// Ends the layout if one of its hosts has said that it cannot continue.
    pub fn hear_complaints(&mut self, node: &mut Node) {
        if let Some(id) = node.take_lost() {
            self.lose(node, id, "it ends, or another host cannot reach it");
        }
    }

    /// Ends the layout, because it cannot continue with a host.
    fn lose(&mut self, node: &mut Node, id: u64, why: &str) {
        // While it ends, all hosts lose each other.
        if node.is_layout_lasting() {
            let address = node.address_of(id).cloned().unwrap_or_default();
            log::warn!("other hosts will lead the partitions of {address}: {why}");
            self.returns_at.insert(id, node.now() + RETURN_TICKS);
            node.end_layout(node.now());
        }
    }
}

fn fault_of(node: &Node, host: &Leader) -> Option<&'static str> {
    let sharer = node.sharers().iter().find(|sharer| sharer.id == host.id)?;
    let heard_at = sharer.heard_at.unwrap_or(sharer.asked_at + LAYOUT_TICKS);
    let is_silent = node.now() >= heard_at + LAYOUT_TICKS;
    if is_silent || !node.is_reachable(host.id) || node.run_of(host.id) != host.run {
        return Some("it does not answer");
    }
    // The groups of a split cluster leave such a host by themselves, if another one is better.
    let is_unfit = !node.may_lead(host.id) && !node.is_split();
    is_unfit.then_some("it leaves, or its disk is full or stalled")
}
