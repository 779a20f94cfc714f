//! All that the stages of a turn may use of `machine`: the trait [`World`] for
//! network, disk, clocks and doorbells, and types for memory and timers that do no I/O.
//!
//! So the same code runs on Linux and in the simulator, which has its own `World`.

pub use crate::machine::interface::{
    BufferId, BufferSize, Completion, Disk, Now, Outgoing, PeerEnd, Pin, Purpose, Token, World,
};
pub use crate::machine::loan::{Lend, Loan};
pub use crate::machine::memory::{PinnedSlice, SegmentMemory, prefetch, prefetch_all};
pub use crate::machine::wheel::{TimerId, Wheel};
