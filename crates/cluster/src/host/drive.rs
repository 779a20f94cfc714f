//! The thread of the node, and those that do its jobs.

use super::network::{Network, Others};
use super::{runtime, spawn, without_blocking};
use crate::jobs::{Done, Job, Worker};
use crate::limits::TICK;
use crate::node::{Node, Order, Output, Route};
use crate::wire::{Envelope, LayoutId};
use ringway_gateway::cluster::{Answer, Request, Survey};
use ringway_gateway::resources::Monitor;
use ringway_protocol::Rejection;
use ringway_protocol::greeting::ClusterId;
use ringway_shards::machine::listeners::Listener;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::archive::Archive;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::task::{Context, Poll};
use std::thread::JoinHandle;
use tokio::sync::{mpsc, watch};
use tokio::time::{Interval, MissedTickBehavior};

/// What other threads and tasks tell the node.
#[derive(Debug)]
pub enum Event {
    Received(Envelope),
    /// The connection to an address has failed, for a reason.
    Unreachable(String, String),
    /// The shards of this layout have lost their connection to those of the host with this id.
    Lost(LayoutId, u64),
    Done(Done),
    Ask(Request, Sender<Answer>),
    Stop,
}

/// A node with its inputs and outputs.
pub struct Driver {
    pub node: Node,
    pub inbox: mpsc::Receiver<Event>,
    pub routes: watch::Sender<Route>,
    pub ailments: watch::Sender<Option<Rejection>>,
    pub surveys: watch::Sender<Arc<Survey>>,
    pub monitor: Monitor,
    pub clients: super::proxy::Clients,
    pub clusters: watch::Sender<ClusterId>,
    pub workers: Vec<Sender<Job>>,
    pub orders: Sender<Order>,
    pub network: Network,
}

impl Driver {
    /// Starts the thread, which ends when the node has stopped.
    pub fn start(mut self, listener: Listener, others: Others) -> io::Result<JoinHandle<()>> {
        let runtime = runtime()?;
        spawn("cluster", move || {
            let outcome = runtime.block_on(async {
                self.network.accept(without_blocking(&listener)?, others);
                let mut ticks = tokio::time::interval(TICK);
                // A process that was stopped must hear of the leader before it asks for votes.
                ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
                poll_fn(|context| self.turn(context, &mut ticks)).await;
                io::Result::Ok(())
            });
            // The lookup of a name must not delay the end.
            runtime.shutdown_background();
            outcome
        })
    }

    fn turn(&mut self, context: &mut Context<'_>, ticks: &mut Interval) -> Poll<()> {
        let node = &mut self.node;
        while ticks.poll_tick(context).is_ready() {
            node.tick();
            node.fallen_silent().for_each(|host| self.clients.end_tunnels_of(host));
            self.surveys.send_replace(Arc::new(node.survey(self.monitor.read())));
        }
        // Tokio ends this loop after 128 events.
        while let Poll::Ready(Some(event)) = self.inbox.poll_recv(context) {
            match event {
                Event::Received(envelope) => node.receive(envelope),
                Event::Unreachable(address, why) => node.unreachable(&address, &why),
                Event::Lost(layout, id) => node.lost(layout, id),
                Event::Done(done) => node.done(done),
                Event::Ask(request, reply) => node.ask(request, reply),
                Event::Stop => node.stop(),
            }
        }
        // A client that connects after the answer to `init` or `recover` must not be refused.
        self.publish_route();
        let Output { envelopes, renewals, jobs, orders } = self.node.advance(context.waker());
        // Shards name the cluster as soon as they lead.
        if *self.clusters.borrow() != self.node.cluster() {
            self.clusters.send_replace(self.node.cluster());
        }
        renewals.iter().for_each(|address| self.network.renew(address));
        // These threads end only with the process.
        jobs.into_iter().for_each(|job| _ = self.workers[job.worker()].send(job));
        orders.into_iter().for_each(|order| _ = self.orders.send(order));
        self.network.send(envelopes);
        self.publish_route();
        if self.node.has_stopped() { Poll::Ready(()) } else { Poll::Pending }
    }

    fn publish_route(&mut self) {
        let (node, route) = (&self.node, self.node.route());
        let ailment = node.ailment().filter(|_| matches!(route, Route::Leader(_)));
        if *self.ailments.borrow() != ailment {
            self.ailments.send_replace(ailment);
        }
        if *self.routes.borrow() != route {
            match &route {
                Route::Wait => log::warn!("the cluster has no leader at the moment"),
                // The node names the partitions.
                Route::Here if !node.is_leader() => {}
                Route::Here => log::warn!("this host leads the cluster in term {}", node.vote().0),
                Route::Leader(address) => log::warn!("{address} leads the cluster"),
                // The node names the hosts for which it waits.
                Route::Refuse(_) if node.is_forming() => {}
                Route::Refuse(why) => log::error!("{}", why.sentence),
            }
            self.surveys.send_replace(Arc::new(self.node.survey(self.monitor.read())));
            self.routes.send_replace(route);
        }
    }
}

/// Starts the threads for jobs.
pub fn start_workers(
    archive: &Arc<Archive>,
    events: &mpsc::Sender<Event>,
) -> io::Result<Vec<Sender<Job>>> {
    let names: [_; Job::WORKERS] = ["log-writes", "log-files", "checkpoints"];
    let start = |name| {
        let ((to, jobs), archive, events) = (channel(), archive.clone(), events.clone());
        spawn(name, move || -> Result<(), StorageError> {
            let mut worker = Worker::new(archive);
            for job in jobs {
                // The node may have stopped.
                worker
                    .run(job)?
                    .into_iter()
                    .for_each(|it| _ = events.blocking_send(Event::Done(it)));
            }
            Ok(())
        })?;
        Ok(to)
    };
    names.into_iter().map(start).collect()
}
