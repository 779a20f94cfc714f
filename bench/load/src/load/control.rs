//! What the coordinator and the threads of a run share: the clock, the end of a stage, and counters
//! for the live line. Results pass through joining the threads, so relaxed atomics suffice.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Instant;

/// What the threads do in a stage.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Task {
    /// Put so many messages on each connection, into each of its queues.
    Fill(u64),
    /// Take so many messages on each connection, from each of its queues.
    Empty(u64),
    /// Do the run's operation until [`Control::until_ns`].
    #[default]
    Run,
}

/// A task with its times. Threads follow them by themselves, also while the coordinator waits for
/// a frozen server.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stage {
    /// What is done.
    pub task: Task,
    /// When the schedule of an open loop starts.
    pub start_ns: u64,
    /// When the measurement begins; `u64::MAX` for never.
    pub from_ns: u64,
    /// How long earlier stages were measured.
    pub earlier_ns: u64,
}

/// The clock of a run, and the end of its stage.
pub struct Control<'a> {
    epoch: Instant,
    until_ns: AtomicU64,
    interrupted: &'a AtomicBool,
}

impl<'a> Control<'a> {
    /// Starts the clock.
    pub fn new(interrupted: &'a AtomicBool) -> Self {
        Self { epoch: Instant::now(), until_ns: AtomicU64::new(u64::MAX), interrupted }
    }

    /// Nanoseconds since the run was set up.
    #[inline]
    pub fn now(&self) -> u64 {
        // 584 years fit; the cast cuts nothing off.
        self.epoch.elapsed().as_nanos() as u64
    }

    /// Returns the time from which on threads only finish what is in flight.
    #[inline]
    pub fn until_ns(&self) -> u64 {
        if self.is_interrupted() {
            self.stop();
        }
        self.until_ns.load(Relaxed)
    }

    /// Sets the end of the next stage.
    pub fn run_until(&self, until_ns: u64) {
        self.until_ns.store(until_ns, Relaxed);
    }

    /// Ends the stage now.
    pub fn stop(&self) {
        self.until_ns.fetch_min(self.now(), Relaxed);
    }

    /// Returns true after Ctrl-C.
    #[inline]
    pub fn is_interrupted(&self) -> bool {
        self.interrupted.load(Relaxed)
    }
}

/// One thread's counters, written by it alone and read by the coordinator.
#[derive(Default)]
#[repr(align(128))]
pub struct Published {
    /// Operations done, in messages.
    pub messages: AtomicU64,
    /// Messages of refused requests.
    pub refused: AtomicU64,
    /// Messages of failed requests, and lost connections.
    pub failed: AtomicU64,
}
