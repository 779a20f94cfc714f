//! Reads a topic as a member of a consumer group.
//!
//! librdkafka needs a thread that asks it for messages and for changes of the group. This thread
//! reads a batch while the one before is written. Offsets are committed only for batches that were
//! written, and a partition goes to another member only when its batches were written.

use std::collections::{BTreeMap, VecDeque};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext, Rebalance};
use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::message::{BorrowedMessage, Message as _};
use rdkafka::{Offset, TopicPartitionList};
use tokio::sync::mpsc;

use super::{FIGURES_MS, Role, Watcher, check_topic, config, failed, headers, wrong};
use crate::bridge::{self, Trouble, Verdict};
use crate::message::{Message, has_room, mark};
use crate::settings::Bridge;
use crate::status::Status;

const SETTINGS: &[(&str, &str)] = &[
    ("auto.offset.reset", "earliest"),
    // Offsets of written batches are stored here, and committed every second.
    ("enable.auto.offset.store", "false"),
    ("auto.commit.interval.ms", "1000"),
    // How much is read ahead, and the pause when that is reached, which is a second by default.
    ("queued.max.messages.kbytes", "32768"),
    ("fetch.queue.backoff.ms", "5"),
    // The lag is 0 at the end of a partition, whatever its last offsets stand for.
    ("enable.partition.eof", "true"),
    ("statistics.interval.ms", FIGURES_MS),
];

/// How long the thread asks for messages before it looks whether it has to end.
const POLL: Duration = Duration::from_millis(100);
/// A batch that takes longer stops its partitions. The thread then asks for changes of the group.
const SHORT: Duration = Duration::from_secs(1);
/// How long a partition that goes to another member waits for its batch. Then the other member
/// reads the batch again, and the queue recognizes its messages.
const RELEASE_WITHIN: Duration = Duration::from_secs(30);

/// A member of a consumer group.
pub struct Source {
    batches: mpsc::Receiver<Result<Vec<Message>, Trouble>>,
    written: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Source {
    pub fn connect(bridge: &Bridge, status: &Arc<Status>) -> Result<Self, Trouble> {
        let (mut config, topic) = config(bridge, SETTINGS);
        if !bridge.set.contains_key("group.id") {
            config.set("group.id", &bridge.group);
        }
        let (written, confirmations) = channel();
        let underway =
            Mutex::new(Underway { confirmations, ends: VecDeque::new(), released: Vec::new() });
        let role = Member { mark: mark(&bridge.from), underway };
        let member = Watcher::new(status, role, Some(topic.clone()));
        let consumer: BaseConsumer<Watcher<Member>> =
            config.create_with_context(member).map_err(|error| wrong(&error))?;
        let poll = || {
            let began = Instant::now();
            while consumer.poll(POLL).is_some() && began.elapsed() < SHORT {}
        };
        check_topic(consumer.client(), &topic, poll)?;
        consumer.subscribe(&[&topic]).map_err(|error| wrong(&error))?;
        let (batches, read) = mpsc::channel(1);
        let thread = thread::Builder::new().name("kafka".into());
        let thread = thread.spawn(move || {
            read_all(&consumer, &batches);
            // The consumer commits these offsets when it is dropped.
            consumer.context().role.underway().confirm_all(&consumer);
        });
        let thread = thread.map_err(failed)?;
        Ok(Self { batches: read, written: Some(written), thread: Some(thread) })
    }
}

impl bridge::Source for Source {
    type Receipt = Receipt;

    async fn next(&mut self) -> Result<(Vec<Message>, Receipt), Trouble> {
        let ended = || failed("the consumer has ended");
        let batch = self.batches.recv().await.ok_or_else(ended)??;
        Ok((batch, Receipt { written: self.written.clone().ok_or_else(ended)? }))
    }

    async fn close(mut self) {
        // The thread commits the last offsets and leaves the group.
        (self.written, self.batches) = (None, mpsc::channel(1).1);
        if let Some(thread) = self.thread.take() {
            let _ = tokio::task::spawn_blocking(move || thread.join()).await;
        }
    }
}

/// Tells the thread that a batch was written. Batches are written in order.
pub struct Receipt {
    written: Sender<()>,
}

impl bridge::Receipt for Receipt {
    async fn hold(&self) -> Result<(), Trouble> {
        Ok(())
    }

    async fn settle(self, _: &[Verdict]) -> Result<(), Trouble> {
        let _ = self.written.send(());
        Ok(())
    }
}

/// The batches that were handed over and are not written yet.
struct Underway {
    confirmations: Receiver<()>,
    /// The number of messages of each batch, and the offsets after it, by partition. `None` after
    /// their partitions were given to another member.
    ends: VecDeque<(usize, Option<TopicPartitionList>)>,
    /// Partitions that were given away since the last look.
    released: Vec<i32>,
}

impl Underway {
    /// Waits for the oldest batch, and allows that its offsets are committed.
    fn confirm(
        &mut self,
        consumer: &BaseConsumer<Watcher<Member>>,
        time: Duration,
    ) -> Result<(), RecvTimeoutError> {
        self.confirmations.recv_timeout(time)?;
        let (count, ends) = self.ends.pop_front().unwrap_or_default();
        consumer.context().lag().unwritten -= count;
        if let Some(ends) = ends {
            let _ = consumer.store_offsets(&ends);
        }
        Ok(())
    }

    /// Allows that the offsets of all batches are committed that were written.
    fn confirm_all(&mut self, consumer: &BaseConsumer<Watcher<Member>>) {
        while self.confirm(consumer, Duration::ZERO).is_ok() {}
    }
}

/// Hears of changes of the group, always on the thread that asks for messages.
struct Member {
    /// Distinguishes the messages from those of another cluster.
    mark: String,
    underway: Mutex<Underway>,
}

impl Member {
    fn underway(&self) -> MutexGuard<'_, Underway> {
        self.underway.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Role for Member {
    fn hear(&self, status: &Status, facility: &str, line: &str) {
        if facility == "OFFSET" && line.contains("offset reset") {
            let line = line.split_once("]: ").map_or(line, |(_, rest)| rest);
            status.warn(&format!("Kafka: messages may have been deleted unread: {line}"));
        }
    }
}

impl ConsumerContext for Watcher<Member> {
    fn pre_rebalance(&self, consumer: &BaseConsumer<Self>, change: &Rebalance<'_>) {
        let Rebalance::Revoke(partitions) = change else { return };
        let (mut underway, began) = (self.role.underway(), Instant::now());
        while !underway.ends.is_empty()
            && let Some(rest) = RELEASE_WITHIN.checked_sub(began.elapsed())
            && underway.confirm(consumer, rest).is_ok()
        {}
        // librdkafka keeps a partition paused, also when it is assigned again.
        if let Err(error) = consumer.resume(partitions) {
            self.status.note(&format!("Kafka: {error}"));
        }
        let mut lag = self.lag();
        // These batches count for the member that reads them again.
        underway.ends.iter_mut().for_each(|batch| lag.unwritten -= std::mem::take(batch).0);
        for partition in partitions.elements() {
            lag.exhausted.remove(&partition.partition());
            lag.ends.remove(&partition.partition());
        }
        underway.released.extend(partitions.elements().iter().map(|it| it.partition()));
    }

    fn commit_callback(&self, result: KafkaResult<()>, _: &TopicPartitionList) {
        if let Err(error) = result {
            log::debug!("{error}");
        }
    }
}

/// Hands over batches until the bridge drops its end of a channel.
fn read_all(
    consumer: &BaseConsumer<Watcher<Member>>,
    batches: &mpsc::Sender<Result<Vec<Message>, Trouble>>,
) {
    let mut ahead = Vec::new();
    while !batches.is_closed() {
        let (batch, ends) = match gather(consumer, std::mem::take(&mut ahead)) {
            Ok(Some(batch)) => batch,
            Ok(None) => {
                consumer.context().role.underway().confirm_all(consumer);
                continue;
            }
            Err(trouble) => return drop(batches.blocking_send(Err(trouble))),
        };
        consumer.context().role.underway().ends.push_back((batch.len(), Some(ends)));
        if batches.blocking_send(Ok(batch)).is_err() || !wait(consumer, &mut ahead) {
            return;
        }
    }
}

/// Messages that were read and not handed over, with their partitions and offsets.
type Read = Vec<(i32, i64, Message)>;

/// Reads the next message, if there is one. Forgets those of partitions that were given away: they
/// are read again, here or by another member. Returns the number of bytes.
fn read_one(
    consumer: &BaseConsumer<Watcher<Member>>,
    wait: Duration,
    read: &mut Read,
) -> Result<Option<usize>, Trouble> {
    let next = consumer.poll(wait);
    let released = std::mem::take(&mut consumer.context().role.underway().released);
    if !released.is_empty() {
        let before = read.len();
        read.retain(|(partition, ..)| !released.contains(partition));
        consumer.context().lag().unwritten -= before - read.len();
    }
    match next {
        None => Ok(None),
        Some(Ok(message)) => {
            let next = read_message(&message, &consumer.context().role.mark);
            let (mut lag, bytes) = (consumer.context().lag(), next.2.bytes());
            lag.unwritten += 1;
            lag.exhausted.remove(&next.0);
            read.push(next);
            Ok(Some(bytes))
        }
        Some(Err(KafkaError::PartitionEOF(partition))) => {
            consumer.context().lag().exhausted.insert(partition);
            Ok(Some(0))
        }
        Some(Err(error @ KafkaError::MessageConsumptionFatal(_))) => Err(failed(error)),
        Some(Err(error)) => {
            consumer.context().status.note(&format!("Kafka: {error}"));
            Ok(None)
        }
    }
}

/// Reads the next batch, with the offsets after it; `None` if there are no messages.
fn gather(
    consumer: &BaseConsumer<Watcher<Member>>,
    mut read: Read,
) -> Result<Option<(Vec<Message>, TopicPartitionList)>, Trouble> {
    let mut bytes = read.iter().map(|(_, _, message)| message.bytes()).sum();
    while has_room(read.len(), bytes) {
        let wait = if read.is_empty() { POLL } else { Duration::ZERO };
        match read_one(consumer, wait, &mut read)? {
            Some(more) => bytes += more,
            None => break,
        }
    }
    if read.is_empty() {
        return Ok(None);
    }
    let topic = consumer.context().topic.as_deref().unwrap_or_default();
    let ends = read.iter().map(|(partition, offset, _)| (*partition, offset + 1));
    let mut list = TopicPartitionList::new();
    for (partition, end) in ends.collect::<BTreeMap<_, _>>() {
        let added = list.add_partition_offset(topic, partition, Offset::Offset(end));
        added.map_err(failed)?;
    }
    Ok(Some((read.into_iter().map(|(_, _, message)| message).collect(), list)))
}

/// Waits until at most one batch is not written. Returns false if the bridge has ended.
fn wait(consumer: &BaseConsumer<Watcher<Member>>, ahead: &mut Read) -> bool {
    let (mut is_paused, mut asked) = (false, Instant::now());
    loop {
        let mut underway = consumer.context().role.underway();
        if underway.ends.len() < 2 {
            break;
        }
        let time = if is_paused { Duration::ZERO } else { SHORT };
        match underway.confirm(consumer, time) {
            Ok(()) => continue,
            Err(RecvTimeoutError::Disconnected) => return false,
            Err(RecvTimeoutError::Timeout) => {}
        }
        drop(underway);
        // New partitions are not paused yet.
        if let Ok(partitions) = consumer.assignment() {
            is_paused = consumer.pause(&partitions).is_ok();
            if asked.elapsed() > 2 * SHORT {
                ask_for_ends(consumer, partitions);
                asked = Instant::now();
            }
        }
        if read_one(consumer, POLL, ahead).is_err() {
            return false;
        }
    }
    consumer.context().lag().ends.clear();
    if is_paused && let Ok(partitions) = consumer.assignment() {
        let _ = consumer.resume(&partitions);
    }
    true
}

/// Keeps the lag of paused partitions up to date.
fn ask_for_ends(consumer: &BaseConsumer<Watcher<Member>>, mut partitions: TopicPartitionList) {
    if partitions.set_all_offsets(Offset::End).is_ok()
        && let Ok(ends) = consumer.offsets_for_times(partitions, SHORT)
    {
        let ends = ends.elements();
        let ends = ends.iter().filter_map(|it| Some((it.partition(), it.offset().to_raw()?)));
        consumer.context().lag().ends = ends.collect();
    }
}

/// Copies a message out of the memory of librdkafka.
fn read_message(message: &BorrowedMessage<'_>, mark: &str) -> (i32, i64, Message) {
    let (partition, offset) = (message.partition(), message.offset());
    let created_ms = message.timestamp().to_millis();
    // The time distinguishes a topic from an earlier one of its name.
    let time = created_ms.unwrap_or(-1);
    let mut read = Message {
        id: format!("{}/{partition}/{offset}/{time}/{mark}", message.topic()),
        payload: Bytes::copy_from_slice(message.payload().unwrap_or_default()),
        key: message.key().map(<[u8]>::to_vec),
        created_ms,
        is_tombstone: message.payload().is_none(),
        ..Message::default()
    };
    headers::read(message, &mut read);
    (partition, offset, read)
}
