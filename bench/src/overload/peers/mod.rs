//! The misbehaving clients. They run in a process of their own.
//!
//! ```text
//! stdout  "ready" once all are connected              "done N" at the end
//! stdin                                  a line: go!               its end: stop
//! ```
//! Each client acts at least once, even if it is told to stop before it had any CPU time.

pub(super) mod greedy;
pub(super) mod silent;
pub(super) mod storm;
pub(super) mod web;

use std::cell::Cell;
use std::io::{self, BufRead};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ringway_client::{
    Batch, Client, Error, Options, Pipeline, QueueId, QueueOptions, Reply, Request, Template,
};

use super::scenarios::BESIDE;

/// How often the clients have misbehaved, or the error that ends their process.
pub type Outcome = Result<u64, Box<dyn std::error::Error>>;

/// What a misbehaving client does until it is told to stop.
pub type Play = fn(&Place) -> Outcome;

/// Misbehaves like the clients of the row with this label.
pub fn play(label: &str, place: &Place) -> Outcome {
    let known = BESIDE.iter().find(|beside| beside.label == label);
    let count = (known.ok_or_else(|| format!("no client misbehaves as '{label}'"))?.play)(place)?;
    place.delete_queue()?;
    Ok(count)
}

static GO: AtomicBool = AtomicBool::new(false);
static STOP: AtomicBool = AtomicBool::new(false);
/// How often the clients check whether they may begin.
const LOOK: Duration = Duration::from_millis(1);

/// Where the peers are, and how many.
pub struct Place {
    /// The server's address, `host:port`.
    pub address: String,
    /// How many connections, streams or messages there are, depending on the kind of client.
    pub count: usize,
    /// Their queue, if they have one, and the client that has declared it.
    queue: Cell<Option<(Client, QueueId)>>,
}

impl Place {
    /// A place, with a thread that reads what the parent process writes to stdin.
    pub fn new(address: String, count: usize) -> Self {
        std::thread::spawn(|| {
            for line in io::stdin().lock().lines() {
                GO.store(line.is_ok(), Ordering::Relaxed);
            }
            STOP.store(true, Ordering::Relaxed);
        });
        Self { address, count, queue: Cell::new(None) }
    }

    /// Reports that all are connected, and waits for the start.
    fn ready(&self) {
        println!("ready");
        while !GO.load(Ordering::Relaxed) && self.goes_on() {
            std::thread::sleep(LOOK);
        }
    }

    fn goes_on(&self) -> bool {
        !STOP.load(Ordering::Relaxed)
    }

    /// Keeps the connections open until the end.
    fn stay(&self) {
        while self.goes_on() {
            std::thread::sleep(10 * LOOK);
        }
    }

    /// Calls `act` every `interval` until the end. A late call is not made up for.
    fn every(&self, interval: Duration, mut act: impl FnMut() -> io::Result<()>) -> io::Result<()> {
        loop {
            let began = Instant::now();
            act()?;
            if !self.goes_on() {
                return Ok(());
            }
            std::thread::sleep(interval.saturating_sub(began.elapsed()));
        }
    }

    /// Declares a queue without a limit of deliveries, and puts `batches` into it. It is deleted
    /// when the peers have gone.
    fn queue(&self, options: QueueOptions, batches: &[&Batch]) -> Result<QueueId, Error> {
        let control = Client::connect(&self.address, &Options::default())?;
        let options = QueueOptions { deliveries_max: 0, ..options };
        let queue = control.declare(&self.queue_name(), Some(options))?;
        batches.iter().try_for_each(|batch| control.put_batch(queue, batch).map(drop))?;
        self.queue.set(Some((control, queue)));
        Ok(queue)
    }

    fn delete_queue(&self) -> Result<(), Error> {
        self.queue.take().map_or(Ok(()), |(control, queue)| control.delete(queue).map(drop))
    }

    fn queue_name(&self) -> String {
        format!("unfriendly-{}", std::process::id())
    }

    /// Sends a request again and again, so many at a time. Returns how many messages
    /// were put or taken.
    fn repeat(&self, request: &Template, in_flight: u64) -> Outcome {
        let mut pipeline = Pipeline::connect(&self.address, &Options::default())?;
        let (mut sent, mut answered, mut messages) = (0, 0, 0);
        while self.goes_on() || answered == 0 {
            while sent - answered < in_flight {
                pipeline.outbox().template(request, 0);
                sent += 1;
            }
            // What does not fit the socket goes as soon as the server has read on.
            match pipeline.flush()? {
                true => pipeline.receive_blocking()?,
                false => pipeline.receive()?,
            };
            answered += pipeline.replies(|frame, _| {
                messages += match Reply::decode(frame) {
                    Ok(Reply::Put(receipt)) => u64::from(receipt.count),
                    Ok(Reply::Delivery(delivery)) => u64::from(delivery.count()),
                    // A queue that is full says so; that is what this is about.
                    _ => 0,
                }
            })? as u64;
        }
        Ok(messages)
    }
}

/// So many messages of so many bytes.
fn batch(messages: usize, bytes: usize) -> Result<Batch, Error> {
    Batch::of(&vec![vec![0x5a_u8; bytes]; messages])
}

fn encoded(request: Request<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    request.encode(0, 1, &mut bytes);
    bytes
}
