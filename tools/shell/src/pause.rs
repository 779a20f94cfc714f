//! `ringway queue pause` and `resume`.

use clap::Args;
use ringway_client::Paused;
use ringway_command::failure::Outcome;
use ringway_command::units::one_of;
use serde_json::json;

use super::{Session, failure};

pub const EXAMPLES: &str = "\
Examples:
  ringway queue pause jobs             puts are refused, takes wait
  ringway queue pause jobs takes       producers go on, unless they were paused before
  ringway queue resume jobs
  ringway queue resume jobs puts       takes stay paused
  ringway queue group alter jobs audit --paused yes     one group of consumers only";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct PauseArguments {
    /// Name of the queue
    name: String,

    /// Which requests; the others stay as they are
    #[arg(default_value = "both", value_parser = one_of(PAUSED))]
    what: Paused,
}

const PAUSED: &[(&str, Paused, &str)] = &[
    ("puts", Paused::Puts, "Puts, which a pause refuses"),
    ("takes", Paused::Takes, "Takes, which wait or come back empty in a pause"),
    ("both", Paused::Both, "Both"),
];

/// What is paused, as the command line names it.
pub fn word(paused: Paused) -> &'static str {
    PAUSED.iter().find(|(_, known, _)| *known == paused).expect("every value is listed").0
}

pub fn run(session: &mut Session, arguments: &PauseArguments) -> Outcome {
    change(session, arguments, true)
}

pub fn resume(session: &mut Session, arguments: &PauseArguments) -> Outcome {
    change(session, arguments, false)
}

fn change(session: &mut Session, arguments: &PauseArguments, pauses: bool) -> Outcome {
    let PauseArguments { name, what } = arguments;
    let queue = session.open(name)?;
    let before = session.client.describe(queue).map_err(failure)?.paused;
    let includes = |all: Paused, one| all == one || all == Paused::Both;
    let is_paused = |one| match includes(*what, one) {
        true => pauses,
        false => before.is_some_and(|before| includes(before, one)),
    };
    let paused = match [Paused::Puts, Paused::Takes].map(is_paused) {
        [true, true] => Paused::Both,
        [true, false] => Paused::Puts,
        [false, true] => Paused::Takes,
        [false, false] => {
            session.client.resume(queue).map_err(failure)?;
            let document = json!({ "queue": name, "paused": "none" });
            return session.answer(&document, &format!("{name} goes on"));
        }
    };
    session.client.set_pause(queue, Some(paused)).map_err(failure)?;
    let word = word(paused);
    session.answer(&json!({ "queue": name, "paused": word }), &format!("{name} paused: {word}"))
}
