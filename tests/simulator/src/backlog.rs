//! A client with a backlog that no cache has room for, and what consuming it may cost.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use ringway_checker::chance::Chance;
use ringway_checker::clients::script::{Script, Turn};
use ringway_protocol::record::TENANT;
use ringway_protocol::reply::Delivery;
use ringway_protocol::request::{Failed, Finish, Outcome, Put, Range, Take, encode_settle};
use ringway_protocol::{
    Attribute, GroupId, Kind, QueueId, QueueOptions, Records, Reply, Request, record,
};

const QUEUES: [&str; 12] = [
    "old-0", "old-1", "old-2", "old-3", "old-4", "old-5", "old-6", "old-7", "old-8", "old-9",
    "old-10", "old-11",
];
const MESSAGES: u32 = 2_000;
/// Messages of a put and of a take.
const BATCH: u32 = 10;
/// The longest delay of a message or a retry, and the duration of a lease.
const LATER_MS: u32 = 200;
/// The bytes that may be read and written for each one that is delivered, and beside these.
const READ_RATIO_MAX: u64 = 10;
const WRITTEN_RATIO_MAX: u64 = 5;
const SLACK_BYTES: u64 = 1 << 20;

/// The order in which the messages are needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Shape {
    Queues,
    Bursts,
    Tenants,
    Keys,
    Delays,
    Retries,
}

/// What the script and the run know of each other.
#[derive(Debug, Default)]
pub struct Account {
    /// Whether the faults have ended. Until then, half of the messages stay.
    pub is_calm: Cell<bool>,
    /// The bytes that were delivered since then.
    delivered: Cell<u64>,
}

impl Account {
    /// Judges the bytes that were read and written since the faults have ended.
    pub fn judge(&self, [read, written]: [u64; 2]) -> Result<(), String> {
        let delivered = self.delivered.get();
        let is_cheap = read <= READ_RATIO_MAX * delivered + SLACK_BYTES
            && written <= WRITTEN_RATIO_MAX * delivered + SLACK_BYTES;
        let sentence = || format!("{read} bytes were read and {written} written for {delivered}");
        is_cheap.then_some(()).ok_or_else(sentence)
    }
}

/// The state of the script.
pub struct Backlog {
    shape: Shape,
    account: Rc<Account>,
    /// The next request goes to the last one.
    queues: Vec<QueueId>,
    /// The messages that it has tried to put, and whether the last request is a put.
    puts: u32,
    is_putting: bool,
    /// Whether the last put was refused. A take then makes room.
    is_refused: bool,
    /// The messages that are stored, and that no request has tried to end.
    waiting: BTreeSet<u32>,
}

impl Backlog {
    /// Draws the shape.
    pub fn new(chance: &mut Chance, account: Rc<Account>) -> Self {
        use Shape::{Bursts, Delays, Keys, Queues, Retries, Tenants};
        let shape = chance.pick(&[Queues, Bursts, Tenants, Keys, Delays, Retries]);
        let (queues, puts, is_putting, is_refused, waiting) = Default::default();
        Self { shape, account, queues, puts, is_putting, is_refused, waiting }
    }

    fn put(&mut self, queue: QueueId, turn: &mut Turn<'_, '_>) {
        let mut bytes = Vec::new();
        for number in self.puts..self.puts + BATCH {
            let name = match self.shape {
                Shape::Bursts => (number / 50).to_string(),
                _ => turn.chance.magnitude(500).to_string(),
            };
            let attribute = match self.shape {
                Shape::Bursts | Shape::Tenants => {
                    Some(Attribute::Header { name: TENANT, value: name.as_bytes() })
                }
                Shape::Keys => Some(Attribute::Key(name.as_bytes())),
                Shape::Delays => Some(Attribute::DelayMs(turn.chance.between(1, LATER_MS.into()))),
                Shape::Queues | Shape::Retries => None,
            };
            record::write(&mut bytes, attribute.as_slice(), &payload(number));
        }
        (self.puts, self.is_putting) = (self.puts + BATCH, true);
        turn.ask(Request::Put(Put::new(queue, Records::parse(&bytes, BATCH).expect("written"))));
    }

    fn settle(&mut self, delivery: &Delivery<'_>, turn: &mut Turn<'_, '_>) {
        let fails = self.shape == Shape::Retries && turn.chance.once_in(3);
        for record in delivery.records.iter().flat_map(Records::iter) {
            let number = record.payload.first_chunk().copied().map_or(0, u32::from_le_bytes);
            turn.expect(record.payload == payload(number), || format!("{number} has changed"));
            let bytes = if self.account.is_calm.get() { record.payload.len() } else { 0 };
            self.account.delivered.update(|sum| sum + bytes as u64);
            _ = fails || self.waiting.remove(&number);
        }
        let (queue, lease) = (self.queues[self.queues.len() - 1], delivery.lease);
        let range = Range { first: 0, count: delivery.count() };
        if range.count == 0 {
            turn.rest();
        } else if fails {
            let delay_ms = turn.chance.between(1, LATER_MS.into()) as u32;
            let outcome = Outcome::Failed(Failed { delay_ms, ..Failed::default() });
            turn.ask(Request::Finish(Finish { queue, lease, range, outcome }));
        } else {
            turn.send(|name, out| encode_settle(Kind::Ack, (queue, lease), &[range], name, out));
        }
    }
}

impl std::fmt::Debug for Backlog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} after {} puts, {} waiting", self.shape, self.puts, self.waiting.len())
    }
}

impl Script for Backlog {
    fn queues(&self) -> &'static [&'static str] {
        if self.shape == Shape::Queues { &QUEUES } else { &QUEUES[..1] }
    }

    fn is_done(&self) -> bool {
        self.puts == MESSAGES && !self.is_putting && self.waiting.is_empty()
    }

    fn ask(&mut self, turn: &mut Turn<'_, '_>) {
        // A put without a reply counts as not stored.
        self.is_putting = false;
        if let Some(name) = self.queues().get(self.queues.len()) {
            let options = Some(QueueOptions { deliveries_max: 0, ..QueueOptions::default() });
            return turn.ask(Request::Declare { name, options });
        }
        self.queues.rotate_left(1);
        let queue = self.queues[self.queues.len() - 1];
        if self.puts < MESSAGES && !std::mem::take(&mut self.is_refused) {
            self.put(queue, turn);
        } else if self.account.is_calm.get() || self.waiting.len() > self.puts as usize / 2 {
            turn.ask(Request::Take(Take {
                queue,
                messages_max: BATCH,
                bytes_max: 0,
                wait_ms: 0,
                lease_ms: LATER_MS,
                group: GroupId::DEFAULT,
                acknowledged: false,
            }));
        }
    }

    fn learn(&mut self, reply: Reply<'_>, turn: &mut Turn<'_, '_>) {
        match (std::mem::take(&mut self.is_putting), reply) {
            (true, Reply::Refused { .. }) => {
                (self.puts, self.is_refused) = (self.puts - BATCH, true);
                turn.outside.network.count("puts of the backlog refused");
                turn.rest();
            }
            (true, _) => self.waiting.extend(self.puts - BATCH..self.puts),
            (_, Reply::Declared { queue, .. }) => self.queues.push(queue),
            (_, Reply::Delivery(delivery)) => self.settle(&delivery, turn),
            _ => {}
        }
    }
}

/// Returns the payload of a message: its number, repeated for 500 to 1,500 bytes.
fn payload(number: u32) -> Vec<u8> {
    number.to_le_bytes().repeat(125 + number as usize * 97 % 250)
}
