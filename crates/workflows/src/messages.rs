//! The messages that steps become, and those that tell the end of an instance.
//!
//! A step's message names the queue of the workflow as `ringway-reply-to`, so any worker that
//! answers requests can do it. `ringway-correlation` says to which task the answer belongs:
//! `ID/STEP/ATTEMPT/TASK`. `ringway-run` has the time at which the instance began, since a later
//! instance can have the same id.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use ringway_protocol::limits::{ATTRIBUTES_BYTES_MAX, PAYLOAD_BYTES_MAX};
use ringway_protocol::record::{
    ATTEMPTS, CAUGHT, CORRELATION, FINAL, ID, PART, REPEATS, REPLY_TO, RUN, TASK, TENANT, TIMEOUT,
};
use ringway_protocol::{Attribute, record};

use crate::SUFFIX;
use crate::advance::Now;
use crate::definition::{At, Definition, Step};
use crate::earlier::{Earlier, OMITTED};
use crate::headers::HEADER_BYTES;
use crate::instance::{Caller, Instance, Origin, Status};
use crate::long::LongPayload;
use crate::results::{append_item, call_of, done_tasks, item, items, moment_in, outcome, result};
use crate::show::{failure, reason};

/// Longest id of an instance.
pub const ID_BYTES_MAX: usize = 128;
/// The error of a cancelled instance, and of its steps.
pub const CANCELLED: &[u8] = b"the workflow was cancelled";
/// Instances that may start each other at once, without other work or a delay between them.
const NESTED_MAX: u32 = 16;
/// The header that tells a step which failure it follows, and the most bytes of its value.
const FAILURE: &str = "ringway-failure";
const FAILURE_BYTES_MAX: usize = 500;
/// Bytes of an attribute besides its value, and of the one that refers to a blob.
const ATTRIBUTE_BYTES: usize = 3;
const BLOB_BYTES: usize = ATTRIBUTE_BYTES + 16;
/// Why a step fails whose payload cannot be a blob.
const TOO_LONG: &str = "its message would be longer than 64 KiB";

/// Returns true if an instance can have this id.
pub fn is_id(id: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&id.len()) && !id.chars().any(char::is_control)
}

/// Where a message goes, and the message as a record.
pub struct Outgoing {
    pub queue: String,
    pub record: Vec<u8>,
    /// The payload, if it is too long for the record.
    pub long: Option<LongPayload>,
    /// Whether it goes to the caller of the instance.
    pub is_answer: bool,
}

/// The lists of which each item gets a message, by the step that has the list as its result. They
/// are read once for several messages.
pub type Lists = BTreeMap<(usize, bool), Vec<Vec<u8>>>;

/// Returns until when an attempt waits before it is sent, by the monotonic clock and by the wall
/// clock, of which one is 0. Fails if the result that should be its time is none.
pub fn wait(
    (definition, instance): (&Definition, &Instance),
    at: usize,
    attempt: u32,
    now: Now,
) -> Result<Option<(u64, u64)>, String> {
    let Some(step) = definition.steps.get(at) else { return Ok(None) };
    let at_ms = match step.at {
        Some(At::Ms(at_ms)) => at_ms,
        Some(At::Result(step)) => {
            let time = result((definition, instance), step, PAYLOAD_BYTES_MAX);
            moment_in(&time.ok_or("the result with its time is longer than 64 KiB")?)?
        }
        None => 0,
    };
    let delay_ms = if attempt == 1 { step.delay_ms } else { step.pause_before(attempt) };
    if at_ms > now.wall_ms {
        return Ok(Some((0, at_ms)));
    }
    Ok((delay_ms > 0).then_some((now.ms + delay_ms, 0)))
}

/// Returns the payload of a task, or `None` if that is a list of results with more than
/// `bytes_max`.
pub fn payload(
    (definition, instance): (&Definition, &Instance),
    (at, task): (usize, usize),
    bytes_max: usize,
    lists: &mut Lists,
) -> Result<Option<Vec<u8>>, String> {
    const SHORTER: &str = "the list has become shorter";
    let step = &definition.steps[at];
    // A task has to tell the text "3" from the number.
    let as_json = step.task.is_some() || step.has_json_items;
    let has_items = |at: usize| definition.steps[at].each.is_some();
    Ok(match (step.each, step.input) {
        (Some(list), _) if has_items(list) => {
            let mut json = Vec::new();
            append_item(&mut json, done_tasks(instance, list).get(task).ok_or(SHORTER)?);
            Some(item(&definition.steps[list].name, &json, as_json)?)
        }
        (Some(list), _) => {
            let items = match lists.entry((list, as_json)) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(items(definition, instance, list, as_json)?),
            };
            Some(items.get(task).ok_or(SHORTER)?.clone())
        }
        (None, Some(from)) => {
            let bytes_max = if has_items(from) { bytes_max } else { usize::MAX };
            result((definition, instance), from, bytes_max).map(Into::into)
        }
        (None, None) => Some(instance.input.to_vec()),
    })
}

/// Returns the payload of a task's message with its trailer, or else the long payload that it needs
/// for these.
fn contents(
    of: (&Definition, &Instance),
    place: (usize, usize),
    mut trailer: LongPayload,
    trailer_bytes: usize,
    lists: &mut Lists,
) -> Result<(Vec<u8>, Option<LongPayload>), String> {
    let (step, mut long) = (&of.0.steps[place.0], LongPayload::default());
    match (payload(of, place, PAYLOAD_BYTES_MAX, lists)?, step.task.as_deref()) {
        (None, task) => long = LongPayload::join(of.1, step.input.ok_or(TOO_LONG)?, task),
        (Some(mut payload), task) => {
            task.into_iter().for_each(|name| payload = call_of(name, &payload));
            if payload.len() + trailer_bytes <= PAYLOAD_BYTES_MAX {
                payload.extend(trailer.next_piece(of.1));
                return Ok((payload, None));
            }
            long.add_bytes(payload);
        }
    }
    long.append(trailer);
    // An instance does not take a blob as its input.
    if step.starts_workflow() { Err(TOO_LONG.into()) } else { Ok((Vec::new(), Some(long))) }
}

/// Returns the message for a task that is due. Fails with the reason why there can be none.
pub fn message(
    (definition, instance): (&Definition, &Instance),
    id: &str,
    flow: &str,
    (at, task): (usize, usize),
    lists: &mut Lists,
) -> Result<Outgoing, String> {
    let Some(step) = definition.steps.get(at) else {
        return end(definition, instance, task, id, flow);
    };
    let attempt = instance.steps[at].tasks[task].attempt;
    let correlation = correlation(id, step, attempt, task);
    let (run, child) = (run(instance), step.starts_workflow());
    if child && nesting(step, id) > NESTED_MAX {
        return Err(format!(
            "{NESTED_MAX} instances have started each other at once: is this a loop?"
        ));
    }
    let child = child.then(|| child_id((definition, instance), id, flow, (at, task), attempt));
    let mut attributes = vec![
        Attribute::Header { name: CORRELATION, value: correlation.as_bytes() },
        Attribute::Header { name: REPLY_TO, value: flow.as_bytes() },
        Attribute::Header { name: RUN, value: run.as_bytes() },
    ];
    let Origin { tenant, priority, .. } = instance.origin();
    // The workflow makes the further attempts, so the queue must not multiply them.
    let retries = step.retries.filter(|_| child.is_none());
    let failure = failure((definition, instance), step.after_failure.iter().copied());
    let failure = failure.as_deref().map(|it| shortened(it, FAILURE_BYTES_MAX).as_bytes());
    let time_limit = time_limit(step);
    let headers = [
        (TENANT, Some(tenant.as_bytes()).filter(|it| !it.is_empty())),
        (TASK, step.task.as_deref().map(str::as_bytes)),
        (ATTEMPTS, retries.map(|_| &b"1"[..])),
        (REPEATS, retries.filter(|retries| attempt <= *retries).map(|_| &b"1"[..])),
        (CAUGHT, (child.is_none() && definition.handles_failure_of(at)).then_some(b"1")),
        (TIMEOUT, time_limit.as_deref().map(str::as_bytes)),
        (FAILURE, failure),
    ];
    let headers = headers.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let own = step.headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    attributes.extend(headers.chain(own).map(|(name, value)| Attribute::Header { name, value }));
    let priority = step.priority.unwrap_or(*priority);
    attributes.extend((priority > 0).then_some(Attribute::Priority(priority)));
    let bytes = |attribute: &Attribute<'_>| match attribute {
        Attribute::Header { name, value } => HEADER_BYTES + name.len() + value.len(),
        _ => ATTRIBUTE_BYTES + 1,
    };
    let used = attributes.iter().map(bytes).sum::<usize>() + BLOB_BYTES;
    // An instance gets only the payload of its message.
    let Earlier { headers, trailer, trailer_bytes } = match &child {
        None => Earlier::of((definition, instance), at, ATTRIBUTES_BYTES_MAX.saturating_sub(used))?,
        Some(_) => Earlier::default(),
    };
    let (payload, long) =
        contents((definition, instance), (at, task), trailer, trailer_bytes, lists)?;
    attributes.extend(headers.iter().map(|(name, value)| Attribute::Header { name, value }));
    attributes.extend(child.as_ref().map(|child| Attribute::Key(child.as_bytes())));
    let queue = step.work.queue().ok_or("the step has no queue")?;
    Ok(Outgoing { long, ..write(queue, &attributes, &payload)? })
}

/// Returns the `timeout` of a step as the time limit of its jobs, if workers may interrupt them
/// and the step has no other limit.
fn time_limit(step: &Step) -> Option<String> {
    let is_limit = step.stops && step.timeout_ms > 0 && !step.starts_workflow();
    (is_limit && step.headers.iter().all(|it| it.0 != TIMEOUT)).then(|| step.timeout_ms.to_string())
}

/// Returns the beginning of a text.
fn shortened(text: &str, bytes: usize) -> &str {
    &text[..(0..=bytes).rfind(|end| text.is_char_boundary(*end)).unwrap_or(0)]
}

/// Returns the value of `ringway-correlation` for an attempt.
pub fn correlation(id: &str, step: &Step, attempt: u32, task: usize) -> String {
    format!("{id}/{}/{attempt}/{task}", step.name)
}

/// Returns a number by which the message of an attempt is recognized, from its headers
/// `ringway-reply-to`, `ringway-correlation` and `ringway-run`.
pub fn fingerprint(headers: [&[u8]; 3]) -> u64 {
    headers.iter().fold(0, |seed, header| xxhash_rust::xxh3::xxh3_64_with_seed(header, seed))
}

/// Returns the value of `ringway-run` for an instance.
pub fn run(instance: &Instance) -> String {
    format!("{:x}", instance.started_ms)
}

/// Returns the run of the parent and the nesting from the end of a child's id.
fn of_parent(id: &str) -> Option<(&str, u32)> {
    let (run, nesting) = id.rsplit_once('@')?.1.split_once('+')?;
    Some((run, nesting.parse().ok()?))
}

/// Returns how many instances in a row have started each other at once, if a step of the instance
/// with this id starts the next one.
fn nesting(step: &Step, id: &str) -> u32 {
    let is_at_once = step.is_first() && step.delay_ms == 0;
    let before = of_parent(id).filter(|_| is_at_once).map_or(0, |(_, nesting)| nesting);
    before.saturating_add(1)
}

/// Returns the id of the instance that an attempt starts:
/// `PARENT:ID/STEP/ATTEMPT/TASK@RUN+NESTING`. If that is too long, a hash replaces a part of it.
pub fn child_id(
    (definition, instance): (&Definition, &Instance),
    id: &str,
    flow: &str,
    (at, task): (usize, usize),
    attempt: u32,
) -> String {
    let (parent, step) = (flow.strip_suffix(SUFFIX).unwrap_or(flow), &definition.steps[at]);
    let place = format!("{parent}:{id}/{}/{attempt}/{task}", step.name);
    let ending = format!("@{}+{}", run(instance), nesting(step, id));
    let room = ID_BYTES_MAX - ending.len();
    if place.len() <= room {
        return place + &ending;
    }
    let hash = xxhash_rust::xxh3::xxh3_64(place.as_bytes());
    format!("{}~{hash:016x}{ending}", shortened(&place, room - 17))
}

/// Bytes that the headers of most messages fit, so that a record is allocated once.
const USUAL_HEADERS_BYTES: usize = 256;

fn write(queue: &str, attributes: &[Attribute<'_>], payload: &[u8]) -> Result<Outgoing, String> {
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(TOO_LONG.into());
    }
    let mut bytes = Vec::with_capacity(USUAL_HEADERS_BYTES + payload.len());
    record::write(&mut bytes, attributes, payload);
    Ok(Outgoing { queue: queue.to_owned(), record: bytes, long: None, is_answer: false })
}

/// Returns the message that tells the end of an instance: to its caller if `task` is 0, otherwise
/// to the queue of finished instances.
fn end(
    definition: &Definition,
    instance: &Instance,
    task: usize,
    id: &str,
    flow: &str,
) -> Result<Outgoing, String> {
    const TOO_LONG: &[u8] = b"the result is longer than 64 KiB";
    let (mut payload, mut has_failed) = match instance.status {
        Status::Done => outcome((definition, instance), PAYLOAD_BYTES_MAX)
            .map_or_else(|| (TOO_LONG.to_vec(), true), |result| (result, false)),
        Status::Cancelled => {
            // Otherwise a client has cancelled it, and its parent must not start another one.
            let steps = &instance.steps[..definition.steps.len()];
            let has_run = steps.iter().all(|step| step.stage.is_over());
            let failure = failure((definition, instance), 0..steps.len()).filter(|_| has_run);
            (failure.map_or(CANCELLED.to_vec(), String::into_bytes), true)
        }
        _ => (reason(definition, instance).unwrap_or_default().into_bytes(), true),
    };
    if payload.len() > PAYLOAD_BYTES_MAX {
        (payload, has_failed) = (TOO_LONG.to_vec(), true);
    }
    if task == 0 {
        return answer(
            instance.caller.as_ref().ok_or("there is no caller")?,
            id,
            has_failed,
            &payload,
        );
    }
    let workflow = flow.strip_suffix(SUFFIX).unwrap_or(flow);
    let mut attributes = vec![
        Attribute::Key(id.as_bytes()),
        Attribute::Header { name: "ringway-workflow", value: workflow.as_bytes() },
        Attribute::Header { name: "ringway-state", value: instance.status.as_str().as_bytes() },
    ];
    let queue = definition.finished.as_deref().ok_or("there is no queue for it")?;
    if queue.ends_with(SUFFIX) {
        // So it starts one instance, also if it is sent again after a restart.
        attributes.push(Attribute::Header { name: ID, value: id.as_bytes() });
    }
    if has_failed && instance.status == Status::Done {
        attributes.push(Attribute::Header { name: OMITTED, value: b"result" });
    }
    write(queue, &attributes, &payload)
}

/// Returns the answer for the caller of the instance with this id: a result or an error.
pub fn answer(
    caller: &Caller,
    id: &str,
    has_failed: bool,
    payload: &[u8],
) -> Result<Outgoing, String> {
    let mut attributes = vec![Attribute::Header { name: CORRELATION, value: &caller.correlation }];
    let run = of_parent(id).map(|(run, _)| run.as_bytes());
    attributes.extend(run.map(|value| Attribute::Header { name: RUN, value }));
    attributes.extend(has_failed.then_some(Attribute::Header { name: PART, value: b"failed" }));
    let is_final = run.is_some() && has_failed && payload == CANCELLED;
    attributes.extend(is_final.then_some(Attribute::Header { name: FINAL, value: b"1" }));
    Ok(Outgoing { is_answer: true, ..write(&caller.queue, &attributes, payload)? })
}
