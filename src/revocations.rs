//! The revoked tokens that a host of a cluster has learned of.
//!
//! The cluster stores them only while it has a majority. So the host also keeps them in a file of
//! its data directory, and passes them on after a restart, whatever its file of users says then.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use ringway_gateway::resources::Monitor;

const FILE: &str = "revoked-tokens";

pub struct Revocations {
    folder: PathBuf,
    /// Those that the file has.
    stored: BTreeSet<u64>,
    /// How many the server has applied.
    pub applied: usize,
}

impl Revocations {
    /// Reads the file, and tells the monitor its revocations.
    pub fn open(folder: &Path, monitor: &Monitor) -> Self {
        let bytes = fs::read(folder.join(FILE)).unwrap_or_else(|error| {
            if error.kind() != ErrorKind::NotFound {
                log::error!("cannot read {FILE} in the data directory: {error}");
            }
            Vec::new()
        });
        // A crash can leave a part of a line, which names no token.
        let text = String::from_utf8_lossy(&bytes);
        let whole = text.lines().filter(|line| line.len() == 16);
        let stored = BTreeSet::from_iter(whole.filter_map(|it| u64::from_str_radix(it, 16).ok()));
        monitor.note_revoked(stored.iter().copied());
        Self { folder: folder.to_owned(), stored, applied: 0 }
    }

    /// Adds those to the file that it lacks.
    pub fn store(&mut self, revoked: &BTreeSet<u64>) -> io::Result<()> {
        let new = revoked.difference(&self.stored).map(|token| format!("\n{token:016x}"));
        let lines = String::from_iter(new);
        if !lines.is_empty() {
            let mut file = File::options()
                .create(true)
                .append(true)
                .mode(0o600)
                .open(self.folder.join(FILE))?;
            file.write_all(lines.as_bytes())?;
            file.sync_all()?;
            File::open(&self.folder)?.sync_all()?;
            self.stored.extend(revoked);
        }
        Ok(())
    }
}
