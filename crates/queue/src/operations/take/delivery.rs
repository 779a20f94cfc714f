//! Delivers selected messages: describes them to the consumer, and leases or acknowledges them.

use ringway_memory::PinnedSlice;
use ringway_protocol::reply::Run;
use ringway_protocol::request::Take;
use ringway_protocol::{Code, LeaseId, Rejection};

use crate::clock::{Now, deadline_ns};
use crate::containers::wheel::Wheel;
use crate::log::blobs::Blobs;
use crate::log::changes::{Change, List};
use crate::log::piece::Piece;
use crate::log::segments::Segments;
use crate::log::timers::Timer;
use crate::state::ending::Ending;
use crate::state::groups::GroupSlot;
use crate::state::leases::{Consumer, Leases, Terms};
use crate::state::queue::Queue;
use crate::state::quota::Uses;
use crate::store::Store;

impl Store {
    /// Refuses a take that needs a lease if the partition has no free one.
    #[inline]
    pub(crate) fn check_leases(&self, take: &Take) -> Result<(), Rejection> {
        if !take.acknowledged && self.leases.is_full() {
            let sentence = "the shard has as many leases as it may have";
            return Err(Rejection::new(Code::ResourceExhausted, sentence));
        }
        Ok(())
    }

    /// Delivers messages that were taken out of the group's ready messages: the piece `only` if it
    /// is given, and otherwise the selection without abandoned calls.
    #[inline]
    pub(crate) fn hand_out(
        &mut self,
        take: &Take,
        group: usize,
        only: Option<Piece>,
        consumer: Consumer,
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        // A single run has neither sessions nor times to live.
        if only.is_none() && !self.screen(GroupSlot { slot: take.queue.slot() as u32, group }, now)
        {
            return Ok(());
        }
        self.hand_out_unchecked(take, group, only, consumer, now, taken)
    }

    /// Ends the abandoned calls among the selected messages, and notes that the others leave the
    /// homes of their sessions. Returns false if there are no others.
    #[inline]
    pub(crate) fn screen(&mut self, holder: GroupSlot, now: Now) -> bool {
        let has_ended = self.end_abandoned_calls(holder, now);
        if self.sessions.has_homes() {
            for at in 0..self.selection.pieces.len() {
                self.interrupt_sessions(holder, self.selection.pieces[at], true);
            }
        }
        !has_ended || self.selection.count > 0
    }

    /// Like [`Store::hand_out`], if the caller has looked at calls and sessions itself.
    pub(crate) fn hand_out_unchecked(
        &mut self,
        take: &Take,
        group: usize,
        only: Option<Piece>,
        consumer: Consumer,
        now: Now,
        taken: &mut Taken,
    ) -> Result<(), Rejection> {
        let Self { catalog, selection, segments, leases, wheel, uses, .. } = self;
        let queue = catalog.get_mut(take.queue)?;
        let pieces = only.as_ref().map_or(&selection.pieces[..], std::slice::from_ref);
        queue.count_selected(segments, group, pieces, take, now);
        let delivery = Delivery { take, group, consumer, now };
        delivery.hand_over(queue, pieces, Tables { segments, leases, wheel, uses }, taken);
        Ok(())
    }

    /// Leases the selection to a move, which is no consumer.
    pub(crate) fn hand_to_move(&mut self, take: &Take, group: usize, now: Now, taken: &mut Taken) {
        let Self { catalog, selection, segments, leases, wheel, uses, .. } = self;
        let delivery = Delivery { take, group, consumer: Consumer::NONE, now };
        let queue = catalog.at_mut(take.queue.slot() as u32);
        delivery.hand_over(
            queue,
            &selection.pieces,
            Tables { segments, leases, wheel, uses },
            taken,
        );
        // No consumer has got anything.
        let group = queue.groups.at_mut(group);
        group.counters.takes -= u64::from(taken.count);
        group.untold_drops = std::mem::take(&mut taken.dropped);
    }
}

/// The result of a take. One value is reused for many takes.
#[derive(Debug)]
pub struct Taken {
    /// The lease, or [`LeaseId::NONE`] if there are no messages or they were acknowledged at once.
    pub lease: LeaseId,
    /// The duration of the lease in milliseconds, or 0 without a lease.
    pub lease_ms: u32,
    /// The number of messages.
    pub count: u32,
    /// How many messages of the group were dropped to make room since its last delivery.
    pub dropped: u32,
    /// The messages, in the order of their indices in the lease.
    pub runs: Vec<TakenRun>,
    /// Whether the next messages have to be loaded. If there are none, the take should be repeated
    /// after that.
    pub is_cold: bool,
}

/// Adjacent messages, and their records in wire format.
#[derive(Debug)]
pub struct TakenRun {
    /// The messages' sequences, and how often they have been delivered.
    pub run: Run,
    /// The records. Their memory does not change before this is dropped.
    pub slice: PinnedSlice,
}

impl Taken {
    /// Creates an empty result.
    pub const fn new() -> Self {
        let runs = Vec::new();
        Self { lease: LeaseId::NONE, lease_ms: 0, count: 0, dropped: 0, runs, is_cold: false }
    }

    /// Removes the result, and releases the memory of its records.
    #[inline]
    pub fn clear(&mut self) {
        (self.lease, self.lease_ms) = (LeaseId::NONE, 0);
        (self.count, self.dropped, self.is_cold) = (0, 0, false);
        self.runs.clear();
    }
}

impl Default for Taken {
    fn default() -> Self {
        Self::new()
    }
}

/// A delivery of messages: the request for it, and its consumer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery<'a> {
    pub take: &'a Take,
    pub group: usize,
    pub consumer: Consumer,
    pub now: Now,
}

/// The tables of a store that a delivery changes, beside its queue.
pub(super) struct Tables<'a> {
    pub segments: &'a mut Segments,
    pub leases: &'a mut Leases,
    pub wheel: &'a mut Wheel<Timer>,
    pub uses: &'a mut Uses,
}

impl Delivery<'_> {
    /// Delivers messages that were taken out of the group's ready messages, and leases or
    /// acknowledges them.
    #[inline(always)]
    pub fn hand_over(
        self,
        queue: &mut Queue,
        pieces: &[Piece],
        Tables { segments, leases, wheel, uses }: Tables<'_>,
        taken: &mut Taken,
    ) {
        let Self { take, group, consumer, now } = self;
        let count = pieces.iter().map(|piece| piece.count).sum();
        pin(segments, pieces, taken);
        let (holder, slot) = (queue.groups.at_mut(group), take.queue.slot() as u32);
        holder.note_consumer(slot, &mut segments.changes);
        holder.counters.takes += u64::from(count);
        let takes = holder.counters.takes;
        (taken.count, taken.dropped) = (count, std::mem::take(&mut holder.untold_drops));
        if take.acknowledged {
            settle_at_once(queue, group, pieces, segments, wheel, now);
        } else {
            holder.leased += u64::from(count);
            let lease_ms = if take.lease_ms == 0 { queue.options.lease_ms } else { take.lease_ms };
            let ends_ns = deadline_ns(now.ns, lease_ms);
            let terms = Terms { slot, group, consumer, ends_ns };
            let (lease, _) = leases.grant(terms, &mut holder.leases, pieces, count, wheel);
            (taken.lease, taken.lease_ms) = (lease, lease_ms);
            segments.changes.record(|| Change::Leased {
                queue: slot,
                group: group as u16,
                lease,
                ends_ns,
                messages: List::Values(pieces),
            });
        }
        queue.check_some(takes, count);
        uses.note(queue, now.ns);
    }
}

/// Acknowledges messages as they are delivered.
#[inline(never)]
pub(crate) fn settle_at_once(
    queue: &mut Queue,
    group: usize,
    pieces: &[Piece],
    segments: &mut Segments,
    wheel: &mut Wheel<Timer>,
    now: Now,
) {
    for piece in pieces {
        queue.groups.at_mut(group).counters.acks += u64::from(piece.count);
        if segments[piece.segment].names_blobs() {
            Blobs::outlive(segments, piece, queue, wheel, now);
        }
        queue.end_and_record(segments, group, piece, true, Ending::Done);
    }
}

/// Describes the messages to the consumer. Each piece has a slice of the segment's memory, which
/// does not change before the slice is dropped.
#[inline(always)]
fn pin(segments: &Segments, pieces: &[Piece], taken: &mut Taken) {
    let run = |piece: &Piece| {
        let Piece { sequence: first_sequence, count, deliveries, .. } = *piece;
        Run { first_sequence, count, deliveries }
    };
    if pieces.len() > 1 {
        // Scattered records are about to be copied.
        return taken.runs.extend(pieces.iter().map(|piece| {
            let slice = segments[piece.segment].pin_and_prefetch(piece.offset, piece.bytes);
            TakenRun { run: run(piece), slice }
        }));
    }
    for piece in pieces {
        let slice = segments[piece.segment].pin(piece.offset, piece.bytes);
        taken.runs.push(TakenRun { run: run(piece), slice });
    }
}
