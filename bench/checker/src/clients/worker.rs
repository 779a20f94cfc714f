//! A client that does ordinary work with queues: it puts, takes and settles messages, loses its
//! connection and reconnects.

mod administer;
mod ask;
mod conduct;
mod habits;
mod learn;
mod pushing;
mod putting;
mod settling;

use std::collections::{HashMap, VecDeque};
use std::rc::Rc;

use ringway_protocol::request::Browse;
use ringway_protocol::{GroupId, QueueId};

use super::Outside;
use super::peer::{Arrival, Peer, Sending, Server, Standing};
use super::queues::QueuePlan;
use super::vandal::junk;
use crate::chance::Chance;
use conduct::Conduct;
pub use habits::Habits;
use habits::Tide;
use pushing::Subscribed;

/// Puts with an unknown outcome that a client remembers, to repeat them.
const UNSURE_MAX: usize = 16;

/// Unwritten bytes at which a client makes no more requests.
const UNWRITTEN_BYTES_MAX: usize = 256 << 10;

/// A client that puts, takes and settles messages.
#[derive(Default)]
pub struct Worker {
    chance: Chance,
    conduct: Conduct,
    habits: Option<Habits>,
    tide: Tide,
    /// True if its last take has found nothing.
    is_idle: bool,
    plans: Rc<[QueuePlan]>,
    /// The number of shards with their own listener. The shared listener has the next number.
    shards: usize,
    peer: Option<Peer>,
    /// The queue that it has found for each plan.
    queues: Vec<Option<Known>>,
    leases: VecDeque<Held>,
    /// The subscriptions of its connection that were answered.
    subscriptions: Vec<Subscribed>,
    /// How many subscriptions the connection has requested.
    subscribes_asked: u32,
    unsure: VecDeque<(usize, Sending)>,
    /// Its producer id.
    producer: u64,
    /// Its next sequence number as a producer, by the index of the plan.
    numbers: HashMap<usize, u64>,
    /// Queues and sequences of stored messages that it may remove.
    stored: VecDeque<(QueueId, u64)>,
    /// The next page of the browse that it has begun.
    browsing: Option<Browse>,
    /// True if its connection may be the single active consumer of a group. It stays so until the
    /// connection ends.
    active: bool,
    rests_until_ns: u64,
    reads_from_ns: u64,
    calm: bool,
}

/// A queue that this client has found.
#[derive(Clone, Debug)]
struct Known {
    /// The index of its plan.
    index: usize,
    queue: QueueId,
    /// Its groups besides the default group; `None` for a group whose id is unknown.
    groups: Vec<Option<GroupId>>,
    /// True if this client has asked to bind the queue, and has not asked to remove the binding.
    bound: bool,
    /// Its dead-letter queue, once its id is known.
    dead: Option<QueueId>,
    /// The request of job control that it has yet to make.
    control: Option<&'static str>,
}

/// A lease, with the number of its messages.
#[derive(Clone, Copy, Debug)]
struct Held {
    queue: QueueId,
    lease: u64,
    count: u32,
}

impl Worker {
    /// Creates a client. `shards` is the number of shards with their own listener, and `narrowest`
    /// the smallest buffer on the way to the server, in bytes.
    pub fn new(
        mut chance: Chance,
        plans: Rc<[QueuePlan]>,
        shards: usize,
        narrowest: usize,
    ) -> Self {
        Self {
            conduct: Conduct::draw(&mut chance, narrowest),
            producer: chance.between(1, u64::MAX),
            queues: vec![None; plans.len()],
            chance,
            plans,
            shards,
            ..Self::default()
        }
    }

    /// Stops new requests. From now on the client only waits for replies.
    pub fn calm(&mut self, outside: &mut Outside<'_>) {
        self.calm = true;
        self.reads_from_ns = 0;
        // Pushed messages would stay unsettled. When the connection ends, they return to their
        // queues.
        if let Some(mut peer) = self.peer.take_if(|peer| peer.spoiled || peer.is_subscribed()) {
            peer.abort(outside);
        }
    }

    /// Returns true if every request was answered, or if there is no connection.
    pub fn is_done(&self) -> bool {
        self.peer.as_ref().is_none_or(|peer| peer.outstanding() == 0)
    }

    /// Describes each request that waits for its reply.
    pub fn waiting(&self) -> Vec<String> {
        self.peer.iter().flat_map(Peer::waiting).collect()
    }

    /// Closes the connection gracefully.
    pub fn leave(&mut self, outside: &mut Outside<'_>) {
        if let Some(mut peer) = self.peer.take() {
            peer.close(outside);
        }
    }

    /// Connects, writes, reads, makes requests or misbehaves, at random.
    pub fn step(&mut self, outside: &mut Outside<'_>) {
        let now_ns = outside.network.now_ns();
        let Some(mut peer) = self.peer.take() else {
            if !self.calm && now_ns >= self.rests_until_ns {
                self.connect(outside);
            }
            return;
        };
        if !self.calm && self.misbehaves(&mut peer, outside) {
            return;
        }
        peer.write(&mut self.chance, outside);
        let mut arrivals = Vec::new();
        let standing = if now_ns < self.reads_from_ns {
            Standing::Alive
        } else if self.habits.is_some() {
            // Its requests then depend neither on the runs of replies, nor on their order.
            let standing = peer.read_up_to(usize::MAX, outside, &mut arrivals);
            arrivals.sort_by_key(Arrival::request);
            standing
        } else if self.calm {
            peer.read_much(&mut self.chance, outside, &mut arrivals)
        } else {
            peer.read(&mut self.chance, outside, &mut arrivals)
        };
        arrivals.iter().for_each(|arrival| self.learn(arrival, outside));
        match standing {
            // The reply to a subscription arrived after the call of `calm`.
            Standing::Alive if self.calm && peer.is_subscribed() => peer.abort(outside),
            // While it is the single active consumer, no other client receives the group's
            // messages.
            Standing::Alive if self.calm && self.active && peer.outstanding() == 0 => {
                peer.close(outside);
            }
            Standing::Alive => {
                if let Some(habits) = self.habits.filter(|_| !self.calm) {
                    self.follow(habits, &mut Server { peer: &mut peer, outside });
                } else if !self.calm
                    && peer.unwritten() < UNWRITTEN_BYTES_MAX
                    && peer.outstanding() < self.conduct.requests_in_flight_max
                    && self.chance.happens(self.conduct.asks)
                {
                    let most = self.conduct.requests_in_flight_max;
                    // A run has few steps, so a long pipeline is filled with many requests in one
                    // step.
                    let burst = if most > 100 { self.chance.magnitude(most / 4) } else { 1 };
                    let server = &mut Server { peer: &mut peer, outside };
                    (0..burst).for_each(|_| self.ask(server));
                }
                self.peer = Some(peer);
            }
            Standing::Gone => self.lost(&peer, outside),
        }
    }

    fn connect(&mut self, outside: &mut Outside<'_>) {
        let shared = self.shards;
        let listener =
            if self.conduct.shard_aware { self.chance.below(self.shards) } else { shared };
        // One of the shards that it may ask for does not exist.
        let asks = self.habits.is_some_and(|habits| habits.asks_for_shards);
        let shard = asks.then(|| self.chance.below(self.shards + 1) as u16);
        self.peer = Peer::connect_to(listener, shard, outside);
        if self.peer.is_none() {
            self.rest(outside);
        }
    }

    /// Sends invalid bytes, stops reading for a while or ends the connection, at random. Returns
    /// true if the connection has ended.
    fn misbehaves(&mut self, peer: &mut Peer, outside: &mut Outside<'_>) -> bool {
        let Conduct { closes, aborts, spoils, stops_reading, .. } = self.conduct;
        if self.chance.happens(spoils) {
            peer.spoil(&junk(&mut self.chance), outside);
        }
        if self.chance.happens(stops_reading) {
            let pause_ns = self.chance.between(1, 20_000_000);
            self.reads_from_ns = outside.network.now_ns() + pause_ns;
        }
        let aborts = self.chance.happens(aborts);
        if !aborts && !self.chance.happens(closes) {
            return false;
        }
        if aborts {
            peer.abort(outside);
        } else {
            peer.close(outside);
        }
        self.lost(peer, outside);
        true
    }

    /// Handles the end of the connection. Puts without a reply may be repeated. Sometimes the
    /// client forgets its leases, like a program that was restarted.
    fn lost(&mut self, peer: &Peer, outside: &mut Outside<'_>) {
        for unsure in peer.unsure_puts() {
            if self.unsure.len() < UNSURE_MAX && self.chance.once_in(2) {
                self.unsure.push_back(unsure);
            }
        }
        if self.chance.once_in(4) {
            self.leases.clear();
        }
        self.subscriptions.clear();
        (self.subscribes_asked, self.active) = (0, false);
        self.queues.iter_mut().flatten().for_each(|known| known.bound = false);
        self.rest(outside);
    }

    fn rest(&mut self, outside: &mut Outside<'_>) {
        self.rests_until_ns = outside.network.now_ns() + self.chance.between(0, 3_000_000);
    }
}
