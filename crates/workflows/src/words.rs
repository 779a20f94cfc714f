//! What clients ask of a workflow, and what they are told: JSON, in every protocol.
//!
//! Payloads are texts. If one is not valid UTF-8, its field has the ending `_base64`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

/// A request about a workflow.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ask {
    /// Replaces the definition. Running instances keep theirs. Reply: [`Defined`].
    Define(String),
    /// Returns the current definition. Reply: [`Defined`].
    Definition {},
    /// Starts an instance, or finds the one with this id. Reply: [`Started`].
    Start(Start),
    /// Describes an instance. Reply: [`State`].
    Show(String),
    /// Describes an instance when it does not run any more, or the time is over. Reply: [`State`].
    Wait(Wait),
    /// Lists instances in the order of their ids. Reply: [`Page`].
    List(List),
    /// Lists the instances in this state. The reply is a [`Page`], and the id after which the list
    /// continues: a page can be empty although more follow.
    ListIn(String, List),
    /// Gives a step that waits for a signal its result. Reply: [`Done`].
    Signal(Step),
    /// Gives any step that is not done its result. Reply: [`Done`].
    Complete(Step),
    /// Runs failed steps again, or one step that has not finished. Reply: [`Done`].
    Retry(Retry),
    /// Ends an instance. Results that still arrive are ignored. Reply: [`Done`].
    Cancel(Cancel),
}

/// A wait for an instance.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Wait {
    /// The id of the instance.
    pub id: String,
    /// The longest wait, up to an hour.
    pub wait_ms: u32,
    /// The XXH3 hash of the last reply, if any change of the instance should end the wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub known: Option<u64>,
}

/// The start of an instance.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Start {
    /// The id of the instance: up to 128 bytes of text.
    pub id: String,
    /// The payload of its steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<String>,
    /// The same if it is no text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input_base64: Option<String>,
    /// The tenant of its steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Their priority.
    #[serde(default, skip_serializing_if = "is_default")]
    pub priority: u8,
    /// The user who starts it, if that user may only put. The server sets this.
    #[serde(skip)]
    pub owner: Option<String>,
}

/// Earlier servers refuse fields that they do not know.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Start {
    /// The start of an instance with any payload.
    pub fn new(id: String, input: &[u8]) -> Self {
        let (input, input_base64) = fields(input);
        Self { id, input, input_base64, ..Self::default() }
    }
}

/// A step, and its result.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// The id of the instance.
    pub id: String,
    /// The name of the step.
    pub step: String,
    /// The result of the step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// The same if it is no text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_base64: Option<String>,
}

impl Step {
    /// A step with any result.
    pub fn new(id: String, step: String, result: &[u8]) -> Self {
        let (result, result_base64) = fields(result);
        Self { id, step, result, result_base64 }
    }
}

/// Which steps run again.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retry {
    /// The id of the instance.
    pub id: String,
    /// The name of the step; without it, all failed steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
}

/// The end of an instance.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cancel {
    /// The id of the instance.
    pub id: String,
    /// Whether pools also stop the steps that they have begun.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stop: bool,
}

/// Which instances to list.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct List {
    /// Only ids that sort after this one.
    #[serde(default)]
    pub after: String,
    /// Most instances to return; 0 for 100. At most 1,000.
    #[serde(default)]
    pub limit: u32,
    /// Only those that are stuck.
    #[serde(default)]
    pub stuck: bool,
}

/// The definition of a workflow.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Defined {
    /// Its version, from 1.
    pub version: u32,
    /// Its text.
    pub definition: String,
}

/// Whether an instance was started.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Started {
    /// The id of the instance.
    pub id: String,
    /// Whether this request started it; otherwise it was there.
    pub started: bool,
}

/// A request was carried out.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Done {}

/// A part of the instances.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Page {
    /// The version of the definition that new instances get.
    pub version: u32,
    /// All instances by their state.
    pub counts: Counts,
    /// The instances, without payloads and steps.
    pub instances: Vec<State>,
    /// Whether more follow.
    pub more: bool,
}

/// Numbers of instances.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Counts {
    /// Some steps are waiting or under way.
    pub running: u64,
    /// All steps are done.
    pub done: u64,
    /// A step has failed, and no other is under way.
    pub failed: u64,
    /// They were cancelled.
    pub cancelled: u64,
    /// Those of the above that do not go on by themselves.
    pub stuck: u64,
}

/// The state of an instance.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct State {
    /// The workflow.
    pub workflow: String,
    /// The id of the instance.
    pub id: String,
    /// The version of its definition.
    pub version: u32,
    /// `running`, `done`, `failed` or `cancelled`.
    pub state: String,
    /// Why it does not go on, if it is stuck.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stuck: Option<String>,
    /// When it was started, in milliseconds since 1970.
    pub started_ms: u64,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_ms: Option<u64>,
    /// What it was started with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input: Option<String>,
    /// The same if it is no text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub input_base64: Option<String>,
    /// The result of its last step, or of all steps that no other follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// The same if it is no text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_base64: Option<String>,
    /// Its steps; each follows those that it waits for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<StepState>,
}

/// The state of a step.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct StepState {
    /// Its name.
    pub name: String,
    /// The queue with its messages, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// `waiting` for other steps, `running`, `done`, `failed`, or `skipped` because an earlier step
    /// has chosen others.
    pub state: String,
    /// How often it was sent to its queue.
    pub attempts: u32,
    /// Since when it has been in this state, in milliseconds since 1970; 0 if it waits.
    pub since_ms: u64,
    /// Why it has failed, or is not in its queue yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The messages of a step with one for each item of a list, and how many are done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<(u32, u32)>,
    /// Its result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// The same if it is no text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result_base64: Option<String>,
}

/// Returns the two fields for a payload: the text, or the encoded bytes.
pub fn fields(payload: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(payload) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(STANDARD.encode(payload))),
    }
}

/// Returns a JSON object in which a field has this text, or `None` if `object` is no JSON object.
/// All other values stay as they are written.
pub fn with_field(object: &str, name: &str, text: &str) -> Option<String> {
    let text = serde_json::value::to_raw_value(text).ok()?;
    let mut fields: std::collections::BTreeMap<String, &serde_json::value::RawValue> =
        serde_json::from_str(object).ok()?;
    fields.insert(name.to_owned(), &text);
    serde_json::to_string(&fields).ok()
}

/// Returns the payload of the two fields. Without both it is empty.
pub fn payload(text: Option<&str>, base64: Option<&str>) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err("a payload is a text or base64, not both".into()),
        (text, None) => Ok(text.unwrap_or_default().into()),
        (None, Some(encoded)) => {
            STANDARD.decode(encoded).map_err(|why| format!("a payload is not base64: {why}"))
        }
    }
}
