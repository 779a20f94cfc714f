//! The background work of a data directory, on one host and in a cluster: frees files, verifies
//! old payloads, and says when a checkpoint is worth writing.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use super::archive::{Archive, Presence};
use super::blocks::read_directly;
use super::extent::Extent;
use crate::limits::{
    CHECKPOINT_RATE_BYTES, IDLE_CHECKPOINT_MS, LOG_BYTES_PER_CHECKPOINT_BYTE, UNPAID_RATE_BYTES,
    VERIFIED_PER_STEP_BYTES,
};
use crate::queue::cache::Key;

/// The pause between two steps.
pub const STEP: Duration = Duration::from_millis(500);
/// Steps without a freed file after which the spare log files are deleted, except for one if a log
/// is busy: 10 s.
const SPARE_STEPS: u64 = 20;
/// Steps between the end of one pass over all payloads and the next pass: a day.
const VERIFY_STEPS: u64 = 2 * 24 * 3_600;
/// Full log files, beside one of each log, after which a checkpoint is due although they are small.
const SMALL_FILES_MAX: u64 = 8;
/// Bytes for which a read counts at least.
const READ_BYTES_MIN: u64 = 16 << 10;

/// The state of the background work.
#[derive(Debug)]
pub struct Upkeep {
    archive: Arc<Archive>,
    steps: u64,
    freed_at: u64,
    /// The step at which the verification continues, its partition, and the last extent that it has
    /// verified there.
    verifies_at: u64,
    verified: (usize, Option<(Key, u64)>),
    presence: Presence,
}

impl Upkeep {
    /// Begins the work for an archive.
    pub fn new(archive: Arc<Archive>) -> Self {
        let presence = Presence::default();
        Self { archive, steps: 0, freed_at: 0, verifies_at: 1, verified: (0, None), presence }
    }

    /// Does the work of one [`STEP`].
    pub fn step(&mut self) {
        self.presence.step(&self.archive);
        self.archive.update_manifest();
        self.sweep();
        self.steps += 1;
        self.archive.note_step();
        if self.steps - self.freed_at >= SPARE_STEPS {
            self.archive.delete_spare((!self.archive.is_quiet()).into());
        }
        if self.steps > self.verifies_at {
            self.verify();
        }
    }

    /// Lets the time of so many steps pass without their work.
    pub fn skip(&mut self, steps: u64) {
        self.steps += steps;
    }

    /// Frees some files. Returns true if there were any.
    pub fn sweep(&mut self) -> bool {
        let has_freed = self.archive.sweep().unwrap_or_else(|error| {
            error.end_if_disk_failed();
            log::warn!("a file that is not needed any more stays: {error}");
            false
        });
        if has_freed {
            self.freed_at = self.steps;
        }
        has_freed
    }

    /// Verifies the next payloads of the checkpoint. The reads bypass the page cache, so they see
    /// what the disk has, and displace no files of other programs.
    fn verify(&mut self) {
        let (checkpoint, mut left) = (self.archive.checkpoint(), VERIFIED_PER_STEP_BYTES);
        let (mut bytes, mut open) = (Vec::new(), None);
        let is_given_up = |it: &Extent| checkpoint.is_of_cluster() && it.file.is_hollow();
        while let Some(places) = checkpoint.places.get(self.verified.0) {
            for (key, extent) in places.after(self.verified.1).filter(|it| !is_given_up(it.1)) {
                if left == 0 {
                    return;
                }
                let mut cost = 0;
                let read = extent.file.open().and_then(|file| {
                    let (file, direct) = open.insert((file, extent.file.open_direct()));
                    let mut fill = |span: &mut [u8], at| {
                        cost += READ_BYTES_MIN.max(span.len() as u64);
                        read_from_disk(file, direct.as_deref(), span, at)
                    };
                    extent.read_with(&mut fill, &mut bytes)
                });
                read.err().into_iter().for_each(|error| self.archive.report(&error));
                left = left.saturating_sub(READ_BYTES_MIN.max(cost));
                self.verified.1 = Some((key, extent.end()));
            }
            self.verified = (self.verified.0 + 1, None);
        }
        (self.verified, self.verifies_at) = ((0, None), self.steps + VERIFY_STEPS);
    }
}

/// Reads directly if the file system allows that. Of the errors, only one of the disk is final.
pub(super) fn read_from_disk(
    file: &File,
    direct: Option<&File>,
    bytes: &mut [u8],
    at: u64,
) -> io::Result<()> {
    match direct.map(|direct| read_directly(direct, bytes, at)) {
        Some(Ok(())) => Ok(()),
        Some(Err(error)) if error.raw_os_error() == Some(libc::EIO) => Err(error),
        _ => file.read_exact_at(bytes, at),
    }
}

/// Decides when a checkpoint is written.
impl Archive {
    /// Returns the bytes of full log files at which a checkpoint is due. They grow with the
    /// checkpoint, so that it adds little to the bytes that are written.
    pub fn logs_bytes_max(&self) -> u64 {
        let checkpoint = Some(self.checkpoint()).filter(|it| it.is_outlined());
        let own = checkpoint.map_or(0, |checkpoint| checkpoint.bytes());
        let for_own = (LOG_BYTES_PER_CHECKPOINT_BYTE * own).min(self.own_room().bytes / 4);
        self.sizes().checkpoint_bytes.max(for_own)
    }

    /// Returns the bytes for which a full file of one of so many logs counts at least. Each start
    /// leaves small files, and a checkpoint may have to open all of them.
    pub fn counted_bytes_min(&self, logs: usize) -> u64 {
        self.sizes().checkpoint_bytes / (logs as u64 + SMALL_FILES_MAX)
    }

    /// Returns true if a checkpoint is worth writing although the logs are short, because it may
    /// free files. The last one was written `since_ms` ago, and the full log files have
    /// `log_bytes`.
    pub fn is_idle_checkpoint_due(&self, since_ms: u64, log_bytes: u64) -> bool {
        let checkpoint = self.checkpoint();
        let is_old = checkpoint.file().is_some() && !checkpoint.is_outlined();
        let own_ms = if is_old { 0 } else { checkpoint.bytes() * 1_000 / CHECKPOINT_RATE_BYTES };
        let pause_ms = if self.is_full() { own_ms / 8 } else { own_ms.max(IDLE_CHECKPOINT_MS) };
        let has_room_to_gain = || {
            let least = if self.is_full() { 0 } else { 2 * self.sizes().log_bytes };
            let closed = log_bytes + self.retained_bytes() + checkpoint.bytes();
            let quiet = self.quiet_bytes() + if self.is_quiet() { closed } else { 0 };
            closed >= least || quiet >= self.volume.quiet_checkpoint_bytes()
        };
        // The estimate of the gain can be too low, so a checkpoint is due in the end anyway.
        let paid = self.gain_bytes().saturating_add(since_ms * UNPAID_RATE_BYTES / 1_000);
        let pays = self.is_full() || paid >= checkpoint.bytes();
        // The room may have been in use only for a moment, and nothing else would free these files.
        let repeats = self.lacked_room_to_copy() && since_ms >= own_ms.max(IDLE_CHECKPOINT_MS);
        (since_ms >= pause_ms || self.is_stuck())
            && (is_old || repeats || self.may_free() && pays && has_room_to_gain())
    }

    /// Returns true if a checkpoint is worth writing for another host, which has no room for
    /// messages that may have ended since the last one.
    pub fn is_shorter_checkpoint_due(&self, since_ms: u64) -> bool {
        let own_ms = self.checkpoint().bytes() * 1_000 / CHECKPOINT_RATE_BYTES;
        self.may_free() && since_ms >= own_ms.max(IDLE_CHECKPOINT_MS)
    }

    /// Returns how many bytes of payloads a checkpoint may copy.
    pub fn copied_bytes_max(&self) -> u64 {
        let whole = self.sizes().log_bytes;
        let room = if self.is_full() { self.own_room().free_bytes / 2 } else { u64::MAX };
        // Copies are made together or not at all, so the next attempt must not repeat a failed one.
        room.clamp(if self.lacked_room_to_copy() { 0 } else { whole / 4 }, 2 * whole)
    }
}
