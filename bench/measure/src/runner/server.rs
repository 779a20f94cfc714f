//! `ringway serve` as a child process, pinned to its CPUs and gone when dropped.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use super::figure::Failure;
use super::subject::Bench;

/// A start includes the restore of the queues, maybe on a busy host.
const START_MAX: Duration = Duration::from_secs(60);
/// Short, since the time of a start is measured too.
const LOOK_AGAIN: Duration = Duration::from_micros(500);
/// Characters of the server's own words that a failure repeats.
const TOLD_MAX: usize = 600;
/// The kernel's number for file systems in memory.
const TMPFS: i64 = 0x0102_1994;

/// Variables that say how to serve on this host. They name no file and no address.
const INHERITED: [&str; 2] = ["RINGWAY_DRIVER", "RINGWAY_ACCEPT_KNOWN_BAD_KERNEL"];
/// Beginnings of the variables of a server's settings, its collector of spans, and systemd.
const NOT_INHERITED: [&str; 4] = ["RINGWAY_", "OTEL_", "NOTIFY_SOCKET", "WATCHDOG_"];

/// A running server.
pub struct Server {
    /// Its process.
    pub child: Child,
    address: String,
    folder: Folder,
}

impl Server {
    /// A server that was started with the port file of `folder`, and may not serve yet.
    pub fn new(child: Child, folder: Folder) -> Self {
        Self { child, address: String::new(), folder }
    }

    /// Waits until it serves. Otherwise returns the status with which it ended, or `None` if it
    /// takes longer than `most`.
    pub fn wait(&mut self, most: Duration) -> Result<(), Option<ExitStatus>> {
        let began = Instant::now();
        while began.elapsed() < most {
            let text = fs::read_to_string(self.folder.port_file()).unwrap_or_default();
            if let Some((address, _)) = text.split_once('\n') {
                self.address = address.trim().to_owned();
                return Ok(());
            }
            if let Ok(Some(status)) = self.child.try_wait() {
                return Err(Some(status));
            }
            std::thread::sleep(LOOK_AGAIN);
        }
        Err(None)
    }

    /// Starts `program serve` with `flags` and waits until it serves.
    pub fn start(program: &Path, flags: &[String]) -> Result<Self, Failure> {
        Self::start_under(&[], program, &Vec::from_iter(flags.iter().map(String::as_str)))
    }

    /// Starts a server at a given address.
    pub fn start_at(address: &str, program: &Path, flags: &[&str]) -> Result<Self, Failure> {
        Self::spawn(ringway(program), address, flags)
    }

    /// Starts a server with other limits or priorities. `starter` is a program with arguments that
    /// sets them and then becomes the server.
    pub fn start_under(starter: &[&str], program: &Path, flags: &[&str]) -> Result<Self, Failure> {
        let Some((first, arguments)) = starter.split_first() else {
            return Self::start_at("127.0.0.1:0", program, flags);
        };
        let mut command = ringway(Path::new(first));
        command.args(arguments).arg(program);
        Self::spawn(command, "127.0.0.1:0", flags)
    }

    /// Like [`Server::start_under`], with one shard on the CPU of servers.
    pub fn one_shard(starter: &[&str], bench: &Bench, flags: &[&str]) -> Result<Self, Failure> {
        let shard = ["--shards", "1", "--cpus", &bench.cpus.server.to_string()];
        Self::start_under(starter, &bench.program, &[&shard, flags].concat())
    }

    fn spawn(mut program: Command, address: &str, flags: &[&str]) -> Result<Self, Failure> {
        let folder = Folder::new()?;
        let child = program
            // The flag `--data` overrides this variable, and a build without it ignores it.
            .env("RINGWAY_IN_MEMORY", "true")
            .args(["serve", "--listen", address])
            .args(flags)
            .arg("--port-file")
            .arg(folder.port_file())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(folder.log())?)
            .spawn()
            .map_err(|error| {
                let told = format!(
                    "{} does not start ({error}): build it with cargo build --release",
                    program.get_program().display()
                );
                Failure::Failed(told)
            })?;
        let mut server = Self::new(child, folder);
        server.wait(START_MAX).map_err(|ended| {
            let why = match ended {
                Some(status) => format!("ended with {status}"),
                None => format!("did not serve within {START_MAX:?}"),
            };
            Failure::Failed(format!("ringway serve {why}: {}", server.folder.told()))
        })?;
        Ok(server)
    }

    /// Where it listens, as `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The end of its log.
    pub fn told(&self) -> String {
        self.folder.told()
    }

    /// Its process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // At once: a drain would wait for consumers. Both fail only if it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns `program` without the variables that configure a server, except for its driver. They
/// would change what is measured, and may name the files and addresses of another server.
pub fn ringway(program: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if NOT_INHERITED.iter().any(|it| text.starts_with(it)) && !INHERITED.contains(&&*text) {
            command.env_remove(name);
        }
    }
    command
}

/// A folder for the files of one server, which no other user can open. Removed when dropped.
#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
}

impl Folder {
    /// Makes the folder. In a container with a read-only root, only `/dev/shm` can be written.
    pub fn new() -> io::Result<Self> {
        Self::within(&std::env::temp_dir()).or_else(|error| match error.kind() {
            io::ErrorKind::ReadOnlyFilesystem => Self::within("/dev/shm".as_ref()).or(Err(error)),
            _ => Err(error),
        })
    }

    /// Makes the folder in `parent`, under a name that is not in use.
    pub fn within(parent: &Path) -> io::Result<Self> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        loop {
            let number = NUMBER.fetch_add(1, Ordering::Relaxed);
            let path = parent.join(format!("ringway-{}-{number}", std::process::id()));
            match DirBuilder::new().mode(0o700).create(&path) {
                // A process in another container may have the same id.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => {
                    let cause = format!("{}: {error}", parent.display());
                    return Err(io::Error::new(error.kind(), cause));
                }
                Ok(()) => return Ok(Self { path }),
            }
        }
    }

    /// Returns true if its file system is in memory, where a sync costs nothing.
    pub fn is_in_memory(&self) -> io::Result<bool> {
        Ok(rustix::fs::statfs(&self.path)?.f_type == TMPFS)
    }

    /// Makes a folder for stored queues. Fails if it is in memory, where a sync costs nothing,
    /// unless nothing is measured.
    pub fn on_disk(bench: &Bench) -> Result<Self, Failure> {
        let folder = Self::new()?;
        if folder.is_in_memory()? && !bench.is_quick {
            let told = "temporary folders are in memory: set TMPDIR to a folder on a disk";
            return Err(Failure::Failed(told.to_owned()));
        }
        Ok(folder)
    }

    /// Where the server stores its queues, if it does: the value of `--data`.
    pub fn data(&self) -> PathBuf {
        self.path.join("data")
    }

    /// Where the server writes its address: the value of `--port-file`.
    pub fn port_file(&self) -> PathBuf {
        self.path.join("port")
    }

    /// The file for the output of the server.
    pub fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    /// The end of what the server wrote to stderr.
    pub fn told(&self) -> String {
        let log = fs::read_to_string(self.log()).unwrap_or_default();
        let skipped = log.chars().count().saturating_sub(TOLD_MAX);
        log.chars().skip(skipped).collect::<String>().trim().to_owned()
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A program of a few lines of shell that stands in for `ringway`, removed when dropped.
    pub struct Script {
        pub path: PathBuf,
        _folder: Folder,
    }

    impl Script {
        pub fn new(lines: &str) -> Self {
            let folder = Folder::new().expect("a temporary folder");
            let path = folder.path.join("ringway");
            // A shell writes it: a descriptor open for writing here could be inherited by a child
            // that another test starts just then, and the kernel runs no file that is open so.
            let written = Command::new("sh")
                .args(["-c", "printf '#!/bin/sh\n%s\n' \"$1\" > \"$0\" && chmod 755 \"$0\""])
                .args([path.as_os_str(), lines.as_ref()])
                .status();
            assert!(written.is_ok_and(|status| status.success()), "{} is written", path.display());
            Self { path, _folder: folder }
        }
    }

    /// Serves nothing, but tells an address and stays: `$7` is the value of `--port-file` after
    /// `serve --listen ADDRESS --shards 1 --port-file`.
    const STAYS: &str = "echo 127.0.0.1:4711 > $7; exec sleep 60";

    fn flags() -> Vec<String> {
        vec!["--shards".into(), "1".into()]
    }

    #[test]
    fn it_starts_tells_its_address_and_is_gone_after() {
        let script = Script::new(STAYS);
        let server = Server::start(&script.path, &flags()).expect("it serves");
        assert_eq!(server.address(), "127.0.0.1:4711");
        let running = PathBuf::from(format!("/proc/{}", server.id()));
        let folder = server.folder.path.clone();
        assert!(running.exists() && folder.exists());
        drop(server);
        assert!(!running.exists() && !folder.exists());
    }

    #[test]
    fn a_server_that_ends_says_why() {
        let script = Script::new("echo io_uring is blocked here >&2; exit 78");
        let failure = Server::start(&script.path, &flags()).err().expect("it ended").to_string();
        assert!(failure.contains("78") && failure.contains("io_uring is blocked"), "{failure}");
    }

    #[test]
    fn a_missing_program_says_what_to_do() {
        let failure = Server::start(Path::new("/nowhere/ringway"), &flags()).err();
        assert!(failure.expect("it is missing").to_string().contains("cargo build --release"));
    }
}
