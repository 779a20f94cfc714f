//! Carries out the orders of the nodes for the shards.
//!
//! One thread begins and ends the layouts, and clients wait for it. So it leaves all work that
//! grows with the backlog to the threads of the [`standbys`].

mod standbys;

use self::standbys::{Standbys, Task};
use super::handoffs::{Bell, Handoffs};
use super::nodes::Nodes;
use super::proxy::Accepting;
use super::spawn;
use crate::jobs::Done;
use crate::node::Order;
use crate::offers::{Gathering, Offers};
use crate::roster::Roster;
use crate::summary;
use crate::wire::Layout;
use ringway_protocol::{Level, Rejection};
use ringway_shards::plane::{GroupStores, Plane, PlaneConfig, Ports, Standby, StartError};
use ringway_shards::remote::Hosts;
use ringway_shards::replication::Proposer;
use ringway_shards::shard::Restored;
use ringway_shards::storage::archive::Archive;
use ringway_shards::users::User;
use std::collections::BTreeMap;
use std::io;
use std::iter::repeat_n;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

/// The planes that a host has one after the other.
#[derive(Debug)]
pub struct Planes {
    current: Mutex<Current>,
    ports: Ports,
    archive: Arc<Archive>,
    proxy: mpsc::UnboundedSender<Accepting>,
    /// Tells greetings the address of each shard's host.
    shard_hosts: watch::Sender<Vec<String>>,
}

#[derive(Debug)]
struct Current {
    config: PlaneConfig,
    leading: Option<Plane>,
}

/// The stores that do not serve yet.
struct Next {
    standbys: Standbys,
    offers: Offers,
    gathered: Option<Gathered>,
}

/// A layout that waits for the summaries of the other hosts.
struct Gathered {
    gathering: Box<Gathering>,
    stores: BTreeMap<u8, GroupStores>,
}

impl Planes {
    pub fn new(
        mut config: PlaneConfig,
        ports: Ports,
        archive: Arc<Archive>,
        proxy: mpsc::UnboundedSender<Accepting>,
        shard_hosts: watch::Sender<Vec<String>>,
    ) -> Arc<Self> {
        config.defaults.level = Level::Replicated;
        Arc::new(Self {
            current: Current { config, leading: None }.into(),
            ports,
            archive,
            proxy,
            shard_hosts,
        })
    }

    /// Starts the thread, and returns where it takes orders.
    pub fn start(
        self: &Arc<Self>,
        handoffs: Handoffs,
        nodes: Nodes,
    ) -> io::Result<Sender<(u8, Order)>> {
        let ((to, orders), planes) = (channel(), self.clone());
        let run = move || {
            let standbys = Standbys::new(planes.clone(), nodes.clone());
            let mut next = Next { standbys, offers: Offers::default(), gathered: None };
            orders.iter().try_for_each(|order| planes.obey(order, &mut next, &handoffs, &nodes))
        };
        spawn("planes", run).map(|_| to)
    }

    pub fn replace_users(&self, users: &[User]) -> Result<(), Rejection> {
        let mut current = self.current();
        current.leading.iter().try_for_each(|plane| plane.replace_users(users))?;
        current.config.users = Some(users.to_vec());
        Ok(())
    }

    /// Returns false if this host leads and a shard does not answer in time.
    pub fn answer(&self, time: Duration) -> bool {
        self.current().leading.as_ref().is_none_or(|plane| plane.answers(time))
    }

    fn obey(
        &self,
        (group, order): (u8, Order),
        Next { standbys, offers, gathered }: &mut Next,
        handoffs: &Handoffs,
        nodes: &Nodes,
    ) -> Result<(), StartError> {
        match order {
            Order::Restore(number, checkpoint) => {
                offers.note_restored(group);
                standbys.order(group, Task::Restore(number, checkpoint))?;
            }
            Order::Apply(number, entries) if offers.is_restored(group) => {
                standbys.order(group, Task::Apply(number, entries))?;
            }
            Order::Apply(number, _) => nodes.answer(group, Done::Applied(number)),
            Order::Lead(layout, here, proposers) => {
                let mut standby = standbys.take_whole();
                let restored = standby.finish()?;
                self.lead(standby, restored, proposers, &layout, here, handoffs)?;
            }
            Order::Offer(offer) => offers.add(group, offer),
            Order::Gather(mut gathering) => {
                let Some(taken) = offers.take(&mut gathering) else { return Ok(()) };
                let mut stores = BTreeMap::new();
                for (group, done) in taken {
                    nodes.answer(group, done);
                    stores.insert(group, standbys.take(group));
                }
                let config = self.config_for(&gathering.roster);
                let own = GroupStores::summarize(stores.values_mut(), &config);
                nodes.answer(0, Done::Gathered(gathering.layout.id(), summary::encode(vec![own])));
                *gathered = Some(Gathered { gathering, stores });
            }
            Order::Begin(summaries) => {
                let Gathered { gathering, stores } = gathered.take().expect("it has its summary");
                let restored = summaries.iter().map(|summary| summary::decode(summary));
                let restored = restored.collect::<Result<_, _>>().map_err(io::Error::other)?;
                let Gathering { layout, here, proposers, roster } = *gathering;
                let mut shards = standbys.take_spare(&roster)?;
                stores.into_values().for_each(|stores| shards.add_group(stores));
                self.lead(shards, restored, proposers, &layout, here, handoffs)?;
                standbys.order(0, Task::StartSpare(Box::new(roster)))?;
            }
            Order::Close => {
                offers.close(group);
                standbys.close(group)?;
            }
            Order::Depose if group > 0 => offers.withdraw(group),
            Order::Depose => {
                handoffs.close();
                let mut stores =
                    gathered.take().map_or_else(|| self.depose(), |it| Ok(it.stores))?;
                for group in offers.note_deposed() {
                    standbys.keep(group, stores.remove(&group).expect("the layout had the group"));
                }
                stores.into_values().for_each(GroupStores::discard);
            }
        }
        Ok(())
    }

    /// Ends the shards that lead, and returns their stores.
    fn depose(&self) -> Result<BTreeMap<u8, GroupStores>, StartError> {
        let Some(plane) = self.current().leading.take() else { return Ok(BTreeMap::new()) };
        let stores = plane.retire()?;
        self.archive.unpin_all();
        self.let_proxy_accept(true);
        Ok(stores)
    }

    fn config_for(&self, roster: &Roster) -> PlaneConfig {
        let (partitions, seed) = (Some(roster.partitions as usize), roster.seed);
        PlaneConfig { partitions, seed, ..self.current().config.clone() }
    }

    fn start_standby(&self, roster: &Roster) -> Result<Standby, StartError> {
        let (wanted, count) = (self.current().config.partitions, roster.partitions as usize);
        if let Some(wanted) = wanted.filter(|wanted| *wanted != count) {
            log::warn!(
                "this host uses the {count} partitions of its cluster: --partitions {wanted} \
                applies only to a new cluster on a new directory"
            );
        }
        let config = self.config_for(roster);
        Standby::start(&config, self.ports.duplicate()?, (self.archive.clone(), roster.created_ms))
    }

    fn lead(
        &self,
        standby: Standby,
        restored: Vec<Restored>,
        proposers: Vec<Proposer>,
        layout: &Layout,
        here: usize,
        handoffs: &Handoffs,
    ) -> Result<(), StartError> {
        self.let_proxy_accept(false);
        let mut current = self.current();
        if let Some(users) = &current.config.users {
            // They may have changed since the shards started.
            standby.plane().replace_users(users).map_err(|why| StartError::Config(why.sentence))?;
        }
        let bells: Vec<Arc<Bell>> = layout.hosts.iter().map(|_| Arc::default()).collect();
        let ways = layout.hosts.iter().flat_map(|host| repeat_n(&host.clients, host.shards.len()));
        self.shard_hosts.send_replace(ways.cloned().collect());
        let shards = layout.hosts.iter().map(|host| host.shards.len()).collect();
        let wakers = bells.iter().map(|bell| bell.clone().into()).collect();
        let partitions = layout.partitions(standby.partitions());
        let hosts = Hosts { shards, here, wakers };
        let (plane, remotes) = standby.lead_as(restored, proposers, &hosts, partitions);
        current.leading = Some(plane);
        handoffs.open((layout, here), remotes, &bells);
        Ok(())
    }

    /// Returns when the proxy has begun or stopped to accept. It ends only with the process.
    fn let_proxy_accept(&self, accepts: bool) {
        let (done, is_done) = oneshot::channel();
        let _ = self.proxy.send(Accepting { accepts, done });
        let _ = is_done.blocking_recv();
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
