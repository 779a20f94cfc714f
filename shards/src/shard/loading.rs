//! Evicts and loads payloads, and repeats the requests that have waited for them.

use ringway_protocol::{Code, Frame, Kind, Rejection, Request};
use ringway_requests::operations::may_sleep;

use super::Shard;
use crate::limits::{
    CACHE_BYTES_MAX, CACHE_BYTES_MIN, CACHE_DIVISOR, CACHE_SHRINKS_PERCENT, EVICTED_PER_TURN_MAX,
    PARKED_WEIGHT, SHED_GROWTH_PERCENT,
};
use crate::path::connection::Stall;
use crate::path::handoff::Promise;
use crate::path::operations::{among, is_operation};
use crate::path::perform::{Parked, Performed, Performer};
use crate::queue::cache::Want;
use crate::storage::loader::Loaded;
use crate::world::{Outgoing, Purpose, World};

const UNREADABLE: Rejection = Rejection::new(
    Code::ResourceExhausted,
    "the server cannot read the payload from its disk: its log names the file",
);

impl<W: World> Shard<W> {
    /// Uses the reads that have completed, and begins the next ones.
    #[inline]
    pub(super) fn load(&mut self) {
        let Self { loader: Some(loader), world, completions, .. } = self else { return };
        for completion in completions.iter().filter(|it| it.token.purpose() == Some(Purpose::Read))
        {
            loader.completed(completion.token.slot(), completion.result, world);
        }
        self.continue_loads();
    }

    /// Frees memory while the cache is over its limit.
    #[inline]
    pub(super) fn tend_cache(&mut self) {
        let Self { loader: Some(loader), performer, config, .. } = self else { return };
        loader.pass_pins();
        let (bytes, used) = (config.budget.bytes(), config.budget.used_or_reserved());
        let of_shard = bytes / self.handoffs.local().len() as u64;
        // It shrinks by degrees, so that its own memory does not make it swing.
        let steps = SHED_GROWTH_PERCENT - CACHE_SHRINKS_PERCENT;
        let left = SHED_GROWTH_PERCENT.saturating_sub(used.saturating_mul(100) / bytes).min(steps);
        let share = (of_shard / CACHE_DIVISOR).min(CACHE_BYTES_MAX) / steps * left;
        loader.cache().set_bytes_max(
            share
                .clamp(CACHE_BYTES_MIN.min(of_shard / 16), CACHE_BYTES_MAX)
                .min(self.cache_bytes_max),
        );
        if loader.has_work() {
            loader.evict(&mut performer.stores, EVICTED_PER_TURN_MAX);
            self.worked(1);
        }
    }

    /// Limits the bytes of payloads that the shard keeps in memory, below what its budget allows.
    pub fn limit_cache(&mut self, bytes: u64) {
        self.cache_bytes_max = bytes;
    }

    fn continue_loads(&mut self) {
        while let Self { loader: Some(loader), performer, world, .. } = self
            && (!loader.is_quiet()
                || loader.cache().has_wants()
                || loader.next_deadline().is_some())
            && let Some(Loaded { want, is_read }) =
                loader.advance(&mut performer.stores, world, performer.now)
        {
            let parked = self.performer.parked.remove(&want).unwrap_or_default();
            parked.iter().for_each(|parked| self.repeat(parked, is_read));
            self.loader.iter().for_each(|loader| loader.cache().release_records());
            // Only now, or the next takes of a connection would pass its parked ones.
            parked.iter().for_each(|parked| self.continue_after(parked));
            if let Want::Instance(queue, id) = &want {
                self.performer.stores.of(*queue).shed_instance(*queue, id);
            }
            self.worked(1);
            if !self.has_time() {
                break;
            }
        }
    }

    /// Carries out a request again, or refuses it if its payload could not be read.
    fn repeat(&mut self, parked: &Parked, is_read: bool) {
        let (asker, frame) = (parked.asker, Frame { header: parked.header, body: &parked.body });
        let perform = |performer: &mut Performer, out: &mut Outgoing| match is_read {
            true => among::perform(performer, asker, frame, out),
            // Operations ask for messages to move with a kind of their own.
            false => {
                let kind = Kind::from_number(frame.header.kind).unwrap_or(Kind::Move);
                performer.refuse(asker, Some(kind), UNREADABLE, out)
            }
        };
        let peer = asker.origin.peer;
        if usize::from(asker.origin.shard) != self.config.shard {
            self.performer.waitlists.unpark(asker.origin.asker(), frame);
            let waits = may_sleep(frame)
                || matches!(Request::decode(frame), Ok(Request::Take(take)) if take.wait_ms > 0);
            let promise = match is_operation(peer) {
                true => Promise::default(),
                false => Promise { bytes: asker.wait_bytes, waits },
            };
            return self.reply_to_other_shard(asker, promise, false, perform);
        }
        if is_operation(peer) {
            return self.operation_runner().answered(peer, false, perform);
        }
        let Self { connections, performer, spare_outboxes, .. } = self;
        let Some((slot, connection)) = connections.of_peer(peer) else { return };
        connection.open_outbox(spare_outboxes);
        // The bytes that were promised while the request was parked are released, or promised
        // again.
        connection.promised -= parked.promised;
        connection.waiting -= PARKED_WEIGHT;
        let performed = perform(performer, &mut connection.outbox);
        if !matches!(performed, Performed::Parked(_)) {
            connection.holds.unpark(frame);
            connection.note_long_reply();
        }
        let (weight, promised) = match performed {
            Performed::Waiting(promised) => (1, promised),
            Performed::Parked(promised) => (PARKED_WEIGHT, promised),
            _ => (0, 0),
        };
        connection.waiting += weight;
        connection.promised += promised;
        self.list_for_sending(slot);
    }

    /// Serves the requests that a parked one has stalled, and then the end of their connection.
    fn continue_after(&mut self, parked: &Parked) {
        let (shard, peer) = parked.asker.origin.asker();
        if is_operation(peer) {
            return;
        }
        if usize::from(shard) != self.config.shard {
            return self.continue_waitlist(shard.into(), peer);
        }
        let Some((slot, connection)) = self.connections.of_peer(peer) else { return };
        if connection.is_behind() || connection.stall == Some(Stall::Operation) {
            self.serve_kept(slot);
        }
        if self.connections.at(slot).is_some_and(|it| std::mem::take(&mut it.ends_after_parked)) {
            self.end_of_peer(slot);
        }
    }
}
