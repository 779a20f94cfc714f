//! Reads messages of NATS.

use std::sync::Arc;

use async_nats::jetstream::{self, AckKind, consumer::Info};
use async_nats::{Client, HeaderMap, Subject, Subscriber};
use futures_util::future::select_all;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::consumers::Consumers;
use super::reader::Reader;
use super::{connect, ended, failed, flush};
use crate::bridge::{self, Source, Trouble, Verdict};
use crate::message::{Message, has_room, mark};
use crate::settings::Bridge;
use crate::status::Status;

/// The streams of JetStream that store a subject. They take turns with their batches.
pub struct StreamSource {
    client: Client,
    readers: Vec<Reader>,
    consumers: watch::Receiver<Vec<Info>>,
    /// Distinguishes the messages from those of another server.
    mark: String,
    _observer: JoinSet<()>,
}

impl StreamSource {
    pub async fn connect(bridge: &Bridge, status: &Arc<Status>) -> Result<Self, Trouble> {
        let (client, subject) = connect(bridge, status).await?;
        let (context, group) = (jetstream::new(client.clone()), bridge.group.clone());
        let all = Consumers { context, subject, group, status: Arc::clone(status) };
        let (found, consumers) = watch::channel(all.find().await?);
        let mut observer = JoinSet::new();
        observer.spawn(all.observe(found));
        let mark = mark(&bridge.from);
        let mut source = Self { client, readers: Vec::new(), consumers, mark, _observer: observer };
        source.follow().await?;
        Ok(source)
    }

    /// Gives each consumer a reader, and drops those of consumers that are gone.
    async fn follow(&mut self) -> Result<(), Trouble> {
        let consumers = self.consumers.borrow_and_update().clone();
        let is_same = |one: &Info, other: &Info| {
            one.stream_name == other.stream_name && one.name == other.name
        };
        self.readers.retain(|reader| consumers.iter().any(|it| is_same(it, &reader.consumer)));
        for consumer in consumers {
            match self.readers.iter_mut().find(|reader| is_same(&reader.consumer, &consumer)) {
                Some(reader) => reader.consumer = consumer,
                None => self.readers.push(Reader::new(&self.client, consumer, &self.mark).await?),
            }
        }
        Ok(())
    }
}

/// The subjects that acknowledge the messages of a batch.
pub struct Receipt {
    client: Client,
    replies: Vec<Subject>,
}

impl Receipt {
    async fn tell(&self, kind: AckKind) -> Result<(), Trouble> {
        let told = async {
            for reply in &self.replies {
                self.client.publish(reply.clone(), kind.into()).await.map_err(failed)?;
            }
            flush(&self.client).await
        };
        tokio::time::timeout(super::ANSWER_WITHIN, told).await.map_err(failed)?
    }
}

impl bridge::Receipt for Receipt {
    async fn hold(&self) -> Result<(), Trouble> {
        self.tell(AckKind::Progress).await
    }

    async fn settle(self, _: &[Verdict]) -> Result<(), Trouble> {
        self.tell(AckKind::Ack).await
    }
}

impl Source for StreamSource {
    type Receipt = Receipt;

    async fn next(&mut self) -> Result<(Vec<Message>, Receipt), Trouble> {
        loop {
            if self.readers.is_empty() {
                return Err(failed("no stream stores the subject"));
            }
            let any = select_all(self.readers.iter_mut().map(|reader| Box::pin(reader.ready())));
            let index = tokio::select! {
                biased;
                trouble = ended(&self.client) => return Err(trouble),
                changed = self.consumers.changed() => changed.map(|()| None).map_err(failed)?,
                ready = any.map(|(ready, index, _)| ready.map(|()| index)) => Some(ready?),
            };
            let Some(index) = index else {
                self.follow().await?;
                continue;
            };
            let (batch, replies): (Vec<_>, _) =
                self.readers[index].take().await?.into_iter().unzip();
            self.readers[index..].rotate_left(1);
            if !batch.is_empty() {
                return Ok((batch, Receipt { client: self.client.clone(), replies }));
            }
        }
    }
}

/// A subscription to a subject whose messages no server stores.
pub struct CoreSource {
    client: Client,
    messages: Subscriber,
}

impl CoreSource {
    pub async fn connect(bridge: &Bridge, status: &Arc<Status>) -> Result<Self, Trouble> {
        let (client, subject) = connect(bridge, status).await?;
        let messages = client.queue_subscribe(subject, bridge.group.clone()).await;
        let messages = messages.map_err(failed)?;
        Ok(Self { client, messages })
    }
}

/// Without a stream there is nothing to settle.
pub struct NoReceipt;

impl bridge::Receipt for NoReceipt {
    async fn hold(&self) -> Result<(), Trouble> {
        Ok(())
    }

    async fn settle(self, _: &[Verdict]) -> Result<(), Trouble> {
        Ok(())
    }
}

impl Source for CoreSource {
    type Receipt = NoReceipt;

    async fn next(&mut self) -> Result<(Vec<Message>, NoReceipt), Trouble> {
        let first = tokio::select! {
            biased;
            first = self.messages.next() => first,
            _ = ended(&self.client) => None,
        };
        let lost = "the connection has ended, and messages may be lost";
        let first = first.ok_or_else(|| failed(lost))?;
        let mut bytes = first.payload.len();
        let mut batch = vec![filled(Message::default(), &first)];
        while has_room(batch.len(), bytes)
            && let Some(Some(next)) = self.messages.next().now_or_never()
        {
            bytes += next.payload.len();
            batch.push(filled(Message::default(), &next));
        }
        Ok((batch, NoReceipt))
    }
}

/// Adds what NATS knows about a message.
pub fn filled(mut message: Message, read: &async_nats::Message) -> Message {
    message.payload = read.payload.clone();
    let headers = read.headers.iter().flat_map(HeaderMap::iter);
    for (name, values) in headers {
        let name: &str = name.as_ref();
        values.iter().for_each(|value| message.add_header(name, value.as_str().as_bytes()));
    }
    message.set_subject(&read.subject);
    message
}
