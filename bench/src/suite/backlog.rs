//! A backlog that is ten times as large as the server's memory: it is stored, restored after
//! `kill -9`, and consumed from the disk. `BACKLOG_MB` chooses another size.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use ringway_client::{Batch, Client, QueueOptions, TakeOptions};
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::process::{resident_bytes, written_bytes};
use ringway_measure::runner::server::Server;
use ringway_measure::runner::subject::Bench;

use super::server::{Stored, connect};
use super::{failed, on_cpu};

const FLAGS: &[&str] = &["--spin", "0us", "--memory", "256MiB"];
const PAYLOAD: [u8; 1_000] = [0x5a; 1_000];
const BATCH: u32 = 500;
const BACKLOG_MB: u64 = 2_500;
/// Threads that put or consume, each with one request in flight.
const THREADS: u64 = 8;
/// Bytes of a take. It and its acknowledgement each wait for a sync, so with the default of 256 KiB
/// the consumers would measure the disk's latency.
const TAKE_BYTES: u32 = 1 << 20;
/// The pause between two puts to the other queue.
const PAUSE: Duration = Duration::from_millis(10);
/// How long after its last acknowledgement the space of an empty queue is measured.
const SETTLING: Duration = Duration::from_secs(30);

/// Measures the whole life of a backlog.
pub(super) fn life(bench: &Bench) -> Result<Figures, Failure> {
    let megabytes = std::env::var("BACKLOG_MB").map_or(Ok(BACKLOG_MB), |it| it.parse());
    let bytes = if bench.is_quick { 4 } else { megabytes.map_err(failed)? } * 1_000_000;
    let batches = bytes / THREADS / (u64::from(BATCH) * PAYLOAD.len() as u64);
    let Stored { folder, server } = Stored::start(bench, FLAGS)?;
    let data = folder.data();
    let filled = on_cpu(bench.cpus.client, || fill(&server[0], &data, batches))?;
    let written = written_bytes(server[0].id())?;
    drop(server);

    let began = Instant::now();
    let again = Stored::start_in(folder, bench, FLAGS)?;
    let start = began.elapsed();
    let reading = read_files(&data)?;
    forget_files(&data)?;
    let began = Instant::now();
    on_cpu(bench.cpus.client, || consume(&again.server[0], batches * u64::from(BATCH)))?;
    let consuming = began.elapsed();
    let memory = filled.memory.max(resident_bytes(again.server[0].id())?);
    thread::sleep(if bench.is_quick { Duration::ZERO } else { SETTLING });
    Ok(Figures::from([
        (Figure::WrittenPerByte, written as f64 / bytes as f64),
        (Figure::SpacePerByte, filled.space as f64 / bytes as f64),
        (Figure::MaxNs, filled.longest.as_nanos() as f64),
        (Figure::ResidentBytes, memory as f64),
        (Figure::StartNs, start.as_nanos() as f64),
        (Figure::Ratio, reading.as_secs_f64() / consuming.as_secs_f64()),
        (Figure::DiskBytes, space(&data)? as f64),
    ]))
}

/// The highest values while the backlog grew.
#[derive(Default)]
struct Peaks {
    space: u64,
    memory: u64,
    /// The time of a put to another queue.
    longest: Duration,
}

/// Lets each thread put so many batches.
fn fill(server: &Server, data: &Path, batches: u64) -> Result<Peaks, Failure> {
    let (client, mut batch) = (connect(server)?, Batch::default());
    (0..BATCH).try_for_each(|_| batch.push(&[], &PAYLOAD)).map_err(failed)?;
    let options = QueueOptions { bytes_max: 1 << 40, messages_max: 1 << 31, ..Default::default() };
    let queue = client.declare("backlog", Some(options)).map_err(failed)?;
    let other = client.declare("other", None).map_err(failed)?;
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let watch = scope.spawn(|| {
            let mut peaks = Peaks::default();
            loop {
                let (was_over, began) = (is_over.load(Ordering::Relaxed), Instant::now());
                client.put(other, &["small"]).map_err(failed)?;
                peaks.longest = peaks.longest.max(began.elapsed());
                peaks.space = peaks.space.max(space(data)?);
                if was_over {
                    return Ok(Peaks { memory: resident_bytes(server.id())?, ..peaks });
                }
                thread::sleep(PAUSE);
            }
        });
        let put = in_threads(server, |client| {
            (0..batches).try_for_each(|_| client.put_batch(queue, &batch).map(drop).map_err(failed))
        });
        is_over.store(true, Ordering::Relaxed);
        put.and(watch.join().expect("it does not panic"))
    })
}

/// Lets each thread take and acknowledge so many messages.
fn consume(server: &Server, messages: u64) -> Result<(), Failure> {
    in_threads(server, |client| {
        let (queue, mut left) = (client.open("backlog").map_err(failed)?, messages);
        while left > 0 {
            let messages_max = left.min(2 * u64::from(BATCH)) as u32;
            let wait = Duration::from_secs(10);
            let options =
                TakeOptions { messages_max, bytes_max: TAKE_BYTES, wait, ..TakeOptions::default() };
            let taken = client.take(queue, &options).map_err(failed)?;
            if taken.is_empty() {
                return Err(failed("the server has not restored all messages"));
            }
            client.ack(&taken, &[taken.all()]).map_err(failed)?;
            left -= u64::from(taken.count());
        }
        Ok(())
    })
}

fn in_threads(
    server: &Server,
    work: impl Fn(&Client) -> Result<(), Failure> + Sync,
) -> Result<(), Failure> {
    thread::scope(|scope| {
        let all = Vec::from_iter((0..THREADS).map(|_| scope.spawn(|| work(&connect(server)?))));
        all.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))
    })
}

fn files(data: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = fs::read_dir(data)?.map(|it| Ok(it?.path())).collect::<io::Result<Vec<_>>>()?;
    files.sort();
    Ok(files)
}

/// Returns the bytes that the files occupy. The server may delete some meanwhile.
fn space(data: &Path) -> io::Result<u64> {
    Ok(files(data)?.iter().flat_map(fs::metadata).map(|file| 512 * file.blocks()).sum())
}

/// Returns how long it takes to read all files from the disk.
fn read_files(data: &Path) -> io::Result<Duration> {
    forget_files(data)?;
    let (began, mut buffer) = (Instant::now(), vec![0; 1 << 20]);
    for mut file in files(data)?.iter().flat_map(File::open) {
        while file.read(&mut buffer)? > 0 {}
    }
    Ok(began.elapsed())
}

/// Removes the files from the page cache.
fn forget_files(data: &Path) -> io::Result<()> {
    for file in files(data)? {
        let input = format!("if={}", file.display());
        Command::new("dd").args([&input, "iflag=nocache", "count=0"]).output()?;
    }
    Ok(())
}
