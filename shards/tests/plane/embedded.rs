//! The plane as an embedding program sees it: real threads, real sockets, lanes.

use crate::peer::{PATIENCE, Peer, name_on, plane, routes, take};
use crate::waiting::reaches;
use ringway_protocol::request::{Put, Take};
use ringway_protocol::{Attribute, Code, QueueId, QueueOptions, Records, Reply, Request, record};
use ringway_shards::lane::LaneError;
use ringway_shards::machine::affinity;
use ringway_shards::origin::Interface;
use ringway_shards::plane::{Job, Plane, PlaneConfig, Pool};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// A queue of each shard.
fn queues(peer: &mut Peer, shards: usize) -> Vec<QueueId> {
    (0..shards).map(|shard| peer.declare(&name_on(shard, shards, "queue"))).collect()
}

#[test]
fn put_take_and_acknowledge_on_every_shard_count() {
    for shards in [1, 2, 4, 12] {
        let plane = plane(shards);
        let mut peer = Peer::connect(plane.address());
        for queue in queues(&mut peer, shards) {
            let big = vec![7; 60_000];
            assert_eq!(peer.put(queue, &[b"one", b"two"]), 0);
            assert_eq!(peer.put(queue, &[&big]), 2);
            let delivered = peer.take(queue, 10);
            assert_eq!(delivered.payloads, [b"one".to_vec(), b"two".to_vec(), big]);
            for expected in [(3, 0, 0), (0, 3, 0)] {
                assert_eq!(peer.ack(queue, delivered.lease, 3), expected);
            }
        }
        let report = plane.drain(Duration::from_secs(5), || false).expect("shards end");
        assert!(report.is_clean(), "{report:?}");
    }
}

#[test]
fn more_shards_than_cpus_share() {
    let cpu = affinity::allowed_cpus().expect("Linux says")[0];
    for shards in [1, 3] {
        let config = PlaneConfig { shards, cpus: vec![cpu], ..PlaneConfig::default() };
        let plane = Plane::start(config).expect("this host can run it");
        assert_eq!(plane.cpus(), [cpu]);
        assert!(plane.stats().iter().all(|shard| shard.cpu.get() == cpu as u64));
        assert!(plane.shares_cpus() || shards == 1);
    }
}

#[test]
fn a_waiting_take_is_answered_by_a_later_put_from_another_shard() {
    let plane = plane(2);
    let mut consumer = Peer::connect(routes(&plane)[0]);
    let mut producer = Peer::connect(routes(&plane)[1]);
    for queue in queues(&mut producer, 2) {
        let waiting = |wait_ms| Request::Take(Take { wait_ms, ..take(queue, 1) });
        consumer.send(waiting(5_000));
        std::thread::sleep(Duration::from_millis(20));
        producer.put(queue, &[b"late"]);
        assert_eq!(consumer.next().delivered().payloads, [b"late".to_vec()]);
        // A wait that ends without a message is answered with none.
        assert!(consumer.ask(waiting(30)).delivered().payloads.is_empty());
    }
}

#[test]
fn requests_count_by_their_interface_on_the_shard_that_carries_them_out() {
    let plane = plane(2);
    let mut peer = Peer::connect(plane.address());
    let counts = |shard: usize| {
        let requests = &plane.stats()[shard].requests;
        Interface::ALL.map(|interface| requests.of(interface))
    };
    for queue in queues(&mut peer, 2) {
        let [server, native, http, lanes] = counts(queue.partition());
        peer.put(queue, &[b"one"]);
        assert_eq!(counts(queue.partition()), [server, native + 1, http, lanes]);
    }
    let mut lane = plane.lane("lane", None).expect("a lane");
    let before = [0, 1].map(|shard| counts(shard)[3]);
    assert_eq!(lane.enqueue(b"one"), Ok(0));
    let after = [0, 1].map(|shard| counts(shard)[3]);
    assert_eq!(after.iter().sum::<u64>(), before.iter().sum::<u64>() + 1);
}

#[test]
fn a_lease_expires_on_time_on_a_parked_server() {
    let plane = plane(1);
    let mut peer = Peer::connect(plane.address());
    let queue = peer.declare("idle");
    peer.put(queue, &[b"again"]);
    let lease = |wait_ms| Request::Take(Take { wait_ms, lease_ms: 300, ..take(queue, 1) });
    let started = std::time::Instant::now();
    assert_eq!(peer.ask(lease(0)).delivered().payloads.len(), 1);
    let parks = plane.stats()[0].parks.get();
    let again = peer.ask(lease(15_000)).delivered();
    assert_eq!((again.payloads.len(), again.deliveries), (1, 2));
    let waited = started.elapsed();
    assert!(waited >= Duration::from_millis(250), "a lease may not end early: {waited:?}");
    assert!(waited < Duration::from_secs(14), "nor wait for the next request: {waited:?}");
    assert!(plane.stats()[0].parks.get() > parks, "the server slept meanwhile");
}

#[test]
fn a_protocol_error_closes_one_connection_with_its_last_words() {
    let plane = plane(2);
    let mut bystander = Peer::connect(plane.address());
    let queue = bystander.declare("orders");
    for route in routes(&plane) {
        let mut peer = Peer::connect(route);
        let mut bytes = Vec::new();
        Request::Purge { queue }.encode(0, 5, &mut bytes);
        bytes[5] = 2; // a flag that has no meaning
        peer.say(&bytes);
        assert_eq!(peer.next().code(), Code::Malformed);
        assert!(peer.next_or_end().is_none());
    }
    assert_eq!(bystander.ask(Request::Ping).reply(), Reply::Pong);
}

#[test]
fn a_value_out_of_its_range_refuses_one_request_and_no_more() {
    let plane = plane(2);
    let mut peer = Peer::connect(plane.address());
    for queue in queues(&mut peer, 2) {
        let (mut record, mut bytes) = (Vec::new(), Vec::new());
        record::write(&mut record, &[Attribute::Priority(7)], b"x");
        let records = Records::parse(&record, 1).expect("a valid record");
        Request::Put(Put::new(queue, records)).encode(0, 5, &mut bytes);
        let priority = bytes.len() - 2;
        assert_eq!(bytes[priority..], [7, b'x']);
        bytes[priority] = 8;
        peer.say(&bytes);
        assert_eq!(peer.next().code(), Code::InvalidOption);
        assert_eq!(peer.put(queue, &[b"y"]), 0, "the connection goes on");
    }
}

#[test]
fn lanes_reach_their_queue_and_see_the_end() {
    let plane = plane(2);
    for name in ["a", "b", "c", "d"] {
        let mut lane = plane.lane(name, None).expect("a lane");
        assert_eq!(lane.enqueue(b"one"), Ok(0));
        assert_eq!(lane.enqueue_batch([&b"two"[..], b"three"]), Ok(1));
        assert_eq!(lane.dequeue(), Ok(Some(&b"one"[..])));
        let rest: Vec<_> = lane.dequeue_batch(9).expect("running").map(<[u8]>::to_vec).collect();
        assert_eq!(rest, [b"two".to_vec(), b"three".to_vec()]);
        assert_eq!(lane.dequeue(), Ok(None));
    }
    let mut lane = plane.lane("a", None).expect("a lane");
    plane.stop().expect("shards end");
    assert!(lane.enqueue(b"late").is_err());
}

#[test]
fn a_pool_of_threads_does_each_job() {
    let plane = plane(2);
    let mut producer = plane.lane("jobs", None).expect("a lane");
    let payloads: Vec<_> = (0..10_000_u32).map(u32::to_le_bytes).collect();
    producer.enqueue_batch(payloads.iter().map(|it| &it[..])).expect("stored");
    let (done, failed) = (Mutex::new(Vec::new()), AtomicUsize::new(0));
    let pool = Pool::new(&plane, "jobs").threads(3).ahead(64);
    let stopper = pool.stopper();
    let run = pool.run(|job: &Job<'_>| {
        let number = u32::from_le_bytes(job.payload().try_into().expect("four bytes"));
        // Some fail at first: one by a panic.
        if number % 1_000 == 1 && failed.fetch_add(1, Relaxed) < 10 {
            assert!(number != 5_001, "a job that panics");
            return Err("not yet");
        }
        let mut done = done.lock().expect("no panic while it is locked");
        done.push(number);
        if done.len() == payloads.len() {
            stopper.stop();
        }
        Ok(())
    });
    run.expect("the plane runs");
    let mut done = done.into_inner().expect("all threads have ended");
    done.sort_unstable();
    assert!(done.into_iter().eq(0..10_000));
    assert_eq!(failed.into_inner(), 20);
    let mut consumer = plane.lane("jobs", None).expect("a lane");
    assert_eq!(consumer.dequeue(), Ok(None), "nothing is left");
}

#[test]
fn a_pool_that_stops_returns_what_it_has_not_begun() {
    let plane = plane(1);
    let once = QueueOptions { deliveries_max: 1, ..QueueOptions::default() };
    let mut producer = plane.lane("jobs", Some(once)).expect("a lane");
    producer.enqueue_batch([&b"1"[..], b"2", b"3"]).expect("stored");
    let pool = Pool::new(&plane, "jobs");
    let stopper = pool.stopper();
    let run = pool.run(|_| {
        stopper.stop();
        Ok::<_, LaneError>(())
    });
    run.expect("the plane runs");
    let mut returned = Vec::new();
    reaches("the messages return", PATIENCE, 2, || {
        returned.extend(producer.dequeue().expect("the plane runs").map(<[u8]>::to_vec));
        returned.len()
    });
    assert_eq!(returned, [b"2", b"3"]);
}

#[test]
fn the_caller_of_a_thread_gets_the_error_or_an_empty_result() {
    let plane = plane(2);
    let mut peer = Peer::connect(plane.address());
    let options = Some(QueueOptions { deliveries_max: 1, ..QueueOptions::default() });
    assert_eq!(peer.ask(Request::Declare { name: "jobs", options }).code(), Code::Ok);
    let (jobs, pool) = (peer.declare("jobs"), Pool::new(&plane, "jobs"));
    let stopper = pool.stopper();
    let work = |job: &Job<'_>| if job.payload() == b"bad" { Err("no luck") } else { Ok(()) };
    let mut call = |(shard, payload): (usize, &str)| {
        let (name, mut bytes) = (name_on(shard, 2, "answers"), Vec::new());
        let headers = [(record::REPLY_TO, name.as_bytes()), (record::PARTS, b"1")];
        let headers = headers.map(|(name, value)| Attribute::Header { name, value });
        record::write(&mut bytes, &headers, payload.as_bytes());
        let answers = peer.declare(&name);
        peer.ask(Request::Put(Put::new(jobs, Records::parse(&bytes, 1).expect("a record"))));
        let wait = Take { wait_ms: PATIENCE.as_millis() as u32 / 2, ..take(answers, 1) };
        peer.ask(Request::Take(wait)).delivered().payloads.pop()
    };
    let answers = std::thread::scope(|threads| {
        threads.spawn(|| pool.run(work));
        let answers = [(0, "good"), (0, "bad"), (1, "good"), (1, "bad")].map(&mut call);
        stopper.stop();
        answers
    });
    assert_eq!(answers, ["", "no luck", "", "no luck"].map(|text| Some(text.into())));
}
