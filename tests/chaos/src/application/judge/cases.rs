//! How each kind of call and workflow has to end, and which of its steps may run.

use super::causes::Causes;
use super::{Case, State};

/// The length of the result of the call `long`, which is sent in several parts.
const LONG_BYTES: usize = 150_000;
const FAN: &str = r#"join(["part(@ a)","part(@ b)","part(@ c)"])"#;
const ABANDONED: &str = "was disconnected for too long";
const TIMEOUT: &str = "longer than 500ms";

struct Expected {
    state: State,
    /// The result, or a part of the error.
    text: String,
    /// The jobs that may run, as their step and attempt.
    jobs: &'static [(&'static str, u32)],
    /// The step that becomes a dead letter.
    dead: Option<&'static str>,
}

/// The kinds are those of `application/caller.py` and `application/workflows.py`.
fn expected(case: &Case<'_>) -> Option<Expected> {
    use State::{Cancelled, Done, Failed};
    let of_parent = format!("last({})", FAN.replace('@', "first(@)"));
    let (state, text, jobs, dead): (_, &str, &[_], _) = match case.kind {
        "plain" => (Done, "plain(@)", &[("plain", 1)], None),
        "long" => (Done, "long(@)", &[("long", 1)], None),
        "session" => (Done, "session(@)", &[("session", 1)], None),
        "counted" => (Done, "counted(@)", &[("counted", 1)], None),
        "stream" => (Done, "stream(@)", &[("stream", 1)], None),
        "saga" if case.has_state(Cancelled) => (Cancelled, "", &[("ship", 1), ("refund", 1)], None),
        "saga" => (Done, "ship(@)", &[("ship", 1)], None),
        "stumbling" => (Done, "stumbling(@)", &[("stumbling", 1)], None),
        "fan" => (Done, FAN, &[("split", 1), ("part", 1), ("join", 1)], None),
        "parent" => {
            let jobs = &[("first", 1), ("split", 1), ("part", 1), ("join", 1), ("last", 1)];
            (Done, &of_parent, jobs, None)
        }
        "retried" => (Done, "last(flaky(@))", &[("flaky", 1), ("flaky", 2), ("last", 1)], None),
        "broken" | "failing" | "failing-child" => {
            (Failed, "broken fails for @.", &[("broken", 1)], Some("broken"))
        }
        "rejected" | "refusing" => {
            (Failed, "rejected fails for @.", &[("rejected", 1)], Some("rejected"))
        }
        "expired" => (Failed, TIMEOUT, &[], None),
        "late" => (Failed, TIMEOUT, &[("gated", 1)], None),
        "cancelled" => (Cancelled, "", &[("gated", 1)], None),
        "withdrawn" | "withdrawn-child" => (Cancelled, "", &[], None),
        "unique" => (Done, "unique(@)", &[("unique", 1)], None),
        "doomed" => (Failed, "doomed fails for @.", &[("doomed", 1)], Some("doomed")),
        "novel" => (Done, "novel(@)", &[("novel", 1)], None),
        "replayed" => (Done, "replayed(@)", &[("replayed", 1), ("replayed", 2)], None),
        "revoked" if case.has_state(Cancelled) => (Cancelled, "", &[("revoked", 1)], None),
        "revoked" => (Done, "revoked(@)", &[("revoked", 1)], None),
        _ => return None,
    };
    Some(Expected { state, text: text.replace('@', case.name), jobs, dead })
}

/// Returns the violations in the outcome, the steps and the dead letters of a case.
pub fn judge(case: &Case<'_>, causes: &Causes<'_>) -> Vec<String> {
    let Some(expected) = expected(case) else {
        return vec![format!("Wrong: no caller has asked for {:?}", case.name)];
    };
    let mut found = Vec::new();
    for job in case.runs.iter().map(|run| &run.begin.job) {
        // The workflow makes the further attempts of a step that has `retries`.
        let is_repeat = (&*job.step, job.attempt) == ("flaky", 3) && causes.lost_attempt(case);
        if !expected.jobs.contains(&(&job.step, job.attempt)) && !is_repeat {
            found.push(("Unwanted", format!("ran attempt {} of {:?}", job.attempt, job.step)));
        }
    }
    let died = causes.died_with_worker(case) || causes.died_with_pool(case);
    if !(died && case.has_state(State::Failed)) {
        found.extend(judge_outcome(case, &expected, causes));
    }
    let is_abandoned = case.ending.is_some_and(|(_, ending)| ending.text.contains(ABANDONED));
    if !died && !is_abandoned {
        found.extend(judge_dead_letters(case, &expected));
    }
    let sentence = |(word, what)| format!("{word}: {} ({}) {what}", case.name, case.kind);
    found.into_iter().map(sentence).collect()
}

fn judge_outcome(
    case: &Case<'_>,
    expected: &Expected,
    causes: &Causes<'_>,
) -> Option<(&'static str, String)> {
    let has_failed = expected.dead.is_some() && case.runs.last().is_some_and(|run| run.failed);
    let silence = if has_failed { "Unreported" } else { "Lost" };
    let Some((_, ending)) = case.ending else {
        return Some((silence, "has no outcome".to_owned()));
    };
    let (state, text) = (ending.state, &ending.text);
    let bytes = if case.kind == "long" { LONG_BYTES } else { expected.text.len() };
    let word = match state {
        State::Disconnected if causes.lost_connection(case) => return None,
        State::Failed if text.contains(ABANDONED) && causes.lost_attempt(case) => return None,
        State::Disconnected | State::Missing => {
            return Some((silence, format!("has no outcome: {text:?}")));
        }
        _ if state != expected.state => "Wrong",
        State::Done if *text != expected.text || ending.bytes != bytes => "Wrong",
        State::Failed if !text.contains(&expected.text) => "Unreported",
        _ => return None,
    };
    let wanted = format!("{:?} with {:?}", expected.state, expected.text);
    Some((word, format!("is {state:?} with {text:?} ({} bytes), not {wanted}", ending.bytes)))
}

fn judge_dead_letters(case: &Case<'_>, expected: &Expected) -> Option<(&'static str, String)> {
    let Some(step) = expected.dead else {
        let (error, _) = case.dead.first()?;
        return Some(("Wrong", format!("has a dead letter with the error {error:?}")));
    };
    let error = format!("{step} fails for {}.", case.name);
    let is_complete = |(it, has_traceback): &(&str, bool)| it.contains(&error) && *has_traceback;
    if case.dead.is_empty() {
        let has_failed = case.runs.iter().any(|run| run.failed);
        return has_failed.then(|| ("Unreported", "has no dead letter".to_owned()));
    }
    let letter = case.dead.iter().find(|letter| !is_complete(letter))?;
    Some(("Unreported", format!("has a dead letter without its error or traceback: {letter:?}")))
}
