//! Refuses requests that would add state, while the server drains or lacks memory or disk space.

use ringway_protocol::name::REPORTS;
use ringway_protocol::request::{ChangeGroup, GroupOperation};
use ringway_protocol::{Code, QueueId, Rejection, Request};

use super::{DRAINING, Performer};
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
    /// queues of existing queues, since their messages need a place.
    pub(in crate::path) fn may_make(&self, name: &str) -> Result<(), Rejection> {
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
            Request::Alter { queue, .. }
            | Request::Pause { queue, .. }
            | Request::Group(ChangeGroup { queue, .. })
                if self.spreads.has(queue) || self.spreads.whole(queue).is_some() =>
            {
                Ok(())
            }
            Request::Extend { .. }
            | Request::Alter { .. }
            | Request::Pause { .. }
            | Request::Rename { .. } => self.check_disk(Shortage::Changes),
            Request::Group(ref change) => self.check_disk_for_group(change),
            _ => Ok(()),
        }
    }

    /// Refuses a new group on a full disk. A spread queue asks this once for all of its parts.
    pub(in crate::path) fn check_disk_for_group(
        &self,
        &ChangeGroup { queue, name, operation }: &ChangeGroup<'_>,
    ) -> Result<(), Rejection> {
        let mut is_new = matches!(operation, GroupOperation::Create { .. });
        if is_new && self.shortage >= Shortage::Growth {
            self.stores.get(queue).groups(queue, |_, _, other, _| is_new &= other != name)?;
        }
        if is_new { self.check_disk(Shortage::Growth) } else { Ok(()) }
    }

    /// Counts a refusal for lack of memory.
    #[cold]
    pub(crate) fn count_shed(&self, why: Rejection) -> Rejection {
        self.stats().shed.add(1);
        why
    }
}
