//! The files of `deploy/`: that they fit the program, and work where their tools are installed.

use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use crate::command::{Finished, Server, free_address, ringway, run, without_settings};

const PATIENCE: Duration = Duration::from_secs(30);
const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/deploy");

/// Loads a seccomp profile of Docker with libseccomp, and runs a program under it.
const CONFINE: &str = r#"
import ctypes, json, os, sys
library = ctypes.CDLL("libseccomp.so.2")
library.seccomp_init.restype = ctypes.c_void_p
profile = json.load(open(sys.argv[1]))
assert profile["defaultAction"] == "SCMP_ACT_ERRNO"
refuse, allow = 0x00050000 | profile["defaultErrnoRet"], 0x7fff0000
context = ctypes.c_void_p(library.seccomp_init(refuse))
for group in profile["syscalls"]:
    assert group["action"] == "SCMP_ACT_ALLOW"
    for name in group["names"]:
        number = library.seccomp_syscall_resolve_name(name.encode())
        assert number != -1, f"{name} is no system call"
        if number >= 0:  # Others belong to another processor.
            assert library.seccomp_rule_add(context, allow, number, 0) == 0, name
assert library.seccomp_load(context) == 0
os.execv(sys.argv[2], sys.argv[2:])
"#;

#[ignore = "needs libseccomp"]
#[test]
fn the_seccomp_profile_allows_the_server_and_not_everything() {
    let confined = |program: &str| {
        let mut command = Command::new("python3");
        command.args(["-c", CONFINE, &format!("{FOLDER}/seccomp.json"), program]);
        command
    };
    let mut check = confined("/usr/bin/unshare");
    let refused = Finished::new(check.args(["--uts", "true"]).output().expect("python3 is there"));
    assert!(refused.stderr.contains("Operation not permitted"), "{refused:?}");
    let data = tempfile::tempdir().expect("a temporary folder");
    let data = data.path().join("data").to_str().expect("a plain path").to_owned();
    for driver in ["auto", "epoll"] {
        let arguments =
            ["--shards", "2", "--data", &data, "--memory", "256MiB", "--driver", driver];
        let server = Server::start_as(confined(env!("CARGO_BIN_EXE_ringway")), &arguments);
        let client = server.client();
        let queue = client.declare("jobs", None).expect("made");
        client.put(queue, &["one"]).expect("put");
        server.signal("TERM");
        let (status, said) = server.ended();
        assert!(status.success() && said.contains("every message is stored"), "{said}");
        // The profile itself is no reason for epoll.
        let unconfined = ringway_shards::machine::driver::choice().driver;
        assert!(driver != "auto" || said.contains(&format!("driver {unconfined}")), "{said}");
    }
}

/// Starts a server before its name is in the DNS, before its host has the address, and after both.
/// Its arguments run the program.
const START_EARLY: &str = r#"
ip link set lo up
echo 'nameserver 127.0.0.1' >resolv.conf && mount --bind resolv.conf /etc/resolv.conf
echo 'hosts: files dns' >nsswitch.conf && mount --bind nsswitch.conf /etc/nsswitch.conf
serve=("$@" serve --shards 1 --insecure --data data)
attempt() { for flag in listen http-listen cluster-listen; do
  "${serve[@]}" --$flag queue.test:7000 2>&1 | tail -1; echo "code ${PIPESTATUS[0]}"
done; }
attempt
exec 3< <(exec python3 -c "$NAME_SERVER"); names=$!; trap 'kill $names $(jobs -p)' EXIT; read -r <&3
attempt
ip address add 10.0.0.7/32 dev lo
"${serve[@]}" --listen queue.test 2>log &
until grep -qs 'serving on' log; do kill -0 $! || exit; sleep 0.1; done
"$@" queue --address queue.test declare jobs 2>&1
"#;

/// Says that every name has the address 10.0.0.7, and none of IPv6.
const NAME_SERVER: &str = r#"
import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.1", 53))
print(flush=True)
while True:
    query, client = server.recvfrom(512)
    question = query[12 : query.index(0, 12) + 5]
    count = int(question.endswith(bytes.fromhex("0001 0001")))
    head = query[:2] + bytes.fromhex(f"8180 0001 000{count} 0000 0000")
    answer = bytes.fromhex("c00c 0001 0001 00000001 0004 0a000007")
    server.sendto(head + question + answer * count, client)
"#;

#[ignore = "needs namespaces and libseccomp"]
#[test]
fn a_server_that_starts_before_its_network_can_be_started_again() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let mut command = without_settings(Command::new("timeout"));
    command.args(["120", "unshare", "--map-root-user", "--net", "--mount"]);
    command.args(["bash", "-c", START_EARLY, "bash", "python3", "-c", CONFINE]);
    command.args([&format!("{FOLDER}/seccomp.json"), env!("CARGO_BIN_EXE_ringway")]);
    let output = command.env("NAME_SERVER", NAME_SERVER).current_dir(folder.path()).output();
    let said = Finished::new(output.expect("timeout is there")).well();
    let counts = ["has no address", "does not have the address", "code 1\n", "jobs declared"];
    assert_eq!(counts.map(|text| said.matches(text).count()), [3, 3, 6, 1], "{said}");
}

#[test]
fn a_reload_ends_no_server() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let data = folder.path().to_str().expect("a plain path");
    for flags in [&[][..], &["--data", data, "--cluster-listen", &free_address()]] {
        let mut server = Server::start(&[&["--shards", "1"], flags].concat());
        for _ in 0..2 {
            server.signal("HUP");
            server.next_line_with("settings need a restart");
        }
        server.signal("TERM");
        assert!(server.ended().0.success());
    }
}

#[test]
fn the_version_names_a_commit() {
    let version = run(&["--version"]).well();
    let commit = version.strip_prefix(concat!("ringway ", env!("CARGO_PKG_VERSION"), " (commit "));
    let commit = commit.and_then(|rest| rest.strip_suffix(")\n")).expect(&version);
    assert!(commit == "unknown" || u64::from_str_radix(commit, 16).is_ok(), "{version}");
}

#[test]
fn a_shell_completes_commands_and_flags() {
    let script = r#"
        source <("$0" completions bash)
        for line in "ringway que" "ringway serve --client-c"; do
            COMP_WORDS=($line) && COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
            _ringway ringway "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}" && echo "${COMPREPLY[@]}"
        done"#;
    let output = Command::new("bash").args(["-c", script, env!("CARGO_BIN_EXE_ringway")]).output();
    assert_eq!(Finished::new(output.expect("a shell")).well(), "queue\n--client-ca\n");
    for shell in ["zsh", "fish"] {
        assert!(run(&["completions", shell]).well().contains("client-ca"), "{shell}");
    }
}

#[test]
fn systemd_hears_when_the_server_is_ready_alive_and_ending() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("notify");
    let socket = UnixDatagram::bind(&path).expect("a socket");
    socket.set_read_timeout(Some(PATIENCE)).expect("an option of every socket");
    let mut command = ringway();
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "300000");
    let server = Server::start_as(command, &["--shards", "2"]);
    let next = || {
        let mut bytes = [0; 256];
        let length = socket.recv(&mut bytes).expect("a message in time");
        String::from_utf8_lossy(&bytes[..length]).trim().to_owned()
    };
    assert_eq!([next(), next(), next()], ["READY=1", "WATCHDOG=1", "WATCHDOG=1"]);
    server.signal("TERM");
    while next() != "STOPPING=1" {}
}

#[ignore = "needs systemd-analyze"]
#[test]
fn the_units_are_valid() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    for name in ["ringway", "ringway-work@", "ringway-bridge"] {
        let unit =
            std::fs::read_to_string(format!("{FOLDER}/{name}.service")).expect("it is there");
        let path = folder.path().join(format!("{name}.service").replace('@', "@jobs"));
        let program = format!("/usr/local/bin/{} ", name.trim_end_matches("-work@"));
        let unit = unit.replace(&program, concat!(env!("CARGO_BIN_EXE_ringway"), " "));
        std::fs::write(&path, unit).expect("written");
        let mut command = Command::new("systemd-analyze");
        let output = command.args(["verify", "--man=no"]).arg(path).output();
        let output = Finished::new(output.expect("systemd-analyze is installed"));
        assert_eq!((output.code, &output.stderr[..]), (Some(0), ""), "{output:?}");
    }
}

/// The queries of the dashboard.
pub fn queries_of_the_dashboard() -> Vec<String> {
    let text = std::fs::read_to_string(format!("{FOLDER}/grafana.json")).expect("it is there");
    let dashboard: Value = serde_json::from_str(&text).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels").iter();
    let targets = panels.filter_map(|panel| panel["targets"].as_array()).flatten();
    let queries = targets.map(|target| target["expr"].as_str().expect("a query").to_owned());
    queries.collect()
}
