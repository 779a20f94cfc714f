//! Sends the leader's checkpoint to a follower that needs entries which the log no longer has.
//!
//! The follower asks for one piece after the other, so a transfer needs little memory and
//! continues after a lost message. Raft's core only learns that it has ended.
//!
//! It asks for the state without payloads, and then for the payloads that it lacks. Hosts of
//! earlier versions only know pieces that have both, so each transfer begins with such a piece.

use super::Node;
use crate::checkpoint::Checkpoint;
use crate::jobs::Job;
use crate::limits::{REPEAT_TICKS, TRANSFER_DOUBLINGS};
use crate::wire::{Body, END, OUTLINED, Payloads, Piece};
use prost::Message;
use raft::SnapshotStatus;
use ringway_shards::storage::StorageError;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct Transfers {
    /// By follower.
    sending: BTreeMap<u64, Sending>,
    pub receiving: Option<Receiving>,
    failure: Option<Failure>,
}

/// The attempts to store the leader's checkpoint that have failed since the log last grew.
#[derive(Clone, Copy, Debug)]
struct Failure {
    last_index: u64,
    repeats: u32,
    /// The tick of the last one.
    at: u64,
    is_full: bool,
    /// Whether the disk has stayed full after the files of that attempt were freed.
    stays_full: bool,
}

#[derive(Debug)]
struct Sending {
    checkpoint: Arc<Checkpoint>,
    /// What was last asked for, and the tick at which it was sent; `None` while it is read.
    wanted: Piece,
    sent_at: Option<u64>,
    /// Whether the piece waits for [credit](super::pacing) before it is read.
    is_paused: bool,
}

/// The piece that a follower needs next.
#[derive(Clone, Debug)]
pub struct Receiving {
    leader: u64,
    leader_term: u64,
    index: u64,
    offset: u64,
    payloads: Vec<Payloads>,
}

impl Node {
    pub(super) fn begin_transfer(&mut self, to: u64) {
        let checkpoint = self.log().checkpoint.clone().expect("a leader is a member");
        self.send_piece(to, checkpoint, Piece::default());
    }

    /// Handles the answer of a follower to a piece.
    pub(super) fn send_wanted(&mut self, to: u64, wanted: Piece) {
        let Some(Sending { checkpoint, wanted: last, .. }) = self.transfers.sending.get(&to) else {
            return;
        };
        if (wanted.leader_term, wanted.index) != (self.core.raft.term, checkpoint.index) {
            return;
        }
        if wanted.offset == END {
            self.transfers.sending.remove(&to);
            self.core.report_snapshot(to, SnapshotStatus::Finish);
        } else if wanted.offset != last.offset {
            self.send_piece(to, checkpoint.clone(), wanted);
        }
    }

    /// Sends pieces again that got no answer, or gives up.
    pub(super) fn repeat_pieces(&mut self) {
        for (to, sending) in std::mem::take(&mut self.transfers.sending) {
            // A follower that has not begun gets the newest checkpoint.
            let is_stale =
                sending.wanted.offset == 0 && sending.checkpoint.index < self.log().base();
            if !self.is_leader() || !self.is_reachable(to) || is_stale {
                self.core.report_snapshot(to, SnapshotStatus::Failure);
            } else if sending.is_paused
                || sending.sent_at.is_some_and(|at| self.now - at >= REPEAT_TICKS)
            {
                self.send_piece(to, sending.checkpoint, sending.wanted);
            } else {
                self.transfers.sending.insert(to, sending);
            }
        }
    }

    fn send_piece(&mut self, to: u64, checkpoint: Arc<Checkpoint>, wanted: Piece) {
        // The first piece is only an offer, which a full follower gets many times.
        let bytes = if wanted.offset == 0 { 1 } else { self.config.piece_bytes };
        let job = Job::Read { to, checkpoint: checkpoint.clone(), wanted: wanted.clone(), bytes };
        let is_paused = self.is_paced(to) && !self.pace.has_credit();
        self.output.jobs.extend((!is_paused).then_some(job));
        self.transfers.sending.insert(to, Sending { checkpoint, wanted, sent_at: None, is_paused });
    }

    /// Sends a piece that was read, unless the transfer has ended or needs another one by now.
    pub(super) fn piece_read(&mut self, to: u64, piece: Result<Piece, StorageError>) {
        let is_leader = self.is_leader();
        let Some(sending) = self.transfers.sending.get_mut(&to) else { return };
        match piece {
            Ok(piece)
                if (piece.index, piece.offset)
                    != (sending.checkpoint.index, sending.wanted.offset) => {}
            Ok(piece) if is_leader => {
                sending.sent_at = Some(self.now);
                if self.is_paced(to) {
                    self.pace.spend(to, piece.encoded_len());
                }
                self.send(to, Body::Piece(Piece { leader_term: self.core.raft.term, ..piece }));
            }
            other => {
                let error = other.err().filter(|_| !self.replace_hollow_checkpoint());
                error.into_iter().for_each(|error| self.config.archive.report(&error));
                self.transfers.sending.remove(&to);
                self.core.report_snapshot(to, SnapshotStatus::Failure);
            }
        }
    }

    pub(super) fn receive_piece(&mut self, leader: u64, piece: Piece) {
        self.run_core();
        let pauses = self.pauses_transfers();
        let (raft, Piece { leader_term, index, .. }) = (&self.core.raft, &piece);
        let (leader_term, index) = (*leader_term, *index);
        let is_busy = self.checkpoints.busy_since.is_some() || !self.log().files.is_synced();
        if (leader, leader_term) != (raft.leader_id, raft.term) || is_busy || pauses {
            return;
        }
        let offset = if piece.can_outline { OUTLINED } else { 0 };
        let first = Receiving { leader, leader_term, index, offset, payloads: Vec::new() };
        if index <= raft.raft_log.committed || raft.raft_log.match_term(index, piece.term.into()) {
            return self.end_transfer(first);
        }
        if self.log().last() >= index {
            // These entries of an earlier leader can never be committed. They have to be gone
            // before the checkpoint exists, or a start would take them for those that follow it.
            self.core.mut_store().discard(index);
            return self.restart_core();
        }
        let is_same = |it: &Receiving| (it.leader_term, it.index) == (leader_term, index);
        let needed = self.transfers.receiving.clone().filter(is_same).unwrap_or(first.clone());
        if piece.offset != needed.offset {
            return self.ask_for(needed);
        }
        self.transfers.receiving = Some(Receiving { offset: piece.next, ..first });
        self.checkpoints.busy_since = Some(self.now);
        let logs_from = self.log().first_file_after(u64::MAX);
        self.output.jobs.push(Job::Receive(piece, logs_from));
    }

    pub(super) fn piece_stored(&mut self, missing: Vec<Payloads>) {
        self.checkpoints.busy_since = None;
        let Some(next) = &mut self.transfers.receiving else { return };
        next.payloads = missing;
        let next = next.clone();
        self.ask_for(next);
    }

    /// Gives a transfer up. The next one may be shorter: see [`Node::lacks_room_for_transfer`].
    pub(super) fn fail_transfer(&mut self, receiving: Receiving, error: &StorageError) {
        let repeats = self.failure().map_or(0, |it| (it.repeats + 1).min(TRANSFER_DOUBLINGS));
        let (last_index, at, is_full) = (self.log().last(), self.now, error.is_full());
        self.transfers.failure =
            Some(Failure { last_index, repeats, at, is_full, stays_full: false });
        // A host that is joining knows no members to report to.
        self.send(receiving.leader, Body::Report(self.report().into()));
        self.end_transfer(receiving);
    }

    /// Returns true if it is too early for another attempt. New room on the disk ends the pause.
    fn pauses_transfers(&mut self) -> bool {
        let Some(mut failure) = self.failure() else { return false };
        let (waited, is_full) = (self.now - failure.at, self.config.archive.is_full());
        failure.stays_full |= is_full && waited >= 2 * REPEAT_TICKS;
        self.transfers.failure = Some(failure);
        waited < REPEAT_TICKS << failure.repeats && (is_full || !failure.stays_full)
    }

    /// Returns true if the leader's checkpoint has not fitted. The host then reports a full disk,
    /// so the leader keeps no log for it, and writes checkpoints without the consumed messages.
    pub(super) fn lacks_room_for_transfer(&self) -> bool {
        self.failure().is_some_and(|failure| failure.is_full)
    }

    /// Returns true if the host needs a checkpoint of the leader.
    pub(crate) fn is_far_behind(&self) -> bool {
        let is_ahead = |it: &Receiving| it.index > self.log().last();
        self.failure().is_some() || self.transfers.receiving.as_ref().is_some_and(is_ahead)
    }

    fn failure(&self) -> Option<Failure> {
        self.transfers.failure.filter(|failure| failure.last_index == self.log().last())
    }

    pub(super) fn end_transfer(&mut self, receiving: Receiving) {
        self.ask_for(Receiving { offset: END, payloads: Vec::new(), ..receiving });
    }

    fn ask_for(&mut self, Receiving { leader, leader_term, index, offset, payloads }: Receiving) {
        let wanted = Piece { leader_term, index, offset, payloads, ..Piece::default() };
        self.send(leader, Body::Wanted(wanted));
    }
}
