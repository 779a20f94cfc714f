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

/// The end of the payload that calls a task.
pub const CALL_END: &[u8] = b"]}";

/// Returns the items of the result of a step without items, which must be a list. A text is passed
/// as its characters, every other item as it is written. With `as_json`, so does a text.
pub fn items(
    definition: &Definition,
    instance: &Instance,
    step: usize,
    as_json: bool,
) -> Result<Vec<Vec<u8>>, String> {
    let (list, name) = (single_result(instance, step), &definition.steps[step].name);
    // The cause may quote the whole result.
    let items = list_in(list).map_err(|why| {
        format!("the result of step '{name}' is no list in JSON: {:.200}", why.to_string())
    })?;
    items.into_iter().map(|it| item(name, it.get().as_bytes(), as_json)).collect()
}

/// Returns an item of the result of the step with this name as a payload.
pub fn item(name: &str, json: &[u8], as_json: bool) -> Result<Vec<u8>, String> {
    if as_json || !json.starts_with(b"\"") {
        return Ok(json.into());
    }
    serde_json::from_slice(json)
        .map(String::into_bytes)
        .map_err(|why| format!("a text in the result of step '{name}' is invalid: {why}"))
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

/// Returns the exact length of the list of a step's results, unless it is more than `bytes_max`.
pub fn list_bytes(instance: &Instance, step: usize, bytes_max: usize) -> Option<usize> {
    if result_bytes(instance, step) > bytes_max {
        return None;
    }
    let (tasks, mut item) = (&instance.steps[step].tasks, Vec::new());
    let punctuation = 1 + tasks.len().max(1);
    tasks.iter().try_fold(punctuation, |bytes, task| {
        item.clear();
        append_item(&mut item, task);
        Some(bytes + item.len()).filter(|it| *it <= bytes_max)
    })
}

/// Returns the tasks that have the result of a step.
pub fn done_tasks(instance: &Instance, step: usize) -> &[Task] {
    let state = &instance.steps[step];
    // Other steps may have an error, or a result that came before they were skipped.
    if state.stage == Stage::Done { &state.tasks } else { &[] }
}

fn single_result(instance: &Instance, step: usize) -> &[u8] {
    done_tasks(instance, step).first().map_or(&[], |task| &task.text)
}

/// Returns the result of a step, unless it has more than `bytes_max`. With a message for each item,
/// it is the list of their results.
pub fn result<'a>(
    (definition, instance): (&Definition, &'a Instance),
    step: usize,
    bytes_max: usize,
) -> Option<Cow<'a, [u8]>> {
    if definition.steps[step].each.is_none() {
        return Some(single_result(instance, step))
            .filter(|it| it.len() <= bytes_max)
            .map(Into::into);
    }
    let tasks = done_tasks(instance, step);
    if !tasks.is_empty() && result_bytes(instance, step) > bytes_max {
        return None;
    }
    let mut list = vec![b'['];
    for (index, task) in tasks.iter().enumerate() {
        list.extend((index > 0).then_some(b','));
        append_item(&mut list, task);
        if list.len() >= bytes_max {
            return None;
        }
    }
    list.push(b']');
    Some(list.into())
}

/// Appends the result of an item as JSON.
pub fn append_item(out: &mut Vec<u8>, Task { progress, text, .. }: &Task) {
    let json = match progress {
        Progress::Caught => Json::Error { error: String::from_utf8_lossy(text).into() },
        _ => Json::of(text),
    };
    serde_json::to_writer(out, &json).expect("texts are written to memory");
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
/// it is an object with their results. Returns `None` if it has more than `bytes_max`.
pub fn outcome(of: (&Definition, &Instance), bytes_max: usize) -> Option<Vec<u8>> {
    let last = last_steps(of.0, of.1);
    if let [last] = last[..] {
        return result(of, last, bytes_max).map(Cow::into_owned);
    }
    let (mut results, mut left) = (std::collections::BTreeMap::new(), bytes_max);
    for at in last {
        let result = result(of, at, left)?;
        left = left.saturating_sub(result.len());
        results.insert(&of.0.steps[at].name, Json::of(&result));
    }
    let object = serde_json::to_vec(&results).expect("texts are written to memory");
    Some(object).filter(|it| it.len() <= bytes_max)
}

/// Returns the payload that calls a task of `ringway.Tasks` with one argument, or with none for an
/// empty payload.
pub fn call_of(task: &str, payload: &[u8]) -> Vec<u8> {
    let mut call = call_start(task);
    if !payload.is_empty() {
        serde_json::to_writer(&mut call, &Json::of(payload)).expect("texts are written to memory");
    }
    call.extend(CALL_END);
    call
}

/// Returns the part of that payload before its argument.
pub fn call_start(task: &str) -> Vec<u8> {
    format!(r#"{{"task":{},"args":["#, serde_json::Value::from(task)).into_bytes()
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
