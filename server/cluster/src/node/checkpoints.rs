//! Decides when a checkpoint is written, and lets the log continue after it.

use super::Node;
use crate::checkpoint::{Checkpoint, OUTDATED, Plan};
use crate::jobs::Job;
use crate::limits::{CHECKPOINT_ENTRIES, CHECKPOINT_ROSTERS, REPEAT_TICKS, TICK, UPKEEP_TICKS};
use crate::refusals;
use crate::roster::{Member, Roster};
use raft::Storage;
use raft::eraftpb::Entry;
use ringway_shards::storage::StorageError;
use xxhash_rust::xxh3::xxh3_64_with_seed;

#[derive(Debug, Default)]
pub struct Checkpoints {
    /// When the worker for checkpoints got its current job.
    pub busy_since: Option<u64>,
    /// Whether that job is the first checkpoint of a new cluster.
    pub is_founding: bool,
    /// The tick before which no checkpoint is planned, after a failure.
    pub due: u64,
    /// When the last one was complete, and when it was last checked whether one would free files.
    written_at: u64,
    checked_at: u64,
    /// The ticks since the last one in which the node has [dozed](super::dozing).
    pub skipped_ticks: u64,
}

impl Checkpoints {
    /// Returns true if none is being written, and none has just failed.
    pub fn is_idle(&self, now: u64) -> bool {
        self.busy_since.is_none() && self.due <= now
    }
}

impl Node {
    /// Begins a checkpoint if the full log files have become large, or if it frees files.
    pub(crate) fn plan_checkpoint(&mut self) {
        let Checkpoints { busy_since: None, due, checked_at, .. } = self.checkpoints else {
            return;
        };
        if due > self.now || checked_at == self.now {
            return;
        }
        self.checkpoints.checked_at = self.now;
        let (log, archive) = (self.log(), &self.config.archive);
        let Some(before) = &log.checkpoint else { return };
        if log.rosters() >= CHECKPOINT_ROSTERS {
            // A member that is away gets the checkpoint, which is shorter than these entries.
            let waits = log.rosters() < 2 * CHECKPOINT_ROSTERS;
            let index = if waits { self.unneeded() } else { self.core.raft.raft_log.applied };
            if self.roster.has_no_queues() && index > before.index {
                return self.write_checkpoint_at(index);
            }
        }
        let (newest, bytes) = log.files.full(archive.counted_bytes_min(1));
        let entries = newest.saturating_sub(before.index);
        let is_idle = bytes < archive.logs_bytes_max() && entries < CHECKPOINT_ENTRIES;
        if is_idle && !self.may_free_files() {
            return;
        }
        // Entries that a follower or the standby still needs stay, up to a limit. It grows with the
        // backlog, because a follower that copies the queues needs all entries of that time.
        let kept_bytes = 2 * archive.logs_bytes_max().max(archive.retained_bytes());
        let is_overdue = bytes >= kept_bytes || entries >= 2 * CHECKPOINT_ENTRIES;
        let unneeded = self.unneeded().min(self.copied_by_absent(is_idle));
        let index = if self.is_disk_full() || is_overdue {
            self.core.raft.raft_log.applied
        } else if unneeded >= newest && !self.guidance.keeps_logs {
            unneeded
        } else {
            return;
        };
        let index = index.min(log.noted());
        let frees_file = log.files.first_needed(index) > before.state.contents.logs_from;
        if index > before.index && (frees_file || is_idle) {
            let term = log.term(index).expect("the entry is after the checkpoint") as u32;
            archive.set_may_free(index < log.last());
            self.begin_checkpoint(index, term, log.roster_at(index), is_idle);
        }
    }

    pub(super) fn is_disk_full(&self) -> bool {
        self.log().files.has_failed || self.config.archive.is_full() || self.declines()
    }

    pub(super) fn may_free_files(&self) -> bool {
        let Checkpoints { written_at, skipped_ticks, .. } = self.checkpoints;
        let since_ms = (self.now + skipped_ticks - written_at) * TICK.as_millis() as u64;
        self.config.archive.is_idle_checkpoint_due(since_ms, self.log().files.full(0).1)
            || self.has_stuck_follower() && self.config.archive.is_shorter_checkpoint_due(since_ms)
    }

    /// Returns true if another checkpoint would free files, but the last one has all entries.
    pub(super) fn wants_entry(&self) -> bool {
        self.log().base() == self.log().last() && self.may_free_files()
    }

    /// Appends an empty entry if a member waits for one. A checkpoint is named by its last entry,
    /// so a cluster without requests could otherwise not write the next one.
    pub(super) fn append_if_wanted(&mut self) {
        if !self.now.is_multiple_of(REPEAT_TICKS) || !self.may_change_roster() {
            return;
        }
        let mut reports = self.roster.members.iter().map(|member| self.report_of(member.id));
        if reports.any(|report| report.wants_entry && report.last_index == self.log().last()) {
            self.append(vec![Entry::default()]);
        }
    }

    /// Tells the archive where the payloads of the entries up to this index are.
    pub(super) fn note_payloads(&mut self, last: u64) {
        let noted = self.core.mut_store().note_payloads(&self.config.archive, last);
        noted.unwrap_or_else(|error| panic!("{error}"));
    }

    /// Has the background work of the directory done.
    pub(super) fn tend_files(&mut self) {
        if self.now.is_multiple_of(UPKEEP_TICKS) && !self.is_dozing() {
            self.output.jobs.push(Job::Upkeep(1));
        }
        let has_copies = self.roster.voters().any(|voter| voter.id != self.id());
        self.config.archive.set_has_copies(has_copies);
    }

    /// Begins a new cluster with all queues of this host, which is one of the voters.
    pub(crate) fn found_cluster(&mut self, voters: Vec<Member>) {
        self.found_with(self.next_roster(self.new_id(0), voters));
    }

    /// Returns an id that no other host, tick or number gives.
    pub(crate) fn new_id(&self, number: usize) -> u64 {
        let bytes = [self.now, number as u64].map(u64::to_le_bytes);
        xxh3_64_with_seed(bytes.as_flattened(), self.config.run).max(1)
    }

    /// Returns the roster of a new cluster with the queues of this node.
    pub(crate) fn next_roster(&self, cluster: u64, voters: Vec<Member>) -> Roster {
        let (folder, log) = (self.config.archive.folder(), self.log());
        let of_folder = Roster {
            seed: folder.seed(),
            partitions: folder.partitions() as u32,
            created_ms: folder.created_ms(),
            ..Roster::default()
        };
        let before = log.checkpoint.as_ref().map_or(of_folder, |before| before.roster.clone());
        Roster {
            cluster,
            members: voters,
            removed: Vec::new(),
            is_balanced: false,
            format: self.usual_format().max(before.format),
            ..before
        }
    }

    /// Begins the first checkpoint of a new cluster.
    pub(crate) fn found_with(&mut self, roster: Roster) {
        // It also keeps the entries that are not known to be committed.
        self.note_payloads(self.log().last());
        let log = self.log();
        self.begin_checkpoint(log.last() + 1, log.state.term as u32 + 1, roster, false);
        self.checkpoints.is_founding = true;
    }

    pub(crate) fn write_checkpoint_at(&mut self, index: u64) {
        if self.log().noted() >= index {
            let term = self.log().term(index).expect("the entry is after the checkpoint") as u32;
            self.begin_checkpoint(index, term, self.log().roster_at(index), false);
        }
    }

    /// Returns true while the first checkpoint of a new cluster is being written.
    pub(crate) fn is_founding(&self) -> bool {
        self.checkpoints.is_founding
    }

    /// Returns true if no checkpoint is being written, and none has just failed.
    pub(crate) fn may_checkpoint(&self) -> bool {
        self.checkpoints.is_idle(self.now)
    }

    /// Returns true if the worker for checkpoints has a job.
    pub(crate) fn is_checkpointing(&self) -> bool {
        self.checkpoints.busy_since.is_some()
    }

    /// Keeps the current checkpoint while a job of the coordinator reads it, or ends that.
    pub(crate) fn hold_checkpoint(&mut self, holds: bool) {
        self.checkpoints.busy_since = holds.then_some(self.now);
        self.transfers.receiving.take_if(|_| holds);
    }

    pub(super) fn begin_checkpoint(
        &mut self,
        index: u64,
        term: u32,
        roster: Roster,
        is_idle: bool,
    ) {
        let log = self.log();
        let entries = (log.base() + 1..=index.min(log.last())).map(|it| log.payload(it)).collect();
        let (before, logs_from) = (log.checkpoint.clone(), log.first_file_after(index));
        self.config.archive.freeze();
        let abstracts =
            before.as_ref().and_then(|it| self.config.archive.abstracts_after(&it.state));
        let plan = Plan { before, entries, abstracts, index, term, roster, logs_from, is_idle };
        self.output.jobs.push(Job::Checkpoint(plan));
        self.checkpoints.busy_since = Some(self.now);
        self.transfers.receiving = None;
    }

    /// Continues after a checkpoint that was written or received.
    pub(super) fn adopt(&mut self, outcome: Result<Box<Checkpoint>, StorageError>) {
        let Checkpoints { busy_since, is_founding, due, .. } =
            std::mem::take(&mut self.checkpoints);
        self.checkpoints.written_at = self.now;
        let receiving = self.transfers.receiving.take();
        let checkpoint = match outcome {
            Ok(checkpoint) => *checkpoint,
            Err(error) => {
                if due == 0 {
                    log::error!("cannot write a checkpoint: {error}");
                }
                if is_founding {
                    self.core.mut_store().forget_payloads(&self.config.archive);
                }
                receiving.into_iter().for_each(|receiving| self.fail_transfer(receiving, &error));
                self.config.archive.set_may_free(true);
                // Attempts on a full disk get a fifth of the time.
                let took = busy_since.map_or(0, |since| self.now - since);
                self.checkpoints.due = self.now + REPEAT_TICKS + 4 * took;
                return;
            }
        };
        self.run_core();
        let is_ahead = checkpoint.index > self.core.raft.raft_log.applied;
        self.core.mut_store().compact(checkpoint);
        if is_ahead {
            self.restart_core();
        }
        self.standby.note_checkpoint(self.log().base());
        receiving.into_iter().for_each(|receiving| self.end_transfer(receiving));
        if is_founding {
            if self.excluded.take() == Some(refusals::OUTDATED) {
                self.output
                    .jobs
                    .push(Job::Delete(self.config.archive.folder().path().join(OUTDATED)));
            }
            self.led_at = self.now;
            self.core.campaign().expect("this node is a voter");
        }
    }
}
