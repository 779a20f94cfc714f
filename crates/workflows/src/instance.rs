//! The state of one run of a workflow. It is stored in parts, so that a change writes only what has
//! changed.

use ringway_protocol::bytes::{Append, Reader, text};
use ringway_protocol::{Code, QueueId, Rejection};

use crate::definition::Definition;
use crate::task::{Progress, Stored, Task, Withdrawal};

/// Most messages of one step.
pub const ITEMS_MAX: usize = 1_000;

/// How far an instance is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Status {
    Running,
    Done,
    /// A step has failed, and no other is under way.
    Failed,
    Cancelled,
}

impl Status {
    pub const ALL: [Self; 4] = [Self::Running, Self::Done, Self::Failed, Self::Cancelled];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }

    /// Returns true if the instance can still change.
    pub fn is_open(self) -> bool {
        matches!(self, Self::Running | Self::Failed)
    }
}

/// How far a step is.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(u8)]
pub enum Stage {
    #[default]
    Waiting,
    Running,
    Done,
    Skipped,
    Failed,
    /// It has failed for good, and other steps follow that. Since format 13.
    Caught,
}

impl Stage {
    const ALL: [Self; 6] =
        [Self::Waiting, Self::Running, Self::Done, Self::Skipped, Self::Failed, Self::Caught];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Done => "done",
            Self::Skipped => "skipped",
            Self::Failed | Self::Caught => "failed",
        }
    }

    /// Returns true if later steps need not wait any more.
    pub fn is_over(self) -> bool {
        matches!(self, Self::Done | Self::Skipped | Self::Caught)
    }
}

/// The state of one step.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct StepState {
    pub stage: Stage,
    /// When it has reached this stage, in milliseconds since 1970. A step that waits has 0, until
    /// a timeout occurs that it follows.
    pub since_ms: u64,
    pub tasks: Vec<Task>,
}

/// The caller that waits for the result of the instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Caller {
    pub queue: Box<str>,
    pub correlation: Box<[u8]>,
}

/// What an instance has from its start, besides its input. Empty texts stand for none.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Origin {
    /// The tenant of its steps.
    pub tenant: Box<str>,
    /// Their priority.
    pub priority: u8,
    /// The name of its owner, if a user with only the permission to put has started it.
    pub owner: Box<str>,
    /// Whether its cancellation also stops the steps that run.
    pub(crate) stops: bool,
}

impl Origin {
    /// Refuses the start of another tenant or user that has the id of this instance.
    ///
    /// # Errors
    /// `Conflict`.
    pub fn check_repeat(&self, tenant: &str, owner: &str) -> Result<(), Rejection> {
        let differs = |old: &str, new: &str| !new.is_empty() && old != new;
        if differs(&self.tenant, tenant) || differs(&self.owner, owner) {
            let sentence = "an instance of another tenant or user has this id: choose another one";
            return Err(Rejection::new(Code::Conflict, sentence));
        }
        Ok(())
    }
}

/// One run of a workflow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Instance {
    pub version: u32,
    pub status: Status,
    /// In milliseconds since 1970.
    pub started_ms: u64,
    /// In milliseconds since 1970; 0 if it has not ended.
    pub ended_ms: u64,
    /// When it is deleted, in milliseconds of the monotonic clock; 0 if it has not ended.
    pub forget_ms: u64,
    pub caller: Option<Box<Caller>>,
    pub input: Box<[u8]>,
    /// `None` for the default.
    pub origin: Option<Box<Origin>>,
    /// After the steps of the definition comes one that tells the end of the instance: its first
    /// task answers the caller, and its second one is for the queue of finished instances.
    pub steps: Box<[StepState]>,
    /// Attempts whose messages may still be in their queues. They are stored with the last step.
    pub withdrawals: Vec<Withdrawal>,
    /// How many have ended since they were stored. A checkpoint still has these.
    pub ended_withdrawals: u32,
    /// The inputs and results that are not in memory, and whether they cannot be read.
    pub shed: Vec<Shed>,
    pub is_damaged: bool,
    /// The number of its messages whose queues have not replied yet. This is not stored.
    pub leaving: u32,
}

/// A part of an instance whose payload is only in the log of the server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shed {
    /// The number of the part.
    pub part: u64,
    /// The hash of its encoding.
    pub hash: u64,
    /// The bytes of its encoding.
    pub length: u32,
}

/// A part of an instance that is stored by itself.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Part {
    Head,
    Input,
    /// Since format 9.
    Origin,
    Step(u16),
    Task(u16, u16),
}

impl Part {
    pub fn number(self) -> u64 {
        match self {
            Self::Head => 0,
            Self::Input => 1,
            Self::Origin => 2,
            Self::Step(step) => 2 << 32 | u64::from(step) << 16,
            Self::Task(step, task) => 3 << 32 | u64::from(step) << 16 | u64::from(task),
        }
    }

    pub fn from_number(number: u64) -> Option<Self> {
        let (step, task) = ((number >> 16) as u16, number as u16);
        match (number >> 32, step, task) {
            (0, 0, 0) => Some(Self::Head),
            (0, 0, 1) => Some(Self::Input),
            (0, 0, 2) => Some(Self::Origin),
            (2, step, 0) => Some(Self::Step(step)),
            (3, step, task) => Some(Self::Task(step, task)),
            _ => None,
        }
    }
}

pub const UNFIT: Rejection = Rejection::malformed("a part of a workflow's instance is invalid");

impl Instance {
    /// Creates an instance of which no step has begun.
    pub fn new(
        (version, definition): (u32, &Definition),
        started_ms: u64,
        caller: Option<Caller>,
        input: &[u8],
    ) -> Self {
        Self {
            version,
            status: Status::Running,
            started_ms,
            ended_ms: 0,
            forget_ms: 0,
            caller: caller.map(Box::new),
            input: input.into(),
            origin: None,
            steps: vec![StepState::default(); definition.steps.len() + 1].into(),
            withdrawals: Vec::new(),
            ended_withdrawals: 0,
            shed: Vec::new(),
            is_damaged: false,
            leaving: 0,
        }
    }

    /// Returns an instance whose parts are still to be set.
    pub fn unknown() -> Self {
        Self {
            version: 0,
            status: Status::Running,
            started_ms: 0,
            ended_ms: 0,
            forget_ms: 0,
            caller: None,
            input: Box::default(),
            origin: None,
            steps: Box::default(),
            withdrawals: Vec::new(),
            ended_withdrawals: 0,
            shed: Vec::new(),
            is_damaged: false,
            leaving: 0,
        }
    }

    /// Returns all parts, in an order in which they can be set.
    pub fn parts(&self) -> impl Iterator<Item = Part> + use<'_> {
        let steps = self
            .steps
            .iter()
            .enumerate()
            .filter(|(at, step)| **step != StepState::default() || at + 1 == self.steps.len());
        let steps = steps.flat_map(|(at, step)| {
            let tasks = (0..step.tasks.len()).map(move |task| Part::Task(at as u16, task as u16));
            std::iter::once(Part::Step(at as u16)).chain(tasks)
        });
        let origin = self.origin.is_some().then_some(Part::Origin);
        [Part::Head, Part::Input].into_iter().chain(origin).chain(steps)
    }

    /// Appends the encoding of a part.
    pub fn encode(&self, part: Part, out: &mut Vec<u8>) {
        match part {
            Part::Head => {
                out.u32s([self.version, self.status as u32]);
                out.u64s([self.started_ms, self.ended_ms, self.forget_ms]);
                out.u32s([self.steps.len() as u32]);
                if let Some(caller) = &self.caller {
                    out.u32s([caller.queue.len() as u32]);
                    out.extend_from_slice(caller.queue.as_bytes());
                    out.extend_from_slice(&caller.correlation);
                }
            }
            Part::Input => out.extend_from_slice(&self.input),
            Part::Origin => {
                let Origin { tenant, priority, owner, stops } = self.origin();
                out.extend([*priority, u8::from(*stops), tenant.len() as u8]);
                out.extend(tenant.bytes().chain(owner.bytes()));
            }
            Part::Step(at) => {
                let step = &self.steps[usize::from(at)];
                out.u64s([step.since_ms]);
                out.u32s([step.stage as u32, step.tasks.len() as u32]);
                if usize::from(at) + 1 == self.steps.len() {
                    self.withdrawals.iter().for_each(|withdrawal| withdrawal.encode(out));
                }
            }
            Part::Task(step, task) => {
                self.steps[usize::from(step)].tasks[usize::from(task)].encode(out);
            }
        }
    }

    /// Replaces a part by an encoded one.
    pub fn set(&mut self, part: Part, bytes: &[u8]) -> Result<(), Rejection> {
        let mut reader = Reader::new(bytes);
        self.shed.retain(|shed| shed.part != part.number());
        match part {
            Part::Head => {
                self.version = reader.u32()?;
                self.status = *Status::ALL.get(reader.u32()? as usize).ok_or(UNFIT)?;
                self.started_ms = reader.u64()?;
                self.ended_ms = reader.u64()?;
                self.forget_ms = reader.u64()?;
                let steps = reader.u32()? as usize;
                if self.steps.len() != steps {
                    self.steps = vec![StepState::default(); steps].into();
                }
                self.caller = None;
                if !reader.is_empty() {
                    let length = reader.u32()? as usize;
                    let queue = text(reader.bytes(length)?)?.into();
                    let correlation = reader.rest().into();
                    self.caller = Some(Box::new(Caller { queue, correlation }));
                }
            }
            Part::Input => self.input = bytes.into(),
            Part::Origin => {
                let (priority, stops, length) = (reader.u8()?, reader.u8()? != 0, reader.u8()?);
                let tenant = text(reader.bytes(length.into())?)?.into();
                let owner = text(reader.rest())?.into();
                self.origin = Some(Box::new(Origin { tenant, priority, owner, stops }));
            }
            Part::Step(at) => {
                let step = self.steps.get_mut(usize::from(at)).ok_or(UNFIT)?;
                step.since_ms = reader.u64()?;
                step.stage = *Stage::ALL.get(reader.u32()? as usize).ok_or(UNFIT)?;
                let tasks = reader.u32()? as usize;
                if tasks > ITEMS_MAX {
                    return Err(UNFIT);
                }
                step.tasks.resize(tasks, Task::new(0, 0));
                if usize::from(at) + 1 == self.steps.len() {
                    self.withdrawals.clear();
                    while !reader.is_empty() {
                        self.withdrawals.push(Withdrawal::decode(&mut reader)?);
                    }
                }
            }
            Part::Task(step, task) => {
                let step = self.steps.get_mut(usize::from(step)).ok_or(UNFIT)?;
                *step.tasks.get_mut(usize::from(task)).ok_or(UNFIT)? = Task::decode(&mut reader)?;
            }
        }
        Ok(())
    }

    /// Returns its tenant, priority and owner.
    pub fn origin(&self) -> &Origin {
        static NONE: std::sync::LazyLock<Origin> = std::sync::LazyLock::new(Origin::default);
        self.origin.as_deref().unwrap_or(&NONE)
    }

    /// Returns all tasks with the indices of their step and of themselves.
    pub fn tasks(&self) -> impl Iterator<Item = ((usize, usize), &Task)> {
        self.steps.iter().enumerate().flat_map(|(at, step)| {
            step.tasks.iter().enumerate().map(move |(task, state)| ((at, task), state))
        })
    }

    /// Returns a task, which must exist.
    pub fn task(&mut self, (step, task): (usize, usize)) -> &mut Task {
        &mut self.steps[step].tasks[task]
    }

    /// Returns true if an attempt waits until its message has left its queue.
    pub fn is_recalled(&self, (step, task): (usize, usize), attempt: u32) -> bool {
        let task = self.steps.get(step).and_then(|it| it.tasks.get(task));
        task.is_some_and(|it| it.attempt == attempt && it.progress == Progress::Recalled)
    }

    /// Returns true if a withdrawal is about a dead letter that an operator can still redrive.
    pub fn keeps(&self, withdrawal: &Withdrawal) -> bool {
        let (step, task) = withdrawal.place;
        let may_run = |it: &Task| it.progress == Progress::Failed || it.progress.is_under_way();
        withdrawal.is_letter
            && self.status.is_open()
            && (self.steps.get(step).and_then(|it| it.tasks.get(task)))
                .is_some_and(|it| it.attempt == withdrawal.attempt && may_run(it))
    }

    /// Returns true if the instance has this part.
    pub fn has(&self, part: Part) -> bool {
        match part {
            Part::Head | Part::Input => true,
            Part::Origin => self.origin.is_some(),
            Part::Step(step) => usize::from(step) < self.steps.len(),
            Part::Task(step, task) => {
                let step = self.steps.get(usize::from(step));
                step.is_some_and(|step| usize::from(task) < step.tasks.len())
            }
        }
    }

    /// Returns true if its end is in the queue of its caller.
    pub fn has_answered(&self) -> bool {
        let answer = self.steps.last().and_then(|step| step.tasks.first());
        answer.is_some_and(|task| task.progress == Progress::Sent)
    }

    /// Returns true if some message is not in its queue yet, or still has to leave it.
    pub fn has_unfinished_messages(&self) -> bool {
        !self.withdrawals.is_empty() || self.tasks().any(|(_, task)| task.progress.is_unsent())
    }
}

/// Returns an encoded part of an instance with other ids for the queues of its messages. `part` is
/// the number of the part.
///
/// # Errors
/// The part is not valid.
pub fn replace_queues(
    part: u64,
    bytes: &[u8],
    new_id: impl Fn(QueueId) -> QueueId,
) -> Result<Vec<u8>, Rejection> {
    let (mut reader, mut out) = (Reader::new(bytes), Vec::with_capacity(bytes.len()));
    let replace = |message: Stored| Stored { queue: new_id(message.queue), ..message };
    match Part::from_number(part).ok_or(UNFIT)? {
        Part::Head | Part::Input | Part::Origin => out.extend_from_slice(bytes),
        Part::Step(_) => {
            out.u64s([reader.u64()?]);
            out.u32s([reader.u32()?, reader.u32()?]);
            while !reader.is_empty() {
                let withdrawal = Withdrawal::decode(&mut reader)?;
                Withdrawal { message: withdrawal.message.map(replace), ..withdrawal }
                    .encode(&mut out);
            }
        }
        Part::Task(..) => {
            let mut task = Task::decode(&mut reader)?;
            if let Some(message) = task.message() {
                task.note_sent(Some(replace(message)));
            }
            task.encode(&mut out);
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_and_withdrawals_get_other_queues() {
        let instance = |queue| {
            let message = Some(Stored { queue: QueueId(queue), sequence: 7 });
            let mut tasks = vec![Task::new(1, 5); 3];
            tasks[0].note_sent(message);
            tasks[1].end(Progress::Done, &[1; 16]);
            tasks[2].begin_wait((1, 0));
            let step = StepState { stage: Stage::Running, since_ms: 9, tasks };
            let withdrawals = [message, None].map(|it| Withdrawal::new((0, 1), 2, it)).into();
            Instance { steps: [step].into(), withdrawals, ..Instance::unknown() }
        };
        let (before, mut after) = (instance(1), Instance::unknown());
        for part in before.parts() {
            let mut bytes = Vec::new();
            before.encode(part, &mut bytes);
            let bytes = replace_queues(part.number(), &bytes, |old| QueueId(old.0 + 1));
            after.set(part, &bytes.unwrap()).unwrap();
        }
        assert_eq!(after, instance(2));
    }

    #[test]
    fn every_part_has_its_number() {
        for part in [Part::Head, Part::Origin, Part::Step(0), Part::Step(99), Part::Task(7, 999)] {
            assert_eq!(Part::from_number(part.number()), Some(part));
        }
        assert_eq!(Part::from_number(4 << 32), None);
        assert_eq!(Part::from_number(3), None);
    }
}
