//! How group 0 gives its partitions to other Raft groups.
//!
//! 1. The leader ends the layout, and appends a roster with the split. No change of a queue follows
//!    it in this log.
//! 2. Each host writes a checkpoint with that entry, creates the directories of its groups from it,
//!    and opens their nodes. All hosts get the same state, so no queue is sent.
//! 3. When a majority of each group has them, the leader notes that the split is done. Later
//!    checkpoints of group 0 have no queues, so a host that gets one copies each group instead.
//!
//! A host finds its next step in its roster and its checkpoint, so it can end at any point.

use super::Node;
use super::requests::{Progress, conflict};
use super::standby::State;
use crate::limits::{GROUPS_MAX, MOVE_BYTES_PER_SECOND_MIN, PARTING_TICKS};
use crate::placement::{Placement, Replica};
use crate::planning::{Plan, divide};
use crate::roster::{Member, Roster, Split};
use raft::Storage;
use ringway_gateway::cluster::Refusal;
use ringway_proto::SplitClusterRequest;
use ringway_protocol::Code;
use ringway_shards::storage::format::TOPICS_VERSION;

impl Node {
    /// Begins to split the cluster, or changes the settings of its split. It has to be asked again
    /// if this node loses the lead first.
    pub(super) fn split(&mut self, request: &SplitClusterRequest) -> Progress {
        let SplitClusterRequest { groups, replicas, move_bytes_per_second } = *request;
        let (partitions, invalid) = (self.roster.partitions, |why| Err((Code::InvalidOption, why)));
        if ![0, 3, 5].contains(&replicas) {
            invalid("a group has 3 or 5 replicas".to_owned())
        } else if (1..MOVE_BYTES_PER_SECOND_MIN).contains(&move_bytes_per_second) {
            invalid("groups move with 1 MiB a second at least".to_owned())
        } else if self.is_split() {
            self.change_split(request)
        } else if !(2..=partitions.min(GROUPS_MAX.into())).contains(&groups) {
            invalid(format!(
                "a split makes 2 to {GROUPS_MAX} groups of the {partitions} partitions"
            ))
        } else if let Some((SplitClusterRequest { groups: count, .. }, _)) = self.groups.wanted {
            let why = || conflict(format!("the cluster is being split into {count} groups"));
            (count == groups).then_some(true).ok_or_else(why)
        } else {
            self.check_members(request)?;
            self.groups.wanted = Some((*request, self.core.raft.term));
            Ok(true)
        }
    }

    fn check_members(&self, request: &SplitClusterRequest) -> Result<(), Refusal> {
        let placements = self.first_split(request).placements;
        let obstacle = |member @ Member { id, address, .. }: &Member| match *id {
            id if !self.is_reachable(id) => Some(format!("{address} is down")),
            id if self.format_of(id) < TOPICS_VERSION.into() => {
                Some(format!("{address} needs an upgrade"))
            }
            id if !self.has_good_disk(id) => Some(format!("the disk of {address} is not well")),
            id if !self.may_lead(id) => Some(format!("{address} is joining or leaving")),
            id => self.lack_of_room(member, placements.iter().flat_map(|it| it.on(id)).count(), 0),
        };
        self.roster.members.iter().find_map(obstacle).map_or(Ok(()), |obstacle| {
            Err(conflict(format!(
                "a split needs all members and room on their disks, but {obstacle}"
            )))
        })
    }

    /// Returns a sentence if a member has no room for so many groups, with so many bytes in all.
    pub(super) fn lack_of_room(
        &self,
        member: &Member,
        groups: usize,
        bytes: u64,
    ) -> Option<String> {
        let disk = self.report_of(member.id).resources.filter(|it| it.disk_size_bytes > 0)?;
        let needed =
            bytes + self.config.archive.bytes_to_split(groups as u32, disk.disk_size_bytes);
        let (free, needed) = (disk.disk_free_bytes >> 20, needed.div_ceil(1 << 20));
        (free < needed)
            .then(|| format!("{} has {free} MiB free, and needs {needed}", member.address))
    }

    fn change_split(&mut self, request: &SplitClusterRequest) -> Progress {
        let (mut roster, count) = (self.roster.clone(), u32::from(self.group_count()));
        let split = roster.split.as_mut().expect("it is split");
        if count != request.groups {
            return Err(conflict(format!("the cluster has {count} groups, and keeps that number")));
        }
        if request.replicas > 0 {
            split.replicas = request.replicas;
        }
        if request.move_bytes_per_second > 0 {
            split.move_bytes_per_second = request.move_bytes_per_second;
        }
        let is_done = roster == self.roster;
        if !is_done && self.roster.placements().is_empty() {
            return Err(conflict("these settings need the upgrade of all members"));
        }
        if !is_done && self.may_change_roster() {
            self.propose_roster(&roster);
        }
        Ok(is_done)
    }

    fn first_split(&self, request: &SplitClusterRequest) -> Split {
        let SplitClusterRequest { groups: count, replicas, move_bytes_per_second } = *request;
        // Without a choice, the cluster survives as many failures as before, up to two.
        let usual = if self.roster.voters().count() < 5 { 3 } else { 5 };
        let replicas = if replicas == 0 { usual } else { replicas };
        let empty = vec![Placement::default(); count as usize];
        let mut plan = Plan { replicas: replicas as usize, ..self.plan(&empty, false) };
        plan.complete();
        let placement = |hosts: Vec<u64>| {
            let replicas = hosts.into_iter().map(|host| Replica::founder(host, host)).collect();
            Placement { replicas, version: 1, cluster: 0 }
        };
        Split {
            groups: divide(self.roster.partitions as usize, count as usize),
            index: self.core.raft.raft_log.last_index() + 1,
            placements: plan.groups.into_iter().map(placement).collect(),
            replicas,
            move_bytes_per_second,
            ..Split::default()
        }
    }

    /// Appends the split between two layouts.
    pub(super) fn split_if_wanted(&mut self) {
        let Some((request, term)) = self.groups.wanted else { return };
        if term != self.core.raft.term || self.is_split() {
            self.groups.wanted = None;
        } else if self.known.layout.is_some() {
            self.end_layout(self.now + PARTING_TICKS);
        } else if self.may_change_roster() {
            let split = Some(self.first_split(&request));
            let format = self.roster.format.max(TOPICS_VERSION.into());
            log::info!("the cluster is being split into {} Raft groups", request.groups);
            self.propose_roster(&Roster {
                split,
                is_balanced: true,
                format,
                ..self.roster.clone()
            });
        }
    }

    /// Returns true while the checkpoint has to keep the queues for the groups of this host.
    pub(super) fn awaits_groups(&self) -> bool {
        self.is_split() && self.hosting.arranged.is_none()
    }

    /// Takes the next step of this host.
    pub(super) fn tend_split(&mut self) {
        self.standby.state = State::Missing;
        let unneeded = self.unneeded();
        self.core.mut_store().evict(unneeded, self.config.archive.budget());
        let Some((checkpoint, split)) =
            self.log().checkpoint.as_ref().zip(self.roster.split.as_ref())
        else {
            return;
        };
        match &checkpoint.roster.split {
            _ if !self.checkpoints.is_idle(self.now) || !self.takes_part() => {}
            None => self.write_checkpoint_at(split.index),
            Some(Split { is_done: false, .. }) if split.is_done && !self.awaits_groups() => {
                self.write_checkpoint_at(self.core.raft.raft_log.applied);
            }
            Some(_) => {}
        }
    }

    pub(super) fn write_checkpoint_at(&mut self, index: u64) {
        if self.log().noted() >= index {
            let term = self.log().term(index).expect("the entry is after the checkpoint") as u32;
            self.begin_checkpoint((index, term), self.log().roster_at(index), false);
        }
    }

    /// Notes that the split is done when a majority of each group has its files.
    pub(super) fn complete_split(&mut self) {
        let has_files = |group: u8| {
            self.roster.placement(group).has_majority(|replica| {
                self.replicas_of(replica.host)
                    .iter()
                    .any(|it| it.group == u32::from(group) && it.has_files)
            })
        };
        if self.is_split()
            && !self.roster.has_no_queues()
            && self.may_change_roster()
            && (1..=self.group_count()).all(has_files)
        {
            let mut roster = self.roster.clone();
            roster.split.iter_mut().for_each(|split| split.is_done = true);
            self.propose_roster(&roster);
        }
    }
}
