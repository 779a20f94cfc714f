//! Spread queues. A spread queue is one logical queue with parts on several shards.
//!
//! Each part is a queue like any other, and all parts have the same name. The first part is in the
//! partition that the name determines, and the other parts are in the partitions that follow. The
//! shard that runs the first part is the home shard of the queue. The id of the logical queue is
//! that of its first part, so a queue that is spread later keeps its id.
//!
//! Every shard knows the ids of all spread queues, and where their parts are. The home shard
//! carries out all requests that concern all parts, and tells the other shards about changes. Other
//! shards pass such a request on to it once all earlier puts of the connection have reached the
//! parts (`tell`). No reply contains the id of a single part.
//!
//! [`Route`](crate::path::routes::Route) says where each request is carried out.
//!
//! A put goes to the part on the shard of the connection. If there is none, the parts take turns.
//! Some messages have a fixed part, which a hash determines: messages with a key if the queue keeps
//! the order of each key, messages with a deduplication id, and numbered batches, by the id of
//! their producer. Each part has its own limits, its own deduplication window, and its own counts
//! of deliveries.

mod credit;
mod gather;
mod make;
mod pace;
mod push;
mod put;
mod take;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use ringway_protocol::name::part_of;
use ringway_protocol::request::Put;
use ringway_protocol::{Code, LeaseId, QueueId, Record, Rejection, SpreadOrder, Tags};

use crate::path::perform::Performer;
use crate::queue::NOT_SPREAD;
use crate::queue::partitions::Partitions;

pub use self::make::{spread_of, spread_over};
pub(super) use self::put::{SplitPut, check_stretches, put};
pub(super) use self::take::{SpreadTake, TAKE, take};

/// The spread queues of the plane, as one shard knows them.
#[derive(Debug)]
pub struct Spreads {
    partitions: Partitions,
    /// The spread queues by their ids. The map is ordered, since clients can choose ids whose
    /// hashes collide.
    queues: BTreeMap<QueueId, Rc<Spread>>,
    /// The id of the spread queue for each part except the first.
    wholes: BTreeMap<QueueId, QueueId>,
    /// The queues of workflows. A workflow only reads the first part, so all puts go there.
    pub of_workflows: BTreeSet<QueueId>,
    /// A counter for choosing the parts in turn.
    turn: usize,
    /// For each queue whose part on this shard is taken from, the last visit to another part.
    visits: BTreeMap<QueueId, Visit>,
    /// The index of the part that the current take asks before that of this shard.
    visited: Option<usize>,
}

/// A take *visits* another part after this many takes and this time. Otherwise the messages there
/// would wait for as long as the own part has some.
const VISIT_TAKES: u32 = 3;
const VISIT_NS: u64 = 1_000_000;

#[derive(Debug, Default)]
struct Visit {
    part: usize,
    at_ns: u64,
    takes_since: u32,
}

/// The parts of a spread queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Spread {
    /// The parts in the order of their numbers. The first part has the id of the queue.
    pub parts: Vec<QueueId>,
    /// The order that the queue keeps.
    pub order: SpreadOrder,
}

/// Where the messages of a put go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Placing {
    /// All messages go to this part.
    Whole(QueueId),
    /// The messages go to several parts. Those that may go to any part go to the one with this
    /// index.
    Split(usize),
}

impl Spreads {
    /// Creates a table without spread queues.
    pub fn new(partitions: Partitions) -> Self {
        let (queues, wholes, of_workflows, turn, visits, visited) = Default::default();
        Self { partitions, queues, wholes, of_workflows, turn, visits, visited }
    }

    /// Returns the index of the part of a queue that is on this shard, or `None` if there is none.
    pub fn on(&self, spread: &Spread, shard: usize) -> Option<usize> {
        spread.parts.iter().position(|part| self.partitions.shard_of(*part) == shard)
    }

    /// Returns true if no queue is spread.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Returns the parts of a queue, if it is spread.
    #[inline]
    pub fn get(&self, queue: QueueId) -> Option<&Rc<Spread>> {
        self.queues.get(&queue)
    }

    /// Fails if a queue is spread, and one of its parts is in a Raft group that is absent.
    pub fn check_served(&self, queue: QueueId) -> Result<(), Rejection> {
        let parts = |_| self.partitions.check_served(self.get(queue).map_or(&[], |it| &it.parts));
        self.partitions.check_whole().or_else(parts)
    }

    /// Returns all spread queues.
    pub fn all(&self) -> Vec<Rc<Spread>> {
        self.queues.values().cloned().collect()
    }

    /// Returns true if a queue is spread.
    #[inline]
    pub fn has(&self, queue: QueueId) -> bool {
        !self.is_empty() && self.queues.contains_key(&queue)
    }

    /// Adds a spread queue, or replaces its parts if there are more than before.
    pub fn insert(&mut self, spread: Spread) {
        assert!(spread.parts.len() > 1, "a spread queue has several parts");
        let queue = spread.parts[0];
        // Several operations can spread a queue at the same time, and one of them may create fewer
        // parts.
        if self.queues.get(&queue).is_some_and(|known| known.parts.len() > spread.parts.len()) {
            return;
        }
        self.wholes.extend(spread.parts[1..].iter().map(|part| (*part, queue)));
        self.queues.insert(queue, Rc::new(spread));
    }

    /// Returns the spread queue of a part. Returns `None` for the first part, which has the id of
    /// the queue.
    pub fn whole(&self, part: QueueId) -> Option<QueueId> {
        self.wholes.get(&part).copied()
    }

    /// Removes a queue that was deleted.
    pub fn remove(&mut self, queue: QueueId) {
        self.visits.remove(&queue);
        if let Some(spread) = self.queues.remove(&queue) {
            spread.parts[1..].iter().for_each(|part| {
                self.wholes.remove(part);
            });
        }
    }

    /// Returns the queue of a lease. If `queue` is spread, this is the part in the partition of the
    /// lease.
    pub fn leased(&self, queue: QueueId, lease: LeaseId) -> QueueId {
        self.queues.get(&queue).map_or(queue, |spread| {
            let mut parts = spread.parts.iter();
            *parts.find(|part| part.partition() == lease.partition()).unwrap_or(&spread.parts[0])
        })
    }

    /// Returns the parts of a queue, or only the queue itself if it is not spread.
    pub fn parts(&self, queue: QueueId) -> Vec<QueueId> {
        self.queues.get(&queue).map_or(vec![queue], |spread| spread.parts.clone())
    }

    /// Returns where the messages of a put go that has arrived on the shard `here`. Returns `None`
    /// if the queue is not spread.
    pub fn place(&mut self, put: &Put<'_>, here: usize) -> Option<Result<Placing, Rejection>> {
        let spread = self.queues.get(&put.queue)?.clone();
        if self.of_workflows.contains(&put.queue) {
            return Some(Ok(Placing::Whole(put.queue)));
        }
        let default = self.on(&spread, here).unwrap_or_else(|| self.turn() % spread.parts.len());
        Some(self.check_served(put.queue).and_then(|()| spread.place(put, default)))
    }

    /// Counts a take on the shard of the part with the index `own`, of so many parts. Returns true
    /// if it visits another part first.
    pub fn begins_visit(&mut self, queue: QueueId, own: usize, parts: usize, now_ns: u64) -> bool {
        let visit = self.visits.entry(queue).or_default();
        visit.takes_since += 1;
        self.visited =
            (visit.takes_since > VISIT_TAKES && now_ns >= visit.at_ns + VISIT_NS).then(|| {
                let step = if (visit.part + 1) % parts == own { 2 } else { 1 };
                *visit = Visit { part: (visit.part + step) % parts, at_ns: now_ns, takes_since: 0 };
                visit.part
            });
        self.visited.is_some()
    }

    /// Returns the next number of a counter, for choosing parts in turn.
    pub fn turn(&mut self) -> usize {
        self.turn = self.turn.wrapping_add(1);
        self.turn
    }
}

impl Performer {
    /// Adds a spread queue to the table, and tells its parts on this shard.
    pub(crate) fn add_spread(&mut self, spread: Spread) {
        let partitions = self.stores.partitions();
        for part in &spread.parts[1..] {
            if partitions.shard_of(*part) == self.shard {
                self.stores.of(*part).note_whole(*part, spread.parts[0]);
            }
        }
        self.spreads.insert(spread);
    }
}

impl Spread {
    fn place(&self, put: &Put<'_>, default: usize) -> Result<Placing, Rejection> {
        let tags = put.records.tags();
        if tags.meets(Tags::ID) && put.records.iter().any(|record| record.own_id().is_some()) {
            return Err(NOT_SPREAD);
        }
        let per_key = self.order == SpreadOrder::PerKey;
        if let Some(producer) = put.producer {
            if per_key && tags.meets(Tags::KEY) {
                let sentence = "a producer numbers messages of one part: put to a queue spread \
                                in order per key with deduplication ids instead";
                return Err(Rejection::new(Code::Unsupported, sentence));
            }
            // A repeated batch must go to the same part, which recognizes it.
            let part = self.of_bytes(&producer.id.to_le_bytes());
            return Ok(Placing::Whole(self.parts[part]));
        }
        let binding = Tags::SESSION | Tags::DEDUPLICATION;
        let binding = if per_key { binding | Tags::KEY } else { binding };
        if !tags.meets(binding) {
            return Ok(Placing::Whole(self.parts[default]));
        }
        let mut places = put.records.iter().map(|record| self.of(&record, default));
        let first = places.next().expect("a put has messages");
        if places.all(|place| place == first) {
            return Ok(Placing::Whole(self.parts[first]));
        }
        Ok(Placing::Split(default))
    }

    /// Returns the index of the part for a message, or `default` if any part may get it. A repeated
    /// message gets the same part.
    pub fn of(&self, record: &Record<'_>, default: usize) -> usize {
        self.by_id(record, default, || {
            record.deduplication_id().and_then(|_| record.first_deduplication_id())
        })
    }

    /// Like [`Spread::of`] for a message that is moved. It gets the part that its repeats get, so
    /// that this part can refuse those of its worker.
    pub fn of_moved(&self, record: &Record<'_>, default: usize) -> usize {
        self.by_id(record, default, || record.first_deduplication_id())
    }

    fn by_id<'a>(
        &self,
        record: &Record<'a>,
        default: usize,
        id: impl FnOnce() -> Option<&'a [u8]>,
    ) -> usize {
        let key = record.traits().key.filter(|_| self.order == SpreadOrder::PerKey);
        key.or_else(id).or_else(|| record.session()).map_or(default, |bytes| self.of_bytes(bytes))
    }

    fn of_bytes(&self, bytes: &[u8]) -> usize {
        part_of(bytes, self.parts.len())
    }
}

#[cfg(test)]
mod tests {
    use ringway_protocol::request::Producer;
    use ringway_protocol::{Attribute, Records, record};

    use super::*;

    fn part(shard: u8) -> QueueId {
        QueueId::new(1, shard, 7)
    }

    /// Parts on shards 2, 3 and 0.
    fn spreads(order: SpreadOrder) -> Spreads {
        let mut spreads = Spreads::new(Partitions::one_per_shard(4));
        spreads.insert(Spread { parts: vec![part(2), part(3), part(0)], order });
        spreads
    }

    fn place(
        spreads: &mut Spreads,
        messages: &[&[Attribute<'_>]],
        producer: Option<Producer>,
        here: usize,
    ) -> Result<Placing, Code> {
        let mut bytes = Vec::new();
        messages.iter().for_each(|attributes| record::write(&mut bytes, attributes, b"message"));
        let records = Records::parse(&bytes, messages.len() as u32).expect("valid records");
        let put = Put { queue: part(2), producer, records };
        spreads.place(&put, here).expect("it is spread").map_err(|why| why.code)
    }

    #[test]
    fn plain_messages_stay_on_their_shard_or_go_round() {
        let mut spreads = spreads(SpreadOrder::Relaxed);
        for here in [0, 2, 3] {
            let placing = place(&mut spreads, &[&[], &[]], None, here);
            assert_eq!(placing, Ok(Placing::Whole(part(here as u8))));
        }
        let mut seen = Vec::new();
        for _ in 0..3 {
            let Ok(Placing::Whole(part)) = place(&mut spreads, &[&[]], None, 1) else {
                panic!("one message goes to one part")
            };
            seen.push(part);
        }
        seen.sort();
        assert_eq!(seen, [part(0), part(2), part(3)], "each in turn");
    }

    #[test]
    fn keys_decide_where_order_is_kept_by_key_alone() {
        let (a, b) = (&[Attribute::Key(b"a")][..], &[Attribute::Key(b"c")][..]);
        let mut relaxed = spreads(SpreadOrder::Relaxed);
        assert_eq!(place(&mut relaxed, &[a, b], None, 3), Ok(Placing::Whole(part(3))));
        let mut per_key = spreads(SpreadOrder::PerKey);
        let Ok(Placing::Whole(of_a)) = place(&mut per_key, &[a, a], None, 3) else {
            panic!("one key has one part")
        };
        for here in 0..4 {
            assert_eq!(place(&mut per_key, &[a], None, here), Ok(Placing::Whole(of_a)));
        }
        assert_eq!(place(&mut per_key, &[a, b], None, 2), Ok(Placing::Split(0)));
        assert_eq!(place(&mut per_key, &[&[], &[]], None, 0), Ok(Placing::Whole(part(0))));
    }

    #[test]
    fn repeats_go_where_they_are_known() {
        let mut spreads = spreads(SpreadOrder::PerKey);
        let id = &[Attribute::DeduplicationId(b"once")][..];
        let first = place(&mut spreads, &[id], None, 0);
        assert!((0..4).all(|here| place(&mut spreads, &[id], None, here) == first));
        let producer = Some(Producer { id: 77, sequence: 0 });
        let first = place(&mut spreads, &[&[], &[]], producer, 0);
        assert!(matches!(first, Ok(Placing::Whole(_))));
        assert!((0..4).all(|here| place(&mut spreads, &[&[]], producer, here) == first));
        let keyed = &[Attribute::Key(b"a")][..];
        assert_eq!(place(&mut spreads, &[keyed], producer, 0), Err(Code::Unsupported));
    }

    #[test]
    fn a_lease_names_its_part() {
        let spreads = spreads(SpreadOrder::Relaxed);
        assert_eq!(spreads.leased(part(2), LeaseId::new(1, 0, 5)), part(0));
        assert_eq!(spreads.leased(part(2), LeaseId::new(1, 1, 5)), part(2), "no such part");
        assert_eq!(spreads.leased(part(1), LeaseId::new(1, 0, 5)), part(1), "not spread");
    }
}
