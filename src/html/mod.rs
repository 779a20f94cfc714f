//! The page of `ringway bench --html`: one file with charts and all figures.

mod chart;

use std::fmt::Write;

use ringway_measure::baseline::saved::{Saved, Series};
use ringway_measure::load::Report;
use ringway_measure::load::report::Moment;
use ringway_measure::runner::figure::{Failure, Figure, digits};
use ringway_measure::runner::load_run::{load_shards, numbers_of_shards};
use ringway_measure::runner::spread::Spread;
use ringway_measure::runner::subject::Bench;

use self::chart::{Axes, Line, draw};

/// The load of the charts: 50 connections a shard with 64 requests each under way.
const LOAD: &[&str] = &["--op", "put-take"];
/// Rates of the latency chart, as shares of what the server can do.
const SHARES: [f64; 3] = [0.2, 0.5, 0.8];

/// What the charts show, beside saved figures.
#[derive(Clone, Debug)]
pub struct Charts {
    /// Full load.
    timeline: Vec<Moment>,
    /// The load as a share of the highest rate, and what it gave.
    latencies: Vec<(f64, Report)>,
    /// Operations a second by the number of shards.
    scaling: Vec<(f64, f64)>,
}

impl Charts {
    /// Measures what the charts show.
    pub fn measure(bench: &Bench) -> Result<Self, Failure> {
        let load = |shards, rate| load_shards(bench, shards, LOAD, rate);
        let full = load(1, None)?;
        let rate = full.messages_per_second;
        let latencies = SHARES.map(|share| Ok((share, load(1, Some(rate * share))?)));
        let latencies = latencies.into_iter().collect::<Result<_, Failure>>()?;
        let mut scaling = vec![(1.0, rate)];
        for shards in numbers_of_shards().skip(1) {
            scaling.push((shards as f64, load(shards, None)?.messages_per_second));
        }
        Ok(Self { timeline: full.timeline, latencies, scaling })
    }
}

/// Writes the page. `history` has the saved figures of earlier runs, the oldest first.
pub fn page(saved: &Saved, charts: &Charts, history: &[Saved]) -> String {
    let mut text = String::new();
    let mut add = |title: &str, sentence: &str, chart: Option<String>| {
        if let Some(chart) = chart {
            let _ = write!(text, "<h2>{title}</h2>\n<p>{sentence}</p>\n{chart}\n");
        }
    };
    let rate =
        Axes { x: "seconds", x_labels: None, y: Figure::MessagesPerSecond, is_logarithmic: false };
    let points = charts.timeline.iter().map(|it| (it.seconds, it.messages_per_second));
    add(
        "Throughput over time",
        "Operations a second of one shard under full load. Each is a put, a take and an \
         acknowledgement.",
        draw(&rate, &[Line { name: String::new(), points: points.collect() }]),
    );
    let axes = Axes {
        x: "percentile",
        x_labels: Some(percentile),
        y: Figure::P50Ns,
        is_logarithmic: true,
    };
    let lines = charts.latencies.iter().map(|(share, report)| {
        let latency = &report.latency_ns;
        let shown = [latency.p50, latency.p90, latency.p99, latency.p999];
        let points = (0..).zip(shown).map(|(nines, ns)| (f64::from(nines), ns as f64));
        Line { name: format!("{:.0} % load", 100.0 * share), points: points.collect() }
    });
    add(
        "Latency",
        "Of a request, from the time at which it was due to its reply, with a part of the highest \
         rate.",
        draw(&axes, &lines.collect::<Vec<_>>()),
    );
    let linear = charts.scaling.first().map_or(0.0, |(_, rate)| *rate);
    let ideal = charts.scaling.iter().map(|(shards, _)| (*shards, shards * linear)).collect();
    let lines = [
        Line { name: "measured".to_owned(), points: charts.scaling.clone() },
        Line { name: "linear".to_owned(), points: ideal },
    ];
    let (sentence, chart) = match charts.scaling.len() {
        1 => ("It needs a host with more CPUs.", Some(String::new())),
        _ => (
            "Each shard has a CPU of its own, and the load has the others.",
            draw(&Axes { x: "shards", ..rate }, &lines),
        ),
    };
    add("Scaling", sentence, chart);
    let (lines, runs) = (of_history(saved, history), history.len() + 1);
    let axes = Axes { x: "run", y: Figure::Ratio, ..rate };
    add(
        "History",
        &format!(
            "Each figure of {runs} runs by its reference, and by the first run. Higher is better."
        ),
        (runs > 1).then(|| draw(&axes, &lines)).flatten(),
    );
    let host = &saved.host;
    let host = format!(
        "Version {}, Linux {}, {} CPUs: {}. Driver: {}",
        saved.version, host.kernel, host.cpus, host.cpu, saved.driver
    );
    include_str!("page.html")
        .replace("HOST", &escape(&host))
        .replace("CHARTS", &text)
        .replace("TABLE", &table(saved))
}

/// The number of nines, as a percentile.
fn percentile(nines: f64) -> String {
    let known = [(0.0, "50 %"), (1.0, "90 %"), (2.0, "99 %"), (3.0, "99.9 %")];
    known
        .iter()
        .find(|(at, _)| *at == nines)
        .map_or_else(String::new, |(_, text)| (*text).to_owned())
}

/// How rates have changed since the first run.
fn of_history(saved: &Saved, history: &[Saved]) -> Vec<Line> {
    let ratio = |series: &Series| {
        let rounds = series.rounds.iter().map(|round| (Some(round.ours), round.reference));
        Spread::of_ratios(&rounds.collect::<Vec<_>>()).map(|spread| spread.median)
    };
    let rates = saved.figures.iter().filter(|it| it.figure == Figure::MessagesPerSecond);
    let lines = rates.map(|series| {
        let runs = history
            .iter()
            .chain([saved])
            .map(|run| run.figures.iter().find(|other| other.name == series.name).and_then(ratio));
        let ratios: Vec<Option<f64>> = runs.collect();
        let first = ratios.iter().flatten().next().copied().unwrap_or(1.0);
        let points =
            (1..).zip(&ratios).filter_map(|(run, ratio)| Some((f64::from(run), (*ratio)? / first)));
        let name = series.name.trim_end_matches(": messages a second").to_owned();
        Line { name, points: points.collect() }
    });
    lines.take(6).collect()
}

fn table(saved: &Saved) -> String {
    let mut rows = "<table>\n<tr><th>figure<th>Ringway<th>reference<th>ratio\n".to_owned();
    for series in &saved.figures {
        let show = |values: Vec<f64>| {
            Spread::of(&values).map_or(String::new(), |spread| {
                let [median, lowest, highest] =
                    [spread.median, spread.lowest, spread.highest].map(|it| series.figure.show(it));
                format!("{median} ({lowest} to {highest})")
            })
        };
        let ours = show(series.rounds.iter().map(|round| round.ours).collect());
        let reference = show(series.rounds.iter().filter_map(|round| round.reference).collect());
        let ratios = series.rounds.iter().map(|round| (Some(round.ours), round.reference));
        let ratio = Spread::of_ratios(&ratios.collect::<Vec<_>>());
        let ratio = ratio.map_or(String::new(), |spread| digits(spread.median));
        let name = escape(&series.name);
        let _ = writeln!(rows, "<tr><td>{name}<td>{ours}<td>{reference}<td>{ratio}");
    }
    rows + "</table>"
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}
