//! What `ringway load`, `ringway bench` and `ringway compare` do. Benchmarks that need other
//! systems or more libraries are in the package `ringway-bench`.

pub mod baseline;
pub mod check;
pub mod driver;
pub mod floors;
pub mod live;
pub mod load;
pub mod runner;
pub mod scenario;
