//! How far each reader of cold segments reads ahead: see [`super::reading`].

use std::collections::BTreeMap;

use crate::limits::READ_AHEAD_BYTES_MAX;
use crate::trials::Size;

/// A miss at most so many messages after the end of a plan continues it.
const NEAR_MESSAGES: u64 = 16;
/// A horizon grows by this fraction of the used bytes, which bounds the bytes that are read for a
/// consumer that stops.
const GROWTH_DIVISOR: u32 = 4;
/// A reader plans again when it has begun to use this fraction of its last plan.
const PLAN_DIVISOR: u32 = 3;
/// New readers after which a period ends, however little was loaded.
const NEW_READERS_MAX: usize = 1 << 16;

/// The order in which a reader needs messages. The numbers are groups.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Way {
    /// The messages after the cursor.
    New(usize),
    /// The messages that have returned, oldest first.
    Returned(usize),
    /// The next message of each tenant in turn.
    InTurn(usize),
    /// Single messages, which may follow each other: for a browse, a move or dead letters.
    Scan,
}

/// Names a reader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ReaderId {
    pub partition: u8,
    pub queue: u32,
    pub log: usize,
    pub way: Way,
}

#[derive(Debug, Default)]
struct Reader {
    /// Bytes of records.
    horizon: u32,
    /// The bytes of its last plan, the sequence after it, and the bytes that it has used since.
    planned: u32,
    end: u64,
    used: u32,
    /// Whether it has read in this period.
    is_active: bool,
}

/// The readers of a shard that have read in this period or the one before. A period ends when as
/// many bytes were loaded as the readers may have ahead of them.
#[derive(Debug, Default)]
pub(crate) struct Readers {
    all: BTreeMap<ReaderId, Reader>,
    /// The sum of all horizons at most.
    pub bytes_max: u64,
    /// The bytes that were loaded in this period, and the readers at its start.
    loaded_bytes: u64,
    earlier: usize,
}

impl Readers {
    /// Notes that a reader begins to use a window. Returns its horizon if it should plan again.
    pub fn note_use(&mut self, id: ReaderId, bytes: u32) -> Option<u32> {
        let (reader, share) = self.get(id);
        reader.horizon = (reader.horizon + bytes / GROWTH_DIVISOR).min(share);
        reader.used += bytes;
        (reader.used >= reader.planned / PLAN_DIVISOR).then_some(reader.horizon)
    }

    /// Notes that a reader needs a message which is not even wanted. Returns its horizon.
    pub fn note_miss(&mut self, id: ReaderId, sequence: u64) -> u32 {
        let (reader, share) = self.get(id);
        let was_too_short = sequence.wrapping_sub(reader.end) < NEAR_MESSAGES;
        let horizon = if was_too_short { 2 * reader.planned } else { reader.horizon / 2 };
        reader.horizon = horizon.min(share);
        reader.horizon
    }

    /// Notes the bytes of a reader's new plan, and the sequence after it.
    pub fn note_plan(&mut self, id: ReaderId, bytes: u32, end: u64) {
        let (reader, _) = self.get(id);
        (reader.planned, reader.end, reader.used) = (bytes, end, 0);
    }

    /// Notes that a window was loaded.
    pub fn note_loaded(&mut self, bytes: u64) {
        self.loaded_bytes += bytes;
        if self.loaded_bytes > self.bytes_max || self.all.len() > self.earlier + NEW_READERS_MAX {
            self.all.retain(|_, reader| std::mem::take(&mut reader.is_active));
            (self.loaded_bytes, self.earlier) = (0, self.all.len());
        }
    }

    /// Forgets all readers.
    pub fn clear(&mut self) {
        *self = Self { bytes_max: self.bytes_max, ..Self::default() };
    }

    /// Returns a reader, and the longest horizon that it may have.
    fn get(&mut self, id: ReaderId) -> (&mut Reader, u32) {
        let share = self.bytes_max / self.all.len().max(1) as u64;
        let reader = self.all.entry(id).or_default();
        reader.is_active = true;
        (reader, share.min(Size::ReadAhead.or(READ_AHEAD_BYTES_MAX) as u64) as u32)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(queue: u32) -> ReaderId {
        ReaderId { partition: 0, queue, log: 0, way: Way::Scan }
    }

    #[test]
    fn a_horizon_follows_the_use_of_what_was_loaded() {
        let mut readers = Readers { bytes_max: 1 << 20, ..Readers::default() };
        assert_eq!(readers.note_miss(id(0), 500), 0, "the first message may be the only one");
        readers.note_plan(id(0), 1_000, 501);
        assert_eq!(readers.note_miss(id(0), 501), 2_000);
        readers.note_plan(id(0), 9_000, 510);
        assert_eq!(readers.note_use(id(0), 2_000), None);
        assert_eq!(readers.note_use(id(0), 2_000), Some(3_000));
        assert_eq!(readers.note_miss(id(0), 505), 1_500, "it was evicted");
    }

    #[test]
    fn readers_share_the_cache_while_they_read() {
        let mut readers = Readers { bytes_max: 1 << 20, ..Readers::default() };
        (0..4).for_each(|queue| _ = readers.note_miss(id(queue), 500));
        for share in [1 << 18, 1 << 18, 1 << 20] {
            assert_eq!(readers.note_use(id(0), 8 << 20), Some(share));
            readers.note_loaded(2 << 20);
        }
    }
}
