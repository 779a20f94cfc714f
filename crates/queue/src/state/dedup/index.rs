//! Finds the number of an id by its digest, usually with access to a single cache line. This is a
//! hash table with linear hashing and buckets of fifteen slots.
//!
//! A slot contains a tag of nine bits from the digest, and the lowest 23 bits of the id's number.
//! The full digest in the history then shows whether it is the right id. A bucket has its newest
//! slots first. Old slots are not removed. Instead, a new slot pushes the last one out of its
//! bucket. If the id of that slot is still remembered, the slot moves to another bucket that is
//! chained to the first one. This happens to a few slots in a thousand. The index grows and shrinks
//! by one bucket at a time, so no call moves more than a few ids.
//!
//! The lowest bits of a number repeat after eight million ids. Before that, sweeps empty each slot
//! whose number has been forgotten, some buckets at a time. So an old slot is never mistaken for a
//! new one.

use ringway_memory::prefetch;

use super::window::{CHUNK_ENTRIES, Digest};
use crate::containers::pages::{Pages, place_of, whole_of};

/// Average number of ids in a bucket at which the index grows.
const LOAD_MAX: usize = 7;
/// Average number of ids in a bucket below which the index shrinks.
const LOAD_MIN: usize = 2;
/// The number of sweeps after which each bucket has been swept once. There is one sweep for each
/// chunk of ids.
const SWEEPS: usize = IDS_MAX as usize / CHUNK_ENTRIES;
/// Slots of a bucket. Together with the link to the next bucket they fill a cache line.
const SLOTS: usize = 15;
/// The number of bits of an id's number in a slot.
const NUMBER_BITS: u32 = 23;
/// The bits of a slot that belong to the number. The remaining bits are the tag.
pub const NUMBER_MASK: u32 = (1 << NUMBER_BITS) - 1;
/// The number of ids after which the same bits are used again.
pub const NUMBERS: u64 = 1 << NUMBER_BITS;
/// The maximum number of ids in a window. It is a quarter of [`NUMBERS`], so that there is time to
/// empty the slots of forgotten ids before their bits are used again.
pub const IDS_MAX: u32 = 1 << (NUMBER_BITS - 2);

// If the index grows meanwhile, a round of sweeps takes up to twice as long.
const _: () = assert!(2 * IDS_MAX as u64 + 2 * (SWEEPS * CHUNK_ENTRIES) as u64 <= NUMBERS);

/// The numbers of ids by their digests.
#[derive(Debug, Default)]
pub struct Index {
    buckets: Pages<Bucket>,
    /// Buckets that are chained to full ones, and the link to the first free one.
    chained: Pages<Bucket>,
    free: u32,
    /// The bucket that was swept last.
    swept: usize,
    /// Slots that are being moved between buckets, each with its new bucket.
    gathered: Vec<(u32, u32)>,
}

/// Returns the tag of a digest at its position in a slot. It is never 0.
#[inline]
fn tag_of(digest: Digest) -> u32 {
    (digest.high() as u32 & !NUMBER_MASK).max(NUMBER_MASK + 1)
}

impl Index {
    pub fn bytes(&self) -> usize {
        self.buckets.bytes()
            + self.chained.bytes()
            + self.gathered.capacity() * size_of::<(u32, u32)>()
    }

    /// Returns the bucket of a digest.
    #[inline]
    fn bucket_of(&self, digest: Digest) -> usize {
        self.buckets.place_of(digest.low())
    }

    /// Prefetches the bucket of a digest.
    #[inline]
    pub fn prefetch(&self, digest: Digest) {
        if self.buckets.len > 0 {
            prefetch(self.buckets.get(self.bucket_of(digest)));
        }
    }

    /// Calls `answer` with each number that may belong to a digest, and returns the first answer
    /// that is not `None`.
    pub fn find<T>(
        &self,
        digest: Digest,
        span: Span,
        answer: impl FnMut(u64) -> Option<T>,
    ) -> Option<T> {
        if self.buckets.len == 0 {
            return None;
        }
        self.find_alike(self.buckets.get(self.bucket_of(digest)), tag_of(digest), span, answer)
    }

    fn find_alike<'a, T>(
        &'a self,
        mut bucket: &'a Bucket,
        tag: u32,
        span: Span,
        mut answer: impl FnMut(u64) -> Option<T>,
    ) -> Option<T> {
        loop {
            let alike = bucket.slots().iter().filter(|slot| **slot & !NUMBER_MASK == tag);
            let mut numbers = alike.filter_map(|slot| span.number(*slot));
            if let Some(found) = numbers.find_map(&mut answer) {
                return Some(found);
            }
            if bucket.more() == 0 {
                return None;
            }
            bucket = self.chained.get(bucket.more() as usize - 1);
        }
    }

    /// Adds digests. Their numbers follow the ones remembered so far. Stops and returns false at
    /// the first digest that is already in the window.
    ///
    /// `digest_of` returns the digest of a number that is remembered or being added. `is_over`
    /// returns true for numbers that are no longer in the window.
    #[inline]
    pub fn insert(
        &mut self,
        digests: &[Digest],
        mut span: Span,
        digest_of: impl Fn(u64) -> Digest,
        is_over: impl Fn(u64) -> bool,
    ) -> bool {
        for digest in digests {
            if span.len as usize >= self.buckets.len * LOAD_MAX {
                self.split(span, &digest_of);
            }
            let (at, tag) = (self.bucket_of(*digest), tag_of(*digest));
            let bucket = self.buckets.get(at);
            // Nearly all ids are new, and for them one comparison with the bucket is sufficient.
            if (bucket.may_have(tag) || bucket.more() != 0)
                && self.is_noted(bucket, tag, span, |number| {
                    digest_of(number) == *digest && !is_over(number)
                })
            {
                return false;
            }
            self.place(at, tag | span.next as u32 & NUMBER_MASK, span);
            (span.next, span.len) = (span.next + 1, span.len + 1);
        }
        true
    }

    #[inline(never)]
    fn is_noted(&self, bucket: &Bucket, tag: u32, span: Span, is: impl Fn(u64) -> bool) -> bool {
        self.find_alike(bucket, tag, span, |number| is(number).then_some(())).is_some()
    }

    /// Removes the number of a digest, if the index contains it.
    pub fn remove(&mut self, digest: Digest, number: u64) {
        let slot = tag_of(digest) | number as u32 & NUMBER_MASK;
        let bucket = self.buckets.get_mut(self.bucket_of(digest));
        let (mut taken, mut link) = (bucket.take(slot), bucket.more());
        while !taken && link != 0 {
            let chained = self.chained.get_mut(link as usize - 1);
            (taken, link) = (chained.take(slot), chained.more());
        }
    }

    /// Adds a bucket, and moves to it a part of the ids of one other bucket.
    #[cold]
    fn split(&mut self, span: Span, digest_of: impl Fn(u64) -> Digest) {
        self.buckets.push(Bucket::EMPTY);
        let (buckets, round) = (self.buckets.len, self.buckets.round);
        if buckets > 1 {
            self.gather(whole_of(buckets), span);
            self.place_gathered(span, |slot| {
                let number = span.number(slot).expect("what was gathered is remembered");
                place_of(digest_of(number).low(), buckets, round)
            });
        }
    }

    /// Removes up to `count` buckets if the index has too many, and moves the ids of each to one
    /// other bucket.
    #[cold]
    pub fn shrink(&mut self, count: usize, span: Span) {
        if span.len == 0 {
            *self = Self::default();
        }
        for _ in 0..count {
            let buckets = self.buckets.len;
            if buckets < 2 || span.len as usize >= buckets * LOAD_MIN {
                break;
            }
            self.gather(whole_of(buckets), span);
            self.gather(buckets - 1, span);
            self.buckets.pop();
            self.place_gathered(span, |_| whole_of(buckets));
        }
    }

    /// Empties slots in some buckets whose numbers have been forgotten. Must be called once for
    /// each chunk of ids.
    #[cold]
    pub fn sweep(&mut self, span: Span) {
        for _ in 0..self.buckets.len.div_ceil(SWEEPS) {
            self.swept = (self.swept + 1) % self.buckets.len;
            let bucket = self.buckets.get_mut(self.swept);
            bucket.sweep(span);
            let start = bucket.more();
            if start != 0 && self.sweep_chain(start, span) {
                self.buckets.get_mut(self.swept).set_more(0);
                self.free_chain(start);
            }
        }
    }

    /// Sweeps a chain of buckets. Returns true if all of them are empty.
    fn sweep_chain(&mut self, mut link: u32, span: Span) -> bool {
        let mut empty = true;
        while link != 0 {
            let chained = self.chained.get_mut(link as usize - 1);
            chained.sweep(span);
            empty &= chained.slots()[0] == 0;
            link = chained.more();
        }
        empty
    }

    /// Empties a bucket and its chain, and appends their used slots to `gathered`.
    fn gather(&mut self, bucket: usize, span: Span) {
        let mut emptied = std::mem::replace(self.buckets.get_mut(bucket), Bucket::EMPTY);
        loop {
            let in_use = emptied.slots().iter().filter(|slot| span.has(**slot));
            self.gathered.extend(in_use.map(|slot| (*slot, 0)));
            let more = emptied.more();
            if more == 0 {
                return;
            }
            emptied = *self.chained.get(more as usize - 1);
            self.set_free(more);
        }
    }

    /// Inserts the gathered slots into their buckets, the oldest first.
    fn place_gathered(&mut self, span: Span, bucket_of: impl Fn(u32) -> usize) {
        let mut gathered = std::mem::take(&mut self.gathered);
        // Finding the new bucket may read distant memory. This loop does nothing else, so that the
        // CPU can load for many slots at the same time.
        for (slot, bucket) in &mut gathered {
            *bucket = bucket_of(*slot) as u32;
        }
        // Buckets have their newest slots first. In reverse order, the slots are almost sorted.
        gathered.reverse();
        gathered.sort_unstable_by_key(|(slot, _)| span.number(*slot));
        for (slot, bucket) in gathered.drain(..) {
            self.place(bucket as usize, slot, span);
        }
        self.gathered = gathered;
    }

    #[inline]
    fn place(&mut self, bucket: usize, slot: u32, span: Span) {
        let first = self.buckets.get_mut(bucket);
        let last = first.put(slot);
        let more = first.more();
        // An empty last slot shows that a slot was removed, so nothing has to move to the chain.
        if last != 0 && (more != 0 || span.has(last)) {
            let more = self.chain(more, last, span);
            self.buckets.get_mut(bucket).set_more(more);
        }
    }

    /// Inserts a slot that no longer fits its bucket at the front of the bucket's chain. If its
    /// number has been forgotten, frees the chain instead, since all slots in it are older. Returns
    /// the new link to the chain.
    #[cold]
    fn chain(&mut self, start: u32, mut slot: u32, span: Span) -> u32 {
        if !span.has(slot) {
            self.free_chain(start);
            return 0;
        }
        let mut link = start;
        while link != 0 {
            let chained = self.chained.get_mut(link as usize - 1);
            slot = chained.put(slot);
            if slot == 0 {
                return start;
            }
            let more = chained.more();
            if !span.has(slot) {
                chained.set_more(0);
                self.free_chain(more);
                return start;
            }
            if more == 0 {
                let added = self.add_chained(slot);
                self.chained.get_mut(link as usize - 1).set_more(added);
                return start;
            }
            link = more;
        }
        self.add_chained(slot)
    }

    fn add_chained(&mut self, slot: u32) -> u32 {
        let mut bucket = Bucket::EMPTY;
        bucket.put(slot);
        if self.free == 0 {
            self.chained.push(bucket);
            return self.chained.len as u32;
        }
        let link = self.free;
        let place = self.chained.get_mut(link as usize - 1);
        self.free = std::mem::replace(place, bucket).more();
        link
    }

    fn free_chain(&mut self, mut link: u32) {
        while link != 0 {
            let more = self.chained.get(link as usize - 1).more();
            self.set_free(link);
            link = more;
        }
    }

    fn set_free(&mut self, link: u32) {
        self.chained.get_mut(link as usize - 1).set_more(self.free);
        self.free = link;
    }
}

/// The range of remembered numbers: the last `len` numbers before `next`.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    pub next: u64,
    pub len: u64,
}

impl Span {
    /// Returns the complete number of a slot, or `None` if that number is no longer remembered.
    #[inline]
    pub fn number(self, slot: u32) -> Option<u64> {
        let before_last = (self.next as u32).wrapping_sub(slot).wrapping_sub(1) & NUMBER_MASK;
        let before_last = u64::from(before_last);
        (before_last < self.len).then(|| self.next - 1 - before_last)
    }

    /// Returns true if a slot is in use. An empty slot has no tag.
    #[inline]
    pub fn has(self, slot: u32) -> bool {
        slot > NUMBER_MASK && self.number(slot).is_some()
    }
}

/// A bucket of the index, which fills one cache line. It has fifteen slots and a link to the next
/// bucket: its index in `chained` plus one, or 0 if there is none.
///
/// A slot contains a tag and the lowest bits of an id's number.
#[repr(align(64))]
#[derive(Clone, Copy, Debug)]
pub struct Bucket([u32; SLOTS + 1]);

const _: () = assert!(size_of::<Bucket>() == 64, "a bucket is a cache line");

impl Bucket {
    pub const EMPTY: Self = Self([0; SLOTS + 1]);

    #[inline]
    pub fn slots(&self) -> &[u32] {
        &self.0[..SLOTS]
    }

    #[inline]
    pub fn more(&self) -> u32 {
        self.0[SLOTS]
    }

    pub fn set_more(&mut self, more: u32) {
        self.0[SLOTS] = more;
    }

    /// Inserts a slot at the front. Returns the last one, which no longer fits.
    #[inline]
    pub fn put(&mut self, slot: u32) -> u32 {
        // A copy of fixed size stays in registers, whereas moving elements within a slice needs a
        // call.
        let before = self.0;
        self.0[1..SLOTS].copy_from_slice(&before[..SLOTS - 1]);
        self.0[0] = slot;
        before[SLOTS - 1]
    }

    /// Removes a slot, and moves the following ones up. Returns false if the slot is not in this
    /// bucket.
    pub fn take(&mut self, slot: u32) -> bool {
        let Some(at) = self.slots().iter().position(|it| *it == slot) else { return false };
        self.0.copy_within(at + 1..SLOTS, at);
        self.0[SLOTS - 1] = 0;
        true
    }

    /// Empties the slots whose numbers are no longer remembered.
    pub fn sweep(&mut self, span: Span) {
        for slot in &mut self.0[..SLOTS] {
            if !span.has(*slot) {
                *slot = 0;
            }
        }
    }

    /// Returns false if no slot has this tag. Compares the whole cache line at once, including the
    /// link, so it can return true by mistake.
    #[inline]
    pub fn may_have(&self, tag: u32) -> bool {
        self.0.iter().fold(false, |found, slot| found | (slot & !NUMBER_MASK == tag))
    }
}

#[cfg(test)]
mod tests;
