//! JSON objects as people and their programs write them.
//!
//! What is clear is understood: names in any letter case and with other separators, numbers that
//! are written as texts, fields that are null. The rest is refused with the line, the field and
//! what to write instead.

use super::problem::Problem;
use super::text::line_of;
use ringway_protocol::limits::ATTRIBUTES_BYTES_MAX;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;

/// Fields of one object: more than the headers that a message has room for.
const FIELDS_MAX: usize = ATTRIBUTES_BYTES_MAX / 4;

/// Characters of a value that a refusal quotes.
const QUOTED_CHARACTERS_MAX: usize = 40;

/// An object whose values are not read yet.
#[derive(Debug)]
pub struct Object<'a>(Vec<Field<'a>>);

/// A field of an object.
#[derive(Debug)]
pub struct Field<'a> {
    name: Cow<'a, str>,
    value: &'a RawValue,
}

/// What is wrong with a field, and where in memory its value is; an empty object has no place.
#[derive(Debug)]
pub struct Wrong {
    sentence: String,
    address: Option<usize>,
}

impl Wrong {
    /// The refusal of a text that has this fault.
    pub fn within(self, text: &str) -> Problem {
        let Some(address) = self.address else { return Problem::wrong(self.sentence) };
        let line = line_of(text.as_bytes(), address - text.as_ptr().addr());
        Problem::wrong(format!("line {line}: {}", self.sentence))
    }

    /// Says which message is meant, counted from 1, if that has no place.
    pub fn of_message(self, number: usize) -> Self {
        match self.address {
            Some(_) => self,
            None => Self { sentence: format!("message {number}: {}", self.sentence), ..self },
        }
    }
}

/// The refusal of a text that is no JSON of the form of `example`. `part` is what was read of it.
pub fn syntax(text: &str, part: &str, why: &serde_json::Error, example: &str) -> Problem {
    if text.trim().is_empty() {
        return Problem::wrong(format!("the body is empty: write {example}"));
    }
    let start = part.as_ptr().addr() - text.as_ptr().addr();
    let line = line_of(text.as_bytes(), start) + why.line().saturating_sub(1);
    let why = why.to_string();
    let why = why.split(" at line ").next().unwrap_or_default();
    let part = part.trim_start();
    let has_no_quotes = part.starts_with('\'') || why.starts_with("key must be a string");
    let hint = match has_no_quotes {
        true => " (some shells remove quotes: send a file with --data-binary @FILE instead)",
        false => "",
    };
    Problem::wrong(format!("line {line}: {why}: write {example}{hint}"))
}

/// Whether two names are the same but for letter case and separators: `delay_ms`, `delayMs`.
pub fn is_same(name: &str, known: &str) -> bool {
    name == known || letters(name).eq(letters(known))
}

fn letters(name: &str) -> impl Iterator<Item = u8> {
    let kept = name.bytes().filter(|byte| !b"_- ".contains(byte));
    kept.map(|byte| byte.to_ascii_lowercase())
}

/// A number that is clearly a whole one, however it is written.
pub fn whole(text: &str) -> Option<u64> {
    ringway_values::count(text).ok()
}

/// Yes or no, however it is written.
pub fn yes_or_no(text: &str) -> Option<bool> {
    ringway_values::switch(text).ok()
}

impl<'a> Object<'a> {
    /// Reads the only object of a text.
    pub fn of(text: &'a str, example: &str) -> Result<Self, Problem> {
        serde_json::from_str(text).map_err(|why| syntax(text, text, &why, example))
    }

    /// Hands over each field that is not null, with its name as it is known.
    pub fn each(
        &self,
        known: &[&'static str],
        mut take: impl FnMut(&'static str, &Field<'a>) -> Result<(), Wrong>,
    ) -> Result<(), Wrong> {
        debug_assert!(known.len() <= 64);
        let mut seen = 0_u64;
        for field in self.0.iter().filter(|field| field.json() != "null") {
            let Some(at) = known.iter().position(|known| is_same(&field.name, known)) else {
                let names = known.join(", ");
                return Err(field.wrong(format!("unknown: the fields are {names}")));
            };
            if seen & 1 << at != 0 {
                return Err(field.wrong("given twice: write it once"));
            }
            seen |= 1 << at;
            take(known[at], field)?;
        }
        Ok(())
    }

    /// Says that something is missing.
    pub fn missing(&self, what: &str) -> Wrong {
        let address = self.0.first().map(|field| field.json().as_ptr().addr());
        Wrong { sentence: format!("the object lacks {what}"), address }
    }

    /// Every field with its own name, those that are null as well.
    pub fn fields(&self) -> &[Field<'a>] {
        &self.0
    }
}

impl<'a> Field<'a> {
    /// The value as it is written.
    pub fn json(&self) -> &'a str {
        self.value.get()
    }

    /// The name as it is written.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Says what is wrong with this field.
    pub fn wrong(&self, what: impl fmt::Display) -> Wrong {
        self.refused(format!("'{}' is {what}", self.name))
    }

    /// Refuses this field with a whole sentence.
    pub fn refused(&self, sentence: impl Into<String>) -> Wrong {
        Wrong { sentence: sentence.into(), address: Some(self.json().as_ptr().addr()) }
    }

    /// Says that the value is not what is needed.
    pub fn unfit(&self, needed: &str) -> Wrong {
        let mut json: String = self.json().chars().take(QUOTED_CHARACTERS_MAX).collect();
        if json.len() < self.json().len() {
            json.push('…');
        }
        if let Some(character) = ringway_values::lookalike(&json) {
            json += &format!(", which has {character}");
        }
        self.wrong(format!("{json}: write {needed}"))
    }

    /// The value as text; numbers and truth values stand for what is written.
    pub fn text(&self) -> Result<Cow<'a, str>, Wrong> {
        let json = self.json();
        match json.strip_prefix('"').and_then(|text| text.strip_suffix('"')) {
            None if json.starts_with(['{', '[']) => Err(self.unfit("a text in quotes")),
            None => Ok(Cow::Borrowed(json)),
            Some(text) if !text.contains('\\') => Ok(Cow::Borrowed(text)),
            // Half a surrogate pair is valid JSON, and no text.
            Some(_) => serde_json::from_str(json)
                .map(Cow::Owned)
                .map_err(|_| self.unfit("a text without half characters")),
        }
    }

    /// The value as a whole number.
    pub fn number<T: TryFrom<u64>>(&self) -> Result<T, Wrong> {
        let text = self.text()?;
        let number = match self.name.to_ascii_lowercase().contains("bytes") {
            true => ringway_values::size(&text).ok(),
            // Without quotes, JSON says what `1.000` means.
            false => whole(&text).or_else(|| ringway_values::whole(self.json().parse().ok()?)),
        };
        let number =
            number.ok_or_else(|| match self.name.to_ascii_lowercase().ends_with("ms") {
                true => self.unfit("milliseconds as a whole number"),
                false => self.unfit("a whole number"),
            })?;
        T::try_from(number).map_err(|_| self.unfit("a smaller number"))
    }

    /// The value as yes or no.
    pub fn flag(&self) -> Result<bool, Wrong> {
        yes_or_no(&self.text()?).ok_or_else(|| self.unfit("true or false"))
    }

    /// The one of `known` that the value names.
    pub fn word<T: Copy>(
        &self,
        known: &[T],
        name: impl Fn(&T) -> &'static str,
    ) -> Result<T, Wrong> {
        let text = self.text()?;
        let found = known.iter().find(|value| is_same(&text, name(value)));
        found.copied().ok_or_else(|| {
            let words: Vec<_> = known.iter().map(name).collect();
            self.unfit(&words.join(" or "))
        })
    }

    /// The value as an object.
    pub fn object(&self) -> Result<Object<'a>, Wrong> {
        serde_json::from_str(self.json())
            .map_err(|_| self.unfit(r#"an object like {"name": "text"}"#))
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for Object<'a> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        #[derive(serde::Deserialize)]
        struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

        struct Reader;
        impl<'de> Visitor<'de> for Reader {
            type Value = Vec<Field<'de>>;

            fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str("a JSON object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut from: A) -> Result<Self::Value, A::Error> {
                let mut fields = Vec::new();
                while let Some((Name(name), value)) = from.next_entry()? {
                    if fields.len() == FIELDS_MAX {
                        let sentence = format!("an object has more than {FIELDS_MAX} fields");
                        return Err(A::Error::custom(sentence));
                    }
                    fields.push(Field { name, value });
                }
                Ok(fields)
            }
        }
        from.deserialize_map(Reader).map(Object)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is read of a field `wait_ms`, or the refusal.
    fn number(text: &str) -> Result<u16, String> {
        let mut found = None;
        let read = Object::of(text, "{}").and_then(|object| {
            let read = object.each(&["wait_ms", "group"], |name, field| {
                if name == "wait_ms" {
                    found = Some(field.number()?);
                }
                Ok(())
            });
            read.map_err(|wrong| wrong.within(text))
        });
        let refused = |problem: Problem| String::from_utf8_lossy(&problem.line()).into_owned();
        read.map(|()| found.unwrap_or_default()).map_err(refused)
    }

    #[test]
    fn what_is_clear_is_understood() {
        for name in ["wait_ms", "waitMs", "WaitMs", "wait-ms", "WAIT_MS"] {
            for value in ["500", "\"500\"", "500.0", "5e2", "\" 500 \""] {
                let text = format!("{{\"{name}\": {value}, \"group\": null}}");
                assert_eq!(number(&text), Ok(500), "{text}");
            }
        }
        assert_eq!(number("{\"Wait_Ms\": null}\r\n"), Ok(0));
    }

    #[test]
    fn a_refusal_names_the_line_the_field_and_the_remedy() {
        for (text, words) in [
            ("{\"wait_ms\":\n\"5s\"}", "line 2: 'wait_ms' is \\\"5s\\\": write milliseconds"),
            ("{\n\n\"wait_ms\": 65536}", "line 3: 'wait_ms' is 65536: write a smaller number"),
            ("{\"wait_ms\": -1}", "write milliseconds as a whole number"),
            ("{\"wait_ms\": [5]}", "write a text in quotes"),
            ("{\"wait\": 5}", "line 1: 'wait' is unknown: the fields are wait_ms, group"),
            ("{\"wait_ms\": 5,\n\"waitMs\": 5}", "line 2: 'waitMs' is given twice"),
            ("{\"wait_ms\": 5\n\"group\": \"a\"}", "line 2: expected `,` or `}`: write {}"),
            (" \n", "the body is empty: write {}"),
            ("{wait_ms: 5}", "send a file with --data-binary @FILE"),
            ("'{wait_ms: 5}'", "send a file with --data-binary @FILE"),
        ] {
            let refused = number(text).expect_err(text);
            assert!(refused.contains(words), "{text}: {refused}");
        }
    }
}
