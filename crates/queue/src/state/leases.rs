//! The leases of a partition: which consumer holds which messages, and until when.
//!
//! Lease ids ascend (see `ids`). This makes it possible to tell the id of an ended lease from an id
//! that was never issued, without storing either.

mod consumers;
pub(crate) mod size;

use std::collections::BTreeMap;
use std::rc::Rc;

use ringway_protocol::LeaseId;
use ringway_protocol::request::Settle;

pub use self::consumers::{Consumer, Late};
pub(crate) use self::consumers::{Consumers, LeasesByConsumer, Meanwhile};
use super::ending::Ending;
use super::reserve::Reserve;
use crate::clock::Now;
use crate::containers::bits::{alike, fill, has};
use crate::containers::heap::heap;
use crate::containers::ids::Ids;
use crate::containers::rarely::{Nothing, Rarely};
use crate::containers::slab::{Links, NIL, Slab, bypass, index_by_slot, prepend};
use crate::containers::tally::{Tally, Total};
use crate::containers::tracker::Tracker;
use crate::containers::wheel::{TimerId, Wheel};
use crate::log::changes::Change;
use crate::log::dead_letter::Reason;
use crate::log::piece::{Piece, Position};
use crate::log::segments::Segments;
use crate::log::share::LeaseShare;
use crate::log::timers::Timer;
use crate::state::groups::GroupSlot;

/// Nanoseconds in which a consumer can settle or extend a lease after the server has ended its
/// connection, or has started again.
pub(crate) const GRACE_NS: u64 = 5_000_000_000;

/// Maximum number of empty [`Many`] that are kept for later leases, and of pieces that fit them.
const SPARES_MAX: usize = 4096;
const SPARE_PIECES_MAX: usize = 32_768;

/// A lease, or a free slot. In a free slot `queue` is `NIL`.
///
/// Invariant: `unsettled` is the number of messages whose bit is not set. It is above 0 while the
/// lease exists.
#[derive(Debug)]
pub(crate) struct Lease {
    /// The lease's id. A free slot keeps the id of its last lease.
    pub id: LeaseId,
    /// The slot of the queue, and the index of the group.
    pub queue: u32,
    pub group: u16,
    pub taker: Taker,
    /// Whether the slot has to be counted again.
    pub is_changed: bool,
    pub(crate) consumer: Consumer,
    /// The slot of the subscription that got the messages, or `NIL`.
    pub subscription: u32,
    /// When the lease ends, on the monotonic clock.
    pub ends_ns: u64,
    /// The timer for the end of the lease. It stays armed when the lease ends early, and the next
    /// lease in this slot moves it.
    pub(crate) timer: Option<TimerId>,
    pub messages: u32,
    pub unsettled: u32,
    pub(crate) first: Piece,
    many: Rarely<Many>,
    /// One bit for each message, set when the message is settled. Leases of more than 64 messages
    /// have their bits in `many`.
    pub(crate) settled: u64,
    /// The neighbours in the group's list of leases.
    pub of_group: Links,
    /// The neighbours in the subscription's list of leases.
    pub of_subscription: Links,
    /// The position of the first message among all messages pushed to the subscription.
    pub position: u64,
    /// Settlements of earlier messages extend this lease only if they happen at this time or later.
    pub progress_from_ns: u64,
}

/// What only a lease with several pieces or many messages needs.
#[derive(Debug, Default)]
struct Many {
    /// The pieces after the first one, and for each the index of its first message.
    pieces: Vec<Piece>,
    starts: Vec<u32>,
    settled: Vec<u64>,
}

impl Nothing for Many {
    const NOTHING: &'static Self =
        &Self { pieces: Vec::new(), starts: Vec::new(), settled: Vec::new() };
}

/// What has taken the messages of a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Taker {
    /// A take, or a subscription of this store.
    Consumer,
    /// A move, or a subscription of the store whose changes this one has applied.
    Departed,
    /// The subscription of a pool, of which only the jobs in [`Leases::begun`] have begun.
    Pool,
    /// A receive of SQS that has an attempt id, or the last delivery of a message.
    Receiver,
}

/// Who gets a new lease, and until when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Terms {
    /// The slot of the queue, and the index of the group.
    pub slot: u32,
    pub group: usize,
    pub consumer: Consumer,
    pub ends_ns: u64,
}

impl Lease {
    #[inline]
    pub fn holder(&self) -> GroupSlot {
        GroupSlot { slot: self.queue, group: self.group.into() }
    }

    /// Cuts the messages of the given ranges out of the pieces and appends them to `found`. The
    /// ranges must ascend and not overlap.
    pub fn pieces_of(&self, segments: &Segments, claimed: &[(u32, u32)], found: &mut Vec<Piece>) {
        self.cut(segments, claimed, &[], found, |_| {});
    }

    /// Like [`Lease::pieces_of`]. A consumer often acknowledges most messages and then rejects the
    /// rest, so the second request needs the places that the first one has found.
    pub fn pieces_at_cuts(
        &self,
        segments: &Segments,
        claimed: &[(u32, u32)],
        cuts: &mut Cuts,
        found: &mut Vec<Piece>,
    ) {
        if cuts.lease == Some(self.id) {
            return self.cut(segments, claimed, &cuts.places, found, |_| {});
        }
        cuts.lease = Some(self.id);
        cuts.places.clear();
        self.cut(segments, claimed, &[], found, |cut| cuts.places.push(cut));
    }

    /// Reads no records for the `earlier` cuts, which ascend, and passes its own to `note`.
    #[inline(always)]
    fn cut(
        &self,
        segments: &Segments,
        claimed: &[(u32, u32)],
        mut earlier: &[Cut],
        found: &mut Vec<Piece>,
        mut note: impl FnMut(Cut),
    ) {
        debug_assert!(found.is_empty());
        // Many cuts read the lengths of most records, each of which would wait for the one before.
        let reads_most = earlier.is_empty() && claimed.len() > 1 + self.messages as usize / 32;
        let mut earlier_at = |index| {
            earlier = &earlier[earlier.iter().take_while(|cut| cut.index < index).count()..];
            earlier.first().filter(|cut| cut.index == index).map(|cut| cut.offset)
        };
        let Some((start, _)) = claimed.first() else { return };
        let Many { pieces, starts, .. } = &*self.many;
        let passed = starts.partition_point(|it| it <= start);
        let (mut base, mut piece) =
            passed.checked_sub(1).map_or((0, &self.first), |at| (starts[at], &pieces[at]));
        let mut pieces = pieces[passed..].iter();
        let mut known = piece.position();
        for (mut first, mut count) in claimed.iter().copied() {
            while count > 0 {
                if first >= base + piece.count {
                    base += piece.count;
                    piece = pieces.next().expect("the range was checked against the lease");
                    known = piece.position();
                    continue;
                }
                let segment = &segments[piece.segment];
                let here = count.min(base + piece.count - first);
                let sequence = piece.sequence + u64::from(first - base);
                let (offset, bytes) = if here == piece.count {
                    (piece.offset, piece.bytes)
                } else {
                    if reads_most && known.sequence == piece.sequence {
                        segment.prefetch_records(piece);
                    }
                    let offset = earlier_at(first).unwrap_or_else(|| segment.seek(known, sequence));
                    let bytes = match earlier_at(first + here) {
                        Some(end) => end - offset,
                        None => segment.span_from(sequence, offset, here),
                    };
                    if first > base {
                        note(Cut { index: first, offset });
                    }
                    if first + here < base + piece.count {
                        note(Cut { index: first + here, offset: offset + bytes });
                    }
                    (offset, bytes)
                };
                found.push(Piece { sequence, offset, bytes, count: here, ..*piece });
                known = Position { sequence: sequence + u64::from(here), offset: offset + bytes };
                (first, count) = (first + here, count - here);
            }
        }
    }

    /// Creates a free slot.
    pub(crate) fn new(first: Piece) -> Self {
        Self {
            id: LeaseId::NONE,
            queue: NIL,
            group: 0,
            taker: Taker::Consumer,
            is_changed: false,
            consumer: Consumer::NONE,
            subscription: NIL,
            ends_ns: 0,
            timer: None,
            messages: 0,
            unsettled: 0,
            first,
            many: Rarely::new(),
            settled: 0,
            of_group: Links::NONE,
            of_subscription: Links::NONE,
            position: 0,
            progress_from_ns: 0,
        }
    }

    /// Returns the pieces in the order of delivery. A piece is a run of adjacent messages in one
    /// segment.
    #[inline]
    pub fn pieces(&self) -> impl Iterator<Item = &Piece> {
        std::iter::once(&self.first).chain(&self.many.pieces)
    }

    /// Appends all pieces to a vector.
    pub fn append_pieces(&self, to: &mut Vec<Piece>) {
        to.push(self.first);
        to.extend_from_slice(&self.many.pieces);
    }

    /// Returns the messages in their order, with placeholders for settled ones.
    pub fn pieces_with_gaps(&self, segments: &Segments) -> Vec<Piece> {
        let (mut pieces, mut found, mut at) = (Vec::new(), Vec::new(), 0);
        while at < self.messages {
            let unsettled = self.first_unsettled(at);
            if unsettled > at {
                pieces.push(Piece::settled(unsettled - at));
            }
            let end = (unsettled..self.messages).find(|index| self.is_settled(*index));
            let end = end.unwrap_or(self.messages);
            if unsettled < end {
                self.pieces_of(segments, &[(unsettled, end - unsettled)], &mut found);
                pieces.append(&mut found);
            }
            at = end;
        }
        pieces
    }

    /// Returns the messages that are not settled.
    pub fn unsettled_pieces(&self, segments: &Segments) -> impl Iterator<Item = Piece> + use<> {
        self.pieces_with_gaps(segments).into_iter().filter(|piece| !piece.is_settled())
    }

    /// Sets when the lease in this slot ends.
    ///
    /// Leases that end in the same tick end in the order of their last call of this function. So a
    /// timer that is still armed for the slot is moved.
    #[inline(always)]
    pub(crate) fn end_at(&mut self, slot: u32, ends_ns: u64, wheel: &mut Wheel<Timer>) {
        self.ends_ns = ends_ns;
        match self.timer {
            Some(timer) => wheel.rearm(timer, ends_ns),
            None => self.timer = Some(wheel.arm(ends_ns, Timer::Lease(slot))),
        }
    }

    fn bits(&mut self) -> &mut [u64] {
        if self.messages <= 64 {
            std::slice::from_mut(&mut self.settled)
        } else {
            &mut self.many.settled
        }
    }

    /// Returns true if the message at this index is settled.
    pub fn is_settled(&self, index: u32) -> bool {
        let bits = match self.messages <= 64 {
            true => std::slice::from_ref(&self.settled),
            false => &self.many.settled,
        };
        has(bits, index)
    }

    /// Returns true if the lease contains all of these messages and none of them is settled.
    pub fn has_unsettled(&self, first: u32, count: u32) -> bool {
        first.checked_add(count).is_some_and(|end| end <= self.messages)
            && (first..first + count).all(|index| !self.is_settled(index))
    }

    /// Returns the index of the first unsettled message at or after `from`, or `messages` if there
    /// is none.
    pub fn first_unsettled(&self, from: u32) -> u32 {
        (from..self.messages).find(|index| !self.is_settled(*index)).unwrap_or(self.messages)
    }

    /// Marks a range of messages as settled. Calls `visit(first, count, was_settled)` for each
    /// stretch of the range, in order.
    pub fn claim(&mut self, first: u32, count: u32, mut visit: impl FnMut(u32, u32, bool)) {
        debug_assert!(count > 0 && first + count <= self.messages);
        let (mut at, end) = (first, first + count);
        while at < end {
            let was_settled = self.is_settled(at);
            let bits = self.bits();
            let length = alike(bits, at, end, was_settled);
            if !was_settled {
                fill(bits, at, length);
                self.unsettled -= length;
            }
            visit(at, length, was_settled);
            at += length;
        }
    }
}

/// The places at which the first request for a part of a lease has cut its pieces. Only the latest
/// such lease is kept.
#[derive(Debug, Default)]
pub(crate) struct Cuts {
    lease: Option<LeaseId>,
    places: Vec<Cut>,
}

/// The offset in its segment of a lease's message that is not the first one of its piece.
#[derive(Clone, Copy, Debug)]
struct Cut {
    index: u32,
    offset: u32,
}

/// The result of looking up a lease's id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Found {
    /// The lease exists and belongs to this queue. It is in this slot.
    Live(u32),
    /// The lease has ended, possibly in an earlier run of the server.
    Stale,
    /// The id was never issued, or the lease belongs to another queue.
    Unknown,
}

/// All leases of a partition.
#[derive(Debug)]
pub(crate) struct Leases {
    pub ids: Ids,
    pub consumers: Consumers,
    pub slots: Slab<Lease>,
    pub tracker: Tracker<LeaseShare>,
    /// The number of leases, and its limit for the shard.
    count: Tally,
    active_max: usize,
    /// The messages of these leases, without the first one of each.
    pub further: Tally,
    pub reserve: Rc<Reserve>,
    spares: Vec<Rarely<Many>>,
    spare_pieces: usize,
    /// A consumer whose lease has expired recently. It is stored here until the shard reports it.
    pub late: Option<Late>,
    /// The earliest time at which the next late consumer is noted.
    pub(crate) late_again_ns: u64,
    /// The jobs that pools have begun, by the slot of their lease and their sequence, with the
    /// pool's limit of attempts or 0. An entry stays until a pool gets the slot again.
    pub begun: BTreeMap<(u32, u64), u32>,
    /// The hashes of attempt ids by the slots of their leases, and the reverse for each queue. An
    /// entry stays until a receive gets the slot again.
    attempts: BTreeMap<u32, (u32, u64)>,
    attempted: BTreeMap<(u32, u64), u32>,
    /// The time of the last change that the store has applied.
    pub applied_ns: u64,
}

impl Leases {
    pub fn new(shard: u8, active_max: usize) -> Self {
        let (slots, count, spares) = Default::default();
        let (ids, consumers) = (Ids::new(shard), Consumers::new(shard));
        let (late, late_again_ns) = (None, 0);
        Self {
            ids,
            consumers,
            slots,
            count,
            active_max,
            further: Tally::default(),
            reserve: Rc::default(),
            spares,
            spare_pieces: 0,
            tracker: Tracker::default(),
            late,
            late_again_ns,
            begun: BTreeMap::new(),
            attempts: BTreeMap::new(),
            attempted: BTreeMap::new(),
            applied_ns: 0,
        }
    }

    /// Counts the leases together with those of the other stores of a shard.
    pub fn join(&mut self, total: &Total, by_consumer: &LeasesByConsumer) {
        self.count.join(total);
        self.consumers.leases = by_consumer.clone();
        for lease in self.slots.iter().filter(|lease| lease.queue != NIL) {
            self.consumers.add_leases(lease.consumer, 1);
        }
    }

    /// Lets the leases belong to no known consumer. [`Leases::join`] has to follow.
    pub fn forget_consumers(&mut self) {
        (0..self.slots.slots() as u32).for_each(|slot| self.slots[slot].consumer = Consumer::NONE);
        self.consumers.forget_suspects();
        self.late = None;
    }

    #[inline]
    pub fn is_full(&self) -> bool {
        self.count.total() >= self.active_max
    }

    /// Returns the number of messages in the leases of the shard, settled ones included.
    #[inline]
    pub fn messages(&self) -> usize {
        self.count.total() + self.further.total()
    }

    /// Returns true if the retries of further messages may have no room.
    #[inline]
    pub fn lack_room(&self) -> bool {
        self.messages() >= self.reserve.room.get()
    }

    /// Returns how many more leases the shard may have.
    pub fn room(&self) -> usize {
        self.active_max.saturating_sub(self.count.total())
    }

    /// Creates a lease of at least one piece and inserts it at the front of its group's list.
    /// Returns its id and slot.
    #[inline(always)]
    pub fn grant(
        &mut self,
        terms: Terms,
        list: &mut u32,
        pieces: &[Piece],
        messages: u32,
        wheel: &mut Wheel<Timer>,
    ) -> (LeaseId, u32) {
        self.count_granted(terms.consumer, 1);
        let (id, slot) = self.link(terms, list, pieces[0], messages, wheel);
        if messages > 1 {
            self.further.add(messages as usize - 1);
        }
        if pieces.len() > 1 || messages > 64 {
            self.note_many(slot, pieces);
        }
        (id, slot)
    }

    /// Counts leases that [`Leases::link`] creates.
    #[inline(always)]
    pub fn count_granted(&mut self, consumer: Consumer, leases: u32) {
        self.consumers.add_leases(consumer, leases);
        self.count.add(leases as usize);
    }

    /// The part of [`Leases::grant`] that a series needs for each of its leases.
    #[inline(always)]
    pub fn link(
        &mut self,
        terms: Terms,
        list: &mut u32,
        first: Piece,
        messages: u32,
        wheel: &mut Wheel<Timer>,
    ) -> (LeaseId, u32) {
        let Terms { slot: queue, group, consumer, ends_ns } = terms;
        let slot = self.slots.reuse(|| Lease::new(first));
        let id = LeaseId(self.ids.make(slot));
        prepend(list, &mut self.slots, slot, |lease| &mut lease.of_group);
        let lease = &mut self[slot];
        lease.id = id;
        (lease.queue, lease.group, lease.consumer) = (queue, group as u16, consumer);
        (lease.messages, lease.unsettled) = (messages, messages);
        lease.first = first;
        (lease.settled, lease.subscription, lease.taker) = (0, NIL, Taker::Consumer);
        lease.end_at(slot, ends_ns, wheel);
        (id, slot)
    }

    /// Gives the lease that was just granted the id that it has in another store.
    #[inline]
    pub fn rename_last(&mut self, made: LeaseId, slot: u32, id: LeaseId) {
        if made != id {
            self.ids.rename_last(made.0, id.0);
            self[slot].id = id;
        }
    }

    /// Stores the additional state of a lease with several messages.
    fn note_many(&mut self, slot: u32, pieces: &[Piece]) {
        let lease = &mut self.slots[slot];
        lease.many = self.spares.pop().unwrap_or_default();
        self.spare_pieces -= lease.many.pieces.capacity();
        let (many, mut index) = (&mut *lease.many, 0);
        many.pieces.extend_from_slice(&pieces[1..]);
        many.starts.extend(pieces[..pieces.len() - 1].iter().map(|piece| {
            index += piece.count;
            index
        }));
        many.settled.resize((lease.messages as usize).div_ceil(64), 0);
    }

    /// Releases the memory that [`Leases::note_many`] has used.
    fn forget_many(&mut self, slot: u32) {
        let mut many = std::mem::take(&mut self.slots[slot].many);
        let pieces = self.spare_pieces + many.pieces.capacity();
        if !many.settled.is_empty() && self.spares.len() < SPARES_MAX && pieces <= SPARE_PIECES_MAX
        {
            self.spare_pieces = pieces;
            many.pieces.clear();
            many.starts.clear();
            many.settled.clear();
            self.spares.push(many);
        }
    }

    /// Returns the leases of the group whose list begins at this slot.
    pub fn of_group(&self, first: u32) -> impl Iterator<Item = &Lease> {
        std::iter::successors(self.slots.get(first), |lease| self.slots.get(lease.of_group.next))
    }

    /// Returns the slots from `slot` on, free ones included.
    pub fn iter_from(&self, slot: u32) -> impl Iterator<Item = (u32, &Lease)> {
        (slot..u32::MAX).zip(self.slots.iter().skip(slot as usize))
    }

    /// Looks up the lease that a client names for a queue.
    #[inline(always)]
    pub fn find(&self, queue: u32, id: LeaseId) -> Found {
        match self.slot(id) {
            Some(slot) if self[slot].queue == queue => Found::Live(slot),
            None if self.ids.is_past(id.0) => Found::Stale,
            _ => Found::Unknown,
        }
    }

    /// Returns the slot of a lease that has not ended.
    #[inline]
    pub fn slot(&self, id: LeaseId) -> Option<u32> {
        self.ids.slot(id.0).filter(|slot| self[*slot].id == id)
    }

    /// Returns the slot of a lease if `settle` names all of its messages and none of them is
    /// settled yet, as most acknowledgements do.
    #[inline(always)]
    pub fn whole(&self, settle: &Settle<'_>) -> Option<u32> {
        let Found::Live(slot) = self.find(settle.queue.slot() as u32, settle.lease) else {
            return None;
        };
        let lease = &self[slot];
        let named = settle.ranges.len() == 1
            && settle.ranges.iter().all(|range| (range.first, range.count) == (0, lease.messages));
        (named && lease.unsettled == lease.messages).then_some(slot)
    }

    /// Ends a lease. From now on its id is stale.
    #[inline(always)]
    pub fn end(&mut self, slot: u32, list: &mut u32) {
        let Lease { consumer, messages, .. } = self.slots[slot];
        self.unlink(slot, list);
        if messages > 1 {
            self.further.subtract(messages as usize - 1);
            self.forget_many(slot);
        }
        self.count_ended(consumer, 1);
    }

    /// Counts leases that [`Leases::unlink`] has ended.
    #[inline(always)]
    pub fn count_ended(&mut self, consumer: Consumer, leases: u32) {
        self.consumers.end_leases(consumer, leases);
        self.count.subtract(leases as usize);
    }

    /// The part of [`Leases::end`] that a series needs for each of its leases.
    #[inline(always)]
    pub fn unlink(&mut self, slot: u32, list: &mut u32) {
        let lease = &mut self[slot];
        lease.queue = NIL;
        let id = lease.id;
        let neighbours = bypass(&mut self.slots, slot, |lease| &mut lease.of_group);
        if neighbours.previous == NIL {
            *list = neighbours.next;
        }
        self.ids.end(id.0);
        self.slots.free(slot);
    }

    /// Sets when a lease ends.
    pub fn end_at(&mut self, slot: u32, ends_ns: u64, wheel: &mut Wheel<Timer>) {
        self[slot].end_at(slot, ends_ns, wheel);
    }

    /// Handles the timer of a slot. Returns true if the slot contains a lease, which is over now.
    /// The slot can be free because a lease that is settled early leaves its timer armed.
    pub fn is_over(&mut self, slot: u32) -> bool {
        let lease = &mut self[slot];
        lease.timer = None;
        lease.queue != NIL
    }
}

/// Knows which jobs pools have begun, and which leases belong to receives.
impl Leases {
    /// Notes that a lease belongs to a receive, whose attempt id has this hash, or 0.
    pub fn give_to_receiver(&mut self, slot: u32, attempt: u64) {
        self[slot].taker = Taker::Receiver;
        if let Some(old) = self.attempts.remove(&slot)
            && self.attempted.get(&old) == Some(&slot)
        {
            self.attempted.remove(&old);
        }
        if attempt != 0 {
            let named = (self[slot].queue, attempt);
            self.attempts.insert(slot, named);
            self.attempted.insert(named, slot);
        }
    }

    /// Notes that an attempt id has passed to a lease that this store does not have.
    pub fn forget_attempt(&mut self, queue: u32, attempt: u64) {
        self.attempted.remove(&(queue, attempt));
    }

    /// Returns the slot of the newest lease of an attempt, unless that has ended.
    pub fn of_attempt(&self, queue: u32, attempt: u64) -> Option<u32> {
        let is_live =
            |slot: &u32| self[*slot].queue == queue && self[*slot].taker == Taker::Receiver;
        self.attempted.get(&(queue, attempt)).copied().filter(is_live)
    }

    /// Notes that a lease belongs to a pool, which has begun none of its jobs.
    pub fn give_to_pool(&mut self, slot: u32) {
        self[slot].taker = Taker::Pool;
        self.begun.extract_if((slot, 0)..=(slot, u64::MAX), |_, _| true).for_each(drop);
    }

    /// Returns the pool's limit of attempts for a job, or 0, if a pool has begun it.
    pub fn begun_with(&self, slot: u32, sequence: u64) -> Option<u32> {
        self.begun.get(&(slot, sequence)).copied().filter(|_| self[slot].taker == Taker::Pool)
    }

    /// Passes the taker of a lease and its begun jobs on as changes.
    pub fn write_taker<E>(
        &self,
        &Lease { queue, id: lease, taker, .. }: &Lease,
        mut write: impl FnMut(&Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        match taker {
            Taker::Consumer => return Ok(()),
            Taker::Departed => return write(&Change::Pushed { queue, lease }),
            Taker::Receiver => {
                let slot = self.slot(lease).expect("the lease exists");
                let is_newest = |named: &&(u32, u64)| self.attempted.get(named) == Some(&slot);
                let attempt = self.attempts.get(&slot).filter(is_newest).map_or(0, |it| it.1);
                return write(&Change::Received { queue, lease, attempt });
            }
            Taker::Pool => write(&Change::Pooled { queue, lease })?,
        }
        let slot = self.slot(lease).expect("the lease exists");
        self.begun.range((slot, 0)..=(slot, u64::MAX)).try_for_each(
            |(&(_, sequence), &attempts_max)| {
                write(&Change::Begun { queue, lease, sequence, attempts_max })
            },
        )
    }
}

index_by_slot!(Leases, Lease, tracker);

/// What happens to messages when their lease, or their part of it, ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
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
    /// Like `GivenBack`, for a job whose pool is lost after beginning it with this limit of
    /// attempts, or 0.
    Abandoned(u32, Now),
    /// A job has failed, has attempts left, and is ready again after so many milliseconds.
    Retried(u32, Now),
    /// A job is ready again after so many milliseconds, and this delivery does not count.
    Postponed(u32, Now),
    /// The messages become dead letters.
    Dead(Reason, Now),
    /// The messages become ready again at once, and this delivery does not count.
    Undelivered(Now),
    /// The messages end without their consumer.
    Deleted(Ending),
}

heap!(Cuts: places);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn claims_are_settled_once_across_words() {
        let (mut leases, mut list) = (Leases::new(0, 10), NIL);
        let piece = Piece::unseen(0, 0, 0, 200);
        let terms = Terms { slot: 0, group: 0, consumer: Consumer::NONE, ends_ns: 0 };
        let (_, slot) = leases.grant(terms, &mut list, &[piece], 200, &mut Wheel::new());
        let mut claim = |first, count| {
            let mut seen = Vec::new();
            leases[slot].claim(first, count, |first, count, was| seen.push((first, count, was)));
            (seen, leases[slot].unsettled)
        };
        assert_eq!(claim(60, 10), (vec![(60, 10, false)], 190));
        assert_eq!(claim(64, 64), (vec![(64, 6, true), (70, 58, false)], 132));
        let all = vec![(0, 60, false), (60, 68, true), (128, 72, false)];
        assert_eq!(claim(0, 200), (all, 0));
        assert_eq!(claim(199, 1), (vec![(199, 1, true)], 0));
    }
}
