//! Once a plane has warmed up, requests allocate nothing, or next to nothing.
//!
//! Counts are of the whole process, so they cover the shard threads and more. That is why only one
//! test runs at a time, and why the client below allocates nothing after its first round either.

mod blobs;
mod messages;
mod operations;

use ringway_protocol::greeting::{Greet, stream_for};
use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::name::partition_of;
use ringway_protocol::request::Take;
use ringway_protocol::{
    Frame, GroupId, HEADER_BYTES, QueueId, QueueOptions, Reply, Request, Split, frame,
};
use ringway_shards::plane::{Plane, PlaneConfig};
use ringway_shards::stats::ShardStats;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use std::alloc::System;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Counts in a row that must be within what is allowed. A buffer still grows when a batch is larger
/// than any before.
const CLEAN_COUNTS: u32 = 3;
/// Counts within which the plane must have warmed up and stayed so.
const COUNTS_MAX: usize = 15;

/// Waits until no other test counts, and keeps others from it.
fn alone() -> MutexGuard<'static, ()> {
    static COUNTING: Mutex<()> = Mutex::new(());
    COUNTING.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A plane of two shards, which sleep when they have no work.
fn plane() -> Plane {
    Plane::start(PlaneConfig { shards: 2, ..PlaneConfig::default() }).expect("this host can run it")
}

/// A figure of all shards together.
fn sum(plane: &Plane, figure: fn(&ShardStats) -> u64) -> u64 {
    plane.stats().iter().map(figure).sum()
}

/// Repeats these rounds until they have allocated no more than `most` several times in a row.
fn expect_clean(most: u64, mut rounds: impl FnMut()) {
    rounds();
    let mut counts = Vec::with_capacity(COUNTS_MAX);
    let mut clean = 0;
    while clean < CLEAN_COUNTS {
        assert!(counts.len() < COUNTS_MAX, "allocations, where {most} are allowed: {counts:?}");
        let region = Region::new(ALLOCATOR);
        rounds();
        let counted = region.change();
        let allocations = (counted.allocations + counted.reallocations) as u64;
        clean = if allocations <= most { clean + 1 } else { 0 };
        counts.push(allocations);
    }
}

/// A take that does not wait.
fn take(queue: QueueId, messages_max: u32) -> Take {
    Take {
        queue,
        messages_max,
        bytes_max: 0,
        wait_ms: 0,
        lease_ms: 0,
        group: GroupId::DEFAULT,
        acknowledged: false,
    }
}

/// A connection that reads into memory of its own.
struct Client {
    socket: TcpStream,
    received: Box<[u8]>,
    length: usize,
}

impl Client {
    fn connect(plane: &Plane, shard: usize) -> Self {
        let socket = TcpStream::connect(plane.address()).expect("the plane listens");
        socket.set_read_timeout(Some(Duration::from_secs(30))).expect("a valid timeout");
        socket.set_nodelay(true).expect("TCP");
        let received = vec![0; 1 << 20].into_boxed_slice();
        let mut client = Self { socket, received, length: 0 };
        let mut greeting = Vec::new();
        Request::Greet(Greet::new(b"")).encode(stream_for(Some(shard as u16)), 1, &mut greeting);
        client.say(&greeting);
        client.read(|reply| {
            assert!(matches!(reply, Reply::Welcome(_)), "{reply:?}");
        });
        client
    }

    fn say(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).expect("the plane reads");
    }

    fn read<T>(&mut self, read: impl FnOnce(Reply<'_>) -> T) -> T {
        loop {
            let split = frame::split(&self.received[..self.length], FRAME_BYTES_MAX);
            if let Split::Frame(Frame { header, body }) = split.expect("valid replies") {
                let length = HEADER_BYTES + body.len();
                let outcome = read(Reply::decode(Frame { header, body }).expect("a valid reply"));
                self.received.copy_within(length..self.length, 0);
                self.length -= length;
                return outcome;
            }
            let room = &mut self.received[self.length..];
            let count = self.socket.read(room).expect("a reply within the timeout");
            assert!(count > 0, "the plane closed the connection");
            self.length += count;
        }
    }

    /// Sends a request and reads its reply, which allocates.
    fn ask<T>(&mut self, request: Request<'_>, read: impl FnOnce(Reply<'_>) -> T) -> T {
        let mut bytes = Vec::new();
        request.encode(0, 1, &mut bytes);
        self.say(&bytes);
        self.read(read)
    }

    fn declare(&mut self, name: &str, options: Option<QueueOptions>) -> QueueId {
        self.ask(Request::Declare { name, options }, |reply| match reply {
            Reply::Declared { queue, .. } => queue,
            other => panic!("{other:?}"),
        })
    }

    /// A queue on one of two shards.
    fn queue_on(&mut self, shard: usize, stem: &str) -> QueueId {
        let mut names = (0..).map(|number| format!("{stem}-{number}"));
        let name = names.find(|name| partition_of(name, 2) == shard).expect("a hash");
        self.declare(&name, None)
    }
}
