//! Programs that process jobs: pools of Python workers beside Celery, a pool of threads in a
//! program that embeds the server, and the steps of workflows.

use std::hint::black_box;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use std::{fs, thread};

use ringway_client::{Attribute, Batch, CORRELATION, Client, Error, QueueOptions, TakeOptions};
use ringway_measure::runner::figure::{Failure, Figure, Figures};
use ringway_measure::runner::process::resident_bytes;
use ringway_measure::runner::server::{Folder, Server};
use ringway_measure::runner::subject::Bench;
use ringway_shards::lane::LaneError;
use ringway_shards::plane::{Job, Plane, PlaneConfig, Pool};

use super::peers::host::{HostServer, REDIS, Safety, pinned};
use super::server::{PAYLOAD, connect, serve};
use super::{failed, on_cpu, under_load};

pub(super) const PYTHON_CLIENT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../clients/python/src");
/// As with Ringway, a job is acknowledged after it has run, and has no result.
const CELERY_TASKS: &str = r#"
import os, sys
from celery import Celery
app = Celery("tasks", broker=os.environ["BROKER"])
app.conf.update(task_ignore_result=True, task_acks_late=True)
@app.task
def nothing(payload): pass
@app.task
def last(): open("done", "w").close()
if __name__ == "__main__":
    for _ in range(int(sys.argv[1])): nothing.delay("x" * 100)
    last.delay()
"#;
/// Three steps, all of which are messages of one queue. Finished instances are deleted soon.
const WORKFLOW: &str = "keep = '100ms'\n[a]\nqueue = 'steps'\n[b]\nqueue = 'steps'\nafter = 'a'\n\
    [c]\nqueue = 'steps'\nafter = 'b'\n";
/// Instances of the workflow that run at the same time.
const INSTANCES: usize = 50;
/// Messages of each put that fills a queue.
const BATCH: usize = 1_000;

/// A process with workers. It is asked to stop when it is dropped, and then ends its children.
struct Workers(Child);

impl Drop for Workers {
    fn drop(&mut self) {
        // Both fail only if it has ended already.
        let _ = Command::new("sh").arg("-c").arg(format!("kill {}", self.0.id())).status();
        let _ = self.0.wait();
    }
}

/// Fails unless Python can run `import`, which needs `package`.
pub(super) fn require_python(name: &str, import: &str, package: &str) -> Result<(), Failure> {
    let is_installed = Command::new("python3").args(["-c", import]).output()?.status.success();
    let remedy = format!("{name} was not measured: install it with pip install {package}.");
    if is_installed { Ok(()) } else { Err(Failure::NotInstalled(remedy)) }
}

/// Returns a folder whose `data()` has `tasks.py`.
fn tasks(code: &str) -> Result<Folder, Failure> {
    let folder = Folder::new()?;
    fs::create_dir(folder.data())?;
    fs::write(folder.data().join("tasks.py"), code)?;
    Ok(folder)
}

/// The CPU time of `ringway work` and its Python worker for a job that does nothing.
pub(super) fn python(bench: &Bench) -> Result<Figures, Failure> {
    let (server, folder) = (serve(bench, &[])?, tasks("def nothing(job): pass\n")?);
    let client = connect(&server)?;
    let queue = client.declare("jobs", None).map_err(failed)?;
    let mut pool = pinned(bench.cpus.client, &bench.program);
    pool.args(["work", "jobs", "--address", server.address(), "-n", "1"]);
    pool.args(["--python", "tasks:nothing"]).env("PYTHONPATH", PYTHON_CLIENT);
    let pool = Workers(pool.current_dir(folder.data()).stderr(Stdio::null()).spawn()?);
    let run = |batches| {
        for _ in 0..batches {
            client.put(queue, &vec![PAYLOAD; BATCH]).map_err(failed)?;
        }
        wait_until(|| Ok(client.stat_queue(queue).map_err(failed)?.get(0, "messages") == 0))?;
        Ok((batches * BATCH) as u64)
    };
    run(1)?;
    under_load(&[pool.0.id()], || run(if bench.is_quick { 1 } else { 50 }))
}

/// The CPU time of a Celery worker and its child for a job that does nothing.
pub(super) fn celery(bench: &Bench) -> Result<Figures, Failure> {
    require_python("Celery", "import celery, redis", "'celery[redis]'")?;
    let (redis, folder) = (HostServer::start(&REDIS, bench, Safety::Memory)?, tasks(CELERY_TASKS)?);
    let python = |cpu, arguments: &[&str]| {
        let mut command = pinned(cpu, "python3");
        command.args(arguments).current_dir(folder.data());
        command.env("BROKER", format!("redis://127.0.0.1:{}/0", redis.port));
        command.stdout(Stdio::null()).stderr(Stdio::null());
        command
    };
    let worker = ["-m", "celery", "-A", "tasks", "worker", "-c", "1", "-l", "ERROR"];
    let worker = Workers(python(bench.cpus.client, &worker).spawn()?);
    let done = folder.data().join("done");
    let run = |jobs: u64| {
        python(bench.cpus.server, &["tasks.py", &jobs.to_string()]).status()?;
        wait_until(|| Ok(done.exists()))?;
        fs::remove_file(&done)?;
        Ok(jobs + 1)
    };
    run(10)?;
    under_load(&[worker.0.id()], || run(if bench.is_quick { 10 } else { 1_000 }))
}

/// The time of a job in a thread that takes one at a time. The queue is filled first, so that only
/// the shard and the thread need a CPU.
pub(super) fn thread_pool(bench: &Bench) -> Result<Figures, Failure> {
    on_cpu(bench.cpus.client, || {
        let config = PlaneConfig { shards: 1, cpus: vec![bench.cpus.server], ..Default::default() };
        let plane = Plane::start(config).map_err(failed)?;
        let mut lane = plane.lane("jobs", Some(QueueOptions::default())).map_err(failed)?;
        let batches = if bench.is_quick { 1 } else { 2_000 };
        for _ in 0..batches {
            lane.enqueue_batch([&PAYLOAD[..]; 256]).map_err(failed)?;
        }
        let pool = Pool::new(&plane, "jobs").ahead(1);
        let (jobs, done, stopper) = (batches * 256, AtomicU64::new(0), pool.stopper());
        let work = |job: &Job<'_>| {
            black_box(job.payload());
            if done.fetch_add(1, Relaxed) + 1 == jobs {
                stopper.stop();
            }
            Ok::<_, LaneError>(())
        };
        let began = Instant::now();
        pool.run(work).map_err(failed)?;
        Ok(Figures::from([(Figure::NsPerMessage, began.elapsed().as_nanos() as f64 / jobs as f64)]))
    })
}

/// Starts a server that has the workflow.
fn with_workflow(bench: &Bench) -> Result<(Server, Client), Failure> {
    let server = serve(bench, &[])?;
    let client = connect(&server)?;
    client.workflow("bench").define(WORKFLOW).map_err(failed)?;
    client.declare("steps", None).map_err(failed)?;
    Ok((server, client))
}

/// The rate of steps. Each result lets the next step begin, and the last one starts an instance.
pub(super) fn workflow_steps(bench: &Bench) -> Result<Figures, Failure> {
    let (server, client) = with_workflow(bench)?;
    let run = || -> Result<u64, Error> {
        let (flow, steps) = (client.open("bench.flow")?, client.open("steps")?);
        client.put(flow, &[PAYLOAD; INSTANCES])?;
        let wait = Duration::from_secs(30);
        let options = TakeOptions { messages_max: INSTANCES as u32, wait, ..Default::default() };
        let (began, mut done) = (Instant::now(), 0);
        while began.elapsed() < bench.duration {
            let (taken, mut results) = (client.take(steps, &options)?, Batch::default());
            for message in taken.messages() {
                let header = message.record.headers().find(|(name, _)| *name == CORRELATION);
                let value = header.map_or(&[][..], |(_, value)| value);
                results.push(&[Attribute::Header { name: CORRELATION, value }], b"done")?;
                // The value is `ID/STEP/ATTEMPT/TASK`.
                if value.rsplit(|byte| *byte == b'/').nth(2) == Some(b"c") {
                    results.push(&[], &PAYLOAD)?;
                }
                done += 1;
            }
            client.transfer(&taken, &[taken.all()], flow, &results)?;
        }
        Ok(done)
    };
    on_cpu(bench.cpus.client, || under_load(&[server.id()], || run().map_err(failed)))
}

/// The resident memory of an instance that waits for its first step.
pub(super) fn workflow_memory(bench: &Bench) -> Result<Figures, Failure> {
    let (server, client) = with_workflow(bench)?;
    let instances = if bench.is_quick { BATCH } else { 500_000 };
    let [flow, steps] = ["bench.flow", "steps"].map(|name| client.open(name).map_err(failed));
    let (flow, steps, before) = (flow?, steps?, resident_bytes(server.id())?);
    for _ in 0..instances / BATCH {
        client.put(flow, &vec![PAYLOAD; BATCH]).map_err(failed)?;
    }
    wait_until(|| {
        Ok(client.stat_queue(steps).map_err(failed)?.get(0, "ready") >= instances as u64)
    })?;
    let more = resident_bytes(server.id())?.saturating_sub(before);
    Ok(Figures::from([(Figure::ResidentBytes, more as f64 / instances as f64)]))
}

fn wait_until(mut is_done: impl FnMut() -> Result<bool, Failure>) -> Result<(), Failure> {
    let began = Instant::now();
    while !is_done()? {
        if began.elapsed() > Duration::from_secs(60) {
            return Err(failed("the jobs were not done within a minute"));
        }
        thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}
