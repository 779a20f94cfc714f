//! The judge of `--application` with ledgers whose verdict is known.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

/// Returns the first word of each violation in a ledger.
fn verdict(ledger: &Path) -> Vec<String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringway-chaos"));
    let output = command.arg("judge").arg(ledger).output().expect("cargo has built it");
    let said = String::from_utf8(output.stdout).expect("it is text");
    assert_eq!(output.status.success(), said.is_empty(), "{said}");
    said.lines().map(|line| line.split(':').next().unwrap_or_default().to_owned()).collect()
}

/// Both ledgers were recorded with commit 7930bb43. Its pools acknowledged a job whose result was
/// not stored, and did not tell a workflow that a step had failed.
#[test]
fn a_lost_result_and_an_unreported_failure_are_found() {
    let recorded = |name| verdict(&Path::new("tests/ledgers").join(name));
    assert_eq!(recorded("lost-result.jsonl"), ["Lost"]);
    assert_eq!(
        recorded("unreported-failure.jsonl"),
        ["Unreported", "Hasty", "Unreported", "Hasty"]
    );
}

/// Judges a ledger about one case. Commas separate its events, which are 100 ms apart. After
/// `stored`, runs belong to another message.
fn check(kind: &str, events: &str, expected: &[&str]) {
    let (case, mut at_us, mut deliveries) = ("shop-1", 0, 0);
    let (mut ledger, mut sequence, mut frozen_us) = (String::new(), 0, 0);
    for event in ["asked"].into_iter().chain(events.split(", ")) {
        let (word, rest) = event.split_once(' ').unwrap_or((event, ""));
        let number = || rest.parse::<u64>().expect("a number");
        at_us += 100_000;
        let mut line: Value = match word {
            "seconds" => {
                at_us += number() * 1_000_000;
                continue;
            }
            "stored" => {
                sequence += 1;
                continue;
            }
            "mourned" => json!({"entry": word, "case": case}),
            "refused" => {
                deliveries += 1;
                continue;
            }
            "frozen" => {
                frozen_us = at_us;
                continue;
            }
            "thawed" => json!({"entry": "fault", "fault": "freeze-pool", "since_us": frozen_us,
                "victim": ["shop.jobs.1", 1]}),
            "fired" | "ticked" => json!({"entry": word, "id": rest, "sequence": sequence}),
            "recalled" => json!({"entry": word, "case": case, "state": "done", "text": rest,
                "bytes": rest.len(), "attempts": deliveries}),
            "asked" => json!({"entry": "asked", "case": case, "kind": kind}),
            "began" => {
                deliveries += 1;
                let job = json!({"case": case, "step": kind, "attempt": 1, "task": 0});
                json!({"entry": "began", "job": job, "sequence": sequence, "deliveries": deliveries,
                    "pool": "shop.jobs.1", "worker": number()})
            }
            "ended" | "raised" => {
                json!({"entry": "ended", "worker": number(), "failed": word == "raised"})
            }
            "done" | "failed" | "cancelled" | "disconnected" => json!({"entry": "outcome",
                "case": case, "state": word, "text": rest, "bytes": rest.len(),
                "attempts": deliveries}),
            "dead" => json!({"entry": "dead", "case": case, "error": rest, "has_traceback": true}),
            fault => {
                let victim = rest.parse().ok().map(|it: u32| (format!("shop.jobs.{it}"), it));
                json!({"entry": "fault", "fault": fault, "since_us": at_us, "victim": victim})
            }
        };
        line["at_us"] = at_us.into();
        ledger += &format!("{line}\n");
    }
    assert_eq!(verdict_of(&ledger), expected, "{kind}: {events}");
}

/// Judges tasks that are asked for together. Each has a tenant, and begins and ends at a time in
/// milliseconds.
fn check_limits(runs: &[(&str, u64, u64)], expected: &[&str]) {
    let mut ledger = String::new();
    for (worker, (tenant, began_ms, ended_ms)) in runs.iter().enumerate() {
        let (case, text) = (format!("shop-{worker}"), format!("unique(shop-{worker})"));
        let job = json!({"case": case, "step": "unique", "attempt": 1, "task": 0});
        for line in [
            json!({"at_us": 0, "entry": "asked", "case": case, "kind": "unique"}),
            json!({"at_us": began_ms * 1_000, "entry": "began", "job": job, "sequence": worker,
                "deliveries": 1, "tenant": tenant, "pool": "shop.limited.1", "worker": worker}),
            json!({"at_us": ended_ms * 1_000, "entry": "ended", "worker": worker, "failed": false}),
            json!({"at_us": ended_ms * 1_000, "entry": "outcome", "case": case, "state": "done",
                "text": text, "bytes": text.len(), "attempts": 1}),
        ] {
            ledger += &format!("{line}\n");
        }
    }
    assert_eq!(verdict_of(&ledger), expected, "{runs:?}");
}

fn verdict_of(ledger: &str) -> Vec<String> {
    let name = format!("ledger-{}-{:?}", std::process::id(), std::thread::current().id());
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    std::fs::write(&path, ledger).expect("the folder is writable");
    let found = verdict(&path);
    std::fs::remove_file(&path).expect("it was just written");
    found
}

#[test]
fn no_fault_excuses_a_broken_promise_of_job_control() {
    let done = "began 1, ended 1, done unique(shop-1)";
    check("unique", &format!("began 2, kill-server, {done}, recalled unique(shop-1)"), &[]);
    check("unique", &format!("began 2, kill-server, stored, {done}"), &["Duplicate"]);
    check("unique", &format!("{done}, kill-server, recalled"), &["Lost"]);
    check("revoked", "began 1, cancelled", &[]);
    check("revoked", "cancelled, kill-server, began 1", &["Unwanted"]);
    check("unique", &format!("{done}, fired a, ticked a, ticked a, stored, ticked b"), &[]);
    check("unique", &format!("{done}, ticked a, kill-server, stored, ticked a"), &["Duplicate"]);
    check("unique", &format!("{done}, fired a, kill-server"), &["Lost"]);
}

#[test]
fn old_and_frozen_pools_must_pass_their_jobs_on() {
    let done = "began 1, ended 1, done novel(shop-1)";
    check("novel", done, &[]);
    check("novel", &format!("refused, deploy, {done}"), &["Wasted"]);
    check("novel", &format!("refused, kill-pool 2, {done}"), &[]);
    let done = "ended 1, done plain(shop-1)";
    check("plain", &format!("began 1, frozen, thawed, {done}"), &["Stuck"]);
    check("plain", "began 1, frozen, began 2, ended 2, done plain(shop-1), thawed", &[]);
}

#[test]
fn a_final_failure_must_reach_its_handler() {
    let error = "doomed fails for shop-1.";
    let failed = format!("began 1, raised 1, failed {error}, dead {error}");
    check("doomed", &format!("{failed}, mourned"), &[]);
    check("doomed", &format!("{failed}, kill-server"), &["Unreported"]);
}

#[test]
fn exceeded_limits_are_found() {
    check_limits(&[("a", 0, 200), ("b", 50, 900), ("a", 200, 900)], &[]);
    check_limits(&[("a", 0, 1), ("b", 50, 51), ("c", 100, 101)], &["Excess"]);
    check_limits(&[("a", 0, 1), ("a", 150, 151)], &["Excess"]);
    check_limits(&[("a", 0, 900), ("b", 100, 900), ("c", 200, 900)], &["Excess"]);
    check_limits(&[("a", 0, 900), ("a", 300, 900)], &["Excess"]);
}

#[test]
fn a_repeat_needs_a_fault_that_has_hit_the_job() {
    let twice = |before: &str, between: &str, expected| {
        let events = format!("{before}, began 1, {between}, began 2, ended 2, done plain(shop-1)");
        check("plain", &events, expected);
    };
    for cause in ["kill-worker 1", "kill-pool 1", "kill-server", "cut", "stop-host", "election"] {
        twice("seconds 0", cause, &[]);
    }
    for other in ["kill-worker 3", "kill-pool 3", "stop-server", "drain-pool 1", "pause-queue"] {
        twice("seconds 0", other, &["Duplicate"]);
    }
    twice("seconds 0", "drain-server", &["Duplicate"]);
    twice("kill-server, seconds 6", "ended 1", &["Duplicate"]);
    let later = "began 1, ended 1, began 2, ended 2, kill-server, done plain(shop-1)";
    check("plain", later, &["Duplicate"]);
    let settled = "began 1, ended 1, done plain(shop-1), seconds 6, kill-server, began 2";
    check("plain", settled, &["Duplicate"]);
    check("plain", "began 1, cut, began 2, ended 1, ended 2, done plain(shop-1)", &["Overlap"]);
}

#[test]
fn only_a_program_that_fails_while_its_pool_drains_keeps_its_delivery() {
    let ledger = include_str!("../ledgers/failure-at-signal.jsonl");
    assert_eq!(verdict_of(ledger), [""; 0]);
    assert_eq!(verdict_of(&ledger.replace("drain-pool", "reload-pool")), ["Duplicate"]);
    assert_eq!(verdict_of(&ledger.replace(".scripts.", ".jobs.")), ["Duplicate"]);
}

#[test]
fn each_case_needs_its_own_outcome() {
    check("plain", "began 1, ended 1, done plain(lab-1)", &["Wrong"]);
    check("plain", "disconnected", &["Lost"]);
    check("plain", "cut, disconnected", &[]);
    check("withdrawn", "cancelled", &[]);
    check("withdrawn", "cancelled, began 1, ended 1", &["Unwanted"]);
    let error = "rejected fails for shop-1.";
    check("rejected", &format!("began 1, raised 1, failed {error}, dead {error}"), &[]);
    check("rejected", &format!("began 1, raised 1, failed {error}"), &["Unreported"]);
    check("rejected", &format!("began 1, raised 1, failed gone, dead {error}"), &["Unreported"]);
}
