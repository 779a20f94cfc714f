//! Shows messages without taking them, one page at a time. Each page returns a cursor, which says
//! where the next page begins.
//!
//! Ready messages are shown in the order of takes: the most urgent priority first. Blocked, delayed
//! and scheduled messages are shown in ascending order of their sequences. Their cursor is the
//! sequence of the next message. For ready messages its priority is inverted, so that the cursor
//! increases from page to page. Leased messages are shown lease by lease, and their cursor is a
//! position among the leases of the shard.
//!
//! A message with a key is ready if no message with this key is in flight or comes before it. To
//! determine this, a page examines the keys of earlier messages, up to a limit. Beyond the limit, a
//! message counts as blocked if the group needs another message with its key.
//!
//! Messages that arrive or leave between two pages may or may not be shown.

use ringway_protocol::reply::Standing;
use ringway_protocol::request::{Browse, MessageState};
use ringway_protocol::{Rejection, record};

use crate::clock::Now;
use crate::containers::bits::{has, set};
use crate::limits::{BROWSE_BYTES_DEFAULT, BROWSE_BYTES_MAX, BROWSE_LOOKED_AT_MAX};
use crate::log::Log;
use crate::log::cache::COLD;
use crate::log::logs::{SCHEDULED, priority_of, turned};
use crate::log::piece::{Piece, Position};
use crate::log::segment::NO_KEY;
use crate::log::segments::Segments;
use crate::state::delayed::OVERDUE_NS;
use crate::state::groups::Group;
use crate::state::keys::KeyStates;
use crate::state::queue::Queue;
use crate::store::Store;

/// Maximum number of leases that one call examines.
const LEASES_LOOKED_AT_MAX: usize = 16_384;

impl Store {
    /// Shows messages of a group that are in one state, up to a number of messages and bytes, but
    /// at least one message. Returns the cursor of the next page, or 0 after the last page. A page
    /// can be empty although more pages follow.
    pub fn browse(
        &self,
        browse: &Browse,
        now: Now,
        mut show: impl FnMut(&Standing, &[u8]),
    ) -> Result<u64, Rejection> {
        let queue = self.catalog.get(browse.queue)?;
        let bytes_left = match browse.bytes_max as usize {
            0 => BROWSE_BYTES_DEFAULT,
            bytes => bytes.min(BROWSE_BYTES_MAX),
        };
        let mut page = Page {
            segments: &self.segments,
            now,
            state: browse.state,
            messages_left: browse.limit,
            bytes_left,
            looks_left: BROWSE_LOOKED_AT_MAX,
            is_empty: true,
            is_cold: false,
            show: &mut show,
        };
        let cursor = browse.cursor;
        let group = || queue.groups.find(browse.group).map(|(group, _)| group);
        let shown = match browse.state {
            MessageState::Ready => queue.show_ready(group()?, cursor, &mut page),
            MessageState::Blocked => queue.show_blocked(group()?, cursor, &mut page),
            MessageState::Leased => self.show_leased(browse, group()?, &mut page),
            MessageState::Delayed => queue.show_delayed(group()?, cursor, &mut page),
            MessageState::Scheduled => queue.show_scheduled(cursor, &mut page),
        };
        if page.is_cold && page.is_empty { Err(COLD) } else { Ok(next_cursor(shown)) }
    }

    /// Shows leased messages of a group, from a position among the shard's leases on.
    fn show_leased(&self, browse: &Browse, group: usize, page: &mut Page<'_>) -> Result<(), u64> {
        let slot = browse.queue.slot() as u32;
        let (first, from) = ((browse.cursor >> 32) as u32, (browse.cursor as u32).max(1) - 1);
        let end = first.saturating_add(LEASES_LOOKED_AT_MAX as u32);
        for (at, lease) in self.leases.iter_from(first) {
            if at == end {
                return Err(leased_cursor(at, 0));
            }
            if lease.queue != slot || usize::from(lease.group) != group {
                continue;
            }
            let due_ms = Some(page.wall_ms(lease.ends_ns / 1_000_000));
            let mut index = 0;
            for piece in lease.pieces() {
                for sequence in (piece.sequence..).take(piece.count as usize) {
                    let skipped = at == first && index < from || lease.is_settled(index);
                    index += 1;
                    if skipped {
                        continue;
                    }
                    let offset = self.segments[piece.segment].offset_of(sequence);
                    let one = Piece { sequence, offset, bytes: u32::MAX, count: 1, ..*piece };
                    page.add(one, sequence, due_ms).map_err(|_| leased_cursor(at, index - 1))?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the cursor for the slot of a lease and the index of a message in it. It is never 0,
/// which marks the last page.
pub(crate) fn leased_cursor(lease: u32, message: u32) -> u64 {
    (u64::from(lease) << 32) | (u64::from(message) + 1)
}

/// A page that is being filled.
struct Page<'a> {
    segments: &'a Segments,
    now: Now,
    state: MessageState,
    messages_left: u32,
    bytes_left: usize,
    /// The number of messages whose keys this page may still examine.
    looks_left: u32,
    is_empty: bool,
    /// Whether the page has ended before a message that has to be loaded.
    is_cold: bool,
    /// Called for each message of the page.
    show: &'a mut dyn FnMut(&Standing, &[u8]),
}

impl Page<'_> {
    /// Shows the messages of a piece from a sequence on. Returns `Err` with the sequence to
    /// continue from if the page is full.
    fn add(&mut self, mut rest: Piece, from: u64, due_ms: Option<u64>) -> Result<(), u64> {
        let segment = &self.segments[rest.segment];
        if from > rest.sequence {
            let before = (from - rest.sequence) as u32;
            rest.split_front(before, segment.span(rest.offset, before));
        }
        while rest.count > 0 {
            let one = rest.split_front(1, segment.span(rest.offset, 1));
            let bytes = one.bytes as usize;
            if self.messages_left == 0 || bytes > self.bytes_left && !self.is_empty {
                return Err(one.sequence);
            }
            self.is_cold = !self.segments.is_ready(&one);
            if self.is_cold {
                return Err(one.sequence);
            }
            self.messages_left -= 1;
            self.bytes_left = self.bytes_left.saturating_sub(bytes);
            self.is_empty = false;
            let put_ms = self.wall_ms(segment.put_at_ms(one.sequence));
            let record = segment.record(one.offset);
            let standing = Standing {
                sequence: one.sequence,
                put_ms,
                due_ms: due_ms.unwrap_or_else(|| self.due_ms(put_ms, record)),
                deliveries: one.deliveries,
                state: self.state,
            };
            (self.show)(&standing, record);
        }
        Ok(())
    }

    /// Converts milliseconds of the monotonic clock to the wall clock, as it is set now.
    fn wall_ms(&self, ms: u64) -> u64 {
        (self.now.wall_ms + ms).saturating_sub(self.now.ms())
    }

    /// Returns when a scheduled message is due, in milliseconds since 1970, or 0 for other
    /// messages.
    fn due_ms(&self, put_ms: u64, record: &[u8]) -> u64 {
        if self.state != MessageState::Scheduled {
            return 0;
        }
        let (record, _) = record::first(record).expect("a stored record is whole");
        let traits = record.traits();
        if traits.at_ms > 0 { traits.at_ms } else { put_ms + traits.delay_ms }
    }
}

/// Returns the cursor of the next page, or 0 after the last page.
fn next_cursor(outcome: Result<(), u64>) -> u64 {
    outcome.err().unwrap_or(0)
}

/// Shows unordered pieces of one message each in ascending order, from a sequence on.
fn show_sorted<'a>(
    pieces: impl Iterator<Item = &'a Piece>,
    from: u64,
    page: &mut Page<'_>,
) -> Result<(), u64> {
    let mut pieces: Vec<_> = pieces.filter(|piece| piece.end() > from).collect();
    let shown = page.messages_left as usize + 1;
    if pieces.len() > shown {
        pieces.select_nth_unstable_by_key(shown - 1, |piece| piece.sequence);
        pieces.truncate(shown);
    }
    pieces.sort_unstable_by_key(|piece| piece.sequence);
    pieces.into_iter().try_for_each(|piece| page.add(*piece, from, None))
}

impl Log {
    /// Shows messages that are new to a group, from a sequence on.
    fn show_ahead(&self, group: usize, from: u64, page: &mut Page<'_>) -> Result<(), u64> {
        let segments = page.segments;
        for (slot, index, count) in self.ahead(segments, group, from) {
            let sequence = segments[slot].first_sequence + u64::from(index);
            let offset = segments[slot].offset_of(sequence);
            page.add(Piece::unseen(sequence, slot, offset, count), sequence, None)?;
        }
        Ok(())
    }

    /// Shows the messages of the scheduled log that are not gone, from a sequence on. Groups have
    /// no cursor on this log.
    fn show(&self, from: u64, page: &mut Page<'_>) -> Result<(), u64> {
        let segments = page.segments;
        for slot in self.slots(segments) {
            let segment = &segments[slot];
            if segment.end() <= from {
                continue;
            }
            let mut index = segment.index(from.max(segment.first_sequence));
            loop {
                index += segment.done.alike(index, segment.messages, true);
                let count = segment.done.alike(index, segment.messages, false);
                if count == 0 {
                    break;
                }
                let sequence = segment.first_sequence + u64::from(index);
                let offset = segment.offset_of(sequence);
                page.add(Piece::unseen(sequence, slot, offset, count), sequence, None)?;
                index += count;
            }
        }
        Ok(())
    }
}

/// The keys of a group's new messages, which are examined in the order of takes.
struct UnseenKeys<'a> {
    group: usize,
    states: &'a KeyStates,
    /// A set bit for each key that an examined message had.
    seen: Vec<u64>,
    /// The number of messages before the page that may still be examined.
    looks: u32,
}

impl<'a> UnseenKeys<'a> {
    pub fn new(index: usize, group: &'a Group) -> Self {
        let (states, seen) = (&*group.keys, Vec::new());
        Self { group: index, states, seen, looks: BROWSE_LOOKED_AT_MAX }
    }

    /// Returns true if the next message waits behind another one of its key. Messages must be
    /// examined in the order of takes.
    fn is_blocked(&mut self, key: u32) -> bool {
        if key == NO_KEY || self.states.are_ignored {
            return false;
        }
        if self.states.is_busy(key) {
            return true;
        }
        if self.looks == 0 {
            return self.states.needed(key) > 1;
        }
        let was_seen = has(&self.seen, key);
        if !was_seen {
            set(&mut self.seen, key, 1);
        }
        was_seen
    }

    /// Examines the messages of a log before a sequence without showing them.
    pub fn pass(&mut self, log: &Log, page: &Page<'_>, until: u64) {
        for (slot, first, count) in log.ahead(page.segments, self.group, 0) {
            let segment = &page.segments[slot];
            for index in first..first + count {
                if self.looks == 0 || segment.first_sequence + u64::from(index) >= until {
                    return;
                }
                self.looks -= 1;
                self.is_blocked(segment.key_at(index));
            }
        }
    }

    /// Shows the messages of a log from a sequence on: only those that are blocked, or only those
    /// that are not. Returns `Err` with the sequence to continue from if the page is full or has
    /// examined enough messages.
    pub fn show(
        &mut self,
        log: &Log,
        from: u64,
        page: &mut Page<'_>,
        blocked: bool,
    ) -> Result<(), u64> {
        let segments = page.segments;
        for (slot, first, count) in log.ahead(segments, self.group, from) {
            let (segment, mut known) = (&segments[slot], None);
            for index in first..first + count {
                let sequence = segment.first_sequence + u64::from(index);
                if page.looks_left == 0 {
                    return Err(sequence);
                }
                page.looks_left -= 1;
                if self.is_blocked(segment.key_at(index)) == blocked {
                    // Begin at the last message that was shown: finding a record means walking over
                    // earlier ones.
                    let offset = match known {
                        Some(before) => segment.seek(before, sequence),
                        None => segment.offset_of(sequence),
                    };
                    known = Some(Position { sequence, offset });
                    page.add(Piece::unseen(sequence, slot, offset, 1), sequence, None)?;
                }
            }
        }
        Ok(())
    }
}

impl Queue {
    /// Shows scheduled messages in the order in which they were put.
    fn show_scheduled(&self, from: u64, page: &mut Page<'_>) -> Result<(), u64> {
        let Some(log) = self.logs.get(SCHEDULED) else { return Ok(()) };
        log.show(from, page)
    }

    /// Shows messages that were returned to a group with a delay, and when they are ready again.
    fn show_delayed(&self, group: usize, from: u64, page: &mut Page<'_>) -> Result<(), u64> {
        let Some(delayed) = self.groups.at(group).delayed.as_deref() else { return Ok(()) };
        delayed.from(from).try_for_each(|(piece, due_ns)| {
            let due_ms = (due_ns < OVERDUE_NS).then(|| page.wall_ms(due_ns / 1_000_000));
            page.add(piece, from, due_ms)
        })
    }

    /// Shows the messages that a group could take, starting with the most urgent priority.
    fn show_ready(&self, group: usize, cursor: u64, page: &mut Page<'_>) -> Result<(), u64> {
        let start = turned(cursor);
        let first = priority_of(start);
        if first >= SCHEDULED {
            return Ok(()); // no page returns such a cursor
        }
        let mut keys = self.unseen_keys(group);
        for priority in (0..SCHEDULED).rev() {
            let Some(log) = self.logs.get(priority) else { continue };
            let from = if priority == first { start } else { 0 };
            if priority >= first
                && let Some(keys) = &mut keys
            {
                keys.pass(log, page, if priority == first { from } else { u64::MAX });
            }
            if priority > first {
                continue;
            }
            for piece in log.cursors.at(group).returned_from(page.segments, from) {
                page.add(piece, from, None).map_err(turned)?;
            }
            match &mut keys {
                Some(keys) => keys.show(log, from, page, false).map_err(turned)?,
                None => log.show_ahead(group, from, page).map_err(turned)?,
            }
        }
        Ok(())
    }

    /// Shows messages that wait behind another message of their key, in the order of their
    /// sequences.
    fn show_blocked(&self, group: usize, from: u64, page: &mut Page<'_>) -> Result<(), u64> {
        for priority in priority_of(from)..SCHEDULED {
            let Some(log) = self.logs.get(priority) else { continue };
            let aside = self.groups.at(group).keys.pieces();
            show_sorted(aside.filter(|piece| priority_of(piece.sequence) == priority), from, page)?;
            // Takes deliver the more urgent priorities first, so examine their keys first.
            let Some(mut keys) = self.unseen_keys(group) else { continue };
            let urgent =
                (priority + 1..SCHEDULED).rev().filter_map(|priority| self.logs.get(priority));
            urgent.for_each(|log| keys.pass(log, page, u64::MAX));
            keys.pass(log, page, from);
            keys.show(log, from, page, true)?;
        }
        Ok(())
    }

    /// Returns the keys of the messages that are new to a group, if the queue has keys.
    fn unseen_keys(&self, group: usize) -> Option<UnseenKeys<'_>> {
        self.keys.is_some().then(|| UnseenKeys::new(group, self.groups.at(group)))
    }
}
