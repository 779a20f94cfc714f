//! Single messages that are sent in batches.
//!
//! If no batch is in flight, a message is sent at once. Otherwise it waits with other messages, and
//! they are sent together when the reply has arrived. The busier the sender, the larger its
//! batches.
//!
//! ```text
//!   send -> gathered -> in flight -> answered     while another batch is in flight
//!   send -------------> in flight -> answered     otherwise
//! ```
//! A thread or task of its own waits for the replies.

use std::borrow::Cow;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use event_listener::Event;
use ringway_protocol::frame::Kind;
use ringway_protocol::{Code, QueueId};

use super::spreading::Addressed;
use crate::batch::Batch;
use crate::error::Error;
use crate::link::endpoint::far_off;
use crate::link::hub::{Hub, To};
use crate::link::{Begun, Link};
use crate::new_message::NewMessage;
use crate::wire::mux::Call;
use crate::wire::outbox::Outbox;

/// Bytes that wait to be sent. At this limit a sender waits.
const GATHERED_BYTES_MAX: usize = 256 << 10;

/// The messages of one sender, which any number of threads or tasks can use.
#[derive(Debug)]
pub(crate) struct Batcher<L: Link> {
    hub: Arc<Hub<L>>,
    queue: QueueId,
    state: Mutex<State<L>>,
    /// A batch was sent, or the sender was closed.
    sent_or_closed: Event,
    /// The reply to a batch has arrived.
    answered: Event,
}

#[derive(Debug)]
struct State<L: Link> {
    gathered: Batch,
    in_flight: Option<SentBatch<L>>,
    busy: bool,
    /// Messages given to the sender, and those that were stored or refused.
    sent: u64,
    answered: u64,
    /// The first error since the last one was returned.
    error: Option<Error>,
    closed: bool,
}

/// A batch whose reply is awaited.
#[derive(Debug)]
struct SentBatch<L: Link> {
    batch: Batch,
    addressed: Addressed,
    begun: Option<Begun<L>>,
}

impl<L: Link> Batcher<L> {
    pub fn begin(hub: &Arc<Hub<L>>, queue: QueueId) -> Arc<Self> {
        let state = State {
            gathered: Batch::default(),
            in_flight: None,
            busy: false,
            sent: 0,
            answered: 0,
            error: None,
            closed: false,
        };
        let batcher = Arc::new(Self {
            hub: Arc::clone(hub),
            queue,
            state: Mutex::new(state),
            sent_or_closed: Event::new(),
            answered: Event::new(),
        });
        hub.register_sender(&batcher);
        if !L::spawn(collect_replies(Arc::clone(&batcher))) {
            batcher.state().closed = true;
        }
        batcher
    }

    fn state(&self) -> MutexGuard<'_, State<L>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a message. Waits only while too many bytes wait to be sent. Returns the error of an
    /// earlier message, if there is one.
    pub async fn send(&self, message: &NewMessage<'_>) -> Result<(), Error> {
        loop {
            let listener = {
                let mut state = self.state();
                if let Some(error) = state.error.take() {
                    return Err(error);
                }
                if state.closed {
                    let sentence = "the host has no thread for a sender";
                    return Err(Error::Unusable(sentence.to_owned()));
                }
                if state.gathered.as_bytes().len() < GATHERED_BYTES_MAX {
                    state.gathered.add(message)?;
                    state.sent += 1;
                    if !state.busy {
                        state.busy = true;
                        self.send_gathered(&mut state);
                        drop(state);
                        self.sent_or_closed.notify(1);
                    }
                    return Ok(());
                }
                self.answered.listen()
            };
            L::listen(listener, far_off()).await;
        }
    }

    /// Sends the messages that wait.
    fn send_gathered(&self, state: &mut State<L>) {
        let mut batch = std::mem::replace(&mut state.gathered, self.hub.spare_batch());
        if let Ok(Cow::Owned(named)) = self.hub.holdings.name_in(&batch) {
            batch = named;
        }
        let queue = self.hub.directory.current(self.queue);
        let addressed = self.hub.address(queue, None, &batch);
        let write = |outbox: &mut Outbox, number| match addressed.producer {
            Some(producer) => outbox.put_as(queue, producer, &batch, number),
            None => outbox.put(queue, &batch, number),
        };
        let call = Call { kind: Kind::Put, queue, write: &write };
        let begun = self
            .hub
            .ready(To::Part(queue, addressed.part))
            .filter(|_| !addressed.asks_first)
            .and_then(|link| Begun::now(link, &call));
        state.in_flight = Some(SentBatch { batch, addressed, begun });
    }

    /// Waits until all earlier messages are answered, and returns the first error since the last
    /// one was returned.
    pub async fn flush(&self) -> Result<(), Error> {
        self.await_replies().await;
        self.state().error.take().map_or(Ok(()), Err)
    }

    /// Waits until all earlier messages are answered.
    pub async fn await_replies(&self) {
        let sent = self.state().sent;
        loop {
            let listener = {
                let state = self.state();
                if state.answered >= sent {
                    return;
                }
                self.answered.listen()
            };
            L::listen(listener, far_off()).await;
        }
    }

    /// The batch in flight, as soon as there is one; `None` at the end of the sender.
    async fn next_sent(&self) -> Option<SentBatch<L>> {
        loop {
            let listener = self.sent_or_closed.listen();
            {
                let mut state = self.state();
                if state.in_flight.is_some() || state.closed {
                    return state.in_flight.take();
                }
            }
            L::listen(listener, far_off()).await;
        }
    }

    /// Puts a refused batch as several smaller ones, so that only its culprits fail. Returns the
    /// first error.
    async fn put_in_parts(&self, batch: &Batch) -> Result<(), Error> {
        let stacked = |batch: &Batch| {
            let [early, late] = batch.split_at(batch.count() / 2);
            [late, early]
        };
        let (mut left, mut outcome) = (Vec::from(stacked(batch)), Ok(()));
        while let Some(batch) = left.pop() {
            match self.hub.put_batch(self.queue, &batch).await {
                Err(error) if may_fit_in_parts(&error, &batch) => left.extend(stacked(&batch)),
                Err(error) if error.code() != Some(Code::Conflict) => {
                    return outcome.and(Err(error));
                }
                placed => outcome = outcome.and(placed.map(|_| ())),
            }
        }
        outcome
    }

    /// Ends the sender after its messages were sent and answered.
    pub fn close(&self) {
        let mut state = self.state();
        state.closed = true;
        if let Some(error) = &state.error {
            log::warn!("a sender has ended with an error that nothing has asked for: {error}");
        }
        drop(state);
        self.sent_or_closed.notify(1);
    }
}

/// Whether smaller batches may be accepted after a refusal.
fn may_fit_in_parts(error: &Error, batch: &Batch) -> bool {
    matches!(error.code(), Some(Code::TooLarge | Code::Conflict)) && batch.count() > 1
}

/// Waits for replies, and sends the messages that were added meanwhile.
async fn collect_replies<L: Link>(batcher: Arc<Batcher<L>>) {
    while let Some(SentBatch { batch, addressed, begun }) = batcher.next_sent().await {
        let (queue, hub) = (batcher.queue, &batcher.hub);
        let begun = (begun, hub.put_deadline());
        let placed = hub.put_addressed(queue, addressed, &batch, begun).await;
        let outcome = match placed {
            Err(error) if may_fit_in_parts(&error, &batch) => batcher.put_in_parts(&batch).await,
            placed => placed.map(|_| ()),
        };
        let mut state = batcher.state();
        state.answered += u64::from(batch.count());
        if let Err(error) = outcome {
            if state.closed {
                log::warn!("{} messages of a dropped sender have failed: {error}", batch.count());
            }
            state.error.get_or_insert(error);
        }
        batcher.hub.keep_batch(batch);
        state.busy = !state.gathered.is_empty();
        if state.busy {
            batcher.send_gathered(&mut state);
        }
        drop(state);
        batcher.answered.notify(usize::MAX);
    }
    // Closing the client returns the error.
    let unreported = batcher.state().error.take();
    if let Some(error) = unreported {
        batcher.hub.keep_unreported_error(error);
    }
}
