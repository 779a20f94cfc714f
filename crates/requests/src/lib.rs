//! The definition of a queue, and the requests about it, its single jobs and its schedules. This
//! code does no I/O and reads no clock.

pub mod attention;
mod calls;
#[cfg(feature = "engine")]
mod compiled;
pub mod definition;
#[cfg(feature = "engine")]
pub mod moves;
pub mod operations;
pub mod queues;
#[cfg(feature = "engine")]
mod rate;
#[cfg(feature = "engine")]
mod recurrence;
#[doc(hidden)]
pub mod survey;
pub mod usage;
pub mod words;

#[cfg(feature = "engine")]
pub use rate::interval_ns;
#[cfg(feature = "engine")]
pub use recurrence::{Recurrence, time_name};
