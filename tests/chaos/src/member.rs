//! A client in a process of its own, which may be killed at any moment and leaves its history.

use std::collections::BTreeSet;
use std::io::{self, BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use clap::Args;
use ringway_chaos::caller::{Place, Scene};
use ringway_chaos::crew;
use ringway_chaos::history::{History, Noted, now_ns};
use ringway_checker::Event;
use ringway_checker::chance::Chance;
use ringway_client::{Client, Options, QueueId};
use rustix::process::{Pid, Signal, kill_process};

use crate::PLACES;
use crate::recovery::is_work;

/// Longer than its last requests take.
const PATIENCE: Duration = Duration::from_secs(60);
/// The longest pause of a caller after a call: a history of a minute is to fit into memory.
const PAUSE_MAX: Duration = Duration::from_millis(40);

/// What a member is told.
#[derive(Args, Clone, Debug)]
pub struct MemberArguments {
    /// Where the plane is
    #[arg(long)]
    address: String,
    /// Its own number, which no other process has had
    #[arg(long)]
    number: u64,
    /// What its queues' names begin with
    #[arg(long)]
    prefix: String,
    /// What it does follows from this
    #[arg(long)]
    seed: u64,
}

/// What the process of a member does: it works until its stdin ends.
pub fn run(arguments: &MemberArguments) {
    let MemberArguments { address, number, prefix, seed } = arguments;
    let history = History::written(*number, io::stdout());
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let _ = io::copy(&mut io::stdin(), &mut io::sink());
            // It guards no other memory.
            is_over.store(true, Ordering::Relaxed);
        });
        let is_over = || is_over.load(Ordering::Relaxed);
        let options = Options { reply_timeout: Duration::from_secs(1), ..Options::default() };
        let client = Client::new(address, &options);
        let places = PLACES.map(|place| {
            let name = format!("{prefix}{}", place.name);
            let queue = loop {
                match client.open(&name) {
                    Ok(queue) => break queue,
                    Err(_) if is_over() => break QueueId(0),
                    Err(_) => thread::sleep(Duration::from_millis(10)),
                }
            };
            Place::new(name, place.remembers, queue)
        });
        drop(client);
        let scene =
            Scene { places: &places, history: &history, is_over: &is_over, pause_max: PAUSE_MAX };
        crew::work(address, &mut Chance::new(seed ^ number << 32), &scene);
    });
}

/// The process of a member, as the one who started it sees it; killed when dropped.
pub struct Member {
    /// Its number, which no other process has had.
    pub number: u64,
    child: Child,
    stdin: Option<ChildStdin>,
    /// When it had an answer last.
    worked_ns: Arc<AtomicU64>,
    reader: Option<JoinHandle<Vec<Noted>>>,
}

impl Member {
    /// Starts this program again, as a member.
    pub fn start(address: &str, prefix: &str, seed: u64, number: u64) -> io::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["member", "--address", address, "--prefix", prefix]);
        command.args(["--seed", &seed.to_string(), "--number", &number.to_string()]);
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let stdin = child.stdin.take();
        let stdout = BufReader::new(child.stdout.take().expect("it is piped"));
        let worked_ns = Arc::new(AtomicU64::new(0));
        let works = Arc::clone(&worked_ns);
        let reader = thread::spawn(move || {
            let lines = stdout.lines().map_while(Result::ok);
            // Who is killed while it writes has not asked yet, or not seen the answer.
            let noted = lines.map_while(|line| serde_json::from_str(&line).ok());
            let look = |noted: &Noted| {
                if matches!(&noted.event, Event::Answered { answer, .. } if is_work(answer)) {
                    // It says nothing about other memory.
                    works.store(noted.at_ns, Ordering::Relaxed);
                }
            };
            noted.inspect(look).collect()
        });
        Ok(Self { number, child, stdin, worked_ns, reader: Some(reader) })
    }

    /// Whether it has had an answer since then.
    pub fn has_worked_since(&self, at_ns: u64) -> bool {
        self.worked_ns.load(Ordering::Relaxed) > at_ns
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        // It fails if the member has ended, which shows elsewhere.
        let _ = kill_process(Pid::from_child(&self.child), signal);
    }

    /// Whether it runs no more.
    pub fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Asks it to stop. It does so once its last requests are answered.
    pub fn dismiss(&mut self) {
        self.stdin = None;
    }

    /// Waits for its end: how it ended, or that it does not, and all that it wrote down.
    pub fn end(mut self) -> (Option<ExitStatus>, Vec<Noted>) {
        let began = Instant::now();
        while !self.has_ended() && began.elapsed() < PATIENCE {
            thread::sleep(Duration::from_millis(1));
        }
        let status = self.child.try_wait().ok().flatten();
        // Its reader waits for the end as well.
        let _ = self.child.kill();
        let _ = self.child.wait();
        let reader = self.reader.take().expect("nobody else waits for it");
        let mut history = reader.join().expect("reading does not panic");
        end_sessions(&mut history);
        (status, history)
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        // Both fail only when it has ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits until each member has had another answer.
pub fn await_work(members: &[Member]) -> Result<(), String> {
    let (since_ns, began) = (now_ns(), Instant::now());
    while let Some(member) = members.iter().find(|member| !member.has_worked_since(since_ns)) {
        if began.elapsed() > PATIENCE / 2 {
            return Err(format!("client {} does nothing any more", member.number));
        }
        thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

/// Lets all members finish. Returns their histories, and a sentence for each that ends badly.
pub fn dismiss_all(mut members: Vec<Member>) -> (Vec<Noted>, Vec<String>) {
    let (mut all, mut wrong) = (Vec::new(), Vec::new());
    members.iter_mut().for_each(Member::dismiss);
    for member in members {
        let (number, (status, noted)) = (member.number, member.end());
        all.extend(noted);
        match status {
            None => wrong.push(format!("client {number} does not end")),
            Some(status) if status.success() => {}
            Some(status) => wrong.push(format!("client {number} ended with {status}")),
        }
    }
    (all, wrong)
}

/// What a process that is gone had asked has an unknown outcome.
fn end_sessions(history: &mut Vec<Noted>) {
    let (mut open, at_ns) = (BTreeSet::new(), now_ns());
    for noted in &*history {
        match &noted.event {
            Event::Asked { moment, .. } => open.insert(moment.connection),
            Event::Ended { connection, .. } => open.remove(connection),
            _ => false,
        };
    }
    let ended = |connection| Event::Ended { connection, at_ns, broken: true };
    history.extend(open.into_iter().map(|open| Noted { at_ns, event: ended(open) }));
}
