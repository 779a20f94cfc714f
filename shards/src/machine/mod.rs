//! The interface to Linux: everything that needs `unsafe` or that only Linux has.
//!
//! This is the only folder of the crate where `unsafe` is allowed. Each block has a SAFETY comment.
//! Code that handles messages uses this folder only through `world.rs`.
#![allow(unsafe_code)]

pub mod affinity;
pub mod buffer_rings;
pub mod capabilities;
pub mod cgroup;
pub mod clock;
pub mod deafness;
pub mod doorbell;
pub mod driver;
pub mod executor;
pub mod heap;
pub(crate) mod interface;
pub mod linux;
pub mod listeners;
pub mod loan;
pub mod memory_use;
pub mod names;
pub mod panics;
pub(crate) mod parcel;
mod parked;
mod plain;
pub mod probe;
pub mod ring;
pub mod sizing;
mod slices;
pub mod spilling;

pub use ringway_memory::{self as memory, pages};
pub use ringway_queue::wheel;

#[cfg(test)]
mod alone;
#[cfg(test)]
pub(crate) mod seccomp;

/// The primitives that `tests/ring_models` replaces with those of loom.
pub(crate) mod atomics {
    pub use std::sync::OnceLock;
    pub use std::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
    pub use std::thread::yield_now;
}
