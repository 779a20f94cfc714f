//! Sends the leader's checkpoint to a follower that needs entries which the log no longer has.
//!
//! The follower asks for one piece after the other, so a transfer needs little memory and
//! continues after a lost message. Raft's core only learns that it has ended.

use super::Node;
use crate::checkpoint::Checkpoint;
use crate::jobs::Job;
use crate::limits::REPEAT_TICKS;
use crate::wire::{Body, END, Piece};
use raft::SnapshotStatus;
use ringway_shards::storage::StorageError;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Debug, Default)]
pub struct Transfers {
    /// By follower.
    sending: BTreeMap<u64, Sending>,
    pub receiving: Option<Receiving>,
}

#[derive(Debug)]
struct Sending {
    checkpoint: Arc<Checkpoint>,
    /// The offset of the last piece, and the tick at which it was sent; `None` while it is read.
    offset: u64,
    sent_at: Option<u64>,
}

/// The piece that a follower needs next.
#[derive(Clone, Copy, Debug)]
pub struct Receiving {
    leader: u64,
    leader_term: u64,
    index: u64,
    offset: u64,
}

impl Node {
    pub(super) fn begin_transfer(&mut self, to: u64) {
        let checkpoint = self.log().checkpoint.clone().expect("a leader is a member");
        self.send_piece(to, checkpoint, 0);
    }

    /// Handles the answer of a follower to a piece.
    pub(super) fn send_wanted(&mut self, to: u64, wanted: &Piece) {
        let Some(Sending { checkpoint, offset, .. }) = self.transfers.sending.get(&to) else {
            return;
        };
        if (wanted.leader_term, wanted.index) != (self.core.raft.term, checkpoint.index) {
            return;
        }
        if wanted.offset == END {
            self.transfers.sending.remove(&to);
            self.core.report_snapshot(to, SnapshotStatus::Finish);
        } else if wanted.offset != *offset {
            self.send_piece(to, checkpoint.clone(), wanted.offset);
        }
    }

    /// Sends pieces again that got no answer, or gives up.
    pub(super) fn repeat_pieces(&mut self) {
        for (to, sending) in std::mem::take(&mut self.transfers.sending) {
            if !self.is_leader() || !self.is_reachable(to) {
                self.core.report_snapshot(to, SnapshotStatus::Failure);
            } else if sending.sent_at.is_some_and(|at| self.now - at >= REPEAT_TICKS) {
                self.send_piece(to, sending.checkpoint, sending.offset);
            } else {
                self.transfers.sending.insert(to, sending);
            }
        }
    }

    fn send_piece(&mut self, to: u64, checkpoint: Arc<Checkpoint>, offset: u64) {
        let bytes = self.config.piece_bytes;
        self.output.jobs.push(Job::Read { to, checkpoint: checkpoint.clone(), offset, bytes });
        self.transfers.sending.insert(to, Sending { checkpoint, offset, sent_at: None });
    }

    /// Sends a piece that was read, unless the transfer has ended or needs another one by now.
    pub(super) fn piece_read(&mut self, to: u64, piece: Result<Piece, StorageError>) {
        let is_leader = self.is_leader();
        let Some(sending) = self.transfers.sending.get_mut(&to) else { return };
        match piece {
            Ok(piece)
                if (piece.index, piece.offset) != (sending.checkpoint.index, sending.offset) => {}
            Ok(piece) if is_leader => {
                sending.sent_at = Some(self.now);
                self.send(to, Body::Piece(Piece { leader_term: self.core.raft.term, ..piece }));
            }
            other => {
                other.err().into_iter().for_each(|error| self.config.archive.report(&error));
                self.transfers.sending.remove(&to);
                self.core.report_snapshot(to, SnapshotStatus::Failure);
            }
        }
    }

    pub(super) fn receive_piece(&mut self, leader: u64, piece: Piece) {
        self.run_core();
        let (raft, Piece { leader_term, index, .. }) = (&self.core.raft, &piece);
        let (leader_term, index) = (*leader_term, *index);
        let is_busy = self.checkpoints.busy_since.is_some() || !self.log().files.is_synced();
        if (leader, leader_term) != (raft.leader_id, raft.term) || is_busy {
            return;
        }
        let first = Receiving { leader, leader_term, index, offset: 0 };
        if index <= raft.raft_log.committed || raft.raft_log.match_term(index, piece.term.into()) {
            return self.ask_for(Receiving { offset: END, ..first });
        }
        if self.log().last() >= index {
            // These entries of an earlier leader can never be committed. They have to be gone
            // before the checkpoint exists, or a start would take them for those that follow it.
            self.core.mut_store().discard(index);
            return self.restart_core();
        }
        let is_same = |it: &Receiving| (it.leader_term, it.index) == (leader_term, index);
        let needed = self.transfers.receiving.filter(is_same).unwrap_or(first);
        if piece.offset != needed.offset {
            return self.ask_for(needed);
        }
        self.transfers.receiving = Some(Receiving { offset: piece.next, ..first });
        self.checkpoints.busy_since = Some(self.now);
        let logs_from = self.log().files.first_needed(u64::MAX);
        self.output.jobs.push(Job::Receive(piece, logs_from));
    }

    pub(super) fn piece_stored(&mut self) {
        self.checkpoints.busy_since = None;
        self.transfers.receiving.into_iter().for_each(|next| self.ask_for(next));
    }

    pub(super) fn ask_for(&mut self, Receiving { leader, leader_term, index, offset }: Receiving) {
        self.send(leader, Body::Wanted(Piece { leader_term, index, offset, ..Piece::default() }));
    }
}
