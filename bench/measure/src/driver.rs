//! The driver of a measured server, and why it was chosen.
//!
//! The server itself is asked, because it may run on another host or be another version.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use ringway_client::{Options, Socket};
use ringway_command::http::{self, Method, StatusCode};
use ringway_command::terminal;
use serde::{Deserialize, Serialize};

use crate::runner::server::Server;

const METRIC: &str = "ringway_driver_info{";
const UNKNOWN: &str = "unknown";
/// A server whose disk stalls shows its metrics after 4 s.
const PATIENCE: Duration = Duration::from_secs(5);

/// How a server does its I/O.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Driver {
    /// `io_uring`, `epoll`, `io_uring+epoll` if the shards differ, or `unknown`.
    pub name: String,
    /// Why the server chose it, or why it is unknown.
    pub reason: String,
}

impl Driver {
    /// Reads it from the metrics of the server at `host:port`, with the token and TLS of `options`.
    pub fn ask(address: &str, options: &Options) -> Self {
        let request = http::request(Method::GET, "/metrics?queues=0", &options.token, "".into());
        let send = |it| http::exchange(Socket::connect(address, options, PATIENCE)?, it, PATIENCE);
        match request.and_then(send) {
            Ok((StatusCode::OK, page)) => Self::read(&String::from_utf8_lossy(&page)),
            Ok((status, _)) => Self::unknown(format!("/metrics answers {status}")),
            Err(error) => Self::unknown(format!("this port does not serve /metrics: {error}")),
        }
    }

    /// Asks a server that a benchmark has started.
    pub fn of_server(server: &Server) -> Self {
        Self::ask(server.address(), &Options::default())
    }

    /// Starts a server of `program` as benchmarks do, and asks it.
    pub fn of_program(program: &Path) -> Self {
        let server = Server::start(program, &["--shards".into(), "1".into()]);
        server.map_or_else(Self::unknown, |server| Self::of_server(&server))
    }

    /// The driver of saved figures that name none.
    pub(crate) fn of_earlier_versions() -> Self {
        Self { name: "io_uring".into(), reason: "that version had no other driver".into() }
    }

    pub(crate) fn unknown(reason: impl fmt::Display) -> Self {
        Self { name: UNKNOWN.into(), reason: reason.to_string() }
    }

    /// Returns true if both are known, and are different drivers.
    pub fn differs_from(&self, other: &Self) -> bool {
        self.name != other.name && self.name != UNKNOWN && other.name != UNKNOWN
    }

    fn read(page: &str) -> Self {
        let found = page.lines().filter_map(|line| {
            let labels = line.strip_prefix(METRIC)?;
            Some(Self { name: label(labels, "driver")?, reason: label(labels, "reason")? })
        });
        let all = found.reduce(|one, other| Self {
            name: format!("{}+{}", one.name, other.name),
            reason: format!("{}; {}", one.reason, other.reason),
        });
        all.unwrap_or_else(|| Self::unknown("/metrics names none"))
    }
}

impl fmt::Display for Driver {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&terminal::line(&format!("{} ({})", self.name, self.reason)))
    }
}

/// Returns the value of a label. The escapes of Prometheus are among those of JSON.
fn label(labels: &str, name: &str) -> Option<String> {
    let (_, value) = labels.split_once(&format!("{name}="))?;
    serde_json::Deserializer::from_str(value).into_iter().next()?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_names_the_driver_or_why_it_is_unknown() {
        let page = |line| format!("# HELP ringway_driver_info\n{line}\n");
        for (response, expected) in [
            (
                page(r#"ringway_driver_info{driver="epoll",reason="a \"filter\", or so"} 1"#),
                r#"epoll (a "filter", or so)"#,
            ),
            (
                page(
                    "ringway_driver_info{driver=\"io_uring\",reason=\"a\"} 1\n\
                      ringway_driver_info{driver=\"epoll\",reason=\"b\"} 1",
                ),
                "io_uring+epoll (a; b)",
            ),
            (page("ringway_shards 2"), "unknown (/metrics names none"),
            (page(r#"ringway_driver_info{driver="ep"#), "unknown (/metrics names none"),
        ] {
            let driver = Driver::read(&response).to_string();
            assert!(driver.starts_with(expected), "{response:?} gave {driver}");
        }
    }
}
