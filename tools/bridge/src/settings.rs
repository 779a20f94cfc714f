//! The command line, and the file that describes several bridges.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, Parser, Subcommand};
use ringway_client::Options;
use ringway_command::connect::ServerArguments;
use ringway_command::failure::Failure;
use ringway_command::logging::Format;
use ringway_command::{text, values};
use serde::Deserialize;

use crate::place::{Place, check_characters, is_name};

/// Where the program shows what the bridges do.
const HTTP: &str = "127.0.0.1:7317";

const EXAMPLES: &str = "\
Examples:
  ringway-bridge --from queue:orders --to nats://localhost/orders.eu
  ringway-bridge --from kafka://localhost/orders --to queue:orders
  ringway-bridge --config bridges.toml
  ringway-bridge ls

docs/bridges.md describes the file, and what can be lost or repeated.";

#[derive(Parser)]
#[command(name = "ringway-bridge", version, after_help = EXAMPLES)]
#[command(about = "Copies messages between Ringway's queues and NATS or Kafka")]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
struct Arguments {
    #[command(subcommand)]
    verb: Option<Verb>,

    #[command(flatten)]
    one: OneBridge,

    /// File with several bridges, in place of --from and --to
    #[arg(long, value_name = "FILE", conflicts_with_all = ["from", "to", "group", "set"])]
    config: Option<PathBuf>,

    #[command(flatten)]
    server: ServerArguments,

    /// Where to serve /readyz, /metrics and what `ls` shows; "none" for nowhere
    #[arg(long, value_name = "HOST:PORT", env = "RINGWAY_BRIDGE_HTTP", default_value = HTTP)]
    http: String,

    /// How to write the log: text, json, or auto for text on a terminal
    #[arg(long, value_name = "FORMAT", default_value = "auto")]
    log_format: String,

    /// End when stdin ends, as the workers of `ringway work` have to
    #[arg(long)]
    until_stdin_ends: bool,
}

// These are parsed later, because clap would print a wrong value with its password.
#[derive(Args)]
struct OneBridge {
    /// Source: queue:NAME, nats://HOST/SUBJECT, nats-core://HOST/SUBJECT or kafka://HOST/TOPIC
    #[arg(long, value_name = "PLACE", requires = "to", required_unless_present = "config")]
    from: Option<String>,

    /// Target, in the same forms; one of both is a queue
    #[arg(long, value_name = "PLACE", requires = "from")]
    to: Option<String>,

    /// Group of consumers that reads the source; named after both sides by default
    #[arg(long, value_name = "NAME")]
    group: Option<String>,

    /// Setting of the connection to NATS or Kafka; can be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    set: Vec<String>,
}

#[derive(Subcommand)]
enum Verb {
    /// Show rate, lag and last error of each bridge; exits with 1 if one is stalled
    Ls {
        /// Where the program with the bridges serves HTTP
        #[arg(long, value_name = "HOST:PORT", env = "RINGWAY_BRIDGE_HTTP", default_value = HTTP)]
        http: String,
        /// Print one JSON document
        #[arg(long)]
        json: bool,
    },
}

/// What the program has to do.
pub enum Command {
    Run(Run),
    List { address: String, json: bool },
}

/// Bridges to run.
pub struct Run {
    pub bridges: Vec<Bridge>,
    pub http: Http,
    pub log: Format,
    pub until_stdin_ends: bool,
}

/// Where to serve HTTP.
pub enum Http {
    Nowhere,
    /// Here, or on any free port if another program has this one.
    Usual(String),
    Exactly(String),
}

/// One bridge.
#[derive(Clone, Debug)]
pub struct Bridge {
    pub name: String,
    pub from: Place,
    pub to: Place,
    /// The group of consumers that reads the source.
    pub group: String,
    /// Settings of the connection to NATS or Kafka.
    pub set: BTreeMap<String, String>,
    /// The address of Ringway's server, and the options of its client.
    pub server: (String, Options),
}

/// Reads both sides of a bridge, whose settings have these names.
fn places(from: (&str, &str), to: (&str, &str)) -> Result<(Place, Place), String> {
    let read = |(name, text): (&str, &str)| text.parse().map_err(|why| format!("{name}: {why}"));
    Ok((read(from)?, read(to)?))
}

fn setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("--set: write NAME=VALUE")?;
    Ok((name.trim().to_owned(), value.to_owned()))
}

/// A bridge in the file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "the table of a bridge")]
struct Entry {
    from: String,
    to: String,
    group: Option<String>,
    #[serde(default)]
    set: toml::Table,
}

/// Reads the command line, the environment and the file.
pub fn read() -> Result<Command, Failure> {
    let arguments = Arguments::parse();
    if let Some(Verb::Ls { http, json }) = arguments.verb {
        return Ok(Command::List { address: http, json });
    }
    let ServerArguments { address, token, connect } = &arguments.server;
    let server = (address.clone(), connect.options(address, token)?);
    let OneBridge { from, to, group, set } = arguments.one;
    let bridges = match (from, to, &arguments.config) {
        (Some(from), Some(to), _) => {
            let bridge = places(("--from", &from), ("--to", &to)).and_then(|(from, to)| {
                let set = set.iter().map(|text| setting(text)).collect::<Result<_, _>>()?;
                Bridge::new(default_name(&from, &to), (from, to), group, set, &server)
            });
            vec![bridge.map_err(|why| Failure::usage(why, "docs/bridges.md has examples"))?]
        }
        (_, _, Some(path)) => read_file(path, &server)?,
        _ => unreachable!("the parser asks for either"),
    };
    let http = match arguments.http {
        none if none.eq_ignore_ascii_case("none") => Http::Nowhere,
        usual if usual == HTTP => Http::Usual(usual),
        other => Http::Exactly(other),
    };
    let log = Format::read(&arguments.log_format)?;
    let until_stdin_ends = arguments.until_stdin_ends;
    Ok(Command::Run(Run { bridges, http, log, until_stdin_ends }))
}

fn read_file(path: &Path, server: &(String, Options)) -> Result<Vec<Bridge>, Failure> {
    let read = text::read(path).map_err(|error| error.to_string());
    read.and_then(|text| parse(&text, server)).map_err(|why| {
        let sentence = format!("{}: {why}", path.display());
        Failure::usage(sentence, "docs/bridges.md describes the file")
    })
}

fn parse(text: &str, server: &(String, Options)) -> Result<Vec<Bridge>, String> {
    let entries: BTreeMap<String, Entry> =
        toml::from_str(text).map_err(|error| explain(text, &error))?;
    if entries.is_empty() {
        return Err("it has no bridge".to_owned());
    }
    let bridge = |(name, entry): (String, Entry)| {
        let mut set = BTreeMap::new();
        flatten("", &entry.set, &mut set);
        check_characters(&name).map_err(|why| format!("the name {name:?}: {why}"))?;
        let sides = places(("from", &entry.from), ("to", &entry.to));
        let sides = sides.map_err(|why| format!("{name}.{why}"))?;
        Bridge::new(name, sides, entry.group, set, server)
    };
    entries.into_iter().map(bridge).collect()
}

/// Names the line and the setting of an error. TOML's own text quotes the line with its password.
fn explain(text: &str, error: &toml::de::Error) -> String {
    let before = text.get(..error.span().map_or(0, |span| span.start)).unwrap_or_default();
    let number = before.matches('\n').count();
    let line = text.lines().nth(number).unwrap_or_default();
    let name = line.split_once('=').map(|(name, _)| name.trim()).filter(|name| is_name(name));
    let name = name.map(|name| format!(", {name}")).unwrap_or_default();
    let why = values::lookalike(line).map(|name| format!("it has {name}"));
    let why = why.unwrap_or_else(|| match error.message() {
        // Such a message repeats the value.
        text if text.starts_with("invalid type: string") => {
            format!("expected {}", text.rsplit("expected ").next().unwrap_or_default())
        }
        text => text.to_owned(),
    });
    format!("line {}{name}: {why}", number + 1)
}

/// Writes a number as librdkafka reads it: of `1e4`, `1M` or `30s` it would take the first digits.
fn read_setting(name: &str, value: &str) -> Result<String, String> {
    check_characters(name)?;
    let is_secret = ["password", "secret", "token", "pem", "passphrase", "oauthbearer.config"];
    if is_secret.iter().any(|ending| name.ends_with(ending)) {
        return Ok(value.to_owned());
    }
    check_characters(&value.replace(['\n', '\r', '\t'], " "))?;
    let unit = name.split('.').find_map(|word| match word {
        "ms" => Some("milliseconds"),
        "seconds" => Some("seconds"),
        "bytes" | "size" => Some("bytes"),
        "kbytes" => Some("kilobytes"),
        "messages" | "retries" | "flight" => Some("items"),
        _ => None,
    });
    let is_fraction = matches!(name, "linger.ms" | "queue.buffering.max.ms");
    let is_number =
        value.trim().parse::<i64>().is_ok() || is_fraction && value.trim().parse::<f64>().is_ok();
    match unit {
        Some(unit) if !is_number => match values::count(value) {
            Ok(number) => Ok(number.to_string()),
            Err(_) => Err(format!("write a plain number of {unit}, not '{value}'")),
        },
        _ => Ok(value.to_owned()),
    }
}

/// Names settings as Kafka does: TOML reads `security.protocol` as a table with an entry.
fn flatten(prefix: &str, table: &toml::Table, set: &mut BTreeMap<String, String>) {
    for (name, value) in table {
        let name = format!("{prefix}{name}");
        match value {
            toml::Value::Table(table) => flatten(&format!("{name}."), table, set),
            toml::Value::String(text) => _ = set.insert(name, text.clone()),
            value => _ = set.insert(name, value.to_string()),
        }
    }
}

/// Names a bridge, and its group, after its sides, so that two bridges of one queue do not share
/// its messages.
fn default_name(from: &Place, to: &Place) -> String {
    let name = format!("{}-to-{}", from.short(), to.short());
    let valid = |it: char| if it.is_ascii_alphanumeric() || "._-/".contains(it) { it } else { '_' };
    name.chars().map(valid).take(240).collect()
}

impl Bridge {
    fn new(
        name: String,
        (from, to): (Place, Place),
        group: Option<String>,
        mut set: BTreeMap<String, String>,
        server: &(String, Options),
    ) -> Result<Self, String> {
        let is_queue = |place: &Place| matches!(place, Place::Queue(_));
        if is_queue(&from) == is_queue(&to) {
            return Err(format!("{name}: one side has to be a queue, and not both: {from}, {to}"));
        }
        if let Place::Nats { subject, .. } = &to
            && subject.split('.').any(|token| token == "*" || token == ">")
        {
            return Err(format!("{name}: messages need one subject, not the pattern '{subject}'"));
        }
        for (setting, value) in &mut set {
            *value =
                read_setting(setting, value).map_err(|why| format!("{name}: {setting}: {why}"))?;
        }
        // Of a queue, such a group gets messages with the same key together, and in order.
        let ending = if is_queue(&from) { ".unkeyed" } else { "" };
        let group = group.unwrap_or_else(|| format!("{name}{ending}"));
        check_characters(&group).map_err(|why| format!("{name}: group: {why}"))?;
        if is_queue(&from) && !is_name(&group) {
            let rule = "use letters, digits, '.', '_', '-' or '/'";
            return Err(format!("{name}: no group can be called '{group}': {rule}"));
        }
        Ok(Self { name, from, to, group, set, server: server.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_in_the_documentation_are_valid() {
        let page = include_str!("../../../docs/bridges.md");
        let files = page.split("\n```toml\n").skip(1).map(|rest| rest.split("```").next().unwrap());
        let mut names = Vec::new();
        for text in files {
            names.extend(parse(text, &(String::new(), Options::default())).unwrap());
        }
        let names: Vec<_> = names.iter().map(|bridge| (&*bridge.group, bridge.set.len())).collect();
        assert_eq!(names, [("ringway", 0), ("orders-to-kafka.unkeyed", 0), ("payments", 4)]);
    }

    #[test]
    fn settings_have_the_names_of_kafka() {
        let table = "security.protocol = 'ssl'\nlinger.ms = 5\n'a.b' = true".parse().unwrap();
        let mut set = BTreeMap::new();
        flatten("", &table, &mut set);
        let set: Vec<_> = set.iter().map(|(name, value)| (&**name, &**value)).collect();
        assert_eq!(set, [("a.b", "true"), ("linger.ms", "5"), ("security.protocol", "ssl")]);
    }

    #[test]
    fn numbers_are_written_as_everywhere() {
        let read = |value| read_setting("fetch.wait.max.ms", value).ok();
        for value in ["10000", "10_000", "1e4", "10000.0"] {
            assert_eq!(read(value).as_deref(), Some("10000"));
        }
        assert_eq!([read("1M"), read("30s"), read("1,000"), read("1.5")], [const { None }; 4]);
    }

    #[test]
    fn two_bridges_of_a_queue_have_two_groups() {
        let [queue, one, two] = ["queue:a", "nats://h/x.*", "kafka://h/x"].map(|it| it.parse());
        let queue = queue.unwrap();
        assert_eq!(default_name(&queue, &one.unwrap()), "a-to-nats-x._");
        assert_eq!(default_name(&queue, &two.unwrap()), "a-to-kafka-x");
    }
}
