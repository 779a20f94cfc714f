//! Other message systems under a load of our own.
//!
//! | file | what |
//! |---|---|
//! | `host` | a server of the host, started for one measurement |
//! | `wire`, `early` | a connection, and what arrives on it before its turn |
//! | `load`, `once` | windows of messages over all connections, and whether each came once |
//! | `resting` | a server with nothing to do, and with many connections |
//! | `ours` | Ringway under the same load |
//! | `lists`, `streams` | Redis |
//! | `nats`, `jetstream` | NATS without and with storage |
//! | `beanstalk` | beanstalkd |
//! | `rabbit`, `amqp` | RabbitMQ, and the frames of its protocol |

mod amqp;
mod beanstalk;
mod early;
pub(super) mod host;
mod jetstream;
mod lists;
mod load;
mod nats;
mod once;
mod ours;
mod rabbit;
pub(super) mod resting;
mod streams;
mod wire;

use beanstalk::Beanstalk;
use host::{HostServer, Safety};
use jetstream::JetStream;
use lists::Lists;
use nats::Nats;
use once::Once;
use rabbit::Rabbit;
use ringway_measure::runner::figure::{Failure, Figures};
use ringway_measure::runner::subject::{Bench, Subject};
use streams::Streams;
use wire::{Answers, Wire};

/// How a peer names a message.
type Id = (u64, u64);

/// What a server has to have counted.
#[derive(Clone, Copy, Debug)]
struct Counts {
    put: u64,
    /// Messages that were taken and acknowledged.
    settled: u64,
}

/// A peer's language on one connection, one function a request and a reply.
trait Peer: Sized {
    /// Starts the server.
    fn start(bench: &Bench, safety: Safety) -> Result<HostServer, Failure>;

    /// Greets on a new connection.
    fn open(wire: &mut Wire) -> Result<Self, Failure>;
    /// Makes what has to be there before the first put.
    fn prepare(&mut self, _: &mut Wire, _: &PeerRun) -> Result<(), Failure> {
        Ok(())
    }
    /// Makes this connection the one with this number of the load.
    fn join(&mut self, _: &mut Wire, _number: u32, _: &PeerRun) -> Result<(), Failure> {
        Ok(())
    }

    fn put(&mut self, out: &mut Vec<u8>, payload: &[u8]);
    fn put_reply(&mut self, answers: &mut Answers) -> Result<(), Failure>;
    /// Puts the next `count` messages: one by one, unless the peer has batches.
    fn put_batch(&mut self, out: &mut Vec<u8>, messages: &mut Once, count: u32) {
        (0..count).for_each(|_| self.put(out, messages.next()));
    }
    fn put_batch_reply(&mut self, answers: &mut Answers, count: u32) -> Result<(), Failure> {
        (0..count).try_for_each(|_| self.put_reply(answers))
    }

    /// Takes `count` messages, under a lease if the peer has leases. Some peers send messages
    /// without being asked.
    fn take(&mut self, _: &mut Vec<u8>, _count: u32) {}
    /// Reads exactly `count` messages; fewer are a failure.
    fn take_reply(
        &mut self,
        answers: &mut Answers,
        count: u32,
        on_message: impl FnMut(Id, &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure>;

    /// Acknowledges messages, if the peer has acknowledgements.
    fn settle(&mut self, _: &mut Vec<u8>, _: &[Id]) {}
    /// Reads that all `count` messages were acknowledged, if the peer answers that.
    fn settle_reply(&mut self, _: &mut Answers, _count: u32) -> Result<(), Failure> {
        Ok(())
    }

    /// Ends the work of this connection: the server then counts what was not acknowledged.
    fn leave(&mut self, _: &mut Wire) -> Result<(), Failure> {
        Ok(())
    }

    /// Whether the server has counted the same.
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
    /// What it does before it acknowledges a message.
    pub safety: Safety,
    /// Whether messages are taken and acknowledged, or only put.
    pub takes: bool,
}

/// A message system that is measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum System {
    RedisLists,
    RedisStreams,
    Nats,
    JetStream,
    Beanstalkd,
    RabbitMq,
}

impl System {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::RedisLists => "Redis lists",
            Self::RedisStreams => "Redis streams",
            Self::Nats => "NATS core",
            Self::JetStream => "JetStream",
            Self::Beanstalkd => "beanstalkd",
            Self::RabbitMq => "RabbitMQ",
        }
    }

    /// Starts it, loads it, and stops it.
    pub(super) fn measure(self, run: PeerRun, bench: &Bench) -> Result<Figures, Failure> {
        match self {
            Self::RedisLists => load::measure::<Lists>(run, bench),
            Self::RedisStreams => load::measure::<Streams>(run, bench),
            Self::Nats => load::measure::<Nats>(run, bench),
            Self::JetStream => load::measure::<JetStream>(run, bench),
            Self::Beanstalkd => load::measure::<Beanstalk>(run, bench),
            Self::RabbitMq => load::measure::<Rabbit>(run, bench),
        }
    }
}

/// Starts Ringway, loads it like a peer, and stops it.
pub(super) fn measure_ours(run: PeerRun, bench: &Bench) -> Result<Figures, Failure> {
    load::measure::<ours::Ours>(run, bench)
}

/// A system under one load, as a subject.
#[derive(Debug)]
pub(super) struct Loaded(pub System, pub PeerRun);

impl Subject for Loaded {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        self.0.measure(self.1, bench)
    }

    fn name(&self) -> String {
        self.0.name().to_owned()
    }
}

#[cfg(test)]
mod tests;
