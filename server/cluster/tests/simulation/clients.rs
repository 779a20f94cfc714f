//! Producers and consumers, which use every host that believes to lead, and judge the replies.
//!
//! Replies of an old leader can arrive after those of a new one. So they are ordered by the layout
//! and the clock of the leader that has carried out the request.

use std::collections::{BTreeMap, BTreeSet};

use ringway_checker::chance::Chance;
use ringway_cluster::wire::LayoutId;
use ringway_protocol::Tag;
use ringway_protocol::request::{Producer, Put, Range, Take, encode_settle};
use ringway_protocol::{
    Attribute, GroupId, Kind, LeaseId, QueueId, QueueOptions, Records, Request, Split, frame,
    record,
};
use ringway_shards::origin::Origin;
use ringway_shards::queue::{Store, Stored, Taken};
use ringway_shards::world::Now;

use crate::stores::PARTITIONS;

/// The name of the queue in each partition.
pub const QUEUE: &str = "jobs";
/// The partition and the key of a message are remainders of its number.
const KEYS: u64 = 5 * PARTITIONS as u64;
/// Longer than an election, so that leases outlive their leader.
const LEASE_MS: u64 = 2_500;
const MESSAGES_MAX: u64 = 20;

/// A layout, and milliseconds of the clock of the partition's leader in it.
type Moment = (LayoutId, u64);

#[derive(Clone, Copy, Debug)]
pub struct Delivery {
    message: u64,
    sequence: u64,
    deliveries: u32,
    lease: LeaseId,
    at: Moment,
}

pub enum Reply {
    Stored { message: u64, sequence: u64, layout: LayoutId },
    Delivered(Delivery),
    Acknowledged(Delivery),
}

#[derive(Default)]
pub struct Clients {
    pub puts_no_more: bool,
    /// Consumers leave so many messages in each partition until the puts end.
    pub backlog: u64,
    /// How many messages each partition has confirmed. The next one is repeated until it has, too.
    confirmed: [u64; PARTITIONS],
    /// The layout in which each message was confirmed.
    stored: BTreeMap<u64, LayoutId>,
    sequences: BTreeMap<u64, u64>,
    /// By key.
    deliveries: BTreeMap<u64, BTreeMap<Moment, Delivery>>,
    /// What the consumers of each partition work on.
    working: [Vec<Delivery>; PARTITIONS],
    /// Messages for which an acknowledgement was sent, and those for which it was confirmed.
    done: BTreeSet<u64>,
    acknowledged: BTreeMap<u64, Moment>,
}

pub fn message_of(record: &[u8]) -> u64 {
    let (record, _) = record::first(record).expect("a record");
    u64::from_le_bytes(record.payload.try_into().expect("a number"))
}

impl Clients {
    /// Makes a request now and then.
    pub fn request(
        &mut self,
        (partition, store): (usize, &mut Store),
        (layout, now): (LayoutId, Now),
        chance: &mut Chance,
    ) -> Option<Reply> {
        let choice = Some(chance.below(60)).filter(|choice| *choice < 8)?;
        let options = QueueOptions { dedup_ms: 3_600_000, deliveries_max: 0, ..Default::default() };
        let (queue, _) = store.declare(QUEUE, Some(options)).expect("there is room");
        match choice {
            0 | 1 if !self.puts_no_more && store.messages() < MESSAGES_MAX => {
                let number = self.confirmed[partition];
                let message = number * PARTITIONS as u64 + partition as u64;
                Some(Reply::Stored {
                    message,
                    sequence: put(store, queue, number, message, now),
                    layout,
                })
            }
            0..=4 if store.messages() < self.backlog && !self.puts_no_more => None,
            0..=4 => take(store, queue, layout, now).map(Reply::Delivered),
            _ => {
                // Some consumers fail.
                let delivery = self.working[partition].pop().filter(|_| !chance.once_in(15))?;
                self.done.insert(delivery.message);
                let is_settled = acknowledge(store, queue, delivery.lease, now);
                let is_valid = layout >= delivery.at.0 && now.ms() < delivery.at.1 + LEASE_MS;
                assert!(is_settled || !is_valid, "the lease of {delivery:?} has ended early");
                is_settled.then_some(Reply::Acknowledged(delivery))
            }
        }
    }

    pub fn receive(&mut self, reply: Reply) {
        match reply {
            Reply::Stored { message, sequence, layout } => {
                self.check_sequence(message, sequence);
                self.stored.entry(message).or_insert(layout);
                let confirmed = &mut self.confirmed[message as usize % PARTITIONS];
                *confirmed = (message / PARTITIONS as u64 + 1).max(*confirmed);
            }
            Reply::Delivered(delivery @ Delivery { message, at, .. }) => {
                self.check_sequence(message, delivery.sequence);
                self.deliveries.entry(message % KEYS).or_default().insert(at, delivery);
                self.check_around(&delivery);
                self.working[message as usize % PARTITIONS].insert(0, delivery);
            }
            Reply::Acknowledged(delivery) => {
                self.acknowledged.insert(delivery.message, delivery.at);
                self.check_around(&delivery);
            }
        }
    }

    /// A new leader must have what earlier ones have confirmed.
    pub fn check_kept(&self, partition: usize, layout: LayoutId, messages: &BTreeSet<u64>) {
        let own = self.stored.iter().filter(|(it, _)| **it as usize % PARTITIONS == partition);
        for (message, _) in own.filter(|(_, stored)| **stored < layout) {
            assert!(messages.contains(message) || self.done.contains(message), "{message} is lost");
        }
    }

    /// Forgets the messages of a partition that was given up.
    pub fn forget(&mut self, partition: usize) {
        let is_kept = |number: &u64| *number as usize % PARTITIONS != partition;
        self.stored.retain(|message, _| is_kept(message));
        self.sequences.retain(|message, _| is_kept(message));
        self.deliveries.retain(|key, _| is_kept(key));
        self.working[partition].clear();
    }

    /// Returns the number of messages.
    pub fn check_all_delivered(&self) -> u64 {
        (0..PARTITIONS).for_each(|it| self.check_kept(it, (u64::MAX, 0), &BTreeSet::new()));
        self.stored.len() as u64
    }

    fn check_sequence(&mut self, message: u64, sequence: u64) {
        let first = *self.sequences.entry(message).or_insert(sequence);
        assert_eq!(first, sequence, "{message} is stored twice");
    }

    /// Compares a delivery with its neighbours of the same key.
    fn check_around(&self, delivery: &Delivery) {
        let all = &self.deliveries[&(delivery.message % KEYS)];
        let before = all.range(..delivery.at).next_back().map(|(_, before)| (before, delivery));
        let after = all.range(delivery.at..).nth(1).map(|(_, after)| (delivery, after));
        for pair @ (first, second) in before.into_iter().chain(after) {
            assert!(first.message <= second.message, "a key is out of order: {pair:?}");
            let is_free = match first.message == second.message {
                true => second.at.1 >= first.at.1 + LEASE_MS,
                false => self.done.contains(&first.message),
            };
            assert!(is_free, "two consumers have a key at the same time: {pair:?}");
            if first.message == second.message {
                assert!(
                    first.deliveries < second.deliveries,
                    "a delivery is not counted: {pair:?}"
                );
                let acknowledged = self.acknowledged.get(&first.message);
                assert_ne!(acknowledged, Some(&first.at), "a duplicate has no cause: {pair:?}");
            }
        }
    }
}

fn put(store: &mut Store, queue: QueueId, number: u64, message: u64, now: Now) -> u64 {
    let (mut bytes, mut stored) = (Vec::new(), Stored::new());
    record::write(&mut bytes, &[Attribute::Key(&[(message % KEYS) as u8])], &message.to_le_bytes());
    let records = Records::parse(&bytes, 1).expect("a record");
    let put = Put { queue, producer: Some(Producer { id: 1, sequence: number }), records };
    store.put(&put, Origin::of_server(0, 0), now, &mut stored).expect("there is room");
    stored.first_sequence()
}

fn take(store: &mut Store, queue: QueueId, layout: LayoutId, now: Now) -> Option<Delivery> {
    let (group, lease_ms, mut taken) = (GroupId::DEFAULT, LEASE_MS as u32, Taken::new());
    let take = Take {
        queue,
        messages_max: 1,
        bytes_max: 0,
        wait_ms: 0,
        lease_ms,
        group,
        acknowledged: false,
    };
    store.take(&take, now, &mut taken).expect("the queue exists");
    let first = taken.runs.first()?;
    let (sequence, deliveries) = (first.run.first_sequence, first.run.deliveries);
    let (message, at) = (message_of(&first.slice), (layout, now.ms()));
    Some(Delivery { message, sequence, deliveries, lease: taken.lease, at })
}

fn acknowledge(store: &mut Store, queue: QueueId, lease: LeaseId, now: Now) -> bool {
    let mut bytes = Vec::new();
    encode_settle(
        Kind::Ack,
        (queue, lease),
        &[Range { first: 0, count: 1 }],
        Tag::new(0, 0),
        &mut bytes,
    );
    let Ok(Split::Frame(frame)) = frame::split(&bytes, bytes.len()) else { panic!("no frame") };
    let Ok(Request::Ack(settle)) = Request::decode(frame) else { panic!("no acknowledgement") };
    store.ack(&settle, now, &mut Vec::new()).is_ok_and(|it| it.settled == 1)
}
