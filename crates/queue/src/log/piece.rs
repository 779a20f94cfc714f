//! Pieces: adjacent messages in one segment. Leases, returned messages and deliveries consist of
//! them.

use ringway_protocol::record::record_bytes;

use crate::clock::Now;
use crate::containers::slab::NIL;

/// Adjacent messages in one segment that have been delivered equally often. `offset` is where their
/// records were put: see `Segment::locate`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Piece {
    pub sequence: u64,
    pub segment: u32,
    pub offset: u32,
    pub bytes: u32,
    pub count: u32,
    /// How often the messages have been delivered.
    pub deliveries: u32,
    /// When the messages were first delivered: see [`short_ms`]. Undefined before the first
    /// delivery.
    pub first_ms: u32,
    /// How often the messages returned because their consumer disappeared or was too slow, up to
    /// [`LOSSES_MAX`]. A byte would leave padding whose copies stall the CPU.
    pub losses: u32,
}

/// The number of losses that makes a message a suspect. It may crash its consumer, and is delivered
/// alone.
pub(crate) const SUSPECT: u32 = 2;
/// Beyond [`SUSPECT`], only the losses count that have used no attempt, because several suspects
/// ran together. With this number a message is always delivered alone, and each loss uses one.
pub(crate) const LOSSES_MAX: u32 = SUSPECT + 2;

/// Returns the time in the form in which a piece stores it: the low 32 bits of the monotonic
/// clock's milliseconds.
#[inline]
pub(crate) fn short_ms(now: Now) -> u32 {
    now.ms() as u32
}

/// A sequence that no message has, because there is no such log.
const SETTLED: u64 = 15 << 60;

impl Piece {
    /// Returns true if each of the messages is to be delivered alone.
    #[inline]
    pub fn is_suspect(&self) -> bool {
        self.losses >= SUSPECT
    }

    /// Returns true if a delivery of the messages has counted.
    #[inline]
    pub fn has_history(&self) -> bool {
        self.deliveries | self.losses != 0
    }

    /// Creates a piece for messages that were never delivered. Its size in bytes is not set.
    #[inline]
    pub const fn unseen(sequence: u64, segment: u32, offset: u32, count: u32) -> Self {
        let (bytes, deliveries, first_ms, losses) = (u32::MAX, 0, 0, 0);
        Self { sequence, segment, offset, bytes, count, deliveries, first_ms, losses }
    }

    /// Creates a placeholder for settled messages of a lease. It has no location in a segment.
    pub const fn settled(count: u32) -> Self {
        Self::unseen(SETTLED, NIL, 0, count)
    }

    /// Returns true for the result of [`Piece::settled`].
    pub fn is_settled(&self) -> bool {
        self.sequence == SETTLED
    }

    /// Returns the sequence after the last message.
    pub fn end(&self) -> u64 {
        self.sequence + u64::from(self.count)
    }

    /// Cuts off and returns the first messages. `bytes` is the size of their records.
    #[inline]
    pub fn split_front(&mut self, count: u32, bytes: u32) -> Piece {
        let front = Piece { count, bytes, ..*self };
        self.sequence += u64::from(count);
        self.offset += bytes;
        self.bytes -= bytes;
        self.count -= count;
        front
    }

    /// Appends a piece if it follows this one in the same segment and has as many deliveries and
    /// losses. The result has the earlier time of first delivery. Returns true if the pieces were
    /// joined.
    #[inline]
    pub fn join(&mut self, next: &Piece) -> bool {
        let continues = self.segment == next.segment
            && self.sequence + u64::from(self.count) == next.sequence
            && self.deliveries == next.deliveries
            && self.losses == next.losses;
        if continues {
            self.count += next.count;
            self.bytes += next.bytes;
            if (self.first_ms.wrapping_sub(next.first_ms) as i32) > 0 {
                self.first_ms = next.first_ms;
            }
        }
        continues
    }

    /// Returns true if a checkpoint can name the next messages together with these. Only the border
    /// of a segment or a slice is between them.
    pub fn is_cut_from(&self, next: &Piece) -> bool {
        let history = |it: &Piece| (it.deliveries, it.first_ms, it.losses);
        !self.is_settled() && self.end() == next.sequence && history(self) == history(next)
    }

    /// Joins the neighbours that a checkpoint can name together.
    pub fn join_cuts(pieces: &mut Vec<Piece>) {
        pieces.dedup_by(|next, front| {
            let is_cut = front.is_cut_from(next);
            front.count += if is_cut { next.count } else { 0 };
            is_cut
        });
    }

    /// Returns the sequences and the segment of the messages.
    pub fn run(&self) -> FreeRun {
        FreeRun { sequence: self.sequence, slot: self.segment, count: self.count }
    }

    /// Returns the position of its first message.
    #[inline]
    pub fn position(&self) -> Position {
        Position { sequence: self.sequence, offset: self.offset }
    }
}

/// Adjacent messages of one segment that no group has under a lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FreeRun {
    pub sequence: u64,
    pub slot: u32,
    pub count: u32,
}

impl FreeRun {
    /// Returns the sequence after the last message.
    pub fn end(&self) -> u64 {
        self.sequence + u64::from(self.count)
    }
}

/// Returns how many of the first records are within both limits, and their bytes.
#[inline]
pub(crate) fn walk(records: &[u8], messages_max: u32, bytes_max: usize) -> (u32, u32) {
    let (mut count, mut at) = (0, 0);
    while count < messages_max && at < records.len() {
        let next = at + record_bytes(&records[at..]);
        if next > bytes_max {
            break;
        }
        (count, at) = (count + 1, next);
    }
    (count, at as u32)
}

/// How much a take may still select.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    pub messages_max: u32,
    pub bytes_max: u32,
}

impl Budget {
    /// One message of any size.
    pub const ONE: Self = Self { messages_max: 1, bytes_max: u32::MAX };

    /// Returns the budget with at most so many messages.
    #[inline]
    pub fn at_most(self, messages: u32) -> Self {
        Self { messages_max: self.messages_max.min(messages), ..self }
    }
}

/// A message, and where its record begins in its segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Position {
    pub sequence: u64,
    pub offset: u32,
}

/// Messages without their records, all of one length and with one stub.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Alike<'a> {
    pub count: u32,
    /// The bytes of each record.
    pub length: u32,
    pub stub: &'a [u8],
}
