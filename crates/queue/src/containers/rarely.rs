//! State that most queues never need. It reads as a constant until the first write, which allocates
//! memory for it. Until then it only costs a pointer.

use std::ops::{Deref, DerefMut};

use crate::containers::heap::Heap;

/// A type with a constant that equals its default value. The constant is read until the first
/// write.
pub(crate) trait Nothing: Default + 'static {
    /// The constant that is read before the first write.
    const NOTHING: &'static Self;
}

/// A value that is allocated when it is first written to.
#[derive(Debug)]
pub(crate) struct Rarely<T>(Option<Box<T>>);

impl<T> Rarely<T> {
    /// Creates a value that was not written to yet.
    pub const fn new() -> Self {
        Self(None)
    }

    /// Returns the value if it was written to.
    pub fn get(&self) -> Option<&T> {
        self.0.as_deref()
    }

    /// Takes the value out if it was written to. From then on it reads as the constant again.
    pub fn take(&mut self) -> Option<Box<T>> {
        self.0.take()
    }
}

impl<T> Default for Rarely<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Nothing> Deref for Rarely<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::NOTHING)
    }
}

impl<T: Nothing> DerefMut for Rarely<T> {
    #[inline]
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

impl<T: Heap> Heap for Rarely<T> {
    fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }
}
