//! General data structures. They know nothing of queues.

pub(crate) mod bits;
pub(crate) mod figure;
pub(crate) mod heap;
pub mod ids;
pub(crate) mod index;
pub(crate) mod names;
pub(crate) mod packed;
pub(crate) mod pages;
pub(crate) mod random;
pub(crate) mod rarely;
pub(crate) mod rate;
pub(crate) mod slab;
pub(crate) mod surplus;
pub(crate) mod tally;
pub(crate) mod timer_queue;
pub(crate) mod tracker;
pub mod varint;
pub mod wheel;
