//! The load generator: many connections, many requests in flight, honest figures.
//!
//! [`run()`] makes a plan (queues, connections), starts its threads, leads them through warm-up,
//! measurement and the end, and returns a [`Report`]. One thread drives any number of connections;
//! nothing is shared between threads but a few flags and counters ([`control`]). Inside a thread,
//! [`slots`] decides what each connection sends next, [`worker`] reads and writes, and [`tally`]
//! counts. [`work`] turns on what queues do beyond put, take and acknowledge, and [`draw`]
//! chooses how messages differ.
//!
//! What keeps the figures honest: refusals and failures are never operations; an open loop
//! measures from the intended time of sending ([`pace`]); a request without a reply counts with its
//! age; what is put must be taken exactly once ([`books::Account`]); and a generator that is itself
//! the bottleneck says so.

pub mod amount;
pub mod books;
pub mod control;
pub mod draw;
mod feed;
pub mod hosts;
pub mod idle;
pub mod ledger;
mod long;
mod nacks;
pub mod pace;
pub mod placing;
pub mod plan;
pub mod puts;
pub mod report;
mod run;
pub mod settings;
mod slot;
pub mod slots;
pub mod tally;
pub mod text;
pub mod timeline;
pub mod watch;
pub mod work;
pub mod worker;

pub use plan::LoadError;
pub use report::Report;
pub use run::{Prepared, run};
pub use settings::Settings;
