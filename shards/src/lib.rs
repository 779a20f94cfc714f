//! Ringway's data plane: what the pinned cores run. No Tokio and no configuration files.
//! Shards exchange messages through rings, without locks; storage and control take a few.
//!
//! A program starts a [`plane`], which runs one [`shard`] on each core. Threads of the program
//! reach the queues through a [`lane`], and other protocols through a [`gateway`].
//!
//! The modules form layers, and each one imports only from layers below its own. `ARCHITECTURE.md`
//! in the repository has the layers and the code map.

pub mod encryption;
pub mod executor;
pub mod gateway;
pub mod lane;
pub mod limits;
pub mod machine;
pub mod origin;
pub mod path;
pub mod plane;
pub mod queue;
pub mod remote;
pub mod replication;
pub mod reports;
pub mod shard;
pub mod shedding;
pub mod stats;
pub mod storage;
pub mod tracing;
pub mod users;
mod vitals;
pub mod world;
