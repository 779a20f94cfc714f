//! The data directory, in which a plane stores its queues and from which it restores them.
//!
//! The log is the store. Each shard appends the changes of its partitions to a [`log`] of its own,
//! and replies are sent when the changes that they depend on are stored. A payload stays where it
//! was written: the [`archive`] knows its place, and the [`loader`] reads it when a queue needs it.
//! From time to time a thread writes a [`checkpoint`] with the state of the queues and the places
//! of their payloads. Files without needed payloads are then used again or deleted. A start reads
//! the checkpoint and the log files after it.

pub mod abstracts;
pub mod appender;
pub mod archive;
mod blocks;
pub mod checkpoint;
pub mod checkpointing;
mod data_file;
pub mod entries;
mod error;
pub mod extent;
pub mod files;
pub mod folder;
pub mod format;
pub mod groups;
pub mod inspect;
pub mod loader;
pub mod log;
pub mod manifest;
mod names;
mod needed;
mod parity;
pub mod places;
pub mod private;
pub mod reading;
pub mod receiving;
pub mod recovery;
pub mod repair;
pub mod repartition;
pub mod replicated;
pub mod room;
pub mod timeline;
pub mod upkeep;
pub mod writer;

pub use self::error::{StorageError, Unfit};
pub use crate::queue::checksum;
