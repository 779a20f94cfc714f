//! Floors of the host as subjects: servers without frames, queues or leases.

use super::figure::{Failure, Figure, Figures};
use super::load_run::LoadRun;
use super::subject::{Bench, Subject};
use crate::floors::epoll::{self, ServerWait};
use crate::floors::{ClientWait, Latency};

/// Ping-pong with raw epoll.
#[derive(Debug)]
pub struct EpollEcho(pub ServerWait, pub ClientWait);

impl Subject for EpollEcho {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        let bytes = LoadRun::MESSAGE_BYTES as usize;
        let latency = epoll::echo(bench.cpus, self.0, self.1, bytes, bench.duration)?;
        let rate = 1e9 / latency.p50 as f64;
        Ok(of_latency(latency).with(Figure::MessagesPerSecond, Some(rate)))
    }
}

/// A stream into raw epoll that uses its whole CPU, counted in messages of the usual size.
#[derive(Debug)]
pub struct EpollSink;

impl Subject for EpollSink {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        let bytes = epoll::sink(bench.cpus, ServerWait::Busy, bench.duration)?.per_second();
        let messages = bytes / f64::from(LoadRun::MESSAGE_BYTES);
        Ok(Figures::from([
            (Figure::BytesPerSecond, bytes),
            (Figure::MessagesPerSecond, messages),
            (Figure::MessagesPerServerCpuSecond, messages),
        ]))
    }
}

/// Percentiles as figures.
pub fn of_latency(latency: Latency) -> Figures {
    Figures::from([
        (Figure::P50Ns, latency.p50 as f64),
        (Figure::P99Ns, latency.p99 as f64),
        (Figure::P999Ns, latency.p999 as f64),
        (Figure::MaxNs, latency.max as f64),
    ])
}
