//! Clients of other projects against a plane: curl, and nghttp2's `h2load` with many connections.

use ringway_gateway::{Gateway, GatewayConfig};
use ringway_shards::machine::probe::raise_descriptor_limit;
use ringway_shards::plane::{Plane, PlaneConfig};
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;

/// A plane of two shards that declares the queues that requests name.
fn plane() -> Plane {
    let config = GatewayConfig {
        token: Vec::new(),
        message_bytes_max: 4 << 20,
        request_ms: 300_000,
        heartbeat_ms: 300_000,
        ..GatewayConfig::default()
    };
    let gateway = Some(Arc::new(Gateway::new(config)) as Arc<_>);
    // `h2load` opens all its connections before it sends a byte, which is slow on a busy host.
    let config =
        PlaneConfig { greeting_ms: 300_000, heartbeat_ms: 300_000, ..PlaneConfig::default() };
    let config = PlaneConfig { shards: 2, gateway, auto_declare: true, ..config };
    Plane::start(config).expect("this host can run it")
}

/// What a program says that is run with these words.
fn run(program: &str, arguments: &[&str]) -> String {
    let run = Command::new(program).args(arguments).output();
    let output = run.expect("scripts/setup.sh installs it");
    let told = String::from_utf8_lossy(&output.stdout).into_owned();
    let wrong = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{program}: {told}{wrong}");
    told
}

/// Puts so many messages of 100 B; each has to be answered with 200.
fn put_with_h2load(address: SocketAddr, requests: u32, options: &[&str]) {
    let body = std::env::temp_dir().join(format!("ringway-h2load-{address}"));
    std::fs::write(&body, [b'x'; 100]).expect("a file");
    let (url, count) = (format!("http://{address}/v1/queues/jobs/messages"), requests.to_string());
    let body_option = format!("--data={}", body.display());
    let told = run("h2load", &[options, &["-n", &count, &body_option, &url]].concat());
    let _ = std::fs::remove_file(&body);
    let wanted = format!("{requests} succeeded, 0 failed, 0 errored, 0 timeout");
    assert!(told.contains(&wanted), "{told}");
    assert!(told.contains(&format!("status codes: {requests} 2xx")), "{told}");
}

#[ignore = "needs h2load"]
#[test]
fn a_thousand_streams_share_a_connection() {
    put_with_h2load(plane().address(), 20_000, &["-c", "1", "-m", "1000"]);
}

#[ignore = "needs h2load"]
#[test]
fn thousands_of_connections_are_served_at_once() {
    // Both sides may have as many files open as this process, and need some beside.
    let files = raise_descriptor_limit().expect("up to its own limit");
    let connections = u32::try_from(files).unwrap_or(u32::MAX).saturating_sub(500);
    // The kernel queues 4,096 connections, and may reset further ones.
    let (plane, connections) = (plane(), connections.min(4_000));
    put_with_h2load(plane.address(), connections, &["-c", &connections.to_string()]);
}

#[ignore = "needs curl"]
#[test]
fn both_versions_of_http_are_spoken_with_curl() {
    let plane = plane();
    let url = format!("http://{}/v1/queues/jobs/messages", plane.address());
    for (option, version) in [("--http1.1", "1.1"), ("--http2-prior-knowledge", "2")] {
        let told = run("curl", &["-sS", option, "-w", "%{http_version}", "-d", "hello", &url]);
        assert!(told.contains("\"count\":1") && told.ends_with(version), "{told}");
    }
}
