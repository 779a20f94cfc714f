//! Asks the queues of steps about their messages: to withdraw those that are not needed any more,
//! and to find out whether the others still exist.
//!
//! A message can end without a result in many ways, so the queues do not report this. Instead the
//! workflow inspects its running instances in turn, at a limited rate. A withdrawal is sent at
//! once, and again in each inspection until its message is gone, because a worker may have it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;

use ringway_protocol::QueueId;

use super::{Recorder, Workflow};
use crate::advance::{Now, Turn};
use crate::definition::Step;
use crate::instance::Status;
use crate::messages::{child_id, correlation, fingerprint, run};
use crate::task::{Progress, Stored, Task, Trouble};

/// Milliseconds between two inspections, and between two parts of one.
const INSPECTION_MS: u64 = 1_000;
const PART_MS: u64 = 50;
/// Instances of one part. It also ends after the instance that reaches this number of questions.
const PART_MAX: usize = 256;

/// Children that are urged at once.
const URGED_MAX: usize = 32;

/// Questions for one queue. The caller passes each answer to [`Workflow::found`].
#[derive(Clone, Debug)]
pub struct Inquiry {
    /// The name of the queue. It is empty if the questions are about dead letters in one queue.
    pub queue: Rc<str>,
    /// The questions.
    pub questions: Vec<Question>,
}

impl Inquiry {
    /// Returns the queue of the dead letters, if the questions are about such.
    pub fn of_dead_letters(&self) -> Option<QueueId> {
        Some(self.questions.first().filter(|_| self.queue.is_empty())?.message?.queue)
    }
}

/// Asks what has become of an attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Question {
    /// Its message, if that is known.
    pub message: Option<Stored>,
    /// Otherwise the [`fingerprint`] of its message.
    pub fingerprint: u64,
    /// The instance that the message starts, if the queue is that of a workflow.
    pub child: Option<String>,
    /// Whether the message has to be withdrawn, and the instance to be cancelled.
    pub withdraws: bool,
    /// Whether a worker that has begun it should stop.
    pub stops: bool,
    /// Whether the attempt is sent again once its message is gone.
    pub recalls: bool,
    id: Rc<str>,
    place: (usize, usize),
    attempt: u32,
}

impl Question {
    /// Returns true if it only tells a child that its parent is a leader. Such a question names no
    /// message.
    fn urges(&self) -> bool {
        self.message.is_none() && !self.withdraws
    }
}

/// The questions for each queue.
type Questions = BTreeMap<Rc<str>, Vec<Question>>;

impl Workflow {
    /// Returns the withdrawals that are due. `flow` is the name of the workflow's queue.
    pub fn take_withdrawals(&mut self, flow: &str, now: Now) -> Vec<Inquiry> {
        let (mut questions, mut letters, mut count) = (Questions::new(), Questions::new(), 0);
        while let Some(id) = self.withdrawing.first().filter(|_| count < PART_MAX).cloned() {
            self.change(&id, now, &mut |_| (), |turn| {
                for at in 0..turn.instance.withdrawals.len() {
                    let is_kept = turn.instance.keeps(&turn.instance.withdrawals[at]);
                    let withdrawal = &mut turn.instance.withdrawals[at];
                    if !is_kept && !std::mem::replace(&mut withdrawal.is_asked, true) {
                        let attempt = (withdrawal.place, withdrawal.attempt, withdrawal.message);
                        let into = if withdrawal.is_letter { &mut letters } else { &mut questions };
                        turn.ask((&id, flow), attempt, true, into);
                        count += 1;
                    }
                }
            });
        }
        // A dead letter may have moved to any queue.
        let mut by_queue = BTreeMap::<_, Vec<_>>::new();
        for question in letters.into_values().flatten() {
            by_queue.entry(question.message.map(|it| it.queue)).or_default().push(question);
        }
        let letters =
            by_queue.into_values().map(|questions| Inquiry { queue: "".into(), questions });
        inquiries(questions).into_iter().chain(letters).collect()
    }

    /// Returns true if withdrawals are due.
    pub fn has_withdrawals(&self) -> bool {
        !self.withdrawing.is_empty()
    }

    /// Continues the inspection if that is due, and returns its questions.
    pub fn inspect(&mut self, flow: &str, now: Now) -> Vec<Inquiry> {
        let (mut questions, mut count) = (self.urge_children(flow, now), 0);
        if now.ms < self.inspection.0 {
            return inquiries(questions);
        }
        self.inspection.0 = now.ms + PART_MS;
        while count < PART_MAX {
            let after = self.inspection.1.take().map_or(Bound::Unbounded, Bound::Excluded);
            let Some(id) = self.watched.range((after, Bound::Unbounded)).next().cloned() else {
                self.inspection.0 = now.ms + INSPECTION_MS;
                break;
            };
            let before = count;
            self.change(&id, now, &mut |_| (), |turn| {
                turn.instance.withdrawals.iter_mut().for_each(|it| it.is_asked = false);
                let steps = turn.definition.steps.len();
                let tasks = turn.instance.tasks().filter(|((at, _), _)| *at < steps);
                let sent = tasks.filter(|(_, task)| task.message().is_some());
                for (place, task) in sent {
                    let attempt = (place, task.attempt, task.message());
                    turn.ask((&id, flow), attempt, false, &mut questions);
                    count += 1;
                }
            });
            count = count.max(before + 1);
            self.inspection.1 = Some(id);
        }
        inquiries(questions)
    }

    fn urge_children(&mut self, flow: &str, now: Now) -> Questions {
        let (mut questions, mut left) = (Questions::new(), URGED_MAX);
        for id in self.take_urging(now) {
            self.change(&id, now, &mut |_| (), |turn| {
                let steps = &turn.definition.steps;
                let has_child = |at: usize| steps.get(at).is_some_and(Step::starts_workflow);
                let out = turn.instance.tasks().filter(|(at, it)| has_child(at.0) && it.is_out());
                for (place, task) in out.take(left) {
                    turn.ask((&id, flow), (place, task.attempt, None), false, &mut questions);
                    left -= 1;
                }
            });
        }
        questions.values_mut().flatten().for_each(|question| question.fingerprint = 0);
        questions
    }

    /// Notes the answer to a question; `None` if all is well. All results that were in the queue of
    /// the workflow when the answer came must have been passed to [`Workflow::arrive`] before.
    pub fn found(
        &mut self,
        question: &Question,
        trouble: Option<Trouble>,
        now: Now,
        record: Recorder<'_>,
    ) {
        let Question { message, withdraws, place, attempt, .. } = *question;
        // Most answers change nothing, and a change visits all tasks of its instance.
        let step = self.instances.get(&question.id).and_then(|it| it.steps.get(place.0));
        let known = step.and_then(|it| it.tasks.get(place.1)).and_then(|it| it.trouble);
        let is_news = if withdraws { trouble == Some(Trouble::Gone) } else { trouble != known };
        if !is_news || question.urges() {
            return;
        }
        self.change(&question.id, now, record, |turn| {
            let instance = &mut *turn.instance;
            if !withdraws {
                let task = instance.steps.get_mut(place.0).and_then(|it| it.tasks.get_mut(place.1));
                let task = task.filter(|task| task.message() == message);
                return task.into_iter().for_each(|task| task.trouble = trouble);
            }
            let before = instance.withdrawals.len();
            let asked = (place, attempt, message);
            instance.withdrawals.retain(|it| (it.place, it.attempt, it.message) != asked);
            if instance.withdrawals.len() < before && instance.is_recalled(place, attempt) {
                instance.task(place).progress = Progress::Held;
            }
            // A withdrawal can be repeated, so only the end of the last one is stored.
            instance.ended_withdrawals += (before - instance.withdrawals.len()) as u32;
            if before > 0 && instance.withdrawals.is_empty() {
                (instance.withdrawals, instance.ended_withdrawals) = (Vec::new(), 0);
                turn.step_changed(turn.outcome());
            }
        });
    }

    /// Returns true if an instance has not ended, and none of its steps needs an operator. A pause
    /// or a full queue ends by itself.
    pub fn is_running(&self, id: &str) -> bool {
        let may_end = |task: &Task| {
            task.progress != Progress::Failed
                && matches!(task.trouble, None | Some(Trouble::Paused | Trouble::Stopped))
        };
        let instance = self.instances.get(id).filter(|it| it.status == Status::Running);
        instance.is_some_and(|it| it.tasks().all(|(_, task)| may_end(task)))
    }

    /// Answers a question about an instance that a step of another workflow has started.
    pub fn answer_parent(&self, id: &str) -> Option<Trouble> {
        let Some(instance) = self.instances.get(id) else {
            return self.packed.get(id).is_none_or(|it| it.has_answered()).then_some(Trouble::Gone);
        };
        match instance.status {
            Status::Running if self.stuck.contains(id) => Some(Trouble::ChildStuck),
            _ => instance.has_answered().then_some(Trouble::Gone),
        }
    }
}

impl Turn<'_> {
    /// Adds the question about an attempt of a task, with its message.
    fn ask(
        &self,
        (id, flow): (&Rc<str>, &str),
        (place, attempt, message): ((usize, usize), u32, Option<Stored>),
        withdraws: bool,
        questions: &mut Questions,
    ) {
        let Some(step) = self.definition.steps.get(place.0) else { return };
        let Some(queue) = step.work.queue() else { return };
        let of = (self.definition, &*self.instance);
        let child = step.starts_workflow().then(|| child_id(of, id, flow, place, attempt));
        let fingerprint = message.map_or_else(
            || {
                let (correlation, run) = (correlation(id, step, attempt, place.1), run(of.1));
                fingerprint([flow, &correlation, &run].map(str::as_bytes))
            },
            |_| 0,
        );
        let recalls = withdraws && self.instance.is_recalled(place, attempt);
        let stops = withdraws && !recalls && (step.stops || self.instance.origin().stops);
        let question = Question {
            message,
            fingerprint,
            child,
            withdraws,
            stops,
            recalls,
            id: id.clone(),
            place,
            attempt,
        };
        match questions.get_mut(queue) {
            Some(known) => known.push(question),
            None => _ = questions.insert(queue.into(), vec![question]),
        }
    }
}

fn inquiries(questions: Questions) -> Vec<Inquiry> {
    questions.into_iter().map(|(queue, questions)| Inquiry { queue, questions }).collect()
}
