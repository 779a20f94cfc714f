//! How the leader of group 0 keeps the topics of all groups in the roster.
//!
//! The first shard of a layout is on this host, and hears of each binding before its client does.
//! It proposes all bindings to group 0, and then their changes. Such a proposal counts as committed
//! when a roster with its topics is.

use super::Node;
use crate::bindings::Bindings;
use crate::limits::MAJORITY_TICKS;
use ringway_shards::path::operations::among::Change;
use ringway_shards::storage::format::TOPICS_VERSION;
use ringway_shards::storage::replicated::sections;

/// What the leader knows of the bindings of the current layout.
#[derive(Debug, Default)]
pub struct Bound {
    /// `None` before the first proposal.
    bindings: Option<Bindings>,
    narrowed_at: u64,
    /// The last tick in which other changes of the roster were let go first.
    yielded_at: u64,
}

impl Node {
    /// Takes the proposals of the first shard, and changes the roster if the topics have changed.
    pub(super) fn store_topics(&mut self) {
        let Some(own) = self.layouts.sharers.first().filter(|_| self.is_split()) else { return };
        // A group that cannot commit a removal ends the layout within this time.
        let narrows = self.now > self.layouts.bound.narrowed_at + MAJORITY_TICKS;
        if !(own.has_waiting() || narrows) || !self.is_roster_settled() {
            return;
        }
        // A stream of new bindings could leave no tick with a settled roster.
        if std::mem::replace(&mut self.layouts.bound.yielded_at, self.now) != self.now {
            self.tend_roster();
            return self.store_topics();
        }
        let proposals = self.layouts.sharers[0].take_waiting();
        let (bound, split) = (&mut self.layouts.bound, self.roster.split.as_ref());
        for proposal in &proposals {
            let bindings = bound.bindings.get_or_insert_default();
            let all = sections(proposal).expect("a shard proposes whole sections");
            for (_, range) in all.into_iter().filter(|(_, range)| !range.is_empty()) {
                let change = Change::decode(&proposal[range]).expect("this process has encoded it");
                bindings.apply(change, &split.expect("it is split").groups);
            }
        }
        if narrows {
            bound.narrowed_at = self.now;
            bound.bindings.iter_mut().for_each(Bindings::narrow);
        }
        self.propose_topics();
        self.layouts.sharers[0].commit_with(proposals.len(), self.core.raft.pending_conf_index);
    }

    fn propose_topics(&mut self) {
        // A leader with an earlier format would let them become outdated.
        let is_upgraded = self.roster.format >= TOPICS_VERSION.into();
        let bindings = self.layouts.bound.bindings.as_ref().filter(|_| is_upgraded);
        let Some((bindings, layout)) = bindings.zip(self.known.layout.as_ref()) else { return };
        let all = (1..).zip(&layout.leads).map(|(group, lead)| match lead.host {
            0 => self.stored_topics(group),
            _ => bindings.topics(group),
        });
        let mut roster = self.roster.clone();
        roster.split.as_mut().expect("it is split").topics = all.collect();
        if roster != self.roster {
            self.propose_roster(&roster);
        }
    }

    /// Returns the topics of a group. They are complete if the roster is settled.
    pub(super) fn stored_topics(&self, group: u8) -> Vec<u8> {
        let split = self.roster.split.as_ref();
        split.and_then(|it| it.topics.get(usize::from(group - 1))).cloned().unwrap_or_default()
    }
}
