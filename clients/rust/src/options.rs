//! [`Options`]: timeouts, reconnecting and routing of a client.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::observer::Observer;

/// Options of a client. [`Default`] suits a server without a token.
#[derive(Clone, Debug)]
pub struct Options {
    /// The access token; empty for none. At most 1,024 bytes.
    pub token: String,
    /// A file whose first line replaces `token`. Each new connection reads it again, so that a
    /// running program follows a rotation. While it is empty or unreadable, `token` counts.
    pub token_file: Option<PathBuf>,
    /// Encrypts the connections; `None` for plain ones.
    pub tls: Option<Tls>,
    /// How long to try one address.
    pub connect_timeout: Duration,
    /// How long to wait for a reply, in addition to the wait of a take and to
    /// [`Options::held_timeout`]. After a lost connection, a request has this time to connect
    /// again.
    pub reply_timeout: Duration,
    /// How long a full queue may hold a put before the client gives up. This should be at least the
    /// `wait_max_ms` of the queues that hold puts: a put that waits longer fails with an unknown
    /// result. The default of a minute is also the default of queues; the server allows up to an
    /// hour.
    pub held_timeout: Duration,
    /// If no data arrives for this long while a request is in flight, the client sends a ping.
    /// After twice this time it gives the connection up. If the address names several hosts, the
    /// default of 15 s stands for 2 s.
    pub heartbeat: Duration,
    /// How long an unused connection stays open. Zero keeps connections open and disables their
    /// periodic checks. Without these checks the leases of deliveries that wait in the client are
    /// not extended, and the server may end a connection on which data waits while a thread works
    /// on a delivery for longer than two heartbeats of the server.
    pub idle_timeout: Duration,
    /// The pause before the second attempt to connect. Each further pause is twice as long, up to
    /// [`Options::backoff_max`], and varies by a quarter at random.
    pub backoff: Duration,
    /// The longest pause between two attempts, and thus about the time within which a client finds
    /// a server that has returned.
    pub backoff_max: Duration,
    /// How long a thread polls its connection before it sleeps, if no other thread waits on it. A
    /// reply from a server near by arrives sooner than a thread falls asleep and wakes up. If
    /// replies take longer than this, only one wait in 64 polls. Zero saves CPU time. The async
    /// client never polls.
    pub spin: Duration,
    /// Whether to connect to each shard that is needed, and send requests directly to the shard
    /// that owns the queue. Shards that cannot be reached are served over the address that the
    /// program gave.
    pub shard_aware: bool,
    /// Is called at each step of each request.
    pub observer: Option<Arc<dyn Observer>>,
}

/// How connections are encrypted. The files are in PEM form, and are read for each connection.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tls {
    /// The certificates of the authorities to trust; `None` for those that the host trusts.
    pub ca: Option<PathBuf>,
    /// The certificate of this client, if the server asks for one.
    pub cert: Option<PathBuf>,
    /// The private key of that certificate; `None` if it is in the same file.
    pub key: Option<PathBuf>,
    /// The name for which the server needs a certificate; `None` for the host of its address.
    pub name: Option<String>,
}

impl Options {
    /// Returns the token for a new connection.
    pub(crate) fn current_token(&self) -> String {
        let text = self.token_file.as_ref().and_then(|path| std::fs::read_to_string(path).ok());
        let line = text.as_ref().and_then(|it| it.trim_start_matches('\u{feff}').lines().next());
        line.filter(|line| !line.is_empty()).unwrap_or(&self.token).to_owned()
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            token: String::new(),
            token_file: None,
            tls: None,
            connect_timeout: Duration::from_secs(5),
            reply_timeout: Duration::from_secs(30),
            held_timeout: Duration::from_secs(60),
            heartbeat: Duration::from_secs(15),
            idle_timeout: Duration::from_secs(300),
            backoff: Duration::from_millis(50),
            backoff_max: Duration::from_millis(750),
            spin: Duration::from_micros(20),
            shard_aware: true,
            observer: None,
        }
    }
}
