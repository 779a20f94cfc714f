//! The one format of results: the file that `--save` of `load`, `tune` and `bench` writes, as JSON.

use std::fs;
use std::path::Path;

use comfy_table::Cell;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::driver::Driver;
use crate::runner::figure::{Figure, digits};
use crate::runner::spread::Spread;
use crate::scenario::{Limits, Played};
use ringway_command::table::{markdown, right};

/// Format 2 may have loads and no figures. A program for format 1 would pass any two such files.
const FORMAT: u32 = 2;
/// The columns of [`Saved::rows_of_figures`].
pub const HEADS: [&str; 4] = ["figure", "ringway", "reference of the host", "ratio"];

/// What one run measured.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Saved {
    format: u32,
    /// What was measured, in a sentence.
    #[serde(default)]
    pub about: String,
    /// Of the program that has measured.
    pub version: String,
    /// The host.
    pub host: Host,
    /// The driver of the measured servers.
    #[serde(default = "Driver::of_earlier_versions")]
    pub driver: Driver,
    /// The id of the run on each load host.
    #[serde(default)]
    pub runs: Vec<String>,
    /// Why the result is incomplete.
    #[serde(default)]
    pub failures: Vec<String>,
    /// What a reader should know, beside the warnings of the loads.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// What a benchmark has measured in rounds.
    pub figures: Vec<Series>,
    /// The loads, in the order in which they ran.
    #[serde(default)]
    pub loads: Vec<Played>,
}

/// Where it was measured.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Host {
    /// As the kernel names it.
    pub cpu: String,
    /// Its release.
    pub kernel: String,
    /// CPUs that the process may use.
    pub cpus: usize,
}

/// One figure in all rounds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Series {
    /// Scenario and row.
    pub name: String,
    /// What was measured.
    pub figure: Figure,
    /// In the order of measuring.
    pub rounds: Vec<Round>,
    /// Of a load, which has one round.
    #[serde(skip)]
    pub noise: Option<Noise>,
}

/// How much a figure of a single run can differ by chance.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Noise {
    /// The share by which the worst part of the run was worse than the whole.
    pub share: f64,
    /// A smaller difference says nothing about the server.
    pub negligible: f64,
}

/// One round of it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Round {
    /// Ours.
    pub ours: f64,
    /// The host's reference, measured directly beside it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reference: Option<f64>,
}

impl Saved {
    /// An empty result of this program on this host.
    pub fn new(about: String) -> Self {
        let (version, host) = (env!("CARGO_PKG_VERSION").to_owned(), Host::read());
        let (runs, failures, warnings, figures, loads) = Default::default();
        let driver = Driver::unknown("no server was asked");
        Self {
            format: FORMAT,
            about,
            version,
            host,
            driver,
            runs,
            failures,
            warnings,
            figures,
            loads,
        }
    }

    /// Reads a file of `--save`, or the output of `ringway load --json`.
    ///
    /// # Errors
    /// When it cannot be read or is something else; the sentence names the file.
    pub fn read(path: &Path) -> Result<Self, String> {
        let shown = path.display();
        let wrong = |error| format!("{shown} is not a saved result: {error}");
        let text =
            ringway_command::text::read(path).map_err(|error| format!("{shown}: {error}"))?;
        let mut document: Value = serde_json::from_str(&text).map_err(wrong)?;
        if let Some(format) = document["format"].as_u64().filter(|it| *it > FORMAT.into()) {
            return Err(format!(
                "{shown} has format {format}, and this program reads up to {FORMAT}"
            ));
        }
        if document["latency_ns"].is_object() {
            let mut played = Played::deserialize(&document).map_err(wrong)?;
            played.report = Deserialize::deserialize(&document).map_err(wrong)?;
            if document["violations"].is_null() {
                played.violations = Limits::default().violations(&played.report);
            }
            document["loads"] = json!([played]);
            document["warnings"] = json!([]);
        }
        if document["loads"].is_array() && document["format"].is_null() {
            (document["format"], document["figures"]) = (FORMAT.into(), json!([]));
            (document["version"], document["host"]) = ("unknown".into(), json!(Host::default()));
        }
        serde_json::from_value(document).map_err(wrong)
    }

    /// Returns the text of its file, in the oldest format that has room for it.
    pub fn to_json(&self) -> String {
        let mut document = json!(self);
        document["format"] = if self.figures.is_empty() { FORMAT } else { 1 }.into();
        format!("{document:#}\n")
    }

    /// Returns the output of `--json`. It has no histograms, and of a single load only the report.
    pub fn into_document(mut self) -> Value {
        let (violations, warnings) = (self.violations(), self.all_warnings());
        self.loads.iter_mut().for_each(|it| it.report.histograms = Default::default());
        self.runs.clear();
        let mut document = json!(self);
        if let [only] = &self.loads[..]
            && only.step.is_empty()
        {
            document = json!(only.report);
            (document["driver"], document["limit"]) = (json!(self.driver), json!(only.limit));
            document["warnings"] = json!(warnings);
        }
        if let Some(sentence) = self.failures.first() {
            document["error"] = json!({ "code": "Failed", "sentence": sentence });
        }
        (document["passed"], document["violations"]) =
            (violations.is_empty().into(), json!(violations));
        document
    }

    /// Returns a row for each figure: the median of the rounds, with the lowest and the highest.
    pub fn rows_of_figures(&self) -> impl Iterator<Item = Vec<String>> {
        self.figures.iter().map(|series| {
            let show = |value: fn(&Round) -> Option<f64>| {
                let spread = Spread::of(&Vec::from_iter(series.rounds.iter().filter_map(value)));
                spread.map_or(String::new(), |it| it.show(|value| series.figure.show(value)))
            };
            let ratio = series.ratio().map_or(String::new(), |it| it.show(digits));
            let name = ringway_command::terminal::line(&series.name);
            vec![name, show(|it| Some(it.ours)), show(|it| it.reference), ratio]
        })
    }

    /// Returns these rows in Markdown.
    pub fn text(&self, fits_terminal: bool) -> String {
        let cells = |mut row: Vec<String>| {
            [Cell::new(row.remove(0))].into_iter().chain(row.into_iter().map(right)).collect()
        };
        markdown(&HEADS, self.rows_of_figures().map(cells), fits_terminal).to_string()
    }

    /// Adds the rounds of a later run.
    pub fn add_rounds(&mut self, later: Vec<Series>) {
        for series in later {
            match self.figures.iter_mut().find(|known| known.name == series.name) {
                Some(known) => known.rounds.extend(series.rounds),
                None => self.figures.push(series),
            }
        }
    }
}

impl Host {
    /// This one.
    pub fn read() -> Self {
        let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let model =
            cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split(": ").nth(1));
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let cpus = std::thread::available_parallelism().map_or(0, usize::from);
        let cpu = model.unwrap_or("unknown").to_owned();
        Self { cpu, kernel: kernel.trim().to_owned(), cpus }
    }
}

impl Series {
    /// Returns ours by the reference.
    pub fn ratio(&self) -> Option<Spread> {
        Spread::of_ratios(&Vec::from_iter(
            self.rounds.iter().map(|it| (Some(it.ours), it.reference)),
        ))
    }

    /// Ours by the reference of each round, as logarithms in which more is worse.
    pub(super) fn badness(&self) -> Vec<f64> {
        let sign = if self.figure.is_better_high() { -1.0 } else { 1.0 };
        let least = self.figure.negligible();
        let of_round = |round: &Round| {
            let ratio = round.ours.max(least) / round.reference.unwrap_or(1.0);
            Some(sign * ratio.ln()).filter(|value| value.is_finite())
        };
        self.rounds.iter().filter_map(of_round).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_rate_is_worse_and_so_is_a_higher_cost() {
        let rounds = [2.0, 1.0].map(|ours| Round { ours, reference: Some(2.0) }).into();
        let rates =
            Series { name: "puts".into(), figure: Figure::MessagesPerSecond, rounds, noise: None };
        assert!(rates.badness()[1] > rates.badness()[0]);
        let costs = Series { figure: Figure::P50Ns, ..rates };
        assert!(costs.badness()[1] < costs.badness()[0]);
    }
}
