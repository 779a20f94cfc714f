//! Limits of a host: an ordinary user's locked memory, few descriptors, what the doctor prints.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::command::{Finished, Server, run};

/// A user without other processes, since locked memory is counted by user.
const USER: u32 = 2_000_000;

/// The program as an ordinary user with these limits, in a folder that he may read.
fn limited(folder: &TempDir, user: u32, limits: &[&str]) -> Command {
    let program = folder.path().join("ringway");
    // By another process: a descriptor of ours that is open for writing would be inherited by what
    // other tests start meanwhile, and the copy be "busy".
    let copied = Command::new("cp").arg(env!("CARGO_BIN_EXE_ringway")).arg(&program).status();
    assert!(copied.expect("cp is part of coreutils").success());
    let everybody = fs::Permissions::from_mode(0o755);
    fs::set_permissions(folder.path(), everybody).expect("our own folder");
    let mut command = Command::new("prlimit");
    command.args(limits).arg("--").arg(&program);
    if is_root() {
        command.uid(user).gid(user);
    }
    command.current_dir("/");
    command
}

fn is_root() -> bool {
    use std::os::unix::fs::MetadataExt;
    fs::metadata(Path::new("/proc/self")).expect("/proc is mounted").uid() == 0
}

fn finished(mut command: Command, arguments: &[&str]) -> Finished {
    Finished::new(command.args(arguments).output().expect("prlimit is part of util-linux"))
}

#[test]
fn an_ordinary_user_with_8_mib_of_locked_memory_can_serve() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let command = limited(&folder, USER, &["--memlock=8388608:8388608"]);
    let server = Server::start_as(command, &["--shards", "2"]);
    server.queue(&["declare", "jobs"]).well();
    server.queue(&["put", "jobs", "x"]).well();
    assert_eq!(server.queue(&["take", "jobs", "--ack"]).well(), "x\n");
    server.signal("TERM");
    assert!(server.ended().0.success());
}

#[test]
fn no_limit_on_locked_memory_keeps_the_server_from_serving() {
    for (limit, shards) in [("8388608", "38"), ("65536:8388608", "1"), ("65536", "2"), ("0", "1")] {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let command = limited(&folder, USER + 1, &[&format!("--memlock={limit}")]);
        let server = Server::start_as(command, &["--shards", shards]);
        server.queue(&["declare", "jobs"]).well();
        let limits = fs::read_to_string(format!("/proc/{}/limits", server.pid())).expect("it runs");
        let line = limits.lines().find(|line| line.starts_with("Max locked")).expect("a line");
        assert_eq!(line.split_whitespace().nth(3), limit.rsplit(':').next(), "{line}");
    }
}

#[test]
fn the_default_number_of_shards_fits_the_descriptors() {
    use ringway_shards::machine::affinity::{allowed_cpus, format_cpu_list};
    let folder = tempfile::tempdir().expect("a temporary folder");
    let cpus = format_cpu_list(&allowed_cpus().expect("Linux says"));
    let command = limited(&folder, USER + 4, &["--nofile=90"]);
    let mut server = Server::start_as(command, &["--cpus", &cpus]);
    assert!(server.next_line_with("serving on").contains(": 1 shard "));
    server.client().ping().expect("it serves");
}

#[test]
fn too_few_descriptors_are_code_78_with_the_figures() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let command = limited(&folder, USER + 2, &["--nofile=40:40"]);
    let line = finished(command, &["serve", "--in-memory", "--listen=127.0.0.1:0"]).one_line(78);
    assert!(line.contains("80 to start") && line.contains("ulimit -n"), "{line}");
}

#[test]
fn shards_that_would_use_all_memory_are_code_78() {
    let refused = run(&["serve", "--listen=127.0.0.1:0", "--shards=32", "--memory=64MiB"]);
    assert!(refused.one_line(78).contains("start with --shards 2,"));
}

#[ignore = "needs root, for a user without other processes"]
#[test]
fn few_threads_are_enough_or_are_named() {
    let serve = ["serve", "--listen=127.0.0.1:0", "--shards=1", "--until-stdin-ends", "--data"];
    let mut has_served = false;
    for threads in 1..=10 {
        let (folder, user) =
            (tempfile::tempdir().expect("a temporary folder"), USER + 10 + threads);
        chown(&folder, Some(user), None).expect("this is root");
        let data = folder.path().join("data").display().to_string();
        let command = limited(&folder, user, &[&format!("--nproc={threads}")]);
        let ended = finished(command, &[&serve[..], &[&data]].concat());
        let last = ended.stderr.lines().last().unwrap_or_default();
        has_served = ended.code == Some(0);
        assert!(has_served || ended.code == Some(78) && last.contains("ulimit -u"), "{ended:?}");
        assert!(!ended.stderr.contains("panicked"), "{ended:?}");
    }
    assert!(has_served);
}

#[ignore = "needs root, for another user"]
#[test]
fn root_does_not_take_a_data_directory_from_its_owner() {
    let (folder, user) = (tempfile::tempdir().expect("a temporary folder"), USER + 5);
    chown(&folder, Some(user), None).expect("this is root");
    let data = folder.path().join("data").display().to_string();
    let serve =
        ["serve", "--listen=127.0.0.1:0", "--shards=1", "--until-stdin-ends", "--data", &data];
    finished(limited(&folder, user, &[]), &serve).well();
    let of_root = Server::start(&["--shards=2", "--data", &data]);
    of_root.queue(&["declare", "jobs"]).well();
    drop(of_root);
    finished(limited(&folder, user, &[]), &serve).well();
    run(&["data", "repartition", &data, "--partitions=3"]).well();
    finished(limited(&folder, user, &[]), &serve).well();
    let refused = finished(limited(&folder, user + 1, &[]), &serve);
    let cause = format!("belongs to user {user}");
    assert!(refused.code == Some(78) && refused.stderr.contains(&cause), "{refused:?}");
}

#[test]
fn a_limit_on_the_size_of_files_is_raised_or_named_at_the_start() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = ["--data", folder.path().to_str().expect("a plain path"), "--listen", "127.0.0.1:0"];
    let under = |limit: &str| {
        let mut command = Command::new("prlimit");
        command.args([limit, env!("CARGO_BIN_EXE_ringway")]);
        command
    };
    let line = finished(under("--fsize=100000"), &[&["serve"], &data[..]].concat()).one_line(78);
    assert!(line.contains("97 KiB") && line.contains("ulimit -f"), "{line}");
    let server = Server::start_as(under("--fsize=100000:"), &data);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    client.put(queue, &vec![vec![1; 50_000]; 8]).expect("the log file grows");
}

#[test]
fn few_descriptors_are_raised_to_what_is_allowed() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let command = limited(&folder, USER + 3, &["--nofile=100:2000"]);
    let server = Server::start_as(command, &["--shards", "1"]);
    let clients: Vec<_> = (0..200).map(|_| server.client()).collect();
    let limits = fs::read_to_string(format!("/proc/{}/limits", server.pid())).expect("it runs");
    let line = limits.lines().find(|line| line.starts_with("Max open files")).expect("a line");
    assert_eq!(line.split_whitespace().nth(3), Some("2000"), "{line}");
    drop(clients);
}

#[test]
fn shards_are_pinned_unless_that_is_off_and_also_to_isolated_cpus() {
    use ringway_shards::machine::affinity::{allowed_cpus, format_cpu_list, order_for_shards};
    let cpus = allowed_cpus().expect("Linux says");
    let [first, last] = [order_for_shards(&cpus)[0], cpus[cpus.len() - 1]].map(|it| it.to_string());
    let all = format_cpu_list(&cpus);
    for (inherited, flags, expected) in [
        (&all, &[][..], &first),
        (&all, &["--pin-shards=false"], &all),
        (&all, &["--pin-shards=false", "--cpus", &last], &last),
        // An isolated CPU is in the cpuset, but not in the mask with which a process starts.
        (&first, &["--cpus", &last], &last),
    ] {
        let mut command = crate::command::without_settings(Command::new("taskset"));
        command.args(["-c", inherited, env!("CARGO_BIN_EXE_ringway")]);
        let server = Server::start_as(command, &[&["--shards=1"], flags].concat());
        let threads = fs::read_dir(format!("/proc/{}/task", server.pid())).expect("it runs");
        let mut states =
            threads.flatten().flat_map(|it| fs::read_to_string(it.path().join("status")));
        let shard = states.find(|it| it.starts_with("Name:\tshard-0\n")).expect("it has a shard");
        assert!(shard.contains(&format!("Cpus_allowed_list:\t{expected}\n")), "{flags:?}: {shard}");
    }
    let printed = run(&["serve", "--pin-shards=false", "--print-config"]).well();
    assert!(printed.contains("pin_shards = false") && printed.contains("cpus = \"\""), "{printed}");
}

#[test]
fn the_doctor_looks_at_the_cpus_of_the_shards() {
    let cpu = ringway_shards::machine::affinity::allowed_cpus().expect("Linux says")[0].to_string();
    for (shards, is_shared) in [("1", false), ("auto", false), ("2", true)] {
        let printed = run(&["doctor", "--json", "--cpus", &cpu, "--shards", shards]).stdout;
        assert!(printed.contains("verdict"), "--shards {shards} was refused");
        assert_eq!(printed.contains("shards on one core"), is_shared, "{printed}");
    }
    assert!(run(&["doctor", "--cpus", "8191"]).stderr.contains("CPU 8191 is not allowed"));
    for shards in ["0", "300"] {
        let refused = run(&["doctor", "--shards", shards]);
        assert!(refused.code == Some(78) && refused.stdout.contains("1 to 256"), "{refused:?}");
    }
}

#[test]
fn the_doctor_prints_a_table_and_a_document() {
    let table = run(&["doctor"]);
    assert!(matches!(table.code, Some(0 | 1)), "{table:?}");
    for word in ["check", "found", "wanted", "kernel", "io_uring", "CPUs allowed"] {
        assert!(table.stdout.contains(word), "no {word} in {}", table.stdout);
    }
    let document: serde_json::Value =
        serde_json::from_str(&run(&["doctor", "--json"]).stdout).expect("a document");
    for finding in document.as_array().expect("a list") {
        let good = finding["verdict"] == "good";
        assert_eq!(good, finding["remedy"] == "", "{finding:#}");
    }
}
