//! Threads that read, write and sync files for one shard, and signal each result on an eventfd.
//!
//! They share the CPU of the shard. A thread starts when a job finds all others busy, so a shard
//! without a data directory has none.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, Once};
use std::thread::{self, JoinHandle};

use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::fdatasync;
use rustix::io::{pread, pwrite, retry_on_intr};

use crate::limits::LARGE_LOADS_MAX;
use crate::machine::interface::{Purpose, Token};
use crate::machine::panics::vital;
use crate::machine::sizing::THREADS_REMEDY;
use crate::machine::slices::{WRITER_SLICE_NS, request_short_slices};

/// The threads only make system calls. Their stacks count against limits on address space.
const STACK_BYTES: usize = 128 << 10;

/// Threads for one kind of job.
#[derive(Debug)]
pub(super) struct FileThreads {
    name: &'static str,
    threads_max: usize,
    threads: Vec<JoinHandle<()>>,
    /// `None` ends a thread.
    jobs: Sender<Option<Job>>,
    results: Receiver<Done>,
    /// Jobs whose result was not fetched yet.
    under_way: usize,
    shared: Arc<Shared>,
}

/// The threads' ends of the channels. The shard never takes the lock.
#[derive(Debug)]
struct Shared {
    jobs: Mutex<Receiver<Option<Job>>>,
    results: Sender<Done>,
    event: File,
}

/// One operation on a file.
#[derive(Debug)]
pub(super) struct Job {
    pub file: Arc<File>,
    /// The offset in the file.
    pub at: u64,
    pub buffer: Vec<u8>,
    pub work: Work,
}

#[derive(Debug)]
pub(super) enum Work {
    /// Writes the buffer from `start` on.
    Write { start: usize, syncs: bool },
    /// Syncs earlier writes, and leaves the buffer alone.
    Sync,
    /// Reads into a range of the buffer.
    Read { slot: u32, into: Range<usize> },
}

/// The outcome of a job.
#[derive(Debug)]
pub(super) struct Done {
    pub token: Token,
    /// A count of bytes, or a negative errno.
    pub result: i32,
    pub buffer: Vec<u8>,
}

impl FileThreads {
    /// For writes and syncs, of which a shard has one at a time.
    pub fn writer() -> io::Result<Self> {
        Self::new("log-writes", 1)
    }

    /// For reads: one thread for each large load.
    pub fn readers() -> io::Result<Self> {
        Self::new("log-reads", LARGE_LOADS_MAX)
    }

    fn new(name: &'static str, threads_max: usize) -> io::Result<Self> {
        // It is blocking, because io_uring waits on a blocking eventfd, and fails at once on
        // others.
        let event = File::from(eventfd(0, EventfdFlags::CLOEXEC)?);
        let ((jobs, ordered), (done, results)) = (channel(), channel());
        let shared = Arc::new(Shared { jobs: Mutex::new(ordered), results: done, event });
        Ok(Self { name, threads_max, threads: Vec::new(), jobs, results, under_way: 0, shared })
    }

    /// Returns the eventfd that is written after each result.
    pub fn event(&self) -> &File {
        &self.shared.event
    }

    /// Returns the number of jobs whose result was not fetched yet.
    pub fn under_way(&self) -> usize {
        self.under_way
    }

    /// Begins a job. If the system grants no thread at all, the shard does the job itself, since
    /// a failed write would end the process.
    pub fn begin(&mut self, job: Job) {
        static WARNING: Once = Once::new();
        self.under_way += 1;
        if self.threads.len() < self.under_way.min(self.threads_max) {
            let shared = self.shared.clone();
            let thread = thread::Builder::new().name(self.name.to_owned()).stack_size(STACK_BYTES);
            match thread.spawn(move || vital(|| shared.work())) {
                Ok(thread) => self.threads.push(thread),
                Err(error) => WARNING.call_once(|| {
                    log::warn!(
                        "cannot start the thread '{}', so the disk is used more slowly: {error}; \
                         {THREADS_REMEDY}",
                        self.name
                    )
                }),
            }
        }
        if self.threads.is_empty() {
            self.shared.perform(job);
        } else {
            self.jobs.send(Some(job)).expect("`shared` has the other end");
        }
    }

    /// Returns the outcome of a job that has ended, if there is one.
    pub fn next_done(&mut self) -> Option<Done> {
        self.results.try_recv().ok().inspect(|_| self.under_way -= 1)
    }

    /// Waits for the outcome of a job that was begun.
    pub fn wait(&mut self) -> Done {
        self.under_way -= 1;
        self.results.recv().expect("`shared` has the other end")
    }
}

impl Drop for FileThreads {
    /// Waits for the last job, so that no write follows when the directory is unlocked.
    fn drop(&mut self) {
        self.threads.iter().for_each(|_| self.jobs.send(None).expect("`shared` has the other end"));
        for thread in self.threads.drain(..) {
            // A panic would have ended the process.
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn work(&self) {
        request_short_slices(WRITER_SLICE_NS);
        let next = || self.jobs.lock().ok()?.recv().ok()?;
        while let Some(job) = next() {
            self.perform(job);
        }
    }

    fn perform(&self, Job { file, at, mut buffer, work }: Job) {
        let sync = |bytes| retry_on_intr(|| fdatasync(&file)).map(|()| bytes);
        let (purpose, slot, result) = match work {
            Work::Write { start, syncs } => {
                // Filters of system calls allow these two more often than `pwritev2`.
                let written = retry_on_intr(|| pwrite(&file, &buffer[start..], at));
                (Purpose::Disk, 0, if syncs { written.and_then(sync) } else { written })
            }
            Work::Sync => (Purpose::Disk, 0, sync(0)),
            Work::Read { slot, into } => {
                (Purpose::Read, slot, retry_on_intr(|| pread(&file, &mut buffer[into.clone()], at)))
            }
        };
        // Linux transfers less than 2 GiB at once.
        let result = result.map_or_else(|error| -error.raw_os_error(), |bytes| bytes as i32);
        drop(file);
        let done = Done { token: Token::new(purpose, slot, 0), result, buffer };
        self.results.send(done).expect("the shard waits for this thread to end");
        (&self.event).write_all(&1_u64.to_ne_bytes()).expect("an eventfd is written whole");
    }
}
