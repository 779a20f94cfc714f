//! Finds the number of an id by its digest, usually with access to a single cache line. This is a
//! hash table with linear hashing and buckets of seven slots.
//!
//! A slot contains a tag of 16 bits from the digest, and the lowest 48 bits of the id's number,
//! which last for a year at ten million ids a second. The full digest in the history then shows
//! whether it is the right id. A bucket has its newest slots first. Old slots are not removed.
//! Instead, a new slot pushes the last one out of its bucket. If the id of that slot is still
//! remembered, the slot moves to another bucket that is chained to the first one. The index grows
//! and shrinks by one bucket at a time, so no call moves more than a few ids.

use ringway_memory::prefetch;

use super::window::Digest;
use crate::containers::pages::{Pages, place_of, whole_of};

/// Average number of ids in a bucket at which the index grows.
const LOAD_MAX: usize = 4;
/// Average number of ids in a bucket below which the index shrinks.
const LOAD_MIN: usize = 1;
/// Slots of a bucket. Together with the link to the next bucket they fill a cache line.
const SLOTS: usize = 7;
/// The bits of a slot that belong to the number. The remaining bits are the tag.
const NUMBER_MASK: u64 = (1 << 48) - 1;

/// The numbers of ids by their digests.
#[derive(Debug, Default)]
pub struct Index {
    buckets: Pages<Bucket>,
    /// Buckets that are chained to full ones, and the link to the first free one.
    chained: Pages<Bucket>,
    free: u32,
    /// Slots that are being moved between buckets, each with its new bucket.
    gathered: Vec<(u64, u32)>,
}

/// Returns the tag of a digest at its position in a slot. It is never 0.
#[inline]
fn tag_of(digest: Digest) -> u64 {
    (digest.tag() << 48).max(NUMBER_MASK + 1)
}

impl Index {
    pub fn bytes(&self) -> usize {
        self.buckets.bytes()
            + self.chained.bytes()
            + self.gathered.capacity() * size_of::<(u64, u32)>()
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
        tag: u64,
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
                    digest_of(number).has_id_of(*digest) && !is_over(number)
                })
            {
                return false;
            }
            self.place(at, tag | span.next & NUMBER_MASK, span);
            (span.next, span.len) = (span.next + 1, span.len + 1);
        }
        true
    }

    #[inline(never)]
    fn is_noted(&self, bucket: &Bucket, tag: u64, span: Span, is: impl Fn(u64) -> bool) -> bool {
        self.find_alike(bucket, tag, span, |number| is(number).then_some(())).is_some()
    }

    /// Removes the number of a digest, if the index contains it.
    pub fn remove(&mut self, digest: Digest, number: u64) {
        let slot = tag_of(digest) | number & NUMBER_MASK;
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
    fn place_gathered(&mut self, span: Span, bucket_of: impl Fn(u64) -> usize) {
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
    fn place(&mut self, bucket: usize, slot: u64, span: Span) {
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
    fn chain(&mut self, start: u32, mut slot: u64, span: Span) -> u32 {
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

    fn add_chained(&mut self, slot: u64) -> u32 {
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
    pub fn number(self, slot: u64) -> Option<u64> {
        let before_last = self.next.wrapping_sub(slot).wrapping_sub(1) & NUMBER_MASK;
        (before_last < self.len).then(|| self.next - 1 - before_last)
    }

    /// Returns true if a slot is in use. An empty slot has no tag.
    #[inline]
    pub fn has(self, slot: u64) -> bool {
        slot > NUMBER_MASK && self.number(slot).is_some()
    }
}

/// A bucket of the index, which fills one cache line. It has seven slots and a link to the next
/// bucket: its index in `chained` plus one, or 0 if there is none.
///
/// A slot contains a tag and the lowest bits of an id's number.
#[repr(align(64))]
#[derive(Clone, Copy, Debug)]
pub struct Bucket([u64; SLOTS + 1]);

const _: () = assert!(size_of::<Bucket>() == 64, "a bucket is a cache line");

impl Bucket {
    pub const EMPTY: Self = Self([0; SLOTS + 1]);

    #[inline]
    pub fn slots(&self) -> &[u64] {
        &self.0[..SLOTS]
    }

    #[inline]
    pub fn more(&self) -> u32 {
        self.0[SLOTS] as u32
    }

    pub fn set_more(&mut self, more: u32) {
        self.0[SLOTS] = more.into();
    }

    /// Inserts a slot at the front. Returns the last one, which no longer fits.
    #[inline]
    pub fn put(&mut self, slot: u64) -> u64 {
        // A copy of fixed size stays in registers, whereas moving elements within a slice needs a
        // call.
        let before = self.0;
        self.0[1..SLOTS].copy_from_slice(&before[..SLOTS - 1]);
        self.0[0] = slot;
        before[SLOTS - 1]
    }

    /// Removes a slot, and moves the following ones up. Returns false if the slot is not in this
    /// bucket.
    pub fn take(&mut self, slot: u64) -> bool {
        let Some(at) = self.slots().iter().position(|it| *it == slot) else { return false };
        self.0.copy_within(at + 1..SLOTS, at);
        self.0[SLOTS - 1] = 0;
        true
    }

    /// Returns false if no slot has this tag. Compares the whole cache line at once, including the
    /// link, so it can return true by mistake.
    #[inline]
    pub fn may_have(&self, tag: u64) -> bool {
        self.0.iter().fold(false, |found, slot| found | (slot & !NUMBER_MASK == tag))
    }
}

#[cfg(test)]
mod tests;
