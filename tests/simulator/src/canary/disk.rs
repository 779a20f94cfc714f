//! Planted bugs of the data directory: what a shard with the bug would leave on the disk, or would
//! take for valid.

use std::fs;
use std::path::{Path, PathBuf};

use super::Canary;
use ringway_shards::queue::varint;
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::folder::{Folder, StoredFile, files};
use ringway_shards::storage::format::{
    ALIGNMENT, CONTENTS, ENTRY_HEADER_BYTES, FILE_HEADER_BYTES, FileHeader, FileKind, first_entry,
    seal_entries,
};

/// Where log files are kept that checkpoints have replaced.
const KEPT: &str = "kept";

fn stored(folder: &Path) -> Vec<StoredFile> {
    let settings = Folder::read_settings(folder).expect("the run has created it");
    files(folder, settings.folder).expect("the folder is readable")
}

fn logs(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let logs = stored(folder).into_iter().filter(|file| file.header.kind == FileKind::Log);
    logs.map(|log| log.path)
}

impl Canary {
    /// Called before log files may be deleted.
    pub fn keep_files(self, folder: &Path) {
        if self != Canary::CheckpointTwice {
            return;
        }
        let kept = folder.join(KEPT);
        fs::create_dir_all(&kept).expect("the folder is writable");
        for log in logs(folder) {
            let name = log.file_name().expect("a file has a name");
            fs::copy(&log, kept.join(name)).expect("the folder is writable");
        }
    }

    /// Called after a checkpoint.
    pub fn free_files(self, archive: &Archive) {
        if self != Canary::FileFreed {
            return;
        }
        let checkpoint = archive.checkpoint();
        let extents = checkpoint.places.iter().flat_map(|places| places.after(None));
        let mut files = extents.map(|(_, extent)| &extent.file.stored);
        if let Some(file) = files.find(|file| !checkpoint.is_continued_by(&file.header)) {
            // It may have been deleted after an earlier checkpoint.
            let _ = fs::remove_file(&file.path);
        }
    }

    /// Changes the directory after a crash, before the next start.
    pub fn tamper_with_files(self, folder: &Path, has_power: bool) {
        match self {
            Canary::ChecksumSkipped => logs(folder).for_each(|log| make_valid(&log)),
            Canary::NameForgotten if !has_power => {
                if let Some(log) = logs(folder).filter(|log| has_entries(log)).last() {
                    fs::remove_file(log).expect("the folder is writable");
                }
            }
            Canary::CheckpointTwice => apply_again(folder),
            _ => {}
        }
    }
}

fn has_entries(log: &Path) -> bool {
    let bytes = fs::read(log).expect("the folder is readable");
    bytes[FILE_HEADER_BYTES..].iter().any(|byte| *byte != 0)
}

/// Gives entries that a crash has cut off the checksum of what is left of them.
fn make_valid(log: &Path) {
    let mut bytes = fs::read(log).expect("the folder is readable");
    let header = bytes.first_chunk::<FILE_HEADER_BYTES>().expect("a log has a header");
    let seed = FileHeader::decode(header).expect("it is valid").seed();
    let mut at = FILE_HEADER_BYTES;
    while let Some(header) = bytes.get(at..at + ENTRY_HEADER_BYTES) {
        let length = u32::from_le_bytes(header[4..8].try_into().expect("4 bytes")) as usize;
        let end = at + ENTRY_HEADER_BYTES + length;
        if header[8..16] == [0; 8] || end > bytes.len() {
            break;
        }
        if first_entry(&bytes[at..], seed).is_none() {
            seal_entries(&mut bytes[at..end], seed, 0);
        }
        at = end.next_multiple_of(ALIGNMENT);
    }
    fs::write(log, bytes).expect("the folder is writable");
}

/// Brings back the log files that the checkpoint includes, and lets the checkpoint forget that.
fn apply_again(folder: &Path) {
    let files = stored(folder).into_iter().filter(|it| it.header.kind == FileKind::Checkpoint);
    let Some(StoredFile { path, header, .. }) = files.max_by_key(|it| it.header.number) else {
        return;
    };
    for kept in fs::read_dir(folder.join(KEPT)).into_iter().flatten().flatten() {
        // A file that still exists may have grown since it was kept.
        let _ = fs::hard_link(kept.path(), folder.join(kept.file_name()));
    }
    let (mut bytes, mut at) = (fs::read(&path).expect("the folder is readable"), FILE_HEADER_BYTES);
    while let Some((entry, _)) = first_entry(&bytes[at..], header.seed()) {
        if entry.partition == CONTENTS {
            forget_logs(&mut bytes[at + ENTRY_HEADER_BYTES..]);
        }
        at += entry.bytes();
    }
    seal_entries(&mut bytes[FILE_HEADER_BYTES..], header.seed(), 0);
    fs::write(path, bytes).expect("the folder is writable");
}

/// Sets the first log and the last entry of each partition in the contents of a checkpoint to 0.
fn forget_logs(mut contents: &mut [u8]) {
    let mut next = |clears: bool| {
        let mut rest = &*contents;
        let number = varint::read(&mut rest).expect("the contents are valid");
        let length = contents.len() - rest.len();
        let encoded = contents.split_off_mut(..length).expect("it was just read");
        encoded.iter_mut().filter(|_| clears).for_each(|byte| *byte &= 0x80);
        number
    };
    next(true);
    (0..next(false)).for_each(|_open_log| _ = next(false));
    for _partition in 0..next(false) {
        next(true);
        (0..next(false)).for_each(|_queue| _ = next(false));
    }
}
