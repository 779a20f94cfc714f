//! The requests about a queue's settings, single deliveries, and moves in the background.

use super::{Queues, Refused};
use ringway_jobs::queues::Ask;
use ringway_jobs::words;
use ringway_protocol::QueueId;
use serde::de::DeserializeOwned;

impl Queues {
    pub async fn ask_about<T: DeserializeOwned>(
        &self,
        queue: QueueId,
        ask: Ask,
    ) -> Result<T, Refused> {
        self.control_of(queue, &words::Ask::Queue(ask)).await
    }
}
