//! The errors of a data directory.

use crate::machine::panics::Panic;
use ringway_protocol::Rejection;
use rustix::process::geteuid;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// The operating system refused something.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
    /// Another process uses the directory.
    #[error(
        "{}: another server is using this data directory: stop it, or choose another directory",
        .0.display()
    )]
    InUse(PathBuf),
    /// The path is a file, not a directory.
    #[error("{}: this is a file: name a directory", .0.display())]
    File(PathBuf),
    /// The directory contains files, but it is not a data directory.
    #[error("{}: this directory has other files: choose an empty one", .0.display())]
    Foreign(PathBuf),
    /// A host of a cluster has written the directory.
    #[error("{}: this data directory belongs to a cluster: add --cluster-listen", .0.display())]
    OfCluster(PathBuf),
    /// A later version has written the file.
    #[error("{}: format version {version} needs a later version of ringway", path.display())]
    Newer {
        /// The file.
        path: PathBuf,
        /// Its version.
        version: u16,
    },
    /// Stored bytes were changed or lost.
    #[error(
        "{}: damaged at byte {offset}: {what}; `ringway data check` lists all damage",
        path.display()
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The offset of the first invalid byte.
        offset: u64,
        /// A description of the damage.
        what: String,
    },
}

/// Why stored changes cannot be applied.
#[derive(Debug, thiserror::Error)]
pub enum Unfit {
    /// The store has refused them.
    #[error("{0}")]
    Refused(Rejection),
    /// They have broken an assertion of the store.
    #[error(transparent)]
    Panicked(#[from] Panic),
}

impl From<Rejection> for Unfit {
    fn from(why: Rejection) -> Self {
        Self::Refused(why)
    }
}

impl StorageError {
    /// Returns true if the disk or a quota has no room.
    pub fn is_full(&self) -> bool {
        let Self::Io { source, .. } = self else { return false };
        matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }

    /// Returns true if the file or its directory does not exist.
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Ends the process if the disk has failed, as a failed write to a log does. A file system can
    /// become read-only after such a failure.
    pub fn end_if_disk_failed(&self) {
        if let Self::Io { source, .. } = self
            && matches!(source.raw_os_error(), Some(libc::EIO | libc::EROFS))
        {
            let _ =
                io::Write::write_fmt(&mut io::stderr(), format_args!("cannot write to {self}\n"));
            std::process::abort();
        }
    }

    /// Adds the path to an error of the operating system.
    pub fn at(path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| {
            let cause = match source.raw_os_error() {
                Some(libc::ENOSPC) => why_no_space(&path),
                Some(libc::EACCES) => why_denied(&path),
                _ => None,
            };
            let kind = source.kind();
            Self::Io { path, source: cause.map_or(source, |cause| io::Error::new(kind, cause)) }
        }
    }

    /// Describes an entry whose checksum is right, but whose changes do not fit.
    pub fn unfit(path: &Path, offset: u64, why: impl Into<Unfit>) -> Self {
        let what = format!("a valid entry cannot be applied: {}", why.into());
        Self::Damaged { path: path.to_owned(), offset, what }
    }
}

/// Explains "No space left on device" for a file system that has free blocks.
fn why_no_space(path: &Path) -> Option<String> {
    let volume = path.ancestors().find_map(|it| rustix::fs::statvfs(it).ok())?;
    if volume.f_bavail == 0 {
        let why = "No space left on device: its free blocks are reserved for root; delete other \
                   files there until `df` shows available room";
        return (volume.f_bfree > 0 && !geteuid().is_root()).then(|| why.to_owned());
    }
    let why = "the file system has no free inode (df -i): delete other files there";
    (volume.f_files > 0 && volume.f_favail == 0).then(|| why.to_owned())
}

/// Explains "Permission denied" for a file, or the directory of a missing one, of another user.
fn why_denied(path: &Path) -> Option<String> {
    let (place, found) = path.ancestors().find_map(|it| Some((it, it.metadata().ok()?)))?;
    let (place, owner, user) = (place.display(), found.uid(), geteuid().as_raw());
    (owner != user).then(|| {
        format!(
            "Permission denied: {place} belongs to user {owner}, and this is user {user}; run \
             ringway as the owner, or give the data directory to this user (chown -R {user})"
        )
    })
}
