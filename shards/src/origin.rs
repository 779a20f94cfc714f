//! The user and the connection of a request.

pub use ringway_queue::origin::*;
