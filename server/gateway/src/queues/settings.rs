//! The requests about a queue's settings, single deliveries, and moves in the background.

use super::{Queues, Refused};
use ringway_protocol::request::{Browse, MessageState};
use ringway_protocol::{GroupId, QueueId, Request};
use ringway_requests::queues::Ask;
use ringway_requests::words;
use ringway_shards::gateway::OwnedReply;
use serde::de::DeserializeOwned;

impl Queues {
    pub async fn ask_about<T: DeserializeOwned>(
        &self,
        queue: QueueId,
        ask: Ask,
    ) -> Result<T, Refused> {
        self.control_of(queue, &words::Ask::Queue(ask)).await
    }

    /// Returns a page of the default group's leased messages.
    pub async fn leased(
        &self,
        queue: QueueId,
        cursor: u64,
        limit: u32,
    ) -> Result<OwnedReply, Refused> {
        let (group, state) = (GroupId::DEFAULT, MessageState::Leased);
        let browse = Browse { queue, group, state, cursor, limit, bytes_max: 0 };
        Ok(self.session.ask(Request::Browse(browse)).await?)
    }
}
