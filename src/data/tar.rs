//! Passes a backup on as a tar archive. The image has no other program that could take a copy out
//! of its container, or delete it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Error, ErrorKind, Write};
use std::mem::ManuallyDrop;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ringway_shards::storage::folder::SETTINGS;
use tar::{Builder, EntryType, Header};

/// The place of a copy until it is in the archive. Dropping it deletes the copy.
pub struct Staging {
    pub path: PathBuf,
    _lock: File,
}

impl Staging {
    /// Takes a place in a directory, and deletes the copy of an interrupted backup there.
    pub fn within(directory: &Path) -> io::Result<Self> {
        fs::create_dir_all(directory)?;
        let (lock, path) = (File::open(directory)?, directory.join("ringway-backup-for-tar"));
        lock.try_lock().map_err(|error| match Error::from(error) {
            error if error.kind() == ErrorKind::WouldBlock => {
                Error::other("another backup uses it")
            }
            error => error,
        })?;
        remove(&path).map(|()| Self { path, _lock: lock })
    }

    /// Writes the copy in the format of GNU tar.
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        // Dropping it would end the archive as if it were complete.
        let mut archive = ManuallyDrop::new(Builder::new(out));
        self.write_folder(Path::new(""), &mut BTreeMap::new(), &mut *archive)?;
        archive.finish().and_then(|()| archive.get_mut().flush())
    }

    /// `written` has the names of earlier files with hard links by their inodes.
    fn write_folder(
        &self,
        folder: &Path,
        written: &mut BTreeMap<u64, PathBuf>,
        archive: &mut Builder<impl Write>,
    ) -> io::Result<()> {
        let names = fs::read_dir(self.path.join(folder))?.map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        // The settings come last, so that no server uses an archive that was cut short.
        names.sort_by_key(|name| name == SETTINGS);
        for name in names.into_iter().map(|name| folder.join(name)) {
            let file = File::open(self.path.join(&name))?;
            let (facts, mut header) = (file.metadata()?, Header::new_gnu());
            header.set_metadata(&facts);
            header.set_mode(if facts.is_dir() { 0o700 } else { 0o600 });
            if facts.is_dir() {
                archive.append_data(&mut header, &name, io::empty())?;
                self.write_folder(&name, written, archive)?;
            } else if let Some(first) = written.get(&facts.ino()) {
                header.set_entry_type(EntryType::Link);
                header.set_size(0);
                archive.append_link(&mut header, &name, first)?;
            } else {
                archive.append_data(&mut header, &name, file)?;
                written.extend((facts.nlink() > 1).then_some((facts.ino(), name)));
            }
        }
        Ok(())
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(why) = remove(&self.path) {
            ringway_command::remark!("{} stays until the next backup: {why}", self.path.display());
        }
    }
}

fn remove(path: &Path) -> io::Result<()> {
    if path.exists() { fs::remove_dir_all(path) } else { Ok(()) }
}
