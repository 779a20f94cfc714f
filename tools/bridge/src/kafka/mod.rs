//! Kafka, and everything that speaks its protocol.

mod headers;
mod lag;
mod source;
mod target;

use std::fmt::Display;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rdkafka::client::{Client, ClientContext};
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::statistics::Statistics;

pub use self::headers::silence_panics;
use self::lag::Lag;
pub use self::source::Source;
pub use self::target::Target;
use crate::bridge::Trouble;
use crate::place::Place;
use crate::settings::Bridge;
use crate::status::Status;

/// How long the brokers may take for an answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// How often librdkafka tells its figures.
const FIGURES_MS: &str = "2000";

/// The settings of librdkafka, of which those of the user count most, and the topic.
fn config(bridge: &Bridge, usual: &[(&str, &str)]) -> (ClientConfig, String) {
    let ((Place::Kafka { servers, topic }, _) | (_, Place::Kafka { servers, topic })) =
        (&bridge.from, &bridge.to)
    else {
        unreachable!("one side is Kafka");
    };
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", servers).set("client.id", &bridge.name);
    config.set_log_level(RDKafkaLogLevel::Warning);
    for (name, value) in usual {
        config.set(*name, *value);
    }
    for (name, value) in &bridge.set {
        config.set(name, value);
    }
    (config, topic.clone())
}

/// Refuses settings that librdkafka does not know, and logins that this program was built without.
pub fn check(bridge: &Bridge) -> Result<(), Trouble> {
    let get = |name: &str| bridge.set.get(name).map(|value| value.to_lowercase());
    let has_sasl = get("security.protocol").is_some_and(|value| value.starts_with("sasl"));
    let mechanism = get("sasl.mechanism").or(get("sasl.mechanisms")).filter(|_| has_sasl);
    let is_oidc = get("sasl.oauthbearer.method").is_some_and(|method| method == "oidc");
    let is_unsigned = get("enable.sasl.oauthbearer.unsecure.jwt").is_some();
    let why = match mechanism.as_deref() {
        _ if is_oidc && !cfg!(feature = "oauth") => {
            "sasl.oauthbearer.method: this program was built without OAuth; install it with \
             `--features oauth`"
        }
        Some("gssapi") | None if has_sasl && !cfg!(feature = "kerberos") => {
            "sasl.mechanism: this program was built without GSSAPI, which is the default; set \
             PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512, or install it with `--features kerberos`"
        }
        Some("oauthbearer") if !is_oidc && !is_unsigned => {
            "sasl.mechanism: OAUTHBEARER gets its tokens with sasl.oauthbearer.method=oidc, which \
             needs a program that was installed with `--features oauth`"
        }
        _ => {
            return config(bridge, &[]).0.create_native_config().map(drop).map_err(|it| wrong(&it));
        }
    };
    Err(Trouble::settings(format!("Kafka: {why}")))
}

/// The error of a client that cannot be created: its settings are wrong.
fn wrong(error: &KafkaError) -> Trouble {
    match error {
        KafkaError::ClientConfig(_, why, name, _) => {
            Trouble::settings(format!("Kafka: {name}: {why}"))
        }
        // A certificate can be mounted later, and the host can be short of threads or descriptors.
        KafkaError::ClientCreation(why)
            if ["location failed", "Failed to create"].iter().any(|it| why.contains(it)) =>
        {
            failed(why)
        }
        error => Trouble::settings(format!("Kafka: {error}")),
    }
}

/// Waits for the brokers, and asks them for the topic. `poll` lets the client report its errors,
/// which know more than that there was no answer: a wrong password, for example.
fn check_topic<R: Role>(
    client: &Client<Watcher<R>>,
    topic: &str,
    poll: impl FnOnce(),
) -> Result<(), Trouble> {
    let began = Instant::now();
    let metadata = client.fetch_metadata(Some(topic), ANSWER_WITHIN).map_err(|error| {
        poll();
        let cause = client.context().status.error_since(began);
        let cause = cause.unwrap_or_else(|| reason(&error));
        failed(format_args!("no broker answers: {}", cause.trim_start_matches("Kafka: ")))
    })?;
    match metadata.topics().iter().find_map(|topic| topic.error()) {
        Some(error) => {
            let error = RDKafkaErrorCode::from(error);
            Err(failed(format_args!("the topic {topic}: {error}")))
        }
        None => Ok(()),
    }
}

/// The reason in an error of librdkafka.
fn reason(error: &KafkaError) -> String {
    error.rdkafka_error_code().map_or_else(|| error.to_string(), |code| code.to_string())
}

/// An error that may be gone with the next connection.
fn failed(error: impl Display) -> Trouble {
    Trouble::connect(format!("Kafka: {error}"))
}

/// What both clients do with errors and figures, and what one of them needs besides.
struct Watcher<R> {
    status: Arc<Status>,
    role: R,
    /// The topic that is read, whose lag is of interest.
    topic: Option<String>,
    lag: Mutex<Lag>,
}

/// The part of a watcher that differs between a consumer and a producer.
trait Role: Send + Sync {
    /// Hears a line of librdkafka's log.
    fn hear(&self, status: &Status, facility: &str, line: &str);
}

impl<R> Watcher<R> {
    fn new(status: &Arc<Status>, role: R, topic: Option<String>) -> Self {
        Self { status: Arc::clone(status), role, topic, lag: Mutex::default() }
    }

    fn lag(&self) -> MutexGuard<'_, Lag> {
        self.lag.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<R: Role> ClientContext for Watcher<R> {
    fn error(&self, error: KafkaError, reason: &str) {
        // The first is no error, and the second follows those that name a cause.
        use RDKafkaErrorCode::{AllBrokersDown, PartitionEOF};
        if matches!(error.rdkafka_error_code(), Some(PartitionEOF | AllBrokersDown)) {
            return;
        }
        // The time would make each text a new one.
        let reason = reason.split(" (after ").next().unwrap_or(reason);
        self.status.note(&format!("Kafka: {reason}"));
    }

    /// No line is logged, because most would repeat what the status says.
    fn log(&self, _: RDKafkaLogLevel, facility: &str, line: &str) {
        self.role.hear(&self.status, facility, line);
    }

    fn stats(&self, figures: Statistics) {
        // Without a connection the figures are old.
        if !figures.brokers.values().any(|broker| broker.state == "UP") {
            return;
        }
        let Some(topic) = &self.topic else { return self.status.reconnected() };
        let partitions =
            figures.topics.get(topic).into_iter().flat_map(|it| it.partitions.values());
        let mut read = partitions.filter(|partition| partition.fetch_state == "active").peekable();
        // A group can have more members than partitions.
        let is_spare = figures.cgrp.is_some_and(|group| {
            group.state == "up" && group.join_state == "steady" && group.assignment_size == 0
        });
        if read.peek().is_some() || is_spare {
            self.status.observe(self.lag().of(read), None);
        }
    }
}
