//! A caller: puts, takes, is pushed to and settles, one call after the other, and writes down what
//! it asked and saw.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ringway_checker::chance::Chance;
use ringway_checker::{Answer, Ask, Batch as Asked, Due, Event, How, Push, Traits, parcel};
use ringway_client::{
    Attribute, Batch, Code, Error, Producer, QueueId, Range, SubscribeOptions, TakeOptions, Taken,
};

use crate::face::{Face, Pushed};
use crate::history::{History, Session, now_ns, settle, take};

/// Messages of a put, and unsettled ones of a subscription, at most.
const MESSAGES_MAX: usize = 20;
/// Messages of a take at most: what comes again is much, and queues are to be empty at times.
const TAKEN_MAX: usize = 100;
/// Longest payload beside its number.
const FILLER_MAX: usize = 6_000;
const WAIT_MAX_MS: u64 = 50;
/// How far ahead messages are scheduled, at most.
const AHEAD_MAX_MS: u64 = 500;
/// How long a caller leaves the server alone after an error.
const AFTER_AN_ERROR: Duration = Duration::from_millis(5);

/// A queue that messages go to. Each start of its server gives it another id.
#[derive(Debug)]
pub struct Place {
    /// Its name, by which it is found again.
    pub name: String,
    /// Whether it knows a repeated put.
    pub remembers: bool,
    id: AtomicU64,
}

impl Place {
    /// A place whose queue has this id now; 0 if it is unknown.
    pub fn new(name: String, remembers: bool, queue: QueueId) -> Self {
        Self { name, remembers, id: AtomicU64::new(queue.0) }
    }

    /// The queue that it had last.
    pub fn queue(&self) -> QueueId {
        // It says nothing about any other memory.
        QueueId(self.id.load(Ordering::Relaxed))
    }
}

/// What the callers of a process have in common.
pub struct Scene<'h> {
    /// Where messages go.
    pub places: &'h [Place],
    /// Where everything is written down.
    pub history: &'h History,
    /// Whether it is time to stop.
    pub is_over: &'h (dyn Fn() -> bool + Sync),
    /// The longest pause after a call.
    pub pause_max: Duration,
}

/// A task that uses a client.
pub struct Caller<'h> {
    chance: Chance,
    face: Face,
    scene: &'h Scene<'h>,
    session: Session<'h>,
    subscribed: Option<Subscribed<'h>>,
    /// Its own name as a producer, and its next number.
    producer: Producer,
}

struct Subscribed<'h> {
    place: &'h Place,
    queue: QueueId,
    pushed: Pushed,
    session: Session<'h>,
    restored: u64,
}

impl<'h> Caller<'h> {
    /// A caller that chooses by chance.
    pub fn new(mut chance: Chance, face: Face, scene: &'h Scene<'h>) -> Self {
        let producer = Producer { id: chance.between(1, u64::MAX), sequence: 0 };
        let session = scene.history.session();
        Self { chance, face, scene, session, subscribed: None, producer }
    }

    /// Works until it is time to stop.
    pub async fn work(mut self) {
        while !(self.scene.is_over)() {
            match self.chance.below(8) {
                0..2 => self.put().await,
                2 => self.put_numbered().await,
                3 => self.send().await,
                4..6 => self.take().await,
                _ => self.listen().await,
            }
            if !self.scene.pause_max.is_zero() {
                let pause = self.chance.between(0, self.scene.pause_max.as_micros() as u64);
                tokio::time::sleep(Duration::from_micros(pause)).await;
            }
        }
        if let Some(mut subscribed) = self.subscribed.take() {
            // Its connection may have gone long ago.
            subscribed.session.end(true);
        }
        self.session.end(false);
    }

    fn place(&mut self) -> &'h Place {
        &self.scene.places[self.chance.below(self.scene.places.len())]
    }

    /// Writes down that the request failed, and looks for the queue if its server has begun anew.
    async fn fail(&mut self, place: &Place, error: &Error) {
        self.session.fail(error);
        self.recover(place, error).await;
    }

    async fn recover(&self, place: &Place, error: &Error) {
        if error.code() == Some(Code::NoSuchQueue)
            && let Ok(Some(queue)) = self.face.find(&place.name).await
        {
            place.id.store(queue.0, Ordering::Relaxed);
        }
        tokio::time::sleep(AFTER_AN_ERROR).await;
    }

    /// New messages that are due at once, or all of them then.
    fn batch(&mut self, due: Due) -> (Vec<u64>, Batch) {
        let history = self.scene.history;
        let messages = history.messages(self.chance.magnitude(MESSAGES_MAX) as u64);
        let attribute = match due {
            Due::Now => None,
            Due::After(delay_ms) => Some(Attribute::DelayMs(delay_ms)),
            Due::At(at_ms) => Some(Attribute::AtMs(at_ms)),
        };
        let mut batch = Batch::default();
        for message in &messages {
            if due != Due::Now {
                let traits = Traits { due, ..Traits::default() };
                history.note(Event::Made { message: *message, traits });
            }
            let payload = parcel::payload(*message, self.chance.magnitude(FILLER_MAX));
            batch.push(attribute.as_slice(), &payload).expect("it is short enough");
        }
        (messages, batch)
    }

    /// When messages are due. A queue that knows repeats names scheduled ones by other sequences
    /// than those that they come with.
    fn due(&mut self, place: &Place) -> Due {
        let ahead_ms = self.chance.between(1, AHEAD_MAX_MS);
        match self.chance.below(8) {
            0 if !place.remembers => Due::After(ahead_ms),
            1 if !place.remembers => {
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                Due::At(now.as_millis() as u64 + ahead_ms)
            }
            _ => Due::Now,
        }
    }

    /// Puts messages. A put with an unknown outcome may be repeated, and then be stored twice.
    async fn put(&mut self) {
        let place = self.place();
        let (due, queue) = (self.due(place), place.queue());
        let (messages, batch) = self.batch(due);
        for _ in 0..2 {
            let messages = messages.clone();
            self.session.ask(Ask::Put(Asked { queue: queue.0, messages, producer: None }));
            match self.face.put(queue, &batch).await {
                Ok(placed) => return self.session.stored(&placed, false),
                Err(error) => self.fail(place, &error).await,
            }
        }
    }

    /// With numbers of its own a caller repeats until it knows, and nothing is there twice.
    async fn put_numbered(&mut self) {
        let place = self.place();
        if !place.remembers {
            return;
        }
        let (messages, batch) = self.batch(Due::Now);
        let (queue, producer) = (place.queue(), self.producer);
        self.producer.sequence += messages.len() as u64;
        let (mut repeated, numbers) = (false, Some((producer.id, producer.sequence)));
        // Once the server has begun anew, its predecessor's queue is gone.
        while !(self.scene.is_over)() && place.queue() == queue {
            let messages = messages.clone();
            self.session.ask(Ask::Put(Asked { queue: queue.0, messages, producer: numbers }));
            match self.face.put_as(queue, producer, &batch).await {
                Ok(placed) => return self.session.stored(&placed, repeated),
                Err(error) => {
                    // A refused put has stored nothing. If the next one is called a repeat, the
                    // client itself has sent it twice.
                    repeated |= error.fate_unknown();
                    self.fail(place, &error).await;
                }
            }
        }
    }

    /// Single messages that a sender gathers: it does not say where they stand.
    async fn send(&mut self) {
        let place = self.place();
        if !place.remembers {
            // What is sent after an error may pass what the error was about.
            return;
        }
        let queue = place.queue();
        let messages = self.scene.history.messages(self.chance.magnitude(MESSAGES_MAX) as u64);
        let filler = self.chance.magnitude(FILLER_MAX);
        let payloads = messages.iter().map(|message| parcel::payload(*message, filler)).collect();
        messages.iter().for_each(|&message| self.scene.history.note(Event::Gathered { message }));
        self.session.ask(Ask::Publish { topic: queue.0, messages });
        match self.face.send(queue, payloads).await {
            Ok(()) => self.session.answer(Answer::Published { matched: 1, stored: 1 }),
            Err(error) => {
                self.session.end(true);
                self.recover(place, &error).await;
            }
        }
    }

    async fn take(&mut self) {
        let place = self.place();
        let queue = place.queue();
        let options = TakeOptions {
            messages_max: self.chance.magnitude(TAKEN_MAX) as u32,
            wait: Duration::from_millis(self.chance.between(0, WAIT_MAX_MS)),
            ..TakeOptions::default()
        };
        self.session.ask(take(queue, options.messages_max, !options.wait.is_zero()));
        let taken = self.face.take(queue, &options).await;
        self.session.taken_again(queue);
        match taken {
            Ok(taken) => {
                self.session.delivered(&taken);
                self.settle(&taken).await;
            }
            Err(error) => self.fail(place, &error).await,
        }
    }

    /// Most is acknowledged; some comes back, at once or when its lease has run out.
    async fn settle(&mut self, taken: &Taken) {
        if taken.is_empty() || self.chance.once_in(20) {
            return;
        }
        let all = taken.all();
        let range = match self.chance.below(4) {
            0 => Range { first: self.chance.below(all.count as usize) as u32, count: 1 },
            _ => all,
        };
        let settled = if self.chance.once_in(8) {
            self.session.ask(settle(taken, range, How::Nack(1)));
            self.face.nack(taken, range).await
        } else {
            self.session.ask(settle(taken, range, How::Ack));
            self.face.ack(taken, range).await
        };
        match settled {
            Ok(settlement) => self.session.settled(range, settlement),
            Err(error) => self.session.fail(&error),
        }
    }

    /// Looks at its subscription, which it may have to make first, and ends it now and then.
    async fn listen(&mut self) {
        let mut subscribed = match self.subscribed.take() {
            Some(subscribed) => subscribed,
            None => match self.subscribe().await {
                Some(subscribed) => subscribed,
                None => return,
            },
        };
        let (began_ns, wait) = (now_ns(), self.chance.between(0, WAIT_MAX_MS));
        let next = subscribed.pushed.next(Duration::from_millis(wait)).await;
        if subscribed.pushed.restored() != subscribed.restored {
            subscribed.restored = subscribed.pushed.restored();
            subscribed.session.end(true);
            subscribed.session.subscribed(subscribed.queue, began_ns);
        }
        let is_over = match next {
            Ok(Some(taken)) => {
                subscribed.session.delivered(&taken);
                self.settle(&taken).await;
                false
            }
            Ok(None) => false,
            Err(error) => {
                self.recover(subscribed.place, &error).await;
                // Its queue went with its server.
                error.code() == Some(Code::NoSuchQueue)
            }
        };
        if is_over || self.chance.once_in(30) {
            subscribed.session.end(true);
        } else {
            self.subscribed = Some(subscribed);
        }
    }

    async fn subscribe(&mut self) -> Option<Subscribed<'h>> {
        let place = self.place();
        let queue = place.queue();
        let options =
            SubscribeOptions { messages: MESSAGES_MAX as u32, ..SubscribeOptions::default() };
        let (mut session, began_ns) = (self.scene.history.session(), now_ns());
        session.subscribed(queue, began_ns);
        match self.face.subscribe(queue, &options).await {
            Ok(pushed) => Some(Subscribed { place, queue, pushed, session, restored: 0 }),
            Err(error) => {
                session.end(true);
                self.recover(place, &error).await;
                None
            }
        }
    }
}

impl Session<'_> {
    /// A subscription was made between then and now.
    fn subscribed(&mut self, queue: QueueId, began_ns: u64) {
        let push = Push { queue: queue.0, group: 0, messages_max: MESSAGES_MAX as u32 };
        self.ask_since(began_ns, Ask::Subscribe(push));
        self.answer(Answer::Subscribed(0));
    }
}
