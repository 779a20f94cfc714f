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

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use ringway_command::text::{decode, several};
use ringway_command::values;
use toml::{Table, Value};

use super::{Limits, Load, LoadFlags, Scenario, Step};
use crate::load::settings::{MESSAGE_BYTES_MAX, Operation, Settings, WaitMode, read};

/// Scenarios that are part of the program.
const KNOWN: [(&str, &str); 10] = [
    ("ramp", include_str!("../../scenarios/ramp.toml")),
    ("spike", include_str!("../../scenarios/spike.toml")),
    ("soak", include_str!("../../scenarios/soak.toml")),
    ("fan-out", include_str!("../../scenarios/fan-out.toml")),
    ("slow-consumers", include_str!("../../scenarios/slow-consumers.toml")),
    ("mixed-sizes", include_str!("../../scenarios/mixed-sizes.toml")),
    ("failing-workers", include_str!("../../scenarios/failing-workers.toml")),
    ("backlog", include_str!("../../scenarios/backlog.toml")),
    ("large-messages", include_str!("../../scenarios/large-messages.toml")),
    ("many-clients", include_str!("../../scenarios/many-clients.toml")),
];

/// Options that a scenario cannot set: they are given to `ringway load` for the whole scenario.
const OF_THE_COMMAND: [&str; 2] = ["address", "token"];

/// Options of which a load has one.
const PAYLOADS: [&str; 3] = ["size", "payload-file", "payload-lines"];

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
    Reader::default().scenario(text)
}

impl Scenario {
    /// Returns the scenario with this name, whose options the flags replace. Without a name, the
    /// flags are its only step.
    pub fn read(name: Option<&str>, flags: &LoadFlags) -> Result<Self, String> {
        let mut reader = Reader {
            flags: flags.given.clone(),
            limits: flags.limits.read()?,
            ..Reader::default()
        };
        reader.flags.retain(|key, _| !OF_THE_COMMAND.contains(&key));
        if let Some(name) = name {
            reader.folder = Path::new(name).with_file_name("");
            return reader
                .scenario(&text(name)?)
                .map_err(|why| format!("the scenario {name}: {why}"));
        }
        let load = reader.load(Table::new(), &Limits::default(), "", true)?;
        let (it, messages) = (&load.settings, several(load.settings.batch.into(), "message"));
        let about = format!("{}, {messages} of {} B a request", it.operation, it.size);
        let steps = vec![Step { name: String::new(), grow: None, loads: vec![load] }];
        Ok(Self { about, steps, warnings: Vec::new() })
    }
}

/// What all loads of a scenario have in common.
#[derive(Default)]
struct Reader {
    /// The options and the limits of the command line.
    flags: Table,
    limits: Limits,
    /// Where the files are that the scenario names.
    folder: PathBuf,
    /// By their file, and whether they are its lines. A pipe can be read only once.
    payloads: BTreeMap<(PathBuf, bool), Arc<Vec<Vec<u8>>>>,
    warnings: Vec<String>,
}

impl Reader {
    fn scenario(mut self, text: &str) -> Result<Scenario, String> {
        let mut file = with_usual_names(values::file::table(text)?)?;
        refuse_ambiguous_points(text)?;
        let about = file.remove("about").map(|about| string("about", &about)).transpose()?;
        let mut all = match file.remove("all") {
            None => Table::new(),
            Some(Value::Table(all)) => all,
            Some(_) => return Err("'all' is a table: write [all]".to_owned()),
        };
        let limits = Limits::take(&mut all).map_err(|why| format!("[all]: {why}"))?;
        let steps = tables(&mut file, "step")?.ok_or("there is no step: write [[step]]")?;
        if let Some(key) = file.keys().next() {
            return Err(format!("the file has an unknown key: '{key}'"));
        }
        let steps = (1..).zip(steps).map(|(number, step)| {
            self.step(&all, &limits, step, number).map_err(|why| format!("step {number}: {why}"))
        });
        let steps = steps.collect::<Result<_, _>>()?;
        Ok(Scenario { about: about.unwrap_or_default(), steps, warnings: self.warnings })
    }

    fn step(
        &mut self,
        all: &Table,
        of_all: &Limits,
        mut step: Table,
        number: usize,
    ) -> Result<Step, String> {
        let name = take_name(&mut step)?.unwrap_or_else(|| number.to_string());
        let grow =
            step.remove("grow").map(|factor| number_above("grow", &factor, 1.0)).transpose()?;
        let of_step = Limits::take(&mut step)?;
        let tables = tables(&mut step, "load")?.unwrap_or_else(|| vec![Table::new()]);
        let (step, is_alone, mut loads) = (merged(all, &step), tables.len() == 1, Vec::new());
        for (position, mut options) in (1..).zip(tables) {
            let own = Limits::take(&mut options)?.or(&of_step).or(of_all);
            if own.and(of_all) != own {
                self.warnings.push(format!(
                    "{name}: a limit is looser than that of [all], which still holds"
                ));
            }
            let mut options = merged(&step, &options);
            let name = take_name(&mut options)?.or((!is_alone).then(|| position.to_string()));
            let load =
                self.load(options, &own.and(of_all), &format!("{number}-{position}/"), is_alone)?;
            loads.push(Load { name: name.unwrap_or_default(), ..load });
        }
        if grow.is_some() && loads.iter().any(|load| load.settings.rate.is_none()) {
            return Err("'grow' needs a 'rate' to begin with".to_owned());
        }
        Ok(Step { name, grow, loads })
    }

    /// `place` tells the load's queues from those of the other loads.
    fn load(
        &mut self,
        mut options: Table,
        limits: &Limits,
        place: &str,
        is_alone: bool,
    ) -> Result<Load, String> {
        for (key, path) in options.iter_mut().filter(|(key, _)| key.starts_with("payload-")) {
            *path = self.folder.join(string(key, path)?).display().to_string().into();
        }
        let has_prefix =
            options.contains_key("queue-prefix") && !self.flags.contains_key("queue-prefix");
        let mut options = merged(&options, &self.flags);
        if options.contains_key("queue") {
            options.entry("op").or_insert("put".into());
        }
        let flags = flags(&options)?;
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let mut it: Settings = read(&flags).map_err(|error| {
            // The first paragraph has the fault, and the possible values.
            let told = error.to_string();
            let fault = told.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
            fault.lines().map(str::trim).collect::<Vec<_>>().join(" ")
        })?;
        if it.keep_backlog {
            it.ends_when_empty = is_alone && it.operation == Operation::Take;
            // A warm-up would change the backlog without being seen.
            it.warmup = if options.contains_key("warmup") { it.warmup } else { Duration::ZERO };
        } else if !has_prefix {
            it.queue_prefix += place;
        }
        if !is_alone && it.wait == WaitMode::Auto {
            // Several threads that poll would take the CPU from each other.
            it.wait = WaitMode::Block;
        }
        if let Some(path) = it.payload_lines.as_ref().or(it.payload_file.as_ref()) {
            let payloads = self.payloads(path, it.payload_lines.is_some());
            it.use_payloads(payloads.map_err(|why| format!("{}: {why}", path.display()))?);
        }
        let (given, limits) = (options.keys().cloned().collect(), self.limits.or(limits));
        if limits.backlog.is_some() && !it.has_backlog() {
            return Err("a limit for the backlog needs --queue or --keep-backlog".to_owned());
        }
        let mut load = Load { name: String::new(), settings: it, given, limits };
        if !load.settings.fit {
            if load.settings.is_long() {
                load.limit_in_flight(1, u64::MAX);
            }
            load.settings.check()?;
        }
        Ok(load)
    }

    fn payloads(&mut self, path: &Path, are_lines: bool) -> Result<Arc<Vec<Vec<u8>>>, String> {
        let (key, mut bytes) = ((path.to_owned(), are_lines), Vec::new());
        if let Some(known) = self.payloads.get(&key) {
            return Ok(Arc::clone(known));
        }
        let file = std::fs::File::open(path).map(|it| it.take(MESSAGE_BYTES_MAX as u64 + 1));
        if file.and_then(|mut it| it.read_to_end(&mut bytes)).map_err(|it| it.to_string())?
            > MESSAGE_BYTES_MAX
        {
            return Err(format!("it has more than {} MiB", MESSAGE_BYTES_MAX >> 20));
        }
        let mut all = vec![bytes];
        if are_lines {
            let text =
                decode(all.remove(0)).ok_or("it is not UTF-8: use --payload-file for bytes")?;
            all.extend(text.split(['\n', '\r']).filter(|it| !it.trim().is_empty()).map(Vec::from));
        }
        if all.iter().all(Vec::is_empty) {
            return Err("it has no payload".to_owned());
        }
        Ok(Arc::clone(self.payloads.entry(key).or_insert(all.into())))
    }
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

/// The options of `base`, with those of `more` in their place.
fn merged(base: &Table, more: &Table) -> Table {
    let mut all = base.clone();
    if PAYLOADS.iter().any(|key| more.contains_key(*key)) {
        all.retain(|key, _| !PAYLOADS.contains(&key));
    }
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

/// The text of a value, as it would follow a flag.
pub(super) fn string(key: &str, value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Float(number) => Ok(number.to_string()),
        Value::Array(items) => {
            Ok(items.iter().map(|it| string(key, it)).collect::<Result<Vec<_>, _>>()?.join(","))
        }
        _ => Err(format!("'{key}' is a text or a number")),
    }
}

fn number_above(key: &str, value: &Value, least: f64) -> Result<f64, String> {
    let number = values::number(&string(key, value)?).map_err(|why| format!("{key}: {why}"))?;
    (number > least).then_some(number).ok_or_else(|| format!("'{key}' is a number above {least}"))
}
