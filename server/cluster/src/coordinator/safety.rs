//! How many more hosts may fail: the smallest surplus over a majority in any Raft group.

use super::survey::{group_count, replicas_of};
use crate::node::Node;
use std::collections::BTreeMap;

/// The voters of each Raft group: the id of each host that could confirm a change now, and `None`
/// for each other one.
pub struct Safety(Vec<Vec<Option<u64>>>);

impl Safety {
    pub fn of(node: &Node) -> Self {
        let members = node.roster().members.iter();
        let sound = BTreeMap::from_iter(members.map(|it| (it.id, sound_groups(node, it.id))));
        let vote = |host, group| sound.get(&host)?.contains(&group).then_some(host);
        let of_group = |group| {
            let placement = node.roster().placement(group);
            let voters = placement.replicas.iter().filter(|replica| replica.is_voter);
            voters.map(|replica| vote(replica.host, group)).collect()
        };
        let first = node.roster().voters().map(|member| vote(member.id, 0)).collect();
        Self([first].into_iter().chain((1..=group_count(node)).map(of_group)).collect())
    }

    /// Returns how many more hosts may fail after the one with this id. It is negative if a group
    /// has no majority then.
    pub fn spare_hosts(&self, without: Option<u64>) -> i32 {
        let surplus = |voters: &Vec<Option<u64>>| {
            let left = voters.iter().filter(|vote| vote.is_some() && **vote != without);
            left.count() as i32 - (voters.len() / 2 + 1) as i32
        };
        self.0.iter().map(surplus).min().expect("there is a first group")
    }
}

/// Returns the groups in which a host has its data, and can store more.
fn sound_groups(node: &Node, host: u64) -> Vec<u8> {
    let it = node.report_of(host);
    let has_bad_disk = it.is_full || it.is_stalled || it.lacks_files;
    let stops = it.is_stopping || it.resources.is_some_and(|it| it.is_departing);
    if !node.is_reachable(host) || stops || it.is_behind || it.is_restored || has_bad_disk {
        return Vec::new();
    }
    let further = replicas_of(node, host).into_iter().map(|report| report.group as u8);
    [0].into_iter().chain(further.filter(|group| !it.groups_behind.contains(group))).collect()
}

#[cfg(test)]
mod tests {
    use super::Safety;

    #[test]
    fn the_worst_group_decides() {
        let five = Vec::from_iter((1..=5).map(Some));
        let safety = Safety(vec![five.clone(), vec![Some(1), Some(2), None]]);
        let spare = [None, Some(1), Some(4)].map(|without| safety.spare_hosts(without));
        assert_eq!(spare, [0, -1, 0]);
        assert_eq!(Safety(vec![five]).spare_hosts(None), 2);
        assert_eq!(Safety(vec![vec![Some(1), Some(2)]]).spare_hosts(None), 0);
    }
}
