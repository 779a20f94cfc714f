//! Moves as tasks of the server: exact counts, keys, backlogs on the disk, and failovers.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringway_client::{Batch, HeaderFilter, MoveOptions, MovedAll, QueueId, QueuePatch};

use super::waits::Raw;
use super::*;
use crate::cluster::Cluster;

const WANTED: Option<HeaderFilter<'_>> = Some(HeaderFilter { name: "kind", value: b"0" });

/// Returns the key, the priority and the kind of a message, which look random.
fn traits(number: u64) -> [u64; 3] {
    let mut random = fastrand::Rng::with_seed(number);
    [random.u64(..8) * random.u64(..8), random.u64(..5) / 4, random.u64(..2)]
}

/// Puts messages whose payloads are their numbers.
fn fill(client: &Client, queue: QueueId, count: u64, bytes: usize) {
    for numbers in Vec::from_iter(0..count).chunks(100) {
        let mut batch = Batch::default();
        for number in numbers {
            let [key, priority, kind] = traits(*number);
            let message = NewMessage::new(format!("{number:bytes$}")).priority(priority as u8);
            batch.add(&message.key(key.to_string()).header("kind", kind.to_string())).unwrap();
        }
        wait("room", || client.put_batch(queue, &batch).is_ok());
    }
}

/// Empties a queue, and returns the numbers by key and priority, each in the order of delivery.
fn emptied(client: &Client, queue: QueueId) -> Vec<u64> {
    let many = TakeOptions { messages_max: 500, acknowledged: true, ..Default::default() };
    let mut numbers = Vec::new();
    while let Some(taken) = Some(client.take(queue, &many).unwrap()).filter(|it| !it.is_empty()) {
        let texts =
            taken.messages().map(|it| String::from_utf8_lossy(it.record.payload).into_owned());
        numbers.extend(texts.map(|it| it.trim().parse::<u64>().unwrap()));
    }
    ordered(numbers)
}

fn ordered(numbers: impl IntoIterator<Item = u64>) -> Vec<u64> {
    let mut numbers = Vec::from_iter(numbers);
    numbers.sort_by_key(|number| traits(*number).first_chunk::<2>().copied());
    numbers
}

fn of_kind(kind: u64, count: u64) -> Vec<u64> {
    ordered((0..count).filter(|number| traits(*number)[2] == kind))
}

#[test]
fn a_filter_reaches_messages_behind_their_keys_and_on_the_disk() {
    for (spread, count, bytes) in [(0, 8_000, 5_000), (3, 3_000, 9)] {
        let data = tempfile::tempdir().expect("a temporary folder");
        let data_flag = format!("--data={}", data.path().display());
        let serve = || Server::start(&["--shards=3", "--memory=128MiB", &data_flag]);
        let options = QueuePatch::new()
            .with("spread", spread)
            .with("spread_order", "per-key")
            .with("level", "written");
        let server = serve();
        let [from, to] =
            ["from", "to"].map(|it| server.client().declare_with(it, &options).unwrap().0);
        fill(&server.client(), from, count, bytes);
        drop(server);
        let server = serve();
        let moved = server.client().move_messages(
            from,
            to,
            &MoveOptions { filter: WANTED, ..Default::default() },
        );
        assert_eq!(moved.unwrap(), MovedAll { moved: of_kind(0, count).len() as u64, refused: 0 });
        drop(server);
        let server = serve();
        assert_eq!(emptied(&server.client(), to), of_kind(0, count));
        assert_eq!(emptied(&server.client(), from), of_kind(1, count));
    }
}

#[test]
fn a_full_queue_refuses_the_rest_which_keeps_its_order_and_its_rate() {
    let server = serve();
    let client = server.client();
    let (from, _) = client.declare_with("from", &QueuePatch::new().with("rate", "1/h")).unwrap();
    let (to, _) =
        client.declare_with("to", &QueuePatch::new().with("messages_max", 1_024)).unwrap();
    fill(&client, from, 5_000, 9);
    let moved = client.move_messages(from, to, &MoveOptions::default()).unwrap_err();
    assert_eq!(moved.allow_partial().unwrap(), MovedAll { moved: 1_024, refused: 3_976 });
    let figures = client.stat_queue(from).unwrap();
    assert_eq!(["moved_out", "takes", "acks"].map(|it| figures.get(0, it)), [1_024, 0, 0]);
    let first = emptied(&client, from);
    assert_eq!(first.len(), 1);
    client.alter_with(from, &QueuePatch::new().with("rate", "0")).unwrap();
    let all = [emptied(&client, to), first, emptied(&client, from)];
    assert_eq!(ordered(all.concat()), ordered(0..5_000));
}

#[test]
fn a_redrive_leaves_the_letters_that_die_again() {
    let (server, is_over) = (serve(), AtomicBool::new(false));
    let client = server.client();
    let jobs = client.declare("jobs", None).unwrap();
    (0..20).for_each(|_| drop(client.put(jobs, &[b"x"; 1_000]).unwrap()));
    reject_all(&client, "jobs");
    wait("the dead letters", || messages(&client, "jobs.dead") == 20_000);
    let moved = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Relaxed) {
                reject_all(&client, "jobs")
            }
        });
        let moved = client.redrive_into(jobs, None);
        is_over.store(true, Relaxed);
        moved
    });
    assert_eq!(moved.unwrap(), MovedAll { moved: 20_000, refused: 0 });
}

#[test]
fn a_move_continues_after_a_failover() {
    let mut cluster = Cluster::of(3, &[]);
    let (client, leader, count) = (cluster.client(), cluster.leader(), 60_000);
    let [from, to] = ["from", "to"].map(|name| client.declare(name, None).unwrap());
    fill(&client, from, count, 200);
    let wanted = MoveOptions { filter: WANTED, ..Default::default() };
    let moved = std::thread::scope(|scope| {
        let moving = scope.spawn(|| client.move_messages(from, to, &wanted));
        while messages(&client, "to") == 0 && !moving.is_finished() {}
        cluster.kill(leader);
        moving.join().expect("it does not panic")
    });
    let expected = of_kind(0, count).len() as u64;
    assert_eq!(moved.unwrap(), MovedAll { moved: expected, refused: 0 });
    assert_eq!(messages(&client, "from"), count - expected);
    assert_eq!(messages(&client, "to"), expected);
}

/// Kills a server in the middle of several moves, some of which are between two commits then.
fn crash_during_moves(shards: &str) {
    let (data, count) = (tempfile::tempdir().expect("a temporary folder"), 12_000);
    let serve = || Server::start(&[shards, &format!("--data={}", data.path().display())]);
    let server = serve();
    let client = server.client();
    let pairs = Vec::from_iter((0..6).map(|it| [format!("from-{it}"), format!("to-{}", it * it)]));
    for [from, to] in &pairs {
        client.declare(to, None).unwrap();
        fill(&client, client.declare(from, None).unwrap(), count, 200);
    }
    let mut raw = Raw::connect(&server, 0);
    for [from, to] in &pairs {
        raw.1 = client.open(from).unwrap();
        raw.ask(json!({ "move": { "id": "1", "to": to } }), 1);
    }
    pairs.iter().for_each(|_| drop(raw.reply().expect("it has begun")));
    drop(server);
    let server = serve();
    let client = server.client();
    for [from, to] in &pairs {
        wait("the move has ended", || messages(&client, from) == 0);
        assert_eq!(messages(&client, to), count);
    }
}

#[test]
fn a_crash_repeats_no_message_of_a_move_within_one_shard() {
    crash_during_moves("--shards=1");
}

#[test]
fn a_crash_repeats_no_message_of_a_move_between_shards() {
    crash_during_moves("--shards=4");
}

#[test]
fn redrives_that_are_repeated_after_a_crash_move_and_count_each_letter_once() {
    let (data, count) = (tempfile::tempdir().expect("a temporary folder"), 8_000);
    let serve = || Server::start(&["--shards=4", &format!("--data={}", data.path().display())]);
    let server = serve();
    let client = server.client();
    let names = Vec::from_iter((0..6).map(|it| [format!("own-{it}"), format!("far-{}", it * it)]));
    for [name, failed] in &names {
        client.declare(failed, None).unwrap();
        let options = QueuePatch::new().with("dead_letters", failed.as_str());
        let (queue, _) = client.declare_with(name, &options).unwrap();
        (0..count / 1_000).for_each(|_| drop(client.put(queue, &[[0; 200]; 1_000]).unwrap()));
        reject_all(&client, name);
        wait("they are forwarded", || messages(&client, &format!("{name}.dead")) == 0);
    }
    let redrive = |server: &Server, name: &str, id: &str, wait_ms: u32| {
        let mut raw = Raw::connect(server, 0);
        raw.1 = server.client().open(name).unwrap();
        let wanted = json!({ "id": id, "dead_letters": true, "redrive": true, "wait_ms": wait_ms });
        raw.ask(json!({ "move": wanted }), 1);
        raw.reply().expect("it runs")["moved"].as_u64().unwrap()
    };
    names.iter().for_each(|[name, _]| _ = redrive(&server, name, "first", 0));
    drop(server);
    let server = serve();
    let client = server.client();
    names.iter().for_each(|[name, _]| _ = redrive(&server, name, "second", 0));
    for [name, failed] in &names {
        let moved = ["first", "second"].map(|id| redrive(&server, name, id, 60_000));
        assert_eq!(
            (moved, messages(&client, name), messages(&client, failed)),
            ([count, 0], count, 0)
        );
    }
}

#[test]
fn dead_letters_do_not_fill_the_successor_of_their_deleted_origin() {
    let server = serve();
    let client = server.client();
    let mut raw = Raw::connect(&server, 0);
    client.put(raw.1, &["x"; 20]).unwrap();
    reject_all(&client, "jobs");
    let origin = std::mem::replace(&mut raw.1, client.open("jobs.dead").unwrap());
    raw.ask(json!({ "queue": { "start_move": { "id": "1", "origins": ["jobs"], "rate": 2 } } }), 1);
    raw.reply().expect("it has begun");
    wait("the first has arrived", || messages(&client, "jobs") > 0);
    client.delete(origin).and_then(|_| client.declare("jobs", None)).unwrap();
    raw.ask(json!({ "move": { "id": "1", "wait_ms": 60_000 } }), 1);
    assert_eq!(raw.reply().unwrap()["state"], "failed");
    assert_eq!(messages(&client, "jobs"), 0);
}

#[test]
fn a_move_does_not_fill_the_successor_of_its_deleted_target() {
    let server = serve();
    let client = server.client();
    let mut raw = Raw::connect(&server, 0);
    let to = client.declare("to", None).unwrap();
    client.put(raw.1, &["x"; 1_000]).unwrap();
    raw.ask(json!({ "queue": { "start_move": { "id": "1", "to": "to", "rate": 2 } } }), 1);
    raw.reply().expect("it has begun");
    wait("the first has arrived", || messages(&client, "to") > 0);
    client.delete(to).and_then(|_| client.declare("to", None)).unwrap();
    raw.ask(json!({ "move": { "id": "1", "wait_ms": 60_000 } }), 1);
    assert_eq!(raw.reply().unwrap()["state"], "failed");
    assert_eq!(messages(&client, "to"), 0);
}

#[test]
fn no_message_passes_one_of_its_key_that_has_to_stay() {
    // With more leased keys than a move remembers, it is careful with all.
    for leased in [1, 300] {
        let server = serve();
        let client = server.client();
        let [from, to] = ["from", "to"].map(|name| client.declare(name, None).unwrap());
        let mut batch = Batch::default();
        for number in 0..2_000 {
            batch.add(&NewMessage::new("x").key((number % 400).to_string())).unwrap();
        }
        client.put_batch(from, &batch).unwrap();
        let wanted = TakeOptions { messages_max: leased, ..Default::default() };
        assert_eq!(client.take(from, &wanted).unwrap().messages().count(), leased as usize);
        let moved = client.move_messages(from, to, &MoveOptions::default());
        let moved = moved.or_else(Error::allow_partial).unwrap();
        let leased = u64::from(leased);
        assert_eq!(moved, MovedAll { moved: 2_000 - 5 * leased, refused: 4 * leased });
    }
}

#[test]
fn a_refused_job_keeps_the_later_ones_of_its_key() {
    let server = serve();
    ["from", "to"].iter().for_each(|name| drop(server.queue(&["declare", name]).well()));
    for (queue, id, key) in
        [("to", "0", "k"), ("from", "0", "k"), ("from", "1", "k"), ("from", "2", "l")]
    {
        server.queue(&["put", queue, "x", "--id", id, "--key", key]).well();
    }
    let client = server.client();
    let [from, to] = ["from", "to"].map(|name| client.open(name).unwrap());
    let moved = client.move_messages(from, to, &MoveOptions::default()).unwrap_err();
    assert_eq!(moved.allow_partial().unwrap(), MovedAll { moved: 1, refused: 2 });
}

#[test]
fn a_cancelled_move_has_ended_when_its_call_returns() {
    let server = serve();
    let client = server.client();
    let [from, to] = ["from", "to"].map(|name| client.declare(name, None).unwrap());
    (0..500).for_each(|_| drop(client.put(from, &[b"x"; 1_000]).unwrap()));
    // On a busy host, a move can be complete before the request to cancel it.
    let mut directions = [[from, to], [to, from]].into_iter().cycle();
    wait("a move is cancelled", || {
        let [from, to] = directions.next().unwrap();
        std::thread::scope(|scope| {
            let moving = scope.spawn(|| client.move_messages(from, to, &MoveOptions::default()));
            while !moving.is_finished() {
                client.cancel_moves().unwrap();
            }
            moving.join().unwrap().is_err_and(|why| {
                why.code() == Some(ringway_requests::queues::MOVE_UNFINISHED.code)
            })
        })
    });
    assert_eq!(client.cancel_moves().unwrap(), 0);
    wait("the last round", || messages(&client, "from") + messages(&client, "to") == 500_000);
}
