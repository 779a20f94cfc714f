//! The messages of a segment that are done but kept. They are eventually erased, or brought back
//! for a group that is created later.

use ringway_protocol::Record;

use super::{Amount, NO_KEY, Segment};
use crate::log::piece::Position;

/// What happens to a kept message that a new group would get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Revival {
    /// The message comes back. The value is the slot of its key.
    Back(u32),
    /// The message has expired, so it is erased.
    Erased,
}

impl Segment {
    /// Keeps messages that are done from now on.
    pub fn begin_keeping(&mut self) {
        self.done.begin_keeping();
    }

    /// Stops keeping messages, and erases the kept ones. Returns their number and bytes.
    pub fn stop_keeping(&mut self) -> Amount {
        self.done.stop_keeping();
        self.take_kept()
    }

    /// Erases all kept messages. Returns their number and bytes.
    pub fn erase_kept(&mut self) -> Amount {
        if self.kept > 0 {
            self.done.begin_keeping();
        }
        self.take_kept()
    }

    fn take_kept(&mut self) -> Amount {
        let (messages, bytes) = (self.kept.into(), self.kept_bytes.into());
        (self.kept, self.kept_bytes) = (0, 0);
        Amount { messages, bytes }
    }

    /// Erases the kept messages in the given range. Returns their number and bytes.
    pub fn erase(&mut self, sequence: u64, count: u32) -> Amount {
        let first = self.index(sequence);
        let mut erased = Amount::default();
        self.visit_kept(first, first + count, |segment, index, offset| {
            let bytes = segment.span(offset, 1);
            segment.done.erase(index);
            segment.kept -= 1;
            segment.kept_bytes -= bytes;
            erased.messages += 1;
            erased.bytes += u64::from(bytes);
        });
        erased
    }

    /// Brings back kept messages, starting at the index `from`. For each message, `look` gets its
    /// time of arrival and its record, and decides what happens to it. Returns the amounts that
    /// came back and that were erased.
    pub fn revive(
        &mut self,
        from: u32,
        mut look: impl FnMut(u64, Record<'_>) -> Revival,
    ) -> (Amount, Amount) {
        let (mut back, mut erased) = (Amount::default(), Amount::default());
        self.visit_kept(from, self.messages, |segment, index, offset| {
            let bytes = segment.span(offset, 1);
            let revival = look(segment.stamps.at_ms(index), segment.traits_of(index, offset));
            segment.kept -= 1;
            segment.kept_bytes -= bytes;
            let amount = match revival {
                Revival::Back(key) => {
                    segment.done.revive(index);
                    segment.live += 1;
                    segment.live_bytes += bytes;
                    segment.revived += 1;
                    segment.set_key(index, key);
                    &mut back
                }
                Revival::Erased => {
                    segment.done.erase(index);
                    &mut erased
                }
            };
            amount.messages += 1;
            amount.bytes += u64::from(bytes);
        });
        self.revived_counted = self.revived;
        (back, erased)
    }

    /// Returns how many messages that a replay brought back have gone since the last call.
    pub fn count_ended_revivals(&mut self) -> u64 {
        let before = std::mem::replace(&mut self.revived_counted, self.revived);
        u64::from(before - self.revived)
    }

    /// Calls `visit` with the index and offset of each kept message in this range.
    fn visit_kept(&mut self, first: u32, end: u32, mut visit: impl FnMut(&mut Self, u32, u32)) {
        let mut known = None;
        for index in first..end {
            if !self.done.is_kept(index) {
                continue;
            }
            let sequence = self.first_sequence + u64::from(index);
            let offset = match known {
                Some(known) => self.seek(known, sequence),
                None => self.offset_of(sequence),
            };
            known = Some(Position { sequence, offset });
            visit(self, index, offset);
        }
    }

    /// Stores the slot of one message's key.
    pub fn set_key(&mut self, index: u32, key: u32) {
        let index = index as usize;
        if self.keys.len() <= index && key != NO_KEY {
            self.keys.resize(index + 1, NO_KEY);
        }
        if let Some(slot) = self.keys.get_mut(index) {
            *slot = key;
        }
    }
}
