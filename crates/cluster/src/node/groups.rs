//! What the node of group 0 knows of the other nodes of its host, and what it tells them.
//!
//! Group 0 speaks for the host: its reports include their states, and operators only talk to it.

use super::cuts::Backup;
use super::layouts::Layouts;
use super::{Node, Steer, status};
use crate::limits::{DOUBT_TICKS, LAYOUT_TICKS};
use crate::placement::{Placement, Replica};
use crate::wire::{GroupLead, GroupReport, Holding, Lag};
use ringway_proto::SplitClusterRequest;
use std::collections::BTreeMap;

/// What the node of a further group tells group 0.
#[derive(Clone, Debug)]
pub struct GroupState {
    pub(super) report: GroupReport,
    pub(super) holding: Holding,
    /// That of its roster; 0 before it has one.
    pub(super) cluster: u64,
    pub(super) is_outdated: bool,
    pub(super) is_full: bool,
    pub(super) is_stalled: bool,
    pub(super) lacks_files: bool,
    pub(super) disk_bytes: u64,
    /// Empty unless it leads.
    pub(super) lags: Vec<Lag>,
    pub(super) has_stopped: bool,
}

#[derive(Debug, Default)]
pub struct Groups {
    /// The split for which an operator has asked, and the term in which that was.
    pub wanted: Option<(SplitClusterRequest, u64)>,
    pub states: BTreeMap<u8, GroupState>,
    pub backup: Backup,
    /// What they were last told.
    pub steer: Option<Steer>,
}

impl Node {
    /// Notes the state of another node of this host.
    pub fn note_group(&mut self, state: GroupState) {
        let (group, now) = (state.report.group as u8, (state.report, state.is_full));
        let is_open = self.hosting.open.get(&group) == Some(&state.report.replica);
        // After a recovery, the group has yet to follow.
        if !is_open || ![0, self.roster.cluster_of(group)].contains(&state.cluster) {
            self.groups.states.remove(&group);
            return;
        }
        if state.is_outdated && self.excluded.is_none() {
            self.exclude(status::OUTDATED);
        }
        let before = self.groups.states.insert(group, state);
        if before.is_none_or(|it| (it.report, it.is_full) != now) {
            self.report_now();
        }
    }

    /// Returns the number of further groups.
    pub(super) fn group_count(&self) -> u8 {
        self.roster.split.as_ref().filter(|_| self.is_split()).map_or(0, |split| split.count())
    }

    /// Returns the groups in which a host votes.
    pub(super) fn stored_groups(&self, host: u64) -> Vec<u8> {
        let votes =
            |group: &u8| self.roster.placement(*group).on(host).is_some_and(Replica::is_steady);
        (1..=self.group_count()).filter(votes).collect()
    }

    /// Returns true if this host could begin to lead any group that it stores.
    pub(super) fn are_groups_ready(&self) -> bool {
        let is_ready = |group| self.groups.states.get(group).is_some_and(|it| it.report.is_ready);
        self.is_split() && self.stored_groups(self.id()).iter().all(is_ready)
    }

    /// Tells the other nodes what has changed for them.
    pub(super) fn steer_groups(&mut self) {
        let Layouts { wishes, cuts, .. } = &self.layouts;
        let (pause, wishes, cut) = match self.leader().filter(|id| *id != self.id()) {
            Some(leader) => {
                let report = self.report_of(leader);
                (Some(report.pause), report.wishes.clone(), report.cut.clone())
            }
            None => (self.is_leader().then_some(cuts.pause), wishes.clone(), cuts.last.clone()),
        };
        self.answer_backup(cut);
        let steer = Steer {
            host: self.id(),
            roster: self.hosting.roster.clone(),
            watched: self.watched_terms(),
            wishes,
            pause,
            keeps_logs: self.groups.backup.token != 0,
            is_cut_off: self.now - self.led_at > 2 * LAYOUT_TICKS,
            is_stopping: self.stopped_at.is_some(),
            excluded: self.excluded,
        };
        if self.groups.steer.as_ref() != Some(&steer) {
            self.output.steer = Some(Box::new(self.groups.steer.insert(steer).clone()));
        }
    }

    /// Returns the term of each group that may [doze](super::dozing), and 0 for the others.
    fn watched_terms(&self) -> Vec<u64> {
        let is_heard = self.is_leader() || self.now - self.followed_at < DOUBT_TICKS;
        let layout =
            self.known.layout.iter().filter(|it| is_heard && !it.is_ending && !it.is_doubted);
        let term = |(lead, placement): (&GroupLead, &Placement)| {
            let is_well = |it: &Replica| it.is_steady() && self.is_reachable(it.host);
            if placement.replicas.iter().all(is_well) { lead.term } else { 0 }
        };
        layout.flat_map(|layout| &layout.leads).zip(self.roster.placements()).map(term).collect()
    }
}
