//! The disk of a simulated plane: real files in a temporary folder, and what a crash takes from
//! them.
//!
//! Until a write is synced, a power failure can undo it, whole or in part. A write that has not
//! completed can also be lost when only the process ends.

mod reads;

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use ringway_checker::chance::{Chance, Rate};

use reads::Reads;

/// A disk writes so many bytes completely or not at all.
const SECTOR_BYTES: usize = 512;

/// What the kernel says when a disk fails.
const EIO: i32 = 5;

/// What was in a file before a write that is not safe.
struct Undo {
    file: Arc<File>,
    at: u64,
    before: Vec<u8>,
    /// The shard whose write has not completed.
    under_way: Option<usize>,
    /// A sync has failed, and the kernel has forgotten that the disk does not have this.
    is_lost: bool,
    /// The write has completed.
    is_written: bool,
}

/// The operation of a shard that is under way.
struct Work {
    result: i32,
    /// Syncs this file, or only the write itself.
    syncs: Option<Arc<File>>,
}

/// Every file of a plane.
pub struct SimDisk {
    chance: Chance,
    undo: Vec<Undo>,
    /// By shard.
    works: Vec<Option<Work>>,
    /// The bytes of the last write of each shard.
    written: Vec<Vec<u8>>,
    has_failed: bool,
    pub reads: Reads,
    /// The bytes of all writes, and of the files that checkpoints have created.
    pub written_bytes: u64,
}

impl SimDisk {
    pub fn new(shards: usize, mut chance: Chance) -> Self {
        let works = (0..shards).map(|_| None).collect();
        Self {
            reads: Reads::new(chance.fork()),
            chance,
            undo: Vec::new(),
            works,
            written: vec![Vec::new(); shards],
            has_failed: false,
            written_bytes: 0,
        }
    }

    /// Begins a write. `lies` is a planted bug: the shard is told that it was synced.
    pub fn write(
        &mut self,
        shard: usize,
        (file, at): (&Arc<File>, u64),
        (bytes, done): (Vec<u8>, usize),
        (syncs, lies): (bool, bool),
    ) {
        let rest = &bytes[done..];
        // A write may be short, as long as it gets on.
        let length =
            if self.chance.once_in(4) { self.chance.below(rest.len()) + 1 } else { rest.len() };
        self.written_bytes += length as u64;
        let mut before = vec![0; length];
        let known = file.read_at(&mut before, at).expect("the folder is readable");
        debug_assert!(known <= length);
        file.write_all_at(&rest[..length], at).expect("the folder is writable");
        self.undo.push(Undo {
            file: file.clone(),
            at,
            before,
            under_way: Some(shard),
            is_lost: false,
            is_written: false,
        });
        let syncs = (syncs && !lies).then(|| file.clone());
        self.begin(shard, Work { result: length as i32, syncs });
        self.written[shard] = bytes;
    }

    /// Begins to sync a file.
    pub fn sync(&mut self, shard: usize, file: &Arc<File>, lies: bool) {
        for undo in self
            .undo
            .iter_mut()
            .filter(|undo| !undo.is_lost && Arc::ptr_eq(&undo.file, file) && !lies)
        {
            undo.under_way = Some(shard);
        }
        self.begin(shard, Work { result: 0, syncs: (!lies).then(|| file.clone()) });
    }

    fn begin(&mut self, shard: usize, work: Work) {
        let before = self.works[shard].replace(work);
        assert!(before.is_none(), "shard {shard} has two disk operations under way");
    }

    /// Completes the operation of a shard, and returns its result. It fails at this rate. If a
    /// failure is `hidden`, the shard is told that the operation has succeeded.
    pub fn complete(&mut self, shard: usize, rate: Rate, hidden: bool) -> i32 {
        let Work { result, syncs } = self.works[shard].take().expect("it was begun");
        if self.chance.happens(rate) {
            let own = self.undo.iter_mut().filter(|undo| undo.under_way == Some(shard));
            own.for_each(|undo| (undo.under_way, undo.is_lost) = (None, true));
            self.has_failed |= !hidden;
            return if hidden { result } else { -EIO };
        }
        match syncs {
            Some(_) => self.undo.retain(|undo| undo.under_way != Some(shard)),
            None => {
                let own = self.undo.iter_mut().filter(|undo| undo.under_way == Some(shard));
                own.for_each(|undo| (undo.under_way, undo.is_written) = (None, true));
            }
        }
        result
    }

    /// Returns true if the operation of a shard syncs earlier writes, and is late at this rate.
    pub fn is_sync_late(&mut self, shard: usize, rate: Rate) -> bool {
        let is_synced = |undo: &Undo| undo.is_written && undo.under_way == Some(shard);
        self.undo.iter().any(is_synced) && self.chance.happens(rate)
    }

    /// Makes all writes to a file safe that have completed.
    pub fn sync_written(&mut self, file: &Arc<File>) {
        self.undo.retain(|undo| !undo.is_written || undo.is_lost || !Arc::ptr_eq(&undo.file, file));
    }

    /// Returns true if an operation has failed since the last crash.
    pub fn has_failed(&self) -> bool {
        self.has_failed
    }

    pub fn take_back_written(&mut self, shard: usize) -> Vec<u8> {
        std::mem::take(&mut self.written[shard])
    }

    /// Ends every operation, and undoes what the crash undoes: after a power failure, any sector
    /// that was not synced may have its old content.
    pub fn crash(&mut self, has_power: bool) {
        self.has_failed = false;
        self.reads.crash();
        for Undo { file, at, before, under_way, .. } in std::mem::take(&mut self.undo).iter().rev()
        {
            if has_power && under_way.is_none() {
                continue;
            }
            let keeps_all = self.chance.once_in(4);
            let mut from = 0;
            while from < before.len() {
                let sector_end = SECTOR_BYTES - (*at as usize + from) % SECTOR_BYTES;
                let to = before.len().min(from + sector_end);
                if !keeps_all && self.chance.once_in(2) {
                    let old = file.write_all_at(&before[from..to], at + from as u64);
                    old.expect("the folder is writable");
                }
                from = to;
            }
        }
        self.works.iter_mut().for_each(|work| *work = None);
    }
}
