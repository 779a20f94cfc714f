//! The measurements by which a user would choose or size Ringway.
//!
//! [`tables`] lists them. Each [`Row`] of a [`Table`] starts a server of its own and measures it. A
//! round measures all rows in turn, so the rows of a table run within seconds of each other: the
//! speed of a shared host changes within minutes.

mod backlog;
mod cluster;
mod floors;
mod gateways;
mod jobs;
pub mod pairs;
pub(crate) mod peers;
mod producers;
mod server;
pub mod shards;
pub mod tables;
mod workers;

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::thread;
use std::time::{Duration, Instant};

use ringway_measure::floors::cpus::pin_to;
use ringway_measure::runner::figure::{Failure, Figure, Figures, digits};
use ringway_measure::runner::process::cpu_ns;
use ringway_measure::runner::spread::Spread;
use ringway_measure::runner::subject::{Bench, Subject};
use serde::{Deserialize, Serialize};

use server::Work::Run;

/// Rows that are measured and shown together.
#[derive(Debug)]
pub struct Table {
    /// Its name in the markers of the page, and the first part of the names of its rows.
    pub name: &'static str,
    /// The heading of the labels.
    pub head: &'static str,
    /// The figures and their headings. Ratios and spreads are those of the first one.
    pub columns: &'static [(Figure, &'static str)],
    /// If other systems are among them, the first one is Ringway.
    pub rows: &'static [Row],
}

/// What a row measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Ringway.
    Ours,
    /// Another system that does the work of the table's first row.
    Peer,
    /// Another system that does less work.
    PeerWithLess,
    /// A limit of the host, or the case with which other rows are compared.
    Reference,
}

/// One measurement.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// What its table calls it.
    pub label: &'static str,
    /// What it measures.
    pub role: Role,
    subject: &'static dyn Subject,
    /// How its work or its guarantees differ from those of the other rows.
    note: &'static str,
    /// The label of the row by whose figure its own is divided.
    against: Option<&'static str>,
    /// Replaces the figure of the first column.
    figure: Option<Figure>,
    /// Rows that take long are measured in fewer rounds.
    rounds_max: u32,
    /// The heading under which it is a single cell, in one line with all rows of its label.
    column: Option<&'static str>,
}

impl Row {
    const fn new(label: &'static str, role: Role, subject: &'static dyn Subject) -> Self {
        Self {
            label,
            role,
            subject,
            note: "",
            against: None,
            figure: None,
            rounds_max: u32::MAX,
            column: None,
        }
    }

    pub(crate) const fn ours(label: &'static str, subject: &'static dyn Subject) -> Self {
        Self::new(label, Role::Ours, subject)
    }

    pub(crate) const fn reference(label: &'static str, subject: &'static dyn Subject) -> Self {
        Self::new(label, Role::Reference, subject)
    }

    pub(crate) const fn against(self, label: &'static str) -> Self {
        Self { against: Some(label), ..self }
    }

    const fn note(self, note: &'static str) -> Self {
        Self { note, ..self }
    }

    const fn showing(self, figure: Figure) -> Self {
        Self { figure: Some(figure), ..self }
    }

    const fn once(self) -> Self {
        Self { rounds_max: 1, ..self }
    }

    /// Returns true if it needs a program that is not Ringway.
    pub fn is_other_system(&self) -> bool {
        matches!(self.role, Role::Peer | Role::PeerWithLess)
    }
}

/// A row with its table.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// The table.
    pub table: &'static Table,
    /// The row.
    pub row: &'static Row,
}

impl Table {
    /// Returns its rows.
    pub fn entries(&'static self) -> impl Iterator<Item = Entry> {
        self.rows.iter().map(move |row| Entry { table: self, row })
    }
}

impl Entry {
    /// Returns its name for `--only` and in the file of results.
    pub fn name(self) -> String {
        let column = self.row.column.map(|column| format!(", {column}")).unwrap_or_default();
        format!("{}: {}{column}", self.table.name, self.row.label)
    }

    /// Returns its figures, in the order of the columns.
    pub fn figures(self) -> impl Iterator<Item = Figure> {
        let columns = self.table.columns[1..].iter().map(|(figure, _)| *figure);
        [self.figure()].into_iter().chain(columns)
    }

    /// Returns the figure of its first column.
    pub fn figure(self) -> Figure {
        self.row.figure.unwrap_or(self.table.columns[0].0)
    }

    /// Returns true if its figure is divided by that of `other`.
    pub fn is_against(self, other: Self) -> bool {
        self.table.name == other.table.name && self.row.against == Some(other.row.label)
    }

    /// Returns in how many of `rounds` rounds it is measured.
    pub fn rounds(self, rounds: u32) -> usize {
        rounds.min(self.row.rounds_max) as usize
    }

    /// Measures it once. A panic is a failure of this row alone.
    fn measure(self, bench: &Bench) -> Result<Figures, Failure> {
        let outcome = catch_unwind(AssertUnwindSafe(|| self.row.subject.measure(bench)));
        let figures = outcome.unwrap_or_else(|_| Err(failed("it has panicked")))?;
        // In a quick run on a busy host, no message may be finished within the measured time.
        if !bench.is_quick && !figures.get(self.figure()).is_some_and(f64::is_finite) {
            return Err(failed(format!("it gave no {:?}", self.figure())));
        }
        Ok(figures)
    }
}

/// The figures of each round, by the name of the row.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Results(pub BTreeMap<String, Vec<Figures>>);

impl Results {
    /// Measures the rounds that `entries` still lack, and prints the progress. Calls `save` after
    /// each measurement. Returns the failures with the names of their rows, which are not tried
    /// again.
    ///
    /// # Errors
    /// Those of `save`.
    pub fn measure(
        &mut self,
        entries: &[Entry],
        rounds: u32,
        bench: &Bench,
        mut save: impl FnMut(&Self) -> Result<(), String>,
    ) -> Result<BTreeMap<String, Failure>, String> {
        let (began, mut failures) = (Instant::now(), BTreeMap::new());
        let mut entries = entries.to_vec();
        for round in 1..=rounds as usize {
            for (at, entry) in entries.iter().enumerate() {
                let name = entry.name();
                let is_wanted = self.count(*entry) < round.min(entry.rounds(rounds));
                if !is_wanted || failures.contains_key(&name) {
                    continue;
                }
                let (seconds, row, rows) = (began.elapsed().as_secs(), at + 1, entries.len());
                eprintln!("{seconds:>4} s, round {round}/{rounds}, row {row}/{rows}: {name}");
                match entry.measure(bench) {
                    Ok(figures) => self.0.entry(name).or_default().push(figures),
                    Err(failure) => {
                        eprintln!("        {failure}");
                        failures.insert(name, failure);
                    }
                }
                save(self)?;
            }
            // No row always finds the host as its reference has left it.
            entries.reverse();
        }
        Ok(failures)
    }

    /// Returns how many rounds of a row there are.
    pub fn count(&self, entry: Entry) -> usize {
        self.0.get(&entry.name()).map_or(0, Vec::len)
    }

    /// Returns the median, lowest and highest value of a figure.
    pub fn spread(&self, entry: Entry, figure: Figure) -> Option<Spread> {
        let values = self.0.get(&entry.name())?.iter().filter_map(|round| round.get(figure));
        Spread::of(&values.collect::<Vec<_>>())
    }

    /// Returns the measured rows of a table in Markdown, or nothing if there is none.
    pub fn markdown(&self, table: &'static Table) -> String {
        if table.rows.iter().all(|row| row.column.is_some()) {
            return self.grid(table);
        }
        let has_ratios = table.rows.iter().any(|row| row.against.is_some());
        let has_notes = table.rows.iter().any(|row| !row.note.is_empty());
        let mut rows = String::new();
        for entry in table.entries().filter(|entry| self.count(*entry) > 0) {
            let mut cells = vec![entry.row.label.to_owned()];
            cells.extend(entry.figures().map(|figure| self.cell(entry, figure)));
            cells.extend(has_ratios.then(|| self.ratio(entry).map(digits).unwrap_or_default()));
            cells.extend(has_notes.then(|| entry.row.note.to_owned()));
            rows += &format!("| {} |\n", cells.join(" | "));
        }
        if rows.is_empty() {
            return rows;
        }
        let heads = table.columns.iter().map(|(_, head)| *head);
        let heads = heads.chain(has_ratios.then_some("ratio")).chain(has_notes.then_some("note"));
        markdown_head(table.head, heads) + &rows
    }

    /// Returns a table whose rows are cells. Further figures follow the first in parentheses.
    fn grid(&self, table: &'static Table) -> String {
        let cell = |entry: &Entry| {
            let mut figures = entry.figures().map(|figure| self.cell(*entry, figure));
            let first = figures.next().unwrap_or_default();
            let further = figures.filter(|text| !text.is_empty());
            further.fold(first, |cell, text| format!("{cell} ({})", text.replace(" %", "%")))
        };
        let (entries, mut text) = (Vec::from_iter(table.entries()), String::new());
        let lines = entries.chunk_by(|one, next| one.row.label == next.row.label);
        for line in lines.filter(|line| line.iter().any(|entry| self.count(*entry) > 0)) {
            if text.is_empty() {
                text = markdown_head(table.head, line.iter().filter_map(|it| it.row.column));
            }
            let cells = Vec::from_iter(line.iter().map(cell)).join(" | ");
            text += &format!("| {} | {cells} |\n", line[0].row.label);
        }
        text
    }

    /// Returns the median. The first column adds half the distance of the extremes, in percent.
    fn cell(&self, entry: Entry, figure: Figure) -> String {
        let Some(spread) = self.spread(entry, figure) else { return String::new() };
        let mut text = figure.show(spread.median);
        if figure == entry.figure() && self.count(entry) > 1 && spread.median > 0.0 {
            let percent = 50.0 * (spread.highest - spread.lowest) / spread.median;
            write!(text, " ±{percent:.0}%").expect("a string takes everything");
        }
        text
    }

    /// Ratios are taken within each round, unless the rows have different numbers of rounds.
    fn ratio(&self, entry: Entry) -> Option<f64> {
        let other = entry.table.entries().find(|other| entry.is_against(*other))?;
        if self.count(entry) == self.count(other) {
            let rounds = self.0.get(&entry.name())?.iter().zip(self.0.get(&other.name())?);
            let pairs = rounds.map(|it| (it.0.get(entry.figure()), it.1.get(entry.figure())));
            return Spread::of_ratios(&Vec::from_iter(pairs)).map(|spread| spread.median);
        }
        let median = |of| self.spread(of, entry.figure()).map(|spread| spread.median);
        Some(median(entry)? / median(other)?)
    }
}

/// Returns the first two lines of a table in Markdown.
fn markdown_head<'a>(first: &'a str, further: impl Iterator<Item = &'a str>) -> String {
    let heads = Vec::from_iter([first].into_iter().chain(further));
    format!("| {} |\n|{}\n", heads.join(" | "), "---|".repeat(heads.len()))
}

/// Returns how long a load runs before it is measured.
pub(crate) fn warm_up(bench: &Bench) -> Duration {
    bench.duration / 3
}

pub(crate) fn failed(why: impl Display) -> Failure {
    Failure::Failed(why.to_string())
}

/// Runs a load that returns its number of messages. Returns their rate, and the CPU time that
/// `processes` and their children have used for each.
fn under_load(
    processes: &[u32],
    load: impl FnOnce() -> Result<u64, Failure>,
) -> Result<Figures, Failure> {
    let used_ns = || processes.iter().map(|process| cpu_ns(*process)).sum::<Result<u64, _>>();
    let (before_ns, began) = (used_ns()?, Instant::now());
    let messages = load()? as f64;
    let rate = messages / began.elapsed().as_secs_f64();
    let cpu_ns = used_ns()?.saturating_sub(before_ns) as f64;
    Ok(Figures::from([(Figure::MessagesPerSecond, rate)])
        .with_server_cpu((messages > 0.0).then(|| cpu_ns / messages)))
}

/// Calls `measure` on a new thread that is pinned to `cpu`.
fn on_cpu<T: Send>(
    cpu: usize,
    measure: impl FnOnce() -> Result<T, Failure> + Send,
) -> Result<T, Failure> {
    let pinned = || {
        pin_to(cpu)?;
        measure()
    };
    thread::scope(|scope| scope.spawn(pinned).join().unwrap_or_else(|panic| resume_unwind(panic)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use Figure::P50Ns;
    use ringway_measure::floors::CpuPair;

    static TABLE: Table = Table {
        name: "trips",
        head: "what",
        columns: &[(P50Ns, "p50")],
        rows: &[
            Row::reference("floor", &Run(|_| Ok(Figures::from([(P50Ns, 4.0)])))).once(),
            Row::ours("refused", &Run(|_| Err(failed("no room")))),
            Row::ours("broken", &Run(|_| panic!("on purpose"))),
            Row::ours("empty", &Run(|_| Ok(Figures::default()))),
            Row::ours("put", &Run(|_| Ok(Figures::from([(P50Ns, 10.0)])))).against("floor"),
        ],
    };

    #[test]
    fn rows_that_fail_leave_the_others_and_known_rounds_are_kept() {
        let quick = Bench::quick("ringway".into(), CpuPair { server: 0, client: 0 });
        let (bench, entries) =
            (Bench { is_quick: false, ..quick }, Vec::from_iter(TABLE.entries()));
        let mut results = Results([("trips: put".into(), vec![[(P50Ns, 14.0)].into()])].into());
        let failures = results.measure(&entries, 3, &bench, |_| Ok(())).expect("nothing is saved");
        let names: Vec<_> = failures.keys().collect();
        assert_eq!(names, ["trips: broken", "trips: empty", "trips: refused"]);
        let wanted = "| what | p50 | ratio |\n|---|---|---|\n| floor | 4 ns |  |\n\
            | put | 10 ns ±20% | 2.5 |\n";
        assert_eq!(results.markdown(&TABLE), wanted);
    }
}
