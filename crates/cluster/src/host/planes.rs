//! Carries out the node's orders for the shards.

use super::handoffs::{Bell, Handoffs};
use super::nodes::Nodes;
use super::proxy::Accepting;
use super::spawn;
use crate::checkpoint::Checkpoint;
use crate::jobs::Done;
use crate::node::Order;
use crate::offers::{Gathering, Offers};
use crate::roster::Roster;
use crate::summary;
use crate::wire::Layout;
use ringway_protocol::{Level, Rejection};
use ringway_shards::plane::{Plane, PlaneConfig, Ports, Standby, StartError};
use ringway_shards::remote::Hosts;
use ringway_shards::replication::Proposer;
use ringway_shards::shard::Restored;
use ringway_shards::storage::archive::Archive;
use ringway_shards::users::User;
use std::io;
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

/// The shards that do not lead yet.
#[derive(Default)]
struct Next {
    standby: Option<Standby>,
    offers: Offers,
    /// Those that wait for the summaries of the other hosts.
    gathered: Option<(Standby, Box<Gathering>)>,
}

const FOLLOWS: &str = "the shards were restored, and do not lead";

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
            let mut next = Next::default();
            orders.iter().try_for_each(|order| planes.obey(order, &mut next, (&handoffs, &nodes)))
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
        Next { standby, offers, gathered }: &mut Next,
        (handoffs, nodes): (&Handoffs, &Nodes),
    ) -> Result<(), StartError> {
        match order {
            Order::Restore(number, checkpoint) => {
                let done = match self.restore_if_possible(&checkpoint, standby)? {
                    true => Done::Applied(number),
                    false => Done::NotRestored(number),
                };
                standby.iter().for_each(|_| offers.note_restored(group));
                nodes.answer(group, done);
            }
            Order::Apply(number, entries) => {
                if group == 0 || offers.is_restored(group) {
                    let mut sections = Vec::new();
                    for entry in entries {
                        sections.append(&mut entry.sections()?);
                    }
                    standby.as_ref().expect(FOLLOWS).apply(sections);
                }
                nodes.answer(group, Done::Applied(number));
            }
            Order::Lead(layout, here, proposers) => {
                let mut standby = standby.take().expect(FOLLOWS);
                let restored = standby.finish()?;
                self.lead((standby, restored, proposers), (&layout, here), handoffs)?;
            }
            Order::Offer(offer) => offers.add(group, offer),
            Order::Gather(mut gathering) => {
                let Some(taken) = offers.take(&mut gathering) else { return Ok(()) };
                let shards = standby.take().map(Ok);
                let mut shards = shards.unwrap_or_else(|| self.start_standby(&gathering.roster))?;
                taken.into_iter().for_each(|(group, done)| nodes.answer(group, done));
                shards.forget(gathering.foreign_partitions());
                let summary = summary::encode(shards.finish()?);
                nodes.answer(0, Done::Gathered(gathering.layout.id(), summary));
                *gathered = Some((shards, gathering));
            }
            Order::Begin(summaries) => {
                let (standby, gathering) = gathered.take().expect("the node has its summary");
                let restored = summaries.iter().map(|summary| summary::decode(summary));
                let restored = restored.collect::<Result<_, _>>().map_err(io::Error::other)?;
                let Gathering { layout, here, proposers, .. } = *gathering;
                self.lead((standby, restored, proposers), (&layout, here), handoffs)?;
            }
            Order::Close(partitions) => {
                if let Some(standby) = standby.as_ref().filter(|_| offers.close(group)) {
                    standby.forget(partitions.into_iter());
                }
                nodes.answer(0, Done::Closed(group));
            }
            Order::Depose if group > 0 => offers.withdraw(group),
            Order::Depose => {
                handoffs.close();
                *gathered = None;
                self.depose()?;
                offers.note_deposed();
            }
        }
        Ok(())
    }

    fn depose(&self) -> Result<(), StartError> {
        let deposed = self.current().leading.take();
        if let Some(plane) = deposed {
            for (queue, messages) in plane.stop()?.left_over {
                log::warn!("{queue} has lost {messages} messages, because its level is memory");
            }
            self.archive.unpin_all();
            self.let_proxy_accept(true);
        }
        Ok(())
    }

    /// If a second set of shards ended the process, a balanced cluster would lose all its hosts.
    fn restore_if_possible(
        &self,
        checkpoint: &Checkpoint,
        standby: &mut Option<Standby>,
    ) -> Result<bool, StartError> {
        let roster = &checkpoint.roster;
        // The old shards free their memory first.
        standby.take_if(|_| roster.group == 0);
        let shards = match standby {
            Some(shards) => shards,
            None => match self.start_standby(roster) {
                Err(error) if self.current().leading.is_some() => {
                    log::error!("no standby can run beside the shards that lead: {error}");
                    return Ok(false);
                }
                started => standby.insert(started?),
            },
        };
        roster.split.iter().for_each(|split| shards.forget(split.partitions(roster.group as u8)));
        for section in checkpoint.sections() {
            shards.apply(vec![section?]);
        }
        Ok(true)
    }

    fn start_standby(&self, roster: &Roster) -> Result<Standby, StartError> {
        let (partitions, seed) = (Some(roster.partitions as usize), roster.seed);
        let config = self.current().config.clone();
        if let Some(wanted) = config.partitions.filter(|wanted| Some(*wanted) != partitions) {
            let count = roster.partitions;
            log::warn!(
                "this host uses the {count} partitions of its cluster: --partitions {wanted} \
                applies only to a new cluster on a new directory"
            );
        }
        let config = PlaneConfig { partitions, seed, ..config };
        Standby::start(&config, self.ports.duplicate()?, (self.archive.clone(), roster.created_ms))
    }

    fn lead(
        &self,
        (standby, restored, proposers): (Standby, Vec<Restored>, Vec<Proposer>),
        (layout, here): (&Layout, usize),
        handoffs: &Handoffs,
    ) -> Result<(), StartError> {
        self.let_proxy_accept(false);
        let mut current = self.current();
        if let Some(users) = &current.config.users {
            // They may have changed since the shards started.
            standby.plane().replace_users(users).map_err(|why| StartError::Config(why.sentence))?;
        }
        let bells: Vec<Arc<Bell>> = layout.hosts.iter().map(|_| Arc::default()).collect();
        let ways = layout.hosts.iter().flat_map(|host| {
            host.shards.iter().map(|own| if host.clients.is_empty() { own } else { &host.clients })
        });
        self.shard_hosts.send_replace(ways.cloned().collect());
        let addresses = layout.hosts.iter().map(|host| host.shards.clone()).collect();
        let wakers = bells.iter().map(|bell| bell.clone().into()).collect();
        let partitions = layout.partitions(standby.partitions());
        let hosts = Hosts { addresses, here, wakers };
        let (plane, remotes) = standby.lead_as(restored, proposers, (&hosts, partitions));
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
