//! Payloads over 64 KiB, which are sent and received in chunks between other requests.
//!
//! Several chunks are in flight at a time, which uses the full bandwidth and needs at most half a
//! megabyte, however long the payload is. `window` decides how many.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use ringway_protocol::copy;
use ringway_protocol::frame::HEADER_BYTES;
use ringway_protocol::limits::CHUNK_BYTES_MAX;
use ringway_protocol::request::{Download, Upload};
use ringway_protocol::{BlobId, Code, QueueId, Record, Reply, Request};

use super::window::Window;
#[cfg(doc)]
use crate::Client;
use crate::batch::Batch;
use crate::error::Error;
use crate::link::hub::{Again, Hub, To, understand};
use crate::link::{Begun, Link};
use crate::new_message::NewMessage;
use crate::placed::Placed;
use crate::taken::{Message, Taken};
use crate::wire::arrived::frame_of;
use crate::wire::mux::Call;
use crate::wire::outbox::Outbox;
use crate::wire::place::{Payload, Place};

/// Bytes of a chunk. With its frame it fits into one piece of a host's TCP, which is a little less
/// than 64 KiB. A chunk of 64 KiB was cut in two, with a hundred bytes in the second piece.
pub(crate) const CHUNK_BYTES: usize = 60 << 10;

const _: () = assert!(CHUNK_BYTES <= CHUNK_BYTES_MAX);

/// Bytes before the chunk in a download's reply: the header, and the length of the whole payload.
const DOWNLOADED_AT: usize = HEADER_BYTES + 8;

client_methods! {
    /// Puts a message whose payload may be longer than 64 KiB, up to the server's limit (16 MiB by
    /// default). A consumer reads it with [`Client::body`].
    ///
    /// ```no_run
    /// # use ringway_client::{Client, NewMessage, Options, TakeOptions};
    /// # let client = Client::connect("127.0.0.1:7311", &Options::default())?;
    /// let photos = client.declare("photos", None)?;
    /// client.put_long(photos, &NewMessage::new("").key("album-7"), &vec![0; 5_000_000])?;
    /// let taken = client.take(photos, &TakeOptions::default())?;
    /// let message = taken.message(0).expect("it was put");
    /// assert_eq!(client.body(&taken, &message)?.len(), 5_000_000);
    /// client.ack(&taken, &[taken.all()])?;
    /// # Ok::<(), ringway_client::Error>(())
    /// ```
    fn put_long(
        &self,
        queue: QueueId,
        message: &NewMessage<'_>,
        payload: &[u8],
    ) -> Result<Placed, Error> {
        self.put_streamed(queue, message, payload.len() as u64, payload).await
    }

    /// Sends any number of bytes to the server, which returns them.
    fn echo(&self, body: &[u8]) -> Result<Vec<u8>, Error> {
        let mut echoed = Vec::with_capacity(body.len());
        self.echo_into(body, &mut echoed).await.map(|()| echoed)
    }

    /// Like [`Client::echo`], but replaces the content of `echoed` and reuses its memory.
    fn echo_into(&self, body: &[u8], echoed: &mut Vec<u8>) -> Result<(), Error> {
        if body.len() <= CHUNK_BYTES_MAX {
            echoed.clear();
            let add = |reply: Reply<'_>| chunk_of(reply).map(|bytes| copy::append(echoed, bytes));
            return self.call(&Request::Echo(body), add).await;
        }
        let mut memory = std::mem::take(echoed);
        memory.resize(body.len(), 0);
        *echoed = self.fill(memory, To::Any, 0, |range| Request::Echo(&body[range])).await?;
        Ok(())
    }
}

methods_of_both! {
    Client.hub:

    /// The whole payload of a message, of any length. [`Client::read_body`] reads it as a stream.
    fn body(&self, taken: &Taken, message: &Message<'_>) -> Result<Vec<u8>, Error>;

    /// Like [`Client::body`], but returns the message with the whole payload in its record. A
    /// message of SQS over 64 KiB has its longest headers only after this.
    fn load<'b>(
        &self,
        taken: &Taken,
        message: &Message<'b>,
        buffer: &'b mut Vec<u8>,
    ) -> Result<Message<'b>, Error>;
}

/// The longest payload that a take loads by itself: all that a server accepts by default, with the
/// headers of SQS.
const LOADED_BYTES_MAX: u64 = 17 << 20;

/// Returns the blob of a message, unless it was loaded.
fn missing_blob(message: &Message<'_>) -> Option<(BlobId, u64)> {
    message.record.blob().filter(|_| message.record.payload.is_empty())
}

/// The source of a payload's chunks.
pub(crate) trait Source {
    type Chunk: AsRef<[u8]>;

    /// The next [`CHUNK_BYTES`], or less at the end. `spare` is a chunk that was sent and whose
    /// memory can be reused.
    async fn next(&mut self, spare: Option<Self::Chunk>) -> Result<Self::Chunk, Error>;
}

impl<'a> Source for &'a [u8] {
    type Chunk = &'a [u8];

    async fn next(&mut self, _: Option<&'a [u8]>) -> Result<&'a [u8], Error> {
        let (next, later) = self.split_at(self.len().min(CHUNK_BYTES));
        *self = later;
        Ok(next)
    }
}

/// A chunk that was sent, or has to be sent again.
struct Chunk<L: Link, B> {
    offset: u64,
    bytes: B,
    begun: Option<Begun<L>>,
}

impl<L: Link> Hub<L> {
    /// Puts a message whose payload is read chunk by chunk. `total` is 0 if its length is unknown.
    pub(crate) async fn put_streamed(
        &self,
        queue: QueueId,
        message: &NewMessage<'_>,
        total: u64,
        source: impl Source,
    ) -> Result<Placed, Error> {
        // A payload has no effect before a message refers to it, so an incomplete upload certainly
        // stored no message.
        let unknown = |error: Error| match error.fate_unknown() {
            true => Error::Unusable(format!("the payload was not sent as a whole: {error}")),
            false => error,
        };
        let mut queue = self.directory.current(queue);
        let (blob, length) = self.upload(&mut queue, total, source).await.map_err(unknown)?;
        let mut batch = Batch::default();
        batch.add(&message.clone().blob(blob, length))?;
        self.put_batch(queue, &batch).await
    }

    /// Uploads a payload to a queue. The queue's id may change before the first chunk is stored.
    async fn upload<S: Source>(
        &self,
        queue: &mut QueueId,
        total: u64,
        mut source: S,
    ) -> Result<(BlobId, u64), Error> {
        let (mut blob, mut length, mut ended) = (BlobId::NONE, 0, false);
        let (mut in_flight, mut window) = (VecDeque::<Chunk<L, S::Chunk>>::new(), Window::new());
        let mut spare = None;
        loop {
            // The reply to the first chunk has the blob's id, which further chunks need.
            while !ended
                && (blob != BlobId::NONE || in_flight.is_empty())
                && window.has_room(in_flight.len())
            {
                let chunk = source.next(spare.take()).await?;
                let (offset, bytes) = (length, chunk.as_ref());
                length += bytes.len() as u64;
                ended = bytes.len() < CHUNK_BYTES || length == total;
                let upload = Upload { queue: *queue, blob, offset, total, bytes: &[] };
                // On a new and shorter way, a chunk could overtake those in flight.
                let link = match in_flight.back() {
                    Some(last) => last.begun.as_ref().map(|begun| Arc::clone(begun.link())),
                    None => self.ready(To::queue(*queue)),
                };
                let begun = Self::begin(link, &Request::Upload(upload), bytes);
                in_flight.push_back(Chunk { offset, bytes: chunk, begun });
            }
            let Some(mut chunk) = in_flight.pop_front() else { return Ok((blob, length)) };
            let answered = window.reply(chunk.begun.take(), self.deadline()).await;
            match answered.and_then(|reply| understand(&reply, uploaded)) {
                Ok(known) => blob = known,
                Err(error)
                    if error.ends_connection()
                        || blob == BlobId::NONE && error.code() == Some(Code::NoSuchQueue) =>
                {
                    // Sends the chunks again on another connection, one after the other. The server
                    // ignores those that it has. The first chunk finds the queue if the server was
                    // restarted.
                    in_flight.push_front(chunk);
                    for chunk in &mut in_flight {
                        let (offset, bytes) = (chunk.offset, chunk.bytes.as_ref());
                        let upload =
                            |queue| Request::Upload(Upload { queue, blob, offset, total, bytes });
                        blob = match blob {
                            BlobId::NONE => self.call_on(*queue, upload, uploaded).await?,
                            _ => self.call(&upload(*queue), uploaded).await?,
                        };
                        *queue = self.directory.current(*queue);
                    }
                    (in_flight, window) = (VecDeque::new(), Window::new());
                    continue;
                }
                Err(error) => return Err(error),
            }
            spare = Some(chunk.bytes);
        }
    }

    pub(crate) async fn body(
        &self,
        taken: &Taken,
        message: &Message<'_>,
    ) -> Result<Vec<u8>, Error> {
        let Some((blob, length)) = missing_blob(message) else {
            return Ok(message.record.payload.to_vec());
        };
        let mut body = self.download(taken, blob, length).await?;
        body.truncate(body.len() - message.record.trailer_bytes());
        Ok(body)
    }

    pub(crate) async fn load<'b>(
        &self,
        taken: &Taken,
        message: &Message<'b>,
        buffer: &'b mut Vec<u8>,
    ) -> Result<Message<'b>, Error> {
        let Some((blob, length)) = missing_blob(message) else { return Ok(*message) };
        *buffer = self.download(taken, blob, length).await?;
        Ok(message.with_blob(buffer))
    }

    /// Gives the messages of a delivery their long payloads, up to [`LOADED_BYTES_MAX`] each.
    pub(crate) async fn load_all(&self, taken: &mut Taken) -> Result<(), Error> {
        let blobs = taken.messages().filter_map(|it| Some((it.index, it.record.blob()?)));
        for (index, (blob, length)) in Vec::from_iter(blobs) {
            if length <= LOADED_BYTES_MAX {
                let bytes = self.download(taken, blob, length).await?;
                taken.blobs.insert(index, bytes);
            }
        }
        Ok(())
    }

    async fn download(&self, taken: &Taken, blob: BlobId, length: u64) -> Result<Vec<u8>, Error> {
        let (queue, owner) = (taken.queue, To::Partition(blob.partition()));
        let download = |range: Range<usize>| {
            let (offset, length) = (range.start as u64, CHUNK_BYTES as u32);
            Request::Download(Download { queue, blob, offset, length })
        };
        let too_long = |_| Error::Unusable("the payload does not fit into memory".to_owned());
        let memory = vec![0; usize::try_from(length).map_err(too_long)?];
        self.fill(memory, owner, DOWNLOADED_AT - HEADER_BYTES, download).await
    }

    /// Fills memory with chunks. `ask` returns the request for one, whose reply has so many bytes
    /// before the chunk.
    async fn fill<'b>(
        &self,
        memory: Vec<u8>,
        to: To<'_>,
        prefix_bytes: usize,
        ask: impl Fn(Range<usize>) -> Request<'b>,
    ) -> Result<Vec<u8>, Error> {
        let (length, payload) = (memory.len(), Payload::new(memory));
        let (mut asked, mut in_flight, mut window) = (0, VecDeque::new(), Window::new());
        loop {
            while asked < length && window.has_room(in_flight.len()) {
                let range = asked..length.min(asked + CHUNK_BYTES);
                let begun = match ask(range.clone()) {
                    Request::Echo(chunk) => Self::begin(self.ready(to), &Request::Echo(&[]), chunk),
                    request => Self::begin(self.ready(to), &request, &[]),
                };
                if let Some(begun) = &begun {
                    let (payload, range) = (payload.clone(), range.clone());
                    begun.set_place(Place { payload, range, prefix_bytes });
                }
                asked = range.end;
                in_flight.push_back((range, begun));
            }
            let Some((range, begun)) = in_flight.pop_front() else {
                return Ok(std::mem::take(&mut *payload.lock()));
            };
            let reply = self.complete(&mut window, begun, to, &ask(range.clone())).await?;
            let announced = frame_of(&reply).map(|frame| frame.header.length as usize);
            understand(&reply, |reply| {
                // The chunk is empty if it was read into its place.
                let chunk = chunk_of(reply)?;
                let is_expected = announced == Some(prefix_bytes + range.len());
                if is_expected && !chunk.is_empty() {
                    copy::over(&mut payload.lock()[range.clone()], chunk);
                }
                is_expected.then_some(())
            })?;
            self.keep_room(to, reply);
        }
    }

    /// Lets the connection reuse the memory of a reply.
    fn keep_room(&self, to: To<'_>, reply: Vec<u8>) {
        if let Some(link) = self.ready(to) {
            link.shared().mux().recycle(reply);
        }
    }

    /// Sends a request without waiting, if its connection exists. `chunk` is the end of the
    /// request, which `request` does not contain.
    fn begin(link: Option<Arc<L>>, request: &Request<'_>, chunk: &[u8]) -> Option<Begun<L>> {
        let write = |outbox: &mut Outbox, number| outbox.start(request, chunk.len(), number);
        let call = Call { kind: request.kind(), queue: QueueId(0), write: &write };
        Begun::chunk(link?, &call, chunk)
    }

    /// The reply to a request that was begun. If its connection has ended, this sends the request
    /// again, so repeating it must be harmless.
    async fn complete(
        &self,
        window: &mut Window,
        begun: Option<Begun<L>>,
        to: To<'_>,
        request: &Request<'_>,
    ) -> Result<Vec<u8>, Error> {
        match window.reply(begun, self.deadline()).await {
            Err(error) if error.ends_connection() => self.again(to, request).await,
            answered => answered,
        }
    }

    /// Sends a request that is harmless to repeat, on any connection.
    async fn again(&self, to: To<'_>, request: &Request<'_>) -> Result<Vec<u8>, Error> {
        let write = |outbox: &mut Outbox, number| outbox.request(request, number);
        let call = Call { kind: request.kind(), queue: QueueId(0), write: &write };
        let sent = self.send(to, Again::Harmless, &call, self.deadline());
        sent.await.map(|(_, reply)| reply)
    }
}

fn chunk_of(reply: Reply<'_>) -> Option<&[u8]> {
    match reply {
        Reply::Echo(bytes) | Reply::Downloaded { bytes, .. } => Some(bytes),
        _ => None,
    }
}

fn uploaded(reply: Reply<'_>) -> Option<BlobId> {
    if let Reply::Uploaded { blob, .. } = reply { Some(blob) } else { None }
}

/// A long payload that is being downloaded.
#[derive(Debug)]
pub(crate) struct Streamed<L: Link> {
    hub: Arc<Hub<L>>,
    queue: QueueId,
    blob: BlobId,
    length: u64,
    /// Offset of the next chunk to request.
    asked: u64,
    in_flight: VecDeque<(u64, Option<Begun<L>>)>,
    window: Window,
    /// The reply whose chunk was returned last.
    reply: Vec<u8>,
}

impl<L: Link> Streamed<L> {
    /// Returns `None` if the payload is in the record.
    pub fn new(hub: &Arc<Hub<L>>, queue: QueueId, record: &Record<'_>) -> Option<Self> {
        let (blob, stored) = record.blob()?;
        let length = stored - record.trailer_bytes() as u64;
        let (hub, in_flight, window) = (Arc::clone(hub), VecDeque::new(), Window::new());
        Some(Self { hub, queue, blob, length, asked: 0, in_flight, window, reply: Vec::new() })
    }

    /// The length of the whole payload.
    pub fn length(&self) -> u64 {
        self.length
    }

    fn owner(&self) -> To<'static> {
        To::Partition(self.blob.partition())
    }

    fn download(&self, offset: u64) -> Request<'static> {
        let Self { queue, blob, .. } = *self;
        let length = (self.length - offset).min(CHUNK_BYTES as u64) as u32;
        Request::Download(Download { queue, blob, offset, length })
    }

    /// The next chunk, of 60 KiB except for the last; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<&[u8]>, Error> {
        while self.asked < self.length && self.window.has_room(self.in_flight.len()) {
            let begun = Hub::begin(self.hub.ready(self.owner()), &self.download(self.asked), &[]);
            self.in_flight.push_back((self.asked, begun));
            self.asked += CHUNK_BYTES as u64;
        }
        // The entry stays in the list until its reply has arrived, since the caller may drop this
        // future and call again.
        let Some((offset, begun)) = self.in_flight.front_mut() else { return Ok(None) };
        let (offset, begun) = (*offset, begun.take());
        let (owner, request) = (self.owner(), self.download(offset));
        let reply = self.hub.complete(&mut self.window, begun, owner, &request).await?;
        let wanted = (self.length - offset).min(CHUNK_BYTES as u64);
        understand(&reply, |reply| match reply {
            Reply::Downloaded { bytes, .. } if bytes.len() as u64 == wanted => Some(()),
            _ => None,
        })?;
        self.in_flight.pop_front();
        self.hub.keep_room(owner, std::mem::replace(&mut self.reply, reply));
        Ok(Some(&self.reply[DOWNLOADED_AT..]))
    }
}
