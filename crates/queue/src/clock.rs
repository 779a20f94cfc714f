//! The time, which callers pass in.

/// The two clocks of a turn, read once at its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// Nanoseconds of the monotonic clock.
    pub ns: u64,
    /// Milliseconds since 1970-01-01 UTC by the host's clock, which can be set and then jumps.
    pub wall_ms: u64,
}

impl Now {
    /// Returns the monotonic clock in milliseconds.
    #[inline]
    pub fn ms(self) -> u64 {
        self.ns / 1_000_000
    }
}

const NS_PER_MS: u64 = 1_000_000;

/// Returns the time that is `ms` milliseconds after `now_ns`.
#[inline]
pub(crate) fn deadline_ns(now_ns: u64, ms: u32) -> u64 {
    now_ns.saturating_add(u64::from(ms) * NS_PER_MS)
}
