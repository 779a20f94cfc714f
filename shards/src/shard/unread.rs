//! Bounds the sum of the replies that wait for their readers.
//!
//! Each connection has a limit of its own, but there can be thousands of them. So a shard has a
//! *share* of the memory budget for replies. It matters only when memory runs short:
//!
//! | used memory | while the share is used up |
//! |---|---|
//! | from half on | a native connection gets one long reply at a time |
//! | from 80 % on | connections that have stopped reading are closed, the largest first |
//! | from 90 % on | requests that can have long replies wait, and so do the answers to waits |

use std::cmp::Reverse;

use super::Shard;
use crate::limits::{
    LONG_REPLY_BYTES, OUTBOUND_BYTES_MAX, OUTBOUND_BYTES_MIN, SCARCE_PERCENT, SHED_GROWTH_PERCENT,
    SHED_PUTS_PERCENT, SMALL_REQUEST_BYTES, UNREAD_BYTES_MIN, UNREAD_DIVISOR, UNREAD_NS,
};
use crate::path::connection::{Connection, Phase, Sending, Stall};
use crate::world::World;

/// Nanoseconds between two looks at the readers, while the share is used up.
const LOOK_NS: u64 = 20_000_000;

/// Bytes of a response for each byte of its reply, at most: JSON can escape one byte with six.
const RESPONSE_PER_BYTE: usize = 7;

/// The unread replies of a shard.
#[derive(Debug, Default)]
pub(super) struct Unread {
    /// The sum over all connections, now and at the last reading of the memory.
    bytes: usize,
    read_bytes: usize,
    /// The bytes that replies which are on their way will need.
    coming_bytes: usize,
    /// The share of the shard, and the memory of the process at that reading.
    share_bytes: usize,
    used_bytes: u64,
    /// Whether answers wait, because this shard or another one has no room for replies.
    pub holds_answers: bool,
    /// Whether that has ended since the last turn has served the answers and stalled requests.
    pub has_new_room: bool,
    look_ns: u64,
}

impl Unread {
    /// Returns when the shard has to look again. A reader that has stopped causes no event.
    pub fn next_deadline(&self) -> Option<u64> {
        (self.exceeds_share() || self.holds_answers).then_some(self.look_ns)
    }

    #[inline]
    fn exceeds_share(&self) -> bool {
        self.bytes + self.coming_bytes > self.share_bytes
    }
}

impl<S> Connection<S> {
    /// Returns the bytes that wait for the peer to read. Requests count too, if they wait for that.
    #[inline]
    fn unread_bytes(&self) -> usize {
        let responses = self.session.as_ref().map_or(0, |session| session.unsent_bytes());
        let requests = if self.is_behind() { self.inbox.len() } else { 0 };
        self.owed + self.outbox.len() + responses + requests
    }

    /// Returns the bytes that replies will add which are not written yet.
    #[inline]
    fn coming_bytes(&self) -> usize {
        let replies = self.expected + usize::from(self.unread.long_replies) * LONG_REPLY_BYTES;
        let Some(session) = &self.session else { return replies };
        let held: usize = self.held.iter().map(|(_, replies)| replies.len()).sum();
        RESPONSE_PER_BYTE * (replies + held + self.outbox.len() + session.replied_bytes())
    }
}

impl<W: World> Shard<W> {
    /// Counts the replies of a connection again, and gives it the limit that holds now.
    #[inline]
    pub(super) fn count_unread(&mut self, slot: u32) {
        let Some(connection) = self.connections.at(slot) else { return };
        let is_open = connection.phase != Phase::Closing;
        connection.review_long_replies();
        let (bytes, coming) =
            if is_open { (connection.unread_bytes(), connection.coming_bytes()) } else { (0, 0) };
        self.unread.coming_bytes += coming;
        self.unread.coming_bytes -= std::mem::replace(&mut connection.unread.coming_bytes, coming);
        let before = std::mem::replace(&mut connection.unread.bytes, bytes);
        if before <= SMALL_REQUEST_BYTES || bytes < before {
            connection.unread.since_ns = self.performer.now.ns;
        }
        connection.limit_replies(self.performer.outbound_bytes_max);
        self.unread.bytes = self.unread.bytes + bytes - before;
        if self.unread.exceeds_share() || self.performer.lacks_reply_room {
            self.limit_replies();
        }
    }

    /// Follows a new reading of the memory.
    #[cold]
    pub(super) fn watch_unread(&mut self) {
        let (budget, now_ns) = (&self.config.budget, self.performer.now.ns);
        let share = budget.bytes() / UNREAD_DIVISOR / self.handoffs.local().len() as u64;
        self.unread.share_bytes = (share as usize).max(UNREAD_BYTES_MIN);
        (self.unread.read_bytes, self.unread.used_bytes) = (self.unread.bytes, budget.used());
        let percent = self.limit_replies();
        if now_ns >= self.unread.look_ns {
            self.unread.look_ns = now_ns + LOOK_NS;
            if self.unread.exceeds_share() && percent >= SHED_GROWTH_PERCENT {
                self.close_slow_readers();
            }
        }
    }

    /// Applies the steps, and returns the used percent of the budget. Since the last reading, each
    /// other shard may have added as many replies as this one.
    #[cold]
    fn limit_replies(&mut self) -> u64 {
        let Unread { bytes, read_bytes, coming_bytes, share_bytes, used_bytes, .. } = self.unread;
        let added = bytes.saturating_sub(read_bytes) + coming_bytes;
        let added = (added * self.handoffs.local().len()) as u64;
        let (budget, performer) = (&self.config.budget, &mut self.performer);
        let percent = (used_bytes + added).saturating_mul(100) / budget.bytes();
        let room = share_bytes.saturating_sub(bytes);
        performer.outbound_bytes_max = match percent {
            ..SCARCE_PERCENT => OUTBOUND_BYTES_MAX,
            _ => room.clamp(OUTBOUND_BYTES_MIN, OUTBOUND_BYTES_MAX),
        };
        let lacks_room = self.unread.exceeds_share() && percent >= SHED_PUTS_PERCENT;
        if performer.lacks_reply_room && !lacks_room {
            self.unread.has_new_room = true;
            // Consumers go first, since they free memory.
            let mut stall_of = |slot: &u32| self.connections.at(*slot).and_then(|it| it.stall);
            let stalled = self.stalled.make_contiguous();
            stalled.sort_by_key(|slot| stall_of(slot) != Some(Stall::Replies { consumes: true }));
        }
        self.unread.holds_answers =
            budget.note_reply_room(&mut performer.lacks_reply_room, lacks_room);
        percent
    }

    /// Closes connections whose replies have not become fewer for some time, until the rest fits
    /// the share. A goodbye frame would not reach them.
    fn close_slow_readers(&mut self) {
        let (now_ns, mut slow) = (self.performer.now.ns, Vec::new());
        for slot in Vec::from_iter(self.connections.slots()) {
            self.count_unread(slot);
            let Some(connection) = self.connections.at(slot) else { continue };
            let waits_for_disk =
                !connection.held.is_empty() && connection.sending != Sending::UnderWay;
            if connection.unread.bytes > SMALL_REQUEST_BYTES
                && now_ns >= connection.unread.since_ns + UNREAD_NS
                && !waits_for_disk
            {
                slow.push((Reverse(connection.unread.bytes), slot));
            }
        }
        slow.sort_unstable();
        let mut closed = 0;
        for (_, slot) in slow {
            if self.unread.bytes <= self.unread.share_bytes / 2 {
                break;
            }
            self.close(slot);
            closed += 1;
        }
        if closed > 0 {
            self.stats().shed.add(closed);
            log::warn!(
                "memory is short: closed {closed} connections that do not read their replies"
            );
        }
    }
}
