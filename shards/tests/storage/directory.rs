//! Directories that must not be opened, and planes with another number of shards.

use std::fs;
use std::path::Path;

use ringway_shards::storage::StorageError;
use ringway_shards::storage::checksum::crc32c;
use ringway_shards::storage::folder::{Folder, log_name};
use ringway_shards::storage::format::{FILE_HEADER_BYTES, NEWEST_VERSION};

use super::stage::{PARTITIONS, TestPlane, names, open, restored};

/// Why the files of a directory cannot be used.
fn refusal(path: &Path) -> StorageError {
    open(path).and_then(|folder| folder.files()).expect_err("the directory is not valid")
}

/// Asserts that a file is named as damaged from its first byte on.
fn check_damaged(path: &Path, file: &Path) {
    let refusal = refusal(path);
    let StorageError::Damaged { path: named, offset: 0, .. } = &refusal else {
        panic!("{refusal:?}")
    };
    assert_eq!(named, file);
}

#[test]
fn a_directory_with_other_files_is_refused_and_left_alone() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    fs::write(folder.path().join("notes"), "mine").expect("there is room");
    assert!(matches!(refusal(folder.path()), StorageError::Foreign(_)));
    assert_eq!(names(folder.path()), ["notes"]);
}

#[test]
fn a_second_server_is_refused() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let first = open(folder.path()).expect("it is empty");
    assert!(matches!(refusal(folder.path()), StorageError::InUse(_)));
    drop(first);
    open(folder.path()).expect("the first server has ended");
}

#[test]
fn a_file_of_another_directory_is_refused() {
    let [folder, other] = [(); 2].map(|()| tempfile::tempdir().expect("a temporary folder"));
    TestPlane::start(folder.path(), 1, 1).work("a job");
    drop(Folder::open(other.path(), PARTITIONS, 0, [8, 9]).expect("it is empty"));
    TestPlane::start(other.path(), 1, 1).work("a job");
    let foreign = folder.path().join(log_name(0, 9));
    fs::copy(other.path().join(log_name(0, 1)), &foreign).expect("there is room");
    check_damaged(folder.path(), &foreign);
}

#[test]
fn a_file_of_a_later_version_is_refused() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    TestPlane::start(folder.path(), 1, 1).work("a job");
    for name in [log_name(0, 1), "settings".to_owned()] {
        let path = folder.path().join(name);
        let mut bytes = fs::read(&path).expect("it was written");
        bytes[8..10].copy_from_slice(&(NEWEST_VERSION + 1).to_le_bytes());
        let checksum = crc32c(&bytes[..FILE_HEADER_BYTES - 4]);
        bytes[FILE_HEADER_BYTES - 4..FILE_HEADER_BYTES].copy_from_slice(&checksum.to_le_bytes());
        fs::write(&path, &bytes).expect("there is room");
        match refusal(folder.path()) {
            StorageError::Newer { path: named, version } => {
                assert_eq!((named, version), (path, NEWEST_VERSION + 1));
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_file_in_place_of_the_directory_is_refused() {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let error = refusal(file.path());
    assert!(error.to_string().ends_with(": this is a file: name a directory"), "{error}");
}

#[test]
fn each_changed_bit_of_a_header_is_found() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    TestPlane::start(folder.path(), 1, 1).work("a job");
    for name in [log_name(0, 1), "settings".to_owned()] {
        let path = folder.path().join(name);
        let bytes = fs::read(&path).expect("it was written");
        for bit in 0..8 * FILE_HEADER_BYTES {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, &changed).expect("there is room");
            check_damaged(folder.path(), &path);
        }
        fs::write(&path, &bytes).expect("there is room");
    }
    open(folder.path()).and_then(|folder| folder.files()).expect("it is as it was written");
}

/// Opening a directory changes nothing that is stored, so a crash during a start does no harm.
#[test]
fn any_number_of_shards_restores_the_same_state_repeatedly() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for (start, shards) in (1..).zip([2, 1, 3, 5]) {
        let mut plane = TestPlane::start(folder.path(), shards, start);
        plane.work(&format!("start {start}"));
        let state = plane.state();
        assert_eq!(state.len(), 2 * PARTITIONS, "a queue in each partition, and its group");
        drop(plane);
        for shards in [1, 2, 3, 5, 1] {
            assert_eq!(restored(folder.path(), shards), state, "{shards} shards");
        }
    }
}
