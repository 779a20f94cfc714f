//! The requests about a queue's settings, single deliveries, and moves in the background.

use super::{Queues, Refused};
use ringway_jobs::queues::Ask;
use ringway_jobs::words::{self, from_json, to_json};
use ringway_protocol::{QueueId, Reply, Request};
use serde::de::DeserializeOwned;

impl Queues {
    pub async fn ask_about<T: DeserializeOwned>(
        &self,
        queue: QueueId,
        ask: Ask,
    ) -> Result<T, Refused> {
        let request = Request::Control { queue, ask: &to_json(&words::Ask::Queue(ask)) };
        let reply = self.ask(request, read!(Reply::Control(reply) => from_json(reply))).await?;
        Ok(reply.expect("a shard replies to what it was asked"))
    }
}
