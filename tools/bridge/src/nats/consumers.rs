//! Keeps a durable consumer at each stream that stores a part of a bridge's subject, also at
//! streams that are created later, and tells the status how many messages they have.

use std::sync::Arc;
use std::time::Duration;

use async_nats::jetstream::consumer::{AckPolicy, Info, pull};
use async_nats::jetstream::stream::{ConsumerError, ConsumerErrorKind};
use async_nats::jetstream::{Context, ErrorCode};
use tokio::sync::watch;

use super::{failed, streams_of, subjects};
use crate::bridge::Trouble;
use crate::message::{MESSAGES_MAX, mark};
use crate::status::Status;

/// How long JetStream waits for an acknowledgement before it sends a message again, for example
/// because the bridge was killed. A batch on its way tells it more often that it is.
const ACK_WAIT: Duration = Duration::from_secs(15);
const OBSERVE_EVERY: Duration = Duration::from_secs(2);

/// The consumers of one bridge.
pub struct Consumers {
    pub context: Context,
    pub subject: String,
    pub group: String,
    pub status: Arc<Status>,
}

impl Consumers {
    /// Announces the consumers again and again.
    pub async fn observe(self, found: watch::Sender<Vec<Info>>) {
        loop {
            tokio::time::sleep(OBSERVE_EVERY).await;
            match self.find().await {
                Ok(all) => drop(found.send_replace(all)),
                Err(trouble) => self.status.note(&trouble.text),
            }
        }
    }

    /// Returns all consumers, and creates those that are missing. A stream that refuses its
    /// consumer is reported, and does not stop the others.
    pub async fn find(&self) -> Result<Vec<Info>, Trouble> {
        let (mut all, mut refusal) = (Vec::new(), None);
        for stream in streams_of(&self.context, &self.subject).await? {
            match self.find_at(&stream).await {
                Ok(consumers) => all.extend(consumers),
                Err(why) => refusal = Some(format!("the stream {stream} cannot be read: {why}")),
            }
        }
        match refusal.map(failed) {
            Some(trouble) if all.is_empty() => return Err(trouble),
            Some(trouble) => self.status.note(&trouble.text),
            None => {
                let waiting = all.iter().map(|it| it.num_pending + it.num_ack_pending as u64);
                self.status.observe(waiting.sum(), None);
            }
        }
        Ok(all)
    }

    async fn find_at(&self, stream: &str) -> Result<Vec<Info>, async_nats::Error> {
        match self.open(stream, &self.subject).await {
            // Before version 2.10 a filter may not overlap a subject of the stream only in part.
            Err(error) if has_code(&error, ErrorCode::CONSUMER_FILTER_NOT_SUBSET) => {
                let mut all = Vec::new();
                for stored in &self.context.get_stream(stream).await?.cached_info().config.subjects
                {
                    if let Some(filter) = subjects::common(stored, &self.subject) {
                        all.push(self.open(stream, &filter).await?);
                    }
                }
                Ok(all)
            }
            opened => Ok(vec![opened?]),
        }
    }

    async fn open(&self, stream: &str, filter: &str) -> Result<Info, ConsumerError> {
        let stream = self.context.get_stream_no_info(stream).await;
        let stream = stream.map_err(|_| ConsumerErrorKind::InvalidName)?;
        // Names of consumers have fewer characters. The subject is part of the name, because a
        // consumer keeps the one with which it was created.
        let valid = |it: char| if it.is_ascii_alphanumeric() || it == '-' { it } else { '_' };
        let group: String = self.group.chars().map(valid).collect();
        let durable = format!("{group}-{}", mark(format_args!("{} {filter}", self.group)));
        let options = |max_ack_pending| pull::Config {
            durable_name: Some(durable.clone()),
            filter_subject: filter.to_owned(),
            ack_policy: AckPolicy::Explicit,
            ack_wait: ACK_WAIT,
            max_ack_pending,
            ..pull::Config::default()
        };
        let wanted = options(4 * MESSAGES_MAX as i64);
        let consumer = match stream.get_or_create_consumer(&durable, wanted).await {
            // With 0 the server chooses a number within its limits.
            Err(error) if has_code(&error, ErrorCode::CONSUMER_MAX_PENDING_ACK_EXCESS) => {
                stream.get_or_create_consumer(&durable, options(0)).await
            }
            opened => opened,
        };
        Ok(consumer?.cached_info().clone())
    }
}

fn has_code(error: &ConsumerError, code: ErrorCode) -> bool {
    matches!(error.kind(), ConsumerErrorKind::JetStream(error) if error.error_code() == code)
}
