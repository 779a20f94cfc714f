//! The real server: `ringway serve` as a child process, its last words, and what is done to it.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};

use crate::room::Room;

/// How long a drain may take: less than the leases that a killed client leaves.
const DRAIN: &str = "2s";
/// Longer than anything here takes on a slow and busy host.
const PATIENCE: Duration = Duration::from_secs(120);

/// The program that serves, and what each of its starts has in common.
pub struct Launch {
    pub program: PathBuf,
    /// Further flags.
    pub more: Vec<String>,
    /// A token with all permissions; empty if the server has no users.
    pub token: String,
}

/// The lines that a server has logged.
pub type Log = Arc<Mutex<String>>;

/// A server, killed when dropped.
pub struct Server {
    child: Child,
    stdin: ChildStdin,
    said: Log,
    /// Ends with what the server says.
    listener: Option<JoinHandle<()>>,
}

impl Server {
    /// Starts `program serve`. It stores its queues in the directory `data`, if there is one.
    pub fn spawn(
        program: &Path,
        (address, shards): (SocketAddr, u16),
        data: Option<&Path>,
        more: &[String],
        room: Option<&Room>,
    ) -> Result<Self, String> {
        let mut command = Command::new(program);
        command.args(["serve", "--until-stdin-ends"]);
        command.args(["--drain", DRAIN, "--listen", &address.to_string()]);
        // A round reads what a drained server leaves behind, in the words for people.
        command.args(["--log-format", "text"]);
        command.args(["--shards", &shards.to_string()]).args(more);
        match data {
            Some(data) => command.arg("--data").arg(data),
            None => command.arg("--in-memory"),
        };
        Self::run(command, room)
    }

    /// Starts a command that serves until its stdin ends.
    pub fn run(mut command: Command, room: Option<&Room>) -> Result<Self, String> {
        forget_variables(&mut command);
        // Ctrl-C must reach this process alone: a server that drains by itself would be a fault
        // that the seed did not choose.
        command.process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| {
            format!(
                "{} does not start ({error}): build it, or name it",
                command.get_program().display()
            )
        })?;
        // It has hardly begun: nearly all of its memory is yet to come.
        room.map_or(Ok(()), |room| room.take_in(child.id()))?;
        let stdin = child.stdin.take().expect("it is piped");
        let stderr = BufReader::new(child.stderr.take().expect("it is piped"));
        let said = Arc::new(Mutex::new(String::new()));
        let heard = Arc::clone(&said);
        let listener = thread::spawn(move || {
            for line in stderr.lines().map_while(Result::ok) {
                *heard.lock().expect("nobody panics with it") += &(line + "\n");
            }
        });
        Ok(Self { child, stdin, said, listener: Some(listener) })
    }

    /// Waits until it serves.
    pub fn serving(mut self) -> Result<Self, String> {
        self.wait_to_hear("ringway: serving on ")?;
        Ok(self)
    }

    /// All that it has said.
    pub fn said(&self) -> String {
        self.said.lock().expect("nobody panics with it").clone()
    }

    /// Its log, which stays readable after its end.
    pub fn log(&self) -> Log {
        Arc::clone(&self.said)
    }

    fn wait_to_hear(&mut self, words: &str) -> Result<(), String> {
        let began = Instant::now();
        while !self.said().contains(words) {
            if began.elapsed() > PATIENCE || self.has_ended() {
                return Err(format!("the server does not say '{words}', but: {}", self.said()));
            }
            thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }

    fn id(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        // It fails if the server has ended, which shows elsewhere.
        let _ = kill_process(self.id(), signal);
    }

    /// Whether it runs no more.
    pub fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits for its end.
    pub fn end(&mut self) -> Result<ExitStatus, String> {
        let began = Instant::now();
        while !self.has_ended() {
            if began.elapsed() > PATIENCE {
                return Err(format!("the server does not end, and said: {}", self.said()));
            }
            thread::sleep(Duration::from_millis(1));
        }
        // What it said last is heard as well.
        self.listener.take().map(JoinHandle::join);
        self.child.wait().map_err(|error| error.to_string())
    }

    /// Steps its wall clock, and returns once it has.
    pub fn set_wall_ahead(&mut self, seconds: i64) -> Result<(), String> {
        *self.said.lock().expect("nobody panics with it") = String::new();
        // If it has ended, it does not answer.
        let _ = writeln!(self.stdin, "{seconds}");
        self.wait_to_hear(&format!("the wall clock is {seconds} s ahead"))
    }

    /// Sockets and files that it has open.
    pub fn descriptors(&self) -> Result<u64, String> {
        let open = fs::read_dir(format!("/proc/{}/fd", self.child.id()));
        open.map(|open| open.count() as u64).map_err(|error| error.to_string())
    }

    /// Bytes of private memory that it can write.
    pub fn data_bytes(&self) -> Result<u64, String> {
        // The kernel says kB and means KiB.
        Ok(self.number("status", "VmData:", 0)? * 1024)
    }

    /// Bytes that it has read from disks, and written to them.
    pub fn disk_bytes(&self) -> Result<[u64; 2], String> {
        Ok([self.number("io", "read_bytes:", 0)?, self.number("io", "write_bytes:", 0)?])
    }

    /// Lowers a limit of the running process, lets time pass and raises it again.
    pub fn squeeze(&self, what: Limited, most: u64, pass: impl FnOnce()) -> Result<(), String> {
        let (resource, name) = match what {
            Limited::Descriptors => (Resource::Nofile, "Max open files"),
            Limited::Data => (Resource::Data, "Max data size"),
        };
        // "unlimited" is no number.
        let maximum = self.number("limits", name, 1).ok();
        let low = Rlimit { current: Some(most), maximum };
        let before = prlimit(Some(self.id()), resource, low).map_err(|error| error.to_string())?;
        pass();
        // It fails if the server has ended, which shows elsewhere.
        let _ = prlimit(Some(self.id()), resource, before);
        Ok(())
    }

    /// The so many-th word after a name in a file of `/proc`, which is a number.
    pub fn number(&self, file: &str, name: &str, nth: usize) -> Result<u64, String> {
        number_of(self.child.id(), file, name, nth)
    }

    pub fn process_id(&self) -> u32 {
        self.child.id()
    }

    /// Lets its private mappings grow by at most so many bytes, until the next call.
    pub fn cap_growth(&self, bytes: u64) {
        // Both fail if the server has ended, which shows elsewhere.
        let Ok(mapped_kib) = number_of(self.process_id(), "status", "VmData:", 0) else { return };
        let cap = Rlimit { current: Some((mapped_kib << 10) + bytes), maximum: None };
        let _ = prlimit(Some(self.id()), Resource::Data, cap);
    }
}

/// Like [`Server::number`], for any process.
pub fn number_of(process: u32, file: &str, name: &str, nth: usize) -> Result<u64, String> {
    let path = format!("/proc/{process}/{file}");
    let text = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    let rest = text.lines().find_map(|line| line.strip_prefix(name));
    let word = rest.and_then(|rest| rest.split_whitespace().nth(nth));
    let number = word.and_then(|word| word.parse().ok());
    number.ok_or_else(|| format!("{path} has no number for {name}"))
}

/// Keeps the settings for Ringway in the environment of this process from a command.
pub fn forget_variables(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("RINGWAY_") {
            command.env_remove(name);
        }
    }
}

/// What the kernel can give less of.
#[derive(Clone, Copy, Debug)]
pub enum Limited {
    /// Sockets and files.
    Descriptors,
    /// Memory of its own.
    Data,
}

impl Drop for Server {
    fn drop(&mut self) {
        // Both fail only when it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
