//! `--application`: callers, pools and workflows of two users under faults, judged by a ledger.
//!
//! | file | what it knows |
//! |---|---|
//! | `../../application/` | the application itself, in Python, JavaScript and Go |
//! | `programs` | its users, and the processes of callers and pools |
//! | `servers` | the server or the cluster, and its faults |
//! | `round`, `faults` | a round up to its judgement, and the faults of pools and queues |
//! | `ledger`, `judge` | what all processes write down, and the rules for it |
//!
//! Each round has its own queues, processes and ledger, and removes them unless it was violated.
//! So a long run needs no more memory or disk than a short one.

mod faults;
mod judge;
mod ledger;
mod programs;
mod round;
pub mod servers;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use ringway_checker::chance::Chance;

use crate::fault::{Deck, Fault};
use crate::report::Report;
use crate::server::Launch;
use crate::{Settings, pause};
use faults::FREEZE;
use ledger::Ledger;
use programs::Programs;
use round::Round;
use servers::Servers;

/// Round after round until the time is over. An error ends the run, and is a violation.
pub fn run(
    (settings, program, seed): (&Settings, PathBuf, u64),
    data: &Path,
    interrupted: &AtomicBool,
    report: &mut Report,
) -> Result<(), String> {
    let name = format!("ringway-chaos-application-{seed}-{}", std::process::id());
    let programs = Programs::install(settings, &program, &std::env::temp_dir().join(name))?;
    let token = programs.create_user("operator", "--put * --take * --administer * --operate")?;
    let mut more = vec![format!("--users={}", programs.users().display())];
    more.extend_from_slice(&settings.serve);
    let mut servers = Servers::start(settings, Launch { program, more, token }, data, seed)?;
    let (mut chance, mut deck) = (Chance::new(seed), Deck::new(possible_faults(settings)));
    let (began, mut left) = (Instant::now(), *settings.duration);
    for number in 1.. {
        if left.is_zero() || interrupted.load(Ordering::Relaxed) {
            break;
        }
        let time = left.min(*settings.round);
        left -= time;
        let mut round = Round::new(&programs, &mut servers, number)?;
        let worked = round.begin(&mut chance).and_then(|()| {
            let until = Instant::now() + time;
            while pause(*settings.every, &mut chance, until, interrupted) {
                let fault = deck.draw(&mut chance);
                if let Some((fault, details)) = round.suffer(fault, &mut chance.fork())? {
                    let seconds = began.elapsed().as_secs_f64();
                    println!("{seconds:8.1} s  {}: {details}", fault.name());
                }
            }
            round.calm()
        });
        let outcome = round.end(worked.clone().err(), &mut report.faults)?;
        println!("{:8.1} s  {}", began.elapsed().as_secs_f64(), report.add(number, outcome));
        if worked.is_err() {
            break;
        }
    }
    report.violations.extend(servers.end().err());
    if report.violations.is_empty() {
        let removed = fs::remove_dir_all(&programs.folder);
        removed.map_err(|error| format!("{}: {error}", programs.folder.display()))?;
    }
    Ok(())
}

/// Returns the violations in a stored ledger.
pub fn judge_file(path: &Path) -> Result<Vec<String>, String> {
    Ok(judge::judge(&Ledger::open(path)?.lines).violations)
}

fn possible_faults(settings: &Settings) -> Vec<Fault> {
    if !settings.only.is_empty() {
        return settings.only.clone();
    }
    let more: &[Fault] = if settings.groups.is_some() {
        &Fault::OF_CLUSTER
    } else if settings.hosts > 1 {
        &[Fault::KillAll, Fault::Isolate, Fault::MoveLeader]
    } else {
        &[Fault::Cut]
    };
    let long: &[Fault] = if *settings.duration > 2 * FREEZE { &[Fault::FreezePool] } else { &[] };
    [&Fault::OF_APPLICATION, long, more, settings.fault_of_groups().as_slice()].concat()
}
