//! A client that says whatever bytes it is told to: that of the tests in `plane/`, with more words.

#[allow(dead_code, reason = "the tests in `plane/` use the rest of it")]
#[path = "../plane/peer.rs"]
mod client;

pub use client::{PATIENCE, Peer, Received, Route, name_on, routes};

use ringway_protocol::greeting::Greet;
use ringway_protocol::reply::SHARD_COLUMNS;
use ringway_protocol::request::{Put, Take};
use ringway_protocol::{Code, Kind, QueueId, Records, Reply, Request, frame, record};

/// The bytes of a request.
pub fn encoded(request: Request<'_>, number: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    request.encode(0, number, &mut bytes);
    bytes
}

/// The bytes of a greeting without a token.
pub fn greeting() -> Vec<u8> {
    encoded(Request::Greet(Greet::new(b"")), 1)
}

/// The bytes of a put of one message.
pub fn put_of(queue: QueueId, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    record::write(&mut bytes, &[], payload);
    let records = Records::parse(&bytes, 1).expect("valid records");
    encoded(Request::Put(Put::new(queue, records)), 2)
}

/// A take of one message.
pub fn take_of(queue: QueueId, wait_ms: u32, lease_ms: u32) -> Take {
    Take { bytes_max: 1024, wait_ms, lease_ms, ..client::take(queue, 1) }
}

impl Received {
    /// Messages of a delivery, and how often the first of them was delivered.
    pub fn counts(&self) -> (usize, u32) {
        let delivered = self.delivered();
        (delivered.sequences.len(), delivered.deliveries)
    }
}

impl Peer {
    /// Asserts that it is served.
    pub fn is_served(&mut self) {
        let pong = self.ask(Request::Ping);
        assert!(matches!(pong.reply(), Reply::Pong), "{pong:?}");
    }

    /// A figure of each shard.
    pub fn figures(&mut self, column: &str) -> Vec<u64> {
        let index = SHARD_COLUMNS.iter().position(|name| *name == column).expect("a column");
        match self.ask(Request::Stat { queue: None }).reply() {
            Reply::Figures(figures) => figures.rows().map(|row| row[index]).collect(),
            other => panic!("{other:?}"),
        }
    }

    /// Declares a queue of this shard, of two.
    pub fn declare_on(&mut self, shard: usize, name: &str) -> QueueId {
        self.declare(&name_on(shard, 2, name))
    }

    /// Asserts that the plane says goodbye with this code, and ends the connection.
    pub fn expect_dismissal(mut self, code: Code, why: &str) {
        let last = self.next_or_end().unwrap_or_else(|| panic!("{why}: no last words"));
        let expected = (Kind::Goodbye as u8 | frame::REPLY, code);
        assert_eq!((last.header.kind, last.code()), expected, "{why}");
        assert!(self.next_or_end().is_none(), "{why}: something follows the goodbye");
    }
}
