//! Ends the delivery of a job with its outcome. The server decides what follows from it: where the
//! result goes, when the job runs again, and when it becomes a dead letter.

use std::time::Duration;

use ringway_protocol::frame::Kind;
use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::reply::Settlement;
use ringway_protocol::request::{self, FINISH_BYTES, Finish, Range};
use ringway_protocol::{Code, LeaseId, QueueId, Reply, Request};
use ringway_requests::words::{Ask, Begin, Begun, Postpone};

use super::restoring::is_unknown;
use super::settling::in_time;
use super::{Retry, milliseconds};
#[cfg(doc)]
use crate::Client;
use crate::error::{Error, invalid};
use crate::taken::{Message, Taken};
use crate::wire::outbox::Outbox;

/// Bytes of an error, and of a traceback, that are sent. The server keeps fewer.
const TEXT_BYTES_MAX: usize = 256 << 10;

/// What has become of a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome<'a> {
    /// The job is done. The server stores this result for the caller or workflow, if there is one,
    /// and then acknowledges the message.
    Done(&'a [u8]),
    /// The job has failed. It is delivered again later, or becomes a dead letter with the error,
    /// which its caller or workflow gets as well.
    Failed(Failed<'a>),
    /// The job was not begun. It is ready again at once, and the delivery does not count.
    NotBegun,
    /// The job continues. Its caller gets this message.
    Progress(&'a [u8]),
}

/// Why a job has failed, and when it is tried again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Failed<'a> {
    /// The error.
    pub error: &'a str,
    /// Where the error arose; may be empty.
    pub traceback: &'a str,
    /// When the job is delivered again. If the queue has no back-off, [`Retry::BackOff`] pauses for
    /// a second, and twice as long after each further failure, up to 30 seconds.
    pub retry: Retry,
    /// A lower limit of deliveries than that of the queue; 0 for none.
    pub deliveries_max: u32,
}

/// Why a message becomes a dead letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeadLetter<'a> {
    /// The name of the queue from which the message was taken. The server knows it by itself.
    pub queue: &'a str,
    /// The name of the group for which it was taken. The server knows it by itself.
    pub group: &'a str,
    /// `deliveries` if it has failed too often, `rejected` if it can never succeed.
    pub reason: &'a str,
    /// The error. The dead letter has up to 1,000 bytes of it.
    pub error: &'a str,
}

client_methods! {
    /// Reports the outcome of a job. This needs only the permission to take. Only
    /// [`Outcome::NotBegun`] can name more than one message.
    ///
    /// After a refusal the message is still leased. [`Code::TooLarge`], [`Code::Forbidden`] and
    /// [`Code::Conflict`] mean that the result can never be stored. [`Error::Late`] if the lease
    /// had ended.
    ///
    /// ```no_run
    /// # use ringway_client::{Client, Failed, Options, Outcome, TakeOptions};
    /// # let client = Client::connect("127.0.0.1:7311", &Options::default())?;
    /// # let orders = client.open("orders")?;
    /// let taken = client.take(orders, &TakeOptions::default())?;
    /// for message in taken.messages() {
    ///     let outcome = match message.record.payload {
    ///         b"" => Outcome::Failed(Failed { error: "the order is empty", ..Failed::default() }),
    ///         _ => Outcome::Done(b"receipt 12"),
    ///     };
    ///     client.finish(&taken, message.range(), &outcome)?;
    /// }
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    fn finish(
        &self,
        taken: &Taken,
        range: Range,
        outcome: &Outcome<'_>,
    ) -> Result<Settlement, Error> {
        let settled = self.finish_lease((taken.queue, taken.lease), range, outcome).await;
        if matches!(outcome, Outcome::Progress(_)) { settled } else { taken.noting(settled) }
    }

    /// Like [`Client::finish`], for a lease that another connection or program took.
    fn finish_lease(
        &self,
        lease: (QueueId, LeaseId),
        range: Range,
        outcome: &Outcome<'_>,
    ) -> Result<Settlement, Error> {
        let outcome = outcome.on_wire()?;
        let request = Request::Finish(Finish { queue: lease.0, lease: lease.1, range, outcome });
        let write = |outbox: &mut Outbox, number| outbox.request(&request, number);
        self.settle(Kind::Finish, lease, &[range], &write).await
    }

    /// Lets a message of a delivery run again after a delay. The delivery does not count as an
    /// attempt. [`Error::Late`] if its lease had ended.
    fn postpone(&self, taken: &Taken, index: u32, delay: Duration) -> Result<Settlement, Error> {
        taken.noting(self.postpone_lease((taken.queue, taken.lease), index, delay).await)
    }

    /// Like [`Client::postpone`], for a lease that another connection or program took.
    fn postpone_lease(
        &self,
        lease: (QueueId, LeaseId),
        index: u32,
        delay: Duration,
    ) -> Result<Settlement, Error> {
        let job = Postpone { lease: lease.1.0, index, delay_ms: milliseconds(delay) };
        let ask = Ask::Postpone(job);
        let is_leased: bool = match self.send_control(self.deadline(), lease.0, &ask).await {
            Err(error) if error.code() == Some(Code::NoSuchQueue) => false,
            reply => reply?,
        };
        in_time(Settlement { settled: is_leased.into(), stale: (!is_leased).into(), unknown: 0 })
    }

    /// Tells the server that a pool of workers begins a job. From then on, only the jobs that it
    /// has begun lose an attempt if the pool is lost. `docs/protocol-reference.md` has the rules.
    fn begin_job(&self, queue: QueueId, job: &Begin) -> Result<Begun, Error> {
        self.send_control(self.deadline(), queue, &Ask::Begin(*job)).await
    }

    /// Makes a message of a delivery a dead letter with an error, as [`Client::finish`] does with
    /// [`Retry::Never`]. [`Code::Stale`] if its lease has ended.
    fn dead_letter(
        &self,
        taken: &Taken,
        message: &Message<'_>,
        letter: &DeadLetter<'_>,
    ) -> Result<(), Error> {
        let failed = Failed { error: letter.error, ..Failed::default() };
        let failed = match letter.reason {
            "deliveries" => Failed { deliveries_max: 1, ..failed },
            _ => Failed { retry: Retry::Never, ..failed },
        };
        self.finish(taken, message.range(), &Outcome::Failed(failed)).await.map(drop)
    }

    /// Reports the state of a worker pool of this queue, as a JSON object. This needs only the
    /// permission to take.
    fn report(&self, queue: QueueId, json: &str) -> Result<(), Error> {
        let mut queue = self.directory.current(queue);
        loop {
            let done = self.call(&Request::Report { queue, json }, read!(Reply::Done => ())).await;
            if !self.follow(&mut queue, is_unknown(&done), self.deadline()).await? {
                return done;
            }
        }
    }
}

impl<'a> Outcome<'a> {
    fn on_wire(&self) -> Result<request::Outcome<'a>, Error> {
        Ok(match *self {
            Outcome::Done(bytes) | Outcome::Progress(bytes)
                if FINISH_BYTES + bytes.len() > FRAME_BYTES_MAX =>
            {
                return Err(invalid(Code::TooLarge, "a result has at most 1 MB"));
            }
            Outcome::Done(result) => request::Outcome::Done(result),
            Outcome::Progress(message) => request::Outcome::Progress(message),
            Outcome::NotBegun => request::Outcome::NotBegun,
            Outcome::Failed(Failed { error, traceback, retry, deliveries_max }) => {
                request::Outcome::Failed(request::Failed {
                    error: beginning(error),
                    traceback: beginning(traceback),
                    delay_ms: retry.delay_ms(),
                    deliveries_max,
                })
            }
        })
    }
}

/// Returns as much of a text as is sent.
fn beginning(text: &str) -> &str {
    let end = (0..=text.len().min(TEXT_BYTES_MAX)).rfind(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}

#[cfg(feature = "tokio")]
impl<L: crate::link::Link> crate::link::hub::Hub<L> {
    /// Names the failure handlers of a pool's tasks. Returns false if the lease has ended.
    pub(crate) async fn name_handlers(
        &self,
        queue: QueueId,
        handlers: ringway_requests::words::TaskHandlers,
    ) -> Result<bool, Error> {
        self.send_control(self.deadline(), queue, &Ask::Handlers(handlers)).await
    }

    /// Passes a job that this pool cannot run to the others. Returns `None` if it is still leased,
    /// because all have refused it.
    pub(crate) async fn refuse_job(
        &self,
        taken: &Taken,
        index: u32,
    ) -> Result<Option<Settlement>, Error> {
        use ringway_requests::words::{Passed, Refuse};
        let ask = Ask::Refuse(Refuse { lease: taken.lease.0, index });
        Ok(match self.send_control(self.deadline(), taken.queue, &ask).await? {
            Passed::Returned => Some(Settlement { settled: 1, ..Settlement::default() }),
            Passed::Stale => Some(Settlement { stale: 1, ..Settlement::default() }),
            Passed::Last => None,
        })
    }
}
