//! Echo and sink servers on raw epoll, level-triggered: the classic way, with nothing around it.
//!
//! Busy-polling asks epoll with a timeout of zero for ever, which is the fastest a readiness server
//! answers; sleeping waits in the kernel and pays the wake-up of its CPU.

use std::io::{self, ErrorKind, Read};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use ringway_shards::machine::clock::thread_cpu_ns;
use rustix::buffer::spare_capacity;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;

use super::client::{self, ClientWait, STREAM_WRITE_BYTES};
use super::{CpuPair, Latency, Throughput, pair};

const EVENTS_MAX: usize = 64;
const LISTENER: u64 = u64::MAX;

/// What a server does with the bytes it receives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// Sends them back.
    Echo,
    /// Drops them.
    Sink,
}

/// How a server waits for its sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerWait {
    /// Asks epoll again and again.
    Busy,
    /// Sleeps in epoll.
    Sleeping,
}

/// Ping-pong of `message_bytes` with an epoll echo server for about `duration`.
///
/// # Errors
/// When a thread cannot be pinned or a socket fails.
pub fn echo(
    cpus: CpuPair,
    server: ServerWait,
    client: ClientWait,
    message_bytes: usize,
    duration: Duration,
) -> io::Result<Latency> {
    pair::run(
        cpus,
        |listener| serve(listener, Role::Echo, server, cpus),
        |address| client::ping_pong(address, cpus, client, message_bytes, duration),
    )
}

/// A stream into an epoll server that drops it, for about `duration`.
///
/// # Errors
/// When a thread cannot be pinned or a socket fails.
pub fn sink(cpus: CpuPair, server: ServerWait, duration: Duration) -> io::Result<Throughput> {
    pair::run(
        cpus,
        |listener| serve(listener, Role::Sink, server, cpus),
        |address| client::stream(address, duration),
    )
}

/// An epoll echo server whose connections have `window_bytes` in flight each, for about `duration`.
///
/// # Errors
/// When a thread cannot be pinned or a socket fails.
pub fn pipelined_echo(
    cpus: CpuPair,
    connections: usize,
    window_bytes: usize,
    duration: Duration,
) -> io::Result<Throughput> {
    pair::run(
        cpus,
        |listener| serve(listener, Role::Echo, ServerWait::Busy, cpus),
        |address| client::pipelines(address, connections, window_bytes, duration),
    )
}

/// Like [`pipelined_echo`] with a server that sleeps. Also returns its CPU time in nanoseconds.
///
/// # Errors
/// When a thread cannot be pinned or a socket fails.
pub fn echo_with_cost(
    cpus: CpuPair,
    connections: usize,
    window_bytes: usize,
    duration: Duration,
) -> io::Result<(Throughput, u64)> {
    let mut cpu_ns = 0;
    let server = |listener| {
        serve(listener, Role::Echo, ServerWait::Sleeping, cpus).map(|()| cpu_ns = thread_cpu_ns())
    };
    let client = |address| client::pipelines(address, connections, window_bytes, duration);
    pair::run(cpus, server, client).map(|echoed| (echoed, cpu_ns))
}

/// Serves until the last connection has closed.
fn serve(listener: TcpListener, role: Role, wait: ServerWait, cpus: CpuPair) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let epoll = epoll::create(CreateFlags::CLOEXEC)?;
    epoll::add(&epoll, &listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    let timeout = (wait == ServerWait::Busy).then_some(&Timespec { tv_sec: 0, tv_nsec: 0 });
    let mut events = Vec::with_capacity(EVENTS_MAX);
    let mut connections: Vec<Option<TcpStream>> = Vec::new();
    let mut buffer = vec![0; STREAM_WRITE_BYTES];
    loop {
        match epoll::wait(&epoll, spare_capacity(&mut events), timeout) {
            Ok(0) | Err(Errno::INTR) if cpus.is_shared() => cpus.pause(),
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        for event in events.drain(..) {
            let token = event.data.u64();
            if token == LISTENER {
                let (peer, _) = listener.accept()?;
                peer.set_nonblocking(true)?;
                peer.set_nodelay(true)?;
                let token = EventData::new_u64(connections.len() as u64);
                epoll::add(&epoll, &peer, token, EventFlags::IN)?;
                connections.push(Some(peer));
                continue;
            }
            let connection = &mut connections[token as usize];
            // Events carry the index of a live connection: closing one also ends its events.
            let peer = connection.as_mut().expect("an event belongs to an open connection");
            if !receive(peer, role, &mut buffer, cpus)? {
                *connection = None;
            }
        }
        if !connections.is_empty() && connections.iter().all(Option::is_none) {
            return Ok(());
        }
    }
}

/// Takes what has arrived; false when the peer has closed.
fn receive(peer: &mut TcpStream, role: Role, buffer: &mut [u8], cpus: CpuPair) -> io::Result<bool> {
    loop {
        let received = match peer.read(buffer) {
            Ok(0) => return Ok(false),
            Ok(received) => received,
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(true),
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return Ok(false),
            Err(error) => return Err(error),
        };
        if role == Role::Echo {
            client::write_all(peer, &buffer[..received], cpus)?;
        }
        // A short read emptied the socket: asking again would only say so.
        if received < buffer.len() {
            return Ok(true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHORT: Duration = Duration::from_millis(20);

    #[test]
    fn every_mode_answers() {
        let cpus = CpuPair::choose(None, None).expect("this host tells its CPUs");
        for server in [ServerWait::Busy, ServerWait::Sleeping] {
            for client in [ClientWait::Polling, ClientWait::Blocking] {
                let latency = echo(cpus, server, client, 100, SHORT).expect("echo runs");
                assert!(latency.count > 0 && latency.p50 > 500, "{latency:?}");
                assert!(latency.p50 <= latency.p999 && latency.p999 <= latency.max, "{latency:?}");
            }
            let floor = sink(cpus, server, SHORT).expect("sink runs");
            assert!(floor.per_second() > 1e4 && floor.seconds >= 0.02, "{floor:?}");
        }
    }

    #[test]
    fn one_cpu_is_enough() {
        let one = CpuPair::choose(None, None).expect("this host tells its CPUs").server;
        let cpus = CpuPair { server: one, client: one };
        let floor = echo(cpus, ServerWait::Busy, ClientWait::Polling, 100, SHORT);
        assert!(floor.expect("echo runs on one CPU").count > 0);
    }
}
