//! Why a plane does not start.

use crate::machine::executor::ExecutorError;
use crate::machine::linux;
use crate::storage::StorageError;
use std::io;
use std::net::SocketAddr;

/// Why a plane did not start. No thread and no socket is left then.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A number is out of its range.
    #[error("{0}")]
    Config(&'static str),
    /// An address cannot be listened on.
    #[error(
        "cannot listen on {address}: {source}; is another server using it? change the flag that \
         sets it: --listen, --shard-ports, --http-listen or --cluster-listen"
    )]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The process has no file descriptor left, or cannot read its set of CPUs.
    #[error("cannot set up the shards: {0}; check the limit on open files (ulimit -n)")]
    Resources(#[from] io::Error),
    /// The data directory cannot be used.
    #[error(transparent)]
    Data(#[from] StorageError),
    /// A shard's thread did not start.
    #[error(transparent)]
    Executor(#[from] ExecutorError),
    /// A shard's io_uring ring could not be created.
    #[error("shard {shard} cannot start: {source}; `ringway doctor` says more")]
    World {
        /// The shard.
        shard: usize,
        /// The operation that failed.
        source: linux::StartError,
    },
}
