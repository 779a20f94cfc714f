//! Which run of `ringway tune` to recommend. Figures in, verdicts out.

use ringway_measure::bottleneck::{Limit, Sample};
use ringway_measure::runner::division::Division;
use ringway_shards::machine::affinity::format_cpu_list;
use serde::Serialize;

/// More shards are not worth their CPUs if fewer reach this share of the best rate.
const NEARLY: f64 = 0.9;
/// At a fixed rate, a shard that is busier than this has too little room for a burst.
const RELAXED: f64 = 0.7;

/// All rounds with one number of shards.
#[derive(Debug, Serialize)]
pub struct Run {
    pub shards: usize,
    pub cpus: String,
    pub load_cpus: String,
    pub steps: Vec<Verdict>,
}

/// The median round of a step, and its limit.
#[derive(Debug, Serialize)]
pub struct Verdict {
    #[serde(flatten)]
    pub sample: Sample,
    pub limit: Limit,
    /// The rates of all rounds, ascending.
    pub rounds: Vec<f64>,
}

/// The values for `ringway serve`.
#[derive(Debug, Serialize)]
pub struct Recommendation {
    pub shards: usize,
    pub cpus: String,
    pub reason: &'static str,
    /// Whether the measurement could not show if more shards are faster.
    pub more_may_help: bool,
}

impl Run {
    /// Judges at least one round, each of which has a sample of every step.
    pub fn new(division: &Division, rounds: &[Vec<Sample>]) -> Self {
        let judge = |step: usize| {
            let mut all: Vec<&Sample> = rounds.iter().map(|round| &round[step]).collect();
            all.sort_by(|one, other| one.messages_per_second.total_cmp(&other.messages_per_second));
            // A median must not hide a round that went wrong.
            let wrong = all.iter().copied().find(|it| !it.violations.is_empty());
            let sample = wrong.unwrap_or(all[(all.len() - 1) / 2]).clone();
            let rounds = all.iter().map(|it| it.messages_per_second).collect();
            Verdict { limit: sample.limit(division.shared), sample, rounds }
        };
        let mut load = division.load.clone();
        load.sort_unstable();
        Self {
            shards: division.shards,
            cpus: format_cpu_list(&division.server),
            load_cpus: format_cpu_list(&load),
            steps: (0..rounds[0].len()).map(judge).collect(),
        }
    }

    fn all(&self, is_true: impl Fn(&Sample) -> bool) -> bool {
        self.steps.iter().all(|step| is_true(&step.sample))
    }

    /// Returns the lowest share that one of its steps has of the best rate of that step in `runs`.
    fn share_of_best(&self, runs: &[&Run]) -> f64 {
        let share = |step: usize| {
            let rate = |run: &Run| run.steps[step].sample.messages_per_second;
            rate(self).max(1.0) / runs.iter().map(|run| rate(run)).fold(1.0, f64::max)
        };
        (0..self.steps.len()).map(share).fold(1.0, f64::min)
    }
}

/// Chooses among runs with ascending numbers of shards. Returns `None` if none has kept the limits
/// and the offered rate.
pub fn recommend(runs: &[Run]) -> Option<Recommendation> {
    let is_good =
        |it: &Sample| it.violations.is_empty() && (it.offered_per_second.is_none() || it.follows());
    let good: Vec<_> = runs.iter().filter(|run| run.all(is_good)).collect();
    let first = |is_true: fn(&Sample) -> bool| good.iter().find(|run| run.all(is_true));
    let relaxed = first(|it| it.follows() && it.busiest_shard_share <= RELAXED);
    let (run, reason) = if let Some(run) = relaxed {
        (run, "These are the fewest shards that keep the offered rate with time to spare.")
    } else if let Some(run) = first(Sample::follows) {
        (run, "These are the fewest shards that keep the offered rate, but one is rarely idle.")
    } else {
        let best = good.iter().map(|run| run.share_of_best(&good)).fold(0.0, f64::max);
        let run = good.iter().find(|run| run.share_of_best(&good) >= NEARLY * best)?;
        if runs.len() == 1 {
            (run, "No other number of shards was measured.")
        } else if good.len() == 1 {
            (run, "There is no other run that has kept the limits of the load.")
        } else {
            (run, "These are the fewest shards within 10 % of the best run.")
        }
    };
    let more_may_help = match runs.iter().find(|next| next.shards > run.shards) {
        _ if run.all(Sample::follows) => false,
        Some(next) => next.steps.iter().any(|it| it.limit.is_of_measurement()),
        None => {
            run.steps.iter().any(|it| it.limit == Limit::Shards || it.limit.is_of_measurement())
        }
    };
    Some(Recommendation { shards: run.shards, cpus: run.cpus.clone(), reason, more_may_help })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringway_measure::runner::division::{HostCpus, Shared};

    /// Reads the rate, then how many percent the busiest shard, the mean shard and the load were
    /// busy, then words. `paced` offers a rate of 100.
    fn sample(text: &str) -> Sample {
        let numbers: Vec<f64> = text.split_whitespace().filter_map(|it| it.parse().ok()).collect();
        Sample {
            messages_per_second: numbers[0],
            busiest_shard_share: numbers[1] / 100.0,
            mean_shard_share: numbers[2] / 100.0,
            load_busy_share: numbers[3] / 100.0,
            offered_per_second: text.contains("paced").then_some(100.0),
            kept_off_share: if text.contains("disturbed") { 0.4 } else { 0.0 },
            other_programs_share: if text.contains("crowded") { 0.6 } else { 0.0 },
            stored: text.contains("stored"),
            errors: text.contains("refused").into(),
            violations: text.matches("refused").map(str::to_owned).collect(),
            ..Sample::default()
        }
    }

    #[test]
    fn each_limit_is_recognized() {
        for (text, shared, expected) in [
            ("100 99 95 60", None, Limit::Shards),
            ("100 99 25 60", None, Limit::HotShard),
            ("100 88 80 98", None, Limit::LoadGenerator),
            ("100 60 50 40 stored", None, Limit::Disk),
            ("100 97 95 40 stored", None, Limit::Shards),
            ("100 99 99 99 paced", Some(Shared::Cpus), Limit::FixedRate),
            ("80 99 99 50 paced", None, Limit::Shards),
            ("100 50 50 50", Some(Shared::Cpus), Limit::SharedCpus),
            ("100 50 50 45 stored", Some(Shared::Cpus), Limit::SharedCpus),
            ("100 10 10 10 stored", Some(Shared::Cpus), Limit::Disk),
            ("100 70 70 70", Some(Shared::Quota), Limit::CpuQuota),
            ("100 25 25 25 crowded", Some(Shared::Quota), Limit::CpuQuota),
            ("100 99 99 90", Some(Shared::Cores), Limit::SharedCores),
            ("100 55 55 40 disturbed", None, Limit::OtherThreads),
            ("100 15 15 28 stored crowded", None, Limit::OtherThreads),
            ("100 40 40 30", None, Limit::RoundTrips),
            ("100 99 99 50 refused", None, Limit::Errors),
        ] {
            assert_eq!(sample(text).limit(shared), expected, "{text}");
        }
    }

    #[test]
    fn the_fewest_shards_that_do_the_work_are_recommended() {
        // CPUs; runs with 1, 2 and more shards, in which `/` separates rounds and `+` steps; the
        // recommended CPUs, and whether more may help.
        for (cpus, runs, expected) in [
            (1, "100 50 50 50", Some(("0", true))),
            (2, "100 99 99 80; 105 50 50 50", Some(("0", true))),
            (12, "100 99 99 30; 190 99 99 30; 280 99 99 40", Some(("0-2", true))),
            (12, "100 99 99 50; 190 95 95 90; 195 70 70 99", Some(("0-1", true))),
            (64, "100 99 99 30; 103 99 50 30; 98 99 33 30", Some(("0", false))),
            (
                64,
                "100 99 99 9 stored; 150 70 70 9 stored; 155 50 50 9 stored",
                Some(("0-1", false)),
            ),
            (64, "70 99 99 9 paced; 100 90 90 9 paced; 100 60 60 9 paced", Some(("0-2", false))),
            (64, "93 99 99 9 paced; 100 90 90 9 paced", Some(("0-1", false))),
            (192, "100 99 99 9; 300 99 99 9 / 90 99 99 9 / 95 99 99 9", Some(("0", false))),
            (192, "900 99 99 9 + 10 99 99 9; 900 99 99 9 + 20 99 99 9", Some(("0-1", true))),
            (192, "100 99 99 9; 200 99 99 9 / 210 99 99 9 refused", Some(("0", false))),
            (192, "100 99 99 9 refused", None),
            (192, "50 99 99 9 paced; 80 99 99 9 paced", None),
        ] {
            let host = HostCpus::new(cpus, cpus, None);
            let run = |(shards, text): (usize, &str)| {
                let rounds = text.split('/').map(|round| round.split('+').map(sample).collect());
                Run::new(&host.divide(shards, &[]), &Vec::from_iter(rounds))
            };
            let chosen = recommend(&Vec::from_iter((1..).zip(runs.split(';')).map(run)));
            assert_eq!(chosen.as_ref().map(|it| (&*it.cpus, it.more_may_help)), expected, "{runs}");
        }
    }
}
