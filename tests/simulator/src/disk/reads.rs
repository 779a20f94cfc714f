//! The reads of a simulated disk, which can be late, short or wrong, or can fail.
//!
//! A read takes its bytes from the file when it completes, so it sees whatever has happened to the
//! file meanwhile.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use ringway_checker::chance::Chance;
use ringway_shards::storage::format::FILE_HEADER_BYTES;

use super::EIO;
use crate::faults::StorageFaults;

/// Longest delay of a read, in nanoseconds.
const DELAY_NS_MAX: usize = 20_000_000;
/// How many reads of a file are wrong between two crashes. A third one could count as damage.
const WRONG_PER_FILE_MAX: u32 = 2;
/// The polynomial of CRC-32C. Flipping these bits anywhere does not change the checksum.
const UNNOTICED: [u8; 5] = [0xf1, 0x76, 0xec, 0x05, 0x01];

/// A read whose buffer the disk has.
struct Read {
    /// `None` when it has completed.
    file: Option<Arc<File>>,
    at: u64,
    buffer: Vec<u8>,
    range: Range<usize>,
    due_ns: u64,
}

/// The reads of all shards.
pub struct Reads {
    chance: Chance,
    /// By shard and slot.
    slots: BTreeMap<(usize, u32), Read>,
    /// How many reads of a file were wrong, by its header.
    wrong: BTreeMap<[u8; FILE_HEADER_BYTES], u32>,
    /// When the last read has failed.
    failed_ns: Option<u64>,
    /// When each read has failed, also before a crash.
    pub failures_ns: Vec<u64>,
    /// The bytes that all reads have asked for.
    pub bytes: u64,
}

impl Reads {
    pub fn new(chance: Chance) -> Self {
        let (slots, wrong, failed_ns, failures_ns) = Default::default();
        Self { chance, slots, wrong, failed_ns, failures_ns, bytes: 0 }
    }

    /// Begins the read of a shard in a slot. Returns true if it will be late.
    pub fn begin(
        &mut self,
        slot: (usize, u32),
        (file, at): (&Arc<File>, u64),
        (buffer, range): (Vec<u8>, Range<usize>),
        faults: &StorageFaults,
        now_ns: u64,
    ) -> bool {
        assert!(!buffer[range.clone()].is_empty(), "the read in {slot:?} asks for nothing");
        self.bytes += range.len() as u64;
        let is_late = self.chance.happens(faults.late_read);
        let due_ns = now_ns + if is_late { self.chance.magnitude(DELAY_NS_MAX) as u64 } else { 0 };
        let read = Read { file: Some(file.clone()), at, buffer, range, due_ns };
        assert!(self.slots.insert(slot, read).is_none(), "{slot:?} has two reads");
        is_late
    }

    /// Completes a read if it is due. Returns its result, and the name under which it is counted.
    /// `is_unchecked` is a planted bug: wrong bytes pass the checksum.
    pub fn complete(
        &mut self,
        slot: (usize, u32),
        (faults, now_ns): (&StorageFaults, u64),
        is_unchecked: bool,
    ) -> Option<(i32, &'static str)> {
        let Self { chance, slots, wrong, failed_ns, failures_ns, .. } = self;
        let read = slots.get_mut(&slot).expect("it was begun");
        let file = read.file.take_if(|_| read.due_ns <= now_ns)?;
        if chance.happens(faults.read_error) {
            *failed_ns = Some(now_ns);
            failures_ns.push(now_ns);
            return Some((-EIO, "reads that failed"));
        }
        let (into, mut name) = (&mut read.buffer[read.range.clone()], "whole reads");
        let mut length = into.len();
        if length > 1 && chance.happens(faults.short_read) {
            (length, name) = (chance.below(length - 1) + 1, "short reads");
        }
        let length = file.read_at(&mut into[..length], read.at).expect("the folder is readable");
        if length > 0 && chance.happens(faults.wrong_read) {
            let mut header = [0; FILE_HEADER_BYTES];
            file.read_exact_at(&mut header, 0).expect("each file has a header");
            let times = wrong.entry(header).or_default();
            if is_unchecked {
                let end = into[..length].last_chunk_mut::<{ UNNOTICED.len() }>();
                end.into_iter().flatten().zip(UNNOTICED).for_each(|(byte, bits)| *byte ^= bits);
            } else if *times < WRONG_PER_FILE_MAX {
                into[chance.below(length)] ^= 1 << chance.below(8);
                (*times, name) = (*times + 1, "corrupted reads");
            }
        }
        Some((length as i32, name))
    }

    /// Returns the buffer of a read that has completed.
    pub fn take_back(&mut self, slot: (usize, u32)) -> Vec<u8> {
        let read = self.slots.remove(&slot).filter(|read| read.file.is_none());
        read.unwrap_or_else(|| panic!("the read in {slot:?} has not completed")).buffer
    }

    /// Returns when the last read has failed.
    pub fn failed_ns(&self) -> Option<u64> {
        self.failed_ns
    }

    /// Ends all reads.
    pub fn crash(&mut self) {
        self.slots.clear();
        self.wrong.clear();
        self.failed_ns = None;
    }
}
