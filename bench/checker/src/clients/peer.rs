//! One connection of a client: its unsent and received bytes, and the requests that wait for
//! replies.

use std::collections::BTreeMap;

use ringway_protocol::Tag;
use ringway_protocol::greeting::{Greet, stream_for};
use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_protocol::request::{Browse, WITHDRAWN_MAX, encode_withdrawal};
use ringway_protocol::{Code, Frame, GroupId, HEADER_BYTES, Header, Reply, Request, Split, frame};

use super::{Outside, Read};
use crate::chance::Chance;
use crate::{Answer, Ask, Event, Moment, Traits, wire};

/// Bytes of the longest piece that a client writes or reads at once.
const PIECE_BYTES_MAX: usize = 8 << 10;

/// Most pieces that [`Peer::read_much`] reads in one call.
const PIECES_MAX: usize = 32;

/// Nanoseconds that the server gives a client to read its last replies, after invalid bytes.
const LINGER_NS: u64 = 1_000_000_000;

/// A client's end of one connection.
#[derive(Debug, Default)]
pub struct Peer {
    /// The connection's number in the network.
    pub connection: usize,
    /// The connection's number in the history.
    name: u64,
    /// Bytes to write. The first `written` of them were written already.
    outbox: Vec<u8>,
    written: usize,
    inbox: Vec<u8>,
    next_request: u32,
    /// True if the client has sent bytes that are no valid request. The server may wait for more of
    /// them.
    pub spoiled: bool,
    /// The time from which the server may drop unsent replies, because of those bytes.
    lingers_until_ns: Option<u64>,
    outstanding: BTreeMap<(u32, u32), Asked>,
    /// Answered subscriptions, by stream and request number. Their deliveries arrive under the same
    /// numbers.
    subscribed: BTreeMap<(u32, u32), Asked>,
}

/// An open connection with everything else that its client can use in one step.
pub struct Server<'a, 'o> {
    /// The connection.
    pub peer: &'a mut Peer,
    /// The network and the checker.
    pub outside: &'a mut Outside<'o>,
}

impl Server<'_, '_> {
    /// Makes a request on a stream and records it.
    pub fn ask(&mut self, asked: Asked, ask: Ask, stream: u32, request: &Request<'_>) {
        self.peer.ask(asked, ask, stream, self.outside, |name, out| {
            request.encode(name.stream, name.request, out);
        });
    }

    /// Ends the waits of about half of the unanswered requests, as callers that leave do.
    pub fn withdraw_some(&mut self, chance: &mut Chance) {
        let numbers = self.peer.outstanding.keys().map(|(_, number)| *number);
        let numbers = Vec::from_iter(numbers.take(WITHDRAWN_MAX).filter(|_| chance.once_in(2)));
        if !numbers.is_empty() {
            let write = |name, out: &mut _| encode_withdrawal(&numbers, name, out);
            self.peer.ask(Asked::Counted("withdrawals"), Ask::Other, 0, self.outside, write);
        }
    }
}

/// What the client has to know about a request when the reply arrives. Queues are given by the
/// index of their plan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Asked {
    /// The greeting.
    Greet,
    /// A declaration of one of the run's queues.
    Declare(usize),
    /// A request to open one of the run's queues.
    Open(usize),
    /// A request to open the dead-letter queue of one of the run's queues.
    OpenDead(usize),
    /// A put into one of the run's queues, with its messages, so that it can be repeated.
    Put(usize, Sending),
    /// A transfer into one of the run's queues, which is never repeated.
    PutOnce(usize),
    /// A take from one of the run's queues, with the queue's id and the group.
    Take(usize, (u64, GroupId)),
    /// The creation of a group: the plan and id of its queue, the group's index in the plan, and
    /// the number of messages that had been made before.
    Group((usize, u64), usize, u64),
    /// A binding of one of the run's queues.
    Bind(usize),
    /// A listing of a queue's groups.
    Groups(u64),
    /// A subscription to one of the run's queues, with the queue's id and the group. After the
    /// first reply, deliveries arrive for it.
    Subscribe(usize, (u64, GroupId)),
    /// A request for one page of a queue's messages.
    Browse(Browse),
    /// A request for the statistics of a queue.
    Stat(u64),
    /// An echo of these bytes.
    Echo(Vec<u8>),
    /// A request that is counted under this name when it has succeeded.
    Counted(&'static str),
    /// A request whose reply needs no action.
    Other,
}

/// The messages of a put.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sending {
    /// The number and the attributes of each message.
    pub messages: Vec<(u64, Traits)>,
    /// The producer's id and its sequence number for the first message, if it numbers its messages.
    pub producer: Option<(u64, u64)>,
}

/// A reply that arrived, and its request.
pub struct Arrival {
    /// The request.
    pub asked: Asked,
    /// The connection's number in the history.
    pub connection: u64,
    header: Header,
    body: Vec<u8>,
}

impl Arrival {
    /// Returns the number of its request.
    pub fn request(&self) -> u32 {
        self.header.request
    }

    /// Decodes the reply.
    pub fn reply(&self) -> Reply<'_> {
        let frame = Frame { header: self.header, body: &self.body };
        Reply::decode(frame).expect("an arrival is kept only if it can be decoded")
    }
}

/// The state of a connection after a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// The connection is open.
    Alive,
    /// The connection has ended, and the caller drops the peer.
    Gone,
}

impl Peer {
    /// Connects to a listener and sends the greeting. Returns `None` if that is not possible now,
    /// for example because the listener's backlog is full.
    pub fn connect(listener: usize, outside: &mut Outside<'_>) -> Option<Self> {
        Self::connect_to(listener, None, outside)
    }

    /// Like [`Peer::connect`], with a greeting that may ask for a shard.
    pub fn connect_to(
        listener: usize,
        shard: Option<u16>,
        outside: &mut Outside<'_>,
    ) -> Option<Self> {
        let token = outside.network.token().to_vec();
        Self::connect_as(listener, shard, &token, outside)
    }

    /// Like [`Peer::connect_to`], as the user with this token.
    pub fn connect_as(
        listener: usize,
        shard: Option<u16>,
        token: &[u8],
        outside: &mut Outside<'_>,
    ) -> Option<Self> {
        let connection = outside.network.connect(listener)?;
        *outside.connections += 1;
        let mut peer = Self { connection, name: *outside.connections, ..Self::default() };
        let greeting = Request::Greet(Greet::new(token));
        Server { peer: &mut peer, outside }.ask(
            Asked::Greet,
            Ask::Other,
            stream_for(shard),
            &greeting,
        );
        Some(peer)
    }

    /// Returns the number of requests that wait for their replies.
    pub fn outstanding(&self) -> usize {
        self.outstanding.len()
    }

    /// Describes each request that waits for its reply.
    pub fn waiting(&self) -> Vec<String> {
        let of_it = |(name, asked): (&(u32, u32), &Asked)| {
            format!("connection {}: {name:?} {asked:?}", self.connection)
        };
        self.outstanding.iter().map(of_it).collect()
    }

    /// Returns the number of bytes that are still to be written.
    pub fn unwritten(&self) -> usize {
        self.outbox.len() - self.written
    }

    /// Makes a request on a stream and records it. `write` appends the frame with the stream and
    /// request number that it is given.
    pub fn ask(
        &mut self,
        asked: Asked,
        ask: Ask,
        stream: u32,
        outside: &mut Outside<'_>,
        write: impl FnOnce(Tag, &mut Vec<u8>),
    ) {
        self.next_request += 1;
        let name = (stream, self.next_request);
        write(Tag::new(stream, self.next_request), &mut self.outbox);
        self.outstanding.insert(name, asked);
        let at_ns = outside.network.now_ns();
        let moment = Moment { at_ns, connection: self.name, name };
        outside.checker.record(Event::Asked { moment, ask });
    }

    /// Appends bytes that are no valid request. The server may close the connection because of
    /// them.
    pub fn spoil(&mut self, bytes: &[u8], outside: &mut Outside<'_>) {
        self.outbox.extend_from_slice(bytes);
        self.spoiled = true;
        self.lingers_until_ns.get_or_insert(outside.network.now_ns() + LINGER_NS);
        outside.network.excuse(self.connection);
    }

    /// Writes a piece of the pending bytes, of random length.
    pub fn write(&mut self, chance: &mut Chance, outside: &mut Outside<'_>) {
        let rest = &self.outbox[self.written..];
        if rest.is_empty() {
            self.outbox.clear();
            self.written = 0;
            return;
        }
        let most = rest.len().min(PIECE_BYTES_MAX);
        let length = if chance.once_in(2) { most } else { chance.magnitude(most) };
        self.written += outside.network.write(self.connection, &rest[..length]);
    }

    /// Reads many pieces, so that a client that makes no more requests gets its replies soon.
    pub fn read_much(
        &mut self,
        chance: &mut Chance,
        outside: &mut Outside<'_>,
        arrivals: &mut Vec<Arrival>,
    ) -> Standing {
        for _ in 0..PIECES_MAX {
            if self.read(chance, outside, arrivals) == Standing::Gone {
                return Standing::Gone;
            }
        }
        Standing::Alive
    }

    /// Reads one piece of random length, and appends the replies that it completes to `arrivals`.
    pub fn read(
        &mut self,
        chance: &mut Chance,
        outside: &mut Outside<'_>,
        arrivals: &mut Vec<Arrival>,
    ) -> Standing {
        self.read_up_to(chance.magnitude(PIECE_BYTES_MAX), outside, arrivals)
    }

    /// Like [`Peer::read`], for a piece of at most this length.
    pub fn read_up_to(
        &mut self,
        length: usize,
        outside: &mut Outside<'_>,
        arrivals: &mut Vec<Arrival>,
    ) -> Standing {
        match outside.network.read(self.connection, length) {
            Read::Nothing => Standing::Alive,
            Read::Bytes(bytes) => {
                self.inbox.extend_from_slice(&bytes);
                self.take_replies(outside, arrivals);
                Standing::Alive
            }
            Read::End { excused } => {
                if !excused {
                    self.complain(outside, "the server closed the connection for no reason");
                }
                let now_ns = outside.network.now_ns();
                let was_slow = self.lingers_until_ns.is_some_and(|at_ns| at_ns <= now_ns);
                if !self.inbox.is_empty() && !was_slow {
                    self.complain(outside, "the server closed the connection within a reply");
                }
                outside.network.close(self.connection);
                self.end(outside, true);
                Standing::Gone
            }
            Read::Reset { excused } => {
                if !excused {
                    self.complain(outside, "the server broke the connection for no reason");
                }
                outside.network.abort(self.connection);
                self.end(outside, true);
                Standing::Gone
            }
        }
    }

    /// Returns the unanswered puts. Their outcome stays unknown if this connection ends.
    pub fn unsure_puts(&self) -> impl Iterator<Item = (usize, Sending)> + '_ {
        self.outstanding.values().filter_map(|asked| match asked {
            Asked::Put(queue, sending) => Some((*queue, sending.clone())),
            _ => None,
        })
    }

    /// Closes the connection gracefully: written bytes still arrive.
    pub fn close(&mut self, outside: &mut Outside<'_>) {
        let broken = outside.network.is_excused(self.connection);
        outside.network.close(self.connection);
        self.end(outside, broken);
    }

    /// Aborts the connection: written bytes may be lost.
    pub fn abort(&mut self, outside: &mut Outside<'_>) {
        let broken = outside.network.is_excused(self.connection);
        outside.network.abort(self.connection);
        self.end(outside, broken);
    }

    fn end(&mut self, outside: &mut Outside<'_>, broken: bool) {
        let (connection, at_ns) = (self.name, outside.network.now_ns());
        outside.checker.record(Event::Ended { connection, at_ns, broken });
    }

    fn complain(&self, outside: &mut Outside<'_>, sentence: &str) {
        let connection = self.name;
        let sentence = format!("{sentence} (connection {} of the network)", self.connection);
        outside.checker.record(Event::Unreadable { connection, sentence });
    }

    fn take_replies(&mut self, outside: &mut Outside<'_>, arrivals: &mut Vec<Arrival>) {
        let mut consumed = 0;
        let inbox = std::mem::take(&mut self.inbox);
        loop {
            match frame::split(&inbox[consumed..], FRAME_BYTES_MAX) {
                Ok(Split::Frame(frame)) => {
                    self.take_reply(frame, outside, arrivals);
                    consumed += HEADER_BYTES + frame.body.len();
                }
                Ok(Split::NeedMore(_)) => break,
                Err(why) => {
                    self.complain(outside, &format!("what came is no frame: {why}"));
                    consumed = inbox.len();
                    break;
                }
            }
        }
        self.inbox = inbox;
        self.inbox.drain(..consumed);
    }

    fn take_reply(
        &mut self,
        frame: Frame<'_>,
        outside: &mut Outside<'_>,
        arrivals: &mut Vec<Arrival>,
    ) {
        let header = frame.header;
        let name = (header.stream, header.request);
        let reply = match Reply::decode(frame) {
            Ok(reply) => reply,
            Err(why) => return self.complain(outside, &format!("what came is no reply: {why}")),
        };
        if header.request == 0 {
            // The server says why it will close the connection. The end itself is judged when it
            // arrives.
            if header.code == Code::Overloaded as u16 {
                outside.network.excuse(self.connection);
            }
            return;
        }
        let moment = Moment { at_ns: outside.network.now_ns(), connection: self.name, name };
        let answer = wire::answer(&reply);
        outside.checker.record(Event::Answered { moment, answer: answer.clone() });
        let Some(asked) = self.known(name, &answer) else { return };
        if matches!((&asked, &reply), (Asked::Echo(sent), Reply::Echo(back)) if sent != back) {
            self.complain(outside, "an echo came back changed");
        }
        let body = frame.body.to_vec();
        arrivals.push(Arrival { asked, connection: self.name, header, body });
    }

    /// Returns the request that a reply belongs to. A subscription stays known until it is refused,
    /// because all its deliveries arrive under one request number.
    fn known(&mut self, name: (u32, u32), answer: &Answer) -> Option<Asked> {
        if let Some(asked) = self.outstanding.remove(&name) {
            if matches!(answer, Answer::Subscribed(_)) {
                self.subscribed.insert(name, asked.clone());
            }
            return Some(asked);
        }
        match answer {
            Answer::Refused => self.subscribed.remove(&name),
            _ => self.subscribed.get(&name).cloned(),
        }
    }

    /// Returns true if the connection has a subscription.
    pub fn is_subscribed(&self) -> bool {
        !self.subscribed.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Checker;
    use crate::clients::{ClientSide, Found};

    /// A server that sends the start of a reply, and closes the connection at `end_ns`.
    struct Cutting {
        end_ns: u64,
        reads: u32,
    }

    impl ClientSide for Cutting {
        fn now_ns(&self) -> u64 {
            if self.reads > 1 { self.end_ns } else { 0 }
        }
        fn wall_ms(&self) -> u64 {
            0
        }
        fn connect(&mut self, _: usize) -> Option<usize> {
            Some(0)
        }
        fn write(&mut self, _: usize, bytes: &[u8]) -> usize {
            bytes.len()
        }
        fn read(&mut self, _: usize, _: usize) -> Read {
            self.reads += 1;
            if self.reads > 1 { Read::End { excused: true } } else { Read::Bytes(vec![0]) }
        }
        fn excuse(&mut self, _: usize) {}
        fn is_excused(&self, _: usize) -> bool {
            true
        }
        fn close(&mut self, _: usize) {}
        fn abort(&mut self, _: usize) {}
        fn count_many(&mut self, _: &'static str, _: u64) {}
    }

    #[test]
    fn only_a_slow_client_that_broke_the_protocol_may_get_a_part_of_a_reply() {
        for (spoils, end_ns, violations) in
            [(true, LINGER_NS, 0), (true, LINGER_NS - 1, 1), (false, LINGER_NS, 1)]
        {
            let mut checker = Checker::new();
            let outside = &mut Outside {
                network: &mut Cutting { end_ns, reads: 0 },
                checker: &mut checker,
                connections: &mut 0,
                messages: &mut 0,
                found: &mut Found::default(),
            };
            let mut peer = Peer::connect(0, outside).expect("it always connects");
            if spoils {
                peer.spoil(b"junk", outside);
            }
            while peer.read_up_to(1, outside, &mut Vec::new()) == Standing::Alive {}
            assert_eq!(checker.finish().len(), violations, "{spoils}, {end_ns}");
        }
    }
}
