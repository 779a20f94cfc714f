//! The places of a partition's payloads: for each key, its extents.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use ringway_protocol::record::record_bytes;

use super::extent::{DataFile, Extent};
use crate::limits::{EXTENT_BYTES, SCHEDULED_EXTENT_BYTES};
use crate::queue::Payload;
use crate::queue::cache::{Key, StoredRun};
use crate::queue::varint;

/// Extents by their keys.
///
/// Invariant: the extents of a key end at ascending positions.
#[derive(Clone, Debug, Default)]
pub struct Places(BTreeMap<Key, Vec<Extent>>);

impl Places {
    /// Returns true if there is no extent.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Notes that payloads are at an offset of a file.
    pub fn add(&mut self, payload: Payload<'_>, (file, mut offset): (&Arc<DataFile>, u64)) {
        let Payload { mut run, mut bytes, is_scheduled } = payload;
        let bytes_max = if is_scheduled { SCHEDULED_EXTENT_BYTES } else { EXTENT_BYTES };
        let extents = self.0.entry(run.key).or_insert_with(|| Vec::with_capacity(1));
        // A client may repeat a chunk, and an instance may store an equal part again.
        if extents.last().is_some_and(|last| last.end() >= run.first + u64::from(run.count)) {
            return;
        }
        while run.count > 0 {
            let (count, length) = front(run, bytes, bytes_max);
            let (part, here) = (StoredRun { count, ..run }, &bytes[..length]);
            let last = extents.last_mut().filter(|last| last.bytes as usize + length <= bytes_max);
            if !last.is_some_and(|last| last.extend(part, here, (file, offset))) {
                // A repeated chunk may begin before the end of the last one.
                if extents.last().is_none_or(|last| last.end() < part.first + u64::from(count)) {
                    extents.push(Extent::new(part, here, (file, offset)));
                }
            }
            (run.first, run.count) = (run.first + u64::from(count), run.count - count);
            (bytes, offset) = (&bytes[length..], offset + length as u64);
        }
    }

    /// Adds an extent that ends after all others of its key.
    pub fn push(&mut self, key: Key, extent: Extent) {
        self.0.entry(key).or_insert_with(|| Vec::with_capacity(1)).push(extent);
    }

    /// Removes the extents with these keys and ends, which are sorted, and adds their copies.
    pub fn replace(&mut self, copied: &[(Key, u64)], copies: Self) {
        for (key, copies) in copies.0 {
            let extents = self.0.entry(key).or_default();
            extents.retain(|extent| copied.binary_search(&(key, extent.end())).is_err());
            extents.extend(copies);
            extents.sort_by_key(Extent::end);
        }
    }

    /// Frees the memory that further extents would use.
    pub fn shrink(&mut self) {
        self.0.values_mut().for_each(Vec::shrink_to_fit);
    }

    /// Returns the extent with a position of a key.
    pub fn find(&self, key: Key, position: u64) -> Option<&Extent> {
        let extents = self.0.get(&key)?;
        let found = extents.get(extents.partition_point(|extent| extent.end() <= position))?;
        (found.first <= position).then_some(found)
    }

    /// Returns all extents in order, after the one of a key that ends at a position.
    pub fn after(&self, last: Option<(Key, u64)>) -> impl Iterator<Item = (Key, &Extent)> {
        let from = last.map_or(Bound::Unbounded, |(key, _)| Bound::Included(key));
        self.0.range((from, Bound::Unbounded)).flat_map(move |(key, extents)| {
            let passed = extents.partition_point(|it| Some((*key, it.end())) <= last);
            extents[passed..].iter().map(|extent| (*key, extent))
        })
    }

    /// Adds the extents that [`encode`] has appended to `rest`.
    pub fn decode(&mut self, mut rest: &[u8], files: &[Arc<DataFile>]) -> Option<()> {
        let mut key = None;
        while let Some(kind) = varint::read(&mut rest) {
            let mut number = || varint::read(&mut rest);
            key = match kind {
                0 => key,
                1 => Some(Key::Log(number()?, number()?.try_into().ok()?)),
                2 => Some(Key::Blob(number()?)),
                3 => Some(Key::Part(number()?, number()?)),
                _ => None,
            };
            self.push(key?, Extent::decode(&mut rest, files)?);
        }
        Some(())
    }
}

/// Appends an extent, which is in the file with this number. `key` is `None` if it is the key of
/// the extent before.
pub fn encode(key: Option<Key>, (extent, file): (&Extent, u64), out: &mut Vec<u8>) {
    let numbers: &[u64] = match key {
        None => &[0],
        Some(Key::Log(queue, log)) => &[1, queue, log.into()],
        Some(Key::Blob(blob)) => &[2, blob],
        Some(Key::Part(queue, hash)) => &[3, queue, hash],
    };
    numbers.iter().for_each(|number| varint::write(out, *number));
    extent.encode(file, out);
}

/// Returns how many positions at the front of payloads fit one extent, at least one, and their
/// bytes.
fn front(run: StoredRun, bytes: &[u8], bytes_max: usize) -> (u32, usize) {
    match run.key {
        _ if bytes.len() <= bytes_max => (run.count, bytes.len()),
        Key::Blob(_) => (bytes_max as u32, bytes_max),
        Key::Part(..) => (run.count, bytes.len()),
        Key::Log(..) => {
            let (mut count, mut length) = (1, record_bytes(bytes));
            while length < bytes.len() && length + record_bytes(&bytes[length..]) <= bytes_max {
                (count, length) = (count + 1, length + record_bytes(&bytes[length..]));
            }
            (count, length)
        }
    }
}
