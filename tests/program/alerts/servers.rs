//! Alerts about a single server and its host.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::{Duration, SystemTime};

use ringway_client::{Client, Code, Options, TakeOptions};

use super::recording::curl;
use super::{Recording, Scrape};
use crate::command::{Server, free_address, without_settings};
use crate::traces::collector::Collector;
use crate::traces::put_traced;

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringway");

#[ignore = "needs promtool"]
#[test]
fn one_restart_raises_nothing_but_many_do_and_so_does_an_end() {
    let address = free_address();
    let start = || Server::start(&["--shards=1", "--spin=0s", "--listen", &address]);
    let server = start();
    server.queue(&["declare", "jobs"]).well();
    let client = server.client();
    client.put(client.open("jobs").expect("it exists"), &["a"]).expect("put");
    let old = Scrape::when(&[&address], |it| it.sum("uptime_seconds") > 0.5);
    server.signal("TERM");
    assert_eq!(Scrape::of(&[&address]).sum("scrape_complete"), 1.0, "it answers while it drains");
    drop(server);
    let down = Scrape::of(&[&address]);
    let _server = start();
    let new = Scrape::of(&[&address]);
    let later =
        Scrape::when(&[&address], |it| it.sum("uptime_seconds") > new.sum("uptime_seconds"));
    let up = || Recording::of(&later);
    up().then(&[old, down.clone()]).then_for_long(&new).fires(&[]);
    up().then_for_long(&down).fires(&["RingwayDown"]);
    let crash = [down, new, later.clone()];
    (0..5).fold(up(), |recording, _| recording.then(&crash)).fires(&["RingwayRestarts"]);
}

#[ignore = "needs promtool"]
#[test]
fn too_many_connections() {
    let flags = ["--shards=1", "--spin=0s", "--connections-max=2", "--greeting-timeout=5m"];
    let server = Server::start(&flags);
    let _occupied = [(); 2].map(|()| TcpStream::connect(&server.address).expect("it listens"));
    let refusing = Scrape::when(&[&server.address], |it| {
        it.entries("connections_refused") > 0 && it.sum("scrape_complete") == 1.0
    });
    Recording::of(&refusing).fires(&["RingwayTooManyConnections"]);
}

#[ignore = "needs promtool"]
#[test]
fn a_quota_that_is_used_up() {
    let server = Server::start(&["--shards=1", "--spin=0s", "--quota=jobs=1,0"]);
    server.queue(&["declare", "jobs"]).well();
    server.queue(&["put", "jobs", "a", "--delay=1h"]).well();
    let scrape = || Scrape::when(&[&server.address], |it| it.sum("scrape_complete") == 1.0);
    let before = scrape();
    server.queue(&["put", "jobs", "b"]).one_line(1);
    let after = scrape();
    Recording::of(&before).then_for_long(&after).fires(&[]);
    let lasting = Scrape::when(&[&server.address], |it| {
        server.queue(&["put", "jobs", "b"]).one_line(1);
        std::thread::sleep(Duration::from_millis(500));
        it.entries("quota_exceeded") > 0
    });
    Recording::of(&lasting).fires(&["RingwayQuotaExceeded"]);
}

#[ignore = "needs promtool"]
#[test]
fn too_little_memory() {
    let server = Server::start(&["--shards=1", "--spin=0s", "--memory=64MiB"]);
    let (client, before) = (server.client(), Scrape::of(&[&server.address]));
    let refused = client.declare("jobs", None).and_then(|jobs| {
        // Messages that nothing takes would raise another alert.
        server.queue(&["pause", "jobs", "takes"]).well();
        (0..500).try_for_each(|_| client.put(jobs, &vec![vec![7; 60_000]; 12]).map(drop))
    });
    assert_eq!(refused.expect_err("memory is short").code(), Some(Code::Overloaded));
    let after = Scrape::when(&[&server.address], |it| it.entries("memory_short") > 0);
    Recording::repeating(&before, &after).fires(&["RingwayShortOfMemory"]);
}

#[ignore = "needs promtool"]
#[test]
fn another_process_on_the_cpu_of_a_shard() {
    let cpus = ringway_shards::machine::affinity::allowed_cpus().expect("there is /proc");
    let cpu = cpus[0].to_string();
    let mut nice = without_settings(Command::new("nice"));
    nice.args(["-n", "5", PROGRAM]);
    let server = Server::start_as(nice, &["--cpus", &cpu, "--spin=0s"]);
    let (client, mut before) = (server.client(), Scrape::of(&[&server.address]));
    let queue = client.declare("jobs", None).expect("made");
    let mut last = Scrape::of(&[&server.address]);
    let after = Scrape::when(&[&server.address], |now| {
        before = std::mem::replace(&mut last, now.clone());
        let grown = |metric| now.sum(metric) - before.sum(metric);
        if grown("cpu_taken_seconds_total") > 0.12 * grown("uptime_seconds") {
            return true;
        }
        let hog = ["-c", &cpu, "timeout", "0.7", "sh", "-c", "while :; do :; done"];
        let mut hog = Command::new("taskset").args(hog).spawn().expect("taskset is there");
        while hog.try_wait().expect("our child").is_none() {
            client.put(queue, &vec![vec![7; 60_000]; 12]).expect("put");
            client.purge(queue).expect("purged");
        }
        false
    });
    // The tests of `vitals` cover how long these have to last.
    for (cause, alert) in [("cpu_taken", "RingwayCpuTaken"), ("hot_shard", "RingwayShardSaturated")]
    {
        Recording::of(&after.with(["attention_subjects", cause], 1.0)).with(cause).fires(&[alert]);
    }
}

#[ignore = "needs promtool"]
#[test]
fn a_key_that_cannot_be_loaded() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [cert, key] = ["cert", "key"].map(|name| format!("{}/{name}", folder.path().display()));
    let pair = rcgen::KeyPair::generate().expect("a key");
    let fields = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
    fs::write(&cert, fields.self_signed(&pair).expect("signed").pem()).expect("written");
    fs::write(&key, pair.serialize_pem()).expect("written");
    let server = Server::start(&["--shards=1", "--spin=0s", "--cert", &cert, "--key", &key]);
    let url = format!("https://{}/metrics", server.address);
    let page = || curl(&["--cacert", &cert, &url]).expect("it answers");
    let warns = || page().lines().any(|it| it.contains("reload_failed") && !it.ends_with(" 0"));
    fs::write(&key, "no key").expect("written");
    crate::waiting::until("the server has tried the file", warns);
    Recording::of(&Scrape::of_page("server", Some(&page()))).fires(&["RingwayReloadFailed"]);
    fs::write(&key, pair.serialize_pem()).expect("written");
    crate::waiting::until("the warning ends", || !warns());
}

#[ignore = "needs promtool"]
#[test]
fn a_certificate_that_is_not_renewed() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let [cert, key] = ["cert", "key"].map(|name| format!("{}/{name}", folder.path().display()));
    let scrape = |hours_old: u64, hours_left: u64| {
        let mut fields = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
        let (now, hours) = (SystemTime::now(), |hours| Duration::from_secs(3_600 * hours));
        fields.not_before = (now - hours(hours_old)).into();
        fields.not_after = (now + hours(hours_left)).into();
        let pair = rcgen::KeyPair::generate().expect("a key");
        fs::write(&cert, fields.self_signed(&pair).expect("signed").pem()).expect("written");
        fs::write(&key, pair.serialize_pem()).expect("written");
        let server = Server::start(&["--shards=1", "--spin=0s", "--cert", &cert, "--key", &key]);
        let page = curl(&["--cacert", &cert, &format!("https://{}/metrics", server.address)]);
        Scrape::of_page("server", Some(&page.expect("it answers")))
    };
    Recording::of(&scrape(16, 8)).fires(&[]);
    Recording::of(&scrape(85 * 24, 5 * 24)).fires(&["RingwayCertificateExpires"]);
}

/// Starts a server in namespaces where the folder `disk` is a file system of this size.
pub fn serve_on_disk_of(size: &str, disk: &str) -> Server {
    let line = format!("mount -t tmpfs -o size={size} tmpfs {disk} && exec \"$0\" \"$@\"");
    let mut command = without_settings(Command::new("unshare"));
    command.args(["--map-root-user", "--mount", "sh", "-c", &line, PROGRAM]);
    Server::start_as(command, &["--shards=1", "--spin=0s", "--data", &format!("{disk}/data")])
}

#[ignore = "needs promtool and namespaces"]
#[test]
fn a_disk_that_fills_up_until_nothing_is_answered() {
    const FREE: &str = "disk_low";
    let folder = tempfile::tempdir().expect("a temporary folder");
    let disk = folder.path().display().to_string();
    let on_disk_of = |size| serve_on_disk_of(size, &disk);
    let server = on_disk_of("194m");
    let free = |it: &Scrape| it.sum("disk_free_bytes") / f64::from(1 << 20);
    let roomy = Scrape::when(&[&server.address], |it| free(it) > 190.0);
    Recording::of(&roomy).with(FREE).fires(&[]);
    let other = format!("/proc/{}/root{disk}/other", server.pid());
    fs::write(other, vec![0; 184 << 20]).expect("there is room");
    let tight = Scrape::when(&[&server.address], |it| it.entries(FREE) > 0);
    Recording::of(&tight).with(FREE).fires(&["RingwayDiskAlmostFull"]);

    let server = on_disk_of("5m");
    let other = format!("/proc/{}/root{disk}/other", server.pid());
    fs::write(other, vec![0; 5 << 20]).expect_err("it takes all room");
    let full = Scrape::when(&[&server.address], |it| it.entries("disk_full") > 0);
    Recording::of(&full).with(FREE).fires(&["RingwayDiskFull"]);

    let server = on_disk_of("24m");
    let third = format!("/proc/{}/root{disk}/data/log-0000000003-0.ringway.new", server.pid());
    fs::create_dir(third).expect("it keeps the server from creating that file");
    // These queues fill two log files. Replies then wait as for a disk that stalls.
    for number in 0..32 {
        let client = Client::new(&server.address, &Options::default());
        let declare =
            move |count| client.declare(&format!("{number:x>200}-{count}"), None).map(drop);
        // The thread ends with the server.
        std::thread::spawn(move || (0..1_000).try_for_each(declare));
    }
    let stalled = Scrape::when(&[&server.address], |it| it.sum("scrape_complete") == 0.0);
    Recording::of(&stalled).fires(&["RingwayDiskFull", "RingwayNotAnswering"]);
}

#[ignore = "needs promtool"]
#[test]
fn a_disk_that_changes_a_payload() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().display().to_string();
    let server = Server::start(&["--shards=1", "--spin=0s", "--memory=64MiB", "--data", &data]);
    let (client, batch) = (server.client(), vec![vec![7_u8; 10_000]; 50]);
    let queue = client.declare("jobs", None).expect("declared");
    // The first of these do not stay in memory.
    (0..80).for_each(|_| drop(client.put(queue, &batch).expect("put")));
    assert_eq!(Scrape::of(&[&server.address]).sum("disk_damaged"), 0.0);
    let log = folder.path().join("log-0000000001-0.ringway");
    let log = fs::File::options().write(true).open(log).expect("the first log file");
    log.write_all_at(&[8; 100], 2 << 20).expect("it is writable");
    let wait = Duration::from_secs(10);
    let options = TakeOptions { messages_max: 100, wait, ..TakeOptions::default() };
    for _ in 0..40 {
        let taken = client.take(queue, &options).expect("taken");
        assert!(taken.messages().all(|message| message.record.payload == batch[0]));
    }
    client.delete(queue).expect("deleted");
    let damaged = Scrape::when(&[&server.address], |it| it.entries("disk_damaged") > 0);
    Recording::of(&damaged).fires(&["RingwayDiskDamaged"]);
}

#[ignore = "needs promtool"]
#[test]
fn a_collector_that_refuses_spans() {
    let collector = Collector::start(&["200 OK|{}", "401 No"]);
    let server = Server::start(&["--shards=1", "--spin=0s", "--otlp", &collector.url]);
    let (client, idle) = (server.client(), Scrape::of(&[&server.address]));
    let [sent, lost] = ["spans_exported_total", "spans_dropped_total"].map(|metric| {
        put_traced(&client, "jobs", 1);
        client.purge(client.open("jobs").expect("it exists")).expect("purged");
        Scrape::when(&[&server.address], |it| it.sum(metric) > 0.0)
    });
    Recording::repeating(&idle, &sent).fires(&[]);
    Recording::of(&sent).then_for_long(&lost).fires(&[]);
    Recording::repeating(&sent, &lost).fires(&["RingwaySpansLost"]);
}
