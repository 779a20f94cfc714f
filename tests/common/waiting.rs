//! How the tests of all crates wait for a condition.
#![allow(dead_code, reason = "each suite uses a part")]

use std::time::{Duration, Instant};

/// Only a test that fails waits so long, so it can be enough for the busiest host.
const PATIENCE: Duration = Duration::from_secs(90);

/// Waits until the condition holds.
#[track_caller]
pub fn until(what: &str, holds: impl FnMut() -> bool) {
    within(what, PATIENCE, holds);
}

/// Waits until `look` finds something, and returns that.
#[track_caller]
pub fn found<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let mut found = None;
    until(what, || {
        found = look();
        found.is_some()
    });
    found.expect("the wait has ended")
}

/// Waits until the condition holds, and returns how long that took. It is for promised times.
#[track_caller]
pub fn within(what: &str, limit: Duration, mut holds: impl FnMut() -> bool) -> Duration {
    let began = Instant::now();
    while !holds() {
        let waited = began.elapsed();
        assert!(waited < limit, "waited {limit:?} in vain: {what}");
        // Many conditions start a process, so a long wait asks less often.
        std::thread::sleep(waited.clamp(Duration::from_millis(5), Duration::from_millis(20)));
    }
    began.elapsed()
}
