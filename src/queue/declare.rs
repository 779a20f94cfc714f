//! `ringway queue declare` and `alter`: options as people write them become a queue's options.

use clap::Args;
use ringway_protocol::limits::DURATION_MS_MAX;
use ringway_protocol::options::{
    BACKOFF_MS_MAX, DEDUP_MESSAGES_MAX, DEDUP_MS_MAX, FullPolicy, LEASE_MS_MAX, PriorityOrder,
    QueueOptions, SpreadOrder, WAIT_MS_MAX,
};
use ringway_protocol::{Level, QueueName};
use serde_json::json;

use super::controls::ControlArguments;
use super::{Session, failure};
use crate::failure::{Failure, Outcome};
use crate::units::{Size, Span, count, count_within, one_of};
use crate::values;

const DECLARE_EXAMPLES: &str = "\
Examples:
  ringway queue declare jobs                      the server's defaults
  ringway queue declare jobs --lease 1m --deliveries-max 5 --backoff 1s --backoff-max 5m
  ringway queue declare mails --ttl 1d --dead-letter-expired
  ringway queue declare payments --dedup 1h       a put that is repeated is stored once
  ringway queue declare events --keep 7d --keep-bytes 512MiB    done messages can be replayed
  ringway queue declare ring --messages-max 1000 --when-full drop-oldest
  ringway queue declare big --spread 4 --spread-order per-key
  ringway queue declare metrics --level written   faster; a power failure may lose a second
  ringway queue declare api --rate 10/s --concurrency 20 --tenant-concurrency 2 --track 1d

Without --level a queue is durable if the server has a --data directory, and in memory otherwise. \
The levels written and durable need such a directory.

Declaring it again with the same options is fine, with others is an error: see \
`ringway queue alter`. One option given fixes the others at the protocol's defaults. The flags \
of job control are an exception: they also change an existing queue, and fix no other option.";

const ALTER_EXAMPLES: &str = "\
Examples:
  ringway queue alter jobs --lease 5m --deliveries-max 20
  ringway queue alter jobs --spread 4
  ringway queue alter mails --dead-letter-expired=false
  ringway queue alter jobs --level durable        from written, or back
  ringway queue alter api --rate 100/m --concurrency 0      0 removes a limit
  ringway queue show jobs                the options that it has

An option that is not given stays as it is.

To spread a queue further is possible while it is in use: groups, messages and leases stay, takes \
and subscriptions that wait are told to ask again. A window of deduplication has to be off then \
(--dedup 0s), and a queue is never spread over fewer shards again.";

/// Without any option the server's defaults count.
#[derive(Args)]
#[command(after_help = DECLARE_EXAMPLES)]
pub struct DeclareArguments {
    /// Name: 1 to 255 letters, digits, '.', '_', '-' or '/'
    name: String,

    #[command(flatten)]
    options: OptionArguments,

    #[command(flatten)]
    controls: ControlArguments,
}

#[derive(Args)]
// A queue in memory stays there, and no other queue can become one.
#[command(
    after_help = ALTER_EXAMPLES,
    mut_arg("level", |level| level.value_parser(one_of(&LEVELS[1..])))
)]
pub struct AlterArguments {
    /// Name of the queue
    name: String,

    #[command(flatten)]
    options: OptionArguments,

    #[command(flatten)]
    controls: ControlArguments,
}

/// The options of a queue as flags.
#[derive(Args, PartialEq, Default)]
pub struct OptionArguments {
    /// Most messages held, ready and leased together
    #[arg(long, value_name = "N", value_parser = count_within::<u64>(1..=u64::MAX))]
    messages_max: Option<u64>,

    /// Most bytes of messages held
    #[arg(long, value_name = "SIZE")]
    bytes_max: Option<Size>,

    /// How long a lease lasts unless the take says otherwise
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true,
        value_parser = Span::within(1, LEASE_MS_MAX.into()))]
    lease: Option<Span>,

    /// Longest wait that a take may ask for, and of a put that is held
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true,
        value_parser = Span::within(0, WAIT_MS_MAX.into()))]
    wait_max: Option<Span>,

    /// Deliveries before a message goes to NAME.dead; 0 for no limit
    #[arg(long, value_name = "N",
        value_parser = count::<u32>)]
    deliveries_max: Option<u32>,

    /// What happens to a put when the queue is full
    #[arg(long, value_name = "POLICY", value_parser = one_of(WHEN_FULL))]
    when_full: Option<FullPolicy>,

    /// When a put is acknowledged, and so what a failure of the server can lose
    #[arg(long, value_name = "LEVEL", value_parser = one_of(LEVELS))]
    level: Option<Level>,

    /// How the priorities share the queue
    #[arg(long, value_name = "ORDER", value_parser = one_of(PRIORITIES))]
    priorities: Option<PriorityOrder>,

    /// How long a message may wait for its consumers, from when it is due; then it is dropped
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true,
        value_parser = Span::within(0, DURATION_MS_MAX))]
    ttl: Option<Span>,

    /// A message that expires goes to NAME.dead instead
    #[arg(
        long,
        value_name = "YES",
        value_parser = values::switch,
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    dead_letter_expired: Option<bool>,

    /// How long a message waits that was given back
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true,
        value_parser = Span::within(0, BACKOFF_MS_MAX.into()))]
    backoff: Option<Span>,

    /// Double that with each delivery, up to this
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true,
        value_parser = Span::within(0, BACKOFF_MS_MAX.into()))]
    backoff_max: Option<Span>,

    /// How long a put is remembered to know its repeat
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true,
        value_parser = Span::within(0, DEDUP_MS_MAX.into()))]
    dedup: Option<Span>,

    /// How many messages are remembered at most [default: 1000000]
    #[arg(long, value_name = "N",
        value_parser = count_within::<u32>(0..=DEDUP_MESSAGES_MAX.into()))]
    dedup_max: Option<u32>,

    /// How long messages are kept that are done, to replay them
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true,
        value_parser = Span::within(0, DURATION_MS_MAX))]
    keep: Option<Span>,

    /// How many messages are kept that are done
    #[arg(long, value_name = "N",
        value_parser = count::<u64>)]
    keep_messages: Option<u64>,

    /// How many bytes of messages are kept that are done
    #[arg(long, value_name = "SIZE")]
    keep_bytes: Option<Size>,

    /// Delete the queue after so long without use
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true,
        value_parser = Span::within(0, DURATION_MS_MAX))]
    idle: Option<Span>,

    /// Over how many shards the queue is spread
    #[arg(long, value_name = "N", value_parser = count_within::<u16>(0..=256))]
    spread: Option<u16>,

    /// What order it keeps then
    #[arg(long, value_name = "ORDER", value_parser = one_of(SPREAD_ORDERS))]
    spread_order: Option<SpreadOrder>,
}

const WHEN_FULL: &[(&str, FullPolicy, &str)] = &[
    ("reject", FullPolicy::Reject, "The put is refused"),
    ("drop-oldest", FullPolicy::DropOldest, "The oldest ready messages make room"),
    ("hold", FullPolicy::Hold, "The put waits for room, up to --wait-max"),
];
const LEVELS: &[(&str, Level, &str)] = &[
    ("memory", Level::OnlyMemory, "In memory: messages are lost when the server ends"),
    ("written", Level::Written, "Once written: a power failure may lose the last second"),
    ("durable", Level::Durable, "Once synced to the disk: a power failure loses nothing"),
    ("replicated", Level::Replicated, "Once a majority of the cluster has synced it"),
];
const PRIORITIES: &[(&str, PriorityOrder, &str)] = &[
    ("strict", PriorityOrder::Strict, "A higher priority first, always"),
    ("weighted", PriorityOrder::Weighted, "Priority p gets p + 1 shares"),
];
const SPREAD_ORDERS: &[(&str, SpreadOrder, &str)] = &[
    ("relaxed", SpreadOrder::Relaxed, "Within each shard's part only"),
    ("per-key", SpreadOrder::PerKey, "Messages with one key keep their order"),
];

impl OptionArguments {
    /// What was asked for; `None` leaves everything to the server. One option given fixes the rest
    /// at the protocol's defaults, because a declaration carries all of them or none.
    fn declared(&self) -> Option<QueueOptions> {
        (*self != Self::default()).then(|| self.over(QueueOptions::default()))
    }

    /// What was asked for, and otherwise what there was.
    fn over(&self, base: QueueOptions) -> QueueOptions {
        let ms = |span: Option<Span>, base: u32| span.map_or(base, Span::ms);
        let long_ms =
            |span: Option<Span>, base: u64| span.map_or(base, |span| values::milliseconds(span.0));
        let mut options = QueueOptions {
            messages_max: self.messages_max.unwrap_or(base.messages_max),
            bytes_max: self.bytes_max.map_or(base.bytes_max, |size| size.0),
            lease_ms: ms(self.lease, base.lease_ms),
            wait_max_ms: ms(self.wait_max, base.wait_max_ms),
            deliveries_max: self.deliveries_max.unwrap_or(base.deliveries_max),
            full_policy: self.when_full.unwrap_or(base.full_policy),
            level: self.level.unwrap_or(base.level),
            priority: self.priorities.unwrap_or(base.priority),
            dead_letter_expired: self.dead_letter_expired.unwrap_or(base.dead_letter_expired),
            ttl_ms: long_ms(self.ttl, base.ttl_ms),
            backoff_ms: ms(self.backoff, base.backoff_ms),
            backoff_max_ms: ms(self.backoff_max, base.backoff_max_ms),
            dedup_ms: ms(self.dedup, base.dedup_ms),
            dedup_max: self.dedup_max.unwrap_or(base.dedup_max),
            keep_ms: long_ms(self.keep, base.keep_ms),
            keep_messages: self.keep_messages.unwrap_or(base.keep_messages),
            keep_bytes: self.keep_bytes.map_or(base.keep_bytes, |size| size.0),
            idle_ms: long_ms(self.idle, base.idle_ms),
            spread: self.spread.unwrap_or(base.spread),
            spread_order: self.spread_order.unwrap_or(base.spread_order),
        };
        // Without these, their limits have no meaning.
        if options.dedup_ms == 0 && self.dedup_max.is_none() {
            options.dedup_max = 0;
        }
        if options.backoff_ms == 0 && self.backoff_max.is_none() {
            options.backoff_max_ms = 0;
        }
        options
    }
}

pub fn run(session: &mut Session, arguments: &DeclareArguments) -> Outcome {
    let name = &arguments.name;
    let controls = arguments.controls.given(name, arguments.options.spread)?;
    let mut options = arguments.options.declared();
    // Dead letters have no dead letters of their own.
    if let Some(options) = &mut options
        && arguments.options.deliveries_max.is_none()
        && QueueName::new(name).is_ok_and(|name| name.is_dead_letter())
    {
        options.deliveries_max = 0;
    }
    let declared = session.client.declare_new(name, options);
    let (queue, created) = declared.map_err(failure)?;
    let mut document = json!({ "queue": name, "id": queue.0.to_string(), "created": created });
    if let Some(controls) = &controls {
        let all = session.client.configure(queue, controls).map_err(|error| {
            failure(error).after(format_args!("{name} exists, but its job control was not set"))
        })?;
        document["controls"] = json!(all);
    }
    let found = match (created, options) {
        (true, _) => "declared",
        _ if controls.is_some() => "was there already, and has these options now",
        (false, Some(_)) => "was there already, with these options",
        (false, None) => "was there already",
    };
    session.answer(&document, &format!("{name} {found}"))
}

pub fn alter(session: &mut Session, arguments: &AlterArguments) -> Outcome {
    let name = &arguments.name;
    let controls = arguments.controls.given(name, arguments.options.spread)?;
    let has_options = arguments.options != OptionArguments::default();
    if !has_options && controls.is_none() {
        return Err(Failure::usage(
            "an alter needs at least one option",
            "name those that are to be others: ringway queue show says what there is",
        ));
    }
    let queue = session.open(name)?;
    let mut document = json!({ "queue": name, "id": queue.0.to_string(), "altered": true });
    // A queue can be spread only after its controls were removed.
    if let Some(controls) = &controls {
        document["controls"] = json!(session.client.configure(queue, controls).map_err(failure)?);
    }
    if has_options {
        let alter = |options| session.client.alter(queue, arguments.options.over(options));
        let altered = session.client.describe(queue).and_then(|it| alter(it.options));
        altered.map_err(|error| match controls {
            Some(_) => failure(error).after("only the job control was changed"),
            None => failure(error),
        })?;
    }
    session.answer(&document, &format!("{name} has these options now"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_is_the_servers_choice_unless_it_is_given() {
        let level = |level| OptionArguments { level, ..Default::default() };
        assert_eq!(level(None).declared(), None);
        let declared = level(Some(Level::OnlyMemory)).declared();
        let expected = QueueOptions { level: Level::OnlyMemory, ..Default::default() };
        assert_eq!(declared, Some(expected));
        assert_eq!(level(None).over(expected), expected, "an alter leaves it as it is");
    }
}
