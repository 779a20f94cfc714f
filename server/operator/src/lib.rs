//! The tasks of operators that need many requests. The gateway runs them for HTTP and the web page,
//! and the commands run them over their connection, so that both give the same answers.
//!
//! The rules by which something needs attention are not here: each shard applies them.
#![allow(missing_docs, reason = "docs/observability.md describes the documents")]

pub mod connections;
pub mod definitions;
pub mod failures;
pub mod overview;

use std::collections::BTreeMap;

use ringway_protocol::limits::LIST_ENTRIES_MAX;
use ringway_protocol::{Code, QueueId, Reply, Request};
use ringway_requests::definition::Patch;
use ringway_requests::words::{Ask, from_json, to_json};
pub use ringway_requests::{attention, survey};
use ringway_workflows::words as flows;
use serde::de::DeserializeOwned;

/// The bytes that an item of a listing needs beside its texts.
const ITEM_BYTES: usize = 128;

/// A server, as one user reaches it.
#[allow(async_fn_in_trait, reason = "its futures stay on their thread")]
pub trait Server {
    type Error;

    /// Sends a request. `read` returns `None` for a reply of another kind.
    async fn ask<T>(
        &self,
        request: Request<'_>,
        read: impl FnOnce(Reply<'_>) -> Option<T>,
    ) -> Result<T, Self::Error>;
    /// Claims memory that a task keeps until its end. Only a task within the server has a limit.
    fn hold(&self, _bytes: usize) -> Result<(), Self::Error> {
        Ok(())
    }
    fn refusal(code: Code, sentence: String) -> Self::Error;
    fn code_of(error: &Self::Error) -> Option<Code>;
}

/// One that also changes queues.
#[allow(async_fn_in_trait, reason = "its futures stay on their thread")]
pub trait Administered: Server {
    /// Creates a queue, or changes the named options.
    async fn declare_or_update(&self, name: &str, options: &Patch) -> Result<(), Self::Error>;
    /// Removes messages, and returns their number.
    async fn remove_all(&self, queue: QueueId, sequences: &[u64]) -> Result<u32, Self::Error>;
    /// Returns the dead letters with a header to their queues, and their number.
    async fn redrive_with(
        &self,
        letters: (&str, QueueId),
        header: (&str, &str),
    ) -> Result<u64, Self::Error>;
}

async fn control<S: Server, T: DeserializeOwned>(
    server: &S,
    queue: QueueId,
    ask: &Ask,
) -> Result<T, S::Error> {
    server.ask(Request::Control { queue, ask: &to_json(ask) }, document).await
}

async fn workflow<S: Server, T: DeserializeOwned>(
    server: &S,
    queue: QueueId,
    ask: &flows::Ask,
) -> Result<T, S::Error> {
    server.ask(Request::Workflow { queue, ask: &to_json(ask) }, document).await
}

fn document<T: DeserializeOwned>(reply: Reply<'_>) -> Option<T> {
    let (Reply::Control(json) | Reply::Workflow(json)) = reply else { return None };
    from_json(json).ok()
}

/// Returns the wanted queues among those with a prefix. Unlike opening, this creates none.
async fn queues_with<S: Server>(
    server: &S,
    prefix: &str,
    mut is_wanted: impl FnMut(&str) -> bool,
) -> Result<BTreeMap<String, QueueId>, S::Error> {
    let (mut all, mut cursor) = (BTreeMap::new(), 0);
    loop {
        let mut bytes = 0;
        let read = |reply: Reply<'_>| {
            let Reply::Page { next_cursor, entries } = reply else { return None };
            for entry in entries.iter().filter(|entry| is_wanted(entry.name)) {
                bytes += ITEM_BYTES + entry.name.len();
                all.insert(entry.name.to_owned(), entry.queue);
            }
            Some(next_cursor)
        };
        cursor =
            server.ask(Request::List { cursor, limit: LIST_ENTRIES_MAX, prefix }, read).await?;
        server.hold(bytes)?;
        if cursor == 0 {
            return Ok(all);
        }
    }
}

/// Returns the next instances in a state. The page is empty only at the end.
pub async fn instances_in<S: Server>(
    server: &S,
    queue: QueueId,
    state: &str,
    mut list: flows::List,
) -> Result<flows::Page, S::Error> {
    loop {
        let page: flows::Page;
        let ask = flows::Ask::ListIn(state.to_owned(), list.clone());
        (page, list.after) = workflow(server, queue, &ask).await?;
        if !page.more || !page.instances.is_empty() {
            return Ok(page);
        }
    }
}
