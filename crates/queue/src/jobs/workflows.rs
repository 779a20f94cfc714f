//! The workflows of a store. Each belongs to a queue `NAME.flow`, which gets the results of its
//! steps.
//!
//! The workflow itself is in the crate `ringway-workflows`. This module stores its changes with
//! those of the queues, wakes it when it is due, and lets it wait for the messages of its queue.

use ringway_protocol::request::{Put, Range, Ranges, Settle, Take};
use ringway_protocol::{
    Code, FullPolicy, GroupId, LeaseId, QueueId, QueueOptions, Record, Rejection,
};
use ringway_workflows::words::{Ask, Start, Wait};
use ringway_workflows::{
    Admission, Change as Part, Inquiry, LongPayload, Now as Clocks, Origin as InstanceOrigin,
    Question, Refused, Room, SUFFIX, Send, Shed, Stored, Ticket, Trouble, Workflow,
};

use super::steps::StepQuestion;
use crate::clock::Now;
use crate::log::cache::{COLD, Key, Load, StoredRun, Want};
use crate::log::changes::Change;
use crate::log::journal::CONTENTS_FORMAT;
use crate::log::records::{INSTANCES, run_of};
use crate::log::timers::{Timer, arm_earlier};
use crate::origin::Origin;
use crate::state::caller::is_progress;
use crate::state::catalog::NO_SUCH_QUEUE;
use crate::state::groups::GroupSlot;
use crate::state::leases::{End, GRACE_NS};
use crate::state::placements::Stored as Receipt;
use crate::state::quota::Leeway;
use crate::state::waits::Asks;
use crate::state::workflows::change;
use crate::store::Store;

/// Milliseconds until messages that a queue has refused are tried again.
const REFUSED_MS: u64 = 1_000;
/// Milliseconds after a start in which pools can report steps, as they can settle their leases.
const GRACE_MS: u64 = GRACE_NS / 1_000_000;
/// Milliseconds until a paused workflow is checked again.
const PAUSED_MS: u64 = 100;
/// Milliseconds between two lines in the log about dropped starts of a workflow.
const QUIET_MS: u64 = 10_000;
/// Maximum number of instances that one call wakes.
const INSTANCES_PER_CALL_MAX: usize = 64;
/// Maximum number of messages that a workflow gets at once.
const MESSAGES_PER_TAKE: u32 = 256;
/// Messages in the queue of a workflow that start their instances however little room there is.
const FEW_STARTS: u64 = 16;
/// Starts that have to wait are read again after a second, and one more for each of these amounts.
const DEFERRED_PER_SECOND: u64 = 100_000;
const DEFERRED_BYTES_PER_SECOND: u64 = 32 << 20;

const NO_WORKFLOW_NAME: &str = "the name of a workflow's queue ends with .flow";
const MIGHT_DROP: Rejection = Rejection::new(
    Code::Paused,
    "the workflow is paused, and its queue has a time to live or drop-oldest, so it could drop \
     this result: resume it, or try again later",
);
const WOULD_DROP: Rejection = Rejection::new(
    Code::Conflict,
    "the workflow is paused, and a time to live or drop-oldest could drop the results that wait \
     in its queue: resume it first",
);

fn may_drop(options: &QueueOptions) -> bool {
    options.ttl_ms > 0 || options.full_policy == FullPolicy::DropOldest
}

fn clocks(now: Now) -> Clocks {
    Clocks { ms: now.ms(), wall_ms: now.wall_ms }
}

impl Store {
    /// Returns true if the workflow of a queue has an instance with this id that may still end
    /// by itself.
    pub(crate) fn has_running_instance(&self, queue: QueueId, id: &str) -> bool {
        self.workflows.all.get(&(queue.slot() as u32)).is_some_and(|it| it.workflow.is_running(id))
    }

    /// Lets an instance announce the events of a wait. Returns false if it does not run.
    pub(crate) fn await_instance(&mut self, queue: QueueId, wait: &Wait) -> bool {
        let slot = queue.slot() as u32;
        let entry = self.workflows.lend(&mut self.catalog, slot);
        let name = self.catalog.at(slot).name.as_str().strip_suffix(SUFFIX).unwrap_or_default();
        entry.is_some_and(|it| it.workflow.await_instance(name, &wait.id, wait.known.is_some()))
    }

    /// Carries out a request about a workflow, and returns the reply. The first definition assigns
    /// the queue to a workflow. After that, [`Store::await_results`] has to be called.
    pub fn ask_workflow(
        &mut self,
        queue: QueueId,
        ask: &Ask,
        now: Now,
    ) -> Result<Vec<u8>, Refused> {
        let refused = |code, sentence: &str| Refused { code, sentence: sentence.to_owned() };
        let found = self.catalog.get(queue);
        let name = found.map_err(|why| refused(why.code, why.sentence))?.name.as_str();
        let Some(name) = name.strip_suffix(SUFFIX) else {
            return Err(refused(Code::InvalidName, NO_WORKFLOW_NAME));
        };
        let slot = queue.slot() as u32;
        let run = Workflow::read_by(ask).and_then(|id| self.record_of_instance(queue, id));
        let record = run.and_then(|run| self.segments.cached_record(run));
        let is_new = !self.workflows.all.contains_key(&slot);
        // `watch_workflow` notes the change for the accounts.
        let entry = self.workflows.all.entry(slot).or_default();
        entry.is_resumed |= is_new;
        entry.workflow.record = record.filter(|record| !record.is_empty());
        let reply = entry.act(queue, &mut self.segments, |workflow, record| {
            workflow.ask(name, ask, clocks(now), record)
        });
        entry.workflow.record = None;
        if is_new && !entry.workflow.is_defined() {
            self.workflows.all.remove(&slot);
        }
        self.watch_workflow(slot, now);
        reply
    }

    /// Returns the queues of all workflows.
    pub fn workflow_queues(&self) -> Vec<QueueId> {
        let slots = self.workflows.all.keys();
        slots.filter_map(|slot| self.catalog.find(*slot)).map(|queue| queue.id).collect()
    }

    /// Registers a waiting take for the workflow of a queue, whose answer goes to `origin`. Does
    /// nothing if the workflow has one already.
    pub fn await_results(&mut self, queue: QueueId, origin: Origin) -> Result<(), Rejection> {
        let slot = queue.slot() as u32;
        let Some(entry) = self.workflows.lend(&mut self.catalog, slot) else { return Ok(()) };
        if entry.awaits_results {
            return Ok(());
        }
        // Starts that were accepted earlier can need far more room as instances.
        let may_defer =
            entry.workflow.refuses_starts() && self.catalog.get(queue)?.logs.live() > FEW_STARTS;
        let take = Take {
            queue,
            messages_max: MESSAGES_PER_TAKE,
            bytes_max: 0,
            wait_ms: 0,
            lease_ms: 0,
            group: GroupId::DEFAULT,
            acknowledged: !may_defer,
        };
        let found = self.catalog.get_mut(queue)?;
        let (group, _) = found.groups.find(GroupId::DEFAULT)?;
        found.groups.at_mut(group).waits.takes += 1;
        // This take has no timer, so it waits forever.
        let wait = self.waits.create(Asks::Take(take), GroupSlot { slot, group }, origin);
        entry.awaits_results = true;
        self.arrange(wait);
        Ok(())
    }

    /// Settles messages that a workflow has got under a lease. The deferred ones return later, so
    /// that the results behind them are not held up.
    pub fn settle_arrivals(
        &mut self,
        (queue, lease): (QueueId, LeaseId),
        are_deferred: &[bool],
        now: Now,
    ) -> Result<(), Rejection> {
        let flow = self.catalog.get(queue)?;
        let delay_ms = 1_000
            + flow.logs.live() * 1_000 / DEFERRED_PER_SECOND
            + flow.held_bytes() * 1_000 / DEFERRED_BYTES_PER_SECOND;
        let (mut first, mut room, verdicts) = (0, [0; 8], &mut Vec::new());
        for same in are_deferred.chunk_by(|one, other| one == other) {
            let ranges = Ranges::one(Range { first, count: same.len() as u32 }, &mut room);
            let settle = Settle { queue, lease, ranges, delay_ms: 0 };
            if same[0] {
                let end = End::Postponed(delay_ms as u32, now);
                self.end_unacknowledged(&settle, end, now, verdicts)?;
            } else {
                self.ack(&settle, now, verdicts)?;
            }
            first += same.len() as u32;
        }
        Ok(())
    }

    /// Notes that the waiting take of a workflow was answered.
    pub fn note_answered(&mut self, queue: QueueId) {
        if let Some(entry) = self.workflows.lend(&mut self.catalog, queue.slot() as u32) {
            entry.awaits_results = false;
        }
    }

    /// Passes a message of its queue to a workflow.
    pub fn pass_to_workflow(
        &mut self,
        queue: QueueId,
        record: &Record<'_>,
        sequence: u64,
        now: Now,
    ) {
        let slot = queue.slot() as u32;
        let Some(entry) = self.workflows.lend(&mut self.catalog, slot) else { return };
        let is_dropped = entry.act(queue, &mut self.segments, |workflow, changed| {
            workflow.arrive(record, sequence, clocks(now), changed)
        });
        if !is_dropped {
            return;
        }
        // The put was answered earlier, so only a dead letter can tell of a conflict.
        let id = ringway_workflows::id_of_start(record).unwrap_or_default();
        let Err(why) = self.check_repeated_start(queue, id, record) else {
            return self.catalog.at_mut(slot).counters.duplicates += 1;
        };
        let Err(refusal) = self.reject_taken(slot, record, sequence, why, now) else { return };
        let entry = self.workflows.lend(&mut self.catalog, slot).expect("it has just acted");
        if now.ms() >= entry.quiet_until_ms {
            entry.quiet_until_ms = now.ms() + QUIET_MS;
            log::error!(
                "{} has lost a start with the id of the instance '{id}', since it cannot become a \
                 dead letter: {refusal}",
                self.catalog.at(slot).name.as_str()
            );
        }
    }

    /// Appends answers to a queue. A workflow gets the results of its steps even while puts to its
    /// queue are paused, since their work is done. But the results are refused while the workflow
    /// is stopped, if its queue could drop them meanwhile.
    pub fn put_answer(
        &mut self,
        put: &Put<'_>,
        now: Now,
        stored: &mut Receipt,
    ) -> Result<(), Rejection> {
        let has_workflow = self.has_workflow(put.queue);
        if has_workflow && may_drop(self.options(put.queue)?) && self.is_stopped(put.queue) {
            return Err(MIGHT_DROP);
        }
        let pause = &mut self.catalog.get_mut(put.queue)?.pause;
        let is_paused = pause.puts;
        pause.puts &= !has_workflow;
        // No quota keeps a job from ending.
        let leeway = if is_progress(put.records) { Leeway::None } else { Leeway::Unlimited };
        let outcome = self.put_with(leeway, put, now, stored);
        self.catalog.get_mut(put.queue)?.pause.puts = is_paused;
        outcome
    }

    /// Refuses new options that could drop the results which a paused workflow has accepted.
    pub(super) fn check_results_stay(
        &self,
        id: QueueId,
        new: &QueueOptions,
    ) -> Result<(), Rejection> {
        let queue = self.catalog.get(id)?;
        let has_waiting = self.has_workflow(id) && self.is_stopped(id) && queue.logs.live() > 0;
        if has_waiting && may_drop(new) && !may_drop(&queue.options) {
            return Err(WOULD_DROP);
        }
        Ok(())
    }

    /// Appends the steps of a workflow to a queue. Instances may have used up its quota, and only
    /// their steps can end them.
    pub fn put_steps(
        &mut self,
        put: &Put<'_>,
        now: Now,
        stored: &mut Receipt,
    ) -> Result<(), Rejection> {
        let is_empty = self.catalog.get(put.queue)?.logs.live() == 0;
        self.put_with(if is_empty { Leeway::Unlimited } else { Leeway::Twice }, put, now, stored)?;
        if !self.lost_steps.is_empty()
            && let Some(step) = put.records.iter().next()
        {
            self.suspect_if_lost(put.queue, &step, stored.first_sequence(), now);
        }
        Ok(())
    }

    /// Refuses a new instance that would exceed a quota of its workflow's queue.
    pub fn check_start(&mut self, queue: QueueId, start: &Start) -> Result<(), Rejection> {
        let bytes = start.input.iter().chain(&start.input_base64).map(String::len).sum::<usize>();
        match self.origin_of_instance(queue, &start.id) {
            Some(_) => Ok(()),
            None => self.check_quotas(queue, 0, bytes.max(1) as u64),
        }
    }

    /// Returns the tenant, priority and owner of an instance, if the queue's workflow has it.
    pub fn origin_of_instance(&self, queue: QueueId, id: &str) -> Option<InstanceOrigin> {
        self.workflows.all.get(&(queue.slot() as u32))?.workflow.origin(id)
    }

    /// See [`Workflow::step_ended_by`].
    pub fn step_ended_by(
        &self,
        queue: QueueId,
        message: &Record<'_>,
    ) -> Option<(&str, Option<&str>)> {
        self.workflows.all.get(&(queue.slot() as u32))?.workflow.step_ended_by(message)
    }

    /// Returns the workflow of a queue.
    pub fn workflow(&self, queue: QueueId) -> Option<&Workflow> {
        let entry = self.workflows.all.get(&(queue.slot() as u32));
        entry.filter(|_| self.has_workflow(queue)).map(|it| &it.workflow)
    }

    /// See [`Workflow::admit_given`].
    pub fn admit_given(&mut self, queue: QueueId, id: &str, bytes: usize) -> Admission {
        let entry = self.workflows.all.get_mut(&(queue.slot() as u32));
        entry.map_or(Admission::Usual, |it| it.workflow.admit_given(id, bytes))
    }

    /// Tells a workflow how much room the server has.
    pub fn set_workflow_room(&mut self, queue: QueueId, mut room: Room) {
        if self.is_stopped(queue) && self.is_recorded(queue) {
            // The results that wait on the disk will all come into memory.
            room.free_bytes = room.free_bytes.saturating_sub(self.held_bytes(queue).unwrap_or(0));
        }
        let entry = self.workflows.all.get_mut(&(queue.slot() as u32));
        entry.into_iter().for_each(|it| it.workflow.set_room(room));
    }

    /// Returns all workflows with their queues.
    pub fn workflows(&self) -> impl Iterator<Item = (QueueId, &Workflow)> {
        let all = self.workflows.all.iter();
        all.filter_map(|(slot, it)| Some((self.catalog.find(*slot)?.id, &it.workflow)))
    }

    /// See [`Workflow::next_piece`].
    pub fn next_piece(
        &mut self,
        queue: QueueId,
        ticket: &Ticket,
        long: &mut LongPayload,
    ) -> Option<Vec<u8>> {
        self.workflow(queue)?;
        self.workflows.all.get_mut(&(queue.slot() as u32))?.workflow.next_piece(ticket, long)
    }

    /// Lets a workflow follow a step to the dead letters or back, or refuses the step.
    pub fn offer_step(
        &mut self,
        queue: QueueId,
        offer: &Record<'_>,
        now: Now,
    ) -> Result<(), Rejection> {
        let outcome = self.with_workflow(queue, now, |workflow, changed| {
            workflow.adopt(offer, clocks(now), changed)
        });
        outcome.unwrap_or(Err(NO_SUCH_QUEUE))
    }

    /// Removes and returns the queue of a workflow that has something to do. The caller passes it
    /// to [`Store::tend_workflow`], and then to [`Store::due_steps`].
    pub fn next_woken_workflow(&mut self) -> Option<QueueId> {
        loop {
            let slot = self.workflows.woken.pop()?;
            if let Some(entry) = self.workflows.lend(&mut self.catalog, slot) {
                entry.is_woken = false;
                return Some(self.catalog.at(slot).id);
            }
        }
    }

    /// Handles the timer of a workflow.
    pub(crate) fn wake_workflow(&mut self, slot: u32) {
        let Some(entry) = self.workflows.lend(&mut self.catalog, slot) else { return };
        (entry.timer, entry.is_due) = (None, true);
        if !std::mem::replace(&mut entry.is_woken, true) {
            self.workflows.woken.push(slot);
        }
    }

    /// Advances the time of a workflow, and passes it the answers to its questions about its
    /// messages. Returns its next questions.
    ///
    /// A step whose result waits in the workflow's queue has neither timed out nor lost its
    /// message. So timeouts and lost messages are detected only when that queue is empty.
    pub fn tend_workflow(&mut self, queue: QueueId, now: Now) -> Vec<Inquiry> {
        let (slot, is_stopped) = (queue.slot() as u32, self.is_stopped(queue));
        let Some(entry) = self.workflows.lend(&mut self.catalog, slot) else { return Vec::new() };
        let flow = self.catalog.at(slot);
        let group = flow.groups.default_group();
        let is_behind = is_stopped || group.is_some_and(|(group, _)| flow.logs.ready(group) > 0);
        entry.rests_until_ms = now.ms() + if is_stopped { PAUSED_MS } else { is_behind.into() };
        entry.is_resumed |= !is_behind;
        let (findings, is_due) =
            (std::mem::take(&mut entry.findings), std::mem::take(&mut entry.is_due));
        entry.act(queue, &mut self.segments, |workflow, changed| {
            for (question, trouble) in findings {
                let trouble = if is_stopped && !question.withdraws {
                    Some(Trouble::Stopped)
                } else {
                    trouble
                };
                let is_final = question.withdraws && !question.recalls;
                if !is_behind || is_final || trouble != Some(Trouble::Gone) {
                    workflow.found(&question, trouble, clocks(now), changed);
                }
            }
            if is_due && !is_behind {
                workflow.try_again(clocks(now));
                workflow.wake(INSTANCES_PER_CALL_MAX, clocks(now), changed);
            }
            workflow.inspect(flow.name.as_str(), clocks(now))
        })
    }

    /// Returns the withdrawals of a workflow, and the messages that it sends to other queues.
    /// [`Store::note_findings`] and [`Store::note_step`] have to be called for them. If there are
    /// more, the workflow is woken again.
    pub fn due_steps(&mut self, queue: QueueId, now: Now) -> (Vec<Inquiry>, Vec<Send>) {
        let slot = queue.slot() as u32;
        let Some(entry) = self.workflows.lend(&mut self.catalog, slot) else {
            return Default::default();
        };
        let (flow, is_resumed) = (self.catalog.at(slot).name.as_str(), entry.is_resumed);
        let mut due = entry.act(queue, &mut self.segments, |workflow, changed| {
            workflow.recall(clocks(now), changed);
            let sends = is_resumed.then(|| workflow.take_due(flow, clocks(now), changed));
            (workflow.take_withdrawals(flow, clocks(now)), sends.unwrap_or_default())
        });
        if let Some(features) = self.catalog.at(slot).features() {
            for Send { ticket, .. } in &mut due.1 {
                ticket.is_later = features.has_sent_to(&ticket.queue);
            }
        }
        self.watch_workflow(slot, now);
        due
    }

    /// Tells a workflow the outcome of sending a message: where the message is stored, that its
    /// caller is gone, or why it was refused.
    pub fn note_step(
        &mut self,
        queue: QueueId,
        ticket: &Ticket,
        outcome: Result<Option<Stored>, &str>,
        now: Now,
    ) {
        if outcome.is_ok() && !ticket.is_answer && !ticket.is_later {
            self.note_step_queue(queue, &ticket.queue, now);
        }
        self.with_workflow(queue, now, |workflow, changed| match outcome {
            Ok(stored) => workflow.sent(ticket, stored, clocks(now), changed),
            Err(why) => workflow.refused(ticket, why, clocks(now)),
        });
    }

    /// Stores that a queue has got a step of a workflow, unless a host would not know later steps.
    fn note_step_queue(&mut self, flow: QueueId, name: &str, now: Now) {
        let Ok(queue) = self.catalog.get(flow) else { return };
        let old = queue.features().cloned().unwrap_or_default();
        if !old.has_sent_to(name) && self.segments.changes.journal.allows(CONTENTS_FORMAT) {
            self.on_defined(flow, &old, old.clone().after_step_to(name), now);
        }
    }

    /// Tells a workflow that the queue of a step cannot take its message, however long it waits.
    pub fn reject_step(&mut self, queue: QueueId, ticket: &Ticket, why: &str, now: Now) {
        self.with_workflow(queue, now, |workflow, changed| {
            workflow.rejected(ticket, why, clocks(now), changed);
        });
    }

    /// Notes the answers to the questions of a workflow.
    pub fn note_findings(
        &mut self,
        queue: QueueId,
        findings: impl Iterator<Item = (Question, Option<Trouble>)>,
        now: Now,
    ) {
        let (slot, exists) = (queue.slot() as u32, self.has_workflow(queue));
        if let Some(entry) = self.workflows.lend(&mut self.catalog, slot).filter(|_| exists) {
            entry.findings.extend(findings);
            self.watch_workflow(slot, now);
        }
    }

    /// Answers the question of a workflow about an instance that one of its steps has started in
    /// the workflow of this queue.
    pub(crate) fn ask_child(
        &mut self,
        queue: QueueId,
        id: &str,
        &StepQuestion { withdraws, stops, urges, .. }: &StepQuestion<'_>,
        now: Now,
    ) -> Option<Trouble> {
        let answer = self.with_workflow(queue, now, |workflow, changed| {
            if withdraws {
                workflow.cancel(id, stops, clocks(now), changed);
                return Some(Trouble::Gone);
            }
            if urges {
                workflow.urge(id);
            }
            workflow.answer_parent(id)
        });
        answer.unwrap_or(Some(Trouble::Gone))
    }

    /// Changes the workflow of a queue, unless the queue was deleted meanwhile.
    pub(super) fn with_workflow<R>(
        &mut self,
        queue: QueueId,
        now: Now,
        act: impl FnOnce(&mut Workflow, &mut dyn FnMut(Part<'_>)) -> R,
    ) -> Option<R> {
        let slot = self.catalog.get(queue).ok().map(|_| queue.slot() as u32)?;
        let outcome =
            self.workflows.lend(&mut self.catalog, slot)?.act(queue, &mut self.segments, act);
        self.watch_workflow(slot, now);
        Some(outcome)
    }

    /// Wakes a workflow now if it has work, and arms its timer for the next deadline of an
    /// instance.
    fn watch_workflow(&mut self, slot: u32, now: Now) {
        let queue = self.catalog.at_mut(slot).id;
        self.note_held(queue);
        let Some(entry) = self.workflows.all.get_mut(&slot) else { return };
        let workflow = &entry.workflow;
        let has_work = entry.is_resumed && workflow.has_due()
            || workflow.has_withdrawals()
            || !entry.findings.is_empty();
        if has_work && !std::mem::replace(&mut entry.is_woken, true) {
            self.workflows.woken.push(slot);
        }
        let refused = workflow.has_refused().then_some(now.ms() + REFUSED_MS);
        let times = [workflow.next_wake_ms(clocks(now)), refused, (!entry.is_resumed).then_some(0)];
        let Some(next_ms) = times.into_iter().flatten().min() else { return };
        let next_ms = next_ms.max(entry.rests_until_ms);
        let at_ns = next_ms.saturating_mul(1_000_000);
        arm_earlier(&mut self.wheel, &mut entry.timer, at_ns, Timer::Workflow(slot));
    }

    /// Deletes the workflow of a queue that is deleted.
    pub(crate) fn discard_workflow(&mut self, slot: u32) {
        let Some(entry) = self.workflows.all.remove(&slot) else { return };
        if let Some((_, timer)) = entry.timer {
            self.wheel.disarm(timer);
        }
        self.discarded.add(Box::new(entry.workflow));
    }

    /// Applies a change of a workflow that another store has recorded.
    pub(crate) fn change_workflow(&mut self, slot: u32, part: Part<'_>) -> Result<(), Rejection> {
        let applied = &mut self.workflows.applied;
        if let Part::Part { id, .. } = part
            && self.segments.keeps_outlines()
            && applied.last().is_none_or(|last| (last.0, &*last.1) != (slot, id))
        {
            applied.push((slot, id.to_owned()));
        }
        self.workflows.lend_or_add(&mut self.catalog, slot).workflow.apply(part)
    }

    /// Makes the workflows usable after their changes were applied.
    pub(crate) fn lead_workflows(&mut self, now: Now) {
        self.workflows.applied = Vec::new();
        let slots: Vec<u32> = self.workflows.all.keys().copied().collect();
        for slot in slots {
            if let Some(entry) = self.workflows.lend(&mut self.catalog, slot)
                && let Err(why) = entry.workflow.lead()
            {
                let name = self.catalog.at(slot).name.as_str();
                log::error!("the workflow of {name} cannot be used: {why}");
                self.workflows.all.remove(&slot);
            }
            if let Some(entry) = self.workflows.all.get_mut(&slot) {
                entry.workflow.await_workers(now.ms(), GRACE_MS);
            }
            self.watch_workflow(slot, now);
        }
    }

    /// Lets the workflows repeat what they had under way when their plane ended.
    pub(crate) fn lead_workflows_again(&mut self, now: Now) {
        for queue in self.workflow_queues() {
            let entry = self.workflows.lend_or_add(&mut self.catalog, queue.slot() as u32);
            (entry.awaits_results, entry.is_resumed) = (false, false);
            entry.findings.clear();
            self.with_workflow(queue, now, |workflow, _| {
                workflow.await_workers(now.ms(), GRACE_MS);
                workflow.forget_tickets(clocks(now));
            });
        }
    }

    /// Passes the state of a queue's workflow on as changes.
    pub(crate) fn write_workflow<E>(
        &self,
        slot: u32,
        mut write: impl FnMut(&Change<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        match self.workflows.all.get(&slot) {
            Some(entry) => {
                entry.workflow.write(|part| write(&change(self.catalog.at(slot).id, part)))
            }
            None => Ok(()),
        }
    }
}

/// Finished instances are only on the disk, or at least their long inputs and results.
impl Store {
    /// Refuses a request that needs such payloads, and notes that they are wanted.
    pub fn check_instance(&self, queue: QueueId, ask: &Ask) -> Result<(), Rejection> {
        let entry = self.workflows.all.get(&(queue.slot() as u32));
        let is_cold = |id: &&str| match self.record_of_instance(queue, id) {
            Some(run) => self.segments.cached_record(run).is_none(),
            None => entry.is_some_and(|entry| entry.workflow.needs_payloads(id)),
        };
        let Some(id) = Workflow::read_by(ask).filter(is_cold) else { return Ok(()) };
        let want = Want::Instance(queue, id.to_owned());
        self.segments.cache.iter().for_each(|cache| cache.demand(want.clone()));
        Err(COLD)
    }

    /// Drops the payloads of an instance again, after the requests that wanted them.
    pub fn shed_instance(&mut self, queue: QueueId, id: &str) {
        let exists = self.has_workflow(queue);
        let entry = self.workflows.lend(&mut self.catalog, queue.slot() as u32);
        entry.filter(|_| exists).into_iter().for_each(|entry| entry.workflow.shed(id));
    }

    fn record_of_instance(&self, queue: QueueId, id: &str) -> Option<StoredRun> {
        let record = self.workflows.all.get(&(queue.slot() as u32))?.workflow.record_of(id)?;
        self.has_workflow(queue).then(|| run_of(queue, INSTANCES, record))
    }

    pub(crate) fn begin_instance(&self, queue: QueueId, id: &str) -> Option<Load> {
        if let Some(run) = self.record_of_instance(queue, id) {
            return Load::of_records(vec![run]);
        }
        let entry = self.workflows.all.get(&(queue.slot() as u32));
        let shed = entry.filter(|_| self.has_workflow(queue))?.workflow.wanted_parts(id);
        let run =
            |it: &Shed| StoredRun { key: Key::Part(queue.0, it.hash), first: 0, count: it.length };
        (!shed.is_empty()).then(|| Load::new(shed.iter().map(run).collect()))
    }

    /// Gives an instance the payloads that were read. `None` means that they are damaged.
    pub(crate) fn end_instance(&mut self, queue: QueueId, id: &str, load: Option<Load>) {
        let exists = self.has_workflow(queue);
        if let Some(entry) =
            self.workflows.lend(&mut self.catalog, queue.slot() as u32).filter(|_| exists)
        {
            entry.workflow.load(id, load.as_ref().map(|load| load.memory.as_slice()));
        }
    }

    /// Drops the payloads of the instances that applied changes have finished. The last one
    /// waits, because its remaining parts may be in the next part of a checkpoint.
    pub(crate) fn shed_applied(&mut self) {
        let last = self.workflows.applied.pop();
        self.shed_all_applied();
        self.workflows.applied.extend(last);
    }

    /// Like [`Store::shed_applied`], when no further change follows.
    pub(crate) fn shed_all_applied(&mut self) {
        for (slot, id) in Vec::from_iter(self.workflows.applied.drain(..)) {
            self.workflows
                .lend(&mut self.catalog, slot)
                .into_iter()
                .for_each(|it| it.workflow.shed(&id));
        }
    }

    /// Calls `visit` for the records of a queue's history, and for the long parts of its instances,
    /// which are shed now or later.
    pub(crate) fn visit_parts(&self, queue: QueueId, mut visit: impl FnMut(StoredRun)) {
        let jobs = self.catalog.at(queue.slot() as u32).known_jobs();
        jobs.into_iter().flat_map(|jobs| jobs.record_runs()).for_each(&mut visit);
        let Some(entry) = self.workflows.all.get(&(queue.slot() as u32)) else { return };
        entry.workflow.record_runs().for_each(|run| visit(run_of(queue, INSTANCES, run)));
        entry.workflow.visit_long_parts(|Shed { hash, length: count, .. }| {
            visit(StoredRun { key: Key::Part(queue.0, hash), first: 0, count });
        });
    }
}
