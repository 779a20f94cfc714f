//! Ends the delivery of leased messages: they are acknowledged, delivered again at once or after a
//! delay, or become dead letters.

use std::collections::BTreeMap;

use ringway_protocol::limits::NAME_BYTES_MAX;
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::options::LEASE_MS_MAX;
use ringway_protocol::reply::{RangeVerdict, Settlement, Verdict};
use ringway_protocol::request::{BACK_OFF, DEAD_LETTER, Failed, Finish, Put, Range, Settle};
use ringway_protocol::{
    Code, FullPolicy, LeaseId, QueueId, QueueOptions, Record, Records, Rejection,
};

use super::caller::{Caller, Posting};
use super::catalog::Queue;
use super::changes::Change;
use super::dead_letter::DeadLetter;
use super::lease::{Consumer, Delayed, DelayedPiece, Found, Late, Lease};
use super::log::piece::{Piece, SUSPECT};
use super::log::segments::Segments;
use super::put::FULL;
use super::slab::NIL;
use super::take::deadline_ns;
use super::{Store, Stored, Timer, arm_earlier};
use crate::world::Now;

pub use super::dead_letter::QUEUE_HEADER;
pub(super) use super::dead_letter::{
    DEAD_LETTER_HEADERS, GROUP_HEADER, LastError, Reason, shortened,
};

const NO_SUCH_LEASE: Rejection =
    Rejection::new(Code::NoSuchLease, "the lease has ended, or never was one of this queue");
/// The first and the longest pause after a failure, if the queue has no back-off. With 16
/// deliveries, a job survives an outage of five minutes.
const PAUSE_MS: u32 = 1_000;
const PAUSE_MS_MAX: u32 = 30_000;
/// Minimum milliseconds until the next attempt for a message whose dead letter was refused.
const REFUSED_MS: u32 = 1_000;
/// Milliseconds until the next attempt to make dead letters that exceeded the limit of one turn:
/// one tick of the timing wheel.
const PUT_OFF_MS: u32 = 1;
/// Milliseconds until the next attempt to make a dead letter whose record is being loaded.
pub(super) const LOADED_MS: u32 = 10;

/// Nanoseconds between two reports of late consumers in the log.
const LATE_NS: u64 = 500_000_000;
/// Maximum number of messages with their own times to live in one entry of delayed messages. When
/// one of them expires, all of them are checked.
const TOGETHER_MAX: u32 = 64;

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
            && queue.control.is_none()
        {
            leases.end(slot, &mut holder.leases);
            holder.leased -= u64::from(piece.count);
            holder.counters.acks += u64::from(piece.count);
            let (all, slot) = (holder.counters.acks, settle.queue.slot() as u32);
            segments.changes.record(|| Change::Acknowledged { queue: slot, lease: settle.lease });
            queue.settle(segments, group, &piece, true);
            queue.acks.add(now.ns, piece.count);
            queue.check_some(all, piece.count);
            uses.note(queue, now.ns);
            if queue.keys.is_some() {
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
            && let Lease { subscription, position, first, messages, .. } = self.leases[slot]
            && subscription != NIL
            && first.count == messages
        {
            // Without its subscription, the lease is like that of a take.
            self.refund(slot, &[first]);
            self.detach(slot);
            self.note_settled(subscription, position, now);
            return self.ack(settle, now, verdicts);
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
    fn end_unacknowledged(
        &mut self,
        settle: &Settle<'_>,
        end: End,
        now: Now,
        verdicts: &mut Vec<RangeVerdict>,
    ) -> Result<Settlement, Rejection> {
        let (settlement, group) = self.settle(settle, now, verdicts, end)?;
        let queue = self.catalog.get_mut(settle.queue)?;
        if let Some(group) = group {
            if !matches!(end, End::Undelivered(_)) {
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
    fn settle(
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
        find(&self.leases[slot], &self.segments, &self.claimed, &mut ending);
        self.refund(slot, &ending);
        let lease = &self.leases[slot];
        let (holder, over) = ((lease.queue, usize::from(lease.group)), lease.unsettled == 0);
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
    pub(super) fn end_lease(&mut self, slot: u32, end: End) {
        self.end_first(slot, self.leases[slot].messages, end);
    }

    /// Ends the unsettled messages among the first `count` messages of a lease. Also ends the lease
    /// if no unsettled message is left.
    fn end_first(&mut self, slot: u32, count: u32, end: End) {
        let lease = &mut self.leases[slot];
        let holder = (lease.queue, usize::from(lease.group));
        let mut ending = std::mem::take(&mut self.ending);
        let change = Change::Released { queue: lease.queue, lease: lease.id, first: 0, count };
        self.segments.changes.record(|| change);
        if lease.unsettled == lease.messages && count == lease.messages {
            ending.extend(lease.pieces());
        } else {
            self.claimed.clear();
            lease.claim(0, count, |first, count, was_settled| {
                if !was_settled {
                    self.claimed.push((first, count));
                }
            });
            find(&self.leases[slot], &self.segments, &self.claimed, &mut ending);
        }
        self.refund(slot, &ending);
        if count == self.leases[slot].messages || self.leases[slot].unsettled == 0 {
            self.close_lease(slot);
        }
        for piece in ending.drain(..) {
            self.end_piece(holder, piece, end);
        }
        self.ending = ending;
    }

    fn close_lease(&mut self, slot: u32) {
        self.detach(slot);
        if self.leases[slot].first.is_suspect() {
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
    fn end_piece(&mut self, (slot, group): (u32, usize), piece: Piece, end: End) {
        let holder = (slot, group);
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
        match queue.control {
            None => self.end_unleased(holder, piece, end),
            Some(_) => self.end_controlled(holder, piece, end),
        }
    }

    /// Ends messages of a group that no longer count as leased.
    #[inline]
    pub(super) fn end_unleased(&mut self, holder: (u32, usize), mut piece: Piece, end: End) {
        match end {
            End::Acknowledged | End::Deleted => self.finish(holder, &piece, true),
            End::GivenBack(now) => self.come_back(holder, piece, None, now),
            End::Lost(now) => {
                if !self.catalog.at(holder.0).retries_by_timeout() {
                    piece.losses = piece.losses.saturating_add(1).min(SUSPECT);
                }
                self.come_back(holder, piece, None, now);
            }
            End::Nacked(delay_ms, now) => self.come_back(holder, piece, Some(delay_ms), now),
            End::Dead(reason, now) => self.dead_letter(holder, piece, (reason, true), now),
            End::Undelivered(now) => {
                piece.deliveries -= 1;
                self.make_ready(holder, piece, now);
            }
        }
    }

    /// Records that a group is done with messages that are neither leased nor ready. `claimed`
    /// tells whether they keep their keys busy.
    pub(super) fn finish(&mut self, (slot, group): (u32, usize), piece: &Piece, claimed: bool) {
        self.catalog.at_mut(slot).settle(&mut self.segments, group, piece, claimed);
        self.record_done((slot, group), piece, true);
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

/// What happens to messages when their lease, or their part of it, ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum End {
    /// The consumer is done with the messages.
    Acknowledged,
    /// The messages become ready again at once, or dead letters after too many deliveries. This
    /// delivery counts.
    GivenBack(Now),
    /// Like `GivenBack`, but the consumer disappeared or was too slow. This counts as a loss,
    /// because the message may be the cause.
    Lost(Now),
    /// Like `GivenBack`, but after the delay that the consumer requested: see [`Settle::delay_ms`].
    Nacked(u32, Now),
    /// The messages become dead letters.
    Dead(Reason, Now),
    /// The messages become ready again at once, and this delivery does not count.
    Undelivered(Now),
    /// The group or the queue was deleted, and its messages with it.
    Deleted,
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

/// Cuts the messages of the given ranges out of a lease's pieces and appends them to `found`. The
/// ranges must ascend and not overlap.
pub(super) fn find(
    lease: &Lease,
    segments: &Segments,
    claimed: &[(u32, u32)],
    found: &mut Vec<Piece>,
) {
    debug_assert!(found.is_empty());
    let mut pieces = lease.pieces();
    let (mut piece, mut base) = (pieces.next().expect("a lease has a piece"), 0);
    let mut known = (piece.sequence, piece.offset);
    for (mut first, mut count) in claimed.iter().copied() {
        while count > 0 {
            if first >= base + piece.count {
                base += piece.count;
                piece = pieces.next().expect("the range was checked against the lease");
                known = (piece.sequence, piece.offset);
                continue;
            }
            let segment = &segments[piece.segment];
            let here = count.min(base + piece.count - first);
            let sequence = piece.sequence + u64::from(first - base);
            let (offset, bytes) = if here == piece.count {
                (piece.offset, piece.bytes)
            } else {
                let offset = segment.seek(known, sequence);
                (offset, segment.span_from((sequence, offset), here))
            };
            found.push(Piece { sequence, offset, bytes, count: here, ..*piece });
            known = (sequence + u64::from(here), offset + bytes);
            (first, count) = (first + here, count - here);
        }
    }
}

/// Handles the outcome of a job: a failed job runs again or becomes a dead letter, and a job that
/// was not begun returns to its queue.
impl Store {
    /// Returns the first message that a finish names, or `None` if it is not leased any more. It
    /// has the attributes that name its caller, but perhaps no others and no payload.
    pub fn leased(&self, finish: &Finish<'_>) -> Result<Option<Record<'_>>, Rejection> {
        self.catalog.get(finish.queue)?;
        Ok(self.leased_piece(finish).map(|(_, piece)| self.segments.traits_of(&piece)))
    }

    /// Returns the index of the lease's group, and the first message that a finish names.
    pub(super) fn leased_piece(&self, finish: &Finish<'_>) -> Option<(usize, Piece)> {
        let Found::Live(slot) = self.leases.find(finish.queue.slot() as u32, finish.lease) else {
            return None;
        };
        let (lease, mut found) = (&self.leases[slot], Vec::new());
        if lease.has_unsettled(finish.range.first, 1) {
            find(lease, &self.segments, &[(finish.range.first, 1)], &mut found);
        }
        Some((lease.group.into(), found.pop()?))
    }

    /// Decides whether a failed job runs again or becomes a dead letter, and changes nothing.
    /// Returns `None` if the job is not leased any more.
    ///
    /// If a job would expire before its next delivery, this delivery counts as its last one. So its
    /// caller gets the error instead of a timeout.
    pub fn after_failure(
        &mut self,
        finish: &Finish<'_>,
        failed: &Failed<'_>,
        now: Now,
    ) -> Option<AfterFailure> {
        let ((_, piece), slot) = (self.leased_piece(finish)?, finish.queue.slot() as u32);
        let delay_ms = match failed.delay_ms {
            BACK_OFF | DEAD_LETTER => self.pause_ms(slot, piece.deliveries),
            delay_ms => delay_ms,
        };
        let queue = self.catalog.at(slot);
        let limits = [queue.options.deliveries_max, failed.deliveries_max];
        let expires_ms = queue.expires_at_ms(&self.segments, &piece);
        let is_last = limits.iter().any(|limit| (1..=piece.deliveries).contains(limit))
            || expires_ms.is_some_and(|at_ms| at_ms <= now.ms() + u64::from(delay_ms));
        let reason = match failed.delay_ms {
            DEAD_LETTER => Some(Reason::Rejected),
            _ => is_last.then_some(Reason::Deliveries),
        };
        Some(match reason.filter(|_| queue.has_dead_letters()) {
            Some(reason) => AfterFailure::Dead(reason, LastError::of(failed)),
            None => AfterFailure::Retry(delay_ms),
        })
    }

    /// Returns the pause in milliseconds before a failed job runs again, which is the queue's
    /// back-off. If the queue has none, the pause doubles with each delivery, and is up to a
    /// quarter longer at random, so that jobs that failed together do not return together.
    fn pause_ms(&mut self, slot: u32, deliveries: u32) -> u32 {
        if self.catalog.at(slot).options.backoff_ms > 0 {
            return self.back_off_ms(slot, deliveries).max(1);
        }
        let pause_ms = (PAUSE_MS << deliveries.saturating_sub(1).min(16)).min(PAUSE_MS_MAX);
        pause_ms + (self.random.next() % u64::from(pause_ms / 4)) as u32
    }

    /// Ends the delivery of a failed job. If it becomes a dead letter, its caller must have been
    /// notified already. `settle` names the same message as `finish`.
    pub fn fail(
        &mut self,
        (finish, settle): (&Finish<'_>, &Settle<'_>),
        after_failure: AfterFailure,
        now: Now,
        verdicts: &mut Vec<RangeVerdict>,
    ) -> Result<Settlement, Rejection> {
        self.catalog.get(settle.queue)?;
        let end = match after_failure {
            AfterFailure::Retry(delay_ms) => End::Nacked(delay_ms, now),
            AfterFailure::Dead(reason, error) => {
                if let Some((group, piece)) = self.leased_piece(finish) {
                    self.callers.told.insert((settle.queue, group, piece.sequence), error);
                }
                End::Dead(reason, now)
            }
        };
        self.end_unacknowledged(settle, end, now, verdicts)
    }

    /// Makes messages ready again that their consumer did not begin to process. Their delivery does
    /// not count.
    pub fn return_unbegun(
        &mut self,
        settle: &Settle<'_>,
        now: Now,
        verdicts: &mut Vec<RangeVerdict>,
    ) -> Result<Settlement, Rejection> {
        self.end_unacknowledged(settle, End::Undelivered(now), now, verdicts)
    }
}

/// The next step for a job that has failed.
#[derive(Clone, Debug)]
pub enum AfterFailure {
    /// The job is ready again after this many milliseconds.
    Retry(u32),
    /// The job becomes a dead letter.
    Dead(Reason, LastError),
}

/// Decides what happens to messages that their consumer did not acknowledge: they become ready
/// again, at once or later, or they become dead letters.
///
/// | reason for the return | ready again |
/// |---|---|
/// | the delivery never reached the consumer | at once, and the delivery does not count |
/// | the lease ran out, or the subscription ended | at once |
/// | the consumer rejected the message | after the queue's back-off or the requested delay |
///
/// Returned messages are delivered before new ones. A message becomes a dead letter if it has
/// reached the limit of deliveries or if its consumer asks for it. A message that has expired
/// meanwhile ends.
impl Store {
    /// Returns messages to their group after a delivery that counts. `delay_ms` is the delay that
    /// the consumer requested, or `None` if it did not return the messages itself.
    #[inline]
    fn come_back(
        &mut self,
        (slot, group): (u32, usize),
        mut piece: Piece,
        delay_ms: Option<u32>,
        now: Now,
    ) {
        let queue = self.catalog.at(slot);
        let limit = queue.options.deliveries_max;
        if delay_ms == Some(DEAD_LETTER) && queue.has_dead_letters() {
            return self.dead_letter((slot, group), piece, (Reason::Rejected, true), now);
        }
        if limit > 0 && piece.deliveries >= limit {
            return self.dead_letter((slot, group), piece, (Reason::Deliveries, true), now);
        }
        if piece.losses > 0 && piece.deliveries + 1 == limit {
            // The next delivery is the last one. Deliver the message alone, so that no other
            // message can make it fail.
            piece.losses = SUSPECT;
        }
        let delay_ms = match delay_ms {
            None => 0,
            Some(BACK_OFF | DEAD_LETTER) => self.back_off_ms(slot, piece.deliveries),
            Some(delay_ms) => delay_ms,
        };
        if delay_ms == 0 {
            return self.make_ready((slot, group), piece, now);
        }
        let due_ns = deadline_ns(now.ns, delay_ms);
        self.sift_returned((slot, group), piece, now, |store, piece| {
            store.delay((slot, group), piece, due_ns, true);
        });
    }

    /// Returns the queue's back-off in milliseconds for a message with this number of deliveries.
    fn back_off_ms(&mut self, slot: u32, deliveries: u32) -> u32 {
        let options = &self.catalog.at(slot).options;
        if options.backoff_ms == 0 {
            return 0;
        }
        let range = (options.backoff_ms, options.backoff_max_ms);
        backoff_ms(range, deliveries, self.random.next())
    }

    /// Makes messages ready again, before new ones. They must not be leased. Messages that have
    /// expired meanwhile end.
    #[inline]
    pub(super) fn make_ready(&mut self, (slot, group): (u32, usize), piece: Piece, now: Now) {
        self.sift_returned((slot, group), piece, now, |store, piece| {
            let Queue { logs, groups, .. } = store.catalog.at_mut(slot);
            let cursor = logs.of_mut(piece.sequence).cursors.at_mut(group);
            let keys = &mut groups.at_mut(group).keys;
            match keys.has_followers() {
                true => keys.return_followers(&store.segments, piece, |one| cursor.give_back(one)),
                false => cursor.give_back(piece),
            }
            let (queue, of_group) = (slot, group as u16);
            let change = Change::Ready { queue, group: of_group, messages: piece };
            store.segments.changes.record(|| change);
            if piece.is_suspect() {
                store.note_suspects((slot, group), piece.count, now);
            }
        });
    }

    /// Schedules another attempt for messages whose dead letters were refused. They must be neither
    /// leased nor ready. `claimed` tells whether they keep their keys busy.
    #[cold]
    fn try_again(&mut self, (slot, group): (u32, usize), piece: Piece, claimed: bool, now: Now) {
        let delay_ms = self.back_off_ms(slot, piece.deliveries).max(REFUSED_MS);
        self.keep_back((slot, group), piece, claimed, deadline_ns(now.ns, delay_ms));
    }

    /// Postpones dead letters because this turn has reached its limit, or until their records are
    /// loaded.
    #[cold]
    fn postpone_dead_letter(
        &mut self,
        holder: (u32, usize),
        piece: Piece,
        (reason, claimed): (Reason, bool),
        now: Now,
    ) {
        let is_cold = self.segments[piece.segment].is_cold();
        let due_ns = deadline_ns(now.ns, if is_cold { LOADED_MS } else { PUT_OFF_MS });
        if reason == Reason::Expired {
            // The next check finds that the messages have expired, and tries again.
            return self.keep_back(holder, piece, claimed, due_ns);
        }
        debug_assert!(claimed, "it was leased");
        self.delay_dead_letter(holder, piece, reason, due_ns);
    }

    /// Delays messages that are neither leased nor ready. They do not expire meanwhile.
    fn keep_back(&mut self, (slot, group): (u32, usize), piece: Piece, claimed: bool, due_ns: u64) {
        let queue = self.catalog.at_mut(slot);
        if claimed || queue.keys.is_none() {
            return self.delay((slot, group), piece, due_ns, false);
        }
        // A message whose key is busy is set aside instead, until the message in flight with that
        // key ends.
        let (mut free, states) = (Vec::new(), &mut queue.groups.at_mut(group).keys);
        Queue::claim_keys(states, &self.segments, piece, |piece| free.push(piece));
        for piece in free {
            self.delay((slot, group), piece, due_ns, false);
        }
    }

    /// Removes and returns a consumer whose lease has expired recently.
    pub fn take_late(&mut self) -> Option<Late> {
        self.leases.late.take()
    }

    /// Handles the timer of a lease's slot. Returns the number of messages that return to their
    /// queue.
    pub(super) fn run_out(&mut self, lease: u32, now: Now) -> u32 {
        if !self.leases.is_over(lease) {
            return 0;
        }
        let overdue = self.overdue(lease, now);
        if overdue == 0 {
            return 0;
        }
        let over = &self.leases[lease];
        let (slot, group, unsettled) = (over.queue, usize::from(over.group), over.unsettled);
        let consumer = over.consumer;
        let mut messages = unsettled;
        if overdue == over.messages {
            self.end_lease(lease, End::Lost(now));
        } else {
            self.end_first(lease, overdue, End::Lost(now));
            messages -= self.leases[lease].unsettled;
        }
        let Some(queue) = self.catalog.find_mut(slot) else { return messages };
        queue.groups.at_mut(group).counters.expired_leases += 1;
        if consumer != Consumer::NONE
            && self.leases.late_again_ns <= now.ns
            && !queue.retries_by_timeout()
        {
            self.leases.late_again_ns = now.ns + LATE_NS;
            self.leases.late =
                Some(Late { consumer, queue: queue.name.as_str().to_owned(), messages });
        }
        let id = queue.id;
        queue.check();
        self.stir(id, now.ns);
        self.offer(id, group);
        messages
    }

    /// Delays messages of a group until `due_ns`. They must not be leased any more. If `may_expire`
    /// is true, a message whose time to live ends earlier expires at that time.
    #[cold]
    pub(super) fn delay(
        &mut self,
        (slot, group): (u32, usize),
        mut piece: Piece,
        due_ns: u64,
        may_expire: bool,
    ) {
        self.segments.changes.record(|| Change::Delayed {
            queue: slot,
            group: group as u16,
            messages: piece,
            due_ns,
            may_expire,
        });
        let may_expire = may_expire && self.catalog.at(slot).is_mortal();
        while piece.count > 0 {
            let queue = self.catalog.at(slot);
            let (mut wake_ns, mut count) = (due_ns, piece.count);
            if may_expire && queue.mortal {
                count = count.min(TOGETHER_MAX);
            }
            let bytes = match count == piece.count {
                true => piece.bytes,
                false => self.segments[piece.segment].span(piece.offset, count),
            };
            let piece = piece.split_front(count, bytes);
            if may_expire {
                let expiry_ns = queue.first_expiry_ns(&self.segments, &piece);
                wake_ns = expiry_ns.map_or(due_ns, |ns| due_ns.min(ns));
            }
            let entry = DelayedPiece { piece, due_ns, wake_ns, dead_letter_reason: None };
            self.delayed_of((slot, group)).insert(entry);
        }
        self.arm_delayed((slot, group));
    }

    /// Delays messages of a group until `due_ns`, when they become dead letters.
    pub(super) fn delay_dead_letter(
        &mut self,
        holder: (u32, usize),
        piece: Piece,
        reason: Reason,
        due_ns: u64,
    ) {
        self.segments.changes.record(|| Change::Condemned {
            queue: holder.0,
            group: holder.1 as u16,
            messages: piece,
            due_ns,
            reason: reason as u8,
        });
        let entry =
            DelayedPiece { piece, due_ns, wake_ns: due_ns, dead_letter_reason: Some(reason) };
        self.delayed_of(holder).insert(entry);
        self.arm_delayed(holder);
    }

    /// Arms the group's timer for the earliest check of its delayed messages.
    fn arm_delayed(&mut self, (slot, group): (u32, usize)) {
        if let Some(delayed) = &mut self.catalog.at_mut(slot).groups.at_mut(group).delayed
            && let Some(wake_ns) = delayed.next_wake_ns()
        {
            arm_earlier(
                &mut self.wheel,
                &mut delayed.timer,
                wake_ns,
                Timer::Delayed(slot, group as u16),
            );
        }
    }

    /// Makes messages of a group ready whose delay is over, and ends those that have expired.
    /// Subtracts the checked messages from `left` and stops at 0; the next call continues.
    pub(super) fn wake_delayed(&mut self, (slot, group): (u32, usize), left: &mut u32, now: Now) {
        self.delayed_of((slot, group)).timer = None;
        while *left > 0 {
            let first = self.delayed_of((slot, group)).take_first(now.ns);
            let Some(DelayedPiece { piece, due_ns, dead_letter_reason, .. }) = first else { break };
            *left = left.saturating_sub(piece.count);
            if let Some(reason) = dead_letter_reason {
                self.dead_letter((slot, group), piece, (reason, true), now);
            } else if due_ns <= now.ns {
                self.make_ready((slot, group), piece, now);
            } else {
                self.sift_returned((slot, group), piece, now, |store, piece| {
                    store.delay((slot, group), piece, due_ns, true);
                });
            }
        }
        self.arm_delayed((slot, group));
        let queue = self.catalog.at_mut(slot);
        let id = queue.id;
        queue.check();
        self.stir(id, now.ns);
        self.offer(id, group);
    }

    /// Returns the delayed messages of a group. Creates the empty table on first use.
    fn delayed_of(&mut self, (slot, group): (u32, usize)) -> &mut Delayed {
        self.catalog.at_mut(slot).groups.at_mut(group).delayed.get_or_insert_default()
    }

    /// Records that a group is done with all of its delayed messages.
    pub(super) fn end_delayed(&mut self, (slot, group): (u32, usize)) {
        let Some(delayed) = self.take_delayed((slot, group)) else { return };
        for entry in delayed.pieces.into_values() {
            self.finish((slot, group), &entry.piece, true);
        }
    }

    /// Removes and returns the delayed messages of a group, and disarms their timer.
    pub(super) fn take_delayed(&mut self, (slot, group): (u32, usize)) -> Option<Box<Delayed>> {
        let delayed = self.catalog.at_mut(slot).groups.at_mut(group).delayed.take()?;
        if let Some((_, timer)) = delayed.timer {
            self.wheel.disarm(timer);
        }
        Some(delayed)
    }
}

/// A generator of pseudo-random numbers (splitmix64), not suitable for secrets.
#[derive(Clone, Debug)]
pub(super) struct Random {
    state: u64,
}

impl Random {
    /// Creates a generator. The same seed always gives the same numbers.
    pub const fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    /// Returns the next 64 bits.
    #[inline]
    pub fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.state;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }
}

/// Returns how long a message waits before its next delivery, in milliseconds. `random` provides 64
/// random bits.
///
/// Without a base there is no delay. With a base but no maximum, each delay is the base. With both,
/// the delay doubles with each delivery up to the maximum. Then it varies by a quarter up or down,
/// so that messages that failed together do not return together. So the result can be 1.25 times
/// the maximum.
fn backoff_ms((base_ms, max_ms): (u32, u32), deliveries: u32, random: u64) -> u32 {
    if base_ms == 0 || max_ms == 0 {
        return base_ms;
    }
    // After 32 doublings a base of at least 1 exceeds every maximum.
    let doublings = deliveries.saturating_sub(1).min(32);
    let delay_ms = (u64::from(base_ms) << doublings).min(max_ms.into());
    let jitter_ms = ((u128::from(random) * u128::from(delay_ms / 2 + 1)) >> 64) as u64;
    u32::try_from(delay_ms - delay_ms / 4 + jitter_ms).unwrap_or(u32::MAX)
}

/// Moves messages that could not be delivered successfully to the dead-letter queue of their queue.
///
/// The dead-letter queue is an ordinary queue on the same shard. A dead letter is the original
/// record with additional headers before its attributes. They tell why the message became a dead
/// letter, and how often, where and when it was delivered: see [`DeadLetter`]. If the dead-letter
/// queue refuses a message, this is counted and the message is tried again later, so it is never
/// lost.
///
/// [`Store::send_dead_letters`] makes every dead letter, whatever its cause.
impl Store {
    /// Removes and returns a part of a spread queue that has created its dead-letter queue without
    /// the other parts.
    pub fn next_dead_letters_alone(&mut self) -> Option<QueueId> {
        self.dead_letters_alone.pop()
    }

    /// Turns messages of a group into dead letters, one by one. They must be neither leased nor
    /// ready. `claimed` tells whether they keep their keys busy.
    ///
    /// Messages over the limit of this turn follow in the next ones. A message that is too large
    /// for the dead-letter queue is tried again later. After any other refusal, the remaining
    /// messages are tried again later together with the refused one.
    #[cold]
    pub(super) fn dead_letter(
        &mut self,
        holder: (u32, usize),
        mut piece: Piece,
        (reason, claimed): (Reason, bool),
        now: Now,
    ) {
        let (slot, group) = holder;
        while piece.count > 0 {
            if self.dead_letters_left == 0 || !self.segments.is_ready(piece.segment) {
                return self.postpone_dead_letter(holder, piece, (reason, claimed), now);
            }
            self.dead_letters_left -= 1;
            let mut rest = piece;
            let message = rest.split_front(1, self.segments[piece.segment].span(piece.offset, 1));
            let key = (self.catalog.at(slot).id, group, message.sequence);
            let told = self.callers.told.remove(&key);
            let later_ns = deadline_ns(now.ns, REFUSED_MS);
            // An expired message becomes a dead letter at once, and its caller is notified
            // afterwards.
            if told.is_none()
                && reason != Reason::Expired
                && self.tell_caller(holder, &message, reason)
            {
                self.delay_dead_letter(holder, message, reason, later_ns);
                piece = rest;
                continue;
            }
            match self.send_dead_letters(slot, &[group], &message, (reason, told.as_ref()), now) {
                Err(_) if told.is_some() => {
                    // The job has ended for its worker or its caller, so it must not run again.
                    self.callers.told.extend(told.map(|error| (key, error)));
                    self.delay_dead_letter(holder, message, reason, later_ns);
                }
                Ok(()) if reason == Reason::Expired => {
                    self.catalog.at_mut(slot).groups.at_mut(group).counters.expired += 1;
                    self.let_die(holder, &message, claimed);
                }
                Ok(()) => self.finish(holder, &message, claimed),
                Err(why) if why.code == Code::TooLarge => {
                    self.try_again(holder, message, claimed, now);
                }
                Err(why) => {
                    self.count_refused(slot, &[group], rest.count, why);
                    return self.try_again(holder, piece, claimed, now);
                }
            }
            piece = rest;
        }
    }

    /// Puts a copy of a message into the dead-letter queue for each of these groups: all copies or
    /// none. Counts a refusal.
    pub(super) fn send_dead_letters(
        &mut self,
        slot: u32,
        groups: &[usize],
        message: &Piece,
        (reason, error): (Reason, Option<&LastError>),
        now: Now,
    ) -> Result<(), Rejection> {
        if self.lacks_room(slot, groups.len() as u64) {
            self.count_refused(slot, groups, 1, FULL);
            return Err(FULL);
        }
        let mut dead_letters = std::mem::take(&mut self.dead_letter);
        dead_letters.clear();
        let segment = &self.segments[message.segment];
        let record = segment.records(message.offset, message.bytes);
        let queue = self.catalog.at(slot);
        for group in groups {
            let group = queue.groups.at(*group).name();
            let put_ms = segment.put_at_ms(message.sequence);
            DeadLetter { reason, queue: queue.name.as_str(), group, message, put_ms, now }.write(
                record,
                error,
                &mut dead_letters,
            );
        }
        let outcome = self.put_dead_letters(slot, (&dead_letters, groups.len() as u32), now);
        self.dead_letter = dead_letters;
        let outcome = outcome.map(|first| {
            self.catalog.at_mut(slot).end_dead_job(
                &mut self.segments,
                (groups, first),
                message,
                reason,
            );
        });
        if let Some(group) = groups.iter().min().filter(|_| reason == Reason::Expired)
            && outcome.is_ok()
        {
            self.tell_caller((slot, *group), message, reason);
        }
        for group in groups {
            let counters = &mut self.catalog.at_mut(slot).groups.at_mut(*group).counters;
            match outcome {
                Ok(()) => counters.dead_lettered += 1,
                Err(_) => counters.dead_letters_refused += 1,
            }
        }
        outcome
    }

    /// Returns true if the dead-letter queue of the queue in `slot` is too full for this number of
    /// dead letters, whatever their size.
    fn lacks_room(&self, slot: u32, dead_letters: u64) -> bool {
        let id = self.catalog.at(slot).dead_letters;
        let queue = id.and_then(|id| self.catalog.get(id).ok());
        queue.is_some_and(|queue| {
            let options = &queue.options;
            !queue.pause.puts
                && options.full_policy != FullPolicy::DropOldest
                && queue.logs.counted() + dead_letters > options.messages_max
        })
    }

    /// Counts messages as refused without writing their dead letters, because the refusal `why`
    /// would apply to them as well.
    fn count_refused(&mut self, slot: u32, groups: &[usize], messages: u32, why: Rejection) {
        let dead_letters = u64::from(messages) * groups.len() as u64;
        if matches!(why.code, Code::QueueFull | Code::TooLarge)
            && let Some(id) = self.catalog.at(slot).dead_letters
            && let Ok(queue) = self.catalog.get_mut(id)
        {
            queue.counters.refused += dead_letters;
        }
        for group in groups {
            let group = self.catalog.at_mut(slot).groups.at_mut(*group);
            group.counters.dead_letters_refused += u64::from(messages);
        }
    }

    /// Puts dead letters into the dead-letter queue of the queue in `slot`, and creates that queue
    /// if necessary. The dead-letter queue counts a refusal. Returns the first sequence.
    fn put_dead_letters(
        &mut self,
        slot: u32,
        (dead_letters, count): (&[u8], u32),
        now: Now,
    ) -> Result<u64, Rejection> {
        let queue = self.catalog.at(slot);
        let id = match queue.dead_letters.filter(|id| self.catalog.get(*id).is_ok()) {
            Some(id) => id,
            None => self.declare_dead_letters(slot)?,
        };
        let records = Records::parse(dead_letters, count).inspect_err(|_| {
            debug_assert!(false, "a dead letter is a valid record");
        })?;
        let mut stored = Stored::new();
        self.put_at_once(&Put::new(id, records), now, &mut stored)?;
        self.watch_moves(slot, now);
        Ok(stored.first_sequence())
    }

    /// Returns the options for the dead-letter queue of a queue, or `None` if it exists. It gets
    /// the level of the queue.
    pub fn dead_letter_options(&self, id: QueueId) -> Result<Option<QueueOptions>, Rejection> {
        let queue = self.catalog.get(id)?;
        let (name, level) = (queue.name.dead_letter(), queue.options.level);
        Ok(name.and_then(|name| self.catalog.options_for_new(&name, level)))
    }

    fn declare_dead_letters(&mut self, slot: u32) -> Result<QueueId, Rejection> {
        let queue = self.catalog.at(slot);
        let (part, id, name) = (queue.logs.part_number(), queue.id, queue.name.dead_letter());
        let (options, name) = (self.dead_letter_options(id)?, name.as_ref());
        let name = name.map_or("", |name| name.as_str());
        let (dead_letters, made) = self.declare_part(name, options, part)?;
        if made && part > 0 {
            // Clients cannot find this part yet, because the name leads to the first part.
            self.dead_letters_alone.push(id);
        }
        self.catalog.at_mut(slot).dead_letters = Some(dead_letters);
        Ok(dead_letters)
    }
}

/// Tells the caller or workflow of a message that the message becomes a dead letter.
///
/// The caller is notified first, and the message waits meanwhile. So if the server ends in between,
/// the caller is notified again.
impl Store {
    /// Schedules the notice to the caller of a message that becomes a dead letter. Returns false if
    /// there is no caller to notify.
    fn tell_caller(&mut self, holder: (u32, usize), message: &Piece, reason: Reason) -> bool {
        self.send_error(holder, message, || match reason {
            Reason::Rejected => "a worker rejected it".to_owned(),
            Reason::Expired => "no worker had time for it before it expired".to_owned(),
            Reason::Deliveries => {
                format!("{} workers got it, and none acknowledged it", message.deliveries)
            }
        })
    }

    /// Schedules an error for the caller of a message. Returns false if there is none.
    ///
    /// Groups other than the default group get copies of the message. The end of such a copy does
    /// not concern the caller, unless the queue has no default group.
    pub(super) fn send_error(
        &mut self,
        (slot, group): (u32, usize),
        message: &Piece,
        error: impl FnOnce() -> String,
    ) -> bool {
        let queue = self.catalog.at(slot);
        if group > 0 && queue.groups.get(0).is_some() {
            return false;
        }
        let caller = Caller::of(&self.segments.traits_of(message)).filter(|it| !it.is_restricted);
        let Some(posting) = caller.and_then(|it| it.failure(&error())) else { return false };
        self.callers.notices.push((posting, (queue.id, group, message.sequence)));
        true
    }

    /// Removes and returns the errors that must be sent to callers.
    pub fn take_notices(&mut self) -> Vec<(Posting, Condemned)> {
        std::mem::take(&mut self.callers.notices)
    }

    /// Makes a message a dead letter, now that its caller has the error or is gone.
    pub fn note_told(&mut self, message: Condemned, now: Now) {
        let (id, group, sequence) = message;
        let Ok(queue) = self.catalog.get_mut(id) else { return };
        if queue.groups.get(group).is_none() {
            return;
        }
        let Some(delayed) = queue.groups.at_mut(group).delayed.as_deref_mut() else { return };
        let Some(reason) = delayed.dead_letter_reason(sequence) else { return };
        let piece = delayed.remove(&self.segments, sequence).expect("it was found a moment ago");
        self.callers.told.entry(message).or_default();
        self.dead_letter((id.slot() as u32, group), piece, (reason, true), now);
        self.catalog.at(id.slot() as u32).check();
        self.stir(id, now.ns);
        self.offer(id, group);
    }
}

/// A message of a group: its queue, the index of the group, and its sequence.
pub type Condemned = (QueueId, usize, u64);

/// The pending notices to callers about dead letters.
#[derive(Debug, Default)]
pub(super) struct Callers {
    /// Errors that have to be sent, each with the message that waits for [`Store::note_told`].
    pub notices: Vec<(Posting, Condemned)>,
    /// Messages that can become dead letters because their callers were notified, with their
    /// errors.
    pub told: BTreeMap<Condemned, LastError>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the shortest and the longest delay.
    fn range(base_ms: u32, max_ms: u32, deliveries: u32) -> (u32, u32) {
        let delay_ms = |random| backoff_ms((base_ms, max_ms), deliveries, random);
        (delay_ms(0), delay_ms(u64::MAX))
    }

    #[test]
    fn delays_double_up_to_the_maximum_give_or_take_a_quarter() {
        for (base_ms, max_ms, deliveries, expected) in [
            (0, 0, 9, (0, 0)),
            (0, 1_000, 9, (0, 0)),
            (500, 0, 1, (500, 500)),
            (500, 0, u32::MAX, (500, 500)),
            (100, 60_000, 0, (75, 125)),
            (100, 60_000, 1, (75, 125)),
            (100, 60_000, 2, (150, 250)),
            (100, 60_000, 5, (1_200, 2_000)),
            (100, 60_000, 11, (45_000, 75_000)),
            (100, 60_000, u32::MAX, (45_000, 75_000)),
            (1_000, 400, 1, (300, 500)),
            (1, 8, 1, (1, 1)),
            (u32::MAX, u32::MAX, 40, (u32::MAX - u32::MAX / 4, u32::MAX)),
        ] {
            assert_eq!(range(base_ms, max_ms, deliveries), expected, "{base_ms} {deliveries}");
        }
    }

    #[test]
    fn jitter_is_spread_evenly() {
        let (mut tenths, mut random) = ([0; 10], Random::new(1));
        for _ in 0..50_000 {
            let delay_ms = backoff_ms((1_000, 1_000), 1, random.next());
            tenths[((delay_ms - 750) / 50).min(9) as usize] += 1;
        }
        assert!(tenths.iter().all(|count| (4_600..5_400).contains(count)), "{tenths:?}");
    }

    /// The expected numbers are the output of the reference implementation for this seed.
    #[test]
    fn random_numbers_are_those_of_splitmix64() {
        let mut random = Random::new(1_234_567);
        let numbers: Vec<u64> = (0..3).map(|_| random.next()).collect();
        let expected =
            [6_457_827_717_110_365_317, 3_203_168_211_198_807_973, 9_817_491_932_198_370_423];
        assert_eq!(numbers, expected);
    }
}
