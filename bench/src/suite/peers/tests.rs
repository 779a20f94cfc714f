//! The peers' loads against the real servers, where the host has them.

use std::time::Duration;

use super::load::Load;
use super::*;
use ringway_measure::floors::CpuPair;

pub(super) fn bench() -> Bench {
    let cpu = CpuPair::choose(None, None).expect("this host tells its CPUs").server;
    let cpus = CpuPair { server: cpu, client: cpu };
    Bench { duration: Duration::from_millis(40), ..Bench::quick("ringway".into(), cpus) }
}

/// Returns the result of `work`, which needs the other system to be installed.
fn must<T>(work: impl FnOnce() -> Result<T, Failure>) -> T {
    work().unwrap_or_else(|failure| panic!("{failure}"))
}

/// Connections, messages of a window and of a batch, and whether they are taken: as scenarios use
/// them, and smaller ones.
const SHAPES: [(u32, u32, u32, bool); 4] =
    [(1, 1, 1, false), (3, 6, 2, true), (4, 64, 1, true), (2, 256, 256, true)];

/// Loads a peer in each of these shapes, and at one of these levels after the other.
fn check(system: System, levels: &[Safety]) {
    for (shape, safety) in SHAPES.into_iter().zip(levels.iter().cycle().copied()) {
        let (connections, pipeline, batch, takes) = shape;
        let run = PeerRun { connections, pipeline, batch, safety, takes, bytes: 100 };
        let figures = must(|| Loaded(system, run).measure(&bench()));
        for figure in [
            Figure::MessagesPerSecond,
            Figure::ServerCpuNsPerMessage,
            Figure::MessagesPerServerCpuSecond,
        ] {
            assert!(figures.get(figure) > Some(1.0), "{run:?}: {figures:?}");
        }
        assert_eq!(figures.get(Figure::P50Ns).is_some(), connections == 1);
    }
}

#[ignore = "needs the servers of other systems"]
#[test]
fn redis_delivers_each_message_once() {
    check(System::RedisLists, &[Safety::Memory, Safety::Written, Safety::Synced]);
    check(System::RedisStreams, &[Safety::Memory, Safety::Written, Safety::Synced]);
}

#[ignore = "needs the servers of other systems"]
#[test]
fn nats_delivers_each_message_once() {
    check(System::Nats, &[Safety::Memory]);
    check(System::JetStream, &[Safety::Memory, Safety::Written]);
}

#[ignore = "needs the servers of other systems"]
#[test]
fn jetstream_syncs_or_is_reported_as_too_old() {
    if must(|| host::NATS.version()).starts_with("2.9.") {
        let failure = System::JetStream.start(&bench(), Safety::Synced).err();
        assert!(matches!(failure, Some(Failure::NotInstalled(_))), "{failure:?}");
    } else {
        check(System::JetStream, &[Safety::Synced, Safety::Replicated, Safety::Synced]);
    }
}

#[ignore = "needs the servers of other systems"]
#[test]
fn beanstalkd_delivers_each_message_once() {
    check(System::Beanstalkd, &[Safety::Memory, Safety::Written, Safety::Synced]);
}

#[ignore = "needs the servers of other systems"]
#[test]
fn rabbitmq_delivers_each_message_once() {
    check(System::RabbitMq, &[Safety::Memory, Safety::Synced, Safety::Written]);
    assert!(must(rabbit::version).contains('.'));
}

const SMALL: PeerRun = PeerRun {
    connections: 2,
    pipeline: 4,
    batch: 2,
    safety: Safety::Memory,
    takes: true,
    bytes: 100,
};

/// A message that another program put is found: one that is not ours, and one with a number that
/// came already.
fn check_intruder<P: Peer>(system: System) {
    for (bytes, wanted) in [(8, "was not put"), (SMALL.bytes, "message 0 came twice")] {
        let outcome = must(|| {
            let server = system.start(&bench(), Safety::Memory)?;
            let mut load = Load::<P>::connect(SMALL, server.port)?;
            let mut wire = Wire::connect(server.port)?;
            let mut stranger = P::open(&mut wire)?;
            stranger.join(&mut wire, 0, &PeerRun { takes: false, ..SMALL })?;
            stranger.put(&mut wire.outgoing, &mut Once::new(bytes), 1);
            wire.send()?;
            stranger.put_reply(&mut wire, 1)?;
            Ok(load.run_for(Duration::from_millis(5)).and_then(|()| load.finish()))
        });
        let told = outcome.expect_err("a message too many came").to_string();
        assert!(told.contains(wanted), "{told}");
    }
}

#[ignore = "needs the servers of other systems"]
#[test]
fn a_message_too_many_is_found() {
    check_intruder::<Lists>(System::RedisLists);
    check_intruder::<Streams>(System::RedisStreams);
    check_intruder::<Nats>(System::Nats);
    check_intruder::<JetStream>(System::JetStream);
    check_intruder::<Beanstalk>(System::Beanstalkd);
    check_intruder::<Rabbit>(System::RabbitMq);
}

/// What is taken and not acknowledged shows in the server's own counts.
fn check_left<P: Peer>(system: System) {
    for settles in [false, true] {
        let outcome = must(|| {
            let server = system.start(&bench(), Safety::Memory)?;
            let run = PeerRun { connections: 1, ..SMALL };
            let mut wire = Wire::connect(server.port)?;
            let mut peer = P::open(&mut wire)?;
            peer.prepare(&mut wire, &run)?;
            peer.join(&mut wire, 0, &run)?;
            peer.put(&mut wire.outgoing, &mut Once::new(8), 1);
            peer.take(&mut wire.outgoing, 1);
            wire.send()?;
            peer.put_reply(&mut wire, 1)?;
            let mut ids = Vec::new();
            peer.take_reply(&mut wire, 1, |id, _| {
                ids.push(id);
                Ok(())
            })?;
            if settles {
                peer.settle(&mut wire.outgoing, &ids);
                wire.send()?;
                peer.settle_reply(&mut wire, 1)?;
            }
            peer.leave(&mut wire)?;
            let mut wire = Wire::connect(server.port)?;
            Ok(P::open(&mut wire)?.check_end(&mut wire, &run, Counts { put: 1, settled: 1 }))
        });
        assert_eq!(outcome.is_ok(), settles, "{outcome:?}");
    }
}

#[ignore = "needs the servers of other systems"]
#[test]
fn what_is_left_on_the_server_is_found() {
    check_left::<Streams>(System::RedisStreams);
    check_left::<JetStream>(System::JetStream);
    check_left::<Beanstalk>(System::Beanstalkd);
    check_left::<Rabbit>(System::RabbitMq);
}

#[ignore = "needs the servers of other systems"]
#[test]
fn servers_with_nothing_to_do_are_watched_and_connected_to() {
    let bench = Bench { idle: Duration::from_millis(50), ..bench() };
    for system in [System::RedisLists, System::Nats, System::Beanstalkd, System::RabbitMq] {
        let rest = || Idle(system).measure(&bench);
        let figures = must(rest);
        assert!(figures.get(Figure::BytesPerConnection).is_some(), "{system:?}");
        assert!(figures.get(Figure::ResidentBytes) > Some(100_000.0), "{system:?}: {figures:?}");
    }
}
