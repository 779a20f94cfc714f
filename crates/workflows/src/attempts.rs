//! Attempts of tasks that end without a result: they fail, take too long, are repeated by hand, or
//! are cancelled. The message of such an attempt is withdrawn.

use std::ops::Range;

use ringway_protocol::{Code, Rejection};

use crate::advance::{LONG_INPUT, Turn};
use crate::instance::{Part, Stage, Status};
use crate::messages::CANCELLED;
use crate::task::{Progress, Stored, Task, Trouble, Withdrawal};

pub(crate) const NOT_NEEDED: Rejection =
    Rejection::new(Code::Conflict, "the workflow does not need this step any more");
const STILL_UNDER_WAY: Rejection =
    Rejection::new(Code::Paused, "the workflow has not got the failure of this step yet");

impl Turn<'_> {
    /// Notes that the current attempt of a task is not needed any more. Its message leaves its
    /// queue, and an instance that it has started is cancelled.
    pub(crate) fn withdraw(&mut self, at: usize, task: usize) {
        let state = &self.instance.steps[at].tasks[task];
        let (attempt, message) = (state.attempt, state.message());
        let step = &self.definition.steps[at];
        let may_exist = match state.progress {
            Progress::Done | Progress::Timed | Progress::Caught | Progress::Recalled => false,
            Progress::Sent | Progress::Failed => message.is_some() || step.starts_workflow(),
            // The server may have ended after the message arrived, and before it noted that.
            Progress::Due | Progress::Leaving | Progress::Refused | Progress::Held => {
                step.work.queue().is_some()
            }
        };
        if may_exist {
            self.add_withdrawal(Withdrawal::new((at, task), attempt, message));
        }
    }

    pub(crate) fn withdraw_step(&mut self, at: usize) {
        (0..self.instance.steps[at].tasks.len()).for_each(|task| self.withdraw(at, task));
    }

    pub(crate) fn add_withdrawal(&mut self, withdrawal: Withdrawal) {
        self.instance.withdrawals.push(withdrawal);
        self.instance.ended_withdrawals = 0;
        self.step_changed(self.outcome());
    }

    /// Notes that a worker or a child instance has reported the failure of an attempt. Returns
    /// false if that attempt is not under way.
    pub fn fail(&mut self, (at, task): (usize, usize), attempt: u32, why: &[u8]) -> bool {
        if !self.is_under_way((at, task), attempt) {
            return false;
        }
        // The message is about to become a dead letter, so it is not withdrawn. A child that has
        // failed stays if no other one replaces it, so that it can be repaired.
        let step = &self.definition.steps[at];
        if step.starts_workflow() && step.is_repeated_after(attempt) {
            self.withdraw(at, task);
        }
        self.try_again(at, task, why);
        true
    }

    /// Returns true if the instance waits for this attempt of a task.
    pub fn is_under_way(&self, (at, task): (usize, usize), attempt: u32) -> bool {
        let state = self.instance.steps[at].tasks.get(task);
        self.instance.status.is_open()
            && state.is_some_and(|state| state.attempt == attempt && state.progress.is_under_way())
    }

    /// Lets a task wait for the message of its last attempt again, which has returned from the dead
    /// letters. Refuses any other message with `Conflict`.
    pub fn adopt(
        &mut self,
        (at, task): (usize, usize),
        attempt: u32,
        message: Stored,
    ) -> Result<(), Rejection> {
        let state = self.instance.steps[at].tasks.get(task).filter(|it| it.attempt == attempt);
        match state.filter(|_| self.instance.status.is_open()) {
            Some(state) if state.message() == Some(message) => return Ok(()),
            Some(state) if is_halted(state) => {}
            Some(state) if state.progress.is_under_way() => return Err(STILL_UNDER_WAY),
            _ => return Err(NOT_NEEDED),
        }
        let mut state = self.attempt(at, attempt);
        state.note_sent(Some(message));
        *self.instance.task((at, task)) = state;
        self.task_changed(at, task);
        if self.instance.steps[at].tasks.iter().all(|it| it.progress != Progress::Failed) {
            self.enter(at, Stage::Running);
        }
        self.resume();
        Ok(())
    }

    /// Notes the dead letter of an attempt, so that it is withdrawn when it cannot run any more.
    /// Refuses it with `Conflict` if that is so already.
    pub fn note_letter(
        &mut self,
        place: (usize, usize),
        attempt: u32,
        letter: Stored,
    ) -> Result<(), Rejection> {
        let withdrawal =
            Withdrawal { is_letter: true, ..Withdrawal::new(place, attempt, Some(letter)) };
        if !self.instance.keeps(&withdrawal) {
            return Err(NOT_NEEDED);
        }
        // An earlier letter of the attempt was redriven.
        let is_earlier =
            |it: &Withdrawal| it.is_letter && (it.place, it.attempt) == (place, attempt);
        self.instance.withdrawals.retain(|it| !is_earlier(it));
        self.add_withdrawal(withdrawal);
        Ok(())
    }

    /// Begins the next attempt of a task, or fails it if it has none left.
    fn try_again(&mut self, at: usize, task: usize, why: &[u8]) {
        let attempt = self.instance.task((at, task)).attempt;
        if self.definition.steps[at].is_repeated_after(attempt) {
            *self.instance.task((at, task)) = self.attempt(at, attempt + 1);
            return self.task_changed(at, task);
        }
        self.give_up((at, task), why);
    }

    /// Fails a task for good.
    pub fn give_up(&mut self, (at, task): (usize, usize), why: &[u8]) {
        self.task_changed(at, task);
        if at == self.outcome() {
            // The end of the instance cannot be told.
            return self.instance.task((at, task)).end(Progress::Done, b"");
        }
        let step = &self.definition.steps[at];
        let is_caught =
            self.definition.handles_failure_of(at) || self.count_caught(at) < step.tolerates;
        if is_caught && step.starts_workflow() {
            // The parent would ignore the result of a child that is repaired.
            self.withdraw(at, task);
        }
        let progress = if is_caught { Progress::Caught } else { Progress::Failed };
        self.instance.task((at, task)).end(progress, why);
        self.settle(at);
    }

    /// Ends attempts that have taken too long, and waits that are over. An attempt from before the
    /// beginning of `grace_ms` lasts until its end, since a worker may be waiting to report it.
    pub fn pass_time(&mut self, grace_ms: Range<u64>) {
        let now = self.now;
        let due = self.instance.tasks().filter(|(_, task)| task.is_due_at(now));
        for (at, task) in due.map(|(place, _)| place).collect::<Vec<_>>() {
            let timeout_ms = self.definition.steps[at].timeout_ms;
            if self.instance.task((at, task)).progress == Progress::Timed {
                let attempt = self.instance.task((at, task)).attempt;
                *self.instance.task((at, task)) =
                    Task { has_waited: true, ..self.attempt(at, attempt) };
                self.task_changed(at, task);
                continue;
            }
            let until_ms = &mut self.instance.task((at, task)).until_ms;
            if grace_ms.contains(&now.ms) && *until_ms <= grace_ms.start + timeout_ms {
                *until_ms = grace_ms.end;
                self.task_changed(at, task);
                continue;
            }
            let timeout = humantime::format_duration(std::time::Duration::from_millis(timeout_ms));
            self.withdraw(at, task);
            let is_awaited = self.note_timeout(at);
            if is_awaited {
                self.resume();
            }
            self.try_again(at, task, format!("it took longer than {timeout}").as_bytes());
            if is_awaited {
                self.advance();
            }
        }
    }

    /// Returns the steps that have a task which cannot continue by itself.
    pub fn halted_steps(&self) -> Vec<usize> {
        let steps = self.instance.steps[..self.outcome()].iter().enumerate();
        steps.filter(|(_, step)| step.tasks.iter().any(is_halted)).map(|(at, _)| at).collect()
    }

    /// Sends the tasks of a step again that have failed or have lost their message. If it has none,
    /// sends those that are under way. Returns false if the step has neither.
    pub fn retry(&mut self, at: usize) -> bool {
        let step = &self.instance.steps[at];
        if !matches!(step.stage, Stage::Failed | Stage::Running)
            || !self.instance.status.is_open()
            || step.tasks.iter().any(|task| *task.text == *LONG_INPUT.as_bytes())
        {
            return false;
        }
        let attempt = step.tasks.iter().map(|task| task.attempt).max().unwrap_or(0) + 1;
        let has_halted = step.tasks.iter().any(is_halted);
        if step.tasks.len() <= 1 {
            // Its list may have been invalid, and the step before may have another result now.
            self.withdraw_step(at);
            self.begin(at, attempt);
        } else {
            for task in 0..step.tasks.len() {
                let state = &self.instance.steps[at].tasks[task];
                if is_halted(state) || !has_halted && state.progress.is_under_way() {
                    self.withdraw(at, task);
                    *self.instance.task((at, task)) = self.attempt(at, attempt);
                    self.task_changed(at, task);
                }
            }
            self.enter(at, Stage::Running);
        }
        // A time of day still applies, but no pause.
        let has_no_time = self.definition.steps[at].at.is_none();
        let tasks = self.instance.steps[at].tasks.iter_mut();
        tasks.filter(|task| task.attempt == attempt).for_each(|task| task.has_waited = has_no_time);
        self.resume();
        self.advance();
        true
    }

    /// Ends the instance. Returns false if it had ended.
    pub fn cancel(&mut self) -> bool {
        if !self.instance.status.is_open() {
            return false;
        }
        self.resume();
        for at in 0..self.outcome() {
            self.withdraw_step(at);
            for (index, task) in self.instance.steps[at].tasks.iter_mut().enumerate() {
                if task.progress.is_under_way() {
                    task.end(Progress::Failed, CANCELLED);
                    self.changed.push(Part::Task(at as u16, index as u16));
                }
            }
            if self.instance.steps[at].stage == Stage::Running {
                self.enter(at, Stage::Failed);
            }
        }
        self.end(Status::Cancelled);
        true
    }
}

fn is_halted(task: &Task) -> bool {
    task.progress == Progress::Failed || task.trouble == Some(Trouble::Gone)
}
