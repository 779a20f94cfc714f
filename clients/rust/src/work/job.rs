//! What a handler gets, and what it returns.

use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use event_listener::Event as Signal;
use ringway_protocol::record::TASK;
use ringway_requests::words::{self, FailureCall, from_json};
use ringway_workflows::words::payload;
use tokio::sync::mpsc::UnboundedSender;

use super::supervisor::Event;
use crate::pool::JobError;
use crate::{Message, Retry, Taken};

/// A job in a handler of [`Work`](crate::Work).
#[derive(Debug)]
pub struct Running {
    pub(super) taken: Arc<Taken>,
    /// Where its record begins in the delivery.
    pub(super) offset: usize,
    pub(super) index: u32,
    pub(super) sequence: u64,
    pub(super) deliveries: u32,
    pub(super) continues_session: bool,
    /// The stored bytes of a long payload.
    pub(super) blob: Vec<u8>,
    pub(super) run: Arc<Run>,
}

/// What a handler shares with its pool.
#[derive(Debug)]
pub(super) struct Run {
    /// The worker that has the job, and the job's number.
    pub place: (usize, u64),
    pub events: UnboundedSender<Event>,
    pub is_cancelled: AtomicBool,
    pub cancelled: Signal,
}

impl Running {
    /// The whole payload, also if it is longer than 64 KiB.
    pub fn payload(&self) -> &[u8] {
        self.message().record.payload
    }

    /// The message, with its id, headers, sequence and number of deliveries.
    pub fn message(&self) -> Message<'_> {
        let Self { index, sequence, deliveries, .. } = *self;
        let record = self.taken.record_at(self.offset);
        let message = Message { index, sequence, deliveries, record };
        if record.blob().is_some() { message.with_blob(&self.blob) } else { message }
    }

    /// The name of its task, from its header or else from the field `task` of a payload in JSON.
    pub fn task(&self) -> Option<&str> {
        match self.message().header(TASK) {
            Some(task) => str::from_utf8(task).ok(),
            None => words::task_in(self.payload()),
        }
    }

    /// Whether this pool has done the previous job of the job's session. Only then is the state
    /// current that the program has kept of the session.
    pub fn continues_session(&self) -> bool {
        self.continues_session
    }

    /// Reads the payload of a job that the server has put for
    /// [`NewMessage::on_failure`](crate::NewMessage::on_failure). Any other job is rejected.
    pub fn failed_job(&self) -> Result<FailedJob, Failure> {
        let unfit = |why: String| Failure::reject(format!("it describes no failed job: {why}"));
        let call = from_json(&String::from_utf8_lossy(self.payload())).map_err(unfit)?;
        let FailureCall { args: [failed], .. } = call;
        let (text, base64) = (failed.payload.as_deref(), failed.payload_base64.as_deref());
        let payload = text.or(base64).map(|_| payload(text, base64)).transpose().map_err(unfit)?;
        let words::FailedJob { queue, id, task, attempts, error, .. } = failed;
        Ok(FailedJob { queue, id, task, attempts, error, payload })
    }

    /// Sends up to 64 KiB to the job's caller, and to [`Queue::job`](crate::Queue::job). It does
    /// not wait for the server.
    pub fn progress(&self, message: impl Into<Vec<u8>>) {
        // After the end of the pool, the job has returned to its queue.
        self.run.events.send(Event::Progress(self.run.place, message.into())).ok();
    }

    /// Whether the job should stop: see [`Running::cancelled`].
    pub fn is_cancelled(&self) -> bool {
        self.run.is_cancelled.load(Ordering::SeqCst)
    }

    /// Waits until the job is cancelled, its workflow stops it, or the time of a drain is over. An
    /// async handler then has 5 s to return before it is dropped. A thread is awaited. At the end
    /// of the job's [time limit](crate::Work::timeout) it has 1 s.
    pub async fn cancelled(&self) {
        let listener = self.run.cancelled.listen();
        if !self.is_cancelled() {
            listener.await;
        }
    }
}

/// A job that has failed for good: see [`Running::failed_job`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct FailedJob {
    /// The name of its queue.
    pub queue: String,
    /// Its id, if it has one.
    pub id: Option<String>,
    /// Its task, if it names one.
    pub task: Option<String>,
    /// How often it has run.
    pub attempts: u32,
    /// Its last error.
    pub error: String,
    /// Its payload, unless that was too long to be passed on. The dead letter has it.
    pub payload: Option<Vec<u8>>,
}

/// What a handler can return for the job's caller or workflow.
pub trait IntoResult {
    /// The bytes of the result: up to 1 MB for a call, and 64 KiB otherwise.
    fn into_result(self) -> Vec<u8>;
}

impl IntoResult for () {
    fn into_result(self) -> Vec<u8> {
        Vec::new()
    }
}

macro_rules! results {
    ($($type:ty),*) => {$(
        impl IntoResult for $type {
            fn into_result(self) -> Vec<u8> {
                self.into()
            }
        }
    )*};
}

results!(Vec<u8>, String, &[u8], &str);

/// Why a handler has not done its job. Any error converts to it, so `?` works. Such a job runs
/// again after a pause, and becomes a dead letter after its last attempt. So does one that panics.
/// A call has only one attempt, unless a limit of attempts was set for it.
#[derive(Clone, PartialEq, Debug)]
pub struct Failure(pub(super) JobError);

impl Failure {
    /// The job can never succeed, and becomes a dead letter at once.
    pub fn reject(why: impl Display) -> Self {
        Self(JobError { retry: Retry::Never, ..JobError::new(why.to_string()) })
    }

    /// The job has failed, and runs again after this delay.
    pub fn retry_after(delay: Duration, why: impl Display) -> Self {
        Self(JobError { retry: Retry::After(delay), ..JobError::new(why.to_string()) })
    }

    /// This pool cannot run the job, for example because it does not know its task. The job goes to
    /// another pool, and has used no attempt. If all pools refuse it, it fails with this error.
    pub fn refuse(why: impl Display) -> Self {
        Self(JobError { is_refused: true, ..JobError::new(why.to_string()) })
    }

    /// The job runs again after this delay, and has not used an attempt.
    pub fn postpone(delay: Duration) -> Self {
        let Self(error) = Self::retry_after(delay, "the job was postponed");
        Self(JobError { is_postponed: true, ..error })
    }
}

impl<E: Into<Box<dyn Error + Send + Sync>>> From<E> for Failure {
    fn from(error: E) -> Self {
        let error: Box<dyn Error + Send + Sync> = error.into();
        let causes = std::iter::successors(error.source(), |cause| (*cause).source());
        let traceback = causes.map(|cause| format!("caused by: {cause}\n")).collect();
        Self(JobError { traceback, ..JobError::new(error.to_string()) })
    }
}

impl Display for Failure {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.0.error)
    }
}
