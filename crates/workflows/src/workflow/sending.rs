//! The messages of steps on their way into queues.
//!
//! If a queue refuses a message, other instances may wait for the same queue. So only one of them
//! tries again each second. When it succeeds, more of them follow at once.

use std::rc::Rc;

use super::{Recorder, Workflow};
use crate::advance::{Now, Turn};
use crate::definition::Work;
use crate::instance::{Instance, Part};
use crate::long::LongPayload;
use crate::messages::{Lists, Outgoing, message, payload, wait};
use crate::task::{Progress, Stored, Task, Withdrawal};

/// Messages that [`Workflow::take_due`] returns at most.
const MESSAGES_PER_CALL_MAX: usize = 64;
/// It also ends with the message that reaches so many bytes.
const BYTES_PER_CALL_MAX: usize = 256 << 10;
/// Bytes of the longest list of results that a step which only waits passes on as its own result.
const PASSED_BYTES_MAX: usize = 1 << 20;
/// Instances that may try again when a queue takes messages again.
const RELEASED_MAX: usize = 64;
/// Instances that are visited to find those.
const VISITED_MAX: usize = 1_024;

/// A message that the caller puts into a queue. Afterwards it calls [`Workflow::sent`] or
/// [`Workflow::refused`].
#[derive(Clone, Debug)]
pub struct Send {
    /// What the caller has to return.
    pub ticket: Ticket,
    /// The message.
    pub record: Vec<u8>,
    /// Its payload, if that is too long for the record. The caller stores it as a blob.
    pub long: Option<LongPayload>,
}

/// Identifies an attempt of a task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ticket {
    /// The name of the queue.
    pub queue: Rc<str>,
    /// Whether the message goes to the caller of the instance.
    pub is_answer: bool,
    /// Whether its queue has got an earlier message of the workflow. The caller sets this.
    pub is_later: bool,
    id: Rc<str>,
    place: (usize, usize),
    attempt: u32,
}

/// What the server allows and needs when messages are written.
#[derive(Clone, Copy)]
struct Terms {
    /// Whether steps have to wait for their turn.
    holds_back: bool,
    instance_bytes_max: u64,
}

impl Workflow {
    /// Returns messages that are due. `flow` is the name of the workflow's queue.
    pub fn take_due(&mut self, flow: &str, now: Now, record: Recorder<'_>) -> Vec<Send> {
        let mut sends = std::mem::take(&mut self.rebuffs);
        let (mut left, mut bytes) = (MESSAGES_PER_CALL_MAX, 0);
        while left > 0 && bytes < BYTES_PER_CALL_MAX {
            let (id, progress, most) = match self.due.first() {
                Some(id) => (id.clone(), Progress::Due, left),
                None => {
                    self.choose_leader();
                    let Some((id, quota)) = self.next_held() else { break };
                    (id, Progress::Held, quota.min(left as u64) as usize)
                }
            };
            let terms = Terms {
                holds_back: self.rationing.is_on && progress == Progress::Due,
                instance_bytes_max: self.rationing.room.instance_bytes_max,
            };
            self.change(&id, now, record, |turn| {
                let due = turn.instance.tasks().filter(|(_, task)| task.progress == progress);
                let due: Vec<_> = due.take(most).map(|(place, _)| place).collect();
                let mut lists = Lists::default();
                for place in due {
                    left -= 1;
                    match turn.send(&id, flow, place, terms, &mut lists) {
                        Ok(None) => {}
                        Ok(Some(send)) => {
                            bytes += send.record.len();
                            bytes += send.long.as_ref().map_or(0, |it| it.bytes_min as usize);
                            sends.push(send);
                        }
                        Err(why) => turn.give_up(place, why.as_bytes()),
                    }
                    if bytes >= BYTES_PER_CALL_MAX {
                        break;
                    }
                }
            });
        }
        self.choose_leader();
        sends
    }

    /// Returns the next bytes of a long payload, or `None` if its attempt has ended.
    pub fn next_piece(&mut self, ticket: &Ticket, long: &mut LongPayload) -> Option<Vec<u8>> {
        let instance = self.instances.get_mut(&ticket.id)?;
        ticket.find(instance)?;
        Some(long.next_piece(instance))
    }

    /// Notes that a message is in its queue, or that its caller is gone.
    pub fn sent(
        &mut self,
        ticket: &Ticket,
        stored: Option<Stored>,
        now: Now,
        record: Recorder<'_>,
    ) {
        self.change(&ticket.id, now, record, |turn| {
            turn.instance.leaving = turn.instance.leaving.saturating_sub(1);
            let (at, task) = ticket.place;
            if let Some(state) = ticket.find(turn.instance) {
                state.note_sent(stored);
                return turn.changed.push(Part::Task(at as u16, task as u16));
            }
            // The attempt has ended while its message was on its way.
            if at < turn.outcome() && stored.is_some() {
                turn.add_withdrawal(Withdrawal::new(ticket.place, ticket.attempt, stored));
            }
        });
        self.release(&ticket.queue, RELEASED_MAX, now);
    }

    /// Notes why a queue has refused a message. [`Workflow::try_again`] makes it due again.
    pub fn refused(&mut self, ticket: &Ticket, why: &str, now: Now) {
        let noted = self.change(&ticket.id, now, &mut |_| (), |turn| {
            turn.instance.leaving = turn.instance.leaving.saturating_sub(1);
            let task = ticket.find(turn.instance)?;
            (task.progress, task.text) = (Progress::Refused, why.as_bytes().into());
            Some(())
        });
        if noted.flatten().is_some() {
            self.refused.entry(ticket.queue.clone()).or_default().insert(ticket.id.clone());
        }
    }

    /// Fails a step whose message its queue cannot take, however long it waits.
    pub fn rejected(&mut self, ticket: &Ticket, why: &str, now: Now, record: Recorder<'_>) {
        self.change(&ticket.id, now, record, |turn| {
            turn.instance.leaving = turn.instance.leaving.saturating_sub(1);
            if ticket.find(turn.instance).is_some() {
                turn.give_up(ticket.place, why.as_bytes());
            }
        });
    }

    /// Makes the messages due again that are on their way, because no ticket will be returned.
    pub fn forget_tickets(&mut self, now: Now) {
        let sending = self.instances.iter().filter(|(_, instance)| instance.leaving > 0);
        for id in Vec::from_iter(sending.map(|(id, _)| id.clone())) {
            self.change(&id, now, &mut |_| (), |turn| {
                turn.instance.leaving = 0;
                let tasks = turn.instance.steps.iter_mut().flat_map(|step| &mut step.tasks);
                let leaving = tasks.filter(|task| task.progress == Progress::Leaving);
                leaving.for_each(|task| task.progress = Progress::Due);
            });
        }
    }

    /// Lets an instance try again for each queue that has refused messages.
    pub fn try_again(&mut self, now: Now) {
        let queues: Vec<Rc<str>> = self.refused.keys().cloned().collect();
        queues.iter().for_each(|queue| self.release(queue, 1, now));
    }

    /// Makes messages of up to `most` instances due again that a queue has refused. Instances that
    /// have no such messages any more do not count.
    fn release(&mut self, queue: &Rc<str>, mut most: usize, now: Now) {
        for _ in 0..VISITED_MAX {
            let Some(ids) = self.refused.get_mut(queue).filter(|_| most > 0) else { return };
            let Some(id) = ids.pop_first() else {
                self.refused.remove(queue);
                return;
            };
            let released = self.change(&id, now, &mut |_| (), |turn| {
                let tasks = turn.instance.steps.iter_mut().flat_map(|step| &mut step.tasks);
                let mut refused =
                    tasks.filter(|task| task.progress == Progress::Refused).peekable();
                let has_any = refused.peek().is_some();
                refused.for_each(|task| task.progress = Progress::Due);
                has_any
            });
            most -= usize::from(released == Some(true));
        }
    }

    /// Returns true if messages are due.
    pub fn has_due(&self) -> bool {
        !self.due.is_empty() || !self.rebuffs.is_empty() || self.next_held().is_some()
    }

    /// Returns true if messages were refused and have to be tried again.
    pub fn has_refused(&self) -> bool {
        !self.refused.is_empty()
    }
}

impl Turn<'_> {
    /// Returns the message of a task that is due, unless the task has to wait first or needs none.
    fn send(
        &mut self,
        id: &Rc<str>,
        flow: &str,
        place: (usize, usize),
        terms: Terms,
        lists: &mut Lists,
    ) -> Result<Option<Send>, String> {
        // An earlier task of this call may have let the instance continue.
        let state = self.instance.steps[place.0].tasks.get(place.1);
        let Some(state) = state.filter(|it| matches!(it.progress, Progress::Due | Progress::Held))
        else {
            return Ok(None);
        };
        let (attempt, of) = (state.attempt, (self.definition, &*self.instance));
        if !state.has_waited
            && let Some(until) = wait(of, place.0, attempt, self.now)?
        {
            self.instance.task(place).begin_wait(until);
            self.task_changed(place.0, place.1);
            return Ok(None);
        }
        if self.definition.steps.get(place.0).is_some_and(|step| step.work == Work::Time) {
            let result = payload(of, place, PASSED_BYTES_MAX, lists)?.ok_or(
                "its input is longer than 1 MiB: make it the input of the steps after it instead",
            )?;
            self.finish(place, attempt, &result);
            return Ok(None);
        }
        if place.0 < self.outcome() {
            // It was recalled before a restart.
            let is_own =
                |it: &Withdrawal| (it.place, it.attempt) == (place, attempt) && !it.is_letter;
            let is_recalled = state.progress == Progress::Due
                && self.instance.withdrawals.iter().any(|it| is_own(it) && it.message.is_some());
            if is_recalled || terms.holds_back {
                let progress = if is_recalled { Progress::Recalled } else { Progress::Held };
                self.instance.task(place).progress = progress;
                return Ok(None);
            }
            self.check_size(place.0, terms.instance_bytes_max)?;
        }
        let Outgoing { queue, record, long, is_answer } = message(of, id, flow, place, lists)?;
        self.instance.task(place).progress = Progress::Leaving;
        self.instance.leaving += 1;
        let (queue, id) = (queue.into(), id.clone());
        let ticket = Ticket { queue, is_answer, is_later: false, id, place, attempt };
        Ok(Some(Send { ticket, record, long }))
    }

    /// Fails further items of an instance that would take the room of all others, and still not
    /// end.
    fn check_size(&self, at: usize, bytes_max: u64) -> Result<(), String> {
        let bytes = || self.instance.tasks().map(|(_, it)| it.text.len() as u64).sum::<u64>();
        if self.definition.steps[at].each.is_none() || bytes() <= bytes_max {
            return Ok(());
        }
        Err(format!(
            "the results of the instance have more than {} MiB, which is all that the memory and \
             the disk of the server allow: enlarge them and retry it, or cancel it",
            bytes_max >> 20
        ))
    }
}

impl Send {
    /// An answer that belongs to no instance, and is tried once.
    pub(super) fn without_task(Outgoing { queue, record, long, is_answer }: Outgoing) -> Self {
        let (queue, id) = (queue.into(), "".into());
        let ticket = Ticket { queue, is_answer, is_later: false, id, place: (0, 0), attempt: 0 };
        Self { ticket, record, long }
    }
}

impl Ticket {
    /// Returns the task if this attempt is still on its way.
    fn find<'i>(&self, instance: &'i mut Instance) -> Option<&'i mut Task> {
        let step = instance.steps.get_mut(self.place.0)?;
        let task = step.tasks.get_mut(self.place.1)?;
        (task.attempt == self.attempt && task.progress == Progress::Leaving).then_some(task)
    }
}
