//! What can be measured, and where and for how long.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::figure::{Failure, Figures};
use crate::floors::CpuPair;

/// Where and how long things are measured.
#[derive(Clone, Debug)]
pub struct Bench {
    /// The program `ringway` whose server is measured.
    pub program: PathBuf,
    /// The CPU of servers and the CPU of loads.
    pub cpus: CpuPair,
    /// How long one load is measured.
    pub duration: Duration,
    /// How long an idle server is watched.
    pub idle: Duration,
    /// Large things are as small as possible: shows that everything runs, and measures nothing.
    pub is_quick: bool,
}

impl Bench {
    /// A fraction of a second each.
    pub fn quick(program: PathBuf, cpus: CpuPair) -> Self {
        let [duration, idle] = [200, 2000].map(Duration::from_millis);
        Self { program, cpus, duration, idle, is_quick: true }
    }

    /// Writes to stderr why the figures may mean little; `name` is the program that asks.
    pub fn warn(&self, name: &str) {
        if cfg!(debug_assertions) {
            eprintln!("{name}: this is a debug build, its figures mean nothing");
        }
        if let Some(warning) = self.cpus.warning() {
            eprintln!("{name}: {warning}");
        }
    }
}

/// Something that is measured: Ringway, a floor of the host, or another system.
pub trait Subject: fmt::Debug + Sync {
    /// Measures it once.
    ///
    /// # Errors
    /// When something is not installed or did not work, in a sentence.
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure>;
}
