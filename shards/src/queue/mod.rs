//! The queues of one partition and their messages. This code does no I/O and reads no clock:
//! requests and the time go in, outcomes come out.
//!
//! The path of a message: `put` appends its record to the last segment of its queue's log, where it
//! stays. `take` moves the group's cursor past the message and notes its place in a lease. `ack`
//! marks it as done, and the segment is reused when all of its messages are done. If a lease ends
//! in another way, its messages are delivered again before new ones, or become dead letters.
//!
//! In the steady state nothing is allocated, and the work for a put, take or acknowledgement does
//! not grow with the number of queues, leases or waiting takes. Purged messages and deleted queues
//! disappear for clients at once. Their memory is freed over many calls.

mod admin;
mod bits;
mod blobs;
pub mod cache;
mod caller;
mod catalog;
mod changes;
mod control;
mod dead_letter;
mod declare;
mod define;
mod events;
mod groups;
pub mod history;
pub mod ids;
pub mod journal;
mod keys;
mod lease;
pub mod listing;
mod log;
mod pages;
pub mod partitions;
mod push;
mod put;
mod quota;
mod rarely;
mod rate;
mod series;
mod settings;
mod settle;
mod shared;
mod slab;
mod sleep;
pub mod stores;
mod surplus;
mod take;
mod time;
pub mod varint;
mod waits;
mod workflows;

use std::collections::VecDeque;

use ringway_protocol::{QueueId, QueueOptions};

use self::admin::Purge;
use self::catalog::Catalog;
use self::control::Controlled;
use self::events::Sleepers;
use self::lease::Leases;
use self::log::piece::Piece;
use self::log::segments::Segments;
use self::pages::Discarded;
use self::push::{Leaving, Sessions, Subscriptions};
use self::put::HeldPuts;
use self::put::placements::Scratch;
use self::quota::Uses;
use self::settle::{Callers, Random};
use self::take::Selection;
use self::time::Schedule;
use self::waits::{Suspected, Waits};
use self::workflows::{Steps, Workflows};
use crate::limits::{
    COMING_BACK_PER_CALL_MAX, DEAD_LETTERS_PER_CALL_MAX, ENDINGS_PER_CALL_MAX,
    EXPIRED_PER_CALL_MAX, TIMERS_PER_CALL_MAX,
};
use crate::world::{Now, TimerId, Wheel};

pub use self::admin::{MOVE_LEASE_MS, Return, named_queue};
pub use self::blobs::NO_SUCH_BLOB;
pub use self::caller::{Caller, Posting};
pub use self::catalog::KnownToPlane;
pub use self::changes::payloads::{Payload, Payloads, fill_in};
pub use self::changes::repartition::Repartition;
pub use self::control::{NOT_SPREAD, Report};
pub use self::declare::GroupsOfPart;
pub use self::events::Sleep;
pub use self::lease::{Consumer, Late};
pub use self::push::TOO_MANY_SUBSCRIPTIONS;
pub use self::put::placements::{Admission, Stored};
pub use self::put::{NO_BLOBS, Wanted};
pub use self::quota::{Quota, Quotas, Scope};
pub use self::rate::TokenBucket;
pub use self::settings::Round;
pub use self::settle::{AfterFailure, Condemned, QUEUE_HEADER};
pub use self::take::{Taken, TakenRun};
pub use self::waits::{Answer, Asked};
pub use self::workflows::StepQuestion;

/// The queues of one partition.
#[derive(Debug)]
pub struct Store {
    catalog: Catalog,
    segments: Segments,
    leases: Leases,
    waits: Waits,
    sleepers: Sleepers,
    subscriptions: Subscriptions,
    /// Subscriptions that have ended while they still had leases, oldest first.
    leaving: VecDeque<Leaving>,
    /// How many leases of these subscriptions may end before the next call of [`Store::expire`].
    endings_left: u32,
    /// How many dead letters may be created before the next call of [`Store::expire`].
    dead_letters_left: u32,
    held_puts: HeldPuts,
    /// Copies of batches for spread queues. Each waits until all parts of its queue have agreed to
    /// store their messages.
    prepared: HeldPuts,
    wheel: Wheel<Timer>,
    /// Groups that may have messages for waiting consumers, in the order in which they are served.
    offers: VecDeque<(QueueId, u16)>,
    /// Groups that could not serve a subscription because the partition had no free lease.
    starved: Vec<(QueueId, u16)>,
    /// Groups with suspects, which are messages that are delivered alone.
    suspected: Suspected,
    discarded: Discarded,
    /// Purges in progress, oldest first.
    purges: VecDeque<Purge>,
    /// Parts of spread queues that have created their dead-letter queue on this shard only. The
    /// caller collects them and creates it on the other shards.
    dead_letters_alone: Vec<QueueId>,
    workflows: Workflows,
    steps: Steps,
    controlled: Controlled,
    /// The queues whose next round of a background move is due.
    due_moves: VecDeque<QueueId>,
    callers: Callers,
    sessions: Sessions,
    uses: Uses,
    schedule: Schedule,
    short_of_memory: bool,
    /// Working memory for puts. `None` before the first use, and while a put uses it.
    scratch: Option<Box<Scratch>>,
    /// Random numbers for back-offs.
    random: Random,
    /// The messages that a take selects. This buffer and the following ones are reused.
    selection: Selection,
    /// Ranges of a lease's messages that are being settled.
    claimed: Vec<(u32, u32)>,
    /// Messages that are leaving their lease.
    ending: Vec<Piece>,
    /// The parts of a piece, and whether each has expired.
    stretches: Vec<(Piece, bool)>,
    /// The record of a message that is moved or has become due.
    record: Vec<u8>,
    /// The records of new dead letters.
    dead_letter: Vec<u8>,
}

impl Store {
    /// Creates a store without queues.
    pub fn new(config: StoreConfig) -> Self {
        let StoreConfig { partition, defaults, queues_max, leases_max, waits_max, seed } = config;
        assert!(defaults.check().is_ok(), "the default options of a queue are valid");
        Self {
            catalog: Catalog::new(partition, defaults, queues_max, seed),
            segments: Segments::new(partition),
            leases: Leases::new(partition, leases_max),
            waits: Waits::new(waits_max),
            sleepers: Sleepers::default(),
            subscriptions: Subscriptions::new(partition),
            leaving: VecDeque::new(),
            endings_left: ENDINGS_PER_CALL_MAX,
            dead_letters_left: DEAD_LETTERS_PER_CALL_MAX,
            held_puts: HeldPuts::default(),
            prepared: HeldPuts::default(),
            wheel: Wheel::new(),
            offers: VecDeque::new(),
            starved: Vec::new(),
            suspected: Suspected::default(),
            discarded: Discarded::default(),
            purges: VecDeque::new(),
            dead_letters_alone: Vec::new(),
            workflows: Workflows::default(),
            steps: Steps::default(),
            controlled: Controlled::default(),
            due_moves: VecDeque::new(),
            callers: Callers::default(),
            sessions: Sessions::default(),
            uses: Uses::default(),
            schedule: Schedule::new(),
            short_of_memory: false,
            scratch: None,
            random: Random::new(seed),
            selection: Selection::default(),
            claimed: Vec::new(),
            ending: Vec::new(),
            stretches: Vec::new(),
            record: Vec::new(),
            dead_letter: Vec::new(),
        }
    }

    /// Does all work that is due: ends leases, delays and waits, handles scheduled and expired
    /// messages, and continues purges, deletions and the release of memory. Call it at least once a
    /// turn.
    ///
    /// The work of a call is bounded. For example, it fires at most [`TIMERS_PER_CALL_MAX`] timers
    /// and returns about [`COMING_BACK_PER_CALL_MAX`] messages to their groups.
    pub fn expire(&mut self, now: Now) {
        self.tell_time(now);
        if !self.segments.lingering.is_empty() {
            self.give_memory_back();
        }
        self.discarded.free_some();
        if let Some(slot) = self.catalog.next_deleted() {
            self.take_apart(slot);
        }
        self.go_on_purging();
        if self.short_of_memory {
            self.segments.shrink_all();
        }
        if self.segments.shrinks_at().is_some_and(|at| at <= now.ns) {
            self.segments.shrink(now.ns);
        }
        self.dead_letters_left = DEAD_LETTERS_PER_CALL_MAX;
        self.end_leaving(now);
        self.run_schedule(now);
        let (mut budget, mut left) = (TIMERS_PER_CALL_MAX, COMING_BACK_PER_CALL_MAX);
        let mut expiring = EXPIRED_PER_CALL_MAX;
        while left > 0
            && expiring > 0
            && let Some(timer) = self.wheel.expire(now.ns, &mut budget)
        {
            match timer {
                Timer::Wait(slot) => self.time_out(slot, now),
                Timer::PausedWaits => {
                    self.sleepers.timer = None;
                    self.forget_paused_waits(now);
                }
                Timer::Lifetimes(slot) => self.look_at_lifetimes(slot, &mut expiring, now),
                Timer::Kept(slot) => self.look_at_kept(slot, now),
                Timer::Idle(slot) => self.look_at_use(slot, now),
                Timer::Memory(slot) => self.look_at_memory(slot, now),
                Timer::Blob(slot) => self.look_at_blob(slot, now),
                Timer::Workflow(slot) => self.wake_workflow(slot),
                Timer::Control(slot) => self.wake_control(slot, now),
                Timer::Moves(slot) => self.wake_moves(slot, now),
                Timer::Suspects => self.look_at_suspects(now),
                Timer::Lease(slot) => left = left.saturating_sub(self.run_out(slot, now)),
                Timer::Delayed(slot, group) => {
                    self.wake_delayed((slot, group.into()), &mut left, now);
                }
            }
        }
    }

    /// Returns true if [`Store::expire`] should be called although nothing is due.
    #[inline]
    pub fn has_upkeep(&self) -> bool {
        !self.segments.lingering.is_empty()
            || self.short_of_memory
            || self.dead_letters_left < DEAD_LETTERS_PER_CALL_MAX
    }

    /// Returns true if no stage of a turn would find work in the store before its next deadline.
    /// A shard does not visit such a store, so this must cover everything that a stage collects.
    fn is_quiet(&self) -> bool {
        !self.has_upkeep()
            && !self.has_changes()
            && !self.may_have_answers()
            && self.uses.deleted.is_empty()
            && self.uses.ledger.as_ref().is_none_or(|ledger| ledger.changed.is_empty())
            && self.dead_letters_alone.is_empty()
            && self.workflows.woken.is_empty()
            && self.controlled.due.is_empty()
            && self.due_moves.is_empty()
            && self.callers.notices.is_empty()
            && self.leases.late.is_none()
    }

    /// Returns true if [`Store::expire`] has work to do.
    #[inline]
    pub fn is_due(&self, now: Now) -> bool {
        self.next_deadline().is_some_and(|at| at <= now.ns)
    }

    /// Returns when [`Store::expire`] has work to do next, in nanoseconds of the monotonic clock.
    ///
    /// The result is at most one tick of the timer wheel late. It may be too early, because the
    /// timer of a settled lease stays armed. This happens at most once for each slot in the table
    /// of leases.
    pub fn next_deadline(&self) -> Option<u64> {
        let is_busy = !self.leaving.is_empty()
            || !self.discarded.is_empty()
            || !self.purges.is_empty()
            || self.catalog.next_deleted().is_some();
        let at_once = is_busy.then_some(self.uses.clock_ns);
        let scheduled = self.schedule.next_deadline(&self.segments);
        let shrinks_at = self.segments.shrinks_at();
        let deadlines = [self.wheel.next_deadline(), scheduled, at_once, shrinks_at];
        deadlines.into_iter().flatten().min()
    }
}

/// The configuration of a [`Store`].
#[derive(Clone, Copy, Debug)]
pub struct StoreConfig {
    /// The number of the partition, which is part of each id.
    pub partition: u8,
    /// The options of queues that are declared without any. They must be valid.
    pub defaults: QueueOptions,
    /// Maximum number of queues.
    pub queues_max: usize,
    /// Maximum number of leases, in all queues together.
    pub leases_max: usize,
    /// Maximum number of waiting takes, in all queues together.
    pub waits_max: usize,
    /// The seed for hashes of keys and deduplication ids, and for random back-offs. It should be
    /// hard to guess. A run that is to be repeated exactly needs the same seed.
    pub seed: u64,
}

impl StoreConfig {
    /// Returns the configuration of a store that only applies changes, to write its state.
    pub fn for_checkpoints(defaults: QueueOptions, seed: u64) -> Self {
        let (partition, queues_max, leases_max, waits_max) = (0, usize::MAX, usize::MAX, 0);
        Self { partition, defaults, queues_max, leases_max, waits_max, seed }
    }
}

/// What a timer does when it fires. A slot is the index of an object in its table.
#[derive(Clone, Copy, Debug)]
enum Timer {
    /// Ends the lease in this slot if its time is over.
    Lease(u32),
    /// Ends the wait in this slot. If it is a subscription that has reached its rate limit, lets it
    /// receive messages again.
    Wait(u32),
    /// Forgets the waits for jobs that their clients have not continued.
    PausedWaits,
    /// Ends expired messages of the queue in this slot.
    Lifetimes(u32),
    /// Makes delayed messages ready again: the slot of their queue, and the index of their group.
    Delayed(u32, u16),
    /// Offers suspects to busy consumers too, because no free consumer has asked for them.
    Suspects,
    /// Drops messages that the queue in this slot has kept too long after they were done.
    Kept(u32),
    /// Deletes the queue in this slot if it was not used.
    Idle(u32),
    /// Makes the queue in this slot forget old puts, which it remembers to detect repeats.
    Memory(u32),
    /// Frees the blob in this slot if no message refers to it.
    Blob(u32),
    /// Runs the due steps of the workflow of the queue in this slot.
    Workflow(u32),
    /// Looks at the limits, outcomes and schedules of the queue in this slot.
    Control(u32),
    /// Begins a round of the background moves of the queue in this slot.
    Moves(u32),
}

/// Arms a timer, unless it is armed for an earlier time. It then finds nothing to do, and is armed
/// again. `armed` has the timer and its time.
fn arm_earlier(
    wheel: &mut Wheel<Timer>,
    armed: &mut Option<(u64, TimerId)>,
    at_ns: u64,
    what: Timer,
) {
    match *armed {
        Some((armed_ns, _)) if armed_ns <= at_ns => return,
        Some((_, timer)) => drop(wheel.disarm(timer)),
        None => {}
    }
    *armed = Some((at_ns, wheel.arm(at_ns, what)));
}
