//! The least that a server can do with bodies that come in chunks: it keeps their bytes, and
//! answers each chunk.
//!
//! A sink uses the same 64 KiB again and again, which stay in the nearest cache. This server writes
//! to memory that is in no cache, and more chunks arrive while it answers.

use std::io::{self, IoSlice, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use ringway_shards::world::SegmentMemory;

use ringway_measure::floors::client::{STREAM_WRITE_BYTES, now_or_later, write_all};
use ringway_measure::floors::{CpuPair, Stream, pair};
use ringway_measure::runner::bare::of_stream;
use ringway_measure::runner::figure::{Failure, Figures};
use ringway_measure::runner::subject::Bench;

/// Bytes before a chunk, as in our protocol.
const HEAD_BYTES: usize = 48;
/// Bytes of a chunk.
const CHUNK_BYTES: usize = 60 << 10;
/// Bytes of an answer.
const ANSWER_BYTES: usize = 32;
/// Chunks that are not answered yet.
const UNDER_WAY_MAX: usize = 8;
/// What the server keeps: the oldest bytes make room.
const KEPT_BYTES: usize = 256 << 20;
/// What the chunks are cut from.
const BODY_BYTES: usize = 200_000;

/// Chunks into a server that keeps and answers them, both busy.
pub(crate) fn keep(bench: &Bench) -> Result<Figures, Failure> {
    keep_chunks(bench, &[CHUNK_BYTES; 3])
}

/// The same with the requests of a long message: whole chunks, a rest, and a put without payload.
pub(crate) fn keep_bodies(bench: &Bench) -> Result<Figures, Failure> {
    keep_chunks(bench, &[CHUNK_BYTES, CHUNK_BYTES, CHUNK_BYTES, BODY_BYTES % CHUNK_BYTES, 0])
}

/// Sends chunks of these lengths again and again.
fn keep_chunks(bench: &Bench, lengths: &[usize]) -> Result<Figures, Failure> {
    let cpus = bench.cpus;
    let (bytes, seconds) = pair::run(
        cpus,
        |listener| serve(&listener, cpus, lengths),
        |address| drive(address, cpus, lengths, bench.duration),
    )?;
    Ok(of_stream(Stream { bytes, seconds }))
}

/// Memory of a queue, which has its pages already.
pub(super) struct Kept(SegmentMemory);

impl Kept {
    pub fn new() -> Self {
        let mut memory = SegmentMemory::new(KEPT_BYTES);
        while memory.append(&[1; 4096]).is_some() {}
        Self(memory)
    }

    /// Copies bytes as a queue does. If the memory is full, they replace the oldest ones.
    pub fn add(&mut self, bytes: &[u8]) {
        while self.0.append(bytes).is_none() {
            self.0.clear();
        }
    }
}

fn serve(listener: &TcpListener, cpus: CpuPair, lengths: &[usize]) -> io::Result<()> {
    let ((mut peer, _), mut kept) = (listener.accept()?, Kept::new());
    // The client begins now.
    peer.write_all(&[0])?;
    peer.set_nodelay(true)?;
    peer.set_nonblocking(true)?;
    let (mut buffer, mut unanswered) = (vec![0; STREAM_WRITE_BYTES], 0);
    let mut frames = lengths.iter().map(|length| HEAD_BYTES + length).cycle().peekable();
    loop {
        let received = match peer.read(&mut buffer) {
            Ok(0) => return Ok(()),
            read => now_or_later(read)?,
        };
        if received == 0 {
            cpus.pause();
            continue;
        }
        kept.add(&buffer[..received]);
        unanswered += received;
        let mut answers = 0;
        while let Some(frame) = frames.next_if(|frame| *frame <= unanswered) {
            (answers, unanswered) = (answers + 1, unanswered - frame);
        }
        write_all(&mut peer, &[0; UNDER_WAY_MAX * ANSWER_BYTES][..answers * ANSWER_BYTES], cpus)?;
    }
}

/// Returns the bytes of chunks that were answered, and the seconds that took.
fn drive(
    address: SocketAddr,
    cpus: CpuPair,
    lengths: &[usize],
    duration: Duration,
) -> io::Result<(u64, f64)> {
    let mut socket = TcpStream::connect(address)?;
    socket.read_exact(&mut [0])?;
    socket.set_nodelay(true)?;
    socket.set_nonblocking(true)?;
    let (head, body, began) = ([0; HEAD_BYTES], vec![0x5a; BODY_BYTES], Instant::now());
    let (mut sent, mut answered, mut bytes) = (0, 0, 0);
    loop {
        answered += now_or_later(socket.read(&mut [0; 4096]))?;
        let under_way = sent - answered / ANSWER_BYTES;
        let is_over = sent > 0 && began.elapsed() >= duration;
        if is_over && under_way == 0 {
            return Ok((bytes as u64, began.elapsed().as_secs_f64()));
        }
        if is_over || under_way >= UNDER_WAY_MAX {
            cpus.pause();
            continue;
        }
        let chunk = &body[bytes % lengths.iter().sum::<usize>()..][..lengths[sent % lengths.len()]];
        let pieces = [IoSlice::new(&head), IoSlice::new(chunk)];
        let written = now_or_later(socket.write_vectored(&pieces))?;
        write_all(&mut socket, &head[written.min(HEAD_BYTES)..], cpus)?;
        write_all(&mut socket, &chunk[written.saturating_sub(HEAD_BYTES)..], cpus)?;
        (sent, bytes) = (sent + 1, bytes + chunk.len());
    }
}
