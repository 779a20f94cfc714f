//! Programs that use the public paths of earlier versions still compile, and get the current items.

use ringway_shards::{lane, limits, origin, path, plane, queue, shard, storage, users};
use std::any::TypeId;

/// Asserts that each old path names the same type as the current one.
macro_rules! same_types {
    ($($old:ty => $current:ty,)*) => {
        $(assert_eq!(TypeId::of::<$old>(), TypeId::of::<$current>(), stringify!($old));)*
    };
}

#[test]
fn old_paths_name_the_current_items() {
    same_types! {
        lane::Pool<'static> => plane::Pool<'static>,
        lane::Stopper => plane::Stopper,
        path::connection::closing::Phase => path::connection::Phase,
        path::errand::Errands => path::operations::Operations,
        path::journal::Journal => queue::journal::Journal,
        path::origin::Origin => origin::Origin,
        path::partitions::Partitions => queue::partitions::Partitions,
        path::queue::Store => queue::Store,
        path::stores::Stores => queue::stores::Stores,
        plane::data::Begin => shard::Begin,
        storage::checkpoint_writer::CheckpointWriter => storage::writer::CheckpointWriter,
        storage::log_file::Prepared => storage::files::Prepared,
        users::Scope => queue::Scope,
    }
    assert!(!path::accept::Listeners::new(&[], 0, 0).any_armed());
    assert_eq!(limits::ERRANDS_MAX, limits::OPERATIONS_MAX);
}
