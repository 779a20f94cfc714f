//! Where a server keeps its queues: in the directory of `--data`, only in memory, or by default in
//! the user's directory for state.

use std::env;
use std::fmt::Display;
use std::path::PathBuf;

use super::Settings;
use crate::failure::Failure;

/// The remedy if the default directory cannot be used.
pub const CHOOSE: &str =
    "name a directory with --data DIR, or give --in-memory to lose all messages at each stop";

fn refusal(sentence: impl Display) -> Failure {
    Failure::usage(sentence, CHOOSE)
}

/// The sources of a setting, from the weakest one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum Source {
    #[default]
    File,
    Variable,
    Flag,
}

impl Settings {
    /// Lets the setting from the stronger source decide between a directory and memory.
    pub(super) fn choose_storage(&mut self, [data, memory]: [Source; 2]) -> Result<(), Failure> {
        match &self.data {
            Some(_) if self.in_memory && data == memory => {
                return Err(Failure::usage("both --data and --in-memory are set", "remove one"));
            }
            Some(_) if self.in_memory && data < memory => self.data = None,
            Some(path) if path.as_os_str().is_empty() => return Err(refusal("data: it is empty")),
            Some(_) => self.in_memory = false,
            // The command line treats an empty variable as a missing one.
            None if !self.in_memory && env::var_os("RINGWAY_DATA").is_some() => {
                return Err(refusal("RINGWAY_DATA is empty"));
            }
            None => {}
        }
        Ok(())
    }

    /// Chooses the default directory, unless the user has made a choice. Returns true if it did.
    pub fn store_by_default(&mut self) -> Result<bool, Failure> {
        if self.in_memory || self.data.is_some() {
            return Ok(false);
        }
        let is_usable = |path: &PathBuf| path.is_absolute();
        let state = env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(is_usable);
        let state = state.or_else(|| Some(env::home_dir().filter(is_usable)?.join(".local/state")));
        let state = state.ok_or_else(|| refusal("this user has no home for the data directory"))?;
        self.data = Some(state.join("ringway"));
        Ok(true)
    }
}

/// Refuses the default directory to a server on any free port. That is usually the server of a
/// test, which must neither find nor leave messages there.
pub fn check_port(port: u16) -> Result<(), Failure> {
    match port {
        0 => Err(refusal("a server on port 0 does not use the default data directory")),
        _ => Ok(()),
    }
}
