//! The rings between two shards, as one of the shards uses them, and the batches that it is
//! filling.

use super::Handoff;
use crate::limits::HANDOFF_SLOTS;
use crate::stats::ShardStats;
use rtrb::{Consumer, Producer};
use std::collections::VecDeque;
use std::task::Waker;

/// The two ends that one shard has of the rings to and from another shard.
#[derive(Debug)]
pub(super) struct Link<S> {
    pub(super) to: Producer<Handoff<S>>,
    pub(super) from: Consumer<Handoff<S>>,
    /// Requests for the next batch.
    pub(super) requests: Vec<u8>,
    /// Replies for the next batch.
    pub(super) replies: Vec<u8>,
    /// The journal position that the replies depend on.
    pub(super) replies_position: u64,
    /// The batch of replies that leaves next, when this journal position is committed. Later
    /// replies form the next batch. Otherwise steady requests would delay them all, since each
    /// change needs a later position.
    committing: (Vec<u8>, u64),
    /// Everything else to send. It follows the batches.
    pub(super) signals: VecDeque<Handoff<S>>,
    /// The number of buffers received, minus the number sent.
    pub(super) surplus: isize,
    /// Whether anything was pushed since the last decision whether to wake the other shard.
    pub(super) pushed: bool,
    /// Wakes the task that empties the ring, if the other shard is on another host.
    pub(super) remote: Option<Waker>,
}

/// The surplus of buffers from another shard at which none is returned yet: two batches are being
/// filled, and one waits for a commit.
pub(super) const SURPLUS_MAX: isize = 3;

impl<S> Link<S> {
    pub(super) fn new(to: Producer<Handoff<S>>, from: Consumer<Handoff<S>>) -> Self {
        let (requests, replies) = (Vec::new(), Vec::new());
        let signals = VecDeque::new();
        Self {
            to,
            from,
            requests,
            replies,
            replies_position: 0,
            committing: Default::default(),
            signals,
            surplus: 0,
            pushed: false,
            remote: None,
        }
    }

    pub(super) fn push(&mut self, handoff: Handoff<S>) -> Result<(), Handoff<S>> {
        let buffers = isize::from(matches!(handoff, Handoff::Requests(_) | Handoff::Replies(_)));
        match self.to.push(handoff) {
            Ok(()) => {
                self.surplus -= buffers;
                self.pushed = true;
                Ok(())
            }
            // A shard that has ended receives no more batches, so this one is dropped.
            Err(rtrb::PushError::Full(_)) if self.to.is_abandoned() => Ok(()),
            Err(rtrb::PushError::Full(handoff)) => Err(handoff),
        }
    }

    /// Sends the batch of requests. Returns false if the ring is full.
    pub(super) fn push_requests(&mut self, stats: &ShardStats) -> bool {
        if self.requests.is_empty() {
            return true;
        }
        let batch = Handoff::Requests(std::mem::take(&mut self.requests));
        match self.push(batch) {
            Ok(()) => {
                stats.handoffs_out.add(1);
                true
            }
            Err(Handoff::Requests(batch)) => {
                self.requests = batch;
                false
            }
            Err(_) => unreachable!("a ring returns what it refused"),
        }
    }

    /// Returns the journal position for which the replies wait, if they do.
    pub(super) fn waits_for(&self, committed: u64) -> Option<u64> {
        let (batch, position) = &self.committing;
        (!batch.is_empty() && *position > committed).then_some(*position)
    }

    /// Sends the replies whose changes are committed. Returns false if the ring is full.
    pub(super) fn push_replies(&mut self, committed: u64, stats: &ShardStats) -> bool {
        loop {
            if self.committing.0.is_empty() {
                let position = std::mem::take(&mut self.replies_position);
                self.committing = (std::mem::take(&mut self.replies), position);
            }
            if self.committing.0.is_empty() || self.waits_for(committed).is_some() {
                return true;
            }
            let batch = Handoff::Replies(std::mem::take(&mut self.committing.0));
            match self.push(batch) {
                Ok(()) => stats.handoffs_out.add(1),
                Err(Handoff::Replies(batch)) => {
                    self.committing.0 = batch;
                    return false;
                }
                Err(_) => unreachable!("a ring returns what it refused"),
            }
        }
    }

    /// Returns surplus buffers to the other shard. If one batch answers several others, their
    /// buffers gather here, and the other shard would have to allocate new ones. Buffers are only
    /// sent while half of the ring is free, and they do not wake the other shard.
    pub(super) fn return_surplus(&mut self, spare: &mut Vec<Vec<u8>>) {
        while self.surplus > SURPLUS_MAX && self.to.slots() > HANDOFF_SLOTS / 2 {
            let Some(buffer) = spare.pop() else { break };
            self.surplus -= 1;
            self.to.push(Handoff::Buffer(buffer)).expect("half of the slots are free");
        }
    }
}
