//! Puts over HTTP and gRPC: connections on one thread, which send a request after each reply.
//!
//! The load has to cost less than the server. So requests are encoded once, and replies are only
//! read far enough to tell them from refusals.

mod http1;
mod http2;
pub(super) mod sqs;

use std::io::{ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use prost::Message as _;
use ringway_measure::runner::figure::{Failure, Figures};
use ringway_measure::runner::subject::Bench;
use ringway_proto::{IngestRequest, Message};

use super::server::{NO_SPIN, PAYLOAD, connect, dropping, serve};
use super::{failed, on_cpu, under_load, warm_up};
use crate::http2::grpc;
use http1::{Http1, post};
use http2::Http2;

const QUEUE: &str = "jobs";
/// The load fails if the server is silent for so long.
const PATIENCE: Duration = Duration::from_secs(30);
const READ_BYTES: usize = 64 << 10;
/// Characters of a refusal that are repeated.
const TOLD_MAX: usize = 300;

/// One connection's side of a protocol, without the socket.
trait Speech: Clone + Sync {
    /// Appends the requests that may be sent now.
    fn ask(&mut self, out: &mut Vec<u8>);

    /// Reads replies, and returns how many bytes it has used. Control frames that it has to answer
    /// with are appended to `out`, and finished messages are added to `done`.
    fn hear(&mut self, bytes: &[u8], out: &mut Vec<u8>, done: &mut u64) -> Result<usize, Failure>;
}

/// Returns the failure for an unexpected reply.
fn refused(told: &[u8]) -> Failure {
    let told: String = String::from_utf8_lossy(told).chars().take(TOLD_MAX).collect();
    Failure::Failed(format!("a request was refused: {told:?}"))
}

/// Puts one message a request over HTTP/1.1, on 64 connections.
pub(super) fn http(bench: &Bench) -> Result<Figures, Failure> {
    let path = format!("/v1/queues/{QUEUE}/messages");
    measure(bench, 64, &Http1::of(post(&path, "", &PAYLOAD)))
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
    measure(bench, 4, &Http2::new(&headers, &body, 64, &[0]))
}

fn measure(bench: &Bench, connections: usize, speech: &impl Speech) -> Result<Figures, Failure> {
    let server = serve(bench, NO_SPIN)?;
    connect(&server)?.declare(QUEUE, Some(dropping())).map_err(failed)?;
    drive(bench, (server.address(), server.id()), connections, speech)
}

/// Loads the server with this address and process id. Each connection gets a copy of `speech`.
fn drive(
    bench: &Bench,
    (address, process): (&str, u32),
    connections: usize,
    speech: &impl Speech,
) -> Result<Figures, Failure> {
    on_cpu(bench.cpus.client, || {
        let mut load = Load::connect(address, connections, speech)?;
        load.run_for(warm_up(bench))?;
        under_load(&[process], || load.run_for(bench.duration))
    })
}

struct Connection<S> {
    socket: TcpStream,
    speech: S,
    outgoing: Vec<u8>,
    sent: usize,
    incoming: Vec<u8>,
}

struct Load<S> {
    connections: Vec<Connection<S>>,
    poll: Poll,
    buffer: Vec<u8>,
}

impl<S: Speech> Load<S> {
    fn connect(address: &str, count: usize, speech: &S) -> Result<Self, Failure> {
        let poll = Poll::new()?;
        let connect = |at| -> Result<Connection<S>, Failure> {
            let socket = std::net::TcpStream::connect(address)?;
            socket.set_nodelay(true)?;
            socket.set_nonblocking(true)?;
            let mut socket = TcpStream::from_std(socket);
            let both = Interest::READABLE | Interest::WRITABLE;
            poll.registry().register(&mut socket, Token(at), both)?;
            // The client speaks first, even where the server has said something already.
            let (mut speech, mut outgoing) = (speech.clone(), Vec::new());
            speech.ask(&mut outgoing);
            Ok(Connection { socket, speech, outgoing, sent: 0, incoming: Vec::new() })
        };
        let connections = (0..count).map(connect).collect::<Result<_, _>>()?;
        Ok(Self { connections, poll, buffer: vec![0; READ_BYTES] })
    }

    /// Keeps all requests under way for so long. Returns the number of finished messages.
    fn run_for(&mut self, duration: Duration) -> Result<u64, Failure> {
        let Self { connections, poll, buffer } = self;
        let (mut events, mut heard) = (Events::with_capacity(1024), Instant::now());
        let (ends, mut done) = (heard + duration, 0);
        for connection in &mut *connections {
            connection.go_on(buffer, &mut done)?;
        }
        while done == 0 || heard < ends {
            poll.poll(&mut events, Some(PATIENCE))?;
            if !events.is_empty() {
                heard = Instant::now();
            } else if heard.elapsed() >= PATIENCE {
                return Err(failed(format!("no answer within {PATIENCE:?}")));
            }
            for event in &events {
                connections[event.token().0].go_on(buffer, &mut done)?;
            }
        }
        Ok(done)
    }
}

impl<S: Speech> Connection<S> {
    /// Reads all that has come, and writes as much as the socket takes.
    fn go_on(&mut self, buffer: &mut [u8], done: &mut u64) -> Result<(), Failure> {
        let Self { socket, speech, outgoing, sent, incoming } = self;
        loop {
            let count = match socket.read(buffer) {
                Ok(0) => return Err(Failure::Failed("the server closed a connection".to_owned())),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            };
            // A read nearly always ends with a whole reply, which then needs no copy.
            if incoming.is_empty() {
                let used = speech.hear(&buffer[..count], outgoing, done)?;
                incoming.extend(&buffer[used..count]);
            } else {
                incoming.extend(&buffer[..count]);
                let used = speech.hear(incoming, outgoing, done)?;
                incoming.drain(..used);
            }
            if count < buffer.len() {
                break;
            }
        }
        speech.ask(outgoing);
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
