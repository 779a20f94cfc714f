//! `ringway connection`: who is connected and holds messages, and closing a connection.

use clap::{Args, Subcommand};
use ringway_command::remark;
use ringway_operator::connections::{self, Connection, Wanted};
use ringway_shell::{Session, SessionArguments, in_session};
use serde_json::json;

use super::{Remote, confirm, finish};
use crate::failure::Outcome;
use crate::output::print_rows;
use crate::units::count;

const EXAMPLES: &str = "\
Examples:
  ringway connection ls                       those that hold most messages first
  ringway connection ls --queue orders        the consumers of one queue
  ringway connection close 10.0.0.7:40112     its client usually connects again

Exit codes: 0 done; 1 it failed; 2 wrong usage.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct ConnectionArguments {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    session: SessionArguments,
}

#[derive(Subcommand)]
enum Verb {
    /// List connections with their user, client and consumers
    Ls {
        /// Only those with this text in their address, user or client
        #[arg(default_value = "", hide_default_value = true)]
        search: String,
        /// Only the consumers of this queue
        #[arg(long, value_name = "NAME")]
        queue: Option<String>,
        /// Most connections to list
        #[arg(long, default_value_t = 100, value_parser = count::<usize>)]
        count: usize,
    },
    /// Close a connection; the messages of its subscriptions return to their queues
    Close {
        /// Its address with the port, as `ls` shows it
        client: String,
        /// Do not ask first
        #[arg(long)]
        yes: bool,
    },
}

pub fn run(ConnectionArguments { verb, session }: ConnectionArguments) -> Outcome {
    in_session(session, |session| match verb {
        Verb::Ls { search, queue, count } => list(
            session,
            &Wanted { queue: queue.unwrap_or_default(), search, skip: 0, limit: count },
        ),
        Verb::Close { client, yes } => {
            confirm(&format!("Close the connection of {client}?"), yes)?;
            finish(connections::close(&Remote(&session.client), &client))?;
            session
                .answer(&json!({ "closed": client }), &format!("closed the connection of {client}"))
        }
    })
}

fn list(session: &Session, wanted: &Wanted) -> Outcome {
    let all = finish(connections::list(&Remote(&session.client), wanted))?;
    if session.json {
        return session.document(&json!(all));
    }
    print_rows(
        &["address", "user", "client", "protocol", "consumes", "held"],
        5,
        all.connections.iter().map(row),
    )?;
    if let more @ 1.. = all.total - all.connections.len() {
        remark!("{more} more connections: raise --count");
    }
    if all.held_by_none > 0 {
        remark!("{} leased messages belong to none of the open connections", all.held_by_none);
    }
    Ok(())
}

fn row(it: &Connection) -> Vec<String> {
    let queues = it.consumers.iter().map(|consumer| match &*consumer.group {
        "default" => consumer.queue.clone(),
        group => format!("{}({group})", consumer.queue),
    });
    let (queues, held) = (Vec::from_iter(queues).join(" "), it.held.to_string());
    let cells = [&it.address, &it.user, &it.client, &it.protocol, &queues, &held];
    cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { cell.clone() }).into()
}
