//! `ringway serve --data`: what a killed or stopped server has stored is there after a restart.

mod clocks;
mod deleted;
mod disks;
mod full;
pub mod history;
mod instances;
mod killed;
mod large;
mod levels;
mod memory;
mod order;
mod partitions;
mod private;
mod repair;
mod restored;
mod room;
mod sample;
mod shapes;
mod unfit;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ringway_client::{Batch, Client, Level, NewMessage, QueueId, QueueOptions, TakeOptions};
use ringway_shards::queue::StoreConfig;
use ringway_shards::queue::partitions::Partitions;
use ringway_shards::queue::stores::Stores;
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::files::{FileSizes, open_files};
use ringway_shards::storage::folder::Folder;
use ringway_shards::storage::recovery::{Progress, recover};
use tempfile::TempDir;

use crate::command::{Server, run};
use crate::waiting::within;

/// Bytes that are examined at once.
const BLOCK: usize = 64 << 10;
/// A block that was not used.
static EMPTY: [u8; BLOCK] = [0; BLOCK];
/// Bytes of the header of a log file.
const HEADER_BYTES: usize = 64;
/// Zeros that stay at the end of a log file, because its last change can end with some.
const ZEROS: usize = 512;

/// A data directory, which several servers use one after the other.
struct Data {
    folder: TempDir,
}

impl Data {
    fn new() -> Self {
        Self { folder: tempfile::tempdir().expect("a temporary folder") }
    }

    fn path(&self) -> &Path {
        self.folder.path()
    }

    /// Starts a server with this directory.
    fn serve(&self, arguments: &[&str]) -> Server {
        let path = self.path().to_str().expect("a plain path");
        Server::start(&[&["--data", path], arguments].concat())
    }

    /// Kills a server, and removes the unused ends of its log files, so that the next start reads
    /// less.
    fn kill(&self, server: Server) {
        drop(server);
        shorten_logs(self.path());
    }
}

/// The log files of a directory, in order.
fn logs(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("the test's own folder");
    let paths = entries.map(|entry| entry.expect("it can be listed").path());
    let is_log = |path: &PathBuf| {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        name.starts_with("log-") && name.ends_with(".ringway")
    };
    let mut logs: Vec<PathBuf> = paths.filter(is_log).collect();
    logs.sort();
    logs
}

/// Cuts off the zeros at the ends of log files, and deletes files without an entry.
fn shorten_logs(folder: &Path) {
    for path in logs(folder) {
        let file = File::options().read(true).write(true).open(&path).expect("the test's own file");
        let bytes = file.metadata().expect("it is open").len() as usize;
        let (mut end, mut block) = (bytes, vec![0; BLOCK]);
        while end > 0 {
            let start = end.saturating_sub(BLOCK);
            let block = &mut block[..end - start];
            file.read_exact_at(block, start as u64).expect("it has these bytes");
            // Without optimization, comparing is much faster than searching.
            if *block != EMPTY[..block.len()]
                && let Some(last) = block.iter().rposition(|byte| *byte != 0)
            {
                end = start + last + 1;
                break;
            }
            end = start;
        }
        if end <= HEADER_BYTES {
            fs::remove_file(&path).expect("the test's own file");
        } else {
            file.set_len(bytes.min(end + ZEROS) as u64).expect("the test's own file");
        }
    }
}

/// Turns all log files into a checkpoint, as a server does when it has many of them.
pub fn write_checkpoints(folder: &Path) {
    let folder = Arc::new(Folder::open_existing(folder).expect("a data directory"));
    let defaults = QueueOptions { level: Level::Durable, ..QueueOptions::default() };
    let store = StoreConfig::for_checkpoints(defaults, folder.seed());
    let sizes = FileSizes { log_bytes: 4_096, checkpoint_bytes: 1 };
    let archive = Archive::open(folder, sizes).expect("a valid directory");
    let partitions = Partitions::new(archive.folder().partitions(), 1);
    let mut stores = Stores::new(partitions, 0, store);
    recover(&archive, 0, &mut stores, &Progress::default()).expect("a valid directory");
    let opened = open_files(&archive, 1, store).expect("there is room");
    let (_preparing, mut checkpointing, _files) = opened;
    assert!(checkpointing.step(), "there are log files");
    // Later checkpoints copy the payloads out of the old files.
    (0..30).for_each(|_| _ = checkpointing.step());
}

/// Takes and acknowledges messages until the queue has stayed empty for a while. Returns their
/// payloads.
fn drain(client: &Client, queue: QueueId, wait: Duration) -> Vec<String> {
    let options = TakeOptions { messages_max: 100, wait, ..TakeOptions::default() };
    let mut payloads = Vec::new();
    loop {
        let taken = client.take(queue, &options).expect("taken");
        if taken.is_empty() {
            return payloads;
        }
        let text = |payload: &[u8]| String::from_utf8_lossy(payload).into_owned();
        payloads.extend(taken.messages().map(|message| text(message.record.payload)));
        let settled = client.ack(&taken, &[taken.all()]).expect("settled").settled;
        assert_eq!(settled, taken.count());
    }
}

/// Changes two bits in the first place of a directory's files that has these bytes.
pub fn damage(folder: &Path, bytes: &[u8]) {
    // A repair would correct one bit.
    flip(folder, bytes, 0b11);
}

/// Like [`damage`], and changes these bits.
pub fn flip(folder: &Path, bytes: &[u8], bits: u8) {
    let paths = fs::read_dir(folder).expect("the test's own folder").flatten().map(|it| it.path());
    for path in paths.filter(|path| path.extension().is_some_and(|it| it == "ringway")) {
        let stored = fs::read(&path).unwrap_or_default();
        if let Some(at) = stored.windows(bytes.len()).position(|window| window == bytes) {
            let file = File::options().write(true).open(&path).expect("the test's own file");
            return file.write_all_at(&[bytes[0] ^ bits], at as u64).expect("it has this byte");
        }
    }
    panic!("no file has these bytes");
}

fn batch_of(message: &NewMessage<'_>) -> Batch {
    let mut batch = Batch::default();
    batch.add(message).expect("a valid message");
    batch
}

/// Waits until a queue exists and has a message.
fn wait_for_message(client: &Client, name: &str) {
    let shown = || client.open(name).and_then(|queue| client.peek(queue, 1));
    within(&format!("{name} has a message"), Duration::from_secs(10), || {
        shown().is_ok_and(|shown| !shown.is_empty())
    });
}

#[test]
fn a_stopped_server_keeps_its_messages_and_ends_at_once() {
    let data = Data::new();
    let server = data.serve(&["--shards", "1", "--drain", "1m", "--strict-drain"]);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    client.put(queue, &["one", "two", "three"]).expect("put");
    let started = Instant::now();
    server.signal("TERM");
    let (status, said) = server.ended();
    assert_eq!(status.code(), Some(0), "{said}");
    assert!(started.elapsed() < Duration::from_secs(20), "it waited for consumers");
    assert!(!said.contains("lost"), "{said}");
    let server = data.serve(&["--shards", "1"]);
    let client = server.client();
    let queue = client.open("jobs").expect("it was stored");
    assert_eq!(drain(&client, queue, Duration::ZERO), ["one", "two", "three"]);
}

#[test]
fn a_directory_that_cannot_be_used_is_named() {
    let data = Data::new();
    let path = data.path().to_str().expect("a plain path");
    let flags = ["--shards", "1", "--until-stdin-ends", "--data", path];
    let serve = || run(&[&["serve", "--listen", "127.0.0.1:0"], &flags[..]].concat());
    fs::write(data.path().join("notes"), "mine").expect("there is room");
    let said = serve().one_line(78);
    assert!(said.contains(path) && said.contains("choose an empty one"), "{said}");
    fs::remove_file(data.path().join("notes")).expect("it is there");
    let server = data.serve(&["--shards", "1"]);
    let said = serve().one_line(78);
    assert!(said.contains(path) && said.contains("another server"), "{said}");
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    for payload in ["one", "two", "three"] {
        client.put(queue, &[payload]).expect("put");
    }
    data.kill(server);
    let log = logs(data.path()).remove(0);
    let mut bytes = fs::read(&log).expect("it was written");
    let changed = bytes.windows(3).position(|window| window == b"one").expect("it was stored");
    bytes[changed] = b'x';
    fs::write(&log, bytes).expect("there is room");
    let said = serve().one_line(78);
    assert!(said.contains(log.to_str().expect("a plain path")), "{said}");
    assert!(said.contains("damaged at byte") && said.contains("ringway data repair"), "{said}");
}
