//! Connections that ask again as soon as they are answered, all on one thread.

use super::http1::Http1;
use super::http2::Http2;
use super::{Ask, GatewayRun, QUEUE, Side};
use crate::suite::subjects::under_load;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use ringway_measure::floors::latency;
use ringway_measure::runner::bare::of_latency;
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// A server that says nothing for so long is given up.
const PATIENCE: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 64 << 10;
/// Characters of a refusal that are repeated.
const TOLD_MAX: usize = 300;

/// One connection's side of a protocol, without the socket.
pub(super) trait Speech {
    /// Appends what may be asked now.
    fn ask(&mut self, out: &mut Vec<u8>, now: Instant);

    /// Reads what has come; returns how much of it is done with. What has to be said to that, and
    /// is no request, goes to `out`.
    fn hear(
        &mut self,
        bytes: &[u8],
        out: &mut Vec<u8>,
        now: Instant,
        on_answer: &mut dyn FnMut(Duration),
    ) -> Result<usize, Failure>;
}

/// The server has said something else than what was wanted.
pub(super) fn refused(told: &[u8]) -> Failure {
    let told: String = String::from_utf8_lossy(told).chars().take(TOLD_MAX).collect();
    Failure::Failed(format!("a request was refused: {told:?}"))
}

struct Connection {
    socket: TcpStream,
    speech: Box<dyn Speech>,
    outgoing: Vec<u8>,
    sent: usize,
    incoming: Vec<u8>,
}

pub(super) struct Load {
    ask: Ask,
    is_alone: bool,
    connections: Vec<Connection>,
    poll: Poll,
    buffer: Vec<u8>,
    latencies: latency::Recorder,
}

impl Load {
    pub(super) fn connect(run: &GatewayRun, address: SocketAddr) -> Result<Self, Failure> {
        let poll = Poll::new()?;
        let connect = |at| -> Result<Connection, Failure> {
            let socket = std::net::TcpStream::connect(address)?;
            socket.set_nodelay(true)?;
            socket.set_nonblocking(true)?;
            let mut socket = TcpStream::from_std(socket);
            let both = Interest::READABLE | Interest::WRITABLE;
            poll.registry().register(&mut socket, Token(at), both)?;
            // The client speaks first, even where the server has said something already.
            let (mut speech, mut outgoing) = (speech(run), Vec::new());
            speech.ask(&mut outgoing, Instant::now());
            Ok(Connection { socket, speech, outgoing, sent: 0, incoming: Vec::new() })
        };
        let connections = (0..run.connections).map(connect).collect::<Result<_, _>>()?;
        let (buffer, latencies) = (vec![0; READ_BYTES], latency::Recorder::default());
        let is_alone = run.connections * run.pipeline == 1;
        Ok(Self { ask: run.ask, is_alone, connections, poll, buffer, latencies })
    }

    /// Keeps all requests under way for so long.
    pub(super) fn run_for(&mut self, duration: Duration) -> Result<(), Failure> {
        let Self { connections, poll, buffer, latencies, .. } = self;
        // With one request at a time this thread polls, since its wake-up would take most of the
        // time.
        let wait = if self.is_alone { Duration::ZERO } else { PATIENCE };
        let (mut events, mut heard) = (Events::with_capacity(1024), Instant::now());
        let ends = heard + duration;
        for connection in &mut *connections {
            connection.go_on(heard, buffer, latencies)?;
        }
        while latencies.is_empty() || heard < ends {
            poll.poll(&mut events, Some(wait))?;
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

    /// Keeps all requests under way for some time and returns the figures.
    pub(super) fn measure(&mut self, server: u32, time: Duration) -> Result<Figures, Failure> {
        self.latencies = latency::Recorder::default();
        let figures = under_load(server, || {
            self.run_for(time)?;
            Ok(self.latencies.latency().count * self.ask.messages() as u64)
        })?;
        let bytes = |rate| rate * self.ask.message_bytes() as f64;
        let bytes_per_second = figures.get(Figure::MessagesPerSecond).map(bytes);
        let figures = figures.with(Figure::BytesPerSecond, bytes_per_second);
        Ok(of_latency(self.latencies.latency()).and(figures))
    }
}

fn speech(run: &GatewayRun) -> Box<dyn Speech> {
    let (body, put) = (run.ask.body(), format!("/v1/queues/{QUEUE}/messages"));
    let (method, path, good) = match run.side {
        Side::Constant => ("GET", "/healthz", &b"\"alive\""[..]),
        _ => ("POST", &*put, &b"{\"first_sequence\""[..]),
    };
    let call = match run.ask {
        Ask::Http1 => return Box::new(Http1::new(method, path, &body)),
        Ask::Http2 => {
            let headers = [(":path", path), (":authority", "a")];
            return Box::new(Http2::new((method, &headers), &body, run.pipeline, good));
        }
        Ask::Ingest(_) => "/ringway.v1.IngestService/Ingest",
        Ask::IngestStream(_) => "/ringway.v1.IngestService/IngestStream",
    };
    let kind = ("content-type", "application/grpc");
    let headers = [(":path", call), (":authority", "a"), kind, ("te", "trailers")];
    // A message that is not compressed.
    Box::new(Http2::new((method, &headers), &body, run.pipeline, &[0]))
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
            // Nearly always it ends where an answer does.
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
