//! Long bodies: how fast they go, and what they do to small requests on the same socket.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use ringway_client::{Error, NewMessage};
use tokio::io::AsyncReadExt;

use super::{BYTES, body_bytes_max, bounded, sum, tasks_client};
use ringway_measure::floors::latency;
use ringway_measure::runner::bare::of_latency;
use ringway_measure::runner::figure::{Figure, Figures};
use ringway_measure::runner::subject::Bench;

/// Tasks that put bodies at a time: while one waits for its answer, the others go on.
const TASKS: usize = 8;
/// Bytes of the queue, which drops its oldest messages.
const QUEUE_BYTES: u64 = 256 << 20;

/// Puts messages of so many bytes in chunks, by a few tasks over one socket.
pub(crate) fn put(bench: &Bench, address: &str, bytes: usize) -> Result<Figures, Error> {
    let (runtime, client) = tasks_client(address)?;
    runtime.block_on(async {
        let queue = client.declare("client/bodies", Some(bounded(QUEUE_BYTES))).await?;
        // One for all, as the bare stream writes the same bytes again and again.
        let body = Arc::new(vec![0x5a; bytes]);
        // The bare servers do not wait for new pages either.
        for _ in 0..if bench.is_quick { 0 } else { QUEUE_BYTES / bytes as u64 } {
            client.put_long(queue, &NewMessage::new(""), &body).await?;
        }
        let (began, until) = (Instant::now(), Instant::now() + bench.duration);
        let puts = |_| {
            let (client, body) = (client.clone(), Arc::clone(&body));
            async move {
                let mut put = 0;
                while put == 0 || Instant::now() < until {
                    client.put_long(queue, &NewMessage::new(""), &body).await?;
                    put += 1;
                }
                Ok::<u64, Error>(put)
            }
        };
        let put = sum((0..TASKS).map(puts).collect()).await?;
        let a_second = put as f64 / began.elapsed().as_secs_f64();
        Ok(Figures::from([
            (Figure::MessagesPerSecond, a_second),
            (Figure::BytesPerSecond, a_second * bytes as f64),
        ]))
    })
}

/// Echoes small messages by a task that has the socket for itself.
pub(crate) fn alone(bench: &Bench, address: &str) -> Result<Figures, Error> {
    let (runtime, client) = tasks_client(address)?;
    let trip = || runtime.block_on(client.echo(&[0x5a; BYTES])).map(drop);
    latency::of_trips(bench.duration, trip).map(of_latency)
}

/// Echoes small messages while a task puts long ones over the same socket, one after the other.
pub(crate) fn beside(bench: &Bench, address: &str) -> Result<Figures, Error> {
    let (runtime, client) = tasks_client(address)?;
    let (over, length) = (Arc::new(AtomicBool::new(false)), body_bytes_max(bench));
    // Two of them, and some room for memory that is held but not used.
    let queue = runtime.block_on(client.declare("client/beside", Some(bounded(3 * length))))?;
    let (sender, told) = (client.clone(), Arc::clone(&over));
    // It goes on while an echo is waited for.
    let putting = runtime.spawn(async move {
        while !told.load(Ordering::Relaxed) {
            let body = tokio::io::repeat(0x5a).take(length);
            sender.put_from(queue, &NewMessage::new(""), length, body).await?;
        }
        Ok::<(), Error>(())
    });
    let trip = || runtime.block_on(client.echo(&[0x5a; BYTES])).map(drop);
    let latency = latency::of_trips(bench.duration, trip);
    over.store(true, Ordering::Relaxed);
    runtime.block_on(putting).expect("a task does not panic")?;
    latency.map(of_latency)
}
