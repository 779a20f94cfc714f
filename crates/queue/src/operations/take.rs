//! Takes: ready messages are delivered as runs, under a lease or acknowledged at once.

pub(crate) mod batches;
mod delivery;
mod weighted;

use ringway_protocol::options::LEASE_MS_MAX;
use ringway_protocol::request::Take;
use ringway_protocol::{Code, GroupId, PriorityOrder, QueueId, Rejection};

pub(crate) use self::delivery::settle_at_once;
use self::delivery::{Delivery, Tables};
pub use self::delivery::{Taken, TakenRun};
use crate::clock::Now;
use crate::log::piece::{Budget, Piece, short_ms};
use crate::log::segments::Segments;
use crate::origin::Origin;
use crate::state::control::subqueues::GroupLog;
use crate::state::groups::{Group, GroupSlot};
use crate::state::leases::Consumer;
use crate::state::queue::Queue;
use crate::state::selection::{Selection, limits};
use crate::store::Store;
use crate::trials::FastPath;

/// How often one take may try to collect messages behind those that waiting consumers will get.
const COLLECTIONS_MAX: usize = 16;

/// Maximum number of messages with keys or times to live that one take examines.
const SIFTED_PER_TAKE_MAX: u32 = 4_096;
/// The same for abandoned calls, whose callers are told.
const ABANDONED_PER_TAKE_MAX: u32 = 256;
/// A run of expired messages without keys counts as this many examined messages, whatever its
/// length.
const EXPIRED_TOGETHER: u32 = 8;

impl Store {
    /// Takes ready messages for a consumer, the oldest first. If there are none, `taken.count` is
    /// 0. Leaves as many messages as waiting takes and subscriptions can get. In a group with a
    /// single active consumer, other consumers get nothing.
    pub fn take_for(
        &mut self,
        take: &Take,
        origin: Origin,
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        self.take_as(take, Some(&origin), now, taken)
    }

    /// Takes messages without a consumer identity.
    pub fn take(&mut self, take: &Take, now: Now, taken: &mut Taken) -> Result<(), Rejection> {
        self.take_as(take, None, now, taken)
    }

    /// Serves a take. Most takes get a single run of messages that are new to their group. This
    /// function is the fast path for them.
    fn take_as(
        &mut self,
        take: &Take,
        origin: Option<&Origin>,
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        taken.clear();
        if self.has_suspects() && self.take_suspect(take, origin.copied(), now, taken)? {
            return Ok(());
        }
        let Self { catalog, segments, leases, wheel, uses, .. } = self;
        let queue = catalog.get_mut(take.queue)?;
        let (group, holder) = check(take, queue)?;
        if holder.serves_all()
            && !queue.pause.takes
            && !leases.is_full()
            && !leases.lack_room()
            && let Some(piece) =
                queue.only_run(group, segments, limits(take, take.messages_max), now)
        {
            let consumer = origin.map_or(Consumer::NONE, |origin| Consumer::of(*origin));
            let delivery = Delivery { take, group, consumer, now };
            delivery.hand_over(queue, &[piece], Tables { segments, leases, wheel, uses }, taken);
            return Ok(());
        }
        self.take_some(take, group, origin.copied(), now, taken)
    }

    /// Handles a take for which the fast path in [`Store::take_as`] is not sufficient.
    #[inline(never)]
    pub(super) fn take_some(
        &mut self,
        take: &Take,
        group: usize,
        origin: Option<Origin>,
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        let queue = self.catalog.at_mut(take.queue.slot() as u32);
        queue.used_ns = now.ns;
        let holder = queue.groups.at(group);
        let spare = queue.offered(group).saturating_sub(holder.waits.wanted);
        if spare == 0 {
            if holder.delayed.is_some() {
                self.end_overdue(take.queue, now);
            }
            return self.take_nothing(take, group, origin);
        }
        let is_behind = holder.single_active || holder.waits.wanted > 0;
        let cut;
        let take = if self.leases.lack_room() && !take.acknowledged {
            let ration = self.ration(take.queue, group, now);
            if ration == 0 {
                self.end_overdue(take.queue, now);
                return self.take_nothing(take, group, origin);
            }
            cut = Take { messages_max: take.messages_max.min(ration), ..*take };
            &cut
        } else {
            take
        };
        let messages_max = take.messages_max.min(u32::try_from(spare).unwrap_or(u32::MAX));
        if is_behind {
            return self.take_behind(take, group, messages_max, origin, now, taken);
        }
        let consumer = origin.map_or(Consumer::NONE, Consumer::of);
        self.deliver_to_take(take, group, messages_max, consumer, now, taken)
    }

    /// Handles a take that gets no messages. The asker may still become the single active consumer
    /// of its group.
    #[inline(never)]
    pub(crate) fn take_nothing(
        &mut self,
        take: &Take,
        group: usize,
        origin: Option<Origin>,
    ) -> Result<(), Rejection> {
        let slot = take.queue.slot() as u32;
        if self.catalog.at(slot).groups.at(group).single_active
            && let Some(origin) = origin
            && !self.claim(GroupSlot { slot, group }, origin)
        {
            return Ok(());
        }
        self.catalog.at_mut(slot).rest(&mut self.segments, &mut self.discarded);
        Ok(())
    }

    /// Handles a take in a group that has a single active consumer or waiting consumers. Waiting
    /// consumers get the first messages, and this take gets the following ones.
    #[cold]
    fn take_behind(
        &mut self,
        take: &Take,
        group: usize,
        messages_max: u32,
        origin: Option<Origin>,
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        let place = GroupSlot { slot: take.queue.slot() as u32, group };
        let holder = self.catalog.at(place.slot).groups.at(group);
        let wanted = holder.waits.wanted;
        if holder.single_active
            && let Some(origin) = origin
            && !self.claim(place, origin)
        {
            return Ok(());
        }
        let consumer = origin.map_or(Consumer::NONE, Consumer::of);
        // Messages that are set aside would use up the turns of their tenants.
        if wanted == 0 || self.catalog.at(place.slot).controls_takes() {
            return self.deliver_to_take(take, group, messages_max, consumer, now, taken);
        }
        self.check_leases(take)?;
        let mut first = std::mem::take(&mut self.selection.first);
        let is_rest_known = self.set_aside(place, wanted, now, &mut first);
        let found = is_rest_known && self.collect_unexpired(place, limits(take, messages_max), now);
        for piece in first.drain(..) {
            self.make_ready(place, piece, now);
        }
        self.selection.first = first;
        taken.is_cold |= self.selection.is_cold;
        self.offer(take.queue, group);
        if found { self.hand_out(take, group, None, consumer, now, taken) } else { Ok(()) }
    }

    /// Moves a group's next messages to `aside`, up to `messages_max`. Returns false if there may
    /// be more, because the number of examined messages is limited.
    fn set_aside(
        &mut self,
        place: GroupSlot,
        messages_max: u64,
        now: Now,
        aside: &mut Vec<Piece>,
    ) -> bool {
        let mut left = messages_max;
        for _ in 0..COLLECTIONS_MAX {
            let limits = Budget {
                messages_max: u32::try_from(left).unwrap_or(u32::MAX),
                bytes_max: u32::MAX,
            };
            let is_all = self.collect_once(place, limits, now);
            left -= u64::from(self.selection.count);
            // The messages have not been delivered yet.
            let undelivered = |piece: Piece| Piece { deliveries: piece.deliveries - 1, ..piece };
            aside.extend(self.selection.pieces.drain(..).map(undelivered));
            if is_all || left == 0 {
                return true;
            }
        }
        false
    }

    /// Selects the next messages of a group that have not expired. Returns false if there are none.
    fn collect_unexpired(&mut self, place: GroupSlot, limits: Budget, now: Now) -> bool {
        for _ in 0..COLLECTIONS_MAX {
            let is_all = self.collect_once(place, limits, now);
            if is_all || self.selection.count > 0 {
                break;
            }
        }
        self.selection.count > 0
    }

    /// Selects the next messages of a group, and ends those that have expired. Returns true if it
    /// neither selected nor ended a message.
    fn collect_once(
        &mut self,
        GroupSlot { slot, group }: GroupSlot,
        limits: Budget,
        now: Now,
    ) -> bool {
        let Self { catalog, segments, selection, .. } = self;
        catalog.at_mut(slot).collect(group, segments, limits, now, selection);
        let is_all = selection.count == 0 && selection.expired.is_empty();
        self.end_culled(slot, group, now);
        is_all
    }

    /// Delivers messages to a group that has some ready. The caller must have checked the take's
    /// parameters.
    pub(crate) fn deliver(
        &mut self,
        take: &Take,
        group: usize,
        messages_max: u32,
        consumer: Consumer,
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        self.check_leases(take)?;
        let limits = limits(take, messages_max);
        let Self { catalog, segments, selection, .. } = self;
        let queue = catalog.get_mut(take.queue)?;
        if let Some(piece) = queue.only_run(group, segments, limits, now) {
            return self.hand_out(take, group, Some(piece), consumer, now, taken);
        }
        queue.collect(group, segments, limits, now, selection);
        self.deliver_selection(take, group, limits, consumer, now, taken)
    }

    /// Delivers the selected messages, and ends those that were found expired.
    #[inline(never)]
    fn deliver_selection(
        &mut self,
        take: &Take,
        group: usize,
        limits: Budget,
        consumer: Consumer,
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        let (holder, mut abandoned) = (GroupSlot { slot: take.queue.slot() as u32, group }, 0);
        loop {
            if !self.selection.expired.is_empty() {
                self.look_behind_expired(take, group, limits, now)?;
            }
            if self.selection.count == 0 {
                // All ready messages have expired, have busy keys or have to be loaded.
                taken.is_cold |= self.selection.is_cold;
                return Ok(());
            }
            abandoned += self.selection.count;
            if self.screen(holder, now) {
                return self.hand_out_unchecked(take, group, None, consumer, now, taken);
            } else if abandoned >= ABANDONED_PER_TAKE_MAX {
                return Ok(());
            }
            let queue = self.catalog.at_mut(holder.slot);
            queue.collect(group, &mut self.segments, limits, now, &mut self.selection);
        }
    }

    /// Ends messages that a take found expired. If the take has no other messages, searches again
    /// up to a limit, because the next messages with the same keys are ready now.
    #[cold]
    pub(crate) fn look_behind_expired(
        &mut self,
        take: &Take,
        group: usize,
        limits: Budget,
        now: Now,
    ) -> Result<(), Rejection> {
        let mut ended = 0;
        loop {
            ended += self.selection.sifted;
            self.end_culled(take.queue.slot() as u32, group, now);
            if self.selection.count > 0 || ended >= SIFTED_PER_TAKE_MAX {
                return Ok(());
            }
            let queue = self.catalog.get_mut(take.queue)?;
            queue.collect(group, &mut self.segments, limits, now, &mut self.selection);
            if self.selection.expired.is_empty() {
                return Ok(());
            }
        }
    }

    /// Refuses consumers that would take the results of steps away from a workflow.
    #[inline]
    pub fn check_consumer(&self, queue: QueueId, group: GroupId) -> Result<(), Rejection> {
        let is_default = |it: &Queue| it.groups.find(group).is_ok_and(|(_, it)| it.name.is_none());
        if !self.workflows.all.is_empty()
            && self.has_workflow(queue)
            && self.catalog.get(queue).is_ok_and(is_default)
        {
            let sentence = "the workflow itself takes the messages of this queue: browse them, or \
                create another group";
            return Err(Rejection::new(Code::InvalidOption, sentence));
        }
        Ok(())
    }
}

/// Checks the parameters of a take against the queue's options. Returns the group and its index.
#[inline]
pub(crate) fn check<'q>(take: &Take, queue: &'q Queue) -> Result<(usize, &'q Group), Rejection> {
    let invalid = |sentence| Err(Rejection::new(Code::InvalidOption, sentence));
    if take.lease_ms > LEASE_MS_MAX {
        return invalid("a lease lasts at most 43,200,000 ms (12 hours)");
    }
    if take.wait_ms > queue.options.wait_max_ms {
        return invalid("the wait is longer than the queue's wait_max_ms");
    }
    if take.messages_max == 0 {
        return invalid("a take asks for at least one message");
    }
    queue.groups.find(take.group)
}

impl Queue {
    /// Returns the number of messages that may be delivered to a group now. This is 0 while takes
    /// or the group are paused.
    #[inline(always)]
    pub fn offered(&self, group: usize) -> u64 {
        if self.pause.takes || self.groups.at(group).paused { 0 } else { self.logs.ready(group) }
    }

    /// Returns a group's next messages if they form a single run that fully serves the take, as is
    /// the case for most takes. Otherwise returns `None` and changes nothing.
    #[inline(always)]
    pub fn only_run(
        &mut self,
        group: usize,
        segments: &mut Segments,
        limits: Budget,
        now: Now,
    ) -> Option<Piece> {
        if !self.is_taken_in_order() || !FastPath::OnlyRun.is_on() {
            return None;
        }
        let piece = self.logs.first.only_run(segments, group, limits)?;
        let slot = piece.segment;
        FastPath::OnlyRun.note_in(|| self.states_of(segments, slot));
        Some(Piece { deliveries: 1, first_ms: short_ms(now), ..piece })
    }

    /// Returns true if no message needs to be examined before its delivery.
    #[inline(always)]
    pub fn is_taken_in_order(&self) -> bool {
        self.logs.is_single() && self.keys.is_none() && !self.is_mortal() && !self.controls_takes()
    }

    /// Counts the redeliveries among selected messages, and all of them against the limits.
    #[inline]
    pub(crate) fn count_selected(
        &mut self,
        segments: &mut Segments,
        group: usize,
        pieces: &[Piece],
        take: &Take,
        now: Now,
    ) {
        let again = pieces.iter().map(|piece| piece.count * u32::from(piece.deliveries > 1));
        self.groups.at_mut(group).counters.redeliveries += u64::from(again.sum::<u32>());
        if self.groups.at(group).waits.is_suspected {
            self.note_delivery_beside_suspects(group, pieces);
        }
        self.charge(segments, group, pieces, !take.acknowledged, now);
    }

    /// Replaces the selection by the next messages for a group.
    #[inline(never)]
    pub fn collect(
        &mut self,
        group: usize,
        segments: &mut Segments,
        limits: Budget,
        now: Now,
        selection: &mut Selection,
    ) {
        selection.begin(now);
        if self.is_taken_in_order() {
            selection.fill(&mut self.logs.first, group, segments, limits);
        } else {
            let allowed = if self.controls_takes() {
                self.begin_turns(segments, group, now)
            } else {
                u32::MAX
            };
            self.collect_by_priority(
                group,
                segments,
                Budget { messages_max: limits.messages_max.min(allowed), ..limits },
                now,
                selection,
            );
        }
    }

    #[cold]
    fn collect_by_priority(
        &mut self,
        group: usize,
        segments: &mut Segments,
        limits: Budget,
        now: Now,
        selection: &mut Selection,
    ) {
        self.collect_once(group, segments, limits, now, selection);
        // The take itself may have brought the tenants of some holders to their limits.
        if selection.count > 0
            && selection.wants_more(limits)
            && self.has_tenants()
            && self.pass_limited_holders(segments, group)
        {
            self.collect_once(group, segments, limits, now, selection);
        }
    }

    fn collect_once(
        &mut self,
        group: usize,
        segments: &mut Segments,
        limits: Budget,
        now: Now,
        selection: &mut Selection,
    ) {
        self.let_urgent_pass(segments, group, SIFTED_PER_TAKE_MAX);
        if self.logs.is_single() || self.options.priority == PriorityOrder::Strict {
            for priority in self.logs.urgent_first() {
                let log = GroupLog { group, priority };
                self.sift(log, SIFTED_PER_TAKE_MAX, segments, limits, now, selection);
                if self.let_urgent_pass(segments, group, SIFTED_PER_TAKE_MAX) {
                    self.sift(log, SIFTED_PER_TAKE_MAX, segments, limits, now, selection);
                }
                if selection.lacks_bytes && selection.is_series {
                    break;
                }
            }
            return;
        }
        self.collect_by_weight(group, segments, limits, now, selection);
    }

    /// Adds messages of one priority, except those that have expired or whose keys are busy. Stops
    /// examining messages when the selection has counted `sifted_max`.
    fn sift(
        &mut self,
        log @ GroupLog { group, priority }: GroupLog,
        sifted_max: u32,
        segments: &mut Segments,
        limits: Budget,
        now: Now,
        selection: &mut Selection,
    ) {
        if self.has_tenants() {
            return self.sift_in_turn(log, sifted_max, segments, limits, now, selection);
        }
        let (keyed, mortal) = (self.keys.is_some(), self.is_mortal());
        if !keyed && !mortal {
            return selection.fill(self.logs.at_mut(priority), group, segments, limits);
        }
        if !mortal && segments.outlined == 0 && FastPath::HeldKeys.is_on() {
            // These keep their own keys busy, so they need no look.
            let ready = &mut self.logs.at_mut(priority).cursors.at_mut(group).ready;
            let before = selection.pieces.len();
            ready.drain_first(|piece| selection.add_within(piece, limits));
            while !ready.is_empty() && selection.wants_more(limits) {
                match ready.take_first(segments, selection.left(limits), selection.count == 0) {
                    Some(piece) => selection.add(piece),
                    None => return selection.lacks_bytes = true,
                }
            }
            if selection.pieces.len() > before {
                FastPath::HeldKeys.note_in(|| self.states(segments, &selection.pieces[before..]));
            }
        }
        while selection.wants_more(limits) && selection.sifted < sifted_max {
            if !keyed && let Some(piece) = self.next_expired(segments, group, priority, now) {
                selection.sifted += EXPIRED_TOGETHER;
                selection.expired.push((piece, false));
                continue;
            }
            let claimed = self.logs.at(priority).cursors.at(group).returned() > 0;
            let Budget { messages_max: mut messages, bytes_max: bytes } = selection.left(limits);
            messages = messages.min(sifted_max - selection.sifted);
            if keyed && !claimed {
                // This limit does not apply to returned messages, since the messages that are set
                // aside wait for them.
                let room =
                    self.room_aside(segments, group, priority).min(sifted_max - selection.sifted);
                if room > 0
                    && FastPath::BusyKeys.is_on()
                    && let Some(sifted) = self.pass_busy_run(segments, group, priority, room)
                {
                    selection.sifted += sifted;
                    continue;
                }
                messages = messages.min(room);
            }
            if messages == 0 {
                break;
            }
            let log = self.logs.at_mut(priority);
            let left = Budget { messages_max: messages, bytes_max: bytes };
            let loaded = log.next_in_memory(segments, group, left);
            if loaded == 0 {
                selection.is_cold = true;
                break;
            }
            let piece = log.next_piece(segments, group, left.at_most(loaded), selection.count == 0);
            let Some(piece) = piece else { return selection.note_no_piece(log, group) };
            selection.sifted += piece.count;
            if mortal {
                let mut stretches = std::mem::take(&mut selection.stretches);
                self.cull(segments, piece, now, |piece, expired| stretches.push((piece, expired)));
                for (piece, expired) in stretches.drain(..) {
                    if expired {
                        selection.expired.push((piece, claimed));
                    } else {
                        self.pass(group, segments, piece, claimed, selection);
                    }
                }
                selection.stretches = stretches;
            } else {
                self.pass(group, segments, piece, claimed, selection);
            }
        }
    }

    /// Like [`Queue::sift`], while tenants take turns. These messages keep their keys busy already.
    fn sift_in_turn(
        &mut self,
        log: GroupLog,
        sifted_max: u32,
        segments: &Segments,
        limits: Budget,
        now: Now,
        selection: &mut Selection,
    ) {
        if !self.is_mortal() {
            let (mut turns, before) = (self.turns(log), selection.pieces.len());
            if segments.outlined == 0 && FastPath::TenantsTogether.is_on() {
                turns.serve_together(segments, limits, selection);
            }
            let together = before..selection.pieces.len();
            while turns.serve_one(segments, limits, selection, Selection::add) {}
            if !together.is_empty() {
                FastPath::TenantsTogether
                    .note_in(|| self.states(segments, &selection.pieces[together]));
            }
            return;
        }
        while selection.sifted < sifted_max {
            let mut next = None;
            self.turns(log).serve_one(segments, limits, selection, |_, one| next = Some(one));
            let Some(one) = next else { break };
            selection.sifted += 1;
            match self.has_expired(segments, &one, now) {
                true => selection.expired.push((one, true)),
                false => selection.add(one),
            }
        }
    }

    /// Removes and returns the next messages of a group if all of them are new to it and have
    /// expired by the queue's time to live.
    fn next_expired(
        &mut self,
        segments: &mut Segments,
        group: usize,
        priority: usize,
        now: Now,
    ) -> Option<Piece> {
        let cursor = self.logs.at(priority).cursors.at(group);
        if self.options.ttl_ms == 0 || cursor.returned() + cursor.suspects() > 0 {
            return None;
        }
        let (before_ms, needs_records) =
            (self.oldest_put_ms(now), self.options.dead_letter_expired);
        let log = self.logs.at_mut(priority);
        if needs_records && log.next_in_memory(segments, group, Budget::ONE) == 0 {
            return None;
        }
        let (_, expired) = log.first_put(segments, group, 0, before_ms)?;
        log.next_ahead(segments, group, Budget { messages_max: expired, bytes_max: u32::MAX }, true)
    }

    /// Adds the messages whose keys are free to the selection, and sets the remaining messages
    /// aside. Returned messages are always added, because they keep their own keys busy.
    fn pass(
        &mut self,
        group: usize,
        segments: &Segments,
        piece: Piece,
        claimed: bool,
        selection: &mut Selection,
    ) {
        if claimed || self.keys.is_none() {
            return selection.add(piece);
        }
        let states = &mut self.groups.at_mut(group).keys;
        states.claim_all(segments, piece, |piece| selection.add(piece));
    }
}
