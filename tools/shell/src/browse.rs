//! `ringway queue peek`, `browse` and `remove`: messages where they stand.

use clap::Args;
use ringway_client::{BrowseOptions, Browsed, MessageState};
use ringway_command::failure::{Failure, Outcome};
use ringway_command::output::print;
use ringway_command::output::{one_line, print_rows};
use ringway_command::units::{count, one_of};
use serde_json::{Value, json};

use super::moment::Moment;
use super::take::lines;
use super::{Session, counted, document, failure};

const PEEK_EXAMPLES: &str = "\
Examples:
  ringway queue peek jobs                  the message that a take would get; it stays
  ringway queue peek jobs --count 10 --json
  ringway queue peek jobs --group audit";

const BROWSE_EXAMPLES: &str = "\
Examples:
  ringway queue browse jobs                          sequence, deliveries, put, due, payload
  ringway queue browse jobs --state scheduled        what comes later, and when
  ringway queue browse jobs --state leased           who has it until when
  ringway queue browse jobs --state delayed --json   given back, with attributes
  ringway queue browse jobs.dead --count 20 --json

A payload is one line here: what would break it is escaped. Ready messages come as takes get them, \
the most urgent first. In a pipe the columns have tabs between them and no heading: sequence, \
deliveries, put, due, payload.";

const REMOVE_EXAMPLES: &str = "\
Examples:
  ringway queue put jobs remind --delay 1h           names the sequence
  ringway queue remove jobs 9223372036854775808      cancels it
  ringway queue browse jobs --json | jq -r '.[].sequence' | xargs ringway queue remove jobs

Code 1 if any was unknown, gone, or leased.";

#[derive(Args)]
#[command(after_help = PEEK_EXAMPLES)]
pub struct PeekArguments {
    /// Name of the queue
    name: String,

    /// Most messages
    #[arg(long, value_name = "N", default_value_t = 1,
        value_parser = count::<usize>)]
    count: usize,

    /// Group of consumers whose next messages they are [default: default]
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,

    /// Print payloads as they are, without a newline after each
    #[arg(long, conflicts_with = "json")]
    raw: bool,
}

#[derive(Args)]
#[command(after_help = BROWSE_EXAMPLES)]
pub struct BrowseArguments {
    /// Name of the queue
    name: String,

    /// Where the messages stand
    #[arg(long, value_name = "STATE", default_value = "ready", value_parser = one_of(STATES))]
    state: MessageState,

    /// Most messages; it says when there are more
    #[arg(long, value_name = "N", default_value_t = 1000,
        value_parser = count::<usize>)]
    count: usize,

    /// Group of consumers [default: default]
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
}

#[derive(Args)]
#[command(after_help = REMOVE_EXAMPLES)]
pub struct RemoveArguments {
    /// Name of the queue
    name: String,

    /// Sequences, as `browse` shows them, and `put` and `take` with --json
    #[arg(required = true, value_name = "SEQUENCE", value_parser = count::<u64>)]
    sequences: Vec<u64>,
}

const STATES: &[(&str, MessageState, &str)] = &[
    ("ready", MessageState::Ready, "A take would get them now"),
    ("leased", MessageState::Leased, "A consumer has them under a lease"),
    ("scheduled", MessageState::Scheduled, "Put for later"),
    ("blocked", MessageState::Blocked, "Behind another message of their key"),
    ("delayed", MessageState::Delayed, "Given back, and not due again"),
];

pub fn peek(session: &mut Session, arguments: &PeekArguments) -> Outcome {
    let group = arguments.group.as_deref();
    let found = look(session, &arguments.name, group, (MessageState::Ready, arguments.count))?;
    if session.json {
        session.document(&found.iter().map(document::browsed).collect::<Value>())?;
    } else {
        print(&lines(found.iter().map(|browsed| browsed.record().payload), arguments.raw))?;
        for (browsed, note) in found.iter().filter_map(|it| Some((it, left_out(it)?))) {
            ringway_command::remark!(
                "message {} is printed as an empty one: {note}",
                browsed.standing.sequence
            );
        }
        if found.iter().any(|it| left_out(it).is_some()) {
            return Err(Failure::said());
        }
    }
    if found.is_empty() {
        ringway_command::remark!("no message is ready in {}", arguments.name);
        return Err(Failure::said());
    }
    Ok(())
}

pub fn run(session: &mut Session, arguments: &BrowseArguments) -> Outcome {
    let group = arguments.group.as_deref();
    let count = arguments.count;
    // One more tells whether there are more.
    let asked = (arguments.state, count.saturating_add(1));
    let mut found = look(session, &arguments.name, group, asked)?;
    if found.len() > count {
        found.truncate(count);
        ringway_command::remark!(
            "these are the first {count} of more: --count N shows as many as there are"
        );
    }
    if session.json {
        return session.document(&found.iter().map(document::browsed).collect::<Value>());
    }
    let time = |ms: u64| if ms == 0 { "-".to_owned() } else { Moment::of_ms(ms).to_string() };
    let rows = found.iter().map(|browsed| {
        let standing = &browsed.standing;
        vec![
            standing.sequence.to_string(),
            standing.deliveries.to_string(),
            time(standing.put_ms),
            time(standing.due_ms),
            left_out(browsed)
                .map_or_else(|| one_line(browsed.record().payload), |note| format!("({note})")),
        ]
    });
    print_rows(&["sequence", "deliveries", "put", "due", "payload"], 5, rows)
}

/// Says why the payload of a message is not shown, if it is too long for that.
fn left_out(browsed: &Browsed) -> Option<String> {
    let (_, bytes) = browsed.record().blob()?;
    Some(format!("{bytes} bytes, which only a take reads"))
}

fn look(
    session: &mut Session,
    name: &str,
    group: Option<&str>,
    (state, messages_max): (MessageState, usize),
) -> Result<Vec<Browsed>, Failure> {
    let queue = session.open(name)?;
    let group = session.group(queue, group)?;
    let options = BrowseOptions { group, state, messages_max };
    session.client.browse(queue, &options).map_err(failure)
}

pub fn remove(session: &mut Session, arguments: &RemoveArguments) -> Outcome {
    let queue = session.open(&arguments.name)?;
    let removal = session.client.remove(queue, &arguments.sequences).map_err(failure)?;
    let document = json!({ "removed": removal.removed, "missing": removal.missing });
    let sentence = format!("{} removed from {}", counted(removal.removed.into()), arguments.name);
    session.answer(&document, &sentence)?;
    if removal.missing > 0 {
        return Err(Failure::failed(
            format!("{} could not be removed", counted(removal.missing.into())),
            "unknown, gone already, or leased: look with `ringway queue browse`",
        ));
    }
    Ok(())
}
