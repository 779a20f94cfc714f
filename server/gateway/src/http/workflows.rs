//! Workflows over HTTP: their definitions and instances.

use super::fields::{is_same, whole};
use super::problem::Problem;
use super::text::{self, unescape};
use super::{created_or_found, json};
use crate::queues::{Queues, random_id};
use crate::response::Body;
use ::http::{Method, Response, StatusCode};
use ringway_protocol::Permission;
use ringway_protocol::limits::LIST_ENTRIES_MAX;
use ringway_protocol::options::WAIT_MS_MAX;
use ringway_workflows::words::{
    Ask, Cancel, Defined, List, Page, Retry, Start, Started, Step, Wait,
};
use ringway_workflows::{Definition, SUFFIX};
use serde::Serialize;

/// Instances on one page of a list.
pub const INSTANCES_MAX: u64 = 1000;

/// What is done to a workflow or to one of its instances.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Which workflows are there?
    List,
    Define,
    Definition,
    Instances,
    /// Starts an instance with this id or with any one.
    Start(Option<String>),
    Show(String),
    Cancel(String),
    Signal(String, String),
    Complete(String, String),
    Retry(String, Option<String>),
}

/// The methods of a workflow, of its instances, of one instance, and of what is done to that.
const WORKFLOW: &str = "GET, HEAD, PUT, OPTIONS";
const INSTANCES: &str = "GET, HEAD, POST, OPTIONS";
const INSTANCE: &str = "GET, HEAD, PUT, DELETE, OPTIONS";
const STEP: &str = "POST, OPTIONS";

/// Finds out what a path after `/v1/workflows/` is: the name of the workflow, what is done, and
/// which methods the path has.
pub fn route(method: &Method, path: &str) -> (Option<(String, Action)>, &'static str) {
    let plain = |text: &str| unescape(text).into_owned();
    let is_read = [Method::GET, Method::HEAD].contains(method);
    let is_post = method == Method::POST;
    let Some((name, rest)) = split(path) else {
        let action = match *method {
            Method::PUT => Some(Action::Define),
            _ => is_read.then_some(Action::Definition),
        };
        return (action.map(|action| (plain(path), action)), WORKFLOW);
    };
    let (action, methods) = match rest {
        "" if is_post => (Some(Action::Start(None)), INSTANCES),
        "" => (is_read.then_some(Action::Instances), INSTANCES),
        id => match of_step(id) {
            Some(action) if is_post => (Some(action), STEP),
            _ if is_read => (Some(Action::Show(plain(id))), INSTANCE),
            _ if method == Method::PUT => (Some(Action::Start(Some(plain(id)))), INSTANCE),
            _ if method == Method::DELETE => (Some(Action::Cancel(plain(id))), INSTANCE),
            Some(_) => (None, STEP),
            None => (None, INSTANCE),
        },
    };
    (action.map(|action| (plain(name), action)), methods)
}

/// Splits a path into the name of a workflow and what follows `/instances`.
fn split(path: &str) -> Option<(&str, &str)> {
    if let Some(name) = path.strip_suffix("/instances") {
        return Some((name, ""));
    }
    path.split_once("/instances/")
}

/// Returns what is done to a step: the last parts of a path say it.
fn of_step(path: &str) -> Option<Action> {
    let plain = |text: &str| unescape(text).into_owned();
    if let Some(id) = path.strip_suffix("/retry") {
        return Some(Action::Retry(plain(id), None));
    }
    let (rest, step) = path.rsplit_once('/')?;
    let (id, verb) = rest.rsplit_once('/')?;
    let (id, step) = (plain(id), plain(step));
    match verb {
        "signal" => Some(Action::Signal(id, step)),
        "complete" => Some(Action::Complete(id, step)),
        "retry" => Some(Action::Retry(id, Some(step))),
        _ => None,
    }
}

/// A workflow in a list.
#[derive(Serialize)]
struct Listed {
    workflow: String,
    #[serde(flatten)]
    page: Page,
}

/// Carries out a request.
pub async fn respond(
    queues: &Queues,
    (name, action): (&str, Action),
    query: &str,
    body: &[u8],
) -> Result<Response<Body>, Problem> {
    let ask = match action {
        Action::List => return list(queues).await,
        Action::Define => {
            let ask = Ask::Define(text::decode(body)?.into_owned());
            let defined: Defined = queues.read_workflow(name, &ask).await?;
            return Ok(json::response(StatusCode::OK, &defined));
        }
        Action::Start(id) => {
            let start = Start::new(id.unwrap_or_else(random_id), body);
            let ask = Ask::Start(Start {
                tenant: option(query, "tenant"),
                priority: priority(query)?,
                ..start
            });
            let started: Started = queues.read_workflow(name, &ask).await?;
            return Ok(json::response(created_or_found(started.started), &started));
        }
        Action::Definition => return definition(queues, name).await,
        Action::Instances => match wanted(query)? {
            (list, None) => Ask::List(list),
            (list, Some(state)) => {
                let read = async |id| {
                    ringway_operator::instances_in(queues, id, &state, list.clone()).await
                };
                let page = queues.on_existing(&format!("{name}{SUFFIX}"), read).await?;
                return Ok(json::response(StatusCode::OK, &page));
            }
        },
        Action::Show(id) => match wait_ms(query)? {
            wait_ms @ 1.. if !queues.session.is_draining() => {
                Ask::Wait(Wait { id, wait_ms, known: None })
            }
            _ => Ask::Show(id),
        },
        Action::Cancel(id) => Ask::Cancel(Cancel { id, stop: switch(query, "stop")? }),
        Action::Signal(id, step) => Ask::Signal(Step::new(id, step, body)),
        Action::Complete(id, step) => Ask::Complete(Step::new(id, step, body)),
        Action::Retry(id, step) => Ask::Retry(Retry { id, step }),
    };
    let reply = queues.ask_workflow(name, &ask).await? + "\n";
    Ok(json::of_type("application/json", StatusCode::OK, Body::new(reply)))
}

/// A step of a definition, for clients that draw it.
#[derive(Serialize)]
struct Node<'a> {
    name: &'a str,
    after: Vec<&'a str>,
    signal: bool,
}

/// Returns the current definition as text and as a graph.
async fn definition(queues: &Queues, name: &str) -> Result<Response<Body>, Problem> {
    let Defined { version, definition } = queues.read_workflow(name, &Ask::Definition {}).await?;
    // An earlier version may have stored a definition that this one refuses. It has no graph.
    let steps = Definition::parse(&definition).map(|it| it.steps).unwrap_or_default();
    let nodes = Vec::from_iter(steps.iter().map(|step| Node {
        name: &step.name,
        after: step.predecessors().map(|at| &*steps[at].name).collect(),
        signal: step.is_signal(),
    }));
    Ok(json::object!(StatusCode::OK, version: version, definition: &definition, steps: nodes))
}

fn option(query: &str, wanted: &str) -> Option<String> {
    let query = query.replace('+', "%20");
    text::pairs(&query).find(|(name, _)| is_same(name, wanted)).map(|(_, value)| value.into_owned())
}

/// Reads a switch of a query, which is off if it is not there.
pub fn switch(query: &str, name: &str) -> Result<bool, Problem> {
    option(query, name).map_or(Ok(false), |value| is_on(&value))
}

/// Reads a switch, which is on if it has no value.
fn is_on(value: &str) -> Result<bool, Problem> {
    Ok(value.is_empty() || ringway_values::switch(value).map_err(Problem::wrong)?)
}

fn priority(query: &str) -> Result<u8, Problem> {
    let Some(text) = option(query, "priority") else { return Ok(0) };
    let priority = whole(&text).filter(|it| *it <= 7).map(|it| it as u8);
    priority.ok_or_else(|| Problem::wrong("'priority' is 0 to 7"))
}

fn wait_ms(query: &str) -> Result<u32, Problem> {
    let Some(text) = option(query, "wait_ms") else { return Ok(0) };
    let wait_ms = whole(&text).filter(|it| *it <= WAIT_MS_MAX.into()).map(|it| it as u32);
    wait_ms.ok_or_else(|| Problem::wrong(format!("'wait_ms' is 0 to {WAIT_MS_MAX}")))
}

fn wanted(query: &str) -> Result<(List, Option<String>), Problem> {
    let (mut wanted, mut state) = (List::default(), None);
    for (name, value) in text::pairs(query) {
        match (&*name, &*value) {
            ("after", _) => wanted.after = value.into_owned(),
            ("state", _) => state = Some(value.into_owned()).filter(|it| !it.is_empty()),
            ("stuck", _) => wanted.stuck = is_on(&value)?,
            ("limit", _) => match ringway_values::count(&value) {
                Ok(limit @ 1..=INSTANCES_MAX) => wanted.limit = limit as u32,
                _ => return Err(Problem::wrong(format!("'limit' is 1 to {INSTANCES_MAX}"))),
            },
            _ => {
                let sentence =
                    format!("'{name}' is unknown: the options are after, limit, state, stuck");
                return Err(Problem::wrong(sentence));
            }
        }
    }
    Ok((wanted, state))
}

/// Lists all workflows, with the numbers of their instances.
async fn list(queues: &Queues) -> Result<Response<Body>, Problem> {
    let (mut found, mut cursor) = (Vec::new(), 0);
    loop {
        let page = queues.list(cursor, LIST_ENTRIES_MAX, "").await?;
        for queue in page.queues.iter().filter(|it| queues.session.may(Permission::Take, &it.name))
        {
            let Some(workflow) = queue.name.strip_suffix(SUFFIX) else { continue };
            let few = Ask::List(List { limit: 1, stuck: true, ..List::default() });
            // A queue with such a name can be without a definition.
            if let Ok(page) = queues.read_workflow::<Page>(workflow, &few).await
                && page.version > 0
            {
                found.push(Listed { workflow: workflow.to_owned(), page });
            }
        }
        cursor = page.next_cursor;
        if cursor == 0 {
            return Ok(json::response(StatusCode::OK, &found));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_says_what_is_done() {
        let of = |method, path| route(&method, path).0;
        let some = |name: &str, action| Some((name.to_owned(), action));
        let (id, step) = ("47/11".to_owned(), "ok".to_owned());
        assert_eq!(of(Method::PUT, "eu/order"), some("eu/order", Action::Define));
        assert_eq!(of(Method::GET, "order"), some("order", Action::Definition));
        assert_eq!(of(Method::POST, "order/instances"), some("order", Action::Start(None)));
        let show = Action::Show(id.clone());
        assert_eq!(of(Method::GET, "order/instances/47%2F11"), some("order", show.clone()));
        assert_eq!(of(Method::GET, "order/instances/47/11"), some("order", show));
        let signal = Action::Signal(id.clone(), step.clone());
        assert_eq!(of(Method::POST, "order/instances/47/11/signal/ok"), some("order", signal));
        let retry = Action::Retry(id.clone(), None);
        assert_eq!(of(Method::POST, "order/instances/47/11/retry"), some("order", retry));
        let retry = Action::Retry(id, Some(step));
        assert_eq!(of(Method::POST, "order/instances/47/11/retry/ok"), some("order", retry));
        assert_eq!(of(Method::DELETE, "order"), None);
        assert_eq!(route(&Method::POST, "order/instances/1").1, INSTANCE);
    }
}
