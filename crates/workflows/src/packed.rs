//! The index of the finished instances that are *packed*: each is one record in the log of the
//! server, and a row in memory. The row answers all questions that cannot wait for the disk.
//!
//! The rows are in chunks, in the order of their records, so that old ones leave together. A second
//! table has their places in the order of their ids. Checkpoints have the same rows.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::ops::Range;

use crate::instance::{Caller, Instance, Origin, Part, Status};
use crate::size::{Size, tree_bytes};

/// The rows of a chunk, and the bytes after which it gets no further one.
const ROWS: u32 = u64::BITS;
const CHUNK_BYTES: usize = 16 << 10;
/// Maximum number of places in a leaf.
const LEAF_MAX: usize = 512;
/// A longer record begins a run, so that a run fits a change.
const JOINED_BYTES_MAX: u32 = 4 << 10;
/// Bytes of the change with the rows of a chunk, without these.
const ROWS_BYTES: usize = 9;
/// Bytes of the change that names consecutive records.
pub const RUN_BYTES: usize = 22;

const CANCELLED: u64 = 1;
const ANSWERED: u64 = 2;
const PRIORITY_SHIFT: u32 = 2;
/// From here on, the flags have the hash of the input. Before format 14 it is 0.
const INPUT_SHIFT: u32 = 10;

/// What is known of a packed instance without its record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Row<'a> {
    pub id: &'a str,
    /// The place of its record among those of the workflow, in bytes.
    pub position: u64,
    pub length: u32,
    pub forget_ms: u64,
    pub version: u32,
    started_ms: u64,
    ended_ms: u64,
    flags: u64,
    /// A hash of its caller, or 0.
    caller: u64,
    tenant: &'a str,
    pub owner: &'a str,
}

impl<'a> Row<'a> {
    pub fn of(id: &'a str, instance: &'a Instance, position: u64, length: u32) -> Self {
        let Instance { forget_ms, version, started_ms, ended_ms, .. } = *instance;
        let Origin { tenant, priority, owner, .. } = instance.origin();
        let flags = (u64::from(instance.status == Status::Cancelled) * CANCELLED)
            | (u64::from(instance.has_answered()) * ANSWERED)
            | (u64::from(*priority) << PRIORITY_SHIFT)
            | (instance.input_hash(id).map_or(0, |it| u64::from(it.get())) << INPUT_SHIFT);
        let caller = instance.caller.as_deref().map_or(0, hash_of);
        Self {
            id,
            position,
            length,
            forget_ms,
            version,
            started_ms,
            ended_ms,
            flags,
            caller,
            tenant,
            owner,
        }
    }

    /// Removes a row from the front of some bytes.
    pub fn read(rest: &mut &'a [u8]) -> Option<Self> {
        let text = |rest: &mut &'a [u8]| std::str::from_utf8(read_bytes(rest)?).ok();
        let (id, tenant, owner) = (text(rest)?, text(rest)?, text(rest)?);
        let mut next = || read_number(rest);
        let (position, length): (u64, u32) = (next()?, next()?.try_into().ok()?);
        let (forget_ms, version, started_ms) = (next()?, next()?.try_into().ok()?, next()?);
        let (ended_ms, flags, caller) = (started_ms.wrapping_add(next()?), next()?, next()?);
        position.checked_add(length.into())?;
        Some(Self {
            id,
            position,
            length,
            forget_ms,
            version,
            started_ms,
            ended_ms,
            flags,
            caller,
            tenant,
            owner,
        })
    }

    pub fn write(&self, out: &mut Vec<u8>) {
        [self.id, self.tenant, self.owner].iter().for_each(|it| write_bytes(out, it.as_bytes()));
        let took_ms = self.ended_ms.wrapping_sub(self.started_ms);
        let place = [self.position, self.length.into(), self.forget_ms, self.version.into()];
        let facts = [self.started_ms, took_ms, self.flags, self.caller];
        place.into_iter().chain(facts).for_each(|number| write_number(out, number));
    }

    pub fn record(&self) -> Range<u64> {
        self.position..self.position + u64::from(self.length)
    }

    pub fn status(&self) -> Status {
        if self.flags & CANCELLED == 0 { Status::Done } else { Status::Cancelled }
    }

    pub fn has_answered(&self) -> bool {
        self.flags & ANSWERED != 0
    }

    pub fn input_hash(&self) -> Option<NonZeroU32> {
        NonZeroU32::new((self.flags >> INPUT_SHIFT) as u32)
    }

    pub fn has_caller(&self, caller: &Caller) -> bool {
        self.caller == hash_of(caller)
    }

    pub fn origin(&self) -> Origin {
        let priority = (self.flags >> PRIORITY_SHIFT) as u8;
        Origin { tenant: self.tenant.into(), priority, owner: self.owner.into(), stops: false }
    }

    /// Returns the instance without its steps and payloads.
    pub fn outline(&self) -> Instance {
        let (Self { version, started_ms, ended_ms, .. }, status) = (*self, self.status());
        Instance { version, status, started_ms, ended_ms, is_damaged: true, ..Instance::unknown() }
    }
}

/// Returns the ids of the instances with these rows.
pub fn packed_ids(mut rows: &[u8]) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || Row::read(&mut rows).map(|row| row.id))
}

fn hash_of(caller: &Caller) -> u64 {
    (crate::workflow::part_hash(&caller.queue, &caller.correlation) >> 29).max(1)
}

impl Instance {
    /// Returns its record: each part after its number and its length.
    pub(crate) fn pack(&self) -> Vec<u8> {
        let (mut record, mut bytes) = (Vec::with_capacity(self.size(0).checkpoint), Vec::new());
        for part in self.parts() {
            bytes.clear();
            self.encode(part, &mut bytes);
            write_number(&mut record, part.number());
            write_bytes(&mut record, &bytes);
        }
        record
    }

    pub(crate) fn unpack(mut record: &[u8]) -> Option<Self> {
        let mut instance = Self::unknown();
        while !record.is_empty() {
            let part = Part::from_number(read_number(&mut record)?)?;
            instance.set(part, read_bytes(&mut record)?).ok()?;
        }
        Some(instance)
    }
}

#[derive(Debug)]
struct Chunk {
    bytes: Vec<u8>,
    starts: [u16; ROWS as usize],
    count: u32,
    /// A bit for each row that is not removed, and for each whose record begins a run.
    live: u64,
    gaps: u64,
    /// The positions of its records.
    records: Range<u64>,
    /// No row is forgotten before this time.
    due_ms: u64,
}

impl Chunk {
    fn encoded(&self, row: u32) -> &[u8] {
        let start = |row: u32| usize::from(self.starts[row as usize]);
        let end = if row + 1 < self.count { start(row + 1) } else { self.bytes.len() };
        &self.bytes[start(row)..end]
    }

    fn row(&self, row: u32) -> Row<'_> {
        Row::read(&mut self.encoded(row)).expect("a chunk has whole rows")
    }

    fn live(&self) -> impl Iterator<Item = u32> {
        (0..self.count).filter(|row| self.live & (1 << row) != 0)
    }

    /// Returns a bit for each live row that does not continue the one before.
    fn run_starts(&self) -> u64 {
        self.live & (self.gaps | !(self.live << 1))
    }

    /// Returns its size, without that of its rows in a checkpoint.
    fn size(&self) -> Size {
        let runs = self.run_starts().count_ones() as usize;
        Size::new(size_of::<Self>() + self.bytes.capacity(), ROWS_BYTES + runs * RUN_BYTES)
    }
}

/// The rows of a workflow. A *place* is the slot of a chunk times [`ROWS`], plus the row.
#[derive(Debug, Default)]
pub(crate) struct Packed {
    chunks: Vec<Option<Box<Chunk>>>,
    free: BTreeSet<u32>,
    /// The slots of the chunks, by their first positions and by their times.
    by_position: BTreeSet<(u64, u32)>,
    by_time: BTreeSet<(u64, u32)>,
    /// The places in the order of the ids. No leaf is empty.
    leaves: Vec<Vec<u32>>,
    len: usize,
    /// The size of the chunks, rows and leaves.
    size: Size,
}

impl Packed {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn size(&self) -> Size {
        let lists = self.chunks.capacity() * size_of::<usize>()
            + self.leaves.capacity() * size_of::<Vec<u32>>();
        let sets = 2 * tree_bytes::<(u64, u32), ()>(self.by_time.len());
        self.size + Size::new(lists + sets + tree_bytes::<u32, ()>(self.free.len()), 0)
    }

    pub fn get(&self, id: &str) -> Option<Row<'_>> {
        let (leaf, at) = self.search(id);
        Some(self.row(self.leaves.get(leaf)?[at.ok()?]))
    }

    /// Returns the rows whose ids follow this one.
    pub fn after(&self, id: &str) -> impl Iterator<Item = Row<'_>> {
        let (leaf, at) = self.search(id);
        let places =
            self.leaves[leaf..].iter().flatten().skip(at.map_or_else(|at| at, |at| at + 1));
        places.map(|place| self.row(*place))
    }

    pub fn oldest_first(&self) -> impl Iterator<Item = Row<'_>> {
        self.in_order().flat_map(|chunk| chunk.live().map(|row| chunk.row(row)))
    }

    /// Returns the encoded rows of each chunk.
    pub fn encoded(&self) -> impl Iterator<Item = Vec<u8>> {
        self.in_order().map(|it| Vec::from_iter(it.live().map(|row| it.encoded(row))).concat())
    }

    /// Returns the positions of all records, in order.
    pub fn runs(&self) -> impl Iterator<Item = Range<u64>> {
        self.in_order().flat_map(|chunk| {
            let (starts, continued) = (chunk.run_starts(), chunk.live & !chunk.run_starts());
            chunk.live().filter(move |row| starts & (1 << row) != 0).map(move |first| {
                let last = first + (continued >> first >> 1).trailing_ones();
                chunk.row(first).position..chunk.row(last).record().end
            })
        })
    }

    /// Adds a row whose record follows all others. It replaces a row with its id.
    pub fn insert(&mut self, row: &Row<'_>) {
        let (leaf, Err(at)) = self.search(row.id) else {
            self.remove(row.id);
            return self.insert(row);
        };
        let slot = self.open_chunk(row);
        let (place, bytes) = self.change_chunk(slot, |chunk| {
            let (index, start) = (chunk.count, chunk.bytes.len());
            row.write(&mut chunk.bytes);
            let is_gap = chunk.records.end != row.position || row.length > JOINED_BYTES_MAX;
            (chunk.starts[index as usize], chunk.count) = (start as u16, index + 1);
            chunk.live |= 1 << index;
            chunk.gaps |= u64::from(is_gap) << index;
            (chunk.records.end, chunk.due_ms) = (row.record().end, chunk.due_ms.min(row.forget_ms));
            (slot * ROWS + index, chunk.bytes.len() - start)
        });
        self.size = self.size + Size { heap: 0, checkpoint: bytes, stored: row.length as usize };
        self.len += 1;
        if self.leaves.is_empty() {
            self.leaves.push(Vec::new());
        }
        let upper = self.change_leaf(leaf, |places| {
            places.reserve_exact(if places.len() == places.capacity() {
                places.len() / 8 + 4
            } else {
                0
            });
            places.insert(at, place);
            (places.len() > LEAF_MAX).then(|| places.split_off(LEAF_MAX / 2))
        });
        if let Some(upper) = upper {
            self.size.heap += upper.capacity() * size_of::<u32>();
            self.leaves.insert(leaf + 1, upper);
        }
    }

    /// Removes a row, and returns its version and status.
    pub fn remove(&mut self, id: &str) -> Option<(u32, Status)> {
        let (leaf, Ok(at)) = self.search(id) else { return None };
        let place = self.change_leaf(leaf, |places| places.remove(at));
        if self.leaves[leaf].is_empty() {
            self.size.heap -= self.leaves.remove(leaf).capacity() * size_of::<u32>();
            shrink(&mut self.leaves);
        }
        let (slot, index, row) = (place / ROWS, place % ROWS, self.row(place));
        let (removed, checkpoint) =
            ((row.version, row.status()), self.chunk(slot).encoded(index).len());
        self.size = self.size - Size { heap: 0, checkpoint, stored: row.length as usize };
        self.len -= 1;
        self.change_chunk(slot, |chunk| chunk.live &= !(1 << index));
        if self.len == 0 {
            *self = Self::default();
        } else if let Some(chunk) = self.chunks[slot as usize].take_if(|it| it.live == 0) {
            self.size = self.size - chunk.size();
            self.by_position.remove(&(chunk.records.start, slot));
            self.by_time.remove(&(chunk.due_ms, slot));
            self.free.insert(slot);
            while self.chunks.pop_if(|it| it.is_none()).is_some() {
                self.free.pop_last();
            }
            shrink(&mut self.chunks);
        }
        Some(removed)
    }

    /// Returns when [`Packed::take_due`] may find rows.
    pub fn next_ms(&self) -> Option<u64> {
        self.by_time.first().map(|(at_ms, _)| *at_ms)
    }

    /// Returns the ids in one chunk whose time is over. The caller has to remove them.
    pub fn take_due(&mut self, now_ms: u64) -> Option<Vec<String>> {
        let (_, slot) = *self.by_time.first().filter(|(at_ms, _)| *at_ms <= now_ms)?;
        self.change_chunk(slot, |chunk| {
            let (mut ids, mut due_ms) = (Vec::new(), u64::MAX);
            for row in chunk.live().map(|row| chunk.row(row)) {
                match row.forget_ms <= now_ms {
                    true => ids.push(row.id.to_owned()),
                    false => due_ms = due_ms.min(row.forget_ms),
                }
            }
            chunk.due_ms = due_ms;
            Some(ids)
        })
    }

    /// Frees a part of a table that is not used any more.
    pub fn discard_some(&mut self) {
        self.leaves.pop();
        self.by_position.pop_last();
        self.by_time.pop_last();
        self.len -= self.chunks.pop().flatten().map_or(0, |it| it.live.count_ones() as usize);
    }

    fn chunk(&self, slot: u32) -> &Chunk {
        self.chunks[slot as usize].as_deref().expect("a slot in use has a chunk")
    }

    fn row(&self, place: u32) -> Row<'_> {
        self.chunk(place / ROWS).row(place % ROWS)
    }

    fn in_order(&self) -> impl Iterator<Item = &Chunk> {
        self.by_position.iter().map(|(_, slot)| self.chunk(*slot))
    }

    /// Returns the leaf for an id, and the result of a search in it.
    fn search(&self, id: &str) -> (usize, Result<usize, usize>) {
        let order = |place: &u32| {
            read_bytes(&mut self.chunk(place / ROWS).encoded(place % ROWS))
                .cmp(&Some(id.as_bytes()))
        };
        let leaf = self.leaves.partition_point(|it| order(&it[0]).is_le()).saturating_sub(1);
        (leaf, self.leaves.get(leaf).map_or(Err(0), |it| it.binary_search_by(order)))
    }

    /// Returns the slot of a chunk with room for the next row.
    fn open_chunk(&mut self, row: &Row<'_>) -> u32 {
        if let Some(&(_, last)) = self.by_position.last() {
            if self.chunk(last).count < ROWS && self.chunk(last).bytes.len() < CHUNK_BYTES {
                return last;
            }
            // A copy leaves no small hole in the heap.
            self.change_chunk(last, |chunk| chunk.bytes = chunk.bytes.as_slice().into());
        }
        let slot = self.free.pop_first().unwrap_or_else(|| {
            self.chunks.push(None);
            self.chunks.len() as u32 - 1
        });
        let (records, due_ms) = (row.position..row.position, row.forget_ms);
        let (bytes, starts) = (Vec::new(), [0; ROWS as usize]);
        let chunk = Chunk { bytes, starts, count: 0, live: 0, gaps: 0, records, due_ms };
        self.size = self.size + chunk.size();
        self.chunks[slot as usize] = Some(Box::new(chunk));
        self.by_position.insert((row.position, slot));
        self.by_time.insert((due_ms, slot));
        slot
    }

    fn change_chunk<R>(&mut self, slot: u32, change: impl FnOnce(&mut Chunk) -> R) -> R {
        let chunk = self.chunks[slot as usize].as_deref_mut().expect("a slot in use has a chunk");
        let (before, due_ms, outcome) = (chunk.size(), chunk.due_ms, change(chunk));
        self.size = self.size + chunk.size() - before;
        if due_ms != chunk.due_ms {
            self.by_time.remove(&(due_ms, slot));
            self.by_time.insert((chunk.due_ms, slot));
        }
        outcome
    }

    fn change_leaf<R>(&mut self, leaf: usize, change: impl FnOnce(&mut Vec<u32>) -> R) -> R {
        let places = &mut self.leaves[leaf];
        self.size.heap -= places.capacity() * size_of::<u32>();
        let outcome = change(places);
        if places.capacity() > places.len() + places.len() / 4 + 8 {
            places.shrink_to_fit();
        }
        self.size.heap += places.capacity() * size_of::<u32>();
        outcome
    }
}

fn shrink<T>(list: &mut Vec<T>) {
    if list.capacity() > 4 * list.len() {
        list.shrink_to(2 * list.len());
    }
}

/// Appends a number with seven bits in each byte.
fn write_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn read_number(rest: &mut &[u8]) -> Option<u64> {
    let (mut number, mut shift) = (0, 0);
    loop {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
}

fn write_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    write_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn read_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = read_number(rest)?;
    rest.split_off(..length as usize)
}
