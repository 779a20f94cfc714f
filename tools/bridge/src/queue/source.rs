//! Reads a queue with a consumer group of its own.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ringway_client::tokio::{Client, Subscription};
use ringway_client::{
    Attribute, Code, DeadLetter, Error, Failed, GroupFlags, Outcome, QueueId, Range, Retry, Start,
    SubscribeOptions, Taken,
};
use tokio::task::JoinSet;

use super::{connect, trouble};
use crate::bridge::{self, Trouble, Verdict};
use crate::message::{BYTES_MAX, MESSAGES_MAX, Message, has_room};
use crate::settings::Bridge;
use crate::status::Status;
use std::sync::Arc;

/// The longest lease. If the bridge ends, its messages return with its connection.
const LEASE: Duration = Duration::from_secs(12 * 3600);
/// How long one wait for messages lasts.
const WAIT: Duration = Duration::from_secs(60);
/// When a rejected message is tried again that cannot become a dead letter.
const AGAIN: Duration = Duration::from_secs(3600);
const OBSERVE_EVERY: Duration = Duration::from_secs(2);
/// Times that are remembered to find out how old messages are.
const AGES_MAX: usize = 1024;

/// A subscription to a queue.
pub struct Source {
    reader: Arc<Reader>,
    subscription: Subscription,
    /// A delivery of which this message and the later ones belong to the next batch.
    rest: Option<(Arc<Taken>, u32)>,
    _observer: JoinSet<()>,
}

/// What settles deliveries.
struct Reader {
    client: Client,
    queue: String,
    group: String,
}

/// The deliveries of a batch, each with the first of its messages and their number.
pub struct Receipt {
    reader: Arc<Reader>,
    taken: Vec<(Arc<Taken>, Range)>,
}

impl Source {
    pub async fn connect(
        bridge: &Bridge,
        name: &str,
        status: &Arc<Status>,
    ) -> Result<Self, Trouble> {
        let client = connect(bridge).await?;
        let queue = client.open(name).await.map_err(|error| match error.code() {
            Some(Code::NoSuchQueue) => {
                Trouble::connect(format!("Ringway: there is no queue '{name}'"))
            }
            _ => trouble(error),
        })?;
        let create =
            client.create_group(queue, &bridge.group, Start::Earliest, GroupFlags::default());
        let found = client.group(queue, &bridge.group).await;
        let group = status.group.or_create(&client, found, create).await?;
        let options = SubscribeOptions {
            group,
            // The next batch is on its way while this one is written.
            messages: 2 * MESSAGES_MAX as u32,
            bytes: 2 * BYTES_MAX as u32,
            batch_max: 0,
            lease: LEASE,
            rate: 0,
        };
        let subscription = client.subscribe(queue, &options).await.map_err(trouble)?;
        let mut observer = JoinSet::new();
        observer.spawn(observe(client.clone(), queue, bridge.group.clone(), Arc::clone(status)));
        let (queue, group) = (name.to_owned(), bridge.group.clone());
        let reader = Arc::new(Reader { client, queue, group });
        Ok(Self { reader, subscription, rest: None, _observer: observer })
    }
}

/// Tells the status how many messages the group has to get, and since when.
async fn observe(client: Client, queue: QueueId, group: String, status: Arc<Status>) {
    let mut ages = Ages::default();
    loop {
        if let (Ok(groups), Ok(stat)) = (client.groups(queue).await, client.stat_queue(queue).await)
            && let Some(group) = groups.iter().find(|listed| listed.name == group)
        {
            let waiting = ["ready", "leased", "blocked"].map(|name| group.figures.get(0, name));
            let waiting = waiting.iter().sum();
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let now_ms = now.as_millis() as u64;
            let oldest_ms = ages.oldest((now_ms, stat.get(0, "puts")), waiting);
            let before_ms = now_ms - stat.get(0, "oldest_age_ms");
            status.observe(waiting, Some(oldest_ms.unwrap_or(before_ms)));
            if group.flags.paused || stat.get(0, "paused") & 2 != 0 {
                status.note("Ringway: the queue or its group is paused");
            }
        }
        tokio::time::sleep(OBSERVE_EVERY).await;
    }
}

/// Finds out how old messages are, which the server says only of a queue's oldest one: the number
/// of messages that had been put at earlier times.
#[derive(Default)]
struct Ages(VecDeque<(u64, u64)>);

impl Ages {
    /// Notes the time and how many messages were put until now, of which the last `waiting` are
    /// not copied. Returns when the first of these was put; `None` if that was before the bridge.
    fn oldest(&mut self, now: (u64, u64), waiting: u64) -> Option<u64> {
        let copied = now.1.saturating_sub(waiting);
        self.0.push_back(now);
        while self.0.len() > 1 && self.0[1].1 <= copied {
            self.0.pop_front();
        }
        if self.0.len() > AGES_MAX {
            let mut index = 0;
            self.0.retain(|_| (index += 1, index % 2 == 1).1);
        }
        self.0.front().filter(|(_, put)| *put <= copied).map(|(ms, _)| *ms)
    }
}

impl Reader {
    /// Reads the messages of a delivery from this one on, as far as the batch has room. Payloads
    /// over 64 KiB are not part of a delivery, which may have thousands of them.
    async fn read(
        &self,
        taken: &Taken,
        first: u32,
        batch: &mut Vec<Message>,
        bytes: &mut usize,
    ) -> Result<Range, Trouble> {
        let begin = batch.len();
        for message in taken.messages().skip(first as usize) {
            if !has_room(batch.len(), *bytes) {
                break;
            }
            let (queue, partition) = (taken.queue.0, taken.lease.partition());
            let mut long = Vec::new();
            let message = self.client.load(taken, &message, &mut long).await.map_err(trouble)?;
            let mut next = Message {
                id: format!("ringway-{queue:x}-{partition}-{}", message.sequence),
                payload: message.record.payload.to_vec().into(),
                ..Message::default()
            };
            for attribute in message.record.attributes() {
                match attribute {
                    Attribute::Key(key) => next.key = Some(key.to_vec()),
                    Attribute::Header { name, value } => next.add_header(name, value),
                    _ => {}
                }
            }
            *bytes += next.bytes();
            batch.push(next);
        }
        Ok(Range { first, count: (batch.len() - begin) as u32 })
    }

    /// Makes rejected messages dead letters, and acknowledges all others.
    async fn finish(&self, taken: &Taken, first: u32, verdicts: &[Verdict]) -> Result<(), Trouble> {
        let mut done: Vec<Range> = Vec::new();
        for (index, verdict) in (first..).zip(verdicts) {
            if let Verdict::Rejected(error) = verdict {
                let message = taken.message(index).expect("each message has a verdict");
                // Such a queue has no dead letters, and would deliver the message again at once.
                if self.queue.ends_with(".dead") {
                    let failed = Failed { error, retry: Retry::After(AGAIN), ..Failed::default() };
                    let outcome = Outcome::Failed(failed);
                    let failed = self.client.finish(taken, message.range(), &outcome).await;
                    failed.or_else(Error::allow_late).map_err(trouble)?;
                    continue;
                }
                let (queue, group, reason) = (&*self.queue, &*self.group, "rejected");
                let letter = DeadLetter { queue, group, reason, error };
                self.client.dead_letter(taken, &message, &letter).await.map_err(trouble)?;
                continue;
            }
            match done.last_mut() {
                Some(last) if last.first + last.count == index => last.count += 1,
                _ => done.push(Range { first: index, count: 1 }),
            }
        }
        if !done.is_empty() {
            // Late messages come again, and the target drops them as repeats if it can.
            self.client.ack(taken, &done).await.or_else(Error::allow_late).map_err(trouble)?;
        }
        Ok(())
    }
}

impl bridge::Source for Source {
    type Receipt = Receipt;

    async fn next(&mut self) -> Result<(Vec<Message>, Receipt), Trouble> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        let mut receipt = Receipt { reader: Arc::clone(&self.reader), taken: Vec::new() };
        while has_room(batch.len(), bytes) {
            let (taken, first) = match self.rest.take() {
                Some(rest) => rest,
                None => {
                    // Further deliveries belong to the batch if they are here already.
                    let wait = if batch.is_empty() { WAIT } else { Duration::ZERO };
                    match self.subscription.next(wait).await.map_err(trouble)? {
                        Some(taken) => (Arc::new(taken), 0),
                        None if batch.is_empty() => continue,
                        None => break,
                    }
                }
            };
            // After a restart of the server, the same id could name another queue.
            if self.subscription.restored() > 0 {
                return Err(Trouble::connect("Ringway: the connection had ended"));
            }
            let range = self.reader.read(&taken, first, &mut batch, &mut bytes).await?;
            let next = range.first + range.count;
            if next < taken.count() {
                self.rest = Some((Arc::clone(&taken), next));
            }
            receipt.taken.push((taken, range));
        }
        Ok((batch, receipt))
    }

    async fn close(self) {
        // This returns messages that were sent and not read.
        let _ = self.subscription.unsubscribe().await;
    }
}

impl bridge::Receipt for Receipt {
    async fn hold(&self) -> Result<(), Trouble> {
        for (taken, _) in &self.taken {
            self.reader.client.extend(taken, LEASE).await.map_err(trouble)?;
        }
        Ok(())
    }

    async fn settle(self, verdicts: &[Verdict]) -> Result<(), Trouble> {
        let mut rest = verdicts;
        let all = self.taken.iter().map(|(taken, range)| {
            let (part, later) = rest.split_at(range.count as usize);
            rest = later;
            self.reader.finish(taken, range.first, part)
        });
        futures_util::future::try_join_all(all).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::Ages;

    #[test]
    fn the_age_is_that_of_the_first_message_that_waits() {
        let mut ages = Ages::default();
        assert_eq!(ages.oldest((1000, 50), 10), None, "it was put before the bridge began");
        assert_eq!(ages.oldest((2000, 50), 0), Some(2000));
        assert_eq!(ages.oldest((3000, 60), 10), Some(2000));
        assert_eq!(ages.oldest((4000, 70), 20), Some(2000));
        assert_eq!(ages.oldest((5000, 70), 10), Some(3000));
        (0..5000).for_each(|it| _ = ages.oldest((5000 + it, 70 + it), 10 + it));
        assert_eq!(ages.oldest((20_000, 5070), 5010), Some(3000));
        assert!(ages.0.len() <= super::AGES_MAX);
    }
}
