//! One measured quantity, its unit, and how it is shown.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// What was measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Figure {
    /// Messages a second; of operations, messages put, taken and acknowledged.
    MessagesPerSecond,
    /// Bytes of payload a second.
    BytesPerSecond,
    /// Median, nanoseconds.
    P50Ns,
    /// 99th percentile, nanoseconds.
    P99Ns,
    /// 99.9th percentile, nanoseconds.
    P999Ns,
    /// The longest, nanoseconds.
    MaxNs,
    /// One figure divided by another.
    Ratio,
    /// Time of one message when many go together, nanoseconds.
    NsPerMessage,
    /// Server CPU time of one message, nanoseconds.
    ServerCpuNsPerMessage,
    /// Messages for one second of server CPU time.
    MessagesPerServerCpuSecond,
    /// Bytes of memory for one message, without its payload.
    BytesBeyondPayload,
    /// Bytes of memory for a queue that is empty, its name included.
    BytesPerQueue,
    /// Bytes of memory for a connection that does nothing.
    BytesPerConnection,
    /// Time until a program has started, nanoseconds.
    StartNs,
    /// Time until a server has closed the connections of misbehaving clients, nanoseconds.
    ClosedNs,
    /// Share of one core, percent.
    CpuPercent,
    /// Resident memory, bytes.
    ResidentBytes,
    /// Bytes written to the disk for each byte of payload.
    WrittenPerByte,
    /// The most disk space for each byte of payload.
    SpacePerByte,
    /// The share of the busiest host in the bytes that hosts send to each other.
    SentShare,
    /// Disk space, bytes.
    DiskBytes,
}

impl Figure {
    /// Whether a higher value is better.
    pub fn is_better_high(self) -> bool {
        matches!(
            self,
            Self::MessagesPerSecond | Self::BytesPerSecond | Self::MessagesPerServerCpuSecond
        )
    }

    /// Returns by which share of `before` the value has become worse; below 0 if it is better.
    pub fn worsening(self, before: f64, after: f64) -> f64 {
        (if self.is_better_high() { before - after } else { after - before }) / before
    }

    /// Differences below this do not matter: one value counts as at least so much.
    pub fn negligible(self) -> f64 {
        match self {
            Self::CpuPercent => 0.5,
            Self::BytesPerConnection | Self::BytesPerQueue => 64.0,
            _ => 0.0,
        }
    }

    /// `value` with the unit a person reads.
    pub fn show(self, value: f64) -> String {
        match self {
            Self::MessagesPerSecond | Self::MessagesPerServerCpuSecond => {
                scaled(value, 1e3, &["/s", " K/s", " M/s", " G/s"])
            }
            Self::BytesPerSecond => scaled(value, 1e3, &[" B/s", " KB/s", " MB/s", " GB/s"]),
            Self::BytesBeyondPayload | Self::BytesPerConnection | Self::BytesPerQueue => {
                format!("{} B", digits(value))
            }
            Self::Ratio | Self::WrittenPerByte | Self::SpacePerByte | Self::SentShare => {
                format!("{} x", digits(value))
            }
            Self::CpuPercent => format!("{} %", digits(value)),
            Self::ResidentBytes | Self::DiskBytes => {
                scaled(value, 1024.0, &[" B", " KiB", " MiB", " GiB"])
            }
            // All others are times.
            _ => scaled(value, 1e3, &[" ns", " us", " ms", " s"]),
        }
    }
}

/// A number of things: `1.5 K`.
pub fn count(number: f64) -> String {
    scaled(number, 1e3, &["", " K", " M", " G"])
}

/// A time: `1.5 ms`. 0 stands for none.
pub fn time(ns: u64) -> String {
    if ns == 0 { "-".to_owned() } else { Figure::MaxNs.show(ns as f64) }
}

/// A share of 1: `50 %`.
pub fn percent(share: f64) -> String {
    format!("{:.0} %", 100.0 * share)
}

/// `value` in the largest unit in which it is at least 1.
pub fn scaled(value: f64, step: f64, units: &[&str]) -> String {
    let mut value = value;
    for unit in &units[..units.len() - 1] {
        if value.abs() < step {
            return digits(value) + unit;
        }
        value /= step;
    }
    digits(value) + units[units.len() - 1]
}

/// `value` with about three digits, as many as repeated measurements share.
pub fn digits(value: f64) -> String {
    let text = match value.abs() {
        100.0.. => format!("{value:.0}"),
        10.0..100.0 => format!("{value:.1}"),
        0.01..0.1 => format!("{value:.3}"),
        0.0001..0.01 => format!("{value:.4}"),
        _ => format!("{value:.2}"),
    };
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').into() } else { text }
}

/// Everything that one measurement gave.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Figures(BTreeMap<Figure, f64>);

impl Figures {
    /// The value of `figure`, if this measurement had it.
    pub fn get(&self, figure: Figure) -> Option<f64> {
        self.0.get(&figure).copied()
    }

    /// Adds `figure`, if `value` is known.
    pub fn with(mut self, figure: Figure, value: Option<f64>) -> Self {
        self.0.extend(value.map(|value| (figure, value)));
        self
    }

    /// Adds other figures. They replace those that both have.
    pub fn and(mut self, others: Self) -> Self {
        self.0.extend(others.0);
        self
    }

    /// Adds the server's CPU time of one message, if it is known, and its inverse.
    pub fn with_server_cpu(self, ns_per_message: Option<f64>) -> Self {
        let per_second = ns_per_message.filter(|ns| *ns > 0.0).map(|ns| 1e9 / ns);
        self.with(Figure::ServerCpuNsPerMessage, ns_per_message)
            .with(Figure::MessagesPerServerCpuSecond, per_second)
    }
}

impl<const N: usize> From<[(Figure, f64); N]> for Figures {
    fn from(figures: [(Figure, f64); N]) -> Self {
        Self(figures.into())
    }
}

/// Why a measurement gave nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// A program that is not ours is missing; the sentence says what to install.
    NotInstalled(String),
    /// It was tried and did not work.
    Failed(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotInstalled(told) | Self::Failed(told) => out.write_str(told),
        }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(figure: Figure, value: f64, wanted: &str) {
        assert_eq!(figure.show(value), wanted);
    }

    #[test]
    fn server_cpu_is_told_both_ways_round() {
        let figures = Figures::default().with_server_cpu(Some(250.0));
        assert_eq!(figures.get(Figure::ServerCpuNsPerMessage), Some(250.0));
        assert_eq!(figures.get(Figure::MessagesPerServerCpuSecond), Some(4e6));
        assert_eq!(Figures::default().with_server_cpu(None), Figures::default());
        let none = Figures::default().with_server_cpu(Some(0.0));
        assert_eq!(none.get(Figure::MessagesPerServerCpuSecond), None, "nothing divides by zero");
    }

    #[test]
    fn units() {
        check(Figure::MessagesPerSecond, 20_000_000.0, "20 M/s");
        check(Figure::MessagesPerSecond, 149_320.0, "149 K/s");
        check(Figure::BytesPerSecond, 3_123_000_000.0, "3.12 GB/s");
        check(Figure::P50Ns, 60.0, "60 ns");
        check(Figure::P50Ns, 5_912.0, "5.91 us");
        check(Figure::MaxNs, 3.2e9, "3.2 s");
        check(Figure::NsPerMessage, 14.96, "15 ns");
        check(Figure::ServerCpuNsPerMessage, -3.456, "-3.46 ns");
        check(Figure::BytesBeyondPayload, 36.42, "36.4 B");
        check(Figure::CpuPercent, 0.0158, "0.016 %");
        check(Figure::CpuPercent, 0.0033, "0.0033 %");
        check(Figure::CpuPercent, 0.5, "0.5 %");
        check(Figure::ResidentBytes, 30.0 * 1024.0 * 1024.0, "30 MiB");
    }
}
