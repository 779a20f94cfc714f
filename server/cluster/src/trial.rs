//! Tries all that a split will need of a host, because a split cannot be undone.

use crate::limits::{DESCRIPTORS_PER_GROUP, GROUPS_MAX, THREADS_PER_GROUP};
use ringway_shards::machine::probe;
use ringway_shards::storage::folder::{SETTINGS, unfinished};
use std::path::Path;
use std::sync::RwLock;
use std::{fs, io, thread};

/// Returns what the host with this directory lacks for so many groups, as the rest of a sentence
/// that begins with its address.
pub fn obstacle(directory: &Path, groups: u32) -> Option<String> {
    let groups = groups.min(GROUPS_MAX.into()) as usize;
    let (threads, descriptors) = (groups * THREADS_PER_GROUP, groups * DESCRIPTORS_PER_GROUP);
    let open = fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    if let Err(error) = try_link(directory) {
        Some(format!("cannot create hard links in {}: {error}", directory.display()))
    } else if probe::connections_that_fit(0) < open + descriptors {
        Some(format!("cannot open {descriptors} more files: raise its limit (ulimit -n)"))
    } else {
        let error = try_threads(threads).err()?;
        Some(format!("cannot start {threads} more threads: {error}"))
    }
}

fn try_link(directory: &Path) -> io::Result<()> {
    // A split removes this directory too, if a crash has left it.
    let inner = directory.join(unfinished("next-group"));
    if inner.exists() {
        fs::remove_dir_all(&inner)?;
    }
    fs::create_dir(&inner)?;
    let linked = fs::hard_link(directory.join(SETTINGS), inner.join("link"));
    linked.and(fs::remove_dir_all(&inner))
}

fn try_threads(count: usize) -> io::Result<()> {
    let gate = RwLock::new(());
    thread::scope(|scope| {
        let _closed = gate.write();
        let start = |_| thread::Builder::new().spawn_scoped(scope, || drop(gate.read())).map(drop);
        (0..count).try_for_each(start)
    })
}
