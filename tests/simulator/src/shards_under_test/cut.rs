//! Power failures in the middle of a checkpoint.
//!
//! Its thread copies records forward, writes the checkpoint, and frees files. The simulator lets it
//! do all of that at once, and then takes back what a power failure would have prevented.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use ringway_checker::chance::Chance;
use ringway_shards::storage::folder::unfinished;
use ringway_shards::storage::manifest::MANIFEST;
use tempfile::{TempDir, tempdir_in};

const WRITABLE: &str = "the folder is writable";

/// The finished files of a directory.
pub struct Listing {
    folder: PathBuf,
    names: BTreeSet<String>,
}

/// The names of the files that a checkpoint has created and freed.
pub struct Change {
    pub records: Vec<String>,
    checkpoint: String,
    pub freed: Vec<String>,
}

/// Second names for the files of a directory, which outlast their deletion.
pub struct Saved {
    folder: PathBuf,
    links: TempDir,
}

impl Listing {
    pub fn of(folder: &Path) -> Self {
        let entries = fs::read_dir(folder).expect("the folder is readable").flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        let names = names.filter(|name| name.ends_with(".ringway")).collect();
        Self { folder: folder.to_owned(), names }
    }

    /// Compares this with the files after a checkpoint.
    pub fn change_to(&self, after: &Self) -> Change {
        let created = after.names.difference(&self.names).cloned();
        let (records, mut others): (Vec<_>, _) = created.partition(|it| it.starts_with("records"));
        let checkpoint = others.pop().expect("a checkpoint has a new name");
        Change {
            records,
            checkpoint,
            freed: self.names.difference(&after.names).cloned().collect(),
        }
    }
}

impl Change {
    /// Returns the bytes of the new files in a directory.
    pub fn created_bytes(&self, folder: &Path) -> u64 {
        let created = self.records.iter().chain([&self.checkpoint]);
        created.flat_map(|name| folder.join(name).metadata()).map(|it| it.len()).sum()
    }

    /// Returns how many logs and files of records were freed.
    pub fn freed_payloads(&self) -> usize {
        self.freed.iter().filter(|name| !name.starts_with("checkpoint")).count()
    }
}

impl Saved {
    pub fn new(Listing { folder, names }: &Listing) -> Self {
        let links = tempdir_in(folder).expect(WRITABLE);
        for name in names {
            fs::hard_link(folder.join(name), links.path().join(name)).expect(WRITABLE);
        }
        Self { folder: folder.clone(), links }
    }

    /// Leaves the directory as it is after a power failure at some moment of a change. Returns the
    /// name under which this is counted.
    pub fn cut(self, change: &Change, chance: &mut Chance) -> &'static str {
        let created: Vec<_> = change.records.iter().chain([&change.checkpoint]).collect();
        let finished = chance.below(created.len() + 1);
        for name in &created[finished..] {
            let path = self.folder.join(unfinished(name));
            fs::rename(self.folder.join(name), &path).expect(WRITABLE);
            let file = File::options().write(true).open(path).expect(WRITABLE);
            let length = file.metadata().expect("it is open").len();
            file.set_len(chance.between(0, length)).expect(WRITABLE);
        }
        let is_published = finished == created.len();
        if !is_published {
            // It names the new checkpoint.
            fs::remove_file(self.folder.join(MANIFEST)).expect(WRITABLE);
        }
        // The directory is not synced after deletions, so any of them can be lost.
        for name in change.freed.iter().filter(|_| !is_published || chance.once_in(2)) {
            // A log file may have been kept for reuse under this name.
            let _ = fs::remove_file(self.folder.join(unfinished(name)));
            fs::rename(self.links.path().join(name), self.folder.join(name)).expect(WRITABLE);
        }
        match (is_published, change.records.is_empty()) {
            (true, _) => "power failures while files were freed",
            (false, true) => "power failures while a checkpoint was written",
            (false, false) => "power failures while records were copied",
        }
    }
}
