//! What a plain `rtrb` ring costs between two cores: in chunks one way, and back and forth.
//!
//! A lane and the handoff between shards are such rings with something around them; these figures
//! are the ring alone.

use std::convert::Infallible;
use std::hint::black_box;
use std::io;
use std::iter::repeat;
use std::thread;
use std::time::Instant;

use rtrb::RingBuffer;
use rtrb::chunks::ReadChunk;

use super::keeper::Kept;
use ringway_measure::floors::cpus::{CpuPair, pin_to};
use ringway_measure::floors::latency;
use ringway_measure::runner::bare::of_latency;
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::load_run::LoadRun;
use ringway_measure::runner::subject::Bench;

/// Slots of every ring measured here: enough that neither side waits for a single batch.
const SLOTS: usize = 4096;
/// Items in one chunk, and bytes of an item.
const CHUNK_ITEMS: usize = 256;
const ITEM_BYTES: usize = LoadRun::MESSAGE_BYTES as usize;
const _: () = assert!(SLOTS.is_multiple_of(CHUNK_ITEMS), "no chunk wraps around");
const _: () = assert!(SLOTS >= 2 * CHUNK_ITEMS, "one chunk written while one is read");
/// Pauses of a side that found the ring full or empty, about ten microseconds. One that looks again
/// at once takes the cache line away with every chunk.
const BACK_OFF_PAUSES: u32 = 256;

type Chunk<'a> = ReadChunk<'a, [u8; ITEM_BYTES]>;

/// Moves items from the client CPU to the server CPU in chunks: items a second.
pub(crate) fn chunked(bench: &Bench) -> Result<Figures, Failure> {
    chunks(bench, || |chunk: Chunk<'_>| chunk.into_iter().for_each(|item| _ = black_box(item)))
}

/// The same to a reader that copies them into the memory of a queue.
pub(crate) fn chunked_and_kept(bench: &Bench) -> Result<Figures, Failure> {
    chunks(bench, || {
        let mut kept = Kept::new();
        move |chunk: Chunk<'_>| {
            // The slots are a multiple of a chunk, so it is in one piece.
            kept.add(chunk.as_slices().0.as_flattened());
            chunk.commit_all();
        }
    })
}

fn chunks<R: FnMut(Chunk<'_>)>(
    bench: &Bench,
    reader: impl FnOnce() -> R + Send,
) -> Result<Figures, Failure> {
    let (cpus, duration) = (bench.cpus, bench.duration);
    let (mut producer, mut consumer) = RingBuffer::<[u8; ITEM_BYTES]>::new(SLOTS);
    let back_off = || (0..BACK_OFF_PAUSES).for_each(|_| cpus.pause());
    let produce = move || {
        while !producer.is_abandoned() {
            match producer.write_chunk_uninit(CHUNK_ITEMS) {
                Ok(chunk) => _ = chunk.fill_from_iter(repeat(black_box([0x5a; ITEM_BYTES]))),
                Err(_) => back_off(),
            }
        }
    };
    let consume = move || {
        let (mut read, mut items, began) = (reader(), 0, Instant::now());
        while items == 0 || began.elapsed() < duration {
            match consumer.read_chunk(CHUNK_ITEMS) {
                Ok(chunk) => {
                    read(chunk);
                    items += CHUNK_ITEMS;
                }
                Err(_) => back_off(),
            }
        }
        items as f64 / began.elapsed().as_secs_f64()
    };
    let (rate, ()) = on_both(cpus, consume, produce)?;
    Ok(Figures::from([(Figure::MessagesPerSecond, rate)]))
}

/// Round trips of one 8-byte item over two rings.
pub(crate) fn ping_pong(bench: &Bench) -> Result<Figures, Failure> {
    trips(bench, 1_u64, 1_u64)
}

/// Begins with a cache line, as the requests and replies of lanes do.
#[derive(Clone, Copy)]
#[repr(align(64))]
struct Lines<const BYTES: usize>(#[allow(dead_code)] [u8; BYTES]);

/// Round trips with a message in the request, and a cache line as the reply.
pub(crate) fn ping_pong_with_message(bench: &Bench) -> Result<Figures, Failure> {
    trips(bench, Lines([0x5a; ITEM_BYTES]), Lines([1; 8]))
}

fn trips<A: Copy + Send, B: Copy + Send>(
    bench: &Bench,
    request: A,
    reply: B,
) -> Result<Figures, Failure> {
    let (cpus, duration) = (bench.cpus, bench.duration);
    let (mut ping, mut arrivals) = RingBuffer::<A>::new(SLOTS);
    let (mut answer, mut pong) = RingBuffer::<B>::new(SLOTS);
    let echo = move || {
        loop {
            match arrivals.pop().map(black_box) {
                // One item is under way at a time, so the ring has room for it.
                Ok(_) => answer.push(reply).expect("an empty ring takes an item"),
                Err(_) if arrivals.is_abandoned() => return,
                Err(_) => cpus.pause(),
            }
        }
    };
    let measure = move || {
        let Ok(latency) = latency::of_trips(duration, || {
            ping.push(request).expect("an empty ring takes an item");
            while pong.pop().map(black_box).is_err() {
                cpus.pause();
            }
            Ok::<_, Infallible>(())
        });
        latency
    };
    let ((), latency) = on_both(cpus, echo, measure)?;
    Ok(of_latency(latency))
}

/// Runs one closure on each CPU and returns what both returned.
fn on_both<A: Send, B: Send>(
    cpus: CpuPair,
    server: impl FnOnce() -> A + Send,
    client: impl FnOnce() -> B + Send,
) -> io::Result<(A, B)> {
    thread::scope(|scope| {
        // Both run even if one could not be pinned: each waits for the other.
        let server = scope.spawn(move || (pin_to(cpus.server), server()));
        let client = scope.spawn(move || (pin_to(cpus.client), client()));
        let ((pinned, a), (also_pinned, b)) = (resumed(server.join()), resumed(client.join()));
        pinned.and(also_pinned).map(|()| (a, b))
    })
}

fn resumed<T>(outcome: thread::Result<T>) -> T {
    outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn items_pass_on_two_cpus_and_on_one() {
        let two = CpuPair::choose(None, None).expect("this host tells its CPUs");
        for cpus in [two, CpuPair { client: two.server, ..two }] {
            let duration = Duration::from_millis(10);
            let bench = Bench { duration, ..Bench::quick("ringway".into(), cpus) };
            let rate = chunked(&bench).expect("threads are pinned").get(Figure::MessagesPerSecond);
            assert!(rate > Some(0.0), "{rate:?}");
            let trip_ns = ping_pong(&bench).expect("threads are pinned").get(Figure::P50Ns);
            assert!(trip_ns > Some(10.0), "{trip_ns:?}");
        }
    }
}
