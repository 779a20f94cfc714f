//! Before the run: which queues there are, who connects where, and which thread drives what.

use std::fmt::Display;
use std::time::Duration;

use ringway_checker::chance::Chance;
use ringway_client::{
    Client, Code, Error, FigureTable, FullPolicy, GroupFlags, Options, QueueId, QueueOptions,
    Socket, Start,
};
use ringway_protocol::GroupId;
use ringway_protocol::greeting::Welcome;

use crate::load::draw::{Draw, Trait};
use crate::load::hosts::{Host, is_crowded, with_room};
use crate::load::idle;
use crate::load::settings::{Operation, Route, Settings};
use crate::load::slots::{Flow, Slots};

/// The drawn queues of a connection repeat after at least so many rounds.
const DRAWN_QUEUES: usize = 4_096;
/// The least time that the server has for a request of the preparation.
const REPLY_WITHIN: Duration = Duration::from_secs(10);

/// Why a run could not begin.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The options make no sense, alone or with this server.
    #[error("{0}")]
    Usage(String),
    /// The server or this host did not do what the preparation asked for.
    #[error("{0}")]
    Failed(String),
}

impl LoadError {
    /// Something of the preparation failed.
    pub(crate) fn failed(doing: impl Display, error: impl Display) -> Self {
        Self::Failed(format!("{doing}: {error}"))
    }

    /// A request of the preparation failed.
    pub fn client(doing: impl Display, error: Error) -> Self {
        let remedy = "start `ringway serve`, or name its address with --address";
        match error {
            Error::Connect { .. } => Self::Failed(format!("{error}; {remedy}")),
            error => Self::failed(doing, error),
        }
    }
}

/// A queue of the run.
#[derive(Clone, Debug)]
pub struct RunQueue {
    /// Its id.
    pub id: QueueId,
    /// The shard that has it, or the shards of its parts.
    pub shards: Vec<usize>,
    /// The groups that take from it: `default`, and those that the run made.
    pub groups: Vec<GroupId>,
}

/// Everything that is ready before the first measured request.
pub struct Plan {
    /// For statistics. `None` if the load needs all connections that the server allows.
    pub client: Option<Client>,
    /// The host to which the load is connected.
    pub host: Host,
    /// The server's figures before the load, if it shows them.
    pub first_figures: FigureTable,
    /// The run's queues.
    pub queues: Vec<RunQueue>,
    /// Those of the user that drop their oldest messages when they are full.
    dropping: Vec<(QueueId, QueueOptions)>,
    /// Says that another program may use them.
    pub warning: Option<String>,
    /// Most connections that use one queue.
    pub connections_per_queue: usize,
    /// The connections that each shard serves.
    pub connections_of: Vec<u64>,
    /// The connections, dealt out to the threads.
    pub threads: Vec<Vec<Flow>>,
    /// Those that do nothing.
    pub idle: Vec<Socket>,
    /// The queues that this run made. It is dropped last, because it needs a connection.
    pub created: Created,
}

/// Queues that a load has made. They are removed when this is dropped, unless `--keep` was given.
pub struct Created {
    settings: Settings,
    queues: Vec<(QueueId, String)>,
}

impl Created {
    pub(super) fn new(settings: &Settings) -> Self {
        Self { settings: settings.clone(), queues: Vec::new() }
    }

    /// Removes them. Returns a warning if some are left.
    pub fn remove(&mut self) -> Option<String> {
        let queues = std::mem::take(&mut self.queues);
        let (_, name) = queues.last().filter(|_| !self.settings.keep)?;
        let error = client(&self.settings).map_or_else(Some, |client| {
            let mut errors = queues.iter().filter_map(|(queue, _)| client.delete(*queue).err());
            errors.find(|error| error.code() != Some(Code::NoSuchQueue))
        })?;
        Some(format!("this run's queues may be left on the server, such as {name}: {error}"))
    }
}

impl Drop for Created {
    fn drop(&mut self) {
        if let Some(warning) = self.remove() {
            ringway_command::remark!("ringway load: {}", ringway_command::terminal::line(&warning));
        }
    }
}

/// Returns a client with one connection.
pub fn client(settings: &Settings) -> Result<Client, Error> {
    let reply_timeout = settings.patience.max(REPLY_WITHIN);
    let options = Options { shard_aware: false, reply_timeout, ..settings.client_options() };
    with_room(|| Client::connect(&settings.address, &options))
}

impl Plan {
    /// Connects, makes the queues, and deals everything out.
    pub fn make(settings: &Settings) -> Result<Self, LoadError> {
        idle::check_descriptors(settings)?;
        let failed = |error| LoadError::client("connecting", error);
        let (host, client) =
            (Host::find(settings).map_err(failed)?, client(settings).map_err(failed)?);
        let mut plan = Self {
            client: None,
            first_figures: client.stat_plane().unwrap_or_default(),
            queues: Vec::new(),
            dropping: Vec::new(),
            warning: None,
            connections_per_queue: 0,
            connections_of: vec![0; host.welcome.shards],
            threads: (0..settings.threads).map(|_| Vec::new()).collect(),
            idle: Vec::new(),
            created: Created::new(settings),
            host,
        };
        for name in &settings.queue {
            let failed = |error| LoadError::client(format!("--queue {name}"), error);
            let queue = client.open(name).map_err(failed)?;
            let options = client.describe(queue).ok().map(|it| (queue, it.options));
            plan.dropping.extend(options.filter(|it| it.1.full_policy == FullPolicy::DropOldest));
            let seconds = (settings.warmup + settings.duration).as_secs_f64();
            if plan.could_displace(&client, settings, seconds) {
                return Err(LoadError::Usage(format!(
                    "--queue {name} drops its oldest messages, and this load could fill it: lower \
                     --rate or --duration, or raise its limits"
                )));
            }
            plan.add_queue(queue, &client, settings)?;
        }
        if settings.queue.is_empty() && settings.operation != Operation::Echo {
            plan.make_queues(&client, settings)?;
        }
        plan.client = Some(client);
        let Settings { token, tls, idle_connections, .. } = settings;
        plan.idle = idle::greeted_over(&plan.host.address, token, tls.as_ref(), *idle_connections)
            .map_err(|error| LoadError::failed("opening --idle-connections", error))?;
        plan.connect(settings)?;
        Ok(plan)
    }

    /// Returns the figures of the shards.
    pub fn figures(&self) -> Result<FigureTable, String> {
        self.ask(Client::stat_plane)
    }

    /// Returns the unfinished messages of the run's queues, and those that have ever left them
    /// without being done. `None` if the server does not show them.
    pub fn backlog(&self) -> Option<(u64, u64)> {
        self.queues.iter().try_fold((0, 0), |(left, gone), queue| {
            let it = self.ask(|client| client.stat_queue(queue.id)).ok()?;
            let ends = ["dead_lettered", "dropped", "expired", "purged"].map(|name| it.sum(name));
            Some((left + it.sum("messages"), gone + ends.iter().sum::<u64>()))
        })
    }

    /// Returns true if so many seconds of a load could push a user's messages out of their queue,
    /// should no worker take any.
    pub fn could_displace(&self, client: &Client, load: &Settings, seconds: f64) -> bool {
        let messages = load.rate.unwrap_or(0.0) * seconds + f64::from(load.batch);
        self.dropping.iter().any(|(queue, options)| {
            let Ok(figures) = client.stat_queue(*queue) else { return false };
            let fills = |of, most: u64, more: f64| figures.get(0, of) as f64 + more > most as f64;
            fills("messages", options.messages_max, messages)
                || fills("live_bytes", options.bytes_max, messages * load.record_bytes() as f64)
        })
    }

    /// Empties the queues that this run has made.
    pub fn purge(&self) -> Result<(), String> {
        self.created.queues.iter().try_for_each(|(id, _)| self.ask(|it| it.purge(*id)).map(drop))
    }

    fn ask<T>(&self, request: impl Fn(&Client) -> Result<T, Error>) -> Result<T, String> {
        request(self.client.as_ref().ok_or("there is no connection")?).map_err(|it| it.to_string())
    }

    fn make_queues(&mut self, client: &Client, settings: &Settings) -> Result<(), LoadError> {
        let shards = self.host.shards();
        let count = if settings.queues == 0 { self.host.welcome.shards } else { settings.queues };
        for (index, shard) in (0..count).zip(shards.into_iter().cycle()) {
            let name =
                name_on(shard, &format!("{}{index}", settings.queue_prefix), &self.host.welcome);
            let failed = |error| LoadError::client(format!("declaring the queue {name}"), error);
            let (queue, created) = match client.declare_new(&name, Some(settings.queue_options())) {
                Err(error) if error.code() == Some(Code::Conflict) => {
                    return Err(LoadError::Failed(format!(
                        "the queue {name} exists with other options: choose another --queue-prefix"
                    )));
                }
                declared => declared.map_err(failed)?,
            };
            if created {
                self.created.queues.push((queue, name.clone()));
                if let Some(controls) = settings.work.controls() {
                    client.configure(queue, &controls).map_err(failed)?;
                }
            } else if !settings.keep_backlog {
                let figures = client.stat_queue(queue).map_err(failed)?;
                let held = figures.get(0, "ready") + figures.get(0, "leased");
                if held > 0 && settings.operation != Operation::Put {
                    return Err(LoadError::Usage(format!(
                        "the queue {name} holds {held} messages, which would spoil the count: \
                         purge it, or choose another --queue-prefix"
                    )));
                }
                self.warning =
                    Some(format!("the queue {name} existed already: another load may use it"));
            }
            self.add_queue(queue, client, settings)?;
        }
        Ok(())
    }

    fn add_queue(&mut self, id: QueueId, client: &Client, of: &Settings) -> Result<(), LoadError> {
        let mut groups = vec![GroupId::DEFAULT];
        for name in (1..of.work.groups).map(|index| format!("load-{index}")) {
            let group = client.create_group(id, &name, Start::Earliest, GroupFlags::default());
            groups.push(group.map_err(|it| LoadError::client("making groups of consumers", it))?);
        }
        let shards = shards_of(id, of.work.spread, &self.host.welcome);
        self.queues.push(RunQueue { id, shards, groups });
        Ok(())
    }

    fn connect(&mut self, settings: &Settings) -> Result<(), LoadError> {
        // With fewer queues than shards, a client that knows the shards has no use for the rest.
        let is_useful = |shard: &usize| {
            self.queues.is_empty()
                || settings.route == Route::Other
                || self.queues.iter().any(|queue| queue.shards.contains(shard))
        };
        let useful = Vec::from_iter(self.host.shards().into_iter().filter(is_useful));
        let partitions = &self.host.welcome.partitions;
        let (mut users, mut chance) = (vec![0; self.queues.len()], Chance::new(!settings.seed));
        for (index, shard) in (0..settings.connections).zip(useful.into_iter().cycle()) {
            // After a failover, the connection follows the partition of a queue.
            let mut all = self.queues.iter().map(|it| it.id.partition()).chain(0..partitions.len());
            let is_there =
                |partition: &usize| self.host.welcome.shard_of(*partition) == Some(shard);
            let partition = all.find(is_there).filter(|_| settings.shard_aware);
            let pipeline = with_room(|| {
                let connected = self.host.connect(partition);
                self.client.take_if(|_| connected.as_ref().is_err_and(is_crowded));
                connected
            });
            let pipeline = pipeline
                .map_err(|error| LoadError::client(format!("connection {index}"), error))?;
            let home = usize::from(pipeline.welcome().shard) % self.host.welcome.shards;
            let targets = self.choose(settings, home, &mut users, &mut chance)?;
            let thread = match settings.work.subscribe {
                // Neighbours go to different shards, so each thread loads all of them alike.
                false => index * settings.threads / settings.connections,
                // A message has to be pushed to the thread that has put it.
                true if self.queues.len() > settings.connections => 0,
                true => targets[0] as usize % settings.threads,
            };
            let (pipeline, slots) = (Some(pipeline), Slots::new(settings, index, targets));
            let flow = Flow { pipeline, home, partition, slots, ready: false, is_ending: false };
            self.threads[thread].push(flow);
            self.connections_of[home] += 1;
        }
        self.threads.retain(|flows| !flows.is_empty());
        self.connections_per_queue = users.iter().copied().max().unwrap_or(0);
        Ok(())
    }

    /// The queues of a connection served by shard `home`: those with the fewest users so far, or
    /// drawn ones in the order of their use.
    fn choose(
        &self,
        settings: &Settings,
        home: usize,
        users: &mut [usize],
        chance: &mut Chance,
    ) -> Result<Vec<u32>, LoadError> {
        if self.queues.is_empty() {
            return Ok(Vec::new());
        }
        let allowed = |queue: &RunQueue| match (settings.route, settings.shard_aware) {
            (Route::Other, _) => queue.shards[0] != home,
            (Route::Any, false) => true,
            (Route::Own, _) | (Route::Any, true) => queue.shards.contains(&home),
        };
        let all = Vec::from_iter((0..).zip(&self.queues).filter(|it| allowed(it.1)).map(|it| it.0));
        let draw = settings.work.draw(Trait::Queues);
        if draw != Draw::InTurn && !all.is_empty() {
            let drawn =
                (0..DRAWN_QUEUES.max(all.len())).map(|_| draw.value(all.len() as u32, 0, chance));
            return Ok(drawn.map(|at| all[at as usize]).collect());
        }
        let each = self.queues.len().div_ceil(settings.connections);
        let mut chosen = Vec::new();
        for _ in 0..each {
            let fewest = (0..self.queues.len())
                .filter(|index| allowed(&self.queues[*index]))
                .filter(|index| !chosen.contains(&(*index as u32)))
                .min_by_key(|index| users[*index]);
            let Some(index) = fewest else { break };
            users[index] += 1;
            chosen.push(index as u32);
        }
        if chosen.is_empty() {
            return Err(LoadError::Usage(format!(
                "no queue of the run lives where --route {} wants one for a connection of shard \
                 {home}: the server has {} shards and the run {} queues",
                if settings.route == Route::Other { "other" } else { "own" },
                self.host.welcome.shards,
                self.queues.len(),
            )));
        }
        Ok(chosen)
    }
}

/// The shards of the parts of a queue, which lie in neighbouring partitions.
fn shards_of(queue: QueueId, spread: u16, welcome: &Welcome) -> Vec<usize> {
    let partitions = welcome.partitions.iter().cycle().skip(queue.partition());
    let parts = usize::from(spread).clamp(1, welcome.shards);
    partitions.take(parts).map(|shard| usize::from(*shard)).collect()
}

/// Returns `stem`, with a suffix if that is needed for a name on this shard.
fn name_on(shard: usize, stem: &str, welcome: &Welcome) -> String {
    let mut names = [stem.to_owned()].into_iter().chain((1..).map(|it| format!("{stem}-{it}")));
    names.find(|name| welcome.shard_named(name) == shard).expect("some name hashes to each shard")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spread_queue_lies_on_the_shards_of_the_next_partitions() {
        let welcome = Welcome { shards: 3, partitions: vec![2, 0, 1, 2], ..Welcome::default() };
        let of = |spread| shards_of(QueueId(0), spread, &welcome);
        assert_eq!([of(0), of(2), of(9)], [vec![2], vec![2, 0], vec![2, 0, 1]]);
    }
}
