//! What `ringway load`, `ringway bench` and `ringway compare` do. Benchmarks that need other
//! systems or more libraries are in the package `ringway-bench`.

pub mod baseline;
pub mod bottleneck;
pub mod driver;
pub mod runner;
pub mod scenario;

pub use ringway_load::{check, floors, live, load};
