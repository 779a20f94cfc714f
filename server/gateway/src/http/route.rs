//! Which request a method and a path are.
//!
//! A queue's name may have slashes, so what is done to a queue is the last part of a path. A queue
//! whose own name ends like that is reached with its last slash escaped: `jobs%2Fmessages`.

use super::problem::Problem;
use super::text::unescape;
use super::{cluster, jobs, operating, workflows};
use ::http::{Method, StatusCode};
use percent_encoding::percent_decode_str;

/// What is done to a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    Put,
    Take,
    Ack,
    Nack,
    Finish,
    Extend,
    Group,
    Follow,
    Purge,
    Redrive,
    Replay,
    Remove,
    Browse,
    Inspect,
    Alter,
    Delete,
}

/// What a request is about.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Route {
    /// What does the server look like to a person?
    Page,
    /// Does the process live?
    Alive,
    /// Does it take messages?
    Ready,
    /// What are the figures of the server and its queues?
    Metrics,
    /// What requests are there?
    Description,
    /// Which methods does this path have?
    Methods(&'static str),
    /// Which queues are there?
    List,
    /// Make this queue.
    Declare(String),
    /// Find this queue with the same options. It is not made, since its path means something else.
    Find(String),
    /// Do something with it.
    Act(String, Action),
    /// Do something with a workflow.
    Workflow(String, workflows::Action),
    /// Do something with the jobs, controls or schedules of a queue.
    Control(String, jobs::Action),
    /// Show the cluster, after the change with this name.
    Cluster(Option<&'static str>),
    /// Do a task of an operator.
    Operate(operating::Action),
}

const QUEUES: &str = "/v1/queues";
const WORKFLOWS: &str = "/v1/workflows";

/// The methods of a path that is only read.
const READ: &str = "GET, HEAD, OPTIONS";
/// Those of a queue.
const QUEUE: &str = "GET, HEAD, PUT, DELETE, OPTIONS";
/// Those of all paths together.
const ALL: &str = "GET, HEAD, POST, PUT, DELETE, OPTIONS";

/// What a path may end with after the name of a queue.
const ENDINGS: [&str; 6] = ["messages", "take", "ack", "nack", "extend", "groups"];
/// These were added later, and queues may have such names: all methods but POST mean the queue.
const ENDINGS_OF_POST: [(&str, Action); 6] = [
    ("alter", Action::Alter),
    ("redrive", Action::Redrive),
    ("replay", Action::Replay),
    ("remove", Action::Remove),
    ("browse", Action::Browse),
    ("finish", Action::Finish),
];

impl Route {
    pub fn of(method: &Method, path: &str) -> Result<Self, Problem> {
        let (route, methods) = match path {
            "/" => (read(method, Route::Page), READ),
            "/healthz" => (read(method, Route::Alive), READ),
            "/readyz" => (read(method, Route::Ready), READ),
            "/metrics" => (read(method, Route::Metrics), READ),
            "/openapi.json" => (read(method, Route::Description), READ),
            "/v1/cluster" => (read(method, Route::Cluster(None)), READ),
            _ if cluster::change(path).is_some() => (
                (method == Method::POST).then(|| Route::Cluster(cluster::change(path))),
                "POST, OPTIONS",
            ),
            "/v1/schedules" => {
                (read(method, Route::Control(String::new(), jobs::Action::Schedules)), READ)
            }
            "*" => (None, ALL),
            _ if is_of_workflows(path) && percent_decode_str(path).decode_utf8().is_err() => {
                return Err(Problem::wrong("the path has escapes that are not UTF-8"));
            }
            _ if is_of_workflows(path) => of_workflow(method, &path[WORKFLOWS.len()..]),
            _ => match path.strip_prefix(QUEUES) {
                Some("" | "/") => (read(method, Route::List), READ),
                Some(rest) if rest.starts_with('/') => of_queue(method, &rest[1..]),
                _ => {
                    let sentence = "there is nothing at this path: see docs/http.md";
                    let missing = || Problem::new(StatusCode::NOT_FOUND, sentence);
                    let route =
                        jobs::route(method, path).map(|(name, it)| Route::Control(name, it));
                    match operating::route(method, path) {
                        Some((action, methods)) => (action.map(Route::Operate), methods),
                        None => (route, jobs::methods(path).ok_or_else(missing)?),
                    }
                }
            },
        };
        match route {
            Some(route) => Ok(route),
            None if method == Method::OPTIONS => Ok(Route::Methods(methods)),
            None => {
                let capitals = method.as_str().to_ascii_uppercase();
                let sentence = match ALL.split(", ").any(|known| known == capitals) {
                    true if capitals != method.as_str() => {
                        format!("methods are written in capital letters: {capitals}")
                    }
                    _ => format!("this path has the methods {methods}"),
                };
                Err(Problem::new(StatusCode::METHOD_NOT_ALLOWED, sentence).allow(methods))
            }
        }
    }
}

fn is_of_workflows(path: &str) -> bool {
    let rest = path.strip_prefix(WORKFLOWS);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// What is done to a workflow, and which methods the path has.
fn of_workflow(method: &Method, rest: &str) -> (Option<Route>, &'static str) {
    match rest.strip_prefix('/') {
        None | Some("") => {
            (read(method, Route::Workflow(String::new(), workflows::Action::List)), READ)
        }
        Some(path) => {
            let (found, methods) = workflows::route(method, path);
            (found.map(|(name, action)| Route::Workflow(name, action)), methods)
        }
    }
}

fn read(method: &Method, route: Route) -> Option<Route> {
    [Method::GET, Method::HEAD].contains(method).then_some(route)
}

/// What is done to a queue, and which methods the path has.
fn of_queue(method: &Method, path: &str) -> (Option<Route>, &'static str) {
    let act = |name, action| Some(Route::Act(unescape(name).into_owned(), action));
    let (name, ending) = path.rsplit_once('/').unwrap_or_default();
    let is_post = method == Method::POST;
    if ENDINGS.contains(&ending) {
        if method == Method::PUT {
            return (Some(Route::Find(unescape(path).into_owned())), "");
        }
        let action = match (ending, method) {
            ("messages", &Method::GET) => Some(Action::Follow),
            ("messages", &Method::DELETE) => Some(Action::Purge),
            ("messages", _) => is_post.then_some(Action::Put),
            ("take", _) => is_post.then_some(Action::Take),
            ("ack", _) => is_post.then_some(Action::Ack),
            ("nack", _) => is_post.then_some(Action::Nack),
            ("extend", _) => is_post.then_some(Action::Extend),
            _ => is_post.then_some(Action::Group),
        };
        let methods = allowed_after_a_queue(ending);
        return (action.and_then(|action| act(name, action)), methods);
    }
    match *method {
        Method::GET | Method::HEAD => (act(path, Action::Inspect), QUEUE),
        Method::PUT => (Some(Route::Declare(unescape(path).into_owned())), QUEUE),
        Method::DELETE => (act(path, Action::Delete), QUEUE),
        _ => match ENDINGS_OF_POST.iter().find(|(known, _)| *known == ending) {
            Some((_, action)) if is_post => (act(name, *action), ALL),
            Some(_) => (None, ALL),
            None => (None, QUEUE),
        },
    }
}

/// The methods of what stands after the name of a queue.
pub fn allowed_after_a_queue(ending: &str) -> &'static str {
    if ending == "messages" { "GET, POST, DELETE, OPTIONS" } else { "POST, OPTIONS" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_names_a_queue_and_what_is_done_to_it() {
        let of = |method, path| Route::of(&method, path).map_err(|problem| problem.status());
        let act = |name: &str, action| Ok(Route::Act(name.to_owned(), action));
        assert_eq!(of(Method::GET, "/healthz"), Ok(Route::Alive));
        assert_eq!(of(Method::HEAD, "/v1/queues"), Ok(Route::List));
        assert_eq!(of(Method::PUT, "/v1/queues/a/b"), Ok(Route::Declare("a/b".to_owned())));
        assert_eq!(of(Method::GET, "/v1/queues/a/b/messages"), act("a/b", Action::Follow));
        assert_eq!(of(Method::DELETE, "/v1/queues/a/messages"), act("a", Action::Purge));
        assert_eq!(of(Method::GET, "/v1/queues/a"), act("a", Action::Inspect));
        assert_eq!(of(Method::POST, "/v1/queues/a/b/ack"), act("a/b", Action::Ack));
        assert_eq!(of(Method::POST, "/v1/queues/a%2Fb/take"), act("a/b", Action::Take));
        assert_eq!(of(Method::GET, "/nothing"), Err(StatusCode::NOT_FOUND));
        assert_eq!(of(Method::GET, "/v1/queuesa"), Err(StatusCode::NOT_FOUND));
    }

    #[test]
    fn a_queue_may_be_named_like_an_action() {
        let of = |method, path| Route::of(&method, path).ok();
        let act = |name: &str, action| Some(Route::Act(name.to_owned(), action));
        let (find, declare) = (Route::Find("a/ack".to_owned()), Route::Declare("a/ack".to_owned()));
        assert_eq!(of(Method::PUT, "/v1/queues/a/ack"), Some(find));
        assert_eq!(of(Method::PUT, "/v1/queues/a%2Fack"), Some(declare));
        assert_eq!(of(Method::GET, "/v1/queues/a%2Fmessages"), act("a/messages", Action::Inspect));
        assert_eq!(of(Method::POST, "/v1/queues/a/ack/take"), act("a/ack", Action::Take));
        assert_eq!(of(Method::POST, "/v1/queues/a/redrive"), act("a", Action::Redrive));
        assert_eq!(of(Method::DELETE, "/v1/queues/a/redrive"), act("a/redrive", Action::Delete));
        let declare = Route::Declare("a/redrive".to_owned());
        assert_eq!(of(Method::PUT, "/v1/queues/a/redrive"), Some(declare));
        assert_eq!(of(Method::GET, "/v1/queues/messages"), act("messages", Action::Inspect));
    }

    #[test]
    fn each_path_says_which_methods_it_has() {
        for (path, methods) in [
            ("/healthz", READ),
            ("/metrics", READ),
            ("/v1/queues", READ),
            ("/v1/queues/a", QUEUE),
            ("/v1/queues/a/messages", "GET, POST, DELETE, OPTIONS"),
            ("/v1/queues/a/take", "POST, OPTIONS"),
            ("/v1/queues/a/redrive", ALL),
            ("/v1/jobs/a", "GET, HEAD, DELETE, OPTIONS"),
            ("/v1/jobs/a/retry", "GET, HEAD, POST, DELETE, OPTIONS"),
            ("/v1/controls/a", "GET, HEAD, POST, OPTIONS"),
            ("/v1/watch/a", READ),
            ("/v1/schedules/a", QUEUE),
            ("/v1/schedules/a/run", ALL),
            ("*", ALL),
        ] {
            assert_eq!(Route::of(&Method::OPTIONS, path).ok(), Some(Route::Methods(methods)));
            let refused = Route::of(&Method::TRACE, path).expect_err(path).response();
            assert_eq!(refused.status(), StatusCode::METHOD_NOT_ALLOWED);
            assert_eq!(refused.headers()["allow"], methods, "{path}");
            // Each has those that it names, and no other.
            for method in ALL.split(", ").filter(|method| *method != "PUT" && path != "*") {
                let is_there = Route::of(&method.parse().expect("a method"), path).is_ok();
                assert_eq!(is_there, methods.split(", ").any(|it| it == method), "{method} {path}");
            }
        }
        let small = Method::from_bytes(b"post").expect("a method");
        let refused = Route::of(&small, "/v1/queues/a/take").expect_err("it is another method");
        assert!(String::from_utf8_lossy(&refused.line()).contains("capital letters: POST"));
    }
}
