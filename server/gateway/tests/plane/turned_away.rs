//! Clients that a full server turns away, and consumers that come while it drains, over HTTP and
//! gRPC.

use crate::waiting::until_async;
use crate::{PATIENCE, channel, start, within};
use ringway_gateway::GatewayConfig;
use ringway_gateway::proto::queue_service_client::QueueServiceClient;
use ringway_gateway::proto::{AckRequest, TakeRequest};
use ringway_shards::plane::{Plane, PlaneConfig};
use std::net::TcpStream;
use std::process::Command;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

fn plane(shards: usize, connections_max: usize) -> Plane {
    let greeting_ms = PATIENCE.as_millis() as u64;
    let plane = PlaneConfig { shards, connections_max, greeting_ms, ..PlaneConfig::default() };
    start(GatewayConfig::default(), plane)
}

/// The status and the rest of a response, headers included.
fn curl(address: &str, version: &str, arguments: &[&str], path: &str) -> (String, String) {
    let mut command = Command::new("curl");
    command.args(["-sS", "-i", "-m", "30", "-w", "%{stderr}%{http_code}", version]).args(arguments);
    let output = command.arg(format!("http://{address}{path}")).output().expect("curl is there");
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    (text(output.stderr), text(output.stdout))
}

async fn serving_status(address: &str) -> ServingStatus {
    let mut health = HealthClient::new(channel(address).await);
    let answer = health.check(HealthCheckRequest::default()).await.expect("it answers");
    answer.into_inner().status()
}

#[ignore = "needs curl"]
#[test]
fn a_full_server_answers_each_client_in_its_protocol() {
    let plane = plane(1, 2);
    let address = plane.address().to_string();
    let _occupied = [(); 2].map(|()| TcpStream::connect(&address).expect("it listens"));
    for version in ["--http1.1", "--http2-prior-knowledge"] {
        assert_eq!(curl(&address, version, &[], "/healthz").0, "200", "{version}");
        assert_eq!(curl(&address, version, &[], "/readyz").0, "503", "{version}");
        let (status, response) = curl(&address, version, &["-d", "x"], "/v1/queues/jobs/messages");
        assert_eq!(status, "503", "{version}: {response}");
        assert!(response.contains("application/problem+json"), "{version}: {response}");
        assert!(response.contains("urn:ringway:TooManyConnections"), "{version}: {response}");
        let closes = response.contains("connection: close");
        assert_eq!(closes, version == "--http1.1", "{version}: {response}");
    }
    within(async {
        assert_eq!(serving_status(&address).await, ServingStatus::NotServing);
        let mut queues = QueueServiceClient::new(channel(&address).await);
        let refused = queues.take(TakeRequest::default()).await.expect_err("it is full");
        assert_eq!(refused.code(), Code::Unavailable, "{refused}");
        assert!(refused.message().contains("as many connections"), "{refused}");
    });
}

#[test]
fn a_grpc_consumer_that_comes_while_the_server_drains_is_served() {
    let plane = plane(2, 100);
    let address = plane.address().to_string();
    let mut lane = plane.lane("jobs", None).expect("declared");
    lane.enqueue(b"hello").expect("put");
    drop(lane);
    let drain = std::thread::spawn(move || plane.drain(PATIENCE, || false));
    within(async {
        let drains = async || serving_status(&address).await != ServingStatus::Serving;
        until_async("the plane drains", tokio::time::sleep, drains).await;
        let mut queues = QueueServiceClient::new(channel(&address).await);
        let request =
            TakeRequest { queue: "jobs".to_owned(), messages_max: 1, ..TakeRequest::default() };
        let taken = queues.take(request).await.expect("taken").into_inner();
        assert_eq!(taken.messages.len(), 1);
        let request = AckRequest { queue: "jobs".to_owned(), lease: taken.lease, messages: vec![] };
        assert_eq!(queues.ack(request).await.expect("settled").into_inner().settled, 1);
    });
    let report = drain.join().expect("no panic").expect("shards end");
    assert!(report.is_clean(), "{report:?}");
}
