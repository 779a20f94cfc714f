//! Warns of variables of the environment that look like misspelt settings.
//!
//! They cannot be refused like an unknown flag: scripts have variables of their own that begin with
//! `RINGWAY_`, and Kubernetes sets some for a service with this name.

use std::ffi::OsStr;

use clap::Command;

const PREFIX: &str = "RINGWAY_";

/// Writes a line for each variable that no command reads, and that resembles one of `command`.
pub fn warn_of_misspelt(all: &Command, command: &Command) {
    for (name, value) in std::env::vars_os() {
        let Some(name) = name.to_str().filter(|it| it.to_uppercase().starts_with(PREFIX)) else {
            continue;
        };
        let is_of_kubernetes = value.as_encoded_bytes().starts_with(b"tcp://");
        if is_of_kubernetes || read_by(all).contains(&name) {
            continue;
        }
        if let Some(meant) = meant(&name.to_uppercase(), &read_by(command)) {
            let name = name.escape_debug();
            ringway_command::remark!(
                "ringway: the variable {name} is ignored: did you mean {meant}?"
            );
        }
    }
}

fn read_by(command: &Command) -> Vec<&str> {
    let own = command.get_arguments().filter_map(|it| it.get_env().and_then(OsStr::to_str));
    own.chain(command.get_subcommands().flat_map(read_by)).collect()
}

/// Returns the known name that differs only by a slip or by a last word.
fn meant<'a>(name: &str, known: &[&'a str]) -> Option<&'a str> {
    let distance = |known: &&str| strsim::damerau_levenshtein(name, known);
    let resembles = |known: &&str| {
        distance(known) <= 1 + (known.len() - PREFIX.len()) / 8
            || name.rsplit_once('_').is_some_and(|(start, _)| start == *known)
            || known.strip_suffix("_FILE") == Some(name)
    };
    known.iter().copied().filter(resembles).min_by_key(distance)
}
