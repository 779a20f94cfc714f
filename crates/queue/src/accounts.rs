//! The accounts of a store: its bytes in memory and in the next checkpoint, by queue and by kind.
//!
//! Each structure computes its size from its capacities. The tables of queues, segments, blobs and
//! leases [note](crate::containers::tracker) which of their objects they have lent for a change. A
//! *count* measures only these again, and corrects the sums. So a request pays nothing for the
//! accounts, and a count does not depend on the size of a backlog.

mod checks;
mod gauges;
mod report;
mod tidying;

use ringway_protocol::{QueueId, Rejection};

pub(crate) use self::tidying::TIDYINGS;
use crate::containers::heap::{Heap, heap};
use crate::containers::slab::NIL;
use crate::limits::{COUNT_NS, COUNTED_PER_CALL_MAX};
use crate::log::blobs::Blob;
use crate::log::logs::SCHEDULED;
use crate::log::segment::Segment;
use crate::log::share::{Bytes, LeaseShare, Share};
use crate::state::account::{Account, Owned};
use crate::state::catalog::Catalog;
use crate::state::leases::Lease;
use crate::state::queue::Queue;
use crate::state::workflows::Workflows;
use crate::store::Store;

/// Bytes of the changes `Began` and `Time` around the state of a store.
const FRAME_BYTES: u64 = 21 + 17;
/// Runs of records that are read in the time in which one object is counted.
const RUNS_PER_OBJECT: usize = 32;
/// The archive needs a byte of memory for the places and checksums of so many stored bytes.
const BYTES_PER_PLACE_BYTE: u64 = 256;

// The tables that all queues share, without the memory of the objects in them.
heap!(
    Store: catalog, segments, leases, waits, sleepers, subscriptions, leaving, held_puts, prepared,
    wheel, offers, starved, suspected, purges, workflows, steps, controlled, due_moves, sessions,
    uses, schedule, scratch, selection, claimed, cuts, ending, stretches, record, dead_letter,
    dead_letters_alone, refusals, lost_steps; each purges
);

impl Store {
    /// Returns the bytes that the store had allocated at the last count.
    pub fn memory_bytes(&self) -> u64 {
        let shared = self.heap_bytes()
            + self.callers.told.heap_bytes()
            + self.callers.absent.heap_bytes()
            + self.books.reader.heap_bytes()
            + self.rationed.groups.heap_bytes()
            + self.segments.wanted_bytes.get();
        shared as u64 + self.books.objects.memory + self.catalog.counted.bytes.memory
    }

    /// Returns the most bytes that its state at the last count has in a checkpoint.
    #[inline]
    pub fn checkpoint_bytes(&self) -> u64 {
        let shared = FRAME_BYTES + self.leases.begun_bytes() + self.callers.told.checkpoint_bytes();
        shared + self.books.objects.checkpoint + self.catalog.counted.bytes.checkpoint
    }

    /// Returns the memory for which a queue is responsible. Its history does not count, and neither
    /// do payloads that the disk has: the server can free both.
    pub fn needed_bytes(&self, id: QueueId) -> Result<u64, Rejection> {
        let queue = self.catalog.get(id)?;
        let Account { own, messages, leases, .. } = queue.account;
        let held = queue.held_bytes() / if self.is_recorded(id) { BYTES_PER_PLACE_BYTE } else { 1 };
        let jobs = queue.known_jobs().map_or(0, |jobs| jobs.history_heap_bytes());
        let flow = self.workflows.all.get(&(id.slot() as u32));
        let history = jobs + flow.map_or(0, |it| it.workflow.history_heap_bytes());
        let tables = (own.bytes + messages + leases).memory.saturating_sub(history as u64);
        Ok(held + tables + own.promised_bytes)
    }

    /// Returns the number of unfinished messages that a new one with this priority would follow.
    pub fn messages_ahead(&self, id: QueueId, priority: u8) -> Result<u64, Rejection> {
        let logs = &self.catalog.get(id)?.logs;
        Ok((priority.into()..SCHEDULED).filter_map(|it| logs.get(it)).map(|it| it.live).sum())
    }

    /// Returns the number of messages that the consumers of a queue have, or could take now.
    pub fn readable_messages(&self, id: QueueId) -> Result<u64, Rejection> {
        self.catalog.get(id).map(|queue| queue.ready() + queue.leased())
    }

    /// Returns the memory with which a queue detects repeated puts.
    pub fn dedup_bytes(&self, id: QueueId) -> Result<u64, Rejection> {
        Ok(self.catalog.get(id)?.account.own.dedup_bytes)
    }

    /// Returns true if nothing has changed since the last count.
    pub(crate) fn is_counted(&self) -> bool {
        self.catalog.tracker.is_empty()
            && self.segments.tracker.is_empty()
            && self.segments.blobs.tracker.is_empty()
            && self.leases.tracker.is_empty()
    }

    /// Brings the accounts up to date, however long that takes.
    pub fn count_all(&mut self) {
        while !self.is_counted() {
            self.count_some();
        }
    }

    /// Counts a store that applies changes, if enough time has passed in these.
    pub fn follow_accounts(&mut self) {
        let now_ns = self.segments.changes.now.ns;
        self.books.tidyings = TIDYINGS;
        if now_ns.abs_diff(self.books.followed_ns) >= COUNT_NS {
            self.books.followed_ns = now_ns;
            self.count_all();
            self.books.peak_bytes = self.books.peak_bytes.max(self.memory_bytes());
        }
    }

    /// Measures some of the changed objects of each table, and returns their number.
    pub(crate) fn count_some(&mut self) -> usize {
        self.count_segments() + self.count_blobs() + self.count_leases() + self.count_queues()
    }

    fn count_segments(&mut self) -> usize {
        let Self { catalog, segments, books, .. } = self;
        let mut counted = 0;
        books.reader.work = 0;
        while counted + books.reader.work / RUNS_PER_OBJECT < COUNTED_PER_CALL_MAX
            && let Some((slot, old)) = segments.tracker.next()
        {
            let (slots, own) = (&segments.slots, &segments.slots[slot]);
            let [previous, next] = [own.order.previous, own.order.next]
                .map(|it| Some(it).filter(|it| *it != NIL && own.is_in_log()));
            let continues = previous.is_some_and(|it| slots[it].leads_to(own));
            let apart = next.filter(|it| !own.leads_to(&slots[*it]));
            let segment = &mut segments.slots[slot];
            let queue = segment.is_in_log().then(|| catalog.find(segment.queue)).flatten();
            let mut new = segment.share(queue.map(|queue| queue.id));
            if let Some(queue) = queue.filter(|queue| !queue.options.level.is_memory()) {
                let is_plain =
                    !queue.has_attributes && !queue.has_headers && !queue.name.is_dead_letter();
                let sizes = queue.usual_segment_bytes();
                segment.add_rows(&mut new, is_plain, continues, sizes, &mut books.reader);
            }
            (segment.is_changed, counted) = (false, counted + 1);
            rebook::<Segment>(catalog, &mut books.objects, old, new);
            apart.into_iter().for_each(|next| segments.separate(next));
        }
        counted
    }

    fn count_blobs(&mut self) -> usize {
        let (blobs, mut counted) = (&mut self.segments.blobs, 0);
        while counted < COUNTED_PER_CALL_MAX
            && let Some((slot, old)) = blobs.tracker.next()
        {
            (blobs.slots[slot].is_changed, counted) = (false, counted + 1);
            rebook::<Blob>(
                &mut self.catalog,
                &mut self.books.objects,
                old,
                blobs.slots[slot].share(),
            );
        }
        counted
    }

    fn count_leases(&mut self) -> usize {
        /// A lease is measured much faster than other objects.
        const LEASES_PER_OBJECT: usize = 16;
        let (Self { catalog, leases, books, .. }, mut counted) = (self, 0);
        let bytes = |it: LeaseShare| Bytes::new(it.memory as usize, it.checkpoint.into());
        let (slot_bytes, nothing) = (Bytes::new(size_of::<Lease>(), 0), Bytes::default());
        while counted < LEASES_PER_OBJECT * COUNTED_PER_CALL_MAX
            && let Some((slot, old)) = leases.tracker.next()
        {
            let lease = &mut leases.slots[slot];
            (lease.is_changed, counted) = (false, counted + 1);
            let queue = (lease.queue != NIL).then(|| catalog.find_mut(lease.queue)).flatten();
            let new = queue.map_or_else(LeaseShare::default, |queue| {
                let new = lease.share(queue.id.0, !queue.options.level.is_memory());
                queue.account.leases += bytes(new) + slot_bytes;
                new
            });
            if let Ok(queue) = catalog.get_mut(QueueId(old.queue)) {
                queue.account.leases.replace(bytes(*old) + slot_bytes, nothing);
            }
            books.objects.replace(bytes(std::mem::replace(old, new)), bytes(new));
        }
        counted / LEASES_PER_OBJECT
    }

    fn count_queues(&mut self) -> usize {
        let mut counted = 0;
        while counted < COUNTED_PER_CALL_MAX && !self.catalog.tracker.is_empty() {
            counted += 1;
            let Some(queue) = self.catalog.next_changed() else { continue };
            let new = measure(queue, &self.workflows).sum();
            let old = std::mem::replace(&mut queue.account.own, new);
            counted += queue.groups.places() / 4;
            let slot = queue.id.slot() as u32;
            self.catalog.counted.replace(old, new);
            self.renew_gauges(slot, self.segments.changes.now);
        }
        self.segments.spender.promise(self.catalog.counted.promised_bytes);
        counted
    }
}

/// Measures the structures of a queue and of its workflow.
fn measure(queue: &Queue, workflows: &Workflows) -> Owned {
    let mut owned = queue.owned();
    if let Some(entry) = workflows.all.get(&(queue.id.slot() as u32)) {
        let flow = &entry.workflow;
        owned.add_jobs(
            Bytes::new(size_of_val(&**entry) + entry.heap_bytes(), flow.checkpoint_bytes()),
            Bytes::new(flow.history_heap_bytes(), flow.history_checkpoint_bytes()),
        );
        if queue.options.level.is_memory() {
            (owned.jobs.checkpoint, owned.history.checkpoint) = (0, 0);
            owned.definition.checkpoint += flow.definitions_checkpoint_bytes();
        }
    }
    owned
}

/// Replaces the share of an object in the sums of its store and its queue. The queue also pays for
/// the slot, which the store counts with the table.
fn rebook<T>(catalog: &mut Catalog, sum: &mut Bytes, counted: &mut Share, new: Share) {
    let (old, slot) = (std::mem::replace(counted, new), Bytes::new(size_of::<T>(), 0));
    let whole = |it: Share| it.tables + Bytes { memory: it.payload_bytes, checkpoint: 0 };
    sum.replace(whole(old), whole(new));
    if let Some(Queue { account, .. }) = old.queue.and_then(|id| catalog.get_mut(id).ok()) {
        account.messages.replace(old.tables + slot, Bytes::default());
        account.payload_bytes -= old.payload_bytes;
        account.runs = [0, 1].map(|at| account.runs[at].wrapping_sub(old.runs[at]));
    }
    match new.queue.and_then(|id| catalog.get_mut(id).ok()) {
        Some(Queue { account, .. }) => {
            account.messages += new.tables + slot;
            account.payload_bytes += new.payload_bytes;
            account.runs = [0, 1].map(|at| account.runs[at].wrapping_add(new.runs[at]));
        }
        None => counted.queue = None,
    }
}
