//! Lets a further group save heartbeats, reports and wake-ups while it has nothing to do.
//!
//! The clocks of its nodes then run slower. That delays no election, because group 0 watches the
//! hosts meanwhile, and wakes the groups as soon as it doubts one of them. A follower that is awake
//! would ask for votes, so the leader asks all of them first, and each tells it when it wakes up.

use super::Node;
use crate::jobs::Job;
use crate::limits::{DOZING_TICKS, SETTLING_TICKS, TICKS_BEFORE_DOZING, UPKEEP_TICKS};
use crate::wire::{Body, Raft};
use raft::eraftpb::{Message, MessageType};
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub struct Doze {
    /// The last tick at which the node had work, and the last index of its log then.
    busy_at: u64,
    last: u64,
    /// Whether the last message of the leader has asked this follower to doze.
    is_asked: bool,
    /// The followers that have agreed. A follower only knows that of itself.
    agreed: BTreeSet<u64>,
    /// The real ticks since all of them did.
    ticks: u64,
}

impl Node {
    /// Returns after how many ticks the node has work at the latest, unless an event arrives. The
    /// ticks in between may be made up then.
    pub fn ticks_to_sleep(&self) -> u64 {
        let every = if self.doze.ticks < SETTLING_TICKS { UPKEEP_TICKS } else { DOZING_TICKS };
        if self.is_dozing() { every - self.doze.ticks % every } else { 1 }
    }

    /// Returns true if the clock of the node stands still in this tick.
    pub(super) fn skips_tick(&mut self) -> bool {
        if !self.is_dozing() {
            return false;
        }
        self.doze.ticks += 1;
        let (ticks, is_settled) = (self.doze.ticks, self.doze.ticks > SETTLING_TICKS);
        let every = if is_settled { UPKEEP_TICKS * DOZING_TICKS } else { UPKEEP_TICKS };
        if ticks.is_multiple_of(every) {
            self.output.jobs.push(Job::Upkeep(every / UPKEEP_TICKS));
            self.news.of_node |= ticks.is_multiple_of(DOZING_TICKS);
        }
        let skips = !ticks.is_multiple_of(DOZING_TICKS);
        self.checkpoints.skipped_ticks += u64::from(skips);
        skips
    }

    /// Notes a message of Raft, and whether its sender is ready to doze.
    pub(super) fn hear_of_doze(&mut self, message: &Message, dozes: bool) {
        match message.msg_type {
            _ if message.term != self.core.raft.term => self.stay_awake(),
            MessageType::MsgHeartbeat if dozes => self.doze.is_asked = true,
            MessageType::MsgHeartbeatResponse if dozes && self.asks_to_doze() => {
                self.doze.agreed.insert(message.from);
            }
            // It may answer an earlier heartbeat.
            MessageType::MsgHeartbeatResponse if self.doze.agreed.is_empty() => {}
            _ => self.stay_awake(),
        }
    }

    /// Returns whether a message of this kind says that the node is ready to doze.
    pub(super) fn tell_of_doze(&mut self, kind: MessageType) -> bool {
        let agrees = kind == MessageType::MsgHeartbeatResponse && self.doze.is_asked;
        self.doze.agreed.extend(agrees.then_some(self.core.raft.id));
        agrees || kind == MessageType::MsgHeartbeat && self.asks_to_doze()
    }

    pub(super) fn wake_if_busy(&mut self) {
        if !self.is_watched() || self.has_work() {
            self.stay_awake();
        }
    }

    pub(super) fn is_dozing(&self) -> bool {
        let needed = if self.is_leader() { self.roster.members.len() - 1 } else { 1 };
        self.doze.agreed.len() >= needed.max(1)
    }

    fn asks_to_doze(&self) -> bool {
        self.is_leader() && self.now >= self.doze.busy_at + TICKS_BEFORE_DOZING
    }

    fn stay_awake(&mut self) {
        let (busy_at, last) = (self.now, self.core.raft.raft_log.last_index());
        let before = std::mem::replace(&mut self.doze, Doze { busy_at, last, ..Doze::default() });
        if before.agreed.contains(&self.id()) {
            let (msg_type, term) = (MessageType::MsgHeartbeatResponse, self.core.raft.term);
            let answer = Raft::of(Message { msg_type, term, ..Message::default() });
            answer.into_iter().for_each(|it| self.send(self.core.raft.leader_id, Body::Raft(it)));
        }
    }

    fn is_watched(&self) -> bool {
        self.guidance.watched_term == Some(self.core.raft.term)
    }

    fn has_work(&self) -> bool {
        let (last, members) = (self.core.raft.raft_log.last_index(), &self.roster.members);
        self.doze.last != last
            || !self.standby.is_idle(last)
            || self.is_leader() && members.iter().any(|it| self.copied_by(it.id) != last)
            || members.iter().any(|member| !self.is_reachable(member.id))
            || self.leader().is_none()
            || self.handover.is_some()
            || self.stopped_at.is_some()
            || self.mending.is_under_way()
            || !self.log().files.is_synced()
            || !self.checkpoints.is_idle(self.now)
            || self.is_disk_full()
            || self.may_free_files()
    }
}
