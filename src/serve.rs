//! `ringway serve`: settings, probe, bind, start, one line, wait for a signal, drain, report.

use std::fs;
use std::io::{self, BufRead, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use ringway_cluster::host::{Host, HostConfig};
use ringway_protocol::Rejection;
use ringway_protocol::limits::SHARDS_MAX;
use ringway_shards::gateway::GatewayPorts;
use ringway_shards::limits::LOG_FILE_BYTES;
use ringway_shards::machine::affinity::Pinning;
use ringway_shards::machine::driver;
use ringway_shards::machine::linux::LinuxConfig;
use ringway_shards::machine::probe::{self, Finding, Probe, ProbeOptions, Severity};
use ringway_shards::machine::sizing::{Resources, THREADS_REMEDY};
use ringway_shards::machine::{affinity, cgroup, clock, memory_use, panics};
use ringway_shards::plane::{Plane, PlaneConfig, StartError};
use ringway_shards::storage::StorageError;
use ringway_shards::storage::files::FileSizes;
use ringway_shards::storage::room::shards_that_fit;
use ringway_shards::users::User;
use ringway_spans::Exporter;
use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, umask};
use sd_notify::NotifyState;

use crate::audit::Log;
use crate::config::{Config, warn_of_loopback};
use crate::drain::{Forecast, farewell};
use crate::failure::{Failure, Outcome};
use crate::flags::Flags;
use crate::logging::{self, notice};
use crate::privileges;
use crate::renewal::{Renewal, WatchedFiles};
use crate::revocations::Revocations;
use crate::settings::{Settings, storing};
use crate::signals::Stop;
use crate::supervisor;
use crate::units::{CpuList, ShardCount, count};

#[derive(Args)]
pub struct ServeArguments {
    #[command(flatten)]
    pub flags: Flags,

    /// Print the effective configuration as TOML, and serve nothing
    #[arg(long)]
    print_config: bool,

    /// Drain when stdin ends, so that the server does not outlive the program that started it; a
    /// line with a number sets the server's wall clock so many seconds ahead of the host's
    #[arg(long, hide = true)]
    until_stdin_ends: bool,

    /// Use log files of this size in a cluster, so that short tests see many checkpoints
    #[arg(long, hide = true, value_parser = count::<u64>)]
    cluster_log_bytes: Option<u64>,
}

/// A server that has started.
enum Server {
    Single(Box<Plane>),
    OfCluster(Box<Host>),
}

impl Server {
    fn start(
        plane: PlaneConfig,
        cluster: Option<HostConfig>,
        log_bytes: Option<u64>,
    ) -> Result<Self, StartError> {
        let Some(mut cluster) = cluster else {
            return Plane::start(plane).map(Box::new).map(Self::Single);
        };
        if let Some(log_bytes) = log_bytes {
            cluster.sizes = FileSizes { log_bytes, checkpoint_bytes: 4 * log_bytes };
        }
        Host::start(cluster, plane).map(Box::new).map(Self::OfCluster)
    }

    fn answers(&self, time: Duration) -> bool {
        match self {
            Self::Single(plane) => plane.answers(time),
            Self::OfCluster(host) => host.answers(time),
        }
    }

    fn replace_users(&self, users: &[User]) -> Result<(), Rejection> {
        match self {
            Self::Single(plane) => plane.replace_users(users),
            Self::OfCluster(host) => host.replace_users(users),
        }
    }
}

/// Serves until a signal, then drains.
pub fn run(arguments: &ServeArguments) -> Outcome {
    panics::make_all_threads_vital();
    ringway_shards::machine::heap::limit_free_memory();
    let mut settings = Settings::read(&arguments.flags)?;
    let has_default_directory = settings.store_by_default()?;
    let files = WatchedFiles::new(&settings);
    let late = |why: Failure| if settings.lacks_secrets() { why.passing() } else { why };
    let config = Config::check(&settings).map_err(late)?;
    if has_default_directory {
        storing::check_port(config.plane.listen.port())?;
    }
    let cpus = choose_cpus(&config.plane.cpus)?;
    probe::raise_limits();
    let (shards, shortage) = match config.shards {
        Some(shards) => (shards, None),
        None => fit_shards(count_shards(&config.plane.cpus, &cpus), &config.plane),
    };
    let pins = settings.pin_shards || !config.plane.cpus.is_empty();
    Pinning::choose(if pins { Pinning::Preferred } else { Pinning::Off });
    if arguments.print_config {
        settings.shards = ShardCount::Exactly(shards as u64);
        settings.cpus = CpuList(if pins { cpus } else { Vec::new() });
        return crate::output::print(settings.to_toml()?.as_bytes());
    }
    logging::begin(config.log, config.log_format);
    memory_use::save_addresses();
    // The server must be able to write the files that it creates.
    let others = Mode::RWXG | Mode::RWXO;
    umask(umask(others) & others);
    // From here on a signal is a wish for a drain, also while the plane starts.
    let uncaught = |error| Failure::failed(format!("cannot catch signals: {error}"), "try again");
    let mut stop = Stop::catch().map_err(uncaught)?;
    let certificates = config.plane.certificates.clone();
    let linux = probe_host(&config, shards)?;
    shortage.iter().for_each(|finding| log::warn!("{finding}"));
    warn_of_loopback(&config, &settings);
    if config.is_exposed {
        log::warn!("--insecure: other hosts can reach this server without TLS or without a token");
    }
    let unwritten = |error| {
        Failure::usage(format!("audit_log: cannot write it: {error}"), "name a writable file")
    };
    let log = config.audit_log.as_deref().map(Log::open).transpose().map_err(unwritten)?;
    let audit = log.as_ref().map(|log| log.audit.clone());
    let exporter = Exporter::new(config.export);
    let spans = exporter.as_ref().map(|exporter| exporter.reports.clone());
    let capabilities = Some(privileges::needed(&settings));
    let plane = PlaneConfig { shards, cpus, linux, audit, spans, capabilities, ..config.plane };
    let server = Server::start(plane, config.cluster, arguments.cluster_log_bytes)
        .map_err(|error| start_failure(error, has_default_directory))?;
    // Threads that begin now have none of the privileges of the start.
    let no_thread =
        |error| Failure::unable(format!("cannot start a thread: {error}"), THREADS_REMEDY);
    log.map(Log::begin).transpose().map_err(no_thread)?;
    // When this is dropped, after the drain, the last spans are sent.
    let _exporting = exporter.map(Exporter::begin).transpose().map_err(no_thread)?;
    config.monitor.clone().begin(settings.data.clone(), certificates.clone()).map_err(no_thread)?;
    watch_memory_limit().map_err(no_thread)?;
    if arguments.until_stdin_ends {
        follow_stdin().map_err(no_thread)?;
    }
    let announced = announce(&server, settings.data.as_deref(), config.port_file.as_deref())?;
    supervisor::tell(NotifyState::Ready);
    let monitor = config.monitor.clone();
    let revocations = settings.data.as_deref().filter(|_| matches!(server, Server::OfCluster(_)));
    let revocations = revocations.map(|data| Revocations::open(data, &monitor));
    let renewal = Renewal { files, certificates, users: config.users, monitor, revocations };
    let signal = supervisor::watch(
        |time| server.answers(time),
        || renewal.follow(|users| server.replace_users(users), |reload| stop.wait(reload)),
    );
    supervisor::tell(NotifyState::Stopping);
    // A drain says so itself, and keeps the connections of its consumers.
    if !config.stop_delay.is_zero() || matches!(server, Server::OfCluster(_)) {
        config.departure.begin();
        config.monitor.note_departure();
    }
    if !config.stop_delay.is_zero() {
        notice(format_args!("{signal}: not ready, but serving for {}", settings.stop_delay));
        std::thread::sleep(config.stop_delay);
    }
    let plane = match server {
        Server::Single(plane) => plane,
        Server::OfCluster(host) => {
            host.stop();
            notice(format_args!("{signal}: this host has stopped"));
            return Ok(());
        }
    };
    notice(format_args!("{signal}: draining for at most {}; again to end at once", settings.drain));
    let lacks_files = plane.lacks_files();
    let otherwise = if plane.has_found_damage() {
        "but files were damaged or missing: run `ringway data check` before the next start"
    } else if settings.data.is_some() {
        "every message is stored"
    } else {
        "every queue is empty"
    };
    let mut forecast = Forecast::new(config.drain);
    let watch = |plane: &Plane| {
        forecast.tell_when_due(|| plane.left_over());
        false
    };
    let report = plane.drain_watched(config.drain, watch).map_err(|error| {
        Failure::failed(error, "what the queues held is lost: see the log above")
    })?;
    drop(announced);
    if lacks_files {
        let sentence = "files of the data directory were deleted or moved, so stored messages are \
            lost unless you still have these files";
        return Err(Failure::failed(sentence, "the log names the files; see docs/storage.md"));
    }
    farewell(&report, otherwise, config.strict_drain)
}

/// Lets the budget follow the limit of a container that is resized.
fn watch_memory_limit() -> std::io::Result<()> {
    let watch = || {
        loop {
            std::thread::sleep(std::time::Duration::from_secs(2));
            ringway_shards::plane::follow_memory_limit();
        }
    };
    std::thread::Builder::new().name("memory-limit".to_owned()).spawn(watch).map(drop)
}

/// The CPUs of the shards, in the order in which shards take them.
pub fn choose_cpus(asked: &[usize]) -> Result<Vec<usize>, Failure> {
    let allowed = affinity::usable_cpus(asked).map_err(|error| {
        Failure::unable(format!("cannot ask for the allowed CPUs: {error}"), "mount /proc")
    })?;
    if asked.is_empty() {
        return Ok(affinity::order_for_shards(&allowed));
    }
    let list = affinity::format_cpu_list(asked);
    affinity::choose_cpus(&list, &allowed)
        .map_err(|error| Failure::usage(format!("cpus: {error}"), "give --cpus allowed ones"))
}

/// The number of shards that suits the CPUs. Each CPU that was asked for gets one, as far as a
/// quota pays for it.
pub fn count_shards(asked: &[usize], cpus: &[usize]) -> usize {
    if asked.is_empty() {
        return affinity::shards_by_default(cpus);
    }
    let paid = cgroup::cpu_quota().map_or(usize::MAX, |quota| quota as usize);
    cpus.len().min(paid).clamp(1, SHARDS_MAX)
}

/// The number of shards of `--shards auto`: those that suit the CPUs, as far as the other limits of
/// the host allow. A finding says why there are fewer.
pub fn fit_shards(suited: usize, plane: &PlaneConfig) -> (usize, Option<Finding>) {
    let of_disk = plane.data.as_deref().map_or(usize::MAX, shards_that_fit);
    let (fit, limit) =
        Resources::read(plane.memory_budget()).shards().min((of_disk, "the size of the disk"));
    let shortage = (fit < suited).then(|| Finding {
        check: "shards",
        found: format!("{fit}, because of {limit}"),
        wanted: format!("{suited} for these CPUs"),
        remedy: "raise that limit, or choose a number with --shards".to_owned(),
        severity: Severity::Advice,
    });
    (fit.min(suited), shortage)
}

/// Returns the findings about limits that the probe does not know: memory, threads and file sizes.
pub fn check_limits(plane: &PlaneConfig, shards: usize) -> impl Iterator<Item = Finding> {
    let resources = Resources::read(plane.memory_budget());
    let of_files = plane.data.as_ref().and_then(|_| allow_log_files());
    [
        hidden_memory(plane),
        resources.check_memory(shards),
        resources.check_threads(shards),
        of_files,
    ]
    .into_iter()
    .flatten()
}

/// Returns a finding if the server cannot keep within its memory, since it does not see it.
fn hidden_memory(plane: &PlaneConfig) -> Option<Finding> {
    let (found, remedy) = if memory_use::MemoryUse::open().bytes() == 0 {
        ("the usage is hidden", "mount /proc: without it, --memory has no effect")
    } else if plane.memory_bytes.is_none() && cgroup::is_memory_limit_hidden() {
        ("the control group is hidden", "mount /sys/fs/cgroup, or give --memory")
    } else {
        return None;
    };
    let [found, wanted, remedy] = [found, "readable", remedy].map(str::to_owned);
    Some(Finding { check: "memory budget", found, wanted, remedy, severity: Severity::Advice })
}

/// Raises the limit on the size of files. Returns a finding if log files could not reach their
/// size, which would only show under load.
fn allow_log_files() -> Option<Finding> {
    let Rlimit { current, maximum } = getrlimit(Resource::Fsize);
    let raised = setrlimit(Resource::Fsize, Rlimit { current: maximum, maximum });
    let bytes = if raised.is_ok() { maximum } else { current }?;
    (bytes < LOG_FILE_BYTES).then(|| Finding {
        check: "size of files",
        found: format!("at most {} KiB", bytes >> 10),
        wanted: format!("{} MiB or more for --data", LOG_FILE_BYTES >> 20),
        remedy: "remove the limit (ulimit -f unlimited, LimitFSIZE=infinity)".to_owned(),
        severity: Severity::Fatal,
    })
}

/// Tries the host and chooses the driver, before anything is bound. What cannot work ends here with
/// code 78.
fn probe_host(config: &Config, shards: usize) -> Result<LinuxConfig, Failure> {
    let options = ProbeOptions {
        receive: config.receive,
        accept_known_bad_kernel: config.accept_known_bad_kernel,
        ..ProbeOptions::new(shards, config.plane.connections_max)
    };
    let (mut probe, choice) = Probe::with_driver(&options, config.driver);
    probe.findings.extend(check_limits(&config.plane, shards));
    if let Some(finding) = probe.fatal() {
        return Err(Failure::unable(finding, "`ringway doctor` shows every check"));
    }
    for finding in probe.findings.iter().filter(|finding| finding.severity != Severity::Good) {
        // The line of the start says why the driver is epoll, which is usual in a container.
        let level = if finding.check == "io_uring" { log::Level::Info } else { log::Level::Warn };
        log::log!(level, "{finding}");
    }
    driver::choose(choice);
    Ok(LinuxConfig { receive: probe.mode, ..options.world })
}

fn start_failure(error: StartError, has_default_directory: bool) -> Failure {
    match error {
        // The limits of the host, found too late for the probe.
        StartError::World { .. } | StartError::Executor(_) | StartError::Resources(_) => {
            Failure::unable(error, "`ringway doctor` says what this host allows")
        }
        StartError::Data(StorageError::Damaged { .. }) => Failure::unable(
            error,
            "nothing was started; `ringway data repair DIR --to NEW` copies all that is intact",
        ),
        StartError::Data(_) if has_default_directory => Failure::unable(error, storing::CHOOSE),
        StartError::Data(_) => Failure::unable(error, "nothing was started"),
        StartError::Config(_) => Failure::usage(error, "see `ringway serve --help`"),
        StartError::Bind { address, source } if source.kind() == ErrorKind::AddrNotAvailable => {
            Failure::failed(
                format!("cannot listen on {address}: this host does not have the address"),
                "start again when its network is up, or name an address that `ip address` lists",
            )
        }
        StartError::Bind { .. } => Failure::failed(error, "nothing was started"),
    }
}

/// The one line of a start, and the port file, which goes when this is dropped.
fn announce(
    server: &Server,
    data: Option<&Path>,
    port_file: Option<&Path>,
) -> Result<PortFile, Failure> {
    let storage = data.map_or("in memory only".into(), |it| format!("data in {}", it.display()));
    let address = match server {
        Server::Single(plane) => {
            describe(plane, &storage);
            plane.address()
        }
        Server::OfCluster(host) => {
            let Host { address, cluster_address, .. } = &**host;
            notice(format_args!(
                "serving on {address}: a host of a cluster at {cluster_address}, {storage}, \
                 driver {}",
                driver::choice()
            ));
            *address
        }
    };
    let announced = PortFile { path: port_file.map(Path::to_owned) };
    announced.write(&address.to_string()).map_err(|error| {
        Failure::failed(format!("cannot write the port file: {error}"), "name a writable one")
    })?;
    Ok(announced)
}

fn describe(plane: &Plane, storage: &str) {
    let shards = plane.stats().len();
    let cpus = match Pinning::chosen() {
        Pinning::Off => "any CPU".to_owned(),
        _ => format!("CPU {}", CpuList(plane.cpus().to_vec())),
    };
    let gateway = match plane.gateway_ports() {
        GatewayPorts::Own(address) => format!(", HTTP and gRPC on {address}"),
        GatewayPorts::All | GatewayPorts::None => String::new(),
    };
    notice(format_args!(
        "serving on {}: {shards} shard{} on {cpus}{gateway}, {storage}, driver {}",
        plane.address(),
        if shards == 1 { "" } else { "s" },
        driver::choice(),
    ));
    if plane.shares_cpus() {
        log::warn!(
            "no shard spins, because there is less than one CPU for each: allow more CPUs{}",
            if shards == 1 { "" } else { ", or start fewer with --shards" }
        );
    }
}

/// A file that holds the address for as long as it is served.
struct PortFile {
    path: Option<PathBuf>,
}

impl PortFile {
    /// Writes the file in one step, so that a reader never sees a part of it.
    fn write(&self, address: &str) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        let mut unfinished = path.clone().into_os_string();
        unfinished.push(".new");
        fs::write(&unfinished, format!("{address}\n"))?;
        fs::rename(&unfinished, path)
    }
}

impl Drop for PortFile {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            // Another process may have taken it away; there is nothing left to do then.
            let _ = fs::remove_file(path);
        }
    }
}

/// Steps the wall clock as the lines of stdin say, and turns their end into the signal that asks
/// for a drain.
fn follow_stdin() -> io::Result<()> {
    let thread = std::thread::Builder::new().spawn(|| {
        for line in io::stdin().lock().split(b'\n').map_while(Result::ok) {
            if let Ok(seconds) = String::from_utf8_lossy(&line).trim().parse() {
                clock::set_wall_ahead(seconds);
                notice(format_args!("the wall clock is {seconds} s ahead"));
            }
        }
        // The signals are caught already, so this one cannot fail to arrive.
        let _ = signal_hook::low_level::raise(signal_hook::consts::SIGTERM);
    });
    thread.map(drop)
}
