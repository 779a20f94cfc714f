//! Tests the index alone: long chains, and the memory that they free.

use super::*;
use crate::containers::random::Random;

/// Returns the digest of a number. The fixed seed makes it the same in every run.
fn digest_of(number: u64) -> Digest {
    Digest::of(&number.to_le_bytes(), 1)
}

/// Returns the answer that the history would give: whether the number is the expected one.
fn exactly(number: u64) -> impl FnMut(u64) -> Option<u64> {
    move |found| (found == number).then_some(found)
}

fn insert(index: &mut Index, number: u64, span: Span, digest_of: impl Fn(u64) -> Digest) {
    // Several numbers can have the same digest. All but the last are treated as outside of the
    // window.
    assert!(index.insert(&[digest_of(number)], span, digest_of, |_| true));
}

/// Ids that belong to few buckets cause long chains. No id may be lost when it moves between
/// buckets, and forgotten ids must not use memory.
#[test]
fn chains_hold_what_buckets_cannot() {
    let alike: Vec<u64> =
        (0..4_000).filter(|id| place_of(digest_of(*id).low(), 16, 16) % 8 == 3).collect();
    let digest_of = |number: u64| digest_of(alike[number as usize % alike.len()]);
    let mut random = Random::new(1);
    let (mut index, mut span, mut longest) = (Index::default(), Span { next: 0, len: 0 }, 0);
    for _ in 0..600 {
        // The number of remembered ids goes up and down, so that buckets are split and merged.
        let most = if span.next / 1_000 % 2 == 0 { 400 } else { 20 };
        for _ in 0..random.next() % 40 {
            insert(&mut index, span.next, span, digest_of);
            (span.next, span.len) = (span.next + 1, span.len + 1);
        }
        span.len = span.len.min(most - random.next() % 20);
        index.shrink(random.next() as usize % 20, span);
        for number in span.next - span.len..span.next {
            let found = index.find(digest_of(number), span, exactly(number));
            assert_eq!(found, Some(number));
        }
        longest = longest.max(index.chained.len);
    }
    assert!(longest >= 10, "there were chains");
}

#[test]
fn a_chain_goes_with_what_it_held() {
    let mut index = Index::default();
    let insert = |index: &mut Index, number: u64, len: u64| {
        // All ids go to one bucket, as if a client had constructed them for that.
        index.place(0, tag_of(digest_of(number)) | number, Span { next: number, len });
    };
    index.buckets.push(Bucket::EMPTY);
    (0..200).for_each(|number| insert(&mut index, number, number));
    assert_eq!(index.chained.len, 28);
    (200..240).for_each(|number| insert(&mut index, number, 5));
    assert_eq!(index.buckets.get(0).more(), 0);
}
