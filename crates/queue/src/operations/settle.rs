//! Ends the delivery of leased messages: they are acknowledged here, come back in `returning`, or
//! become dead letters in `dying` and `pending`.

pub(crate) mod dying;
pub(crate) mod failures;
mod lost_steps;
mod pending;
pub(crate) mod returning;

use ringway_protocol::limits::NAME_BYTES_MAX;
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::options::LEASE_MS_MAX;
use ringway_protocol::reply::{RangeVerdict, Settlement, Verdict};
use ringway_protocol::request::{Range, Settle};
use ringway_protocol::{Code, LeaseId, QueueId, Rejection};

use crate::clock::{Now, deadline_ns};
use crate::containers::slab::NIL;
use crate::log::changes::Change;
use crate::log::piece::{Piece, SUSPECT};
use crate::log::segments::Segments;
use crate::state::ending::Ending;
use crate::state::groups::GroupSlot;
use crate::state::leases::{End, Found, Lease, Taker};
use crate::state::queue::Queue;
use crate::state::quota::Uses;
use crate::store::Store;
use crate::trials::FastPath;

const NO_SUCH_LEASE: Rejection =
    Rejection::new(Code::NoSuchLease, "the lease has ended, or never was one of this queue");

/// Ends leased messages: they are acknowledged, returned, released or moved to the dead-letter
/// queue.
///
/// A request that names a whole lease without settled messages takes a fast path. Any other request
/// first marks its ranges in the lease's bits, which yields the verdicts. Then it finds the marked
/// messages in a single pass over the lease's pieces, whatever the order of the ranges.
impl Store {
    /// Acknowledges messages of a lease. Leaves `verdicts` empty if this call settled all named
    /// messages.
    pub fn ack(
        &mut self,
        settle: &Settle<'_>,
        now: Now,
        verdicts: &mut Vec<RangeVerdict>,
    ) -> Result<Settlement, Rejection> {
        verdicts.clear();
        let Self { catalog, leases, segments, uses, .. } = self;
        let queue = catalog.get_mut(settle.queue)?;
        if let Some(slot) = leases.ids.slot(settle.lease.0)
            && let Some(piece) = leases[slot].only_piece(settle)
            && let group = usize::from(leases[slot].group)
            && let holder = queue.groups.at_mut(group)
            && !holder.single_active
            && self.steps.has_none_withdrawn()
            && FastPath::AckPiece.is_on()
        {
            leases.end(slot, &mut holder.leases);
            FastPath::AckPiece.note_in(|| queue.states_of(segments, piece.segment));
            let slot = settle.queue.slot() as u32;
            segments.changes.record(|| Change::Acknowledged { queue: slot, lease: settle.lease });
            if queue.settle_leased(segments, group, &[piece], uses, now) {
                self.offer(settle.queue, group);
            }
            return Ok(Settlement { settled: piece.count, stale: 0, unknown: 0 });
        }
        self.ack_any(settle, now, verdicts)
    }

    /// Acknowledges any part of any lease, without the fast path.
    #[inline(never)]
    fn ack_any(
        &mut self,
        settle: &Settle<'_>,
        now: Now,
        verdicts: &mut Vec<RangeVerdict>,
    ) -> Result<Settlement, Rejection> {
        if let Some(slot) = self.leases.whole(settle)
            && !self.leases[slot].first.is_suspect()
            && self.steps.has_none_withdrawn()
            && FastPath::AckWhole.is_on()
        {
            return Ok(self.ack_whole(settle.queue, slot, now));
        }
        let (settlement, group) = self.settle(settle, now, verdicts, End::Acknowledged)?;
        if let Some(group) = group {
            let queue = self.catalog.at_mut(settle.queue.slot() as u32);
            queue.count_acks(group, settlement.settled, now);
            if settlement.settled > 0 {
                self.uses.note(queue, now.ns);
            }
            if queue.keys.is_some() || queue.control.is_some() {
                self.offer(settle.queue, group);
            }
        }
        Ok(settlement)
    }

    /// Acknowledges all messages of a lease, however scattered they are, as one change.
    fn ack_whole(&mut self, id: QueueId, slot: u32, now: Now) -> Settlement {
        let Lease { id: lease, queue, group, subscription, position, messages, .. } =
            self.leases[slot];
        let (mut pieces, group) = (std::mem::take(&mut self.ending), usize::from(group));
        self.leases[slot].append_pieces(&mut pieces);
        self.segments.changes.record(|| Change::Acknowledged { queue, lease });
        FastPath::AckWhole.note_in(|| self.catalog.at(queue).states(&self.segments, &pieces));
        self.refund(slot, &pieces);
        self.close_lease(slot);
        self.note_settled(subscription, position, now);
        let Self { catalog, segments, uses, .. } = self;
        if catalog.at_mut(queue).settle_leased(segments, group, &pieces, uses, now) {
            self.offer(id, group);
        }
        pieces.clear();
        self.ending = pieces;
        Settlement { settled: messages, stale: 0, unknown: 0 }
    }

    /// Rejects messages of a lease. They become ready again after the requested delay or the
    /// queue's back-off, or they become dead letters. Leaves `verdicts` empty if this call settled
    /// all named messages.
    pub fn nack(
        &mut self,
        settle: &Settle<'_>,
        now: Now,
        verdicts: &mut Vec<RangeVerdict>,
    ) -> Result<Settlement, Rejection> {
        self.end_unacknowledged(settle, End::Nacked(settle.delay_ms, now), now, verdicts)
    }

    /// Ends messages of a lease that their consumer does not acknowledge.
    #[inline]
    pub(crate) fn end_unacknowledged(
        &mut self,
        settle: &Settle<'_>,
        end: End,
        now: Now,
        verdicts: &mut Vec<RangeVerdict>,
    ) -> Result<Settlement, Rejection> {
        let (settlement, group) = self.settle(settle, now, verdicts, end)?;
        let queue = self.catalog.get_mut(settle.queue)?;
        if let Some(group) = group {
            if !matches!(end, End::Undelivered(_) | End::Postponed(..)) {
                queue.groups.at_mut(group).counters.nacks += u64::from(settlement.settled);
            }
            queue.check();
            self.stir(settle.queue, now.ns);
            self.offer(settle.queue, group);
        }
        Ok(settlement)
    }

    /// Reverts a delivery that never reached the consumer: its messages become ready again, before
    /// new ones, and the delivery does not count. Does nothing if the lease has ended.
    pub fn release(&mut self, queue: QueueId, lease: LeaseId, now: Now) {
        if let Found::Live(lease) = self.leases.find(queue.slot() as u32, lease)
            && self.catalog.get(queue).is_ok()
        {
            let group = usize::from(self.leases[lease].group);
            self.end_lease(lease, End::Undelivered(now));
            self.offer(queue, group);
        }
    }

    /// Settles messages of a lease as specified by `end`. Also returns the index of the lease's
    /// group, or `None` if there is no such lease.
    #[inline]
    pub(crate) fn settle(
        &mut self,
        settle: &Settle<'_>,
        now: Now,
        verdicts: &mut Vec<RangeVerdict>,
        end: End,
    ) -> Result<(Settlement, Option<usize>), Rejection> {
        verdicts.clear();
        self.catalog.get(settle.queue)?;
        let slot = match self.leases.find(settle.queue.slot() as u32, settle.lease) {
            Found::Live(slot) => slot,
            Found::Stale => return Ok((refuse_all(settle, verdicts, Verdict::Stale), None)),
            Found::Unknown => {
                return Ok((refuse_all(settle, verdicts, Verdict::Unknown), None));
            }
        };
        let Lease { subscription, position, group, messages, .. } = self.leases[slot];
        let settlement = if self.leases.whole(settle).is_some() {
            self.end_lease(slot, end);
            self.note_settled(subscription, position, now);
            Settlement { settled: messages, stale: 0, unknown: 0 }
        } else {
            let settlement = self.settle_ranges(slot, settle, verdicts, end);
            if let Some((first, _)) = self.claimed.first() {
                self.note_settled(subscription, position + u64::from(*first), now);
            }
            settlement
        };
        Ok((settlement, Some(group.into())))
    }

    /// Settles some messages of a lease, and ends the lease if no unsettled message is left.
    fn settle_ranges(
        &mut self,
        slot: u32,
        settle: &Settle<'_>,
        verdicts: &mut Vec<RangeVerdict>,
        end: End,
    ) -> Settlement {
        let mut settlement = Settlement::default();
        let lease = &mut self.leases[slot];
        let of_queue = lease.queue;
        self.claimed.clear();
        for range in settle.ranges.iter() {
            let known = range.count.min(lease.messages.saturating_sub(range.first));
            if known > 0 {
                lease.claim(range.first, known, |first, count, was_settled| {
                    let verdict = if was_settled { Verdict::Stale } else { Verdict::Settled };
                    verdicts.push(RangeVerdict { first, count, verdict });
                    if was_settled {
                        settlement.stale = settlement.stale.saturating_add(count);
                    } else {
                        settlement.settled += count;
                        self.claimed.push((first, count));
                        let change =
                            Change::Released { queue: of_queue, lease: settle.lease, first, count };
                        self.segments.changes.record(|| change);
                    }
                });
            }
            if known < range.count {
                let (first, count) = (range.first + known, range.count - known);
                verdicts.push(RangeVerdict { first, count, verdict: Verdict::Unknown });
                settlement.unknown = settlement.unknown.saturating_add(count);
            }
        }
        if settlement.stale == 0 && settlement.unknown == 0 {
            verdicts.clear();
        }
        self.claimed.sort_unstable();
        let mut ending = std::mem::take(&mut self.ending);
        let Self { leases, segments, claimed, cuts, .. } = self;
        leases[slot].pieces_at_cuts(segments, claimed, cuts, &mut ending);
        self.refund(slot, &ending);
        let lease = &self.leases[slot];
        let (holder, over) = (lease.holder(), lease.unsettled == 0);
        if over {
            self.close_lease(slot);
        }
        for piece in ending.drain(..) {
            self.end_piece(holder, piece, end);
        }
        self.ending = ending;
        settlement
    }

    /// Ends a lease, and its unsettled messages as specified by `end`.
    pub(crate) fn end_lease(&mut self, slot: u32, end: End) {
        self.end_first(slot, self.leases[slot].messages, end);
    }

    /// Ends the unsettled messages among the first `count` messages of a lease. Also ends the lease
    /// if no unsettled message is left.
    fn end_first(&mut self, slot: u32, count: u32, end: End) {
        let lease = &mut self.leases[slot];
        let holder = lease.holder();
        let mut ending = std::mem::take(&mut self.ending);
        let change = Change::Released { queue: lease.queue, lease: lease.id, first: 0, count };
        self.segments.changes.record(|| change);
        if lease.unsettled == lease.messages && count == lease.messages {
            lease.append_pieces(&mut ending);
        } else {
            self.claimed.clear();
            lease.claim(0, count, |first, count, was_settled| {
                if !was_settled {
                    self.claimed.push((first, count));
                }
            });
            self.leases[slot].pieces_of(&self.segments, &self.claimed, &mut ending);
        }
        self.refund(slot, &ending);
        let Lease { taker, subscription, messages, .. } = self.leases[slot];
        let (is_of_pool, of) = (taker == Taker::Pool, self.subscriptions.slots.get(subscription));
        let may_have_crashed =
            matches!(end, End::Lost(_)) && of.is_some_and(|it| it.shares_process);
        if count == self.leases[slot].messages || self.leases[slot].unsettled == 0 {
            self.close_lease(slot);
        }
        for piece in ending.drain(..) {
            match end {
                End::Lost(now) | End::GivenBack(now) if is_of_pool => {
                    self.end_for_pool(slot, holder, piece, may_have_crashed, messages == 1, now);
                }
                _ => self.end_piece(holder, piece, end),
            }
        }
        self.ending = ending;
    }

    pub(crate) fn close_lease(&mut self, slot: u32) {
        self.detach(slot);
        if !self.leases.consumers.hold_no_suspect() {
            self.end_suspect(slot);
        }
        let lease = &self.leases[slot];
        let (queue, group) = (lease.queue, usize::from(lease.group));
        let holder = self.catalog.at_mut(queue).groups.at_mut(group);
        self.leases.end(slot, &mut holder.leases);
        if holder.single_active && holder.leases == NIL {
            self.leave_activity(queue, group);
        }
    }

    /// Ends messages of a group that have just left their lease. Does nothing if the queue is
    /// deleted, since its messages are gone already.
    pub(crate) fn end_piece(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        piece: Piece,
        end: End,
    ) {
        let holder = GroupSlot { slot, group };
        let Some(queue) = self.catalog.find_mut(slot) else { return };
        let owner = queue.groups.at_mut(group);
        owner.leased -= u64::from(piece.count);
        if piece.is_suspect() {
            let passed = &mut owner.waits.suspects_passed;
            match end {
                End::Acknowledged => *passed = passed.saturating_add(piece.count),
                End::Lost(_) => *passed = 0,
                _ => {}
            }
        }
        if !matches!(end, End::Acknowledged) && self.sessions.has_homes() {
            self.interrupt_sessions(holder, piece, !matches!(end, End::Undelivered(_)));
        }
        self.on_unleased(holder, piece, end);
    }

    /// Ends messages that no longer count as leased, and that may return to their group.
    #[inline]
    pub(crate) fn end_as_asked(&mut self, holder: GroupSlot, mut piece: Piece, end: End) {
        match end {
            End::Acknowledged => self.end(holder, &piece, true, Ending::Done),
            End::Deleted(ending) => self.end(holder, &piece, true, ending),
            End::GivenBack(now) => self.come_back(holder, piece, None, 0, now),
            End::Lost(now) => {
                if !self.catalog.at(holder.slot).retries_by_timeout() {
                    piece.losses += u32::from(!piece.is_suspect());
                }
                self.come_back(holder, piece, None, 0, now);
            }
            End::Nacked(delay_ms, now) => self.come_back(holder, piece, Some(delay_ms), 0, now),
            End::Abandoned(attempts_max, now) => {
                // The pauses differ, which parts a job that ends its pool from the other jobs.
                let pause_ms =
                    (piece.deliveries > 1).then(|| self.pause_ms(holder.slot, piece.deliveries));
                self.come_back(holder, piece, pause_ms, attempts_max, now);
            }
            End::Retried(delay_ms, now) => self.return_after(holder, piece, delay_ms, now),
            End::Postponed(delay_ms, now) => {
                piece.deliveries -= 1;
                self.return_after(holder, piece, delay_ms, now);
            }
            End::Dead(reason, now) => self.dead_letter(holder, piece, reason, true, now),
            End::Undelivered(now) => {
                piece.deliveries -= 1;
                self.make_ready(holder, piece, now);
            }
        }
    }

    /// Ends messages of a group that are neither leased nor ready, and records that. `claimed`
    /// tells whether they keep their keys busy.
    pub(crate) fn end(&mut self, holder: GroupSlot, piece: &Piece, claimed: bool, ending: Ending) {
        let queue = self.catalog.at_mut(holder.slot);
        queue.end_and_record(&mut self.segments, holder.group, piece, claimed, ending);
    }

    /// Makes a lease end `lease_ms` milliseconds from now, or after the queue's default duration if
    /// `lease_ms` is 0. Returns the duration in milliseconds and the number of unsettled messages.
    pub fn extend(
        &mut self,
        queue: QueueId,
        lease: LeaseId,
        lease_ms: u32,
        now: Now,
    ) -> Result<(u32, u32), Rejection> {
        let options = &self.catalog.get(queue)?.options;
        if lease_ms > LEASE_MS_MAX {
            let sentence = "a lease lasts at most 43,200,000 ms (12 hours)";
            return Err(Rejection::new(Code::InvalidOption, sentence));
        }
        let lease_ms = if lease_ms == 0 { options.lease_ms } else { lease_ms };
        let Found::Live(slot) = self.leases.find(queue.slot() as u32, lease) else {
            return Err(NO_SUCH_LEASE);
        };
        let ends_ns = deadline_ns(now.ns, lease_ms);
        self.leases.end_at(slot, ends_ns, &mut self.wheel);
        let queue = queue.slot() as u32;
        self.segments.changes.record(|| Change::Extended { queue, lease, ends_ns });
        self.note_extension(slot, now);
        Ok((lease_ms, self.leases[slot].unsettled))
    }
}

impl Lease {
    /// Returns the messages if `settle` names all of them and none is settled yet, as most
    /// acknowledgements do. They must be a single piece without suspects, and belong to no
    /// subscription.
    #[inline(always)]
    pub fn only_piece(&self, settle: &Settle<'_>) -> Option<Piece> {
        let Piece { count, losses, .. } = self.first;
        let mut ranges = settle.ranges.iter();
        let is_whole = ranges.len() == 1
            && ranges.next() == Some(Range { first: 0, count })
            && count == self.messages
            && count == self.unsettled
            && self.id == settle.lease
            && self.queue == settle.queue.slot() as u32;
        (is_whole && self.subscription == NIL && losses < SUSPECT).then_some(self.first)
    }
}

impl Queue {
    /// Ends messages whose lease was acknowledged. Returns true if others may be delivered now.
    #[inline(always)]
    pub fn settle_leased(
        &mut self,
        segments: &mut Segments,
        group: usize,
        pieces: &[Piece],
        uses: &mut Uses,
        now: Now,
    ) -> bool {
        let has_limits = self.has_limits();
        if has_limits {
            pieces.iter().for_each(|piece| self.discharge(segments, group, piece));
        }
        match pieces {
            [only] if self.keys.is_none() || only.count == 1 => {
                self.settle(segments, group, only, true);
            }
            _ => self.settle_all(segments, group, pieces),
        }
        let count = pieces.iter().map(|piece| piece.count).sum::<u32>();
        self.groups.at_mut(group).leased -= u64::from(count);
        self.count_acks(group, count, now);
        uses.note(self, now.ns);
        has_limits || self.keys.is_some()
    }

    /// Counts messages that a group has acknowledged.
    #[inline(always)]
    pub fn count_acks(&mut self, group: usize, settled: u32, now: Now) {
        let acks = &mut self.groups.at_mut(group).counters.acks;
        *acks += u64::from(settled);
        let all = *acks;
        self.acks.add(now.ns, settled);
        self.check_some(all, settled);
    }

    /// Returns true if the queue's messages can become dead letters. A dead-letter queue has no
    /// dead-letter queue of its own, and neither has a queue whose name is too long.
    pub fn has_dead_letters(&self) -> bool {
        let bytes = self.name.as_str().len() + DEAD_LETTER_SUFFIX.len();
        !self.name.is_dead_letter() && bytes <= NAME_BYTES_MAX
    }
}

/// Gives all named messages the same verdict, because there is no lease to settle them in.
fn refuse_all(
    settle: &Settle<'_>,
    verdicts: &mut Vec<RangeVerdict>,
    verdict: Verdict,
) -> Settlement {
    let mut count = 0_u32;
    for range in settle.ranges.iter() {
        count = count.saturating_add(range.count);
        verdicts.push(RangeVerdict { first: range.first, count: range.count, verdict });
    }
    match verdict {
        Verdict::Stale => Settlement { stale: count, ..Settlement::default() },
        _ => Settlement { unknown: count, ..Settlement::default() },
    }
}
