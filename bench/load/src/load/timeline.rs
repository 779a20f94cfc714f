//! Histograms of latencies that can be saved and added, and a run's course over time.

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// Longest latency that is told from longer ones: an hour.
const LATENCY_NS_MAX: u64 = 3_600_000_000_000;
/// The first length of a span. It doubles whenever the spans run out, so that a run of any length
/// needs the same memory.
const SPAN_NS: u64 = 100_000_000;
const SPANS_MAX: u64 = 600;

/// Latencies in nanoseconds, with so many significant digits. It is saved as `ns:count ns:count`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Latencies<const DIGITS: u8>(pub Histogram<u64>);

impl<const DIGITS: u8> Default for Latencies<DIGITS> {
    fn default() -> Self {
        Self(Histogram::new(DIGITS).expect("there are at most 5 digits"))
    }
}

impl<const DIGITS: u8> Latencies<DIGITS> {
    /// Counts so many requests with this latency.
    #[inline]
    pub fn record(&mut self, ns: u64, count: u64) {
        self.0.record_n(ns.min(LATENCY_NS_MAX), count).expect("the histogram grows");
    }

    /// Adds all of another one.
    pub fn add(&mut self, other: &Self) {
        self.0.add(&other.0).expect("the histogram grows");
    }
}

impl<const DIGITS: u8> From<Latencies<DIGITS>> for String {
    fn from(Latencies(histogram): Latencies<DIGITS>) -> Self {
        let pairs = histogram.iter_recorded();
        let pairs = pairs.map(|it| format!("{}:{}", it.value_iterated_to(), it.count_at_value()));
        Vec::from_iter(pairs).join(" ")
    }
}

impl<const DIGITS: u8> TryFrom<String> for Latencies<DIGITS> {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let mut latencies = Self::default();
        for (ns, count) in text.split_whitespace().map(|it| it.split_once(':').unwrap_or((it, "")))
        {
            latencies.record(ns.parse()?, count.parse()?);
        }
        Ok(latencies)
    }
}

/// The measured time, in spans of equal length.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Timeline {
    /// How often the length of a span has doubled.
    doublings: u8,
    /// From the beginning of the measurement on.
    pub spans: Vec<Span>,
}

/// The replies that arrived in a part of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Span {
    /// Operations done.
    pub messages: u64,
    /// Of all kinds of requests, to 6 %.
    pub latencies: Latencies<1>,
}

impl Span {
    /// Returns one span with the replies of several.
    pub fn sum<'a>(spans: impl IntoIterator<Item = &'a Self>) -> Self {
        spans.into_iter().fold(Self::default(), |mut sum, span| {
            sum.messages += span.messages;
            sum.latencies.add(&span.latencies);
            sum
        })
    }
}

impl Timeline {
    /// Returns the length of a span.
    pub fn span_ns(&self) -> u64 {
        SPAN_NS << self.doublings.min(30)
    }

    /// Returns the index of the span with this time, which it adds if necessary.
    #[inline]
    pub fn reach(&mut self, at_ns: u64) -> usize {
        while at_ns / self.span_ns() >= SPANS_MAX {
            self.double();
        }
        let index = (at_ns / self.span_ns()) as usize;
        if index >= self.spans.len() {
            self.spans.resize_with(index + 1, Span::default);
        }
        index
    }

    /// Adds a timeline that began so much later.
    pub fn add(&mut self, other: &Self, later_ns: u64) {
        while self.doublings < other.doublings {
            self.double();
        }
        for (number, span) in (0..).zip(&other.spans) {
            let at = self.reach(later_ns + number * other.span_ns() + other.span_ns() / 2);
            self.spans[at] = Span::sum([&self.spans[at], span]);
        }
    }

    /// Makes it so long. The last span includes a short rest, whose rate would be mostly noise.
    pub fn end_at(&mut self, end_ns: u64) {
        let last = self.reach(end_ns.saturating_sub(self.span_ns() / 2));
        let rest = self.spans.split_off(last);
        self.spans.push(Span::sum(&rest));
    }

    #[cold]
    fn double(&mut self) {
        self.spans = self.spans.chunks(2).map(Span::sum).collect();
        self.doublings += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_timeline_stays_small_and_loses_nothing_when_it_is_saved_and_added() {
        let (mut long, mut both) = (Timeline::default(), Timeline::default());
        for tenth in 0..36_000 {
            let at = long.reach(tenth * SPAN_NS);
            long.spans[at].messages += 1;
            long.spans[at].latencies.record(tenth, 2);
        }
        let text = serde_json::to_string(&long).expect("it is written");
        both.add(&serde_json::from_str(&text).expect("it is read"), 0);
        assert_eq!(Span::sum(&both.spans).latencies.0, Span::sum(&long.spans).latencies.0);
        both.add(&long, long.span_ns());
        assert!(both.spans.len() <= 600 && Span::sum(&both.spans).messages == 72_000);
        assert_eq!((both.spans[0].messages, both.spans[1].messages), (64, 128));
    }
}
