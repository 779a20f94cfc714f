//! What a run is asked to do, and what of it makes no sense.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use clap::ValueEnum;
use ringway_client::{FullPolicy, Options, QueueOptions, Tls};
use ringway_command::values::{duration as parse_duration, size as bytes};
use ringway_protocol::frame::HEADER_BYTES;
use ringway_protocol::limits::{FRAME_BYTES_MAX, PAYLOAD_BYTES_MAX, TAKE_MESSAGES_MAX};
use ringway_protocol::record::RECORD_HEADER_BYTES;
use ringway_protocol::reply::{DELIVERY_BYTES, RUN_BYTES};
use ringway_shards::machine::affinity::{format_cpu_list, parse_cpu_list, usable_cpus};
use serde::{Deserialize, Serialize};

use crate::load::amount::{count, rate};
use crate::load::draw::{Draw, Trait};
use crate::load::work::WorkOptions;

/// What is done again and again.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Operation {
    /// Put messages; full queues drop their oldest.
    Put,
    /// Take messages from queues that were filled first; filling is not measured.
    Take,
    /// Put a message, take one, acknowledge it: three requests an operation.
    #[default]
    PutTake,
    /// Send bytes and get them back: no queue.
    Echo,
}

impl fmt::Display for Operation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Put => "put",
            Self::Take => "take",
            Self::PutTake => "put, take and acknowledge",
            Self::Echo => "echo",
        })
    }
}

/// How a thread waits for replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WaitMode {
    /// Poll on a CPU without a shard, block where there is none.
    #[default]
    Auto,
    /// Look again and again: the shortest latency, a whole CPU a thread.
    Poll,
    /// Sleep in the kernel, as most programs do.
    Block,
}

/// Whose queues a connection uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Route {
    /// Any shard's.
    #[default]
    Any,
    /// Those of the shard that serves the connection.
    Own,
    /// Those of other shards: each request crosses cores on the server.
    Other,
}

/// How taken messages are acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Acknowledge {
    /// They are taken under a lease, and a request acknowledges them.
    #[default]
    Lease,
    /// They are acknowledged as they leave the server.
    AtOnce,
}

/// Tells this process from the loads of other hosts, which may have the same process id.
pub static RUN_ID: LazyLock<String> =
    LazyLock::new(|| format!("{:010x}", RandomState::new().hash_one(0) >> 24));

/// CPUs by their numbers. An alias, because clap takes a field of type `Vec` for a repeated flag.
type Cpus = Vec<usize>;

/// A run of the load generator. The comments are what `ringway load --help` says.
#[derive(clap::Args, Clone, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// Where the server listens; commas separate the hosts of a cluster
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "RINGWAY_ADDRESS",
        default_value = "127.0.0.1:7311",
        value_parser = ringway_command::connect::AddressParser,
        hide_env_values = true
    )]
    pub address: String,
    /// What to do again and again
    #[arg(long = "op", value_enum, default_value_t)]
    pub operation: Operation,
    /// Bytes of a payload, like 100, 64KiB or 1MB
    #[arg(long, default_value = "100", value_name = "SIZE", value_parser = size)]
    pub size: usize,
    /// Send the lines of this text file as payloads, in turn
    #[arg(long, value_name = "FILE", conflicts_with = "size")]
    pub payload_lines: Option<PathBuf>,
    /// Send this whole file as the payload of each message
    #[arg(long, value_name = "FILE", conflicts_with_all = ["size", "payload_lines"])]
    pub payload_file: Option<PathBuf>,
    /// The payloads of one of these files; see [`Settings::use_payloads`].
    #[arg(skip)]
    #[serde(skip)]
    pub payloads: Arc<Vec<Vec<u8>>>,
    /// Their mean size.
    #[arg(skip)]
    pub payload_bytes: Option<f64>,
    /// Messages of a request
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = count::<u32>)]
    pub batch: u32,
    /// Requests in flight on a connection
    #[arg(long, default_value_t = 64, value_name = "N", value_parser = count::<u32>)]
    pub pipeline: u32,
    /// Connections in total
    #[arg(long, default_value_t = 50, value_name = "N", value_parser = count::<usize>)]
    pub connections: usize,
    /// Further connections, which greet and then do nothing
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = count::<usize>)]
    pub idle_connections: usize,
    /// How long to measure
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    #[serde(rename = "duration_seconds", with = "seconds")]
    pub duration: Duration,
    /// How long to run before measuring
    #[arg(long, default_value = "1s", value_parser = parse_duration)]
    #[serde(rename = "warmup_seconds", with = "seconds")]
    pub warmup: Duration,
    /// Open loop: begin so many messages in total, like 100/s or 10k; latency counts from the
    /// intended time
    #[arg(long, value_name = "PER_SECOND", value_parser = rate)]
    pub rate: Option<f64>,
    /// Choose the threads, connections and queues that are not given, so that all shards work
    #[arg(long, overrides_with = "fit")]
    pub fit: bool,
    /// Connect to each shard that has queues, and use the queues that live there
    #[arg(long)]
    pub shard_aware: bool,
    /// Whose queues a connection uses: of any shard, of its own, of others
    #[arg(long, value_enum, default_value_t)]
    pub route: Route,
    /// Only put, at --rate, into these existing queues; they are never changed, purged or deleted
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub queue: Vec<String>,
    /// How many queues; 0 for one a shard
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = count::<usize>)]
    pub queues: usize,
    /// What the names of the queues start with [default: load-PID/RANDOM/]
    #[arg(long, value_name = "NAME", hide_default_value = true,
          default_value_t = format!("load-{}/{}/", std::process::id(), *RUN_ID))]
    pub queue_prefix: String,
    /// The bound of each queue; puts alone drop the oldest messages, everything else is refused
    #[arg(long, default_value = "256MiB", value_name = "SIZE", value_parser = bytes)]
    pub queue_bytes: u64,
    /// Threads that drive the connections
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = count::<usize>)]
    pub threads: usize,
    /// Pin the threads to these CPUs in turn, like 0,2-3 [default: CPUs on which no shard runs]
    #[arg(long, value_name = "LIST", default_value = "", hide_default_value = true,
          value_parser = cpus)]
    pub cpus: Cpus,
    /// How a thread waits for replies
    #[arg(long, value_enum, default_value_t)]
    pub wait: WaitMode,
    /// How taken messages are acknowledged
    #[arg(long, value_enum, default_value_t)]
    pub acknowledge: Acknowledge,
    /// What queues do beyond put, take and acknowledge
    #[command(flatten)]
    #[serde(flatten)]
    pub work: WorkOptions,
    /// Decides what --uniform and --zipf draw, and how the queues and clients of --check behave
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = count::<u64>)]
    pub seed: u64,
    /// Leave the queues on the server afterwards
    #[arg(long)]
    pub keep: bool,
    /// Let the loads of a scenario share their queues: puts stay there, and takes use them up
    #[arg(long)]
    pub keep_backlog: bool,
    /// Whether the run ends when that backlog is used up.
    #[arg(skip)]
    #[serde(skip)]
    pub ends_when_empty: bool,
    /// When the warm-up begins, if not at once.
    #[arg(skip)]
    #[serde(skip)]
    pub start: Option<SystemTime>,
    /// End the run after this time without any progress; lost connections are replaced until then
    #[arg(long, default_value = "10s", value_name = "TIME", value_parser = parse_duration)]
    #[serde(rename = "patience_seconds", with = "seconds")]
    pub patience: Duration,
    /// The processes of a server on this host, whose whole CPU time counts. Without them, only the
    /// time that the shards report is known.
    #[arg(skip)]
    #[serde(skip)]
    pub server_processes: Vec<u32>,
    /// Sleep so long after each look at the connections, as a slow client does, like 100ms
    #[arg(long, default_value = "0s", value_name = "TIME", value_parser = parse_duration)]
    #[serde(rename = "pause_seconds", with = "seconds")]
    pub pause: Duration,
    /// The access token of the server
    #[arg(
        long,
        env = "RINGWAY_TOKEN",
        default_value = "",
        hide_default_value = true,
        hide_env_values = true
    )]
    #[serde(skip)]
    pub token: String,
    /// How connections are encrypted, if they are.
    #[arg(skip)]
    #[serde(skip)]
    pub tls: Option<Tls>,
}

impl Default for Settings {
    fn default() -> Self {
        static USUAL: LazyLock<Settings> = LazyLock::new(|| read(&[]).expect("each has a default"));
        USUAL.clone()
    }
}

/// Reads the flags of `ringway load`. Variables of the environment have no effect.
pub fn read<T: clap::Args>(flags: &[&str]) -> Result<T, clap::Error> {
    let command = T::augment_args(clap::Command::new("load").no_binary_name(true));
    let command = command.mut_args(|argument| {
        let has_value = argument.get_action().takes_values();
        argument.env(None::<&str>).ignore_case(has_value)
    });
    command.try_get_matches_from(flags).and_then(|matches| T::from_arg_matches(&matches))
}

pub(super) fn size(text: &str) -> Result<usize, String> {
    bytes(text).map(|bytes| usize::try_from(bytes).unwrap_or(usize::MAX))
}

fn cpus(text: &str) -> Result<Cpus, String> {
    if text.is_empty() {
        return Ok(Cpus::new());
    }
    parse_cpu_list(text).map_err(|error| error.to_string())
}

/// Most messages that one put or take of the generator carries while it fills queues.
const FILL_BATCH: u32 = 256;
/// Most bytes that the generator puts into all queues together before it takes them.
const FILL_BYTES_MAX: u64 = 1 << 30;
/// Most bytes of a message, and of a file with payloads.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The longest time of any option, and the highest rate.
const TIME_MAX: Duration = Duration::from_secs(366 * 86_400);
const RATE_MAX: f64 = 1e15;

impl Settings {
    /// Says what makes no sense, as a sentence.
    pub fn check(&self) -> Result<(), String> {
        let positive = [
            ("--batch", u64::from(self.batch)),
            ("--pipeline", u64::from(self.pipeline)),
            ("--connections", self.connections as u64),
            ("--threads", self.threads as u64),
        ];
        if let Some((name, _)) = positive.iter().find(|(_, number)| *number == 0) {
            return Err(format!("{name} must be at least 1"));
        }
        if self.threads > self.connections {
            return Err("--threads is above --connections: each thread needs a connection".into());
        }
        if self.duration.is_zero() || self.patience.is_zero() {
            return Err("--duration and --patience must be above zero".into());
        }
        if self.duration.max(self.warmup).max(self.patience).max(self.pause) > TIME_MAX {
            return Err("--duration, --warmup, --patience and --pause are at most a year".into());
        }
        if self.rate.is_some_and(|rate| rate.is_nan() || rate <= 0.0 || rate > RATE_MAX) {
            return Err("--rate must be above zero, and at most 1e15 messages a second".into());
        }
        if self.rate.is_some() && self.fills_first() {
            return Err("--op take has no --rate: it empties queues that were filled".into());
        }
        let allowed = usable_cpus(&self.cpus).unwrap_or_default();
        if let Some(cpu) = self.cpus.iter().find(|cpu| !allowed.contains(cpu)) {
            let allowed = format_cpu_list(&allowed);
            return Err(format!("--cpus: CPU {cpu} is not allowed here; allowed are {allowed}"));
        }
        self.work.check(self)?;
        self.check_sizes()
    }

    fn check_sizes(&self) -> Result<(), String> {
        if self.operation == Operation::Echo {
            return match (self.size, self.batch) {
                (size, _) if size > FRAME_BYTES_MAX => Err("--size does not fit a frame".into()),
                (_, 1) => Ok(()),
                _ => Err("--op echo has no --batch: its body is one message".into()),
            };
        }
        if self.size_max() > MESSAGE_BYTES_MAX {
            return Err(format!("--size is above {MESSAGE_BYTES_MAX} bytes, the limit of a load"));
        }
        if self.batch > TAKE_MESSAGES_MAX {
            return Err(format!("--batch is above {TAKE_MESSAGES_MAX}, the longest take"));
        }
        // A delivery may come in as many runs as it has messages.
        let batch = if self.is_long() { 0 } else { self.record_bytes() + RUN_BYTES as u64 };
        if batch * u64::from(self.batch) > (FRAME_BYTES_MAX - DELIVERY_BYTES - HEADER_BYTES) as u64
        {
            return Err("--batch of that --size does not fit a frame of 1 MiB".into());
        }
        if self.operation == Operation::PutTake && self.rate.is_none() {
            let in_flight = (self.connections as u64).saturating_mul(self.pipeline.into());
            if in_flight > self.requests_within(u64::MAX) {
                return Err("so many messages in flight would fill the queues: lower --pipeline, \
                            --batch or --connections, or raise --queue-bytes or --queues"
                    .into());
            }
        }
        Ok(())
    }

    /// Returns how many requests may be in flight: they fit so many bytes, and half of the queues.
    pub fn requests_within(&self, bytes: u64) -> u64 {
        let is_even = self.work.draw(Trait::Queues) != Draw::Zipf;
        let queues = if is_even { self.queues.max(1) as u64 } else { 1 };
        let bytes = bytes.min((self.queue_bytes / 2).saturating_mul(queues));
        bytes / self.record_bytes() / u64::from(self.batch.max(1))
    }

    /// Sends these payloads, of which there is at least one, whatever the sizes were.
    pub fn use_payloads(&mut self, payloads: Arc<Vec<Vec<u8>>>) {
        let sizes = || payloads.iter().map(Vec::len);
        (self.size, self.work.size_max) = (sizes().min().unwrap_or(0), sizes().max());
        self.payload_bytes = Some(sizes().sum::<usize>() as f64 / payloads.len() as f64);
        self.payloads = payloads;
    }

    /// Returns true if some messages have to be uploaded in chunks.
    pub fn is_long(&self) -> bool {
        self.operation != Operation::Echo && self.size_max() > PAYLOAD_BYTES_MAX
    }

    /// Returns true if the queues have messages of other loads or programs.
    pub fn has_backlog(&self) -> bool {
        self.keep_backlog || !self.queue.is_empty()
    }

    /// Returns true if the load takes from queues that it has to fill first.
    pub fn fills_first(&self) -> bool {
        self.operation == Operation::Take && !self.keep_backlog
    }

    /// Bytes of the longest payload.
    pub fn size_max(&self) -> usize {
        self.work.size_max.unwrap_or(self.size)
    }

    /// Bytes of the average payload.
    pub fn mean_size(&self) -> f64 {
        let above = self.work.draw(Trait::Sizes).mean(self.work.values(Trait::Sizes, self));
        self.payload_bytes.unwrap_or(self.size as f64 + above)
    }

    /// Bytes of the longest message in wire format.
    pub fn record_bytes(&self) -> u64 {
        (RECORD_HEADER_BYTES + self.work.attributes_bytes()).saturating_add(self.size_max()) as u64
    }

    /// Messages of one put: as asked for, or large batches where puts only fill queues. A multiple
    /// of the batch, so that as many whole takes empty a queue as were put.
    pub fn put_batch(&self) -> u32 {
        if !self.fills_first() || self.is_long() {
            return self.batch;
        }
        let fit = (FRAME_BYTES_MAX / 2) as u64 / self.record_bytes();
        (FILL_BATCH.min(fit as u32) / self.batch).max(1) * self.batch
    }

    /// Messages that each user of a queue fills it with, a multiple of the batch of a put.
    pub fn fill_messages(&self, queues: usize, users: usize) -> u64 {
        let bytes = (self.queue_bytes / 2).min(FILL_BYTES_MAX / queues.max(1) as u64);
        let put = u64::from(self.put_batch());
        (bytes / self.record_bytes() / users.max(1) as u64 / put).max(1) * put
    }

    /// The options of a client.
    pub fn client_options(&self) -> Options {
        Options { token: self.token.clone(), tls: self.tls.clone(), ..Options::default() }
    }

    /// The options of the queues: puts alone recycle the oldest, everything else must not lose any.
    pub fn queue_options(&self) -> QueueOptions {
        let options = QueueOptions {
            bytes_max: self.queue_bytes,
            // Never the tighter bound: a record has at least its header.
            messages_max: (self.queue_bytes / RECORD_HEADER_BYTES as u64).max(1),
            full_policy: match self.operation {
                Operation::Put if !self.keep_backlog => FullPolicy::DropOldest,
                _ => FullPolicy::Reject,
            },
            ..QueueOptions::default()
        };
        self.work.declared(options)
    }
}

/// Durations in documents.
pub(super) mod seconds {
    use serde::{Deserialize, Deserializer, Serializer, de};
    use std::time::Duration;

    pub fn serialize<S: Serializer>(duration: &Duration, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_f64(duration.as_secs_f64())
    }

    pub fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Duration, D::Error> {
        Duration::try_from_secs_f64(f64::deserialize(from)?).map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(change: impl FnOnce(&mut Settings)) -> Result<(), String> {
        let mut settings = Settings::default();
        change(&mut settings);
        settings.check()
    }

    #[test]
    fn what_makes_no_sense_is_refused_with_the_option_that_is_wrong() {
        check(|_| ()).unwrap();
        check(|settings| settings.size = 0).unwrap();
        type Change = fn(&mut Settings);
        let wrong: [(&str, Change); 24] = [
            ("CPU 4000", |settings| settings.cpus = vec![4000]),
            ("--batch", |settings| settings.batch = 0),
            ("--batch", |settings| settings.batch = 5000),
            ("--batch", |settings| (settings.batch, settings.size) = (4096, 1000)),
            ("--size", |settings| settings.size = 70_000_000),
            ("--threads", |settings| settings.threads = 51),
            ("--rate", |settings| settings.rate = Some(0.0)),
            ("--rate", |settings| {
                (settings.rate, settings.operation) = (Some(1.0), Operation::Take);
            }),
            ("--queue-bytes", |settings| (settings.queue_bytes, settings.size) = (1 << 20, 1000)),
            ("--op echo", |settings| {
                (settings.operation, settings.batch) = (Operation::Echo, 2);
            }),
            ("--nack-percent", |s| s.work.nack_percent = 101.0),
            ("--nack-percent", |s| s.work.nack_percent = f64::NAN),
            ("--nack-percent", |s| {
                (s.work.nack_percent, s.acknowledge) = (1.0, Acknowledge::AtOnce);
            }),
            ("--nack-percent", |s| (s.work.nack_percent, s.operation) = (1.0, Operation::Put)),
            ("--groups", |s| s.work.groups = 0),
            ("--groups", |s| s.work.groups = 65),
            ("--groups", |s| (s.work.groups, s.operation) = (2, Operation::Take)),
            ("--subscribe", |s| (s.work.subscribe, s.operation) = (true, Operation::Put)),
            ("64 KiB", |s| (s.work.subscribe, s.size) = (true, 70_000)),
            ("--groups", |s| (s.work.subscribe, s.work.groups) = (true, 2)),
            ("--delay", |s| s.work.delay = Duration::from_secs(7200)),
            ("--delay", |s| {
                (s.work.delay, s.operation) = (Duration::from_secs(1), Operation::Take);
            }),
            ("--op echo", |s| (s.work.keys, s.operation) = (1, Operation::Echo)),
            ("--keys", |s| s.work.keys = u32::MAX),
        ];
        for (names, change) in wrong {
            let sentence = check(change).unwrap_err();
            assert!(sentence.contains(names), "{sentence}");
        }
    }
}
