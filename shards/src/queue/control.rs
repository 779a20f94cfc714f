//! Job control: the limits of a queue, turns for its tenants, the ids of its jobs, and its
//! schedules. A queue that uses none of these has no [`Control`].
//!
//! | module | job |
//! |---|---|
//! | `limits` | how many messages a group and each of its tenants may get now |
//! | `subqueues` | whose message is next |
//! | `names`, `jobs` | the table of tenants, and that of ids and outcomes; both have an `index` |
//! | `tracking` | follows jobs from their put to their end |
//! | `single` | shows, cancels, retries and deletes one job |
//! | `schedules` | puts messages at the times of a calendar |
//!
//! Changes record only the state that the messages do not tell: controls, outcomes, schedules, and
//! slow rates. A store that takes over finds tenants and unfinished jobs in the messages, as it
//! does with keys.

mod index;
mod jobs;
mod limits;
mod names;
mod schedules;
mod single;
mod subqueues;
mod tracking;

use std::collections::{BTreeSet, VecDeque};

use ringway_jobs::words::{Controls, State, Watched};
use ringway_protocol::limits::TAKE_MESSAGES_MAX;
use ringway_protocol::{Code, QueueId, Rejection, Tags};

use self::jobs::Jobs;
use self::limits::{Limiter, Limits};
use self::schedules::Schedules;
use super::catalog::Queue;
use super::changes::{Change, UNFIT};
use super::define::invalid;
use super::lease::Leases;
use super::log::piece::Piece;
use super::log::segments::Segments;
use super::pages::Table;
use super::take::deadline_ns;
use super::{Store, Timer, arm_earlier};
use crate::world::{Now, TimerId};

pub(super) use self::jobs::Job;
pub use self::tracking::Report;
pub(super) use self::tracking::{Claims, Putting};

/// Maximum number of messages that one take sorts into subqueues. A put sorts its own number more.
const LISTED_PER_CALL_MAX: u32 = 16_384;

/// The refusal of controls and ids for a spread queue.
pub const NOT_SPREAD: Rejection = Rejection::new(
    Code::Unsupported,
    "a spread queue has no limits, ids, key batches or other queue for its dead letters, because \
     these need one shard",
);

/// The job control of one queue.
#[derive(Debug, Default)]
pub(super) struct Control {
    limits: Limits,
    /// The seed for the hashes of tenants.
    seed: u64,
    /// Whether a message with a tenant was put. From then on tenants take turns.
    has_tenants: bool,
    /// By the index of the group.
    limiters: Vec<Option<Box<Limiter>>>,
    jobs: Option<Box<Jobs>>,
    schedules: Schedules,
    /// The armed timer and its time.
    timer: Option<(u64, TimerId)>,
}

/// What a store knows about the job control of all its queues.
#[derive(Debug, Default)]
pub(super) struct Controlled {
    /// The slots of the queues that have schedules.
    scheduled: BTreeSet<u32>,
    /// The queues in which a schedule is due.
    pub due: VecDeque<QueueId>,
    /// How the current put treats ids.
    putting: Putting,
}

impl Control {
    /// Returns true if even a message without attributes needs work when it is put.
    pub fn follows_puts(&self) -> bool {
        self.has_tenants || self.jobs.as_ref().is_some_and(|jobs| jobs.track_ms > 0)
    }

    pub fn has_schedules(&self) -> bool {
        !self.schedules.is_empty()
    }

    fn limiter(&mut self, group: usize) -> &mut Limiter {
        if self.limiters.len() <= group {
            self.limiters.resize_with(group + 1, || None);
        }
        self.limiters[group].get_or_insert_with(|| Box::new(Limiter::new(self.limits, self.seed)))
    }
}

impl Table for Control {
    fn free_some(&mut self) -> bool {
        self.limiters.pop().is_some()
            || self.jobs.as_mut().is_some_and(|jobs| jobs.free_some())
            || self.schedules.free_some()
    }
}

/// Applies limits and turns to deliveries.
impl Queue {
    /// Returns the job control of the queue, and creates it if necessary.
    fn control(&mut self) -> &mut Control {
        if self.control.is_none() {
            self.control = Some(Box::new(Control { seed: self.seed, ..Control::default() }));
            self.note_specialities();
        }
        self.control.as_mut().expect("it was created")
    }

    /// Begins to take turns or to track ids, if arriving messages need that. Dead letters stay in
    /// their order, and can have the same id.
    #[inline]
    pub fn note_tags(&mut self, tags: Tags) {
        if tags.meets(Tags::TENANT | Tags::ID) && !self.name.is_dead_letter() {
            self.control().has_tenants |= tags.meets(Tags::TENANT);
            if tags.meets(Tags::ID) {
                self.jobs();
            }
        }
    }

    /// Returns true if tenants take turns.
    #[inline]
    pub fn has_tenants(&self) -> bool {
        self.control.as_ref().is_some_and(|control| control.has_tenants)
    }

    /// Returns how many messages the limits of a group allow now.
    #[inline]
    pub fn allowance(&mut self, group: usize, now: Now) -> u32 {
        let Some(control) = &mut self.control else { return u32::MAX };
        control.limiter(group).allowance(self.groups.at(group).leased, now.ns)
    }

    /// Returns true if messages are ready, and limits hold back all of them now.
    pub fn is_limited(&self, now: Now) -> bool {
        let Some(control) = &self.control else { return false };
        let mut waiting = self.groups.iter().filter(|(index, it)| self.ready_for(*index, it) > 0);
        self.ready() > 0
            && waiting.all(|(index, group)| {
                let limiter = control.limiters.get(index).and_then(Option::as_ref);
                limiter.is_some_and(|limiter| limiter.holds_back(group.leased, now.ns))
            })
    }

    /// Returns true if the limits of a group and of the message's tenant allow its delivery.
    pub fn allows(&mut self, segments: &Segments, group: usize, one: &Piece, now: Now) -> bool {
        self.allowance(group, now) > 0
            && self
                .control
                .as_mut()
                .is_none_or(|it| it.limiter(group).allows(segments, one, now.ns))
    }

    /// Sorts the ready messages of all groups into the subqueues of their tenants. `added` is the
    /// number of messages that are being put.
    #[inline]
    pub fn list_by_tenant(&mut self, segments: &mut Segments, added: u32) {
        if !self.has_tenants() {
            return;
        }
        for group in 0..self.groups.places() {
            if self.groups.get(group).is_some() {
                self.list_group(segments, group, added.saturating_add(LISTED_PER_CALL_MAX));
            }
        }
    }

    fn list_group(&mut self, segments: &mut Segments, group: usize, most: u32) {
        for priority in self.logs.urgent_first() {
            self.pass_unseen(segments, (group, priority), most.into());
            let Some(control) = &mut self.control else { return };
            let (log, subqueues) =
                (self.logs.at_mut(priority), &mut control.limiter(group).subqueues);
            subqueues.is_behind |= log.ready(group) > log.cursors.at(group).returned();
            subqueues.list(priority, log.cursors.at_mut(group), segments, most);
        }
        self.control().limiter(group).sweep();
    }

    /// Moves a group's cursor over at most so many messages. They are then returned, or set aside
    /// for their keys, and can be taken in any order.
    pub fn pass_unseen(
        &mut self,
        segments: &mut Segments,
        (group, priority): (usize, usize),
        mut most: u64,
    ) {
        let log = self.logs.at_mut(priority);
        while let count @ 1.. = u32::try_from(most).unwrap_or(u32::MAX)
            && let Some(piece) = log.next_ahead(segments, group, (count, u32::MAX), true)
        {
            most -= u64::from(piece.count);
            let cursor = log.cursors.at_mut(group);
            if self.keys.is_some() {
                let states = &mut self.groups.at_mut(group).keys;
                Self::claim_keys(states, segments, piece, |free| cursor.keep_passed(free));
            } else {
                cursor.keep_passed(piece);
            }
        }
    }

    /// Prepares the selection of a group's next messages. Returns how many it may have.
    pub fn begin_turns(&mut self, segments: &mut Segments, group: usize, now: Now) -> u32 {
        self.control().limiter(group).begin(now.ns);
        if self.has_tenants() {
            self.list_group(segments, group, LISTED_PER_CALL_MAX);
        }
        self.allowance(group, now)
    }

    /// Takes the messages of the next tenants, as far as they are adjacent. If `one` is true, the
    /// first message may exceed the limit on bytes. Sets `is_cold` if they have to be loaded.
    pub fn next_in_turn(
        &mut self,
        segments: &Segments,
        (group, priority): (usize, usize),
        (limits, one): ((u32, u32), bool),
        is_cold: &mut bool,
    ) -> Option<Piece> {
        let Limiter { subqueues, tenants, .. } = self.control.as_mut()?.limiter(group);
        let cursor = self.logs.at_mut(priority).cursors.at_mut(group);
        subqueues.next_run((priority, cursor), (segments, tenants), (limits, one), is_cold)
    }

    /// Gives the turn back to the tenant of a message that was selected and left to another
    /// consumer.
    pub fn restore_turn(&mut self, segments: &mut Segments, group: usize, one: &Piece) {
        if self.has_tenants() {
            self.list_group(segments, group, LISTED_PER_CALL_MAX);
            self.control().limiter(group).subqueues.prefer(segments, one);
        }
    }

    /// Counts a delivery against the limits.
    #[cold]
    pub fn charge(
        &mut self,
        segments: &mut Segments,
        group: usize,
        (pieces, is_leased): (&[Piece], bool),
        now: Now,
    ) {
        let place = (self.id.slot() as u32, group as u16);
        self.control().limiter(group).charge(segments, place, (pieces, is_leased), now.ns);
    }

    /// Counts messages against the concurrency of their tenants, but not against the rates.
    pub fn count_as_leased(&mut self, segments: &Segments, group: usize, piece: &Piece) {
        if let Some(control) = &mut self.control {
            control.limiter(group).count_leased(segments, piece, true);
        }
    }

    /// Notes that messages have left their lease.
    #[cold]
    pub fn discharge(&mut self, segments: &Segments, group: usize, piece: &Piece) {
        self.control().limiter(group).count_leased(segments, piece, false);
    }

    /// Counts the leased messages of each tenant anew.
    fn count_leased(&mut self, segments: &Segments, leases: &Leases) {
        let Some(control) = &mut self.control else { return };
        for (index, group) in self.groups.iter() {
            let limiter = control.limiter(index);
            limiter.forget_leased();
            for piece in leases.of_group(group.leases).flat_map(|it| it.unsettled_pieces(segments))
            {
                limiter.count_leased(segments, &piece, true);
            }
        }
    }
}

impl Store {
    /// Returns true if a queue knows jobs by their ids, which a spread queue cannot.
    pub fn has_jobs(&self, id: QueueId) -> Result<bool, Rejection> {
        Ok(self.catalog.get(id)?.known_jobs().is_some_and(|jobs| !jobs.is_empty()))
    }

    /// Refuses a name in another partition for a queue with controls, schedules or settings.
    /// Clients answer `OtherShard` by moving the messages to a new queue, which would lose these.
    pub fn check_movable(&self, id: QueueId) -> Result<(), Rejection> {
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
    pub(super) fn change_limits(&mut self, id: QueueId, limits: &Controls, now: Now) {
        let slot = id.slot() as u32;
        self.set_limits(slot, limits, now).expect("the rates were checked");
        self.catalog.at_mut(slot).count_leased(&self.segments, &self.leases);
        self.watch_control(slot, now);
        self.announce_watched(id);
        self.offer_all(id);
    }

    pub(super) fn set_limits(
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
        Ok(Watched {
            cancelling: cancelling.copied().take(TAKE_MESSAGES_MAX as usize).collect(),
            limited: queue.control.as_ref().is_some_and(|it| it.limits != Limits::default()),
        })
    }

    /// Arms the timer for a group whose waiting consumer has got nothing, if time will change that.
    #[inline]
    pub(super) fn watch_limits(&mut self, slot: u32, group: usize, now: Now) {
        if let Some(control) = &mut self.catalog.at_mut(slot).control
            && let Some(at_ns) = control.limiter(group).next_chance_ns(now.ns)
        {
            self.wake_control_at(slot, at_ns);
        }
    }

    /// Arms the timer for the next schedule, and for the next outcome to forget.
    fn watch_control(&mut self, slot: u32, now: Now) {
        let control = self.catalog.at_mut(slot).control();
        let forgets = control.jobs.as_ref().and_then(|jobs| jobs.next_look_ms(now.wall_ms));
        if let Some(in_ms) = forgets.into_iter().chain(control.schedules.next_look_ms(now)).min() {
            self.wake_control_at(slot, deadline_ns(now.ns, in_ms.clamp(1, u32::MAX.into()) as u32));
        }
    }

    fn wake_control_at(&mut self, slot: u32, at_ns: u64) {
        let timer = &mut self.catalog.at_mut(slot).control().timer;
        arm_earlier(&mut self.wheel, timer, at_ns, Timer::Control(slot));
    }

    /// Handles the timer of a queue's job control.
    pub(super) fn wake_control(&mut self, slot: u32, now: Now) {
        let queue = self.catalog.at_mut(slot);
        let (id, control) = (queue.id, queue.control());
        control.timer = None;
        if let Some(jobs) = &mut control.jobs {
            jobs.forget_old(jobs::TOGETHER_MAX, now.wall_ms, &mut self.segments.changes);
        }
        if control.schedules.wake(now) {
            self.controlled.due.push_back(id);
        }
        self.watch_control(slot, now);
        self.offer_all(id);
    }

    /// Ends the job control of a deleted queue.
    pub(super) fn discard_control(&mut self, slot: u32) {
        let Some(control) = self.catalog.at_mut(slot).control.take() else { return };
        if let Some((_, timer)) = control.timer {
            self.wheel.disarm(timer);
        }
        self.controlled.scheduled.remove(&slot);
        self.discarded.add(control);
    }

    /// Follows jobs in the next group, if theirs is about to be deleted. Ends those that the next
    /// group does not need.
    pub(super) fn hand_on_jobs(&mut self, slot: u32, group: usize) {
        let queue = self.catalog.at_mut(slot);
        if queue.known_jobs().is_some_and(|it| it.group == group) && !self.segments.changes.follows
        {
            let jobs = queue.jobs();
            let before = Vec::from_iter(jobs.unfinished().map(|slot| jobs[slot]));
            queue.find_jobs(&self.segments, &self.leases, Some(group));
            for Job { id, sequence, .. } in before {
                if queue.jobs().find(id).is_none()
                    && let Some(one) = queue.message(&self.segments, sequence)
                {
                    queue.jobs().add(id, sequence);
                    queue.end_jobs(&mut self.segments, None, &one, State::Removed);
                }
            }
            queue.jobs().review_notes();
        }
    }

    /// Forgets the limits and turns of a deleted group.
    pub(super) fn forget_limiter(&mut self, slot: u32, group: usize) {
        let control = self.catalog.at_mut(slot).control.as_mut();
        control.and_then(|it| it.limiters.get_mut(group)).map(Option::take);
    }
}

/// Stores and restores job control.
impl Store {
    /// Applies a change of job control.
    pub(super) fn apply_control(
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
            Change::Scheduled { .. } | Change::ScheduleRan { .. } => {
                self.controlled.scheduled.insert(slot);
                queue.control().schedules.apply(change).ok_or(UNFIT)
            }
            _ => queue.jobs().apply(change).ok_or(UNFIT),
        }
    }

    /// Makes job control usable after its changes were applied. Visits each message of the queues
    /// that have tenants or ids.
    pub(super) fn lead_control(&mut self, now: Now) {
        let controlled = self.catalog.iter().filter(|queue| queue.control.is_some());
        for slot in Vec::from_iter(controlled.map(|queue| queue.id.slot() as u32)) {
            let queue = self.catalog.at_mut(slot);
            queue.count_leased(&self.segments, &self.leases);
            queue.control().limiters.iter_mut().flatten().for_each(|it| it.resume(now.ns));
            queue.list_by_tenant(&mut self.segments, u32::MAX);
            if queue.known_jobs().is_some() {
                queue.find_jobs(&self.segments, &self.leases, None);
            }
            // The wall clock has moved on since the last change.
            self.wake_control_at(slot, now.ns);
        }
    }
}

impl Control {
    /// Passes the stored state on as changes of the queue in this slot.
    pub fn write<E>(
        &self,
        queue: u32,
        mut write: impl FnMut(&Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        for (group, limiter) in (0..).zip(&self.limiters) {
            for (tenant, due_ns) in limiter.iter().flat_map(|limiter| limiter.paces()) {
                write(&Change::Paced { queue, group, tenant, due_ns })?;
            }
        }
        self.jobs.iter().try_for_each(|jobs| jobs.write(&mut write))?;
        self.schedules.write(queue, write)
    }
}
