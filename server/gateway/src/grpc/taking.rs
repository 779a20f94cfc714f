//! `Take` and `Subscribe`.

use super::deliveries;
use super::messages::Messages;
use super::sending::{ACCEPTED_BYTES, Sending};
use crate::delivery::Part;
use crate::following::Follower;
use crate::queues::{Queues, Refused, Taken};
use crate::response::{Body, Source};
use bytes::Bytes;
use http::Response;
use ringway_proto::TakeRequest;
use tonic::Status;

/// Milliseconds that a subscription waits at a time.
const SUBSCRIPTION_WAIT_MS: u32 = 10_000;

/// What a request asks for, within what the client accepts, and the parts that it is written as.
/// For a follower, `follower` is its shard.
async fn deliver(
    queues: &Queues,
    mut request: TakeRequest,
    follower: Option<usize>,
) -> Result<(Taken, (Vec<Part>, usize)), Refused> {
    if queues.accepted.is_returning() {
        queues.on(&request.queue, async |queue| queues.stat(queue).await).await?;
    }
    loop {
        let taken = queues.take(&request).await?.for_follower(follower);
        let (parts, length) = deliveries::write(&taken, request.in_parts);
        let (queue, count) = (taken.queue, taken.delivery().count());
        let is_over = queues.accepted.is_over(length);
        // Each of them may be short enough for any client, and all together not.
        let wants_less = request.bytes_max as usize <= ACCEPTED_BYTES;
        let is_together = count > 1 && length > ACCEPTED_BYTES && wants_less;
        if !is_over && !is_together {
            return Ok((taken, (parts, length)));
        }
        // It goes back as if it had not been taken, which is done when its shard replies.
        drop(taken);
        queues.stat(queue).await?;
        if count == 1 {
            return Err(queues.accepted.refuse(length));
        }
        (request.messages_max, request.wait_ms) = (1, 0);
    }
}

/// `Take`: one delivery, which may be empty.
pub async fn take(
    queues: &Queues,
    mut messages: Messages,
    wait_ms_max: u32,
) -> Result<Response<Body>, Status> {
    let mut request: TakeRequest = messages.only().await?;
    request.messages_max = request.messages_max.max(1);
    request.wait_ms = request.wait_ms.min(wait_ms_max);
    let (taken, (mut parts, length)) = deliver(queues, request, None).await?;
    let body = match &mut parts[..] {
        [Part::Written(bytes)] => Body::new(std::mem::take(bytes)).owing(taken.hand_on()),
        _ => Body::of(Sending::new(queues, taken, (parts, length)), None),
    };
    Ok(body.into_grpc())
}

/// `Subscribe`: delivery after delivery, as the client settles them.
pub async fn subscribe(
    queues: &Queues,
    mut messages: Messages,
    wait_ms_max: u32,
) -> Result<Response<Body>, Status> {
    let mut request: TakeRequest = messages.only().await?;
    let follower = Follower::new(queues.clone(), request.messages_max, false);
    request.wait_ms = 0;
    let wait_ms = SUBSCRIPTION_WAIT_MS.min(wait_ms_max);
    Ok(Body::of(Subscription { follower, request, wait_ms, sending: None }, None).into_grpc())
}

struct Subscription {
    follower: Follower,
    request: TakeRequest,
    /// The longest wait, if the queue allows it.
    wait_ms: u32,
    /// The delivery that is being written.
    sending: Option<Sending>,
}

impl Source for Subscription {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            if let Some(sending) = &mut self.sending
                && let Some(piece) = sending.next().await?
            {
                return Ok(Some(piece));
            }
            self.sending = None;
            let messages_max = self.follower.room(self.wait_ms).await?;
            if messages_max == 0 {
                continue;
            }
            let queues = &self.follower.queues;
            let wanted = TakeRequest { messages_max, ..self.request.clone() };
            let shard = Some(queues.session.shard());
            let (taken, parts) = deliver(queues, wanted, shard).await?;
            if taken.delivery().count() > 0 {
                let sending = Sending::new(queues, taken, parts);
                self.follower.begin(sending.delivery());
                self.sending = Some(sending);
            } else {
                self.request.wait_ms = self.follower.patience_ms(taken.queue, self.wait_ms).await?;
            }
        }
    }
}
