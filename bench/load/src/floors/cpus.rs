//! The two CPUs of a measurement: one for the server, one for what drives it.
//!
//! CPUs come from the set this process is allowed, never from absolute numbers, so that a cpuset or
//! an affinity mask is respected. With one allowed CPU everything still runs: both sides share it
//! and give it up to each other instead of spinning.

use std::io;

use ringway_shards::machine::affinity::allowed_cpus;
use serde::Serialize;

/// Where the server and the client of a measurement run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct CpuPair {
    /// The CPU of the server.
    pub server: usize,
    /// The CPU of the client.
    pub client: usize,
}

const UNKNOWN: &str = "this host does not tell which CPUs the process may use";

impl CpuPair {
    /// The CPUs asked for, or the first two this thread may use.
    ///
    /// # Errors
    /// When the allowed set is unknown, or a CPU that was asked for is not in it.
    pub fn choose(server: Option<usize>, client: Option<usize>) -> Result<Self, String> {
        let allowed = allowed_cpus().map_err(|_| UNKNOWN)?;
        Self::from_allowed(&allowed, server, client)
    }

    fn from_allowed(
        allowed: &[usize],
        server: Option<usize>,
        client: Option<usize>,
    ) -> Result<Self, String> {
        for asked in [server, client].into_iter().flatten() {
            if !allowed.contains(&asked) {
                return Err(format!("CPU {asked} is not allowed here; allowed: {allowed:?}"));
            }
        }
        let first_but = |taken: Option<usize>| {
            let free = allowed.iter().copied().find(|cpu| Some(*cpu) != taken);
            free.or(allowed.first().copied()).ok_or(UNKNOWN)
        };
        let server = server.map_or_else(|| first_but(client), Ok)?;
        let client = client.map_or_else(|| first_but(Some(server)), Ok)?;
        Ok(Self { server, client })
    }

    /// Both as `--cpus` wants them.
    pub fn list(&self) -> String {
        match self.is_shared() {
            true => self.server.to_string(),
            false => format!("{},{}", self.server, self.client),
        }
    }

    /// Both sides run on one CPU, so neither may spin.
    pub fn is_shared(&self) -> bool {
        self.server == self.client
    }

    /// One sentence for a person when the figures cannot mean what they should.
    pub fn warning(&self) -> Option<String> {
        self.is_shared().then(|| {
            format!(
                "server and client share CPU {}: the figures show a scheduler, not a floor",
                self.server
            )
        })
    }

    /// One round of waiting in a loop that polls.
    #[inline]
    pub fn pause(&self) {
        if self.is_shared() {
            std::thread::yield_now();
        } else {
            std::hint::spin_loop();
        }
    }
}

/// Pins the calling thread to `cpu`.
///
/// # Errors
/// When the kernel refuses, with the CPU in the sentence.
pub fn pin_to(cpu: usize) -> io::Result<()> {
    let is_pinned = core_affinity::set_for_current(core_affinity::CoreId { id: cpu });
    let refusal = || io::Error::other(format!("cannot pin a thread to CPU {cpu}"));
    is_pinned.then_some(()).ok_or_else(refusal)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(allowed: &[usize], server: Option<usize>, client: Option<usize>, wanted: &str) {
        let got = match CpuPair::from_allowed(allowed, server, client) {
            Ok(pair) => format!("{} {}", pair.server, pair.client),
            Err(told) => told,
        };
        assert_eq!(got, wanted, "allowed {allowed:?}, asked {server:?} {client:?}");
    }

    #[test]
    fn pairs_come_from_the_allowed_set() {
        check(&[0, 1], None, None, "0 1");
        check(&[4, 9, 11], None, None, "4 9");
        check(&[0, 1], Some(1), None, "1 0");
        check(&[0, 1], None, Some(0), "1 0");
        check(&[0, 1, 2], Some(2), Some(2), "2 2");
        check(&[3], None, None, "3 3");
        check(&[0, 1], Some(7), None, "CPU 7 is not allowed here; allowed: [0, 1]");
        check(&[], None, None, "this host does not tell which CPUs the process may use");
    }

    #[test]
    fn one_cpu_is_said_aloud() {
        assert!(CpuPair { server: 3, client: 3 }.warning().is_some());
        assert!(CpuPair { server: 3, client: 4 }.warning().is_none());
    }
}
