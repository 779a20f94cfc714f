//! `ringway failed`: dead letters by task and kind of error, and retrying or deleting some.

use clap::{Args, Subcommand};
use ringway_command::remark;
use ringway_command::text::several;
use ringway_operator::attention;
use ringway_operator::failures::{self, Mended, Selection};
use ringway_shell::moment::Moment;
use ringway_shell::{Session, SessionArguments, in_session};
use serde_json::json;

use super::{Remote, confirm, finish};
use crate::failure::{Failure, Outcome};
use crate::output::print_rows;
use crate::units::count;

const EXAMPLES: &str = "\
Examples:
  ringway failed ls shop                      a group for each task and kind of error
  ringway failed ls shop 3f2a9c01b7e4         the jobs of one group
  ringway failed retry shop 3f2a9c01b7e4      run these jobs again
  ringway failed delete shop --sequence 4,7   drop two of them

`ringway queue redrive` retries all of them.
Exit codes: 0 done; 1 it failed; 2 wrong usage.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct FailedArguments {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    session: SessionArguments,
}

#[derive(Subcommand)]
enum Verb {
    /// List the groups of a queue's dead letters, or the letters of one group
    Ls {
        /// Name of the queue
        queue: String,
        /// Id of a group
        group: Option<String>,
        /// Most letters to list
        #[arg(long, default_value_t = 100, value_parser = count::<usize>)]
        count: usize,
    },
    /// Return dead letters to their queue
    Retry(Chosen),
    /// Drop dead letters for good
    #[command(alias = "rm")]
    Delete(Chosen),
}

#[derive(Args)]
struct Chosen {
    /// Name of the queue
    queue: String,
    /// Id of a group, as `ls` shows it
    #[arg(required_unless_present = "sequence", conflicts_with = "sequence")]
    group: Option<String>,
    /// Sequences of single letters, with commas between them
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',')]
    sequence: Vec<String>,
    /// Do not ask before deleting
    #[arg(long)]
    yes: bool,
}

pub fn run(FailedArguments { verb, session }: FailedArguments) -> Outcome {
    in_session(session, |session| {
        let server = &Remote(&session.client);
        match verb {
            Verb::Ls { queue, group, count } => list(session, &queue, group.as_deref(), count),
            Verb::Retry(Chosen { queue, group, sequence: sequences, .. }) => {
                let mended =
                    finish(failures::retry(server, &queue, &Selection { group, sequences }))?;
                report(session, "retried", &mended)
            }
            Verb::Delete(Chosen { queue, group, sequence: sequences, yes }) => {
                confirm(&format!("Drop these dead letters of {queue} for good?"), yes)?;
                let mended =
                    finish(failures::delete(server, &queue, &Selection { group, sequences }))?;
                report(session, "deleted", &mended)
            }
        }
    })
}

fn list(session: &Session, queue: &str, group: Option<&str>, most: usize) -> Outcome {
    let all = finish(failures::list(&Remote(&session.client), queue, group, most))?;
    let listed: u64 = all.groups.iter().map(|group| group.count).sum();
    let (text, time) = (
        |it: String| if it.is_empty() { "-".into() } else { it },
        |ms| Moment::of_ms(ms).to_string(),
    );
    if session.json {
        return session.document(&json!(all));
    }
    let more = if group.is_some() { listed - all.letters.len() as u64 } else { all.total - listed };
    if group.is_some() {
        let rows = all
            .letters
            .into_iter()
            .map(|it| vec![it.sequence, text(it.job), time(it.died_ms), it.error]);
        print_rows(&["sequence", "job", "died", "error"], 4, rows)?;
    } else {
        let first = all.groups.first().map(|group| group.id.clone());
        let rows = all
            .groups
            .into_iter()
            .map(|it| vec![it.id, it.count.to_string(), text(it.task), it.kind, it.last_error]);
        print_rows(&["group", "letters", "task", "kind", "last error"], 5, rows)?;
        first.iter().for_each(|id| {
            let mut command = attention::arguments("ringway failed retry", &[queue, id], &[]);
            attention::add_flags(&mut command, &session.server_flags);
            remark!("to run the first group again: {command}")
        });
    }
    if more > 0 {
        remark!("{} not listed", several(more, "further letter"));
    }
    Ok(())
}

fn report(session: &Session, verb: &str, mended: &Mended) -> Outcome {
    session.answer(&json!(mended), &format!("{verb} {}", several(mended.count, "dead letter")))?;
    match mended {
        Mended { count: 0, left: 0 } => {
            Err(Failure::failed("no dead letter is in this group", "see `ringway failed ls`"))
        }
        Mended { left: 0, .. } => Ok(()),
        Mended { left, .. } => Err(Failure::failed(
            format!("{left} more were chosen"),
            "their queue is paused or full, or they are gone, leased or behind one with their key; \
             a letter that `ringway job ls --state dead` shows as replaced can only be deleted",
        )),
    }
}
