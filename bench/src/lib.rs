//! Benchmarks that the program does not contain: Ringway beside other systems and beside the limits
//! of the host, clients that misbehave, and counts of instructions.

pub mod http2;
pub mod instructions;
pub mod overload;
pub mod page;
pub mod queue_figures;
pub mod suite;
