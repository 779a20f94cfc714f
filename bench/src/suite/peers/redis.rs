//! Redis streams and lists, in version 2 of its protocol RESP.
//!
//! A stream keeps acknowledged messages: removing them needs a fourth command (XDEL or XTRIM),
//! which is not measured. RPOP removes what it returns, so a list has no acknowledgements, and a
//! message is lost if its consumer fails.

use std::io::Write;

use super::once::Once;
use super::wire::{Answers, Wire, unexpected};
use super::{Counts, Early, Id, Peer, PeerRun};
use ringway_measure::runner::figure::Failure;

const LIST: &[u8] = b"l";
const STREAM: &[u8] = b"s";
const GROUP: &[u8] = b"g";
const CONSUMER: &[u8] = b"c";
const FIELD: &[u8] = b"m";

/// A stream with a consumer group: XADD, XREADGROUP and XACK.
pub(super) struct Streams;

impl Peer for Streams {
    fn open(wire: &mut Wire) -> Result<Self, Failure> {
        greet(wire)?;
        Ok(Self)
    }

    fn prepare(&mut self, wire: &mut Wire, _: &PeerRun) -> Result<(), Failure> {
        command(&mut wire.outgoing, &[b"XGROUP", b"CREATE", STREAM, GROUP, b"0", b"MKSTREAM"]);
        wire.send()?;
        wire.answers.expect("+OK")
    }

    fn put(&mut self, out: &mut Vec<u8>, messages: &mut Once, count: u32) {
        (0..count).for_each(|_| command(out, &[b"XADD", STREAM, b"*", FIELD, messages.next()]));
    }

    fn read(&mut self, answers: &mut Answers, early: &mut Early) -> Result<(), Failure> {
        id(answers).map(|_| early.confirmed += 1)
    }

    fn take(&mut self, out: &mut Vec<u8>, count: u32) {
        let mut digits = Vec::with_capacity(10);
        decimal(&mut digits, u64::from(count));
        let parts = [b"XREADGROUP", b"GROUP" as &[u8], GROUP, CONSUMER, b"COUNT", &digits];
        array(out, parts.len() + 3);
        parts.iter().for_each(|part| bulk(out, part));
        [b"STREAMS", STREAM, b">"].iter().for_each(|part| bulk(out, part));
    }

    /// ```text
    /// *1   one stream
    ///   *2 $1 s  *n   its name, its entries
    ///     *2 $.. 1700000000000-0  *2 $1 m  $100 ...   an entry: its id, its one field
    /// ```
    fn take_reply(
        &mut self,
        Wire { answers, .. }: &mut Wire,
        count: u32,
        mut on_message: impl FnMut(Id, &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        number_is(answers, b'*', 1)?;
        number_is(answers, b'*', 2)?;
        text_is(answers, STREAM)?;
        number_is(answers, b'*', i64::from(count))?;
        for _ in 0..count {
            number_is(answers, b'*', 2)?;
            let id = id(answers)?;
            number_is(answers, b'*', 2)?;
            text_is(answers, FIELD)?;
            on_message(id, text(answers)?)?;
        }
        Ok(())
    }

    fn settle(&mut self, out: &mut Vec<u8>, ids: &[Id]) {
        array(out, 3 + ids.len());
        [b"XACK", STREAM, GROUP].iter().for_each(|part| bulk(out, part));
        let mut text = Vec::with_capacity(41);
        for (ms, count) in ids {
            text.clear();
            decimal(&mut text, *ms);
            text.push(b'-');
            decimal(&mut text, *count);
            bulk(out, &text);
        }
    }

    fn settle_reply(&mut self, wire: &mut Wire, count: u32) -> Result<(), Failure> {
        number_is(&mut wire.answers, b':', i64::from(count))
    }

    fn check_end(&mut self, wire: &mut Wire, _: &PeerRun, counts: Counts) -> Result<(), Failure> {
        command(&mut wire.outgoing, &[b"XLEN", STREAM]);
        command(&mut wire.outgoing, &[b"XPENDING", STREAM, GROUP]);
        wire.send()?;
        let answers = &mut wire.answers;
        number_is(answers, b':', i64::try_from(counts.put).unwrap_or(i64::MAX))?;
        // How many are pending, the first, the last, and by consumer.
        number_is(answers, b'*', 4)?;
        number_is(answers, b':', 0)?;
        number_is(answers, b'$', -1)?;
        number_is(answers, b'$', -1)?;
        number_is(answers, b'*', -1)
    }
}

/// A list: LPUSH and RPOP of many values with one command.
pub(super) struct Lists;

impl Peer for Lists {
    const CONFIRMS_BATCHES: bool = true;

    fn open(wire: &mut Wire) -> Result<Self, Failure> {
        greet(wire)?;
        Ok(Self)
    }

    /// How long the list is then.
    fn read(&mut self, answers: &mut Answers, early: &mut Early) -> Result<(), Failure> {
        match number(answers, b':')? {
            1.. => early.confirmed += 1,
            length => return Err(unexpected(&format!(":{length}"), "the length of a list")),
        }
        Ok(())
    }

    fn put(&mut self, out: &mut Vec<u8>, messages: &mut Once, count: u32) {
        array(out, 2 + count as usize);
        [b"LPUSH", LIST].iter().for_each(|part| bulk(out, part));
        (0..count).for_each(|_| bulk(out, messages.next()));
    }

    fn take(&mut self, out: &mut Vec<u8>, count: u32) {
        command(out, &[b"RPOP", LIST, count.to_string().as_bytes()]);
    }

    fn take_reply(
        &mut self,
        Wire { answers, .. }: &mut Wire,
        count: u32,
        mut on_message: impl FnMut(Id, &[u8]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        number_is(answers, b'*', i64::from(count))?;
        (0..count).try_for_each(|_| on_message((0, 0), text(answers)?))
    }

    fn check_end(&mut self, wire: &mut Wire, _: &PeerRun, counts: Counts) -> Result<(), Failure> {
        command(&mut wire.outgoing, &[b"LLEN", LIST]);
        wire.send()?;
        number_is(&mut wire.answers, b':', (counts.put - counts.settled) as i64)
    }
}

/// Waits until Redis serves this connection.
fn greet(wire: &mut Wire) -> Result<(), Failure> {
    command(&mut wire.outgoing, &[b"PING"]);
    wire.send()?;
    wire.answers.expect("+PONG")
}

/// Appends a command: an array of its words.
fn command(out: &mut Vec<u8>, parts: &[&[u8]]) {
    array(out, parts.len());
    parts.iter().for_each(|part| bulk(out, part));
}

fn array(out: &mut Vec<u8>, count: usize) {
    out.push(b'*');
    decimal(out, count as u64);
    out.extend_from_slice(b"\r\n");
}

fn bulk(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'$');
    decimal(out, bytes.len() as u64);
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn decimal(out: &mut Vec<u8>, number: u64) {
    write!(out, "{number}").expect("a vector takes everything");
}

/// The number of a line that begins with `kind`.
fn number(answers: &mut Answers, kind: u8) -> Result<i64, Failure> {
    let line = answers.line()?;
    let number = line.strip_prefix(char::from(kind)).and_then(|digits| digits.parse().ok());
    number.ok_or_else(|| unexpected(line, &format!("'{}' and a number", char::from(kind))))
}

fn number_is(answers: &mut Answers, kind: u8, wanted: i64) -> Result<(), Failure> {
    let kind_char = char::from(kind);
    match number(answers, kind)? {
        number if number == wanted => Ok(()),
        number => Err(unexpected(&format!("{kind_char}{number}"), &format!("{kind_char}{wanted}"))),
    }
}

/// A bulk string that has to be there.
fn text(answers: &mut Answers) -> Result<&[u8], Failure> {
    let length = number(answers, b'$')?;
    let length = usize::try_from(length).map_err(|_| unexpected("$-1", "a text"))?;
    answers.body(length)
}

fn text_is(answers: &mut Answers, wanted: &[u8]) -> Result<(), Failure> {
    match text(answers)? {
        text if text == wanted => Ok(()),
        text => Err(unexpected(&String::from_utf8_lossy(text), &String::from_utf8_lossy(wanted))),
    }
}

/// An entry's id: milliseconds and a count, `1700000000000-0`.
fn id(answers: &mut Answers) -> Result<Id, Failure> {
    let text = String::from_utf8_lossy(text(answers)?);
    let parts = text.split_once('-');
    parts
        .and_then(|(ms, count)| Some((ms.parse().ok()?, count.parse().ok()?)))
        .ok_or_else(|| unexpected(&text, "the id of an entry"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_arrays_of_their_words() {
        let mut out = Vec::new();
        Streams.put(&mut out, &mut Once::new(8), 1);
        Streams.take(&mut out, 256);
        Streams.settle(&mut out, &[(17, 0), (18, 12)]);
        let wanted = "*5\r\n$4\r\nXADD\r\n$1\r\ns\r\n$1\r\n*\r\n$1\r\nm\r\n\
            $8\r\n\0\0\0\0\0\0\0\0\r\n\
            *9\r\n$10\r\nXREADGROUP\r\n$5\r\nGROUP\r\n$1\r\ng\r\n$1\r\nc\r\n$5\r\nCOUNT\r\n\
            $3\r\n256\r\n$7\r\nSTREAMS\r\n$1\r\ns\r\n$1\r\n>\r\n\
            *5\r\n$4\r\nXACK\r\n$1\r\ns\r\n$1\r\ng\r\n$4\r\n17-0\r\n$5\r\n18-12\r\n";
        assert_eq!(String::from_utf8_lossy(&out), wanted);
    }

    const DELIVERY: &str = "*1\r\n*2\r\n$1\r\ns\r\n*2\r\n\
        *2\r\n$4\r\n17-0\r\n*2\r\n$1\r\nm\r\n$2\r\nhi\r\n\
        *2\r\n$4\r\n17-1\r\n*2\r\n$1\r\nm\r\n$3\r\nyou\r\n";

    fn taken(reply: &str, count: u32) -> Result<Vec<(Id, String)>, String> {
        let mut wire = Wire::with_replies(reply);
        let mut seen = Vec::new();
        let outcome = Streams.take_reply(&mut wire, count, |id, payload| {
            seen.push((id, String::from_utf8_lossy(payload).into_owned()));
            Ok(())
        });
        outcome.map_err(|failure| failure.to_string())?;
        assert!(wire.answers.line().is_err(), "the whole reply is read");
        Ok(seen)
    }

    #[test]
    fn a_delivery_is_read_as_it_is() {
        let wanted = vec![((17, 0), "hi".to_owned()), ((17, 1), "you".to_owned())];
        assert_eq!(taken(DELIVERY, 2), Ok(wanted));
    }

    #[test]
    fn fewer_messages_none_an_error_and_another_shape_are_failures() {
        for (reply, wanted) in [
            (DELIVERY, "\"*2\" and not *3"),
            ("*-1\r\n", "\"*-1\" and not *1"),
            ("-NOGROUP no such group\r\n", "\"-NOGROUP no such group\" and not '*'"),
            ("*1\r\n*2\r\n$1\r\nt\r\n", "\"t\" and not s"),
            ("*1\r\n*2\r\n$-1\r\n", "\"$-1\" and not a text"),
        ] {
            let told = taken(reply, 3).expect_err(wanted);
            assert!(told.contains(wanted), "{told}");
        }
        let settled = |reply| Streams.settle_reply(&mut Wire::with_replies(reply), 3);
        assert_eq!(settled(":3\r\n"), Ok(()));
        assert!(settled(":2\r\n").is_err(), "one was acknowledged before");
        let put = |reply| Streams.put_reply(&mut Wire::with_replies(reply), 1);
        assert_eq!(put("$4\r\n17-0\r\n"), Ok(()));
        assert!(put("-OOM command not allowed\r\n").is_err() && put("$2\r\nno\r\n").is_err());
    }

    #[test]
    fn a_batch_is_one_command() {
        let (mut out, mut messages) = (Vec::new(), Once::new(8));
        Lists.put(&mut out, &mut messages, 2);
        Lists.take(&mut out, 2);
        let wanted = b"*4\r\n$5\r\nLPUSH\r\n$1\r\nl\r\n$8\r\n\0\0\0\0\0\0\0\0\r\n\
            $8\r\n\x01\0\0\0\0\0\0\0\r\n*3\r\n$4\r\nRPOP\r\n$1\r\nl\r\n$1\r\n2\r\n";
        assert_eq!(out, wanted);
    }

    #[test]
    fn fewer_messages_and_errors_are_failures() {
        let taken =
            |reply| Lists.take_reply(&mut Wire::with_replies(reply), 2, |_, _| Ok(())).is_ok();
        assert!(taken("*2\r\n$1\r\na\r\n$1\r\nb\r\n"));
        assert!(!taken("*1\r\n$1\r\na\r\n") && !taken("*-1\r\n") && !taken("-ERR\r\n"));
        let put = |reply| Lists.put_reply(&mut Wire::with_replies(reply), 1).is_ok();
        assert!(put(":1\r\n") && !put(":0\r\n") && !put("-OOM\r\n"));
    }
}
