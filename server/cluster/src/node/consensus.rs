//! Drives Raft's core. A vote or an answer to an append promises that something is stored, so it
//! is held back until the write is synced. A leader sends entries while it writes them itself.

use super::Node;
use crate::limits::{
    APPEND_BYTES, APPENDS_IN_FLIGHT_MAX, ELECTION_TICKS, MAJORITY_TICKS, buffered_bytes,
};
use crate::log::Log;
use crate::refusals;
use crate::wire::{Body, Raft};
use raft::eraftpb::{Entry, Message, MessageType};
use raft::{Config, INVALID_ID, RawNode};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// What waits for a write.
pub struct Held {
    /// The number of the write.
    write: u64,
    /// The number with which the core is told that it is synced.
    ready: u64,
    messages: Vec<Message>,
}

/// Creates a core that continues with a log.
pub fn start(id: u64, log: Log, budget: u64) -> RawNode<Log> {
    let in_flight_bytes = buffered_bytes(APPENDS_IN_FLIGHT_MAX * APPEND_BYTES as usize, budget);
    let config = Config {
        id,
        applied: log.state.commit,
        election_tick: ELECTION_TICKS as usize,
        heartbeat_tick: 1,
        check_quorum: true,
        pre_vote: true,
        max_size_per_msg: APPEND_BYTES,
        max_inflight_msgs: in_flight_bytes / APPEND_BYTES as usize,
        // Followers learn the commit index with the next entry or heartbeat.
        skip_bcast_commit: true,
        ..Config::default()
    };
    let silent = slog::Logger::root(slog::Discard, slog::o!());
    RawNode::new(&config, log, &silent).expect("the configuration is valid")
}

impl Node {
    /// Gives the core a message of another host.
    pub(super) fn step(&mut self, from: u64, message: Raft) {
        let dozes = message.dozes;
        let Some(mut message) = message.into_message(from, self.id()) else { return };
        self.hear_of_doze(&message, dozes);
        if message.msg_type == MessageType::MsgAppend && message.term >= self.core.raft.term {
            self.fit_to_disk(&mut message);
        }
        let raft = &self.core.raft;
        let leads = matches!(message.msg_type, MessageType::MsgHeartbeat | MessageType::MsgAppend);
        if leads && message.term >= raft.term {
            self.followed_at = self.now;
        }

        match message.msg_type {
            // A heartbeat only commits entries that this host has confirmed.
            MessageType::MsgHeartbeat
                if message.term >= raft.term && message.commit > raft.raft_log.last_index() =>
            {
                self.exclude(refusals::OUTDATED);
            }
            MessageType::MsgAppend if self.log().files.room(self.config.archive.budget()) == 0 => {}
            _ if self.bars(&message) => {}
            // Each would let the core add another append.
            MessageType::MsgHeartbeatResponse
                if self.pace.waiting.front().is_some_and(|it| it.to == from) => {}
            // The core refuses answers of hosts that are no members any more.
            _ => _ = self.core.step(message),
        }
    }

    pub(super) fn tick_core(&mut self) {
        self.run_core();
        let raft = &mut self.core.raft;
        // The core's own random numbers would keep a simulation from being repeated.
        let since = self.now.wrapping_sub(raft.election_elapsed as u64);
        let random = xxh3_64_with_seed(&since.to_le_bytes(), self.config.run);
        raft.set_randomized_election_timeout((ELECTION_TICKS + random % ELECTION_TICKS) as usize);
        // A host that waits for its disk could not ask for votes anyway.
        if self.is_leader() || self.log().files.is_synced() {
            self.core.tick();
        }
        if self.leader().is_some() {
            self.led_at = self.now;
        }
        let committed = self.core.raft.raft_log.committed;
        if committed != self.committed.0 || committed == self.log().last() || !self.is_leader() {
            self.committed = (committed, self.now);
        } else if self.now - self.committed.1 >= MAJORITY_TICKS {
            log::error!("no majority of the hosts stores changes: see `ringway cluster ls`");
            self.led_at = self.committed.1;
            self.step_down();
        }
    }

    pub(crate) fn step_down(&mut self) {
        self.core.raft.become_follower(self.core.raft.term, INVALID_ID);
    }

    /// Asks for votes without waiting for the timeout of an election, if this node may.
    pub(crate) fn campaign(&mut self) {
        if self.core.raft.promotable() && self.takes_part() {
            self.core.campaign().expect("this node is a voter");
        }
    }

    /// Lets a follower vote at once if its leader is on one of these hosts. Returns true then.
    pub(crate) fn give_up_leader(&mut self, lost: &[u64]) -> bool {
        let leader = self.roster.member(self.core.raft.leader_id).filter(|_| !self.is_leader());
        let is_lost = leader.is_some_and(|leader| lost.contains(&leader.host()));
        if is_lost {
            self.core.raft.leader_id = INVALID_ID;
        }
        is_lost
    }

    /// Tells the followers the commit index now, not with the next heartbeat.
    pub(crate) fn ping(&mut self) {
        self.core.ping();
        self.run_core();
    }

    /// Returns for how many ticks this node has known no leader.
    pub(crate) fn ticks_without_leader(&self) -> u64 {
        self.now - self.led_at
    }

    /// Returns how many ticks ago another host last sent something as the leader.
    pub(crate) fn silence_of_leader(&self) -> u64 {
        self.now - self.followed_at
    }

    /// Appends entries to the log of the leader.
    pub(super) fn append(&mut self, entries: Vec<Entry>) {
        self.pace.earn(entries.iter().map(|entry| entry.data.len()).sum());
        let (msg_type, from, entries) = (MessageType::MsgPropose, self.id(), entries.into());
        let appended = self.core.step(Message { msg_type, from, entries, ..Message::default() });
        appended.expect("this node leads, and is not handing over");
    }

    /// Starts the core again, after the log was changed without it.
    pub(super) fn restart_core(&mut self) {
        let log = std::mem::take(self.core.mut_store());
        self.roster = log.roster_at(log.state.commit);
        self.core = start(self.id(), log, self.config.archive.budget());
        self.held.clear();
    }

    /// Does what the core asks for, until it has nothing left.
    pub(crate) fn run_core(&mut self) {
        loop {
            // Entries that replace others are stored before earlier writes count as synced.
            if self.core.has_ready() {
                self.take_ready();
                continue;
            }
            let writes = self.log().files.writes;
            let Some(held) = self.held.pop_front_if(|held| held.write <= writes) else { return };
            self.core.on_persist_ready(held.ready);
            self.send_all(held.messages);
        }
    }

    fn take_ready(&mut self) {
        let (mut ready, log) = (self.core.ready(), self.core.mut_store());
        ready.entries().iter().for_each(|entry| log.append(entry));
        if let Some(state) = ready.hs() {
            if (state.term, state.vote) != (log.state.term, log.state.vote) {
                log.files.queue_vote();
                self.vote_write = log.files.writes_needed();
            }
            log.state = state.clone();
        }
        let (mut at_once, mut later) = (ready.take_messages(), ready.take_persisted_messages());
        // It promises nothing, and the leader would step down if slow disks delayed it.
        at_once.extend(later.extract_if(.., |it| it.msg_type == MessageType::MsgHeartbeatResponse));
        if log.files.writes < self.vote_write {
            // A single voter leads at once. After a crash it must not lead the same term again.
            later.append(&mut at_once);
        }
        let write = log.files.writes_needed();
        let mut messages =
            self.held.pop_back_if(|last| last.write == write).map_or(Vec::new(), |it| it.messages);
        messages.append(&mut later);
        // A stalled disk must not let them pile up. Raft repeats what is lost.
        messages.drain(..messages.len().saturating_sub(APPENDS_IN_FLIGHT_MAX));
        self.held.push_back(Held { write, ready: ready.number(), messages });
        let committed = ready.take_committed_entries();
        self.core.advance_append_async(ready);
        self.send_all(at_once);
        for entry in committed.iter().filter(|entry| !entry.context.is_empty()) {
            self.apply_roster(entry.index);
        }
        committed.last().into_iter().for_each(|last| self.core.advance_apply_to(last.index));
    }

    fn apply_roster(&mut self, index: u64) {
        let roster = self.log().roster_at(index);
        if let Some(change) = self.roster.change_to(&roster) {
            self.core.apply_conf_change(&change).expect("a voter is left");
        }
        let before = std::mem::replace(&mut self.roster, roster);
        // Topics change often, and only a leader with a settled roster reads them.
        if self.is_split() && before.without_topics() == self.roster.clone().without_topics() {
            return;
        }
        // This host was elected while its removal was on the way.
        if self.is_leader() && self.roster.voters().all(|voter| voter.id != self.id()) {
            self.step_down();
        }
        // The next start has to know that this roster is committed.
        let files = &mut self.core.mut_store().files;
        files.queue_vote();
        self.roster_write = files.writes_needed();
        self.report_now();
    }

    fn send_all(&mut self, mut messages: Vec<Message>) {
        // The order of the core's hash maps would keep a simulation from being repeated.
        messages.sort_by_key(|message| message.to);
        messages.retain(|message| !self.bars(message));
        for message in messages {
            let (to, dozes) = (message.to, self.tell_of_doze(message.msg_type));
            if message.msg_type == MessageType::MsgSnapshot {
                self.begin_transfer(to);
            } else if !message.entries.is_empty() && self.withholds_from(to) {
                // The core then offers one append at a time.
                self.core.report_unreachable(to);
            } else if message.msg_type == MessageType::MsgAppend && self.is_paced(to) {
                self.pace.waiting.push_back(message);
            } else if let Some(mut message) = Raft::of(message) {
                message.dozes = dozes;
                self.send(to, Body::Raft(message));
            }
        }
    }
}
