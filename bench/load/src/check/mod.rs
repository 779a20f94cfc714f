//! `ringway load --check`: load whose every message is judged.
//!
//! The clients are those of the simulator, over real sockets: they number their puts and repeat
//! them after an unknown outcome, give messages back, let leases run out, break connections in the
//! middle of a frame and come back. At the end all queues are emptied and the checker judges the
//! history. One thread does everything, so that the history has one order; that, and the memory of
//! the history, is why a checked load is slow and bounded.

mod report;
mod run;
mod sockets;

pub use report::CheckReport;
pub use run::run;
pub use sockets::Sockets;
