//! A restart after a step of the wall clock changes no deadline, and repeats no sequence.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringway_client::{Level, NewMessage, QueueOptions};

use super::{Data, batch_of, drain, wait_for_message, write_checkpoints};
use crate::command::{Finished, Server, ringway};

/// A library that sets the wall clock back while the file `behind` exists. With the file `slept`,
/// the clocks show a suspension of the machine.
const WRONG_CLOCK: &str = r#"
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (clock == CLOCK_REALTIME && access("behind", F_OK) == 0) now->tv_sec -= SECONDS;
    int counts_sleep = clock == CLOCK_REALTIME || clock == CLOCK_BOOTTIME;
    if (counts_sleep && access("slept", F_OK) == 0) now->tv_sec += SECONDS;
    return result;
}
"#;

fn serve_behind(data: &Data, folder: &Path, seconds: u32) -> Server {
    let file = |name| folder.join(name);
    fs::write(file("clock.c"), WRONG_CLOCK).expect("the test's own folder");
    fs::write(file("behind"), "").expect("the test's own folder");
    let (mut compiler, mut command) = (Command::new("cc"), ringway());
    compiler.current_dir(folder).args(["-shared", "-fPIC", "-o", "clock.so", "clock.c"]);
    compiler.arg(format!("-DSECONDS={seconds}"));
    Finished::new(compiler.output().expect("cc is there")).well();
    command.current_dir(folder).env("LD_PRELOAD", file("clock.so"));
    let path = data.path().to_str().expect("a plain path");
    Server::start_as(command, &["--data", path, "--shards", "1"])
}

#[test]
fn a_correction_of_the_clock_is_not_taken_for_downtime() {
    let (data, folder) = (Data::new(), tempfile::tempdir().expect("a temporary folder"));
    let server = serve_behind(&data, folder.path(), 7_200);

    let after = |delay| batch_of(&NewMessage::new("later").delay(delay));
    let options = QueueOptions { ttl_ms: 3_600_000, ..QueueOptions::default() };
    let queue = server.client().declare("jobs", Some(options)).expect("declared");
    server.client().put(queue, &["fresh"]).expect("put");
    server.client().put_batch(queue, &after(Duration::from_secs(3_600))).expect("put");
    fs::remove_file(folder.path().join("behind")).expect("the test's own file");
    // This changes no queue, but a reply after the turn that has seen the step waits for its sync.
    for _ in 0..3 {
        server.client().open("jobs").expect("it is there");
    }
    data.kill(server);
    write_checkpoints(data.path());

    let server = data.serve(&["--shards", "2"]);
    let client = server.client();
    let soon = client.declare("soon", None).expect("declared");
    client.put_batch(soon, &after(Duration::from_millis(50))).expect("put");
    wait_for_message(&client, "soon");
    assert_eq!(drain(&client, queue, Duration::ZERO), ["fresh"]);
    assert_eq!(client.stat_queue(queue).expect("figures").get(0, "scheduled"), 1);
}

#[test]
fn unsynced_sequences_are_skipped_only_after_a_restart_of_the_host() {
    let (data, folder) = (Data::new(), tempfile::tempdir().expect("a temporary folder"));
    let options = QueueOptions { level: Level::Written, ..QueueOptions::default() };
    let put = |server: Server| {
        let queue = server.client().declare("jobs", Some(options)).expect("declared");
        let sequence = server.client().put(queue, &["job"]).expect("put").first_sequence;
        data.kill(server);
        sequence
    };
    // No host has been running for ten years.
    assert_eq!(put(serve_behind(&data, folder.path(), 10 * 365 * 86_400)), 0);
    let skipped = put(data.serve(&[]));
    assert!(skipped > 100_000_000);
    assert_eq!(put(data.serve(&[])), skipped + 1);
    write_checkpoints(data.path());
    let server = data.serve(&[]);
    let queue = server.client().open("jobs").expect("it exists");
    assert_eq!(drain(&server.client(), queue, Duration::ZERO), ["job"; 3]);
}

#[test]
fn a_suspension_ends_delays_and_times_to_live() {
    let (data, folder) = (Data::new(), tempfile::tempdir().expect("a temporary folder"));
    let server = serve_behind(&data, folder.path(), 7_200);
    server.queue(&["declare", "jobs"]).well();
    server.queue(&["put", "jobs", "stale", "--ttl", "1h"]).well();
    server.queue(&["put", "jobs", "due", "--delay", "1h"]).well();
    fs::write(folder.path().join("slept"), "").expect("the test's own folder");
    // The kernel knows nothing of this sleep, so only requests wake the shard.
    let take = || Some(server.queue(&["take", "jobs", "--ack"]).stdout).filter(|it| !it.is_empty());
    assert_eq!(crate::waiting::found("the delay ends", take), "due\n");
}

/// The clock that counts sleep is ahead of the other one after a suspension, as it is here.
#[ignore = "needs namespaces"]
#[test]
fn alarms_ring_on_a_machine_that_has_slept() {
    for driver in ["auto", "epoll"] {
        let mut woken = crate::command::without_settings(Command::new("unshare"));
        woken.args(["--map-root-user", "--time", "--boottime=86400", "--fork", "--kill-child"]);
        woken.arg(env!("CARGO_BIN_EXE_ringway"));
        let server = Server::start_as(woken, &["--shards=1", "--spin=0s", "--driver", driver]);
        server.queue(&["declare", "jobs"]).well();
        server.queue(&["put", "jobs", "x", "--delay", "500ms"]).well();
        assert_eq!(server.queue(&["take", "jobs", "--wait", "30s", "--ack"]).well(), "x\n");
    }
}
