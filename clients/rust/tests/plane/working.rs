//! `work`: a pool of tasks or threads in the program itself.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringway_chaos::proxy::{End, Proxy, Treatment};
use ringway_client::{
    Client, Code, Controls, Drain, Error, Failure, IntoResult, JobState, NewMessage, Options,
    Queue, Running, tokio as tasks,
};
use ringway_shards::plane::{Plane, PlaneConfig};
use tokio::runtime::Runtime;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

use crate::waiting::until;
use crate::{connect, refusal, served};

const PATIENCE: Duration = Duration::from_secs(60);

/// A pool of tasks for the queue `jobs`.
struct Pool {
    drain: Drain,
    ended: JoinHandle<Result<(), Error>>,
    runtime: Runtime,
}

impl Pool {
    fn start<F, R>(
        address: &str,
        (concurrency, drain_timeout): (usize, Duration),
        handler: impl Fn(Running) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<R, Failure>> + Send + 'static,
        R: IntoResult,
    {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(2).enable_all().build().expect("a runtime");
        let client = runtime.block_on(async { tasks::Client::new(address, &Options::default()) });
        let work = client.queue("jobs").work(concurrency, handler).drain_timeout(drain_timeout);
        Self { drain: work.drain(), ended: runtime.spawn(work.into_future()), runtime }
    }

    fn end(self) {
        self.drain.begin();
        self.runtime.block_on(self.ended).expect("no panic").expect("all outcomes are stored");
    }
}

/// Holds jobs until the test lets them end, and notes their payloads.
#[derive(Clone)]
struct Gate {
    open: Arc<Semaphore>,
    begun: Arc<Mutex<Vec<String>>>,
}

impl Gate {
    fn new() -> Self {
        Self { open: Arc::new(Semaphore::new(0)), begun: Arc::default() }
    }

    fn pool(&self, address: &str, concurrency: usize) -> Pool {
        let gate = self.clone();
        Pool::start(address, (concurrency, PATIENCE), move |job| {
            gate.begun.lock().unwrap().push(String::from_utf8_lossy(job.payload()).into());
            let open = Arc::clone(&gate.open);
            async move {
                open.acquire().await?.forget();
                Ok(())
            }
        })
    }

    fn begun(&self) -> Vec<String> {
        self.begun.lock().unwrap().clone()
    }
}

fn tracked(client: &Client) -> Queue {
    let jobs = client.queue("jobs");
    jobs.declare(None).unwrap();
    jobs.configure(&Controls { track_ms: Some(600_000), ..Controls::default() }).unwrap();
    jobs
}

fn figure(queue: &Queue, name: &str) -> u64 {
    queue.stat().unwrap().get(0, name)
}

fn address(plane: &Plane) -> String {
    plane.address().to_string()
}

#[test]
fn outcomes_travel_in_batches_and_each_job_runs_once() {
    let (plane, client) = served();
    let (jobs, ran) = (tracked(&client), Arc::new(AtomicUsize::new(0)));
    (0..20).for_each(|_| _ = jobs.put(&["x"; 1_000]).unwrap());
    let before = client.stat_plane().unwrap().sum("requests");
    let counted = Arc::clone(&ran);
    let pool = Pool::start(&address(&plane), (200, PATIENCE), move |_| {
        counted.fetch_add(1, SeqCst);
        async { Ok(()) }
    });
    until("all have run", || ran.load(SeqCst) >= 20_000);
    pool.end();
    assert_eq!((ran.load(SeqCst), figure(&jobs, "messages")), (20_000, 0));
    let requests = client.stat_plane().unwrap().sum("requests") - before;
    assert!(requests < 15_000, "{requests} requests");
}

#[test]
fn a_handler_cannot_lose_its_job_by_putting_it_again() {
    let (plane, client) = served();
    let jobs = tracked(&client);
    let own = |job: &[u8]| match job {
        b"id" => NewMessage::new("id").id("7"),
        _ => NewMessage::new("deduplication").deduplication_id("7"),
    };
    let codes = Arc::new(Mutex::new(Vec::new()));
    jobs.put_job(&own(b"id")).unwrap();
    jobs.put_job(&own(b"deduplication")).unwrap();
    let (in_task, address) = (Arc::clone(&codes), address(&plane));
    let pool = Pool::start(&address.clone(), (2, PATIENCE), move |job| {
        let (codes, address) = (Arc::clone(&in_task), address.clone());
        async move {
            let jobs = tasks::Client::new(&address, &Options::default()).queue("jobs");
            let code = refusal(jobs.put_job(&own(job.payload())).await);
            jobs.put_job(&NewMessage::new("").id("8").delay(PATIENCE)).await?;
            codes.lock().unwrap().push(code);
            Ok(())
        }
    });
    until("both have run", || codes.lock().unwrap().len() == 2);
    pool.end();

    jobs.put_job(&own(b"id")).unwrap();
    let (in_thread, again) = (Arc::clone(&codes), client.queue("jobs"));
    let work = jobs.work(1, move |job| {
        let outcome = (!job.payload().is_empty()).then(|| again.put_job(&own(job.payload())));
        in_thread.lock().unwrap().extend(outcome.map(refusal));
        Ok(())
    });
    let drain = work.drain();
    let pool = std::thread::spawn(|| work.run());
    until("it has run", || codes.lock().unwrap().len() == 3);
    drain.begin();
    pool.join().unwrap().unwrap();
    assert_eq!(*codes.lock().unwrap(), [Code::Conflict; 3]);
}

#[test]
fn the_concurrency_holds_exactly_and_a_drain_returns_the_rest() {
    let (plane, client) = served();
    let (jobs, gate) = (tracked(&client), Gate::new());
    jobs.put(&["x"; 10]).unwrap();
    let pool = gate.pool(&address(&plane), 3);
    until("three run", || gate.begun().len() == 3);
    assert_eq!(figure(&jobs, "leased"), 3);
    gate.open.add_permits(1);
    until("the next one runs", || gate.begun().len() == 4);
    pool.drain.begin();
    gate.open.add_permits(10);
    pool.end();
    let begun = gate.begun().len() as u64;
    assert_eq!([figure(&jobs, "acks"), figure(&jobs, "ready")], [begun, 10 - begun]);
}

#[test]
fn results_errors_panics_and_verdicts_reach_the_server() {
    let (plane, client) = served();
    let jobs = tracked(&client);
    let pool = Pool::start(&address(&plane), (4, PATIENCE), async |job| {
        let (is_first, soon) = (job.message().deliveries == 1, Duration::from_millis(1));
        match job.message().id().unwrap() {
            "error" => _ = "x".parse::<u8>()?,
            "panic" => panic!("boom"),
            "rejected" => return Err(Failure::reject("never")),
            "retried" if is_first => return Err(Failure::retry_after(soon, "later")),
            _ => job.progress("half"),
        }
        Ok(job.payload().len().to_string())
    });
    for id in ["error", "panic", "rejected", "retried"] {
        let attempts = if matches!(id, "error" | "panic") { "1" } else { "5" };
        jobs.put_job(&NewMessage::new("abc").id(id).header("ringway-attempts", attempts)).unwrap();
    }
    jobs.put_long(&NewMessage::new("").id("long"), &[7; 200_000]).unwrap();
    for (id, state, attempts, text) in [
        ("error", JobState::Dead, 1, "invalid digit found in string"),
        ("panic", JobState::Dead, 1, "panic: boom"),
        ("rejected", JobState::Dead, 1, "never"),
        ("retried", JobState::Done, 2, "3"),
        ("long", JobState::Done, 1, "200000"),
    ] {
        let job = jobs.wait_for_job(id, PATIENCE).unwrap();
        let said = job.result.clone().unwrap_or_else(|| job.errors[0].error.clone());
        assert_eq!((job.state, job.attempts, &*said), (state, attempts, text), "{job:?}");
    }
    pool.end();
}

#[test]
fn a_cancelled_job_is_told_and_the_end_of_a_drain_drops_a_handler() {
    let (plane, client) = served();
    let (jobs, begun) = (tracked(&client), Arc::new(AtomicUsize::new(0)));
    let counted = Arc::clone(&begun);
    let pool = Pool::start(&address(&plane), (2, Duration::ZERO), move |job| {
        counted.fetch_add(1, SeqCst);
        async move {
            match job.payload() {
                b"polite" => job.cancelled().await,
                _ => std::future::pending().await,
            }
            Err::<(), _>("stopped".into())
        }
    });
    ["polite", "deaf"].iter().for_each(|id| _ = jobs.put_job(&NewMessage::new(*id).id(*id)));
    until("both run", || begun.load(SeqCst) == 2);
    jobs.cancel_job("polite").unwrap();
    assert_eq!(jobs.wait_for_job("polite", PATIENCE).unwrap().state, JobState::Cancelled);
    pool.end();
    assert_eq!(jobs.job("deaf").unwrap().errors[0].error, "the job was stopped");
    until("another pool can continue", || figure(&jobs, "ready") == 1);
}

#[test]
fn after_a_lost_connection_a_job_overlaps_neither_itself_nor_its_key() {
    let (plane, client) = served();
    let (jobs, gate) = (tracked(&client), Gate::new());
    let proxy = Proxy::start(plane.address(), Treatment::default);
    ["first", "second"].iter().for_each(|it| _ = jobs.put_job(&NewMessage::new(*it).key("k")));
    let pool = gate.pool(&proxy.address(), 2);
    until("the first one runs", || gate.begun() == ["first"]);
    proxy.strike(End::Reset);
    until("it is delivered again", || figure(&jobs, "takes") >= 2);
    assert_eq!(gate.begun(), ["first"]);
    gate.open.add_permits(2);
    until("both are done", || figure(&jobs, "messages") == 0);
    pool.end();
    assert_eq!(gate.begun(), ["first", "second"]);
}

#[test]
fn a_job_that_ends_while_its_server_is_away_does_not_run_again() {
    let folder = tempfile::tempdir().unwrap();
    let config = PlaneConfig { shards: 2, data: Some(folder.path().into()), ..Default::default() };
    let plane = Plane::start(config.clone()).unwrap();
    let (jobs, gate, listen) = (tracked(&connect(&plane)), Gate::new(), plane.address());
    jobs.put(&["a", "b", "c"]).unwrap();
    let pool = gate.pool(&listen.to_string(), 3);
    until("all run", || gate.begun().len() == 3);
    plane.stop().unwrap();
    gate.open.add_permits(3);
    let _plane = Plane::start(PlaneConfig { listen, ..config }).unwrap();
    until("all are done", || figure(&jobs, "messages") == 0);
    pool.end();
    assert_eq!(gate.begun().len(), 3);
}

#[test]
fn threads_answer_calls_and_restore_the_queue_of_their_client() {
    let (plane, client) = served();
    let (listen, prices) = (plane.address(), client.queue("prices"));
    assert_eq!(refusal(prices.work(0, |_| Ok(())).run()), Code::InvalidOption);
    prices.declare(None).unwrap();
    let work = prices.work(2, |job| Ok(job.payload().to_ascii_uppercase()));
    let (drain, pool) = (work.drain(), std::thread::spawn(|| work.run()));
    let call = |caller: Client| {
        until("the queue is there", || caller.open("prices").is_ok());
        let answer = caller.queue("prices").request("tea", PATIENCE).unwrap();
        assert_eq!(answer.payload(), b"TEA");
    };
    call(connect(&plane));
    plane.stop().unwrap();
    let plane = Plane::start(PlaneConfig { shards: 2, listen, ..Default::default() }).unwrap();
    call(connect(&plane));
    drain.begin();
    pool.join().unwrap().unwrap();
}

#[test]
fn a_wrong_token_ends_a_pool_at_its_start() {
    let config = PlaneConfig { shards: 1, token: b"secret".into(), ..PlaneConfig::default() };
    let plane = Plane::start(config).unwrap();
    let jobs = Client::new(&address(&plane), &Options::default()).queue("jobs");
    assert_eq!(refusal(jobs.work(1, |_| Ok(())).run()), Code::Unauthorized);
}
