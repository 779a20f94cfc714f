//! The Rust peer of the contract: see `README.md`.

use std::error::Error;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, io, process, thread};

use ringway_client::{Client, Failure, NewMessage, Options, Queue, QueueOptions, Running, SESSION};
use serde::Deserialize;
use serde_json::{Value, json};
use signal_hook::consts::SIGTERM;
use signal_hook::iterator::Signals;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Step {
    queue: String,
    put: Option<String>,
    call: Option<String>,
    flood: Option<String>,
    session: Option<String>,
    moves: bool,
    rename: Option<String>,
    task: String,
    args: Vec<Value>,
    key: Option<String>,
    priority: u8,
    attempts: Option<u32>,
    timeout_ms: Option<u64>,
    on_failure: Option<String>,
    deliveries_max: Option<u32>,
    concurrency: usize,
    version: u8,
    drain_ms: u64,
}

fn main() -> Result<(), Box<dyn Error>> {
    let step: Step = serde_json::from_str(&env::args().nth(1).unwrap_or_default())?;
    let client = Client::connect(&env::var("RINGWAY_ADDRESS")?, &Options::default())?;
    let queue = client.queue(&step.queue);
    let options = |deliveries_max| QueueOptions { deliveries_max, ..QueueOptions::default() };
    queue.declare(step.deliveries_max.map(options))?;
    if step.deliveries_max.is_some() {
        note("declared", step.put.as_deref().unwrap_or_default())?;
        wait_until(is_open);
    }
    if let Some(name) = &step.rename {
        client.rename_or_move(queue.id()?, name)?;
        return Ok(());
    }
    if let Some(id) = &step.put {
        queue.put_job(&job(&step).id(id))?;
        return Ok(());
    }
    if let Some(name) = &step.flood {
        return thread::scope(|scope| {
            let threads = [(); 4].map(|()| scope.spawn(|| flood(&queue, name)));
            let results = threads.map(|it| it.join().expect("it does not panic"));
            results.into_iter().try_for_each(|it| it.map_err(|error| error as _))
        });
    }
    if let Some(name) = &step.call {
        return Ok(call(&queue, name, &step)?);
    }
    let work = queue.work(step.concurrency, move |job| handle(&job, step.version));
    let work = if step.moves { work.move_sessions() } else { work };
    let (drain, mut signals) = (work.drain(), Signals::new([SIGTERM])?);
    thread::spawn(move || signals.forever().for_each(|_| drain.begin()));
    Ok(work.drain_timeout(Duration::from_millis(step.drain_ms)).run()?)
}

fn flood(queue: &Queue, name: &str) -> Result<(), Box<dyn Error + Send + Sync>> {
    while !is_open() {
        let began = Instant::now();
        queue.put_job(&NewMessage::new(name))?;
        note("puts", &format!("{name} {}", began.elapsed().as_millis()))?;
        thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

fn call(queue: &Queue, name: &str, step: &Step) -> io::Result<()> {
    let mut words = vec![name.to_owned()];
    let answer = queue.request_with_progress(job(step), Duration::from_secs(90), |part| {
        words.push(format!("{}:{}", part.attempt, String::from_utf8_lossy(part.payload)));
    });
    words.push(answer.map_or_else(|error| format!("{:?}", error.to_string()), |_| "done".into()));
    note("answers", &words.join(" "))
}

fn job(step: &Step) -> NewMessage<'_> {
    let payload = json!({ "task": step.task, "args": step.args }).to_string();
    let mut job = NewMessage::new(payload).task(&step.task).priority(step.priority);
    if let Some(key) = &step.key {
        job = job.key(key.as_str());
    }
    if let Some(attempts) = step.attempts {
        job = job.attempts_max(attempts);
    }
    if let Some(ms) = step.timeout_ms {
        job = job.timeout(Duration::from_millis(ms));
    }
    if let Some(task) = &step.on_failure {
        job = job.on_failure(task);
    }
    if let Some(session) = &step.session {
        job = job.header(SESSION, session.as_str());
    }
    job
}

fn handle(job: &Running, version: u8) -> Result<String, Failure> {
    let call: Value = serde_json::from_slice(job.payload())?;
    let text = |index: usize| call["args"][index].as_str().unwrap_or_default();
    match job.task().unwrap_or_default() {
        "echo" => return Ok(call["args"][0].to_string()),
        "new" if version == 2 => {}
        "alarm" => {
            let failed = job.failed_job()?;
            note("alarms", &format!("{} {:?}", failed.id.unwrap_or_default(), failed.error))?;
        }
        "run" => {
            note("runs", &[text(0), if job.continues_session() { "+" } else { "" }].concat())?;
            act(job, text(1))?;
        }
        task => return Err(Failure::refuse(format!("no task {task}"))),
    }
    Ok(String::new())
}

fn act(job: &Running, does: &str) -> Result<(), Failure> {
    match does {
        "fail" => return Err("it has failed".into()),
        "reject" => return Err(Failure::reject("it was rejected")),
        "crash" => {
            thread::sleep(Duration::from_millis(300));
            process::exit(1);
        }
        "stream" => {
            job.progress("one");
            if job.message().deliveries == 1 {
                return Err("it has failed".into());
            }
            job.progress("two");
        }
        "outlast" => thread::sleep(Duration::from_secs(1)),
        "wait" => wait_until(is_open),
        "obey" => {
            wait_until(|| is_open() || job.is_cancelled());
            if !is_open() {
                return Err("it was told to stop".into());
            }
        }
        _ => {}
    }
    Ok(())
}

fn is_open() -> bool {
    Path::new("open").exists()
}

fn wait_until(is_reached: impl Fn() -> bool) {
    while !is_reached() {
        thread::sleep(Duration::from_millis(20));
    }
}

fn note(file: &str, line: &str) -> io::Result<()> {
    File::options().append(true).create(true).open(file)?.write_all(format!("{line}\n").as_bytes())
}
