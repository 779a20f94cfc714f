//! How a split cluster finds a common end of its logs for a [backup](crate::backup).
//!
//! A shard changes one group only after the change in another one on which that depends is
//! committed. So the leader of group 0 lets all groups pause, until each has told its last index.
//! No entry before these ends can depend on one after them. Changes wait meanwhile as for a slow
//! disk, and no connection ends.
//!
//! If the hosts store different groups, their backups need the same cut. It waits until the hosts
//! that ask have all groups. The others can still get that cut for a minute.

use super::survey::{group_count, stored_groups};
use crate::jobs::Job;
use crate::limits::{ELECTION_TICKS, LATE_BACKUP_TICKS, REPEAT_TICKS, SILENT_TICKS};
use crate::node::Node;
use crate::wire::{Cut, End, GroupReport};
use std::collections::BTreeSet;

/// What the leader knows of cuts.
#[derive(Debug, Default)]
pub struct Cuts {
    /// The number of the current pause, or 0, and the backups that it serves.
    pause: u64,
    tokens: Vec<u64>,
    /// When the last one began.
    paused_at: u64,
    /// The hosts of these backups.
    hosts: Vec<u64>,
    last: Option<Cut>,
    /// The backups that wait for a cut, with their hosts, and when that list last changed.
    waiting: Vec<(u64, u64)>,
    changed_at: u64,
}

impl Cuts {
    pub fn is_pausing(&self) -> bool {
        self.pause != 0
    }

    /// Begins or ends a pause. `leaders` has the report of each group's leader.
    pub fn find(&mut self, node: &mut Node, leaders: &[Option<GroupReport>]) {
        let serves = node.layout().is_some_and(|layout| !layout.is_ending)
            && leaders.iter().all(|it| it.is_some_and(|report| report.is_confirmed));
        let (pause, since) = (self.pause, node.now() - self.paused_at);
        if let Some(cut) = self.last.as_mut().filter(|it| it.is_open && since > LATE_BACKUP_TICKS) {
            cut.is_open = false;
            self.report(node);
        }
        if pause == 0 {
            return self.serve_waiting(node, serves && since >= REPEAT_TICKS);
        }
        let end = |report: &Option<GroupReport>| {
            let report = report.filter(|report| report.pause == pause)?;
            Some(End { index: report.end, term: report.term as u32 })
        };
        let ends = leaders.iter().map(end).collect::<Option<_>>().filter(|_| serves);
        if ends.is_some() || !serves || since > ELECTION_TICKS {
            let (tokens, is_open) =
                (std::mem::take(&mut self.tokens), lacks_host(node, &self.hosts));
            (self.pause, self.last) =
                (0, ends.map(|ends| Cut { tokens, ends, is_open, late: Vec::new() }));
            self.report(node);
        }
    }

    /// Begins a pause for the backups that wait, or gives them the last cut.
    fn serve_waiting(&mut self, node: &mut Node, may_pause: bool) {
        let served = || self.last.iter().flat_map(|cut| cut.tokens.iter().chain(&cut.late));
        let reachable = node.roster().members.iter().filter(|it| node.is_reachable(it.id));
        let all = reachable.filter_map(|it| Some((node.host_report(it.id)?.backup, it.id)));
        let waiting =
            Vec::from_iter(all.filter(|it| it.0 != 0 && served().all(|old| *old != it.0)));
        if waiting != self.waiting {
            (self.waiting, self.changed_at) = (waiting, node.now());
        }
        let (tokens, hosts): (Vec<u64>, Vec<u64>) = self.waiting.iter().copied().unzip();
        // Backups that were started together arrive within a few seconds.
        if hosts.is_empty()
            || lacks_host(node, &hosts) && node.now() - self.changed_at < SILENT_TICKS
        {
            return;
        }
        let groups = BTreeSet::from_iter(hosts.iter().flat_map(|host| stored_groups(node, *host)));
        if groups.len() == usize::from(group_count(node)) {
            if may_pause {
                let (pause, paused_at) =
                    (node.config().run.wrapping_add(node.now()).max(1), node.now());
                *self = Self { pause, tokens, hosts, paused_at, ..Self::default() };
                self.report(node);
            }
        } else if let Some(cut) = self.last.as_mut().filter(|cut| cut.is_open)
            && hosts.iter().all(|host| !self.hosts.contains(host))
        {
            cut.late.extend(tokens);
            self.hosts.extend(hosts);
            self.report(node);
        }
    }

    fn report(&self, node: &mut Node) {
        let report = node.host_report_mut();
        (report.pause, report.cut) = (self.pause, self.last.clone());
        node.report_now();
    }
}

/// Returns true if a reachable host beside these has only some groups, so that its backup would
/// need their cut.
fn lacks_host(node: &Node, hosts: &[u64]) -> bool {
    let is_partial = |id| (1..group_count(node).into()).contains(&stored_groups(node, id).len());
    let mut members = node.roster().members.iter().map(|member| member.id);
    members.any(|id| !hosts.contains(&id) && node.is_reachable(id) && is_partial(id))
}

/// The backup of this host's directory.
#[derive(Debug, Default)]
pub struct Backup {
    /// Its token, or 0.
    token: u64,
    is_answered: bool,
}

impl Backup {
    pub fn is_under_way(&self) -> bool {
        self.token != 0
    }

    /// Notes the token that this host's directory has.
    pub fn note(&mut self, node: &mut Node, token: u64) {
        if token != self.token {
            *self = Self { token, is_answered: false };
            node.host_report_mut().backup = token;
            node.report_now();
        }
    }

    /// Gives the backup its cut, if the leader has one for it.
    pub fn answer(&mut self, node: &mut Node) {
        let cut = node.leader().and_then(|leader| node.host_report(leader)?.cut.as_ref());
        let is_for_it = |cut: &&Cut| cut.tokens.iter().chain(&cut.late).any(|it| *it == self.token);
        if let Some(cut) = cut.filter(|_| !self.is_answered).filter(is_for_it) {
            let late = cut.late.iter().copied().filter(|it| *it == self.token).collect();
            let mut cut = Cut { late, is_open: false, ..cut.clone() };
            let stored = stored_groups(node, node.id());
            let others = (1..).zip(&mut cut.ends).filter(|(group, _)| !stored.contains(group));
            others.for_each(|(_, end)| *end = End::default());
            (self.is_answered, node.host_report_mut().backup) = (true, 0);
            node.output().jobs.push(Job::Backup(Some((self.token, cut))));
        }
    }
}
