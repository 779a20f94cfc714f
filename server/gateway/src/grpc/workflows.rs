//! The service of workflows.

use super::messages::Messages;
use super::{response, unknown, written};
use crate::queues::{Queues, Refused};
use crate::response::{Body, Source};
use bytes::Bytes;
use http::Response;
use ringway_proto as proto;
use ringway_requests::words::from_json;
use ringway_workflows::words::{
    Ask, Cancel, Defined, Done, List, Page, Retry, Start, Started, State, Step, Wait, payload,
};
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64;

/// The least time between two messages about a running instance, whose state can be long.
const WATCH_NS: u64 = 100_000_000;
/// How long a request for its next change sleeps. It outlasts a client that has left the stream.
const WAIT_MS: u32 = 60_000;

/// Answers a call.
pub async fn serve(
    queues: &Queues,
    method: &str,
    mut messages: Messages,
) -> Result<Response<Body>, Status> {
    let (workflow, ask) = match method {
        "Define" => {
            let proto::DefineRequest { workflow, definition } = messages.only().await?;
            let defined: Defined =
                queues.read_workflow(&workflow, &Ask::Define(definition)).await?;
            return Ok(response(&proto::DefineResponse { version: defined.version }));
        }
        "Start" => {
            let proto::StartRequest { workflow, id, input, tenant, priority } =
                messages.only().await?;
            let priority = u8::try_from(priority).ok().filter(|it| *it <= 7);
            let priority = priority.ok_or_else(|| Refused::option("'priority' is 0 to 7"))?;
            let tenant = Some(tenant).filter(|tenant| !tenant.is_empty());
            let ask = Ask::Start(Start { tenant, priority, ..Start::new(id, &input) });
            let Started { started, .. } = queues.read_workflow(&workflow, &ask).await?;
            return Ok(response(&proto::StartResponse { started }));
        }
        "GetWorkflowState" => {
            let wanted: proto::GetWorkflowStateRequest = messages.only().await?;
            return Ok(response(&state(queues, &wanted).await?));
        }
        "Watch" => {
            let wanted = messages.only().await?;
            let watch = Watch { queues: queues.clone(), wanted, before: None, known: 0 };
            return Ok(Body::of(watch, None).into_grpc());
        }
        "ListInstances" => {
            let proto::ListInstancesRequest { workflow, after, limit, stuck } =
                messages.only().await?;
            let list = Ask::List(List { after, limit, stuck });
            let page: Page = queues.read_workflow(&workflow, &list).await?;
            let instances = page.instances.into_iter().map(state_of).collect();
            return Ok(response(&proto::ListInstancesResponse { instances, more: page.more }));
        }
        "Signal" => {
            let (workflow, step) = step_of(messages.only().await?);
            (workflow, Ask::Signal(step))
        }
        "Complete" => {
            let (workflow, step) = step_of(messages.only().await?);
            (workflow, Ask::Complete(step))
        }
        "Retry" => {
            let proto::RetryRequest { workflow, id, step } = messages.only().await?;
            (workflow, Ask::Retry(Retry { id, step: Some(step).filter(|step| !step.is_empty()) }))
        }
        "Cancel" => {
            let proto::CancelRequest { workflow, id, stop } = messages.only().await?;
            (workflow, Ask::Cancel(Cancel { id, stop }))
        }
        _ => return Err(unknown()),
    };
    let Done {} = queues.read_workflow(&workflow, &ask).await?;
    Ok(response(&proto::ChangeResponse {}))
}

fn step_of(given: proto::StepResult) -> (String, Step) {
    let proto::StepResult { workflow, id, step, result } = given;
    (workflow, Step::new(id, step, &result))
}

async fn state(
    queues: &Queues,
    wanted: &proto::GetWorkflowStateRequest,
) -> Result<proto::WorkflowState, Refused> {
    let show = Ask::Show(wanted.id.clone());
    queues.read_workflow(&wanted.workflow, &show).await.map(state_of)
}

/// The state as the service has it.
fn state_of(state: State) -> proto::WorkflowState {
    let bytes = |text: Option<String>, base64: Option<String>| {
        Bytes::from(payload(text.as_deref(), base64.as_deref()).unwrap_or_default())
    };
    let steps = state.steps.into_iter().map(|step| proto::StepState {
        name: step.name,
        queue: step.queue.unwrap_or_default(),
        state: step.state,
        attempts: step.attempts,
        since_ms: step.since_ms,
        reason: step.reason.unwrap_or_default(),
        result: bytes(step.result, step.result_base64),
    });
    proto::WorkflowState {
        workflow: state.workflow,
        id: state.id,
        version: state.version,
        state: state.state,
        stuck: state.stuck.unwrap_or_default(),
        started_ms: state.started_ms,
        ended_ms: state.ended_ms.unwrap_or_default(),
        input: bytes(state.input, state.input_base64),
        result: bytes(state.result, state.result_base64),
        steps: steps.collect(),
    }
}

/// The state of an instance now, and whenever it changes.
struct Watch {
    queues: Queues,
    wanted: proto::GetWorkflowStateRequest,
    before: Option<proto::WorkflowState>,
    /// The hash of the last reply.
    known: u64,
}

impl Source for Watch {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if self.before.as_ref().is_some_and(|state| state.state != "running") {
                return Ok(None);
            }
            if self.before.is_some() {
                self.queues.session.executor().sleep(WATCH_NS).await;
            }
            let wait =
                Wait { id: self.wanted.id.clone(), wait_ms: WAIT_MS, known: Some(self.known) };
            let json = self.queues.ask_workflow(&self.wanted.workflow, &Ask::Wait(wait)).await?;
            self.known = xxh3_64(json.as_bytes());
            let state = state_of(from_json(&json).expect("a shard replies to what it was asked"));
            if self.before.as_ref() != Some(&state) {
                let message = written(&state);
                self.before = Some(state);
                return Ok(Some(message));
            }
        }
    }
}
