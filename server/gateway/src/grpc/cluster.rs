//! The service of the cluster.

use super::messages::Messages;
use super::{response, unknown};
use crate::cluster::Request;
use crate::queues::Queues;
use crate::response::Body;
use http::Response;
use tonic::Status;

/// Answers a call.
pub async fn serve(
    queues: &Queues,
    method: &str,
    mut messages: Messages,
) -> Result<Response<Body>, Status> {
    let request = match method {
        "GetClusterStatus" => messages.only().await.map(|()| Request::Status)?,
        "InitCluster" => messages.only().await.map(|()| Request::Init)?,
        "JoinCluster" => Request::Join(messages.only().await?),
        "LeaveCluster" => Request::Leave(messages.only().await?),
        "MoveLeader" => Request::Lead(messages.only().await?),
        "BalanceCluster" => messages.only().await.map(|()| Request::Balance)?,
        "SplitCluster" => Request::Split(messages.only().await?),
        "RecoverCluster" => Request::Recover(messages.only().await?),
        _ => return Err(unknown()),
    };
    Ok(response(&queues.ask_cluster(request).await?))
}
