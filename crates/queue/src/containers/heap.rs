//! The bytes that structures have on the heap.
//!
//! Libraries for this visit each element. Here a collection counts only its own capacity, which
//! takes constant time. Its owner adds the memory of the elements, if these have any.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, VecDeque};

use ringway_memory::SegmentMemory;
use ringway_workflows::tree_bytes;

/// Control bytes of a hash table beside those of its entries.
const GROUP_BYTES: usize = 16;
/// Bytes of the counted reference to the memory of a segment.
const REFERENCE_BYTES: usize = 32;

/// A value that owns memory.
pub(crate) trait Heap {
    /// Returns the bytes that it has allocated, without its own size.
    fn heap_bytes(&self) -> usize;
}

/// Implements [`Heap`] as the sum of some fields, and of the elements of those after `each`.
macro_rules! heap {
    ($type:ty: $($field:tt),* $(; each $($list:tt),+)?) => {
        impl $crate::containers::heap::Heap for $type {
            fn heap_bytes(&self) -> usize {
                let parts: &[usize] = &[
                    $(self.$field.heap_bytes(),)*
                    $($(self.$list.iter().map(|it| it.heap_bytes()).sum(),)+)?
                ];
                parts.iter().sum()
            }
        }
    };
}

pub(crate) use heap;

impl<T: Heap> Heap for Option<T> {
    fn heap_bytes(&self) -> usize {
        self.as_ref().map_or(0, T::heap_bytes)
    }
}

impl<T: Heap> Heap for Box<T> {
    fn heap_bytes(&self) -> usize {
        size_of::<T>() + T::heap_bytes(self)
    }
}

impl Heap for Box<str> {
    fn heap_bytes(&self) -> usize {
        self.len()
    }
}

impl<T: Heap, const N: usize> Heap for [T; N] {
    fn heap_bytes(&self) -> usize {
        self.iter().map(T::heap_bytes).sum()
    }
}

impl<T> Heap for Vec<T> {
    fn heap_bytes(&self) -> usize {
        self.capacity() * size_of::<T>()
    }
}

impl<T> Heap for VecDeque<T> {
    fn heap_bytes(&self) -> usize {
        self.capacity() * size_of::<T>()
    }
}

impl<T> Heap for BinaryHeap<T> {
    fn heap_bytes(&self) -> usize {
        self.capacity() * size_of::<T>()
    }
}

impl<K, V, S> Heap for HashMap<K, V, S> {
    fn heap_bytes(&self) -> usize {
        match self.capacity() {
            0 => 0,
            entries => (entries + 1).next_power_of_two() * (size_of::<(K, V)>() + 1) + GROUP_BYTES,
        }
    }
}

impl<K, V> Heap for BTreeMap<K, V> {
    fn heap_bytes(&self) -> usize {
        // An emptied tree keeps its root.
        tree_bytes::<K, V>(self.len().max(1))
    }
}

impl<T> Heap for BTreeSet<T> {
    fn heap_bytes(&self) -> usize {
        tree_bytes::<T, ()>(self.len().max(1))
    }
}

impl Heap for SegmentMemory {
    fn heap_bytes(&self) -> usize {
        self.capacity() + REFERENCE_BYTES
    }
}
