//! The process of a simulated host: its nodes, their workers, and the thread that obeys their
//! orders. Each of them continues at its own pace.

use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::task::Waker;

use ringway_cluster::coordinator::{Coordinator, ForGroups};
use ringway_cluster::group::{Group, GroupState, Steer};
use ringway_cluster::jobs::{Done, Job, Worker, Write};
use ringway_cluster::node::{Node, NodeConfig, Order};
use ringway_cluster::offers::{Gathering, Offer, Offers};
use ringway_cluster::wire::{Envelope, LayoutId};
use ringway_shards::plane::Sections;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::replicated::{DISCARD, VOTE};

use crate::host::{SIZES, Shards};
use crate::world::{Bug, Shared};

/// A disk writes so many bytes completely or not at all.
const SECTOR_BYTES: usize = 64;

/// By the group and the id of a node, the last term in which it has granted its vote, and to whom.
pub type Granted = BTreeMap<(u8, u64), (u64, u64)>;

pub struct Process {
    /// By group.
    replicas: BTreeMap<u8, Replica>,
    orders: VecDeque<(u8, Order)>,
    offers: Offers,
    gathered: Option<Box<Gathering>>,
    /// For each offer of kept stores, the log of its group at that time.
    logs: BTreeMap<(u8, LayoutId), Sections>,
    pub inbox: Vec<Envelope>,
    pub shards: Box<dyn Shards>,
    pub is_stopping: bool,
}

/// A node with its workers.
struct Replica {
    role: Role,
    worker: Worker,
    jobs: [VecDeque<Job>; Job::WORKERS],
    /// What the other threads of the host have told it.
    told: VecDeque<Told>,
    /// How long a tick takes by the clock of this host, and when the next one is.
    tick_ms: u64,
    ticks_at_ms: u64,
    last_written: u64,
    /// The last write, if a planted bug has not synced it.
    unsynced: Option<Write>,
}

enum Role {
    Coordinator(Box<Coordinator>),
    Group(Box<Group>),
}

/// Calls a method that both roles have.
macro_rules! either {
    ($role:expr, $($call:tt)*) => {
        match $role {
            Role::Coordinator(it) => it.$($call)*,
            Role::Group(it) => it.$($call)*,
        }
    };
}

impl Role {
    fn node(&self) -> &Node {
        either!(self, node())
    }

    fn tell(&mut self, told: Told) {
        match (self, told) {
            (role, Told::Done(done)) => either!(role, done(done)),
            (Self::Coordinator(it), Told::State(state)) => it.note_group(*state),
            (Self::Group(it), Told::Steer(steer)) => it.steer(*steer),
            _ => unreachable!("that is for the other role"),
        }
    }
}

enum Told {
    Done(Done),
    State(Box<GroupState>),
    Steer(Box<Steer>),
}

impl Process {
    pub fn new(
        config: NodeConfig,
        shards: Box<dyn Shards>,
        granted: &Granted,
        shared: &mut Shared,
    ) -> Self {
        let replicas = BTreeMap::from([(0, Replica::open(config, granted, shared))]);
        let (orders, offers, gathered, logs, inbox, is_stopping) = Default::default();
        Self { replicas, orders, offers, gathered, logs, inbox, shards, is_stopping }
    }

    /// Returns the node of group 0.
    pub fn node(&self) -> &Node {
        self.coordinator().node()
    }

    pub fn coordinator(&self) -> &Coordinator {
        let Role::Coordinator(coordinator) = &self.replicas[&0].role else { unreachable!() };
        coordinator
    }

    pub fn coordinator_mut(&mut self) -> &mut Coordinator {
        let role = self.replicas.get_mut(&0).map(|replica| &mut replica.role);
        let Some(Role::Coordinator(coordinator)) = role else { unreachable!() };
        coordinator
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.replicas.values().map(|replica| replica.role.node())
    }

    pub fn refused_by(&mut self, address: &str) {
        self.replicas
            .values_mut()
            .for_each(|it| either!(&mut it.role, unreachable(address, "refused")));
    }

    /// Lets each thread continue, or not. Returns the messages for other hosts.
    pub fn turn(
        &mut self,
        (is_stalled, is_full): (bool, bool),
        granted: &Granted,
        shared: &mut Shared,
    ) -> Vec<(String, Envelope)> {
        self.shards.serve(shared);
        for _ in 0..self.replicas.len() {
            if let Some(order) = self.orders.pop_front_if(|_| shared.chance.once_in(2)) {
                self.obey(order, shared);
            }
        }
        let mut envelopes = Vec::new();
        for group in Vec::from_iter(self.replicas.keys().copied()) {
            let is_late = self.replicas.len() > 1 && shared.chance.once_in(3);
            let Some(replica) = self.replicas.get_mut(&group) else { continue };
            for told in std::iter::from_fn(|| replica.told.pop_front_if(|_| !is_late)) {
                replica.role.tell(told);
            }
            if !is_stalled {
                replica.use_disk(is_full, shared);
            }
            let arrived = self.inbox.extract_if(.., |it| it.group == u32::from(group));
            arrived.for_each(|envelope| either!(&mut replica.role, receive(envelope)));
            if shared.now_ms >= replica.ticks_at_ms {
                replica.ticks_at_ms = shared.now_ms + replica.tick_ms;
                either!(&mut replica.role, tick());
            }
            let (output, mut for_groups, mut state);
            (for_groups, state) = (ForGroups::default(), None);
            match &mut replica.role {
                Role::Coordinator(it) => (output, for_groups) = it.advance(Waker::noop()),
                Role::Group(it) => (output, state) = it.advance(Waker::noop()),
            }
            output.jobs.into_iter().for_each(|job| replica.jobs[job.worker()].push_back(job));
            for order in &output.orders {
                if let Order::Offer(Offer { id, after: Some(_), .. }) = order {
                    self.logs.insert((group, *id), whole_log(replica.role.node()));
                }
            }
            self.orders.extend(output.orders.into_iter().map(|order| (group, order)));
            state.into_iter().for_each(|state| self.tell(0, Told::State(state)));
            for_groups.closes.into_iter().for_each(|old| self.close(old, shared));
            for (new, count) in for_groups.opens {
                let config = self.node().config().of_group(new, count).expect("it is intact");
                let before = self.replicas.insert(new, Replica::open(config, granted, shared));
                assert!(before.is_none(), "group {new} is opened twice");
            }
            for other in self.replicas.values_mut().skip(1) {
                other.told.extend(for_groups.steer.clone().map(Told::Steer));
            }
            envelopes.extend(output.envelopes);
        }
        self.inbox.clear();
        envelopes
    }

    fn tell(&mut self, group: u8, told: Told) {
        if let Some(replica) = self.replicas.get_mut(&group) {
            replica.told.push_back(told);
        }
    }

    /// Ends a node. Its workers complete their jobs.
    fn close(&mut self, group: u8, shared: &mut Shared) {
        let Replica { jobs, mut worker, .. } = self.replicas.remove(&group).expect("it is open");
        jobs.into_iter().flatten().for_each(|job| _ = worker.run(job).expect("the disk works"));
        self.orders.retain(|order| order.0 != group);
        self.orders.push_back((group, Order::Close));
        shared.count("replicas that were dropped");
    }

    fn obey(&mut self, (group, order): (u8, Order), shared: &mut Shared) {
        let node = self.replicas.get(&group).map_or(self.node(), |replica| replica.role.node());
        let archive = node.config().archive.clone();
        let mut pass_on = |order| self.shards.obey(order, (group, &archive), shared);
        let done = match order {
            Order::Restore(number, _) => match pass_on(order) {
                true => {
                    self.offers.note_restored(group);
                    Done::Applied(number)
                }
                false => Done::NotRestored(number),
            },
            Order::Apply(number, _) => {
                self.offers.is_restored(group).then(|| pass_on(order));
                Done::Applied(number)
            }
            Order::Offer(offer) => return self.offers.add(group, offer),
            Order::Gather(mut gathering) => {
                let Some(taken) = self.offers.take(&mut gathering) else {
                    return shared.count("offers that ended before their layout");
                };
                taken.into_iter().for_each(|(group, done)| self.tell(group, Told::Done(done)));
                for offer in gathering.layout.groups_of(gathering.here) {
                    self.shards.gather(offer.0, self.logs.remove(&offer));
                }
                Done::Gathered(self.gathered.insert(gathering).layout.id(), Default::default())
            }
            Order::Begin(summaries) => {
                let gathered = self.gathered.take().expect("the node has its summary");
                let Gathering { layout, here, proposers, .. } = *gathered;
                assert_eq!(summaries.len(), layout.hosts.len());
                pass_on(Order::Lead(layout, here, proposers));
                return;
            }
            Order::Close => {
                self.offers.close(group);
                self.logs.retain(|(of, _), _| *of != group);
                return self.tell(0, Told::Done(Done::Closed(group)));
            }
            Order::Depose if group > 0 => return self.offers.withdraw(group),
            Order::Lead(..) => {
                pass_on(order);
                return;
            }
            Order::Depose => {
                if self.gathered.take().is_some() {
                    shared.count("layouts that were gathered in vain");
                }
                return self.shards.depose(&self.offers.note_deposed());
            }
        };
        self.tell(group, Told::Done(done));
    }

    /// Cuts the power. Any sectors of a write under way may have reached the disk, and other jobs
    /// may be done without the node knowing it. Returns false if a planted bug has lost a write.
    pub fn crash(self, shared: &mut Shared) -> bool {
        let mut is_intact = true;
        for Replica { jobs, mut worker, unsynced, .. } in self.replicas.into_values() {
            if let Some(write) = unsynced {
                write.file.file.write_all_at(&[0; 8], write.at).expect("it is writable");
                is_intact = false;
                continue;
            }
            for job in jobs.into_iter().filter_map(|mut jobs| jobs.pop_front()) {
                if shared.chance.once_in(2) {
                    worker.run(job).expect("the disk works");
                } else if let Job::Write(write) = job {
                    shared.count("torn writes");
                    let mut bytes = Vec::new();
                    write.encode(&mut bytes);
                    let sectors =
                        (write.at..).step_by(SECTOR_BYTES).zip(bytes.chunks(SECTOR_BYTES));
                    for (at, sector) in sectors.filter(|_| shared.chance.once_in(2)) {
                        write.file.file.write_all_at(sector, at).expect("it is writable");
                    }
                }
            }
        }
        is_intact
    }
}

impl Replica {
    fn open(config: NodeConfig, granted: &Granted, shared: &mut Shared) -> Self {
        let (archive, chance) = (config.archive.clone(), &mut shared.chance);
        // Checkpoints are made from abstracts, from the log files, or from both in turn.
        archive.limit_abstracts(chance.pick(&[usize::MAX, 0, SIZES.log_bytes as usize]));
        let granted =
            granted.get(&(config.group, archive.folder().id())).copied().unwrap_or_default();
        if config.run.is_multiple_of(3) {
            archive.resume_always();
        }
        let role = match config.group {
            0 => Coordinator::open(config).map(|it| Role::Coordinator(it.into())),
            _ => Group::open(config).map(|it| Role::Group(it.into())),
        };
        let role = role.expect("what was stored is intact");
        let node = role.node();
        let remembers = node.vote().0 > granted.0 || node.vote() == granted;
        assert!(remembers, "{} has forgotten its vote", node.config().address);
        Self {
            role,
            worker: Worker::new(archive),
            jobs: Default::default(),
            told: VecDeque::new(),
            tick_ms: chance.between(75, 120),
            ticks_at_ms: 0,
            last_written: 0,
            unsynced: None,
        }
    }

    fn use_disk(&mut self, is_full: bool, shared: &mut Shared) {
        // A host that knows of its full disk declines entries. Otherwise its writes fail.
        let knows = is_full && !self.tick_ms.is_multiple_of(3);
        let archive = &self.role.node().config().archive;
        archive.limit_bytes(if knows { 0 } else { u64::MAX });
        if knows && archive.log_room_bytes(false) > 0 {
            // Its logs have used up their reserve.
            let _ = std::fs::remove_file(archive.folder().path().join("reserve-logs.new"));
        }
        for (worker, slowness) in [2, 3, 10].into_iter().enumerate() {
            let job = self.jobs[worker].pop_front_if(|_| shared.chance.once_in(slowness));
            let Some(mut job) = job else { continue };
            let full =
                || StorageError::Io { path: "".into(), source: ErrorKind::StorageFull.into() };
            let done = match &mut job {
                Job::Prepare { .. } if is_full && !knows => Some(Done::Prepared(Err(full()))),
                Job::Arrange(..) if is_full => {
                    Some(Done::Arranged(Default::default(), Some(full())))
                }
                Job::Checkpoint(_) | Job::Receive(..) if is_full => {
                    Some(Done::Checkpoint(Err(full())))
                }
                Job::Receive(piece, _) if !piece.payloads.is_empty() && shared.is_disk_tight => {
                    shared.is_disk_tight = false;
                    shared.count("transfers without room");
                    let done = self.worker.give_up_transfer(full());
                    match &done {
                        Done::Checkpoint(Err(error)) => assert!(error.is_full(), "{error}"),
                        _ => shared.count("thinned checkpoints"),
                    }
                    self.role.tell(Told::Done(done));
                    None
                }
                other => {
                    self.observe(other, shared);
                    self.worker.run(job).expect("the disk works")
                }
            };
            let has_failed =
                matches!(done, Some(Done::Checkpoint(Err(_)) | Done::Arranged(_, Some(_))));
            assert!(is_full || !has_failed, "{done:?}");
            done.into_iter().for_each(|done| self.role.tell(Told::Done(done)));
        }
    }

    /// Counts what happens, and plants bugs.
    fn observe(&mut self, job: &mut Job, shared: &mut Shared) {
        let write = match job {
            Job::Checkpoint(_) => return shared.count("checkpoints"),
            Job::Arrange(..) => return shared.count("foundings of groups"),
            Job::Receive(..) if self.role.node().config().group > 0 => {
                return shared.count("pieces of groups");
            }
            Job::Receive(..) => return shared.count("pieces"),
            Job::Write(write) => write,
            _ => return,
        };
        for (header, content) in &mut write.entries {
            match header.partition {
                VOTE if shared.bug == Some(Bug::VoteForgotten) => {
                    *content = [&[0; 8], &content[8..]].concat().into();
                }
                VOTE => {}
                DISCARD => shared.count("discarded entries"),
                _ if std::mem::replace(&mut self.last_written, header.index) >= header.index => {
                    shared.count("replaced entries");
                }
                _ => {}
            }
        }
        if shared.bug == Some(Bug::ConfirmedBeforeSync) {
            self.unsynced = Some(Write { file: write.file.clone(), at: write.at, entries: vec![] });
        }
    }
}

/// Returns all changes from which the stores of a node could be restored.
fn whole_log(node: &Node) -> Sections {
    let (checkpoint, entries) = node.whole_log();
    let state = checkpoint.iter().flat_map(|it| it.sections()).map(|it| it.expect("it is intact"));
    state.chain(entries.iter().flat_map(|it| it.sections().expect("it is intact"))).collect()
}
