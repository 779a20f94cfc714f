//! A host's part in a layout: its shards lead some partitions, or all, and propose their changes.
//!
//! The leader of the log treats its own shards like those of other hosts, without the network. A
//! host numbers its proposals, and repeats those that the leader does not confirm. When the layout
//! is over, the shards are deposed. Only a further group [completes](super::offering) their last
//! proposals then.

use super::standby::State;
use super::{Node, Order};
use crate::limits::{ANSWER_TICKS, LAYOUT_TICKS, PROPOSALS_IN_FLIGHT_MAX};
use crate::offers::Offer;
use crate::wire::{Body, Layout, LayoutId, Receipt, Share};
use ringway_shards::replication::{self, Proposal, Proposals, Proposer};
use std::collections::VecDeque;
use std::task::Waker;

/// What a host knows of the layouts of the current term.
#[derive(Debug, Default)]
pub struct Known {
    /// The newest one, unless it is over.
    pub layout: Option<Layout>,
    newest: LayoutId,
    /// The last one in which this host has led. It must not begin twice.
    pub begun: LayoutId,
    /// The last one whose shards have parted with their clients.
    parted: LayoutId,
    /// When the leader last sent one, or when the term began.
    heard_at: u64,
}

/// The shards that lead.
#[derive(Debug)]
pub struct Leading {
    pub shards: Vec<Proposals>,
    /// The proposals that are not committed, with their shards.
    sent: VecDeque<(usize, Proposal)>,
    receipt: Receipt,
    /// When the leader last had all proposals or got another one.
    confirmed_at: u64,
    /// The host with which the layout cannot continue, or 0.
    lost: u64,
    /// In a further group: whether a layout of group 0 has used the offer, and the index of the
    /// entry that was appended after that.
    pub is_used: bool,
    pub confirming: Option<u64>,
    /// The number of the pause in which it appends no proposals, or 0.
    pub pause: u64,
    /// Whether the shards have ended, and the node has taken all their proposals.
    pub has_ended: bool,
}

impl Leading {
    /// Returns true if the shards have ended, and all their changes are committed.
    pub fn is_complete(&self) -> bool {
        self.has_ended && self.sent.is_empty()
    }
}

impl Node {
    /// Returns the newest layout, unless it is over.
    pub(crate) fn layout(&self) -> Option<&Layout> {
        self.known.layout.as_ref()
    }

    /// Returns the layout that the shards of this host have begun, until they are deposed.
    pub(crate) fn led_layout(&self) -> Option<LayoutId> {
        self.leading.as_ref().map(|_| self.known.begun)
    }

    /// Notes that the shards of this host have lost their connection to those of another one.
    pub(crate) fn lost(&mut self, layout: LayoutId, id: u64) {
        if let Some(leading) = self.leading.as_mut().filter(|it| it.lost == 0)
            && layout == self.known.begun
        {
            leading.lost = id;
            self.share(0, None);
        }
    }

    /// Lets the other hosts of the layout continue without this one.
    pub(super) fn leave_layout(&mut self) {
        if !self.is_leader() {
            self.lost(self.known.begun, self.id());
        }
    }

    /// Tells the leader as soon as the shards are ready for the end of their layout.
    pub(crate) fn tell_of_parting(&mut self) {
        let have_parted = |leading: &Leading| leading.shards.iter().all(Proposals::has_parted);
        if self.known.parted != self.known.begun && self.leading.as_ref().is_some_and(have_parted) {
            self.known.parted = self.known.begun;
            self.share(0, None);
        }
    }

    pub(super) fn receive_layout(&mut self, layout: Layout) {
        self.check_layout();
        if layout.term == self.core.raft.term && layout.id() >= self.known.newest {
            (self.known.newest, self.known.heard_at) = (layout.id(), self.now);
            // An earlier message about a layout that is over may still arrive.
            self.known.newest.1 += u64::from(layout.is_over);
            self.known.layout = Some(layout).filter(|layout| !layout.is_over);
            self.check_layout();
            // This goes with the answer to the heartbeat, so the leader wakes once for both.
            self.is_split().then(|| self.share(0, None));
        }
    }

    /// Forgets a layout that is over, and tells the shards what the current one asks of them.
    pub(crate) fn check_layout(&mut self) {
        let (term, id) = (self.core.raft.term, self.id());
        if self.known.newest.0 != term {
            (self.known.layout, self.known.newest, self.known.heard_at) =
                (None, (term, 0), self.now);
            self.layouts.forget();
        }
        // After it has stepped down, the entries with its indices may be those of another leader.
        let has_led =
            self.known.layout.iter().any(|it| it.hosts.first().is_none_or(|it| it.id == id));
        let is_silent = self.now - self.known.heard_at > LAYOUT_TICKS;
        if !self.is_leader() {
            self.layouts.forget();
            self.known.layout.take_if(|_| has_led || is_silent || self.excluded.is_some());
        }
        match (&self.leading, self.known.layout.as_ref().filter(|it| it.id() == self.known.begun)) {
            (None, _) => {}
            (Some(leading), Some(layout)) => leading.shards.iter().for_each(|shard| {
                shard.set_state_bytes_max(layout.state_bytes_max.unwrap_or(u64::MAX));
                shard.set_full(layout.is_full);
                shard.set_format(self.roster.format);
                if layout.is_ending {
                    shard.stop();
                }
            }),
            (Some(_), None) => {
                self.leading = None;
                // A host that ends must not begin to pass clients on.
                self.output.orders.extend(self.stopped_at.is_none().then_some(Order::Depose));
            }
        }
    }

    /// Returns the index of this host in the layout, if it leads partitions or is about to.
    pub(crate) fn place(&self) -> Option<usize> {
        let is_open = |it: &&Layout| self.leading.is_some() || it.id() > self.known.begun;
        let hosts = &self.known.layout.as_ref().filter(is_open)?.hosts;
        hosts.iter().position(|host| (host.id, host.run) == (self.id(), self.config.run))
    }

    /// Returns true if the leader may soon ask this host to lead partitions.
    pub(crate) fn expects_layout(&self) -> bool {
        let is_early = self.now - self.known.heard_at <= LAYOUT_TICKS;
        (self.roster.is_balanced || self.is_split()) && self.known.layout.is_none() && is_early
    }

    /// Lets the standby lead, if the layout asks for that and it has the entries up to its start.
    /// Later ones have no changes, since the leader appends none before all hosts have begun.
    pub(crate) fn begin_to_lead(&mut self, index: u64, waker: &Waker) {
        let fits = |it: &&Layout| it.index <= index && it.leads.is_empty();
        let Some(layout) = self.known.layout.as_ref().filter(fits).cloned() else { return };
        let Some((place, proposers)) = self.connect_shards(&layout, waker) else { return };
        self.output.orders.push(if self.config.group == 0 {
            self.standby.use_up(self.now);
            Order::Lead(layout, place, proposers)
        } else {
            let after = if let State::Kept(id) = self.standby.state { Some(id) } else { None };
            let archive = self.config.archive.clone();
            Order::Offer(Offer { id: layout.id(), after, proposers, archive })
        });
        self.report_now();
    }

    /// Begins the known layout, if this host has a place in it. Returns that place, and a proposer
    /// for each shard.
    pub(crate) fn connect_shards(
        &mut self,
        layout: &Layout,
        waker: &Waker,
    ) -> Option<(usize, Vec<Proposer>)> {
        let place = self.place().filter(|_| !layout.is_ending)?;
        if !layout.leads.is_empty() {
            let groups = Vec::from_iter(layout.groups_of(place).map(|(group, _)| group));
            log::warn!("this host leads the Raft groups {groups:?}");
        } else if layout.hosts.len() > 1 {
            let partitions = layout.partitions_of(self.id(), self.roster.partitions);
            log::warn!("this host leads the partitions {partitions:?}");
        }
        let connect = |_| replication::connect(waker.clone());
        let (proposers, shards): (_, Vec<_>) = (0..self.config.shards).map(connect).unzip();
        shards.iter().for_each(|shard| shard.set_format(self.roster.format));
        self.leading = Some(Leading {
            shards,
            sent: VecDeque::new(),
            receipt: Receipt { term: layout.term, number: layout.number, ..Receipt::default() },
            confirmed_at: self.now,
            lost: 0,
            is_used: false,
            confirming: None,
            pause: 0,
            has_ended: false,
        });
        self.known.begun = layout.id();
        self.share(0, None);
        Some((place, proposers))
    }

    /// Passes the proposals of the shards on to the leader.
    pub(super) fn propose(&mut self) {
        let most = if self.is_leader() { usize::MAX } else { PROPOSALS_IN_FLIGHT_MAX };
        let Some(Leading { shards, sent, .. }) = &mut self.leading else { return };
        let (first, mut has_more) = (sent.len(), true);
        // The shards take turns, so that none has to wait for all proposals of another.
        while sent.len() < most && std::mem::take(&mut has_more) {
            for (shard, proposals) in shards.iter_mut().enumerate() {
                has_more |= proposals.take().map(|it| sent.push_back((shard, it))).is_some();
            }
        }
        self.share_from(first);
    }

    /// Like [`Node::propose`], after all shards have ended.
    pub(super) fn propose_remaining(&mut self) {
        let Some(Leading { shards, sent, has_ended, .. }) = &mut self.leading else { return };
        let first = sent.len();
        for (shard, proposals) in shards.iter_mut().enumerate() {
            sent.extend(std::iter::from_fn(|| Some((shard, proposals.take_remaining()?))));
        }
        *has_ended = true;
        self.share_from(first);
    }

    /// Lets the replies leave whose changes are committed.
    pub(super) fn receive_receipt(&mut self, new: Receipt) {
        let Some(Leading { shards, sent, receipt, confirmed_at, .. }) = &mut self.leading else {
            return;
        };
        if (new.term, new.number) != self.known.begun {
            return;
        }
        if new.received > receipt.received {
            (receipt.received, *confirmed_at) = (new.received, self.now);
        }
        while receipt.committed < new.committed
            && let Some((shard, proposal)) = sent.pop_front()
        {
            receipt.committed += 1;
            shards[shard].commit(proposal.position);
        }
    }

    /// Tells the leader that this host still leads, and repeats proposals that seem to be lost.
    pub(super) fn remind_leader(&mut self) {
        if self.is_split() && !self.is_leader() {
            return;
        }
        let Some(Leading { sent, receipt, confirmed_at, .. }) = &mut self.leading else { return };
        let confirmed = (receipt.received - receipt.committed) as usize;
        if confirmed == sent.len() || self.now - *confirmed_at >= ANSWER_TICKS {
            *confirmed_at = self.now;
            self.share_from(confirmed);
        }
        self.share(0, None);
    }

    fn share_from(&mut self, first: usize) {
        for place in first.. {
            let Some(Leading { sent, receipt, .. }) = &self.leading else { return };
            let Some((_, proposal)) = sent.get(place) else { return };
            self.share(receipt.committed + place as u64, Some(proposal.sections.clone()));
        }
    }

    fn share(&mut self, before: u64, sections: Option<bytes::Bytes>) {
        let (Some(leading), Some(layout)) = (&self.leading, &self.known.layout) else { return };
        let ((term, number), lost, to) = (layout.id(), leading.lost, layout.hosts[0].id);
        let is_answering = leading.shards.iter().any(Proposals::is_answering);
        let has_parted = self.known.parted == layout.id();
        let share = Share { term, number, before, sections, lost, is_answering, has_parted };
        if to == self.id() {
            self.receive_share(to, share)
        } else {
            self.send(to, Body::Share(share))
        }
    }
}
