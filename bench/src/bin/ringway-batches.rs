//! `ringway-batches`: puts, takes and acknowledges batches with the Rust client, as `bench/go` does
//! with the Go client. It prints the messages a second.

use std::cell::Cell;
use std::error::Error;
use std::time::{Duration, Instant};

use clap::Parser;
use futures_util::future::try_join_all;
use ringway_client::tokio::Client;
use ringway_client::{Options, TakeOptions};

/// Measures the Rust client with batches, on one thread
#[derive(Parser)]
#[command(name = "ringway-batches", version)]
struct Arguments {
    /// The server
    #[arg(long)]
    address: String,
    /// Bytes of a payload
    #[arg(long)]
    size: usize,
    /// Messages of a batch
    #[arg(long)]
    batch: u32,
    /// Tasks, each of which has one request in flight
    #[arg(long)]
    tasks: usize,
    /// How long the load runs before it is measured
    #[arg(long, value_parser = humantime::parse_duration)]
    warmup: Duration,
    /// How long it is measured
    #[arg(long, value_parser = humantime::parse_duration)]
    duration: Duration,
}

fn main() -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    println!("{:.0}", runtime.block_on(measure(Arguments::parse()))?);
    Ok(())
}

async fn measure(arguments: Arguments) -> Result<f64, ringway_client::Error> {
    let client = Client::connect(&arguments.address, &Options::default()).await?;
    let queue = client.queue("bench");
    queue.declare(None).await?;
    let payload = vec![0; arguments.size];
    let payloads = vec![&payload[..]; arguments.batch as usize];
    let take = TakeOptions {
        messages_max: arguments.batch,
        wait: Duration::ZERO,
        ..TakeOptions::default()
    };
    let mut per_second = 0.0;
    for duration in [arguments.warmup, arguments.duration] {
        let (began, settled) = (Instant::now(), Cell::new(0_u64));
        let task = async || {
            while began.elapsed() < duration {
                queue.put(&payloads).await?;
                let taken = queue.take(&take).await?;
                let settlement = queue.ack(&taken, &[taken.all()]).await?;
                settled.set(settled.get() + u64::from(settlement.settled));
            }
            Ok::<_, ringway_client::Error>(())
        };
        try_join_all((0..arguments.tasks).map(|_| task())).await?;
        per_second = settled.get() as f64 / began.elapsed().as_secs_f64();
    }
    queue.delete().await?;
    Ok(per_second)
}
