//! Keeps calls from beginning after their callers have left.
//!
//! A caller waits at its reply queue. If that loses its consumer and gets no other, all shards are
//! told, since the calls can be in any queue. Each of them ends when its turn comes.

use ringway_protocol::name::REPLIES_PREFIX;

use crate::clock::Now;
use crate::limits::{CALLER_AWAY_AT_START_NS, CALLER_AWAY_NS};
use crate::log::notices::Notice;
use crate::log::piece::Piece;
use crate::log::timers::Timer;
use crate::state::departures::{Absence, Mark};
use crate::state::ending::Ending;
use crate::state::groups::GroupSlot;
use crate::store::Store;

impl Store {
    /// Notes that a consumer of the queue in `slot` has stopped waiting without an answer.
    pub(crate) fn note_lost_consumer(&mut self, slot: u32, now: Now) {
        self.await_caller(slot, now.ns + CALLER_AWAY_NS);
    }

    /// Gives the callers of another plane time to connect again.
    pub(crate) fn await_callers(&mut self, now: Now) {
        let all = self.catalog.iter().filter(|it| it.name.as_str().starts_with(REPLIES_PREFIX));
        for slot in Vec::from_iter(all.map(|queue| queue.id.slot() as u32)) {
            self.await_caller(slot, now.ns + CALLER_AWAY_AT_START_NS);
        }
    }

    fn await_caller(&mut self, slot: u32, until_ns: u64) {
        let Some(queue) = self.catalog.find(slot) else { return };
        let name = queue.name.as_str();
        if name.starts_with(REPLIES_PREFIX) {
            let (mark, takes) = (Mark::of_caller(name.as_bytes()), queue.counted(|it| it.takes));
            let absence = Absence { queue: queue.id, mark, until_ns, takes };
            if self.callers.absent.insert(slot, absence).is_none() {
                self.wheel.arm(until_ns, Timer::Caller(slot));
            }
        }
    }

    /// Tells all shards if the caller has not returned to the reply queue in `slot`.
    pub(crate) fn look_for_caller(&mut self, slot: u32, now: Now) {
        let Absence { queue, mark, until_ns, takes } = self.callers.absent[&slot];
        if now.ns < until_ns {
            self.wheel.arm(until_ns, Timer::Caller(slot));
            return;
        }
        self.callers.absent.remove(&slot);
        let has_returned = self.catalog.get(queue).is_ok_and(|queue| {
            queue.counted(|it| it.takes) != takes
                || queue.groups.iter().any(|(_, group)| !group.waits.is_deserted())
        });
        self.segments.notices.extend((!has_returned).then_some(Notice::Left(mark.0)));
    }

    /// Notes for all stores of the shard that a caller has left, or has withdrawn a call.
    pub fn note_departure(&mut self, mark: Mark, now: Now) {
        self.callers.departures.borrow_mut().note(mark, now.ms());
    }

    /// Returns true if a message is a call for which its caller no longer waits.
    pub(crate) fn is_abandoned(&self, one: &Piece) -> bool {
        let put_ms = || self.segments[one.segment].put_at_ms(one.sequence);
        self.callers.departures.borrow().concern(&self.segments.traits_of(one), put_ms)
    }

    /// Ends the selected messages that are such calls. Returns true if there were any.
    #[inline]
    pub(crate) fn end_abandoned_calls(&mut self, holder: GroupSlot, now: Now) -> bool {
        let queue = self.catalog.at(holder.slot);
        queue.mortal
            && queue.has_headers
            && !self.callers.departures.borrow().is_empty()
            && self.sift_calls(holder, now)
    }

    #[inline(never)]
    fn sift_calls(&mut self, holder: GroupSlot, now: Now) -> bool {
        let (mut abandoned, departures) = (Vec::new(), self.callers.departures.borrow());
        for piece in &self.selection.pieces {
            let segment = &self.segments[piece.segment];
            segment.for_each_traits(*piece, |one, traits| {
                let is_abandoned = departures.concern(&traits, || segment.put_at_ms(one.sequence));
                abandoned.extend(is_abandoned.then_some(one.sequence));
            });
        }
        drop(departures);
        if abandoned.is_empty() {
            return false;
        }
        let (mut abandoned, mut others) = (abandoned.into_iter().peekable(), Vec::new());
        for mut rest in std::mem::take(&mut self.selection.pieces) {
            rest.deliveries -= 1;
            while rest.count > 0 {
                let one = rest.split_front(1, self.segments[rest.segment].span(rest.offset, 1));
                if abandoned.next_if_eq(&one.sequence).is_none() {
                    others.push(one);
                    continue;
                }
                self.catalog.at_mut(holder.slot).groups.at_mut(holder.group).counters.removed += 1;
                self.end(holder, &one, true, Ending::Abandoned);
            }
        }
        self.selection.fill_with(others, now);
        let id = self.catalog.at(holder.slot).id;
        self.stir(id, now.ns);
        self.offer(id, holder.group);
        true
    }
}
