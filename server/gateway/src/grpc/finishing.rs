//! `Finish`: a worker reports what became of a job.

use super::messages::Messages;
use super::response;
use crate::leases::Named;
use crate::queues::{Queues, Refused, failed};
use crate::response::Body;
use http::Response;
use ringway_proto::finish_request::Outcome as Given;
use ringway_proto::{FinishRequest, Settlement};
use ringway_protocol::request::Outcome;
use tonic::Status;

/// Passes the outcome on, and answers like `Ack`.
pub async fn finish(queues: &Queues, mut messages: Messages) -> Result<Response<Body>, Status> {
    let FinishRequest { queue, lease, messages, outcome } = messages.only().await?;
    let named = || {
        let lease = Named::read(&lease)?;
        let messages = (!messages.is_empty()).then(|| messages.clone());
        Ok::<_, Refused>((lease, lease.ranges(messages)?))
    };
    let answer = |settled| Ok(response(&Settlement { settled, stale: 0, unknown: 0 }));
    let outcome = match &outcome {
        Some(Given::PostponedMs(delay_ms)) => {
            let (lease, ranges) = named()?;
            return answer(queues.postpone(&queue, lease, &ranges, *delay_ms).await?.settled);
        }
        Some(Given::Done(result)) => Outcome::Done(result),
        Some(Given::Failed(it)) => {
            failed(&it.error, &it.traceback, (it.delay_ms, it.dead_letter), it.deliveries_max)?
        }
        Some(Given::NotBegun(_)) => Outcome::NotBegun,
        Some(Given::Progress(message)) => Outcome::Progress(message),
        None => {
            return Err(Refused::option(
                "set one of done, failed, not_begun, progress, postponed_ms",
            )
            .into());
        }
    };
    let (lease, ranges) = named()?;
    answer(queues.finish((&queue, lease), &ranges, outcome).await?.settled)
}
