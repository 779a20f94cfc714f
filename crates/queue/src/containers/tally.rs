//! Quantities that the stores of a shard count together.

use std::cell::Cell;
use std::rc::Rc;

/// The sum of a quantity over the stores of a shard.
pub(crate) type Total = Rc<Cell<usize>>;

/// The part that one store has in a [`Total`].
#[derive(Debug, Default)]
pub(crate) struct Tally {
    own: usize,
    total: Total,
}

impl Tally {
    /// Returns the part of this store.
    #[inline]
    pub fn own(&self) -> usize {
        self.own
    }

    /// Returns the sum over all stores of the shard.
    #[inline]
    pub fn total(&self) -> usize {
        self.total.get()
    }

    #[inline]
    pub fn add(&mut self, amount: usize) {
        self.own += amount;
        self.total.set(self.total.get() + amount);
    }

    #[inline]
    pub fn subtract(&mut self, amount: usize) {
        self.own -= amount;
        self.total.set(self.total.get() - amount);
    }

    /// Moves the part of this store to another total.
    pub fn join(&mut self, total: &Total) {
        self.total.set(self.total.get() - self.own);
        total.set(total.get() + self.own);
        self.total = total.clone();
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        self.subtract(self.own);
    }
}
