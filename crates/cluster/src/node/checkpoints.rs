//! Decides when a checkpoint is written, and lets the log continue after it.

use super::{Node, status};
use crate::checkpoint::{Checkpoint, Plan};
use crate::jobs::{Job, OUTDATED};
use crate::limits::{CHECKPOINT_ENTRIES, REPEAT_TICKS};
use crate::roster::{Member, Roster};
use raft::Storage;
use ringway_shards::storage::StorageError;
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Debug, Default)]
pub struct Checkpoints {
    /// When the worker for checkpoints got its current job.
    pub busy_since: Option<u64>,
    /// Whether that job is the first checkpoint of a new cluster.
    pub is_founding: bool,
    /// The tick before which no checkpoint is planned, after a failure.
    due: u64,
}

impl Checkpoints {
    /// Returns true if none is being written, and none has just failed.
    pub fn is_idle(&self, now: u64) -> bool {
        self.busy_since.is_none() && self.due <= now
    }
}

impl Node {
    /// Begins a checkpoint if the full log files have become large, or if the disk is full.
    pub(super) fn plan_checkpoint(&mut self) {
        let Checkpoints { busy_since: None, due, .. } = self.checkpoints else { return };
        let log = self.log();
        let full = log.files.used().iter().rev().skip(1);
        let (Some(before), Some(newest)) = (&log.checkpoint, full.clone().next()) else { return };
        let bytes: u64 = full.clone().map(|used| used.file.stored.bytes).sum();
        let enough = self.config.sizes.checkpoint_bytes.max(before.stored.bytes);
        let entries = newest.last.saturating_sub(before.index);
        let times_due = (bytes / enough).max(entries / CHECKPOINT_ENTRIES);
        // Entries that a follower still needs stay, up to a limit.
        let index = if log.files.is_full || times_due >= 2 {
            self.core.raft.raft_log.applied
        } else if times_due == 1 && self.copied_by_all() >= newest.last {
            self.copied_by_all()
        } else {
            return;
        };
        let frees_file = (before.index + 1..=index).contains(&log.files.used()[0].last);
        if frees_file && due <= self.now {
            let term = log.term(index).expect("the entry is after the checkpoint") as u32;
            self.begin_checkpoint((index, term), log.roster_at(index));
        }
    }

    /// Begins a new cluster with all queues of this host, which is one of the voters.
    pub(super) fn found_cluster(&mut self, voters: Vec<Member>) {
        let (folder, log) = (&self.config.folder, self.log());
        let of_folder = Roster {
            seed: folder.seed(),
            partitions: folder.partitions() as u32,
            created_ms: folder.created_ms(),
            ..Roster::default()
        };
        let roster = Roster {
            cluster: xxh3_64_with_seed(&self.now.to_le_bytes(), self.config.run).max(1),
            members: voters,
            removed: Vec::new(),
            is_balanced: false,
            ..log.checkpoint.as_ref().map_or(of_folder, |before| before.roster.clone())
        };
        self.begin_checkpoint((log.last() + 1, log.state.term as u32 + 1), roster);
        self.checkpoints.is_founding = true;
    }

    fn begin_checkpoint(&mut self, (index, term): (u64, u32), roster: Roster) {
        let log = self.log();
        let entries = (log.base() + 1..=index.min(log.last())).map(|it| log.payload(it)).collect();
        let plan = Plan { before: log.checkpoint.clone(), entries, index, term, roster };
        self.output.jobs.push(Job::Checkpoint(plan));
        self.checkpoints.busy_since = Some(self.now);
        self.transfers.receiving = None;
    }

    /// Continues after a checkpoint that was written or received.
    pub(super) fn adopt(&mut self, outcome: Result<Box<Checkpoint>, StorageError>) {
        let Checkpoints { busy_since, is_founding, due } = std::mem::take(&mut self.checkpoints);
        let receiving = self.transfers.receiving.take();
        let checkpoint = match outcome {
            Ok(checkpoint) => *checkpoint,
            Err(error) => {
                if due == 0 {
                    log::error!("cannot write a checkpoint: {error}");
                }
                // Attempts on a full disk get a fifth of the time, and the room of spare files.
                self.output.jobs.push(Job::DeleteSpare);
                let took = busy_since.map_or(0, |since| self.now - since);
                self.checkpoints.due = self.now + REPEAT_TICKS + 4 * took;
                return self.fail_founding(&error);
            }
        };
        self.run_core();
        let is_ahead = checkpoint.index > self.core.raft.raft_log.applied;
        let before = self.core.mut_store().compact(checkpoint);
        self.output.jobs.extend(before.map(|before| Job::Delete(before.stored.path.clone())));
        if is_ahead {
            self.restart_core();
        }
        self.standby.note_checkpoint(self.log().base());
        receiving.into_iter().for_each(|receiving| self.ask_for(receiving));
        if is_founding {
            if self.excluded.take() == Some(status::OUTDATED) {
                self.output.jobs.push(Job::Delete(self.config.folder.path().join(OUTDATED)));
            }
            self.led_at = self.now;
            self.core.campaign().expect("this node is a voter");
        }
    }
}
