//! Open loop: rounds begin when the schedule says so, whether earlier ones are done or not.

use std::time::Duration;

/// The kernel lets a thread sleep so much longer than it has asked for.
const TIMER_SLACK_NS: u64 = 50_000;

/// A thread's share of the schedule: one round every so many nanoseconds.
///
/// The k-th round belongs at `start + k x interval`, and its latency counts from there. A server
/// that stalls makes rounds late, not rare: what should have been sent meanwhile is sent
/// afterwards, with the latency that a user would have seen (no coordinated omission).
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    interval_ns: f64,
    start_ns: u64,
    begun: u64,
}

impl Pace {
    /// A schedule of `rate` rounds a second.
    pub fn new(rate: f64, start_ns: u64) -> Self {
        Self { interval_ns: 1e9 / rate, start_ns, begun: 0 }
    }

    /// When the next round belongs.
    #[inline]
    pub fn next_ns(&self) -> u64 {
        self.start_ns.saturating_add((self.begun as f64 * self.interval_ns) as u64)
    }

    /// The next round begins.
    #[inline]
    pub fn advance(&mut self) {
        self.begun += 1;
    }

    /// Returns the rounds of this time that have not begun, in at most 10,000 groups: the time of
    /// the first in each, and their number.
    pub fn overdue(self, from_ns: u64, until_ns: u64) -> impl Iterator<Item = (u64, u64)> {
        let before =
            |ns: u64| (ns.saturating_sub(self.start_ns) as f64 / self.interval_ns).ceil() as u64;
        let (first, end) = (self.begun.max(before(from_ns)), before(until_ns));
        let each = end.saturating_sub(first) / 10_000 + 1;
        let group = move |begun| (Self { begun, ..self }.next_ns(), each.min(end - begun));
        (first..end).step_by(each as usize).map(group)
    }

    /// How long a thread may sleep at `now_ns`. It polls for the rest, so that rounds are on time.
    pub fn sleep(&self, now_ns: u64) -> Duration {
        Duration::from_nanos(self.next_ns().saturating_sub(now_ns + TIMER_SLACK_NS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_keep_their_places_whatever_happens_in_between() {
        let mut pace = Pace::new(3_000_000.0, 1000);
        for _ in 0..3_000_000 {
            pace.advance();
        }
        assert_eq!(pace.next_ns(), 1_000_001_000, "no rounding adds up");
        assert_eq!(pace.sleep(998_500_000), Duration::from_micros(1451));
        assert_eq!(pace.sleep(2_000_000_000), Duration::ZERO);
    }
}
