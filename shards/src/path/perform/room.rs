//! Divides the last memory and disk among the messages that end work: steps, results and answers.
//!
//! Puts are refused before them, because only these messages give room back. A workflow decides
//! itself which steps it sends, by the [`Room`] that it is told.

use std::cell::Cell;

use ringway_protocol::request::Put;
use ringway_protocol::{Code, QueueId, Rejection};
use ringway_workflows::words::Step;
use ringway_workflows::{Admission, Crowd, Room, Workflow, is_result};

use super::{DRAINING, Performer};
use crate::limits::{LARGE_QUEUE_DIVISOR, SHED_PUTS_PERCENT};
use crate::queue::journal::SHORT_BYTES;
use crate::queue::{Post, Store, is_progress};
use crate::shedding::{Budget, STEPS_PERCENT};
use crate::storage::archive::Shortage;

/// Percent of the memory budget that workflows divide among their instances.
const INSTANCES_PERCENT: u64 = 92;
/// Percent that long results may fill, that short ones may, and that urgent ones may. Steps and
/// urgent results may also [overdraw](Budget::overdraft_bytes) their shares.
const RESULTS_PERCENT: u64 = 94;
const SHORT_PERCENT: u64 = 99;
const URGENT_PERCENT: u64 = 100;
const _: () = assert!(SHED_PUTS_PERCENT < INSTANCES_PERCENT, "puts leave room for instances");
/// An instance may have this fraction of the memory, since a checkpoint or a join copies it, and
/// this fraction of the disk, which has it in two checkpoints and in the log.
const INSTANCE_MEMORY_DIVISOR: u64 = 3;
const INSTANCE_DISK_DIVISOR: u64 = 4;
/// Only leaders and last steps may use this fraction of the disk, up to so many bytes.
const LEADERS_DISK_DIVISOR: u64 = 16;
const LEADERS_DISK_BYTES_MAX: u64 = 16 << 20;
/// Percent of the memory budget for a step's long payload that has to stay in memory.
const LONG_PAYLOAD_PERCENT: u64 = 40;
/// How long the room of such a payload stays promised after its last chunk.
const PROMISED_NS: u64 = 1_000_000_000;
/// The least room that a workflow tells the workflows of its children to keep free.
const PARENTS_BYTES_MIN: u64 = 256 << 10;
/// Steps that follow fewer messages get the last room of the disk.
const FEW_STEPS: u64 = 8;
/// A caller that can read fewer messages cannot make room, however large its queue is.
const FEW_ANSWERS: u64 = 16;
/// How long puts are checked after a workflow has refused starts. It looks again much sooner.
const STARTS_CHECKED_NS: u64 = 5_000_000_000;
/// How long a workflow has its turn among those that share their room.
const TURN_NS: u64 = 1_000_000_000;
/// Nanoseconds between two counts of the workflows, and further ones for each that is counted.
const COUNT_NS: [u64; 2] = [10_000_000, 10_000];

const NO_MEMORY: Rejection = Rejection::new(
    Code::Overloaded,
    "the server is short of memory, and keeps the rest for work that is nearer to its end",
);
const NO_DISK: Rejection = Rejection::new(
    Code::ResourceExhausted,
    "the disk of the server is nearly full, and the rest is for work that is nearer to its end",
);
const NEVER_FITS: Rejection = Rejection::new(
    Code::TooLarge,
    "its input does not fit the memory of the server: raise --memory, and retry it",
);
const NO_MEMORY_FOR_STARTS: Rejection = Rejection::new(
    Code::Overloaded,
    "the server is short of memory, and the instances of this workflow need the rest to end: run \
     their workers, or cancel some of them",
);
const NO_DISK_FOR_STARTS: Rejection = Rejection::new(
    Code::ResourceExhausted,
    "the disk of the server is nearly full, and the instances of this workflow need the rest to \
     end: run their workers, or cancel some of them",
);

/// What a shard knows about its room, besides the memory budget.
#[derive(Debug)]
pub(crate) struct LastRoom {
    /// The bytes of the disk.
    pub disk_bytes: u64,
    /// The bytes that long payloads have announced and not sent yet, and until when they count.
    promised: (u64, u64),
    /// Until this time, a workflow of the shard may refuse starts.
    pub(super) checks_starts_ns: u64,
    /// The bytes of results that the room for checkpoints may not show yet. Each look halves them.
    pub state_bytes: Cell<u64>,
    /// Until when the journal keeps its portion of the room of a full cluster.
    pub portion_ends_ns: u64,
    /// When its workflows are counted again.
    pub count_ns: u64,
    /// The number of its workflows with running instances and their bytes, and those of the server.
    own_workflows: [u64; 2],
    all_workflows: [u64; 2],
    /// Its workflow with the instance that is nearest to its end.
    nearest: Option<QueueId>,
}

impl Default for LastRoom {
    fn default() -> Self {
        Self {
            disk_bytes: u64::MAX,
            promised: (0, 0),
            checks_starts_ns: 0,
            state_bytes: Cell::new(0),
            portion_ends_ns: 0,
            count_ns: 0,
            own_workflows: [0; 2],
            all_workflows: [0; 2],
            nearest: None,
        }
    }
}

impl Performer {
    /// Counts the workflows with running instances. If the room is short for all of them together,
    /// it tells those that have not noticed yet, since their steps may be in queues already.
    #[cold]
    pub(crate) fn count_workflows(&mut self) {
        let all = || self.stores.iter().flat_map(Store::workflows);
        self.room.count_ns = self.now.ns + COUNT_NS[0] + COUNT_NS[1] * all().count() as u64;
        let Some(budget) = &self.budget else { return };
        let running = Vec::from_iter(all().filter_map(|(id, it)| Some((it.nearest()?, id, it))));
        let own = [running.len() as u64, running.iter().map(|it| it.2.running_bytes()).sum()];
        let all @ [_, bytes] = budget.count_workflows(&mut self.room.own_workflows, own);
        self.room.all_workflows = all;
        self.room.nearest = running.iter().min_by_key(|it| (it.0, it.1.0)).map(|it| it.1);
        let is_short = |flow| self.room_of(flow).is_some_and(|it| it.0.free_bytes < bytes);
        let unaware = running.iter().filter(|it| !it.2.is_rationing() && is_short(it.1));
        Vec::from_iter(unaware.map(|it| it.1)).into_iter().for_each(|flow| self.send_steps(flow));
    }

    /// Tells a workflow how much room there is.
    pub(super) fn tell_room(&mut self, flow: QueueId) {
        let Some((room, _)) = self.room_of(flow) else { return };
        let store = self.stores.of(flow);
        store.set_workflow_room(flow, room);
        if store.workflow(flow).is_some_and(Workflow::refuses_starts) {
            self.room.checks_starts_ns = self.now.ns + STARTS_CHECKED_NS;
        }
    }

    /// Returns the room of a workflow, and why it would refuse starts.
    fn room_of(&self, flow: QueueId) -> Option<(Room, Rejection)> {
        let (store, budget) = (self.stores.get(flow), self.budget.as_ref()?);
        let workflow = store.workflow(flow)?;
        // Small ones do not matter, and would only write to memory that all shards read.
        let own = Some(workflow.kept_by_parents()).filter(|it| *it >= PARENTS_BYTES_MIN);
        let kept_by_parents = budget.share_parents(own.unwrap_or(0), self.now.ns);
        // History and the cache make way. That takes time, so they count less as memory fills.
        let spare = workflow.history_heap_bytes() as u64
            + self.cache.as_ref().map_or(0, |cache| cache.bytes());
        let (bytes, used) = (budget.bytes(), taken_or_reserved(budget));
        let left = |percent: u64| (bytes / 100 * percent).saturating_sub(used);
        let free_bytes = left(INSTANCES_PERCENT) + spare.min(4 * left(SHED_PUTS_PERCENT));
        let instance_bytes_max = bytes / INSTANCE_MEMORY_DIVISOR;
        let crowd = Crowd {
            workflows: self.room.all_workflows[0],
            bytes: self.room.all_workflows[1],
            turn: (xxhash_rust::xxh3::xxh3_64(&flow.0.to_le_bytes()) >> 32) + self.now.ns / TURN_NS,
            is_nearest: self.room.nearest == Some(flow),
        };
        let mut room = Room { free_bytes, bytes, instance_bytes_max, kept_by_parents, crowd };
        if store.is_recorded(flow) {
            let (disk_bytes, free_bytes) = (self.room.disk_bytes, self.disk_for_results());
            room.instance_bytes_max =
                room.instance_bytes_max.min(disk_bytes / INSTANCE_DISK_DIVISOR);
            if free_bytes < room.free_bytes {
                // The state has at most half of the disk.
                let bytes = bytes.min(disk_bytes / 2);
                return Some((Room { free_bytes, bytes, ..room }, NO_DISK_FOR_STARTS));
            }
        }
        Some((room, NO_MEMORY_FOR_STARTS))
    }

    /// Refuses a put that starts instances of a workflow which has no room for them.
    #[cold]
    pub(super) fn check_starts(&self, put: &Put<'_>) -> Result<(), Rejection> {
        match self.may_start(put.queue) {
            Err(_) if put.records.iter().all(|it| is_result(&it)) => Ok(()),
            outcome => outcome,
        }
    }

    /// Refuses a start that would use the room which the instances of its workflow need.
    pub(super) fn may_start(&self, flow: QueueId) -> Result<(), Rejection> {
        let refuses = self.stores.get(flow).workflow(flow).is_some_and(Workflow::refuses_starts);
        match refuses.then(|| self.room_of(flow)).flatten() {
            Some((_, why)) if why.code == Code::Overloaded => Err(self.count_shed(why)),
            Some((_, why)) => Err(why),
            None => Ok(()),
        }
    }

    /// Claims room for steps, or for chunks of their payloads.
    pub(super) fn admit_steps(&self, put: &Put<'_>) -> Result<(), Rejection> {
        if self.draining {
            return Err(DRAINING);
        }
        let bytes = put.records.as_bytes().len();
        self.claim_memory(bytes as u64, STEPS_PERCENT)?;
        // A queue whose workers are about to run out of steps goes before dead letters.
        self.claim_disk(put.queue, || {
            let priority = put.records.iter().map(|it| it.traits().priority).min().unwrap_or(0);
            let ahead = self.stores.get(put.queue).messages_ahead(put.queue, priority);
            self.stores.journal().claim(bytes, ahead.is_ok_and(|it| it < FEW_STEPS))
        })
    }

    /// Claims room for chunks of a step's long payload, which follow `offset` bytes. `announced` is
    /// the length of the payload if the chunk is only a trial, and else 0.
    pub(super) fn admit_chunks(
        &self,
        chunks: &Put<'_>,
        offset: u64,
        announced: u64,
    ) -> Result<(), Rejection> {
        if let Some(budget) = self.budget.as_ref().filter(|_| self.stays_in_memory(chunks.queue)) {
            if announced.max(offset) > budget.bytes() / 100 * LONG_PAYLOAD_PERCENT {
                return Err(NEVER_FITS);
            }
            if announced > 0 {
                self.check_memory(self.promised() + announced, STEPS_PERCENT)?;
            }
        }
        self.admit_steps(chunks)
    }

    /// Notes that such chunks are stored. The announced bytes are promised to their payload, or two
    /// that do not fit together could stop each other again and again.
    pub(super) fn note_chunks(&mut self, chunks: &Put<'_>, announced: u64) {
        if self.stays_in_memory(chunks.queue) {
            let sent = chunks.records.as_bytes().len() as u64;
            let promised = (self.promised() + announced).saturating_sub(sent);
            self.room.promised = (promised, self.now.ns + PROMISED_NS);
        }
    }

    fn promised(&self) -> u64 {
        if self.now.ns < self.room.promised.1 { self.room.promised.0 } else { 0 }
    }

    fn stays_in_memory(&self, queue: QueueId) -> bool {
        self.cache.is_none() || !self.stores.get(queue).is_recorded(queue)
    }

    /// Claims room for the result or the error of a job.
    pub(super) fn admit_answer(&self, put: &Put<'_>, post: Post) -> Result<(), Rejection> {
        let (store, bytes) = (self.stores.get(put.queue), put.records.as_bytes().len());
        if let Some(workflow) = store.workflow(put.queue) {
            return self.admit_to_workflow(put, workflow);
        }
        let Err(why) = self.may_store_in(put.queue) else { return Ok(()) };
        // Its queue may be a backlog of calls itself, which shrinks only as these are answered.
        if post == Post::Replacement {
            return self.admit_result(put.queue, bytes, || true);
        }
        // The end of its job frees a request. A caller with many answers can read these instead.
        let has_few = store.needed_bytes(put.queue)? < self.budget_bytes / LARGE_QUEUE_DIVISOR
            || store.readable_messages(put.queue)? < FEW_ANSWERS;
        if why.code == Code::Overloaded && (!has_few || is_progress(put.records)) {
            return Err(why);
        }
        let is_awaited = || store.messages_ahead(put.queue, 0).is_ok_and(|it| it < FEW_STEPS);
        self.admit_result(put.queue, bytes, || has_few && is_awaited() && !is_progress(put.records))
    }

    /// Returns true if a result without room can be dropped. A message that was moved or copied
    /// cannot be recalled, and would keep its worker from the steps that make room.
    pub(super) fn is_spare_result(&self, put: &Put<'_>) -> bool {
        let workflow = self.stores.get(put.queue).workflow(put.queue);
        workflow.is_some_and(|workflow| put.records.iter().all(|it| workflow.can_do_without(&it)))
    }

    /// Claims room for results that instances keep, and that each checkpoint has to hold.
    fn admit_to_workflow(&self, put: &Put<'_>, workflow: &Workflow) -> Result<(), Rejection> {
        let (flow, bytes) = (put.queue, put.records.as_bytes().len());
        let [workflows, all_bytes] = self.room.all_workflows;
        // One that does not ration its steps yet believes that it has the last room to itself.
        let is_urgent = || {
            (workflow.is_rationing() || workflows <= 1)
                && put.records.iter().all(|it| workflow.is_urgent_result(&it))
        };
        if bytes <= SHORT_BYTES || !self.stores.get(flow).is_recorded(flow) {
            return self.admit_result(flow, bytes, is_urgent);
        }
        let (claimed, free) = (self.room.state_bytes.get() + bytes as u64, self.disk_for_results());
        let kept = || put.records.iter().map(|it| workflow.kept_from(&it)).max().unwrap_or(0);
        // Results that arrive together must not all count as urgent before it has noticed them.
        let is_told = workflow.is_rationing() || self.room.state_bytes.get() <= SHORT_BYTES as u64;
        if free < claimed + all_bytes && free < claimed + kept() && !(is_told && is_urgent()) {
            return Err(NO_DISK);
        }
        self.admit_result(flow, bytes, is_urgent).map(|()| self.room.state_bytes.set(claimed))
    }

    /// Returns the bytes of results that fit the disk. The log has each of them twice, which takes
    /// as much from the room for checkpoints as the result itself.
    fn disk_for_results(&self) -> u64 {
        let for_leaders = (self.room.disk_bytes / LEADERS_DISK_DIVISOR).min(LEADERS_DISK_BYTES_MAX);
        self.checkpoint_room_bytes.saturating_sub(for_leaders) / 2
    }

    /// Claims room for a signal, or for a result that an operator gives a step.
    pub(super) fn admit_signal(&mut self, flow: QueueId, step: &Step) -> Result<(), Rejection> {
        let bytes = step.result.iter().chain(&step.result_base64).map(String::len).sum();
        let is_urgent = match self.stores.of(flow).admit_given(flow, &step.id, bytes) {
            Admission::Refused => {
                let is_disk = self.room_of(flow).is_some_and(|it| it.1 == NO_DISK_FOR_STARTS);
                return Err(if is_disk { NO_DISK } else { self.count_shed(NO_MEMORY) });
            }
            admission => admission == Admission::Urgent,
        };
        match self.admit_result(flow, bytes, || is_urgent) {
            // Its sender is no worker, and may not repeat it.
            Err(why)
                if bytes <= SHORT_BYTES
                    && (is_urgent || why != NO_MEMORY)
                    && self.check_disk(Shortage::Growth).is_ok() =>
            {
                Ok(())
            }
            outcome => outcome,
        }
    }

    /// Claims room for a result that the queue or its workflow stores.
    fn admit_result(
        &self,
        queue: QueueId,
        bytes: usize,
        is_urgent: impl Fn() -> bool,
    ) -> Result<(), Rejection> {
        let is_plenty = self.check_memory(bytes as u64, RESULTS_PERCENT).is_ok();
        let percent = match bytes {
            _ if is_plenty || is_urgent() => URGENT_PERCENT,
            ..=SHORT_BYTES => SHORT_PERCENT,
            _ => RESULTS_PERCENT,
        };
        self.claim_memory(bytes as u64, percent)?;
        let journal = self.stores.journal();
        self.claim_disk(queue, || journal.claim_room(bytes) || journal.claim(bytes, is_urgent()))
    }

    /// Refuses to fill more than a share of the memory budget.
    fn check_memory(&self, bytes: u64, percent: u64) -> Result<(), Rejection> {
        let Some(budget) = &self.budget else { return Ok(()) };
        // The result of a step that was sent must not wait for the copy of a checkpoint.
        let is_step = percent == STEPS_PERCENT;
        let used = if is_step { taken_or_reserved(budget) } else { budget.headroom().taken() };
        let over = (used + bytes).saturating_sub(budget.bytes() / 100 * percent);
        let fits = over == 0
            || (is_step || percent == URGENT_PERCENT)
                && over <= budget.overdraft_bytes(self.stats.len(), self.now.ns);
        fits.then_some(()).ok_or(NO_MEMORY)
    }

    fn claim_memory(&self, bytes: u64, percent: u64) -> Result<(), Rejection> {
        self.check_memory(bytes, percent).map_err(|why| self.count_shed(why))?;
        self.count_growth(bytes);
        Ok(())
    }

    /// Counts bytes as used until the memory usage shows them. A few are not worth a write to
    /// memory that all shards read.
    pub(super) fn count_growth(&self, bytes: u64) {
        if let Some(budget) = self.budget.as_ref().filter(|_| bytes > SHORT_BYTES as u64) {
            budget.headroom().spend(bytes);
        }
    }

    /// Calls `claim` if the disk is too full for puts. Refuses also while it is too slow.
    fn claim_disk(&self, queue: QueueId, claim: impl FnOnce() -> bool) -> Result<(), Rejection> {
        match self.not_stored.filter(|_| self.stores.get(queue).is_recorded(queue)) {
            Some(why) if why.code != Code::ResourceExhausted || !claim() => Err(why),
            _ => Ok(()),
        }
    }
}

/// Returns the memory that is used, claimed, or kept for indexes and checkpoints.
fn taken_or_reserved(budget: &Budget) -> u64 {
    (budget.headroom().taken() + budget.used_or_reserved()).saturating_sub(budget.used())
}
