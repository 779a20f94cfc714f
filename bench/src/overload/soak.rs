//! Half of the highest rate for a long time: the memory and descriptors of the server may not grow.
//!
//! The load comes in stretches, each with its own connections and queues. Between them the server
//! has no clients, and what it still holds is compared with what it held before.

use std::fmt;
use std::fs;
use std::io;
use std::time::{Duration, Instant};

use super::neighbours::{prepare, rate, run as load};
use ringway_measure::runner::figure::{Failure, Figure};
use ringway_measure::runner::process::{descriptors, resident_bytes};
use ringway_measure::runner::server::Server;
use ringway_measure::runner::subject::Bench;

/// Stretches of a soak, unless they would be longer than this.
const STRETCHES: u32 = 30;
const STRETCH_MAX: Duration = Duration::from_secs(60);
/// After a stretch the server closes what was left to it.
const SETTLES: Duration = Duration::from_millis(200);

/// What the server had between two stretches.
#[derive(Clone, Copy, Debug)]
struct Sample {
    seconds: f64,
    resident_bytes: u64,
    descriptors: usize,
    /// Requests that its driver waits for.
    requests: usize,
}

/// What a soak found.
#[derive(Debug)]
pub struct Soak {
    samples: Vec<Sample>,
    messages: f64,
}

/// Loads one server for `duration`.
///
/// # Errors
/// When something does not run, or a client is refused anything.
pub fn run(bench: &Bench, duration: Duration) -> Result<Soak, Failure> {
    let rate = rate(bench)?;
    let server = Server::one_shard(&[], bench, &[])?;
    let stretch = (duration / STRETCHES).min(STRETCH_MAX);
    let (began, mut soak) = (Instant::now(), Soak { samples: Vec::new(), messages: 0.0 });
    while began.elapsed() < duration {
        let report = load(bench, prepare(bench, &server, Some(rate), stretch)?, || Ok(()))?;
        std::thread::sleep(SETTLES);
        soak.messages += report.messages as f64;
        soak.samples.push(Sample {
            seconds: began.elapsed().as_secs_f64(),
            resident_bytes: resident_bytes(server.id())?,
            descriptors: descriptors(server.id())?,
            requests: requests_in_kernel(server.id())?,
        });
    }
    Ok(soak)
}

/// Requests that the rings of `process` wait for, and descriptors that it watches with epoll.
fn requests_in_kernel(process: u32) -> io::Result<usize> {
    let mut requests = 0;
    for entry in fs::read_dir(format!("/proc/{process}/fd"))? {
        let entry = entry?;
        let start = match fs::read_link(entry.path()).unwrap_or_default().to_str() {
            Some("anon_inode:[io_uring]") => "op=",
            Some("anon_inode:[eventpoll]") => "tfd:",
            _ => continue,
        };
        let number = entry.file_name();
        let told = fs::read_to_string(format!("/proc/{process}/fdinfo/{}", number.display()))?;
        requests += told.lines().filter(|line| line.trim_start().starts_with(start)).count();
    }
    Ok(requests)
}

impl Soak {
    /// Bytes that resident memory grows by in an hour: the slope of the line that fits best, over
    /// the second half, when every pool has its size.
    fn bytes_an_hour(&self) -> f64 {
        let samples = &self.samples[self.samples.len() / 2..];
        let count = samples.len() as f64;
        let mean = |value: fn(&Sample) -> f64| samples.iter().map(value).sum::<f64>() / count;
        let (seconds, bytes) = (mean(|s| s.seconds), mean(|s| s.resident_bytes as f64));
        let (mut rise, mut run) = (0.0, 0.0);
        for sample in samples {
            let off = sample.seconds - seconds;
            rise += off * (sample.resident_bytes as f64 - bytes);
            run += off * off;
        }
        if run > 0.0 { 3600.0 * rise / run } else { 0.0 }
    }

    /// Whether the server ended with more descriptors or requests than after the first stretch.
    #[must_use]
    pub fn keeps_something(&self) -> bool {
        let ends = self.samples.first().zip(self.samples.last());
        ends.is_some_and(|(first, last)| {
            last.descriptors > first.descriptors || last.requests > first.requests
        })
    }
}

impl fmt::Display for Soak {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((first, last)) = self.samples.first().zip(self.samples.last()) else {
            return write!(out, "nothing was measured");
        };
        let size = |bytes| Figure::ResidentBytes.show(bytes);
        writeln!(
            out,
            "{:.0} s, {} stretches, {:.0} million operations",
            last.seconds,
            self.samples.len(),
            self.messages / 1e6
        )?;
        writeln!(
            out,
            "resident memory: {} after the first, {} after the last; \
             over the second half {} an hour",
            size(first.resident_bytes as f64),
            size(last.resident_bytes as f64),
            size(self.bytes_an_hour()),
        )?;
        writeln!(out, "descriptors: {} and {}", first.descriptors, last.descriptors)?;
        write!(out, "requests in the kernel: {} and {}", first.requests, last.requests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One sample a minute.
    fn soak(resident: &[u64], descriptors: &[usize]) -> Soak {
        let sample = |(minute, (bytes, descriptors)): (usize, (&u64, &usize))| Sample {
            seconds: 60.0 * minute as f64,
            resident_bytes: *bytes,
            descriptors: *descriptors,
            requests: 3,
        };
        let samples = resident.iter().zip(descriptors).enumerate().map(sample).collect();
        Soak { samples, messages: 2e6 }
    }

    #[test]
    fn the_slope_is_of_the_second_half() {
        let grows = soak(&[0, 900_000, 1_000_000, 1_000_100, 1_000_200], &[9; 5]);
        assert_eq!(grows.bytes_an_hour().round(), 6000.0);
        assert_eq!(soak(&[5, 5, 5], &[9; 3]).bytes_an_hour(), 0.0);
        assert!(grows.to_string().contains("5.86 KiB an hour"), "{grows}");
    }

    #[test]
    fn what_is_kept_is_seen() {
        assert!(soak(&[1, 1], &[9, 10]).keeps_something());
        assert!(!soak(&[1, 1], &[9, 9]).keeps_something());
    }
}
