//! Gives up the privileges that only the start of a server needs.
//!
//! The kernel keeps capabilities by thread, and a new thread gets those of its creator. So the
//! process gives up most of them before it starts threads, and each shard gives up the rest.

use rustix::io;
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};

/// Capabilities that a process keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capabilities(CapabilitySet);

impl Capabilities {
    /// No capability.
    pub const NONE: Self = Self(CapabilitySet::empty());
    /// Using files whose owner is another user.
    pub const FILES_OF_OTHERS: Self = Self(CapabilitySet::DAC_OVERRIDE);
    /// Using the data directory of another user, and giving new files there to that user.
    pub const DATA_OF_OTHERS: Self = Self(CapabilitySet::DAC_OVERRIDE.union(CapabilitySet::CHOWN));

    /// Returns these and the one for locked memory, which io_uring may need for its buffers.
    pub fn with_locked_memory(self) -> Self {
        Self(self.0 | CapabilitySet::IPC_LOCK)
    }

    /// Gives up all other capabilities of the calling thread, for ever.
    pub fn keep(self) {
        let keep = || -> io::Result<()> {
            let mut sets = capabilities(None)?;
            sets.effective &= self.0;
            sets.permitted &= self.0;
            sets.inheritable = CapabilitySet::empty();
            set_capabilities(None, sets)
        };
        if let Err(error) = keep() {
            log::warn!("the privileges of the start cannot be given up: {error}");
        }
    }
}
