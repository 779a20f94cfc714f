//! The load generator and the client's two faces against the real plane, over real sockets.

use std::time::Duration;

use ringway_client::{Client, Options, TakeOptions};
use ringway_measure::load::settings::{Acknowledge, Operation, Route, WaitMode, read};
use ringway_measure::load::{Report, Settings};
use ringway_measure::runner::load_run::run_long_enough;
use ringway_shards::plane::{Plane, PlaneConfig};

fn plane() -> Plane {
    Plane::start(PlaneConfig { shards: 2, ..PlaneConfig::default() }).expect("this host can")
}

fn drive(plane: &Plane, change: impl FnOnce(&mut Settings)) -> Report {
    let mut settings = Settings {
        address: plane.address().to_string(),
        connections: 6,
        pipeline: 16,
        duration: Duration::from_millis(200),
        warmup: Duration::from_millis(20),
        queue_bytes: 16 << 20,
        ..Settings::default()
    };
    change(&mut settings);
    let report = run_long_enough(settings).expect("the plane is there");
    assert!(report.is_clean() && report.messages > 0, "{}", report.to_json());
    report
}

#[test]
fn every_operation_of_one_and_of_many_messages() {
    let plane = plane();
    for operation in [Operation::Put, Operation::Take, Operation::PutTake] {
        for (batch, wait) in [(1, WaitMode::Poll), (256, WaitMode::Block)] {
            let report = drive(&plane, |settings| {
                (settings.operation, settings.batch, settings.wait) = (operation, batch, wait);
            });
            assert_eq!(report.acknowledged, Some("memory"));
            assert!(report.server_cpu_ns_per_message.is_some_and(|ns| ns > 0.0));
            assert!(report.redelivered == 0 && report.by_shard.len() == 2);
        }
    }
    drive(&plane, |settings| (settings.operation, settings.size) = (Operation::Echo, 5000));
    drive(&plane, |settings| settings.acknowledge = Acknowledge::AtOnce);
    let nacked = drive(&plane, |settings| (settings.batch, settings.work.nack_percent) = (64, 5.0));
    assert!(nacked.nacked > 0 && nacked.redelivered == nacked.nacked, "{}", nacked.to_json());
    plane.stop().expect("no shard was lost");
}

#[test]
fn drawn_messages_are_each_taken_once() {
    let plane = plane();
    for flags in [
        "--batch=9 --size-max=150 --tenants=100 --dedup=id --uniform=sizes --zipf=tenants",
        "--keys=1000 --priorities=8 --dedup=job --uniform=keys,priorities",
        "--batch=20 --dedup=job --ids=300 --zipf=ids",
        "--batch=20 --queues=10 --nack-percent=5 --zipf=queues",
        "--op=take --size-max=300 --priorities=3 --zipf=sizes",
    ] {
        let given: Settings = read(&Vec::from_iter(flags.split(' '))).expect("they are valid");
        let report = drive(&plane, |settings| {
            (settings.operation, settings.size) = (given.operation, given.size);
            (settings.batch, settings.queues) = (given.batch, given.queues);
            (settings.work, settings.queue_bytes) = (given.work, 1 << 20);
        });
        let bytes = report.bytes_per_second / report.messages_per_second;
        assert!((100.0..140.0).contains(&bytes.round()), "{flags}: {bytes}");
    }
}

#[test]
fn requests_go_to_the_shard_that_they_are_meant_for() {
    let plane = plane();
    let handoffs = |report: &Report| -> u64 { report.by_shard.iter().map(|s| s.handoffs).sum() };
    let own = drive(&plane, |settings| settings.shard_aware = true);
    assert_eq!(handoffs(&own), 0, "{}", own.to_json());
    let other = drive(&plane, |settings| settings.route = Route::Other);
    assert!(handoffs(&other) > 0, "{}", other.to_json());
    plane.stop().expect("no shard was lost");
}

#[test]
fn a_client_sends_each_request_to_the_shard_that_owns_its_queue() {
    let plane = plane();
    let client = Client::connect(&plane.address().to_string(), &Options::default()).unwrap();
    for number in 0..16 {
        let name = format!("queue-{number}");
        let queue = client.declare(&name, None).unwrap();
        client.put(queue, &[&name]).unwrap();
        let taken = client.take(queue, &TakeOptions::default()).unwrap();
        let payloads: Vec<_> = taken.messages().map(|message| message.record.payload).collect();
        assert_eq!(payloads, [name.as_bytes()]);
        assert_eq!(client.ack(&taken, &[taken.all()]).unwrap().settled, 1);
    }
    assert_eq!(client.list("queue-").unwrap().len(), 16);
    assert_eq!(client.stat_plane().unwrap().sum("handoffs"), 0);
    plane.stop().expect("no shard was lost");
}

#[test]
fn a_shard_without_partitions_gets_no_connections() {
    let config = PlaneConfig { shards: 3, partitions: Some(2), ..PlaneConfig::default() };
    let plane = Plane::start(config).expect("this host can");
    let report = drive(&plane, |settings| settings.shard_aware = true);
    assert!(report.by_shard.iter().all(|shard| shard.handoffs == 0), "{}", report.to_json());
    plane.stop().expect("no shard was lost");
}
