//! The load of `ringway tune`: flags or a scenario, and its size for each number of shards.
//!
//! Options that were given stay as they are. The others are chosen so that every shard has work.

use std::time::Duration;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use ringway_measure::load::settings::{Operation, Route, Settings, WaitMode};
use ringway_measure::load::work::StorageLevel;
use ringway_measure::runner::division::Division;
use ringway_measure::scenario::{self, Given, Limits, Load, Scenario, Step};
use ringway_shards::machine::memory_use::host_or_group_bytes;

use crate::demo::pipeline_for;
use crate::failure::Failure;
use crate::text::several;

/// Connections for each shard that has a queue.
const CONNECTIONS_PER_SHARD: usize = 16;
/// A new server creates its log files during the first seconds of a load.
const STORED_WARMUP: Duration = Duration::from_secs(5);
/// Most bytes in all queues of a load that only fills them, and the least bound of one.
const FILLED_BYTES_MAX: u64 = 4 << 30;
const QUEUE_BYTES_MIN: u64 = 4 << 20;
/// The messages in flight may have this fraction of the memory. The load and the server each hold
/// them several times.
const IN_FLIGHT_DIVISOR: u64 = 32;
/// Flags of `ringway load` that only make sense with an existing server.
const OF_OTHER_SERVERS: [&str; 3] = ["address", "token", "keep"];
/// The flags that may accompany a scenario.
const TIMES: [&str; 2] = ["duration", "warmup"];

/// The flags of `ringway load`, without their variables of the environment.
pub struct LoadFlags {
    settings: Settings,
    given: Given,
}

impl Args for LoadFlags {
    fn augment_args(command: Command) -> Command {
        Settings::augment_args(command).mut_args(|flag| {
            let help = match flag.get_id().as_str() {
                id if OF_OTHER_SERVERS.contains(&id) => return flag.env(None::<&str>).hide(true),
                "duration" => return flag.default_value("2s").help("How long to measure a run"),
                "warmup" => "How long to run before measuring [default: 1s, with --scratch 5s]",
                "connections" => "Connections in total [default: 16 for each shard with a queue]",
                "pipeline" => "Requests in flight on a connection [default: 4 to 64, by --batch]",
                "threads" => "Threads that drive the connections [default: one for each CPU]",
                "route" => "Whose queues a connection uses [default: own]",
                "cpus" => "CPUs of the load, like 8-11; shards prefer others [default: free cores]",
                _ => return flag,
            };
            flag.help(help).hide_default_value(true)
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for LoadFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let is_given = |flag: &&Arg| {
            matches.value_source(flag.get_id().as_str()) == Some(ValueSource::CommandLine)
        };
        let all = Settings::augment_args(Command::new("load"));
        let given = all.get_arguments().filter(is_given).filter_map(Arg::get_long);
        let given = given.map(str::to_owned).collect();
        Ok(Self { settings: Settings::from_arg_matches(matches)?, given })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| *self = new)
    }
}

/// A scenario, or flags as a scenario of one step.
pub struct Workload {
    scenario: Scenario,
    /// The options that were given for each load of each step.
    given: Vec<Vec<Given>>,
    /// The free bytes of the disk, if the queues are stored.
    free_bytes: Option<u64>,
}

impl Workload {
    pub fn read(
        flags: &LoadFlags,
        name: Option<&str>,
        free_bytes: Option<u64>,
    ) -> Result<Self, Failure> {
        if let Some(flag) = OF_OTHER_SERVERS.iter().find(|flag| flags.given.contains(**flag)) {
            let sentence = format!("--{flag}: tune only uses servers that it starts and removes");
            return Err(Failure::usage(sentence, "`ringway load` drives a running server"));
        }
        let (mut scenario, given) = match name {
            Some(name) => read_scenario(name, flags)?,
            None => (single_step(&flags.settings), vec![vec![flags.given.clone()]]),
        };
        for (at, step) in scenario.steps.iter_mut().enumerate() {
            for (Load { settings, .. }, given) in step.loads.iter_mut().zip(&given[at]) {
                let level = settings.work.level;
                if free_bytes.is_none()
                    && let Some(StorageLevel::Written | StorageLevel::Durable) = level
                {
                    let sentence = "--level: the servers keep their queues in memory";
                    return Err(Failure::usage(sentence, "add --scratch DIR"));
                }
                if flags.given.contains("duration") {
                    settings.duration = flags.settings.duration;
                }
                if flags.given.contains("warmup") {
                    settings.warmup = flags.settings.warmup;
                } else if free_bytes.is_some() && at == 0 && !given.contains("warmup") {
                    settings.warmup = STORED_WARMUP;
                }
            }
        }
        Ok(Self { scenario, given, free_bytes })
    }

    /// Describes it in a sentence.
    pub fn about(&self) -> &str {
        &self.scenario.about
    }

    /// Returns the least time of one run.
    pub fn time(&self) -> Duration {
        let of_load = |load: &Load| load.settings.warmup + load.settings.duration;
        self.scenario.steps.iter().filter_map(|step| step.loads.iter().map(of_load).max()).sum()
    }

    /// Returns the CPUs that any load has asked for.
    pub fn named_cpus(&self) -> Vec<usize> {
        let loads = self.scenario.steps.iter().flat_map(|step| &step.loads);
        loads.flat_map(|load| load.settings.cpus.clone()).collect()
    }

    /// Returns the steps for a server with this division of the CPUs.
    pub fn fitted(&self, division: &Division) -> Result<Vec<Step>, Failure> {
        let mut steps = self.scenario.steps.clone();
        for (step, given) in steps.iter_mut().zip(&self.given) {
            let loads = step.loads.len();
            for (at, Load { settings, .. }) in step.loads.iter_mut().enumerate() {
                if settings.cpus.is_empty() {
                    // Loads that run at the same time take the CPUs in turn.
                    let own = division.load.iter().skip(at % division.load.len()).step_by(loads);
                    settings.cpus = own.copied().collect();
                }
                // Polling would use up a quota, or delay the server's threads that write files.
                if settings.wait == WaitMode::Auto
                    && (self.free_bytes.is_some() || division.is_crowded())
                {
                    settings.wait = WaitMode::Block;
                }
                let memory_bytes = host_or_group_bytes().unwrap_or(u64::MAX) / loads as u64;
                fit(settings, &given[at], division.shards, memory_bytes);
                if let Some(free_bytes) = self.free_bytes
                    && !given[at].contains("queue-bytes")
                    && matches!(settings.operation, Operation::Put | Operation::Take)
                {
                    // The logs take several times the bytes of the queues.
                    let share = free_bytes / 16 / (loads * settings.queues) as u64;
                    settings.queue_bytes = settings.queue_bytes.min(share.max(QUEUE_BYTES_MIN));
                }
                settings.check().map_err(|why| Failure::usage(why, "see `ringway tune --help`"))?;
            }
        }
        Ok(steps)
    }
}

fn read_scenario(name: &str, flags: &LoadFlags) -> Result<(Scenario, Vec<Vec<Given>>), Failure> {
    if let Some(flag) = flags.given.iter().find(|flag| !TIMES.contains(&flag.as_str())) {
        let sentence = format!("--{flag} cannot be used with --scenario");
        return Err(Failure::usage(sentence, "set it in the file of the scenario"));
    }
    let wrong = |why| Failure::usage(why, "`ringway load --scenario spike --show` prints one");
    let text = scenario::text(name).map_err(wrong)?;
    let (scenario, given) = scenario::parse_with_given(&text)
        .map_err(|why| wrong(format!("the scenario {name}: {why}")))?;
    Ok((Scenario { about: format!("the scenario {name}"), ..scenario }, given))
}

fn single_step(settings: &Settings) -> Scenario {
    let messages = several(settings.batch.into(), "message");
    let about = format!("{}, {messages} of {} B a request", settings.operation, settings.size);
    let load = Load { name: String::new(), settings: settings.clone(), limits: Limits::default() };
    Scenario { about, steps: vec![Step { name: String::new(), grow: None, loads: vec![load] }] }
}

/// Chooses the options that were not given.
fn fit(load: &mut Settings, given: &Given, shards: usize, memory_bytes: u64) {
    let is_open = |flag| !given.contains(flag);
    if load.queues == 0 {
        load.queues = shards;
    }
    if is_open("connections") {
        let parts = load.queues.saturating_mul(load.work.spread.max(1).into());
        load.connections = (CONNECTIONS_PER_SHARD * shards.min(parts)).max(load.threads);
    }
    let requests =
        memory_bytes / IN_FLIGHT_DIVISOR / load.record_bytes() / load.batch.max(1) as u64;
    if is_open("pipeline") {
        let each = requests / load.connections.max(1) as u64;
        load.pipeline = each.clamp(1, pipeline_for(load.batch).into()) as u32;
    }
    if is_open("connections") {
        let most = (requests / u64::from(load.pipeline.max(1))).min(load.connections as u64);
        load.connections = (most as usize).max(shards).max(load.threads).min(load.connections);
    }
    if is_open("threads") && !load.work.subscribe {
        load.threads = load.cpus.len().min(load.connections);
    }
    load.cpus.truncate(load.threads);
    if is_open("shard-aware") {
        // The parts of a spread queue are on several shards, so its connections have to be too.
        load.shard_aware = (is_open("route") && load.work.spread == 0) || load.route == Route::Own;
    }
    if shards == 1 {
        load.route = Route::Any;
    }
    if is_open("queue-bytes") && load.operation == Operation::Put {
        let all = (memory_bytes / 4).min(FILLED_BYTES_MAX);
        load.queue_bytes = (all / load.queues as u64).clamp(QUEUE_BYTES_MIN, load.queue_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringway_measure::load::settings::read;
    use ringway_measure::runner::division::HostCpus;

    #[test]
    fn the_load_grows_with_the_shards_unless_it_was_given() {
        // Flags, CPUs, shards; queues, connections, pipeline and threads, and whether it is direct.
        for (flags, cpus, shards, expected) in [
            ("", 1, 1, ([1, 16, 64, 1], true)),
            ("", 12, 8, ([8, 128, 64, 4], true)),
            ("", 192, 96, ([96, 1536, 64, 96], true)),
            ("--batch 256 --size 128", 192, 128, ([128, 2048, 4, 64], true)),
            ("--queues 1", 64, 24, ([1, 16, 64, 16], true)),
            ("--queues 1 --spread 4", 64, 24, ([1, 64, 64, 40], false)),
            ("--connections 2 --pipeline 1", 64, 8, ([8, 2, 1, 2], true)),
            ("--threads 1 --route any", 12, 2, ([2, 32, 64, 1], false)),
            ("--threads 20", 64, 1, ([1, 20, 64, 20], true)),
            ("--size 64KiB", 64, 32, ([32, 512, 15, 32], true)),
            ("--size 64KiB --batch 8", 192, 96, ([96, 1023, 1, 96], true)),
            ("--subscribe", 12, 2, ([2, 32, 64, 1], true)),
        ] {
            let words = Vec::from_iter(flags.split_whitespace());
            let LoadFlags { settings: mut it, given } = read(&words).expect("valid flags");
            it.cpus = HostCpus::new(cpus, cpus, None).divide(shards, &[]).load;
            fit(&mut it, &given, shards, 16 << 30);
            let sizes = [it.queues, it.connections, it.pipeline as usize, it.threads];
            assert_eq!((sizes, it.shard_aware), expected, "{flags}");
            assert_eq!(Settings { cpus: Vec::new(), ..it }.check(), Ok(()), "{flags}");
        }
    }
}
