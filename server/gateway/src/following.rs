//! How many messages a client may have that follows a queue: about as many as it asks for.
//!
//! The server cannot tell what a client has read: its host takes in megabytes that the program has
//! not asked for. What a client has finished it settles. So a follower gets the next messages when
//! fewer than its maximum are unsettled. Settlements through the gateway are noted at once: the
//! name of the lease says which shard serves the follower (see `leases`), and the shard where they
//! arrive tells that one. Others are found by asking for the state of the leases now and then.
//!
//! Where nothing is to be settled (`ack=true`), a delivery is acknowledged, and the next one taken,
//! when all but a few bytes have reached the client's host.

use crate::delivery::{Delivery, Unwritten};
use crate::queues::{Queues, Refused};
use futures_util::future::select;
use ringway_protocol::request::Range;
use ringway_protocol::{LeaseId, QueueId};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::ops::Bound::{Excluded, Unbounded};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// Nanoseconds between two looks at leases: a part of the time for which the client has had its
/// maximum, within these.
const LOOK_NS_MIN: u64 = 1_000_000;
const LOOK_NS_MAX: u64 = 1_000_000_000;
const LOOK_DIVISOR: u64 = 32;
/// Milliseconds between two takes that find no messages, at least.
const WAIT_MS_MIN: u32 = 100;
/// Leases that one look asks about.
const LEASES_PER_LOOK: usize = 16;
/// Bytes on their way to a client that needs to settle nothing, before it gets more.
const AHEAD_BYTES_MAX: u64 = 16 << 10;
/// A place that no message of a delivery has.
const NO_MESSAGE: Range = Range { first: 4096, count: 1 };

/// The leases of all followers that one shard serves.
#[derive(Default)]
pub struct Followed(RefCell<HashMap<LeaseId, Rc<Unsettled>>>);

/// What one follower has not settled.
#[derive(Default)]
struct Unsettled {
    leases: RefCell<BTreeMap<LeaseId, Lease>>,
    /// Messages of all these leases.
    messages: Cell<u32>,
    waker: Cell<Option<Waker>>,
}

struct Lease {
    queue: QueueId,
    unsettled: u32,
    /// Where its messages end among the bytes of the connection, once they are written.
    end: Option<u64>,
}

impl Followed {
    /// So many messages of a lease are settled, which may be a follower's.
    pub fn note_settled(&self, id: LeaseId, messages: u32) {
        let mut followed = self.0.borrow_mut();
        let Some(unsettled) = followed.get(&id).cloned() else { return };
        let mut leases = unsettled.leases.borrow_mut();
        let lease = leases.get_mut(&id).expect("it is in both maps, or in none");
        let messages = messages.min(lease.unsettled);
        lease.unsettled -= messages;
        if lease.unsettled == 0 {
            leases.remove(&id);
            followed.remove(&id);
        }
        unsettled.messages.set(unsettled.messages.get() - messages);
        unsettled.waker.take().into_iter().for_each(Waker::wake);
    }
}

/// One client that follows a queue.
pub struct Follower {
    pub queues: Queues,
    messages_max: u32,
    /// Whether its messages are acknowledged as they leave.
    acknowledges: bool,
    unsettled: Rc<Unsettled>,
    /// The lease of the last delivery, how many messages it has, and its pieces.
    last: Option<(LeaseId, u32, Unwritten)>,
    /// Since when the client has had its maximum.
    full_since_ns: Option<u64>,
    /// The lease that was looked at last.
    looked_at: LeaseId,
}

impl Follower {
    /// A client that may have so many messages unsettled.
    pub fn new(queues: Queues, messages_max: u32, acknowledges: bool) -> Self {
        let (unsettled, last, full_since_ns, looked_at) = Default::default();
        let messages_max = messages_max.max(1);
        Self { queues, messages_max, acknowledges, unsettled, last, full_since_ns, looked_at }
    }

    /// Returns how long the next take may wait, after a take has found no messages.
    /// If the queue allows hardly any wait, this pauses instead.
    pub async fn patience_ms(&self, queue: QueueId, wanted_ms: u32) -> Result<u32, Refused> {
        let wait_ms = self.queues.describe(queue).await?.0.wait_max_ms.min(wanted_ms);
        if wait_ms < WAIT_MS_MIN {
            self.queues.session.executor().sleep(u64::from(WAIT_MS_MIN) * 1_000_000).await;
            return Ok(0);
        }
        Ok(wait_ms)
    }

    /// A delivery is about to be written. If the connection ends before it has reached the client's
    /// host, it goes back.
    pub fn begin(&mut self, delivery: &Delivery) {
        let taken = delivery.taken();
        let (id, count) = (taken.delivery().lease, taken.delivery().count());
        let lease = Lease { queue: taken.queue, unsettled: count, end: None };
        self.unsettled.leases.borrow_mut().insert(id, lease);
        self.unsettled.messages.set(self.unsettled.messages.get() + count);
        self.queues.shard.followed.0.borrow_mut().insert(id, self.unsettled.clone());
        self.last = Some((id, count, delivery.unwritten()));
    }

    /// Waits until the client may have more, for at most so many milliseconds; returns how many
    /// messages.
    pub async fn room(&mut self, patience_ms: u32) -> Result<u32, Refused> {
        self.finish_last().await?;
        let executor = self.queues.session.executor().clone();
        let (began_ns, patience_ns) = (executor.now().ns, u64::from(patience_ms) * 1_000_000);
        loop {
            let room = self.messages_max.saturating_sub(self.unsettled.messages.get());
            let now_ns = executor.now().ns;
            if room > 0 {
                self.full_since_ns = None;
                return Ok(room);
            }
            let patience_ns = patience_ns.saturating_sub(now_ns - began_ns);
            if patience_ns == 0 {
                return Ok(0);
            }
            // Slow jobs take minutes: a client that works on one costs less and less.
            let full_ns = now_ns - *self.full_since_ns.get_or_insert(now_ns);
            let pause_ns = (full_ns / LOOK_DIVISOR).clamp(LOOK_NS_MIN, LOOK_NS_MAX);
            select(pin!(self.settlement()), executor.sleep(pause_ns.min(patience_ns))).await;
            if self.unsettled.messages.get() >= self.messages_max {
                self.look().await?;
            }
        }
    }

    /// Waits until the last delivery is written, and acknowledges it if that is all it needs.
    async fn finish_last(&mut self) -> Result<(), Refused> {
        let Some((id, count, pieces)) = &self.last else { return Ok(()) };
        let (id, count) = (*id, *count);
        pieces.written().await;
        let session = &self.queues.session;
        let mut progress = session.progress().await?;
        if self.acknowledges {
            while progress.written - progress.confirmed > AHEAD_BYTES_MAX {
                session.executor().sleep(LOOK_NS_MIN).await;
                progress = session.progress().await?;
            }
            let queue = self.unsettled.leases.borrow().get(&id).map(|lease| lease.queue);
            if let Some(queue) = queue {
                self.queues.settle((queue, id), &[Range { first: 0, count }], None).await?;
                // Nothing is left of it, also if its lease had run out.
                self.queues.shard.followed.note_settled(id, u32::MAX);
            }
        } else if let Some(lease) = self.unsettled.leases.borrow_mut().get_mut(&id) {
            lease.end = Some(progress.written);
        }
        self.last = None;
        Ok(())
    }

    /// Ends when something was settled.
    async fn settlement(&self) {
        let before = self.unsettled.messages.get();
        poll_fn(|context| {
            if self.unsettled.messages.get() != before {
                return Poll::Ready(());
            }
            self.unsettled.waker.set(Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
    }

    /// Asks about some leases, each in its turn, whether they have ended otherwise.
    async fn look(&mut self) -> Result<(), Refused> {
        let some: Vec<_> = {
            let leases = self.unsettled.leases.borrow();
            let after = leases.range((Excluded(self.looked_at), Unbounded));
            let all = after.chain(leases.range(..=self.looked_at));
            all.take(LEASES_PER_LOOK).map(|(id, lease)| (lease.queue, *id)).collect()
        };
        for (queue, id) in some {
            self.looked_at = id;
            // Settles nothing, and says whether the lease is still there.
            if self.queues.settle((queue, id), &[NO_MESSAGE], None).await?.stale > 0 {
                self.queues.shard.followed.note_settled(id, u32::MAX);
            }
        }
        Ok(())
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let session = &self.queues.session;
        let ended = session.last_progress();
        let is_written = self.last.as_ref().is_none_or(|(_, _, pieces)| pieces.are_written());
        for (id, lease) in self.unsettled.leases.take() {
            self.queues.shard.followed.0.borrow_mut().remove(&id);
            let has_arrived = match (lease.end, ended) {
                // It would have been acknowledged.
                _ if self.acknowledges => false,
                (Some(end), Some(progress)) => progress.confirmed >= end,
                (None, Some(progress)) => is_written && progress.confirmed == progress.written,
                (end, None) => end.is_some(),
            };
            if !has_arrived {
                session.give_back(lease.queue, id);
            }
        }
    }
}
