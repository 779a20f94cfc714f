//! Divides the rate of a subscription among the parts of a spread queue, as they ask for it.

use crate::queue::Allowance;

const SECOND_NS: u64 = 1_000_000_000;

/// The rate of one subscription. Each allowance reserves the next free stretch of time.
#[derive(Debug)]
pub(super) struct Pace {
    rate: u64,
    /// The messages of a tenth of a second, which may go at once, and of one allowance.
    burst: u64,
    portion: u32,
    /// When all reserved messages are due at an even pace, in nanoseconds times `rate`.
    due: u128,
}

impl Pace {
    pub fn new(rate: u32, parts: usize) -> Self {
        let burst = (rate / 10).max(1);
        let portion = (burst / parts as u32).max(1);
        Self { rate: rate.max(1).into(), burst: burst.into(), portion, due: 0 }
    }

    /// Reserves time for some of the messages that wait in a part.
    pub fn reserve(&mut self, waiting: u32, now_ns: u64) -> Allowance {
        let (messages, rate) = (waiting.min(self.portion), u128::from(self.rate));
        let now = u128::from(now_ns) * rate;
        self.due = self.due.max(now) + u128::from(u64::from(messages) * SECOND_NS);
        let early = (self.due - now).saturating_sub((self.burst * SECOND_NS).into());
        Allowance { messages, delay_ns: early.div_ceil(rate) as u64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenth_of_a_second_goes_at_once_and_the_rest_evenly() {
        let mut pace = Pace::new(1_000, 4);
        let delays_ms = [(); 6].map(|()| pace.reserve(500, 7).delay_ns / 1_000_000);
        assert_eq!(delays_ms, [0, 0, 0, 0, 25, 50]);
        assert_eq!(pace.reserve(3, 9 * SECOND_NS), Allowance { messages: 3, delay_ns: 0 });
    }

    #[test]
    fn many_parts_do_not_exceed_a_low_rate() {
        let mut pace = Pace::new(1, 12);
        let delays = [(); 3].map(|()| pace.reserve(500, 0));
        assert_eq!(delays, [0, 1, 2].map(|s| Allowance { messages: 1, delay_ns: s * SECOND_NS }));
    }
}
