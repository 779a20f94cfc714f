//! Callers of both faces at work, and who empties the queues after them.

use std::cell::Cell;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use ringway_checker::chance::Chance;
use ringway_checker::{Ask, Batch, Facts, How, parcel};
use ringway_client::{
    Client, Error, Level, Options, QueueId, QueueOptions, TakeOptions, tokio as tasks,
};

use crate::caller::{Caller, Scene};
use crate::face::Face;
use crate::history::{History, Repeats, SENT, now_ns, settle, take};

/// So long without progress means that it never comes.
const PATIENCE: Duration = Duration::from_secs(20);
/// How long a queue knows repeated puts, if it does.
const DEDUP_MS: u32 = 600_000;

/// A runtime for callers of one thread.
pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a descriptor")
}

/// Three callers share a client for threads, three one for tasks, until it is time to stop.
pub fn work(address: &str, chance: &mut Chance, scene: &Scene<'_>) {
    let options = Options {
        connect_timeout: Duration::from_millis(500),
        reply_timeout: Duration::from_secs(2),
        held_timeout: Duration::ZERO,
        heartbeat: Duration::from_millis(150),
        backoff: Duration::from_millis(5),
        backoff_max: Duration::from_millis(50),
        observer: Some(Arc::new(Repeats)),
        ..Options::default()
    };
    let mut work = |face: &Face| {
        let caller = Caller::new(chance.fork(), face.clone(), scene);
        SENT.scope(Cell::new(0), caller.work())
    };
    let threads = Face::Threads(Client::new(address, &options));
    let [one, two, three] = [0; 3].map(|_| work(&threads));
    thread::scope(|scope| {
        scope.spawn(|| runtime().block_on(one));
        scope.spawn(|| runtime().block_on(two));
        scope.spawn(|| runtime().block_on(three));
        runtime().block_on(async {
            let tasks = Face::Tasks(tasks::Client::new(address, &options));
            tokio::join!(work(&tasks), work(&tasks), work(&tasks));
        });
    });
}

/// Asks until it is not refused any more: a server that was short of something may be for a while.
pub fn insist<T>(
    mut ask: impl FnMut() -> Result<T, ringway_client::Error>,
) -> Result<T, ringway_client::Error> {
    let began = Instant::now();
    loop {
        match ask() {
            Err(_) if began.elapsed() < PATIENCE => thread::sleep(Duration::from_millis(10)),
            answer => return answer,
        }
    }
}

/// Declares a queue whose messages never die, and writes down what it promises. It has the usual
/// level of its server.
pub fn declare(
    client: &Client,
    name: &str,
    promise: (bool, u32),
    history: &History,
) -> Result<QueueId, ringway_client::Error> {
    declare_at(Level::default(), client, name, promise, history)
}

/// Declares such a queue with a level of its own.
pub fn declare_at(
    level: Level,
    client: &Client,
    name: &str,
    (remembers, lease_ms): (bool, u32),
    history: &History,
) -> Result<QueueId, ringway_client::Error> {
    let dedup_ms = if remembers { DEDUP_MS } else { 0 };
    let usual = QueueOptions::default();
    let options = QueueOptions { dedup_ms, lease_ms, deliveries_max: 0, level, ..usual };
    let before_ns = now_ns();
    let queue = client.declare(name, Some(options))?;
    let facts = Facts { dedup_ms: dedup_ms.into(), ..Facts::default() };
    history.note_at(before_ns, ringway_checker::Event::Queue { queue: queue.0, facts });
    // What senders put counts as published under a name that reaches this queue alone.
    let bind = Ask::Bind { queue: queue.0, topic: queue.0 };
    history.session().did(before_ns, bind, ringway_checker::Answer::Other);
    Ok(queue)
}

/// Takes everything without faults, so that what does not come is lost. Says what does not come.
pub fn sweep(client: &Client, queues: &[QueueId], history: &History) -> Result<(), String> {
    let (mut session, mut progress) = (history.session(), Instant::now());
    let failed = |error: ringway_client::Error| format!("a sweep without faults fails: {error}");
    let swept = SENT.sync_scope(Cell::new(0), || {
        for queue in queues {
            loop {
                let figures = client.stat_queue(*queue).map_err(failed)?;
                let waiting = ["ready", "leased", "scheduled"].map(|name| figures.get(0, name));
                if waiting == [0; 3] {
                    break;
                }
                if progress.elapsed() > PATIENCE {
                    return Err(format!(
                        "messages of {queue:?} do not come: {} are ready, {} leased, {} scheduled",
                        waiting[0], waiting[1], waiting[2]
                    ));
                }
                let wait = Duration::from_millis(50);
                let options = TakeOptions { messages_max: 1_000, wait, ..TakeOptions::default() };
                session.ask(take(*queue, options.messages_max, true));
                let taken = client.take(*queue, &options).map_err(failed)?;
                session.delivered(&taken);
                if !taken.is_empty() {
                    session.ask(settle(&taken, taken.all(), How::Ack));
                    let settled = client.ack(&taken, &[taken.all()]);
                    let settled = settled.or_else(Error::allow_late).map_err(failed)?;
                    session.settled(taken.all(), settled);
                    progress = Instant::now();
                }
            }
        }
        Ok(())
    });
    session.end(false);
    swept
}

/// What is done behind the callers' backs, to see that it is found.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Plant {
    /// A message is taken, and its consumer does not work on it.
    Loss,
    /// A put that was answered is made again without its numbers.
    Repeat,
}

/// Puts a message and harms it without recording that.
pub fn harm(
    plant: Plant,
    client: &Client,
    queue: QueueId,
    history: &History,
) -> Result<(), ringway_client::Error> {
    let (mut session, messages) = (history.session(), history.messages(1));
    let payload = parcel::payload(messages[0], 10);
    session.ask(Ask::Put(Batch { queue: queue.0, messages, producer: None }));
    session.stored(&client.put(queue, &[&payload])?, false);
    session.end(false);
    match plant {
        Plant::Loss => {
            let all = TakeOptions {
                messages_max: 4_096,
                acknowledged: true,
                wait: PATIENCE,
                ..TakeOptions::default()
            };
            // The first ones may be messages whose loss has an excuse, and this one has none.
            loop {
                let taken = client.take(queue, &all)?;
                let is_last = taken.messages().any(|message| message.record.payload == payload);
                if is_last || taken.is_empty() {
                    return Ok(());
                }
            }
        }
        Plant::Repeat => client.put(queue, &[&payload]).map(drop),
    }
}
