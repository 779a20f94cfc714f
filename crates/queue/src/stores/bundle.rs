//! Stores that belong to no shard: those that follow a Raft group, and those between two planes.

use std::collections::BTreeMap;

use ringway_protocol::Rejection;

use super::Stores;
use super::shared::Shared;
use crate::store::{Store, StoreConfig};

/// Some stores, by their partitions.
///
/// Invariant: they share no `Rc` with a store outside of the bundle, and have no cache.
#[derive(Default)]
pub struct Bundle(BTreeMap<usize, Box<Store>>);

impl Bundle {
    /// Creates empty stores that apply changes. `prepare` says what each of them keeps.
    pub fn following(
        partitions: impl Iterator<Item = usize>,
        config: StoreConfig,
        prepare: fn(&mut Store),
    ) -> Self {
        Self::of(partitions.map(|partition| {
            let mut store = Store::new(StoreConfig { partition: partition as u8, ..config });
            prepare(&mut store);
            (partition, store)
        }))
    }

    fn of(stores: impl IntoIterator<Item = (usize, Store)>) -> Self {
        let shared = Shared::without_shard();
        let detach = |(partition, mut store): (usize, Store)| {
            (store.segments.cache, store.segments.blobs.cache) = (None, None);
            store.leases.forget_consumers();
            store.join(&shared);
            (partition, Box::new(store))
        };
        Self(stores.into_iter().map(detach).collect())
    }

    /// Returns the stores with their partitions.
    pub fn iter(&self) -> impl Iterator<Item = (usize, &Store)> + Clone {
        self.0.iter().map(|(partition, store)| (*partition, &**store))
    }

    /// Applies changes to the store of a partition, which must not have served. Returns the store.
    pub fn apply(&mut self, partition: usize, changes: &[u8]) -> Result<&Store, Rejection> {
        let store = self.0.get_mut(&partition).filter(|store| !store.has_served());
        let store = store.ok_or(Rejection::malformed("no store follows this partition"))?;
        store.apply(changes)?;
        store.follow_accounts();
        Ok(store)
    }

    /// Like [`Store::tidy_following`], for all stores that follow.
    pub fn tidy(&mut self) -> u64 {
        let following = self.0.values_mut().filter(|store| !store.has_served());
        following.map(|store| store.tidy_following()).sum()
    }
}

impl Stores {
    /// Replaces the stores of `shard` with the stores that `before` has for the same partitions,
    /// and returns the remaining stores of `before`. `before` belongs to the shard `owner`, which
    /// ran all of these partitions until now.
    pub fn adopt(&mut self, shard: usize, before: Self, owner: usize) -> Bundle {
        let mut rest = Vec::new();
        for (partition, store) in before.partitions.of_shard(owner).zip(before.stores) {
            let is_served = self.partitions.absence(partition).is_none();
            if is_served && self.partitions.shard(partition) == shard {
                self.replace(partition, store);
            } else if store.used_partition().is_some() {
                rest.push((partition, store));
            }
        }
        Bundle::of(rest)
    }

    /// Replaces the stores for the partitions of a bundle, which this shard must run.
    pub fn unpack(&mut self, bundle: Bundle) {
        bundle.0.into_iter().for_each(|(partition, store)| self.replace(partition, *store));
    }

    /// Returns the stores of each Raft group that is served, after [`Store::leave_plane`].
    pub fn into_bundles(self) -> BTreeMap<u8, Bundle> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (partition, store) in self.numbers.into_iter().zip(self.stores) {
            if self.partitions.absence(partition).is_none() {
                assert!(!store.has_changes(), "the log has got all changes of a store that stays");
                groups
                    .entry(self.partitions.group(partition))
                    .or_default()
                    .push((partition, store));
            }
        }
        groups.into_iter().map(|(group, stores)| (group, Bundle::of(stores))).collect()
    }

    fn replace(&mut self, partition: usize, mut store: Store) {
        assert_eq!(self.numbers[self.place(partition)], partition, "the shard runs the partition");
        store.join(&self.shared);
        *self.at(partition) = store;
    }
}
