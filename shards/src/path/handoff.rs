//! Passes requests to the shards that run the queues, and replies back. There is one ring for each
//! ordered pair of shards.
//!
//! Requests and replies travel in batches. A batch is a buffer of complete entries. An entry is
//! copied once out of the receive buffer and never refers to another shard's memory. Each request
//! gets one reply, unless its sender is gone. The receiver uses the buffer of a batch for its own
//! next batch, and returns surplus buffers. So buffers circulate, and none is allocated in the
//! steady state. If a ring is full, the connection that needs it has to wait. Nothing is dropped.
//! A pop rings no doorbell, so the sender does not sleep until the ring has room.

use std::collections::VecDeque;
use std::ops::Range;
use std::task::Waker;

use ringway_protocol::Tag;
use ringway_protocol::bytes::Append;
use ringway_protocol::{
    BlobId, Code, Frame, HEADER_BYTES, Header, Kind, LeaseId, QueueId, Rejection, copy, reply,
};
use rtrb::{Consumer, Producer, RingBuffer};

use super::connection::Moved;
use super::perform::Performed;
use crate::limits::{
    HANDOFF_BATCH_BYTES, HANDOFF_BUFFER_BYTES_MAX, HANDOFF_SLOTS, REMOTE_SLOTS, UNSENT_SIGNALS_MAX,
};
use crate::origin::Identity;
use crate::queue::Late;
use crate::queue::journal::Journal;
use crate::queue::trials::Size;
use crate::stats::ShardStats;

/// Refuses a request whose id or cursor contains a partition that does not exist.
pub const NO_SUCH_SHARD: Rejection =
    Rejection::new(Code::NoSuchQueue, "no shard of this plane can own that queue");
/// The number of surplus buffers from another shard that are kept instead of being returned: two
/// batches are being filled, and one waits for a commit.
const SURPLUS_MAX: isize = 3;
/// Bytes of an entry before its frame.
pub const ENTRY_BYTES: usize = 24;

/// The offset of `released` in an entry. The next two constants are the bits of the byte `waits`.
const RELEASED_AT: usize = 16;
const WAITS: u8 = 1;
const PUSHED: u8 = 2;

/// The kind of a frame whose body consists of the frames of a series, or of replies to them. In a
/// request, [`Entry::released`] applies to each of them. A reply has their number in the place of
/// the request's number. Only shards of the same host exchange such frames.
pub const SERIES: u8 = 0x7b;

/// An item that one shard sends to another.
#[derive(Debug)]
pub enum Handoff<S> {
    /// A new connection, from the shard that has accepted it.
    Connection(S),
    /// A batch of requests.
    Requests(Vec<u8>),
    /// A batch of replies.
    Replies(Vec<u8>),
    /// An empty buffer, which is returned because the sender has received more batches than it has
    /// sent.
    Buffer(Vec<u8>),
    /// A peer of the sender is gone or does not wait any more. Its waiting requests must not take
    /// messages.
    Gone(u64),
    /// The server is about to end a peer of the sender, which keeps its pushed messages.
    Spared(u64),
    /// A peer of the receiver is gone, and this many of its waiting requests get no reply.
    Forgotten {
        /// The connection.
        peer: u64,
        /// The number of its requests.
        requests: u32,
        /// Whether one of them has changed something.
        had_effect: bool,
    },
    /// Whether pushes to a peer of the sender are suspended, because it has not read its pending
    /// replies.
    Behind(u64, bool),
    /// A delivery that has not reached its consumer. Its messages become ready again.
    Undelivered(QueueId, LeaseId),
    /// A blob that its client has abandoned. It is freed unless a message refers to it.
    Unnamed(BlobId),
    /// A consumer whose lease has expired. The receiver logs it if the consumer is one of its
    /// clients.
    Late(Box<Late>),
    /// The number of messages of a lease that were settled. The lease belongs to a client of the
    /// gateway on the receiving shard.
    Settled(LeaseId, u32),
    /// The waits of a peer of the sender with these request numbers, in ascending order, end now.
    Cancelled(u64, Box<[u32]>),
    /// A connection whose greeting asks for the receiver.
    Moved(Box<Moved<S>>),
}

/// Returns the bytes at which a batch is full.
#[inline(always)]
fn batch_bytes() -> usize {
    Size::RingBatch.or(HANDOFF_BATCH_BYTES)
}

/// Creates a buffer for batches. It has its full capacity from the start: unused pages cost
/// nothing, and growing would copy the used ones.
fn new_buffer() -> Vec<u8> {
    Vec::with_capacity(HANDOFF_BATCH_BYTES)
}

/// The rings between one shard and all others.
#[derive(Debug)]
pub struct Handoffs<S> {
    /// The links, by the number of the other shard. The entry for this shard is `None`.
    links: Vec<Option<Link<S>>>,
    /// Unused buffers of received batches, for the next batches.
    pub(super) spare: Vec<Vec<u8>>,
    /// Whether anything waits for room in a ring.
    unsent: bool,
    /// The lowest journal position for which replies wait.
    committing: Option<u64>,
    /// The shards of this host.
    local: Range<usize>,
    /// This shard's number of renames when the links to other hosts were last woken for it.
    renames: u64,
}

impl<S> Handoffs<S> {
    /// Creates the rings between `shards` shards, and returns the ends for each shard.
    pub fn connect(shards: usize) -> Vec<Self> {
        let mut ends: Vec<Vec<Option<Link<S>>>> =
            (0..shards).map(|_| (0..shards).map(|_| None).collect()).collect();
        let pairs = (0..shards).flat_map(|low| (low + 1..shards).map(move |high| (low, high)));
        for (low, high) in pairs {
            let (to_high, from_low) = RingBuffer::new(Size::RingSlots.or(HANDOFF_SLOTS));
            let (to_low, from_high) = RingBuffer::new(Size::RingSlots.or(HANDOFF_SLOTS));
            ends[low][high] = Some(Link::new(to_high, from_high));
            ends[high][low] = Some(Link::new(to_low, from_low));
        }
        let with = |links| {
            let (spare, unsent, committing, renames) = Default::default();
            Self { links, spare, unsent, committing, local: 0..shards, renames }
        };
        ends.into_iter().map(with).collect()
    }

    /// Adds a shard of another host, before all known ones or after them. `waker` is woken when
    /// something was sent to it. Returns the other ends of its rings.
    pub fn add_remote(
        &mut self,
        is_first: bool,
        waker: Waker,
    ) -> (Consumer<Handoff<S>>, Producer<Handoff<S>>) {
        let ((to, sent), (arriving, from)) =
            (RingBuffer::new(HANDOFF_SLOTS), RingBuffer::new(REMOTE_SLOTS));
        let mut link = Link::new(to, from);
        link.remote = Some(waker);
        self.links.insert(if is_first { 0 } else { self.links.len() }, Some(link));
        let shift = usize::from(is_first);
        self.local = self.local.start + shift..self.local.end + shift;
        (sent, arriving)
    }

    /// Returns the numbers of the shards of this host.
    #[inline]
    pub fn local(&self) -> Range<usize> {
        self.local.clone()
    }

    /// Returns true if the plane has shards on other hosts.
    #[inline]
    pub fn has_remote(&self) -> bool {
        self.local.len() < self.links.len()
    }

    /// Sends this shard's number of renames to other hosts at once.
    #[inline]
    pub fn note_renames(&mut self, renames: u64) {
        if std::mem::replace(&mut self.renames, renames) != renames {
            self.links.iter().flatten().flat_map(|link| &link.remote).for_each(Waker::wake_by_ref);
        }
    }

    /// Returns the number of shards of the plane.
    #[inline]
    pub fn shards(&self) -> usize {
        self.links.len()
    }

    fn link(&mut self, shard: usize) -> &mut Link<S> {
        self.links[shard].as_mut().expect("a shard has no ring to itself")
    }

    /// Returns true if another request to that shard can be accepted now.
    #[inline(always)]
    pub fn has_room(&mut self, shard: usize) -> bool {
        let link = self.link(shard);
        link.requests.len() < batch_bytes() || !link.to.is_full()
    }

    /// Returns true if there is room for more replies to that shard. If not, its requests have to
    /// wait.
    #[inline]
    fn has_reply_room(&self, shard: usize) -> bool {
        let link = self.links[shard].as_ref();
        link.is_some_and(|link| link.replies.len() < batch_bytes())
    }

    /// Returns true if there is no room for more replies to one of the shards. Then no waiting
    /// request is answered, since the next one could come from that shard.
    pub fn is_crowded(&self) -> bool {
        let mut links = self.links.iter().flatten();
        (self.unsent || self.committing.is_some())
            && links.any(|link| link.replies.len() >= batch_bytes())
    }

    /// Adds a request to the next batch for a shard, together with the promise to its peer. If
    /// `part` is given, it replaces the id of the queue. The caller must check
    /// [`Handoffs::has_room`] first.
    #[inline]
    pub fn ask(
        &mut self,
        shard: usize,
        (peer, identity, promise): (u64, Identity, Promise),
        (frame, part): (Frame<'_>, Option<QueueId>),
        stats: &ShardStats,
    ) {
        let batch = self.requests(shard, stats);
        request_prefix(batch, (peer, identity), promise);
        batch.extend_from_slice(&frame.header.encode());
        let start = batch.len();
        copy::append(batch, frame.body);
        if let Some(part) = part {
            batch[start..start + 8].copy_from_slice(&part.0.to_le_bytes());
        }
    }

    /// Like [`Handoffs::ask`] for `count` encoded frames: one, or a [`SERIES`].
    #[inline(always)]
    pub(crate) fn ask_encoded(
        &mut self,
        shard: usize,
        (peer, identity, promise): (u64, Identity, Promise),
        frames: &[u8],
        count: u32,
        stats: &ShardStats,
    ) {
        let batch = self.requests(shard, stats);
        request_prefix(batch, (peer, identity), promise);
        if count > 1 {
            batch.extend_from_slice(&series_header(frames, count));
        }
        copy::append(batch, frames);
    }

    /// Starts an entry for an operation's request in the next batch for a shard, and returns the
    /// batch. The caller must append one frame.
    ///
    /// This never fails, because an operation must be able to finish what it has started. The size
    /// of the batch is limited by the number of operations in progress.
    pub fn ask_for(
        &mut self,
        shard: usize,
        asker: (u64, Identity),
        stats: &ShardStats,
    ) -> &mut Vec<u8> {
        let batch = self.requests(shard, stats);
        request_prefix(batch, asker, Promise::default());
        batch
    }

    #[inline(always)]
    fn requests(&mut self, shard: usize, stats: &ShardStats) -> &mut Vec<u8> {
        self.unsent = true;
        let link = self.links[shard].as_mut().expect("a shard has no ring to itself");
        if link.requests.len() >= batch_bytes() {
            link.push_requests(stats);
        }
        if link.requests.capacity() == 0 {
            link.requests = self.spare.pop().unwrap_or_else(new_buffer);
        }
        &mut link.requests
    }

    /// Returns the batch of replies to that shard. The caller appends entries, and must return the
    /// batch with [`Handoffs::end_replies`].
    pub fn begin_replies(&mut self, shard: usize) -> Vec<u8> {
        let batch = std::mem::take(&mut self.link(shard).replies);
        if batch.capacity() == 0 { self.spare.pop().unwrap_or_else(new_buffer) } else { batch }
    }

    /// Takes the batch of replies back. The replies depend on the journal position `position`.
    pub fn end_replies(&mut self, shard: usize, batch: Vec<u8>, position: u64) {
        self.unsent = true;
        let link = self.link(shard);
        (link.replies, link.replies_position) = (batch, link.replies_position.max(position));
    }

    /// Sends something that is not part of a batch, after the next batches.
    pub fn signal(&mut self, shard: usize, signal: Handoff<S>) {
        self.unsent = true;
        self.link(shard).signals.push_back(signal);
    }

    /// Sends [`Handoff::Cancelled`], unless the shard is this one or has fallen far behind. The
    /// waits then last for their whole time.
    pub(crate) fn end_waits(&mut self, shard: usize, peer: u64, numbers: &[u32]) {
        if self.links[shard].as_ref().is_some_and(|it| it.signals.len() < UNSENT_SIGNALS_MAX) {
            self.signal(shard, Handoff::Cancelled(peer, numbers.into()));
        }
    }

    /// Sends the same signal to every other shard.
    pub fn tell_all(&mut self, signal: impl Fn() -> Handoff<S>) {
        self.unsent = true;
        self.links.iter_mut().flatten().for_each(|link| link.signals.push_back(signal()));
    }

    /// Pushes batches and signals into the rings. A batch or signal that finds no room, or has to
    /// wait for a commit, is kept for the next call. Calls `ring` for each shard of this host to
    /// which something was sent, with that shard's index on this host.
    pub fn flush(&mut self, journal: &Journal, stats: &ShardStats, mut ring: impl FnMut(usize)) {
        let committed = journal.committed();
        if !self.has_unsent(committed) {
            return;
        }
        (self.unsent, self.committing) = (false, None);
        for shard in 0..self.links.len() {
            let Some(link) = &mut self.links[shard] else { continue };
            let mut done = link.push_replies(committed, stats);
            self.committing = self.committing.into_iter().chain(link.waits_for(committed)).min();
            done &= link.push_requests(stats);
            while done && let Some(signal) = link.signals.pop_front() {
                if let Err(signal) = link.push(signal) {
                    link.signals.push_front(signal);
                    done = false;
                }
            }
            link.return_surplus(&mut self.spare);
            if std::mem::take(&mut link.pushed) {
                match &link.remote {
                    Some(waker) => waker.wake_by_ref(),
                    None => ring(shard - self.local.start),
                }
            }
            self.unsent |= !done;
        }
    }

    /// Returns true if something waits for room in a ring, or if replies can be sent now that all
    /// changes up to the position `committed` are committed. In both cases the shard must not
    /// sleep.
    #[inline]
    pub fn has_unsent(&self, committed: u64) -> bool {
        self.unsent || self.committing.is_some_and(|position| position <= committed)
    }

    /// Returns the leases in the replies that have not been sent.
    pub(crate) fn unsent_leases(&self) -> Vec<LeaseId> {
        let mut leases = Vec::new();
        for link in self.links.iter().flatten() {
            for mut rest in [&link.committing.0[..], &link.replies[..]] {
                while let Some((entry, after)) = first_entry(rest) {
                    leases.extend(entry.all_delivered().map(|(_, lease)| lease));
                    rest = after;
                }
            }
        }
        leases
    }

    /// Returns true if anything has arrived from another shard.
    #[inline]
    pub fn has_arrivals(&self) -> bool {
        self.links.iter().flatten().any(|link| !link.from.is_empty() && link.postponed.is_none())
    }

    /// Keeps requests of a shard that cannot be served yet. Nothing else arrives from that shard
    /// until [`Handoffs::take_postponed`] has returned them.
    pub(crate) fn postpone(&mut self, shard: usize, batch: Vec<u8>) {
        self.link(shard).postponed = Some(batch);
    }

    /// Removes and returns the postponed requests of a shard.
    pub(crate) fn take_postponed(&mut self, shard: usize) -> Option<Vec<u8>> {
        self.link(shard).postponed.take()
    }

    /// Returns the next item that has arrived from a shard. Requests stay in the ring while there
    /// is no room for more replies to that shard.
    ///
    /// However, requests are accepted while the ring to that shard is full. Otherwise two shards
    /// could wait for each other forever, because neither empties its ring. The replies that gather
    /// meanwhile are limited by the number of requests that connections may have in flight.
    #[inline]
    pub fn next_arrival(&mut self, shard: usize) -> Option<Handoff<S>> {
        let room = self.has_reply_room(shard);
        let link = self.links[shard].as_mut()?;
        match link.from.peek() {
            Ok(Handoff::Requests(_)) if !room && !link.to.is_full() => None,
            Ok(_) if link.postponed.is_some() => None,
            Ok(_) => link.from.pop().ok(),
            Err(_) => None,
        }
    }

    /// Frees the buffers that are kept for reuse.
    pub(crate) fn release_buffers(&mut self) {
        self.spare.clear();
    }

    /// Keeps the buffer of a batch from a shard for reuse.
    pub fn keep(&mut self, shard: usize, mut batch: Vec<u8>) {
        // Enough for all batches that fit into the rings in both directions, and for those being
        // filled.
        let kept = self.links.len() * 2 * (HANDOFF_SLOTS + 1);
        if self.spare.len() < kept && batch.capacity() <= HANDOFF_BUFFER_BYTES_MAX {
            batch.clear();
            self.spare.push(batch);
            let link = self.link(shard);
            link.surplus += 1;
            self.unsent |= link.surplus > SURPLUS_MAX;
        }
    }
}

/// The two ends that one shard has of the rings to and from another shard.
#[derive(Debug)]
struct Link<S> {
    to: Producer<Handoff<S>>,
    from: Consumer<Handoff<S>>,
    /// Requests for the next batch.
    pub(crate) requests: Vec<u8>,
    /// Replies for the next batch.
    replies: Vec<u8>,
    /// The journal position that the replies depend on.
    replies_position: u64,
    /// The batch of replies that is sent next, and the journal position that must be committed
    /// first. Later replies form another batch. Otherwise a steady stream of requests would delay
    /// all replies, since each change needs a later position.
    committing: (Vec<u8>, u64),
    /// Signals, which are all items other than batches. They are sent after the batches.
    signals: VecDeque<Handoff<S>>,
    /// Requests that have arrived, and wait for a parked request.
    postponed: Option<Vec<u8>>,
    /// The number of buffers received, minus the number sent.
    surplus: isize,
    /// Whether anything was pushed since the last decision whether to wake the other shard.
    pub(crate) pushed: bool,
    /// Wakes the task that empties the ring, if the other shard is on another host.
    remote: Option<Waker>,
}

impl<S> Link<S> {
    fn new(to: Producer<Handoff<S>>, from: Consumer<Handoff<S>>) -> Self {
        let (requests, replies) = (Vec::new(), Vec::new());
        let signals = VecDeque::new();
        Self {
            to,
            from,
            requests,
            replies,
            replies_position: 0,
            committing: Default::default(),
            signals,
            postponed: None,
            surplus: 0,
            pushed: false,
            remote: None,
        }
    }

    pub(crate) fn push(&mut self, handoff: Handoff<S>) -> Result<(), Handoff<S>> {
        let buffers = isize::from(matches!(handoff, Handoff::Requests(_) | Handoff::Replies(_)));
        match self.to.push(handoff) {
            Ok(()) => {
                self.surplus -= buffers;
                self.pushed = true;
                Ok(())
            }
            // A shard that has ended receives no more batches, so this one is dropped.
            Err(rtrb::PushError::Full(_)) if self.to.is_abandoned() => Ok(()),
            Err(rtrb::PushError::Full(handoff)) => Err(handoff),
        }
    }

    /// Sends the batch of requests. Returns false if the ring is full.
    fn push_requests(&mut self, stats: &ShardStats) -> bool {
        if self.requests.is_empty() {
            return true;
        }
        let batch = Handoff::Requests(std::mem::take(&mut self.requests));
        match self.push(batch) {
            Ok(()) => {
                stats.handoffs_out.add(1);
                true
            }
            Err(Handoff::Requests(batch)) => {
                self.requests = batch;
                false
            }
            Err(_) => unreachable!("a ring returns what it refused"),
        }
    }

    /// Returns the journal position for which the replies wait, if they do.
    fn waits_for(&self, committed: u64) -> Option<u64> {
        let (batch, position) = &self.committing;
        (!batch.is_empty() && *position > committed).then_some(*position)
    }

    /// Sends the replies whose changes are committed. Returns false if the ring is full.
    fn push_replies(&mut self, committed: u64, stats: &ShardStats) -> bool {
        loop {
            if self.committing.0.is_empty() {
                let position = std::mem::take(&mut self.replies_position);
                self.committing = (std::mem::take(&mut self.replies), position);
            }
            if self.committing.0.is_empty() || self.waits_for(committed).is_some() {
                return true;
            }
            let batch = Handoff::Replies(std::mem::take(&mut self.committing.0));
            match self.push(batch) {
                Ok(()) => stats.handoffs_out.add(1),
                Err(Handoff::Replies(batch)) => {
                    self.committing.0 = batch;
                    return false;
                }
                Err(_) => unreachable!("a ring returns what it refused"),
            }
        }
    }

    /// Returns surplus buffers to the other shard. If one batch of replies answers several batches
    /// of requests, their buffers accumulate here, and the other shard would have to allocate new
    /// ones. Buffers are only sent while half of the ring is free, and they do not wake the other
    /// shard.
    fn return_surplus(&mut self, spare: &mut Vec<Vec<u8>>) {
        while self.surplus > SURPLUS_MAX && self.to.slots() > Size::RingSlots.or(HANDOFF_SLOTS) / 2
        {
            let Some(buffer) = spare.pop() else { break };
            self.surplus -= 1;
            self.to.push(Handoff::Buffer(buffer)).expect("half of the slots are free");
        }
    }
}

/// One entry of a batch.
///
/// An entry consists of 24 bytes and a frame:
/// ```text
///  0      8       16         20      21         24
///  | peer | queue | released | waits | identity | header, body
///  | u64  | u64   | u32      | u8    | 24 bits  | the reply's or the request's own bytes
/// ```
/// [`Entry`] explains the fields. The first bit of `waits` is [`Entry::waits`], and the second one
/// is [`Entry::pushed`].
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The connection or the operation on the shard that has sent the request.
    pub peer: u64,
    /// The user and the interface of a request.
    pub identity: Identity,
    /// In a reply that delivers a lease, the queue to which the messages return if the peer is
    /// gone. In a request of an operation, the peer on its shard for which it runs. Otherwise 0.
    pub queue: u64,
    /// In a request, the bytes that were promised to the peer for the reply. In a reply, the
    /// promised bytes that become free: all of them, unless a subscription keeps some for its
    /// credit.
    pub released: u32,
    /// Whether these bytes are promised to a take that may wait, or to a subscription.
    pub waits: bool,
    /// Whether the frame comes from a subscription and answers no request.
    pub pushed: bool,
    /// The request or the reply.
    pub frame: Frame<'a>,
    /// The encoded frame.
    pub frame_bytes: &'a [u8],
}

impl Entry<'_> {
    /// Appends this request of a connection to a batch.
    pub(crate) fn append_request(&self, batch: &mut Vec<u8>) {
        let promise = Promise { bytes: self.released as usize, waits: self.waits };
        request_prefix(batch, (self.peer, self.identity), promise);
        batch.extend_from_slice(&self.frame.header.encode());
        batch.extend_from_slice(self.frame.body);
    }

    /// Returns the queue and the lease that this reply delivers, if it delivers any.
    pub fn delivered(&self) -> Option<(QueueId, LeaseId)> {
        let lease = self.frame.body.first_chunk().map_or(0, |lease| u64::from_le_bytes(*lease));
        (self.queue != 0).then_some((QueueId(self.queue), LeaseId(lease)))
    }

    /// Returns the number of requests that this reply answers, and the frames for their connection.
    #[inline(always)]
    pub(crate) fn replies(&self) -> (u32, &[u8]) {
        match self.frame.header.kind {
            SERIES => (self.frame.header.request, self.frame.body),
            _ => (u32::from(!self.pushed), self.frame_bytes),
        }
    }

    /// Like [`Entry::delivered`], also for the replies to a series.
    pub(crate) fn all_delivered(&self) -> impl Iterator<Item = (QueueId, LeaseId)> {
        let mut rest = self.replies().1;
        let leases = std::iter::from_fn(move || {
            let frame = next_frame(&mut rest)?;
            Entry { frame, ..*self }.delivered()
        });
        leases.filter(|(_, lease)| *lease != LeaseId::NONE)
    }
}

/// Appends the first 24 bytes of an entry. The caller must append the frame.
#[inline(always)]
pub fn entry_prefix(out: &mut Vec<u8>, peer: u64, queue: u64, released: u32, waits: bool) {
    out.u64s([peer, queue, u64::from(released) | u64::from(u8::from(waits) * WAITS) << 32]);
}

/// Appends the first 24 bytes of a request's entry. The caller must append the frame.
#[inline(always)]
fn request_prefix(out: &mut Vec<u8>, (peer, identity): (u64, Identity), promise: Promise) {
    let flags = identity.to_bits() << 8 | u32::from(u8::from(promise.waits) * WAITS);
    out.u64s([peer, 0, promise.bytes as u64 | u64::from(flags) << 32]);
}

/// Sets the identity of the entry with which `entry` begins.
#[inline]
pub fn set_identity(entry: &mut [u8], identity: Identity) {
    entry[21..ENTRY_BYTES].copy_from_slice(&identity.to_bits().to_le_bytes()[..3]);
}

/// Names the peer for which an operation runs, in the entry whose first 24 bytes end the batch.
#[inline]
pub(crate) fn set_client(batch: &mut [u8], peer: u64) {
    let start = batch.len() - ENTRY_BYTES;
    batch[start + 8..start + 16].copy_from_slice(&peer.to_le_bytes());
}

/// Marks the entry that begins at `start` as one that answers no request.
#[inline]
pub fn mark_pushed(batch: &mut [u8], start: usize) {
    batch[start + 20] |= PUSHED;
}

/// Completes the entry that begins at `start`, after its frame was written. What changes depends on
/// the outcome of the request:
///
/// - If messages were delivered, the entry gets their queue.
/// - If a subscription was created or changed, it keeps the part of the promise that its credit
///   needs.
/// - If the request waits, the entry is removed.
/// - If the request broke the protocol, the entry gets a goodbye frame for the connection.
#[inline]
pub fn complete_entry(batch: &mut Vec<u8>, start: usize, performed: Performed) {
    match performed {
        Performed::Answered => {}
        Performed::Delivered(queue) => {
            batch[start + 8..start + 16].copy_from_slice(&queue.0.to_le_bytes());
        }
        Performed::Promising(more) => {
            let at = start + RELEASED_AT..start + RELEASED_AT + 4;
            let promised = u32::from_le_bytes(batch[at.clone()].try_into().expect("4 bytes"));
            // For an operation, the difference is negative, since nothing was promised to it.
            let released = (i64::from(promised) - more).max(0) as u32;
            batch[at].copy_from_slice(&released.to_le_bytes());
        }
        Performed::Waiting(_) | Performed::Parked(_) => batch.truncate(start),
        Performed::Broken(why) => reply::refused(batch, Kind::Goodbye, Tag::new(0, 0), why),
    }
}

/// Completes the entry that begins at `start`, and has room for a header and then the replies to
/// `count` requests of a series. The promise for each of them is released.
pub(crate) fn complete_series(batch: &mut [u8], start: usize, count: u32, promised: u32) {
    let (head, replies) = batch[start..].split_at_mut(ENTRY_BYTES + HEADER_BYTES);
    head[RELEASED_AT..][..4].copy_from_slice(&(count * promised).to_le_bytes());
    head[ENTRY_BYTES..].copy_from_slice(&series_header(replies, count));
}

/// Returns the header for a [`SERIES`] of `count` frames.
fn series_header(frames: &[u8], count: u32) -> [u8; HEADER_BYTES] {
    let length = frames.len() as u32;
    Header { length, kind: SERIES, flags: 0, code: 0, stream: 0, request: count }.encode()
}

/// Removes the first of some complete frames.
#[inline(always)]
pub(crate) fn next_frame<'a>(frames: &mut &'a [u8]) -> Option<Frame<'a>> {
    let header = Header::decode(frames.split_off(..HEADER_BYTES)?.first_chunk()?);
    Some(Frame { header, body: frames.split_off(..header.length as usize)? })
}

/// Returns the first entry of a batch, and the remaining bytes.
#[inline(always)]
pub fn first_entry(batch: &[u8]) -> Option<(Entry<'_>, &[u8])> {
    let (prefix, rest) = batch.split_first_chunk::<ENTRY_BYTES>()?;
    let word = |at: usize| u64::from_le_bytes(prefix[at..at + 8].try_into().expect("8 bytes"));
    let header = Header::decode(rest.first_chunk::<HEADER_BYTES>().expect("an entry has a frame"));
    let (frame_bytes, rest) = rest.split_at(HEADER_BYTES + header.length as usize);
    let frame = Frame { header, body: &frame_bytes[HEADER_BYTES..] };
    let (peer, queue, released) = (word(0), word(8), word(16) as u32);
    let (waits, pushed) = (prefix[20] & WAITS != 0, prefix[20] & PUSHED != 0);
    let identity = Identity::from_bits((word(16) >> 40) as u32);
    Some((Entry { peer, identity, queue, released, waits, pushed, frame, frame_bytes }, rest))
}

/// Bytes of future replies that count against the limits of a connection, so that there is room for
/// the replies when they arrive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Promise {
    /// The number of bytes.
    pub bytes: usize,
    /// Whether the promise is to a take that may wait, or to a subscription.
    pub waits: bool,
}
