//! How the leader of a further group [offers](crate::offers) its partitions.
//!
//! For the node, an offer is a layout that has only its own host. Its stores are offered again
//! only if they equal the log: the node has committed all their changes, and still leads that term.

use super::Node;
use super::standby::State;
use crate::checkpoint::Checkpoint;
use crate::entries::Payload;
use crate::roster::Member;
use crate::wire::{GroupReport, Layout, LayoutId};
use raft::eraftpb::Entry;
use std::sync::Arc;
use std::task::Waker;

impl Node {
    /// Keeps the standby in step, and makes an offer when that of the leader has the whole log.
    pub(crate) fn offer(&mut self, waker: &Waker) {
        self.judge_stores();
        let Some(index) = self.feed_standby() else { return };
        if self.may_lay_out(index) {
            let hosts = vec![self.as_host_of_layout(self.id())];
            self.begin_layout(Layout { index, hosts, ..Layout::default() });
        }
        self.begin_to_lead(index, waker);
    }

    /// Ends an offer whose last changes are committed, and gives up stores that may differ from
    /// the log.
    fn judge_stores(&mut self) {
        let (State::Lent(offer) | State::Kept(offer)) = self.standby.state else { return };
        let is_lent = self.standby.state == State::Lent(offer);
        let has_term = self.is_leader() && self.term() == offer.0;
        if !has_term || is_lent && self.led_layout() != Some(offer) {
            self.standby.use_up(self.now);
        } else if is_lent && self.leading.as_ref().is_some_and(|leading| leading.is_complete()) {
            self.standby.state = State::Kept(offer);
            self.end_layout(self.now);
            self.end_layout_if_due();
        }
    }

    /// Returns the checkpoint and all entries after it, with which simulations compare kept stores.
    pub fn whole_log(&self) -> (Option<Arc<Checkpoint>>, Vec<Payload>) {
        let log = self.log();
        (log.checkpoint.clone(), (log.base() + 1..=log.last()).map(|it| log.payload(it)).collect())
    }

    /// Lets the offer append no proposals during the pause with this number; 0 ends the pause.
    pub(crate) fn pause_offer(&mut self, pause: u64) {
        self.leading.iter_mut().for_each(|leading| leading.pause = pause);
    }

    /// Returns true while the standby has to stay as it was offered.
    pub(super) fn is_offering(&self) -> bool {
        self.config.group > 0 && self.leading.as_ref().is_some_and(|leading| !leading.is_used)
    }

    pub(super) fn note_taken(&mut self, offer: LayoutId) {
        self.standby.state = State::Lent(offer);
        match self.leading.as_mut().filter(|_| offer == self.known.begun) {
            Some(leading) => leading.is_used = true,
            // A later offer has meant the same stores, so the host has dropped it.
            None => self.end_layout(self.now),
        }
    }

    /// Has an offer confirmed that a layout uses, and appends the last changes of its shards.
    ///
    /// An offer may be that of a leader which was replaced long ago. Its queues would make the
    /// shards of other groups delete the parts of newer spread queues as lost.
    pub(crate) fn tend_offer(&mut self) {
        let Some(leading) = self.leading.as_mut().filter(|it| it.is_used) else { return };
        if leading.shards.iter().all(|shard| shard.has_ended()) {
            // No reply depends on these changes, and the next layout waits for them.
            leading.pause = 0;
            self.propose_remaining();
            self.append_proposals();
        } else if leading.confirming.is_none() {
            leading.confirming = Some(self.core.raft.raft_log.last_index() + 1);
            self.append(vec![Entry::default()]);
        }
    }

    /// Returns the state of this node, whose members have `followed` this version of the placement.
    pub(crate) fn group_report(&self, followed: u64) -> GroupReport {
        let layout = self.known.layout.as_ref().filter(|layout| !layout.is_ending);
        let leading = layout.and(self.leading.as_ref()).filter(|leading| !leading.has_ended);
        let confirming = leading.and_then(|leading| leading.confirming);
        let log = &self.core.raft.raft_log;
        let is_confirmed = confirming.is_some_and(|index| index <= log.committed);
        let is_drained = is_confirmed && log.committed == log.last_index();
        let pause = leading.filter(|_| is_drained).map_or(0, |leading| leading.pause);
        GroupReport {
            pause,
            end: if pause == 0 { 0 } else { log.committed },
            group: self.config.group.into(),
            term: self.core.raft.term,
            leader: self.leader().and_then(|id| self.roster.member(id)).map_or(0, Member::host),
            replica: self.id(),
            followed,
            is_unproven: self.is_leader() && !self.core.raft.commit_to_current_term(),
            offer: leading.map_or(0, |_| self.known.begun.1),
            is_used: leading.is_some_and(|leading| leading.is_used),
            is_confirmed,
            has_files: self.log().checkpoint.is_some(),
            is_ready: self.standby.is_ready() && self.core.raft.promotable(),
        }
    }
}
