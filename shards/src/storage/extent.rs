//! Extents: where payloads are in the files of a data directory, and their checksums.
//!
//! An extent has consecutive payloads of one key. Other bytes may lie between its *fragments*. One
//! or more fragments make a *block*, which is the least that can be read and verified:
//! ```text
//!  | fragment |   | fragment |              | fragment | fragment |
//!  |<------- block --------->|              |<-block ->|<-block ->|
//! ```
//! Each block has the checksum of the extent's bytes up to its end. So any consecutive blocks are
//! verified in one pass, and blocks cost no second checksum when they are written.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use ringway_protocol::record::record_bytes;

use super::StorageError;
use super::checksum::crc32c_append;
pub use super::data_file::DataFile;
use super::format::BLOCKS_VERSION;
use crate::limits::{BLOB_BLOCK_BYTES, EXTENT_BYTES, RECORD_BLOCK_BYTES};
use crate::queue::cache::{Key, StoredRun};
use crate::queue::trials::Size;
use crate::queue::varint;

/// Maximum number of fragments of an extent. Finding a block decodes the earlier ones.
const FRAGMENTS_MAX: u32 = 128;
/// Fragments with a gap of up to so many bytes are read together.
const GAP_BYTES_MAX: u64 = 4 << 10;

/// Consecutive positions of a [`Key`] in one file.
#[derive(Clone, Debug)]
pub struct Extent {
    /// The first position, and the number of positions.
    pub first: u64,
    /// See `first`.
    pub count: u32,
    /// The bytes of all fragments, and their CRC-32C.
    pub bytes: u32,
    /// See `bytes`.
    pub checksum: u32,
    /// The checksum that these bytes continue. It is 0 except in a [part](Extent::part).
    seed: u32,
    /// The file, and where the first fragment begins.
    pub file: Arc<DataFile>,
    /// See `file`.
    pub offset: u64,
    /// The checkpoints that need the extent share it.
    layout: Option<Arc<Layout>>,
}

/// The fragments of an extent that has several.
#[derive(Clone, Debug, Default)]
struct Layout {
    /// All fragments but the last, as [`Joint`]s.
    encoded: Vec<u8>,
    joints: u32,
    last: Range<u64>,
    /// The positions before its last block, and where this begins.
    closed: u32,
    open_at: u64,
}

/// A fragment that is not the last one, and what follows it.
#[derive(Clone, Copy, Debug)]
struct Joint {
    length: u64,
    gap: u64,
    ends: Option<BlockEnd>,
}

/// The number of a block's positions, and the checksum up to its end.
#[derive(Clone, Copy, Debug)]
struct BlockEnd {
    count: u32,
    checksum: u32,
}

impl Joint {
    fn write(self, out: &mut Vec<u8>) {
        varint::write(out, self.length);
        varint::write(out, self.gap << 1 | u64::from(self.ends.is_some()));
        if let Some(BlockEnd { count, checksum }) = self.ends {
            varint::write(out, count.into());
            out.extend_from_slice(&checksum.to_le_bytes());
        }
    }

    #[inline]
    fn read(rest: &mut &[u8]) -> Option<Self> {
        let (length, word) = (varint::read(rest)?, varint::read(rest)?);
        let mut ends = None;
        if word & 1 == 1 {
            let count = varint::read(rest)?.try_into().ok()?;
            ends = Some(BlockEnd { count, checksum: read_checksum(rest)? });
        }
        Some(Self { length, gap: word >> 1, ends })
    }

    /// Reads the form of earlier formats, in which an extent is one block.
    fn read_old(rest: &mut &[u8]) -> Option<Self> {
        Some(Self { length: varint::read(rest)?, gap: varint::read(rest)?, ends: None })
    }
}

fn read_checksum(rest: &mut &[u8]) -> Option<u32> {
    Some(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?))
}

/// Returns how many bytes of a file a block of this key spans, unless one record is longer.
pub fn block_bytes(key: Key) -> usize {
    if matches!(key, Key::Log(..) | Key::History(..)) {
        Size::Block.or(RECORD_BLOCK_BYTES)
    } else {
        BLOB_BLOCK_BYTES
    }
}

impl Extent {
    /// Creates an extent with one block, for payloads at an offset of a file.
    pub fn new(run: StoredRun, bytes: &[u8], file: &Arc<DataFile>, offset: u64) -> Self {
        let (StoredRun { first, count, .. }, checksum) = (run, crc32c_append(0, bytes));
        let (bytes, file) = (bytes.len() as u32, file.clone());
        Self { first, count, bytes, checksum, seed: 0, file, offset, layout: None }
    }

    /// Returns the position after the last one.
    pub fn end(&self) -> u64 {
        self.first + u64::from(self.count)
    }

    /// Adds the payloads at an offset of a file if they continue this extent, to its last block or
    /// as a new one. Returns false otherwise.
    pub fn extend(
        &mut self,
        run: StoredRun,
        bytes: &[u8],
        (file, at): (&Arc<DataFile>, u64),
    ) -> bool {
        let (last, end) = (self.last_fragment(), at + bytes.len() as u64);
        let continues = run.first == self.end() && Arc::ptr_eq(file, &self.file) && at >= last.end;
        let is_full = self.bytes as usize + bytes.len() > Size::Extent.or(EXTENT_BYTES)
            || self.layout.as_ref().is_some_and(|it| it.joints + 1 >= FRAGMENTS_MAX);
        if !continues || is_full {
            return false;
        }
        let open_at = self.layout.as_ref().map_or(self.offset, |it| it.open_at);
        let ends_block = end - open_at > block_bytes(run.key) as u64;
        if ends_block || at > last.end {
            let layout = Arc::make_mut(self.layout.get_or_insert_default());
            let ends = BlockEnd { count: self.count - layout.closed, checksum: self.checksum };
            let (length, gap) = (last.end - last.start, at - last.end);
            Joint { length, gap, ends: ends_block.then_some(ends) }.write(&mut layout.encoded);
            (layout.joints, layout.last, layout.open_at) = (layout.joints + 1, at..end, open_at);
            if ends_block {
                (layout.closed, layout.open_at) = (self.count, at);
            }
        } else if let Some(layout) = &mut self.layout {
            Arc::make_mut(layout).last.end = end;
        }
        self.checksum = crc32c_append(self.checksum, bytes);
        self.count += run.count;
        self.bytes += bytes.len() as u32;
        true
    }

    /// Returns the bytes of the list of fragments in a checkpoint, and in memory.
    #[inline]
    pub(super) fn layout_bytes(&self) -> (usize, usize) {
        let shared = size_of::<Layout>() + 2 * size_of::<usize>();
        self.layout.as_ref().map_or((0, 0), |it| (it.encoded.len(), shared + it.encoded.capacity()))
    }

    /// Frees the memory that further fragments would use.
    pub fn shrink(&mut self) {
        if let Some(layout) = self.layout.as_mut().and_then(Arc::get_mut) {
            layout.encoded.shrink_to_fit();
        }
    }

    /// Returns the blocks that have some positions, as an extent that cannot grow or be stored. The
    /// first position must be in this extent.
    pub fn part(&self, positions: Range<u64>) -> Self {
        let is_all = positions.start == self.first && positions.end >= self.end();
        let Some(layout) = self.layout.as_deref().filter(|_| !is_all) else { return self.clone() };
        let mut part = Self { bytes: 0, layout: None, file: self.file.clone(), ..*self };
        // The joints of the part so far, and the start of the next block and of the next fragment.
        let (mut own, mut joints) = (&layout.encoded[..], 0);
        let (mut rest, mut position, mut at) = (own, self.first, self.offset);
        let last = loop {
            let from_here = rest;
            let Some(Joint { length, gap, ends }) = Joint::read(&mut rest) else {
                position = self.end();
                break layout.last.clone();
            };
            let fragment = at..at + length;
            at = fragment.end + gap;
            position += ends.map_or(0, |it| u64::from(it.count));
            match ends {
                Some(BlockEnd { checksum, .. }) if position <= positions.start => {
                    (part.first, part.seed, part.offset, part.bytes) = (position, checksum, at, 0);
                    (own, joints) = (rest, 0);
                }
                Some(BlockEnd { checksum, .. }) if position >= positions.end => {
                    (part.checksum, own) = (checksum, &own[..own.len() - from_here.len()]);
                    break fragment;
                }
                _ => (part.bytes, joints) = (part.bytes + length as u32, joints + 1),
            }
        };
        part.count = (position - part.first) as u32;
        part.bytes += (last.end - last.start) as u32;
        let layout = || Layout { encoded: own.to_vec(), joints, last, ..Layout::default() };
        Self { layout: (joints > 0).then(|| Arc::new(layout())), ..part }
    }

    /// Returns each block as a [part](Extent::part).
    pub fn blocks(&self) -> impl Iterator<Item = Self> + '_ {
        let block = |first: u64| (first < self.end()).then(|| self.part(first..first + 1));
        std::iter::successors(block(self.first), move |before| block(before.end()))
    }

    /// Returns where the bytes are in the file. Fragments without a gap are joined.
    pub fn fragments(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        let mut rest = self.layout.as_ref().map_or(&[][..], |it| &it.encoded[..]);
        let mut next = Some(self.offset);
        std::iter::from_fn(move || {
            let start = next.take()?;
            let mut end = start;
            while let Some(Joint { length, gap, .. }) = Joint::read(&mut rest) {
                end += length;
                if gap > 0 {
                    next = Some(end + gap);
                    return Some(start..end);
                }
            }
            Some(start..self.last_fragment().end)
        })
    }

    fn last_fragment(&self) -> Range<u64> {
        let whole = self.offset..self.offset + u64::from(self.bytes);
        self.layout.as_ref().map_or(whole, |it| it.last.clone())
    }

    /// Returns the bytes of some positions. `bytes` are all fragments, and must be verified.
    pub fn cut<'a>(&self, bytes: &'a [u8], run: StoredRun) -> &'a [u8] {
        let before = (run.first - self.first) as usize;
        let Key::Log(..) = run.key else { return &bytes[before..][..run.count as usize] };
        let skip = |rest: &'a [u8], _| &rest[record_bytes(rest)..];
        let rest = (0..before).fold(bytes, skip);
        if run.first + u64::from(run.count) == self.end() {
            return rest;
        }
        &rest[..rest.len() - (0..run.count as usize).fold(rest, skip).len()]
    }

    /// Checks all fragments against the checksum.
    ///
    /// # Errors
    /// If they are damaged.
    pub fn verify(&self, bytes: &[u8]) -> Result<(), StorageError> {
        if bytes.len() == self.bytes as usize && crc32c_append(self.seed, bytes) == self.checksum {
            return Ok(());
        }
        Err(self.damage())
    }

    /// Returns the bits in which the checksum of all fragments differs from the stored one.
    pub(super) fn syndrome(&self, bytes: &[u8]) -> u32 {
        crc32c_append(self.seed, bytes) ^ self.checksum
    }

    /// Returns the blocks whose checksums do not match. `bytes` are all fragments, or fewer.
    pub fn damaged_blocks(&self, mut bytes: &[u8]) -> Vec<Self> {
        let mut next = |length: u32| bytes.split_off(..bytes.len().min(length as usize));
        self.blocks().filter(|it| it.verify(next(it.bytes).unwrap_or_default()).is_err()).collect()
    }

    /// Reads all bytes into a buffer. Returns the blocks that are damaged or cannot be read, each
    /// with the reason. This blocks.
    pub fn unreadable_blocks(&self, bytes: &mut Vec<u8>) -> Vec<(Self, StorageError)> {
        let mut read = |it: &Self| it.file.open().and_then(|file| it.read(&file, bytes)).err();
        match read(self) {
            Some(error) if self.file.length() == 0 => vec![(self.clone(), error)],
            Some(_) => self.blocks().filter_map(|it| read(&it).map(|error| (it, error))).collect(),
            None => Vec::new(),
        }
    }

    /// Describes damage in these payloads.
    pub fn damage(&self) -> StorageError {
        if self.file.is_hollow() && self.bytes == 1 {
            let what = "this follower has given up consumed payloads to make room: let it catch up";
            return self.file.damaged(self.offset, what);
        }
        self.file.damaged(self.offset, format!("{} bytes of payloads have changed", self.bytes))
    }

    /// Replaces `bytes` by all fragments, and verifies them. This blocks, so no shard calls it.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn read(&self, file: &File, bytes: &mut Vec<u8>) -> Result<(), StorageError> {
        self.read_with(&mut |span, at| file.read_exact_at(span, at), bytes)
    }

    /// Like [`Extent::read`]. `fill` fills a slice with the bytes from an offset of the file on.
    pub(super) fn read_with(
        &self,
        fill: &mut dyn FnMut(&mut [u8], u64) -> io::Result<()>,
        bytes: &mut Vec<u8>,
    ) -> Result<(), StorageError> {
        bytes.clear();
        let mut fragments = self.fragments().peekable();
        while let Some(first) = fragments.next() {
            let (start, mut together) = (bytes.len(), vec![first]);
            while let Some(next) =
                fragments.next_if(|it| together.last().is_some_and(|last| is_near(last, it)))
            {
                together.push(next);
            }
            let span = together[0].start..together[together.len() - 1].end;
            bytes.resize(start + (span.end - span.start) as usize, 0);
            match fill(&mut bytes[start..], span.start) {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                    return self.verify(&[]);
                }
                read => read.map_err(StorageError::at(&self.file.stored.path))?,
            }
            let mut end = start;
            for fragment in together {
                let from = start + (fragment.start - span.start) as usize;
                let length = (fragment.end - fragment.start) as usize;
                bytes.copy_within(from..from + length, end);
                end += length;
            }
            bytes.truncate(end);
        }
        self.verify(bytes)
    }

    /// Appends the encoding. `file` is the number by which a checkpoint names the file.
    pub fn encode(&self, file: u64, out: &mut Vec<u8>) {
        assert_eq!(self.seed, 0, "a part is not stored");
        let layout = self.layout.as_deref();
        let (joints, encoded) = layout.map_or((0, &[][..]), |it| (it.joints, &it.encoded[..]));
        for number in
            [self.first, self.count.into(), self.bytes.into(), file, self.offset, joints.into()]
        {
            varint::write(out, number);
        }
        out.extend_from_slice(encoded);
        out.extend_from_slice(&self.checksum.to_le_bytes());
    }

    /// Removes an extent from the front of `rest`, which is encoded in this version of the format.
    pub fn decode(rest: &mut &[u8], files: &[Arc<DataFile>], version: u16) -> Option<Self> {
        let mut number = || varint::read(rest);
        let (first, count, bytes): (_, u32, u32) =
            (number()?, number()?.try_into().ok()?, number()?.try_into().ok()?);
        let (file, offset) = (files.get(number()? as usize)?.clone(), number()?);
        let (joints, mut encoded) = (u32::try_from(number()?).ok()?, Vec::new());
        let (all, mut at, mut bytes_left, mut left) = (*rest, offset, u64::from(bytes), count);
        let (is_old, mut open_at) = (version < BLOCKS_VERSION, offset);
        for _ in 0..joints {
            let joint = if is_old { Joint::read_old(rest)? } else { Joint::read(rest)? };
            at = at.checked_add(joint.length)?.checked_add(joint.gap)?;
            bytes_left = bytes_left.checked_sub(joint.length)?;
            left = left.checked_sub(joint.ends.map_or(0, |it| it.count))?;
            open_at = if joint.ends.is_some() { at } else { open_at };
            if is_old {
                joint.write(&mut encoded);
            }
        }
        if !is_old {
            encoded = all[..all.len() - rest.len()].to_vec();
        }
        let last = at..at.checked_add(bytes_left)?;
        let layout = Layout { encoded, joints, last, closed: count - left, open_at };
        let (layout, checksum) = ((joints > 0).then(|| Arc::new(layout)), read_checksum(rest)?);
        Some(Self { first, count, bytes, checksum, seed: 0, file, offset, layout })
    }
}

/// Returns true if `next` follows `before` so closely that one read is cheaper than two.
pub fn is_near(before: &Range<u64>, next: &Range<u64>) -> bool {
    next.start.checked_sub(before.end).is_some_and(|gap| gap <= GAP_BYTES_MAX)
}
