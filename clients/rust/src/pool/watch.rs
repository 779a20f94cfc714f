//! Learns from the server which jobs were cancelled, and whether the queue has limits.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use super::{News, Outlet, PAUSE};
use crate::Error;
use crate::tokio::Client;

/// Asks about the queue of a pool, with one request at a time.
pub struct Watcher<J> {
    pub client: Client,
    pub queue: String,
    pub news: Outlet<J>,
    /// Notified when the pool has found its queue.
    pub wanted: Arc<Notify>,
}

impl<J> Watcher<J> {
    /// Runs for as long as the pool does.
    pub async fn run(self) {
        self.wanted.notified().await;
        loop {
            let Err(error) = self.follow().await;
            self.news.send(News::Watched(None));
            // The source logs a missing server, queue or permission.
            log::debug!("the pool cannot ask for cancelled jobs: {error}");
            timeout(PAUSE, self.wanted.notified()).await.unwrap_or_default();
        }
    }

    /// Passes all news on to the pool.
    async fn follow(&self) -> Result<Infallible, Error> {
        let Self { client, queue, news, .. } = self;
        let queue = client.queue(queue);
        let mut known = queue.watch_jobs().await?;
        loop {
            news.send(News::Watched(Some(known.limited)));
            self.pass_on(known.cancelling.clone()).await?;
            known = queue.wait_for_cancellations(&known, Duration::MAX).await?;
        }
    }

    /// Tells the pool of cancelled jobs.
    async fn pass_on(&self, sequences: Vec<u64>) -> Result<(), Error> {
        let Self { client, queue, news, .. } = self;
        if sequences.is_empty() {
            news.send(News::Cancelled(None));
            return Ok(());
        }
        // A queue that is only in memory uses its sequences again, under another id.
        let queue = client.open(queue).await?;
        news.send(News::Cancelled(Some((queue, sequences.into_iter().collect()))));
        Ok(())
    }
}
