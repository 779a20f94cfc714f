//! Job control: the requests about single jobs, the limits of a queue and its schedules. This code
//! does no I/O and reads no clock.

#[cfg(feature = "engine")]
mod calendar;
#[cfg(feature = "engine")]
mod rate;
pub mod words;

#[cfg(feature = "engine")]
pub use calendar::{Calendar, time_name};
#[cfg(feature = "engine")]
pub use rate::interval_ns;
