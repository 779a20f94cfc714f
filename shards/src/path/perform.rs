//! Carries out requests on the queues of this shard, and writes the replies.

mod administer;
mod admission;
mod chunks;
mod control;
pub(crate) mod define;
mod deleted;
mod finish;
mod moves;
mod owners;
mod parking;
mod prepare;
mod receives;
mod room;
mod series;
mod settings;
pub(crate) mod survey;
mod usage;
mod waitlists;
mod workflows;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};

use ringway_protocol::Tag;
use ringway_protocol::limits::{
    ATTRIBUTES_BYTES_MAX, CREDIT_BYTES_MAX, FRAME_BYTES_MAX, PAYLOAD_BYTES_MAX,
};
use ringway_protocol::options::LEASE_MS_MAX;
use ringway_protocol::reply::{self, RangeVerdict};
use ringway_protocol::request::{Credit, Put, Range, Ranges, Settle, Subscribe, Take, Transfer};
use ringway_protocol::{
    Code, Frame, GroupId, HEADER_BYTES, Header, Kind, LeaseId, QueueId, Rejection, Reply, Request,
    Split, SubscriptionId, Tags, frame,
};

use self::waitlists::Waitlists;
use super::bindings::Bindings;
use super::operations::among::write_demand;
use super::operations::is_operation;
use super::operations::spread::Spreads;
use super::reply as write;
use crate::limits::{OUTBOUND_BYTES_MAX, TAKE_BYTES_DEFAULT};
use crate::origin::{Interface, Origin};
use crate::queue::cache::{COLD, Cache, Want};
use crate::queue::history::History;
use crate::queue::stores::Stores;
use crate::queue::{Admission, Answer, Asked, Sleep, Stored, Taken};
use crate::shedding::{Budget, Shed};
use crate::stats::ShardStats;
use crate::storage::archive::Archive;
use crate::storage::archive::Shortage;
use crate::tracing::Traces;
use crate::users::Gate;
use crate::world::{Now, Outgoing};

pub use self::chunks::download_bytes;
pub use self::finish::{Forward, Post};
pub use self::parking::Parked;
pub use self::series::Gathered;
pub use self::workflows::{encode_inquiry, is_for_workflows};

/// Refuses puts, and new connections, while the server is shutting down.
pub const DRAINING: Rejection = ringway_protocol::code::GOING_DOWN;

/// The value of [`Asker::wait_bytes`] if the limit is checked elsewhere. It is more than any
/// request needs.
pub const UNLIMITED: usize = isize::MAX as usize;
/// Refuses a take or a subscription that needs more bytes than can be promised to its connection.
pub const TOO_MUCH: Rejection = Rejection::new(
    Code::TooManyWaits,
    "the waiting takes and subscriptions of this connection ask for more than 8 MiB together",
);

/// Carries out the requests of one shard. It has the shard's queues and all other state that
/// requests need.
pub struct Performer {
    /// The number of this shard.
    pub shard: usize,
    /// The queues of the partitions that this shard runs.
    pub stores: Stores,
    /// The bindings of the whole plane: which queues get the messages that are published under a
    /// name.
    pub bindings: Bindings,
    /// The spread queues of the whole plane, and where their parts are.
    pub spreads: Spreads,
    /// The figures of the queues in the last hour.
    pub history: History,
    pub(crate) oversight: survey::Oversight,
    deleted: deleted::Deleted,
    /// Checks the permissions of users.
    pub gate: Rc<Gate>,
    /// Records how long traced messages take, if the program collects spans.
    pub traces: Option<Box<Traces>>,
    /// The statistics of all shards. This shard writes only its own.
    pub stats: Arc<[ShardStats]>,
    /// The current time, which is read once a turn.
    pub now: Now,
    /// When the shard started, in milliseconds of the monotonic clock.
    pub started_ms: u64,
    /// When the data directory was created, in milliseconds of the same clock; `None` without one.
    pub data_created_ms: Option<u64>,
    /// This shard's share of the host's limit on connections.
    pub(crate) connections_max: usize,
    /// Whether to create a queue when a client opens it and it does not exist.
    pub auto_declare: bool,
    /// See [`Gateway::lifts_limits`](crate::gateway::Gateway::lifts_limits).
    pub(crate) lifts_limits: bool,
    /// Whether puts are refused because the server is shutting down.
    pub draining: bool,
    /// Which requests are refused because memory is short.
    pub shed: Shed,
    /// The memory budget of the plane in bytes.
    pub budget_bytes: u64,
    /// The limit for the unsent replies of a connection, and whether further long ones must wait.
    pub(crate) outbound_bytes_max: usize,
    pub(crate) lacks_reply_room: bool,
    /// The bytes by which the state may grow, so that the next checkpoint still fits the disk.
    pub(crate) checkpoint_room_bytes: u64,
    /// While deduplication fills the memory or the disk, queues with so much of it are refused.
    pub(crate) dedup_bytes_max: Option<u64>,
    /// The budget and the files of the host, for the report of their usage.
    pub(crate) budget: Option<Arc<Budget>>,
    pub(crate) archives: Vec<Weak<Archive>>,
    /// Postings and questions for queues of other shards, which an operation passes on.
    pub forwards: Vec<Forward>,
    /// The reason for refusing further messages, if the disk is full or too slow.
    pub not_stored: Option<Rejection>,
    /// Which other requests a full disk has no room for.
    pub(crate) shortage: Shortage,
    pub(crate) room: room::LastRoom,
    /// True if the replies that were written since the last [`Performer::take_position`] report no
    /// change that has to be committed first. The caller sets it to true before it performs a
    /// request, and a request that needs a commit resets it.
    pub needs_no_commit: bool,
    /// Single puts that are stored together.
    pub gathered: Gathered,
    /// The cache of the shard, and the requests that wait until payloads are loaded into it.
    pub cache: Option<Rc<Cache>>,
    /// See `cache`.
    pub parked: BTreeMap<Want, Vec<Parked>>,
    /// The requests of other shards that wait behind parked ones.
    pub(crate) waitlists: Waitlists,
    /// The queue of the last put, and the bytes of all puts since the shard has reset them.
    pub(crate) last_put: (QueueId, usize),
    /// The numbers of the requests that the connection at hand has withdrawn.
    pub(crate) withdrawn: Vec<u32>,
    attempts: receives::Attempts,
    taken: Taken,
    stored: Stored,
    verdicts: Vec<RangeVerdict>,
}

/// The outcome of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Performed {
    /// The reply was written.
    Answered,
    /// The reply was written. It delivers messages of this queue under a lease.
    Delivered(QueueId),
    /// The request waits for its answer. The value is the number of bytes that are promised to the
    /// connection for the reply.
    Waiting(usize),
    /// Like `Waiting`, for a payload from the disk.
    Parked(usize),
    /// The reply was written, and a subscription has more credit than before, or less if the number
    /// is negative. The bytes promised to the connection change by this number.
    Promising(i64),
    /// The request broke the protocol. The connection ends with this reason.
    Broken(Rejection),
}

/// The sender of a request, and the limits for its reply.
#[derive(Clone, Copy, Debug)]
pub struct Asker {
    /// The origin of the request, which also says where the reply goes.
    pub origin: Origin,
    /// Bytes of replies that may still be promised to the connection, for waiting takes and
    /// subscriptions.
    pub wait_bytes: usize,
    /// Whether long runs may be sent from their segments instead of being copied.
    pub may_pin: bool,
}

impl Asker {
    #[inline]
    fn ids(&self) -> Tag {
        Tag::new(self.origin.stream, self.origin.request)
    }
}

/// More than the longest delivery of one message, with its attributes and those of a dead letter.
const SINGLE_DELIVERY_BYTES: usize = PAYLOAD_BYTES_MAX + 2 * ATTRIBUTES_BYTES_MAX;

/// Returns how many bytes of replies a take needs at most: its own limit, or the default.
#[inline]
pub fn promised_bytes(take: &Take) -> usize {
    let bytes = match take.bytes_max as usize {
        0 => TAKE_BYTES_DEFAULT,
        bytes => bytes.min(FRAME_BYTES_MAX),
    };
    // Otherwise only 32 takes of one message could be on their way to other shards.
    let is_single = take.messages_max == 1 && take.wait_ms == 0;
    if is_single { bytes.min(SINGLE_DELIVERY_BYTES) } else { bytes }
}

impl Performer {
    /// Creates the state for carrying out requests on these queues.
    pub fn new(shard: usize, stores: Stores, stats: Arc<[ShardStats]>, auto_declare: bool) -> Self {
        let partitions = stores.partitions();
        Self {
            shard,
            stores,
            bindings: Bindings::default(),
            spreads: Spreads::new(partitions),
            history: History::new(),
            oversight: survey::Oversight::default(),
            deleted: deleted::Deleted::default(),
            gate: Rc::default(),
            traces: None,
            stats,
            now: Now::default(),
            started_ms: 0,
            data_created_ms: None,
            connections_max: usize::MAX,
            auto_declare,
            lifts_limits: true,
            draining: false,
            shed: Shed::Nothing,
            outbound_bytes_max: OUTBOUND_BYTES_MAX,
            lacks_reply_room: false,
            checkpoint_room_bytes: u64::MAX,
            dedup_bytes_max: None,
            budget: None,
            archives: Vec::new(),
            budget_bytes: u64::MAX,
            forwards: Vec::new(),
            withdrawn: Vec::new(),
            not_stored: None,
            room: room::LastRoom::default(),
            shortage: Shortage::Nothing,
            needs_no_commit: false,
            gathered: Gathered::default(),
            cache: None,
            parked: BTreeMap::new(),
            waitlists: Waitlists::default(),
            last_put: (QueueId(0), 0),
            attempts: receives::Attempts::default(),
            taken: Taken::default(),
            stored: Stored::new(),
            verdicts: Vec::new(),
        }
    }

    /// Returns the statistics of this shard.
    #[inline]
    pub fn stats(&self) -> &ShardStats {
        &self.stats[self.shard]
    }

    /// Returns the journal position that must be committed before the replies written since the
    /// last call may be sent, or `None` if they need no commit.
    #[inline]
    pub fn take_position(&mut self) -> Option<u64> {
        let needs_no_commit = std::mem::take(&mut self.needs_no_commit);
        let journal = self.stores.journal();
        (!needs_no_commit || journal.holds_all_replies()).then(|| journal.appended())
    }

    /// Returns true if a request only concerns a queue whose messages are not recorded.
    #[inline]
    fn is_in_memory(&self, request: &Request<'_>) -> bool {
        let queue = match request {
            Request::Put(put) => put.queue,
            Request::Take(take) => take.queue,
            Request::Ack(settle) | Request::Nack(settle) => settle.queue,
            // Clients describe a queue between their puts, which must not wait for that.
            Request::Extend { queue, .. } | Request::Describe { queue } => *queue,
            _ => return false,
        };
        !self.stores.get(queue).is_recorded(queue)
    }

    /// Counts a request that is carried out here.
    #[inline]
    pub fn count_request(&self, origin: Origin) {
        self.stats().requests.add(origin.identity.interface, 1);
    }

    /// Carries out a request and writes its reply. Writes nothing if the request has to wait.
    #[inline]
    pub fn perform(&mut self, asker: Asker, frame: Frame<'_>, out: &mut Outgoing) -> Performed {
        self.carry_out(asker, &frame, Request::decode(frame), out)
    }

    #[inline]
    fn carry_out(
        &mut self,
        asker: Asker,
        frame: &Frame<'_>,
        request: Result<Request<'_>, Rejection>,
        out: &mut Outgoing,
    ) -> Performed {
        let kind = frame.header.kind;
        self.count_request(asker.origin);
        if self.needs_no_commit {
            self.needs_no_commit = request.as_ref().is_ok_and(|request| self.is_in_memory(request));
        }
        debug_assert!(
            Kind::from_number(kind).is_none_or(|kind| asker.origin.identity.may_ask(kind)),
            "a client that has not shown the token reached the queues"
        );
        // Matches by reference. A request is large, and moving it would read its memory before the
        // preceding writes to it have completed, which stalls the CPU.
        let performed = match &request {
            Ok(Request::Put(put)) => self.put(asker, put, out),
            Ok(Request::Take(take)) => self.take(asker, take, out),
            Ok(Request::Ack(settle)) => self.settle(asker, Kind::Ack, settle, out),
            Ok(Request::Nack(settle)) => self.settle(asker, Kind::Nack, settle, out),
            Ok(Request::Transfer(transfer)) => self.transfer(asker, transfer, out),
            Ok(Request::Upload(chunk)) => self.upload(asker, chunk, out),
            Ok(Request::Download(wanted)) => self.download(asker, wanted, out),
            Err(why) => self.withdraw(asker, frame, out).ok_or(*why),
            _ => request.and_then(|request| self.administer(asker, request, out)),
        };
        performed.unwrap_or_else(|why| {
            self.park_or_refuse(asker, *frame, Kind::from_number(kind), why, out)
        })
    }

    /// Notes the numbers in a withdrawal, and answers it. Returns `None` for any other frame.
    #[cold]
    fn withdraw(
        &mut self,
        asker: Asker,
        frame: &Frame<'_>,
        out: &mut Outgoing,
    ) -> Option<Performed> {
        self.withdrawn.extend(ringway_protocol::request::withdrawn(*frame)?);
        self.administer(asker, Request::Ping, out).ok()
    }

    /// Refuses a request. Writes the refusal as its reply, unless the code ends the connection or
    /// the kind of the request is unknown. In these cases it returns [`Performed::Broken`].
    #[cold]
    pub fn refuse(
        &mut self,
        asker: Asker,
        kind: Option<Kind>,
        why: Rejection,
        out: &mut Outgoing,
    ) -> Performed {
        self.stats().refused.add(why.code, 1);
        match kind {
            Some(kind) if !why.code.closes() => {
                reply::refused(&mut out.bytes, kind, asker.ids(), why);
                Performed::Answered
            }
            _ => Performed::Broken(why),
        }
    }

    #[inline]
    fn put(
        &mut self,
        asker: Asker,
        put: &Put<'_>,
        out: &mut Outgoing,
    ) -> Result<Performed, Rejection> {
        match self.check_put(asker.origin.identity.user, put)? {
            None => self.put_checked(asker, put, out),
            Some(records) => self.put_owned(asker, &owners::owned(put, &records)?, out),
        }
    }

    #[inline(never)]
    fn put_owned(
        &mut self,
        asker: Asker,
        put: &Put<'_>,
        out: &mut Outgoing,
    ) -> Result<Performed, Rejection> {
        self.put_checked(asker, put, out)
    }

    #[inline(always)]
    fn put_checked(
        &mut self,
        asker: Asker,
        put: &Put<'_>,
        out: &mut Outgoing,
    ) -> Result<Performed, Rejection> {
        if self.stores.of(put.queue).put(put, asker.origin, self.now, &mut self.stored)?
            == Admission::Held
        {
            return Ok(Performed::Waiting(0));
        }
        self.last_put = (put.queue, self.last_put.1 + put.records.as_bytes().len());
        self.note_put(put);
        self.write_receipt(asker, out);
        Ok(Performed::Answered)
    }

    /// Counts the messages of the batch that was just stored.
    #[inline]
    fn count_put(&mut self) {
        self.stats().puts.add(self.stored.new_messages());
    }

    /// Writes the receipt of the batch that was just stored.
    #[inline(always)]
    fn write_receipt(&mut self, asker: Asker, out: &mut Outgoing) {
        let ids = asker.ids();
        if self.stored.is_plain() {
            let (first_sequence, count) = (self.stored.first_sequence(), self.stored.count());
            reply::put(&mut out.bytes, ids, first_sequence, count, self.stored.level());
        } else {
            reply::receipt(&mut out.bytes, ids, &self.stored.receipt());
        }
    }

    #[inline]
    fn take(
        &mut self,
        asker: Asker,
        take: &Take,
        out: &mut Outgoing,
    ) -> Result<Performed, Rejection> {
        self.stores.get(take.queue).check_consumer(take.queue, take.group)?;
        if asker.origin.is_receiver() {
            self.stores.of(take.queue).end_overdue(take.queue, self.now);
        }
        if is_operation(asker.origin.peer) {
            // An operation is not recorded as a consumer, because the queue would not be told when
            // it ends.
            self.stores.of(take.queue).take(take, self.now, &mut self.taken)?;
        } else {
            self.stores.of(take.queue).take_for(take, asker.origin, self.now, &mut self.taken)?;
        }
        if self.taken.count == 0 && self.taken.is_cold {
            return Err(COLD);
        }
        if self.taken.count == 0 && take.wait_ms > 0 {
            let promised = promised_bytes(take);
            if promised > asker.wait_bytes {
                return Err(TOO_MUCH);
            }
            self.stores.of(take.queue).wait(take, asker.origin, self.now)?;
            return Ok(Performed::Waiting(promised));
        }
        Ok(self.deliver(asker, take.queue, out))
    }

    /// Takes messages if any are ready. Otherwise writes nothing and returns `None`.
    pub fn take_ready(
        &mut self,
        asker: Asker,
        take: &Take,
        out: &mut Outgoing,
    ) -> Result<Option<Performed>, Rejection> {
        self.stores.of(take.queue).take_for(take, asker.origin, self.now, &mut self.taken)?;
        if self.taken.count == 0 {
            return Ok(None);
        }
        self.count_request(asker.origin);
        self.needs_no_commit &= !self.stores.get(take.queue).is_recorded(take.queue);
        Ok(Some(self.deliver(asker, take.queue, out)))
    }

    /// Writes the messages in `self.taken` as the reply. If they have a lease, the result names
    /// their queue, so that they can be returned if the connection ends before it gets them.
    fn deliver(&mut self, asker: Asker, queue: QueueId, out: &mut Outgoing) -> Performed {
        if self.taken.count > 0 {
            self.stats().takes.add(u64::from(self.taken.count));
            self.trace_delivery(queue);
        }
        if asker.origin.is_receiver() {
            self.note_received(asker.origin, queue);
        }
        let leased = self.taken.lease.0 != 0;
        write::delivery(out, asker.ids(), &mut self.taken, asker.may_pin);
        if leased { Performed::Delivered(queue) } else { Performed::Answered }
    }

    #[inline(always)]
    fn settle(
        &mut self,
        asker: Asker,
        kind: Kind,
        settle: &Settle<'_>,
        out: &mut Outgoing,
    ) -> Result<Performed, Rejection> {
        self.verdicts.clear();
        let settlement = if kind == Kind::Ack {
            self.stores.of(settle.queue).ack(settle, self.now, &mut self.verdicts)?
        } else {
            self.stores.of(settle.queue).nack(settle, self.now, &mut self.verdicts)?
        };
        if kind == Kind::Ack {
            self.stats().acks.add(u64::from(settlement.settled));
        }
        self.trace_settlement(kind, settle);
        reply::settled(&mut out.bytes, kind, asker.ids(), settlement, &self.verdicts);
        Ok(Performed::Answered)
    }
}

/// Answers waiting requests. Takes get messages, or nothing when their time is over. Puts get their
/// receipts, and purges their counts. Any of them can be refused.
impl Performer {
    /// Returns the next answer to a waiting request, if there is one. The caller must pass it to
    /// [`Performer::write_answer`] or [`Performer::give_back_answer`] before it requests another.
    pub fn answer(&mut self) -> Option<Answer> {
        let answer = self.stores.next_answer(self.now, &mut self.taken, &mut self.stored)?;
        if let (Asked::Put, Ok(())) = (answer.asked, answer.outcome) {
            self.stats().puts.add(self.stored.new_messages());
        }
        Some(answer)
    }

    /// Writes the reply for an answer that [`Performer::answer`] has returned.
    pub fn write_answer(&mut self, asker: Asker, answer: &Answer, out: &mut Outgoing) -> Performed {
        self.needs_no_commit = match answer.asked {
            Asked::Take(Take { queue, .. }) | Asked::Push(queue) => {
                !self.stores.get(queue).is_recorded(queue)
            }
            Asked::Demand(_) => true,
            _ => false,
        };
        let why = match (answer.asked, answer.outcome) {
            (_, Err(why)) => why,
            (Asked::Take(take), Ok(())) => return self.deliver(asker, take.queue, out),
            (Asked::Push(queue), Ok(())) => return self.deliver(asker, queue, out),
            (Asked::Demand(demand), Ok(())) => {
                write_demand(&mut out.bytes, asker.ids(), demand);
                return Performed::Answered;
            }
            (Asked::Put, Ok(())) => {
                self.write_receipt(asker, out);
                return Performed::Answered;
            }
            (Asked::Purge(purged), Ok(())) => {
                reply::number(&mut out.bytes, Kind::Purge, asker.ids(), purged);
                return Performed::Answered;
            }
            (Asked::Event(Sleep { queue, kind, .. }), Ok(())) => {
                let json = self.stores.of(queue).take_reply().expect("it has not failed");
                let reply = if kind == Kind::Control { Reply::Control } else { Reply::Workflow };
                reply(&json).encode(kind, asker.ids(), &mut out.bytes);
                return Performed::Answered;
            }
            (Asked::Subscription(_), Ok(())) => unreachable!("a subscription ends for a reason"),
        };
        self.refuse(asker, Some(kind_of(answer)), why, out)
    }

    /// Returns the messages of an answer to their queue, because the connection that asked for them
    /// is gone.
    pub fn give_back_answer(&mut self, answer: &Answer) {
        let queue = match answer.asked {
            Asked::Take(take) => take.queue,
            Asked::Push(queue) => queue,
            _ => return,
        };
        if self.taken.lease.0 != 0 {
            self.stores.of(queue).release(queue, self.taken.lease, self.now);
        }
        self.taken.runs.clear();
    }

    /// Answers the sleeping requests of gateways, whose clients should not wait through a drain.
    pub fn wake_gateways(&mut self) {
        let is_meant = |origin: Origin| origin.identity.interface != Interface::Native;
        self.stores.iter_mut().for_each(|store| store.end_sleeps(is_meant, self.now));
    }

    /// Refuses all puts that wait for room, because the server is shutting down.
    pub fn refuse_held(&mut self, why: Rejection) {
        self.stores.iter_mut().for_each(|store| store.refuse_held(why));
    }
}

/// The effect of an answer on its connection, besides the bytes to send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AnswerEffect {
    /// Whether the answer completes a request that was waiting. Deliveries to a subscription do
    /// not, and neither does the end of a subscription.
    pub ends_request: bool,
    /// Bytes that were promised to the connection, and that the answer releases.
    pub released: usize,
}

impl AnswerEffect {
    /// Returns the effect on its connection of an answer that this shard gives.
    pub fn of(answer: &Answer, shard: usize) -> Self {
        let (ends_request, released) = match answer.asked {
            Asked::Take(take) => (true, promised_bytes(&take)),
            Asked::Put | Asked::Purge(_) | Asked::Event(..) => (true, 0),
            Asked::Push(_) | Asked::Demand(_) => (false, 0),
            Asked::Subscription(bytes) => (false, promised_to(answer.origin, shard, bytes)),
        };
        Self { ends_request, released }
    }
}

/// Returns the bytes that a subscription on this shard needs of its connection's limit. The shard
/// of a native connection stops its own pushes as soon as the peer is behind, so those need none.
fn promised_to(origin: Origin, shard: usize, credit_bytes: u32) -> usize {
    let is_here = usize::from(origin.shard) == shard && !is_operation(origin.peer);
    if is_here && origin.identity.interface == Interface::Native {
        0
    } else {
        credit_bytes as usize
    }
}

fn kind_of(answer: &Answer) -> Kind {
    match answer.asked {
        Asked::Take(_) | Asked::Push(_) => Kind::Take,
        Asked::Subscription(_) => Kind::Subscribe,
        Asked::Demand(_) => Kind::Credit,
        Asked::Put => Kind::Put,
        Asked::Purge(_) => Kind::Purge,
        Asked::Event(sleep) => sleep.kind,
    }
}

/// Creates, changes and ends subscriptions. Their credit in bytes can [count](promised_to) against
/// a limit of the connection, together with the replies to waiting takes.
impl Performer {
    fn subscribe(
        &mut self,
        asker: Asker,
        subscribe: &Subscribe,
        out: &mut Vec<u8>,
    ) -> Result<Performed, Rejection> {
        let bytes = promised_to(asker.origin, self.shard, subscribe.credit_bytes());
        if bytes > asker.wait_bytes {
            return Err(TOO_MUCH);
        }
        let store = self.stores.of(subscribe.queue);
        let subscription = match is_operation(asker.origin.peer) {
            true => store.subscribe_share(subscribe, asker.origin, self.now)?,
            false => store.subscribe(subscribe, asker.origin, self.now)?,
        };
        reply::number(out, Kind::Subscribe, asker.ids(), subscription.0);
        Ok(Performed::Promising(bytes as i64))
    }

    fn credit(
        &mut self,
        asker: Asker,
        credit: &Credit,
        out: &mut Vec<u8>,
    ) -> Result<Performed, Rejection> {
        let Credit { queue, subscription, .. } = *credit;
        let before = self.stores.of(queue).credit_bytes(queue, subscription, asker.origin)?;
        let promised = |bytes| promised_to(asker.origin, self.shard, bytes) as i64;
        let more = promised(credit.credit_bytes()) - promised(before);
        if more > asker.wait_bytes as i64 {
            return Err(TOO_MUCH);
        }
        self.stores.of(credit.queue).credit(credit, asker.origin)?;
        let Tag { stream, request } = asker.ids();
        frame::write(out, Header::reply(Kind::Credit, Code::Ok, stream, request), |_| ());
        Ok(Performed::Promising(more))
    }

    fn unsubscribe(
        &mut self,
        asker: Asker,
        queue: QueueId,
        subscription: SubscriptionId,
        out: &mut Vec<u8>,
    ) -> Result<Performed, Rejection> {
        let (messages, bytes) =
            self.stores.of(queue).unsubscribe(queue, subscription, asker.origin, self.now)?;
        reply::number(out, Kind::Unsubscribe, asker.ids(), messages);
        Ok(Performed::Promising(-(promised_to(asker.origin, self.shard, bytes) as i64)))
    }
}

/// Acknowledges messages and puts their results in one request, if both queues are on this shard.
impl Performer {
    /// Puts the results and acknowledges the messages that they replace, or does neither.
    fn transfer(
        &mut self,
        asker: Asker,
        transfer: &Transfer<'_>,
        out: &mut Outgoing,
    ) -> Result<Performed, Rejection> {
        let Transfer { settle, put } = transfer;
        let records = self.check_put(asker.origin.identity.user, put)?;
        let put = &records.as_ref().map_or(Ok(*put), |records| owners::owned(put, records))?;
        let Self { stores, stored, verdicts, now, .. } = self;
        let settlement = if settle.queue.partition() == put.queue.partition() {
            stores.of(put.queue).transfer(settle, put, *now, stored, verdicts)?
        } else {
            stores.get(put.queue).options(put.queue)?;
            stores.of(settle.queue).check_unsettled(settle)?;
            stores.of(put.queue).put_at_once(put, *now, stored)?;
            stores.of(settle.queue).ack(settle, *now, verdicts)?
        };
        self.note_put(put);
        self.trace_settlement(Kind::Ack, settle);
        self.stats().acks.add(u64::from(settlement.settled));
        let receipt = self.stored.receipt();
        reply::transferred(&mut out.bytes, asker.ids(), settlement, &receipt);
        Ok(Performed::Answered)
    }
}

/// Pushes messages to threads of this process, and settles them.
impl Performer {
    /// Takes messages for a lane, and writes no reply. The result keeps the memory of the records
    /// in use until it is cleared.
    pub fn dequeue(&mut self, take: &Take, lane: Origin) -> Result<&mut Taken, Rejection> {
        self.stores.of(take.queue).take_for(take, lane, self.now, &mut self.taken)?;
        if self.taken.count > 0 {
            self.stats().takes.add(u64::from(self.taken.count));
        }
        Ok(&mut self.taken)
    }

    /// Begins to push messages to a lane, which has at most `credit` of them at a time. Their lease
    /// ends with the lane.
    pub fn subscribe_lane(
        &mut self,
        queue: QueueId,
        credit: u32,
        lane: Origin,
    ) -> Result<(), Rejection> {
        let subscribe = Subscribe {
            queue,
            group: GroupId::DEFAULT,
            messages: credit,
            bytes: CREDIT_BYTES_MAX,
            batch_max: 0,
            lease_ms: LEASE_MS_MAX,
            rate: 0,
        };
        self.stores.of(queue).subscribe(&subscribe, lane, self.now).map(drop)
    }

    /// Ends the subscriptions of a lane.
    pub fn unsubscribe_lane(&mut self, lane: Origin) {
        self.stores.unsubscribe_all(lane, self.now);
    }

    /// Copies the records of pushed messages, and returns their lease and number.
    pub fn take_pushed(&mut self, records: &mut Vec<u8>) -> (LeaseId, u32) {
        self.taken.runs.drain(..).for_each(|run| records.extend_from_slice(&run.slice));
        self.stats().takes.add(u64::from(self.taken.count));
        (self.taken.lease, self.taken.count)
    }

    /// Acknowledges the first message of a lane's lease, unless its queue was deleted.
    #[inline]
    pub fn acknowledge_one(&mut self, queue: QueueId, lease: LeaseId) {
        let mut room = Default::default();
        let ranges = Ranges::one(Range { first: 0, count: 1 }, &mut room);
        let settle = Settle { queue, lease, ranges, delay_ms: 0 };
        let settled = self.stores.of(queue).ack(&settle, self.now, &mut self.verdicts);
        self.stats().acks.add(settled.map_or(0, |settled| settled.settled.into()));
    }

    /// Carries out the acknowledgements and outcomes of a lane. Messages whose queue was deleted
    /// are settled already.
    pub fn settle_frames(&mut self, mut frames: &[u8]) {
        while let Ok(Split::Frame(frame)) = frame::split(frames, FRAME_BYTES_MAX) {
            frames = &frames[HEADER_BYTES + frame.body.len()..];
            let settled = match Request::decode(frame) {
                Ok(Request::Ack(settle)) => {
                    self.stores.of(settle.queue).ack(&settle, self.now, &mut self.verdicts)
                }
                Ok(Request::Finish(finish)) => {
                    self.finish_for_lane(&finish);
                    continue;
                }
                _ => unreachable!("a lane settles messages"),
            };
            self.stats().acks.add(settled.map_or(0, |settled| settled.settled.into()));
        }
    }
}

/// Reports the events of traced messages.
impl Performer {
    /// Counts the messages of the batch that was just stored, and notes those that are traced.
    #[inline(always)]
    fn note_put(&mut self, put: &Put<'_>) {
        self.count_put();
        let Self { traces: Some(traces), stores, stored, .. } = self else { return };
        if put.records.tags().meets(Tags::HEADER) {
            let name = stores.get(put.queue).name(put.queue).unwrap_or_default();
            traces.note_put(put.queue, name, put.records, stored, self.now);
        }
    }

    /// Notes that the messages in `self.taken` are delivered.
    #[inline]
    fn trace_delivery(&mut self, queue: QueueId) {
        let Self { traces: Some(traces), stores, taken, now, .. } = self else { return };
        let name = || stores.get(queue).name(queue).unwrap_or_default().to_owned();
        traces.note_delivery(queue, name, taken, *now);
    }

    /// Notes that messages were acknowledged, or given back.
    #[inline]
    fn trace_settlement(&mut self, kind: Kind, settle: &Settle<'_>) {
        let Self { traces: Some(traces), stores, now, .. } = self else { return };
        let queue = || {
            let store = stores.get(settle.queue);
            let name = store.name(settle.queue).unwrap_or_default();
            (name.to_owned(), store.has_groups(settle.queue))
        };
        traces.note_settlement(queue, settle, kind == Kind::Ack, *now);
    }
}
