//! NATS, with JetStream, which stores messages and confirms them, and without.

mod consumers;
mod reader;
mod source;
mod stored;
mod subjects;
mod target;

use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_nats::connection::State;
use async_nats::jetstream::{Context, response::Response};
use async_nats::{Client, ConnectErrorKind, ConnectOptions, Event};
use ringway_command::values::switch;
use serde::Deserialize;
use serde_json::json;

pub use self::source::{CoreSource, StreamSource};
pub use self::target::{CoreTarget, StreamTarget};
use crate::bridge::Trouble;
use crate::place::{Login, Place};
use crate::settings::Bridge;
use crate::status::Status;

/// How long the server may take for an answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// How often a source looks whether its connection has ended.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// An error that may be gone with the next connection.
fn failed(error: impl Display) -> Trouble {
    Trouble::connect(format!("NATS: {error}"))
}

/// Returns the names of the streams that store a subject, or a part of a pattern: at least one.
async fn streams_of(context: &Context, subject: &str) -> Result<Vec<String>, Trouble> {
    #[derive(Deserialize)]
    struct Page {
        total: usize,
        streams: Option<Vec<String>>,
    }
    let missing = |cause: &dyn Display| {
        failed(format_args!(
            "no stream stores {subject}{cause}: create one, or write nats-core:// if messages may \
             be lost"
        ))
    };
    let mut names = Vec::new();
    loop {
        let request = json!({ "subject": subject, "offset": names.len() });
        let page: Page = match context.request("STREAM.NAMES", &request).await {
            Ok(Response::Ok(page)) => page,
            Ok(Response::Err { error }) => return Err(missing(&format_args!(" ({error})"))),
            Err(error) => return Err(missing(&format_args!(" ({error})"))),
        };
        let before = names.len();
        names.extend(page.streams.unwrap_or_default());
        if names.len() >= page.total || names.len() == before {
            return if names.is_empty() { Err(missing(&"")) } else { Ok(names) };
        }
    }
}

/// Refuses settings that no server could accept.
pub fn check(bridge: &Bridge) -> Result<(), Trouble> {
    const KNOWN: [&str; 8] =
        ["user", "password", "token", "credentials", "tls", "ca", "cert", "key"];
    let refuse = |text: String| Err(Trouble::settings(text));
    if let Some(name) = bridge.set.keys().find(|name| !KNOWN.contains(&name.as_str())) {
        return refuse(format!("NATS has no setting '{name}': there are {}", KNOWN.join(", ")));
    }
    for [one, other] in [["user", "password"], ["cert", "key"]] {
        if bridge.set.contains_key(one) != bridge.set.contains_key(other) {
            return refuse(format!("NATS needs both {one} and {other}"));
        }
    }
    match bridge.set.get("tls").map(|value| switch(value)) {
        Some(Err(why)) => refuse(format!("NATS: tls: {why}")),
        _ => Ok(()),
    }
}

/// The options of a connection. A login among the settings replaces that of the address.
async fn options(bridge: &Bridge, login: Option<&Login>) -> Result<ConnectOptions, Trouble> {
    let get = |name| bridge.set.get(name).cloned();
    let mut options = ConnectOptions::new()
        .name(&bridge.name)
        .connection_timeout(ANSWER_WITHIN)
        .request_timeout(Some(ANSWER_WITHIN));
    let user = get("user").zip(get("password"));
    let user = user.map(|(name, password)| Login::User { name, password });
    options = match user.or(get("token").map(Login::Token)).or(login.cloned()) {
        Some(Login::User { name, password }) => options.user_and_password(name, password),
        Some(Login::Token(token)) => options.token(token),
        None => options,
    };
    // It is read for each connection, so a new file replaces expired credentials.
    if let Some(path) = get("credentials") {
        let read = options.credentials_file(&path).await;
        options = read.map_err(|error| failed(format_args!("credentials: {path}: {error}")))?;
    }
    if get("tls").is_some_and(|value| switch(&value) == Ok(true)) {
        options = options.require_tls(true);
    }
    if let Some(path) = get("ca") {
        options = options.add_root_certificates(path.into());
    }
    if let Some((cert, key)) = get("cert").zip(get("key")) {
        options = options.add_client_certificate(cert.into(), key.into());
    }
    Ok(options)
}

/// Returns when the first connection of a client has ended. The client would connect again by
/// itself, but with its old credentials, and without the requests that were open.
async fn ended(client: &Client) -> Trouble {
    while client.connection_state() == State::Connected
        && client.statistics().connects.load(Relaxed) <= 1
    {
        tokio::time::sleep(LOOK_EVERY).await;
    }
    failed("the connection has ended")
}

/// Waits until all that was published has left the client.
async fn flush(client: &Client) -> Result<(), Trouble> {
    tokio::time::timeout(ANSWER_WITHIN, client.flush()).await.map_err(failed)?.map_err(failed)
}

/// Connects, and returns the subject as well.
async fn connect(bridge: &Bridge, status: &Arc<Status>) -> Result<(Client, String), Trouble> {
    let place = if matches!(bridge.to, Place::Queue(_)) { &bridge.from } else { &bridge.to };
    let Place::Nats { servers, login, subject, .. } = place else {
        unreachable!("one side is NATS");
    };
    let mut options = options(bridge, login.as_ref()).await?;
    let status = Arc::clone(status);
    options = options.event_callback(move |event| {
        match event {
            Event::Connected => status.reconnected(),
            Event::Disconnected => status.note("NATS: the connection has ended"),
            Event::SlowConsumer(_) => {
                status.note("NATS: messages were lost, because the queue takes them too slowly");
            }
            Event::ServerError(_) | Event::ClientError(_) => status.note(&format!("NATS: {event}")),
            _ => {}
        }
        async {}
    });
    let servers: Vec<_> = servers.split(',').map(str::to_owned).collect();
    let connected = options.connect(servers).await.map_err(|error| {
        let text = format!("{place}: {error}");
        match error.kind() {
            ConnectErrorKind::ServerParse => Trouble::settings(text),
            _ => Trouble::connect(text),
        }
    })?;
    Ok((connected, subject.clone()))
}
