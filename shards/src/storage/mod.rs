//! The data directory: what a plane stores, and how it gets it back.
//!
//! Each shard appends the changes of its partitions to a log of its own, one write at a time.
//! Replies leave when the changes that they depend on are stored. From time to time a thread of the
//! process replays the full log files into a scratch store, and writes the result as a checkpoint
//! for each partition. The files are then used again or deleted. A start reads the checkpoints and
//! the log files after them.
//!
//! | file | purpose |
//! |---|---|
//! | `format` | the bytes of the files |
//! | `folder` | the directory: names, settings, the lock |
//! | `log` | one shard's log: gathers entries, writes them, and counts what is safe |
//! | `files` | threads that prepare log files and start checkpoints |
//! | `checkpoint` | replays full log files into a scratch store, and writes its state |
//! | `checkpoint_writer` | writes the file of a checkpoint |
//! | `log_file` | creates a log file |
//! | `paced` | syncs long files in steps |
//! | `entries` | reads the entries of a file, and the parts of a checkpoint |
//! | `reading` | finds the valid entries of a log file, and the place of the first invalid one |
//! | `recovery` | applies checkpoints and log files to the stores of a shard |
//! | `replicated` | what the files of a cluster's host add to the format |
//! | `error` | why a directory cannot be used |
//! | `inspect` | lists, checks and copies the files, also while a server uses them |

pub mod checkpoint;
pub mod checkpoint_writer;
pub mod entries;
mod error;
pub mod files;
pub mod folder;
pub mod format;
pub mod inspect;
pub mod log;
pub mod log_file;
mod paced;
pub mod reading;
pub mod recovery;
pub mod replicated;

pub use error::StorageError;
