//! How the tests run the program: once to its end, or as a server that cannot be left behind.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::PathBuf;
use std::process::{Child, ChildStderr, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use ringway_client::{Client, Options};
use tempfile::TempDir;

use crate::waiting::{succeeds, within};

/// Longer than anything here takes on a slow and busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// The program, without variables that would change what it does.
pub fn ringway() -> Command {
    let mut command = without_settings(Command::new(env!("CARGO_BIN_EXE_ringway")));
    command.stdin(Stdio::null());
    command
}

/// Reserves a name among all test processes of this host, until this process ends. Returns false if
/// it is taken.
pub fn reserve(name: &str) -> bool {
    let address = SocketAddr::from_abstract_name(format!("ringway-test-{name}"));
    UnixListener::bind_addr(&address.expect("a short name")).map(std::mem::forget).is_ok()
}

/// An address that no other test gets, with free ports after it for shards. The kernel gives none
/// of these to others, so that a server can start there again.
pub fn free_address() -> String {
    let mut addresses = (21_000..23_000).step_by(20).map(|port| format!("127.0.0.1:{port}"));
    let is_free = |address: &String| reserve(address) && TcpListener::bind(address).is_ok();
    addresses.find(is_free).expect("loopback has free ports")
}

/// Removes variables that would change what the program does, and lets servers store nothing.
pub fn without_settings(mut command: Command) -> Command {
    for (name, _) in std::env::vars() {
        let is_proxy = name.to_lowercase().ends_with("_proxy");
        if name.starts_with("RINGWAY_") || name.starts_with("OTEL_") || is_proxy {
            command.env_remove(name);
        }
    }
    // The flag `--data` overrides it. No test may use the default directory of its user.
    command.env("RINGWAY_IN_MEMORY", "true");
    command
}

/// Returns a count or a seed that `make night` sets, or `usual`.
pub fn setting(variable: &str, usual: u64) -> u64 {
    std::env::var(variable).map_or(usual, |text| text.parse().expect("a number"))
}

/// Runs the program to its end.
pub fn run(arguments: &[&str]) -> Finished {
    let output = ringway().args(arguments).output().expect("the program starts");
    Finished::new(output)
}

/// Runs the program to its end with bytes on its stdin.
pub fn run_with_input(arguments: &[&str], input: &[u8]) -> Finished {
    let mut command = ringway();
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("the program starts");
    let mut stdin = child.stdin.take().expect("stdin is piped");
    let input = input.to_owned();
    // A program that ends early closes the pipe; what it says then is what the test looks at.
    let writer = std::thread::spawn(move || drop(stdin.write_all(&input)));
    let output = child.wait_with_output().expect("the program ends");
    writer.join().expect("writing does not panic");
    Finished::new(output)
}

/// What a program said, and how it ended.
#[derive(Debug)]
pub struct Finished {
    /// The exit code; `None` after a signal.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Finished {
    pub fn new(output: Output) -> Self {
        Self {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Its stdout, once it ended well.
    pub fn well(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.stdout
    }

    /// Its stderr, once it ended with this code and one line.
    pub fn one_line(self, code: i32) -> String {
        assert_eq!((self.code, self.stderr.lines().count()), (Some(code), 1), "{self:?}");
        self.stderr
    }
}

/// A plane in a process of its own, killed when dropped.
pub struct Server {
    child: Child,
    stderr: BufReader<ChildStderr>,
    folder: TempDir,
    pub address: String,
}

impl Server {
    /// Serves on free ports with these further arguments.
    pub fn start(arguments: &[&str]) -> Self {
        Self::start_as(ringway(), arguments)
    }

    /// The same, from a command that already says under which conditions.
    pub fn start_as(mut command: Command, arguments: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        make_public(&folder);
        if command.get_envs().any(|it| it.0 == "RINGWAY_DATA" && it.1.is_some()) {
            command.env_remove("RINGWAY_IN_MEMORY");
        } else if command.get_envs().all(|it| it.0 != "RINGWAY_IN_MEMORY") {
            command.env("RINGWAY_IN_MEMORY", "true");
        }
        command.arg("serve").arg("--port-file").arg(folder.path().join("port")).args(arguments);
        if !arguments.contains(&"--listen") {
            command.args(["--listen", "127.0.0.1:0"]);
        }
        if arguments.iter().any(|it| it.starts_with("--cert")) {
            // A handshake needs several turns of two processes on a busy host. A flag overrides
            // this.
            command.env("RINGWAY_GREETING_TIMEOUT", "30s");
        }
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the program starts");
        let stderr = BufReader::new(child.stderr.take().expect("stderr is piped"));
        let mut server = Self { child, stderr, folder, address: String::new() };
        within("the server starts", PATIENCE, || {
            if let Ok(text) = std::fs::read_to_string(server.port_file()) {
                server.address = text.trim().to_owned();
            } else if let Some(status) = server.child.try_wait().expect("a child can be asked") {
                panic!("the server ended with {status} and said: {}", server.said());
            }
            !server.address.is_empty()
        });
        server
    }

    pub fn port_file(&self) -> PathBuf {
        self.folder.path().join("port")
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// A connection of the client library.
    pub fn client(&self) -> Client {
        self.client_with(&Options::default())
    }

    /// A client with options of its own.
    pub fn client_with(&self, options: &Options) -> Client {
        Client::connect(&self.address, options).expect("the server listens")
    }

    /// `ringway queue` against this server.
    pub fn queue(&self, arguments: &[&str]) -> Finished {
        run(&[&["queue", "--address", &self.address], arguments].concat())
    }

    /// The same with bytes on its stdin.
    pub fn queue_with_input(&self, arguments: &[&str], input: &[u8]) -> Finished {
        run_with_input(&[&["queue", "--address", &self.address], arguments].concat(), input)
    }

    /// Sends a signal: `TERM`, `INT`.
    pub fn signal(&self, name: &str) {
        // The shell's own `kill`, because a library's would be unsafe code.
        let line = format!("kill -{name} {}", self.pid());
        let status = Command::new("sh").args(["-c", &line]).status().expect("a shell");
        assert!(status.success(), "{line}");
    }

    /// Sends SIGSTOP, and waits for its effect: on a busy host, threads continue for a while.
    pub fn suspend(&self) {
        self.signal("STOP");
        let runs = |thread: std::fs::DirEntry| {
            let status = std::fs::read_to_string(thread.path().join("status"));
            status.is_ok_and(|status| !status.contains("State:\tT"))
        };
        let threads = format!("/proc/{}/task", self.pid());
        within("the server stops", PATIENCE, || {
            !std::fs::read_dir(&threads).expect("it exists").flatten().any(runs)
        });
    }

    /// Waits for the end: its status, and what it said on stderr.
    pub fn ended(mut self) -> (ExitStatus, String) {
        let status = succeeds("the server ends", PATIENCE, || {
            self.child.try_wait().expect("a child can be asked").ok_or("it runs")
        });
        let said = self.said();
        assert!(!self.port_file().exists() || !status.success(), "the port file is left");
        (status, said)
    }

    /// Waits for the next line on stderr that has this text.
    pub fn next_line_with(&mut self, text: &str) -> String {
        let mut line = String::new();
        while !line.contains(text) {
            line.clear();
            let count = self.stderr.read_line(&mut line).expect("the program writes text");
            assert!(count > 0, "the server ended without saying: {text}");
        }
        line.trim_end().to_owned()
    }

    fn said(&mut self) -> String {
        let mut text = String::new();
        self.stderr.read_to_string(&mut text).expect("the program writes text");
        text
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Lets a server that runs as another user write its port file.
fn make_public(folder: &TempDir) {
    use std::os::unix::fs::PermissionsExt;
    let everybody = std::fs::Permissions::from_mode(0o777);
    std::fs::set_permissions(folder.path(), everybody).expect("our own folder");
}
