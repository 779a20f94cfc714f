//! What Ringway's programs have in common, so that they fail, print and log alike: `ringway`, and
//! `ringway-bridge` outside this workspace.

pub mod confirm;
pub mod connect;
pub mod failure;
pub mod http;
pub mod logging;
pub mod output;
pub mod patience;
pub mod remedy;
pub mod signals;
pub mod table;
pub mod terminal;
pub mod text;
pub mod units;

pub use ringway_values as values;
