//! The servers on both sides of a bridge, and the bridge, as processes on free ports of loopback.

use std::fs::File;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

pub use crate::waiting::until;
use ringway_client::{Client, Options};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpSocket;

/// How long anything may take that a test waits for.
pub const PATIENCE: Duration = Duration::from_secs(90);

/// An address that refuses connections until a test starts a server there.
///
/// A socket stays bound to it without listening, so the kernel gives the port to no other socket,
/// also between two runs of the server. A server can bind it because both set `SO_REUSEADDR`.
pub fn free_address() -> String {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    std::mem::forget(socket);
    address
}

/// The program that is tested.
pub fn program() -> Command {
    command_of(env!("CARGO_BIN_EXE_ringway-bridge"))
}

/// A command without the variables that would change what Ringway's programs do.
fn command_of(program: impl AsRef<std::ffi::OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars() {
        let is_proxy = name.to_lowercase().ends_with("_proxy");
        if name.starts_with("RINGWAY_") || name.starts_with("OTEL_") || is_proxy {
            command.env_remove(name);
        }
    }
    command
}

/// A process that ends with its owner.
pub struct Process {
    child: Child,
}

impl Process {
    /// Starts a program whose output goes to a file.
    pub fn start(command: &mut Command, log: &Path) -> Self {
        let log = File::options().create(true).append(true).open(log).unwrap();
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        Self { child: command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}")) }
    }

    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends a signal by its name.
    pub fn signal(&self, name: &str) {
        // A minimal Debian has `kill` only as a command of the shell.
        let kill = format!("kill -{name} {}", self.child.id());
        assert!(Command::new("sh").args(["-c", &kill]).status().unwrap().success());
    }

    pub fn wait(&mut self) -> ExitStatus {
        until("a process has ended", || self.child.try_wait().unwrap().is_some());
        self.child.wait().unwrap()
    }

    /// Bytes of memory that it has in use now (`VmRSS`), or had at most (`VmHWM`).
    pub fn memory(&self, kind: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find(|line| line.starts_with(kind)).unwrap();
        let kilobytes: u64 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
        kilobytes << 10
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The program of a server and its arguments, from its folder and its address.
type Start = dyn Fn(&Path, &str) -> (PathBuf, Vec<String>);

/// A server that can be killed, and started again with its data.
pub struct Server {
    pub address: String,
    folder: TempDir,
    command: Box<Start>,
    process: Process,
}

impl Server {
    fn new(command: impl Fn(&Path, &str) -> (PathBuf, Vec<String>) + 'static) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let address = free_address();
        let process = Process::start(&mut command_of("true"), &folder.path().join("log"));
        let mut server = Self { address, folder, command: Box::new(command), process };
        server.start();
        server
    }

    /// Ringway with a data directory.
    pub fn ringway() -> Self {
        Self::ringway_with(|_, _| Vec::new())
    }

    /// Ringway with further arguments, from its program and its folder.
    pub fn ringway_with(more: impl Fn(&str, &Path) -> Vec<String> + 'static) -> Self {
        Self::new(move |folder, address| {
            let usual = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/release/ringway");
            let program = std::env::var("RINGWAY").unwrap_or_else(|_| usual.to_owned());
            let data = folder.join("data").display().to_string();
            let arguments = ["serve", "--shards=1", "--data", &data, "--listen", address];
            let arguments = [arguments.map(str::to_owned).into(), more(&program, folder)].concat();
            (program.into(), arguments)
        })
    }

    /// NATS with JetStream. Clients need the token that is in the file `token`, if there is one.
    pub fn nats() -> Self {
        Self::nats_with("")
    }

    /// NATS with this text in its configuration file.
    pub fn nats_with(settings: &'static str) -> Self {
        Self::new(move |folder, address| {
            let file = folder.join("nats.conf");
            std::fs::write(&file, format!("server_name: test\n{settings}\n")).unwrap();
            let store = folder.join("store").display().to_string();
            let port = address.rsplit(':').next().unwrap();
            let mut arguments =
                ["-a", "127.0.0.1", "-p", port, "-js", "-sd", &store].map(str::to_owned).to_vec();
            arguments.extend(["-c".to_owned(), file.display().to_string()]);
            if let Ok(token) = std::fs::read_to_string(folder.join("token")) {
                arguments.extend(["--auth".to_owned(), token]);
            }
            ("nats-server".into(), arguments)
        })
    }

    /// A broker that speaks Kafka's protocol, and keeps everything in memory.
    pub fn kafka() -> Self {
        Self::kafka_behind(None)
    }

    /// Such a broker, which sends its clients to another address.
    pub fn kafka_behind(other: Option<String>) -> Self {
        Self::new(move |_, address| {
            let program = std::env::var("KAFKA_BROKER");
            let program = program.expect("KAFKA_BROKER names a broker: run `make bridge`");
            let url = format!("tcp://{address}");
            let advertised = other.as_ref().map_or(url.clone(), |other| format!("tcp://{other}"));
            let arguments = [
                "broker",
                "--listener-url",
                &url,
                "--advertised-listener-url",
                &advertised,
                "--storage-engine",
                "memory://tansu/",
            ];
            (program.into(), arguments.map(str::to_owned).into())
        })
    }

    pub fn start(&mut self) {
        let (program, arguments) = (self.command)(self.folder.path(), &self.address);
        let log = self.folder.path().join("log");
        self.process = Process::start(command_of(program).args(arguments), &log);
        until("a server listens", || {
            let ended = self.process.child.try_wait().unwrap();
            assert!(ended.is_none(), "{}", std::fs::read_to_string(&log).unwrap());
            TcpStream::connect(&self.address).is_ok()
        });
    }

    pub fn kill(&mut self) {
        self.process.kill();
        // The kernel closes the sockets of an io_uring after its process has ended.
        until("a server listens no more", || TcpStream::connect(&self.address).is_err());
    }

    pub fn signal(&self, name: &str) {
        self.process.signal(name);
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// A client of Ringway, which may have been started just before.
    pub fn client(&self) -> Client {
        let patient =
            Options { connect_timeout: PATIENCE, reply_timeout: PATIENCE, ..Options::default() };
        let client = Client::new(&self.address, &patient);
        until("Ringway answers", || client.stat_plane().is_ok());
        client
    }
}

/// Forwards connections to a server, and can end all of them.
pub struct Proxy {
    pub address: String,
    target: Arc<OnceLock<String>>,
    open: Arc<Mutex<Vec<TcpStream>>>,
    is_down: Arc<AtomicBool>,
}

impl Proxy {
    pub fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (target, open) = (Arc::<OnceLock<String>>::default(), Arc::<Mutex<Vec<_>>>::default());
        let is_down = Arc::<AtomicBool>::default();
        let (to, all, refuses) = (Arc::clone(&target), Arc::clone(&open), Arc::clone(&is_down));
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let to = to.get().filter(|_| !refuses.load(Relaxed));
                let Some(Ok(server)) = to.map(TcpStream::connect) else { continue };
                let ends = [&client, &server].map(|end| end.try_clone().unwrap());
                all.lock().unwrap().extend(ends);
                let forward = |mut from: TcpStream, mut to: TcpStream| {
                    std::thread::spawn(move || {
                        let _ = std::io::copy(&mut from, &mut to);
                        let _ = to.shutdown(Shutdown::Both);
                    });
                };
                forward(client.try_clone().unwrap(), server.try_clone().unwrap());
                forward(server, client);
            }
        });
        Self { address, target, open, is_down }
    }

    pub fn forward_to(&self, address: &str) {
        self.target.set(address.to_owned()).unwrap();
    }

    /// Ends all connections, and all new ones until the function has returned.
    pub fn fail_during(&self, outage: impl FnOnce()) {
        self.is_down.store(true, Relaxed);
        self.cut();
        outage();
        self.is_down.store(false, Relaxed);
    }

    /// Ends all connections.
    pub fn cut(&self) {
        for end in self.open.lock().unwrap().drain(..) {
            let _ = end.shutdown(Shutdown::Both);
        }
    }
}

/// A running `ringway-bridge`.
pub struct Bridge {
    pub process: Process,
    http: String,
    log: PathBuf,
}

impl Bridge {
    /// Starts a bridge from one place to another.
    pub fn start(ringway: &Server, from: &str, to: &str, more: &[&str]) -> Self {
        Self::with(ringway, &[&["--from", from, "--to", to], more].concat())
    }

    pub fn with(ringway: &Server, arguments: &[&str]) -> Self {
        Self::run(ringway, program().args(arguments))
    }

    /// Starts a command that [`program`] has returned.
    pub fn run(ringway: &Server, command: &mut Command) -> Self {
        let http = free_address();
        let log = ringway.folder().join(format!("bridge-{http}"));
        let usual = ["--address", &ringway.address, "--http", &http, "--log-format", "text"];
        Self { process: Process::start(command.args(usual), &log), http, log }
    }

    pub fn http(&self) -> &str {
        &self.http
    }

    /// What it has written to its log.
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    /// The first bridge of the program; null while it does not answer.
    pub fn report(&self) -> Value {
        let answer = ureq::get(format!("http://{}/bridges", self.http)).call();
        let text = answer.and_then(|mut answer| answer.body_mut().read_to_string());
        let reports: Value = text.map_or(Value::Null, |text| serde_json::from_str(&text).unwrap());
        reports[0].clone()
    }

    /// Waits until it has copied, repeated or rejected so many messages, for as long as that number
    /// grows. It can count more, because on a busy host a session or a request can time out.
    pub fn wait_for(&self, count: u64) {
        let mut counted = 0;
        while counted < count {
            until(&format!("more than {counted} of {count} messages are copied"), || {
                let report = self.report();
                let all = ["copied", "repeated", "rejected"].map(|it| report[it].as_u64());
                let before = counted;
                counted = before.max(all.into_iter().flatten().sum());
                counted > before
            });
        }
    }

    /// Waits until it has logged an error with this text in it.
    pub fn wait_for_error(&self, text: &str) {
        until(&format!("there is an error '{text}'"), || {
            self.report()["last_error"].is_string() && self.log().contains(text)
        });
    }
}

impl Drop for Bridge {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = std::fs::read_to_string(&self.log).unwrap_or_default();
            eprintln!("the log of a bridge:\n{log}");
        }
    }
}
