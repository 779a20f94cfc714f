//! The hosts, the network between them, and the course of a run.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;
use ringway_checker::chance::{Chance, Rate};
use ringway_cluster::wire::{Body, Cut, Envelope, Layout, LayoutId};
use ringway_gateway::cluster::Request;
use ringway_proto::JoinClusterRequest;
use ringway_shards::queue::partitions::Partitions;

use crate::clients::Clients;
use crate::host::Host;
use crate::stores::PARTITIONS;

/// Faults in each run.
const FAULTS: u32 = 25;
/// Milliseconds within which a cluster without faults is whole, and its queues are empty.
pub const RECOVERY_MS: u64 = 120_000;

/// A Raft group that has more elections than these within so many milliseconds is in a loop.
const ELECTIONS_MAX: (usize, u64) = (8, 2_000);

/// A planted bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Bug {
    VoteForgotten,
    ConfirmedBeforeSync,
    OldLeaderDelivers,
}

pub type Counts = BTreeMap<&'static str, u64>;

/// What all hosts have in common.
pub struct Shared {
    pub now_ms: u64,
    pub chance: Chance,
    pub bug: Option<Bug>,
    /// The partitions and shards of the plane, if real shards run on the hosts.
    pub real_shards: Option<Partitions>,
    /// The clients of the hosts otherwise.
    pub clients: Clients,
    /// The last entry that a host has applied.
    pub applied: u64,
    /// The hash of the queues of a Raft group after some entries.
    pub states: BTreeMap<(u8, u64), u64>,
    /// The groups into which an operator tries to split the cluster.
    pub groups: Option<u8>,
    /// The id of the leader of each term.
    pub leaders: BTreeMap<u64, u64>,
    pub group_leaders: BTreeMap<(u8, u64), BTreeMap<u64, u64>>,
    /// When each term of a Raft group in a cluster has got its leader.
    elected_ms: BTreeMap<(u8, u64), BTreeMap<u64, u64>>,
    /// The terms of committed entries, by their cluster, Raft group and index.
    pub terms: BTreeMap<(u64, u8, u64), u64>,
    /// The offers of groups with which shards have begun.
    pub offers: BTreeSet<(u8, LayoutId)>,
    pub last_cut: Option<Cut>,
    /// Whether the next payloads that a host receives with a checkpoint do not fit.
    pub is_disk_tight: bool,
    /// The partitions that have got a leader in each layout.
    pub led: BTreeSet<(LayoutId, u32)>,
    /// Whether turns of shards have found that a member cannot read the newest format.
    pub old_readers: BTreeSet<bool>,
    /// Whether the clients send no requests.
    pub is_idle: bool,
    pub counts: Counts,
}

impl Shared {
    /// Returns the newest layout that a host has begun.
    pub fn layout(&self) -> LayoutId {
        self.led.last().map_or((0, 0), |it| it.0)
    }

    pub fn partitions(&self) -> usize {
        self.real_shards.map_or(PARTITIONS, |partitions| partitions.count())
    }

    /// Notes that the host with this index in a layout begins to lead its partitions.
    pub fn note_lead(&mut self, layout: &Layout, here: usize) {
        for partition in layout.partitions_of(layout.hosts[here].id, self.partitions() as u32) {
            let is_first = self.led.insert((layout.id(), partition));
            assert!(is_first, "partition {partition} has two leaders in {layout:?}");
        }
        for offer in layout.groups_of(here) {
            assert!(self.offers.insert(offer), "{offer:?} is used twice");
            self.count("offers that were used");
        }
        if !layout.absences.is_empty() {
            self.count("layouts without some groups");
        }
        self.count(if here == 0 { "layouts" } else { "followers that led partitions" });
    }

    /// Messages cost nothing here, while such a loop would use all CPU time of real hosts.
    pub fn note_election(&mut self, group: (u8, u64), term: u64) {
        let (terms, (most, within_ms)) = (self.elected_ms.entry(group).or_default(), ELECTIONS_MAX);
        let at_ms = *terms.entry(term).or_insert(self.now_ms);
        let earlier = terms.range(..=term).nth_back(most);
        assert!(earlier.is_none_or(|(_, it)| it + within_ms < at_ms), "{group:?} keeps electing");
    }

    /// Lets the checks accept that a group of one partition begins again without queues.
    pub fn forget_group(&mut self, group: u8) {
        self.states.retain(|(of, _), _| *of != group);
        self.offers.retain(|(of, _)| *of != group);
        self.clients.forget(usize::from(group - 1));
    }

    pub fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }
}

pub struct World {
    pub shared: Shared,
    pub hosts: Vec<Host>,
    /// Directions in which nothing arrives.
    pub cut: BTreeSet<(usize, usize)>,
    /// The longest delay of messages to each host.
    pub delays_ms: Vec<usize>,
    /// How often a message is lost, and how often it arrives twice.
    pub loss: Rate,
    /// When a host was last asked to leave.
    pub left_ms: u64,
    /// The newest layout whose end a leader has announced.
    pub ended: LayoutId,
    /// Messages with their recipients, by the time of their arrival.
    in_flight: BTreeMap<u64, Vec<(usize, Vec<u8>)>>,
    /// The first proposal of each host in its last layout. It arrives again when the next begins.
    first_proposals: BTreeMap<usize, (LayoutId, Envelope)>,
}

impl World {
    /// Creates a cluster of one host, which the others begin to join.
    pub fn new(seed: u64, bug: Option<Bug>) -> Self {
        Self::without_cluster(seed, bug).found()
    }

    /// Lets the first host create the cluster.
    pub fn found(mut self) -> Self {
        self.pass(10);
        self.hosts[0].ask(Request::Init);
        self.until("the cluster is created", |world| world.leader().is_some());
        self
    }

    /// Creates three or five hosts that have not started yet.
    pub fn without_cluster(seed: u64, bug: Option<Bug>) -> Self {
        Self::with_hosts(seed, bug, &[3, 3, 5])
    }

    /// The same with one of these numbers of hosts.
    pub fn with_hosts(seed: u64, bug: Option<Bug>, counts_of_hosts: &[usize]) -> Self {
        let (clients, applied, states, leaders, led, old_readers, is_idle, counts) =
            Default::default();
        let chance = Chance::new(seed);
        let mut shared = Shared {
            now_ms: 0,
            chance,
            bug,
            real_shards: None,
            clients,
            applied,
            states,
            groups: None,
            group_leaders: BTreeMap::new(),
            elected_ms: BTreeMap::new(),
            terms: BTreeMap::new(),
            offers: BTreeSet::new(),
            last_cut: None,
            is_disk_tight: false,
            leaders,
            led,
            old_readers,
            is_idle,
            counts,
        };
        let count = shared.chance.pick(counts_of_hosts);
        let hosts = (0..count).map(|number| Host::new(number, &mut shared)).collect();
        let (cut, loss, left_ms, in_flight, first_proposals) = Default::default();
        Self {
            shared,
            hosts,
            cut,
            delays_ms: vec![2; count],
            loss,
            left_ms,
            ended: (0, 0),
            in_flight,
            first_proposals,
        }
    }

    /// Panics if a rule is broken.
    pub fn run(seed: u64, bug: Option<Bug>) -> Counts {
        Self::new(seed, bug).suffer(seed, None)
    }

    /// Like [`World::run`]. An operator tries to split the cluster from one of the first faults on.
    pub fn run_split(seed: u64) -> Counts {
        Self::with_hosts(seed, None, &[3, 4, 5, 6])
            .found()
            .suffer(seed, Some(2 + (seed / 2 % 2) as u8))
    }

    fn suffer(self, seed: u64, groups: Option<u8>) -> Counts {
        let mut world = self;
        // Half of the runs are balanced most of the time.
        let balances = seed.is_multiple_of(2);
        for fault in 0..FAULTS {
            if groups.is_some() && u64::from(fault) == seed % 5 {
                world.make_whole();
                world.shared.groups = groups;
            }
            if balances {
                world.ask_any(Request::Balance);
            }
            let pause = world.shared.chance.pick(&[20, 300, 1_000, 2_000, 4_000]);
            world.pass(pause);
            world.cause_fault(true);
        }
        world.heal();
        world.until("the cluster is whole", Self::is_whole);
        let messages = world.consume_all();
        world.shared.counts.insert("messages", messages);
        world.shared.counts.insert("leaders", world.shared.leaders.len() as u64);
        world.shared.counts
    }

    /// Ends the puts, and waits until all messages are delivered. Returns their number.
    pub fn consume_all(&mut self) -> u64 {
        self.shared.clients.puts_no_more = true;
        self.until("the queues are empty", |world| {
            let newest = Some(world.shared.layout());
            let serving = world.hosts.iter().filter(|host| host.served_layout() == newest);
            serving.map(Host::empty_partitions).sum::<usize>() == PARTITIONS
        });
        self.shared.clients.check_all_delivered()
    }

    pub fn pass(&mut self, ms: u64) {
        let end = self.shared.now_ms + ms;
        while self.shared.now_ms < end {
            self.step();
        }
    }

    pub fn until(&mut self, what: &str, is_reached: impl Fn(&Self) -> bool) {
        let end = self.shared.now_ms + RECOVERY_MS;
        while !is_reached(self) {
            let all = || self.hosts.iter().map(Host::status).collect::<Vec<_>>();
            assert!(self.shared.now_ms < end, "it never happens that {what}: {:#?}", all());
            self.pass(50);
        }
    }

    /// Returns the leader of the newest term, if it serves.
    pub fn leader(&self) -> Option<usize> {
        let (term, id) = self.shared.leaders.last_key_value()?;
        let serves = |host: &Host| host.served_layout().is_some_and(|it| it.0 == *term);
        self.hosts.iter().position(|host| host.id == *id && serves(host))
    }

    /// Returns the hosts that lead partitions in the newest layout.
    pub fn serving(&self) -> Vec<usize> {
        let serves = |host: &usize| self.hosts[*host].served_layout() == Some(self.shared.layout());
        (0..self.hosts.len()).filter(serves).collect()
    }

    /// Sends a request to a host that leads partitions, if there is one.
    pub fn ask_any(&mut self, request: Request) {
        let serving = Some(self.serving()).filter(|it| !it.is_empty()).unwrap_or(vec![0]);
        self.hosts[self.shared.chance.pick(&serving)].ask(request);
    }

    /// Returns true if exactly the current hosts vote, and all groups are where they stay.
    pub fn is_whole(&self) -> bool {
        let status = self.leader().and_then(|leader| self.hosts[leader].status());
        let status = status.filter(|it| it.moves.is_empty() && it.absent_groups.is_empty());
        let members = status.map(|status| status.members).unwrap_or_default();
        let votes = |host: &Host| {
            let member = members.iter().find(|it| it.id == format!("{:016x}", host.id));
            member.is_some_and(|it| {
                ["leader", "follower"].contains(&&*it.role) && it.lag < 5 && it.reachable
            })
        };
        members.len() == self.hosts.len() && self.hosts.iter().all(votes)
    }

    pub fn step(&mut self) {
        self.shared.now_ms += self.shared.chance.between(1, 10);
        while let Some(due) =
            self.in_flight.first_entry().filter(|it| *it.key() <= self.shared.now_ms)
        {
            for (to, bytes) in due.remove() {
                self.hosts[to].receive(Envelope::decode(&*bytes).expect("it was encoded"));
            }
        }
        for from in 0..self.hosts.len() {
            for (address, envelope) in self.hosts[from].turn(&mut self.shared) {
                self.send(from, &address, &envelope);
            }
        }
        if self.shared.chance.once_in(30) {
            self.operate();
        }
    }

    fn send(&mut self, from: usize, address: &str, envelope: &Envelope) {
        let to = self.hosts.iter().position(|host| host.address == address).expect("a host");
        match &envelope.body {
            Some(Body::Share(share)) if share.before == 0 && share.sections.is_some() => {
                self.first_proposals.insert(from, ((share.term, share.number), envelope.clone()));
            }
            Some(Body::Report(report)) if report.cut.is_some() => {
                self.shared.last_cut.clone_from(&report.cut);
            }
            Some(Body::Raft(raft)) if envelope.group > 0 && raft.is_of_leader() => {
                self.shared.count("heartbeats of groups");
            }
            Some(Body::Layout(layout)) => {
                if layout.is_ending && envelope.group == 0 {
                    self.ended = self.ended.max(layout.id());
                }
                let old = self.first_proposals.extract_if(to..=to, |_, it| it.0 < layout.id());
                old.for_each(|(_, (_, late))| self.hosts[from].receive(late));
            }
            _ => {}
        }
        let chance = &mut self.shared.chance;
        if self.cut.contains(&(from, to)) && chance.once_in(20) {
            self.hosts[from].lose_shards_of(address);
        }
        if self.cut.contains(&(from, to)) || chance.happens(self.loss) {
            return;
        }
        if !self.hosts[to].is_running() && chance.once_in(2) {
            return self.hosts[from].refused_by(address);
        }
        for _ in 0..=u8::from(chance.happens(self.loss)) {
            let at = self.shared.now_ms + chance.magnitude(self.delays_ms[to]) as u64;
            self.in_flight.entry(at).or_default().push((to, envelope.encode_to_vec()));
        }
    }

    /// Does for one host what its status tells an operator to do.
    fn operate(&mut self) {
        let [one, other] = [0; 2].map(|_| self.shared.chance.below(self.hosts.len()));
        let (member, host) = (self.hosts[other].address.clone(), &mut self.hosts[one]);
        self.shared.groups.map(|groups| host.split(groups));
        let problem = host.status().map(|status| status.problem).unwrap_or_default();
        if problem.contains("no member of a cluster yet") {
            host.ask(Request::Join(JoinClusterRequest { member, replaces: String::new() }));
        } else if problem.contains("has left") {
            self.shared.count("hosts that left");
            host.erase(&mut self.shared);
        } else if problem.contains("has lost changes") {
            assert!(host.is_outdated, "{} is excluded without a reason", host.address);
            self.shared.count("outdated disks");
            host.erase(&mut self.shared);
        }
    }
}
