//! Gives jobs, instances and schedules their owners. A user who may only put into a queue sees and
//! changes only its own.

use ringway_protocol::record::{self, AFTER, CORRELATION, OWNER, SENDER};
use ringway_protocol::request::{Producer, Put};
use ringway_protocol::{Code, Kind, Permission, QueueId, Record, Records, Rejection, Tags};
use ringway_requests::queues::SENT;
use ringway_workflows::{Refused, names_step};

use super::{DRAINING, Performer};
use crate::origin::UserId;
use crate::queue::OWNER_REFUSED;
use crate::users::{Gate, Happened};

const FOREIGN_STEP: Rejection = Rejection::new(
    Code::Forbidden,
    "the header ringway-correlation names a step of another user's instance: answering it needs \
     the permission 'take' for the queue of the step",
);

impl Performer {
    /// Returns the name of a user who may only put into a queue, or `None` for any other client.
    pub(super) fn owner_in(&self, user: UserId, queue: QueueId) -> Option<String> {
        owner(&self.gate, user, self.stores.get(queue).name(queue).ok()?)
    }

    /// Checks the put of a user. Returns other records if its messages need an owner or a sender.
    #[inline(always)]
    pub(super) fn check_put(
        &self,
        user: UserId,
        put: &Put<'_>,
    ) -> Result<Option<Vec<u8>>, Rejection> {
        if self.draining { Err(DRAINING) } else { self.check_share(user, put) }
    }

    /// Checks one queue's share of a put that another shard has admitted. A drain that has begun
    /// since then does not refuse it, because the client could not send only that share again.
    #[inline(always)]
    pub(super) fn check_share(
        &self,
        user: UserId,
        put: &Put<'_>,
    ) -> Result<Option<Vec<u8>>, Rejection> {
        self.may_store_in(put.queue)?;
        if self.now.ns < self.room.checks_starts_ns {
            self.check_starts(put)?;
        }
        if user.number().is_none() {
            return Ok(None);
        }
        self.may_refer(user, put)?;
        let tags = put.records.tags();
        // A move can bring the answer to a step from any queue into that of a workflow.
        let names_user = |it: Record<'_>| {
            it.header(OWNER).is_some() || names_step(&it) || self.sent_by(user, &it).is_some()
        };
        let needs_owner = self.stores.get(put.queue).needs_owner(put.queue, tags)
            || tags.meets(Tags::HEADER) && put.records.iter().any(names_user);
        let records = if needs_owner { self.with_owner(user, put)? } else { None };
        if !tags.meets(Tags::DEDUPLICATION) && !put.producer.is_some_and(Producer::is_chosen) {
            return Ok(records);
        }
        let put = records.as_ref().map_or(Ok(*put), |records| owned(put, records))?;
        Ok(self.with_sender(user, &put).or(records))
    }

    /// Names the user in the messages whose ids or numbers count for each user. Those of SQS count
    /// for the queue, and random ones need no scope.
    fn with_sender(&self, user: UserId, put: &Put<'_>) -> Option<Vec<u8>> {
        let is_numbered = put.producer.is_some_and(Producer::is_chosen);
        let needs_name = |it: &Record<'_>| {
            let has_id = it.deduplication_id().is_some_and(|id| !id.starts_with(AFTER));
            is_numbered || has_id && it.header(SENT).is_none() || it.header(SENDER).is_some()
        };
        let name =
            put.records.iter().any(|it| needs_name(&it)).then(|| self.gate.name_of(user))??;
        let mut bytes = Vec::new();
        for message in put.records.iter() {
            if needs_name(&message) {
                record::write_with_header(&mut bytes, &message, SENDER, name.as_bytes());
            } else {
                record::write(&mut bytes, &Vec::from_iter(message.attributes()), message.payload);
            }
        }
        Some(bytes)
    }

    #[cold]
    fn with_owner(&self, user: UserId, put: &Put<'_>) -> Result<Option<Vec<u8>>, Rejection> {
        let Some(owner) = self.owner_in(user, put.queue) else { return Ok(None) };
        let mut bytes = Vec::new();
        for message in put.records.iter() {
            if !self.may_end_step(user, put.queue, &message) {
                let name = self.stores.get(put.queue).name(put.queue)?;
                self.gate.record_in(name, Happened::Refused(Kind::Put, FOREIGN_STEP), user);
                return Err(FOREIGN_STEP);
            }
            let mut corrected = Vec::new();
            if let Some(sent) = self.sent_by(user, &message) {
                record::write_with_header(&mut corrected, &message, SENT, &sent);
                // The name can make the header too long.
                Records::parse(&corrected, 1)?;
            }
            let message = record::first(&corrected).map_or(message, |it| it.0);
            record::write_with_header(&mut bytes, &message, OWNER, owner.as_bytes());
        }
        Ok(Some(bytes))
    }

    /// If the header [`SENT`] names another sender, returns its value with the name of this user.
    fn sent_by(&self, user: UserId, message: &Record<'_>) -> Option<Vec<u8>> {
        let sent = message.header(SENT)?;
        let sender = sent.splitn(3, |byte| *byte == b' ').nth(2).filter(|it| !it.is_empty())?;
        let name = self.gate.name_of(user).filter(|name| name.as_bytes() != sender)?;
        Some([sent.strip_suffix(sender)?, name.as_bytes()].concat())
    }

    /// Returns false for a message that would end a step, although its producer may not do that.
    /// The put was checked too, but the instance may have begun while the message waited.
    pub(super) fn may_reach_workflow(&self, flow: QueueId, message: &Record<'_>) -> bool {
        let is_answer = self.gate.has_users() && message.header(CORRELATION).is_some();
        message.header(OWNER).filter(|_| is_answer).is_none_or(|name| {
            let user = self.gate.user_named(Some(&String::from_utf8_lossy(name)));
            self.may_end_step(user, flow, message)
        })
    }

    /// A user who may only put ends the steps of its own instances, and those that it may take:
    /// workers of earlier versions put their results themselves.
    fn may_end_step(&self, user: UserId, flow: QueueId, message: &Record<'_>) -> bool {
        self.stores.get(flow).step_ended_by(flow, message).is_none_or(|(owner, queue)| {
            self.owner_in(user, flow).is_none_or(|name| !name.is_empty() && name == owner)
                || queue.is_some_and(|queue| self.gate.may(user, Permission::Take, queue))
        })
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
