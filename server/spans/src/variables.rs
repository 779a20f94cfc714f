//! Reads variables of the environment by the rules of OpenTelemetry: an empty one is not set, and
//! a wrong one is ignored with a warning. No warning repeats a value, which may be a secret.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Display;

use percent_encoding::percent_decode_str;

/// The variables that were not read yet.
pub struct Variables {
    unread: BTreeMap<String, OsString>,
    pub warnings: Vec<String>,
}

impl Variables {
    pub fn new(all: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let set = all.into_iter().filter(|(_, value)| !value.to_string_lossy().trim().is_empty());
        let unread = set.filter_map(|(name, value)| Some((name.into_string().ok()?, value)));
        Self { unread: unread.collect(), warnings: Vec::new() }
    }

    /// Reads a variable. The error of `parse` says what is wrong with the value.
    pub fn read<T>(
        &mut self,
        name: &str,
        parse: impl Fn(&str) -> Result<T, &'static str>,
    ) -> Option<T> {
        let value = self.unread.remove(name)?;
        let parsed = value.to_str().ok_or("it is not UTF-8").and_then(|text| parse(text.trim()));
        parsed.map_err(|why| self.ignore(name, why)).ok()
    }

    /// Reads an option of the exporter, whose variable for traces goes before the general one.
    pub fn read_option<T>(
        &mut self,
        option: &str,
        parse: impl Fn(&str) -> Result<T, &'static str>,
    ) -> Option<T> {
        let general = format!("OTEL_EXPORTER_OTLP_{option}");
        let Some(value) = self.read(&format!("OTEL_EXPORTER_OTLP_TRACES_{option}"), &parse) else {
            return self.read(&general, parse);
        };
        self.unread.remove(&general);
        Some(value)
    }

    pub fn is_set(&self, name: &str) -> bool {
        self.unread.contains_key(name)
    }

    /// Marks a variable as read. Returns true if it was set.
    pub fn discard(&mut self, name: &str) -> bool {
        self.unread.remove(name).is_some()
    }

    pub fn ignore(&mut self, name: &str, why: impl Display) {
        self.warnings.push(format!("{name} is ignored: {why}"));
    }

    /// Warns of all variables of OpenTelemetry that were not read.
    pub fn ignore_rest(&mut self, why: &str) {
        let is_ours = |name: &&str| name.starts_with("OTEL_");
        let names: Vec<_> = self.unread.keys().map(String::as_str).filter(is_ours).collect();
        if !names.is_empty() {
            let verb = if names.len() == 1 { "is" } else { "are" };
            self.warnings.push(format!("{} {verb} ignored: {why}", names.join(", ")));
        }
    }
}

pub fn text<T: for<'a> From<&'a str>>(value: &str) -> Result<T, &'static str> {
    Ok(value.into())
}

/// Reads one of some words, in any case.
pub fn word<T: Copy>(value: &str, words: &[(&str, T)]) -> Option<T> {
    words.iter().find(|(word, _)| word.eq_ignore_ascii_case(value)).map(|(_, meaning)| *meaning)
}

/// Reads `KEY=VALUE,KEY=VALUE` with percent-encoding.
pub fn pairs(list: &str) -> Result<Vec<(String, String)>, &'static str> {
    let wrong = "write KEY=VALUE,KEY=VALUE in UTF-8, and %2C for a comma in a value";
    let decode = |text: &str| Some(percent_decode_str(text.trim()).decode_utf8().ok()?.into());
    let pair = |entry: &str| {
        let (key, value) = entry.split_once('=').filter(|(key, _)| !key.trim().is_empty())?;
        Some((decode(key)?, decode(value)?))
    };
    let entries = list.split(',').filter(|entry| !entry.trim().is_empty());
    entries.map(|entry| pair(entry).ok_or(wrong)).collect()
}
