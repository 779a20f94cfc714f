//! Scenarios of `ringway load`: steps with one or more loads each, and limits that make them useful
//! for tests.

mod file;
pub mod fit;
mod flags;
mod limits;
mod play;

use std::collections::BTreeSet;
use std::time::Duration;

pub use self::file::{parse, text};
pub use self::flags::LoadFlags;
pub use self::limits::{FOLLOWS, LimitFlags, Limits};
pub use self::play::{Played, Player};
use crate::load::Settings;

/// Steps that follow each other.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// What it shows, in a sentence.
    pub about: String,
    /// At least one.
    pub steps: Vec<Step>,
    /// What its author may not have meant.
    pub warnings: Vec<String>,
}

/// Loads that run at the same time.
#[derive(Clone, Debug)]
pub struct Step {
    /// Its name.
    pub name: String,
    /// The factor by which the rates grow until the server cannot follow.
    pub grow: Option<f64>,
    /// At least one.
    pub loads: Vec<Load>,
}

/// A load with its limits.
#[derive(Clone, Debug)]
pub struct Load {
    /// Its name, or nothing if its step has no other.
    pub name: String,
    /// What `ringway load` would do with these options.
    pub settings: Settings,
    /// The names of the options that were set.
    pub given: BTreeSet<String>,
    /// What it must keep.
    pub limits: Limits,
}

impl Scenario {
    /// Returns the settings of all loads.
    pub fn loads(&self) -> impl Iterator<Item = &Settings> {
        self.steps.iter().flat_map(|step| &step.loads).map(|load| &load.settings)
    }
}

impl Step {
    /// Returns the time of its longest load.
    pub fn time(&self) -> Duration {
        let times = self.loads.iter().map(|it| it.settings.warmup + it.settings.duration);
        times.max().unwrap_or_default()
    }
}
