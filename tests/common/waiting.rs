//! How the tests of all crates wait for a condition.
#![allow(dead_code, reason = "each suite uses a part")]

use std::fmt::{Debug, Display};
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
        std::thread::sleep(next_pause(what, limit, began));
    }
    began.elapsed()
}

/// Repeats an attempt until it succeeds, and returns its value. A failure shows the last error.
#[track_caller]
pub fn succeeds<T, E: Display>(
    what: &str,
    limit: Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> T {
    let began = Instant::now();
    loop {
        let pause = match attempt() {
            Ok(value) => return value,
            Err(last) => next_pause(format_args!("{what}; last seen: {last}"), limit, began),
        };
        std::thread::sleep(pause);
    }
}

/// Waits until `look` returns the wanted value. A failure shows the last value.
#[track_caller]
pub fn reaches<T: PartialEq + Debug>(
    what: &str,
    limit: Duration,
    wanted: T,
    mut look: impl FnMut() -> T,
) {
    succeeds(what, limit, || {
        let seen = look();
        if seen == wanted { Ok(()) } else { Err(format!("{seen:?} instead of {wanted:?}")) }
    });
}

/// Like [`until`], in a task. The caller passes `sleep`, since not every crate depends on Tokio.
pub async fn until_async(
    what: &str,
    sleep: impl AsyncFn(Duration),
    mut holds: impl AsyncFnMut() -> bool,
) {
    let began = Instant::now();
    while !holds().await {
        sleep(next_pause(what, PATIENCE, began)).await;
    }
}

/// Returns the pause before the next attempt, or fails the test if the limit has passed.
#[track_caller]
fn next_pause(what: impl Display, limit: Duration, began: Instant) -> Duration {
    let waited = began.elapsed();
    assert!(waited < limit, "waited {limit:?} in vain: {what}");
    // Many conditions start a process, so a long wait asks less often.
    waited.clamp(Duration::from_millis(5), Duration::from_millis(20))
}
