//! Hosts that form their cluster from a list, and mistakes that could found a second one.

use std::collections::BTreeSet;

use ringway_checker::chance::Rate;
use ringway_gateway::cluster::Request;

use crate::host::Host;
use crate::world::World;

pub fn listed(seed: u64) -> World {
    let mut world = World::without_cluster(seed, None);
    let list: Vec<_> = world.hosts.iter().map(|host| host.address.clone()).collect();
    world.hosts.iter_mut().for_each(|host| host.list.clone_from(&list));
    world
}

fn clusters(world: &World) -> BTreeSet<String> {
    let ids = world.hosts.iter().filter_map(Host::status).map(|status| status.cluster_id);
    ids.filter(|id| !id.is_empty()).collect()
}

pub fn problem(world: &World, host: usize) -> String {
    world.hosts[host].status().map(|status| status.problem).unwrap_or_default()
}

#[test]
fn one_cluster_forms_although_hosts_restart_and_one_is_erased_meanwhile() {
    for seed in 1..=crate::number("SEEDS").unwrap_or(30) {
        let mut world = listed(seed);
        world.loss = Rate(world.shared.chance.pick(&[0, 100_000]));
        let erased_at = world.shared.chance.below(12);
        for step in 0..12 {
            let (now_ms, chance) = (world.shared.now_ms, &mut world.shared.chance);
            let (any, pause) = (chance.below(world.hosts.len()), chance.between(10, 300));
            if step == erased_at {
                let host = chance.pick(&[0, any]);
                if world.hosts[host].status().is_some_and(|it| it.members.len() > 1)
                    && world.shared.states.is_empty()
                {
                    // The only copy of a cluster that has confirmed nothing may go with it.
                    world.shared.leaders.clear();
                    world.shared.led.clear();
                }
                world.hosts[host].erase(&mut world.shared);
            } else if chance.once_in(3) {
                world.hosts[any].crash(now_ms + pause, &mut world.shared);
            }
            world.pass(pause);
            assert!(clusters(&world).len() <= 1, "seed {seed}");
        }
        world.heal();
        world.until(&format!("the cluster of seed {seed} is whole"), World::is_whole);
    }
}

#[test]
fn erased_hosts_found_nothing_while_the_last_one_is_down_or_alone() {
    let mut world = listed(1);
    world.until("the cluster is whole", World::is_whole);
    let (before, last) = (clusters(&world), world.hosts.len() - 1);
    world.hosts[last].crash(world.shared.now_ms + 20_000, &mut world.shared);
    (0..last).for_each(|host| world.hosts[host].erase(&mut world.shared));
    world.pass(10_000);
    world.hosts[0].ask(Request::Init);
    world.pass(9_000);
    assert!(clusters(&world).is_empty() && problem(&world, 0).contains(&format!("host-{last}")));
    world.pass(10_000);
    assert!(clusters(&world) == before && problem(&world, 0).contains("cluster recover"));
    // The same if the list does not name the last host.
    world.hosts[0].list.truncate(last);
    world.hosts[0].crash(0, &mut world.shared);
    world.pass(10_000);
    assert!(clusters(&world) == before && problem(&world, 0).contains("cluster recover"));
}

#[test]
fn lists_that_differ_found_nothing() {
    let mut world = listed(1);
    let list = world.hosts[0].list.clone();
    world.hosts[0].list.truncate(2);
    world.pass(10_000);
    assert!(clusters(&world).is_empty());
    assert!((0..3).all(|host| problem(&world, host).contains("different --cluster-hosts")));
    world.hosts[0].list = list;
    world.hosts[0].crash(0, &mut world.shared);
    world.until("the cluster is whole", World::is_whole);
}

#[test]
fn init_right_after_the_start_of_an_erased_member_is_refused() {
    for seed in 1..=4 {
        let mut world = World::new(seed, None);
        world.until("the cluster is whole", World::is_whole);
        let before = clusters(&world);
        world.hosts[0].erase(&mut world.shared);
        world.pass(1);
        world.hosts[0].ask(Request::Init);
        world.until("the cluster is whole again", World::is_whole);
        assert_eq!(clusters(&world), before, "seed {seed}");
    }
}
