//! Runs benchmarks: Ringway and a reference, measured in turn.
//!
//! Ringway is the real program: `ringway serve` on one CPU, and the load generator on another. Each
//! round measures a scenario and then its reference, because the speed of a host changes within
//! minutes. A ratio is taken within a round.

pub mod bare;
pub mod division;
pub mod load_run;
pub mod served;
pub mod server;
pub mod spread;
pub mod subject;

pub use ringway_load::{figure, process};
