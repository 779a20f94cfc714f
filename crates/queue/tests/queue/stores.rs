//! A shard with many partitions visits only the stores that have work, and its stores share its
//! limits and its spare memory.

use std::collections::BTreeSet;

use ringway_protocol::request::{Put, Take};
use ringway_protocol::{Code, FullPolicy, GroupId, LeaseId, Level, QueueId, QueueOptions, Records};
use ringway_queue::limits::{HELD_BYTES_PER_ASKER_MAX, POOL_KEPT_BYTES, SPARE_BUFFER_BYTES_MAX};
use ringway_queue::origin::Origin;
use ringway_queue::partitions::Partitions;
use ringway_queue::stores::{Scarce, Stores};
use ringway_queue::{Answer, Quota, Quotas, Store, StoreConfig, Stored, Taken, listing};

use crate::support::{at, put, record_of, settle};

const PARTITIONS: usize = 96;
const SECOND: u64 = 1_000_000_000;
/// The limit for the leases and for the waiting takes of the shard.
const LIMIT: usize = 10;
const PEER: Origin = Origin::of_server(0, 7);

struct Shard {
    stores: Stores,
    /// A queue in each partition.
    queues: Vec<QueueId>,
    ns: u64,
}

impl Shard {
    /// Creates a shard whose stores all rest.
    fn new() -> Self {
        let mut stores = empty(Partitions::new(PARTITIONS, 1));
        stores.iter_mut().for_each(Store::record_changes);
        let declare = |partition| stores.at(partition).declare("jobs", None).unwrap().0;
        let queues = (0..PARTITIONS).map(declare).collect();
        let mut shard = Self { stores, queues, ns: 0 };
        shard.rest();
        shard
    }

    /// Runs the stages of a turn, and returns the answers to waiting requests.
    fn turn(&mut self) -> Vec<Answer> {
        let now = at(self.ns);
        self.stores.tell_time(now);
        while self.stores.expire(now) {}
        let next = || self.stores.next_answer(now, &mut Taken::new(), &mut Stored::new());
        let answers = std::iter::from_fn(next).collect();
        for store in self.stores.active_mut() {
            store.take_late();
            store.publish_usage();
            store.append_changes(&mut Vec::new());
        }
        answers
    }

    /// Runs the turns after which all stores rest.
    fn rest(&mut self) {
        (0..3).for_each(|_| assert!(self.turn().is_empty()));
        assert_eq!(self.stores.active().count(), 0);
    }

    fn put(&mut self, partition: usize, bytes: usize) {
        let (record, queue) = (record_of(&vec![7; bytes]), self.queues[partition]);
        put(self.stores.of(queue), queue, Records::parse(&record, 1).unwrap(), at(self.ns))
            .unwrap();
    }

    fn request(&self, partition: usize) -> Take {
        let (queue, group) = (self.queues[partition], GroupId::DEFAULT);
        let (wait_ms, lease_ms) = (5_000, 2_000);
        Take { queue, messages_max: 1, bytes_max: 0, wait_ms, lease_ms, group, acknowledged: false }
    }

    fn take(&mut self, partition: usize) -> Result<LeaseId, Code> {
        let (take, mut taken) = (self.request(partition), Taken::new());
        self.stores.at(partition).take(&take, at(self.ns), &mut taken).map_err(|why| why.code)?;
        assert_eq!(taken.count, 1);
        Ok(taken.lease)
    }

    fn wait(&mut self, partition: usize) -> Result<(), Code> {
        let take = self.request(partition);
        self.stores.at(partition).wait(&take, PEER, at(self.ns)).map_err(|why| why.code)
    }

    fn ack(&mut self, partition: usize, lease: LeaseId) {
        let mut room = Vec::new();
        let ack = settle(self.queues[partition], lease, &[(0, 1)], &mut room);
        self.stores.at(partition).ack(&ack, at(self.ns), &mut Vec::new()).unwrap();
    }
}

fn empty(partitions: Partitions) -> Stores {
    Stores::new(partitions, 0, config())
}

fn config() -> StoreConfig {
    let defaults = QueueOptions { level: Level::Durable, ..QueueOptions::default() };
    let (queues_max, leases_max, waits_max) = (PARTITIONS + 2, LIMIT, LIMIT);
    StoreConfig { partition: 0, defaults, queues_max, leases_max, waits_max, seed: 1 }
}

#[test]
fn a_turn_visits_only_the_stores_that_were_used() {
    let mut shard = Shard::new();
    shard.ns = 9 * SECOND;
    shard.turn();
    [70, 3, 70].into_iter().for_each(|partition| shard.put(partition, 10));
    let active = shard.stores.active_partitions_mut().map(|(it, store)| (it, store.time_ns()));
    assert_eq!(active.collect::<Vec<_>>(), [(3, 9 * SECOND), (70, 9 * SECOND)]);
    (0..5).for_each(|_| shard.stores.tell_time(at(shard.ns)));
    assert_eq!(shard.stores.active().count(), 2, "their changes were not collected");
    assert_eq!(shard.stores.messages(), 3);
    shard.rest();
    assert_eq!((shard.stores.messages(), shard.stores.queues()), (3, PARTITIONS));
}

#[test]
fn a_resting_store_wakes_at_its_deadline() {
    let mut shard = Shard::new();
    assert_eq!(shard.stores.next_deadline(), None);
    shard.put(5, 10);
    shard.take(5).unwrap();
    [5, 50].into_iter().for_each(|partition| shard.wait(partition).unwrap());
    shard.rest();
    shard.ns = shard.stores.next_deadline().unwrap();
    assert_eq!(shard.ns / SECOND, 2, "the lease ends");
    assert_eq!(shard.turn().len(), 1, "the waiting take gets the message");
    assert_eq!(shard.stores.active().count(), 1);
    shard.rest();
    shard.ns = 6 * SECOND;
    assert_eq!(shard.turn().len(), 1, "the other take has waited long enough");
}

#[test]
fn a_closed_connection_wakes_only_the_stores_where_it_waits() {
    let mut shard = Shard::new();
    [1, 95].into_iter().for_each(|partition| shard.wait(partition).unwrap());
    shard.rest();
    assert_eq!((shard.stores.forget(0, 8, at(0)), shard.stores.active().count()), (0, 0));
    assert_eq!((shard.stores.forget(0, 7, at(0)), shard.stores.active().count()), (2, 2));
    assert_eq!(shard.stores.next_deadline(), None);
}

#[test]
fn one_partition_can_use_the_limits_of_the_whole_shard() {
    let mut shard = Shard::new();
    (0..LIMIT).for_each(|_| shard.put(1, 10));
    let leases: Vec<_> = (0..LIMIT).map(|_| shard.take(1).unwrap()).collect();
    shard.put(2, 10);
    assert_eq!(shard.take(2), Err(Code::ResourceExhausted));
    shard.ack(1, leases[0]);
    assert!(shard.take(2).is_ok());

    (0..LIMIT).for_each(|_| shard.wait(3).unwrap());
    assert_eq!(shard.wait(4), Err(Code::ResourceExhausted));
    shard.stores.forget(0, 7, at(0));
    assert_eq!(shard.wait(4), Ok(()));

    let (queue, _) = shard.stores.at(5).declare("first", None).unwrap();
    shard.stores.at(5).declare("second", None).unwrap();
    let refused = shard.stores.at(6).declare("third", None).unwrap_err();
    assert_eq!(refused.code, Code::ResourceExhausted);
    shard.stores.of(queue).delete(queue).unwrap();
    assert!(shard.stores.at(6).declare("third", None).is_ok());
}

#[test]
fn the_held_puts_of_a_connection_are_limited_in_all_partitions_together() {
    let mut shard = Shard::new();
    let (record, full_policy) = (record_of(&[7; 60_000]), FullPolicy::Hold);
    let is_held = |partition: &usize| {
        shard.put(*partition, 10);
        let (queue, store) = (shard.queues[*partition], shard.stores.at(*partition));
        let options = QueueOptions { messages_max: 1, full_policy, ..Default::default() };
        store.alter(queue, options, at(0)).unwrap();
        let put = Put::new(queue, Records::parse(&record, 1).unwrap());
        store.put(&put, PEER, at(0), &mut Stored::new()).is_ok()
    };
    let held = (0..PARTITIONS).filter(is_held).count();
    assert_eq!(held, HELD_BYTES_PER_ASKER_MAX as usize / record.len());
}

#[test]
fn a_shard_holds_the_queues_of_several_shards_beyond_its_limit() {
    let mut follower = empty(Partitions::new(2, 1));
    for partition in 0..2 {
        let (mut leader, mut changes) = (empty(Partitions::new(1, 1)), Vec::new());
        leader.first().record_changes();
        for number in 0..PARTITIONS {
            leader.first().declare(&format!("jobs-{number}"), None).unwrap();
        }
        leader.first().append_changes(&mut changes);
        follower.at(partition).apply(&changes).unwrap();
    }
    let mut moved = empty(Partitions::new(2, 1));
    moved.adopt(0, follower, 0);
    assert_eq!(moved.queues(), 2 * PARTITIONS);
}

#[test]
fn resting_stores_keep_no_memory_of_their_own() {
    let mut shard = Shard::new();
    let kept = allocation_counter::measure(|| {
        for partition in 0..PARTITIONS {
            (0..8).for_each(|_| shard.put(partition, 60_000));
        }
        for partition in (0..PARTITIONS).flat_map(|partition| [partition; 8]) {
            let lease = shard.take(partition).unwrap();
            shard.ack(partition, lease);
        }
        shard.rest();
        while let Some(deadline_ns) = shard.stores.next_deadline() {
            shard.ns = shard.ns.max(deadline_ns);
            shard.rest();
        }
    });
    let most = POOL_KEPT_BYTES + SPARE_BUFFER_BYTES_MAX + PARTITIONS * (16 << 10);
    assert!(kept.bytes_current <= most as i64, "{} bytes are kept", kept.bytes_current);
}

#[test]
fn the_partitions_of_a_new_directory_are_even_on_up_to_16_shards() {
    let names = Vec::from_iter((0..2_400).map(|number| format!("queue-{number}")));
    for shards in 1..=16 {
        let partitions = Partitions::new(256, shards);
        let mut queues = vec![0; shards];
        names.iter().for_each(|name| queues[partitions.shard(partitions.named(name))] += 1);
        let busiest = queues.iter().max().unwrap();
        assert!(100 * names.len() >= 85 * shards * busiest, "{queues:?}");
    }
}

#[test]
fn a_listing_needs_one_page_for_each_shard_and_survives_a_change_of_their_number() {
    let plane = |shards: usize| -> Vec<Stores> {
        let partitions = Partitions::new(20, shards);
        let of_shard = |shard| {
            let mut stores = Stores::new(partitions, shard, config());
            for partition in partitions.of_shard(shard) {
                stores.at(partition).declare(&format!("a{partition}"), None).unwrap();
                stores.at(partition).declare(&format!("b{partition}"), None).unwrap();
            }
            stores
        };
        (0..shards).map(of_shard).collect()
    };
    for (first, later, limit, expected) in [
        (1, 1, 100, Some(1)),
        (3, 3, 100, Some(3)),
        (25, 25, 100, Some(20)),
        (3, 3, 1, None),
        (3, 7, 3, None),
        (7, 1, 3, None),
    ] {
        let (planes, mut names) = ([plane(first), plane(later)], Vec::new());
        let (mut cursor, mut pages) = (0, 0);
        while cursor != 0 || pages == 0 {
            let (plane, before) = (&planes[pages.min(1)], names.len());
            let stores = &plane[listing::partition_of(cursor) % plane.len()];
            cursor = listing::page(stores, (cursor, limit), "", &mut |entry| {
                names.push(entry.name.to_owned());
            });
            assert!(names.len() - before <= limit as usize);
            pages += 1;
        }
        assert_eq!((names.len(), BTreeSet::from_iter(&names).len()), (40, 40));
        assert!(expected.is_none_or(|expected| pages == expected), "{pages} pages");
    }
}

#[test]
fn a_quota_counts_the_queues_of_all_partitions() {
    let mut shard = Shard::new();
    let quota = Quota { prefix: "jobs".to_owned(), messages_max: 2, bytes_max: 0 };
    shard.stores.set_quotas(&Quotas::new(&[quota], PARTITIONS).unwrap());
    [40, 95].into_iter().for_each(|partition| shard.put(partition, 10));
    shard.rest();
    let (record, queue) = (record_of(b"a job"), shard.queues[7]);
    let refused = put(shard.stores.at(7), queue, Records::parse(&record, 1).unwrap(), at(0));
    assert_eq!(refused.map_err(|why| why.code), Err(Code::QuotaExceeded));
    let lease = shard.take(95).unwrap();
    shard.ack(95, lease);
    shard.rest();
    shard.put(7, 10);
}

#[test]
fn deleted_queues_leave_little_in_the_tables_of_their_partitions() {
    const QUEUES: usize = 100;
    let config = StoreConfig { queues_max: usize::MAX, ..config() };
    let stores = Stores::new(Partitions::new(8, 1), 0, config);
    let mut shard = Shard { stores, queues: Vec::new(), ns: 0 };
    let memory = |shard: &Shard| shard.stores.iter().map(Store::memory_bytes).sum::<u64>();
    let new = memory(&shard);
    for number in 0..8 * QUEUES {
        let declared = shard.stores.at(number % 8).declare(&format!("q{number}"), None);
        shard.queues.push(declared.unwrap().0);
        shard.put(number, 100);
    }
    for queue in shard.queues.clone() {
        shard.stores.of(queue).delete(queue).unwrap();
    }
    while shard.ns < 60 * SECOND {
        shard.ns += SECOND / 100;
        shard.turn();
        shard.stores.keep_accounts(Default::default());
    }
    let left = memory(&shard).saturating_sub(new) as usize;
    assert!(left < 8 * QUEUES * 40, "{left}");
}

#[test]
fn accounts_catch_up_in_steps_and_then_let_the_shard_sleep() {
    let stores = Stores::new(Partitions::new(2, 1), 0, StoreConfig { queues_max: 300, ..config() });
    let mut shard = Shard { stores, queues: Vec::new(), ns: 0 };
    (0..300)
        .for_each(|number| _ = shard.stores.at(1).declare(&format!("q{number}"), None).unwrap());
    let mut counted = Vec::new();
    while counted.len() < 100 {
        shard.turn();
        shard.stores.keep_accounts(Default::default());
        counted.push(shard.stores.get_at(1).checkpoint_bytes());
        let Some(at_ns) = shard.stores.accounts_deadline() else { break };
        shard.ns = at_ns;
    }
    assert!(counted.len() < 100 && shard.ns < 60_000_000_000, "the tidying ends");
    shard.stores.at(1).count_all();
    assert_eq!(counted.last(), Some(&shard.stores.get_at(1).checkpoint_bytes()));
    assert!(2 * counted[0] < counted[counted.len() - 1], "{counted:?}");
}

#[test]
fn with_ample_room_busy_stores_are_counted_in_rounds_with_rests_between_them() {
    let counts_of_each = |nothing| {
        let (mut shard, mut counts) = (Shard::new(), [(0, 0); PARTITIONS]);
        while shard.ns < SECOND {
            shard.ns += SECOND / 1_000;
            (0..PARTITIONS).for_each(|partition| shard.put(partition, 1 + shard.ns as usize % 7));
            shard.turn();
            if shard.stores.are_accounts_due() {
                shard.stores.keep_accounts(Scarce { nothing, ..Scarce::default() });
            }
            for (store, (bytes, count)) in shard.stores.iter().zip(&mut counts) {
                let now = store.checkpoint_bytes();
                *count += u32::from(std::mem::replace(bytes, now) != now);
            }
        }
        counts.map(|(_, count)| count)
    };
    let (ample, tight) = (counts_of_each(true), counts_of_each(false));
    assert!(ample.iter().all(|count| (8..=22).contains(count)), "{ample:?}");
    assert!(tight.iter().all(|count| *count > 50), "{tight:?}");
}
