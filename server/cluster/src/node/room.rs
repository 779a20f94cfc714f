//! How a follower with a full disk stays able to catch up.
//!
//! A write that waits for room would block its log for good, since only later entries end the
//! messages that fill the disk. So it *declines* entries that do not fit, as if they were lost on
//! the way, and reports that. The leader then keeps no log for it, and sends it checkpoints, which
//! lack the messages that were consumed meanwhile.
//!
//! Only a checkpoint frees files, so entries must leave room for the next one. Its size is known
//! as far as the standby has followed the log. Later entries may add all their bytes to it.

use super::Node;
use crate::limits::REPEAT_TICKS;
use raft::eraftpb::{Entry, Message};
use ringway_shards::limits::LOG_START_BYTES;

impl Node {
    /// Removes the entries from an append for which the disk has no room.
    pub(super) fn fit_to_disk(&mut self, append: &mut Message) {
        let (archive, log) = (&self.config.archive, &self.core.raft.raft_log);
        let bytes = |all: &[Entry]| all.iter().map(|it| it.data.len() as u64).sum::<u64>();
        let unwritten = self.log().files.unwritten_bytes() + bytes(log.unstable_entries());
        let followed = self.standby.followed().unwrap_or(u64::MAX);
        let pending = unwritten + self.log().bytes_after(followed);
        if pending + bytes(&append.entries) <= archive.log_room_bytes(false) {
            return;
        }
        let is_needed = self.needs_disk_of(self.id());
        // A checkpoint that frees sparse files needs an entry too.
        let room = archive.log_room_bytes(is_needed || self.log().base() == log.last_index());
        let (is_idle, mut sum) = (unwritten == 0 && followed >= log.applied, 0);
        let fits = |entry: &&Entry| {
            let is_first = sum == 0;
            sum += entry.data.len() as u64;
            // Consumers wait for such entries. Long ones pass one by one, between checkpoints.
            let is_awaited = is_needed && entry.index > append.commit;
            sum <= room.saturating_sub(pending)
                || is_awaited && (unwritten + sum <= LOG_START_BYTES || is_first && is_idle)
        };
        let (count, last) = (append.entries.iter().take_while(fits).count(), log.last_index());
        let is_next = append.entries.get(count).is_some_and(|entry| entry.index <= last + 1);
        append.entries.truncate(count);
        if is_next && is_idle && self.declined_at.replace(last) != Some(last) {
            self.config.archive.set_may_free(true);
            self.report_now();
        }
    }

    /// Returns true if no majority stores entries without this member.
    fn needs_disk_of(&self, member: u64) -> bool {
        let stores = |id| id != member && self.is_reachable(id) && self.has_good_disk(id);
        self.roster.voters().any(|voter| voter.id == member) && !self.roster.has_majority(stores)
    }

    /// Returns true if an append is not sent, because the follower would decline it. It still gets
    /// one each second, which shows when it has room again.
    pub(super) fn withholds_from(&mut self, to: u64) -> bool {
        let report = self.peers.get(&to).map(|peer| &peer.report);
        let declines = report.is_some_and(|it| it.declines && self.copied_by(to) <= it.last_index);
        if !declines || self.needs_disk_of(to) {
            return false;
        }
        let due = &mut self.peers.entry(to).or_default().offer_due;
        let is_early = self.now < *due;
        if !is_early {
            *due = self.now + REPEAT_TICKS;
        }
        is_early
    }

    /// Returns true if the next entry has not fitted.
    pub(super) fn declines(&self) -> bool {
        self.declined_at == Some(self.log().last())
    }

    /// Returns the size of the state up to which checkpoints fit on this disk. The hosts of a split
    /// cluster have different states, so they set no limit for each other.
    pub(super) fn state_bytes_max(&self) -> u64 {
        if self.is_split() { u64::MAX } else { self.config.archive.state_bytes_max() }
    }

    /// Returns that size for the disks of a majority, if it is known.
    pub(super) fn state_bytes_max_of_majority(&self) -> Option<u64> {
        let voters = self.roster.voters().filter(|voter| self.is_reachable(voter.id));
        let rooms = voters.map(|voter| match voter.id == self.id() {
            true => Some(self.state_bytes_max()),
            false => self.host_report(voter.id)?.state_bytes_max,
        });
        let mut rooms: Vec<u64> = rooms.collect::<Option<_>>()?;
        rooms.sort_unstable();
        rooms.into_iter().nth_back(self.roster.voters().count() / 2)
    }

    /// Returns true if a follower waits for a checkpoint with fewer messages.
    pub(super) fn has_stuck_follower(&self) -> bool {
        let mut members = self.roster.members.iter().map(|member| member.id);
        self.is_leader() && members.any(|id| self.is_stuck(id) && self.is_reachable(id))
    }

    /// Replaces a checkpoint that cannot be sent, because this host gave up its ended payloads
    /// when it followed. Returns false if it has all of them.
    pub(super) fn replace_hollow_checkpoint(&mut self) -> bool {
        let index = self.core.raft.raft_log.applied.min(self.log().noted());
        let is_hollow = self.config.archive.has_hollow_files();
        if is_hollow && index > self.log().base() && self.checkpoints.is_idle(self.now) {
            self.write_checkpoint_at(index);
        }
        is_hollow
    }

    /// Returns true if the disk has no room for the log, or for a copy of the queues.
    pub(crate) fn lacks_room(&self) -> bool {
        self.is_disk_full() || self.lacks_room_for_transfer() || self.of_host.is_full
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.log().files.is_stalled() || self.of_host.is_stalled
    }

    pub(crate) fn lacks_files(&self) -> bool {
        self.config.archive.lacks_files() || self.of_host.lacks_files
    }
}
