//! Limits how many tokens an address may try.
//!
//! Many programs can share an address, behind a load balancer or NAT. So a limit that was reached
//! refuses a right token only if it is short enough to be guessed, and only short ones count for
//! that. A repeated token counts once: a program with an old one tries it again and again.

use std::collections::HashMap;
use std::net::IpAddr;

use super::TokenHash;
use crate::limits::{WRONG_TOKENS_ADDRESSES_MAX, WRONG_TOKENS_MAX};

const MINUTE_NS: u64 = 60_000_000_000;

/// An address, and whether its tokens are long.
pub(super) type Guesser = (IpAddr, bool);

/// The beginnings of the hashes of the wrong tokens in the current minute.
#[derive(Debug, Default)]
pub(super) struct Failures {
    since_ns: u64,
    tried: HashMap<Guesser, Vec<[u8; 8]>>,
}

impl Failures {
    /// Returns true if it has tried too many tokens.
    #[inline]
    pub fn is_blocked(&mut self, guesser: Guesser, now_ns: u64) -> bool {
        if !self.tried.is_empty() && now_ns.saturating_sub(self.since_ns) >= MINUTE_NS {
            self.tried.clear();
        }
        self.tried.get(&guesser).is_some_and(|tried| tried.len() >= WRONG_TOKENS_MAX as usize)
    }

    /// Counts a wrong token.
    pub fn note(&mut self, guesser: Guesser, token: TokenHash, now_ns: u64) {
        if self.tried.is_empty() || self.tried.len() >= WRONG_TOKENS_ADDRESSES_MAX {
            self.tried.clear();
            self.since_ns = now_ns;
        }
        let (tried, start) = (self.tried.entry(guesser).or_default(), token.as_chunks().0[0]);
        if tried.len() < WRONG_TOKENS_MAX as usize && !tried.contains(&start) {
            tried.push(start);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn host(number: u32) -> Guesser {
        (Ipv4Addr::from_bits(number).into(), false)
    }

    #[test]
    fn who_guesses_is_blocked_for_the_rest_of_the_minute() {
        let mut failures = Failures::default();
        for guess in 0..WRONG_TOKENS_MAX {
            assert!(!failures.is_blocked(host(1), 5), "after {guess}");
            failures.note(host(1), [guess as u8 + 1; 32], 5);
        }
        assert!(failures.is_blocked(host(1), 6) && !failures.is_blocked(host(2), 6));
        assert!(!failures.is_blocked(host(1), 5 + MINUTE_NS));
    }

    #[test]
    fn old_tokens_block_nobody_else_of_their_host() {
        let mut failures = Failures::default();
        (0..1000).for_each(|number| failures.note(host(1), [(number % 3) as u8; 32], 5));
        assert!(!failures.is_blocked(host(1), 5));
    }

    #[test]
    fn addresses_do_not_gather_for_ever() {
        let mut failures = Failures::default();
        (0..100_000).for_each(|number| failures.note(host(number), [7; 32], 5));
        assert!(failures.tried.len() <= WRONG_TOKENS_ADDRESSES_MAX);
    }
}
