//! Partitions: sets of queues that are always on the same shard, and the shards that run them.
//!
//! The name of a queue determines its partition, and the ids of queues, leases, subscriptions and
//! blobs contain the number of the partition. The number of partitions does not change with the
//! number of shards. A plane without a data directory has one partition for each shard.

mod topics;

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use ringway_protocol::name::partition_of;
use ringway_protocol::{Code, QueueId, Rejection};

pub use self::topics::Topics;

/// How many partitions a plane has, and which shard runs which of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Partitions {
    count: usize,
    shards: usize,
    /// The placement of the partitions. It is set only if the shards are on several hosts, or if
    /// the cluster is split.
    table: Option<&'static Table>,
}

#[derive(PartialEq, Eq, Debug)]
struct Table {
    /// The shard of each partition, the partition's index among the partitions of that shard, and
    /// its Raft group.
    rows: [(u8, u8, u8); 256],
    absences: Absences,
}

/// The Raft groups that a plane does not serve.
pub type Absences = BTreeMap<u8, Absent>;

/// A Raft group that a plane does not serve.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Absent {
    /// The sentence that clients get.
    pub why: String,
    /// The names to which its queues may be bound.
    pub topics: Topics,
}

impl Absent {
    fn refusal(&'static self) -> Rejection {
        Rejection::new(Code::Draining, &self.why)
    }
}

impl Default for Partitions {
    fn default() -> Self {
        Self::one_per_shard(1)
    }
}

impl Partitions {
    /// Distributes `count` partitions over `shards` shards. Panics unless both are 1 to 256.
    pub fn new(count: usize, shards: usize) -> Self {
        assert!((1..=256).contains(&count) && (1..=256).contains(&shards), "ids have 8 bits");
        Self { count, shards, table: None }
    }

    /// Distributes `count` partitions over hosts with these numbers of shards, which are numbered
    /// host by host. Panics like [`Partitions::new`].
    ///
    /// Queues cannot move between threads. So within its host, a partition gets the shard that
    /// would run it if the host were alone. Neighbouring partitions get different shards.
    pub fn across(count: usize, hosts: &[usize]) -> Self {
        let all = Self::new(count, hosts.iter().sum());
        if hosts.len() == 1 {
            return all;
        }
        let (mut of_shard, mut of_host) = (vec![0; all.shards], vec![0; hosts.len()]);
        let mut table = [(0, 0, 0); 256];
        for (partition, row) in table.iter_mut().enumerate().take(count) {
            let shard_at = |host| hosts[..host].iter().sum::<usize>() + partition % hosts[host];
            let load = |host: &usize| (of_shard[shard_at(*host)], of_host[*host]);
            let host = (0..hosts.len()).min_by_key(load).expect("there are shards");
            *row = (shard_at(host) as u8, of_shard[shard_at(host)] as u8, 0);
            of_shard[shard_at(host)] += 1;
            of_host[host] += 1;
        }
        Self { table: Some(kept(Table { rows: table, absences: Absences::new() })), ..all }
    }

    /// Like [`Partitions::across`] for a split cluster. `groups` has the Raft group of each
    /// partition, from 1, and `host_of` returns the index of the host that leads a group.
    pub fn split(
        groups: &[u8],
        absences: Absences,
        hosts: &[usize],
        host_of: impl Fn(u8) -> usize,
    ) -> Self {
        let all = Self::new(groups.len(), hosts.iter().sum());
        let (mut of_shard, mut table) = (vec![0_usize; all.shards], [(0, 0, 0); 256]);
        for (partition, (row, group)) in table.iter_mut().zip(groups).enumerate() {
            let host = host_of(*group);
            let shard = hosts[..host].iter().sum::<usize>() + partition % hosts[host];
            *row = (shard as u8, of_shard[shard] as u8, *group);
            of_shard[shard] += 1;
        }
        Self { table: Some(kept(Table { rows: table, absences })), ..all }
    }

    /// Creates one partition for each shard.
    pub fn one_per_shard(shards: usize) -> Self {
        Self::new(shards, shards)
    }

    /// Returns the number of partitions.
    #[inline]
    pub fn count(self) -> usize {
        self.count
    }

    /// Returns the number of shards.
    #[inline]
    pub fn shards(self) -> usize {
        self.shards
    }

    /// Returns true if there is a partition with this number.
    #[inline]
    pub fn has(self, partition: usize) -> bool {
        partition < self.count
    }

    /// Returns the shard that runs a partition.
    #[inline]
    pub fn shard(self, partition: usize) -> usize {
        match self.table {
            Some(table) => table.rows[partition % table.rows.len()].0.into(),
            // Usually avoids the division, which costs as much as the rest of a lookup.
            None if partition < self.shards => partition,
            None => partition % self.shards,
        }
    }

    /// Returns the index of a partition among the partitions of its shard, from 0.
    #[inline]
    pub fn place(self, partition: usize) -> usize {
        match self.table {
            Some(table) => table.rows[partition % table.rows.len()].1.into(),
            None if partition < self.shards => 0,
            None => partition / self.shards,
        }
    }

    /// Returns the Raft group of a partition; 0 unless the cluster is split.
    #[inline]
    pub fn group(self, partition: usize) -> u8 {
        self.table.map_or(0, |table| table.rows[partition % table.rows.len()].2)
    }

    /// Returns the refusal for the queues of a partition whose Raft group is absent. Its shard has
    /// an empty store in its place.
    pub fn absence(self, partition: usize) -> Option<Rejection> {
        self.table?.absences.get(&self.group(partition)).map(Absent::refusal)
    }

    /// Fails if one of these queues is in an absent group.
    pub fn check_served(self, queues: &[QueueId]) -> Result<(), Rejection> {
        let queues = queues.iter().take_while(|_| self.check_whole().is_err());
        queues.filter_map(|queue| self.absence(queue.partition())).next().map_or(Ok(()), Err)
    }

    /// Fails if any group is absent.
    #[inline]
    pub fn check_whole(self) -> Result<(), Rejection> {
        let absent = self.table.and_then(|table| table.absences.values().next());
        absent.map(Absent::refusal).map_or(Ok(()), Err)
    }

    /// Fails if a queue of an absent group may be bound to a name, and would miss its messages.
    pub fn check_published(self, name: &str) -> Result<(), Rejection> {
        let mut absences = self.table.into_iter().flat_map(|table| table.absences.values());
        let absent = absences.find(|absent| absent.topics.may_match(name));
        absent.map(Absent::refusal).map_or(Ok(()), Err)
    }

    /// Returns true if the changes of a shard go to several logs, which commit them in any order.
    #[inline]
    pub fn is_split(self) -> bool {
        self.group(0) != 0
    }

    /// Returns true if the changes that one turn makes to these partitions are stored together or
    /// not at all, and after their earlier changes.
    pub fn share_log(self, one: usize, other: usize) -> bool {
        (self.shard(one), self.group(one)) == (self.shard(other), self.group(other))
    }

    /// Returns the shard that runs a queue.
    #[inline]
    pub fn shard_of(self, queue: QueueId) -> usize {
        self.shard(queue.partition())
    }

    /// Returns the partition of queues with this name. The further parts of a spread queue are in
    /// other partitions.
    pub fn named(self, name: &str) -> usize {
        partition_of(name, self.count)
    }

    /// Returns an id that only names the partition of the queue with this name.
    pub fn id_named(self, name: &str) -> QueueId {
        QueueId::new(1, self.named(name) as u8, 1)
    }

    /// Returns the partitions that a shard runs, in ascending order.
    pub fn of_shard(self, shard: usize) -> impl Iterator<Item = usize> {
        let (first, step) = if self.table.is_some() { (0, 1) } else { (shard, self.shards) };
        let candidates = (first..self.count).step_by(step);
        candidates.filter(move |it| self.table.is_none() || self.shard(*it) == shard)
    }
}

/// Interns a table for the life of the process, so that [`Partitions`] is cheap to copy. A new
/// table is needed only for hosts with different numbers of shards, or with other groups.
fn kept(table: Table) -> &'static Table {
    static TABLES: Mutex<Vec<&'static Table>> = Mutex::new(Vec::new());
    let mut tables = TABLES.lock().unwrap_or_else(PoisonError::into_inner);
    tables.iter().copied().find(|known| **known == table).unwrap_or_else(|| {
        let table = Box::leak(Box::new(table));
        tables.push(table);
        table
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_has_one_shard_and_one_place_there() {
        let alone = [(1, 1), (4, 4), (16, 1), (16, 3), (5, 2), (2, 8), (256, 7)];
        let alone = alone.map(|(count, shards)| Partitions::new(count, shards));
        let across = [(16, &[1, 2, 3][..]), (3, &[8, 8]), (256, &[128, 128]), (256, &[1, 1])];
        let across = across.map(|(count, hosts)| Partitions::across(count, hosts));
        let split = [&[1, 2, 2, 3][..], &[1; 256]];
        let split = split.map(|groups| {
            Partitions::split(groups, Absences::new(), &[3, 1], |it| (it / 3).into())
        });
        for partitions in alone.into_iter().chain(across).chain(split) {
            let (count, shards) = (partitions.count(), partitions.shards());
            let mut seen = vec![0; count];
            for shard in 0..shards {
                for (place, partition) in partitions.of_shard(shard).enumerate() {
                    seen[partition] += 1;
                    assert_eq!(partitions.shard(partition), shard);
                    assert_eq!(partitions.place(partition), place);
                }
            }
            assert!(seen.iter().all(|seen| *seen == 1), "{count} on {shards}: {seen:?}");
        }
    }

    #[test]
    fn no_host_gets_more_than_its_share_and_queues_stay_on_their_threads() {
        for (hosts, shards) in (2..=9).flat_map(|hosts| (1..=24).map(move |it| (hosts, it))) {
            let (partitions, mut shares) = (Partitions::across(16, &vec![shards; hosts]), [0; 9]);
            for partition in 0..16 {
                let shard = partitions.shard(partition);
                assert_eq!(shard % shards, Partitions::new(16, shards).shard(partition));
                assert!(partition == 0 || shard != partitions.shard(partition - 1));
                shares[shard / shards] += 1;
            }
            let is_fair = |share| (1..=16usize.div_ceil(hosts)).contains(share);
            assert!(shares[..hosts].iter().all(is_fair), "{hosts} with {shards}: {shares:?}");
        }
    }
}
