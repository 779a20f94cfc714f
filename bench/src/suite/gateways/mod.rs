//! Puts over HTTP and gRPC: connections on one thread, which send a request after each reply.
//!
//! The load has to cost less than the server. So requests are encoded once, and replies are only
//! read far enough to tell them from refusals.

mod http1;
mod http2;
pub(super) mod sqs;

use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use prost::Message as _;
use ringway_measure::floors::latency;
use ringway_measure::runner::figure::{Failure, Figures};
use ringway_measure::runner::subject::Bench;
use ringway_proto::{IngestRequest, Message};

use super::server::{NO_SPIN, PAYLOAD, connect, dropping, serve};
use super::{failed, on_cpu, under_load, warm_up};
use crate::http2::grpc;
use http1::Http1;
use http2::Http2;

const QUEUE: &str = "jobs";
/// The load fails if the server is silent for so long.
const PATIENCE: Duration = Duration::from_secs(30);
const READ_BYTES: usize = 64 << 10;
/// Characters of a refusal that are repeated.
const TOLD_MAX: usize = 300;

/// One connection's side of a protocol, without the socket.
trait Speech {
    /// Appends the requests that may be sent now.
    fn ask(&mut self, out: &mut Vec<u8>, now: Instant);

    /// Reads replies, and returns how many bytes it has used. Control frames that it has to answer
    /// with are appended to `out`.
    fn hear(
        &mut self,
        bytes: &[u8],
        out: &mut Vec<u8>,
        now: Instant,
        on_answer: &mut dyn FnMut(Duration),
    ) -> Result<usize, Failure>;
}

/// Returns the failure for an unexpected reply.
fn refused(told: &[u8]) -> Failure {
    let told: String = String::from_utf8_lossy(told).chars().take(TOLD_MAX).collect();
    Failure::Failed(format!("a request was refused: {told:?}"))
}

/// Puts one message a request over HTTP/1.1, on 64 connections.
pub(super) fn http(bench: &Bench) -> Result<Figures, Failure> {
    let path = format!("/v1/queues/{QUEUE}/messages");
    measure(bench, 64, || Box::new(Http1::new("POST", &path, &PAYLOAD)))
}

/// Puts one message a call over gRPC, with 64 calls in flight on each of 4 connections.
pub(super) fn ingest(bench: &Bench) -> Result<Figures, Failure> {
    let message = Message { payload: PAYLOAD.to_vec().into(), ..Message::default() };
    let request = IngestRequest { queue: QUEUE.to_owned(), messages: vec![message] };
    let body = grpc(&request.encode_to_vec());
    let headers = [
        (":path", "/ringway.v1.IngestService/Ingest"),
        (":authority", "a"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    // A good reply begins with the flag of a message that is not compressed.
    measure(bench, 4, || Box::new(Http2::new(("POST", &headers), &body, 64, &[0])))
}

fn measure(
    bench: &Bench,
    connections: usize,
    speech: impl Fn() -> Box<dyn Speech> + Send,
) -> Result<Figures, Failure> {
    let server = serve(bench, NO_SPIN)?;
    connect(&server)?.declare(QUEUE, Some(dropping())).map_err(failed)?;
    drive(bench, (server.address(), server.id()), connections, speech)
}

/// Loads the server with this address and process id.
fn drive(
    bench: &Bench,
    (address, process): (&str, u32),
    connections: usize,
    speech: impl Fn() -> Box<dyn Speech> + Send,
) -> Result<Figures, Failure> {
    on_cpu(bench.cpus.client, || {
        let address = address.parse().map_err(failed)?;
        let mut load = Load::connect(address, connections, speech)?;
        load.run_for(warm_up(bench))?;
        load.latencies = latency::Recorder::default();
        under_load(&[process], || {
            load.run_for(bench.duration)?;
            Ok(load.latencies.latency().count)
        })
    })
}

struct Connection {
    socket: TcpStream,
    speech: Box<dyn Speech>,
    outgoing: Vec<u8>,
    sent: usize,
    incoming: Vec<u8>,
}

struct Load {
    connections: Vec<Connection>,
    poll: Poll,
    buffer: Vec<u8>,
    latencies: latency::Recorder,
}

impl Load {
    fn connect(
        address: SocketAddr,
        count: usize,
        speech: impl Fn() -> Box<dyn Speech>,
    ) -> Result<Self, Failure> {
        let poll = Poll::new()?;
        let connect = |at| -> Result<Connection, Failure> {
            let socket = std::net::TcpStream::connect(address)?;
            socket.set_nodelay(true)?;
            socket.set_nonblocking(true)?;
            let mut socket = TcpStream::from_std(socket);
            let both = Interest::READABLE | Interest::WRITABLE;
            poll.registry().register(&mut socket, Token(at), both)?;
            // The client speaks first, even where the server has said something already.
            let (mut speech, mut outgoing) = (speech(), Vec::new());
            speech.ask(&mut outgoing, Instant::now());
            Ok(Connection { socket, speech, outgoing, sent: 0, incoming: Vec::new() })
        };
        let connections = (0..count).map(connect).collect::<Result<_, _>>()?;
        let (buffer, latencies) = (vec![0; READ_BYTES], latency::Recorder::default());
        Ok(Self { connections, poll, buffer, latencies })
    }

    /// Keeps all requests under way for so long.
    fn run_for(&mut self, duration: Duration) -> Result<(), Failure> {
        let Self { connections, poll, buffer, latencies, .. } = self;
        let (mut events, mut heard) = (Events::with_capacity(1024), Instant::now());
        let ends = heard + duration;
        for connection in &mut *connections {
            connection.go_on(heard, buffer, latencies)?;
        }
        while latencies.is_empty() || heard < ends {
            poll.poll(&mut events, Some(PATIENCE))?;
            if events.is_empty() && heard.elapsed() < PATIENCE {
                continue;
            }
            if events.is_empty() {
                return Err(Failure::Failed(format!("no answer within {PATIENCE:?}")));
            }
            heard = Instant::now();
            for event in &events {
                connections[event.token().0].go_on(heard, buffer, latencies)?;
            }
        }
        Ok(())
    }
}

impl Connection {
    /// Reads all that has come, and writes as much as the socket takes.
    fn go_on(
        &mut self,
        now: Instant,
        buffer: &mut [u8],
        latencies: &mut latency::Recorder,
    ) -> Result<(), Failure> {
        let Self { socket, speech, outgoing, sent, incoming } = self;
        let on_answer = &mut |latency| latencies.record(latency);
        loop {
            let count = match socket.read(buffer) {
                Ok(0) => return Err(Failure::Failed("the server closed a connection".to_owned())),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            };
            // A read nearly always ends with a whole reply, which then needs no copy.
            if incoming.is_empty() {
                let done = speech.hear(&buffer[..count], outgoing, now, on_answer)?;
                incoming.extend(&buffer[done..count]);
            } else {
                incoming.extend(&buffer[..count]);
                let done = speech.hear(incoming, outgoing, now, on_answer)?;
                incoming.drain(..done);
            }
            if count < buffer.len() {
                break;
            }
        }
        speech.ask(outgoing, now);
        while *sent < outgoing.len() {
            match socket.write(&outgoing[*sent..]) {
                Ok(count) => *sent += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
        outgoing.clear();
        *sent = 0;
        Ok(())
    }
}
