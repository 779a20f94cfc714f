//! A delivery on its way to a client, piece by piece.
//!
//! What is too long for a message lies beside its queue. It is read from there as the client reads
//! it, so that a response holds a piece of it and never all.

use crate::queues::{Queues, Refused, Taken};
use crate::response::{Body, Owed, Source};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ringway_proto::LongPayload;
use ringway_protocol::Code;
use ringway_protocol::options::LEASE_MS_MAX;
use ringway_shards::gateway::Session;
use send_wrapper::SendWrapper;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use tonic::Status;

/// A part of a response.
#[derive(Debug)]
pub enum Part {
    Written(Bytes),
    Payload(LongPayload, Encoding),
}

/// How the bytes of a long payload are written. Bytes that a piece has left over go with the next
/// one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Encoding {
    /// As they are.
    Plain,
    /// As the inside of a JSON string.
    Text(Vec<u8>),
    Base64(Vec<u8>),
}

/// The payload is no text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NoText;

impl Encoding {
    /// Writes a piece of a payload.
    pub fn write(&mut self, piece: Bytes, is_last: bool) -> Result<Bytes, NoText> {
        let is_text = matches!(self, Encoding::Text(_));
        let (Encoding::Text(rest) | Encoding::Base64(rest)) = self else { return Ok(piece) };
        let bytes = if rest.is_empty() { piece } else { [&rest[..], &piece].concat().into() };
        if !is_text {
            let whole = if is_last { bytes.len() } else { bytes.len() / 3 * 3 };
            *rest = bytes[whole..].to_vec();
            return Ok(STANDARD.encode(&bytes[..whole]).into());
        }
        let text = match str::from_utf8(&bytes) {
            Ok(text) => text,
            Err(why) if why.error_len().is_none() && !is_last => {
                str::from_utf8(&bytes[..why.valid_up_to()]).expect("so much of it is valid")
            }
            Err(_) => return Err(NoText),
        };
        *rest = bytes[text.len()..].to_vec();
        let quoted = Bytes::from(serde_json::to_vec(text).expect("text is JSON"));
        Ok(quoted.slice(1..quoted.len() - 1))
    }
}

/// The body of a response with a delivery of so many bytes, whose messages may have to be
/// acknowledged as they leave.
pub async fn body(
    queues: &Queues,
    taken: Taken,
    (mut parts, length): (Vec<Part>, u64),
    acknowledge: bool,
) -> Result<Body, Refused> {
    if let [Part::Written(text)] = &mut parts[..] {
        if acknowledge {
            queues.acknowledge(&taken).await?;
        }
        return Ok(Body::new(std::mem::take(text)).owing(taken.respond()));
    }
    let mut delivery = Delivery::new(queues.clone(), taken, parts);
    if acknowledge {
        delivery = delivery.acknowledged().await?;
    }
    Ok(Body::of(delivery, Some(length)))
}

/// A delivery and what of it is still to be written. Dropped before the end, it goes back to its
/// queue.
pub struct Delivery {
    queues: Queues,
    parts: VecDeque<Part>,
    /// How much of the first part was read.
    offset: u64,
    taken: Option<Taken>,
    acknowledges: bool,
    /// Whether its last piece hands it on.
    ends_by_itself: bool,
    unwritten: Unwritten,
    _owed: Option<Owed>,
}

impl Delivery {
    /// A delivery that is written so.
    pub fn new(queues: Queues, taken: Taken, parts: Vec<Part>) -> Self {
        Self {
            unwritten: Unwritten::new(queues.session.clone()),
            queues,
            parts: parts.into(),
            offset: 0,
            taken: Some(taken),
            acknowledges: false,
            ends_by_itself: true,
            _owed: None,
        }
    }

    /// What is delivered, until it is handed on.
    pub fn taken(&self) -> &Taken {
        self.taken.as_ref().expect("it is handed on at the end")
    }

    pub fn unwritten(&self) -> Unwritten {
        self.unwritten.clone()
    }

    /// Returns the delivery to its queue if it is dropped before [`Delivery::hand_on`], even after
    /// its last piece.
    pub fn held(self) -> Self {
        Self { ends_by_itself: false, ..self }
    }

    /// Acknowledges the messages before the last piece is sent. Their lease lasts until then,
    /// however slowly the client reads.
    async fn acknowledged(self) -> Result<Self, Refused> {
        let lease = (self.taken().queue, self.taken().delivery().lease);
        self.queues.extend(lease, LEASE_MS_MAX).await?;
        Ok(Self { acknowledges: true, ..self })
    }

    /// The next piece; `None` at the end.
    pub async fn piece(&mut self) -> Result<Option<Bytes>, Refused> {
        while let Some(part) = self.parts.pop_front() {
            let piece = match part {
                Part::Written(bytes) => bytes,
                Part::Payload(long, encoding) => self.read(long, encoding).await?,
            };
            if self.parts.is_empty() && self.ends_by_itself {
                self.hand_on().await?;
            }
            if !piece.is_empty() {
                return Ok(Some(self.unwritten.count(piece)));
            }
        }
        Ok(None)
    }

    async fn read(&mut self, long: LongPayload, mut encoding: Encoding) -> Result<Bytes, Refused> {
        let piece = self.queues.read_long(self.taken().queue, long, self.offset).await?;
        self.offset += piece.len() as u64;
        let is_last = self.offset == long.bytes;
        let changed = |_| Refused::new(Code::Malformed, "the payload has changed");
        let written = encoding.write(piece, is_last).map_err(changed)?;
        if is_last {
            self.offset = 0;
        } else {
            self.parts.push_front(Part::Payload(long, encoding));
        }
        Ok(written)
    }

    /// All of it is on its way, and stays under its lease.
    pub async fn hand_on(&mut self) -> Result<(), Refused> {
        let Some(taken) = &self.taken else { return Ok(()) };
        if self.acknowledges {
            self.queues.acknowledge(taken).await?;
        }
        self._owed = self.taken.take().map(Taken::hand_on);
        Ok(())
    }
}

impl Source for Delivery {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        Ok(self.piece().await?)
    }
}

/// The pieces of one delivery that hyper has, but has not written to the connection. Clones count
/// the same pieces.
///
/// hyper asks a body for its next piece while the one before may still wait for the client: over
/// HTTP/2 a client says how many bytes it has room for. hyper drops a piece when all of it is
/// written, so each piece is counted until then.
#[derive(Clone)]
pub struct Unwritten(Rc<Pieces>);

struct Pieces {
    session: Session,
    count: Cell<usize>,
    waker: RefCell<Option<Waker>>,
}

impl Unwritten {
    fn new(session: Session) -> Self {
        let (count, waker) = Default::default();
        Self(Rc::new(Pieces { session, count, waker }))
    }

    /// Returns the same bytes, which count until hyper drops them.
    fn count(&self, bytes: Bytes) -> Bytes {
        self.0.count.set(self.0.count.get() + 1);
        Bytes::from_owner(Piece { bytes, pieces: SendWrapper::new(self.0.clone()) })
    }

    pub fn are_written(&self) -> bool {
        self.0.count.get() == 0
    }

    /// Waits until all pieces are written, or the connection has ended.
    pub async fn written(&self) {
        poll_fn(|context| {
            if self.are_written() || self.0.session.last_progress().is_some() {
                return Poll::Ready(());
            }
            self.0.waker.replace(Some(context.waker().clone()));
            Poll::Pending
        })
        .await;
    }
}

/// The memory of a piece that hyper has.
struct Piece {
    bytes: Bytes,
    pieces: SendWrapper<Rc<Pieces>>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        // When a connection ends, hyper drops what it has not written as well.
        if self.pieces.session.last_progress().is_none() {
            self.pieces.count.set(self.pieces.count.get() - 1);
        }
        self.pieces.waker.take().into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(mut encoding: Encoding, payload: &[u8], piece: usize) -> Result<Vec<u8>, NoText> {
        let (mut out, mut pieces) = (Vec::new(), payload.chunks(piece).peekable());
        while let Some(piece) = pieces.next() {
            out.extend(encoding.write(Bytes::copy_from_slice(piece), pieces.peek().is_none())?);
        }
        Ok(out)
    }

    #[test]
    fn pieces_of_any_length_make_the_same_text() {
        let text = "a \"quote\", \n a line, \u{1} and ümläuts: 価格 🦀";
        let whole = serde_json::to_vec(text).expect("JSON");
        for piece in 1..=text.len() {
            let made = written(Encoding::Text(Vec::new()), text.as_bytes(), piece);
            assert_eq!(made.as_deref(), Ok(&whole[1..whole.len() - 1]), "{piece}");
            let made = written(Encoding::Base64(Vec::new()), text.as_bytes(), piece);
            assert_eq!(made, Ok(STANDARD.encode(text).into_bytes()), "{piece}");
            assert_eq!(written(Encoding::Plain, text.as_bytes(), piece), Ok(text.into()));
        }
    }

    #[test]
    fn what_is_no_text_is_told_wherever_it_is() {
        for payload in [&b"abc\xffdef"[..], b"abcdef\xe4", b"\xe4abcdef"] {
            for piece in 1..=payload.len() {
                assert_eq!(written(Encoding::Text(Vec::new()), payload, piece), Err(NoText));
            }
        }
    }
}
