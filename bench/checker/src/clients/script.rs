//! A client that follows a script with one request at a time, and deletes its queues at the end.

use ringway_protocol::Tag;
use ringway_protocol::request::Put;
use ringway_protocol::{Attribute, Code, QueueId, Records, Reply, Request, record};

use super::Outside;
use super::peer::{Asked, Peer, Standing};
use crate::chance::Chance;
use crate::{Ask, Event};

/// The longest pause in nanoseconds after a request that has found nothing.
const REST_NS: u64 = 5_000_000;

/// Chooses requests and judges their replies. A request gets no reply if its connection ends.
pub trait Script: std::fmt::Debug {
    /// Returns the names of the queues that it uses.
    fn queues(&self) -> &'static [&'static str];

    /// Returns true if it has no more requests.
    fn is_done(&self) -> bool;

    /// Makes the next request.
    fn ask(&mut self, turn: &mut Turn<'_, '_>);

    /// Handles the reply to the last request, and may make another one.
    fn learn(&mut self, reply: Reply<'_>, turn: &mut Turn<'_, '_>);
}

/// What a script can use.
pub struct Turn<'a, 'o> {
    /// Random choices.
    pub chance: &'a mut Chance,
    /// The network and the checker.
    pub outside: &'a mut Outside<'o>,
    peer: &'a mut Peer,
    rests_until_ns: &'a mut u64,
}

impl Turn<'_, '_> {
    /// Sends the frame that `write` appends.
    pub fn send(&mut self, write: impl FnOnce(Tag, &mut Vec<u8>)) {
        self.peer.ask(Asked::Other, Ask::Unjudged, 0, self.outside, write);
    }

    /// Sends a request.
    pub fn ask(&mut self, request: Request<'_>) {
        self.send(|name, out| request.encode(name.stream, name.request, out));
    }

    /// Puts one message.
    pub(super) fn put(&mut self, queue: QueueId, attributes: &[Attribute<'_>], payload: &[u8]) {
        let mut bytes = Vec::new();
        record::write(&mut bytes, attributes, payload);
        self.ask(Request::Put(Put::new(queue, Records::parse(&bytes, 1).expect("one record"))));
    }

    /// Returns true if the current connection has a subscription.
    pub(super) fn is_subscribed(&self) -> bool {
        self.peer.is_subscribed()
    }

    /// Allows the server to close the current connection.
    pub(super) fn excuse(&mut self) {
        self.outside.network.excuse(self.peer.connection);
    }

    /// Delays the next request.
    pub fn rest(&mut self) {
        *self.rests_until_ns = self.outside.network.now_ns() + self.chance.between(0, REST_NS);
    }

    /// Reports a violation unless the condition holds.
    pub fn expect(&mut self, holds: bool, sentence: impl FnOnce() -> String) {
        if !holds {
            self.outside.checker.record(Event::Unreadable { connection: 0, sentence: sentence() });
        }
    }
}

/// A script with its connection.
pub struct Scripted {
    script: Box<dyn Script>,
    chance: Chance,
    listener: usize,
    peer: Option<Peer>,
    rests_until_ns: u64,
    /// The queues that are still to be deleted.
    queues: &'static [&'static str],
}

impl Scripted {
    /// Creates a client that connects to this listener.
    pub fn new(script: Box<dyn Script>, chance: Chance, listener: usize) -> Self {
        Self { queues: script.queues(), script, chance, listener, peer: None, rests_until_ns: 0 }
    }

    /// Returns true if the script has ended and its queues are deleted.
    pub fn is_done(&self) -> bool {
        // The end of a subscription can tell of the deletion before its reply does.
        self.queues.is_empty() && self.peer.as_ref().is_none_or(|peer| peer.outstanding() == 0)
    }

    /// Describes how far it is.
    pub fn waiting(&self) -> String {
        format!("{:?} with {:?}", self.script, self.queues)
    }

    /// Closes the connection gracefully.
    pub fn leave(&mut self, outside: &mut Outside<'_>) {
        if let Some(mut peer) = self.peer.take() {
            peer.close(outside);
        }
    }

    /// Writes and reads, and makes the next request when none is outstanding.
    pub fn step(&mut self, outside: &mut Outside<'_>) {
        if self.is_done() {
            return;
        }
        let Self { script, chance, rests_until_ns, queues, .. } = self;
        let Some(mut peer) = self.peer.take().or_else(|| Peer::connect(self.listener, outside))
        else {
            return;
        };
        peer.write(chance, outside);
        let mut arrivals = Vec::new();
        let standing = peer.read_much(chance, outside, &mut arrivals);
        let mut turn = Turn { chance, outside, peer: &mut peer, rests_until_ns };
        for arrival in arrivals.iter().filter(|arrival| arrival.asked != Asked::Greet) {
            match arrival.reply() {
                reply if !script.is_done() => script.learn(reply, &mut turn),
                Reply::Opened { queue } => turn.ask(Request::Delete { queue }),
                Reply::Removed(_) | Reply::Refused { code: Code::NoSuchQueue, .. } => {
                    *queues = queues.get(1..).unwrap_or_default()
                }
                _ => {}
            }
        }
        if standing == Standing::Gone {
            return;
        }
        if turn.peer.outstanding() == 0 && turn.outside.network.now_ns() >= *turn.rests_until_ns {
            match queues.first() {
                Some(name) if script.is_done() => turn.ask(Request::Open { name }),
                Some(_) => script.ask(&mut turn),
                None => {}
            }
        }
        self.peer = Some(peer);
    }
}
