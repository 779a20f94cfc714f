//! Lets the tasks of operators ask the shard.

use super::{Queues, Refused};
use ringway_operator::{Administered, Server};
use ringway_protocol::Tag;
use ringway_protocol::request::encode_remove;
use ringway_protocol::{Code, QueueId, Reply, Request};
use ringway_requests::definition::Patch;
use ringway_requests::words::Move;

impl Server for Queues {
    type Error = Refused;

    /// Other clients get a turn between two requests.
    async fn ask<T>(
        &self,
        request: Request<'_>,
        read: impl FnOnce(Reply<'_>) -> Option<T>,
    ) -> Result<T, Refused> {
        self.session.executor().give_way().await;
        let reply = Queues::ask(self, request, read).await?;
        reply.ok_or(Refused::new(Code::Unsupported, "a host of another version has replied"))
    }

    fn hold(&self, bytes: usize) -> Result<(), Refused> {
        Ok(self.listing.iter().try_for_each(|listing| listing.borrow_mut().grow(bytes))?)
    }

    fn refusal(code: Code, sentence: String) -> Refused {
        Refused::new(code, sentence)
    }

    fn code_of(error: &Refused) -> Option<Code> {
        Some(error.code)
    }
}

impl Administered for Queues {
    async fn declare_or_update(&self, name: &str, options: &Patch) -> Result<(), Refused> {
        self.declare(name, options.clone(), true).await.map(drop)
    }

    async fn remove_all(&self, queue: QueueId, sequences: &[u64]) -> Result<u32, Refused> {
        let write =
            |out: &mut Vec<u8>, number| encode_remove(queue, sequences, Tag::new(0, number), out);
        self.ask_with(write, read!(Reply::Removal(removal) => removal.removed)).await
    }

    async fn redrive_with(
        &self,
        (letters, _): (&str, QueueId),
        (name, value): (&str, &str),
    ) -> Result<u64, Refused> {
        let header = Some((name.into(), value.into()));
        Ok(self.move_back(letters, Move { header, ..Move::default() }).await?.0)
    }
}
