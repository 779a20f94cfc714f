//! The queues of a partition by name and by id: declares, opens, lists, renames and deletes them.
//!
//! The id of a queue contains a number like those in `ids`, so it names one queue forever, also
//! across restarts of the server. The lower 24 bits of the number are the queue's slot. The next
//! queue in the same slot gets a number that is 2^24 higher. A slot is used again only when the
//! clock has reached that number, so that a later run of the server does not assign it again.

use std::collections::{BTreeMap, VecDeque};

use ringway_jobs::definition::{FIFO_DEDUP_MS, FIFO_SUFFIX};
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::reply::{GROUP_COLUMNS, ListEntry, QUEUE_COLUMNS};
use ringway_protocol::{Code, Level, QueueId, QueueName, QueueOptions, Rejection, SpreadOrder};

use super::admin::Progress;
use super::changes::Change;
use super::control::Control;
use super::groups::{Counters as GroupCounters, Group, Groups};
use super::ids::{FIRST_NUMBER, LOWER_BITS, NS_PER_NUMBER, number};
use super::keys::Keys;
use super::log::logs::{Logs, SCHEDULED};
use super::log::segments::Segments;
use super::put::HeldList;
use super::put::dedup::Memory;
use super::rarely::Rarely;
use super::rate::Meter;
use super::settings::Featured;
use super::shared::Tally;
use crate::world::{Now, TimerId, prefetch};

/// Maximum number of slots that one call of [`Catalog::list`] examines.
const LISTED_PER_CALL_MAX: usize = 4096;

pub(super) const NO_SUCH_QUEUE: Rejection =
    Rejection::new(Code::NoSuchQueue, "no queue has that name or id");

pub(super) const OTHER_OPTIONS: Rejection = Rejection::new(
    Code::Conflict,
    "the queue exists with other options: declare it with the same options, or alter it",
);

/// Number of slots that an id can name.
const SLOTS: u32 = 1 << LOWER_BITS;
/// In release builds, the invariants of a queue are checked once for this many messages.
const CHECKED_MESSAGES: u64 = 64;

#[derive(Debug)]
struct Slot {
    /// The number in the id of its current or last queue.
    number: u64,
    queue: Option<Box<Queue>>,
}

/// All queues of a partition.
#[derive(Debug)]
pub(super) struct Catalog {
    shard: u8,
    defaults: QueueOptions,
    /// The number of queues, and its limit for the shard.
    pub count: Tally,
    queues_max: usize,
    seed: u64,
    /// The number of the first queue, and the time in nanoseconds that corresponds to this number.
    first: (u64, u64),
    /// The slots, ordered by the number that the first queue of each slot gets.
    slots: Vec<Slot>,
    /// The indices in `slots` that have no queue, in the order in which they became free.
    free: VecDeque<u32>,
    /// A tree instead of a hash table, so that clients gain nothing from names whose hashes
    /// collide.
    names: BTreeMap<QueueName, u32>,
    /// Deleted queues by slot, as long as leases, requests or segments refer to them.
    deleted: BTreeMap<u32, Box<Queue>>,
}

impl Catalog {
    pub fn new(shard: u8, defaults: QueueOptions, queues_max: usize, seed: u64) -> Self {
        let (count, slots, free, names, deleted) = Default::default();
        let first = (FIRST_NUMBER, 0);
        Self { shard, defaults, count, queues_max, seed, first, slots, free, names, deleted }
    }

    /// Sets the number of the first queue and the current time. No queue may exist yet.
    pub fn begin_at(&mut self, number: u64, now_ns: u64) {
        assert!(self.slots.is_empty(), "ids begin before the first queue");
        self.first = (number, now_ns);
    }

    /// Returns the index in `slots` of a slot that an id names.
    #[inline]
    fn place(&self, slot: u32) -> usize {
        (slot.wrapping_sub(self.first.0 as u32) % SLOTS) as usize
    }

    /// Returns the change that lets another catalog continue the queue numbers of this one.
    pub fn began(&self) -> Change<'static> {
        Change::Began { number: self.first.0, ns: self.first.1, slots: self.slots.len() as u32 }
    }

    /// Continues the numbers of another catalog, which has had `slots` slots.
    pub fn begin_again(&mut self, first: (u64, u64), slots: u32) {
        if self.slots.is_empty() {
            self.first = first;
        }
        self.add_slots(slots as usize);
    }

    fn add_slots(&mut self, count: usize) {
        while self.slots.len() < count {
            self.slots.push(Slot { number: self.first.0 + self.slots.len() as u64, queue: None });
        }
    }

    /// Rebuilds the list of free slots after queues were created with ids of another catalog. An
    /// earlier queue in a free slot may have had any number up to the current time, so the slot's
    /// number is advanced accordingly.
    pub fn find_free(&mut self, now_ns: u64) {
        let reached = self.reached(now_ns);
        self.free.clear();
        for (place, slot) in self.slots.iter_mut().enumerate() {
            if slot.queue.is_none() {
                let rounds = reached.saturating_sub(slot.number) / u64::from(SLOTS);
                slot.number += rounds * u64::from(SLOTS);
                self.free.push_back(place as u32);
            }
        }
    }

    /// Returns the highest number that a queue can have at this time.
    fn reached(&self, now_ns: u64) -> u64 {
        self.first.0 + now_ns.saturating_sub(self.first.1) / NS_PER_NUMBER
    }

    /// Returns the index in `slots` for a new queue. Adds a slot if none can be used again yet.
    fn place_for_new(&mut self, now_ns: u64) -> usize {
        let reached = self.reached(now_ns);
        if let Some(place) = self.free.front().map(|place| *place as usize)
            && self.slots[place].number + u64::from(SLOTS) <= reached
        {
            self.free.pop_front();
            self.slots[place].number += u64::from(SLOTS);
            return place;
        }
        let place = self.slots.len();
        assert!(place < SLOTS as usize, "a shard makes fewer than ten million queues a second");
        self.slots.push(Slot { number: self.first.0 + place as u64, queue: None });
        place
    }

    pub fn len(&self) -> usize {
        self.names.len()
    }

    /// Iterates over all queues that are not deleted.
    pub fn iter(&self) -> impl Iterator<Item = &Queue> {
        self.slots.iter().filter_map(|slot| slot.queue.as_deref())
    }

    /// Iterates over the slots from a position on, with the queue of each.
    pub fn slots_from(&self, position: usize) -> impl Iterator<Item = Option<&Queue>> {
        self.slots.iter().skip(position).map(|slot| slot.queue.as_deref())
    }

    pub fn defaults(&self) -> QueueOptions {
        self.defaults
    }

    /// Returns the number of the shard.
    pub fn shard(&self) -> u8 {
        self.shard
    }

    /// Iterates over all queues that are not deleted.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Queue> {
        self.slots.iter_mut().filter_map(|slot| slot.queue.as_deref_mut())
    }

    /// Renames a queue. The new name must be valid and unused.
    pub fn rename(&mut self, slot: u32, name: QueueName) {
        let queue = self.at_mut(slot);
        let before = std::mem::replace(&mut queue.name, name.clone());
        self.names.remove(&before);
        self.names.insert(name, slot);
    }

    /// Returns the slot of the queue with this name.
    pub fn named(&self, name: &QueueName) -> Option<u32> {
        self.names.get(name).copied()
    }

    /// Creates a queue, or finds an existing one with the same name and options. Returns its id,
    /// and true if it was created. Without options, a new queue gets the defaults, and an existing
    /// queue may have any options.
    pub fn declare(
        &mut self,
        name: &str,
        options: Option<QueueOptions>,
        part: u8,
        now_ns: u64,
    ) -> Result<(QueueId, bool), Rejection> {
        let name = QueueName::new(name)?;
        let known = self.names.get(&name).map(|slot| self.at(*slot));
        let level = known.map_or(self.defaults.level, |queue| queue.options.level);
        let options = options.map(|options| self.with_level(fit(&name, options)?, level));
        let options = options.transpose()?;
        if let Some(queue) = known {
            if options.is_some_and(|options| options != queue.options) {
                return Err(OTHER_OPTIONS);
            }
            return Ok((queue.id, false));
        }
        let options = options.unwrap_or_else(|| defaults_for(&name, self.defaults));
        Ok((self.create(name, options, part, now_ns)?, true))
    }

    /// Returns the default options with another level, or `None` if there is a queue with this
    /// name.
    pub fn options_for_new(&self, name: &QueueName, level: Level) -> Option<QueueOptions> {
        let options = QueueOptions { level, ..defaults_for(name, self.defaults) };
        self.named(name).is_none().then_some(options)
    }

    /// Returns the options with the level that the queue gets. The level 0 (`Level::Memory`) stands
    /// for `usual`. Refuses a level that the server cannot provide.
    pub fn with_level(
        &self,
        options: QueueOptions,
        usual: Level,
    ) -> Result<QueueOptions, Rejection> {
        let has_journal = self.defaults.level != Level::Memory;
        let unsupported = |sentence| Err(Rejection::new(Code::Unsupported, sentence));
        let level = match options.level {
            Level::Memory => usual,
            Level::OnlyMemory if !has_journal => Level::Memory,
            Level::Written | Level::Durable if !has_journal => {
                unsupported("the server keeps messages in memory only: start it with --data")?
            }
            Level::Replicated if self.defaults.level != Level::Replicated => {
                unsupported("the level 'replicated' needs a cluster: see docs/cluster.md")?
            }
            level => level,
        };
        Ok(QueueOptions { level, ..options })
    }

    fn create(
        &mut self,
        name: QueueName,
        options: QueueOptions,
        part: u8,
        now_ns: u64,
    ) -> Result<QueueId, Rejection> {
        if self.count.total() >= self.queues_max {
            let sentence = "the shard has as many queues as it may have";
            return Err(Rejection::new(Code::ResourceExhausted, sentence));
        }
        let place = self.place_for_new(now_ns);
        let number = self.slots[place].number;
        let (upper, lower) = (number >> LOWER_BITS, number as u32 % SLOTS);
        let id = QueueId::new(upper as u32, self.shard, lower);
        self.insert((place, id), name, options, part);
        Ok(id)
    }

    /// Creates a queue with an id that another catalog has assigned. Both catalogs must have begun
    /// with the same number: see [`Catalog::begin_again`]. Afterwards, [`Catalog::find_free`] must
    /// be called before this catalog assigns ids itself.
    pub fn create_again(
        &mut self,
        id: QueueId,
        name: QueueName,
        options: QueueOptions,
        part: u8,
    ) -> Result<(), Rejection> {
        let (slot, number) = (id.slot() as u32, number(id.0));
        let place = self.place(slot);
        self.add_slots(place + 1);
        if self.slots[place].queue.is_some() || self.names.contains_key(&name) {
            return Err(Rejection::new(Code::Conflict, "the queue is there already"));
        }
        self.slots[place].number = number;
        self.insert((place, id), name, options, part);
        Ok(())
    }

    fn insert(
        &mut self,
        (place, id): (usize, QueueId),
        name: QueueName,
        options: QueueOptions,
        part: u8,
    ) {
        let queue = Queue::new(id, name.clone(), options, (self.seed, part));
        self.slots[place].queue = Some(Box::new(queue));
        self.names.insert(name, id.slot() as u32);
        self.count.add(1);
    }

    pub fn open(&self, name: &str) -> Result<QueueId, Rejection> {
        let name = QueueName::new(name)?;
        self.names.get(&name).map(|slot| self.at(*slot).id).ok_or(NO_SUCH_QUEUE)
    }

    /// Visits up to `limit` queues whose names start with `prefix`, from position `from` on.
    /// Returns the position where the next call continues, or `None` after the last queue.
    pub fn list(
        &self,
        from: u32,
        limit: u32,
        prefix: &str,
        visit: &mut dyn FnMut(ListEntry<'_>),
    ) -> Option<u32> {
        let mut left = limit;
        let from = from as usize;
        for (looked, slot) in self.slots.iter().skip(from).enumerate() {
            if left == 0 || looked == LISTED_PER_CALL_MAX {
                return Some((from + looked) as u32);
            }
            let Some(queue) = slot.queue.as_ref() else { continue };
            if queue.name.as_str().starts_with(prefix) {
                let (ready, leased) = (queue.ready(), queue.leased());
                visit(ListEntry { queue: queue.id, ready, leased, name: queue.name.as_str() });
                left -= 1;
            }
        }
        None
    }

    /// Deletes a queue, so that its name and its id are no longer found. [`Catalog::at`] still
    /// returns it for its slot until [`Catalog::free`] is called.
    pub fn delete(&mut self, id: QueueId) -> Result<(), Rejection> {
        self.get(id)?;
        let slot = id.slot() as u32;
        let place = self.place(slot);
        let queue = self.slots[place].queue.take().expect("the id was just found");
        self.names.remove(&queue.name);
        self.count.subtract(1);
        self.deleted.insert(slot, queue);
        Ok(())
    }

    /// Returns the slot of a deleted queue that is not free yet.
    #[inline]
    pub fn next_deleted(&self) -> Option<u32> {
        self.deleted.keys().next().copied()
    }

    /// Frees the slot of a deleted queue, to which nothing may refer any more.
    pub fn free(&mut self, slot: u32) {
        self.deleted.remove(&slot);
        self.free.push_back(self.place(slot) as u32);
    }

    #[inline]
    pub fn get(&self, id: QueueId) -> Result<&Queue, Rejection> {
        let queue = self.find(id.slot() as u32);
        queue.filter(|queue| queue.id == id).ok_or(NO_SUCH_QUEUE)
    }

    #[inline]
    pub fn get_mut(&mut self, id: QueueId) -> Result<&mut Queue, Rejection> {
        let place = self.place(id.slot() as u32);
        let queue = self.slots.get_mut(place).and_then(|slot| slot.queue.as_deref_mut());
        queue.filter(|queue| queue.id == id).ok_or(NO_SUCH_QUEUE)
    }

    /// Returns the queue in a slot, unless it is deleted.
    #[inline]
    pub fn find(&self, slot: u32) -> Option<&Queue> {
        self.slots.get(self.place(slot))?.queue.as_deref()
    }

    /// Returns the queue in a slot, unless it is deleted.
    #[inline]
    pub fn find_mut(&mut self, slot: u32) -> Option<&mut Queue> {
        let place = self.place(slot);
        self.slots.get_mut(place)?.queue.as_deref_mut()
    }

    /// Prefetches the entry that points to the queue in a slot.
    #[inline]
    pub fn prefetch(&self, slot: u32) {
        prefetch(&self.slots[self.place(slot)]);
    }

    /// Returns the queue in a slot, deleted or not. Panics if the slot is free.
    #[inline]
    pub fn at(&self, slot: u32) -> &Queue {
        match &self.slots[self.place(slot)].queue {
            Some(queue) => queue,
            None => self.deleted.get(&slot).expect("a slot in use has a queue"),
        }
    }

    /// Returns the queue in a slot, deleted or not. Panics if the slot is free.
    #[inline]
    pub fn at_mut(&mut self, slot: u32) -> &mut Queue {
        let place = self.place(slot);
        match &mut self.slots[place].queue {
            Some(queue) => queue,
            None => self.deleted.get_mut(&slot).expect("a slot in use has a queue"),
        }
    }
}

/// Returns the options if a queue with this name can have them, or says why it cannot.
pub(super) fn fit(name: &QueueName, options: QueueOptions) -> Result<QueueOptions, Rejection> {
    options.check()?;
    if options.deliveries_max == 0 {
        return Ok(options);
    }
    if name.is_dead_letter() {
        return Err(Rejection::new(
            Code::InvalidOption,
            "a dead-letter queue has none of its own: deliveries_max must be 0",
        ));
    }
    if name.as_str().len() + DEAD_LETTER_SUFFIX.len() > ringway_protocol::limits::NAME_BYTES_MAX {
        return Err(Rejection::new(
            Code::InvalidName,
            "the name is too long for its dead-letter queue: shorten it or set deliveries_max to 0",
        ));
    }
    Ok(options)
}

/// Returns the default options for a queue with this name. If the name allows no dead-letter queue,
/// the number of deliveries is not limited. SQS promises deduplication for each `NAME.fifo`.
pub(super) fn defaults_for(name: &QueueName, mut defaults: QueueOptions) -> QueueOptions {
    if name.as_str().ends_with(FIFO_SUFFIX) {
        defaults.dedup_ms = defaults.dedup_ms.max(FIFO_DEDUP_MS);
    }
    let unlimited = QueueOptions { deliveries_max: 0, ..defaults };
    if fit(name, defaults).is_ok() { defaults } else { unlimited }
}

/// The state and the figures of one queue. For its invariants, see [`Queue::check`].
///
/// State that few queues need is boxed, so that an idle queue needs little memory.
#[derive(Debug)]
pub(super) struct Queue {
    pub id: QueueId,
    pub name: QueueName,
    pub options: QueueOptions,
    pub logs: Logs,
    pub groups: Groups,
    /// The keys of the queue's messages. The table is created for the first message with a key.
    pub keys: Option<Box<Keys>>,
    /// The record of earlier puts by which repeats are detected. It is created on first use.
    pub memory: Option<Box<Memory>>,
    /// Limits, tenants, jobs and schedules, if the queue uses any of them.
    pub control: Option<Box<Control>>,
    /// The seed for the hashes of keys and deduplication ids.
    pub seed: u64,
    /// Whether a message with its own time to live may be in the queue.
    pub mortal: bool,
    /// Whether a put may have to check more than the limits: see [`Queue::is_careful`].
    special: bool,
    pub pause: Pause,
    /// A set bit for each of the plane's quotas that applies to the queue's name.
    pub quotas: u32,
    /// When the queue was last used or last found to hold messages, in nanoseconds of the monotonic
    /// clock.
    pub used_ns: u64,
    /// The timer for the next check for expired messages. It is armed while the queue has a time to
    /// live and holds messages.
    pub lifetimes: Option<TimerId>,
    rare: Option<Box<Rare>>,
    /// Messages put per second.
    pub puts: Meter,
    /// Messages acknowledged per second.
    pub acks: Meter,
    pub counters: Counters,
    /// The dead-letter queue, after the first dead letter. That queue may have been deleted since.
    pub dead_letters: Option<QueueId>,
    /// Puts that wait for room in the queue.
    pub held_puts: Rarely<HeldList>,
}

/// Which requests to a queue are paused.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Pause {
    pub puts: bool,
    pub takes: bool,
}

/// State that few queues need.
#[derive(Debug, Default)]
pub(super) struct Rare {
    /// The timer that ends messages which are kept after they are done. It is armed while the queue
    /// limits their age and is not empty.
    pub kept: Option<TimerId>,
    /// The timer that deletes an unused queue. It is armed only if the queue's options ask for
    /// that.
    pub idle: Option<TimerId>,
    /// The timer that makes the queue forget earlier puts.
    pub memory: Option<TimerId>,
    /// Where the last request to move messages stopped, if there were more to examine.
    pub moves: Option<Progress>,
    /// The counters of all deleted groups together.
    pub gone_groups: GroupCounters,
    /// Bytes of blobs that are kept for a limited time and count for this queue: see `blobs`.
    pub waiting_blob_bytes: u64,
    /// The messages and bytes that were last published for the quotas.
    pub published: (u64, u64),
    /// Whether `published` may be out of date.
    pub stirred: bool,
    /// The facts about the queue that every shard of the plane needs.
    pub known_to_plane: KnownToPlane,
    /// Messages that purges have taken out of cursors and not ended yet. A message counts once for
    /// each group that had it.
    pub purging: u64,
    /// Features, and moves in the background.
    pub featured: Option<Box<Featured>>,
}

/// The facts about a queue that every shard of the plane needs, besides its id. The shard that runs
/// the queue stores them for the next start.
#[derive(Clone, Debug, Default)]
pub struct KnownToPlane {
    /// The patterns to which the queue is bound, with the numbers of the bindings.
    pub patterns: BTreeMap<Box<str>, u64>,
    /// The ids of the parts if the queue is spread, and the order that it keeps then.
    pub spread: Option<(SpreadOrder, Vec<u64>)>,
}

/// The counters of a queue since it was declared, in messages. Its groups have counters of their
/// own.
///
/// Invariant: `puts` = live messages + messages that are gone.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Counters {
    /// Stored, dead letters included.
    pub puts: u64,
    /// Refused because the queue was full or because they were too large, dead letters included.
    pub refused: u64,
    /// Not stored, because they repeated messages that were stored before.
    pub duplicates: u64,
    /// Scheduled messages that were removed before they were due.
    pub removed: u64,
    /// Moved to another queue.
    pub moved_out: u64,
}

impl Queue {
    /// Creates an empty queue.
    pub fn new(
        id: QueueId,
        name: QueueName,
        options: QueueOptions,
        (seed, part): (u64, u8),
    ) -> Self {
        let mut queue = Self {
            id,
            name,
            options,
            logs: Logs::new(options.keeps(), part),
            groups: Groups::new(),
            keys: None,
            memory: None,
            control: None,
            seed,
            mortal: false,
            special: false,
            pause: Pause::default(),
            quotas: 0,
            used_ns: 0,
            lifetimes: None,
            rare: None,
            puts: Meter::new(),
            acks: Meter::new(),
            counters: Counters::default(),
            dead_letters: None,
            held_puts: Rarely::new(),
        };
        queue.note_specialities();
        queue
    }

    /// Returns the state that few queues need, and creates it if necessary.
    #[cold]
    pub fn rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }

    /// Returns the state that few queues need, if it exists.
    #[inline]
    pub fn known_rare(&self) -> Option<&Rare> {
        self.rare.as_deref()
    }

    /// Recomputes `special` after a change of options, pause state or quotas.
    pub fn note_specialities(&mut self) {
        let timed = self.options.ttl_ms > 0 || self.options.keep_ms > 0;
        self.special = timed || self.pause.puts || self.quotas != 0 || self.control.is_some();
    }

    /// Returns the keys of the queue, and creates the table if necessary.
    pub fn keys(&mut self) -> &mut Keys {
        self.keys.get_or_insert_with(|| Box::new(Keys::new(self.seed)))
    }

    /// Returns the queue's record of earlier puts, and creates it if necessary.
    pub fn memory(&mut self) -> &mut Memory {
        self.memory.get_or_insert_with(|| Box::new(Memory::new(&self.options, self.seed)))
    }

    /// Returns true if a put cannot take the fast path, even if its messages have no special
    /// attributes.
    #[inline]
    pub fn is_careful(&self) -> bool {
        self.held_puts.puts > 0 || self.special && self.needs_more_checks()
    }

    fn needs_more_checks(&self) -> bool {
        self.pause.puts
            || self.quotas != 0
            || self.options.ttl_ms > 0 && self.lifetimes.is_none()
            || self.keeps_unwatched()
            || self.control.as_deref().is_some_and(Control::follows_puts)
    }

    /// Returns how many messages consumers of a group could take now, including those that are
    /// delivered alone. Messages that wait behind another message of their key do not count.
    pub fn ready_for(&self, index: usize, group: &Group) -> u64 {
        // During a purge, `blocked_messages` may exceed `waiting`: it still counts messages that
        // wait behind purged ones and have left the cursors themselves.
        let waiting = self.waiting(index) + u64::from(group.keys.count);
        waiting.saturating_sub(group.keys.blocked())
    }

    /// Returns how many messages a group's cursors have for it, including those that are delivered
    /// alone.
    #[inline(always)]
    fn waiting(&self, group: usize) -> u64 {
        self.logs.ready(group) + self.logs.suspects(group)
    }

    /// Returns the number of ready messages in all groups together.
    pub fn ready(&self) -> u64 {
        self.groups.iter().map(|(index, group)| self.ready_for(index, group)).sum()
    }

    /// Returns the number of leased messages in all groups together.
    pub fn leased(&self) -> u64 {
        self.groups.iter().map(|(_, group)| group.leased).sum()
    }

    fn sum(&self, counter: impl Fn(&Group) -> u64) -> u64 {
        self.groups.iter().map(|(_, group)| counter(group)).sum()
    }

    /// Adds up a counter of all groups, including deleted ones.
    pub fn counted(&self, counter: impl Fn(&GroupCounters) -> u64) -> u64 {
        let gone = self.known_rare().map_or(0, |rare| counter(&rare.gone_groups));
        gone + self.sum(|group| counter(&group.counters))
    }

    /// Returns the figures of the queue in the order of [`QUEUE_COLUMNS`].
    pub fn figures(&self, segments: &Segments, now: Now) -> [u64; QUEUE_COLUMNS.len()] {
        let scheduled = self.logs.get(SCHEDULED).map_or(0, |log| log.live);
        [
            self.ready(),
            self.leased(),
            self.held_bytes(),
            self.logs.live_bytes(),
            self.counters.puts,
            self.counted(|counters| counters.takes),
            self.counted(|counters| counters.acks),
            self.counted(|counters| counters.nacks),
            self.counted(|counters| counters.expired_leases),
            self.counted(|counters| counters.redeliveries),
            self.counted(|counters| counters.dead_lettered),
            self.counted(|counters| counters.dropped),
            self.counters.refused,
            self.counted(|counters| counters.purged),
            self.sum(|group| u64::from(group.waits.takes)),
            self.sum(Group::delayed),
            self.sum(|group| group.keys.blocked()),
            scheduled,
            self.groups.len() as u64,
            self.sum(|group| u64::from(group.waits.subscriptions)),
            self.counted(|counters| counters.expired),
            self.counted(|counters| counters.removed) + self.counters.removed,
            self.counters.duplicates,
            u64::from(self.held_puts.puts),
            self.held_puts.bytes,
            self.logs.kept().messages,
            self.counted(|counters| counters.dead_letters_refused),
            self.counters.moved_out,
            self.oldest_age_ms(segments, now),
            self.puts.per_second(now.ns),
            self.acks.per_second(now.ns),
            u64::from(self.pause.puts) + 2 * u64::from(self.pause.takes),
            self.logs.live(),
            self.options.level.promised() as u64,
            self.is_limited(now).into(),
        ]
    }

    /// Returns the figures of a group in the order of [`GROUP_COLUMNS`].
    pub fn group_figures(&self, index: usize) -> [u64; GROUP_COLUMNS.len()] {
        let group = self.groups.at(index);
        let counters = &group.counters;
        [
            self.logs.first.cursors.at(index).sequence,
            self.ready_for(index, group),
            group.leased,
            group.keys.blocked(),
            group.delayed(),
            counters.takes,
            counters.acks,
            counters.nacks,
            counters.expired_leases,
            counters.redeliveries,
            counters.dead_lettered,
            counters.expired,
            counters.dropped,
            counters.purged,
            counters.removed,
            u64::from(group.waits.takes),
            u64::from(group.waits.subscriptions),
        ]
    }

    /// Returns the age in milliseconds of the oldest message that some group needs, or 0. Scheduled
    /// messages do not count.
    fn oldest_age_ms(&self, segments: &Segments, now: Now) -> u64 {
        let logs = (0..SCHEDULED).filter_map(|priority| self.logs.get(priority));
        let oldest = logs.filter_map(|log| log.oldest_put_ms(segments)).min();
        oldest.map_or(0, |put_ms| now.ms().saturating_sub(put_ms))
    }

    /// Asserts the invariants that hold after every batch.
    #[inline(always)]
    pub fn check(&self) {
        if self.logs.is_single() && self.groups.places() == 1 {
            let group = self.groups.at(0);
            let purging = self.known_rare().map_or(0, |rare| rare.purging);
            let held = self.waiting(0) + group.held() + purging;
            assert!(self.logs.first.live == held, "a held message is ready or the group has it");
        }
        assert!(self.logs.live_bytes() <= self.logs.held_bytes(), "live bytes are held");
        if cfg!(debug_assertions) {
            self.check_groups();
        }
    }

    /// Checks the invariants after `messages` more messages have brought a counter to `all`.
    /// Release builds check only when `all` passes a multiple of 64. That suffices, because a wrong
    /// count stays wrong.
    #[inline(always)]
    pub fn check_some(&self, all: u64, messages: u32) {
        if cfg!(debug_assertions) || all % CHECKED_MESSAGES < u64::from(messages) {
            self.check_now();
        }
    }

    #[cold]
    fn check_now(&self) {
        self.check();
    }

    fn check_groups(&self) {
        let scheduled = self.logs.get(SCHEDULED).map_or(0, |log| log.live);
        for (index, group) in self.groups.iter() {
            let held = self.waiting(index) + group.held();
            assert!(held + scheduled <= self.logs.live(), "a group holds live messages");
        }
    }
}
