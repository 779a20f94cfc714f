//! The messages of steps on their way into queues.
//!
//! If a queue refuses a message, other instances may wait for the same queue. So only one of them
//! tries again each second. When it succeeds, more of them follow at once.

use std::rc::Rc;

use super::{Recorder, Workflow};
use crate::advance::{Now, Turn};
use crate::definition::Work;
use crate::instance::{Instance, Part};
use crate::messages::{Lists, Outgoing, TOO_LONG, message, payload, wait};
use crate::task::{Progress, Stored, Task, Withdrawal};

/// Messages that [`Workflow::take_due`] returns at most.
const MESSAGES_PER_CALL_MAX: usize = 64;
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
    pub blob: Vec<u8>,
}

/// Identifies an attempt of a task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ticket {
    /// The name of the queue.
    pub queue: Rc<str>,
    /// Whether the message goes to the caller of the instance.
    pub is_answer: bool,
    id: Rc<str>,
    place: (usize, usize),
    attempt: u32,
}

/// What the server allows and needs when messages are written.
#[derive(Clone, Copy)]
struct Terms {
    lacks_room: bool,
    sends_blobs: bool,
}

impl Workflow {
    /// Returns messages that are due. `flow` is the name of the workflow's queue.
    pub fn take_due(&mut self, flow: &str, now: Now, record: Recorder<'_>) -> Vec<Send> {
        let mut sends = std::mem::take(&mut self.rebuffs);
        let mut left = MESSAGES_PER_CALL_MAX;
        let terms = Terms { lacks_room: self.lacks_room, sends_blobs: self.sends_blobs };
        while left > 0 {
            let Some(id) = self.due.first().cloned() else { break };
            self.change(&id, now, record, |turn| {
                let tasks = turn.instance.tasks();
                let due = tasks.filter(|(_, task)| task.progress == Progress::Due).take(left);
                let due: Vec<_> = due.map(|(place, _)| place).collect();
                left -= due.len();
                let mut lists = Lists::default();
                for place in due {
                    match turn.send((&id, flow), place, terms, &mut lists) {
                        Ok(Some(send)) if !send.blob.is_empty() => {
                            // A blob takes long to write, so no further instance follows it.
                            left = 0;
                            sends.push(send);
                        }
                        Ok(send) => sends.extend(send),
                        Err(why) => turn.give_up(place, why.as_bytes()),
                    }
                }
            });
        }
        sends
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
        !self.due.is_empty() || !self.rebuffs.is_empty()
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
        (id, flow): (&Rc<str>, &str),
        place: (usize, usize),
        terms: Terms,
        lists: &mut Lists,
    ) -> Result<Option<Send>, String> {
        // An earlier task of this call may have let the instance continue.
        let state = self.instance.steps[place.0].tasks.get(place.1);
        let Some(state) = state.filter(|state| state.progress == Progress::Due) else {
            return Ok(None);
        };
        let (attempt, of) = (state.attempt, (self.definition, &*self.instance));
        if !state.has_waited
            && let Some(until) = wait(of, (place.0, attempt), self.now)?
        {
            self.instance.task(place).begin_wait(until);
            self.task_changed(place.0, place.1);
            return Ok(None);
        }
        if self.definition.steps.get(place.0).is_some_and(|step| step.work == Work::Time) {
            let result = payload(of, place, lists)?;
            self.finish(place, attempt, &result);
            return Ok(None);
        }
        let Outgoing { queue, record, blob, is_answer } =
            message(of, (id, flow), place, terms.lacks_room, lists)?;
        if !blob.is_empty() && !terms.sends_blobs {
            return Err(format!("{TOO_LONG}: upgrade all hosts, and retry it"));
        }
        self.instance.task(place).progress = Progress::Leaving;
        self.instance.leaving += 1;
        let ticket = Ticket { queue: queue.into(), is_answer, id: id.clone(), place, attempt };
        Ok(Some(Send { ticket, record, blob }))
    }
}

impl Send {
    /// An answer that belongs to no instance, and is tried once.
    pub(super) fn without_task(Outgoing { queue, record, blob, is_answer }: Outgoing) -> Self {
        let (queue, id) = (queue.into(), "".into());
        Self { ticket: Ticket { queue, is_answer, id, place: (0, 0), attempt: 0 }, record, blob }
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
