//! The file of `ringway bench --save`: every figure of every round, as JSON.

use std::fs;
use std::path::Path;

use comfy_table::Cell;
use serde::{Deserialize, Serialize};

use crate::driver::Driver;
use crate::runner::figure::{Figure, Figures, digits};
use crate::runner::rounds::Measured;
use crate::runner::spread::Spread;
use ringway_command::table::{markdown, right};

/// Rises when a program can no longer read what an older one wrote.
const FORMAT: u32 = 1;

/// What one run measured.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Saved {
    format: u32,
    /// Of the program whose server was measured.
    pub version: String,
    /// The host.
    pub host: Host,
    /// The driver of the measured servers.
    #[serde(default = "Driver::of_earlier_versions")]
    pub driver: Driver,
    /// In the order of the report.
    pub figures: Vec<Series>,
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
    /// What `measured` gave on `host`.
    pub fn new(version: String, host: Host, measured: &[Measured]) -> Self {
        let mut figures = Vec::new();
        for one in measured {
            for row in one.scenario.rows {
                let name = format!("{}: {}", one.scenario.name, row.what);
                let rounds = Round::all(one, row.figure);
                if !rounds.is_empty() {
                    figures.push(Series { name, figure: row.figure, rounds });
                }
            }
        }
        let driver = Driver::unknown("no server was asked");
        Self { format: FORMAT, version, host, driver, figures }
    }

    /// Reads a file.
    ///
    /// # Errors
    /// When it cannot be read or is something else; the sentence names the file.
    pub fn read(path: &Path) -> Result<Self, String> {
        let shown = path.display();
        let text = fs::read_to_string(path).map_err(|error| format!("{shown}: {error}"))?;
        let saved: Self = serde_json::from_str(text.trim_start_matches('\u{feff}'))
            .map_err(|error| format!("{shown} is not a file of `ringway bench --save`: {error}"))?;
        if saved.format != FORMAT {
            let format = saved.format;
            return Err(format!("{shown} has format {format}, and this program reads {FORMAT}"));
        }
        Ok(saved)
    }

    /// Writes it, all or nothing.
    ///
    /// # Errors
    /// When the file cannot be written; the sentence names it.
    pub fn write(&self, path: &Path) -> Result<(), String> {
        let told = |error: std::io::Error| format!("{}: {error}", path.display());
        let text = serde_json::to_string_pretty(self).map_err(|error| told(error.into()))?;
        let mut beside = path.as_os_str().to_owned();
        beside.push(".part");
        fs::write(&beside, text + "\n").and_then(|()| fs::rename(&beside, path)).map_err(told)
    }

    /// The figures in Markdown: the median of the rounds, with the lowest and the highest.
    pub fn text(&self, fits_terminal: bool) -> String {
        let cells = |series: &Series| {
            let ours: Vec<f64> = series.rounds.iter().map(|round| round.ours).collect();
            let reference: Vec<f64> = series.rounds.iter().filter_map(|it| it.reference).collect();
            let ratios: Vec<_> =
                series.rounds.iter().map(|round| (Some(round.ours), round.reference)).collect();
            let show = |values: &[f64]| {
                Spread::of(values)
                    .map_or(String::new(), |it| it.show(|value| series.figure.show(value)))
            };
            let ratio = Spread::of_ratios(&ratios);
            vec![
                Cell::new(&series.name),
                right(show(&ours)),
                right(show(&reference)),
                right(ratio.map_or(String::new(), |it| it.show(digits))),
            ]
        };
        let heads = ["figure", "ringway", "reference of the host", "ratio"];
        markdown(&heads, self.figures.iter().map(cells), fits_terminal).to_string()
    }

    /// Adds the rounds of a later run.
    pub fn add(&mut self, later: Self) {
        for series in later.figures {
            match self.figures.iter_mut().find(|known| known.name == series.name) {
                Some(known) => known.rounds.extend(series.rounds),
                None => self.figures.push(series),
            }
        }
    }
}

impl Round {
    /// Those in which ours was measured, and its reference if there is one.
    fn all(measured: &Measured, figure: Figure) -> Vec<Self> {
        let get = |figures: &Option<Figures>| figures.as_ref()?.get(figure);
        let has_reference = measured.scenario.reference.is_some();
        let rounds = measured.rounds.iter().filter_map(|(ours, reference)| {
            let round = Self { ours: get(ours)?, reference: get(reference) };
            (round.reference.is_some() == has_reference).then_some(round)
        });
        rounds.collect()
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

    fn saved(ours: &[f64]) -> Saved {
        let rounds = ours.iter().map(|ours| Round { ours: *ours, reference: Some(2.0) }).collect();
        let series =
            Series { name: "puts: rate".into(), figure: Figure::MessagesPerSecond, rounds };
        Saved { figures: vec![series], ..Saved::new("1".into(), Host::default(), &[]) }
    }

    #[test]
    fn a_file_is_read_as_it_was_written_and_rounds_are_added() {
        let path = std::env::temp_dir().join(format!("ringway-saved-{}", std::process::id()));
        saved(&[1.0]).write(&path).expect("a folder for temporary files");
        let mut read = Saved::read(&path).expect("it was just written");
        assert_eq!(read, saved(&[1.0]));
        read.add(saved(&[3.0]));
        assert_eq!(read, saved(&[1.0, 3.0]));
        for (text, wanted) in [
            ("{}", "is not a file of `ringway bench --save`"),
            (
                r#"{"format":9,"version":"","host":{"cpu":"","kernel":"","cpus":1},"figures":[]}"#,
                "has format 9",
            ),
        ] {
            fs::write(&path, text).expect("the file is ours");
            let told = Saved::read(&path).expect_err("it is something else");
            assert!(told.contains(wanted), "{told}");
        }
        fs::remove_file(&path).expect("the file is ours");
        assert!(Saved::read(&path).expect_err("it is gone").contains("No such file"));
    }

    #[test]
    fn a_lower_rate_is_worse_and_so_is_a_higher_cost() {
        let rates = saved(&[2.0, 1.0]).figures.remove(0);
        assert!(rates.badness()[1] > rates.badness()[0]);
        let costs = Series { figure: Figure::P50Ns, ..rates };
        assert!(costs.badness()[1] < costs.badness()[0]);
    }
}
