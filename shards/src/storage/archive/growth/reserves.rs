//! Keeps the reserves of a directory, and decides by its [`Budget`] which requests have room.
//!
//! The reserves are two files, so that no other program can take their room. Logs grow into their
//! own reserve, and then into the room for copies. After that they wait for a checkpoint.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::{RESIZED_BYTES, State, busy};
use crate::limits::{LARGE_CHECKPOINT_BYTES, LOG_START_BYTES};
use crate::machine::heap;
use crate::storage::StorageError;
use crate::storage::archive::budget::Budget;
use crate::storage::archive::{Archive, lock};
use crate::storage::checkpoint::Contents;
use crate::storage::files::{bytes_reserved_in, reserve_in};
use crate::storage::folder::{CHECKPOINT_COPY, LOG_RESERVE, RESERVE, SECOND_RESERVE};
use crate::storage::format::{FileKind, OUTLINED_VERSION};
use crate::storage::replicated::CLUSTER;
use crate::storage::room::Room;

/// The unit in which file systems give room.
pub(super) const PAGE_BYTES: u64 = 4 << 10;
/// Attempts to enlarge a reserve, each by half as much. A file system needs room for its tables.
const GROWTH_ATTEMPTS: u32 = 3;

/// The requests beside puts for which a full disk has no room.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Shortage {
    #[default]
    Nothing,
    /// Requests that add to the state, such as a new queue.
    Growth,
    /// Also those that only add to the log, because no checkpoint frees it.
    Changes,
}

/// While this exists, the next checkpoint is written into the file of its reserve.
#[derive(Debug)]
pub struct Loan(Arc<Archive>);

impl Drop for Loan {
    fn drop(&mut self) {
        self.0.end_loan();
    }
}

/// Tells shards and nodes how much room there is. Nothing here does I/O.
impl Archive {
    /// Returns by how many bytes the state may still grow, so that checkpoints continue to fit.
    #[inline]
    pub fn checkpoint_room_bytes(&self) -> u64 {
        self.state_bytes_max().saturating_sub(self.state_bytes())
    }

    /// Returns the size of the state up to which checkpoints fit.
    #[inline]
    pub fn state_bytes_max(&self) -> u64 {
        self.growth.state_bytes_max.load(Relaxed)
    }

    /// Returns the size of the state of all partitions.
    #[inline]
    pub fn state_bytes(&self) -> u64 {
        self.volume.states.sum()
    }

    /// Returns the bytes that the logs may still get. Changes that are not urgent leave the room
    /// for copying sparse files.
    #[inline]
    pub fn log_room_bytes(&self, is_urgent: bool) -> u64 {
        self.growth.log_room_bytes[usize::from(is_urgent)].load(Relaxed)
    }

    /// Returns which requests a shard refuses while so many of its bytes wait for the log.
    pub(crate) fn shortage(&self, waiting_bytes: usize) -> Shortage {
        match self.is_full() {
            true if self.lacks_checkpoint_room() => Shortage::Changes,
            true if self.moved_bytes_max()[0] <= waiting_bytes => Shortage::Growth,
            _ => Shortage::Nothing,
        }
    }

    /// Returns true if the last attempt to write a checkpoint has found the disk full.
    pub(in crate::storage) fn lacks_checkpoint_room(&self) -> bool {
        self.growth.lacks_checkpoint_room.load(Relaxed)
    }

    /// Returns the room of the directory as it was last measured.
    pub(in crate::storage) fn room(&self) -> Room {
        *lock(&self.growth.room)
    }

    /// Returns this directory's share of that room, if several Raft groups have it together.
    pub(in crate::storage) fn own_room(&self) -> Room {
        let (Room { bytes, free_bytes }, groups) = (self.room(), u64::from(self.volume.groups));
        Room { bytes: bytes / groups, free_bytes: free_bytes / groups }
    }
}

/// Decides when the disk is full.
impl Archive {
    pub(in crate::storage) fn measure(&self) -> Room {
        let copy = bytes_reserved_in(&self.folder.path().join(CHECKPOINT_COPY));
        let reserves = self.reserved_in(RESERVE) + self.reserved_in(LOG_RESERVE);
        let reserves = reserves + self.second_reserve_bytes();
        let files = lock(&self.files);
        let spare: u64 = files.spare.iter().map(|(_, bytes)| bytes).sum();
        let (mut logs, mut records, mut checkpoints) = (spare, 0, copy);
        for ((kind, ..), file) in &files.all {
            match kind {
                FileKind::Log => logs += file.share(),
                FileKind::Records => records += file.share(),
                _ => checkpoints += file.share(),
            }
        }
        drop(files);
        let used = self.volume.note_used(logs + records + checkpoints + reserves);
        let room = Room::of_folder(self.folder.path(), used, self.volume.bytes_max());
        *lock(&self.growth.room) = room;
        let mut usage = lock(&self.usage);
        (usage.log_bytes, usage.record_bytes) = (logs, records);
        (usage.checkpoint_bytes, usage.reserve_bytes) = (checkpoints, reserves);
        usage.free_bytes = room.free_bytes;
        room
    }

    /// Returns the room that the directory needs with so many logs.
    fn disk_budget(&self, logs: usize) -> Budget {
        let (whole, bytes) = (self.sizes().log_bytes, self.bytes());
        let current = Some(self.checkpoint()).filter(|it| it.is_outlined());
        // The first length of a log file. As much is kept for the members and the manifest.
        let unit = whole.min(LOG_START_BYTES);
        Budget {
            current_bytes: current.map_or(0, |it| it.bytes()) + unit,
            next_bytes: self.count_next_checkpoint() + unit,
            last_bytes: (logs as u64 + 1) * unit,
            log_bytes: whole.min(bytes / 4).max(2 * unit),
            copy_bytes: whole.min(bytes / 2),
        }
    }

    /// Returns the bytes of earlier checkpoints, which are about to be deleted.
    fn replaced_bytes(&self) -> u64 {
        let current = self.checkpoint().file().map(|file| file.stored.header.name());
        let files = lock(&self.files);
        let all = files
            .all
            .range((FileKind::Checkpoint, 0, 0)..=(FileKind::Checkpoint, u16::MAX, u64::MAX));
        let replaced = all.filter(|(name, file)| {
            Some(**name) != current && file.stored.header.version >= OUTLINED_VERSION
        });
        replaced.map(|(_, file)| file.length()).sum()
    }

    /// Measures the disk, and decides which requests have room.
    pub(super) fn judge(&self, state: &mut State) {
        let mut room = self.measure();
        let margin = room.margin_bytes(state.logs.contains_key(&CLUSTER));
        if room.free_bytes < 2 * margin && !lock(&self.files).spare.is_empty() {
            self.delete_spare(0);
            room = self.measure();
        }
        self.note_loss(state, room);
        let (states, budget) = (self.volume.states.sum(), self.disk_budget(state.logs.len()));
        let held = state.lent_bytes.unwrap_or_else(|| self.reserved_in(RESERVE));
        // A quota does not show in the free bytes.
        let free = if state.has_quota { 0 } else { room.free_bytes };
        let free = if self.is_full() { free / u64::from(self.volume.groups) } else { free };
        let replaced = if state.lent_bytes.is_none() { self.replaced_bytes() } else { 0 };
        let pool = free + held + replaced + self.reserved_in(LOG_RESERVE);
        let (for_state, letters, answers, urgent) = if state.loses_freed_room {
            // New payloads would keep the log files from being used again.
            (self.fixed_state_room(budget, [held, replaced]), 0, 0, budget.log_bytes)
        } else {
            (budget.for_state(pool), budget.for_letters(pool), budget.for_answers(pool), 0)
        };
        self.growth.state_bytes_max.store(states + for_state, Relaxed);
        self.growth.log_room_bytes[0].store(letters, Relaxed);
        self.growth.log_room_bytes[1].store(budget.spare(pool).max(urgent), Relaxed);
        let behind_bytes_max = room.behind_bytes_max(busy(state), self.budget());
        self.growth.behind_bytes_max.store(behind_bytes_max, Relaxed);
        for (most, left) in self.growth.moved_bytes_max.iter().zip([letters, answers]) {
            let share = left / 2 / busy(state).max(1) as u64;
            most.store(share.min(behind_bytes_max as u64) as usize, Relaxed);
        }
        let needed = match self.is_full() {
            true => margin + margin / 8 + budget.reserve().saturating_sub(held),
            false => margin + budget.for_checkpoints().saturating_sub(held),
        };
        self.announce(state, room, room.free_bytes < needed);
    }

    /// Refuses puts or accepts them again, and says why.
    fn announce(&self, state: &State, room: Room, is_short: bool) {
        let missing = state.logs.values().find_map(|log| log.missing.as_ref());
        let failure =
            state.lost.as_ref().or(missing.or(state.failure.as_ref()).map(|(why, _)| why));
        let is_full = is_short || failure.is_some();
        if self.is_full.swap(is_full, Relaxed) == is_full {
            return;
        }
        state.logs.keys().for_each(|owner| self.wake(*owner));
        if is_full {
            self.set_may_free(true);
        }
        let (path, memory) = (self.folder.path().display(), self.volume.bytes_max());
        match failure {
            // Group 0 reports the room of the volume.
            None if self.volume.group > 0 => {}
            _ if !is_full => log::warn!("the data directory has room again: puts are accepted"),
            Some(why) => log::error!("puts are refused, because {why}"),
            None if room.bytes >= memory => log::error!(
                "puts are refused, because {path} is nearly full: this file system is memory, and \
                {} MiB are left for it: use a disk, or lower --memory",
                memory >> 20
            ),
            None => log::error!("puts are refused, because {path} is nearly full"),
        }
    }

    /// Refuses puts while a file that a start needs is missing.
    pub(in crate::storage) fn note_lost(&self, file: Option<PathBuf>) {
        if self.lacks_files.swap(file.is_some(), Relaxed) != file.is_some() {
            let state = &mut *lock(&self.growth.state);
            state.lost = file.map(|it| format!("{} is missing", it.display()));
            self.judge(state);
        }
    }

    pub(super) fn note_failure(&self, state: &mut State, error: &StorageError) {
        let why = format!("a log file cannot grow: {error}");
        state.failure = Some((why, self.growth.steps.load(Relaxed)));
        self.delete_spare(0);
        let room = self.measure();
        state.has_quota = room.free_bytes >= room.margin_bytes(false);
    }

    /// Once in a step, checks whether files can grow again. Only an attempt reveals a quota.
    pub(super) fn review_failure(&self, state: &mut State) {
        let Some((_, tried_at)) = &mut state.failure else { return };
        let (room, step) = (self.measure(), self.growth.steps.load(Relaxed));
        let (margin, reserved) = (room.margin_bytes(false), self.reserved_in(LOG_RESERVE));
        if std::mem::replace(tried_at, step) != step
            && room.free_bytes >= margin
            && self.set_reserve(LOG_RESERVE, reserved + margin / 4)
            && self.set_reserve(LOG_RESERVE, reserved)
        {
            (state.failure, state.has_quota) = (None, false);
        }
    }
}

/// Changes the reserves. The lock of the [`State`] is held meanwhile.
impl Archive {
    /// Fits the reserves to the budget, the most important room first.
    pub(super) fn keep_reserves(&self, state: &mut State) {
        if state.lent_bytes.is_some() {
            return;
        }
        let budget = self.disk_budget(state.logs.len());
        let needed = budget.for_checkpoints().saturating_sub(self.replaced_bytes());
        let lacking = self.grow_reserve(RESERVE, needed, 0);
        if lacking > 0 && self.release(state, lacking, budget.last_bytes) {
            self.grow_reserve(RESERVE, needed, 0);
        }
        let usual = [(LOG_RESERVE, budget.log_reserve()), (RESERVE, budget.reserve())];
        let second = self.may_lose_room().then_some((SECOND_RESERVE, budget.next_bytes));
        for (name, wanted) in usual.into_iter().chain(second) {
            let (reserved, room) = (self.reserved_in(name), self.room());
            let slack = if self.is_full() { PAGE_BYTES } else { wanted / 8 + PAGE_BYTES };
            if reserved + slack <= wanted {
                // Another Raft group may just have freed the last bytes for its log.
                let wanted = wanted.min(reserved + 8 * RESIZED_BYTES);
                self.grow_reserve(name, wanted, 2 * LOG_START_BYTES);
            } else if reserved > wanted + slack
                // The budget shrinks while another program fills the disk. The reserves must not.
                && room.free_bytes + (reserved - wanted) >= room.margin_bytes(false)
            {
                self.set_reserve(name, wanted);
            }
        }
    }

    /// Frees room for the first files of so many logs, as far as their reserve lacks it.
    pub(in crate::storage) fn release_for_start(&self, logs: u64) {
        let _unchanged = lock(&self.growth.state);
        let room = self.measure().free_bytes + self.reserved_in(LOG_RESERVE);
        if let lacking @ 1.. = (logs * LOG_START_BYTES).saturating_sub(room) {
            self.set_reserve(RESERVE, self.reserved_in(RESERVE).saturating_sub(lacking));
        }
    }

    /// Writes a checkpoint with `write`. If the disk is full, tries again without copying
    /// payloads, and with all room but that for the last requests.
    ///
    /// # Errors
    /// Those of `write`.
    pub fn with_room<T>(
        &self,
        mut write: impl FnMut() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        self.is_checkpointing.store(true, Relaxed);
        let before_bytes = self.checkpoint_bytes.load(Relaxed);
        if self.is_full() {
            let state = &mut *lock(&self.growth.state);
            self.keep_reserves(state);
            let budget = self.disk_budget(state.logs.len());
            let own = match self.lacked_room_to_copy() {
                // The copies free more than they take before another checkpoint needs the rest.
                true => budget.current_bytes.max(budget.next_bytes),
                false => budget.for_checkpoints(),
            };
            if self.reserved_in(RESERVE) > own {
                // The copied payloads get another file.
                self.set_reserve(RESERVE, own);
                self.note_loss(state, self.measure());
            }
            if self.lacked_room_to_copy() {
                // Answers and the state may have left only the room of the logs.
                self.release(state, u64::MAX, budget.last_bytes);
            }
            state.lent_bytes = Some(self.reserved_in(RESERVE));
        } else {
            self.growth.unaware_until.store(u64::MAX, Relaxed);
        }
        let mut outcome = write();
        if outcome.as_ref().is_err_and(StorageError::is_full) {
            self.delete_spare(0);
            // There may be none.
            let _ = fs::remove_file(self.folder.path().join(CHECKPOINT_COPY));
            let mut state = lock(&self.growth.state);
            if state.lent_bytes.replace(self.reserved_in(RESERVE)).is_some() {
                let Budget { last_bytes, next_bytes, .. } = self.disk_budget(state.logs.len());
                self.release(&mut state, next_bytes, last_bytes);
            }
            drop(state);
            self.growth.may_copy.store(false, Relaxed);
            outcome = write();
            self.growth.may_copy.store(true, Relaxed);
        }
        let lacks_room = outcome.as_ref().is_err_and(StorageError::is_full);
        self.growth.lacks_checkpoint_room.store(lacks_room, Relaxed);
        self.growth.unaware_until.fetch_min(self.growth.steps.load(Relaxed), Relaxed);
        self.end_loan();
        let bytes = before_bytes.max(self.checkpoint_bytes.load(Relaxed));
        // A quiet server will not use the memory of its abstracts and slices again.
        if bytes >= LARGE_CHECKPOINT_BYTES || self.is_quiet() {
            heap::release_free_memory();
        }
        self.is_checkpointing.store(false, Relaxed);
        outcome
    }

    /// Returns false if the checkpoint under way has no room to copy payloads.
    pub(in crate::storage) fn may_copy(&self) -> bool {
        self.growth.may_copy.load(Relaxed)
    }

    /// Notes whether a checkpoint leaves sparse files because their payloads have found no room.
    pub(in crate::storage) fn note_copying(&self, lacks_room: bool) {
        let may_help = lacks_room && !lock(&self.growth.state).loses_freed_room;
        self.growth.lacked_room_to_copy.store(may_help, Relaxed);
    }

    /// Returns true if the last one has, and another attempt may help.
    pub(in crate::storage) fn lacked_room_to_copy(&self) -> bool {
        self.growth.lacked_room_to_copy.load(Relaxed)
    }

    /// Lends the reserve to the checkpoint of another host.
    pub fn borrow_reserve(self: &Arc<Self>) -> Loan {
        let state = &mut *lock(&self.growth.state);
        self.keep_reserves(state);
        state.lent_bytes = Some(self.reserved_in(RESERVE));
        Loan(self.clone())
    }

    /// Refuses a checkpoint of another host, which is written but has no name yet, if its payloads
    /// have taken the last room. No file could ever be freed after it.
    pub(in crate::storage) fn admit_checkpoint(
        &self,
        Contents { files: needed, logs_from, .. }: &Contents,
        bytes: u64,
        received_bytes: u64,
    ) -> Result<(), StorageError> {
        let _unchanged = lock(&self.growth.state);
        let files = lock(&self.files);
        let freed = files.all.iter().filter(|(name @ (kind, _, number), _)| {
            needed.binary_search(name).is_err() && (*kind != FileKind::Log || number < logs_from)
        });
        let freed: u64 = freed.map(|(_, file)| file.share()).sum();
        drop(files);
        let reserves = self.reserved_in(RESERVE) + self.reserved_in(LOG_RESERVE);
        let pool = self.measure().free_bytes + reserves + freed;
        if received_bytes > freed && pool < self.disk_budget(1).to_continue_after(bytes) {
            return Err(StorageError::at(self.folder.path())(ErrorKind::StorageFull.into()));
        }
        Ok(())
    }

    /// Like [`Archive::borrow_reserve`], for a checkpoint of the current size. All other room is
    /// freed for copies, apart from that for the last requests.
    pub(in crate::storage) fn borrow_all(self: &Arc<Self>) -> Loan {
        self.delete_spare(0);
        let (loan, state) = (self.borrow_reserve(), &mut *lock(&self.growth.state));
        let Budget { current_bytes, last_bytes, .. } = self.disk_budget(state.logs.len());
        self.release(state, u64::MAX, last_bytes);
        if !state.loses_freed_room {
            self.set_reserve(RESERVE, self.reserved_in(RESERVE).min(current_bytes));
            state.lent_bytes = Some(self.reserved_in(RESERVE));
        }
        loan
    }

    /// Turns a reserve that is lent into the file of a checkpoint. If it were deleted instead,
    /// another program could take its room.
    pub(in crate::storage) fn lend_reserve(&self, checkpoint: &Path) {
        let state = lock(&self.growth.state);
        if state.lent_bytes.is_some() {
            let is_short = self.reserved_in(RESERVE) < self.second_reserve_bytes();
            let name = if is_short { SECOND_RESERVE } else { RESERVE };
            // There may be none.
            let _ = fs::rename(self.folder.path().join(name), checkpoint);
        }
    }

    fn end_loan(&self) {
        let state = &mut *lock(&self.growth.state);
        if state.lent_bytes.take().is_some() {
            self.keep_reserves(state);
        }
    }

    /// Calls `attempt`, which needs so many bytes. While the disk is full, gives it more and more
    /// of the reserves: a file system can need room for its own tables too. Only the last resort
    /// gets the room of the checkpoint. Sets `loses_freed_room` if half of the logs' reserve has
    /// made no room available.
    pub(super) fn with_reserves<T>(
        &self,
        state: &mut State,
        mut bytes: u64,
        is_last_resort: bool,
        mut attempt: impl FnMut(&State) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        self.note_loss(state, self.measure());
        let whole = self.reserved_in(LOG_RESERVE);
        let half = (whole / 2).next_multiple_of(LOG_START_BYTES);
        loop {
            let (outcome, reserved) = (attempt(state), self.reserved_in(LOG_RESERVE));
            if !outcome.as_ref().is_err_and(StorageError::is_full) {
                return outcome;
            }
            let has_room = self.measure().free_bytes > 0;
            state.loses_freed_room |= !has_room && reserved < whole && reserved <= half;
            let (name, least) = match reserved {
                1.. => (LOG_RESERVE, if has_room || reserved <= half { 0 } else { half }),
                0 if state.lent_bytes.is_some() => return outcome,
                0 if is_last_resort => (RESERVE, 0),
                0 => (RESERVE, self.disk_budget(state.logs.len()).for_checkpoints()),
            };
            let before = self.reserved_in(name);
            if state.loses_freed_room || before <= least {
                return outcome;
            }
            // Some file systems use freed blocks again only after a sync.
            let path = self.folder.path().join(name);
            let freed = reserve_in(&path, before.saturating_sub(bytes).max(least));
            freed.and_then(|()| File::open(&path)?.sync_all()).map_err(StorageError::at(&path))?;
            bytes *= 2;
        }
    }

    /// Frees bytes of the logs' reserve for a checkpoint, but keeps so many. Returns false if there
    /// are none.
    fn release(&self, state: &mut State, bytes: u64, kept: u64) -> bool {
        self.note_loss(state, self.measure());
        let reserved = self.reserved_in(LOG_RESERVE);
        let left = reserved.saturating_sub(bytes.max(LOG_START_BYTES)).max(kept);
        if state.loses_freed_room || left + PAGE_BYTES > reserved {
            return false;
        }
        self.set_reserve(LOG_RESERVE, left);
        state.loses_freed_room = self.measure().free_bytes == 0;
        true
    }

    /// Enlarges a reserve as far as so many bytes stay free. Returns the bytes that it still lacks.
    fn grow_reserve(&self, name: &str, wanted: u64, left_free: u64) -> u64 {
        let reserved = self.reserved_in(name);
        if reserved >= wanted {
            return 0;
        }
        let free = self.measure().free_bytes.saturating_sub(left_free);
        let pages = (wanted - reserved).div_ceil(PAGE_BYTES).min(free / PAGE_BYTES);
        let mut attempts = (0..GROWTH_ATTEMPTS).map(|halved| (pages >> halved) * PAGE_BYTES);
        let added = attempts.find(|it| *it > 0 && self.set_reserve(name, reserved + it));
        wanted.saturating_sub(reserved + added.unwrap_or(0))
    }

    /// Returns false if this fails. The next step tries again.
    pub(super) fn set_reserve(&self, name: &str, bytes: u64) -> bool {
        reserve_in(&self.folder.path().join(name), bytes.next_multiple_of(PAGE_BYTES)).is_ok()
    }

    pub(super) fn reserved_in(&self, name: &str) -> u64 {
        bytes_reserved_in(&self.folder.path().join(name))
    }
}
