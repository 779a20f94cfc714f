//! Tracks which messages of a segment are done. Missing bits are zero. `left` has a count for every
//! message, or is empty.
//!
//! A message is *gone* when no group needs it any more. With one group, this happens when the
//! message is settled. With several groups, each message has a count of the groups that still need
//! it. A segment gets these counts at its first settlement with several groups. Before that, a
//! group needs every message that is not gone, from the group's start on.
//!
//! If the queue keeps messages that are done, a message that is gone can come back for a group that
//! is created later, unless it is also *erased*. In other queues, all messages that are gone are
//! erased, so this is not stored separately.

use ringway_memory::prefetch;

use crate::containers::bits::{alike, has, runs, set};
use crate::containers::heap::heap;

/// The bits and counts of one segment.
#[derive(Debug, Default)]
pub struct Done {
    gone: Vec<u64>,
    left: Vec<u16>,
    /// True if messages that are gone are kept, except those whose bit is set in `erased`.
    keeps: bool,
    erased: Vec<u64>,
    /// A bit for each message that a replay brought back and that is not gone again.
    revived: Vec<u64>,
}

impl Done {
    /// Removes all data and keeps the memory.
    #[inline]
    pub fn clear(&mut self) {
        self.gone.clear();
        self.left.clear();
        self.keeps = false;
        self.erased.clear();
        self.revived.clear();
    }

    /// Keeps messages that are done from now on. Messages that are gone already are erased.
    pub fn begin_keeping(&mut self) {
        self.keeps = true;
        self.erased.clone_from(&self.gone);
    }

    /// Erases all kept messages, and stops keeping messages.
    pub fn stop_keeping(&mut self) {
        self.keeps = false;
        self.erased = Vec::new();
    }

    /// Returns true if messages that are gone are kept.
    #[inline]
    pub fn keeps(&self) -> bool {
        self.keeps
    }

    /// Returns true if a message is gone and not kept.
    #[inline]
    pub fn is_erased(&self, index: u32) -> bool {
        has(if self.keeps { &self.erased } else { &self.gone }, index)
    }

    /// Returns true if a message is gone but kept.
    pub fn is_kept(&self, index: u32) -> bool {
        self.keeps && self.is_gone(index) && !has(&self.erased, index)
    }

    /// Erases a kept message.
    pub fn erase(&mut self, index: u32) {
        debug_assert!(self.is_kept(index));
        set(&mut self.erased, index, 1);
    }

    /// Brings back a kept message. No group needs it yet.
    pub fn revive(&mut self, index: u32) {
        debug_assert!(self.is_kept(index));
        self.gone[index as usize / 64] &= !(1 << (index % 64));
        set(&mut self.revived, index, 1);
        if let Some(left) = self.left.get_mut(index as usize) {
            *left = 0;
        }
    }

    /// Returns true if a replay brought a message back and it is not gone again.
    pub fn is_revived(&self, index: u32) -> bool {
        has(&self.revived, index)
    }

    /// Clears the `revived` bits of messages that are gone. Returns how many of these messages a
    /// replay had brought back.
    pub fn end_revival(&mut self, first: u32, count: u32) -> u32 {
        let mut ended = 0;
        for index in first..first + count {
            if self.is_revived(index) {
                self.revived[index as usize / 64] &= !(1 << (index % 64));
                ended += 1;
            }
        }
        ended
    }

    /// Returns true if the segment counts the groups that need each message.
    #[inline]
    pub fn is_shared(&self) -> bool {
        !self.left.is_empty()
    }

    #[inline]
    pub fn is_gone(&self, index: u32) -> bool {
        has(&self.gone, index)
    }

    /// Prefetches the memory that [`Done::is_gone`] reads.
    #[inline]
    pub fn prefetch(&self, index: u32) {
        if let Some(word) = self.gone.get(index as usize / 64) {
            prefetch(word);
        }
    }

    /// Returns how many adjacent messages are gone if `gone` is true, or not gone otherwise. Starts
    /// at `index` and stops at `end`.
    pub fn alike(&self, index: u32, end: u32, gone: bool) -> u32 {
        alike(&self.gone, index, end, gone)
    }

    /// Returns how many messages from `index` on are erased, and how many of the following ones are
    /// not. Stops at `end`.
    pub fn next_of_use(&self, index: u32, end: u32) -> (u32, u32) {
        let bits = if self.keeps { &self.erased } else { &self.gone };
        let erased = alike(bits, index, end, true);
        (erased, alike(bits, index + erased, end, false))
    }

    /// Returns the number of runs of messages that are not erased, not gone, and only kept.
    pub fn runs(&self, messages: u32) -> [u32; 3] {
        let word = |bits: &[u64], at: usize| bits.get(at).copied().unwrap_or(0);
        // All messages after the last word are one run.
        let messages = messages.min(64 * self.gone.len() as u32 + 1);
        let live = runs(messages, |at| !word(&self.gone, at));
        if !self.keeps {
            return [live, live, 0];
        }
        let kept = runs(messages, |at| word(&self.gone, at) & !word(&self.erased, at));
        [runs(messages, |at| !word(&self.erased, at)), live, kept]
    }

    /// Marks messages as gone. They must not be gone already.
    #[inline(always)]
    pub fn mark(&mut self, first: u32, count: u32) {
        set(&mut self.gone, first, count);
    }

    /// Starts to count the groups that need each message. `groups` has the first index that each
    /// group needs.
    #[cold]
    pub fn share(&mut self, messages: u32, groups: impl Iterator<Item = u32>) {
        debug_assert!(!self.is_shared());
        self.left.resize(messages as usize, 0);
        for from in groups {
            self.left[messages.min(from) as usize..].iter_mut().for_each(|left| *left += 1);
        }
        let mut at = self.alike(0, messages, false);
        while at < messages {
            let gone = self.alike(at, messages, true);
            self.left[at as usize..(at + gone) as usize].fill(0);
            at += gone;
            at += self.alike(at, messages, false);
        }
    }

    /// Adds the counts of appended messages, which all `groups` need. `messages` is the new size of
    /// the segment.
    #[inline]
    pub fn extend(&mut self, messages: u32, groups: u16) {
        if self.is_shared() {
            self.extend_shared(messages, groups);
        }
    }

    #[inline(never)]
    fn extend_shared(&mut self, messages: u32, groups: u16) {
        self.left.resize(messages as usize, groups);
    }

    /// Returns how many groups still need a message. The segment must count them.
    pub fn left(&self, index: u32) -> u16 {
        self.left[index as usize]
    }

    /// Adds a group that needs all messages from an index on, except those that are gone.
    pub fn join(&mut self, from: u32) {
        for index in from..self.left.len() as u32 {
            if !self.is_gone(index) {
                self.left[index as usize] += 1;
            }
        }
    }

    /// Records that one group is done with messages. Calls `visit` for each stretch that no group
    /// needs any more, in order. The caller must mark these as gone.
    pub fn finish(&mut self, first: u32, count: u32, mut visit: impl FnMut(u32, u32)) {
        let counts = &mut self.left[first as usize..][..count as usize];
        let (mut least, mut most) = (u16::MAX, 0);
        for left in &mut *counts {
            (least, most) = (least.min(*left), most.max(*left));
            *left = left.wrapping_sub(1);
        }
        assert!(least > 0, "a group is done with a message once");
        if most == 1 {
            return visit(first, count);
        }
        let mut at = if least == 1 { 0 } else { counts.len() };
        while at < counts.len() {
            let stretch = counts[at..].iter().take_while(|left| **left == 0).count();
            if stretch > 0 {
                visit(first + at as u32, stretch as u32);
            }
            at += stretch;
            at += counts[at..].iter().take_while(|left| **left > 0).count();
        }
    }
}

heap!(Done: gone, left, erased, revived);
