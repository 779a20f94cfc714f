//! Holds steps back while memory or disk run short, so that the instances that have begun can end.
//!
//! An instance grows with each result, by an unknown amount, and only its end gives room back. So a
//! workflow that is large compared with the free room *rations* its steps:
//!
//! - The further an instance is from its end, the more room its steps leave free.
//! - Queues have only as many steps as that room holds results, and the rest is *recalled*. A
//!   worker with a refused result could not do the later steps that make room for it.
//! - One instance, the *leader*, may use all room, and so may its children. So it ends even if it
//!   needs more than its share.
//!
//! A signal cannot be held back, so it is refused where a step would be.
//!
//! Several workflows together can fill the room as one would. So the size of a workflow includes
//! the others up to its own size, they take turns with the steps that fit, and only one of them on
//! each shard has a leader.
//!
//! None of this is stored. A step that is held back counts as due.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;

use ringway_protocol::Record;
use ringway_protocol::limits::PAYLOAD_BYTES_MAX;

use super::{Marks, Recorder, Workflow};
use crate::SUFFIX;
use crate::advance::{Now, Turn};
use crate::arrived::Arrived;
use crate::arrived::is_result;
use crate::definition::Step;
use crate::instance::{Instance, Stage, Status, StepState};
use crate::size::tree_bytes;
use crate::task::{Progress, Task, Trouble, Withdrawal};

/// The room for which a step in a queue counts: its message, its result, and copies of both.
const STEP_BYTES: u64 = 4 * PAYLOAD_BYTES_MAX as u64;
/// Instances that one call visits to recall their steps, and steps after which it ends.
const VISITED_MAX: usize = 256;
const RECALLED_MAX: usize = 128;
/// Milliseconds between two looks at the room, and after a search that has found nothing to recall.
const LOOK_MS: u64 = 50;
const REST_MS: u64 = 1_000;
/// A signal of up to so many bytes needs no more room than the step that waits for it.
const TINY_SIGNAL_BYTES: usize = 64;
/// The unit in which the sizes of large instances are counted.
const LARGE_BYTES: u64 = 1 << 20;

/// The room that a server has for instances, in memory or on its disk, whichever has less.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Room {
    /// The bytes by which they may grow.
    pub free_bytes: u64,
    /// The bytes of the whole memory or disk.
    pub bytes: u64,
    /// The bytes that one instance may have.
    pub instance_bytes_max: u64,
    /// The largest [`Workflow::kept_by_parents`] of the server.
    pub kept_by_parents: u64,
    /// The workflows among which it is divided.
    pub crowd: Crowd,
}

/// All workflows of a server that have running instances, as one of them sees them.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Crowd {
    /// Their number.
    pub workflows: u64,
    /// The sum of their [`Workflow::running_bytes`].
    pub bytes: u64,
    /// A number that differs between them, and grows slowly with time.
    pub turn: u64,
    /// Whether this one has the lowest [`Workflow::nearest`] of its shard.
    pub is_nearest: bool,
}

impl Default for Room {
    fn default() -> Self {
        let (bytes, kept_by_parents, crowd) = Default::default();
        Self { free_bytes: u64::MAX, bytes, instance_bytes_max: u64::MAX, kept_by_parents, crowd }
    }
}

impl Room {
    /// Returns the bytes that children leave to those of a leader. Their results make their parents
    /// grow, so the size of their own workflow says too little.
    fn kept_by_children(self) -> u64 {
        (self.bytes / 16).max(self.kept_by_parents / 2)
    }
}

/// The room that a signal, or a result that an operator gives a step, may use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    /// None: instances that are nearer to their end need it.
    Refused,
    /// That of any result.
    Usual,
    /// The last room of the server.
    Urgent,
}

/// Instances of one rank share their room.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(super) struct Rank {
    /// The share of its steps that come after the current one, in 256ths.
    distance: u8,
    is_child: bool,
}

impl Rank {
    /// Returns true if the next result gives room back. That of a child passes to its parent.
    fn is_last(self) -> bool {
        self.distance == 0 && !self.is_child
    }
}

/// What decides when the steps of a running instance are sent.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Standing {
    rank: Rank,
    /// The number of its steps that queues have.
    out: u32,
    /// Its priority and start, if some of its steps are held back.
    held: Option<(Reverse<u8>, u64)>,
}

impl Standing {
    /// `out` and `is_held` are summaries of its tasks, also of those that tell its end.
    pub fn of(instance: &Instance, out: u32, is_held: bool) -> Option<Self> {
        let (end, steps) = instance.steps.split_last().filter(|_| instance.status.is_open())?;
        let out = out - end.tasks.iter().filter(|it| it.is_out()).count() as u32;
        let left = steps.iter().filter(|it| !it.stage.is_over());
        // Items need room until the last one is done, so they count for half a step.
        let has_items = left.clone().any(|it| it.tasks.len() > 1);
        let halves = (2 * left.count() + usize::from(has_items)).saturating_sub(2);
        let rank = Rank {
            distance: (128 * halves / steps.len().max(1)) as u8,
            is_child: instance.caller.as_ref().is_some_and(|it| it.queue.ends_with(SUFFIX)),
        };
        let held = is_held.then(|| (Reverse(instance.origin().priority), instance.started_ms));
        // The other items of a step go on after one has failed.
        (instance.status == Status::Running || out > 0 || is_held).then_some(Self {
            rank,
            out,
            held,
        })
    }
}

impl Task {
    /// Returns true if its message is in a queue, or on its way there.
    pub(super) fn is_out(&self) -> bool {
        self.progress == Progress::Leaving
            || self.trouble != Some(Trouble::Gone) && self.message().is_some()
    }
}

type Held = (Rank, (Reverse<u8>, u64), Rc<str>);

/// The state of the rules in one workflow.
#[derive(Debug, Default)]
pub(super) struct Rationing {
    pub room: Room,
    pub is_on: bool,
    /// The free bytes that starts leave, and those of which steps leave a share.
    kept_bytes: u64,
    steps_bytes: u64,
    /// The number of further workflows of its size with which it takes turns.
    rivals: u64,
    /// The steps in queues of each rank that has had any.
    out: BTreeMap<Rank, u64>,
    /// The number of running instances that are children.
    children: u64,
    held: BTreeSet<Held>,
    leader: Option<Rc<str>>,
    /// The children of the leaders of other workflows.
    urged: BTreeSet<Rc<str>>,
    /// The numbers of large instances, by their sizes.
    large: BTreeMap<u64, u32>,
    /// When the search for steps to recall continues, the last instance that it has visited, and
    /// whether it has found any.
    search: (u64, Option<Rc<str>>, bool),
    /// When the children of leaders are urged again.
    urge_ms: u64,
}

impl Rationing {
    pub fn heap_bytes(&self) -> usize {
        tree_bytes::<Held, ()>(self.held.len().max(1))
            + tree_bytes::<Rank, u64>(self.out.len())
            + tree_bytes::<Rc<str>, ()>(self.urged.len())
            + tree_bytes::<u64, u32>(self.large.len())
    }

    /// Updates the tables after the marks of an instance have changed.
    pub fn mark(&mut self, id: &Rc<str>, before: &Marks, after: &Marks) {
        let [was, is] = [before, after].map(|it| it.open_bytes / LARGE_BYTES);
        if was != is {
            self.large.entry(was).and_modify(|count| *count -= 1);
            self.large.retain(|_, count| *count > 0);
            (is > 0).then(|| *self.large.entry(is).or_default() += 1);
        }
        if before.standing == after.standing {
            return;
        }
        if let Some(Standing { rank, out, held }) = before.standing {
            self.out.entry(rank).and_modify(|sum| *sum -= u64::from(out));
            self.children -= u64::from(rank.is_child);
            held.map(|order| self.held.remove(&(rank, order, id.clone())));
        }
        if let Some(Standing { rank, out, held }) = after.standing {
            *self.out.entry(rank).or_default() += u64::from(out);
            self.children += u64::from(rank.is_child);
            self.held.extend(held.map(|order| (rank, order, id.clone())));
        } else {
            self.leader.take_if(|leader| leader == id);
            self.urged.remove(id);
        }
    }

    /// Forgets one held instance, because the whole workflow is deleted.
    pub fn discard_one(&mut self) {
        self.held.pop_first();
    }

    /// Returns when the room has to be checked again.
    pub fn next_ms(&self, now: Now) -> Option<u64> {
        let is_searching = self.search.1.is_some();
        self.is_on.then_some(now.ms + if is_searching { 0 } else { LOOK_MS })
    }

    fn leads(&self, id: &str) -> bool {
        self.may_lead() && self.leader.as_deref() == Some(id) || self.urged.contains(id)
    }

    fn may_lead(&self) -> bool {
        self.rivals == 0 || !self.is_on || self.room.crowd.is_nearest
    }

    /// Returns how many steps of a rank the queues may have.
    fn window(&self, rank: Rank) -> u64 {
        let (steps, sharers) = (self.fitting_steps(rank), self.rivals + 1);
        match rank.is_last() {
            true => steps.div_ceil(sharers),
            false => (steps + self.room.crowd.turn % sharers) / sharers,
        }
    }

    /// Returns the same for this workflow and its rivals together.
    fn fitting_steps(&self, rank: Rank) -> u64 {
        self.room_for(rank).div_ceil(STEP_BYTES)
    }

    /// Returns the free bytes that the instances of a rank may fill.
    fn room_for(&self, Rank { distance, is_child }: Rank) -> u64 {
        let kept = self.steps_bytes * u64::from(distance) / 256;
        let kept = kept + if is_child { self.room.kept_by_children() } else { 0 };
        self.room.free_bytes.saturating_sub(kept)
    }

    /// Returns the free bytes that a result has to leave: half of what its step had to. So results
    /// that arrive all at once cannot take the room of later steps.
    fn kept_from(&self, rank: Rank) -> u64 {
        self.steps_bytes * u64::from(rank.distance) / 512
    }

    /// Returns how many steps of a leader the queues may have.
    fn own_window(&self, id: &str, rank: Rank) -> u64 {
        let yields = rank.is_child && self.room.free_bytes <= self.room.kept_by_children();
        let leads = self.urged.contains(id) || self.leads(id) && !yields;
        if leads { 1 + self.room.free_bytes / STEP_BYTES / 2 } else { 0 }
    }

    /// Returns how many further steps of a rank may be sent.
    fn quota(&self, rank: Rank) -> u64 {
        let out = self.out.get(&rank).copied().unwrap_or(0);
        if self.is_on { self.window(rank).saturating_sub(out) } else { u64::MAX }
    }

    /// Returns true if the queues have too many steps of a rank. The results of last steps end
    /// their instances, so these may stay.
    fn has_excess(&self, rank: Rank) -> bool {
        // A step whose result is refused would keep a worker from reaching that of the leader.
        let needed = self.kept_from(rank) + PAYLOAD_BYTES_MAX as u64;
        let is_tolerant = self.rivals == 0 && self.room.free_bytes > needed;
        let most = 2 * self.window(rank) + if is_tolerant { 2 } else { 0 };
        !rank.is_last() && self.out.get(&rank).is_some_and(|it| *it > most)
    }
}

impl Workflow {
    /// Tells the workflow how much room the server has now.
    pub fn set_room(&mut self, room: Room) {
        let steps = || self.last_steps().iter();
        // It is not known how many items there will be.
        let divisor = if steps().any(|it| it.each.is_some()) { 1 } else { 2 };
        let is_nested = self.rationing.children > 0 || steps().any(Step::starts_workflow);
        let (own, crowd) = (self.running_bytes(), room.crowd);
        // A parent and its children divide the room by their own rule.
        let workflows =
            if crowd.workflows > 1 + u64::from(is_nested) { crowd.workflows } else { 0 };
        let with_others = |each: u64| crowd.bytes.min(workflows.saturating_mul(each)).max(own);
        // Instances that have no results yet would otherwise count for almost nothing.
        let shared = with_others(own + self.counts[Status::Running as usize] * STEP_BYTES);
        let from = shared / divisor + if is_nested { 2 * room.kept_by_children() } else { 0 };
        let rationing = &mut self.rationing;
        (rationing.room, rationing.kept_bytes) = (room, with_others(own) / divisor);
        rationing.steps_bytes = shared / divisor;
        rationing.rivals = (shared / own.max(1)).min(workflows).saturating_sub(1);
        // The margin keeps steps from being sent and recalled in turn.
        rationing.is_on = (self.counts[Status::Running as usize] > 0 || !rationing.held.is_empty())
            && room.free_bytes < if rationing.is_on { 2 * from } else { from };
        if !rationing.is_on {
            (rationing.leader, rationing.search) = Default::default();
        }
    }

    /// Returns the memory of the instances that run or have failed.
    pub fn running_bytes(&self) -> u64 {
        let tables = tree_bytes::<Rc<str>, Instance>(self.watched.len());
        ((self.size - self.ended_size).heap + tables) as u64
    }

    /// Describes the instance that is nearest to its end, among those with a step that is due or in
    /// a queue: whether it is a child, and the 256ths of its steps that are left. A child leaves
    /// the room to the leader of its parents, so its workflow must not keep them from leading.
    pub fn nearest(&self) -> Option<(bool, u8)> {
        let Rationing { out, held, .. } = &self.rationing;
        let out = out.iter().find(|(_, count)| **count > 0).map(|(rank, _)| rank);
        let rank = out.into_iter().chain(held.first().map(|it| &it.0)).min()?;
        Some((rank.is_child, rank.distance))
    }

    /// Returns true if it limits its steps.
    pub fn is_rationing(&self) -> bool {
        self.rationing.is_on
    }

    fn last_steps(&self) -> &[Step] {
        let last = self.versions.last_key_value().and_then(|(_, it)| it.definition.as_deref());
        last.map_or(&[], |definition| &definition.steps)
    }

    /// Returns the free bytes that its starts leave, if its instances have children, and else 0.
    pub fn kept_by_parents(&self) -> u64 {
        let has_children = self.last_steps().iter().any(Step::starts_workflow);
        if has_children { self.rationing.kept_bytes } else { 0 }
    }

    /// Returns true if a further instance would use room that the others need to end.
    pub fn refuses_starts(&self) -> bool {
        self.rationing.room.free_bytes < self.rationing.kept_bytes
    }

    /// Returns true if a message is a start that has to wait for this reason. The parent of a child
    /// has decided that already.
    pub fn defers(&self, message: &Record<'_>) -> bool {
        let is_child = |caller: Option<(&str, _)>| caller.is_some_and(|it| it.0.ends_with(SUFFIX));
        self.refuses_starts()
            && matches!(Arrived::read(message), Arrived::Start { caller, .. } if !is_child(caller))
    }

    /// Returns about the bytes of the largest instance that runs or has failed, or 0 if all are
    /// small.
    pub fn largest_bytes(&self) -> u64 {
        self.rationing.large.last_key_value().map_or(0, |(units, _)| (units + 1) * LARGE_BYTES)
    }

    /// Decides about a signal or a given result with so many bytes. Its instance may take the lead.
    pub fn admit_given(&mut self, id: &str, bytes: usize) -> Admission {
        let found = self.instances.get_key_value(id).zip(self.standing(id));
        let Some(((id, instance), Standing { rank, .. })) = found else { return Admission::Usual };
        // Signals can arrive before their steps begin, and then the missing ones count.
        let steps = &instance.steps[..instance.steps.len() - 1];
        let has_result = |it: &StepState| it.stage == Stage::Waiting && !it.tasks.is_empty();
        let left = steps.iter().filter(|it| !it.stage.is_over() && !has_result(it)).count();
        let own =
            Rank { distance: (256 * left.saturating_sub(1) / steps.len().max(1)) as u8, ..rank };
        let id = id.clone();
        if own.is_last() {
            return Admission::Urgent;
        }
        if !self.rationing.is_on
            || bytes <= TINY_SIGNAL_BYTES
            || self.rationing.room_for(own) >= bytes as u64
        {
            return Admission::Usual;
        }
        self.propose(id.clone(), rank);
        if self.rationing.leads(&id) { Admission::Urgent } else { Admission::Refused }
    }

    /// Returns true if the results of an instance may use the last room of the server.
    fn is_urgent(&self, id: &str) -> bool {
        let is_last = || self.standing(id).is_some_and(|it| it.rank.is_last());
        let rationing = &self.rationing;
        rationing.leader.is_none() && rationing.may_lead() || rationing.leads(id) || is_last()
    }

    /// Like [`Workflow::is_urgent`], for a message with a result. That of a child is in memory
    /// already.
    pub fn is_urgent_result(&self, message: &Record<'_>) -> bool {
        self.find_step_of(message)
            .is_none_or(|(place, _, step)| step.starts_workflow() || self.is_urgent(place.id))
    }

    /// Returns the free bytes that a result has to leave.
    pub fn kept_from(&self, message: &Record<'_>) -> u64 {
        let standing = self.find_step_of(message).and_then(|(place, ..)| self.standing(place.id));
        standing.map_or(0, |it| self.rationing.kept_from(it.rank))
    }

    /// Returns true for a result that its instance does not need: the instance has ended or is
    /// unknown, the step has a result, or it is held back and will get a new message.
    pub fn can_do_without(&self, result: &Record<'_>) -> bool {
        let Some((place, ..)) = self.find_step_of(result) else { return is_result(result) };
        let open = self.instances.get(place.id).filter(|it| it.status.is_open());
        open.is_none_or(|instance| {
            let definition = self.versions[&instance.version].definition.as_ref();
            let step = definition.and_then(|it| instance.steps.get(it.find(place.step)?));
            let task = step.and_then(|it| it.tasks.get(place.task));
            task.is_some_and(|it| matches!(it.progress, Progress::Held | Progress::Done))
        })
    }

    /// Lets an instance use all room, because its parent is a leader.
    pub fn urge(&mut self, id: &str) {
        let found = self.instances.get_key_value(id).filter(|it| it.1.status == Status::Running);
        self.rationing.urged.extend(found.map(|(id, _)| id.clone()));
    }

    /// Returns the leaders, if it is time to urge their children again.
    pub(super) fn take_urging(&mut self, now: Now) -> Vec<Rc<str>> {
        let rationing = &mut self.rationing;
        if !rationing.is_on || now.ms < rationing.urge_ms {
            return Vec::new();
        }
        rationing.urge_ms = now.ms + LOOK_MS;
        let leader = rationing.leader.iter().filter(|_| rationing.may_lead());
        leader.chain(&rationing.urged).cloned().collect()
    }

    fn standing(&self, id: &str) -> Option<Standing> {
        Marks::of(id, self.instances.get(id)?).standing
    }

    /// Makes an instance the leader if it is nearer to its end than the current one. So the lead
    /// does not pass along instances that would all wait at the same later step.
    fn propose(&mut self, id: Rc<str>, rank: Rank) {
        let leader = self.rationing.leader.as_ref().and_then(|leader| self.standing(leader));
        if leader.is_none_or(|it| rank < it.rank) {
            self.rationing.leader = Some(id);
        }
    }

    /// Lets the first instance that is held back take the lead, if it is due to.
    pub(super) fn choose_leader(&mut self) {
        let first = self.rationing.held.first().filter(|_| self.rationing.is_on);
        if let Some((rank, _, id)) = first.cloned() {
            self.propose(id, rank);
        }
    }

    /// Returns the next instance whose held steps may be sent, and how many of them.
    pub(super) fn next_held(&self) -> Option<(Rc<str>, u64)> {
        let rationing = &self.rationing;
        let mut next = Some(rationing.held.first()?);
        for id in rationing.leader.iter().chain(&rationing.urged) {
            if let Some(Standing { rank, out, held: Some(_) }) = self.standing(id)
                && let quota @ 1.. = rationing.own_window(id, rank).saturating_sub(out.into())
            {
                return Some((id.clone(), quota));
            }
        }
        while let Some((rank, _, id)) = next {
            // The input of its next step can be as large as the instance.
            let steps = || Marks::of(id, &self.instances[id]).open_bytes / STEP_BYTES;
            if let quota @ 1.. = rationing.quota(*rank)
                && (!rationing.is_on || steps() < rationing.fitting_steps(*rank))
            {
                return Some((id.clone(), quota));
            }
            next = rationing.held.range((*rank, (Reverse(0), u64::MAX), id.clone())..).next();
        }
        None
    }

    /// Continues the search for steps that have to be recalled. It also finds a leader, which
    /// may only wait for its children.
    pub fn recall(&mut self, now: Now, record: Recorder<'_>) {
        let is_parent = self.last_steps().iter().any(Step::starts_workflow);
        let rationing = &mut self.rationing;
        if !rationing.is_on || now.ms < rationing.search.0 {
            return;
        }
        if !is_parent && !rationing.out.keys().any(|rank| rationing.has_excess(*rank)) {
            return rationing.search = Default::default();
        }
        let mut left = RECALLED_MAX;
        for _ in 0..VISITED_MAX {
            let after = self.rationing.search.1.take().map_or(Bound::Unbounded, Bound::Excluded);
            let Some(id) = self.watched.range((after, Bound::Unbounded)).next().cloned() else {
                let is_fruitful = self.rationing.search.2 || self.watched.len() < VISITED_MAX;
                let next_ms = now.ms + if is_fruitful { LOOK_MS } else { REST_MS };
                return self.rationing.search = (next_ms, None, false);
            };
            if let Some(Standing { rank, out: out @ 1.., .. }) = self.standing(&id) {
                self.propose(id.clone(), rank);
                let kept = 2 * self.rationing.own_window(&id, rank);
                let most = u64::from(out).saturating_sub(kept).min(left as u64) as usize;
                if most > 0 && self.rationing.has_excess(rank) {
                    let count = self.change(&id, now, record, |turn| turn.recall(most));
                    left -= count.unwrap_or(0);
                    self.rationing.search.2 |= count > Some(0);
                }
            }
            self.rationing.search.1 = Some(id);
            if left == 0 {
                return;
            }
        }
    }
}

impl Turn<'_> {
    /// Withdraws the last messages of the instance, up to `most`, so that they are sent again
    /// later. The result of one that a worker has still counts. Returns their number.
    fn recall(&mut self, most: usize) -> usize {
        let is_for_workers =
            |at| self.definition.steps.get(at).is_some_and(|it: &Step| !it.starts_workflow());
        let out = self.instance.tasks().filter(|((at, _), it)| is_for_workers(*at) && it.is_out());
        let out = Vec::from_iter(out.filter_map(|(place, it)| Some((place, it.message()?))));
        for (place, message) in out.iter().rev().take(most).copied() {
            let task = self.instance.task(place);
            let (attempt, progress) = (task.attempt, Progress::Recalled);
            *task = Task { progress, has_waited: true, ..Task::new(attempt, task.until_ms) };
            self.task_changed(place.0, place.1);
            self.add_withdrawal(Withdrawal::new(place, attempt, Some(message)));
        }
        out.len().min(most)
    }
}
