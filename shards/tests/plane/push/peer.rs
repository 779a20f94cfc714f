//! A client to which things are pushed between the replies to what it asks.

pub use crate::peer::{PATIENCE, routes, subscribe};

use crate::peer::{self, Received, batch, name_on, plane, take};
use crate::waiting::reaches;
use ringway_protocol::Tag;
use ringway_protocol::request::{
    ChangeGroup, GroupFlags, GroupOperation, Put, Range, Start, Subscribe, Take, encode_settle,
};
use ringway_protocol::{
    Code, GroupId, Kind, LeaseId, QueueId, QueueOptions, Records, Reply, Request, SubscriptionId,
};
use ringway_shards::plane::Plane;
use socket2::SockRef;
use std::collections::VecDeque;
use std::io::ErrorKind;
use std::time::Duration;

/// How long nothing must come for "nothing comes".
const QUIET: Duration = Duration::from_millis(60);

/// Runs a test on planes of so many shards, with a queue of each shard.
pub fn on_planes(test: impl Fn(&Plane, usize)) {
    for shards in [1, 2, 4] {
        let plane = plane(shards);
        (0..shards).for_each(|shard| test(&plane, shard));
        plane.stop().expect("shards end");
    }
}

impl Received {
    /// The lease, the payloads, and how often the first was delivered.
    pub fn texts(&self) -> (LeaseId, Vec<String>, u32) {
        let delivered = self.delivered();
        let text = |payload: Vec<u8>| String::from_utf8_lossy(&payload).into_owned();
        let payloads = delivered.payloads.into_iter().map(text).collect();
        (delivered.lease, payloads, delivered.deliveries)
    }
}

/// One connection, to the first shard.
pub struct Peer {
    pub client: peer::Peer,
    /// What was pushed while a reply was awaited.
    pushed: VecDeque<Received>,
    shards: usize,
}

impl Peer {
    /// Connected and greeted.
    pub fn connect(plane: &Plane) -> Self {
        let client = peer::Peer::connect(routes(plane)[0]);
        Self { client, pushed: VecDeque::new(), shards: plane.stats().len() }
    }

    /// Sends a request and returns its number.
    pub fn send(&mut self, request: Request<'_>) -> u32 {
        self.client.send(request)
    }

    /// The next frame, if one comes in time.
    pub fn receive(&mut self, within: Duration) -> Option<Received> {
        self.client.socket.set_read_timeout(Some(within)).expect("a valid timeout");
        match self.client.receive() {
            Ok(received) => Some(received.expect("the plane closed the connection")),
            Err(error) if error.kind() == ErrorKind::WouldBlock => None,
            Err(error) => panic!("{error}"),
        }
    }

    /// The reply to a request, whatever is pushed meanwhile.
    pub fn reply_to(&mut self, number: u32) -> Received {
        loop {
            let received = self.receive(PATIENCE).expect("a reply in time");
            if received.header.request == number {
                return received;
            }
            self.pushed.push_back(received);
        }
    }

    /// Sends a request and reads its reply.
    pub fn ask(&mut self, request: Request<'_>) -> Received {
        let number = self.send(request);
        self.reply_to(number)
    }

    /// What is pushed next.
    pub fn pushed(&mut self) -> Received {
        let early = self.pushed.pop_front();
        early.unwrap_or_else(|| self.receive(PATIENCE).expect("something is pushed in time"))
    }

    /// So many messages that are pushed, in one delivery or several: the leases and the payloads.
    pub fn pushed_messages(&mut self, count: usize) -> (Vec<(LeaseId, u32)>, Vec<String>) {
        let (mut leases, mut payloads) = (Vec::new(), Vec::new());
        while payloads.len() < count {
            let (lease, more, _) = self.pushed().texts();
            leases.push((lease, more.len() as u32));
            payloads.extend(more);
        }
        assert_eq!(payloads.len(), count, "no more than that");
        (leases, payloads)
    }

    /// Asserts that nothing comes.
    pub fn is_quiet(&mut self) {
        let next = self.pushed.pop_front().or_else(|| self.receive(QUIET));
        assert!(next.is_none(), "{:?}", next.as_ref().map(Received::reply));
    }

    /// Declares a queue of a shard.
    pub fn declare(&mut self, shard: usize, stem: &str, options: QueueOptions) -> QueueId {
        let name = name_on(shard, self.shards, stem);
        match self.ask(Request::Declare { name: &name, options: Some(options) }).reply() {
            Reply::Declared { queue, .. } => queue,
            other => panic!("{other:?}"),
        }
    }

    /// Makes a group with a single active consumer.
    pub fn single_active(&mut self, queue: QueueId) -> GroupId {
        let flags = GroupFlags { paused: false, single_active: true };
        let operation = GroupOperation::Create { start: Start::Earliest, flags };
        let change = ChangeGroup { queue, name: "one", operation };
        match self.ask(Request::Group(change)).reply() {
            Reply::Group { group, .. } => group,
            other => panic!("{other:?}"),
        }
    }

    /// Sends a put of these messages and returns its number.
    pub fn send_put(&mut self, queue: QueueId, payloads: &[&str]) -> u32 {
        let bytes = batch(&payloads.iter().map(|payload| payload.as_bytes()).collect::<Vec<_>>());
        let records = Records::parse(&bytes, payloads.len() as u32).expect("valid records");
        self.send(Request::Put(Put::new(queue, records)))
    }

    /// Puts messages; returns the sequence of the first.
    pub fn put(&mut self, queue: QueueId, payloads: &[&str]) -> u64 {
        let number = self.send_put(queue, payloads);
        match self.reply_to(number).reply() {
            Reply::Put(receipt) => receipt.first_sequence,
            other => panic!("{other:?}"),
        }
    }

    /// Subscribes, or is told why not.
    pub fn subscribe(&mut self, subscribe: Subscribe) -> Result<(SubscriptionId, u32), Code> {
        let received = self.ask(Request::Subscribe(subscribe));
        match received.reply() {
            Reply::Subscribed { subscription } => Ok((subscription, received.header.request)),
            Reply::Refused { code, .. } => Err(code),
            other => panic!("{other:?}"),
        }
    }

    /// Ends a subscription: how many messages came back.
    pub fn unsubscribe(&mut self, queue: QueueId, subscription: SubscriptionId) -> u64 {
        match self.ask(Request::Unsubscribe { queue, subscription }).reply() {
            Reply::Unsubscribed(messages) => messages,
            other => panic!("{other:?}"),
        }
    }

    /// Acknowledges the first messages of a lease.
    pub fn ack(&mut self, queue: QueueId, lease: LeaseId, count: u32) {
        let (number, mut bytes) = (self.client.number(), Vec::new());
        let all = [Range { first: 0, count }];
        encode_settle(Kind::Ack, (queue, lease), &all, Tag::new(0, number), &mut bytes);
        self.client.say(&bytes);
        match self.reply_to(number).reply() {
            Reply::Settled(settled, _) => assert_eq!(settled.settled, count),
            other => panic!("{other:?}"),
        }
    }

    /// Takes one message, waiting for so long: its lease, its payload, its deliveries.
    pub fn take(&mut self, queue: QueueId, group: GroupId, wait_ms: u32) -> Received {
        let number = self.send_take(queue, group, wait_ms);
        self.reply_to(number)
    }

    /// Sends such a take and returns its number.
    pub fn send_take(&mut self, queue: QueueId, group: GroupId, wait_ms: u32) -> u32 {
        self.send(Request::Take(Take { wait_ms, group, ..take(queue, 1) }))
    }

    /// A figure of a queue.
    pub fn figure(&mut self, queue: QueueId, column: &str) -> u64 {
        self.ask(Request::Stat { queue: Some(queue) }).figure(column)
    }

    /// Waits until a figure of a queue has a value.
    pub fn until(&mut self, queue: QueueId, column: &str, value: u64) {
        reaches(column, PATIENCE, value, || self.figure(queue, column));
    }

    /// Ends the connection with a reset.
    pub fn reset(self) {
        let socket = SockRef::from(&self.client.socket);
        socket.set_linger(Some(Duration::ZERO)).expect("a socket option");
    }
}
