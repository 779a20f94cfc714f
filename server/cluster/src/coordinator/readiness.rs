//! Whether a host has got its data since its start.
//!
//! A tool that replaces one host after the other erases the next disk when this host is ready. So
//! that waits until all copies exist again which its predecessor had. A host stays ready while it
//! gets further groups later: otherwise one request of an operator could make all hosts unready.

use super::hosting::Hosting;
use super::moves::moves;
use crate::limits::REPLICAS_MIN;
use crate::node::Node;
use crate::roster::Member;
use ringway_proto::GroupMove;

#[derive(Debug)]
pub struct Readiness {
    /// Whether the host was no member at its start.
    is_new: bool,
    has_data: bool,
    /// The last tick in which it has looked at the moves, which takes longer than the rest.
    planned_at: Option<u64>,
}

impl Readiness {
    pub fn new(node: &Node) -> Self {
        Self { is_new: node.roster().cluster == 0, has_data: false, planned_at: None }
    }

    pub fn has_data(&self) -> bool {
        self.has_data
    }

    pub fn update(&mut self, node: &mut Node, hosting: &Hosting) {
        if node.host_report_mut().is_behind && node.is_up_to_date() {
            node.host_report_mut().is_behind = false;
        }
        self.has_data = self.has_data
            || node.is_up_to_date()
                && is_full_member(node)
                && hosting.have_caught_up(node)
                && self.planned_at.replace(node.now()) != Some(node.now())
                && !self.awaits_move(node);
    }

    fn awaits_move(&self, node: &Node) -> bool {
        let is_awaited = |it: &GroupMove| {
            let placement = node.roster().placement(it.group as u8);
            let copies = placement.replicas.iter().filter(|replica| replica.is_steady()).count();
            it.to.eq_ignore_ascii_case(&node.config().address)
                && (copies < REPLICAS_MIN || self.is_new && it.obstacle.is_empty())
        };
        !node.roster().placements().is_empty() && moves(node).iter().any(is_awaited)
    }
}

/// Returns true if this host votes, and the members that it replaces have left. They leave only
/// when their groups have other hosts.
fn is_full_member(node: &Node) -> bool {
    let roster = node.roster();
    let is_alone = |own: &Member| {
        roster.at(&own.address).len() == 1
            && own.replaces.iter().all(|id| roster.member(*id).is_none())
    };
    roster.member(node.id()).is_some_and(|own| own.is_voter && is_alone(own))
}
