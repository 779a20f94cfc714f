//! A thread that does the direct writes of one shard.
//!
//! The ring could do them. But the kernel would then sync each one in a worker on the CPU that gets
//! the disk's interrupts. If that CPU is busy, as under another shard, this takes a whole time
//! slice: 1.7 ms beside a write of 0.8 ms.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, JoinHandle};

use rustix::event::{EventfdFlags, eventfd};
use rustix::fs::fdatasync;
use rustix::io::{pwrite, retry_on_intr};

use super::slices::{WRITER_SLICE_NS, request_short_slices};

/// A file, an offset, a buffer, and where in the buffer the bytes begin.
type Order = (Arc<File>, u64, (Vec<u8>, usize));

/// The thread. It shares the CPU of the shard that has started it.
#[derive(Debug)]
pub struct Writer {
    orders: Option<Sender<Order>>,
    results: Receiver<(i32, Vec<u8>)>,
    event: Arc<File>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    pub fn start() -> io::Result<Self> {
        // It is blocking, because io_uring waits on a blocking eventfd, and fails at once on
        // others.
        let event = Arc::new(File::from(eventfd(0, EventfdFlags::CLOEXEC)?));
        let ((orders, ordered), (done, results)) = (channel::<Order>(), channel());
        let signal = event.clone();
        let thread = thread::Builder::new().name("log-writes".to_owned()).spawn(move || {
            request_short_slices(WRITER_SLICE_NS);
            for (file, at, (bytes, start)) in ordered {
                // Filters of system calls allow these two more often than `pwritev2`.
                let written = retry_on_intr(|| pwrite(&file, &bytes[start..], at));
                let synced = written.and_then(|it| retry_on_intr(|| fdatasync(&file)).map(|()| it));
                // Linux writes less than 2 GiB at once.
                let result = synced.map_or_else(|error| -error.raw_os_error(), |it| it as i32);
                drop(file);
                done.send((result, bytes)).expect("the shard waits for this thread to end");
                (&*signal).write_all(&1_u64.to_ne_bytes()).expect("an eventfd is written whole");
            }
        })?;
        Ok(Self { orders: Some(orders), results, event, thread: Some(thread) })
    }

    /// Begins a synced write. Returns an eventfd that can be read when it has ended.
    pub fn begin(&self, order: Order) -> RawFd {
        let orders = self.orders.as_ref().expect("only the drop takes it");
        orders.send(order).expect("the thread runs");
        self.event.as_raw_fd()
    }

    /// Returns the result of the write like a ring does, and its buffer.
    pub fn end(&self) -> (i32, Vec<u8>) {
        self.results.recv().expect("the thread runs")
    }
}

impl Drop for Writer {
    /// Waits for the last write, so that none follows when the directory is unlocked.
    fn drop(&mut self) {
        self.orders = None;
        // If the thread has panicked, the standard panic hook has reported it.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
