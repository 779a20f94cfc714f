//! Public paths of earlier versions, for items that have moved or have another name now. Programs
//! of users still compile with them. Code in this repository uses the current paths.
//!
//! Each module here has the name of the module that re-exports its items with
//! `pub use crate::old_paths::NAME::*`. That line is the only exception to the order of the layers.
#![allow(missing_docs, reason = "the items are documented where they are defined")]

pub mod connection {
    pub mod closing {
        pub use crate::path::connection::{ConnectionTimer, Phase, Watch};
    }
}

pub mod lane {
    pub use crate::plane::{Job, Pool, Stopper};
}

pub mod limits {
    pub use crate::limits::{
        DEAD_LETTERS_PER_CALL_MAX as BURIALS_PER_CALL_MAX,
        GATEWAY_ALONE_AFTER_NS as DOORS_ALONE_AFTER_NS, GATEWAY_ALONE_NS as DOORS_ALONE_NS,
        GATEWAY_NS as DOORS_NS, IDLE_OPERATIONS_MAX as IDLE_ERRANDS_MAX,
        OPERATION_BUFFER_BYTES_MAX as ERRAND_BUFFER_BYTES_MAX,
        OPERATION_BUFFERS_MAX as ERRAND_BUFFERS_MAX, OPERATIONS_MAX as ERRANDS_MAX,
        SESSION_READ_BESIDE_BYTES as VISIT_READ_BESIDE_BYTES,
        SESSION_READ_BYTES_MAX as VISIT_READ_BYTES_MAX,
        SESSION_WRITTEN_BYTES_MAX as VISIT_WRITTEN_BYTES_MAX,
    };
}

pub mod path {
    pub use crate::origin;
    pub use crate::queue::{self, journal, partitions, stores};

    pub mod accept {
        pub use crate::shard::accept::Listeners;
    }

    pub mod errand {
        pub use crate::path::operations::{Operations as Errands, is_operation as is_errand, *};

        pub mod among {
            pub use crate::path::operations::among::{DEAD_LETTERS as LETTERS, *};
        }
    }
}

pub mod storage {
    pub mod checkpoint_writer {
        pub use crate::storage::writer::CheckpointWriter;
    }

    pub mod log_file {
        pub use crate::storage::files::{Fill, Prepared, as_large_as_fits};
    }
}
