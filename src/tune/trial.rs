//! One run of `ringway tune`: a new server, the steps of the load, and their figures.
//!
//! The main thread owns the server and its folders, and only waits. So it can remove them as soon
//! as a signal arrives, whatever the load is doing.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use ringway_measure::bottleneck::Sample;
use ringway_measure::driver::Driver;
use ringway_measure::load::{LoadError, Settings};
use ringway_measure::runner::division::Division;
use ringway_measure::runner::process::{cpu_ns, used_ns};
use ringway_measure::runner::server::{Folder, Server};
use ringway_measure::scenario::{Player, Step};
use ringway_shards::machine::memory_use::{MemoryUse, host_or_group_bytes};
use ringway_shards::storage::folder::Folder as DataFolder;

use crate::demo::serve_command;
use crate::failure::Failure;
use crate::signals;

/// How long a server may take to start on a slow host.
const START_MAX: Duration = Duration::from_secs(60);
/// How often the main thread looks for a signal, and at the disk and the memory.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// How long an interrupted load may take to end and to clear its line on the terminal.
const END_MAX: Duration = Duration::from_millis(500);

/// Starts, loads and removes servers.
pub struct Trials {
    wanted_driver: String,
    interrupted: Arc<AtomicBool>,
    /// The folder within which each server gets a data directory.
    pub scratch: Option<PathBuf>,
    /// Whether that folder is on no disk.
    pub is_scratch_in_memory: bool,
    /// The different drivers of the servers, each with the shards of the first one that had it.
    pub drivers: Vec<(usize, Driver)>,
}

impl Trials {
    pub fn new(wanted_driver: String, scratch: Option<&Path>) -> Result<Self, Failure> {
        let interrupted = signals::deferred()
            .map_err(|error| Failure::failed(format!("cannot catch signals: {error}"), "retry"))?;
        let is_scratch_in_memory = scratch.map(check_scratch).transpose()?.unwrap_or(false);
        let (scratch, drivers) = (scratch.map(Path::to_owned), Vec::new());
        Ok(Self { wanted_driver, interrupted, scratch, is_scratch_in_memory, drivers })
    }

    pub fn is_interrupted(&self) -> bool {
        self.interrupted.load(Ordering::Relaxed)
    }

    /// Returns a sample of each step. After a signal, the result means nothing.
    pub fn run(&mut self, division: &Division, steps: &[Step]) -> Result<Vec<Sample>, Failure> {
        let free_now = || self.scratch.as_deref().map_or(u64::MAX, free_bytes);
        let left_for_others = free_now() / 4;
        let memory = MemoryUse::open();
        let load_bytes_max = host_or_group_bytes().map_or(u64::MAX, |bytes| bytes / 2);
        // Dropped after the server.
        let data = self.scratch.as_deref().map(Folder::within).transpose().map_err(cannot_start)?;
        let mut server = self.start(division, data.as_ref())?;
        let driver = Driver::of_server(&server);
        if self.drivers.iter().all(|(_, known)| known.differs_from(&driver)) {
            self.drivers.push((division.shards, driver));
        }
        let connect = Settings { address: server.address().to_owned(), ..Settings::default() };
        let (steps, interrupted) = (steps.to_vec(), Arc::clone(&self.interrupted));
        let cpus = BTreeSet::from_iter(division.server.iter().chain(&division.load).copied());
        let (sender, samples) = mpsc::channel::<Result<Vec<_>, _>>();
        std::thread::spawn(move || {
            let mut player = Player::new(&connect, &interrupted);
            let samples = steps.iter().map(|step| play(&mut player, step, &cpus)).collect();
            // It removes its queues, which needs the server.
            drop(player);
            sender.send(samples)
        });
        let samples = loop {
            match samples.recv_timeout(LOOK_EVERY) {
                Err(_) if self.is_interrupted() => break samples.recv_timeout(END_MAX),
                Err(_) if free_now() < left_for_others => {
                    return Err(Failure::failed(
                        "the run was stopped before it fills the disk of --scratch",
                        "use a disk with more room, or lower --queue-bytes or --rate",
                    ));
                }
                Err(_) if memory.bytes() > load_bytes_max => {
                    return Err(Failure::failed(
                        "the run was stopped before its load uses up the memory",
                        "lower --connections, --pipeline, --batch or --size",
                    ));
                }
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                ended => break ended,
            }
        };
        if let Ok(Some(status)) = server.child.try_wait() {
            let sentence = format!("the server ended with {status}");
            return Err(Failure::failed(sentence, format!("its log ends: {}", server.told())));
        }
        let samples = samples.map_err(|_| Failure::failed("the load did not finish", "retry"))?;
        samples.map_err(|error| match error {
            LoadError::Usage(sentence) => Failure::usage(sentence, "see `ringway tune --help`"),
            error => Failure::failed(error, "see `ringway doctor`"),
        })
    }

    fn start(&self, division: &Division, data: Option<&Folder>) -> Result<Server, Failure> {
        let folder = Folder::new().map_err(cannot_start)?;
        let mut command = serve_command(division, &folder).map_err(cannot_start)?;
        // Without spinning, the CPU time of a shard is its work.
        command.args(["--spin", "0us"]).env("RINGWAY_DRIVER", &self.wanted_driver);
        if let Some(data) = data {
            command.arg("--data").arg(data.data());
        }
        command.stdout(Stdio::null()).stderr(File::create(folder.log()).map_err(cannot_start)?);
        let mut server = Server::new(command.spawn().map_err(cannot_start)?, folder);
        let began = Instant::now();
        let code = loop {
            match server.wait(LOOK_EVERY) {
                Ok(()) => return Ok(server),
                Err(None) if !self.is_interrupted() && began.elapsed() < START_MAX => {}
                Err(ended) => break ended.and_then(|status| status.code()),
            }
        };
        let failure = if code == Some(78) { Failure::unable } else { Failure::failed };
        Err(failure("the server did not start", format!("its log ends: {}", server.told())))
    }
}

/// Returns the free room of the disk with this folder, or `u64::MAX` if that is unknown.
pub fn free_bytes(folder: &Path) -> u64 {
    let found = rustix::fs::statvfs(folder).ok().filter(|it| it.f_blocks > 0);
    found.map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize))
}

fn cannot_start(error: io::Error) -> Failure {
    let remedy = "TMPDIR and --scratch must name folders that can be written";
    Failure::failed(format!("cannot start a server: {error}"), remedy)
}

/// Refuses a folder that cannot be written or belongs to a server. Returns whether it is in memory.
fn check_scratch(path: &Path) -> Result<bool, Failure> {
    let wrong = |why: &dyn std::fmt::Display| {
        let remedy = "name another existing folder on the disk that the server will use";
        Failure::usage(format!("--scratch {}: {why}", path.display()), remedy)
    };
    let real = path.canonicalize().map_err(|error| wrong(&error))?;
    if real.ancestors().any(|folder| DataFolder::read_settings(folder).is_ok()) {
        return Err(wrong(&"it is the data directory of a server, or within one"));
    }
    let is_in_memory = Folder::within(path).and_then(|folder| folder.is_in_memory());
    is_in_memory.map_err(|error| wrong(&error.kind()))
}

/// Plays a step. `cpus` are those of the shards and the load.
fn play(player: &mut Player<'_>, step: &Step, cpus: &BTreeSet<usize>) -> Result<Sample, LoadError> {
    // The server is a child, so its time counts as that of this process.
    let others_ns = || Some(used_ns(cpus).ok()? as f64 - cpu_ns(std::process::id()).ok()? as f64);
    let (before_ns, began) = (others_ns(), Instant::now());
    player.play(step)?;
    let others_ns = others_ns().zip(before_ns).map_or(0.0, |(now, then)| now - then);
    let other_programs_share =
        (others_ns / cpus.len() as f64 / began.elapsed().as_nanos() as f64).clamp(0.0, 1.0);
    let loads = std::mem::take(&mut player.played);
    let mut samples =
        Vec::from_iter(loads.chunks(step.loads.len()).map(|it| Sample::of(it, |it| it.cpu_ns)));
    let violations = samples.iter().flat_map(|it| it.violations.clone()).collect();
    // A step grows until the server cannot follow, or until it follows beyond the step's limits.
    if samples.len() > 1 {
        samples.pop_if(|last| last.follows() || last.errors > 0);
    }
    let best =
        samples.into_iter().max_by_key(|it| it.messages_per_second as u64).unwrap_or_default();
    let offered_per_second = best.offered_per_second.filter(|_| step.grow.is_none());
    Ok(Sample { other_programs_share, offered_per_second, violations, loads, ..best })
}
