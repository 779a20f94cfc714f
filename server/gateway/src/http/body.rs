//! The body of a request: whole before it is looked at, within a size and a time. What is left of
//! it after a refusal is read and dropped: a client that is still sending may not look at the
//! response before it is done, and would lose it if the connection ended meanwhile.

use crate::budget::Share;
use crate::queues::{Queues, Refused};
use bytes::{Bytes, BytesMut};
use futures_util::future::{Either, FutureExt, select};
use http::request::Parts;
use http::{Version, header};
use http_body::{Body, Frame};
use hyper::body::Incoming;
use ringway_protocol::{Code, copy};
use std::future::poll_fn;
use std::pin::{Pin, pin};

/// Bytes of a rest that are read before the response is sent, so that the connection can be kept.
const SHORT_BYTES_MAX: u64 = 1 << 20;
/// How long the next piece of a rest may take.
const PIECE_NS: u64 = 1_000_000_000;

/// Waits so long for something. Most of it is here already: no timer for that.
async fn within<T>(
    queues: &Queues,
    time_ns: u64,
    mut wanted: Pin<&mut impl Future<Output = T>>,
) -> Option<T> {
    if let Some(here) = wanted.as_mut().now_or_never() {
        return Some(here);
    }
    match select(wanted, queues.session.executor().sleep(time_ns)).await {
        Either::Left((came, _)) => Some(came),
        Either::Right(_) => None,
    }
}

async fn next(body: &mut Incoming) -> Option<Result<Frame<Bytes>, hyper::Error>> {
    poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await
}

/// Waits for a whole body of at most `bytes_max`. It counts in the connection's budget for as long
/// as its share is kept.
pub async fn read(
    queues: &Queues,
    body: &mut Incoming,
    bytes_max: u64,
) -> Result<(Bytes, Share), Refused> {
    let mut share = Share::new(&queues.incoming);
    let time_ns = queues.shard.config.request_ms * 1_000_000;
    let collecting = collect(queues, &mut share, body, bytes_max);
    let collected = within(queues, time_ns, pin!(collecting)).await;
    let late = || Refused::new(Code::TooSlow, "the body did not arrive in time");
    Ok((collected.ok_or_else(late)??, share))
}

async fn collect(
    queues: &Queues,
    share: &mut Share,
    body: &mut Incoming,
    bytes_max: u64,
) -> Result<Bytes, Refused> {
    let too_large = || {
        let sentence =
            format!("the body has more than {bytes_max} bytes, the most for this request");
        Refused::new(Code::TooLarge, sentence)
    };
    if body.size_hint().lower() > bytes_max {
        return Err(too_large());
    }
    let mut whole = BytesMut::new();
    let mut first = Bytes::new();
    while let Some(frame) = next(body).await {
        let frame = frame.map_err(|_| Refused::new(Code::Malformed, "the body has broken off"))?;
        let Ok(piece) = frame.into_data() else { continue };
        share.grow_whole(piece.len(), &queues.session)?;
        if share.bytes as u64 > bytes_max {
            return Err(too_large());
        }
        // Most bodies come in one piece, which need not be copied.
        if first.is_empty() && whole.is_empty() {
            first = piece;
            continue;
        }
        whole.extend_from_slice(&std::mem::take(&mut first));
        copy::steps(&piece).for_each(|step| whole.extend_from_slice(step));
    }
    Ok(if whole.is_empty() { first } else { whole.freeze() })
}

/// Reads what is left of a body if it is short, and returns whether the connection can serve
/// another request. A long rest is dropped while the response is on its way.
pub async fn drop_rest(queues: &Queues, mut body: Incoming, head: &Parts) -> bool {
    if body.is_end_stream() {
        return true;
    }
    let waits = head.headers.contains_key(header::EXPECT);
    // Reading would give the client permission to send its body. Over HTTP/2 nothing does, and
    // clients send it after a while.
    if waits && head.version < Version::HTTP_2 {
        return false;
    }
    if !waits
        && body.size_hint().lower() <= SHORT_BYTES_MAX
        && read_out(queues, &mut body, SHORT_BYTES_MAX).await
    {
        return true;
    }
    let rest = queues.clone();
    queues.session.executor().spawn(Box::pin(async move {
        let time_ns = rest.shard.config.request_ms * 1_000_000;
        within(&rest, time_ns, pin!(read_out(&rest, &mut body, u64::MAX))).await;
    }));
    false
}

/// Drops up to so many bytes of a body as they come; returns whether it has ended.
async fn read_out(queues: &Queues, body: &mut Incoming, bytes_max: u64) -> bool {
    let mut bytes = 0;
    while bytes <= bytes_max {
        match within(queues, PIECE_NS, pin!(next(body))).await {
            Some(Some(Ok(frame))) => {
                bytes += frame.data_ref().map_or(0, |piece| piece.len() as u64);
            }
            Some(None) => return true,
            _ => return false,
        }
    }
    false
}
