//! Ends the waits of requests whose clients have left, as if their time were over. A native client
//! names them in a withdrawal, and a gateway by dropping their futures.

use super::Shard;
use crate::path::operations::Runner;
use crate::world::World;

impl<W: World> Shard<W> {
    /// Ends the waits that the frames which a connection has just sent have withdrawn.
    #[cold]
    pub(super) fn end_withdrawn(&mut self, slot: u32) {
        let numbers = std::mem::take(&mut self.performer.withdrawn);
        self.end_waits(slot, numbers);
    }

    /// Ends the waits of a connection's requests with these numbers, on all shards.
    pub(super) fn end_waits(&mut self, slot: u32, mut numbers: Vec<u32>) {
        let peer = self.connections.peer(slot);
        let Self { connections, operations, performer, handoffs, .. } = self;
        let Some(connection) = connections.at(slot).filter(|it| it.is_served()) else { return };
        numbers.sort_unstable();
        performer.stores.cancel((performer.shard as u8, peer), &numbers, performer.now);
        let mut runner = Runner::new(operations, performer, handoffs);
        connection.holds.idle().for_each(|operation| runner.end_wait(operation, &numbers));
        if connection.elsewhere > 0 {
            (0..handoffs.shards()).for_each(|shard| handoffs.end_waits(shard, peer, &numbers));
        }
    }
}
