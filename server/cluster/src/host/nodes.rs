//! The nodes of a host, by their Raft groups. Each has a thread and connections of its own.

use super::drive::{Driver, Event, start_workers};
use super::handshake::Credentials;
use super::network::Network;
use super::spawn;
use crate::group::Group;
use crate::jobs::Done;
use crate::limits::QUEUED_ENVELOPES_MAX;
use crate::node::{NodeConfig, Order};
use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::mpsc;

/// Lets the threads of a host reach its nodes, without waiting for them.
#[derive(Clone, Debug, Default)]
pub struct Nodes(Arc<Mutex<BTreeMap<u8, mpsc::UnboundedSender<Event>>>>);

impl Nodes {
    /// Returns where the node of a group gets its events from now on.
    pub fn add(&self, group: u8) -> mpsc::UnboundedReceiver<Event> {
        let (to, events) = mpsc::unbounded_channel();
        self.all().insert(group, to);
        events
    }

    /// Passes an event on, unless the node has stopped or is not open yet.
    pub fn tell(&self, group: u8, event: Event) {
        if let Some(node) = self.all().get(&group) {
            let _ = node.send(event);
        }
    }

    /// Passes the result of an order on.
    pub fn answer(&self, group: u8, done: Done) {
        self.tell(group, Event::Done(done));
    }

    /// Returns the further groups that are open.
    pub fn groups(&self) -> Vec<u8> {
        self.all().keys().copied().filter(|group| *group > 0).collect()
    }

    /// Starts the threads of one of so many further groups. They read its log.
    pub fn open(
        &self,
        (group, count): (u8, u8),
        of_host: &NodeConfig,
        credentials: &Credentials,
        orders: &Sender<(u8, Order)>,
    ) -> io::Result<()> {
        let (local, nodes, to_planes) = (self.add(group), self.clone(), orders.clone());
        let (of_host, credentials) = (of_host.clone(), credentials.clone());
        let run = move || -> Result<(), Box<dyn Error>> {
            let (config, orders) = (of_host.of_group(group, count)?, to_planes.clone());
            let (events, inbox) = mpsc::channel(QUEUED_ENVELOPES_MAX);
            let (workers, threads) = start_workers(&config.archive, &events)?;
            let (node, network) =
                (Group::open(config)?, Network::new(credentials, group, events, 0));

            Driver { inbox, local, nodes, workers, orders, network }.run_group(node)?;
            // A worker that fails ends the process, and the other thread ends only with it.
            threads.into_iter().for_each(|thread| _ = thread.join());
            let _ = to_planes.send((group, Order::Close));
            Ok(())
        };
        spawn(&format!("group-{group}"), run).map(drop)
    }

    /// Lets the threads of a further group end.
    pub fn close(&self, group: u8) {
        self.all().remove(&group);
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<u8, mpsc::UnboundedSender<Event>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
