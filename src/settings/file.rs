//! The configuration file: TOML as people write it becomes a table of settings.
//!
//! A value may have another form than the default's if it is clear: `"10000"` for a number, `"yes"`
//! for `true`, a list of CPUs. An error names the file, the line, the setting and what to write.

use std::path::Path;

use toml::{Table, Value};

use super::Settings;
use crate::failure::Failure;
use crate::text;
use crate::values::file::{self, line_of};

const ALL_NAMES: &str = "`ringway serve --print-config` lists all settings";

/// Reads the settings that a file names.
pub fn read(path: &Path) -> Result<Table, Failure> {
    let text = text::read(path).map_err(|error| {
        Failure::usage(
            format!("cannot read the configuration file {}: {error}", path.display()),
            "give the path of a readable TOML file to --config",
        )
    })?;
    parse(&text, &path.display().to_string())
}

/// The settings of a file's text; `file` is its name in errors.
pub fn parse(text: &str, file: &str) -> Result<Table, Failure> {
    let table = file::table(text).map_err(|why| {
        let sentence = format!("{file}, {why}");
        Failure::usage(sentence, "write one `name = value` a line, and quote texts")
    })?;
    let known = Table::try_from(Settings::default()).expect("plain values");
    let mut settings = Table::new();
    for (key, value) in table {
        let name = key.to_lowercase().replace('-', "_");
        let place = format!("{file}, line {}: {key}", line_of(text, &[&key]));
        let value = fit(&name, value).map_err(|sentence| match sentence {
            None => Failure::usage(format!("{place} is not a setting"), ALL_NAMES),
            Some(sentence) => {
                let default = known.get(&name).map(|value| format!(", such as {value}"));
                let form = format!("write a value like the default{}", default.unwrap_or_default());
                Failure::usage(format!("{place}: {sentence}"), form)
            }
        })?;
        if settings.insert(name, value).is_some() {
            return Err(Failure::usage(format!("{place} is there twice"), "remove one of them"));
        }
    }
    Ok(settings)
}

/// The form of a value that its setting takes. The error is what is wrong with the value, or `None`
/// if there is no such setting.
fn fit(name: &str, value: Value) -> Result<Value, Option<String>> {
    let mut wrong = None;
    for form in forms(value) {
        let alone = Table::from_iter([(name.to_owned(), form.clone())]);
        match file::convert::<Settings>(alone.into()) {
            Ok(_) => return Ok(form),
            Err(error) if error.sentence.starts_with("unknown field") => return Err(None),
            Err(error) => _ = wrong.get_or_insert(error.sentence),
        }
    }
    Err(wrong)
}

/// A value, and what else it may mean.
fn forms(value: Value) -> Vec<Value> {
    let mut forms = vec![value.clone()];
    if let Value::Array(items) = value {
        let texts: Vec<_> = (items.iter())
            .map(|item| item.as_str().map_or_else(|| item.to_string(), str::to_owned))
            .collect();
        forms.extend([",", " "].map(|between| Value::String(texts.join(between))));
    }
    forms
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Settings, Failure> {
        parse(text, "plane.toml").map(|table| file::convert(table.into()).expect("each value fits"))
    }

    #[test]
    fn values_in_another_form_mean_what_they_say() {
        for (written, plain) in [
            ("connections_max = '20_000'", "connections_max = 20000"),
            ("insecure = 'Yes'", "insecure = true"),
            ("http = 'off'", "http = false"),
            ("cpus = [0, 2]", "cpus = '0,2'"),
            ("quota = ['a=1,1MiB', 'b=2,0']", "quota = 'a=1,1MiB b=2,0'"),
            ("Pin-Shards = 'No'", "pin_shards = false"),
            ("shards = 'AUTO'\r\n", "shards = 'auto'"),
            ("memory = 268435456", "memory = '256MiB'"),
            ("drain = '10 Sec'", "drain = '10s'"),
            ("token = 12345", "token = '12345'"),
        ] {
            let failure = |failure| format!("{written}: {failure:?}");
            let written = read(written).map_err(failure).expect("it is clear");
            assert_eq!(written, read(plain).expect(plain));
        }
    }

    #[test]
    fn an_error_names_the_line_the_setting_and_the_remedy() {
        for (text, parts) in [
            ("http = true\nconnections_max = 'many'", ["line 2", "connections_max", "10000"]),
            ("\n\nheartbeat = 30", ["line 3", "heartbeat", "'30' is not a duration"]),
            ("shard = 3", ["line 1", "shard is not a setting", "--print-config"]),
            ("http = true\n[server]\nshards = 3", ["line 2", "server", "--print-config"]),
            ("insecure = 'perhaps'", ["line 1", "insecure", "false"]),
            ("shards = 1\nShards = 2", ["line", "hards", "twice"]),
            ("http = true\nlisten = localhost", ["line 2", "not TOML", "quote"]),
        ] {
            let failure = format!("{:?}", read(text).expect_err(text));
            assert!(parts.iter().all(|part| failure.contains(part)), "{text}: {failure}");
        }
    }
}
