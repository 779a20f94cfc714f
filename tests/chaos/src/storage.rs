//! The backlog, the memory and the disk of a run, and what they may cost.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use clap::ValueEnum;
use ringway_checker::chance::Chance;
use rustix::fs::{Advice, fadvise};

use crate::Settings;
use crate::backlog::{Drained, Shape};
use crate::cluster::hosts::finish;

/// The bytes that a server may read and write for each one that it delivers. A checkpoint copies
/// the rest of sparse files.
const READ_RATIO_MAX: u64 = 10;
const WRITTEN_RATIO_MAX: u64 = 5;
/// A take and its acknowledgement are synced one after the other, and a sync writes a whole block.
const TURN_BYTES: u64 = 2 * 4096;
/// The bytes that it may read, write or fetch beside these, and keep for empty queues.
pub const SLACK_BYTES: u64 = 16 << 20;
/// A server frees its files when its logs have been quiet for 20 s.
const FREED_WITHIN: Duration = Duration::from_secs(90);

/// What the seed has chosen, unless a flag has.
#[derive(Clone, Copy, Debug)]
pub struct Storage {
    pub backlog_mib: u64,
    pub shape: Shape,
    pub disk_mib: u64,
    memory_mib: Option<u64>,
}

impl Storage {
    pub fn draw(settings: &Settings, seed: u64) -> Self {
        let (mut chance, is_cluster) = (Chance::new(!seed), settings.hosts > 1);
        // The disks of a cluster are memory, and it keeps a quarter of each free.
        let (sizes, least_mib) =
            if is_cluster { ([0, 32, 48, 96], 256) } else { ([0, 64, 128, 256], 96) };
        let drawn_mib = if settings.application { 0 } else { chance.pick(&sizes) };
        let (backlog_mib, shape) =
            (settings.backlog.unwrap_or(drawn_mib), chance.pick(Shape::value_variants()));
        let has_memory = settings.serve.iter().any(|flag| flag.starts_with("--memory"));
        let memory_mib = chance.pick(&[32, 64, 128]) + 16 * u64::from(settings.shards);
        Self {
            backlog_mib,
            shape: settings.shape.unwrap_or(shape),
            disk_mib: least_mib + chance.pick(&[2, 3, 5]) * backlog_mib,
            memory_mib: (backlog_mib > 0 && !has_memory).then_some(memory_mib),
        }
    }

    /// Returns the flag for the memory of a server, if it was drawn.
    pub fn flag(&self) -> Option<String> {
        self.memory_mib.map(|mib| format!("--memory={mib}MiB"))
    }
}

/// A small file system of its own, which is unmounted when this is dropped.
pub struct Disk(PathBuf);

impl Disk {
    /// Mounts it on a new folder. Its image is in the folder below it.
    pub fn mount(folder: &Path, mib: u64) -> Result<Self, String> {
        let line =
            "PATH=$PATH:/usr/sbin:/sbin; mkdir \"$0\"; mkfs.ext4 -q -m0 -b4096 \"$0/image\" $1M
            mount -o loop \"$0/image\" \"$0\" || { rm -r \"$0\"; exit 1; }";
        finish(Command::new("sh").args(["-ec", line]).arg(folder).arg(mib.to_string()))?;
        Ok(Self(folder.to_owned()))
    }

    /// Leaves no room on it during a call.
    pub fn fill(&self, meanwhile: impl FnOnce()) -> Result<(), String> {
        let (filler, line) = (self.0.join("filler"), "! cat /dev/zero >\"$0\"");
        finish(Command::new("sh").args(["-c", line]).arg(&filler))?;
        meanwhile();
        fs::remove_file(&filler).map_err(|error| format!("{}: {error}", filler.display()))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // It stays if this fails.
        let _ = finish(Command::new("umount").arg("--lazy").arg(&self.0));
    }
}

/// Opens the files of a directory, and those of its Raft groups.
fn files(data: &Path) -> impl Iterator<Item = File> {
    let within = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let all = within(data).flat_map(move |entry| within(&entry.path()).chain([entry]));
    all.flat_map(|file| File::open(file.path()))
}

/// Drops the files of a directory from the page cache, so that reading them is counted.
pub fn forget_cached(data: &Path) {
    files(data).for_each(|it| _ = it.sync_data().map(|()| fadvise(&it, 0, None, Advice::DontNeed)));
}

/// Judges the bytes that a server has read and written while it drained a backlog.
pub fn judge_cost([read, written]: [u64; 2], drained: Drained) -> Result<(), String> {
    let Drained { bytes: delivered, turns } = drained;
    let [to_read, to_write] = [read, written].map(|it| it as f64 / delivered.max(1) as f64);
    let sentence =
        format!("a delivered byte cost {to_read:.1} read and {to_write:.1} written ones");
    println!("{sentence}; {delivered} bytes took {turns} turns");
    let is_cheap = read <= READ_RATIO_MAX * delivered + SLACK_BYTES
        && written <= WRITTEN_RATIO_MAX * delivered + TURN_BYTES * turns + SLACK_BYTES;
    if is_cheap { Ok(()) } else { Err(sentence) }
}

/// Waits until the directory of a server without messages has given its room back.
pub fn await_room(data: &Path) -> Result<(), String> {
    let began = Instant::now();
    loop {
        let bytes: u64 = files(data).flat_map(|file| file.metadata()).map(|it| it.len()).sum();
        if bytes <= 2 * SLACK_BYTES {
            return Ok(());
        }
        if began.elapsed() > FREED_WITHIN {
            return Err(format!("{} keeps {} MiB without messages", data.display(), bytes >> 20));
        }
        thread::sleep(Duration::from_millis(100));
    }
}
