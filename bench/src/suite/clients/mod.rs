//! The client that programs use, against our server, beside bare sockets.
//!
//! The server has the CPU of servers, all of the client's threads share the CPU of loads: what a
//! caller would feel who has one core for himself.

pub(super) mod bodies;
pub(super) mod overhead;
pub(super) mod recovery;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::{Duration, Instant};

use ringway_client::{
    Batch, Client, Error, NewMessage, Options, QueueOptions, SubscribeOptions, tokio as tasks,
};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use super::in_process::{allocated, on_cpu};
use ringway_measure::floors::latency;
use ringway_measure::runner::bare::of_latency;
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::server::Server;
use ringway_measure::runner::subject::{Bench, Subject};

/// Bytes of small messages, as everywhere.
const BYTES: usize = 100;
/// Messages of a batch that is put to be received.
const BATCH: usize = 256;
/// Round trips whose allocations are counted.
const COUNTED: u64 = 1_000;
/// Messages between two looks at the clock.
const MESSAGES_PER_LOOK: u64 = 1_024;

/// A use of the client: its name in the report, and what measures it with a server at an address.
#[derive(Debug)]
pub(super) struct ClientRun(pub &'static str, pub fn(&Bench, &str) -> Result<Figures, Error>);

impl Subject for ClientRun {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        let server = Server::start(&bench.program, &flags(bench))?;
        let address = server.address();
        on_cpu(bench.cpus.client, || (self.1)(bench, address).map_err(failed))
    }

    fn name(&self) -> String {
        self.0.to_owned()
    }
}

/// Bytes of the longest body: as many as the row names, or just enough that everything runs.
fn body_bytes_max(bench: &Bench) -> u64 {
    if bench.is_quick { 1 << 20 } else { 1 << 30 }
}

/// The server never sleeps, as the busy servers that it stands beside, and takes bodies of any
/// length.
fn flags(bench: &Bench) -> Vec<String> {
    let (cpu, longest) = (bench.cpus.server.to_string(), (2 * body_bytes_max(bench)).to_string());
    let flags =
        ["--shards", "1", "--cpus", &cpu, "--spin", "100ms", "--message-bytes-max", &longest];
    flags.map(str::to_owned).to_vec()
}

pub(super) fn failed(error: Error) -> Failure {
    Failure::Failed(format!("the client says: {error}"))
}

pub(super) fn connect(address: &str) -> Result<Client, Error> {
    Client::connect(address, &Options::default())
}

/// A client for tasks, and what runs them: all on this thread.
fn tasks_client(address: &str) -> Result<(Runtime, tasks::Client), Error> {
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Error::Io(Arc::new(error)))?;
    let client = runtime.block_on(tasks::Client::connect(address, &Options::default()))?;
    Ok((runtime, client))
}

/// So many bytes there and back, by one thread that waits.
pub(super) fn echo(bench: &Bench, address: &str, bytes: usize) -> Result<Figures, Error> {
    let (client, body, mut echoed) = (connect(address)?, vec![0x5a; bytes], Vec::new());
    let trip = || {
        client.echo_into(&body, &mut echoed)?;
        assert!(echoed.len() == bytes, "all of it");
        Ok(())
    };
    let latency = latency::of_trips(bench.duration, trip)?;
    // A put allocates as an echo does, but for the body that the caller gets.
    let queue = client.declare("client/allocations", Some(bounded(64 << 20)))?;
    let puts = || (0..COUNTED).try_for_each(|_| client.put(queue, &[&body[..BYTES]]).map(drop));
    puts()?;
    Ok(of_latency(latency).and(allocated(COUNTED, puts)?))
}

/// Drops the oldest messages when it is full, since there is no consumer.
fn bounded(bytes_max: u64) -> QueueOptions {
    let full_policy = ringway_client::FullPolicy::DropOldest;
    QueueOptions { bytes_max, full_policy, ..QueueOptions::default() }
}

/// The figures of so many messages since a time.
fn of_messages(messages: u64, began: Instant) -> Figures {
    let seconds = began.elapsed().as_secs_f64();
    Figures::from([
        (Figure::NsPerMessage, seconds * 1e9 / messages as f64),
        (Figure::MessagesPerSecond, messages as f64 / seconds),
    ])
}

/// Single messages sent by one thread, gathered on their way.
pub(super) fn send(bench: &Bench, address: &str) -> Result<Figures, Error> {
    let client = connect(address)?;
    let sender = client.sender(client.declare("client/send", Some(bounded(64 << 20)))?);
    let (body, began, mut sent) = ([0x5a; BYTES], Instant::now(), 0);
    while sent == 0 || began.elapsed() < bench.duration {
        for _ in 0..MESSAGES_PER_LOOK {
            sender.send(&NewMessage::new(&body))?;
        }
        sent += MESSAGES_PER_LOOK;
    }
    sender.flush()?;
    Ok(of_messages(sent, began))
}

/// Messages pushed to one thread, which settles them by deliveries. They were put before, as many
/// as fit the queue, again and again; only receiving is timed.
pub(super) fn receive(bench: &Bench, address: &str) -> Result<Figures, Error> {
    const BATCHES: usize = 1_000;
    let client = connect(address)?;
    let queue = client.declare("client/receive", None)?;
    let batch = Batch::of(&[[0x5a; BYTES]; BATCH])?;
    let mut subscription = client.subscribe(queue, &SubscribeOptions::default())?;
    let (mut received, mut time) = (0, Duration::ZERO);
    while time < bench.duration {
        subscription.credit(0, 0)?;
        (0..BATCHES).try_for_each(|_| client.put_batch(queue, &batch).map(|_| ()))?;
        let (began, wanted) = (Instant::now(), received + (BATCHES * BATCH) as u64);
        subscription.credit(8_192, 4 << 20)?;
        while received < wanted {
            let Some(taken) = subscription.next(Duration::from_secs(5))? else { break };
            received += u64::from(taken.count());
            client.ack(&taken, &[taken.all()])?;
        }
        time += began.elapsed();
    }
    let seconds = time.as_secs_f64();
    Ok(Figures::from([
        (Figure::NsPerMessage, seconds * 1e9 / received as f64),
        (Figure::MessagesPerSecond, received as f64 / seconds),
    ]))
}

/// So many threads, each of which echoes a small message again and again.
pub(super) fn callers(bench: &Bench, address: &str, threads: usize) -> Result<Figures, Error> {
    let (client, over, trips) = (connect(address)?, AtomicBool::new(false), AtomicU64::new(0));
    let (start, body) = (Barrier::new(threads + 1), [0x5a; BYTES]);
    let call = || -> Result<(), Error> {
        start.wait();
        let mut made = 0;
        while !over.load(Ordering::Relaxed) {
            client.echo(&body)?;
            made += 1;
        }
        trips.fetch_add(made, Ordering::Relaxed);
        Ok(())
    };
    thread::scope(|scope| {
        let callers: Vec<_> = (0..threads).map(|_| scope.spawn(call)).collect();
        start.wait();
        let began = Instant::now();
        thread::sleep(bench.duration);
        over.store(true, Ordering::Relaxed);
        for caller in callers {
            caller.join().expect("a caller does not panic")?;
        }
        Ok(of_messages(trips.load(Ordering::Relaxed).max(1), began))
    })
}

/// So many tasks that do the same over one socket.
pub(super) fn streams(bench: &Bench, address: &str, count: usize) -> Result<Figures, Error> {
    let (runtime, client) = tasks_client(address)?;
    runtime.block_on(async {
        let (began, until) = (Instant::now(), Instant::now() + bench.duration);
        let echoes = |_| {
            let client = client.clone();
            async move {
                let mut trips = 0;
                while Instant::now() < until {
                    client.echo(&[0x5a; BYTES]).await?;
                    trips += 1;
                }
                Ok::<u64, Error>(trips)
            }
        };
        Ok(of_messages(sum((0..count).map(echoes).collect()).await?.max(1), began))
    })
}

/// So many bare sockets of tasks, each with an echo of a small message again and again.
pub(super) fn bare_sockets(bench: &Bench, count: usize) -> Result<Figures, Failure> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let figures = ringway_measure::floors::epoll::with_echo(bench.cpus, |address| {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let mut sockets = Vec::new();
            for _ in 0..count {
                let socket = tokio::net::TcpStream::connect(address).await?;
                socket.set_nodelay(true)?;
                sockets.push(socket);
            }
            let (began, until) = (Instant::now(), Instant::now() + bench.duration);
            let echoes = |mut socket: tokio::net::TcpStream| async move {
                let (mut trips, mut body) = (0, [0x5a; BYTES]);
                while Instant::now() < until {
                    socket.write_all(&body).await?;
                    socket.read_exact(&mut body).await?;
                    trips += 1;
                }
                Ok::<u64, std::io::Error>(trips)
            };
            Ok(of_messages(sum(sockets.into_iter().map(echoes).collect()).await?.max(1), began))
        })
    })?;
    Ok(figures)
}

/// What tasks have done together, or the first error.
async fn sum<E: Send + 'static>(tasks: JoinSet<Result<u64, E>>) -> Result<u64, E> {
    tasks.join_all().await.into_iter().sum()
}
