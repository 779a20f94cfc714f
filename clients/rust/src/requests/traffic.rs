//! Puts and takes.

use std::time::{Duration, Instant};

use ringway_protocol::frame::Kind;
use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::request::{Producer, Take};
use ringway_protocol::{Code, GroupId, LeaseId, QueueId, Reply, Request};

use super::spreading::{Addressed, PRODUCER_PUT_BYTES};
use super::{milliseconds, route};
#[cfg(doc)]
use crate::Client;
use crate::batch::Batch;
use crate::error::{Error, Loss, invalid};
use crate::link::hub::{Again, Hub, To, understand};
use crate::link::{Begun, Deadline, Link};
use crate::placed::Placed;
use crate::taken::Taken;
use crate::wire::mux::Call;
use crate::wire::outbox::Outbox;

/// The bytes that a waiting take of one message reserves on its connection. The message comes
/// whatever its size, and with the server's default only 32 takes could wait.
const ONE_MESSAGE_BYTES: u32 = 4 << 10;
/// The time between two attempts of a take that has no room to wait in the server.
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// Options of a take. [`Default`] takes one message for the group `default`, does not wait, and
/// uses the queue's lease time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TakeOptions {
    /// Most messages to return, 1 to 4,096.
    pub messages_max: u32,
    /// Most bytes of records to return; 0 for the server's 256 KiB.
    pub bytes_max: u32,
    /// How long to wait for the first message; zero answers at once.
    pub wait: Duration,
    /// The lease time; zero for the queue's lease time.
    pub lease: Duration,
    /// The consumer group.
    pub group: GroupId,
    /// Whether the messages are acknowledged when they are sent, without a lease.
    pub acknowledged: bool,
}

impl Default for TakeOptions {
    fn default() -> Self {
        Self {
            messages_max: 1,
            bytes_max: 0,
            wait: Duration::ZERO,
            lease: Duration::ZERO,
            group: GroupId::DEFAULT,
            acknowledged: false,
        }
    }
}

client_methods! {
    /// Puts messages without attributes: all or none.
    fn put(&self, queue: QueueId, payloads: &[impl AsRef<[u8]>]) -> Result<Placed, Error> {
        let mut batch = self.spare_batch();
        let filled = payloads.iter().try_for_each(|payload| batch.push(&[], payload.as_ref()));
        let placed = match filled {
            Ok(()) => self.put_within(queue, None, &batch, self.put_deadline()).await,
            Err(error) => Err(error),
        };
        self.keep_batch(batch);
        placed
    }

    /// Puts a batch: all messages or none.
    ///
    /// If the queue is full and holds puts, this waits for room for up to the queue's
    /// `wait_max_ms`. [`Options::held_timeout`](crate::Options) must not be shorter than that.
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use ringway_client::{Batch, Client, NewMessage, Options};
    ///
    /// let mut client = Client::connect("127.0.0.1:7311", &Options::default())?;
    /// let queue = client.declare("orders", None)?;
    /// let mut batch = Batch::default();
    /// batch.add(&NewMessage::new("now").key("customer-3"))?;
    /// batch.add(&NewMessage::new("in an hour").delay(Duration::from_secs(3600)))?;
    /// let placed = client.put_batch(queue, &batch)?;
    /// for (sequence, outcome) in placed.messages() {
    ///     println!("{sequence} {outcome:?}");
    /// }
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    fn put_batch(&self, queue: QueueId, batch: &Batch) -> Result<Placed, Error> {
        self.put_within(queue, None, batch, self.put_deadline()).await
    }

    /// Puts a batch whose messages have numbers of a producer. Within the queue's deduplication
    /// window a repeat stores nothing, and gets the reply of the first put. [`Code::Unsupported`]
    /// if the queue has no such window.
    ///
    /// The client numbers its own puts. This method is for programs whose numbers outlive the
    /// client.
    fn put_as(&self, queue: QueueId, producer: Producer, batch: &Batch) -> Result<Placed, Error> {
        self.put_within(queue, Some(producer), batch, self.put_deadline()).await
    }

    /// Takes messages. The result is empty if the queue stayed empty during the wait.
    fn take(&self, queue: QueueId, options: &TakeOptions) -> Result<Taken, Error> {
        let mut taken = Taken::default();
        self.take_into(queue, options, &mut taken).await?;
        if taken.has_blobs {
            Box::pin(self.load_all(&mut taken)).await?;
        }
        Ok(taken)
    }

    /// Like [`Client::take`], but replaces the content of `taken`, also after an error, and reuses
    /// its memory. Payloads over 64 KiB stay on the server until [`Client::body`] reads them.
    /// Returns the number of messages.
    fn take_into(
        &self,
        queue: QueueId,
        options: &TakeOptions,
        taken: &mut Taken,
    ) -> Result<u32, Error> {
        let deadline = Deadline::after(self.options.reply_timeout.saturating_add(options.wait));
        self.take_within(queue, options, taken, deadline).await
    }
}

impl<L: Link> Hub<L> {
    /// Notes that the program holds the messages of a delivery until it drops that.
    pub(super) fn note_held(&self, taken: &mut Taken) {
        if taken.may_have_ids && taken.lease != LeaseId::NONE {
            taken.held_in = self.holdings.add(taken);
        }
    }

    /// The deadline of a put, which a full queue may hold.
    pub(super) fn put_deadline(&self) -> Deadline {
        Deadline::after(self.options.reply_timeout.saturating_add(self.options.held_timeout))
    }

    /// Puts a batch. Repeats the put if the connection ended before the reply and the queue will
    /// detect the repeat.
    pub(super) async fn put_within(
        &self,
        queue: QueueId,
        producer: Option<Producer>,
        batch: &Batch,
        deadline: Deadline,
    ) -> Result<Placed, Error> {
        let batch = &*self.holdings.name_in(batch)?;
        check_batch(batch, producer)?;
        self.check_window(queue, producer, deadline).await?;
        let addressed = self.address(self.directory.current(queue), producer, batch);
        self.put_addressed(queue, addressed, batch, (None, deadline)).await
    }

    /// Puts a batch that may have been sent.
    pub(super) async fn put_addressed(
        &self,
        queue: QueueId,
        mut addressed: Addressed,
        batch: &Batch,
        (mut begun, deadline): (Option<Begun<L>>, Deadline),
    ) -> Result<Placed, Error> {
        let mut queue = self.directory.current(queue);
        if addressed.asks_first {
            self.learn_parts_within(queue, deadline).await;
            addressed = self.address(queue, None, batch);
        }
        let Addressed { part, producer: mut numbered, is_own, asks, .. } = addressed;
        let (began, mut before) = (Instant::now(), None);
        loop {
            let write = |outbox: &mut Outbox, number| match numbered {
                Some(producer) => outbox.put_as(queue, producer, batch, number),
                None => outbox.put(queue, batch, number),
            };
            let call = Call { kind: Kind::Put, queue, write: &write };
            let read = |reply: Reply<'_>| match reply {
                Reply::Put(receipt) if receipt.count == batch.count() => {
                    Some(Placed::new(&receipt))
                }
                _ => None,
            };
            let was_begun = begun.is_some();
            let placed = match begun.take() {
                Some(begun) => {
                    begun.reply(deadline).await.and_then(|reply| understand(&reply, read))
                }
                None => {
                    self.ask((To::Part(queue, part), Again::Never), &call, deadline, read).await
                }
            };
            match placed {
                // A refused batch was not stored, so it can be put into the restored queue.
                Err(Error::Refused { code: Code::NoSuchQueue, .. })
                    if self.follow(&mut queue, true, deadline).await? => {}
                // The connection ended before the request was sent completely.
                Err(Error::Unusable(_)) if was_begun => {}
                // A spread queue does not accept keys together with numbers. Numbers that the
                // caller did not ask for can be left out.
                Err(Error::Refused { code: Code::Unsupported, .. })
                    if !is_own && numbered.is_some() =>
                {
                    numbered = None;
                }
                Err(error)
                    if error.fate_unknown()
                        && error.ends_connection()
                        && (numbered.is_some() || batch.has_only_named())
                        && self.remembers(queue, batch, began, deadline).await =>
                {
                    before = Some(error);
                }
                Ok(placed) if asks => {
                    self.learn_parts(queue).await;
                    return Ok(placed);
                }
                placed => return placed.map_err(|error| error.after(before)),
            }
        }
    }

    /// Whether the queue's deduplication window covers the time since `since`. False if the queue
    /// does not answer before the deadline.
    async fn remembers(
        &self,
        queue: QueueId,
        batch: &Batch,
        since: Instant,
        deadline: Deadline,
    ) -> bool {
        if deadline.left().is_zero() {
            return false;
        }
        let window = self.describe(queue).await.map(|what| {
            if batch.has_only_named() { what.options.dedup_ids_ms() } else { what.options.dedup_ms }
        });
        window.is_ok_and(|ms| since.elapsed() < Duration::from_millis(ms.into()))
    }

    /// Takes messages with a deadline of the caller. A repeated take waits only for the remaining
    /// time.
    pub(super) async fn take_within(
        &self,
        queue: QueueId,
        options: &TakeOptions,
        taken: &mut Taken,
        deadline: Deadline,
    ) -> Result<u32, Error> {
        let waiting = (!options.wait.is_zero()).then(|| Deadline::after(options.wait));
        let (mut queue, mut polls) = (self.directory.current(queue), false);
        let bytes_max = match options.bytes_max {
            0 if options.messages_max == 1 && waiting.is_some() => ONE_MESSAGE_BYTES,
            bytes_max => bytes_max,
        };
        loop {
            let take = Take {
                queue,
                messages_max: options.messages_max,
                bytes_max,
                wait_ms: 0,
                lease_ms: milliseconds(options.lease),
                group: self.directory.current_group(queue, options.group),
                acknowledged: options.acknowledged,
            };
            let write = |outbox: &mut Outbox, number| {
                let wait_ms = waiting.filter(|_| !polls).map_or(0, |it| milliseconds(it.left()));
                outbox.request(&Request::Take(Take { wait_ms, ..take }), number);
            };
            let call = Call { kind: Kind::Take, queue, write: &write };
            let (part, (_, again)) = (self.spreading.taking(queue), route(&Request::Take(take)));
            let (link, reply) = self.send(To::Part(queue, part), again, &call, deadline).await?;
            match taken.fill(queue, reply) {
                Ok(before) => {
                    link.shared().mux().recycle(before);
                    self.note_held(taken);
                    if let Some(first) = taken.message(0) {
                        self.spreading.note_taken(queue, part, first.sequence);
                    }
                    let left = waiting.map(|it| it.left()).unwrap_or_default();
                    if !std::mem::take(&mut polls) || !taken.is_empty() || left.is_zero() {
                        return Ok(taken.count());
                    }
                    L::sleep(left.min(POLL_PAUSE)).await;
                }
                // The takes of other callers have reserved all the room of this connection.
                Err(Error::Refused { code: Code::TooManyWaits, .. }) if !polls => polls = true,
                Err(Error::Refused { code: Code::NoSuchQueue, .. })
                    if self.follow(&mut queue, true, deadline).await? => {}
                // The queue was spread further during the wait.
                Err(Error::Refused { code: Code::NoSuchLease, .. }) if waiting.is_some() => {}
                Err(Error::Protocol(sentence)) => {
                    link.end(Loss::Protocol(sentence));
                    return Err(Error::Protocol(sentence));
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// Checks that a put can carry the batch: it has a message, and room for the producer's numbers.
pub(super) fn check_batch(batch: &Batch, producer: Option<Producer>) -> Result<(), Error> {
    if batch.is_empty() {
        return Err(invalid(Code::Malformed, "a put has at least one message"));
    }
    if producer.is_some_and(|it| it.sequence.checked_add(batch.count().into()).is_none()) {
        return Err(invalid(Code::Malformed, "a producer's sequence ends past the last number"));
    }
    if producer.is_some() && batch.as_bytes().len() + PRODUCER_PUT_BYTES > FRAME_BYTES_MAX {
        return Err(invalid(Code::TooLarge, "the batch does not fit a frame with its producer"));
    }
    Ok(())
}
