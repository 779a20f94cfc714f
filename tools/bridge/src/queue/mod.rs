//! Ringway's side of a bridge.

mod source;
mod target;

use std::sync::{Mutex, PoisonError};

use ringway_client::tokio::Client;
use ringway_client::{Code, Error};

pub use self::source::Source;
pub use self::target::Target;
use crate::bridge::Trouble;
use crate::settings::Bridge;

/// Identifies the queues of the server on which a queue or a group was last found. If it is missing
/// there, it was deleted, and must not return without its options.
#[derive(Debug, Default)]
pub struct Found(Mutex<Option<u64>>);

impl Found {
    /// Finds a queue or a group, or creates it unless it was deleted.
    async fn or_create<T>(
        &self,
        client: &Client,
        found: Result<T, Error>,
        create: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Trouble> {
        let dataset = Some(client.dataset().await.map_err(trouble)?);
        let before = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let code = found.as_ref().err().and_then(Error::code);
        let is_missing = matches!(code, Some(Code::NoSuchQueue | Code::NoSuchGroup));
        if is_missing && before == dataset {
            let text = "Ringway: its queue or group was deleted: create it again";
            return Err(Trouble::connect(text));
        }
        let found = if is_missing { create.await } else { found };
        let found = found.map_err(trouble)?;
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = dataset;
        Ok(found)
    }
}

async fn connect(bridge: &Bridge) -> Result<Client, Trouble> {
    let (address, options) = &bridge.server;
    Client::connect(address, options).await.map_err(trouble)
}

/// What an error of the client means for a bridge.
fn trouble(error: Error) -> Trouble {
    let text = format!("Ringway: {error}");
    match error.retry_after() {
        Some(_) if error.code() != Some(Code::Draining) => Trouble::wait(text),
        _ => Trouble::connect(text),
    }
}
