//! `ringway flow`: workflows by hand and from scripts. Their steps are messages of queues.

mod start;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use ringway_client::{Code, WORKFLOW_SUFFIX, Workflow, WorkflowList, WorkflowState};
use ringway_command::remedy::failure;
use ringway_operator::instances_in;
use ringway_shell::input::payload;
use ringway_shell::moment::Moment;
use ringway_shell::{Session, SessionArguments, in_session};
use serde_json::json;

pub use self::start::print_result;
use crate::failure::{Failure, Outcome};
use crate::operate::{Remote, finish};
use crate::output::print;
use crate::output::{one_line, print_rows};
use crate::terminal;
use crate::text;

const EXAMPLES: &str = "\
Examples:
  ringway flow define order.toml                  checks and stores the workflow `order`
  ringway flow start order --id 4711 '{\"sum\": 7}'
  ringway flow show 4711                          its steps, attempts, times and results
  ringway flow ls                                 all workflows; ls order: its instances
  ringway flow ls --stuck                         what needs you, and why
  ringway flow retry 4711                         runs failed steps again
  ringway flow signal 4711 approved yes           a step with `signal = true` gets its result
  ringway flow cancel 4711

docs/workflows.md describes definitions.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct FlowArguments {
    #[command(flatten)]
    session: SessionArguments,

    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Check a definition and store it; running instances keep theirs
    Define {
        /// File with the steps, in TOML; `-` for stdin
        file: PathBuf,
        /// Name of the workflow [default: that of the file, without its ending]
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
    },
    /// Start an instance, or find the one with this id and input
    Start(start::StartArguments),
    /// Show the steps of an instance, with attempts, times and results
    Show(Instance),
    /// List workflows, or the instances of one
    Ls {
        /// Name of the workflow
        workflow: Option<String>,
        /// Only instances that do not go on by themselves, with the reason
        #[arg(long)]
        stuck: bool,
        /// Only instances in this state
        #[arg(long, value_parser = ["running", "done", "failed", "cancelled"])]
        state: Option<String>,
    },
    /// Run failed steps again, or one step that has failed or is under way
    Retry {
        #[command(flatten)]
        instance: Instance,
        /// Name of the step
        step: Option<String>,
    },
    /// End an instance; results that still arrive are ignored
    Cancel {
        #[command(flatten)]
        instance: Instance,
        /// Let pools also stop the steps that they have begun
        #[arg(long)]
        stop: bool,
    },
    /// Give a step that waits for a signal its result
    Signal(StepResult),
    /// Give any step its result, for example one that has failed
    Complete(StepResult),
}

#[derive(Args)]
struct Instance {
    /// Id of the instance
    id: String,
    /// Name of its workflow, if several have an instance with this id
    #[arg(long, value_name = "NAME")]
    workflow: Option<String>,
}

#[derive(Args)]
struct StepResult {
    #[command(flatten)]
    instance: Instance,
    /// Name of the step; STEP.3 is one item of a step with `each`, counted from 0
    step: String,
    /// Its result; `-` for stdin
    #[arg(default_value = "", allow_negative_numbers = true)]
    result: OsString,
}

/// Carries out one verb.
pub fn run(arguments: FlowArguments) -> Outcome {
    let FlowArguments { session, verb } = arguments;
    in_session(session, |session| match &verb {
        Verb::Define { file, name } => define(session, file, name.as_deref()),
        Verb::Start(arguments) => start::run(session, arguments),
        Verb::Show(instance) => show(session, &find(session, instance)?.1),
        Verb::Ls { workflow: Some(workflow), stuck, state } => {
            instances(session, &[workflow], *stuck, state.as_deref())
        }
        Verb::Ls { workflow: None, stuck: false, state: None } => list(session),
        Verb::Ls { workflow: None, stuck, state } => {
            let all = workflows(session)?;
            session.warn_if_incomplete();
            instances(session, &all.iter().collect::<Vec<_>>(), *stuck, state.as_deref())
        }
        Verb::Retry { instance, step } => {
            let workflow = workflow_of(session, instance)?;
            workflow.retry(&instance.id, step.as_deref()).map_err(failure)?;
            session.answer(&json!({ "retried": instance.id }), "its steps run again")
        }
        Verb::Cancel { instance, stop } => {
            let end = if *stop { Workflow::stop } else { Workflow::cancel };
            end(&workflow_of(session, instance)?, &instance.id).map_err(failure)?;
            session.answer(&json!({ "cancelled": instance.id }), "it was cancelled")
        }
        Verb::Signal(given) => settle(session, given, true),
        Verb::Complete(given) => settle(session, given, false),
    })
}

fn define(session: &mut Session, file: &std::path::Path, name: Option<&str>) -> Outcome {
    let is_stdin = file.as_os_str() == "-";
    let text = match is_stdin {
        true => text::decode(payload(file.as_os_str())?)
            .ok_or_else(|| Failure::usage("stdin is no text", "write it as UTF-8"))?,
        false => text::read(file).map_err(|why| {
            let sentence = format!("{} cannot be read: {why}", file.display());
            Failure::usage(sentence, "name a file with the steps")
        })?,
    };
    let of_file = file.file_stem().and_then(|name| name.to_str()).filter(|_| !is_stdin);
    let Some(name) = name.or(of_file) else {
        return Err(Failure::usage("the workflow has no name", "write --name NAME"));
    };
    let version = session.client.workflow(name).define(&text).map_err(failure)?;
    let sentence = format!("{name} is defined, version {version}");
    session.answer(&json!({ "workflow": name, "version": version }), &sentence)
}

/// Explains that a workflow does not exist.
pub fn no_workflow(name: &str) -> impl Fn(ringway_client::Error) -> Failure {
    move |error| match error.code() {
        Some(Code::NoSuchQueue) => Failure::failed(
            format!("there is no workflow {name}"),
            "define it with `ringway flow define FILE`, or see `ringway flow ls`",
        ),
        _ => failure(error),
    }
}

/// Returns the names of all workflows.
fn workflows(session: &Session) -> Result<Vec<String>, Failure> {
    let queues = session.client.list("").map_err(failure)?;
    let names = queues.iter().filter_map(|queue| {
        // A client removes the suffix once, so a name that has it twice must stay whole.
        let name = queue.name.strip_suffix(WORKFLOW_SUFFIX)?;
        Some(if name.ends_with(WORKFLOW_SUFFIX) { &*queue.name } else { name })
    });
    let mut names: Vec<String> = names.map(Into::into).collect();
    names.sort();
    Ok(names)
}

/// Finds an instance in its workflow, or in all of them.
fn find(session: &Session, wanted: &Instance) -> Result<(Workflow, WorkflowState), Failure> {
    let names = match &wanted.workflow {
        Some(name) => vec![name.clone()],
        None => workflows(session)?,
    };
    let mut found = Vec::new();
    for name in &names {
        let workflow = session.client.workflow(name);
        match workflow.state(&wanted.id) {
            Ok(state) => found.push((workflow, state)),
            Err(why) if why.code() == Some(Code::NoSuchInstance) => {}
            Err(why) => return Err(no_workflow(name)(why)),
        }
    }
    if found.len() > 1 {
        let names: Vec<&str> = found.iter().map(|(_, state)| state.workflow.as_str()).collect();
        let sentence = format!("{} have an instance {}", names.join(" and "), wanted.id);
        return Err(Failure::usage(sentence, "name one with --workflow"));
    }
    if found.is_empty() && wanted.workflow.is_none() {
        session.check_complete()?;
    }
    found.pop().ok_or_else(|| {
        let sentence = format!("no workflow has an instance {}", wanted.id);
        Failure::failed(sentence, Code::NoSuchInstance.remedy()).named("NoSuchInstance")
    })
}

/// Returns the workflow of an instance. A user who may only put can name it, but cannot search.
fn workflow_of(session: &Session, wanted: &Instance) -> Result<Workflow, Failure> {
    let named = wanted.workflow.as_ref().map(|name| session.client.workflow(name));
    let is_hidden =
        |it: &Workflow| it.state(&wanted.id).is_err_and(|why| why.code() == Some(Code::Forbidden));
    named.filter(is_hidden).map_or_else(|| Ok(find(session, wanted)?.0), Ok)
}

fn settle(session: &mut Session, given: &StepResult, is_signal: bool) -> Outcome {
    let StepResult { instance, step, result } = given;
    let (workflow, result) = (workflow_of(session, instance)?, payload(result)?);
    match is_signal {
        true => workflow.signal(&instance.id, step, &result),
        false => workflow.complete(&instance.id, step, &result),
    }
    .map_err(failure)?;
    session.answer(&json!({ "id": instance.id, "step": step }), &format!("{step} has its result"))
}

/// A result for a table.
pub fn result(text: &Option<String>, base64: &Option<String>) -> String {
    match base64 {
        Some(encoded) => format!("base64:{encoded}"),
        None => one_line(text.as_deref().unwrap_or_default().as_bytes()),
    }
}

fn moment(ms: u64) -> String {
    if ms == 0 { String::new() } else { Moment::of_ms(ms).to_string() }
}

fn show(session: &Session, state: &WorkflowState) -> Outcome {
    if session.json {
        return session.document(&json!(state));
    }
    let WorkflowState { workflow, id, version, state: how, started_ms, .. } = state;
    let id = terminal::line(id);
    let mut head = format!("{workflow} {id}: {how}, started {}", moment(*started_ms));
    if let Some(ended_ms) = state.ended_ms {
        head += &format!(", ended {}", moment(ended_ms));
    }
    head += &format!(", version {version}\n");
    if let Some(why) = &state.stuck {
        head += &format!("stuck: {}\n", one_line(why.as_bytes()));
    }
    print(head.as_bytes())?;
    let rows = state.steps.iter().map(|step| {
        let text = match (&step.reason, step.items) {
            (Some(why), _) => one_line(why.as_bytes()),
            (None, Some((all, done))) if done < all => format!("{done} of {all} are done"),
            _ => result(&step.result, &step.result_base64),
        };
        let queue = step.queue.clone().unwrap_or_default();
        vec![
            step.name.clone(),
            queue,
            step.state.clone(),
            moment(step.since_ms),
            text,
            step.attempts.to_string(),
        ]
    });
    print_rows(&["step", "queue", "state", "since", "result", "attempts"], 5, rows)
}

fn instances(
    session: &mut Session,
    names: &[&String],
    stuck: bool,
    state: Option<&str>,
) -> Outcome {
    let mut found = Vec::new();
    for name in names {
        let workflow = session.client.workflow(name);
        let mut wanted = WorkflowList { stuck, limit: 1_000, ..WorkflowList::default() };
        loop {
            let page = match state.map(str::to_lowercase) {
                None => workflow.instances(&wanted).map_err(no_workflow(name))?,
                Some(state) => {
                    let name = name.strip_suffix(WORKFLOW_SUFFIX).unwrap_or(name);
                    let queue = session.open(&format!("{name}{WORKFLOW_SUFFIX}"))?;
                    finish(instances_in(&Remote(&session.client), queue, &state, wanted.clone()))?
                }
            };
            if let Some(last) = page.instances.last() {
                wanted.after = last.id.clone();
            }
            found.extend(page.instances);
            if !page.more {
                break;
            }
        }
    }
    if session.json {
        return session.document(&json!(found));
    }
    let rows = found.into_iter().map(|state| {
        let why = state.stuck.as_ref().map_or(String::new(), |why| one_line(why.as_bytes()));
        vec![terminal::line(&state.id), state.workflow, state.state, moment(state.started_ms), why]
    });
    print_rows(&["instance", "workflow", "state", "started", "stuck"], 5, rows)
}

fn list(session: &Session) -> Outcome {
    let mut found = Vec::new();
    session.warn_if_incomplete();
    for name in workflows(session)? {
        let wanted = WorkflowList { limit: 1, stuck: true, ..WorkflowList::default() };
        let page = session.client.workflow(&name).instances(&wanted).map_err(no_workflow(&name))?;
        found.push((name, page));
    }
    if session.json {
        let document = found.iter().map(|(name, page)| {
            json!({ "workflow": name, "version": page.version, "counts": page.counts })
        });
        return session.document(&document.collect());
    }
    let rows = found.iter().map(|(name, page)| {
        let counts = &page.counts;
        let numbers = [counts.running, counts.done, counts.failed, counts.cancelled, counts.stuck];
        let numbers = numbers.iter().map(ToString::to_string);
        [name.clone(), page.version.to_string()].into_iter().chain(numbers).collect()
    });
    let heading = ["workflow", "version", "running", "done", "failed", "cancelled", "stuck"];
    print_rows(&heading, 1, rows)
}
