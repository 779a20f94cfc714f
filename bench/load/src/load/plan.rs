//! Before the run: which queues there are, who connects where, and which thread drives what.

use std::fmt::Display;

use ringway_checker::chance::Chance;
use ringway_client::{Client, Error, GroupFlags, Options, Pipeline, QueueId, Socket, Start};
use ringway_protocol::GroupId;
use ringway_protocol::greeting::Welcome;

use crate::load::draw::{Draw, Trait};
use crate::load::idle;
use crate::load::settings::{Operation, Route, Settings};
use crate::load::slots::{Flow, Slots};

/// The drawn queues of a connection repeat after at least so many rounds.
const DRAWN_QUEUES: usize = 4_096;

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
    pub(crate) fn client(doing: impl Display, error: Error) -> Self {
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
    /// The shard that has it, or its first part.
    pub shard: usize,
    /// The shards of all its parts.
    pub shards: Vec<usize>,
    /// The groups that take from it: `default`, and those that the run made.
    pub groups: Vec<GroupId>,
}

/// Everything that is ready before the first measured request.
pub struct Plan {
    /// For statistics, and for removing the queues.
    pub client: Client,
    /// The server's limits and addresses, and where its queues are.
    pub welcome: Welcome,
    /// The run's queues.
    pub queues: Vec<RunQueue>,
    /// Those that this run made, with their names.
    pub created: Vec<(QueueId, String)>,
    /// Why the server cannot be reached any more. A request would wait long for its return.
    pub unreachable: Option<String>,
    /// Most connections that use one queue.
    pub connections_per_queue: usize,
    /// The connections, dealt out to the threads.
    pub threads: Vec<Vec<Flow>>,
    /// Those that do nothing.
    pub idle: Vec<Socket>,
}

impl Plan {
    /// Connects, makes the queues, and deals everything out.
    pub fn make(settings: &Settings) -> Result<Self, LoadError> {
        idle::check_descriptors(settings)?;
        let options = settings.client_options();
        let failed = |error| LoadError::client("connecting", error);
        let client = Client::connect(&settings.address, &options).map_err(failed)?;
        let welcome = client.welcome().map_err(failed)?;
        let mut plan = Self {
            client,
            welcome,
            queues: Vec::new(),
            created: Vec::new(),
            unreachable: None,
            connections_per_queue: 0,
            threads: (0..settings.threads).map(|_| Vec::new()).collect(),
            idle: Vec::new(),
        };
        // From here on queues may be left behind; what fails removes them again.
        let made = plan
            .make_queues(settings)
            .and_then(|()| plan.make_groups(settings))
            .and_then(|()| plan.connect(settings, &options))
            .and_then(|()| plan.connect_idle(settings));
        match made {
            Ok(()) => Ok(plan),
            Err(error) => {
                plan.remove_queues();
                Err(error)
            }
        }
    }

    fn make_queues(&mut self, settings: &Settings) -> Result<(), LoadError> {
        if settings.operation == Operation::Echo {
            return Ok(());
        }
        let count = if settings.queues == 0 { self.welcome.shards.len() } else { settings.queues };
        for index in 0..count {
            let name = queue_name(&settings.queue_prefix, index, &self.welcome);
            let failed = |error| LoadError::client(format!("declaring the queue {name}"), error);
            let options = Some(settings.queue_options());
            let (queue, created) = match self.client.declare_new(&name, options) {
                Err(error) if error.code() == Some(ringway_client::Code::Conflict) => {
                    return Err(LoadError::Failed(format!(
                        "the queue {name} exists with other options: choose another --queue-prefix"
                    )));
                }
                declared => declared.map_err(failed)?,
            };
            let shard = self.welcome.shard_named(&name);
            let shards = shards_of(queue, settings.work.spread, &self.welcome);
            self.queues.push(RunQueue { id: queue, shard, shards, groups: vec![GroupId::DEFAULT] });
            if created {
                self.created.push((queue, name.clone()));
                if let Some(controls) = settings.work.controls() {
                    self.client.configure(queue, &controls).map_err(failed)?;
                }
                continue;
            }
            let figures = self.client.stat_queue(queue).map_err(failed)?;
            let held = figures.get(0, "ready") + figures.get(0, "leased");
            if held > 0 && settings.operation != Operation::Put {
                return Err(LoadError::Usage(format!(
                    "the queue {name} holds {held} messages, which would spoil the count: \
                     purge it, or choose another --queue-prefix"
                )));
            }
        }
        Ok(())
    }

    fn make_groups(&mut self, settings: &Settings) -> Result<(), LoadError> {
        for queue in &mut self.queues {
            for index in 1..settings.work.groups {
                let (name, flags) = (format!("load-{index}"), GroupFlags::default());
                let group = self.client.create_group(queue.id, &name, Start::Earliest, flags);
                let failed = |error| LoadError::client("making groups of consumers", error);
                queue.groups.push(group.map_err(failed)?);
            }
        }
        Ok(())
    }

    fn connect(&mut self, settings: &Settings, options: &Options) -> Result<(), LoadError> {
        let address_of = |shard: usize| self.welcome.shards[shard].clone();
        // With fewer queues than shards, a client that knows the shards has no use for the rest.
        let is_useful = |shard: &usize| {
            self.queues.is_empty()
                || settings.route == Route::Other
                || self.queues.iter().any(|queue| queue.shards.contains(shard))
        };
        let useful = with_partitions(&self.welcome).filter(is_useful);
        let addresses: Vec<_> = useful.map(address_of).collect();
        if settings.shard_aware && addresses.iter().any(String::is_empty) {
            let sentence = "--shard-aware: the server gives its shards no addresses of their own";
            return Err(LoadError::Usage(sentence.to_owned()));
        }
        let (mut users, mut chance) = (vec![0; self.queues.len()], Chance::new(!settings.seed));
        for index in 0..settings.connections {
            let address = match settings.shard_aware {
                true => &addresses[index % addresses.len()],
                false => &settings.address,
            };
            let pipeline = Pipeline::connect(address, options)
                .map_err(|error| LoadError::client(format!("connection {index}"), error))?;
            let home = usize::from(pipeline.welcome().shard);
            let targets = self.choose(settings, home, &mut users, &mut chance)?;
            let slots = Slots::new(settings, index, targets, home);
            let thread = index % settings.threads;
            self.threads[thread].push(Flow { pipeline: Some(pipeline), slots, ready: false });
        }
        self.connections_per_queue = users.iter().copied().max().unwrap_or(0);
        Ok(())
    }

    fn connect_idle(&mut self, settings: &Settings) -> Result<(), LoadError> {
        let Settings { address, token, tls, idle_connections, .. } = settings;
        self.idle = idle::greeted_over(address, token, tls.as_ref(), *idle_connections)
            .map_err(|error| LoadError::failed("opening --idle-connections", error))?;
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
            (Route::Other, _) => queue.shard != home,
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
                self.welcome.shards.len(),
                self.queues.len(),
            )));
        }
        Ok(chosen)
    }

    /// Removes the queues that this run made. Returns what went wrong.
    pub fn remove_queues(&mut self) -> Vec<String> {
        let mut sentences = Vec::new();
        for (queue, name) in std::mem::take(&mut self.created) {
            if let Some(why) = &self.unreachable {
                return vec![format!(
                    "a server with --data keeps this run's queues, such as {name}: {why}"
                )];
            }
            if let Err(error) = self.client.delete(queue) {
                sentences.push(format!("{name} is left on the server: {error}"));
                if error.ends_connection() {
                    break;
                }
            }
        }
        sentences
    }
}

/// The shards that can have queues. A server may have more shards than partitions.
fn with_partitions(welcome: &Welcome) -> impl Iterator<Item = usize> {
    (0..welcome.shards.len()).filter(|shard| welcome.partitions.contains(&(*shard as u8)))
}

/// The shards of the parts of a queue, which lie in neighbouring partitions.
fn shards_of(queue: QueueId, spread: u16, welcome: &Welcome) -> Vec<usize> {
    let partitions = welcome.partitions.iter().cycle().skip(queue.partition());
    let parts = usize::from(spread).clamp(1, welcome.shards.len());
    partitions.take(parts).map(|shard| usize::from(*shard)).collect()
}

/// A name for a queue, so that each shard that has queues gets an equal share.
fn queue_name(prefix: &str, index: usize, welcome: &Welcome) -> String {
    let shards: Vec<_> = with_partitions(welcome).collect();
    (0..)
        .map(|attempt| match attempt {
            0 => format!("{prefix}{index}"),
            attempt => format!("{prefix}{index}-{attempt}"),
        })
        .find(|name| welcome.shard_named(name) == shards[index % shards.len()])
        .expect("some name hashes to each shard")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spread_queue_lies_on_the_shards_of_the_next_partitions() {
        let (shards, partitions) = (vec![String::new(); 3], vec![2, 0, 1, 2]);
        let welcome = Welcome { shards, partitions, ..Welcome::default() };
        let of = |spread| shards_of(QueueId(0), spread, &welcome);
        assert_eq!([of(0), of(2), of(9)], [vec![2], vec![2, 0], vec![2, 0, 1]]);
    }

    #[test]
    fn queues_are_spread_over_the_shards_exactly() {
        for (shards, partitions) in [(1, 1), (4, 4), (12, 12), (3, 16), (1, 16), (5, 2)] {
            let welcome = Welcome {
                shards: vec![String::new(); shards],
                partitions: (0..partitions).map(|partition| (partition % shards) as u8).collect(),
                ..Welcome::default()
            };
            for index in 0..24 {
                let name = queue_name("load-7/", index, &welcome);
                assert_eq!(welcome.shard_named(&name), index % shards.min(partitions), "{name}");
            }
        }
    }
}
