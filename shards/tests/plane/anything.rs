//! Any request in any state: each gets exactly one reply, a refusal is one that the protocol lists
//! for its kind (debug builds check that where it is written), and no body ends its connection.

use crate::peer::{Peer, Received, plane};
use crate::spread::peers;
use ringway_protocol::Tag;
use ringway_protocol::frame::REPLY;
use ringway_protocol::pattern::Pattern;
use ringway_protocol::request::{
    Binding, Browse, ChangeGroup, Credit, Download, Failed, Finish, GroupFlags, GroupOperation,
    MessageState, Move, Outcome, Producer, Publish, Put, Range, Start, Subscribe, Take, Upload,
    encode_nack, encode_remove, encode_settle, encode_transfer,
};
use ringway_protocol::{
    Attribute, BlobId, Code, FullPolicy, GroupId, HEADER_BYTES, Kind, LeaseId, QueueId,
    QueueOptions, Records, Reply, Request, SpreadOrder, SubscriptionId, record,
};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const SHARDS: usize = 3;
const QUEUES: u64 = 6;
const WORDS: [&str; 4] = ["a", "b", "a.b", "c"];

/// Random numbers, and what earlier replies have named.
struct Chooser {
    state: u64,
    queues: Vec<QueueId>,
    leases: Vec<(QueueId, LeaseId)>,
    blobs: Vec<(BlobId, u64)>,
    subscriptions: Vec<(QueueId, SubscriptionId)>,
}

impl Chooser {
    /// A number below `end`.
    fn below(&mut self, end: u64) -> u64 {
        self.state =
            self.state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        (self.state >> 33) % end
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn queue(&mut self) -> QueueId {
        let at = self.below(self.queues.len() as u64 + u64::from(self.queues.is_empty())) as usize;
        self.queues.get(at).copied().unwrap_or(QueueId::new(1, 0, 1))
    }

    fn lease(&mut self) -> (QueueId, LeaseId) {
        match self.leases.len() as u64 {
            0 => (self.queue(), LeaseId::new(1, 0, 1)),
            count => {
                let at = self.below(count) as usize;
                if self.one_in(2) { self.leases.swap_remove(at) } else { self.leases[at] }
            }
        }
    }

    fn blob(&mut self) -> (BlobId, u64) {
        let at = self.below(1 + self.blobs.len() as u64) as usize;
        self.blobs.get(at).copied().unwrap_or((BlobId::new(1, 0, 1), 5))
    }

    fn word(&mut self) -> &'static str {
        WORDS[self.below(WORDS.len() as u64) as usize]
    }

    fn options(&mut self) -> QueueOptions {
        let policies = [FullPolicy::Reject, FullPolicy::DropOldest, FullPolicy::Hold];
        QueueOptions {
            messages_max: 1 + self.below(200),
            bytes_max: (1 + self.below(3)) << 20,
            lease_ms: 1 + self.below(50) as u32,
            wait_max_ms: self.below(20) as u32,
            deliveries_max: self.below(4) as u32,
            full_policy: policies[self.below(3) as usize],
            dead_letter_expired: self.one_in(2),
            ttl_ms: self.below(2) * self.below(100),
            dedup_ms: (self.below(2) * 1_000) as u32,
            keep_ms: self.below(2) * self.below(100),
            spread: self.below(4) as u16,
            spread_order: if self.one_in(2) { SpreadOrder::PerKey } else { SpreadOrder::Relaxed },
            ..QueueOptions::default()
        }
    }

    /// Up to 12 messages with whatever attributes.
    fn records(&mut self) -> (Vec<u8>, u32) {
        let (mut bytes, count) = (Vec::new(), 1 + self.below(12) as u32);
        for _ in 0..count {
            let (key, id) = ([self.below(9) as u8], (self.below(1_000) as u16).to_le_bytes());
            let (blob, length) = self.blob();
            let (session, to) =
                ([b'a' + self.below(3) as u8], format!("any-{}", self.below(QUEUES)));
            let all = [
                Attribute::Key(&key),
                Attribute::DelayMs(self.below(20)),
                Attribute::TimeToLiveMs(1 + self.below(50)),
                Attribute::Priority(self.below(8) as u8),
                Attribute::DeduplicationId(&id),
                Attribute::Blob { id: blob, length },
                Attribute::Header { name: record::SESSION, value: &session },
                Attribute::Header { name: record::REPLY_TO, value: to.as_bytes() },
                Attribute::Header { name: record::PARTS, value: b"1" },
            ];
            let odds = [2, 6, 6, 6, 4, 30, 2, 3, 2];
            let chosen = all.into_iter().zip(odds).filter(|(_, odds)| self.one_in(*odds));
            let chosen: Vec<_> = chosen.map(|(attribute, _)| attribute).collect();
            record::write(&mut bytes, &chosen, b"anything");
        }
        (bytes, count)
    }

    fn flags(&mut self) -> GroupFlags {
        GroupFlags { paused: self.one_in(4), single_active: self.one_in(4) }
    }

    fn outcome(&mut self) -> Outcome<'static> {
        let delay_ms = [0, 5, u32::MAX][self.below(3) as usize];
        let failed = Failed { error: "no", traceback: "here", delay_ms, deliveries_max: 0 };
        let all = [
            Outcome::Done(b"yes"),
            Outcome::Failed(failed),
            Outcome::NotBegun,
            Outcome::Progress(b""),
        ];
        all[self.below(4) as usize]
    }

    /// Appends some request.
    fn request(&mut self, number: u32, out: &mut Vec<u8>) {
        let (queue, other, ids) = (self.queue(), self.queue(), Tag::new(0, number));
        let (lease_of, lease) = self.lease();
        let range = [Range { first: self.below(3) as u32, count: 1 + self.below(5) as u32 }];
        let (records, count) = self.records();
        let records = Records::parse(&records, count).expect("valid records");
        let producer = Producer { id: 1 + self.below(3), sequence: self.below(100) };
        let put = Put { queue, producer: self.one_in(6).then_some(producer), records };
        let (group, limit) = (GroupId((self.below(8) / 6) as u32), 1 + self.below(20) as u32);
        let name = format!("any-{}", self.below(QUEUES));
        let (blob, length) = self.blob();
        let subscription = self.below(1 + self.subscriptions.len() as u64) as usize;
        let subscription = self.subscriptions.get(subscription).copied();
        let (pushed, subscription) = subscription.unwrap_or((queue, SubscriptionId::new(1, 0, 1)));
        let request = match self.below(51) {
            0..=9 => Request::Put(put),
            10..=17 => Request::Take(Take {
                queue,
                messages_max: limit,
                bytes_max: 0,
                wait_ms: self.below(20) as u32,
                lease_ms: self.below(2) as u32 * limit,
                group,
                acknowledged: self.one_in(3),
            }),
            18 | 19 => return encode_settle(Kind::Ack, (lease_of, lease), &range, ids, out),
            20 => return encode_nack((lease_of, lease), &range, limit, ids, out),
            21 | 22 => return encode_transfer((lease_of, lease), &range, &put, ids, out),
            23 => Request::Extend { queue: lease_of, lease, lease_ms: limit },
            24 => Request::Stat { queue: (!self.one_in(4)).then_some(queue) },
            25 => Request::List { cursor: self.below(3) << 32, limit, prefix: "any" },
            26 => Request::Purge { queue },
            27 if self.one_in(4) => Request::Delete { queue },
            28 => {
                let (messages, bytes) = (limit, self.below(2) as u32 * 1_000_000);
                Request::Credit(Credit { queue: pushed, subscription, messages, bytes })
            }
            29 => Request::Alter { queue, options: self.options() },
            30 | 31 => {
                let (messages, bytes, batch_max, rate) = (limit, 100_000, 0, 0);
                let lease_ms = limit;
                Request::Subscribe(Subscribe {
                    queue,
                    group,
                    messages,
                    bytes,
                    batch_max,
                    lease_ms,
                    rate,
                })
            }
            32 => Request::Unsubscribe { queue: pushed, subscription },
            33 => {
                let (start, flags) = (Start::Earliest, self.flags());
                let operation = match self.below(3) {
                    0 => GroupOperation::Create { start, flags },
                    1 => GroupOperation::Alter { flags },
                    _ => GroupOperation::Delete,
                };
                Request::Group(ChangeGroup { queue, name: self.word(), operation })
            }
            34 => Request::Groups { queue },
            35 => {
                let (state, cursor) = (MessageState::Ready, self.below(2) * self.below(1 << 40));
                Request::Browse(Browse { queue, group, state, cursor, limit, bytes_max: 0 })
            }
            36 => return encode_remove(queue, &[self.below(50), self.below(50)], ids, out),
            37 => {
                let (to, redrive) = ((!self.one_in(3)).then_some(other), self.one_in(2));
                Request::Move(Move { from: queue, to, group, limit, redrive, filter: None })
            }
            38 => {
                let pattern = Pattern::new(self.word()).expect("a valid pattern");
                let binding = Binding { queue, pattern };
                if self.one_in(3) { Request::Unbind(binding) } else { Request::Bind(binding) }
            }
            39 | 40 => Request::Publish(Publish { name: self.word(), records }),
            41 => Request::Rename { queue, name: &name },
            42 => {
                let (puts, takes) = (self.one_in(4), self.one_in(4));
                Request::Pause { queue, puts, takes }
            }
            43 => {
                let blob = if self.one_in(3) { blob } else { BlobId::NONE };
                let offset = if blob == BlobId::NONE { 0 } else { length };
                Request::Upload(Upload { queue, blob, offset, total: 0, bytes: b"bytes" })
            }
            44 => Request::Download(Download { queue, blob, offset: 0, length: 9 }),
            45..=48 => {
                let range = Range { count: 1, ..range[0] };
                Request::Finish(Finish { queue: lease_of, lease, range, outcome: self.outcome() })
            }
            49 => Request::Report { queue, json: "{}" },
            _ => {
                let options = self.one_in(2).then(|| self.options());
                Request::Declare { name: &name, options }
            }
        };
        request.encode(0, number, out);
    }

    /// Remembers what a reply names.
    fn note(&mut self, queue: QueueId, received: &Received) {
        match received.reply() {
            Reply::Declared { queue, .. } if !self.queues.contains(&queue) => {
                self.queues.push(queue);
            }
            Reply::Delivery(delivery) if delivery.lease.0 != 0 => {
                self.leases.push((queue, delivery.lease));
            }
            Reply::Uploaded { blob, length } => self.blobs.push((blob, length)),
            Reply::Subscribed { subscription } => self.subscriptions.push((queue, subscription)),
            _ if received.code() == Code::NoSuchQueue => {
                self.queues.retain(|known| *known != queue);
            }
            _ => {}
        }
        if self.subscriptions.len() > 20 {
            self.subscriptions.remove(0);
        }
    }
}

/// A request that has no reply yet: its number, its kind and what its first field names.
type Asked = (u32, u8, QueueId);

/// Sends a few requests at once. Some bodies have a byte wrong.
fn ask(peer: &mut Peer, chooser: &mut Chooser) -> Vec<Asked> {
    // A wrong byte could make these wait for minutes, or the puts to their queue.
    let may_wait = [Kind::Take, Kind::Declare, Kind::Alter].map(|kind| kind as u8);
    let (mut bytes, mut asked) = (Vec::new(), Vec::new());
    for _ in 0..1 + chooser.below(8) {
        let (start, number) = (bytes.len(), peer.number());
        chooser.request(number, &mut bytes);
        let (kind, body) = (bytes[start + 4], &mut bytes[start + HEADER_BYTES..]);
        if !body.is_empty() && !may_wait.contains(&kind) && chooser.one_in(8) {
            body[chooser.below(body.len() as u64) as usize] = chooser.below(256) as u8;
        }
        let queue = body.first_chunk().map_or(0, |id| u64::from_le_bytes(*id));
        asked.push((number, kind, QueueId(queue)));
    }
    peer.say(&bytes);
    asked
}

/// `SEED=7 SECONDS=60` tries more of them, or others.
#[test]
fn any_request_gets_one_reply_of_its_kind() {
    let variable = |name: &str| std::env::var(name).ok().and_then(|text| text.parse().ok());
    let (state, seconds) = (variable("SEED").unwrap_or(1), variable("SECONDS").unwrap_or(2));
    println!("SEED={state}");
    let plane = plane(SHARDS);
    let mut peers = peers(&plane);
    let (queues, leases, blobs, subscriptions) = Default::default();
    let mut chooser = Chooser { state, queues, leases, blobs, subscriptions };
    // Which queues each connection has subscribed to, by the number of the request.
    let mut subscribed = [const { BTreeMap::new() }; SHARDS];
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(seconds) {
        for (peer, subscribed) in peers.iter_mut().zip(&mut subscribed) {
            let mut asked = ask(peer, &mut chooser);
            while !asked.is_empty() {
                let received = peer.next();
                let (kind, number) = (received.header.kind, received.header.request);
                let is_reply = |(it, of, _): &Asked| *it == number && of | REPLY == kind;
                let queue = if let Some(at) = asked.iter().position(is_reply) {
                    let (.., queue) = asked.swap_remove(at);
                    if kind == Kind::Subscribe as u8 | REPLY && received.code() == Code::Ok {
                        subscribed.insert(number, queue);
                    }
                    queue
                } else {
                    // What a subscription brings, or its end.
                    let ends = kind == Kind::Subscribe as u8 | REPLY && received.code() != Code::Ok;
                    assert!(ends || kind == Kind::Take as u8 | REPLY, "{received:?}");
                    *subscribed.get(&number).expect("only a subscription brings more")
                };
                chooser.note(queue, &received);
            }
        }
    }
}
