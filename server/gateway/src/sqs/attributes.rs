//! The attributes of a queue. Those that the queue itself acts on are its options and settings, so
//! other interfaces see and change them too. The remaining ones are labels, and so are the tags.

use super::fault::{Fault, Kind};
use super::message::is_text;
use super::{Call, MESSAGE_BYTES_MAX, name_in};
use ringway_protocol::QueueId;
use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_requests::definition::{FIFO_DEDUP_MS, FIFO_SUFFIX};
pub use ringway_requests::queues::{CREATED, MODIFIED};
use ringway_requests::queues::{Definition, Settings};
use serde_json::{Value as Json, json};

pub const VISIBILITY_SECONDS_MAX: u32 = 43_200;
const RETENTION_SECONDS_MAX: u64 = 1_209_600;
/// Bytes of the value of an attribute.
const VALUE_BYTES_MAX: usize = 20 << 10;

pub const POLICY: &str = "Policy";
pub const REDRIVE: &str = "RedrivePolicy";
const REDRIVE_ALLOW: &str = "RedriveAllowPolicy";
pub const FIFO: &str = "FifoQueue";
const VISIBILITY: &str = "VisibilityTimeout";
const RETENTION: &str = "MessageRetentionPeriod";
const DELAY: &str = "DelaySeconds";
const SIZE: &str = "MaximumMessageSize";
const WAIT: &str = "ReceiveMessageWaitTimeSeconds";
const BY_CONTENT: &str = "ContentBasedDeduplication";
const SCOPE: &str = "DeduplicationScope";
const THROUGHPUT: &str = "FifoThroughputLimit";
const MANAGED: &str = "SqsManagedSseEnabled";
const KEY: &str = "KmsMasterKeyId";
const KEY_REUSE: &str = "KmsDataKeyReusePeriodSeconds";
/// The label with the ARN in the redrive policy, whose account and region are the client's own.
const TARGET_ARN: &str = "DeadLetterTargetArn";

/// The values that an attribute can have.
#[derive(Clone, Copy)]
enum Rule {
    Number(u64, u64),
    OneOf([&'static str; 2]),
    Object,
    Text,
}

const TRUTH: Rule = Rule::OneOf(["true", "false"]);

/// The attributes that can be set, with their defaults. An empty value is not shown.
const SETTABLE: [(&str, Rule, &str); 15] = [
    (VISIBILITY, Rule::Number(0, VISIBILITY_SECONDS_MAX as u64), ""),
    (RETENTION, Rule::Number(60, RETENTION_SECONDS_MAX), ""),
    (DELAY, Rule::Number(0, 900), "0"),
    (SIZE, Rule::Number(1_024, MESSAGE_BYTES_MAX as u64), "1048576"),
    (WAIT, Rule::Number(0, 20), "0"),
    (REDRIVE, Rule::Object, ""),
    (REDRIVE_ALLOW, Rule::Object, ""),
    (POLICY, Rule::Object, ""),
    (MANAGED, TRUTH, "false"),
    (KEY, Rule::Text, ""),
    (KEY_REUSE, Rule::Number(60, 86_400), "300"),
    (FIFO, TRUTH, "true"),
    (BY_CONTENT, TRUTH, "false"),
    (SCOPE, Rule::OneOf(["queue", "messageGroup"]), "queue"),
    (THROUGHPUT, Rule::OneOf(["perQueue", "perMessageGroupId"]), "perQueue"),
];

pub fn settable() -> impl Iterator<Item = &'static str> {
    SETTABLE.iter().map(|(name, ..)| *name)
}

pub fn unknown(name: &str) -> Fault {
    Kind::AttributeName.with(format!("Unknown Attribute {name:.100}."))
}

impl Call<'_> {
    /// Returns the attributes that the request sets. Refuses those that ask for a protection which
    /// Ringway does not give, unless the operator accepts them.
    pub(super) fn given_attributes(&self) -> Result<Vec<(&str, &str)>, Fault> {
        let given = self.input.text_map("Attributes", "Attribute")?;
        let found = given.iter().find_map(|(name, value)| Some((name, unenforced(name, value)?)));
        if let Some((name, why)) = found.filter(|_| !self.accepts_unenforced()) {
            return Err(Kind::AttributeValue.with(format!(
                "Invalid value for the parameter {name}. Reason: {why}. Leave it out, or start the \
                 server with --sqs-accept-unenforced."
            )));
        }
        Ok(given)
    }

    fn accepts_unenforced(&self) -> bool {
        self.queues.shard.front.accepts_unenforced
    }
}

/// Says why an attribute would not protect a queue as it does on AWS.
fn unenforced(name: &str, value: &str) -> Option<&'static str> {
    let json = || serde_json::from_str::<Json>(value).unwrap_or_default();
    let is = |field: &Json, word| field.as_str().is_some_and(|it| it.eq_ignore_ascii_case(word));
    let unencrypted = "Ringway does not encrypt stored messages";
    match name {
        MANAGED => value.eq_ignore_ascii_case("true").then_some(unencrypted),
        KEY => (!value.is_empty()).then_some(unencrypted),
        POLICY => {
            let listed = json()["Statement"].clone();
            let statements = listed.as_array().map_or(std::slice::from_ref(&listed), Vec::as_slice);
            let denies = statements.iter().any(|it| is(&it["Effect"], "Deny"));
            denies.then_some("Ringway does not enforce Deny, but only the permissions of its users")
        }
        REDRIVE_ALLOW => {
            let restricts =
                ["denyAll", "byQueue"].iter().any(|it| is(&json()["redrivePermission"], it));
            restricts.then_some("Ringway does not restrict the sources of dead letters")
        }
        _ => None,
    }
}

/// The attributes that sending and receiving need. The shards report each change of them as a
/// rename.
pub struct Queue {
    pub id: QueueId,
    pub is_fifo: bool,
    /// Whether it is a FIFO queue that was given a shorter window than that of SQS.
    pub forgets_ids: bool,
    pub deduplicates_by_content: bool,
    pub deduplicates_by_group: bool,
    /// Whether the visibility timeout is 0, which no lease can be.
    pub stays_visible: bool,
    pub delay_seconds: u32,
    pub wait_seconds: u32,
    pub bytes_max: usize,
}

impl Queue {
    pub fn of(queue: &Defined<'_>) -> Self {
        let number = |name| queue.label(name).and_then(|text| text.parse::<u32>().ok());
        Self {
            id: queue.id,
            is_fifo: queue.is_fifo(),
            forgets_ids: queue.is_fifo() && queue.definition.dedup_ms < FIFO_DEDUP_MS,
            deduplicates_by_content: queue.label(BY_CONTENT) == Some("true"),
            deduplicates_by_group: queue.label(SCOPE) == Some("messageGroup"),
            stays_visible: queue.label(VISIBILITY).is_some(),
            delay_seconds: number(DELAY).unwrap_or(0),
            wait_seconds: number(WAIT).unwrap_or(0).min(20),
            bytes_max: number(SIZE).map_or(MESSAGE_BYTES_MAX, |bytes| bytes as usize),
        }
    }
}

/// A queue with its definition.
#[derive(Clone)]
pub struct Defined<'a> {
    pub id: QueueId,
    pub name: &'a str,
    pub definition: Definition,
}

impl<'a> Defined<'a> {
    /// Returns a queue with the defaults of SQS.
    pub fn new(id: QueueId, name: &'a str) -> Self {
        let key_batches = name.ends_with(FIFO_SUFFIX);
        let definition = Definition {
            lease_ms: 30_000,
            ttl_ms: 4 * 24 * 3_600_000,
            deliveries_max: 0,
            dedup_ms: if key_batches { FIFO_DEDUP_MS } else { 0 },
            settings: Settings { key_batches, retries_by_timeout: true, ..Settings::default() },
        };
        Self { id, name, definition }
    }

    pub fn is_fifo(&self) -> bool {
        self.name.ends_with(FIFO_SUFFIX)
    }

    pub fn label(&self, name: &str) -> Option<&str> {
        self.definition.settings.labels.get(name).map(String::as_str)
    }

    /// Sets a label. An empty text removes it.
    pub fn set_label(&mut self, name: &str, value: impl ToString) {
        match (&mut self.definition.settings.labels, value.to_string()) {
            (labels, value) if value.is_empty() => labels.remove(name),
            (labels, value) => labels.insert(name.to_owned(), value),
        };
    }

    /// Returns the queue in which the dead letters end up.
    pub fn dead_letters(&self) -> Option<String> {
        let Definition { deliveries_max, settings, .. } = &self.definition;
        let own = || (*deliveries_max > 0).then(|| [self.name, DEAD_LETTER_SUFFIX].concat());
        settings.dead_letters.clone().or_else(own)
    }

    fn row(&self, name: &str) -> Option<(Rule, &'static str)> {
        let applies = self.is_fifo() || ![FIFO, BY_CONTENT, SCOPE, THROUGHPUT].contains(&name);
        SETTABLE.iter().find(|row| row.0 == name && applies).map(|row| (row.1, row.2))
    }

    /// Returns an attribute that can be set, if it has a value.
    pub fn get(&self, name: &str, call: &Call<'_>) -> Option<String> {
        let Definition { lease_ms, ttl_ms, deliveries_max, .. } = self.definition;
        // A queue may have these labels from a server that accepted them.
        let is_hidden = [MANAGED, KEY, KEY_REUSE].contains(&name) && !call.accepts_unenforced();
        let stored = self.label(name).filter(|_| !is_hidden).unwrap_or(self.row(name)?.1);
        Some(match name {
            VISIBILITY if stored.is_empty() => lease_ms.div_ceil(1_000).to_string(),
            RETENTION if ttl_ms == 0 => RETENTION_SECONDS_MAX.to_string(),
            RETENTION => ttl_ms.div_ceil(1_000).to_string(),
            REDRIVE if deliveries_max > 0 => {
                let target = self.dead_letters()?;
                let as_set = self.label(TARGET_ARN).filter(|arn| name_in(arn) == Some(&target));
                let arn = as_set.map_or_else(|| call.arn(&target), str::to_owned);
                json!({ "deadLetterTargetArn": arn, "maxReceiveCount": deliveries_max }).to_string()
            }
            KEY_REUSE if is_hidden || self.label(KEY).is_none() => return None,
            _ if stored.is_empty() => return None,
            _ => stored.to_owned(),
        })
    }

    pub fn set(&mut self, name: &str, value: &str) -> Result<(), Fault> {
        let (rule, _) = self.row(name).ok_or_else(|| match name {
            SCOPE | THROUGHPUT => Kind::AttributeName
                .with(format!("You can specify the {name} only when FifoQueue is set to true.")),
            _ => unknown(name),
        })?;
        let wrong = |why| {
            Kind::AttributeValue.with(format!("Invalid value for the parameter {name}.{why}"))
        };
        let value = rule.normalize(value).ok_or_else(|| wrong(""))?;
        let ms = || value.parse::<u64>().expect("the rule asks for a number") * 1_000;
        match name {
            VISIBILITY if ms() > 0 => {
                self.definition.lease_ms = ms() as u32;
                self.set_label(name, "");
            }
            RETENTION => self.definition.ttl_ms = ms(),
            REDRIVE => self.set_redrive(&value).map_err(|why| Fault::value(name, &value, why))?,
            FIFO if value == "false" => {
                return Err(wrong(" Reason: Modifying queue type is not supported."));
            }
            KEY if !value.is_empty() => {
                self.set_label(MANAGED, false);
                self.set_label(name, value);
            }
            _ => self.set_label(name, value),
        }
        Ok(())
    }

    fn set_redrive(&mut self, policy: &str) -> Result<(), &'static str> {
        let Definition { deliveries_max, settings, .. } = &mut self.definition;
        let Ok(policy) = serde_json::from_str::<Json>(policy) else {
            (*deliveries_max, settings.dead_letters) = (0, None);
            settings.labels.remove(TARGET_ARN);
            return Ok(());
        };
        let count = policy["maxReceiveCount"].to_string().trim_matches('"').parse().ok();
        *deliveries_max = count
            .filter(|it| (1..=1_000).contains(it))
            .ok_or("maxReceiveCount must be from 1 to 1000")?;
        let arn = policy["deadLetterTargetArn"].as_str().unwrap_or_default();
        let name = name_in(arn).ok_or("deadLetterTargetArn must be the ARN of a queue")?;
        let is_own = name.strip_suffix(DEAD_LETTER_SUFFIX) == Some(self.name);
        if !is_own && name.ends_with(FIFO_SUFFIX) != self.name.ends_with(FIFO_SUFFIX) {
            return Err("Dead-letter queue must be same type of queue as the source");
        }
        settings.dead_letters = (!is_own).then(|| name.to_owned());
        settings.labels.insert(TARGET_ARN.to_owned(), arn.to_owned());
        Ok(())
    }

    /// Returns true if an attribute has the same meaning in another queue.
    pub fn agrees_with(&self, other: &Self, name: &str, call: &Call<'_>) -> bool {
        let redrive = |it: &Self| (it.dead_letters(), it.definition.deliveries_max);
        match name {
            REDRIVE => redrive(self) == redrive(other),
            _ => self.get(name, call) == other.get(name, call),
        }
    }
}

impl Rule {
    /// Returns a valid value in its usual spelling.
    fn normalize(self, value: &str) -> Option<String> {
        match self {
            _ if value.len() > VALUE_BYTES_MAX || !is_text(value) => None,
            Self::Number(least, most) => value
                .parse()
                .ok()
                .filter(|it| (least..=most).contains(it))
                .map(|it: u64| it.to_string()),
            Self::OneOf(words) => {
                words.into_iter().find(|it| it.eq_ignore_ascii_case(value)).map(str::to_owned)
            }
            Self::Object if !value.is_empty() => {
                serde_json::from_str(value).ok().filter(Json::is_object).map(|it| it.to_string())
            }
            Self::Object | Self::Text => Some(value.to_owned()),
        }
    }
}
