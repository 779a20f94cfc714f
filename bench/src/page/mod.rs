//! Writes the figures into `docs/benchmarks.md` and `README.md`, and the charts beside the page.
//!
//! Both files are written by hand, except for the parts between `<!-- figures: NAME -->` and
//! `<!-- end -->`. The results are also kept in a file, so that single rows can be measured again.

mod chart;

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hasher};
use std::path::Path;
use std::process::Command;

use ringway_measure::baseline::saved::Host;
use ringway_measure::driver::Driver;
use ringway_measure::runner::figure::Figure;
use ringway_measure::runner::subject::Bench;
use serde::{Deserialize, Serialize};

use crate::suite::pairs::DRIVERS;
use crate::suite::tables::{HEADLINES, MEMORY, REPLICATED, SYNCED, SYNCED_TRIP, TABLES, TRIP};
use crate::suite::{Entry, Results, Role, Table, peers};

const PAGE: &str = "docs/benchmarks.md";
const README: &str = "README.md";
const BEGIN: &str = "<!-- figures: ";
const END: &str = "<!-- end -->";

/// The file name, title and tables of each chart.
const CHARTS: [(&str, &str, &[&Table]); 2] = [
    (
        "throughput",
        "Messages put, taken and acknowledged (logarithmic; right is better)",
        &[&MEMORY, &SYNCED, &REPLICATED],
    ),
    ("latency", "Median time of one put (logarithmic; left is better)", &[&TRIP, &SYNCED_TRIP]),
];

/// The command that prints the version of Celery.
const CELERY: &[&str] = &["python3", "-c", "import celery, redis; print(celery.__version__)"];

/// The circumstances of a run, which all figures of the page share.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Setup {
    commit: String,
    date: String,
    host: String,
    #[serde(default)]
    driver: String,
    /// A hash of the measured program.
    program: u64,
    versions: String,
    /// Rounds of each row that is not measured only once.
    pub rounds: u32,
    seconds: f64,
}

impl Setup {
    /// Reads the commit of the current folder, the host, and the versions of the other systems.
    ///
    /// # Errors
    /// When one of them is not installed, or a marker is missing: a run would be in vain.
    pub fn read(bench: &Bench, rounds: u32) -> Result<Self, String> {
        Run::default().files(read)?;
        let missing = |why: &str| format!("{why} See docs/internals/measuring.md for all systems");
        let servers = peers::versions().map_err(|why| missing(&why.to_string()))?;
        let celery = output(CELERY).ok_or_else(|| missing("Celery is not installed."))?;
        let versions = format!("{servers}, Celery {celery}");
        Ok(Self { versions, ..Self::without_others(bench, rounds)? })
    }

    /// Like [`Setup::read`], for tables without other systems.
    ///
    /// # Errors
    /// When the program or the commit cannot be read.
    pub fn without_others(bench: &Bench, rounds: u32) -> Result<Self, String> {
        let commit = output(&["git", "rev-parse", "--short=8", "HEAD"]);
        let mut commit = commit.ok_or("git does not know the commit of this folder")?;
        let changes = output(&["git", "status", "--porcelain", "--", ":!docs", ":!*.md"]);
        if changes.is_some_and(|changes| !changes.is_empty()) {
            commit += " with uncommitted changes";
        }
        let mut program = DefaultHasher::new();
        program.write(&fs::read(&bench.program).map_err(|why| about(&bench.program, why))?);
        let Host { cpu, kernel, cpus } = Host::read();
        let temporary = std::env::temp_dir().display().to_string();
        let files = output(&["findmnt", "-fno", "FSTYPE", "-T", &temporary]);
        let files = files.map(|name| format!(", {name}")).unwrap_or_default();
        Ok(Self {
            commit,
            date: jiff::Timestamp::now().strftime("%F").to_string(),
            host: format!("{cpus} CPUs ({cpu}), Linux {kernel}{files}"),
            program: program.finish(),
            driver: Driver::of_program(&bench.program).to_string(),
            versions: String::new(),
            rounds,
            seconds: bench.duration.as_secs_f64(),
        })
    }

    /// Returns true if figures of both may stand in one page. The commits may differ as long as the
    /// program is the same.
    fn matches(&self, other: &Self) -> bool {
        (&self.host, &self.driver, self.program, &self.versions, self.seconds)
            == (&other.host, &other.driver, other.program, &other.versions, other.seconds)
    }
}

/// The file of results.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Run {
    /// Where and how they were measured.
    pub setup: Setup,
    /// The rows so far.
    pub results: Results,
}

impl Run {
    /// Reads the results of an earlier run, to continue it with `setup`.
    ///
    /// # Errors
    /// When there are none, or they are of another program or host.
    pub fn resume(file: &Path, setup: &Setup) -> Result<Self, String> {
        let text = fs::read_to_string(file).map_err(|why| about(file, why))?;
        let run: Self = serde_json::from_str(&text).map_err(|why| about(file, why))?;
        if !run.setup.matches(setup) {
            let why = "the program, the host or another system has changed; measure all rows again";
            return Err(about(file, why));
        }
        Ok(run)
    }

    /// Writes the results to a file, all or nothing.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn save(&self, file: &Path) -> Result<(), String> {
        let text = serde_json::to_string_pretty(self).map_err(|why| about(file, why))?;
        let part = file.with_extension("part");
        write(&part, &text)?;
        fs::rename(part, file).map_err(|why| about(file, why))
    }

    /// Fills the page and the README of the current folder, and writes them below `folder`.
    ///
    /// # Errors
    /// When a row lacks a round; nothing is written then.
    pub fn write_page(&self, folder: &Path) -> Result<(), String> {
        // Only a run on io_uring is sure to have both drivers.
        let is_needed =
            |it: &Entry| it.table.name != DRIVERS.name || !self.setup.driver.starts_with("epoll");
        let entries = TABLES.iter().flat_map(|table| table.entries()).filter(is_needed);
        let missing = entries.filter(|it| self.results.count(*it) < it.rounds(self.setup.rounds));
        let missing: Vec<_> = missing.map(Entry::name).collect();
        if !missing.is_empty() {
            return Err(format!(
                "the page was not written; --page --resume measures the missing rows:\n  {}",
                missing.join("\n  ")
            ));
        }
        self.files(read)?.iter().try_for_each(|(name, text)| write(&folder.join(name), text))
    }

    /// Replaces only these tables of the page, and notes below each when and where it was measured.
    ///
    /// # Errors
    /// When one of their rows lacks a round; nothing is written then.
    pub fn update_page(&self, tables: &[&'static Table]) -> Result<(), String> {
        write(Path::new(PAGE), &self.updated(read(PAGE)?, tables)?)
    }

    fn updated(&self, mut page: String, tables: &[&'static Table]) -> Result<String, String> {
        let Setup { commit, date, host, driver, rounds, seconds, .. } = &self.setup;
        for table in tables {
            let lacks_round = |it: &Entry| self.results.count(*it) < it.rounds(*rounds);
            if let Some(entry) = table.entries().find(lacks_round) {
                return Err(format!("the page was not written: '{}' is missing", entry.name()));
            }
            let marker = format!("{BEGIN}{} -->", table.name);
            let missing = || format!("{PAGE} has no place for the table '{}'", table.name);
            let (before, rest) = page.split_once(&marker).ok_or_else(missing)?;
            let (_, after) = rest.split_once(END).ok_or_else(missing)?;
            let on = if table.name == DRIVERS.name { host } else { &format!("{host}, {driver}") };
            page = format!(
                "{before}{marker}\n{}\nMeasured separately on {date}: commit {commit}, {rounds} \
                 rounds of {seconds} s, {on}.\n\n{END}{after}",
                self.results.markdown(table)
            );
        }
        Ok(page)
    }

    /// Returns the paths and the contents of the page, the README and the charts.
    fn files(
        &self,
        read: impl Fn(&str) -> Result<String, String>,
    ) -> Result<Vec<(String, String)>, String> {
        let Setup { commit, date, host, driver, versions, rounds, seconds, .. } = &self.setup;
        let setup = format!(
            "- **Commit**: {commit}, measured on {date}\n- **Host**: {host}\n\
             - **Driver**: {driver}\n- **Other systems**: {versions}\n\
             - **Command**: `make figures`, with {rounds} rounds of {seconds} s\n"
        );
        let mut parts = BTreeMap::from([("setup", setup), ("better", self.better())]);
        parts.extend(TABLES.iter().map(|table| (table.name, self.results.markdown(table))));
        let mut files = Vec::new();
        for (name, title, tables) in CHARTS {
            parts.insert(name, format!("![{title}](charts/{name}.svg)\n"));
            let chart = chart::draw(title, tables, &self.results);
            files.push((format!("docs/charts/{name}.svg"), chart));
        }
        for (file, parts) in [(PAGE, parts), (README, [("headlines", self.headlines())].into())] {
            let text = fill(&read(file)?, parts).map_err(|why| format!("{file}: {why}"))?;
            files.push((file.to_owned(), text));
        }
        Ok(files)
    }

    /// Returns the other systems of a table with their medians, the best one first.
    fn peers(&self, table: &'static Table, figure: Figure) -> Vec<(&'static str, f64)> {
        let peers = table.entries().filter(|entry| entry.row.role == Role::Peer);
        let median = |it: Entry| Some((it.row.label, self.results.spread(it, figure)?.median));
        let mut peers: Vec<_> = peers.filter_map(median).collect();
        peers.sort_by(|one, other| one.1.total_cmp(&other.1));
        if figure.is_better_high() {
            peers.reverse();
        }
        peers
    }

    fn ours(&self, table: &'static Table, figure: Figure) -> Option<f64> {
        Some(self.results.spread(table.entries().next()?, figure)?.median)
    }

    /// Lists each figure in which another system has a better median than Ringway.
    fn better(&self) -> String {
        let mut lines = Vec::new();
        for table in TABLES {
            let of_column = |(figure, head): &(Figure, &str)| {
                let ours = self.ours(table, *figure)?;
                let is_better = |it| if figure.is_better_high() { it > ours } else { it < ours };
                let peers = self.peers(table, *figure).into_iter();
                let names: Vec<_> = peers.filter(|it| is_better(it.1)).map(|it| it.0).collect();
                (!names.is_empty()).then(|| format!("{head} ({})", names.join(", ")))
            };
            let columns: Vec<_> = table.columns.iter().filter_map(of_column).collect();
            if !columns.is_empty() {
                lines.push(format!("- **{}**: {}\n", table.head, columns.join("; ")));
            }
        }
        if lines.is_empty() {
            "No other system had a better median.\n".into()
        } else {
            lines.concat()
        }
    }

    /// Returns the table of the README.
    fn headlines(&self) -> String {
        let row = |(table, label): &(&'static Table, &str)| {
            let figure = table.columns[0].0;
            let (name, best) = *self.peers(table, figure).first()?;
            let [ours, best] = [self.ours(table, figure)?, best].map(|value| figure.show(value));
            Some(format!("| {label} | {ours} | {name}: {best} |\n"))
        };
        let rows: String = HEADLINES.iter().filter_map(row).collect();
        format!("| | Ringway | the best other system in that run |\n|---|---|---|\n{rows}")
    }
}

/// Replaces the text between markers. Each part must have exactly one pair of them.
fn fill(mut rest: &str, mut parts: BTreeMap<&str, String>) -> Result<String, String> {
    let mut text = String::new();
    while let Some((before, after)) = rest.split_once(BEGIN) {
        let (name, after) = after.split_once(" -->").ok_or("a marker is not closed")?;
        let part = parts.remove(name).ok_or(format!("'{name}' is unknown, or there twice"))?;
        let end = after.split_once(END).filter(|(old, _)| !old.contains(BEGIN));
        rest = end.ok_or(format!("'{name}' has no {END}"))?.1;
        text += &format!("{before}{BEGIN}{name} -->\n{part}\n{END}");
    }
    match parts.keys().next() {
        Some(name) => Err(format!("the marker {BEGIN}{name} --> is missing")),
        None => Ok(text + rest),
    }
}

/// Returns what a command prints, if it succeeds.
fn output(command: &[&str]) -> Option<String> {
    let output = Command::new(command[0]).args(&command[1..]).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn read(file: &str) -> Result<String, String> {
    fs::read_to_string(file).map_err(|why| format!("{file}: {why}; run this in the repository"))
}

fn write(file: &Path, text: &str) -> Result<(), String> {
    let folder = file.parent().map_or(Ok(()), fs::create_dir_all);
    folder.and_then(|()| fs::write(file, text)).map_err(|why| about(file, why))
}

fn about(file: &Path, why: impl std::fmt::Display) -> String {
    format!("{}: {why}", file.display())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringway_measure::runner::figure::Figures;
    use ringway_measure::runner::server::Folder;

    /// Words of the page as `wc -w` counts them, with the bars of its tables.
    const WORDS_MAX: usize = 4_000;

    fn of_repository(file: &str) -> Result<String, String> {
        read(&format!("{}/../{file}", env!("CARGO_MANIFEST_DIR")))
    }

    /// A run in which Ringway is best, except in the rows whose names begin with `better`.
    fn run(better: &[&str]) -> Run {
        let mut run = Run { setup: Setup { rounds: 3, ..Setup::default() }, ..Run::default() };
        for entry in TABLES.iter().flat_map(|table| table.entries()) {
            let times = match entry.row.role {
                Role::Peer if better.iter().any(|name| entry.name().starts_with(name)) => 0.5,
                Role::Peer => 2.0,
                _ => 1.0,
            };
            let value = |it: Figure| if it.is_better_high() { 8e3 / times } else { 8e3 * times };
            let figures = entry
                .figures()
                .fold(Figures::default(), |all, figure| all.with(figure, Some(value(figure))));
            run.results.0.insert(entry.name(), vec![figures; entry.rounds(3)]);
        }
        run
    }

    #[test]
    fn the_page_is_short_and_has_a_place_for_each_table() {
        let files =
            run(&["idle", "round trip"]).files(of_repository).expect("no marker is missing");
        let (_, filled) = files.iter().find(|(name, _)| name == PAGE).expect("it is written");
        for page in [filled, &of_repository(PAGE).expect("it exists")] {
            let words = page.split_whitespace().count();
            assert!(words <= WORDS_MAX, "{PAGE} has {words} words");
        }
    }

    #[test]
    fn a_complete_table_is_updated_alone() {
        let page = "<!-- figures: a -->kept<!-- end --><!-- figures: drivers -->old<!-- end -->";
        let mut run = run(&[]);
        let new = run.updated(page.into(), &[&DRIVERS]).expect("it is complete");
        assert!(new.contains("kept") && !new.contains("old"), "{new}");
        assert!(new.contains("| round trip, epoll | 8 us ±0% | 8 us | 1 |\n\nMeasured"), "{new}");
        run.results.0.remove("drivers: batches, epoll");
        assert!(run.updated(page.into(), &[&DRIVERS]).is_err());
    }

    #[test]
    fn better_systems_are_named() {
        assert_eq!(run(&[]).better(), "No other system had a better median.\n");
        let run = run(&["memory: beanstalkd"]);
        assert_eq!(run.better(), "- **in memory**: messages (beanstalkd); CPU time (beanstalkd)\n");
        let headlines = run.headlines();
        assert!(headlines.contains("in memory | 8 K/s | beanstalkd: 16 K/s |"), "{headlines}");
        assert_eq!(headlines.lines().count(), 2 + HEADLINES.len());
    }

    #[test]
    fn a_missing_round_prevents_the_page() {
        let (mut run, folder) = (run(&[]), Folder::new().expect("a temporary folder"));
        run.results.0.get_mut("synced: RabbitMQ").expect("it is a row").pop();
        let why = run.write_page(&folder.data()).expect_err("a round is missing");
        assert!(why.ends_with(":\n  synced: RabbitMQ") && !folder.data().exists(), "{why}");
    }

    #[test]
    fn only_a_run_of_the_same_program_is_resumed() {
        let (run, folder) = (run(&[]), Folder::new().expect("a temporary folder"));
        run.save(&folder.data()).expect("there is room");
        let later = Setup { commit: "later".into(), ..run.setup.clone() };
        let resumed = Run::resume(&folder.data(), &later).expect("the program is the same");
        assert_eq!((resumed.results.0, resumed.setup.commit), (run.results.0, String::new()));
        assert!(Run::resume(&folder.data(), &Setup { program: 1, ..later }).is_err());
    }

    #[test]
    fn only_the_text_between_markers_is_replaced() {
        let check = |text: &str| fill(text, [("a", "new\n".to_owned())].into());
        let filled = "x <!-- figures: a -->\nnew\n\n<!-- end --> y";
        assert_eq!(check("x <!-- figures: a -->old<!-- end --> y").as_deref(), Ok(filled));
        assert_eq!(check(filled).as_deref(), Ok(filled));
        for wrong in
            ["x", "<!-- figures: a -->", "<!-- figures: b --><!-- end -->", &filled.repeat(2)]
        {
            assert!(check(wrong).is_err(), "{wrong}");
        }
    }
}
