//! The logs of a queue: one for each priority in use, and one for scheduled messages.
//!
//! The highest four bits of a message's sequence are the number of its log. A queue without
//! priorities and delays has only the first log.

use ringway_memory::prefetch_all;

use super::Log;
use super::cursor::{Cursor, Cursors};
use super::segments::Segments;
use crate::containers::heap::heap;

/// The position of the log's number in a sequence.
const PRIORITY_SHIFT: u32 = 60;
/// The position of the part's number in the sequences of a spread queue.
const PART_SHIFT: u32 = 52;
/// The number of the log for messages that are not due yet.
pub(crate) const SCHEDULED: usize = 8;
/// The maximum number of logs of a queue.
pub(crate) const LOGS: usize = SCHEDULED + 1;

/// Returns the number of the log that contains this sequence.
#[inline]
pub(crate) fn priority_of(sequence: u64) -> usize {
    (sequence >> PRIORITY_SHIFT) as usize
}

/// Returns a sequence without the numbers of its log and its part.
#[inline]
pub(crate) fn count_of(sequence: u64) -> u64 {
    sequence & ((1 << PART_SHIFT) - 1)
}

/// Returns true if a log that continues at `next` may still give a message this sequence.
pub(crate) fn is_ahead(sequence: u64, next: u64) -> bool {
    sequence >= next && sequence >> PART_SHIFT == next >> PART_SHIFT
}

/// Reverses the order of priorities in a sequence, so that the most urgent messages have the lowest
/// sequences. Applied twice, it returns the original sequence.
pub(crate) fn turned(sequence: u64) -> u64 {
    sequence ^ ((SCHEDULED as u64 - 1) << PRIORITY_SHIFT)
}

/// Returns a lower bound for the sequences of a log.
pub(crate) fn first_of(priority: usize) -> u64 {
    (priority as u64) << PRIORITY_SHIFT
}

/// The logs of one queue.
#[derive(Debug)]
pub(crate) struct Logs {
    /// The log of priority 0, which also has the messages without a priority.
    pub first: Log,
    /// The first sequence of priority 0. It contains the part's number if the queue is a part of a
    /// spread queue.
    base: u64,
    /// The remaining logs, created when they are first needed.
    more: Option<Box<[Option<Log>; LOGS - 1]>>,
}

impl Logs {
    /// Creates the logs of an empty queue with one group. `keeps` tells whether they keep messages
    /// that are done. `part` is the queue's number as a part of a spread queue, or 0.
    pub fn new(keeps: bool, part: u8) -> Self {
        let base = u64::from(part) << PART_SHIFT;
        let mut first = Log::new(base, Cursors::new(base, true));
        first.kept = keeps.then(Box::default);
        Self { first, base, more: None }
    }

    /// Lets all logs begin at a later sequence. They must be empty.
    pub fn begin_at(&mut self, offset: u64) {
        self.base |= count_of(offset);
        self.more = None;
        let base = self.base;
        self.first.next_sequence = base;
        self.first.cursors.for_each_mut(|cursor| {
            (cursor.sequence, cursor.start) = (base, base);
        });
    }

    /// Returns the queue's number as a part of a spread queue.
    pub fn part_number(&self) -> u8 {
        (self.base >> PART_SHIFT) as u8
    }

    /// Returns true if the queue has only the first log.
    #[inline]
    pub fn is_single(&self) -> bool {
        self.more.is_none()
    }

    /// Prefetches the log of scheduled messages.
    #[inline]
    pub fn prefetch_scheduled(&self) {
        if let Some(more) = &self.more {
            prefetch_all(&more[SCHEDULED - 1]);
        }
    }

    /// Returns a log that must exist.
    #[inline]
    pub fn at(&self, priority: usize) -> &Log {
        if priority == 0 {
            return &self.first;
        }
        let more = self.more.as_ref().and_then(|more| more[priority - 1].as_ref());
        more.expect("a message's log is there")
    }

    /// Returns a log that must exist.
    #[inline]
    pub fn at_mut(&mut self, priority: usize) -> &mut Log {
        if priority == 0 {
            return &mut self.first;
        }
        let more = self.more.as_mut().and_then(|more| more[priority - 1].as_mut());
        more.expect("a message's log is there")
    }

    /// Returns the log that contains a message.
    #[inline(always)]
    pub fn of_mut(&mut self, sequence: u64) -> &mut Log {
        self.at_mut(priority_of(sequence))
    }

    /// Returns a log if it is in use.
    pub fn get(&self, priority: usize) -> Option<&Log> {
        match priority {
            0 => Some(&self.first),
            _ => self.more.as_ref()?[priority - 1].as_ref(),
        }
    }

    /// Returns the sequence of the next message of a log, whether the log exists or not.
    pub fn next_sequence(&self, priority: usize) -> u64 {
        self.get(priority).map_or(first_of(priority) | self.base, Log::next_sequence)
    }

    /// Returns the priority that has used the most sequences. Of equal ones, that is the lowest.
    pub fn most_used_priority(&self) -> u8 {
        let used = |priority: &usize| count_of(self.next_sequence(*priority));
        self.urgent_first().max_by_key(used).unwrap_or(0) as u8
    }

    /// Returns true if one of these logs may still give a message this sequence.
    pub fn will_reach(&self, sequence: u64) -> bool {
        priority_of(sequence) < LOGS
            && is_ahead(sequence, self.next_sequence(priority_of(sequence)))
    }

    /// Returns a log, and creates it if necessary.
    #[inline]
    pub fn make(&mut self, priority: usize) -> &mut Log {
        if priority == 0 { &mut self.first } else { self.make_another(priority) }
    }

    fn make_another(&mut self, priority: usize) -> &mut Log {
        let (first, keeps) = (&self.first.cursors, self.first.kept.is_some());
        let base = self.base;
        let place = &mut self.more.get_or_insert_default()[priority - 1];
        place.get_or_insert_with(|| {
            let sequence = first_of(priority) | base;
            let mut cursors = Cursors::new(sequence, false);
            // A scheduled message belongs to no group until it is due.
            if priority != SCHEDULED {
                cursors.grow(first.len(), sequence);
                for group in 0..first.len() {
                    if first.at(group).active {
                        *cursors.at_mut(group) = Cursor::new(sequence, true);
                        cursors.active += 1;
                    }
                }
            }
            let mut log = Log::new(sequence, cursors);
            log.kept = (keeps && priority != SCHEDULED).then(Box::default);
            log
        })
    }

    /// Returns all logs, including the one for scheduled messages.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &Log> {
        std::iter::once(&self.first).chain(self.more.iter().flat_map(|more| more.iter().flatten()))
    }

    /// Returns all logs, including the one for scheduled messages.
    #[inline]
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Log> {
        let more = self.more.iter_mut().flat_map(|more| more.iter_mut().flatten());
        std::iter::once(&mut self.first).chain(more)
    }

    /// Returns all logs with their numbers.
    pub fn numbered_mut(&mut self) -> impl Iterator<Item = (usize, &mut Log)> {
        let more = self.more.iter_mut().flat_map(|more| more.iter_mut()).enumerate();
        let more = more.filter_map(|(index, log)| Some((index + 1, log.as_mut()?)));
        std::iter::once((0, &mut self.first)).chain(more)
    }

    /// Removes a group's cursors.
    pub fn leave(&mut self, segments: &mut Segments, group: usize) {
        for (priority, log) in self.numbered_mut() {
            if priority != SCHEDULED {
                log.leave(segments, group);
            }
        }
    }

    /// Returns the numbers of the logs from which groups take messages, the most urgent first.
    #[inline]
    pub fn urgent_first(&self) -> impl Iterator<Item = usize> + use<> {
        let used = self.more.as_ref().map_or(1, |more| {
            (1..SCHEDULED)
                .filter(|priority| more[priority - 1].is_some())
                .fold(1, |used, priority| used | 1 << priority)
        });
        (0..SCHEDULED).rev().filter(move |priority| used >> priority & 1 == 1)
    }

    /// Adds up a figure of all logs. With a single log, this costs one comparison.
    #[inline(always)]
    fn sum(&self, figure: impl Fn(&Log) -> u64) -> u64 {
        if self.is_single() { figure(&self.first) } else { self.iter().map(figure).sum() }
    }

    /// Returns the number of messages that a group needs or that are scheduled.
    #[inline]
    pub fn live(&self) -> u64 {
        self.sum(|log| log.live)
    }

    /// Returns the number of messages that count towards the queue's limit. These are all live
    /// messages except those that a replay brought back.
    pub fn counted(&self) -> u64 {
        self.live() - self.sum(|log| log.revived)
    }

    /// Returns the bytes of the records of all live messages.
    #[inline]
    pub fn live_bytes(&self) -> u64 {
        self.sum(|log| log.live_bytes)
    }

    /// Returns the bytes of the records of all messages, also of kept ones, and of the blobs to
    /// which they refer.
    #[inline(always)]
    pub fn used_bytes(&self) -> u64 {
        self.sum(|log| {
            let kept = log.kept.as_ref().map_or(0, |kept| kept.amount.bytes);
            log.live_bytes + log.blob_bytes + kept
        })
    }

    /// Returns the bytes of memory that the logs hold.
    #[inline]
    pub fn held_bytes(&self) -> u64 {
        self.sum(|log| log.held_bytes)
    }

    /// Returns the bytes that blobs of these messages count towards the queue's limit.
    #[inline]
    pub fn blob_bytes(&self) -> u64 {
        self.sum(|log| log.blob_bytes)
    }

    /// Returns the number of a group's ready messages that are to be delivered alone.
    #[inline]
    pub fn suspects(&self, group: usize) -> u64 {
        if self.is_single() {
            return self.first.cursors.at(group).suspects();
        }
        self.urgent_first().map(|priority| self.at(priority).cursors.at(group).suspects()).sum()
    }

    /// Returns the number of messages that any consumer of a group could take now.
    #[inline(always)]
    pub fn ready(&self, group: usize) -> u64 {
        if self.is_single() { self.first.ready(group) } else { self.ready_in_all(group) }
    }

    #[inline(never)]
    fn ready_in_all(&self, group: usize) -> u64 {
        self.urgent_first().map(|priority| self.at(priority).ready(group)).sum()
    }
}

heap!(Logs: first, more);
