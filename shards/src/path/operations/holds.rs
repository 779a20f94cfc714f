//! Decides which requests of a connection have to wait for its operations, so that the effects on
//! each queue follow the order in which the connection has sent its requests.
//!
//! A cross-shard operation sends most of its requests when it starts, so they are in order with the
//! connection's other requests. If it will change a queue later, it holds this queue: the
//! connection's next request about the queue waits until then. Connections without such operations
//! pay for one comparison. A request that is parked for the disk holds its queue in the same way.

use crate::limits::HOLDS_MAX;
use ringway_protocol::{Frame, Kind, QueueId, Target};

/// Stands for a parked request among the ids of operations.
const PARKED: u64 = 0;

/// The queues that an operation holds, because it has yet to change them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Held {
    /// All queues. No later request of the connection may overtake the operation.
    Everything,
    /// No queue. The operation only takes messages, and ends with its connection.
    Nothing,
    /// One queue, which is changed when another queue has replied.
    Queue {
        /// The queue that will be changed.
        queue: QueueId,
        /// The queue that has to reply first.
        after: QueueId,
    },
}

/// The queues that the operations of one connection hold.
///
/// Invariant: at most `HOLDS_MAX` operations hold a queue.
#[derive(Debug, Default)]
pub struct Holds {
    /// The id of each operation, and the queues that it holds.
    held: Vec<(u64, Held)>,
    /// The number of operations that hold a queue.
    holding: usize,
}

impl Holds {
    /// Returns true if no queue is held.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.holding == 0
    }

    /// Adds an operation and the queues that it holds.
    pub fn add(&mut self, operation: u64, held: Held) {
        debug_assert!(self.holding < HOLDS_MAX, "a full list holds every frame back");
        self.holding += usize::from(held != Held::Nothing);
        self.held.push((operation, held));
    }

    /// Removes an operation.
    pub fn let_go(&mut self, operation: u64) {
        if let Some(at) = self.held.iter().position(|(holder, _)| *holder == operation) {
            let (_, held) = self.held.swap_remove(at);
            self.holding -= usize::from(held != Held::Nothing);
        }
    }

    /// Adds a request that is parked.
    #[cold]
    pub fn park(&mut self, frame: Frame<'_>) {
        self.add(PARKED, Held::by_parked(frame));
    }

    /// Removes a request that was parked.
    pub fn unpark(&mut self, frame: Frame<'_>) {
        if let Some(at) = self.held.iter().position(|it| *it == (PARKED, Held::by_parked(frame))) {
            self.held.swap_remove(at);
            self.holding -= 1;
        }
    }

    /// Returns true if a request is parked.
    pub fn has_parked(&self) -> bool {
        self.held.iter().any(|(holder, _)| *holder == PARKED)
    }

    /// Returns the number of operations that end with their connection.
    pub fn idle_count(&self) -> usize {
        self.held.len() - self.holding
    }

    /// Returns true if there are operations that end with their connection.
    pub fn has_idle(&self) -> bool {
        self.held.len() > self.holding
    }

    /// Returns the ids of the operations that end with their connection.
    pub fn idle(&self) -> impl Iterator<Item = u64> + use<'_> {
        let idle = self.held.iter().filter(|(_, held)| *held == Held::Nothing);
        idle.map(|(operation, _)| *operation)
    }

    /// Removes the operations that end with their connection, and returns their ids.
    pub fn take_idle(&mut self) -> impl Iterator<Item = u64> + use<'_> {
        self.held.extract_if(.., |(_, held)| *held == Held::Nothing).map(|(operation, _)| operation)
    }

    /// Returns true if a frame has to wait for one of the operations.
    #[cold]
    pub fn hold_back(&self, frame: Frame<'_>) -> bool {
        self.holding >= HOLDS_MAX || self.held.iter().any(|(_, held)| held.holds(frame))
    }
}

impl Held {
    fn by_parked(frame: Frame<'_>) -> Self {
        match (Kind::from_number(frame.header.kind).map(Kind::target), id_at(frame.body, 0)) {
            (Some(Target::Queue), Some(queue)) => Held::Queue { queue, after: queue },
            _ => Held::Everything,
        }
    }

    fn holds(&self, frame: Frame<'_>) -> bool {
        let (queue, after) = match *self {
            Held::Everything => return true,
            Held::Nothing => return false,
            Held::Queue { queue, after } => (queue, after),
        };
        let Some(kind) = Kind::from_number(frame.header.kind) else { return false };
        match kind.target() {
            Target::Connection | Target::Name | Target::Server => false,
            Target::Queue => id_at(frame.body, 0) == Some(queue),
            Target::Queues if kind == Kind::Transfer => {
                let (from, to) = transfer_queues(frame.body);
                // The second case is a transfer from the held queue. It need not wait if it puts to
                // the same queue as the operation: that queue replies in order, so the transfer's
                // acknowledgement follows the operation's.
                to == Some(queue) || from == Some(queue) && to != Some(after)
            }
            // The queues that these requests change are not known here, or may still change.
            Target::Queues => true,
        }
    }
}

/// Returns the id at an offset in a body, if the body is that long.
fn id_at(body: &[u8], at: usize) -> Option<QueueId> {
    let id = body.get(at..)?.first_chunk()?;
    Some(QueueId(u64::from_le_bytes(*id)))
}

/// Returns the queue of the acknowledgement and the queue of the put from the body of a transfer.
pub fn transfer_queues(body: &[u8]) -> (Option<QueueId>, Option<QueueId>) {
    let put = body.first_chunk().map(|length| 8 + u32::from_le_bytes(*length) as usize);
    (id_at(body, 8), put.and_then(|at| id_at(body, at)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringway_protocol::Tag;
    use ringway_protocol::request::{Move, Publish, Put, Range, encode_transfer};
    use ringway_protocol::{GroupId, HEADER_BYTES, Header, LeaseId, Records, Request, record};

    const A: QueueId = QueueId(1 << 32 | 1);
    const B: QueueId = QueueId(1 << 32 | 2);
    const C: QueueId = QueueId(1 << 32 | 3);

    fn check(holds: &Holds, bytes: &[u8], held_back: bool, why: &str) {
        let header = Header::decode(bytes.first_chunk().expect("a header"));
        let frame = Frame { header, body: &bytes[HEADER_BYTES..] };
        assert_eq!(holds.hold_back(frame), held_back, "{why}");
    }

    fn request(request: Request<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        request.encode(0, 1, &mut bytes);
        bytes
    }

    fn transfer(from: QueueId, to: QueueId) -> Vec<u8> {
        let (mut bytes, mut records) = (Vec::new(), Vec::new());
        record::write(&mut records, &[], b"result");
        let put = Put::new(to, Records::parse(&records, 1).expect("a record"));
        let range = [Range { first: 0, count: 1 }];
        encode_transfer((from, LeaseId::new(1, 0, 0)), &range, &put, Tag::new(0, 1), &mut bytes);
        bytes
    }

    #[test]
    fn what_touches_the_same_queue_waits() {
        let mut holds = Holds::default();
        assert!(holds.is_empty());
        holds.add(7, Held::Queue { queue: A, after: B });
        check(&holds, &request(Request::Stat { queue: Some(A) }), true, "the queue itself");
        check(&holds, &request(Request::Purge { queue: B }), false, "its put is on its way");
        check(&holds, &request(Request::Ping), false, "no queue");
        check(&holds, &request(Request::Open { name: "a" }), false, "a name");
        check(&holds, &transfer(A, B), false, "the same way in the same order");
        check(&holds, &transfer(A, C), true, "another queue may answer sooner");
        check(&holds, &transfer(B, A), true, "its put would be first");
        check(&holds, &transfer(B, C), false, "other queues");
        let mut records = Vec::new();
        record::write(&mut records, &[], b"news");
        let records = Records::parse(&records, 1).expect("a record");
        check(
            &holds,
            &request(Request::Publish(Publish { name: "a", records })),
            true,
            "any queue",
        );
        let to = Some(C);
        let (group, limit) = (GroupId::DEFAULT, 1);
        let wanted = Move { from: B, to, group, limit, redrive: false, filter: None };
        check(&holds, &request(Request::Move(wanted)), true, "queues by name");
        holds.let_go(8);
        assert!(!holds.is_empty(), "another operation's");
        holds.let_go(7);
        check(&holds, &request(Request::Stat { queue: Some(A) }), false, "nothing is held");
    }

    #[test]
    fn an_operation_that_holds_everything_and_a_full_list_hold_every_frame() {
        let mut holds = Holds::default();
        holds.add(1, Held::Everything);
        check(&holds, &request(Request::Ping), true, "everything");
        holds.let_go(1);
        for operation in 0..HOLDS_MAX as u64 {
            check(&holds, &request(Request::Ping), false, "there is room");
            holds.add(operation, Held::Queue { queue: A, after: B });
        }
        check(&holds, &request(Request::Ping), true, "a full list");
        holds.let_go(3);
        check(&holds, &request(Request::Ping), false, "room again");
    }
}
