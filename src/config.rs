//! The checked configuration: what is left of the settings once each is in range and they agree.
//!
//! Nothing after this sees an unchecked value. A refusal names the setting, what is wrong and what
//! to write instead, and ends the program with code 2.

mod addresses;
mod cluster;

use std::hash::{BuildHasher, Hasher, RandomState};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ringway_cluster::host::{HostConfig, loopback_warning};
use ringway_gateway::front::{Departure, Front};
use ringway_gateway::resources::Monitor;
use ringway_gateway::{Gateway, GatewayConfig};
use ringway_protocol::limits::{PAYLOAD_BYTES_MAX, SHARDS_MAX, TOKEN_BYTES_MAX};
use ringway_protocol::options::{FullPolicy, QueueOptions};
use ringway_shards::encryption::{CertificateFiles, Certificates};
use ringway_shards::gateway::GatewayPorts;
use ringway_shards::limits::MEMORY_BYTES_MIN;
use ringway_shards::machine::driver::Driver;
use ringway_shards::machine::linux::ReceiveMode;
use ringway_shards::plane::PlaneConfig;
use ringway_shards::queue::{Quota, Quotas};
use ringway_spans::Export;

use addresses::{address, gateway_ports, http_names, missing_protection};

use crate::connect::first_line;
use crate::failure::Failure;
use crate::logging::{self, Format};
use crate::settings::Settings;
use crate::units::{Memory, ShardCount, Size, Span};
use crate::users::Users;

/// Everything that `ringway serve` runs on.
#[derive(Debug)]
pub struct Config {
    /// What the settings say of the plane. Its CPUs are those asked for, none for every allowed
    /// one; the number of its shards and how it receives are chosen later.
    pub plane: PlaneConfig,
    /// `None` for a single host.
    pub cluster: Option<HostConfig>,
    /// Measures the disk and the certificate for the metrics.
    pub monitor: Monitor,
    /// The file of the users, as far as it was read.
    pub users: Option<Users>,
    pub audit_log: Option<PathBuf>,
    pub export: Export,
    /// How many shards; `None` for as many as suit the CPUs.
    pub shards: Option<usize>,
    /// Whether other hosts can reach the plane although TLS or a token is missing.
    pub is_exposed: bool,
    pub departure: Departure,
    pub stop_delay: Duration,
    pub drain: Duration,
    pub strict_drain: bool,
    pub port_file: Option<PathBuf>,
    /// `None` for the best one that works.
    pub driver: Option<Driver>,
    pub accept_known_bad_kernel: bool,
    /// A way of receiving to be used instead of the best one that works.
    pub receive: Option<ReceiveMode>,
    pub log: log::LevelFilter,
    pub log_format: Format,
}

impl Config {
    /// Checks every setting, and how they relate.
    pub fn check(settings: &Settings) -> Result<Self, Failure> {
        let certificates = certificates(settings)?;
        let listen = address("listen", &settings.listen, settings)?;
        let mut users = settings.users.clone().map(Users::new);
        let mut plane = PlaneConfig {
            listen,
            gateway_ports: gateway_ports(settings)?,
            data: settings.data.clone(),
            partitions: partitions(settings)?,
            cpus: settings.cpus.0.clone(),
            advertise: advertise(&settings.advertise)?,
            certificates,
            token: token(settings)?,
            users: users.as_mut().map(Users::read).transpose().map_err(|error| {
                Failure::usage(format!("users: {error}"), "`ringway token create` adds users")
            })?,
            auto_declare: settings.auto_declare,
            seed: RandomState::new().build_hasher().finish(),
            spin_ns: within("spin", settings.spin, Span::of_ns(0), Span::of_ms(100))?.ns(),
            connections_max: connections_max(settings.connections_max)?,
            connects_max: settings.connects_max,
            address_connects_max: settings.address_connects_max,
            connection_puts_max: settings.connection_puts_max,
            message_bytes_max: message_bytes_max(settings.message_bytes_max)?,
            memory_bytes: memory_bytes(settings.memory)?,
            quotas: quotas(settings)?,
            greeting_ms: timeout_ms("greeting_timeout", settings.greeting_timeout)?,
            frame_ms: timeout_ms("frame_timeout", settings.frame_timeout)?,
            heartbeat_ms: timeout_ms("heartbeat", settings.heartbeat)?,
            defaults: queue(settings)?,
            // Ids begin with the time.
            ..PlaneConfig::default()
        };
        check_own_token(&plane)?;
        let export = Export::check(settings.otlp.as_deref())?;
        let keys = users.as_ref().map(Users::access_keys).unwrap_or_default();
        // Also if HTTP is off: it then answers HTTP clients with an HTTP error.
        let gateway = Gateway::new(GatewayConfig {
            message_bytes_max: plane.message_bytes_max,
            request_ms: plane.frame_ms,
            heartbeat_ms: plane.heartbeat_ms,
            auto_declare: plane.auto_declare,
            names: [http_names(&settings.http_names)?, addresses::own_names(settings)].concat(),
            ..GatewayConfig::default()
        })
        .with_spans(export.counts())
        .with_front(front(settings)?)
        .with_chosen_limits(settings.has_queue_limits)
        .with_access_keys(keys.with_token(&String::from_utf8_lossy(&plane.token)));
        plane.gateway = Some(Arc::new(gateway.clone()));
        let http = match plane.gateway_ports {
            GatewayPorts::Own(address) => address,
            GatewayPorts::All | GatewayPorts::None => listen,
        };
        let is_reached = [listen, http].iter().any(|address| !address.ip().is_loopback());
        let (monitor, departure) = (gateway.monitor(), gateway.departure());
        let cluster = cluster::check(settings, &plane, gateway)?;
        let is_open = cluster.as_ref().is_some_and(|host| cluster::is_exposed(host, settings));
        let is_exposed = is_open || (is_reached && missing_protection(settings).is_some());
        Ok(Self {
            cluster,
            monitor,
            plane,
            users,
            audit_log: settings.audit_log.clone(),
            export,
            is_exposed,
            shards: shards(settings.shards)?,
            departure,
            stop_delay: within(
                "stop_delay",
                settings.stop_delay,
                Span::of_ns(0),
                Span::of_ms(3_600_000),
            )?
            .0,
            drain: within("drain", settings.drain, Span::of_ns(0), Span::of_ms(24 * 3_600_000))?.0,
            strict_drain: settings.strict_drain,
            port_file: settings.port_file.clone(),
            driver: driver(&settings.driver)?,
            accept_known_bad_kernel: settings.accept_known_bad_kernel,
            receive: receive(&settings.receive)?,
            log: logging::level(&word(&settings.log))?,
            log_format: Format::read(&word(&settings.log_format))?,
        })
    }
}

/// Warns of names that let the server listen where no other host reaches it.
pub fn warn_of_loopback(config: &Config, settings: &Settings) {
    let http = match config.plane.gateway_ports {
        GatewayPorts::Own(address) => Some(address),
        GatewayPorts::All | GatewayPorts::None => None,
    };
    for (name, text, found) in [
        ("listen", &settings.listen, Some(config.plane.listen)),
        ("http_listen", &settings.http_listen, http),
        ("cluster_listen", &settings.cluster_listen, config.cluster.as_ref().map(|it| it.listen)),
    ] {
        let found = found.zip(ringway_client::complete_address(text).ok());
        if let Some(warning) = found.and_then(|(found, text)| loopback_warning(&text, found.ip())) {
            log::warn!("{name}: {warning}");
        }
    }
}

fn front(settings: &Settings) -> Result<Front, Failure> {
    let mut front = Front::default();
    front.set_proxies(&settings.proxies).map_err(|word| {
        let sentence = format!("proxies: '{word}' is no IP address or network");
        Failure::usage(sentence, "write them like 10.0.0.7,10.1.0.0/16")
    })?;
    if !front.set_url(&settings.sqs_url) {
        let remedy = "write one like https://queue.example.com, without a login or a query";
        return Err(Failure::usage("sqs_url: this is no URL of HTTP", remedy));
    }
    if !front.set_account(&settings.sqs_account) {
        let sentence = format!("sqs_account: '{}' is no account", settings.sqs_account);
        return Err(Failure::usage(sentence, "write twelve digits, in a file within quotes"));
    }
    front.accepts_unenforced = settings.sqs_accept_unenforced;
    front.idle_ms = timeout_ms("http_idle", settings.http_idle)?;
    // If --greeting-timeout is set, it also limits unused HTTP connections.
    if settings.greeting_timeout == Settings::default().greeting_timeout {
        front.unused_ms = front.idle_ms;
    }
    Ok(front)
}

fn shards(count: ShardCount) -> Result<Option<usize>, Failure> {
    match count {
        ShardCount::Auto => Ok(None),
        ShardCount::Exactly(count) if (1..=SHARDS_MAX as u64).contains(&count) => {
            Ok(Some(count as usize))
        }
        ShardCount::Exactly(count) => Err(Failure::usage(
            format!("shards: {count} is out of range"),
            format!("write 1 to {SHARDS_MAX}, or auto"),
        )),
    }
}

fn partitions(settings: &Settings) -> Result<Option<usize>, Failure> {
    match settings.partitions {
        None => Ok(None),
        Some(count @ (0 | 257..)) => {
            Err(Failure::usage(format!("partitions: {count} is out of range"), "write 1 to 256"))
        }
        Some(_) if settings.data.is_none() => Err(Failure::usage(
            "partitions: without a data directory, each shard has one partition",
            "give --data DIR in place of --in-memory, or leave --partitions out",
        )),
        Some(count) => Ok(Some(count as usize)),
    }
}

/// The longest host that still fits an address of the greeting: 255 bytes with `:65535`.
const ADVERTISE_BYTES_MAX: usize = 255 - 6;

fn advertise(host: &str) -> Result<Option<String>, Failure> {
    let odd = |byte: u8| byte.is_ascii_whitespace() || !byte.is_ascii_graphic();
    if host.len() > ADVERTISE_BYTES_MAX || host.bytes().any(odd) {
        return Err(Failure::usage(
            "advertise: this is no host",
            format!("write a host name or address of at most {ADVERTISE_BYTES_MAX} bytes"),
        ));
    }
    Ok((!host.is_empty()).then(|| host.to_owned()))
}

fn token(settings: &Settings) -> Result<Vec<u8>, Failure> {
    let token = match (&settings.token, &settings.token_file) {
        (Some(_), Some(_)) => {
            return Err(Failure::usage("token and token_file are both given", "give one of them"));
        }
        (Some(token), None) => token.clone(),
        (None, Some(path)) => first_line(path)?,
        (None, None) => return Ok(Vec::new()),
    };
    if token.is_empty() || token.len() > TOKEN_BYTES_MAX {
        return Err(Failure::usage(
            format!("token: {} bytes are out of range", token.len()),
            format!("give 1 to {TOKEN_BYTES_MAX} bytes, or no token at all"),
        ));
    }
    Ok(token.into_bytes())
}

/// Refuses a token of the server that is also that of a user, who would get all permissions.
fn check_own_token(plane: &PlaneConfig) -> Result<(), Failure> {
    let own = Some(ringway_shards::users::hash(&plane.token));
    match plane.users.iter().flatten().find(|user| user.token == own) {
        Some(user) => Err(Failure::usage(
            format!("token: it is that of the user {}, who would get all permissions", user.name),
            "start the server without --token, and without a client's RINGWAY_TOKEN",
        )),
        None => Ok(()),
    }
}

fn certificates(settings: &Settings) -> Result<Option<Certificates>, Failure> {
    let (certificate, key) = match (&settings.cert, &settings.key) {
        (Some(certificate), Some(key)) => (certificate.clone(), key.clone()),
        (None, None) if settings.client_ca.is_none() => return Ok(None),
        _ => {
            return Err(Failure::usage(
                "cert, key: TLS needs both",
                "give the server's certificate with --cert and its key with --key",
            ));
        }
    };
    let files = CertificateFiles { certificate, key, clients: settings.client_ca.clone() };
    let names = if files.clients.is_some() { "cert, key, client_ca" } else { "cert, key" };
    Certificates::read(files)
        .map(Some)
        .map_err(|error| Failure::usage(format!("{names}: {error}"), "see docs/security.md"))
}

fn connections_max(count: u64) -> Result<usize, Failure> {
    // The kernel numbers descriptors with 31 bits; what a host really allows is the doctor's part.
    match usize::try_from(count) {
        Ok(count) if (1..=1 << 30).contains(&count) => Ok(count),
        _ => Err(Failure::usage(
            format!("connections_max: {count} is out of range"),
            "write 1 to 1073741824",
        )),
    }
}

fn message_bytes_max(size: Size) -> Result<u64, Failure> {
    if size.0 < PAYLOAD_BYTES_MAX as u64 {
        return Err(Failure::usage(
            format!("message_bytes_max: {size} is less than any message may have"),
            "write 64KiB or more",
        ));
    }
    Ok(size.0)
}

fn memory_bytes(memory: Memory) -> Result<Option<u64>, Failure> {
    match memory {
        Memory::Auto => Ok(None),
        Memory::Exactly(Size(bytes)) if bytes >= MEMORY_BYTES_MIN => Ok(Some(bytes)),
        Memory::Exactly(size) => Err(Failure::usage(
            format!("memory: {size} is not enough to serve anything"),
            format!("write {} or more, or auto", Size(MEMORY_BYTES_MIN)),
        )),
    }
}

fn quotas(settings: &Settings) -> Result<Vec<Quota>, Failure> {
    let quotas = settings.quota.0.clone();
    Quotas::new(&quotas, 1).map_err(|rejection| {
        Failure::usage(
            format!("quota: {}", rejection.sentence),
            "write up to 32 of them, each like orders/=100000,1GiB",
        )
    })?;
    Ok(quotas)
}

/// Times that a peer gets: none so short that a healthy one fails, none longer than an hour.
fn timeout_ms(name: &str, span: Span) -> Result<u64, Failure> {
    within(name, span, Span::of_ms(10), Span::of_ms(3_600_000)).map(|span| span.ms().into())
}

fn within(name: &str, span: Span, least: Span, most: Span) -> Result<Span, Failure> {
    if (least..=most).contains(&span) {
        return Ok(span);
    }
    Err(Failure::usage(
        format!("{name}: {span} is out of range"),
        format!("write {least} to {most}"),
    ))
}

fn queue(settings: &Settings) -> Result<QueueOptions, Failure> {
    let policies = [FullPolicy::Reject, FullPolicy::DropOldest, FullPolicy::Hold];
    let full_policy =
        policies.into_iter().find(|policy| policy.as_str() == word(&settings.queue_when_full));
    let full_policy = full_policy.ok_or_else(|| {
        Failure::usage(
            format!("queue_when_full: '{}' is no policy", settings.queue_when_full),
            "write reject, drop-oldest or hold",
        )
    })?;
    let options = QueueOptions {
        messages_max: settings.queue_messages_max,
        bytes_max: settings.queue_bytes_max.0,
        lease_ms: settings.queue_lease.ms(),
        wait_max_ms: settings.queue_wait_max.ms(),
        deliveries_max: settings.queue_deliveries_max,
        full_policy,
        ..QueueOptions::default()
    };
    options.check().map_err(|rejection| {
        Failure::usage(
            format!("the defaults of a queue: {}", rejection.sentence),
            "see queue_messages_max, queue_bytes_max, queue_lease and queue_wait_max",
        )
    })?;
    Ok(options)
}

/// A word as it is listed: `drop-oldest` for `Drop_Oldest`.
fn word(text: &str) -> String {
    text.trim().to_lowercase().replace('_', "-")
}

/// Reads the setting `driver`.
pub fn driver(text: &str) -> Result<Option<Driver>, Failure> {
    let refusal = |remedy| Failure::usage(format!("driver: '{text}' is no driver"), remedy);
    Driver::parse(text).map_err(refusal)
}

fn receive(text: &str) -> Result<Option<ReceiveMode>, Failure> {
    match &*word(text) {
        "auto" => Ok(None),
        "multishot" => Ok(Some(ReceiveMode::Multishot)),
        "single-shot" => Ok(Some(ReceiveMode::SingleShot)),
        "readiness" => Ok(Some(ReceiveMode::Readiness)),
        _ => Err(Failure::usage(
            format!("receive: '{text}' is no way of receiving"),
            "write auto, multishot, single-shot or readiness",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file's text makes a configuration, or is refused with a text that names `setting`.
    fn config(file: &str) -> Result<Config, String> {
        let settings: Settings = toml::from_str(file).expect(file);
        Config::check(&settings).map_err(|failure| format!("{failure:?}"))
    }

    #[test]
    fn the_defaults_are_right() {
        let config = config("").expect("defaults");
        assert_eq!(config.plane.listen.to_string(), "127.0.0.1:7311");
        assert_eq!(config.plane.defaults, QueueOptions::default());
        assert!(config.plane.token.is_empty() && config.shards.is_none());
    }

    #[test]
    fn shard_ports_are_accepted() {
        assert!(config("shard_ports = 0").is_ok() && config("shard_ports = 'none'").is_ok());
    }

    #[test]
    fn every_refusal_names_its_setting() {
        for (setting, file) in [
            ("listen", "listen = ':7311'"),
            ("listen", "listen = '0.0.0.0:7311'"),
            ("http_listen", "http_listen = '0.0.0.0:80'"),
            ("http_listen", "http_listen = '127.0.0.1:80'\nhttp = false"),
            ("http_names", "http_names = 'queue.example.com,http://queue'"),
            ("proxies", "proxies = '10.0.0.0/33'"),
            ("sqs_url", "sqs_url = 'queue.example.com'"),
            ("sqs_account", "sqs_account = '4711'"),
            ("--data", "cluster_listen = 'localhost'"),
            ("--advertise", "cluster_listen = '0.0.0.0'\ndata = 'a'"),
            ("secret", "cluster_listen = '0.0.0.0'\ndata = 'a'\nadvertise = 'b'"),
            ("secret", "cluster_listen = 'localhost'\ndata = 'a'\ntoken = 'b'"),
            ("cluster_listen", "cluster_hosts = 'a,b,c'"),
            ("not in the list", "cluster_listen = 'localhost'\ndata = 'a'\ncluster_hosts = 'a,b'"),
            ("twice", "cluster_listen = 'localhost'\ndata = 'a'\ncluster_hosts = 'a,A:7310'"),
            ("shards", "shards = 0"),
            ("shards", "shards = 257"),
            ("advertise", "advertise = 'two words'"),
            ("token", "token = ''"),
            ("token_file", "token = 'a'\ntoken_file = 'b'"),
            ("token_file", "token_file = '/does/not/exist'"),
            ("spin", "spin = '1s'"),
            ("connections_max", "connections_max = 0"),
            ("message_bytes_max", "message_bytes_max = '65535'"),
            ("memory", "memory = '32MiB'"),
            ("quota", "quota = 'a*=1,1'"),
            ("heartbeat", "heartbeat = '1ms'"),
            ("queue_when_full", "queue_when_full = 'wait'"),
            ("messages_max", "queue_messages_max = 0"),
            ("lease", "queue_lease = '13h'"),
            ("receive", "receive = 'fast'"),
            ("driver", "driver = 'kqueue'"),
            ("log", "log = 'loud'"),
            ("otlp", "otlp = 'localhost:4317'"),
            ("log_format", "log_format = 'xml'"),
        ] {
            let failure = config(file).expect_err(file);
            assert!(failure.contains(setting) && failure.contains("code: 2"), "{file}: {failure}");
        }
    }

    #[test]
    fn an_address_needs_no_port() {
        let config = config("listen = 'localhost'").expect("it has loopback");
        let listen = config.plane.listen;
        assert!(listen.ip().is_loopback() && listen.port() == 7311);
    }

    #[test]
    fn other_addresses_need_a_word() {
        assert!(config("listen = '0.0.0.0:7311'\ninsecure = true").is_ok());
    }

    #[test]
    fn the_token_of_a_user_cannot_be_that_of_the_server() {
        use ringway_shards::users::{User, hash};
        for (token, is_accepted) in [("", true), ("other", true), ("of ann", false)] {
            let users = Some(vec![User { token: Some(hash(b"of ann")), ..User::default() }]);
            let plane = PlaneConfig { token: token.into(), users, ..PlaneConfig::default() };
            assert_eq!(check_own_token(&plane).is_ok(), is_accepted);
        }
    }

    #[test]
    fn a_token_file_gives_its_first_line() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(file.path(), "open sesame\nnot this\n").expect("written");
        let config = config(&format!("token_file = '{}'", file.path().display()));
        assert_eq!(config.map(|config| config.plane.token), Ok(b"open sesame".to_vec()));
    }
}
