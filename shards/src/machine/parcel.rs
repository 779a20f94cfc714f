//! Moves stores from one thread to another.
//!
//! A store is not `Send`, because it counts references without atomics. That is harmless if all
//! references to each counted value move together. Stores share such values in two ways:
//!
//! | with | values | why none is left behind |
//! |---|---|---|
//! | other stores | journal, cache, totals, scratch memory | a [`Bundle`] has its own |
//! | their shard | slices of segments, tickets, replies | the shard was dropped, or never served |

use std::fmt;

use ringway_queue::stores::Bundle;

/// A bundle of stores that any one thread may use.
#[derive(Default)]
pub(crate) struct Parcel(Bundle);

// SAFETY: no `Rc` within the bundle has a clone outside of it, as the table above shows, and the
// memory of segments comes from the global allocator.
unsafe impl Send for Parcel {}

impl Parcel {
    /// Wraps stores that have never served, or whose shard was dropped with its world.
    pub fn new(bundle: Bundle) -> Self {
        Self(bundle)
    }

    /// Lends the stores. The caller must keep no `Rc` and no slice of them.
    pub fn lend(&mut self) -> &mut Bundle {
        &mut self.0
    }

    /// Gives the stores to this thread.
    pub fn open(self) -> Bundle {
        self.0
    }
}

impl fmt::Debug for Parcel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|(partition, _)| partition)).finish()
    }
}
