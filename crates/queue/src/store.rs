//! The queues of one partition, with all tables that they share.

use std::collections::{BTreeMap, VecDeque};

use ringway_protocol::{QueueId, QueueOptions};

use crate::containers::pages::Discarded;
use crate::containers::random::Random;
use crate::containers::wheel::Wheel;
use crate::limits::{DEAD_LETTERS_PER_CALL_MAX, ENDINGS_PER_CALL_MAX};
use crate::log::events::Sleepers;
use crate::log::piece::Piece;
use crate::log::segments::Segments;
use crate::log::timers::Timer;
use crate::state::account::Books;
use crate::state::caller::Callers;
use crate::state::catalog::Catalog;
use crate::state::control::Controlled;
use crate::state::held::HeldPuts;
use crate::state::leases::{Cuts, Leases};
use crate::state::placements::SharedScratch;
use crate::state::purges::Purge;
use crate::state::quota::Uses;
use crate::state::refusals::Refusals;
use crate::state::reserve::Rationed;
use crate::state::schedule::Schedule;
use crate::state::selection::Selection;
use crate::state::sessions::Sessions;
use crate::state::subscriptions::{Leaving, Subscriptions};
use crate::state::waits::{Suspected, Waits};
use crate::state::workflows::{Steps, Workflows};

/// The queues of one partition.
#[derive(Debug)]
pub struct Store {
    pub(crate) catalog: Catalog,
    pub(crate) segments: Segments,
    pub(crate) leases: Leases,
    pub(crate) waits: Waits,
    pub(crate) sleepers: Sleepers,
    pub(crate) subscriptions: Subscriptions,
    /// Subscriptions that have ended while they still had leases, oldest first.
    pub(crate) leaving: VecDeque<Leaving>,
    /// How many leases of these subscriptions may end before the next call of [`Store::expire`].
    pub(crate) endings_left: u32,
    /// How many dead letters may be created before the next call of [`Store::expire`].
    pub(crate) dead_letters_left: u32,
    /// True while a lease runs out whose last deliveries become overdue.
    pub(crate) awaits_receiver: bool,
    pub(crate) held_puts: HeldPuts,
    /// Copies of batches for spread queues. Each waits until all parts of its queue have agreed to
    /// store their messages.
    pub(crate) prepared: HeldPuts,
    pub(crate) wheel: Wheel<Timer>,
    /// Groups that may have messages for waiting consumers, in the order in which they are served.
    pub(crate) offers: VecDeque<(QueueId, u16)>,
    /// Groups that could not serve a waiting consumer, for lack of a lease or of room for retries.
    pub(crate) starved: Vec<(QueueId, u16)>,
    pub(crate) rationed: Rationed,
    /// Groups with suspects, which are messages that are delivered alone.
    pub(crate) suspected: Suspected,
    pub(crate) discarded: Discarded,
    /// Purges in progress, oldest first.
    pub(crate) purges: VecDeque<Purge>,
    /// Parts of spread queues that have created their dead-letter queue on this shard only. The
    /// caller collects them and creates it on the other shards.
    pub(crate) dead_letters_alone: Vec<QueueId>,
    pub(crate) workflows: Workflows,
    pub(crate) steps: Steps,
    pub(crate) controlled: Controlled,
    /// The queues whose next round of a background move is due.
    pub(crate) due_moves: VecDeque<QueueId>,
    pub(crate) callers: Callers,
    pub(crate) sessions: Sessions,
    pub(crate) refusals: Refusals,
    /// By their hashes, the steps whose next attempt is a suspect: in which group, and until when.
    pub(crate) lost_steps: BTreeMap<u64, (usize, u64)>,
    /// The records of the jobs that follow the final failures of this turn.
    pub(crate) failures: Vec<(QueueId, Vec<u8>)>,
    pub(crate) uses: Uses,
    pub(crate) schedule: Schedule,
    pub(crate) books: Books,
    /// While memory is short, the bytes that the jobs of each queue may have.
    pub(crate) shortage: Option<usize>,
    /// Working memory for puts.
    pub(crate) scratch: SharedScratch,
    /// Random numbers for back-offs.
    pub(crate) random: Random,
    /// The messages that a take selects. This buffer and the following ones are reused.
    pub(crate) selection: Selection,
    /// Ranges of a lease's messages that are being settled.
    pub(crate) claimed: Vec<(u32, u32)>,
    pub(crate) cuts: Cuts,
    /// Messages that are leaving their lease.
    pub(crate) ending: Vec<Piece>,
    /// The parts of a piece, and whether each has expired.
    pub(crate) stretches: Vec<(Piece, bool)>,
    /// The record of a message that is moved or has become due.
    pub(crate) record: Vec<u8>,
    /// The records of new dead letters.
    pub(crate) dead_letter: Vec<u8>,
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
            awaits_receiver: false,
            held_puts: HeldPuts::default(),
            prepared: HeldPuts::default(),
            wheel: Wheel::new(),
            offers: VecDeque::new(),
            starved: Vec::new(),
            rationed: Rationed::default(),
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
            refusals: Refusals::default(),
            lost_steps: BTreeMap::new(),
            failures: Vec::new(),
            uses: Uses::default(),
            schedule: Schedule::new(),
            books: Books::default(),
            shortage: None,
            scratch: SharedScratch::default(),
            random: Random::new(seed),
            selection: Selection::default(),
            claimed: Vec::new(),
            cuts: Cuts::default(),
            ending: Vec::new(),
            stretches: Vec::new(),
            record: Vec::new(),
            dead_letter: Vec::new(),
        }
    }

    /// Returns true if changes of a queue's messages are recorded, so that replies to requests for
    /// them may have to wait.
    #[inline]
    pub fn is_recorded(&self, queue: QueueId) -> bool {
        let Some(recorded) = &self.segments.changes.recorded else { return false };
        recorded.levels.get(&(queue.slot() as u32)).is_none_or(|level| !level.is_memory())
    }

    /// Returns true if changes were recorded since the last call of [`Store::append_changes`].
    #[inline]
    pub fn has_changes(&self) -> bool {
        let recorded = self.segments.changes.recorded.as_ref();
        recorded.is_some_and(|recorded| !recorded.bytes.is_empty())
    }

    /// Returns true if the queue belongs to a workflow.
    pub fn has_workflow(&self, queue: QueueId) -> bool {
        self.workflows.all.contains_key(&(queue.slot() as u32)) && self.catalog.get(queue).is_ok()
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
