//! HTTP and gRPC as clients speak them, against a plane in this process.

mod description;
mod grpc;
mod http;
mod turned_away;
#[path = "../../../../tests/common/waiting.rs"]
mod waiting;

use ringway_gateway::{Gateway, GatewayConfig};
use ringway_shards::plane::{Plane, PlaneConfig};
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::{Channel, Endpoint};

/// Longer than anything here takes on a slow and busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// A plane with the gateway, which takes messages of up to 8 MiB.
fn start(gateway: GatewayConfig, plane: PlaneConfig) -> Plane {
    let message_bytes_max = 8 << 20;
    let (request_ms, heartbeat_ms) = (10_000, 15_000);
    let gateway = GatewayConfig { message_bytes_max, request_ms, heartbeat_ms, ..gateway };
    let gateway = Some(Arc::new(Gateway::new(gateway)) as Arc<_>);
    Plane::start(PlaneConfig { gateway, ..plane }).expect("this host can run it")
}

/// Runs a test that must end in time.
fn within<F: Future>(test: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let limited = async { tokio::time::timeout(PATIENCE, test).await.expect("the test ends") };
    runtime.expect("a runtime").block_on(limited)
}

async fn channel(plane_address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{plane_address}")).expect("an address");
    endpoint.connect().await.expect("it listens")
}
