//! Schedules, which put a message at the times of a calendar.
//!
//! A schedule belongs to its queue. So its message and its next time are in the same entry of the
//! log, and a time has one run, whenever the server ends.

use std::ops::Bound;

use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::record::{ID, TASK, TENANT};
use ringway_protocol::request::Put;
use ringway_protocol::{Attribute, Code, QueueId, Records, Rejection, record};
use ringway_requests::words::{
    Attributes, FullRule, FullSchedule, List, Next, Page, Rule, Run, to_json,
};
use ringway_requests::{Recurrence, time_name};
use ringway_workflows::words::payload;
use ringway_workflows::{Refused, SUFFIX, check_headers, task_of_call};

use crate::clock::Now;
use crate::limits::SCHEDULES_PER_QUEUE_MAX;
use crate::log::changes::Change;
use crate::operations::define::invalid;
use crate::state::control::schedules::{Entry, RUNS_PER_CALL_MAX, STEP_BACK_MS, counted_bytes};
use crate::state::placements::Stored;
use crate::state::queue::Queue;
use crate::store::Store;

/// A name and a time together must fit the id of a workflow's instance.
const NAME_BYTES_MAX: usize = 100;

/// A refused run is tried again at the next multiple of so many milliseconds. It is then due
/// together with other runs, and comes before them.
const REFUSED_MS: u64 = 1_000;

/// A time that is this long ago counts as missed.
const MISSED_MS: u64 = 60_000;

const ID_IN_USE: Rejection =
    Rejection::new(Code::Conflict, "other jobs have the id of this run: cancel them");

/// A fixed time of the day is not repeated after the clock has gone back by up to this much, as in
/// cron.
const FIXED_STEP_BACK_MS: u64 = 3 * 3_600_000;

/// Milliseconds between two lines in the log about the refusals of one schedule.
const LOGGED_MS: u64 = 600_000;

/// Decides whether the server accepts a message of so many bytes from the owner of a schedule.
/// Without a length, it only checks the owner's permission.
pub type MayRun<'a> = &'a dyn Fn(Option<&str>, Option<usize>) -> Result<(), Refused>;

/// Maximum number of schedules and queues that one page examines.
const LISTED_MAX: usize = 256;

const NO_SUCH_SCHEDULE: Rejection =
    Rejection::new(Code::NoSuchSchedule, "the queue has no schedule with this name");
const TOO_MANY: Rejection =
    Rejection::new(Code::TooLarge, "a queue has at most 1,000,000 schedules");
const OVERLAPS: Rejection = Rejection::new(Code::Conflict, "the previous run is not finished");
const MISSED: Rejection = Rejection::new(Code::Conflict, "its time was missed by over a minute");

/// Returns the first time of a rule after a time of the wall clock.
fn next_ms(rule: &Rule, after_ms: u64) -> Result<u64, Refused> {
    let recurrence = Recurrence::new(&rule.cron, rule.zone.as_deref()).map_err(invalid)?;
    recurrence.next_ms(after_ms).ok_or_else(|| invalid(format!("no day matches {:?}", rule.cron)))
}

/// Returns the next time of a schedule that is planned for a time, unless the clock has gone far
/// back since then.
fn corrected(rule: &Rule, planned_ms: u64, now: Now) -> u64 {
    let Ok(recurrence) = Recurrence::new(&rule.cron, rule.zone.as_deref()) else {
        return planned_ms;
    };
    let step_ms = if recurrence.is_fixed() { FIXED_STEP_BACK_MS } else { STEP_BACK_MS };
    let is_far = recurrence.next_ms(now.wall_ms + step_ms).is_some_and(|next| next < planned_ms);
    is_far.then(|| recurrence.next_ms(now.wall_ms)).flatten().unwrap_or(planned_ms)
}

/// Returns the record of a run.
fn record_of(rule: &FullRule, id: &str, queue: &Queue) -> Result<Vec<u8>, Refused> {
    let payload =
        payload(rule.payload.as_deref(), rule.payload_base64.as_deref()).map_err(invalid)?;
    let tenant = rule.tenant.as_deref().map(str::as_bytes);
    tenant.map(record::check_label).transpose()?;
    let is_workflow = queue.name.as_str().ends_with(SUFFIX);
    let Attributes { priority, headers, .. } = &rule.attributes;
    let has_task = headers.contains_key(TASK);
    let called = if has_task || is_workflow { None } else { task_of_call(&payload) };
    // A client may give its tasks a priority by default, as Django does. They would starve a run
    // that has none.
    let usual = || (has_task || called.is_some()).then(|| queue.logs.most_used_priority());
    let attributes = [
        Some(Attribute::Header { name: ID, value: id.as_bytes() }),
        // A run that is put again may have had another rule.
        Some(Attribute::Header { name: record::KEEP_EARLIER, value: b"1" }),
        tenant.map(|value| Attribute::Header { name: TENANT, value }),
        // 0.2.0, which may lead the cluster during an upgrade, takes the id from the key.
        is_workflow.then_some(Attribute::Key(id.as_bytes())),
        called.as_ref().map(|task| Attribute::Header { name: TASK, value: task.as_bytes() }),
        priority.or_else(usual).filter(|it| *it > 0).map(Attribute::Priority),
    ];
    let headers = headers.iter().map(|(name, it)| Attribute::Header { name, value: it.as_bytes() });
    let attributes = Vec::from_iter(attributes.into_iter().flatten().chain(headers));
    let mut bytes = Vec::new();
    record::write(&mut bytes, &attributes, &payload);
    Ok(bytes)
}

fn check_attributes(attributes: &Attributes, queue: &Queue) -> Result<(), Refused> {
    if attributes.priority.is_some_and(|priority| priority > 7) {
        return Err(invalid("a priority is 0 to 7"));
    }
    if !attributes.headers.is_empty() && queue.name.as_str().ends_with(SUFFIX) {
        return Err(invalid("an instance has no headers: give them to the steps of its workflow"));
    }
    check_headers(&attributes.headers).map_err(invalid)
}

impl Store {
    /// Creates or replaces a schedule. It stays paused if it was, and keeps its next time unless
    /// its calendar changes, so a program can set its schedules at each start.
    pub fn set_schedule(
        &mut self,
        id: QueueId,
        rule: &FullRule,
        owner: Option<&str>,
        now: Now,
    ) -> Result<FullSchedule, Refused> {
        let (queue, slot, name) = (self.catalog.get_mut(id)?, id.slot() as u32, &*rule.name);
        let is_allowed = |it: char| it.is_alphanumeric() || "._-".contains(it);
        if name.len() > NAME_BYTES_MAX
            || !name.starts_with(char::is_alphanumeric)
            || !name.chars().all(is_allowed)
        {
            return Err(invalid(
                "the name of a schedule is up to 100 bytes of letters, digits, '.', '_' and '-', \
                 and begins with a letter or digit",
            ));
        }
        let next = next_ms(rule, now.wall_ms)?;
        check_attributes(&rule.attributes, queue)?;
        Records::parse(&record_of(rule, name, queue)?, 1)?;
        let old = queue.control.as_ref().and_then(|it| it.schedules.all.get(name));
        let old_bytes = old.map_or(0, |old| counted_bytes(&old.rule));
        if let more @ 1.. = counted_bytes(rule).saturating_sub(old_bytes) {
            self.check_quotas(id, 0, more)?;
        }
        self.note_held(id);
        let schedules = &mut self.catalog.at_mut(slot).control().schedules;
        let next = match schedules.all.get(name) {
            Some(old) if (&old.rule.cron, &old.rule.zone) == (&rule.cron, &rule.zone) => {
                old.next_ms.map(|planned| corrected(rule, planned, now))
            }
            Some(old) => old.next_ms.map(|_| next),
            None if schedules.all.len() >= SCHEDULES_PER_QUEUE_MAX => return Err(TOO_MANY.into()),
            None => Some(next),
        };
        schedules.change(
            Change::Scheduled { queue: slot, name, rule: &to_json(rule) },
            &mut self.segments.changes,
        );
        if schedules.all[name].owner.as_deref() != owner {
            let change =
                Change::ScheduleOwned { queue: slot, name, owner: owner.unwrap_or_default() };
            schedules.change(change, &mut self.segments.changes);
        }
        self.controlled.scheduled.insert(slot);
        self.with_schedule(id, name, now, |_, entry| {
            entry.next_ms = next;
            entry.forget_refused_owner();
            Ok(())
        })
    }

    /// Deletes a schedule, and returns it.
    pub fn remove_schedule(
        &mut self,
        id: QueueId,
        name: &str,
        now: Now,
    ) -> Result<FullSchedule, Refused> {
        let shown = self.with_schedule(id, name, now, |_, _| Ok(()))?;
        let change = Change::Scheduled { queue: id.slot() as u32, name, rule: "" };
        self.catalog.get_mut(id)?.control().schedules.change(change, &mut self.segments.changes);
        self.note_held(id);
        Ok(shown)
    }

    /// Pauses a schedule, or lets it continue with its next time.
    pub fn pause_schedule(
        &mut self,
        id: QueueId,
        name: &str,
        pauses: bool,
        now: Now,
    ) -> Result<FullSchedule, Refused> {
        self.with_schedule(id, name, now, |_, entry| {
            entry.next_ms = if pauses {
                None
            } else {
                entry.next_ms.or(Some(next_ms(&entry.rule, now.wall_ms)?))
            };
            Ok(())
        })
    }

    /// Runs a schedule now. Its next time stays.
    pub fn run_schedule_now(
        &mut self,
        id: QueueId,
        name: &str,
        may_run: MayRun<'_>,
        now: Now,
    ) -> Result<FullSchedule, Refused> {
        // Regular times are whole seconds, so an odd millisecond gives another id.
        self.with_schedule(id, name, now, |store, entry| {
            entry.manual_ms = (entry.manual_ms + 1).max(now.wall_ms) | 1;
            store.run(id, entry, entry.manual_ms, may_run, now)
        })
    }

    /// Refuses a schedule of another user as if there were none.
    pub fn check_schedule_owner(
        &self,
        id: QueueId,
        name: &str,
        owner: &str,
    ) -> Result<(), Rejection> {
        let entry =
            self.catalog.get(id)?.control.as_ref().and_then(|it| it.schedules.all.get(name));
        entry.filter(|it| it.owner.as_deref() == Some(owner)).map(drop).ok_or(NO_SUCH_SCHEDULE)
    }

    /// Removes and returns a queue for which [`Store::run_due_schedules`] has to be called.
    #[inline]
    pub fn next_due_schedules(&mut self) -> Option<QueueId> {
        self.controlled.due.pop_front()
    }

    /// Runs some due schedules of a queue, or reviews them after the clock was set back or the
    /// users were replaced. Returns the number of messages.
    pub fn run_due_schedules(&mut self, id: QueueId, may_run: MayRun<'_>, now: Now) -> u64 {
        let mut runs = 0;
        for _ in 0..RUNS_PER_CALL_MAX {
            let Ok(queue) = self.catalog.get_mut(id) else { return runs };
            let schedules = &mut queue.control().schedules;
            let due = schedules.first_due(now);
            if due.is_none()
                && let Some(name) = schedules.next_to_review()
            {
                self.review_schedule(id, &name, may_run, now);
                continue;
            }
            let Some(name) = due else {
                schedules.is_woken = false;
                self.watch_control(id.slot() as u32, now);
                return runs;
            };
            let ran = self.with_schedule(id, &name, now, |store, entry| {
                runs += u64::from(store.run_due(id, entry, may_run, now));
                Ok(())
            });
            debug_assert!(ran.is_ok(), "a schedule that is due exists");
        }
        self.controlled.due.push_back(id);
        runs
    }

    /// Lets all schedules check whether their owners may still put.
    pub fn review_owners(&mut self, now: Now) {
        for slot in self.controlled.scheduled.clone() {
            self.catalog.at_mut(slot).control().schedules.review();
            self.wake_control_at(slot, now.ns);
        }
    }

    fn review_schedule(&mut self, id: QueueId, name: &str, may_run: MayRun<'_>, now: Now) {
        let reviewed = self.with_schedule(id, name, now, |store, entry| {
            let next_ms = entry.next_ms.map(|planned_ms| corrected(&entry.rule, planned_ms, now));
            if std::mem::replace(&mut entry.next_ms, next_ms) != next_ms {
                let queue = store.name(id)?;
                log::warn!("the clock has gone back: schedule {name} of {queue} follows it");
            }
            (entry.retry_ms, entry.logged_ms) = (0, 0);
            match may_run(entry.owner.as_deref(), None).map_err(|why| why.sentence) {
                Ok(()) => entry.forget_refused_owner(),
                Err(reason) if entry.is_failing() && entry.has_refusal(&reason) => {}
                Err(reason) => {
                    log::warn!("schedule {name} of {} will not run: {reason}", store.name(id)?);
                    entry.refuse(reason, now);
                }
            }
            Ok(())
        });
        debug_assert!(reviewed.is_ok(), "the schedule was just found");
    }

    /// Runs a schedule once for all its times until now. If the message is refused, the schedule
    /// stays due. Returns true if it has put a message.
    fn run_due(&mut self, id: QueueId, entry: &mut Entry, may_run: MayRun<'_>, now: Now) -> bool {
        let due_ms = entry.next_ms.expect("a paused schedule is not due");
        let is_missed = entry.rule.skip_missed && now.wall_ms > due_ms + MISSED_MS;
        let outcome = match is_missed {
            true => Err(MISSED.into()),
            false => self.run(id, entry, due_ms, may_run, now),
        };
        let mut refusal = outcome.as_ref().err().map(|why| why.sentence.clone());
        if outcome.as_ref().is_err_and(|why| why.code != Code::Conflict) {
            entry.retry_ms = (now.wall_ms + 1).next_multiple_of(REFUSED_MS);
        } else {
            let after_ms = now.wall_ms - if is_missed { MISSED_MS } else { 0 };
            // A later version may lack the zone. The schedule is then paused, and says why.
            entry.next_ms =
                next_ms(&entry.rule, after_ms).map_err(|why| refusal = Some(why.sentence)).ok();
        }
        let is_known = |reason: &String| {
            entry.refused.as_ref().is_some_and(|it| it.at_ms >= due_ms && it.reason == *reason)
        };
        if let Some(reason) = refusal.filter(|reason| !is_known(reason)) {
            let (queue, name) = (self.catalog.at_mut(id.slot() as u32), &entry.rule.name);
            queue.control().schedules.left_out += 1;
            let is_news = entry.refused.as_ref().is_none_or(|it| it.reason != reason);
            if is_news || now.wall_ms.abs_diff(entry.logged_ms) >= LOGGED_MS {
                log::warn!("schedule {name} of {} has not run: {reason}", queue.name.as_str());
                entry.logged_ms = now.wall_ms;
            }
            entry.refuse(reason, now);
        }
        outcome.is_ok()
    }

    /// Puts the message of a schedule for a time.
    fn run(
        &mut self,
        queue: QueueId,
        entry: &mut Entry,
        time_ms: u64,
        may_run: MayRun<'_>,
        now: Now,
    ) -> Result<(), Refused> {
        if let Some(Run { id, .. }) = entry.last.as_ref().filter(|_| !entry.rule.overlap)
            && (self.is_unfinished(queue, id) || self.has_running_instance(queue, id))
        {
            return Err(OVERLAPS.into());
        }
        // A producer may have used the id, and its job must not absorb the run.
        let first = format!("{}-{}", entry.rule.name, time_name(time_ms));
        let is_free = |id: &String| {
            let jobs = self.catalog.get(queue).ok().and_then(Queue::known_jobs);
            self.origin_of_instance(queue, id).is_none()
                && jobs.is_none_or(|jobs| !jobs.has_unfinished(jobs.hash(id.as_bytes())))
        };
        let mut ids =
            std::iter::once(first.clone()).chain((2..10).map(|it| format!("{first}.{it}")));
        let id = ids.find(is_free).ok_or(ID_IN_USE)?;
        let record = record_of(&entry.rule, &id, self.catalog.get(queue)?)?;
        may_run(entry.owner.as_deref(), Some(record.len()))?;
        self.put_at_once(&Put::new(queue, Records::parse(&record, 1)?), now, &mut Stored::new())?;
        entry.refused.iter_mut().for_each(|it| it.at_ms = it.at_ms.min(now.wall_ms));
        entry.last = Some(Run { at_ms: now.wall_ms, id });
        Ok(())
    }

    /// Changes the state of a schedule, records that, and returns the schedule.
    fn with_schedule(
        &mut self,
        id: QueueId,
        name: &str,
        now: Now,
        act: impl FnOnce(&mut Self, &mut Entry) -> Result<(), Refused>,
    ) -> Result<FullSchedule, Refused> {
        let (control, slot) = (self.catalog.get_mut(id)?.control.as_mut(), id.slot() as u32);
        let mut entry = control.and_then(|it| it.schedules.take(name)).ok_or(NO_SUCH_SCHEDULE)?;
        let (before, outcome, state) = (entry.state(), act(self, &mut entry), entry.state());
        if state != before {
            self.segments.changes.record(|| Change::ScheduleRan {
                queue: slot,
                name,
                state: &state,
            });
        }
        let shown = entry.show(self.catalog.at(slot));
        self.catalog.at_mut(slot).control().schedules.insert(entry);
        self.watch_control(slot, now);
        outcome.map(|()| shown)
    }

    /// Returns a page of the schedules of a queue, or with `all` of the queues of this partition
    /// whose names pass `shows`. `is_own` gets the name of the queue and the owner of a schedule.
    pub fn schedules(
        &self,
        id: QueueId,
        all: bool,
        list: &List,
        shows: impl Fn(&str) -> bool,
        is_own: impl Fn(&str, Option<&str>) -> bool,
    ) -> Result<Page, Refused> {
        let place = list.after.as_deref().unwrap_or("0/").split_once('/');
        let place = place.and_then(|(slot, name)| Some((slot.parse::<u32>().ok()?, name)));
        let (first, after) = place.ok_or_else(|| invalid("'after' is not from an earlier page"))?;
        let slots = match all {
            true => first..=u32::MAX,
            false => self.catalog.get(id).map(|_| id.slot() as u32..=id.slot() as u32)?,
        };
        let (mut page, mut bytes, mut examined) = (Page::default(), 0, 0);
        let next = |slot, name: &str| Some(Next { queue: id.0, after: format!("{slot}/{name}") });
        for (looked, slot) in self.controlled.scheduled.range(slots).enumerate() {
            if looked == LISTED_MAX {
                return Ok(Page { next: next(slot, ""), ..page });
            }
            let queue = self.catalog.at(*slot);
            let Some(control) = queue.control.as_ref().filter(|_| shows(queue.name.as_str()))
            else {
                continue;
            };
            let after = if *slot == first { after } else { "" };
            let names = match list.name.as_deref() {
                Some(name) if name <= after => continue,
                Some(name) => (Bound::Included(name), Bound::Included(name)),
                None => (Bound::Excluded(after), Bound::Unbounded),
            };
            for (name, entry) in control.schedules.all.range::<str, _>(names) {
                if is_own(queue.name.as_str(), entry.owner.as_deref()) {
                    let shown = entry.show(queue);
                    bytes += to_json(&shown).len();
                    page.schedules.push(shown);
                }
                examined += 1;
                if examined == LISTED_MAX || bytes > FRAME_BYTES_MAX / 4 {
                    return Ok(Page { next: next(slot, name), ..page });
                }
            }
        }
        Ok(page)
    }
}
