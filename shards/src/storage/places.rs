//! The places of a partition's payloads: for each key, its extents.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use ringway_protocol::record::record_bytes;

use super::extent::{DataFile, Extent, block_bytes};
use crate::queue::Payload;
use crate::queue::cache::{Key, StoredRun};
use crate::queue::varint;

/// Bytes of an encoded extent at most, beside its start and its fragments: a kind, its count, bytes
/// and file, the number of fragments, and the checksum.
const EXTENT_REST_BYTES: usize = 1 + 3 * 3 + 1 + 4;

/// Extents by their keys.
///
/// Invariant: the extents of a key end at ascending positions.
#[derive(Clone, Debug, Default)]
pub struct Places {
    extents: BTreeMap<Key, Vec<Extent>>,
    sum: Sum,
    footprint: Footprint,
}

/// The bytes of some payloads, and the number of their messages, blobs and parts of instances.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sum {
    /// See [`Sum`].
    pub bytes: u64,
    /// See [`Sum`].
    pub payloads: u64,
    /// The sum of the squares of their lengths.
    squares: f64,
}

impl Sum {
    /// Estimates the bytes of so many of the payloads. Each counts with the length that the average
    /// byte belongs to, so that many short payloads do not hide the long ones.
    pub(super) fn bytes_of(self, payloads: u64) -> u64 {
        ((self.squares / self.bytes.max(1) as f64 * payloads as f64) as u64).min(self.bytes)
    }

    fn add(&mut self, StoredRun { key, first, count }: StoredRun, bytes: usize) {
        let (payloads, weight) = match key {
            Key::Log(..) => (count, bytes as f64 / f64::from(count.max(1))),
            // The number of records is not known. Too few only bring a checkpoint forward.
            Key::History(..) => (1, bytes as f64),
            _ => ((first == 0).into(), 2.0 * first as f64 + bytes as f64),
        };
        self.bytes += bytes as u64;
        self.payloads += u64::from(payloads);
        self.squares += bytes as f64 * weight;
    }
}

impl std::iter::Sum for Sum {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |to, it| Self {
            bytes: to.bytes + it.bytes,
            payloads: to.payloads + it.payloads,
            squares: to.squares + it.squares,
        })
    }
}

/// The size of places in a checkpoint and in memory.
#[derive(Clone, Copy, Debug, Default)]
struct Footprint {
    encoded_bytes: usize,
    heap_bytes: usize,
}

impl Footprint {
    /// Appends an extent to those of its key, and counts it.
    fn push(&mut self, key: Key, extents: &mut Vec<Extent>, extent: Extent) {
        let before = extents.capacity();
        if before == 0 {
            self.count_key(key);
            extents.reserve_exact(1);
        }
        self.count(&extent);
        extents.push(extent);
        self.heap_bytes += (extents.capacity() - before) * size_of::<Extent>();
    }

    /// Counts the effect of a change on the fragments of an extent.
    #[inline]
    fn change<T>(&mut self, extent: &mut Extent, change: impl FnOnce(&mut Extent) -> T) -> T {
        let (before, outcome, after) =
            (extent.layout_bytes(), change(extent), extent.layout_bytes());
        self.encoded_bytes = self.encoded_bytes + after.0 - before.0;
        self.heap_bytes = self.heap_bytes + after.1 - before.1;
        outcome
    }

    fn count_key(&mut self, key: Key) {
        self.encoded_bytes += key.numbers().map(varint_bytes).sum::<usize>();
        // The nodes of a tree are at least half full.
        self.heap_bytes += 2 * size_of::<(Key, Vec<Extent>)>();
    }

    fn count(&mut self, extent: &Extent) {
        let (encoded_bytes, heap_bytes) = extent.layout_bytes();
        let start_bytes = varint_bytes(extent.first) + varint_bytes(extent.offset);
        self.encoded_bytes += EXTENT_REST_BYTES + start_bytes + encoded_bytes;
        self.heap_bytes += heap_bytes;
    }
}

fn varint_bytes(number: u64) -> usize {
    number.max(1).ilog2() as usize / 7 + 1
}

impl Places {
    /// Returns true if there is no extent.
    pub fn is_empty(&self) -> bool {
        self.extents.is_empty()
    }

    /// Returns the sum of all payloads that were added.
    pub fn sum(&self) -> Sum {
        self.sum
    }

    /// Notes that payloads are at an offset of a file.
    pub fn add(&mut self, payload: Payload<'_>, (file, mut offset): (&Arc<DataFile>, u64)) {
        let Payload { mut run, mut bytes } = payload;
        let (extents, footprint) = (self.extents.entry(run.key).or_default(), &mut self.footprint);
        // A client may repeat a chunk, and an instance may store an equal part again.
        if extents.last().is_some_and(|last| last.end() >= run.first + u64::from(run.count)) {
            return;
        }
        self.sum.add(run, bytes.len());
        while run.count > 0 {
            let (count, length) = front(run, bytes);
            let (part, here) = (StoredRun { count, ..run }, &bytes[..length]);
            let extend = |last: &mut Extent| last.extend(part, here, (file, offset));
            if !extents.last_mut().is_some_and(|last| footprint.change(last, extend)) {
                // A repeated chunk may begin before the end of the last one.
                if extents.last().is_none_or(|last| last.end() < part.first + u64::from(count)) {
                    extents
                        .last_mut()
                        .into_iter()
                        .for_each(|it| footprint.change(it, Extent::shrink));
                    footprint.push(run.key, extents, Extent::new(part, here, file, offset));
                }
            }
            (run.first, run.count) = (run.first + u64::from(count), run.count - count);
            (bytes, offset) = (&bytes[length..], offset + length as u64);
        }
    }

    /// Adds an extent that ends after all others of its key.
    pub fn push(&mut self, key: Key, extent: Extent) {
        let run = StoredRun { key, first: extent.first, count: extent.count };
        self.sum.add(run, extent.bytes as usize);
        self.footprint.push(key, self.extents.entry(key).or_default(), extent);
    }

    /// Removes the extents with these keys and ends, which are sorted, and adds their copies.
    pub fn replace(&mut self, copied: &[(Key, u64)], copies: Self) {
        self.sum = [self.sum, copies.sum].into_iter().sum();
        for (key, copies) in copies.extents {
            let extents = self.extents.entry(key).or_default();
            extents.retain(|extent| copied.binary_search(&(key, extent.end())).is_err());
            extents.extend(copies);
            extents.sort_by_key(|extent| (extent.end(), extent.first));
            // A received checkpoint can contain a part of an instance, and refer to an equal one.
            extents.dedup_by_key(|extent| extent.end());
        }
        self.shrink();
    }

    /// Frees the memory that further extents would use.
    pub fn shrink(&mut self) {
        self.footprint = Footprint::default();
        for (key, extents) in &mut self.extents {
            extents.shrink_to_fit();
            self.footprint.count_key(*key);
            self.footprint.heap_bytes += extents.capacity() * size_of::<Extent>();
            extents.iter().for_each(|extent| self.footprint.count(extent));
        }
    }

    /// Returns the bytes that [`encode`] writes for all extents at most.
    pub fn checkpoint_bytes(&self) -> u64 {
        self.footprint.encoded_bytes as u64
    }

    /// Returns the bytes of memory in use.
    pub fn heap_bytes(&self) -> usize {
        self.footprint.heap_bytes
    }

    /// Returns the extent with a position of a key.
    pub fn find(&self, key: Key, position: u64) -> Option<&Extent> {
        let extents = self.extents.get(&key)?;
        let found = extents.get(extents.partition_point(|extent| extent.end() <= position))?;
        (found.first <= position).then_some(found)
    }

    /// Returns all extents in order, after the one of a key that ends at a position.
    pub fn after(&self, last: Option<(Key, u64)>) -> impl Iterator<Item = (Key, &Extent)> {
        let from = last.map_or(Bound::Unbounded, |(key, _)| Bound::Included(key));
        self.extents.range((from, Bound::Unbounded)).flat_map(move |(key, extents)| {
            let passed = extents.partition_point(|it| Some((*key, it.end())) <= last);
            extents[passed..].iter().map(|extent| (*key, extent))
        })
    }

    /// Adds the extents that [`encode`] has appended to `rest` in this version of the format.
    pub fn decode(&mut self, mut rest: &[u8], files: &[Arc<DataFile>], version: u16) -> Option<()> {
        let mut key = None;
        while let Some(kind) = varint::read(&mut rest) {
            key = if kind == 0 { key } else { Key::from_numbers(kind, || varint::read(&mut rest)) };
            self.push(key?, Extent::decode(&mut rest, files, version)?);
        }
        Some(())
    }
}

/// Returns the extent with a position of a key in the first level that has it. A payload that was
/// stored again comes before its place in a hollow file.
pub(super) fn find<'a>(
    levels: impl Iterator<Item = &'a Places>,
    key: Key,
    position: u64,
) -> Option<&'a Extent> {
    let mut found = levels.filter_map(|level| level.find(key, position)).peekable();
    let first = found.peek().copied();
    found.find(|extent| !extent.file.is_hollow()).or(first)
}

/// Appends an extent, which is in the file with this number. `key` is `None` if it is the key of
/// the extent before.
pub fn encode(key: Option<Key>, (extent, file): (&Extent, u64), out: &mut Vec<u8>) {
    match key {
        Some(key) => key.numbers().for_each(|number| varint::write(out, number)),
        None => varint::write(out, 0),
    }
    extent.encode(file, out);
}

/// Returns how many positions at the front of payloads fit one block, at least one, and their
/// bytes.
fn front(run: StoredRun, bytes: &[u8]) -> (u32, usize) {
    let bytes_max = block_bytes(run.key);
    match run.key {
        _ if bytes.len() <= bytes_max => (run.count, bytes.len()),
        Key::Blob(_) | Key::History(..) => (bytes_max as u32, bytes_max),
        Key::Part(..) => (run.count, bytes.len()),
        Key::Log(..) => {
            // Records of one length are found without waiting for each length to be read.
            let first = record_bytes(bytes);
            let starts = (1..bytes_max / first).map(|number| number * first);
            let equal = starts.take_while(|start| record_bytes(&bytes[*start..]) == first).count();
            let (mut count, mut length) = (1 + equal as u32, (1 + equal) * first);
            while length < bytes.len() && length + record_bytes(&bytes[length..]) <= bytes_max {
                (count, length) = (count + 1, length + record_bytes(&bytes[length..]));
            }
            (count, length)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use ringway_protocol::record;

    use super::*;
    use crate::limits::RECORD_BLOCK_BYTES;
    use crate::storage::folder::Folder;
    use crate::storage::format::{BLOCKS_VERSION, FileKind, StoredFile};

    const KEY: Key = Key::Log(1, 0);

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn any_records_are_read_and_verified_with_their_blocks_alone(
            puts in vec(
                (prop_oneof![Just(0), 0..90_u64, 0..9_000_u64], vec(0..3_000_usize, 1..9)),
                1..200,
            ),
            reads in vec((any::<prop::sample::Index>(), 1..40_u64), 20),
        ) {
            let path = tempfile::tempdir()?;
            let header = Folder::open(path.path(), 1, 0, [1, 2])?.header(FileKind::Records, 0, 1);
            let file = Arc::new(tempfile::tempfile()?);
            let stored = StoredFile { path: path.path().into(), header, bytes: 0 };
            let data = DataFile::new(stored, Some(&file));
            let (mut written, mut records, mut at) = (Places::default(), Vec::new(), 0);
            for (gap, lengths) in puts {
                let (first, count) = (records.len() as u64, lengths.len() as u32);
                let run = StoredRun { key: KEY, first, count };
                for length in lengths {
                    let mut one = Vec::new();
                    record::write(&mut one, &[], &vec![records.len() as u8; length]);
                    records.push(one);
                }
                let bytes = &records[run.first as usize..].concat();
                file.write_all_at(bytes, at + gap)?;
                written.add(Payload { run, bytes }, (&data, at + gap));
                at += gap + bytes.len() as u64;
            }
            let (mut encoded, mut places, mut bytes) = (Vec::new(), Places::default(), Vec::new());
            written.after(None).for_each(|(key, it)| encode(Some(key), (it, 0), &mut encoded));
            prop_assert!(places.decode(&encoded, &[data], BLOCKS_VERSION).is_some());
            assert_eq!(places.checkpoint_bytes(), written.checkpoint_bytes());
            // A checkpoint names the key only once.
            let bytes_min = encoded.len() - 2 * places.after(None).count();
            let counted = places.checkpoint_bytes() as usize;
            assert!((bytes_min..bytes_min * 3 / 2 + 32).contains(&counted));
            for (first, count) in reads {
                let first = first.index(records.len());
                let extent = places.find(KEY, first as u64).expect("each record has a place");
                let part = extent.part(first as u64..first as u64 + count);
                let count = count.min(extent.end() - first as u64) as usize;
                part.read(&file, &mut bytes)?;
                let run = StoredRun { key: KEY, first: first as u64, count: count as u32 };
                let wanted = records[first..first + count].concat();
                prop_assert_eq!(part.cut(&bytes, run), &wanted[..]);
                prop_assert!(bytes.len() < wanted.len() + 2 * RECORD_BLOCK_BYTES);
                bytes[wanted.len() / 2] ^= 1;
                prop_assert_eq!(part.damaged_blocks(&bytes).len(), 1);
            }
        }
    }
}
