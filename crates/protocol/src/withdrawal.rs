//! A withdrawal ends the waits of earlier requests. It is a ping with their numbers as its body, so
//! a server that does not know it only refuses that ping.

use crate::frame::Tag;
use crate::frame::{self, Frame, Header, Kind};

/// The oldest version of the protocol whose servers keep the connection after that refusal.
pub const WITHDRAWAL_VERSION: u16 = 2;
/// Most numbers in a withdrawal. A connection has fewer requests that wait.
pub const WITHDRAWN_MAX: usize = 4_096;

/// Appends a withdrawal of the requests with these numbers.
pub fn encode_withdrawal(numbers: &[u32], Tag { stream, request }: Tag, out: &mut Vec<u8>) {
    frame::write(out, Header::request(Kind::Ping, stream, request), |out| {
        out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
    });
}

/// Returns the numbers of the withdrawn requests, or `None` if the frame is no valid withdrawal.
pub fn withdrawn(Frame { header, body }: Frame<'_>) -> Option<impl Iterator<Item = u32>> {
    let (numbers, rest) = body.as_chunks();
    let fits = rest.is_empty() && (1..=WITHDRAWN_MAX).contains(&numbers.len());
    (header.kind == Kind::Ping as u8 && header.code == 0 && fits)
        .then(|| numbers.iter().copied().map(u32::from_le_bytes))
}
