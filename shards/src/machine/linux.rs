//! The real [`World`] of a shard, with one of two drivers: `uring` or `epoll`.
//!
//! Both report the same completions, so a shard does not know which one it has. This file has what
//! needs no driver, and passes the rest on. A world belongs to the shard's own thread.

mod buffers;
mod epoll;
mod file_threads;
mod sends;
mod uring;

use std::fs::File;
use std::net::{Shutdown, SocketAddr};
use std::ops::Range;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;
use std::{fmt, io};

use socket2::SockRef;
use thiserror::Error;

use self::epoll::Epoll;
use self::uring::Uring;
use super::clock;
use super::doorbell::Doorbell;
use super::driver::{self, Driver};
use super::interface::{BufferId, BufferSize, Completion, Disk, Outgoing, PeerEnd, Token, World};
use super::listeners::Listener;
use super::memory_use::MemoryUse;
use crate::limits;

/// The longest sleep of a shard, also without a deadline.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// Network, disk, clocks and doorbells of one shard on Linux.
pub struct LinuxWorld {
    io: Io,
    listeners: Vec<Listener>,
    /// The doorbells of all shards, by number.
    doorbells: Vec<Arc<Doorbell>>,
    memory: MemoryUse,
    /// What [`World::now_ns`] adds to the monotonic clock of the process.
    shift_ns: i64,
}

/// The driver. With a type parameter instead, the shard would be compiled twice.
#[allow(clippy::large_enum_variant, reason = "a shard has one, and never moves it")]
enum Io {
    Uring(Uring),
    Epoll(Epoll),
}

/// Evaluates an expression with whichever driver a world has.
macro_rules! with {
    ($io:expr, $driver:ident => $call:expr) => {
        match $io {
            Io::Uring($driver) => $call,
            Io::Epoll($driver) => $call,
        }
    };
}

impl LinuxWorld {
    /// Creates the world of shard `shard` for the calling thread, with the
    /// [driver of this process](driver::choice). `doorbells` are those of all shards, by number.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn new(
        config: &LinuxConfig,
        shard: usize,
        doorbells: Vec<Arc<Doorbell>>,
        listeners: Vec<Listener>,
    ) -> Result<Self, StartError> {
        let (choice, doorbell) = (driver::choice(), &doorbells[shard]);
        let io = match Io::new(choice.driver, config, doorbell) {
            // Since the trial, other processes of the user may have taken its locked memory, or
            // io_uring was switched off. The host of a cluster starts shards at each election.
            Err(error) if choice.driver == Driver::IoUring && !choice.is_requested => {
                let io = Io::new(Driver::Epoll, config, doorbell)?;
                driver::note_fallback(shard, &error);
                io
            }
            io => io?,
        };
        Ok(Self { io, listeners, doorbells, memory: MemoryUse::open(), shift_ns: 0 })
    }

    /// Makes the kernel refuse new connections.
    pub(crate) fn stop_listening(&self) {
        self.listeners.iter().for_each(|listener| drop(listener.shut_down()));
    }

    /// Shifts the monotonic clock of this world. Call it before the first turn.
    pub(crate) fn shift_clock(&mut self, shift_ns: i64) {
        self.shift_ns = shift_ns;
    }

    /// Converts a deadline to the monotonic clock of the process.
    fn unshifted(&self, deadline_ns: Option<u64>) -> Option<u64> {
        deadline_ns.map(|ns| ns.saturating_add_signed(-self.shift_ns))
    }

    /// Returns the current counters.
    pub fn counters(&self) -> Counters {
        with!(&self.io, io => io.counters())
    }

    /// Returns the number of free buffers of a group.
    pub fn buffers_free(&self, size: BufferSize) -> u16 {
        with!(&self.io, io => io.buffers.group(size).free())
    }

    /// Returns the number of operations in flight, including those of the world itself.
    pub fn under_way(&self) -> usize {
        with!(&self.io, io => io.under_way())
    }

    /// Returns true if threads on the shard's CPU read files for it. It should not spin then.
    #[inline]
    pub(crate) fn waits_for_readers(&self) -> bool {
        matches!(&self.io, Io::Epoll(io) if io.files.is_reading())
    }

    /// Ensures that the alarm rings at `deadline_ns` of [`World::now_ns`] at the latest. Returns
    /// false if there is work already: the shard must not sleep then.
    ///
    /// The caller must have called `prepare_to_park` of its doorbell before.
    pub fn prepare_to_sleep(&mut self, deadline_ns: Option<u64>) -> bool {
        let deadline_ns = self.unshifted(deadline_ns);
        with!(&mut self.io, io => io.prepare_to_sleep(deadline_ns))
    }

    /// Sleeps until an operation completes, or the alarm or the doorbell rings. Must follow
    /// [`Self::prepare_to_sleep`]. The thread can do nothing else meanwhile.
    pub fn sleep(&mut self) {
        with!(&mut self.io, io => io.sleep());
    }

    /// Like [`Self::prepare_to_sleep`], and the next completion rings the doorbell. This is for a
    /// shard that waits for the doorbell in glommio. After waking, it calls [`Self::unpark`].
    ///
    /// Only io_uring can ring a doorbell, so this returns false with epoll.
    pub fn prepare_to_park(&mut self, deadline_ns: Option<u64>) -> bool {
        let deadline_ns = self.unshifted(deadline_ns);
        match &mut self.io {
            Io::Uring(io) => io.prepare_to_park(deadline_ns),
            Io::Epoll(_) => false,
        }
    }

    /// Stops completions from ringing the doorbell, since a shard that is awake checks for them
    /// itself.
    pub fn unpark(&mut self) {
        if let Io::Uring(io) = &mut self.io {
            io.unpark();
        }
    }
}

impl Io {
    fn new(driver: Driver, config: &LinuxConfig, bell: &Arc<Doorbell>) -> Result<Self, StartError> {
        match driver {
            Driver::IoUring => Uring::new(config, bell.clone()).map(Self::Uring),
            Driver::Epoll => Epoll::new(config, bell).map(Self::Epoll),
        }
    }
}

impl World for LinuxWorld {
    type Socket = LinuxSocket;

    #[inline]
    fn now_ns(&mut self) -> u64 {
        clock::monotonic_ns().wrapping_add_signed(self.shift_ns)
    }

    #[inline]
    fn wall_ms(&mut self) -> u64 {
        clock::wall_ns() / 1_000_000
    }

    fn cpu_ns(&mut self) -> u64 {
        clock::thread_cpu_ns()
    }

    fn uptime_ms(&mut self) -> u64 {
        clock::host_ns(clock::monotonic_ns()) / 1_000_000
    }

    fn memory_bytes(&mut self) -> u64 {
        self.memory.bytes()
    }

    #[inline]
    fn take_growth(&mut self) -> bool {
        super::memory::take_growth()
    }

    fn prepare_pages(&mut self) -> bool {
        super::memory::prepare_pages()
    }

    fn release_free_memory(&mut self) {
        super::heap::release_free_memory();
    }

    fn keep_little_free(&mut self) {
        super::heap::keep_little_free();
    }

    #[inline]
    fn pending(&self) -> bool {
        with!(&self.io, io => io.pending())
    }

    fn reap(&mut self, completions: &mut Vec<Completion>) {
        with!(&mut self.io, io => io.reap(completions));
    }

    fn accept(&mut self, listener: u32, token: Token) {
        let listener = self.listeners[listener as usize].as_raw_fd();
        with!(&mut self.io, io => io.accept(listener, token));
    }

    fn accepted(&mut self, result: i32) -> LinuxSocket {
        let unclaimed = with!(&mut self.io, io => &mut io.unclaimed);
        let at = unclaimed.iter().position(|socket| socket.as_raw_fd() == result);
        unclaimed.remove(at.expect("a descriptor that a completion named, asked for once")).into()
    }

    fn peer_address(&self, socket: &LinuxSocket) -> Option<SocketAddr> {
        SockRef::from(&socket.descriptor).peer_addr().ok()?.as_socket()
    }

    fn own_address(&self, socket: &LinuxSocket) -> Option<SocketAddr> {
        SockRef::from(&socket.descriptor).local_addr().ok()?.as_socket()
    }

    fn receive(&mut self, socket: &LinuxSocket, token: Token, size: BufferSize) {
        with!(&mut self.io, io => io.receive(socket, token, size));
    }

    #[inline]
    fn received(&self, buffer: BufferId, length: usize) -> &[u8] {
        with!(&self.io, io => io.buffers.group(buffer.size)).received(buffer.index, length)
    }

    fn received_mut(&mut self, buffer: BufferId, length: usize) -> &mut [u8] {
        let group = with!(&mut self.io, io => io.buffers.group_mut(buffer.size));
        group.received_mut(buffer.index, length)
    }

    #[inline]
    fn give_back(&mut self, buffer: BufferId) {
        with!(&mut self.io, io => io.buffers.group_mut(buffer.size)).give_back(buffer.index);
    }

    fn send(&mut self, socket: &LinuxSocket, token: Token, outgoing: Outgoing) {
        with!(&mut self.io, io => io.send(socket, token, outgoing));
    }

    fn take_back(&mut self, token: Token) -> Outgoing {
        with!(&mut self.io, io => io.sends.take_back(token))
    }

    fn cancel(&mut self, target: Token, token: Token) {
        with!(&mut self.io, io => io.cancel(target, token));
    }

    fn peer_end(&mut self, socket: &LinuxSocket) -> PeerEnd {
        let mut poll = libc::pollfd { fd: socket.as_raw_fd(), events: libc::POLLRDHUP, revents: 0 };
        // SAFETY: one pollfd, valid for the call, which does not wait.
        let found = unsafe { libc::poll(&raw mut poll, 1, 0) };
        match poll.revents {
            _ if found <= 0 => PeerEnd::Open,
            revents if revents & (libc::POLLERR | libc::POLLHUP) != 0 => PeerEnd::Whole,
            revents if revents & libc::POLLRDHUP != 0 => PeerEnd::Half,
            _ => PeerEnd::Open,
        }
    }

    fn unconfirmed(&self, socket: &LinuxSocket) -> usize {
        let mut bytes: libc::c_int = 0;
        // SAFETY: it writes one int, which is valid for the call.
        let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
        if result == 0 { usize::try_from(bytes).unwrap_or(0) } else { 0 }
    }

    fn shutdown(&mut self, socket: &LinuxSocket) {
        // This fails if the peer has reset the connection, which its receive reports.
        let _ = SockRef::from(&socket.descriptor).shutdown(Shutdown::Write);
    }

    fn let_go(&mut self, socket: &mut LinuxSocket) {
        if let Io::Epoll(epoll) = &mut self.io {
            epoll.let_go(socket);
        }
    }

    fn close(&mut self, socket: LinuxSocket) {
        with!(&mut self.io, io => io.close(socket.descriptor));
    }

    #[inline]
    fn submit(&mut self) {
        with!(&mut self.io, io => io.submit());
    }

    fn ring_doorbell(&mut self, shard: usize) {
        self.doorbells[shard].ring_if_parked();
    }
}

impl Disk for LinuxWorld {
    fn write_file(&mut self, file: &Arc<File>, at: u64, bytes: (Vec<u8>, usize), syncs: bool) {
        with!(&mut self.io, io => io.write_file(file, at, bytes, syncs));
    }

    fn write_blocks(&mut self, files: (&Arc<File>, &Arc<File>), at: u64, bytes: (Vec<u8>, usize)) {
        with!(&mut self.io, io => io.write_blocks(files, at, bytes));
    }

    fn sync_file(&mut self, file: &Arc<File>) {
        with!(&mut self.io, io => io.sync_file(file));
    }

    fn take_back_written(&mut self) -> Vec<u8> {
        with!(&mut self.io, io => io.take_back_written())
    }

    fn read_file(&mut self, slot: u32, from: (&Arc<File>, u64), into: (Vec<u8>, Range<usize>)) {
        with!(&mut self.io, io => io.read_file(slot, from, into));
    }

    fn reads_directly(&self) -> bool {
        true
    }

    fn take_back_read(&mut self, slot: u32) -> Vec<u8> {
        with!(&mut self.io, io => io.take_back_read(slot))
    }
}

/// An open TCP connection.
#[derive(Debug)]
pub struct LinuxSocket {
    descriptor: OwnedFd,
    /// The slot for which epoll reports its events; `u32::MAX` for none. The driver cannot keep
    /// this, because a socket can be dropped, and the next one gets its descriptor. Only one thread
    /// uses it; it is atomic so that the type is `Sync`.
    watched_slot: AtomicU32,
}

impl From<OwnedFd> for LinuxSocket {
    fn from(descriptor: OwnedFd) -> Self {
        Self { descriptor, watched_slot: AtomicU32::new(u32::MAX) }
    }
}

impl AsRawFd for LinuxSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.descriptor.as_raw_fd()
    }
}

/// Counters of a shard's driver. Those about queues of the ring stay 0 with epoll.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// System calls that submit operations or ask for completions.
    pub enters: u64,
    /// Completions that were reaped.
    pub completions: u64,
    /// How often the submission queue was full before the end of a turn.
    pub submissions_full: u64,
    /// System calls that found an overflow of the completion queue.
    pub completions_overflowed: u64,
    /// System calls that a signal interrupted.
    pub interrupted: u64,
    /// System calls that the kernel refused for lack of room or memory.
    pub refused: u64,
    /// Receives that ended because their group had no free buffer.
    pub buffers_exhausted: u64,
}

/// Sizes of a shard's ring and buffers, and how it receives. epoll uses only the buffers.
#[derive(Clone, Debug)]
pub struct LinuxConfig {
    /// Entries of the submission queue; a power of two.
    pub submission_entries: u32,
    /// Entries of the completion queue; a power of two, and not less than `submission_entries`.
    pub completion_entries: u32,
    /// Small receive buffers; a power of two.
    pub small_buffers: u16,
    /// Bytes of each small receive buffer.
    pub small_buffer_bytes: usize,
    /// Large receive buffers; a power of two.
    pub large_buffers: u16,
    /// Bytes of each large receive buffer.
    pub large_buffer_bytes: usize,
    /// The way of receiving that the probe has chosen.
    pub receive: ReceiveMode,
}

impl LinuxConfig {
    /// The sizes from `limits.rs`.
    pub const DEFAULT: Self = Self {
        submission_entries: limits::SUBMISSION_ENTRIES,
        completion_entries: limits::COMPLETION_ENTRIES,
        small_buffers: limits::SMALL_BUFFERS,
        small_buffer_bytes: limits::SMALL_BUFFER_BYTES,
        large_buffers: limits::LARGE_BUFFERS,
        large_buffer_bytes: limits::LARGE_BUFFER_BYTES,
        receive: ReceiveMode::Multishot,
    };
}

impl Default for LinuxConfig {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// How a shard receives with io_uring.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ReceiveMode {
    /// One request delivers repeatedly, and the kernel chooses the buffers. Linux 6.0 and newer.
    #[default]
    Multishot,
    /// One request delivers once, and the kernel chooses the buffer.
    SingleShot,
    /// The ring only reports that a socket is readable, and the shard reads it with a system call
    /// into a plain buffer. For kernels whose provided buffers do not work or are faulty.
    Readiness,
}

impl ReceiveMode {
    /// All ways, fastest first.
    pub const ALL: [Self; 3] = [Self::Multishot, Self::SingleShot, Self::Readiness];
}

impl fmt::Display for ReceiveMode {
    /// Writes how data is received, as the end of a sentence.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Multishot => "by multishot requests into shared buffers",
            Self::SingleShot => "by single requests into shared buffers",
            Self::Readiness => "without shared buffers, by one more system call for each read",
        })
    }
}

/// Why a shard's world could not be created. The probe runs before and explains most causes.
#[derive(Debug, Error)]
pub enum StartError {
    /// io_uring failed.
    #[error("cannot make a shard's io_uring ring: {0}; see `ringway doctor`")]
    Ring(io::Error),
    /// The doorbell could not be registered.
    #[error("cannot watch a shard's doorbell and alarm: {0}")]
    Doorbell(io::Error),
    /// The receive buffers could not be allocated or registered.
    #[error("cannot make a shard's receive buffers: {0}; see `ringway doctor`")]
    Buffers(io::Error),
}

/// Converts the return value of a system call to the result of a completion.
fn result_of(returned: isize) -> i32 {
    match returned {
        // Linux transfers less than 2 GiB at once.
        0.. => returned as i32,
        _ => -io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO),
    }
}

#[cfg(test)]
mod tests;
