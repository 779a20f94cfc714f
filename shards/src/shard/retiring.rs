//! The end of a shard in a cluster. Its stores can pass to a shard of the next layout, once their
//! Raft groups have committed the last changes.

use std::collections::BTreeMap;

use super::{Shard, read_clocks};
use crate::queue::stores::Bundle;
use crate::world::World;

/// Rounds in which a shard that has ended writes responses. Each has the limits of a turn.
const LAST_ROUNDS_MAX: usize = 64;

impl<W: World> Shard<W> {
    /// Answers the takes of gateways that still wait after the last turn, for example at a host
    /// that has failed.
    pub(crate) fn answer_last_takes(&mut self) {
        self.stop();
        self.part_with_all();
        for slot in Vec::from_iter(self.connections.slots()) {
            let session = self.connections.at(slot).and_then(|it| it.session.as_ref());
            session.into_iter().for_each(|session| session.end_takes());
        }
        for _ in 0..LAST_ROUNDS_MAX {
            self.performer.now = read_clocks(&mut self.world);
            self.performer.stores.tell_time(self.performer.now);
            self.run_futures();
            self.start_sends();
            self.world.submit();
            if !self.executor.has_work() && !self.replies_left {
                break;
            }
        }
    }

    /// Takes back the deliveries that were not sent, lets the stores forget their peers, and
    /// proposes the last changes. No turn may follow.
    pub fn retire(&mut self) {
        let Some(proposer) = self.proposer.take() else { return };
        let mut unsent = self.handoffs.unsent_leases();
        for slot in Vec::from_iter(self.connections.slots()) {
            unsent.extend(self.connections.at(slot).iter().flat_map(|it| it.unsent_leases()));
        }
        let (stores, now) = (&mut self.performer.stores, self.performer.now);
        // A store does not know the leases of other shards.
        unsent.into_iter().for_each(|it| stores.at(it.partition()).release_unsent(it, now));
        stores.iter_mut().for_each(|store| store.leave_plane(now));
        self.loader.iter().for_each(|loader| loader.pass_pins());
        proposer.finish(self.config.shard, stores);
    }

    /// Drops a shard that has retired, and returns the stores of each Raft group.
    pub fn into_bundles(self) -> BTreeMap<u8, Bundle> {
        self.performer.stores.into_bundles()
    }

    /// Takes stores over, before [`Shard::begin_to_serve`].
    pub fn unpack(&mut self, bundles: impl IntoIterator<Item = Bundle>) {
        let stores = &mut self.performer.stores;
        bundles.into_iter().for_each(|bundle| stores.unpack(bundle));
        stores.iter_mut().for_each(|it| it.set_message_bytes_max(self.config.message_bytes_max));
        self.config.quotas.iter().for_each(|quotas| stores.set_quotas(quotas));
    }
}
