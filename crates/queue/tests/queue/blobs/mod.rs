//! Blobs: payloads that are too long for a message.

mod comes;
mod ends;
mod refused;
pub mod stage;
