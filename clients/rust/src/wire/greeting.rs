//! The first exchange on a connection: the greeting, and the server's welcome.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ringway_protocol::frame::{self, HEADER_BYTES, Header, Kind, REPLY, Split};
use ringway_protocol::greeting::{Greet, VERSION, stream_for};
use ringway_protocol::limits::{FRAME_BYTES_MAX, TOKEN_BYTES_MAX};
use ringway_protocol::{Code, Reply, Request};

use super::inbox::Inbox;
use super::server::{Server, Way};
use crate::error::{Error, Loss, invalid};
use crate::options::Options;

/// Bytes of an unknown peer's answer that the error shows.
const SHOWN: usize = 48;
/// The bit in the `stream` of a greeting that marks the connection as optional.
const OPTIONAL: u32 = 1 << 31;

/// The bytes of a greeting, which may ask for the shard of a way.
pub(crate) fn greet(options: &Options, way: Option<&Way>) -> Result<Vec<u8>, Error> {
    let token = options.current_token();
    if token.len() > TOKEN_BYTES_MAX {
        return Err(invalid(Code::TooLarge, "the token is longer than 1,024 bytes"));
    }
    let flags = |way: &Way| if way.is_optional { OPTIONAL } else { 0 };
    let (stream, mut bytes) =
        (way.map_or(0, |way| stream_for(Some(way.shard)) | flags(way)), Vec::new());
    Request::Greet(Greet::new(token.as_bytes())).encode(
        stream | ringway_protocol::greeting::rust_client(),
        0,
        &mut bytes,
    );
    Ok(bytes)
}

/// The server's answer, once it has arrived completely. Another protocol is detected by its first
/// bytes.
pub(crate) fn welcome(inbox: &mut Inbox, address: &str) -> Result<Option<Server>, Error> {
    let bytes = inbox.unread();
    if bytes.len() >= HEADER_BYTES && !may_be_reply(bytes) {
        return Err(not_ringway(bytes, address));
    }
    let Split::Frame(frame) =
        frame::split(bytes, FRAME_BYTES_MAX).map_err(|why| Loss::of(why).error(true))?
    else {
        return Ok(None);
    };
    let reply = match Reply::decode(frame).map_err(|why| Loss::of(why).error(true))? {
        Reply::Welcome(welcome) if welcome.version < VERSION => {
            let sentence = "the server is older than 0.2.0: upgrade it".to_owned();
            Err(Error::Refused { code: Code::UnsupportedVersion, sentence })
        }
        Reply::Welcome(welcome) => {
            Ok(Some(Server { address: address.to_owned(), welcome: *welcome }))
        }
        // The same error for a goodbye: no request was in flight that may have been carried out.
        Reply::Refused { code, sentence } => {
            Err(Error::Refused { code, sentence: sentence.to_owned() })
        }
        _ => Err(not_ringway(bytes, address)),
    };
    inbox.next_frame().map_err(|why| Loss::of(why).error(true))?;
    reply
}

/// The error of a connection that ended before the answer was complete. The peer may still be a
/// Ringway server, and the next attempt may succeed.
pub(crate) fn ended(inbox: &Inbox, address: &str, source: io::Error) -> Error {
    match inbox.unread() {
        bytes if may_be_reply(bytes) => {
            Error::Connect { address: address.to_owned(), source: Arc::new(source) }
        }
        bytes => not_ringway(bytes, address),
    }
}

/// The error of a connection that the peer closed.
pub(crate) fn closed() -> io::Error {
    let sentence = "the connection was closed before the greeting was answered";
    io::Error::new(io::ErrorKind::UnexpectedEof, sentence)
}

/// The error of a greeting that was not answered in time.
pub(crate) fn silence(inbox: &Inbox, address: &str, after: Duration) -> Error {
    match inbox.unread() {
        bytes if may_be_reply(bytes) => Error::NoGreeting { address: address.to_owned(), after },
        bytes => not_ringway(bytes, address),
    }
}

/// Whether these bytes, however few, can be the beginning of an answer to a greeting.
fn may_be_reply(bytes: &[u8]) -> bool {
    const WELCOME: u8 = Kind::Greet as u8 | REPLY;
    const GOODBYE: u8 = Kind::Goodbye as u8 | REPLY;
    let mut head = Header::reply(Kind::Greet, Code::Ok, 0, 0).encode();
    let known = bytes.len().min(HEADER_BYTES);
    head[..known].copy_from_slice(&bytes[..known]);
    let Header { kind, flags, length, .. } = Header::decode(&head);
    // Two printable characters would be a length of 8 KiB or more, so they are more likely text.
    let word = bytes.len() == 2 && bytes.iter().all(u8::is_ascii_graphic);
    matches!(kind, WELCOME | GOODBYE) && flags == 0 && length as usize <= FRAME_BYTES_MAX && !word
}

#[cold]
fn not_ringway(bytes: &[u8], address: &str) -> Error {
    let answer = bytes[..bytes.len().min(SHOWN)].escape_ascii();
    Error::NotRingway { address: address.to_owned(), answer: format!("\"{answer}\"") }
}
