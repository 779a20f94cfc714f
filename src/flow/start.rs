//! `ringway flow start`: starts an instance, and may wait for its result.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use ringway_client::{Code, Error, Workflow, WorkflowStart, WorkflowState};
use ringway_command::remedy::failure;
use ringway_shell::Session;
use ringway_shell::input::payload;
use serde_json::json;

use super::{no_workflow, result};
use crate::failure::{Failure, Outcome};
use crate::output::print;
use crate::terminal;
use crate::units::{Span, count_within};

/// The time between two looks at whether the instance is stuck.
const LOOK_EVERY: Duration = Duration::from_secs(1);

#[derive(Args)]
pub struct StartArguments {
    /// Name of the workflow
    workflow: String,
    /// Payload of its steps; `-` for stdin
    #[arg(default_value = "", allow_negative_numbers = true)]
    input: OsString,
    /// Id of the instance [default: a random one]
    #[arg(long)]
    id: Option<String>,
    /// Tenant of its steps, for the limits of their queues
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// Priority of its steps, 0 to 7
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = count_within::<u8>(0..=7))]
    priority: u8,
    /// Wait until it has ended, and print its result; code 1 if it has failed or was cancelled
    #[arg(long)]
    wait: bool,
    /// With --wait: longest time to wait
    #[arg(long, value_name = "TIME", default_value = "1h")]
    timeout: Span,
    /// With --wait: print the result as it is, without a newline after it
    #[arg(long, requires = "wait", conflicts_with = "json")]
    raw: bool,
}

pub fn run(session: &mut Session, arguments: &StartArguments) -> Outcome {
    let name = &arguments.workflow;
    let (workflow, input) = (session.client.workflow(name), payload(&arguments.input)?);
    let mut options = WorkflowStart::default();
    (options.tenant, options.priority) = (arguments.tenant.clone(), arguments.priority);
    let started = match &arguments.id {
        Some(id) => workflow.start_with(id, &input, &options).map(|started| (id.clone(), started)),
        None => workflow.start_new_with(&input, &options).map(|id| (id, true)),
    };
    let (id, started) = started.map_err(no_workflow(name))?;
    let is_for_script = !session.json && !std::io::stdout().is_terminal();
    if !started && (is_for_script || arguments.wait && !session.json) {
        let news = format!("{name} {id} is there already, so this input is not used");
        ringway_command::remark!("{}", terminal::line(&news));
    }
    if !arguments.wait {
        if is_for_script {
            // A script that starts an instance needs its id.
            return print(format!("{id}\n").as_bytes());
        }
        let how = if started { "started" } else { "there already" };
        let document = json!({ "workflow": name, "id": id, "started": started });
        return session.answer(&document, &format!("{name} {id} is {how}"));
    }
    let state = wait(&workflow, &id, arguments.timeout)?;
    if session.json {
        session.document(&json!(state))?;
    }
    if let Some(why) = failed_step(&state).filter(|_| state.state == "done") {
        let news = format!("{name} {id} has caught a failure: {why}");
        ringway_command::remark!("{}", terminal::line(&news));
    }
    match state.state.as_str() {
        "done" if session.json => Ok(()),
        "done" => print_result(&state.result, &state.result_base64, arguments.raw),
        "cancelled" => Err(without_result(&state, "was cancelled")),
        _ => Err(without_result(&state, "is failed")),
    }
}

/// Waits until an instance has ended or failed, and says on stderr when it is stuck.
fn wait(workflow: &Workflow, id: &str, timeout: Span) -> Result<WorkflowState, Failure> {
    let (begun, mut told) = (Instant::now(), None);
    loop {
        let left = timeout.0.saturating_sub(begun.elapsed());
        let state = match workflow.wait(id, left.min(LOOK_EVERY)) {
            Err(Error::NoAnswer { .. }) => workflow.state(id),
            ended => ended,
        };
        let state = match state {
            Err(error) if is_outage(&error) && begun.elapsed() < timeout.0 => {
                std::thread::sleep(LOOK_EVERY / 10);
                continue;
            }
            Err(error) => {
                // Without this line, its user would start a second instance.
                let news = format!("instance {id} has started, but waiting for it has failed");
                ringway_command::remark!("{}", terminal::line(&news));
                return Err(failure(error));
            }
            Ok(state) => state,
        };
        if state.state != "running" {
            return Ok(state);
        }
        if left <= LOOK_EVERY {
            return Err(without_result(&state, &format!("has not ended within {timeout}")));
        }
        if state.stuck != told {
            let news = state.stuck.as_ref().map(|why| format!("is stuck: {why}"));
            let news =
                format!("{} {id} {}", state.workflow, news.as_deref().unwrap_or("continues"));
            ringway_command::remark!("{}", terminal::line(&news));
            told = state.stuck;
        }
    }
}

fn is_outage(error: &Error) -> bool {
    error.fate_unknown()
        || matches!(error, Error::Connect { .. } | Error::NoGreeting { .. })
        || matches!(error.code(), Some(Code::Draining | Code::Overloaded))
}

/// The failure of a wait, with the reason for which the instance does not continue.
fn without_result(state: &WorkflowState, how: &str) -> Failure {
    let WorkflowState { workflow, id, stuck, .. } = state;
    let why = stuck.clone().or_else(|| failed_step(state));
    let why = why.map_or(String::new(), |why| format!(": {why}"));
    let sentence = terminal::line(&format!("{workflow} {id} {how}{why}"));
    Failure::failed(sentence, terminal::line(&format!("see `ringway flow show {id}`")))
}

/// Returns the name and the error of the first step that has failed.
fn failed_step(state: &WorkflowState) -> Option<String> {
    let step = state.steps.iter().find(|step| step.state == "failed")?;
    Some(format!("{}: {}", step.name, step.reason.as_ref()?))
}

/// Prints the bytes of the result. For a terminal, they become one line unless `raw` is set.
pub fn print_result(text: &Option<String>, base64: &Option<String>, raw: bool) -> Outcome {
    let mut bytes = match base64 {
        _ if !raw && std::io::stdout().is_terminal() => result(text, base64).into_bytes(),
        Some(encoded) => STANDARD
            .decode(encoded)
            .map_err(|_| failure(Error::Protocol("a result is not base64")))?,
        None => text.clone().unwrap_or_default().into_bytes(),
    };
    if !raw {
        bytes.push(b'\n');
    }
    print(&bytes)
}
