//! Checks and copies the data directory of a host of a split cluster.
//!
//! The logs of the groups end anywhere, so a plain copy could have the acknowledgement of a
//! transfer without its put. A backup therefore asks the running host for a [`Cut`], and ends the
//! log of each group there. It asks through a file, which it keeps locked meanwhile:
//! ```text
//!  | token u64 | checksum u32 | length u32 | the cut |        the host adds all after the token
//! ```
//!
//! The copy is marked as outdated, and that mark names the cut. So the copies of hosts
//! with different groups can be merged if they belong together.

use crate::checkpoint::{OUTDATED, roster_in, start_of};
use crate::entries::{damaged, read_entry};
use crate::roster::Split;
use crate::wire::{Cut, End};
use bytes::Buf;
use prost::Message;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::checksum::crc32c_append;
use ringway_shards::storage::folder::{Folder, SETTINGS, create, random, sync_folder, unfinished};
use ringway_shards::storage::format::{
    EntryHeader, FileKind, begin_entry, end_entry, seal_entries,
};
use ringway_shards::storage::groups::{self, Replicas, path_of, replica_in};
use ringway_shards::storage::inspect::{Found, Report, Restoring, Snapshot, create_empty};
use ringway_shards::storage::private;
use ringway_shards::storage::replicated::{DISCARD, VOTE};
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, Error};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The file in which a backup asks.
const REQUEST: &str = "backup-request";
/// Its length. It is written whole, so that the answer needs no room.
const REQUEST_BYTES: usize = 4 << 10;

const NOT_RUNNING: &str = "a split cluster is backed up from a running host, because only its \
    leader can find a common end of all Raft groups";
const NO_CUT: &str = "the cluster has found no common end of its Raft groups that this host has: \
    `ringway cluster ls` shows whether it serves, and whether this host is behind; if its hosts \
    store different groups, begin the backups at the same time, on hosts that have all groups \
    together";
const LATE: &str = "this copy belongs to the backups that other hosts have made within the last \
    minute, and lacks the changes since then";

/// Returns how the partitions of a host's directory are split, if they are.
pub fn split_of(directory: &Path) -> Option<Split> {
    roster_in(directory).ok()?.filter(|roster| roster.group == 0)?.split
}

/// Returns the groups that a host's directory has, or should have.
pub fn groups_in(directory: &Path, split: &Split) -> Vec<u8> {
    let listed = groups::listed(directory, split.count()).unwrap_or_default();
    let has = |group: &u8| listed.contains_key(group) || path_of(directory, *group).exists();
    (1..=split.count()).filter(has).collect()
}

/// Checks the directories of these groups. `whole` is the report of the host's own directory.
pub fn check_groups(directory: &Path, split: &Split, mut whole: Report) -> Report {
    for group in groups_in(directory, split) {
        let of_group = Snapshot::open(&path_of(directory, group)).map(|files| files.check());
        add_report(&mut whole, split, group, of_group);
    }
    whole
}

fn add_report(whole: &mut Report, split: &Split, group: u8, of: Result<Report, StorageError>) {
    let mut of = of.unwrap_or_else(|error| {
        whole.damages.push(error.into());
        Report::default()
    });
    whole.damages.append(&mut of.damages);
    whole.warnings.append(&mut of.warnings);
    for partition in split.partitions(group).map(usize::from) {
        match (whole.partitions.get_mut(partition), of.partitions.get(partition)) {
            (Some(whole), Some(of)) => *whole = *of,
            (whole, _) => whole.into_iter().for_each(|it| it.is_whole = false),
        }
    }
}

/// Copies all directories of a running host up to one cut. `wait` pauses for a moment, and returns
/// false when the time is over. The copy takes no part in its cluster, but can be recovered.
///
/// # Errors
/// As [`Snapshot::copy_to`], or if there is no cut.
pub fn back_up(
    directory: &Path,
    split: &Split,
    target: &Path,
    wait: impl FnMut() -> bool,
) -> Result<Report, StorageError> {
    create_empty(target)?;
    let (cut, opened) = open_at_cut(directory, wait)?;
    // The settings come last, so that no server uses an unfinished copy.
    let (own, mut copies) = (target.join(unfinished("host")), BTreeMap::new());
    let mut whole = Snapshot::open(directory)?.copy_to(&own)?;
    let mut replicas = Replicas::new();
    for (group, files) in opened {
        let (copy, end) = (path_of(target, group), cut.ends[usize::from(group - 1)]);
        files.copy_beside(&copy, &mut copies)?;
        end_log(&copy, end)?;
        replicas.extend(replica_in(target, group).map(|id| (group, id)));
        let of_group = Snapshot::open(&copy).map(|it| it.check_by(Restoring::InSlices));
        add_report(&mut whole, split, group, of_group);
    }
    groups::list(&own, &replicas)?;
    if !cut.late.is_empty() {
        whole.warnings.push(StorageError::at(target)(Error::other(LATE)).into());
    }
    create(&own, OUTDATED, &Cut { ends: Vec::new(), late: Vec::new(), ..cut }.encode_to_vec())?;
    let complete = || {
        let names = fs::read_dir(&own)?.map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.sort_by_key(|name| name == SETTINGS);
        for name in names {
            fs::rename(own.join(&name), target.join(name))?;
            sync_folder(target).map_err(Error::other)?;
        }
        fs::remove_dir(&own)
    };
    complete().map_err(StorageError::at(target)).map(|()| whole)
}

/// Gives the directory of a stopped host the newest copy of each group that it or the `others`
/// have. Afterwards it can only be recovered. Returns the groups that none of them has.
///
/// # Errors
/// If the directories do not belong together, or see [`Snapshot::copy_to`].
pub fn merge(directory: &Path, others: &[PathBuf]) -> Result<Vec<u8>, StorageError> {
    let _locked = Folder::open_existing(directory)?;
    let origin = |path: &Path| {
        let roster = roster_in(path)?.filter(|it| it.group == 0 && it.split.is_some());
        let failed = || StorageError::at(path)(Error::other("this is no host of a split cluster"));
        Ok::<_, StorageError>((
            roster.ok_or_else(failed)?,
            fs::read(path.join(OUTDATED)).unwrap_or_default(),
        ))
    };
    let (roster, mark) = origin(directory)?;
    for other in others {
        let (its_roster, its_mark) = origin(other)?;
        if (its_roster.cluster, &its_mark) != (roster.cluster, &mark) {
            let why = "this is from another cluster or another backup than the first directory; \
                only backups that were begun together have a common end";
            return Err(StorageError::at(other)(Error::other(why)));
        }
    }
    create(directory, OUTDATED, &mark)?;
    // Otherwise a start would miss the replicas that are replaced, if this command is interrupted.
    groups::list(directory, &Replicas::new())?;
    let (mut copies, mut replicas, mut lost) = (BTreeMap::new(), Replicas::new(), Vec::new());
    for group in 1..=roster.split.map_or(0, |split| split.count()) {
        let hosts = others.iter().map(PathBuf::as_path).chain([directory]);
        let found = hosts.filter_map(|host| Some((end_of(&path_of(host, group))?, host)));
        match found.max_by_key(|(end, _)| *end) {
            None => lost.push(group),
            Some((_, host)) if host == directory => {}
            Some((_, host)) => groups::replace((directory, group), |new| {
                // The inodes of different file systems can have equal numbers.
                let of_host = copies.entry(host).or_default();
                Snapshot::open(&path_of(host, group))?.copy_beside(new, of_host).map(drop)
            })?,
        }
        copies
            .values_mut()
            .flat_map(BTreeMap::values_mut)
            .for_each(|copy| rename_copy(copy, &path_of(directory, group)));
        replicas.extend(replica_in(directory, group).map(|id| (group, id)));
    }
    groups::list(directory, &replicas).map(|()| lost)
}

/// Notes that the directory of a new copy has got its final name.
fn rename_copy(copy: &mut PathBuf, directory: &Path) {
    if !copy.exists() {
        *copy = directory.join(copy.file_name().unwrap_or_default());
    }
}

/// Returns the term and the index of the last entry of a group, if its log can be read.
fn end_of(directory: &Path) -> Option<(u32, u64)> {
    let (files, first) = (Snapshot::open(directory).ok()?, start_of(directory).ok()??);
    let last = files.replica().ok()?.entries.last().map(|it| (it.header.term, it.header.index));
    Some(last.unwrap_or(first.0))
}

/// Opens the files of each group of the host while they have the end of a new cut.
fn open_at_cut(
    directory: &Path,
    mut wait: impl FnMut() -> bool,
) -> Result<(Cut, Vec<(u8, Snapshot)>), StorageError> {
    let failed = |why: &str| StorageError::at(directory)(Error::other(why));
    if File::open(directory.join(SETTINGS)).is_ok_and(|it| it.try_lock_shared().is_ok()) {
        return Err(failed(NOT_RUNNING));
    }
    let (path, mut wait) = (directory.join(REQUEST), || wait().then_some(()).ok_or(failed(NO_CUT)));
    let request = private::open_data(&path).and_then(|file| file.lock().map(|()| file));
    let request = request.map_err(StorageError::at(&path))?;
    'again: loop {
        let (token, mut bytes) = (random()[0].max(1), [0; REQUEST_BYTES]);
        bytes[..8].copy_from_slice(&token.to_le_bytes());
        request.write_all_at(&bytes, 0).map_err(StorageError::at(&path))?;
        let cut = loop {
            wait()?;
            let read = request.read_exact_at(&mut bytes, 0).ok();
            if let Some(cut) = read.and_then(|()| read_answer(&bytes)) {
                break cut;
            }
        };
        let own = (1..).zip(cut.ends.clone()).filter(|(_, end)| end.index > 0);
        let (mut own, mut groups) = (VecDeque::from_iter(own), Vec::new());
        while let Some((group, end)) = own.pop_front() {
            let files = Snapshot::open(&path_of(directory, group))?;
            let headers = files.files().iter().map(|file| file.stored.header);
            let base = headers.filter(|it| it.kind == FileKind::Checkpoint).map(|it| it.number);
            let is_end =
                |it: &Found<'_>| (it.header.index, it.header.term) == (end.index, end.term);
            match base.max().unwrap_or(0) {
                base if base > end.index => continue 'again,
                base if base < end.index && !files.replica()?.entries.iter().any(is_end) => {
                    // The other groups go first, before their next checkpoints pass the cut.
                    own.push_back((group, end));
                    wait()?;
                }
                _ => groups.push((group, files)),
            }
        }
        return Ok((cut, groups));
    }
}

/// Appends a write to a copied log that discards its entries after an end.
fn end_log(copy: &Path, end: End) -> Result<(), StorageError> {
    let files = Snapshot::open(copy)?;
    let Some(Found { file, offset, header }) = files.replica()?.vote else { return Ok(()) };
    let (stored, failed) = (&file.stored, StorageError::at);
    let log = File::options().read(true).write(true).open(&stored.path);
    let log = log.map_err(failed(&stored.path))?;
    let vote = read_entry(&log, stored, offset)?.1.try_get_u64_le();
    let vote = vote.map_err(|_| damaged(stored, offset, "the vote is too short"))?;
    let (index, mut bytes) = (end.index + 1, Vec::new());
    let discard = EntryHeader { index, partition: DISCARD, more: 1, ..EntryHeader::default() };
    let last = EntryHeader { index: header.index + 1, partition: VOTE, ..header };
    for (header, content) in [(discard, &[][..]), (last, &[vote, end.index])] {
        let start = begin_entry(&mut bytes);
        bytes.extend(content.iter().flat_map(|number| number.to_le_bytes()));
        end_entry(&mut bytes, start, header);
    }
    seal_entries(&mut bytes, stored.header.seed(), file.end);
    log.write_all_at(&bytes, file.end).and_then(|()| log.sync_all()).map_err(failed(&stored.path))
}

/// Returns the token of a backup that is under way in a directory, or 0.
pub(crate) fn requested(directory: &Path) -> u64 {
    let (request, mut token) = (File::open(directory.join(REQUEST)), [0; 8]);
    let request = request.ok().filter(|file| file.try_lock_shared().is_err());
    request
        .and_then(|it| it.read_exact_at(&mut token, 0).ok())
        .map_or(0, |()| u64::from_le_bytes(token))
}

/// Gives the backup with this token its cut.
pub(crate) fn answer(directory: &Path, token: u64, cut: &Cut) -> io::Result<()> {
    let cut = cut.encode_to_vec();
    let checksum = crc32c_append(token as u32, &cut);
    let bytes = [&checksum.to_le_bytes()[..], &(cut.len() as u32).to_le_bytes(), &cut].concat();
    File::options().write(true).open(directory.join(REQUEST))?.write_all_at(&bytes, 8)
}

/// Returns `None` while the answer is missing, incomplete or for another token.
fn read_answer(mut bytes: &[u8]) -> Option<Cut> {
    let (token, checksum, length) = (bytes.get_u64_le(), bytes.get_u32_le(), bytes.get_u32_le());
    let cut = bytes.get(..length as usize).filter(|cut| !cut.is_empty())?;
    (crc32c_append(token as u32, cut) == checksum).then(|| Cut::decode(cut).ok())?
}
