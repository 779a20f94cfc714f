//! A server is killed again and again while clients put and take messages.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use ringway_client::{Client, Level, Options, QueueOptions, TakeOptions, Taken};

use super::Data;
use crate::command::{ringway, setting};

/// How often the server of one directory is killed.
const ROUNDS: u64 = 30;
/// With one in so many seeds the log files keep their length. Starts take longer then, and the
/// server is also killed while it writes checkpoints and uses files again.
const SEEDS_PER_LONG_LOGS: u64 = 10;
/// How long a lease lasts, so that messages of a lost reply return soon.
const LEASE: Duration = Duration::from_millis(200);

/// When the clients of a round begin and end.
#[derive(Default)]
struct Load {
    /// Whether a put was acknowledged.
    has_begun: AtomicBool,
    ends: AtomicBool,
}

/// Numbers that look random and follow from a seed.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        (self.0 >> 33) % end
    }
}

/// What the producer knows. Its messages are numbers in ascending order.
#[derive(Default)]
struct Puts {
    next: u64,
    /// The numbers whose put was acknowledged.
    stored: BTreeSet<u64>,
}

impl Puts {
    fn produce(&mut self, client: &Client, random: &mut Random, load: &Load) {
        let Ok(queue) = client.open("jobs") else { return };
        while !load.ends.load(Relaxed) {
            let numbers = self.next..self.next + 1 + random.below(20);
            self.next = numbers.end;
            let payloads: Vec<String> = numbers.clone().map(|number| number.to_string()).collect();
            // After an error, the messages may be there or not.
            if client.put(queue, &payloads).is_ok() {
                self.stored.extend(numbers);
                load.has_begun.store(true, Relaxed);
            }
        }
    }
}

/// What the consumer knows.
#[derive(Default)]
struct Takes {
    /// The sequence of each number that was delivered.
    delivered: BTreeMap<u64, u64>,
    /// The numbers whose acknowledgement was answered.
    done: BTreeSet<u64>,
}

impl Takes {
    fn consume(&mut self, client: &Client, load: &Load) {
        let Ok(queue) = client.open("jobs") else { return };
        let wait = Duration::from_millis(20);
        let options = TakeOptions { messages_max: 30, wait, lease: LEASE, ..Default::default() };
        while !load.ends.load(Relaxed) {
            if let Ok(taken) = client.take(queue, &options) {
                self.receive(client, &taken);
            }
        }
    }

    /// Checks a delivery, and acknowledges it.
    fn receive(&mut self, client: &Client, taken: &Taken) {
        let mut numbers = Vec::new();
        for message in taken.messages() {
            let text = std::str::from_utf8(message.record.payload).expect("text");
            let number: u64 = text.parse().expect("a number");
            assert!(!self.done.contains(&number), "{number} was acknowledged before");
            let newest = self.delivered.last_key_value().map(|(newest, _)| *newest);
            match self.delivered.insert(number, message.sequence) {
                Some(sequence) => assert_eq!(sequence, message.sequence, "{number} is there twice"),
                // A delivery whose reply was lost comes later than the messages after it.
                None if message.deliveries > 1 => {}
                None => assert!(newest < Some(number), "{number} comes after {newest:?}"),
            }
            numbers.push(number);
        }
        let settled = client.ack(taken, &[taken.all()]);
        if settled.is_ok_and(|settled| settled.settled == taken.count()) {
            self.done.extend(numbers);
        }
    }
}

/// Kills the server in each round at another moment. At the end, every acknowledged message must
/// have been delivered, in order, and none again after its acknowledgement.
fn check(seed: u64, level: Level) {
    let (data, mut random) = (Data::new(), Random(seed));
    let (mut puts, mut takes) = (Puts::default(), Takes::default());
    // Clients repeat some requests, and must not wait long for a server that was killed.
    let reply_timeout = Duration::from_millis(200);
    let options = Options { reply_timeout, held_timeout: Duration::ZERO, ..Options::default() };
    for round in 0..ROUNDS {
        let server = data.serve(&["--shards", if random.below(8) == 0 { "2" } else { "1" }]);
        if round == 0 {
            let options = QueueOptions { level, ..QueueOptions::default() };
            server.client().declare("jobs", Some(options)).expect("declared");
        }
        let (producer, consumer) = (server.client_with(&options), server.client_with(&options));
        let (load, time) = (Load::default(), Duration::from_millis(random.below(100)));
        thread::scope(|scope| {
            scope.spawn(|| puts.produce(&producer, &mut random, &load));
            scope.spawn(|| takes.consume(&consumer, &load));
            let patience = Instant::now() + Duration::from_secs(10);
            while !load.has_begun.load(Relaxed) && Instant::now() < patience {
                thread::sleep(Duration::from_millis(1));
            }
            thread::sleep(time);
            // Requests that are in flight now are lost.
            load.ends.store(true, Relaxed);
            if seed.is_multiple_of(SEEDS_PER_LONG_LOGS) { drop(server) } else { data.kill(server) }
        });
    }
    let server = data.serve(&["--shards", "1"]);
    let client = server.client();
    let queue = client.open("jobs").expect("it was stored");
    let wait = 2 * LEASE;
    let options = TakeOptions { messages_max: 1_000, wait, ..Default::default() };
    loop {
        let taken = client.take(queue, &options).expect("taken");
        if taken.is_empty() {
            break;
        }
        takes.receive(&client, &taken);
    }
    let lost: Vec<_> = puts.stored.iter().filter(|it| !takes.delivered.contains_key(it)).collect();
    assert!(lost.is_empty(), "seed {seed} lost {lost:?}");
    let last = takes.delivered.last_key_value().map_or(0, |(last, _)| *last);
    assert!(last < puts.next, "{last} was never put");
    assert!(puts.stored.len() as u64 > ROUNDS, "only {} messages were put", puts.stored.len());
}

/// Does half of the `SIGKILLS`, since there are two levels.
fn check_seeds(level: Level) {
    let first = setting("SEED", 1);
    for seed in first..first + setting("SIGKILLS", 60).div_ceil(2 * ROUNDS) {
        println!("{level:?}: seed {seed}");
        check(seed, level);
    }
}

#[test]
fn durable_messages_survive() {
    check_seeds(Level::Durable);
}

/// The operating system keeps what was written when only the process ends.
#[test]
fn written_messages_survive() {
    check_seeds(Level::Written);
}

#[test]
fn a_server_that_is_killed_while_it_starts_changes_nothing() {
    let data = Data::new();
    let server = data.serve(&["--shards", "1"]);
    let queue = server.client().declare("jobs", None).expect("declared");
    server.client().put(queue, &["one", "two", "three"]).expect("put");
    data.kill(server);
    for attempt in 0..8 {
        let mut command = ringway();
        command.args(["serve", "--listen", "127.0.0.1:0", "--shards", "1", "--data"]);
        command.arg(data.path()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = command.spawn().expect("the program starts");
        thread::sleep(Duration::from_millis(attempt * 25));
        child.kill().expect("it is ours");
        child.wait().expect("it was killed");
        super::shorten_logs(data.path());
    }
    let server = data.serve(&["--shards", "1"]);
    let client = server.client();
    let queue = client.open("jobs").expect("it was stored");
    assert_eq!(super::drain(&client, queue, Duration::ZERO), ["one", "two", "three"]);
}
