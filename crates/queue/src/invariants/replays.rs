//! Compares a store that has passed to the next plane with a replay of its log.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io::Write;

use crate::log::changes::Change;
use crate::log::logs::SCHEDULED;
use crate::log::piece::Piece;
use crate::replay::record::{Writer, time_at, write_queue};
use crate::state::queue::Queue;
use crate::store::Store;

impl Store {
    /// Panics unless `replay` has the same queues, groups, stored messages, leases and instances of
    /// workflows. The ends of leases may differ, since each new plane extends them.
    pub fn check_replay(&self, replay: &Self) {
        assert_eq!(self.queue_ids(), replay.queue_ids(), "a kept store has the queues of its log");
        for (own, replayed) in self.catalog.iter().zip(replay.catalog.iter()) {
            // A purge is recorded at once, and carried out over many turns.
            let is_purged = self.purges.iter().any(|purge| purge.queue == own.id);
            let has_messages = !own.options.level.is_memory() && !is_purged;
            let [kept, logged] = [(self, own), (replay, replayed)].map(|(store, queue)| {
                let mut facts = BTreeSet::from([definition(queue)]);
                if has_messages {
                    store.list_messages(queue, &mut facts);
                    store.list_instances(queue, &mut facts);
                }
                facts
            });
            let (name, more, less) = (own.name.as_str(), &kept - &logged, &logged - &kept);
            assert!(kept == logged, "the kept queue {name} has {more:?}, and its log {less:?}");
        }
    }

    fn list_messages(&self, queue: &Queue, facts: &mut BTreeSet<String>) {
        let segments = &self.segments;
        for segment in queue.logs.iter().flat_map(|it| it.slots(segments)).map(|it| &segments[it]) {
            let live = (segment.first_sequence..segment.end()).filter(|it| !segment.is_gone(*it));
            facts.extend(live.map(|sequence| format!("{sequence} lives")));
        }
        for (index, group) in queue.groups.iter() {
            let mut add = |state: &str, piece: Piece| {
                let fact = |it| format!("{it} of {index}: {state}, {} times", piece.deliveries);
                facts.extend((piece.sequence..piece.end()).map(fact));
            };
            for lease in self.leases.of_group(group.leases) {
                let state = format!("{:?}", lease.id);
                lease.unsettled_pieces(segments).for_each(|piece| add(&state, piece));
            }
            group.delayed.iter().flat_map(|it| it.from(0)).for_each(|it| add("delayed", it.0));
            group.keys.pieces().for_each(|piece| add("waiting", *piece));
            for log in (0..SCHEDULED).filter_map(|priority| queue.logs.get(priority)) {
                log.cursors.at(index).returned_from(segments, 0).for_each(|it| add("waiting", it));
                for (slot, first, count) in log.ahead(segments, index, 0) {
                    let sequence = segments[slot].first_sequence + u64::from(first);
                    add("waiting", Piece::unseen(sequence, slot, 0, count));
                }
            }
        }
    }

    fn list_instances(&self, queue: &Queue, facts: &mut BTreeSet<String>) {
        let Ok(()) = self.write_workflow(queue.id.slot() as u32, |change| {
            match change {
                // Each store drops the long payloads of parts at its own time.
                Change::Instance { id, part, .. } => facts.insert(format!("{id} has {part}")),
                Change::Workflow { version, text, .. } => {
                    facts.insert(format!("{version}: {text}"))
                }
                _ => false,
            };
            Ok::<_, Infallible>(())
        });
    }
}

/// Returns the options, features, groups, bindings and parts of a queue.
fn definition(queue: &Queue) -> String {
    let (mut changes, mut time) = (Vec::new(), Vec::new());
    let mut write = |part: &[u8]| changes.write_all(part);
    let mut writer = Writer::new(&mut write);
    write_queue(queue, &mut writer).and_then(|()| writer.flush()).expect("it is in memory");
    // The changes begin with the time of the last use, which is not recorded.
    time_at(queue.used_ns / 1_000_000).encode(&mut time);
    format!("{} {}", changes[time.len()..].escape_ascii(), queue.settings_json())
}
