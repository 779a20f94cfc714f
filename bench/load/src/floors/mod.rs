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

pub use client::ClientWait;
pub use cpus::CpuPair;
pub use latency::Latency;

/// A one-way stream into a server that drops it.
#[derive(Clone, Copy, Debug)]
pub struct Stream {
    /// Bytes the server read, all of them.
    pub bytes: u64,
    /// From the first write until the server had read the last byte.
    pub seconds: f64,
}

impl Stream {
    /// Bytes a second.
    pub fn bytes_per_second(&self) -> f64 {
        self.bytes as f64 / self.seconds
    }
}
