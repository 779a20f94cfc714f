//! The charts of the page, and the points that each one shows.

use std::collections::BTreeSet;

use ringway_measure::baseline::saved::Saved;
use ringway_measure::load::timeline::Latencies;
use ringway_measure::runner::figure::{Figure, count, digits};
use ringway_measure::scenario::Played;

use super::chart::Chart;

/// The quantiles of the charts with two or three lines for a load.
const QUANTILES: [(&str, f64); 3] = [("p50", 0.5), ("p99", 0.99), ("max", 1.0)];
/// More curves than these cannot be told apart.
const CURVES_MAX: usize = 8;

pub fn of_loads(saved: &Saved) -> String {
    over_time(saved) + &percentiles(saved) + &by_rate(saved) + &scaling(saved)
}

fn over_time(saved: &Saved) -> String {
    let [mut rates, mut latencies] = [Figure::MessagesPerSecond, Figure::MaxNs]
        .map(|y| Chart::new("measured seconds", digits, y));
    let mut start = 0.0;
    for step in saved.steps() {
        for Played { load, report, .. } in step {
            for (at, moment) in report.timeline.iter().enumerate() {
                let x = start + moment.seconds;
                if let Some(offered) = report.offered_per_second {
                    rates.add(format!("{load} offered"), x, offered);
                }
                rates.add(format!("{load} done"), x, moment.messages_per_second);
                let Some(span) = report.histograms.timeline.spans.get(at) else { continue };
                for (name, quantile) in
                    QUANTILES.into_iter().take(if step.len() > 1 { 2 } else { 3 })
                {
                    let ns = span.latencies.0.value_at_quantile(quantile);
                    latencies.add(format!("{load} {name}"), x, ns as f64);
                }
            }
        }
        start += step.iter().map(|it| it.report.seconds).fold(0.0, f64::max);
        [&mut rates, &mut latencies].into_iter().for_each(Chart::interrupt);
    }
    rates.section("Throughput over time", "Operations a second. The steps follow each other.")
        + &latencies.section(
            "Latency over time",
            "Of all requests, at the time of their replies. A gap has no replies.",
        )
}

fn percentiles(saved: &Saved) -> String {
    let label = |nines: f64| match nines.fract() {
        0.0 => format!(
            "{:.*} %",
            (nines as usize).saturating_sub(2),
            100.0 - 100.0 * 0.1_f64.powf(nines)
        ),
        _ => String::new(),
    };
    let mut chart = Chart::new("percentile", label, Figure::MaxNs);
    let mut add = |name: String, count: u64, ns: &dyn Fn(f64) -> Option<u64>| {
        for step in 0..=(20.0 * (count as f64).log10()) as u32 + 1 {
            let nines = f64::from(step) / 20.0;
            chart.add(name.clone(), nines, ns(1.0 - 0.1_f64.powf(nines)).unwrap_or(0) as f64);
        }
        chart.interrupt();
    };
    if let [only] = &saved.loads[..] {
        for (kind, Latencies(all)) in &only.report.histograms.by_kind {
            add(kind.clone(), all.len(), &|it| Some(all.value_at_quantile(it)));
        }
    } else {
        for played in saved.loads.iter().rev().step_by(saved.loads.len().div_ceil(CURVES_MAX)).rev()
        {
            let name = played.about(&format!("{}/s", count(played.report.messages_per_second)));
            add(name, played.report.latency_ns.count, &|it| played.report.histograms.slowest(it));
        }
    }
    chart.section("Latency by percentile", "Of each kind of request, or the slowest of each load.")
}

fn by_rate(saved: &Saved) -> String {
    let mut chart = Chart::new("offered operations a second", count, Figure::MaxNs);
    let rate = |it: &Played| it.report.offered_per_second.unwrap_or(it.report.messages_per_second);
    // Servers of different sizes do not lie on one curve.
    let shards = |it: &Played| it.report.by_shard.len();
    let mut loads =
        Vec::from_iter(saved.loads.iter().filter(|it| shards(it) == shards(&saved.loads[0])));
    loads.sort_by_key(|it| rate(it) as u64);
    for played in loads {
        let Played { load, report, .. } = played;
        for (name, quantile) in &QUANTILES[..2] {
            let ns = report.histograms.slowest(*quantile).unwrap_or(0);
            chart.add(format!("{load} {name}"), rate(played), ns as f64);
        }
        if report.offered_per_second.is_none() {
            chart.interrupt();
        }
    }
    let about = "A dot for each load; one without a rate stands at the rate that it reached. The \
                 scenario <code>ramp</code> measures the whole curve.";
    chart.section("Latency against offered rate", about)
}

fn scaling(saved: &Saved) -> String {
    let mut chart = Chart::new("shards", whole, Figure::MessagesPerSecond);
    let sizes = BTreeSet::from_iter(saved.loads.iter().map(|it| it.report.by_shard.len()));
    let mut of_one = None;
    for shards in sizes.iter().filter(|_| sizes.len() > 1 || !saved.figures.is_empty()) {
        let steps = saved.steps().filter(|step| step[0].report.by_shard.len() == *shards);
        let rates = steps.map(|step| step.iter().map(|it| it.report.messages_per_second).sum());
        let (x, rate) = (*shards as f64, rates.fold(0.0, f64::max));
        chart.add("measured".into(), x, rate);
        chart.add("linear, calculated".into(), x, x * *of_one.get_or_insert(rate / x));
    }
    chart.section("Scaling", "The highest rate with each number of shards that was measured.")
}

/// Shows how the rates of benchmarks have changed since the first one.
pub fn of_history(saved: &Saved, history: &[Saved]) -> String {
    let mut chart = Chart::new("run", whole, Figure::Ratio);
    let rates = saved.figures.iter().filter(|it| it.figure == Figure::MessagesPerSecond);
    for series in rates.take(if history.is_empty() { 0 } else { CURVES_MAX }) {
        let (name, mut first) = (series.name.trim_end_matches(": messages a second"), None);
        for (number, run) in (1..).zip(history.iter().chain([saved])) {
            let found = run.figures.iter().find(|other| other.name == series.name);
            let Some(ratio) = found.and_then(|it| it.ratio()).map(|it| it.median) else { continue };
            chart.add(name.into(), f64::from(number), ratio / *first.get_or_insert(ratio));
        }
    }
    chart.section("History", "Each rate by its reference, and by the first run. Higher is better.")
}

fn whole(x: f64) -> String {
    if (x - x.round()).abs() < 0.01 { format!("{x:.0}") } else { String::new() }
}
