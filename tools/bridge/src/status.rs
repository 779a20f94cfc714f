//! What a bridge has done, what it waits for, and whether it is stalled.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ringway_command::output::one_line;
use ringway_command::text::several;
use serde::{Deserialize, Serialize};

use crate::bridge::Verdict;
use crate::message::Message;
use crate::queue::Found;
use crate::settings::Bridge;

/// A bridge that has had work for so long without any progress is stalled.
const STALLED_AFTER: Duration = Duration::from_secs(30);
/// How often the same error is logged.
const LOG_EVERY: Duration = Duration::from_secs(60);
/// Different errors that are remembered for that.
const ERRORS_MAX: usize = 8;

/// The state of a bridge, which its thread changes and others read.
#[derive(Debug)]
pub struct Status {
    name: String,
    from: String,
    to: String,
    copied: AtomicU64,
    repeated: AtomicU64,
    rejected: AtomicU64,
    errors: AtomicU64,
    now: Mutex<Moment>,
    /// Where the group of the source and the queue of the target were found.
    pub group: Found,
    pub queue: Found,
}

#[derive(Debug)]
struct Moment {
    /// Since when it has had work, or no connection, and made no progress.
    stuck_since: Option<Instant>,
    /// Messages that the source has for it; `None` if the source does not tell.
    lag: Option<u64>,
    /// When the oldest of them was created, in milliseconds since 1970.
    oldest_ms: Option<u64>,
    /// The last errors, the latest at the end.
    errors: VecDeque<Seen>,
    /// Whether an error was logged after the last progress.
    is_failing: bool,
    /// Whether it is connected and has no batch.
    is_waiting: bool,
}

#[derive(Debug)]
struct Seen {
    text: String,
    last: Instant,
    logged: Instant,
}

/// A bridge as `/bridges` shows it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Report {
    pub name: String,
    pub from: String,
    pub to: String,
    /// Messages written, those that the target had already, and those that it never accepts.
    pub copied: u64,
    pub repeated: u64,
    pub rejected: u64,
    pub errors: u64,
    pub lag: Option<u64>,
    pub oldest_seconds: Option<f64>,
    pub is_stalled: bool,
    pub last_error: Option<String>,
    pub last_error_seconds: Option<f64>,
}

impl Status {
    pub fn new(bridge: &Bridge) -> Self {
        let now = Moment {
            stuck_since: Some(Instant::now()),
            lag: None,
            oldest_ms: None,
            errors: VecDeque::new(),
            is_failing: false,
            is_waiting: false,
        };
        Self {
            name: bridge.name.clone(),
            from: bridge.from.to_string(),
            to: bridge.to.to_string(),
            copied: AtomicU64::new(0),
            repeated: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            now: Mutex::new(now),
            group: Found::default(),
            queue: Found::default(),
        }
    }

    fn now(&self) -> MutexGuard<'_, Moment> {
        self.now.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How many messages it has copied.
    pub fn copied(&self) -> u64 {
        self.copied.load(Relaxed)
    }

    /// The last error, if it is not older than this.
    pub fn error_since(&self, since: Instant) -> Option<String> {
        self.now().errors.back().filter(|seen| seen.last >= since).map(|seen| seen.text.clone())
    }

    /// Both sides are connected, and there is nothing to do yet.
    pub fn connected(&self) {
        self.progress(&mut self.now());
    }

    fn progress(&self, now: &mut Moment) {
        (now.stuck_since, now.is_waiting) = (None, true);
        if std::mem::take(&mut now.is_failing) {
            log::info!("{}: continues", self.name);
        }
    }

    /// A batch is on its way.
    pub fn begin(&self, batch: &[Message]) {
        let created = batch[0].created_ms.and_then(|ms| u64::try_from(ms).ok());
        let mut now = self.now();
        now.stuck_since.get_or_insert_with(Instant::now);
        now.is_waiting = false;
        now.oldest_ms = created.or(now.oldest_ms);
    }

    /// A batch was written and settled.
    pub fn settle(&self, verdicts: &[Verdict]) {
        let mut rejected = (0, "");
        for verdict in verdicts {
            let figure = match verdict {
                Verdict::Rejected(why) => {
                    rejected = (rejected.0 + 1, why);
                    &self.rejected
                }
                Verdict::Repeated => &self.repeated,
                _ => &self.copied,
            };
            figure.fetch_add(1, Relaxed);
        }
        let mut now = self.now();
        self.progress(&mut now);
        if let (1.., why) = rejected {
            let count = several(rejected.0, "message");
            self.report_error(&mut now, &format!("{count} put to the dead letters: {why}"));
        }
    }

    /// The source has so many messages that were not copied. `oldest_ms` is when the oldest one was
    /// created; `None` if the messages themselves say it.
    pub fn observe(&self, lag: u64, oldest_ms: Option<u64>) {
        let mut now = self.now();
        now.lag = Some(lag);
        now.oldest_ms = oldest_ms.or(now.oldest_ms);
        if lag > 0 {
            now.stuck_since.get_or_insert_with(Instant::now);
        } else if now.is_waiting {
            self.progress(&mut now);
        }
    }

    /// The source is connected again, and does not tell how many messages it has.
    pub fn reconnected(&self) {
        let mut now = self.now();
        if now.is_waiting {
            self.progress(&mut now);
        }
    }

    /// Something went wrong, and is tried again.
    pub fn note(&self, error: &str) {
        self.errors.fetch_add(1, Relaxed);
        let mut now = self.now();
        now.stuck_since.get_or_insert_with(Instant::now);
        let is_new = self.report_error(&mut now, error);
        now.is_failing |= is_new;
    }

    /// Messages were lost or changed, and the bridge continues.
    pub fn warn(&self, text: &str) {
        self.errors.fetch_add(1, Relaxed);
        self.report_error(&mut self.now(), text);
    }

    /// Remembers an error, and logs it if that was not done lately. Returns whether it was logged.
    fn report_error(&self, now: &mut Moment, text: &str) -> bool {
        // It can quote a message or a server.
        let (at, text) = (Instant::now(), &*one_line(text.as_bytes()));
        let known = now.errors.iter().position(|seen| seen.text == text);
        let logged = known.and_then(|index| now.errors.remove(index)).map(|seen| seen.logged);
        let logged = logged.filter(|logged| logged.elapsed() < LOG_EVERY);
        if logged.is_none() {
            log::warn!("{}: {text}", self.name);
        }
        if now.errors.len() == ERRORS_MAX {
            now.errors.pop_front();
        }
        let seen = Seen { text: text.to_owned(), last: at, logged: logged.unwrap_or(at) };
        now.errors.push_back(seen);
        logged.is_none()
    }

    /// For how long the source has had messages and sent none.
    pub fn silent_for(&self) -> Option<Duration> {
        let now = self.now();
        now.stuck_since.filter(|_| now.is_waiting).map(|since| since.elapsed())
    }

    pub fn report(&self) -> Report {
        let now = self.now();
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let age = |ms| since_1970.saturating_sub(Duration::from_millis(ms)).as_secs_f64();
        let is_behind = now.lag != Some(0) && now.stuck_since.is_some();
        Report {
            name: self.name.clone(),
            from: self.from.clone(),
            to: self.to.clone(),
            copied: self.copied(),
            repeated: self.repeated.load(Relaxed),
            rejected: self.rejected.load(Relaxed),
            errors: self.errors.load(Relaxed),
            lag: now.lag,
            oldest_seconds: now.oldest_ms.filter(|_| is_behind).map(age),
            is_stalled: now.stuck_since.is_some_and(|since| since.elapsed() > STALLED_AFTER),
            last_error: now.errors.back().map(|seen| seen.text.clone()),
            last_error_seconds: now.errors.back().map(|seen| seen.last.elapsed().as_secs_f64()),
        }
    }
}
