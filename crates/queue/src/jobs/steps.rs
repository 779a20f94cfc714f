//! Checks whether the messages that workflows have sent to the queues of their steps still exist,
//! and withdraws them. A redriven step runs only if its workflow needs it.
//!
//! None of this state is stored on disk. A workflow repeats a withdrawal until its message is gone.

use std::collections::{BTreeMap, BTreeSet};

use ringway_protocol::record::{CORRELATION, REPLY_TO, RUN};
use ringway_protocol::{QueueId, Record, record};
use ringway_workflows::{Stored, Trouble, fingerprint};

use crate::clock::{Now, deadline_ns};
use crate::log::dead_letter::Reason;
use crate::log::logs::priority_of;
use crate::log::notices::{Condemned, Notice};
use crate::log::piece::Piece;
use crate::log::segments::Segments;
use crate::operations::settle::returning::REFUSED_MS;
use crate::state::caller::Caller;
use crate::state::ending::Ending;
use crate::state::groups::GroupSlot;
use crate::state::leases::End;
use crate::state::queue::Queue;
use crate::store::Store;

/// The number of a queue's newest messages that are searched for a message that a workflow repeats.
const RESENT_AMONG_MAX: usize = 16_384;

impl Store {
    /// Returns the sequence of a step's message if the queue has had it since before the start. The
    /// workflow sends it again if the server ended before the workflow knew that it had arrived.
    pub fn find_resent(&mut self, id: QueueId, record: &[u8], now: Now) -> Option<u64> {
        self.earlier(id, now)?.get(&fingerprint_of(&record::first(record)?.0)?).copied()
    }

    /// Finds a step's message from before the start by its fingerprint, so that its workflow can
    /// withdraw it.
    pub fn find_earlier(&mut self, name: &str, fingerprint: u64, now: Now) -> Option<Stored> {
        let queue = self.open(name).ok()?;
        Some(Stored { queue, sequence: *self.earlier(queue, now)?.get(&fingerprint)? })
    }

    /// Returns the sequences of the steps that a queue had at the start, by their fingerprints.
    /// Returns `None` if there were none, or if workflows can no longer repeat them.
    fn earlier(&mut self, id: QueueId, now: Now) -> Option<&BTreeMap<u64, u64>> {
        if now.ns >= self.steps.resent_until_ns {
            self.steps.earlier.clear();
            return None;
        }
        let queue = self.catalog.get(id).ok()?;
        let earlier = self.steps.earlier.entry(id).or_insert_with(|| queue.steps(&self.segments));
        Some(&*earlier).filter(|earlier| !earlier.is_empty())
    }

    /// Answers the questions of a workflow about the queue with this name, and withdraws the
    /// attempts whose questions ask for that. A message that is leased to a worker stays with the
    /// worker.
    pub fn inquire(
        &mut self,
        name: &str,
        questions: &[StepQuestion<'_>],
        now: Now,
    ) -> Vec<Option<Trouble>> {
        let withdrawn = questions.iter().filter(|it| it.withdraws).filter_map(|it| it.message);
        let withdrawn: Vec<_> = withdrawn.filter(|it| !self.is_condemned(*it)).collect();
        for messages in withdrawn.chunk_by(|one, other| one.queue == other.queue) {
            // If the queue is gone, so are the messages.
            let sequences = messages.iter().map(|message| message.sequence);
            self.remove_as(messages[0].queue, sequences, Ending::Withdrawn).ok();
        }
        self.forget_withdrawn(questions);
        let held = self.held(questions.iter().filter_map(|question| question.message));
        let mut answer = |question: &StepQuestion<'_>| {
            let message = question.message.map(|message| (message.queue, message.sequence));
            if let Some(message) = message.filter(|message| held.contains(message)) {
                if question.withdraws && !self.is_condemned(question.message?) {
                    self.withdraw_leased(message.0, message.1, question.stops, now);
                }
                if question.child.is_some() && self.is_undefined(message.0) {
                    return Some(Trouble::Undefined);
                }
                return self.is_stopped(message.0).then_some(Trouble::Paused);
            }
            message.iter().for_each(|message| _ = self.steps.withdrawn.remove(message));
            match (question.child, self.open(name)) {
                (Some(id), Ok(flow)) => self.ask_child(flow, id, question, now),
                _ => Some(Trouble::Gone),
            }
        };
        questions.iter().map(&mut answer).collect()
    }

    /// Keeps withdrawn messages from being taken for those that their workflows send again.
    fn forget_withdrawn(&mut self, questions: &[StepQuestion<'_>]) {
        let withdrawn = questions.iter().filter(|it| it.withdraws).filter_map(|it| it.message);
        let withdrawn = BTreeSet::from_iter(withdrawn.map(|it| (it.queue, it.sequence)));
        for queue in BTreeSet::from_iter(withdrawn.iter().map(|it| it.0)) {
            let earlier = self.steps.earlier.get_mut(&queue).into_iter();
            earlier.for_each(|it| it.retain(|_, at| !withdrawn.contains(&(queue, *at))));
        }
    }

    /// Removes a message from the groups for which it waits, and lets it end when it returns from
    /// the others. With `stops`, the pools that have it are told to stop it.
    pub(crate) fn withdraw_leased(&mut self, queue: QueueId, sequence: u64, stops: bool, now: Now) {
        if self.catalog.at(queue.slot() as u32).groups.len() > 1 {
            self.remove_where_waiting(queue, sequence, now);
        }
        if self.catalog.at(queue.slot() as u32).message(&self.segments, sequence).is_some() {
            let is_stopping = self.steps.withdrawn.entry((queue, sequence)).or_default();
            if stops && !std::mem::replace(is_stopping, true) {
                self.announce_watched(queue);
            }
        }
    }

    /// Returns true if the default group of a queue gets no messages, because of a pause.
    pub(crate) fn is_stopped(&self, id: QueueId) -> bool {
        let is_paused = |queue: &Queue| queue.groups.default_group().is_some_and(|it| it.1.paused);
        self.catalog.get(id).is_ok_and(|queue| queue.pause.takes || is_paused(queue))
    }

    /// Returns true if a queue has neither a workflow nor consumers.
    fn is_undefined(&self, id: QueueId) -> bool {
        let mut groups = self.catalog.get(id).into_iter().flat_map(|queue| queue.groups.iter());
        !self.has_workflow(id) && groups.all(|(_, it)| it.leased == 0 && it.waits.is_deserted())
    }

    /// Returns true if a message only waits to become a dead letter.
    fn is_condemned(&self, Stored { queue, sequence }: Stored) -> bool {
        let groups = self.catalog.get(queue).into_iter().flat_map(|queue| queue.groups.iter());
        let mut delayed = groups.filter_map(|(_, group)| group.delayed.as_deref());
        delayed.any(|delayed| delayed.dead_letter_reason(sequence).is_some())
    }

    /// Returns those of the given messages that some group still needs.
    fn held(&self, messages: impl Iterator<Item = Stored>) -> BTreeSet<(QueueId, u64)> {
        let mut held: BTreeSet<_> = messages.map(|it| (it.queue, it.sequence)).collect();
        // The messages are visited in order, so the segments of a log are searched only once.
        let mut last = None;
        held.retain(|(id, sequence)| {
            let of_log = (*id, priority_of(*sequence));
            let Some(log) = self.catalog.get(*id).ok().and_then(|it| it.logs.get(of_log.1)) else {
                return false;
            };
            let known = last.filter(|(of, _)| *of == of_log).map(|(_, slot)| slot);
            let Some(slot) = log.find_from(&self.segments, known, *sequence) else { return false };
            last = Some((of_log, slot));
            let segment = &self.segments[slot];
            segment.first_sequence <= *sequence && !segment.is_gone(*sequence)
        });
        held
    }

    /// Ends messages that have left their lease, of which some were withdrawn.
    #[cold]
    pub(crate) fn end_withdrawn(&mut self, holder: GroupSlot, mut piece: Piece, end: End) {
        let id = self.catalog.at(holder.slot).id;
        while piece.count > 0 {
            let mut one = piece.split_front(1, self.segments[piece.segment].span(piece.offset, 1));
            if !self.steps.has_withdrawn(id, &one)
                || matches!(end, End::Acknowledged | End::Deleted(_))
            {
                self.end_as_asked(holder, one, end);
            } else {
                self.catalog.at_mut(holder.slot).groups.at_mut(holder.group).counters.removed += 1;
                self.callers.told.remove(&(id, holder.group, one.sequence));
                one.deliveries -= u32::from(matches!(end, End::Undelivered(_)));
                self.end(holder, &one, true, Ending::Withdrawn);
            }
            if self.catalog.at(holder.slot).message(&self.segments, one.sequence).is_none() {
                self.steps.withdrawn.remove(&(id, one.sequence));
            }
        }
    }

    /// Holds a dead letter back that has just returned to its group, if it is a step.
    pub(crate) fn hold_replayed_step(&mut self, holder: GroupSlot, sequence: u64, now: Now) {
        let queue = self.catalog.at(holder.slot);
        let Some(one) = queue.message(&self.segments, sequence) else { return };
        let caller = Caller::in_queue(&self.segments.traits_of(&one), queue.name.as_str());
        if caller.is_some_and(|it| it.is_workflow() && !it.is_restricted)
            && queue.answers(holder.group)
            && self.segments.traits_of(&one).ordered_by().is_none()
            && let Some((one, _)) = self.take_out(holder, sequence)
        {
            self.offer_steps(holder, one, now);
        }
    }

    /// Asks the workflows of such steps whether they need them. This repeats until
    /// [`Store::note_offered`] is called.
    pub(crate) fn offer_steps(&mut self, holder: GroupSlot, piece: Piece, now: Now) {
        let id = self.catalog.at(holder.slot).id;
        self.segments.slots[piece.segment].for_each_traits(piece, |one, traits| {
            let offer = Caller::of(&traits).map(|caller| caller.offer(id, one.sequence));
            let step = (id, holder.group, one.sequence);
            self.segments.notices.extend(offer.map(|posting| Notice::Replayed(posting, step)));
        });
        self.delay_dead_letter(holder, piece, Reason::Replayed, deadline_ns(now.ns, REFUSED_MS));
    }

    /// Makes a step ready that its workflow has accepted, or removes one that it has refused.
    pub fn note_offered(&mut self, step: Condemned, is_needed: bool, now: Now) {
        let Some((one, _)) = self.take_condemned(step) else { return };
        let (id, holder) = (step.0, GroupSlot { slot: step.0.slot() as u32, group: step.1 });
        if is_needed {
            self.make_ready(holder, one, now);
        } else {
            let queue = self.catalog.at_mut(holder.slot);
            let name = queue.name.as_str();
            log::info!("a dead letter of {name} does not run again: its workflow does not need it");
            queue.groups.at_mut(holder.group).counters.removed += 1;
            self.end(holder, &one, true, Ending::Withdrawn);
        }
        self.stir(id, now.ns);
        self.offer(id, holder.group);
    }

    /// Removes the dead letter of a step whose workflow has no use for it.
    pub fn remove_letter_of_step(&mut self, letter: Stored) {
        // If the queue is gone, so is the letter.
        self.remove_as(letter.queue, [letter.sequence].into_iter(), Ending::Withdrawn).ok();
    }

    /// Removes the state of the steps' messages in a queue that is deleted.
    pub(crate) fn forget_messages(&mut self, id: QueueId) {
        self.steps.earlier.remove(&id);
        self.steps.withdrawn.retain(|(queue, _), _| *queue != id);
        self.callers.told.remove_queue(id);
    }

    /// Ends messages of a group that no longer count as leased.
    #[inline]
    pub(crate) fn end_unleased(&mut self, holder: GroupSlot, piece: Piece, end: End) {
        match self.steps.has_withdrawn(self.catalog.at(holder.slot).id, &piece) {
            true => self.end_withdrawn(holder, piece, end),
            false => self.end_as_asked(holder, piece, end),
        }
    }
}

/// A workflow's question about an attempt of a step.
#[derive(Clone, Copy, Debug)]
pub struct StepQuestion<'a> {
    /// The message of the attempt, if it is known.
    pub message: Option<Stored>,
    /// The instance that the message starts, if the queue is that of a workflow.
    pub child: Option<&'a str>,
    /// Whether the attempt is withdrawn.
    pub withdraws: bool,
    /// Whether a worker that has begun it should stop.
    pub stops: bool,
    /// Whether the child may use the last room of the server, as its parent does.
    pub urges: bool,
}

impl Queue {
    /// Returns the sequences of the newest messages that are steps, by their fingerprints.
    fn steps(&self, segments: &Segments) -> BTreeMap<u64, u64> {
        let newest = self.logs.urgent_first().flat_map(|priority| {
            let slots = Vec::from_iter(self.logs.at(priority).slots(segments)).into_iter().rev();
            let newest = slots.map(|slot| &segments[slot]).flat_map(|segment| {
                (segment.first_sequence..segment.end()).rev().map(move |at| (segment, at))
            });
            newest.take(RESENT_AMONG_MAX)
        });
        let held = newest.filter(|(segment, at)| !segment.is_gone(*at));
        held.filter_map(|(segment, sequence)| {
            let record = segment.traits_of(segment.index(sequence), segment.offset_of(sequence));
            Some((fingerprint_of(&record)?, sequence))
        })
        .collect()
    }
}

/// Returns the fingerprint of a record, if it is that of a step.
fn fingerprint_of(record: &Record<'_>) -> Option<u64> {
    let run = record.header(RUN)?;
    Some(fingerprint([record.header(REPLY_TO)?, record.header(CORRELATION)?, run]))
}
