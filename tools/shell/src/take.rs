//! `ringway queue take`: messages to stdout, under a lease or acknowledged once they are printed.

use std::borrow::Cow;
use std::io::{self, Write};

use clap::Args;
use ringway_client::{Client, Error, GroupId, Message, QueueId, TakeOptions, Taken};
use ringway_command::failure::{Failure, Outcome};
use ringway_command::signals::Postponed;
use ringway_command::terminal;
use ringway_command::units::{Span, count_within};
use ringway_protocol::limits::TAKE_MESSAGES_MAX;
use ringway_protocol::options::{LEASE_MS_MAX, WAIT_MS_MAX};

use super::finish::give_back;
use super::outlet::Outlet;
use super::{Session, counted, document, failure, print_with};

const EXAMPLES: &str = "\
Examples:
  ringway queue take jobs                         one message, under a lease that is named
  ringway queue take jobs --count 100 --wait 30s
  ringway queue take jobs --count 1000 --ack      acknowledged once they are printed
  ringway queue take jobs --group audit --json    for another group of consumers
  ringway queue take jobs.dead --json             why a message died, in its headers

Without --ack the lease is on stderr: settle it with `ringway queue ack` or `nack`. With --ack, \
lines that the reader of a pipe has not read go back to the queue; see `subscribe --help`. Code 1 \
and nothing on stdout: no message came.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct TakeArguments {
    /// Name of the queue
    name: String,

    /// Most messages; without --ack at most 4096, all of them under one lease
    #[arg(long, value_name = "N", default_value_t = 1,
        value_parser = count_within::<u64>(1..=u64::MAX))]
    count: u64,

    /// How long to wait for the first message; at most the queue's --wait-max
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true, default_value = "0s",
        value_parser = Span::within(0, WAIT_MS_MAX.into()))]
    wait: Span,

    /// How long the lease lasts [default: what the queue was declared with]
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true,
        value_parser = Span::within(0, LEASE_MS_MAX.into()))]
    lease: Option<Span>,

    /// Group of consumers that takes [default: default]
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,

    /// Acknowledge the messages after they are printed
    #[arg(long)]
    ack: bool,

    /// Print payloads as they are, without a newline after each
    #[arg(long, conflicts_with = "json")]
    raw: bool,
}

pub fn run(session: &mut Session, arguments: &TakeArguments) -> Outcome {
    let queue = session.open(&arguments.name)?;
    if arguments.count > TAKE_MESSAGES_MAX.into() && (session.json || !arguments.ack) {
        return Err(Failure::usage(
            format!("one lease, and one document, has at most {TAKE_MESSAGES_MAX} messages"),
            "take fewer, or print them as lines with --ack",
        ));
    }
    let from = (queue, session.group(queue, arguments.group.as_deref())?);
    let taken = if arguments.ack {
        take_and_ack(session, from, arguments)?
    } else {
        lease(session, from, arguments)?
    };
    if taken == 0 {
        ringway_command::remark!("no message in {} within {}", arguments.name, arguments.wait);
        return Err(Failure::said());
    }
    Ok(())
}

/// One take; its lease is named, so that `ringway queue ack` can settle it.
fn lease(
    session: &mut Session,
    from: (QueueId, GroupId),
    arguments: &TakeArguments,
) -> Result<u64, Failure> {
    let taken = take(session, from, arguments, arguments.count)?;
    print_taken(session, &taken, arguments)
        .inspect_err(|_| _ = give_back(&session.client, &taken, 0))?;
    if !taken.is_empty() && !session.json {
        ringway_command::remark!(
            "lease {lease} on {messages} for {time}; \
             when done: ringway queue ack {name} {lease} 0-{last}",
            lease = taken.lease.0,
            messages = counted(taken.count().into()),
            time = Span::of_ms(taken.lease_ms.into()),
            name = arguments.name,
            last = taken.count() - 1,
        );
    }
    Ok(taken.count().into())
}

/// Takes, prints and acknowledges until there are enough or no more come.
fn take_and_ack(
    session: &mut Session,
    from: (QueueId, GroupId),
    arguments: &TakeArguments,
) -> Result<u64, Failure> {
    let signals = Postponed::catch().map_err(|error| {
        Failure::failed(format!("signals cannot be caught: {error}"), "take without --ack")
    })?;
    let mut outlet = Outlet::new(&session.client, signals.asked.clone(), true);
    while outlet.printed < arguments.count {
        let taken = take(session, from, arguments, arguments.count - outlet.printed)?;
        if taken.is_empty() {
            print_taken(session, &taken, arguments)?;
            break;
        }
        if session.json {
            let write = document_writer(session, &taken, &arguments.name);
            signals.during(|| outlet.deliver(&taken, taken.count(), write, &mut || 0))?;
            break; // one document
        }
        say_dropped(&taken);
        let write = payload_writer(&session.client, &taken, arguments.raw);
        signals.during(|| outlet.deliver(&taken, taken.count(), write, &mut || 0))?;
    }
    Ok(outlet.printed)
}

fn take(
    session: &mut Session,
    (queue, group): (QueueId, GroupId),
    arguments: &TakeArguments,
    most: u64,
) -> Result<Taken, Failure> {
    let options = TakeOptions {
        messages_max: most.min(TAKE_MESSAGES_MAX.into()) as u32,
        wait: arguments.wait.0,
        lease: arguments.lease.map_or(std::time::Duration::ZERO, |lease| lease.0),
        group,
        ..TakeOptions::default()
    };
    // Long payloads are read one by one.
    let mut taken = Taken::default();
    session.client.take_into(queue, &options, &mut taken).map_err(failure)?;
    Ok(taken)
}

/// Says so if a full queue has dropped messages before those of a delivery.
pub fn say_dropped(taken: &Taken) {
    if taken.dropped > 0 {
        ringway_command::remark!(
            "{} had been dropped before these: the queue was full",
            taken.dropped
        );
    }
}

fn print_taken(session: &Session, taken: &Taken, arguments: &TakeArguments) -> Outcome {
    if session.json {
        let payloads = payloads(&session.client, taken).map_err(failure)?;
        return session.document(&document::delivery(taken, &payloads, &arguments.name));
    }
    say_dropped(taken);
    let write = payload_writer(&session.client, taken, arguments.raw);
    print_with(|stdout| taken.messages().try_for_each(|message| write(&message, stdout)))
}

/// Returns a function that writes the document of a whole delivery in place of its first message.
fn document_writer(
    session: &Session,
    taken: &Taken,
    queue: &str,
) -> impl Fn(&Message<'_>, &mut dyn Write) -> io::Result<()> {
    move |message, stdout| {
        if message.index > 0 {
            return Ok(());
        }
        let payloads = payloads(&session.client, taken).map_err(io::Error::other)?;
        let document = document::delivery(taken, &payloads, queue);
        session.documented.set(true);
        stdout.write_all(terminal::json(format_args!("{document:#}\n")).as_bytes())
    }
}

/// Returns a function that writes a payload as it comes, with a newline after it or as it is.
pub fn payload_writer(
    client: &Client,
    taken: &Taken,
    raw: bool,
) -> impl Fn(&Message<'_>, &mut dyn Write) -> io::Result<()> {
    move |message, stdout| {
        match message.record.blob() {
            None => stdout.write_all(message.record.payload)?,
            Some(_) => _ = io::copy(&mut client.read_body(taken, message), stdout)?,
        }
        if raw { Ok(()) } else { stdout.write_all(b"\n") }
    }
}

/// The payloads of a delivery as a whole: those over 64 KiB are fetched.
pub fn payloads<'t>(client: &Client, taken: &'t Taken) -> Result<Vec<Cow<'t, [u8]>>, Error> {
    let whole = |message: Message<'t>| match message.record.blob() {
        None => Ok(Cow::Borrowed(message.record.payload)),
        Some(_) => client.body(taken, &message).map(Cow::Owned),
    };
    taken.messages().map(whole).collect()
}

/// Payloads with a newline after each, or as they are.
pub fn lines<'a>(payloads: impl Iterator<Item = &'a [u8]>, raw: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    for payload in payloads {
        bytes.extend_from_slice(payload);
        if !raw {
            bytes.push(b'\n');
        }
    }
    bytes
}
