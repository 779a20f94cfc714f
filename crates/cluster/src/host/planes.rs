//! Carries out the node's orders for the shards.

use super::drive::Event;
use super::handoffs::{Bell, Handoffs};
use super::proxy::Accepting;
use super::spawn;
use crate::checkpoint::Checkpoint;
use crate::jobs::Done;
use crate::node::Order;
use crate::wire::Layout;
use ringway_protocol::{Level, Rejection};
use ringway_shards::plane::{Plane, PlaneConfig, Ports, Standby, StartError};
use ringway_shards::remote::Hosts;
use ringway_shards::replication::Proposer;
use ringway_shards::storage::archive::Archive;
use ringway_shards::users::User;
use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The planes that a host has one after the other.
#[derive(Debug)]
pub struct Planes {
    current: Mutex<Current>,
    ports: Ports,
    archive: Arc<Archive>,
    proxy: mpsc::UnboundedSender<Accepting>,
}

#[derive(Debug)]
struct Current {
    config: PlaneConfig,
    leading: Option<Plane>,
}

impl Planes {
    pub fn new(
        mut config: PlaneConfig,
        ports: Ports,
        archive: Arc<Archive>,
        proxy: mpsc::UnboundedSender<Accepting>,
    ) -> Arc<Self> {
        config.defaults.level = Level::Replicated;
        Arc::new(Self { current: Current { config, leading: None }.into(), ports, archive, proxy })
    }

    /// Starts the thread, and returns where it takes orders.
    pub fn start(
        self: &Arc<Self>,
        handoffs: Handoffs,
        events: mpsc::Sender<Event>,
    ) -> io::Result<Sender<Order>> {
        let ((to, orders), planes) = (channel(), self.clone());
        spawn("planes", move || planes.run(&orders, &handoffs, &events)).map(|_| to)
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

    fn run(
        &self,
        orders: &Receiver<Order>,
        handoffs: &Handoffs,
        events: &mpsc::Sender<Event>,
    ) -> Result<(), StartError> {
        let (mut standby, follows) = (None, "the shards were restored, and do not lead");
        for order in orders {
            let done = match order {
                Order::Restore(number, checkpoint) => {
                    // The old shards free their memory first.
                    drop(standby.take());
                    standby = self.restore_if_possible(&checkpoint)?;
                    if standby.is_some() {
                        Done::Applied(number)
                    } else {
                        Done::NotRestored(number)
                    }
                }
                Order::Apply(number, entries) => {
                    let mut sections = Vec::new();
                    for entry in entries {
                        sections.append(&mut entry.sections()?);
                    }
                    standby.as_ref().expect(follows).apply(sections);
                    Done::Applied(number)
                }
                Order::Lead(layout, here, proposers) => {
                    let standby = standby.take().expect(follows);
                    self.lead((standby, proposers), (&layout, here), handoffs)?;
                    continue;
                }
                Order::Depose => {
                    handoffs.close();
                    self.depose()?;
                    continue;
                }
            };
            // The node may have stopped.
            let _ = events.blocking_send(Event::Done(done));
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
    fn restore_if_possible(&self, checkpoint: &Checkpoint) -> Result<Option<Standby>, StartError> {
        let leads = self.current().leading.is_some();
        match self.restore(checkpoint) {
            Err(error) if leads => {
                log::error!("no standby can run beside the shards that lead: {error}");
                Ok(None)
            }
            outcome => outcome.map(Some),
        }
    }

    fn restore(&self, checkpoint: &Checkpoint) -> Result<Standby, StartError> {
        let roster = &checkpoint.roster;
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
        let standby = Standby::start(
            &config,
            self.ports.duplicate()?,
            (self.archive.clone(), roster.created_ms),
        )?;
        for section in checkpoint.sections() {
            standby.apply(vec![section?]);
        }
        Ok(standby)
    }

    fn lead(
        &self,
        (standby, proposers): (Standby, Vec<Proposer>),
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
        let addresses = layout.hosts.iter().map(|host| host.shards.clone()).collect();
        let wakers = bells.iter().map(|bell| bell.clone().into()).collect();
        let (plane, remotes) = standby.lead(proposers, &Hosts { addresses, here, wakers })?;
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
