//! The response to HTTP on a port that speaks only the native protocol, for each version of HTTP.
//! The request is not read.

const SENTENCE: &str =
    "this port speaks Ringway's own protocol alone: HTTP and gRPC have another port, or none";

/// HTTP/2's kinds of frames, and the code for a mistake of the peer.
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const PROTOCOL_ERROR: u32 = 1;

/// All that is sent to a connection that begins with these bytes.
pub fn response(first: [u8; 4]) -> Vec<u8> {
    if first == *b"PRI " {
        // No stream was served, so a client may send all of them elsewhere.
        let last_stream = 0_u32.to_be_bytes();
        let body = [&last_stream, &PROTOCOL_ERROR.to_be_bytes(), SENTENCE.as_bytes()].concat();
        return [frame(SETTINGS, &[]), frame(GOAWAY, &body)].concat();
    }
    let head = "HTTP/1.1 421 Misdirected Request\r\ncontent-type: text/plain\r\n";
    format!("{head}content-length: {}\r\nconnection: close\r\n\r\n{SENTENCE}\n", SENTENCE.len() + 1)
        .into_bytes()
}

/// A frame of the connection itself.
fn frame(kind: u8, body: &[u8]) -> Vec<u8> {
    let length = (body.len() as u32).to_be_bytes();
    [&length[1..], &[kind, 0, 0, 0, 0, 0], body].concat()
}
