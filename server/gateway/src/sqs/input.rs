//! The parameters of a request, as one kind of tree for both protocols.
//!
//! JSON has lists and maps. The Query protocol spells out the path of each value, as in
//! `Attribute.1.Name=DelaySeconds`, and calls lists and maps by other names. So functions that read
//! one take both names.

use super::fault::{Fault, Kind};
use bumpalo::Bump;
use bumpalo::collections::Vec as InArena;
use percent_encoding::percent_decode_str;
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use std::borrow::Cow;
use std::cell::Cell;
use std::ops::RangeInclusive;

/// Values of a request. The largest batch has about 600.
const VALUES_MAX: usize = 1_024;
/// Parts of a name in the Query protocol, and its bytes.
const DEPTH_MAX: usize = 8;
const NAME_BYTES_MAX: usize = 256;
/// Entries of a batch.
const ENTRIES_MAX: usize = 10;

const TOO_MANY: &str = "there are too many parameters";

/// A parameter. Numbers are texts.
#[derive(PartialEq, Eq, Debug)]
pub enum Value<'a> {
    Null,
    Text(&'a str),
    List(InArena<'a, Value<'a>>),
    Fields(InArena<'a, (&'a str, Value<'a>)>),
}

fn unreadable(why: impl ToString) -> Fault {
    Kind::Parameter.with(format!("The request cannot be read: {:.200}.", why.to_string()))
}

fn wrong_type(name: &str) -> Fault {
    Kind::Parameter.with(format!("The parameter {name:.100} has the wrong type."))
}

/// Returns true for the names of queues, entries and permissions.
pub fn is_plain_name(name: &str) -> bool {
    (1..=80).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Returns the decoded names and values of a query string or a form.
pub fn pairs(form: &str) -> impl Iterator<Item = Result<(Cow<'_, str>, Cow<'_, str>), Fault>> {
    fn decode(text: &str) -> Result<Cow<'_, str>, Fault> {
        if text.contains('+') {
            return decode(&text.replace('+', " ")).map(|text| text.into_owned().into());
        }
        percent_decode_str(text).decode_utf8().map_err(unreadable)
    }
    form.splitn(VALUES_MAX, '&').filter(|pair| !pair.is_empty()).map(|pair| {
        if pair.contains('&') {
            return Err(unreadable(TOO_MANY));
        }
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        Ok((decode(name)?, decode(value)?))
    })
}

impl<'a> Value<'a> {
    pub fn of_json(body: &'a [u8], arena: &'a Bump) -> Result<Self, Fault> {
        if body.is_empty() {
            return Ok(Self::Null);
        }
        let mut reader =
            serde_json::Deserializer::from_str(str::from_utf8(body).map_err(unreadable)?);
        let value = Limited(&Cell::new(VALUES_MAX), arena).deserialize(&mut reader);
        value.and_then(|value| reader.end().map(|()| value)).map_err(unreadable)
    }

    pub fn of_query(query: &'a str, body: &'a [u8], arena: &'a Bump) -> Result<Self, Fault> {
        let mut root = Self::Null;
        for pair in pairs(query).chain(pairs(str::from_utf8(body).map_err(unreadable)?)) {
            let (name, value) = pair?;
            if name.len() > NAME_BYTES_MAX {
                return Err(unreadable("the name of a parameter is too long"));
            }
            // A signature does not cover the order of parameters, so that must not matter.
            match name.splitn(DEPTH_MAX, '.').try_fold(&mut root, |it, name| it.child(name, arena))
            {
                Some(place @ Self::Null) => *place = Self::Text(arena.alloc_str(&value)),
                Some(Self::Text(known)) if *known == value => {}
                _ => return Err(unreadable(format_args!("{name} has several values"))),
            }
        }
        Ok(root)
    }

    /// Returns a field, and creates it if necessary.
    fn child(&mut self, name: &str, arena: &'a Bump) -> Option<&mut Self> {
        if *self == Self::Null {
            *self = Self::Fields(InArena::new_in(arena));
        }
        let Self::Fields(fields) = self else { return None };
        let at = fields.iter().rposition(|(known, _)| *known == name).unwrap_or_else(|| {
            fields.push((arena.alloc_str(name), Self::Null));
            fields.len() - 1
        });
        Some(&mut fields[at].1)
    }

    #[inline]
    fn get(&self, name: &str) -> Option<&Self> {
        let Self::Fields(fields) = self else { return None };
        let found = fields.iter().find(|(known, _)| *known == name).map(|(_, value)| value);
        found.filter(|value| !matches!(value, Self::Null))
    }

    fn as_text(&self, name: &str) -> Result<&str, Fault> {
        if let Self::Text(text) = self { Ok(text) } else { Err(wrong_type(name)) }
    }

    #[inline]
    pub fn text(&self, name: &str) -> Result<Option<&str>, Fault> {
        self.get(name).map(|value| value.as_text(name)).transpose()
    }

    /// Returns a text that must not be missing or empty.
    pub fn required(&self, name: &str) -> Result<&str, Fault> {
        self.text(name)?.filter(|text| !text.is_empty()).ok_or_else(|| Fault::missing(name))
    }

    pub fn number(&self, name: &str, range: RangeInclusive<u32>) -> Result<Option<u32>, Fault> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let number = text.parse().ok().filter(|number| range.contains(number));
        number.map(Some).ok_or_else(|| {
            let reason = match range.into_inner() {
                (0, most) => format!("Must be >= 0 and <= {most}, if provided"),
                (least, most) => format!("Must be between {least} and {most}, if provided"),
            };
            Fault::value(name, text, reason)
        })
    }

    fn list(&self, json: &str, query: &str) -> Vec<&Self> {
        match self.get(json).or_else(|| self.get(query)) {
            Some(Self::List(values)) => values.iter().collect(),
            Some(Self::Fields(fields)) if fields.iter().all(|it| it.0.parse::<u32>().is_ok()) => {
                let mut numbered = Vec::from_iter(fields);
                numbered.sort_by_key(|(number, _)| number.parse::<u32>().ok());
                numbered.into_iter().map(|(_, value)| value).collect()
            }
            Some(Self::Text("")) => Vec::new(),
            // A single value needs no number.
            single => Vec::from_iter(single),
        }
    }

    #[inline]
    pub fn has(&self, json: &str, query: &str) -> bool {
        self.get(json).or(self.get(query)).is_some()
    }

    pub fn texts(&self, json: &str, query: &str) -> Result<Vec<&str>, Fault> {
        self.list(json, query).into_iter().map(|value| value.as_text(json)).collect()
    }

    pub fn map(&self, json: &str, query: &str) -> Result<Vec<(&str, &Self)>, Fault> {
        if let Some(Self::Fields(fields)) = self.get(json) {
            return Ok(fields.iter().map(|(name, value)| (*name, value)).collect());
        }
        let entries = self.list(json, query).into_iter().map(|entry| {
            let name = entry.text("Name")?.or(entry.text("Key")?);
            name.zip(entry.get("Value")).ok_or_else(|| wrong_type(json))
        });
        entries.collect()
    }

    pub fn text_map(&self, json: &str, query: &str) -> Result<Vec<(&str, &str)>, Fault> {
        let entries = self.map(json, query)?.into_iter();
        entries.map(|(name, value)| Ok((name, value.as_text(name)?))).collect()
    }

    /// Returns the entries of a batch with their ids.
    pub fn entries(&self, action: &str) -> Result<Vec<(&str, &Self)>, Fault> {
        let name = [action, "RequestEntry"].concat();
        let (list, mut entries) =
            (self.list("Entries", &name), Vec::<(&str, _)>::with_capacity(ENTRIES_MAX));
        if list.is_empty() {
            return Err(Kind::EmptyBatch
                .with(format!("There should be at least one {name} in the request.")));
        }
        if list.len() > ENTRIES_MAX {
            return Err(Kind::TooManyEntries.with(format!(
                "Maximum number of entries per request are {ENTRIES_MAX}. You have sent {}.",
                list.len()
            )));
        }
        for entry in list {
            let id = entry.text("Id")?.filter(|id| is_plain_name(id)).ok_or(Kind::EntryId.with(
                "A batch entry id can only contain alphanumeric characters, hyphens and \
                 underscores. It can be at most 80 letters long.",
            ))?;
            if entries.iter().any(|(known, _)| *known == id) {
                return Err(Kind::RepeatedId.with(format!("Id {id} repeated.")));
            }
            entries.push((id, entry));
        }
        Ok(entries)
    }
}

/// Reads JSON with at most so many more values, since a value needs far more memory than its text.
#[derive(Clone, Copy)]
struct Limited<'c, 'a>(&'c Cell<usize>, &'a Bump);

impl<'a> DeserializeSeed<'a> for Limited<'_, 'a> {
    type Value = Value<'a>;

    fn deserialize<D: de::Deserializer<'a>>(self, reader: D) -> Result<Value<'a>, D::Error> {
        self.0.set(self.0.get().checked_sub(1).ok_or_else(|| de::Error::custom(TOO_MANY))?);
        reader.deserialize_any(self)
    }
}

macro_rules! as_texts {
    ($($visit:ident $type:ty),*) => {
        $(fn $visit<E>(self, value: $type) -> Result<Value<'a>, E> {
            Ok(Value::Text(bumpalo::format!(in self.1, "{}", value).into_bump_str()))
        })*
    };
}

impl<'a> Visitor<'a> for Limited<'_, 'a> {
    type Value = Value<'a>;

    fn expecting(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("JSON")
    }

    as_texts!(visit_bool bool, visit_i64 i64, visit_u64 u64, visit_f64 f64, visit_str &str);

    fn visit_borrowed_str<E>(self, text: &'a str) -> Result<Value<'a>, E> {
        Ok(Value::Text(text))
    }

    fn visit_unit<E>(self) -> Result<Value<'a>, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut list: A) -> Result<Value<'a>, A::Error> {
        let mut values = InArena::with_capacity_in(ENTRIES_MAX, self.1);
        while let Some(value) = list.next_element_seed(self)? {
            values.push(value);
        }
        Ok(Value::List(values))
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Value<'a>, A::Error> {
        let mut fields = InArena::with_capacity_in(2, self.1);
        while let Some(Value::Text(name)) = map.next_key_seed(Limited(&Cell::new(1), self.1))? {
            fields.push((name, map.next_value_seed(self)?));
        }
        Ok(Value::Fields(fields))
    }
}
