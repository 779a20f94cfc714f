//! The queues in memory, which are a crate of their own.

pub use ringway_queue::*;
