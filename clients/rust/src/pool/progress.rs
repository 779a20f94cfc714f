//! Sends the progress of one job to the server, in order.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::Lease;
use crate::tokio::Client;
use crate::{Error, Outcome};

/// Bytes of the messages that wait for the server, and what each one counts beside its text.
const WAITING_BYTES_MAX: usize = 16 << 20;
const MESSAGE_BYTES: usize = 64;
/// How often a job may wait because the server refuses its progress for the moment, and how long.
/// The result follows the progress, so it must not wait for ever.
const PAUSES_MAX: u32 = 50;
const PAUSE: Duration = Duration::from_millis(100);

/// The progress of a job that is on its way.
pub struct Progress {
    messages: UnboundedSender<(Lease, Vec<u8>)>,
    waiting_bytes: Arc<AtomicUsize>,
    task: JoinHandle<()>,
    sequence: u64,
    has_overflowed: bool,
}

impl Progress {
    /// Without a caller that reads them all, only the newest of the waiting messages is sent.
    pub fn start(client: Client, sequence: u64, has_reader: bool) -> Self {
        let (messages, mut waiting) = unbounded_channel::<(Lease, Vec<u8>)>();
        let waiting_bytes = Arc::<AtomicUsize>::default();
        let bytes = Arc::clone(&waiting_bytes);
        let task = tokio::spawn(async move {
            let (mut pauses, mut has_failed) = (0, false);
            while let Some((lease, message)) = waiting.recv().await {
                if (has_reader || waiting.is_empty())
                    && let Err(error) = deliver(&client, &lease, &message, &mut pauses).await
                    && !std::mem::replace(&mut has_failed, true)
                {
                    log::warn!("progress of job {sequence} was left out: {error}");
                }
                bytes.fetch_sub(message.len() + MESSAGE_BYTES, Ordering::Relaxed);
            }
        });
        Self { messages, waiting_bytes, task, sequence, has_overflowed: false }
    }

    /// Sends a message after the earlier ones.
    pub fn send(&mut self, lease: &Lease, message: Vec<u8>) {
        let bytes = message.len() + MESSAGE_BYTES;
        if self.waiting_bytes.load(Ordering::Relaxed) < WAITING_BYTES_MAX
            && self.messages.send((lease.clone(), message)).is_ok()
        {
            self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        } else if !std::mem::replace(&mut self.has_overflowed, true) {
            log::warn!("progress of job {} was left out: there is too much", self.sequence);
        }
    }

    /// Waits until the server has answered all messages, or `is_skipped` turns true.
    pub async fn end(mut self, mut is_skipped: watch::Receiver<bool>) {
        drop(self.messages);
        let why = tokio::select! {
            biased;
            sent = &mut self.task => sent.err().map(|error| error.to_string()),
            _ = is_skipped.wait_for(|it| *it) => Some("the pool is ending".to_owned()),
        };
        self.task.abort();
        if let Some(why) = why {
            log::warn!("progress of job {} was left out: {why}", self.sequence);
        }
    }
}

async fn deliver(
    client: &Client,
    lease: &Lease,
    message: &[u8],
    pauses: &mut u32,
) -> Result<(), Error> {
    loop {
        match client.finish(&lease.taken, lease.range(), &Outcome::Progress(message)).await {
            Err(error) if error.retry_after().is_some() && *pauses < PAUSES_MAX => {
                *pauses += 1;
                tokio::time::sleep(PAUSE).await;
            }
            reply => return reply.or_else(Error::allow_late).map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_that_is_skipped_holds_no_result_back() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let (messages, task) = (unbounded_channel().0, tokio::spawn(std::future::pending()));
            let waiting_bytes = Arc::default();
            let endless =
                Progress { messages, waiting_bytes, task, sequence: 1, has_overflowed: false };
            let skips = watch::Sender::new(false);
            let mut end = std::pin::pin!(endless.end(skips.subscribe()));
            assert!(tokio::time::timeout(PAUSE, &mut end).await.is_err(), "it waits at first");
            skips.send_replace(true);
            assert!(tokio::time::timeout(Duration::from_secs(60), end).await.is_ok());
        });
    }
}
