//! How a worker process gets jobs, and how those that it has not read are taken back.
//!
//! A Python worker has a socket that keeps the boundaries of packets, and a job is one packet. Any
//! other program has a pipe with one job at a time.

use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, Shutdown};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::task::JoinHandle;

/// Bytes of a packet. The kernel's default for the buffer of a socket allows somewhat more.
const PACKET_BYTES_MAX: usize = 150_000;
/// The pause until a full socket is tried again, for jobs that need several packets.
const FULL_PAUSE: Duration = Duration::from_millis(1);
const SEND: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// Whether a job needs several packets.
pub fn is_long(line: &[u8]) -> bool {
    line.len() > PACKET_BYTES_MAX
}

/// The way of jobs to a process.
#[derive(Debug)]
pub struct Input {
    channel: Channel,
    /// Sends the rest of a job that did not fit at once.
    rest: Option<JoinHandle<()>>,
}

#[derive(Debug)]
enum Channel {
    /// The socket, and another descriptor of the worker's end, to take jobs back.
    Packets(Arc<UnixStream>, OwnedFd),
    /// The pipe, and how many bytes of the last job were written to it.
    Pipe(Arc<pipe::Sender>, Arc<AtomicUsize>),
    Closed,
}

impl Input {
    pub fn packets(ours: Arc<UnixStream>, theirs: OwnedFd) -> Self {
        Self { channel: Channel::Packets(ours, theirs), rest: None }
    }

    pub fn pipe(pipe: pipe::Sender) -> Self {
        Self { channel: Channel::Pipe(Arc::new(pipe), Arc::default()), rest: None }
    }

    /// Whether the process can get a job before it has done the last one.
    pub fn reads_ahead(&self) -> bool {
        matches!(self.channel, Channel::Packets(..))
    }

    /// Gives the process a job. Returns false if it has no room for it now, or has ended.
    pub fn give(&mut self, line: &Arc<[u8]>) -> bool {
        if self.rest.as_ref().is_some_and(|rest| !rest.is_finished()) {
            return false;
        }
        match &self.channel {
            Channel::Packets(socket, _) => {
                let first = &line[..line.len().min(PACKET_BYTES_MAX)];
                let is_sent = rustix::net::send(&**socket, first, SEND).is_ok();
                let send = || tokio::spawn(send_rest(Arc::clone(socket), Arc::clone(line)));
                self.rest = (is_sent && is_long(line)).then(send);
                is_sent
            }
            Channel::Pipe(pipe, written) => {
                let Ok(count) = rustix::io::write(&**pipe, line) else { return false };
                written.store(count, Ordering::Relaxed);
                self.rest = (count < line.len()).then(|| {
                    tokio::spawn(write_rest(
                        Arc::clone(pipe),
                        Arc::clone(line),
                        Arc::clone(written),
                    ))
                });
                true
            }
            Channel::Closed => false,
        }
    }

    /// Whether all of the last job is still in the pipe.
    pub fn is_unread(&self) -> bool {
        let Channel::Pipe(pipe, written) = &self.channel else { return false };
        let written = written.load(Ordering::Relaxed) as u64;
        rustix::io::ioctl_fionread(&**pipe).is_ok_and(|unread| unread >= written)
    }

    /// Takes back the jobs of which the process has read nothing, and returns their beginnings.
    /// `oldest` is the first job that it has not answered.
    pub fn take_back(&mut self, oldest: &[u8], has_ended: bool) -> Vec<Vec<u8>> {
        let unread = match &self.channel {
            // The process could get the second packet while the first one is taken back.
            Channel::Packets(..) if is_long(oldest) && !has_ended => Vec::new(),
            Channel::Packets(_, theirs) => std::iter::from_fn(|| take_packet(theirs)).collect(),
            Channel::Pipe(pipe, written) => {
                take_line(pipe, written.load(Ordering::Relaxed)).into_iter().collect()
            }
            Channel::Closed => Vec::new(),
        };
        if let Some(rest) = self.rest.take_if(|_| has_ended || !unread.is_empty()) {
            rest.abort();
        }
        unread
    }

    /// Tells the process that no more jobs follow.
    pub fn close(&mut self) {
        self.rest.iter().for_each(JoinHandle::abort);
        match &self.channel {
            Channel::Packets(socket, _) => {
                if let Err(error) = rustix::net::shutdown(&**socket, Shutdown::Write) {
                    log::debug!("the socket of a worker cannot be shut down: {error}");
                }
            }
            _ => self.channel = Channel::Closed,
        }
    }
}

fn take_packet(theirs: &OwnedFd) -> Option<Vec<u8>> {
    rustix::io::ioctl_fionread(theirs).ok().filter(|bytes| *bytes > 0)?;
    let mut packet = Vec::with_capacity(PACKET_BYTES_MAX);
    let room = rustix::buffer::spare_capacity(&mut packet);
    rustix::net::recv(theirs, room, RecvFlags::DONTWAIT).ok()?;
    packet.shrink_to_fit();
    (!packet.is_empty()).then_some(packet)
}

/// Takes the last `written` bytes out of a pipe if all of them are still there.
fn take_line(pipe: &pipe::Sender, written: usize) -> Option<Vec<u8>> {
    let unread = rustix::io::ioctl_fionread(pipe).ok()? as usize;
    if unread < written {
        return None;
    }
    // The worker's own descriptor would block if the worker read the job first.
    let path = format!("/proc/self/fd/{}", pipe.as_raw_fd());
    let reader = pipe::OpenOptions::new().open_receiver(path).ok()?;
    let mut bytes = vec![0; unread];
    let count = rustix::io::read(&reader, &mut bytes[..]).ok()?;
    bytes.truncate(count);
    // If the worker has just begun to read, it gets the rest of the job again.
    let line = count.checked_sub(written).map(|begin| bytes.split_off(begin));
    if !bytes.is_empty() && rustix::io::write(pipe, &bytes) != Ok(bytes.len()) {
        log::warn!("a worker has got only a part of its job");
    }
    line
}

/// Sends the other packets of a long job. The last one ends with a line feed.
async fn send_rest(socket: Arc<UnixStream>, line: Arc<[u8]>) {
    for part in line.chunks(PACKET_BYTES_MAX).skip(1) {
        while rustix::net::send(&*socket, part, SEND) == Err(Errno::AGAIN) {
            tokio::time::sleep(FULL_PAUSE).await;
        }
    }
}

async fn write_rest(pipe: Arc<pipe::Sender>, line: Arc<[u8]>, written: Arc<AtomicUsize>) {
    while written.load(Ordering::Relaxed) < line.len() && pipe.writable().await.is_ok() {
        match pipe.try_write(&line[written.load(Ordering::Relaxed)..]) {
            Ok(count) => _ = written.fetch_add(count, Ordering::Relaxed),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            // A process that does not read any more is noticed by its end.
            Err(_) => return,
        }
    }
}
