//! Administrative requests for queues and messages. An ordinary message never passes this code.

mod browse;
mod clear;
mod moving;
mod purge;
mod remove;
mod search;
mod select;

pub(super) use self::moving::Progress;
pub use self::moving::{Return, named_queue};
pub(super) use self::purge::{Going, Purge};
pub use self::select::MOVE_LEASE_MS;
