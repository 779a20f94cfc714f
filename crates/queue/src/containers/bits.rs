//! Sets of small numbers, one bit for each. Words that are missing at the end are zero.

/// Returns true if a bit is set.
#[inline]
pub fn has(bits: &[u64], index: u32) -> bool {
    bits.get(index as usize / 64).is_some_and(|word| word >> (index % 64) & 1 == 1)
}

/// Returns the length of the run of bits that are equal to `set`. The run starts at `index` and
/// stops at `end` at the latest.
pub fn alike(bits: &[u64], index: u32, end: u32, set: bool) -> u32 {
    let mut at = index;
    while at < end {
        let word = bits.get(at as usize / 64).copied().unwrap_or(0);
        let word = if set { word } else { !word } >> (at % 64);
        let run = word.trailing_ones().min(64 - at % 64);
        at += run;
        if run == 0 || !at.is_multiple_of(64) {
            break;
        }
    }
    at.min(end) - index
}

/// Sets adjacent bits that are not set yet, and adds words if necessary.
#[inline(always)]
pub fn set(bits: &mut Vec<u64>, first: u32, count: u32) {
    if count.wrapping_sub(1) < 64 - first % 64
        && let Some(word) = bits.get_mut(first as usize / 64)
    {
        let mask = u64::MAX >> (64 - count) << (first % 64);
        debug_assert_eq!(*word & mask, 0, "a bit is set once");
        *word |= mask;
    } else {
        set_many(bits, first, count);
    }
}

#[inline(never)]
fn set_many(bits: &mut Vec<u64>, first: u32, count: u32) {
    let words = (first + count).div_ceil(64) as usize;
    if bits.len() < words {
        bits.resize(words, 0);
    }
    fill(bits, first, count);
}

/// Sets adjacent bits that are not set yet. All words must exist.
pub fn fill(bits: &mut [u64], first: u32, count: u32) {
    let (first, end) = (first as usize, (first + count) as usize);
    let add = |word: &mut u64, mask: u64| {
        debug_assert_eq!(*word & mask, 0, "a bit is set once");
        *word |= mask;
    };
    let mut mask = !ones(first % 64);
    for word in &mut bits[first / 64..end / 64] {
        add(word, std::mem::replace(&mut mask, u64::MAX));
    }
    if end % 64 > 0 {
        add(&mut bits[end / 64], mask & ones(end % 64));
    }
}

/// Returns a word with the lowest `count` bits set, at most 64.
#[inline]
fn ones(count: usize) -> u64 {
    if count == 64 { u64::MAX } else { (1 << count) - 1 }
}

/// Returns the number of runs of set bits among the first `count` bits of some words.
pub fn runs(count: u32, word: impl Fn(usize) -> u64) -> u32 {
    let (mut runs, mut before) = (0, 0);
    for at in 0..count.div_ceil(64) as usize {
        let word = word(at) & ones((count as usize - 64 * at).min(64));
        runs += (word & !(word << 1 | before)).count_ones();
        before = word >> 63;
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stretches_that_are_alike_cross_words() {
        let mut bits = Vec::new();
        set(&mut bits, 10, 100);
        assert_eq!(alike(&bits, 0, 500, false), 10);
        assert_eq!(alike(&bits, 10, 500, true), 100);
        assert_eq!(alike(&bits, 10, 50, true), 40);
        assert_eq!(alike(&bits, 110, 500, false), 390);
        assert_eq!(alike(&bits, 110, 500, true), 0);
        assert_eq!(alike(&bits, 64, 64, true), 0);
    }
}
