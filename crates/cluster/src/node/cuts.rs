//! How a split cluster finds a common end of its logs for a [backup](crate::backup).
//!
//! A shard changes one group only after the change in another one on which that depends is
//! committed. So the leader of group 0 lets all groups pause, until each has told its last index.
//! No entry before these ends can depend on one after them. Changes wait meanwhile as for a slow
//! disk, and no connection ends.
//!
//! If the hosts store different groups, their backups need the same cut. It waits for all of them.

use super::Node;
use crate::jobs::Job;
use crate::limits::{ELECTION_TICKS, REPEAT_TICKS};
use crate::roster::Member;
use crate::wire::{Cut, End, GroupReport};

/// What the leader knows of cuts.
#[derive(Debug, Default)]
pub struct Cuts {
    /// The number of the current pause, or 0, and the backups that it serves.
    pub pause: u64,
    tokens: Vec<u64>,
    /// When the last one began.
    paused_at: u64,
    pub last: Option<Cut>,
}

/// The backup of this host's directory.
#[derive(Debug, Default)]
pub struct Backup {
    /// Its token, or 0.
    pub token: u64,
    is_answered: bool,
}

impl Backup {
    /// Returns the token while it waits for a cut, or 0.
    pub fn waiting(&self) -> u64 {
        if self.is_answered { 0 } else { self.token }
    }
}

impl Node {
    /// Begins or ends a pause. `leaders` has the report of each group's leader.
    pub(super) fn find_cut(&mut self, leaders: &[Option<GroupReport>]) {
        let serves = self.known.layout.as_ref().is_some_and(|layout| !layout.is_ending)
            && leaders.iter().all(|it| it.is_some_and(|report| report.is_confirmed));
        let Cuts { pause, paused_at, last, .. } = &self.layouts.cuts;
        let (pause, since) = (*pause, self.now - paused_at);
        if pause == 0 {
            let reachable = self.roster.members.iter().filter(|it| self.is_reachable(it.id));
            let of = |it: &Member| (self.report_of(it.id).backup, self.stored_groups(it.id).len());
            let hosts = Vec::from_iter(reachable.map(of));
            let tokens = Vec::from_iter(hosts.iter().map(|it| it.0).filter(|token| *token != 0));
            let are_ready = hosts.iter().all(|(token, groups)| *token != 0 || *groups == 0)
                || hosts.iter().all(|(_, groups)| [0, leaders.len()].contains(groups));
            let is_new = |token| last.as_ref().is_none_or(|cut| !cut.tokens.contains(token));
            if serves && are_ready && since >= REPEAT_TICKS && tokens.iter().any(is_new) {
                let pause = self.config.run.wrapping_add(self.now).max(1);
                self.layouts.cuts = Cuts { pause, tokens, paused_at: self.now, last: None };
                self.report_now();
            }
            return;
        }
        let end = |report: &Option<GroupReport>| {
            let report = report.filter(|report| report.pause == pause)?;
            Some(End { index: report.end, term: report.term as u32 })
        };
        let ends = leaders.iter().map(end).collect::<Option<_>>().filter(|_| serves);
        if ends.is_some() || !serves || since > ELECTION_TICKS {
            let cuts = &mut self.layouts.cuts;
            let tokens = std::mem::take(&mut cuts.tokens);
            (cuts.pause, cuts.last) = (0, ends.map(|ends| Cut { tokens, ends }));
            self.report_now();
        }
    }

    /// Notes the token that this host's directory has.
    pub(super) fn note_backup(&mut self, token: u64) {
        if token != self.groups.backup.token {
            self.groups.backup = Backup { token, is_answered: false };
            self.report_now();
        }
    }

    /// Gives the backup of this host its cut, if the leader has one for it.
    pub(super) fn answer_backup(&mut self, cut: Option<Cut>) {
        let token = self.groups.backup.waiting();
        if let Some(mut cut) = cut.filter(|cut| cut.tokens.contains(&token)) {
            let stored = self.stored_groups(self.id());
            let others = (1..).zip(&mut cut.ends).filter(|(group, _)| !stored.contains(group));
            others.for_each(|(_, end)| *end = End::default());
            self.groups.backup.is_answered = true;
            self.output.jobs.push(Job::Backup(Some((token, cut))));
        }
    }
}
