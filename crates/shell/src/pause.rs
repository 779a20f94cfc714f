//! `ringway queue pause` and `resume`.

use clap::Args;
use ringway_client::Paused;
use ringway_command::failure::Outcome;
use ringway_command::units::one_of;
use serde_json::json;

use super::{NameArguments, Session, failure};

pub const EXAMPLES: &str = "\
Examples:
  ringway queue pause jobs             puts are refused, takes wait
  ringway queue pause jobs takes       producers go on, even if they were paused before
  ringway queue resume jobs
  ringway queue group alter jobs audit --paused yes     one group of consumers only";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub struct PauseArguments {
    /// Name of the queue
    name: String,

    /// What is stopped; the rest goes on, also if an earlier pause had stopped it
    #[arg(default_value = "both", value_parser = one_of(PAUSED))]
    what: Paused,
}

const PAUSED: &[(&str, Paused, &str)] = &[
    ("puts", Paused::Puts, "Puts are refused"),
    ("takes", Paused::Takes, "Takes wait or come back empty"),
    ("both", Paused::Both, "Both"),
];

/// What is paused, as the command line names it.
pub fn word(paused: Paused) -> &'static str {
    PAUSED.iter().find(|(_, known, _)| *known == paused).expect("every value is listed").0
}

pub fn run(session: &mut Session, arguments: &PauseArguments) -> Outcome {
    let PauseArguments { name, what } = arguments;
    let queue = session.open(name)?;
    session.client.pause(queue, *what).map_err(failure)?;
    let word = word(*what);
    session.answer(&json!({ "queue": name, "paused": word }), &format!("{name} paused: {word}"))
}

pub fn resume(session: &mut Session, arguments: &NameArguments) -> Outcome {
    let name = &arguments.name;
    let queue = session.open(name)?;
    session.client.resume(queue).map_err(failure)?;
    session.answer(&json!({ "queue": name, "paused": "none" }), &format!("{name} goes on"))
}
