//! The bodies of all responses: what is written already, and what follows as the client reads.

use crate::budget::Share;
use bytes::Bytes;
use futures_util::{Stream, stream};
use http::{HeaderMap, HeaderName, HeaderValue, Response, header};
use http_body::{Frame, SizeHint};
use ringway_shards::executor::Sleep;
use ringway_shards::gateway::{OwnedReply, Session, Unsent};
use ringway_shards::limits::SMALL_REQUEST_BYTES;
use send_wrapper::SendWrapper;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::Status;

/// Bytes that hyper gets at a time: what the client has no room for stays here.
const PIECE_BYTES_MAX: usize = 64 << 10;

/// What a take has brought. It counts as owed to the connection, and in its budget, until this is
/// dropped.
pub type Owed = (OwnedReply, Share);

type Pieces = Pin<Box<dyn Stream<Item = Result<Bytes, Status>>>>;

/// Writes a body piece by piece.
pub trait Source: 'static {
    /// The next piece; `None` at the end.
    async fn next(&mut self) -> Result<Option<Bytes>, Status>;
}

/// The body of a response.
#[derive(Default)]
pub struct Body {
    written: Bytes,
    following: Option<Pieces>,
    /// How many bytes are left, if that is to be told.
    left: Option<u64>,
    /// Whether gRPC's status follows.
    has_status: bool,
    /// When the client does not wait any more.
    deadline: Option<Sleep>,
    _owed: Option<Owed>,
    /// The connection for which the following pieces count.
    session: Option<Session>,
}

/// Bytes that count for their connection until hyper has dropped the last part of them.
struct Counted {
    bytes: Bytes,
    _unsent: SendWrapper<Unsent>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn counted(bytes: Bytes, session: Option<&Session>) -> Bytes {
    let Some(session) = session.filter(|_| bytes.len() > SMALL_REQUEST_BYTES) else { return bytes };
    let unsent = SendWrapper::new(Unsent::new(session, bytes.len()));
    Bytes::from_owner(Counted { bytes, _unsent: unsent })
}

impl Body {
    pub fn new(written: impl Into<Bytes>) -> Self {
        let written = written.into();
        Self { left: Some(written.len() as u64), written, ..Self::default() }
    }

    /// A body of so many bytes, if that is known.
    pub fn of(source: impl Source, length: Option<u64>) -> Self {
        let following = stream::try_unfold(source, async |mut source| {
            Ok(source.next().await?.map(|piece| (piece, source)))
        });
        Self { following: Some(Box::pin(following)), left: length, ..Self::default() }
    }

    /// Lets a body of unknown length begin with these bytes.
    pub fn after(self, start: impl Into<Bytes>) -> Self {
        Self { written: start.into(), ..self }
    }

    /// Counts its bytes among the unread replies of a connection.
    pub fn count_for(&mut self, session: Session) {
        self.written = counted(std::mem::take(&mut self.written), Some(&session));
        self.session = self.following.is_some().then_some(session);
    }

    /// Keeps what its bytes were written from, until the client has had room for them.
    pub fn owing(self, owed: Owed) -> Self {
        Self { _owed: Some(owed), ..self }
    }

    /// Ends what follows at a time.
    pub fn until(self, deadline: Sleep) -> Self {
        Self { deadline: Some(deadline), ..self }
    }

    /// Makes it the response to a call of gRPC.
    pub fn into_grpc(self) -> Response<Self> {
        let mut response = Response::new(Self { left: None, has_status: true, ..self });
        let kind = HeaderValue::from_static("application/grpc");
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
        response
    }
}

/// The status of a call whose client does not wait any more.
pub fn late() -> Status {
    Status::deadline_exceeded("the deadline of the call is over")
}

/// A status as what follows the messages of gRPC.
fn trailers(status: Result<(), Status>) -> HeaderMap {
    let Err(status) = status else {
        let ok = (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
        return HeaderMap::from_iter([ok]);
    };
    let mut headers = status.into_http::<()>().into_parts().0.headers;
    headers.remove(header::CONTENT_TYPE);
    headers
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = &mut *self;
        let mut status = Ok(());
        while this.written.is_empty()
            && let Some(following) = &mut this.following
        {
            let polled = following.as_mut().poll_next(context);
            let deadline = this.deadline.as_mut().filter(|_| polled.is_pending());
            let is_late = deadline.is_some_and(|it| Pin::new(it).poll(context).is_ready());
            let piece = match polled {
                Poll::Ready(piece) => piece.transpose(),
                Poll::Pending if is_late => Err(late()),
                Poll::Pending => return Poll::Pending,
            };
            match piece {
                Ok(Some(piece)) => this.written = counted(piece, this.session.as_ref()),
                end => {
                    this.following = None;
                    status = end.map(drop);
                }
            }
        }
        if !this.written.is_empty() {
            let count = this.written.len().min(PIECE_BYTES_MAX);
            this.left = this.left.map(|left| left.saturating_sub(count as u64));
            return Poll::Ready(Some(Ok(Frame::data(this.written.split_to(count)))));
        }
        Poll::Ready(match std::mem::take(&mut this.has_status) {
            true => Some(Ok(Frame::trailers(trailers(status)))),
            // Without a status to say so, the connection ends, or the stream of HTTP/2.
            false => status.err().map(Err),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.written.is_empty() && self.following.is_none() && !self.has_status
    }

    fn size_hint(&self) -> SizeHint {
        self.left.map_or_else(SizeHint::default, SizeHint::with_exact)
    }
}
