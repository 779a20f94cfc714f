//! `ringway export` and `ringway apply`: the definitions of queues as a file.

use std::path::PathBuf;

use clap::Args;
use ringway_client::{Code, Error};
use ringway_command::remedy::failure;
use ringway_command::text::several;
use ringway_operator::definitions::{self, Export, Pieces};
use ringway_shell::{SessionArguments, in_session};
use serde_json::json;

use super::{Remote, confirm, finish, now};
use crate::failure::{Failure, Outcome};
use crate::output::{print, print_line};
use crate::terminal::line;

const EXAMPLES: &str = "\
Examples:
  ringway export >queues.toml             queues, groups, bindings, schedules and workflows
  ringway apply queues.toml --dry-run     only show what would change
  ringway apply queues.toml               show that, ask, and change it

Applying deletes nothing, and leaves the options that the file does not name.
Exit codes: 0 done; 1 it failed; 2 wrong usage.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct ExportArguments {
    /// Only queues whose names begin with this text
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    #[command(flatten)]
    session: SessionArguments,
}

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct ApplyArguments {
    /// A file of `ringway export`, or - for standard input
    file: PathBuf,
    /// Only show the changes
    #[arg(long, visible_alias = "preview")]
    dry_run: bool,
    /// Do not ask first
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    session: SessionArguments,
}

pub fn export(ExportArguments { prefix, session }: ExportArguments) -> Outcome {
    in_session(session, |session| {
        session.check_complete()?;
        let (server, mut file) = (&Remote(&session.client), String::new());
        let mut export = finish(Export::begin(server, &prefix.unwrap_or_default(), usize::MAX))?;
        while let Some(piece) = finish(export.next(server))? {
            file += &piece;
        }
        if file.is_empty() {
            let why =
                "no queue was exported: there is none, or this user has no permission for any";
            return Err(Failure::failed(why, "check the prefix and the user"));
        }
        if session.json {
            session.document(&json!({ "definitions": file }))
        } else {
            print(file.as_bytes())
        }
    })
}

pub fn apply(ApplyArguments { file, dry_run, yes, session }: ApplyArguments) -> Outcome {
    in_session(session, |session| {
        let path = if file.as_os_str() == "-" { "/dev/stdin".into() } else { file };
        let text = ringway_command::text::read(&path).map_err(|why| {
            Failure::failed(
                format!("cannot read {}: {why}", path.display()),
                "give a file of `ringway export`",
            )
        })?;
        session.check_complete()?;
        let server = &Remote(&session.client);
        let changes = now(definitions::plan(server, &text)).map_err(|error| match error {
            // The file has the names of options, which the usual sentence turns into flags.
            Error::Refused { code: Code::InvalidOption, sentence } => {
                Failure::failed(sentence, "correct the file; nothing was changed")
            }
            error => failure(error),
        })?;
        let (texts, count) = (
            Vec::from_iter(changes.iter().map(|it| &it.text)),
            several(changes.len() as u64, "change"),
        );
        texts.iter().filter(|_| !session.json).try_for_each(|text| print_line(line(text)))?;
        confirm(&format!("Make {count}?"), yes || dry_run || changes.is_empty())?;
        for (done, change) in changes.iter().enumerate().filter(|_| !dry_run) {
            let place =
                format!("{done} changes are made, and the next is to {}", line(&change.text));
            finish(change.apply(server)).map_err(|failure| failure.after(place))?;
        }
        let verb = if dry_run { "would make" } else { "made" };
        session.answer(&json!({ "changes": texts }), &format!("{verb} {count}"))
    })
}
