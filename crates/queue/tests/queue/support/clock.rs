//! The clocks of a test case: a monotonic one, and a wall clock that can be set.

use super::words::{Words, duration_ms};

const NS_PER_MS: u64 = 1_000_000;

/// The times that the clocks show.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    pub ns: u64,
    pub wall_ms: u64,
}

impl Clock {
    /// The wall clock at the start of a case.
    pub const START_MS: u64 = 1_700_000_000_000;

    pub fn new() -> Self {
        Self { ns: 0, wall_ms: Self::START_MS }
    }

    /// Moves both clocks forward.
    pub fn pass_ns(&mut self, ns: u64) {
        let before_ms = self.ns / NS_PER_MS;
        self.ns += ns;
        self.wall_ms += self.ns / NS_PER_MS - before_ms;
    }

    /// The monotonic time in so many milliseconds from now.
    pub fn in_ms(&self, ms: u64) -> u64 {
        self.ns.saturating_add(ms.saturating_mul(NS_PER_MS))
    }

    /// The monotonic time at which the wall clock shows `wall_ms`, in the future or the past.
    pub fn at_wall_ms(&self, wall_ms: u64) -> u64 {
        match wall_ms.checked_sub(self.wall_ms) {
            Some(ms) => self.in_ms(ms),
            None => self.ns.saturating_sub((self.wall_ms - wall_ms).saturating_mul(NS_PER_MS)),
        }
    }

    /// The wall clock at a monotonic time that is not in the past.
    pub fn wall_at(&self, ns: u64) -> u64 {
        self.wall_ms + ns.saturating_sub(self.ns).div_ceil(NS_PER_MS)
    }

    /// Carries out `at MS`, `advance 5s`, `wall +1h` or `wall -1h`. Returns false for other
    /// commands.
    pub fn run(&mut self, words: &Words<'_>) -> bool {
        match words.verb {
            "at" => {
                let ns = duration_ms(words.word(0)) * NS_PER_MS;
                self.pass_ns(ns.checked_sub(self.ns).expect("time goes forward"));
            }
            "advance" => self.pass_ns(duration_ms(words.word(0)) * NS_PER_MS),
            "wall" => {
                let (sign, step) = words.word(0).split_at(1);
                let step = duration_ms(step);
                self.wall_ms = if sign == "-" {
                    self.wall_ms.saturating_sub(step)
                } else {
                    self.wall_ms + step
                };
            }
            _ => return false,
        }
        true
    }
}
