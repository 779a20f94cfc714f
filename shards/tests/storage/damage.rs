//! Changed, lost and misplaced bytes of log files and checkpoints.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use ringway_shards::storage::StorageError;
use ringway_shards::storage::folder::{StoredFile, log_name, read_header};
use ringway_shards::storage::format::{
    ENTRY_HEADER_BYTES, EntryHeader, FILE_HEADER_BYTES, FileHeader, FileKind, VERSION, begin_entry,
    end_entry, first_entry, seal_entries,
};
use ringway_shards::storage::reading::Reader;
use tempfile::TempDir;

use super::image::{Image, read_log};
use super::stage::{
    LOG_BYTES, PARTITIONS, TestPlane, TestShard, fast_folder, open, open_archive, put_in, restore,
    setting,
};

/// A disk writes so many bytes completely or not at all.
const SECTOR: usize = 512;

/// Puts a message into each partition, as one turn.
fn begin_turn(shard: &mut TestShard, payload: &[u8]) {
    let now = shard.now;
    shard.begin_turn(|stores| {
        (0..PARTITIONS).for_each(|partition| put_in(stores, partition, payload, now));
    });
}

/// A log with as many turns as payloads. Each turn was durable before the next one began, except
/// for the last `together` turns: the first of them was written alone, and the others in one write.
fn log(payloads: &[&[u8]], together: usize) -> (TempDir, Image) {
    let folder = fast_folder();
    let mut plane = TestPlane::start(folder.path(), 1, 1);
    let shard = &mut plane.shards[0];
    for (number, payload) in payloads.iter().enumerate() {
        begin_turn(shard, payload);
        // While one write is under way, the following turns are gathered.
        while number + together < payloads.len() && shard.complete() {}
    }
    while shard.complete() {}
    assert!(shard.is_committed());
    drop(plane);
    let file = files(folder.path()).remove(0);
    (folder, Image::of(file))
}

/// A log with at least `LOG_KIB` KiB of entries, whose payloads have different lengths.
fn long_log() -> (TempDir, Image) {
    let (folder, bytes) = (fast_folder(), setting("LOG_KIB", 4) << 10);
    let mut plane = TestPlane::start_with(folder.path(), 1, 1, bytes + bytes / 8 + 1_024);
    let (shard, mut number) = (&mut plane.shards[0], setting("SEED", 1));
    while shard.log.written_bytes() < bytes {
        begin_turn(shard, &vec![number as u8; (number * 149 % (bytes / 32)) as usize]);
        while shard.complete() {}
        assert!(shard.is_committed(), "the file has room");
        number += 1;
    }
    drop(plane);
    let image = Image::of(files(folder.path()).remove(0));
    println!("{} entries in {} bytes", image.entries.len(), image.end());
    (folder, image)
}

fn files(folder: &Path) -> Vec<StoredFile> {
    open(folder).and_then(|folder| folder.files()).expect("a valid directory")
}

/// The file and the offset that an error names as damaged.
fn place_of(error: StorageError) -> (PathBuf, u64) {
    match error {
        StorageError::Damaged { path, offset, .. } => (path, offset),
        other => panic!("{other:?}"),
    }
}

#[test]
fn each_changed_bit_of_a_log_is_found() {
    let (folder, image) = long_log();
    let mut bytes = image.bytes.clone();
    let path = folder.path().join(log_name(0, 1));
    for at in 0..image.end() {
        for bit in 0..8 {
            bytes[at] ^= 1 << bit;
            if at < FILE_HEADER_BYTES {
                fs::write(&path, &bytes).expect("the test's own file");
                read_header(&path).expect_err("the header has changed");
            } else {
                image.check(&bytes, 0);
            }
            bytes[at] ^= 1 << bit;
        }
    }
}

/// A later write proves that all earlier ones were durable, whichever partitions they concern.
#[test]
fn damage_is_found_if_only_another_partition_has_later_entries() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut plane = TestPlane::start(folder.path(), 1, 1);
    let shard = &mut plane.shards[0];
    let now = shard.now;
    begin_turn(shard, b"everywhere");
    while shard.complete() {}
    for partition in 0..2 {
        shard.turn(|stores| put_in(stores, partition, b"a job", now));
    }
    drop(plane);
    let image = Image::of(files(folder.path()).remove(0));
    let (start, mut bytes) = (image.entries[PARTITIONS].start, image.bytes.clone());
    bytes[start + ENTRY_HEADER_BYTES] ^= 1;
    let error = image.read(&bytes).expect_err("an acknowledged message is lost");
    assert_eq!(place_of(error).1, start as u64);
}

#[test]
fn a_log_that_is_cut_off_ends_with_its_last_complete_turn() {
    let (folder, image) = long_log();
    for length in FILE_HEADER_BYTES..=image.end() {
        image.check(&image.bytes[..length], 0);
    }
    let path = folder.path().join(log_name(0, 1));
    for length in 0..FILE_HEADER_BYTES {
        fs::write(&path, &image.bytes[..length]).expect("the test's own file");
        let refused = read_header(&path).expect_err("there is no whole header");
        assert_eq!(place_of(refused), (path.clone(), 0));
    }
}

#[test]
fn a_last_write_that_lost_any_of_its_sectors_is_cut_off() {
    let payload = [7; 150];
    let (_folder, image) = log(&[&payload[..]; 7], 4);
    // The first of the four was written alone, and the others after it.
    let first = image.entries[4 * PARTITIONS].start;
    let sectors: Vec<usize> = (first / SECTOR..=image.end() / SECTOR).collect();
    assert!((3..=10).contains(&sectors.len()), "{} sectors", sectors.len());
    for lost in 0..1_u32 << sectors.len() {
        let mut bytes = image.bytes.clone();
        for (number, sector) in sectors.iter().enumerate() {
            if (lost >> number) & 1 == 1 {
                let start = first.max(sector * SECTOR);
                bytes[start..(sector + 1) * SECTOR].fill(0);
            }
        }
        let read = image.read(&bytes);
        assert!(read.is_ok_and(|applied| applied >= 4 * PARTITIONS), "{lost:b} is no damage");
        image.check(&bytes, 0);
    }
}

#[test]
fn a_misplaced_or_duplicated_block_is_found() {
    let payloads: Vec<[u8; 100]> = (0..8).map(|number| [number; 100]).collect();
    let payloads: Vec<&[u8]> = payloads.iter().map(|payload| &payload[..]).collect();
    let (_folder, image) = log(&payloads, 0);
    let sectors = image.end() / SECTOR;
    // The first sector has the header of the file.
    for from in 1..=sectors {
        for to in (1..=sectors).filter(|to| *to != from) {
            let mut bytes = image.bytes.clone();
            bytes.copy_within(from * SECTOR..(from + 1) * SECTOR, to * SECTOR);
            image.check(&bytes, 2 * SECTOR as u64);
            bytes[from * SECTOR..(from + 1) * SECTOR].fill(0);
            image.check(&bytes, 2 * SECTOR as u64);
        }
    }
}

/// Writes a log of partition 0 whose entries have the size of a sector each.
fn write_even_log(folder: &Path, number: u64, indexes: Range<u64>) -> StoredFile {
    let kind = FileKind::Log;
    let (version, shards) = (VERSION, 1);
    let header = FileHeader { version, kind, owner: 0, shards, number, folder: 7, created_ms: 0 };
    let mut entries = Vec::new();
    for index in indexes {
        let start = begin_entry(&mut entries);
        entries.resize(start + SECTOR, index as u8);
        let durable = index - 1;
        end_entry(
            &mut entries,
            start,
            EntryHeader { index, durable, term: 1, ..Default::default() },
        );
    }
    seal_entries(&mut entries, header.seed(), 0);
    let (path, bytes) =
        (folder.join(log_name(0, number)), [&header.encode(), &entries[..]].concat());
    fs::write(&path, &bytes).expect("the test's own file");
    StoredFile { path, header, bytes: bytes.len() as u64 }
}

/// An entry at the place of another one is valid by itself.
#[test]
fn a_valid_entry_at_the_place_of_another_one_is_found() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let first = write_even_log(folder.path(), 1, 1..4);
    let second = write_even_log(folder.path(), 2, 4..10);
    let bytes = fs::read(&second.path).expect("the test's own file");
    let place = |number: usize| FILE_HEADER_BYTES + number * SECTOR;
    for from in 0..6 {
        for to in (1..6).filter(|to| *to != from) {
            let mut changed = bytes.clone();
            changed.copy_within(place(from)..place(from + 1), place(to));
            fs::write(&second.path, &changed).expect("the test's own file");
            let (mut reader, mut applied) = (Reader::new([(0, 0)]), Vec::new());
            let mut apply = |_: EntryHeader, changes: &[u8], _| {
                applied.push(changes[0]);
                Ok(())
            };
            read_log(&mut reader, &first, &mut apply).expect("it is as it was written");
            let read = read_log(&mut reader, &second, &mut apply);
            assert_eq!(applied, (1..4 + to as u8).collect::<Vec<_>>());
            match read {
                Ok(()) => assert_eq!(to, 5, "only the last entry may be missing"),
                Err(StorageError::Damaged { path, offset, .. }) => {
                    assert_eq!(path, second.path);
                    assert!((place(to) as u64..=place(to + 1) as u64).contains(&offset));
                }
                Err(error) => panic!("{error}"),
            }
        }
    }
}

/// A later log file proves that the entries were durable. The file between them was prepared and
/// never used.
#[test]
fn the_end_of_a_log_is_missed_when_another_log_follows() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let first = write_even_log(folder.path(), 1, 1..4);
    let unused = write_even_log(folder.path(), 2, Range::default());
    let second = write_even_log(folder.path(), 3, 4..6);
    let bytes = fs::read(&first.path).expect("the test's own file");
    for length in (FILE_HEADER_BYTES..bytes.len()).step_by(7) {
        fs::write(&first.path, &bytes[..length]).expect("the test's own file");
        let mut reader = Reader::new([(0, 0)]);
        read_log(&mut reader, &first, &mut |_, _, _| Ok(()))
            .expect("it could be a write that was cut off");
        read_log(&mut reader, &unused, &mut |_, _, _| Ok(())).expect("it is empty");
        let error =
            read_log(&mut reader, &second, &mut |_, _, _| Ok(())).expect_err("entries are missing");
        let end = length - (length - FILE_HEADER_BYTES) % SECTOR;
        assert_eq!(place_of(error), (first.path.clone(), end as u64));
    }
}

#[test]
fn each_changed_bit_and_each_cut_of_a_checkpoint_is_found() {
    let folder = fast_folder();
    TestPlane::start(folder.path(), 1, 1).work("a job");
    assert!(TestPlane::start(folder.path(), 1, 2).checkpointing.step());
    let is_checkpoint = |file: &StoredFile| file.header.kind == FileKind::Checkpoint;
    let file = files(folder.path()).into_iter().find(is_checkpoint).expect("it was written");
    let bytes = fs::read(&file.path).expect("the test's own file");
    let offset_of_damage = |changed: &[u8]| {
        fs::write(&file.path, changed).expect("the test's own file");
        match open_archive(folder.path(), LOG_BYTES).and_then(|it| restore(&it, 0, 1).map(drop)) {
            Err(StorageError::Damaged { path, offset, .. }) if path == file.path => offset,
            other => panic!("{other:?}"),
        }
    };
    let (mut changed, mut start) = (bytes.clone(), FILE_HEADER_BYTES);
    while start < bytes.len() {
        let (header, _) = first_entry(&bytes[start..], file.header.seed()).expect("a valid entry");
        for at in start..start + ENTRY_HEADER_BYTES + header.length as usize {
            for bit in 0..8 {
                changed[at] ^= 1 << bit;
                // An entry that seems to be of another kind is missed at the next one.
                let is_kind = (28..30).contains(&(at - start));
                let (found, next) = (offset_of_damage(&changed) as usize, start + header.bytes());
                assert!(found == start || is_kind && found == next, "bit {bit} of {at}: {found}");
                changed[at] ^= 1 << bit;
            }
        }
        start += header.bytes();
    }
    for length in FILE_HEADER_BYTES..bytes.len() {
        assert!(offset_of_damage(&bytes[..length]) <= length as u64 + 8, "{length} bytes");
    }
}
