//! Evicts and loads payloads.

use std::rc::Rc;

use ringway_memory::SegmentMemory;
use ringway_protocol::request::{Range, Ranges, Settle};
use ringway_protocol::{BlobId, QueueId};

use super::settle::returning::LOADED_MS;
use crate::clock::Now;
use crate::limits::SEGMENT_BYTES;
use crate::log::cache::{Cache, Cached, Key, Load, SegmentLoad, StoredRun, Want};
use crate::log::changes::Change;
use crate::log::piece::{FreeRun, Piece};
use crate::log::segment::Place;
use crate::store::Store;

/// Nanoseconds for which a loaded segment waits for the timer that has demanded it.
const HELD_NS: u64 = 3 * LOADED_MS as u64 * 1_000_000;

impl Store {
    /// Lets a store that applies changes keep no payloads, because they can be loaded later.
    pub fn keep_outlines(&mut self) {
        self.segments.keep_outlines();
    }

    /// Lets the memory of stored payloads be part of a cache.
    pub fn use_cache(&mut self, cache: Rc<Cache>) {
        self.segments.blobs.cache = Some(cache.clone());
        self.segments.cache = Some(cache);
    }

    /// Returns true if the next messages of a queue's default group have to be loaded, and notes
    /// that.
    pub fn is_next_cold(&mut self, queue: QueueId) -> bool {
        let Self { catalog, segments, .. } = self;
        let Ok(queue) = catalog.get_mut(queue) else { return false };
        if segments.outlined == 0 || queue.groups.get(0).is_none() || queue.offered(0) == 0 {
            return false;
        }
        queue
            .logs
            .urgent_first()
            .any(|priority| queue.logs.at_mut(priority).is_next_cold(segments, 0))
    }

    /// Frees the memory of a candidate, unless it was used since it last was one.
    pub fn evict(&mut self, candidate: Cached) {
        let slot = match candidate {
            Cached::Blob(slot) => return self.segments.blobs.evict(slot),
            Cached::Segment(slot) => slot,
        };
        let segment = &mut self.segments[slot];
        segment.is_listed = false;
        let (bytes, was_used) = (segment.cached_bytes, segment.was_used.get());
        if bytes > 0 && was_used {
            self.segments.count_cached(slot, bytes);
            self.segments[slot].was_used.set(false);
        } else if bytes > 0 {
            self.segments.evict(slot);
        }
    }

    /// Returns what has to be read for a want, or `None` if it is not needed any more.
    pub fn begin_load(&mut self, want: &Want) -> Option<Load> {
        match want {
            Want::Segment(_, slot) => self.begin_segment(*slot),
            Want::Blob(id, from, to) => self.segments.blobs.begin_load(BlobId(*id), *from, *to),
            Want::Instance(queue, id) => self.begin_instance(*queue, id),
        }
    }

    /// Returns the queue of a segment if it is cold and has messages.
    fn queue_of_cold(&self, slot: u32) -> Option<QueueId> {
        let segment = self.segments.slots.get(slot)?;
        let is_in_log = matches!(segment.place, Place::Open | Place::Sparse);
        let is_wanted = is_in_log && segment.is_cold() && segment.bytes_of_use() > 0;
        is_wanted.then(|| self.catalog.find(segment.queue)).flatten().map(|queue| queue.id)
    }

    fn begin_segment(&mut self, slot: u32) -> Option<Load> {
        let queue = self.queue_of_cold(slot)?;
        let first_sequence = self.segments[slot].first_sequence;
        let log = self.catalog.at_mut(queue.slot() as u32).logs.of_mut(first_sequence);
        log.close_if_tail(&mut self.segments, slot);
        let segment = &self.segments[slot];
        let runs = segment.stored_runs().map(|(_, count, first)| StoredRun {
            key: Key::of_record(queue, first),
            first,
            count,
        });
        let (runs, bytes) = (runs.collect(), segment.bytes_of_use() as usize);
        let (stretches, moves) = (segment.stretches().collect(), segment.plan_load());
        let segment = Some(SegmentLoad { queue, first: first_sequence, stretches, moves });
        let memory = match bytes > SEGMENT_BYTES[2] / 2 {
            true => self.segments.largest_memory(),
            false => SegmentMemory::new(bytes),
        };
        Some(Load { runs, bytes, memory, segment })
    }

    /// Uses what was read for a want. `lost` has the positions whose bytes are damaged, counted
    /// through all runs; their messages are removed. Returns their sequences.
    pub fn end_load(&mut self, want: &Want, load: Load, lost: &[(u32, u32)], now: Now) -> Vec<u64> {
        let bytes = load.memory.capacity() as u64;
        self.segments.cache.iter().for_each(|cache| cache.last_bytes.set(bytes));
        let slot = match want {
            Want::Segment(_, slot) => *slot,
            Want::Blob(id, from, _) => {
                let memory = lost.is_empty().then_some(load.memory);
                self.segments.blobs.end_load(BlobId(*id), *from, memory);
                return Vec::new();
            }
            Want::Instance(queue, id) => {
                self.end_instance(*queue, id, lost.is_empty().then_some(load));
                return Vec::new();
            }
        };
        let (Some(queue), Some(SegmentLoad { queue: wanted, first, stretches, moves })) =
            (self.queue_of_cold(slot), load.segment)
        else {
            return Vec::new();
        };
        let mut removed = Vec::new();
        // Another segment may have got the slot meanwhile.
        let is_same = (queue, self.segments[slot].first_sequence) == (wanted, first);
        if is_same && lost.is_empty() {
            self.segments[slot].load(moves, load.memory);
            let is_demanded = self.segments[slot].was_used.replace(false);
            match self.segments.cache.as_ref().filter(|_| is_demanded) {
                Some(cache) => {
                    cache.held.borrow_mut().push((now.ns + HELD_NS, self.segments.partition, slot))
                }
                None => self.segments.count_cached(slot, bytes),
            }
        } else if is_same {
            let is_lost =
                |at: u32| lost.iter().any(|(from, count)| at.wrapping_sub(*from) < *count);
            let indices = stretches.iter().flat_map(|(index, count)| *index..index + count);
            let indices = indices.zip(0..).filter(|(_, at)| is_lost(*at));
            let sequences: Vec<u64> = indices.map(|(index, _)| first + u64::from(index)).collect();
            removed = self.lose(queue, &sequences, now);
        }
        self.offer_all(queue);
        removed
    }

    /// Removes messages of one segment whose records are damaged, whatever their state. Returns
    /// those that a group still needed.
    fn lose(&mut self, id: QueueId, sequences: &[u64], now: Now) -> Vec<u64> {
        self.finish_purges(id);
        self.release_waiting_of(id);
        self.end_leases_of(id, sequences, now);
        let (queue, mut removed) = (id.slot() as u32, Vec::new());
        let Self { catalog, segments, .. } = self;
        for sequence in sequences.iter().copied() {
            let found = catalog.at_mut(queue);
            let log = found.logs.of_mut(sequence);
            let slot = log.find(segments, sequence);
            let Some(slot) = slot.filter(|slot| segments[*slot].first_sequence <= sequence) else {
                continue;
            };
            if !segments[slot].is_gone(sequence) {
                removed.push(sequence);
                let run = FreeRun { sequence, slot, count: 1 };
                found.remove_all(segments, &[run], |group, count| {
                    group.counters.removed += u64::from(count);
                });
            } else if segments[slot].done.is_kept(segments[slot].index(sequence)) {
                segments.changes.record(|| Change::Forgotten {
                    queue,
                    sequence,
                    end: sequence + 1,
                });
                log.erase(segments, &Piece::unseen(sequence, slot, 0, 1));
            }
        }
        self.catalog.at(queue).check();
        self.stir(id, now.ns);
        removed
    }

    /// Returns these messages to their groups if they are leased.
    fn end_leases_of(&mut self, queue: QueueId, sequences: &[u64], now: Now) {
        let mut leased = Vec::new();
        for (_, lease) in self.leases.iter_from(0).filter(|it| it.1.queue == queue.slot() as u32) {
            let all = lease.pieces().flat_map(|it| (it.sequence..).take(it.count as usize));
            let named =
                all.zip(0..).filter(|(sequence, _)| sequences.binary_search(sequence).is_ok());
            leased.extend(named.map(|(_, index)| (lease.id, index)));
        }
        for (lease, first) in leased {
            let mut room = [0; 8];
            let ranges = Ranges::one(Range { first, count: 1 }, &mut room);
            let settle = Settle { queue, lease, ranges, delay_ms: 0 };
            self.return_unbegun(&settle, now, &mut Vec::new()).expect("the queue exists");
        }
    }
}
