//! The limits of a load, and the verdict. A load passes only if its report proves them.

use std::time::Duration;

use ringway_command::values;
use toml::{Table, Value};

use super::file::string;
use crate::floors::Latency;
use crate::load::{Report, amount};
use crate::runner::figure::time;

/// The share of the offered operations that a server does while it can follow.
pub const FOLLOWS: f64 = 0.95;
/// Operations that were due in so many seconds before the end may always be unfinished.
const GRACE: f64 = 0.1;

/// The limits of a load.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Limits {
    /// The least operations a second.
    pub operations: Option<f64>,
    /// The longest latency of each kind of request, in the order of [`Latency::NAMES`].
    pub latency: [Option<Duration>; 6],
    /// Most messages that are refused or fail. Without a limit, none may.
    pub errors: Option<u64>,
    /// Most messages that are unfinished at the end, or were discarded.
    pub backlog: Option<u64>,
}

/// The flags that set limits.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct LimitFlags {
    /// Fail below so many operations a second, like 10M
    #[arg(long, value_name = "PER_SECOND")]
    at_least: Option<String>,
    /// Fail above these limits, like p99=5ms,errors=0; also p50, p90, p95, p999, max and backlog
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    at_most: Vec<String>,
}

impl LimitFlags {
    /// Returns the limits, or a sentence about a wrong one.
    pub fn read(&self) -> Result<Limits, String> {
        let pairs =
            self.at_most.iter().map(|pair| pair.split_once(['=', '<']).unwrap_or((pair, "")));
        let most = Table::from_iter(pairs.map(|(key, it)| (key.trim().to_lowercase(), it.into())));
        let mut options = Table::from_iter([("at-most".to_owned(), most.into())]);
        options.extend(self.at_least.clone().map(|rate| ("at-least".to_owned(), rate.into())));
        Limits::take(&mut options)
    }
}

impl Limits {
    /// Removes the limits from a table of a scenario.
    pub(super) fn take(options: &mut Table) -> Result<Self, String> {
        let mut limits = Self::default();
        if let Some(rate) = options.remove("at-least") {
            let rate = amount::rate(&string("at-least", &rate)?);
            let rate = Some(rate.map_err(|why| format!("at-least: {why}"))?).filter(|it| *it > 0.0);
            limits.operations = Some(rate.ok_or("'at-least' is a number above 0")?);
        }
        let Some(most) = options.remove("at-most") else { return Ok(limits) };
        let Value::Table(most) = most else {
            return Err("'at-most' is a table, like { p99 = \"5ms\", errors = 0 }".to_owned());
        };
        for (key, value) in &most {
            let is_named = |(name, _): &(&str, f64)| key == name || *key == name.replace('.', "");
            let text = string(key, value).map_err(|why| why + "; write p99.9 as p999")?;
            let read = match (key.as_str(), Latency::NAMES.iter().position(is_named)) {
                (_, Some(at)) => values::duration(&text).map(|it| limits.latency[at] = Some(it)),
                ("errors", _) => amount::count(&text).map(|it| limits.errors = Some(it)),
                ("backlog", _) => amount::count(&text).map(|it| limits.backlog = Some(it)),
                _ => Err(format!(
                    "write p50, p90, p95, p99, p999, max, errors or backlog, not '{key}'"
                )),
            };
            read.map_err(|why| format!("at-most {key}: {why}"))?;
        }
        Ok(limits)
    }

    /// Returns these limits, and those of `other` where there is none.
    pub(super) fn or(&self, other: &Self) -> Self {
        Self {
            operations: self.operations.or(other.operations),
            latency: std::array::from_fn(|at| self.latency[at].or(other.latency[at])),
            errors: self.errors.or(other.errors),
            backlog: self.backlog.or(other.backlog),
        }
    }

    /// Returns the limits that keep both.
    pub(super) fn and(&self, other: &Self) -> Self {
        let (one, other) = (self.or(other), other.or(self));
        Self {
            operations: one.operations.zip(other.operations).map(|(one, other)| one.max(other)),
            latency: std::array::from_fn(|at| one.latency[at].min(other.latency[at])),
            errors: one.errors.min(other.errors),
            backlog: one.backlog.min(other.backlog),
        }
    }

    /// Returns what went wrong that too high a rate does not excuse, in sentences. An overloaded
    /// server still answers, so the limits on latency hold for a pause.
    pub fn faults_of_growth(&self, report: &Report) -> Vec<String> {
        let pause = (0..self.latency.len()).rev().find_map(|at| self.too_long_pause(report, at));
        self.faults(report).into_iter().chain(pause).collect()
    }

    fn faults(&self, report: &Report) -> Vec<String> {
        let Report { lost, duplicate, failed, lost_connections, .. } = *report;
        let mut all = Vec::from_iter(
            report.aborted.iter().map(|it| format!("the run has ended early: {it}")),
        );
        if lost + duplicate > 0 {
            all.push(format!("{lost} messages were lost, and {duplicate} duplicated"));
        }
        if lost_connections > 0 && self.errors.unwrap_or(0) == 0 {
            all.push(format!("connections were lost {lost_connections} times"));
        }
        all.extend(self.too_many_errors(report).filter(|_| failed > self.errors.unwrap_or(0)));
        all
    }

    /// Returns a sentence for each fault, and for each limit that the report does not prove.
    pub fn violations(&self, report: &Report) -> Vec<String> {
        let (mut all, has_any) = (self.faults(report), *self != Self::default());
        all.extend(self.too_many_errors(report));
        all.dedup();
        // On a busy host, all replies of a very short run may come after its end.
        if report.messages == 0
            && (has_any || report.seconds >= 1.0 || report.latency_ns.count == 0)
        {
            all.push("no message was finished in the measured time".to_owned());
        }
        if has_any && report.interrupted {
            all.push("a signal has ended the run, so its limits are not proven".to_owned());
        }
        if has_any && self.misses_rate(report) {
            all.push(format!("the rate was missed: {}", report.describe_rate()));
        }
        let rate = report.messages_per_second;
        if let Some(least) = self.operations.filter(|least| rate < *least) {
            all.push(format!(
                "{rate:.0} operations a second, and at least {least:.0} are required"
            ));
        }
        match (report.backlog.map(|left| left + report.discarded), self.backlog) {
            (Some(left), Some(most)) if left > most => {
                all.push(format!("{left} messages were not done, and the backlog may be {most}"));
            }
            (None, Some(_)) => all.push("the backlog is unknown".to_owned()),
            _ => {}
        }
        all.extend((0..self.latency.len()).filter_map(|at| self.too_slow(report, at)));
        all
    }

    /// Returns true if an open loop fell behind, by more than a pause that the limits allow.
    pub fn misses_rate(&self, report: &Report) -> bool {
        let allowed = self.latency.into_iter().max().flatten().unwrap_or_default();
        let pause = allowed.min(Duration::from_nanos(report.longest_pause_ns)).as_secs_f64();
        report.misses_rate(FOLLOWS, pause.max(GRACE).min(report.seconds / 3.0))
    }

    fn too_many_errors(&self, report: &Report) -> Option<String> {
        let (errors, most) = (report.refused + report.failed, self.errors.unwrap_or(0));
        (errors > most)
            .then(|| format!("{errors} messages were refused or failed, and {most} may be"))
    }

    /// Judges one percentile by the slowest kind of request.
    fn too_slow(&self, report: &Report, at: usize) -> Option<String> {
        let (most_ns, (name, _)) =
            (u64::try_from(self.latency[at]?.as_nanos()).ok()?, Latency::NAMES[at]);
        let delay_ns = report.settings.work.delay.as_nanos() as u64;
        let kinds = report.latency_ns_by_kind.iter().filter_map(|(kind, it)| match kind.as_str() {
            "operation" => None,
            "take" | "push" => Some((it.all()[at].saturating_sub(delay_ns), kind)),
            _ => Some((it.all()[at], kind)),
        });
        let ((ns, kind), most) = (kinds.max()?, time(most_ns));
        if ns > most_ns {
            return Some(format!(
                "{name} was {} for {kind}, and at most {most} is allowed",
                time(ns)
            ));
        }
        // A closed loop sends nothing during a pause, so its percentiles leave the pause out.
        self.too_long_pause(report, at).filter(|_| report.offered_per_second.is_none())
    }

    /// Judges one percentile by the share of the run in which no reply came.
    fn too_long_pause(&self, report: &Report, at: usize) -> Option<String> {
        let (most_ns, (name, share)) =
            (u64::try_from(self.latency[at]?.as_nanos()).ok()?, Latency::NAMES[at]);
        let late = report.longest_pause_ns.saturating_sub(most_ns) as f64 / 1e9;
        let (pause, most) = (time(report.longest_pause_ns), time(most_ns));
        (late > (1.0 - share) * report.seconds)
            .then(|| format!("a pause of {pause} is too long for a {name} of {most}"))
    }
}
