//! Brings messages back that were not acknowledged: at once, or after a delay.

use ringway_protocol::request::{BACK_OFF, DEAD_LETTER};
use ringway_requests::definition::attempts_ceiling;

use crate::clock::{Now, deadline_ns};
use crate::log::changes::Change;
use crate::log::dead_letter::Reason;
use crate::log::logs::priority_of;
use crate::log::piece::{Piece, SUSPECT};
use crate::log::segments::Segments;
use crate::log::timers::{Timer, arm_earlier};
use crate::state::delayed::{Delayed, DelayedPiece, OVERDUE_NS};
use crate::state::ending::Ending;
use crate::state::groups::GroupSlot;
use crate::state::leases::{Consumer, End, Late};
use crate::state::queue::Queue;
use crate::store::Store;

/// Minimum milliseconds until the next attempt for a message whose dead letter was refused.
pub(crate) const REFUSED_MS: u32 = 1_000;
/// Milliseconds until the next attempt to make dead letters that exceeded the limit of one turn:
/// one tick of the timing wheel.
pub(super) const PUT_OFF_MS: u32 = 1;
/// Milliseconds until the next attempt to make a dead letter whose record is being loaded.
pub(crate) const LOADED_MS: u32 = 10;
/// Milliseconds until the next attempt to make a dead letter for which the log has no room.
pub(crate) const NO_ROOM_MS: u32 = 100;

/// Nanoseconds between two reports of late consumers in the log.
const LATE_NS: u64 = 500_000_000;
/// Maximum number of messages with their own times to live in one entry of delayed messages. When
/// one of them expires, all of them are checked.
const TOGETHER_MAX: u32 = 64;

/// Decides what happens to messages that their consumer did not acknowledge: they become ready
/// again, at once or later, or they become dead letters.
///
/// | reason for the return | ready again |
/// |---|---|
/// | the delivery never reached the consumer | at once, and the delivery does not count |
/// | the lease ran out, or the subscription ended | at once |
/// | the pool that had begun the job is lost | at once the first time, then after a pause |
/// | the consumer rejected the message | after the queue's back-off or the requested delay |
///
/// Returned messages are delivered before new ones. A message becomes a dead letter if it has
/// reached the limit of deliveries or if its consumer asks for it. A message that has expired
/// meanwhile ends.
impl Store {
    /// Returns messages to their group after a delivery that counts. `delay_ms` is the delay that
    /// the consumer requested, or `None` if it did not return the messages itself. `pool_limit` is
    /// their pool's limit of attempts, or 0.
    #[inline]
    pub(crate) fn come_back(
        &mut self,
        holder: GroupSlot,
        mut piece: Piece,
        delay_ms: Option<u32>,
        pool_limit: u32,
        now: Now,
    ) {
        while piece.count > 0 {
            let (count, limit) =
                self.catalog.at(holder.slot).attempts_max(&self.segments, &piece, pool_limit);
            let end = piece.sequence + u64::from(count);
            let alike = self.segments.split(&mut piece, end);
            self.come_back_alike(holder, alike, delay_ms, limit, now);
        }
    }

    #[inline]
    fn come_back_alike(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        mut piece: Piece,
        delay_ms: Option<u32>,
        limit: u32,
        now: Now,
    ) {
        let queue = self.catalog.at(slot);
        if delay_ms == Some(DEAD_LETTER) && queue.has_dead_letters() {
            return self.dead_letter(GroupSlot { slot, group }, piece, Reason::Rejected, true, now);
        }
        if limit > 0 && piece.deliveries >= limit {
            if self.awaits_receiver {
                let holder = GroupSlot { slot, group };
                return self.delay_dead_letter(holder, piece, Reason::Deliveries, OVERDUE_NS);
            }
            return self.dead_letter(
                GroupSlot { slot, group },
                piece,
                Reason::Deliveries,
                true,
                now,
            );
        }
        if piece.losses > 0 && piece.deliveries + 1 == limit {
            // The next delivery is the last one. Deliver the message alone, so that no other
            // message can make it fail.
            piece.losses = piece.losses.max(SUSPECT);
        }
        let delay_ms = match delay_ms {
            None => 0,
            Some(BACK_OFF | DEAD_LETTER) => self.back_off_ms(slot, piece.deliveries),
            Some(delay_ms) => delay_ms,
        };
        self.return_after(GroupSlot { slot, group }, piece, delay_ms, now);
    }

    /// Makes messages that have left their lease ready again after so many milliseconds.
    #[inline]
    pub(crate) fn return_after(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        piece: Piece,
        delay_ms: u32,
        now: Now,
    ) {
        if delay_ms == 0 {
            return self.make_ready(GroupSlot { slot, group }, piece, now);
        }
        let due_ns = deadline_ns(now.ns, delay_ms);
        self.sift_returned(GroupSlot { slot, group }, piece, now, |store, piece| {
            store.delay(GroupSlot { slot, group }, piece, due_ns, true);
        });
    }

    /// Returns the queue's back-off in milliseconds for a message with this number of deliveries.
    pub(crate) fn back_off_ms(&mut self, slot: u32, deliveries: u32) -> u32 {
        let options = &self.catalog.at(slot).options;
        if options.backoff_ms == 0 {
            return 0;
        }
        backoff_ms(options.backoff_ms, options.backoff_max_ms, deliveries, self.random.next())
    }

    /// Makes messages ready again, before new ones. They must not be leased. Messages that have
    /// expired meanwhile end.
    #[inline]
    pub(crate) fn make_ready(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        piece: Piece,
        now: Now,
    ) {
        self.sift_returned(GroupSlot { slot, group }, piece, now, |store, piece| {
            let queue = store.catalog.at_mut(slot);
            queue.give_back(&store.segments, group, piece);
            queue.list_returns(&store.segments, group, priority_of(piece.sequence));
            let (queue, of_group) = (slot, group as u16);
            let change = Change::Ready { queue, group: of_group, messages: piece };
            store.segments.changes.record(|| change);
            if piece.is_suspect() {
                store.note_suspects(GroupSlot { slot, group }, piece.count, now);
            }
        });
    }

    /// Postpones dead letters because this turn has reached its limit, or until their records are
    /// loaded or there is room.
    #[cold]
    pub(crate) fn postpone_dead_letter(
        &mut self,
        holder: GroupSlot,
        piece: Piece,
        reason: Reason,
        claimed: bool,
        now: Now,
    ) {
        let is_cold = !self.segments[piece.segment].has_record(piece.sequence);
        let lacks_room = self.segments.changes.lacks_room(holder.slot)
            || !is_cold && self.lacks_memory_for_handlers(holder.slot);
        let pause_ms = match (lacks_room, is_cold) {
            // Each attempt for an expired message is recorded.
            (true, _) if reason == Reason::Expired => REFUSED_MS,
            (true, _) => NO_ROOM_MS,
            (false, true) => LOADED_MS,
            (false, false) => PUT_OFF_MS,
        };
        let due_ns = deadline_ns(now.ns, pause_ms);
        if reason == Reason::Expired {
            // The next check finds that the messages have expired, and tries again.
            return self.keep_back(holder, piece, claimed, due_ns);
        }
        debug_assert!(claimed, "it was leased");
        self.delay_dead_letter(holder, piece, reason, due_ns);
    }

    /// Delays messages that are neither leased nor ready. They do not expire meanwhile.
    pub(crate) fn keep_back(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        piece: Piece,
        claimed: bool,
        due_ns: u64,
    ) {
        let queue = self.catalog.at_mut(slot);
        if claimed || queue.keys.is_none() {
            return self.delay(GroupSlot { slot, group }, piece, due_ns, false);
        }
        // A message whose key is busy is set aside instead, until the message in flight with that
        // key ends.
        let (mut free, states) = (Vec::new(), &mut queue.groups.at_mut(group).keys);
        states.claim_all(&self.segments, piece, |piece| free.push(piece));
        for piece in free {
            self.delay(GroupSlot { slot, group }, piece, due_ns, false);
        }
    }

    /// Removes and returns a consumer whose lease has expired recently.
    pub fn take_late(&mut self) -> Option<Late> {
        self.leases.late.take()
    }

    /// Handles the timer of a lease's slot. Returns the number of messages that return to their
    /// queue.
    pub(crate) fn run_out(&mut self, lease: u32, now: Now) -> u32 {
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
            self.awaits_receiver = self.awaits_receiver(lease);
            self.end_lease(lease, End::Lost(now));
            self.awaits_receiver = false;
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
    pub(crate) fn delay(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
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
            self.add_delayed(GroupSlot { slot, group }, entry);
        }
        self.arm_delayed(GroupSlot { slot, group });
    }

    /// Delays messages of a group until `due_ns`, when they become dead letters.
    pub(crate) fn delay_dead_letter(
        &mut self,
        holder: GroupSlot,
        piece: Piece,
        reason: Reason,
        due_ns: u64,
    ) {
        self.segments.changes.record(|| Change::Condemned {
            queue: holder.slot,
            group: holder.group as u16,
            messages: piece,
            due_ns,
            reason: reason as u8,
        });
        let entry =
            DelayedPiece { piece, due_ns, wake_ns: due_ns, dead_letter_reason: Some(reason) };
        self.add_delayed(holder, entry);
        self.arm_delayed(holder);
    }

    fn add_delayed(&mut self, holder: GroupSlot, entry: DelayedPiece) {
        if self.delayed_of(holder).insert(entry) {
            self.leases.reserve.count_pieces(1);
        }
    }

    /// Arms the group's timer for the earliest check of its delayed messages.
    fn arm_delayed(&mut self, GroupSlot { slot, group }: GroupSlot) {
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
    pub(crate) fn wake_delayed(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        left: &mut u32,
        now: Now,
    ) {
        let delayed = self.delayed_of(GroupSlot { slot, group });
        delayed.timer = None;
        if delayed.has_pending() && delayed.retry_ns <= now.ns {
            self.send_pending(GroupSlot { slot, group }, left, now);
        }
        while *left > 0 {
            let first = self.delayed_of(GroupSlot { slot, group }).take_first(now.ns);
            let Some(entry @ DelayedPiece { piece, due_ns, dead_letter_reason, .. }) = first else {
                break;
            };
            *left = left.saturating_sub(piece.count);
            self.leases.reserve.count_pieces(-1);
            if dead_letter_reason.is_some() && self.segments.changes.lacks_last_room(slot) {
                // The log has the first attempt, and needs no change for each further one.
                let wake_ns = deadline_ns(now.ns, NO_ROOM_MS);
                self.add_delayed(GroupSlot { slot, group }, DelayedPiece { wake_ns, ..entry });
            } else if let Some(reason) = dead_letter_reason {
                self.dead_letter(GroupSlot { slot, group }, piece, reason, true, now);
            } else if due_ns <= now.ns {
                self.make_ready(GroupSlot { slot, group }, piece, now);
            } else {
                self.sift_returned(GroupSlot { slot, group }, piece, now, |store, piece| {
                    store.delay(GroupSlot { slot, group }, piece, due_ns, true);
                });
            }
        }
        self.arm_delayed(GroupSlot { slot, group });
        self.forget_dropped_errors(GroupSlot { slot, group });
        let queue = self.catalog.at_mut(slot);
        let id = queue.id;
        queue.check();
        self.stir(id, now.ns);
        self.offer(id, group);
    }

    /// Returns the delayed messages of a group. Creates the empty table on first use.
    pub(super) fn delayed_of(&mut self, GroupSlot { slot, group }: GroupSlot) -> &mut Delayed {
        self.catalog.at_mut(slot).groups.at_mut(group).delayed.get_or_insert_default()
    }

    /// Records that a group is done with all of its delayed messages.
    pub(crate) fn end_delayed(&mut self, GroupSlot { slot, group }: GroupSlot) {
        let Some(delayed) = self.take_delayed(GroupSlot { slot, group }) else { return };
        self.callers.told.remove_all(self.catalog.at(slot).id, group, 0..u64::MAX);
        for (piece, _) in delayed.from(0) {
            self.end(GroupSlot { slot, group }, &piece, true, Ending::GroupDeleted);
        }
    }

    /// Removes and returns the delayed messages of a group, and disarms their timer.
    pub(crate) fn take_delayed(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
    ) -> Option<Box<Delayed>> {
        let delayed = self.catalog.at_mut(slot).groups.at_mut(group).delayed.take()?;
        if let Some((_, timer)) = delayed.timer {
            self.wheel.disarm(timer);
        }
        Some(delayed)
    }
}

impl Queue {
    /// Returns how many messages at the front of a piece have the same limit of attempts, and that
    /// limit or 0. A job's own limit comes first, then that of its pool, then that of the queue.
    /// But a limit that was chosen for the queue is never exceeded.
    #[inline]
    pub fn attempts_max(&self, segments: &Segments, piece: &Piece, pool_limit: u32) -> (u32, u32) {
        let queue_limit = self.options.deliveries_max;
        if !self.has_headers && pool_limit == 0 || !self.has_dead_letters() {
            return (piece.count, queue_limit);
        }
        let own = segments.traits_of(piece).attempts_max();
        let (mut count, mut is_alike) = (0, true);
        segments[piece.segment].for_each_traits(*piece, |_, traits| {
            is_alike = is_alike && traits.attempts_max() == own;
            count += u32::from(is_alike);
        });
        let limit = own.unwrap_or(if pool_limit > 0 { pool_limit } else { queue_limit });
        (count, limit.min(attempts_ceiling(&self.options, self.features())))
    }
}

/// Returns how long a message waits before its next delivery, in milliseconds. `random` provides 64
/// random bits.
///
/// Without a base there is no delay. With a base but no maximum, each delay is the base. With both,
/// the delay doubles with each delivery up to the maximum. Then it varies by a quarter up or down,
/// so that messages that failed together do not return together. So the result can be 1.25 times
/// the maximum.
fn backoff_ms(base_ms: u32, max_ms: u32, deliveries: u32, random: u64) -> u32 {
    if base_ms == 0 || max_ms == 0 {
        return base_ms;
    }
    // After 32 doublings a base of at least 1 exceeds every maximum.
    let doublings = deliveries.saturating_sub(1).min(32);
    let delay_ms = (u64::from(base_ms) << doublings).min(max_ms.into());
    let jitter_ms = ((u128::from(random) * u128::from(delay_ms / 2 + 1)) >> 64) as u64;
    u32::try_from(delay_ms - delay_ms / 4 + jitter_ms).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::random::Random;

    /// Returns the shortest and the longest delay.
    fn range(base_ms: u32, max_ms: u32, deliveries: u32) -> (u32, u32) {
        let delay_ms = |random| backoff_ms(base_ms, max_ms, deliveries, random);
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
            let delay_ms = backoff_ms(1_000, 1_000, 1, random.next());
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
