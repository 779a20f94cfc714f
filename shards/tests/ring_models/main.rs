//! Loom tries the interleavings and stale reads of the protocols between threads.
//!
//! The parked flag, the handoffs, the thread's end of a lane and the proposals are the files that
//! the server runs. This crate provides the modules that they import, with loom's atomics, rings of
//! one slot, and a model of rtrb, into which loom cannot see.
//!
//! A lost wake-up shows as a deadlock. Each model must also fail when an ordering is weakened.

extern crate self as rtrb;

mod doorbells;
mod handoffs;
mod lanes;
mod machine;
mod proposals;
mod ring;

use std::cell::Cell;

use proposals::queue;
use ring::{Consumer, Producer, PushError, RingBuffer};
use ringway_shards::{origin, stats, storage};

mod limits {
    pub use ringway_shards::limits::*;
    pub const HANDOFF_SLOTS: usize = 1;
    pub const PROPOSAL_SLOTS: usize = 1;
    pub const SMALL_PROPOSALS_IN_FLIGHT_MAX: usize = PROPOSAL_SLOTS;
}

/// The accesses that a run makes relaxed.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Weakened {
    Nothing,
    Fences,
    /// The head and the tail of each ring.
    Indices,
    /// All flags, such as the one for a dropped end of a ring.
    Flags,
    /// The position that the cluster has committed.
    Commits,
}

const IS_CHILD: &str = "RING_MODEL_CHILD";

// All threads of a model run on the thread of its test.
thread_local! {
    static WEAKENED: Cell<Weakened> = const { Cell::new(Weakened::Nothing) };
    static SCHEDULES: Cell<u64> = const { Cell::new(0) };
}

/// Runs all schedules with up to so many preemptions, or with `LOOM_MAX_PREEMPTIONS`.
fn check(model: fn(), preemptions: usize, weakened: Weakened) {
    if weakened != Weakened::Nothing && std::env::var_os(IS_CHILD).is_none() {
        return check_in_child();
    }
    WEAKENED.set(weakened);
    SCHEDULES.set(0);
    let mut builder = loom::model::Builder::new();
    builder.preemption_bound.get_or_insert(preemptions);
    builder.check(move || {
        SCHEDULES.set(SCHEDULES.get() + 1);
        model();
    });
    println!("{} schedules", SCHEDULES.get());
}

/// Runs the current test in another process, and repeats its panic. Loom aborts when it unwinds the
/// other threads of a model that has failed.
fn check_in_child() {
    let (program, thread) = (std::env::current_exe().expect("it runs"), std::thread::current());
    let mut child = std::process::Command::new(program);
    child.args([thread.name().expect("it is a test"), "--exact", "--nocapture"]).env(IS_CHILD, "1");
    let said = child.output().expect("it starts").stderr;
    let said = String::from_utf8_lossy(&said);
    assert!(!said.contains("panicked"), "{said}");
}
