//! Applies, stores and restores the limits of a queue, and runs the timer of its job control.

use std::collections::BTreeSet;

use ringway_protocol::limits::TAKE_MESSAGES_MAX;
use ringway_protocol::{Code, QueueId, Rejection};
use ringway_requests::words::{Controls, State, Watched, from_json};

use crate::clock::{Now, deadline_ns};
use crate::log::changes::{Change, UNFIT};
use crate::state::control::jobs::TOGETHER_MAX;
use crate::state::control::limits::Limits;
use crate::state::control::tracking;
use crate::store::Store;

/// Milliseconds between two looks for the letters of dead jobs that are no longer tracked.
const REVIEW_MS: u64 = 10_000;
/// Milliseconds until notes are packed for which the log had no room.
const PACK_AGAIN_MS: u64 = 5;

/// The refusal of controls and ids for a spread queue.
pub const NOT_SPREAD: Rejection = Rejection::new(
    Code::Unsupported,
    "a spread queue has no limits, ids, key batches or other queue for its dead letters, because \
     these need one shard; tasks use ids, so give them a queue that is not spread",
);

impl Store {
    /// Returns true if a queue knows jobs by their ids, which a spread queue cannot.
    pub fn has_jobs(&self, id: QueueId) -> Result<bool, Rejection> {
        Ok(self.catalog.get(id)?.known_jobs().is_some_and(|jobs| !jobs.is_empty()))
    }

    /// Refuses a name in another partition for a queue with controls, schedules or settings.
    /// Clients answer `OtherShard` by moving the messages to a new queue, which would lose these.
    pub fn check_movable(&self, id: QueueId, now: Now) -> Result<(), Rejection> {
        if self.remembers_ids(id, now) {
            let sentence = "the new name belongs to another partition, where the deduplication \
                            ids of recent puts cannot follow: wait until they are forgotten";
            return Err(Rejection::new(Code::Conflict, sentence));
        }
        let sentence = "the new name belongs to another partition, where limits, tracked jobs, \
                        schedules and the settings of SQS cannot follow: declare a new queue, and \
                        move the messages";
        let queue = self.catalog.get(id)?;
        let stays = queue.control.as_ref().is_some_and(|it| it.has_schedules());
        if stays || queue.known_featured().is_some_and(|it| it.is_configured()) {
            Err(Rejection::new(Code::Conflict, sentence))
        } else {
            Ok(())
        }
    }

    /// Applies new limits to the deliveries of a queue. Visits its leases and tenants.
    pub(crate) fn change_limits(&mut self, id: QueueId, limits: &Controls, now: Now) {
        let slot = id.slot() as u32;
        self.set_limits(slot, limits, now).expect("the rates were checked");
        self.catalog.at_mut(slot).count_leased(&self.segments, &self.leases);
        self.watch_control(slot, now);
        self.announce_watched(id);
        self.offer_all(id);
    }

    pub(crate) fn set_limits(
        &mut self,
        slot: u32,
        controls: &Controls,
        now: Now,
    ) -> Result<(), String> {
        let (limits, queue) = (Limits::of(controls)?, self.catalog.at_mut(slot));
        if controls.track_ms.is_some() || queue.known_jobs().is_some() {
            queue.jobs().track_ms = controls.track_ms.unwrap_or(0);
        }
        let control = queue.control();
        control.limits = limits;
        control.limiters.iter_mut().flatten().for_each(|limiter| limiter.change(limits, now.ns));
        Ok(())
    }

    /// Tells a consumer which of the leased jobs were cancelled, and whether there are limits.
    pub fn watch(&self, id: QueueId) -> Result<Watched, Rejection> {
        let queue = self.catalog.get(id)?;
        let cancelling = queue.known_jobs().into_iter().flat_map(|jobs| &jobs.cancelling);
        let withdrawn = self.steps.withdrawn.range((id, 0)..=(id, u64::MAX));
        let stopped = withdrawn.filter(|(_, stops)| **stops).map(|((_, sequence), _)| sequence);
        let stopped = stopped.filter(|it| queue.message(&self.segments, **it).is_some());
        let cancelling =
            BTreeSet::from_iter(cancelling.chain(stopped).take(TAKE_MESSAGES_MAX as usize));
        Ok(Watched {
            cancelling: cancelling.into_iter().copied().collect(),
            limited: queue.control.as_ref().is_some_and(|it| it.limits != Limits::default()),
        })
    }

    /// Arms the timer for the next schedule, and for the next outcome to forget.
    pub(crate) fn watch_control(&mut self, slot: u32, now: Now) {
        let control = self.catalog.at_mut(slot).control();
        let forgets = control.jobs.as_ref().and_then(|jobs| jobs.next_look_ms(now.wall_ms));
        let has_kept =
            control.jobs.as_ref().is_some_and(|jobs| jobs.has_kept() || jobs.may_shrink());
        let reviews = has_kept.then(|| control.review_ms.saturating_sub(now.ms()));
        let has_unpacked = control.jobs.as_ref().is_some_and(|jobs| jobs.notes.has_unpacked());
        let packs = (has_unpacked && self.segments.stores_history(slot)).then_some(PACK_AGAIN_MS);
        let looks = [forgets, reviews, packs, control.schedules.next_look_ms(now)];
        if let Some(in_ms) = looks.into_iter().flatten().min() {
            self.wake_control_at(slot, deadline_ns(now.ns, in_ms.clamp(1, u32::MAX.into()) as u32));
        }
    }

    /// Handles the timer of a queue's job control.
    pub(crate) fn wake_control(&mut self, slot: u32, now: Now) {
        let queue = self.catalog.at_mut(slot);
        let (id, control) = (queue.id, queue.control());
        control.timer = None;
        if let Some(jobs) = &mut control.jobs {
            jobs.note_size(&mut self.segments);
            jobs.forget_old(TOGETHER_MAX, now.wall_ms, &mut self.segments.changes);
            jobs.pack(&mut self.segments);
            jobs.note_size(&mut self.segments);
        }
        if control.schedules.wake(now) {
            self.controlled.due.push_back(id);
        }
        if now.ms() >= control.review_ms {
            let has_more = self.review_letters(slot, now);
            if let Some(jobs) = self.catalog.at_mut(slot).jobs_in(None).filter(|_| !has_more) {
                jobs.review_size(&mut self.segments);
            }
            self.catalog.at_mut(slot).control().review_ms =
                now.ms() + if has_more { 1 } else { REVIEW_MS };
        }
        self.watch_control(slot, now);
        self.offer_all(id);
    }

    /// Ends the job control of a deleted queue.
    pub(crate) fn discard_control(&mut self, slot: u32) {
        let Some(control) = self.catalog.at_mut(slot).control.take() else { return };
        if let Some((_, timer)) = control.timer {
            self.wheel.disarm(timer);
        }
        self.controlled.scheduled.remove(&slot);
        self.discarded.add(control);
    }

    /// Finds the jobs of a queue anew, after a rename or before the deletion of the group `except`.
    /// Ends those whose messages are no jobs any more. Visits each message of the oldest group.
    pub(crate) fn find_jobs_again(&mut self, slot: u32, except: Option<usize>) {
        let queue = self.catalog.at_mut(slot);
        let (name, group) = (queue.name.clone(), queue.oldest_group(except));
        let Some(jobs) = queue.jobs_in(except) else { return };
        jobs.set_name(&name);
        if self.segments.changes.follows {
            // It finds them when the changes of this request are complete, or when it takes over.
            jobs.group = group;
            return jobs.begin_anew(false);
        }
        // A copy of the whole jobs could exceed the memory that is left.
        let before = Vec::from_iter(jobs.unfinished().map(|slot| jobs[slot].sequence));
        queue.find_jobs(&self.segments, &self.leases, except);
        for sequence in before {
            if let Some(one) = queue.message(&self.segments, sequence)
                && let Some(id) = self.segments.traits_of(&one).id().map(|id| queue.jobs().hash(id))
                && queue.jobs().find(id).is_none()
            {
                queue.jobs().add(id, sequence);
                tracking::end(queue.jobs(), &mut self.segments, &one, State::Removed, None);
            }
        }
        queue.jobs().review_notes();
    }

    /// Applies a recorded change of a queue's features.
    pub(crate) fn apply_features(
        &mut self,
        slot: u32,
        change: Change<'_>,
        now: Now,
    ) -> Result<(), Rejection> {
        let queue = self.catalog.at_mut(slot);
        match change {
            Change::Settings { settings, .. } => {
                queue.apply_settings(from_json(settings).or(Err(UNFIT))?);
                Ok(())
            }
            Change::Controlled { controls, .. } => {
                let limits: Controls = from_json(controls).or(Err(UNFIT))?;
                let features = &mut queue.featured().features;
                *features = std::mem::take(features).with_limits(limits.clone());
                self.set_limits(slot, &limits, now).or(Err(UNFIT))
            }
            _ => Err(UNFIT),
        }
    }
}

/// Stores and restores job control.
impl Store {
    /// Applies a change of job control.
    pub(crate) fn apply_control(
        &mut self,
        slot: u32,
        change: Change<'_>,
        now: Now,
    ) -> Result<(), Rejection> {
        let queue = self.catalog.at_mut(slot);
        match change {
            Change::Paced { group, tenant, due_ns, .. } => {
                queue.groups.get(group.into()).ok_or(UNFIT)?;
                queue.control().limiter(group.into()).pace_again(tenant, due_ns, now.ns);
                Ok(())
            }
            Change::Scheduled { .. }
            | Change::ScheduleRan { .. }
            | Change::ScheduleOwned { .. } => {
                self.controlled.scheduled.insert(slot);
                queue.control().schedules.apply(change).ok_or(UNFIT)
            }
            _ => queue.jobs().apply(change).ok_or(UNFIT),
        }
    }

    /// Makes job control usable after its changes were applied. Visits each message of the queues
    /// that have tenants or ids, unless the store was a standby.
    pub(crate) fn lead_control(&mut self, now: Now) {
        let controlled = self.catalog.iter().filter(|queue| queue.control.is_some());
        for slot in Vec::from_iter(controlled.map(|queue| queue.id.slot() as u32)) {
            let queue = self.catalog.at_mut(slot);
            queue.count_leased(&self.segments, &self.leases);
            queue.control().limiters.iter_mut().flatten().for_each(|it| it.resume(now.ns));
            queue.list_by_tenant(&mut self.segments, u32::MAX);
            if queue.known_jobs().is_some() {
                queue.update_jobs(&self.segments, &self.leases);
                queue.jobs().review_notes();
                queue.jobs().await_first_ends();
                self.resume_cancellations(slot);
            }
            // The wall clock has moved on since the last change.
            self.wake_control_at(slot, now.ns);
        }
    }
}
