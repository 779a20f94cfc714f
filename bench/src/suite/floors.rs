//! The least that sockets, encryption, a pair of rings and a queue cost on this host.

use std::hint::black_box;
use std::io::{BufRead, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use aws_lc_rs::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ringway_measure::floors::Throughput;
use ringway_measure::floors::epoll::pipelined_echo;
use ringway_measure::floors::latency::of_trips;
use ringway_measure::runner::bare::of_latency;
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::subject::Bench;
use ringway_shards::encryption::{CertificateFiles, Certificates};
use rtrb::{Consumer, RingBuffer};
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider};
use rustls::{ClientConfig, ClientConnection, ServerConnection, StreamOwned};

use super::server::{MESSAGE_BYTES, PAYLOAD, certificates};
use super::{failed, on_cpu};
use crate::queue_figures::{self, Requests, Work};

/// Bytes of the longest record of TLS.
const RECORD_BYTES: usize = 16 << 10;
/// Round trips between two readings of the clock.
const TRIPS: u64 = 100;

/// Echoes as many bytes as the defaults of `ringway load` send: 64 requests in flight on each of 50
/// connections, of which three make a message.
pub(super) fn echo_of_requests(bench: &Bench) -> Result<Figures, Failure> {
    let mut take = Vec::new();
    ringway_protocol::Request::Take(queue_figures::take(ringway_protocol::QueueId(1), 1))
        .encode(0, 0, &mut take);
    let message_bytes = queue_figures::put(1).len() + take.len() + queue_figures::ack(1).len();
    let stream = pipelined_echo(bench.cpus, 50, 64 * message_bytes / 3, bench.duration)?;
    Ok([(Figure::MessagesPerSecond, stream.per_second() / message_bytes as f64)].into())
}

/// Puts, takes and acknowledges one message at a time in the store of a shard, without a socket.
/// Each percentile includes one reading of the clock.
pub(super) fn queue_alone(bench: &Bench) -> Result<Figures, Failure> {
    on_cpu(bench.cpus.server, || {
        let requests = Requests::new(1, Work::Plain);
        let mut queue = queue_figures::Subject::new(&requests, 0);
        let all = Throughput::of(bench.duration / 2, || {
            (0..TRIPS).for_each(|_| queue.operation());
            Ok::<_, Failure>(TRIPS)
        })?;
        let each = of_trips(bench.duration / 2, || {
            queue.operation();
            Ok::<_, Failure>(())
        })?;
        Ok(of_latency(each).with(Figure::NsPerMessage, Some(1e9 / all.per_second())))
    })
}

/// Decrypts one record again and again, in place and in the processor's cache.
pub(super) fn decrypting(bench: &Bench) -> Result<Figures, Failure> {
    on_cpu(bench.cpus.server, || {
        let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &[0; 16]).map_err(failed)?);
        let nonce = || Nonce::assume_unique_for_key([0; 12]);
        let (mut record, mut records, mut took) = (vec![0; RECORD_BYTES], 0, Duration::ZERO);
        while took < bench.duration / 2 {
            key.seal_in_place_append_tag(nonce(), Aad::empty(), &mut record).map_err(failed)?;
            let began = Instant::now();
            key.open_in_place(nonce(), Aad::empty(), &mut record).map_err(failed)?;
            (records, took) = (records + 1, took + began.elapsed());
            record.truncate(RECORD_BYTES);
        }
        let ns = took.as_nanos() as f64 / (records * RECORD_BYTES / MESSAGE_BYTES) as f64;
        Ok([(Figure::MessagesPerSecond, 1e9 / ns), (Figure::ServerCpuNsPerMessage, ns)].into())
    })
}

/// Reads one connection with rustls and the cipher of the Rust client, and keeps nothing.
pub(super) fn tls_sink(bench: &Bench) -> Result<Figures, Failure> {
    let folder = certificates(bench)?;
    let [certificate, key, ca] =
        ["server.pem", "server-key.pem", "ca.pem"].map(|name| folder.data().join(name));
    let own = Certificates::read(CertificateFiles { certificate, key, clients: None });
    let server = ServerConnection::new(own.map_err(failed)?.current()).map_err(failed)?;
    let cipher_suites = vec![cipher_suite::TLS13_AES_128_GCM_SHA256];
    let provider = Arc::new(CryptoProvider { cipher_suites, ..default_provider() });
    let client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(failed)?
        .with_root_certificates(ringway_tls::authorities(&ca).map_err(failed)?)
        .with_no_client_auth();
    let name = "localhost".try_into().map_err(failed)?;
    let client = ClientConnection::new(Arc::new(client), name).map_err(failed)?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let mut from = StreamOwned::new(client, TcpStream::connect(listener.local_addr()?)?);
    let mut to = StreamOwned::new(server, listener.accept()?.0);
    thread::scope(|scope| {
        let send = move || loop {
            from.write_all(&[0; 4 * RECORD_BYTES])?;
        };
        // It ends when the reader closes the connection.
        scope.spawn(|| on_cpu::<()>(bench.cpus.client, send));
        on_cpu(bench.cpus.server, move || {
            let bytes = Throughput::of(bench.duration, || {
                let length = to.fill_buf()?.len();
                to.consume(length);
                Ok::<_, Failure>(length as u64)
            })?;
            Ok([(Figure::MessagesPerSecond, bytes.per_second() / MESSAGE_BYTES as f64)].into())
        })
    })
}

/// Passes one payload at a time to another thread, which confirms it over a second ring.
pub(super) fn ring_trip(bench: &Bench) -> Result<Figures, Failure> {
    let ((mut jobs, mut taken), (mut confirm, mut confirmed)) =
        (RingBuffer::new(64), RingBuffer::new(64));
    let work = move || {
        while let Some(payload) = next(&mut taken, bench) {
            black_box(payload);
            confirm.push(1_u64).map_err(failed)?;
        }
        Ok(())
    };
    let hand_out = move || {
        let mut trip = |_| {
            jobs.push(PAYLOAD).map_err(failed)?;
            next(&mut confirmed, bench).ok_or_else(|| failed("the thread has ended"))
        };
        let trips =
            Throughput::of::<Failure>(bench.duration / 2, || (0..TRIPS).map(&mut trip).sum())?;
        Ok([(Figure::NsPerMessage, 1e9 / trips.per_second())].into())
    };
    thread::scope(|scope| {
        let worker = scope.spawn(|| on_cpu(bench.cpus.client, work));
        let figures = on_cpu(bench.cpus.server, hand_out);
        worker.join().expect("it does not panic").and(figures)
    })
}

/// Polls a ring until it has an item, or its other end is gone.
fn next<T>(ring: &mut Consumer<T>, bench: &Bench) -> Option<T> {
    while ring.is_empty() && !ring.is_abandoned() {
        if bench.cpus.client == bench.cpus.server {
            thread::yield_now();
        }
    }
    ring.pop().ok()
}
