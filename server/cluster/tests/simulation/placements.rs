//! Split clusters whose hosts store different Raft groups.

use ringway_gateway::cluster::Request;
use ringway_proto::{ClusterStatus, LeaveClusterRequest, RecoverClusterRequest};

use crate::splits::{RECOVER, shares};
use crate::world::World;

impl World {
    pub fn status(&self) -> ClusterStatus {
        self.leader().and_then(|leader| self.hosts[leader].status()).unwrap_or_default()
    }

    /// Returns the hosts that store a group.
    pub fn hosts_of(&self, group: u32) -> Vec<usize> {
        let members = self.status().members;
        let stores = |host: &usize| {
            let id = format!("{:016x}", self.hosts[*host].id);
            members.iter().any(|it| it.id == id && it.stored_groups.contains(&group))
        };
        (0..self.hosts.len()).filter(stores).collect()
    }

    fn settle(&mut self) {
        self.until("the groups have moved", |it| it.is_whole() && it.status().groups > 0);
        self.pass(3_000);
    }

    /// Returns the refusal of a recovery, or nothing.
    fn recover(&mut self, request: RecoverClusterRequest) -> String {
        let host = self.shared.chance.pick(&self.serving());
        let answer = self.hosts[host].answer_to(Request::Recover(request));
        self.pass(2_000);
        answer.try_recv().expect("it is answered").err().map(|it| it.1).unwrap_or_default()
    }
}

/// Returns so many hosts in the zones a, b and c, with three groups on three hosts each.
pub fn placed(seed: u64, hosts: usize) -> World {
    let mut world = World::with_hosts(seed, None, &[hosts]);
    world
        .hosts
        .iter_mut()
        .zip(["a", "b", "c"].iter().cycle())
        .for_each(|(it, zone)| it.zone = zone);
    let mut world = world.found();
    world.until("the cluster is whole", World::is_whole);
    world.pass(2_000);
    world.shared.groups = Some(3);
    world.settle();
    world
}

#[test]
fn hosts_that_join_later_get_their_share_in_their_zones_and_others_drop_it() {
    for seed in crate::some_of(1..=4) {
        let mut world = World::with_hosts(seed, None, &[6]);
        world.hosts.iter_mut().zip(["a", "b", "c"].repeat(2)).for_each(|(it, zone)| it.zone = zone);
        (3..6).for_each(|host| world.hosts[host].crash(u64::MAX, &mut world.shared));
        let mut world = world.found();
        world.until("three hosts vote", |it| it.status().members.len() == 3);
        world.shared.groups = Some(3);
        world.until("it is split", |world| shares(world) == [1, 1, 1]);
        (3..6).for_each(|host| world.hosts[host].crash(0, &mut world.shared));
        world.settle();
        for group in 1..=3 {
            let mut zones = Vec::from_iter(world.hosts_of(group).iter().map(|host| host % 3));
            zones.sort_unstable();
            assert_eq!(zones, [0, 1, 2], "seed {seed}");
        }
        assert!(world.hosts.iter().all(|host| (1..=2).contains(&host.groups())), "seed {seed}");
        assert_eq!(world.hosts.iter().map(|host| host.stored_groups()).sum::<usize>(), 9);
        world.consume_all();
    }
}

#[test]
fn the_groups_of_a_dead_host_are_copied_when_it_leaves() {
    for seed in crate::some_of(1..=4) {
        let (mut world, victim) = (placed(seed, 4), seed as usize - 1);
        world.hosts[victim].crash(u64::MAX, &mut world.shared);
        world.pass(5_000);
        let member = world.hosts[victim].address.clone();
        world.ask_any(Request::Leave(LeaveClusterRequest { member }));
        world.until("it has left", |it| it.status().members.len() == 3);
        assert!((1..=3).all(|group| world.hosts_of(group).len() == 3), "seed {seed}");
        world.consume_all();
    }
}

/// Returns three hosts of which one leaves while another one dies, and the numbers of these two.
fn held_up(seed: u64) -> (World, usize, usize) {
    let mut world = placed(seed, 3);
    let leader = world.leader().expect("it is whole");
    let (leaving, dead) = ((leader + 1) % 3, (leader + 2) % 3);
    let member = world.hosts[leaving].address.clone();
    world.hosts[leader].ask(Request::Leave(LeaveClusterRequest { member }));
    world.hosts[dead].crash(u64::MAX, &mut world.shared);
    world.pass(8_000);
    let (moves, down) = (world.status().moves, format!("{} is down", world.hosts[dead].address));
    assert!(moves.len() == 3 && moves.iter().all(|it| it.obstacle == down), "{moves:?}");
    (world, leaving, dead)
}

#[test]
fn a_host_that_leaves_keeps_its_groups_until_a_dead_one_is_replaced() {
    for seed in crate::some_of(1..=6) {
        let (mut world, leaving, dead) = held_up(seed);
        world.hosts[dead].erase(&mut world.shared);
        world.until("it has no group", |world| {
            let copies = [leaving, dead].map(|host| world.hosts[host].stored_groups());
            assert!(copies[0] + copies[1] >= 3, "seed {seed}: a group has one copy");
            copies[0] == 0
        });
        world.settle();
        world.consume_all();
    }
}

#[test]
fn a_host_can_leave_when_a_dead_one_has_left_too() {
    for seed in crate::some_of(1..=6) {
        let (mut world, leaving, dead) = held_up(seed);
        let member = world.hosts[dead].address.clone();
        world.ask_any(Request::Leave(LeaveClusterRequest { member }));
        let gone = [leaving, dead].map(|host| format!("{:016x}", world.hosts[host].id));
        world.until("both have left", |world| {
            let members = world.status().members;
            !members.is_empty() && members.iter().all(|it| !gone.contains(&it.id))
        });
        world.consume_all();
    }
}

#[test]
fn a_group_without_a_majority_names_its_missing_hosts_and_the_others_are_served() {
    for seed in crate::some_of(1..=6) {
        let mut world = placed(seed, 6);
        let missing = world.hosts_of(2)[..2].to_vec();
        for host in &missing {
            match seed % 2 {
                0 => world.hosts[*host].crash(world.shared.now_ms + 20_000, &mut world.shared),
                _ => world.hosts[*host].paused_until_ms = world.shared.now_ms + 20_000,
            }
        }
        world.pass(7_000);
        let (absent, layout) = (world.status().absent_groups, world.shared.layout());
        let reason = &absent.iter().find(|it| it.group == 2).expect("it is absent").reason;
        assert!(
            missing.iter().all(|host| reason.contains(&world.hosts[*host].address)),
            "{reason}"
        );
        assert_eq!(shares(&world).iter().sum::<usize>(), 3 - absent.len(), "seed {seed}");
        world.pass(12_000);
        assert_eq!(world.shared.layout(), layout, "seed {seed}: the layout does not last");
        world.pass(7_000);
        assert_eq!(shares(&world).iter().sum::<usize>(), 3, "seed {seed}");
        world.consume_all();
    }
}

#[test]
fn a_group_is_recovered_from_its_last_replica_although_the_lost_ones_return() {
    for seed in crate::some_of(1..=6) {
        let mut world = placed(seed, 6);
        assert!(world.recover(RECOVER).contains("needs no recovery"));
        world.shared.is_idle = true;
        world.pass(1_000);
        let missing = world.hosts_of(2)[1..].to_vec();
        missing.iter().for_each(|host| world.hosts[*host].crash(u64::MAX, &mut world.shared));
        world.pass(8_000);
        assert!(world.recover(RecoverClusterRequest::default()).contains("--accept-data-loss"));
        assert_eq!(world.recover(RECOVER), "");
        world.shared.is_idle = false;
        world.pass(500 * seed);
        missing.iter().for_each(|host| world.hosts[*host].crash(0, &mut world.shared));
        world.settle();
        assert_eq!(world.hosts_of(2).len(), 3, "seed {seed}");
        world.consume_all();
    }
}

#[test]
fn a_group_without_any_replica_begins_again_only_on_request() {
    let mut world = placed(1, 7);
    world.shared.is_idle = true;
    for host in world.hosts_of(2) {
        world.hosts[host].crash(u64::MAX, &mut world.shared);
    }
    world.pass(8_000);
    assert!(world.recover(RECOVER).contains("--without-lost-groups"));
    world.shared.forget_group(2);
    assert_eq!(world.recover(RecoverClusterRequest { without_lost_groups: true, ..RECOVER }), "");
    world.shared.is_idle = false;
    world.until("it has new hosts", |world| world.hosts_of(2).len() == 3);
    world.consume_all();
}

#[test]
fn an_idle_split_cluster_sends_few_heartbeats_and_still_fails_over_in_time() {
    for seed in crate::some_of(1..=6) {
        let mut world = placed(seed, 3);
        world.consume_all();
        world.shared.is_idle = true;
        world.pass(5_000);
        world.shared.counts.clear();
        let (layout, terms) = (world.shared.layout(), world.shared.group_leaders.clone());
        world.pass(20_000);
        assert_eq!((world.shared.layout(), &world.shared.group_leaders), (layout, &terms));
        // Three groups with two followers each, and clocks that are up to a third too fast.
        assert!(world.shared.counts["heartbeats of groups"] < 20 * 6 * 2, "seed {seed}");
        world.hosts[seed as usize % 3].paused_until_ms = u64::MAX;
        world.pass(3_500);
        assert!(world.shared.layout() > layout, "seed {seed}");
    }
}

#[test]
fn groups_that_doze_and_wake_at_any_time_keep_their_leaders() {
    let mut world = placed(1, 3);
    let before = (world.shared.layout(), world.shared.group_leaders.clone());
    for round in 0..20 {
        for (is_idle, ms) in [(false, 300), (true, 2_500 + 37 * round)] {
            world.shared.is_idle = is_idle;
            world.pass(ms);
        }
    }
    assert_eq!((world.shared.layout(), world.shared.group_leaders.clone()), before);
}

#[test]
fn an_absent_group_keeps_no_other_one_from_its_new_host() {
    for seed in crate::some_of(1..=4) {
        let mut world = placed(seed, 5);
        let [first, second] = [1, 2].map(|group| world.hosts_of(group));
        let [shared, other] =
            [true, false].map(|is| first.iter().find(|it| second.contains(it) == is).copied());
        let (shared, other) = shared.zip(other).expect("five hosts have groups that overlap");
        [shared, other].iter().for_each(|it| world.hosts[*it].crash(u64::MAX, &mut world.shared));
        world.pass(8_000);
        let member = world.hosts[shared].address.clone();
        world.ask_any(Request::Leave(LeaveClusterRequest { member }));
        world.until("the group has another host", |world| {
            world.hosts_of(2).iter().filter(|host| **host != shared).count() == 3
        });
    }
}
