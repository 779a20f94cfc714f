//! Both faces of the client behind one, so that callers are written once.

use std::time::Duration;

use ringway_client::{
    Batch, Client, Error, NewMessage, Placed, Producer, QueueId, Range, Retry, Settlement,
    SubscribeOptions, Subscription, TakeOptions, Taken, tokio as tasks,
};

/// A client that any number of callers share.
#[derive(Clone)]
pub enum Face {
    /// For threads.
    Threads(Client),
    /// For tasks.
    Tasks(tasks::Client),
}

/// Calls one or the other.
macro_rules! either {
    ($face:expr, $client:ident => $call:expr) => {
        match $face {
            Face::Threads($client) => $call,
            Face::Tasks($client) => $call.await,
        }
    };
}

impl Face {
    /// Finds a queue by its name. The client does not remember it, and so restores no queue after a
    /// restart by itself: the history has to name the queue that each message went to.
    pub async fn find(&self, name: &str) -> Result<Option<QueueId>, Error> {
        let listed = either!(self, client => client.list(name))?;
        Ok(listed.iter().find(|listed| listed.name == name).map(|listed| listed.queue))
    }

    /// Puts a batch.
    pub async fn put(&self, queue: QueueId, batch: &Batch) -> Result<Placed, Error> {
        either!(self, client => client.put_batch(queue, batch))
    }

    /// Puts a batch under the caller's own numbers.
    pub async fn put_as(
        &self,
        queue: QueueId,
        producer: Producer,
        batch: &Batch,
    ) -> Result<Placed, Error> {
        either!(self, client => client.put_as(queue, producer, batch))
    }

    /// Puts single messages as a sender gathers them.
    pub async fn send(&self, queue: QueueId, payloads: Vec<Vec<u8>>) -> Result<(), Error> {
        let mut messages = payloads.iter().map(NewMessage::new);
        match self {
            Face::Threads(client) => {
                let sender = client.sender(queue);
                messages.try_for_each(|message| sender.send(&message))?;
                sender.flush()
            }
            Face::Tasks(client) => {
                let sender = client.sender(queue);
                for message in messages {
                    sender.send(&message).await?;
                }
                sender.flush().await
            }
        }
    }

    /// Takes messages.
    pub async fn take(&self, queue: QueueId, options: &TakeOptions) -> Result<Taken, Error> {
        either!(self, client => client.take(queue, options))
    }

    /// Acknowledges messages.
    pub async fn ack(&self, taken: &Taken, range: Range) -> Result<Settlement, Error> {
        either!(self, client => client.ack(taken, &[range])).or_else(Error::allow_late)
    }

    /// Gives messages back, to come again soon.
    pub async fn nack(&self, taken: &Taken, range: Range) -> Result<Settlement, Error> {
        let soon = Retry::After(Duration::from_millis(1));
        either!(self, client => client.nack_with(taken, &[range], soon)).or_else(Error::allow_late)
    }

    /// Subscribes to a queue.
    pub async fn subscribe(
        &self,
        queue: QueueId,
        options: &SubscribeOptions,
    ) -> Result<Pushed, Error> {
        Ok(match self {
            Face::Threads(client) => Pushed::Threads(client.subscribe(queue, options)?),
            Face::Tasks(client) => Pushed::Tasks(client.subscribe(queue, options).await?),
        })
    }
}

/// A subscription of either face.
pub enum Pushed {
    /// For threads.
    Threads(Subscription),
    /// For tasks.
    Tasks(tasks::Subscription),
}

impl Pushed {
    /// What came, or comes in time.
    pub async fn next(&mut self, wait: Duration) -> Result<Option<Taken>, Error> {
        match self {
            Pushed::Threads(pushed) => pushed.next(wait),
            Pushed::Tasks(pushed) => pushed.next(wait).await,
        }
    }

    /// How often it was made anew.
    pub fn restored(&self) -> u64 {
        match self {
            Pushed::Threads(pushed) => pushed.restored(),
            Pushed::Tasks(pushed) => pushed.restored(),
        }
    }
}
