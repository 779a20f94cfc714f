//! What a run found, for people.

use std::collections::BTreeMap;
use std::fmt;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::fault::Fault;
use crate::recovery::Recoveries;
use crate::round::Outcome;
use crate::tally::Tally;

/// Sentences that are shown of each round at most.
const SHOWN_MAX: usize = 20;

/// The names of the three figures of a [`Tally`].
pub type Names = [&'static str; 3];
pub const OF_MESSAGES: Names = ["messages put", "delivered", "acknowledged"];
pub const OF_APPLICATION: Names = ["calls and instances", "runs of jobs", "right outcomes"];

/// A run so far.
pub struct Report {
    seed: u64,
    names: Names,
    began: Instant,
    rounds: u64,
    tally: Tally,
    recoveries: Recoveries,
    /// How often each fault came.
    pub faults: BTreeMap<Fault, u64>,
    /// What must not have happened and did.
    pub violations: Vec<String>,
}

impl Report {
    /// Nothing has happened yet.
    pub fn new(seed: u64, names: Names) -> Self {
        let (tally, recoveries, faults, violations) = Default::default();
        Self {
            seed,
            names,
            began: Instant::now(),
            rounds: 0,
            tally,
            recoveries,
            faults,
            violations,
        }
    }

    /// What is needed to do it again.
    pub fn opening(&self) -> String {
        let (commit, kernel) = (output("git", &["rev-parse", "HEAD"]), output("uname", &["-sr"]));
        format!("seed {}, commit {commit}, {kernel}", self.seed)
    }

    /// The last lines of the report.
    pub fn verdict(&self) -> String {
        if self.violations.is_empty() {
            return "verdict: good; nothing lost, no duplicate without a cause\n".to_owned();
        }
        format!("verdict: violated\n  {}\n", self.violations.join("\n  "))
    }

    /// Takes a round in, and says in a line what it was like.
    pub fn add(&mut self, number: u64, outcome: Outcome) -> String {
        let Outcome { tally, recoveries, violations, kept } = outcome;
        let (put, found) = (tally.put, violations.len());
        self.rounds += 1;
        self.tally.add(tally);
        for (fault, needed) in recoveries {
            let longest = self.recoveries.entry(fault).or_default();
            *longest = needed.max(*longest);
        }
        self.violations.extend(violations.into_iter().take(SHOWN_MAX));
        match kept {
            _ if found == 0 => format!("round {number}: {put} {}, good", self.names[0]),
            Some(path) => {
                format!("round {number}: violated {found} times, history in {}", path.display())
            }
            None => format!("round {number}: violated {found} times"),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Tally { put, delivered, acknowledged, again } = &self.tally;
        writeln!(f, "{}", self.opening())?;
        let seconds = self.began.elapsed().as_secs_f64();
        writeln!(f, "{} rounds in {seconds:.0} s", self.rounds)?;
        writeln!(f, "faults, and how long until the last client worked again, at worst:")?;
        for (fault, times) in &self.faults {
            let needed = self.recoveries.get(fault).map_or(0, Duration::as_millis);
            writeln!(f, "  {}: {times}, {needed} ms", fault.name())?;
        }
        let [first, second, third] = self.names;
        writeln!(f, "{first}: {put}, {second}: {delivered}, {third}: {acknowledged}")?;
        writeln!(f, "repeated, by cause:")?;
        for (cause, times) in again {
            writeln!(f, "  {cause}: {times}")?;
        }
        f.write_str(&self.verdict())
    }
}

/// What a command prints, or that it is not known.
fn output(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output();
    let text = output.ok().filter(|output| output.status.success()).map(|output| output.stdout);
    let text = text.and_then(|text| String::from_utf8(text).ok());
    text.map_or_else(|| "unknown".to_owned(), |text| text.trim().to_owned())
}
