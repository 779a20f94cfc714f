//! Decides where each frame is served: on this shard, on another one, or by a cross-shard
//! operation.
//!
//! When a request is passed on, its longest possible reply counts against the limits of the
//! connection. So there is room for the reply when it arrives.

mod guard;
mod reception;
mod spread;
mod together;

use ringway_protocol::options::OPTIONS_BYTES;
use ringway_protocol::options::PoolKind;
use ringway_protocol::request::Take;
use ringway_protocol::{
    BlobId, Code, Frame, Header, Kind, QueueId, QueueName, Rejection, Request, Target,
};
use ringway_requests::operations::{has_operation, key_of, may_sleep};

use super::connection::{Connection, Liveness, Phase, Stall};
use super::decode::{Flow, Serve};
use super::handoff::{Handoffs, NO_SUCH_SHARD};
use super::operations::holds::transfer_queues;
use super::operations::{Begun, Operations, Runner, begins_here};
use super::perform::{Asker, Performed, Performer, TOO_MUCH, download_bytes, promised_bytes};
use crate::limits::{PARKED_WEIGHT, SLEEPING_MAX, WAIT_BYTES_MAX};
use crate::origin::Origin;
use crate::path::perform::define::Patching;
use crate::queue::TokenBucket;
use crate::queue::listing;
use crate::queue::partitions::Partitions;

pub use self::reception::{NOT_A_GREETING, Proxy, Reception};
pub(crate) use self::together::Single;
pub use super::handoff::Promise;

const TOO_MANY_SLEEP: Rejection = Rejection::new(
    Code::TooManyWaits,
    "the connection has 2,048 waits for jobs and instances: use a further one",
);
const TOO_FAST: Rejection = Rejection::new(
    Code::QuotaExceeded,
    "the connection puts more messages a second than it may: wait before the next put",
);

/// Dispatches frames. Borrows the parts of the shard that this needs.
pub struct Dispatcher<'a, S> {
    /// Carries out requests on this shard.
    pub performer: &'a mut Performer,
    /// Passes requests to other shards.
    pub handoffs: &'a mut Handoffs<S>,
    /// Carries out requests that concern several shards.
    pub operations: &'a mut Operations,
    /// Checks greetings and answers them.
    pub reception: &'a Reception,
}

impl<S> Dispatcher<'_, S> {
    /// Serves one frame of a connection, or passes it on. `peer` is the id of the connection.
    #[inline]
    pub fn dispatch(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        frame: Frame<'_>,
    ) -> Flow {
        if connection.phase != Phase::Ready {
            return self.greet(connection, frame);
        }
        if let Some(why) = connection.must_wait() {
            return stall(connection, why);
        }
        if self.performer.waits_for_reply_room(frame.header.kind) {
            let consumes = [Kind::Take as u8, Kind::Download as u8].contains(&frame.header.kind);
            return stall(connection, Stall::Replies { consumes });
        }
        if !connection.holds.is_empty() && connection.holds.hold_back(frame) {
            return stall(connection, Stall::Operation);
        }
        connection.frames += 1;
        connection.time(frame.header, self.performer.now);
        if self.performer.gate.has_users() {
            return self.dispatch_for_user(connection, peer, frame);
        }
        self.pass(connection, peer, frame)
    }

    /// Serves a frame or passes it on, if its user may request it.
    #[inline]
    fn pass(&mut self, connection: &mut Connection<S>, peer: u64, frame: Frame<'_>) -> Flow {
        let user = connection.identity_of(frame.header).user;
        let is_examined = self.performer.gate.examines(user, frame.header.kind);
        if (is_examined || self.reception.connection_puts_max > 0)
            && !connection.counted
            && let Some(flow) = self.admit(connection, peer, frame, is_examined)
        {
            return flow;
        }
        let flow = self.route(connection, peer, frame);
        connection.counted &= flow == Flow::Stall;
        flow
    }

    /// Serves a frame here, passes it to the shard that must serve it, or starts an operation for
    /// it. The caller has checked that the frame need not wait for earlier requests.
    #[inline]
    fn route(&mut self, connection: &mut Connection<S>, peer: u64, frame: Frame<'_>) -> Flow {
        if frame.header.kind == Kind::Control as u8
            && let Some(flow) = self.route_declaration(connection, peer, frame)
        {
            return flow;
        }
        if frame.header.kind == Kind::Subscribe as u8 {
            note_pool(connection, frame);
        }
        if !self.performer.spreads.is_empty()
            && let Some(flow) = self.dispatch_spread(connection, peer, frame)
        {
            return flow;
        }
        match owner(frame, self.performer.shard, self.performer.stores.partitions()) {
            Ok(Owner::Shard(shard)) if shard == self.performer.shard => {
                self.serve(connection, peer, frame)
            }
            Ok(Owner::Shard(shard)) => self.forward(connection, peer, shard, None, frame),
            Ok(Owner::Several) => self.begin(connection, peer, frame),
            Err(why) => self.refuse(connection, peer, frame, why),
        }
    }

    /// Routes a declaration by its name. Returns `None` for other frames.
    #[cold]
    fn route_declaration(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        frame: Frame<'_>,
    ) -> Option<Flow> {
        let Patching::Declare(declare) = Patching::of(frame)? else { return None };
        let partitions = self.performer.stores.partitions();
        let id = partitions.id_named(&declare.name);
        let frame = Frame { body: &[&id.0.to_le_bytes(), &frame.body[8..]].concat(), ..frame };
        Some(match partitions.shard_of(id) {
            shard if shard == self.performer.shard => self.serve(connection, peer, frame),
            shard => self.forward(connection, peer, shard, None, frame),
        })
    }

    #[inline]
    fn asker(&self, connection: &Connection<S>, peer: u64, header: Header) -> Asker {
        let (identity, shard) = (connection.identity_of(header), self.performer.shard as u8);
        let Header { stream, request, .. } = header;
        Asker {
            origin: Origin { identity, shard, peer, stream, request },
            wait_bytes: WAIT_BYTES_MAX - connection.promised,
            may_pin: true,
        }
    }

    #[inline]
    fn serve(&mut self, connection: &mut Connection<S>, peer: u64, frame: Frame<'_>) -> Flow {
        if begins_here(self.performer, frame) {
            return self.begin(connection, peer, frame);
        }
        let sleeps = may_sleep(frame);
        if sleeps && connection.sleeping == SLEEPING_MAX {
            return self.refuse(connection, peer, frame, TOO_MANY_SLEEP);
        }
        let asker = self.asker(connection, peer, frame.header);
        let performed = self.performer.perform(asker, frame, &mut connection.outbox);
        if sleeps && matches!(performed, Performed::Waiting(_)) {
            connection.sleeping += 1;
            connection.timed = None;
        }
        if matches!(performed, Performed::Parked(_)) && connection.session.is_none() {
            connection.holds.park(frame);
        }
        Self::performed(connection, performed)
    }

    #[inline]
    fn performed(connection: &mut Connection<S>, performed: Performed) -> Flow {
        match performed {
            Performed::Answered | Performed::Delivered(_) => {}
            Performed::Waiting(promised) => {
                connection.waiting += 1;
                connection.promised += promised;
                // A take waits for messages, not for the server, so its duration is not measured.
                connection.timed.take_if(|_| promised > 0);
            }
            Performed::Parked(promised) => {
                connection.waiting += PARKED_WEIGHT;
                connection.unread.long_replies += 1;
                connection.promised += promised;
                connection.timed.take_if(|_| promised > 0);
            }
            Performed::Promising(more) => {
                let promised = connection.promised.checked_add_signed(more as isize);
                connection.promised = promised.expect("what is promised less was promised");
            }
            Performed::Broken(why) => {
                connection.end_service(Some(why));
                return Flow::Close;
            }
        }
        Flow::Next
    }

    #[cold]
    fn refuse(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        frame: Frame<'_>,
        why: Rejection,
    ) -> Flow {
        let asker = self.asker(connection, peer, frame.header);
        let kind = Kind::from_number(frame.header.kind);
        match self.performer.refuse(asker, kind, why, &mut connection.outbox) {
            Performed::Broken(why) => {
                connection.end_service(Some(why));
                Flow::Close
            }
            _ => Flow::Next,
        }
    }

    /// Starts a cross-shard operation for a request.
    fn begin(&mut self, connection: &mut Connection<S>, peer: u64, frame: Frame<'_>) -> Flow {
        let origin = self.asker(connection, peer, frame.header).origin;
        let is_page = asks_for_page(frame);
        if is_page && !connection.has_room_for_page() {
            return stall(connection, Stall::InFlight);
        }
        match Runner::new(self.operations, self.performer, self.handoffs).begin(origin, frame) {
            Ok(Begun::UnderWay(operation, held)) => {
                connection.elsewhere += 1;
                connection.unread.long_replies += u16::from(is_page);
                held.into_iter().for_each(|held| connection.holds.add(operation, held));
                Flow::Next
            }
            Ok(Begun::Full(shard)) => self.wait_for_room(connection, shard),
            Ok(Begun::Later) => stall(connection, Stall::Scattered),
            Err(why) => self.refuse(connection, peer, frame, why),
        }
    }

    fn wait_for_room(&mut self, connection: &mut Connection<S>, shard: usize) -> Flow {
        self.performer.stats().handoffs_full.add(1);
        stall(connection, Stall::Handoff(shard))
    }

    /// Passes a frame to another shard. If `part` is given, the frame is about this part of the
    /// queue there.
    fn forward(
        &mut self,
        connection: &mut Connection<S>,
        peer: u64,
        shard: usize,
        part: Option<QueueId>,
        frame: Frame<'_>,
    ) -> Flow {
        let promise = match promise(connection, frame) {
            Ok(Some(promise)) => promise,
            Ok(None) => return stall(connection, Stall::InFlight),
            Err(why) => return self.refuse(connection, peer, frame, why),
        };
        let is_page = asks_for_page(frame);
        if is_page && !connection.has_room_for_page() {
            return stall(connection, Stall::InFlight);
        }
        if !self.handoffs.has_room(shard) {
            return self.wait_for_room(connection, shard);
        }
        let asker = (peer, connection.identity_of(frame.header), promise);
        self.handoffs.ask(shard, asker, (frame, part), self.performer.stats());
        connection.elsewhere += 1;
        connection.unread.long_replies += u16::from(is_page);
        connection.sleeping += u16::from(promise.waits && has_operation(frame.header.kind));
        connection.asks_elsewhere |= promise.bytes > 0 || frame.header.kind == Kind::Upload as u8;
        promise.make(connection);
        Flow::Next
    }
}

fn stall<S>(connection: &mut Connection<S>, why: Stall) -> Flow {
    connection.stall = Some(why);
    Flow::Stall
}

/// Serves the frames of one connection.
pub struct Served<'a, S> {
    /// Serves each frame or passes it on.
    pub dispatcher: Dispatcher<'a, S>,
    /// The connection.
    pub connection: &'a mut Connection<S>,
    /// The id of the connection.
    pub peer: u64,
}

impl<S> Serve for Served<'_, S> {
    #[inline]
    fn serve(&mut self, frame: Frame<'_>) -> Flow {
        self.dispatcher.dispatch(self.connection, self.peer, frame)
    }

    #[inline]
    fn serve_together(&mut self, bytes: &[u8]) -> usize {
        self.dispatcher.serve_together(self.connection, self.peer, bytes)
    }
}

/// Where a frame must be served.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Owner {
    /// On the shard with this number. A frame that concerns no particular shard is served where it
    /// arrived.
    Shard(usize),
    /// On several shards. The shard where the frame arrived runs an operation for it.
    Several,
}

/// Returns where a frame must be served that arrived on the shard `here`. Fails if the name in the
/// frame is invalid, or if the partition in an id does not exist.
#[inline]
fn owner(frame: Frame<'_>, here: usize, partitions: Partitions) -> Result<Owner, Rejection> {
    let named = |bytes: &[u8]| QueueName::check(bytes).map(|name| partitions.named(name));
    let number = frame.body.first_chunk::<8>().map(|bytes| u64::from_le_bytes(*bytes));
    let partition = match (Kind::from_number(frame.header.kind), number) {
        (Some(kind), Some(id)) if is_with_its_queue(kind) => QueueId(id).partition(),
        (Some(kind), Some(_)) if kind.target() == Target::Queues => {
            return owners(kind, frame.body, here, partitions);
        }
        // If the queue is spread, the blob can be in another partition than the first part.
        (Some(Kind::Download), Some(_)) => match frame.body[8..].first_chunk() {
            Some(id) => BlobId(u64::from_le_bytes(*id)).partition(),
            None => return Ok(Owner::Shard(here)),
        },
        (Some(Kind::Stat), Some(id)) if id != 0 => QueueId(id).partition(),
        (Some(Kind::List), Some(cursor)) => listing::partition_of(cursor),
        (Some(Kind::Open), _) => named(frame.body)?,
        (Some(Kind::Declare), _) => match frame.body.get(4 + OPTIONS_BYTES..) {
            Some(name) => named(name)?,
            None => return Ok(Owner::Shard(here)),
        },
        _ => return Ok(Owner::Shard(here)),
    };
    if !partitions.has(partition) {
        return Err(NO_SUCH_SHARD);
    }
    Ok(Owner::Shard(partitions.shard(partition)))
}

/// Returns true if requests of this kind are always served by the shard of the queue whose id is at
/// the start of the body.
#[inline]
fn is_with_its_queue(kind: Kind) -> bool {
    kind.target() == Target::Queue && !matches!(kind, Kind::Stat | Kind::Download)
}

/// Returns where a request about several queues must be served.
///
/// A transfer is served by one shard if both queues are in its log. A change of bindings concerns
/// every shard. The shard of the queue makes the change and tells the other shards, so these pass
/// the request on to it. A move is always an operation.
#[cold]
fn owners(
    kind: Kind,
    body: &[u8],
    here: usize,
    partitions: Partitions,
) -> Result<Owner, Rejection> {
    let id_at = |at: usize| {
        let id = body.get(at..)?.first_chunk()?;
        Some(QueueId(u64::from_le_bytes(*id)))
    };
    let (one, other) = match kind {
        Kind::Transfer => transfer_queues(body),
        Kind::Bind | Kind::Unbind => (id_at(0), id_at(0)),
        Kind::Move => (id_at(0), id_at(8)),
        _ => return Ok(Owner::Several),
    };
    // A body that is too short is refused on the shard where it arrived.
    let (Some(one), Some(other)) = (one, other) else { return Ok(Owner::Shard(here)) };
    if ![one, other].into_iter().all(|queue| partitions.has(queue.partition())) {
        return Err(NO_SUCH_SHARD);
    }
    let shard = partitions.shard_of(one);
    let is_of_one = match kind {
        Kind::Transfer => partitions.share_log(one.partition(), other.partition()),
        Kind::Move => false,
        _ => shard == here,
    };
    Ok(if is_of_one { Owner::Shard(shard) } else { Owner::Several })
}

impl Promise {
    /// Returns the promise for a take.
    pub fn of(take: &Take) -> Self {
        Self { bytes: promised_bytes(take), waits: take.wait_ms > 0 }
    }

    /// Returns true if the connection has room for this promise now, and false if other replies
    /// must be sent first. Fails if its waiting takes and subscriptions would exceed their limit.
    pub fn fits<S>(&self, connection: &Connection<S>) -> Result<bool, Rejection> {
        if self.waits && connection.promised + self.bytes > WAIT_BYTES_MAX {
            return Err(TOO_MUCH);
        }
        let owed = connection.expected + connection.owed;
        Ok(self.waits || owed == 0 || owed + self.bytes <= connection.outbound_bytes_max())
    }

    /// Adds the promise to the counters of the connection.
    pub fn make<S>(&self, connection: &mut Connection<S>) {
        if self.waits {
            connection.promised += self.bytes;
            connection.timed = None;
        } else {
            connection.expected += self.bytes;
        }
    }
}

/// Returns true if the reply to a request is a page of a listing.
#[inline]
fn asks_for_page(frame: Frame<'_>) -> bool {
    const LISTINGS: [&str; 5] = ["schedules", "all_schedules", "jobs", "list", "list_in"];
    matches!(Kind::from_number(frame.header.kind), Some(Kind::Browse | Kind::List | Kind::Groups))
        || has_operation(frame.header.kind)
            && key_of(frame).is_some_and(|it| LISTINGS.contains(&&*it))
}

/// Has a native connection watched if it subscribes for a pool that shows that it is alive.
#[cold]
fn note_pool<S>(connection: &mut Connection<S>, frame: Frame<'_>) {
    if let Ok(Request::Subscribe(subscribe)) = Request::decode(frame)
        && PoolKind::of(subscribe.lease_ms).is_some()
        && connection.session.is_none()
        && connection.liveness == Liveness::Unwatched
    {
        connection.liveness = Liveness::Wanted;
    }
}

/// Returns the promise for a request to another shard. Returns `None` if the request must wait,
/// because the connection already expects too many bytes of replies.
fn promise<S>(connection: &Connection<S>, frame: Frame<'_>) -> Result<Option<Promise>, Rejection> {
    match Kind::from_number(frame.header.kind) {
        Some(Kind::Take | Kind::Subscribe | Kind::Credit | Kind::Unsubscribe) => {}
        Some(Kind::Download) => {}
        _ if may_sleep(frame) => {
            let has_room = connection.sleeping < SLEEPING_MAX;
            return has_room
                .then_some(Some(Promise { bytes: 0, waits: true }))
                .ok_or(TOO_MANY_SLEEP);
        }
        _ => return Ok(Some(Promise::default())),
    }
    let left = WAIT_BYTES_MAX - connection.promised;
    let promise = match Request::decode(frame)? {
        Request::Take(take) => Promise::of(&take),
        Request::Download(wanted) => Promise { bytes: download_bytes(&wanted), waits: false },
        Request::Subscribe(subscribe) => {
            Promise { bytes: subscribe.credit_bytes() as usize, waits: true }
        }
        // The old credit stays counted as well, because only the shard of the queue knows how much
        // it is. The reply releases the excess.
        Request::Credit(credit) => {
            Promise { bytes: (credit.credit_bytes() as usize).min(left), waits: true }
        }
        _ => Promise { bytes: 0, waits: true },
    };
    Ok(promise.fits(connection)?.then_some(promise))
}

/// Limits how many messages a connection may put per second, if the plane has such a limit.
impl<S> Dispatcher<'_, S> {
    /// Refuses a frame that puts more messages than the rate of its connection allows now.
    #[cold]
    fn pace(&self, connection: &mut Connection<S>, frame: Frame<'_>) -> Result<(), Rejection> {
        let messages = messages_put(frame);
        if messages == 0 {
            return Ok(());
        }
        let (rate, now_ns) = (self.reception.connection_puts_max, self.performer.now.ns);
        let pace = connection.pace.get_or_insert_with(|| Box::new(TokenBucket::new(rate, now_ns)));
        if !pace.try_take(messages, now_ns) {
            return Err(TOO_FAST);
        }
        Ok(())
    }
}

/// Returns how many messages a frame claims to put. The number is checked later.
fn messages_put(frame: Frame<'_>) -> u32 {
    let number = |at: usize| {
        let bytes = frame.body.get(at..).and_then(|bytes| bytes.first_chunk());
        bytes.map_or(0, |bytes| u32::from_le_bytes(*bytes))
    };
    match Kind::from_number(frame.header.kind) {
        Some(Kind::Put) => number(8),
        // The body begins with the length of the acknowledgement, which comes before the put.
        Some(Kind::Transfer) => number((number(0) as usize).saturating_add(16)),
        Some(Kind::Publish) => number(4),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use ringway_protocol::limits::FRAME_BYTES_MAX;
    use ringway_protocol::pattern::Pattern;
    use ringway_protocol::request::{Binding, Move, Publish, Put, Range, encode_transfer};
    use ringway_protocol::{GroupId, LeaseId, Records, Split, frame, record};

    use super::*;
    use ringway_protocol::Tag;

    /// Checks where a request is served that arrives on shard 1. `expected` is a shard, 99 for
    /// several shards, or the code of the refusal.
    fn check(request: Request<'_>, expected: Result<usize, Code>) {
        let several = |shard| if shard == 99 { Owner::Several } else { Owner::Shard(shard) };
        let expected = expected.map(several);
        let mut bytes = Vec::new();
        request.encode(0, 1, &mut bytes);
        let ringway_protocol::Split::Frame(frame) =
            ringway_protocol::frame::split(&bytes, FRAME_BYTES_MAX).expect("a valid frame")
        else {
            panic!("a whole frame");
        };
        assert_eq!(
            owner(frame, 1, Partitions::one_per_shard(4)).map_err(|why| why.code),
            expected,
            "{request:?}"
        );
    }

    #[test]
    fn every_request_finds_its_owner() {
        let name = "orders";
        let home = Partitions::one_per_shard(4).named(name);
        check(Request::Open { name }, Ok(home));
        check(Request::Declare { name, options: None }, Ok(home));
        check(Request::Purge { queue: QueueId::new(1, 3, 7) }, Ok(3));
        check(Request::Groups { queue: QueueId::new(1, 3, 7) }, Ok(3));
        check(Request::Rename { queue: QueueId::new(1, 2, 7), name }, Ok(2));
        check(Request::Bindings { cursor: 0, limit: 1 }, Ok(1));
        check(Request::Delete { queue: QueueId::new(1, 4, 7) }, Err(Code::NoSuchQueue));
        check(Request::Stat { queue: Some(QueueId::new(9, 2, 0)) }, Ok(2));
        check(Request::Stat { queue: None }, Ok(1));
        check(Request::List { cursor: 3 << 32, limit: 1, prefix: "" }, Ok(3));
        check(Request::List { cursor: 4 << 32, limit: 1, prefix: "" }, Err(Code::NoSuchQueue));
        check(Request::Ping, Ok(1));
        check(Request::Echo(b"12345678"), Ok(1));
    }

    #[test]
    fn requests_about_several_queues_are_of_their_shard_or_of_several() {
        let queue = |shard| QueueId::new(1, shard, 7);
        let moving = |from, to| {
            let (from, to, group) = (queue(from), to, GroupId::DEFAULT);
            Request::Move(Move { from, to, group, limit: 1, redrive: false, filter: None })
        };
        let binding = |shard| {
            let pattern = Pattern::new("a.>").expect("a valid pattern");
            Binding { queue: queue(shard), pattern }
        };
        check(moving(3, Some(QueueId::new(2, 3, 8))), Ok(99));
        check(moving(3, Some(queue(2))), Ok(99));
        check(moving(3, Some(queue(4))), Err(Code::NoSuchQueue));
        check(moving(3, None), Ok(99));
        check(moving(4, Some(queue(3))), Err(Code::NoSuchQueue));
        check(Request::Bind(binding(1)), Ok(1));
        check(Request::Unbind(binding(2)), Ok(99));
        check(Request::Bind(binding(9)), Err(Code::NoSuchQueue));
    }

    fn count_in(bytes: &[u8]) -> u32 {
        match frame::split(bytes, FRAME_BYTES_MAX) {
            Ok(Split::Frame(frame)) => messages_put(frame),
            other => panic!("a whole frame, not {other:?}"),
        }
    }

    #[test]
    fn messages_are_counted_wherever_their_number_stands() {
        let (queue, lease, mut batch) = (QueueId::new(1, 0, 1), LeaseId(7), Vec::new());
        (0..5).for_each(|_| record::write(&mut batch, &[], b"payload"));
        let records = Records::parse(&batch, 5).expect("five records");
        let put = Put::new(queue, records);
        let frame = |request: Request<'_>| {
            let mut bytes = Vec::new();
            request.encode(0, 1, &mut bytes);
            bytes
        };
        assert_eq!(count_in(&frame(Request::Put(put))), 5);
        assert_eq!(count_in(&frame(Request::Publish(Publish { name: "a.b", records }))), 5);
        let mut bytes = Vec::new();
        let ranges = [Range { first: 0, count: 1 }, Range { first: 3, count: 9 }];
        encode_transfer((queue, lease), &ranges, &put, Tag::new(0, 1), &mut bytes);
        assert_eq!(count_in(&bytes), 5);
        assert_eq!(count_in(&frame(Request::Ping)), 0);
        let mut short = frame(Request::Ping);
        short[4] = Kind::Transfer as u8;
        assert_eq!(count_in(&short), 0, "what ends too early is refused later");
    }
}
