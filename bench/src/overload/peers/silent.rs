//! Clients that stay connected but do not read, answer, or finish their frames.

use std::io::{ErrorKind, Write};
use std::time::{Duration, Instant};

use ringway_client::{Outbox, QueueOptions, Request};
use ringway_protocol::limits::{CREDIT_BYTES_MAX, CREDIT_MESSAGES_MAX};
use ringway_protocol::request::{Subscribe, Take};
use ringway_protocol::{FullPolicy, GroupId};
use ringway_shards::machine::deafness::drop_arriving_packets;

use super::{Outcome, Place, batch, encoded};
use crate::queue_figures::take;
use ringway_measure::load::idle::greeted;

/// Bytes and messages of a batch that fills a queue.
const FILL: (usize, usize) = (250, 1000);
/// After so long without room a socket counts as full.
const FULL_AFTER: Duration = Duration::from_millis(50);
/// How often one consumer stops reading and another comes.
const NEXT_CONSUMER: Duration = Duration::from_millis(100);
/// Bytes of an echo that the server owes to a vanished client.
const OWED_BYTES: usize = 1000;
/// How long a take waits.
const WAIT_MS: u32 = 60_000;

/// Each consumer is pushed as much as a credit allows and reads none of it.
pub fn stop_reading(place: &Place) -> Outcome {
    let batches = (place.count * CREDIT_BYTES_MAX as usize).div_ceil(FILL.0 * FILL.1);
    let queue = place.queue(QueueOptions::default(), &vec![&batch(FILL.0, FILL.1)?; batches])?;
    let subscribe = encoded(Request::Subscribe(Subscribe {
        queue,
        group: GroupId::DEFAULT,
        messages: CREDIT_MESSAGES_MAX,
        bytes: CREDIT_BYTES_MAX,
        batch_max: FILL.0 as u32,
        lease_ms: 0,
        rate: 0,
    }));
    let mut consumers = greeted(&place.address, "", place.count)?;
    consumers.iter_mut().try_for_each(|consumer| consumer.write_all(&subscribe))?;
    place.ready();
    let mut stopped = consumers.len() as u64;
    place.every(NEXT_CONSUMER, || {
        let mut next = greeted(&place.address, "", 1)?;
        next[0].write_all(&subscribe)?;
        consumers.append(&mut next);
        consumers.remove(0);
        stopped += 1;
        Ok(())
    })?;
    Ok(stopped)
}

/// Each producer puts until its socket takes no more, and tries again and again.
pub fn never_read(place: &Place) -> Outcome {
    let options = QueueOptions { full_policy: FullPolicy::DropOldest, ..Default::default() };
    let queue = place.queue(QueueOptions { bytes_max: 16 << 20, ..options }, &[])?;
    let (one, mut puts) = (batch(1, 10)?, Outbox::default());
    (0..1000).for_each(|number| puts.put(queue, &one, number));
    let mut producers = greeted(&place.address, "", place.count)?;
    producers.iter().try_for_each(|producer| producer.set_nonblocking(true))?;
    // How much of its 1,000 puts each has sent.
    let (mut sent, mut bytes, mut moved) = (vec![0; producers.len()], 0, Instant::now());
    let mut push = |bytes: &mut u64| {
        for (producer, sent) in producers.iter_mut().zip(&mut sent) {
            match producer.write(&puts.unsent()[*sent..]) {
                Ok(count) => {
                    *sent = (*sent + count) % puts.unsent().len();
                    *bytes += count as u64;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    };
    let mut before = 0;
    while moved.elapsed() < FULL_AFTER && place.goes_on() {
        push(&mut bytes)?;
        if bytes == before {
            std::thread::sleep(Duration::from_millis(1));
        } else {
            (before, moved) = (bytes, Instant::now());
        }
    }
    place.ready();
    place.every(Duration::from_millis(1), || push(&mut bytes))?;
    place.delete_queue()?;
    Ok(bytes / (puts.unsent().len() as u64 / 1000))
}

/// The server owes each peer an answer that nothing acknowledges any more, not even TCP.
pub fn vanish(place: &Place) -> Outcome {
    let mut peers = greeted(&place.address, "", place.count)?;
    place.ready();
    for peer in &mut peers {
        drop_arriving_packets(peer)?;
        peer.write_all(&encoded(Request::Echo(&[0; OWED_BYTES])))?;
    }
    place.stay();
    Ok(peers.len() as u64)
}

/// Connections that do nothing.
pub fn idle(place: &Place) -> Outcome {
    let peers = greeted(&place.address, "", place.count)?;
    place.ready();
    place.stay();
    Ok(peers.len() as u64)
}

/// All consumers wait for a message of an empty queue.
pub fn wait(place: &Place) -> Outcome {
    let queue = place.queue(QueueOptions::default(), &[])?;
    let mut consumers = greeted(&place.address, "", place.count)?;
    let take = encoded(Request::Take(Take { wait_ms: WAIT_MS, ..take(queue, 1) }));
    consumers.iter_mut().try_for_each(|consumer| consumer.write_all(&take))?;
    place.ready();
    place.stay();
    Ok(place.count as u64)
}

/// Each connection writes one byte a second, all of them spread evenly over it. One that the server
/// has given up writes no more.
pub fn write_bytes(place: &Place) -> Outcome {
    let frame = encoded(Request::Echo(&[0; 64]));
    let mut writers = greeted(&place.address, "", place.count)?;
    place.ready();
    let (began, mut turn, mut written) = (Instant::now(), 0, 0);
    while place.goes_on() || turn == 0 {
        let due = (began.elapsed().as_secs_f64() * writers.len() as f64) as usize;
        while turn < due && (place.goes_on() || turn == 0) {
            let (writer, byte) = (turn % writers.len(), turn / writers.len() % frame.len());
            written += u64::from(writers[writer].write_all(&frame[byte..=byte]).is_ok());
            turn += 1;
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(written)
}
