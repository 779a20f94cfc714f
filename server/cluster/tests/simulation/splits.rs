//! Clusters that are split into several Raft groups.

use std::panic::catch_unwind;

use ringway_cluster::backup::{back_up, split_of};
use ringway_gateway::cluster::Request;
use ringway_proto::{MoveLeaderRequest, RecoverClusterRequest};
use ringway_shards::storage::groups::path_of;
use ringway_shards::storage::inspect::Snapshot;

use crate::faults::PASSING;
use crate::host::new_folder;
use crate::world::{Counts, World};

/// Seeds in which each kind of event happens.
const SEEDS: u64 = 12;

pub const RECOVER: RecoverClusterRequest =
    RecoverClusterRequest { accept_data_loss: true, without_lost_groups: false };

#[test]
fn split_clusters_keep_what_they_have_acknowledged() {
    let (seeds, mut happened) = (crate::seeds(SEEDS), Counts::new());
    for seed in seeds.clone() {
        let counts = catch_unwind(|| World::run_split(seed));
        let counts = counts.unwrap_or_else(|_| panic!("to repeat this: SEED={seed}"));
        counts.into_iter().for_each(|(what, count)| *happened.entry(what).or_default() += count);
    }
    println!("seeds {seeds:?}: {happened:#?}");
    for what in [
        "foundings of groups",
        "offers that were used",
        "kept stores",
        "pieces of groups",
        "replicas that were dropped",
        "layouts without some groups",
        "erased disks",
        "outdated disks",
        "hosts that left",
        "loads",
    ] {
        assert!(seeds.end - seeds.start < SEEDS || happened.contains_key(what), "no {what}");
    }
}

#[test]
fn a_seed_repeats_its_split() {
    assert_eq!(World::run_split(3), World::run_split(3));
}

/// Returns a whole cluster with messages, and its leader.
fn whole(seed: u64) -> (World, usize) {
    let mut world = World::with_hosts(seed, None, &[3]).found();
    world.until("the cluster is whole", World::is_whole);
    world.pass(2_000);
    let leader = world.leader().expect("it is whole");
    (world, leader)
}

/// Returns the number of partitions that each host leads, without those that lead none.
pub fn shares(world: &World) -> Vec<usize> {
    let status = world.leader().and_then(|leader| world.hosts[leader].status());
    let members = status.into_iter().flat_map(|status| status.members);
    members.map(|member| member.partitions.len()).filter(|count| *count > 0).collect()
}

/// Returns a cluster in which three hosts lead a group each.
fn split(seed: u64) -> World {
    let (mut world, leader) = whole(seed);
    world.hosts[leader].split(3);
    world.until("it is spread", |it| it.shared.offers.len() >= 3 && shares(it) == [1, 1, 1]);
    world.pass(3_000);
    world
}

#[test]
fn a_split_outlasts_a_power_failure_at_any_point() {
    for seed in crate::some_of(1..=40) {
        let (mut world, leader) = whole(seed);
        world.hosts[leader].split(3);
        world.pass(200 + 25 * seed);
        let victims = world.hosts.iter_mut().step_by(1 + seed as usize % 2);
        victims.for_each(|host| host.crash(0, &mut world.shared));
        world.shared.groups = Some(3);
        world.until("all hosts have groups", |it| it.hosts.iter().all(|it| it.groups() == 3));
        world.consume_all();
        let is_empty = |it: &World| it.hosts.iter().all(|host| host.messages_of_group_0() == 0);
        world.until("group 0 has dropped the queues", is_empty);
    }
}

#[test]
fn a_split_is_refused_with_its_reason() {
    let (mut world, leader) = whole(1);
    let other = (leader + 1) % world.hosts.len();
    let refusal = |world: &mut World, groups| {
        let leader = world.leader().expect("it serves");
        let answer = world.hosts[leader].split(groups);
        world.pass(100);
        answer.try_recv().expect("it is answered").expect_err("it is refused").1
    };
    assert!(refusal(&mut world, 4).contains("of the 3 partitions"));
    world.hosts[other].crash(u64::MAX, &mut world.shared);
    world.pass(5_000);
    assert!(refusal(&mut world, 2).ends_with(&format!("{} is down", world.hosts[other].address)));
    assert!(refusal(&mut split(1), 2).contains("has 3 groups"));
}

#[test]
fn the_last_host_recovers_all_groups() {
    for seed in crate::some_of(1..=8) {
        let mut world = split(seed);
        world.shared.is_idle = true;
        world.pass(1_000);
        (1..world.hosts.len()).for_each(|it| world.hosts[it].crash(u64::MAX, &mut world.shared));
        world.pass(5_000);
        world.hosts[0].ask(Request::Recover(RECOVER));
        // The groups may have followed group 0 or not.
        world.pass(100 * seed);
        world.hosts[0].crash(0, &mut world.shared);
        world.pass(5_000);
        world.hosts[0].ask(Request::Recover(RECOVER));
        world.shared.is_idle = false;
        world.until("the last host leads", |world| shares(world) == [3]);
        world.consume_all();
    }
}

#[test]
fn a_backup_ends_all_groups_in_a_pause_without_another_layout() {
    for seed in crate::some_of(1..=8) {
        let (mut world, copy) = (split(seed), new_folder());
        let (directory, layout) = (world.hosts[1].directory(), world.shared.layout());
        // Its groups are behind by different times.
        world.delays_ms[1] = 200;
        let split = split_of(&directory).expect("it is split");
        let end_ms = world.shared.now_ms + 60_000;
        let wait = || {
            world.pass(300);
            world.shared.now_ms < end_ms
        };
        let report = back_up(&directory, &split, copy.path(), wait).expect("it is copied");
        assert_eq!((report.damages, world.shared.layout()), (vec![], layout), "seed {seed}");
        let last = |group| {
            let files = Snapshot::open(&path_of(copy.path(), group)).expect("it is readable");
            let replica = files.replica().expect("it is intact");
            replica.entries.last().map(|entry| entry.header.index)
        };
        let ends = &world.shared.last_cut.as_ref().expect("the leader has reported one").ends;
        assert!((1..).zip(ends).all(|(group, end)| last(group).is_none_or(|it| it == end.index)));
        world.heal();
        world.consume_all();
    }
}

#[test]
fn groups_leave_a_host_that_fails_and_return_later() {
    for (seed, fault) in crate::some_of((1..=10).zip(PASSING.into_iter().cycle())) {
        let mut world = split(seed);
        let (before, victim) = (world.shared.layout(), world.serving()[seed as usize % 3]);
        fault(&mut world, victim);
        world.pass(7_000);
        let next = world.shared.layout();
        assert!(next > before && shares(&world).iter().sum::<usize>() == 3, "seed {seed}");
        world.until("it is spread again", |world| shares(world) == [1, 1, 1]);
        world.pass(40_000);
        let last = world.shared.layout();
        world.pass(40_000);
        assert_eq!(world.shared.layout(), last, "seed {seed}: the moves do not end");
    }
}

#[test]
fn one_host_leads_all_groups_on_request() {
    for seed in crate::some_of(1..=4) {
        let mut world = split(seed);
        let host = seed as usize % 3;
        let member = world.hosts[host].address.clone();
        world.ask_any(Request::Lead(MoveLeaderRequest { member }));
        world.pass(8_000);
        assert_eq!((world.leader(), shares(&world)), (Some(host), vec![3]), "seed {seed}");
        world.ask_any(Request::Balance);
        world.pass(8_000);
        assert_eq!(shares(&world), [1, 1, 1], "seed {seed}");
    }
}

#[test]
fn a_group_leaves_a_host_that_does_not_reach_the_leader() {
    for seed in crate::some_of(1..=4) {
        let mut world = split(seed);
        let leader = world.leader().expect("it serves");
        let other = world.serving().into_iter().find(|host| *host != leader).expect("three lead");
        world.cut.extend([(leader, other), (other, leader)]);
        world.pass(10_000);
        world.consume_all();
    }
}
