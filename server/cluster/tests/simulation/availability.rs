//! How long the healthy hosts of a split cluster pause beside one that fails or is replaced.
//!
//! Each message, write and thread takes up to 10 ms here, which is slower than on real hosts.

use ringway_gateway::cluster::Request;
use ringway_proto::ClusterMember;

use crate::night::or_at_night;
use crate::placements::placed;
use crate::splits::shares;
use crate::stores::PARTITIONS;
use crate::world::World;

const PLANNED_MS: u64 = 600;
const UNPLANNED_MS: u64 = 1_500;

impl World {
    /// Lets time pass. Returns for how much of it no layout was served.
    fn paused_in(&mut self, ms: u64) -> u64 {
        let (end, mut paused) = (self.shared.now_ms + ms, 0);
        while self.shared.now_ms < end {
            let (before, layout) = (self.shared.now_ms, self.shared.layout());
            let has_begun = self.shared.led.range((layout, 0)..).count() == PARTITIONS;
            let serves = has_begun && layout > self.ended && self.leader().is_some();
            self.step();
            paused += if serves { 0 } else { self.shared.now_ms - before };
        }
        paused
    }

    fn member(&self, host: usize) -> ClusterMember {
        let id = format!("{:016x}", self.hosts[host].id);
        self.status().members.into_iter().find(|member| member.id == id).unwrap_or_default()
    }

    /// Returns the groups that each host leads.
    fn leads(&self) -> Vec<Vec<u32>> {
        (0..self.hosts.len()).map(|host| self.member(host).groups).collect()
    }
}

/// Returns three hosts that lead a group each, and one of them. That leads group 0 with even seeds.
fn with_victim(seed: u64) -> (World, usize) {
    let mut world = placed(seed, 3);
    world.until("it is spread", |world| shares(world) == [1, 1, 1]);
    let victim = (world.leader().expect("it serves") + seed as usize % 2) % 3;
    (world, victim)
}

#[test]
fn one_failure_is_one_short_pause_and_the_healthy_hosts_keep_their_groups() {
    for seed in crate::some_of(1..=36) {
        let (mut world, victim) = with_victim(seed);
        let (before, until_ms) = (world.leads(), world.shared.now_ms + 5_000);
        match seed % 3 {
            0 => world.hosts[victim].stop(),
            1 => world.hosts[victim].crash(until_ms, &mut world.shared),
            _ => world.hosts[victim].paused_until_ms = until_ms,
        }
        let (paused, most) =
            (world.paused_in(10_000), if seed % 3 == 0 { PLANNED_MS } else { UNPLANNED_MS });
        assert!((1..=most).contains(&paused), "seed {seed}: {paused} ms");
        for (host, groups) in world.leads().iter().enumerate() {
            assert_eq!(groups.contains(&before[host][0]), host != victim, "seed {seed}");
        }
        let paused = world.paused_in(40_000);
        assert!((1..=PLANNED_MS).contains(&paused), "seed {seed}: {paused} ms for the return");
        assert_eq!(world.leads(), before, "seed {seed}");
    }
}

#[test]
fn a_host_that_stalls_or_crashes_again_and_again_is_sick_and_pauses_the_others_once() {
    for seed in crate::some_of(1..=22) {
        let ((mut world, victim), mut paused) = (with_victim(seed), 0);
        for _ in 0..or_at_night(15, if seed <= 4 { 160 } else { 15 }) {
            let until_ms = world.shared.now_ms + 800;
            match seed / 2 % 2 {
                0 => world.hosts[victim].paused_until_ms = until_ms,
                _ => world.hosts[victim].crash(until_ms, &mut world.shared),
            }
            paused += world.paused_in(3_800);
        }
        assert!(paused <= UNPLANNED_MS, "seed {seed}: {paused} ms");
        let sick = Vec::from_iter((0..3).filter(|host| world.member(*host).sick));
        assert_eq!((sick, world.member(victim).groups), (vec![victim], vec![]), "seed {seed}");
        world.until("it leads again", |world| shares(world) == [1, 1, 1]);
        assert!(!world.member(victim).sick);
    }
}

#[test]
fn each_loss_makes_the_rest_longer_also_under_the_next_leader() {
    let (mut world, victim) = with_victim(1);
    world.shared.is_idle = true;
    for rest_ms in [30_000, 120_000, 480_000] {
        while shares(&world) != [1, 1, 1] {
            assert!(world.shared.now_ms < 400_000, "it never leads again");
            world.pass(5_000);
        }
        world.hosts[victim].crash(0, &mut world.shared);
        world.pass(4_000);
        assert!((rest_ms - 6_000..=rest_ms).contains(&world.member(victim).rest_ms), "{rest_ms}");
    }
    let leader = world.leader().expect("it serves");
    world.hosts[leader].crash(0, &mut world.shared);
    world.pass(10_000);
    assert!(world.member(victim).sick && world.member(victim).rest_ms > 400_000);
}

#[test]
fn a_status_waits_for_an_election_instead_of_reporting_a_lost_majority() {
    let (mut world, leader) = with_victim(2);
    world.hosts[leader].crash(u64::MAX, &mut world.shared);
    let answers = Vec::from_iter((0..20).map(|_| {
        world.pass(100);
        world.hosts[(leader + 1) % 3].answer_to(Request::Status)
    }));
    world.pass(2_000);
    for answer in answers {
        assert_eq!(answer.try_recv().expect("an answer").expect("a status").problem, "");
    }
}

#[test]
fn a_broken_link_is_named_and_a_dead_host_is_none() {
    let (mut world, one) = with_victim(1);
    let (other, unheard) =
        ((one + 1) % 3, |it: &World| [0, 1, 2].map(|host| it.member(host).unheard));
    world.cut.insert((one, other));
    world.pass(12_000);
    assert_eq!(unheard(&world)[other], [world.hosts[one].address.clone()]);
    assert_eq!((unheard(&world).concat().len(), world.paused_in(60_000)), (1, 0));
    world.heal();
    world.hosts[one].crash(u64::MAX, &mut world.shared);
    world.pass(12_000);
    assert_eq!(unheard(&world).concat(), [""; 0]);
}

#[test]
fn a_group_keeps_its_leader_while_the_cluster_has_no_majority() {
    for seed in crate::some_of(1..=6) {
        let mut world = placed(seed, 6);
        let (own, until_ms) = (world.hosts_of(1), world.shared.now_ms + 12_000);
        let terms = |it: &World| it.shared.group_leaders.values().next().map(|it| it.len());
        let before = terms(&world);
        for host in (0..6).filter(|host| !own.contains(host)) {
            world.hosts[host].crash(until_ms, &mut world.shared);
        }
        world.pass(11_000);
        assert_eq!(terms(&world), before, "seed {seed}");
        world.consume_all();
    }
}

#[test]
fn disks_can_be_erased_in_turn_as_soon_as_each_host_is_ready() {
    for seed in crate::some_of(1..=16) {
        let mut world = placed(seed, 3 + seed as usize % 4);
        for host in 0..world.hosts.len() {
            world.hosts[host].erase(&mut world.shared);
            world.until("it is ready", |world| world.hosts[host].is_ready());
            let members = world.hosts[host].status().expect("it runs").members;
            let copies = members.iter().map(|member| member.stored_groups.len()).sum::<usize>();
            assert_eq!((members.len(), copies), (world.hosts.len(), 9), "seed {seed}");
        }
        assert!(!world.shared.counts.contains_key("layouts without some groups"), "seed {seed}");
        world.consume_all();
    }
}

#[test]
fn a_replacement_leads_the_groups_of_the_lost_host() {
    for seed in crate::some_of(1..=22) {
        let (mut world, victim) = with_victim(seed);
        let before = world.leads();
        world.hosts[victim].erase(&mut world.shared);
        world.until("it is ready", |world| world.hosts[victim].is_ready());
        world.until("it leads", |world| shares(world) == [1, 1, 1]);
        assert_eq!(world.leads(), before, "seed {seed}");
    }
}

#[test]
fn two_hosts_serve_whenever_the_replacement_of_the_third_fails() {
    for seed in crate::some_of(1..=56) {
        let (mut world, victim) = with_victim(seed);
        world.hosts[victim].erase(&mut world.shared);
        world.until("it joins", |world| !world.member(victim).id.is_empty());
        world.pass(70 * seed);
        world.hosts[victim].crash(u64::MAX, &mut world.shared);
        world.pass(5_000);
        world.consume_all();
    }
}
