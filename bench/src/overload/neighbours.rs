//! Well-behaved clients as a subject: alone, and beside clients that misbehave.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use ringway_client::{Client, Options};
use ringway_measure::load::settings::WaitMode;
use ringway_measure::load::{Prepared, Report, Settings};
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::load_run::figures;
use ringway_measure::runner::process::descriptors;
use ringway_measure::runner::server::Server;
use ringway_measure::runner::subject::{Bench, Subject};

use super::peers::Play;
use crate::suite::{failed, warm_up};

/// Operations a second of the well-behaved clients. If it is not set before the first measurement,
/// it becomes half of what they reach without a schedule.
pub static RATE: OnceLock<f64> = OnceLock::new();

/// The rate in a quick run, which a debug build can reach.
const QUICK_RATE: f64 = 5_000.0;
/// How long the thread of the well-behaved clients sleeps after each round, so that other processes
/// get time on its CPU.
const PAUSE: Duration = Duration::from_micros(200);
/// The time within which a server must have closed the connections of the misbehaving clients.
const CLOSED_WITHIN: Duration = Duration::from_secs(30);
const LOOK: Duration = Duration::from_millis(5);

/// Well-behaved clients without any others.
#[derive(Debug)]
pub struct Alone;

/// Well-behaved clients while others misbehave at the same server.
#[derive(Debug)]
pub struct Beside {
    /// The label of the row, by which the process of the others finds `play`.
    pub label: &'static str,
    /// How the others misbehave.
    pub play: Play,
    /// How many there are, in a full run and in a quick one.
    pub counts: (usize, usize),
    /// A program that starts the server with limits of its own, and its arguments.
    pub starter: &'static [&'static str],
    /// Flags of `ringway serve` beyond shards and CPUs.
    pub serve_flags: &'static [&'static str],
    /// Whether the server has to close their connections while they are still there.
    pub is_found_out: bool,
    /// A figure of the plane that is above 0 only if the misbehaviour had the intended effect.
    pub evidence: Option<&'static str>,
}

impl Subject for Alone {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        let rate = rate(bench)?;
        let server = Server::one_shard(&[], bench, &[])?;
        let load = prepare(bench, &server, Some(rate), bench.duration)?;
        figures(&run(bench, load, || Ok(()))?).map_err(failed)
    }
}

impl Subject for Beside {
    fn measure(&self, bench: &Bench) -> Result<Figures, Failure> {
        let rate = rate(bench)?;
        let server = Server::one_shard(self.starter, bench, self.serve_flags)?;
        let before = descriptors(server.id())?;
        let load = prepare(bench, &server, Some(rate), bench.duration)?;
        let count = if bench.is_quick { self.counts.1 } else { self.counts.0 };
        let mut others = Process::start(bench, self.label, count, server.address())?;
        let report = run(bench, load, || others.go())?;
        let closed = self.is_found_out.then(|| wait_until_closed(&server, before)).transpose()?;
        if others.end()? == 0 {
            return Err(failed("the misbehaving clients did nothing"));
        }
        let closed = closed.map_or_else(|| wait_until_closed(&server, before), Ok)?;
        // Whether a short run has the effect depends on the scheduler.
        if !bench.is_quick {
            self.prove(&server)?;
        }
        let figures = figures(&report).map_err(failed)?;
        Ok(figures.with(Figure::ClosedNs, Some(closed.as_nanos() as f64)))
    }
}

impl Beside {
    /// Fails if the misbehaviour did not have the intended effect.
    fn prove(&self, server: &Server) -> Result<(), Failure> {
        let Some(evidence) = self.evidence else { return Ok(()) };
        let figures = Client::connect(server.address(), &Options::default())
            .and_then(|client| client.stat_plane())
            .map_err(failed)?;
        match figures.sum(evidence) {
            0 => Err(Failure::Failed(format!("it had no effect: {evidence} is 0"))),
            _ => Ok(()),
        }
    }
}

/// Operations a second of the well-behaved clients.
pub(super) fn rate(bench: &Bench) -> Result<f64, Failure> {
    if let Some(rate) = RATE.get() {
        return Ok(*rate);
    }
    if bench.is_quick {
        return Ok(QUICK_RATE);
    }
    let server = Server::one_shard(&[], bench, &[])?;
    let report = run(bench, prepare(bench, &server, None, bench.duration)?, || Ok(()))?;
    Ok(*RATE.get_or_init(|| report.messages_per_second / 2.0))
}

/// Connects the well-behaved clients.
pub(super) fn prepare(
    bench: &Bench,
    server: &Server,
    rate: Option<f64>,
    duration: Duration,
) -> Result<Prepared, Failure> {
    let settings = Settings {
        address: server.address().to_owned(),
        batch: 16,
        pipeline: 64,
        connections: 16,
        duration,
        warmup: warm_up(bench),
        rate,
        cpus: vec![bench.cpus.client],
        wait: WaitMode::Block,
        pause: PAUSE,
        ..Settings::default()
    };
    Prepared::new(&settings).map_err(failed)
}

/// Runs a load, and calls `begin` when its measurement begins.
pub(super) fn run(
    bench: &Bench,
    load: Prepared,
    begin: impl FnOnce() -> Result<(), Failure>,
) -> Result<Report, Failure> {
    std::thread::scope(|scope| {
        let running = scope.spawn(|| load.run(&AtomicBool::new(false)));
        std::thread::sleep(warm_up(bench));
        let begun = begin();
        let report = running.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let report = begun.and(report.map_err(failed))?;
        figures(&report).map_err(|why| failed(format!("well-behaved clients: {why}")))?;
        Ok(report)
    })
}

/// Waits until the server has no more descriptors than `before`. Returns how long that took.
fn wait_until_closed(server: &Server, before: usize) -> Result<Duration, Failure> {
    let began = Instant::now();
    loop {
        let open = descriptors(server.id())?;
        if open <= before {
            return Ok(began.elapsed());
        }
        if began.elapsed() > CLOSED_WITHIN {
            let told =
                format!("{open} descriptors are open {CLOSED_WITHIN:?} later, {before} before");
            return Err(Failure::Failed(told));
        }
        std::thread::sleep(LOOK);
    }
}

/// Gives this process, and the servers that it starts, their CPUs before other processes: otherwise
/// the 99th percentile shows the scheduler. The error says what the host has to allow.
pub fn come_first() -> Result<(), String> {
    let own = std::process::id().to_string();
    let status = Command::new("chrt").args(["--fifo", "--pid", "1", &own]).status();
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err("may not have real-time priority (`ulimit -r 1`, or root)".to_owned()),
        Err(error) => Err(format!("chrt of util-linux: {error}")),
    }
}

/// Misbehaving clients that are connected; killed when dropped.
struct Process {
    child: Child,
    told: BufReader<ChildStdout>,
}

impl Process {
    /// Starts `count` clients and waits until they are connected. They run on the CPU of loads, and
    /// only while no other process wants it. In a quick run they have the usual priority, or a busy
    /// host would not let them run at all.
    fn start(bench: &Bench, peer: &str, count: usize, address: &str) -> Result<Self, Failure> {
        let mut child = Command::new("chrt")
            .args([if bench.is_quick { "--other" } else { "--idle" }, "0"])
            .arg(std::env::current_exe()?)
            .args(["peers", peer, address, &count.to_string(), &bench.cpus.client.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|error| Failure::Failed(format!("chrt of util-linux: {error}")))?;
        let told = BufReader::new(child.stdout.take().expect("it is piped"));
        let mut process = Self { child, told };
        process.hear("ready")?;
        Ok(process)
    }

    /// Lets them misbehave.
    fn go(&mut self) -> Result<(), Failure> {
        // The pipe stays open until `end`: its end stops them.
        Ok(self.child.stdin.as_mut().expect("they have not ended").write_all(b"go\n")?)
    }

    /// Stops them, and returns how often they have misbehaved.
    fn end(mut self) -> Result<u64, Failure> {
        self.child.stdin = None;
        let done = self.hear("done")?;
        done.parse().map_err(|_| Failure::Failed(format!("'{done}' is no number")))
    }

    /// The rest of the next line, which must begin with `word`.
    fn hear(&mut self, word: &str) -> Result<String, Failure> {
        let mut line = String::new();
        self.told.read_line(&mut line)?;
        let rest = line.strip_prefix(word).map(|rest| rest.trim().to_owned());
        rest.ok_or_else(|| Failure::Failed("the misbehaving clients failed: see above".to_owned()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
