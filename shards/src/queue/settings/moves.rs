//! Plans the moves that a queue makes in the background. A cross-shard operation carries out one
//! round of them at a time.
//!
//! A dead letter always goes to `NAME.dead` first, which is one step with the end of its message.
//! If the settings name another queue, it is moved on from there. So it is not lost if that queue
//! is full or missing. A move task brings the messages of a queue back, or to any other queue.

use ringway_jobs::queues::{MoveState, MoveTask, Order};
use ringway_jobs::words::to_json;
use ringway_protocol::reply::Moved;
use ringway_protocol::{Code, GroupId, QueueId, QueueName, Rejection};

use super::{JSON_BYTES_MAX, TOO_LONG};
use crate::queue::changes::Change;
use crate::queue::{Store, Timer, arm_earlier};
use crate::world::{Now, TimerId};

/// Messages of one round. Each can have a blob that has to be copied.
const ROUND_MESSAGES_MAX: u32 = 32;
/// The tasks that a queue remembers.
const TASKS_MAX: usize = 10;
/// A task fails after so many passes over its queue in a row that have moved nothing.
const VAIN_PASSES_MAX: u8 = 5;
/// The unit of rates, and the pause after such a pass.
const SECOND_NS: u64 = 1_000_000_000;

const RUNNING: Rejection =
    Rejection::new(Code::Conflict, "the queue has a running move: wait for it, or cancel it");
const INVALID_ORDER: Rejection =
    Rejection::new(Code::InvalidOption, "a move needs another queue, and a rate above 0");

/// The moves of one queue.
#[derive(Debug, Default)]
pub(in crate::queue) struct Moves {
    /// Newest first. Only the first one can be running.
    pub(super) tasks: Vec<MoveTask>,
    /// When the next rounds of the dead letters and of the task may begin.
    forward_ns: u64,
    task_ns: u64,
    vain_passes: u8,
    is_in_round: bool,
    /// The armed timer and its time.
    pub timer: Option<(u64, TimerId)>,
}

impl Moves {
    fn running(&self) -> Option<&MoveTask> {
        self.tasks.first().filter(|task| task.state == MoveState::Running)
    }
}

/// Some messages to move.
#[derive(Debug)]
pub struct Round {
    /// The queue that has planned the round.
    pub owner: QueueId,
    /// The queue that loses the messages: the owner for a task, otherwise that of its dead letters.
    pub from: QueueId,
    /// Where the messages go.
    pub order: Order,
    /// The most messages.
    pub limit: u32,
}

impl Store {
    /// Returns the last move tasks of a queue, newest first.
    pub fn move_tasks(&self, id: QueueId) -> Result<&[MoveTask], Rejection> {
        Ok(self.catalog.get(id)?.known_extras().map_or(&[], |extras| &extras.moves.tasks))
    }

    /// Begins to move as many messages as wait for the default group now.
    pub fn start_move(&mut self, id: QueueId, order: Order, now: Now) -> Result<(), Rejection> {
        let queue = self.catalog.get_mut(id)?;
        let (index, group) = queue.groups.find(GroupId::DEFAULT)?;
        let total = queue.ready_for(index, group) + group.keys.blocked();
        let to = order.to.as_deref().map(QueueName::new).transpose()?;
        if to.as_ref() == Some(&queue.name) || order.rate == Some(0) {
            return Err(INVALID_ORDER);
        }
        if to_json(&order).len() > JSON_BYTES_MAX {
            return Err(TOO_LONG);
        }
        let moves = &mut queue.extras().moves;
        if moves.running().is_some() {
            return Err(RUNNING);
        }
        (moves.task_ns, moves.vain_passes) = (now.ns + pause_ns(&order, 1), 0);
        let state = if total == 0 { MoveState::Completed } else { MoveState::Running };
        moves.tasks.insert(0, MoveTask { order, started_ms: now.wall_ms, total, moved: 0, state });
        moves.tasks.truncate(TASKS_MAX);
        self.set_move_state(id.slot() as u32, state);
        self.watch_moves(id.slot() as u32, now);
        Ok(())
    }

    /// Ends a task if it is running. A round that has begun is completed.
    pub fn cancel_move(&mut self, id: QueueId, task: &str) -> Result<(), Rejection> {
        let running = self.catalog.get(id)?.known_extras().and_then(|it| it.moves.running());
        if running.is_some_and(|running| running.order.id == task) {
            self.set_move_state(id.slot() as u32, MoveState::Cancelled);
        }
        Ok(())
    }

    /// Returns a round that is due. The caller must pass it to [`Store::end_round`].
    #[inline]
    pub fn next_round(&mut self) -> Option<Round> {
        while let Some(id) = self.due_moves.pop_front() {
            if let Some((_, round)) = self.plan_round(id) {
                self.catalog.at_mut(id.slot() as u32).extras().moves.is_in_round = true;
                return Some(round);
            }
        }
        None
    }

    /// Notes the result of a round, or `None` if the server could not try it.
    pub fn end_round(&mut self, round: &Round, result: Option<Moved>, now: Now) {
        let Ok(queue) = self.catalog.get_mut(round.owner) else { return };
        let (slot, Moved { moved, more, .. }) =
            (round.owner.slot() as u32, result.unwrap_or_default());
        let (ready, leased) =
            queue.groups.get(0).map_or((0, 0), |it| (queue.ready_for(0, it), it.leased));
        let (moves, is_vain) = (&mut queue.extras().moves, moved == 0 && !more);
        let next_ns = now.ns + if is_vain { SECOND_NS } else { pause_ns(&round.order, moved) };
        moves.is_in_round = false;
        if round.from != round.owner {
            moves.forward_ns = next_ns;
        } else if let Some(task) =
            moves.tasks.first_mut().filter(|it| it.order.id == round.order.id)
        {
            moves.task_ns = next_ns;
            moves.vain_passes += u8::from(is_vain && ready > 0 && result.is_some());
            if moved > 0 {
                (task.moved, moves.vain_passes) = (task.moved + u64::from(moved), 0);
                let change = Change::MoveAdvanced { queue: slot, moved: task.moved };
                self.segments.changes.record(|| change);
            }
            // Leased messages may be those of a round that a crash has interrupted.
            let is_complete = task.moved >= task.total || ready + leased == 0;
            match task.state {
                MoveState::Running if is_complete => {
                    self.set_move_state(slot, MoveState::Completed)
                }
                MoveState::Running if moves.vain_passes >= VAIN_PASSES_MAX => {
                    self.set_move_state(slot, MoveState::Failed);
                }
                _ => {}
            }
        }
        self.watch_moves(slot, now);
    }

    /// Arms the timer for the next round of a queue, if it has messages to move.
    pub(in crate::queue) fn watch_moves(&mut self, slot: u32, now: Now) {
        if let Some((at_ns, _)) = self.plan_round(self.catalog.at(slot).id) {
            let timer = &mut self.catalog.at_mut(slot).extras().moves.timer;
            arm_earlier(&mut self.wheel, timer, at_ns.max(now.ns + 1), Timer::Moves(slot));
        }
    }

    /// Handles that timer.
    pub(in crate::queue) fn wake_moves(&mut self, slot: u32, now: Now) {
        let id = self.catalog.at(slot).id;
        self.catalog.at_mut(slot).extras().moves.timer = None;
        match self.plan_round(id) {
            Some((at_ns, _)) if at_ns <= now.ns => self.due_moves.push_back(id),
            _ => self.watch_moves(slot, now),
        }
    }

    /// Returns the next round of a queue, and when it may begin.
    fn plan_round(&self, owner: QueueId) -> Option<(u64, Round)> {
        let queue = self.catalog.get(owner).ok()?;
        let extras = queue.known_extras().filter(|extras| !extras.moves.is_in_round)?;
        let forward = extras.settings.dead_letters.as_ref().and_then(|to| {
            let dead = self.catalog.at(self.catalog.named(&queue.name.dead_letter()?)?);
            let order = Order { to: Some(to.clone()), ..Order::default() };
            let round = Round { owner, from: dead.id, order, limit: ROUND_MESSAGES_MAX };
            let has_work = dead.logs.live() > 0 && dead.name.as_str() != to;
            has_work.then_some((extras.moves.forward_ns, round))
        });
        let task = extras.moves.running().map(|MoveTask { order, total, moved, .. }| {
            let most = order.rate.map_or(u32::MAX, |rate| rate / 10).clamp(1, ROUND_MESSAGES_MAX);
            let limit = total.saturating_sub(*moved).clamp(1, most.into()) as u32;
            (extras.moves.task_ns, Round { owner, from: owner, order: order.clone(), limit })
        });
        forward.into_iter().chain(task).min_by_key(|(at_ns, _)| *at_ns)
    }

    /// Sets the state of the newest task, and records all tasks.
    fn set_move_state(&mut self, slot: u32, state: MoveState) {
        let tasks = &mut self.catalog.at_mut(slot).extras().moves.tasks;
        tasks[0].state = state;
        let tasks = &to_json(tasks);
        self.segments.changes.record(|| Change::Moves { queue: slot, tasks });
    }
}

/// Returns the time that so many messages take at the rate of a move.
fn pause_ns(order: &Order, messages: u32) -> u64 {
    order.rate.map_or(0, |rate| SECOND_NS * u64::from(messages) / u64::from(rate))
}
