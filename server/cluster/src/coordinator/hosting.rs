//! The further groups of this host: it gets the [replicas](crate::placement) that the roster gives
//! it, drops the others, steers their nodes, and adds their states to its reports.

use super::cuts::Backup;
use super::health::lost_hosts;
use super::survey::{group_count, stored_groups};
use crate::group::{GroupState, Steer};
use crate::jobs::Job;
use crate::limits::{DOUBT_TICKS, LAYOUT_TICKS, REPEAT_TICKS};
use crate::node::Node;
use crate::placement::{Placement, Replica};
use crate::refusals;
use crate::roster::Roster;
use crate::wire::{GroupLead, LayoutId, Report};
use ringway_shards::storage::StorageError;
use ringway_shards::storage::groups::Replicas;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the coordinator needs to have done for the further groups of its host.
#[derive(Debug, Default)]
pub struct ForGroups {
    /// The groups that have to end. [`Done::Closed`](crate::jobs::Done::Closed) is the answer.
    pub closes: Vec<u8>,
    /// Those that have to be opened, each with the number of all.
    pub opens: Vec<(u8, u8)>,
    /// For each open group.
    pub steer: Option<Box<Steer>>,
}

#[derive(Debug, Default)]
pub struct Hosting {
    /// The newest roster that the next start will find. Only that may change other directories.
    roster: Arc<Roster>,
    /// The replicas that it gives this host, and those whose nodes are open.
    wanted: Replicas,
    open: Replicas,
    /// The groups whose nodes are ending.
    closing: BTreeSet<u8>,
    /// The replicas for which the directories were last arranged without a failure.
    arranged: Option<Replicas>,
    /// The tick of the next attempt after a failure.
    due: u64,
    /// What the open groups have last said, and what they were last told.
    states: BTreeMap<u8, GroupState>,
    steer: Option<Steer>,
    /// Whether the other hosts have to learn of one of these states.
    has_news: bool,
    output: ForGroups,
}

impl Hosting {
    /// Takes the next step: ends nodes, has directories deleted and created, and opens nodes.
    pub fn tend_replicas(&mut self, node: &mut Node, backup: &Backup) {
        if node.is_roster_stored() && *self.roster != *node.roster() {
            self.roster = Arc::new(node.roster().clone());
            self.wanted = node.roster().replicas_on(node.id());
            self.sum_up(node);
        }
        let takes_part = node.takes_part();
        let Self { roster, wanted, open, closing, arranged, due, .. } = self;
        // A backup is reading the directories.
        let is_kept = arranged.is_some() && backup.is_under_way();
        if arranged.as_ref() == Some(wanted) || is_kept || !takes_part || roster.split.is_none() {
            return;
        }
        for (group, _) in open.extract_if(.., |group, id| wanted.get(group) != Some(id)) {
            // A node that was about to be opened needs no closing.
            if self.output.opens.extract_if(.., |it| it.0 == group).count() > 0 {
                continue;
            }
            closing.insert(group);
            self.states.remove(&group);
            self.output.closes.push(group);
        }
        let checkpoint = node.log().checkpoint.clone();
        if let Some(checkpoint) = checkpoint.filter(|it| it.roster.split.is_some())
            && closing.is_empty()
            && !node.is_checkpointing()
            && *due <= node.now()
        {
            node.output().jobs.push(Job::Arrange(checkpoint, wanted.clone()));
            node.hold_checkpoint(true);
        }
        self.sum_up(node);
    }

    pub fn closed(&mut self, group: u8) {
        self.closing.remove(&group);
    }

    pub fn arranged(&mut self, node: &mut Node, present: Replicas, failure: Option<StorageError>) {
        let count = group_count(node);
        for (group, id) in present.iter().filter(|(group, _)| !self.closing.contains(group)) {
            if self.open.insert(*group, *id).is_none() {
                self.output.opens.push((*group, count));
            }
        }
        node.hold_checkpoint(false);
        self.steer = None;
        match failure {
            None => self.arranged = Some(present),
            Some(error) => {
                node.warn_once(format!("cannot arrange the files of the Raft groups: {error}"));
                self.due = node.now() + REPEAT_TICKS;
            }
        }
    }

    /// Notes the state of another node of this host.
    pub fn note_group(&mut self, node: &mut Node, state: GroupState) {
        let (group, now) = (state.report.group as u8, (state.report, state.is_full));
        let is_open = self.open.get(&group) == Some(&state.report.replica);
        // After a recovery, the group has yet to follow.
        if !is_open || ![0, node.roster().cluster_of(group)].contains(&state.cluster) {
            self.states.remove(&group);
            return self.sum_up(node);
        }
        if state.is_outdated && node.excluded().is_none() {
            node.exclude(refusals::OUTDATED);
        }
        let before = self.states.insert(group, state);
        self.sum_up(node);
        self.has_news |= before.is_none_or(|it| (it.report, it.is_full) != now);
    }

    /// Sends one report for all states that have changed since the last turn.
    pub fn report_news(&mut self, node: &mut Node) {
        std::mem::take(&mut self.has_news).then(|| node.report_now());
    }

    /// Returns true once the directories of the groups exist.
    pub fn has_groups(&self) -> bool {
        self.arranged.is_some()
    }

    /// Returns true if the groups in which this host votes have caught up since its start. Those
    /// without a leader cannot, and must not keep clients from the others.
    pub fn have_caught_up(&self, node: &Node) -> bool {
        let is_absent = |group: u8| {
            node.layout()
                .is_some_and(|it| it.absences.iter().any(|it| it.group == u32::from(group)))
        };
        let has_caught_up = |group| self.states.get(&group).is_some_and(|it| it.has_caught_up);
        stored_groups(node, node.id()).into_iter().all(|it| has_caught_up(it) || is_absent(it))
    }

    /// Returns true if a majority has confirmed this offer of a group.
    pub fn is_confirmed(&self, group: u8, offer: LayoutId) -> bool {
        let report = self.states.get(&group).map(|state| state.report);
        report.is_some_and(|it| (it.term, it.offer) == offer && it.is_confirmed)
    }

    pub fn have_stopped(&self) -> bool {
        self.states.values().all(|group| group.has_stopped)
    }

    /// Tells the groups what has changed for them.
    pub fn steer_groups(&mut self, node: &Node, backup: &Backup) {
        let of_leader = node.leader().and_then(|leader| node.host_report(leader));
        let may_be_copied = |it: &Report| it.pause != 0 || it.cut.iter().any(|cut| cut.is_open);
        let steer = Steer {
            host: node.id(),
            roster: self.roster.clone(),
            watched: watched_terms(node),
            wishes: of_leader.map(|report| report.wishes.clone()).unwrap_or_default(),
            lost: lost_hosts(node).collect(),
            pause: of_leader.map(|report| report.pause),
            keeps_logs: backup.is_under_way() || of_leader.is_some_and(may_be_copied),
            lacks_coordinator: node.leader().is_none(),
            is_cut_off: node.ticks_without_leader() > 2 * LAYOUT_TICKS,
            is_stopping: node.is_stopping(),
            excluded: node.excluded(),
        };
        if self.steer.as_ref() != Some(&steer) {
            self.output.steer = Some(Box::new(self.steer.insert(steer).clone()));
        }
    }

    pub fn take_output(&mut self) -> ForGroups {
        std::mem::take(&mut self.output)
    }

    /// Adds the states of the groups to the next reports of this host.
    fn sum_up(&self, node: &mut Node) {
        let is_ready = |group| self.states.get(group).is_some_and(|it| it.report.is_ready);
        let are_ready = stored_groups(node, node.id()).iter().all(is_ready);
        let (report, states) = (node.host_report_mut(), || self.states.values());
        report.is_ready = are_ready;
        report.is_full = states().any(|state| state.is_full);
        report.is_stalled = states().any(|state| state.is_stalled);
        report.lacks_files = states().any(|state| state.lacks_files);
        report.disk_bytes = states().map(|state| state.disk_bytes).sum();
        report.groups = states().map(|state| state.report).collect();
        let behind = self.states.iter().filter(|(_, state)| !state.has_caught_up);
        report.groups_behind = behind.map(|(group, _)| *group).collect();
        report.lags = states().flat_map(|state| &state.lags).copied().collect();
        report.group_entries = states().map(|state| state.holding.last_index).sum();
        report.holdings = states().map(|state| state.holding).collect();
    }
}

/// Returns the term of each group that may doze, and 0 for the others.
fn watched_terms(node: &Node) -> Vec<u64> {
    let is_heard = node.is_leader() || node.silence_of_leader() < DOUBT_TICKS;
    let layout = node.layout().into_iter().filter(|it| is_heard && !it.is_ending && !it.is_doubted);
    let term = |(lead, placement): (&GroupLead, &Placement)| {
        let is_well = |it: &Replica| it.is_steady() && node.is_reachable(it.host);
        if placement.replicas.iter().all(is_well) { lead.term } else { 0 }
    };
    layout.flat_map(|layout| &layout.leads).zip(node.roster().placements()).map(term).collect()
}
