//! What the tests do with NATS themselves.

use std::time::Duration;

use async_nats::HeaderMap;
use async_nats::jetstream::{self, Context, consumer::pull, stream};
use futures_util::StreamExt;
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::servers::{PATIENCE, Server, until};

/// A client of NATS for a thread.
pub struct Nats {
    pub runtime: Runtime,
    client: async_nats::Client,
    pub context: Context,
}

impl Nats {
    pub fn new(server: &Server) -> Self {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        let options = async_nats::ConnectOptions::new().connection_timeout(PATIENCE);
        let client = runtime.block_on(options.connect(&server.address)).unwrap();
        let entered = runtime.enter();
        let context = jetstream::ContextBuilder::new().timeout(PATIENCE).ack_timeout(PATIENCE);
        let context = context.build(client.clone());
        drop(entered);
        Self { runtime, client, context }
    }

    /// Creates a stream, once JetStream is ready.
    pub fn create(&self, name: &str, subject: &str) {
        let config = || stream::Config {
            name: name.to_owned(),
            subjects: vec![subject.to_owned()],
            max_message_size: 100_000,
            duplicate_window: Duration::from_secs(3600),
            ..stream::Config::default()
        };
        until("the stream exists", || {
            self.runtime.block_on(self.context.create_stream(config())).is_ok()
        });
    }

    pub fn delete(&self, name: &str) {
        self.runtime.block_on(self.context.delete_stream(name)).unwrap();
    }

    /// The number of messages of a stream. After a restart it waits until the server has the
    /// stream again.
    pub fn count(&self, name: &str) -> usize {
        let mut count = None;
        until("JetStream is ready", || {
            // A request is lost if the client has not noticed the restart yet.
            let stream =
                async { timeout(Duration::from_secs(5), self.context.get_stream(name)).await };
            let stream = self.runtime.block_on(stream).ok().and_then(Result::ok);
            count = stream.map(|stream| stream.cached_info().state.messages as usize);
            count.is_some()
        });
        count.unwrap()
    }

    /// Publishes a message, and waits until it is stored.
    pub fn publish(&self, subject: &str, payload: &str, headers: &[(&str, &str)]) {
        let mut map = HeaderMap::new();
        headers.iter().for_each(|(name, value)| map.append(*name, *value));
        let (subject, payload) = (subject.to_owned(), payload.to_owned().into());
        let stored = async {
            self.context.publish_with_headers(subject, map, payload).await.unwrap().await.unwrap()
        };
        self.runtime.block_on(stored);
    }

    /// Publishes a message that no stream needs to store.
    pub fn send(&self, subject: &str, payload: &str) {
        let (subject, payload) = (subject.to_owned(), payload.to_owned().into());
        self.runtime.block_on(async {
            self.client.publish(subject, payload).await.unwrap();
            self.client.flush().await.unwrap();
        });
    }

    /// Subscribes before any message that this client sends later.
    pub fn subscribe(&self, subject: &str) -> async_nats::Subscriber {
        self.runtime.block_on(self.client.subscribe(subject.to_owned())).unwrap()
    }

    /// All messages of a stream, in order.
    pub fn messages(&self, name: &str) -> Vec<async_nats::jetstream::Message> {
        let count = self.count(name);
        self.runtime.block_on(async {
            let stream = self.context.get_stream(name).await.unwrap();
            let ack_policy = jetstream::consumer::AckPolicy::None;
            let config =
                pull::Config { ack_policy, inactive_threshold: PATIENCE, ..Default::default() };
            let consumer = stream.create_consumer(config).await.unwrap();
            // Without heartbeats, which a busy host can delay.
            let messages = consumer.batch().max_messages(count).expires(PATIENCE);
            let messages = messages.messages().await.unwrap().take(count);
            let all = messages.map(|message| message.unwrap()).collect();
            timeout(PATIENCE, all).await.unwrap()
        })
    }
}
