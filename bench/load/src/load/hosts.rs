//! Finds the host that serves a load, at the start and again after a failover.

use std::time::{Duration, Instant};

use ringway_client::{Code, Error, Options, Pipeline, Server};
use ringway_protocol::greeting::Welcome;

use crate::load::settings::Settings;

/// How long one of several hosts may be silent before the next is asked, as with the clients.
const GREETS_WITHIN: Duration = Duration::from_millis(750);
/// How long a server may need to notice that a connection was closed.
const CLOSED_WITHIN: Duration = Duration::from_secs(3);
/// The pause before another attempt to connect.
pub(super) const RETRY: Duration = Duration::from_millis(20);

/// The warning for a load that has to do without a connection to each shard.
pub const INDIRECT: &str = "some shards cannot be reached directly, so others pass requests on";

/// One of the hosts of `--address`, which has greeted.
#[derive(Clone, Debug)]
pub struct Host {
    /// As it was named.
    pub address: String,
    /// The number of shards, and their partitions.
    pub welcome: Welcome,
    server: Server,
    all: Vec<String>,
    options: Options,
}

impl Host {
    /// Returns the first host that greets.
    pub fn find(settings: &Settings) -> Result<Self, Error> {
        let all = settings.address.split(',').map(|it| it.trim().to_owned()).collect();
        let options = settings.client_options();
        let (address, welcome, server) = Default::default();
        let unknown = Self { address, welcome, server, all, options };
        unknown.first_within(unknown.options.connect_timeout)
    }

    /// Returns true if other hosts could take over.
    pub fn has_others(&self) -> bool {
        self.all.len() > 1
    }

    /// Returns this host if it still greets, or else another one that does.
    pub(super) fn find_again(&self) -> Result<Self, Error> {
        let usual = self.options.connect_timeout;
        self.first_within(if self.has_others() { GREETS_WITHIN } else { usual })
    }

    /// Returns true if the connections of `earlier` are of no more use.
    pub(super) fn replaces(&self, earlier: &Self) -> bool {
        self.address != earlier.address
            || self.server.id().shard_hosts != earlier.server.id().shard_hosts
    }

    /// Connects to the shard that runs a partition, or without one to any shard.
    pub fn connect(&self, partition: Option<usize>) -> Result<Pipeline, Error> {
        match partition.and_then(|partition| self.welcome.shard_of(partition)) {
            Some(shard) => Pipeline::connect_to_shard(&self.server, shard, &self.options),
            None => Pipeline::connect(&self.address, &self.options),
        }
    }

    /// Returns true if each shard can be reached directly. A firewall may prevent that.
    pub fn reaches_shards(&self) -> bool {
        (0..self.welcome.shards).all(|shard| {
            let greeted = Pipeline::connect_to_shard(&self.server, shard, &self.options);
            greeted.is_ok_and(|it| usize::from(it.welcome().shard) == shard)
        })
    }

    /// The shards that can have queues. A server may have more shards than partitions.
    pub fn shards(&self) -> Vec<usize> {
        let Welcome { shards, partitions, .. } = &self.welcome;
        (0..*shards).filter(|shard| partitions.contains(&(*shard as u8))).collect()
    }

    fn first_within(&self, connect_timeout: Duration) -> Result<Self, Error> {
        let options = Options { connect_timeout, ..self.options.clone() };
        let greet = |address: &String| {
            let server = with_room(|| Pipeline::connect(address, &options))?.server().clone();
            let (address, welcome) = (address.clone(), server.welcome().clone());
            Ok(Self { address, welcome, server, ..self.clone() })
        };
        let mut all = self.all.clone();
        all.sort_by_key(|address| *address != self.address);
        all[1..].iter().fold(greet(&all[0]), |found, next| found.or_else(|_| greet(next)))
    }
}

/// Connects, and waits if the server still counts connections that were just closed.
pub(super) fn with_room<T>(mut connect: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    let began = Instant::now();
    loop {
        match connect() {
            Err(error) if is_crowded(&error) && began.elapsed() < CLOSED_WITHIN => {
                std::thread::sleep(5 * RETRY);
            }
            connected => return connected,
        }
    }
}

pub(super) fn is_crowded(error: &Error) -> bool {
    error.code() == Some(Code::TooManyConnections)
}
