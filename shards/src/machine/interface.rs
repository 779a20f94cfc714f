//! The trait [`World`]: the interface of a shard to network, disk, clocks and doorbells. `linux`
//! implements it, and so does the simulator.
//!
//! A world works like io_uring: a call only requests an operation, and `reap` returns the
//! completions. Memory that the kernel may use (a buffer, bytes being sent) belongs to the world
//! until the operation's terminal completion, so no stage can free it too early.

use std::fs::File;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;

use super::memory::PinnedSlice;

pub use ringway_queue::Now;

/// Identifies an operation in flight by its purpose, its slot, and the slot's generation.
///
/// Layout: 8 bits of purpose, 24 of generation, 32 of slot. If the generation of a completion
/// differs from that of its slot, the completion is late, because its connection was closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct Token(pub u64);

/// The purpose of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[repr(u8)]
pub enum Purpose {
    /// A listener's accept; the slot is the listener.
    Accept = 1,
    /// A connection's receive.
    Receive = 2,
    /// A connection's send.
    Send = 3,
    /// A cancellation. Its completion only says that the cancellation was tried.
    Cancel = 4,
    /// A close.
    Close = 5,
    /// Timeouts and doorbells of the world itself. A shard never sees their completions.
    Internal = 6,
    /// A write to the log file, or a sync. The slot is 0.
    Disk = 7,
    /// A read from a file of the data directory.
    Read = 8,
}

impl Token {
    /// The bits of a generation. After the largest generation comes 0.
    pub const GENERATION_MASK: u32 = 0xff_ffff;

    /// Creates the token of an operation.
    #[inline]
    pub fn new(purpose: Purpose, slot: u32, generation: u32) -> Self {
        debug_assert!(generation <= Self::GENERATION_MASK);
        Self((purpose as u64) << 56 | u64::from(generation) << 32 | u64::from(slot))
    }

    /// Returns the purpose of the operation; `None` if the bits are no valid token.
    #[inline]
    pub fn purpose(self) -> Option<Purpose> {
        match (self.0 >> 56) as u8 {
            1 => Some(Purpose::Accept),
            2 => Some(Purpose::Receive),
            3 => Some(Purpose::Send),
            4 => Some(Purpose::Cancel),
            5 => Some(Purpose::Close),
            6 => Some(Purpose::Internal),
            7 => Some(Purpose::Disk),
            8 => Some(Purpose::Read),
            _ => None,
        }
    }

    /// Returns the slot of the connection, or the number of the listener.
    #[inline]
    pub fn slot(self) -> u32 {
        self.0 as u32
    }

    /// Returns the generation that the slot had when the operation was requested.
    #[inline]
    pub fn generation(self) -> u32 {
        (self.0 >> 32) as u32 & Self::GENERATION_MASK
    }
}

/// The two groups of receive buffers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum BufferSize {
    /// Many small buffers, for connections that send little at a time.
    Small,
    /// Few large buffers, for connections that send much at a time.
    Large,
}

/// A receive buffer that a completion has lent; it must be given back once.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct BufferId {
    /// Its group.
    pub size: BufferSize,
    /// Its number in the group.
    pub index: u16,
}

/// The completion of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Completion {
    /// The operation's token.
    pub token: Token,
    /// As in io_uring: a count, a descriptor, or a negative errno.
    pub result: i32,
    /// True if more completions of this operation follow. Otherwise this is its terminal
    /// completion.
    pub more: bool,
    /// The buffer that holds `result` received bytes.
    pub buffer: Option<BufferId>,
}

/// Bytes to send, with slices of segments between them.
///
/// Invariant: `sent <= len()`; pins are in the order of `at`, and `at <= bytes.len()`.
#[derive(Debug, Default)]
pub struct Outgoing {
    /// Copied bytes, such as headers and short runs.
    pub bytes: Vec<u8>,
    /// Slices that are sent from their segment without being copied.
    pub pins: Vec<Pin>,
    /// The number of bytes in all pins.
    pub pinned_bytes: usize,
    /// How many bytes of `bytes` and `pins` earlier sends have sent.
    pub sent: usize,
}

/// A slice of a segment in the middle of an [`Outgoing`].
#[derive(Debug)]
pub struct Pin {
    /// The number of copied bytes before this slice.
    pub at: usize,
    /// The slice; it keeps its segment from being reused.
    pub slice: PinnedSlice,
}

impl Outgoing {
    /// Returns the number of all bytes, sent or not.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes.len() + self.pinned_bytes
    }

    /// Appends a slice that is sent from its segment without being copied.
    pub fn pin(&mut self, slice: PinnedSlice) {
        self.pinned_bytes += slice.len();
        self.pins.push(Pin { at: self.bytes.len(), slice });
    }

    /// Returns true if there are neither bytes nor slices.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty() && self.pins.is_empty()
    }

    /// Removes all bytes and slices, and keeps the memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.pins.clear();
        self.pinned_bytes = 0;
        self.sent = 0;
    }

    /// Returns the slices that are still to be sent, in order. None of them is empty.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let copied = |from: usize, to: usize| &self.bytes[from..to];
        let mut from = 0;
        let between = self.pins.iter().flat_map(move |pin| {
            let before = copied(from, pin.at);
            from = pin.at;
            [before, &pin.slice[..]]
        });
        let last = copied(self.pins.last().map_or(0, |pin| pin.at), self.bytes.len());
        let mut skip = self.sent;
        between.chain(std::iter::once(last)).filter_map(move |slice| {
            let skipped = skip.min(slice.len());
            skip -= skipped;
            (skipped < slice.len()).then(|| &slice[skipped..])
        })
    }
}

/// Whether the peer has ended a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerEnd {
    /// The peer has not ended it.
    Open,
    /// The peer sends no more. What it has sent can still be received, and it may still read.
    Half,
    /// The peer has reset the connection or closed both directions.
    Whole,
}

/// Writes to files. A shard has at most one such operation in flight. Its completion has
/// [`Purpose::Disk`].
pub trait Disk {
    /// Writes bytes to a file from offset `at` on, except for the first ones: `bytes` says how many
    /// were written before. Completes with the number of bytes written, which can be too small. If
    /// `syncs` is true, these bytes then survive a power failure.
    fn write_file(&mut self, file: &Arc<File>, at: u64, bytes: (Vec<u8>, usize), syncs: bool);

    /// Like a [`Disk::write_file`] that syncs, for whole blocks in aligned memory. The second file
    /// is the first one, opened to bypass the page cache.
    fn write_blocks(
        &mut self,
        (file, _): (&Arc<File>, &Arc<File>),
        at: u64,
        bytes: (Vec<u8>, usize),
    ) {
        self.write_file(file, at, bytes, true);
    }

    /// Lets everything survive a power failure that was written to a file before.
    fn sync_file(&mut self, file: &Arc<File>);

    /// Returns the bytes of the last write, which must have completed.
    fn take_back_written(&mut self) -> Vec<u8>;

    /// Reads from an offset of a file into a range of a buffer. Completes with [`Purpose::Read`],
    /// this slot, and the number of bytes read, which can be too small. A slot has one read at a
    /// time.
    fn read_file(&mut self, slot: u32, from: (&Arc<File>, u64), into: (Vec<u8>, Range<usize>));

    /// Returns true if [`Disk::read_file`] accepts files that bypass the page cache.
    fn reads_directly(&self) -> bool {
        false
    }

    /// Returns the buffer of the read in a slot, which must have completed.
    fn take_back_read(&mut self, slot: u32) -> Vec<u8>;
}

/// Network, disk, clocks and doorbells of one shard.
pub trait World: Disk {
    /// An open socket. [`World::close`] closes it. A socket without operations in flight can also
    /// be dropped.
    type Socket: Send + std::fmt::Debug + 'static;

    /// Returns the monotonic clock in nanoseconds. A shard reads it once in each turn.
    fn now_ns(&mut self) -> u64;

    /// Returns the host's clock in milliseconds since 1970-01-01 UTC, which may jump. A shard reads
    /// it once in each turn.
    fn wall_ms(&mut self) -> u64;

    /// Returns the CPU time of this shard's thread in nanoseconds. A shard reads it now and then
    /// for statistics.
    fn cpu_ns(&mut self) -> u64;

    /// Returns the memory that the whole process uses, in bytes. A shard reads it now and then.
    fn memory_bytes(&mut self) -> u64;

    /// Returns for how long the host has been running at least.
    fn uptime_ms(&mut self) -> u64 {
        0
    }

    /// Returns true if the queues keep growing, and needed another segment since the last call.
    fn take_growth(&mut self) -> bool {
        false
    }

    /// Allocates a few pages of the next segment. Returns true if it lacks more.
    fn prepare_pages(&mut self) -> bool {
        false
    }

    /// Makes the allocator return free memory to the system, without waiting for it.
    fn release_free_memory(&mut self) {}

    /// Makes the allocator keep little free memory from now on.
    fn keep_little_free(&mut self) {}

    /// Returns true if [`World::reap`] has something to do. This must be cheap, because a spinning
    /// shard calls it all the time.
    fn pending(&self) -> bool;

    /// Appends completions in their order. Stops after [`crate::limits::COMPLETIONS_PER_TURN_MAX`]
    /// completions or [`crate::limits::RECEIVED_BYTES_PER_TURN_MAX`] received bytes. Later calls
    /// return the rest.
    fn reap(&mut self, completions: &mut Vec<Completion>);

    /// Accepts one connection on a listener. The result of its completion is for
    /// [`World::accepted`].
    fn accept(&mut self, listener: u32, token: Token);

    /// Returns the socket for the result of an accept's completion. Its options are set.
    fn accepted(&mut self, result: i32) -> Self::Socket;

    /// Returns the address of a socket's peer, if the kernel still knows it.
    fn peer_address(&self, socket: &Self::Socket) -> Option<SocketAddr>;

    /// Returns the address to which the peer has connected. It shows which of the plane's ports the
    /// connection uses.
    fn own_address(&self, socket: &Self::Socket) -> Option<SocketAddr>;

    /// Receives into buffers of a group. This may complete once or many times.
    fn receive(&mut self, socket: &Self::Socket, token: Token, size: BufferSize);

    /// Returns the first `length` bytes of a buffer that a receive has filled.
    fn received(&self, buffer: BufferId, length: usize) -> &[u8];

    /// Like [`World::received`], to decrypt the bytes in place.
    fn received_mut(&mut self, buffer: BufferId, length: usize) -> &mut [u8];

    /// Returns a buffer to its group.
    fn give_back(&mut self, buffer: BufferId);

    /// Sends the bytes of `outgoing` after its `sent` mark, and completes once. A socket can have
    /// only one send in flight.
    fn send(&mut self, socket: &Self::Socket, token: Token, outgoing: Outgoing);

    /// Returns the bytes of a completed send. The caller updates the `sent` mark.
    fn take_back(&mut self, token: Token) -> Outgoing;

    /// Cancels the operation `target`; the cancellation completes with `token`.
    fn cancel(&mut self, target: Token, token: Token);

    /// Returns whether the peer has ended the connection, without receiving. This is for
    /// connections whose receive is paused.
    fn peer_end(&mut self, socket: &Self::Socket) -> PeerEnd;

    /// Returns the number of bytes that were sent and that the peer's host has not confirmed.
    fn unconfirmed(&self, _socket: &Self::Socket) -> usize {
        0
    }

    /// Tells the peer that no more bytes will be sent. Bytes from the peer can still be received.
    /// Does not block.
    fn shutdown(&mut self, socket: &Self::Socket);

    /// Prepares a socket without operations for its use by another shard.
    fn let_go(&mut self, _socket: &mut Self::Socket) {}

    /// Closes a socket that has no operation under way.
    fn close(&mut self, socket: Self::Socket);

    /// Submits all requested operations to the kernel. A shard calls this once, at the end of its
    /// turn.
    fn submit(&mut self);

    /// Wakes another shard, by its index among those of this host, if it is parked. Call this after
    /// a push to its ring.
    fn ring_doorbell(&mut self, shard: usize);
}
