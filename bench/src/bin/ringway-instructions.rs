//! `ringway-instructions`: compares instruction counts with those of the last release.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::{Parser, Subcommand};
use ringway_bench::instructions::{Counts, count, run, worse};
use serde::{Deserialize, Serialize};

/// Percent by which a case may get worse.
const LIMIT_PERCENT: f64 = 5.0;
/// The same with another compiler than that of the baseline, which writes other code.
const OTHER_COMPILER_PERCENT: f64 = 25.0;

/// Counts the instructions of queues and protocol, and fails when there are more than in the
/// last release.
#[derive(Parser)]
#[command(name = "ringway-instructions", version)]
struct Arguments {
    /// The baseline
    #[arg(long, value_name = "FILE", default_value = "bench/instructions.json")]
    file: PathBuf,
    /// Write the counts to the file
    #[arg(long)]
    save: bool,
    /// The release whose counts these are. Only another release replaces the counts of one
    #[arg(long, value_name = "COMMIT", requires = "save")]
    release: Option<String>,
    #[command(subcommand)]
    run: Option<Run>,
}

#[derive(Subcommand)]
enum Run {
    /// Only runs a case, to be counted from outside
    #[command(hide = true)]
    Run { case: String, operations: u64 },
}

/// The file.
#[derive(Serialize, Deserialize)]
struct Baseline {
    release: Option<String>,
    compiler: String,
    instructions: Counts,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(Run::Run { case, operations }) = &arguments.run {
        return if run(case, *operations) { ExitCode::SUCCESS } else { ExitCode::from(2) };
    }
    match compare(&arguments) {
        Ok(worse) if worse.is_empty() => ExitCode::SUCCESS,
        Ok(worse) => {
            eprintln!("ringway-instructions: more than the baseline allows:");
            worse.iter().for_each(|line| eprintln!("  {line}"));
            ExitCode::FAILURE
        }
        Err(told) => {
            eprintln!("ringway-instructions: {told}");
            ExitCode::from(2)
        }
    }
}

/// What got worse.
fn compare(arguments: &Arguments) -> Result<Vec<String>, String> {
    let file = arguments.file.display();
    let text = fs::read_to_string(&arguments.file).map_err(|error| format!("{file}: {error}"));
    let before: Result<Baseline, _> =
        text.and_then(|it| serde_json::from_str(&it).map_err(|error| format!("{file}: {error}")));
    let release = arguments.release.clone();
    if let Ok(Baseline { release: Some(last), .. }) = &before
        && arguments.save
        && release.as_ref().is_none_or(|it| it == last)
    {
        return Err(format!("{file} is that of release {last}: name the next one with --release"));
    }
    let now = Baseline { release, compiler: compiler()?, instructions: count()? };
    now.instructions.iter().for_each(|(name, count)| println!("{count:>10}  {name}"));
    if arguments.save {
        let text = serde_json::to_string_pretty(&now).map_err(|error| error.to_string())?;
        fs::write(&arguments.file, text + "\n").map_err(|error| format!("{file}: {error}"))?;
        return Ok(Vec::new());
    }
    let before = before?;
    let is_same = before.compiler == now.compiler;
    let limit = if is_same { LIMIT_PERCENT } else { OTHER_COMPILER_PERCENT };
    Ok(worse(&before.instructions, &now.instructions, limit))
}

fn compiler() -> Result<String, String> {
    let output = Command::new("rustc").arg("--version").output();
    let output = output.map_err(|error| format!("rustc does not run: {error}"))?;
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
