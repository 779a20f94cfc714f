//! Chooses the shard for a request to a spread queue, so that all parts get work.
//!
//! Puts go to one part after the other. Takes go to the part that has delivered last, unless
//! the one before it has more urgent messages. Subscriptions go to the parts in turn. Any shard
//! accepts these requests, so outdated knowledge only costs time.

use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::name::part_of;
use ringway_protocol::request::{PUT_PREFIX_BYTES, Producer};
use ringway_protocol::{Code, QueueId, QueueOptions, Reply, Request, SpreadOrder, Tags};

use crate::batch::Batch;
use crate::error::{Error, invalid};
use crate::link::hub::{Hub, To};
use crate::link::{Deadline, Link};

/// Bytes before the records of a put with a producer id and sequence.
pub(super) const PRODUCER_PUT_BYTES: usize = PUT_PREFIX_BYTES + 16;
/// A part gets so many messages before the next one, so that single puts can share their sends.
const TURN_MESSAGES: u32 = 64;
/// Each part has its own limits, so it gets only one of them for this many messages and bytes that
/// it may hold.
const ROOM_PER_MESSAGE: (u64, u64) = (64, 1 << 20);
/// A client asks for the parts of a queue after its first few puts. Since a queue can be spread
/// later, it asks again after many puts and some time.
const FIRST_PUTS: u32 = 8;
const FURTHER_PUTS: u32 = 256;
const FURTHER_TIME: Duration = Duration::from_secs(2);
/// A put that is confirmed waits no longer for that answer.
const ANSWER_TIME: Duration = Duration::from_millis(100);
/// If a client has used more queues, it forgets their parts.
const QUEUES_MAX: usize = 65_536;

/// What a client knows about the parts of the queues that it uses.
#[derive(Debug, Default)]
pub(crate) struct Spreading(Mutex<HashMap<QueueId, Parts>>);

#[derive(Debug, Default)]
struct Parts {
    /// Their number; 0 while it is unknown.
    count: usize,
    /// Whether the queue keeps the order of each key. Its puts then change their connection only
    /// while none is in flight.
    is_ordered: bool,
    /// Whether the queue is known to remember the numbers of producers.
    has_window: bool,
    asked: Option<Instant>,
    puts: u32,
    /// The part for puts, the producer id that leads there, and how many more messages it gets.
    putting: Option<(usize, u64)>,
    left: u32,
    turn_messages: u32,
    /// The part for takes, and the priority that it has delivered last.
    taking: usize,
    priority: u8,
    subscriptions: usize,
}

/// The destination of a put, and the numbers with which the queue detects a repeat.
#[derive(Clone, Copy, Debug)]
pub(super) struct Addressed {
    pub part: usize,
    pub producer: Option<Producer>,
    /// Whether the program has chosen the numbers.
    pub is_own: bool,
    /// Whether the client has to ask for the parts before this put, and address it again.
    pub asks_first: bool,
    /// Whether the client should ask for the parts after this put.
    pub asks: bool,
}

impl Spreading {
    fn lock(&self) -> MutexGuard<'_, HashMap<QueueId, Parts>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<T>(&self, queue: QueueId, change: impl FnOnce(&mut Parts) -> T) -> T {
        let mut queues = self.lock();
        if queues.len() > QUEUES_MAX {
            queues.clear();
        }
        change(queues.entry(queue).or_default())
    }

    /// Whether the queue is known to have several parts.
    pub(super) fn is_spread(&self, queue: QueueId) -> bool {
        self.lock().get(&queue).is_some_and(|parts| parts.count > 1)
    }

    /// The part for the next take.
    pub(super) fn taking(&self, queue: QueueId) -> usize {
        self.lock().get(&queue).map_or(0, |parts| parts.taking)
    }

    /// Notes that a take at one part has got the message with this sequence.
    pub(super) fn note_taken(&self, queue: QueueId, asked: usize, sequence: u64) {
        let (part, priority) = (usize::from((sequence >> 52) as u8), (sequence >> 60) as u8);
        if part == asked && priority == 0 {
            return;
        }
        self.change(queue, |parts| {
            // The server asks other parts now and then. If it does so twice, this one is empty.
            let stays = part != asked && priority < parts.priority;
            (parts.taking, parts.priority) = if stays { (asked, 0) } else { (part, priority) };
        });
    }
}

impl<L: Link> Hub<L> {
    /// Chooses the part for a batch, and numbers its messages unless the program has.
    pub(super) fn address(
        &self,
        queue: QueueId,
        own: Option<Producer>,
        batch: &Batch,
    ) -> Addressed {
        // These attributes choose the part of a message, unless numbers choose another one.
        let chooses_part = batch.has(Tags::DEDUPLICATION | Tags::SESSION);
        let (part, id, asks_first, asks) = self.spreading.change(queue, |parts| {
            let is_quiet = || {
                let current = To::Part(queue, parts.putting.map_or(0, |it| it.0));
                self.ready(current).is_some_and(|link| link.shared().mux().busy() == 0)
            };
            if parts.count > 1 && parts.left == 0 && (!parts.is_ordered || is_quiet()) {
                let part = parts.putting.map_or(self.first_part(), |it| it.0 + 1) % parts.count;
                let leads_there = |id: &u64| part_of(&id.to_le_bytes(), parts.count) == part;
                let mut ids = (0..).map(|step| self.producer.wrapping_add(step));
                (parts.putting, parts.left) =
                    (ids.find(leads_there).map(|id| (part, id)), parts.turn_messages);
            }
            parts.left = parts.left.saturating_sub(batch.count());
            let (part, id) = parts.putting.unwrap_or((0, self.producer));
            let part = own.map_or(part, |it| part_of(&it.id.to_le_bytes(), parts.count.max(1)));
            // A queue that keeps the order of keys refuses numbers together with them.
            let is_numbered =
                parts.count == 1 || !(chooses_part || parts.is_ordered && batch.has(Tags::KEY));
            let asks_first = parts.count == 0 && chooses_part && own.is_none();
            (part, is_numbered.then_some(id), asks_first, parts.count_put())
        });
        let fits = batch.as_bytes().len() + PRODUCER_PUT_BYTES <= FRAME_BYTES_MAX;
        let next = || self.numbers.fetch_add(batch.count().into(), Ordering::Relaxed);
        let numbers = || id.filter(|_| fits).map(|id| Producer { id, sequence: next() });
        Addressed { part, producer: own.or_else(numbers), is_own: own.is_some(), asks_first, asks }
    }

    /// Refuses numbers that the program has chosen, if the queue would ignore them.
    pub(super) async fn check_window(
        &self,
        queue: QueueId,
        own: Option<Producer>,
        deadline: Deadline,
    ) -> Result<(), Error> {
        let current = || self.directory.current(queue);
        if own.is_none() || self.spreading.change(current(), |parts| parts.has_window) {
            return Ok(());
        }
        let read = read!(Reply::Described(it) => it.options.dedup_ms > 0);
        let describe = |queue| Request::Describe { queue };
        match Box::pin(self.call_on_within(deadline, queue, describe, read)).await {
            Ok(true) => self.spreading.change(current(), |parts| parts.has_window = true),
            Ok(false) => {
                let sentence = "the queue would ignore a producer's numbers: give it `dedup_ms`";
                return Err(invalid(Code::Unsupported, sentence));
            }
            Err(error) if error.fate_unknown() => return Err(Error::Unusable(error.to_string())),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// The part for the next subscription.
    pub(super) fn subscribing(&self, queue: QueueId) -> usize {
        self.spreading.change(queue, |parts| {
            parts.subscriptions += 1;
            (self.first_part() + parts.subscriptions) % parts.count.max(1)
        })
    }

    /// Asks for the parts of a queue. Without an answer, requests go where they went before.
    pub(super) async fn learn_parts(&self, queue: QueueId) {
        self.learn_parts_within(queue, Deadline::after(ANSWER_TIME)).await;
    }

    /// Like [`Hub::learn_parts`], with another deadline.
    pub(super) async fn learn_parts_within(&self, queue: QueueId, deadline: Deadline) {
        let read = |reply: Reply<'_>| match reply {
            Reply::Described(it) => Some((it.parts, it.options)),
            _ => None,
        };
        let describe = Request::Describe { queue };
        if let Ok((count, options)) = Box::pin(self.call_within(deadline, &describe, read)).await {
            self.spreading.change(queue, |parts| {
                parts.count = usize::from(count).max(1);
                parts.is_ordered = options.spread_order == SpreadOrder::PerKey;
                parts.turn_messages = turn_messages(&options);
                parts.has_window = options.dedup_ms > 0;
            });
        }
    }

    /// Clients begin with different parts.
    fn first_part(&self) -> usize {
        (self.producer >> 40) as usize
    }
}

/// Returns how many messages a part gets before the next one.
fn turn_messages(options: &QueueOptions) -> u32 {
    let fit =
        (options.messages_max / ROOM_PER_MESSAGE.0).min(options.bytes_max / ROOM_PER_MESSAGE.1);
    fit.clamp(1, TURN_MESSAGES.into()) as u32
}

impl Parts {
    /// Counts a put. Returns true if it is time to ask for the parts.
    fn count_put(&mut self) -> bool {
        self.puts = self.puts.saturating_add(1);
        let is_time = match self.asked {
            None => self.puts >= FIRST_PUTS,
            Some(at) => self.puts >= FURTHER_PUTS && at.elapsed() >= FURTHER_TIME,
        };
        if is_time {
            (self.puts, self.asked) = (0, Some(Instant::now()));
        }
        is_time
    }
}
