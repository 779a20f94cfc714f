//! The queues of one shard: a [`Store`] for each partition that the shard runs.
//!
//! A request about a queue goes to the store of its partition. A shard without a data directory has
//! one store. With a data directory it can have hundreds, so a turn visits only the active ones:
//!
//! ```text
//!             a turn begins                  a turn begins, and the store is quiet
//!   Touched <---------------> Active <---------------------------------------------> Resting
//!      ^        it is used                               its deadline has come          |
//!      +--------------------------------------------------------------------------------+
//!                                          it is used
//! ```
//!
//! A store is used when [`Stores::at`], [`Stores::of`] or [`Stores::iter_mut`] returns it. After
//! that, every stage of a whole turn visits it. A resting store cannot change, so its deadline and
//! its number of messages are cached. It gets the time of the turn when it becomes active.

mod accounting;
mod bundle;
pub(crate) mod shared;

use std::sync::Arc;

use ringway_protocol::{QueueId, Rejection};

use self::accounting::Accounting;
pub use self::accounting::Scarce;
pub use self::bundle::Bundle;
use self::shared::{Shared, SpareBuffers};
use crate::clock::Now;
use crate::limits::FREED_PIECES_MAX;
use crate::log::cache::{Cache, WindowId};
use crate::log::headroom::Headroom;
use crate::log::journal::Journal;
use crate::operations::answers::Answer;
use crate::operations::take::Taken;
use crate::origin::Origin;
use crate::partitions::Partitions;
use crate::state::placements::Stored;
use crate::state::quota::Quotas;
use crate::state::reserve::RetryRoom;
use crate::store::{Store, StoreConfig};

/// The cached deadline of a store that has none, or that is not resting.
const NEVER: u64 = u64::MAX;
/// Answers that one store gives before the next one is asked. Each change of the store may cost a
/// visit to all active stores.
const ANSWERS_IN_A_ROW_MAX: u32 = 16;

/// The stores of one shard. A place is the index of a partition among those of the shard.
pub struct Stores {
    partitions: Partitions,
    /// The partitions of the shard, by place.
    numbers: Vec<usize>,
    /// The stores, by place. There is at least one, even if the shard has no partition.
    stores: Vec<Store>,
    states: Vec<State>,
    /// The places of the stores that are not resting, in ascending order.
    active: Vec<usize>,
    /// The deadlines of resting stores by place, and the earliest of them.
    deadlines_ns: Vec<u64>,
    earliest_ns: u64,
    /// The number of messages in resting stores.
    resting_messages: u64,
    /// The last figure of each store: see [`Stores::largest_state_bytes`].
    state_bytes: Vec<u64>,
    shared: Shared,
    spare_buffers: SpareBuffers,
    accounting: Accounting,
    /// Pieces of memory that have gone to the allocator: see [`Stores::has_freed_much`].
    freed: u32,
    /// The time of this turn.
    now: Now,
    /// The index in `active` of the store that is asked first for the next answer, and how many
    /// answers that store has given in a row.
    answering: (usize, u32),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Touched,
    Active,
    /// `has_peers` is true if the store has waiting requests or uploads.
    Resting {
        has_peers: bool,
    },
}

impl Stores {
    /// Creates the stores of a shard, without queues. The limits in `config` apply to all stores
    /// together, and its partition number is ignored.
    pub fn new(partitions: Partitions, shard: usize, config: StoreConfig) -> Self {
        let (numbers, mut shared) = (Vec::from_iter(partitions.of_shard(shard)), Shared::default());
        shared.first_partition = numbers.first().copied();
        let make = |partition: usize| {
            let mut store = Store::new(StoreConfig { partition: partition as u8, ..config });
            store.join(&shared);
            let absence = partitions.absence(partition);
            store.catalog.unknown = absence.unwrap_or(store.catalog.unknown);
            store
        };
        let mut stores: Vec<_> = numbers.iter().copied().map(make).collect();
        if stores.is_empty() {
            // The ids of this store must differ from those of all partitions.
            stores.push(make(shard.max(partitions.count()).min(u8::MAX.into())));
        }
        Self {
            partitions,
            numbers,
            states: vec![State::Touched; stores.len()],
            active: (0..stores.len()).collect(),
            deadlines_ns: vec![NEVER; stores.len()],
            earliest_ns: NEVER,
            resting_messages: 0,
            state_bytes: vec![0; stores.len()],
            accounting: Accounting::new(stores.len()),
            stores,
            shared,
            spare_buffers: SpareBuffers::default(),
            freed: 0,
            now: Now::default(),
            answering: (0, 0),
        }
    }

    /// Replaces the store of a partition by an empty one. It must not have served requests.
    pub fn renew(&mut self, partition: usize, config: StoreConfig) -> &mut Store {
        let mut store = Store::new(StoreConfig { partition: partition as u8, ..config });
        store.join(&self.shared);
        *self.at(partition) = store;
        self.at(partition)
    }

    /// Returns which shard runs which partition.
    #[inline]
    pub fn partitions(&self) -> Partitions {
        self.partitions
    }

    /// Returns the journal, which all stores of the shard share.
    #[inline]
    pub fn journal(&self) -> &Journal {
        &self.shared.journal
    }

    /// Returns the store of a partition of this shard.
    #[inline]
    pub fn at(&mut self, partition: usize) -> &mut Store {
        self.touch(self.place(partition))
    }

    /// Returns the store of a queue of this shard, to change it.
    #[inline]
    pub fn of(&mut self, queue: QueueId) -> &mut Store {
        self.at(queue.partition())
    }

    /// Returns the store of a queue of this shard, to read it.
    #[inline]
    pub fn get(&self, queue: QueueId) -> &Store {
        self.get_at(queue.partition())
    }

    /// Returns the store of a partition of this shard, to read it.
    #[inline]
    pub fn get_at(&self, partition: usize) -> &Store {
        &self.stores[self.place(partition)]
    }

    /// Returns the id of the queue with this name, if it is on this shard.
    pub fn open(&self, name: &str) -> Result<QueueId, Rejection> {
        self.get_at(self.partitions.named(name)).open(name)
    }

    /// Returns the store that creates ids which belong to the shard instead of a queue.
    pub fn first(&mut self) -> &mut Store {
        self.touch(0)
    }

    /// Returns all stores, to read them. The clock of a resting store is behind.
    pub fn iter(&self) -> impl Iterator<Item = &Store> {
        self.stores.iter()
    }

    /// Returns all stores, to change them. This makes them active, so it is not for every turn.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Store> {
        (0..self.stores.len()).for_each(|place| _ = self.touch(place));
        self.stores.iter_mut()
    }

    /// Returns the stores that were used in this turn or the last one, or that have work, in the
    /// order of their partitions.
    #[inline]
    pub fn active(&self) -> impl Iterator<Item = &Store> {
        self.active.iter().map(|place| &self.stores[*place])
    }

    /// Returns the [active](Stores::active) stores, to change them. This does not count as use.
    #[inline]
    pub fn active_mut(&mut self) -> impl Iterator<Item = &mut Store> {
        select(&mut self.stores, &self.active).map(|(_, store)| store)
    }

    /// Like [`Stores::active_mut`], with the partition of each store. Returns nothing if the shard
    /// has no partition.
    #[inline]
    pub fn active_partitions_mut(&mut self) -> impl Iterator<Item = (usize, &mut Store)> {
        let (numbers, active) = (&self.numbers, select(&mut self.stores, &self.active));
        active.filter_map(|(place, store)| Some((*numbers.get(place)?, store)))
    }

    /// Sets the room for retries. Deliveries are held back when the leased messages could fill it.
    pub fn set_retry_room(&mut self, room: RetryRoom) {
        if self.stores[0].set_retry_room(room) {
            self.stores.iter_mut().for_each(|store| store.rationed.groups.clear());
        }
    }

    /// Limits the indexes of all queues by the memory that the plane has left.
    pub fn set_headroom(&mut self, headroom: &Arc<Headroom>) {
        self.shared.headroom = Some(headroom.clone());
        self.iter_mut().for_each(|store| store.segments.spender.join(Some(headroom)));
    }

    /// Applies the quotas of the plane to all queues.
    pub fn set_quotas(&mut self, quotas: &Quotas) {
        self.iter_mut().for_each(|store| store.set_quotas(quotas.clone()));
    }

    /// Begins a turn: sets its time, and lets the stores rest that have nothing to do.
    #[inline]
    pub fn tell_time(&mut self, now: Now) {
        self.now = now;
        match &mut self.stores[..] {
            // A single store never rests, since that would save nothing.
            [only] => only.tell_time(now),
            _ => self.review_active(),
        }
    }

    /// Does a bounded part of the work that is due in each store: see [`Store::expire`]. Returns
    /// true if any work was due.
    #[inline]
    pub fn expire(&mut self, now: Now) -> bool {
        if self.earliest_ns <= now.ns {
            self.wake_due(now.ns);
        }
        self.active_mut().fold(false, |was_due, store| {
            let is_due = store.is_due(now);
            if is_due || store.has_upkeep() {
                store.expire(now);
            }
            was_due | is_due
        })
    }

    /// Returns when [`Stores::expire`] has work to do next, in nanoseconds of the monotonic clock.
    pub fn next_deadline(&self) -> Option<u64> {
        let resting = (self.earliest_ns != NEVER).then_some(self.earliest_ns);
        self.active().filter_map(Store::next_deadline).chain(resting).min()
    }

    /// Returns the next answer to a waiting request: see [`Store::next_answer`]. The stores take
    /// turns.
    #[inline]
    pub fn next_answer(
        &mut self,
        now: Now,
        taken: &mut Taken,
        stored: &mut Stored,
    ) -> Option<Answer> {
        let (index, in_a_row) = &mut self.answering;
        if *in_a_row == ANSWERS_IN_A_ROW_MAX {
            (*index, *in_a_row) = (*index + 1, 0);
        }
        for _ in 0..self.active.len() {
            if *index >= self.active.len() {
                *index = 0;
            }
            let answer = self.stores[self.active[*index]].next_answer(now, taken, stored);
            if answer.is_some() {
                *in_a_row += 1;
                return answer;
            }
            (*index, *in_a_row) = (*index + 1, 0);
        }
        None
    }

    /// Suspends pushes to a peer of a shard until it has read its pending replies, or resumes them.
    pub fn set_behind(&mut self, shard: usize, peer: u64, is_behind: bool) {
        let shard = shard as u8;
        self.with_peer((shard, peer), |store| store.set_behind(shard, peer, is_behind));
    }

    /// Returns true if a peer of a shard has a subscription here.
    pub fn has_subscriptions(&self, peer: (u8, u64)) -> bool {
        self.iter().any(|store| store.waits.subscriptions(peer) > 0)
    }

    /// Like [`Store::put_failure_jobs`], for all stores.
    #[inline]
    pub fn put_failure_jobs(&mut self, now: Now) -> bool {
        self.active_mut().fold(false, |any, store| store.put_failure_jobs(now) | any)
    }

    /// Ends all subscriptions of a peer: see [`Store::unsubscribe_all`].
    pub fn unsubscribe_all(&mut self, origin: Origin, now: Now) {
        self.with_peer(origin.asker(), |store| store.unsubscribe_all(origin, now));
    }

    /// Returns true if a request of a peer has changed something, and waits for its reply.
    pub fn owes_outcome(&mut self, shard: u8, peer: u64) -> bool {
        let mut owes = false;
        self.with_peer((shard, peer), |store| owes |= store.owes_outcome((shard, peer)));
        owes
    }

    /// Removes all waiting requests of a peer that has ended. Returns how many of them get no
    /// reply.
    pub fn forget(&mut self, shard: u8, peer: u64, now: Now) -> u32 {
        let mut requests = 0;
        self.with_peer((shard, peer), |store| requests += store.forget(shard, peer, now));
        requests
    }

    /// Answers the waiting requests of a peer that have these numbers as if their time were over.
    /// The numbers are in ascending order.
    pub fn cancel(&mut self, peer: (u8, u64), numbers: &[u32], now: Now) {
        self.with_peer(peer, |store| store.cancel(peer, numbers, now));
    }

    /// Lets a peer keep its pushed messages for a moment: see [`Store::spare`].
    pub fn spare(&mut self, shard: u8, peer: u64, now: Now) {
        self.with_peer((shard, peer), |store| store.spare((shard, peer), now));
    }

    /// Frees the unused slots of jobs, and divides so many bytes among the queues for the errors
    /// and the progress of their unfinished jobs. That limit holds while memory is short.
    pub fn shrink_jobs(&mut self, bytes: usize) {
        let queues: usize = self.iter().map(Store::queues_with_jobs).sum();
        if let Some(share) = bytes.checked_div(queues) {
            self.iter_mut().for_each(|store| store.shrink_jobs(share));
        }
    }

    /// Frees the buffers that resting stores have left for reuse.
    pub fn release_buffers(&mut self) {
        self.spare_buffers = SpareBuffers::default();
    }

    /// Frees the lists that a backlog has left in the cache.
    pub fn shrink_cache(&self) {
        if let Some(cache) = self.iter().find_map(|store| store.segments.cache.as_ref()) {
            cache.shrink(|id| self.stores[self.place(id.partition.into())].segments.has_window(id));
        }
    }

    /// Like [`Store::has_freed_much`], for all stores together.
    #[inline]
    pub fn has_freed_much(&mut self) -> bool {
        let before = self.freed;
        let freed = self.active_mut().map(|store| std::mem::take(&mut store.segments.freed));
        let freed = freed.fold(before, u32::saturating_add);
        self.freed = if freed < FREED_PIECES_MAX { freed } else { 0 };
        freed >= FREED_PIECES_MAX
    }

    /// Returns the number of messages in all queues.
    #[inline]
    pub fn messages(&self) -> u64 {
        self.resting_messages + self.active().map(Store::messages).sum::<u64>()
    }

    /// Returns the number of messages that would be lost if the shard stopped now.
    pub fn messages_at_risk(&self) -> u64 {
        self.iter().map(Store::messages_at_risk).sum()
    }

    /// Returns the number of queues.
    pub fn queues(&self) -> usize {
        self.shared.queues.get()
    }

    /// Returns the names of the queues whose messages are lost if the process ends now, with the
    /// number of messages in each.
    pub fn left_over(&self) -> Vec<(String, u64)> {
        self.iter().flat_map(Store::left_over).collect()
    }

    #[inline]
    fn place(&self, partition: usize) -> usize {
        // A client can send any id. If its partition is not on this shard, the store chosen here
        // does not know the queue and refuses the request.
        self.partitions.place(partition).min(self.stores.len() - 1)
    }

    /// Returns a store for use.
    #[inline]
    fn touch(&mut self, place: usize) -> &mut Store {
        if self.states[place] != State::Touched {
            self.note_use(place);
        }
        &mut self.stores[place]
    }

    #[inline(never)]
    fn note_use(&mut self, place: usize) {
        if self.states[place] != State::Active && self.wake(place) == self.earliest_ns {
            self.find_earliest();
        }
        self.states[place] = State::Touched;
    }

    /// Uses the stores that have waiting requests or uploads of a peer.
    fn with_peer(&mut self, peer: (u8, u64), mut act: impl FnMut(&mut Store)) {
        for place in 0..self.stores.len() {
            if self.states[place] != (State::Resting { has_peers: false })
                && self.stores[place].has_peer(peer)
            {
                act(self.touch(place));
            }
        }
    }

    /// Tells the active stores the time, and lets those rest that were not used in the last turn
    /// and are quiet.
    fn review_active(&mut self) {
        self.active.retain(|&place| {
            let (store, state) = (&mut self.stores[place], &mut self.states[place]);
            store.tell_time(self.now);
            if std::mem::replace(state, State::Active) == State::Touched || !store.is_quiet() {
                return true;
            }
            *state = State::Resting { has_peers: store.has_peers() };
            self.deadlines_ns[place] = store.next_deadline().unwrap_or(NEVER);
            self.earliest_ns = self.earliest_ns.min(self.deadlines_ns[place]);
            self.resting_messages += store.messages();
            self.freed = self.freed.saturating_add(std::mem::take(&mut store.segments.freed));
            self.spare_buffers.take_from(store);
            false
        });
    }

    /// Makes the resting stores active whose deadline has come.
    #[cold]
    fn wake_due(&mut self, now_ns: u64) {
        for place in 0..self.stores.len() {
            if self.deadlines_ns[place] <= now_ns.min(NEVER - 1) {
                self.wake(place);
            }
        }
        self.find_earliest();
    }

    /// Makes a resting store active, and returns the deadline that was cached for it.
    fn wake(&mut self, place: usize) -> u64 {
        let store = &mut self.stores[place];
        store.tell_time(self.now);
        self.spare_buffers.give_to(store);
        self.resting_messages -= store.messages();
        (self.states[place], self.accounting.settled[place]) = (State::Active, None);
        self.active.insert(self.active.partition_point(|other| *other < place), place);
        std::mem::replace(&mut self.deadlines_ns[place], NEVER)
    }

    fn find_earliest(&mut self) {
        if self.earliest_ns != NEVER {
            self.earliest_ns = self.deadlines_ns.iter().copied().min().unwrap_or(NEVER);
        }
    }
}

impl Stores {
    /// Returns the largest [`Store::undivided_bytes`]. Visits the stores that are not resting.
    pub fn largest_state_bytes(&mut self) -> u64 {
        for place in self.active.iter().copied() {
            self.state_bytes[place] = self.stores[place].undivided_bytes();
        }
        self.state_bytes.iter().copied().max().unwrap_or(0)
    }
}

/// Returns the stores in these places, which must ascend, each with its place.
#[inline]
fn select<'a>(
    stores: &'a mut [Store],
    places: &'a [usize],
) -> impl Iterator<Item = (usize, &'a mut Store)> {
    let (mut stores, mut next) = (stores.iter_mut(), 0);
    places.iter().map_while(move |&place| {
        let skipped = place - std::mem::replace(&mut next, place + 1);
        Some((place, stores.nth(skipped)?))
    })
}

/// Frees the memory of the stores that share a cache.
impl Cache {
    /// Evicts the memory of some candidates, as far as the cache is over its limit. A shard
    /// `is_reading` if it has loaded something lately.
    pub fn evict(&self, stores: &mut Stores, is_reading: bool, candidates_max: usize) {
        // Freeing a window takes less time, since its segment has an outline already.
        let mut left = candidates_max * WINDOWS_PER_CANDIDATE;
        while left > 0 && self.is_over() {
            if let Some(id) = self.next_window(|_| self.prefers_window(is_reading)) {
                stores.at(id.partition.into()).segments.evict_window(id);
                left -= 1;
            } else {
                let Some((partition, candidate)) = self.next_candidate() else { return };
                stores.at(partition.into()).evict(candidate);
                left = left.saturating_sub(WINDOWS_PER_CANDIDATE);
            }
        }
    }

    /// Frees some of the oldest windows if their messages are done. Their memory is then used again
    /// while it is still in the processor's cache.
    pub fn free_done(&self, stores: &mut Stores) {
        for _ in 0..WINDOWS_PER_CANDIDATE {
            let is_done = |id: WindowId| {
                let segments = &mut stores.at(id.partition.into()).segments;
                let Some(end) = segments.window(id).map(|it| it.indices.end) else { return true };
                id.first + segments[id.slot].done.alike(id.first, end, true) == end
            };
            let Some(id) = self.next_window(is_done) else { return };
            stores.at(id.partition.into()).segments.evict_window(id);
        }
    }

    /// Lets the held windows count that were used, or have waited too long for that.
    pub fn release_held(&self, stores: &mut Stores, now_ns: u64) {
        self.held.borrow_mut().retain(|&(until_ns, id)| {
            let Some(window) = stores.at(id.partition.into()).segments.window(id) else {
                return false;
            };
            window.is_counted = now_ns >= until_ns || window.was_used.get();
            if window.is_counted {
                self.count_window(id, window.memory.capacity() as u64);
            }
            !window.is_counted
        });
    }
}

/// Windows that are freed in the time of one segment's eviction.
const WINDOWS_PER_CANDIDATE: usize = 32;
