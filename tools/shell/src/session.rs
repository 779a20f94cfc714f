//! A connection for one command, and how the command answers.

use std::cell::Cell;
use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use ringway_client::{Client, Code, GroupId, Options, QueueId};
use ringway_command::connect::{EVERYWHERE, ServerArguments};
use ringway_command::failure::{Failure, Outcome};
use ringway_command::output::{print, print_document};
use ringway_command::patience::Patience;
use ringway_protocol::options::WAIT_MS_MAX;
use serde_json::Value;

use super::failure;

/// How to reach the server, and how to answer.
#[derive(Args)]
pub struct SessionArguments {
    #[command(flatten)]
    server: ServerArguments,

    #[command(flatten)]
    patience: Patience,

    /// Print one JSON document
    #[arg(long, global = true, help_heading = EVERYWHERE)]
    json: bool,
}

/// A connection and how to answer.
pub struct Session {
    pub client: Client,
    pub json: bool,
    /// Whether the document is on stdout.
    pub documented: Cell<bool>,
    /// See [`ServerArguments::flags`].
    pub server_flags: String,
}

/// Connects, and calls `act`. With `json`, exactly one document is printed.
pub fn in_session(
    arguments: SessionArguments,
    act: impl FnOnce(&mut Session) -> Outcome,
) -> Outcome {
    let SessionArguments { server, patience, json } = arguments;
    let server_flags = server.flags();
    let ServerArguments { address, token, connect: flags } = server;
    // A put is held for as long as its queue says, which is for the server to end.
    let held_timeout = Duration::from_millis(WAIT_MS_MAX.into());
    let options = flags.options(&address, &token);
    let connected = options.and_then(|options| {
        let options = Options { held_timeout, shard_aware: false, ..options };
        patience.connect(&options, |options| Client::connect(&address, options)).map_err(failure)
    });
    let (outcome, documented) = match connected {
        Err(failure) => (Err(failure), false),
        Ok(client) => {
            let mut session = Session { client, json, documented: Cell::new(false), server_flags };
            (act(&mut session), session.documented.get())
        }
    };
    if let Err(failure) = &outcome
        && json
        && !documented
    {
        print_document(&failure.document())?;
    }
    outcome
}

impl Session {
    pub fn open(&mut self, name: &str) -> Result<QueueId, Failure> {
        self.client.open(name).map_err(|error| match error.code() {
            Some(code @ Code::NoSuchQueue) => {
                let sentence = format!("no queue is called {name}");
                Failure::failed(sentence, code.remedy()).named(format!("{code:?}"))
            }
            _ => failure(error),
        })
    }

    /// The number of a group of consumers; that of `default` needs no question.
    pub fn group(&mut self, queue: QueueId, name: Option<&str>) -> Result<GroupId, Failure> {
        match name {
            None => Ok(GroupId::DEFAULT),
            Some(name) => self.client.group(queue, name).map_err(failure),
        }
    }

    /// Says what was done: a document on stdout, or a sentence on stderr.
    pub fn answer(&self, document: &Value, sentence: &str) -> Outcome {
        if self.json {
            self.document(document)
        } else {
            ringway_command::remark!("{}", ringway_command::terminal::line(sentence));
            Ok(())
        }
    }

    /// Prints the id of a new job for a script. A person reads it in the sentence of the answer.
    pub fn print_id(&self, id: &str) -> Outcome {
        if self.json || std::io::stdout().is_terminal() {
            return Ok(());
        }
        print(format!("{id}\n").as_bytes())
    }

    /// Prints the one document of the command.
    pub fn document(&self, document: &Value) -> Outcome {
        self.documented.set(true);
        print_document(document)
    }

    /// Fails if a split cluster does not serve some queues, so that a search could miss them.
    ///
    /// # Errors
    /// With the reason.
    pub fn check_complete(&self) -> Outcome {
        let absence = self.client.absence().map_err(failure)?;
        absence.map_or(Ok(()), |why| Err(Failure::failed(why, "try again later").named("Draining")))
    }

    /// Says so beside a list.
    pub fn warn_if_incomplete(&self) {
        if let Ok(Some(why)) = self.client.absence() {
            ringway_command::remark!(
                "this list is incomplete: {}",
                ringway_command::terminal::line(&why)
            );
        }
    }
}
