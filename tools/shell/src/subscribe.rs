//! `ringway queue subscribe`: prints what comes, until it is told to stop.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use clap::Args;
use ringway_client::{Client, Error, Message, SubscribeOptions, Subscription, Taken};
use ringway_command::failure::{Failure, Outcome};
use ringway_command::units::{Size, Span, count, count_within};
use ringway_command::{signals, terminal};
use ringway_protocol::options::LEASE_MS_MAX;

use super::finish::give_back;
use super::outlet::{Cut, Outlet, is_outage};
use super::take::{payload_writer, say_dropped};
use super::{Session, counted, document, failure};

/// How long a wait for the next delivery may keep a signal waiting.
const LOOK: Duration = Duration::from_millis(100);
/// Credit beyond which nothing gets faster by hand.
const CREDIT: u32 = 1024;

const EXAMPLES: &str = "\
Examples:
  ringway queue subscribe jobs --ack                prints and acknowledges, until Ctrl-C
  ringway queue subscribe jobs --count 10           prints ten, which stay in the queue
  ringway queue subscribe jobs --ack --wait 5s      ends when nothing came for five seconds
  ringway queue subscribe jobs --ack --rate 10      at most ten a second
  ringway queue subscribe jobs --group audit --json a document a line

Without --ack it keeps the printed messages leased, up to --credit, and returns them when it ends. \
With --ack a message is acknowledged when it is printed, or when the reader of a pipe has read it: \
`| head -3` takes three. A reader that fails loses what it has read and not done; `ringway work` \
acknowledges after the work. docs/rules.md#pipes has the other limits.

It waits through a restart of the server. What was delivered and not printed comes back at once \
when it ends. Code 1: --wait was over before any message came, or the reader left messages. \
With --json it is a document a message, or one error.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct SubscribeArguments {
    /// Name of the queue
    name: String,

    /// Acknowledge each message when it is printed
    #[arg(long)]
    ack: bool,

    /// End after so many messages
    #[arg(long, value_name = "N", value_parser = count_within::<u64>(1..=u64::MAX))]
    count: Option<u64>,

    /// End when no message came for so long
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true)]
    wait: Option<Span>,

    /// Group of consumers that it joins [default: default]
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,

    /// Most messages that are on their way or being printed; a slow reader of a pipe gets fewer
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

    /// How long the lease of a delivery lasts [default: that of the queue with --ack, else 12h]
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
    let stop = signals::interrupted_or_hung_up().map_err(|error| {
        Failure::failed(format!("signals cannot be caught: {error}"), "use take --ack")
    })?;
    // No more is asked for than will be printed, so that nothing is delivered in vain.
    let most = arguments.count.map_or(u32::MAX, |count| u32::try_from(count).unwrap_or(u32::MAX));
    // Leases that end again and again would turn the printed messages into dead letters.
    let lease = Duration::from_millis(if arguments.ack { 0 } else { LEASE_MS_MAX.into() });
    let options = SubscribeOptions {
        group,
        messages: arguments.credit.min(most),
        bytes: arguments.credit_bytes.map_or(0, |size| u32::try_from(size.0).unwrap_or(u32::MAX)),
        batch_max: arguments.batch.min(most),
        lease: arguments.lease.map_or(lease, |lease| lease.0),
        rate: arguments.rate,
    };
    let Session { client, json, documented, .. } = session;
    let json = *json;
    let mut outlet = Outlet::new(client, stop, arguments.ack);
    if !arguments.ack {
        let credit = counted(options.messages.into());
        ringway_command::remark!("without --ack, this prints at most {credit}, and returns them");
    }
    let credit = options.messages.min(outlet.credit());
    let first = SubscribeOptions { messages: credit, ..options };
    let subscription = client.subscribe(queue, &first).map_err(failure)?;
    let mut source = Source { subscription, options, credit, held: VecDeque::new() };
    let outcome = print_all(&mut source, &mut outlet, arguments, json, documented);
    let ended = source.end();
    outcome?;
    let (printed, back) = (outlet.printed, outlet.back + ended.map_err(failure)?);
    if !json {
        let back = if back > 0 { format!("; {} came back", counted(back)) } else { String::new() };
        ringway_command::remark!("{} from {}{back}", counted(printed), arguments.name);
    }
    match arguments.wait {
        Some(wait) if printed == 0 && !outlet.is_interrupted() && !outlet.is_closed() => {
            let sentence = format!("no message in {} within {wait}", arguments.name);
            let remedy = "put some, or give --wait more time";
            Err(Failure::failed(sentence, remedy).named("NoMessage"))
        }
        _ => Ok(()),
    }
}

/// A subscription whose credit follows the reader.
struct Source {
    subscription: Subscription,
    options: SubscribeOptions,
    credit: u32,
    /// The deliveries that were printed and not acknowledged.
    held: VecDeque<Taken>,
}

impl Source {
    /// Keeps a delivery until the end. Beyond the credit, earlier ones have left their leases.
    fn hold(&mut self, taken: Taken) {
        self.held.push_back(taken);
        self.held.drain(..self.held.len().saturating_sub(self.options.messages as usize));
    }

    fn set_credit(&mut self, wanted: u32) {
        let credit = wanted.min(self.options.messages);
        if std::mem::replace(&mut self.credit, credit) != credit {
            // If the connection has ended, the client subscribes again with this credit.
            let _ = self.subscription.credit(credit, self.options.bytes);
        }
    }

    /// Pauses. Messages that are on their way go back as not begun; returns how many.
    fn release(&mut self) -> u64 {
        self.set_credit(0);
        let mut back = 0;
        while self.subscription.id().is_some()
            && let Ok(Some(taken)) = self.subscription.next(Duration::ZERO)
        {
            back += u64::from(give_back(self.subscription.client(), &taken, 0));
        }
        back
    }

    /// Unsubscribes, and returns how many messages went back.
    fn end(mut self) -> Result<u64, Error> {
        let released = self.release();
        let held = self.held.iter().map(|it| give_back(self.subscription.client(), it, 0));
        let returned: u64 = held.map(u64::from).sum();
        Ok(released + returned + self.subscription.unsubscribe()?)
    }
}

/// Prints until there are enough, none come, the reader ends, or a signal comes.
fn print_all(
    source: &mut Source,
    outlet: &mut Outlet,
    arguments: &SubscribeArguments,
    json: bool,
    documented: &Cell<bool>,
) -> Outcome {
    let (mut last, mut outage, mut is_stale) = (Instant::now(), None::<Error>, false);
    let most = arguments.count.unwrap_or(u64::MAX);
    let client = source.subscription.client().clone();
    while outlet.printed < most && !outlet.is_interrupted() {
        let wait = arguments.wait.map(|wait| wait.0.saturating_sub(last.elapsed()));
        if wait.is_some_and(|wait| wait.is_zero()) {
            return outage.map_or(Ok(()), |error| Err(failure(error)));
        }
        source.set_credit(outlet.credit());
        let taken = match source.subscription.next(wait.map_or(LOOK, |wait| wait.min(LOOK))) {
            Ok(Some(taken)) => taken,
            Err(error) if !is_outage(&error) => return Err(failure(error)),
            _ if outlet.is_closed() => break,
            Ok(None) => {
                outage.take_if(|_| source.subscription.id().is_some());
                continue;
            }
            Err(error) => {
                if outage.is_none() {
                    ringway_command::remark!("waiting: {}", terminal::line(&reason(&error)));
                }
                outage = Some(error);
                std::thread::sleep(LOOK);
                continue;
            }
        };
        outage = None;
        // Deliveries from before a lost lease are lost too, and come again.
        let lease = Duration::from_millis(taken.lease_ms.into());
        if is_stale && client.extend(&taken, lease).is_err() {
            continue;
        }
        let count = u64::from(taken.count()).min(most - outlet.printed) as u32;
        documented.set(true);
        let release = &mut || source.release();
        let delivered = if json {
            outlet.deliver(&taken, count, document_writer(&client, &taken), release)
        } else {
            say_dropped(&taken);
            outlet.deliver(&taken, count, payload_writer(&client, &taken, arguments.raw), release)
        };
        is_stale = delivered.is_err();
        if !arguments.ack {
            source.hold(taken);
        }
        match delivered {
            Ok(()) => {}
            Err(Cut::Lost(_)) => {
                ringway_command::remark!("a lease has ended: some messages may be printed again");
            }
            Err(Cut::Fatal(failure)) => return Err(failure),
        }
        last = Instant::now();
    }
    Ok(())
}

fn reason(error: &Error) -> String {
    match error {
        Error::Refused { sentence, .. } => sentence.clone(),
        _ => error.to_string(),
    }
}

/// Returns a function that writes a message as a line of JSON.
fn document_writer(
    client: &Client,
    taken: &Taken,
) -> impl Fn(&Message<'_>, &mut dyn Write) -> io::Result<()> {
    move |message, stdout| {
        let payload = client.body(taken, message).map_err(io::Error::other)?;
        writeln!(stdout, "{}", terminal::json(document::message(taken, message, &payload)))
    }
}
