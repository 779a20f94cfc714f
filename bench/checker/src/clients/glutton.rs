//! A client that requests far more than it reads, until the server stops reading from it. Then it
//! reads all replies.

use ringway_protocol::Request;

use super::Outside;
use super::peer::{Asked, Peer, Standing};
use crate::chance::Chance;
use crate::{Ask, parcel};

/// Filler bytes of each echo request.
const ECHO_BYTES: usize = 700_000;
/// Echo requests of a run. Their replies exceed what the server may owe a connection, and what
/// pipes and buffers hold in addition.
const ECHOES: usize = 20;
/// Pieces that it writes in one step.
const PIECES: usize = 32;
/// Steps without progress after which it assumes that the server has stopped reading.
const STUCK_STEPS: u32 = 300;

/// A client that does not read until the server stops reading from it.
pub struct Glutton {
    chance: Chance,
    listener: usize,
    peer: Option<Peer>,
    asked: usize,
    stuck_steps: u32,
    reads: bool,
}

impl Glutton {
    /// Creates a client that connects to this listener.
    pub fn new(chance: Chance, listener: usize) -> Self {
        Self { chance, listener, peer: None, asked: 0, stuck_steps: 0, reads: false }
    }

    /// Makes the client read from now on and request nothing more.
    pub fn calm(&mut self) {
        self.reads = true;
    }

    /// Returns true if every request was answered, or if there is no connection.
    pub fn is_done(&self) -> bool {
        self.peer.as_ref().is_none_or(|peer| peer.outstanding() == 0)
    }

    /// Closes the connection gracefully.
    pub fn leave(&mut self, outside: &mut Outside<'_>) {
        if let Some(mut peer) = self.peer.take() {
            peer.close(outside);
        }
    }

    /// Sends requests without reading until the server accepts no more bytes, then reads the
    /// replies.
    pub fn step(&mut self, outside: &mut Outside<'_>) {
        if self.peer.is_none() && self.asked == 0 && !self.reads {
            self.peer = Peer::connect(self.listener, outside);
        }
        let Some(mut peer) = self.peer.take() else { return };
        while self.asked < ECHOES && !self.reads {
            self.asked += 1;
            let body = parcel::payload(self.asked as u64, ECHO_BYTES);
            peer.ask(Asked::Echo(body.clone()), Ask::Other, 0, outside, |name, out| {
                Request::Echo(&body).encode(name.stream, name.request, out);
            });
        }
        let before = peer.unwritten();
        (0..PIECES).for_each(|_| peer.write(&mut self.chance, outside));
        let stuck = !self.reads && before > 0 && peer.unwritten() == before;
        self.stuck_steps = if stuck { self.stuck_steps + 1 } else { 0 };
        if self.stuck_steps == STUCK_STEPS {
            outside.network.count("slow readers held back");
            self.reads = true;
        }
        let standing = if self.reads {
            peer.read_much(&mut self.chance, outside, &mut Vec::new())
        } else {
            Standing::Alive
        };
        if standing == Standing::Alive {
            self.peer = Some(peer);
        }
    }
}
