//! What goes wrong. Faults add up until the network is healed, but only one disk is lost at a time.

use ringway_checker::chance::Rate;
use ringway_gateway::cluster::Request;
use ringway_proto::{LeaveClusterRequest, MoveLeaderRequest};

use crate::world::World;

/// Failures of a host that pass by themselves.
pub const PASSING: [fn(&mut World, usize); 5] = [
    |world, host| world.hosts[host].crash(0, &mut world.shared),
    |world, host| world.hosts[host].stop(),
    |world, host| world.hosts[host].paused_until_ms = world.shared.now_ms + 3_000,
    |world, host| world.hosts[host].stalled_until_ms = world.shared.now_ms + 4_000,
    |world, host| world.hosts[host].full_until_ms = world.shared.now_ms + 6_000,
];

impl World {
    /// Only a fault that `may_wait` until the cluster is whole can lose a disk.
    pub fn cause_fault(&mut self, may_wait: bool) {
        let (count, leader) = (self.hosts.len(), self.leader());
        self.shared.is_disk_tight = true;
        let chance = &mut self.shared.chance;
        let any = chance.below(count);
        let victim = leader.filter(|_| chance.once_in(2)).unwrap_or(any);
        let until_ms = self.shared.now_ms + chance.pick(&[1, 100, 800, 1_500, 4_000, 8_000]);
        let (host, member) = (&mut self.hosts[victim], format!("host-{victim}:7310"));
        match chance.below(20) {
            0 | 1 => host.crash(until_ms, &mut self.shared),
            2 => self.hosts.iter_mut().for_each(|host| host.crash(0, &mut self.shared)),
            3 => host.stop(),
            4 => host.paused_until_ms = until_ms,
            5 => host.stalled_until_ms = until_ms,
            6 => host.full_until_ms = until_ms,
            7 | 8 => self.isolate(victim),
            9 => self.cut.extend((0..count).map(|other| (other, victim))),
            10 => self.cut.extend((0..count).map(|_| (chance.below(count), chance.below(count)))),
            11 => {
                self.delays_ms[victim] = chance.pick(&[30, 300, 2_000]);
                self.loss = Rate(chance.pick(&[0, 10_000, 200_000]));
            }
            12 => self.ask_any(Request::Lead(MoveLeaderRequest { member })),
            13 => {
                self.left_ms = self.shared.now_ms;
                self.ask_any(Request::Leave(LeaveClusterRequest { member }));
            }
            14 if may_wait && chance.once_in(2) => self.outdate(victim),
            14 if may_wait => self.lose_disk(victim),
            15 if chance.once_in(2) => {
                let half = self.hosts.iter_mut().skip(any % 2).take(count.div_ceil(2));
                half.for_each(|host| host.crash(until_ms, &mut self.shared));
            }
            _ => self.heal(),
        }
    }

    pub fn heal(&mut self) {
        self.cut.clear();
        self.delays_ms.fill(2);
        self.loss = Rate::NEVER;
    }

    pub fn lose_disk(&mut self, victim: usize) {
        self.make_whole();
        self.shared.count("erased disks");
        self.hosts[victim].erase(&mut self.shared);
    }

    fn isolate(&mut self, host: usize) {
        self.cut.extend((0..self.hosts.len()).flat_map(|other| [(host, other), (other, host)]));
    }

    pub fn make_whole(&mut self) {
        self.heal();
        self.until("the cluster is whole", |world| {
            let now_ms = world.shared.now_ms;
            let are_well = world.hosts.iter().all(|host| host.is_well(now_ms));
            are_well && now_ms > world.left_ms + 16_000 && world.is_whole()
        });
    }

    /// Starts a host with a backup of its directory, while the leader is cut off.
    fn outdate(&mut self, victim: usize) {
        self.make_whole();
        let backup = self.hosts[victim].back_up();
        self.pass(4_000);
        self.leader()
            .filter(|leader| *leader != victim)
            .into_iter()
            .for_each(|it| self.isolate(it));
        self.hosts[victim].restore(backup, &mut self.shared);
        self.until("the outdated host is excluded", |world| !world.hosts[victim].is_outdated);
    }
}
