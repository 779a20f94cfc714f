//! The clients that drive the socket floors: one message back and forth, pipelines, and a stream.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use super::Throughput;
use super::cpus::CpuPair;
use super::latency::{self, Latency};

/// Bytes in each write of the stream client: a pipe's worth, beyond which nothing is gained.
pub const STREAM_WRITE_BYTES: usize = 64 * 1024;

/// How a client waits for a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientWait {
    /// Asks the socket again and again.
    Polling,
    /// Sleeps in the kernel.
    Blocking,
}

/// Sends `message_bytes`, waits for as many, and again, for `duration` after a warm-up.
///
/// A polling client reads the echo while it still writes. A blocking one does not, so both
/// directions together must fit the socket buffers: 64 KiB do.
pub fn ping_pong(
    address: SocketAddr,
    cpus: CpuPair,
    wait: ClientWait,
    message_bytes: usize,
    duration: Duration,
) -> io::Result<Latency> {
    let mut socket = TcpStream::connect(address)?;
    socket.set_nodelay(true)?;
    socket.set_nonblocking(wait == ClientWait::Polling)?;
    let (ping, mut pong) = (vec![0x5a; message_bytes], vec![0; message_bytes]);
    let latency = latency::of_trips(duration, || {
        if wait == ClientWait::Blocking {
            socket.write_all(&ping)?;
            return socket.read_exact(&mut pong);
        }
        let (mut written, mut received) = (0, 0);
        while received < message_bytes {
            let before = (written, received);
            if written < message_bytes {
                written += now_or_later(socket.write(&ping[written..]))?;
            }
            received += now_or_later(socket.read(&mut pong[received..]))?;
            if before == (written, received) {
                cpus.pause();
            }
        }
        Ok(())
    })?;
    if pong != ping {
        return Err(io::Error::new(ErrorKind::InvalidData, "the echo differs from what was sent"));
    }
    Ok(latency)
}

/// Keeps `window_bytes` in flight on each connection for `duration`. Returns the bytes that have
/// come back, and the seconds. A window must fit the socket buffers.
pub fn pipelines(
    address: SocketAddr,
    connections: usize,
    window_bytes: usize,
    duration: Duration,
) -> io::Result<Throughput> {
    let (mut window, mut sockets) = (vec![0x5a; window_bytes], Vec::new());
    for _ in 0..connections {
        let mut socket = TcpStream::connect(address)?;
        socket.set_nodelay(true)?;
        socket.write_all(&window)?;
        sockets.push(socket);
    }
    let echoed = Throughput::of(duration, || {
        for socket in &mut sockets {
            socket.read_exact(&mut window)?;
            socket.write_all(&window)?;
        }
        io::Result::Ok((connections * window_bytes) as u64)
    })?;
    sockets.iter_mut().try_for_each(|socket| socket.read_exact(&mut window))?;
    Ok(echoed)
}

/// Bytes that were read or written, 0 if the socket was not ready. The end of the stream is an
/// error.
pub fn now_or_later(done: io::Result<usize>) -> io::Result<usize> {
    match done {
        Ok(0) => Err(ErrorKind::UnexpectedEof.into()),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
            Ok(0)
        }
        done => done,
    }
}

/// Writes zeros for `duration`; returns bytes and the seconds until the server had read them all.
pub fn stream(address: SocketAddr, duration: Duration) -> io::Result<Throughput> {
    let mut socket = TcpStream::connect(address)?;
    let block = vec![0; STREAM_WRITE_BYTES];
    let began = Instant::now();
    let sent = Throughput::of(duration, || socket.write_all(&block).map(|()| block.len() as u64))?;
    // The server closes when it has read the end of the stream, so megabytes that are still in
    // socket buffers do not count as received before they are.
    socket.shutdown(Shutdown::Write)?;
    socket.read_to_end(&mut Vec::new())?;
    Ok(Throughput { seconds: began.elapsed().as_secs_f64(), ..sent })
}

/// Writes all of `bytes`, pausing while a non-blocking socket is full.
pub fn write_all(socket: &mut TcpStream, mut bytes: &[u8], cpus: CpuPair) -> io::Result<()> {
    while !bytes.is_empty() {
        match now_or_later(socket.write(bytes))? {
            0 => cpus.pause(),
            written => bytes = &bytes[written..],
        }
    }
    Ok(())
}
