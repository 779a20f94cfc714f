//! What results change in an instance, and which steps begin then.

use crate::definition::{Definition, Work};
use crate::instance::{ITEMS_MAX, Instance, Part, Stage, Status};
use crate::results::{done_tasks, items};
use crate::task::{Progress, Task};
use serde_json::Value;

/// Why the first steps of an instance fail whose input could not be stored.
pub const LONG_INPUT: &str = "the input is longer than 64 KiB: start another instance";

/// The clocks.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Now {
    /// Milliseconds of a clock that is never set.
    pub ms: u64,
    /// Milliseconds since 1970.
    pub wall_ms: u64,
}

/// Changes an instance, and notes which of its parts have changed.
pub struct Turn<'a> {
    pub definition: &'a Definition,
    pub instance: &'a mut Instance,
    pub now: Now,
    pub changed: Vec<Part>,
}

impl Turn<'_> {
    pub(crate) fn step_changed(&mut self, at: usize) {
        self.changed.push(Part::Step(at as u16));
    }

    pub(crate) fn task_changed(&mut self, at: usize, task: usize) {
        self.changed.push(Part::Task(at as u16, task as u16));
    }

    pub(crate) fn enter(&mut self, at: usize, stage: Stage) {
        let step = &mut self.instance.steps[at];
        (step.stage, step.since_ms) = (stage, self.now.wall_ms);
        self.step_changed(at);
    }

    pub(crate) fn set_tasks(&mut self, at: usize, tasks: Vec<Task>) {
        self.instance.steps[at].tasks = tasks;
        self.step_changed(at);
        (0..self.instance.steps[at].tasks.len()).for_each(|task| self.task_changed(at, task));
    }

    /// Begins every step that need not wait any more, and ends the instance after the last one.
    pub fn advance(&mut self) {
        if self.instance.status != Status::Running {
            return;
        }
        // A step follows those that it waits for, so one pass is enough.
        for at in 0..self.definition.steps.len() {
            if self.instance.steps[at].stage != Stage::Waiting || !self.is_reached(at) {
                continue;
            }
            // Its result may have come before the step. Earlier versions did not check that one.
            let early = self.instance.steps[at].tasks.first();
            match early.map(|task| self.check_choice(at, &task.text)) {
                _ if self.is_skipped(at) => self.enter(at, Stage::Skipped),
                None => self.begin(at, 1),
                Some(Ok(())) => self.enter(at, Stage::Done),
                Some(Err(why)) => self.fail_to_begin(at, 1, &why),
            }
        }
        let steps = &self.instance.steps[..self.definition.steps.len()];
        if steps.iter().all(|step| step.stage.is_over()) {
            self.end(self.ending());
        } else if steps.iter().all(|step| step.stage != Stage::Running) {
            self.end(Status::Failed);
        }
    }

    /// Replaces the tasks of a step by new ones, with this number of the attempt.
    pub(crate) fn begin(&mut self, at: usize, attempt: u32) {
        match self.count_tasks(at) {
            Ok(count) => {
                self.set_tasks(at, vec![self.attempt(at, attempt); count]);
                self.enter(at, if count == 0 { Stage::Done } else { Stage::Running });
            }
            Err(why) => self.fail_to_begin(at, attempt, &why),
        }
    }

    /// Returns the number of messages that a step needs, or why its list is invalid.
    pub(crate) fn count_tasks(&self, at: usize) -> Result<usize, String> {
        let Some(list) = self.definition.steps[at].each else { return Ok(1) };
        if self.definition.steps[list].each.is_some() {
            return Ok(done_tasks(self.instance, list).len());
        }
        match items(self.definition, self.instance, list, false)?.len() {
            count @ ..=ITEMS_MAX => Ok(count),
            _ => Err(format!("the list has more than {ITEMS_MAX} items")),
        }
    }

    /// Returns an attempt of a step that begins now.
    pub(crate) fn attempt(&self, at: usize, attempt: u32) -> Task {
        let step = &self.definition.steps[at];
        if step.work != Work::Signal {
            let until_ms = if step.timeout_ms == 0 { 0 } else { self.now.ms + step.timeout_ms };
            return Task::new(attempt, until_ms);
        }
        // A signal counts during the pause too.
        let wait_ms = step.timeout_ms + if attempt > 1 { step.pause_ms.unwrap_or(0) } else { 0 };
        let until_ms = if step.timeout_ms == 0 { 0 } else { self.now.ms + wait_ms };
        Task { progress: Progress::Sent, ..Task::new(attempt, until_ms) }
    }

    /// Fails the first steps, because the input of the instance is too long.
    pub fn refuse_input(&mut self) {
        for at in 0..self.definition.steps.len() {
            if self.definition.steps[at].is_first() {
                // No step may follow this failure, since it would lack the input too.
                self.set_tasks(at, vec![Task::ended(1, Progress::Failed, LONG_INPUT.as_bytes())]);
                self.enter(at, Stage::Failed);
            }
        }
        self.advance();
    }

    /// Returns true after [`Turn::refuse_input`].
    pub(crate) fn lacks_input(&self) -> bool {
        let is_refused =
            |task: &Task| task.progress == Progress::Failed && *task.text == *LONG_INPUT.as_bytes();
        self.instance.steps[0].tasks.first().is_some_and(is_refused)
    }

    fn fail_to_begin(&mut self, at: usize, attempt: u32, why: &str) {
        let (progress, stage) = match self.definition.handles_failure_of(at) {
            true => (Progress::Caught, Stage::Caught),
            false => (Progress::Failed, Stage::Failed),
        };
        self.set_tasks(at, vec![Task::ended(attempt, progress, why.as_bytes())]);
        self.enter(at, stage);
    }

    /// Takes the result of an attempt, which may be an earlier one. Returns false if the task has a
    /// result already.
    pub fn finish(&mut self, (at, task): (usize, usize), attempt: u32, result: &[u8]) -> bool {
        let step = &self.instance.steps[at];
        // The task of a step that could not begin only holds the reason.
        let has_no_message = || {
            step.stage == Stage::Failed
                && step.tasks.len() == 1
                && (self.lacks_input() || self.count_tasks(at).is_err())
        };
        if !self.instance.status.is_open()
            || !matches!(step.stage, Stage::Running | Stage::Failed)
            || step.tasks.get(task).is_none_or(|task| task.progress == Progress::Done)
            || has_no_message()
        {
            return false;
        }
        if let Err(why) = self.check_choice(at, result) {
            return self.fail((at, task), attempt, why.as_bytes());
        }
        if step.tasks[task].attempt != attempt {
            self.withdraw(at, task);
        }
        self.accept(at, task, result);
        true
    }

    /// Gives a task a result that was checked.
    pub(crate) fn accept(&mut self, at: usize, task: usize, result: &[u8]) {
        self.instance.task((at, task)).end(Progress::Done, result);
        self.task_changed(at, task);
        self.settle(at);
    }

    /// Gives a step the stage that its tasks have reached, and lets the instance go on.
    pub(crate) fn settle(&mut self, at: usize) {
        let tasks = &self.instance.steps[at].tasks;
        let stage = if tasks.iter().any(|task| task.progress == Progress::Failed) {
            Stage::Failed
        } else if tasks.iter().any(|task| task.progress.is_under_way()) {
            Stage::Running
        } else if self.count_caught(at) > self.definition.steps[at].tolerates {
            Stage::Caught
        } else {
            Stage::Done
        };
        if stage != self.instance.steps[at].stage {
            self.enter(at, stage);
        }
        if stage != Stage::Failed {
            self.resume();
        }
        self.advance();
    }

    /// Returns the number of tasks of a step whose failures are caught.
    pub(crate) fn count_caught(&self, at: usize) -> u32 {
        let tasks = self.instance.steps[at].tasks.iter();
        tasks.filter(|task| task.progress == Progress::Caught).count() as u32
    }

    /// Refuses the result of a step that chooses if it is no choice, or names a step that does not
    /// follow.
    pub(crate) fn check_choice(&self, at: usize, result: &[u8]) -> Result<(), String> {
        if !self.definition.steps[at].chooses {
            return Ok(());
        }
        let steps = &self.definition.steps;
        let next = steps.iter().filter(|step| step.after.contains(&at));
        let names: Vec<&str> = next.map(|step| step.name.as_str()).collect();
        let chosen = chosen(result).ok_or_else(|| {
            format!(
                "its result chooses no step: return some of {}, or [] to skip all",
                names.join(", ")
            )
        })?;
        match chosen.iter().find(|name| !names.contains(&name.as_str())) {
            None => Ok(()),
            Some(unknown) => Err(format!(
                "its result names '{unknown:.100}', which is no step after it: there are {}",
                names.join(", ")
            )),
        }
    }

    /// Lets a failed instance go on.
    pub(crate) fn resume(&mut self) {
        if self.instance.status == Status::Failed {
            (self.instance.status, self.instance.ended_ms) = (Status::Running, 0);
            self.changed.push(Part::Head);
            self.set_tasks(self.outcome(), Vec::new());
        }
    }

    /// Returns the index of the step that tells the end of the instance.
    pub(crate) fn outcome(&self) -> usize {
        self.definition.steps.len()
    }

    pub(crate) fn end(&mut self, status: Status) {
        let (Now { ms, wall_ms }, keep_ms) = (self.now, self.definition.keep_ms);
        let instance = &mut *self.instance;
        (instance.status, instance.ended_ms) = (status, wall_ms);
        if status != Status::Failed {
            // A failed instance waits until it is retried or cancelled.
            instance.forget_ms = (ms + keep_ms).max(1);
        }
        self.changed.push(Part::Head);
        let is_done = |is_needed: bool| {
            let progress = if is_needed { Progress::Due } else { Progress::Done };
            Task { progress, ..Task::new(1, 0) }
        };
        let is_for_queue = self.definition.finished.is_some() && status != Status::Failed;
        let tasks = vec![is_done(self.instance.caller.is_some()), is_done(is_for_queue)];
        if tasks.iter().any(|task| task.progress == Progress::Due) {
            self.set_tasks(self.outcome(), tasks);
        }
    }
}

/// Returns the names of steps in the result of a step that chooses the next ones: a text, or JSON
/// that is a text, a list of texts, or an object with one of them as `next`. Only an empty list
/// chooses none of them.
pub(crate) fn chosen(result: &[u8]) -> Option<Vec<String>> {
    let text = |name: &Value| name.as_str().map_or_else(|| name.to_string(), Into::into);
    let names = |value: &Value| match value {
        Value::Null => None,
        Value::Array(names) => Some(names.iter().map(text).collect()),
        name => Some(vec![text(name)]),
    };
    match serde_json::from_slice::<Value>(result) {
        Ok(Value::Object(object)) => object.get("next").and_then(names),
        Ok(value) => names(&value),
        Err(_) => {
            let text = String::from_utf8_lossy(result);
            let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
            Some(Vec::from_iter(names.map(String::from))).filter(|names| !names.is_empty())
        }
    }
}
