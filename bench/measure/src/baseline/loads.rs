//! The loads of a saved result: their report as text, their figures for a comparison, and the sum
//! of several load hosts.

use std::collections::{BTreeMap, BTreeSet};

use ringway_command::table::plain;
use ringway_command::terminal;

use super::saved::{Noise, Round, Saved, Series};
use crate::load::report::BUSY_SHARE_MAX;
use crate::load::timeline::Span;
use crate::load::{Report, text};
use crate::runner::figure::{Figure, count, digits, time};
use crate::scenario::Played;

/// The columns of [`Saved::rows`]. The first two are names.
pub const HEADS: [&str; 12] = [
    "step",
    "load",
    "offered/s",
    "done/s",
    "p50",
    "p95",
    "p99",
    "p99.9",
    "max",
    "refused",
    "failed",
    "limit",
];
/// Hosts have loaded a server together if each has measured this share of their whole time.
const TOGETHER: f64 = 0.9;
/// The parts of a run whose differences show its noise.
const PARTS: usize = 5;
/// Two runs of one build differ in the time that waking a thread takes. In their tails, and with a
/// generator that lacks CPU time, they differ by a time slice.
const WAKING_NS: f64 = 20e3;
const SLICE_NS: f64 = 1e6;

impl Saved {
    /// Returns the loads, in groups that ran at the same time.
    pub fn steps(&self) -> impl Iterator<Item = &[Played]> {
        self.loads.chunk_by(|_, next| next.position > 0)
    }

    /// Returns every reason why the run has not passed.
    pub fn violations(&self) -> Vec<String> {
        let of_loads =
            self.loads.iter().flat_map(|it| it.violations.iter().map(|why| it.about(why)));
        of_loads.chain(self.failures.clone()).collect()
    }

    /// Returns all warnings, each once, with the loads that have it unless all do.
    pub fn all_warnings(&self) -> Vec<String> {
        let mut loads = BTreeMap::<_, Vec<_>>::new();
        for played in &self.loads {
            played
                .report
                .warnings
                .iter()
                .for_each(|it| loads.entry(it).or_default().push(played.name()));
        }
        let named =
            loads.into_iter().map(|(warning, names)| match names.len() < self.loads.len() {
                true => {
                    format!("{}: {warning}", Vec::from_iter(BTreeSet::from_iter(names)).join(", "))
                }
                false => warning.clone(),
            });
        self.warnings.iter().cloned().chain(named).collect()
    }

    /// Returns a row for each load, with the latencies of its slowest kind of request.
    pub fn rows(&self) -> impl Iterator<Item = Vec<String>> {
        self.loads.iter().map(|Played { step, load, report, limit, .. }| {
            let offered = report.offered_per_second.map_or_else(String::new, count);
            let kinds = || report.latency_ns_by_kind.iter().filter(|it| it.0 != "operation");
            let slowest = |at: usize| kinds().map(|(_, it)| it.all()[at]).max().unwrap_or(0);
            let mut row =
                vec![step.clone(), load.clone(), offered, count(report.messages_per_second)];
            row.extend([0, 2, 3, 4, 5].map(slowest).map(time));
            row.extend([
                report.refused.to_string(),
                report.failed.to_string(),
                limit.explain().0.into(),
            ]);
            row
        })
    }

    /// Returns a sentence for each reason why a load was not faster.
    pub fn limits(&self) -> impl Iterator<Item = String> {
        let limits = BTreeSet::from_iter(self.loads.iter().map(|it| it.limit.explain()));
        limits.into_iter().map(|(name, meaning)| format!("limit: {name}: {meaning}"))
    }

    /// Returns what happened to the loads beyond their figures.
    pub fn events(&self) -> impl Iterator<Item = String> {
        self.loads
            .iter()
            .flat_map(|it| text::events(&it.report).into_iter().map(|line| it.about(&line)))
    }

    /// Returns the loads as text, ending in a line break.
    pub fn text_of_loads(&self) -> String {
        let (figures, events) = match &self.loads[..] {
            [] => return String::new(),
            [only] if only.step.is_empty() => (text::render(&only.report), Vec::new()),
            _ => (format!("{}\n", plain(&HEADS, 2, self.rows())), self.events().collect()),
        };
        let lines =
            events.into_iter().chain(self.limits()).chain([format!("driver: {}", self.driver)]);
        lines.fold(figures, |text, line| text + &terminal::line(&line) + "\n")
    }

    /// Returns each load with a name that no other one has.
    fn named_loads(&self) -> impl Iterator<Item = (String, &Played)> {
        let mut seen = BTreeMap::new();
        self.loads.iter().map(move |it| {
            let name = if it.step.is_empty() { "load".to_owned() } else { it.name() };
            match seen
                .entry((name.clone(), it.growths))
                .and_modify(|times| *times += 1)
                .or_insert(1)
            {
                1 => (name, it),
                times => (format!("{name} ({times})"), it),
            }
        })
    }

    /// Returns the figures that are compared: those of a benchmark, or else those of the loads.
    pub fn comparable(&self) -> Vec<Series> {
        let mut all = self.figures.clone();
        for (name, played) in self.named_loads().filter(|_| self.figures.is_empty()) {
            let report = &played.report;
            let series = |what: &str, figure, ours| Series {
                name: format!("{name}: {what}"),
                figure,
                rounds: vec![Round { ours, reference: None }],
                noise: Some(noise(report, figure)),
            };
            let rate =
                series("messages a second", Figure::MessagesPerSecond, report.messages_per_second);
            // Of a step that grows, the highest rate counts, and the latency at the first one.
            if played.growths > Some(0) {
                let is_lower = |it: &&mut Series| {
                    it.name == rate.name && it.rounds[0].ours < rate.rounds[0].ours
                };
                all.iter_mut().filter(is_lower).for_each(|lower| *lower = rate.clone());
                continue;
            }
            all.push(rate);
            for (kind, it) in report.latency_ns_by_kind.iter().filter(|it| it.0 != "operation") {
                all.push(series(&format!("{kind} p50"), Figure::P50Ns, it.p50 as f64));
                all.push(series(&format!("{kind} p99"), Figure::P99Ns, it.p99 as f64));
            }
        }
        all
    }

    /// Returns the options in which a load differs from the one with its name in `other`.
    pub fn differences(&self, other: &Self) -> BTreeSet<String> {
        let settings = |it: &Played| serde_json::json!(it.report.settings);
        let theirs =
            BTreeMap::from_iter(other.named_loads().map(|(name, it)| ((name, it.growths), it)));
        let mut all = BTreeSet::new();
        for (name, played) in self.named_loads().filter(|_| self.figures.is_empty()) {
            let Some(theirs) = theirs.get(&(name, played.growths)) else { continue };
            let (ours, theirs) = (settings(played), settings(theirs));
            let keys = ours.as_object().into_iter().flat_map(|it| it.keys());
            all.extend(keys.filter(|key| ours[key] != theirs[key]).cloned());
        }
        all.retain(|key| !["address", "queue_prefix", "cpus", "keep"].contains(&key.as_str()));
        all
    }

    /// Adds the result of another host that has loaded the server at the same time.
    pub fn add_host(&mut self, other: &Self) -> Result<(), String> {
        if self.runs.is_empty() || other.runs.is_empty() {
            return Err("only results of `ringway load --save` can be added".to_owned());
        }
        if other.runs.iter().any(|run| self.runs.contains(run)) {
            return Err("it has a run that is counted already".to_owned());
        }
        let differences = self.differences(other);
        let is_of_work = |key: &&String| ["operation", "size", "size_max"].contains(&key.as_str());
        if let Some(key) = differences.iter().find(is_of_work) {
            return Err(format!("its loads have another {key}"));
        }
        let mut theirs =
            BTreeMap::from_iter(other.named_loads().map(|(name, it)| ((name, it.growths), it)));
        let pairs = self.named_loads().map(|(name, it)| (it, theirs.remove(&(name, it.growths))));
        let pairs =
            Vec::from_iter(pairs).into_iter().chain(theirs.into_values().map(|it| (it, None)));
        let sums = pairs.filter_map(|(one, other)| match other {
            Some(other) => Some(sum(one, other)),
            // Each host ends its growth by itself.
            None if one.growths > Some(0) && one.violations.is_empty() => None,
            None => {
                let violations =
                    [&one.violations[..], &["not every host has run it".into()]].concat();
                Some(Played { violations, ..one.clone() })
            }
        });
        self.loads = sums.collect();
        self.runs.extend_from_slice(&other.runs);
        self.failures.extend_from_slice(&other.failures);
        self.warnings.extend_from_slice(&other.warnings);
        self.warnings.dedup();
        Ok(())
    }
}

/// Returns the load that two hosts have made together.
fn sum(one: &Played, other: &Played) -> Played {
    let (first, later) =
        if one.report.began <= other.report.began { (one, other) } else { (other, one) };
    let mut sum = first.clone();
    sum.report.add_host(&later.report);
    sum.violations.extend_from_slice(&later.violations);
    sum.is_too_much |= later.is_too_much;
    let shortest = one.report.seconds.min(other.report.seconds);
    if shortest < TOGETHER * sum.report.seconds {
        let [part, whole] = [shortest, sum.report.seconds].map(digits);
        let remedy = "give all hosts the same --start-at and --duration";
        sum.violations.push(format!("a host has measured only {part} of the {whole} s: {remedy}"));
    }
    sum.find_limit();
    sum
}

fn noise(report: &Report, figure: Figure) -> Noise {
    let value = |spans: &[Span]| match (figure, Span::sum(spans)) {
        (Figure::MessagesPerSecond, sum) => sum.messages as f64 / spans.len() as f64,
        (Figure::P50Ns, sum) => sum.latencies.0.value_at_quantile(0.5) as f64,
        (_, sum) => sum.latencies.0.value_at_quantile(0.99) as f64,
    };
    let spans = &report.histograms.timeline.spans;
    let parts = spans.chunks(spans.len().div_ceil(PARTS).max(1));
    let whole = value(spans);
    let share = parts.map(|part| figure.worsening(whole, value(part))).fold(0.0, f64::max);
    let has_own_cpus = !report.shares_cpus && report.load_busy_share <= BUSY_SHARE_MAX;
    let negligible = match figure {
        Figure::MessagesPerSecond => 0.0,
        Figure::P50Ns if has_own_cpus => WAKING_NS,
        _ => SLICE_NS,
    };
    Noise { share, negligible }
}
