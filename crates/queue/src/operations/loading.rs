//! Evicts and loads payloads.

use std::cell::Cell;
use std::rc::Rc;

use ringway_protocol::request::{Range, Ranges, Settle};
use ringway_protocol::{BlobId, QueueId};

use super::settle::returning::LOADED_MS;
use crate::clock::Now;
use crate::log::cache::{Cache, Cached, Key, Load, StoredRun, Want, WindowId, WindowLoad};
use crate::log::changes::Change;
use crate::log::piece::{Budget, FreeRun, Piece};
use crate::log::segment::Place;
use crate::log::segment::cold::Arrangement;
use crate::log::segment::windows::{Wanted, Window};
use crate::state::ending::Ending;
use crate::store::Store;

/// Nanoseconds for which a loaded window waits for the timer that has demanded it.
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
        if self.segments.changes.recorded.is_some() {
            self.segments.recount_cached();
        }
    }

    /// Returns true if the next messages of a queue's default group have to be loaded, and notes
    /// that.
    pub fn is_next_cold(&mut self, queue: QueueId) -> bool {
        let Self { catalog, segments, .. } = self;
        let Ok(queue) = catalog.get_mut(queue) else { return false };
        let Some((group, _)) = queue.groups.default_group() else { return false };
        if segments.outlined == 0 || queue.offered(group) == 0 {
            return false;
        }
        let mut priorities = queue.logs.urgent_first();
        priorities.any(|it| queue.logs.at_mut(it).next_in_memory(segments, group, Budget::ONE) == 0)
    }

    /// Frees the memory of a candidate, unless it is new since it last was one.
    pub(crate) fn evict(&mut self, candidate: Cached) {
        let slot = match candidate {
            Cached::Blob(slot) => return self.segments.blobs.evict(slot),
            Cached::Segment(slot) => slot,
        };
        let segment = &mut self.segments[slot];
        segment.is_listed = false;
        let (bytes, is_new) = (segment.cached_bytes, segment.is_new);
        if bytes > 0 && is_new {
            self.segments.count_cached(slot, bytes);
            self.segments[slot].is_new = false;
        } else if bytes > 0 {
            self.segments.evict(slot);
        }
    }

    /// Returns what has to be read for a want, or `None` if it is not needed any more.
    pub fn begin_load(&mut self, want: &Want) -> Option<Load> {
        match want {
            Want::Window(id) => self.begin_window(*id).or_else(|| self.end_want(*id).and(None)),
            Want::Blob(id, from, to) => self.segments.blobs.begin_load(BlobId(*id), *from, *to),
            Want::Instance(..) | Want::Notes(..) => self.on_load(want),
        }
    }

    /// Returns a window if it is still wanted.
    fn wanted(&self, id: WindowId) -> Option<Wanted> {
        let segment = self.segments.slots.get(id.slot).filter(|it| it.is_cold())?;
        segment.windows().wanted(id.first).filter(|it| it.number == id.number)
    }

    /// Forgets that a window is wanted, and lets the consumers that have waited for it try again.
    /// Returns it and its queue, unless one of them is gone.
    fn end_want(&mut self, id: WindowId) -> Option<(Wanted, QueueId)> {
        self.wanted(id)?;
        let wanted = self.segments[id.slot].windows_mut()?.end_want(id.first);
        let queue = self.queue_of(id.slot)?;
        self.offer_all(queue);
        Some((wanted, queue))
    }

    /// Returns the queue of a segment if it is part of a log.
    fn queue_of(&self, slot: u32) -> Option<QueueId> {
        let segment = &self.segments[slot];
        let is_in_log = matches!(segment.place, Place::Open | Place::Sparse);
        is_in_log.then(|| self.catalog.find(segment.queue)).flatten().map(|queue| queue.id)
    }

    fn begin_window(&mut self, id: WindowId) -> Option<Load> {
        let (indices, queue) = (self.wanted(id)?.indices, self.queue_of(id.slot)?);
        let segment = &self.segments[id.slot];
        let stretches = Vec::from_iter(segment.stretches(indices.clone()));
        let arrangement = segment.arrange(&stretches)?;
        let run = |(_, count, first)| StoredRun { key: Key::of_record(queue, first), first, count };
        let runs = segment.stored_runs(indices.clone()).map(run).collect();
        if indices.end == segment.messages {
            // The reader has caught up, so the next messages should stay in memory.
            let log = self.catalog.at_mut(segment.queue).logs.of_mut(segment.first_sequence);
            log.close_if_tail(&mut self.segments, id.slot);
        }
        let bytes = arrangement.bytes as usize;
        let window = Some(WindowLoad { queue, stretches, arrangement });
        Some(Load {
            runs,
            bytes,
            memory: self.segments.memory_for(bytes),
            window,
            records: Vec::new(),
        })
    }

    /// Uses what was read for a want. `lost` has the positions whose bytes are damaged, counted
    /// through all runs; their messages are removed. Returns their sequences.
    pub fn end_load(&mut self, want: &Want, load: Load, lost: &[(u32, u32)], now: Now) -> Vec<u64> {
        match want {
            Want::Window(id) => return self.end_window(*id, load, lost, now).unwrap_or_default(),
            Want::Blob(id, from, _) => {
                let bytes = load.memory.capacity() as u64;
                self.segments.cache.iter().for_each(|cache| cache.last_bytes.set(bytes));
                let memory = lost.is_empty().then_some(load.memory);
                self.segments.blobs.end_load(BlobId(*id), *from, memory);
            }
            Want::Instance(..) | Want::Notes(..) => self.on_loaded(want, load, lost),
        }
        Vec::new()
    }

    fn end_window(
        &mut self,
        id: WindowId,
        Load { memory, window, .. }: Load,
        lost: &[(u32, u32)],
        now: Now,
    ) -> Option<Vec<u64>> {
        let (Wanted { number, indices, is_demanded }, queue) = self.end_want(id)?;
        let WindowLoad { stretches, arrangement: Arrangement { offsets, moves, .. }, .. } = window?;
        if !lost.is_empty() {
            let first = self.segments[id.slot].first_sequence;
            let is_lost =
                |at: u32| lost.iter().any(|(from, count)| at.wrapping_sub(*from) < *count);
            let indices = stretches.iter().flat_map(|(index, count)| *index..index + count);
            let indices = indices.zip(0..).filter(|(_, at)| is_lost(*at));
            let sequences: Vec<u64> = indices.map(|(index, _)| first + u64::from(index)).collect();
            let removed = self.lose(queue, &sequences, now);
            self.offer_all(queue);
            return Some(removed);
        }
        let cache = self.segments.cache.as_ref()?;
        match is_demanded {
            true => cache.held.borrow_mut().push((now.ns + HELD_NS, id)),
            false => cache.count_window(id, memory.capacity() as u64),
        }
        let (was_used, is_counted) = (Cell::new(false), !is_demanded);
        let window = Window { number, indices, offsets, moves, memory, was_used, is_counted };
        self.segments[id.slot].windows_mut()?.insert(window);
        None
    }

    /// Removes messages whatever their state, because their records are damaged. The sequences
    /// ascend. Returns those that a group still needed.
    pub(crate) fn lose(&mut self, id: QueueId, sequences: &[u64], now: Now) -> Vec<u64> {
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
                found.remove_all(segments, &[run], Ending::Damaged, |group, count| {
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
