//! Keeps a standby in step with the log: shards that apply all committed entries.
//!
//! They become the shards that lead when a layout begins. These change their queues before the
//! change is committed, so they cannot go back. Each layout therefore uses up a standby, and the
//! next one begins with the checkpoint. In a balanced cluster that happens while they lead, so
//! that the host is ready when another one fails.
//!
//! The leader of a further group needs no new standby, because it [keeps](crate::offers) its stores
//! from one layout to the next.

use super::{Node, Order};
use crate::limits::{CHECKPOINTS_PER_RESTORE, PIECE_BYTES, RESTORE_PAUSE_TICKS, RETURN_TICKS};
use crate::wire::LayoutId;

#[derive(Debug, Default)]
pub struct Standby {
    pub state: State,
    /// The number of the last order, and of the last one that is done.
    ordered: u64,
    applied: u64,
    /// Counts checkpoints from a random number on, so that hosts seldom restore at the same time.
    checkpoints: u64,
    /// The tick before which no restore begins, unless clients wait for it.
    rests_until: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum State {
    /// There are no such shards, or they have to be replaced.
    #[default]
    Missing,
    /// They could not be started beside the shards that lead. The node tries again now and then.
    Failed,
    /// They were given the entries up to `index`, and get more from the tick `due` on. They are
    /// ready after they have first got all that was committed.
    Following { index: u64, due: u64, is_ready: bool },
    /// A layout has taken the stores with this offer, and they may be ahead of the log.
    Lent(LayoutId),
    /// That layout has ended, and all changes of the stores are committed.
    Kept(LayoutId),
}

impl Standby {
    pub fn new(random: u64) -> Self {
        Self { checkpoints: random % CHECKPOINTS_PER_RESTORE, ..Self::default() }
    }

    /// Notes that the log now begins after the index `base`.
    pub fn note_checkpoint(&mut self, base: u64) {
        self.checkpoints += 1;
        let is_due = self.checkpoints.is_multiple_of(CHECKPOINTS_PER_RESTORE);
        if matches!(self.state, State::Following { index, .. } if index < base || is_due) {
            self.state = State::Missing;
        }
    }

    pub fn applied(&mut self, order: u64) {
        self.applied = order;
    }

    pub fn failed(&mut self, order: u64) {
        (self.applied, self.state) = (order, State::Failed);
    }

    pub fn tick(&mut self, now: u64) {
        if self.state == State::Failed && now.is_multiple_of(RETURN_TICKS) {
            self.state = State::Missing;
        }
    }

    pub fn is_ready(&self) -> bool {
        matches!(
            self.state,
            State::Following { is_ready: true, .. } | State::Lent(_) | State::Kept(_)
        )
    }

    /// Returns the index of the last entry that it has got, if it follows the log.
    pub fn followed(&self) -> Option<u64> {
        if let State::Following { index, .. } = self.state { Some(index) } else { None }
    }

    /// Returns true if it needs no entry of a log with this last index.
    pub fn is_idle(&self, last: u64) -> bool {
        match self.state {
            State::Following { index, .. } => index == last,
            state => matches!(state, State::Lent(_)),
        }
    }

    /// Notes that a layout has used up the stores.
    pub fn use_up(&mut self, now: u64) {
        (self.state, self.rests_until) = (State::Missing, now + RESTORE_PAUSE_TICKS);
    }

    fn next_order(&mut self) -> u64 {
        self.ordered += 1;
        self.ordered
    }
}

impl Node {
    /// Gives the standby its next order, unless it is busy. Returns the index of its last entry if
    /// it has all committed ones, and a layout may be waiting for it.
    pub(crate) fn feed_standby(&mut self) -> Option<u64> {
        let (is_busy, leads) =
            (self.standby.applied < self.standby.ordered, self.leading.is_some());
        let (was_ready, mut awaited) = (self.standby.is_ready(), None);
        let is_urgent = !leads && (self.config.group == 0 || self.is_leader());
        match self.standby.state {
            _ if is_busy || self.stopped_at.is_some() || self.is_offering() => {}
            State::Following { index, due, is_ready } => {
                awaited = self.follow(index, due, is_ready)
            }
            State::Lent(_) => {}
            // Only this node has added entries since, and those have no changes.
            State::Kept(_) => awaited = Some(self.core.raft.raft_log.applied),
            State::Missing if self.now < self.standby.rests_until && !is_urgent => {}
            State::Missing if self.roster.is_balanced || self.config.group > 0 => self.restore(),
            _ if leads => {}
            _ => self.restore(),
        }
        if self.standby.is_ready() != was_ready && self.roster.is_balanced {
            self.report_now();
        }
        self.evict();
        awaited
    }

    /// Takes the place of [`Node::feed_standby`] when other groups have the queues.
    pub(crate) fn drop_standby(&mut self) {
        self.standby.state = State::Missing;
        self.evict();
    }

    /// Returns whether the standby is ready, or `None` if there is none.
    pub(crate) fn standby_readiness(&self) -> Option<bool> {
        matches!(self.standby.state, State::Following { .. }).then(|| self.standby.is_ready())
    }

    fn evict(&mut self) {
        let unneeded = self.unneeded();
        self.core.mut_store().evict(unneeded, self.config.archive.budget());
    }

    /// Returns the index up to which neither the standby nor a follower needs entries.
    pub(super) fn unneeded(&self) -> u64 {
        self.standby.followed().unwrap_or(u64::MAX).min(self.copied_by_all())
    }

    fn restore(&mut self) {
        let Some(checkpoint) = self.log().checkpoint.clone() else { return };
        self.standby.state = State::Following { index: checkpoint.index, due: 0, is_ready: false };
        self.output.orders.push(Order::Restore(self.standby.next_order(), checkpoint));
    }

    fn follow(&mut self, mut index: u64, due: u64, was_ready: bool) -> Option<u64> {
        let committed = self.core.raft.raft_log.applied;
        let is_awaited = self.leading.is_none() && (self.is_leader() || self.place().is_some());
        if index < committed && (due <= self.now || is_awaited || self.log().has_cached_piece()) {
            let (mut entries, mut bytes) = (Vec::new(), 0);
            while index < committed && bytes < PIECE_BYTES {
                index += 1;
                let entry = self.log().payload(index);
                bytes += entry.bytes();
                entries.push(entry);
            }
            // A few entries wait for the next tick, which saves waking the shards for each.
            let due = self.now + u64::from(index == committed);
            let is_ready = was_ready || index == committed;
            self.standby.state = State::Following { index, due, is_ready };
            self.output.orders.push(Order::Apply(self.standby.next_order(), entries));
            return None;
        }
        self.standby.state = State::Following { index, due, is_ready: true };
        is_awaited.then_some(index)
    }
}
