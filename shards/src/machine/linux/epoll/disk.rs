//! The files of a shard that uses epoll, which cannot wait for files. Threads do the work, and own
//! each buffer meanwhile. Reads have threads of their own, so that they do not wait for a sync.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::{Epoll, ended};
use crate::machine::interface::{Completion, Disk};
use crate::machine::linux::file_threads::{FileThreads, Job, Work};

/// The threads, and the buffers that they have returned.
pub(in crate::machine::linux) struct Files {
    writer: FileThreads,
    readers: FileThreads,
    written: Vec<u8>,
    /// By slot; `None` while the read is in flight.
    read: Vec<Option<Vec<u8>>>,
}

impl Files {
    pub fn new() -> io::Result<Self> {
        let (writer, readers) = (FileThreads::writer()?, FileThreads::readers()?);
        Ok(Self { writer, readers, written: Vec::new(), read: Vec::new() })
    }

    /// Returns the eventfds that announce completions.
    pub fn events(&self) -> [&File; 2] {
        [self.writer.event(), self.readers.event()]
    }

    pub fn under_way(&self) -> usize {
        self.writer.under_way() + self.readers.under_way()
    }

    #[inline]
    pub fn is_reading(&self) -> bool {
        self.readers.under_way() > 0
    }

    /// Returns the next completion, and keeps its buffer until it is taken back.
    pub fn next_completion(&mut self) -> Option<Completion> {
        if let Some(done) = self.writer.next_done() {
            self.written = done.buffer;
            return Some(ended(done.token, done.result));
        }
        let done = self.readers.next_done()?;
        self.read[done.token.slot() as usize] = Some(done.buffer);
        Some(ended(done.token, done.result))
    }

    fn write(&mut self, job: Job) {
        assert_eq!(self.writer.under_way(), 0, "one disk operation at a time");
        self.writer.begin(job);
    }
}

impl Disk for Epoll {
    fn write_file(&mut self, file: &Arc<File>, at: u64, bytes: (Vec<u8>, usize), syncs: bool) {
        let (buffer, start) = bytes;
        self.files.write(Job {
            file: file.clone(),
            at,
            buffer,
            work: Work::Write { start, syncs },
        });
    }

    fn write_blocks(&mut self, files: (&Arc<File>, &Arc<File>), at: u64, bytes: (Vec<u8>, usize)) {
        let (_, direct) = files;
        self.write_file(direct, at, bytes, true);
    }

    fn sync_file(&mut self, file: &Arc<File>) {
        let buffer = std::mem::take(&mut self.files.written);
        self.files.write(Job { file: file.clone(), at: 0, buffer, work: Work::Sync });
    }

    fn take_back_written(&mut self) -> Vec<u8> {
        assert_eq!(self.files.writer.under_way(), 0, "taken back when the write has completed");
        std::mem::take(&mut self.files.written)
    }

    fn read_file(&mut self, slot: u32, from: (&Arc<File>, u64), into: (Vec<u8>, Range<usize>)) {
        let ((file, at), (buffer, into)) = (from, into);
        let Files { read, readers, .. } = &mut self.files;
        read.resize(read.len().max(slot as usize + 1), Some(Vec::new()));
        assert!(read[slot as usize].take().is_some(), "one read at a time in a slot");
        assert!(into.end <= buffer.len(), "a panic of the thread would lose the completion");
        readers.begin(Job { file: file.clone(), at, buffer, work: Work::Read { slot, into } });
    }

    fn take_back_read(&mut self, slot: u32) -> Vec<u8> {
        let buffer = self.files.read[slot as usize].replace(Vec::new());
        buffer.expect("taken back when the read has completed")
    }
}
