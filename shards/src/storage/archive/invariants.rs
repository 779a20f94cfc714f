//! The invariants of an archive. They visit all extents, so only simulations check them.

use std::sync::Arc;

use super::{Archive, lock};
use crate::queue::cache::StoredRun;
use crate::storage::places::Places;

impl Archive {
    /// Panics unless the levels of so many partitions are in order, and their extents in its files.
    pub fn check_invariants(&self, partitions: usize) {
        let files = Vec::from_iter(lock(&self.files).all.values().map(Arc::as_ptr));
        let check = |places: &Places| {
            let mut last = None;
            for (key, extent) in places.after(None) {
                let end = Some((key, extent.end()));
                assert!(std::mem::replace(&mut last, end) < end, "extents are in order: {end:?}");
                let has_bytes = extent.bytes >= extent.count || extent.file.is_hollow();
                assert!(extent.count > 0 && has_bytes, "{end:?} has payloads");
                assert!(files.contains(&Arc::as_ptr(&extent.file)), "the file of {end:?} is kept");
            }
        };
        for index in self.indices[..partitions].iter().map(lock) {
            let levels = || [&index.base].into_iter().chain(&index.frozen);
            let lasts = levels().map(|(last, _)| *last).chain([index.last]);
            assert!(lasts.is_sorted(), "a later level of places has later entries");
            levels().for_each(|(_, places)| check(places));
            check(&index.recent);
        }
    }

    /// Panics unless each payload of a run has a place.
    pub(crate) fn check_run(&self, partition: usize, run: StoredRun) {
        let mut position = run.first;
        while position < run.first + u64::from(run.count) {
            let extent = self.find(partition, run.key, position);
            position = extent.unwrap_or_else(|| panic!("no file has {position} of {run:?}")).end();
        }
    }
}
