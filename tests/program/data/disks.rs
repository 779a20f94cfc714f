//! Real file systems that are full, read-only, or that fail. Each server mounts a disk image in a
//! mount namespace of its own, which ends with it.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use ringway_client::{Code, Error, Level, Options, QueueOptions, TakeOptions};
use tempfile::TempDir;

use super::drain;
use crate::command::{Finished, Server, free_address, run, without_settings};
use crate::waiting::{succeeds, within};

/// Longer than a server takes to notice that its disk has room again.
const PATIENCE: Duration = Duration::from_secs(30);
/// A disk that is quickly filled.
const SMALL_BYTES: u64 = 196 << 20;
/// The file systems, and the smallest size that each accepts.
const SYSTEMS: [(&str, u64); 2] = [("ext4", 0), ("xfs", 300 << 20)];
/// More than all servers of a test need.
const LARGE_BYTES: u64 = 1 << 30;
/// How long messages are put before the disk fails.
const WORKING: Duration = Duration::from_millis(300);
/// How long a put may take. The client does not know that the server will not come back.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Mounts the image `$1` at `$2` with the options `$3`, and runs the other arguments there.
const MOUNTED: &str = r#"
    until why=$(mount -o "loop,$3" "$1" "$2" 2>&1); do
        # The kernel may still be ending the mount of the server before.
        case $why in *busy*) sleep 0.1 ;; *) echo "$why" >&2; exit 32 ;; esac
    done
    shift 3 && exec "$@""#;
/// Ends all access of a file system to its disk at once, as a power failure does. The number is
/// that of EXT4_IOC_SHUTDOWN and XFS_IOC_GOINGDOWN.
const CUT_OFF: &str = "import fcntl, os, sys; \
    fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, b'\\2\\0\\0\\0')";

/// Lets a file system wait with all writes, as a disk does that hangs, until stdin ends (FIFREEZE
/// and FITHAW).
const HANGS: &str = "import fcntl, os, sys; disk = os.open(sys.argv[1], os.O_RDONLY); \
    fcntl.ioctl(disk, 0xC0045877, 0); print('waits', flush=True); sys.stdin.read(); \
    fcntl.ioctl(disk, 0xC0045878, 0)";

/// An image with a file system.
struct Disk {
    folder: TempDir,
}

impl Disk {
    /// Creates an image with each file system.
    fn all(bytes: u64) -> impl Iterator<Item = Self> {
        SYSTEMS.into_iter().map(move |(system, least)| Self::new(system, bytes.max(least)))
    }

    fn new(system: &str, bytes: u64) -> Self {
        let disk = Self { folder: tempfile::tempdir().expect("a temporary folder") };
        let image = std::fs::File::create(disk.image()).expect("the test's own file");
        image.set_len(bytes).expect("it can be sparse");
        std::fs::create_dir(disk.path()).expect("the test's own folder");
        let made = Command::new(format!("mkfs.{system}")).arg("-q").arg(disk.image()).output();
        Finished::new(made.expect("mkfs is installed")).well();
        Finished::new(disk.command("rw", "true").output().expect("unshare is installed")).well();
        disk
    }

    fn image(&self) -> PathBuf {
        self.folder.path().join("image")
    }

    /// Where the servers mount it.
    fn path(&self) -> PathBuf {
        self.folder.path().join("disk")
    }

    /// A command that runs `program` in a namespace where the disk is mounted.
    fn command(&self, options: &str, program: &str) -> Command {
        let mut command = without_settings(Command::new("unshare"));
        command.args(["--mount", "sh", "-c", MOUNTED, "sh"]);
        command.arg(self.image()).arg(self.path()).args([options, program]);
        command
    }

    /// A Python script that gets the path of the disk, in the namespace of a server.
    fn script(&self, server: &Server, script: &str) -> Command {
        let mut enter = Command::new("nsenter");
        enter.args(["--mount", "--target", &server.pid().to_string(), "python3", "-c", script]);
        enter.arg(self.path());
        enter
    }

    fn arguments(&self) -> [String; 4] {
        let queues = self.path().join("queues").display().to_string();
        ["--shards".to_owned(), "1".to_owned(), "--data".to_owned(), queues]
    }

    fn serve(&self) -> Server {
        let arguments = self.arguments();
        let program = env!("CARGO_BIN_EXE_ringway");
        Server::start_as(self.command("rw", program), &arguments.each_ref().map(String::as_str))
    }

    /// Blocks that this server frees refill those that ext4 reserves for root.
    fn serve_as_user(&self, flags: &[&str]) -> Server {
        let program = self.folder.path().join("ringway");
        if !program.exists() {
            let mut prepare = self.command("rw", "sh");
            prepare.args(["-c", r#"cp "$0" "$1" && chmod 755 "$2" && chown 2000100 "$3""#]);
            prepare.arg(env!("CARGO_BIN_EXE_ringway")).arg(&program).arg(self.folder.path());
            Finished::new(prepare.arg(self.path()).output().expect("a shell")).well();
        }
        let mut command = self.command("rw", "setpriv");
        command.args(["--reuid=2000100", "--regid=2000100", "--clear-groups"]).arg(&program);
        let [_, _, flag, data] = self.arguments();
        Server::start_as(command, &[flags, &["--spin=0s", &flag, &data]].concat())
    }

    /// Fills the disk once the server has a reserve of so many bytes, and kills the server.
    fn fill_as_root(&self, server: Server, reserve_bytes: u64) {
        let inside = format!("/proc/{}/root{}", server.pid(), self.path().display());
        let [reserve, second] =
            ["logs", "second"].map(|it| PathBuf::from(format!("{inside}/queues/reserve-{it}.new")));
        within("the server keeps a reserve", PATIENCE, || {
            reserve.metadata().is_ok_and(|it| it.len() >= reserve_bytes)
                && second.metadata().is_ok_and(|it| it.len() > 0)
        });
        let mut shell = Command::new("sh");
        let filled = shell.args(["-c", "cat /dev/zero >other"]).current_dir(inside).output();
        assert!(!filled.expect("a shell").status.success());
    }
}

#[ignore = "needs mkfs, and root for loop devices"]
#[test]
fn consumers_make_room_on_a_full_disk() {
    Disk::all(SMALL_BYTES).for_each(fill);
}

fn fill(disk: Disk) {
    let mut server = disk.serve();
    let queue = server.client().declare("jobs", None).expect("declared");
    let is_full =
        |error: &Error| matches!(error, Error::Refused { code: Code::ResourceExhausted, .. });
    let payloads: Vec<_> = (0..500).map(|number| format!("{number:01000}")).collect();
    let mut stored = 0;
    // The second server starts with the full disk.
    for round in 0..2 {
        let client = server.client();
        let refused = loop {
            match client.put(queue, &payloads) {
                Ok(_) => stored += payloads.len(),
                Err(error) => break error,
            }
        };
        assert!(is_full(&refused), "{refused:?}");
        if round == 0 {
            assert!(stored as u64 * 1_000 > SMALL_BYTES / 2, "only {stored} messages");
            server = {
                drop(server);
                disk.serve()
            };
        }
    }
    let client = server.client();
    assert_eq!(drain(&client, queue, Duration::ZERO).len(), stored);
    succeeds("there is room again", PATIENCE, || {
        client.put(queue, &["next"]).inspect_err(|error| assert!(is_full(error), "{error:?}"))
    });
    drop(server);
    assert_eq!(drain(&disk.serve().client(), queue, Duration::ZERO), ["next"]);
}

#[ignore = "needs mkfs, and root for loop devices"]
#[test]
fn files_are_freed_after_a_restart_on_a_disk_that_another_program_keeps_full() {
    let disk = Disk::new("xfs", 450 << 20);
    let take_all_room = |server: &Server| {
        let inside = format!("/proc/{}/root{}", server.pid(), disk.path().display());
        let mut shell = Command::new("sh");
        let filled = shell.args(["-c", "cat /dev/zero >>other"]).current_dir(inside).output();
        assert!(!filled.expect("a shell").status.success());
    };
    let (server, batch) = (disk.serve(), vec![vec![b'x'; 60_000]; 16]);
    let (client, mut stored) = (server.client(), 0);
    let queue = client.declare("jobs", None).expect("declared");
    while client.put(queue, &batch).is_ok() {
        stored += batch.len();
        if stored == 140 * batch.len() {
            take_all_room(&server);
        }
    }
    drop(server);
    let server = disk.serve();
    take_all_room(&server);
    let client = server.client();
    assert_eq!(drain(&client, queue, Duration::ZERO).len(), stored);
    succeeds("there is room again", PATIENCE, || client.put(queue, &["next"]));
}

#[ignore = "needs mkfs, and root for loop devices"]
#[test]
fn an_ordinary_user_restarts_and_consumes_on_a_disk_that_root_has_filled() {
    for shards in ["1", "12"] {
        let disk = Disk::new("ext4", SMALL_BYTES);
        let serve = || disk.serve_as_user(&["--shards", shards]);
        let server = serve();
        let client = server.client();
        let queue = client.declare("jobs", None).expect("declared");
        let payloads = vec![vec![b'x'; 2_000]; 500];
        (0..20).for_each(|_| _ = client.put(queue, &payloads).expect("there is room"));
        disk.fill_as_root(server, 2 << 20);
        let server = serve();
        let client = server.client();
        // Single takes write more than the first log file has.
        let one = TakeOptions { messages_max: 1, acknowledged: true, ..TakeOptions::default() };
        for _ in 0..2_000 {
            assert!(!client.take(queue, &one).expect("the log has room").is_empty());
        }
        assert_eq!(drain(&client, queue, Duration::ZERO).len(), 8_000);
    }
}

#[ignore = "needs mkfs, and root for loop devices"]
#[test]
fn an_ordinary_user_starts_again_and_again_on_a_disk_that_root_has_filled() {
    let member = ["--shards=2", "--cluster-listen", &free_address()];
    for flags in [&["--shards=1"][..], &["--shards=12"], &member] {
        let disk = Disk::new("ext4", SMALL_BYTES / 3);
        let server = disk.serve_as_user(flags);
        if flags == member {
            run(&["cluster", "init", "--address", &server.address]).well();
        }
        let client = server.client();
        let queue = client.declare("jobs", None).expect("declared");
        client.put(queue, &["a"; 2_500]).expect("there is room");
        disk.fill_as_root(server, 1);
        let one = TakeOptions { messages_max: 1, acknowledged: true, ..TakeOptions::default() };
        // Together they write more than all log files and the reserve have.
        for start in 0..12 {
            let server = disk.serve_as_user(flags);
            let client = server.client();
            for sequence in 200 * start..200 * (start + 1) {
                let taken = client.take(queue, &one).expect("the log has room");
                assert!(taken.messages().map(|it| it.sequence).eq([sequence]), "{flags:?}");
            }
        }
    }
}

#[ignore = "needs mkfs, and root for loop devices"]
#[test]
fn a_start_on_a_full_disk_has_room_for_the_names_of_its_files() {
    // The names of so many logs just fill the first block of a directory.
    for shards in [12, 13] {
        let disk = Disk::new("ext4", SMALL_BYTES / 4);
        let server = disk.serve_as_user(&["--shards", &shards.to_string()]);
        let inside = format!("/proc/{}/root{}/queues", server.pid(), disk.path().display());
        within("each log has its next file", PATIENCE, || {
            let files = std::fs::read_dir(&inside).expect("it is mounted").flatten();
            files.filter(|it| it.path().extension() == Some("ringway".as_ref())).count()
                >= 2 * shards
        });
        disk.fill_as_root(server, 1);
        let server = disk.serve_as_user(&["--shards", &shards.to_string()]);
        assert!(matches!(server.client().open("jobs"), Err(Error::Refused { .. })));
    }
}

#[ignore = "needs mkfs.btrfs, and root for loop devices"]
#[test]
fn consumers_continue_on_btrfs_that_another_program_has_filled() {
    let disk = Disk::new("btrfs", 400 << 20);
    let server = disk.serve();
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    client.put(queue, &["a"; 100]).expect("stored");
    let inside = format!("/proc/{}/root{}", server.pid(), disk.path().display());
    // A sync returns room that the file system had only set aside.
    let fill = "for it in 1 2; do ! head -c 1G /dev/zero >$it && sync -f . || exit; done";
    let filled = Command::new("sh").args(["-c", fill]).current_dir(inside).output();
    assert!(filled.expect("a shell").status.success());
    let one = TakeOptions { messages_max: 1, acknowledged: true, ..TakeOptions::default() };
    for _ in 0..100 {
        assert!(!client.take(queue, &one).expect("the log has room").is_empty());
    }
}

#[ignore = "needs mkfs, and root for loop devices"]
#[test]
fn a_server_ends_when_its_disk_fails_and_loses_nothing() {
    Disk::all(LARGE_BYTES).for_each(cut_off);
}

fn cut_off(disk: Disk) {
    let mut stored = Vec::new();
    for round in 0..3 {
        let server = disk.serve();
        let client = server.client_with(&Options { reply_timeout: TIMEOUT, ..Options::default() });
        let queue = client.declare("jobs", None).expect("declared");
        let mut script = disk.script(&server, CUT_OFF);
        let cut_off = thread::spawn(move || {
            thread::sleep(WORKING);
            Finished::new(script.output().expect("nsenter is where unshare is")).well()
        });
        // The one under way when the disk fails may be there or not.
        let last = (0..).find(|number| {
            let payload = format!("{round}: {number}");
            let is_stored = client.put(queue, &[&payload]).is_ok();
            stored.extend(is_stored.then_some(payload));
            !is_stored
        });
        cut_off.join().expect("the disk was cut off");
        let (status, said) = server.ended();
        assert!(!status.success() && said.contains("cannot write to"), "{status}: {said}");
        let server = disk.serve();
        let found = drain(&server.client(), queue, Duration::ZERO);
        let unknown = format!("{round}: {}", last.expect("the disk has failed"));
        let known: Vec<_> = found.into_iter().filter(|payload| *payload != unknown).collect();
        assert!(!known.is_empty());
        assert_eq!(known, std::mem::take(&mut stored));
    }
}

#[ignore = "needs mkfs, and root for loop devices"]
#[test]
fn a_disk_that_hangs_delays_only_what_it_stores() {
    for disk in Disk::all(LARGE_BYTES) {
        let server = disk.serve();
        let client = server.client();
        let stored = client.declare("stored", None).expect("declared");
        let level = Level::OnlyMemory;
        let options = QueueOptions { level, ..QueueOptions::default() };
        let in_memory = client.declare("in-memory", Some(options)).expect("declared");
        let mut script = disk.script(&server, HANGS);
        let script = script.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut hanging = script.spawn().expect("nsenter is where unshare is");
        let said = BufReader::new(hanging.stdout.take().expect("it is piped")).lines().next();
        assert_eq!(said.expect("it waits").expect("text"), "waits");
        let (client, other) = (server.client(), server.client());
        let put = thread::spawn(move || client.put(stored, &["late"]).map(drop));
        for _ in 0..1_000 {
            other.put(in_memory, &["at once"]).expect("it needs no disk");
        }
        assert_eq!(drain(&other, in_memory, Duration::ZERO).len(), 1_000);
        assert!(!put.is_finished(), "a put was answered before it was stored");
        drop(hanging.stdin.take());
        assert!(hanging.wait().expect("it ends").success());
        put.join().expect("it ends").expect("it was stored in the end");
        assert_eq!(drain(&other, stored, Duration::ZERO), ["late"]);
    }
}

#[ignore = "needs mkfs, and root for loop devices"]
#[test]
fn a_read_only_disk_is_refused() {
    for disk in Disk::all(SMALL_BYTES) {
        drop(disk.serve());
        let mut command = disk.command("ro", env!("CARGO_BIN_EXE_ringway"));
        command.args(["serve", "--listen", "127.0.0.1:0"]).args(disk.arguments());
        let refused = Finished::new(command.output().expect("it starts")).one_line(78);
        assert!(refused.contains("Read-only file system"), "{refused}");
    }
}

#[ignore = "needs mkfs, and root for loop devices"]
#[test]
fn tune_stops_before_it_fills_the_disk() {
    let disk = Disk::new("ext4", SMALL_BYTES);
    let mut tune = disk.command("rw", env!("CARGO_BIN_EXE_ringway"));
    tune.args(["tune", "--shards=1", "--op=put", "--size=4KiB", "--rate=5000", "--duration=60s"]);
    let ended = tune.args(["--queue-bytes=1GiB", "--scratch"]).arg(disk.path()).output().unwrap();
    assert!(String::from_utf8_lossy(&ended.stderr).contains("before it fills"), "{ended:?}");
}
