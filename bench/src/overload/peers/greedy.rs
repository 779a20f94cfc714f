//! Peers that want more than their share.

use std::io::{self, Read, Write};
use std::time::Duration;

use ringway_client::{Inbox, QueueOptions, Request, Template};
use ringway_protocol::frame::HEADER_BYTES;
use ringway_protocol::request::{Subscribe, Take};
use ringway_protocol::{FullPolicy, GroupId};

use super::{Outcome, Place, batch, encoded};
use crate::queue_figures::take;
use ringway_measure::load::idle::greeted;

/// How often everything is opened, or sent, again.
const AGAIN: Duration = Duration::from_millis(100);
/// Bytes that each of many sockets sends at once: more than a small receive buffer has.
const TOGETHER_BYTES: usize = 20_000;
/// Single puts that a flood has under way.
const FLOOD_IN_FLIGHT: u64 = 512;
/// Messages of a batch that fills a queue, their bytes, and batches under way.
const FILL: (usize, usize) = (250, 1000);
const FILL_IN_FLIGHT: u64 = 8;
/// What the queue that is only put into may hold: more than a run puts.
const ENDLESS_BYTES: u64 = 4 << 30;
/// How long what is never acknowledged is leased, and how much of it at once.
const LEASE_MS: u32 = 100;
const TAKEN: usize = 100;

/// A subscription on each stream of one connection, which then goes, ten times a second.
pub fn open_streams(place: &Place) -> Outcome {
    let queue = place.queue(QueueOptions::default(), &[])?;
    let mut subscribes = Vec::new();
    for stream in 0..place.count as u32 {
        let (messages, bytes, batch_max, lease_ms, rate) = (1, 0, 1, 0, 0);
        let group = GroupId::DEFAULT;
        let one = Subscribe { queue, group, messages, bytes, batch_max, lease_ms, rate };
        Request::Subscribe(one).encode(stream, stream, &mut subscribes);
    }
    let mut opened = 0;
    place.ready();
    place.every(AGAIN, || {
        let mut peer = greeted(&place.address, "", 1)?;
        peer[0].write_all(&subscribes)?;
        let (mut inbox, mut answered) = (Inbox::default(), 0);
        while answered < place.count {
            if inbox.fill(&mut peer[0])? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            while inbox.next_frame().map_err(|why| io::Error::other(format!("{why:?}")))?.is_some()
            {
                answered += 1;
            }
        }
        opened += answered as u64;
        Ok(())
    })?;
    Ok(opened)
}

/// All sockets send in the same moment, more of them than there are receive buffers.
pub fn send_together(place: &Place) -> Outcome {
    let echo = encoded(Request::Echo(&[0; TOGETHER_BYTES]));
    let mut peers = greeted(&place.address, "", place.count)?;
    let mut reply = [0; HEADER_BYTES + TOGETHER_BYTES];
    let mut sent = 0;
    place.ready();
    place.every(AGAIN, || {
        peers.iter_mut().try_for_each(|peer| peer.write_all(&echo))?;
        peers.iter_mut().try_for_each(|peer| peer.read_exact(&mut reply))?;
        sent += peers.len() as u64;
        Ok(())
    })?;
    Ok(sent)
}

/// Single puts as fast as one connection gets them answered.
pub fn flood(place: &Place) -> Outcome {
    let options = QueueOptions { full_policy: FullPolicy::DropOldest, ..Default::default() };
    let queue = place.queue(QueueOptions { bytes_max: 64 << 20, ..options }, &[])?;
    place.ready();
    place.repeat(&Template::put(queue, &batch(1, 100)?), FLOOD_IN_FLIGHT)
}

/// Puts batches into a queue without consumers.
pub fn fill_queue(place: &Place) -> Outcome {
    let options = QueueOptions { bytes_max: ENDLESS_BYTES, ..Default::default() };
    let queue = place.queue(options, &[])?;
    place.ready();
    place.repeat(&Template::put(queue, &batch(FILL.0, FILL.1)?), FILL_IN_FLIGHT)
}

/// Takes messages and lets their leases end, again and again.
pub fn never_acknowledge(place: &Place) -> Outcome {
    let batches = place.count.div_ceil(TAKEN);
    let queue = place.queue(QueueOptions::default(), &vec![&batch(TAKEN, 100)?; batches])?;
    place.ready();
    let take = Take { lease_ms: LEASE_MS, wait_ms: LEASE_MS, ..take(queue, TAKEN as u32) };
    place.repeat(&Template::new(&Request::Take(take)), 1)
}
