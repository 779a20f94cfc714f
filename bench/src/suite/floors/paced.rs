//! An open loop against an echo server. Its tail is that of the host: of the kernel, and of the
//! times in which one of the two CPUs does something else.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use ringway_measure::floors::client::now_or_later;
use ringway_measure::floors::latency::Recorder;
use ringway_measure::floors::{CpuPair, Latency, epoll};
use ringway_measure::runner::bare::of_latency;
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::subject::Bench;

/// Messages in flight at most.
pub(crate) const PIPELINE: u32 = 64;
/// The rate of the open loop, as a share of the highest one.
pub(crate) const SHARE: f64 = 0.7;
const MESSAGE_BYTES: usize = LoadRun::MESSAGE_BYTES as usize;

/// Finds the highest rate, and then measures latencies at a share of it.
pub(crate) fn echo(bench: &Bench) -> Result<Figures, Failure> {
    let run = |interval, duration| {
        epoll::with_echo(bench.cpus, |address| drive(address, bench.cpus, interval, duration))
    };
    let highest = run(0.0, bench.duration)?.count as f64 / bench.duration.as_secs_f64();
    let latency = run(1.0 / (SHARE * highest), bench.open_loop)?;
    Ok(of_latency(latency)
        .with(Figure::MessagesPerSecond, Some(SHARE * highest))
        .with(Figure::TailOverMedian, Some(latency.p999 as f64 / latency.p50 as f64)))
}

/// A message is due every `interval` seconds, and its latency counts from then.
fn drive(
    address: SocketAddr,
    cpus: CpuPair,
    interval: f64,
    duration: Duration,
) -> io::Result<Latency> {
    let mut socket = TcpStream::connect(address)?;
    socket.set_nodelay(true)?;
    socket.set_nonblocking(true)?;
    let mut bytes = [0x5a; PIPELINE as usize * MESSAGE_BYTES];
    let (began, mut latencies, mut sent, mut received) =
        (Instant::now(), Recorder::default(), 0, 0);
    let mut now = Duration::ZERO;
    while now < duration || latencies.is_empty() {
        // The conversion saturates, so without an interval all messages are due.
        let due = ((now.as_secs_f64() / interval) as usize).saturating_add(1);
        let answered = received / MESSAGE_BYTES;
        let wanted = due.min(answered + PIPELINE as usize) * MESSAGE_BYTES;
        if sent < wanted {
            sent += now_or_later(socket.write(&bytes[..wanted - sent]))?;
        }
        received += now_or_later(socket.read(&mut bytes))?;
        now = began.elapsed();
        for message in answered..received / MESSAGE_BYTES {
            let due_ns = (message as f64 * interval * 1e9) as u64;
            latencies.record(now.saturating_sub(Duration::from_nanos(due_ns)));
        }
        cpus.pause();
    }
    // Closing with unread bytes would reset the connection while the server writes.
    socket.set_nonblocking(false)?;
    socket.read_exact(&mut bytes[..sent - received])?;
    Ok(latencies.latency())
}
