//! A sorted table whose rows need only a few bytes each.
//!
//! A row is a few numbers, and neighbouring rows have similar ones. So a block of rows has a base
//! for each column, and stores the differences from it in as few bytes as the largest one needs.
//! A column whose numbers are all equal needs none. The rows of a block are equally long, so one is
//! found by bisection, and added or removed without decoding the others.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::Bound::{Excluded, Unbounded};

use ringway_workflows::tree_bytes;

use super::pages::Table;

/// The rows of a block. The first and the last block may have fewer than the minimum.
const ROWS_MIN: usize = 48;
const ROWS_MAX: usize = 128;
/// A new block holds so many rows unpacked, so that a short table is never packed again.
const UNPACKED_ROWS_MAX: usize = 8;
/// A block grows by so many rows, and shrinks if it has room for more than twice as many.
const SPARE_ROWS: usize = 8;
/// The bytes of a number. As many follow the last row, so that each number is read as a word.
const WORD: usize = size_of::<u64>();

/// A value that consists of `N` numbers.
pub(crate) trait Row<const N: usize>: Copy + Debug {
    /// What the rows are sorted by. Its default is the lowest key.
    type Key: Copy + Debug + Default + Ord;
    /// Whether [`Packed::earliest`] is needed.
    const HAS_TIME: bool = false;
    /// So many of the first columns are stored in checkpoints.
    const STORED: usize = 0;

    fn key(column: impl Fn(usize) -> u64) -> Self::Key;
    fn to_columns(&self) -> [u64; N];
    fn from_columns(columns: [u64; N]) -> Self;

    fn time(_column: impl Fn(usize) -> u64) -> u64 {
        0
    }

    /// Returns the bytes of a block in a checkpoint.
    fn checkpoint_bytes(_block: &Block<N>) -> usize {
        0
    }
}

/// Rows with different keys, in their order.
///
/// Invariant: a block has the rows from its key up to that of the next block. The first one has the
/// lowest key. Only a single block can be empty.
#[derive(Debug)]
pub(crate) struct Packed<T: Row<N>, const N: usize> {
    blocks: BTreeMap<T::Key, Box<Block<N>>>,
    /// The earliest time of each block with rows, and the key of that block.
    times: BTreeSet<(u64, T::Key)>,
    sums: Sums,
}

/// The sums over all blocks.
#[derive(Debug)]
struct Sums {
    rows: usize,
    heap_bytes: usize,
    checkpoint_bytes: usize,
}

impl Sums {
    fn add<T: Row<N>, const N: usize>(&mut self, block: &Block<N>) {
        self.rows += block.len();
        self.heap_bytes += block.heap_bytes();
        self.checkpoint_bytes += T::checkpoint_bytes(block);
    }

    fn subtract<T: Row<N>, const N: usize>(&mut self, block: &Block<N>) {
        self.rows -= block.len();
        self.heap_bytes -= block.heap_bytes();
        self.checkpoint_bytes -= T::checkpoint_bytes(block);
    }
}

impl<T: Row<N>, const N: usize> Packed<T, N> {
    pub const fn new() -> Self {
        let sums = Sums { rows: 0, heap_bytes: 0, checkpoint_bytes: 0 };
        Self { blocks: BTreeMap::new(), times: BTreeSet::new(), sums }
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.sums.rows
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.sums.rows == 0
    }

    pub fn heap_bytes(&self) -> usize {
        let tree = tree_bytes::<T::Key, u64>(self.blocks.len());
        self.sums.heap_bytes + tree * (1 + usize::from(T::HAS_TIME))
    }

    pub fn checkpoint_bytes(&self) -> u64 {
        self.sums.checkpoint_bytes as u64
    }

    /// Adds a row, or replaces the one with its key.
    #[inline(never)]
    pub fn insert(&mut self, row: T) {
        let columns = row.to_columns();
        let key = T::key(|column| columns[column]);
        if self.blocks.is_empty() {
            return self.attach(T::Key::default(), Block::unpacked(&columns));
        }
        let (&from, block) = self.blocks.range_mut(..=key).next_back().expect("one is the first");
        let Err(at) = block.search::<T>(key) else {
            self.remove(key);
            return self.insert(row);
        };
        if block.has_room_for(&columns) {
            self.sums.subtract::<T, N>(block);
            block.insert(at, &columns);
            self.sums.add::<T, N>(block);
            let time = T::time(|column| columns[column]);
            if T::HAS_TIME && (time < block.earliest || block.len() == 1) {
                self.times.remove(&(std::mem::replace(&mut block.earliest, time), from));
                self.times.insert((time, from));
            }
        } else if at == ROWS_MAX && self.next_block(from).is_none() {
            self.attach(key, Block::unpacked(&columns));
        } else {
            let mut rows = Vec::with_capacity(ROWS_MAX + 1);
            rows.extend(self.detach(from).rows());
            rows.insert(at, columns);
            self.attach_rows(from, &rows);
        }
    }

    #[inline(never)]
    pub fn remove(&mut self, key: T::Key) -> Option<T> {
        let (&from, block) = self.blocks.range_mut(..=key).next_back()?;
        let at = block.search::<T>(key).ok()?;
        let columns = block.row(at);
        self.sums.subtract::<T, N>(block);
        block.remove(at);
        self.sums.add::<T, N>(block);
        if T::HAS_TIME && T::time(|column| columns[column]) == block.earliest {
            self.times.remove(&(block.earliest, from));
            self.times.extend(block.find_earliest::<T>().map(|time| (time, from)));
        }
        let (rows, is_packed) = (block.len(), block.is_packed());
        if rows < ROWS_MIN && (is_packed || self.blocks.len() > 1) {
            self.merge(from, rows);
        }
        Some(T::from_columns(columns))
    }

    pub fn get(&self, key: T::Key) -> Option<T> {
        let (_, block) = self.blocks.range(..=key).next_back()?;
        block.search::<T>(key).ok().map(|at| T::from_columns(block.row(at)))
    }

    #[inline(never)]
    pub fn first(&self) -> Option<T> {
        self.blocks.first_key_value()?.1.rows().next().map(T::from_columns)
    }

    /// Returns the last row whose key is at most this one.
    #[inline(never)]
    pub fn up_to(&self, key: T::Key) -> Option<T> {
        self.blocks.range(..=key).rev().find_map(|(_, block)| {
            let at = block.search::<T>(key).map_or_else(|after| after.checked_sub(1), Some)?;
            Some(T::from_columns(block.row(at)))
        })
    }

    /// Returns the rows from a key on.
    pub fn iter_from(&self, key: T::Key) -> impl Iterator<Item = T> {
        let mut current = self.blocks.range(..=key).next_back();
        let mut at = current.map_or(0, |(_, it)| it.search::<T>(key).unwrap_or_else(|at| at));
        std::iter::from_fn(move || {
            if at == current?.1.len() {
                (current, at) = (self.blocks.range((Excluded(current?.0), Unbounded)).next(), 0);
            }
            at += 1;
            Some(T::from_columns(current?.1.row(at - 1)))
        })
    }

    pub fn earliest_time(&self) -> Option<u64> {
        self.times.first().map(|(time, _)| *time)
    }

    /// Returns the key of the first row with the earliest time.
    pub fn earliest(&self) -> Option<T::Key> {
        let (time, from) = self.times.first()?;
        let block = &self.blocks[from];
        let at = block.times::<T>().position(|other| other == *time)?;
        Some(T::key(|column| block.number(at, column)))
    }

    pub fn blocks(&self) -> impl Iterator<Item = &Block<N>> {
        self.blocks.values().map(|block| &**block)
    }

    fn next_block(&self, from: T::Key) -> Option<T::Key> {
        self.blocks.range((Excluded(from), Unbounded)).next().map(|(key, _)| *key)
    }

    /// Removes a short block if it is empty, or else merges it with the next one.
    fn merge(&mut self, from: T::Key, rows: usize) {
        if rows > 0 && from == T::Key::default() {
            return;
        }
        match (self.next_block(from), rows) {
            (None, 0) if self.blocks.len() == 1 => *self = Self::new(),
            (None, 0) => drop(self.detach(from)),
            (None, _) => {}
            (Some(next), 0) => {
                let [_, block] = [from, next].map(|key| self.detach(key));
                self.attach(from, block);
            }
            (Some(next), _) => {
                let [first, second] = [from, next].map(|key| self.detach(key));
                self.attach_rows(from, &Vec::from_iter(first.rows().chain(second.rows())));
            }
        }
    }

    fn attach_rows(&mut self, from: T::Key, rows: &[[u64; N]]) {
        let (front, back) = rows.split_at(rows.len() / rows.len().div_ceil(ROWS_MAX));
        self.attach(from, Block::pack(front));
        if let Some(first) = back.first() {
            self.attach(T::key(|column| first[column]), Block::pack(back));
        }
    }

    fn attach(&mut self, from: T::Key, mut block: Box<Block<N>>) {
        self.sums.add::<T, N>(&block);
        if T::HAS_TIME {
            self.times.extend(block.find_earliest::<T>().map(|time| (time, from)));
        }
        self.blocks.insert(from, block);
    }

    fn detach(&mut self, from: T::Key) -> Box<Block<N>> {
        let block = self.blocks.remove(&from).expect("the key is that of a block");
        self.sums.subtract::<T, N>(&block);
        self.times.remove(&(block.earliest, from));
        block
    }
}

impl<T: Row<N>, const N: usize> Default for Packed<T, N> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T: Row<N>, const N: usize> Table for Packed<T, N> {
    fn free_some(&mut self) -> bool {
        for _ in 0..16 {
            let Some((&last, _)) = self.blocks.last_key_value() else { return false };
            self.detach(last);
        }
        true
    }
}

/// Neighbouring rows.
#[derive(Debug)]
pub(crate) struct Block<const N: usize> {
    bytes: Vec<u8>,
    bases: [u64; N],
    /// The bytes of each column, and where it begins in a row.
    widths: [u8; N],
    starts: [u8; N],
    row_bytes: u8,
    rows: u8,
    /// No row has an earlier time.
    earliest: u64,
}

/// The largest difference for each width.
const MASKS: [u64; WORD + 1] = {
    let (mut masks, mut width) = ([0; WORD + 1], 1);
    while width <= WORD {
        masks[width] = masks[width - 1] << 8 | 0xff;
        width += 1;
    }
    masks
};

impl<const N: usize> Block<N> {
    pub fn len(&self) -> usize {
        self.rows.into()
    }

    pub fn rows(&self) -> impl Iterator<Item = [u64; N]> {
        (0..self.len()).map(|at| self.row(at))
    }

    /// Returns the bytes that [`Block::encode`] appends.
    pub fn encoded_bytes(&self, columns: usize) -> usize {
        2 + columns * (1 + WORD) + self.len() * usize::from(self.starts[columns])
    }

    /// Appends the first columns, but not all: the numbers of columns and of rows, the width and
    /// the base of each column, and the rows.
    pub fn encode(&self, columns: usize, out: &mut Vec<u8>) {
        out.extend([columns as u8, self.rows]);
        for (width, base) in self.widths.iter().zip(self.bases).take(columns) {
            out.push(*width);
            out.extend(base.to_le_bytes());
        }
        for at in 0..self.len() {
            out.extend_from_slice(&self.bytes[self.offset(at)..][..self.starts[columns].into()]);
        }
    }

    /// Reads what [`Block::encode`] has appended. The missing columns are 0.
    pub fn decode(bytes: &[u8]) -> Option<Box<Self>> {
        let (&[columns, rows], mut bytes) = bytes.split_first_chunk()?;
        let (mut bases, mut widths) = ([0; N], [0; N]);
        for (width, base) in widths.get_mut(..columns.into())?.iter_mut().zip(&mut bases) {
            *width = *bytes.split_off_first().filter(|width| usize::from(**width) <= WORD)?;
            *base = u64::from_le_bytes(bytes.split_off(..WORD)?.try_into().ok()?);
        }
        let mut block = Self::new(bases, widths, rows.into());
        (bytes.len() == block.offset(rows.into())).then(|| {
            block.bytes[..bytes.len()].copy_from_slice(bytes);
            block
        })
    }

    /// Creates a block whose rows equal the bases.
    fn new(bases: [u64; N], widths: [u8; N], rows: usize) -> Box<Self> {
        let mut row_bytes = 0;
        let starts = widths.map(|width| {
            row_bytes += width;
            row_bytes - width
        });
        let bytes = vec![0; rows * usize::from(row_bytes) + WORD];
        Box::new(Self { bytes, bases, widths, starts, row_bytes, rows: rows as u8, earliest: 0 })
    }

    fn unpacked(row: &[u64; N]) -> Box<Self> {
        let mut block = Self::new([0; N], [WORD as u8; N], 1);
        block.write(0, row);
        block
    }

    fn pack(rows: &[[u64; N]]) -> Box<Self> {
        let (mut bases, mut widths) = ([0; N], [0; N]);
        for (column, (base, width)) in bases.iter_mut().zip(&mut widths).enumerate() {
            let (mut least, mut most) = (u64::MAX, 0);
            for row in rows {
                (least, most) = (least.min(row[column]), most.max(row[column]));
            }
            *width = (u64::BITS - (most - least).leading_zeros()).div_ceil(8) as u8;
            // Later numbers may be lower or higher.
            *base = least.saturating_sub((MASKS[usize::from(*width)] - (most - least)) / 2);
        }
        let mut block = Self::new(bases, widths, rows.len());
        rows.iter().enumerate().for_each(|(at, row)| block.write(at, row));
        block
    }

    fn is_packed(&self) -> bool {
        usize::from(self.row_bytes) < N * WORD
    }

    /// Includes what the allocator adds to the two allocations.
    fn heap_bytes(&self) -> usize {
        size_of::<Self>() + self.bytes.capacity() + 40
    }

    #[inline(always)]
    fn offset(&self, at: usize) -> usize {
        at * self.row_bytes as usize
    }

    #[inline(always)]
    fn number(&self, at: usize, column: usize) -> u64 {
        let bytes = &self.bytes[self.offset(at) + self.starts[column] as usize..];
        let word = u64::from_le_bytes(*bytes.first_chunk().expect("a word follows the rows"));
        self.bases[column].wrapping_add(word & MASKS[self.widths[column] as usize])
    }

    fn row(&self, at: usize) -> [u64; N] {
        std::array::from_fn(|column| self.number(at, column))
    }

    /// Returns the index of the row with a key, or else the index that it would get.
    fn search<T: Row<N>>(&self, key: T::Key) -> Result<usize, usize> {
        let key_at = |at| T::key(|column| self.number(at, column));
        let (mut low, mut high) = (0, self.len());
        // Most rows are added at the end and removed at the front.
        if high == 0 || key_at(high - 1) < key {
            return Err(high);
        }
        if key_at(0) == key {
            return Ok(0);
        }
        while low < high {
            let middle = low.midpoint(high);
            (low, high) = if key_at(middle) < key { (middle + 1, high) } else { (low, middle) };
        }
        if key_at(low) == key { Ok(low) } else { Err(low) }
    }

    fn times<T: Row<N>>(&self) -> impl Iterator<Item = u64> {
        (0..self.len()).map(|at| T::time(|column| self.number(at, column)))
    }

    fn find_earliest<T: Row<N>>(&mut self) -> Option<u64> {
        // Many rows often have one time, such as pending letters.
        if self.times::<T>().next()? != self.earliest {
            self.earliest = self.times::<T>().min()?;
        }
        Some(self.earliest)
    }

    fn has_room_for(&self, row: &[u64; N]) -> bool {
        let fits =
            |it: usize| row[it].wrapping_sub(self.bases[it]) <= MASKS[self.widths[it] as usize];
        self.len() < if self.is_packed() { ROWS_MAX } else { UNPACKED_ROWS_MAX } && (0..N).all(fits)
    }

    fn insert(&mut self, at: usize, row: &[u64; N]) {
        let (from, end, row_bytes) = (self.offset(at), self.bytes.len(), self.offset(1));
        if end + row_bytes > self.bytes.capacity() {
            self.bytes.reserve_exact(self.offset(SPARE_ROWS.min(ROWS_MAX - self.len())));
        }
        self.bytes.resize(end + row_bytes, 0);
        self.bytes.copy_within(from..end, from + row_bytes);
        self.rows += 1;
        self.write(at, row);
    }

    fn write(&mut self, at: usize, row: &[u64; N]) {
        let offset = self.offset(at);
        for (column, number) in row.iter().enumerate() {
            let bytes = &mut self.bytes[offset + self.starts[column] as usize..];
            let word = bytes.first_chunk_mut().expect("a word follows the rows");
            let others = u64::from_le_bytes(*word) & !MASKS[self.widths[column] as usize];
            *word = (others | number.wrapping_sub(self.bases[column])).to_le_bytes();
        }
    }

    fn remove(&mut self, at: usize) {
        self.bytes.drain(self.offset(at)..self.offset(at + 1));
        self.rows -= 1;
        if self.bytes.capacity() - self.bytes.len() > self.offset(2 * SPARE_ROWS) {
            self.bytes.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containers::random::Random;

    impl Row<3> for [u64; 3] {
        type Key = u64;
        const HAS_TIME: bool = true;

        fn key(column: impl Fn(usize) -> u64) -> u64 {
            column(0)
        }

        fn time(column: impl Fn(usize) -> u64) -> u64 {
            column(1)
        }

        fn to_columns(&self) -> Self {
            *self
        }

        fn from_columns(columns: Self) -> Self {
            columns
        }
    }

    #[test]
    fn a_packed_table_acts_as_a_map_and_gives_its_memory_back() {
        for seed in 0..12 {
            let (mut table, mut random) = (Packed::<[u64; 3], 3>::new(), Random::new(seed));
            let mut model = BTreeMap::new();
            for step in 0..2_500 {
                let key = [step, 3_000 - step, random.next() % 2_000][seed as usize % 3];
                if step < 1_200 {
                    let row = [key, random.next() >> (63 - seed * 5), u64::MAX >> (step / 19)];
                    table.insert(row);
                    model.insert(key, row);
                }
                let earliest = model.values().map(|row| (row[1], row[0])).min();
                assert_eq!(table.earliest_time().zip(table.earliest()), earliest);
                if let Some((_, key)) = earliest.filter(|_| step >= 1_200 || step % 5 == 0) {
                    assert_eq!(table.remove(key), model.remove(&key));
                }
                let key = random.next() % 3_100;
                assert_eq!(table.get(key), model.get(&key).copied());
                assert_eq!(table.up_to(key), model.range(..=key).next_back().map(|it| *it.1));
                assert!(
                    table.iter_from(key).take(3).eq(model.range(key..).take(3).map(|it| *it.1))
                );
                assert_eq!(
                    (table.first(), table.len()),
                    (model.values().next().copied(), model.len())
                );
                assert!(table.heap_bytes() <= 2_000 + 32 * table.len());
            }
        }
    }

    #[test]
    fn only_a_whole_block_is_decoded() {
        let (block, mut bytes) = (Block::pack(&[[7, u64::MAX, 1], [900, 0, 2]]), Vec::new());
        block.encode(2, &mut bytes);
        assert_eq!(bytes.len(), block.encoded_bytes(2));
        assert!(Block::decode(&bytes).unwrap().rows().eq([[7, u64::MAX, 0], [900, 0, 0]]));
        assert!((0..bytes.len()).all(|end| Block::<3>::decode(&bytes[..end]).is_none()));
        assert!(Block::<1>::decode(&bytes).is_none());
    }
}
