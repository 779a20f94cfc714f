//! Runs the cases in `tests/cases/queue/*.txt`, with the store and with the model.
//!
//! Each paragraph of a file is a case. Its lines are commands, each with the expected outcome after
//! `->`. Lines that start with `#` describe the case. `tests/cases/queue/README.md` lists the
//! commands. Each case starts at 0 s with an empty store. Outcomes that the model cannot decide are
//! not compared with it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use crate::support::model::{Limits, Model};
use crate::support::options::Options;
use crate::support::outcome::Outcome;
use crate::support::real::Real;

/// Low limits, so that cases can reach them.
const LIMITS: fn() -> Limits =
    || Limits { defaults: Options::defaults(), queues_max: 6, leases_max: 4, waits_max: 4 };

#[test]
fn the_model_passes_every_case() {
    check_all(false, &|| {
        let mut model = Model::new(LIMITS());
        Box::new(move |command| model.run(command, None))
    });
}

#[test]
fn the_store_passes_every_case() {
    check_all(true, &|| {
        let mut real = Real::new(LIMITS(), 0);
        Box::new(move |command| real.run(command))
    });
}

/// Carries out one command.
type Runner = Box<dyn FnMut(&str) -> Outcome>;

/// Runs every case with a new runner.
fn check_all(is_store: bool, runner: &dyn Fn() -> Runner) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/cases/queue");
    let mut files: Vec<_> = std::fs::read_dir(&folder)
        .expect("the cases are in tests/cases/queue")
        .map(|entry| entry.expect("a readable folder").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    files.sort();
    let (mut cases, mut failures) = (0, Vec::new());
    for file in &files {
        let text = std::fs::read_to_string(file).expect("a case is text");
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let mut line = 1;
        for paragraph in text.split("\n\n") {
            if paragraph.lines().any(|line| !line.trim().is_empty() && !line.starts_with('#')) {
                cases += 1;
                let heading = format!("{name}: {}", paragraph.lines().next().unwrap_or_default());
                let failure = check(runner(), is_store, &name, line, paragraph);
                failures.extend(failure.map(|failure| format!("{heading}\n{failure}")));
            }
            line += paragraph.matches('\n').count() + 2;
        }
    }
    assert!(cases >= 300, "only {cases} cases were found");
    assert!(
        failures.is_empty(),
        "{} of {cases} cases fail\n{}",
        failures.len(),
        failures.join("\n")
    );
}

/// Runs a case, and returns a description of the first line with another outcome than expected.
fn check(
    mut runner: Runner,
    knows_runs: bool,
    file: &str,
    first_line: usize,
    paragraph: &str,
) -> Option<String> {
    for (index, line) in paragraph.lines().enumerate() {
        if line.trim().is_empty() || line.starts_with('#') {
            continue;
        }
        let (command, expected) = line.split_once("->").unwrap_or((line, "ok"));
        let (command, expected) = (command.trim(), expected.trim());
        let line = first_line + index;
        let outcome = catch_unwind(AssertUnwindSafe(|| runner(command)));
        let Ok(outcome) = outcome else {
            return Some(format!("{file}:{line}: {command}\n  panicked: see above"));
        };
        if !outcome.matches(expected, knows_runs) {
            return Some(format!("{file}:{line}: {command}\n  {expected}\n  {outcome}"));
        }
    }
    None
}
