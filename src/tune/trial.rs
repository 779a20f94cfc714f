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

use ringway_client::{Client, Options};
use ringway_measure::driver::Driver;
use ringway_measure::load::{LoadError, Report, Settings};
use ringway_measure::runner::division::Division;
use ringway_measure::runner::process::{cpu_ns, used_ns};
use ringway_measure::runner::server::{Folder, Server};
use ringway_measure::scenario::{Played, Scenario, Step};
use ringway_shards::machine::memory_use::{MemoryUse, host_or_group_bytes};
use ringway_shards::storage::folder::Folder as DataFolder;

use super::verdict::Sample;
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
            sender
                .send(steps.into_iter().map(|it| play(it, &connect, &cpus, &interrupted)).collect())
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
fn play(
    step: Step,
    connect: &Settings,
    cpus: &BTreeSet<usize>,
    interrupted: &AtomicBool,
) -> Result<Sample, LoadError> {
    let (loads, grows) = (step.loads.len(), step.grow.is_some());
    let (before, began) = (kept_off_ns(connect), Instant::now());
    // The server is a child, so its time counts as that of this process.
    let others_ns = || Some(used_ns(cpus).ok()? as f64 - cpu_ns(std::process::id()).ok()? as f64);
    let others_before_ns = others_ns();
    let played = Scenario { about: String::new(), steps: vec![step] }.play(connect, interrupted)?;
    let kept_off = kept_off_ns(connect).into_iter().zip(before);
    let kept_off_ns = kept_off.map(|(now, then)| now.saturating_sub(then)).max().unwrap_or(0);
    let others_ns = others_ns().zip(others_before_ns).map_or(0.0, |(now, then)| now - then);
    let [kept_off_share, other_programs_share] =
        [kept_off_ns as f64, others_ns / cpus.len() as f64]
            .map(|ns| (ns / began.elapsed().as_nanos() as f64).clamp(0.0, 1.0));
    let mut samples: Vec<_> = played.chunks(loads).map(sample).collect();
    // A step grows until the server cannot follow, or until it follows beyond the step's limits.
    if samples.len() > 1 {
        samples.pop_if(|last| last.follows() || last.errors > 0);
    }
    samples.sort_by(|one, other| one.messages_per_second.total_cmp(&other.messages_per_second));
    let best = samples.pop().unwrap_or_default();
    let offered_per_second = best.offered_per_second.filter(|_| !grows);
    Ok(Sample { kept_off_share, other_programs_share, offered_per_second, ..best })
}

/// Returns for how long each shard has had work and no CPU; nothing if the server does not say.
fn kept_off_ns(connect: &Settings) -> Vec<u64> {
    let client = Client::connect(&connect.address, &Options::default());
    let figures = client.and_then(|client| client.stat_plane()).unwrap_or_default();
    (0..figures.rows().count()).map(|shard| figures.get(shard, "kept_off_ns")).collect()
}

/// Combines the loads that ran at the same time. There is at least one.
fn sample(played: &[Played]) -> Sample {
    let reports = || played.iter().map(|played| &played.report);
    let busy = || reports().flat_map(|it| &it.by_shard).map(|shard| shard.busy_share.min(1.0));
    let load_cpus = BTreeSet::from_iter(reports().flat_map(|it| &it.settings.cpus)).len();
    let used = |report: &Report| report.load_busy_share * report.settings.threads as f64;
    // Threads that share a CPU fill it together.
    let together = reports().map(used).sum::<f64>() / load_cpus.max(1) as f64;
    let mut violations = Vec::new();
    for Played { violations: broken, report, .. } in played {
        let cause = report.refusals.first().map(|it| &it.sentence).or(report.errors.first());
        violations.extend(broken.iter().chain(cause.filter(|_| !broken.is_empty())).cloned());
    }
    if violations.is_empty() && reports().all(|it| it.messages == 0) {
        violations
            .push("no message was finished in the measured time: raise --duration".to_owned());
    }
    Sample {
        step: played[0].step.clone(),
        messages_per_second: reports().map(|it| it.messages_per_second).sum(),
        offered_per_second: reports().map(|it| it.offered_per_second).sum(),
        p99_ns: reports().map(|it| it.latency_ns.p99).max().unwrap_or(0),
        busiest_shard_share: busy().fold(0.0, f64::max),
        mean_shard_share: busy().sum::<f64>() / busy().count().max(1) as f64,
        load_busy_share: reports().map(|it| it.load_busy_share).fold(together, f64::max).min(1.0),
        connections: reports().map(|it| it.settings.connections).sum(),
        load_threads: reports().map(|it| it.settings.threads).sum(),
        stored: reports().any(|it| it.acknowledged.is_some_and(|level| level != "memory")),
        errors: reports().map(|it| it.refused + it.failed).sum(),
        violations,
        ..Sample::default()
    }
}
