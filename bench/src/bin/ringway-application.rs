//! `ringway-application`: loads a server as an application with the Rust client does, like
//! `bench/go/application`. Tasks put jobs singly into random queues, and pools run them with
//! handlers that do nothing. It prints the jobs, the seconds and its own CPU time as JSON.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use clap::Parser;
use ringway_client::tokio::{Client, Queue};
use ringway_client::{Controls, FullPolicy, NewMessage, Options, QueueOptions};
use ringway_measure::floors::CpuPair;
use ringway_measure::floors::epoll::echo_with_cost;
use ringway_protocol::record::RECORD_HEADER_BYTES;
use ringway_shards::machine::clock::thread_cpu_ns;
use tokio::task::JoinSet;
use tokio::time::sleep;

const PAYLOAD_BYTES: std::ops::RangeInclusive<usize> = 50..=150;
const TENANTS: usize = 100;
const TRACK_MS: u64 = 10_000;
/// Without handlers, each queue keeps only so many messages.
const KEPT_MESSAGES_MAX: u64 = 10_000;
/// The run fails if no job is handled for this time while some are missing.
const STALL_MAX: Duration = Duration::from_secs(30);

type Failure = Box<dyn Error + Send + Sync>;

/// Measures the Rust client as an application uses it, on one thread
#[derive(Parser)]
#[command(name = "ringway-application", version)]
struct Arguments {
    /// The server
    #[arg(long, default_value = "127.0.0.1:7311")]
    address: String,
    /// The number of queues
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u16).range(1..))]
    queues: u16,
    /// The number of tasks that put
    #[arg(long, default_value_t = 1_024)]
    producers: u64,
    /// The concurrency of all pools together
    #[arg(long, default_value_t = 1_024)]
    handlers: usize,
    /// How long the producers run
    #[arg(long, default_value = "5s", value_parser = humantime::parse_duration)]
    duration: Duration,
    /// Track the jobs, and give them ids and tenants
    #[arg(long)]
    tracked: bool,
    /// Run no handlers, and count the puts
    #[arg(long)]
    puts_only: bool,
    /// Use no server, and measure the CPU time of an echo of messages of 100 B instead
    #[arg(long)]
    bare_echo: bool,
}

fn main() -> Result<(), Failure> {
    let arguments = Arguments::parse();
    if arguments.bare_echo {
        return echo(arguments.duration);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run(arguments))
}

/// Echoes as many bytes as `ringway load --batch 256 --connections 8 --pipeline 4` has in flight.
fn echo(duration: Duration) -> Result<(), Failure> {
    let (cpus, message_bytes) = (CpuPair::choose(None, None)?, RECORD_HEADER_BYTES + 100);
    let (echoed, cpu_ns) = echo_with_cost(cpus, 8, 4 * 256 * message_bytes, duration)?;
    let (jobs, seconds) = (echoed.count / message_bytes as u64, echoed.seconds);
    println!("{}", serde_json::json!({ "jobs": jobs, "seconds": seconds, "cpu_ns": cpu_ns }));
    Ok(())
}

async fn run(arguments: Arguments) -> Result<(), Failure> {
    let client = Client::connect(&arguments.address, &Options::default()).await?;
    let name = |number| format!("application-{}-{number}", std::process::id());
    let queues: Arc<[_]> =
        (0..arguments.queues).map(|number| client.queue(&name(number))).collect();
    let bounded = QueueOptions {
        messages_max: KEPT_MESSAGES_MAX,
        full_policy: FullPolicy::DropOldest,
        ..QueueOptions::default()
    };
    for queue in queues.iter() {
        queue.declare(arguments.puts_only.then_some(bounded)).await?;
        if arguments.tracked {
            queue.configure(&Controls { track_ms: Some(TRACK_MS), ..Controls::default() }).await?;
        }
    }
    let began = Instant::now();
    let jobs = measure(&arguments, &queues).await;
    // The client's other threads only connect.
    let (seconds, cpu_ns) = (began.elapsed().as_secs_f64(), thread_cpu_ns());
    for queue in queues.iter() {
        queue.delete().await?;
    }
    println!("{}", serde_json::json!({ "jobs": jobs?, "seconds": seconds, "cpu_ns": cpu_ns }));
    Ok(())
}

/// Returns the number of jobs, when the outcome of each is stored.
async fn measure(arguments: &Arguments, queues: &Arc<[Queue]>) -> Result<u64, Failure> {
    let (handled, stops) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let (mut pools, mut drains, mut producers) = (JoinSet::new(), Vec::new(), JoinSet::new());
    for (number, queue) in queues.iter().enumerate().filter(|_| !arguments.puts_only) {
        let handled = Arc::clone(&handled);
        let work = queue.work((arguments.handlers + number) / queues.len(), move |_| {
            handled.fetch_add(1, Relaxed);
            async { Ok(()) }
        });
        drains.push(work.drain());
        pools.spawn(work.into_future());
    }
    for seed in 0..arguments.producers {
        let (queues, stops) = (Arc::clone(queues), Arc::clone(&stops));
        producers.spawn(produce(queues, seed, arguments.tracked, stops));
    }
    sleep(arguments.duration).await;
    stops.store(true, Relaxed);
    let put = producers.join_all().await.into_iter().sum::<Result<u64, _>>()?;
    let mut last = (0, Instant::now());
    while !arguments.puts_only && last.0 < put && last.1.elapsed() < STALL_MAX {
        sleep(Duration::from_millis(1)).await;
        let now = handled.load(Relaxed);
        if now != last.0 {
            last = (now, Instant::now());
        }
    }
    drains.iter().for_each(|drain| drain.begin());
    pools.join_all().await.into_iter().collect::<Result<(), _>>()?;
    match handled.load(Relaxed) {
        handled if handled == put || arguments.puts_only => Ok(put),
        handled => Err(format!("{put} jobs were put, and {handled} handled").into()),
    }
}

async fn produce(
    queues: Arc<[Queue]>,
    seed: u64,
    is_tracked: bool,
    stops: Arc<AtomicBool>,
) -> Result<u64, ringway_client::Error> {
    let (mut chance, mut count) = (fastrand::Rng::with_seed(seed), 0);
    let bytes = Vec::from_iter((0..*PAYLOAD_BYTES.end()).map(|_| chance.u8(..)));
    while !stops.load(Relaxed) {
        let queue = &queues[chance.usize(..queues.len())];
        let payload = &bytes[..chance.usize(PAYLOAD_BYTES)];
        if is_tracked {
            let id = format!("{:x}", chance.u64(..));
            let tenant = format!("tenant-{}", chance.usize(..TENANTS));
            queue.put_job(&NewMessage::new(payload).id(id).tenant(tenant)).await?;
        } else {
            queue.put(&[payload]).await?;
        }
        count += 1;
    }
    Ok(count)
}
