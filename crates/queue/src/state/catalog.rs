//! The queues of a partition by name and by id.
//!
//! The id of a queue contains a number like those in `ids`, so it names one queue forever, also
//! across restarts of the server. The lower 24 bits of the number are the queue's slot, and the
//! others count the *rounds* of the clock, each of 2^24 numbers or 1.7 s. A slot has at most one
//! new queue in a round. It gets no number that the clock has not reached, since a later run of the
//! server may begin with that one.
//!
//! A catalog that was restored may lack queues, because they were deleted, or created after its
//! backup. So it gives out no ids of the round in which it begins, but those of the next one.

use std::collections::{BTreeMap, VecDeque};

use ringway_memory::prefetch;
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::reply::ListEntry;
use ringway_protocol::{Code, Level, QueueId, QueueName, QueueOptions, Rejection, SpreadOrder};
use ringway_requests::attention::Cause;
use ringway_requests::definition::{FIFO_DEDUP_MS, FIFO_SUFFIX, UNLIMITED, lift_default_limits};

use super::queue::Queue;
use crate::clock::Now;
use crate::containers::heap::heap;
use crate::containers::ids::{FIRST_NUMBER, LOWER_BITS, NS_PER_NUMBER, number};
use crate::containers::slab::is_spare;
use crate::containers::tally::Tally;
use crate::containers::tracker::Tracker;
use crate::log::changes::Change;
use crate::state::account::Counted;
use crate::state::gauges::{Gauges, second_of};

/// Maximum number of slots that one call of [`Catalog::list`] examines.
const LISTED_PER_CALL_MAX: usize = 4096;

pub(crate) const NO_SUCH_QUEUE: Rejection =
    Rejection::new(Code::NoSuchQueue, "no queue has that name or id");

/// Returns the options that a queue had before SQS lifted its limits. Its declaration still fits.
pub(crate) fn before_lift(&Queue { options, has_chosen_limits, .. }: &Queue) -> QueueOptions {
    let QueueOptions { messages_max, bytes_max, .. } = QueueOptions::default();
    let is_lifted =
        !has_chosen_limits && [options.messages_max, options.bytes_max] == [UNLIMITED; 2];
    if is_lifted { QueueOptions { messages_max, bytes_max, ..options } } else { options }
}

const OTHER_OPTIONS: Rejection = Rejection::new(
    Code::Conflict,
    "the queue exists with other options: declare it with the same options, or alter it",
);

/// Number of slots that an id can name.
const SLOTS: u32 = 1 << LOWER_BITS;

#[derive(Debug)]
struct Slot {
    /// The number in the id of its current or last queue.
    number: u64,
    queue: Option<Box<Queue>>,
}

impl Slot {
    /// Returns its queue for a change.
    #[inline(always)]
    fn lend(&mut self, place: usize, tracker: &mut Tracker<()>) -> Option<&mut Queue> {
        let queue = self.queue.as_deref_mut()?;
        tracker.note(&mut queue.is_changed, place as u32);
        Some(queue)
    }
}

/// All queues of a partition.
#[derive(Debug)]
pub(crate) struct Catalog {
    shard: u8,
    defaults: QueueOptions,
    /// The number of queues, and its limit for the shard.
    pub count: Tally,
    queues_max: usize,
    seed: u64,
    /// The number of the first queue, and the time in nanoseconds that corresponds to this number.
    first: (u64, u64),
    /// The lowest round for a new id. It is above 0 if the catalog continues another one.
    round_min: u64,
    /// The slots, ordered by the number that the first queue of each slot gets.
    slots: Vec<Slot>,
    /// The indices in `slots` that have no queue, in the order in which they became free.
    free: VecDeque<u32>,
    /// A tree instead of a hash table, so that clients gain nothing from names whose hashes
    /// collide.
    names: BTreeMap<QueueName, u32>,
    /// Deleted queues by slot, as long as leases, requests or segments refer to them.
    deleted: BTreeMap<u32, Box<Queue>>,
    /// The refusal for a queue that it does not have. It is another one if the partition is absent.
    pub unknown: Rejection,
    /// The indices in `slots` whose queues have to be counted again, and the sum over all queues.
    pub tracker: Tracker<()>,
    /// In the order of `slots`. Those at the end may be missing.
    pub gauges: Vec<Gauges>,
    pub counted: Counted,
}

impl Catalog {
    pub fn new(shard: u8, defaults: QueueOptions, queues_max: usize, seed: u64) -> Self {
        let (count, slots, free, names, deleted) = Default::default();
        let (first, unknown) = ((FIRST_NUMBER, 0), NO_SUCH_QUEUE);
        Self {
            shard,
            defaults,
            count,
            queues_max,
            seed,
            first,
            round_min: 0,
            slots,
            free,
            names,
            deleted,
            unknown,
            tracker: Tracker::default(),
            gauges: Vec::new(),
            counted: Counted::default(),
        }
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
        self.round_min = self.round_min.max(1);
        self.add_slots(slots as usize);
    }

    /// Adds the slots up to this one.
    pub fn reach(&mut self, slot: u32) {
        self.add_slots(self.place(slot) + 1);
    }

    fn add_slots(&mut self, count: usize) {
        while self.slots.len() < count {
            self.slots.push(Slot { number: self.first.0 + self.slots.len() as u64, queue: None });
        }
    }

    /// Rebuilds the list of free slots after queues were created with ids of another catalog.
    pub fn find_free(&mut self, now_ns: u64) {
        let is_restored = self.round_min > 0;
        if self.slots.is_empty() {
            // The catalog may have begun before the clock of the stored queues was known.
            self.first.1 = if is_restored { self.first.1.min(now_ns) } else { now_ns };
        }
        if is_restored {
            self.round_min = self.round(now_ns, 0) + 1;
        }
        self.free.clear();
        for place in 0..self.slots.len() {
            if self.slots[place].queue.is_none() {
                // The other catalog may have been ahead of the clock too.
                let highest = self.number_in(self.round_min, place);
                self.slots[place].number = self.slots[place].number.max(highest);
                self.free.push_back(place as u32);
            }
        }
    }

    /// Returns the last round in which the clock has reached the number of a slot.
    fn round(&self, now_ns: u64, place: usize) -> u64 {
        let numbers = now_ns.saturating_sub(self.first.1) / NS_PER_NUMBER;
        numbers.saturating_sub(place as u64) / u64::from(SLOTS)
    }

    fn number_in(&self, round: u64, place: usize) -> u64 {
        self.first.0 + round * u64::from(SLOTS) + place as u64
    }

    /// Returns the index in `slots` for a new queue, and gives that slot the queue's number. Adds a
    /// slot if none can be used again yet.
    fn place_for_new(&mut self, now_ns: u64) -> usize {
        let number = |place| self.number_in(self.round(now_ns, place).max(self.round_min), place);
        let free = self.free.front().map(|place| *place as usize);
        let rested = free.filter(|place| self.slots[*place].number < number(*place));
        let place = rested.unwrap_or(self.slots.len());
        let number = number(place);
        if rested.is_some() {
            self.free.pop_front();
        }
        assert!(place < SLOTS as usize, "a shard makes fewer than ten million queues a second");
        self.add_slots(place + 1);
        self.slots[place].number = number;
        place
    }

    /// Frees spare room. The slots stay, because their numbers must not repeat.
    pub fn shrink(&mut self) {
        if is_spare(self.slots.len(), self.len()) && self.tracker.is_empty() {
            self.slots.shrink_to_fit();
            self.free.shrink_to_fit();
            self.tracker.truncate(0);
            self.gauges
                .truncate(self.gauges.iter().rposition(|it| it.id != 0).map_or(0, |it| it + 1));
            self.gauges.shrink_to_fit();
        }
        // The root of an emptied tree would keep a page of the allocator.
        if self.names.is_empty() && self.deleted.is_empty() {
            (self.names, self.deleted) = Default::default();
        }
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
        (0..).zip(&mut self.slots).filter_map(|(place, slot)| slot.lend(place, &mut self.tracker))
    }

    /// Renames a queue. The new name must be valid and unused.
    pub fn rename(&mut self, slot: u32, name: QueueName) {
        let queue = self.at_mut(slot);
        let before = std::mem::replace(&mut queue.name, name.clone());
        self.names.remove(&before);
        self.touch_partner(&name);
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
        if self.unknown.code != Code::NoSuchQueue {
            return Err(self.unknown);
        }
        let known = self.names.get(&name).map(|slot| self.at(*slot));
        let level = known.map_or(self.defaults.level, |queue| queue.options.level);
        let options = options.map(|options| self.with_level(fit(&name, options)?, level));
        let options = options.transpose()?;
        if let Some(queue) = known {
            let defaults = defaults_for(&name, self.defaults);
            let olds = [queue.options, before_lift(queue)];
            if options.is_some_and(|new| !olds.iter().any(|old| describes(new, *old, defaults))) {
                return Err(OTHER_OPTIONS);
            }
            return Ok((queue.id, false));
        }
        let options = options.unwrap_or_else(|| defaults_for(&name, self.defaults));
        check_spread(&name, 0, options.spread)?;
        Ok((self.create(name, options, part, now_ns)?, true))
    }

    /// Returns the default options with another level, or `None` if there is a queue with this
    /// name.
    pub fn options_for_new(&self, name: &QueueName, of: &QueueOptions) -> Option<QueueOptions> {
        let mut options = QueueOptions { level: of.level, ..defaults_for(name, self.defaults) };
        if of.bytes_max == UNLIMITED {
            lift_default_limits(&mut options);
        }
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
            Level::Written | Level::Durable if !has_journal => unsupported(
                "the server keeps messages in memory only: start it without --in-memory",
            )?,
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
        self.insert(place, id, name, options, part);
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
        self.insert(place, id, name, options, part);
        Ok(())
    }

    fn insert(
        &mut self,
        place: usize,
        id: QueueId,
        name: QueueName,
        options: QueueOptions,
        part: u8,
    ) {
        let mut queue = Queue::new(id, name.clone(), options, self.seed, part);
        self.tracker.note(&mut queue.is_changed, place as u32);
        self.slots[place].queue = Some(Box::new(queue));
        self.names.insert(name, id.slot() as u32);
        self.count.add(1);
    }

    pub fn open(&self, name: &str) -> Result<QueueId, Rejection> {
        let name = QueueName::new(name)?;
        self.names.get(&name).map(|slot| self.at(*slot).id).ok_or(self.unknown)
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
        self.gauges.get_mut(place).map(std::mem::take);
        self.touch_partner(&queue.name);
        self.deleted.insert(slot, queue);
        Ok(())
    }

    /// Notes that a name has come or gone. The gauges of a queue and of its dead letters depend on
    /// each other, so the other one of the two counts as changed.
    fn touch_partner(&mut self, name: &QueueName) {
        let home = name.as_str().strip_suffix(ringway_protocol::name::DEAD_LETTER_SUFFIX);
        let partner = home.map_or_else(|| name.dead_letter(), |it| QueueName::new(it).ok());
        partner.and_then(|name| self.named(&name)).map(|slot| self.at_mut(slot));
    }

    /// Returns the slot of a deleted queue that is not free yet.
    #[inline]
    pub fn next_deleted(&self) -> Option<u32> {
        self.deleted.keys().next().copied()
    }

    /// Frees the slot of a deleted queue, to which nothing may refer any more.
    pub fn free(&mut self, slot: u32) {
        if let Some(queue) = self.deleted.remove(&slot) {
            self.counted.replace(queue.account.own, Counted::default());
        }
        self.free.push_back(self.place(slot) as u32);
    }

    #[inline]
    pub fn get(&self, id: QueueId) -> Result<&Queue, Rejection> {
        let queue = self.find(id.slot() as u32);
        queue.filter(|queue| queue.id == id).ok_or(self.unknown)
    }

    #[inline]
    pub fn get_mut(&mut self, id: QueueId) -> Result<&mut Queue, Rejection> {
        let place = self.place(id.slot() as u32);
        let queue = self.slots.get_mut(place).and_then(|slot| slot.lend(place, &mut self.tracker));
        queue.filter(|queue| queue.id == id).ok_or(self.unknown)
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
        self.slots.get_mut(place)?.lend(place, &mut self.tracker)
    }

    /// Returns the next queue that may have changed since it was counted, unless it is deleted.
    pub fn next_changed(&mut self) -> Option<&mut Queue> {
        let (place, ()) = self.tracker.next()?;
        let queue = self.slots[place as usize].queue.as_deref_mut()?;
        queue.is_changed = false;
        Some(queue)
    }

    /// Returns the ids of the queues that have changed since they were counted.
    pub fn changed(&self) -> impl Iterator<Item = QueueId> {
        self.tracker.changed().filter_map(|it| Some(self.slots[it as usize].queue.as_ref()?.id))
    }

    /// Returns a queue with its gauges. That does not count as a change.
    pub fn with_gauges(&mut self, slot: u32) -> (&mut Queue, &mut Gauges) {
        let place = self.place(slot);
        if self.gauges.len() <= place {
            self.gauges.resize(place + 1, Gauges::default());
        }
        let queue = self.slots[place].queue.as_mut().expect("the queue exists");
        self.gauges[place].assign(queue);
        (queue, &mut self.gauges[place])
    }

    /// Notes an event that needs attention, unless the queue is gone.
    pub fn note(&mut self, id: QueueId, event: Cause, now: Now) {
        if self.get(id).is_ok() {
            self.with_gauges(id.slot() as u32).1.note(event, second_of(now.ms()));
        }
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
        match self.slots[place].lend(place, &mut self.tracker) {
            Some(queue) => queue,
            None => self.deleted.get_mut(&slot).expect("a slot in use has a queue"),
        }
    }
}

/// Returns the options if a queue with this name can have them, or says why it cannot.
pub(crate) fn fit(name: &QueueName, options: QueueOptions) -> Result<QueueOptions, Rejection> {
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

/// Refuses more parts for the queue of a workflow.
pub(crate) fn check_spread(name: &QueueName, old: u16, new: u16) -> Result<(), Rejection> {
    if new > old.max(1) && name.as_str().ends_with(ringway_workflows::SUFFIX) {
        let sentence = "a workflow runs on one shard, so its queue cannot be spread: spread the \
                        queues of its steps";
        return Err(Rejection::new(Code::Unsupported, sentence));
    }
    Ok(())
}

/// Returns true if a declaration with all options fits an existing queue. Released clients send the
/// default of the protocol for an option that the user has left out, where a patch has got the
/// default of the server.
fn describes(mut sent: QueueOptions, existing: QueueOptions, server: QueueOptions) -> bool {
    let protocol = QueueOptions::default();
    macro_rules! complete {
        ($($field:ident),*) => {$(
            if sent.$field == protocol.$field && existing.$field == server.$field {
                sent.$field = server.$field;
            }
        )*};
    }
    complete!(
        messages_max,
        bytes_max,
        lease_ms,
        wait_max_ms,
        deliveries_max,
        full_policy,
        dedup_ms
    );
    if existing.spread <= 1 {
        sent.spread_order = existing.spread_order;
    }
    sent == existing
}

/// Returns the default options for a queue with this name. If the name allows no dead-letter queue,
/// the number of deliveries is not limited. SQS promises deduplication for each `NAME.fifo`.
pub(crate) fn defaults_for(name: &QueueName, mut defaults: QueueOptions) -> QueueOptions {
    if name.as_str().ends_with(FIFO_SUFFIX) {
        defaults.dedup_ms = defaults.dedup_ms.max(FIFO_DEDUP_MS);
    }
    if name.is_dead_letter() {
        // A letter stays in the part in which its message has died.
        defaults.spread_order = SpreadOrder::Relaxed;
    }
    let unlimited = QueueOptions { deliveries_max: 0, ..defaults };
    if fit(name, defaults).is_ok() { defaults } else { unlimited }
}

heap!(Catalog: slots, free, names, deleted, tracker, gauges);
