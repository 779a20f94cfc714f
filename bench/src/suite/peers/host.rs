//! Starts the server of another system for one measurement: on a free loopback port, with all its
//! threads on one CPU. It is killed when it is dropped.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use ringway_measure::runner::figure::Failure;
use ringway_measure::runner::server::{Folder, Server};
use ringway_measure::runner::subject::Bench;
use socket2::{Domain, Socket, Type};

/// RabbitMQ needs several seconds on a CPU that it has to itself.
const START_MAX: Duration = Duration::from_secs(240);
const LOOK_AGAIN: Duration = Duration::from_millis(5);

/// How a server of the host is started.
#[derive(Clone, Copy, Debug)]
pub struct Program {
    /// Its name on the path.
    pub name: &'static str,
    /// The command that installs it.
    pub install: &'static str,
    /// Arguments with which it listens on 127.0.0.1 and stores nothing; the port follows.
    pub arguments: &'static [&'static str],
    /// Further arguments for each [`Safety`]. If there are any, a folder follows.
    pub synced: &'static [&'static str],
    pub written: &'static [&'static str],
    pub memory: &'static [&'static str],
    /// A request, and how its reply begins when the server is ready.
    pub hello: (&'static str, &'static str),
}

impl Program {
    /// Returns its version, such as `2.10.27`.
    pub fn version(&self) -> Result<String, Failure> {
        let output = Command::new(find(self.name, self.install)?).arg("-v").output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let mut numbers = text.split(|it: char| !it.is_ascii_digit() && it != '.');
        let version = numbers.find(|number| number.contains('.')).map(str::to_owned);
        version.ok_or_else(|| Failure::Failed(format!("{} -v prints no version", self.name)))
    }
}

/// Redis without snapshots and without a log, with room for ten thousand connections.
pub const REDIS: Program = Program {
    name: "redis-server",
    install: "apt-get install redis-server",
    arguments: &[
        "--bind",
        "127.0.0.1",
        "--save",
        "",
        "--appendonly",
        "no",
        "--maxclients",
        "10100",
        "--port",
    ],
    synced: &["--appendonly", "yes", "--appendfsync", "always", "--dir"],
    written: &["--appendonly", "yes", "--appendfsync", "everysec", "--dir"],
    memory: &[],
    hello: ("PING\r\n", "+PONG\r\n"),
};

/// Valkey, which has the flags and the protocol of Redis.
pub const VALKEY: Program = Program {
    name: "valkey-server",
    install: "micromamba install -c conda-forge valkey-server",
    ..REDIS
};

/// beanstalkd without a log.
pub const BEANSTALKD: Program = Program {
    name: "beanstalkd",
    install: "apt-get install beanstalkd",
    arguments: &["-l", "127.0.0.1", "-p"],
    synced: &["-f", "0", "-b"],
    written: &["-b"],
    memory: &[],
    hello: ("list-tube-used\r\n", "USING default\r\n"),
};

/// NATS without JetStream, which stores nothing.
pub const NATS: Program = Program {
    name: "nats-server",
    install: "apt-get install nats-server",
    arguments: &["--addr", "127.0.0.1", "--port"],
    synced: &[],
    written: &[],
    memory: &[],
    hello: ("PING\r\n", "INFO "),
};

/// JetStream that does not sync before it answers. Each stream chooses memory or files.
pub const JETSTREAM: Program = Program {
    written: &["--jetstream", "--store_dir"],
    memory: &["--jetstream", "--store_dir"],
    ..NATS
};

/// What a server does before it acknowledges a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Safety {
    /// Nothing: it stores nothing.
    Memory,
    /// It writes the message, and syncs it later.
    Written,
    /// It syncs the message.
    Synced,
    /// Two of three servers sync the message.
    Replicated,
}

impl Safety {
    /// Returns the number of servers that keep each message.
    pub fn servers(self) -> u32 {
        if self == Self::Replicated { 3 } else { 1 }
    }
}

/// A running server of the host.
pub struct HostServer {
    process: Server,
    /// Where it listens, on loopback.
    pub port: u16,
    /// Its ports, of which the first is `port`.
    _kept: Vec<Port>,
    /// What it stores; removed after the server has ended.
    folder: Option<Folder>,
    /// A program that it needs, such as another member of its cluster, which is ended after it.
    needs: Option<Box<HostServer>>,
}

impl HostServer {
    /// Starts `program` on the server's CPU and waits until it answers.
    pub fn start(program: &Program, bench: &Bench, safety: Safety) -> Result<Self, Failure> {
        let Program { name, install, .. } = program;
        let file = find(name, install)?;
        let (port, mut command) = (Port::reserve()?, pinned(bench.cpus.server, file));
        command.args(program.arguments).arg(port.number.to_string());
        let stores = match safety {
            Safety::Memory => program.memory,
            Safety::Written => program.written,
            Safety::Synced => program.synced,
            Safety::Replicated => return Err(Failure::Failed(format!("{name} runs alone here"))),
        };
        let folder = (!stores.is_empty()).then(|| Folder::on_disk(bench)).transpose()?;
        if let Some(folder) = &folder {
            fs::create_dir_all(folder.data())?;
            command.args(stores).arg(folder.data());
        }
        let server = Self::spawn(name, command, vec![port], |port| answers(port, program.hello))?;
        Ok(server.with(folder, None))
    }

    /// Keeps what the server needs until it has ended.
    pub fn with(mut self, folder: Option<Folder>, needs: Option<Self>) -> Self {
        (self.folder, self.needs) = (folder, needs.map(Box::new));
        self
    }

    /// Starts a program that listens on ports, and waits until it answers on the first.
    pub fn spawn(
        name: &str,
        mut command: Command,
        ports: Vec<Port>,
        answers: impl Fn(u16) -> bool,
    ) -> Result<Self, Failure> {
        let (output, port) = (Folder::new()?, ports[0].number);
        let log = File::create(output.log())?;
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        let process = Server::new(child, output);
        let mut server = Self { process, port, _kept: ports, folder: None, needs: None };
        let began = Instant::now();
        while began.elapsed() < START_MAX {
            if answers(port) {
                return Ok(server);
            }
            if let Some(status) = server.process.child.try_wait()? {
                let told = server.process.told();
                return Err(Failure::Failed(format!("{name} ended with {status}: {told}")));
            }
            std::thread::sleep(LOOK_AGAIN);
        }
        Err(Failure::Failed(format!("{name} did not answer within {START_MAX:?}")))
    }

    /// Returns its process id, and those of the programs that it needs.
    pub fn processes(&self) -> Vec<u32> {
        let needed = self.needs.iter().flat_map(|server| server.processes());
        [self.process.id()].into_iter().chain(needed).collect()
    }
}

/// A port for a program that does not take port 0, or that starts there again.
///
/// A port that was only free a moment ago may be another's when a slow server binds it. The kernel
/// never chooses this one for a socket, but a server with `SO_REUSEADDR` can listen on it.
pub struct Port {
    pub number: u16,
    _bound: Socket,
}

impl Port {
    pub fn reserve() -> io::Result<Self> {
        let bound = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        bound.set_reuse_address(true)?;
        bound.bind(&SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)).into())?;
        let address = bound.local_addr()?.as_socket().expect("a TCP socket has an IP address");
        Ok(Self { number: address.port(), _bound: bound })
    }
}

/// Returns the file of a program on the path or in `/usr/sbin`, where Debian has some servers.
pub fn find(program: &str, install: &str) -> Result<PathBuf, Failure> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    find_in(std::env::split_paths(&path).chain(["/usr/sbin".into()]), program).ok_or_else(|| {
        let told = format!("{program} was not measured: not installed, install with {install}.");
        Failure::NotInstalled(told)
    })
}

fn find_in(folders: impl Iterator<Item = PathBuf>, program: &str) -> Option<PathBuf> {
    // Valkey installs a link named `redis-server`, and must not be measured as Redis.
    let is_genuine = |target: PathBuf| program == VALKEY.name || !target.ends_with(VALKEY.name);
    let mut files = folders.map(|folder| folder.join(program));
    files.find(|file| file.is_file() && file.canonicalize().is_ok_and(is_genuine))
}

/// `program` on one CPU; taskset becomes it, so the child's id is the program's.
pub fn pinned(cpu: usize, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("taskset");
    command.args(["--cpu-list", &cpu.to_string()]).arg(program);
    command
}

/// A single server has one CPU. The members of a cluster share all CPUs, as those of Ringway do.
pub(super) fn server_command(program: &Path, bench: &Bench, safety: Safety) -> Command {
    if safety.servers() == 1 { pinned(bench.cpus.server, program) } else { Command::new(program) }
}

pub fn listens(port: u16) -> bool {
    TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok()
}

pub(super) fn answers(port: u16, (asked, expected): (&str, &str)) -> bool {
    let ask = || -> io::Result<bool> {
        let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        socket.write_all(asked.as_bytes())?;
        let mut answer = vec![0; expected.len()];
        socket.read_exact(&mut answer).map(|()| answer == expected.as_bytes())
    };
    ask().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::super::tests::bench;
    use super::*;

    #[test]
    fn what_is_not_installed_is_named_with_its_remedy() {
        let program = Program { name: "ringway-no-such-server", ..REDIS };
        let failure =
            HostServer::start(&program, &bench(), Safety::Memory).err().expect("it is not there");
        let told = "ringway-no-such-server was not measured: not installed, install with \
                    apt-get install redis-server.";
        assert_eq!(failure, Failure::NotInstalled(told.into()));
    }

    #[test]
    fn valkey_is_not_taken_for_redis() {
        let folder = Folder::new().expect("a temporary folder");
        let folders = [VALKEY.name, REDIS.name].map(|name| {
            let at = folder.data().join(name);
            fs::create_dir_all(&at).and_then(|()| fs::write(at.join(name), "")).expect("a file");
            at
        });
        std::os::unix::fs::symlink(VALKEY.name, folders[0].join(REDIS.name)).expect("a link");
        for (name, at) in [VALKEY.name, REDIS.name].into_iter().zip(&folders) {
            assert_eq!(find_in(folders.iter().cloned(), name), Some(at.join(name)));
        }
    }

    #[test]
    fn a_server_that_ends_is_a_failure_with_its_last_words() {
        let ends = Program { name: "sh", arguments: &["-c", "echo no luck; exit 1"], ..REDIS };
        let failure =
            HostServer::start(&ends, &bench(), Safety::Memory).err().expect("it ended").to_string();
        assert!(failure.contains("ended with exit status: 1: no luck"), "{failure}");
    }
}
