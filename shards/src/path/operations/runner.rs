//! Starts and ends cross-shard operations, sends their requests, and passes replies to them.
//!
//! A request to another shard becomes an entry of the next batch for that shard. A request to this
//! shard is carried out at once, but its reply is kept until the operation awaits it. So no
//! operation is polled while it runs, and there is no recursion.

use std::future::Future;
use std::rc::Rc;
use std::task::{Context, Waker};

use ringway_protocol::Tag;
use ringway_protocol::frame::{self, REPLY};
use ringway_protocol::{
    BlobId, Code, Frame, HEADER_BYTES, Header, Kind, LeaseId, Permission, QueueId, QueueOptions,
    Rejection, Request,
};

use super::holds::Held;
use super::spread::{Spread, TAKE, spread_over};
use super::{
    ALONE, CHANGING, Call, Job, Memory, Operation, Operations, Refusal, ShardReply, Worker, among,
    work,
};
use crate::origin::{Identity, Origin};
use crate::path::handoff::{
    Entry, Handoff, Handoffs, NO_SUCH_SHARD, complete_entry, entry_prefix, first_entry,
    mark_pushed, set_client,
};
use crate::path::perform::define::Patching;
use crate::path::perform::{Asker, Performed, Performer, UNLIMITED};
use crate::path::routes::Route;
use crate::queue::partitions::Partitions;
use crate::stats::ShardStats;
use crate::world::Outgoing;

pub(super) const NO_SUCH_QUEUE: Rejection =
    Rejection::new(Code::NoSuchQueue, "the queue was deleted, or is not spread any more");

const NO_OPERATION: Rejection =
    Rejection::new(Code::InvalidOption, "this request cannot concern several shards");

/// Runs operations, and gives them access to their shard.
pub struct Runner<'a> {
    /// The operations of this shard.
    pub(crate) operations: &'a mut Operations,
    /// Carries out their requests to this shard.
    pub(crate) performer: &'a mut Performer,
    /// Passes their requests to other shards.
    pub(crate) handoffs: &'a mut dyn Links,
    /// The slot of the running operation.
    running: u32,
    /// The reply for which the operation is polled. The operation takes it out.
    pub(super) arrived: Option<ShardReply<'a>>,
}

/// The result of an attempt to start an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Begun {
    /// The operation has started and has this id. Its reply goes to the connection, or to the shard
    /// that has passed the request on. The second value says which later requests of the connection
    /// have to wait.
    UnderWay(u64, Option<Held>),
    /// The ring to the shard with this number is full, and nothing was done.
    Full(usize),
    /// Earlier publishes have stored as many bytes as a turn may, and nothing was done.
    Later,
}

impl<'a> Runner<'a> {
    /// Creates a runner from parts of the shard.
    pub(crate) fn new(
        operations: &'a mut Operations,
        performer: &'a mut Performer,
        handoffs: &'a mut dyn Links,
    ) -> Self {
        Self { operations, performer, handoffs, running: u32::MAX, arrived: None }
    }

    /// Returns the number of this shard.
    #[inline]
    pub(super) fn here(&self) -> usize {
        self.performer.shard
    }

    /// Returns which shard runs which partition.
    #[inline]
    pub(super) fn partitions(&self) -> Partitions {
        self.performer.stores.partitions()
    }

    /// Returns the shard that runs a queue.
    #[inline]
    pub(super) fn shard_of(&self, queue: QueueId) -> usize {
        self.partitions().shard_of(queue)
    }

    /// Returns the state of the running operation.
    pub(super) fn call(&mut self) -> &mut Call {
        self.operations.call(self.running)
    }

    /// Starts an operation. `first` can send requests while the client's request is still in
    /// memory. It returns the worker's next job.
    pub(super) fn start(
        &mut self,
        (origin, kind): (Origin, Kind),
        held: Option<Held>,
        first: impl FnOnce(&mut Self, &mut Memory) -> Job,
    ) -> Begun {
        let held = held.filter(|_| usize::from(origin.shard) == self.here());
        self.running = self.operations.open(origin, kind, held.is_some());
        let peer = self.call().peer;
        let (worker, mut memory) = self.operations.spare.pop().unwrap_or_else(|| {
            (Box::pin(work(self.operations.operation.clone())), Memory::default())
        });
        let job = first(self, &mut memory);
        self.operations.job = Some((job, memory));
        self.run((self.running, worker), None);
        self.read_replies();
        Begun::UnderWay(peer, held)
    }

    /// Starts an operation of a rare kind, whose future is allocated.
    pub(super) fn spawn<F: Future<Output = ()> + 'static>(
        &mut self,
        call: (Origin, Kind),
        held: Option<Held>,
        function: impl FnOnce(Operation) -> F,
    ) -> Begun {
        let future = function(self.operations.operation.clone());
        self.start(call, held, |_, _| Job::Rare(Box::pin(future)))
    }

    /// Polls an operation, which then runs until it has to wait or has ended.
    fn run(&mut self, (running, mut worker): (u32, Worker), arrived: Option<ShardReply<'_>>) {
        let operation = self.operations.operation.clone();
        let Self { operations, performer, handoffs, .. } = self;
        let mut runner =
            Runner { operations, performer, handoffs: &mut **handoffs, running, arrived };
        operation.lend(&mut runner, || {
            let polled = worker.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            debug_assert!(polled.is_pending(), "a worker waits for its next operation");
        });
        debug_assert!(runner.arrived.is_none(), "an operation hears each reply");
        match self.operations.ended.take() {
            Some(memory) => {
                self.operations.close(running);
                self.operations.keep(worker, memory);
            }
            None => self.operations.slots[running as usize].worker = Some(worker),
        }
    }

    /// Passes a reply of another shard to its operation.
    pub fn arrived(&mut self, shard: usize, entry: &Entry<'_>) {
        self.pass_reply(shard, entry);
        self.read_replies();
    }

    /// Passes the answer to a request that waited on this shard to its operation. `write` appends
    /// the answer.
    pub fn answered(
        &mut self,
        peer: u64,
        pushed: bool,
        write: impl FnOnce(&mut Performer, &mut Outgoing) -> Performed,
    ) {
        self.keep_reply(peer, pushed, write);
        self.read_replies();
    }

    /// Continues operations that waited for a commit which has happened. Returns their number.
    pub fn go_on(&mut self) -> usize {
        let committed = self.performer.stores.journal().committed();
        let mut count = 0;
        while let Some((_, batch)) =
            self.operations.held_replies.pop_front_if(|(position, _)| *position <= committed)
        {
            count += 1;
            self.pass_replies(&batch);
            self.read_replies();
        }
        while let Some((_, peer)) =
            self.operations.committing.pop_front_if(|(position, _)| *position <= committed)
        {
            let Some(waiting) = self.operations.take(peer) else { continue };
            count += 1;
            self.run(waiting, None);
            self.read_replies();
        }
        count
    }

    /// Ends an operation because its connection is gone, if it only takes messages. Returns the
    /// bytes that it was promised, the kind of this promise, and how many requests get no reply.
    /// Returns `None` if the operation continues.
    pub fn cancel(&mut self, peer: u64) -> Option<(u32, bool, u32)> {
        let (slot, worker) = self.operations.take(peer)?;
        self.running = slot;
        let Call { promise: (promised, waits), requests, is_cancellable, .. } = *self.call();
        if !is_cancellable {
            self.operations.slots[slot as usize].worker = Some(worker);
            return None;
        }
        self.call_off();
        self.operations.close(slot);
        Some((promised, waits, requests))
    }

    /// Ends the wait of an operation, if it is a take with one of these sorted request numbers. The
    /// parts then answer it as usual.
    pub(crate) fn end_wait(&mut self, peer: u64, numbers: &[u32]) {
        let call = self.operations.slots[peer as u32 as usize].call.as_mut();
        let Some(call) = call.filter(|it| it.peer == peer && it.kind == Kind::Take) else { return };
        if call.is_withdrawn || numbers.binary_search(&call.origin.request).is_err() {
            return;
        }
        call.is_withdrawn = true;
        let (waits_at, here, now) = (call.waits_at.clone(), self.here(), self.performer.now);
        self.performer.stores.cancel((here as u8, peer), &[TAKE], now);
        for part in waits_at.iter().flat_map(|spread| &spread.parts) {
            let shard = self.shard_of(*part);
            self.handoffs.end_waits(shard, peer, &[TAKE]);
        }
    }

    /// Changes the credit of a subscription to a spread queue, or ends the subscription. Other
    /// requests of the connection wait until this is done. Returns the id of the change, and the
    /// queues that it holds.
    pub fn change_subscription(
        &mut self,
        name: u64,
        origin: Origin,
        request: &Request<'_>,
    ) -> (u64, Held) {
        let credit = if let Request::Credit(credit) = request { Some(*credit) } else { None };
        if let Some((slot, worker)) = self.operations.take(name) {
            self.operations.call(slot).change = Some((origin, credit));
            self.run((slot, worker), None);
            self.read_replies();
        }
        (name | CHANGING, Held::Everything)
    }

    fn pass_reply(&mut self, shard: usize, entry: &Entry<'_>) {
        let Entry { peer, queue, pushed, frame, .. } = *entry;
        let Some((slot, worker)) = self.operations.take(peer) else {
            // The operation has ended without this reply, so delivered messages return to their
            // queue.
            return entry.delivered().into_iter().for_each(|it| self.give_back(it.0, it.1));
        };
        self.running = slot;
        self.call().open -= u32::from(!pushed);
        if frame.header.kind == Kind::Goodbye as u8 | REPLY {
            // A request of the operation broke the protocol, because the client's request did. The
            // connection ends.
            self.reply(0, |out, _| out.extend_from_slice(entry.frame_bytes));
            return self.operations.close(slot);
        }
        let part = frame.header.request;
        self.run((slot, worker), Some(ShardReply { shard, part, queue, pushed, frame }));
    }

    /// Passes the replies of this shard to its operations, until they cause no further ones.
    fn read_replies(&mut self) {
        while !self.operations.replies.is_empty() {
            let Operations { replies, held_replies, reading, .. } = self.operations;
            let stores = &self.performer.stores;
            if stores.partitions().is_split() {
                let batch = std::mem::take(replies);
                return held_replies.push_back((stores.journal().appended(), batch));
            }
            let mut batch = std::mem::replace(replies, std::mem::take(reading));
            self.pass_replies(&batch);
            batch.clear();
            self.operations.reading = batch;
        }
    }

    fn pass_replies(&mut self, mut batch: &[u8]) {
        while let Some((entry, rest)) = first_entry(batch) {
            self.pass_reply(self.here(), &entry);
            batch = rest;
        }
    }

    /// Sends a request to a shard. `body` appends the body of the request. The reply will contain
    /// the number `part`.
    pub(super) fn ask(
        &mut self,
        (shard, part): (usize, u32),
        kind: u8,
        body: impl FnOnce(&mut Vec<u8>),
    ) {
        let header = Header { length: 0, kind, flags: 0, code: 0, stream: ALONE, request: part };
        self.ask_frame(shard, |out| frame::write(out, header, body));
    }

    /// Sends a shard a request of a kind that clients can send as well.
    pub(super) fn ask_request(&mut self, shard: usize, part: u32, request: &Request<'_>) {
        self.ask_frame(shard, |out| request.encode(ALONE, part, out));
    }

    /// Sends a request to a shard. `write` appends one frame.
    pub(super) fn ask_frame(&mut self, shard: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let call = self.call();
        call.open += 1;
        let (peer, identity) = (call.peer, call.origin.identity);
        let (home, client) = call.origin.asker();
        if shard != self.here() {
            let client = if usize::from(home) == self.here() { client } else { peer };
            let batch = self.handoffs.ask_for(shard, (peer, identity), self.performer.stats());
            set_client(batch, client);
            return write(batch);
        }
        let mut asked = std::mem::take(&mut self.operations.request);
        write(&mut asked);
        let header = Header::decode(asked.first_chunk().expect("a frame has a header"));
        let (shard, request) = (shard as u8, header.request);
        let origin = Origin { identity, shard, peer, stream: 0, request };
        // The connection's shard has checked and counted the promise for this request.
        let asker = Asker { origin, wait_bytes: UNLIMITED, may_pin: false };
        let frame = Frame { header, body: &asked[HEADER_BYTES..] };
        self.keep_reply(peer, false, |performer, out| among::perform(performer, asker, frame, out));
        asked.clear();
        self.operations.request = asked;
    }

    /// Keeps a reply of this shard until its operation awaits it. Keeps nothing if the request has
    /// to wait.
    fn keep_reply(
        &mut self,
        peer: u64,
        pushed: bool,
        write: impl FnOnce(&mut Performer, &mut Outgoing) -> Performed,
    ) {
        let bytes = std::mem::take(&mut self.operations.replies);
        let mut out = Outgoing { bytes, ..Outgoing::default() };
        let start = out.bytes.len();
        entry_prefix(&mut out.bytes, peer, 0, 0, false);
        if pushed {
            mark_pushed(&mut out.bytes, start);
        }
        let performed = write(self.performer, &mut out);
        debug_assert!(out.pins.is_empty(), "what operations are told is copied");
        self.operations.replies = out.bytes;
        complete_entry(&mut self.operations.replies, start, performed);
    }

    /// Lets later requests of the connection continue: see [`Operations::let_go`].
    pub(crate) fn let_go(&mut self) {
        self.operations.let_go(self.running);
    }

    /// Counts the running operation as one that only waits for messages.
    pub(super) fn let_idle(&mut self) {
        self.operations.let_idle(self.running);
    }

    /// Removes the requests of the running operation that wait at the parts of a queue. Messages
    /// that were pushed to them return to the parts.
    pub(super) fn call_off(&mut self) {
        let call = self.call();
        let (peer, waits_at) = (call.peer, call.waits_at.take());
        for part in waits_at.iter().flat_map(|spread| &spread.parts) {
            let shard = self.shard_of(*part);
            if shard == self.here() {
                let now = self.performer.now;
                self.performer.stores.of(*part).forget(shard as u8, peer, now);
                self.performer.forget_parked(shard as u8, peer);
            } else {
                self.handoffs.call_off(shard, peer);
            }
        }
    }

    /// Returns the unsettled messages of a lease to their queue, as if they had not been delivered.
    pub fn give_back(&mut self, queue: QueueId, lease: LeaseId) {
        let shard = self.shard_of(queue);
        if shard == self.here() {
            let now = self.performer.now;
            self.performer.stores.of(queue).release(queue, lease, now);
        } else {
            self.handoffs.give_back(shard, queue, lease);
        }
    }

    /// Drops a blob, unless a message refers to it, because its client has abandoned it.
    pub fn give_up_blob(&mut self, blob: BlobId) {
        let shard = self.partitions().shard(blob.partition());
        if shard == self.here() {
            self.performer.stores.at(blob.partition()).give_up_blob(blob);
        } else {
            self.handoffs.give_up_blob(shard, blob);
        }
    }

    /// Replies to the client's request. `write` appends one frame. If the reply delivers a lease,
    /// `queue` is its queue, to which the messages return if the connection is gone. Otherwise it
    /// is 0.
    pub(super) fn reply(&mut self, queue: u64, write: impl FnOnce(&mut Vec<u8>, Tag)) {
        let call = self.call();
        let to = (call.origin, call.promise);
        self.reply_to(to, queue, write);
    }

    /// Replies to any request of the connection, and releases that many promised bytes.
    pub(super) fn reply_to(
        &mut self,
        (origin, (released, waits)): (Origin, (u32, bool)),
        queue: u64,
        write: impl FnOnce(&mut Vec<u8>, Tag),
    ) {
        let Origin { shard, peer, stream, request, .. } = origin;
        let shard = shard as usize;
        if shard == self.here() {
            entry_prefix(&mut self.operations.home, peer, queue, released, waits);
            write(&mut self.operations.home, Tag { stream, request });
        } else {
            let mut batch = self.handoffs.begin_replies(shard);
            entry_prefix(&mut batch, peer, queue, released, waits);
            write(&mut batch, Tag { stream, request });
            self.handoffs.end_replies(shard, batch, self.performer.stores.journal().appended());
        }
    }

    /// Replies to the client's request with the reply of a shard. If it delivers a lease, `queue`
    /// is its queue, otherwise 0.
    pub(super) fn pass_on(&mut self, queue: u64, reply: Frame<'_>) {
        let kind = self.call().kind as u8 | REPLY;
        self.reply(queue, |out, Tag { stream, request }| {
            let header = Header { kind, stream, request, ..reply.header };
            out.extend_from_slice(&header.encode());
            out.extend_from_slice(reply.body);
        });
    }

    /// Replies to the client's request with a refusal.
    pub(super) fn refuse(&mut self, why: &Refusal) {
        let kind = self.call().kind;
        self.reply(0, |out, ids| why.write(out, kind, ids));
    }
}

/// Decides which requests become cross-shard operations, and starts them.
impl Runner<'_> {
    /// Starts an operation for a request, or returns which ring is full.
    ///
    /// Requests of other shards' connections never get `Begun::Full`, since this shard could not
    /// make those connections wait. They start only operations that do not check the rings.
    pub fn begin(&mut self, origin: Origin, frame: Frame<'_>) -> Result<Begun, Rejection> {
        let request = Request::decode(frame)?;
        if let Request::Declare { name, .. } = request {
            self.performer.may_declare(origin, name)?;
        }
        let idles = match request {
            Request::Take(take) => take.wait_ms > 0,
            Request::Subscribe(_) => true,
            _ => false,
        };
        self.check_room(idles)?;
        match request {
            Request::Transfer(transfer) => self.transfer(origin, &transfer, frame.body),
            Request::Finish(finish) => self.finish(origin, &finish),
            Request::Publish(publish) => self.publish(origin, &publish),
            Request::Move(wanted) if self.shard_of(wanted.from) != self.here() => {
                self.relay((origin, Kind::Move), wanted.from, frame)
            }
            Request::Move(wanted) => self.move_one_step(origin, &wanted),
            Request::Bind(binding) | Request::Unbind(binding)
                if self.shard_of(binding.queue) != self.here() =>
            {
                self.relay((origin, request.kind()), binding.queue, frame)
            }
            Request::Bind(binding) => self.bind(origin, binding),
            Request::Unbind(binding) => self.unbind(origin, binding),
            Request::Put(put) => self.put_to_parts(origin, &put),
            Request::Take(take) => self.take_from_parts(origin, take),
            Request::Declare { name, options: Some(options) } => {
                self.declare_spread((origin, Kind::Declare), name, options)
            }
            Request::Open { name } | Request::Declare { name, options: None } => {
                let making = being_spread(self.performer, name).ok_or(NO_SUCH_QUEUE)?;
                self.wait_for_parts((origin, request.kind()), name, making)
            }
            Request::Alter { queue, .. } | Request::Control { queue, .. }
                if self.shard_of(queue) != self.here() =>
            {
                self.relay((origin, request.kind()), queue, frame)
            }
            Request::Alter { queue, options } => {
                let mut new = self.performer.stores.get(queue).definition_of(queue)?;
                new.options = options;
                self.alter_spread((origin, Kind::Alter), queue, new)
            }
            Request::Control { .. } => {
                self.patch_spread(origin, &Patching::of(frame).ok_or(NO_OPERATION)?)
            }
            Request::Delete { queue } if !self.performer.spreads.has(queue) => {
                self.delete(origin, queue)
            }
            Request::Stat { queue: Some(queue) }
            | Request::Purge { queue }
            | Request::Delete { queue }
            | Request::Pause { queue, .. }
            | Request::Groups { queue }
            | Request::Remove { queue, .. } => self.gather(origin, queue, request, frame),
            Request::Group(change) => self.gather(origin, change.queue, request, frame),
            Request::Browse(browse) => self.browse_part(origin, browse),
            Request::Subscribe(subscribe) => self.push_from_parts(origin, subscribe),
            _ => Err(Route::of(frame).check().err().unwrap_or(NO_OPERATION)),
        }
    }

    /// Refuses to start an operation if too many are in progress. The limit is lower for operations
    /// that only wait for messages (`idles`), so that they leave room for other operations.
    pub(super) fn check_room(&self, idles: bool) -> Result<(), Rejection> {
        if self.operations.is_full(idles) {
            let sentence = "the shard has as many requests under way to others as it may have";
            return Err(Rejection::new(Code::ResourceExhausted, sentence));
        }
        Ok(())
    }

    /// Returns the first shard of these queues whose ring is full. Fails if the partition of a
    /// queue does not exist.
    pub(super) fn full<'q>(
        &mut self,
        queues: impl IntoIterator<Item = &'q QueueId>,
    ) -> Result<Option<usize>, Rejection> {
        for queue in queues {
            if !self.partitions().has(queue.partition()) {
                return Err(NO_SUCH_SHARD);
            }
            let shard = self.shard_of(*queue);
            if shard != self.here() && !self.handoffs.has_room(shard) {
                return Ok(Some(shard));
            }
        }
        Ok(None)
    }

    /// Returns the parts of a spread queue.
    pub(super) fn spread(&self, queue: QueueId) -> Result<Rc<Spread>, Rejection> {
        self.performer.spreads.check_served(queue)?;
        self.performer.spreads.get(queue).cloned().ok_or(NO_SUCH_QUEUE)
    }
}

/// Returns true if a request about a queue of this shard concerns other shards too. This is never
/// the case for puts, takes and acknowledgements: if they arrive here, they are about one queue or
/// one part.
#[inline]
pub fn begins_here(performer: &Performer, frame: Frame<'_>) -> bool {
    let hot = Kind::Put as u8..=Kind::Nack as u8;
    !hot.contains(&frame.header.kind) && concerns_others(performer, frame)
}

#[cold]
fn concerns_others(performer: &Performer, frame: Frame<'_>) -> bool {
    let kind = Kind::from_number(frame.header.kind);
    if kind == Some(Kind::Finish) {
        let request = Request::decode(frame);
        return matches!(request, Ok(Request::Finish(it)) if performer.finishes_elsewhere(&it));
    }
    let has_messages =
        |kind: Kind| matches!(kind.permissions(), [Permission::Put | Permission::Take, ..]);
    if kind.is_none_or(has_messages) {
        return false;
    }
    let (spreads, partitions) = (&performer.spreads, performer.stores.partitions());
    match Request::decode(frame) {
        Ok(Request::Bind(_) | Request::Unbind(_) | Request::Move(_)) => true,
        Ok(Request::Delete { queue }) => performer.bindings.has(queue) || spreads.has(queue),
        Ok(Request::Declare { options: Some(options), .. }) => {
            spread_over(&options, partitions) > 1
        }
        Ok(Request::Alter { queue, options }) => {
            spreads.has(queue) || spread_over(&options, partitions) > 1
        }
        Ok(Request::Open { name } | Request::Declare { name, options: None }) => {
            being_spread(performer, name).is_some()
        }
        Ok(Request::Control { .. }) => {
            Patching::of(frame).is_some_and(|it| performer.patches_parts(&it))
        }
        // The operation of a refused request only writes the refusal.
        Ok(_) if matches!(Route::of(frame), Route::AllParts | Route::Refused(_)) => {
            let queue = frame.body.first_chunk().map(|id| QueueId(u64::from_le_bytes(*id)));
            queue.is_some_and(|queue| spreads.has(queue))
        }
        Ok(_) | Err(_) => false,
    }
}

/// Returns the id and the options of a queue that is being spread, which means that not all shards
/// know its parts yet. A client that got the id now would put messages into the first part that
/// belong to another one.
fn being_spread(performer: &Performer, name: &str) -> Option<(QueueId, QueueOptions)> {
    let queue = performer.stores.open(name).ok()?;
    let options = performer.stores.get(queue).options(queue).ok()?;
    let is_being = spread_over(options, performer.stores.partitions()) > 1
        && !performer.spreads.has(queue)
        && !name.ends_with(ringway_workflows::SUFFIX);
    is_being.then_some((queue, *options))
}

/// The methods of [`Handoffs`] that operations need. They are documented there, except for those
/// that send a signal, which are documented at [`Handoff`].
///
/// This trait gives operations access to the rings between the shards, without the type of the
/// sockets that these rings also carry.
pub(crate) trait Links {
    fn shards(&self) -> usize;
    fn has_room(&mut self, shard: usize) -> bool;
    fn ask_for(&mut self, shard: usize, asker: (u64, Identity), stats: &ShardStats)
    -> &mut Vec<u8>;
    fn begin_replies(&mut self, shard: usize) -> Vec<u8>;
    fn end_replies(&mut self, shard: usize, batch: Vec<u8>, position: u64);
    fn call_off(&mut self, shard: usize, peer: u64);
    fn end_waits(&mut self, shard: usize, peer: u64, numbers: &[u32]);
    fn give_back(&mut self, shard: usize, queue: QueueId, lease: LeaseId);
    fn give_up_blob(&mut self, shard: usize, blob: BlobId);
}

impl<S> Links for Handoffs<S> {
    fn shards(&self) -> usize {
        self.shards()
    }

    fn has_room(&mut self, shard: usize) -> bool {
        self.has_room(shard)
    }

    fn ask_for(
        &mut self,
        shard: usize,
        asker: (u64, Identity),
        stats: &ShardStats,
    ) -> &mut Vec<u8> {
        self.ask_for(shard, asker, stats)
    }

    fn begin_replies(&mut self, shard: usize) -> Vec<u8> {
        self.begin_replies(shard)
    }

    fn end_replies(&mut self, shard: usize, batch: Vec<u8>, position: u64) {
        self.end_replies(shard, batch, position);
    }

    fn call_off(&mut self, shard: usize, peer: u64) {
        self.signal(shard, Handoff::Gone(peer));
    }

    fn end_waits(&mut self, shard: usize, peer: u64, numbers: &[u32]) {
        self.end_waits(shard, peer, numbers);
    }

    fn give_back(&mut self, shard: usize, queue: QueueId, lease: LeaseId) {
        self.signal(shard, Handoff::Undelivered(queue, lease));
    }

    fn give_up_blob(&mut self, shard: usize, blob: BlobId) {
        self.signal(shard, Handoff::Unnamed(blob));
    }
}
