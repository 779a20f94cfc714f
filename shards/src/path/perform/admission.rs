//! Refuses requests that would add state, while the server drains or lacks memory or disk space.

use ringway_protocol::name::REPORTS;
use ringway_protocol::request::{ChangeGroup, GroupOperation};
use ringway_protocol::{Code, Kind, QueueId, Rejection, Request};

use super::{DRAINING, Performer};
use crate::queue::Claim;
use crate::shedding::Shed;
use crate::storage::archive::Shortage;

const NO_NEW_QUEUE: Rejection =
    Rejection::new(Code::Overloaded, "the server is short of memory and makes no new queues");
const LAST_ROOM: Rejection = Rejection::new(
    Code::ResourceExhausted,
    "the disk of the server is full, and its last room is for consumers: consume, purge or delete \
     a queue, or enlarge the disk",
);
const NO_PUTS: Rejection =
    Rejection::new(Code::Overloaded, "the server is short of memory and takes no messages");
const NO_MEMORY: Rejection = Rejection::new(
    Code::Overloaded,
    "the server is short of memory for this request: consume messages, or raise --memory",
);
const NO_ROOM_FOR_GROUP: Rejection = Rejection::new(
    Code::ResourceExhausted,
    "the disk of the server has no room for another group of this queue: consume its backlog, or \
     enlarge the disk",
);
/// Bytes of a group that the last room of a disk holds.
const SMALL_GROUP_BYTES: u64 = 4 << 10;

impl Performer {
    /// Refuses requests that add to a queue, while the server is draining or has no memory for the
    /// queue.
    #[inline(always)]
    pub(super) fn may_add_to(&self, queue: QueueId) -> Result<(), Rejection> {
        if self.draining { Err(DRAINING) } else { self.may_store_in(queue) }
    }

    /// Refuses messages for a queue while the server has no memory or disk space for it.
    #[inline(always)]
    pub(super) fn may_store_in(&self, queue: QueueId) -> Result<(), Rejection> {
        if self.shed >= Shed::Puts {
            return Err(self.count_shed(NO_PUTS));
        }
        if let Some(why) = self.not_stored
            && self.stores.get(queue).is_recorded(queue)
        {
            return Err(why);
        }
        if self.shed == Shed::Growth || self.dedup_bytes_max.is_some() {
            self.may_grow(queue)
        } else {
            Ok(())
        }
    }

    /// Refuses a put while the server is draining or short of memory. This check is for puts whose
    /// queues are not known yet.
    #[inline]
    pub(in crate::path) fn may_put(&self) -> Result<(), Rejection> {
        if self.draining {
            return Err(DRAINING);
        }
        if self.shed >= Shed::Puts { Err(self.count_shed(NO_PUTS)) } else { Ok(()) }
    }

    /// Refuses to create queues while memory is short. This does not concern parts and dead-letter
    /// queues of existing queues, or those of waiting steps, since their messages need a place.
    pub(in crate::path) fn may_make(&self, name: &str) -> Result<(), Rejection> {
        if self.deleted.is_awaited(name) {
            return Ok(());
        }
        if self.shortage >= Shortage::Growth && name != REPORTS && self.stores.open(name).is_err() {
            return Err(LAST_ROOM);
        }
        if self.shed == Shed::Nothing || self.stores.open(name).is_ok() {
            return Ok(());
        }
        Err(self.count_shed(NO_NEW_QUEUE))
    }

    /// Refuses a request for which the disk has no room from this shortage on.
    pub(in crate::path) fn check_disk(&self, from: Shortage) -> Result<(), Rejection> {
        if self.shortage >= from { Err(LAST_ROOM) } else { Ok(()) }
    }

    /// Refuses the requests that would take the last room of a full disk from consumers.
    pub(super) fn check_disk_for(&self, request: &Request<'_>) -> Result<(), Rejection> {
        match *request {
            _ if self.shortage == Shortage::Nothing || self.is_in_memory(request) => Ok(()),
            // The parts of a spread queue must not differ.
            Request::Alter { queue, .. } | Request::Pause { queue, .. } if self.is_part(queue) => {
                Ok(())
            }
            Request::Extend { .. }
            | Request::Alter { .. }
            | Request::Pause { .. }
            | Request::Rename { .. } => self.check_disk(Shortage::Changes),
            _ => Ok(()),
        }
    }

    /// Returns true for each part of a spread queue.
    pub(super) fn is_part(&self, queue: QueueId) -> bool {
        self.spreads.has(queue) || self.spreads.whole(queue).is_some()
    }

    /// Claims the room of a new group, which a spread queue does once for all of its parts.
    pub(in crate::path) fn claim_for_group(
        &mut self,
        &ChangeGroup { queue, name, operation }: &ChangeGroup<'_>,
    ) -> Result<Claim, Rejection> {
        let (store, mut is_new) = (self.stores.get(queue), true);
        let GroupOperation::Create { start, .. } = operation else { return Ok(Claim::default()) };
        store.groups(queue, |_, _, other, _| is_new &= other != name)?;
        if !is_new {
            return Ok(Claim::default());
        }
        self.check_disk(Shortage::Growth)?;
        let parts = self.spreads.get(queue).map_or(1, |spread| spread.parts.len());
        let claimed = store.claim_for_group(queue, start, parts, self.now);
        let (claim, stored_bytes) = claimed.map_err(|why| self.count_shed(why))?;
        if stored_bytes > self.checkpoint_room_bytes.max(SMALL_GROUP_BYTES) {
            return Err(NO_ROOM_FOR_GROUP);
        }
        self.checkpoint_room_bytes = self.checkpoint_room_bytes.saturating_sub(stored_bytes);
        Ok(claim)
    }

    /// Counts bytes as used that a request is about to allocate, or refuses it if that would exceed
    /// `percent` of the memory.
    pub(in crate::path) fn spend(&self, bytes: usize, percent: u64) -> Result<(), Rejection> {
        let Some(budget) = &self.budget else { return Ok(()) };
        let claim = budget.headroom().claim(bytes as u64, percent);
        claim.map(Claim::spend).ok_or_else(|| self.count_shed(NO_MEMORY))
    }

    /// Returns true if a request has to wait, because its reply can be long and unread replies have
    /// filled the memory.
    #[inline]
    pub(in crate::path) fn waits_for_reply_room(&self, kind: u8) -> bool {
        use Kind::{Bindings, Browse, Control, Download, Echo, Groups, List, Take, Workflow};
        self.lacks_reply_room
            && matches!(
                Kind::from_number(kind),
                Some(
                    Take | Download | Browse | List | Groups | Bindings | Control | Workflow | Echo
                )
            )
    }

    /// Counts a refusal for lack of memory.
    #[cold]
    pub(crate) fn count_shed(&self, why: Rejection) -> Rejection {
        self.stats().shed.add(1);
        why
    }
}
