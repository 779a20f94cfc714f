//! Job control: the limits of a queue, turns for its tenants, the ids of its jobs, and its
//! schedules. A queue that uses none of these has no [`Control`].
//!
//! Changes record only the state that the messages do not tell: controls, outcomes, schedules, and
//! slow rates. A store that takes over finds tenants and unfinished jobs in the messages, as it
//! does with keys.

pub(crate) mod jobs;
pub(crate) mod label;
pub(crate) mod limits;
pub(crate) mod names;
pub(crate) mod schedules;
pub(crate) mod subqueues;
pub(crate) mod tracking;

use std::collections::{BTreeSet, VecDeque};

use ringway_protocol::{QueueId, Tags};

use self::jobs::Jobs;
use self::limits::{Limiter, Limits};
use self::schedules::Schedules;
use self::tracking::Putting;
use super::leases::Leases;
use super::queue::Queue;
use crate::clock::Now;
use crate::containers::pages::Table;
use crate::containers::wheel::TimerId;
use crate::log::changes::Change;
use crate::log::piece::{Budget, Piece};
use crate::log::segments::Segments;
use crate::state::groups::GroupSlot;
use crate::state::selection::Selection;

/// Maximum number of messages that one take sorts into subqueues. A put sorts its own number more.
const LISTED_PER_CALL_MAX: u32 = 16_384;

/// The job control of one queue.
#[derive(Debug, Default)]
pub(crate) struct Control {
    pub limits: Limits,
    /// The seed for the hashes of tenants.
    seed: u64,
    /// Whether a message with a tenant was put. From then on tenants take turns.
    has_tenants: bool,
    /// By the index of the group.
    pub limiters: Vec<Option<Box<Limiter>>>,
    pub jobs: Option<Box<Jobs>>,
    pub schedules: Schedules,
    /// When the letters of dead jobs are looked for next, in milliseconds of the monotonic clock.
    pub review_ms: u64,
    /// The sequence in `NAME.dead` from which on the queue may not know the letters.
    pub adopting: Option<u64>,
    /// The armed timer and its time.
    pub timer: Option<(u64, TimerId)>,
}

/// What a store knows about the job control of all its queues.
#[derive(Debug, Default)]
pub(crate) struct Controlled {
    /// The slots of the queues that have schedules.
    pub scheduled: BTreeSet<u32>,
    /// The queues in which a schedule is due.
    pub due: VecDeque<QueueId>,
    /// How the current put treats ids.
    pub putting: Putting,
    /// Whether that put belongs to a redrive, which must not push out newer messages, or the
    /// letters that it has just brought.
    pub is_redriving: bool,
    /// Whether it returns a dead letter that is not that of the latest job with its id.
    pub returns_other_letter: bool,
}

impl Control {
    /// Returns true if even a message without attributes needs work when it is put.
    pub fn follows_puts(&self) -> bool {
        self.has_tenants || self.jobs.as_ref().is_some_and(|jobs| jobs.track_ms > 0)
    }

    pub fn has_schedules(&self) -> bool {
        !self.schedules.is_empty()
    }

    pub(crate) fn limiter(&mut self, group: usize) -> &mut Limiter {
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
    pub(crate) fn control(&mut self) -> &mut Control {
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
        self.has_headers |= tags.meets(Tags::HEADER);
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

    /// Returns the option whose limit holds back all ready messages now.
    pub fn limit_reached(&self, now: Now) -> Option<&'static str> {
        let limiters = &self.control.as_ref().filter(|_| self.is_limited(now))?.limiters;
        let (index, group) = self.groups.iter().find(|(at, it)| self.ready_for(*at, it) > 0)?;
        Some(limiters.get(index)?.as_ref()?.reached(group.leased, now.ns))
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
            self.pass_unseen(segments, group, priority, most.into());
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
        group: usize,
        priority: usize,
        mut most: u64,
    ) {
        let log = self.logs.at_mut(priority);
        while let count @ 1.. = u32::try_from(most).unwrap_or(u32::MAX)
            && let Some(piece) = log.next_ahead(
                segments,
                group,
                Budget { messages_max: count, bytes_max: u32::MAX },
                true,
            )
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

    /// Takes the messages of the next tenants, as far as they are adjacent. The first message of a
    /// selection may exceed the limit on bytes. Marks it as cold if they have to be loaded.
    pub fn next_in_turn(
        &mut self,
        segments: &Segments,
        group: usize,
        priority: usize,
        limits: Budget,
        selection: &mut Selection,
    ) -> Option<Piece> {
        let Limiter { subqueues, tenants, .. } = self.control.as_mut()?.limiter(group);
        let cursor = self.logs.at_mut(priority).cursors.at_mut(group);
        let log = subqueues::GroupLog { group, priority };
        subqueues.next_run(log, cursor, segments, tenants, limits, selection)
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
        pieces: &[Piece],
        is_leased: bool,
        now: Now,
    ) {
        let place = GroupSlot { slot: self.id.slot() as u32, group };
        self.control().limiter(group).charge(segments, place, pieces, is_leased, now.ns);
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
    pub(crate) fn count_leased(&mut self, segments: &Segments, leases: &Leases) {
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
