//! Takes and acknowledges a series of messages that have a lease each.
//!
//! Only the leases are handled one by one. The cursor, the segment and the counters change once for
//! the whole series. The result is that of single calls of [`Store::take_for`] and [`Store::ack`].

use ringway_memory::prefetch_all;
use ringway_protocol::request::Take;
use ringway_protocol::{LeaseId, QueueId};

use super::take::{check, settle_at_once};
use crate::clock::{Now, deadline_ns};
use crate::containers::slab::NIL;
use crate::limits::{SERIES_BYTES_MAX, SERIES_RECORD_BYTES_MAX};
use crate::log::changes::series::Counted;
use crate::log::piece::{Budget, Piece};
use crate::origin::Origin;
use crate::state::leases::{Consumer, Lease, Leases, Terms};
use crate::store::Store;

/// How far ahead a series of acknowledgements fetches its leases, which have left the cache.
const PREFETCHED_LEASES: usize = 4;

impl Store {
    /// Takes one new message for each of the `requests`, as far as that needs no further decision.
    /// `deliver` gets the request, the lease with its milliseconds, and the sequence with the
    /// record. Returns the number of served requests.
    #[inline]
    pub fn take_each<T>(
        &mut self,
        (take, origin): (&Take, Origin),
        mut requests: impl Iterator<Item = T> + Clone,
        now: Now,
        mut deliver: impl FnMut(T, (LeaseId, u32), (u64, &[u8])),
    ) -> u32 {
        let Some((group, most)) = self.ready_for_series(take) else { return 0 };
        let Self { catalog, segments, leases, wheel, uses, .. } = self;
        let (slot, wanted) = (take.queue.slot() as u32, requests.clone().take(most).count() as u32);
        let queue = catalog.at_mut(slot);
        let Some(run) = queue.only_run(
            group,
            segments,
            Budget { messages_max: wanted, bytes_max: SERIES_BYTES_MAX },
            now,
        ) else {
            return 0;
        };
        let lease_ms = if take.lease_ms == 0 { queue.options.lease_ms } else { take.lease_ms };
        let (ends_ns, consumer) = (deadline_ns(now.ns, lease_ms), Consumer::of(origin));
        let (holder, segment) = (queue.groups.at_mut(group), &segments.slots[run.segment]);
        let (mut records, changes) =
            (segment.records(run.offset, run.bytes), &mut segments.changes);
        let (mut counted, mut unrecorded, mut list) = (Counted::NONE, run, holder.leases);
        let mut log = |it| changes.record_leased(slot, group as u16, ends_ns, it, &mut unrecorded);
        segment.for_each_message(run, |piece| {
            let mut held = (LeaseId::NONE, 0);
            if !take.acknowledged {
                let terms = Terms { slot, group, consumer, ends_ns };
                let (lease, _) = leases.link(terms, &mut list, piece, 1, wheel);
                counted.add(lease).into_iter().for_each(&mut log);
                held = (lease, lease_ms);
            }
            let record = records.split_off(..piece.bytes as usize).expect("it is in the run");
            deliver(requests.next().expect("they were counted"), held, (piece.sequence, record));
        });
        log(counted);
        holder.leases = list;
        holder.counters.takes += u64::from(run.count);
        let takes = holder.counters.takes;
        if take.acknowledged {
            settle_at_once(queue, group, &[run], segments, wheel, now);
        } else {
            holder.leased += u64::from(run.count);
            leases.count_granted(consumer, run.count);
        }
        queue.check_some(takes, run.count);
        uses.note(queue, now.ns);
        run.count
    }

    /// Returns the index of a take's group, and how many such takes can be served as a series.
    fn ready_for_series(&self, take: &Take) -> Option<(usize, usize)> {
        let queue = self.catalog.get(take.queue).ok()?;
        let (group, holder) = check(take, queue).ok()?;
        let is_plain = queue.is_taken_in_order()
            && holder.serves_all()
            && holder.untold_drops == 0
            && !queue.pause.takes
            && !self.has_suspects()
            && self.check_consumer(take.queue, take.group).is_ok();
        let (messages, bytes) =
            queue.logs.first.next_run(&self.segments, group).filter(|_| is_plain)?;
        let mean_bytes = bytes.checked_div(messages).filter(|it| *it <= SERIES_RECORD_BYTES_MAX)?;
        let most = self.leases.room().min(messages.min(SERIES_BYTES_MAX / mean_bytes) as usize);
        Some((group, most))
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
        if holder.single_active || queue.control.is_some() {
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
        holder.leased -= u64::from(count);
        for piece in self.ending.drain(..).chain([run]) {
            queue.settle(segments, group.into(), &piece, true);
        }
        queue.count_acks(group.into(), count, now);
        uses.note(queue, now.ns);
        if queue.keys.is_some() {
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
