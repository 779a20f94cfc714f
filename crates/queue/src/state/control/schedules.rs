//! The schedules of one queue, by their names and their next times.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use ringway_requests::words::{FullRule, FullSchedule, Refusal, Run, Schedule, from_json, to_json};
use ringway_workflows::{Size, tree_bytes};

use crate::clock::Now;
use crate::containers::pages::Table;
use crate::log::changes::{Change, Changes};
use crate::state::queue::Queue;

/// The longest time until a step of the wall clock is noticed.
const LOOK_MS: u64 = 10_000;

/// A clock that goes back by at most this much lets schedules wait for their next times.
pub(crate) const STEP_BACK_MS: u64 = 60_000;

/// The end of the reason for which a schedule does not run after its owner was revoked.
pub const OWNER_REFUSED: &str = "may no longer put into the queue: set it again as another user";

/// Maximum number of schedules that one call runs.
pub(crate) const RUNS_PER_CALL_MAX: usize = 16;

/// Bytes for which a schedule counts in addition to its texts: about the memory of its entries.
const ENTRY_BYTES: usize = 512;
/// Bytes of a change of a schedule, without its two texts.
const CHANGE_BYTES: usize = 13;

/// Returns the bytes for which a schedule counts in quotas.
pub(crate) fn counted_bytes(rule: &FullRule) -> u64 {
    let optional = [&rule.zone, &rule.payload, &rule.payload_base64, &rule.tenant];
    let texts = optional.into_iter().flatten().chain([&rule.name, &rule.cron]);
    (ENTRY_BYTES + texts.map(String::len).sum::<usize>() + header_bytes(rule, String::len)) as u64
}

/// Returns the memory of the headers of a rule.
fn header_bytes(rule: &FullRule, bytes: fn(&String) -> usize) -> usize {
    let headers = &rule.attributes.headers;
    let texts = headers.iter().map(|(name, value)| bytes(name) + bytes(value));
    tree_bytes::<String, String>(headers.len()) + texts.sum::<usize>()
}

#[derive(Default, Debug)]
pub(crate) struct Entry {
    pub rule: FullRule,
    /// The next time; `None` while the schedule is paused.
    pub next_ms: Option<u64>,
    pub last: Option<Run>,
    pub refused: Option<Refusal>,
    /// The name of its owner; `None` if an unrestricted client has set the schedule.
    pub owner: Option<String>,
    /// When a refusal was last logged, which is not stored.
    pub logged_ms: u64,
    /// A refused run is not tried again before this time, which is not stored.
    pub retry_ms: u64,
    /// The time in the id of the last run by hand, which is not stored either.
    pub manual_ms: u64,
    /// The bytes of its rule in JSON, and the size for which it counts in its table.
    rule_bytes: usize,
    size: Size,
}

impl Entry {
    /// Of the schedules that are due together, the one that has waited longest comes first.
    fn key(&self) -> Option<(u64, u64, String)> {
        self.next_ms.map(|ms| (ms.max(self.retry_ms), ms, self.rule.name.clone()))
    }

    /// Returns true if it should run, and its last run has put no message.
    pub(crate) fn is_failing(&self) -> bool {
        let ran_ms = self.last.as_ref().map(|run| run.at_ms);
        self.next_ms.is_some() && self.refused.as_ref().is_some_and(|it| Some(it.at_ms) > ran_ms)
    }

    pub(crate) fn has_refusal(&self, reason: &str) -> bool {
        self.refused.as_ref().is_some_and(|it| it.reason == reason)
    }

    pub(crate) fn refuse(&mut self, reason: String, now: Now) {
        // It must be later than the last run, also if the clock was wrong then.
        self.last.iter_mut().for_each(|run| run.at_ms = run.at_ms.min(now.wall_ms - 1));
        self.refused = Some(Refusal { at_ms: now.wall_ms, reason });
    }

    /// Forgets the refusal of an owner, because the schedule has one that may put.
    pub(crate) fn forget_refused_owner(&mut self) {
        self.refused.take_if(|it| it.reason.ends_with(OWNER_REFUSED));
    }

    fn measure(&self) -> Size {
        let (rule, name) = (&self.rule, self.rule.name.len());
        let optional = [&rule.zone, &rule.payload, &rule.payload_base64, &rule.tenant, &self.owner];
        let texts = optional.into_iter().flatten().chain([&rule.name, &rule.cron]);
        let texts = texts.chain(self.last.iter().map(|it| &it.id));
        let texts = texts.chain(self.refused.iter().map(|it| &it.reason));
        let heap = size_of::<Self>() + 2 * name + texts.map(String::capacity).sum::<usize>();
        let heap = heap + header_bytes(rule, String::capacity);
        let changes = [self.rule_bytes, self.state().len()].into_iter();
        let changes = changes.chain(self.owner.iter().map(String::len));
        Size::new(heap, changes.map(|bytes| CHANGE_BYTES + name + bytes).sum())
    }

    pub(crate) fn state(&self) -> String {
        to_json(&(self.next_ms, &self.last, &self.refused))
    }

    pub(crate) fn show(&self, queue: &Queue) -> FullSchedule {
        let schedule = Schedule {
            queue: queue.name.as_str().into(),
            rule: self.rule.rule.clone(),
            paused: self.next_ms.is_none(),
            next_ms: self.next_ms,
            last: self.last.clone(),
            refused: self.refused.clone(),
        };
        FullSchedule::new(schedule, self.rule.attributes.clone())
    }
}

/// The schedules of one queue.
#[derive(Default, Debug)]
pub(crate) struct Schedules {
    pub all: BTreeMap<String, Box<Entry>>,
    /// The key of each schedule that is not paused.
    due: BTreeSet<(u64, u64, String)>,
    /// Whether the queue waits for [`Store::run_due_schedules`].
    pub is_woken: bool,
    bytes: u64,
    size: Size,
    /// The number of those that [are failing](Entry::is_failing).
    pub failing: u64,
    /// The runs that this process has left out.
    pub left_out: u64,
    /// The largest difference between the wall clock and the monotonic one since the last review.
    clock_offset_ms: Option<i64>,
    /// While the times and owners are reviewed, the name after which this continues.
    reviewed: Option<String>,
}

impl Schedules {
    pub fn heap_bytes(&self) -> usize {
        self.size.heap
            + tree_bytes::<String, Box<Entry>>(self.all.len())
            + tree_bytes::<(u64, u64, String), ()>(self.due.len())
    }

    pub fn checkpoint_bytes(&self) -> u64 {
        self.size.checkpoint as u64
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns the sum of their [`counted_bytes`].
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the milliseconds until the schedules have to be checked.
    pub fn next_look_ms(&self, now: Now) -> Option<u64> {
        let (at_ms, ..) = self.due.first().filter(|_| !self.is_woken)?;
        Some(at_ms.saturating_sub(now.wall_ms).min(LOOK_MS - now.ms() % LOOK_MS))
    }

    /// Returns true if a schedule is due, and the queue does not wait to run it yet.
    pub fn wake(&mut self, now: Now) -> bool {
        let offset_ms = now.wall_ms.wrapping_sub(now.ms()) as i64;
        // The clock may also have been set before this store took over.
        if self.clock_offset_ms.is_none_or(|known| offset_ms < known - STEP_BACK_MS as i64) {
            (self.reviewed, self.clock_offset_ms) = (Some(String::new()), None);
        }
        self.clock_offset_ms = self.clock_offset_ms.max(Some(offset_ms));
        let has_work = self.first_due(now).is_some() || self.reviewed.is_some() && !self.is_empty();
        has_work && !std::mem::replace(&mut self.is_woken, true)
    }

    /// Lets all schedules be reviewed from the next wake on.
    pub(crate) fn review(&mut self) {
        self.reviewed = Some(String::new());
    }

    /// Returns the name of the next schedule whose time and owner have to be reviewed.
    pub(crate) fn next_to_review(&mut self) -> Option<String> {
        let after = (Bound::Excluded(self.reviewed.take()?), Bound::Unbounded);
        self.reviewed = self.all.range(after).next().map(|(name, _)| name.clone());
        self.reviewed.clone()
    }

    pub(crate) fn first_due(&self, now: Now) -> Option<String> {
        self.due.first().filter(|first| first.0 <= now.wall_ms).map(|first| first.2.clone())
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.all.contains_key(name)
    }

    pub(crate) fn take(&mut self, name: &str) -> Option<Box<Entry>> {
        let entry = self.all.remove(name)?;
        self.size = self.size - entry.size;
        entry.key().map(|key| self.due.remove(&key));
        self.failing -= u64::from(entry.is_failing());
        Some(entry)
    }

    pub(crate) fn insert(&mut self, mut entry: Box<Entry>) {
        entry.size = entry.measure();
        self.size = self.size + entry.size;
        self.due.extend(entry.key());
        self.failing += u64::from(entry.is_failing());
        self.all.insert(entry.rule.name.clone(), entry);
    }

    pub(crate) fn change(&mut self, change: Change<'_>, changes: &mut Changes) {
        changes.record(|| change);
        self.apply(change).expect("this store made the change");
    }

    /// Carries out a change. Returns `None` if it does not fit.
    pub fn apply(&mut self, change: Change<'_>) -> Option<()> {
        match change {
            Change::Scheduled { name, rule: "", .. } => {
                self.bytes -= counted_bytes(&self.take(name)?.rule);
            }
            Change::Scheduled { name, rule, .. } => {
                let old = self.take(name).inspect(|it| self.bytes -= counted_bytes(&it.rule));
                let mut entry = old.unwrap_or_default();
                entry.rule = from_json(rule).ok().filter(|rule: &FullRule| rule.name == name)?;
                entry.rule_bytes = to_json(&entry.rule).len();
                self.bytes += counted_bytes(&entry.rule);
                self.insert(entry);
            }
            Change::ScheduleRan { name, state, .. } => {
                let mut entry = self.take(name)?;
                (entry.next_ms, entry.last, entry.refused) = from_json(state).ok()?;
                self.insert(entry);
            }
            Change::ScheduleOwned { name, owner, .. } => {
                let mut entry = self.take(name)?;
                entry.owner = Some(owner.to_owned()).filter(|it| !it.is_empty());
                self.insert(entry);
            }
            _ => return None,
        }
        Some(())
    }

    /// Passes the schedules on as changes of the queue in this slot.
    pub fn write<E>(
        &self,
        queue: u32,
        mut write: impl FnMut(&Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.all.iter().try_for_each(|(name, entry)| {
            write(&Change::Scheduled { queue, name, rule: &to_json(&entry.rule) })?;
            if let Some(owner) = &entry.owner {
                write(&Change::ScheduleOwned { queue, name, owner })?;
            }
            write(&Change::ScheduleRan { queue, name, state: &entry.state() })
        })
    }
}

impl Table for Schedules {
    fn free_some(&mut self) -> bool {
        for _ in 0..RUNS_PER_CALL_MAX {
            self.all.pop_first();
            self.due.pop_first();
        }
        !self.is_empty()
    }
}
