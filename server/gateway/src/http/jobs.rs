//! Job control over HTTP: jobs, controls, schedules, and the history of a queue.
//!
//! Every path below `/v1/queues/` can be the name of a queue, so these have roots of their own. The
//! id of a job is in the query, because clients and proxies change paths with `..` or `//`.

use super::fields::{Object, is_same, whole};
use super::json::{self, object};
use super::problem::Problem;
use super::{message, text};
use crate::queues::Queues;
use crate::response::Body;
use ::http::{Method, Response, StatusCode};
use percent_encoding::percent_decode_str;
use ringway_requests::definition::QueueOption;
use ringway_requests::words::{
    Ask, Attributes, Controls, FullRule, JobList, LabelledJob, Rule, State, Watched, from_json,
    to_json,
};
use ringway_workflows::words::fields;
use serde::Serialize;
use serde_json::value::RawValue;

/// What is asked about a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    List,
    Show,
    Cancel,
    Retry,
    Delete,
    Watch,
    Controls,
    Configure,
    Schedules,
    Set,
    Remove,
    Pause,
    Resume,
    Run,
    History,
}

/// A request: its method, the parts of its path before and after the queue, and its action.
const ROUTES: [(&str, &str, &str, Action); 15] = [
    ("GET", "job-list", "", Action::List),
    ("GET", "jobs", "", Action::Show),
    ("POST", "jobs", "/cancel", Action::Cancel),
    ("POST", "jobs", "/retry", Action::Retry),
    ("DELETE", "jobs", "", Action::Delete),
    ("GET", "watch", "", Action::Watch),
    ("GET", "controls", "", Action::Controls),
    ("POST", "controls", "", Action::Configure),
    ("GET", "schedules", "", Action::Schedules),
    ("PUT", "schedules", "", Action::Set),
    ("DELETE", "schedules", "", Action::Remove),
    ("POST", "schedules", "/pause", Action::Pause),
    ("POST", "schedules", "/resume", Action::Resume),
    ("POST", "schedules", "/run", Action::Run),
    ("GET", "history", "", Action::History),
];

/// Returns the queue and the action of a request.
pub fn route(method: &Method, path: &str) -> Option<(String, Action)> {
    let (root, rest) = path.strip_prefix("/v1/")?.split_once('/')?;
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    let mut routes = ROUTES.iter().filter(|route| (route.0, route.1) == (method, root));
    routes.find_map(|it| Some((text::unescape(rest.strip_suffix(it.2)?).into_owned(), it.3)))
}

/// Returns the methods of a path, or `None` if it is no path of job control.
pub fn methods(path: &str) -> Option<&'static str> {
    let has = |method| route(&method, path).is_some();
    Some(match [Method::GET, Method::POST, Method::PUT, Method::DELETE].map(has) {
        [false, ..] => return None,
        [_, false, _, false] => "GET, HEAD, OPTIONS",
        [_, true, _, false] => "GET, HEAD, POST, OPTIONS",
        [_, false, false, _] => "GET, HEAD, DELETE, OPTIONS",
        [_, true, false, _] => "GET, HEAD, POST, DELETE, OPTIONS",
        [_, false, ..] => "GET, HEAD, PUT, DELETE, OPTIONS",
        [_, true, ..] => "GET, HEAD, POST, PUT, DELETE, OPTIONS",
    })
}

/// Carries out a request.
pub async fn respond(
    queues: &Queues,
    (queue, action): (&str, Action),
    query: &str,
    body: &[u8],
) -> Result<Response<Body>, Problem> {
    let only = |name| options(query, [name]).and_then(|[value]| required(name, value));
    let ok = StatusCode::OK;
    if matches!(action, Action::Watch | Action::Controls | Action::Configure | Action::History) {
        options(query, [])?;
    }
    let ask = match action {
        Action::Show => {
            let [id, wait_ms] = options(query, ["id", "wait_ms"])?;
            let wait_ms = wait_ms.map_or(Some(0), |text| whole(&text));
            let wait_ms = wait_ms.ok_or(Problem::wrong("'wait_ms' needs a whole number"))?;
            return Ok(shown(queues.job(queue, required("id", id)?, wait_ms).await?));
        }
        Action::List => {
            let page = queues.jobs(queue, read_list(query)?).await?;
            let jobs = Vec::from_iter(page.jobs.into_iter().map(Shown::of));
            return Ok(object!(ok, jobs: jobs, next_cursor: page.next));
        }
        Action::Watch => {
            let Watched { cancelling, limited } = queues.control(queue, &Ask::Watch {}).await?;
            let cancelling = Vec::from_iter(cancelling.iter().map(u64::to_string));
            return Ok(object!(ok, cancelling: cancelling, limited: limited));
        }
        Action::Schedules => {
            let [name, cursor] = options(query, ["name", "cursor"])?.map(Option::unwrap_or_default);
            let (schedules, next_cursor) = queues.schedules(queue, &name, &cursor).await?;
            return Ok(object!(ok, schedules: schedules, next_cursor: next_cursor));
        }
        Action::History => return Ok(json::response(ok, &queues.history(queue).await?)),
        Action::Cancel => Ask::Cancel(only("id")?),
        Action::Retry => Ask::Retry(only("id")?),
        Action::Delete => Ask::Delete(only("id")?),
        Action::Controls => Ask::Controls {},
        Action::Configure => Ask::Configure(read_controls(&text::decode(body)?)?),
        Action::Set => Ask::SetSchedule(read_rule(only("name")?, &text::decode(body)?)?),
        Action::Remove => Ask::RemoveSchedule(only("name")?),
        Action::Pause => Ask::PauseSchedule(only("name")?),
        Action::Resume => Ask::ResumeSchedule(only("name")?),
        Action::Run => Ask::RunSchedule(only("name")?),
    };
    Ok(match action {
        Action::Cancel | Action::Retry | Action::Delete => {
            shown(queues.control(queue, &ask).await?)
        }
        _ => json::response(ok, &queues.control::<Box<RawValue>>(queue, &ask).await?),
    })
}

#[derive(Serialize)]
struct Shown {
    #[serde(flatten)]
    job: LabelledJob,
    /// For programs whose numbers are exact up to 2^53 only.
    #[serde(skip_serializing_if = "Option::is_none")]
    sequence_text: Option<String>,
}

impl Shown {
    fn of(job: LabelledJob) -> Self {
        Self { sequence_text: job.sequence.map(|sequence| sequence.to_string()), job }
    }
}

fn shown(job: LabelledJob) -> Response<Body> {
    json::response(StatusCode::OK, &Shown::of(job))
}

fn read_list(query: &str) -> Result<JobList, Problem> {
    let given = options(query, ["state", "task", "tenant", "cursor", "limit"])?;
    let [state, task, tenant, cursor, limit] = given.map(|value| value.filter(|it| !it.is_empty()));
    let mut list = JobList::default();
    (list.task, list.tenant, list.after) = (task, tenant, cursor);
    list.state = state.map(|name| name.parse::<State>()).transpose().map_err(Problem::wrong)?;
    if let Some(limit) = limit {
        let limit = whole(&limit).filter(|it| (1..=JobList::LIMIT_MAX.into()).contains(it));
        list.limit = limit.ok_or(Problem::wrong("'limit' is 1 to 100"))? as u32;
    }
    Ok(list)
}

/// Reads a query as forms encode it, with `+` for a space. Refuses all other names.
pub fn options<const N: usize>(
    query: &str,
    known: [&str; N],
) -> Result<[Option<String>; N], Problem> {
    if percent_decode_str(query).decode_utf8().is_err() {
        return Err(Problem::wrong("the query has escapes that are not UTF-8"));
    }
    let mut values = [const { None }; N];
    for (name, value) in text::pairs(&query.replace('+', "%20")) {
        let Some(at) = known.iter().position(|known| is_same(&name, known)) else {
            let known = if N == 0 { "no query".into() } else { known.join(" and ") };
            return Err(Problem::wrong(format!("'{name}' is unknown: this request reads {known}")));
        };
        if values[at].replace(value.into_owned()).is_some() {
            return Err(Problem::wrong(format!("'{name}' is given twice: write it once")));
        }
    }
    Ok(values)
}

pub fn required(name: &str, value: Option<String>) -> Result<String, Problem> {
    value.ok_or_else(|| Problem::wrong(format!("'{name}' is missing: add ?{name}=... to the path")))
}

fn read_controls(text: &str) -> Result<Controls, Problem> {
    let patch = super::options::patch(text, QueueOption::is_control, None)?;
    from_json(&to_json(&patch)).map_err(Problem::wrong)
}

/// Reads the definition of a schedule. It may repeat the name, as the rule in a reply does.
fn read_rule(name: String, text: &str) -> Result<FullRule, Problem> {
    let known = [
        "cron",
        "zone",
        "payload",
        "payload_base64",
        "tenant",
        "overlap",
        "skip_missed",
        "priority",
        "headers",
        "name",
    ];
    let mut attributes = Attributes::default();
    let (mut rule, mut payload) = (Rule { name, ..Rule::default() }, None);
    let object = Object::of(text, r#"{"cron": "0 3 * * *"}"#)?;
    let read = object.each(&known, |name, field| {
        match name {
            "cron" => rule.cron = field.text()?.into(),
            "zone" => rule.zone = Some(field.text()?.into()),
            "payload" | "payload_base64" => message::set_payload(&mut payload, name, field)?,
            "tenant" => rule.tenant = Some(field.text()?.into()),
            "overlap" => rule.overlap = field.flag()?,
            "skip_missed" => rule.skip_missed = field.flag()?,
            "priority" => attributes.priority = Some(field.number()?),
            "headers" => {
                for header in field.object()?.fields().iter().filter(|it| it.json() != "null") {
                    attributes.headers.insert(header.name().into(), header.text()?.into());
                }
            }
            _ if field.text()? == rule.name => {}
            _ => return Err(field.unfit("the name that the query has")),
        }
        Ok(())
    });
    read.map_err(|wrong| wrong.within(text))?;
    if rule.cron.is_empty() {
        return Err(object.missing(r#"the times: write "cron": "0 3 * * *""#).within(text));
    }
    (rule.payload, rule.payload_base64) = payload.as_deref().map(fields).unwrap_or_default();
    Ok(FullRule { rule, attributes })
}
