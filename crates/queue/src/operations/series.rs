//! Takes and acknowledges a series of messages that have a lease each.
//!
//! Only the leases are handled one by one. The cursor, the segment and the counters change once for
//! the whole series. The result is that of single calls of [`Store::take_for`] and [`Store::ack`].

use std::slice;

use ringway_memory::{prefetch_all, prefetch_bytes};
use ringway_protocol::record::record_bytes;
use ringway_protocol::request::Take;
use ringway_protocol::{LeaseId, QueueId};

use super::take::{check, settle_at_once};
use crate::clock::{Now, deadline_ns};
use crate::containers::slab::NIL;
use crate::limits::{SERIES_BYTES_MAX, SERIES_RECORD_BYTES_MAX, SERIES_TAKES_MAX};
use crate::log::changes::series::Counted;
use crate::log::piece::{Budget, Piece};
use crate::origin::Origin;
use crate::state::groups::GroupSlot;
use crate::state::leases::{Consumer, Lease, Leases, Terms};
use crate::state::selection::Selection;
use crate::store::Store;
use crate::trials::{FastPath, Size};

/// How far ahead a series of acknowledgements fetches its leases, which have left the cache.
const PREFETCHED_LEASES: usize = 4;

impl Store {
    /// Takes one message for each of the `requests`, as far as that needs no further decision.
    /// `deliver` gets the request, the lease with its milliseconds, and the sequence with the
    /// deliveries and the record. Returns the number of served requests.
    #[inline]
    pub fn take_each<T>(
        &mut self,
        (take, origin): (&Take, Origin),
        mut requests: impl Iterator<Item = T> + Clone,
        now: Now,
        mut deliver: impl FnMut(T, (LeaseId, u32), (u64, u32, &[u8])),
    ) -> u32 {
        let Some((group, most)) = self.ready_for_series(take) else { return 0 };
        let (slot, wanted) = (take.queue.slot() as u32, requests.clone().take(most).count() as u32);
        let budget = Budget {
            messages_max: wanted,
            bytes_max: Size::SeriesBytes.or(SERIES_BYTES_MAX as usize) as u32,
        };
        let only = self.catalog.at_mut(slot).only_run(group, &mut self.segments, budget, now);
        if only.is_none() && !self.select_series(take, group, budget, now) {
            return 0;
        }
        let Self { catalog, segments, leases, wheel, uses, selection, .. } = self;
        let (queue, runs) =
            (catalog.at_mut(slot), only.as_ref().map_or(&selection.pieces[..], slice::from_ref));
        FastPath::TakeSeries.note_in(|| queue.states(segments, runs));
        let lease_ms = if take.lease_ms == 0 { queue.options.lease_ms } else { take.lease_ms };
        let (ends_ns, consumer) = (deadline_ns(now.ns, lease_ms), Consumer::of(origin));
        let (holder, mut count) = (queue.groups.at_mut(group), 0);
        let mut list = holder.leases;
        holder.note_consumer(slot, &mut segments.changes);
        for run in runs {
            let (segment, changes) = (&segments.slots[run.segment], &mut segments.changes);
            let (mut slices, mut records, mut left) = (segment.slices(run), &[][..], *run);
            let (mut counted, mut unrecorded) = (Counted::NONE, *run);
            let mut log =
                |it| changes.record_leased(slot, group as u16, ends_ns, it, &mut unrecorded);
            while left.count > 0 {
                if records.is_empty() {
                    records = slices.next().expect("each message of a run has a record");
                }
                let (record, rest) = records.split_at(record_bytes(records));
                let piece = left.split_front(1, record.len() as u32);
                let mut held = (LeaseId::NONE, 0);
                if !take.acknowledged {
                    let terms = Terms { slot, group, consumer, ends_ns };
                    let (lease, _) = leases.link(terms, &mut list, piece, 1, wheel);
                    counted.add(lease).into_iter().for_each(&mut log);
                    held = (lease, lease_ms);
                }
                deliver(
                    requests.next().expect("they were counted"),
                    held,
                    (piece.sequence, piece.deliveries, record),
                );
                records = rest;
            }
            log(counted);
            count += run.count;
        }
        holder.leases = list;
        holder.counters.takes += u64::from(count);
        let takes = holder.counters.takes;
        if take.acknowledged {
            settle_at_once(queue, group, runs, segments, wheel, now);
        } else {
            holder.leased += u64::from(count);
            leases.count_granted(consumer, count);
        }
        queue.check_some(takes, count);
        uses.note(queue, now.ns);
        count
    }

    /// Selects the messages of a series as those of one take. Returns false if there are none.
    #[inline(never)]
    fn select_series(&mut self, take: &Take, group: usize, budget: Budget, now: Now) -> bool {
        let slot = take.queue.slot() as u32;
        let Self { catalog, segments, selection, .. } = self;
        selection.is_series = true;
        catalog.at_mut(slot).collect(group, segments, budget, now, selection);
        selection.is_series = false;
        if !self.selection.expired.is_empty() {
            self.end_culled(slot, group, now);
        }
        self.screen(GroupSlot { slot, group }, now);
        let Self { catalog, segments, selection: Selection { pieces, .. }, .. } = self;
        pieces.iter().flat_map(|it| segments[it.segment].slices(it)).for_each(prefetch_bytes);
        if !pieces.is_empty() {
            catalog.at_mut(slot).count_selected(segments, group, pieces, take, now);
        }
        !pieces.is_empty()
    }

    /// Returns the index of a take's group, and how many such takes can be served as a series.
    #[inline]
    fn ready_for_series(&self, take: &Take) -> Option<(usize, usize)> {
        let queue = self.catalog.get(take.queue).ok()?;
        let (group, holder) = check(take, queue).ok()?;
        let is_usual = FastPath::TakeSeries.is_on()
            && holder.serves_all()
            && holder.untold_drops == 0
            && !queue.pause.takes
            && !queue.has_key_batches()
            // Such a take frees its key, or its place within a limit, for the next one.
            && !(take.acknowledged && (queue.keys.is_some() || queue.controls_takes()))
            // An urgent message gets its key from a ready one only between two takes.
            && (queue.keys.is_none() || queue.logs.urgent_first().next() == Some(0))
            && queue.logs.live_bytes() <= queue.logs.live() * u64::from(SERIES_RECORD_BYTES_MAX)
            && !self.has_suspects()
            && !self.leases.lack_room()
            && self.check_consumer(take.queue, take.group).is_ok();
        let most = queue.ready_for(group, holder).min(Size::SeriesTakes.or(SERIES_TAKES_MAX) as u64)
            as usize;
        Some((group, most.min(self.leases.room()))).filter(|(_, most)| is_usual && *most > 0)
    }

    /// Acknowledges leases of a queue, as far as they have one message each and belong to the same
    /// group and consumer. Calls `confirm` for their requests, and returns their number.
    #[inline]
    pub fn ack_each<T>(
        &mut self,
        id: QueueId,
        requests: impl Iterator<Item = (T, LeaseId)> + Clone,
        now: Now,
        mut confirm: impl FnMut(T),
    ) -> u32 {
        let Self { catalog, leases, segments, uses, .. } = self;
        let slot = id.slot() as u32;
        let first = requests.clone().next().and_then(|(_, lease)| leases.single(slot, lease));
        let (Ok(queue), Some(first)) = (catalog.get_mut(id), first) else { return 0 };
        let Lease { group, consumer, .. } = leases[first];
        let holder = queue.groups.at_mut(group.into());
        if holder.single_active || !self.steps.has_none_withdrawn() || !FastPath::AckSeries.is_on()
        {
            return 0;
        }
        let (mut count, mut counted) = (0, Counted::NONE);
        let mut log = |leases| segments.changes.record_acknowledged(slot, leases);
        let mut run = Piece { count: 0, bytes: 0, ..leases[first].first };
        let mut later = requests.clone().skip(PREFETCHED_LEASES);
        for (request, lease) in requests {
            let ahead = later.next().and_then(|(_, lease)| leases.ids.slot(lease.0));
            ahead.into_iter().for_each(|slot| prefetch_all(&leases[slot]));
            let is_alike =
                |it: &u32| (leases[*it].group, leases[*it].consumer) == (group, consumer);
            let Some(found) = leases.single(slot, lease).filter(is_alike) else { break };
            if !run.join(&leases[found].first) {
                self.ending.push(std::mem::replace(&mut run, leases[found].first));
            }
            leases.unlink(found, &mut holder.leases);
            counted.add(lease).into_iter().for_each(&mut log);
            confirm(request);
            count += 1;
        }
        log(counted);
        leases.count_ended(consumer, count);
        self.ending.push(run);
        FastPath::AckSeries.note_in(|| queue.states(segments, &self.ending));
        let offers = queue.settle_leased(segments, group.into(), &self.ending, uses, now);
        self.ending.clear();
        if offers {
            self.offer(id, group.into());
        }
        count
    }
}

impl Leases {
    /// Returns the slot of a queue's lease if it has one message, which is neither pushed nor a
    /// suspect.
    #[inline(always)]
    fn single(&self, queue: u32, id: LeaseId) -> Option<u32> {
        self.slot(id).filter(|slot| {
            let lease = &self[*slot];
            (lease.queue, lease.messages, lease.subscription) == (queue, 1, NIL)
                && !lease.first.is_suspect()
        })
    }
}
