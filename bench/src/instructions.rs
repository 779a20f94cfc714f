//! How many instructions the pure parts take: queues and the wire protocol, without a socket.
//!
//! Cachegrind counts them, so the result does not depend on the host or on what else runs there.
//! Each case runs twice with different numbers of operations; the difference leaves out start and
//! warm-up.

use std::collections::BTreeMap;
use std::hint::black_box;
use std::process::Command;

use crate::queue_figures::{Requests, Subject, Work, decode, put};

/// Instructions of one operation, by the name of the case.
pub type Counts = BTreeMap<String, u64>;

/// The flags with which Valgrind only counts instructions.
pub(crate) const CACHEGRIND: [&str; 3] =
    ["--tool=cachegrind", "--cache-sim=no", "--cachegrind-out-file=/dev/null"];
/// Operations of the two runs of a case.
const OPERATIONS: [u64; 2] = [64, 2112];

/// A name and what is done again and again: messages of a request, and what is asked beyond that.
const QUEUES: &[(&str, u32, Work)] = &[
    ("queue, one message", 1, Work::Plain),
    ("queue, 256 messages", 256, Work::Plain),
    ("queue, 256 messages with keys", 256, Work::Keys),
    ("queue, 256 messages with random keys", 256, Work::RandomKeys),
    ("queue, 256 messages of 100 random tenants", 256, Work::RandomTenants),
    ("queue, 256 messages of 10,000 Zipfian tenants", 256, Work::ZipfianTenants),
    ("queue, 256 messages of which 13 fail once", 256, Work::SomeFail),
    ("queue, one message with a random key", 1, Work::RandomKeys),
    ("queue, one message of a random tenant", 1, Work::RandomTenants),
    ("queue, one message of a random priority", 1, Work::RandomPriorities),
    ("queue, 256 messages in 4 groups", 256, Work::Groups),
    ("queue, 256 messages of a producer", 256, Work::Producer),
    ("queue, 256 messages with ids", 256, Work::Ids),
    ("queue, one message, 1 of 1,024 traced", 1, Work::SomeTraced),
    ("queue, 256 messages, 1 of 1,024 traced", 256, Work::SomeTraced),
    ("queue, one traced message", 1, Work::AllTraced),
];
const FRAMES: &[(&str, u32)] =
    &[("decode a put of 1 message", 1), ("decode a put of 256 messages", 256)];

/// Runs a case so many times; false if there is none of this name.
#[must_use]
pub fn run(name: &str, operations: u64) -> bool {
    if let Some((_, batch, work)) = QUEUES.iter().find(|case| case.0 == name) {
        let requests = Requests::new(*batch, *work);
        let mut subject = Subject::new(&requests, requests.backlog());
        (0..requests.warm_up() + operations).for_each(|_| subject.operation());
        return true;
    }
    let Some((_, messages)) = FRAMES.iter().find(|case| case.0 == name) else { return false };
    let bytes = put(*messages);
    (0..operations).for_each(|_| {
        black_box(decode(&bytes));
    });
    true
}

/// Counts every case. This program is run under Valgrind with the arguments `run CASE OPERATIONS`.
///
/// # Errors
/// When Valgrind is missing or does not count, in a sentence.
pub fn count() -> Result<Counts, String> {
    let names = QUEUES.iter().map(|case| case.0).chain(FRAMES.iter().map(|case| case.0));
    names
        .map(|name| {
            let [few, many] = OPERATIONS.map(|operations| instructions(name, operations));
            let each = (many? - few?) / (OPERATIONS[1] - OPERATIONS[0]);
            Ok((name.to_owned(), each))
        })
        .collect()
}

fn instructions(case: &str, operations: u64) -> Result<u64, String> {
    let own = std::env::current_exe().map_err(|error| error.to_string())?;
    let output = Command::new("valgrind")
        .args(CACHEGRIND)
        .arg(own)
        .args(["run", case, &operations.to_string()])
        .output()
        .map_err(|error| format!("valgrind does not run ({error}): apt-get install valgrind"))?;
    let told = String::from_utf8_lossy(&output.stderr);
    counted(&told).ok_or_else(|| format!("valgrind counted nothing ({}): {told}", output.status))
}

/// The number in Cachegrind's line `==4711== I   refs:      1,234,567`; other versions write it
/// with one space.
pub(crate) fn counted(told: &str) -> Option<u64> {
    let line = told.lines().find_map(|line| line.split("refs:").nth(1))?;
    line.trim().replace(',', "").parse().ok()
}

/// More instructions that a case may always take: builds with and without incremental compilation
/// inline different calls, which is a large part of a small case.
const ALWAYS_ALLOWED: u64 = 64;

/// A line for each case that takes more instructions than before, by more than `limit_percent` and
/// a few; for each that has no baseline, too.
#[must_use]
pub fn worse(before: &Counts, now: &Counts, limit_percent: f64) -> Vec<String> {
    let line = |(name, now): (&String, &u64)| match before.get(name) {
        None => Some(format!("{name}: {now} instructions, and no baseline")),
        Some(before) => {
            let percent = (*now as f64 / *before as f64 - 1.0) * 100.0;
            (percent > limit_percent + 1e-9 && *now > before + ALWAYS_ALLOWED).then(|| {
                format!("{name}: {now} instructions instead of {before} ({percent:+.1} %)")
            })
        }
    };
    now.iter().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_got_worse_by_more_than_the_limit_is_named() {
        let counts = |one, two| Counts::from([("a".to_owned(), one), ("b".to_owned(), two)]);
        assert!(worse(&counts(10_000, 100), &counts(10_500, 50), 5.0).is_empty());
        assert!(worse(&counts(10_000, 100), &counts(10_000, 164), 5.0).is_empty());
        let worse_ones = worse(&counts(10_000, 100), &counts(10_600, 100), 5.0);
        assert_eq!(worse_ones, ["a: 10600 instructions instead of 10000 (+6.0 %)"]);
        assert_eq!(worse(&Counts::new(), &counts(1, 1), 5.0).len(), 2);
    }

    #[test]
    fn the_number_is_found() {
        assert_eq!(counted("==7== \n==7== I   refs:      1,234,567\n"), Some(1_234_567));
        assert_eq!(counted("valgrind: failed"), None);
    }

    #[test]
    fn every_case_runs() {
        let names = QUEUES.iter().map(|case| case.0).chain(FRAMES.iter().map(|case| case.0));
        names.for_each(|name| assert!(run(name, 1), "{name}"));
        assert!(!run("nothing", 1));
    }
}
