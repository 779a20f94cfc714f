//! TOML files as people write them.
//!
//! A value may have another form than its field if it is clear: `"10000"` for a number, `"yes"` for
//! `true`, one name for a list of names. Names of fields count in any letter case, and with `-` for
//! `_`. An error names the line and the setting.

use std::fmt::{self, Display};

use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};
use toml::de::DeTable;
use toml::{Table, Value};

use crate::{count, lookalike, switch, whole};

/// Reads the text of a file. The error is a sentence that begins with the line.
pub fn read<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    convert(Value::Table(table(text)?)).map_err(|wrong| wrong.within(text))
}

/// Reads the text of a file without giving its values a meaning.
pub fn table(text: &str) -> Result<Table, String> {
    let text = text.trim_start_matches('\u{feff}');
    text.parse().map_err(|error: toml::de::Error| {
        let line = error.span().map_or(1, |span| line_at(text, span.start));
        // The line itself may have a secret, so it is not quoted.
        let written = text.lines().nth(line - 1).unwrap_or_default();
        match lookalike(written.split('#').next().unwrap_or_default()) {
            Some(character) => {
                format!("line {line} is not TOML: it has {character}, so type the line again")
            }
            None if written.trim_start().starts_with("```") => {
                format!("line {line} is not TOML: it is a code fence of Markdown, so delete it")
            }
            None => {
                let words: Vec<_> = error.message().split_whitespace().collect();
                format!("line {line} is not TOML: {}", words.join(" "))
            }
        }
    })
}

/// Gives a value of a file its meaning.
pub fn convert<T: DeserializeOwned>(value: Value) -> Result<T, Wrong> {
    T::deserialize(Written(value))
}

/// The line of a setting, by the names of its tables and its own.
pub fn line_of(text: &str, names: &[impl AsRef<str>]) -> usize {
    let text = text.trim_start_matches('\u{feff}');
    let Ok(file) = DeTable::parse(text) else { return 1 };
    let (mut table, mut at) = (Some(file.get_ref()), 0);
    for name in names {
        let mut entries = table.into_iter().flatten();
        let Some((key, value)) = entries.find(|(key, _)| key.get_ref() == name.as_ref()) else {
            break;
        };
        (table, at) = (value.get_ref().as_table(), key.span().start);
    }
    line_at(text, at)
}

fn line_at(text: &str, at: usize) -> usize {
    1 + text.bytes().take(at).filter(|byte| *byte == b'\n').count()
}

/// What is wrong with a value.
#[derive(Debug)]
pub struct Wrong {
    /// The names of the tables around the setting, and its own.
    pub names: Vec<String>,
    /// The fault, without its place.
    pub sentence: String,
}

impl Wrong {
    /// The error with its line in the text of the file.
    pub fn within(&self, text: &str) -> String {
        format!("line {}: {self}", line_of(text, &self.names))
    }

    fn below(mut self, name: &str) -> Self {
        self.names.insert(0, name.to_owned());
        self
    }
}

impl Display for Wrong {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.names.is_empty() {
            true => out.write_str(&self.sentence),
            false => write!(out, "{}: {}", self.names.join("."), self.sentence),
        }
    }
}

impl std::error::Error for Wrong {}

impl de::Error for Wrong {
    fn custom<T: Display>(sentence: T) -> Self {
        Self { names: Vec::new(), sentence: sentence.to_string().trim_end().to_owned() }
    }
}

fn wrong(sentence: impl Display) -> Wrong {
    de::Error::custom(sentence)
}

/// A value that takes the form which its field asks for.
struct Written(Value);

impl Written {
    fn unfit(&self, needed: &str) -> Wrong {
        match &self.0 {
            Value::Table(_) => wrong(format!("it is a table: write {needed}")),
            Value::Array(_) => wrong(format!("it is a list: write {needed}")),
            value => wrong(format!("it is {value}: write {needed}")),
        }
    }

    fn number(&self, most: u64) -> Result<u64, Wrong> {
        let number = match &self.0 {
            Value::String(text) => Some(count(text).map_err(wrong)?),
            Value::Integer(number) => u64::try_from(*number).ok(),
            // `10.000` cannot be told from `10.0` any more, and may mean ten thousand.
            Value::Float(number) => whole(*number).filter(|number| !(1..1000).contains(number)),
            _ => None,
        };
        match number {
            Some(number) if number > most => Err(self.unfit(&format!("at most {most}"))),
            number => number.ok_or_else(|| self.unfit("a whole number from 0 on, without a point")),
        }
    }

    fn entries(self, fields: &'static [&'static str]) -> Result<Entries, Wrong> {
        match self.0 {
            Value::Table(table) => Ok(Entries { left: table.into_iter(), fields, current: None }),
            _ => Err(self.unfit("a table, which begins with its [name] on a line of its own")),
        }
    }
}

macro_rules! numbers {
    ($($method:ident $type:ty,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Wrong> {
            visitor.visit_u64(self.number(<$type>::MAX.into())?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Written {
    type Error = Wrong;

    numbers!(deserialize_u8 u8, deserialize_u16 u16, deserialize_u32 u32, deserialize_u64 u64,);

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct identifier
        ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Wrong> {
        self.0.deserialize_any(visitor).map_err(|error| wrong(error.message()))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Wrong> {
        visitor.visit_bool(match &self.0 {
            Value::Boolean(is_on) => *is_on,
            Value::Integer(number @ (0 | 1)) => *number == 1,
            Value::String(text) => switch(text).map_err(wrong)?,
            _ => return Err(self.unfit("true or false")),
        })
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Wrong> {
        self.deserialize_string(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Wrong> {
        visitor.visit_string(match self.0 {
            Value::String(text) => text,
            Value::Integer(number) => number.to_string(),
            // A size such as `1e7`.
            Value::Float(_) => {
                self.number(u64::MAX).map_err(|_| self.unfit("a text in quotes"))?.to_string()
            }
            Value::Datetime(time) => time.to_string(),
            _ => return Err(self.unfit("a text in quotes")),
        })
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Wrong> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Wrong> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Wrong> {
        let items = match self.0 {
            Value::Array(items) => items,
            one => vec![one],
        };
        visitor.visit_seq(de::value::SeqDeserializer::new(items.into_iter().map(Written)))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Wrong> {
        visitor.visit_map(self.entries(&[])?)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Wrong> {
        visitor.visit_map(self.entries(fields)?)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Wrong> {
        self.0.deserialize_enum(name, variants, visitor).map_err(|error| wrong(error.message()))
    }
}

impl IntoDeserializer<'_, Wrong> for Written {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// The entries of a table. It adds their names to errors.
struct Entries {
    left: toml::map::IntoIter<String, Value>,
    /// The names that the table may have; none if it may have any.
    fields: &'static [&'static str],
    current: Option<(String, Value)>,
}

impl<'de> de::MapAccess<'de> for Entries {
    type Error = Wrong;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Wrong> {
        self.current = self.left.next();
        let Some((name, _)) = &self.current else { return Ok(None) };
        let usual = name.to_lowercase().replace('-', "_");
        let field = if self.fields.contains(&&*usual) { usual } else { name.clone() };
        let read = seed.deserialize(field.into_deserializer());
        read.map(Some).map_err(|wrong: Wrong| wrong.below(name))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Wrong> {
        let (name, value) = self.current.take().expect("serde asks for the name first");
        seed.deserialize(Written(value)).map_err(|wrong| wrong.below(&name))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    #[derive(serde::Deserialize, Default, PartialEq, Debug)]
    #[serde(default, deny_unknown_fields)]
    struct Entry {
        tries_max: Option<u32>,
        open: bool,
        names: Vec<String>,
        until: String,
    }

    fn read(text: &str) -> Result<BTreeMap<String, Entry>, String> {
        super::read(text)
    }

    #[test]
    fn a_value_in_another_form_means_what_it_says() {
        for (written, plain) in [
            ("tries_max = '20_000'", "tries_max = 20000"),
            ("Tries-Max = 2e4", "tries_max = 20000"),
            ("open = 'Yes'", "open = true"),
            ("open = 1", "open = true"),
            ("names = 'a'", "names = ['a']"),
            ("names = [7]", "names = ['7']"),
            ("until = 2027-01-31", "until = '2027-01-31'"),
        ] {
            let plain = read(&format!("[a]\n{plain}")).expect(plain);
            assert_eq!(read(&format!("\u{feff}[a]\r\n{written}")), Ok(plain));
        }
    }

    #[test]
    fn an_error_names_the_line_the_setting_and_the_cause() {
        for (line, words) in [
            ("tries_max = 'many'", "line 4: b.tries_max: 'many' is not a whole number"),
            ("tries_max = -1", "line 4: b.tries_max: it is -1: write a whole number"),
            ("tries_max = 10.000", "without a point"),
            ("tries_max = 5_000_000_000", "write at most 4294967295"),
            ("open = 'perhaps'", "line 4: b.open: 'perhaps' is neither yes nor no"),
            ("names = [[]]", "line 4: b.names: it is a list: write a text"),
            ("tries = 1", "line 4: b.tries: unknown field"),
            ("open = true\nOpen = false", "duplicate field `open`"),
            ("```", "line 4 is not TOML: it is a code fence"),
            ("open\u{a0}= true", "line 4 is not TOML: it has a no-break space (U+00A0)"),
            ("\u{a0}\u{a0}open = true", "line 4 is not TOML: it has a no-break space"),
            ("until = \u{201c}now\u{201d}", "line 4 is not TOML: it has a typographic quote"),
        ] {
            let why = read(&format!("[a]\ntries_max = 1\n[b]\n{line}\n")).expect_err(line);
            assert!(why.contains(words), "{line}: {why}");
        }
    }
}
