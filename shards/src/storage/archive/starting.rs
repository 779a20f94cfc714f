//! Finds room for the logs of a server that starts on a full disk.
//!
//! Freed room may not be available to this user: ext4 first refills the blocks that it reserves for
//! root. So a log continues in its last file, or gets one that the last run has not used. Neither
//! needs a new block.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{Archive, Files, lock};
use crate::limits::LOG_START_BYTES;
use crate::storage::StorageError;
use crate::storage::blocks::BLOCK_BYTES;
use crate::storage::data_file::{DataFile, Resumed, open_direct};
use crate::storage::entries::{Entries, read_part};
use crate::storage::files::{Need, Prepared, make_own};
use crate::storage::folder::{file_name, unfinished};
use crate::storage::format::{NEWEST_VERSION, StoredFile};

impl Files {
    /// Takes an unused file of the last run for a log. If they are too few for a start, a log that
    /// has left none gets none: it was busy, and makes the best use of the larger reserve.
    pub(super) fn inherit(&mut self, owner: u16, need: Need) -> Option<(PathBuf, u64)> {
        let others = if let Need::First { others } = need { others } else { 0 };
        let own = self.inherited.iter().position(|(earlier, _)| *earlier == owner);
        let at = own.or((self.inherited.len() > others).then_some(0))?;
        Some(self.inherited.swap_remove(at).1)
    }
}

impl Archive {
    /// Lets a log continue in the last file with entries of its partitions, which must have been
    /// verified. Returns `None` if the disk has room for a new file, or if this one is unfit.
    ///
    /// # Errors
    /// See [`StorageError`], as for all methods.
    pub fn resume(&self, data: &Arc<DataFile>) -> Result<Option<Prepared>, StorageError> {
        let StoredFile { path, header, .. } = &data.stored;
        let is_needed = self.room().free_bytes == 0 || self.resumes_always.load(Relaxed);
        if !is_needed || header.version != NEWEST_VERSION {
            return Ok(None);
        }
        let whole_bytes = self.sizes().log_bytes.max(data.length());
        let (file, resumed) = match reopen(data, whole_bytes).map_err(StorageError::at(path)) {
            Ok(Some((file, resumed))) => (Arc::new(file), resumed),
            Err(error) if !error.is_full() => return Err(error),
            _ => return Ok(None),
        };
        data.resume(&file, resumed);
        let direct = open_direct(path, true);
        let log = Prepared { file, direct, data: data.clone(), seed: header.seed() };
        self.let_grow(&log);
        Ok(Some(log))
    }

    /// Makes logs [resume](Archive::resume) although the disk has room. This is for tests.
    pub fn resume_always(&self) {
        self.resumes_always.store(true, Relaxed);
    }

    /// Frees room for the first files of so many logs if the disk is nearly full.
    pub(super) fn make_room_to_start(&self, logs: u64) -> Result<(), StorageError> {
        let (room, needed) = (self.measure(), logs * LOG_START_BYTES);
        // The last run may have left large files.
        self.set_may_free(true);
        let lacking = logs.saturating_sub(lock(&self.files).inherited.len() as u64);
        if room.free_bytes == 0 && (lacking == 0 || !self.regains_room()) {
            return Ok(());
        }
        if room.free_bytes < 2 * (needed + room.margin_bytes(true)) {
            self.trim_logs()?;
        }
        self.release_for_start(lacking);
        Ok(())
    }

    /// Frees the end of each log file that an earlier run has not used, for a start on a full disk.
    fn trim_logs(&self) -> Result<(), StorageError> {
        for log in self.logs().into_iter().filter(|log| log.resumed().is_none()) {
            let (file, path) = (log.open()?, &log.stored.path);
            let mut entries = Entries::new(&file, log.stored.header.seed(), Prepared::START);
            while entries.next_entry().is_some() {}
            let trimmed = entries.error.take().map_or(Ok(()), Err);
            let trimmed =
                trimmed.and_then(|()| File::options().write(true).open(path)?.set_len(entries.at));
            trimmed.map_err(StorageError::at(path))?;
            log.set_length(entries.at);
        }
        Ok(())
    }

    /// Deletes a log file that an earlier run has prepared but not used. On a full disk it becomes
    /// a log file of this run, since freed room may not be available to this user.
    pub fn delete_unused(&self, log: &DataFile) -> Result<(), StorageError> {
        let StoredFile { path, header, .. } = &log.stored;
        lock(&self.files).all.remove(&header.name());
        let kept = self.folder.path().join(unfinished(&format!("unused-{}", file_name(header))));
        let is_kept = self.measure().free_bytes == 0 && log.length() >= LOG_START_BYTES;
        // If the directory has no room for the new name, the other files get that of the old one.
        if !is_kept || fs::rename(path, &kept).is_err() {
            return fs::remove_file(path).map_err(StorageError::at(path));
        }
        lock(&self.files).inherited.push((header.owner, (kept, log.length())));
        Ok(())
    }
}

/// Opens a log file for further entries, unless it has no room or belongs to a copy too.
fn reopen(log: &DataFile, whole_bytes: u64) -> io::Result<Option<(File, Resumed)>> {
    let file = File::options().read(true).write(true).open(&log.stored.path)?;
    let mut entries = Entries::new(&file, log.stored.header.seed(), Prepared::START);
    let end = entries.complete_turns(|_, _| {});
    entries.error.map_or(Ok(()), Err)?;
    if end >= log.length() || !make_own(&file)? {
        return Ok(None);
    }
    // The remains of a write that a crash has cut off could pass for entries after the new ones.
    let (mut rest, mut block) = (Vec::new(), Vec::new());
    for at in (end..log.length()).step_by(LOG_START_BYTES as usize) {
        read_part(&file, (at, LOG_START_BYTES), &mut rest)?;
        if rest.iter().any(|byte| *byte != 0) {
            rest.fill(0);
            file.write_all_at(&rest, at)?;
        }
    }
    file.sync_data()?;
    let before = end % BLOCK_BYTES as u64;
    read_part(&file, (end - before, before), &mut block)?;
    Ok(Some((file, Resumed { end, block, whole_bytes })))
}
