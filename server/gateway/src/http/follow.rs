//! Messages as they come, for as long as the client stays: a delivery a line, or an event each.
//! `following` limits how many a client has at a time.

use super::delivery::{self, Wanted};
use super::json;
use super::problem::Problem;
use super::text;
use crate::delivery::{Delivery, Part};
use crate::following::Follower;
use crate::queues::{Queues, Refused};
use crate::response::{Body, Source};
use ::http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use bytes::Bytes;
use ringway_protocol::options::LEASE_MS_MAX;
use tonic::Status;

/// Milliseconds without a message after which something empty is sent, so that a peer that is gone
/// is noticed.
const SILENCE_MS: u32 = 10_000;

const EVENTS: &str = "text/event-stream";

/// What a client reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Format {
    Lines,
    Events,
}

impl Format {
    /// What stands before and after a document, which is one line.
    fn around(self, event: &str) -> [Bytes; 2] {
        match self {
            Format::Lines => [Bytes::new(), Bytes::new()],
            Format::Events => [format!("event: {event}\ndata: ").into(), Bytes::from_static(b"\n")],
        }
    }

    /// Something without a meaning.
    fn sign_of_life(self) -> Bytes {
        Bytes::from_static(if self == Format::Lines { b"\n" } else { b":\n\n" })
    }
}

/// Begins a stream of deliveries.
pub async fn begin(
    queues: &Queues,
    name: &str,
    (headers, query, body): (&HeaderMap, &str, &[u8]),
) -> Result<Response<Body>, Problem> {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    let is_events = accept.is_some_and(|accept| accept.to_ascii_lowercase().contains(EVENTS));
    let (format, kind) =
        if is_events { (Format::Events, EVENTS) } else { (Format::Lines, "application/x-ndjson") };
    let mut wanted = Wanted::read(name, query, &text::decode(body)?)?;
    let follower = Follower::new(queues.clone(), wanted.take.messages_max, wanted.acknowledged);
    wanted.take.wait_ms = 0;
    let (first, delivery) = (None, None);
    let mut following = Following { follower, wanted, format, first, delivery, has_ended: false };
    // The first take comes before the response, so that its refusal has a status.
    following.first = following.piece().await?;
    let mut response = json::of_type(kind, StatusCode::OK, Body::of(following, None));
    let no_store = HeaderValue::from_static("no-store");
    response.headers_mut().insert(header::CACHE_CONTROL, no_store);
    Ok(response)
}

/// One client that follows a queue.
struct Following {
    follower: Follower,
    wanted: Wanted,
    format: Format,
    /// The piece that was made before the response began.
    first: Option<Bytes>,
    /// The delivery that is being written.
    delivery: Option<Delivery>,
    /// Whether a problem was the last that it got.
    has_ended: bool,
}

impl Source for Following {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if self.has_ended {
            return Ok(None);
        }
        Ok(Some(self.piece_or_sign().await.unwrap_or_else(|why| {
            self.has_ended = true;
            let [before, after] = self.format.around("problem");
            [&before[..], &Problem::from(why).line(), &after].concat().into()
        })))
    }
}

impl Following {
    /// The next piece of a delivery, or a sign of life after a while.
    async fn piece_or_sign(&mut self) -> Result<Bytes, Refused> {
        let executor = self.follower.queues.session.executor().clone();
        let (mut piece, until_ms) =
            (self.first.take(), executor.now().ms() + u64::from(SILENCE_MS));
        while piece.is_none() && executor.now().ms() < until_ms {
            piece = self.piece().await?;
        }
        Ok(piece.unwrap_or(self.format.sign_of_life()))
    }

    /// The next piece of a delivery, or `None` if a wait has ended without one.
    async fn piece(&mut self) -> Result<Option<Bytes>, Refused> {
        if let Some(delivery) = &mut self.delivery
            && let Some(piece) = delivery.piece().await?
        {
            return Ok(Some(piece));
        }
        self.delivery = None;
        let Wanted { take, acknowledged } = &mut self.wanted;
        take.messages_max = self.follower.room(SILENCE_MS).await?;
        if take.messages_max == 0 {
            return Ok(None);
        }
        let queues = self.follower.queues.clone();
        let taken = queues.take(take).await?;
        if taken.delivery().count() == 0 {
            take.wait_ms = self.follower.patience_ms(taken.queue, SILENCE_MS).await?;
            return Ok(None);
        }
        let taken = taken.for_follower(Some(queues.session.shard()));
        let (mut parts, _) = delivery::write(&queues, &taken, *acknowledged).await?;
        let [before, after] = self.format.around("delivery");
        if let [Part::Written(line)] = &mut parts[..] {
            *line = [&before[..], line, &after].concat().into();
        } else {
            if *acknowledged {
                // However slowly the client reads it.
                queues.extend((taken.queue, taken.delivery().lease), LEASE_MS_MAX).await?;
            }
            parts.insert(0, Part::Written(before));
            parts.push(Part::Written(after));
        }
        let delivery = Delivery::new(queues, taken, parts);
        self.follower.begin(&delivery);
        self.delivery.insert(delivery).piece().await
    }
}
