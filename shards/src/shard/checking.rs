//! What a shard does only for simulations: it names its states, and checks its invariants.

use std::io::Write;

use super::Shard;
use crate::queue::trials::{self, State};
use crate::queue::{Store, StoreConfig};
use crate::shedding::Shed;
use crate::storage::archive::Archive;
use crate::storage::checkpoint::Checkpoint;
use crate::storage::reading::Reader;
use crate::world::World;

impl<W: World> Shard<W> {
    #[inline(always)]
    pub(super) fn note_states(&self) {
        if trials::ARE_BUILT {
            State::MemoryShort.set(self.performer.shed > Shed::Nothing);
            State::DiskFull.set(self.is_disk_full() && self.performer.not_stored.is_some());
            State::Users.set(self.performer.gate.has_users());
        }
    }

    /// Panics unless the invariants of its queues hold between two turns. Visits all segments.
    pub fn check_invariants(&self) {
        self.performer.stores.iter().for_each(|store| store.check_invariants());
    }

    /// Panics unless the accounts fit a checkpoint that was just written. Returns false if the
    /// shard has later changes, so that nothing can be compared.
    pub fn check_checkpoint(&mut self, checkpoint: &Checkpoint) -> bool {
        let (is_writing, stores) = (self.waits_for_disk(), &mut self.performer.stores);
        if is_writing || stores.journal().committed() != stores.journal().appended() {
            return false;
        }
        for partition in stores.partitions().of_shard(self.config.shard) {
            let config = StoreConfig { partition: partition as u8, ..self.config.of_stores() };
            let (mut bytes, mut whole) = (0, Store::new(config));
            whole.keep_outlines();
            let read = checkpoint.restore(partition as u16, |changes| {
                bytes += changes.len() as u64;
                whole.apply(changes)
            });
            read.expect("the checkpoint is intact");
            // Each slice repeats some bytes for each log, and tiny ones have little else.
            if trials::Size::Slice.or(0) > 0 && bytes > 0 {
                let mut joined = Vec::new();
                whole.write_state(&mut |part| joined.write_all(part)).expect("it is in memory");
                bytes = joined.len() as u64;
            }
            stores.at(partition).check_checkpoint(bytes);
        }
        true
    }

    /// Panics unless its stores equal those that a start would restore from the directory now,
    /// those of a standby, and those of a further checkpoint. Returns false if some changes are not
    /// stored yet, so that nothing can be compared.
    pub fn check_replays(&self, archive: &Archive) -> bool {
        let stores = &self.performer.stores;
        let is_stored = stores.journal().committed() == stores.journal().appended();
        if !is_stored || self.waits_for_disk() || stores.iter().any(Store::has_changes) {
            return false;
        }
        for partition in stores.partitions().of_shard(self.config.shard) {
            let (live, logged) = (stores.get_at(partition), stored_changes(archive, partition));
            let replay = |parts: &[Vec<u8>], prepare: fn(&mut Store)| {
                let config = StoreConfig { partition: partition as u8, ..self.config.of_stores() };
                let mut store = Store::new(config);
                prepare(&mut store);
                parts.iter().for_each(|part| store.apply(part).expect("the changes fit"));
                store
            };
            let (started, mut rewritten) = (replay(&logged, Store::keep_outlines), Vec::new());
            let written = started.write_state(&mut |part| {
                rewritten.push(part.to_vec());
                Ok(())
            });
            written.expect("it is in memory");
            for (how, mut store) in [
                ("a start", started),
                ("a standby", replay(&logged, Store::stand_by)),
                ("a checkpoint", replay(&rewritten, Store::keep_outlines)),
            ] {
                store.tell_time(live.time());
                store.lead();
                store.check_invariants();
                live.check_replay(&store, how);
            }
        }
        true
    }

    /// Ends the shard, and panics unless its accounts fit the bytes that `weigh` finds freed.
    pub fn check_memory(mut self, weigh: fn(&mut dyn FnMut()) -> u64) {
        for store in self.performer.stores.iter_mut() {
            std::mem::replace(store, Store::new(self.config.of_stores())).check_memory(weigh);
        }
    }

    /// Panics unless the archive can find each payload that is only on the disk. This does not hold
    /// in a cluster, where other hosts can commit an entry before the leader has written it.
    pub fn check_cold_payloads(&self) {
        let stores = &self.performer.stores;
        // A new segment is cold while the cache is overrun, even before its entry is written.
        let is_written = stores.journal().committed() == stores.journal().appended();
        for store in stores.iter().filter(|_| is_written && !self.waits_for_disk()) {
            store.visit_cold_payloads(|partition, run| {
                let loader = self.loader.as_ref().expect("only a stored queue has cold segments");
                loader.archive_of(partition).check_run(partition, run);
            });
        }
    }
}

/// Returns the changes of a partition in the checkpoint, and in the log files after it.
fn stored_changes(archive: &Archive, partition: usize) -> Vec<Vec<u8>> {
    let (checkpoint, partition, mut parts) = (archive.checkpoint(), partition as u16, Vec::new());
    let mut keep = |changes: &[u8]| {
        parts.push(changes.to_vec());
        Ok(())
    };
    checkpoint.restore(partition, &mut keep).expect("the checkpoint is intact");
    let mut reader = Reader::new([(partition, checkpoint.last(partition))]);
    for log in archive.logs().iter().filter(|it| it.stored.header.has_entries_of(partition)) {
        let file = log.open().expect("the log is there");
        let read = reader.log(&log.stored, &file, &mut |_, changes, _| keep(changes));
        read.expect("the log is intact");
    }
    parts
}
