//! The real [`World`] of a shard: sockets on one io_uring ring, driven by the shard's turn.
//!
//! It belongs to the shard's own thread, and owns all memory that the kernel may refer to (receive
//! buffers, bytes being sent, the alarm's time) until the terminal completion of the operation.
//! When it is dropped, it first cancels all operations and waits for them.
//!
//! `config.rs` has the sizes, `completions.rs` sorts completions, `receive.rs` has the three ways
//! of receiving, `sends.rs` the sends in flight, `disk.rs` writes to files, `park.rs` the way to
//! sleep, and `stop.rs` the end.

mod completions;
mod config;
mod disk;
mod park;
mod receive;
mod sends;
mod stop;

pub use config::{LinuxConfig, StartError};
pub use receive::ReceiveMode;

use super::clock;
use super::doorbell::Doorbell;
use super::listeners::Listener;
use super::memory_use::MemoryUse;
use super::ring::{Entered, RawCompletion, Ring};
use crate::limits;
use crate::world::{BufferId, BufferSize, Completion, Outgoing, PeerEnd, Purpose, Token, World};
use disk::DiskWork;
use io_uring::{opcode, squeue, types};
use receive::Receives;
use sends::Sends;
use socket2::SockRef;
use std::collections::VecDeque;
use std::mem::ManuallyDrop;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::sync::Arc;

/// Most system calls of one submit. Each fetches about 20 deferred completions.
const ENTERS_PER_SUBMIT_MAX: usize = 256;
/// Refusals in a row after which the kernel counts as permanently out of memory. After each refusal
/// this side has taken out completions, which is all that it can do.
const REFUSALS_IN_A_ROW_MAX: u32 = 10_000;

/// Counters of a shard's ring.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
    /// System calls.
    pub enters: u64,
    /// Completions that were taken out of the ring.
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

/// An open TCP connection.
#[derive(Debug)]
pub struct LinuxSocket(OwnedFd);

impl From<OwnedFd> for LinuxSocket {
    fn from(connection: OwnedFd) -> Self {
        Self(connection)
    }
}

impl AsRawFd for LinuxSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

/// Operations of the world itself, as slots of [`Purpose::Internal`].
#[derive(Clone, Copy)]
enum Own {
    Close = 0,
    Alarm = 1,
    AlarmMoved = 2,
    CancelAll = 3,
    Bell = 4,
}

fn own(operation: Own) -> u64 {
    Token::new(Purpose::Internal, operation as u32, 0).0
}

/// Network, clocks and doorbells of one shard on Linux.
pub struct LinuxWorld {
    ring: Ring,
    /// Not dropped automatically: they must outlive operations that could not be stopped.
    receives: ManuallyDrop<Receives>,
    sends: ManuallyDrop<Sends>,
    alarm: ManuallyDrop<Box<park::Alarm>>,
    disk: ManuallyDrop<DiskWork>,
    listeners: Vec<Listener>,
    /// The doorbells of all shards, by number.
    doorbells: Vec<Arc<Doorbell>>,
    shard: usize,
    /// True while the ring reads this shard's doorbell.
    hears_bell: bool,
    /// True if the doorbell has rung since the last sleep, perhaps after the shard's last check.
    was_rung: bool,
    /// Accepted descriptors that no stage has claimed yet, in the order of completion.
    unclaimed: VecDeque<RawFd>,
    /// Completions that were taken out early, to make room for the kernel.
    held: VecDeque<RawCompletion>,
    refusals_in_a_row: u32,
    memory: MemoryUse,
    counters: Counters,
}

impl LinuxWorld {
    /// Creates the world of shard `shard` for the calling thread. `doorbells` are those of all
    /// shards, by number. Completions ring this shard's doorbell while it is parked.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn new(
        config: &LinuxConfig,
        shard: usize,
        doorbells: Vec<Arc<Doorbell>>,
        listeners: Vec<Listener>,
    ) -> Result<Self, StartError> {
        let mut ring = Ring::new(config.submission_entries, config.completion_entries)
            .map_err(StartError::Ring)?;
        ring.register_event(doorbells[shard].as_fd()).map_err(StartError::Doorbell)?;
        let receives = Receives::new(&ring, config).map_err(StartError::Buffers)?;
        Ok(Self {
            ring,
            receives: ManuallyDrop::new(receives),
            sends: ManuallyDrop::default(),
            alarm: ManuallyDrop::default(),
            disk: ManuallyDrop::default(),
            listeners,
            doorbells,
            shard,
            hears_bell: false,
            was_rung: false,
            unclaimed: VecDeque::new(),
            held: VecDeque::with_capacity(config.completion_entries as usize),
            refusals_in_a_row: 0,
            memory: MemoryUse::open(),
            counters: Counters::default(),
        })
    }

    /// Returns the current counters.
    pub fn counters(&self) -> Counters {
        self.counters
    }

    /// Returns the number of free buffers of a group.
    pub fn buffers_free(&self, size: BufferSize) -> u16 {
        self.receives.free(size)
    }

    /// Returns the number of operations in flight, including those of the world itself.
    pub fn under_way(&self) -> usize {
        self.ring.under_way()
    }

    /// Queues an entry. If the queue is full, it is submitted first.
    ///
    /// # Safety
    /// As [`Ring::push`].
    unsafe fn push(&mut self, entry: &squeue::Entry) {
        // SAFETY: guaranteed by the caller. `enter_once` gives up after many refusals.
        while unsafe { self.ring.push(entry) }.is_err() {
            self.counters.submissions_full += 1;
            self.enter_once();
        }
    }

    /// Submits queued entries, and fetches up to as many deferred completions as a turn can handle.
    fn enter_until_quiet(&mut self) {
        let enough = self.ring.completion_entries().min(limits::BROUGHT_PER_TURN_MAX);
        for _ in 0..ENTERS_PER_SUBMIT_MAX {
            self.enter_once();
            let quiet = !self.ring.must_enter() || self.ring.completed() >= enough;
            if quiet && self.ring.queued() == 0 {
                return;
            }
        }
    }

    fn enter_once(&mut self) {
        self.counters.enters += 1;
        self.counters.completions_overflowed += u64::from(self.ring.overflowed());
        match self.ring.enter() {
            Entered::Taken => self.refusals_in_a_row = 0,
            Entered::Interrupted => self.counters.interrupted += 1,
            Entered::ReapFirst => self.hold(),
        }
    }

    /// Takes out all completions to make room for the kernel, and stores them for the next reap.
    fn hold(&mut self) {
        self.counters.refused += 1;
        self.refusals_in_a_row += 1;
        assert!(
            self.refusals_in_a_row < REFUSALS_IN_A_ROW_MAX,
            "the kernel refuses operations although all completions were taken: out of memory?"
        );
        self.ring.taken();
        while let Some(completion) = self.ring.take() {
            self.held.push_back(completion);
        }
        self.ring.taken();
    }
}

impl World for LinuxWorld {
    type Socket = LinuxSocket;

    #[inline]
    fn now_ns(&mut self) -> u64 {
        clock::monotonic_ns()
    }

    #[inline]
    fn wall_ms(&mut self) -> u64 {
        clock::wall_ns() / 1_000_000
    }

    fn cpu_ns(&mut self) -> u64 {
        clock::thread_cpu_ns()
    }

    fn memory_bytes(&mut self) -> u64 {
        self.memory.bytes()
    }

    fn release_free_memory(&mut self) {
        super::heap::release_free_memory();
    }

    #[inline]
    fn pending(&self) -> bool {
        self.ring.has_completions() || self.ring.must_enter() || !self.held.is_empty()
    }

    fn reap(&mut self, completions: &mut Vec<Completion>) {
        if self.held.is_empty() && !self.ring.has_completions() {
            if !self.ring.must_enter() {
                return;
            }
            self.enter_once();
        }
        self.ring.taken();
        let mut received = 0;
        for _ in 0..limits::COMPLETIONS_PER_TURN_MAX {
            let Some(raw) = self.held.pop_front().or_else(|| self.ring.take()) else { break };
            let completion = self.record(raw);
            if let Some(Completion { result, buffer: Some(_), .. }) = completion {
                received += result.max(0) as usize;
            }
            completions.extend(completion);
            if received >= limits::RECEIVED_BYTES_PER_TURN_MAX {
                break;
            }
        }
        self.ring.taken();
    }

    fn accept(&mut self, listener: u32, token: Token) {
        let listener = types::Fd(self.listeners[listener as usize].as_raw_fd());
        let none = std::ptr::null_mut();
        let entry = opcode::Accept::new(listener, none, none.cast()).flags(libc::SOCK_CLOEXEC);
        // SAFETY: it refers to no memory.
        unsafe { self.push(&entry.build().user_data(token.0)) };
    }

    fn accepted(&mut self, result: i32) -> LinuxSocket {
        let at = self.unclaimed.iter().position(|&fd| fd == result);
        let at = at.expect("a descriptor that a completion named, asked for once");
        self.unclaimed.remove(at);
        // SAFETY: the kernel has created this descriptor for this ring, and it has no other owner.
        LinuxSocket(unsafe { OwnedFd::from_raw_fd(result) })
    }

    fn peer_address(&self, socket: &LinuxSocket) -> Option<SocketAddr> {
        SockRef::from(&socket.0).peer_addr().ok()?.as_socket()
    }

    fn own_address(&self, socket: &LinuxSocket) -> Option<SocketAddr> {
        SockRef::from(&socket.0).local_addr().ok()?.as_socket()
    }

    fn receive(&mut self, socket: &LinuxSocket, token: Token, size: BufferSize) {
        let entry = self.receives.begin(socket.as_raw_fd(), token, size);
        // SAFETY: it refers to no memory except that of the registered groups.
        unsafe { self.push(&entry) };
    }

    #[inline]
    fn received(&self, buffer: BufferId, length: usize) -> &[u8] {
        self.receives.group(buffer.size).received(buffer.index, length)
    }

    #[inline]
    fn give_back(&mut self, buffer: BufferId) {
        self.receives.group_mut(buffer.size).give_back(buffer.index);
    }

    fn send(&mut self, socket: &LinuxSocket, token: Token, outgoing: Outgoing) {
        let entry = self.sends.begin(socket.as_raw_fd(), token, outgoing);
        // SAFETY: `sends` keeps what the entry refers to until `completed`.
        unsafe { self.push(&entry) };
    }

    fn take_back(&mut self, token: Token) -> Outgoing {
        self.sends.take_back(token)
    }

    fn cancel(&mut self, target: Token, token: Token) {
        let entry = opcode::AsyncCancel::new(target.0).build().user_data(token.0);
        // SAFETY: it refers to no memory.
        unsafe { self.push(&entry) };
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
        sends::unconfirmed(socket.as_raw_fd())
    }

    fn shutdown(&mut self, socket: &LinuxSocket) {
        // This fails if the peer has reset the connection, which its receive reports.
        let _ = SockRef::from(&socket.0).shutdown(Shutdown::Write);
    }

    fn close(&mut self, socket: LinuxSocket) {
        let socket = types::Fd(socket.0.into_raw_fd());
        let entry = opcode::Close::new(socket).build().user_data(own(Own::Close));
        // SAFETY: it refers to no memory.
        unsafe { self.push(&entry) };
    }

    #[inline]
    fn submit(&mut self) {
        if self.ring.queued() > 0 || self.ring.must_enter() {
            self.enter_until_quiet();
        }
    }

    fn ring_doorbell(&mut self, shard: usize) {
        self.doorbells[shard].ring_if_parked();
    }
}

#[cfg(test)]
mod tests;
