//! Messages with keys that cross the Raft groups of a cluster: each is published to two routes, and
//! transferred from queue to queue along both. The ledger is in this process, outside the cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ringway_chaos::crew::insist;
use ringway_checker::chance::Chance;
use ringway_client::{Batch, Client, Error, NewMessage, QueueId, QueueOptions, TakeOptions, Taken};

use super::hosts::Hosts;
use crate::SLACK;

const TOPIC: &str = "relay";
const ROUTES: usize = 2;
const STAGES: usize = 3;
/// There are several messages under way for each key.
const KEYS: u64 = 64;
const OWED_MAX: usize = 600;
const BATCH: u64 = 10;
const LEASE: Duration = Duration::from_secs(8);
/// The longest time for which a delivery is held: often across a failover.
const HELD_MS_MAX: usize = 3_000;
const PAUSE: Duration = Duration::from_millis(50);
/// After so long without an arrival, the missing messages count as lost.
const PATIENCE: Duration = Duration::from_secs(60);

/// The thread that publishes and transfers.
pub struct Relay {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<Result<u64, String>>,
}

struct Ledger {
    client: Client,
    chance: Chance,
    /// The stages of one route after the other.
    queues: Vec<QueueId>,
    next: u64,
    /// The confirmed messages that have not reached the end of a route, with that route.
    owed: BTreeSet<(u64, usize)>,
    arrived: u64,
    held: Vec<Held>,
}

/// A delivery that is not settled.
struct Held {
    /// The index of its queue.
    place: usize,
    taken: Taken,
    numbers: Vec<u64>,
    /// Its lease lasts at least until then.
    leased_until: Instant,
    due: Instant,
}

impl Relay {
    pub fn start(hosts: &Hosts, seed: u64) -> Result<Self, String> {
        // The client that has made a queue or a binding would make a lost one again.
        let maker = hosts.client();
        let options = QueueOptions { deliveries_max: 0, ..QueueOptions::default() };
        let make = |place: usize| {
            let queue = maker.declare(&format!("chaos/{seed}/relay/{place}"), Some(options))?;
            place.is_multiple_of(STAGES).then(|| maker.bind(queue, TOPIC)).transpose()?;
            Ok(queue)
        };
        let queues = insist(|| (0..ROUTES * STAGES).map(make).collect());
        let queues = queues.map_err(|error| format!("the relay is not declared: {error}"))?;
        let (client, chance, (owed, held)) =
            (hosts.client(), Chance::new(seed), Default::default());
        let ledger = Ledger { client, chance, queues, next: 0, owed, arrived: 0, held };
        let is_over = Arc::new(AtomicBool::new(false));
        let seen = is_over.clone();
        Ok(Self { is_over, thread: thread::spawn(move || ledger.run(&seen)) })
    }

    /// Waits for the messages under way. An error is a violation.
    pub fn end(self) -> Result<(), String> {
        self.is_over.store(true, Relaxed);
        match self.thread.join().expect("it does not panic")? {
            0 => return Err("no message has passed the relay".to_owned()),
            count => println!("{count} published messages were transferred to the end"),
        }
        Ok(())
    }
}

impl Ledger {
    fn run(mut self, is_over: &AtomicBool) -> Result<u64, String> {
        while !is_over.load(Relaxed) {
            self.publish()?;
            self.pass_on(HELD_MS_MAX)?;
        }
        let mut progress = (self.arrived, Instant::now());
        while let Some((number, route)) = self.owed.first().copied() {
            self.pass_on(1)?;
            if self.arrived > progress.0 {
                progress = (self.arrived, Instant::now());
            } else if progress.1.elapsed() > PATIENCE {
                let count = self.owed.len();
                return Err(format!("the relay has lost {count}, first {number} on route {route}"));
            }
        }
        Ok(self.arrived)
    }

    fn publish(&mut self) -> Result<(), String> {
        if self.owed.len() >= OWED_MAX {
            return Ok(());
        }
        let numbers = Vec::from_iter(self.next..self.next + BATCH);
        self.next += BATCH;
        // Any request may fail during a fault.
        let published = match self.client.publish(TOPIC, &batch_of(&numbers)) {
            Ok(published) | Err(ringway_client::Error::PublishRefused(published)) => published,
            Err(ringway_client::Error::Unheard) => Default::default(),
            Err(_) => return Ok(()),
        };
        if published.matched != ROUTES as u32 {
            return Err(format!("a binding of the relay is lost: {published:?}"));
        }
        for route in (0..ROUTES).filter(|_| published.stored == published.matched) {
            self.owed.extend(numbers.iter().map(|number| (*number, route)));
        }
        Ok(())
    }

    /// Takes from each queue, and settles the deliveries that are due.
    fn pass_on(&mut self, held_ms_max: usize) -> Result<(), String> {
        (0..self.queues.len()).try_for_each(|place| self.take(place, held_ms_max))?;
        for held in Vec::from_iter(self.held.extract_if(.., |it| it.due <= Instant::now())) {
            // After a failure, the messages come again when their lease ends.
            _ = self.settle(&held);
        }
        thread::sleep(PAUSE);
        Ok(())
    }

    fn take(&mut self, place: usize, held_ms_max: usize) -> Result<(), String> {
        let (messages_max, wait) = (BATCH as u32, Duration::ZERO);
        let options = TakeOptions { messages_max, wait, lease: LEASE, ..TakeOptions::default() };
        let leased_until = Instant::now() + LEASE - SLACK;
        let taken = self.client.take(self.queues[place], &options);
        let Some(taken) = taken.ok().filter(|taken| !taken.is_empty()) else { return Ok(()) };
        let numbers = taken.messages().map(|it| it.record.payload.try_into());
        let numbers = Vec::from_iter(numbers.map(|it| it.map_or(u64::MAX, u64::from_le_bytes)));
        let now = Instant::now();
        let others = self.held.iter().filter(|it| it.place == place && now < it.leased_until);
        let mut keys = BTreeSet::from_iter(others.flat_map(|it| &it.numbers).map(|it| it % KEYS));
        if let Some(number) = numbers.iter().find(|number| **number >= self.next) {
            return Err(format!("the relay has the message {number}, which was never published"));
        }
        if let Some(number) = numbers.iter().find(|number| !keys.insert(*number % KEYS)) {
            return Err(format!("the key of {number} is in flight twice in relay queue {place}"));
        }
        let due = now + Duration::from_millis(self.chance.magnitude(held_ms_max) as u64);
        self.held.push(Held { place, taken, numbers, leased_until, due });
        Ok(())
    }

    fn settle(&mut self, Held { place, taken, numbers, .. }: &Held) -> Result<(), Error> {
        if !(place + 1).is_multiple_of(STAGES) {
            let (next, batch) = (self.queues[place + 1], batch_of(numbers));
            return match self.client.transfer(taken, &[taken.all()], next, &batch) {
                Err(Error::TransferLate(_)) => Ok(()),
                transferred => transferred.map(drop),
            };
        }
        let new = numbers.iter().filter(|number| self.owed.remove(&(**number, place / STAGES)));
        self.arrived += new.count() as u64;
        self.client.ack(taken, &[taken.all()]).or_else(Error::allow_late).map(drop)
    }
}

fn batch_of(numbers: &[u64]) -> Batch {
    let mut batch = Batch::default();
    for number in numbers {
        let message = NewMessage::new(number.to_le_bytes().to_vec());
        batch.add(&message.key((number % KEYS).to_string())).expect("it is short");
    }
    batch
}
