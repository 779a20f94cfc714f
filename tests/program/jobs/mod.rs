//! Job control from outside: ids, limits and schedules, with commands, pools, users and failures.

mod commands;
mod dead_letters;
mod derived;
mod grpc;
mod interfaces;
mod limits;
mod moves;
mod pools;
mod repeats;
mod restarts;
mod schedules;
mod settings;
mod usage;
mod users;
mod waits;

use std::time::Duration;

use ringway_client::{
    Client, Code, Controls, Error, Failed, JobState, NewMessage, Outcome, Queue, Retry,
    ScheduleRule, TakeOptions, Taken,
};
use serde_json::{Value, json};

use crate::command::{Finished, Server, run};
use crate::work::{GATED, PATIENCE, Pool, wait};

const EACH_SECOND: &str = "* * * * * *";
const HOUR: Duration = Duration::from_secs(3600);

fn serve() -> Server {
    Server::start(&["--shards", "2"])
}

/// Runs a command. Spaces separate its words, and `~` stands for a space within one.
fn command(server: &Server, line: &str) -> Finished {
    let words: Vec<String> = line.split(' ').map(|word| word.replace('~', " ")).collect();
    let words = words.iter().map(String::as_str).chain(["--address", &server.address]);
    run(&words.collect::<Vec<_>>())
}

/// Returns the document of a command that ends with this code.
fn document(server: &Server, line: &str, code: i32) -> Value {
    let finished = command(server, &format!("{line} --json"));
    assert_eq!(finished.code, Some(code), "{line}: {finished:?}");
    serde_json::from_str(&finished.stdout).expect("one document")
}

/// Checks the exit code of a command, and a part of its stderr.
fn says(server: &Server, line: &str, code: i32, text: &str) {
    let finished = command(server, line);
    assert!(finished.code == Some(code) && finished.stderr.contains(text), "{line}: {finished:?}");
}

/// Declares the queue `jobs`, which tracks its jobs.
fn tracked(server: &Server, flags: &str) -> Queue {
    command(server, format!("queue declare jobs --track 1h {flags}").trim()).well();
    server.client().queue("jobs")
}

fn python(server: &Server, code: &str, workers: &str) -> Pool {
    Pool::start(server, code, &["-n", workers, "--python", "tasks:handle"])
}

fn messages(client: &Client, queue: &str) -> u64 {
    client.open(queue).and_then(|it| client.stat_queue(it)).map_or(0, |it| it.get(0, "messages"))
}

/// Makes dead letters of all messages that are ready.
fn reject_all(client: &Client, queue: &str) {
    let (queue, many) =
        (client.queue(queue), TakeOptions { messages_max: 500, ..Default::default() });
    let failed = Failed { error: "declined", retry: Retry::Never, ..Failed::default() };
    while let Some(taken) = Some(queue.take(&many).expect("taken")).filter(|it| !it.is_empty()) {
        match taken.all().count {
            1 => _ = client.finish(&taken, taken.all(), &Outcome::Failed(failed)).expect("failed"),
            _ => drop(client.nack_with(&taken, &[taken.all()], Retry::Never).expect("rejected")),
        }
    }
}

/// Puts a job whose payload is its id. Returns whether it existed.
fn put(queue: &Queue, id: &str) -> bool {
    queue.put_job(&NewMessage::new(id).id(id)).expect("put").existed
}

fn take(queue: &Queue) -> Taken {
    let options = TakeOptions { wait: PATIENCE, lease: HOUR, ..TakeOptions::default() };
    let taken = queue.take(&options).expect("taken");
    assert_eq!(taken.count(), 1);
    taken
}

fn id_of(taken: &Taken) -> String {
    taken.message(0).and_then(|message| message.id()).expect("it has an id").to_owned()
}

fn state(queue: &Queue, id: &str) -> JobState {
    queue.job(id).expect("it is known").state
}

fn ended(queue: &Queue, id: &str) -> ringway_client::Job {
    queue.wait_for_job(id, PATIENCE).expect("it ends")
}

fn figure(queue: &Queue, name: &str) -> u64 {
    queue.stat().expect("figures").get(0, name)
}

fn rule(name: &str, cron: &str) -> ScheduleRule {
    ScheduleRule { name: name.into(), cron: cron.into(), ..ScheduleRule::default() }
}

fn code<T>(result: Result<T, Error>) -> Option<Code> {
    result.err().map(|error| error.code().expect("a refusal"))
}
