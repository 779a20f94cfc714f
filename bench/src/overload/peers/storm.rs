//! Connections that come in numbers.

use std::io::Write;
use std::time::Duration;

use ringway_client::Request;
use socket2::SockRef;

use super::{Outcome, Place, encoded};
use ringway_measure::load::idle::{connect as connect_one, greeted, resolve};

/// Connections that end together.
const TOGETHER: usize = 50;
/// Bytes of the frame that is broken off in its middle.
const FRAME_BYTES: usize = 1000;

/// They come as fast as they can, greet, and stay.
pub fn connect(place: &Place) -> Outcome {
    place.ready();
    let mut peers = Vec::new();
    while peers.is_empty() || peers.len() < place.count && place.goes_on() {
        peers.append(&mut greeted(&place.address, "", TOGETHER)?);
    }
    place.stay();
    Ok(peers.len() as u64)
}

/// They come as fast as they can, and go without a word.
pub fn connect_and_close(place: &Place) -> Outcome {
    let address = resolve(&place.address)?;
    place.ready();
    let mut count = 0;
    while count == 0 || count < place.count && place.goes_on() {
        drop(connect_one(address, count)?);
        count += 1;
    }
    place.stay();
    Ok(count as u64)
}

/// They go in the middle of a frame, every other one with a reset.
pub fn break_off(place: &Place) -> Outcome {
    let frame = encoded(Request::Echo(&[0; FRAME_BYTES]));
    place.ready();
    let mut count = 0;
    while count == 0 || count < place.count && place.goes_on() {
        for mut peer in greeted(&place.address, "", TOGETHER.min(place.count))? {
            peer.write_all(&frame[..FRAME_BYTES / 2])?;
            if count % 2 == 0 {
                SockRef::from(&peer).set_linger(Some(Duration::ZERO))?;
            }
            count += 1;
        }
    }
    place.stay();
    Ok(count as u64)
}

/// They come without greeting, which a server without descriptors could not answer, and stay.
pub fn take_descriptors(place: &Place) -> Outcome {
    let address = resolve(&place.address)?;
    place.ready();
    let peers: Result<Vec<_>, _> =
        (0..place.count).map(|number| connect_one(address, number)).collect();
    place.stay();
    Ok(peers?.len() as u64)
}
