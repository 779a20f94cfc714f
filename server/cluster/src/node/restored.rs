//! How a host that has started from a backup takes part in elections.
//!
//! It may have forgotten changes that it had confirmed. Two such hosts are a majority of three, and
//! their leader would erase these changes from the host that still has them. So it only helps to
//! elect the voter with the newest log, which it knows when it hears all of them. That lasts until
//! it has caught up with a leader.

use super::Node;
use crate::jobs::Job;
use raft::eraftpb::{Message, MessageType};
use ringway_shards::storage::StorageError;
use ringway_shards::storage::folder::Folder;

/// A file that keeps this state through a restart.
const MARK: &str = "restored";

/// Returns true if the directory of a member is a backup that has not caught up yet.
pub fn is_restored(folder: &Folder) -> Result<bool, StorageError> {
    if folder.was_backup() {
        folder.create(MARK, b"")?;
    }
    Ok(folder.path().join(MARK).exists())
}

impl Node {
    /// Returns true if this host was restored, and lacks the report of a voter.
    pub(crate) fn awaits_voters(&self) -> bool {
        let has_reported = |id| self.is_reachable(id) && self.report_of(id).number > 0;
        self.is_restored && !self.roster.voters().all(|voter| has_reported(voter.id))
    }

    /// Returns true if a message asks for a vote that this host must neither give nor seek.
    pub(super) fn bars(&self, message: &Message) -> bool {
        use MessageType::{MsgRequestPreVote, MsgRequestVote};
        let is_newer = |id| {
            let report = self.report_of(id);
            (report.last_term, report.last_index) > (message.log_term, message.index)
        };
        self.is_restored
            && matches!(message.msg_type, MsgRequestPreVote | MsgRequestVote)
            && (self.awaits_voters() || self.roster.voters().any(|voter| is_newer(voter.id)))
    }

    /// Lets this host vote like any other once it has a committed entry of its leader.
    pub(super) fn end_restore(&mut self) {
        if !self.is_restored || self.leader().is_none() {
            return;
        }
        if self.core.raft.raft_log.term(self.applied()) == Ok(self.term()) {
            self.is_restored = false;
            self.output.jobs.push(Job::Delete(self.config.archive.folder().path().join(MARK)));
        }
    }
}
