//! Ringway's client: for threads, and for async programs on Tokio.
//!
//! - [`Client`]: every request of the protocol, one call each, from any number of threads at once.
//!   Start here.
//! - [`Queue`]: a queue by its name, with the same requests.
//! - `Queue::work`: runs a handler for each job, many at a time (feature `tokio`).
//! - [`Workflow`]: a workflow by its name.
//! - [`tokio::Client`]: the requests of [`Client`] as `async fn` (feature `tokio`).
//! - `grpc::Client`: queues over gRPC, for networks that only let HTTP/2 through (feature `grpc`).
//! - [`Sender`]: sends single messages in batches; [`Subscription`]: receives messages as soon as
//!   they are ready; [`Body`]: reads long payloads as a stream.
//! - [`Pipeline`]: many requests in flight on one connection, for programs that count nanoseconds.
//!
//! `docs/client.md` shows the first ten minutes. The crate needs `ringway-protocol` and nothing of
//! the server.
//!
//! # When a connection ends
//!
//! The client connects again by itself. It repeats a request on the next connection if the request
//! had not been sent completely, if repeating it is harmless, or if it is a put whose repeat the
//! queue detects (the queue has a deduplication window). Otherwise [`Error::fate_unknown`] is true:
//! the request may have been carried out, and the program decides whether to repeat it.
//!
//! # When the server is started again
//!
//! A server restores its queues. Ids and leases stay valid, and the client only connects again.
//!
//! With `--in-memory`, a restarted server knows neither the queues nor the ids of its predecessor.
//! The client restores each queue that it opened or declared when it is used next: it declares or
//! opens the queue, repeats its other declarations for it, and then the request. Old ids
//! keep working in this client. Other clients, and programs that stored an id, have to open the
//! queue by name. Leases end with their server: acknowledging one settles nothing, and the returned
//! counts say so.
//!
//! A queue that was deleted is not restored.
//!
//! # What a put promises
//!
//! A server with a data directory answers a put when its messages are synced to disk. A queue can
//! choose another [`Level`], and [`Placed::level`] says which one a put had:
//!
//! ```no_run
//! use ringway_client::{Client, Level, Options, QueueOptions};
//!
//! let client = Client::connect("127.0.0.1:7311", &Options::default())?;
//! let options = QueueOptions { level: Level::Written, ..QueueOptions::default() };
//! let clicks = client.declare("clicks", Some(options))?;
//! let placed = client.put(clicks, &["a click"])?;
//! assert!(placed.level >= Level::Written);
//! # Ok::<(), ringway_client::Error>(())
//! ```
//!
//! In options [`Level::Memory`] leaves the choice to the server, and [`Level::OnlyMemory`] is
//! memory in any case.
//!
//! # How it is built
//!
//! `wire/` implements the protocol of a connection without sockets, threads or clocks. `link/`
//! makes connections, routes requests and repeats them. `requests/` contains each request once.
//! `blocking/` and `tokio/` add sockets and the way in which callers wait.

mod address;
mod batch;
mod blocking;
mod error;
mod figures;
#[cfg(feature = "grpc")]
pub mod grpc;
mod held;
mod link;
mod new_message;
mod observer;
mod options;
mod pipeline;
mod placed;
#[cfg(feature = "tokio")]
#[doc(hidden)]
pub mod pool;
mod queue;
mod random;
mod requests;
mod taken;
#[cfg(feature = "tokio")]
pub mod tokio;
mod wire;
#[cfg(feature = "tokio")]
mod work;
mod workflow;

pub use address::{complete_address, hide_token, resolve_url};
pub use batch::Batch;
pub use blocking::{Body, Client, Sender, Subscription};
pub use error::Error;
pub use figures::FigureTable;
#[doc(hidden)]
pub use held::HOLDS_FILE_VARIABLE;
pub use link::state::{State, Watch};
pub use new_message::{IntoBytes, NewMessage};
pub use observer::{Observer, Step};
pub use options::{Options, Tls};
pub use pipeline::Pipeline;
pub use placed::{Placed, PlacedJob};
pub use queue::Queue;
pub use requests::{
    Answer, Bound, BrowseOptions, Browsed, DeadLetter, Described, Extended, Failed, Listed,
    ListedGroup, MoveOptions, MovedAll, Outcome, Paused, Progress, Renamed, Retry,
    SubscribeOptions, TakeOptions, Transferred,
};
pub use ringway_protocol::greeting::{ServerId, Welcome};
pub use ringway_protocol::record::{CORRELATION, PART, PARTS, REPLY_TO, SESSION};
pub use ringway_protocol::reply::{Published, PutOutcome, PutRun, Removal, Settlement, Standing};
pub use ringway_protocol::request::{
    GroupFlags, HeaderFilter, MessageState, Producer, Range, Start, Take,
};
pub use ringway_protocol::{
    Attribute, Code, FullPolicy, GroupId, LeaseId, Level, PriorityOrder, QueueId, QueueOptions,
    Record, Reply, Request, SpreadOrder, SubscriptionId,
};
/// The options of a queue by their names.
pub use ringway_requests::definition::{Patch as QueuePatch, Value as OptionValue};
/// What uses the memory and the disk of a server.
pub use ringway_requests::usage::{HostUsage, QueueUsage, Usage, Used};
/// The values of job control.
pub use ringway_requests::words::{
    Attributes as ScheduleAttributes, Begin as JobBegin, Begun as JobBegun, Controls,
    Failure as JobFailure, FullSchedule, Job, JobList, JobPage, LabelledJob,
    Refusal as ScheduleRefusal, Rule as ScheduleRule, Run as ScheduleRun, Schedule,
    State as JobState, Summary, Watched,
};
/// The ending of the names of queues that belong to workflows.
pub use ringway_workflows::SUFFIX as WORKFLOW_SUFFIX;
/// The states of workflows.
pub use ringway_workflows::words::{
    Counts as WorkflowCounts, Defined as WorkflowDefinition, List as WorkflowList,
    Page as WorkflowPage, State as WorkflowState, StepState as WorkflowStep,
};
pub use taken::{Message, Taken};
pub use wire::inbox::Inbox;
pub use wire::outbox::{Outbox, Template};
pub use wire::server::Server;
pub use wire::socket::Socket;
#[cfg(feature = "tokio")]
pub use work::{Drain, FailedJob, Failure, IntoResult, Running, Work};
pub use workflow::{StartOptions as WorkflowStart, Workflow};

/// Compiles the examples of `docs/client.md`.
#[cfg(all(doctest, feature = "tokio"))]
#[doc = include_str!(concat!(env!("MANUAL"), "/docs/client.md"))]
struct Page;
