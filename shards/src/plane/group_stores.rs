//! The stores of one Raft group while no shard has them: they follow the group's log, or wait for
//! the next layout. They can move between threads.

use std::thread;
use std::time::Duration;

use super::{PlaneConfig, Sections, users_of};
use crate::machine::panics::{vital, with_advice};
use crate::machine::parcel::Parcel;
use crate::machine::{clock, heap};
use crate::queue::Store;
use crate::queue::stores::Bundle;
use crate::queue::trials::Trial;
use crate::shard::{Restored, Tidying, store_config};
use crate::storage::archive::Archive;
use crate::storage::recovery::UNFIT_ADVICE;

/// Bytes of changes that are worth starting a thread.
const OWN_THREAD_BYTES: usize = 32 << 10;

/// The stores of one Raft group.
#[derive(Debug)]
pub struct GroupStores {
    /// By the shard of this host that would run them.
    pub(super) parcels: Vec<Parcel>,
    tidying: Tidying,
}

impl GroupStores {
    /// Creates empty stores for these partitions, which follow a log.
    pub fn following(config: &PlaneConfig, partitions: &[u16]) -> Self {
        Trial::follow_environment();
        let parcel = |shard| {
            let own = config.partitions().of_shard(shard);
            let own = own.filter(|partition| partitions.contains(&(*partition as u16)));
            Parcel::new(Bundle::following(
                own,
                store_config(config.defaults, config.seed),
                Store::stand_by,
            ))
        };
        Self::of((0..config.shards).map(parcel).collect())
    }

    pub(super) fn of(parcels: Vec<Parcel>) -> Self {
        Self { parcels, tidying: Tidying::default() }
    }

    /// Applies changes with up to so many threads, and tells the archive of the host how large the
    /// states are.
    pub fn apply(&mut self, sections: &Sections, archive: &Archive, threads_max: usize) {
        self.tidying.note(sections, clock::monotonic_ns());
        let shards = self.parcels.len();
        let bytes = sections.iter().map(|(_, changes)| changes.len()).sum::<usize>();
        let threads = (bytes / OWN_THREAD_BYTES).min(threads_max).min(sections.len()).max(1);
        let each = shards.div_ceil(threads);
        let shares = std::sync::Mutex::new(self.parcels.chunks_mut(each).enumerate());
        let next = || shares.lock().expect("no thread panics with the lock").next();
        let work = || {
            while let Some((share, parcels)) = next() {
                for (partition, changes) in sections {
                    let (partition, shard) =
                        (usize::from(*partition), usize::from(*partition) % shards);
                    if shard / each == share {
                        let store = parcels[shard % each].lend().apply(partition, changes);
                        let store = store.expect("the leader has made these changes to this state");
                        archive.note_state(partition, store);
                    }
                }
            }
        };
        thread::scope(|scope| {
            for _ in 1..threads {
                // Without a further thread, this one does its share.
                let _ = thread::Builder::new().spawn_scoped(scope, || {
                    Trial::follow_environment();
                    vital(|| with_advice(UNFIT_ADVICE, work));
                });
            }
            with_advice(UNFIT_ADVICE, work);
        });
    }

    /// Gives back spare memory if that is due. Returns the time until the next call.
    pub fn tidy(&mut self) -> Duration {
        let tidy = || self.parcels.iter_mut().map(|parcel| parcel.lend().tidy()).sum();
        if self.tidying.run_if_due(clock::monotonic_ns(), tidy) {
            heap::release_free_memory();
        }
        self.tidying.pause(clock::monotonic_ns())
    }

    /// Summarizes the stores of some groups, for a plane with this configuration.
    pub fn summarize<'a>(
        all: impl Iterator<Item = &'a mut Self>,
        config: &PlaneConfig,
    ) -> Restored {
        // The start of the plane reports a wrong configuration.
        let quotas = users_of(config).ok().map(|(_, quotas)| quotas);
        Restored::of(all.flat_map(Self::stores), config.first_id_number, quotas.as_ref())
    }

    /// Drops the stores, and names the messages in the log that no other store has.
    pub fn give_up(mut self) {
        let served = self.stores().filter(|store| store.has_served());
        for (queue, messages) in served.flat_map(Store::left_over) {
            log::warn!("{queue} has lost {messages} messages, because its level is memory");
        }
    }

    /// Like [`GroupStores::give_up`], on another thread, since it takes long with a backlog.
    pub fn discard(mut self) {
        if self.stores().any(|store| store.used_partition().is_some()) {
            // Without a further thread, this one drops them.
            let _ =
                thread::Builder::new().name("discard".into()).spawn(|| vital(|| self.give_up()));
        }
    }

    fn stores(&mut self) -> impl Iterator<Item = &Store> {
        self.parcels.iter_mut().flat_map(|parcel| parcel.lend().iter()).map(|(_, store)| store)
    }
}
