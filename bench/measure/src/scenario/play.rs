//! Plays the steps of a scenario against a server, and keeps what each load did.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use super::{Load, Step};
use crate::bottleneck::{Limit, Sample};
use crate::load::plan::Created;
use crate::load::{LoadError, Prepared, Report, Settings};
use crate::runner::division::Shared;
use crate::runner::figure::count;

/// Most repetitions of a step that grows.
const GROWTHS_MAX: i32 = 40;
/// With a common start, the time between two steps: to finish, to remove the queues and to connect.
const BETWEEN_STEPS: Duration = Duration::from_secs(3);

/// What a load did.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Played {
    /// The name of its step.
    pub step: String,
    /// Its own name.
    pub load: String,
    /// Its position among the loads of its step, from 0.
    pub position: usize,
    /// In a step that grows: how often the rate was raised.
    pub growths: Option<i32>,
    /// Whether the server did not keep this raised rate, or its limits.
    pub is_too_much: bool,
    /// Limits that it did not keep, in sentences.
    pub violations: Vec<String>,
    /// Why it was not faster.
    pub limit: Limit,
    /// The same as without a scenario.
    pub report: Report,
}

impl Played {
    /// Returns the names of its step and its load.
    pub fn name(&self) -> String {
        format!("{} {}", self.step, self.load).trim().to_owned()
    }

    /// Returns a sentence about it, after its name if it has one.
    pub fn about(&self, sentence: &str) -> String {
        let rate = self.growths.and(self.report.offered_per_second);
        let rate = rate.map_or(String::new(), |rate| format!(" at {}/s", count(rate)));
        format!("{}{rate}: {sentence}", self.name()).trim_start_matches(": ").to_owned()
    }

    /// Sets [`Played::limit`] from the report.
    pub fn find_limit(&mut self) {
        let shared = self.report.shares_cpus.then_some(Shared::Cpus);
        // The shards of a usual server spin, so their CPU time says little.
        self.limit = Sample::of(std::slice::from_ref(self), |it| it.work_ns).limit(shared);
    }
}

/// Plays steps one after the other. The queues with their backlog last as long as it does.
pub struct Player<'a> {
    connect: &'a Settings,
    interrupted: &'a AtomicBool,
    /// When the next step begins, if several hosts have to agree on that.
    start: Option<SystemTime>,
    backlog: Vec<Created>,
    /// All finished loads, also after an error.
    pub played: Vec<Played>,
}

impl<'a> Player<'a> {
    /// `connect` has the address, how to connect, and the time of the start.
    pub fn new(connect: &'a Settings, interrupted: &'a AtomicBool) -> Self {
        Self { connect, interrupted, start: connect.start, backlog: Vec::new(), played: Vec::new() }
    }

    /// Plays a step, and repeats it while it grows.
    pub fn play(&mut self, step: &Step) -> Result<(), LoadError> {
        for growths in 0..GROWTHS_MAX {
            let (reports, mut follows) = (self.run(step, growths)?, true);
            for (position, (load, report)) in step.loads.iter().zip(reports).enumerate() {
                let mut played = Played {
                    step: step.name.clone(),
                    load: load.name.clone(),
                    position,
                    growths: step.grow.map(|_| growths),
                    violations: load.limits.violations(&report),
                    report,
                    ..Played::default()
                };
                let is_kept =
                    played.violations.is_empty() && !load.limits.misses_rate(&played.report);
                if growths > 0 && !is_kept {
                    let faults = load.limits.faults_of_growth(&played.report);
                    let ends = played.violations.iter().filter(|it| !faults.contains(it));
                    played.report.warnings.extend(ends.map(|it| format!("the growth ends: {it}")));
                    (played.violations, played.is_too_much) = (faults, true);
                }
                played.find_limit();
                self.played.push(played);
                follows &= is_kept;
            }
            if step.grow.is_none() || !follows || self.interrupted.load(Ordering::Relaxed) {
                break;
            }
        }
        Ok(())
    }

    fn run(&mut self, step: &Step, growths: i32) -> Result<Vec<Report>, LoadError> {
        let (start, interrupted) = (self.start, self.interrupted);
        self.start = start.map(|start| start + step.time() + BETWEEN_STEPS);
        let prepare = |Load { settings, .. }: &Load| {
            let Settings { address, token, tls, .. } = self.connect.clone();
            let rate = settings.rate.map(|rate| rate * step.grow.unwrap_or(1.0).powi(growths));
            let mut prepared =
                Prepared::new(&Settings { address, token, tls, rate, start, ..settings.clone() })?;
            self.backlog.extend(settings.keep_backlog.then(|| prepared.hand_over_queues()));
            Ok(prepared)
        };
        let prepared = step.loads.iter().map(prepare).collect::<Result<Vec<_>, _>>()?;
        thread::scope(|scope| {
            let begin = |load: Prepared| scope.spawn(move || load.run(interrupted));
            let threads: Vec<_> = prepared.into_iter().map(begin).collect();
            let ended = threads.into_iter().map(|thread| thread.join());
            ended.map(|end| end.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
        })
    }
}
