//! How the leader makes entries of the proposals of all hosts that lead partitions.
//!
//! It only accepts those of the current layout, and each one once and in order. So the entries of a
//! partition always continue the state from which its leader began.

use super::Node;
use crate::wire::{self, Body, Receipt, Share};
use bytes::Bytes;
use std::collections::VecDeque;

/// A host of the current layout, as the leader sees it.
#[derive(Debug, Default)]
pub struct Sharer {
    pub id: u64,
    /// When the layout began.
    pub asked_at: u64,
    /// When it last sent something; `None` until it has begun to lead.
    pub heard_at: Option<u64>,
    /// Whether its shards may still owe replies.
    pub is_answering: bool,
    /// Whether they are ready for the end of the layout.
    pub has_parted: bool,
    /// Its proposals that are no entries yet, and the indices of those that are not committed.
    waiting: VecDeque<Bytes>,
    appended: VecDeque<u64>,
    received: u64,
    committed: u64,
}

impl Sharer {
    pub fn new(id: u64, asked_at: u64) -> Self {
        Self { id, asked_at, ..Self::default() }
    }

    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Takes proposals that do not become entries. [`Sharer::commit_with`] has to follow.
    pub fn take_waiting(&mut self) -> VecDeque<Bytes> {
        std::mem::take(&mut self.waiting)
    }

    /// Lets so many proposals count as committed when the entry with this index is.
    pub fn commit_with(&mut self, proposals: usize, index: u64) {
        self.appended.extend(std::iter::repeat_n(index, proposals));
    }
}

impl Node {
    /// Returns the hosts of the layout if this node leads, beginning with its own.
    pub(crate) fn sharers(&self) -> &[Sharer] {
        &self.layouts.sharers
    }

    /// Returns the first of them.
    pub(crate) fn own_sharer(&mut self) -> &mut Sharer {
        &mut self.layouts.sharers[0]
    }

    /// Takes the id of a host with which one of them cannot continue.
    pub(crate) fn take_lost(&mut self) -> Option<u64> {
        self.layouts.lost.take()
    }

    pub(super) fn receive_share(&mut self, from: u64, share: Share) {
        let is_current = self.known.layout.iter().any(|it| it.id() == (share.term, share.number));
        let sharer = self.layouts.sharers.iter_mut().find(|it| it.id == from && is_current);
        let Some(sharer) = sharer else { return };
        (sharer.heard_at, sharer.is_answering) = (Some(self.now), share.is_answering);
        sharer.has_parted |= share.has_parted;
        if let Some(sections) = share.sections.filter(|_| share.before == sharer.received) {
            sharer.waiting.push_back(sections);
            sharer.received += 1;
        }
        if share.lost != 0 {
            let lost = if share.lost == self.id() { from } else { share.lost };
            self.layouts.lost.get_or_insert(lost);
        }
    }

    /// Returns true if all hosts of the layout have begun to lead.
    pub(crate) fn have_all_begun(&self) -> bool {
        self.layouts.sharers.iter().all(|sharer| sharer.heard_at.is_some())
    }

    /// Appends waiting proposals to the log. The hosts take turns.
    pub(super) fn append_proposals(&mut self) {
        // Group 0 then gets only bindings, which the coordinator takes.
        if self.is_split() {
            return;
        }
        let (first, term) = (self.core.raft.raft_log.last_index() + 1, self.core.raft.term);
        let pauses = self.leading.as_ref().is_some_and(|leading| leading.pause != 0);
        let mut room = self.log().files.room(self.config.archive.budget());
        let mut has_more = self.have_all_begun() && !pauses;
        let mut entries = Vec::new();
        while room > 0 && std::mem::take(&mut has_more) {
            for sharer in &mut self.layouts.sharers {
                let Some(sections) = sharer.waiting.pop_front() else { continue };
                (room, has_more) = (room.saturating_sub(sections.len()), true);
                let index = first + entries.len() as u64;
                sharer.appended.push_back(index);
                entries.push(wire::entry(index, term, sections, Bytes::new()));
            }
        }
        if !entries.is_empty() {
            self.append(entries);
        }
    }

    /// Tells each host how far its proposals are: `always`, or if more of them are committed.
    pub(super) fn send_receipts(&mut self, always: bool) {
        let Some((term, number)) = self.known.layout.as_ref().map(|it| it.id()) else { return };
        let last = self.core.raft.raft_log.committed;
        for place in 0..self.layouts.sharers.len() {
            let Sharer { id, appended, received, committed, .. } = &mut self.layouts.sharers[place];
            let more = appended.partition_point(|index| *index <= last);
            *committed += appended.drain(..more).len() as u64;
            let (id, receipt) =
                (*id, Receipt { term, number, received: *received, committed: *committed });
            if id == self.id() {
                self.receive_receipt(receipt);
            } else if always || more > 0 {
                self.send(id, Body::Receipt(receipt));
            }
        }
    }
}
