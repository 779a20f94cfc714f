//! What results and signals change in an instance, and which steps begin then.

use crate::definition::{Definition, Work};
use crate::instance::{ITEMS_MAX, Instance, Part, Stage, Status};
use crate::results::items;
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

    fn set_tasks(&mut self, at: usize, tasks: Vec<Task>) {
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
            let is_over = |after: &usize| self.instance.steps[*after].stage.is_over();
            if self.instance.steps[at].stage == Stage::Waiting
                && self.definition.steps[at].after.iter().all(is_over)
            {
                if self.is_skipped(at) {
                    self.enter(at, Stage::Skipped);
                } else if self.instance.steps[at].tasks.is_empty() {
                    self.begin(at, 1);
                } else {
                    // The signal came before the step.
                    self.enter(at, Stage::Done);
                }
            }
        }
        let steps = &self.instance.steps[..self.definition.steps.len()];
        if steps.iter().all(|step| step.stage.is_over()) {
            self.end(Status::Done);
        } else if steps.iter().all(|step| step.stage != Stage::Running) {
            self.end(Status::Failed);
        }
    }

    /// Returns true if earlier steps have chosen others instead of this one, or were all skipped.
    fn is_skipped(&self, at: usize) -> bool {
        let step = &self.definition.steps[at];
        let is_skipped = |after: &usize| self.instance.steps[*after].stage == Stage::Skipped;
        let is_left_out = |after: &usize| {
            self.definition.steps[*after].chooses
                && !is_skipped(after)
                && !chosen(&self.instance.steps[*after].tasks[0].text).contains(&step.name)
        };
        !step.after.is_empty() && step.after.iter().all(is_skipped)
            || step.after.iter().any(is_left_out)
    }

    /// Replaces the tasks of a step by new ones, with this number of the attempt.
    pub(crate) fn begin(&mut self, at: usize, attempt: u32) {
        let count = match self.definition.steps[at].each {
            None => Ok(1),
            Some(list) => {
                items(self.definition, self.instance, (list, false)).map(|items| items.len())
            }
        };
        match count {
            Ok(count @ ..=ITEMS_MAX) => {
                self.set_tasks(at, vec![self.attempt(at, attempt); count]);
                self.enter(at, if count == 0 { Stage::Done } else { Stage::Running });
            }
            Ok(_) => {
                let why = format!("the list has more than {ITEMS_MAX} items");
                self.fail_to_begin(at, attempt, &why);
            }
            Err(why) => self.fail_to_begin(at, attempt, &why),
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
            if self.definition.steps[at].after.is_empty() {
                self.fail_to_begin(at, 1, LONG_INPUT);
            }
        }
        self.advance();
    }

    fn fail_to_begin(&mut self, at: usize, attempt: u32, why: &str) {
        self.set_tasks(at, vec![Task::ended(attempt, Progress::Failed, why.as_bytes())]);
        self.enter(at, Stage::Failed);
    }

    /// Takes the result of an attempt, which may be an earlier one. Returns false if the task has a
    /// result already.
    pub fn finish(&mut self, (at, task): (usize, usize), attempt: u32, result: &[u8]) -> bool {
        let step = &self.instance.steps[at];
        if !self.instance.status.is_open()
            || !matches!(step.stage, Stage::Running | Stage::Failed)
            || step.tasks.get(task).is_none_or(|task| task.progress == Progress::Done)
        {
            return false;
        }
        if self.definition.steps[at].chooses
            && let Err(why) = self.check_choice(at, result)
        {
            return self.fail((at, task), attempt, why.as_bytes());
        }
        if step.tasks[task].attempt != attempt {
            self.withdraw((at, task));
        }
        self.instance.task((at, task)).end(Progress::Done, result);
        self.task_changed(at, task);
        let step = &self.instance.steps[at];
        if step.tasks.iter().all(|task| task.progress == Progress::Done) {
            self.enter(at, Stage::Done);
        } else if step.tasks.iter().any(|task| task.progress == Progress::Failed) {
            return true;
        } else if step.stage == Stage::Failed {
            self.enter(at, Stage::Running);
        }
        self.resume();
        self.advance();
        true
    }

    fn check_choice(&self, at: usize, result: &[u8]) -> Result<(), String> {
        let steps = &self.definition.steps;
        let next = steps.iter().filter(|step| step.after.contains(&at));
        let names: Vec<&str> = next.map(|step| step.name.as_str()).collect();
        let chosen = chosen(result);
        match chosen.iter().find(|name| !names.contains(&name.as_str())) {
            None => Ok(()),
            Some(unknown) => Err(format!(
                "its result names '{unknown}', which is no step after it: there are {}",
                names.join(", ")
            )),
        }
    }

    /// Gives a step that waits for a signal its result, also before it begins. Returns false if the
    /// step has its result.
    pub fn signal(&mut self, at: usize, result: &[u8]) -> bool {
        let step = &self.instance.steps[at];
        if step.stage != Stage::Waiting {
            let attempt = step.tasks.first().map_or(1, |task| task.attempt);
            return self.finish((at, 0), attempt, result);
        }
        if !self.instance.status.is_open() || !step.tasks.is_empty() {
            return false;
        }
        self.set_tasks(at, vec![Task::ended(1, Progress::Done, result)]);
        true
    }

    /// Gives a step its result, whether it is under way or has failed.
    pub fn complete(&mut self, at: usize, result: &[u8]) -> bool {
        if self.instance.steps[at].stage.is_over() || !self.instance.status.is_open() {
            return false;
        }
        if self.definition.steps[at].chooses && self.check_choice(at, result).is_err() {
            return false;
        }
        self.withdraw_step(at);
        self.set_tasks(at, vec![Task::ended(1, Progress::Done, result)]);
        self.enter(at, Stage::Done);
        self.resume();
        self.advance();
        true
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
/// that is a text, a list of texts, or an object with one of them as `next`.
fn chosen(result: &[u8]) -> Vec<String> {
    let text = |name: &Value| name.as_str().map_or_else(|| name.to_string(), Into::into);
    let names = |value: &Value| match value {
        Value::Null => Vec::new(),
        Value::Array(names) => names.iter().map(text).collect(),
        name => vec![text(name)],
    };
    match serde_json::from_slice::<Value>(result) {
        Ok(Value::Object(object)) => object.get("next").map_or_else(Vec::new, names),
        Ok(value) => names(&value),
        Err(_) => {
            let text = String::from_utf8_lossy(result);
            text.split(',').map(str::trim).filter(|name| !name.is_empty()).map(Into::into).collect()
        }
    }
}
