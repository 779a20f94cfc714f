//! A pool of threads that process the messages of a queue in this process.

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use ringway_protocol::Tag;
use ringway_protocol::record::{self, REPLY_TO};
use ringway_protocol::request::{Failed, Finish, Outcome, Range, encode_settle};
use ringway_protocol::{Kind, LeaseId, QueueId, Record, Request};

use super::Plane;
use crate::lane::{LaneError, LaneReply, LaneRequest};
use crate::machine::doorbell::Doorbell;

/// Messages that a thread may have at a time, unless [`Pool::ahead`] says something else.
const AHEAD: u32 = 256;
/// Bytes of an error that the shard is told.
const ERROR_BYTES_MAX: usize = 8 << 10;
const TOO_LONG: &str = "a pool of threads gets payloads of up to 64 KiB: use the client's `work`";

/// Threads that call a function for each message of a queue.
///
/// A message whose job returns an error or panics is delivered again after a pause, and becomes a
/// dead letter with the error in the end. A caller or workflow gets this error, or an empty result.
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use ringway_shards::plane::{Job, Plane, PlaneConfig, Pool};
///
/// fn work(job: &Job) -> Result<(), std::io::Error> {
///     println!("{} bytes", job.payload().len());
///     Ok(())
/// }
///
/// let plane = Plane::start(PlaneConfig { shards: 1, ..PlaneConfig::default() })?;
/// Pool::new(&plane, "jobs").threads(2).run(|job| work(job))?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Pool<'p> {
    plane: &'p Plane,
    queue: String,
    threads: usize,
    ahead: u32,
    stopper: Stopper,
}

/// Ends a pool from another thread.
#[derive(Clone, Debug, Default)]
pub struct Stopper {
    is_stopped: Arc<AtomicBool>,
    bells: Arc<Mutex<Vec<Arc<Doorbell>>>>,
}

/// A message that is being processed.
#[derive(Clone, Copy, Debug)]
pub struct Job<'a> {
    record: Record<'a>,
}

impl<'a> Job<'a> {
    /// What the producer sent.
    pub fn payload(&self) -> &'a [u8] {
        self.record.payload
    }

    /// The payload with the key and the headers of the message.
    pub fn record(&self) -> Record<'a> {
        self.record
    }
}

impl Stopper {
    /// Lets the pool end after the current jobs. Messages that have not begun return to the queue.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        let bells = self.bells.lock().unwrap_or_else(PoisonError::into_inner);
        bells.iter().for_each(|bell| bell.ring());
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }
}

impl<'p> Pool<'p> {
    /// A pool of one thread for a queue of the plane, which is declared if there is none.
    pub fn new(plane: &'p Plane, queue: &str) -> Self {
        let (queue, stopper) = (queue.to_owned(), Stopper::default());
        Self { plane, queue, threads: 1, ahead: AHEAD, stopper }
    }

    /// Sets the number of threads.
    pub fn threads(self, threads: usize) -> Self {
        Self { threads: threads.max(1), ..self }
    }

    /// Sets how many messages a thread may have at a time: 1 if jobs are slow, so that free threads
    /// get the others.
    pub fn ahead(self, messages: u32) -> Self {
        Self { ahead: messages.max(1), ..self }
    }

    /// What ends the pool.
    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }

    /// Calls `work` for each message, until the pool is stopped.
    ///
    /// # Errors
    /// See [`LaneError`].
    pub fn run<E: Display>(
        self,
        work: impl Fn(&Job<'_>) -> Result<(), E> + Sync,
    ) -> Result<(), LaneError> {
        thread::scope(|scope| {
            let threads = (0..self.threads).map(|_| scope.spawn(|| self.work(&work)));
            let threads: Vec<_> = threads.collect();
            let ended = threads.into_iter().map(|thread| thread.join().expect("jobs may panic"));
            ended.collect()
        })
    }

    fn work<E: Display>(&self, work: &impl Fn(&Job<'_>) -> Result<(), E>) -> Result<(), LaneError> {
        let mut lane = self.plane.lane(&self.queue, None)?;
        let bell = Arc::clone(&lane.own_bell);
        self.stopper.bells.lock().unwrap_or_else(PoisonError::into_inner).push(bell);
        lane.send(LaneRequest::Subscribe { queue: lane.queue, credit: self.ahead })?;
        // What has not begun is not settled, because it would be pushed again. It returns to the
        // queue with the subscription.
        while !self.stopper.is_stopped() {
            match lane.wait_until(|| self.stopper.is_stopped())? {
                Some(LaneReply::Pushed { lease, count, buffer }) => {
                    let ended = self.run_jobs(work, count, &buffer);
                    lane.send(ended.settle((lane.queue, lease), buffer))?;
                }
                Some(LaneReply::PushedShort { lease, record }) => {
                    let (ended, queue) = (self.run_jobs(work, 1, &record), lane.queue);
                    lane.send(match ended.count == 1 && ended.special.is_empty() {
                        true => LaneRequest::Acknowledge { queue, lease },
                        false => ended.settle((queue, lease), Vec::new()),
                    })?;
                }
                Some(LaneReply::Refused { why, .. }) => return Err(LaneError::Refused(why)),
                _ => {}
            }
        }
        lane.send(LaneRequest::Unsubscribe)?;
        while !matches!(lane.wait()?, LaneReply::Unsubscribed) {}
        Ok(())
    }

    /// Runs the jobs of pushed records until the pool is stopped.
    fn run_jobs<E: Display>(
        &self,
        work: &impl Fn(&Job<'_>) -> Result<(), E>,
        count: u32,
        records: &[u8],
    ) -> Ended {
        let (mut rest, mut index, mut special) = (records, 0, Vec::new());
        while index < count
            && !self.stopper.is_stopped()
            && let Some((record, after)) = record::first(rest)
        {
            let sent = if record.has_attributes() { record.as_sent() } else { record };
            let error = attempt(work, &Job { record: sent });
            if error.is_some() || record.has_attributes() && record.header(REPLY_TO).is_some() {
                special.push((index, error));
            }
            (rest, index) = (after, index + 1);
        }
        Ended { count: index, special }
    }
}

/// The jobs of a lease that have run.
struct Ended {
    count: u32,
    /// The indices of those that have failed or have a caller, with their errors.
    special: Vec<(u32, Option<String>)>,
}

impl Ended {
    /// Returns the request that settles the jobs. `buffer` is memory for it.
    fn settle(&self, ids: (QueueId, LeaseId), mut buffer: Vec<u8>) -> LaneRequest {
        buffer.clear();
        let mut next = 0;
        for (first, error) in &self.special {
            acknowledge(ids, next..*first, &mut buffer);
            let failed = |error| Outcome::Failed(Failed { error, ..Failed::default() });
            let outcome = error.as_deref().map_or(Outcome::Done(b""), failed);
            let (queue, lease, range) = (ids.0, ids.1, Range { first: *first, count: 1 });
            Request::Finish(Finish { queue, lease, range, outcome }).encode(0, 0, &mut buffer);
            next = first + 1;
        }
        acknowledge(ids, next..self.count, &mut buffer);
        LaneRequest::Settle { buffer }
    }
}

fn acknowledge(ids: (QueueId, LeaseId), indices: std::ops::Range<u32>, out: &mut Vec<u8>) {
    if !indices.is_empty() {
        let range = Range { first: indices.start, count: indices.end - indices.start };
        encode_settle(Kind::Ack, ids, &[range], Tag::new(0, 0), out);
    }
}

/// Runs a job. Returns its error if it fails.
fn attempt<E: Display>(work: &impl Fn(&Job<'_>) -> Result<(), E>, job: &Job<'_>) -> Option<String> {
    if job.record.has_attributes() && job.record.blob().is_some() {
        log::warn!("a job has failed: {TOO_LONG}");
        return Some(TOO_LONG.into());
    }
    let mut error = match catch_unwind(AssertUnwindSafe(|| work(job))) {
        Ok(Ok(())) => return None,
        Ok(Err(why)) => {
            log::warn!("a job has failed: {why}");
            why.to_string()
        }
        // The panic was reported by its hook.
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref::<&str>().copied());
            format!("the job has panicked: {}", text.unwrap_or("without a message"))
        }
    };
    error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
    Some(error)
}
