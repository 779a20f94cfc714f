//! Describes instances to clients.

use crate::definition::Definition;
use crate::instance::{Instance, Part, Stage, Status};
use crate::results::{last_steps, outcome, result};
use crate::task::{ENCODED_BYTES, Progress, Task, Trouble};
use crate::words::{State, StepState, fields};

/// Most bytes of a description in JSON, which has to fit a frame.
const STATE_BYTES_MAX: usize = 1_040_000;
const _: () = assert!(STATE_BYTES_MAX < ringway_protocol::limits::FRAME_BYTES_MAX, "it is a reply");
/// JSON needs up to so many bytes for one byte of a text.
const ESCAPE_BYTES: usize = 6;
const NOT_SHOWN: &str = "its result is too long to be shown";

/// Describes an instance without its payloads and steps.
pub fn brief(workflow: &str, id: &str, (definition, instance): (&Definition, &Instance)) -> State {
    State {
        workflow: workflow.to_owned(),
        id: id.to_owned(),
        version: instance.version,
        state: instance.status.as_str().to_owned(),
        stuck: reason(definition, instance),
        started_ms: instance.started_ms,
        ended_ms: Some(instance.ended_ms).filter(|ended_ms| *ended_ms > 0),
        ..State::default()
    }
}

/// Describes an instance.
pub fn whole(workflow: &str, id: &str, of: (&Definition, &Instance)) -> State {
    let (definition, instance) = of;
    let (input, input_base64) = fields(&instance.input);
    let (shown, bytes) = shown_steps(of);
    let steps = (0..definition.steps.len()).map(|at| step(of, at, shown[at])).collect();
    let mut state = State { input, input_base64, steps, ..brief(workflow, id, of) };
    if instance.status == Status::Done
        && last_steps(definition, instance).into_iter().all(|at| shown[at])
        && let Some(result) = outcome(of, STATE_BYTES_MAX)
    {
        (state.result, state.result_base64) = fields(&result);
    }
    // A result can appear twice, and the other half of the room is for all else.
    if 4 * ESCAPE_BYTES * bytes > STATE_BYTES_MAX {
        shorten(&mut state);
    }
    state
}

/// Returns for each step whether its result may fit a description, and the bytes of these results.
/// The others are neither copied nor read from the disk.
pub fn shown_steps((definition, instance): (&Definition, &Instance)) -> (Vec<bool>, usize) {
    let steps = &instance.steps[..definition.steps.len()];
    let held = steps.iter().map(|step| step.tasks.iter().map(|it| it.text.len()).sum::<usize>());
    let mut bytes = Vec::from_iter(held);
    for shed in &instance.shed {
        if let Some(Part::Task(at, _)) = Part::from_number(shed.part)
            && let Some(bytes) = bytes.get_mut(usize::from(at))
        {
            *bytes += (shed.length as usize).saturating_sub(ENCODED_BYTES);
        }
    }
    let mut order = Vec::from_iter((0..steps.len()).filter(|at| steps[*at].stage == Stage::Done));
    order.sort_by_key(|at| bytes[*at]);
    let (mut shown, mut sum) = (vec![false; steps.len()], 0);
    for at in order {
        sum += bytes[at];
        shown[at] = sum <= STATE_BYTES_MAX;
    }
    // The result of the instance is left out last.
    if sum > STATE_BYTES_MAX && instance.status == Status::Done {
        let last = last_steps(definition, instance);
        let fits = last.iter().map(|at| bytes[*at]).sum::<usize>() <= STATE_BYTES_MAX;
        last.into_iter().for_each(|at| shown[at] |= fits);
    }
    let sum = bytes.iter().zip(&shown).filter(|it| *it.1).map(|it| it.0).sum();
    (shown, sum)
}

/// Leaves the longest results out until a description fits a frame, that of the instance last.
fn shorten(state: &mut State) {
    fn bytes(value: &impl serde::Serialize) -> usize {
        serde_json::to_vec(value).expect("texts are written to memory").len()
    }
    let mut total = bytes(state);
    let mut done = Vec::from_iter(state.steps.iter_mut().filter(|step| step.state == "done"));
    done.sort_by_cached_key(bytes);
    while total > STATE_BYTES_MAX
        && let Some(step) = done.pop()
    {
        total -= bytes(step);
        (step.result, step.result_base64, step.reason) = (None, None, Some(NOT_SHOWN.into()));
        total += bytes(step);
    }
    if total > STATE_BYTES_MAX {
        (state.result, state.result_base64) = (None, None);
    }
}

fn step((definition, instance): (&Definition, &Instance), at: usize, is_shown: bool) -> StepState {
    let (step, state) = (&definition.steps[at], &instance.steps[at]);
    let (mut result_fields, mut reason) = ((None, None), state.tasks.iter().find_map(obstacle));
    if state.stage == Stage::Done {
        match is_shown.then(|| result((definition, instance), at, STATE_BYTES_MAX)).flatten() {
            Some(result) => result_fields = fields(&result),
            None => reason = Some(NOT_SHOWN.into()),
        }
    }
    let done = state.tasks.iter().filter(|task| task.progress == Progress::Done).count();
    StepState {
        name: step.name.clone(),
        queue: step.work.queue().map(Into::into),
        state: state.stage.as_str().to_owned(),
        attempts: state.tasks.iter().map(|task| task.attempt).max().unwrap_or(0),
        since_ms: if state.stage == Stage::Waiting { 0 } else { state.since_ms },
        reason,
        items: step.each.map(|_| (state.tasks.len() as u32, done as u32)),
        result: result_fields.0,
        result_base64: result_fields.1,
    }
}

/// Returns why an instance does not continue, if it does not do so by itself.
pub fn reason(definition: &Definition, instance: &Instance) -> Option<String> {
    let (place, _) = instance.tasks().find(|(_, task)| is_stuck(instance.status, task))?;
    named_obstacle(definition, instance, place)
}

/// Returns the name and the error of the first of some steps whose failure is caught.
pub fn failure(
    (definition, instance): (&Definition, &Instance),
    mut steps: impl Iterator<Item = usize>,
) -> Option<String> {
    let at = steps.find(|at| instance.steps[*at].stage == Stage::Caught)?;
    let task = instance.steps[at].tasks.iter().position(|it| it.progress == Progress::Caught)?;
    named_obstacle(definition, instance, (at, task))
}

/// Returns the obstacle of a task, after the name of its step. One of several items has its index
/// at the end, as `flow complete` reads it.
fn named_obstacle(
    definition: &Definition,
    instance: &Instance,
    (at, task): (usize, usize),
) -> Option<String> {
    let (step, tasks) = (definition.steps.get(at), &instance.steps[at].tasks);
    let (name, obstacle) = (step.map_or("end", |step| &step.name), obstacle(&tasks[task])?);
    let is_item = step.is_some() && tasks.len() > 1;
    let item = if is_item { format!(" (item {name}.{task})") } else { String::new() };
    Some(format!("{name}: {obstacle}{item}"))
}

/// Returns true if a task makes its instance stuck.
pub fn is_stuck(status: Status, task: &Task) -> bool {
    task.trouble.is_some()
        || task.progress == Progress::Refused
        || task.progress == Progress::Failed && status.is_open()
}

fn obstacle(task: &Task) -> Option<String> {
    Some(match (task.trouble, task.progress) {
        (Some(Trouble::Gone), _) => "its message has ended without a result: it was purged, \
            removed, moved, dropped, only acknowledged or lost from memory, or its queue was \
            deleted"
            .into(),
        (Some(Trouble::Paused), _) => "its queue is paused".into(),
        (Some(Trouble::Stopped), _) => "the workflow is paused".into(),
        (Some(Trouble::Undefined), _) => "the workflow that it starts is not defined".into(),
        (Some(Trouble::ChildStuck), _) => "the instance that it has started is stuck".into(),
        (None, Progress::Refused | Progress::Failed | Progress::Caught) => {
            String::from_utf8_lossy(&task.text).into()
        }
        (None, Progress::Held | Progress::Recalled) => {
            "it is held back until the server has memory and disk for its result".into()
        }
        (None, _) => return None,
    })
}
