//! Floors: what no server on this host beats, measured with the least code that can do it.
//!
//! An absolute figure means little, because it moves between hosts and between runs. So each figure
//! has a floor that is measured in the same run: a server on raw epoll that has no frames, queues
//! or leases. Every floor is a function that pins a server thread to one CPU and a client thread to
//! another, and measures for about the time that it is given. The disk needs only one thread.
//!
//! | file | what |
//! |---|---|
//! | `cpus`, `pair` | the two CPUs, and the two threads pinned to them |
//! | `latency` | percentiles from an `hdrhistogram` |
//! | `client` | the ping-pong client and the streaming client |
//! | `epoll` | echo and sink servers, busy-polling or sleeping |
//! | `disk` | synced writes, also behind an echo |

pub mod client;
pub mod cpus;
pub mod disk;
pub mod epoll;
pub mod latency;
pub mod pair;

use std::time::{Duration, Instant};

pub use client::ClientWait;
pub use cpus::CpuPair;
pub use latency::Latency;

/// How much was done in some time.
#[derive(Clone, Copy, Debug)]
pub struct Throughput {
    /// Bytes or messages.
    pub count: u64,
    /// The time that they took.
    pub seconds: f64,
}

impl Throughput {
    /// Repeats `step` for `duration`, and until it has done something. A step returns its count.
    pub fn of<E>(duration: Duration, mut step: impl FnMut() -> Result<u64, E>) -> Result<Self, E> {
        let (began, mut count) = (Instant::now(), 0);
        while count == 0 || began.elapsed() < duration {
            count += step()?;
        }
        Ok(Self { count, seconds: began.elapsed().as_secs_f64() })
    }

    /// Bytes or messages a second.
    pub fn per_second(&self) -> f64 {
        self.count as f64 / self.seconds
    }
}
