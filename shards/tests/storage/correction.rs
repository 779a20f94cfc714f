//! A repair restores damaged bytes where it can, and does not take larger damage for a bit.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use ringway_shards::queue::Loss;
use ringway_shards::storage::checksum::crc32c;
use ringway_shards::storage::folder::{CHECKPOINT_COPY, log_name, read_header};
use ringway_shards::storage::format::{ENTRY_HEADER_BYTES, FILE_HEADER_BYTES, first_entry};
use ringway_shards::storage::inspect::Snapshot;
use ringway_shards::storage::repair::{Repair, Repaired, Trust};
use tempfile::TempDir;

use super::stage::{TestPlane, fast_folder, names, put_in, restored, setting};

const SECTOR: usize = 512;

fn noise(number: usize, bytes: usize) -> Vec<u8> {
    let byte = |at: usize| (((number + 7) * (at + 3)).pow(2) % 251) as u8 + 1;
    (0..bytes).map(byte).collect()
}

/// Returns a directory without a manifest. Its log has four turns with so many messages each.
fn directory(messages: usize, payload: impl Fn(usize) -> Vec<u8>) -> TempDir {
    let folder = fast_folder();
    let log_bytes = (4 * messages * (payload(0).len() + 64) + 2_048).next_multiple_of(4_096);
    let mut plane = TestPlane::start_with(folder.path(), 1, 1, log_bytes as u64);
    for first in (0..4).map(|turn| turn * messages) {
        let (shard, numbers) = (&mut plane.shards[0], first..first + messages);
        let now = shard.now;
        shard.turn(|stores| numbers.for_each(|it| put_in(stores, 0, &payload(it), now)));
        while !plane.shards[0].is_committed() {
            assert!(plane.preparing.step(), "there is room");
            plane.shards[0].turn(|_| ());
        }
    }
    drop(plane);
    fs::write(folder.path().join("manifest"), "").expect("the test's own file");
    folder
}

fn backup(folder: &Path) -> TempDir {
    let copy = fast_folder();
    Snapshot::open(folder).and_then(|it| it.copy_to(copy.path())).expect("it is whole");
    copy
}

/// Returns a copy that has a manifest and no parity, as after a stop.
fn stopped(folder: TempDir) -> TempDir {
    let copy = backup(folder.path());
    fs::remove_file(copy.path().join(CHECKPOINT_COPY)).expect("it has the parity");
    copy
}

/// A file with its intact bytes.
struct Victim {
    path: PathBuf,
    whole: Vec<u8>,
    entries: Vec<Range<usize>>,
}

impl Victim {
    fn new(folder: &TempDir, prefix: &str) -> Self {
        let name = names(folder.path()).into_iter().find(|it| it.starts_with(prefix));
        let path = folder.path().join(name.expect("there is such a file"));
        let (whole, seed) = (fs::read(&path).unwrap(), read_header(&path).unwrap().seed());
        let (mut entries, mut at) = (Vec::new(), FILE_HEADER_BYTES);
        while let Some((header, changes)) = first_entry(&whole[at..], seed) {
            entries.push(at..at + ENTRY_HEADER_BYTES + changes.len());
            at += header.bytes();
        }
        Self { path, whole, entries }
    }

    /// Returns the entry before so many last ones.
    fn entry(&self, later: usize) -> Range<usize> {
        self.entries[self.entries.len() - 1 - later].clone()
    }

    fn begin(&self, trust: Trust, harm: impl FnOnce(&mut [u8])) -> (Repair, TempDir) {
        let (mut bytes, target) = (self.whole.clone(), fast_folder());
        harm(&mut bytes);
        fs::write(&self.path, &bytes).expect("the test's own file");
        let repair = Repair::begin(self.path.parent().unwrap(), target.path(), trust).unwrap();
        assert!(fs::read(&self.path).unwrap() == bytes, "the original is not changed");
        (repair, target)
    }

    fn is_restored(&self, trust: Trust, harm: impl FnOnce(&mut [u8])) -> bool {
        let (repair, _target) = self.begin(trust, harm);
        let bytes = fs::read(repair.corrected().join(self.path.file_name().unwrap())).unwrap();
        let mut parts = self.entries.iter().cloned().chain(Some(0..FILE_HEADER_BYTES));
        parts.all(|part| bytes[part.clone()] == self.whole[part])
    }

    fn repair(&self, trust: Trust, harm: impl FnOnce(&mut [u8])) -> (Repaired, TempDir) {
        let (repair, target) = self.begin(trust, harm);
        (repair.salvage(None).expect("there is room"), target)
    }
}

#[test]
fn one_bit_anywhere_in_a_log_or_checkpoint_is_corrected() {
    let seed = setting("SEED", 1) as usize;
    for prefix in ["log", "settings", "checkpoint"] {
        let mut folder = directory(1, |number| noise(number, 20));
        if prefix == "checkpoint" {
            assert!(TestPlane::start(folder.path(), 1, 2).checkpointing.step());
            folder = stopped(folder);
        }
        let file = Victim::new(&folder, prefix);
        for at in 0..file.entries.last().map_or(FILE_HEADER_BYTES, |it| it.end) {
            let flip = |bytes: &mut [u8]| bytes[at] ^= 1 << ((at / 8 + seed) % 8);
            assert!(file.is_restored(Trust::Bit, flip), "byte {at} of {prefix}");
        }
    }
}

#[test]
fn a_bit_in_each_of_several_large_entries_costs_nothing() {
    for is_blank in [false, true] {
        let payload = |number| if is_blank { vec![0; 1_024] } else { noise(number, 1_024) };
        let folder = stopped(directory(20, payload));
        let log = Victim::new(&folder, "log");
        let (repaired, _) = log.repair(Trust::Bit, |bytes| {
            for (later, at) in [(0, 9_000), (1, 5), (2, 700)] {
                bytes[log.entry(later).start + at] ^= 8;
            }
        });
        assert_eq!((repaired.messages, repaired.corrected.len()), (80, 3), "{repaired:?}");
        assert!(repaired.losses.is_empty() && repaired.incomplete.is_empty(), "{repaired:?}");
        assert!(repaired.damages.iter().all(|it| it.path == log.path), "{repaired:?}");
    }
}

#[test]
fn a_byte_needs_evidence_or_trust() {
    let folder = stopped(directory(5, |number| noise(number, 100)));
    let log = Victim::new(&folder, "log");
    let Range { start, end } = log.entry(1);
    let (payload, length_of_record) = (end - 1, end - 108);
    for (at, bits, needs) in [
        (start + 5, 0x5a, Trust::Nothing),
        (length_of_record, 0x5a, Trust::Nothing),
        (start + 9, 0x5a, Trust::Bit),
        (payload, 0x10, Trust::Bit),
        (payload, 0x5a, Trust::Byte),
    ] {
        for trust in [Trust::Nothing, Trust::Bit, Trust::Byte] {
            assert_eq!(log.is_restored(trust, |it| it[at] ^= bits), trust >= needs, "{at}");
        }
    }
    let (repaired, _) = log.repair(Trust::Bit, |it| it[payload] ^= 0x5a);
    assert!(
        matches!(&repaired.losses[..], [Loss::Messages { sequences, .. }] if *sequences == (10..15))
    );
    assert!(repaired.damages.iter().any(|it| it.what.contains("--trust byte")));
}

/// The checksum is adjusted, so that the lost sector has the syndrome of one bit.
#[test]
fn a_lost_sector_that_looks_like_one_bit_is_not_corrected() {
    for (messages, bytes, sector) in [(30, 100, noise(1, SECTOR)), (1, 3_000, vec![0; SECTOR])] {
        let folder = stopped(directory(messages, |number| noise(number, bytes)));
        let log = Victim::new(&folder, "log");
        let Range { start, end } = log.entry(1);
        let (repaired, _) = log.repair(Trust::Byte, |bytes| {
            bytes[(start + 200).next_multiple_of(SECTOR)..][..SECTOR].copy_from_slice(&sector);
            let mut covered = [&bytes[..FILE_HEADER_BYTES - 4], &bytes[start + 4..end]].concat();
            *covered.last_mut().unwrap() ^= 1;
            bytes[start..start + 4].copy_from_slice(&crc32c(&covered).to_le_bytes());
        });
        assert_eq!((repaired.messages, repaired.corrected), (3 * messages as u64, vec![]));
    }
}

#[test]
fn the_parity_of_a_backup_restores_lost_sectors() {
    let folder = backup(directory(20, |number| noise(number, 2_000)).path());
    let log = Victim::new(&folder, "log");
    let border = log.entry(1).start / SECTOR * SECTOR;
    for (at, count) in [(0, 8), (border, 2), (66 << 10, 8), (30 << 10, 128), (150 << 10, 1)] {
        assert!(log.is_restored(Trust::Nothing, |it| it[at..][..count * SECTOR].fill(0)), "{at}");
    }
    let twice = |it: &mut [u8]| [9_000, 99_000].into_iter().for_each(|at| it[at..][..99].fill(1));
    assert!(log.is_restored(Trust::Nothing, twice));
}

#[test]
fn the_first_sector_of_a_log_costs_only_its_entries() {
    let folder = stopped(directory(5, |number| noise(number, 200)));
    let (repaired, _) = Victim::new(&folder, "log").repair(Trust::Bit, |it| it[..SECTOR].fill(0));
    assert_eq!(repaired.messages, 15, "{repaired:?}");
}

#[test]
fn payloads_that_look_like_headers_do_not_hide_later_entries() {
    let lengths = (0..500_u64).flat_map(|it| [(8_000 - 16 * it) << 32, 0]);
    let payload = Vec::from_iter(lengths.flat_map(|it| (it + 1).to_le_bytes()).chain([0; 2]));
    let folder = stopped(directory(8, |_| payload.clone()));
    let log = Victim::new(&folder, "log");
    let (repaired, _) = log.repair(Trust::Bit, |it| it[log.entry(2).start..][..SECTOR].fill(0));
    assert_eq!(repaired.messages, 24, "{repaired:?}");
}

#[test]
fn a_write_that_a_later_start_has_dropped_does_not_return() {
    let folder = directory(2, |number| noise(number, 20));
    let mut log = Victim::new(&folder, &log_name(0, 1));
    let last = log.entry(0).end - 1;
    log.whole[last] ^= 1;
    fs::write(&log.path, &log.whole).expect("the test's own file");
    TestPlane::start(folder.path(), 1, 2).work("later");
    let (repaired, new) = log.repair(Trust::Bit, |_| ());
    assert_eq!(restored(new.path(), 1), restored(folder.path(), 1), "{repaired:?}");
}
