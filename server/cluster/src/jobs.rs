//! Everything that changes the data directory. Other threads do it, so that a node answers
//! heartbeats and hands over the lead even if its disk stalls.

use crate::checkpoint::{Checkpoint, OUTDATED, Plan};
use crate::limits::{TENDED_STEPS_MAX, TICK, WANTED_RUNS};
use crate::roster::Roster;
use crate::wire::{Cut, END, LayoutId, OUTLINED, PAYLOADS, Payloads, Piece, Trial};
use crate::{backup, trial};
use bytes::Bytes;
use prost::Message;
use ringway_shards::queue::Payload;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::appender::Appender;
use ringway_shards::storage::archive::{Archive, DamagedBlock};
use ringway_shards::storage::files::{Fill, Need, Prepared};
use ringway_shards::storage::format::{
    EntryHeader, FileKind, begin_entry, end_entry, seal_entries,
};
use ringway_shards::storage::groups::Replicas;
use ringway_shards::storage::receiving::Receiver;
use ringway_shards::storage::replicated::{CLUSTER, MEMBERS};
use ringway_shards::storage::upkeep::Upkeep;
use ringway_shards::storage::writer::{CheckpointWriter, Survivors};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Work for the disk.
#[derive(Debug)]
pub enum Job {
    /// Writes entries to the log and syncs them.
    Write(Write),
    /// Creates a log file.
    Prepare {
        /// Its number.
        number: u64,
        /// How much it is needed.
        need: Need,
        /// How its room is reserved, if no old file can be used.
        fill: Fill,
    },
    /// Frees files that are not needed any more.
    Sweep,
    /// Does a step of the background work of the directory, in place of so many.
    Upkeep(u64),
    /// Looks whether a backup asks for a cut, after giving one its answer.
    Backup(Option<(u64, Cut)>),
    /// Deletes a file.
    Delete(PathBuf),
    /// Notes that the directory has lost writes.
    MarkOutdated,
    /// Writes a checkpoint.
    Checkpoint(Plan),
    /// Tries what a split needs.
    Try(Trial),
    /// Gives the host the directories of these replicas, and deletes those of its earlier ones.
    Arrange(Arc<Checkpoint>, Replicas),
    /// Reads a piece of a checkpoint for a follower. Its payloads can be all over the disk.
    Read {
        /// The id of the follower.
        to: u64,
        /// The checkpoint.
        checkpoint: Arc<Checkpoint>,
        /// What the follower has asked for.
        wanted: Piece,
        /// About how many bytes it has.
        bytes: usize,
    },
    /// Stores a piece of the leader's checkpoint. The number is that of the first log file that a
    /// start has to read after it.
    Receive(Piece, u64),
    /// Finds the damaged blocks at an offset of a file.
    Examine((PathBuf, u64)),
    /// Reads the payloads that the host with this id has asked for.
    Lend(u64, Payloads),
    /// Gives a damaged block its bytes again.
    Mend(DamagedBlock, Bytes),
}

/// One write to the log.
#[derive(Debug)]
pub struct Write {
    /// The file.
    pub file: Arc<Prepared>,
    /// The offset. Everything before it is synced.
    pub at: u64,
    /// The last one is the vote.
    pub entries: Vec<(EntryHeader, Bytes)>,
}

/// The result of a [`Job`] or an [`Order`](crate::node::Order).
#[derive(Debug)]
pub enum Done {
    /// The write is synced.
    Written,
    /// A log file was created, or could not be.
    Prepared(Result<Prepared, StorageError>),
    /// A checkpoint is complete, or has failed.
    Checkpoint(Result<Box<Checkpoint>, StorageError>),
    /// The token of the backup that is under way, or 0.
    Backup(u64),
    /// The answer to the question before a split.
    Tried(Trial),
    /// These of the replicas have their directories. The error says why others do not.
    Arranged(Replicas, Option<StorageError>),
    /// The node of this further group has ended, and with it all work on its files.
    Closed(u8),
    /// The piece for the follower with this id was read, or could not be.
    Read(u64, Result<Piece, StorageError>),
    /// The damaged blocks at a place, or `None` if no payload is there.
    Examined(Option<Vec<DamagedBlock>>),
    /// The payloads for the host with this id were read.
    Lent(u64, Payloads),
    /// A block is intact again, or could not be written.
    Mended(Result<(), StorageError>),
    /// A piece is stored, and more have to follow. After the last changes, these are the next
    /// payloads that this host lacks.
    Received(Vec<Payloads>),
    /// The shards have what the order with this number gave them.
    Applied(u64),
    /// The host has no means for the shards that this order asked for, beside those that lead.
    NotRestored(u64),
    /// A layout has taken the stores of the group with this offer.
    Taken(LayoutId),
    /// The shards wait to begin this layout, and have this [summary](crate::summary).
    Gathered(LayoutId, Bytes),
}

impl Job {
    /// The number of workers that a node needs.
    pub const WORKERS: usize = 3;

    /// Returns which worker does the job. Each does its jobs in order.
    pub fn worker(&self) -> usize {
        match self {
            // A damaged block can share a page with the next write.
            Self::Write(_) | Self::Mend(..) => 0,
            Self::Checkpoint(_) | Self::Read { .. } | Self::Receive(..) => 2,
            Self::Try(_) | Self::Arrange(..) => 2,
            _ => 1,
        }
    }
}

impl Write {
    /// Replaces `bytes` by those that go to the file.
    pub fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.clear();
        self.append_to(bytes);
        seal_entries(bytes, self.file.seed, self.at);
    }

    fn append_to(&self, out: &mut Vec<u8>) {
        for (header, content) in &self.entries {
            let start = begin_entry(out);
            out.extend_from_slice(content);
            end_entry(out, start, *header);
        }
    }
}

/// Does jobs, and keeps what later ones need.
#[derive(Debug)]
pub struct Worker {
    archive: Arc<Archive>,
    upkeep: Upkeep,
    appender: Appender,
    receiving: Option<Receiver>,
    /// The payloads that the received state needs.
    survivors: Option<Survivors>,
    /// Whether the last piece of a checkpoint has found the disk full.
    lacked_room: bool,
    /// Whether the last attempt to free files for it has failed.
    is_thin: bool,
}

impl Worker {
    /// Creates a worker for a directory.
    pub fn new(archive: Arc<Archive>) -> Self {
        let (upkeep, appender) =
            (Upkeep::new(archive.clone()), Appender::new(archive.uses_huge_pages()));
        Self {
            archive,
            upkeep,
            appender,
            receiving: None,
            survivors: None,
            lacked_room: false,
            is_thin: false,
        }
    }

    /// Does a job, and returns what the node has to know.
    ///
    /// # Errors
    /// If the disk has failed, so that nothing is known about its content. The process must end.
    pub fn run(&mut self, job: Job) -> Result<Option<Done>, StorageError> {
        let done = match job {
            Job::Write(write) => {
                self.write(&write).map_err(StorageError::at(&write.file.data.stored.path))?;
                Done::Written
            }
            Job::Prepare { number, need, fill } => {
                let header = self.archive.folder().header(FileKind::Log, CLUSTER, number);
                Done::Prepared(self.archive.prepare(header, fill, need))
            }
            Job::Sweep => {
                self.upkeep.sweep();
                return Ok(None);
            }
            Job::Upkeep(steps) => {
                self.upkeep.skip(steps - 1);
                self.upkeep.step();
                let mut left = TENDED_STEPS_MAX;
                while left > 0 && self.archive.tend() {
                    left -= 1;
                }
                return Ok(None);
            }
            Job::Backup(answer) => {
                let path = self.archive.folder().path();
                if let Some(Err(why)) = answer.map(|(token, cut)| backup::answer(path, token, &cut))
                {
                    log::warn!("a backup of {} gets no answer: {why}", path.display());
                }
                Done::Backup(backup::requested(path))
            }
            Job::Delete(path) => return delete(&path).map(|()| None),
            Job::MarkOutdated => return self.archive.folder().create(OUTDATED, b"").map(|()| None),
            Job::Checkpoint(plan) => {
                (self.receiving, self.survivors) = (None, None);
                if self.archive.is_full() {
                    // It may need the room of the checkpoint before the last one.
                    self.upkeep.sweep();
                }
                Done::Checkpoint(self.archive.with_room(|| plan.write(&self.archive)).map(Box::new))
            }
            Job::Try(asked) => {
                let obstacle = trial::obstacle(self.archive.folder().path(), asked.groups);
                Done::Tried(Trial { obstacle: obstacle.unwrap_or_default(), ..asked })
            }
            Job::Arrange(checkpoint, wanted) => {
                let mut present = Replicas::new();
                let failure = checkpoint.arrange(&self.archive, &wanted, &mut present).err();
                Done::Arranged(present, failure)
            }
            Job::Read { to, checkpoint, wanted, bytes } => {
                Done::Read(to, checkpoint.piece(&wanted, bytes))
            }
            Job::Examine((path, offset)) => {
                Done::Examined(self.archive.damaged_blocks(&path, offset))
            }
            Job::Lend(to, wanted) => {
                let bytes = wanted
                    .run()
                    .and_then(|run| self.archive.payloads(wanted.partition as u16, run));
                return Ok(
                    bytes.map(|bytes| Done::Lent(to, Payloads { bytes: bytes.into(), ..wanted }))
                );
            }
            Job::Mend(block, bytes) => Done::Mended(block.mend(&bytes)),
            Job::Receive(piece, logs_from) => {
                let received = self.receive(&piece, logs_from);
                self.lacked_room = false;
                received.unwrap_or_else(|error| self.give_up_transfer(error))
            }
        };
        Ok(Some(done))
    }

    fn write(&mut self, write: &Write) -> io::Result<()> {
        let log = &*write.file;
        if write.at == log.data.start() {
            self.appender.begin_file(log);
        }
        assert_eq!(write.at, self.appender.at(), "one worker does all writes to a file");
        write.append_to(self.appender.out());
        self.archive.make_room(&log.data, write.at + self.appender.gathered() as u64);
        let (bytes, sealed) = self.appender.seal(log, write.at);
        let mut direct = log.direct.as_ref().filter(|_| sealed.is_aligned());
        let blocks = &bytes[sealed.blocks];
        while let Err(error) = direct.unwrap_or(&log.file).write_all_at(blocks, sealed.offset) {
            match error.kind() {
                // The file system may need larger blocks for direct writes.
                ErrorKind::InvalidInput if direct.take().is_some() => {}
                // A file system that copies on write needs room even now. The write waits, as on a
                // stalled disk.
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded => std::thread::sleep(TICK),
                _ => return Err(error),
            }
        }
        self.appender.reuse(bytes);
        log.file.sync_data()?;
        log.data.note_synced(self.appender.at());
        Ok(())
    }

    /// Drops the checkpoint that is being received. If it has not fitted, tries to write the own
    /// one again, so that the next transfer has more room.
    pub fn give_up_transfer(&mut self, error: StorageError) -> Done {
        (self.receiving, self.lacked_room) = (None, error.is_full());
        let thinned = self.survivors.take().filter(|_| error.is_full()).and_then(|survivors| {
            while self.upkeep.sweep() {}
            survivors.thin(&self.archive).transpose()
        });
        self.is_thin = !matches!(thinned, Some(Ok(_)));
        Done::Checkpoint(thinned.unwrap_or(Err(error)).and_then(Checkpoint::open).map(Box::new))
    }

    fn receive(&mut self, piece: &Piece, logs_from: u64) -> Result<Done, StorageError> {
        let unfit =
            |what: &str| StorageError::at(self.archive.folder().path())(io::Error::other(what));
        let mut parts = piece.partitions.iter().zip(&piece.parts);
        let is_first = [0, OUTLINED].contains(&piece.offset);
        let mut receiver = match self.receiving.take().filter(|_| !is_first) {
            Some(receiver) => receiver,
            None => {
                self.survivors = None;
                let first =
                    parts.next().and_then(|(_, it)| Some((it, Roster::decode(&**it).ok()?)));
                let (encoded, roster) =
                    first.ok_or_else(|| unfit("the leader's checkpoint has no members"))?;
                let owner = (CLUSTER, roster.partitions as usize);
                let is_full = self.lacked_room || self.archive.is_full();
                let loan = is_full.then(|| self.archive.borrow_reserve());
                let mut writer =
                    CheckpointWriter::create(&self.archive, owner, (piece.index, piece.term))?;
                writer.add(MEMBERS, encoded)?;
                Receiver::new(self.archive.clone(), writer).with_loan(loan)
            }
        };
        parts.try_for_each(|(partition, part)| receiver.add_changes(*partition as u16, part))?;
        for payloads @ Payloads { partition, bytes, .. } in &piece.payloads {
            let run = payloads.run().ok_or_else(|| unfit("the leader sends unknown payloads"))?;
            receiver.add_payloads(*partition as u16, Payload { run, bytes })?;
        }
        if piece.next == PAYLOADS {
            self.survivors = Some(receiver.keep_known());
            if !std::mem::take(&mut self.is_thin) && receiver.is_tight() {
                let path = self.archive.folder().path();
                return Err(StorageError::at(path)(ErrorKind::StorageFull.into()));
            }
        }
        if !(OUTLINED..PAYLOADS).contains(&piece.next) {
            receiver.check_room()?;
        }
        let missing = receiver.missing().take(if piece.next < PAYLOADS { 0 } else { WANTED_RUNS });
        let missing = Vec::from_iter(missing.map(|(of, run)| Payloads::named(of, run)));
        if piece.next >= PAYLOADS && missing.is_empty() {
            let state = receiver.finish(piece.index, logs_from)?;
            self.survivors = None;
            return Ok(Done::Checkpoint(Ok(Box::new(Checkpoint::open(state)?))));
        }
        if piece.next == END {
            return Err(unfit("the leader's checkpoint lacks payloads"));
        }
        self.receiving = Some(receiver);
        Ok(Done::Received(missing))
    }
}

fn delete(path: &Path) -> Result<(), StorageError> {
    fs::remove_file(path).map_err(StorageError::at(path))
}
