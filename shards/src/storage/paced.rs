//! Writes a long file beside the logs, and syncs it in steps.
//!
//! One sync at the end would give the disk all bytes at once, and each sync of a log would wait
//! behind them.

use crate::limits::SYNC_STEP_BYTES;
use std::fs::File;
use std::io::{self, Write};

/// A file of which at most [`SYNC_STEP_BYTES`] are not synced.
#[derive(Debug)]
pub(super) struct Paced {
    file: File,
    unsynced_bytes: usize,
}

impl Paced {
    pub fn new(file: File) -> Self {
        Self { file, unsynced_bytes: 0 }
    }

    /// Syncs the rest and the metadata, and returns the file.
    pub fn finish(&self) -> io::Result<&File> {
        self.file.sync_all().map(|()| &self.file)
    }
}

impl Write for Paced {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced_bytes == SYNC_STEP_BYTES {
            self.file.sync_data()?;
            self.unsynced_bytes = 0;
        }
        let count = bytes.len().min(SYNC_STEP_BYTES - self.unsynced_bytes);
        let written = self.file.write(&bytes[..count])?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
