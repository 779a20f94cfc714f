//! One load for Ringway and for other message systems, so that all of them do the same work.
//!
//! `load` drives the connections and `once` checks the messages. Each system has a file that
//! implements [`Peer`] with its protocol, and `host` starts its server.

mod amqp;
mod beanstalk;
mod early;
pub(super) mod host;
mod jetstream;
mod load;
mod nats;
mod once;
mod own_tool;
mod rabbit;
mod redis;
mod ringway;
mod wire;

use std::thread::sleep;

use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::process::{cpu_percent, resident_bytes};
use ringway_measure::runner::server::Server;
use ringway_measure::runner::subject::{Bench, Subject};
use ringway_shards::machine::probe::raise_descriptor_limit;

use super::cluster::Cluster;
use super::failed;
use super::server::{NO_SPIN, Stored, serve};
use beanstalk::Beanstalk;
use early::Early;
use host::{HostServer, Safety};
use jetstream::JetStream;
use nats::Nats;
use once::Once;
pub(super) use own_tool::OwnTool;
use rabbit::Rabbit;
use redis::{Lists, Streams};
use ringway::Ringway;
use wire::{Answers, Wire};

/// Idle connections whose memory is measured.
const CONNECTIONS: usize = 2_000;

/// How a peer names a message.
type Id = (u64, u64);

/// What a server has to have counted.
#[derive(Clone, Copy, Debug)]
struct Counts {
    put: u64,
    /// Messages that were taken and acknowledged.
    settled: u64,
}

/// The protocol of a system on one connection, with a function for each request and reply.
trait Peer: Sized {
    /// Whether it confirms a batch as a whole, and not each of its messages.
    const CONFIRMS_BATCHES: bool = false;

    /// Greets on a new connection.
    fn open(wire: &mut Wire) -> Result<Self, Failure>;
    /// Creates the queues.
    fn prepare(&mut self, _: &mut Wire, _: &PeerRun) -> Result<(), Failure> {
        Ok(())
    }
    /// Prepares the connection with this number for the load.
    fn join(&mut self, _: &mut Wire, _number: u32, _: &PeerRun) -> Result<(), Failure> {
        Ok(())
    }

    /// Puts the next `count` messages: one by one, unless the peer has batches.
    fn put(&mut self, out: &mut Vec<u8>, messages: &mut Once, count: u32);
    /// Reads one reply into `early`: that to a put, or any other that the peer may send first.
    fn read(&mut self, answers: &mut Answers, early: &mut Early) -> Result<(), Failure>;
    /// Reads until a put of `count` messages is confirmed.
    fn put_reply(&mut self, wire: &mut Wire, count: u32) -> Result<(), Failure> {
        let count = if Self::CONFIRMS_BATCHES { 1 } else { count.into() };
        wire.early.confirm(&mut wire.answers, count, |answers, early| self.read(answers, early))
    }

    /// Takes `count` messages, under a lease if the peer has leases. Some peers send messages
    /// without being asked.
    fn take(&mut self, _: &mut Vec<u8>, _count: u32) {}
    /// Reads exactly `count` messages; fewer are a failure. A peer that answers in the order of its
    /// requests replaces this, and so copies no payloads.
    fn take_reply(
        &mut self,
        wire: &mut Wire,
        count: u32,
        on_message: impl FnMut(Id, &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        wire.early.take(&mut wire.answers, count, |from, early| self.read(from, early), on_message)
    }

    /// Acknowledges messages, if the peer has acknowledgements.
    fn settle(&mut self, _: &mut Vec<u8>, _: &[Id]) {}
    /// Reads that all `count` messages were acknowledged, if the peer answers that.
    fn settle_reply(&mut self, _: &mut Wire, _count: u32) -> Result<(), Failure> {
        Ok(())
    }

    /// Ends the work of this connection: the server then counts what was not acknowledged.
    fn leave(&mut self, _: &mut Wire) -> Result<(), Failure> {
        Ok(())
    }

    /// Fails unless the server's own counts agree with `counts`.
    fn check_end(&mut self, wire: &mut Wire, run: &PeerRun, counts: Counts) -> Result<(), Failure>;
}

/// One load of a peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerRun {
    /// Connections.
    pub connections: u32,
    /// Messages of a connection's window, a multiple of the batch.
    pub pipeline: u32,
    /// Messages that one command puts, takes or acknowledges, where the peer can do that.
    pub batch: u32,
    /// What the server does before it acknowledges a message.
    pub safety: Safety,
    /// Whether messages are taken and acknowledged, or only put.
    pub takes: bool,
    /// Bytes of a payload.
    pub bytes: usize,
}

/// A message system that is measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum System {
    Ringway,
    /// Ringway with messages that are acknowledged as they are delivered.
    RingwayAtOnce,
    RedisLists,
    RedisStreams,
    ValkeyLists,
    ValkeyStreams,
    Nats,
    JetStream,
    Beanstalkd,
    RabbitMq,
}

/// Calls a function that is generic over [`Peer`] with the protocol of a system.
macro_rules! with_protocol {
    ($system:expr, $function:ident($($argument:expr),*)) => {
        match $system {
            System::Ringway => $function::<Ringway<true>>($($argument),*),
            System::RingwayAtOnce => $function::<Ringway<false>>($($argument),*),
            System::RedisLists | System::ValkeyLists => $function::<Lists>($($argument),*),
            System::RedisStreams | System::ValkeyStreams => $function::<Streams>($($argument),*),
            System::Nats => $function::<Nats>($($argument),*),
            System::JetStream => $function::<JetStream>($($argument),*),
            System::Beanstalkd => $function::<Beanstalk>($($argument),*),
            System::RabbitMq => $function::<Rabbit>($($argument),*),
        }
    };
}

impl System {
    /// Starts the server of another system.
    fn start(self, bench: &Bench, safety: Safety) -> Result<HostServer, Failure> {
        let program = match self {
            Self::RedisLists | Self::RedisStreams => host::REDIS,
            Self::ValkeyLists | Self::ValkeyStreams => host::VALKEY,
            Self::Nats => host::NATS,
            Self::JetStream => return jetstream::start(bench, safety),
            Self::Beanstalkd => host::BEANSTALKD,
            Self::RabbitMq => return rabbit::start(bench, safety),
            Self::Ringway | Self::RingwayAtOnce => unreachable!("`with_server` starts Ringway"),
        };
        HostServer::start(&program, bench, safety)
    }

    /// Calls `measure` with the port and the processes of a new server. `flags` are for Ringway.
    fn with_server(
        self,
        bench: &Bench,
        safety: Safety,
        flags: &[&str],
        measure: impl FnOnce(u16, &[u32]) -> Result<Figures, Failure>,
    ) -> Result<Figures, Failure> {
        if !matches!(self, Self::Ringway | Self::RingwayAtOnce) {
            let server = self.start(bench, safety)?;
            return measure(server.port, &server.processes());
        }
        let measure = |servers: &[Server]| {
            let port = servers[0].address().rsplit(':').next().unwrap_or_default();
            let processes: Vec<_> = servers.iter().map(Server::id).collect();
            measure(port.parse().map_err(failed)?, &processes)
        };
        match safety {
            Safety::Memory => measure(&[serve(bench, flags)?]),
            Safety::Written | Safety::Synced => measure(&Stored::start(bench, flags)?.server),
            Safety::Replicated => measure(&Cluster::start(bench)?.servers),
        }
    }
}

/// Returns the names and versions of the other servers. Fails if one is missing or too old.
pub(crate) fn versions() -> Result<String, Failure> {
    jetstream::check_version()?;
    Ok(format!(
        "Valkey {}, Redis {}, NATS {}, beanstalkd {}, RabbitMQ {}",
        host::VALKEY.version()?,
        host::REDIS.version()?,
        host::NATS.version()?,
        host::BEANSTALKD.version()?,
        rabbit::version()?,
    ))
}

/// A system under a load.
#[derive(Debug)]
pub(super) struct Loaded(pub System, pub PeerRun);

impl Subject for Loaded {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        use load::measure;
        let Self(system, run) = *self;
        // Round trips have the default, with which Ringway polls. Their CPU time includes that.
        let flags = if run.connections == 1 { &[] } else { NO_SPIN };
        system.with_server(bench, run.safety, flags, |port, processes| {
            with_protocol!(system, measure(run, bench, port, processes))
        })
    }
}

/// A server without work: its CPU time, its memory, and the memory that a connection adds.
#[derive(Debug)]
pub(super) struct Idle(pub System);

impl Subject for Idle {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        // The server inherits the limit.
        raise_descriptor_limit()?;
        self.0.with_server(bench, Safety::Memory, &["--connects-max", "0"], |port, processes| {
            with_protocol!(self.0, watch(bench, port, processes[0]))
        })
    }
}

fn watch<P: Peer>(bench: &Bench, port: u16, server: u32) -> Result<Figures, Failure> {
    // The server may still be finishing its start.
    sleep(bench.idle / 3);
    let (percent, alone) = (cpu_percent(server, bench.idle)?, resident_bytes(server)?);
    let open = |_| {
        let mut wire = Wire::connect(port)?;
        P::open(&mut wire)?;
        Ok(wire.into_socket())
    };
    let count = if bench.is_quick { 50 } else { CONNECTIONS };
    let _sockets = (0..count).map(open).collect::<Result<Vec<_>, Failure>>()?;
    let more = resident_bytes(server)?.saturating_sub(alone);
    Ok(Figures::from([
        (Figure::CpuPercent, percent),
        (Figure::ResidentBytes, alone as f64),
        (Figure::BytesPerConnection, more as f64 / count as f64),
    ]))
}

#[cfg(test)]
mod tests;
