//! The programs of the application: its files, its users, and the processes of callers and pools.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use super::judge::DELIVERIES_MAX;
use crate::Settings;
use crate::cluster::hosts::finish;
use crate::server::forget_variables;

pub const USERS: [&str; 2] = ["shop", "lab"];
/// The queue of each pool of a user. `application/workflows.py` says what they are for.
/// The last two run the tasks of `application/controlled.py`.
const POOLS: [&str; 6] = ["jobs", "jobs", "scripts", "held", "limited", "limited"];
/// The queues that also have a pool in Go, which is one process of `application/go`.
const GO_POOLS: [&str; 2] = ["jobs", "limited"];
/// Builds that program with the argument `worker`, and prints its path.
const GO_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/go.sh");
pub const LEDGER: &str = "ledger.jsonl";

/// They are part of this program, so that a copy of it runs anywhere.
const FILES: [(&str, &str); 6] = [
    ("caller.py", include_str!("../../application/caller.py")),
    ("controlled.py", include_str!("../../application/controlled.py")),
    ("ledger.py", include_str!("../../application/ledger.py")),
    ("tasks.py", include_str!("../../application/tasks.py")),
    ("worker.js", include_str!("../../application/worker.js")),
    ("workflows.py", include_str!("../../application/workflows.py")),
];

/// All that is needed to start callers and pools.
pub struct Programs {
    ringway: PathBuf,
    python_client: PathBuf,
    go_worker: PathBuf,
    /// Has the files of the application, the tokens, and a folder for each round.
    pub folder: PathBuf,
    pub patience: Duration,
}

/// Where the processes of a round work.
pub struct Place {
    pub address: String,
    pub round: u64,
    /// Has the ledger and the logs.
    pub folder: PathBuf,
}

/// The kind of a pool of a user.
#[derive(Clone, Copy)]
pub struct PoolKind {
    pub queue: &'static str,
    pub runner: Runner,
    /// Whether it lacks the task `novel`.
    pub is_old: bool,
}

/// What runs the jobs of a pool.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Runner {
    /// `ringway work`, with a process for each job.
    Program,
    /// One process of `application/go`.
    Go,
    /// One process, in which `application/tasks.py` calls `work`.
    Python,
}

impl PoolKind {
    /// The end of the name of such a pool.
    fn ending(self) -> String {
        let runner = match self.runner {
            Runner::Program => "",
            Runner::Go => ".go",
            Runner::Python => ".py",
        };
        format!("{runner}{}", if self.is_old { ".old" } else { "" })
    }

    /// Returns the kind of the pool with this name.
    pub fn of(name: &str) -> Self {
        let has = |word: &str| name.split('.').any(|it| it == word);
        let others = [("go", Runner::Go), ("py", Runner::Python)];
        let other = others.into_iter().find(|(ending, _)| has(ending));
        let queue = POOLS.into_iter().find(|it| has(it)).expect("the name has its queue");
        Self { queue, runner: other.map_or(Runner::Program, |it| it.1), is_old: has("old") }
    }
}

/// A caller or a pool, killed when dropped.
pub struct Process {
    pub name: String,
    child: Child,
}

impl Place {
    /// The beginning of the names of a user's queues.
    pub fn prefix(&self, user: &str) -> String {
        format!("{user}/{}/", self.round)
    }
}

impl Programs {
    /// Writes the files of the application into a new folder, and creates its users there.
    pub fn install(settings: &Settings, ringway: &Path, folder: &Path) -> Result<Self, String> {
        let found = |path: &Path| {
            fs::canonicalize(path).map_err(|error| format!("{}: {error}", path.display()))
        };
        fs::create_dir_all(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        let programs = Self {
            go_worker: finish(Command::new(GO_SCRIPT).arg("worker"))?.trim().into(),
            ringway: found(ringway)?,
            python_client: found(&settings.python_client)?,
            folder: found(folder)?,
            patience: *settings.patience,
        };
        FILES.iter().try_for_each(|(name, text)| write(&folder.join(name), text))?;
        let all = |queues: &str| format!("--put {queues} --take {queues} --administer {queues}");
        for user in USERS {
            let replies = "--take ringway-replies --administer ringway-replies";
            programs.create_user(user, &format!("{} {replies}", all(user)))?;
            programs.create_user(&format!("{user}-pool"), &format!("--take {user}"))?;
        }
        Ok(programs)
    }

    /// The pools of a user.
    pub fn pools() -> Vec<PoolKind> {
        let kinds = POOLS.into_iter().map(|queue| (queue, Runner::Program));
        let kinds = kinds.chain(GO_POOLS.map(|queue| (queue, Runner::Go)));
        let kinds = kinds.chain([("jobs", Runner::Python)]);
        kinds.map(|(queue, runner)| PoolKind { queue, runner, is_old: false }).collect()
    }

    /// The file of users for the server.
    pub fn users(&self) -> PathBuf {
        self.folder.join("users.toml")
    }

    /// Creates a user, and returns its token.
    pub fn create_user(&self, name: &str, permissions: &str) -> Result<String, String> {
        let mut command = Command::new(&self.ringway);
        command.args(["token", "create", name]).args(permissions.split(' '));
        let token = finish(command.arg("--users").arg(self.users()))?;
        write(&self.folder.join(format!("{name}.token")), &token)?;
        Ok(token.trim().to_owned())
    }

    /// Starts the caller of a user.
    pub fn caller(&self, place: &Place, user: &str, seed: u64) -> Result<Process, String> {
        let mut command = self.command(place);
        command.args(["python3", "caller.py", "--address", &place.address, "--user", user]);
        command.args(["--token-file", &format!("{user}.token"), "--prefix", &place.prefix(user)]);
        command.args(["--seed", &seed.to_string()]);
        command.args(["--patience", &self.patience.as_secs_f64().to_string()]);
        Process::start(command, place, format!("{user}.caller"))
    }

    /// Starts a pool, with a number that no other pool of the round has.
    pub fn pool(
        &self,
        place: &Place,
        (user, kind): (&str, PoolKind),
        number: usize,
    ) -> Result<Process, String> {
        let PoolKind { queue, runner, is_old } = kind;
        let name = format!("{user}.{queue}.{number}{}", kind.ending());
        let (mut command, full_name) = (self.command(place), place.prefix(user) + queue);
        match runner {
            Runner::Go => command.arg(&self.go_worker).args(["--queue", &full_name]),
            Runner::Python => command.args(["python3", "tasks.py", "--queue", &full_name]),
            Runner::Program => command.arg(&self.ringway).args(["work", &full_name]),
        };
        command.env("CHAOS_VERSION", if is_old { "1" } else { "2" });
        command.args(["--address", &place.address, "--token-file", &format!("{user}-pool.token")]);
        command.args(["--deliveries-max", &DELIVERIES_MAX.to_string()]);
        command.args(["--drain", &format!("{}s", self.patience.as_secs())]);
        command.env("CHAOS_POOL", &name).args(match queue {
            _ if runner != Runner::Program => &["-n", "2"][..],
            "jobs" if number.is_multiple_of(2) => &["-n", "2", "--python", "tasks:handle"],
            "jobs" => &["-n", "2", "--python", "tasks:handle", "--fresh"],
            "limited" => &["-n", "2", "--python", "controlled:app"],
            "scripts" => &["-n", "3", "--", "node", "worker.js"],
            _ => &["-n", "1", "--", "node", "worker.js"],
        });
        Process::start(command, place, name)
    }

    /// The beginning of a command whose process ends with this one, even if this one is killed.
    fn command(&self, place: &Place) -> Command {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).current_dir(&self.folder).process_group(0);
        forget_variables(&mut command);
        command.env("PYTHONPATH", &self.python_client);
        command.env("CHAOS_LEDGER", place.folder.join(LEDGER));
        command
    }
}

impl Process {
    fn start(mut command: Command, place: &Place, name: String) -> Result<Self, String> {
        let failed = |error| format!("{name} does not start: {error}");
        let log = File::create(place.folder.join(format!("{name}.log"))).map_err(failed)?;
        command.stdin(Stdio::piped()).stdout(log.try_clone().map_err(failed)?).stderr(log);
        let child = command.spawn().map_err(failed)?;
        Ok(Self { name, child })
    }

    pub fn signal(&self, signal: Signal) -> Result<(), String> {
        kill_process(Pid::from_child(&self.child), signal)
            .map_err(|error| format!("{} gets no signal: {error}", self.name))
    }

    /// Tells a caller to begin no more cases.
    pub fn close_input(&mut self) {
        self.child.stdin = None;
    }

    /// Returns how it has ended, if it has.
    pub fn status(&mut self) -> Result<Option<ExitStatus>, String> {
        self.child.try_wait().map_err(|error| format!("{}: {error}", self.name))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only when it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Sends a signal to a worker of this round. Returns false if the worker has ended.
pub fn signal_worker(place: &Place, worker: i32, signal: Signal) -> bool {
    // The id comes from the ledger, and may belong to another process by now.
    let environment = fs::read(format!("/proc/{worker}/environ")).unwrap_or_default();
    let ours = format!("CHAOS_LEDGER={}", place.folder.join(LEDGER).display());
    environment.split(|byte| *byte == 0).any(|variable| variable == ours.as_bytes())
        && Pid::from_raw(worker).is_some_and(|id| kill_process(id, signal).is_ok())
}

pub fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()))
}
