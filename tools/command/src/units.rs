//! Durations, sizes and words, as flags and configuration files have them.

use std::fmt::{self, Display};
use std::str::FromStr;
use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser, ValueParser};
use serde::{Deserialize, Deserializer, de};

use crate::values;
pub use crate::values::{count_as as count, count_within};

/// A length of time: `50us`, `30s`, `1m 30s`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Debug)]
pub struct Span(pub Duration);

impl Span {
    /// A span of whole milliseconds.
    pub const fn of_ms(ms: u64) -> Self {
        Self(Duration::from_millis(ms))
    }

    /// A span of whole nanoseconds.
    pub const fn of_ns(ns: u64) -> Self {
        Self(Duration::from_nanos(ns))
    }

    /// Reads a span of so many milliseconds at least and at most: for a flag whose range is known.
    pub fn within(least_ms: u64, most_ms: u64) -> impl Fn(&str) -> Result<Self, String> + Clone {
        let (least, most) = (Self::of_ms(least_ms), Self::of_ms(most_ms));
        move |text| match text.parse() {
            Ok(span) if span < least || span > most => Err(format!("write {least} to {most}")),
            read => read,
        }
    }

    /// The span in milliseconds, rounded up, the longest one that fits 32 bits at most.
    pub fn ms(self) -> u32 {
        u32::try_from(values::milliseconds(self.0)).unwrap_or(u32::MAX)
    }

    /// The span in nanoseconds, the longest one that fits 64 bits at most.
    pub fn ns(self) -> u64 {
        u64::try_from(self.0.as_nanos()).unwrap_or(u64::MAX)
    }
}

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        values::duration(text).map(Self)
    }
}

impl Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        humantime::format_duration(self.0).fmt(f)
    }
}

/// A number of bytes: `1GiB`, `64KiB`, `4096`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Debug)]
pub struct Size(pub u64);

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        values::size(text).map(Self)
    }
}

impl Display for Size {
    /// The largest unit that says it exactly.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (unit, shift) in [("GiB", 30), ("MiB", 20), ("KiB", 10)] {
            if self.0 != 0 && self.0.trailing_zeros() >= shift {
                return write!(f, "{}{unit}", self.0 >> shift);
            }
        }
        write!(f, "{}", self.0)
    }
}

/// Reads one of some words: each with its value, and with its meaning for `--help`.
pub fn one_of<T: Copy + Send + Sync + 'static>(
    words: &'static [(&'static str, T, &'static str)],
) -> ValueParser {
    let possible = words.iter().map(|(word, _, meaning)| PossibleValue::new(*word).help(*meaning));
    let value = move |said: String| {
        let known = words.iter().find(|(word, ..)| word.eq_ignore_ascii_case(&said));
        known.expect("no other word is possible").1
    };
    ValueParser::new(PossibleValuesParser::new(possible).map(value))
}

/// What a configuration file may hold where a setting is read from text.
#[derive(Deserialize)]
#[serde(untagged, expecting = "it is neither a text in quotes nor a whole number from 0 on")]
enum TextOrNumber {
    Text(String),
    Number(u64),
}

/// Reads a setting from its text form, or from a bare number.
pub fn from_text<'de, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: FromStr<Err = String>,
    D: Deserializer<'de>,
{
    let text = match TextOrNumber::deserialize(deserializer)? {
        TextOrNumber::Text(text) => text,
        TextOrNumber::Number(number) => number.to_string(),
    };
    text.parse().map_err(de::Error::custom)
}

/// Lets serde read and write types by their `FromStr` and `Display`.
#[macro_export]
macro_rules! as_text {
    ($($name:ident)*) => {$(
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                match self.to_string() {
                    text if text.parse::<i64>().is_ok() => {
                        serializer.serialize_i64(text.parse().expect("it was parsed above"))
                    }
                    text => serializer.serialize_str(&text),
                }
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                $crate::units::from_text(from)
            }
        }
    )*};
}

as_text!(Span Size);
