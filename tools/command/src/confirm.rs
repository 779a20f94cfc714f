//! The question before an action that cannot be undone.

use std::io::{self, IsTerminal};

use crate::failure::{Failure, Outcome};

/// Asks the user, unless the command has `--yes`.
///
/// # Errors
/// If the answer is not yes, or stdin is no terminal.
pub fn confirm(question: &str, is_confirmed: bool) -> Outcome {
    if is_confirmed {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        let sentence = format!("there is no terminal to answer \"{question}\"");
        return Err(Failure::usage(sentence, "add --yes"));
    }
    crate::remark!("{} [y/N]", crate::terminal::line(question));
    match io::stdin().lines().next() {
        Some(Ok(answer)) if ["y", "yes"].contains(&&*answer.trim().to_lowercase()) => Ok(()),
        _ => Err(Failure::failed("nothing was done", "answer y, or add --yes")),
    }
}
