//! What a call of gRPC allocates: `Ingest` with one message of 100 B, again and again.
//!
//! The count is of the whole process; the client below allocates nothing after its first call.

use ringway_gateway::{Gateway, GatewayConfig};
use ringway_shards::plane::{Plane, PlaneConfig};
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};
use std::alloc::System;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// Calls that are counted together.
const CALLS: usize = 1_000;
/// Counts, of which the lowest is that of the calls alone: queues and pools grow now and then.
const COUNTS: usize = 10;
const ALLOCATIONS_MAX: usize = 40;
const BYTES_MAX: usize = 4 << 10;
/// Longer than the test: a shard that sleeps allocates for that.
const SPIN_NS: u64 = 600_000_000_000;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
/// Ends a stream.
const END: u8 = 1;
const END_OF_HEADERS: u8 = 4;

/// One stream after another.
struct Caller {
    socket: TcpStream,
    received: Vec<u8>,
    /// Headers and body; the number of the stream is written over.
    request: Vec<u8>,
    stream: u32,
}

impl Caller {
    /// Makes the first call, which tells the headers that the others name.
    fn connect(address: &str, body: &[u8]) -> Self {
        let mut socket = TcpStream::connect(address).expect("it listens");
        socket.set_nodelay(true).expect("an option of every socket");
        let told = b"\x83\x86\x40\x05:path\x20/ringway.v1.IngestService/Ingest\
            \x40\x0a:authority\x01a\x40\x0ccontent-type\x10application/grpc";
        let mut greeting = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        greeting.extend(frame(SETTINGS, 0, &[]));
        // Room for all answers.
        greeting.extend(frame(8, 0, &(1_u32 << 30).to_be_bytes()));
        socket.write_all(&greeting).expect("sent");
        let request = |headers: &[u8]| {
            [frame(HEADERS, END_OF_HEADERS, headers), frame(DATA, END, body)].concat()
        };
        let received = Vec::with_capacity(1 << 16);
        let mut caller = Self { socket, received, request: request(told), stream: 1 };
        caller.call();
        caller.request = request(b"\x83\x86\xc0\xbf\xbe");
        caller
    }

    /// One call, and its answer as far as telling it from a refusal takes.
    fn call(&mut self) {
        let body_at = 9 + usize::from(self.request[2]);
        for at in [0, body_at] {
            self.request[at + 5..at + 9].copy_from_slice(&self.stream.to_be_bytes());
        }
        self.socket.write_all(&self.request).expect("sent");
        let (mut has_message, mut has_ended) = (false, false);
        while !has_ended {
            let mut rest = &self.received[..];
            while let Some(([0, high, low, kind, flags, stream @ ..], _)) =
                rest.split_first_chunk::<9>()
            {
                let length = usize::from(u16::from_be_bytes([*high, *low]));
                let Some(after) = rest.get(9 + length..) else { break };
                let is_ours = u32::from_be_bytes(*stream) == self.stream;
                has_message |= is_ours && *kind == DATA && length > 5;
                has_ended |= is_ours && *kind <= HEADERS && flags & END != 0;
                rest = after;
            }
            let done = self.received.len() - rest.len();
            self.received.drain(..done);
            if !has_ended {
                let mut buffer = [0; 4096];
                let count = self.socket.read(&mut buffer).expect("it answers");
                assert!(count > 0, "the connection ended");
                self.received.extend_from_slice(&buffer[..count]);
            }
        }
        assert!(has_message, "a refusal has no message");
        self.stream += 2;
    }
}

fn frame(kind: u8, flags: u8, body: &[u8]) -> Vec<u8> {
    let length = (body.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, 0], body].concat()
}

#[test]
fn a_call_allocates_little() {
    let config = GatewayConfig {
        token: Vec::new(),
        message_bytes_max: 4 << 20,
        request_ms: 10_000,
        heartbeat_ms: 15_000,
        ..GatewayConfig::default()
    };
    let gateway = Some(Arc::new(Gateway::new(config)) as Arc<_>);
    let plane = PlaneConfig {
        shards: 1,
        gateway,
        spin_ns: SPIN_NS,
        auto_declare: true,
        ..PlaneConfig::default()
    };
    let plane = Plane::start(plane).expect("this host can run it");
    // `IngestRequest { queue: "jobs", messages: [{ payload }] }` behind its prefix.
    let body = [&b"\0\0\0\0\x6e\x0a\x04jobs\x12\x66\x0a\x64"[..], &[b'x'; 100]].concat();
    let mut caller = Caller::connect(&plane.address().to_string(), &body);
    let mut least = (usize::MAX, usize::MAX);
    for _ in 0..COUNTS {
        let region = Region::new(ALLOCATOR);
        (0..CALLS).for_each(|_| caller.call());
        let change = region.change();
        let allocations = (change.allocations + change.reallocations) / CALLS;
        least = least.min((allocations, change.bytes_allocated / CALLS));
    }
    println!("a call has {} allocations of {} B together", least.0, least.1);
    assert!(least.0 <= ALLOCATIONS_MAX && least.1 <= BYTES_MAX, "{least:?}");
}
