//! Gives jobs, instances and schedules their owners. A user who may only put into a queue sees and
//! changes only its own.

use ringway_protocol::record::{self, OWNER};
use ringway_protocol::request::Put;
use ringway_protocol::{Code, Permission, QueueId, Records, Rejection};
use ringway_workflows::Refused;

use super::Performer;
use crate::origin::UserId;
use crate::queue::OWNER_REFUSED;
use crate::users::Gate;

impl Performer {
    /// Returns the name of a user who may only put into a queue, or `None` for any other client.
    pub(super) fn owner_in(&self, user: UserId, queue: QueueId) -> Option<String> {
        owner(&self.gate, user, self.stores.get(queue).name(queue).ok()?)
    }

    /// Checks the put of a user. Returns other records for it if its messages need their owner.
    #[inline(always)]
    pub(super) fn check_put(
        &self,
        user: UserId,
        put: &Put<'_>,
    ) -> Result<Option<Vec<u8>>, Rejection> {
        self.may_add_to(put.queue)?;
        if user.number().is_none() {
            return Ok(None);
        }
        self.may_refer(user, put)?;
        let needs_owner = self.stores.get(put.queue).needs_owner(put.queue, put.records.tags());
        Ok(needs_owner.then(|| self.with_owner(user, put)).flatten())
    }

    #[cold]
    fn with_owner(&self, user: UserId, put: &Put<'_>) -> Option<Vec<u8>> {
        let (owner, mut bytes) = (self.owner_in(user, put.queue)?, Vec::new());
        for message in put.records.iter() {
            record::write_with_header(&mut bytes, &message, OWNER, owner.as_bytes());
        }
        Some(bytes)
    }
}

/// Returns a put with the records from [`Performer::check_put`].
#[cold]
pub(super) fn owned<'a>(put: &Put<'a>, records: &'a [u8]) -> Result<Put<'a>, Rejection> {
    Ok(Put { records: Records::parse(records, put.records.count())?, ..*put })
}

/// Like [`Performer::owner_in`], for the name of a queue.
pub(super) fn owner(gate: &Gate, user: UserId, queue: &str) -> Option<String> {
    let may = |permission| gate.may(user, permission, queue);
    (!may(Permission::Take) && !may(Permission::Administer)).then(|| gate.name_of(user))?
}

/// Counts the message of a schedule for the rates of its owner, who must still be allowed to put.
pub(super) fn pay_for_run(
    gate: &Gate,
    owner: Option<&str>,
    queue: &str,
    bytes: Option<usize>,
) -> Result<(), Refused> {
    let Some(name) = owner.filter(|_| gate.has_users()) else { return Ok(()) };
    let user = gate.user_named(owner);
    if !gate.may(user, Permission::Put, queue) {
        let sentence = format!("its owner {name} {OWNER_REFUSED}");
        return Err(Refused { code: Code::Forbidden, sentence });
    }
    Ok(bytes.map_or(Ok(()), |bytes| gate.pay(user, 1, bytes))?)
}
