//! Notices files that were deleted or moved away under a running server. It could still write to
//! those that it has open, but a restart would not find what it has acknowledged.

use std::fs;
use std::io::ErrorKind;
use std::ops::Bound;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::{Archive, lock};
use crate::storage::StorageError;
use crate::storage::extent::DataFile;
use crate::storage::folder::SETTINGS;
use crate::storage::format::FileKind;

/// Files with old payloads that one step looks for.
const LOOKED_FOR_MAX: usize = 16;

/// What the last step has found.
#[derive(Debug, Default)]
pub(in crate::storage) struct Presence {
    /// A file counts as lost at the second look, so that no change of the server's own can seem so.
    suspects: Vec<PathBuf>,
    /// The last file with old payloads that was looked for.
    last: Option<(FileKind, u16, u64)>,
}

impl Presence {
    /// Looks for the files that a start needs, and for some of the others.
    pub fn step(&mut self, archive: &Archive) {
        let (checkpoint, logs) = (archive.checkpoint(), archive.logs());
        let needed = logs.iter().chain(checkpoint.file()).filter(|it| is_lost(it));
        let mut lost = Vec::from_iter(needed.map(|it| it.stored.path.clone()));
        let settings = archive.folder.path().join(SETTINGS);
        lost.extend(is_missing(&settings).then_some(settings));
        let suspects = std::mem::replace(&mut self.suspects, lost.clone());
        lost.retain(|path| suspects.contains(path));
        lost.iter().for_each(|path| archive.report(&deleted(path)));
        archive.note_lost(lost.pop());

        let after = self.last.map_or(Bound::Unbounded, Bound::Excluded);
        let files = lock(&archive.files);
        let next = files.all.range((after, Bound::Unbounded)).take(LOOKED_FOR_MAX);
        let next = Vec::from_iter(next.map(|(_, file)| file.clone()));
        drop(files);
        self.last = next.get(LOOKED_FOR_MAX - 1).map(|file| file.stored.header.name());
        for file in next.iter().filter(|it| !checkpoint.is_continued_by(&it.stored.header)) {
            file.recount_links();
            let is_known = || lock(&archive.files).all.contains_key(&file.stored.header.name());
            if is_missing(&file.stored.path) && is_known() {
                archive.report(&deleted(&file.stored.path));
            }
        }
    }
}

fn is_missing(path: &Path) -> bool {
    fs::metadata(path).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// Returns true if the path of a file leads nowhere, or to another file than the open one.
fn is_lost(file: &DataFile) -> bool {
    let open = file.is_open().then(|| file.open().ok()?.metadata().ok()).flatten();
    let is_replaced = |open: fs::Metadata| {
        fs::metadata(&file.stored.path).is_ok_and(|found| found.ino() != open.ino())
    };
    is_missing(&file.stored.path) || open.is_some_and(is_replaced)
}

fn deleted(path: &Path) -> StorageError {
    let why = "this file was deleted, moved or replaced while the server runs";
    StorageError::at(path)(std::io::Error::new(ErrorKind::NotFound, why))
}
