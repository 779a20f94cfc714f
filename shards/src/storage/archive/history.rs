//! How much room the disk has for history.

use super::{Archive, lock};

impl Archive {
    /// Returns the bytes that the directory can fill, those that it has, and those that it has to
    /// free to accept puts until the next checkpoint. A cluster `is_full` if one of its members is.
    pub(crate) fn room_for_history(&self, is_cluster: bool, is_full: bool) -> [u64; 3] {
        let room = self.room();
        let logs = room.fit(self.sizes).checkpoint_bytes;
        let wanted = room.margin_bytes(is_cluster) + logs;
        let mut lacking = wanted.saturating_sub(room.free_bytes);
        if lacking > 0 {
            let spare = lock(&self.files).spare.iter().map(|(_, bytes)| bytes).sum();
            lacking = lacking.saturating_sub(spare);
        }
        let lacking = if is_full { lacking.max(logs) } else { lacking };
        [room.bytes.saturating_sub(wanted), room.bytes - room.free_bytes, lacking]
    }

    /// Returns a number that changes with each checkpoint.
    pub(crate) fn checkpoint_number(&self) -> u64 {
        lock(&self.current).file().map_or(0, |file| file.stored.header.number)
    }
}
