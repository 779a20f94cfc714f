//! The results that clients give: signals, and `flow complete`.
//!
//! They obey the rules of a worker's result, whenever they arrive. A result cannot be changed once
//! later steps have used it, so one that they cannot use is refused.

use serde_json::value::RawValue;

use crate::advance::{LONG_INPUT, Turn};
use crate::definition::{At, Definition, Step};
use crate::instance::{ITEMS_MAX, Instance, Stage};
use crate::results::{list_in, moment_in};
use crate::task::{Progress, Task};

/// Why a result is refused that comes too late.
pub(crate) const TOO_LATE: &str =
    "the step has another result, was skipped or has failed for good, or the instance has ended";

/// A step, and the index of one of its items if the result is only for that.
pub(crate) type Target = (usize, Option<usize>);

impl Turn<'_> {
    /// Gives a step that waits for a signal its result, also before it begins.
    pub fn signal(&mut self, at: usize, result: &[u8]) -> Result<(), String> {
        if self.instance.steps[at].tasks.iter().any(|task| task.progress == Progress::Done) {
            return Err(TOO_LATE.into());
        }
        self.complete((at, None), result)
    }

    /// Gives a step or an item its result. A step that has not begun keeps it until it is reached,
    /// so that no later step passes the earlier ones.
    pub fn complete(&mut self, (at, item): Target, result: &[u8]) -> Result<(), String> {
        let (step, stage) = (&self.definition.steps[at], self.instance.steps[at].stage);
        if stage.is_over() || !self.instance.status.is_open() {
            return Err(TOO_LATE.into());
        }
        if self.lacks_input() {
            return Err(LONG_INPUT.into());
        }
        if step.each.is_some() && stage == Stage::Waiting {
            return Err("its items are not known yet: complete it when it has begun".into());
        }
        if let Some(item) = item {
            return self.complete_item(at, item, result);
        }
        self.check_choice(at, result)?;
        self.check_uses(at, result)?;
        let attempts = self.instance.steps[at].tasks.iter().map(|task| task.attempt);
        let attempt = attempts.max().unwrap_or(1);
        let done = |result: &[u8]| Task::ended(attempt, Progress::Done, result);
        let tasks = match step.each {
            Some(_) => self.split(at, result)?.iter().map(|it| done(it.get().as_bytes())).collect(),
            None => vec![done(result)],
        };
        self.withdraw_step(at);
        self.set_tasks(at, tasks);
        if stage != Stage::Waiting {
            self.enter(at, Stage::Done);
            self.resume();
            self.advance();
        }
        Ok(())
    }

    fn complete_item(&mut self, at: usize, item: usize, result: &[u8]) -> Result<(), String> {
        let count = self.count_tasks(at)?;
        let Some(task) = self.instance.steps[at].tasks.get(item) else {
            return Err(format!("the step has {count} items, which are counted from 0"));
        };
        if task.progress == Progress::Done {
            return Err("the item has another result".into());
        }
        self.withdraw(at, item);
        self.accept(at, item, result);
        Ok(())
    }

    /// Returns the results of the items in the result of a whole step.
    fn split<'r>(&self, at: usize, result: &'r [u8]) -> Result<Vec<&'r RawValue>, String> {
        let name = &self.definition.steps[at].name;
        // If its own list was invalid, any number of results may stand for it.
        let count = self.count_tasks(at).ok();
        let fits = |it: &Vec<_>| count.map_or(it.len() <= ITEMS_MAX, |count| count == it.len());
        list_in(result).ok().filter(fits).ok_or_else(|| {
            let count = count.map_or(format!("up to {ITEMS_MAX}"), |count| count.to_string());
            format!(
                "the result of '{name}' is a list in JSON with {count} results: give that, or \
                 complete one item, such as '{name}.0'"
            )
        })
    }

    /// Refuses a result in which a later step would not find its list or its time. A step that a
    /// choice or a failure may still skip does not count.
    fn check_uses(&self, at: usize, result: &[u8]) -> Result<(), String> {
        let steps = &self.definition.steps;
        let is_certain = |it: &&Step| {
            it.predecessors().count() == it.after.len()
                && it.after.iter().all(|at| !steps[*at].chooses)
        };
        for user in steps.iter().filter(is_certain) {
            let needs = |what: &str| format!("step '{}' needs {what} as this result", user.name);
            if user.each == Some(at) && !list_in(result).is_ok_and(|it| it.len() <= ITEMS_MAX) {
                return Err(needs(&format!("a list in JSON with up to {ITEMS_MAX} items")));
            }
            if user.at == Some(At::Result(at)) {
                moment_in(result).map_err(|why| format!("{}: {why}", needs("a time")))?;
            }
        }
        Ok(())
    }
}

/// Returns true if a step or an item has this result already, because a request was repeated.
pub(crate) fn has_result(
    definition: &Definition,
    instance: &Instance,
    (at, item): Target,
    result: &[u8],
) -> bool {
    let Some(tasks) = instance.steps.get(at).map(|step| &step.tasks) else { return false };
    let has = |task: &Task, result: &[u8]| task.progress == Progress::Done && *task.text == *result;
    if definition.steps[at].each.is_none() || item.is_some() {
        return tasks.get(item.unwrap_or(0)).is_some_and(|task| has(task, result));
    }
    instance.steps[at].stage == Stage::Done
        && list_in(result).is_ok_and(|results| {
            results.len() == tasks.len()
                && tasks.iter().zip(results).all(|(task, it)| has(task, it.get().as_bytes()))
        })
}
