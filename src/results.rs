//! The result of `load`, `tune` and `bench` as a file and as a page, and `ringway report`, which
//! shows saved results and adds those of several load hosts.

use std::io::{Write, stderr, stdout};
use std::path::{Path, PathBuf};

use clap::Args;
use ringway_measure::baseline::saved::Saved;
use ringway_measure::scenario::{LimitFlags, Limits, Scenario};

use crate::failure::{Failure, Outcome};
use crate::output::documented;
use crate::{html, terminal};

/// What follows the options of `ringway report` in `--help`.
const AFTER_HELP: &str = "\
Several files must be of hosts that ran the same load with the same --start-at. Their counts and \
their whole histograms are added. Exit code 1 says that a host has failed, or that the sum has \
missed a limit.

Examples:
  ringway report run.json --html run.html
  ringway report host1.json host2.json --at-least 10M --save all.json --html all.html";

#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub struct ReportArguments {
    /// Files of --save
    #[arg(required = true, value_name = "FILE")]
    results: Vec<PathBuf>,
    #[command(flatten)]
    limits: LimitFlags,
    #[command(flatten)]
    files: Files,
    /// Print one JSON document on stdout instead of the report
    #[arg(long)]
    json: bool,
}

#[derive(Args, Clone, Debug)]
pub struct Files {
    /// Write the result to this file, for `ringway compare` and `ringway report`
    #[arg(long, value_name = "FILE")]
    pub save: Option<PathBuf>,
    /// Write a page with charts to this file
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

impl Files {
    /// Like [`Files::check`], for a scenario that may be read from the file `name`.
    pub fn check_for(&self, name: Option<&str>, scenario: &Scenario) -> Outcome {
        let payloads =
            scenario.loads().flat_map(|it| it.payload_file.iter().chain(&it.payload_lines));
        self.check(&Vec::from_iter(payloads.cloned().chain(name.map(PathBuf::from))))
    }

    /// Fails before minutes of measuring if a file cannot be written, or would replace an input.
    pub fn check(&self, inputs: &[PathBuf]) -> Outcome {
        let mut used = Vec::from_iter(inputs.iter().flat_map(|it| it.canonicalize()));
        for (flag, path) in [("--save", &self.save), ("--html", &self.html)] {
            let Some(path) = path else { continue };
            let real = path.canonicalize().unwrap_or(path.clone());
            if used.contains(&real) {
                let sentence = format!("{flag} would replace a file that this command uses");
                return Err(Failure::usage(sentence, "name another one"));
            }
            used.push(real);
            write(path, None)
                .map_err(|why| Failure::usage(why, format!("name another file with {flag}")))?;
        }
        Ok(())
    }

    /// Replaces the files of an earlier run by a failure, so that they cannot pass for a run that
    /// is killed.
    pub fn supersede(&self, mut begun: Saved) -> Outcome {
        let is_file = |path: &PathBuf| path.symlink_metadata().is_ok_and(|it| it.is_file());
        let [save, html] = [&self.save, &self.html].map(|it| it.clone().filter(is_file));
        begun.failures.push("the run has not ended".to_owned());
        Self { save, html }.write(&begun, &[])
    }

    /// Writes the files that were asked for. `history` has earlier benchmarks, the oldest first.
    pub fn write(&self, saved: &Saved, history: &[Saved]) -> Outcome {
        let file = self.save.iter().try_for_each(|path| write(path, Some(saved.to_json())));
        let page = self.html.iter().try_for_each(|it| write(it, Some(html::page(saved, history))));
        file.and(page).map_err(|why| Failure::failed(why, "the printed report is all there is"))
    }
}

/// Replaces a file completely or not at all. Without a text, it only tries whether it could.
fn write(path: &Path, text: Option<String>) -> Result<(), String> {
    use std::fs::{remove_file, rename, write};
    // Links, pipes and devices are written to, and not replaced.
    let is_special = path.symlink_metadata().is_ok_and(|it| !it.is_file());
    let beside = path.with_added_extension(format!("{}.part", std::process::id()));
    let written = match text {
        _ if path.is_dir() => Err(std::io::ErrorKind::IsADirectory.into()),
        text if is_special => text.map_or(Ok(()), |text| write(path, text)),
        None => write(&beside, "").and_then(|()| remove_file(&beside)),
        Some(text) => write(&beside, text)
            .and_then(|()| rename(&beside, path))
            .inspect_err(|_| drop(remove_file(&beside))),
    };
    written.map_err(|error| format!("{}: {error}", path.display()))
}

/// Reads a saved result.
pub fn read(path: &Path) -> Result<Saved, Failure> {
    Saved::read(path).map_err(|why| Failure::usage(why, "name a file that --save has written"))
}

/// Runs `ringway report`.
pub fn run(arguments: &ReportArguments) -> Outcome {
    let saved = documented(add(arguments), arguments.json)?;
    let written = arguments.files.write(&saved, &[]);
    written.and(show("report", saved, arguments.json))
}

fn add(ReportArguments { results, limits, files, .. }: &ReportArguments) -> Result<Saved, Failure> {
    let wrong = |why| Failure::usage(why, "see `ringway report --help`");
    let (limits, mut sum) = (limits.read().map_err(wrong)?, read(&results[0])?);
    files.check(results)?;
    for path in &results[1..] {
        sum.add_host(&read(path)?).map_err(|why| wrong(format!("{}: {why}", path.display())))?;
    }
    if limits == Limits::default() {
        return Ok(sum);
    }
    sum.failures.extend(sum.loads.is_empty().then(|| "no load proves the limits".to_owned()));
    // Each host has judged its errors by its own limit.
    let limits = Limits { errors: limits.errors.or(Some(u64::MAX)), ..limits };
    for played in &mut sum.loads {
        let judge = if played.is_too_much { Limits::faults_of_growth } else { Limits::violations };
        let mut new = judge(&limits, &played.report);
        new.retain(|it| !played.violations.contains(it));
        played.violations.extend(new);
    }
    Ok(sum)
}

/// Prints the report with its warnings, and fails unless the run has passed.
pub fn show(command: &str, saved: Saved, as_json: bool) -> Outcome {
    let violations = saved.violations();
    let warnings = saved.all_warnings().into_iter().map(|it| format!("warning: {it}"));
    let notes = warnings.chain(violations.iter().map(|it| format!("FAILED: {it}")));
    let notes = Vec::from_iter(notes.map(|it| terminal::line(&it) + "\n"));
    let has_figures = !saved.loads.is_empty() || !saved.figures.is_empty();
    let report = match as_json {
        true => terminal::json(format_args!("{:#}\n", saved.into_document())),
        false if !saved.figures.is_empty() => saved.text(false) + "\n" + &notes.concat(),
        false if has_figures => saved.text_of_loads() + &notes.concat(),
        false => String::new(),
    };
    // A reader that closed the pipe still gets the exit code.
    let _ = stdout().write_all(report.as_bytes());
    let files = [rustix::fs::fstat(stdout()), rustix::fs::fstat(stderr())];
    let [out, err] = files.map(|it| it.ok().map(|it| (it.st_dev, it.st_ino)));
    for note in notes.iter().filter(|_| as_json || !has_figures || out != err) {
        ringway_command::remark!("ringway {command}: {}", note.trim_end());
    }
    if violations.is_empty() { Ok(()) } else { Err(Failure::said()) }
}
