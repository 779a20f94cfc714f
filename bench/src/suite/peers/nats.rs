//! NATS core: PUB, and MSG to a subscriber.
//!
//! It answers no PUB and knows no acknowledgement. A PING after each batch is answered when the
//! server has read the whole batch, and has passed it to subscribers. Each connection has a subject
//! of its own, so that it gets as many messages as it has put.

use super::early::Early;
use super::once::Once;
use super::wire::{Answers, Wire, line, unexpected};
use super::{Counts, Id, Peer, PeerRun};
use ringway_measure::runner::figure::Failure;

/// No answer to each request, and no checks beyond the necessary.
const CONNECT: &str = r#"CONNECT {"verbose":false,"pedantic":false,"headers":false}"#;
/// What stands before the numbers in the name of a delivery of JetStream.
pub(super) const ACKNOWLEDGE: &str = "$JS.ACK.";

/// NATS without storage.
pub(super) struct Nats {
    subject: String,
}

impl Peer for Nats {
    const CONFIRMS_BATCHES: bool = true;

    fn open(wire: &mut Wire) -> Result<Self, Failure> {
        greet(wire)?;
        Ok(Self { subject: String::new() })
    }

    fn join(&mut self, wire: &mut Wire, number: u32, run: &PeerRun) -> Result<(), Failure> {
        self.subject = format!("s.{number}");
        if run.takes {
            // A message that arrives before its subscription is lost.
            line(&mut wire.outgoing, format_args!("SUB {} 1\r\nPING", self.subject));
            wire.send()?;
            wire.answers.expect("PONG")?;
        }
        Ok(())
    }

    fn put(&mut self, out: &mut Vec<u8>, messages: &mut Once, count: u32) {
        (0..count).for_each(|_| publish(out, &self.subject, "", messages.next()));
        line(out, format_args!("PING"));
    }

    /// Reads the answer to a PING, or a message.
    fn read(&mut self, answers: &mut Answers, early: &mut Early) -> Result<(), Failure> {
        match next(answers)? {
            Sent::Pong => early.confirmed += 1,
            Sent::Message { length, .. } => early.push((0, 0), answers.body(length)?),
        }
        Ok(())
    }

    /// The server keeps no messages that could be counted.
    fn check_end(&mut self, _: &mut Wire, _: &PeerRun, _: Counts) -> Result<(), Failure> {
        Ok(())
    }
}

/// What a server sends.
pub(super) enum Sent {
    Pong,
    /// A message, whose payload of this length follows.
    Message {
        subscription: u64,
        /// Its numbers in the stream and in the consumer, if JetStream delivers it.
        id: Id,
        length: usize,
    },
}

/// Waits until the server has read everything so far.
pub(super) fn greet(wire: &mut Wire) -> Result<(), Failure> {
    line(&mut wire.outgoing, format_args!("{CONNECT}\r\nPING"));
    wire.send()?;
    let greeting = wire.answers.line()?;
    if !greeting.starts_with("INFO ") {
        return Err(unexpected(greeting, "INFO"));
    }
    wire.answers.expect("PONG")
}

/// Reads the next line that matters.
pub(super) fn next(answers: &mut Answers) -> Result<Sent, Failure> {
    loop {
        let line = answers.line()?;
        return match line {
            "PONG" => Ok(Sent::Pong),
            // The server asks whether the client is there, and gives up after several minutes.
            "PING" => continue,
            _ => message(line).ok_or_else(|| unexpected(line, "MSG or PONG")),
        };
    }
}

/// `MSG subject subscription [reply subject] length`.
fn message(line: &str) -> Option<Sent> {
    let (_subject, rest) = line.strip_prefix("MSG ")?.split_once(' ')?;
    let mut words = rest.split(' ');
    let subscription = words.next()?.parse().ok()?;
    let length = words.next_back()?.parse().ok()?;
    let id = words.next().map_or(Some((0, 0)), delivered)?;
    Some(Sent::Message { subscription, id, length })
}

/// `$JS.ACK.stream.consumer.deliveries.ID.ID.time.pending`; any other reply subject is no delivery.
fn delivered(reply: &str) -> Option<Id> {
    let Some(numbers) = reply.strip_prefix(ACKNOWLEDGE) else { return Some((0, 0)) };
    let mut numbers = numbers.split('.').skip(3);
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Appends a PUB. The subject for replies is empty or ends with a space.
pub(super) fn publish(out: &mut Vec<u8>, subject: &str, reply: &str, payload: &[u8]) {
    line(out, format_args!("PUB {subject} {reply}{}", payload.len()));
    out.extend_from_slice(payload);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_ends_with_a_ping() {
        let mut nats = Nats { subject: "s.3".into() };
        let (mut out, mut messages) = (Vec::new(), Once::new(8));
        nats.put(&mut out, &mut messages, 2);
        let wanted =
            b"PUB s.3 8\r\n\0\0\0\0\0\0\0\0\r\nPUB s.3 8\r\n\x01\0\0\0\0\0\0\0\r\nPING\r\n";
        assert_eq!(out, wanted);
    }

    #[test]
    fn messages_have_a_subscription_a_length_and_an_id() {
        let check = |line: &str, wanted| match message(line) {
            Some(Sent::Message { subscription, id, length }) => {
                assert_eq!(Some((subscription, id, length)), wanted, "{line}");
            }
            _ => assert_eq!(None, wanted, "{line}"),
        };
        check("MSG s.1 1 100", Some((1, (0, 0), 100)));
        check("MSG s 2 $JS.ACK.S.C.1.17.18.1700000000.4 5", Some((2, (17, 18), 5)));
        check("MSG s 2 someone 5", Some((2, (0, 0), 5)));
        check("MSG s 2", None);
        check("-ERR 'Unknown Protocol Operation'", None);
    }
}
