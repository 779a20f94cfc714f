//! Cross-shard operations: requests that several shards carry out together. Examples are a publish,
//! a move, a request about a spread queue, and an acknowledgement of messages on one shard whose
//! results are put on another one.
//!
//! The shard where such a request arrives runs an async function for it. The function sends
//! requests to this and other shards, awaits the replies, may send more requests, and ends with one
//! reply to the client. Its requests are frames like those of clients, or of the few kinds that
//! only shards send (`among`). They travel in the same batches as other requests. Their peer is the
//! operation, whose id has the highest bit set; no connection's id has it.
//!
//! An operation keeps the promises that the server makes for every request. Its effects on a queue
//! come after those of the connection's earlier requests, and before those of later ones (`holds`).
//! A step only starts when the step that it depends on is committed. The reply waits for the commit
//! as well. An operation continues after the end of its connection, and its reply is dropped. Only
//! operations that just take messages end with their connection.

pub mod among;
pub mod holds;
mod moving;
mod posting;
mod publish;
mod runner;
pub mod spread;
mod tell;
mod transfer;

use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use ringway_protocol::Tag;
use ringway_protocol::request::Credit;
use ringway_protocol::{Code, Frame, Header, Kind, QueueId, Rejection, SubscriptionId, frame};

use self::spread::{SplitPut, Spread, SpreadTake};
use self::transfer::Transfer;
use crate::limits::{
    IDLE_OPERATIONS_MAX, OPERATION_BUFFER_BYTES_MAX, OPERATION_BUFFERS_MAX, OPERATIONS_MAX,
    SCATTER_BYTES_MAX,
};
use crate::origin::Origin;
use crate::world::{Lend, Loan};

pub use self::runner::{Begun, Runner, begins_here};

/// The bit that is set in the id of every operation, and in no connection's id.
const OPERATION: u64 = 1 << 63;
/// The bit that distinguishes the id of a change to a subscription from the id of the operation
/// that runs the subscription. The change needs its own id to hold back other requests of the
/// connection.
const CHANGING: u64 = 1 << 62;
/// The generation of a slot uses the remaining bits of an id's upper half.
const GENERATION_MASK: u32 = u32::MAX >> 2;

/// The stream in requests that an operation has created. Each of them is about one queue or one
/// part, and never starts another operation. Clients' requests that an operation only passes on
/// have another stream.
const ALONE: u32 = 1;

/// Returns true if an operation has created a request, instead of passing on the request of a
/// client.
pub fn is_question(peer: u64, stream: u32) -> bool {
    is_operation(peer) && stream == ALONE
}

/// Returns true if the peer with this id is an operation and not a connection.
#[inline]
pub fn is_operation(peer: u64) -> bool {
    peer & OPERATION != 0
}

/// The state of an operation, besides that of its async function.
#[derive(Debug)]
struct Call {
    /// The operation's id as a peer.
    peer: u64,
    /// The origin of the client's request, which also says where the reply goes.
    origin: Origin,
    /// The kind of the client's request.
    kind: Kind,
    /// Bytes that are promised to the connection for this operation, and whether they are promised
    /// to a take that may wait or to a subscription.
    promise: (u32, bool),
    /// The number of the connection's requests that this operation has yet to answer.
    requests: u32,
    /// The number of requests to shards that have no reply yet.
    open: u32,
    /// Whether later requests of the connection may have to wait for this operation.
    holds: bool,
    /// Whether the operation only waits for messages, and counts against the limit for such
    /// operations.
    idles: bool,
    /// Whether the operation ends with its connection.
    is_cancellable: bool,
    /// Whether the client has withdrawn its take, which then does not wait.
    is_withdrawn: bool,
    /// The spread queue at whose parts requests of this operation wait.
    waits_at: Option<Rc<Spread>>,
    /// For a publish, the bytes that it stores in all queues together.
    scattered: usize,
    /// The queue to which the operation adds parts, or 0.
    makes: QueueId,
    /// For a subscription to a spread queue, the id that the client knows.
    subscription: SubscriptionId,
    /// A change of this subscription that the client has requested: the origin of the request, and
    /// the new credit or `None` to end the subscription.
    change: Option<(Origin, Option<Credit>)>,
}

/// The reply of a shard to a request of an operation.
#[derive(Clone, Copy, Debug)]
struct ShardReply<'a> {
    shard: usize,
    /// The number that the operation gave to the request.
    part: u32,
    /// The queue of the lease that the reply delivers, or 0.
    queue: u64,
    /// Whether the frame comes from a subscription and answers no request.
    pushed: bool,
    frame: Frame<'a>,
}

/// A shard's refusal of a request.
#[derive(Debug)]
struct Refusal {
    code: u16,
    sentence: Box<[u8]>,
}

impl Refusal {
    fn of(reply: &ShardReply<'_>) -> Option<Self> {
        let (code, body) = (reply.frame.header.code, reply.frame.body);
        (code != 0).then(|| Self { code, sentence: body.into() })
    }

    fn is_for_lack_of_room(&self) -> bool {
        matches!(Code::from_number(self.code), Some(Code::Overloaded | Code::ResourceExhausted))
    }

    /// Appends the refusal as the reply to a request of this kind.
    fn write(&self, out: &mut Vec<u8>, kind: Kind, Tag { stream, request }: Tag) {
        let header = Header { code: self.code, ..Header::reply(kind, Code::Ok, stream, request) };
        frame::write(out, header, |out| out.extend_from_slice(&self.sentence));
    }
}

impl From<Rejection> for Refusal {
    fn from(why: Rejection) -> Self {
        Self { code: why.code as u16, sentence: why.sentence.as_bytes().into() }
    }
}

#[derive(Default)]
struct Slot {
    generation: u32,
    call: Option<Call>,
    /// The future that runs the operation. `None` while the future is being polled.
    worker: Option<Worker>,
}

/// The operations of one shard, and the memory that they share.
///
/// Invariant: `active` slots have a call, and `idle` of these operations only wait for messages.
/// The limits are `OPERATIONS_MAX` and `IDLE_OPERATIONS_MAX`.
#[derive(Default)]
pub struct Operations {
    slots: Vec<Slot>,
    free: Vec<u32>,
    active: usize,
    idle: usize,
    /// `scattered` is the number of bytes stored by publishes that are in progress or have ended in
    /// this turn. `spent` is the share of the publishes that have ended.
    scattered: usize,
    spent: usize,
    /// Operations that continue when this shard has committed a change, oldest first: the journal
    /// position of the change, and the operation's id.
    committing: VecDeque<(u64, u64)>,
    /// The ids of the operations that continue in the next turn.
    pausing: Vec<u64>,
    /// Replies to connections of this shard, as entries of a batch.
    pub(crate) home: Vec<u8>,
    /// Replies of this shard to its own operations, as entries of a batch.
    replies: Vec<u8>,
    /// In a split cluster, such batches wait for a position like those of other shards. The queue
    /// that has replied may be in another log than the one that the operation changes next.
    held_replies: VecDeque<(u64, Vec<u8>)>,
    /// The ids of the operations that run subscriptions to spread queues.
    subscriptions: BTreeMap<SubscriptionId, u64>,
    /// Connections that no longer have to wait for an operation, each with the operation's id.
    pub(crate) let_go: VecDeque<(u64, u64)>,
    /// Reused buffers for the entries that are being read, and for a request to this shard.
    reading: Vec<u8>,
    request: Vec<u8>,
    /// `operation` is the handle by which async functions reach the shard. `job` is the next job
    /// for a worker, and `ended` is the memory of an operation that has just ended. `spare` has the
    /// workers and the memory of ended operations, for reuse.
    operation: Operation,
    job: Option<(Job, Memory)>,
    ended: Option<Memory>,
    spare: Vec<(Worker, Memory)>,
}

impl Operations {
    /// Returns the number of operations in progress.
    pub fn len(&self) -> usize {
        self.active
    }

    /// Returns true if no operation is in progress.
    pub fn is_empty(&self) -> bool {
        self.active == 0
    }

    /// Returns true if there is something to do for operations when all changes up to the position
    /// `committed` are committed.
    #[inline]
    pub fn have_work(&self, committed: u64) -> bool {
        !self.home.is_empty()
            || !self.let_go.is_empty()
            || !self.pausing.is_empty()
            || self.committing.front().is_some_and(|(position, _)| *position <= committed)
            || self.held_replies.front().is_some_and(|(position, _)| *position <= committed)
    }

    /// Returns true if another publish may store its records in this turn.
    pub fn may_scatter(&self) -> bool {
        self.scattered < SCATTER_BYTES_MAX
    }

    /// Returns true if a waiting publish may continue in the next turn.
    #[inline]
    pub fn has_spent(&self) -> bool {
        self.spent > 0
    }

    /// Ends a turn. The bytes of publishes that have ended do not count in the next one.
    #[inline]
    pub fn end_turn(&mut self) {
        self.scattered -= std::mem::take(&mut self.spent);
        while let Some(peer) = self.pausing.pop() {
            self.committing.push_front((0, peer));
        }
    }

    fn is_full(&self, idles: bool) -> bool {
        self.active >= OPERATIONS_MAX || idles && self.idle >= IDLE_OPERATIONS_MAX
    }

    /// Creates the state of an operation. Returns its slot, which is in use until
    /// [`Operations::close`].
    fn open(&mut self, origin: Origin, kind: Kind, holds: bool) -> u32 {
        self.active += 1;
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            (self.slots.len() - 1) as u32
        });
        let Slot { generation, call, .. } = &mut self.slots[slot as usize];
        *generation = ((*generation + 1) & GENERATION_MASK).max(1);
        *call = Some(Call {
            peer: OPERATION | u64::from(*generation) << 32 | u64::from(slot),
            origin,
            kind,
            promise: (0, false),
            requests: 1,
            open: 0,
            holds,
            idles: false,
            is_cancellable: false,
            is_withdrawn: false,
            waits_at: None,
            scattered: 0,
            makes: QueueId(0),
            subscription: SubscriptionId::NONE,
            change: None,
        });
        slot
    }

    /// Returns the client of each operation in progress, and the operation's own id as a peer.
    pub(crate) fn clients(&self) -> impl Iterator<Item = ((u8, u64), u64)> {
        self.slots.iter().flat_map(|slot| &slot.call).map(|it| (it.origin.asker(), it.peer))
    }

    fn call(&mut self, slot: u32) -> &mut Call {
        self.slots[slot as usize].call.as_mut().expect("a slot in use has a call")
    }

    /// Takes the worker of a waiting operation out of its slot, and returns both. Returns `None` if
    /// the operation with this id has ended.
    fn take(&mut self, peer: u64) -> Option<(u32, Worker)> {
        let slot = &mut self.slots[peer as u32 as usize];
        let named = slot.generation == (peer >> 32) as u32 & GENERATION_MASK;
        Some((peer as u32, slot.worker.take_if(|_| named)?))
    }

    /// Returns true if an operation other than the running one is adding parts to a queue.
    fn makes(&self, queue: QueueId) -> bool {
        let waiting = self.slots.iter().filter(|slot| slot.worker.is_some());
        waiting.flat_map(|slot| &slot.call).any(|call| call.makes == queue)
    }

    /// Counts an operation as one that only waits for messages.
    fn let_idle(&mut self, slot: u32) {
        self.call(slot).idles = true;
        self.idle += 1;
    }

    /// Frees the slot of an operation that has ended. Later replies to it are dropped.
    fn close(&mut self, slot: u32) {
        self.let_go(slot);
        let call = self.slots[slot as usize].call.take().expect("a slot in use has a call");
        if call.subscription != SubscriptionId::NONE {
            self.subscriptions.remove(&call.subscription);
        }
        self.active -= 1;
        self.idle -= usize::from(call.idles);
        self.spent += call.scattered;
        self.free.push(slot);
    }

    /// Keeps the worker and the memory of an ended operation for a later one.
    fn keep(&mut self, worker: Worker, mut memory: Memory) {
        if self.spare.len() < OPERATION_BUFFERS_MAX {
            memory.clear(OPERATION_BUFFER_BYTES_MAX);
            self.spare.push((worker, memory));
        }
    }

    /// Lets later requests of the connection continue, because the order of the operation's further
    /// requests does not matter.
    fn let_go(&mut self, slot: u32) {
        let call = self.call(slot);
        if std::mem::take(&mut call.holds) {
            let (connection, peer) = (call.origin.peer, call.peer);
            self.let_go.push_back((connection, peer));
        }
    }

    /// Finds a connection's subscription to a spread queue by the id that the client knows. Returns
    /// the id of its operation, and its credit in bytes. Returns `None` while another change of it
    /// is in progress.
    pub fn subscription(&self, id: SubscriptionId, peer: u64) -> Option<(u64, u32)> {
        let name = *self.subscriptions.get(&id)?;
        let call = self.slots[name as u32 as usize].call.as_ref()?;
        (call.requests == 0 && call.origin.peer == peer).then_some((name, call.promise.0))
    }
}

/// The future of a worker, or of one operation.
type Worker = Pin<Box<dyn Future<Output = ()>>>;

/// The next operation for a worker. The kinds on the path of a message have their own variants
/// instead of a boxed future, so that they allocate nothing.
enum Job {
    /// Puts a batch to several parts.
    Put,
    /// Takes messages from the first part that has any.
    Take(SpreadTake),
    /// Puts, then acknowledges.
    Transfer(Transfer),
    /// Awaits the results of a publish. The list contains the puts to spread queues whose messages
    /// are distributed over several parts.
    Publish(Vec<SplitPut>, u32),
    /// Any other operation.
    Rare(Worker),
}

/// Buffers that an operation leaves to a later one.
#[derive(Debug, Default)]
struct Memory {
    pub bytes: Vec<u8>,
    pub split: SplitPut,
}

impl Memory {
    /// Removes the content, and frees buffers with more than `bytes_max` bytes.
    pub fn clear(&mut self, bytes_max: usize) {
        self.bytes.clear();
        if self.bytes.capacity() > bytes_max {
            self.bytes = Vec::new();
        }
        self.split.clear(bytes_max);
    }
}

/// Runs one operation after the other. This is the future of a worker.
async fn work(operation: Operation) {
    loop {
        let next = |runner: &mut Runner<'_>| runner.operations.job.take();
        let (job, mut memory) =
            operation.until(|runner| next(runner).map_or(Poll::Pending, Poll::Ready)).await;
        match job {
            Job::Put => spread::put(&operation, &mut memory.split).await,
            Job::Take(take) => spread::take(&operation, &mut memory.bytes, take).await,
            Job::Transfer(transfer) => transfer.run(&operation, &mut memory).await,
            Job::Publish(splits, refused) => publish::publish(&operation, splits, refused).await,
            Job::Rare(future) => future.await,
        }
        operation.with(|runner| runner.operations.ended = Some(memory));
    }
}

/// The handle by which the async function of a cross-shard operation reaches its shard.
///
/// All operations of a shard share one handle, since only one of them runs at a time.
///
/// When a reply arrives, the operation that waits for it continues at once. So operations send
/// their requests in the order in which replies arrive, and they need neither wakers nor a list of
/// tasks that are ready. The executor for the futures of gateways has both, and limits their time,
/// because those futures wake each other.
#[derive(Clone, Default)]
struct Operation(Rc<Loan<Running>>);

/// The type that the handle lends to an operation: a [`Runner`].
struct Running;

impl Lend for Running {
    type Lent<'a> = Runner<'a>;
}

impl Operation {
    /// Calls `poll`, which polls the future of an operation. Meanwhile, the operation can reach the
    /// runner.
    pub fn lend(&self, runner: &mut Runner<'_>, poll: impl FnOnce()) {
        self.0.lend(runner, poll);
    }

    /// Gives `step` access to the shard. No reference to the shard can be kept across an `.await`.
    pub fn with<R>(&self, step: impl FnOnce(&mut Runner<'_>) -> R) -> R {
        self.0.with(step)
    }

    /// Calls `step` each time the operation is polled, until the result is ready.
    pub async fn until<R>(&self, mut step: impl FnMut(&mut Runner<'_>) -> Poll<R>) -> R {
        poll_fn(|_| self.with(&mut step)).await
    }

    /// Passes each reply to `hear`, until the result is ready.
    pub async fn hear<R>(
        &self,
        mut hear: impl FnMut(&mut Runner<'_>, ShardReply<'_>) -> Poll<R>,
    ) -> R {
        self.until(|runner| match runner.arrived.take() {
            Some(reply) => hear(runner, reply),
            None => Poll::Pending,
        })
        .await
    }

    /// Sends a request to a shard and awaits the reply. `body` appends the body of the request, and
    /// `hear` gets the reply.
    pub async fn ask<R>(
        &self,
        shard: usize,
        kind: u8,
        body: impl FnOnce(&mut Vec<u8>),
        mut hear: impl FnMut(&mut Runner<'_>, ShardReply<'_>) -> R,
    ) -> R {
        self.with(|runner| runner.ask((shard, 0), kind, body));
        self.hear(|runner, reply| Poll::Ready(hear(runner, reply))).await
    }

    /// Awaits the replies to all requests, and passes each of them to `hear`.
    pub async fn replies(&self, mut hear: impl FnMut(&mut Runner<'_>, ShardReply<'_>)) {
        self.until(|runner| {
            runner.arrived.take().into_iter().for_each(|reply| hear(runner, reply));
            if runner.call().open == 0 { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Awaits the replies to all requests, and passes them to `hear`. Fails with the first refusal,
    /// after all replies have arrived.
    pub async fn accepted(&self, mut hear: impl FnMut(ShardReply<'_>)) -> Result<(), Refusal> {
        let mut refusal = None;
        self.replies(|_, reply| match Refusal::of(&reply) {
            Some(why) => _ = refusal.get_or_insert(why),
            None => hear(reply),
        })
        .await;
        refusal.map_or(Ok(()), Err)
    }

    /// Awaits a reply, and passes it on to the client.
    pub async fn pass_on(&self) {
        self.hear(|runner, reply| {
            runner.pass_on(reply.queue, reply.frame);
            Poll::Ready(())
        })
        .await;
    }

    /// Lets the shard do other work, and continues in its next turn.
    pub async fn next_turn(&self) {
        let mut has_paused = false;
        self.until(|runner| {
            if std::mem::replace(&mut has_paused, true) {
                return Poll::Ready(());
            }
            let peer = runner.call().peer;
            runner.operations.pausing.push(peer);
            Poll::Pending
        })
        .await;
    }

    /// Waits until all changes that this shard has made are committed.
    pub async fn committed(&self) {
        let position = self.with(|runner| runner.performer.stores.journal().appended());
        self.until(|runner| {
            if runner.performer.stores.journal().committed() >= position {
                return Poll::Ready(());
            }
            let peer = runner.call().peer;
            runner.operations.committing.push_back((position, peer));
            Poll::Pending
        })
        .await;
    }
}

#[cfg(test)]
mod tests;
