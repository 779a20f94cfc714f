//! [`Taken`]: messages that a take or a subscription delivered.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use ringway_protocol::record;
use ringway_protocol::reply::{Run, Settlement};
use ringway_protocol::request::Range;
use ringway_protocol::{Code, LeaseId, QueueId, Record, Reply, Tags};

use crate::error::{Error, invalid};
use crate::link::hub::understand;

/// Messages that were taken, with their lease.
///
/// When a delivery of [`Client`](crate::Client) is dropped, its messages stay leased until they are
/// settled or the lease ends. When the last copy of a delivery of [`Queue`](crate::Queue) is
/// dropped, its unsettled messages return to the queue at once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Taken {
    /// The queue that they came from.
    pub queue: QueueId,
    /// The lease; [`LeaseId::NONE`] if there are no messages or they were acknowledged at once.
    pub lease: LeaseId,
    /// How long the lease lasts from the time of the reply, in milliseconds.
    pub lease_ms: u32,
    /// Messages of the group that a full queue dropped since the group's last delivery.
    pub dropped: u32,
    runs: Vec<Run>,
    /// The frame of the reply, which ends with the records.
    frame: Vec<u8>,
    records_at: usize,
    count: u32,
    /// Whether a record refers to a blob, and the blobs that were loaded, by index.
    pub(crate) has_blobs: bool,
    pub(crate) blobs: BTreeMap<u32, Vec<u8>>,
    /// Whether a record may have an id, and what keeps it in the client's [holdings](crate::held).
    pub(crate) may_have_ids: bool,
    pub(crate) held_in: Option<Arc<()>>,
    tracker: Tracker,
}

/// Follows which messages of a delivery are settled. Ignored when deliveries are compared.
#[derive(Clone, Default, Debug)]
struct Tracker(Option<Arc<Tracked>>);

impl PartialEq for Tracker {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Tracker {}

#[derive(Debug)]
struct Tracked {
    queue: QueueId,
    lease: LeaseId,
    count: u32,
    settled: AtomicU32,
    /// Returns unsettled messages when the delivery is dropped; `None` if they stay leased.
    returns_to: Mutex<Option<Arc<dyn GiveBack>>>,
    /// Counts the messages of a subscription that are not settled.
    unsettled: Option<Arc<AtomicU32>>,
}

/// Returns messages to their queue without waiting for a reply.
pub(crate) trait GiveBack: Debug + Send + Sync {
    /// Returns all messages of a lease; those that are settled stay as they are.
    fn give_back(&self, queue: QueueId, lease: LeaseId, count: u32);
}

impl Drop for Tracked {
    fn drop(&mut self) {
        let returns_to = self.returns_to.get_mut().unwrap_or_else(PoisonError::into_inner);
        if let Some(returns_to) = returns_to.take()
            && *self.settled.get_mut() < self.count
        {
            returns_to.give_back(self.queue, self.lease, self.count);
        }
    }
}

impl Default for Taken {
    /// An empty delivery, without an allocation.
    fn default() -> Self {
        Self {
            queue: QueueId(0),
            lease: LeaseId::NONE,
            lease_ms: 0,
            dropped: 0,
            runs: Vec::new(),
            frame: Vec::new(),
            records_at: 0,
            count: 0,
            has_blobs: false,
            blobs: BTreeMap::new(),
            may_have_ids: false,
            held_in: None,
            tracker: Tracker::default(),
        }
    }
}

/// One message of a delivery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Message<'a> {
    /// Its index in the delivery, which ranges of an acknowledgement refer to.
    pub index: u32,
    /// Its sequence in the queue.
    pub sequence: u64,
    /// How often it has been delivered, this time included.
    pub deliveries: u32,
    /// Its payload and attributes.
    pub record: Record<'a>,
}

impl<'a> Message<'a> {
    /// The range that names this message alone in an acknowledgement.
    pub fn range(&self) -> Range {
        Range { first: self.index, count: 1 }
    }

    /// The message with the payload and the further headers that its blob has.
    pub(crate) fn with_blob(&self, blob: &'a [u8]) -> Self {
        let (body, trailer) = blob.split_at(blob.len() - self.record.trailer_bytes());
        let mut record = self.record.with_trailer(trailer);
        record.payload = body;
        Self { record, ..*self }
    }

    /// The id of the job, if it has one.
    pub fn id(&self) -> Option<&'a str> {
        str::from_utf8(self.record.id()?).ok()
    }

    /// The tenant, if the message has one.
    pub fn tenant(&self) -> Option<&'a str> {
        str::from_utf8(self.record.tenant()?).ok()
    }

    /// The value of the first header of that name.
    pub fn header(&self, name: &str) -> Option<&'a [u8]> {
        self.record.headers().find(|(header, _)| *header == name).map(|(_, value)| value)
    }
}

impl Taken {
    /// Reads the delivery from a reply and keeps the reply's buffer. Returns the previous buffer.
    pub(crate) fn fill(&mut self, queue: QueueId, frame: Vec<u8>) -> Result<Vec<u8>, Error> {
        (self.count, self.held_in, self.tracker) = (0, None, Tracker::default());
        self.blobs.clear();
        let Self { runs, has_blobs, may_have_ids, .. } = self;
        let (lease, times, count, records) = understand(&frame, |reply| {
            let Reply::Delivery(delivery) = reply else { return None };
            runs.clear();
            runs.extend(delivery.runs());
            let records = delivery.records.map_or(0, |records| records.as_bytes().len());
            let tags = delivery.records.map_or(Tags::NONE, |it| it.tags());
            *has_blobs = tags.meets(Tags::BLOB);
            *may_have_ids = tags.meets(Tags::HEADER | Tags::DEDUPLICATION);
            let times = (delivery.lease_ms, delivery.dropped);
            Some((delivery.lease, times, delivery.count(), records))
        })?;
        (self.queue, self.lease, (self.lease_ms, self.dropped)) = (queue, lease, times);
        (self.count, self.records_at) = (count, frame.len() - records);
        Ok(std::mem::replace(&mut self.frame, frame))
    }

    /// Follows which messages are settled. With `returns_to`, unsettled messages go back there when
    /// the delivery is dropped.
    pub(crate) fn track(
        &mut self,
        returns_to: Option<Arc<dyn GiveBack>>,
        unsettled: Option<Arc<AtomicU32>>,
    ) {
        if self.lease == LeaseId::NONE || returns_to.is_none() && unsettled.is_none() {
            return;
        }
        let Self { queue, lease, count, .. } = *self;
        let (settled, returns_to) = (AtomicU32::new(0), Mutex::new(returns_to));
        let tracked = Tracked { queue, lease, count, settled, returns_to, unsettled };
        self.tracker = Tracker(Some(Arc::new(tracked)));
    }

    /// Notes the messages that a request has settled, also if it was late for others.
    pub(crate) fn noting(&self, settled: Result<Settlement, Error>) -> Result<Settlement, Error> {
        if let Ok(settlement) | Err(Error::Late(settlement)) = settled {
            self.note(settlement);
        }
        settled
    }

    /// Notes that messages were settled.
    pub(crate) fn note(&self, settlement: Settlement) {
        let Some(tracked) = &self.tracker.0 else { return };
        tracked.settled.fetch_add(settlement.settled, Ordering::Relaxed);
        if let Some(unsettled) = &tracked.unsettled {
            let _ = unsettled.try_update(Ordering::Relaxed, Ordering::Relaxed, |count| {
                Some(count.saturating_sub(settlement.settled))
            });
        }
    }

    /// Returns one message as a delivery with the lease that it has got.
    pub(crate) fn one(&self, message: &Message<'_>, (lease, lease_ms): (LeaseId, u32)) -> Self {
        if self.count == 1 {
            return Self { lease_ms, ..self.clone() };
        }
        let (Message { sequence, deliveries, record, .. }, mut frame) = (*message, Vec::new());
        record.write(&mut frame);
        let runs = vec![Run { first_sequence: sequence, count: 1, deliveries }];
        let mut one =
            Self { queue: self.queue, lease, lease_ms, runs, frame, count: 1, ..Self::default() };
        one.held_in.clone_from(&self.held_in);
        one.blobs.extend(self.blobs.get(&message.index).map(|blob| (0, blob.clone())));
        if let Some(tracked) = &self.tracker.0 {
            tracked.settled.fetch_add(1, Ordering::Relaxed);
            one.track(
                tracked.returns_to.lock().unwrap_or_else(PoisonError::into_inner).clone(),
                None,
            );
        }
        one
    }

    /// Returns a message as it has arrived, or an error for a wrong index.
    pub(crate) fn named(&self, index: u32) -> Result<Message<'_>, Error> {
        self.with_offsets().nth(index as usize).map(|(message, _)| message).ok_or_else(|| {
            invalid(Code::InvalidOption, "the delivery has no message with this index")
        })
    }

    /// Keeps the messages leased when the delivery is dropped. For programs that settle them
    /// elsewhere, with [`Client::ack_lease`](crate::Client::ack_lease) or from another process.
    /// This concerns only deliveries of a [`Queue`](crate::Queue).
    pub fn keep_lease(&self) {
        if let Some(tracked) = &self.tracker.0 {
            *tracked.returns_to.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
    }

    /// A delivery from records that did not arrive in a frame.
    #[cfg(feature = "grpc")]
    pub(crate) fn of_records(
        lease_ms: u32,
        dropped: u32,
        runs: Vec<Run>,
        records: Vec<u8>,
    ) -> Self {
        let count = runs.iter().map(|run| run.count).sum();
        Self { lease_ms, dropped, runs, frame: records, count, ..Self::default() }
    }

    /// The number of messages.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Whether there are no messages: the queue stayed empty while the take waited.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The range of all messages, for an acknowledgement.
    pub fn all(&self) -> Range {
        Range { first: 0, count: self.count }
    }

    /// The message with this index, starting at 0.
    pub fn message(&self, index: u32) -> Option<Message<'_>> {
        self.messages().nth(index as usize)
    }

    /// The messages in the order of delivery.
    pub fn messages(&self) -> impl Iterator<Item = Message<'_>> {
        self.with_offsets().map(|(message, _)| match self.blobs.get(&message.index) {
            Some(blob) => message.with_blob(blob),
            None => message,
        })
    }

    /// The record at an offset from [`Taken::with_offsets`].
    #[cfg(feature = "tokio")]
    pub(crate) fn record_at(&self, offset: usize) -> Record<'_> {
        record::first(&self.frame[offset..]).expect("it was read before").0.as_sent()
    }

    /// The messages, each with the offset of its record.
    pub(crate) fn with_offsets(&self) -> impl Iterator<Item = (Message<'_>, usize)> {
        let places = self.runs.iter().flat_map(|run| {
            (0..u64::from(run.count)).map(|index| (run.first_sequence + index, run.deliveries))
        });
        let mut rest = &self.frame[self.records_at..];
        let records = std::iter::from_fn(move || {
            let (record, after) = record::first(rest)?;
            let offset = self.frame.len() - std::mem::replace(&mut rest, after).len();
            Some((record.as_sent(), offset))
        });
        (0..).zip(places.zip(records)).map(|(index, ((sequence, deliveries), (record, offset)))| {
            (Message { index, sequence, deliveries, record }, offset)
        })
    }
}
