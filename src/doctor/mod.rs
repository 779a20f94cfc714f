//! `ringway doctor`: what this kernel and host allow, what is slow or blocked, and what mends it.

mod host;
mod partitions;
mod placement;

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use comfy_table::ContentArrangement;
use ringway_command::table::{columns, plain};
use ringway_command::terminal::line;
use ringway_protocol::limits::SHARDS_MAX;
use ringway_shards::limits::CONNECTIONS_MAX;
use ringway_shards::machine::probe::{self, Finding, Probe, ProbeOptions, Severity};
use ringway_shards::plane::PlaneConfig;
use serde_json::{Value, json};

use crate::failure::{Failure, Outcome};
use crate::serve::{check_limits, choose_cpus, count_shards, fit_shards};
use crate::units::{CpuList, ShardCount, count};
use placement::Placement;

#[derive(Args)]
pub struct DoctorArguments {
    /// Look at what so many shards need [default: as many as `ringway serve` starts]
    #[arg(long, value_name = "N|auto", env = "RINGWAY_SHARDS")]
    shards: Option<ShardCount>,

    /// Look at shards on these CPUs, like 0-3,8 [default: those that `ringway serve` chooses]
    #[arg(long, value_name = "LIST", env = "RINGWAY_CPUS")]
    cpus: Option<CpuList>,

    /// Look at what so many connections need
    #[arg(long, value_name = "N", default_value_t = CONNECTIONS_MAX as u64,
        value_parser = count::<u64>)]
    connections: u64,

    /// Also check that this data directory suits the number of shards
    #[arg(long, value_name = "DIR", env = "RINGWAY_DATA")]
    data: Option<PathBuf>,

    /// Look at what this driver needs: auto, io_uring or epoll
    #[arg(long, value_name = "DRIVER", env = "RINGWAY_DRIVER")]
    driver: Option<String>,

    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Columns of the table if the width of the terminal is not known, as in a pipe.
const PIPE_COLUMNS: u16 = 120;

/// Looks at everything, prints it, and fails with 1 if something was found, with 78 if the server
/// cannot run here.
pub fn run(arguments: &DoctorArguments) -> Outcome {
    let CpuList(asked) = arguments.cpus.clone().unwrap_or_default();
    let (allowed, cpus) = (&choose_cpus(&[])?, choose_cpus(&asked)?);
    let driver = crate::config::driver(arguments.driver.as_deref().unwrap_or("auto"))?;
    // As the server does.
    probe::raise_limits();
    let plane = PlaneConfig { data: arguments.data.clone(), ..PlaneConfig::default() };
    let (shards, shortage) = match arguments.shards.unwrap_or(ShardCount::Auto) {
        ShardCount::Auto => fit_shards(count_shards(&asked, &cpus), &plane),
        // Released versions accept numbers here that the server refuses.
        ShardCount::Exactly(count) => (count.min(u16::MAX.into()) as usize, None),
    };
    let pinned: Vec<_> = cpus.into_iter().cycle().take(shards).collect();
    let connections = usize::try_from(arguments.connections).unwrap_or(usize::MAX);
    let (Probe { mut findings, .. }, _) =
        Probe::with_driver(&ProbeOptions::new(shards, connections), driver);
    findings.extend(shortage);
    findings.extend(check_limits(&plane, shards));
    findings.extend(impossible_count(shards));
    findings.extend(host::findings(&host::read));
    findings.extend(Placement { root: Path::new("/"), allowed, shards: &pinned }.findings());
    findings.extend(
        arguments.data.iter().map(|path| partitions::check(path, shards.clamp(1, SHARDS_MAX))),
    );
    let text = if arguments.json {
        format!("{:#}", Value::from(findings.iter().map(document).collect::<Vec<_>>()))
    } else {
        table(&findings)
    };
    // A reader that closed the pipe still gets the exit code.
    let _ = writeln!(io::stdout().lock(), "{text}");
    verdict(&findings)
}

/// Returns a finding if the server refuses this number of shards.
fn impossible_count(shards: usize) -> Option<Finding> {
    (!(1..=SHARDS_MAX).contains(&shards)).then(|| Finding {
        check: "shards",
        found: shards.to_string(),
        wanted: format!("1 to {SHARDS_MAX}"),
        remedy: "use --shards auto".to_owned(),
        severity: Severity::Fatal,
    })
}

fn verdict(findings: &[Finding]) -> Outcome {
    let bad = findings.iter().filter(|finding| finding.severity != Severity::Good).count();
    match findings.iter().map(|finding| finding.severity).max() {
        None | Some(Severity::Good) => Ok(()),
        Some(Severity::Advice) => Err(Failure::failed(
            format!("{bad} of {} checks found something", findings.len()),
            "the server runs; the lines below the table say what would make it better",
        )),
        Some(Severity::Fatal) => {
            Err(Failure::unable("the server cannot run on this host", "the table says why"))
        }
    }
}

fn document(finding: &Finding) -> Value {
    json!({
        "check": finding.check,
        "found": finding.found,
        "wanted": finding.wanted,
        "remedy": finding.remedy,
        "verdict": match finding.severity {
            Severity::Good => "good",
            Severity::Advice => "advice",
            Severity::Fatal => "fatal",
        },
    })
}

fn table(findings: &[Finding]) -> String {
    let row = |finding: &Finding| {
        let mark = match finding.severity {
            Severity::Good => "ok",
            Severity::Advice => "!",
            Severity::Fatal => "NO",
        };
        let cells = [mark, finding.check, &finding.found, &finding.wanted];
        cells.map(str::to_owned).into()
    };
    let heads = ["", "check", "found", "wanted"];
    let mut table = plain(&heads, heads.len(), findings.iter().map(row));
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table.set_width(columns().unwrap_or(PIPE_COLUMNS));
    // The table would break commands into lines, and then they could not be copied.
    let remedies = findings.iter().filter(|it| !it.remedy.is_empty());
    remedies
        .fold(table.trim_fmt(), |text, it| format!("{text}\n\n{}: {}", it.check, line(&it.remedy)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_finding_decides() {
        let finding = |severity| Finding {
            check: "a check",
            found: "this".to_owned(),
            wanted: "that".to_owned(),
            remedy: if severity == Severity::Good { String::new() } else { "do it".repeat(99) },
            severity,
        };
        let (good, advice) = (finding(Severity::Good), finding(Severity::Advice));
        let fatal = finding(Severity::Fatal);
        assert_eq!(verdict(std::slice::from_ref(&good)), Ok(()));
        let failure = |findings: &[Finding]| format!("{:?}", verdict(findings));
        assert!(failure(&[good.clone(), advice.clone()]).contains("code: 1"));
        assert!(failure(&[fatal, good.clone(), advice.clone()]).contains("code: 78"));
        let table = table(&[good, advice]);
        assert!(table.lines().count() == 5 && table.contains(&"do it".repeat(99)), "{table}");
    }
}
