//! A directory of symbolic links to the files of a damaged one. A link is replaced by a copy before
//! its file is corrected, so the original never changes, and only damaged files need room.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use crate::storage::blocks::BLOCK_BYTES;
use crate::storage::entries::read_part;
use crate::storage::folder::{SETTINGS, names, sync_folder, unfinished};
use crate::storage::{StorageError, private};

/// Creates the mirror of a directory, and of those of its Raft groups. Adds their paths to `all`.
pub(super) fn create(from: &Path, to: &Path, all: &mut Vec<PathBuf>) -> Result<(), StorageError> {
    private::create_folder(to).map_err(StorageError::at(to))?;
    let is_host = all.is_empty();
    all.push(to.to_owned());
    for name in names(from)?.into_iter().filter(|name| !name.ends_with(&unfinished(""))) {
        let (from, to) = (from.join(&name), to.join(&name));
        if from.is_file() {
            // The settings need their own lock, and some file systems have no links.
            let link = || std::path::absolute(&from).and_then(|from| symlink(from, &to));
            if name == SETTINGS || link().is_err() {
                File::open(&from).and_then(|it| copy(&it, &to)).map_err(StorageError::at(&from))?;
            }
        } else if is_host && name.starts_with("group-") && from.join(SETTINGS).exists() {
            create(&from, &to, all)?;
        }
    }
    Ok(())
}

/// Replaces a link by a copy.
pub(super) fn detach(path: &Path) -> io::Result<()> {
    if !fs::symlink_metadata(path)?.is_symlink() {
        return Ok(());
    }
    let original = File::open(path)?;
    fs::remove_file(path)?;
    copy(&original, path)
}

/// Overwrites bytes of a file.
pub(super) fn write(path: &Path, bytes: &[u8], offset: u64) -> io::Result<()> {
    detach(path)?;
    File::options().write(true).open(path)?.write_all_at(bytes, offset)
}

/// Replaces all links by durable copies. Files that several groups share stay shared.
pub(super) fn detach_all(folders: &[PathBuf]) -> Result<(), StorageError> {
    let mut copies = BTreeMap::new();
    let mut replace = |path: &Path| {
        let inode = fs::metadata(path).map(|it| (it.dev(), it.ino()))?;
        let first: &PathBuf = copies.entry(inode).or_insert_with(|| path.to_owned());
        if first != path {
            fs::remove_file(path)?;
            fs::hard_link(first, path).or_else(|_| copy(&File::open(first)?, path))?;
        }
        detach(path)?;
        File::open(path)?.sync_all()
    };
    for folder in folders {
        for path in names(folder)?.into_iter().map(|name| folder.join(name)) {
            replace(&path).map_err(StorageError::at(&path))?;
        }
        sync_folder(folder)?;
    }
    Ok(())
}

/// Returns true if the disk cannot read a sector.
pub(super) fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EIO)
}

/// Copies a file. Blocks that the disk cannot read become zeros.
fn copy(mut from: &File, to: &Path) -> io::Result<()> {
    let mut to = private::options().create_new(true).open(to)?;
    match io::copy(&mut from, &mut to) {
        Err(error) if is_unreadable(&error) => {}
        copied => return copied.map(drop),
    }
    let (length, mut block) = (from.metadata()?.len(), Vec::new());
    for at in (0..length).step_by(BLOCK_BYTES) {
        match read_part(from, (at, BLOCK_BYTES as u64), &mut block) {
            Err(error) if is_unreadable(&error) => {}
            read => read.and_then(|()| to.write_all_at(&block, at))?,
        }
    }
    to.set_len(length)
}
