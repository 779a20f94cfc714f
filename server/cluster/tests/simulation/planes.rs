//! Real shards on the simulated hosts, with the clients and the checker of `ringway-simulator`.
//!
//! In a layout with several hosts, the shards belong to these hosts in turn. So their changes reach
//! the log in any order, and a failure can take those of one shard and leave those of another. In a
//! split cluster each shard has partitions of all Raft groups, so that holds within a shard too.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use ringway_cluster::node::Order;
use ringway_cluster::wire::LayoutId;
use ringway_gateway::cluster::Request;
use ringway_proto::MoveLeaderRequest;
use ringway_shards::plane::Sections;
use ringway_shards::queue::partitions::{Absences, Partitions};
use ringway_shards::queue::trials::{Reached, State};
use ringway_shards::replication::Proposer;
use ringway_shards::storage::archive::Archive;
use ringway_simulator::canary::Canary;
use ringway_simulator::cluster::{Cluster, Layout, Lead, Standing};
use ringway_simulator::reach;
use ringway_simulator::run::{Failure, Options, Report, run_on};

use crate::host::Shards;
use crate::world::{Counts, Shared, World};

/// Seeds in which each kind of event happens.
const SEEDS: u64 = 12;
/// Steps between two faults, on average: 1.5 s.
const STEPS_PER_FAULT: u32 = 270;
/// Milliseconds without a layout after which the network is healed.
const WEDGED_MS: u64 = 3_000;

/// The changes that a host has applied, and its part in the layout.
pub struct Standby {
    archive: Arc<Archive>,
    seed: u64,
    /// By group, the number of its last restore and the changes since then.
    groups: BTreeMap<u8, (u64, Sections)>,
    /// Those of the groups that are about to lead.
    gathered: BTreeMap<u8, (u64, Sections)>,
    leading: Option<Leading>,
    hosts: Vec<(String, u64)>,
}

struct Leading {
    layout: LayoutId,
    /// The shards of this host with their numbers, until they begin.
    leads: Vec<(usize, Lead)>,
    groups: (Vec<u8>, Absences),
    restores: BTreeMap<u8, u64>,
    /// The proposers that no shard gets. They tell what the node asks of the shards.
    spare: Vec<Proposer>,
}

impl Standby {
    pub fn new(archive: Arc<Archive>) -> Self {
        let (seed, groups, gathered, leading, hosts) = Default::default();
        Self { archive, seed, groups, gathered, leading, hosts }
    }

    /// Returns the number of proposers that a host needs for a plane with so many shards.
    pub fn proposers_for(shards: usize) -> usize {
        shards + 1
    }

    fn standing(&self, layout: LayoutId) -> Standing {
        match &self.leading {
            _ if self.served_layout() != Some(layout) => Standing::IsOver,
            Some(leading) if leading.spare[0].must_stop() => Standing::Ends,
            _ => Standing::Serves,
        }
    }
}

impl Shards for Standby {
    fn obey(&mut self, order: Order, (group, _): (u8, &Arc<Archive>), shared: &mut Shared) -> bool {
        match order {
            Order::Restore(_, checkpoint) => {
                self.seed = checkpoint.roster.seed;
                shared.count("restores");
                let sections = checkpoint.sections().map(|it| it.expect("it is intact"));
                self.groups.insert(group, (shared.counts["restores"], sections.collect()));
            }
            Order::Apply(_, entries) => {
                let sections = entries.iter().flat_map(|it| it.sections().expect("it is intact"));
                self.groups.get_mut(&group).expect("it is restored").1.extend(sections);
            }
            Order::Lead(layout, here, mut spare) => {
                shared.note_lead(&layout, here);
                let (is_split, shards) = (!layout.groups.is_empty(), spare.len() - 1);
                let restores = self.gathered.iter().map(|(group, it)| (*group, it.0)).collect();
                if !is_split {
                    self.gather(0, None);
                }
                let gathered = std::mem::take(&mut self.gathered).into_values();
                let sections = Vec::from_iter(gathered.flat_map(|(_, sections)| sections));
                let lead = |shard| {
                    let (proposer, archive) = (spare.remove(0), self.archive.clone());
                    (shard, Lead { sections: sections.clone(), proposer, archive })
                };
                let is_own = |shard: &usize| is_split || shard % layout.hosts.len() == here;
                let leads = (0..shards).filter(is_own).map(lead).collect();
                let groups = (layout.groups.clone(), layout.absent_groups());
                self.leading =
                    Some(Leading { layout: layout.id(), leads, groups, restores, spare });
                self.hosts = layout.hosts.iter().map(|it| (it.address.clone(), it.id)).collect();
            }
            _ => unreachable!("the process obeys it"),
        }
        true
    }

    fn gather(&mut self, group: u8, log: Option<Sections>) {
        let (restore, sections) = self.groups.get_mut(&group).expect("it is restored");
        self.gathered.insert(group, (*restore, log.unwrap_or(std::mem::take(sections))));
    }

    fn depose(&mut self, _: &[u8]) {
        (self.leading, self.gathered) = Default::default();
        self.archive.unpin_all();
    }

    fn served_layout(&self) -> Option<LayoutId> {
        self.leading.as_ref().filter(|it| !it.spare[0].is_deposed()).map(|it| it.layout)
    }

    fn hosts(&self) -> &[(String, u64)] {
        &self.hosts
    }

    fn standby(&mut self) -> Option<&mut Standby> {
        Some(self)
    }
}

/// The hosts under a plane.
struct Hosts {
    world: World,
    /// The layout of the plane, and its hosts.
    layout: LayoutId,
    serving: Vec<usize>,
    balances: bool,
    is_calm: bool,
    /// Gets the counts of the world at the end.
    counts: Rc<RefCell<Counts>>,
}

impl Hosts {
    fn new(seed: u64, splits: bool, partitions: Partitions, counts: Rc<RefCell<Counts>>) -> Self {
        let mut world =
            World::with_hosts(seed, None, if splits { &[3, 4, 5, 6] } else { &[3, 3, 5] });
        world.shared.real_shards = Some(partitions);
        let (mut world, balances) = (world.found(), seed.is_multiple_of(2));
        if balances {
            world.until("the cluster is whole", World::is_whole);
            world.ask_any(Request::Balance);
        }
        if splits {
            world.until("the cluster is whole", World::is_whole);
            world.shared.groups = Some(partitions.count().min(2 + seed as usize % 4) as u8);
        }
        Self { world, layout: (0, 0), serving: Vec::new(), balances, is_calm: false, counts }
    }

    /// Returns true if all hosts of a layout after that of the plane have begun to lead.
    fn has_next_layout(&mut self) -> bool {
        let serving = self.world.serving();
        let standby = serving.first().and_then(|host| self.world.hosts[*host].standby());
        let is_complete = standby.is_some_and(|standby| standby.hosts.len() == serving.len());
        is_complete && self.world.shared.layout() > self.layout
    }

    /// Lets one host lead everything, since partitions would return to a host that has failed.
    fn settle(&mut self) {
        self.world.make_whole();
        let leader = self.world.leader().expect("it is whole");
        let member = self.world.hosts[leader].address.clone();
        self.world.hosts[leader].ask(Request::Lead(MoveLeaderRequest { member }));
        self.world.pass(3_000);
        if self.world.shared.layout() == self.layout {
            self.world.hosts[leader].stop();
            self.world.pass(3_000);
        }
        self.world.make_whole();
    }
}

impl Cluster for Hosts {
    fn step(&mut self) -> Standing {
        self.world.step();
        if !self.is_calm && self.world.shared.chance.once_in(STEPS_PER_FAULT) {
            if self.balances {
                self.world.ask_any(Request::Balance);
            }
            // A host that ends meanwhile could not start again, because the shards have its files.
            self.world.cause_fault(false);
        }
        let standing = |host: &usize| {
            let standby = self.world.hosts[*host].standby();
            standby.map_or(Standing::IsOver, |standby| standby.standing(self.layout))
        };
        let worst = self.serving.iter().map(standing).max().expect("a layout has a host");
        if self.has_next_layout() { Standing::IsOver } else { worst }
    }

    fn next_layout(&mut self) -> Layout {
        if self.is_calm {
            self.settle();
        } else if self.world.shared.chance.once_in(12) {
            let victim = self.world.shared.chance.below(self.world.hosts.len());
            self.world.lose_disk(victim);
        }
        let since_ms = self.world.shared.now_ms;
        while !self.has_next_layout() {
            let waited_ms = self.world.shared.now_ms - since_ms;
            assert!(waited_ms < crate::world::RECOVERY_MS, "no layout begins");
            if waited_ms > WEDGED_MS {
                self.world.heal();
            }
            self.world.step();
        }
        (self.layout, self.serving) = (self.world.shared.layout(), self.world.serving());
        // The first shard proposes its bindings on the first host of the layout.
        self.serving.sort_by_key(|host| {
            let host = &mut self.world.hosts[*host];
            host.standby().map(|standby| standby.hosts[0].1) != Some(host.id)
        });
        let (mut seed, mut groups, mut leads) = (0, Default::default(), BTreeMap::<_, Lead>::new());
        let mut restores = BTreeMap::new();
        for host in &self.serving {
            let standby = self.world.hosts[*host].standby().expect("it serves");
            let leading = standby.leading.as_mut().expect("it serves");
            restores.append(&mut leading.restores);
            for (shard, mut lead) in leading.leads.drain(..) {
                let Some(whole) = leads.get_mut(&shard) else {
                    leads.insert(shard, lead);
                    continue;
                };
                whole.sections.append(&mut lead.sections);
                whole.proposer.add_group(0, lead.proposer, lead.archive);
            }
            (seed, groups) = (standby.seed.max(seed), leading.groups.clone());
        }
        let (groups, absences): (Vec<_>, Absences) = groups;
        self.world.shared.count(match self.serving.len() {
            _ if !absences.is_empty() => "planes without some groups",
            _ if !groups.is_empty() => "planes of several groups",
            1 => "other planes",
            _ => "planes of several hosts",
        });
        Layout { seed, groups, absences, restores, leads: leads.into_values().collect() }
    }

    fn calm(&mut self) {
        self.is_calm = true;
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        *self.counts.borrow_mut() = std::mem::take(&mut self.world.shared.counts);
    }
}

/// Runs a seed. The tally of the report includes what has happened to the hosts.
fn run(seed: u64, splits: bool, canary: Option<Canary>) -> Result<Report, Failure> {
    run_with(seed, splits, Options { canary, workflows: true, ..Options::default() })
}

fn run_with(seed: u64, splits: bool, options: Options) -> Result<Report, Failure> {
    let counts = Rc::default();
    let hosts =
        |partitions| Box::new(Hosts::new(seed, splits, partitions, Rc::clone(&counts))) as _;
    let mut report = run_on(seed, options, hosts)
        .map_err(|failure| Failure { replay: format!("SEED={seed}"), ..failure })?;
    report.tally.append(&mut counts.take());
    Ok(report)
}

#[test]
fn real_shards_keep_their_promises_through_failovers() {
    check_seeds(false, &["planes of several hosts", "other planes", "pieces"]);
}

#[test]
fn real_shards_keep_their_promises_in_a_split_cluster() {
    check_seeds(true, &["planes of several groups", "pieces of groups", "kept stores"]);
}

#[test]
fn real_shards_use_each_fast_path_after_a_failover() {
    let (options, seeds) = (Options { swarm: true, ..Options::default() }, crate::seeds(SEEDS));
    let run = |seed| {
        run_with(seed, seed % 3 == 0, options).unwrap_or_else(|failure| panic!("{failure}")).reached
    };
    let mut reached = Reached::default();
    seeds.clone().for_each(|seed| reached.add(&run(seed)));
    let gaps = reach::complete(&mut reached, |state| state == State::TakenOver, seeds.end, run);
    assert!(gaps.is_empty(), "{gaps:#?}\n{}", reach::table(&reached));
}

#[test]
fn real_shards_answer_any_request_through_failovers() {
    for seed in crate::seeds(SEEDS) {
        let trace = crate::number("TRACE").is_some();
        let options = Options { requests: true, trace, ..Options::default() };
        run_with(seed, seed % 2 == 0, options).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

/// The long parts of running instances took the name of a file that a new group had linked.
#[test]
fn a_split_beside_running_instances_keeps_all_payloads() {
    for seed in [214, 232] {
        let options = Options { requests: true, ..Options::default() };
        run_with(seed, true, options).unwrap_or_else(|failure| panic!("{failure}"));
    }
}

fn check_seeds(splits: bool, expected: &[&str]) {
    let (seeds, mut happened) = (crate::seeds(SEEDS), Counts::new());
    for seed in seeds.clone() {
        let report = run(seed, splits, None).unwrap_or_else(|failure| panic!("{failure}"));
        for (what, count) in report.tally {
            *happened.entry(what).or_default() += count;
        }
    }
    println!("seeds {seeds:?}: {happened:#?}");
    for what in expected.iter().chain(&[
        "checkpoints",
        "whole reads",
        "transfers",
        "transfers of the relay without a reply",
        "queues published to",
        "messages of further parts",
        "workflows done",
        "jobs done",
        "walks of an operator",
    ]) {
        assert!(seeds.end - seeds.start < SEEDS || happened.contains_key(what), "no {what}");
    }
}

/// After an outage, each new leader of a group handed over to a host that was cut off too.
#[test]
fn old_reports_cause_no_loop_of_elections() {
    run(98_001, true, None).unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn a_seed_repeats_its_plane() {
    assert_eq!(run(2, false, None), run(2, false, None));
}

#[test]
fn a_transfer_that_acknowledges_before_its_put_is_committed_is_found() {
    let failures = (1..=60).filter_map(|seed| run(seed, false, Some(Canary::TransferEarly)).err());
    let mut sentences = failures.flat_map(|failure| failure.sentences);
    assert!(sentences.any(|sentence| sentence.contains("a transfer has lost its message")));
}
