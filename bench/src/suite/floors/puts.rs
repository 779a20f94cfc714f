//! The least that a server can do with single puts: it finds the frames, keeps their records, and
//! answers each. It has no queues and checks nothing.
//!
//! Ours is measured with the same load, which sends the same bytes again and again and so needs
//! less of its CPU than `ringway load`.

use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::time::Instant;

use ringway_client::{FullPolicy, QueueOptions};
use ringway_measure::floors::client::{now_or_later, write_all};
use ringway_measure::floors::{CpuPair, pair};
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::server::Server;
use ringway_measure::runner::subject::Bench;
use ringway_protocol::frame::{self, HEADER_BYTES, Split};
use ringway_protocol::greeting::Greet;
use ringway_protocol::request::Put;
use ringway_protocol::{Header, Level, QueueId, Records, Request, record, reply};

use crate::suite::clients::{connect, failed};
use crate::suite::in_process::on_cpu;

const CONNECTIONS: usize = 50;
/// Puts that a connection sends at once.
const PIPELINE: usize = 64;
/// Bytes of a put's body before its record, and of a reply.
const PREFIX_BYTES: usize = 16;
const REPLY_BYTES: usize = HEADER_BYTES + 16;
/// What both servers keep: the oldest messages make room.
const KEPT_BYTES: usize = 256 << 20;

/// The minimal server under the load.
pub(crate) fn minimal(bench: &Bench) -> Result<Figures, Failure> {
    let load = |address| {
        let sockets: io::Result<_> =
            (0..CONNECTIONS).map(|_| TcpStream::connect(address)).collect();
        drive(sockets?, QueueId(1), bench)
    };
    Ok(pair::run(bench.cpus, |listener| serve(&listener, bench.cpus), load)?)
}

/// Our server under the load.
pub(crate) fn ours(bench: &Bench) -> Result<Figures, Failure> {
    let server = Server::start(&bench.program, &LoadRun::ROUND_TRIP.serve_arguments(bench, None))?;
    let (bytes_max, full_policy) = (KEPT_BYTES as u64, FullPolicy::DropOldest);
    let options = QueueOptions { bytes_max, full_policy, ..QueueOptions::default() };
    let queue = connect(server.address()).and_then(|client| client.declare("puts", Some(options)));
    let queue = queue.map_err(failed)?;
    let greeted = |_| {
        let (mut socket, mut greeting) = (TcpStream::connect(server.address())?, Vec::new());
        Request::Greet(Greet::new(&[])).encode(0, 0, &mut greeting);
        write_all(&mut socket, &greeting, bench.cpus)?;
        let mut header = [0; HEADER_BYTES];
        socket.read_exact(&mut header)?;
        socket.read_exact(&mut vec![0; Header::decode(&header).length as usize])?;
        Ok(socket)
    };
    let sockets = (0..CONNECTIONS).map(greeted).collect::<io::Result<_>>()?;
    on_cpu(bench.cpus.client, || Ok(drive(sockets, queue, bench)?))
}

/// Asks each socket in turn, since all of them are busy.
fn serve(listener: &TcpListener, cpus: CpuPair) -> io::Result<()> {
    let (mut peers, mut kept, mut replies) =
        (Vec::new(), Vec::with_capacity(KEPT_BYTES), Vec::new());
    for socket in listener.incoming().take(CONNECTIONS) {
        peers.push((polled(socket?)?, vec![0; 16 << 10], 0));
    }
    loop {
        for (socket, inbox, filled) in &mut peers {
            // The load ends by closing its connections.
            let Ok(received) = now_or_later(socket.read(&mut inbox[*filled..])) else {
                return Ok(());
            };
            let (mut at, end) = (0, *filled + received);
            replies.clear();
            if kept.len() + end > KEPT_BYTES {
                kept.clear();
            }
            while let Ok(Split::Frame(put)) = frame::split(&inbox[at..end], inbox.len()) {
                kept.extend_from_slice(&put.body[PREFIX_BYTES..]);
                let ids = (put.header.stream, put.header.request);
                reply::put(&mut replies, ids, kept.len() as u64, 1, Level::Memory);
                at += HEADER_BYTES + put.body.len();
            }
            inbox.copy_within(at..end, 0);
            *filled = end - at;
            write_all(socket, &replies, cpus)?;
        }
        cpus.pause();
    }
}

/// The first half of the time is not counted: the server gets its memory then.
fn drive(sockets: Vec<TcpStream>, queue: QueueId, bench: &Bench) -> io::Result<Figures> {
    let (mut message, mut puts, mut replies) =
        (Vec::new(), Vec::new(), [0; PIPELINE * REPLY_BYTES]);
    record::write(&mut message, &[], &[0x5a; LoadRun::MESSAGE_BYTES as usize]);
    let put = Put::new(queue, Records::parse(&message, 1).map_err(io::Error::other)?);
    (1..=PIPELINE as u32).for_each(|number| Request::Put(put).encode(0, number, &mut puts));
    let mut sockets = sockets.into_iter().map(polled).collect::<io::Result<Vec<_>>>()?;
    sockets.iter_mut().try_for_each(|socket| write_all(socket, &puts, bench.cpus))?;
    let mut round = |next: &[u8]| {
        sockets.iter_mut().try_for_each(|socket| {
            let mut received = 0;
            while received < replies.len() {
                received += now_or_later(socket.read(&mut replies[received..]))?;
                bench.cpus.pause();
            }
            let mut headers = replies.chunks(REPLY_BYTES).filter_map(<[u8]>::first_chunk);
            if headers.any(|header| Header::decode(header).code != 0) {
                return Err(io::Error::other("a put was refused"));
            }
            write_all(socket, next, bench.cpus)
        })
    };
    let mut rate = 0.0;
    for _ in 0..2 {
        let (began, mut rounds) = (Instant::now(), 0);
        while began.elapsed() < bench.duration {
            round(&puts)?;
            rounds += 1;
        }
        rate = (rounds * CONNECTIONS * PIPELINE) as f64 / began.elapsed().as_secs_f64();
    }
    round(&[]).map(|()| Figures::from([(Figure::MessagesPerSecond, rate)]))
}

fn polled(socket: TcpStream) -> io::Result<TcpStream> {
    socket.set_nodelay(true)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}
