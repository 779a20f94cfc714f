//! `ringway top`: queues, shards and workers in a terminal, read again every second.
//!
//! `reading` asks the server, `table` makes rows of its figures, and `screen` shows them and reads
//! the keys.

mod reading;
mod screen;
mod table;

use std::io::IsTerminal;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use clap::Args;
use ringway_client::tokio::Client;
use ringway_command::remedy::failure;
use ringway_command::table::plain;
use ringway_operator::survey::Survey;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

use self::reading::{Hidden, Reading};
use self::table::{Table, View};
use crate::connect::ServerArguments;
use crate::failure::{Failure, Outcome};
use crate::output::{print, print_document};
use crate::patience::Patience;
use crate::units::Span;

const EXAMPLES: &str = "\
Examples:
  ringway top                        queues, shards and workers, live
  ringway top --prefix orders        only queues whose names begin so
  ringway top --once                 print them once, after a second
  ringway top --once --json | jq '.queues[] | select(.ready > 1000) | .queue'

Keys: 1 to 5 or Tab choose a table; left and right the column to sort by, r the \
other way round; / shows only rows with a text; space pauses; q quits.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct TopArguments {
    #[command(flatten)]
    server: ServerArguments,

    #[command(flatten)]
    patience: Patience,

    /// Only queues whose names begin with this text, or match it as a pattern
    #[arg(long, value_name = "TEXT", default_value = "")]
    prefix: String,

    /// Time between two readings
    #[arg(long, value_name = "DURATION", default_value = "1s",
        value_parser = Span::within(100, 3_600_000))]
    every: Span,

    /// Print everything once and end
    #[arg(long)]
    once: bool,

    /// With --once: print one JSON document
    #[arg(long, requires = "once")]
    json: bool,
}

pub fn run(arguments: TopArguments) -> Outcome {
    let as_json = arguments.json;
    crate::output::documented(show(arguments), as_json)
}

fn show(arguments: TopArguments) -> Outcome {
    let unable = |error| Failure::failed(format!("cannot start: {error}"), "raise the limits");
    let runtime = Builder::new_current_thread().enable_all().build().map_err(unable)?;
    let server = &arguments.server;
    let options = server.connect.options(&server.address, &server.token)?;
    let attempt = |options: &_| runtime.block_on(Client::connect(&server.address, options));
    let client = arguments.patience.connect(&options, attempt).map_err(failure)?;
    let (wanted, every) =
        (Survey { prefix: arguments.prefix, ..Survey::default() }, arguments.every.0);
    if arguments.once {
        return print_once(&runtime, &client, &wanted, every, arguments.json);
    }
    if !std::io::stdout().is_terminal() {
        return Err(Failure::usage("this is no terminal", "add --once to print everything once"));
    }
    let mut hidden = Hidden::default();
    let first = runtime.block_on(Reading::take(&client, &wanted, &mut hidden)).map_err(failure)?;
    let (choice, wanted) = watch::channel(wanted);
    screen::run(first, &read_on(runtime, client, wanted, hidden, every), &choice)
        .map_err(|error| Failure::failed(format!("the terminal has failed: {error}"), "try again"))
}

/// Reads again and again in a thread of its own, until the receiver is gone.
fn read_on(
    runtime: Runtime,
    client: Client,
    wanted: watch::Receiver<Survey>,
    mut hidden: Hidden,
    every: Duration,
) -> Receiver<Result<Reading, String>> {
    let (sender, readings) = channel();
    std::thread::spawn(move || {
        runtime.block_on(async {
            loop {
                tokio::time::sleep(every).await;
                let wanted = wanted.borrow().clone();
                let reading = Reading::take(&client, &wanted, &mut hidden).await;
                if sender.send(reading.map_err(|error| error.to_string())).is_err() {
                    break;
                }
            }
        });
    });
    readings
}

/// Reads twice, since rates need two readings, and prints all tables.
fn print_once(
    runtime: &Runtime,
    client: &Client,
    wanted: &Survey,
    every: Duration,
    as_json: bool,
) -> Outcome {
    let (before, now) = runtime
        .block_on(async {
            let hidden = &mut Hidden::default();
            let before = Reading::take(client, wanted, hidden).await?;
            tokio::time::sleep(every).await;
            Ok((before, Reading::take(client, wanted, hidden).await?))
        })
        .map_err(failure)?;
    if as_json {
        return print_document(&now.document(&before));
    }
    if let Some(warning) = now.warning() {
        print(format!("{warning}\n\n").as_bytes())?;
    }
    for view in View::ALL {
        let table = Table::of(view, &now, Some(&before));
        let rows = table.rows.iter().map(|row| row.iter().map(ToString::to_string).collect());
        let text = plain(table.headings, table.texts(), rows);
        print(format!("{}\n{text}\n\n", view.name()).as_bytes())?;
    }
    Ok(())
}
