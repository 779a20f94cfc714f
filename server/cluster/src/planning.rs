//! Decides where the Raft groups of a split cluster should be, and which host should lead each.
//!
//! A group needs its number of hosts first, then as many zones as possible, and then hosts that
//! store few groups. Each move improves one of these without harming an earlier one, so moves end.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

/// A member of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Site {
    /// Its id.
    pub id: u64,
    /// Empty for a zone of its own.
    pub zone: String,
    /// Whether it has to give up all groups.
    pub is_leaving: bool,
}

/// A group gets a host, loses one, or both.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Move {
    /// The index of the group.
    pub group: usize,
    /// The host that it loses.
    pub from: Option<u64>,
    /// The host that it gets.
    pub to: Option<u64>,
}

/// The hosts of all groups.
#[derive(Clone, Debug)]
pub struct Plan {
    /// All members.
    pub sites: Vec<Site>,
    /// The hosts of each group.
    pub groups: Vec<Vec<u64>>,
    /// The leader of each group, if known. Moving one pauses the clients.
    pub leaders: Vec<u64>,
    /// The number of hosts that a group should have; 0 for all.
    pub replicas: usize,
}

impl Plan {
    /// Returns the most urgent move that `may_begin`, among the best moves of each group. `fits`
    /// says whether a group can get a host.
    pub fn next(
        &self,
        fits: impl Fn(usize, u64) -> bool,
        may_begin: impl Fn(&Move) -> bool,
    ) -> Option<Move> {
        let mut loads = BTreeMap::from_iter(self.sites.iter().map(|site| (site.id, 0)));
        self.groups.iter().flatten().for_each(|host| *loads.entry(*host).or_default() += 1);
        let moves = (0..self.groups.len()).filter_map(|group| self.best(group, &loads, &fits));
        moves.filter(may_begin).min_by_key(|it| {
            let (load, leads) = (it.from.map(|host| loads[&host]), self.moves_leader(it));
            (self.is_optional(it), Reverse(load), leads)
        })
    }

    /// Returns all moves that are left if each host fits, and makes them.
    pub fn complete(&mut self) -> Vec<Move> {
        let next = || self.next(|_, _| true, |_| true).inspect(|it| self.apply(*it));
        std::iter::from_fn(next).collect()
    }

    /// Makes a move.
    pub fn apply(&mut self, Move { group, from, to }: Move) {
        self.groups[group].retain(|host| Some(*host) != from);
        self.groups[group].extend(to);
    }

    /// Returns true if a move takes a group from a host that stays.
    pub fn is_optional(&self, it: &Move) -> bool {
        it.from.is_some_and(|host| !self.is_leaving(host))
    }

    fn best(
        &self,
        group: usize,
        loads: &BTreeMap<u64, i32>,
        fits: impl Fn(usize, u64) -> bool,
    ) -> Option<Move> {
        let (leaving, kept): (Vec<u64>, Vec<u64>) =
            self.groups[group].iter().partition(|host| self.is_leaving(**host));
        let staying = self.sites.iter().filter(|site| !site.is_leaving).map(|site| site.id);
        let most = if self.replicas == 0 { usize::MAX } else { self.replicas };
        let (wanted, from) = (staying.clone().count().min(most), leaving.first().copied());
        let others = staying.filter(|host| !kept.contains(host) && fits(group, *host)).map(Some);
        let new = |from, to| Move { group, from, to };
        // What a move adds to the pairs of hosts in one zone, and to the squares of the loads.
        let cost = |it: &Move| {
            let rest = || kept.iter().filter(|host| Some(**host) != it.from);
            let mates = |host| rest().filter(|other| self.share_zone(host, **other)).count() as i32;
            let from = it.from.filter(|host| kept.contains(host));
            let pairs = it.to.map_or(0, mates) - from.map_or(0, mates);
            let load = it.to.map_or(0, |to| loads[&to] + 1) - from.map_or(0, |from| loads[&from]);
            ((pairs, load), self.moves_leader(it))
        };
        if kept.len() < wanted {
            others.map(|to| new(from, to)).min_by_key(cost)
        } else if from.is_some() {
            (wanted > 0).then(|| new(from, None))
        } else if kept.len() > wanted {
            kept.iter().map(|from| new(Some(*from), None)).min_by_key(cost)
        } else {
            let swaps = others.flat_map(|to| kept.iter().map(move |from| new(Some(*from), to)));
            swaps.min_by_key(cost).filter(|it| cost(it).0 < (0, 0))
        }
    }

    fn moves_leader(&self, it: &Move) -> bool {
        it.from.is_some() && it.from == self.leaders.get(it.group).copied()
    }

    fn site(&self, id: u64) -> Option<&Site> {
        self.sites.iter().find(|site| site.id == id)
    }

    fn is_leaving(&self, id: u64) -> bool {
        self.site(id).is_none_or(|site| site.is_leaving)
    }

    fn share_zone(&self, one: u64, other: u64) -> bool {
        let zone = |id| self.site(id).map(|site| &site.zone).filter(|zone| !zone.is_empty());
        zone(one).is_some() && zone(one) == zone(other)
    }
}

/// Returns the group of each partition, from 1.
///
/// The parts of a spread queue are in neighbouring partitions, so these need different groups. But
/// shards get the partitions in turn, and each group should be on all shards of its leader.
pub fn divide(partitions: usize, groups: usize) -> Vec<u8> {
    /// This step round 256 partitions does both well for 2 to 16 shards and 6 to 24 groups.
    const STEP: usize = 109;
    let place = |partition: usize| partition * STEP % 256;
    let rank = |it| (0..partitions).filter(|other| place(*other) < place(it)).count();
    (0..partitions).map(|partition| (1 + rank(partition) * groups / partitions) as u8).collect()
}

/// Returns a leader for each group among its candidates, so that the hosts lead shares that are as
/// even as possible, and few leaders change. A group without candidates keeps its leader.
pub fn spread(leaders: &[u64], candidates: &[Vec<u64>]) -> Vec<u64> {
    let groups = || (0..leaders.len()).filter(|group| !candidates[*group].is_empty());
    let mut counts = BTreeMap::from_iter(candidates.iter().flatten().map(|host| (*host, 0)));
    let (kept, moved): (Vec<_>, Vec<_>) =
        groups().partition(|group| candidates[*group].contains(&leaders[*group]));
    let mut wishes = leaders.to_vec();
    for (group, stays) in
        kept.iter().map(|it| (*it, true)).chain(moved.iter().map(|it| (*it, false)))
    {
        let least_busy = candidates[group].iter().min_by_key(|host| counts[*host]);
        wishes[group] = *least_busy.filter(|_| !stays).unwrap_or(&leaders[group]);
        *counts.entry(wishes[group]).or_default() += 1;
    }
    // A host passes a group on, whose new host may pass on another one, and so on.
    let chain = |wishes: &[u64], counts: &BTreeMap<u64, usize>, first: u64| {
        let (mut open, mut reached) = (VecDeque::from([(first, Vec::new())]), vec![first]);
        while let Some((host, steps)) = open.pop_front() {
            if counts[&host] + 1 < counts[&first] {
                return Some(steps);
            }
            for group in moved.iter().chain(&kept).filter(|group| wishes[**group] == host) {
                let mut next = candidates[*group].clone();
                next.retain(|to| !reached.contains(to));
                next.sort_by_key(|to| counts[to]);
                reached.extend(&next);
                open.extend(next.iter().map(|to| (*to, [&steps[..], &[(*group, *to)]].concat())));
            }
        }
        None
    };
    loop {
        let mut hosts = Vec::from_iter(counts.keys().copied());
        hosts.sort_by_key(|host| Reverse(counts[host]));
        let Some(steps) = hosts.iter().find_map(|host| chain(&wishes, &counts, *host)) else {
            return wishes;
        };
        for (group, to) in steps {
            *counts.entry(std::mem::replace(&mut wishes[group], to)).or_default() -= 1;
            *counts.entry(to).or_default() += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    /// Returns groups without hosts. Each letter is the zone of a host; `-` is none.
    fn plan(zones: &str, groups: usize, replicas: usize) -> Plan {
        let site = |(id, zone): (u64, char)| Site {
            id,
            zone: zone.to_string().replace('-', ""),
            is_leaving: false,
        };
        let sites = (1..).zip(zones.chars()).map(site).collect();
        Plan { sites, groups: vec![Vec::new(); groups], leaders: Vec::new(), replicas }
    }

    fn loads(plan: &Plan) -> Vec<usize> {
        let load = |site: &Site| plan.groups.iter().filter(|it| it.contains(&site.id)).count();
        plan.sites.iter().map(load).collect()
    }

    #[test]
    fn new_hosts_get_their_share_without_needless_moves_or_moved_leaders() {
        let mut plan = plan("---", 12, 3);
        plan.complete();
        plan.leaders = (0..12).map(|group| 1 + group % 3).collect();
        plan.sites = self::plan("------", 0, 0).sites;
        let moves = plan.complete();
        assert_eq!((moves.len(), loads(&plan)), (18, vec![6; 6]));
        assert!(moves.iter().all(|it| !plan.moves_leader(it)), "{moves:?}");
    }

    #[test]
    fn a_host_that_replaces_another_one_gets_exactly_its_groups() {
        let mut plan = plan("------", 12, 3);
        plan.complete();
        plan.sites[0].is_leaving = true;
        plan.sites.push(Site { id: 7, ..Site::default() });
        let moves = Vec::from_iter(plan.complete().iter().map(|it| (it.from, it.to)));
        assert_eq!(moves, [(Some(1), Some(7)); 6]);
    }

    #[test]
    fn a_spread_queue_gets_many_groups_and_a_host_keeps_its_shards_busy() {
        let groups = divide(256, 12);
        assert!(groups.windows(6).all(|parts| BTreeSet::from_iter(parts).len() == 6));
        for shards in 2..=12 {
            let mut counts = vec![0; 3 * shards];
            (0..256).for_each(|it| counts[it % shards * 3 + usize::from(groups[it] % 3)] += 1);
            assert!(counts.iter().all(|count| count * 2 * shards <= 256), "{counts:?}");
        }
        assert!((2..=64).all(|count| BTreeSet::from_iter(divide(count, count)).len() == count));
    }

    #[test]
    fn zones_count_more_than_even_shares() {
        for (zones, expected) in
            [("aabbcc", &[6; 6][..]), ("aaaabc", &[3, 3, 3, 3, 12, 12]), ("aaab", &[8, 8, 8, 12])]
        {
            let mut plan = plan(zones, 12, 3);
            plan.complete();
            assert_eq!(loads(&plan), expected, "{zones}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]
        #[test]
        fn moves_end_with_enough_hosts_in_most_zones(
            zones in "[abc]{1,9}|-{1,9}",
            before in vec(vec(1..=9_u64, 1..6), 1..20),
            replicas in prop_oneof![Just(0), Just(3), Just(5)],
        ) {
            let groups = before.into_iter().map(|it| BTreeSet::from_iter(it).into_iter().collect());
            let mut plan = Plan { groups: groups.collect(), ..plan(&zones, 0, replicas) };
            plan.complete();
            let wanted = if replicas == 0 { zones.len() } else { zones.len().min(replicas) };
            let count = |all: &[u8]| BTreeSet::from_iter(all).len();
            for hosts in &plan.groups {
                let own = Vec::from_iter(hosts.iter().map(|it| zones.as_bytes()[*it as usize - 1]));
                prop_assert_eq!((hosts.len(), BTreeSet::from_iter(hosts).len()), (wanted, wanted));
                prop_assert_eq!(count(&own), count(zones.as_bytes()).min(wanted));
            }
            let (loads, is_even) = (loads(&plan), count(zones.as_bytes()) == 1);
            prop_assert!(!is_even || loads.iter().all(|it| loads.iter().all(|to| *it <= to + 1)));
        }

        #[test]
        fn leaders_become_even_and_then_stay(leaders in vec(0..7_u64, 1..20), hosts in 1..6_u64) {
            let hosts = Vec::from_iter(1..=hosts);
            let candidates = vec![hosts.clone(); leaders.len()];
            let wishes = spread(&leaders, &candidates);
            let share = leaders.len() / hosts.len();
            prop_assert!(wishes.iter().all(|wish| hosts.contains(wish)));
            for host in &hosts {
                let count = |all: &[u64]| all.iter().filter(|it| *it == host).count();
                let kept = leaders.iter().zip(&wishes).filter(|it| *it == (host, host)).count();
                prop_assert!((share..=share + 1).contains(&count(&wishes)));
                prop_assert!(kept >= count(&leaders).min(share));
            }
            prop_assert_eq!(spread(&wishes, &candidates), wishes);
        }
    }

    #[test]
    fn a_host_gets_a_leader_through_another_one() {
        let candidates = [vec![1], vec![1, 2], vec![2, 3], vec![]];
        assert_eq!(spread(&[1, 1, 2, 0], &candidates), [1, 2, 3, 0]);
    }
}
