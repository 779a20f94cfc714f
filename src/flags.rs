//! The flags of `ringway serve`, each with its variable of the environment.
//!
//! A flag that is not given stays `None`, so that the configuration file and then the default
//! decide: see [`crate::settings`]. The names follow one rule, which a test keeps: what is the flag
//! `--connections-max` is `RINGWAY_CONNECTIONS_MAX` in the environment and `connections_max` in the
//! file.

use std::path::PathBuf;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::parser::ValueSource;
use serde::Serialize;

use crate::settings::Settings;
use crate::settings::storing::Source;
use crate::units::{CpuList, Memory, QuotaList, ShardCount, Size, Span, count};
use crate::values::switch;

/// What was said on the command line or in the environment.
#[derive(Args, Serialize, Debug, Default)]
pub struct Flags {
    /// Read settings from this TOML file; flags and variables go before it
    #[arg(long, value_name = "FILE", env = "RINGWAY_CONFIG")]
    #[serde(skip)]
    pub config: Option<PathBuf>,

    /// Address to listen on [default: 127.0.0.1:7311]; port 0 takes any free one
    #[arg(long, value_name = "ADDR:PORT", env = "RINGWAY_LISTEN")]
    listen: Option<String>,

    /// Certificate of the server, in PEM form; connections then need TLS
    #[arg(long, value_name = "FILE", env = "RINGWAY_CERT")]
    #[serde(skip)]
    cert: Option<PathBuf>,

    /// Private key of the certificate
    #[arg(long, value_name = "FILE", env = "RINGWAY_KEY")]
    #[serde(skip)]
    key: Option<PathBuf>,

    /// Serve only clients that have a certificate of these authorities
    #[arg(long, value_name = "FILE", env = "RINGWAY_CLIENT_CA")]
    #[serde(skip)]
    client_ca: Option<PathBuf>,

    /// Allow an address that is not loopback also without TLS, or without a token or users
    #[arg(long, env = "RINGWAY_INSECURE", value_name = "BOOL", value_parser = switch,
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    insecure: Option<bool>,

    /// Serve HTTP and gRPC, on every port unless they have their own [default: true]
    #[arg(long, env = "RINGWAY_HTTP", value_name = "BOOL", value_parser = switch,
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    http: Option<bool>,

    /// Address for HTTP and gRPC alone; the other ports speak only our own protocol then
    #[arg(long, value_name = "ADDR:PORT", env = "RINGWAY_HTTP_LISTEN")]
    http_listen: Option<String>,

    /// Names under which browsers may use HTTP, beside localhost and IP addresses
    #[arg(long, value_name = "NAME,NAME", env = "RINGWAY_HTTP_NAMES")]
    http_names: Option<String>,

    /// Time after which an HTTP connection without a request ends [default: 10m 20s]
    #[arg(long, value_name = "DURATION", env = "RINGWAY_HTTP_IDLE")]
    http_idle: Option<Span>,

    /// Addresses or networks of the proxies whose X-Forwarded-For counts, like 10.0.0.0/8
    #[arg(long, value_name = "ADDR,ADDR", env = "RINGWAY_PROXIES")]
    proxies: Option<String>,

    /// URL under which clients of SQS know the server [default: that of each request]
    #[arg(long, value_name = "URL", env = "RINGWAY_SQS_URL")]
    sqs_url: Option<String>,

    /// Account in the URLs and ARNs of SQS [default: 000000000000]
    #[arg(long, value_name = "DIGITS", env = "RINGWAY_SQS_ACCOUNT")]
    sqs_account: Option<String>,

    /// Let clients of SQS set encryption and policies that deny, although these have no effect
    #[arg(long, env = "RINGWAY_SQS_ACCEPT_UNENFORCED", value_name = "BOOL", value_parser = switch,
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    sqs_accept_unenforced: Option<bool>,

    /// Directory in which queues and messages are stored, so that they survive a restart
    /// [default: $XDG_STATE_HOME/ringway, or ~/.local/state/ringway]
    #[arg(long, value_name = "DIR", env = "RINGWAY_DATA",
        value_parser = OsStringValueParser::new().map(PathBuf::from))]
    #[serde(skip)]
    data: Option<PathBuf>,

    /// Store nothing: all queues and messages are lost when the server ends
    #[arg(long, env = "RINGWAY_IN_MEMORY", value_name = "BOOL", value_parser = switch,
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    in_memory: Option<bool>,

    /// Partitions of a new data directory or cluster, 1 to 256; an existing one keeps its number
    /// [default: 256]
    #[arg(long, value_name = "N", env = "RINGWAY_PARTITIONS", value_parser = count::<u64>)]
    partitions: Option<u64>,

    /// Address for the other hosts of a cluster, usually with port 7310; see `ringway cluster`
    #[arg(long, value_name = "HOST:PORT", env = "RINGWAY_CLUSTER_LISTEN")]
    cluster_listen: Option<String>,

    /// The --cluster-listen of all hosts, the same list on each; they then form their cluster by
    /// themselves
    #[arg(long, value_name = "HOST,HOST", env = "RINGWAY_CLUSTER_HOSTS")]
    cluster_hosts: Option<String>,

    /// The zone or rack of this host; a split cluster stores each Raft group in different zones
    #[arg(long, value_name = "NAME", env = "RINGWAY_CLUSTER_ZONE")]
    cluster_zone: Option<String>,

    /// File with the secret by which the hosts of a cluster recognize each other
    #[arg(long, value_name = "FILE", env = "RINGWAY_CLUSTER_SECRET_FILE")]
    #[serde(skip)]
    cluster_secret_file: Option<PathBuf>,

    /// File with the cluster's earlier secret, which counts too while hosts change to a new one
    #[arg(long, value_name = "FILE", env = "RINGWAY_CLUSTER_EARLIER_SECRET_FILE")]
    #[serde(skip)]
    cluster_earlier_secret_file: Option<PathBuf>,

    /// Number of shards, or auto for one on each CPU but two, as far as the limits of the host
    /// allow [default: auto]
    #[arg(long, value_name = "N|auto", env = "RINGWAY_SHARDS")]
    shards: Option<ShardCount>,

    /// CPUs to pin the shards to, like 0-3,8 [default: every CPU that this process may use]
    #[arg(long, value_name = "LIST", env = "RINGWAY_CPUS")]
    cpus: Option<CpuList>,

    /// Pin each shard to a CPU; false suits containers that share their CPUs, and has no effect
    /// with --cpus [default: true]
    #[arg(long, env = "RINGWAY_PIN_SHARDS", value_name = "BOOL", value_parser = switch,
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pin_shards: Option<bool>,

    /// Has no effect, since clients reach all shards through one port
    #[arg(long, hide = true, env = "RINGWAY_SHARD_PORTS")]
    shard_ports: Option<String>,

    /// Name under which clients reach this host of a cluster [default: its own address]
    #[arg(long, value_name = "HOST", env = "RINGWAY_ADVERTISE")]
    advertise: Option<String>,

    /// Token that clients must give; --token-file keeps it out of the process list
    #[arg(long, value_name = "TOKEN", env = "RINGWAY_TOKEN", hide_env_values = true)]
    token: Option<String>,

    /// File whose first line is the token
    #[arg(long, value_name = "FILE", env = "RINGWAY_TOKEN_FILE")]
    #[serde(skip)]
    token_file: Option<PathBuf>,

    /// File of the users, which `ringway token` writes; changes are read while the server runs
    #[arg(long, value_name = "FILE", env = "RINGWAY_USERS")]
    #[serde(skip)]
    users: Option<PathBuf>,

    /// Send spans of traced messages to this OTLP collector, such as http://localhost:4318
    #[arg(long, value_name = "URL", env = "RINGWAY_OTLP", hide_env_values = true)]
    otlp: Option<String>,

    /// Append logins, refusals and changes of queues to this file, as lines of JSON
    #[arg(long, value_name = "FILE", env = "RINGWAY_AUDIT_LOG")]
    #[serde(skip)]
    audit_log: Option<PathBuf>,

    /// Declare a queue with the defaults when it is first named in an open
    #[arg(long, env = "RINGWAY_AUTO_DECLARE", value_name = "BOOL", value_parser = switch,
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    auto_declare: Option<bool>,

    /// How long an idle shard spins before it parks; 0s parks at once [default: 50us]
    #[arg(long, value_name = "DURATION", env = "RINGWAY_SPIN")]
    spin: Option<Span>,

    /// How long the server goes on after SIGTERM while /readyz fails, so that load balancers notice
    /// [default: 0s]
    #[arg(long, value_name = "DURATION", env = "RINGWAY_STOP_DELAY")]
    stop_delay: Option<Span>,

    /// How long a drain may take [default: 30s]
    #[arg(long, value_name = "DURATION", env = "RINGWAY_DRAIN")]
    drain: Option<Span>,

    /// Exit with 1 when a drain leaves messages behind
    #[arg(long, env = "RINGWAY_STRICT_DRAIN", value_name = "BOOL", value_parser = switch,
        num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    strict_drain: Option<bool>,

    /// Most connections of the server [default: 10000]
    #[arg(long, value_name = "N", env = "RINGWAY_CONNECTIONS_MAX",
        value_parser = count::<u64>)]
    connections_max: Option<u64>,

    /// New connections that a port takes a second, the others waiting; 0 for no limit
    /// [default: 5000]
    #[arg(long, value_name = "N", env = "RINGWAY_CONNECTS_MAX",
        value_parser = count::<u32>)]
    connects_max: Option<u32>,

    /// New connections of one address that a port takes a second; 0 for no limit [default: 0]
    #[arg(long, value_name = "N", env = "RINGWAY_ADDRESS_CONNECTS_MAX",
        value_parser = count::<u32>)]
    address_connects_max: Option<u32>,

    /// Most messages that one connection puts a second; 0 for no limit [default: 0]
    #[arg(long, value_name = "N", env = "RINGWAY_CONNECTION_PUTS_MAX",
        value_parser = count::<u32>)]
    connection_puts_max: Option<u32>,

    /// Longest message; what is over 64KiB travels in chunks [default: 16MiB]
    #[arg(long, value_name = "SIZE", env = "RINGWAY_MESSAGE_BYTES_MAX")]
    message_bytes_max: Option<Size>,

    /// Memory that the server uses before it refuses more and more, or auto [default: auto]
    #[arg(long, value_name = "SIZE", env = "RINGWAY_MEMORY")]
    memory: Option<Memory>,

    /// What queues whose names start with PREFIX hold together at most, 0 for no limit; may repeat
    #[arg(long, value_name = "PREFIX=MESSAGES,BYTES", env = "RINGWAY_QUOTA")]
    #[serde(serialize_with = "QuotaList::join", skip_serializing_if = "Vec::is_empty")]
    quota: Vec<QuotaList>,

    /// Time within which a new connection must greet [default: 2s]
    #[arg(long, value_name = "DURATION", env = "RINGWAY_GREETING_TIMEOUT")]
    greeting_timeout: Option<Span>,

    /// Time within which a frame that was begun must end [default: 10s]
    #[arg(long, value_name = "DURATION", env = "RINGWAY_FRAME_TIMEOUT")]
    frame_timeout: Option<Span>,

    /// Silence after which a peer is probed; twice as long without an answer closes [default: 15s]
    #[arg(long, value_name = "DURATION", env = "RINGWAY_HEARTBEAT")]
    heartbeat: Option<Span>,

    /// Most messages of a queue declared without options [default: 10000000]
    #[arg(long, value_name = "N", env = "RINGWAY_QUEUE_MESSAGES_MAX",
        value_parser = count::<u64>)]
    queue_messages_max: Option<u64>,

    /// Most bytes of a queue declared without options [default: 1GiB]
    #[arg(long, value_name = "SIZE", env = "RINGWAY_QUEUE_BYTES_MAX")]
    queue_bytes_max: Option<Size>,

    /// Lease of a queue declared without options [default: 30s]
    #[arg(long, value_name = "DURATION", env = "RINGWAY_QUEUE_LEASE")]
    queue_lease: Option<Span>,

    /// Longest wait of a take from a queue declared without options [default: 1m]
    #[arg(long, value_name = "DURATION", env = "RINGWAY_QUEUE_WAIT_MAX")]
    queue_wait_max: Option<Span>,

    /// Deliveries before a message goes to the dead letters; 0 for no limit [default: 16]
    #[arg(long, value_name = "N", env = "RINGWAY_QUEUE_DELIVERIES_MAX",
        value_parser = count::<u32>)]
    queue_deliveries_max: Option<u32>,

    /// What a full queue declared without options does: reject, drop-oldest, hold [default: reject]
    #[arg(long, value_name = "POLICY", env = "RINGWAY_QUEUE_WHEN_FULL")]
    queue_when_full: Option<String>,

    /// Once serving, write the bound address as one line to this file; it goes when serving ends
    #[arg(long, value_name = "FILE", env = "RINGWAY_PORT_FILE")]
    #[serde(skip)]
    port_file: Option<PathBuf>,

    /// How shards use sockets and files: io_uring, epoll, or auto for io_uring where it works
    /// [default: auto]
    #[arg(long, value_name = "DRIVER", env = "RINGWAY_DRIVER")]
    driver: Option<String>,

    /// Treat the known faults of this kernel's io_uring as fixed by its distributor
    #[arg(long, env = "RINGWAY_ACCEPT_KNOWN_BAD_KERNEL", value_name = "BOOL",
        value_parser = switch, num_args = 0..=1, require_equals = true,
        default_missing_value = "true")]
    accept_known_bad_kernel: Option<bool>,

    /// How io_uring receives: auto, multishot, single-shot or readiness [default: auto]
    #[arg(long, value_name = "WAY", env = "RINGWAY_RECEIVE")]
    receive: Option<String>,

    /// Log lines on stderr from this level on: off, error, warn, info, debug, trace [default: warn]
    #[arg(long, value_name = "LEVEL", env = "RINGWAY_LOG")]
    log: Option<String>,

    /// How log lines are written: text, json, or auto for text on a terminal [default: auto]
    #[arg(long, value_name = "FORMAT", env = "RINGWAY_LOG_FORMAT")]
    log_format: Option<String>,

    /// Where `--data` and `--in-memory` are from.
    #[arg(skip)]
    #[serde(skip)]
    pub storage_sources: [Source; 2],
}

impl Flags {
    /// Notes the sources of the flags that exclude each other.
    pub fn note_sources(&mut self, matches: &clap::ArgMatches) {
        self.storage_sources = ["data", "in_memory"].map(|it| match matches.value_source(it) {
            Some(ValueSource::CommandLine) => Source::Flag,
            Some(_) => Source::Variable,
            None => Source::File,
        });
    }

    /// Whether a token is given, or a file with one.
    pub fn has_token(&self) -> bool {
        self.token.is_some() || self.token_file.is_some()
    }

    /// Sets the paths that are given. They cannot pass through a table of TOML like the other
    /// flags, because a path need not be text.
    pub fn set_paths(&self, settings: &mut Settings) {
        for (given, setting) in [
            (&self.cert, &mut settings.cert),
            (&self.key, &mut settings.key),
            (&self.client_ca, &mut settings.client_ca),
            (&self.data, &mut settings.data),
            (&self.cluster_secret_file, &mut settings.cluster_secret_file),
            (&self.cluster_earlier_secret_file, &mut settings.cluster_earlier_secret_file),
            (&self.token_file, &mut settings.token_file),
            (&self.users, &mut settings.users),
            (&self.audit_log, &mut settings.audit_log),
            (&self.port_file, &mut settings.port_file),
        ] {
            if given.is_some() {
                setting.clone_from(given);
            }
        }
    }
}
