//! Makes the job that tells an application of a final failure, if the failed job names a task for
//! that. The server does this, so it also happens when the worker has died.
//!
//! A message can die in the middle of a take or a put to its queue. So the new job is only noted
//! then, and is stored at the end of the same turn. Both changes are in one entry of the log.

use ringway_jobs::words::{FailedJob, FailureCall, to_json};
use ringway_protocol::limits::PAYLOAD_BYTES_MAX;
use ringway_protocol::record::{ON_FAILURE, TASK, TENANT, check_label};
use ringway_protocol::request::Put;
use ringway_protocol::{Attribute, Records, record};
use ringway_workflows::words::fields;

use crate::clock::Now;
use crate::log::dead_letter::{QUEUE_HEADER, Reason};
use crate::log::piece::Piece;
use crate::state::control::label::Label;
use crate::state::groups::GroupSlot;
use crate::state::placements::Stored;
use crate::store::Store;

impl Store {
    /// Returns true if a message cannot die now, because the disk has no room for the job that
    /// would follow. Its record must be in memory if it has headers.
    pub(crate) fn lacks_room_for_failure(&mut self, slot: u32, one: &Piece) -> bool {
        let names_task =
            |record| record::first(record).is_some_and(|it| it.0.header(ON_FAILURE).is_some());
        self.catalog.at(slot).has_headers
            && self.segments.changes.lacks_last_room(slot)
            && names_task(self.segments[one.segment].record(one.offset))
    }

    /// Notes the job for a message that has failed for good in a group. Its record must be in
    /// memory if it has headers.
    pub(crate) fn note_failure(&mut self, holder: GroupSlot, one: &Piece, reason: Reason) {
        let queue = self.catalog.at(holder.slot);
        if !queue.has_headers || !queue.answers(holder.group) {
            return;
        }
        let (name, has_room) =
            (queue.name.as_str(), !self.segments.changes.lacks_room(holder.slot));
        let Some((failed, _)) = record::first(self.segments[one.segment].record(one.offset)) else {
            return;
        };
        // The letter of another queue has had its handler there.
        let is_own = failed.header(QUEUE_HEADER).is_none_or(|it| it == name.as_bytes());
        let handler = failed.header(ON_FAILURE).filter(|it| is_own && check_label(it).is_ok());
        let Some(handler) = handler else { return };
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let some_text = |bytes: &[u8]| (!bytes.is_empty()).then(|| text(bytes));
        let told = self.callers.told.get(&(queue.id, holder.group, one.sequence));
        let error = told.map(|it| it.sentence()).filter(|it| !it.is_empty());
        let (label, has_payload) = (Label::of(&failed), failed.blob().is_none() && has_room);
        let (payload, payload_base64) =
            if has_payload { fields(failed.payload) } else { (None, None) };
        let mut call = FailureCall {
            task: text(handler),
            args: [FailedJob {
                queue: name.into(),
                id: some_text(label.id),
                task: some_text(label.task),
                attempts: one.deliveries,
                error: error.map_or_else(|| reason.error(one.deliveries), str::to_owned),
                payload,
                payload_base64,
            }],
        };
        let mut json = to_json(&call);
        if json.len() > PAYLOAD_BYTES_MAX {
            (call.args[0].payload, call.args[0].payload_base64) = (None, None);
            json = to_json(&call);
        }
        let priority = failed.traits().priority;
        let attributes = [
            Some(Attribute::Header { name: TASK, value: handler }),
            failed.tenant().map(|value| Attribute::Header { name: TENANT, value }),
            (priority > 0).then_some(Attribute::Priority(priority)),
        ];
        let (attributes, mut job) = (Vec::from_iter(attributes.into_iter().flatten()), Vec::new());
        record::write(&mut job, &attributes, json.as_bytes());
        self.segments.changes.journal.use_room(job.len());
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
