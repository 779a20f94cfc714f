//! Job control: the limits of a queue, turns for its tenants, the ids of its jobs, and its
//! schedules. A queue that uses none of these has no [`Control`].
//!
//! Changes record only the state that the messages do not tell: controls, outcomes, schedules, and
//! slow rates. Another store finds tenants and unfinished jobs in the messages, as it does with
//! keys.

pub(crate) mod jobs;
pub(crate) mod label;
pub(crate) mod limits;
pub(crate) mod schedules;
pub(crate) mod subqueues;
pub(crate) mod tracking;

use std::collections::{BTreeSet, VecDeque};

use ringway_protocol::{PriorityOrder, QueueId, Tags};

use self::jobs::Jobs;
use self::limits::{Limiter, Limits};
use self::schedules::Schedules;
use self::subqueues::{GroupLog, Turns};
use self::tracking::Putting;
use super::keys::KeyStates;
use super::leases::Leases;
use super::queue::Queue;
use crate::clock::Now;
use crate::containers::heap::heap;
use crate::containers::pages::{Discarded, Table};
use crate::containers::wheel::TimerId;
use crate::limits::INDEXED_MIN;
use crate::log::Log;
use crate::log::changes::Change;
use crate::log::cursor::Cursor;
use crate::log::logs::{LOGS, SCHEDULED, priority_of};
use crate::log::piece::{Budget, Piece};
use crate::log::ready::Ready;
use crate::log::segments::Segments;
use crate::state::groups::GroupSlot;

/// Maximum number of messages that one take sorts into subqueues. A put sorts its own number more.
const LISTED_PER_CALL_MAX: u32 = 16_384;
/// Messages that are sorted into subqueues between two looks at the memory.
const LISTED_PER_STEP_MAX: u32 = 2 * LISTED_PER_CALL_MAX;
/// After so many messages without a tenant, a queue looks whether it still has any with one. A
/// queue with key batches looks at once, because turns prevent them.
const REVIEWED_AFTER: u32 = 1_024;

/// The job control of one queue.
#[derive(Debug, Default)]
pub(crate) struct Control {
    pub limits: Limits,
    /// The seed for the hashes of tenants.
    seed: u64,
    /// Set while the queue may have a message with a tenant. Tenants take turns meanwhile.
    tenants: Option<LastTenant>,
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

/// Tells when the last message with a tenant has gone.
#[derive(Debug, Default)]
struct LastTenant {
    /// The messages that were put since the last look, or since the last one with a tenant.
    put: u32,
    /// For each log, a sequence from which on no message has a tenant.
    ends: Option<[u64; LOGS]>,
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
    /// Whether it is stored although its queue is full or paused.
    pub ignores_limits: bool,
    /// Whether it returns a dead letter that is not that of the latest job with its id.
    pub returns_other_letter: bool,
}

impl Control {
    /// Returns true if even a message without attributes needs work when it is put.
    pub fn follows_puts(&self) -> bool {
        self.tenants.is_some() || self.jobs.as_ref().is_some_and(|jobs| jobs.track_ms > 0)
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

impl Table for Vec<Option<Box<Limiter>>> {
    fn free_some(&mut self) -> bool {
        self.pop().is_some()
    }
}

impl Table for Control {
    fn free_some(&mut self) -> bool {
        self.limiters.free_some()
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
        self.has_attributes |= tags != Tags::NONE;
        self.has_headers |= tags.meets(Tags::HEADER);
        if tags.meets(Tags::DELAY | Tags::AT) {
            self.has_scheduled_keys &= self.logs.get(SCHEDULED).is_some_and(|log| log.live > 0);
            self.has_scheduled_keys |= tags.meets(Tags::KEY | Tags::SESSION);
        }
        if tags.meets(Tags::TENANT | Tags::ID) && !self.name.is_dead_letter() {
            if tags.meets(Tags::TENANT) {
                self.control().tenants = Some(LastTenant::default());
            }
            if tags.meets(Tags::ID) {
                self.jobs();
            }
        }
    }

    /// Returns true if tenants take turns.
    #[inline]
    pub fn has_tenants(&self) -> bool {
        self.control.as_ref().is_some_and(|control| control.tenants.is_some())
    }

    /// Returns true if a rate or a concurrency is limited.
    #[inline]
    pub fn has_limits(&self) -> bool {
        self.control.as_ref().is_some_and(|control| control.limits != Limits::default())
    }

    /// Returns true if tenants or limits decide what a take gets.
    #[inline]
    pub fn controls_takes(&self) -> bool {
        self.control.is_some() && (self.has_tenants() || self.has_limits())
    }

    /// Counts the messages of a put, and ends the turns if no message with a tenant is left.
    #[inline]
    pub fn review_tenants(&mut self, segments: &Segments, count: u32, discarded: &mut Discarded) {
        let wants_batches = self.features().is_some_and(|it| it.key_batches);
        let reviewed_after = if wants_batches { 1 } else { REVIEWED_AFTER };
        let Some(Control { tenants: Some(last), .. }) = self.control.as_deref_mut() else { return };
        // This put does not count yet, because it may have tenants.
        if last.put < reviewed_after {
            return last.put = last.put.saturating_add(count);
        }
        last.put = 0;
        last.ends.get_or_insert_with(|| std::array::from_fn(|it| self.logs.next_sequence(it)));
        self.end_unused_turns(segments, discarded);
    }

    /// Ends the turns if the messages are gone that the queue had after its last one with a tenant.
    pub fn end_unused_turns(&mut self, segments: &Segments, discarded: &mut Discarded) {
        let Some(control) = self.control.as_deref_mut() else { return };
        let (ends, logs) = (control.tenants.as_ref().and_then(|it| it.ends), &mut self.logs);
        if let Some(ends) = ends.filter(|_| control.limits == Limits::default())
            && logs
                .numbered_mut()
                .all(|(number, log)| log.earliest_of_use(segments) >= ends[number])
        {
            logs.iter_mut().flat_map(|log| log.cursors.iter_mut()).for_each(Cursor::ignore_returns);
            control.tenants = None;
            discarded.add(Box::new(std::mem::take(&mut control.limiters)));
        }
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

    /// Sorts messages that have just become ready again into their subqueues. Otherwise the next
    /// take would have to do that for any number of them.
    #[inline]
    pub fn list_returns(&mut self, segments: &Segments, group: usize, priority: usize) {
        if let Some(control) = self.control.as_mut().filter(|it| it.tenants.is_some()) {
            let cursor = self.logs.at_mut(priority).cursors.at_mut(group);
            control.limiter(group).subqueues.list_returns(priority, cursor, segments);
        }
    }

    /// Drops the entries of messages that a standby has taken out of the ready ones.
    pub fn unlist(&mut self, segments: &Segments, group: usize, piece: Piece) {
        if segments.changes.is_standby
            && let Some(control) = self.control.as_mut().filter(|it| it.tenants.is_some())
        {
            let ready = &self.logs.at(priority_of(piece.sequence)).cursors.at(group).ready;
            control.limiter(group).subqueues.unlist(ready, segments, piece);
        }
    }

    /// Lists at most so many messages of each priority. Without memory it lists only the next few,
    /// and the tenants take turns among these.
    fn list_group(&mut self, segments: &mut Segments, group: usize, most: u32) {
        for priority in self.logs.urgent_first() {
            let (log, mut left) = (GroupLog { group, priority }, most);
            while left > 0 {
                let mut step = left.min(LISTED_PER_STEP_MAX);
                left -= step;
                if segments.spender.is_used_up() && !segments.changes.follows {
                    let entries = self.control().limiter(group).subqueues.entries(priority);
                    let aside = self.groups.at(group).keys.count_aside_of(priority);
                    let room = u64::from(INDEXED_MIN).saturating_sub(entries + u64::from(aside));
                    (step, left) = (step.min(room as u32), 0);
                }
                let before = self.listed_bytes(group, priority);
                let has_more = self.list_log(segments, log, step);
                segments.spender.spend(self.listed_bytes(group, priority).saturating_sub(before));
                self.control().limiter(group).subqueues.is_behind |= has_more && left == 0;
                left = if has_more { left } else { 0 };
            }
        }
        self.control().limiter(group).sweep();
        self.let_urgent_pass(segments, group, most);
    }

    /// Lists at most so many messages of one priority. Returns true if some are left.
    #[inline]
    fn list_log(&mut self, segments: &mut Segments, of: GroupLog, most: u32) -> bool {
        let GroupLog { group, priority } = of;
        let limiter = self.control.as_mut().expect("the queue has tenants").limiter(group);
        let (subqueues, log) = (&mut limiter.subqueues, self.logs.at_mut(priority));
        if !subqueues.catch_up(priority, log.cursors.at_mut(group), segments, most) {
            return true;
        }
        let keys = self.keys.is_some().then(|| &mut *self.groups.at_mut(group).keys);
        pass(log, group, keys, segments, most.into(), |ready, segments, piece| {
            subqueues.list(priority, ready, segments, piece);
        });
        subqueues.note_listed(priority, log.cursors.at(group).sequence);
        log.ready(group) > log.cursors.at(group).returned()
    }

    /// Moves a group's cursor over at most so many messages. They are then returned, or set aside
    /// for their keys, and can be taken in any order.
    pub fn pass_unseen(
        &mut self,
        segments: &mut Segments,
        group: usize,
        priority: usize,
        most: u64,
    ) {
        let keys = self.keys.is_some().then(|| &mut *self.groups.at_mut(group).keys);
        pass(self.logs.at_mut(priority), group, keys, segments, most, |_, _, _| ());
    }

    /// Prepares the selection of a group's next messages. Returns how many it may have.
    pub fn begin_turns(&mut self, segments: &mut Segments, group: usize, now: Now) -> u32 {
        let is_weighted = self.options.priority == PriorityOrder::Weighted;
        let (has_weights, limiter) =
            (is_weighted && !self.logs.is_single(), self.control().limiter(group));
        limiter.subqueues.hold_contests(has_weights && limiter.tenants.have_limits());
        limiter.begin(now.ns);
        if self.has_tenants() {
            self.list_group(segments, group, LISTED_PER_CALL_MAX);
            self.pass_limited_holders(segments, group);
        }
        self.allowance(group, now)
    }

    /// Returns the turns of the tenants in one log of a group.
    #[inline]
    pub fn turns(&mut self, log: GroupLog) -> Turns<'_> {
        let limiter = self.control.as_mut().expect("the queue has tenants").limiter(log.group);
        let ready = &mut self.logs.at_mut(log.priority).cursors.at_mut(log.group).ready;
        limiter.subqueues.turns(log, ready, &mut limiter.tenants)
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
    #[inline]
    pub fn charge(
        &mut self,
        segments: &mut Segments,
        group: usize,
        pieces: &[Piece],
        is_leased: bool,
        now: Now,
    ) {
        if self.has_limits() {
            let place = GroupSlot { slot: self.id.slot() as u32, group };
            self.control().limiter(group).charge(segments, place, pieces, is_leased, now.ns);
        }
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

/// Moves a group's cursor over at most so many messages, and visits those that are ready.
#[inline]
fn pass(
    log: &mut Log,
    group: usize,
    mut keys: Option<&mut KeyStates>,
    segments: &mut Segments,
    mut most: u64,
    mut visit: impl FnMut(&Ready, &Segments, Piece),
) {
    while let messages_max @ 1.. = u32::try_from(most).unwrap_or(u32::MAX)
        && let budget = (Budget { messages_max, bytes_max: u32::MAX })
        && let Some(piece) = log.next_ahead(segments, group, budget, true)
    {
        most -= u64::from(piece.count);
        let ready = &mut log.cursors.at_mut(group).ready;
        let mut keep = |free| {
            ready.pass(free);
            visit(ready, segments, free);
        };
        match &mut keys {
            Some(states) => states.claim_ready(segments, piece, keep),
            None => keep(piece),
        }
    }
}

impl Control {
    /// Passes the stored state on as changes of the queue in this slot. Pauses that are over are
    /// left out, since the store that serves has dropped them and counts no room for them.
    pub fn write<E>(
        &self,
        queue: u32,
        now: Now,
        mut write: impl FnMut(&Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        for (group, limiter) in (0..).zip(&self.limiters) {
            let paces = limiter.iter().flat_map(|limiter| limiter.paces());
            for (tenant, due_ns) in paces.filter(|(_, due_ns)| *due_ns > now.ns) {
                write(&Change::Paced { queue, group, tenant, due_ns })?;
            }
        }
        self.jobs.iter().try_for_each(|jobs| jobs.write(&mut write))?;
        self.schedules.write(queue, write)
    }
}

heap!(Controlled: scheduled, due);
