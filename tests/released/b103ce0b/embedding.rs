//! A program that embeds the plane of commit b103ce0b. It names every field and every variant, so
//! it stops compiling if one is added.

use ringway_protocol::QueueOptions;
use ringway_shards::gateway::GatewayPorts;
use ringway_shards::machine::executor::ExecutorError;
use ringway_shards::machine::linux::{self, LinuxConfig, ReceiveMode};
use ringway_shards::machine::probe::{Finding, Probe, ProbeOptions, Severity};
use ringway_shards::plane::{Plane, PlaneConfig, StartError, first_id_number};

fn probe() -> LinuxConfig {
    let world = LinuxConfig {
        submission_entries: 256,
        completion_entries: 4096,
        small_buffers: 64,
        small_buffer_bytes: 4 << 10,
        large_buffers: 16,
        large_buffer_bytes: 64 << 10,
        receive: ReceiveMode::Multishot,
    };
    let options = ProbeOptions {
        shards: 1,
        connections: 10,
        world,
        receive: None,
        accept_known_bad_kernel: false,
    };
    let Probe { findings, mode } = Probe::run(&options);
    for Finding { check, found, wanted, remedy, severity } in findings {
        match severity {
            Severity::Good | Severity::Advice => {}
            Severity::Fatal => panic!("{check}: {found} instead of {wanted}; {remedy}"),
        }
    }
    let (ReceiveMode::Multishot | ReceiveMode::SingleShot | ReceiveMode::Readiness) = mode;
    LinuxConfig { receive: mode, ..options.world }
}

fn cause(error: &StartError) -> &'static str {
    use linux::StartError::{Buffers, Doorbell, Ring};
    match error {
        StartError::Config(_) | StartError::Bind { address: _, source: _ } => "settings",
        StartError::World { shard: _, source: Ring(_) | Doorbell(_) | Buffers(_) } => "kernel",
        StartError::Executor(
            ExecutorError::Thread { name: _, source: _ }
            | ExecutorError::Pin { name: _, cpu: _, source: _ }
            | ExecutorError::Start { name: _, reason: _ }
            | ExecutorError::Lost { name: _ },
        ) => "thread",
        StartError::Resources(_) | StartError::Data(_) => "host",
    }
}

#[test]
fn programs_that_embed_a_plane_go_on_working() {
    let config = PlaneConfig {
        listen: ([127, 0, 0, 1], 0).into(),
        shard_listen: None,
        advertise: None,
        shards: 1,
        partitions: None,
        data: None,
        cpus: Vec::new(),
        certificates: None,
        token: Vec::new(),
        users: None,
        audit: None,
        spans: None,
        auto_declare: false,
        seed: 0,
        first_id_number: first_id_number(),
        defaults: QueueOptions::default(),
        spin_ns: 0,
        connections_max: 10,
        connects_max: 100,
        address_connects_max: 0,
        connection_puts_max: 0,
        message_bytes_max: 1 << 20,
        memory_bytes: None,
        quotas: Vec::new(),
        heartbeat_ms: 10_000,
        greeting_ms: 10_000,
        frame_ms: 10_000,
        capabilities: None,
        gateway: None,
        gateway_ports: GatewayPorts::All,
        proxy: None,
        linux: probe(),
    };
    let plane = Plane::start(config).unwrap_or_else(|error| panic!("{}: {error}", cause(&error)));
    let mut lane = plane.lane("orders", None).expect("a lane");
    assert_eq!(lane.enqueue_batch([&b"one"[..], b"two"]), Ok(0));
    assert_eq!(lane.dequeue(), Ok(Some(&b"one"[..])));
    assert_eq!(plane.left_over(), [("orders".to_owned(), 1)]);
    plane.stop().expect("no shard has failed");
}
