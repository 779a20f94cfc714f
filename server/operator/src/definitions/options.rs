//! The options of a queue in a file. The type of each option decides how its value is read.

use std::fmt;
use std::ops::Range;

use ringway_requests::definition::{Patch, QueueOption, Type, Value};
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Returns a file with quotes around the options that exceed the integers of TOML. An export has
/// such a value for a queue without a limit.
pub fn quote_large_numbers(text: &str) -> String {
    fn values<'a>(table: &'a DeValue<'a>) -> impl Iterator<Item = &'a Spanned<DeValue<'a>>> {
        table.as_table().into_iter().flat_map(|it| it.values())
    }
    let text = text.trim_start_matches('\u{feff}');
    let Ok(file) = DeTable::parse(text).map(|it| DeValue::Table(it.into_inner())) else {
        return text.into();
    };
    let tables = values(&file).flat_map(|it| values(it.get_ref()));
    let options = tables.flat_map(|it| values(it.get_ref())).flat_map(|it| values(it.get_ref()));
    let is_large = |span: &Range<usize>| {
        text[span.clone()].replace('_', "").parse().is_ok_and(|it: u64| it > i64::MAX as u64)
    };
    let mut large = Vec::from_iter(options.map(Spanned::span).filter(is_large));
    large.sort_by_key(|span| span.start);
    let (mut quoted, mut end) = (String::new(), 0);
    for span in large {
        quoted.extend([&text[end..span.start], "'", &text[span.clone()], "'"]);
        end = span.end;
    }
    quoted + &text[end..]
}

pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Patch, D::Error> {
    from.deserialize_map(Options)
}

struct Options;

impl<'de> Visitor<'de> for Options {
    type Value = Patch;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a table of options")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut table: A) -> Result<Patch, A::Error> {
        let mut options = Patch::new();
        while let Some(Named(option)) = table.next_key()? {
            let value = match option.kind {
                Type::Count(..) => Value::Number(table.next_value()?),
                Type::Size(..) => Value::Number(table.next_value::<Bytes>()?.0),
                Type::Duration(..) => Value::Number(table.next_value::<Milliseconds>()?.0),
                Type::Switch => Value::Switch(table.next_value()?),
                Type::Choice(_) => Value::Text(table.next_value::<String>()?.to_lowercase()),
                Type::Rate | Type::Queue => Value::Text(table.next_value()?),
            };
            if options.get(option.name).is_some() {
                return Err(Error::duplicate_field(option.name));
            }
            options = options.with(option.name, value);
        }
        Ok(options)
    }
}

/// Declares a type that is read from a text.
macro_rules! from_text {
    ($name:ident($inner:ty), $read:expr) => {
        struct $name($inner);

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                $read(&String::deserialize(from)?).map(Self).map_err(Error::custom)
            }
        }
    };
}

from_text!(Named(&'static QueueOption), option);
from_text!(Bytes(u64), ringway_values::size);
from_text!(Milliseconds(u64), milliseconds);

fn option(name: &str) -> Result<&'static QueueOption, String> {
    QueueOption::find(&name.to_lowercase().replace('-', "_"))
}

/// The names of durations end in `_ms`, so a number needs no unit.
fn milliseconds(text: &str) -> Result<u64, String> {
    ringway_values::count(text)
        .or_else(|_| ringway_values::duration(text).map(ringway_values::milliseconds))
}
