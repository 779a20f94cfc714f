//! The server or the cluster on which the application runs, and the faults that hit it.

use std::net::SocketAddr;
use std::path::Path;
use std::thread;
use std::time::Duration;

use ringway_chaos::proxy::End;
use ringway_checker::chance::Chance;
use ringway_client::Client;
use rustix::process::Signal;

use crate::Settings;
use crate::cluster::faults::cause;
use crate::cluster::groups::list;
use crate::cluster::hosts::{Hosts, ip};
use crate::cluster::relay::Relay;
use crate::fault::Fault;
use crate::ground::{Ground, Recipe};
use crate::server::{Launch, Log, Server};

/// How long a server stands still. That is much less than the heartbeat of its clients.
const STOP_MS: (u64, u64) = (300, 3_000);

/// The disk of each host of a cluster.
const DISK_MIB: u64 = 256;

pub enum Servers {
    One { ground: Box<Ground>, shards: u16 },
    Cluster { hosts: Hosts, relay: Option<Relay> },
}

impl Servers {
    /// Starts a server that stores its queues in `data`, or a cluster.
    pub fn start(
        settings: &Settings,
        launch: Launch,
        data: &Path,
        seed: u64,
    ) -> Result<Self, String> {
        let shards = settings.shards;
        if settings.hosts > 1 {
            let mut hosts = Hosts::create(launch, settings.hosts.into(), shards.into(), DISK_MIB)?;
            (hosts.groups, hosts.may_be_full) = (settings.groups, settings.requests);
            let relay = settings.groups.map(|_| Relay::start(&hosts, seed)).transpose()?;
            return Ok(Self::Cluster { hosts, relay });
        }
        let ground = Ground::new(Recipe { launch, shards, data: data.to_owned() }, true)?;
        Ok(Self::One { ground: Box::new(ground), shards })
    }

    /// Ends all servers. Before that, moves have to be complete, and the relay empty.
    pub fn end(self) -> Result<(), String> {
        match self {
            Self::Cluster { mut hosts, relay: Some(relay) } => hosts.settle().and(relay.end()),
            _ => Ok(()),
        }
    }

    /// Waits until all hosts have room again, and have caught up.
    pub fn await_room(&mut self) -> Result<(), String> {
        let Self::Cluster { hosts, .. } = self else { return Ok(()) };
        let may_be_full = std::mem::take(&mut hosts.may_be_full);
        hosts.whole().map(|_| hosts.may_be_full = may_be_full)
    }

    /// The address for callers and pools.
    pub fn address(&self) -> String {
        match self {
            Self::One { ground, .. } => ground.proxy.address(),
            Self::Cluster { hosts, .. } => hosts.address(),
        }
    }

    /// The addresses of the servers themselves.
    pub fn sockets(&self) -> Vec<SocketAddr> {
        match self {
            Self::One { ground, .. } => vec![ground.address],
            Self::Cluster { hosts, .. } => {
                let address = |host| format!("{}:7311", ip(host)).parse().expect("it is valid");
                (0..hosts.servers.len()).map(address).collect()
            }
        }
    }

    /// The processes that serve now.
    pub fn processes(&mut self) -> &mut [Server] {
        match self {
            Self::One { ground, .. } => std::slice::from_mut(&mut ground.server),
            Self::Cluster { hosts, .. } => &mut hosts.servers,
        }
    }

    /// A client with all permissions.
    pub fn operator(&self) -> Result<Client, String> {
        match self {
            Self::One { ground, .. } => ground.direct(),
            Self::Cluster { hosts, .. } => Ok(hosts.client()),
        }
    }

    /// The logs of the processes that serve now, in the order of their hosts.
    pub fn logs(&self) -> Vec<Log> {
        match self {
            Self::One { ground, .. } => vec![ground.server.log()],
            Self::Cluster { hosts, .. } => hosts.servers.iter().map(|it| it.log()).collect(),
        }
    }

    /// Waits until all servers work. Returns the change of leaders since the last call, if any.
    pub fn look(&mut self) -> Result<Option<Fault>, String> {
        match self {
            Self::One { ground, .. } => match ground.server.has_ended() {
                true => Err(format!("the server ended by itself: {}", ground.server.said())),
                false => Ok(None),
            },
            Self::Cluster { hosts, .. } => {
                let (before, _) = (hosts.status.clone(), hosts.whole()?);
                let [old, new] = [&before, &hosts.status]
                    .map(|status| list(&status["members"]).iter().map(|it| &it["groups"]));
                let election = (hosts.status["term"] != before["term"]).then_some(Fault::Election);
                Ok(election.or(old.ne(new).then_some(Fault::MoveLeader)))
            }
        }
    }

    /// Causes a fault, removes it again, and says what it was. `meanwhile` waits until the
    /// application has worked, which it has to while a cluster has a majority.
    pub fn suffer(
        &mut self,
        fault: Fault,
        chance: &mut Chance,
        meanwhile: impl FnMut() -> Result<(), String>,
    ) -> Result<String, String> {
        match self {
            Self::One { ground, shards } => harm(ground, *shards, fault, chance),
            Self::Cluster { hosts, .. } => {
                let (leader, any) = (hosts.whole()?, chance.below(hosts.servers.len()));
                let host = if chance.once_in(2) { leader } else { any };
                let under_way = hosts.reshape(chance)?;
                cause(fault, host, hosts, chance, meanwhile)?;
                hosts.whole()?;
                Ok(format!("host {host}, while host {leader} led{under_way}"))
            }
        }
    }
}

fn harm(
    ground: &mut Ground,
    shards: u16,
    fault: Fault,
    chance: &mut Chance,
) -> Result<String, String> {
    match fault {
        Fault::KillServer | Fault::DrainServer => {
            let drains = fault == Fault::DrainServer;
            ground.server.signal(if drains { Signal::TERM } else { Signal::KILL });
            let status = ground.server.end()?;
            if drains && !status.success() {
                return Err(format!("the server drained and ended with {status}"));
            }
            // An upgrade can take longer than a step may.
            let away = Duration::from_secs(if drains && chance.once_in(2) { 4 } else { 0 });
            thread::sleep(away);
            ground.start_again(shards).map(|()| format!("it ended with {status}, for {away:?}"))
        }
        Fault::StopServer => {
            let time = Duration::from_millis(chance.between(STOP_MS.0, STOP_MS.1));
            ground.server.signal(Signal::STOP);
            thread::sleep(time);
            ground.server.signal(Signal::CONT);
            Ok(format!("for {time:?}"))
        }
        Fault::Cut => {
            let end = chance.pick(&[End::Close, End::Reset, End::HalfOpen]);
            ground.proxy.strike(end);
            Ok(format!("{end:?}"))
        }
        _ => Err(format!("the application on one server does not have the fault {fault:?}")),
    }
}
