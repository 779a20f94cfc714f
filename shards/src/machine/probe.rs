//! The start-up check: whether this host can run a plane, and with which driver, before any
//! address is bound.
//!
//! Each check returns a [`Finding`]. `ringway doctor` prints all of them, and a start stops at the
//! first fatal one, whose `Display` is a sentence with cause and remedy. `kernel.rs` has the known
//! versions and faults, `trial.rs` tests a ring as a shard uses it, `refusal.rs` explains why a
//! ring could not be created, `limits.rs` adds up what the shards need, and `host.rs` reads the
//! properties of the host.

mod host;
mod kernel;
mod limits;
mod refusal;
mod trial;

use super::driver::{Choice, Driver};
use super::linux::{LinuxConfig, ReceiveMode};
use host::Host;
use kernel::Fault;
use std::fmt;
use trial::Trial;

pub(super) use host::limit as resource_limit;
pub(crate) use limits::Fit;
pub(super) use limits::{DESCRIPTORS_OF_PROGRAM, DESCRIPTORS_OF_SHARD};
pub use limits::{connections_that_fit, raise_descriptor_limit, raise_limits};

/// The severity of a finding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// As recommended.
    Good,
    /// It works, but could be faster or safer.
    Advice,
    /// The plane cannot run.
    Fatal,
}

/// The outcome of one check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    /// What was checked.
    pub check: &'static str,
    /// The result.
    pub found: String,
    /// The recommended result.
    pub wanted: String,
    /// What to do about it; empty if nothing is needed.
    pub remedy: String,
    /// The severity.
    pub severity: Severity,
}

impl Finding {
    fn good(check: &'static str, found: impl Into<String>, wanted: impl Into<String>) -> Self {
        let (found, wanted) = (found.into(), wanted.into());
        Self { check, found, wanted, remedy: String::new(), severity: Severity::Good }
    }

    fn but(self, severity: Severity, remedy: impl Into<String>) -> Self {
        Self { severity, remedy: remedy.into(), ..self }
    }
}

/// One sentence with the check, the result and the remedy.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} (wanted: {})", self.check, self.found, self.wanted)?;
        if !self.remedy.is_empty() {
            write!(f, "; {}", self.remedy)?;
        }
        Ok(())
    }
}

/// What the plane will need from the host.
#[derive(Clone, Debug)]
pub struct ProbeOptions {
    /// The number of shards.
    pub shards: usize,
    /// The number of connections of the plane.
    pub connections: usize,
    /// The sizes of each shard's rings and buffers. Its `receive` is ignored.
    pub world: LinuxConfig,
    /// A configured way of receiving; `None` for the fastest that works.
    pub receive: Option<ReceiveMode>,
    /// Whether to ignore known faults of the kernel's version, because its distributor has fixed
    /// them without changing the version.
    pub accept_known_bad_kernel: bool,
}

impl ProbeOptions {
    /// Returns the default options for this number of shards and connections.
    pub fn new(shards: usize, connections: usize) -> Self {
        let world = LinuxConfig::default();
        Self { shards, connections, world, receive: None, accept_known_bad_kernel: false }
    }
}

/// The result of the start-up check.
#[derive(Clone, Debug)]
pub struct Probe {
    /// The findings, most important first.
    pub findings: Vec<Finding>,
    /// The way of receiving to use, if nothing is fatal.
    pub mode: ReceiveMode,
}

impl Probe {
    /// Checks this host, with the calling thread's permissions, for the best driver that works.
    pub fn run(options: &ProbeOptions) -> Self {
        Self::with_driver(options, None).0
    }

    /// Checks this host for the `wanted` driver, or for the best one that works. Also returns the
    /// driver, to be [chosen](super::driver::choose) if nothing is fatal.
    pub fn with_driver(options: &ProbeOptions, wanted: Option<Driver>) -> (Self, Choice) {
        let host = Host::read();
        let world = Fit::on(&host, options.shards, &options.world).world;
        Self::judge(options, &host, wanted, || trial::run(&world, &host))
    }

    /// Returns the first fatal finding. The program prints it and exits with 78.
    pub fn fatal(&self) -> Option<&Finding> {
        self.findings.iter().find(|finding| finding.severity == Severity::Fatal)
    }

    fn judge(
        options: &ProbeOptions,
        host: &Host,
        wanted: Option<Driver>,
        trial: impl FnOnce() -> Trial,
    ) -> (Self, Choice) {
        let of_epoll = |more: Option<Finding>| {
            let findings = [kernel::judge_for_epoll(host)].into_iter().chain(more).collect();
            Self { findings, mode: ReceiveMode::Readiness }
        };
        let (mut probe, choice) = if wanted == Some(Driver::Epoll) {
            (of_epoll(None), Choice::requested(Driver::Epoll))
        } else {
            match (Self::of_io_uring(options, host, &trial()), wanted) {
                (Ok(probe), None) => {
                    (probe, Choice::automatic(Driver::IoUring, "this host allows it"))
                }
                (Ok(probe), Some(driver)) => (probe, Choice::requested(driver)),
                (Err(obstacle), Some(driver)) => {
                    (of_epoll(Some(obstacle)), Choice::requested(driver))
                }
                (Err(obstacle), None) => {
                    let reason = format!("{}: {}", obstacle.check, obstacle.found);
                    let remedy =
                        format!("the server uses epoll; for io_uring, {}", obstacle.remedy);
                    let advice = obstacle.but(Severity::Advice, remedy);
                    (of_epoll(Some(advice)), Choice::automatic(Driver::Epoll, reason))
                }
            }
        };
        probe.findings.push(Finding::good("driver", choice.to_string(), "io_uring or epoll"));
        probe.findings.extend(host.advice());
        probe.findings.push(limits::descriptors(options, host));
        (probe, choice)
    }

    /// Returns the findings about io_uring, or the one that keeps shards from using it.
    fn of_io_uring(options: &ProbeOptions, host: &Host, trial: &Trial) -> Result<Self, Finding> {
        let (missing_operations, working) = match trial {
            Trial::Refused { errno, missing_flags } => {
                return Err(refusal::explain(*errno, missing_flags, options, host));
            }
            Trial::Made { missing_operations, working } => (missing_operations, working),
        };
        let passed = |it: Finding| if it.severity == Severity::Fatal { Err(it) } else { Ok(it) };
        let (mode, received) = receiving(options, working, &kernel::faults(options, host));
        let findings = vec![
            kernel::judge(options, host, mode),
            Finding::good("io_uring", "allowed", "allowed"),
            passed(operations(missing_operations))?,
            received,
            passed(limits::memlock(options, host))?,
        ];
        Ok(Self { findings, mode })
    }
}

fn operations(missing: &[&str]) -> Finding {
    const CHECK: &str = "operations of io_uring";
    const WANTED: &str = "all that a shard uses";
    if missing.is_empty() {
        return Finding::good(CHECK, "all there", WANTED);
    }
    let found = format!("{} missing", missing.join(", "));
    let remedy = "run the program outside of the sandbox that hides them";
    Finding::good(CHECK, found, WANTED).but(Severity::Fatal, remedy)
}

/// Returns the way of receiving, and the finding about it. The way is the configured one, or the
/// fastest that works and has no fault. The finding about the kernel explains the faults.
fn receiving(
    options: &ProbeOptions,
    working: &[ReceiveMode],
    faults: &[&Fault],
) -> (ReceiveMode, Finding) {
    const CHECK: &str = "receiving";
    let Some(mode) = options.receive else {
        let (mode, delivered) = (kernel::fastest(working, faults), kernel::fastest(working, &[]));
        let wanted = if mode == delivered { ReceiveMode::Multishot } else { mode };
        let found = Finding::good(CHECK, mode.to_string(), wanted.to_string());
        let remedy = "it works, with more system calls for each message";
        let found = if mode == wanted { found } else { found.but(Severity::Advice, remedy) };
        return (mode, found);
    };
    let found = if working.contains(&mode) {
        Finding::good(CHECK, format!("{mode}, as told"), mode.to_string())
    } else {
        let fastest = kernel::fastest(working, faults);
        let remedy = format!("leave out --receive: the server then receives {fastest}");
        Finding::good(CHECK, format!("nothing arrives {mode}"), mode.to_string())
            .but(Severity::Fatal, remedy)
    };
    (mode, found)
}

#[cfg(test)]
mod tests;
