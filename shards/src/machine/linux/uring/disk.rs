//! Reads, writes and syncs the files of a shard: one write or sync at a time, and one read in each
//! slot.
//!
//! The kernel uses the bytes until an operation has completed, so they stay here meanwhile.
//!
//! A thread does the direct writes. The ring could do them. But the kernel would then sync each one
//! in a worker on the CPU that gets the disk's interrupts. If that CPU is busy, as under another
//! shard, this takes a whole time slice: 1.7 ms beside a write of 0.8 ms.

use std::fs::File;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use io_uring::{opcode, squeue, types};

use super::Uring;
use crate::machine::interface::{Disk, Purpose, Token};
use crate::machine::linux::file_threads::{FileThreads, Job, Work};

/// The operation in flight, or the bytes of the last one.
#[derive(Debug, Default)]
pub(super) struct DiskWork {
    /// `Some` while the operation is in flight. Keeps the file open.
    file: Option<Arc<File>>,
    bytes: Vec<u8>,
    /// The same for the read in each slot.
    reads: Vec<(Option<Arc<File>>, Vec<u8>)>,
    /// Starts with the first direct write.
    writer: Option<FileThreads>,
    /// Whether the operation in flight waits for the writer.
    is_direct: bool,
}

impl DiskWork {
    /// Notes that the write or sync has completed in the ring, and returns its result.
    pub fn completed(&mut self, mut result: i32) -> i32 {
        assert!(self.file.take().is_some(), "a completion matches the operation in flight");
        if let Some(writer) = self.writer.as_mut().filter(|_| std::mem::take(&mut self.is_direct)) {
            let done = writer.wait();
            (result, self.bytes) = (done.result, done.buffer);
        }
        result
    }

    /// Notes that the read in a slot has completed.
    pub fn read_completed(&mut self, slot: u32) {
        self.reads[slot as usize].0 = None;
    }
}

impl Uring {
    fn begin(&mut self, file: &Arc<File>, entry: squeue::Entry) {
        assert!(self.disk.file.replace(file.clone()).is_none(), "one disk operation at a time");
        // SAFETY: `disk` keeps the file and the bytes until `completed`.
        unsafe { self.push(&entry.user_data(Token::new(Purpose::Disk, 0, 0).0)) };
    }
}

impl Disk for Uring {
    fn write_file(&mut self, file: &Arc<File>, at: u64, bytes: (Vec<u8>, usize), syncs: bool) {
        self.disk.bytes = bytes.0;
        let rest = &self.disk.bytes[bytes.1..];
        // A longer write completes partially.
        let length = u32::try_from(rest.len()).unwrap_or(u32::MAX);
        let entry = opcode::Write::new(types::Fd(file.as_raw_fd()), rest.as_ptr(), length);
        let entry = entry.offset(at).rw_flags(if syncs { libc::RWF_DSYNC } else { 0 }).build();
        // The kernel need not try first whether this can complete without a thread of its own.
        self.begin(file, entry.flags(squeue::Flags::ASYNC));
    }

    fn write_blocks(
        &mut self,
        (file, direct): (&Arc<File>, &Arc<File>),
        at: u64,
        bytes: (Vec<u8>, usize),
    ) {
        let disk = &mut *self.disk;
        if disk.writer.is_none() {
            disk.writer = FileThreads::writer().ok();
        }
        let Some(writer) = &mut disk.writer else { return self.write_file(file, at, bytes, true) };
        let work = Work::Write { start: bytes.1, syncs: true };
        writer.begin(Job { file: direct.clone(), at, buffer: bytes.0, work });
        let event = types::Fd(writer.event().as_raw_fd());
        // The counter of the eventfd is read into these bytes.
        (disk.bytes, disk.is_direct) = (vec![0; 8], true);
        let entry = opcode::Read::new(event, disk.bytes.as_mut_ptr(), 8).build();
        self.begin(direct, entry);
    }

    fn sync_file(&mut self, file: &Arc<File>) {
        let entry = opcode::Fsync::new(types::Fd(file.as_raw_fd()));
        self.begin(file, entry.flags(types::FsyncFlags::DATASYNC).build());
    }

    fn take_back_written(&mut self) -> Vec<u8> {
        assert!(self.disk.file.is_none(), "taken back when the write has completed");
        std::mem::take(&mut self.disk.bytes)
    }

    fn read_file(
        &mut self,
        slot: u32,
        (file, at): (&Arc<File>, u64),
        into: (Vec<u8>, Range<usize>),
    ) {
        let reads = &mut self.disk.reads;
        reads.resize_with(reads.len().max(slot as usize + 1), Default::default);
        let read = &mut reads[slot as usize];
        assert!(read.0.replace(file.clone()).is_none(), "one read at a time in a slot");
        read.1 = into.0;
        let part = &mut read.1[into.1];
        let entry =
            opcode::Read::new(types::Fd(file.as_raw_fd()), part.as_mut_ptr(), part.len() as u32);
        let entry = entry.offset(at).build().user_data(Token::new(Purpose::Read, slot, 0).0);
        // SAFETY: `disk` keeps the file and the buffer, and leaves them alone until the completion.
        unsafe { self.push(&entry) };
    }

    fn take_back_read(&mut self, slot: u32) -> Vec<u8> {
        let (file, buffer) = &mut self.disk.reads[slot as usize];
        assert!(file.is_none(), "taken back when the read has completed");
        std::mem::take(buffer)
    }
}
