//! The bytes that a client would send: batches of messages, and the acknowledgement of one.

use std::hash::{DefaultHasher, Hasher};
use std::hint::black_box;

use ringway_protocol::Tag;
use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::request::{Put, Range, Ranges, Take, encode_settle};
use ringway_protocol::{
    Attribute, GroupId, Kind, LeaseId, QueueId, QueueOptions, Records, Request, Split, frame,
    record,
};

use ringway_shards::limits::PRODUCER_BATCHES_MAX;
use ringway_shards::tracing::TRACE_PARENT;

use super::PAYLOAD_BYTES;

/// Keys in use.
pub const KEYS: u32 = 10_000;
/// Groups that take every message.
const GROUPS: u32 = 4;
/// How long a queue remembers what was put: longer than anything here takes on the store's clock.
const DEDUP_MS: u32 = 600_000;
/// Ids that a queue remembers, and how many there are before they come again: an id that comes
/// again is forgotten by then.
const IDS_REMEMBERED: u32 = 1 << 17;
const IDS: u32 = IDS_REMEMBERED + (IDS_REMEMBERED >> 3);

/// Messages that are drawn before they come again, and batches of them that wait in the queue.
const DRAWN: u32 = 1 << 15;
const DRAWN_BACKLOG: usize = 32;

/// A put of so many messages.
pub fn put(messages: u32) -> Vec<u8> {
    let (mut records, mut bytes) = (Vec::new(), Vec::new());
    (0..messages).for_each(|_| record::write(&mut records, &[], &[7; PAYLOAD_BYTES]));
    let records = Records::parse(&records, messages).expect("valid records");
    Request::Put(Put::new(QueueId(1), records)).encode(0, 1, &mut bytes);
    bytes
}

/// A take of so many messages, under the queue's own lease.
pub fn take(queue: QueueId, messages_max: u32) -> Take {
    let (group, acknowledged) = (GroupId::DEFAULT, false);
    Take { queue, messages_max, bytes_max: 0, wait_ms: 0, lease_ms: 0, group, acknowledged }
}

/// An acknowledgement of a whole lease of so many messages.
pub fn ack(count: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    let lease = (QueueId::new(1, 0, 0), LeaseId::new(1, 0, 0));
    encode_settle(Kind::Ack, lease, &[Range { first: 0, count }], Tag::new(0, 0), &mut bytes);
    bytes
}

/// A whole frame as a request, as a shard decodes each frame that it has received.
#[inline]
pub fn decode(bytes: &[u8]) -> Request<'_> {
    match frame::split(black_box(bytes), FRAME_BYTES_MAX) {
        Ok(Split::Frame(frame)) => Request::decode(frame).expect("a valid request"),
        other => unreachable!("a whole frame was encoded, not {other:?}"),
    }
}

/// What is asked of the queue beyond put, take and acknowledgement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    /// Nothing.
    Plain,
    /// Messages have 10,000 keys in turn.
    Keys,
    /// Messages have 50 to 150 B, and one of 10,000 keys at random.
    RandomKeys,
    /// Likewise, one of 100 tenants.
    RandomTenants,
    /// Likewise, one of 10,000 tenants, of which the n-th has 1/n of the first one's messages.
    ZipfianTenants,
    /// Likewise, one of three priorities.
    RandomPriorities,
    /// One of twenty messages is returned once, at random.
    SomeFail,
    /// Four groups take and acknowledge each message.
    Groups,
    /// A producer numbers its batches, and the queue remembers them.
    Producer,
    /// Each message has an id of its own, and the queue remembers 131,072 of them.
    Ids,
    /// One of 1,024 messages is traced.
    SomeTraced,
    /// All messages are traced.
    AllTraced,
}

/// The trace of messages that are traced.
const TRACE: &[u8] = b"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
/// Messages of which one is traced.
const TRACED_OF: u32 = 1024;

impl Work {
    /// Groups that take each message.
    pub(super) fn groups(self) -> u32 {
        if self == Self::Groups { GROUPS } else { 1 }
    }

    /// The options that the queue is declared with.
    pub(super) fn options(self) -> QueueOptions {
        let (dedup_ms, dedup_max) = match self {
            Self::Producer | Self::Ids => (DEDUP_MS, IDS_REMEMBERED),
            _ => (0, 0),
        };
        QueueOptions { dedup_ms, dedup_max, ..QueueOptions::default() }
    }

    /// Whether the shard looks for traces.
    pub(super) fn is_traced(self) -> bool {
        matches!(self, Self::SomeTraced | Self::AllTraced)
    }

    /// How many messages differ from each other.
    fn distinct(self) -> u32 {
        match self {
            Self::Plain | Self::Groups | Self::Producer | Self::AllTraced => 1,
            Self::SomeTraced => TRACED_OF,
            Self::Keys => KEYS,
            Self::SomeFail => 1,
            Self::RandomKeys
            | Self::RandomTenants
            | Self::ZipfianTenants
            | Self::RandomPriorities => DRAWN,
            Self::Ids => IDS,
        }
    }

    fn write(self, number: u32, out: &mut Vec<u8>) {
        let payload = [number as u8; PAYLOAD_BYTES];
        match self {
            Self::SomeTraced | Self::AllTraced => {
                let trace = [Attribute::Header { name: TRACE_PARENT, value: TRACE }];
                let is_traced = self == Self::AllTraced || number.is_multiple_of(TRACED_OF);
                record::write(out, if is_traced { &trace } else { &[] }, &payload);
            }
            Self::Plain | Self::Groups | Self::Producer | Self::SomeFail => {
                record::write(out, &[], &payload)
            }
            Self::RandomKeys
            | Self::RandomTenants
            | Self::ZipfianTenants
            | Self::RandomPriorities => self.draw(number, out),
            Self::Keys => {
                let key = (number % KEYS).to_le_bytes();
                record::write(out, &[Attribute::Key(&key)], &payload);
            }
            Self::Ids => {
                let id = u128::from(number).to_le_bytes();
                record::write(out, &[Attribute::DeduplicationId(&id)], &payload);
            }
        }
    }

    fn draw(self, number: u32, out: &mut Vec<u8>) {
        let share = random(number, 1 << 24) as f64 / f64::from(1 << 24);
        let name = match self {
            Self::RandomTenants => (share * 100.0) as u32,
            Self::ZipfianTenants => f64::from(KEYS).powf(share) as u32,
            _ => (share * f64::from(KEYS)) as u32,
        };
        let name = name.to_string();
        let attribute = match self {
            Self::RandomKeys => Attribute::Key(name.as_bytes()),
            Self::RandomPriorities => Attribute::Priority((share * 3.0) as u8),
            _ => Attribute::Header { name: record::TENANT, value: name.as_bytes() },
        };
        record::write(out, &[attribute], &[7; 150][..50 + random(!number, 101) as usize]);
    }
}

/// Returns a number below `count` that depends on `seed` alone.
fn random(seed: u32, count: u32) -> u32 {
    let mut hasher = DefaultHasher::new();
    hasher.write_u32(seed);
    (hasher.finish() % u64::from(count)) as u32
}

/// The bytes that a client would send.
#[derive(Debug)]
pub struct Requests {
    pub(super) work: Work,
    pub(super) count: u32,
    batches: Vec<Vec<u8>>,
    settle: Vec<u8>,
    /// A request that returns the messages of a lease that fail.
    failing: Vec<u8>,
}

impl Requests {
    /// Requests of `count` messages.
    pub fn new(count: u32, work: Work) -> Self {
        let batch = |turn: u32| {
            let mut records = Vec::new();
            (0..count).for_each(|index| work.write(turn * count + index, &mut records));
            records
        };
        let batches = (0..work.distinct().div_ceil(count)).map(batch).collect();
        let one =
            |step: u32| Range { first: (20 * step + random(step, 16)).min(count - 1), count: 1 };
        let (ranges, mut failing) = (Vec::from_iter((0..count.div_ceil(20)).map(one)), Vec::new());
        let lease = (QueueId::new(1, 0, 0), LeaseId::new(1, 0, 0));
        encode_settle(Kind::Ack, lease, &ranges, Tag::new(0, 0), &mut failing);
        Self { work, count, batches, settle: ack(count), failing }
    }

    /// Batches that have to lie in the queue for every key to be in use.
    pub fn backlog(&self) -> usize {
        match self.work {
            Work::Keys => self.batches.len(),
            work if work.distinct() == DRAWN => DRAWN_BACKLOG,
            _ => 0,
        }
    }

    /// Operations after which the queue remembers as much as it may.
    pub fn warm_up(&self) -> u64 {
        match self.work {
            Work::Plain | Work::Groups | Work::SomeTraced | Work::AllTraced | Work::SomeFail => 0,
            Work::Keys | Work::Ids => 2 * self.batches.len() as u64,
            Work::Producer => 2 * PRODUCER_BATCHES_MAX as u64,
            _ => self.batches.len() as u64,
        }
    }

    /// The batches, in the order in which they are put, again and again.
    pub(super) fn batches(&self) -> Vec<Records<'_>> {
        let parsed = |bytes| Records::parse(bytes, self.count).expect("valid records");
        self.batches.iter().map(|bytes| parsed(bytes)).collect()
    }

    /// All messages of a lease.
    pub(crate) fn ranges(&self) -> Ranges<'_> {
        ranges_of(&self.settle)
    }

    /// The messages of a lease that fail, if any do.
    pub(super) fn failing(&self) -> Option<Ranges<'_>> {
        (self.work == Work::SomeFail).then(|| ranges_of(&self.failing))
    }
}

fn ranges_of(frame: &[u8]) -> Ranges<'_> {
    match decode(frame) {
        Request::Ack(settle) => settle.ranges,
        other => unreachable!("an acknowledgement was encoded, not {other:?}"),
    }
}
