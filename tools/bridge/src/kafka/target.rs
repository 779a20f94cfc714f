//! Produces messages to a topic.
//!
//! librdkafka repeats what a broker has not confirmed, in order and without an end. So a batch ends
//! only when each message is stored, or can never be.
//!
//! It also repeats a message that a broker calls corrupt, and says so only in its log. A limit of
//! repeats would apply to all errors, and cost the order of messages whenever replicas are missing.
//! So the target reads the log, and takes such messages back.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::error::KafkaError::{self, MessageProduction};
use rdkafka::error::RDKafkaErrorCode::{
    InvalidDifferentRecord, InvalidMessage, InvalidMessageSize, InvalidRecord, InvalidTimestamp,
    MessageBatchTooLarge, MessageSizeTooLarge, PurgeQueue, QueueFull,
};
use rdkafka::message::{DeliveryResult, Header, Message as _, OwnedHeaders};
use rdkafka::producer::{BaseRecord, Producer, ProducerContext, PurgeConfig, ThreadedProducer};
use tokio::sync::Notify;

use super::{FIGURES_MS, Role, Watcher, check_topic, config, failed, wrong};
use crate::bridge::{self, Trouble, Verdict};
use crate::message::{CREATED, Message};
use crate::settings::Bridge;
use crate::status::Status;

const SETTINGS: &[(&str, &str)] = &[
    // All replicas have a message, and repeats are recognized.
    ("enable.idempotence", "true"),
    ("message.timeout.ms", "0"),
    // A batch is complete when it is sent, so that nothing is gained by a wait for more messages.
    ("linger.ms", "1"),
    // The broker decides what is too long.
    ("message.max.bytes", "100000000"),
    // Keys go to the partitions to which Java's producers send them.
    ("partitioner", "murmur2_random"),
    ("statistics.interval.ms", FIGURES_MS),
];

/// The pause while librdkafka has no room for another message.
const FULL_PAUSE: Duration = Duration::from_millis(10);

/// How often a broker has to call a message corrupt. It may have been damaged on its way.
const CORRUPT_MAX: usize = 3;
/// The offset of a message for which no broker has named one.
const NO_OFFSET: i64 = -1001;

/// The timestamps that Kafka has. For librdkafka, 0 is the current time.
const ANY_TIME: Range<i64> = 1..i64::MAX;

/// A producer.
pub struct Target {
    producer: ThreadedProducer<Watcher<Confirmed>>,
    /// Whether a message of this producer was refused.
    was_refused: bool,
    config: ClientConfig,
    topic: String,
    is_idempotent: bool,
    /// The timestamps that the topic may accept, as far as the current batch has shown.
    accepted_ms: Range<i64>,
}

/// What librdkafka has reported and the target has not read yet.
#[derive(Default)]
struct Confirmed {
    reports: Mutex<Vec<Report>>,
    changed: Notify,
}

/// News about the messages that were sent, which are named by their indexes in the batch.
enum Report {
    Stored(usize),
    /// librdkafka counts it as stored, but no broker has named its offset.
    Presumed(usize),
    Failed(usize, KafkaError),
    /// A broker has called some messages corrupt.
    Corrupt,
}

impl Confirmed {
    fn reports(&self) -> MutexGuard<'_, Vec<Report>> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, report: Report) {
        self.reports().push(report);
        self.changed.notify_one();
    }
}

impl Role for Confirmed {
    fn hear(&self, status: &Status, facility: &str, line: &str) {
        if facility == "REQERR"
            && let Some((_, rest)) = line.split_once("ProduceRequest failed: Broker: ")
            && let Some((why, actions)) = rest.rsplit_once(": ")
            && actions.contains("Retry")
        {
            status.note(&format!("Kafka: a broker refuses messages: {why}"));
            if why == "Invalid message" {
                self.add(Report::Corrupt);
            }
        }
    }
}

impl ProducerContext for Watcher<Confirmed> {
    /// The index of a message in its batch.
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, index: usize) {
        self.role.add(match result {
            Ok(message) if message.offset() == NO_OFFSET => Report::Presumed(index),
            Ok(_) => Report::Stored(index),
            Err((error, _)) => Report::Failed(index, error.clone()),
        });
    }
}

impl Target {
    pub fn connect(bridge: &Bridge, status: &Arc<Status>) -> Result<Self, Trouble> {
        let (mut config, topic) = config(bridge, SETTINGS);
        // These lines name the errors after which librdkafka repeats a request.
        config.set("debug", "broker").set_log_level(RDKafkaLogLevel::Debug);
        let idempotence = config.create_native_config().and_then(|it| it.get("enable.idempotence"));
        let is_idempotent = idempotence.map_err(|error| wrong(&error))? == "true";
        let producer = producer(&config, status)?;
        check_topic(producer.client(), &topic, || {})?;
        let accepted_ms = ANY_TIME;
        Ok(Self { producer, was_refused: false, config, topic, is_idempotent, accepted_ms })
    }

    fn timestamp(&self, message: &Message) -> Option<i64> {
        message.created_ms.filter(|ms| self.accepted_ms.contains(ms))
    }

    /// Learns that the topic refuses a timestamp. Those that are nearly as far from now count as
    /// refused too, or each message of an old backlog would have to be tried alone.
    fn refuse(&mut self, ms: i64) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let ahead_ms = ms - now.as_millis() as i64;
        match ahead_ms < 0 {
            true => self.accepted_ms.start = ms - ahead_ms / 10 + 1,
            false => self.accepted_ms.end = ms - ahead_ms / 10,
        }
        let text = format!("Kafka: the topic refuses timestamps, which go to the header {CREATED}");
        self.producer.context().status.warn(&text);
    }

    /// Hands a message to librdkafka.
    fn send(&self, index: usize, message: &Message) -> Result<(), KafkaError> {
        let mut record = BaseRecord::with_opaque_to(&self.topic, index);
        record.timestamp = self.timestamp(message);
        let displaced = message.created_ms.filter(|_| record.timestamp.is_none());
        record.headers = headers(message, displaced);
        record.key = message.key.as_deref();
        record.payload = (!message.is_tombstone).then_some(&message.payload[..]);
        self.producer.send(record).map_err(|(error, _)| error)
    }

    /// Sends these messages, and returns the errors of those that were not stored.
    async fn send_all(
        &self,
        batch: &[Message],
        verdicts: &mut [Verdict],
        chosen: &[usize],
    ) -> Vec<(usize, KafkaError)> {
        let (mut failed, mut missing, mut corrupt) = (Vec::new(), 0, 0);
        let (mut unsent, is_alone) = (chosen, chosen.len() == 1);
        let corrupt_max = if is_alone { CORRUPT_MAX } else { 1 };
        let confirmed = &self.producer.context().role;
        loop {
            while let [index, rest @ ..] = unsent {
                let was_empty = missing == 0 && self.producer.in_flight_count() == 0;
                match self.send(*index, &batch[*index]) {
                    Ok(()) => missing += 1,
                    Err(MessageProduction(QueueFull)) if !was_empty => break,
                    // It is longer than all that librdkafka may hold.
                    Err(MessageProduction(QueueFull)) => {
                        failed.push((*index, MessageProduction(MessageSizeTooLarge)));
                    }
                    Err(error) => failed.push((*index, error)),
                }
                unsent = rest;
            }
            // Reports are also read while there is no room, which a corrupt message may occupy.
            match (unsent, missing) {
                ([], 0) => return failed,
                ([], _) => confirmed.changed.notified().await,
                _ => tokio::time::sleep(FULL_PAUSE).await,
            }
            let reports = std::mem::take(&mut *confirmed.reports());
            for report in reports {
                missing -= usize::from(!matches!(report, Report::Corrupt));
                match report {
                    // If a request fails and the next one succeeds, librdkafka presumes that both
                    // were stored. But a broker accepts a gap before a producer's first messages.
                    Report::Presumed(index) if self.is_idempotent && !is_alone => {
                        failed.push((index, MessageProduction(InvalidDifferentRecord)));
                    }
                    Report::Stored(index) | Report::Presumed(index) => {
                        verdicts[index] = Verdict::Written;
                    }
                    // librdkafka also takes messages back by itself, after a fatal error.
                    Report::Failed(index, MessageProduction(PurgeQueue))
                        if corrupt >= corrupt_max =>
                    {
                        failed.push((index, MessageProduction(InvalidMessage)));
                    }
                    Report::Failed(index, error) => failed.push((index, error)),
                    Report::Corrupt => {
                        corrupt += 1;
                        if corrupt >= corrupt_max {
                            self.producer.purge(PurgeConfig::default().queue());
                        }
                    }
                }
            }
        }
    }
}

impl bridge::Target for Target {
    async fn write(&mut self, batch: &[Message], verdicts: &mut [Verdict]) -> Result<(), Trouble> {
        let is_open = |index: &usize| verdicts[*index] == Verdict::Open;
        let mut runs = vec![(0..batch.len()).filter(is_open).collect::<Vec<_>>()];
        self.accepted_ms = ANY_TIME;
        while let Some(run) = runs.pop() {
            let mut errors = self.send_all(batch, verdicts, &run).await;
            self.was_refused |= errors.iter().any(|(_, error)| is_refused(error));
            if let Some((_, error)) = errors.iter().find(|(_, error)| !is_refused(error)) {
                if !std::mem::take(&mut self.was_refused) {
                    return Err(failed(error));
                }
                // After a refusal librdkafka raises its epoch, which some brokers do not accept.
                // With a new target, the search for the refused message would begin again.
                self.producer = producer(&self.config, &self.producer.context().status)?;
            }
            errors.sort_by_key(|(index, _)| *index);
            match &errors[..] {
                [] => {}
                [(index, error)] if run.len() == 1 && is_refused(error) => {
                    match self.timestamp(&batch[*index]) {
                        Some(ms) if error.rdkafka_error_code() == Some(InvalidTimestamp) => {
                            self.refuse(ms);
                            runs.push(run);
                        }
                        _ => verdicts[*index] = Verdict::Rejected(format!("Kafka: {error}")),
                    }
                }
                // A broker refuses a message together with others that were sent with it.
                _ => {
                    let halves = errors.chunks(errors.len().div_ceil(2)).rev();
                    runs.extend(halves.map(|half| half.iter().map(|(index, _)| *index).collect()));
                }
            }
        }
        Ok(())
    }
}

fn producer(
    config: &ClientConfig,
    status: &Arc<Status>,
) -> Result<ThreadedProducer<Watcher<Confirmed>>, Trouble> {
    let context = Watcher::new(status, Confirmed::default(), None);
    config.create_with_context(context).map_err(|error| wrong(&error))
}

/// Whether a broker refuses the message, or one that was sent with it, however often it is sent.
fn is_refused(error: &KafkaError) -> bool {
    let MessageProduction(code) = error else { return false };
    matches!(code, InvalidMessage | InvalidRecord | InvalidDifferentRecord | InvalidTimestamp)
        || matches!(code, InvalidMessageSize | MessageSizeTooLarge | MessageBatchTooLarge)
}

/// The headers of a message, and its time if that cannot be its timestamp.
fn headers(message: &Message, displaced_ms: Option<i64>) -> Option<OwnedHeaders> {
    let add = |headers: OwnedHeaders, (key, value): &(String, Vec<u8>)| {
        headers.insert(Header { key, value: Some(value) })
    };
    let headers = &message.headers;
    let created = displaced_ms.map(|ms| (CREATED.to_owned(), ms.to_string().into_bytes()));
    let count = headers.len() + usize::from(created.is_some());
    let all = headers.iter().chain(&created);
    (count > 0).then(|| all.fold(OwnedHeaders::new_with_capacity(count), add))
}
