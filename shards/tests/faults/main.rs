//! A whole plane under faults: real threads, real sockets, and peers that misbehave. Also
//! how connections are accepted, and the executor threads of a plane.
//!
//! Tests that count descriptors or memory, or end their process, run in one of their own.
//! Deadlines are generous: what is asserted is that something happens, not how fast.

mod accepting;
mod broken_off;
mod deadlines;
mod descriptors;
mod glommio_on_io_uring;
mod half_open;
mod in_flight;
mod nonsense;
mod peer;
mod process;
mod redelivery;
mod slow_reader;
mod storm;
mod turned_away;
#[path = "../../../tests/common/waiting.rs"]
mod waiting;
