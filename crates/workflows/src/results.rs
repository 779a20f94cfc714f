//! The results of steps, as later steps and the caller of an instance get them. JSON is never
//! converted to numbers and back, so every value keeps its digits.

use std::borrow::Cow;

use serde::Serialize;
use serde_json::value::RawValue;

use crate::definition::Definition;
use crate::instance::{Instance, Stage};
use crate::words::fields;

/// Returns the items of the result of a step, which must be a list. A text is passed as its
/// characters, every other item as it is written. With `as_json`, so does a text.
pub fn items(
    definition: &Definition,
    instance: &Instance,
    (step, as_json): (usize, bool),
) -> Result<Vec<Vec<u8>>, String> {
    let (list, name) = (result(definition, instance, step), &definition.steps[step].name);
    let list = list.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&list);
    let items: Vec<&RawValue> = serde_json::from_slice(list)
        .map_err(|why| format!("the result of step '{name}' is no list in JSON: {why}"))?;
    let item = |item: &RawValue| match item.get() {
        text if text.starts_with('"') && !as_json => serde_json::from_str(text)
            .map(String::into_bytes)
            .map_err(|why| format!("a text in the result of step '{name}' is invalid: {why}")),
        other => Ok(other.into()),
    };
    items.into_iter().map(item).collect()
}

/// Returns the result of a step. With a message for each item, it is the list of their results.
pub fn result<'a>(definition: &Definition, instance: &'a Instance, step: usize) -> Cow<'a, [u8]> {
    let state = &instance.steps[step];
    if definition.steps[step].each.is_none() {
        return Cow::Borrowed(state.tasks.first().map_or(&[][..], |task| &task.text));
    }
    let results: Vec<Json> = state.tasks.iter().map(|task| Json::of(&task.text)).collect();
    Cow::Owned(serde_json::to_vec(&results).expect("texts are written to memory"))
}

/// Returns the result of an instance: that of its last step. If several steps are the last ones,
/// it is an object with their results.
pub fn outcome(definition: &Definition, instance: &Instance) -> Vec<u8> {
    let is_done = |at: &usize| instance.steps[*at].stage == Stage::Done;
    let has_next = |at: &usize| definition.steps.iter().any(|step| step.after.contains(at));
    let all = 0..definition.steps.len();
    let last: Vec<usize> = all.filter(|at| is_done(at) && !has_next(at)).collect();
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
/// is no text.
#[derive(Serialize)]
#[serde(untagged)]
enum Json {
    Raw(Box<RawValue>),
    Text(String),
    Bytes { base64: String },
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
