//! The line on a terminal that says what happens during long work.

use std::cell::Cell;
use std::io::{IsTerminal, Write, stderr};

/// A line on stderr that is written anew each time, and removed when this is dropped. There is none
/// if stderr is no terminal.
#[derive(Debug)]
pub struct Live {
    is_shown: bool,
    has_text: Cell<bool>,
}

impl Default for Live {
    fn default() -> Self {
        Self { is_shown: stderr().is_terminal(), has_text: Cell::new(false) }
    }
}

impl Live {
    /// Replaces the line. It is cut off at the edge: a terminal can go back to the beginning of one
    /// line, but not of two.
    pub fn show(&self, text: &str) {
        if self.is_shown {
            self.has_text.set(!text.is_empty());
            let _ = write!(stderr(), "\r\x1b[K\x1b[?7l{text}\x1b[?7h");
        }
    }
}

impl Drop for Live {
    fn drop(&mut self) {
        // Without a text of its own, the line is that of another one.
        if self.has_text.get() {
            self.show("");
        }
    }
}
