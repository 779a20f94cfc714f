//! `ringway status`: what needs attention.

use std::io::ErrorKind;
use std::time::{Duration, SystemTime};

use clap::Args;
use ringway_client::{Client, Code, Error, Options};
use ringway_command::remedy::failure;
use ringway_operator::attention::{Entry, add_flags};
use ringway_operator::overview::{self, Status};
use ringway_operator::survey::{ENTRIES_MAX, Survey};
use ringway_shell::moment::Moment;
use serde_json::json;

use super::{Remote, now};
use crate::cluster::http::Server;
use crate::connect::ServerArguments;
use crate::failure::{Failure, Outcome};
use crate::output::{documented, print_document, print_line};
use crate::patience::Patience;
use crate::terminal::line;

const EXAMPLES: &str = "\
Examples:
  ringway status                 each entry with its cause and its remedy, the worst first
  ringway status --json | jq -r '.entries[].subject'

docs/observability.md lists the causes.
Exit codes: 0 healthy; 1 an entry is critical, or it failed; 2 wrong usage; 3 only warnings.";

/// The entries that people are shown.
const SHOWN_MAX: u32 = 20;

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct StatusArguments {
    #[command(flatten)]
    server: ServerArguments,
    #[command(flatten)]
    patience: Patience,
    /// Print one JSON document, with up to 200 entries
    #[arg(long)]
    json: bool,
}

pub fn run(arguments: &StatusArguments) -> Outcome {
    let mut status = documented(read(arguments), arguments.json)?;
    let flags = arguments.server.flags();
    for command in status.entries.iter_mut().filter_map(|entry| entry.command.as_mut()) {
        add_flags(command, &flags);
    }
    if arguments.json {
        print_document(&json!(status))?;
    } else if status.entries.is_empty() {
        print_line("Healthy")?;
    } else {
        status.entries.iter().try_for_each(print_entry)?;
        if status.left_out > 0 {
            let all =
                status.causes.iter().map(|(cause, count)| format!("{count} {}", cause.name()));
            print_line(format!(
                "{} more. In all: {}.",
                status.left_out,
                Vec::from_iter(all).join(", ")
            ))?;
        }
    }
    if let Some(spare_hosts) = status.spare_hosts.filter(|_| !arguments.json) {
        ringway_command::remark!("{}", ringway_gateway::findings::safety(spare_hosts));
    }
    match status.verdict {
        "healthy" => Ok(()),
        "warning" => Err(Failure::said().with_code(3)),
        _ => Err(Failure::said()),
    }
}

fn read(StatusArguments { server, patience, json }: &StatusArguments) -> Result<Status, Failure> {
    let options = server.connect.options(&server.address, &server.token)?;
    let options = Options { shard_aware: false, ..options };
    let survey =
        Survey { entries: if *json { ENTRIES_MAX } else { SHOWN_MAX }, ..Survey::default() };
    let client = patience.connect(&options, |options| Client::connect(&server.address, options));
    match client.and_then(|client| now(overview::read(&Remote(&client), &survey))) {
        Ok(all) => Ok(all.status),
        Err(error) if is_own_mistake(&error) => Err(failure(error)),
        Err(error) => {
            // A host without a majority refuses clients, but still shows its members.
            let (mut entries, host) = (Vec::new(), Server::new(server, *patience)?);
            if let Some(Ok(cluster)) = error.code().map(|_| host.look()) {
                ringway_gateway::findings::of_cluster(&cluster, &mut entries);
            }
            Ok(Status::without_queues(entries, &error.to_string(), Moment(SystemTime::now()).ms()))
        }
    }
}

/// Returns true if the token or the settings of TLS are wrong, which is no outage of the server.
fn is_own_mistake(error: &Error) -> bool {
    matches!(error.code(), Some(Code::Unauthorized | Code::UnsupportedVersion))
        || matches!(error, Error::Connect { source, .. } if source.kind() == ErrorKind::InvalidData)
}

fn print_entry(entry: &Entry) -> Outcome {
    let age = Moment::of_ms(entry.since_ms).0.elapsed().unwrap_or_default();
    let age = humantime::format_duration(Duration::from_secs(age.as_secs()));
    let since = if entry.since_ms > 0 { format!(", for {age}") } else { String::new() };
    let (severity, cause) = (entry.severity.name(), entry.cause.name());
    print_line(format!("{severity}: {} ({cause}{since})", line(&entry.subject)))?;
    print_line(format!("  {}", line(&entry.text)))?;
    match &entry.command {
        Some(command) => print_line(format!("  {}:\n    {}\n", line(&entry.remedy), line(command))),
        None => print_line(format!("  {}.\n", line(&entry.remedy))),
    }
}
