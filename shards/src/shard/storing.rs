//! Stores the changes of a shard's queues, and lets replies leave when the changes that they depend
//! on are safe.

use super::{Life, Shard};
use crate::world::{Purpose, World};
use ringway_protocol::{Code, Rejection};

const FULL: Rejection = Rejection::new(
    Code::ResourceExhausted,
    "the disk of the server is full: takes and acknowledgements are served, puts when it has room",
);
const BEHIND: Rejection =
    Rejection::new(Code::Overloaded, "the disk of the server is slower than the puts");

impl<W: World> Shard<W> {
    /// Notes which changes have reached the disk, or the disks of a majority.
    pub(super) fn note_stored(&mut self) {
        if let Some(proposer) = &mut self.proposer {
            let (now_ns, syncs) = (self.performer.now.ns, &self.performer.stats().syncs);
            let on_commit = |proposed_ns| syncs.add(now_ns.saturating_sub(proposed_ns));
            proposer.note_committed(&self.performer.stores, on_commit);
        }
        if self.must_hand_over() {
            self.stop();
            // Puts that have arrived are still stored: clients would not repeat refused ones.
            self.performer.draining = false;
        }
        let Self { log: Some(log), performer, world, completions, .. } = self else { return };
        let is_of_disk = |purpose| purpose == Some(Purpose::Disk);
        let stored = completions.iter().filter(|it| is_of_disk(it.token.purpose()));
        for completion in stored {
            if let Some(position) = log.completed(completion.result, world, performer.now.ns) {
                performer.stores.journal().commit(position);
            }
            let stats = performer.stats();
            log.take_sync().into_iter().for_each(|took_ns| stats.syncs.add(took_ns));
            stats.stored_bytes.set(log.written_bytes());
        }
    }

    /// Gives the changes of this turn to the cluster, or to the log, which starts a write unless
    /// one is under way. Without either, replies may leave at once.
    pub(super) fn commit(&mut self) {
        if let Some(proposer) = &mut self.proposer {
            proposer.propose(self.config.shard, &mut self.performer.stores, || self.world.now_ns());
            self.performer.not_stored = refusal(proposer.is_full(), proposer.is_behind());
            self.handoffs.note_renames(self.performer.stats().renames.get());
            return;
        }
        let Self { log: Some(log), performer, world, .. } = self else {
            let journal = self.performer.stores.journal();
            return journal.commit(journal.appended());
        };
        log.gather(&mut performer.stores, || world.now_ns());
        // At its end, a shard syncs without waiting for more changes.
        let now_ns = if self.life < Life::Stopping { performer.now.ns } else { u64::MAX };
        log.advance(world, now_ns);
        performer.not_stored = refusal(log.is_full(), log.is_behind());
    }

    /// Returns true if the shard has to stop, because another host of the cluster will lead.
    #[inline]
    pub(super) fn must_hand_over(&self) -> bool {
        self.proposer.as_ref().is_some_and(|it| it.must_stop()) && self.life < Life::Stopping
    }
}

/// Returns why no further messages can be stored.
fn refusal(is_full: bool, is_behind: bool) -> Option<Rejection> {
    is_full.then_some(FULL).or(is_behind.then_some(BEHIND))
}
