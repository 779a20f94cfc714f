//! The credit that a pool wants, and the credit that the server may still have.

use std::collections::HashMap;

use tokio::sync::watch;

/// Tells the sources of a pool how many unsettled jobs it may have.
#[derive(Default)]
pub struct Demand {
    wanted: watch::Sender<u32>,
    /// The highest credit that the server may have for each source.
    pub granted: HashMap<usize, u32>,
}

impl Demand {
    /// Returns the end for a [`Source`](super::Source).
    pub fn follow(&self) -> watch::Receiver<u32> {
        self.wanted.subscribe()
    }

    pub fn set(&self, wanted: u32) {
        self.wanted.send_if_modified(|credit| std::mem::replace(credit, wanted) != wanted);
    }

    /// Whether the server sends no more jobs than the pool wants.
    pub fn is_in_force(&self) -> bool {
        let wanted = *self.wanted.borrow();
        self.granted.values().all(|granted| *granted <= wanted)
    }
}
