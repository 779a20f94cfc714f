//! Makes the job that tells an application of a final failure, if the failed job or its pool
//! names a task for that. The server does this, so it also happens when the worker has died.
//!
//! A message can die in the middle of a take or a put to its queue. So the new job is only noted
//! then, and is stored at the end of the same turn. Both changes are in one entry of the log.

use ringway_protocol::limits::PAYLOAD_BYTES_MAX;
use ringway_protocol::record::{HANDLER, ON_FAILURE, TASK, TENANT, check_label};
use ringway_protocol::request::Put;
use ringway_protocol::{Attribute, FullPolicy, LeaseId, QueueId, Records, Rejection, record};
use ringway_requests::words::{FailedJob, FailureCall, TaskHandlers, to_json};
use ringway_workflows::words::fields;

use crate::clock::Now;
use crate::limits::HANDLER_TTL_MS;
use crate::log::dead_letter::{QUEUE_HEADER, Reason};
use crate::log::failure_kind::task_of;
use crate::log::piece::Piece;
use crate::state::control::label::Label;
use crate::state::ending::Ending;
use crate::state::free::HANDLER_PRIORITY;
use crate::state::groups::GroupSlot;
use crate::state::leases::Found;
use crate::state::placements::Stored;
use crate::store::Store;

/// Why a job has failed for good.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Failure {
    Died(Reason),
    /// A full queue has dropped it. Its record need not be in memory.
    Dropped,
}

impl Store {
    /// Stores the failure handlers of a pool's tasks. Returns false if the lease that shows the
    /// pool's group has ended.
    pub fn name_handlers(&mut self, id: QueueId, named: &TaskHandlers) -> Result<bool, Rejection> {
        let (queue, slot) = (self.catalog.get_mut(id)?, id.slot() as u32);
        let Found::Live(lease) = self.leases.find(slot, LeaseId(named.lease)) else {
            return Ok(false);
        };
        if queue.answers(self.leases[lease].group.into())
            && queue.set_task_handlers(queue.task_handlers_with(&named.tasks)?)
        {
            self.record_settings(slot);
        }
        Ok(true)
    }

    /// Returns true if a message cannot die now, because the disk or the memory has no room for the
    /// job that would follow. Its record must be in memory if it may have a handler.
    pub(crate) fn lacks_room_for_failure(&mut self, slot: u32, one: &Piece) -> bool {
        let queue = self.catalog.at(slot);
        let names_task =
            |record| record::first(record).is_some_and(|it| queue.handler_of(&it.0).is_some());
        queue.may_have_handlers()
            && (self.segments.changes.lacks_last_room(slot) || self.lacks_memory_for_handlers(slot))
            && names_task(self.segments[one.segment].record(one.offset))
    }

    /// Returns true if a handler may have to learn that these messages have expired. This needs no
    /// read, so other messages expire without being loaded.
    pub(crate) fn may_call_handler(&self, holder: GroupSlot, piece: &Piece) -> bool {
        let queue = self.catalog.at(holder.slot);
        let mut is_named = queue.task_handlers().is_some();
        if queue.has_headers && !is_named {
            let segment = &self.segments[piece.segment];
            segment.for_each_traits(*piece, |_, it| is_named |= it.header(ON_FAILURE).is_some());
        }
        is_named && queue.answers(holder.group)
    }

    /// Notes the job for a message that has failed for good in a group. Its record must be in
    /// memory if it may have a handler.
    pub(crate) fn note_failure(&mut self, holder: GroupSlot, one: &Piece, failure: Failure) {
        let queue = self.catalog.at(holder.slot);
        if !queue.may_have_handlers() || !queue.answers(holder.group) {
            return;
        }
        let (name, has_room) =
            (queue.name.as_str(), !self.segments.changes.lacks_room(holder.slot));
        let segment = &self.segments[one.segment];
        let is_loaded = segment.has_record(one.sequence);
        let whole = is_loaded.then(|| record::first(segment.record(one.offset))).flatten();
        let failed = whole.map_or_else(|| self.segments.traits_of(one), |it| it.0.as_sent());
        if failure == Failure::Died(Reason::Expired) && super::dying::has_next_attempt(&failed) {
            return;
        }
        // The letter of another queue has had its handler there.
        let is_own = failed.header(QUEUE_HEADER).is_none_or(|it| it == name.as_bytes());
        let handler = queue.handler_of(&failed).filter(|it| is_own && check_label(it).is_ok());
        let Some(handler) = handler else { return };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let some_text = |bytes: &[u8]| (!bytes.is_empty()).then(|| text(bytes));
        let told = self.callers.told.get(&(queue.id, holder.group, one.sequence));
        let error = told.map(|it| it.sentence()).filter(|it| !it.is_empty());
        let error = match failure {
            Failure::Died(reason) => {
                error.map_or_else(|| reason.error(one.deliveries), str::to_owned)
            }
            Failure::Dropped => Ending::Dropped.error().unwrap_or_default().to_owned(),
        };
        let (label, has_payload) =
            (Label::of(&failed), is_loaded && failed.blob().is_none() && has_room);
        let (payload, payload_base64) =
            if has_payload { fields(failed.payload) } else { (None, None) };
        let mut call = FailureCall {
            task: text(handler),
            args: [FailedJob {
                queue: name.into(),
                id: some_text(label.id),
                task: some_text(label.task).or_else(|| task_of(&failed)),
                attempts: one.deliveries,
                error,
                payload,
                payload_base64,
            }],
        };
        let mut json = to_json(&call);
        if json.len() > PAYLOAD_BYTES_MAX {
            (call.args[0].payload, call.args[0].payload_base64) = (None, None);
            json = to_json(&call);
        }
        let drops = queue.options.full_policy == FullPolicy::DropOldest;
        let priority = if drops { HANDLER_PRIORITY as u8 } else { failed.traits().priority };
        let attributes = [
            Some(Attribute::Header { name: TASK, value: handler }),
            failed.tenant().map(|value| Attribute::Header { name: TENANT, value }),
            drops.then_some(Attribute::Header { name: HANDLER, value: b"1" }),
            (priority > 0).then_some(Attribute::Priority(priority)),
            (queue.options.ttl_ms > 0).then_some(Attribute::TimeToLiveMs(HANDLER_TTL_MS)),
        ];
        let (attributes, mut job) = (Vec::from_iter(attributes.into_iter().flatten()), Vec::new());
        record::write(&mut job, &attributes, json.as_bytes());
        self.segments.changes.journal.use_room(job.len());
        self.segments.spender.spend(job.len() as u64);
        self.failures.push((queue.id, job));
    }

    /// Stores the jobs for the failures of this turn. Returns true if there were any. Each takes
    /// the place of a message that has left, so neither limits nor a pause refuse it.
    #[inline]
    pub fn put_failure_jobs(&mut self, now: Now) -> bool {
        let has_any = !self.failures.is_empty();
        while !self.failures.is_empty() {
            self.put_noted_failures(now);
        }
        has_any
    }

    #[cold]
    fn put_noted_failures(&mut self, now: Now) {
        for (queue, job) in std::mem::take(&mut self.failures) {
            let records = Records::parse(&job, 1).expect("the store has written it");
            // This fails only if the queue was deleted with its messages.
            self.put_beyond_limits(&Put::new(queue, records), now, &mut Stored::new()).ok();
        }
    }
}
