//! `--backlog`: more messages than the server's memory has room for. They are consumed
//! and replaced through all rounds, so that payloads are evicted, read again, and freed.

use std::collections::{BTreeSet, VecDeque};
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ringway_checker::chance::Chance;
use ringway_client::{
    Batch, Client, Error, NewMessage, QueueId, QueueOptions, Retry, TakeOptions, Taken,
};

use crate::storage::Storage;

/// Messages that are put or consumed between two pauses, and those of a put to one of many queues.
const BATCH: u64 = 100;
const SMALL_BATCH: u64 = 10;
/// The habits from which a seed chooses: threads that share the client, and messages of a take.
const CONSUMERS: [u64; 4] = [1, 8, 8, 64];
const TAKEN: [u64; 4] = [1, 1, 10, 100];
/// The longest delay of a message or a retry, in milliseconds.
const LATER_MS: u64 = 2_000;
/// The pause after each batch of a full backlog, which leaves the CPUs to the other clients.
const PAUSE: Duration = Duration::from_millis(100);
/// After so long without a message, the missing ones count as lost.
const PATIENCE: Duration = Duration::from_secs(60);

/// The order in which the messages of a backlog are needed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Shape {
    /// Long messages, keys and delays in one queue.
    Mixed,
    /// One queue without any feature.
    Plain,
    /// 100 queues in turn.
    Queues,
    /// Tenants that put one after the other.
    Bursts,
    /// A few large tenants among many small ones.
    Tenants,
    /// A few frequent keys among many rare ones.
    Keys,
    /// Each message has another delay.
    Delays,
    /// A third of the deliveries fail.
    Retries,
}

impl Shape {
    fn mean_bytes(self) -> u64 {
        if self == Self::Mixed { 9 << 10 } else { 1_000 }
    }

    /// Returns the payload of a message, which begins with its number.
    fn payload(self, number: u64) -> Vec<u8> {
        let bytes = match self {
            Self::Mixed if number.is_multiple_of(BATCH) => 100 << 10,
            Self::Mixed => (7 << 10) + number % 2_048,
            _ => 500 + number * 389 % 1_000,
        };
        (0..bytes / 8).flat_map(|word| (number ^ word << 40).to_le_bytes()).collect()
    }
}

/// The thread that works on the backlog.
pub struct Backlog {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<Keeper>,
}

struct Keeper {
    client: Client,
    shape: Shape,
    chance: Chance,
    consumers: u64,
    taken: u64,
    /// The next request goes to the first one.
    queues: VecDeque<QueueId>,
    /// The number of messages that it keeps, and that of the next one.
    messages: u64,
    next: u64,
    /// The messages whose puts were confirmed, and that have not been delivered.
    owed: BTreeSet<u64>,
    compared: u64,
    drained: Drained,
    changed: Option<u64>,
}

/// What all consumers have got.
#[derive(Clone, Copy, Default)]
pub struct Drained {
    pub bytes: u64,
    /// The takes of one consumer. Each waits for the one before it, so they cannot share a sync.
    pub turns: u64,
}

/// What one consumer has got.
#[derive(Default)]
struct Consumed {
    /// The takes that have brought messages.
    deliveries: u64,
    /// The messages that it has tried to acknowledge.
    numbers: Vec<u64>,
    bytes: u64,
    changed: Option<u64>,
}

impl Backlog {
    /// Declares the queues and keeps them filled, if the run has a backlog.
    pub fn start(client: Client, seed: u64, storage: Storage) -> Result<Option<Self>, String> {
        let Storage { backlog_mib: mib @ 1.., shape, disk_mib, .. } = storage else {
            return Ok(None);
        };
        let memory = storage.flag().unwrap_or_default();
        println!("a backlog of {mib} MiB with the shape {shape:?}, for {disk_mib} MiB {memory}");
        let mut chance = Chance::new(seed);
        let (consumers, taken) = (chance.pick(&CONSUMERS), chance.pick(&TAKEN));
        println!("{consumers} consumers on one client take {taken} of its messages at a time");
        let (bytes_max, messages_max, deliveries_max) = (1 << 40, 1 << 31, 0);
        let options =
            QueueOptions { bytes_max, messages_max, deliveries_max, ..QueueOptions::default() };
        let declare = |it| client.declare(&format!("chaos/{seed}/backlog/{it}"), Some(options));
        let queues = (0..if shape == Shape::Queues { 100 } else { 1 }).map(declare);
        let queues = queues.collect::<Result<_, _>>();
        let mut keeper = Keeper {
            queues: queues.map_err(|error| format!("the backlog is not declared: {error}"))?,
            client,
            shape,
            chance,
            consumers,
            taken,
            messages: (mib << 20) / shape.mean_bytes(),
            next: 0,
            owed: BTreeSet::new(),
            compared: 0,
            drained: Drained::default(),
            changed: None,
        };
        let is_over = Arc::new(AtomicBool::new(false));
        let seen = is_over.clone();
        let thread = thread::spawn(move || {
            keeper.keep(&seen);
            keeper
        });
        Ok(Some(Self { is_over, thread }))
    }

    /// Consumes the rest. An error says what was lost or changed.
    pub fn end(self) -> Result<Drained, String> {
        self.is_over.store(true, Relaxed);
        let mut keeper = self.thread.join().expect("it does not panic");
        keeper.drained = Drained::default();
        keeper.drain()?;
        println!("{} messages of the backlog were delivered unchanged", keeper.compared);
        Ok(keeper.drained)
    }
}

impl Keeper {
    fn keep(&mut self, is_over: &AtomicBool) {
        while !is_over.load(Relaxed) && self.changed.is_none() {
            let is_full = self.owed.len() as u64 >= self.messages;
            // Any request may fail during a fault.
            let has_failed = !is_full && self.put().is_err();
            if is_full || has_failed {
                _ = self.consume();
                thread::sleep(PAUSE);
            }
        }
    }

    fn drain(&mut self) -> Result<(), String> {
        let mut delivered_at = Instant::now();
        while let Some(oldest) = self.owed.first().copied().filter(|_| self.changed.is_none()) {
            let (before, outcome) = (self.owed.len(), self.consume());
            if self.owed.len() < before {
                delivered_at = Instant::now();
            } else if delivered_at.elapsed() > PATIENCE {
                return Err(format!(
                    "{before} of the backlog are lost, first {oldest}: {outcome:?}"
                ));
            }
        }
        if let Some(number) = self.changed {
            return Err(format!("message {number} of the backlog has changed"));
        }
        // Puts without a reply, and failed acknowledgements, may have left messages.
        let deleted = self.queues.iter().try_for_each(|it| self.client.delete(*it).map(drop));
        deleted.map_err(|error| format!("the backlog is not deleted: {error}"))
    }

    fn next_queue(&mut self) -> QueueId {
        self.queues.rotate_left(1);
        self.queues[0]
    }

    fn put(&mut self) -> Result<(), Error> {
        let (queue, mut first, mut batch) = (self.next_queue(), self.next, Batch::default());
        self.next += if self.shape == Shape::Queues { SMALL_BATCH } else { BATCH };
        if self.shape == Shape::Mixed {
            let long = self.shape.payload(first);
            self.client.put_from(queue, &NewMessage::new(""), long.len() as u64, &long[..])?;
            self.owed.insert(first);
            first += 1;
        }
        for number in first..self.next {
            let message = NewMessage::new(self.shape.payload(number));
            let later = Duration::from_millis(self.chance.between(1, LATER_MS));
            let skewed = self.chance.magnitude(10_000).to_string();
            batch.add(&match (self.shape, number % 10) {
                (Shape::Mixed, 0) | (Shape::Keys, _) => message.key(skewed),
                (Shape::Mixed, 1) | (Shape::Delays, _) => message.delay(later),
                (Shape::Bursts, _) => message.tenant((200 * number / self.messages).to_string()),
                (Shape::Tenants, _) => message.tenant(skewed),
                _ => message,
            })?;
        }
        self.client.put_batch(queue, &batch)?;
        self.owed.extend(first..self.next);
        Ok(())
    }

    /// Lets all consumers take about a batch together.
    fn consume(&mut self) -> Result<(), Error> {
        let takes = BATCH.div_ceil(self.consumers * self.taken);
        let queues = Vec::from_iter((0..takes).map(|_| self.next_queue()));
        let chances = Vec::from_iter((0..self.consumers).map(|_| self.chance.fork()));
        let work = |mut chance| {
            let mut got = Consumed::default();
            (queues.iter().try_for_each(|queue| self.take(*queue, &mut chance, &mut got)), got)
        };
        let all = thread::scope(|scope| {
            let threads = Vec::from_iter(chances.into_iter().map(|it| scope.spawn(|| work(it))));
            Vec::from_iter(threads.into_iter().map(|it| it.join().expect("it does not panic")))
        });
        // The messages of a frequent key go from one consumer to the next, and share no sync.
        let deliveries = all.iter().map(|(_, got)| got.deliveries).sum::<u64>();
        self.drained.turns += if self.shape == Shape::Keys { deliveries } else { takes };
        for (_, got) in &all {
            self.compared += got.numbers.iter().filter(|it| self.owed.remove(it)).count() as u64;
            self.drained.bytes += got.bytes;
            self.changed = self.changed.or(got.changed);
        }
        all.into_iter().try_for_each(|(outcome, _)| outcome)
    }

    fn take(&self, queue: QueueId, chance: &mut Chance, got: &mut Consumed) -> Result<(), Error> {
        let wait = Duration::from_millis(self.taken * self.consumers).min(PAUSE)
            / self.queues.len() as u32;
        let (messages_max, lease) = (self.taken as u32, Duration::from_secs(10));
        let options = TakeOptions { messages_max, wait, lease, ..TakeOptions::default() };
        let taken = self.client.take(queue, &options)?;
        // If a payload cannot be read, the messages come again when the lease ends.
        let Some(numbers) = self.compare(&taken, got).filter(|it| !it.is_empty()) else {
            return Ok(());
        };
        got.deliveries += 1;
        if self.shape == Shape::Retries && chance.once_in(3) {
            let later = Retry::After(Duration::from_millis(chance.between(1, LATER_MS)));
            return self
                .client
                .nack_with(&taken, &[taken.all()], later)
                .or_else(Error::allow_late)
                .map(drop);
        }
        got.numbers.extend(numbers);
        self.client.ack(&taken, &[taken.all()]).or_else(Error::allow_late).map(drop)
    }

    /// Returns the numbers of delivered messages, and notes if one has changed.
    fn compare(&self, taken: &Taken, got: &mut Consumed) -> Option<Vec<u64>> {
        let mut numbers = Vec::new();
        for message in taken.messages() {
            let mut read = Vec::new();
            self.client.read_body(taken, &message).read_to_end(&mut read).ok()?;
            let number = read.first_chunk().copied().map_or(u64::MAX, u64::from_le_bytes);
            let has_changed = number >= self.next || read != self.shape.payload(number);
            got.changed = got.changed.or(has_changed.then_some(number));
            got.bytes += read.len() as u64;
            numbers.push(number);
        }
        Some(numbers)
    }
}
