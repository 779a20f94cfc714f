//! How the leader of group 0 keeps the topics of all groups in the roster.
//!
//! The first shard of a layout is on this host, and hears of each binding before its client does.
//! It proposes all bindings to group 0, and then their changes. Such a proposal counts as committed
//! when a roster with its topics is.

use super::survey::stored_topics;
use crate::bindings::Bindings;
use crate::limits::MAJORITY_TICKS;
use crate::node::Node;
use crate::wire::LayoutId;
use ringway_shards::path::operations::among::Change;
use ringway_shards::storage::replicated::sections;

/// What the leader knows of the bindings of the current layout.
#[derive(Debug, Default)]
pub struct Bound {
    layout: LayoutId,
    /// `None` before the first proposal.
    bindings: Option<Bindings>,
    narrowed_at: u64,
    /// The last tick in which other changes of the roster were let go first.
    yielded_at: u64,
}

impl Bound {
    /// Takes the proposals of the first shard, and changes the roster if the topics have changed.
    /// `tend_roster` begins the other changes that are due.
    pub fn store_topics(&mut self, node: &mut Node, tend_roster: impl FnOnce(&mut Node)) {
        let Some(own) = node.sharers().first().filter(|_| node.is_split()) else { return };
        if let Some(layout) = node.layout().map(|it| it.id()).filter(|id| *id != self.layout) {
            *self = Self { layout, ..Self::default() };
        }
        // A group that cannot commit a removal ends the layout within this time.
        let narrows = node.now() > self.narrowed_at + MAJORITY_TICKS;
        if !(own.has_waiting() || narrows) || !node.is_roster_settled() {
            return;
        }
        // A stream of new bindings could leave no tick with a settled roster.
        if std::mem::replace(&mut self.yielded_at, node.now()) != node.now() {
            tend_roster(node);
            if !node.is_roster_settled() {
                return;
            }
        }
        let proposals = node.own_sharer().take_waiting();
        let split = node.roster().split.as_ref();
        for proposal in &proposals {
            let bindings = self.bindings.get_or_insert_default();
            let all = sections(proposal).expect("a shard proposes whole sections");
            for (_, range) in all.into_iter().filter(|(_, range)| !range.is_empty()) {
                let change = Change::decode(&proposal[range]).expect("this process has encoded it");
                bindings.apply(change, &split.expect("it is split").groups);
            }
        }
        if narrows {
            self.narrowed_at = node.now();
            self.bindings.iter_mut().for_each(Bindings::narrow);
        }
        self.propose_topics(node);
        let index = node.roster_index();
        node.own_sharer().commit_with(proposals.len(), index);
    }

    fn propose_topics(&self, node: &mut Node) {
        let Some((bindings, layout)) = self.bindings.as_ref().zip(node.layout()) else { return };
        let all = (1..).zip(&layout.leads).map(|(group, lead)| match lead.host {
            0 => stored_topics(node, group),
            _ => bindings.topics(group),
        });
        let mut roster = node.roster().clone();
        roster.split.as_mut().expect("it is split").topics = all.collect();
        if roster != *node.roster() {
            node.propose_roster(&roster);
        }
    }
}
