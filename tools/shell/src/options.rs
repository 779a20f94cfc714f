//! The options of a queue as flags and as rows. Both derive from their table.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use ringway_client::{Code, Controls, QueueId};
use ringway_command::failure::Failure;
use ringway_command::units::{Size, Span, count_within};
use ringway_command::values;
use ringway_requests::definition::{OPTIONS, Patch, QueueOption, Type, Value};
use ringway_requests::interval_ns;

use super::{Session, failure};

/// The options that the command line names.
pub struct OptionArguments(Patch);

impl OptionArguments {
    /// Returns the options, unless they contradict each other.
    pub fn patch(&self) -> Result<&Patch, Failure> {
        let is_spread = matches!(self.0.get("spread"), Some(Value::Number(2..)));
        if is_spread && features(&self.0).iter().any(|(_, value)| *value != "0".into()) {
            let sentence = "a spread queue has no limits and no other job control";
            return Err(Failure::usage(sentence, "leave out --spread"));
        }
        Ok(&self.0)
    }
}

impl Args for OptionArguments {
    fn augment_args(command: Command) -> Command {
        command.args(OPTIONS.iter().map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for OptionArguments {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = |it: &QueueOption| Some((it.name, matches.get_one::<Value>(it.flag)?.clone()));
        Ok(Self(OPTIONS.iter().filter_map(given).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|given| *self = given)
    }
}

fn flag(option: &QueueOption) -> Arg {
    let heading = option.is_feature().then_some("Job control (0 removes a setting)");
    let flag = Arg::new(option.flag).long(option.flag).help(option.help).help_heading(heading);
    let kind = option.kind;
    let flag = flag.value_parser(move |text: &str| read(kind, text));
    match kind {
        Type::Count(..) => flag.value_name("N"),
        Type::Size(..) => flag.value_name("SIZE"),
        Type::Duration(..) => flag.value_name("DURATION").allow_hyphen_values(true),
        Type::Rate => flag.value_name("RATE").allow_hyphen_values(true),
        Type::Queue => flag.value_name("QUEUE"),
        Type::Switch => flag
            .value_name("YES")
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true"),
        Type::Choice(words) => {
            let words = words.iter().map(|(word, meaning)| PossibleValue::new(word).help(meaning));
            flag.value_name("WORD").value_parser(PossibleValuesParser::new(words).map(Value::Text))
        }
    }
}

fn read(kind: Type, text: &str) -> Result<Value, String> {
    Ok(match kind {
        Type::Count(least, most) => count_within::<u64>(least..=most)(text)?.into(),
        Type::Size(..) => text.parse::<Size>()?.0.into(),
        Type::Duration(least, most) => Span::within(least, most)(text)?.0.into(),
        Type::Switch => values::switch(text)?.into(),
        Type::Rate if text.is_empty() || interval_ns(text)? == 0 => "0".into(),
        Type::Queue if text == "0" => "".into(),
        Type::Rate | Type::Queue | Type::Choice(_) => text.into(),
    })
}

/// Returns the values as their flags take them.
pub fn rows(values: &Patch) -> impl Iterator<Item = (&'static str, String)> {
    OPTIONS.iter().filter_map(|option| {
        let text = match (option.kind, values.get(option.name)?) {
            (Type::Size(..), Value::Number(bytes)) => Size(*bytes).to_string(),
            (Type::Duration(..), Value::Number(ms)) => Span::of_ms(*ms).to_string(),
            (_, value) => value.to_string(),
        };
        Some((option.flag, text))
    })
}

/// Returns the features that are on.
pub fn features(all: &Patch) -> Patch {
    all.only(|option| option.is_feature() && all.get(option.name) != Some(&option.default_value()))
}

/// Returns the controls of a queue. A server without job control has none.
pub fn controls(session: &Session, queue: QueueId) -> Result<Controls, Failure> {
    match session.client.controls(queue) {
        Err(error) if error.code() == Some(Code::Unsupported) => Ok(Controls::default()),
        controls => controls.map_err(failure),
    }
}
