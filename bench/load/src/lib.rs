//! The code that runs while something is measured: the load generator, its judge, and reference
//! measurements of the host. `ringway-measure` arranges the runs, and is built without
//! optimization.

pub mod check;
pub mod figure;
pub mod floors;
pub mod live;
pub mod load;
pub mod process;
