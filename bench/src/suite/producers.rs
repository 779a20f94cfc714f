//! Python programs that send one message a call, with Ringway's client and with redis-py.
//!
//! `bench/producers.py` measures itself. The CPU time in these figures is that of the producer.

use std::process::Command;

use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::subject::Bench;

use super::failed;
use super::peers::host::{HostServer, REDIS, Safety, pinned};
use super::server::serve;

const PRODUCER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/producers.py");
const PYTHON_CLIENT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../clients/python/src");
/// Tasks of asyncio, each of which waits for one message at a time.
const TASKS: usize = 100;

/// A plain loop of blocking `put`.
pub(super) fn ringway_loop(bench: &Bench) -> Result<Figures, Failure> {
    with_ringway(bench, 0)
}

/// Tasks that each await `put`.
pub(super) fn ringway_tasks(bench: &Bench) -> Result<Figures, Failure> {
    with_ringway(bench, TASKS)
}

/// A plain loop of blocking `lpush`.
pub(super) fn redis_loop(bench: &Bench) -> Result<Figures, Failure> {
    with_redis(bench, 0)
}

/// Tasks that each await `lpush`.
pub(super) fn redis_tasks(bench: &Bench) -> Result<Figures, Failure> {
    with_redis(bench, TASKS)
}

fn with_ringway(bench: &Bench, tasks: usize) -> Result<Figures, Failure> {
    let server = serve(bench, &[])?;
    produce(bench, "ringway", server.address(), tasks)
}

fn with_redis(bench: &Bench, tasks: usize) -> Result<Figures, Failure> {
    let import = ["-c", "import hiredis, redis.asyncio; redis.asyncio.Redis.aclose"];
    if !Command::new("python3").args(import).output()?.status.success() {
        let remedy = "redis-py was not measured: install it with pip install -U 'redis[hiredis]'.";
        return Err(Failure::NotInstalled(remedy.to_owned()));
    }
    let redis = HostServer::start(&REDIS, bench, Safety::Memory)?;
    produce(bench, "redis", &format!("127.0.0.1:{}", redis.port), tasks)
}

/// Runs the producer. Without tasks it uses the blocking client.
fn produce(bench: &Bench, server: &str, address: &str, tasks: usize) -> Result<Figures, Failure> {
    let mut python = pinned(bench.cpus.client, "python3");
    python.args([PRODUCER, server, address]).env("PYTHONPATH", PYTHON_CLIENT);
    python.arg(tasks.to_string()).arg(bench.duration.as_secs_f64().to_string());
    let output = python.output()?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let numbers: Result<Vec<f64>, _> = printed.split_whitespace().map(str::parse).collect();
    match numbers.as_deref() {
        Ok(&[rate, cpu_ns]) if output.status.success() => {
            Ok(Figures::from([(Figure::MessagesPerSecond, rate)]).with_server_cpu(Some(cpu_ns)))
        }
        _ => {
            let error = String::from_utf8_lossy(&output.stderr);
            Err(failed(format!("the Python producer failed: {error}")))
        }
    }
}
