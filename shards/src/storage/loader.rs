//! Loads the payloads that the queues of a shard want, through the ring of the shard.
//!
//! A load reads its extents in windows of about a segment, verifies each extent, and appends the
//! wanted bytes to the memory of the load. Nothing else waits for it.
//!
//! Long reads bypass the page cache: their bytes are rarely needed twice. So does the second
//! attempt after a wrong checksum, which would otherwise get the same bytes from the cache.

use std::collections::VecDeque;
use std::fs::File;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use super::StorageError;
use super::archive::Archive;
use super::blocks::{BLOCK_BYTES, HUGE_BYTES, LONG_BYTES, aligned, is_huge, start_of};
use super::extent::{DataFile, Extent, is_near};
use crate::limits::{LOADS_MAX, READS_PER_LOAD_MAX, SEGMENT_BYTES};
use crate::queue::cache::{Cache, Load, StoredRun, Want};
use crate::queue::stores::Stores;
use crate::world::{Disk, Now};

/// Bytes after which a window gets no further extent.
const WINDOW_BYTES: u64 = SEGMENT_BYTES[2] as u64 * 5 / 4;
/// Nanoseconds between two checks whether the log has written the wanted payloads.
const UNWRITTEN_NS: u64 = 1_000_000;
/// Nanoseconds for which a load that has failed is not repeated.
const FAILED_NS: u64 = 1_000_000_000;
/// How often a window is read before a wrong checksum counts as damage.
const ATTEMPTS: u32 = 3;
/// The number of files that stay open between loads.
const OPEN_FILES: usize = 2;
/// The number of loads that have a huge page for their reads. Only these read ahead, so that a sync
/// waits behind few reads, and a request finds a free load.
const HUGE_LOADS: usize = 4;
/// Nanoseconds without a load after which these pages are freed.
const HUGE_KEPT_NS: u64 = 1_000_000_000;

/// One read of a window.
#[derive(Debug)]
struct Read {
    data: Arc<DataFile>,
    span: Range<u64>,
    /// The bytes that have arrived, and the buffer unless the disk has it.
    done: usize,
    buffer: Vec<u8>,
    /// Where the span begins in the buffer. The blocks around it have room there too.
    start: usize,
    /// Whether the read under way bypasses the page cache.
    is_direct: bool,
}

impl Read {
    fn length(&self) -> usize {
        (self.span.end - self.span.start) as usize
    }

    /// Returns the bytes between the beginning of the first block and the span.
    fn lead(&self) -> usize {
        self.span.start as usize % BLOCK_BYTES
    }

    /// Returns the bytes of all blocks.
    fn blocks(&self) -> usize {
        (self.lead() + self.length()).next_multiple_of(BLOCK_BYTES)
    }
}

/// A load in progress.
#[derive(Debug)]
struct Loading {
    want: Want,
    load: Load,
    /// The runs that are not in a window yet, and the positions before the current window.
    left: VecDeque<StoredRun>,
    passed: u32,
    lost: Vec<(u32, u32)>,
    /// The wanted runs of the window with their extents, and its reads in the same order.
    window: Vec<(StoredRun, Extent)>,
    reads: Vec<Read>,
    /// The number of reads that have begun, and the index of the one in each slot.
    begun: usize,
    slots: [Option<usize>; READS_PER_LOAD_MAX],
    /// Whether one of the reads has the huge page of the load.
    has_huge: bool,
    attempts: u32,
    error: Option<StorageError>,
    began_ns: u64,
}

/// The end of a load.
#[derive(Debug)]
pub struct Loaded {
    /// What was wanted.
    pub want: Want,
    /// False if it could not be read.
    pub is_read: bool,
}

/// The loads of a shard.
#[derive(Debug)]
pub struct Loader {
    archive: Arc<Archive>,
    cache: Rc<Cache>,
    loads: [Option<Box<Loading>>; LOADS_MAX],
    /// Wants whose loads have failed, and when they are tried again.
    failed: VecDeque<(u64, Want)>,
    /// When a load checks again whether its payloads were written.
    retry_ns: Option<u64>,
    buffers: Vec<Vec<u8>>,
    /// The buffers with a huge page by the numbers of their loads, and when they are freed.
    huge: [Vec<u8>; HUGE_LOADS],
    huge_until_ns: Option<u64>,
    /// The fragments of one extent.
    joined: Vec<u8>,
    open: VecDeque<Arc<File>>,
}

impl Loader {
    /// Creates the loader of a shard, and lets its stores use a cache.
    pub fn new(archive: Arc<Archive>, stores: &mut Stores) -> Self {
        let cache = Rc::<Cache>::default();
        cache.set_bytes_max(u64::MAX);
        stores.iter_mut().for_each(|store| store.use_cache(cache.clone()));
        let (loads, failed, retry_ns, buffers, huge, huge_until_ns, joined, open) =
            Default::default();
        Self { archive, cache, loads, failed, retry_ns, buffers, huge, huge_until_ns, joined, open }
    }

    /// Returns the archive that knows where the payloads are.
    pub fn archive(&self) -> &Archive {
        &self.archive
    }

    /// Returns the cache of the shard.
    #[inline]
    pub fn cache(&self) -> &Rc<Cache> {
        &self.cache
    }

    /// Returns true if a want waits although a load could begin, or if memory has to be evicted.
    #[inline]
    pub fn has_work(&self) -> bool {
        let loads = if self.cache.has_demands() { LOADS_MAX } else { HUGE_LOADS };
        self.cache.is_over()
            || self.cache.has_wants() && self.loads[..loads].iter().any(Option::is_none)
    }

    /// Returns true if no load is in progress.
    #[inline]
    pub fn is_quiet(&self) -> bool {
        self.loads.iter().all(Option::is_none)
    }

    /// Returns when [`Loader::advance`] has something to do, apart from completions and new wants.
    pub fn next_deadline(&self) -> Option<u64> {
        let failed_ns = self.failed.front().map(|(at_ns, _)| *at_ns);
        [self.retry_ns, failed_ns, self.huge_until_ns, self.cache.held_until_ns()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Keeps the places of blobs that outlive their messages. The changes that end the messages
    /// must not be written before.
    #[inline]
    pub fn pass_pins(&self) {
        self.cache
            .take_pins()
            .into_iter()
            .for_each(|(blob, is_pinned)| self.archive.pin(blob, is_pinned));
    }

    /// Evicts the memory of some candidates, as far as the cache is over its limit.
    pub fn evict(&self, stores: &mut Stores, candidates_max: usize) {
        for _ in (0..candidates_max).take_while(|_| self.cache.is_over()) {
            let Some((partition, candidate)) = self.cache.next_candidate() else { return };
            stores.at(partition.into()).evict(candidate);
        }
    }

    /// Notes that the read in a slot has completed.
    pub fn completed(&mut self, slot: u32, result: i32, disk: &mut impl Disk) {
        let (number, place) =
            (slot as usize / READS_PER_LOAD_MAX, slot as usize % READS_PER_LOAD_MAX);
        let loading = self.loads[number].as_mut().expect("a load waits for its reads");
        let index = loading.slots[place].take().expect("the slot has a read");
        let read = &mut loading.reads[index];
        read.buffer = disk.take_back_read(slot);
        let length = read.length();
        match usize::try_from(result) {
            Ok(bytes) if read.is_direct && bytes >= read.lead() + length => {}
            // The file system may need larger blocks. A failure of the disk will be repeated.
            _ if read.is_direct => loading.begin_read((index, slot), false, disk, &mut self.open),
            Err(_) => {
                let error = std::io::Error::from_raw_os_error(-result);
                loading.error = Some(StorageError::at(&read.data.stored.path)(error));
            }
            // The file is shorter than it was.
            Ok(0) => read.buffer[read.start..][read.done..length].fill(0),
            Ok(bytes) if read.done + bytes < length => {
                read.done += bytes;
                loading.begin_read((index, slot), false, disk, &mut self.open);
            }
            Ok(_) => {}
        }
    }

    /// Begins and continues loads. Returns one that has ended, and must then be called again.
    pub fn advance(
        &mut self,
        stores: &mut Stores,
        disk: &mut impl Disk,
        now: Now,
    ) -> Option<Loaded> {
        self.retry_ns = None;
        self.cache.release_held(stores, now.ns);
        for number in 0..LOADS_MAX {
            if self.loads[number].is_none() {
                let again = self.failed.pop_front_if(|(at_ns, _)| *at_ns <= now.ns);
                let Some(want) = again
                    .map(|(_, want)| want)
                    .or_else(|| self.cache.next_want(number < HUGE_LOADS))
                else {
                    continue;
                };
                let Some(load) = stores.at(want.partition()).begin_load(&want) else {
                    self.cache.end(&want);
                    return Some(Loaded { want, is_read: true });
                };
                self.loads[number] = Some(Box::new(Loading::new(want, load, now.ns)));
            }
            if self.go_on(number, disk, now.ns) {
                return Some(self.end(number, stores, now));
            }
        }
        if self.is_quiet() {
            // An open file would keep its room on the disk after it was deleted.
            self.open.clear();
            self.buffers.truncate(2);
        }
        if self.huge_until_ns.take_if(|until_ns| *until_ns <= now.ns).is_some() {
            self.huge = Default::default();
        }
        None
    }

    /// Continues a load. Returns true if it is complete or has failed.
    fn go_on(&mut self, number: usize, disk: &mut impl Disk, now_ns: u64) -> bool {
        let Self { archive, loads, buffers, huge, huge_until_ns, joined, open, retry_ns, .. } =
            self;
        let loading = loads[number].as_mut().expect("the caller has checked it");
        loop {
            while loading.begun < loading.reads.len() && loading.error.is_none() {
                let Some(place) = loading.slots.iter().position(Option::is_none) else { break };
                let (index, slot) = (loading.begun, (number * READS_PER_LOAD_MAX + place) as u32);
                loading.begun += 1;
                let read = &mut loading.reads[index];
                let is_long = read.length() > LONG_BYTES && !read.data.is_cached();
                let is_direct = (is_long || loading.attempts > 0) && disk.reads_directly();
                if read.buffer.is_empty() {
                    let fits = is_direct
                        && is_long
                        && read.blocks() <= HUGE_BYTES
                        && archive.uses_huge_pages();
                    let own = huge.get_mut(number).filter(|_| fits && !loading.has_huge);
                    loading.has_huge |= own.is_some();
                    read.buffer = match own {
                        Some(own) if is_huge(own) => std::mem::take(own),
                        Some(_) => aligned(HUGE_BYTES, true),
                        None => buffers.pop().unwrap_or_default(),
                    };
                }
                loading.begin_read((index, slot), is_direct, disk, open);
            }
            if loading.slots.iter().any(Option::is_some) {
                return false;
            }
            if loading.error.is_some() {
                return true;
            }
            if !loading.use_window(archive, joined) {
                continue;
            }
            for Read { buffer, .. } in loading.reads.drain(..) {
                if is_huge(&buffer) && std::mem::take(&mut loading.has_huge) {
                    (huge[number], *huge_until_ns) = (buffer, Some(now_ns + HUGE_KEPT_NS));
                } else if buffers.len() < 2 * LOADS_MAX {
                    buffers.push(buffer);
                }
            }
            if loading.left.is_empty() || loading.error.is_some() {
                return true;
            }
            loading.plan_window(archive);
            if loading.window.is_empty() {
                // Its messages may have ended meanwhile, and their places with them. The want
                // begins again.
                *retry_ns = Some(now_ns + UNWRITTEN_NS);
                return now_ns >= loading.began_ns + UNWRITTEN_NS;
            }
        }
    }

    fn end(&mut self, number: usize, stores: &mut Stores, now: Now) -> Loaded {
        let Loading { want, load, left, lost, error, .. } =
            *self.loads[number].take().expect("it has ended");
        let is_complete = left.is_empty() && error.is_none();
        let has_lengths = !lost.is_empty() || load.memory.len() == load.bytes;
        if is_complete && has_lengths {
            let (store, queue) = (stores.at(want.partition()), load.queue());
            let removed = store.end_load(&want, load, &lost, now);
            if let Some(name) =
                queue.filter(|_| !removed.is_empty()).and_then(|it| store.name(it).ok())
            {
                let (first, last) = (removed[0], removed[removed.len() - 1]);
                log::error!(
                    "{} messages of {name} were removed: their payloads are damaged; their \
                     sequences are from {first} to {last}",
                    removed.len()
                );
            }
            self.cache.end(&want);
            return Loaded { want, is_read: true };
        }
        let is_unwritten = error.is_none() && !left.is_empty();
        error.iter().for_each(|error| self.archive.report(error));
        let at_ns = now.ns + if is_unwritten { 0 } else { FAILED_NS };
        self.failed.insert(self.failed.partition_point(|it| it.0 <= at_ns), (at_ns, want.clone()));
        Loaded { want, is_read: is_unwritten }
    }
}

impl Loading {
    fn new(want: Want, mut load: Load, began_ns: u64) -> Self {
        let left = std::mem::take(&mut load.runs).into();
        let (passed, lost, window, reads, begun, slots, has_huge, attempts, error) =
            Default::default();
        Self {
            want,
            load,
            left,
            passed,
            lost,
            window,
            reads,
            begun,
            slots,
            has_huge,
            attempts,
            error,
            began_ns,
        }
    }

    /// Chooses the next extents, and the reads for them.
    fn plan_window(&mut self, archive: &Archive) {
        let mut bytes = 0;
        (self.begun, self.attempts) = (0, 0);
        while bytes < WINDOW_BYTES
            && self.reads.len() < 8 * READS_PER_LOAD_MAX
            && let Some(run) = self.left.front_mut()
            && let Some(extent) = archive.find(self.want.partition(), run.key, run.first)
        {
            let count = run.count.min((extent.end() - run.first) as u32);
            let is_new = self.window.last().is_none_or(|(_, last)| !is_same(last, &extent));
            for fragment in extent.fragments().filter(|_| is_new) {
                match self.reads.last_mut() {
                    Some(last)
                        if Arc::ptr_eq(&last.data, &extent.file)
                            && is_near(&last.span, &fragment) =>
                    {
                        bytes += fragment.end - std::mem::replace(&mut last.span.end, fragment.end);
                    }
                    _ => {
                        bytes += fragment.end - fragment.start;
                        let (data, buffer) = (extent.file.clone(), Vec::new());
                        let (span, done, start, is_direct) = (fragment, 0, 0, false);
                        self.reads.push(Read { data, span, done, buffer, start, is_direct });
                    }
                }
            }
            self.window.push((StoredRun { count, ..*run }, extent));
            (run.first, run.count) = (run.first + u64::from(count), run.count - count);
            self.left.pop_front_if(|run| run.count == 0);
        }
    }

    /// Begins or continues the read with this index in a slot.
    fn begin_read(
        &mut self,
        (index, slot): (usize, u32),
        is_direct: bool,
        disk: &mut impl Disk,
        open: &mut VecDeque<Arc<File>>,
    ) {
        let read = &mut self.reads[index];
        let direct = is_direct.then(|| read.data.open_direct()).flatten();
        read.is_direct = direct.is_some();
        let file = match direct.map_or_else(|| read.data.open(), Ok) {
            Ok(file) => file,
            Err(error) => return self.error = Some(error),
        };
        let (lead, length, mut buffer) =
            (read.lead(), read.length(), std::mem::take(&mut read.buffer));
        let blocks = read.blocks();
        if buffer.capacity() < blocks + BLOCK_BYTES {
            buffer = vec![0; blocks + BLOCK_BYTES];
        }
        let first = start_of(&buffer);
        buffer.resize(buffer.len().max(first + blocks), 0);
        read.start = first + lead;
        let (at, into) = match read.is_direct {
            true => (read.span.start - lead as u64, first..first + blocks),
            false => {
                (read.span.start + read.done as u64, read.start + read.done..read.start + length)
            }
        };
        disk.read_file(slot, (&file, at), (buffer, into));
        self.slots[slot as usize % READS_PER_LOAD_MAX] = Some(index);
        if !open.iter().any(|it| Arc::ptr_eq(it, &file)) {
            open.push_front(file);
            open.truncate(OPEN_FILES);
        }
    }

    /// Verifies the extents of the window, and appends their wanted bytes. Returns false if the
    /// rest of the window has to be read again.
    fn use_window(&mut self, archive: &Archive, joined: &mut Vec<u8>) -> bool {
        let (mut reads, mut used) = (&self.reads[..], 0);
        for runs in self.window.chunk_by(|one, other| is_same(&one.1, &other.1)) {
            let extent = &runs[0].1;
            let mut fragments = extent.fragments().map(|fragment| {
                let has = |it: &Read| {
                    Arc::ptr_eq(&it.data, &extent.file)
                        && it.span.start <= fragment.start
                        && fragment.end <= it.span.end
                };
                reads = &reads[reads.iter().position(has).expect("each fragment is read")..];
                let (start, bytes) = (reads[0].span.start, &reads[0].buffer[reads[0].start..]);
                &bytes[(fragment.start - start) as usize..(fragment.end - start) as usize]
            });
            let mut bytes = fragments.next().expect("an extent has a fragment");
            if bytes.len() < extent.bytes as usize {
                joined.clear();
                [bytes].into_iter().chain(fragments).for_each(|it| joined.extend_from_slice(it));
                bytes = joined;
            }
            let verified = extent.verify(bytes);
            if verified.is_err() && self.attempts + 1 < ATTEMPTS {
                break;
            }
            for (run, _) in runs {
                if verified.is_ok() {
                    // Too many bytes are noticed at the end of the load.
                    self.load.memory.append(extent.cut(bytes, *run));
                } else {
                    self.lost.push((self.passed, run.count));
                }
                self.passed += run.count;
            }
            used += runs.len();
            if verified.is_ok() {
                // The wrong checksums so far were those of other extents.
                self.attempts = 0;
            }
            if let Err(error) = verified {
                archive.report(&error);
                self.error = self.error.take().or(archive.has_copies().then_some(error));
            }
        }
        self.window.drain(..used);
        if !self.window.is_empty() {
            (self.begun, self.attempts) = (0, self.attempts + 1);
            self.reads.iter_mut().for_each(|read| read.done = 0);
        }
        self.window.is_empty()
    }
}

fn is_same(one: &Extent, other: &Extent) -> bool {
    Arc::ptr_eq(&one.file, &other.file) && (one.offset, one.count) == (other.offset, other.count)
}
