//! The real [`World`] of a shard: sockets on one io_uring ring, driven by the shard's turn.
//!
//! It belongs to the shard's own thread, and owns all memory that the kernel may refer to (receive
//! buffers, bytes being sent, the alarm's time) until the terminal completion of the operation.
//! When it is dropped, it first cancels all operations and waits for them.

mod disk;

use std::collections::VecDeque;
use std::mem::ManuallyDrop;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, IntoRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use io_uring::types::{self, TimeoutFlags, Timespec};
use io_uring::{opcode, squeue};
use socket2::SockRef;
use thiserror::Error;

use self::disk::DiskWork;
use super::buffer_rings::{BufferGroup, buffer_of, group};
use super::clock;
use super::doorbell::Doorbell;
use super::interface::{
    BufferId, BufferSize, Completion, Outgoing, PeerEnd, Purpose, Token, World,
};
use super::listeners::Listener;
use super::memory_use::MemoryUse;
use super::ring::{Entered, RawCompletion, Ring};
use crate::limits::{self, SLICES_PER_SEND_MAX};

/// Most system calls of one submit. Each fetches about 20 deferred completions.
const ENTERS_PER_SUBMIT_MAX: usize = 256;
/// Refusals in a row after which the kernel counts as permanently out of memory. After each refusal
/// this side has taken out completions, which is all that it can do.
const REFUSALS_IN_A_ROW_MAX: u32 = 10_000;
/// The longest sleep of a shard, also without a deadline.
const SLEEP_MAX: Duration = Duration::from_secs(1);
const NANOSECONDS_PER_SECOND: u64 = 1_000_000_000;
/// How often all operations are cancelled, and the wait after each time: 2 s in total, for an
/// operation that takes microseconds.
const ATTEMPTS: u32 = 40;
const WAIT: Duration = Duration::from_millis(50);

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
    alarm: ManuallyDrop<Box<Alarm>>,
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

    fn received_mut(&mut self, buffer: BufferId, length: usize) -> &mut [u8] {
        self.receives.group_mut(buffer.size).received_mut(buffer.index, length)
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
        unconfirmed(socket.as_raw_fd())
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

/// Sizes of a shard's ring and buffers, and how it receives.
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

/// Why a shard's world could not be created. The probe runs before and explains most causes.
#[derive(Debug, Error)]
pub enum StartError {
    /// io_uring failed.
    #[error("cannot make a shard's io_uring ring: {0}; see `ringway doctor`")]
    Ring(io::Error),
    /// The doorbell could not be registered.
    #[error("cannot register a shard's doorbell with its ring: {0}")]
    Doorbell(io::Error),
    /// The receive buffers could not be allocated or registered.
    #[error("cannot make a shard's receive buffers: {0}; see `ringway doctor`")]
    Buffers(io::Error),
}

/// Sorts the completions of a shard's ring into those that the world handles itself and those for
/// the shard.
impl LinuxWorld {
    /// Handles the world's own part of a completion. Returns the part that the shard has to handle.
    #[inline]
    fn record(&mut self, completion: RawCompletion) -> Option<Completion> {
        self.counters.completions += 1;
        let token = Token(completion.user_data);
        let RawCompletion { result, more, .. } = completion;
        match token.purpose().expect("the kernel returns what it was given") {
            Purpose::Internal => {
                self.record_own(token.slot(), result);
                None
            }
            Purpose::Receive => self.received_raw(token, completion),
            Purpose::Send => {
                self.sends.completed(token);
                Some(Completion { token, result, more, buffer: None })
            }
            Purpose::Accept => {
                if result >= 0 {
                    self.unclaimed.push_back(result);
                }
                Some(Completion { token, result, more, buffer: None })
            }
            Purpose::Disk => {
                let result = self.disk.completed(result);
                Some(Completion { token, result, more, buffer: None })
            }
            Purpose::Read => {
                self.disk.read_completed(token.slot());
                Some(Completion { token, result, more, buffer: None })
            }
            Purpose::Cancel | Purpose::Close => {
                Some(Completion { token, result, more, buffer: None })
            }
        }
    }

    fn record_own(&mut self, operation: u32, result: i32) {
        if operation == Own::Alarm as u32 {
            self.alarm.has_ended();
        } else if operation == Own::Bell as u32 {
            (self.hears_bell, self.was_rung) = (false, true);
        } else if operation == Own::Close as u32 && result < 0 {
            let error = io::Error::from_raw_os_error(-result);
            log::error!("closing a connection failed: {error}");
        }
    }
}

/// The three ways of receiving: the kernel chooses buffers for many receives or for one, or the
/// shard reads by itself.
///
/// A shard does not see the difference: a completion lends a buffer, and `more` says whether
/// further completions follow without another request.
impl LinuxWorld {
    /// Converts the completion of a receive, and marks its buffer as lent.
    #[inline]
    fn received_raw(&mut self, token: Token, raw: RawCompletion) -> Option<Completion> {
        let RawCompletion { mut result, more, buffer, .. } = raw;
        let mut buffer = buffer.map(buffer_of);
        if let Some(BufferId { size, index }) = buffer {
            let group = self.receives.group_mut(size);
            group.mark_lent(index);
            if result <= 0 {
                group.give_back(index);
                buffer = None;
            }
        }
        if self.receives.mode == ReceiveMode::Readiness && result >= 0 {
            match self.receives.read(token) {
                Ok(read) => (result, buffer) = read,
                Err(libc::EAGAIN | libc::EINTR) => {
                    let (socket, size) = self.receives.armed[token.slot() as usize];
                    let entry = self.receives.mode.entry(socket, size).user_data(token.0);
                    // SAFETY: it refers to no memory.
                    unsafe { self.push(&entry) };
                    return None;
                }
                Err(errno) => result = -errno,
            }
        }
        self.counters.buffers_exhausted += u64::from(result == -libc::ENOBUFS);
        Some(Completion { token, result, more, buffer })
    }
}

/// How a shard receives.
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

    /// Returns the entry that receives from a socket, or that reports when it is readable.
    pub fn entry(self, socket: RawFd, size: BufferSize) -> squeue::Entry {
        let socket = types::Fd(socket);
        match self {
            Self::Multishot => opcode::RecvMulti::new(socket, group(size)).build(),
            // Length 0 means the whole buffer.
            Self::SingleShot => opcode::Recv::new(socket, std::ptr::null_mut(), 0)
                .buf_group(group(size))
                .build()
                .flags(squeue::Flags::BUFFER_SELECT),
            Self::Readiness => opcode::PollAdd::new(socket, libc::POLLIN as u32).build(),
        }
    }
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

/// The receive buffers. In readiness mode also the sockets to read.
struct Receives {
    mode: ReceiveMode,
    /// One group for each [`BufferSize`], in this order.
    groups: [BufferGroup; 2],
    /// The sockets to read and their buffer sizes, by slot; only in readiness mode.
    armed: Vec<(RawFd, BufferSize)>,
}

impl Receives {
    pub fn new(ring: &Ring, config: &LinuxConfig) -> io::Result<Self> {
        let make = |size, bytes, count| match config.receive {
            ReceiveMode::Readiness => BufferGroup::plain(size, bytes, count),
            _ => BufferGroup::provided(ring, size, bytes, count),
        };
        let small = make(BufferSize::Small, config.small_buffer_bytes, config.small_buffers)?;
        let large = match make(BufferSize::Large, config.large_buffer_bytes, config.large_buffers) {
            Ok(large) => large,
            Err(error) => {
                small.leave(ring);
                return Err(error);
            }
        };
        Ok(Self { mode: config.receive, groups: [small, large], armed: Vec::new() })
    }

    #[inline]
    pub fn group(&self, size: BufferSize) -> &BufferGroup {
        &self.groups[size as usize]
    }

    #[inline]
    pub fn group_mut(&mut self, size: BufferSize) -> &mut BufferGroup {
        &mut self.groups[size as usize]
    }

    pub fn free(&self, size: BufferSize) -> u16 {
        self.group(size).free()
    }

    /// Returns the entry that receives from a socket.
    pub fn begin(&mut self, socket: RawFd, token: Token, size: BufferSize) -> squeue::Entry {
        if self.mode == ReceiveMode::Readiness {
            let slot = token.slot() as usize;
            if slot >= self.armed.len() {
                self.armed.resize(slot + 1, (-1, BufferSize::Small));
            }
            self.armed[slot] = (socket, size);
        }
        self.mode.entry(socket, size).user_data(token.0)
    }

    /// Reads a readable socket. Returns the number of bytes and their buffer, or the errno of
    /// `recv`.
    fn read(&mut self, token: Token) -> Result<(i32, Option<BufferId>), i32> {
        let (socket, size) = self.armed[token.slot() as usize];
        let group = self.group_mut(size);
        let Some((index, buffer)) = group.next_plain() else { return Err(libc::ENOBUFS) };
        let (start, length) = (buffer.as_mut_ptr().cast(), buffer.len());
        // SAFETY: the buffer is free, and borrowed for the call.
        let received = unsafe { libc::recv(socket, start, length, libc::MSG_DONTWAIT) };
        if received < 0 {
            return Err(io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO));
        }
        if received == 0 {
            return Ok((0, None));
        }
        group.mark_lent(index);
        Ok((received as i32, Some(BufferId { size, index })))
    }

    /// Unregisters the buffers before their memory is freed. No operation may be in flight.
    pub fn leave(&self, ring: &Ring) {
        self.groups.iter().for_each(|group| group.leave(ring));
    }
}

/// The sends by slot, in flight or completed.
///
/// Sends in flight: one place for each connection slot, which is reused with its arrays.
///
/// The kernel reads the bytes, slices and header until the terminal completion. They are in boxes
/// that do not move, and are not changed between [`Sends::begin`] and [`Sends::completed`].
#[derive(Default)]
struct Sends {
    places: Vec<Option<Box<Place>>>,
}

struct Place {
    state: State,
    outgoing: Outgoing,
    /// Arguments of a vectored send. They point into `outgoing`.
    slices: Vec<libc::iovec>,
    header: libc::msghdr,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Empty,
    UnderWay(Token),
    Completed(Token),
}

/// Returns the number of bytes in the send buffer of a socket, which were not sent or not confirmed
/// by the peer.
fn unconfirmed(socket: RawFd) -> usize {
    let mut bytes: libc::c_int = 0;
    // SAFETY: it writes one int, which is valid for the call.
    let result = unsafe { libc::ioctl(socket, libc::TIOCOUTQ, &raw mut bytes) };
    if result == 0 { usize::try_from(bytes).unwrap_or(0) } else { 0 }
}

impl Sends {
    /// Stores `outgoing` and returns the entry that sends it. Panics if the slot's last send was
    /// not taken back, or if there is nothing to send.
    ///
    /// One send has at most [`SLICES_PER_SEND_MAX`] slices. With more slices it completes
    /// partially, as it may for other reasons.
    pub fn begin(&mut self, socket: RawFd, token: Token, outgoing: Outgoing) -> squeue::Entry {
        let slot = token.slot() as usize;
        if slot >= self.places.len() {
            self.places.resize_with(slot + 1, || None);
        }
        let place = self.places[slot].get_or_insert_with(Place::new);
        assert_eq!(place.state, State::Empty, "one send a socket at a time");
        place.state = State::UnderWay(token);
        place.outgoing = outgoing;
        let flags = libc::MSG_WAITALL | libc::MSG_NOSIGNAL;
        let socket = types::Fd(socket);
        let entry = if place.outgoing.pins.is_empty() {
            let rest = &place.outgoing.bytes[place.outgoing.sent..];
            assert!(!rest.is_empty(), "a send of nothing would never complete as sent");
            let length = u32::try_from(rest.len()).expect("OUTBOUND_BYTES_MAX is far below 4 GiB");
            opcode::Send::new(socket, rest.as_ptr(), length).flags(flags).build()
        } else {
            place.gather();
            opcode::SendMsg::new(socket, &raw const place.header).flags(flags as u32).build()
        };
        entry.user_data(token.0)
    }

    /// Notes a terminal completion: the kernel does not use the memory any more.
    pub fn completed(&mut self, token: Token) {
        let place = self.place(token);
        assert_eq!(place.state, State::UnderWay(token), "a completion matches the send in flight");
        place.state = State::Completed(token);
    }

    /// Returns the data of the completed send.
    pub fn take_back(&mut self, token: Token) -> Outgoing {
        let place = self.place(token);
        assert_eq!(place.state, State::Completed(token), "taken back once, when it has completed");
        place.state = State::Empty;
        std::mem::take(&mut place.outgoing)
    }

    fn place(&mut self, token: Token) -> &mut Place {
        let place = self.places.get_mut(token.slot() as usize).and_then(Option::as_mut);
        place.expect("a slot that has sent something")
    }
}

impl Place {
    fn new() -> Box<Self> {
        // SAFETY: a `msghdr` consists of integers and pointers, for which zero is valid.
        let header = unsafe { std::mem::zeroed() };
        let outgoing = Outgoing::default();
        Box::new(Self { state: State::Empty, outgoing, slices: Vec::new(), header })
    }

    fn gather(&mut self) {
        self.slices.clear();
        let slices = self.outgoing.slices().take(SLICES_PER_SEND_MAX);
        self.slices.extend(slices.map(|slice| libc::iovec {
            iov_base: slice.as_ptr().cast_mut().cast(),
            iov_len: slice.len(),
        }));
        assert!(!self.slices.is_empty(), "a send of nothing would never complete as sent");
        self.header.msg_iov = self.slices.as_mut_ptr();
        self.header.msg_iovlen = self.slices.len();
    }
}

/// Parking a shard: an alarm for the next deadline, and completions that signal the doorbell's
/// eventfd.
impl LinuxWorld {
    /// Ensures that the alarm rings at `deadline_ns` of [`World::now_ns`] at the latest. Returns
    /// false if there is work already: the shard must not sleep then.
    ///
    /// The caller must have called `prepare_to_park` of its doorbell before.
    pub fn prepare_to_sleep(&mut self, deadline_ns: Option<u64>) -> bool {
        if let Some(entry) = deadline_ns.and_then(|deadline_ns| self.alarm.arm(deadline_ns)) {
            // SAFETY: the time is in a box, and changes only in `arm`, after the kernel has read
            // it: entries are submitted below.
            unsafe { self.push(&entry) };
        }
        self.submit();
        self.swallow_own();
        let has_rung = deadline_ns.is_some() && self.alarm.armed_ns.is_none();
        !has_rung && !self.pending()
    }

    /// Like [`Self::prepare_to_sleep`], and the next completion rings the doorbell. This is for a
    /// shard that waits for the doorbell itself. After waking, it calls [`Self::unpark`].
    pub fn prepare_to_park(&mut self, deadline_ns: Option<u64>) -> bool {
        if !self.prepare_to_sleep(deadline_ns) {
            return false;
        }
        self.ring.wake_event(true);
        // A completion between the last check and the switch was not signalled. The TASKRUN flag
        // alone does not order the two sides on every processor, so this asks the kernel.
        self.enter_once();
        if self.pending() {
            self.unpark();
            return false;
        }
        true
    }

    /// Sleeps in the ring itself until an operation completes, or the alarm or the doorbell rings.
    /// Must follow [`Self::prepare_to_sleep`]. The thread can do nothing else meanwhile.
    ///
    /// A completion wakes a thread that waits in the ring at once. Its signal on the eventfd can be
    /// later by a grace period of the kernel's RCU: 16 ms on a quiet host.
    pub fn sleep(&mut self) {
        self.ring.wake_event(false);
        if std::mem::take(&mut self.was_rung) {
            return;
        }
        if !std::mem::replace(&mut self.hears_bell, true) {
            let bell = types::Fd(self.doorbells[self.shard].as_fd().as_raw_fd());
            let rings = &mut self.alarm.rings;
            let entry = opcode::Read::new(bell, rings.as_mut_ptr(), rings.len() as u32).build();
            // SAFETY: `rings` is in a box that outlives all operations, and is never accessed.
            unsafe { self.push(&entry.user_data(own(Own::Bell))) };
        }
        self.counters.enters += 1;
        match self.ring.enter_and_wait(SLEEP_MAX) {
            Entered::Taken => self.refusals_in_a_row = 0,
            Entered::Interrupted => self.counters.interrupted += 1,
            Entered::ReapFirst => self.hold(),
        }
        // A whole turn follows, which finds the work that was rung for.
        self.swallow_own();
        self.was_rung = false;
    }

    /// Handles the completions of the world's own operations, since a changed alarm or a closed
    /// socket is no reason for the shard to stay awake. Other completions are stored for the next
    /// reap.
    fn swallow_own(&mut self) {
        self.ring.taken();
        while let Some(raw) = self.ring.take() {
            if Token(raw.user_data).purpose() == Some(Purpose::Internal) {
                self.record(raw);
            } else {
                self.held.push_back(raw);
            }
        }
        self.ring.taken();
    }

    /// Stops completions from ringing the doorbell, since a shard that is awake checks for them
    /// itself.
    pub fn unpark(&mut self) {
        self.ring.wake_event(false);
    }
}

/// The only timeout of a ring. The kernel reads `time` when the entry is submitted.
#[derive(Debug, Default)]
struct Alarm {
    /// The deadline of the timeout under way.
    armed_ns: Option<u64>,
    time: Timespec,
    /// Where the kernel writes the count of the doorbell when it resets it.
    rings: [u8; size_of::<u64>()],
}

impl Alarm {
    /// Notes that the timeout has ended.
    pub fn has_ended(&mut self) {
        self.armed_ns = None;
    }

    /// Returns the entry that sets the alarm to `deadline_ns`, or `None` if it rings earlier
    /// anyway. An early alarm costs one reading of the clock, which is less than changing the
    /// alarm.
    fn arm(&mut self, deadline_ns: u64) -> Option<squeue::Entry> {
        if self.armed_ns.is_some_and(|armed_ns| armed_ns <= deadline_ns) {
            return None;
        }
        let host_ns = clock::host_ns(deadline_ns);
        let nanoseconds = (host_ns % NANOSECONDS_PER_SECOND) as u32;
        self.time = Timespec::new().sec(host_ns / NANOSECONDS_PER_SECOND).nsec(nanoseconds);
        let (time, at) = (&raw const self.time, TimeoutFlags::ABS);
        let was_armed = self.armed_ns.replace(deadline_ns).is_some();
        Some(if was_armed {
            let alarm = own(Own::Alarm);
            // If the alarm rings before this entry is submitted, its completion is available and
            // the shard does not park.
            let entry = opcode::TimeoutUpdate::new(alarm, time).flags(at).build();
            entry.user_data(own(Own::AlarmMoved))
        } else {
            opcode::Timeout::new(time).flags(at).build().user_data(own(Own::Alarm))
        })
    }
}

/// The end of a shard's world: no memory is freed that the kernel still refers to.
impl LinuxWorld {
    /// Cancels all operations. Returns true if all have ended.
    fn cancel_everything(&mut self) -> bool {
        for raw in std::mem::take(&mut self.held) {
            self.note_accepted(raw);
        }
        self.take_rest();
        for _ in 0..ATTEMPTS {
            if self.ring.under_way() == 0 {
                return true;
            }
            let all = types::CancelBuilder::any();
            let entry = opcode::AsyncCancel2::new(all).build().user_data(own(Own::CancelAll));
            // SAFETY: it refers to no memory. If the queue is full, it is entered below.
            let _ = unsafe { self.ring.push(&entry) };
            // The completion of the cancellation comes first, and those of the cancelled operations
            // later.
            for _ in 0..ATTEMPTS {
                self.ring.enter_and_wait(WAIT / ATTEMPTS);
                self.take_rest();
                if self.ring.under_way() == 0 {
                    return true;
                }
            }
        }
        self.ring.under_way() == 0
    }

    fn take_rest(&mut self) {
        self.ring.taken();
        while let Some(raw) = self.ring.take() {
            self.note_accepted(raw);
        }
        self.ring.taken();
    }

    fn note_accepted(&mut self, raw: RawCompletion) {
        if Token(raw.user_data).purpose() == Some(Purpose::Accept) && raw.result >= 0 {
            self.unclaimed.push_back(raw.result);
        }
    }
}

impl Drop for LinuxWorld {
    fn drop(&mut self) {
        let quiet = self.cancel_everything();
        for accepted in self.unclaimed.drain(..) {
            // SAFETY: this ring has accepted it, and no stage has claimed it.
            drop(unsafe { OwnedFd::from_raw_fd(accepted) });
        }
        if quiet {
            self.receives.leave(&self.ring);
            // SAFETY: dropped only here, and no operation refers to them any more.
            unsafe {
                ManuallyDrop::drop(&mut self.receives);
                ManuallyDrop::drop(&mut self.sends);
                ManuallyDrop::drop(&mut self.alarm);
                ManuallyDrop::drop(&mut self.disk);
            }
        } else {
            let left = self.ring.under_way();
            log::error!("{left} operations did not end; their memory is left to the process's end");
        }
    }
}

#[cfg(test)]
mod tests;
