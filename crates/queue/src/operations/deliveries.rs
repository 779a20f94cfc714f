//! Acts on single messages of deliveries, also after their lease has ended.
//!
//! A message whose time differs from that of its delivery moves to a lease of its own. A consumer
//! of SQS still names the first lease, so its message is found by the sequence.

use std::collections::BTreeMap;

use ringway_protocol::options::LEASE_MS_MAX;
use ringway_protocol::{Code, GroupId, LeaseId, QueueId, Rejection};
use ringway_requests::definition::FIFO_SUFFIX;
use ringway_requests::queues::{Delivered, Found, OwnLease, Step};

use crate::clock::{Now, deadline_ns};
use crate::containers::slab::NIL;
use crate::log::changes::{Change, List};
use crate::log::logs::{SCHEDULED, priority_of};
use crate::log::piece::{Piece, short_ms};
use crate::state::groups::GroupSlot;
use crate::state::leases::{Consumer, End, Lease, Taker, Terms};
use crate::store::Store;

/// A message that was taken again is looked for in so many of the newest leases.
const SEARCHED_LEASES_MAX: usize = 4_096;
/// So many entries of ended leases never cause the table of own leases to be cleaned.
const ENDED_MIN: usize = 64;

const NOT_LEASED: Rejection =
    Rejection::new(Code::NoSuchLease, "the lease has ended, or has no such unsettled message");
const PUSHED: Rejection = Rejection::new(
    Code::Unsupported,
    "the lease of a subscription is extended only as a whole: take the messages instead",
);
const NO_LEASE: Rejection =
    Rejection::new(Code::ResourceExhausted, "the shard has as many leases as it may have");

/// A message of a lease, and its index there.
type Leased = (LeaseId, u32);

impl Lease {
    /// Finds an unsettled message. The messages of subscriptions belong to their subscribers.
    fn place_of(&self, sequence: u64) -> Option<Leased> {
        let mut before = 0;
        let piece = self.pieces().find(|piece| {
            before += piece.count;
            (piece.sequence..piece.end()).contains(&sequence)
        })?;
        let index = before - (piece.end() - sequence) as u32;
        (self.subscription == NIL && !self.is_settled(index)).then_some((self.id, index))
    }
}

impl Store {
    /// Carries out a step. For [`Step::Ack`], it only returns the lease and the index that the
    /// caller has to acknowledge.
    pub fn step_delivered(
        &mut self,
        id: QueueId,
        wanted: &Delivered,
        now: Now,
    ) -> Result<(Found, Option<Leased>), Rejection> {
        let (queue, slot, sequence) = (self.catalog.get(id)?, id.slot() as u32, wanted.sequence);
        let holder = GroupSlot { slot, group: queue.groups.find(GroupId::DEFAULT)?.0 };
        let priority = Some(priority_of(sequence)).filter(|priority| *priority < SCHEDULED);
        let log = priority.and_then(|it| queue.logs.get(it));
        if log.is_none_or(|log| sequence >= log.next_sequence())
            || queue.message(&self.segments, sequence).is_none()
        {
            return Ok((Found::Gone, None));
        }
        let is_fifo = queue.name.as_str().ends_with(FIFO_SUFFIX);
        let mut leased = self.find_leased(holder, wanted);
        if leased.is_none() && wanted.step != Step::Show {
            leased = self.lease_overdue(holder, wanted, now)?;
        }
        // In a FIFO queue, a handle ends with its lease.
        let may_be_late = wanted.only_delivery.is_none() || !is_fifo;
        if leased.is_none() && may_be_late && wanted.step != Step::Show {
            leased = self.lease_after_expiry(holder, wanted, now)?;
        }
        let Some((lease, index)) = leased else { return Ok((Found::Late, None)) };
        let held = self.leases.slot(lease).expect("it was found");
        let one = self.leased_one(held, index);
        if wanted.only_delivery.is_some_and(|delivery| delivery != one.deliveries) {
            return Ok((Found::Late, None));
        }
        let age_ms = now.ms().saturating_sub(self.segments[one.segment].put_at_ms(sequence));
        let done = Found::Done {
            put_ms: now.wall_ms.saturating_sub(age_ms),
            first_ms: now.wall_ms.saturating_sub(short_ms(now).wrapping_sub(one.first_ms).into()),
        };
        if let Step::Extend(lease_ms) = wanted.step {
            self.extend_found(id, held, index, one, lease_ms, now)?;
        }
        Ok((done, leased.filter(|_| wanted.step == Step::Ack)))
    }

    /// Gives one message of a lease its own lease, which lasts `lease_ms` or the queue's time.
    pub fn extend_one(
        &mut self,
        id: QueueId,
        (lease, index): Leased,
        lease_ms: u32,
        now: Now,
    ) -> Result<OwnLease, Rejection> {
        self.catalog.get(id)?;
        let has_it = |it: &Lease| {
            it.queue == id.slot() as u32 && index < it.messages && !it.is_settled(index)
        };
        let mut held =
            self.leases.slot(lease).filter(|it| has_it(&self.leases[*it])).ok_or(NOT_LEASED)?;
        if self.leases[held].subscription != NIL {
            return Err(PUSHED);
        }
        // A time that will be refused must leave the lease whole.
        if self.leases[held].messages > 1 && lease_ms <= LEASE_MS_MAX {
            held = self.split_lease(held, index, self.leased_one(held, index), now)?;
        }
        let lease = self.leases[held].id;
        Ok(OwnLease { lease: lease.0, lease_ms: self.extend(id, lease, lease_ms, now)?.0 })
    }

    fn leased_one(&self, held: u32, index: u32) -> Piece {
        let mut pieces = Vec::new();
        self.leases[held].pieces_of(&self.segments, &[(index, 1)], &mut pieces);
        pieces[0]
    }

    /// Moves a message of a lease to a new one, and returns the slot of that.
    fn split_lease(
        &mut self,
        held: u32,
        first: u32,
        one: Piece,
        now: Now,
    ) -> Result<u32, Rejection> {
        self.check_lease_room()?;
        let Lease { id: lease, queue, group, consumer, taker, .. } = self.leases[held];
        self.leases[held].claim(first, 1, |_, _, _| ());
        self.segments.changes.record(|| Change::Released { queue, lease, first, count: 1 });
        let own =
            self.lease_alone(GroupSlot { slot: queue, group: group.into() }, consumer, one, now);
        if taker == Taker::Receiver {
            self.give_to_receiver(own, 0);
        }
        if self.leases[held].unsettled == 0 {
            self.close_lease(held);
        }
        Ok(own)
    }

    fn extend_found(
        &mut self,
        id: QueueId,
        mut held: u32,
        index: u32,
        one: Piece,
        lease_ms: u32,
        now: Now,
    ) -> Result<(), Rejection> {
        let Lease { queue, group, unsettled, .. } = self.leases[held];
        if unsettled > 1 {
            held = self.split_lease(held, index, one, now)?;
            self.note_own_lease(held);
        }
        if lease_ms > 0 {
            return self.extend(id, self.leases[held].id, lease_ms, now).map(drop);
        }
        self.end_lease(held, End::GivenBack(now));
        let queue = self.catalog.at_mut(queue);
        queue.groups.at_mut(group.into()).counters.nacks += 1;
        queue.check();
        self.stir(id, now.ns);
        self.offer(id, group.into());
        Ok(())
    }

    /// Finds a message in the lease of its delivery, or in its own one.
    fn find_leased(&mut self, holder: GroupSlot, wanted: &Delivered) -> Option<Leased> {
        let GroupSlot { slot, group } = holder;
        let within = |store: &Self, lease| {
            let lease = &store.leases[store.leases.slot(lease)?];
            let is_of_group = lease.queue == slot && usize::from(lease.group) == group;
            lease.place_of(wanted.sequence).filter(|_| is_of_group)
        };
        within(self, LeaseId(wanted.lease)).or_else(|| {
            let own = *self.own_leases(holder).get(&wanted.sequence)?;
            within(self, own)
        })
    }

    /// Leases a message again whose last delivery is overdue.
    fn lease_overdue(
        &mut self,
        holder @ GroupSlot { slot, group }: GroupSlot,
        wanted: &Delivered,
        now: Now,
    ) -> Result<Option<Leased>, Rejection> {
        self.check_lease_room()?;
        let queue = self.catalog.at_mut(slot);
        let is_last = wanted.only_delivery.is_none_or(|it| it >= queue.options.deliveries_max);
        let delayed = queue.groups.at_mut(group).delayed.as_mut().filter(|_| is_last);
        let one = delayed.and_then(|it| it.remove_overdue(&self.segments, wanted.sequence));
        Ok(one.map(|one| {
            let held = self.lease_returned(holder, one, now);
            self.give_to_receiver(held, 0);
            (self.leases[held].id, 0)
        }))
    }

    /// Creates a lease for a message that has just left the waiting ones, and returns its slot.
    fn lease_returned(&mut self, holder: GroupSlot, one: Piece, now: Now) -> u32 {
        let GroupSlot { slot, group } = holder;
        let queue = self.catalog.at_mut(slot);
        queue.groups.at_mut(group).leased += 1;
        queue.charge(&mut self.segments, group, &[one], true, now);
        let held = self.lease_alone(holder, Consumer::NONE, one, now);
        self.note_own_lease(held);
        held
    }

    /// Leases a message that has returned, without counting a delivery, or finds it in the lease of
    /// a later delivery.
    fn lease_after_expiry(
        &mut self,
        holder @ GroupSlot { slot, group }: GroupSlot,
        &Delivered { sequence, only_delivery, .. }: &Delivered,
        now: Now,
    ) -> Result<Option<Leased>, Rejection> {
        self.check_lease_room()?;
        let queue = self.catalog.at_mut(slot);
        let cursor = queue.logs.of_mut(sequence).cursors.at_mut(group);
        let was_delivered =
            cursor.returned_from(&self.segments, sequence).next().is_some_and(|it| {
                it.deliveries > 0 && only_delivery.is_none_or(|own| own == it.deliveries)
            });
        if was_delivered && let Some(one) = cursor.remove_returned(&self.segments, sequence) {
            let held = self.lease_returned(holder, one, now);
            return Ok(Some((self.leases[held].id, 0)));
        }
        let leases = self.leases.of_group(queue.groups.at(group).leases);
        Ok(leases.take(SEARCHED_LEASES_MAX).find_map(|lease| lease.place_of(sequence)))
    }

    fn check_lease_room(&self) -> Result<(), Rejection> {
        if self.leases.is_full() { Err(NO_LEASE) } else { Ok(()) }
    }

    /// Creates a lease for a message that counts as leased already, and returns its slot.
    fn lease_alone(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        consumer: Consumer,
        one: Piece,
        now: Now,
    ) -> u32 {
        let (queue, pieces) = (self.catalog.at_mut(slot), [Piece { losses: 0, ..one }]);
        let ends_ns = deadline_ns(now.ns, queue.options.lease_ms);
        let terms = Terms { slot, group, consumer, ends_ns };
        let list = &mut queue.groups.at_mut(group).leases;
        let (lease, held) = self.leases.grant(terms, list, &pieces, 1, &mut self.wheel);
        let (group, messages) = (group as u16, List::Values(&pieces));
        self.segments.changes.record(|| Change::Leased {
            queue: slot,
            group,
            lease,
            ends_ns,
            messages,
        });
        held
    }

    fn note_own_lease(&mut self, held: u32) {
        let Lease { id, queue, group, first, .. } = self.leases[held];
        self.own_leases(GroupSlot { slot: queue, group: group.into() }).insert(first.sequence, id);
    }

    /// Returns the table of own leases. Builds it from the leases of the group if it is missing, or
    /// if most of its entries have ended.
    fn own_leases(&mut self, GroupSlot { slot, group }: GroupSlot) -> &mut BTreeMap<u64, LeaseId> {
        let queue = self.catalog.at_mut(slot);
        let (first, leased) = (queue.groups.at(group).leases, queue.groups.at(group).leased);
        let table = &mut queue.featured().own_leases;
        table.take_if(|table| table.len() > 2 * leased as usize + ENDED_MIN);
        table.get_or_insert_with(|| {
            let alone = self.leases.of_group(first).filter(|lease| lease.messages == 1);
            alone.map(|lease| (lease.first.sequence, lease.id)).collect()
        })
    }
}
