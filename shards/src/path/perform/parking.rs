//! Keeps requests that need a payload from the disk, until the shard has loaded it and repeats
//! them. Later requests of a native connection about the same queue wait meanwhile. The requests of
//! a gateway have no order among each other.

use ringway_protocol::{Frame, Header, Kind, Rejection, Request};

use super::{Asker, Performed, Performer, TOO_MUCH, promised_bytes};
use crate::origin::{Interface, Origin};
use crate::path::operations::is_operation;
use crate::queue::cache::COLD;
use crate::world::Outgoing;

/// A request that waits for a payload.
#[derive(Debug)]
pub struct Parked {
    /// Its sender.
    pub asker: Asker,
    /// Its frame.
    pub header: Header,
    /// See `header`.
    pub body: Vec<u8>,
    /// The bytes that are promised to its connection meanwhile.
    pub promised: usize,
}

impl Performer {
    /// Parks a request if the reason is that it needs a cold payload, and refuses it otherwise.
    #[cold]
    pub(super) fn park_or_refuse(
        &mut self,
        asker: Asker,
        frame: Frame<'_>,
        kind: Option<Kind>,
        why: Rejection,
        out: &mut Outgoing,
    ) -> Performed {
        let cache = self.cache.as_ref().filter(|_| why == COLD);
        let Some(want) = cache.and_then(|cache| cache.last_want()) else {
            return self.refuse(asker, kind, why, out);
        };
        // A take may go on to wait for messages, so it needs its promise now.
        let promised = match Request::decode(frame) {
            Ok(Request::Take(take)) if take.wait_ms > 0 => promised_bytes(&take),
            _ => 0,
        };
        if promised > asker.wait_bytes {
            return self.refuse(asker, kind, TOO_MUCH, out);
        }
        let Origin { identity, shard, peer, .. } = asker.origin;
        let is_native = identity.interface == Interface::Native && !is_operation(peer);
        if is_native && usize::from(shard) != self.shard {
            self.waitlists.park((shard, peer), frame);
        }
        let parked = Parked { asker, header: frame.header, body: frame.body.to_vec(), promised };
        self.parked.entry(want).or_default().push(parked);
        Performed::Parked(promised)
    }

    /// Removes the parked requests of a peer that has ended. Returns their number.
    pub fn forget_parked(&mut self, shard: u8, peer: u64) -> u32 {
        let is_its = |origin: Origin| origin.asker() == (shard, peer);
        let of_want =
            |parked: &mut Vec<Parked>| parked.extract_if(.., |it| is_its(it.asker.origin)).count();
        self.parked.values_mut().map(of_want).sum::<usize>() as u32
    }

    /// Returns true if the last take has found only messages that have to be loaded.
    pub fn was_cold(&self) -> bool {
        self.taken.is_cold
    }
}
