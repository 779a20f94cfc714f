//! One load in progress. It reads the blocks with its payloads in rounds of about a segment,
//! verifies them, and appends the wanted bytes to the memory of the load.
//!
//! Short reads go through the page cache, which keeps their neighbours for the other queues and
//! tenants. Long reads bypass it: their bytes are rarely needed twice. So does the second attempt
//! after a wrong checksum, which would otherwise get the same bytes from the cache.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::supplies::Supplies;
use crate::limits::{READS_PER_LOAD_MAX, SEGMENT_BYTES};
use crate::queue::cache::{Load, StoredRun, Want};
use crate::storage::StorageError;
use crate::storage::archive::Archive;
use crate::storage::blocks::{BLOCK_BYTES, HUGE_BYTES, LONG_BYTES, start_of};
use crate::storage::extent::{DataFile, Extent, is_near};
use crate::world::Disk;

/// Bytes and reads after which a round gets no further extent.
const ROUND_BYTES: u64 = SEGMENT_BYTES[2] as u64 * 5 / 4;
const ROUND_READS: usize = 8 * READS_PER_LOAD_MAX;
/// Bytes above which a load is large.
const LARGE_BYTES: usize = 64 << 10;
/// Bytes from which on a read is long, if at least this fraction of them is wanted.
const DIRECT_BYTES: usize = 32 << 10;
const DIRECT_DIVISOR: u64 = 5;
/// How often a round is read before a wrong checksum counts as damage.
const ATTEMPTS: u32 = 3;

/// How a load has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    /// All positions are in its memory, or are lost.
    Read,
    /// The log has not written some of them yet, or they have ended meanwhile.
    Unwritten,
    /// Some of them are damaged, and will come from another host.
    Mending,
    Failed,
}

/// One read of a round.
#[derive(Debug)]
struct Read {
    data: Arc<DataFile>,
    span: Range<u64>,
    /// The bytes of the fragments in the span.
    wanted: u64,
    /// The bytes that have arrived, and the buffer unless the disk has it.
    done: usize,
    buffer: Vec<u8>,
    /// Where the span begins in the buffer.
    start: usize,
    /// Whether the read under way bypasses the page cache.
    is_direct: bool,
}

impl Read {
    fn length(&self) -> usize {
        (self.span.end - self.span.start) as usize
    }

    /// Returns the bytes between the beginning of the first disk block and the span.
    fn lead(&self) -> usize {
        self.span.start as usize % BLOCK_BYTES
    }

    fn is_long(&self) -> bool {
        self.length() >= DIRECT_BYTES && self.wanted * DIRECT_DIVISOR >= self.length() as u64
    }

    /// Gets a buffer if necessary. Returns the offset in the file, and the part of the buffer that
    /// has to be read.
    fn prepare(&mut self, supplies: &mut Supplies) -> (u64, Range<usize>) {
        let (lead, length) = (self.lead(), self.length());
        if !self.is_direct {
            if self.buffer.is_empty() {
                self.buffer = supplies.buffer(length);
            }
            return (
                self.span.start + self.done as u64,
                self.start + self.done..self.start + length,
            );
        }
        let blocks = (lead + length).next_multiple_of(BLOCK_BYTES);
        if start_of(&self.buffer) + blocks > self.buffer.len() {
            let huge = (LONG_BYTES..=HUGE_BYTES).contains(&blocks).then(|| supplies.huge_buffer());
            self.buffer = huge.flatten().unwrap_or_else(|| supplies.buffer(blocks + BLOCK_BYTES));
        }
        let first = start_of(&self.buffer);
        self.buffer.resize(self.buffer.len().max(first + blocks), 0);
        self.start = first + lead;
        (self.span.start - lead as u64, first..first + blocks)
    }
}

/// A load in progress.
#[derive(Debug)]
pub(super) struct Loading {
    pub want: Want,
    pub load: Load,
    /// The first position and the length of each damaged run, counted through all runs.
    pub lost: Vec<(u32, u32)>,
    /// Whether it has many bytes or many reads.
    pub is_large: bool,
    /// The runs that are not in a round yet, and the positions before the current round.
    left: VecDeque<StoredRun>,
    passed: u32,
    /// The wanted runs of the round with their blocks, and its reads in the same order.
    round: Vec<(StoredRun, Extent)>,
    reads: Vec<Read>,
    /// The number of reads that have begun, and the index of the one in each of its slots.
    begun: usize,
    slots: [Option<u32>; READS_PER_LOAD_MAX],
    first_slot: u32,
    attempts: u32,
    error: Option<StorageError>,
}

impl Loading {
    /// Begins a load whose reads use the slots from `first_slot` on.
    pub fn new(want: Want, mut load: Load, first_slot: u32) -> Self {
        Self {
            is_large: load.bytes > LARGE_BYTES || load.runs.len() > READS_PER_LOAD_MAX,
            left: std::mem::take(&mut load.runs).into(),
            want,
            load,
            lost: Vec::new(),
            passed: 0,
            round: Vec::new(),
            reads: Vec::new(),
            begun: 0,
            slots: Default::default(),
            first_slot,
            attempts: 0,
            error: None,
        }
    }

    /// Notes that the read in a slot has completed.
    pub fn completed(
        &mut self,
        slot: u32,
        result: i32,
        disk: &mut impl Disk,
        supplies: &mut Supplies,
    ) {
        let place = (slot - self.first_slot) as usize;
        let index = self.slots[place].take().expect("the slot has a read") as usize;
        let read = &mut self.reads[index];
        read.buffer = disk.take_back_read(slot);
        let length = read.length();
        match usize::try_from(result) {
            Ok(bytes) if read.is_direct && bytes >= read.lead() + length => {}
            // The file system may need larger blocks. A failure of the disk will be repeated.
            _ if std::mem::take(&mut read.is_direct) => {
                self.begin_read(index, place, disk, supplies);
            }
            Err(_) => {
                let error = std::io::Error::from_raw_os_error(-result);
                self.error = Some(StorageError::at(&read.data.stored.path)(error));
            }
            // The file is shorter than it was.
            Ok(0) => read.buffer[read.start..][read.done..length].fill(0),
            Ok(bytes) if read.done + bytes < length => {
                read.done += bytes;
                self.begin_read(index, place, disk, supplies);
            }
            Ok(_) => {}
        }
    }

    /// Continues until it has to wait for the disk, or has ended.
    pub fn go_on(
        &mut self,
        archive: &Archive,
        disk: &mut impl Disk,
        supplies: &mut Supplies,
    ) -> Option<Outcome> {
        let outcome = loop {
            while self.begun < self.reads.len() && self.error.is_none() {
                let Some(place) = self.slots.iter().position(Option::is_none) else { break };
                let read = &mut self.reads[self.begun];
                let is_long = read.is_long() && !read.data.is_cached();
                read.is_direct = (is_long || self.attempts > 0) && disk.reads_directly();
                self.begin_read(self.begun, place, disk, supplies);
                self.begun += 1;
            }
            if self.slots.iter().any(Option::is_some) {
                return None;
            }
            if self.error.is_none() && !self.use_round(archive, &mut supplies.joined) {
                continue;
            }
            self.reads.drain(..).for_each(|read| supplies.reuse(read.buffer));
            if let Some(error) = &self.error {
                archive.report(error);
                break Outcome::Failed;
            }
            if !self.lost.is_empty() && archive.has_copies() {
                break Outcome::Mending;
            }
            if self.left.is_empty() {
                let has_lengths =
                    !self.lost.is_empty() || self.load.memory.len() == self.load.bytes;
                break if has_lengths { Outcome::Read } else { Outcome::Failed };
            }
            if self.plan_round(archive).is_none() {
                break Outcome::Unwritten;
            }
        };
        Some(outcome)
    }

    /// Chooses the next blocks, and the reads for them. Returns `None` if some have no place.
    fn plan_round(&mut self, archive: &Archive) -> Option<()> {
        let mut bytes = 0;
        (self.begun, self.attempts) = (0, 0);
        while bytes < ROUND_BYTES
            && self.reads.len() < ROUND_READS
            && let Some(run) = self.left.front_mut()
        {
            let has_run = |(before, it): &&(StoredRun, Extent)| {
                before.key == run.key && (it.first..it.end()).contains(&run.first)
            };
            let extent = match self.round.last().filter(has_run) {
                Some((_, known)) => known.clone(),
                None => {
                    let extent = archive.find_blocks(self.want.partition(), *run)?;
                    bytes += add_reads(&mut self.reads, &extent);
                    extent
                }
            };
            let count = run.count.min((extent.end() - run.first) as u32);
            self.round.push((StoredRun { count, ..*run }, extent));
            (run.first, run.count) = (run.first + u64::from(count), run.count - count);
            self.left.pop_front_if(|run| run.count == 0);
        }
        Some(())
    }

    /// Begins or continues the read with this index, in the slot at a place.
    fn begin_read(
        &mut self,
        index: usize,
        place: usize,
        disk: &mut impl Disk,
        supplies: &mut Supplies,
    ) {
        let read = &mut self.reads[index];
        let direct = read.is_direct.then(|| read.data.open_direct()).flatten();
        read.is_direct = direct.is_some();
        let file = match direct.map_or_else(|| read.data.open_random(), Ok) {
            Ok(file) => file,
            Err(error) => return self.error = Some(error),
        };
        let ((at, into), slot) = (read.prepare(supplies), self.first_slot + place as u32);
        disk.read_file(slot, (&file, at), (std::mem::take(&mut read.buffer), into));
        self.slots[place] = Some(index as u32);
        supplies.keep_open(file);
    }

    /// Verifies the blocks of the round, and appends their wanted bytes. Returns false if the rest
    /// of the round has to be read again.
    fn use_round(&mut self, archive: &Archive, joined: &mut Vec<u8>) -> bool {
        let (mut reads, mut used) = (&self.reads[..], 0);
        for runs in self.round.chunk_by(|one, other| is_same(&one.1, &other.1)) {
            let extent = &runs[0].1;
            let bytes = gather(&mut reads, extent, joined);
            let mut damaged = Vec::new();
            if extent.verify(bytes).is_ok() {
                // The wrong checksums so far were those of other blocks.
                self.attempts = 0;
            } else if self.attempts + 1 < ATTEMPTS {
                break;
            } else {
                damaged = extent.damaged_blocks(bytes);
                damaged.iter().for_each(|block| archive.report(&block.damage()));
            }
            for (run, _) in runs {
                if damaged.is_empty() {
                    // Too many bytes are noticed at the end of the load.
                    self.load.memory.append(extent.cut(bytes, *run));
                }
                for block in &damaged {
                    let end = block.end().min(run.first + u64::from(run.count));
                    let from = block.first.max(run.first);
                    if from < end {
                        self.lost
                            .push((self.passed + (from - run.first) as u32, (end - from) as u32));
                    }
                }
                self.passed += run.count;
            }
            used += runs.len();
        }
        self.round.drain(..used);
        if !self.round.is_empty() {
            (self.begun, self.attempts) = (0, self.attempts + 1);
            self.reads.iter_mut().for_each(|read| read.done = 0);
        }
        self.round.is_empty()
    }
}

/// Adds the reads for an extent, or makes the last one longer. Returns the added bytes.
fn add_reads(reads: &mut Vec<Read>, extent: &Extent) -> u64 {
    let mut bytes = 0;
    for fragment in extent.fragments() {
        let wanted = fragment.end - fragment.start;
        match reads.last_mut() {
            Some(last)
                if Arc::ptr_eq(&last.data, &extent.file)
                    && is_near(&last.span, &fragment)
                    && fragment.end - last.span.start <= (HUGE_BYTES - 2 * BLOCK_BYTES) as u64 =>
            {
                bytes += fragment.end - std::mem::replace(&mut last.span.end, fragment.end);
                last.wanted += wanted;
            }
            _ => {
                bytes += wanted;
                let (data, span, buffer) = (extent.file.clone(), fragment, Vec::new());
                reads.push(Read {
                    data,
                    span,
                    wanted,
                    done: 0,
                    buffer,
                    start: 0,
                    is_direct: false,
                });
            }
        }
    }
    bytes
}

/// Returns the bytes of an extent from the next reads. They are copied to `joined` if they have
/// gaps.
fn gather<'a, 'r: 'a>(
    reads: &mut &'r [Read],
    extent: &Extent,
    joined: &'a mut Vec<u8>,
) -> &'a [u8] {
    let mut fragments = extent.fragments().map(|fragment| {
        let has = |it: &Read| {
            Arc::ptr_eq(&it.data, &extent.file)
                && it.span.start <= fragment.start
                && fragment.end <= it.span.end
        };
        *reads = &reads[reads.iter().position(has).expect("each fragment is read")..];
        let Read { span, buffer, start, .. } = &reads[0];
        &buffer[*start..]
            [(fragment.start - span.start) as usize..(fragment.end - span.start) as usize]
    });
    let first = fragments.next().expect("an extent has a fragment");
    if first.len() == extent.bytes as usize {
        return first;
    }
    joined.clear();
    [first].into_iter().chain(fragments).for_each(|it| joined.extend_from_slice(it));
    joined
}

fn is_same(one: &Extent, other: &Extent) -> bool {
    Arc::ptr_eq(&one.file, &other.file) && (one.offset, one.count) == (other.offset, other.count)
}
