//! The requests of operators: status, connections, failed jobs and definitions.

use super::fields::whole;
use super::jobs::{options, required};
use super::json::{self, object};
use super::problem::Problem;
use super::{overview, text};
use crate::queues::{Queues, Refused};
use crate::response::{Body, Source};
use ::http::{Method, Response, StatusCode};
use bytes::Bytes;
use ringway_operator::definitions::{Document, Export, Pieces};
use ringway_operator::{Server, connections, definitions, failures};
use ringway_protocol::{Code, Permission};
use tonic::Status;

/// The rows of a list, unless the request says another number, and at most.
const ROWS: u32 = 100;
pub const ROWS_MAX: u32 = 1_000;
/// The queues of an export.
const EXPORTED_MAX: usize = 1_000;
/// Bytes of an export from which on its response begins before its end is known.
const WHOLE_BYTES_MAX: usize = 256 << 10;
/// The memory for one piece of an export: a page of schedules in each of its forms.
const PIECE_BYTES: usize = 1 << 20;
/// The bytes of a file. A shard parses that in one turn.
pub const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    Status,
    Overview,
    Connections,
    Close,
    Failures,
    Retry,
    Delete,
    Definition,
    Export,
    Preview,
    Apply,
}

/// Each path, and whether its method is POST instead of GET.
const ROUTES: [(&str, bool, Action); 11] = [
    ("/v1/status", false, Action::Status),
    ("/v1/overview", false, Action::Overview),
    ("/v1/connections", false, Action::Connections),
    ("/v1/connections/close", true, Action::Close),
    ("/v1/failures", false, Action::Failures),
    ("/v1/failures/retry", true, Action::Retry),
    ("/v1/failures/delete", true, Action::Delete),
    ("/v1/definition", false, Action::Definition),
    ("/v1/definitions", false, Action::Export),
    ("/v1/definitions/preview", true, Action::Preview),
    ("/v1/definitions/apply", true, Action::Apply),
];

/// Returns the action of a request if its path has that method, and the methods of the path.
pub fn route(method: &Method, path: &str) -> Option<(Option<Action>, &'static str)> {
    let &(_, is_post, action) = ROUTES.iter().find(|route| route.0 == path)?;
    let fits =
        if is_post { method == Method::POST } else { [Method::GET, Method::HEAD].contains(method) };
    Some((fits.then_some(action), if is_post { "POST, OPTIONS" } else { "GET, HEAD, OPTIONS" }))
}

pub async fn respond(
    queues: &Queues,
    action: Action,
    query: &str,
    body: &[u8],
) -> Result<Response<Body>, Problem> {
    let only = |name| options(query, [name]).and_then(|[value]| required(name, value));
    let limit_of = |text| number("limit", text, ROWS_MAX).map(|it| it.unwrap_or(ROWS) as usize);
    let selection = || {
        serde_json::from_str(&text::decode(body)?)
            .map_err(|why| Problem::wrong(format!("the body: {why}")))
    };
    let ok = StatusCode::OK;
    if matches!(action, Action::Status | Action::Preview | Action::Apply) {
        options(query, [])?;
    }
    Ok(match action {
        Action::Status => json::response(ok, &overview::status(queues).await),
        Action::Overview => json::response(ok, &overview::document(queues, query).await?),
        Action::Connections => {
            let [queue, search, skip, limit] =
                options(query, ["queue", "search", "skip", "limit"])?;
            let [queue, search] = [queue, search].map(Option::unwrap_or_default);
            let skip = number("skip", skip, u32::MAX)?.unwrap_or(0) as usize;
            let wanted = connections::Wanted { queue, search, skip, limit: limit_of(limit)? };
            json::response(ok, &connections::list(queues, &wanted).await?)
        }
        Action::Close => {
            let address = only("address")?;
            connections::close(queues, &address).await?;
            object!(ok, closed: address)
        }
        Action::Failures => {
            let [queue, group, limit] = options(query, ["queue", "group", "limit"])?;
            let (queue, group) = (required("queue", queue)?, group.filter(|it| !it.is_empty()));
            json::response(
                ok,
                &failures::list(queues, &queue, group.as_deref(), limit_of(limit)?).await?,
            )
        }
        Action::Retry => {
            mended("retried", failures::retry(queues, &only("queue")?, &selection()?).await?)?
        }
        Action::Delete => {
            mended("deleted", failures::delete(queues, &only("queue")?, &selection()?).await?)?
        }
        Action::Definition => {
            // Only users who operate the server may list bindings.
            let (name, may) = (only("queue")?, queues.session.may(Permission::Operate, ""));
            let begin = async |id| Document::begin(queues, &name, id, may).await;
            let document = queues.on_existing(&name, begin).await?;
            json::of_type("application/json", ok, body_of(queues, document).await?)
        }
        Action::Export => {
            let [prefix] = options(query, ["prefix"])?.map(Option::unwrap_or_default);
            let file = Export::begin(queues, &prefix, EXPORTED_MAX).await?;
            json::of_type("application/toml", ok, body_of(queues, file).await?)
        }
        Action::Preview | Action::Apply => {
            let changes = definitions::plan(queues, &text::decode(body)?).await?;
            for (done, change) in changes.iter().enumerate().filter(|_| action == Action::Apply) {
                change.apply(queues).await.map_err(|Refused { code, sentence }| {
                    Refused::new(
                        code,
                        format!("after {done} changes, cannot {}: {sentence}", change.text),
                    )
                })?;
            }
            object!(ok, changes: Vec::from_iter(changes.iter().map(|change| &change.text)))
        }
    })
}

/// Returns a short text whole, so that a refusal has its status. A long one follows as the client
/// reads, and a refusal then ends the response before its last chunk.
async fn body_of(queues: &Queues, mut pieces: impl Pieces + 'static) -> Result<Body, Refused> {
    queues.hold(PIECE_BYTES)?;
    let mut start = String::new();
    while start.len() < WHOLE_BYTES_MAX {
        let Some(piece) = pieces.next(queues).await? else { return Ok(Body::new(start)) };
        start += &piece;
    }
    Ok(Body::of(Exporting { queues: queues.clone(), pieces }, None).after(start))
}

struct Exporting<P> {
    queues: Queues,
    pieces: P,
}

impl<P: Pieces + 'static> Source for Exporting<P> {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        Ok(self.pieces.next(&self.queues).await?.map(Bytes::from))
    }
}

/// Reads a number of a query, if it is there.
pub fn number(name: &str, text: Option<String>, most: u32) -> Result<Option<u32>, Problem> {
    let read = |text: String| whole(&text).filter(|it| *it <= most.into()).map(|it| it as u32);
    text.map(|it| read(it).ok_or_else(|| Problem::wrong(format!("'{name}' is 0 to {most}"))))
        .transpose()
}

/// Answers a request about failed jobs, which fails if it has left any of them.
fn mended(done: &str, mended: failures::Mended) -> Result<Response<Body>, Refused> {
    let failures::Mended { count, left } = mended;
    if left == 0 {
        return Ok(json::response(StatusCode::OK, &mended));
    }
    let why = "are gone, were cancelled or put again, wait behind another one with their key, or \
        their queue refuses them";
    Err(Refused::new(Code::Conflict, format!("{count} {done}; {left} {why}")))
}
