//! How the queues of a simulated host get payloads from its files.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use ringway_protocol::Rejection;
use ringway_shards::queue::cache::StoredRun;
use ringway_shards::queue::{Store, fill_in};
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::loader::Loader;
use ringway_shards::world::Disk;

/// The reads of a shard, by slot.
#[derive(Default)]
pub struct Reads {
    buffers: BTreeMap<u32, Vec<u8>>,
    results: Vec<(u32, i32)>,
}

impl Reads {
    /// Passes the results on. Returns true if there were any.
    pub fn complete(&mut self, loader: &mut Loader) -> bool {
        let results = std::mem::take(&mut self.results);
        results.iter().for_each(|(slot, result)| loader.completed(*slot, *result, self));
        !results.is_empty()
    }
}

impl Disk for Reads {
    fn write_file(&mut self, _: &Arc<File>, _: u64, _: (Vec<u8>, usize), _: bool) {
        unreachable!("the shards of a cluster only read");
    }

    fn sync_file(&mut self, _: &Arc<File>) {
        unreachable!("the shards of a cluster only read");
    }

    fn take_back_written(&mut self) -> Vec<u8> {
        unreachable!("the shards of a cluster only read");
    }

    fn read_file(&mut self, slot: u32, from: (&Arc<File>, u64), into: (Vec<u8>, Range<usize>)) {
        let (mut buffer, range) = into;
        let bytes = from.0.read_at(&mut buffer[range], from.1).expect("it is readable");
        self.buffers.insert(slot, buffer);
        self.results.push((slot, bytes as i32));
    }

    fn take_back_read(&mut self, slot: u32) -> Vec<u8> {
        self.buffers.remove(&slot).expect("the slot has a read")
    }
}

/// Returns the changes that restore a store with its payloads, or `None` if the archive does not
/// know them all, or has given some up.
pub fn filled_state(store: &Store, partition: usize, archive: &Archive) -> Option<Vec<u8>> {
    let (mut outlined, mut filled, mut bytes) = (Vec::new(), Vec::new(), Vec::new());
    let written = store.write_state(&mut |part| std::io::Write::write_all(&mut outlined, part));
    written.expect("memory has room");
    let read = |StoredRun { key, mut first, count }, out: &mut Vec<u8>| {
        let end = first + u64::from(count);
        while first < end {
            let extent =
                archive.find(partition, key, first).filter(|it| it.offset < it.file.length());
            let extent = extent.ok_or(Rejection::malformed(""))?;
            extent.read(&extent.file.open().expect("it exists"), &mut bytes).expect("it is intact");
            let count = (end.min(extent.end()) - first) as u32;
            out.extend_from_slice(extent.cut(&bytes, StoredRun { key, first, count }));
            first += u64::from(count);
        }
        Ok::<_, Rejection>(())
    };
    fill_in(&outlined, &mut filled, usize::MAX, read).ok().map(|_| filled)
}
