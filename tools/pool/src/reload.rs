//! Loads the user's code, notices when it changes, and replaces the workers that run old code.
//!
//! If new code cannot start, the pool keeps or resumes the last code that has worked.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tokio::task::JoinHandle;

use super::launch::{Launcher, WORKS_AFTER, Work};
use super::lines::Manner;
use super::pool::{Event, Pool};
use super::release::Release;
use super::supervise::{START_PAUSE_MAX, pause};
use super::worker::{State, Verdict, Worker};

/// How often files are checked for changes.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A load that takes longer is logged, and is given up when the code changes.
const SLOW_LOAD: Duration = Duration::from_secs(5);
/// Most entries of folders that are checked for changes while the code cannot be loaded.
const ENTRIES_MAX: usize = 5_000;

/// Characters of the reason for a failed reload in the pool's report.
const REASON_CHARS_MAX: usize = 200;

/// Identifies the content of a file: its device, inode, length and time of change.
type Stamp = Option<(u64, u64, u64, SystemTime)>;

fn stamp(file: &Path) -> Stamp {
    let file = file.metadata().ok()?;
    Some((file.dev(), file.ino(), file.len(), file.modified().ok()?))
}

/// The user's code, and the state of its loading.
pub struct Code {
    pub launcher: Option<Arc<Launcher>>,
    /// Whether a worker could begin with it. Until then, workers with older code continue.
    pub works: bool,
    /// The last code that has worked.
    pub good: Option<Arc<Launcher>>,
    /// Why later code does not.
    pub failed_reload: Option<String>,
    /// Whether the last load was one of that code, whose template had ended.
    is_restoring: bool,
    /// The working directory as the user has named it, which may be a link to the current release.
    folder: Option<PathBuf>,
    /// Counts the loads. Only the last one matters.
    loads: u64,
    /// The task of the load that is under way.
    pub loading: Option<JoinHandle<()>>,
    /// When the load becomes slow, until that was logged.
    slow_at: Option<Instant>,
    /// How the workers with this code answer.
    pub manner: Rc<Cell<Manner>>,
    /// The log of the last process that has failed to start.
    pub failed_log: Vec<u8>,
    /// When the last load began.
    began: SystemTime,
    /// Loads that have failed one after the other, and when the next one begins.
    failures: u32,
    retry: Option<Instant>,
    /// The last reason for which workers could not start.
    complaint: String,
    files: BTreeMap<PathBuf, Stamp>,
    /// The Python files of the working directory when the last load began. A load that has failed
    /// may need a file that did not exist.
    sources: u64,
    checked: Instant,
}

impl Code {
    pub fn new() -> Self {
        let folder = std::env::var_os("PWD").map(PathBuf::from);
        Self {
            launcher: None,
            works: false,
            good: None,
            failed_reload: None,
            is_restoring: false,
            folder: folder.filter(|folder| folder.is_absolute() && is_current(folder)),
            loads: 0,
            loading: None,
            slow_at: None,
            manner: Rc::default(),
            failed_log: Vec::new(),
            began: SystemTime::now(),
            failures: 0,
            retry: None,
            complaint: String::new(),
            files: BTreeMap::new(),
            sources: 0,
            checked: Instant::now(),
        }
    }

    /// Logs why workers cannot start, unless the last reason was the same.
    fn complain(&mut self, why: &str, is_new: bool) {
        if is_new && self.good.is_some() {
            let last_line = why.trim_end().lines().next_back().unwrap_or_default();
            self.failed_reload = Some(last_line.chars().take(REASON_CHARS_MAX).collect());
        }
        if why != self.complaint {
            log::error!("the workers cannot start: {}", why.trim_end());
            why.clone_into(&mut self.complaint);
        }
    }

    /// Remembers the current code once it has worked.
    pub fn note_if_good(&mut self) {
        if let Some(launcher) = self.launcher.as_ref().filter(|_| self.works)
            && self.good.as_ref().is_none_or(|good| !Arc::ptr_eq(good, launcher))
        {
            self.good = Some(Arc::clone(launcher));
            self.failed_reload.take_if(|_| !self.is_restoring);
        }
    }

    /// The release that is deployed now. This process enters its directory.
    fn deployed(&self, work: &Work) -> std::io::Result<Release> {
        if let Some(folder) = &self.folder
            && let Err(error) = std::env::set_current_dir(folder)
        {
            log::warn!("staying in the old folder: {}: {error}", folder.display());
        }
        Release::current(
            work.words(),
            self.folder.is_some() && self.folder != std::env::current_dir().ok(),
        )
    }

    /// Returns true while it is loaded, unless the last attempt has failed.
    pub fn is_on_its_way(&self) -> bool {
        self.loading.is_some() && self.complaint.is_empty()
    }

    /// Gives up the load that is under way, which ends its process.
    pub fn stop_loading(&self) {
        self.loading.iter().for_each(JoinHandle::abort);
    }

    /// Adds the files that the code has turned out to need.
    fn list_files(&mut self) {
        // The load may have missed a change that was made after it began.
        let since_load = self.began..SystemTime::now();
        let as_loaded = |file: &PathBuf| stamp(file).filter(|it| !since_load.contains(&it.3));
        for file in self.launcher.iter().flat_map(|launcher| launcher.files()) {
            self.files.entry(file).or_insert_with_key(as_loaded);
        }
    }

    /// The file or folder that has changed since the last load, if there is one.
    fn change(&self) -> Option<&Path> {
        let switched = self.folder.as_deref().filter(|it| it.is_dir() && !is_current(it));
        let changed = || self.files.iter().find(|(file, before)| stamp(file) != **before);
        let has_trouble = !self.complaint.is_empty() || self.loading.is_some();
        let is_repaired = || has_trouble && sources() != self.sources;
        let changed = switched.or_else(|| changed().map(|(file, _)| file.as_path()));
        changed.or_else(|| is_repaired().then_some(Path::new("a Python file")))
    }
}

/// Whether a path leads to the working directory.
fn is_current(folder: &Path) -> bool {
    let inode = |path| stamp(path).map(|(device, inode, ..)| (device, inode));
    inode(folder) == inode(Path::new("."))
}

/// A checksum of the stamps of the Python files below the working directory, the nearest first.
fn sources() -> u64 {
    let (mut folders, mut next) = (vec![PathBuf::from(".")], 0);
    let (mut sum, mut left) = (DefaultHasher::new(), ENTRIES_MAX);
    while let Some(folder) = folders.get(next) {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten().take(left) {
            let (name, path) = (entry.file_name(), entry.path());
            if path.extension().is_some_and(|ending| ending == "py") {
                stamp(&path).hash(&mut sum);
            } else if entry.file_type().is_ok_and(|kind| kind.is_dir())
                && !name.as_encoded_bytes().starts_with(b".")
                && name != "__pycache__"
            {
                folders.push(path);
            }
            left -= 1;
        }
        next += 1;
    }
    sum.finish()
}

/// Loads the code. If the pool has no worker to spare, an additional process tries it first.
async fn prepare(
    work: Work,
    release: std::io::Result<Arc<Release>>,
    is_alone: bool,
) -> std::io::Result<Result<Launcher, String>> {
    Ok(match Launcher::new(work, release?).await? {
        Ok(launcher) if is_alone && !launcher.is_ready_at_once() => {
            launcher.try_out().await?.map(|()| launcher)
        }
        loaded => loaded,
    })
}

impl Pool {
    /// Loads the code that is deployed now, because the user has asked for it or changed it.
    pub fn reload(&mut self) {
        self.code.complaint.clear();
        self.code.failed_log.clear();
        self.code.failures = 0;
        self.load(None);
    }

    /// Begins to load the user's code: that of an earlier release, or else the deployed one.
    pub fn load(&mut self, earlier: Option<Arc<Release>>) {
        if self.ending.is_some() {
            return;
        }
        let code = &mut self.code;
        code.is_restoring = earlier.is_some();
        let release = earlier.map_or_else(|| code.deployed(&self.options.work).map(Arc::new), Ok);
        code.files.iter_mut().for_each(|(file, before)| *before = stamp(file));
        if self.options.reload {
            code.sources = sources();
        }
        code.stop_loading();
        (code.loads, code.retry) = (code.loads + 1, None);
        code.slow_at = Some(Instant::now() + SLOW_LOAD);
        code.began = SystemTime::now();
        let (events, work, number) = (self.events.clone(), self.options.work.clone(), code.loads);
        let is_alone = matches!(&self.workers[..], [only] if only.state == State::Running);
        code.loading = Some(tokio::spawn(async move {
            let loaded = prepare(work, release, is_alone).await;
            let loaded = loaded.unwrap_or_else(|error| Err(format!("cannot be started: {error}")));
            events.send(Event::Loaded(number, Box::new(loaded)));
        }));
    }

    pub fn note_loaded(&mut self, number: u64, launcher: Result<Launcher, String>) {
        let code = &mut self.code;
        if number != code.loads {
            return;
        }
        code.loading = None;
        let launcher = match launcher {
            Ok(launcher) => launcher,
            Err(why) => {
                code.complain(&why, !code.is_restoring);
                (code.failures, code.slow_at) = (code.failures + 1, None);
                code.retry = Some(Instant::now() + pause(code.failures, START_PAUSE_MAX));
                return;
            }
        };
        (code.works, code.failures) = (launcher.is_ready_at_once(), 0);
        code.complaint.clear();
        self.workers.iter_mut().for_each(|worker| worker.is_outdated = true);
        self.switch_to(Arc::new(launcher));
        self.code.files.clear();
        self.code.list_files();
    }

    /// Handles the failed start of a worker with the current code.
    pub fn note_broken_code(&mut self, why: &str) {
        let code = &mut self.code;
        code.complain(why, !code.works && !code.is_restoring);
        let Some(current) = code.launcher.as_ref().filter(|_| code.loading.is_none()) else {
            return;
        };
        // Files that were changed in place have only survived in a template.
        let has_survived = |good: &Arc<Launcher>| match good.is_ready_at_once() {
            true => good.is_alive(),
            false => !good.release.shares_files_with(&current.release) && !good.release.is_gone(),
        };
        if let Some(good) = code.good.clone().filter(|good| !code.works && has_survived(good)) {
            log::warn!("the pool continues with {}, until the next reload", good.release.name());
            code.works = true;
            for worker in &mut self.workers {
                worker.is_outdated =
                    !worker.release.as_ref().is_some_and(|it| Arc::ptr_eq(it, &good.release));
            }
            self.switch_to(good);
        } else if current.release.is_gone()
            && code
                .deployed(&self.options.work)
                .is_ok_and(|it| !it.shares_files_with(&current.release))
        {
            self.load(None);
        }
    }

    /// Starts all further workers with this launcher.
    fn switch_to(&mut self, launcher: Arc<Launcher>) {
        if let Some(limits) = launcher.task_limits() {
            self.attempts.set_task_limits(limits.clone());
        }
        (self.code.launcher, self.code.manner) = (Some(launcher), Rc::default());
        let now = Instant::now();
        for worker in &mut self.workers {
            worker.failed_starts = 0;
            if let State::Pausing(until) = &mut worker.state {
                *until = now;
            }
            // Its import may hang.
            if worker.state == State::Starting {
                worker.condemn(Verdict::PoolEnded);
            }
        }
    }

    /// Loads the code again if there is none or it has changed, and notices when new code works.
    pub fn look_at_code(&mut self, now: Instant) {
        let has_lasted = |worker: &Worker| {
            let is_new = worker.state == State::Running && !worker.is_outdated;
            is_new && now - worker.started >= WORKS_AFTER
        };
        let code = &mut self.code;
        code.works = code.works || self.workers.iter().any(has_lasted);
        let is_importing = code.loading.is_some()
            || code.complaint.is_empty()
                && !code.works
                && self.workers.iter().any(|worker| worker.state == State::Starting);
        if code.slow_at.take_if(|at| *at <= now).is_some() && is_importing {
            let time = humantime::format_duration(SLOW_LOAD);
            log::warn!("the code is still being loaded after {time}: its import may hang");
        }
        if code.loading.is_some() && code.slow_at.is_some() || self.ending.is_some() {
            return;
        }
        let has_none = code.launcher.is_none() && code.loading.is_none();
        if has_none && code.retry.is_none_or(|at| at <= now) {
            // If the last good release fails too, the deployed one gets every second attempt.
            let good = code.good.as_ref().filter(|_| code.failures == 0 || !code.is_restoring);
            let good = good.map(|good| Arc::clone(&good.release));
            return self.load(good);
        }
        if self.options.reload && now - code.checked >= CHECK_EVERY {
            code.checked = now;
            code.list_files();
            if let Some(file) = code.change() {
                log::info!("{} has changed: loading the code again", file.display());
                self.reload();
            }
        }
    }

    /// Lets workers with old code end after their current job. While it is unknown whether the new
    /// code works, only one worker is at stake.
    pub fn retire_outdated(&mut self) {
        let is_old = |worker: &Worker| worker.state == State::Running && worker.is_outdated;
        if self.code.works {
            for number in 0..self.workers.len() {
                if is_old(&self.workers[number]) {
                    self.retire(number);
                }
            }
            return;
        }
        let ends_soon = |worker: &Worker| worker.jobs.is_empty() || worker.is_fast();
        let is_trying = |worker: &Worker| match worker.state {
            State::Running => !worker.is_outdated,
            State::Retiring => ends_soon(worker),
            State::Pausing(_) | State::Starting => true,
        };
        if !self.workers.iter().any(is_trying)
            && let Some(number) = self.workers.iter().position(|it| is_old(it) && ends_soon(it))
        {
            self.retire(number);
        }
    }
}
