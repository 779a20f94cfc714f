//! [`Work`]: runs a handler for each job of a queue, in this process.

mod job;
mod supervisor;

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use tokio::sync::{oneshot, watch};

pub use self::job::{FailedJob, Failure, IntoResult, Running};
use self::supervisor::Supervisor;
use crate::blocking::now;
use crate::error::{Error, invalid};
use crate::held::{self, HELD};
use crate::link::Link;
use crate::link::state::ClientState;
use crate::pool::Finder;
use crate::queue::Named;
use crate::{Code, Options};

/// The most jobs that run at a time.
const CONCURRENCY_MAX: usize = 16_384;

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;
type Handler = Arc<dyn Fn(Running) -> Boxed<Result<Vec<u8>, Failure>> + Send + Sync>;

impl crate::tokio::Queue {
    /// Runs a handler for each job, in up to `concurrency` tasks. Await the result to begin.
    ///
    /// ```no_run
    /// # use ringway_client::{Error, tokio::Client};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// client.queue("prices").work(64, async |job| {
    ///     let cents: u64 = str::from_utf8(job.payload())?.parse()?;
    ///     Ok((cents * 119 / 100).to_string())
    /// }).await
    /// # }
    /// ```
    pub fn work<F, R>(
        &self,
        concurrency: usize,
        handler: impl Fn(Running) -> F + Send + Sync + 'static,
    ) -> Work
    where
        F: Future<Output = Result<R, Failure>> + Send + 'static,
        R: IntoResult,
    {
        let handler = move |job: Running| {
            let held = held::value(job.sequence, job.taken.queue);
            let answer = HELD.scope(held.clone(), HELD.sync_scope(held, || handler(job)));
            Box::pin(async move { answer.await.map(R::into_result) }) as _
        };
        let hub = Arc::clone(&self.named.hub);
        let find: Finder = Arc::new(move |name| {
            let hub = Arc::clone(&hub);
            Box::pin(async move { hub.open_or_restore(&name).await })
        });
        Work::new(&self.named, find, concurrency, Arc::new(handler))
    }
}

impl crate::Queue {
    /// Runs a handler for each job, in up to `concurrency` threads. [`Work::run`] begins.
    ///
    /// ```no_run
    /// # let client = ringway_client::Client::connect("127.0.0.1:7311", &Default::default())?;
    /// client.queue("mail").work(8, |job| Ok(println!("{:?}", job.payload()))).run()?;
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    pub fn work<R: IntoResult>(
        &self,
        concurrency: usize,
        handler: impl Fn(Running) -> Result<R, Failure> + Send + Sync + 'static,
    ) -> Work {
        let handler = Arc::new(move |job: Running| {
            HELD.sync_scope(held::value(job.sequence, job.taken.queue), || handler(job))
                .map(R::into_result)
        });
        let in_thread = move |job| {
            let handler = Arc::clone(&handler);
            let thread = tokio::task::spawn_blocking(move || handler(job));
            Box::pin(async move {
                thread.await.unwrap_or_else(|error| match error.try_into_panic() {
                    Ok(panic) => std::panic::resume_unwind(panic),
                    Err(error) => Err(error.into()),
                })
            }) as _
        };
        let hub = Arc::clone(&self.named.hub);
        let find: Finder = Arc::new(move |name| {
            let (hub, (tell, told)) = (Arc::clone(&hub), oneshot::channel());
            // A runtime that ends would wait for a thread of its own.
            let started = thread::Builder::new().name("ringway-work".into());
            let started = started.spawn(move || _ = tell.send(now(hub.open_or_restore(&name))));
            Box::pin(async move {
                started.map_err(|error| Error::Io(Arc::new(error)))?;
                told.await.expect("the thread sends its result")
            })
        });
        Work { has_threads: true, ..Work::new(&self.named, find, concurrency, Arc::new(in_thread)) }
    }
}

/// A pool of workers in this process. It needs only the permission to take, and waits for its
/// server, its queue and its group. It does not create the queue.
///
/// A job continues through a restart or a failover of the server. Within one pool and its
/// [time limit](Work::timeout), a job never overlaps itself or another job of its key or session.
///
/// A handler's put that repeats its own job, by its id or deduplication id, fails with `Conflict`.
///
/// The pool runs until it is [drained](Work::drain). It fails if its client is closed, if
/// outcomes could not be stored during the drain, or if the token, the certificates, the permission
/// or an argument is wrong at the start. Dropping its future drops the running handlers, and their
/// jobs return to the queue as after a crash.
#[must_use = "a pool does nothing until it is awaited or run"]
pub struct Work {
    /// The address, the options and the state of the client that has made it.
    home: (String, Arc<Options>, Arc<ClientState>),
    queue: String,
    find: Finder,
    concurrency: usize,
    handler: Handler,
    /// Whether the handlers run in threads, which cannot be ended.
    has_threads: bool,
    group: Option<String>,
    attempts_max: u32,
    timeout: Option<Duration>,
    moves_sessions: bool,
    drain_timeout: Duration,
    drain: Drain,
    until: Option<Boxed<()>>,
}

/// Ends a [`Work`] from any thread.
#[derive(Clone, Debug, Default)]
pub struct Drain(watch::Sender<bool>);

impl Drain {
    /// Lets the pool begin no more jobs. It ends when the running ones have ended, and their
    /// outcomes are stored.
    pub fn begin(&self) {
        self.0.send_replace(true);
    }
}

impl Work {
    fn new<L: Link>(queue: &Named<L>, find: Finder, concurrency: usize, handler: Handler) -> Self {
        let hub = &queue.hub;
        Self {
            home: (
                hub.address_given().to_owned(),
                Arc::clone(&hub.options),
                Arc::clone(&hub.state),
            ),
            queue: queue.name().to_owned(),
            find,
            has_threads: false,
            concurrency,
            handler,
            group: None,
            attempts_max: 0,
            timeout: None,
            moves_sessions: false,
            drain_timeout: Duration::from_secs(30),
            drain: Drain::default(),
            until: None,
        }
    }

    /// Works as a member of this group, instead of the group `default`.
    pub fn group(self, name: &str) -> Self {
        Self { group: Some(name.to_owned()), ..self }
    }

    /// Replaces the queue's limit of deliveries, for jobs without a limit of their own.
    pub fn attempts_max(self, attempts_max: u32) -> Self {
        Self { attempts_max, ..self }
    }

    /// Limits the time of an attempt, for jobs without the header `ringway-timeout`. The handler is
    /// then [cancelled](Running::cancelled). If it has not returned a second later, the job fails
    /// and frees its key. Up to 256 threads that still run do not count towards the concurrency.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Lets a session move to another pool after its job has waited a second for this one. The
    /// handler then has to ask [`Running::continues_session`] before it uses cached state.
    pub fn move_sessions(self) -> Self {
        Self { moves_sessions: true, ..self }
    }

    /// How long running jobs may continue in a drain before they are
    /// [cancelled](Running::cancelled). The default is 30 s.
    pub fn drain_timeout(self, drain_timeout: Duration) -> Self {
        Self { drain_timeout, ..self }
    }

    /// Drains the pool when this future is ready, such as `tokio::signal::ctrl_c()`.
    pub fn until(self, end: impl Future + Send + 'static) -> Self {
        Self { until: Some(Box::pin(async move { _ = end.await })), ..self }
    }

    /// Returns a handle with which another thread or task can drain the pool.
    pub fn drain(&self) -> Drain {
        self.drain.clone()
    }

    /// Runs the pool on this thread until it is drained. Async programs await the pool instead.
    pub fn run(self) -> Result<(), Error> {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let threads = self.concurrency.min(CONCURRENCY_MAX) + supervisor::ABANDONED_MAX;
        runtime.enable_all().max_blocking_threads(threads);
        let runtime = runtime.build().map_err(|error| Error::Io(Arc::new(error)))?;
        let outcome = runtime.block_on(self.into_future());
        // A handler that is over its time limit may never return.
        runtime.shutdown_background();
        outcome
    }
}

impl IntoFuture for Work {
    type Output = Result<(), Error>;
    type IntoFuture = Boxed<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            if !(1..=CONCURRENCY_MAX).contains(&self.concurrency) {
                return Err(invalid(Code::InvalidOption, "the concurrency is 1 to 16,384"));
            }
            Supervisor::run(self).await
        })
    }
}

impl std::fmt::Debug for Work {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Work").field("queue", &self.queue).finish_non_exhaustive()
    }
}
