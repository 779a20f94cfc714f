//! How group 0 gives its partitions to other Raft groups.
//!
//! 1. The leader ends the layout, and appends a roster with the split. No change of a queue follows
//!    it in this log.
//! 2. Each host writes a checkpoint with that entry, creates the directories of the groups from it,
//!    and opens their nodes. All hosts get the same state, so no queue is sent.
//! 3. When a majority has these directories, the leader notes that the split is done. Later
//!    checkpoints of group 0 have no queues, so a host that gets one copies each group instead.
//!
//! A host finds its next step in its roster and its checkpoint, so it can end at any point.

use super::Node;
use super::requests::conflict;
use super::standby::State;
use crate::jobs::Job;
use crate::limits::{GROUPS_MAX, PARTING_TICKS, REPEAT_TICKS};
use crate::roster::{Member, Roster, Split};
use raft::Storage;
use ringway_gateway::cluster::Refusal;
use ringway_protocol::Code;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::format::GROUPS_VERSION;
use ringway_shards::storage::groups::path_of;

impl Node {
    /// Begins to split the cluster into so many Raft groups. It has to be asked again if this node
    /// loses the lead first.
    pub(super) fn split(&mut self, groups: u32) -> Result<(), Refusal> {
        let most = self.roster.partitions.min(GROUPS_MAX.into());
        let obstacle = |Member { id, address, .. }: &Member| match *id {
            id if !self.is_reachable(id) => Some(format!("{address} is down")),
            id if self.report_of(id).number == 0 => Some(format!("{address} needs an upgrade")),
            id if !self.has_good_disk(id) => Some(format!("the disk of {address} is not well")),
            id if !self.may_lead(id) => Some(format!("{address} is joining or leaving")),
            id => {
                let disk = self.report_of(id).resources.filter(|it| it.disk_size_bytes > 0)?;
                let needed = self.config.archive.bytes_to_split(groups, disk.disk_size_bytes);
                let (free, needed) = (disk.disk_free_bytes >> 20, needed.div_ceil(1 << 20));
                (free < needed)
                    .then(|| format!("{address} has {free} MiB free, and needs {needed}"))
            }
        };
        if self.is_split() {
            let count = u32::from(self.group_count());
            let why = || conflict(format!("the cluster has {count} groups, and keeps that number"));
            (count == groups).then_some(()).ok_or_else(why)
        } else if !(2..=most).contains(&groups) {
            let partitions = self.roster.partitions;
            let why =
                format!("a split makes 2 to {GROUPS_MAX} groups of the {partitions} partitions");
            Err((Code::InvalidOption, why))
        } else if let Some((count, _)) = self.groups.wanted {
            let why = || conflict(format!("the cluster is being split into {count} groups"));
            (u32::from(count) == groups).then_some(()).ok_or_else(why)
        } else if let Some(obstacle) = self.roster.members.iter().find_map(obstacle) {
            Err(conflict(format!(
                "a split needs all members and room on their disks, but {obstacle}"
            )))
        } else {
            self.groups.wanted = Some((groups as u8, self.core.raft.term));
            Ok(())
        }
    }

    /// Refuses to recover a split cluster from a host that lacks the files of a group.
    pub(super) fn check_groups(&self) -> Result<(), Refusal> {
        let has_queues = self.log().checkpoint.iter().any(|it| !it.roster.has_no_queues());
        let lacks_files = |group: &u8| match self.groups.states.get(group) {
            Some(state) => !state.report.has_files,
            None => !has_queues && !path_of(self.config.archive.folder().path(), *group).exists(),
        };
        let why = |group| format!("this host lacks the Raft group {group}: recover on another one");
        (1..=self.group_count()).find(lacks_files).map_or(Ok(()), |it| Err(conflict(why(it))))
    }

    /// Appends the split between two layouts.
    pub(super) fn split_if_wanted(&mut self) {
        let Some((count, term)) = self.groups.wanted else { return };
        if term != self.core.raft.term || self.is_split() {
            self.groups.wanted = None;
        } else if self.known.layout.is_some() {
            self.end_layout(self.now + PARTING_TICKS);
        } else if self.may_change_roster() {
            // Neighbours are on different shards, so all shards of a host serve each group.
            let partitions = self.roster.partitions;
            let groups = (0..partitions).map(|it| (1 + it * u32::from(count) / partitions) as u8);
            let split = Some(Split {
                groups: groups.collect(),
                index: self.core.raft.raft_log.last_index() + 1,
                founders: self.roster.members.clone(),
                is_done: false,
            });
            let format = self.roster.format.max(GROUPS_VERSION.into());
            log::info!("the cluster is being split into {count} Raft groups");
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
        self.is_split() && !self.groups.are_open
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
            Some(_) if !self.groups.are_open => {
                self.output.jobs.push(Job::Found(checkpoint.clone()));
                self.checkpoints.busy_since = Some(self.now);
                self.transfers.receiving = None;
            }
            Some(Split { is_done: false, .. }) if split.is_done => {
                self.write_checkpoint_at(self.core.raft.raft_log.applied);
            }
            Some(_) => {}
        }
    }

    fn write_checkpoint_at(&mut self, index: u64) {
        if self.log().noted() >= index {
            let term = self.log().term(index).expect("the entry is after the checkpoint") as u32;
            self.begin_checkpoint((index, term), self.log().roster_at(index), false);
        }
    }

    pub(super) fn founded(&mut self, outcome: Result<(), StorageError>) {
        self.checkpoints.busy_since = None;
        match outcome {
            Ok(()) => (self.groups.are_open, self.output.opens) = (true, Some(self.group_count())),
            Err(error) => {
                self.warn_once(format!("cannot create the files of the Raft groups: {error}"));
                self.checkpoints.due = self.now + REPEAT_TICKS;
            }
        }
    }

    /// Notes that the split is done when a majority has the files of all groups.
    pub(super) fn complete_split(&mut self) {
        let has_files = |id| {
            let groups = self.report_of(id).groups;
            groups.iter().filter(|it| it.has_files).count() == usize::from(self.group_count())
        };
        if self.is_split()
            && !self.roster.has_no_queues()
            && self.may_change_roster()
            && self.roster.has_majority(has_files)
        {
            let mut roster = self.roster.clone();
            roster.split.iter_mut().for_each(|split| split.is_done = true);
            self.propose_roster(&roster);
        }
    }
}
