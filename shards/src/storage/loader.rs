//! Loads the payloads that the queues of a shard want, through the driver of the shard.
//!
//! Many loads are in progress at once, and nothing else waits for them. The loader decides which
//! ones begin, and lends them descriptors and buffers. A [`Loading`] reads the bytes.

mod loading;
mod supplies;

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use self::loading::{Loading, Outcome};
use self::supplies::Supplies;
use super::archive::Archive;
use crate::limits::{LARGE_LOADS_MAX, LOADS_MAX, READS_PER_LOAD_MAX};
use crate::queue::cache::{Cache, Want};
use crate::queue::partitions::Partitions;
use crate::queue::stores::Stores;
use crate::world::{Disk, Now};

/// Nanoseconds between two checks whether the log has written the wanted payloads.
const UNWRITTEN_NS: u64 = 1_000_000;
/// Nanoseconds between two checks whether another host has replaced damaged payloads.
const MENDING_NS: u64 = 200_000_000;
/// Nanoseconds for which a load that has failed is not repeated.
const FAILED_NS: u64 = 1_000_000_000;

/// The end of a load.
#[derive(Debug)]
pub struct Loaded {
    /// What was wanted.
    pub want: Want,
    /// False if it could not be read.
    pub is_read: bool,
}

/// The loads of a shard.
#[derive(Debug)]
pub struct Loader {
    archive: Arc<Archive>,
    /// In a split cluster, the archive of each partition's Raft group.
    of_partitions: Vec<Arc<Archive>>,
    cache: Rc<Cache>,
    /// By their numbers, which decide the slots of their reads.
    loads: Vec<Option<Box<Loading>>>,
    free: Vec<usize>,
    large: usize,
    /// One bit for each load that can continue.
    ready: u64,
    /// Wants whose loads have failed, and when they are tried again.
    failed: VecDeque<(u64, Want)>,
    supplies: Supplies,
}

const _: () = assert!(LOADS_MAX <= u64::BITS as usize, "each load has a bit");

impl Loader {
    /// Creates the loader of a shard, and lets its stores use a cache.
    pub fn new(archive: Arc<Archive>, stores: &mut Stores) -> Self {
        let cache = Rc::<Cache>::default();
        cache.set_bytes_max(u64::MAX);
        stores.iter_mut().for_each(|store| store.use_cache(cache.clone()));
        Self {
            supplies: Supplies::new(&archive),
            archive,
            of_partitions: Vec::new(),
            cache,
            loads: (0..LOADS_MAX).map(|_| None).collect(),
            free: (0..LOADS_MAX).rev().collect(),
            large: 0,
            ready: 0,
            failed: VecDeque::new(),
        }
    }

    /// Lets the payloads of these Raft groups be read from their own archives.
    pub fn add_groups(&mut self, groups: &[(u8, Arc<Archive>)], partitions: Partitions) {
        let of = |partition| groups.iter().find(|it| it.0 == partitions.group(partition));
        let all = (0..partitions.count()).filter(|_| !groups.is_empty());
        let all = all.map(|partition| of(partition).map_or(&self.archive, |it| &it.1).clone());
        self.of_partitions = all.collect();
    }

    /// Returns the archive with the payloads of a partition.
    pub(crate) fn archive_of(&self, partition: usize) -> &Archive {
        self.of_partitions.get(partition).unwrap_or(&self.archive)
    }

    /// Returns the archive of the data directory.
    pub fn archive(&self) -> &Archive {
        &self.archive
    }

    /// Returns the cache of the shard.
    #[inline]
    pub fn cache(&self) -> &Rc<Cache> {
        &self.cache
    }

    /// Returns true if a load could begin or continue, or if memory has to be evicted.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.ready != 0
            || self.cache.is_over()
            || self.cache.has_demands() && self.may_begin()
            || self.cache.has_wants() && self.may_read_ahead()
    }

    /// Returns true if no load is in progress.
    #[inline]
    pub fn is_quiet(&self) -> bool {
        self.free.len() == LOADS_MAX
    }

    /// Returns when [`Loader::advance`] has something to do, apart from completions and new wants.
    pub fn next_deadline(&self) -> Option<u64> {
        let failed_ns = self.failed.front().map(|(at_ns, _)| *at_ns).filter(|_| self.may_begin());
        let deadlines = [failed_ns, self.supplies.next_deadline(), self.cache.held_until_ns()];
        deadlines.into_iter().flatten().min()
    }

    /// Keeps the places of blobs that outlive their messages. The changes that end the messages
    /// must not be written before.
    #[inline]
    pub fn pass_pins(&self) {
        for (blob, is_pinned) in self.cache.take_pins() {
            self.archive_of(blob.partition()).pin(blob, is_pinned);
        }
    }

    /// Evicts the memory of some candidates, as far as the cache is over its limit.
    pub fn evict(&self, stores: &mut Stores, candidates_max: usize) {
        self.cache.evict(stores, self.supplies.are_in_use(), candidates_max);
    }

    /// Notes that the read in a slot has completed.
    pub fn completed(&mut self, slot: u32, result: i32, disk: &mut impl Disk) {
        let number = slot as usize / READS_PER_LOAD_MAX;
        let loading = self.loads[number].as_mut().expect("a load waits for its reads");
        loading.completed(slot, result, disk, &mut self.supplies);
        self.ready |= 1 << number;
    }

    /// Begins and continues loads. Returns one that has ended, and must then be called again.
    pub fn advance(
        &mut self,
        stores: &mut Stores,
        disk: &mut impl Disk,
        now: Now,
    ) -> Option<Loaded> {
        self.cache.release_held(stores, now.ns);
        loop {
            while self.ready != 0 {
                let number = self.ready.trailing_zeros() as usize;
                self.ready &= self.ready - 1;
                let loading = self.loads[number].as_mut().expect("a ready load exists");
                let archive = self.of_partitions.get(loading.want.partition());
                let outcome =
                    loading.go_on(archive.unwrap_or(&self.archive), disk, &mut self.supplies);
                if let Some(loaded) = outcome.and_then(|it| self.end(number, it, stores, now)) {
                    return Some(loaded);
                }
            }
            let Some(want) = self.next_want(now.ns) else { break };
            let Some(load) = stores.at(want.partition()).begin_load(&want) else {
                self.cache.end(&want);
                return Some(Loaded { want, is_read: true });
            };
            let number = self.free.pop().expect("a load may begin");
            let loading = Loading::new(want, load, (number * READS_PER_LOAD_MAX) as u32);
            self.large += usize::from(loading.is_large);
            (self.loads[number], self.ready) = (Some(Box::new(loading)), 1 << number);
            self.supplies.note_load(now.ns);
        }
        self.supplies.tend(now.ns);
        None
    }

    fn may_begin(&self) -> bool {
        !self.free.is_empty() && self.large < LARGE_LOADS_MAX
    }

    /// Leaves room for requests. With few large reads in flight, a sync does not wait long either.
    fn may_read_ahead(&self) -> bool {
        self.free.len() > LOADS_MAX / 4 && self.large < LARGE_LOADS_MAX / 2
    }

    fn next_want(&mut self, now_ns: u64) -> Option<Want> {
        if !self.may_begin() {
            return None;
        }
        let again = self.failed.pop_front_if(|(at_ns, _)| *at_ns <= now_ns);
        again.map(|(_, want)| want).or_else(|| self.cache.next_want(self.may_read_ahead()))
    }

    /// Returns `None` if the requests for the load have to wait longer.
    fn end(
        &mut self,
        number: usize,
        outcome: Outcome,
        stores: &mut Stores,
        now: Now,
    ) -> Option<Loaded> {
        let Loading { want, load, lost, is_large, .. } =
            *self.loads[number].take().expect("it has ended");
        self.free.push(number);
        self.large -= usize::from(is_large);
        let pause_ns = match outcome {
            Outcome::Read => None,
            Outcome::Unwritten => Some(UNWRITTEN_NS),
            Outcome::Mending => Some(MENDING_NS),
            Outcome::Failed => Some(FAILED_NS),
        };
        if let Some(at_ns) = pause_ns.map(|pause_ns| now.ns + pause_ns) {
            let place = self.failed.partition_point(|(other_ns, _)| *other_ns <= at_ns);
            self.failed.insert(place, (at_ns, want.clone()));
            return (outcome == Outcome::Failed).then_some(Loaded { want, is_read: false });
        }
        self.cache.free_done(stores);
        let (store, queue) = (stores.at(want.partition()), load.queue());
        let removed = store.end_load(&want, load, &lost, now);
        if let [first, .., last] | [first @ last] = removed[..]
            && let Some(name) = queue.and_then(|it| store.name(it).ok())
        {
            log::error!(
                "{} messages of {name} were removed: their payloads are damaged; their sequences \
                 are from {first} to {last}",
                removed.len()
            );
        }
        self.cache.end(&want);
        Some(Loaded { want, is_read: true })
    }
}
