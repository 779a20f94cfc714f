//! Describes the requests about workflows and their instances.

use super::endpoint::*;
use super::schema::*;
use crate::http::workflows::INSTANCES_MAX;
use ringway_protocol::options::WAIT_MS_MAX;
use ringway_workflows::words::{Counts, Defined, Page, Started, State, StepState};
use utoipa::openapi::path::ParameterIn;
use utoipa::openapi::{ComponentsBuilder, ObjectBuilder};

const BYTES: &str = "application/octet-stream";

pub fn endpoints() -> Vec<Endpoint> {
    let wait = range(0, WAIT_MS_MAX).about("How long to wait until it runs no more.");
    let version = || object().field("version", unsigned());
    let step =
        object().field("name", text()).field("after", array(text())).field("signal", boolean());
    let graph = version().property("steps", array(step)).field("definition", text());
    let selection = object()
        .property("after", text().about("Only ids that sort after this one."))
        .property("limit", range(1, INSTANCES_MAX).about("Most instances."))
        .property("state", choice(["running", "done", "failed", "cancelled"]))
        .property("stuck", boolean().about("Only those that are stuck."));
    let inherited = || {
        let tenant = label().about("The tenant of its steps.");
        object().property("tenant", tenant).property("priority", range(0, 7))
    };
    let stop = boolean().about("Pools also stop the steps that they have begun.");
    let started = || object().field("id", text()).field("started", boolean()).mirrors::<Started>();
    vec![
        endpoint("listWorkflows", "GET /v1/workflows")
            .summary("List workflows, with the numbers of their instances")
            .ok("The workflows.", array(page().property("workflow", text()))),
        endpoint("workflow", "GET /v1/workflows/{workflow}")
            .summary("Return the definition of a workflow")
            .ok("The definition.", graph),
        endpoint("defineWorkflow", "PUT /v1/workflows/{workflow}")
            .summary("Define a workflow")
            .body(raw("The steps, in TOML.", "text/plain"))
            .ok("It was stored.", version().field("definition", text()).mirrors::<Defined>()),
        endpoint("listInstances", "GET /v1/workflows/{workflow}/instances")
            .summary("List instances of a workflow")
            .query(selection)
            .ok("A part of the instances.", page()),
        endpoint("startAny", "POST /v1/workflows/{workflow}/instances")
            .summary("Start an instance with a new id")
            .query(inherited())
            .body(raw("The input.", BYTES))
            .created("It runs.", started()),
        endpoint("instance", "GET /v1/workflows/{workflow}/instances/{instance}")
            .summary("Return the state of an instance")
            .query(object().property("wait_ms", wait))
            .ok("The state.", named("WorkflowState")),
        endpoint("start", "PUT /v1/workflows/{workflow}/instances/{instance}")
            .summary("Start an instance, or find the one with this id")
            .query(inherited())
            .body(raw("The input.", BYTES))
            .ok("It was there.", started())
            .created("It runs.", started()),
        endpoint("cancelInstance", "DELETE /v1/workflows/{workflow}/instances/{instance}")
            .summary("Cancel an instance")
            .query(object().property("stop", stop))
            .ok("It was cancelled.", object()),
        endpoint("retryInstance", "POST /v1/workflows/{workflow}/instances/{instance}/retry")
            .summary("Run failed steps again")
            .ok("They run.", object()),
        endpoint("retryStep", "POST /v1/workflows/{workflow}/instances/{instance}/retry/{step}")
            .summary("Run a step again")
            .ok("It runs.", object()),
        endpoint("signal", "POST /v1/workflows/{workflow}/instances/{instance}/signal/{step}")
            .summary("Give a step that waits for a signal its result")
            .body(raw("The result.", BYTES))
            .ok("The step is done.", object()),
        endpoint("complete", "POST /v1/workflows/{workflow}/instances/{instance}/complete/{step}")
            .summary("Give any step its result")
            .body(raw("The result.", BYTES))
            .ok("The step is done.", object()),
    ]
}

pub fn components(mut components: ComponentsBuilder) -> ComponentsBuilder {
    for (name, about) in [
        ("workflow", "The name of the workflow."),
        ("instance", "The id of the instance. A slash in it is written as %2F."),
        ("step", "The name of the step."),
    ] {
        components =
            components.parameter(name, parameter(name, ParameterIn::Path, text().about(about)));
    }
    let step = object()
        .property("name", text())
        .property("queue", text())
        .property("state", text())
        .property("attempts", unsigned())
        .property("since_ms", unsigned())
        .property("reason", text())
        .property("items", array(unsigned()).min_items(Some(2)).max_items(Some(2)))
        .property("result", text())
        .property("result_base64", base64())
        .mirrors::<StepState>();
    let state = object()
        .about("docs/workflows.md describes each field.")
        .field("workflow", text())
        .field("id", text())
        .field("version", unsigned())
        .field("state", choice(["running", "done", "failed", "cancelled"]))
        .property("stuck", text())
        .field("started_ms", unsigned())
        .property("ended_ms", unsigned())
        .property("input", text())
        .property("result", text())
        .property("steps", array(step))
        .property("input_base64", base64().about("An input that is not text."))
        .property("result_base64", base64().about("A result that is not text."))
        .mirrors::<State>();
    components.schema("WorkflowState", state)
}

fn page() -> ObjectBuilder {
    let states = names_of::<Counts>().into_iter();
    object()
        .property("version", unsigned())
        .property("counts", states.fold(object(), |it, state| it.property(state, unsigned())))
        .property("instances", array(named("WorkflowState")))
        .property("more", boolean())
        .mirrors::<Page>()
}
