//! The results of steps, as later steps and the caller of an instance get them. JSON is never
//! converted to numbers and back, so every value keeps its digits.

use std::borrow::Cow;

use serde::Serialize;
use serde_json::value::RawValue;

use crate::definition::{Branch, Definition};
use crate::instance::{Instance, Stage};
use crate::task::{Progress, Task};
use crate::times::moment_ms;
use crate::words::fields;

/// Returns the items of the result of a step, which must be a list. A text is passed as its
/// characters, every other item as it is written. With `as_json`, so does a text.
pub fn items(
    definition: &Definition,
    instance: &Instance,
    (step, as_json): (usize, bool),
) -> Result<Vec<Vec<u8>>, String> {
    let (list, name) = (result(definition, instance, step), &definition.steps[step].name);
    let items = list_in(&list)
        .map_err(|why| format!("the result of step '{name}' is no list in JSON: {why}"))?;
    let item = |item: &RawValue| match item.get() {
        text if text.starts_with('"') && !as_json => serde_json::from_str(text)
            .map(String::into_bytes)
            .map_err(|why| format!("a text in the result of step '{name}' is invalid: {why}")),
        other => Ok(other.into()),
    };
    items.into_iter().map(item).collect()
}

/// Returns the items of a list in JSON, as they are written.
pub fn list_in(result: &[u8]) -> serde_json::Result<Vec<&RawValue>> {
    serde_json::from_slice(result.strip_prefix("\u{feff}".as_bytes()).unwrap_or(result))
}

/// Returns the time in a result, in milliseconds since 1970.
pub fn moment_in(result: &[u8]) -> Result<u64, String> {
    // A task returns its time as JSON.
    let text = serde_json::from_slice::<String>(result);
    moment_ms(&text.unwrap_or_else(|_| String::from_utf8_lossy(result).into()))
}

/// Returns about how long the result of a step is, without writing it.
pub fn result_bytes(instance: &Instance, step: usize) -> usize {
    instance.steps[step].tasks.iter().map(|task| task.text.trim_ascii().len()).sum()
}

/// Returns the result of a step. With a message for each item, it is the list of their results.
pub fn result<'a>(definition: &Definition, instance: &'a Instance, step: usize) -> Cow<'a, [u8]> {
    let state = &instance.steps[step];
    // Other steps may have an error, or a result that came before they were skipped.
    let tasks = if state.stage == Stage::Done { &state.tasks[..] } else { &[] };
    if definition.steps[step].each.is_none() {
        return Cow::Borrowed(tasks.first().map_or(&[][..], |task| &task.text));
    }
    let json = |Task { progress, text, .. }: &Task| match progress {
        Progress::Caught => Json::Error { error: String::from_utf8_lossy(text).into() },
        _ => Json::of(text),
    };
    let results: Vec<Json> = tasks.iter().map(json).collect();
    Cow::Owned(serde_json::to_vec(&results).expect("texts are written to memory"))
}

/// Returns the steps whose results are the result of an instance. Reminders never change them,
/// and the handlers of failures only if they have run.
pub fn last_steps(definition: &Definition, instance: &Instance) -> Vec<usize> {
    let is_done = |at: &usize| instance.steps[*at].stage == Stage::Done;
    let counted = (0..definition.steps.len()).filter(|at| match definition.steps[*at].branch {
        Branch::Main => true,
        Branch::Failure => is_done(at),
        Branch::Timeout => false,
    });
    let has_next = |at: &usize| counted.clone().any(|it| definition.steps[it].after.contains(at));
    counted.clone().filter(|at| is_done(at) && !has_next(at)).collect()
}

/// Returns the result of an instance: that of its last step. If several steps are the last ones,
/// it is an object with their results.
pub fn outcome(definition: &Definition, instance: &Instance) -> Vec<u8> {
    let last = last_steps(definition, instance);
    if let [last] = last[..] {
        return result(definition, instance, last).into_owned();
    }
    let named =
        |at: usize| (&definition.steps[at].name, Json::of(&result(definition, instance, at)));
    let results: std::collections::BTreeMap<_, _> = last.into_iter().map(named).collect();
    serde_json::to_vec(&results).expect("texts are written to memory")
}

/// Returns the payload that calls a task of `ringway.Tasks` with one argument, or with none for an
/// empty payload.
pub fn call_of(task: &str, payload: &[u8]) -> Vec<u8> {
    #[derive(Serialize)]
    struct Call<'a> {
        task: &'a str,
        args: Vec<Json>,
    }
    let args = Vec::from_iter((!payload.is_empty()).then(|| Json::of(payload)));
    serde_json::to_vec(&Call { task, args }).expect("texts are written to memory")
}

/// A result within JSON: as it is if it is JSON, otherwise as a text, or as `{"base64": "…"}` if it
/// is no text. An item that has failed is `{"error": "…"}`.
#[derive(Serialize)]
#[serde(untagged)]
enum Json {
    Raw(Box<RawValue>),
    Text(String),
    Bytes { base64: String },
    Error { error: String },
}

impl Json {
    fn of(result: &[u8]) -> Self {
        match fields(result) {
            (Some(text), _) => {
                RawValue::from_string(text.clone()).map_or(Self::Text(text), Self::Raw)
            }
            (None, base64) => Self::Bytes { base64: base64.unwrap_or_default() },
        }
    }
}
