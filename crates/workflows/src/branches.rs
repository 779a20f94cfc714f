//! Which steps run after a choice, a failure or a timeout, and how their instance ends.
//!
//! A failure that another step follows is *caught*. It is final at once, because the work that
//! follows may undo what a late result would build on. A timeout catches nothing: it only lets the
//! steps begin that follow it.

use crate::advance::{Turn, chosen};
use crate::definition::{STEPS_MAX, Step};
use crate::instance::{Stage, Status};

/// A bit for each step.
type Steps = u128;
const _: () = assert!(STEPS_MAX <= Steps::BITS as usize, "each step has a bit");

/// The caught failures before a step.
#[derive(Clone, Copy, Default)]
struct Failures {
    /// Those that leave it without a result that it waits for.
    missed: Steps,
    /// Those whose handlers it follows.
    handled: Steps,
}

impl Turn<'_> {
    /// Returns true if a step that has not begun need not wait any more.
    pub(crate) fn is_reached(&self, at: usize) -> bool {
        let step = &self.definition.steps[at];
        let is_over = |at: usize| self.instance.steps[at].stage.is_over();
        match self.has_its_timeout(at) {
            true => step.after.iter().copied().all(is_over),
            false => step.predecessors().all(is_over),
        }
    }

    fn has_its_timeout(&self, at: usize) -> bool {
        self.instance.steps[at].since_ms > 0
    }

    /// Returns true if a step that is reached does not run.
    pub(crate) fn is_skipped(&self, at: usize) -> bool {
        let Step { name, after, after_failure, after_timeout, .. } = &self.definition.steps[at];
        let is = |stage| move |at: &usize| self.instance.steps[*at].stage == stage;
        let is_left_out = |after: &usize| {
            self.definition.steps[*after].chooses
                && is(Stage::Done)(after)
                && chosen(&self.instance.steps[*after].tasks[0].text)
                    .is_none_or(|names| !names.contains(name))
        };
        !after.is_empty() && after.iter().all(is(Stage::Skipped))
            || after.iter().any(is_left_out)
            || !after_failure.is_empty() && !after_failure.iter().any(is(Stage::Caught))
            || !after_timeout.is_empty() && !self.has_its_timeout(at)
            || self.lacks_result(at)
    }

    /// Returns true if a step needs one that has failed, directly or through skipped steps, and
    /// follows no handler of that failure.
    fn lacks_result(&self, at: usize) -> bool {
        let caught = self.caught(0..at);
        if caught == 0 {
            return false;
        }
        let mut all: Vec<Failures> = Vec::with_capacity(at + 1);
        for step in &self.definition.steps[..=at] {
            let mut own = Failures::default();
            for before in step.after.iter().copied() {
                own.handled |= all[before].handled;
                own.missed |= match self.instance.steps[before].stage {
                    Stage::Caught => 1 << before,
                    Stage::Skipped => all[before].missed & !all[before].handled,
                    _ => 0,
                };
            }
            // A step does not handle a failure that has kept its own predecessors from running.
            if self.instance.steps[all.len()].stage == Stage::Done {
                own.handled |= self.caught(step.after_failure.iter().copied());
            }
            all.push(own);
        }
        all[at].missed & !all[at].handled != 0
    }

    /// Returns those of some steps whose failures are caught.
    fn caught(&self, steps: impl Iterator<Item = usize>) -> Steps {
        let caught = steps.filter(|at| self.instance.steps[*at].stage == Stage::Caught);
        caught.fold(0, |all, at| all | 1 << at)
    }

    /// Notes that an attempt of a step has taken too long. Returns true if other steps wait for
    /// that.
    pub(crate) fn note_timeout(&mut self, of: usize) -> bool {
        let mut is_awaited = false;
        for (at, step) in self.definition.steps.iter().enumerate() {
            let state = &mut self.instance.steps[at];
            if step.after_timeout.contains(&of)
                && state.stage == Stage::Waiting
                && state.since_ms == 0
            {
                (state.since_ms, is_awaited) = (self.now.wall_ms.max(1), true);
                self.step_changed(at);
            }
        }
        is_awaited
    }

    /// Returns how an instance ends whose steps are all over. It is not done if the handlers of a
    /// failure were skipped.
    pub(crate) fn ending(&self) -> Status {
        let steps = self.definition.steps.iter().zip(&self.instance.steps);
        let done = steps.filter(|(_, state)| state.stage == Stage::Done).map(|(step, _)| step);
        let handled = done.clone().flat_map(|step| &step.after_failure).copied();
        let is_done = self.caught(handled) == self.caught(0..self.outcome())
            && done.clone().all(|step| !step.cancels);
        if is_done { Status::Done } else { Status::Cancelled }
    }
}
