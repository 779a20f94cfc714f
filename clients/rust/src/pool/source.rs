//! Gets jobs from a queue, as many as the pool wants, and waits for the queue if it is not there.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ringway_protocol::options::PoolKind;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{Claim, Delivered, Lease, News, Outlet};
use crate::tokio::{Client, Subscription};
use crate::{Code, Error, GroupId, Message, QueueId, SubscribeOptions, Taken};

/// The number of the source for the pool's own queue.
pub const MAIN: usize = 0;
/// The longest lease. Requests on its connection show that the pool is alive.
pub const LEASE: Duration = Duration::from_secs(12 * 3600);
/// Bytes of messages that the pool may have from its queue, and from each of up to 32 further ones.
/// A connection can have 8 MiB.
const BYTES_MAX: u32 = 6 << 20;
const FURTHER_BYTES_MAX: u32 = 32 << 10;
/// The pause after an error.
pub const PAUSE: Duration = Duration::from_millis(500);
/// How often a source checks that its subscription still has its connection.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// How often it sends such a request, and after how long a pause the server may have given the pool
/// up. That needs 6 s at least.
const SHOW_LIFE_EVERY: Duration = Duration::from_secs(1);
const FROZEN_AFTER: Duration = Duration::from_secs(4);

/// Returns the id of the queue with a name. It is called before each subscription.
pub type Finder = Arc<dyn Fn(String) -> Found + Send + Sync>;
type Found = Pin<Box<dyn Future<Output = Result<QueueId, Error>> + Send>>;

/// Where jobs come from.
pub struct Source<J> {
    pub client: Client,
    pub queue: String,
    pub find: Finder,
    pub group: Option<String>,
    pub kind: PoolKind,
    /// Identifies it within the pool.
    pub number: usize,
    /// How many jobs the pool wants to have.
    pub credit: watch::Receiver<u32>,
    pub news: Outlet<J>,
    /// The sources of a pool share it.
    pub job_numbers: Arc<AtomicU64>,
}

/// Returns true if waiting does not help, since the address, a name or the token is wrong.
pub fn is_wrong_setting(error: &Error) -> bool {
    use std::io::ErrorKind::{InvalidData, InvalidInput};
    match error {
        Error::Connect { source, .. } => matches!(source.kind(), InvalidInput | InvalidData),
        Error::NotRingway { .. } | Error::Invalid(_) => true,
        _ => matches!(
            error.code(),
            Some(Code::Unauthorized | Code::Forbidden | Code::UnsupportedVersion)
        ),
    }
}

impl<J: Delivered> Source<J> {
    /// Passes jobs on for as long as the pool runs.
    pub async fn run(mut self) {
        let (mut has_subscribed, mut complaint) = (false, String::new());
        loop {
            let error = match self.subscribe().await {
                Ok((mut subscription, credit)) => {
                    if !std::mem::take(&mut complaint).is_empty() {
                        log::info!("getting jobs from {}", self.queue);
                    }
                    has_subscribed = true;
                    self.pass_on(&mut subscription, credit).await
                }
                Err(error) => error,
            };
            self.news.send(News::Detached(self.number));
            if self.number == MAIN && !has_subscribed && is_wrong_setting(&error) {
                return self.news.send(News::Refused(error));
            }
            if self.number != MAIN && error.code() == Some(Code::NoSuchQueue) {
                return;
            }
            // The server refuses the client's attempt to subscribe again without credit.
            let is_expected = error.code() == Some(Code::InvalidOption) && self.wanted() == 0;
            if !is_expected && error.to_string() != complaint {
                complaint = error.to_string();
                log::warn!("waiting for the queue {}: {complaint}", self.queue);
            }
            sleep(PAUSE).await;
        }
    }

    /// The credit that the subscription needs. One job at a time keeps further queues in order.
    fn wanted(&mut self) -> u32 {
        let credit = *self.credit.borrow_and_update();
        if self.number == MAIN { credit } else { credit.min(1) }
    }

    fn bytes(&self) -> u32 {
        if self.number == MAIN { BYTES_MAX } else { FURTHER_BYTES_MAX }
    }

    /// Subscribes as soon as the pool wants jobs. Returns the credit as well.
    async fn subscribe(&mut self) -> Result<(Subscription, u32), Error> {
        let queue = (self.find)(self.queue.clone()).await?;
        // While the group is missing too, the server has to know that a pool waits for this queue.
        if self.number == MAIN {
            self.news.send(News::Found(queue));
        }
        let group = match &self.group {
            None => GroupId::DEFAULT,
            Some(group) => self.client.group(queue, group).await?,
        };
        let messages = loop {
            match self.wanted() {
                0 => self.credit_changes().await,
                messages => break messages,
            }
        };
        self.news.send(News::Credit(self.number, messages));
        let (bytes, lease) = (self.bytes(), Duration::from_millis(self.kind.lease_ms().into()));
        let options = SubscribeOptions { group, messages, bytes, lease, ..Default::default() };
        let mut subscription = self.client.subscribe(queue, &options).await?;
        subscription.inner.is_of_pool = true;
        Ok((subscription, messages))
    }

    async fn credit_changes(&mut self) {
        if self.credit.changed().await.is_err() {
            // The pool has ended, and this task ends with the program.
            std::future::pending().await
        }
    }

    /// Passes on deliveries and changes of the credit until the subscription fails.
    async fn pass_on(&mut self, subscription: &mut Subscription, credit: u32) -> Error {
        let mut states = self.client.watch();
        // The client subscribes again by itself, so each connection has another id.
        let (mut attachment, mut credit) = ((subscription.id(), 0), Some(credit));
        self.news.send(News::Attached(self.number));
        let mut alive = Instant::now();
        loop {
            let wanted = self.wanted();
            if credit != Some(wanted) {
                if let Err(error) = self.set_credit(subscription, credit, wanted).await {
                    return error;
                }
                credit = Some(wanted);
                continue;
            }
            let next = tokio::select! {
                biased;
                () = self.credit_changes() => Ok(None),
                next = subscription.next(CHECK_EVERY) => next,
                _ = states.next() => Ok(None),
            };
            let now = (subscription.id(), subscription.restored());
            if std::mem::replace(&mut attachment, now) != now {
                self.news.send(News::Detached(self.number));
                if now.0.is_some() {
                    self.news.send(News::Attached(self.number));
                    credit = None;
                }
            }
            if alive.elapsed() >= SHOW_LIFE_EVERY {
                // Deliveries that have waited in the socket may belong to other pools by now.
                if alive.elapsed() < FROZEN_AFTER {
                    subscription.inner.show_life();
                } else if let Err(error) = subscription.inner.confirm().await {
                    return error;
                }
                alive = Instant::now();
            }
            match next {
                Ok(Some(taken)) => self.add_jobs(taken).await,
                Ok(None) => {}
                Err(error) => return error,
            }
        }
    }

    /// Changes the credit. The pool hears of a higher one before the server does, and of a lower
    /// one after the last delivery that the higher one has allowed.
    async fn set_credit(
        &self,
        subscription: &mut Subscription,
        before: Option<u32>,
        wanted: u32,
    ) -> Result<(), Error> {
        if subscription.id().is_none() {
            return subscription.credit(wanted, self.bytes()).await;
        }
        if before.is_some_and(|before| before < wanted) {
            self.news.send(News::Credit(self.number, wanted));
            return subscription.credit(wanted, self.bytes()).await;
        }
        self.news.send(News::Credit(self.number, before.unwrap_or(u32::MAX)));
        subscription.credit(wanted, self.bytes()).await?;
        while wanted == 0
            && let Some(taken) = subscription.next(Duration::ZERO).await?
        {
            self.add_jobs(taken).await;
        }
        self.news.send(News::Credit(self.number, wanted));
        Ok(())
    }

    async fn add_jobs(&self, taken: Taken) {
        let (count, arrived) = (taken.count(), Instant::now());
        let first = self.job_numbers.fetch_add(count.into(), Ordering::Relaxed);
        let (taken, mut jobs) = (Arc::new(taken), Vec::with_capacity(count as usize));
        for (message, offset) in taken.with_offsets() {
            let lease = Lease {
                taken: Arc::clone(&taken),
                index: message.index,
                offset,
                source: self.number,
                is_detached: false,
                is_followed: None,
            };
            let number = first + u64::from(message.index);
            let job = |message: &Message<'_>, blob: &[u8]| {
                J::new(Claim::new(number, lease, message, arrived), message, blob)
            };
            if message.record.blob().is_none() {
                jobs.push(job(&message, &[]));
                continue;
            }
            // The jobs before this one do not wait for its payload.
            self.news.send(News::Jobs(std::mem::take(&mut jobs)));
            let mut blob = Vec::new();
            match self.client.load(&taken, &message, &mut blob).await.map(drop) {
                Ok(()) => jobs.push(job(&message.with_blob(&blob), &blob)),
                Err(error) => self.news.send(News::Unreadable(Box::new(job(&message, &[])), error)),
            }
        }
        self.news.send(News::Jobs(jobs));
    }
}
