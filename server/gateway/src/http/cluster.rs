//! The cluster over HTTP: the messages of its gRPC service as JSON.

use super::problem::Problem;
use super::{json, text};
use crate::cluster::Request;
use crate::queues::Queues;
use crate::response::Body;
use ::http::{Response, StatusCode};
use serde::de::DeserializeOwned;

/// Returns the name of the change that a path stands for.
pub fn change(path: &str) -> Option<&'static str> {
    let name = path.strip_prefix("/v1/cluster/")?;
    ["init", "join", "leave", "lead", "balance", "split", "recover"]
        .into_iter()
        .find(|known| *known == name)
}

/// Makes the change with this name, if there is one, and returns the status.
pub async fn respond(
    queues: &Queues,
    change: Option<&str>,
    body: &[u8],
) -> Result<Response<Body>, Problem> {
    let request = match change {
        Some("init") => Request::Init,
        Some("join") => Request::Join(read(body)?),
        Some("leave") => Request::Leave(read(body)?),
        Some("lead") => Request::Lead(read(body)?),
        Some("balance") => Request::Balance,
        Some("split") => Request::Split(read(body)?),
        Some("recover") => Request::Recover(read(body)?),
        _ => Request::Status,
    };
    Ok(json::response(StatusCode::OK, &queues.ask_cluster(request).await?))
}

fn read<T: DeserializeOwned + Default>(body: &[u8]) -> Result<T, Problem> {
    match text::decode(body)?.trim() {
        "" => Ok(T::default()),
        text => {
            serde_json::from_str(text).map_err(|why| Problem::wrong(format!("the body: {why}")))
        }
    }
}
