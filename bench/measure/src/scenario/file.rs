//! Reads scenario files.
//!
//! ```toml
//! about = "One sentence."
//!
//! [all]                     # options of `ringway load` for all loads
//! connections = 20
//!
//! [[step]]                  # one step after the other, with options of their own
//! name = "usual"
//! rate = 10_000
//! at-most = { p99 = "5ms" } # a step that exceeds this fails
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use ringway_command::values;
use toml::{Table, Value};

use super::{Limits, Load, Scenario, Step};
use crate::load::settings::{Settings, WaitMode, read};

/// Scenarios that are part of the program.
const KNOWN: [(&str, &str); 7] = [
    ("ramp", include_str!("../../scenarios/ramp.toml")),
    ("spike", include_str!("../../scenarios/spike.toml")),
    ("soak", include_str!("../../scenarios/soak.toml")),
    ("fan-out", include_str!("../../scenarios/fan-out.toml")),
    ("slow-consumers", include_str!("../../scenarios/slow-consumers.toml")),
    ("mixed-sizes", include_str!("../../scenarios/mixed-sizes.toml")),
    ("failing-workers", include_str!("../../scenarios/failing-workers.toml")),
];

/// Options that a scenario cannot set: they are given to `ringway load` for the whole scenario.
const OF_THE_COMMAND: [&str; 2] = ["address", "token"];

/// The options that were set for a load, named as their flags.
pub type Given = BTreeSet<String>;

/// Returns the text of a scenario: one that is part of the program, or a file.
pub fn text(name: &str) -> Result<String, String> {
    if let Some((_, text)) = KNOWN.iter().find(|(known, _)| *known == name) {
        return Ok((*text).to_owned());
    }
    ringway_command::text::read(name.as_ref()).map_err(|error| {
        let names: Vec<_> = KNOWN.iter().map(|(name, _)| *name).collect();
        format!("{name}: {error}; scenarios without a file: {}", names.join(", "))
    })
}

/// Reads a scenario from its text.
pub fn parse(text: &str) -> Result<Scenario, String> {
    parse_with_given(text).map(|(scenario, _)| scenario)
}

/// Like [`parse`], and also returns the options that the text sets for each load of each step.
pub fn parse_with_given(text: &str) -> Result<(Scenario, Vec<Vec<Given>>), String> {
    let mut file = with_usual_names(values::file::table(text)?)?;
    refuse_ambiguous_points(text)?;
    let about = file.remove("about").map(|about| string("about", &about)).transpose()?;
    let all = match file.remove("all") {
        None => Table::new(),
        Some(Value::Table(all)) => all,
        Some(_) => return Err("'all' is a table: write [all]".to_owned()),
    };
    let steps = tables(&mut file, "step")?.ok_or("there is no step: write [[step]]")?;
    no_more(&file, "the file")?;
    let steps = steps.into_iter().enumerate().map(|(index, step)| {
        let number = index + 1;
        read_step(&all, step, number).map_err(|told| format!("step {number}: {told}"))
    });
    let (steps, given) = steps.collect::<Result<_, _>>()?;
    Ok((Scenario { about: about.unwrap_or_default(), steps }, given))
}

/// Writes all names as the flags have them: in lower case, and with `-` for `_`.
fn with_usual_names(table: Table) -> Result<Table, String> {
    fn within(value: Value) -> Result<Value, String> {
        match value {
            Value::Table(table) => with_usual_names(table).map(Value::Table),
            Value::Array(items) => {
                items.into_iter().map(within).collect::<Result<_, _>>().map(Value::Array)
            }
            value => Ok(value),
        }
    }
    let mut usual = Table::new();
    for (name, value) in table {
        if usual.insert(name.to_lowercase().replace('_', "-"), within(value)?).is_some() {
            return Err(format!("'{name}' is there twice, in different spellings"));
        }
    }
    Ok(usual)
}

/// Refuses `10.000`, which cannot be told from `10.0` after it was parsed.
fn refuse_ambiguous_points(text: &str) -> Result<(), String> {
    for (index, line) in text.lines().enumerate() {
        let setting = line.split('#').next().and_then(|setting| setting.split_once('='));
        if let Some((name, value)) = setting.map(|(name, value)| (name.trim(), value.trim()))
            && value.parse::<f64>().is_ok()
            && !name.ends_with("percent")
        {
            values::number(value).map_err(|why| format!("line {}: {name}: {why}", index + 1))?;
        }
    }
    Ok(())
}

fn read_step(all: &Table, mut step: Table, number: usize) -> Result<(Step, Vec<Given>), String> {
    let name = take_name(&mut step)?.unwrap_or_else(|| number.to_string());
    let grow = match step.remove("grow") {
        None => None,
        Some(factor) => Some(number_above("grow", &factor, 1.0)?),
    };
    let of_step = merged(all, &step);
    let loads = match tables(&mut step, "load")? {
        None => vec![Table::new()],
        Some(loads) => loads,
    };
    let of_step: Table = of_step.into_iter().filter(|(key, _)| key != "load").collect();
    let given = loads.iter().map(|it| of_step.keys().chain(it.keys()).cloned().collect()).collect();
    let is_alone = loads.len() == 1;
    let loads = loads.into_iter().enumerate().map(|(index, load)| {
        let prefix = format!("load-{}/{number}-{}/", std::process::id(), index + 1);
        read_load(merged(&of_step, &load), (index + 1, is_alone), prefix)
    });
    let loads = loads.collect::<Result<Vec<_>, _>>()?;
    if grow.is_some() && loads.iter().any(|load| load.settings.rate.is_none()) {
        return Err("'grow' needs a 'rate' to begin with".to_owned());
    }
    Ok((Step { name, grow, loads }, given))
}

fn read_load(
    mut options: Table,
    (number, is_alone): (usize, bool),
    prefix: String,
) -> Result<Load, String> {
    let name = take_name(&mut options)?;
    let name = name.unwrap_or_else(|| if is_alone { String::new() } else { number.to_string() });
    let limits = read_limits(&mut options)?;
    let flags = flags(&options)?;
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let mut settings: Settings = read(&flags).map_err(|error| {
        // The first paragraph has the fault, and the possible values.
        let told = error.to_string();
        let fault = told.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
        fault.lines().map(str::trim).collect::<Vec<_>>().join(" ")
    })?;
    if !options.contains_key("queue-prefix") {
        settings.queue_prefix = prefix;
    }
    if !is_alone && settings.wait == WaitMode::Auto {
        // Several threads that poll would take the CPU from each other.
        settings.wait = WaitMode::Block;
    }
    settings.check()?;
    Ok(Load { name, settings, limits })
}

/// Returns the flags of `ringway load` that these options stand for.
fn flags(options: &Table) -> Result<Vec<String>, String> {
    let (command, mut flags) = (Settings::augment_args(clap::Command::new("load")), Vec::new());
    for (key, value) in options {
        if OF_THE_COMMAND.contains(&key.as_str()) {
            return Err(format!("'{key}' is an option of the command, not of a scenario"));
        }
        let flag = command.get_arguments().find(|flag| flag.get_long() == Some(key));
        let is_on = match flag.map(|flag| flag.get_action().takes_values()) {
            // Reading the flags reports it.
            None => true,
            Some(true) if !value.is_bool() => {
                flags.push(format!("--{key}={}", string(key, value)?));
                continue;
            }
            Some(_) => {
                values::file::convert(value.clone()).map_err(|why| format!("{key}: {why}"))?
            }
        };
        flags.extend(is_on.then(|| format!("--{key}")));
    }
    Ok(flags)
}

fn read_limits(options: &mut Table) -> Result<Limits, String> {
    let mut limits = Limits::default();
    if let Some(rate) = options.remove("at-least") {
        limits.operations = Some(number_above("at-least", &rate, 0.0)?);
    }
    let Some(most) = options.remove("at-most") else { return Ok(limits) };
    let Value::Table(most) = most else {
        return Err("'at-most' is a table, like { p99 = \"5ms\", errors = 0 }".to_owned());
    };
    for (key, value) in &most {
        let time = || parse_time(key, value);
        match key.as_str() {
            "p50" => limits.p50 = Some(time()?),
            "p90" => limits.p90 = Some(time()?),
            "p99" => limits.p99 = Some(time()?),
            "p999" => limits.p999 = Some(time()?),
            "max" => limits.max = Some(time()?),
            "errors" => {
                let errors = values::file::convert(value.clone()).ok();
                limits.errors = errors.ok_or("'errors' is a number of messages")?;
            }
            _ => {
                return Err(format!("at-most knows p50, p90, p99, p999, max, errors, not '{key}'"));
            }
        }
    }
    Ok(limits)
}

/// The options of `base`, with those of `more` in their place.
fn merged(base: &Table, more: &Table) -> Table {
    let mut all = base.clone();
    all.extend(more.clone());
    all
}

fn take_name(table: &mut Table) -> Result<Option<String>, String> {
    table.remove("name").map(|name| string("name", &name)).transpose()
}

/// Removes a list of tables from a table.
fn tables(table: &mut Table, key: &str) -> Result<Option<Vec<Table>>, String> {
    let wrong = || format!("'{key}' is a list of tables: write [[{key}]]");
    let Some(value) = table.remove(key) else { return Ok(None) };
    let Value::Array(values) = value else { return Err(wrong()) };
    if values.is_empty() {
        return Err(wrong());
    }
    let tables = values.into_iter().map(|value| match value {
        Value::Table(table) => Ok(table),
        _ => Err(wrong()),
    });
    tables.collect::<Result<Vec<_>, _>>().map(Some)
}

fn no_more(table: &Table, place: &str) -> Result<(), String> {
    match table.keys().next() {
        Some(key) => Err(format!("{place} has an unknown key: '{key}'")),
        None => Ok(()),
    }
}

/// The text of a value, as it would follow a flag.
fn string(key: &str, value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Float(number) => Ok(number.to_string()),
        _ => Err(format!("'{key}' is a text or a number")),
    }
}

fn number_above(key: &str, value: &Value, least: f64) -> Result<f64, String> {
    let number = values::number(&string(key, value)?).map_err(|why| format!("{key}: {why}"))?;
    (number > least).then_some(number).ok_or_else(|| format!("'{key}' is a number above {least}"))
}

fn parse_time(key: &str, value: &Value) -> Result<Duration, String> {
    let wrong = |_| format!("'{key}' is a time, like \"5ms\"");
    string(key, value).and_then(|text| values::duration(&text).map_err(wrong))
}
