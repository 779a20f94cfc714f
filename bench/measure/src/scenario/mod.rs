//! Scenarios of `ringway load`: steps with one or more loads each, and limits that make them useful
//! for tests.

mod file;

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde::Serialize;

pub use self::file::{Given, parse, parse_with_given, text};
use crate::load::{LoadError, Prepared, Report, Settings};
use crate::runner::figure::{Figure, scaled};
use ringway_command::table::plain;

/// The share of the offered operations that a server does while it can follow.
const FOLLOWS: f64 = 0.95;
/// Most repetitions of a step that grows.
const GROWTHS_MAX: u32 = 40;

/// Steps that follow each other.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// What it shows, in a sentence.
    pub about: String,
    /// At least one.
    pub steps: Vec<Step>,
}

/// Loads that run at the same time.
#[derive(Clone, Debug)]
pub struct Step {
    /// Its name.
    pub name: String,
    /// The factor by which the rates grow until the server cannot follow.
    pub grow: Option<f64>,
    /// At least one.
    pub loads: Vec<Load>,
}

/// A load with its limits.
#[derive(Clone, Debug)]
pub struct Load {
    /// Its name, or nothing if its step has no other.
    pub name: String,
    /// What `ringway load` would do with these options.
    pub settings: Settings,
    /// What it must keep.
    pub limits: Limits,
}

/// The limits of a load.
#[derive(Clone, Debug, Default)]
pub struct Limits {
    /// The least operations a second.
    pub operations: Option<f64>,
    /// The longest median latency of a request.
    pub p50: Option<Duration>,
    /// The same for the 90th percentile.
    pub p90: Option<Duration>,
    /// The same for the 99th percentile.
    pub p99: Option<Duration>,
    /// The same for the 99.9th percentile.
    pub p999: Option<Duration>,
    /// The same for the longest one.
    pub max: Option<Duration>,
    /// Most messages that are refused or fail.
    pub errors: u64,
}

/// What a load did.
#[derive(Clone, Debug, Serialize)]
pub struct Played {
    /// The name of its step.
    pub step: String,
    /// Its own name.
    pub load: String,
    /// Limits that it did not keep, in sentences.
    pub violations: Vec<String>,
    /// The same as without a scenario.
    pub report: Report,
}

impl Limits {
    fn violations(&self, report: &Report) -> Vec<String> {
        let (latency, mut all) = (&report.latency_ns, Vec::new());
        let times = [
            ("p50", self.p50, latency.p50),
            ("p90", self.p90, latency.p90),
            ("p99", self.p99, latency.p99),
            ("p99.9", self.p999, latency.p999),
            ("the longest request", self.max, latency.max),
        ];
        for (name, most, ns) in times {
            if let Some(most) = most.filter(|most| u128::from(ns) > most.as_nanos()) {
                let [ns, most] =
                    [ns as f64, most.as_nanos() as f64].map(|ns| Figure::P50Ns.show(ns));
                all.push(format!("{name} was {ns}, and at most {most} is allowed"));
            }
        }
        let rate = report.messages_per_second;
        if let Some(least) = self.operations.filter(|least| rate < *least) {
            all.push(format!(
                "{rate:.0} operations a second, and at least {least:.0} are required"
            ));
        }
        let errors = report.refused + report.failed;
        if errors > self.errors {
            let most = self.errors;
            all.push(format!("{errors} messages were refused or failed, and {most} may be"));
        }
        all
    }
}

impl Scenario {
    /// Plays the steps. The address and how to connect come from `connect`. `interrupted` ends it
    /// early, with what was done so far.
    pub fn play(
        &self,
        connect: &Settings,
        interrupted: &AtomicBool,
    ) -> Result<Vec<Played>, LoadError> {
        let mut all = Vec::new();
        for step in &self.steps {
            let mut factor = 1.0;
            for _ in 0..GROWTHS_MAX {
                if interrupted.load(Ordering::Relaxed) {
                    return Ok(all);
                }
                let mut played = step.play(connect, factor, interrupted)?;
                let follows = played.iter().all(|played| {
                    let offered = played.report.offered_per_second.unwrap_or_default();
                    played.report.messages_per_second >= FOLLOWS * offered
                        && played.violations.is_empty()
                });
                if factor > 1.0 {
                    // It grows until something is too much.
                    played.iter_mut().for_each(|played| played.violations.clear());
                }
                all.extend(played);
                let Some(grow) = step.grow.filter(|_| follows) else { break };
                factor *= grow;
            }
        }
        Ok(all)
    }
}

impl Step {
    fn play(
        &self,
        connect: &Settings,
        factor: f64,
        interrupted: &AtomicBool,
    ) -> Result<Vec<Played>, LoadError> {
        let prepared = self.loads.iter().map(|load| {
            let Settings { address, token, tls, .. } = connect.clone();
            let rate = load.settings.rate.map(|rate| (rate * factor).round());
            Prepared::new(&Settings { address, token, tls, rate, ..load.settings.clone() })
        });
        let prepared = prepared.collect::<Result<Vec<_>, _>>()?;
        let reports: Vec<_> = thread::scope(|scope| {
            let begin = |load: Prepared| scope.spawn(move || load.run(interrupted));
            let threads: Vec<_> = prepared.into_iter().map(begin).collect();
            let ended = threads.into_iter().map(|thread| thread.join());
            ended.map(|end| end.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
        });
        let played = self.loads.iter().zip(reports).map(|(load, report)| {
            let report = report?;
            let violations = load.limits.violations(&report);
            let (step, load) = (self.name.clone(), load.name.clone());
            Ok(Played { step, load, violations, report })
        });
        played.collect()
    }
}

/// The results as a table for people, ending in a line break.
pub fn table(played: &[Played]) -> String {
    let heads =
        ["step", "load", "offered/s", "done/s", "p50", "p99", "p99.9", "max", "refused", "failed"];
    let count = |number: f64| scaled(number, 1e3, &["", " K", " M", " G"]);
    let row = |played: &Played| {
        let Played { step, load, report, .. } = played;
        let latency = &report.latency_ns;
        let offered = report.offered_per_second.map_or_else(String::new, count);
        let mut row = vec![step.clone(), load.clone(), offered, count(report.messages_per_second)];
        let times = [latency.p50, latency.p99, latency.p999, latency.max];
        row.extend(times.map(|ns| Figure::P50Ns.show(ns as f64)));
        row.extend([report.refused, report.failed].map(|number| number.to_string()));
        row
    };
    format!("{}\n", plain(&heads, 2, played.iter().map(row)))
}
