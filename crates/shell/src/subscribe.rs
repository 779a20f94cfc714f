//! `ringway queue subscribe`: prints what comes and acknowledges it, until it is told to stop.

use std::borrow::Cow;
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use ringway_client::{Client, Code, Error, Range, SubscribeOptions, Subscription, Taken};
use ringway_command::failure::{Failure, Outcome};
use ringway_command::output::print;
use ringway_command::signals;
use ringway_command::units::{Size, Span, count, count_within};
use ringway_protocol::options::LEASE_MS_MAX;

use super::finish::give_back;
use super::take::{check_settled, payloads, print_payloads, say_acknowledged};
use super::{Session, counted, document, failure};

/// How long a wait for the next delivery may keep a signal waiting.
const LOOK: Duration = Duration::from_millis(100);
/// Credit beyond which nothing gets faster by hand.
const CREDIT: u32 = 1024;

const EXAMPLES: &str = "\
Examples:
  ringway queue subscribe jobs                      prints and acknowledges, until Ctrl-C
  ringway queue subscribe jobs --count 100          ends after a hundred
  ringway queue subscribe jobs --wait 5s            ends when nothing came for five seconds
  ringway queue subscribe jobs --rate 10            at most ten a second
  ringway queue subscribe jobs --group audit --json a document a line

A message is acknowledged when it is printed, so a program at the end of a pipe loses what it has \
not done when it fails. `ringway work` acknowledges after the work.

What was delivered and not printed comes back at once when it ends. Code 1: --wait was over before \
any message came. With --json it is a document a message, or one error.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct SubscribeArguments {
    /// Name of the queue
    name: String,

    /// End after so many messages
    #[arg(long, value_name = "N", value_parser = count_within::<u64>(1..=u64::MAX))]
    count: Option<u64>,

    /// End when no message came for so long
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true)]
    wait: Option<Span>,

    /// Group of consumers that it joins [default: default]
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,

    /// Most messages that are on their way or being printed
    #[arg(long, value_name = "N", default_value_t = CREDIT,
        value_parser = count_within::<u32>(1..=65_536))]
    credit: u32,

    /// Most bytes of them [default: 256KiB]
    #[arg(long, value_name = "SIZE")]
    credit_bytes: Option<Size>,

    /// Most messages of one delivery
    #[arg(long, value_name = "N", default_value_t = CREDIT,
        value_parser = count_within::<u32>(1..=4096))]
    batch: u32,

    /// How long the lease of a delivery lasts [default: what the queue was declared with]
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true,
        value_parser = Span::within(0, LEASE_MS_MAX.into()))]
    lease: Option<Span>,

    /// Most messages a second; 0 for no limit
    #[arg(long, value_name = "N", default_value_t = 0,
        value_parser = count::<u32>)]
    rate: u32,

    /// Print payloads as they are, without a newline after each
    #[arg(long, conflicts_with = "json")]
    raw: bool,
}

pub fn run(session: &mut Session, arguments: &SubscribeArguments) -> Outcome {
    let queue = session.open(&arguments.name)?;
    let group = session.group(queue, arguments.group.as_deref())?;
    let stop = signals::interrupted().map_err(|error| {
        Failure::failed(format!("signals cannot be caught: {error}"), "use take --ack")
    })?;
    // No more is asked for than will be printed, so that nothing is delivered in vain.
    let most = arguments.count.map_or(u32::MAX, |count| u32::try_from(count).unwrap_or(u32::MAX));
    let options = SubscribeOptions {
        group,
        messages: arguments.credit.min(most),
        bytes: arguments.credit_bytes.map_or(0, |size| u32::try_from(size.0).unwrap_or(u32::MAX)),
        batch_max: arguments.batch.min(most),
        lease: arguments.lease.map_or(Duration::ZERO, |lease| lease.0),
        rate: arguments.rate,
    };
    let Session { client, json, documented } = session;
    let json = *json;
    let mut subscription = client.subscribe(queue, &options).map_err(failure)?;
    let mut back = 0;
    let printed = print_all(&mut subscription, (arguments, json), &stop, documented, &mut back);
    let ended = end(subscription);
    let (printed, back) = (printed?, back + ended.map_err(failure)?);
    if !json {
        let back = if back > 0 { format!("; {} came back", counted(back)) } else { String::new() };
        ringway_command::remark!("{} from {}{back}", counted(printed), arguments.name);
    }
    match arguments.wait {
        Some(wait) if printed == 0 && !stop.load(Ordering::Relaxed) => {
            let sentence = format!("no message in {} within {wait}", arguments.name);
            let remedy = "put some, or give --wait more time";
            Err(Failure::failed(sentence, remedy).named("NoMessage"))
        }
        _ => Ok(()),
    }
}

/// Ends a subscription. Messages that are on their way go back as not begun; returns how many.
fn end(mut subscription: Subscription) -> Result<u64, Error> {
    if subscription.id().is_none() {
        return Ok(0);
    }
    subscription.credit(0, 0)?;
    let mut back = 0;
    while let Some(taken) = subscription.next(Duration::ZERO)? {
        back += u64::from(give_back(subscription.client(), &taken, 0));
    }
    Ok(back + subscription.unsubscribe()?)
}

/// Prints until there are enough, none come, or a signal does; returns how many were printed.
/// `back` counts the messages that it has returned to the queue.
fn print_all(
    subscription: &mut Subscription,
    (arguments, json): (&SubscribeArguments, bool),
    stop: &AtomicBool,
    documented: &Cell<bool>,
    back: &mut u64,
) -> Result<u64, Failure> {
    let (mut printed, mut last, mut is_absent) = (0, Instant::now(), false);
    let most = arguments.count.unwrap_or(u64::MAX);
    while printed < most && !stop.load(Ordering::Relaxed) {
        let wait = arguments.wait.map(|wait| wait.0.saturating_sub(last.elapsed()));
        if wait.is_some_and(|wait| wait.is_zero()) {
            break;
        }
        let taken = match subscription.next(wait.map_or(LOOK, |wait| wait.min(LOOK))) {
            Ok(Some(taken)) => taken,
            Ok(None) => continue,
            Err(Error::Refused { code: Code::Draining, sentence }) => {
                if !std::mem::replace(&mut is_absent, true) {
                    ringway_command::remark!(
                        "waiting: {}",
                        ringway_command::terminal::line(&sentence)
                    );
                }
                continue;
            }
            Err(error) => return Err(failure(error)),
        };
        is_absent = false;
        let count = u64::from(taken.count()).min(most - printed) as u32;
        documented.set(true);
        let written = print_some(subscription.client(), &taken, count, (arguments, json));
        let first_unused = if written.is_ok() { count } else { 0 };
        *back += u64::from(give_back(subscription.client(), &taken, first_unused));
        written.inspect_err(|_| say_acknowledged(printed))?;
        let done = Range { first: 0, count };
        let settlement = subscription.ack(&taken, &[done]).map_err(failure)?;
        check_settled(settlement.settled, count)?;
        printed += u64::from(count);
        last = Instant::now();
    }
    Ok(printed)
}

fn print_some(
    client: &Client,
    taken: &Taken,
    count: u32,
    (arguments, json): (&SubscribeArguments, bool),
) -> Outcome {
    if json {
        let payloads = payloads(client, taken)?;
        let some = taken.messages().zip(&payloads).take(count as usize);
        let line = |(message, payload): (_, &Cow<'_, [u8]>)| {
            format!(
                "{}\n",
                ringway_command::terminal::json(document::message(taken, &message, payload))
            )
        };
        return print(some.map(line).collect::<String>().as_bytes());
    }
    if taken.dropped > 0 {
        ringway_command::remark!(
            "{} had been dropped before these: the queue was full",
            taken.dropped
        );
    }
    print_payloads(client, taken, count as usize, arguments.raw)
}
