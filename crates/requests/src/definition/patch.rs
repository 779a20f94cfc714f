//! Values for some options of a queue, by their names.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use ringway_protocol::{FullPolicy, Level, PriorityOrder, SpreadOrder};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{OPTIONS, QueueOption};

/// Values for some options of a queue. `docs/options.md` lists their names. The server checks them,
/// and applies all or none.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Patch(BTreeMap<String, Value>);

/// The value of an option.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(untagged, expecting = "an option is a whole number from 0 on, true, false or a text")]
#[non_exhaustive]
pub enum Value {
    /// A count, bytes or milliseconds.
    Number(u64),
    /// On or off.
    Switch(bool),
    /// A word, a rate or a name.
    Text(String),
}

impl Patch {
    /// Returns a patch that changes nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the patch with a value for one more option.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.0.insert(name.to_owned(), value.into());
        self
    }

    /// Returns the value of an option.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name)
    }

    /// Returns true if it names no option.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the names and their values, in the order of the manual.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Value)> {
        let known = OPTIONS.iter().filter_map(|option| self.0.get_key_value(option.name));
        let unknown = self.0.iter().filter(|(name, _)| QueueOption::named(name).is_none());
        known.chain(unknown).map(|(name, value)| (name.as_str(), value))
    }

    /// Returns the values of the known options that have a property.
    #[doc(hidden)]
    pub fn only(&self, is_wanted: impl Fn(&QueueOption) -> bool) -> Self {
        let wanted = OPTIONS.iter().filter(|option| is_wanted(option));
        wanted.filter_map(|it| Some((it.name, self.get(it.name)?.clone()))).collect()
    }
}

impl<'a> FromIterator<(&'a str, Value)> for Patch {
    fn from_iter<I: IntoIterator<Item = (&'a str, Value)>>(values: I) -> Self {
        // `collect` would compile a sort for each caller.
        let mut all = BTreeMap::new();
        all.extend(values.into_iter().map(|(name, value)| (name.to_owned(), value)));
        Self(all)
    }
}

impl Serialize for Patch {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(self.iter())
    }
}

/// An option that is `null` counts as not given.
impl<'de> Deserialize<'de> for Patch {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let all = BTreeMap::<String, Option<Value>>::deserialize(from)?;
        Ok(all.iter().filter_map(|(name, value)| Some((&**name, value.clone()?))).collect())
    }
}

impl fmt::Display for Value {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => number.fmt(out),
            Self::Switch(switch) => switch.fmt(out),
            Self::Text(text) => text.fmt(out),
        }
    }
}

impl From<u64> for Value {
    fn from(number: u64) -> Self {
        Self::Number(number)
    }
}

impl From<bool> for Value {
    fn from(switch: bool) -> Self {
        Self::Switch(switch)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

/// Rounds up to milliseconds, since 0 switches an option off.
impl From<Duration> for Value {
    fn from(time: Duration) -> Self {
        Self::Number(time.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX))
    }
}

/// The type of an option in a definition.
pub(super) trait Field: Sized {
    fn to_value(&self) -> Value;
    fn from_value(value: &Value) -> Option<Self>;
}

macro_rules! fields {
    ($($type:ty),* => $variant:ident, |$own:ident| $to:expr, |$given:ident| $from:expr) => {
        $(impl Field for $type {
            fn to_value(&self) -> Value {
                let $own = self;
                Value::$variant($to)
            }

            fn from_value(value: &Value) -> Option<Self> {
                if let Value::$variant($given) = value { $from } else { None }
            }
        })*
    };
}

/// `Level::Memory` stands for the level of the server, and has no word.
const LEVELS: [Level; 4] = [Level::OnlyMemory, Level::Written, Level::Durable, Level::Replicated];

fields!(u64 => Number, |it| *it, |it| Some(*it));
fields!(u16, u32 => Number, |it| (*it).into(), |it| (*it).try_into().ok());
fields!(bool => Switch, |it| *it, |it| Some(*it));
fields!(String => Text, |it| it.clone(), |it| Some(it.trim().to_owned()));
fields!(Option<String> => Text, |it| it.clone().unwrap_or_default(),
    |it| Some((!it.is_empty()).then(|| it.clone())));
fields!(FullPolicy, PriorityOrder, SpreadOrder => Text, |it| it.as_str().into(),
    |word| Self::ALL.into_iter().find(|it| it.as_str().eq_ignore_ascii_case(word)));
fields!(Level => Text, |it| it.promised().as_str().into(),
    |word| LEVELS.into_iter().find(|it| it.promised().as_str().eq_ignore_ascii_case(word)));
