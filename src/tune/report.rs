//! The result of `ringway tune`: its JSON document, and the tables and charts for people.

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};

use ringway_command::table::plain;
use ringway_measure::baseline::saved::Host;
use ringway_measure::driver::Driver;
use ringway_measure::runner::division::HostCpus;
use ringway_measure::runner::figure::{Figure, digits};
use serde::Serialize;

use super::trial::Trials;
use super::verdict::{Limit, Recommendation, Run, Sample, Verdict, recommend};
use super::workload::Workload;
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
    pub recommendation: Option<Recommendation>,
    pub failures: Vec<String>,
    warnings: Vec<String>,
    pub interrupted: bool,
}

impl Report {
    pub fn new(
        cpus: &HostCpus,
        workload: &Workload,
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
            load: workload.about().to_owned(),
            scratch: trials.scratch.as_ref().map(|path| path.display().to_string()),
            recommendation: recommend(&runs).filter(|_| !interrupted),
            runs,
            failures,
            warnings: doubts.chain(changes).collect(),
            interrupted,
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
                format!("{:.0} %", 100.0 * sample.busiest_shard_share),
                format!("{:.0} %", 100.0 * sample.load_busy_share),
                explain(*limit).0.to_owned(),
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
            for run in &self.runs {
                for sentence in &run.steps[at].sample.violations {
                    writeln!(out, "{}: {sentence}", several(run.shards as u64, "shard"))?;
                }
            }
        }
        writeln!(out)?;
        let limits = self.runs.iter().flat_map(|run| &run.steps).map(|step| step.limit);
        for (name, meaning) in BTreeSet::from_iter(limits).into_iter().map(explain) {
            writeln!(out, "{name}: {meaning}")?;
        }
        self.failures.iter().try_for_each(|failure| writeln!(out, "failed with {failure}"))?;
        self.warnings.iter().try_for_each(|warning| writeln!(out, "warning: {warning}"))?;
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

/// Returns the name of a limit and its meaning.
fn explain(limit: Limit) -> (&'static str, &'static str) {
    match limit {
        Limit::Shards => ("shards", "the shards were busy nearly all the time."),
        Limit::HotShard => (
            "hot shard",
            "one shard was full while others waited. Use more queues, or spread the hot queue.",
        ),
        Limit::LoadGenerator => {
            ("load generator", "its threads were busier than the shards, which could do more.")
        }
        Limit::Disk => (
            "disk",
            "CPUs were idle while replies waited for writes. Larger batches or a faster disk help.",
        ),
        Limit::FixedRate => ("fixed rate", "the server did all that the load offered."),
        Limit::SharedCpus => ("shared CPUs", "shards and load took turns on the same CPUs."),
        Limit::SharedCores => {
            ("shared cores", "the load ran on the other hyperthreads of the shards' cores.")
        }
        Limit::CpuQuota => ("CPU quota", "it pays for fewer CPUs than shards and load need."),
        Limit::OtherThreads => ("other threads", "they took CPU time from the shards or the load."),
        Limit::RoundTrips => (
            "round trips",
            "shards and load waited for each other. Raise --pipeline or --connections.",
        ),
        Limit::Errors => ("errors", "messages were refused or have failed."),
    }
}
