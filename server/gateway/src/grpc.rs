//! gRPC: the services of `proto/`, over the same connection as the rest of HTTP/2.
//!
//! `messages` reads the messages of a call, `response` writes those of its answer. tonic brings the
//! statuses and prost the encoding; neither a transport nor a runtime of theirs is used.

mod admin;
mod call;
mod cluster;
mod deliveries;
mod discovery;
mod finishing;
mod ingest;
mod jobs;
mod known;
mod long;
mod messages;
mod sending;
mod status;
mod taking;
mod wire;
mod workflows;

pub use sending::Accepted;

use crate::queues::Queues;
use crate::response::{Body, late};
use ::http::request::Parts;
use ::http::{HeaderMap, Response};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::future::{Either, select};
use hyper::body::Incoming;
use messages::{Messages, PREFIX_BYTES};
use prost::Message;
use std::pin::pin;
use std::time::Duration;
use tonic::Status;

/// Longer than any call waits, and short enough that a shard can tell when it is over.
const DEADLINE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Answers a call of any service.
pub async fn serve(mut queues: Queues, head: Parts, body: Incoming) -> Response<Body> {
    let deadline = deadline(&head.headers);
    let executor = queues.session.executor().clone();
    let refused = |why: Status| why.into_http();
    let answered = pin!(route(&mut queues, head, body, deadline));
    let Some(deadline) = deadline else { return answered.await.unwrap_or_else(refused) };
    let deadline_ns = deadline.min(DEADLINE_MAX).as_nanos() as u64;
    match select(answered, executor.sleep(deadline_ns)).await {
        // The messages of a stream may come for longer.
        Either::Left((answered, deadline)) => {
            answered.unwrap_or_else(refused).map(|body| body.until(deadline))
        }
        Either::Right(_) => refused(late()),
    }
}

/// How long the client waits: `grpc-timeout` has up to eight digits and a unit.
fn deadline(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let number: u32 = digits.parse().ok().filter(|_| digits.len() <= 8)?;
    let number = u64::from(number);
    Some(match unit {
        "H" => Duration::from_secs(number * 3600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return None,
    })
}

async fn route(
    queues: &mut Queues,
    Parts { uri, headers, .. }: Parts,
    body: Incoming,
    deadline: Option<Duration>,
) -> Result<Response<Body>, Status> {
    let path = uri.path().trim_start_matches('/');
    let (service, method) = path.split_once('/').unwrap_or((path, ""));
    if service != "grpc.health.v1.Health" {
        queues.admit(&headers)?;
    }
    if service != "ringway.v1.ClusterService" && !service.starts_with("grpc.") {
        queues.check_leader()?;
    }
    let queues = &*queues;
    drop(headers);
    let is_stream = matches!(method, "IngestStream" | "Publish" | "ServerReflectionInfo");
    let messages =
        Messages::new(queues, body, is_stream, known::Fields::of_method(service, method));
    // A take does not wait for longer than its client. A millisecond more, so that the client gets
    // the deadline as the reason and not an empty queue.
    let wait_ms = |deadline: Duration| u32::try_from(deadline.as_millis() + 1).ok();
    let wait_ms_max = deadline.and_then(wait_ms).unwrap_or(u32::MAX);
    // hyper moves this future about: what is large in it is better moved once.
    match (service, method) {
        ("ringway.v1.IngestService", "Ingest") | ("ringway.v1.QueueService", "Put") => {
            ingest::ingest(queues, messages).await
        }
        ("ringway.v1.IngestService", "IngestStream") => {
            Box::pin(ingest::ingest_stream(queues, messages)).await
        }
        ("ringway.v1.IngestService", "Publish") => Ok(ingest::publish(queues, messages)),
        ("ringway.v1.QueueService", "Take") => {
            Box::pin(taking::take(queues, messages, wait_ms_max)).await
        }
        ("ringway.v1.QueueService", "Subscribe") => {
            Box::pin(taking::subscribe(queues, messages, wait_ms_max)).await
        }
        ("ringway.v1.QueueService", "Call") => {
            Box::pin(call::call(queues, messages, deadline)).await
        }
        ("ringway.v1.QueueService", "Finish") => {
            Box::pin(finishing::finish(queues, messages)).await
        }
        ("ringway.v1.WorkflowService", _) => {
            Box::pin(workflows::serve(queues, method, messages)).await
        }
        ("ringway.v1.JobService", _) => Box::pin(jobs::serve(queues, method, messages)).await,
        ("ringway.v1.ClusterService", _) => {
            Box::pin(cluster::serve(queues, method, messages)).await
        }
        ("ringway.v1.QueueService", _) => Box::pin(admin::serve(queues, method, messages)).await,
        ("grpc.health.v1.Health", _) => Box::pin(discovery::health(queues, method, messages)).await,
        (
            "grpc.reflection.v1.ServerReflection" | "grpc.reflection.v1alpha.ServerReflection",
            "ServerReflectionInfo",
        ) => Ok(discovery::reflection(messages)),
        _ => Err(unknown()),
    }
}

fn unknown() -> Status {
    Status::unimplemented("there is no such method: reflection lists them")
}

/// A message with its prefix.
fn written(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + length);
    bytes.put_u8(0);
    bytes.put_u32(length as u32);
    message.encode(&mut bytes).expect("there is room for it");
    bytes.freeze()
}

/// The response of a call with one message.
fn response(message: &impl Message) -> Response<Body> {
    Body::new(written(message)).into_grpc()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_has_up_to_eight_digits_and_a_unit() {
        let of = |text: &str| {
            deadline(&HeaderMap::from_iter([(
                ::http::HeaderName::from_static("grpc-timeout"),
                text.parse().expect("text"),
            )]))
        };
        assert_eq!(of("15S"), Some(Duration::from_secs(15)));
        assert_eq!(of("99999999H"), Some(Duration::from_secs(99_999_999 * 3600)));
        for wrong in ["", "S", "15", "-1S", "1.5S", "999999999H", "15s"] {
            assert_eq!(of(wrong), None, "{wrong}");
        }
    }
}
