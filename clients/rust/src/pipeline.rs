//! [`Pipeline`]: one connection with many requests in flight, written and read in batches.

use std::io::{self, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use ringway_protocol::frame::Frame;
use ringway_protocol::greeting::Welcome;

use crate::address::resolve_url;
use crate::blocking::socket::{Greeted, Stream, greeted, greeted_on, is_not_now};
use crate::error::{Error, Loss};
use crate::options::Options;
use crate::wire::arrived::goodbye;
use crate::wire::inbox::Inbox;
use crate::wire::mux::GOODBYE;
use crate::wire::outbox::Outbox;
use crate::wire::server::Server;

/// A connection for programs that send and receive in batches themselves.
///
/// Only [`Pipeline::receive_blocking`] blocks, so a pipeline fits a loop that polls as well as one
/// that waits for readiness: register its descriptor, and after each event call
/// [`Pipeline::receive`] until [`Pipeline::drained`]. The caller chooses the numbers of requests.
/// Replies about one queue arrive in the order of the requests; replies about different queues may
/// arrive in any order.
///
/// ```no_run
/// use ringway_client::{Batch, Options, Pipeline, Reply, Template};
///
/// # let queue = ringway_client::QueueId::new(1, 0, 0);
/// let mut pipeline = Pipeline::connect("127.0.0.1:7311", &Options::default())?;
/// let put = Template::put(queue, &Batch::of(&["hello"])?);
/// for number in 0..64 {
///     pipeline.outbox().template(&put, number);
/// }
/// let mut answered = 0;
/// while answered < 64 {
///     pipeline.flush()?;
///     pipeline.receive()?;
///     answered += pipeline.replies(|frame, _outbox| {
///         let reply = Reply::decode(frame);
///         println!("{}: {reply:?}", frame.header.request);
///     })?;
/// }
/// # Ok::<(), ringway_client::Error>(())
/// ```
#[derive(Debug)]
pub struct Pipeline {
    stream: Stream,
    inbox: Inbox,
    outbox: Outbox,
    server: Server,
    /// Why the connection has ended, if it has.
    loss: Option<Loss>,
}

/// The longest that [`Pipeline::receive_blocking`] waits before it returns without bytes.
const BLOCK: Duration = Duration::from_millis(250);

impl Pipeline {
    /// Connects to `host:port` and greets. This blocks.
    pub fn connect(address: &str, options: &Options) -> Result<Self, Error> {
        let (address, options) = resolve_url(address, options.clone());
        Self::new(greeted(&address, &options, None)?)
    }

    /// Connects to a shard of the server that another connection has found. Fails if no address
    /// leads to that shard of that server. This blocks.
    pub fn connect_to_shard(
        server: &Server,
        shard: usize,
        options: &Options,
    ) -> Result<Self, Error> {
        if shard >= server.welcome.shards {
            return Err(Error::Unusable(format!("the server has no shard {shard}")));
        }
        let mut way = server.way_to(shard);
        way.is_optional = false;
        if !way.addresses.contains(&server.address) {
            way.addresses.push(server.address.clone());
        }
        Self::new(greeted_on(&way, options)?)
    }

    fn new(Greeted { stream, inbox, server }: Greeted) -> Result<Self, Error> {
        stream.socket.set_read_timeout(Some(BLOCK)).map_err(|error| Error::Io(error.into()))?;
        Ok(Self { stream, inbox, outbox: Outbox::default(), server, loss: None })
    }

    /// The server's limits, its shards and its partitions.
    pub fn welcome(&self) -> &Welcome {
        &self.server.welcome
    }

    /// The server that has answered.
    pub fn server(&self) -> &Server {
        &self.server
    }

    /// The requests that are waiting to be sent.
    #[inline]
    pub fn outbox(&mut self) -> &mut Outbox {
        &mut self.outbox
    }

    /// Writes queued requests, once. Returns whether all are sent; the rest stays queued until the
    /// next call.
    #[inline]
    pub fn flush(&mut self) -> Result<bool, Error> {
        if self.outbox.is_empty() {
            return Ok(true);
        }
        self.usable()?;
        match self.stream.now().write(self.outbox.unsent()) {
            Ok(count) => self.outbox.advance(count),
            Err(error) if is_not_now(&error) => return Ok(false),
            Err(error) => return Err(self.lost(Loss::from_io(error))),
        }
        Ok(self.outbox.is_empty())
    }

    /// An error if the connection has ended.
    fn usable(&self) -> Result<(), Error> {
        self.loss.as_ref().map_or(Ok(()), |loss| Err(loss.error(false)))
    }

    #[cold]
    fn lost(&mut self, loss: Loss) -> Error {
        self.loss.insert(loss).error(true)
    }

    /// Reads once without waiting and returns the number of bytes; 0 if none have arrived.
    ///
    /// Call [`Pipeline::replies`] before the next read. [`Error::Closed`] at the end of the stream:
    /// requests in flight may have been carried out.
    #[inline]
    pub fn receive(&mut self) -> Result<usize, Error> {
        self.usable()?;
        let read = self.inbox.fill(&mut self.stream.now());
        self.received(read)
    }

    /// Whether the last read took all available data, so that the next one can wait for readiness.
    #[inline]
    pub fn drained(&self) -> bool {
        self.inbox.drained()
    }

    /// Like [`Pipeline::receive`], but waits up to a quarter of a second for bytes.
    pub fn receive_blocking(&mut self) -> Result<usize, Error> {
        self.usable()?;
        let read = self.stream.fill(&mut self.inbox);
        self.received(read)
    }

    #[inline]
    fn received(&mut self, read: io::Result<usize>) -> Result<usize, Error> {
        match read {
            Ok(0) => Err(self.lost(Loss::Closed)),
            Ok(count) => Ok(count),
            Err(error) if is_not_now(&error) => Ok(0),
            Err(error) => Err(self.lost(Loss::from_io(error))),
        }
    }

    /// Calls `on_reply` for each complete reply, with the outbox for requests that follow from it.
    /// Returns the number of replies. `Reply::decode` decodes a frame.
    #[inline]
    pub fn replies(
        &mut self,
        mut on_reply: impl FnMut(Frame<'_>, &mut Outbox),
    ) -> Result<usize, Error> {
        let Self { inbox, outbox, .. } = self;
        let mut count = 0;
        let loss = loop {
            inbox.take_frames(|frame| {
                let is_reply = frame.header.kind != GOODBYE;
                if is_reply {
                    on_reply(frame, outbox);
                    count += 1;
                }
                is_reply
            });
            match inbox.next_frame() {
                Ok(Some(frame)) if frame.header.kind == GOODBYE => break goodbye(frame),
                Ok(Some(frame)) => {
                    on_reply(frame, outbox);
                    count += 1;
                }
                Ok(None) => return Ok(count),
                Err(rejection) => break Loss::of(rejection),
            }
        };
        Err(self.lost(loss))
    }
}

impl AsRawFd for Pipeline {
    fn as_raw_fd(&self) -> RawFd {
        self.stream.socket.as_raw_fd()
    }
}
