//! The result of `ringway tune`: its JSON document, and the tables and charts for people.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};

use ringway_command::table::plain;
use ringway_measure::baseline::saved::{Host, Saved};
use ringway_measure::bottleneck::{Limit, Sample};
use ringway_measure::driver::Driver;
use ringway_measure::runner::division::HostCpus;
use ringway_measure::runner::figure::{Figure, digits, percent};
use ringway_measure::scenario::{Played, Scenario};
use serde::Serialize;

use super::trial::Trials;
use super::verdict::{Recommendation, Run, Verdict, recommend};
use crate::text::several;

/// Columns of the longest bar: three of them fit a terminal of 80.
const BAR_COLUMNS: usize = 20;
/// Rounds disagree if the lowest rate is less than this share of the highest.
const STEADY: f64 = 0.8;

/// Later versions add fields and keep these.
#[derive(Serialize)]
pub struct Report {
    host: Host,
    cores: usize,
    cpu_quota: Option<f64>,
    /// `None` if no server was started.
    driver: Option<Driver>,
    load: String,
    scratch: Option<String>,
    runs: Vec<Run>,
    recommendation: Option<Recommendation>,
    failures: Vec<String>,
    warnings: Vec<String>,
    interrupted: bool,
}

impl Report {
    pub fn new(
        cpus: &HostCpus,
        workload: &Scenario,
        trials: &Trials,
        runs: Vec<Run>,
        failures: Vec<String>,
    ) -> Self {
        let disagree = |it: &Verdict| it.rounds.iter().any(|rate| it.rounds[0] < STEADY * rate);
        let steps = || runs.iter().flat_map(|run| &run.steps);
        let doubts = [
            (
                steps().any(|it| it.sample.is_disturbed()),
                "other programs used the CPUs, so the recommendation is unreliable",
            ),
            (cfg!(debug_assertions), "this is a debug build, whose figures mean nothing"),
            (trials.is_scratch_in_memory, "--scratch is in memory, so no disk was measured"),
            (
                steps().any(disagree),
                "rounds differ by over 20 %: use a quiet host, or raise --rounds and --duration",
            ),
        ];
        let doubts = doubts.into_iter().filter(|it| it.0).map(|it| it.1.to_owned());
        let changes = trials.drivers.iter().skip(1);
        let changes = changes.map(|(shards, it)| format!("{shards} shards had the driver {it}"));
        let interrupted = trials.is_interrupted();
        Self {
            host: Host::read(),
            cores: cpus.cores(),
            cpu_quota: cpus.quota,
            driver: trials.drivers.first().map(|(_, driver)| driver.clone()),
            load: workload.about.clone(),
            scratch: trials.scratch.as_ref().map(|path| path.display().to_string()),
            recommendation: recommend(&runs).filter(|_| !interrupted),
            runs,
            failures,
            warnings: doubts.chain(changes).chain(workload.warnings.clone()).collect(),
            interrupted,
        }
    }

    /// Returns the median round of each run as a result to save.
    pub fn saved(&self) -> Saved {
        let mut saved = Saved::new(self.load.clone());
        for Run { shards, steps, .. } in &self.runs {
            for (played, limit) in
                steps.iter().flat_map(|it| it.sample.loads.iter().map(|load| (load, it.limit)))
            {
                let step =
                    format!("{} {}", several(*shards as u64, "shard"), played.step).trim().into();
                let limit = if played.growths.is_some() { played.limit } else { limit };
                let mut played = Played { step, limit, ..played.clone() };
                // Their remedies are for `ringway load`. Here the limit says the same.
                played.report.warnings.retain(|it| !it.starts_with("the load generator"));
                // A number of shards that misses the limits is a finding, and no failure.
                played.report.warnings.append(&mut played.violations);
                saved.loads.push(played);
            }
        }
        if let Some(Recommendation { shards, cpus, reason, .. }) = &self.recommendation {
            saved.about += &format!(". Recommended: --shards {shards} --cpus {cpus}. {reason}");
        }
        (saved.warnings, saved.failures) = (self.warnings.clone(), self.failures.clone());
        saved.failures.extend(self.failure().map(str::to_owned));
        saved.driver = self.driver.clone().unwrap_or(saved.driver);
        saved
    }

    /// Returns why the command fails, if it does.
    pub fn failure(&self) -> Option<&'static str> {
        match self {
            Self { interrupted: true, .. } => Some("a signal has ended the measurement"),
            Self { failures, .. } if !failures.is_empty() => Some("a run has failed"),
            Self { recommendation: None, .. } => {
                Some("no run has kept the rate and the limits of the load")
            }
            _ => None,
        }
    }

    fn write_setup(&self, out: &mut Formatter<'_>) -> fmt::Result {
        let Host { cpu, kernel, cpus } = &self.host;
        let cpus = match self.cpu_quota {
            Some(quota) => format!("a quota of {} CPUs", digits(quota)),
            None => several(*cpus as u64, "CPU"),
        };
        let cores = several(self.cores as u64, "core");
        writeln!(out, "host: {cpus} on {cores} ({cpu}), Linux {kernel}")?;
        self.driver.iter().try_for_each(|driver| writeln!(out, "driver: {driver}"))?;
        match &self.scratch {
            Some(path) => writeln!(out, "load: {}, with a data directory in {path}", self.load),
            None => writeln!(out, "load: {}, in memory", self.load),
        }
    }

    fn table(&self, step: usize) -> String {
        let heads = [
            "shards",
            "cpus",
            "operations",
            "speed-up",
            "p99",
            "busiest shard",
            "load busy",
            "limit",
        ];
        let first = self.runs[0].steps[step].sample.messages_per_second.max(1.0);
        let row = |run: &Run| {
            let Verdict { sample, limit, .. } = &run.steps[step];
            vec![
                run.shards.to_string(),
                run.cpus.clone(),
                Figure::MessagesPerSecond.show(sample.messages_per_second),
                format!("{:.2} x", sample.messages_per_second / first),
                Figure::P99Ns.show(sample.p99_ns as f64),
                percent(sample.busiest_shard_share),
                percent(sample.load_busy_share),
                limit.explain().0.to_owned(),
            ]
        };
        plain(&heads, 0, self.runs.iter().map(row)).trim_fmt()
    }

    /// A full bar is the highest rate, the highest p99, or a shard that is always busy.
    fn chart(&self, step: usize) -> String {
        let samples = || self.runs.iter().map(|run| &run.steps[step].sample);
        let rate = samples().map(|it| it.messages_per_second).fold(1.0, f64::max);
        let p99_ns = samples().map(|it| it.p99_ns as f64).fold(1.0, f64::max);
        let bar = |share: f64| {
            let filled = "#".repeat((share * BAR_COLUMNS as f64).round() as usize);
            format!("{filled:.<BAR_COLUMNS$}")
        };
        let row = |(run, it): (&Run, &Sample)| {
            vec![
                format!("{:>6}", run.shards),
                bar(it.messages_per_second / rate),
                bar(it.p99_ns as f64 / p99_ns),
                bar(it.busiest_shard_share),
            ]
        };
        let heads = ["shards", "operations", "p99", "busiest shard"];
        plain(&heads, heads.len(), self.runs.iter().zip(samples()).map(row)).trim_fmt()
    }
}

impl Display for Report {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        self.write_setup(out)?;
        for (at, step) in self.runs.iter().take(1).flat_map(|run| &run.steps).enumerate() {
            if !step.sample.step.is_empty() {
                write!(out, "\nstep: {}", step.sample.step)?;
            }
            writeln!(out, "\n{}\n\n{}", self.table(at), self.chart(at))?;
        }
        writeln!(out)?;
        let limits = self.runs.iter().flat_map(|run| &run.steps).map(|step| step.limit);
        for (name, meaning) in BTreeSet::from_iter(limits).into_iter().map(Limit::explain) {
            writeln!(out, "{name}: {meaning}")?;
        }
        self.saved().events().try_for_each(|line| writeln!(out, "{line}"))?;
        self.failures.iter().try_for_each(|failure| writeln!(out, "failed with {failure}"))?;
        self.saved().all_warnings().iter().try_for_each(|it| writeln!(out, "warning: {it}"))?;
        let Some(chosen) = &self.recommendation else { return Ok(()) };
        let Recommendation { shards, cpus, reason, more_may_help } = chosen;
        writeln!(out, "\nrecommended: ringway serve --shards {shards} --cpus {cpus}\n{reason}")?;
        if *more_may_help {
            writeln!(
                out,
                "These runs cannot show whether more shards are faster, given more CPUs or clients \
                 on other hosts."
            )?;
        }
        Ok(())
    }
}

/// Returns the rates of the steps of one run, for the line of its progress.
pub fn rates(samples: &[Sample]) -> String {
    let rates = samples.iter().map(|it| Figure::MessagesPerSecond.show(it.messages_per_second));
    Vec::from_iter(rates).join(", ")
}
