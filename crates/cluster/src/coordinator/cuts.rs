//! How a split cluster finds a common end of its logs for a [backup](crate::backup).
//!
//! A shard changes one group only after the change in another one on which that depends is
//! committed. So the leader of group 0 lets all groups pause, until each has told its last index.
//! No entry before these ends can depend on one after them. Changes wait meanwhile as for a slow
//! disk, and no connection ends.
//!
//! If the hosts store different groups, their backups need the same cut. It waits for all of them.

use super::survey::stored_groups;
use crate::jobs::Job;
use crate::limits::{ELECTION_TICKS, REPEAT_TICKS};
use crate::node::Node;
use crate::roster::Member;
use crate::wire::{Cut, End, GroupReport};

/// What the leader knows of cuts.
#[derive(Debug, Default)]
pub struct Cuts {
    /// The number of the current pause, or 0, and the backups that it serves.
    pause: u64,
    tokens: Vec<u64>,
    /// When the last one began.
    paused_at: u64,
    last: Option<Cut>,
}

impl Cuts {
    pub fn is_pausing(&self) -> bool {
        self.pause != 0
    }

    /// Begins or ends a pause. `leaders` has the report of each group's leader.
    pub fn find(&mut self, node: &mut Node, leaders: &[Option<GroupReport>]) {
        let serves = node.layout().is_some_and(|layout| !layout.is_ending)
            && leaders.iter().all(|it| it.is_some_and(|report| report.is_confirmed));
        let Self { pause, paused_at, last, .. } = &*self;
        let (pause, since) = (*pause, node.now() - paused_at);
        if pause == 0 {
            let reachable = node.roster().members.iter().filter(|it| node.is_reachable(it.id));
            let of = |it: &Member| (node.report_of(it.id).backup, stored_groups(node, it.id).len());
            let hosts = Vec::from_iter(reachable.map(of));
            let tokens = Vec::from_iter(hosts.iter().map(|it| it.0).filter(|token| *token != 0));
            let are_ready = hosts.iter().all(|(token, groups)| *token != 0 || *groups == 0)
                || hosts.iter().all(|(_, groups)| [0, leaders.len()].contains(groups));
            let is_new = |token| last.as_ref().is_none_or(|cut| !cut.tokens.contains(token));
            if serves && are_ready && since >= REPEAT_TICKS && tokens.iter().any(is_new) {
                let pause = node.config().run.wrapping_add(node.now()).max(1);
                *self = Self { pause, tokens, paused_at: node.now(), last: None };
                self.report(node);
            }
            return;
        }
        let end = |report: &Option<GroupReport>| {
            let report = report.filter(|report| report.pause == pause)?;
            Some(End { index: report.end, term: report.term as u32 })
        };
        let ends = leaders.iter().map(end).collect::<Option<_>>().filter(|_| serves);
        if ends.is_some() || !serves || since > ELECTION_TICKS {
            let tokens = std::mem::take(&mut self.tokens);
            (self.pause, self.last) = (0, ends.map(|ends| Cut { tokens, ends }));
            self.report(node);
        }
    }

    fn report(&self, node: &mut Node) {
        let report = node.host_report_mut();
        (report.pause, report.cut) = (self.pause, self.last.clone());
        node.report_now();
    }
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
        let cut = cut.filter(|cut| !self.is_answered && cut.tokens.contains(&self.token));
        if let Some(mut cut) = cut.cloned() {
            let stored = stored_groups(node, node.id());
            let others = (1..).zip(&mut cut.ends).filter(|(group, _)| !stored.contains(group));
            others.for_each(|(_, end)| *end = End::default());
            (self.is_answered, node.host_report_mut().backup) = (true, 0);
            node.output().jobs.push(Job::Backup(Some((self.token, cut))));
        }
    }
}
