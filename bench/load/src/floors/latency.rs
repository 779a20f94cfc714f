//! Percentiles of a measurement, in nanoseconds.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::load::timeline::Latencies;

/// Percentiles of many latencies, nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Latency {
    /// How many were measured.
    pub count: u64,
    /// The median.
    pub p50: u64,
    /// The 90th percentile.
    pub p90: u64,
    /// The 95th percentile.
    #[serde(default)]
    pub p95: u64,
    /// The 99th percentile.
    pub p99: u64,
    /// The 99.9th percentile.
    pub p999: u64,
    /// The longest.
    pub max: u64,
}

/// Makes round trips for `duration` after a warm-up, at least one, and returns how long they took.
pub fn of_trips<E>(
    duration: Duration,
    mut trip: impl FnMut() -> Result<(), E>,
) -> Result<Latency, E> {
    let warm = Instant::now() + duration / 10;
    while Instant::now() < warm {
        trip()?;
    }
    let mut all = Latencies::<3>::default();
    let mut began = Instant::now();
    let ends = began + duration;
    // The end of one round trip is the beginning of the next: one clock read a trip.
    while all.0.is_empty() || began < ends {
        trip()?;
        let ended = Instant::now();
        all.record((ended - began).as_nanos() as u64, 1);
        began = ended;
    }
    Ok(Latency::of(&all.0))
}

impl Latency {
    /// The names of the percentiles, each with the share of the requests that it covers.
    pub const NAMES: [(&str, f64); 6] =
        [("p50", 0.5), ("p90", 0.9), ("p95", 0.95), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)];

    /// Returns the percentiles in the order of their names.
    pub fn all(&self) -> [u64; 6] {
        [self.p50, self.p90, self.p95, self.p99, self.p999, self.max]
    }

    /// The percentiles of a histogram; all are 0 if it is empty.
    pub fn of(histogram: &Histogram<u64>) -> Self {
        let at = |quantile| histogram.value_at_quantile(quantile);
        Self {
            count: histogram.len(),
            p50: at(0.5),
            p90: at(0.9),
            p95: at(0.95),
            p99: at(0.99),
            p999: at(0.999),
            max: histogram.max(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_of_a_ramp() {
        let mut histogram = Histogram::new(3).expect("valid digits");
        (1..=1000).for_each(|latency_ns| histogram.record(latency_ns).expect("it resizes"));
        let expected =
            Latency { count: 1000, p50: 500, p90: 900, p95: 950, p99: 990, p999: 999, max: 1000 };
        assert_eq!(Latency::of(&histogram), expected);
    }

    #[test]
    fn trips_are_timed_from_end_to_end() {
        let mut trips = 0;
        let nap = Duration::from_millis(2);
        let latency = of_trips(10 * nap, || {
            trips += 1;
            std::thread::sleep(nap);
            Ok::<_, ()>(())
        });
        let latency = latency.expect("no trip fails");
        assert!(latency.count < trips, "the warm-up is not counted");
        assert!(latency.p50 >= 2_000_000 && latency.p50 <= latency.max, "{latency:?}");
    }

    #[test]
    fn a_trip_longer_than_the_time_is_still_measured_and_a_failed_one_ends_it() {
        let nothing = Duration::ZERO;
        assert_eq!(of_trips(nothing, || Ok::<_, ()>(())).expect("no trip fails").count, 1);
        assert_eq!(of_trips(nothing, || Err("gone")), Err("gone"));
    }
}
