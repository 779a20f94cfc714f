//! Requests over HTTP: who may ask, what for, and the response. `docs/http.md` shows each of them.

mod admin;
pub mod body;
mod browse;
mod cluster;
mod delivery;
mod fields;
mod finishing;
mod follow;
mod jobs;
mod json;
mod message;
pub mod metrics;
mod operating;
mod options;
mod overview;
mod page;
mod problem;
mod route;
mod settling;
mod text;
mod unread;
pub mod unreadable;
mod workflows;

use crate::browsers;
use crate::leases::Named;
use crate::queues::{Queues, Refused};
use crate::response::Body;
use crate::sqs;
use ::http::request::Parts;
use ::http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Version, header};
use http_body::Body as _;
use hyper::body::Incoming;
use json::object;
use message::ContentType;
use problem::Problem;
use ringway_protocol::Code;
use route::{Action, Route};

/// Bytes of a body that is not messages: options, acknowledgements.
const SMALL_BODY_BYTES_MAX: u64 = 64 << 10;
/// Bytes of the body of a finish: a result of 1 MB, with six for each byte that JSON escapes.
const FINISH_BODY_BYTES_MAX: u64 = 7 << 20;
/// Bytes of the body of a schedule, whose payload of 64 KiB may be escaped in the same way.
const SCHEDULE_BODY_BYTES_MAX: u64 = 7 << 16;

/// Every request, as OpenAPI describes it. `make options` generates the file from `http/openapi/`.
const DESCRIPTION: &str = include_str!("http/openapi.json");

/// Answers one request, whatever becomes of it.
pub async fn serve(mut queues: Queues, head: Parts, mut body: Incoming) -> Response<Body> {
    let answered = if sqs::claims(&head)
        && let Some(response) = Box::pin(sqs::answer(&mut queues, &head, &mut body)).await
    {
        Ok(response)
    } else {
        answer(&mut queues, &head, &mut body).await
    };
    let mut response = answered.unwrap_or_else(|problem| problem.response());
    let goes_on = body::drop_rest(&queues, body, &head).await;
    let headers = response.headers_mut();
    if !goes_on && head.version < Version::HTTP_2 {
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
    if head.method == Method::HEAD {
        if let Some(length) = response.body().size_hint().exact() {
            response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
        }
        *response.body_mut() = Body::default();
    }
    response
}

/// The answer to a health check or a scrape while the server restores its queues.
pub fn health_while_restoring(path: &str, sentence: &str) -> Option<Vec<u8>> {
    Some(match path {
        "/healthz" => last_response(StatusCode::OK, "application/json", &json::line(&"alive")),
        "/readyz" => Problem::from(Refused::new(Code::Overloaded, sentence.to_owned()))
            .remedy("wait: all other requests are answered when it is done")
            .last_response(),
        "/metrics" => {
            last_response(StatusCode::OK, metrics::TYPE, metrics::while_restoring().as_bytes())
        }
        _ => return None,
    })
}

/// Returns the bytes of a response that hyper does not write, and after which the connection ends.
fn last_response(status: StatusCode, kind: &str, body: &[u8]) -> Vec<u8> {
    let head =
        format!("HTTP/1.1 {status}\r\ncontent-type: {kind}\r\ncontent-length: {}\r\n", body.len());
    [head.as_bytes(), b"connection: close\r\n\r\n", body].concat()
}

async fn answer(
    queues: &mut Queues,
    head: &Parts,
    body: &mut Incoming,
) -> Result<Response<Body>, Problem> {
    if head.headers.get_all(header::HOST).iter().count() > 1 {
        return Err(Problem::wrong("the request has more than one Host header"));
    }
    browsers::admit(head, |name| queues.is_own_name(name)).map_err(to_browser)?;
    let route = Route::of(&head.method, head.uri.path())?;
    match route {
        Route::Page => return Ok(page::respond()),
        Route::Alive => return Ok(json::response(StatusCode::OK, &"alive")),
        Route::Description => {
            let description = Body::new(DESCRIPTION);
            return Ok(json::of_type("application/json", StatusCode::OK, description));
        }
        Route::Ready => {
            queues.ready()?;
            // Consumers have to reach a full server to make room.
            let state = match (queues.session.lacks_files(), queues.session.is_disk_full()) {
                (true, _) => "ready for consumers: files of the data directory were deleted",
                (_, true) => "ready for consumers: the disk is full",
                _ => "ready",
            };
            return Ok(json::response(StatusCode::OK, &state));
        }
        Route::Methods(methods) => {
            let mut response = Response::new(Body::default());
            *response.status_mut() = StatusCode::NO_CONTENT;
            response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(methods));
            return Ok(response);
        }
        Route::Metrics
        | Route::Operate(operating::Action::Status | operating::Action::Overview) => {
            queues.admit_to_metrics(&head.headers)?
        }
        Route::Cluster(_) => queues.admit(&head.headers)?,
        _ => queues.check_leader().and_then(|()| queues.admit(&head.headers))?,
    }
    let queues = &*queues;
    // Nothing is done before all of the body is here, so no response comes before it.
    let is_put = matches!(route, Route::Act(_, Action::Put));
    if !is_put || ContentType::of(&head.headers) != ContentType::Raw {
        not_compressed(&head.headers)?;
    }
    let bytes_max = match route {
        _ if is_put => queues.shard.config.message_bytes_max.max(2 << 20),
        Route::Act(_, Action::Finish) => FINISH_BODY_BYTES_MAX,
        Route::Control(_, jobs::Action::Set) => SCHEDULE_BODY_BYTES_MAX,
        Route::Operate(_) => operating::FILE_BYTES_MAX,
        _ => SMALL_BODY_BYTES_MAX,
    };
    let (body, _share) = body::read(queues, body, bytes_max).await?;
    unread::refuse(&route, head, &body)?;
    match route {
        Route::List => {
            let wanted = admin::Wanted::of(head.uri.query().unwrap_or_default())?;
            Ok(admin::list(queues, &wanted).await?)
        }
        Route::Metrics => {
            let wanted = metrics::Wanted::of(head.uri.query().unwrap_or_default())?;
            // hyper moves this future about: what is large in it is better moved once.
            Ok(Box::pin(metrics::respond(&queues.for_listing(), &wanted)).await)
        }
        Route::Find(name) if !queues.exists(&name).await? => Err(misplaced(&name)),
        Route::Declare(name) | Route::Find(name) => {
            let updates = workflows::switch(head.uri.query().unwrap_or_default(), "update")?;
            let created = queues.declare(&name, options::read(&body)?, updates).await?;
            Ok(object!(created_or_found(created), queue: &name, created: created))
        }
        Route::Workflow(name, action) => {
            let query = head.uri.query().unwrap_or_default();
            Box::pin(workflows::respond(queues, (&name, action), query, &body)).await
        }
        Route::Control(name, action) => {
            let query = head.uri.query().unwrap_or_default();
            Box::pin(jobs::respond(queues, (&name, action), query, &body)).await
        }
        Route::Operate(action) => {
            let query = head.uri.query().unwrap_or_default();
            Box::pin(operating::respond(&queues.for_listing(), action, query, &body)).await
        }
        Route::Cluster(change) => Box::pin(cluster::respond(queues, change, &body)).await,
        Route::Act(name, action) => act(queues, &name, action, head, &body).await,
        _ => unreachable!("the others were answered"),
    }
}

/// Does something with the queue of a name.
async fn act(
    queues: &Queues,
    name: &str,
    action: Action,
    head: &Parts,
    body: &[u8],
) -> Result<Response<Body>, Problem> {
    let query = head.uri.query().unwrap_or_default();
    let ok = StatusCode::OK;
    Ok(match action {
        Action::Put => put(queues, name, &head.headers, query, body).await?,
        Action::Take => delivery::respond(queues, name, query, body).await?,
        Action::Ack | Action::Nack => {
            let settling = settling::read(body, action == Action::Nack)?;
            let settling::Settling { lease, ranges, nack_after_ms } = settling;
            let settled = queues.settle_named(name, lease, &ranges, nack_after_ms).await?;
            object!(
                ok,
                settled: settled.settled,
                stale: settled.stale,
                unknown: settled.unknown,
            )
        }
        Action::Finish => Box::pin(finishing::respond(queues, name, body)).await?,
        Action::Extend => match settling::read_extension(body)? {
            (Named { id, .. }, None, lease_ms) => {
                let extend = async |queue| queues.extend((queue, id), lease_ms).await;
                object!(ok, lease_ms: queues.on(name, extend).await?)
            }
            (from, Some(index), lease_ms) => {
                let (own, lease_ms) =
                    Box::pin(queues.extend_one(name, from, index, lease_ms)).await?;
                object!(ok, lease: own.to_string(), lease_ms: lease_ms)
            }
        },
        Action::Group => {
            let (group, operation) = options::read_group(body)?;
            let declare = async |queue| queues.declare_group(queue, &group, operation).await;
            let created = queues.on(name, declare).await?;
            object!(created_or_found(created), queue: name, group: &group, created: created)
        }
        Action::Follow => {
            browsers::admit_to_take(head).map_err(to_browser)?;
            follow::begin(queues, name, (&head.headers, query, body)).await?
        }
        Action::Purge => {
            let removed = queues.on_existing(name, async |queue| queues.purge(queue).await);
            object!(ok, queue: name, removed: removed.await?)
        }
        Action::Delete => {
            let removed = queues.on_existing(name, async |queue| queues.delete(queue).await);
            let removed = removed.await?;
            match Box::pin(queues.dead_letters_left(name)).await {
                0 => object!(ok, queue: name, removed: removed),
                left => object!(ok, queue: name, removed: removed, dead_letters_left: left),
            }
        }
        Action::Redrive => object!(ok, moved: queues.redrive(name).await?, refused: 0),
        Action::Replay => {
            Box::pin(queues.replay(name, browse::read_sequence(body)?)).await?;
            object!(ok, moved: 1, refused: 0)
        }
        Action::Remove => {
            queues.remove(name, browse::read_sequence(body)?).await?;
            object!(ok, queue: name, removed: 1)
        }
        Action::Browse => browse::respond(queues, name, &browse::Wanted::read(body)?).await?,
        Action::Alter => {
            admin::alter(queues, name, body).await?;
            admin::inspect(queues, name).await?
        }
        Action::Inspect => admin::inspect(queues, name).await?,
    })
}

async fn put(
    queues: &Queues,
    name: &str,
    headers: &HeaderMap,
    query: &str,
    body: &[u8],
) -> Result<Response<Body>, Problem> {
    let text;
    let inputs = match ContentType::of(headers) {
        ContentType::Raw => message::raw(headers, body)?,
        kind => {
            text = text::decode(body)?;
            message::read(kind, &text)?
        }
    };
    let batch = inputs.messages();
    let wants_ids = batch.iter().any(|message| message.id().is_some())
        || text::pairs(query)
            .any(|(name, it)| name == "ids" && fields::yes_or_no(&it) == Some(true));
    let (placed, jobs) = match wants_ids {
        true => Box::pin(queues.put_jobs(name, &batch)).await?,
        false => {
            (queues.on(name, async |queue| queues.put(queue, &batch).await).await?, Vec::new())
        }
    };
    Ok(object!(
        StatusCode::OK,
        first_sequence: placed.first_sequence,
        count: placed.count,
        level: placed.level.as_str(),
        duplicate: placed.duplicate,
        // For programs whose numbers are exact up to 2^53 only. It was added after the others, and
        // stands behind them because scripts compare texts.
        first_sequence_text: itoa::Buffer::new().format(placed.first_sequence),
        ids if (wants_ids):
            Vec::from_iter(jobs.iter().map(|job| Some(&job.id).filter(|id| !id.is_empty()))),
        duplicates if (wants_ids): Vec::from_iter(jobs.iter().map(|job| job.duplicate)),
    ))
}

fn created_or_found(created: bool) -> StatusCode {
    if created { StatusCode::CREATED } else { StatusCode::OK }
}

fn to_browser(why: Refused) -> Problem {
    Problem::from(why).remedy("use another program, or see docs/http.md about browsers")
}

/// Refuses a compressed body where its text is needed; a raw message may be anything.
fn not_compressed(headers: &HeaderMap) -> Result<(), Problem> {
    match headers.get(header::CONTENT_ENCODING) {
        Some(encoding) if !encoding.as_bytes().eq_ignore_ascii_case(b"identity") => {
            let sentence = "the body is compressed: send it as it is, without content-encoding";
            Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, sentence))
        }
        _ => Ok(()),
    }
}

/// Refuses to declare a queue on a path that means something else.
fn misplaced(name: &str) -> Problem {
    let (queue, ending) = name.rsplit_once('/').unwrap_or_default();
    let methods = route::allowed_after_a_queue(ending);
    let sentence = format!(
        "this path has the methods {methods}: for a queue of that name write {queue}%2F{ending}"
    );
    Problem::new(StatusCode::METHOD_NOT_ALLOWED, sentence).allow(methods)
}

#[cfg(test)]
mod openapi;
