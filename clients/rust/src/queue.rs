//! [`Queue`]: a queue by its name, with the requests of the client that concern one queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ringway_protocol::reply::{Removal, Settlement};
use ringway_protocol::request::{GroupFlags, HeaderFilter, Producer, Range, Start};
use ringway_protocol::{GroupId, QueueId, QueueOptions};

use crate::batch::Batch;
use crate::blocking::link::ThreadLink;
use crate::blocking::{Sender, Subscription};
use crate::error::Error;
use crate::figures::FigureTable;
use crate::link::Link;
use crate::link::hub::Hub;
use crate::new_message::{IntoBytes, NewMessage};
use crate::placed::Placed;
use crate::requests::{
    Answer, BrowseOptions, Browsed, Described, Extended, ListedGroup, MovedAll, Paused, Retry,
    SubscribeOptions, TakeOptions, Transferred, is_unknown, methods_of_both,
};
use crate::taken::{Message, Taken};
use crate::{Controls, Job, JobList, JobPage, PlacedJob, Schedule, ScheduleRule, Watched};
use crate::{FullSchedule, ScheduleAttributes};

/// A queue's name and id.
#[derive(Debug)]
pub(crate) struct Named<L: Link> {
    pub hub: Arc<Hub<L>>,
    name: Arc<str>,
    /// 0 if it is not known.
    id: Arc<AtomicU64>,
}

impl<L: Link> Clone for Named<L> {
    fn clone(&self) -> Self {
        let Self { hub, name, id } = self;
        Self { hub: Arc::clone(hub), name: Arc::clone(name), id: Arc::clone(id) }
    }
}

impl<L: Link> Named<L> {
    pub fn new(hub: &Arc<Hub<L>>, name: &str) -> Self {
        Self { hub: Arc::clone(hub), name: name.into(), id: Arc::default() }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// The queue's id. The server is asked once.
    pub async fn id(&self) -> Result<QueueId, Error> {
        match self.id.load(Ordering::Relaxed) {
            0 => self.hub.open(&self.name).await.inspect(|queue| self.learn(*queue)),
            id => Ok(QueueId(id)),
        }
    }

    fn learn(&self, queue: QueueId) {
        self.id.store(queue.0, Ordering::Relaxed);
    }

    /// Forgets the id if the server does not know it, so that the next request looks the name up.
    pub fn note<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        if is_unknown(&result) {
            self.id.store(0, Ordering::Relaxed);
        }
        result
    }

    async fn declare(&self, options: Option<QueueOptions>) -> Result<bool, Error> {
        let (queue, is_new) = self.hub.declare_new(&self.name, options).await?;
        self.learn(queue);
        Ok(is_new)
    }

    async fn take(&self, options: &TakeOptions) -> Result<Taken, Error> {
        let mut taken = self.note(self.hub.take(self.id().await?, options).await)?;
        taken.track(Some(Arc::clone(&self.hub) as _), None);
        Ok(taken)
    }
}

/// Defines methods of both `Queue` types that call a method of the hub with the queue's id.
macro_rules! of_queue {
    ($($(#[$doc:meta])*
       fn $name:ident = $method:ident $(<$life:lifetime>)? ($($argument:ident: $type:ty),* $(,)?)
       -> $output:ty;)*) => {
        impl<L: Link> Named<L> {
            $(async fn $name $(<$life>)? (&self $(, $argument: $type)*) -> $output {
                let queue = self.id().await?;
                self.note(self.hub.$method(queue $(, $argument)*).await)
            })*
        }
        methods_of_both! {
            Queue.named:
            $($(#[$doc])* fn $name $(<$life>)? (&self $(, $argument: $type)*) -> $output;)*
        }
    };
}

/// Defines methods of both `Queue` types that call a method of the hub about a delivery.
macro_rules! of_delivery {
    ($($(#[$doc:meta])*
       fn $name:ident $(<$life:lifetime>)? ($($argument:ident: $type:ty),* $(,)?)
       -> $output:ty;)*) => {
        impl<L: Link> Named<L> {
            $(async fn $name $(<$life>)? (&self $(, $argument: $type)*) -> $output {
                self.hub.$name($($argument),*).await
            })*
        }
        methods_of_both! {
            Queue.named:
            $($(#[$doc])* fn $name $(<$life>)? (&self $(, $argument: $type)*) -> $output;)*
        }
    };
}

/// A queue by its name. Made by [`Client::queue`](crate::Client::queue); cheap to clone.
///
/// The client looks the queue up when it is first used. If the queue was deleted, one request fails
/// with [`Code::NoSuchQueue`](crate::Code::NoSuchQueue), and the next one looks the name up again.
/// After a restart of the server the client restores the queue; see the [crate's
/// description](crate#when-the-server-is-started-again).
///
/// When a delivery from [`Queue::take`] or [`Queue::subscribe`] is dropped, its unsettled messages
/// return to the queue. A loop that ends early, for example because of an error, therefore keeps no
/// messages.
///
/// ```no_run
/// use std::time::Duration;
/// use ringway_client::{Client, Options, TakeOptions};
///
/// let client = Client::connect("127.0.0.1:7311", &Options::default())?;
/// let orders = client.queue("orders");
/// orders.declare(None)?;
/// orders.put(&["one coffee", "one tea"])?;
/// let wait = TakeOptions { wait: Duration::from_secs(30), ..TakeOptions::default() };
/// loop {
///     let taken = orders.take(&wait)?;
///     for message in taken.messages() {
///         println!("{:?}", message.record.payload);
///         orders.ack(&taken, &[message.range()])?;
///     }
/// }
/// # #[allow(unreachable_code)]
/// # Ok::<(), ringway_client::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Queue {
    pub(crate) named: Named<ThreadLink>,
}

methods_of_both! {
    Queue.named:

    /// Creates the queue, or finds it with equal options; `None` for the server's defaults. Returns
    /// whether it was created.
    fn declare(&self, options: Option<QueueOptions>) -> Result<bool, Error>;

    /// The queue's id, for the methods of the client that need one. It changes when the queue is
    /// made again.
    fn id(&self) -> Result<QueueId, Error>;

    /// Takes messages. An empty result means that the queue stayed empty during the wait.
    ///
    /// When the last copy of the result is dropped, its messages that are not settled return to the
    /// queue as [`Queue::nack`] returns them. [`Taken::keep_lease`] prevents that.
    fn take(&self, options: &TakeOptions) -> Result<Taken, Error>;
}

of_queue! {
    /// Puts messages without attributes: all of them or none.
    fn put = put(payloads: &[impl AsRef<[u8]>]) -> Result<Placed, Error>;

    /// Puts a batch; see [`Client::put_batch`](crate::Client::put_batch).
    fn put_batch = put_batch(batch: &Batch) -> Result<Placed, Error>;

    /// Puts a batch whose producer numbers its messages; see
    /// [`Client::put_as`](crate::Client::put_as).
    fn put_as = put_as(producer: Producer, batch: &Batch) -> Result<Placed, Error>;

    /// Puts a message whose payload may be longer than 64 KiB; see
    /// [`Client::put_long`](crate::Client::put_long).
    fn put_long = put_long(message: &NewMessage<'_>, payload: &[u8]) -> Result<Placed, Error>;

    /// Puts a request and waits for the answer of a worker; see
    /// [`Client::request`](crate::Client::request).
    fn request = request<'a>(
        payload: impl IntoBytes<'a>,
        deadline: Duration,
    ) -> Result<Answer, Error>;

    /// Puts a request, and follows its progress until the answer; see
    /// [`Client::request_with_progress`](crate::Client::request_with_progress).
    fn request_with_progress = request_with_progress(
        message: NewMessage<'_>,
        patience: Duration,
        progress: impl FnMut(crate::Progress<'_>) + Send,
    ) -> Result<Answer, Error>;

    /// The queue's name, options and pause state.
    fn describe = describe() -> Result<Described, Error>;

    /// Replaces all options of the queue, so start from its current ones.
    fn alter = alter(options: QueueOptions) -> Result<(), Error>;

    /// Pauses puts, takes, or both, until [`Queue::resume`].
    fn pause = pause(what: Paused) -> Result<(), Error>;

    /// Resumes puts and takes.
    fn resume = resume() -> Result<(), Error>;

    /// The queue's figures, one row.
    fn stat = stat_queue() -> Result<FigureTable, Error>;

    /// Removes all ready messages and returns their number.
    fn purge = purge() -> Result<u64, Error>;

    /// Deletes the queue and returns the number of its messages.
    fn delete = delete() -> Result<u64, Error>;

    /// Creates a consumer group, or finds it with equal flags; see
    /// [`Client::create_group`](crate::Client::create_group).
    fn create_group = create_group(
        name: &str,
        start: Start,
        flags: GroupFlags,
    ) -> Result<GroupId, Error>;

    /// Sets a group's flags and returns its number.
    fn alter_group = alter_group(name: &str, flags: GroupFlags) -> Result<GroupId, Error>;

    /// Deletes a group, and messages that only this group still needed.
    fn delete_group = delete_group(name: &str) -> Result<(), Error>;

    /// The groups with their figures.
    fn groups = groups() -> Result<Vec<ListedGroup>, Error>;

    /// The number of a group, for takes and subscriptions.
    fn group = group(name: &str) -> Result<GroupId, Error>;

    /// Binds the queue to a pattern: it gets all messages that are published under matching names.
    fn bind = bind(pattern: &str) -> Result<bool, Error>;

    /// Removes a binding, and returns whether it existed.
    fn unbind = unbind(pattern: &str) -> Result<bool, Error>;

    /// Shows messages of one state without changing them.
    fn browse = browse(options: &BrowseOptions) -> Result<Vec<Browsed>, Error>;

    /// The next messages that the group `default` would get.
    fn peek = peek(messages_max: usize) -> Result<Vec<Browsed>, Error>;

    /// Removes messages by their sequences, for example to cancel scheduled ones.
    fn remove = remove(sequences: &[u64]) -> Result<Removal, Error>;

    /// Returns dead letters to the queues from which they came. This queue is the dead-letter
    /// queue, `NAME.dead`.
    fn redrive = redrive(filter: Option<HeaderFilter<'_>>) -> Result<MovedAll, Error>;

    /// Changes the controls that are given, and returns all that are set. 0 removes a control.
    fn configure = configure(controls: &Controls) -> Result<Controls, Error>;

    /// Returns the limits of the queue, and how long it tracks jobs.
    fn controls = controls() -> Result<Controls, Error>;

    /// Puts one message and returns its id; see [`Client::put_job`](crate::Client::put_job).
    fn put_job = put_job(message: &NewMessage<'_>) -> Result<PlacedJob, Error>;

    /// Describes a job.
    fn job = job(id: &str) -> Result<Job, Error>;

    /// Returns one page of the jobs that have an id.
    fn jobs = jobs(wanted: &JobList) -> Result<JobPage, Error>;

    /// Removes a waiting job, or marks a running one as cancelling.
    fn cancel_job = cancel_job(id: &str) -> Result<Job, Error>;

    /// Replays the dead letter of a job, or ends the delay of a job.
    fn retry_job = retry_job(id: &str) -> Result<Job, Error>;

    /// Forgets a finished job and deletes its dead letter.
    fn delete_job = delete_job(id: &str) -> Result<Job, Error>;

    /// Waits until a job has finished; see [`Client::wait_for_job`](crate::Client::wait_for_job).
    fn wait_for_job = wait_for_job(id: &str, timeout: Duration) -> Result<Job, Error>;

    /// Tells a consumer which leased messages were cancelled, and whether the queue has limits.
    fn watch_jobs = watch_jobs() -> Result<Watched, Error>;

    /// See [`Client::wait_for_cancellations`](crate::Client::wait_for_cancellations).
    fn wait_for_cancellations =
        wait_for_cancellations(known: &Watched, timeout: Duration) -> Result<Watched, Error>;

    /// Creates or replaces a schedule.
    fn set_schedule = set_schedule(rule: &ScheduleRule) -> Result<Schedule, Error>;

    /// Creates or replaces a schedule whose messages have a priority or headers.
    fn set_schedule_with = set_schedule_with(rule: &ScheduleRule, attributes: &ScheduleAttributes)
        -> Result<FullSchedule, Error>;

    /// Deletes a schedule, and returns it as it was.
    fn remove_schedule = remove_schedule(name: &str) -> Result<Schedule, Error>;

    /// Lets a schedule leave out its times.
    fn pause_schedule = pause_schedule(name: &str) -> Result<Schedule, Error>;

    /// Lets a schedule continue with its next time.
    fn resume_schedule = resume_schedule(name: &str) -> Result<Schedule, Error>;

    /// Runs a schedule now, in addition to its times.
    fn run_schedule = run_schedule(name: &str) -> Result<Schedule, Error>;

    /// Lists the schedules of the queue in the order of their names.
    fn schedules = schedules() -> Result<Vec<Schedule>, Error>;
}

of_delivery! {
    /// Acknowledges ranges of a delivery.
    fn ack(taken: &Taken, ranges: &[Range]) -> Result<Settlement, Error>;

    /// Returns ranges of a delivery to the queue, which delivers them again after its back-off.
    fn nack(taken: &Taken, ranges: &[Range]) -> Result<Settlement, Error>;

    /// Returns ranges of a delivery to the queue, and sets when they are delivered again. With
    /// [`Retry::Never`] they become dead letters.
    fn nack_with(taken: &Taken, ranges: &[Range], retry: Retry) -> Result<Settlement, Error>;

    /// Lets a message of a delivery run again after a delay, without using an attempt.
    fn postpone(taken: &Taken, index: u32, delay: Duration) -> Result<Settlement, Error>;

    /// Extends the lease of a delivery to `lease` from now; zero for the queue's lease time.
    fn extend(taken: &Taken, lease: Duration) -> Result<Extended, Error>;
    /// Moves one message of a take to its own lease, and returns it as a delivery.
    fn extend_one(taken: &Taken, index: u32, lease: Duration) -> Result<Taken, Error>;

    /// Acknowledges ranges of a delivery and puts their results into another queue; see
    /// [`Client::transfer`](crate::Client::transfer).
    fn transfer(
        taken: &Taken,
        ranges: &[Range],
        queue: QueueId,
        results: &Batch,
    ) -> Result<Transferred, Error>;

    /// The whole payload of a message, of any length.
    fn body(taken: &Taken, message: &Message<'_>) -> Result<Vec<u8>, Error>;

    /// Answers a request and acknowledges it; see
    /// [`Client::reply_and_ack`](crate::Client::reply_and_ack).
    fn reply_and_ack<'a>(
        taken: &Taken,
        message: &Message<'_>,
        payload: impl IntoBytes<'a>,
    ) -> Result<Transferred, Error>;
}

impl Queue {
    /// Subscribes to the messages of a group. A delivery that is dropped returns its unsettled
    /// messages.
    pub fn subscribe(&self, options: &SubscribeOptions) -> Result<Subscription, Error> {
        let begun = self.id().and_then(|id| self.client().begin(id, options, true));
        self.named.note(begun)
    }

    /// A sender that puts single messages into the queue in batches.
    pub fn sender(&self) -> Result<Sender, Error> {
        Ok(self.client().sender(self.id()?))
    }

    /// Puts a message whose payload is read from a source while it is sent; see
    /// [`Client::put_from`](crate::Client::put_from).
    pub fn put_from(
        &self,
        message: &NewMessage<'_>,
        length: u64,
        source: impl std::io::Read,
    ) -> Result<Placed, Error> {
        self.named.note(self.client().put_from(self.id()?, message, length, source))
    }
}

#[cfg(feature = "tokio")]
impl crate::tokio::Queue {
    /// Subscribes to the messages of a group. A delivery that is dropped returns its unsettled
    /// messages.
    pub async fn subscribe(
        &self,
        options: &SubscribeOptions,
    ) -> Result<crate::tokio::Subscription, Error> {
        let queue = self.id().await?;
        self.named.note(self.client().begin(queue, options, true).await)
    }

    /// A sender that puts single messages into the queue in batches.
    pub async fn sender(&self) -> Result<crate::tokio::Sender, Error> {
        Ok(self.client().sender(self.id().await?))
    }

    /// Puts a message whose payload is read from a source while it is sent.
    pub async fn put_from(
        &self,
        message: &NewMessage<'_>,
        length: u64,
        source: impl ::tokio::io::AsyncRead + Unpin,
    ) -> Result<Placed, Error> {
        let queue = self.id().await?;
        self.named.note(self.client().put_from(queue, message, length, source).await)
    }
}
