//! The sizes of a queue by their kinds, and the sums that the [accounts](crate::accounts) keep.

use ringway_protocol::options::OPTIONS_BYTES;

use super::control::Control;
use super::features::Featured;
use super::groups::Group;
use super::leases::size::PIECE_BYTES;
use super::queue::{Queue, Rare, StoppedMove};
use crate::containers::heap::Heap;
use crate::log::logs::SCHEDULED;
use crate::log::segment::size::RowReader;
use crate::log::share::Bytes;

/// Bytes of changes in a checkpoint, without their texts: `Time` and `Declared`, `Paused`, `Group`,
/// and what a further group adds to that.
const DECLARED_BYTES: u64 = 17 + 14 + OPTIONS_BYTES as u64;
const PAUSED_BYTES: u64 = 7;
const GROUP_BYTES: u64 = 17;
const JOINED_BYTES: u64 = 19 + 7;
/// Likewise of `Consumed`, `GroupNumbered`, `Continued`, `Done`, `Ready`, `Paced`, and `Bound` or
/// `Spread`.
const CONSUMED_BYTES: u64 = 7;
const NUMBERED_BYTES: u64 = 21;
const CONTINUED_BYTES: u64 = 13;
pub(crate) const DONE_BYTES: u64 = 20;
const READY_BYTES: u64 = 28;
const PACED_BYTES: u64 = 23;
const BOUND_BYTES: u64 = 17;
/// Bytes of the change `Settings` that only says that the limits were chosen.
const CHOSEN_LIMITS_BYTES: u64 = 49;
/// A restored log begins with so many smaller segments at most, each with so many bytes of changes.
const FIRST_SEGMENTS: u64 = 8;
const SEGMENT_BYTES: u64 = 64;
/// Bytes of memory for each byte of the JSON of features and moves, beside their tables.
pub(crate) const PARSED_PER_BYTE: usize = 2;
/// The most memory of the keys and the filter of a stopped move.
const STOPPED_MOVE_BYTES: usize = size_of::<StoppedMove>() + (4 << 10);

/// What a queue counted for at the last count.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Account {
    /// The structures that the queue owns.
    pub own: Counted,
    /// The sums over the [shares](crate::log::share) of its segments and blobs, and of its leases.
    pub messages: Bytes,
    pub payload_bytes: u64,
    pub runs: [u32; 2],
    pub leases: Bytes,
}

/// The size of the structures of one queue, or of all.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Counted {
    pub bytes: Bytes,
    /// The part of the memory that detects repeated puts.
    pub dedup_bytes: u64,
    /// The memory that [indexes](super::indexes) will need beyond these bytes.
    pub promised_bytes: u64,
}

impl Counted {
    /// Replaces a part of this sum.
    pub fn replace(&mut self, old: Self, new: Self) {
        self.bytes.replace(old.bytes, new.bytes);
        self.dedup_bytes = self.dedup_bytes + new.dedup_bytes - old.dedup_bytes;
        self.promised_bytes = self.promised_bytes + new.promised_bytes - old.promised_bytes;
    }
}

/// The accounts of a store, beside those of its queues.
#[derive(Debug, Default)]
pub(crate) struct Books {
    /// The sum over all segments, blobs and leases.
    pub objects: Bytes,
    pub reader: RowReader,
    /// The most memory of these and of the queues since the last tidying.
    pub peak_bytes: u64,
    /// When a store that follows another one was last counted.
    pub followed_ns: u64,
    /// How many more times the store is tidied unless it changes.
    pub tidyings: u8,
    /// The position in the catalog at which the tidying continues.
    pub tidied: Option<usize>,
}

/// The structures that a queue owns.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Owned {
    /// The queue itself, with its groups, settings, bindings and schedules.
    pub definition: Bytes,
    /// What each group knows of messages that another one still needs.
    pub positions: Bytes,
    pub retries: Bytes,
    /// Keys, sessions and tenants.
    pub keys: Bytes,
    pub dedup: Bytes,
    /// Jobs and instances of workflows that have not ended, and those that have.
    pub jobs: Bytes,
    pub history: Bytes,
    pub promised_bytes: u64,
}

impl Owned {
    pub fn sum(&self) -> Counted {
        let Self { definition, positions, retries, keys, dedup, jobs, history, promised_bytes } =
            *self;
        let bytes = definition + positions + retries + keys + dedup + jobs + history;
        Counted { bytes, dedup_bytes: dedup.memory, promised_bytes }
    }

    /// Adds a structure that has both work and history.
    pub fn add_jobs(&mut self, all: Bytes, history: Bytes) {
        self.jobs.replace(history, all);
        self.history += history;
    }
}

impl Queue {
    /// Measures the structures of the queue, apart from its workflow. Visits its groups.
    pub fn owned(&self) -> Owned {
        let mut owned = Owned { promised_bytes: self.promised_bytes(), ..Owned::default() };
        let name = self.name.as_str().len();
        // The catalog has the name a second time.
        let memory = size_of::<Self>()
            + 2 * name
            + self.held_puts.heap_bytes()
            + self.logs.heap_bytes()
            + self.groups.heap_bytes();
        let logs = self.logs.iter().count() as u64;
        let checkpoint = DECLARED_BYTES + name as u64 + PAUSED_BYTES + CONTINUED_BYTES * logs;
        let chosen = if self.has_chosen_limits { CHOSEN_LIMITS_BYTES } else { 0 };
        owned.definition = Bytes::new(memory, checkpoint + chosen);
        owned.definition +=
            self.known_rare().map(|rare| self.settings_bytes(rare)).unwrap_or_default();
        owned.keys.memory = self.keys.heap_bytes() as u64;
        let segments = self.logs.held_bytes() / crate::log::segments::segment_bytes()[0] as u64;
        owned.positions.checkpoint = SEGMENT_BYTES * segments.saturating_sub(1).min(FIRST_SEGMENTS);
        self.groups.iter().for_each(|(index, group)| self.measure_group(index, group, &mut owned));
        if let Some(memory) = &self.memory {
            owned.dedup =
                Bytes::new(size_of_val(&**memory) + memory.heap_bytes(), memory.checkpoint_bytes());
        }
        self.control.iter().for_each(|control| measure_control(control, &mut owned));
        if self.options.level.is_memory() {
            let Owned { positions, retries, dedup, jobs, history, .. } = &mut owned;
            [positions, retries, dedup, jobs, history].into_iter().for_each(|it| it.checkpoint = 0);
        }
        owned
    }

    fn measure_group(&self, index: usize, group: &Group, owned: &mut Owned) {
        let joined = if index > 0 { JOINED_BYTES } else { 0 };
        let numbered = if self.groups.have_long_numbers() { NUMBERED_BYTES } else { 0 };
        let consumed = if group.is_consumed { CONSUMED_BYTES } else { 0 };
        owned.definition.checkpoint +=
            GROUP_BYTES + joined + numbered + consumed + group.name().len() as u64;
        owned.keys.memory += group.keys.heap_bytes() as u64;
        owned.retries.checkpoint += READY_BYTES * u64::from(group.keys.delivered_aside());
        if let Some(delayed) = &group.delayed {
            owned.retries += Bytes::new(
                size_of_val(&**delayed) + delayed.heap_bytes(),
                delayed.checkpoint_bytes(),
            );
        }
        // Held and returned messages cut the done ones once for each piece.
        let leased = group.leased.min(self.account.leases.checkpoint / u64::from(PIECE_BYTES));
        let delayed = group.delayed.as_ref().map_or(0, |it| it.pieces() as u64);
        let (mut needed, mut cuts) = (group.held(), leased + delayed + u64::from(group.keys.count));
        for log in self.logs.urgent_first().map(|priority| self.logs.at(priority)) {
            // A store that follows has a new group one change before its cursors.
            if index >= log.cursors.len() || !log.cursors.at(index).active {
                continue;
            }
            let cursor = log.cursors.at(index);
            owned.retries +=
                Bytes::new(cursor.returned_heap_bytes(), cursor.returned_checkpoint_bytes());
            needed += log.ready(index) + cursor.suspects();
            cuts +=
                cursor.ready.runs_max() + cursor.suspects() + cursor.skipped.ranges() as u64 + 1;
        }
        // Each run of messages that are done only for this group is one change.
        let scheduled = self.logs.get(SCHEDULED).map_or(0, |log| log.live);
        let done = (self.logs.live() - scheduled).saturating_sub(needed);
        let [live, kept] = self.account.runs.map(u64::from);
        let kept = if kept > 0 { kept + FIRST_SEGMENTS } else { 0 };
        owned.positions.checkpoint += DONE_BYTES * (done.min(live + FIRST_SEGMENTS + cuts) + kept);
    }

    /// Returns the size of features, moves, bindings and parts.
    fn settings_bytes(&self, rare: &Rare) -> Bytes {
        let settings = rare.settings_bytes.get().unwrap_or_else(|| self.measure_settings(rare));
        rare.settings_bytes.set(Some(settings));
        let stopped = rare.stopped_move.as_ref().map_or(0, |_| STOPPED_MOVE_BYTES);
        let handlers = rare.handlers.as_deref().map_or(0, |it| size_of_val(it) + it.heap_bytes());
        settings + Bytes::new(size_of::<Rare>() + stopped + handlers, 0)
    }

    fn measure_settings(&self, Rare { known_to_plane: plane, featured, .. }: &Rare) -> Bytes {
        let mut json = Vec::new();
        let Ok(()) = self.write_features(|change| {
            if featured.is_some() || self.task_handlers().is_some() {
                change.encode(&mut json);
            }
            Ok::<_, std::convert::Infallible>(())
        });
        let tables =
            featured.as_deref().map_or(0, |it @ Featured { features, moves, own_leases }| {
                size_of_val(it)
                    + features.labels.heap_bytes()
                    + moves.tasks.heap_bytes()
                    + own_leases.heap_bytes()
            });
        let parts = plane.spread.iter().map(|(_, parts)| parts.heap_bytes());
        let listed = plane.patterns.keys().map(|pattern| pattern.len()).chain(parts);
        let tree = if plane.patterns.is_empty() { 0 } else { plane.patterns.heap_bytes() };
        Bytes::new(tables + tree + PARSED_PER_BYTE * json.len(), json.len() as u64)
            + listed.map(|bytes| Bytes::new(bytes, BOUND_BYTES + bytes as u64)).sum()
    }
}

fn measure_control(control: &Control, owned: &mut Owned) {
    let Control { limiters, jobs, schedules, .. } = control;
    let memory = size_of::<Control>() + limiters.heap_bytes() + schedules.heap_bytes();
    owned.definition += Bytes::new(memory, schedules.checkpoint_bytes());
    for limiter in limiters.iter().flatten() {
        owned.keys += Bytes::new(limiter.heap_bytes(), PACED_BYTES * limiter.pace_count() as u64);
    }
    if let Some(jobs) = jobs {
        owned.add_jobs(
            Bytes::new(size_of_val(&**jobs) + jobs.heap_bytes(), jobs.checkpoint_bytes()),
            Bytes::new(jobs.history_heap_bytes(), jobs.history_checkpoint_bytes()),
        );
    }
}
