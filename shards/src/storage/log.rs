//! One shard's log: gathers the changes of each turn, writes them, and reports which are committed.
//!
//! At most one write is in progress. Changes that arrive meanwhile are part of the next write.
//! Changes that must be durable are synced before the replies that depend on them are sent. Changes
//! of queues with the level `written` are synced within a second.

use std::sync::Arc;

use super::appender::{Appender, Sealed};
use super::archive::Archive;
use super::files::{Prepared, ShardFiles};
use super::format::{ENTRY_HEADER_BYTES, EntryHeader, begin_entry, end_entry};
use crate::limits::LOG_SYNC_NS;
use crate::queue::stores::Stores;
use crate::world::Disk;

/// Nanoseconds between two checks whether a file has room, at least and at most. The pause grows
/// with the wait, so that many shards do not take the CPU from the thread that makes the room. This
/// thread wakes a shard that sleeps.
const RETRY_NS: (u64, u64) = (200_000, 100_000_000);

/// The indices of a partition's entries.
#[derive(Clone, Copy, Debug)]
struct Sequence {
    partition: u16,
    /// The index of the last entry that was gathered.
    last: u64,
    /// The index of the last entry that was given to the file.
    written: u64,
    /// The index of the last entry that was synced.
    durable: u64,
}

impl Sequence {
    /// Counts another entry, and returns its header.
    fn next(&mut self, more: u16, made_us: u32) -> EntryHeader {
        self.last += 1;
        let Self { partition, last: index, durable, .. } = *self;
        EntryHeader { index, durable, term: 1, partition, more, made_us, ..EntryHeader::default() }
    }
}

/// The disk operation in progress.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Idle,
    /// Entries are being written, and synced too if `syncs`.
    Writing {
        syncs: bool,
    },
    /// Everything that was written is being synced.
    Syncing,
}

/// Changes that are not written yet, or are being written.
#[derive(Clone, Copy, Debug)]
struct Batch {
    /// The position of the last change.
    position: u64,
    /// Whether replies that depend on the changes wait until they are synced.
    must_sync: bool,
}

/// The log of one shard.
#[derive(Debug)]
pub struct Log {
    files: ShardFiles,
    file: Prepared,
    /// The offset up to which the file is synced.
    synced: u64,
    /// How often the file was synced.
    syncs: u64,
    /// The indices of the entries, by the index of their partition on this shard.
    sequences: Vec<Sequence>,
    /// The position up to which changes were gathered.
    position: u64,
    appender: Appender,
    /// When changes were last gathered: see [`EntryHeader::made_us`].
    made_us: u32,
    next: Option<Batch>,
    step: Step,
    under_way: Option<Batch>,
    /// The write in progress, and how many of its bytes are written.
    sealed: Sealed,
    done: usize,
    /// The last write, until the archive knows its payloads. Replies and the next write do not wait
    /// for that.
    unnoted: Option<(Vec<u8>, Sealed)>,
    /// When the oldest change that is not synced yet was written.
    unsynced_since_ns: Option<u64>,
    /// When the last write or sync began.
    began_ns: u64,
    /// How long the last sync took, including its write. [`Log::take_sync`] takes the value.
    sync_ns: Option<u64>,
    /// Bytes that were written since the start.
    written_bytes: u64,
    /// When to check again whether a file has room for the next write.
    retry_ns: Option<u64>,
    /// When that wait began.
    waits_since_ns: u64,
    /// How long written changes may stay unsynced.
    sync_after_ns: u64,
}

impl Log {
    /// Continues after the last entry of each partition.
    pub fn new(files: ShardFiles, file: Prepared, last: impl Iterator<Item = (u16, u64)>) -> Self {
        let sequence =
            |(partition, last)| Sequence { partition, last, written: last, durable: last };
        let mut appender = Appender::new(files.archive().uses_huge_pages());
        appender.begin_file(&file);
        Self {
            files,
            synced: appender.at(),
            syncs: 0,
            file,
            sequences: last.map(sequence).collect(),
            position: 0,
            appender,
            made_us: 0,
            next: None,
            step: Step::Idle,
            under_way: None,
            sealed: Sealed::default(),
            done: 0,
            unnoted: None,
            unsynced_since_ns: None,
            began_ns: 0,
            sync_ns: None,
            written_bytes: 0,
            retry_ns: None,
            waits_since_ns: 0,
            sync_after_ns: LOG_SYNC_NS,
        }
    }

    /// Returns true if so many changes wait to be written that no more puts should be accepted.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.appender.gathered() > self.archive().behind_bytes_max()
    }

    /// Returns the bytes of the changes that wait to be written.
    #[inline]
    pub fn waiting_bytes(&self) -> usize {
        self.appender.gathered()
    }

    /// Returns true if the disk has too little room for puts. The remaining space is reserved for
    /// requests that free space.
    pub fn is_full(&self) -> bool {
        self.archive().is_full()
    }

    /// Returns the archive that knows where the log has written payloads.
    #[inline]
    pub fn archive(&self) -> &Arc<Archive> {
        self.files.archive()
    }

    /// Returns true if the stores have recorded changes that were not gathered.
    #[inline]
    pub fn has_work(&self, stores: &Stores) -> bool {
        stores.journal().appended() != self.position
    }

    /// Returns true if the disk is writing or syncing.
    #[inline]
    pub fn waits_for_disk(&self) -> bool {
        self.step != Step::Idle
    }

    /// Returns true if nothing is being written, and everything that was written is synced.
    pub fn is_quiet(&self) -> bool {
        self.step == Step::Idle && self.next.is_none() && self.unsynced_since_ns.is_none()
    }

    /// Syncs without waiting for more changes from now on, because the shard stops.
    pub(crate) fn hurry(&mut self) {
        self.sync_after_ns = 0;
    }

    /// Frees the buffers of earlier writes, because memory is short.
    pub fn release_memory(&mut self) {
        self.appender.release_memory();
    }

    /// Returns the bytes that were written since the start.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Returns how many nanoseconds the last sync took. Each sync is reported once.
    pub fn take_sync(&mut self) -> Option<u64> {
        self.sync_ns.take()
    }

    /// Returns when [`Log::advance`] has something to do next, apart from handling a completion.
    pub fn next_deadline(&self) -> Option<u64> {
        if self.step != Step::Idle {
            return None;
        }
        let sync_ns = self.unsynced_since_ns.map(|since| since + self.sync_after_ns);
        sync_ns.into_iter().chain(self.retry_ns).min()
    }

    /// Takes the changes that the stores have recorded since the last call. `clock` must read the
    /// time again, because since the turn began another shard may have stored changes that these
    /// rely on.
    pub fn gather(&mut self, stores: &mut Stores, clock: impl FnOnce() -> u64) {
        let position = stores.journal().appended();
        if position == self.position {
            return;
        }
        (self.position, self.made_us) = (position, (clock() / 1_000) as u32);
        let mut must_sync = self.next.is_some_and(|next| next.must_sync);
        let mut more = stores.active().filter(|store| store.has_changes()).count() as u16;
        let partitions = stores.partitions();
        for (partition, store) in stores.active_partitions_mut() {
            if !store.has_changes() {
                continue;
            }
            more -= 1;
            let sequence = &mut self.sequences[partitions.place(partition)];
            let out = self.appender.out();
            let start = begin_entry(out);
            must_sync |= store.append_changes(out);
            end_entry(out, start, sequence.next(more, self.made_us));
        }
        if must_sync {
            self.appender.seal_early(&self.file);
        }
        self.next = Some(Batch { position, must_sync });
    }

    /// Begins the next write or sync if none is in progress and there is something to do.
    pub fn advance<W: Disk>(&mut self, disk: &mut W, now_ns: u64) {
        if self.step != Step::Idle {
            return;
        }
        self.began_ns = now_ns;
        if self.unsynced_since_ns.is_some_and(|it| it.saturating_add(self.sync_after_ns) <= now_ns)
        {
            return self.sync(disk);
        }
        let is_retired = self.file.data.is_retired();
        if self.next.is_none() && !is_retired {
            return;
        }
        if self.retry_ns.is_none() {
            self.waits_since_ns = now_ns;
        }
        let pause_ns = now_ns.saturating_sub(self.waits_since_ns).clamp(RETRY_NS.0, RETRY_NS.1);
        self.retry_ns = Some(now_ns.saturating_add(pause_ns));
        let is_full = self.end() > self.file.data.whole_bytes();
        // Changes that are larger than a whole file are written to an empty file, which grows.
        if (is_full || is_retired) && self.appender.at() > Prepared::START {
            if self.unsynced_since_ns.is_some() {
                // Sync this file completely before the next one begins.
                return self.sync(disk);
            }
            // If no file can grow, only a claim makes the archive hand over its reserve.
            let waits = is_full && self.next.is_some() && self.archive().can_grow();
            if !self.change_file(now_ns) && waits {
                return;
            }
        }
        let Some(next) = self.next else {
            self.retry_ns = None;
            return;
        };
        if !self.archive().claim(&self.file.data, self.end(), next.must_sync) {
            return;
        }
        (self.next, self.under_way, self.retry_ns) = (None, Some(next), None);
        self.sequences.iter_mut().for_each(|sequence| sequence.written = sequence.last);
        let (bytes, sealed) = self.appender.seal(&self.file, self.synced);
        (self.sealed, self.done) = (sealed, 0);
        // A write syncs only its own bytes. If earlier bytes are not synced, the whole file is
        // synced after the write instead.
        let syncs = next.must_sync && self.unsynced_since_ns.is_none();
        self.write(disk, bytes, syncs);
    }

    /// Notes that the write or sync in progress has completed. Returns the position up to which
    /// replies may be sent, if it has changed. The next write waits for [`Log::advance`], so that
    /// it includes the requests that have arrived meanwhile.
    ///
    /// Panics if the disk has failed, which ends the process. After a failure, the content of the
    /// file is unknown until it is read again.
    pub fn completed<W: Disk>(&mut self, result: i32, disk: &mut W, now_ns: u64) -> Option<u64> {
        // The file system may need larger blocks for direct writes.
        let is_refused = result == -libc::EINVAL && self.is_direct();
        let result = if is_refused { 0 } else { result };
        self.file.direct.take_if(|_| is_refused);
        assert!(
            result >= 0,
            "cannot write to {}: {}",
            self.file.data.stored.path.display(),
            std::io::Error::from_raw_os_error(-result)
        );
        let mut is_synced = true;
        if let Step::Writing { syncs } = self.step {
            let bytes = disk.take_back_written();
            self.done += result as usize;
            if self.done < self.sealed.blocks.len() {
                self.write(disk, bytes, syncs);
                return None;
            }
            self.written_bytes += self.sealed.entries.len() as u64;
            self.note_payloads();
            self.unnoted = Some((bytes, self.sealed.clone()));
            if !syncs {
                self.unsynced_since_ns.get_or_insert(now_ns);
                if self.under_way.is_some_and(|batch| batch.must_sync) {
                    self.sync(disk);
                    return None;
                }
            }
            is_synced = syncs;
        } else {
            self.unsynced_since_ns = None;
        }
        if is_synced {
            self.sync_ns = Some(now_ns.saturating_sub(self.began_ns));
            self.sequences.iter_mut().for_each(|sequence| sequence.durable = sequence.written);
            (self.synced, self.syncs) = (self.appender.at(), self.syncs + 1);
            self.file.data.note_synced(self.synced);
        }
        self.step = Step::Idle;
        self.under_way.take().map(|batch| batch.position)
    }

    /// Tells the archive where the payloads of the last write are. A shard calls this at the end of
    /// each turn.
    pub fn note_payloads(&mut self) {
        let Some((bytes, sealed)) = self.unnoted.take() else { return };
        let (entries, mut at) = (&bytes[sealed.entries], 0);
        while let Some(header) = entries[at..].first_chunk().map(EntryHeader::decode) {
            let start = at + ENTRY_HEADER_BYTES;
            let (changes, place) = (
                &entries[start..][..header.length as usize],
                (&self.file.data, sealed.at + start as u64),
            );
            let added = self.archive().add((header.partition, header.index), changes, place);
            added.expect("the stores have encoded these changes");
            at += header.bytes();
        }
        self.appender.reuse(bytes);
    }

    /// Returns where the gathered entries will end in the file.
    fn end(&self) -> u64 {
        self.appender.at() + self.appender.gathered() as u64
    }

    /// Continues in the next file. Returns false if it is not ready.
    fn change_file(&mut self, now_ns: u64) -> bool {
        // A checkpoint includes all entries of a file that is closed.
        self.note_payloads();
        let Some(file) = self.files.next(&self.file, self.syncs) else { return false };
        self.appender.begin_file(&file);
        (self.file, self.synced, self.syncs) = (file, Prepared::START, 0);
        if self.next.is_none() {
            self.next = Some(Batch { position: self.position, must_sync: true });
            self.made_us = (now_ns / 1_000) as u32;
        }
        self.mention_all();
        true
    }

    /// Adds an empty entry for each partition. If entries at the end of the previous file are
    /// damaged later, these entries reveal that they are missing.
    fn mention_all(&mut self) {
        for sequence in &mut self.sequences {
            let start = begin_entry(self.appender.out());
            end_entry(self.appender.out(), start, sequence.next(0, self.made_us));
        }
    }

    fn write<W: Disk>(&mut self, disk: &mut W, bytes: Vec<u8>, syncs: bool) {
        self.step = Step::Writing { syncs };
        let Self { file: Prepared { file, direct, .. }, sealed, done, .. } = &*self;
        let (at, bytes) = (sealed.offset + *done as u64, (bytes, sealed.blocks.start + done));
        match direct.as_ref().filter(|_| self.is_direct()) {
            Some(direct) => disk.write_blocks((file, direct), at, bytes),
            None => {
                self.file.data.note_cached();
                disk.write_file(file, at, bytes, syncs);
            }
        }
    }

    /// Returns true if the write in progress bypasses the page cache. One that is not synced would
    /// then have to wait for the disk.
    fn is_direct(&self) -> bool {
        let is_whole = self.sealed.is_aligned() && self.done == 0;
        self.step == Step::Writing { syncs: true } && is_whole && self.file.direct.is_some()
    }

    fn sync<W: Disk>(&mut self, disk: &mut W) {
        self.step = Step::Syncing;
        disk.sync_file(&self.file.file);
    }
}
