//! Tells the traces of messages what happens to these.

use super::Performer;
use ringway_protocol::request::{Put, Settle};
use ringway_protocol::{Kind, QueueId, Tags};

impl Performer {
    /// Counts the messages of the batch that was just stored.
    #[inline(always)]
    pub(super) fn note_put(&mut self, put: &Put<'_>) {
        self.count_put();
        let Self { traces: Some(traces), stores, stored, .. } = self else { return };
        if put.records.tags().meets(Tags::HEADER) {
            let name = stores.get(put.queue).name(put.queue).unwrap_or_default();
            traces.note_put((put.queue, name), (put.records, stored), self.now);
        }
    }

    /// Notes that the messages in `self.taken` are delivered.
    #[inline]
    pub(super) fn trace_delivery(&mut self, queue: QueueId) {
        let Self { traces: Some(traces), stores, taken, now, .. } = self else { return };
        let name = || stores.get(queue).name(queue).unwrap_or_default().to_owned();
        traces.note_delivery((queue, name), taken, *now);
    }

    /// Notes that messages were acknowledged, or given back.
    #[inline]
    pub(super) fn trace_settlement(&mut self, kind: Kind, settle: &Settle<'_>) {
        let Self { traces: Some(traces), stores, now, .. } = self else { return };
        let queue = || {
            let store = stores.get(settle.queue);
            let name = store.name(settle.queue).unwrap_or_default();
            (name.to_owned(), store.has_groups(settle.queue))
        };
        traces.note_settlement(queue, settle, (kind == Kind::Ack, *now));
    }
}
