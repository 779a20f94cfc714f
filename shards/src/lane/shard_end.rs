//! The shard's side of lanes, and commands of the process to a shard.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use ringway_protocol::request::Take;
use ringway_protocol::{GroupId, QueueId, Records, Rejection};
use rtrb::{Consumer, Producer, RingBuffer};

use super::{LaneReply, LaneRequest, SHORT_RECORD_BYTES};
use crate::limits::{LANE_SLOTS, TAKE_BYTES_DEFAULT};
use crate::machine::doorbell::Doorbell;
use crate::origin::{Identity, Interface, Origin, UserId};
use crate::path::perform::Performer;
use crate::queue::Answer;
use crate::users::Table;

/// A command of the process to a shard.
#[derive(Debug)]
pub enum Command {
    /// Add a lane.
    Lane(LaneEnd),
    /// Refuse puts; serve takes and acknowledgements.
    Drain,
    /// Send the names of all queues that hold messages, with the number of messages.
    LeftOver(SyncSender<Vec<(String, u64)>>),
    /// Answer, to show that the shard's loop turns.
    Answer(SyncSender<()>),
    /// Replace the users.
    Users(Arc<Table>),
    /// Close everything and end.
    Stop,
}

/// The shard's ends of a lane's rings.
#[derive(Debug)]
pub struct LaneEnd {
    from: Consumer<LaneRequest>,
    to: Producer<LaneReply>,
    bell: Arc<Doorbell>,
    /// Replies that wait until the journal has committed a position, oldest first.
    held: VecDeque<(u64, LaneReply)>,
    left: bool,
    /// Memory for pushed messages.
    spare: Vec<Vec<u8>>,
    /// Identifies the lane among the peers of its shard.
    peer: u64,
}

/// How often a turn serves the lanes if new requests follow the replies at once. The rest of a turn
/// takes longer than a thread needs for its next request.
const ROUNDS_MAX: usize = 16;
/// Checks of all lanes together for the next request after a reply: less than half a microsecond.
const LOOKS_AFTER_REPLY: usize = 256;
/// The same after a push, which includes the time of a very short job.
const LOOKS_AFTER_PUSH: usize = 2 * LOOKS_AFTER_REPLY;

/// Set in the peer number of every lane, and of no other kind of peer.
const LANE: u64 = 1 << 62;

impl LaneEnd {
    pub(crate) fn new(
        from: Consumer<LaneRequest>,
        to: Producer<LaneReply>,
        bell: Arc<Doorbell>,
    ) -> Self {
        let held = VecDeque::with_capacity(LANE_SLOTS);
        Self { from, to, bell, held, left: false, spare: Vec::new(), peer: LANE }
    }
}

impl Drop for LaneEnd {
    fn drop(&mut self) {
        // A thread that waits for an answer has to notice that none will arrive, so the ring is
        // dropped before the doorbell rings.
        let (gone, _) = RingBuffer::new(1);
        drop(std::mem::replace(&mut self.to, gone));
        self.bell.ring();
    }
}

/// The lanes of a shard, and the ring for commands.
#[derive(Debug, Default)]
pub struct Lanes {
    lanes: Vec<LaneEnd>,
    commands: Option<Consumer<Command>>,
    /// The number of lanes that were added so far.
    made: u64,
    /// Whether messages were pushed since the last [`Lanes::serve_after_push`].
    has_pushed: bool,
}

impl Lanes {
    /// Creates the state without lanes. [`Command::Lane`] adds them.
    pub fn new(commands: Consumer<Command>) -> Self {
        Self { commands: Some(commands), ..Self::default() }
    }

    /// Returns true if a request or a command is waiting, or a reply that can be sent when all
    /// changes up to the position `committed` are committed.
    #[inline]
    pub fn have_arrivals(&self, committed: u64) -> bool {
        let has_reply = |lane: &LaneEnd| lane.held.front().is_some_and(|(at, _)| *at <= committed);
        self.lanes.iter().any(|lane| !lane.from.is_empty() || has_reply(lane))
            || self.commands.as_ref().is_some_and(|commands| !commands.is_empty())
    }

    /// Returns the next command of the process.
    #[inline]
    pub(crate) fn next_command(&mut self) -> Option<Command> {
        self.commands.as_mut().and_then(|ring| ring.pop().ok())
    }

    /// Adds a lane, and gives it a peer number.
    pub(crate) fn add(&mut self, mut end: LaneEnd) {
        self.made += 1;
        end.peer = LANE | self.made;
        self.lanes.push(end);
    }

    /// Carries out the requests of all lanes, and forgets the lanes that were dropped. Returns the
    /// number of requests.
    #[inline]
    pub(crate) fn serve(&mut self, performer: &mut Performer) -> usize {
        let mut served = 0;
        for _ in 0..ROUNDS_MAX {
            let mut has_replied = false;
            for lane in &mut self.lanes {
                served += lane.serve(performer, &mut has_replied);
            }
            if !has_replied || !self.are_asked_again(LOOKS_AFTER_REPLY) {
                break;
            }
        }
        if served > 0 {
            let shard = performer.shard as u8;
            for lane in self.lanes.extract_if(.., |lane| lane.left) {
                performer.stores.forget(shard, lane.peer, performer.now);
            }
        }
        served
    }

    /// Waits a moment for the outcome of jobs that were just pushed. Returns true if it has carried
    /// out a request.
    #[inline]
    pub(crate) fn serve_after_push(&mut self, performer: &mut Performer) -> bool {
        std::mem::take(&mut self.has_pushed)
            && self.are_asked_again(LOOKS_AFTER_PUSH)
            && self.serve(performer) > 0
    }

    /// Sends the replies that waited for a journal position up to `committed`.
    #[inline]
    pub(crate) fn answer(&mut self, committed: u64) {
        let waits = |lane: &&mut LaneEnd| !lane.held.is_empty();
        self.lanes.iter_mut().filter(waits).for_each(|lane| lane.answer(committed));
    }

    /// Waits a moment for the next request. Returns false if there is none, or if replies wait for
    /// the disk.
    #[inline]
    fn are_asked_again(&self, looks: usize) -> bool {
        let mut looks = 0..looks.div_ceil(self.lanes.len().max(1));
        self.lanes.iter().all(|lane| lane.held.is_empty())
            && looks.any(|_| self.lanes.iter().any(|lane| !lane.from.is_empty()))
    }

    /// Passes pushed messages to their lane, or returns them if the lane was dropped.
    pub fn push(&mut self, performer: &mut Performer, answer: &Answer) {
        let Some(lane) = self.lanes.iter_mut().find(|lane| lane.peer == answer.origin.peer) else {
            return performer.give_back_answer(answer);
        };
        let mut buffer = lane.spare.pop().unwrap_or_default();
        let reply = match answer.outcome.map(|()| performer.take_pushed(&mut buffer)) {
            Ok((lease, 1)) if buffer.len() <= SHORT_RECORD_BYTES => {
                let mut record = [0; SHORT_RECORD_BYTES];
                record[..buffer.len()].copy_from_slice(&buffer);
                lane.keep(buffer);
                LaneReply::PushedShort { lease, record }
            }
            Ok((lease, count)) => LaneReply::Pushed { lease, count, buffer },
            Err(why) => refuse(performer, why, buffer),
        };
        lane.held.push_back((performer.stores.journal().appended(), reply));
        lane.answer(performer.stores.journal().committed());
        self.has_pushed = true;
    }
}

impl LaneEnd {
    /// Carries out the lane's requests, and sends the replies whose changes are committed. Returns
    /// the number of requests.
    #[inline]
    fn serve(&mut self, performer: &mut Performer, has_replied: &mut bool) -> usize {
        let committed = performer.stores.journal().committed();
        let (mut served, mut answered) = (0, false);
        while served < LANE_SLOTS
            && let Ok(request) = self.from.peek()
        {
            let queue = request.queue();
            if let (LaneRequest::Dequeue { .. }, Some(queue)) = (request, queue)
                && performer.cache.is_some()
                && performer.stores.of(queue).is_next_cold(queue)
            {
                // The request stays in the ring until its messages are loaded.
                break;
            }
            served += 1;
            performer.needs_no_commit =
                queue.is_some_and(|queue| !performer.stores.get(queue).is_recorded(queue));
            let reply = if let LaneRequest::EnqueueShort { queue, length, record } = request {
                // The record is read where it lies, since moving it takes as long as storing it.
                let records = Records::parse(&record[..usize::from(*length)], 1);
                let stored = records.and_then(|it| performer.enqueue(UserId::PROCESS, *queue, it));
                drop(self.from.pop());
                enqueued(performer, stored, Vec::new())
            } else {
                match self.from.pop().expect("it was seen a moment ago") {
                    LaneRequest::Settle { buffer } => {
                        performer.settle_frames(&buffer);
                        self.keep(buffer);
                        continue;
                    }
                    LaneRequest::Acknowledge { queue, lease } => {
                        performer.acknowledge_one(queue, lease);
                        continue;
                    }
                    LaneRequest::Leave => {
                        self.left = true;
                        continue;
                    }
                    request => perform(performer, self.peer, request),
                }
            };
            let earlier = self.held.back().map_or(0, |(position, _)| *position);
            let position = performer.take_position().unwrap_or(earlier);
            if self.held.is_empty() && position <= committed && !self.to.is_full() {
                self.to.push(reply).expect("the ring is not full");
                answered = true;
            } else {
                self.held.push_back((position, reply));
            }
        }
        performer.stats().requests.add(Interface::Lane, served as u64);
        if answered {
            *has_replied = true;
            self.bell.ring_if_parked();
        }
        self.answer(committed);
        served
    }

    fn keep(&mut self, mut buffer: Vec<u8>) {
        if self.spare.len() < LANE_SLOTS {
            buffer.clear();
            self.spare.push(buffer);
        }
    }

    /// Sends the replies whose changes are committed.
    #[inline]
    fn answer(&mut self, committed: u64) {
        let mut answered = false;
        // Pushed messages wait here if the thread is slow.
        while !self.to.is_full()
            && let Some((_, reply)) = self.held.pop_front_if(|(position, _)| *position <= committed)
        {
            self.to.push(reply).expect("the ring is not full");
            answered = true;
        }
        if answered {
            self.bell.ring_if_parked();
        }
    }
}

impl LaneRequest {
    /// Returns the queue whose messages it concerns, if it needs no more than that.
    fn queue(&self) -> Option<QueueId> {
        match self {
            Self::EnqueueShort { queue, .. }
            | Self::Enqueue { queue, .. }
            | Self::Dequeue { queue, .. } => Some(*queue),
            _ => None,
        }
    }
}

/// Carries out a request that has a reply.
fn perform(performer: &mut Performer, peer: u64, request: LaneRequest) -> LaneReply {
    match request {
        LaneRequest::Enqueue { queue, count, buffer } => {
            fetch(&buffer);
            let records = Records::parse(&buffer, count);
            let stored = records.and_then(|it| performer.enqueue(UserId::PROCESS, queue, it));
            enqueued(performer, stored, buffer)
        }
        LaneRequest::Dequeue { queue, messages_max, buffer } => {
            dequeue(performer, peer, queue, messages_max, buffer)
                .unwrap_or_else(|(why, buffer)| refuse(performer, why, buffer))
        }
        LaneRequest::Declare { name, options } => {
            let declared = performer.declare(&name, options);
            match declared {
                Ok((queue, _)) => LaneReply::Declared(queue),
                Err(why) => refuse(performer, why, Vec::new()),
            }
        }
        LaneRequest::Subscribe { queue, credit } => {
            match performer.subscribe_lane(queue, credit, origin(performer, peer)) {
                Ok(()) => LaneReply::Subscribed,
                Err(why) => refuse(performer, why, Vec::new()),
            }
        }
        LaneRequest::Unsubscribe => {
            performer.unsubscribe_lane(origin(performer, peer));
            LaneReply::Unsubscribed
        }
        LaneRequest::EnqueueShort { .. }
        | LaneRequest::Settle { .. }
        | LaneRequest::Acknowledge { .. }
        | LaneRequest::Leave => {
            unreachable!("the lane has carried it out")
        }
    }
}

fn origin(performer: &Performer, peer: u64) -> Origin {
    let shard = performer.shard as u8;
    Origin { identity: Identity::LANE, shard, peer, stream: 0, request: 0 }
}

/// Loads a buffer that another core has filled into this core's cache, many cache lines at a time.
/// Reading the records would load them one after another, since the length of each record says
/// where the next one begins.
#[inline]
fn fetch(buffer: &[u8]) {
    std::hint::black_box(buffer.iter().step_by(CACHE_LINE_BYTES).fold(0, |sum, byte| sum ^ byte));
}

const CACHE_LINE_BYTES: usize = 64;

/// Returns the reply to a put, with the buffer of the request.
#[inline]
fn enqueued(performer: &Performer, stored: Result<u64, Rejection>, buffer: Vec<u8>) -> LaneReply {
    match stored {
        Ok(first_sequence) => LaneReply::Enqueued { first_sequence, buffer },
        Err(why) => refuse(performer, why, buffer),
    }
}

fn refuse(performer: &Performer, why: Rejection, buffer: Vec<u8>) -> LaneReply {
    performer.stats().refused.add(why.code, 1);
    LaneReply::Refused { why, buffer }
}

fn dequeue(
    performer: &mut Performer,
    peer: u64,
    queue: QueueId,
    messages_max: u32,
    mut buffer: Vec<u8>,
) -> Result<LaneReply, (Rejection, Vec<u8>)> {
    let take = Take {
        queue,
        messages_max: messages_max.max(1),
        bytes_max: TAKE_BYTES_DEFAULT as u32,
        wait_ms: 0,
        lease_ms: 0,
        group: GroupId::DEFAULT,
        acknowledged: true,
    };
    match performer.dequeue(&take, origin(performer, peer)) {
        Ok(taken) => {
            taken.runs.drain(..).for_each(|run| buffer.extend_from_slice(&run.slice));
            Ok(LaneReply::Dequeued { count: taken.count, buffer })
        }
        Err(why) => Err((why, buffer)),
    }
}
