//! HTTP and gRPC on our shards, beside the same services on Tokio, under one load.
//!
//! The load is ours because it must cost less than what it measures: requests are encoded once
//! and copied, answers are read as far as telling one from a refusal takes. Both servers get the
//! same bytes.

mod http1;
mod http2;
mod load;
mod requests;

use ringway_client::{Client, FullPolicy, Options, QueueOptions};

use super::in_process::on_cpu;
use load::Load;
use ringway_measure::runner::figure::{Failure, Figures};
use ringway_measure::runner::server::Server;
use ringway_measure::runner::subject::{Bench, Subject};

/// The queue that ours puts into; the peer has no names.
const QUEUE: &str = "jobs";

/// What is asked.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ask {
    /// gRPC: one message of so many bytes a call.
    Ingest(usize),
    /// gRPC: streams of messages of 100 B, so many a frame.
    IngestStream(usize),
    /// HTTP/1.1: one message of 100 B a request.
    Http1,
    /// The same over HTTP/2.
    Http2,
}

/// The server that is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// `ringway serve`.
    Ours,
    /// The same, asked for `/healthz`: hyper on a shard, with a constant answer and no queue.
    Constant,
    /// `ringway-peer`: tonic or hyper on Tokio.
    Peer,
    /// The same with a handler of hyper that answers gRPC without looking at the request.
    Bare,
}

/// One load of one of them.
#[derive(Clone, Copy, Debug)]
pub(super) struct GatewayRun {
    pub side: Side,
    pub ask: Ask,
    /// Connections.
    pub connections: usize,
    /// Requests under way on each of them.
    pub pipeline: usize,
    /// How long our server spins before it sleeps: not at all, where its CPU time is the figure.
    pub spin: &'static str,
}

impl Subject for GatewayRun {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        let server = self.start(bench)?;
        let address = server
            .address()
            .parse()
            .map_err(|_| Failure::Failed(format!("{} is no address", server.address())))?;
        on_cpu(bench.cpus.client, || {
            let mut load = Load::connect(self, address)?;
            load.run_for(bench.duration / 4)?;
            load.measure(server.id(), bench.duration)
        })
    }

    fn name(&self) -> String {
        let server = match self.ask {
            _ if self.side == Side::Bare => "bare hyper",
            Ask::Ingest(_) | Ask::IngestStream(_) => "tonic",
            Ask::Http1 | Ask::Http2 => "hyper",
        };
        format!("{server} on Tokio, {} x {}", self.connections, self.pipeline)
    }
}

impl GatewayRun {
    fn start(&self, bench: &Bench) -> Result<Server, Failure> {
        let cpu = bench.cpus.server.to_string();
        if matches!(self.side, Side::Peer | Side::Bare) {
            let speak = match self.ask {
                _ if self.side == Side::Bare && self.spin != "0us" => "bare-grpc-polling",
                _ if self.side == Side::Bare => "bare-grpc",
                Ask::Ingest(_) | Ask::IngestStream(_) => "grpc",
                Ask::Http1 => "http1",
                Ask::Http2 => "http2",
            };
            let flags = ["--speak", speak].map(str::to_owned);
            let program = bench.program.with_file_name("ringway-peer");
            return Server::start_under(&["taskset", "--cpu-list", &cpu], &program, &flags);
        }
        let flags = ["--shards", "1", "--cpus", &cpu, "--spin", self.spin].map(str::to_owned);
        let server = Server::start(&bench.program, &flags)?;
        let failed = |error| Failure::Failed(format!("the client says: {error}"));
        let client = Client::connect(server.address(), &Options::default()).map_err(failed)?;
        // Drops the oldest messages, since there is no consumer.
        let full_policy = FullPolicy::DropOldest;
        let options = QueueOptions { bytes_max: 64 << 20, full_policy, ..QueueOptions::default() };
        client.declare(QUEUE, Some(options)).map_err(failed)?;
        Ok(server)
    }
}
