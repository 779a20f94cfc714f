//! The load of `ringway tune`: flags or a scenario.

use std::time::Duration;

use clap::Arg;
use ringway_measure::load::work::StorageLevel;
use ringway_measure::scenario::{Load, LoadFlags, Scenario};

use crate::failure::Failure;

/// A new server creates its log files during the first seconds of a load.
const STORED_WARMUP: Duration = Duration::from_secs(5);
const DURATION: &str = "2s";
/// Flags of `ringway load` that only make sense with an existing server.
const OF_OTHER_SERVERS: [&str; 4] = ["address", "token", "keep", "queue"];

/// Describes a flag of `ringway load` as `tune` uses it.
pub fn adapt(flag: Arg) -> Arg {
    let help = match flag.get_id().as_str() {
        id if id == "fit" || OF_OTHER_SERVERS.contains(&id) => {
            return flag.env(None::<&str>).hide(true);
        }
        "duration" => return flag.default_value(DURATION).help("How long to measure a run"),
        "warmup" => "How long to run before measuring [default: 1s, with --scratch 5s]",
        "connections" => "Connections in total [default: 16 for each shard with a queue]",
        "pipeline" => "Requests in flight on a connection [default: 4 to 64, by --batch]",
        "threads" => "Threads that drive the connections [default: one for each CPU]",
        "route" => "Whose queues a connection uses [default: own]",
        "cpus" => "CPUs of the load, like 8-11; shards prefer others [default: free cores]",
        _ => return flag,
    };
    flag.help(help).hide_default_value(true)
}

/// Returns the scenario with this name, or the flags as a scenario of one step.
pub fn read(flags: &LoadFlags, name: Option<&str>, is_stored: bool) -> Result<Scenario, Failure> {
    if let Some(flag) = OF_OTHER_SERVERS.iter().find(|flag| flags.given.contains_key(**flag)) {
        let sentence = format!("--{flag}: tune only uses servers that it starts and removes");
        return Err(Failure::usage(sentence, "`ringway load` drives a running server"));
    }
    let mut flags = flags.clone();
    flags.given.insert("fit".into(), true.into());
    if name.is_none() {
        flags.given.entry("duration").or_insert(DURATION.into());
    }
    let mut scenario = Scenario::read(name, &flags).map_err(wrong)?;
    scenario.about = name.map_or(scenario.about, |name| format!("the scenario {name}"));
    let is_on_disk = |it| matches!(it, Some(StorageLevel::Written | StorageLevel::Durable));
    if !is_stored && scenario.loads().any(|it| is_on_disk(it.work.level)) {
        let sentence = "--level: the servers keep their queues in memory";
        return Err(Failure::usage(sentence, "add --scratch DIR"));
    }
    for Load { settings, given, .. } in &mut scenario.steps[0].loads {
        if is_stored && !given.contains("warmup") {
            settings.warmup = STORED_WARMUP;
        }
    }
    Ok(scenario)
}

pub fn wrong(why: String) -> Failure {
    Failure::usage(why, "see `ringway tune --help`")
}
