//! Python programs that send one message a call, with Ringway's client and with redis-py.
//!
//! `bench/producers.py` measures itself. The CPU time in these figures is that of the producer.

use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::subject::Bench;

use super::failed;
use super::peers::host::{HostServer, REDIS, Safety, pinned};
use super::server::serve;
use super::workers::{PYTHON_CLIENT, require_python};

const PRODUCER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/producers.py");

/// Tasks that each await `put`, or with 0 tasks a plain loop of blocking calls.
pub(super) fn ringway<const TASKS: usize>(bench: &Bench) -> Result<Figures, Failure> {
    let server = serve(bench, &[])?;
    produce(bench, "ringway", server.address(), TASKS)
}

/// Like [`ringway`], with `lpush`.
pub(super) fn redis<const TASKS: usize>(bench: &Bench) -> Result<Figures, Failure> {
    let import = "import hiredis, redis.asyncio; redis.asyncio.Redis.aclose";
    require_python("redis-py", import, "-U 'redis[hiredis]'")?;
    let redis = HostServer::start(&REDIS, bench, Safety::Memory)?;
    produce(bench, "redis", &format!("127.0.0.1:{}", redis.port), TASKS)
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
