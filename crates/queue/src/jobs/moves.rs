//! The moves of a queue: those of clients and of SQS, redrives, and the search for the dead letter
//! of a job. Each is a stored task. A cross-shard operation carries out one round of one at a time.
//!
//! A dead letter always goes to `NAME.dead` first, which is one step with the end of its message.
//! If the definition names another queue, the same rounds forward it from there. So it is not lost
//! if that queue is full or missing.

mod arrivals;
mod dead_letters;
mod released;
mod storing;

use ringway_protocol::limits::MOVE_MESSAGES_MAX;
use ringway_protocol::options::WAIT_MS_MAX;
use ringway_protocol::{Code, GroupId, QueueId, QueueName, Rejection};
use ringway_requests::moves::{self, Plan, Source, Task};
use ringway_requests::queues::{MoveState, MoveTask, Order};
use ringway_requests::words::{Move, to_json};

use crate::clock::Now;
use crate::limits::{MOVES_KEPT_MAX, MOVES_MAX};
use crate::log::changes::{Change, UNFIT};
use crate::log::events::Event;
use crate::log::timers::{Timer, arm_earlier};
use crate::origin::Origin;
use crate::state::features::{JSON_BYTES_MAX, TOO_LONG};
use crate::state::leases::GRACE_NS;
use crate::store::Store;

/// The unit of rates, and the pause after a round that could do nothing.
const SECOND_NS: u64 = 1_000_000_000;

/// Seconds for which a task of SQS waits for room. No client waits for its end.
const SQS_PATIENCE: u8 = 5;

const RUNNING: Rejection =
    Rejection::new(Code::Conflict, "the queue has a running move: wait for it, or cancel it");
const TOO_MANY: Rejection =
    Rejection::new(Code::Overloaded, "the queue has as many running moves as it may have");
const INVALID_ORDER: Rejection =
    Rejection::new(Code::InvalidOption, "a move needs an id of 1 to 64 bytes, and a rate above 0");
const FORGOTTEN: Rejection = Rejection::new(Code::Conflict, "the queue has forgotten this move");

/// One step of a move. The operation updates the plan, and counts.
#[derive(Debug)]
#[non_exhaustive]
pub struct Round {
    /// The queue that has the task.
    pub owner: QueueId,
    /// Where the messages go. It has no id if dead letters are forwarded.
    pub order: Order,
    /// What is left to do.
    pub plan: Plan,
    /// The most messages.
    pub limit: u32,
    /// The messages that have moved.
    pub moved: u32,
    /// The messages that stay.
    pub refused: u32,
    /// Whether the server could not try it now.
    pub is_put_off: bool,
    /// Whether the move cannot continue.
    pub has_failed: bool,
}

impl Round {
    fn new(owner: QueueId, order: Order, plan: Plan, limit: u32) -> Self {
        let (moved, refused, is_put_off, has_failed) = Default::default();
        Self { owner, order, plan, limit, moved, refused, is_put_off, has_failed }
    }
}

/// Begins and ends tasks.
impl Store {
    /// Returns the last tasks of SQS, newest first.
    pub fn move_tasks(&self, id: QueueId) -> Result<Vec<MoveTask>, Rejection> {
        let all = self.catalog.get(id)?.known_featured().into_iter().flat_map(|it| &it.moves.tasks);
        Ok(all.filter(|task| task.is_of_sqs()).map(|task| task.listed.clone()).collect())
    }

    /// Returns true if a queue knows a task.
    pub fn has_move(&self, id: QueueId, task: &str) -> bool {
        let featured = self.catalog.get(id).ok().and_then(|queue| queue.known_featured());
        featured.is_some_and(|it| it.moves.tasks.iter().any(|it| it.id() == task))
    }

    /// Begins a task of SQS, for the messages that wait for the default group now.
    pub fn start_move(&mut self, id: QueueId, order: Order, now: Now) -> Result<(), Rejection> {
        let plan = self.plan_of_sqs(id)?;
        let queue = self.catalog.get_mut(id)?;
        let (index, group) = queue.groups.find(GroupId::DEFAULT)?;
        let total = queue.ready_for(index, group) + group.keys.blocked();
        let moves = &mut queue.featured().moves;
        if moves.running().any(Task::is_of_sqs) {
            return Err(RUNNING);
        }
        moves.sqs_ns = now.ns + pause_ns(&order, 1);
        let state = if total == 0 { MoveState::Completed } else { MoveState::Running };
        let listed = MoveTask { order, started_ms: now.wall_ms, total, moved: 0, state };
        let plan = (total > 0).then_some(plan);
        self.add_task(id, Task { listed, own_state: None, refused: 0, plan }, now)
    }

    /// Begins the move of a client unless it exists, and lets the request sleep until its end.
    /// Returns the reply, or `None` if it follows as an answer to `origin`.
    pub fn move_and_wait(
        &mut self,
        id: QueueId,
        wanted: Move,
        user: Option<String>,
        origin: Origin,
        now: Now,
    ) -> Result<Option<String>, Rejection> {
        let Move { id: task, to, dead_letters, redrive, group, header, messages_max, wait_ms } =
            wanted;
        let queue = self.catalog.get_mut(id)?;
        let known = queue.featured().moves.find(&task).map(|it| it.result().state);
        if known.is_none() {
            let mut plan = match dead_letters {
                true => self.plan_for_dead_letters(id),
                false => queue.groups.find(GroupId(group)).map(|_| Plan::of_own_messages())?,
            };
            (plan.filter.group, plan.filter.header) = (group, header);
            if plan.filter.names_sequence() {
                // Each further place has numbers of its own.
                plan.sources.truncate(1);
            }
            let plan = Plan { redrive, user, messages_left: messages_max, ..plan };
            let order = Order { id: task.clone(), to, ..Order::default() };
            self.add_task(id, Task::unlisted(order, plan, now.wall_ms), now)?;
        }
        let event = Event::MoveEnded(task.as_str().into());
        // The move runs, so a lack of room for the wait must not look like a refusal.
        let sleeps = wait_ms > 0
            && known.is_none_or(|state| state == MoveState::Running)
            && self.sleep(id, event, wait_ms.min(WAIT_MS_MAX), origin, now).is_ok();
        if sleeps { Ok(None) } else { self.describe_move(id.slot() as u32, &task).map(Some) }
    }

    /// Ends a task if it is running. A round that has begun is completed.
    pub fn cancel_move(&mut self, id: QueueId, task: &str, now: Now) -> Result<(), Rejection> {
        self.catalog.get(id)?;
        self.end_task(id, task, MoveState::Cancelled, now);
        self.record_tasks(id.slot() as u32);
        Ok(())
    }

    pub(crate) fn describe_move(&mut self, slot: u32, task: &str) -> Result<String, Rejection> {
        let task = self.catalog.at_mut(slot).featured().moves.find(task).ok_or(FORGOTTEN)?;
        Ok(to_json(&task.result()))
    }

    /// Continues the moves of a queue after a start or a failover.
    pub(crate) fn resume_moves(&mut self, slot: u32, now: Now) {
        let queue = self.catalog.at(slot);
        if queue.known_featured().is_none() {
            return;
        }
        let is_settled =
            queue.leased() == 0 && queue.options.spread <= 1 && !queue.name.is_dead_letter();
        let anew = self.plan_of_sqs(queue.id).ok();
        let moves = &mut self.catalog.at_mut(slot).featured().moves;
        // Earlier versions store no plan.
        let has_no_plan =
            |it: &&mut Task| it.plan.is_none() && it.listed.state == MoveState::Running;
        for task in moves.tasks.iter_mut().filter(has_no_plan) {
            let messages_left = Some(task.listed.total.saturating_sub(task.listed.moved));
            task.plan = anew.clone().map(|plan| Plan { messages_left, ..plan });
        }
        moves.tasks.iter_mut().flat_map(|it| &mut it.plan).for_each(|it| it.is_resumed = true);
        // Only the leases of this very queue are known here. A queue of dead letters may be spread.
        let sources = moves.running().flat_map(|it| &it.plan).flat_map(|it| &it.sources);
        if sources.into_iter().any(|source| !is_settled || source.name.is_some()) {
            // By then, the messages of an interrupted round have returned from their lease.
            moves.tasks_ns = now.ns + GRACE_NS + SECOND_NS;
            moves.sqs_ns = moves.tasks_ns;
        }
        self.watch_moves(slot, now);
    }

    fn plan_of_sqs(&self, id: QueueId) -> Result<Plan, Rejection> {
        let sources = vec![Source { parts: vec![self.spans(id)?], ..Source::default() }];
        Ok(Plan {
            again: sources.clone(),
            sources,
            is_surveyed: true,
            patience: SQS_PATIENCE,
            redrive: true,
            ..Plan::default()
        })
    }

    fn add_task(&mut self, id: QueueId, task: Task, now: Now) -> Result<(), Rejection> {
        let (queue, order) = (self.catalog.get_mut(id)?, &task.listed.order);
        let to = order.to.as_deref().map(QueueName::new).transpose()?;
        let is_own = task.plan.iter().flat_map(|it| &it.sources).all(|it| it.name.is_none());
        let is_circle = is_own && to.as_ref() == Some(&queue.name);
        if is_circle {
            return Err(Rejection::new(Code::InvalidOption, "a queue is not moved to itself"));
        }
        if order.rate == Some(0) || !(1..=64).contains(&order.id.len()) {
            return Err(INVALID_ORDER);
        }
        if to_json(&task).len() > JSON_BYTES_MAX {
            return Err(TOO_LONG);
        }
        let moves = &mut queue.featured().moves;
        if moves.running().count() >= MOVES_MAX {
            return Err(TOO_MANY);
        }
        moves.tasks.insert(0, task);
        self.record_tasks(id.slot() as u32);
        self.watch_moves(id.slot() as u32, now);
        Ok(())
    }

    /// Ends a running task, and answers the requests that wait for it.
    fn end_task(&mut self, id: QueueId, task: &str, state: MoveState, now: Now) {
        let slot = id.slot() as u32;
        let tasks = &mut self.catalog.at_mut(slot).featured().moves.tasks;
        let Some(at) = tasks.iter().position(|it| it.id() == task && it.plan.is_some()) else {
            return;
        };
        let mut ended = tasks.remove(at);
        let (plan, result) = (ended.end(state).expect("it was running"), ended.result());
        let (event, reply) = if plan.filter.job.is_some() {
            let reply = self.finish_with_letter(id, task, &plan, result, now);
            let Some(reply) = reply.transpose() else { return };
            (Event::DeadLetterHandled(task.into()), reply)
        } else {
            tasks.insert(0, ended);
            (Event::MoveEnded(task.into()), Ok(to_json(&result)))
        };
        let topic = (slot, event);
        while let Some(sleeper) = self.sleepers.first_of(&topic) {
            self.wake(sleeper, reply.clone().map(Into::into));
        }
    }

    /// Forgets the tasks that ended first, and records the remaining ones.
    fn record_tasks(&mut self, slot: u32) {
        let (tasks, mut ended) = (&mut self.catalog.at_mut(slot).featured().moves.tasks, [0, 0]);
        tasks.retain(|task| {
            let ended = &mut ended[usize::from(task.is_of_sqs())];
            *ended += usize::from(task.plan.is_none());
            task.plan.is_some() || *ended <= MOVES_KEPT_MAX
        });
        let tasks = &self.catalog.at_mut(slot).featured().moves.to_json();
        self.segments.changes.record(|| Change::Moves { queue: slot, tasks });
    }
}

/// Plans rounds.
impl Store {
    /// Returns a round that is due. The caller must pass it to [`Store::end_round`].
    #[inline]
    pub fn next_round(&mut self) -> Option<Round> {
        while let Some(id) = self.due_moves.pop_front() {
            if let Some((_, task)) = self.next_move(id) {
                let task = task.cloned();
                return Some(self.begin_round(id, task));
            }
        }
        None
    }

    fn begin_round(&mut self, owner: QueueId, task: Option<Task>) -> Round {
        let queue = self.catalog.at_mut(owner.slot() as u32);
        let name = queue.name.dead_letter().map(|name| name.as_str().to_owned());
        let featured = queue.featured();
        let (order, plan) = match task {
            Some(task) => (task.listed.order, task.plan),
            None => {
                let to = featured.features.dead_letters.clone();
                (Order { to, ..Order::default() }, featured.moves.forwarding.take())
            }
        };
        let sources = vec![Source { name, ..Source::default() }];
        let plan = plan.unwrap_or(Plan { sources, ..Plan::default() });
        featured.moves.is_in_round = true;
        let most = order.rate.map_or(u32::MAX, |rate| rate / 10).clamp(1, MOVE_MESSAGES_MAX);
        let limit = plan.messages_left.unwrap_or(u64::MAX).min(most.into()) as u32;
        Round::new(owner, order, plan, limit)
    }

    /// Stores the plan of a round that has not ended, for the case that a crash interrupts it.
    pub fn note_plan(&mut self, owner: QueueId, task: &str, plan: &Plan) {
        let Ok(queue) = self.catalog.get_mut(owner) else { return };
        if let Some(stored) = queue.featured().moves.find(task).and_then(|it| it.plan.as_mut()) {
            stored.clone_from(plan);
            self.record_tasks(owner.slot() as u32);
        }
    }

    /// Stores the result of a round.
    pub fn end_round(&mut self, round: Round, now: Now) {
        let Round { owner, order, mut plan, moved, refused, is_put_off, has_failed, .. } = round;
        let Ok(queue) = self.catalog.get_mut(owner) else { return };
        let (slot, moves) = (owner.slot() as u32, &mut queue.featured().moves);
        moves.is_in_round = false;
        plan.messages_left =
            plan.messages_left.map(|it| it.saturating_sub((moved + refused).into()));
        let has_refused = refused > 0 || moves.find(&order.id).is_some_and(|it| it.refused > 0);
        let waits = plan.is_complete() && !has_refused && plan.begin_again();
        let is_complete = plan.is_complete() || has_failed;
        let next_ns =
            now.ns + if is_put_off || waits { SECOND_NS } else { pause_ns(&order, moved) };
        if let Some(task) = moves.find(&order.id) {
            task.listed.moved += u64::from(moved);
            task.listed.total = task.listed.total.max(task.listed.moved);
            let held_back = plan.held_back.min(plan.messages_left.unwrap_or(u64::MAX));
            task.refused += u64::from(refused) + if is_complete { held_back } else { 0 };
            if moved > 0 && task.is_of_sqs() {
                plan.patience = SQS_PATIENCE;
            }
            task.plan = task.plan.is_some().then_some(plan);
            let state = if has_failed || task.is_of_sqs() && task.refused > 0 {
                MoveState::Failed
            } else {
                MoveState::Completed
            };
            match task.is_of_sqs() {
                true => moves.sqs_ns = next_ns,
                false => (moves.tasks_ns, moves.rounds) = (next_ns, moves.rounds + 1),
            }
            if is_complete {
                self.end_task(owner, &order.id, state, now);
            }
            if !(is_put_off || waits) || moved > 0 {
                self.record_tasks(slot);
            }
        } else if order.id.is_empty() {
            let ends = is_complete || !plan.closed.is_empty();
            moves.forward_ns = if ends && moved == 0 { now.ns + SECOND_NS } else { next_ns };
            moves.forwarding = (!ends).then_some(plan);
        }
        self.watch_moves(slot, now);
    }

    /// Arms the timer for the next round of a queue, if it has messages to move.
    pub(crate) fn watch_moves(&mut self, slot: u32, now: Now) {
        if let Some((at_ns, _)) = self.next_move(self.catalog.at(slot).id) {
            let timer = &mut self.catalog.at_mut(slot).featured().moves.timer;
            arm_earlier(&mut self.wheel, timer, at_ns.max(now.ns + 1), Timer::Moves(slot));
        }
    }

    /// Handles that timer.
    pub(crate) fn wake_moves(&mut self, slot: u32, now: Now) {
        let id = self.catalog.at(slot).id;
        self.catalog.at_mut(slot).featured().moves.timer = None;
        match self.next_move(id) {
            Some((at_ns, _)) if at_ns <= now.ns => self.due_moves.push_back(id),
            _ => self.watch_moves(slot, now),
        }
    }

    /// Returns when the next round of a queue may begin, and its task, or `None` for forwarding.
    fn next_move(&self, owner: QueueId) -> Option<(u64, Option<&Task>)> {
        let queue = self.catalog.get(owner).ok()?;
        let featured = queue.known_featured().filter(|it| !it.moves.is_in_round)?;
        let moves = &featured.moves;
        // A task that searches the dead letters would miss one that is forwarded meanwhile.
        let mut sources = moves.running().flat_map(|it| &it.plan).flat_map(|it| &it.sources);
        let may_forward = sources.all(|source| source.name.is_none());
        let forward = featured.features.dead_letters.as_ref().and_then(|to| {
            let dead = self.dead_letter_queue(queue)?;
            let has_work = may_forward && dead.logs.live() > 0 && dead.name.as_str() != to;
            has_work.then_some((moves.forward_ns, None))
        });
        let of_sqs = moves.running().find(|it| it.is_of_sqs()).map(|it| (moves.sqs_ns, Some(it)));
        let clients = moves.running().filter(|task| !task.is_of_sqs());
        // A client whose move was interrupted may ask for another one, which would repeat a round.
        let has_resumed = clients.clone().flat_map(|it| &it.plan).any(|it| it.is_resumed);
        let may_run = |plan: &Plan| !has_resumed || plan.is_resumed || plan.filter.job.is_some();
        let mut rest = clients.filter(|task| task.plan.as_ref().is_some_and(may_run));
        let turn = moves.rounds.checked_rem(rest.clone().count());
        let other = turn.map(|turn| (moves.tasks_ns, rest.nth(turn)));
        [forward, of_sqs, other].into_iter().flatten().min_by_key(|(at_ns, _)| *at_ns)
    }
}

/// Returns the time that so many messages take at the rate of a move.
fn pause_ns(order: &Order, messages: u32) -> u64 {
    let time_ns = SECOND_NS * u64::from(messages);
    order.rate.and_then(|rate| time_ns.checked_div(rate.into())).unwrap_or(0)
}

impl Store {
    /// Applies a change of the moves of a queue.
    pub(crate) fn apply_moves(&mut self, slot: u32, change: Change<'_>) -> Result<(), Rejection> {
        let featured = self.catalog.at_mut(slot).featured();
        match change {
            Change::Moves { tasks, .. } => {
                (featured.moves.tasks, featured.moves.trail) = moves::decode(tasks).ok_or(UNFIT)?;
            }
            Change::MoveAdvanced { moved, .. } => {
                featured.moves.tasks.first_mut().ok_or(UNFIT)?.listed.moved = moved;
            }
            _ => return Err(UNFIT),
        }
        Ok(())
    }
}
