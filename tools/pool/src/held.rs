//! Tells a program which job it holds, so that it cannot lose the job by putting it again.
//!
//! The environment of the program names a file with the value for the header `ringway-holds`. The
//! clients and the commands read it when they put a message with an id.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::FileExt;

use ringway_client::pool::Identity;
use rustix::fs::{MemfdFlags, memfd_create};

/// That file of one process. It is empty until the first job.
#[derive(Debug)]
pub struct HeldFile(File);

impl HeldFile {
    pub fn new() -> io::Result<Self> {
        Ok(Self(memfd_create("holds", MemfdFlags::CLOEXEC)?.into()))
    }

    /// Names the next job. Each value has the same length, so it replaces the last one.
    pub fn name(&self, job: Identity) {
        if let Err(error) = self.0.write_all_at(job.holds().as_bytes(), 0) {
            log::warn!("a worker cannot be told which job it holds: {error}");
        }
    }
}

impl AsRawFd for HeldFile {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}
