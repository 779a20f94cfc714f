//! Passes a backup on as a tar archive. The image has no other program that could take a copy out
//! of its container, or delete it.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Error, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ringway_shards::storage::folder::SETTINGS;

const BLOCK_BYTES: usize = 512;
const NAME_BYTES_MAX: usize = 100;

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
        self.write_folder(Path::new(""), &mut BTreeMap::new(), out)?;
        out.write_all(&[0; 2 * BLOCK_BYTES]).and_then(|()| out.flush())
    }

    /// `written` has the names of earlier files with hard links by their inodes.
    fn write_folder(
        &self,
        folder: &Path,
        written: &mut BTreeMap<u64, PathBuf>,
        out: &mut impl Write,
    ) -> io::Result<()> {
        let names = fs::read_dir(self.path.join(folder))?.map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        // The settings come last, so that no server uses an archive that was cut short.
        names.sort_by_key(|name| name == SETTINGS);
        for name in names.into_iter().map(|name| folder.join(name)) {
            let mut file = File::open(self.path.join(&name))?;
            let facts = file.metadata()?;
            let link = written.get(&facts.ino());
            out.write_all(&header(&name, &facts, link.map(PathBuf::as_path)))?;
            if facts.is_dir() {
                self.write_folder(&name, written, out)?;
            } else if link.is_none() {
                let bytes = io::copy(&mut file, out)? as usize;
                out.write_all(&[0; BLOCK_BYTES][..bytes.next_multiple_of(BLOCK_BYTES) - bytes])?;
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

/// Returns the block before a directory, a file, or a hard link to an earlier file.
fn header(name: &Path, facts: &Metadata, link: Option<&Path>) -> [u8; BLOCK_BYTES] {
    let mut block = [0; BLOCK_BYTES];
    for (at, name) in [(0, name), (157, link.unwrap_or(Path::new("")))] {
        let name = name.as_os_str().as_bytes();
        assert!(name.len() <= NAME_BYTES_MAX, "the names in a data directory are short");
        block[at..at + name.len()].copy_from_slice(name);
    }
    let (kind, mode, bytes) = match link {
        _ if facts.is_dir() => (b'5', 0o700, 0),
        Some(_) => (b'1', 0o600, 0),
        None => (b'0', 0o600, facts.len()),
    };
    write_number(&mut block[100..108], mode);
    write_number(&mut block[108..116], facts.uid().into());
    write_number(&mut block[116..124], facts.gid().into());
    write_number(&mut block[124..136], bytes);
    write_number(&mut block[136..148], facts.mtime().max(0) as u64);
    block[148..156].fill(b' ');
    block[156] = kind;
    block[257..265].copy_from_slice(b"ustar  \0");
    let checksum = block.iter().copied().map(u64::from).sum();
    write_number(&mut block[148..155], checksum);
    block
}

/// Writes octal digits, or the binary form if these do not fit.
fn write_number(field: &mut [u8], number: u64) {
    let (length, octal) = (field.len(), format!("{number:00$o}\0", field.len() - 1));
    if octal.len() == length {
        field.copy_from_slice(octal.as_bytes());
    } else {
        field.copy_from_slice(&u128::from(number).to_be_bytes()[16 - length..]);
        field[0] = 0x80;
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_size_of_8_gib_needs_the_binary_form() {
        let mut field = [1; 12];
        super::write_number(&mut field, (8 << 30) - 1);
        assert_eq!(&field, b"77777777777\0");
        super::write_number(&mut field, 8 << 30);
        assert_eq!(field, [0x80, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0]);
    }
}
