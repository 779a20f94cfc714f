//! The flags of a load. Those that were given replace the options of a scenario, and without a
//! scenario they are its only step.

use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use toml::{Table, Value};

use super::limits::LimitFlags;
use crate::load::Settings;

/// The flags that `ringway load` and `ringway tune` share.
#[derive(Clone, Debug, Default)]
pub struct LoadFlags {
    /// All of them, with their defaults.
    pub settings: Settings,
    /// Those of the command line, as a scenario would have them.
    pub given: Table,
    /// The limits for every load.
    pub limits: LimitFlags,
}

impl Args for LoadFlags {
    fn augment_args(command: Command) -> Command {
        LimitFlags::augment_args(Settings::augment_args(command))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for LoadFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let all = Settings::augment_args(Command::new("load"));
        let given = all.get_arguments().filter_map(|flag| {
            let id = flag.get_id().as_str();
            matches.value_source(id).filter(|source| *source == ValueSource::CommandLine)?;
            let texts = Vec::from_iter(matches.get_raw(id)?.map(|text| text.to_string_lossy()));
            Some((flag.get_long()?.to_owned(), Value::String(texts.join(","))))
        });
        let (settings, limits) =
            (Settings::from_arg_matches(matches)?, LimitFlags::from_arg_matches(matches)?);
        Ok(Self { settings, given: given.collect(), limits })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}
