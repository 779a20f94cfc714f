//! Limits how fast the leader of a further group sends the backlog to a new replica.
//!
//! New entries add their bytes to the credit, so the replica catches up under any load.

use super::Node;
use crate::limits::TICK;
use crate::wire::{Body, Holding, Raft};
use raft::eraftpb::Message;
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub struct Pace {
    /// The bytes that may be sent now.
    credit: i64,
    /// Appends that wait for credit: no more than Raft's core lets be in flight.
    pub waiting: VecDeque<Message>,
    /// The new replica, and the bytes that it has got.
    pub sent: (u64, u64),
}

impl Pace {
    pub fn has_credit(&self) -> bool {
        self.credit > 0
    }

    pub fn earn(&mut self, bytes: usize) {
        self.credit += bytes as i64;
    }

    pub fn spend(&mut self, to: u64, bytes: usize) {
        self.credit -= bytes as i64;
        self.sent = (to, bytes as u64 + if self.sent.0 == to { self.sent.1 } else { 0 });
    }
}

impl Node {
    /// Returns true if a member is a new replica.
    pub(super) fn is_paced(&self, id: u64) -> bool {
        self.config.group > 0 && self.roster.member(id).is_some_and(|member| !member.is_voter)
    }

    pub(super) fn refill_pace(&mut self) {
        let bytes = (self.guidance.move_rate / (1_000 / TICK.as_millis() as u64)) as i64;
        self.pace.credit = self.pace.credit.saturating_add(bytes).min(bytes);
    }

    /// Sends the appends for which there is credit.
    pub(super) fn release_paced(&mut self) {
        while let Some(to) = self.pace.waiting.front().map(|message| message.to)
            && (self.pace.has_credit() || !self.is_paced(to) || !self.is_leader())
            && let Some(message) = self.pace.waiting.pop_front()
        {
            self.pace.spend(to, message.entries.iter().map(|entry| entry.data.len()).sum());
            Raft::of(message).into_iter().for_each(|message| self.send(to, Body::Raft(message)));
        }
    }

    /// Returns what a new replica needs, and how much of it this node has sent to one.
    pub(crate) fn holding(&self) -> Holding {
        let (archive, (to, sent_bytes)) = (&self.config.archive, self.pace.sent);
        Holding {
            group: self.config.group.into(),
            bytes: archive.retained_bytes() + archive.checkpoint().bytes() + self.log().bytes(),
            sent_bytes: if self.is_leader() && self.is_paced(to) { sent_bytes } else { 0 },
            last_term: self.core.raft.raft_log.last_term(),
            last_index: self.log().last(),
        }
    }
}
