//! The protocol, the queues of one shard and the rings between shards, without the kernel, with
//! messages of 100 B. Run it before and after a change: `make criterion`.

use std::hint::black_box;
use std::sync::LazyLock;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use ringway_bench::queue_figures::{Requests, Subject, Work, decode, put};
use ringway_measure::floors::cpus::{CpuPair, pin_to};
use ringway_protocol::frame::{Split, split};
use ringway_protocol::limits::FRAME_BYTES_MAX;
use ringway_shards::limits::HANDOFF_SLOTS;
use ringway_shards::origin::Identity;
use ringway_shards::path::handoff::{Handoff, Handoffs, Promise};
use ringway_shards::queue::journal::Journal;
use ringway_shards::stats::ShardStats;
use rtrb::{Consumer, RingBuffer};

/// Chosen before any thread is pinned.
static CPUS: LazyLock<CpuPair> =
    LazyLock::new(|| CpuPair::choose(None, None).expect("the host tells its CPUs"));

/// Messages of a request.
const BATCH: u32 = 256;
/// Messages of a batch, and batches that stay in the queue.
const QUEUES: [(u32, usize); 4] = [(1, 0), (1, 100_000), (BATCH, 0), (BATCH, 1_000)];

/// Times a call that does something with so many messages.
fn measure<T>(
    criterion: &mut Criterion,
    group: &str,
    name: &str,
    messages: u32,
    mut call: impl FnMut() -> T,
) {
    pin_to(CPUS.server).expect("the CPU is allowed");
    let mut group = criterion.benchmark_group(group);
    group.throughput(Throughput::Elements(messages.into()));
    group.bench_function(name, |bencher| bencher.iter(&mut call));
    group.finish();
}

fn protocol(criterion: &mut Criterion) {
    for messages in [1, BATCH] {
        let (frame, name) = (put(messages), format!("put/{messages}"));
        measure(criterion, "protocol: decode", &name, messages, || black_box(decode(&frame)));
        let (request, mut bytes) = (decode(&frame), Vec::new());
        measure(criterion, "protocol: encode", &name, messages, || {
            bytes.clear();
            black_box(&request).encode(0, 1, black_box(&mut bytes));
        });
    }
}

fn queues(criterion: &mut Criterion) {
    for (batch, backlog) in QUEUES {
        let requests = Requests::new(batch, Work::Plain);
        let mut subject = Subject::new(&requests, backlog);
        let name = format!("batches of {batch}/backlog {backlog}");
        measure(criterion, "queue: put, take and ack", &name, batch, || subject.operation());
    }
}

/// Two shards on one thread hand each other a batch of single puts.
fn handoffs(criterion: &mut Criterion) {
    let (bytes, journal, stats) = (put(1), Journal::default(), ShardStats::default());
    let Ok(Split::Frame(frame)) = split(&bytes, FRAME_BYTES_MAX) else { panic!("a whole frame") };
    let (mut shards, peer) = (Handoffs::<()>::connect(2), (1, Identity::LANE, Promise::default()));
    for requests in [1, 64] {
        measure(criterion, "rings: handoff", &format!("requests/{requests}"), 2 * requests, || {
            for (from, to) in [(0, 1), (1, 0)] {
                (0..requests).for_each(|_| shards[from].ask(to, peer, (frame, None), &stats));
                shards[from].flush(&journal, &stats, |_| ());
                let Some(Handoff::Requests(batch)) = shards[to].next_arrival(from) else {
                    panic!("the batch arrives");
                };
                shards[to].keep(from, black_box(batch));
            }
        });
    }
}

/// One item travels to a thread on another CPU and back.
fn rings(criterion: &mut Criterion) {
    let next = |ring: &mut Consumer<Handoff<()>>| {
        while ring.is_empty() && !ring.is_abandoned() {
            CPUS.pause();
        }
        ring.pop()
    };
    let [(mut send, mut sent), (mut reply, mut replies)] = [HANDOFF_SLOTS; 2].map(RingBuffer::new);
    let echo = std::thread::spawn(move || {
        pin_to(CPUS.client).expect("the CPU is allowed");
        while let Ok(item) = next(&mut sent) {
            reply.push(item).expect("one item is under way");
        }
    });
    measure(criterion, "rings: two CPUs", "round trip", 1, move || {
        send.push(Handoff::Gone(1)).expect("one item is under way");
        next(&mut replies).expect("the other thread answers")
    });
    echo.join().expect("it ends when its ring is dropped");
}

criterion_group!(parts, protocol, queues, handoffs, rings);
criterion_main!(parts);
