//! `ringway queue declare` and `alter`: options as people write them become a queue's options.

use clap::Args;
use ringway_command::failure::{Failure, Outcome};
use ringway_requests::definition::{Definition, QueueOption};
use serde_json::json;

use super::options::{OptionArguments, features};
use super::{Session, failure};

const DECLARE_EXAMPLES: &str = "\
Examples:
  ringway queue declare jobs                      the server's defaults
  ringway queue declare jobs --lease 1m --deliveries-max 5 --backoff 1s --backoff-max 5m
  ringway queue declare mails --ttl 1d --dead-letter-expired
  ringway queue declare payments --dedup 1h       clients may repeat any put for an hour
  ringway queue declare events --keep 7d --keep-bytes 512MiB    done messages can be replayed
  ringway queue declare ring --messages-max 1000 --when-full drop-oldest
  ringway queue declare big --spread 4
  ringway queue declare jobs --lease 2m --update  also if the queue has another lease
  ringway queue declare metrics --level written   faster; a power failure may lose a second
  ringway queue declare api --rate 10/s --concurrency 20 --tenant-concurrency 2 --track 1d

Without --level a queue is durable, unless the server runs with --in-memory.

A new queue has the server's default for each option that is not given. If the queue exists, only \
the given options are compared. Another value is an error, unless --update changes it. The flags \
of job control are an exception: they change an existing queue, unless it has --strict-declare. \
A value that was altered since the same declaration stays; use alter for it.";

const ALTER_EXAMPLES: &str = "\
Examples:
  ringway queue alter jobs --lease 5m --deliveries-max 20
  ringway queue alter jobs --spread 4
  ringway queue alter mails --dead-letter-expired=false
  ringway queue alter jobs --level durable        from written, or back
  ringway queue alter api --rate 100/m --concurrency 0      0 removes a limit
  ringway queue show jobs                the options that it has

An option that is not given stays as it is. If one is refused, none is changed.

To spread a queue further is possible while it is in use: groups, messages and leases stay, takes \
and subscriptions that wait are told to ask again. A window of deduplication has to be off then \
(--dedup 0s), and a queue is never spread over fewer shards again.";

/// Without any option the server's defaults count.
#[derive(Args)]
#[command(after_help = DECLARE_EXAMPLES)]
pub struct DeclareArguments {
    /// Name: 1 to 255 letters, digits, '.', '_', '-' or '/'
    name: String,

    /// Change the given options if the queue exists with other values
    #[arg(long)]
    update: bool,

    #[command(flatten)]
    options: OptionArguments,
}

#[derive(Args)]
#[command(after_help = ALTER_EXAMPLES)]
pub struct AlterArguments {
    /// Name of the queue
    name: String,

    #[command(flatten)]
    options: OptionArguments,
}

pub fn run(session: &mut Session, arguments: &DeclareArguments) -> Outcome {
    let (name, patch) = (&arguments.name, arguments.options.patch()?);
    let declared = match arguments.update {
        true => session.client.declare_or_update(name, patch),
        false => session.client.declare_with(name, patch),
    };
    let (queue, created) = declared.map_err(failure)?;
    let mut document = json!({ "queue": name, "id": queue.0.to_string(), "created": created });
    let has_features = !patch.only(QueueOption::is_feature).is_empty();
    if has_features {
        let all = session.client.options_of(queue).map_err(failure)?;
        document["controls"] = json!(features(&all));
        let wanted = Definition::default().patched(patch).unwrap_or_default().values();
        let is_other = |it: &QueueOption| {
            patch.get(it.name).is_some() && wanted.get(it.name) != all.get(it.name)
        };
        let others = all.only(|it| it.is_feature() && is_other(it));
        if !created && !others.is_empty() {
            let values = others.iter().map(|(name, value)| match value.to_string() {
                text if text.is_empty() => format!("no {name}"),
                text => format!("{name} {text}"),
            });
            let values = Vec::from_iter(values).join(", ");
            let sentence =
                format!("{name} was there already, and keeps what was altered: {values}");
            return session.answer(&document, &sentence);
        }
    }
    let found = match created {
        true => "declared",
        false if patch.is_empty() => "was there already",
        false if has_features || arguments.update => "was there already, and has these options now",
        false => "was there already, with these options",
    };
    session.answer(&document, &format!("{name} {found}"))
}

pub fn alter(session: &mut Session, arguments: &AlterArguments) -> Outcome {
    let (name, patch) = (&arguments.name, arguments.options.patch()?);
    if patch.is_empty() {
        return Err(Failure::usage(
            "an alter needs at least one option",
            "name those that are to be others: ringway queue show says what there is",
        ));
    }
    let queue = session.open(name)?;
    let all = session.client.alter_with(queue, patch).map_err(failure)?;
    let mut document = json!({ "queue": name, "id": queue.0.to_string(), "altered": true });
    if !patch.only(QueueOption::is_feature).is_empty() {
        document["controls"] = json!(features(&all));
    }
    session.answer(&document, &format!("{name} has these options now"))
}
