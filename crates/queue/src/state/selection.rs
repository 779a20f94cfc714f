//! The messages that a take has selected.

use ringway_protocol::limits::{FRAME_BYTES_MAX, TAKE_MESSAGES_MAX};
use ringway_protocol::reply::{DELIVERY_BYTES, RUN_BYTES};
use ringway_protocol::request::Take;

use crate::clock::Now;
use crate::containers::heap::heap;
use crate::limits::TAKE_BYTES_DEFAULT;
use crate::log::Log;
use crate::log::piece::{Budget, Piece, short_ms};
use crate::log::segments::Segments;

/// Returns the maximum number of messages and bytes for a take. The caller must have checked the
/// take's parameters.
#[inline]
pub(crate) fn limits(take: &Take, messages_max: u32) -> Budget {
    let messages_max = messages_max.min(TAKE_MESSAGES_MAX);
    let bytes_max = match take.bytes_max as usize {
        0 => TAKE_BYTES_DEFAULT,
        // Each message can be a run of its own.
        most => most.min(FRAME_BYTES_MAX - DELIVERY_BYTES - messages_max as usize * RUN_BYTES),
    };
    Budget { messages_max, bytes_max: bytes_max as u32 }
}

/// The messages selected for a take. One value is reused for many takes.
///
/// Depending on the queue's options, the most urgent priorities are selected first, or each
/// priority gets a share. Messages that have expired or whose key is busy are left out.
///
/// Queues with a single priority, and without keys and times to live, use a fast path.
#[derive(Debug, Default)]
pub(crate) struct Selection {
    pub pieces: Vec<Piece>,
    pub count: u32,
    bytes: u32,
    /// The time of this delivery, in the form that pieces store.
    first_ms: u32,
    /// Expired messages, and whether they keep their keys busy.
    pub expired: Vec<(Piece, bool)>,
    /// A reused buffer for the first messages, which are reserved for waiting consumers.
    pub first: Vec<Piece>,
    /// A reused buffer for the stretches of a piece, and whether each has expired.
    pub stretches: Vec<(Piece, bool)>,
    /// The number of examined messages.
    pub sifted: u32,
    /// Whether the selection has ended before messages that have to be loaded.
    pub is_cold: bool,
    /// Whether a message did not fit the limit on bytes.
    pub lacks_bytes: bool,
    /// Whether each message is for another take. A shorter one of a lower priority must not use
    /// the remaining bytes then, since its take has room for the urgent one.
    pub is_series: bool,
}

impl Selection {
    #[inline]
    pub(crate) fn begin(&mut self, now: Now) {
        self.first_ms = short_ms(now);
        self.pieces.clear();
        self.expired.clear();
        (self.count, self.bytes, self.sifted, self.is_cold) = (0, 0, 0, false);
        self.lacks_bytes = false;
    }

    /// Replaces the selection by messages that were found in another way.
    pub fn fill_with(&mut self, pieces: Vec<Piece>, now: Now) {
        self.begin(now);
        pieces.into_iter().for_each(|piece| self.add(piece));
    }

    /// Adds messages from one log of a queue without keys and times to live.
    pub(crate) fn fill(
        &mut self,
        log: &mut Log,
        group: usize,
        segments: &mut Segments,
        limits: Budget,
    ) {
        while self.wants_more(limits) {
            let left = self.left(limits);
            let loaded = log.next_in_memory(segments, group, left);
            if loaded == 0 {
                self.is_cold = true;
                break;
            }
            let piece = log.next_piece(segments, group, left.at_most(loaded), self.count == 0);
            let Some(piece) = piece else { return self.note_no_piece(log, group) };
            self.add(piece);
        }
    }

    /// Notes that a log has given no further piece.
    #[inline]
    pub(crate) fn note_no_piece(&mut self, log: &Log, group: usize) {
        self.lacks_bytes = self.count > 0 && log.ready(group) > 0;
    }

    #[inline]
    pub(crate) fn wants_more(&self, Budget { messages_max, .. }: Budget) -> bool {
        self.count < messages_max && !self.is_cold
    }

    /// Returns the unused part of the limits.
    #[inline]
    pub(crate) fn left(&self, Budget { messages_max, bytes_max }: Budget) -> Budget {
        Budget {
            messages_max: messages_max - self.count,
            bytes_max: bytes_max.saturating_sub(self.bytes),
        }
    }

    /// Adds a piece if all of it fits the limits, and returns whether it does.
    #[inline(always)]
    pub(crate) fn add_within(&mut self, piece: &Piece, limits: Budget) -> bool {
        let left = self.left(limits);
        let fits = piece.count <= left.messages_max && piece.bytes <= left.bytes_max;
        if fits {
            self.add(*piece);
        }
        fits
    }

    #[inline(always)]
    pub(crate) fn add(&mut self, mut piece: Piece) {
        if piece.deliveries == 0 {
            piece.first_ms = self.first_ms;
        }
        piece.deliveries = piece.deliveries.saturating_add(1);
        self.count += piece.count;
        self.bytes += piece.bytes;
        if !self.pieces.last_mut().is_some_and(|last| last.join(&piece)) {
            self.pieces.push(piece);
        }
    }
}

heap!(Selection: pieces, expired, first, stretches);
