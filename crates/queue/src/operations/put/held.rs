//! Holds puts until their queue has room, if that is the queue's policy.
//!
//! A held put is a copy of the request in a list of its queue. Any code that frees room calls
//! `Segments::note_room` for the queue. The held puts are then tried again in the order of their
//! arrival. Later puts do not overtake held ones.

use ringway_protocol::request::Put;
use ringway_protocol::{Code, FullPolicy, QueueId, Records, Rejection};
use ringway_requests::attention::Cause;

use crate::clock::{Now, deadline_ns};
use crate::containers::slab::NIL;
use crate::limits::HELD_BYTES_PER_ASKER_MAX;
use crate::log::timers::Timer;
use crate::operations::answers::{Answer, Asked};
use crate::origin::Origin;
use crate::state::free::FULL;
use crate::state::groups::GroupSlot;
use crate::state::placements::{Admission, Stored};
use crate::state::waits::{Asks, Place, Wait};
use crate::store::Store;

const NO_ROOM_IN_TIME: Rejection =
    Rejection::new(Code::QueueFull, "the queue was full for as long as a put may wait");

impl Store {
    /// Handles a refused put. Holds it if the queue is full, its policy is to hold puts, `origin`
    /// is known, and the limits for held puts allow it. Otherwise returns the refusal, which is
    /// counted if the batch did not fit.
    #[cold]
    pub(crate) fn hold_or_refuse(
        &mut self,
        put: &Put<'_>,
        origin: Option<Origin>,
        now: Now,
        why: Rejection,
    ) -> Result<Admission, Rejection> {
        let options = self.catalog.get(put.queue)?.options;
        if why.code == Code::QueueFull
            && options.full_policy == FullPolicy::Hold
            && options.wait_max_ms > 0
            && let Some(origin) = origin
            && self.may_hold(put, origin)
        {
            self.hold(put, origin, now);
            return Ok(Admission::Held);
        }
        if matches!(why.code, Code::QueueFull | Code::TooLarge) {
            let queue = self.catalog.get_mut(put.queue)?;
            queue.counters.refused += u64::from(put.records.count());
        }
        if why.code == Code::QueueFull {
            self.catalog.note(put.queue, Cause::QueueFull, now);
        }
        self.abandon_named(put.records);
        Err(why)
    }

    fn may_hold(&self, put: &Put<'_>, origin: Origin) -> bool {
        let bytes = put.records.as_bytes().len() as u64;
        let of_asker = self.waits.held_bytes(origin.asker());
        of_asker + bytes <= HELD_BYTES_PER_ASKER_MAX && !self.held_puts.is_full(bytes)
    }

    fn hold(&mut self, put: &Put<'_>, origin: Origin, now: Now) {
        let held = self.held_puts.keep(put);
        let queue = put.queue.slot() as u32;
        let slot = self.waits.create(Asks::Put(held), GroupSlot { slot: queue, group: 0 }, origin);
        let bytes = put.records.as_bytes().len() as u64;
        self.waits.hold_bytes(origin, bytes as i64);
        let queue = self.catalog.at_mut(queue);
        let at_ns = deadline_ns(now.ns, queue.options.wait_max_ms);
        self.segments.blobs.wait_with_put(put.records, at_ns);
        let wait = &mut self.waits[slot];
        wait.timer = Some(self.wheel.arm(at_ns, Timer::Wait(slot)));
        wait.place = Place::Held;
        queue.held_puts.list.append(&mut self.waits.slots, slot, Wait::links);
        queue.held_puts.puts += 1;
        queue.held_puts.bytes += bytes;
        self.segments.watched += u32::from(queue.held_puts.puts == 1);
    }

    /// Removes a held put from its queue's list, together with its timer and its copy.
    fn end_held_put(&mut self, slot: u32) {
        let wait = &mut self.waits[slot];
        if let Some(timer) = wait.timer.take() {
            self.wheel.disarm(timer);
        }
        let Wait { asks: Asks::Put(held), queue, origin, .. } = *wait else {
            unreachable!("only puts are in line");
        };
        wait.place = Place::Nowhere;
        let bytes = self.held_puts.slots[held].records.len() as u64;
        self.held_puts.drop(held);
        self.waits.hold_bytes(origin, -(bytes as i64));
        let held = &mut self.catalog.at_mut(queue).held_puts;
        held.list.unlink(&mut self.waits.slots, slot, Wait::links);
        held.puts -= 1;
        held.bytes -= bytes;
        self.segments.watched -= u32::from(held.puts == 0);
    }

    /// Answers a held put that has waited for its maximum time. The next one may fit now.
    pub(crate) fn give_up(&mut self, slot: u32) {
        let queue = self.waits[slot].queue;
        self.end_held_put(slot);
        self.waits.give_answer(slot, Err(NO_ROOM_IN_TIME));
        self.catalog.note(self.catalog.at(queue).id, Cause::QueueFull, self.segments.changes.now);
        self.segments.note_room(queue);
    }

    /// Removes a held put whose connection has ended. The next one may fit now.
    pub(crate) fn drop_held(&mut self, slot: u32) {
        let queue = self.waits[slot].queue;
        self.end_held_put(slot);
        self.waits.remove(slot);
        self.segments.note_room(queue);
    }

    /// Tries held puts of a queue again for a reason other than removed messages, for example
    /// because its limits were raised or because puts are no longer paused.
    pub(crate) fn try_held_puts(&mut self, queue: QueueId) {
        self.segments.note_room(queue.slot() as u32);
    }

    /// Refuses held puts of a queue with the reason `why`. Subtracts them from `left`, and stops at
    /// 0.
    pub(crate) fn refuse_held_puts(&mut self, queue: u32, why: Rejection, left: &mut u32) {
        while *left > 0 {
            let slot = self.catalog.at(queue).held_puts.list.first;
            if slot == NIL {
                return;
            }
            *left -= 1;
            self.end_held_put(slot);
            self.waits.give_answer(slot, Err(why));
        }
    }

    /// Refuses all held puts of all queues. Visits every queue.
    pub fn refuse_held(&mut self, why: Rejection) {
        let queues_held = self.catalog.iter().filter(|queue| queue.held_puts.puts > 0);
        let queues: Vec<u32> = queues_held.map(|queue| queue.id.slot() as u32).collect();
        queues.into_iter().for_each(|queue| self.refuse_held_puts(queue, why, &mut { u32::MAX }));
    }

    /// Returns the answer to the next held put that can be stored now, or that can never be stored.
    #[cold]
    pub(crate) fn next_admission(&mut self, now: Now, stored: &mut Stored) -> Option<Answer> {
        while let Some(queue) = self.segments.room.pop_front() {
            let Some(found) = self.catalog.find(queue) else { continue };
            let (id, slot) = (found.id, found.held_puts.list.first);
            if slot == NIL {
                continue;
            }
            let Wait { asks: Asks::Put(held), origin, .. } = self.waits[slot] else {
                unreachable!("only puts are in line");
            };
            let outcome = self.try_held(id, held, now, stored);
            let full = |why: &Rejection| matches!(why.code, Code::QueueFull | Code::Paused);
            if outcome.as_ref().is_err_and(full) {
                self.segments.room.retain(|other| *other != queue);
                continue;
            }
            self.end_held_put(slot);
            self.waits.remove(slot);
            // The queue's next held put may fit as well.
            self.segments.room.push_back(queue);
            return Some(Answer { origin, asked: Asked::Put, outcome });
        }
        None
    }

    /// Tries to store the first held put of a queue.
    fn try_held(
        &mut self,
        queue: QueueId,
        held: u32,
        now: Now,
        stored: &mut Stored,
    ) -> Result<(), Rejection> {
        let producer = self.held_puts.slots[held].producer;
        let (bytes, count) = self.held_puts.take_records(held);
        let outcome = if self.catalog.get(queue)?.has_no_room_for(&bytes, count) {
            Err(FULL)
        } else {
            let records = Records::parse(&bytes, count).expect("it was valid when it came");
            self.store(&Put { queue, producer, records }, super::Turn::First, now, stored)
        };
        self.held_puts.return_records(held, bytes);
        outcome
    }
}
