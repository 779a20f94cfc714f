//! Job control: the requests about single jobs, the limits of a queue and its schedules. This code
//! does no I/O and reads no clock.

pub mod queues;
#[cfg(feature = "engine")]
mod rate;
#[cfg(feature = "engine")]
mod recurrence;
pub mod words;

#[cfg(feature = "engine")]
pub use rate::interval_ns;
#[cfg(feature = "engine")]
pub use recurrence::{Recurrence, time_name};
