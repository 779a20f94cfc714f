//! The copies of puts that wait for room, or for the decision of other shards.

use ringway_protocol::request::{Producer, Put};

use crate::containers::heap::{Heap, heap};
use crate::containers::rarely::Nothing;
use crate::containers::slab::{List, Slab};
use crate::containers::tally::{Tally, Total};
use crate::limits::{HELD_BYTES_MAX, HELD_PUTS_MAX, SPARE_HELD_BYTES_MAX};

/// The held puts of one queue, in the order of their arrival.
#[derive(Default, Debug)]
pub(crate) struct HeldList {
    pub list: List,
    pub puts: u32,
    pub bytes: u64,
}

impl Nothing for HeldList {
    const NOTHING: &'static Self = &Self { list: List::EMPTY, puts: 0, bytes: 0 };
}

/// A copy of a put. A free slot keeps its memory.
#[derive(Debug, Default)]
pub(crate) struct HeldPut {
    pub records: Vec<u8>,
    count: u32,
    pub producer: Option<Producer>,
}

/// The held puts of a partition.
#[derive(Debug, Default)]
pub(crate) struct HeldPuts {
    pub slots: Slab<HeldPut>,
    count: Tally,
    bytes: Tally,
    /// The memory of the records in all slots.
    capacity_bytes: usize,
}

impl HeldPuts {
    /// Counts the puts and their bytes together with those of the other stores of a shard.
    pub fn join(&mut self, [count, bytes]: &[Total; 2]) {
        self.count.join(count);
        self.bytes.join(bytes);
    }

    /// Copies a put, and returns its slot.
    pub fn keep(&mut self, put: &Put<'_>) -> u32 {
        let slot = self.slots.reuse(HeldPut::default);
        let held = &mut self.slots[slot];
        self.capacity_bytes -= held.records.capacity();
        held.records.extend_from_slice(put.records.as_bytes());
        self.capacity_bytes += held.records.capacity();
        (held.count, held.producer) = (put.records.count(), put.producer);
        self.count.add(1);
        self.bytes.add(held.records.len());
        slot
    }

    /// Removes a put. Keeps its memory for later ones unless it is large.
    pub fn drop(&mut self, slot: u32) {
        let held = &mut self.slots[slot];
        self.count.subtract(1);
        self.bytes.subtract(held.records.len());
        held.records.clear();
        if held.records.capacity() > SPARE_HELD_BYTES_MAX {
            self.capacity_bytes -= std::mem::take(&mut held.records).capacity();
        }
        self.slots.free(slot);
    }

    /// Takes the records out of a put's slot, and returns them with their number.
    pub fn take_records(&mut self, slot: u32) -> (Vec<u8>, u32) {
        let held = &mut self.slots[slot];
        (std::mem::take(&mut held.records), held.count)
    }

    /// Returns the records to the slot from which they were taken.
    pub fn return_records(&mut self, slot: u32, records: Vec<u8>) {
        self.slots[slot].records = records;
    }

    /// Frees all slots if none is used.
    pub fn shrink(&mut self) {
        if self.slots.is_empty() {
            (self.slots, self.capacity_bytes) = (Slab::new(), 0);
        }
    }

    pub fn is_full(&self, more: u64) -> bool {
        self.count.total() >= HELD_PUTS_MAX || self.bytes.total() as u64 + more > HELD_BYTES_MAX
    }
}

heap!(HeldList:);

impl Heap for HeldPuts {
    fn heap_bytes(&self) -> usize {
        self.slots.heap_bytes() + self.capacity_bytes
    }
}
