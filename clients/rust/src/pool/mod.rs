//! What a pool of workers says to the server, whatever runs its jobs. [`Work`](crate::Work) and the
//! program `ringway work` share it. It is no part of the supported API.
//!
//! | file | purpose |
//! |---|---|
//! | `claim` | a delivered job, and how it is recognized when it is delivered again |
//! | `source`, `demand` | gets jobs from the queue, and how many |
//! | `watch` | cancelled jobs, and whether the queue has limits |
//! | `orphans` | the same for running jobs whose subscription has ended |
//! | `consent` | when the server has to hear that a job begins |
//! | `settle`, `progress` | tells the server the outcomes of jobs |
//! | `report` | what `ringway work ls` shows |
//!
//! These run as tasks and send [`News`] to one loop, which owns the state of the pool.

mod claim;
mod consent;
mod demand;
mod orphans;
mod progress;
pub mod report;
mod settle;
mod source;
mod watch;

use std::collections::HashSet;
use std::sync::Arc;

pub use ringway_protocol::options::PoolKind;

pub(crate) use self::claim::ByIdentity;
pub use self::claim::{Claim, Identity, Lease};
pub use self::consent::{Consent, Verdict};
pub use self::demand::Demand;
pub use self::settle::{JobError, Settled, Settler};
pub use self::source::{Finder, LEASE, MAIN, PAUSE, Source, is_wrong_setting};
pub use self::watch::Watcher;
use crate::{Error, JobBegun, Message, QueueId};

/// A job in the form in which a pool runs it.
pub trait Delivered: Send + 'static {
    /// `message` has the whole payload. `blob` has its bytes as they were stored, if it is long.
    fn new(claim: Claim, message: &Message<'_>, blob: &[u8]) -> Self;
}

/// What the loop of a pool hears from the server.
#[derive(Debug)]
pub enum News<J> {
    /// The pool's queue has this id.
    Found(QueueId),
    /// The pool cannot work with its settings.
    Refused(Error),
    /// The queue has this limit of deliveries.
    Described(u32),
    /// Whether the queue has limits; `None` if the question has failed.
    Watched(Option<bool>),
    /// The jobs with these sequences were cancelled.
    Cancelled(Option<(QueueId, HashSet<u64>)>),
    /// This job runs without a subscription, and was cancelled.
    Revoked(Identity),
    /// A source has subscribed to its queue.
    Attached(usize),
    /// The subscription of a source has ended.
    Detached(usize),
    /// The subscription of a source has at most this credit.
    Credit(usize, u32),
    Jobs(Vec<J>),
    /// The long payload of a job could not be read.
    Unreadable(Box<J>, Error),
    /// The server has replied whether the job with this number may begin.
    Begun(u64, Result<JobBegun, Error>),
    Settled(Settled),
}

/// Where tasks send their news.
pub struct Outlet<J>(Arc<dyn Fn(News<J>) + Send + Sync>);

impl<J> Outlet<J> {
    pub fn new(send: impl Fn(News<J>) + Send + Sync + 'static) -> Self {
        Self(Arc::new(send))
    }

    pub fn send(&self, news: News<J>) {
        (self.0)(news);
    }
}

impl<J> Clone for Outlet<J> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}
