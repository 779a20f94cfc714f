//! Fits the loads of a scenario to a server and to the CPUs of this host.
//!
//! Options that were given stay as they are. The others are chosen so that every shard has work.

use std::ops::RangeInclusive;

use ringway_shards::machine::memory_use::host_or_group_bytes;

use super::{Load, Scenario};
use crate::load::hosts::{Host, INDIRECT};
use crate::load::placing::cpus_of_shards;
use crate::load::settings::{Operation, Route, Settings, WaitMode};
use crate::load::{LoadError, plan};
use crate::runner::division::{Division, HostCpus};

/// Connections for each shard that has a queue.
const CONNECTIONS_PER_SHARD: usize = 16;
/// Messages in flight on a connection, and the requests that this may mean: enough to keep a shard
/// busy, few enough that a request does not queue for long.
const IN_FLIGHT: u32 = 1024;
const PIPELINE: RangeInclusive<u32> = 4..=64;
/// At a fixed rate, a thread gets so many rounds or bytes a second. It could do several times that.
const THREAD_ROUNDS: f64 = 10e3;
const THREAD_BYTES: f64 = 100e6;
/// Most bytes in all queues of a load that only fills them, and the least bound of one.
const FILLED_BYTES_MAX: u64 = 4 << 30;
const QUEUE_BYTES_MIN: u64 = 4 << 20;
/// The messages in flight may have this fraction of the memory. The load and the server each hold
/// them several times.
const IN_FLIGHT_DIVISOR: u64 = 32;

/// Returns the requests in flight on a connection, for batches of so many messages.
pub fn pipeline_for(batch: u32) -> u32 {
    (IN_FLIGHT / batch.max(1)).clamp(*PIPELINE.start(), *PIPELINE.end())
}

impl Scenario {
    /// Fits the loads that ask for it to the running server of `connect`.
    pub fn fit_server(&mut self, connect: &Settings, host: &Host) -> Result<(), LoadError> {
        if !self.loads().any(|it| it.fit) {
            return Ok(());
        }
        // A user who may not see the figures gets the choices for a server on another host.
        let figures = plan::client(connect).and_then(|it| it.stat_plane()).unwrap_or_default();
        let cpus =
            HostCpus::read().map_err(|error| LoadError::Failed(format!("--fit: {error}")))?;
        let mut division =
            cpus.beside(host.shards().len(), &cpus_of_shards(&host.address, &figures));
        // Shards that cannot be avoided are left to the scheduler.
        division.server.retain(|cpu| !division.load.contains(cpu));
        if division.shards == 1 || !host.reaches_shards() {
            self.warnings.extend((division.shards > 1).then(|| INDIRECT.to_owned()));
            let loads = self.steps.iter_mut().flat_map(|step| &mut step.loads);
            loads.for_each(|load| load.given.extend(["shard-aware".to_owned()]));
        }
        self.fit(&division, None).map_err(LoadError::Usage)
    }

    /// Fits the loads that ask for it to this division of the CPUs. `free_bytes` is the room on the
    /// server's disk, if that is known.
    pub fn fit(&mut self, division: &Division, free_bytes: Option<u64>) -> Result<(), String> {
        for step in &mut self.steps {
            let loads = step.loads.len();
            for (at, load) in step.loads.iter_mut().enumerate().filter(|it| it.1.settings.fit) {
                let it = &mut load.settings;
                if it.cpus.is_empty() {
                    let needed = |rate: f64| {
                        let bytes = rate * it.record_bytes() as f64 / THREAD_BYTES;
                        bytes.max(rate / f64::from(it.batch) / THREAD_ROUNDS).ceil() as usize
                    };
                    let most = it.rate.filter(|_| step.grow.is_none()).map_or(usize::MAX, needed);
                    // Loads that run at the same time take the CPUs in turn.
                    let own = division.load.iter().skip(at % division.load.len()).step_by(loads);
                    it.cpus = own.copied().take(most.max(it.threads)).collect();
                }
                // Polling would use up a quota, or delay the server's threads that write files.
                if it.wait == WaitMode::Auto && (free_bytes.is_some() || division.is_crowded()) {
                    it.wait = WaitMode::Block;
                }
                load.fit(division.shards, host_or_group_bytes().unwrap_or(u64::MAX) / loads as u64);
                let Load { settings: it, given, .. } = load;
                if let Some(free_bytes) = free_bytes
                    && !given.contains("queue-bytes")
                    && !it.keep_backlog
                    && matches!(it.operation, Operation::Put | Operation::Take)
                {
                    // The logs take several times the bytes of the queues.
                    let share = free_bytes / 16 / (loads * it.queues.max(1)) as u64;
                    it.queue_bytes = it.queue_bytes.min(share.max(QUEUE_BYTES_MIN));
                }
                if division.server.is_empty() && !given.contains("cpus") {
                    // There is no shard to avoid, and another load might choose the same CPUs.
                    it.cpus.clear();
                }
                it.check()?;
            }
        }
        Ok(())
    }
}

impl Load {
    /// Chooses the options that were not given.
    fn fit(&mut self, shards: usize, memory_bytes: u64) {
        let (load, given) = (&mut self.settings, self.given.clone());
        let is_open = |flag| !given.contains(flag);
        if load.queues == 0 && load.queue.is_empty() {
            load.queues = shards;
        }
        let parts = load.queues.saturating_mul(load.work.spread.max(1).into());
        let used = if parts == 0 { shards } else { shards.min(parts) };
        if is_open("connections") {
            load.connections = (CONNECTIONS_PER_SHARD * used).max(load.threads);
        }
        if is_open("queue-bytes") && load.operation == Operation::Put && !load.keep_backlog {
            let each = (memory_bytes / 4).min(FILLED_BYTES_MAX) / load.queues.max(1) as u64;
            load.queue_bytes = each.clamp(QUEUE_BYTES_MIN, load.queue_bytes);
        }
        self.limit_in_flight(used, memory_bytes / IN_FLIGHT_DIVISOR);
        let load = &mut self.settings;
        if is_open("threads") {
            load.threads = load.cpus.len().min(load.connections).max(1);
        }
        load.cpus.truncate(load.threads);
        if is_open("shard-aware") {
            // The parts of a spread queue are on several shards, so its connections have to be too.
            let may_be_spread = load.work.spread > 0 || !load.queue.is_empty();
            let reaches_all = is_open("route") && !may_be_spread && load.connections >= used;
            load.shard_aware = reaches_all || load.route == Route::Own;
        }
        if shards == 1 {
            load.route = Route::Any;
        }
    }

    /// Lowers the pipeline and then the connections, unless they were given, until the messages in
    /// flight fit the queues and so many bytes. Each shard keeps an equal share.
    pub(super) fn limit_in_flight(&mut self, shards: usize, bytes: u64) {
        let (requests, load) = (self.settings.requests_within(bytes), &mut self.settings);
        if !self.given.contains("pipeline") {
            let each = requests / load.connections.max(1) as u64;
            load.pipeline = each.clamp(1, pipeline_for(load.batch).into()) as u32;
        }
        if !self.given.contains("connections") {
            let each = (requests / u64::from(load.pipeline.max(1))) as usize / shards;
            load.connections = (each.max(1) * shards).max(load.threads).min(load.connections);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::settings::read;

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
            ("--connections 2 --pipeline 1", 64, 8, ([8, 2, 1, 2], false)),
            ("--threads 1 --route any", 12, 2, ([2, 32, 64, 1], false)),
            ("--threads 20", 64, 1, ([1, 20, 64, 20], true)),
            ("--size 64KiB", 64, 32, ([32, 512, 15, 32], true)),
            ("--size 64KiB --batch 8", 192, 96, ([96, 960, 1, 96], true)),
            ("--subscribe", 12, 2, ([2, 32, 64, 8], true)),
        ] {
            let words = Vec::from_iter(flags.split_whitespace().chain(["--fit"]));
            let scenario = Scenario::read(None, &read(&words).expect("valid flags"));
            let mut load = scenario.expect("a valid load").steps[0].loads[0].clone();
            load.settings.cpus = HostCpus::new(cpus, cpus, None).divide(shards, &[]).load;
            load.fit(shards, 16 << 30);
            let it = load.settings;
            let sizes = [it.queues, it.connections, it.pipeline as usize, it.threads];
            assert_eq!((sizes, it.shard_aware), expected, "{flags}");
            assert_eq!(Settings { cpus: Vec::new(), ..it }.check(), Ok(()), "{flags}");
        }
    }
}
