//! The invariants of segments, logs, cursors and leases, which hold between two calls of a store.
//!
//! They count again what the code keeps as sums, so only tests check them.

mod indexes;
mod replays;

use crate::containers::slab::NIL;
use crate::log::Log;
use crate::log::cache::{Key, StoredRun};
use crate::log::logs::SCHEDULED;
use crate::log::piece::{FreeRun, Piece};
use crate::log::segment::{Place, Segment};
use crate::state::groups::Group;
use crate::state::queue::Queue;
use crate::store::Store;

/// Finding records is slow, so each check does it for another part of the pieces.
const LOCATED_ONE_IN: u64 = 32;

impl Store {
    /// Panics unless the invariants hold. The store must serve, and not only apply changes.
    pub fn check_invariants(&self) {
        for queue in self.catalog.iter() {
            queue.check();
            queue.logs.iter().for_each(|log| self.check_log(queue, log));
            queue.groups.iter().for_each(|(index, group)| self.check_group(queue, index, group));
        }
        let live: u64 = self.catalog.iter().map(|queue| queue.logs.live()).sum();
        assert_eq!(self.segments.live, live, "a store counts the messages of its queues");
    }

    /// Calls `visit` with the partition and each run of needed records in cold segments.
    pub fn visit_cold_payloads(&self, mut visit: impl FnMut(usize, StoredRun)) {
        for Queue { id, logs, .. } in self.catalog.iter() {
            let slots = logs.iter().flat_map(|log| log.slots(&self.segments));
            let cold = slots.map(|slot| &self.segments[slot]).filter(|it| it.is_cold());
            for (_, count, first) in cold.flat_map(|it| it.stored_runs(0..it.messages)) {
                visit(id.partition(), StoredRun { key: Key::of_record(*id, first), first, count });
            }
        }
    }

    fn check_log(&self, queue: &Queue, log: &Log) {
        let (mut previous, mut end, mut sums) = (NIL, 0, [0; 3]);
        for slot in log.slots(&self.segments) {
            let segment = &self.segments[slot];
            assert_eq!(segment.queue, queue.id.slot() as u32, "a segment knows its queue");
            assert_eq!(segment.order.previous, previous, "segments are linked both ways");
            assert!(end <= segment.first_sequence, "segments have ascending sequences");
            check_segment(segment);
            let own = [segment.live.into(), segment.live_bytes.into(), segment.capacity()];
            sums = std::array::from_fn(|at| sums[at] + own[at]);
            (previous, end) = (slot, segment.end());
        }
        assert!(end <= log.next_sequence(), "no sequence is given twice");
        assert!(
            log.order.last == previous && [NIL, previous].contains(&log.tail),
            "a tail is last"
        );
        assert_eq!([log.live, log.live_bytes], sums[..2], "a log counts its live messages");
        let is_exact = log.held_bytes == sums[2] || !log.pending_free.is_empty();
        assert!(log.held_bytes >= sums[2] && is_exact, "a log counts the memory of its segments");
        for cursor in log.cursors.iter() {
            assert!(cursor.sequence + cursor.holes <= log.next_sequence(), "holes are in the log");
        }
    }

    /// Checks that a message which a group has passed is in one place, and is counted there.
    fn check_group(&self, queue: &Queue, index: usize, group: &Group) {
        let (slot, mut runs) = (queue.id.slot() as u32, Vec::new());
        let mut count = |pieces: &mut dyn Iterator<Item = Piece>| {
            let checked = pieces.inspect(|piece| self.check_piece(slot, piece));
            checked.inspect(|it| runs.push(it.run())).map(|it| u64::from(it.count)).sum::<u64>()
        };
        let mut leased = 0;
        for lease in self.leases.of_group(group.leases) {
            assert_eq!((lease.queue, lease.group.into()), (slot, index), "a lease knows its group");
            assert!(self.leases.slot(lease.id).is_some(), "a lease is found by its id");
            let unsettled = count(&mut lease.unsettled_pieces(&self.segments));
            assert!(unsettled > 0, "a lease ends with its last message");
            assert_eq!(u64::from(lease.unsettled), unsettled, "a lease counts its messages");
            leased += unsettled;
        }
        assert_eq!(group.leased, leased, "a group counts its leased messages");
        let delayed = count(&mut group.delayed.iter().flat_map(|it| it.from(0)).map(|it| it.0));
        assert_eq!(group.delayed(), delayed, "a group counts its delayed messages");
        let aside = count(&mut group.keys.pieces().copied());
        assert_eq!(u64::from(group.keys.count), aside, "a group counts what waits for a key");
        for log in (0..SCHEDULED).filter_map(|priority| queue.logs.get(priority)) {
            let (cursor, before) = (log.cursors.at(index), runs.len());
            runs.extend(cursor.returned_runs(0).inspect(|run| self.check_run(slot, run)));
            let returned: u64 = runs[before..].iter().map(|run| u64::from(run.count)).sum();
            assert_eq!(cursor.returned() + cursor.suspects(), returned, "a cursor counts returns");
        }
        runs.sort_by_key(|run| run.sequence);
        for pair in runs.windows(2) {
            assert!(pair[0].end() <= pair[1].sequence, "a message is in one place: {pair:?}");
        }
    }

    fn check_piece(&self, queue: u32, piece: &Piece) {
        self.check_run(queue, &piece.run());
        if !(piece.sequence ^ self.uses.clock_ns ^ self.uses.clock_ns >> 20)
            .is_multiple_of(LOCATED_ONE_IN)
        {
            return;
        }
        let found = self.segments.piece(piece.segment, piece.sequence, piece.count);
        assert_eq!((piece.offset, piece.bytes), (found.offset, found.bytes), "{piece:?} is there");
    }

    fn check_run(&self, queue: u32, run: &FreeRun) {
        let segment = &self.segments[run.slot];
        let is_inside = segment.first_sequence <= run.sequence && run.end() <= segment.end();
        assert!(segment.queue == queue && is_inside, "{run:?} lies in its segment");
        let first = segment.index(run.sequence);
        assert_eq!(segment.done.alike(first, first + run.count, false), run.count, "{run:?} lives");
    }
}

fn check_segment(segment: &Segment) {
    assert!(matches!(segment.place, Place::Open | Place::Sparse), "a log has no free segment");
    assert_ne!(segment.is_cold(), segment.resident().is_some(), "it has memory or an outline");
    let of_use: u32 = segment.stretches(0..segment.messages).map(|(_, count)| count).sum();
    assert_eq!(segment.live + segment.kept, of_use, "a segment counts its live and kept messages");
    assert!(u64::from(segment.bytes_of_use()) <= segment.capacity(), "its records fit a segment");
    if let Some(outline) = segment.outline() {
        assert_eq!(outline.messages(), segment.messages, "an outline has all messages");
        segment.windows().check_invariants(segment.messages);
    }
}
