//! The client for async programs on Tokio, with the methods of the blocking
//! [`Client`](crate::Client) as `async fn`.
//!
//! ```no_run
//! use ringway_client::{Options, TakeOptions, tokio::Client};
//!
//! # async fn example() -> Result<(), ringway_client::Error> {
//! let client = Client::connect("127.0.0.1:7311", &Options::default()).await?;
//! let queue = client.declare("orders", None).await?;
//! client.put(queue, &["first", "second"]).await?;
//! let taken = client.take(queue, &TakeOptions::default()).await?;
//! client.ack(&taken, &[taken.all()]).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Dropping a future before it is ready loses no messages: its late reply is dropped, and messages
//! in that reply return to their queue at once. The exception is a take that acknowledges at once.

mod link;

use std::sync::Arc;
use std::time::Duration;

use crate::requests::CHUNK_BYTES;
use ringway_protocol::{QueueId, SubscriptionId};
use tokio::io::{AsyncRead, AsyncReadExt};

use self::link::TaskLink;
use crate::error::Error;
use crate::link::hub::{Hub, To};
use crate::link::state::{State, Watch};
use crate::new_message::NewMessage;
use crate::options::Options;
use crate::placed::Placed;
use crate::queue::Named;
use crate::requests::{Batcher, Source, Streamed, SubscribeOptions, Subscribed};
use crate::taken::{Message, Taken};
use crate::workflow::Flow;

/// A client for async tasks. It is cheap to clone, and any number of tasks can share it. Create and
/// use it within a Tokio runtime with I/O and time enabled.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) hub: Arc<Hub<TaskLink>>,
}

crate::blocking::parts_of_both!();

impl Client {
    /// Connects at once, so that a wrong address is reported here. Tries only once.
    pub async fn connect(address: &str, options: &Options) -> Result<Self, Error> {
        let client = Self::new(address, options);
        client.hub.bootstrap(None).await?;
        Ok(client)
    }

    /// Puts a message whose payload is read from a source while it is sent. See
    /// [`put_from`](crate::Client::put_from) of the blocking client.
    pub async fn put_from(
        &self,
        queue: QueueId,
        message: &NewMessage<'_>,
        length: u64,
        source: impl AsyncRead + Unpin,
    ) -> Result<Placed, Error> {
        self.hub.put_streamed(queue, message, length, Reading(source)).await
    }

    /// Reads the payload of a message as a stream. `None` for a payload of up to 64 KiB, which is
    /// in the message itself.
    pub fn read_body(&self, taken: &Taken, message: &Message<'_>) -> Option<Body> {
        let streamed = Streamed::new(&self.hub, taken.queue, &message.record)?;
        Some(Body { streamed })
    }

    /// Subscribes to the messages of a group, which the server then pushes as they become ready.
    pub async fn subscribe(
        &self,
        queue: QueueId,
        options: &SubscribeOptions,
    ) -> Result<Subscription, Error> {
        self.begin(queue, options, false).await
    }

    /// Subscribes. With `gives_back`, a delivery that is dropped returns its unsettled messages.
    pub(crate) async fn begin(
        &self,
        queue: QueueId,
        options: &SubscribeOptions,
        gives_back: bool,
    ) -> Result<Subscription, Error> {
        let inner = Subscribed::begin(&self.hub, queue, options, gives_back).await?;
        Ok(Subscription { inner })
    }

    /// Sends a request as it is, for the commands of operators.
    #[doc(hidden)]
    pub async fn ask_as_given<T>(
        &self,
        request: ringway_protocol::Request<'_>,
        read: impl FnOnce(ringway_protocol::Reply<'_>) -> Option<T>,
    ) -> Result<T, Error> {
        self.hub.ask_as_given(request, read).await
    }
}

/// A queue by its name. See [`Queue`](crate::Queue) of the blocking client.
#[derive(Clone, Debug)]
pub struct Queue {
    pub(crate) named: Named<TaskLink>,
}

/// A workflow by its name. See [`Workflow`](crate::Workflow) of the blocking client.
#[derive(Clone, Debug)]
pub struct Workflow {
    pub(crate) flow: Flow<TaskLink>,
}

/// A payload that is read while it is sent.
struct Reading<R>(R);

impl<R: AsyncRead + Unpin> Source for Reading<R> {
    type Chunk = Vec<u8>;

    async fn next(&mut self, spare: Option<Vec<u8>>) -> Result<Vec<u8>, Error> {
        let mut chunk = spare.unwrap_or_default();
        chunk.clear();
        let read = (&mut self.0).take(CHUNK_BYTES as u64).read_to_end(&mut chunk).await;
        read.map(|_| chunk).map_err(|error| Error::Source(Arc::new(error)))
    }
}

impl Watch {
    /// Waits for the next change and returns the new state.
    pub async fn next(&mut self) -> State {
        loop {
            let listener = self.state.listen();
            let state = self.state.get();
            if state != self.seen {
                self.seen = state;
                return state;
            }
            listener.await;
        }
    }
}

/// A long payload as a stream. The next chunks are requested while one is read.
#[derive(Debug)]
pub struct Body {
    streamed: Streamed<TaskLink>,
}

impl Body {
    /// How many bytes it has.
    pub fn length(&self) -> u64 {
        self.streamed.length()
    }

    /// The next chunk, of 60 KiB except for the last; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<&[u8]>, Error> {
        self.streamed.next().await
    }
}

/// Puts single messages into one queue in batches. See [`Sender`](crate::Sender) of the blocking
/// client.
#[derive(Debug)]
pub struct Sender {
    batcher: Arc<Batcher<TaskLink>>,
}

impl Sender {
    /// Adds a message. Waits only while too many messages are waiting to be sent. An error may
    /// concern an earlier message.
    pub async fn send(&self, message: &NewMessage<'_>) -> Result<(), Error> {
        self.batcher.send(message).await
    }

    /// Waits until all messages sent so far are stored, and returns the first error.
    pub async fn flush(&self) -> Result<(), Error> {
        self.batcher.flush().await
    }
}

/// Receives the messages of a group as they become ready. See [`Subscription`](crate::Subscription)
/// of the blocking client. Deliveries are acknowledged with the client.
#[derive(Debug)]
pub struct Subscription {
    pub(crate) inner: Subscribed<TaskLink>,
}

impl Subscription {
    /// The next delivery, or `None` if there is none within `wait`. If the server has ended the
    /// subscription, this returns an error after the last delivery. Dropping the future loses no
    /// messages.
    pub async fn next(&mut self, wait: Duration) -> Result<Option<Taken>, Error> {
        self.inner.next(wait).await
    }

    /// The subscription's id; `None` while it is not connected.
    pub fn id(&self) -> Option<SubscriptionId> {
        self.inner.id()
    }

    /// How often the client has subscribed again because the connection had ended.
    pub fn restored(&self) -> u64 {
        self.inner.restored()
    }

    /// Changes how much may be delivered and unsettled; 0 messages pause the subscription.
    pub async fn credit(&mut self, messages: u32, bytes: u32) -> Result<(), Error> {
        self.inner.credit(messages, bytes).await
    }

    /// Ends the subscription and returns how many unsettled messages went back to the queue.
    pub async fn unsubscribe(self) -> Result<u64, Error> {
        self.inner.unsubscribe().await
    }
}

/// Messages that were given to the sender are still sent, as long as the runtime lives.
impl Drop for Sender {
    fn drop(&mut self) {
        self.batcher.close();
    }
}
