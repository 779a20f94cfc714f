//! Compares the accounts with the truth, for tests. They are never too low, and at most a quarter
//! and a fixed allowance too high.

use super::measure;
use crate::containers::slab::NIL;
use crate::limits::SEGMENT_BYTES;
use crate::log::blobs::Blob;
use crate::log::segments::segment_bytes;
use crate::log::share::Bytes;
use crate::state::account::{Account, DONE_BYTES, Owned};
use crate::store::Store;

/// The allowances of a store. Most of the first is for the roots of empty trees.
const MEMORY_ALLOWANCE_BYTES: u64 = 64 << 10;
const CHECKPOINT_ALLOWANCE_BYTES: u64 = 32 << 10;

impl Store {
    /// Counts, and panics if a change has passed unnoticed. Visits all objects.
    pub fn check_accounts(&mut self) {
        self.count_all();
        if !self.segments.changes.follows {
            self.check_gauges();
        }
        for queue in self.catalog.iter() {
            queue.known_rare().iter().for_each(|rare| rare.settings_bytes.set(None));
            let owned = measure(queue, &self.workflows);
            assert_eq!(queue.account.own, owned.sum(), "{} has {owned:?}", queue.name.as_str());
        }
        let cold = self.segments.slots.iter().filter(|segment| segment.is_cold());
        let wanted: usize = cold.map(|segment| segment.windows().wanted_bytes()).sum();
        assert_eq!(self.segments.wanted_bytes.get(), wanted);
        let segments = self.segments.slots.iter().map(|segment| segment.share(None));
        let shares = segments.chain(self.segments.blobs.slots.iter().map(Blob::share));
        let leases = self.leases.slots.iter().filter(|lease| lease.queue != NIL);
        let leases: u64 = leases.map(|lease| u64::from(lease.share(0, false).memory)).sum();
        let memory = leases + shares.map(|it| it.tables.memory + it.payload_bytes).sum::<u64>();
        if self.catalog.next_deleted().is_none() {
            assert_eq!(self.books.objects.memory, memory, "each object counts once");
        }
    }

    /// Panics unless the account fits a checkpoint that has so many bytes of the current state.
    pub fn check_checkpoint(&mut self, written_bytes: u64) {
        self.check_accounts();
        // Purged and deleted messages count until later turns have freed them.
        if !self.purges.is_empty() || self.catalog.next_deleted().is_some() {
            return assert!(self.checkpoint_bytes() >= written_bytes, "a checkpoint is counted");
        }
        let tiny = if segment_bytes() == SEGMENT_BYTES { 0 } else { self.border_bytes() };
        let allowance = CHECKPOINT_ALLOWANCE_BYTES + tiny;
        let counted = self.checkpoint_bytes();
        judge("a checkpoint", counted, &self.by_kind(|it| it.checkpoint), written_bytes, allowance);
    }

    /// Describes one of the two accounts of all queues.
    fn by_kind(&self, account: fn(Bytes) -> u64) -> String {
        let mut sums = [0; 9];
        for queue in self.catalog.iter() {
            let Account { messages, leases, .. } = queue.account;
            let Owned { definition, positions, retries, keys, dedup, jobs, history, .. } =
                measure(queue, &self.workflows);
            let all =
                [messages, leases, definition, positions, retries, keys, dedup, jobs, history];
            sums.iter_mut().zip(all).for_each(|(sum, bytes)| *sum += account(bytes));
        }
        let kinds = "messages leases definitions positions retries keys dedup jobs history";
        let each = kinds.split(' ').zip(sums).map(|(kind, sum)| format!("{kind} {sum}"));
        Vec::from_iter(each).join(", ")
    }

    /// Returns what the account has for borders of segments, which a checkpoint may lack. That
    /// outweighs the one or two messages in the tiny segments of a trial.
    fn border_bytes(&self) -> u64 {
        let segments = self.segments.slots.iter().filter(|it| it.is_in_log());
        let bytes = segments.filter_map(|it| {
            let [runs, ..] = it.done.runs(it.messages);
            let queue = self.catalog.find(it.queue)?;
            let (others, bytes) = it.borders(runs, queue.usual_segment_bytes());
            let groups = queue.groups.iter().count() as u64;
            Some(u64::from(1 + others) * (u64::from(bytes) + groups * DONE_BYTES))
        });
        bytes.sum()
    }

    /// Panics unless the account fits the allocator. `weigh` returns the bytes that a call frees.
    pub fn check_memory(mut self, weigh: impl FnOnce(&mut dyn FnMut()) -> u64) {
        // Discarded tables are freed within the next turns, and count for nothing.
        self.discarded = Default::default();
        self.check_accounts();
        let is_deleting = self.catalog.next_deleted().is_some();
        // Sends may keep payloads beyond the end of the store.
        let segments = self.segments.slots.iter().filter(|it| it.is_pinned() || it.is_cold());
        let shares = segments.map(|it| it.share(None));
        let shares = shares.chain(self.segments.blobs.slots.iter().map(Blob::share));
        let sent = shares.map(|it| it.payload_bytes).sum::<u64>()
            + self.segments.blobs.pool.surplus.pooled() as u64;
        let _of_shard = (self.leases.consumers.leases.clone(), self.segments.cache.clone());
        let kinds = self.by_kind(|it| it.memory);
        let (counted, mut store) = (self.memory_bytes(), Some(self));
        let freed = weigh(&mut || drop(store.take()));
        if !is_deleting {
            judge("memory", counted, &kinds, freed, MEMORY_ALLOWANCE_BYTES + sent);
        }
    }
}

fn judge(what: &str, counted: u64, kinds: &str, real: u64, allowance: u64) {
    let allowed = real..=real + real / 4 + allowance;
    assert!(
        allowed.contains(&counted),
        "{counted} bytes of {what} are counted ({kinds}), and {real} are used"
    );
}
