//! What the node of group 0 knows of the other nodes of its host, and what it tells them.
//!
//! Group 0 speaks for the host: its reports include their states, and operators only talk to it.

use super::cuts::Backup;
use super::{Node, Steer, status};
use crate::limits::LAYOUT_TICKS;
use crate::roster::Roster;
use crate::wire::{GroupReport, Lag, Report};
use std::collections::BTreeMap;

/// What the node of a further group tells group 0.
#[derive(Clone, Debug)]
pub struct GroupState {
    pub(super) report: GroupReport,
    pub(super) roster: Roster,
    pub(super) is_outdated: bool,
    pub(super) is_full: bool,
    pub(super) is_stalled: bool,
    pub(super) lacks_files: bool,
    pub(super) disk_bytes: u64,
    pub(super) last_index: u64,
    /// Empty unless it leads.
    pub(super) lags: Vec<Lag>,
    pub(super) has_stopped: bool,
}

#[derive(Debug, Default)]
pub struct Groups {
    /// The number of groups for which an operator has asked, and the term in which that was.
    pub wanted: Option<(u8, u64)>,
    /// Whether their nodes were opened.
    pub are_open: bool,
    pub states: BTreeMap<u8, GroupState>,
    pub backup: Backup,
    /// What they were last told.
    steer: Option<Steer>,
}

impl Node {
    /// Notes the state of another node of this host.
    pub fn note_group(&mut self, state: GroupState) {
        // After a recovery, the group has yet to follow.
        if ![0, self.roster.cluster].contains(&state.roster.cluster) {
            self.groups.states.remove(&(state.report.group as u8));
            return;
        }
        if state.is_outdated && self.excluded.is_none() {
            self.exclude(status::OUTDATED);
        }
        let (group, now) = (state.report.group as u8, (state.report, state.is_full));
        let before = self.groups.states.insert(group, state);
        if before.is_none_or(|it| (it.report, it.is_full) != now) {
            self.report_now();
        }
    }

    /// Returns the number of further groups.
    pub(super) fn group_count(&self) -> u8 {
        self.roster.split.as_ref().filter(|_| self.is_split()).map_or(0, |split| split.count())
    }

    /// Returns true if this host knows the members of each further group, and they have a property.
    pub(super) fn all_groups(&self, have: impl Fn(&Roster) -> bool) -> bool {
        let known = self.groups.states.values().filter(|it| it.report.has_files);
        known.filter(|state| have(&state.roster)).count() == usize::from(self.group_count())
    }

    /// Returns true if this host could begin to lead any group of a split cluster.
    pub(super) fn are_groups_ready(&self) -> bool {
        let ready = self.groups.states.values().filter(|state| state.report.is_ready);
        self.is_split() && ready.count() == usize::from(self.group_count())
    }

    /// Tells the other nodes what has changed for them.
    pub(super) fn steer_groups(&mut self) {
        let of_leader = self.leader().map(|leader| self.report_of(leader));
        let pause = of_leader.as_ref().map(|report| report.pause);
        let Report { wishes, cut, .. } = of_leader.unwrap_or_default();
        self.answer_backup(cut);
        let steer = Steer {
            roster: self.roster.clone(),
            wishes,
            pause,
            keeps_logs: self.groups.backup.token != 0,
            is_cut_off: self.now - self.led_at > 2 * LAYOUT_TICKS,
            is_stopping: self.stopped_at.is_some(),
            excluded: self.excluded,
        };
        if self.groups.are_open && self.groups.steer.as_ref() != Some(&steer) {
            self.output.steer = Some(Box::new(self.groups.steer.insert(steer).clone()));
        }
    }
}
