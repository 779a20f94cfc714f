//! Counts the usage of queues against quotas, deletes unused queues, and keeps the facts about them
//! that all shards need.

use std::collections::BTreeMap;

use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::{QueueId, Rejection, SpreadOrder};

use crate::clock::Now;
use crate::log::changes::{Change, List};
use crate::log::timers::Timer;
use crate::state::queue::{KnownToPlane, Queue};
use crate::state::quota::{Ledger, QuotaUse, Quotas};
use crate::state::workflows::Workflows;
use crate::store::Store;

/// The facts about this store's queues that every shard of the plane needs: their bindings and
/// parts. Shards notify each other of changes. After a restart they get all facts from the stores.
impl Store {
    /// Notes that a queue was bound to a pattern.
    pub(crate) fn note_bound(&mut self, queue: u32, number: u64, pattern: &str) {
        self.segments.changes.record(|| Change::Bound { queue, number, pattern });
        self.known_to_plane(queue).patterns.insert(pattern.into(), number);
    }

    /// Notes that a binding was removed.
    pub(crate) fn note_unbound(&mut self, queue: u32, pattern: &str) {
        self.segments.changes.record(|| Change::Unbound { queue, pattern });
        self.known_to_plane(queue).patterns.remove(pattern);
    }

    /// Notes that a queue was spread over these parts, of which it is the first. A queue with only
    /// one part is not spread.
    pub(crate) fn note_spread(&mut self, queue: u32, order: SpreadOrder, parts: Vec<u64>) {
        let (per_key, list) = (order == SpreadOrder::PerKey, List::Values(&parts));
        self.segments.changes.record(|| Change::Spread { queue, per_key, parts: list });
        self.known_to_plane(queue).spread = (parts.len() > 1).then_some((order, parts));
    }

    fn known_to_plane(&mut self, queue: u32) -> &mut KnownToPlane {
        let rare = self.catalog.at_mut(queue).rare();
        rare.settings_bytes.set(None);
        &mut rare.known_to_plane
    }

    /// Notes a change of a queue's bindings: the number of a new binding, or `None` if it was
    /// removed.
    pub fn note_binding(&mut self, queue: QueueId, pattern: &str, number: Option<u64>) {
        if self.catalog.get(queue).is_err() {
            return;
        }
        match number {
            Some(number) => self.note_bound(queue.slot() as u32, number, pattern),
            None => self.note_unbound(queue.slot() as u32, pattern),
        }
    }

    /// Notes the parts of a spread queue, of which it is the first. Several requests can spread a
    /// queue at the same time, so parts that were noted before stay.
    pub fn note_parts(&mut self, queue: QueueId, order: SpreadOrder, parts: &[QueueId]) {
        let Ok(known) = self.catalog.get(queue).map(Queue::known_rare) else { return };
        let noted = known.and_then(|rare| rare.known_to_plane.spread.as_ref());
        let parts = match noted {
            Some((_, noted)) if noted.len() > parts.len() => noted.clone(),
            _ => parts.iter().map(|part| part.0).collect(),
        };
        self.note_spread(queue.slot() as u32, order, parts);
    }

    /// Tells a later part of a spread queue the id by which clients know it.
    pub fn note_whole(&mut self, part: QueueId, whole: QueueId) {
        if let Ok(part) = self.catalog.get_mut(part) {
            part.rare().whole = Some(whole);
        }
    }

    /// Notes that a spread queue has only the parts in `left`, because its other parts are deleted.
    pub fn note_parts_gone(&mut self, queue: QueueId, order: SpreadOrder, left: &[QueueId]) {
        if self.catalog.get(queue).is_ok() {
            let left = left.iter().map(|part| part.0).collect();
            self.note_spread(queue.slot() as u32, order, left);
        }
    }

    /// Returns the queues that have bindings or parts, which every shard has to know.
    pub fn all_known_to_plane(&self) -> impl Iterator<Item = (QueueId, &KnownToPlane)> {
        self.catalog
            .iter()
            .filter_map(|queue| Some((queue.id, &queue.known_rare()?.known_to_plane)))
    }

    /// Returns the queue of this store whose dead letters go to the queue `dead_letters`.
    pub fn queue_of_dead_letters(&self, dead_letters: QueueId) -> Option<QueueId> {
        let name = self.catalog.get(dead_letters).ok()?.name.as_str();
        self.catalog.open(name.strip_suffix(DEAD_LETTER_SUFFIX)?).ok()
    }

    /// Notes that the dead-letter queue of a part must be spread like its queue. The shard does
    /// this later.
    pub fn spread_dead_letters(&mut self, part: QueueId) {
        self.dead_letters_alone.push(part);
    }

    /// Returns the parts of spread queues in this store, except for first parts.
    pub fn further_parts(&self) -> Vec<QueueId> {
        let parts = self.catalog.iter().filter(|queue| queue.logs.part_number() > 0);
        parts.map(|queue| queue.id).collect()
    }

    /// Returns the number of a part of a spread queue.
    pub fn part_number(&self, part: QueueId) -> Result<u8, Rejection> {
        Ok(self.catalog.get(part)?.logs.part_number())
    }

    /// Returns the partition of this store, if it has ever had a queue.
    pub fn used_partition(&self) -> Option<u8> {
        self.catalog.slots_from(0).next().map(|_| self.catalog.shard())
    }

    /// Applies the quotas of a plane to all queues, existing and new, in place of earlier ones.
    pub fn set_quotas(&mut self, quotas: Quotas) {
        let is_same = match &self.uses.ledger {
            Some(ledger) => ledger.quotas.is(&quotas),
            None => quotas.is_empty(),
        };
        if is_same {
            return;
        }
        let shard = self.uses.first_partition.unwrap_or(self.catalog.shard().into());
        let mut ledger = Box::new(Ledger { quotas, shard, changed: Vec::new() });
        for queue in self.catalog.iter_mut() {
            // The queue's usage is not published under the new quotas yet.
            let rare = queue.rare();
            (rare.published, rare.stirred) = ((0, 0), false);
            queue.quotas = 0;
            ledger.place(queue);
        }
        self.uses.ledger = Some(ledger);
    }

    /// Publishes the current usage of the queues under quotas. Call it once a turn.
    #[inline]
    pub fn publish_usage(&mut self) {
        if let Some(ledger) = &self.uses.ledger
            && !ledger.changed.is_empty()
        {
            self.publish_changed();
        }
    }

    fn publish_changed(&mut self) {
        let Some(ledger) = &mut self.uses.ledger else { return };
        let mut changed = std::mem::take(&mut ledger.changed);
        for id in changed.drain(..) {
            let Ok(queue) = self.catalog.get_mut(id) else { continue };
            queue.rare().stirred = false;
            let held = held_by(queue, &self.workflows);
            ledger.publish(queue, held);
        }
        ledger.changed = changed;
    }

    /// Returns what the queues hold under the quotas of a plane that has yet to begin.
    pub fn use_of(&self, quotas: &Quotas) -> Vec<QuotaUse> {
        let (mut all, partition) = (BTreeMap::new(), self.catalog.shard());
        for queue in self.catalog.iter().take_while(|_| !quotas.is_empty()) {
            let (messages, bytes) = held_by(queue, &self.workflows);
            for quota in quotas.hashes_for(queue.name.as_str()) {
                let none = QuotaUse { partition, quota, ..QuotaUse::default() };
                let sum = all.entry(quota).or_insert(none);
                (sum.messages, sum.bytes) = (sum.messages + messages, sum.bytes + bytes);
            }
        }
        all.into_values().collect()
    }

    /// Refuses a put if it would exceed one of the quotas that apply to its queue.
    #[cold]
    pub(crate) fn check_quotas(
        &mut self,
        id: QueueId,
        messages: u64,
        bytes: u64,
    ) -> Result<(), Rejection> {
        self.publish_usage();
        let bits = self.catalog.get(id)?.quotas;
        let Some(ledger) = &self.uses.ledger else { return Ok(()) };
        ledger.quotas.check(bits, messages, bytes, self.uses.leeway)
    }

    /// Sets the time for functions that do not get it as an argument. Call it first in each turn.
    #[inline]
    pub fn tell_time(&mut self, now: Now) {
        self.uses.clock_ns = now.ns;
        self.segments.changes.tell_time(now);
    }

    /// Returns a queue that was deleted because it was not used. Returns each of them once.
    pub fn next_deleted(&mut self) -> Option<QueueId> {
        self.uses.deleted.pop_front()
    }

    /// Notes that a queue was used, and that its number of messages or bytes may have changed.
    #[inline]
    pub(crate) fn stir(&mut self, id: QueueId, now_ns: u64) {
        if let Ok(queue) = self.catalog.get_mut(id) {
            self.uses.note(queue, now_ns);
        }
    }

    /// Notes that a queue's number of messages or bytes may have changed. This does not count as
    /// use.
    pub(crate) fn note_held(&mut self, id: QueueId) {
        if let Some(ledger) = &mut self.uses.ledger
            && let Ok(queue) = self.catalog.get_mut(id)
            && queue.quotas != 0
        {
            ledger.note(queue);
        }
    }

    /// Arms the timer that deletes a queue if it is not used, or disarms it if the queue's options
    /// do not ask for that.
    pub(crate) fn watch_use(&mut self, slot: u32) {
        let queue = self.catalog.at_mut(slot);
        let at_ns = queue.idle_at_ns();
        if let Some(timer) = queue.known_rare().and_then(|rare| rare.idle) {
            self.wheel.disarm(timer);
            queue.rare().idle = None;
        }
        if let Some(at_ns) = at_ns {
            queue.rare().idle = Some(self.wheel.arm(at_ns, Timer::Idle(slot)));
        }
    }

    /// Restarts the idle time of all queues. The journal does not record which queues had waiting
    /// consumers, and these consumers need a moment to reconnect.
    pub fn count_all_as_used(&mut self, now: Now) {
        self.catalog.iter_mut().for_each(|queue| queue.used_ns = now.ns);
    }

    /// Deletes a queue if it was idle for long enough, and arms its timer again otherwise.
    pub(crate) fn look_at_use(&mut self, slot: u32, now: Now) {
        let queue = self.catalog.at_mut(slot);
        queue.rare().idle = None;
        if queue.is_in_use() {
            queue.used_ns = now.ns;
        } else if queue.idle_at_ns().is_some_and(|at_ns| at_ns <= now.ns) {
            let id = queue.id;
            self.delete(id).expect("the queue was just looked at");
            self.uses.deleted.push_back(id);
            return;
        }
        self.watch_use(slot);
    }

    /// Disarms the timers of a queue that is being deleted, and publishes that it holds nothing any
    /// more.
    pub(crate) fn forget_use(&mut self, slot: u32) {
        let queue = self.catalog.at_mut(slot);
        if let Some(ledger) = &mut self.uses.ledger {
            ledger.forget(queue);
        }
        if queue.known_rare().is_none() {
            return;
        }
        let rare = queue.rare();
        let moves = rare.featured.take().and_then(|it| it.moves.timer).map(|(_, timer)| timer);
        let timers = [rare.idle.take(), rare.kept.take(), rare.memory.take(), moves];
        for timer in timers.into_iter().flatten() {
            self.wheel.disarm(timer);
        }
    }
}

/// Returns the messages and bytes of a queue that count for quotas.
fn held_by(queue: &Queue, workflows: &Workflows) -> (u64, u64) {
    let scheduled = queue.control.as_ref().map_or(0, |it| it.schedules.bytes());
    let flow = workflows.all.get(&(queue.id.slot() as u32));
    let instances = flow.map_or(0, |entry| entry.workflow.open_bytes());
    (queue.logs.live(), queue.used_bytes() + scheduled + instances)
}
