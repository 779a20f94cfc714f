//! The path of a request through a shard: its connection, its frames, where it is served, and how
//! it is carried out and answered.
//!
//! This code works on one connection or request at a time. `Shard::turn` calls it for each
//! connection that has work, and shows the order of the stages.

pub mod bindings;
pub mod connection;
pub mod decode;
pub mod dispatch;
pub mod handoff;
pub mod operations;
pub mod perform;
pub mod reply;
pub mod routes;

// These are not in `handoff.rs`, because `tests/ring_models` compiles that file with other rings.
#[cfg(test)]
mod handoff_tests;
