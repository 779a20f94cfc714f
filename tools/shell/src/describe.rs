//! `ringway queue show`: the options of a queue, as `declare` and `alter` take them.

use ringway_client::{Described, Level};
use ringway_command::failure::Outcome;
use ringway_command::output::print_document;
use ringway_command::output::print_rows;
use serde_json::json;

use super::options::{features, rows};
use super::{NameArguments, Session, failure, pause};

pub const SHOW_EXAMPLES: &str = "\
Examples:
  ringway queue show jobs
  ringway queue show jobs --json | jq .options.lease_ms

Names are those of the flags of `ringway queue alter`, in JSON those of the protocol.";

pub fn run(session: &mut Session, arguments: &NameArguments) -> Outcome {
    let queue = session.open(&arguments.name)?;
    let what = session.client.describe(queue).map_err(failure)?;
    let all = session.client.options_of(queue).map_err(failure)?;
    let (plain, controls) = (all.only(|option| !option.is_feature()), features(&all));
    let Described { name, parts, .. } = &what;
    let paused = what.paused.map_or("no", pause::word);
    if session.json {
        return print_document(&json!({
            "queue": name,
            "id": queue.0,
            "paused": paused,
            "parts": parts,
            "options": plain,
            "controls": controls,
        }));
    }
    let own = [("queue", name.clone()), ("paused", paused.into()), ("parts", parts.to_string())];
    let rows = own.into_iter().chain(rows(&plain)).chain(rows(&controls));
    print_rows(&[], 2, rows.map(|(name, value)| vec![name.to_owned(), value]))
}

/// The word for the figure `level`, or its number if a newer server has further levels.
pub fn level_word(figure: u64) -> String {
    let level = u8::try_from(figure).ok().and_then(Level::from_number);
    level.map_or(figure.to_string(), |level| level.as_str().to_owned())
}
