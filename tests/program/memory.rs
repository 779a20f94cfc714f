//! A server that is short of memory: it refuses in steps, serves takes, and is never killed.

mod calls;
mod failures;
mod indexes;
mod replies;
mod signals;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ringway_client::{Client, Code, Error, Options, QueueId, TakeOptions};

use crate::command::{Server, ringway};
use crate::http::exchange;
use crate::waiting::succeeds;

const SERVE: [&str; 2] = ["--shards", "1"];
/// Long enough for memory to be given back and looked at on a busy host.
const PATIENCE: Duration = Duration::from_secs(60);
/// A batch of 50 messages of 16 KiB.
const BATCH: usize = 50;
const PAYLOAD: [u8; 16 << 10] = [7; 16 << 10];

/// Puts batches until one is refused for want of memory; how many messages went before it.
fn fill(client: &Client, queue: QueueId, batches_max: usize) -> usize {
    for batch in 0..batches_max {
        match client.put(queue, &[PAYLOAD; BATCH]) {
            Ok(_) => {}
            Err(Error::Refused { code: Code::Overloaded, .. }) => return batch * BATCH,
            Err(error) => panic!("batch {batch}: {error}"),
        }
    }
    panic!("{batches_max} batches went in, and nothing was refused");
}

/// Takes and acknowledges so many messages.
fn empty(client: &Client, queue: QueueId, mut messages: usize) {
    while messages > 0 {
        let taken = client.take(queue, &TakeOptions { messages_max: 64, ..Default::default() });
        let taken = taken.expect("takes are always served");
        assert!(!taken.is_empty(), "{messages} more were acknowledged");
        client.ack(&taken, &[taken.all()]).expect("acknowledgements are always served");
        messages -= taken.count() as usize;
    }
}

/// Returns the most private memory that a server has had.
fn peak_bytes(server: &Server) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", server.pid())).expect("it runs");
    let kib = |name| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("a line");
        line.trim_end_matches("kB").trim().parse::<u64>().expect("a number")
    };
    (kib("VmHWM:") - kib("RssFile:")) << 10
}

/// Checks a server with `--memory 64MiB` against the allowance that docs/settings.md names.
fn assert_within_budget(server: &Server, client: &Client) {
    let shards = client.stat_plane().expect("served").len() as u64;
    let mib = peak_bytes(server) >> 20;
    assert!(mib <= 64 + 16 + 16 * shards, "{mib} MiB");
}

/// Asks until the answer is no refusal for want of memory.
fn until_there_is_memory<T>(mut ask: impl FnMut() -> Result<T, Error>) -> T {
    succeeds("the memory comes back", PATIENCE, || {
        ask().inspect_err(|error| {
            assert_eq!(error.code(), Some(Code::Overloaded), "{error}");
            assert!(error.retry_after().is_some(), "it is refused only for now");
        })
    })
}

#[test]
fn the_queue_that_grows_is_refused_first_and_takes_bring_the_memory_back() {
    let server = Server::start(&[&SERVE[..], &["--memory", "128MiB"]].concat());
    let client = server.client();
    let declare = |name: &str| client.declare(name, None);
    let [large, small] = ["large", "small"].map(|name| declare(name).expect("declared"));
    let messages = fill(&client, large, 200);
    client.put(small, &["x"]).expect("a small queue has room");
    let refused = declare("new").expect_err("there is no memory for new queues");
    assert_eq!(refused.code(), Some(Code::Overloaded), "{refused}");
    declare("large").expect("what is there can be declared again");
    empty(&client, large, messages);
    until_there_is_memory(|| declare("new"));
    until_there_is_memory(|| client.put(large, &[PAYLOAD; BATCH]));
    server.signal("INT");
    server.signal("INT");
    let (_, said) = server.ended();
    let steps = said.lines().filter(|line| line.contains("memory:")).count();
    assert!((2..=4).contains(&steps), "a line a step, not one a request: {said}");
}

/// A server that refuses every put, and its queues: `queue-0` and others.
fn without_memory_for_puts() -> (Server, Client, Vec<QueueId>) {
    let server = Server::start(&[&SERVE[..], &["--memory", "64MiB"]].concat());
    let client = server.client();
    let names = (0..100).map(|number| format!("queue-{number}"));
    let queues: Vec<QueueId> =
        names.map(|name| client.declare(&name, None).expect("declared")).collect();
    let full = |queue: &&QueueId| client.put(**queue, &[PAYLOAD; BATCH]).is_err();
    let refused = queues.iter().find(full).expect("not all of 80 MiB fits 64 MiB");
    let error = client.put(*refused, &["x"]).expect_err("every put is refused");
    assert_eq!(error.code(), Some(Code::Overloaded), "{error}");
    (server, client, queues)
}

#[test]
fn every_put_is_refused_when_there_is_little_memory_left() {
    let (_server, client, queues) = without_memory_for_puts();
    assert!(client.put(queues[99], &["x"]).is_err(), "to every queue");
    empty(&client, queues[0], BATCH);
}

#[test]
fn while_puts_are_refused_long_requests_over_http_are_refused_before_they_are_whole() {
    let (server, ..) = without_memory_for_puts();
    let begin = |path: &str, length: usize, body: &str| {
        let head = "HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length";
        exchange(&server, &format!("POST /v1/queues/{path} {head}: {length}\r\n\r\n{body}"))
    };
    // The rest of it never comes.
    let refused = begin("queue-99/messages", 8_000_000, &"x".repeat(200_000));
    assert!(refused.starts_with("HTTP/1.1 503"), "{refused}");
    assert!(refused.contains("takes no long requests"), "{refused}");
    let taken = begin("queue-0/take?max=1&ack=true", 0, "");
    assert!(taken.starts_with("HTTP/1.1 200"), "{:.200}", taken);
}

#[test]
fn slow_senders_stay_within_the_memory() {
    use ringway_protocol::{Header, Kind};
    use std::io::Write;
    use std::net::TcpStream;

    let http =
        b"POST /v1/queues/jobs/messages HTTP/1.1\r\nhost: a\r\ncontent-length: 999999\r\n\r\n";
    let native = Header { length: 999_999, ..Header::request(Kind::Put, 0, 1) }.encode();
    for head in [&http[..], &native] {
        let server = Server::start(&[&SERVE[..], &["--memory", "64MiB"]].concat());
        let client = server.client();
        let queue = client.declare("jobs", None).expect("declared");
        client.put(queue, &["x"]).expect("stored");
        let connect = |_| -> Box<dyn Write> {
            if head == http {
                return Box::new(TcpStream::connect(&server.address).expect("connected"));
            }
            let greeted = ringway_measure::load::idle::greeted(&server.address, "", 1);
            Box::new(greeted.expect("connected").remove(0))
        };
        let (mut peers, most) =
            (Vec::from_iter((0..300).map(connect)), [head, &[7; 900_000]].concat());
        for peer in &mut peers {
            // The server may end the connection.
            let _ = peer.write_all(&most);
            client.ping().expect("others are served");
        }
        empty(&client, queue, 1);
        // The peers have sent 257 MiB.
        assert_within_budget(&server, &client);
    }
}

/// A directory for control groups, the file of a limit, and the limit.
type Limit = (&'static str, &'static str, &'static str);

/// 128 MiB and a tenth of a CPU, for cgroup v1 and v2.
const SMALL: [[Limit; 2]; 2] = [
    [
        ("/sys/fs/cgroup/memory", "memory.limit_in_bytes", "134217728"),
        ("/sys/fs/cgroup/cpu", "cpu.cfs_quota_us", "10000"),
    ],
    [("/sys/fs/cgroup", "memory.max", "134217728"), ("/sys/fs/cgroup", "cpu.max", "10000 100000")],
];

/// A small control group: a directory for each limit. It goes when dropped.
struct Group(Vec<PathBuf>);

impl Group {
    /// `None` where this process may not make one.
    fn small(name: &str) -> Option<Self> {
        let name = format!("ringway-test-{name}-{}", std::process::id());
        SMALL.into_iter().find_map(|limits| {
            let mut group = Self(Vec::new());
            for (parent, file, limit) in limits {
                let directory = Path::new(parent).join(&name);
                if !directory.exists() {
                    fs::create_dir(&directory).ok()?;
                }
                group.0.push(directory.clone());
                fs::write(directory.join(file), limit).ok()?;
            }
            Some(group)
        })
    }

    /// The program, started within this group.
    fn ringway(&self) -> Command {
        let join = |group: &PathBuf| format!("echo $$ > {}/cgroup.procs && ", group.display());
        let line = self.0.iter().map(join).collect::<String>() + "exec \"$@\"";
        let mut command = Command::new("sh");
        command.args(["-c", &line, "sh"]).arg(ringway().get_program());
        command
    }

    /// In how many periods it had used up its CPU time.
    fn throttled(&self) -> u64 {
        let told =
            self.0.iter().filter_map(|group| fs::read_to_string(group.join("cpu.stat")).ok());
        let told = told.collect::<String>();
        let count = told.lines().find_map(|line| line.strip_prefix("nr_throttled "));
        count.expect("the kernel counts it").parse().expect("a number")
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // A process that has just ended may still count.
        let deadline = Instant::now() + PATIENCE;
        for group in &self.0 {
            while fs::remove_dir(group).is_err() && group.exists() && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(10));
            }
        }
    }
}

#[ignore = "needs root for control groups"]
#[test]
fn a_server_in_a_small_control_group_refuses_before_the_kernel_kills_it() {
    let group = Group::small("fixed").expect("this user may create control groups");
    let server = Server::start_as(group.ringway(), &SERVE);
    let client = server.client();
    let queue = client.declare("jobs", None).expect("declared");
    let messages = fill(&client, queue, 200);
    // A hundred peers more press on.
    let peers: Vec<Client> = (0..100)
        .map(|_| Client::connect(&server.address, &Options::default()).expect("there is room"))
        .collect();
    for peer in &peers {
        assert!(peer.put(queue, &[PAYLOAD; BATCH]).is_err(), "it is still short of memory");
    }
    empty(&client, queue, messages);
    until_there_is_memory(|| client.put(queue, &[PAYLOAD; BATCH]));
    assert!(group.throttled() > 0, "it had all the CPU time that it wanted");
}

#[ignore = "needs root for control groups"]
#[test]
fn a_server_in_a_small_control_group_follows_a_lower_limit() {
    let group = Group::small("resized").expect("this user may create control groups");
    let mut server = Server::start_as(group.ringway(), &SERVE);
    assert!(SMALL.iter().any(|[(_, file, _), _]| fs::write(group.0[0].join(file), "80M").is_ok()));
    server.next_line_with("the control group now leaves 80 MiB");
    let client = server.client();
    let messages = fill(&client, client.declare("jobs", None).expect("declared"), 200);
    assert!(messages * PAYLOAD.len() < 56 << 20, "{messages}");
}

/// The program with a limit on itself, such as `--as=600000000` for 600 MB of addresses.
fn limited(limit: &str) -> Command {
    let mut command = Command::new("prlimit");
    command.arg(limit).arg("--").arg(ringway().get_program());
    command
}

/// Bytes of messages that fit under the limits of these tests, whatever was stored before.
const FITS_AT_LEAST: usize = 50 << 20;

/// Fills a queue until puts are refused, empties it, and does that again with messages of other
/// lengths, which fit the holes that the others have left less well.
fn fill_and_empty_again(server: &Server) {
    let client = server.client();
    for (name, bytes) in [("long", 16 << 10), ("short", 100), ("longest", 60 << 10)] {
        let queue = client.declare(name, None).or_else(|error| {
            assert_eq!(error.code(), Some(Code::Overloaded), "{error}");
            Ok::<_, Error>(until_there_is_memory(|| client.declare(name, None)))
        });
        let queue = queue.expect("declared");
        let payloads = vec![vec![7; bytes]; (800 << 10) / bytes];
        let (mut messages, deadline) = (0, Instant::now() + PATIENCE);
        let refused = loop {
            match client.put(queue, &payloads) {
                Ok(_) => messages += payloads.len(),
                // Memory of the queue before returns to the system bit by bit.
                Err(_) if messages * bytes <= FITS_AT_LEAST && Instant::now() < deadline => {
                    std::thread::sleep(Duration::from_millis(10));
                }
                Err(error) => break error,
            }
            assert!(messages * bytes < 1 << 30, "{name}: nothing was refused");
        };
        assert_eq!(refused.code(), Some(Code::Overloaded), "{name}: {refused}");
        let fits = messages * bytes > FITS_AT_LEAST;
        assert!(fits, "{name}: {messages} messages of {bytes} bytes fitted");
        empty(&client, queue, messages);
    }
}

#[test]
fn under_a_limit_on_address_space_puts_are_refused() {
    let server = Server::start_as(limited("--as=500000000"), &["--shards", "2"]);
    fill_and_empty_again(&server);
}

#[test]
fn under_a_limit_on_data_puts_are_refused() {
    let server = Server::start_as(limited("--data=300000000"), &["--shards", "2"]);
    fill_and_empty_again(&server);
}

#[test]
fn under_a_limit_on_data_many_stored_queues_do_not_use_up_the_addresses() {
    let data = tempfile::tempdir().expect("a temporary folder");
    let flags = ["--shards=1", &format!("--data={}", data.path().display())];
    let server = Server::start_as(limited("--data=270000000"), &flags);
    let (client, mut random) = (server.client(), fastrand::Rng::with_seed(1));
    let queues =
        Vec::from_iter((0..400).map(|it| client.declare(&format!("q{it}"), None).unwrap()));
    for _ in 0..1_000 {
        let outcome = client.put(queues[random.usize(..400)], &[[7; 10_000]; 50]);
        assert!(matches!(outcome, Ok(_) | Err(Error::Refused { .. })), "{outcome:?}");
    }
}

#[test]
fn more_memory_than_the_process_can_have_is_lowered() {
    let server =
        Server::start_as(limited("--as=500000000"), &["--shards", "1", "--memory", "8GiB"]);
    fill_and_empty_again(&server);
    server.signal("TERM");
    let (status, said) = server.ended();
    let lowered = said.lines().find(|line| line.contains("8192 MiB were asked for"));
    assert!(lowered.is_some_and(|line| line.contains("ulimit -v")), "{said}");
    assert!(status.success(), "{said}");
}
