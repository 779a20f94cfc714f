//! A counter that other threads can read.

use std::sync::atomic::{AtomicU64, Ordering};

/// A number with one writer. Readers see a recent value. Values of several figures may come from
/// slightly different times.
#[derive(Debug, Default)]
pub struct Figure(AtomicU64);

impl Figure {
    /// Adds `number`. Only the owning shard may call this, because it is a load and a store, not an
    /// atomic addition.
    #[inline]
    pub fn add(&self, number: u64) {
        self.0.store(self.0.load(Ordering::Relaxed).wrapping_add(number), Ordering::Relaxed);
    }

    /// Sets the value. Only the owning shard may call this.
    #[inline]
    pub fn set(&self, number: u64) {
        self.0.store(number, Ordering::Relaxed);
    }

    /// Sets the value to `number` if that is larger. Only the owning shard may call this.
    #[inline]
    pub fn raise(&self, number: u64) {
        if number > self.get() {
            self.set(number);
        }
    }

    /// Returns a recent value.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
