//! The thread of a node, and those that do its jobs.

use super::handshake::Credentials;
use super::network::{Network, Others};
use super::nodes::Nodes;
use super::{runtime, spawn, without_blocking};
use crate::coordinator::{Coordinator, ForGroups, Route};
use crate::group::{Group, GroupState, Steer};
use crate::jobs::{Done, Job, Worker};
use crate::limits::TICK;
use crate::node::{Node, Order, Output};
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
use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::task::{Context, Poll};
use std::thread::JoinHandle;
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::{Instant, Interval, MissedTickBehavior, sleep_until};

/// What other threads and tasks tell the node.
#[derive(Debug)]
pub enum Event {
    Received(Box<Envelope>),
    /// The connection to an address has failed, for a reason.
    Unreachable(String, String),
    /// The shards of this layout have lost their connection to those of the host with this id.
    Lost(LayoutId, u64),
    Done(Done),
    Ask(Request, Sender<Answer>),
    /// From a further group for group 0, and the reverse.
    Group(Box<GroupState>),
    Steer(Box<Steer>),
    /// Another host has connected to this further group.
    Accepted(std::net::TcpStream, OwnedSemaphorePermit),
    Stop,
}

/// The inputs and outputs of a node.
pub struct Driver {
    /// What other hosts and the workers send, and what the other nodes and the shards do.
    pub inbox: mpsc::Receiver<Event>,
    pub local: mpsc::UnboundedReceiver<Event>,
    pub nodes: Nodes,
    pub workers: Vec<Sender<Job>>,
    pub orders: Sender<(u8, Order)>,
    pub network: Network,
}

/// What the coordinator tells the rest of its host.
pub struct Front {
    pub routes: watch::Sender<Route>,
    pub ailments: watch::Sender<Option<Rejection>>,
    pub surveys: watch::Sender<Arc<Survey>>,
    pub monitor: Monitor,
    pub clients: super::proxy::Clients,
    pub clusters: watch::Sender<ClusterId>,
    pub credentials: Credentials,
}

impl Driver {
    /// Starts the thread of group 0, which ends when the node has stopped.
    pub fn start(
        mut self,
        mut coordinator: Coordinator,
        mut front: Front,
        (listener, others): (Listener, Others),
    ) -> io::Result<JoinHandle<()>> {
        let runtime = runtime()?;
        spawn("cluster", move || {
            let outcome = runtime.block_on(async {
                self.network.accept(without_blocking(&listener)?, others);
                let mut ticks = ticks();
                poll_fn(|context| self.turn(&mut coordinator, context, &mut ticks, &mut front))
                    .await
            });
            // The lookup of a name must not delay the end.
            runtime.shutdown_background();
            outcome
        })
    }

    /// Runs the node of a further group until it is closed. When the process stops,
    /// others may need its vote up to the end.
    pub fn run_group(mut self, mut group: Group) -> io::Result<()> {
        let runtime = runtime()?;
        runtime.block_on(async {
            let (mut ticked_at, mut due) = (Instant::now(), 1);
            let mut timer = pin!(sleep_until(ticked_at + TICK));
            poll_fn(|context| {
                let (now, elapsed) = (Instant::now(), ticked_at.elapsed());
                let ticks = (elapsed.as_nanos() / TICK.as_nanos()) as u32;
                (0..ticks.min(due)).for_each(|_| group.tick());
                // A process that was stopped must hear of the leader before it asks for votes.
                ticked_at = if ticks > due { now } else { ticked_at + TICK * ticks };
                self.turn_of_group(&mut group, context);
                due = group.node().ticks_to_sleep() as u32;
                if timer.deadline() != ticked_at + TICK * due {
                    timer.as_mut().reset(ticked_at + TICK * due);
                }
                if timer.as_mut().poll(context).is_ready() {
                    context.waker().wake_by_ref();
                }
                if self.local.is_closed() { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
        });
        runtime.shutdown_background();
        Ok(())
    }

    fn turn(
        &mut self,
        coordinator: &mut Coordinator,
        context: &mut Context<'_>,
        ticks: &mut Interval,
        front: &mut Front,
    ) -> Poll<io::Result<()>> {
        while ticks.poll_tick(context).is_ready() {
            coordinator.tick();
            coordinator.node().fallen_silent().for_each(|host| front.clients.end_tunnels_of(host));
            if coordinator.is_survey_due() {
                front.surveys.send_replace(Arc::new(coordinator.survey(&front.monitor)));
            }
        }
        for event in Self::events(&mut self.local, &mut self.inbox, context) {
            match event {
                Event::Received(envelope) => coordinator.receive(*envelope),
                Event::Unreachable(address, why) => coordinator.unreachable(&address, &why),
                Event::Lost(layout, id) => coordinator.lost(layout, id),
                Event::Done(done) => coordinator.done(done),
                Event::Ask(request, reply) => coordinator.ask(request, reply),
                Event::Group(state) => coordinator.note_group(*state),
                Event::Stop => coordinator.stop(),
                other => unreachable!("{other:?} is for a further group"),
            }
        }
        // A client that connects after the answer to `init` or `recover` must not be refused.
        front.publish_route(coordinator);
        let (output, ForGroups { closes, opens, steer }) = coordinator.advance(context.waker());
        let node = coordinator.node();
        // Shards name the cluster as soon as they lead.
        if *front.clusters.borrow() != node.cluster() {
            front.clusters.send_replace(node.cluster());
        }
        closes.into_iter().for_each(|group| self.nodes.close(group));
        for group in opens {
            self.nodes.open(group, node.config(), &front.credentials, &self.orders)?;
        }
        self.pass_on(node, output);
        if let Some(steer) = steer {
            let groups = self.nodes.groups().into_iter();
            groups.for_each(|group| self.nodes.tell(group, Event::Steer(steer.clone())));
        }
        front.publish_route(coordinator);
        if coordinator.has_stopped() { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Returns the events for the node. Tokio gives none after 128 in a turn, so the two sources
    /// alternate: busy groups must not keep the coordinator from hearing other hosts.
    fn events<'a>(
        local: &'a mut mpsc::UnboundedReceiver<Event>,
        inbox: &'a mut mpsc::Receiver<Event>,
        context: &'a mut Context<'_>,
    ) -> impl Iterator<Item = Event> {
        let ready = |event| if let Poll::Ready(event) = event { event } else { None };
        std::iter::repeat_with(move || {
            [local.poll_recv(context), inbox.poll_recv(context)].map(ready)
        })
        .take_while(|pair| pair.iter().any(Option::is_some))
        .flatten()
        .flatten()
    }

    fn turn_of_group(&mut self, group: &mut Group, context: &mut Context<'_>) {
        for event in Self::events(&mut self.local, &mut self.inbox, context) {
            match event {
                Event::Received(envelope) => group.receive(*envelope),
                Event::Unreachable(address, why) => group.unreachable(&address, &why),
                Event::Done(done) => group.done(done),
                Event::Steer(steer) => group.steer(*steer),
                Event::Accepted(socket, handshake) => self.network.take_on(socket, handshake),
                other => unreachable!("{other:?} is for the coordinator"),
            }
        }
        let (output, state) = group.advance(context.waker());
        self.pass_on(group.node(), output);
        state.into_iter().for_each(|state| self.nodes.tell(0, Event::Group(state)));
    }

    fn pass_on(&mut self, node: &Node, Output { envelopes, renewals, jobs, orders }: Output) {
        renewals.iter().for_each(|address| self.network.renew(address));
        let sends_entries = node.is_leader() && !envelopes.is_empty();
        self.network.send(envelopes);
        // These threads end only after this one.
        for job in jobs {
            if sends_entries && matches!(job, Job::Write(_)) {
                // The way through a follower is longer, so the tasks that send run first.
                let worker = self.workers[job.worker()].clone();
                tokio::spawn(async move { _ = worker.send(job) });
            } else {
                _ = self.workers[job.worker()].send(job);
            }
        }
        let group = node.config().group;
        orders.into_iter().for_each(|order| _ = self.orders.send((group, order)));
    }
}

fn ticks() -> Interval {
    let mut ticks = tokio::time::interval(TICK);
    // A process that was stopped must hear of the leader before it asks for votes.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

impl Front {
    fn publish_route(&mut self, coordinator: &mut Coordinator) {
        let (route, node) = (coordinator.route(), coordinator.node());
        let ailment = coordinator.ailment(&route);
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
            self.surveys.send_replace(Arc::new(coordinator.survey(&self.monitor)));
            self.routes.send_replace(route);
        }
    }
}

/// Where the threads for jobs take them, and these threads.
type Workers = (Vec<Sender<Job>>, Vec<JoinHandle<()>>);

/// Starts the threads for jobs. They end after the last job.
pub fn start_workers(archive: &Arc<Archive>, events: &mpsc::Sender<Event>) -> io::Result<Workers> {
    let names: [_; Job::WORKERS] = ["log-writes", "log-files", "checkpoints"];
    let start = |name| {
        let ((to, jobs), archive, events) = (channel(), archive.clone(), events.clone());
        let thread = spawn(name, move || -> Result<(), StorageError> {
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
        Ok((to, thread))
    };
    names.into_iter().map(start).collect()
}
