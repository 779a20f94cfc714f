//! All instances of one workflow, and which of them need something to be done.
//!
//! Every change is passed on as a [`Change`]. A workflow that applies these changes is equal.
//!
//! | file | purpose |
//! |---|---|
//! | `requests` | carries out the requests of clients |
//! | `starting` | starts instances, and chooses their ids |
//! | `sending` | the messages of steps on their way into queues |
//! | `rationing` | holds steps back while the server has little room |
//! | `inspecting` | withdraws messages, and finds out whether those of running steps still exist |
//! | `restoring` | writes the state as changes, and restores it |
//! | `history` | moves finished instances to the log, and forgets them |
//! | `shedding` | drops the payloads of those that stay in memory |

mod awaiting;
mod history;
mod inspecting;
mod rationing;
mod requests;
mod restoring;
mod sending;
mod shedding;
mod starting;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::rc::Rc;

use ringway_protocol::bytes::Reader;
use ringway_protocol::record::{CORRELATION, PART, RUN};
use ringway_protocol::{Code, QueueId, Record, Rejection};

use self::history::PACKED_BYTES_MAX;
use self::rationing::{Rationing, Standing};
use self::starting::{Beginning, origin_of};
use crate::advance::{Now, Turn};
use crate::arrived::{Arrived, LETTER, Place};
use crate::attempts::NOT_NEEDED;
use crate::definition::{Definition, Step};
use crate::instance::{Caller, Instance, Origin, Part, Status};
use crate::messages::run;
use crate::packed::Packed;
use crate::show::is_stuck;
use crate::size::Size;
use crate::task::{Progress, Stored};

/// Milliseconds until an instance is looked at again that could not tell its end in time.
const FORGET_AGAIN_MS: u64 = 60_000;
/// Milliseconds until finished instances are packed for which the log had no room.
const PACK_AGAIN_MS: u64 = 5;

/// A change of a workflow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change<'a> {
    /// There is a new version of the definition, or no instance needs an old one any more.
    Defined {
        /// The number of the version.
        version: u32,
        /// Its text; empty if the version is not needed.
        text: &'a str,
    },
    /// A part of an instance is new or has changed.
    Part {
        /// The id of the instance.
        id: &'a str,
        /// The number of the part.
        part: u64,
        /// The part as it is now.
        bytes: &'a [u8],
    },
    /// The payload of a part is only in the log of the server. Only [`Workflow::write`] says this.
    Shed {
        /// The id of the instance.
        id: &'a str,
        /// The number of the part.
        part: u64,
        /// The hash of its encoding.
        hash: u64,
        /// The bytes of its encoding.
        length: u32,
    },
    /// The log has records of finished instances. Only [`Workflow::write`] says this.
    Records {
        /// The position of the first one.
        position: u64,
        /// Their bytes.
        length: u32,
    },
    /// Finished instances are only in their records from now on.
    Packed {
        /// Their rows in the index.
        rows: &'a [u8],
    },
    /// The oldest packed instances were deleted.
    Forgotten {
        /// The position after their records.
        below: u64,
    },
    /// An instance was deleted.
    Removed {
        /// The id of the instance.
        id: &'a str,
    },
}

/// Bytes that most encoded parts of an instance fit, so that their buffer is allocated once.
const USUAL_PART_BYTES: usize = 256;
/// Bytes for which an instance counts beside its input and its results.
const INSTANCE_BYTES: usize = 512;

/// Where changes are recorded.
pub type Recorder<'r> = &'r mut dyn FnMut(Change<'_>);

/// Why a request was refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refused {
    /// The code of the refusal.
    pub code: Code,
    /// What was wrong.
    pub sentence: String,
}

impl From<ringway_protocol::Rejection> for Refused {
    fn from(why: ringway_protocol::Rejection) -> Self {
        refused(why.code, why.sentence.to_owned())
    }
}

impl crate::words::Ask {
    /// Reads a request.
    pub fn parse(text: &str) -> Result<Self, Refused> {
        serde_json::from_str(text).map_err(|why| {
            refused(Code::InvalidOption, format!("the request is not understood: {why}"))
        })
    }
}

fn refused(code: Code, sentence: impl Into<String>) -> Refused {
    Refused { code, sentence: sentence.into() }
}

#[derive(Debug)]
struct Version {
    text: Box<str>,
    /// `None` while the workflow only applies changes.
    definition: Option<Rc<Definition>>,
    instances: u64,
}

/// What other tables say about an instance.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Marks {
    status: Option<Status>,
    wake_ms: Option<u64>,
    alarm_ms: Option<u64>,
    is_due: bool,
    is_stuck: bool,
    is_watched: bool,
    withdraws: bool,
    standing: Option<Standing>,
    /// See [`Workflow::open_bytes`].
    open_bytes: u64,
    size: Size,
    /// If it cannot change any more: when it is deleted, and whether it can be packed.
    ended: Option<(u64, bool)>,
}

impl Marks {
    fn of(id: &str, instance: &Instance) -> Self {
        let size = instance.size(id.len());
        let has_ended = !instance.status.is_open() && !instance.has_unfinished_messages();
        // A message that is on its way may still have to be withdrawn.
        let is_packable = instance.leaving == 0
            && instance.shed.is_empty()
            && size.checkpoint <= PACKED_BYTES_MAX;
        let earlier =
            |known: Option<u64>, ms| known.into_iter().chain(Some(ms).filter(|ms| *ms > 0)).min();
        let mut marks = Self {
            status: Some(instance.status),
            wake_ms: earlier(None, instance.forget_ms),
            is_watched: instance.status.is_open() || !instance.withdrawals.is_empty(),
            withdraws: instance.withdrawals.iter().any(|it| !it.is_asked && !instance.keeps(it)),
            size,
            ended: has_ended.then_some((instance.forget_ms, is_packable)),
            ..Self::default()
        };
        let (mut bytes, mut out, mut is_held) = (INSTANCE_BYTES + instance.input.len(), 0, false);
        for task in instance.steps.iter().flat_map(|step| &step.tasks) {
            bytes += task.text.len();
            if task.progress != Progress::Done {
                let (ms, wall_ms) = task.times_ms();
                marks.wake_ms = earlier(marks.wake_ms, ms);
                marks.alarm_ms = earlier(marks.alarm_ms, wall_ms);
                marks.is_due |= task.progress == Progress::Due;
                marks.is_stuck |= is_stuck(instance.status, task);
                out += u32::from(task.is_out());
                is_held |= task.progress == Progress::Held;
            }
        }
        marks.standing = Standing::of(instance, out, is_held);
        Self { open_bytes: if instance.status.is_open() { bytes as u64 } else { 0 }, ..marks }
    }
}

/// A workflow.
///
/// Invariant: the sets of ids contain what the marks of the instances say.
#[derive(Debug, Default)]
pub struct Workflow {
    /// Whether finished instances drop their payloads, because the recorded changes are stored.
    pub sheds: bool,
    /// Whether they are packed instead, as far as possible.
    pub packs: bool,
    /// The record of the instance that the next request [reads](Workflow::read_by).
    pub record: Option<Rc<[u8]>>,
    versions: BTreeMap<u32, Version>,
    instances: BTreeMap<Rc<str>, Instance>,
    /// The finished ones among them by their times: those that cannot be packed, and the others.
    ended: [BTreeSet<(u64, Rc<str>)>; 2],
    packed: Packed,
    /// The position of the next record. No position is used twice.
    next_position: u64,
    /// The sizes of `instances`, of those in `ended`, and of `versions`.
    size: Size,
    ended_size: Size,
    versions_size: Size,
    /// Whether it only applies changes. Its instances have no marks then, unless it has `index`.
    follows: bool,
    index: Option<restoring::Index>,
    /// Instances with messages that are due.
    due: BTreeSet<Rc<str>>,
    /// Instances whose messages a queue has refused, by the name of the queue. They may have ended.
    refused: BTreeMap<Rc<str>, BTreeSet<Rc<str>>>,
    stuck: BTreeSet<Rc<str>>,
    /// When time changes instances, by the monotonic clock and by the wall clock.
    wakes: BTreeSet<(u64, Rc<str>)>,
    alarms: BTreeSet<(u64, Rc<str>)>,
    /// Instances that may have messages in other queues, and those with withdrawals to send.
    watched: BTreeSet<Rc<str>>,
    withdrawing: BTreeSet<Rc<str>>,
    /// When the inspection of `watched` continues, and the last instance that it has visited.
    inspection: (u64, Option<Rc<str>>),
    /// Answers for callers that have no instance. They are not stored.
    rebuffs: Vec<Send>,
    /// The time after the last start in which workers can report what they have done meanwhile.
    grace_ms: Range<u64>,
    counts: [u64; Status::ALL.len()],
    open_bytes: u64,
    awaited: awaiting::Awaited,
    rationing: Rationing,
}

impl Workflow {
    /// Returns the bytes of the instances that run or have failed, with their inputs and results.
    pub fn open_bytes(&self) -> u64 {
        self.open_bytes
    }

    /// Returns an instance. A packed one without its record counts as damaged.
    fn find(&self, id: &str) -> Result<(Cow<'_, Instance>, &Definition), Refused> {
        let unpacked = || {
            let (row, record) = (self.packed.get(id)?, self.record.as_deref());
            Some(Cow::Owned(record.and_then(Instance::unpack).unwrap_or_else(|| row.outline())))
        };
        let instance =
            self.instances.get(id).map(Cow::Borrowed).or_else(unpacked).ok_or_else(|| {
                refused(Code::NoSuchInstance, format!("the workflow has no instance '{id}'"))
            })?;
        let definition = self.definition(&instance);
        Ok((instance, definition))
    }

    fn definition(&self, instance: &Instance) -> &Definition {
        let version = &self.versions[&instance.version];
        version.definition.as_deref().expect("a workflow in use has definitions")
    }

    fn step(&self, id: &str, name: &str) -> Result<usize, Refused> {
        let (_, definition) = self.find(id)?;
        definition.find(name).ok_or_else(|| {
            let names: Vec<&str> = definition.steps.iter().map(|step| &*step.name).collect();
            let sentence = format!("'{name}' is no step: there are {}", names.join(", "));
            refused(Code::InvalidOption, sentence)
        })
    }

    /// Changes an instance, records what has changed, and updates the tables.
    fn change<R>(
        &mut self,
        id: &str,
        now: Now,
        record: Recorder<'_>,
        act: impl FnOnce(&mut Turn<'_>) -> R,
    ) -> Option<R> {
        // One search gives both the id that the tables share and the instance.
        let from_here = (Bound::Included(id), Bound::Unbounded);
        let (shared, instance) = self.instances.range_mut::<str, _>(from_here).next()?;
        if **shared != *id {
            return None;
        }
        let id = shared.clone();
        let definition = self.versions[&instance.version].definition.clone();
        let definition = definition.expect("a workflow in use has definitions");
        let before = Marks::of(&id, instance);
        let mut turn = Turn { definition: &definition, instance, now, changed: Vec::new() };
        let outcome = act(&mut turn);
        let mut changed = turn.changed;
        changed.sort_unstable();
        changed.dedup();
        let mut after = Marks::of(&id, instance);
        if !changed.is_empty()
            || (Marks { size: before.size, standing: before.standing, ..after }) != before
        {
            self.awaited.note_change(&id, &definition, instance);
        }
        let mut bytes = Vec::with_capacity(if changed.is_empty() { 0 } else { USUAL_PART_BYTES });
        for part in changed {
            if instance.has(part) && instance.shed.iter().all(|it| it.part != part.number()) {
                bytes.clear();
                instance.encode(part, &mut bytes);
                record(Change::Part { id: &id, part: part.number(), bytes: &bytes });
            }
        }
        let is_packed = self.packs && after.size.checkpoint <= PACKED_BYTES_MAX;
        if self.sheds && after.ended.is_some() && !is_packed {
            instance.shed(&id);
            after = Marks::of(&id, instance);
        }
        self.mark(&id, before, after);
        Some(outcome)
    }

    /// Updates the tables after the marks of an instance have changed.
    fn mark(&mut self, id: &Rc<str>, before: Marks, after: Marks) {
        self.open_bytes = (self.open_bytes + after.open_bytes).saturating_sub(before.open_bytes);
        self.size = self.size + after.size - before.size;
        self.rationing.mark(id, &before, &after);
        if let Some((at_ms, is_packable)) = before.ended {
            self.ended[usize::from(is_packable)].remove(&(at_ms, id.clone()));
            self.ended_size = self.ended_size - before.size;
        }
        if let Some((at_ms, is_packable)) = after.ended {
            self.ended[usize::from(is_packable)].insert((at_ms, id.clone()));
            self.ended_size = self.ended_size + after.size;
        }
        if before.status != after.status {
            before.status.into_iter().for_each(|status| self.counts[status as usize] -= 1);
            after.status.into_iter().for_each(|status| self.counts[status as usize] += 1);
        }
        for (times, before, after) in [
            (&mut self.wakes, before.wake_ms, after.wake_ms),
            (&mut self.alarms, before.alarm_ms, after.alarm_ms),
        ] {
            if before != after {
                before.into_iter().for_each(|at| _ = times.remove(&(at, id.clone())));
                after.into_iter().for_each(|at| _ = times.insert((at, id.clone())));
            }
        }
        for (ids, before, after) in [
            (&mut self.due, before.is_due, after.is_due),
            (&mut self.stuck, before.is_stuck, after.is_stuck),
            (&mut self.watched, before.is_watched, after.is_watched),
            (&mut self.withdrawing, before.withdraws, after.withdraws),
        ] {
            match (before, after) {
                (false, true) => _ = ids.insert(id.clone()),
                (true, false) => _ = ids.remove(id),
                _ => {}
            }
        }
    }

    /// Handles a message that has arrived in the queue of the workflow, with this sequence.
    /// Returns true if it is a start without a caller that is dropped, because its id is in use.
    pub fn arrive(
        &mut self,
        message: &Record<'_>,
        sequence: u64,
        now: Now,
        record: Recorder<'_>,
    ) -> bool {
        let arrived = Arrived::read(message);
        let place = match arrived {
            Arrived::Nothing => return false,
            Arrived::Start { id, caller, input } => {
                let caller = caller.map(|(queue, correlation)| Caller {
                    queue: queue.into(),
                    correlation: correlation.into(),
                });
                let start = Beginning { input, caller, origin: origin_of(message) };
                return self.start_by_message(id, sequence, start, now, record);
            }
            Arrived::Result(place, _) | Arrived::Failed(place, _) | Arrived::Ended(place, _) => {
                place
            }
        };
        self.change_task(place, message, now, record, |turn, task| match arrived {
            Arrived::Result(_, result) => _ = turn.finish(task, place.attempt, result),
            Arrived::Failed(_, why) => _ = turn.fail(task, place.attempt, why.as_bytes()),
            Arrived::Ended(_, why) if turn.is_under_way(task, place.attempt) => {
                turn.give_up(task, why.as_bytes());
            }
            _ => {}
        });
        false
    }

    /// If a message would end a step, returns the owner of its instance and the queue of the step.
    pub fn step_ended_by(&self, message: &Record<'_>) -> Option<(&str, Option<&str>)> {
        let (_, owner, step) = self.find_step_of(message)?;
        Some((owner, step.work.queue()))
    }

    fn find_step_of<'m>(&self, message: &Record<'m>) -> Option<(Place<'m>, &str, &Step)> {
        let place = match Arrived::read(message) {
            Arrived::Nothing | Arrived::Start { .. } => return None,
            Arrived::Result(it, _) | Arrived::Failed(it, _) | Arrived::Ended(it, _) => it,
        };
        let (version, owner) = match self.instances.get(place.id) {
            Some(instance) => (instance.version, &*instance.origin().owner),
            None => self.packed.get(place.id).map(|row| (row.version, row.owner))?,
        };
        let definition = self.versions[&version].definition.as_ref()?;
        Some((place, owner, &definition.steps[definition.find(place.step)?]))
    }

    /// Follows a step that has become a dead letter, or has returned from the dead letters, to the
    /// place in the payload of `offer`.
    ///
    /// # Errors
    /// `Conflict` if the step must not run, and another code if that is not known yet.
    pub fn adopt(
        &mut self,
        offer: &Record<'_>,
        now: Now,
        record: Recorder<'_>,
    ) -> Result<(), Rejection> {
        let place = offer.header(CORRELATION).and_then(Place::read).ok_or(NOT_NEEDED)?;
        let mut reader = Reader::new(offer.payload);
        let message = Stored { queue: QueueId(reader.u64()?), sequence: reader.u64()? };
        let adopt = |turn: &mut Turn<'_>, task| match offer.header(PART) {
            Some(LETTER) => turn.note_letter(task, place.attempt, message),
            _ => turn.adopt(task, place.attempt, message),
        };
        self.change_task(place, offer, now, record, adopt).unwrap_or(Err(NOT_NEEDED))
    }

    /// Changes the task to which an answer belongs, unless its instance is gone.
    fn change_task<R>(
        &mut self,
        place: Place<'_>,
        answer: &Record<'_>,
        now: Now,
        record: Recorder<'_>,
        act: impl FnOnce(&mut Turn<'_>, (usize, usize)) -> R,
    ) -> Option<R> {
        self.change(place.id, now, record, |turn| {
            let at = turn.definition.find(place.step)?;
            let is_own = answer.header(RUN).is_none_or(|it| it == run(turn.instance).as_bytes());
            is_own.then(|| act(turn, (at, place.task)))
        })?
    }

    /// Returns the tenant, priority and owner of an instance.
    pub fn origin(&self, id: &str) -> Option<Origin> {
        let origin = self.instances.get(id).map(|it| it.origin().clone());
        origin.or_else(|| self.packed.get(id).map(|row| row.origin()))
    }

    /// Cancels an instance. With `stops`, the steps that workers have begun are stopped too, also
    /// if it was cancelled before. Returns false if it is done or unknown.
    pub fn cancel(&mut self, id: &str, stops: bool, now: Now, record: Recorder<'_>) -> bool {
        let is_cancelled = self.change(id, now, record, |turn| {
            turn.cancel();
            let is_cancelled = turn.instance.status == Status::Cancelled;
            if is_cancelled && stops && !turn.instance.origin().stops {
                turn.instance.origin.get_or_insert_default().stops = true;
                turn.instance.withdrawals.iter_mut().for_each(|it| it.is_asked = false);
                turn.changed.push(Part::Origin);
            }
            is_cancelled
        });
        is_cancelled.unwrap_or_else(|| {
            self.packed.get(id).is_some_and(|it| it.status() == Status::Cancelled)
        })
    }

    /// Returns when time changes an instance next, in milliseconds of the monotonic clock. Since an
    /// inspection is due each second, a wall clock that was set is noticed.
    pub fn next_wake_ms(&self, now: Now) -> Option<u64> {
        let wake = self.wakes.first().map(|(at_ms, _)| *at_ms);
        let alarm =
            self.alarms.first().map(|(at_ms, _)| now.ms + at_ms.saturating_sub(now.wall_ms));
        let inspection = (!self.watched.is_empty()).then_some(self.inspection.0);
        let packing = self.has_unpacked().then_some(now.ms + PACK_AGAIN_MS);
        let (forgetting, rationing) = (self.packed.next_ms(), self.rationing.next_ms(now));
        [wake, alarm, inspection, packing, forgetting, rationing].into_iter().flatten().min()
    }

    /// Lets no attempt that has begun until now time out within this time.
    pub fn await_workers(&mut self, now_ms: u64, grace_ms: u64) {
        self.grace_ms = now_ms..now_ms + grace_ms;
    }

    /// Ends waits and steps that take too long, and deletes instances that ended long ago: at most
    /// `most` instances in one call.
    pub fn wake(&mut self, most: usize, now: Now, record: Recorder<'_>) {
        self.forget_due(most, now.ms, record);
        for _ in 0..most {
            let wake = self.wakes.first().filter(|(at_ms, _)| *at_ms <= now.ms);
            let alarm = self.alarms.first().filter(|(at_ms, _)| *at_ms <= now.wall_ms);
            let Some((_, id)) = alarm.or(wake).cloned() else { break };
            let instance = &self.instances[&id];
            let is_over = (1..=now.ms).contains(&instance.forget_ms);
            if is_over && !instance.has_unfinished_messages() {
                self.remove(&id, record);
                continue;
            }
            let grace_ms = self.grace_ms.clone();
            self.change(&id, now, record, |turn| {
                if is_over {
                    turn.instance.forget_ms = now.ms + FORGET_AGAIN_MS;
                }
                turn.pass_time(grace_ms);
            });
        }
    }

    /// Drops an earlier version if no instance needs it.
    fn drop_version(&mut self, version: u32, record: Recorder<'_>) {
        let is_last = self.versions.last_key_value().is_some_and(|(last, _)| *last == version);
        if !is_last && self.versions.get(&version).is_some_and(|version| version.instances == 0) {
            self.versions.remove(&version);
            self.count_versions();
            record(Change::Defined { version, text: "" });
        }
    }

    fn remove(&mut self, id: &Rc<str>, record: Recorder<'_>) {
        let Some(instance) = self.instances.remove(id) else { return };
        record(Change::Removed { id });
        self.mark(id, Marks::of(id, &instance), Marks::default());
        self.leave_version(instance.version, record);
    }

    fn leave_version(&mut self, number: u32, record: Recorder<'_>) {
        if let Some(version) = self.versions.get_mut(&number) {
            version.instances -= 1;
        }
        self.drop_version(number, record);
    }

    /// Returns the number of instances.
    pub fn len(&self) -> usize {
        self.instances.len() + self.packed.len()
    }

    /// Returns true if there are no instances.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns true if the workflow has a definition.
    pub fn is_defined(&self) -> bool {
        !self.versions.is_empty()
    }

    /// Removes one instance without recording it, because the whole workflow is deleted. Returns
    /// false if there was none.
    pub fn discard_one(&mut self) -> bool {
        self.wakes.pop_first();
        self.alarms.pop_first();
        self.watched.pop_first();
        self.withdrawing.pop_first();
        self.due.pop_first();
        self.stuck.pop_first();
        self.refused.pop_first();
        self.rationing.discard_one();
        self.ended.iter_mut().for_each(|it| _ = it.pop_first());
        self.packed.discard_some();
        self.instances.pop_first().is_some()
    }
}

pub use inspecting::{Inquiry, Question};
pub use rationing::{Admission, Crowd, Room};
pub use sending::{Send, Ticket};
pub use shedding::{SHED_BYTES_MIN, part_hash};

#[cfg(test)]
mod tests;
