//! Finds where a message of a segment begins, without reading the records before it.

use crate::containers::heap::heap;
use crate::log::piece::Budget;

/// Minimum number of messages between two marks, unless a batch provides its own marks.
const MARK_MESSAGES: u32 = 32;
/// Up to this number of messages, reading their lengths is faster than searching for a mark.
const READ_MESSAGES_MAX: u32 = 8;

#[derive(Clone, Copy, Debug)]
struct Mark {
    messages: u32,
    bytes: u32,
}

/// The marks of one segment, in ascending order.
///
/// A mark stores the offset at which a message ends, so that a search does not have to read the
/// length of every record. Only some messages have a mark.
#[derive(Debug, Default)]
pub struct Marks {
    marks: Vec<Mark>,
    /// The number of messages before the last mark, or 0.
    marked: u32,
}

impl Marks {
    /// Removes all marks and keeps their memory.
    #[inline]
    pub fn clear(&mut self) {
        self.marks.clear();
        self.marked = 0;
    }

    /// Adds a mark after this many messages and bytes, unless the last one is too close.
    #[inline]
    pub fn note(&mut self, messages: u32, bytes: u32) {
        if messages - self.marked >= MARK_MESSAGES {
            self.add(messages, bytes);
        }
    }

    /// Adds a mark after this many messages and bytes.
    #[inline]
    pub fn add(&mut self, messages: u32, bytes: u32) {
        debug_assert!(messages > self.marked);
        self.marked = messages;
        self.marks.push(Mark { messages, bytes });
    }

    /// Returns the last mark at or before a message: the number of messages before the mark, and
    /// their bytes.
    #[inline]
    pub fn before(&self, index: u32) -> (u32, u32) {
        let after = self.marks.partition_point(|mark| mark.messages <= index);
        self.marks[..after].last().map_or((0, 0), |mark| (mark.messages, mark.bytes))
    }

    /// Returns how many messages lie between the given one and the last mark within both limits,
    /// and their bytes.
    #[inline]
    pub fn reach(
        &self,
        index: u32,
        offset: u32,
        Budget { messages_max, bytes_max }: Budget,
    ) -> (u32, u32) {
        if messages_max <= READ_MESSAGES_MAX {
            return (0, 0);
        }
        let after = self.marks.partition_point(|mark| {
            mark.messages.saturating_sub(index) <= messages_max
                && mark.bytes.saturating_sub(offset) <= bytes_max
        });
        let last = self.marks[..after].last().filter(|mark| mark.messages > index);
        last.map_or((0, 0), |mark| (mark.messages - index, mark.bytes - offset))
    }
}

heap!(Marks: marks);
