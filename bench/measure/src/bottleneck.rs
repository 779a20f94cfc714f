//! Finds what has limited the speed of a run, from the figures of the shards and the load.
#![allow(missing_docs, reason = "`Limit::explain` describes each limit")]

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::load::report::{Report, Shard};
use crate::load::text::PAUSE_NS_MIN;
use crate::runner::division::Shared;
use crate::scenario::{FOLLOWS, Played};

/// A thread that is on its CPU for this share of the time has no more to give.
const SATURATED: f64 = 0.85;
/// Work is uneven if the mean shard is less busy than this share of the busiest.
const EVEN: f64 = 0.7;
/// Shards and load mostly wait if their shares together are below this.
const WAITING: f64 = 0.7;

/// The figures of one step of the load on one server. Shares are of the time, from 0 to 1.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Sample {
    /// The name of the scenario's step, or nothing.
    pub step: String,
    pub messages_per_second: f64,
    /// The fixed rate, if the step has one.
    pub offered_per_second: Option<f64>,
    pub p99_ns: u64,
    pub busiest_shard_share: f64,
    pub mean_shard_share: f64,
    pub load_busy_share: f64,
    /// The largest share in which a shard had work and did not get its CPU.
    pub kept_off_share: f64,
    /// The share in which other programs had the CPUs of the shards and the load.
    pub other_programs_share: f64,
    /// The share of a long pause without any reply.
    pub paused_share: f64,
    pub connections: usize,
    pub load_threads: usize,
    /// Whether replies waited for files.
    pub stored: bool,
    /// Messages that were refused or have failed.
    pub errors: u64,
    /// Limits of the load that were not kept, in sentences.
    pub violations: Vec<String>,
    #[serde(skip)]
    pub loads: Vec<Played>,
}

/// The reason why a run was not faster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Limit {
    Shards,
    HotShard,
    LoadGenerator,
    Disk,
    FixedRate,
    SharedCpus,
    SharedCores,
    CpuQuota,
    OtherThreads,
    RoundTrips,
    Errors,
    Pause,
    #[default]
    #[serde(other)]
    Unknown,
}

impl Sample {
    /// Combines the loads that ran at the same time. There is at least one.
    /// `work_ns` returns the time in which a shard has worked.
    pub fn of(played: &[Played], work_ns: fn(&Shard) -> u64) -> Self {
        let reports = || played.iter().map(|played| &played.report);
        let share = |ns: u64, of: &Report| (ns as f64 / (1e9 * of.seconds).max(1.0)).min(1.0);
        let shards = || reports().flat_map(|it| it.by_shard.iter().map(move |shard| (shard, it)));
        let busy = || shards().map(|(shard, it)| share(work_ns(shard), it));
        let load_cpus = BTreeSet::from_iter(reports().flat_map(|it| &it.settings.cpus)).len();
        let used = |report: &Report| report.load_busy_share * report.settings.threads as f64;
        // Threads that share a CPU fill it together.
        let together = reports().map(used).sum::<f64>() / load_cpus as f64;
        let together = if load_cpus > 0 { together } else { 0.0 };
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
            load_busy_share: reports()
                .map(|it| it.load_busy_share)
                .fold(together, f64::max)
                .min(1.0),
            connections: reports().map(|it| it.settings.connections).sum(),
            load_threads: reports().map(|it| it.settings.threads).sum(),
            stored: reports()
                .any(|it| it.acknowledged.as_ref().is_some_and(|level| level != "memory")),
            errors: reports().map(|it| it.refused + it.failed).sum(),
            kept_off_share: shards()
                .map(|(shard, it)| share(shard.kept_off_ns, it))
                .fold(0.0, f64::max),
            paused_share: reports()
                .map(|it| share(it.longest_pause_ns.saturating_sub(PAUSE_NS_MIN), it))
                .fold(0.0, f64::max),
            loads: played.to_vec(),
            violations,
            ..Sample::default()
        }
    }

    /// Returns true if the step has a fixed rate, and the server has kept it.
    pub fn follows(&self) -> bool {
        self.offered_per_second.is_some_and(|rate| self.messages_per_second >= FOLLOWS * rate)
    }

    /// Returns true if other programs have taken enough CPU time to change the figures.
    pub fn is_disturbed(&self) -> bool {
        self.other_programs_share > 1.0 - SATURATED
    }

    /// Returns why the step was not faster.
    pub fn limit(&self, shared: Option<Shared>) -> Limit {
        let (busiest, load) = (self.busiest_shard_share, self.load_busy_share);
        let is_saturated = busiest.max(load) >= SATURATED;
        let is_uneven = self.mean_shard_share < EVEN * busiest;
        // Duplicates and the rounding of a low rate are no shortfall.
        let keeps_up = |it: &Played| !it.report.misses_rate(FOLLOWS, 0.0);
        let has_kept_up = self.offered_per_second.is_some()
            && !self.loads.is_empty()
            && self.loads.iter().all(keeps_up);
        match shared {
            _ if self.errors > 0 => Limit::Errors,
            _ if self.follows() || has_kept_up => Limit::FixedRate,
            _ if self.paused_share > 1.0 - FOLLOWS && !self.stored => Limit::Pause,
            _ if busiest == 0.0 && !is_saturated => Limit::Unknown,
            // Other programs have the CPUs while the quota is used up, and take nothing away.
            Some(Shared::Quota) if !self.stored && !is_saturated => Limit::CpuQuota,
            _ if self.is_disturbed() && !is_saturated => Limit::OtherThreads,
            _ if self.stored && busiest + load + self.kept_off_share < WAITING => Limit::Disk,
            _ if busiest >= SATURATED.max(load) && is_uneven => Limit::HotShard,
            Some(Shared::Cpus) => Limit::SharedCpus,
            Some(Shared::Quota) => Limit::CpuQuota,
            _ if is_saturated && load > busiest => Limit::LoadGenerator,
            Some(Shared::Cores) if is_saturated => Limit::SharedCores,
            _ if is_saturated => Limit::Shards,
            _ if self.kept_off_share > 1.0 - SATURATED => Limit::OtherThreads,
            _ if self.stored => Limit::Disk,
            _ => Limit::RoundTrips,
        }
    }
}

impl Limit {
    /// Returns the name of a limit and its meaning.
    pub fn explain(self) -> (&'static str, &'static str) {
        match self {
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
                "CPUs were idle while replies waited for writes. More in flight or a \
                 faster disk help.",
            ),
            Limit::FixedRate => ("fixed rate", "the server kept up with the load."),
            Limit::SharedCpus => ("shared CPUs", "shards and load took turns on the same CPUs."),
            Limit::SharedCores => {
                ("shared cores", "the load ran on the other hyperthreads of the shards' cores.")
            }
            Limit::CpuQuota => ("CPU quota", "it pays for fewer CPUs than shards and load need."),
            Limit::OtherThreads => {
                ("other threads", "they took CPU time from the shards or the load.")
            }
            Limit::RoundTrips => (
                "round trips",
                "shards and load waited for each other. Raise --pipeline or --connections.",
            ),
            Limit::Pause => ("pause", "no reply came for a long time."),
            Limit::Unknown => ("unknown", "the figures of the shards are missing."),
            Limit::Errors => ("errors", "messages were refused or have failed."),
        }
    }

    /// Returns true if the way of measuring was the limit, and neither the server nor its work.
    pub fn is_of_measurement(self) -> bool {
        use Limit::*;
        matches!(self, LoadGenerator | SharedCpus | SharedCores | CpuQuota | OtherThreads)
    }
}
