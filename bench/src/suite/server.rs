//! One Ringway server, in memory and on disk: under `ringway load`, under the Rust client, and with
//! many things to keep.

use std::process::Command;
use std::time::Duration;

use ringway_client::{
    Attribute, Batch, Client, FullPolicy, NewMessage, Options, QueueOptions, Tls,
};
use ringway_measure::floors::Throughput;
use ringway_measure::floors::disk::{growing_writes, synced_echo, synced_writes};
use ringway_measure::load::Settings;
use ringway_measure::runner::bare::of_latency;
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::process::{resident_bytes, written_bytes};
use ringway_measure::runner::server::{Folder, Server};
use ringway_measure::runner::subject::{Bench, Subject};
use ringway_protocol::record::RECORD_HEADER_BYTES;

use super::{failed, on_cpu, under_load, warm_up};

pub(super) const PAYLOAD: [u8; 100] = [0x5a; 100];
/// With these flags a shard sleeps as soon as it has no work, so that its CPU time is only work.
pub(super) const NO_SPIN: &[&str] = &["--spin", "0us"];
/// Batches of 256 on four connections, with enough in flight that neither side waits.
pub(super) const BATCHES: LoadRun =
    LoadRun { batch: 256, pipeline: 8, connections: 4, ..LoadRun::ROUND_TRIP };
/// Messages in one write of the log under [`BATCHES`]: half of those in flight. The server has one
/// write under way, and the requests that arrive meanwhile form the next one.
pub(super) const IN_A_WRITE: usize =
    (BATCHES.batch * BATCHES.pipeline * BATCHES.connections / 2) as usize;
/// Each connection waits for the reply to its batch.
const GROWING: LoadRun = LoadRun { batch: 900, pipeline: 1, connections: 8, ..BATCHES };
pub(super) const MESSAGE_BYTES: usize = PAYLOAD.len() + RECORD_HEADER_BYTES;
/// After so much load a server has written its first checkpoints and reuses its log files. Before
/// that it fills new files with zeros, which doubles the bytes that the disk writes.
const FIRST_FILES: Duration = Duration::from_secs(5);
/// A new server has prepared its log files when it has written nothing for this time.
const QUIET: Duration = Duration::from_millis(300);
const QUIET_TRIES_MAX: u32 = 200;
/// Messages of each put that fills a queue.
const FILLING_BATCH: usize = 1_000;

/// Starts a server with one shard. Like other systems, its whole process has one CPU.
pub(super) fn serve(bench: &Bench, flags: &[&str]) -> Result<Server, Failure> {
    Server::one_shard(&["taskset", "--cpu-list", &bench.cpus.server.to_string()], bench, flags)
}

/// A server with `--data`.
pub(super) struct Stored {
    /// Dropped before its folder.
    pub server: [Server; 1],
    pub folder: Folder,
}

impl Stored {
    pub fn start(bench: &Bench, flags: &[&str]) -> Result<Self, Failure> {
        let stored = Self::start_in(Folder::on_disk(bench)?, bench, flags)?;
        wait_for_log_files(bench, &stored.server[0]).map(|()| stored)
    }

    pub fn start_in(folder: Folder, bench: &Bench, flags: &[&str]) -> Result<Self, Failure> {
        let data = folder.data().display().to_string();
        Ok(Self { server: [serve(bench, &[&["--data", &data], flags].concat())?], folder })
    }
}

/// Waits until a new server has filled its spare log files, which is no cost of a message.
pub(super) fn wait_for_log_files(bench: &Bench, server: &Server) -> Result<(), Failure> {
    if bench.is_quick {
        return Ok(());
    }
    for _ in 0..QUIET_TRIES_MAX {
        let before = written_bytes(server.id())?;
        std::thread::sleep(QUIET);
        if written_bytes(server.id())? == before {
            return Ok(());
        }
    }
    Err(failed("the idle server does not stop writing"))
}

pub(super) fn connect(server: &Server) -> Result<Client, Failure> {
    Client::connect(server.address(), &Options::default()).map_err(failed)
}

/// Returns the options of a queue without consumers, which drops its oldest messages.
pub(super) fn dropping() -> QueueOptions {
    QueueOptions { bytes_max: 64 << 20, full_policy: FullPolicy::DropOldest, ..Default::default() }
}

/// Loads the first of `servers` with `ringway load`.
pub(super) fn drive(bench: &Bench, servers: &[Server], run: LoadRun) -> Result<Figures, Failure> {
    run.drive(bench, servers, |settings| Settings { warmup: warm_up(bench), ..settings })
}

/// Loads servers until they reuse their log files.
pub(super) fn fill_log_files(bench: &Bench, all: &[Server], run: LoadRun) -> Result<(), Failure> {
    if !bench.is_quick {
        run.drive(bench, all, |it| Settings {
            warmup: Duration::ZERO,
            duration: FIRST_FILES,
            ..it
        })?;
    }
    Ok(())
}

/// What a row does.
#[derive(Debug)]
pub(super) enum Work {
    /// A load on queues in memory.
    InMemory(LoadRun),
    /// A load on stored queues. It sleeps while it waits, like the plain writer: the host of a
    /// virtual machine may count the work of the disk among the machine's CPU time.
    OnDisk(LoadRun),
    /// A function, which starts its own servers.
    Run(fn(&Bench) -> Result<Figures, Failure>),
}

impl Subject for Work {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        self.measure_with(bench, &[])
    }
}

impl Work {
    /// Gives the server of a load these further flags. A function does not get them.
    pub fn measure_with(&self, bench: &Bench, flags: &[&str]) -> Result<Figures, Failure> {
        match *self {
            Self::InMemory(run) => {
                // A round trip has the default, with which the shard polls.
                let spin = if run.connections == 1 { &[] } else { NO_SPIN };
                drive(bench, &[serve(bench, &[spin, flags].concat())?], run)
            }
            Self::OnDisk(run) => {
                let stored = Stored::start(bench, &[NO_SPIN, flags].concat())?;
                fill_log_files(bench, &stored.server, LoadRun { wait: "block", ..BATCHES })?;
                drive(bench, &stored.server, LoadRun { wait: "block", ..run })
            }
            Self::Run(measure) => measure(bench),
        }
    }
}

/// Puts payloads of so many bytes into 8 stored queues that keep them all.
pub(super) fn growing(bench: &Bench, message_bytes: u32) -> Result<Figures, Failure> {
    let load_flags = &["--queues", "8", "--queue-bytes", "64GiB"];
    let run = LoadRun { message_bytes, load_flags, ..GROWING };
    let stored = Stored::start(bench, &[NO_SPIN, &["--memory", "1GiB"]].concat())?;
    drive(bench, &stored.server, LoadRun { wait: "block", ..run })
}

/// Does only the writes of [`growing`], each of which has half of the messages in flight.
pub(super) fn writes_of_growing(bench: &Bench, message_bytes: usize) -> Result<Figures, Failure> {
    let messages = (GROWING.batch * GROWING.connections / 2) as usize;
    let (folder, bytes) =
        (Folder::on_disk(bench)?, messages * (message_bytes + RECORD_HEADER_BYTES));
    let writes = || Ok(growing_writes(&folder.data(), bytes, bench.duration)?);
    let latency = on_cpu(bench.cpus.server, writes)?;
    let payloads = latency.count as f64 * (messages * message_bytes) as f64;
    let rate = payloads / bench.duration.as_secs_f64();
    Ok(of_latency(latency).with(Figure::BytesPerSecond, Some(rate)))
}

/// Returns a folder with the files of `ringway cert dev`.
pub(super) fn certificates(bench: &Bench) -> Result<Folder, Failure> {
    let folder = Folder::new()?;
    let made = Command::new(&bench.program).args(["cert", "dev"]).arg(folder.data()).output()?;
    if !made.status.success() {
        return Err(failed(String::from_utf8_lossy(&made.stderr)));
    }
    Ok(folder)
}

/// Puts batches over TLS.
pub(super) fn tls(bench: &Bench) -> Result<Figures, Failure> {
    let folder = certificates(bench)?;
    let [cert, key] =
        ["server.pem", "server-key.pem"].map(|name| folder.data().join(name).display().to_string());
    let server = serve(bench, &[&["--cert", &cert, "--key", &key], NO_SPIN].concat())?;
    let tls = Some(Tls { ca: Some(folder.data().join("ca.pem")), ..Tls::default() });
    BATCHES.drive(bench, &[server], |it| Settings { tls, warmup: warm_up(bench), ..it })
}

/// One thread sends single messages, which the Rust client gathers into batches.
pub(super) fn sender(bench: &Bench) -> Result<Figures, Failure> {
    let server = serve(bench, NO_SPIN)?;
    on_cpu(bench.cpus.client, || {
        let client = connect(&server)?;
        let sender = client.sender(client.declare("jobs", Some(dropping())).map_err(failed)?);
        let send = |time| {
            let one = |_| sender.send(&NewMessage::new(&PAYLOAD)).map(drop).map_err(failed);
            let sent = Throughput::of(time, || (0..1_000).try_for_each(one).map(|()| 1_000))?;
            sender.flush().map_err(failed).map(|_| sent.count)
        };
        send(warm_up(bench))?;
        under_load(&[server.id()], || send(bench.duration))
    })
}

/// Writes so many messages at a time to a file, and syncs each write.
pub(super) fn writes(bench: &Bench, messages: usize) -> Result<Figures, Failure> {
    let (folder, bytes) = (Folder::on_disk(bench)?, messages * MESSAGE_BYTES);
    let writes = || Ok(synced_writes(&folder.data(), bytes, bench.duration)?);
    let latency = on_cpu(bench.cpus.server, writes)?;
    let rate = latency.count as f64 * messages as f64 / bench.duration.as_secs_f64();
    Ok(of_latency(latency).with(Figure::MessagesPerSecond, Some(rate)))
}

/// The least that a server can do for one synced message.
pub(super) fn echo_with_sync(bench: &Bench) -> Result<Figures, Failure> {
    let folder = Folder::on_disk(bench)?;
    Ok(of_latency(synced_echo(&folder.data(), bench.cpus, MESSAGE_BYTES, bench.duration)?))
}

/// The resident memory of a waiting message with these attributes, without its payload.
pub(super) fn message_memory(bench: &Bench, with: &[Attribute<'_>]) -> Result<Figures, Failure> {
    let server = serve(bench, &[])?;
    let before = resident_bytes(server.id())?;
    let (client, mut batch) = (connect(&server)?, Batch::default());
    (0..FILLING_BATCH).try_for_each(|_| batch.push(with, &PAYLOAD)).map_err(failed)?;
    let queue = client.declare("jobs", None).map_err(failed)?;
    let puts = if bench.is_quick { 1 } else { 2_000_000 / FILLING_BATCH };
    (0..puts).try_for_each(|_| client.put_batch(queue, &batch).map(drop)).map_err(failed)?;
    drop(client);
    let more = resident_bytes(server.id())?.saturating_sub(before);
    let each = more as f64 / (puts * FILLING_BATCH) as f64;
    Ok(Figures::from([(Figure::BytesBeyondPayload, each - PAYLOAD.len() as f64)]))
}
