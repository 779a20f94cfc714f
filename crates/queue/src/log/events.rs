//! The events for which requests sleep, and the table of these requests.
//!
//! The reply is written when its event happens, and all requests for that event share it. So it is
//! true even if the job is forgotten, or its id is used again, before the reply is sent.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ringway_protocol::{Kind, QueueId};

use crate::containers::heap::{Heap, heap};
use crate::containers::wheel::TimerId;
use crate::log::job_ends::{JobEnd, JobEnds};

/// Something that happens in a queue.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Event {
    /// A running job is cancelled, or the limits change. This variant sorts first.
    Watched,
    JobEnded(Rc<str>),
    InstanceEnded(Rc<str>),
    InstanceChanged(Rc<str>),
    MoveEnded(Rc<str>),
    /// The end of the move that retries or deletes the dead letter of a job.
    DeadLetterHandled(Rc<str>),
}

/// A request that sleeps.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Sleep {
    /// Its queue.
    pub queue: QueueId,
    /// The kind of its frame.
    pub kind: Kind,
    /// Whether it has asked to wait. Its connection counts such requests apart from all others.
    pub is_wait: bool,
}

impl Sleep {
    pub(crate) fn until(queue: QueueId, event: &Event) -> Self {
        let kind = match event {
            Event::InstanceEnded(_) | Event::InstanceChanged(_) => Kind::Workflow,
            _ => Kind::Control,
        };
        Self { queue, kind, is_wait: !matches!(event, Event::DeadLetterHandled(_)) }
    }
}

/// An event in the queue with this slot.
pub(crate) type Topic = (u32, Event);

/// An event that has happened, and the reply to the requests that wait for it.
#[derive(Debug)]
pub(crate) struct News {
    pub topic: Topic,
    pub reply: Rc<str>,
    pub job_end: Option<Box<JobEnd>>,
}

impl Heap for News {
    fn heap_bytes(&self) -> usize {
        // The reply has all texts of the job again, and its two counters.
        let text = self.reply.len() + 2 * size_of::<usize>();
        text + self
            .job_end
            .as_ref()
            .map_or(0, |it| size_of::<JobEnd>() + it.tokens.heap_bytes() + text)
    }
}

/// The sleeping requests of a store, by their slots among all waiting requests.
///
/// Invariant: `topics` and `by_topic` have the same pairs, and no slot of `replies`.
#[derive(Debug, Default)]
pub(crate) struct Sleepers {
    topics: BTreeMap<u32, Topic>,
    by_topic: BTreeSet<(Topic, u32)>,
    /// The replies of requests that are awake, until it is their turn.
    pub replies: BTreeMap<u32, Rc<str>>,
    /// The reply of the request whose turn it is.
    pub reply: Option<Rc<str>>,
    pub job_ends: JobEnds,
    /// The armed timer for these, and its time.
    pub timer: Option<(u64, TimerId)>,
}

impl Sleepers {
    pub fn add(&mut self, slot: u32, topic: Topic) {
        self.topics.insert(slot, topic.clone());
        self.by_topic.insert((topic, slot));
    }

    pub fn remove(&mut self, slot: u32) {
        if let Some(topic) = self.topics.remove(&slot) {
            self.by_topic.remove(&(topic, slot));
        }
    }

    pub fn topic(&self, slot: u32) -> &Topic {
        &self.topics[&slot]
    }

    pub fn slots(&self) -> impl Iterator<Item = u32> {
        self.topics.keys().copied()
    }

    pub fn first_of(&self, topic: &Topic) -> Option<u32> {
        let (found, slot) = self.by_topic.range((topic.clone(), 0)..).next()?;
        (found == topic).then_some(*slot)
    }

    pub fn first_in(&self, queue: u32) -> Option<u32> {
        let (found, slot) = self.by_topic.range(((queue, Event::Watched), 0)..).next()?;
        (found.0 == queue).then_some(*slot)
    }
}

heap!(Sleepers: topics, by_topic, replies, job_ends);
