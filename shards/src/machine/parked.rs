//! The parked flag, with which a shard goes to sleep without missing work.
//!
//! This file has only the protocol; `doorbell.rs` adds the eventfd. The atomics come from the
//! parent module, so that `tests/ring_models` can compile this file with loom and try every
//! interleaving.
//!
//! The flag and the ring's head follow Dekker's algorithm: each side writes its own word, executes
//! a fence, and then reads the other side's word.
//!
//! ```text
//! owner                              caller
//! parked = true                      push to the ring (changes its head)
//! fence(SeqCst)   <--- pairs with --->   fence(SeqCst)
//! check every ring                   if parked: ring the doorbell
//! ```
//!
//! The two fences are ordered. If the owner's is first, the caller sees `parked` and rings. If the
//! caller's is first, the owner sees the push and does not sleep. Both can happen, which costs one
//! needless wake-up, but at least one of them always happens.

use super::atomics::{AtomicBool, Ordering, fence};

/// Whether the owning shard sleeps or is about to.
#[derive(Debug)]
pub struct ParkedFlag {
    /// The owner writes `true`, and the owner or the one caller that rings writes `false`. All
    /// writes are swaps, so that they form one chain. A caller that is slow to clear the flag
    /// therefore cannot clear a later announcement without being told to ring. (The language would
    /// allow plain stores by the owner, but loom does not order a store against a swap. Compared
    /// with the system call for parking, a swap costs nothing.)
    parked: AtomicBool,
}

impl ParkedFlag {
    /// Creates the flag of a shard that is awake.
    pub fn new() -> Self {
        Self { parked: AtomicBool::new(false) }
    }

    /// For the owner: announces that it is about to sleep. It must check every ring once more after
    /// this. If one has work, it calls [`unpark`](Self::unpark) instead of sleeping.
    pub fn prepare_to_park(&self) {
        // Pairs with the load in `must_ring`: ordered by the fence below, so relaxed is enough.
        self.parked.swap(true, Ordering::Relaxed);
        // Pairs with the fence in `must_ring`.
        fence(Ordering::SeqCst);
    }

    /// For the owner: notes that it is awake, or did not go to sleep.
    pub fn unpark(&self) {
        // Pairs with the load in `must_ring`. A caller that still reads `true` rings needlessly,
        // and one that reads `false` is covered by the fences of the next `prepare_to_park`.
        self.parked.swap(false, Ordering::Relaxed);
    }

    /// For a caller, after its push: returns whether it must ring the doorbell.
    ///
    /// Only the first of several callers gets `true`. The other callers rely on its ring, so it
    /// must not omit it.
    #[must_use = "the caller that is told to ring is the only one that is told"]
    pub fn must_ring(&self) -> bool {
        // Pairs with the fence in `prepare_to_park`.
        fence(Ordering::SeqCst);
        // The load keeps the flag's cache line shared while the owner is awake, which is nearly
        // always; the swap runs only for an owner that sleeps. It pairs with the swaps of the other
        // callers, of whom one gets `true`, and with the owner's.
        self.parked.load(Ordering::Relaxed) && self.parked.swap(false, Ordering::Relaxed)
    }
}
