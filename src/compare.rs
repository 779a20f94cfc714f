//! `ringway compare`: whether one run is slower than another.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};

use clap::Args;
use ringway_measure::baseline::compare::{Limits, Verdict, compare, text};
use serde_json::json;

use crate::failure::{Failure, Outcome};
use crate::output::{documented, print_document, print_line};

/// What follows the options of `ringway compare` in `--help`.
const AFTER_HELP: &str = "\
Both files come from --save of `ringway load`, `tune` or `bench`.

Of loads, the rate and the p50 and p99 of each kind of request may get 20 % worse. A p99 may \
always grow by 1 ms, and a p50 by 20 us, or by 1 ms if the generator lacked CPU time. The later \
run must also have passed.

Figures of `bench` are compared by their ratio to a reference of the host, so the runs may come \
from different days and hosts. A figure may get 20 % worse, a 99th percentile 50 %, and a 99.9th \
200 %. More than that with 95 % confidence is a regression, so a slowdown of 25 % is found.

--limits reads other limits from a TOML file:

  default = 20
  \"batches of 256: messages a second\" = 5

Exit codes: 0 nothing got worse; 1 a regression, or a figure is missing; 2 wrong usage; 3 too \
noisy to tell: measure for longer, or add rounds with `ringway bench --save FILE --add`.";

#[derive(Args)]
#[command(after_help = AFTER_HELP)]
pub struct CompareArguments {
    /// The file of the earlier run
    before: PathBuf,
    /// The file of the later run
    after: PathBuf,
    /// How much worse every figure may get, in percent
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    limit: Option<f64>,
    /// Limits of single figures, as TOML
    #[arg(long, value_name = "FILE")]
    limits: Option<PathBuf>,
    /// Print the comparison as JSON
    #[arg(long)]
    json: bool,
}

/// Compares, prints, and says by the exit code whether something got worse.
pub fn run(arguments: &CompareArguments) -> Outcome {
    let read = |path| documented(crate::results::read(path), arguments.json);
    let (before, after) = (read(&arguments.before)?, read(&arguments.after)?);
    let mut limits = match &arguments.limits {
        Some(path) => documented(limits(path), arguments.json)?,
        None => Limits::default(),
    };
    limits.all = arguments.limit.or(limits.all);
    let lines = compare(&before, &after, &limits)
        .map_err(|told| Failure::usage(told, "correct the file of --limits"))?;
    if arguments.json {
        let drivers = json!({ "before": before.driver, "after": after.driver });
        let failed = after.violations();
        print_document(&json!({ "figures": lines, "drivers": drivers, "violations": failed }))?;
    } else {
        print_line(text(&lines, std::io::stdout().is_terminal()))?;
        print_line(format!("\ndriver before: {}\ndriver after: {}", before.driver, after.driver))?;
    }
    if before.driver.differs_from(&after.driver) {
        ringway_command::remark!(
            "ringway compare: warning: the runs have different drivers; to compare only the \
             builds, measure both with the same RINGWAY_DRIVER"
        );
    }
    let differences = Vec::from_iter(before.differences(&after)).join(", ");
    let differences =
        (!differences.is_empty()).then(|| format!("the loads differ in: {differences}"));
    let earlier = [before.violations(), before.all_warnings()].concat();
    let earlier = earlier.into_iter().map(|it| format!("the earlier run: {it}"));
    let later = after.all_warnings().into_iter().map(|it| format!("the later run: {it}"));
    for warning in earlier.chain(later).chain(differences) {
        ringway_command::remark!("ringway compare: warning: {}", crate::terminal::line(&warning));
    }
    if let Some(violation) = after.violations().first() {
        let sentence = format!("the later run has failed: {violation}");
        return Err(Failure::failed(sentence, "`ringway report` shows it"));
    }
    let is_aborted = before.loads.iter().any(|it| it.report.aborted.is_some());
    if lines.is_empty() || is_aborted || !before.failures.is_empty() {
        return Err(Failure::failed("the earlier run is incomplete", "measure it again"));
    }
    let count = |is: fn(&Verdict) -> bool| lines.iter().filter(|line| is(&line.verdict)).count();
    let worse = count(|verdict| matches!(verdict, Verdict::Regression | Verdict::Missing));
    if worse > 0 {
        let counted = format!("{worse} of {} figures got worse or are missing", lines.len());
        return Err(Failure::failed(counted, "see the table"));
    }
    let rounds = lines.iter().filter_map(|line| match line.verdict {
        Verdict::TooNoisy { more_rounds } => Some(more_rounds),
        _ => None,
    });
    let Some(rounds) = rounds.max() else { return Ok(()) };
    let remedy = match rounds {
        0 => "repeat both with a longer --duration, on quiet hosts".to_owned(),
        _ => format!("add rounds to each: `ringway bench --save FILE --add --rounds {rounds}`"),
    };
    Err(Failure::undecided("the runs are too noisy to tell", remedy))
}

fn percent(text: &str) -> Result<f64, String> {
    let number = crate::values::percent(text).ok();
    let is_sensible = |percent: &f64| (0.0..=10_000.0).contains(percent);
    number.filter(is_sensible).ok_or_else(|| "write a number of percent, like 20".to_owned())
}

fn limits(path: &Path) -> Result<Limits, Failure> {
    let wrong = |told: String| {
        let remedy = "write lines like \"batches of 256: messages a second\" = 10";
        Failure::usage(format!("{}: {told}", path.display()), remedy)
    };
    let text = crate::text::read(path).map_err(|error| wrong(error.to_string()))?;
    let table = crate::values::file::table(&text).map_err(wrong)?;
    let mut limits = Limits::default();
    for (name, value) in table {
        let number = percent(&value.to_string().replace(['"', '\''], ""));
        let number = number.map_err(|told| wrong(format!("{name:?}: {told}")))?;
        if name == "default" {
            limits.all = Some(number);
        } else {
            limits.by_name.insert(name, number);
        }
    }
    Ok(limits)
}
