//! Lets the target of a move recognize the messages of a round that a crash has interrupted.

use ringway_protocol::QueueId;
use ringway_requests::moves::{Arrival, Spans};

use crate::limits::ARRIVALS_MAX;
use crate::store::Store;

impl Store {
    /// Returns the messages of a source that a queue has got, although the move has them `left`.
    pub fn arrived(&self, target: QueueId, source: &str, left: &Spans) -> Arrival {
        let trail = self.catalog.get(target).ok().and_then(|queue| queue.trail());
        let known = trail.and_then(|it| it.arrivals.iter().find(|it| it.source == source));
        let common = known.iter().flat_map(|it| &it.sequences).flat_map(|range| {
            left.iter().map(|span| range.start.max(span.start)..range.end.min(span.end))
        });
        Arrival { source: source.into(), sequences: common.filter(|it| !it.is_empty()).collect() }
    }

    /// Replaces these. It must follow the puts in the same turn, which commits them together.
    pub fn note_arrived(&mut self, target: QueueId, arrival: Arrival) {
        let Ok(queue) = self.catalog.get_mut(target) else { return };
        let all = &mut queue.featured().moves.trail.arrivals;
        all.retain(|it| it.source != arrival.source);
        all.insert(0, arrival);
        all.truncate(ARRIVALS_MAX);
        self.record_tasks(target.slot() as u32);
    }
}
