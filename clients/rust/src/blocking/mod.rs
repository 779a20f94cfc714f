//! The blocking client, for programs with threads.
//!
//! | file | what it knows |
//! |---|---|
//! | `socket` | connecting and greeting |
//! | `link` | how threads share a connection: a waiting thread reads for all of them |

mod awake;
mod hosts;
pub(crate) mod link;
pub(crate) mod socket;
mod spin;

use std::io::{self, Read};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use crate::requests::CHUNK_BYTES;
use ringway_protocol::reply::Settlement;
use ringway_protocol::request::Range;
use ringway_protocol::{QueueId, SubscriptionId};

use self::link::ThreadLink;
use crate::error::Error;
use crate::link::hub::{Hub, To};
use crate::link::state::{State, Watch};
use crate::new_message::NewMessage;
use crate::options::Options;
use crate::placed::Placed;
use crate::queue::{Named, Queue};
use crate::requests::{Batcher, Retry, Source, Streamed, SubscribeOptions, Subscribed};
use crate::taken::{Message, Taken};
use crate::workflow::{Flow, Workflow};

/// A blocking client. It is cheap to clone, and any number of threads can share it.
///
/// It connects when it is first used, and again when a connection ends. The requests of all threads
/// share one connection to each shard. The [crate's description](crate#when-a-connection-ends)
/// explains what happens to requests whose connection ends.
///
/// ```no_run
/// use ringway_client::{Client, Options, TakeOptions};
///
/// let client = Client::connect("127.0.0.1:7311", &Options::default())?;
/// let queue = client.declare("orders", None)?;
/// client.put(queue, &["first", "second"])?;
/// let taken = client.take(queue, &TakeOptions { messages_max: 10, ..Default::default() })?;
/// for message in taken.messages() {
///     println!("{}: {:?}", message.sequence, message.record.payload);
/// }
/// client.ack(&taken, &[taken.all()])?;
/// # Ok::<(), ringway_client::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) hub: Arc<Hub<ThreadLink>>,
}

impl Client {
    /// Connects at once, so that a wrong address is reported here. Tries only once.
    pub fn connect(address: &str, options: &Options) -> Result<Self, Error> {
        let client = Self::new(address, options);
        now(client.hub.bootstrap(None))?;
        Ok(client)
    }

    /// Puts a message whose payload is read from a source while it is sent. This needs half a
    /// megabyte of memory, however long the payload is. `length` is the number of bytes, or 0 if it
    /// is unknown; with a length the server refuses a message that it has no room for at once. The
    /// server keeps an unfinished payload for a minute, so the source must not pause for longer.
    pub fn put_from(
        &self,
        queue: QueueId,
        message: &NewMessage<'_>,
        length: u64,
        source: impl io::Read,
    ) -> Result<Placed, Error> {
        now(self.hub.put_streamed(queue, message, length, Reading(source)))
    }

    /// Reads the payload of a message, of any length, as a stream.
    pub fn read_body(&self, taken: &Taken, message: &Message<'_>) -> Body {
        let streamed = Streamed::new(&self.hub, taken.queue, &message.record);
        let chunk = if streamed.is_none() { message.record.payload.to_vec() } else { Vec::new() };
        Body { streamed, chunk, read: 0 }
    }

    /// Subscribes to the messages of a group, which the server then pushes as they become ready.
    pub fn subscribe(
        &self,
        queue: QueueId,
        options: &SubscribeOptions,
    ) -> Result<Subscription, Error> {
        self.begin(queue, options, false)
    }

    /// Subscribes. With `gives_back`, a delivery that is dropped returns its unsettled messages.
    pub(crate) fn begin(
        &self,
        queue: QueueId,
        options: &SubscribeOptions,
        gives_back: bool,
    ) -> Result<Subscription, Error> {
        let inner = now(Subscribed::begin(&self.hub, queue, options, gives_back))?;
        Ok(Subscription { client: self.clone(), inner })
    }

    /// Sends a request as it is, for the commands of operators.
    #[doc(hidden)]
    pub fn ask_as_given<T>(
        &self,
        request: ringway_protocol::Request<'_>,
        read: impl FnOnce(ringway_protocol::Reply<'_>) -> Option<T>,
    ) -> Result<T, Error> {
        now(self.hub.ask_as_given(request, read))
    }
}

/// A payload that is read while it is sent.
struct Reading<R>(R);

impl<R: io::Read> Source for Reading<R> {
    type Chunk = Vec<u8>;

    async fn next(&mut self, spare: Option<Vec<u8>>) -> Result<Vec<u8>, Error> {
        let mut chunk = spare.unwrap_or_default();
        chunk.clear();
        let read = self.0.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
        read.map(|_| chunk).map_err(|error| Error::Source(Arc::new(error)))
    }
}

impl Watch {
    /// Waits for the next change and returns the new state; `None` if there was none in time.
    pub fn changed(&mut self, wait: Duration) -> Option<State> {
        let until = Instant::now() + wait;
        loop {
            let listener = self.state.listen();
            let state = self.state.get();
            if state != self.seen {
                self.seen = state;
                return Some(state);
            }
            use event_listener::Listener;
            listener.wait_deadline(until)?;
        }
    }
}

/// Receives the messages of a group as they become ready. Each delivery has its own lease.
///
/// The server sends as many messages as the subscription's credit allows, and sends more when
/// deliveries are settled. A consumer that stops settling therefore stops receiving. Any number of
/// subscriptions share a client's connections, and one that is not read does not delay the others.
///
/// Dropping it unsubscribes, and unsettled messages return to the queue at once. They also return
/// when the connection ends. The next call of [`Subscription::next`] then subscribes again, and
/// [`Subscription::restored`] counts how often that happened.
///
/// ```no_run
/// use std::time::Duration;
/// use ringway_client::{Client, Options, SubscribeOptions};
///
/// let client = Client::connect("127.0.0.1:7311", &Options::default())?;
/// let queue = client.open("orders")?;
/// let mut subscription = client.subscribe(queue, &SubscribeOptions::default())?;
/// while let Some(delivery) = subscription.next(Duration::from_secs(60))? {
///     for message in delivery.messages() {
///         println!("{:?}", message.record.payload);
///     }
///     subscription.ack(&delivery, &[delivery.all()])?;
/// }
/// println!("a minute without a message; {} came back", subscription.unsubscribe()?);
/// # Ok::<(), ringway_client::Error>(())
/// ```
#[derive(Debug)]
pub struct Subscription {
    client: Client,
    inner: Subscribed<ThreadLink>,
}

impl Subscription {
    /// The next delivery, or `None` if there is none within `wait`; zero returns at once. If the
    /// server has ended the subscription because its queue or group was deleted, this returns an
    /// error after the last delivery.
    pub fn next(&mut self, wait: Duration) -> Result<Option<Taken>, Error> {
        now(self.inner.next(wait))
    }

    /// The subscription's id; `None` while it is not connected.
    pub fn id(&self) -> Option<SubscriptionId> {
        self.inner.id()
    }

    /// How often the client has subscribed again because the connection had ended. Messages that
    /// were unsettled then are delivered again, and acknowledging their earlier delivery settles
    /// nothing.
    pub fn restored(&self) -> u64 {
        self.inner.restored()
    }

    /// The client, for other requests such as a transfer, a put or an extension of a lease.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Acknowledges ranges of a delivery, which frees their credit.
    pub fn ack(&self, delivery: &Taken, ranges: &[Range]) -> Result<Settlement, Error> {
        self.client.ack(delivery, ranges)
    }

    /// Returns ranges of a delivery to the queue, which frees their credit.
    pub fn nack(
        &self,
        delivery: &Taken,
        ranges: &[Range],
        retry: Retry,
    ) -> Result<Settlement, Error> {
        self.client.nack_with(delivery, ranges, retry)
    }

    /// Changes how much may be delivered and unsettled; 0 messages pause the subscription.
    /// Deliveries that are already on their way still arrive.
    pub fn credit(&mut self, messages: u32, bytes: u32) -> Result<(), Error> {
        now(self.inner.credit(messages, bytes))
    }

    /// Ends the subscription and returns how many unsettled messages went back to the queue.
    pub fn unsubscribe(self) -> Result<u64, Error> {
        now(self.inner.unsubscribe())
    }
}

/// The payload of a message as a stream. The next chunks are requested while one is read.
#[derive(Debug)]
pub struct Body {
    streamed: Option<Streamed<ThreadLink>>,
    /// The latest chunk, and how much of it was read.
    chunk: Vec<u8>,
    read: usize,
}

impl Body {
    /// How many bytes it has.
    pub fn length(&self) -> u64 {
        self.streamed.as_ref().map_or(self.chunk.len() as u64, Streamed::length)
    }
}

impl io::Read for Body {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.read == self.chunk.len()
            && let Some(streamed) = &mut self.streamed
        {
            self.chunk.clear();
            self.read = 0;
            if let Some(chunk) = now(streamed.next()).map_err(io::Error::other)? {
                self.chunk.extend_from_slice(chunk);
            }
        }
        let count = (&self.chunk[self.read..]).read(buffer)?;
        self.read += count;
        Ok(count)
    }
}

/// Puts single messages into one queue. Messages that are sent while a batch is in flight form the
/// next batch, so a program can put many messages without waiting for each reply. Made by
/// [`Client::sender`]; any number of threads can share it. Messages keep their order as long as no
/// call returns an error: a batch that has timed out may still be stored, after later ones.
///
/// ```no_run
/// use ringway_client::{Client, NewMessage, Options};
///
/// let client = Client::connect("127.0.0.1:7311", &Options::default())?;
/// let sender = client.sender(client.open("orders")?);
/// for number in 0..1_000_000 {
///     sender.send(&NewMessage::new(format!("order {number}")))?;
/// }
/// sender.flush()?; // all of them are stored
/// # Ok::<(), ringway_client::Error>(())
/// ```
#[derive(Debug)]
pub struct Sender {
    batcher: Arc<Batcher<ThreadLink>>,
}

impl Sender {
    /// Adds a message. It is sent at once if no batch is in flight, otherwise with the next batch.
    /// An error may concern an earlier message; [`Sender::flush`] waits until all messages are
    /// answered.
    pub fn send(&self, message: &NewMessage<'_>) -> Result<(), Error> {
        now(self.batcher.send(message))
    }

    /// Waits until all messages sent so far are stored. Returns the first error since
    /// [`Sender::send`] or this last returned one; possibly none of the messages in that batch was
    /// stored.
    pub fn flush(&self) -> Result<(), Error> {
        now(self.batcher.flush())
    }
}

/// Waits for the replies, so that a program cannot end before its messages are sent.
impl Drop for Sender {
    fn drop(&mut self) {
        now(self.batcher.await_replies());
        self.batcher.close();
    }
}

/// Defines the parts of a client that do not wait for a server. The async client has the same.
macro_rules! parts_of_both {
    () => {
        impl Client {
            /// A client that connects to `host:port` when it is first used.
            pub fn new(address: &str, options: &Options) -> Self {
                Self { hub: Hub::new(address, options.clone()) }
            }

            /// Whether requests to a queue can be sent at once, since their connection exists.
            pub fn is_ready_for(&self, queue: QueueId) -> bool {
                self.hub.ready(To::queue(queue)).is_some()
            }

            /// Whether the client is connected.
            pub fn state(&self) -> State {
                self.hub.state.get()
            }

            /// Reports changes of [`Client::state`].
            pub fn watch(&self) -> Watch {
                Watch { state: Arc::clone(&self.hub.state), seen: self.state() }
            }

            /// A sender that puts single messages into a queue in batches.
            pub fn sender(&self, queue: QueueId) -> Sender {
                Sender { batcher: Batcher::begin(&self.hub, queue) }
            }

            /// A queue by its name. The client looks the queue up when it is first used.
            pub fn queue(&self, name: &str) -> Queue {
                Queue { named: Named::new(&self.hub, name) }
            }
        }

        impl Client {
            /// A workflow by its name.
            pub fn workflow(&self, name: &str) -> Workflow {
                Workflow { flow: Flow::new(&self.hub, name) }
            }
        }

        impl Queue {
            /// The queue's name.
            pub fn name(&self) -> &str {
                self.named.name()
            }

            /// The client that made this.
            pub fn client(&self) -> Client {
                Client { hub: Arc::clone(&self.named.hub) }
            }
        }
    };
}
pub(crate) use parts_of_both;
crate::blocking::parts_of_both!();

/// Runs a future of the blocking client. Its links block within `poll`, so one poll is enough.
#[inline]
pub(crate) fn now<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(value) => value,
        Poll::Pending => unreachable!("a blocking link is ready at the first poll"),
    }
}
