//! `--backlog`: a queue that is larger than the server's memory. Its oldest messages are consumed
//! and replaced through all rounds, so that payloads are evicted, read again, and freed.

use std::collections::BTreeSet;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use ringway_client::{Batch, Client, Error, NewMessage, QueueId, QueueOptions, TakeOptions};

/// Messages of a put and of a take. The first one of each put is a long message.
const BATCH: u64 = 100;
/// The mean bytes of a message.
const MEAN_BYTES: u64 = 9 << 10;
/// The pause after each batch of a full backlog, which leaves the CPUs to the other clients.
const PAUSE: Duration = Duration::from_millis(100);
/// After so long without a message, the missing ones count as lost.
const PATIENCE: Duration = Duration::from_secs(60);

/// The thread that works on the backlog.
pub struct Backlog {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<Result<u64, String>>,
}

struct Keeper {
    client: Client,
    queue: QueueId,
    next: u64,
    /// The messages whose puts were confirmed, and that have not been delivered.
    owed: BTreeSet<u64>,
    compared: u64,
    changed: Option<u64>,
}

impl Backlog {
    /// Declares the queue, and keeps about so many bytes in it.
    pub fn start(client: Client, seed: u64, bytes: u64) -> Result<Self, String> {
        let (bytes_max, messages_max) = (1 << 40, 1 << 31);
        let options = QueueOptions { bytes_max, messages_max, ..QueueOptions::default() };
        let queue = client.declare(&format!("chaos/{seed}/backlog"), Some(options));
        let queue = queue.map_err(|error| format!("the backlog is not declared: {error}"))?;
        let (owed, is_over) = (BTreeSet::new(), Arc::new(AtomicBool::new(false)));
        let keeper = Keeper { client, queue, next: 0, owed, compared: 0, changed: None };
        let seen = is_over.clone();
        Ok(Self { is_over, thread: thread::spawn(move || keeper.run(bytes / MEAN_BYTES, &seen)) })
    }

    /// Consumes the rest. An error says what was lost or changed.
    pub fn end(self) -> Result<(), String> {
        self.is_over.store(true, Relaxed);
        let compared = self.thread.join().expect("it does not panic")?;
        println!("{compared} messages of the backlog were delivered unchanged");
        Ok(())
    }
}

impl Keeper {
    fn run(mut self, messages: u64, is_over: &AtomicBool) -> Result<u64, String> {
        while !is_over.load(Relaxed) && self.changed.is_none() {
            let is_full = self.owed.len() as u64 >= messages;
            // Any request may fail during a fault.
            let outcome = if is_full { self.consume() } else { self.put() };
            if is_full || outcome.is_err() {
                thread::sleep(PAUSE);
            }
        }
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
        match self.changed {
            Some(number) => Err(format!("message {number} of the backlog has changed")),
            None => Ok(self.compared),
        }
    }

    fn put(&mut self) -> Result<(), Error> {
        let (first, mut batch) = (self.next, Batch::default());
        self.next += BATCH;
        let long = payload(first);
        self.client.put_from(self.queue, &NewMessage::new(""), long.len() as u64, &long[..])?;
        self.owed.insert(first);
        for number in first + 1..self.next {
            batch.add(&match (NewMessage::new(payload(number)), number % 10) {
                (message, 0) => message.key((number % 3_000).to_string()),
                (message, 1) => message.delay(Duration::from_millis(number % 2_000)),
                (message, _) => message,
            })?;
        }
        self.client.put_batch(self.queue, &batch)?;
        self.owed.extend(first + 1..self.next);
        Ok(())
    }

    fn consume(&mut self) -> Result<(), Error> {
        let (wait, lease) = (Duration::from_secs(1), Duration::from_secs(10));
        let (messages_max, bytes_max) = (BATCH as u32, 2 << 20);
        let options =
            TakeOptions { messages_max, bytes_max, wait, lease, ..TakeOptions::default() };
        let taken = self.client.take(self.queue, &options)?;
        for message in taken.messages() {
            let mut read = Vec::new();
            if self.client.read_body(&taken, &message).read_to_end(&mut read).is_err() {
                // The messages come again when the lease ends.
                return Ok(());
            }
            let number = read.first_chunk().copied().map_or(u64::MAX, u64::from_le_bytes);
            self.changed = self.changed.or((read != payload(number)).then_some(number));
            self.compared += u64::from(self.owed.remove(&number));
        }
        if taken.is_empty() { Ok(()) } else { self.client.ack(&taken, &[taken.all()]).map(drop) }
    }
}

/// Returns the payload of a message, which begins with its number.
fn payload(number: u64) -> Vec<u8> {
    let bytes = if number.is_multiple_of(BATCH) { 100 << 10 } else { (7 << 10) + number % 2_048 };
    (0..bytes / 8).flat_map(|word| (number ^ word << 40).to_le_bytes()).collect()
}
