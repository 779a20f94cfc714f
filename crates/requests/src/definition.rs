//! The definition of a queue, and the table of its options. Flags, HTTP, gRPC, the Python client
//! and the manual derive from this table; CONTRIBUTING.md has the steps for a new option.

mod choices;
mod patch;
mod released;

use std::collections::BTreeMap;

use ringway_protocol::QueueOptions;
use ringway_protocol::limits::{DURATION_MS_MAX, SHARDS_MAX};
use ringway_protocol::options::{
    BACKOFF_MS_MAX, BYTES_MAX_MIN, DEDUP_MESSAGES_MAX, DEDUP_MS_MAX, LEASE_MS_MAX, WAIT_MS_MAX,
};
use serde::{Deserialize, Serialize};

use self::Type::{Choice, Count, Duration, Queue, Rate, Size, Switch};
pub use self::choices::{CHOSEN_DELIVERIES, attempts_ceiling, is_choice};
use self::patch::Field;
pub use self::patch::{Patch, Value};

/// The end of the names of FIFO queues.
pub const FIFO_SUFFIX: &str = ".fifo";
/// Their window of deduplication, unless a declaration names another.
pub const FIFO_DEDUP_MS: u32 = 300_000;

/// A limit on messages or bytes that no disk reaches, and that any JSON number holds exactly.
pub const UNLIMITED: u64 = 1 << 50;

/// Lets the disk limit a stored queue, as far as it still has the default limits.
pub fn lift_default_limits(options: &mut QueueOptions) {
    let QueueOptions { messages_max, bytes_max, .. } = QueueOptions::default();
    for (limit, default) in
        [(&mut options.messages_max, messages_max), (&mut options.bytes_max, bytes_max)]
    {
        if *limit == default && !options.level.is_memory() {
            *limit = UNLIMITED;
        }
    }
}

/// How a queue behaves.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Definition {
    /// The part that each queue has in memory, since each message needs it.
    pub options: QueueOptions,
    /// The part that costs no memory while it is not used.
    pub features: Features,
}

/// The options that are off by default. A spread queue has none of them. A declaration sets them
/// also for a queue that exists, unless that has `strict_declare`, or an alteration has replaced
/// the declared value.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
#[allow(missing_docs, reason = "`OPTIONS` describes them")]
pub struct Features {
    pub rate: String,
    pub concurrency: u32,
    pub tenant_rate: String,
    pub tenant_concurrency: u32,
    pub track_ms: u64,
    pub dead_letters: Option<String>,
    pub key_batches: bool,
    pub strict_declare: bool,
    /// Whether consumers let leases end in order to retry, as those of SQS do.
    pub retries_by_timeout: bool,
    /// The attributes and tags of SQS that the queue only stores.
    pub labels: BTreeMap<String, String>,
    /// Lets SQS replace these without undoing the change of another client.
    pub revision: u64,
}

/// A row of [`OPTIONS`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct QueueOption {
    /// Its name in JSON, gRPC and Rust.
    pub name: &'static str,
    /// Its flag. With underscores, this is its name in Python.
    pub flag: &'static str,
    /// Its values.
    pub kind: Type,
    /// What it does.
    pub help: &'static str,
    part: &'static str,
    get: fn(&Definition) -> Value,
    set: fn(&mut Definition, &Value) -> Option<()>,
}

/// The values of an option. Two numbers are the least and the most.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Type {
    /// A number.
    Count(u64, u64),
    /// Bytes.
    Size(u64, u64),
    /// Milliseconds.
    Duration(u64, u64),
    /// True or false.
    Switch,
    /// One of these words, each with its meaning.
    Choice(&'static [(&'static str, &'static str)]),
    /// A text such as `10/s`; empty or `0` for no limit.
    Rate,
    /// The name of a queue; empty for none.
    Queue,
}

macro_rules! options {
    ($($part:ident.$name:ident, $flag:literal, $kind:expr, $help:literal;)*) => {
        &[$(QueueOption {
            name: stringify!($name),
            flag: $flag,
            kind: $kind,
            help: $help,
            part: stringify!($part),
            get: |it| it.$part.$name.to_value(),
            set: |it, value| Field::from_value(value).map(|value| it.$part.$name = value),
        }),*]
    };
}

const U32: u64 = u32::MAX as u64;

/// All options. The position of a row is its field number in gRPC, so new ones go to the end.
pub const OPTIONS: &[QueueOption] = options! {
    options.messages_max, "messages-max", Count(1, u64::MAX),
        "Most messages held, ready and leased together";
    options.bytes_max, "bytes-max", Size(BYTES_MAX_MIN, u64::MAX),
        "Most bytes of messages held";
    options.lease_ms, "lease", Duration(1, LEASE_MS_MAX as u64),
        "How long a lease lasts unless the take says otherwise";
    options.wait_max_ms, "wait-max", Duration(0, WAIT_MS_MAX as u64),
        "Longest wait that a take may ask for, and of a put that is held";
    options.deliveries_max, "deliveries-max", Count(0, U32),
        "Deliveries before a message goes to NAME.dead; 0 for no limit";
    options.full_policy, "when-full", Choice(&[
        ("reject", "The put is refused"),
        ("drop-oldest", "The oldest ready messages make room"),
        ("hold", "The put waits for room, up to --wait-max"),
    ]), "What happens to a put when the queue is full";
    options.level, "level", Choice(&[
        ("memory", "In memory: messages are lost when the server ends"),
        ("written", "Once written: a power failure may lose the last second"),
        ("durable", "Once synced to the disk: a power failure loses nothing"),
        ("replicated", "Once a majority of the cluster has synced it"),
    ]), "When a put is acknowledged, and so what a failure of the server can lose";
    options.priority, "priorities", Choice(&[
        ("strict", "A higher priority first, always"),
        ("weighted", "Priority p gets p + 1 shares"),
    ]), "How the priorities share the queue";
    options.ttl_ms, "ttl", Duration(0, DURATION_MS_MAX),
        "How long a message may wait for its consumers, from when it is due; 0 for ever";
    options.dead_letter_expired, "dead-letter-expired", Switch,
        "A message that expires goes to NAME.dead instead of being dropped";
    options.backoff_ms, "backoff", Duration(0, BACKOFF_MS_MAX as u64),
        "How long a message waits that was given back";
    options.backoff_max_ms, "backoff-max", Duration(0, BACKOFF_MS_MAX as u64),
        "Double the back-off with each delivery, up to this";
    options.dedup_ms, "dedup", Duration(0, DEDUP_MS_MAX as u64),
        "How long a put is remembered to know its repeat; 0 remembers only deduplication ids, \
         for 10m";
    options.dedup_max, "dedup-max", Count(0, DEDUP_MESSAGES_MAX as u64),
        "Forget the oldest ids early beyond this number; 0 for no limit";
    options.keep_ms, "keep", Duration(0, DURATION_MS_MAX),
        "How long messages are kept that are done, to replay them";
    options.keep_messages, "keep-messages", Count(0, u64::MAX),
        "How many messages are kept that are done";
    options.keep_bytes, "keep-bytes", Size(0, u64::MAX),
        "How many bytes of messages are kept that are done";
    options.idle_ms, "idle", Duration(0, DURATION_MS_MAX),
        "Delete the empty queue after so long without use; 0 for never";
    options.spread, "spread", Count(0, SHARDS_MAX as u64),
        "Over how many shards the queue is spread";
    options.spread_order, "spread-order", Choice(&[
        ("relaxed", "Within each shard's part only"),
        ("per-key", "Messages with one key keep their order"),
    ]), "What order a spread queue keeps";
    features.rate, "rate", Rate,
        "Most deliveries in a time, to all consumers of a group together: 10/s, 100/m, 3/10s";
    features.concurrency, "concurrency", Count(0, U32),
        "Most messages that all consumers of a group have at once";
    features.tenant_rate, "tenant-rate", Rate,
        "The rate of each tenant";
    features.tenant_concurrency, "tenant-concurrency", Count(0, U32),
        "The concurrency of each tenant";
    features.track_ms, "track", Duration(0, DURATION_MS_MAX),
        "Give each job an id, and keep its outcome this long";
    features.dead_letters, "dead-letters", Queue,
        "Move dead letters on from NAME.dead to this queue";
    features.key_batches, "key-batches", Switch,
        "Let a take get several messages of one key, which its consumer processes in order";
    features.strict_declare, "strict-declare", Switch,
        "Let only a declaration with update change the options of job control, such as the rate";
};

impl QueueOption {
    /// Returns the option with this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        OPTIONS.iter().find(|option| option.name == name)
    }

    /// Like [`QueueOption::named`], with a sentence for an unknown name.
    pub fn find(name: &str) -> Result<&'static Self, String> {
        Self::named(name).ok_or_else(|| {
            let names = Vec::from_iter(OPTIONS.iter().map(|it| it.name)).join(", ");
            format!("'{name:.100}' is unknown: the options are {names}")
        })
    }

    /// Returns true if it is one of the [`Features`].
    pub fn is_feature(&self) -> bool {
        self.part == "features"
    }

    /// Returns its value in a definition.
    pub fn of(&self, definition: &Definition) -> Value {
        (self.get)(definition)
    }

    /// Returns its value unless the server or a declaration has another.
    pub fn default_value(&self) -> Value {
        self.of(&Definition::default())
    }

    fn unfit(&self, value: &Value) -> String {
        let needed = match self.kind {
            Count(least, u64::MAX) | Size(least, u64::MAX) => format!("a number from {least} on"),
            Count(least, most) | Size(least, most) | Duration(least, most) => {
                format!("a number from {least} to {most}")
            }
            Switch => "true or false".into(),
            Choice(words) => Vec::from_iter(words.iter().map(|it| it.0)).join(" or "),
            Rate | Queue => "a text".into(),
        };
        format!("{} is '{:.100}': it needs {needed}", self.name, value.to_string())
    }
}

impl Definition {
    /// Returns a definition without features.
    pub fn plain(options: QueueOptions) -> Self {
        Self { options, ..Self::default() }
    }

    /// Returns the values of all options.
    pub fn values(&self) -> Patch {
        OPTIONS.iter().map(|option| (option.name, option.of(self))).collect()
    }

    /// Returns true if the option of a feature is set.
    pub fn has_features(&self) -> bool {
        OPTIONS.iter().any(|it| it.is_feature() && it.of(self) != it.default_value())
    }

    /// Returns the definition with the values of a patch, or says what is wrong with them.
    pub fn patched(mut self, patch: &Patch) -> Result<Self, String> {
        for (name, value) in patch.iter() {
            let option = QueueOption::find(name)?;
            (option.set)(&mut self, value).ok_or_else(|| option.unfit(value))?;
        }
        // These limits end together with the options that they limit.
        if self.options.dedup_ms == 0 && patch.get("dedup_max").is_none() {
            self.options.dedup_max = 0;
        }
        if self.options.backoff_ms == 0 && patch.get("backoff_max_ms").is_none() {
            self.options.backoff_max_ms = 0;
        }
        self.options.check().map_err(|why| why.sentence)?;
        for option in OPTIONS {
            if let Count(least, most) | Size(least, most) | Duration(least, most) = option.kind
                && let value @ Value::Number(number) = option.of(&self)
                && !(least..=most).contains(&number)
            {
                return Err(option.unfit(&value));
            }
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::words::{from_json, to_json};

    #[test]
    fn each_option_takes_its_limits_and_nothing_beyond() {
        let needed = Patch::new().with("backoff_ms", 1).with("dedup_ms", 1);
        let base = Definition::default().patched(&needed).unwrap();
        for option in OPTIONS {
            let (good, bad): (Vec<Value>, Vec<Value>) = match option.kind {
                Count(least, most) | Size(least, most) | Duration(least, most) => {
                    let beyond = least.checked_sub(1).into_iter().chain(most.checked_add(1));
                    (vec![least.into(), most.into()], beyond.map(Value::from).collect())
                }
                Switch => (vec![true.into(), false.into()], vec![1.into()]),
                Choice(words) => (words.iter().map(|it| it.0.into()).collect(), vec!["".into()]),
                Rate | Queue => (vec!["5".into(), "".into()], vec![true.into()]),
            };
            let with = |value| base.clone().patched(&Patch::new().with(option.name, value));
            for value in good {
                let changed = with(value.clone()).unwrap();
                let read: Patch = from_json(&to_json(&changed.values())).unwrap();
                assert_eq!(read.get(option.name), Some(&value));
            }
            bad.into_iter().for_each(|it| assert!(with(it).unwrap_err().contains(option.name)));
        }
    }
}
