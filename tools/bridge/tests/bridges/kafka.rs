//! What the tests do with Kafka themselves.

use std::collections::BTreeSet;
use std::time::Duration;

use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::message::{Header, Headers, Message as _, OwnedHeaders, OwnedMessage};
use rdkafka::producer::{BaseRecord, DefaultProducerContext, Producer, ThreadedProducer};
use rdkafka::{Offset, TopicPartitionList};

use crate::servers::{PATIENCE, until};

/// A client of Kafka.
pub struct Kafka {
    config: ClientConfig,
    producer: ThreadedProducer<DefaultProducerContext>,
}

/// What a test compares of a message.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Seen {
    pub key: Option<Vec<u8>>,
    pub payload: Option<Vec<u8>>,
    pub time: Option<i64>,
    pub headers: Vec<(String, Vec<u8>)>,
}

impl Kafka {
    pub fn new(servers: &str) -> Self {
        let mut config = ClientConfig::new();
        config.set("bootstrap.servers", servers).set("group.id", "reader");
        let producer = config.create().unwrap();
        Self { config, producer }
    }

    pub fn create(&self, topic: &str, partitions: i32) {
        let admin: AdminClient<DefaultClientContext> = self.config.create().unwrap();
        let topics = [NewTopic::new(topic, partitions, TopicReplication::Fixed(1))];
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let created = runtime.block_on(admin.create_topics(&topics, &AdminOptions::new()));
        created.unwrap()[0].as_ref().unwrap();
    }

    /// Produces messages, and waits until they are stored.
    pub fn produce(&self, topic: &str, messages: impl IntoIterator<Item = Seen>) {
        for Seen { key, payload, time, headers } in messages {
            let mut record: BaseRecord<'_, [u8], [u8]> = BaseRecord::to(topic);
            (record.key, record.payload) = (key.as_deref(), payload.as_deref());
            record.timestamp = time;
            let add = |all: OwnedHeaders, (key, value): &(String, Vec<u8>)| {
                all.insert(Header { key, value: Some(value) })
            };
            record.headers = Some(headers.iter().fold(OwnedHeaders::new(), add));
            while let Err((error, again)) = self.producer.send(record) {
                assert_eq!(error.rdkafka_error_code(), Some(RDKafkaErrorCode::QueueFull));
                std::thread::sleep(Duration::from_millis(1));
                record = again;
            }
        }
        self.producer.flush(PATIENCE).unwrap();
    }

    /// Reads so many messages of a topic, and makes sure that there are no more.
    pub fn read(&self, topic: &str, count: usize) -> Vec<Seen> {
        let mut read = Vec::new();
        until(&format!("{topic} has {count} messages"), || {
            read = self.read_all(topic);
            read.len() >= count
        });
        assert_eq!(read.len(), count, "{topic} has more messages");
        read
    }

    /// Reads all messages that a topic has now.
    pub fn read_all(&self, topic: &str) -> Vec<Seen> {
        let (consumer, mut read, mut ended) = (self.reader(topic), Vec::new(), BTreeSet::new());
        let partitions = consumer.assignment().unwrap().count();
        until(&format!("{topic} is read"), || {
            while let Some(next) = consumer.poll(Duration::ZERO) {
                match next {
                    Ok(message) => read.push(seen(&message.detach())),
                    Err(KafkaError::PartitionEOF(partition)) => _ = ended.insert(partition),
                    Err(_) => break,
                }
            }
            ended.len() == partitions
        });
        read
    }

    /// Reads all partitions from the beginning.
    pub fn reader(&self, topic: &str) -> BaseConsumer {
        let mut config = self.config.clone();
        let consumer: BaseConsumer = config.set("enable.partition.eof", "true").create().unwrap();
        let metadata = consumer.fetch_metadata(Some(topic), PATIENCE).unwrap();
        let mut partitions = TopicPartitionList::new();
        for partition in metadata.topics()[0].partitions() {
            partitions.add_partition_offset(topic, partition.id(), Offset::Beginning).unwrap();
        }
        consumer.assign(&partitions).unwrap();
        consumer
    }
}

fn seen(message: &OwnedMessage) -> Seen {
    let headers = message.headers().into_iter().flat_map(|headers| headers.iter());
    let header = |it: Header<'_, &[u8]>| (it.key.to_owned(), it.value.unwrap_or_default().to_vec());
    Seen {
        key: message.key().map(<[u8]>::to_vec),
        payload: message.payload().map(<[u8]>::to_vec),
        time: message.timestamp().to_millis(),
        headers: headers.map(header).collect(),
    }
}
