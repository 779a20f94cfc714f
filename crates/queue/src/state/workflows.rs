//! The workflows of a store, and the messages that they have sent to the queues of their steps.

use std::collections::BTreeMap;
use std::rc::Rc;

use ringway_protocol::QueueId;
use ringway_requests::words::to_json;
use ringway_workflows::{Change as Part, Question, Trouble, Workflow, tree_bytes};

use crate::clock::Now;
use crate::containers::heap::heap;
use crate::containers::pages::{ENTRIES, Table};
use crate::containers::wheel::TimerId;
use crate::log::changes::Change;
use crate::log::events::{Event, News};
use crate::log::piece::Piece;
use crate::log::records::INSTANCES;
use crate::log::segments::Segments;
use crate::state::catalog::Catalog;

/// Nanoseconds after a start during which a workflow may repeat a message that is already in its
/// queue. A paused workflow repeats it only when it is resumed.
const RESENT_NS: u64 = 3_600_000_000_000;

/// A workflow, and the events that wake it.
#[derive(Debug, Default)]
pub(crate) struct Entry {
    pub workflow: Workflow,
    /// See [`Segments::note_size`].
    pub peak_bytes: usize,
    /// The armed timer, and its time.
    pub timer: Option<(u64, TimerId)>,
    /// Whether its timer has fired.
    pub is_due: bool,
    /// Whether it is in `woken`.
    pub is_woken: bool,
    /// Whether it waits for the messages of its queue.
    pub awaits_results: bool,
    /// Whether the workflow has received the messages that its queue had at the start. Until then
    /// it sends nothing, since a step whose result waits in the queue would run again.
    pub is_resumed: bool,
    /// The timer does not fire before this time, because results wait in the workflow's queue.
    pub rests_until_ms: u64,
    /// No further dropped start is logged before this time.
    pub quiet_until_ms: u64,
    /// Answers to the workflow's questions. They take effect when the workflow has received all
    /// results that arrived before them.
    pub findings: Vec<(Question, Option<Trouble>)>,
}

/// The workflows of a store, by the slots of their queues.
#[derive(Debug, Default)]
pub(crate) struct Workflows {
    pub all: BTreeMap<u32, Box<Entry>>,
    /// The slots of the workflows that have work to do.
    pub woken: Vec<u32>,
    /// The instances that [`Store::apply`] has changed lately, with their slots.
    pub applied: Vec<(u32, String)>,
}

/// A workflow counts in the account of its queue, so lending it is a change of that queue.
impl Workflows {
    pub fn lend(&mut self, catalog: &mut Catalog, slot: u32) -> Option<&mut Box<Entry>> {
        self.all.get_mut(&slot).inspect(|_| _ = catalog.find_mut(slot))
    }

    pub fn lend_or_add(&mut self, catalog: &mut Catalog, slot: u32) -> &mut Entry {
        catalog.find_mut(slot);
        self.all.entry(slot).or_default()
    }
}

heap!(Workflows: all, woken, applied);

impl Table for Workflow {
    fn free_some(&mut self) -> bool {
        (0..ENTRIES).for_each(|_| _ = self.discard_one());
        !self.is_empty()
    }
}

/// Wraps a change of a workflow as a change of its store.
pub(crate) fn change(whole: QueueId, part: Part<'_>) -> Change<'_> {
    let queue = whole.slot() as u32;
    match part {
        Part::Shed { id, part, hash, length } => {
            Change::OutlinedPart { queue: whole, id, part, hash, length }
        }
        Part::Defined { version, text } => Change::Workflow { queue, version, text },
        Part::Part { id, part, bytes } => Change::Instance { queue, id, part, bytes },
        Part::Records { position, length } => {
            Change::OutlinedHistory { queue: whole, kind: INSTANCES, position, length }
        }
        Part::Packed { rows } => Change::InstancesPacked { queue, rows },
        Part::Forgotten { below } => Change::InstancesForgotten { queue, below },
        Part::Removed { id } => Change::InstanceGone { queue, id },
    }
}

impl Entry {
    pub(crate) fn heap_bytes(&self) -> usize {
        self.workflow.heap_bytes()
            + self.findings.capacity() * size_of::<(Question, Option<Trouble>)>()
    }

    /// Calls a function of the workflow that records its changes.
    pub(crate) fn act<R>(
        &mut self,
        queue: QueueId,
        segments: &mut Segments,
        act: impl FnOnce(&mut Workflow, &mut dyn FnMut(Part<'_>)) -> R,
    ) -> R {
        let slot = queue.slot() as u32;
        self.workflow.packs = segments.stores_history(slot);
        self.workflow.sheds = segments.cache.is_some() && segments.changes.is_stored(slot);
        let outcome =
            act(&mut self.workflow, &mut |part| segments.changes.record(|| change(queue, part)));
        for state in self.workflow.take_news() {
            let (id, reply) = (Rc::<str>::from(&*state.id), Rc::<str>::from(to_json(&state)));
            let ended = (state.state != "running").then(|| Event::InstanceEnded(id.clone()));
            for event in ended.into_iter().chain([Event::InstanceChanged(id)]) {
                segments.news.push(News {
                    topic: (slot, event),
                    reply: reply.clone(),
                    job_end: None,
                });
            }
        }
        if self.workflow.has_unpacked() && segments.changes.journal.has_history_room() {
            let store =
                &mut |at, record: &[u8]| segments.store_record(queue, INSTANCES, at, record);
            let rows = &self.workflow.pack(store);
            segments.changes.record(|| change(queue, Part::Packed { rows }));
        }
        segments.note_size(&mut self.peak_bytes, self.workflow.heap_bytes());
        outcome
    }
}

/// The state of the messages of workflow steps in a store.
#[derive(Debug, Default)]
pub(crate) struct Steps {
    /// Messages that were withdrawn or cancelled while a worker had them. They end if they return.
    /// The value tells whether their workers should stop.
    pub withdrawn: BTreeMap<(QueueId, u64), bool>,
    /// The time until which workflows may repeat their messages.
    pub resent_until_ns: u64,
    /// For each queue that has got a step since the start, the sequences of the steps that it had
    /// then, by their fingerprints.
    pub earlier: BTreeMap<QueueId, BTreeMap<u64, u64>>,
}

impl Steps {
    pub fn heap_bytes(&self) -> usize {
        let earlier = self.earlier.values().map(|it| tree_bytes::<u64, u64>(it.len()));
        tree_bytes::<(QueueId, u64), bool>(self.withdrawn.len())
            + tree_bytes::<QueueId, BTreeMap<u64, u64>>(self.earlier.len())
            + earlier.sum::<usize>()
    }

    /// Notes that the store has taken over from another one, or from its log.
    pub fn resume(&mut self, now: Now) {
        self.resent_until_ns = now.ns + RESENT_NS;
    }

    #[inline]
    pub fn has_none_withdrawn(&self) -> bool {
        self.withdrawn.is_empty()
    }

    /// Returns true if one of these messages was withdrawn.
    #[inline]
    pub fn has_withdrawn(&self, queue: QueueId, piece: &Piece) -> bool {
        !self.withdrawn.is_empty()
            && self.withdrawn.range((queue, piece.sequence)..(queue, piece.end())).next().is_some()
    }
}
