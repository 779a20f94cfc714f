//! Clusters whose hosts run different versions. An old host names the format before the newest.

use ringway_gateway::cluster::Request;
use ringway_proto::JoinClusterRequest;

use crate::forming::{listed, problem};
use crate::world::World;

fn old_cluster(seed: u64) -> World {
    let mut world = listed(seed);
    world.hosts.iter_mut().for_each(|host| host.formats_behind = 1);
    world.until("the cluster is whole", World::is_whole);
    world
}

fn upgrade(world: &mut World, host: usize) {
    world.hosts[host].formats_behind = 0;
    world.hosts[host].crash(0, &mut world.shared);
    world.pass(3_000);
}

/// Returns whether some turns of shards had old readers since the last call, and whether some had
/// none.
fn turns(world: &mut World) -> (bool, bool) {
    let seen = std::mem::take(&mut world.shared.old_readers);
    (seen.contains(&true), seen.contains(&false))
}

#[test]
fn new_changes_wait_for_the_last_member_and_then_stay_allowed() {
    for seed in crate::some_of(1..=4) {
        let mut world = old_cluster(seed);
        if seed.is_multiple_of(2) {
            world.ask_any(Request::Balance);
            world.until("it is balanced", |world| world.serving().len() == 3);
        }
        (1..world.hosts.len()).for_each(|host| upgrade(&mut world, host));
        // A new host leads, while the old one is down and then follows.
        world.hosts[0].crash(world.shared.now_ms + 8_000, &mut world.shared);
        world.pass(12_000);
        assert_eq!(turns(&mut world), (true, false), "seed {seed}");

        upgrade(&mut world, 0);
        world.pass(3_000);
        assert!(turns(&mut world).1, "seed {seed}");
        world.pass(1_000);
        let leader = world.leader().expect("the cluster serves");
        world.hosts.iter_mut().for_each(|host| host.crash(0, &mut world.shared));
        world.hosts[leader].crash(u64::MAX, &mut world.shared);
        world.consume_all();
        assert_eq!(turns(&mut world), (false, true), "seed {seed}");
    }
}

#[test]
fn a_cluster_without_requests_is_upgraded() {
    let mut world = old_cluster(1);
    world.consume_all();
    world.shared.is_idle = true;
    // The last host follows, so no election gives it an entry to write.
    let leader = world.leader().expect("the cluster serves");
    (0..world.hosts.len()).filter(|it| *it != leader).for_each(|it| upgrade(&mut world, it));
    world.hosts[leader].crash(world.shared.now_ms + 5_000, &mut world.shared);
    world.pass(10_000);
    upgrade(&mut world, leader);
    world.until("it is upgraded", |world| world.shared.old_readers.contains(&false));
}

#[test]
fn a_new_cluster_never_has_old_readers_and_refuses_an_old_host() {
    for mut world in [World::new(1, None), listed(2)] {
        world.until("the cluster is whole", World::is_whole);
        world.hosts[2].erase(&mut world.shared);
        world.hosts[2].formats_behind = 1;
        world.pass(3_000);
        for member in [0, 1].map(|host| world.hosts[host].address.clone()) {
            let join = Request::Join(JoinClusterRequest { member, replaces: String::new() });
            let answer = world.hosts[2].answer_to(join);
            world.pass(1_000);
            let (_, sentence) = answer.try_recv().expect("an answer").expect_err("a refusal");
            assert!(sentence.contains("upgrade Ringway on this host"), "{sentence}");
        }
        upgrade(&mut world, 2);
        world.until("the cluster is whole again", World::is_whole);
        assert_eq!(turns(&mut world), (false, true));
    }
}

#[test]
fn a_new_host_founds_no_cluster_with_an_old_one() {
    let mut world = listed(1);
    world.hosts[1].formats_behind = 1;
    world.pass(5_000);
    assert!(problem(&world, 0).ends_with("upgrade them (host-1:7310)"));
    upgrade(&mut world, 1);
    world.until("the cluster is whole", World::is_whole);
}

#[test]
fn an_old_program_on_a_backup_is_excluded_by_hosts_that_have_restarted() {
    let mut world = old_cluster(1);
    let (backup, id) = (world.hosts[2].back_up(), world.hosts[2].id);
    (0..world.hosts.len()).for_each(|host| upgrade(&mut world, host));
    world.until("it is upgraded", |world| world.shared.old_readers.contains(&false));
    world.pass(1_000);
    world.hosts.iter_mut().for_each(|host| host.crash(0, &mut world.shared));
    world.hosts[2].restore(backup, &mut world.shared);
    world.hosts[2].formats_behind = 1;
    world.until("its status makes the operator erase it", |world| world.hosts[2].id != id);
}

#[test]
fn a_member_from_before_the_last_release_is_ignored_until_its_upgrade() {
    let mut world = old_cluster(1);
    let is_heard = |world: &mut World| {
        let answer = world.hosts[0].answer_to(Request::Status);
        world.pass(1_000);
        let members = answer.try_recv().expect("an answer").expect("a status").members;
        members.iter().any(|it| it.address == world.hosts[2].address && it.reachable)
    };
    (0..2).for_each(|host| upgrade(&mut world, host));
    assert!(is_heard(&mut world));
    world.hosts[2].formats_behind = 2;
    world.hosts[2].crash(0, &mut world.shared);
    world.pass(10_000);
    assert!(!is_heard(&mut world));
    upgrade(&mut world, 2);
    world.until("the cluster is whole", World::is_whole);
}
