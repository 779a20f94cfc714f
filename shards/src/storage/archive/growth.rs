//! Lets log files grow and shrink with the load.
//!
//! A log file begins small, and grows in place up to its whole size. So a backlog has few files,
//! however it was written. A log *claims* the bytes of each write first, and waits if the file does
//! not have them, so no write finds the disk full. Another thread keeps room ahead of the log, in
//! the current file and then in the next one:
//! ```text
//!  current file                          next file
//!  | entries      | room                 | room        |
//!                 ^ claimed              ^ whole       ^ goal
//! ```
//! No checkpoint can free a current file. If it holds much room, it is *retired*: the log continues
//! in the next one early.

mod fixed;
mod reserves;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread::{self, Thread};
use std::time::Duration;

pub use self::reserves::Loan;
pub(crate) use self::reserves::Shortage;
use super::{Archive, lock};
use crate::limits::{LOG_BEHIND_BYTES_MAX, LOG_START_BYTES, SYNC_STEP_BYTES};
use crate::machine::doorbell::Doorbell;
use crate::storage::StorageError;
use crate::storage::extent::DataFile;
use crate::storage::files::{Fill, Need, Prepared, extend};
use crate::storage::folder::LOG_RESERVE;
use crate::storage::format::FileKind;
use crate::storage::room::Room;
use crate::storage::upkeep::STEP;

/// Steps in a period: 10 s. The load of a log is that of this period and the one before.
const PERIOD_STEPS: u64 = 20;
/// The room ahead of a log is this multiple of its load.
const AHEAD_PER_LOAD: u64 = 4;
/// Bytes that are allocated or freed at once. Writes to the file wait meanwhile.
const RESIZED_BYTES: u64 = 8 << 20;
/// Bytes for which no file is shortened or retired, unless the disk is full.
const SLACK_BYTES: u64 = 4 * LOG_START_BYTES;
/// Steps for which a log waits for a checkpoint before it takes room from it. The write may be the
/// deletion that lets the checkpoint fit.
const STUCK_STEPS: u64 = 3;
/// The pause of a writing thread while another thread changes files.
const TURN_PAUSE: Duration = Duration::from_micros(200);

/// The part of an [`Archive`] that sizes its log files.
#[derive(Debug)]
pub(super) struct Growth {
    /// Its lock is held while the length of a log file changes. Shards never take it.
    state: Mutex<State>,
    room: Mutex<Room>,
    /// Whether [`Archive::tend`] may find work.
    is_due: AtomicBool,
    steps: AtomicU64,
    behind_bytes_max: AtomicUsize,
    moved_bytes_max: [AtomicUsize; 2],
    log_room_bytes: [AtomicU64; 2],
    /// The sum of the states of all partitions up to which checkpoints fit.
    state_bytes_max: AtomicU64,
    lacks_checkpoint_room: AtomicBool,
    /// The step at which the last checkpoint has ended that began before the disk was full.
    unaware_until: AtomicU64,
    may_lose_room: OnceLock<bool>,
    can_grow: AtomicBool,
    may_copy: AtomicBool,
    lacked_room_to_copy: AtomicBool,
    is_stuck: AtomicBool,
    /// Whether all logs are quiet, and the bytes in the current files of those that are.
    is_quiet: AtomicBool,
    quiet_bytes: AtomicU64,
    /// On a single host: the thread that tends the files, and the doorbell of each shard.
    thread: OnceLock<Thread>,
    doorbells: OnceLock<Vec<Arc<Doorbell>>>,
}

impl Default for Growth {
    fn default() -> Self {
        Self {
            state: Mutex::default(),
            room: Mutex::new(Room::UNLIMITED),
            is_due: AtomicBool::new(false),
            steps: AtomicU64::new(0),
            behind_bytes_max: AtomicUsize::new(LOG_BEHIND_BYTES_MAX),
            moved_bytes_max: [LOG_BEHIND_BYTES_MAX; 2].map(AtomicUsize::new),
            log_room_bytes: [Room::UNLIMITED.bytes; 2].map(AtomicU64::new),
            state_bytes_max: AtomicU64::new(Room::UNLIMITED.bytes),
            lacks_checkpoint_room: AtomicBool::new(false),
            unaware_until: AtomicU64::new(0),
            may_lose_room: OnceLock::new(),
            can_grow: AtomicBool::new(true),
            may_copy: AtomicBool::new(true),
            lacked_room_to_copy: AtomicBool::new(false),
            is_stuck: AtomicBool::new(false),
            is_quiet: AtomicBool::new(true),
            quiet_bytes: AtomicU64::new(0),
            thread: OnceLock::new(),
            doorbells: OnceLock::new(),
        }
    }
}

#[derive(Debug, Default)]
struct State {
    /// By their owners.
    logs: BTreeMap<u16, LogRoom>,
    /// Whether this run has created a log file.
    has_begun: bool,
    period: u64,
    /// Why a file could not grow, and the step of the last attempt.
    failure: Option<(String, u64)>,
    /// Whether that has happened although the disk has room.
    has_quota: bool,
    /// The size of the reserve, while a checkpoint is written into it.
    lent_bytes: Option<u64>,
    /// Whether freed room does not become available: see [`fixed`].
    loses_freed_room: bool,
    /// Names a deleted file that a start needs.
    lost: Option<String>,
}

/// The files and the load of one log.
#[derive(Debug, Default)]
struct LogRoom {
    /// The numbers of its newest files, and their descriptors for writing.
    files: BTreeMap<u64, Weak<File>>,
    /// Bytes and syncs of this period and the one before.
    loads: [(u64, u64); 2],
    /// The offset up to which it gets room. It can be beyond the current file.
    goal: u64,
    /// Why its next file could not be created, and the step of the first attempt.
    missing: Option<(String, u64)>,
    /// The step since which it waits for room that its current file cannot get.
    stuck_at: Option<u64>,
    /// The bytes that it has written to a full disk since they were last recycled.
    recent_bytes: u64,
}

impl LogRoom {
    fn load_bytes(&self) -> u64 {
        self.loads[0].0 + self.loads[1].0
    }

    fn is_quiet(&self) -> bool {
        self.load_bytes() < LOG_START_BYTES
    }

    fn fill(&self) -> Fill {
        Fill::for_writes(self.load_bytes(), self.loads[0].1 + self.loads[1].1)
    }
}

/// The files of a log during one call of [`Archive::tend`].
struct Pair {
    owner: u16,
    current: Arc<DataFile>,
    next: Option<Arc<DataFile>>,
    claimed: u64,
}

/// Serves the writers of logs.
impl Archive {
    /// Claims a log file up to `end` for a write. Returns false if the file has to grow first.
    pub(crate) fn claim(&self, file: &DataFile, end: u64, syncs: bool) -> bool {
        let mut usage = file.usage();
        let has_room = length_for(file, end) <= file.length();
        let is_low = usage.low_at.take_if(|at| *at <= end).is_some();
        let asks = is_low || usage.claimed == 0 || !has_room && end > usage.claimed;
        usage.load.0 += end.saturating_sub(usage.claimed);
        usage.load.1 += u64::from(has_room && syncs);
        usage.claimed = end;
        drop(usage);
        if asks {
            self.ask_to_tend();
        }
        has_room
    }

    /// Returns when a log file has room for a synced write up to `end`. On a full disk this waits,
    /// as a write to a stalled disk does.
    pub fn make_room(&self, file: &DataFile, end: u64) {
        while !self.claim(file, end, true) {
            match self.growth.state.try_lock().ok().map(|mut it| self.serve_writers(&mut it).1) {
                Some(true) => {}
                Some(false) => thread::sleep(STEP / 5),
                None => thread::sleep(TURN_PAUSE),
            }
        }
    }

    /// Returns how many bytes may wait to be written to a log, so that disk and memory have room.
    #[inline]
    pub(crate) fn behind_bytes_max(&self) -> usize {
        self.growth.behind_bytes_max.load(Relaxed)
    }

    /// Returns up to how many waiting bytes a log accepts dead letters, and short answers to
    /// callers. They may use the room that puts have left, since a checkpoint frees their
    /// originals.
    #[inline]
    pub(crate) fn moved_bytes_max(&self) -> [usize; 2] {
        self.growth.moved_bytes_max.each_ref().map(|bytes| bytes.load(Relaxed))
    }

    /// Names the doorbells of the shards, which are rung when their logs can continue.
    pub(crate) fn wake_with(&self, doorbells: Vec<Arc<Doorbell>>) {
        self.growth.doorbells.get_or_init(|| doorbells);
    }

    pub(crate) fn wake(&self, owner: u16) {
        let doorbell = self.growth.doorbells.get().and_then(|all| all.get(usize::from(owner)));
        doorbell.into_iter().for_each(|doorbell| _ = doorbell.ring_if_parked());
    }

    /// Names the thread that calls [`Archive::tend`], and parks in between.
    pub(crate) fn tend_with(&self, thread: Thread) {
        self.growth.thread.get_or_init(|| thread);
    }

    pub(crate) fn ask_to_tend(&self) {
        // Pairs with the swap in `tend`. A plain store would hide the release of another shard.
        self.growth.is_due.fetch_or(true, Release);
        self.growth.thread.get().into_iter().for_each(Thread::unpark);
    }
}

/// Changes the lengths of log files.
impl Archive {
    /// Gives room to all logs that wait for it, and then changes one file by a short step. Returns
    /// true if it should be called again at once.
    pub fn tend(&self) -> bool {
        // Pairs with the write in `ask_to_tend`.
        if !self.growth.is_due.swap(false, Acquire) {
            return false;
        }
        let state = &mut *lock(&self.growth.state);
        let (mut pairs, _) = self.serve_writers(state);
        if pairs.is_empty() {
            return false;
        }
        self.review_failure(state);
        self.keep_reserves(state);
        self.retire(state, &mut pairs);
        let has_resized = self.resize_one(state, &mut pairs);
        self.judge(state);
        self.growth.is_due.fetch_or(has_resized, Relaxed);
        has_resized
    }

    /// Returns the files of all logs, and whether each has the room that it has claimed.
    fn serve_writers(&self, state: &mut State) -> (Vec<Pair>, bool) {
        let period = self.growth.steps.load(Relaxed) / PERIOD_STEPS;
        if std::mem::replace(&mut state.period, period) != period {
            state.logs.values_mut().for_each(|log| log.loads = [(0, 0), log.loads[0]]);
        }
        let logs = state.logs.iter_mut();
        let pairs: Vec<_> = logs.filter_map(|(owner, log)| self.follow(*owner, log)).collect();
        for pair in &pairs {
            let is_short = length_for(&pair.current, pair.claimed) > pair.current.length();
            if !is_short || self.serve(state, pair) {
                state.logs.entry(pair.owner).or_default().stuck_at = None;
            }
            if is_short {
                // The shard has to know of a full disk before it accepts the next put.
                self.judge(state);
                self.wake(pair.owner);
            }
        }
        let is_stuck = state.logs.values().any(|log| log.stuck_at.is_some());
        self.growth.is_stuck.store(is_stuck, Relaxed);
        self.judge(state);
        self.recycle(state, &pairs);
        (pairs, !is_stuck)
    }

    /// Gives the current file of a log the room that it has claimed. Returns false if it must wait.
    fn serve(&self, state: &mut State, Pair { owner, current, claimed, .. }: &Pair) -> bool {
        let (log, needed) = (&state.logs[owner], length_for(current, *claimed));
        // The log must not wait for zeros, but short writes should reach them soon.
        let most = if log.fill() == Fill::Zeros { SLACK_BYTES } else { RESIZED_BYTES };
        let ample = claimed + self.ahead_bytes(log, busy(state)).min(most);
        let ample = length_for(current, ample.min(current.whole_bytes())).max(needed);
        let is_roomy = !self.is_full() && ample - current.length() <= self.log_room_bytes(false);
        if is_roomy && resize(log, current, ample, Fill::Allocated).is_ok() {
            return true;
        }
        let is_overdue = self.is_overdue(log.stuck_at);
        self.keep_reserves(state);
        let grow = |state: &State| resize(&state.logs[owner], current, needed, Fill::Allocated);
        let grown = self.with_reserves(state, needed - current.length(), is_overdue, grow);
        let Err(error) = grown else { return true };
        self.note_failure(state, &error);
        state.logs.entry(*owner).or_default().stuck_at.get_or_insert_with(|| {
            self.set_may_free(true);
            self.growth.steps.load(Relaxed)
        });
        // The next file may have enough room, and a checkpoint can then free this one.
        current.retire();
        false
    }

    /// Returns true if no checkpoint has brought the room for which a log waits since a step. One
    /// that began before the disk was full does not count: it, or the next one, needs the reserve.
    fn is_overdue(&self, since: Option<u64>) -> bool {
        let since = since.map(|at| at.max(self.growth.unaware_until.load(Relaxed)));
        since.is_some_and(|at| self.growth.steps.load(Relaxed).saturating_sub(at) >= STUCK_STEPS)
    }

    /// On a full disk, lets a checkpoint free the entries of consumers as soon as they have as many
    /// bytes as are left. So deliveries and returns use the same room again and again.
    fn recycle(&self, state: &mut State, pairs: &[Pair]) {
        let is_full = self.is_full();
        let logged: u64 = state.logs.values().map(|log| log.recent_bytes).sum();
        if is_full && logged < self.log_room_bytes(true).max(LOG_START_BYTES) {
            return;
        }
        state.logs.values_mut().for_each(|log| log.recent_bytes = 0);
        for Pair { current, claimed, .. } in pairs.iter().filter(|_| is_full) {
            // Room ahead of the entries would be freed, and another program could take it.
            if *claimed > LOG_START_BYTES && current.length() <= claimed + LOG_START_BYTES {
                current.retire();
            }
            self.set_may_free(true);
        }
    }

    /// Returns true if a log waits for room that only a checkpoint can bring.
    pub(in crate::storage) fn is_stuck(&self) -> bool {
        self.growth.is_stuck.load(Relaxed)
    }

    /// Notes what a log has written, and frees the end of each file that it has left.
    fn follow(&self, owner: u16, log: &mut LogRoom) -> Option<Pair> {
        // With this lock, no file is found that a sweep has begun to free.
        let all = lock(&self.files);
        let find = |number: &u64| all.all.get(&(FileKind::Log, owner, *number)).cloned();
        let mut files: Vec<_> = log.files.keys().filter_map(find).collect();
        drop(all);
        for file in &files {
            let (bytes, syncs) = std::mem::take(&mut file.usage().load);
            log.loads[0] = (log.loads[0].0 + bytes, log.loads[0].1 + syncs);
            log.recent_bytes += bytes;
        }
        let left = files.iter().rposition(|file| file.usage().claimed > 0).unwrap_or(0);
        for file in files.drain(..left) {
            let used = length_for(&file, file.usage().claimed);
            if used < file.length() - file.length() / 8 && self.can_grow() {
                // Otherwise the room is freed with the file.
                let _ = resize(log, &file, used, Fill::Allocated);
            }
            if file.is_retired() || !self.can_grow() {
                self.set_may_free(true);
            }
        }
        let mut files = files.into_iter();
        let (current, next) = (files.next()?, files.next());
        if log.files.extract_if(..current.stored.header.number, |_, _| true).count() > 0 {
            log.goal = 0;
        }
        let claimed = current.usage().claimed;
        Some(Pair { owner, current, next, claimed })
    }

    /// Returns the room that a log should have after its entries.
    fn ahead_bytes(&self, log: &LogRoom, busy: usize) -> u64 {
        let most = self.own_room().ahead_bytes_max(busy).min(2 * self.sizes().log_bytes);
        (AHEAD_PER_LOAD * log.load_bytes()).min(most).max(LOG_START_BYTES / 2)
    }

    /// Brings one file closer to the goal of its log, first where the least room is left. Returns
    /// false if there is none.
    fn resize_one(&self, state: &mut State, pairs: &mut [Pair]) -> bool {
        let (busy, is_full) = (busy(state), self.is_full());
        pairs.sort_by_key(|it| it.current.length().saturating_sub(it.claimed));
        for Pair { owner, current, next, claimed } in &*pairs {
            let log = state.logs.get_mut(owner).expect("each pair has a log");
            let ahead = self.ahead_bytes(log, busy);
            if !(claimed + ahead / 2 + 1..=claimed + ahead).contains(&log.goal) {
                log.goal = claimed + ahead;
            }
            current.usage().low_at = Some(log.goal - ahead / 2);
            let slack = match (is_full, log.is_quiet()) {
                (false, _) => (2 * ahead).max(SLACK_BYTES),
                (true, true) if self.room().free_bytes > 0 => 0,
                // Another program could take the room that the consumers need.
                (true, _) => continue,
            };
            let beyond = log.goal.saturating_sub(current.whole_bytes()).max(1);
            for (file, goal) in [(current, log.goal)].into_iter().chain(next.iter().zip([beyond])) {
                let used = file.usage().claimed;
                let wanted = length_for(file, goal.min(file.whole_bytes()).max(used));
                let outcome = if wanted > file.length() && !is_full {
                    let fill = self.fill_for(log.fill());
                    let step = match fill {
                        Fill::Zeros => SYNC_STEP_BYTES as u64,
                        Fill::Allocated => RESIZED_BYTES,
                    };
                    resize(log, file, wanted.min(file.length() + step), fill)
                } else if wanted + slack < file.length() {
                    let length = wanted.max(file.length().saturating_sub(RESIZED_BYTES));
                    resize(log, file, length, Fill::Allocated)
                } else {
                    continue;
                };
                return outcome.inspect_err(|error| self.note_failure(state, error)).is_ok();
            }
        }
        false
    }

    /// Retires the largest current files if all have too many bytes together, and those of quiet
    /// logs if most of their payloads have ended.
    fn retire(&self, state: &State, pairs: &mut [Pair]) {
        let (is_full, retained) = (self.is_full(), self.retained_bytes());
        // Beside a large backlog, a little room is not worth another file.
        let worth = (retained / 16 / pairs.len() as u64).max(SLACK_BYTES);
        let (mut kept, mut quiet) = (0, 0);
        pairs.sort_by_key(|pair| pair.claimed);
        for Pair { owner, current, next, claimed } in &*pairs {
            let is_quiet = state.logs[owner].is_quiet() && *claimed >= worth;
            let is_wasteful = (is_quiet || is_full) && current.usage().ended_bytes > claimed / 2;
            kept += if current.is_retired() { 0 } else { *claimed };
            quiet += if is_quiet { *claimed } else { 0 };
            if *claimed > LOG_START_BYTES
                && (is_wasteful || kept > self.own_room().current_bytes_max())
            {
                current.retire();
                next.iter().for_each(|_| self.wake(*owner));
            }
        }
        self.growth.quiet_bytes.store(quiet, Relaxed);
        let is_quiet = busy(state) == 0;
        if !self.growth.is_quiet.swap(is_quiet, Relaxed) && is_quiet && retained > 0 {
            self.set_may_free(true);
        }
    }

    /// Counts a [`STEP`].
    pub(crate) fn note_step(&self) {
        self.growth.steps.fetch_add(1, Relaxed);
        self.ask_to_tend();
    }

    /// Returns true if no log has written much in the last seconds.
    pub(crate) fn is_quiet(&self) -> bool {
        self.growth.is_quiet.load(Relaxed)
    }

    /// Returns the bytes in the current files of quiet logs.
    pub(crate) fn quiet_bytes(&self) -> u64 {
        self.growth.quiet_bytes.load(Relaxed)
    }

    /// Returns true if the load of a log is worth a whole file that is ready.
    pub(super) fn needs_whole_file(&self, owner: u16) -> bool {
        let (state, whole) = (lock(&self.growth.state), self.sizes().log_bytes);
        let is_busy = |log| self.ahead_bytes(log, busy(&state)) >= whole;
        whole <= LOG_START_BYTES || state.logs.get(&owner).is_some_and(is_busy)
    }

    /// Creates the next file of a log with `create`, and lets it grow from now on. As a last
    /// resort, `create` gets the path and the length of the reserve, and turns it into that file.
    pub(super) fn add_log_file(
        &self,
        owner: u16,
        need: Need,
        mut create: impl FnMut(Option<(PathBuf, u64)>) -> Result<Prepared, StorageError>,
    ) -> Result<Prepared, StorageError> {
        let (mut outcome, state) = (create(None), &mut *lock(&self.growth.state));
        let log = state.logs.get(&owner);
        let is_awaited = need != Need::Later || log.is_some_and(|it| it.stuck_at.is_some());
        let missing_since = log.and_then(|it| it.missing.as_ref().map(|(_, step)| *step));
        if outcome.as_ref().is_err_and(StorageError::is_full) {
            // Without a next file, the current one is never freed.
            let is_last_resort = need != Need::Later || self.is_overdue(missing_since);
            outcome = self.with_reserves(state, LOG_START_BYTES, is_last_resort, |_| create(None));
        }
        // A single log has no other one that could need the reserve more.
        if (is_awaited || state.loses_freed_room && state.logs.len() == 1)
            && outcome.as_ref().is_err_and(StorageError::is_full)
            && let reserved @ LOG_START_BYTES.. =
                self.reserved_in(LOG_RESERVE) / LOG_START_BYTES * LOG_START_BYTES
        {
            outcome = create(Some((self.folder.path().join(LOG_RESERVE), reserved)));
        }
        outcome.as_ref().err().into_iter().for_each(StorageError::end_if_disk_failed);
        let log = state.logs.entry(owner).or_default();
        let since = missing_since.unwrap_or_else(|| self.growth.steps.load(Relaxed));
        log.missing =
            outcome.as_ref().err().map(|it| (format!("no log file can be created: {it}"), since));
        if let Ok(Prepared { file, data, .. }) = &outcome {
            self.register(data.clone());
            log.files.insert(data.stored.header.number, Arc::downgrade(file));
            state.has_begun = true;
        }
        self.judge(state);
        self.growth.is_due.fetch_or(true, Relaxed);
        outcome
    }

    /// Lets a file grow in which its log has resumed.
    pub(super) fn let_grow(&self, Prepared { file, data, .. }: &Prepared) {
        let (state, header) = (&mut *lock(&self.growth.state), &data.stored.header);
        let log = state.logs.entry(header.owner).or_default();
        log.files.insert(header.number, Arc::downgrade(file));
        self.judge(state);
        self.growth.is_due.fetch_or(true, Relaxed);
    }

    /// Returns true if this run has created a log file.
    pub(super) fn has_begun(&self) -> bool {
        lock(&self.growth.state).has_begun
    }
}

/// Returns the number of logs that are not quiet.
fn busy(state: &State) -> usize {
    state.logs.values().filter(|log| !log.is_quiet()).count()
}

/// Returns the length that a file needs for entries up to `end`. A write and the growth of its file
/// then never share a page.
fn length_for(file: &DataFile, end: u64) -> u64 {
    end.next_multiple_of(LOG_START_BYTES).min(end.max(file.whole_bytes()))
}

/// Gives a file of a log another length, but never less than the log has claimed.
fn resize(log: &LogRoom, data: &DataFile, length: u64, fill: Fill) -> Result<(), StorageError> {
    let (path, before) = (&data.stored.path, data.length());
    // The kernel reports a failed write once for each descriptor, and the log must see it too. So
    // its descriptor is used only if the process has none left, and not synced.
    let (file, is_own) = match File::options().write(true).open(path) {
        Ok(file) => (Arc::new(file), true),
        Err(error) => {
            let of_log = log.files.get(&data.stored.header.number).and_then(Weak::upgrade);
            (of_log.ok_or(error).map_err(StorageError::at(path))?, false)
        }
    };
    let outcome = if length > before {
        let sync = || if is_own { file.sync_data() } else { Ok(()) };
        extend(&file, before..length, fill, sync).map(|()| data.set_length(length))
    } else {
        let usage = data.usage();
        data.set_length(length_for(data, length.max(usage.claimed)).min(before));
        drop(usage);
        file.set_len(data.length())
    };
    outcome.map_err(StorageError::at(path)).inspect_err(StorageError::end_if_disk_failed)
}
