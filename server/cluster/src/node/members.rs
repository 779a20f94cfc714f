//! How the leader adds and removes hosts.
//!
//! A request only notes its goal in the roster: a member that does not vote yet, or one that has
//! to leave. The leader then takes one step after the other, so a new leader completes them.

use super::Node;
use crate::limits::ELECTION_TICKS;
use crate::roster::{Member, Roster};
use crate::wire::{self, Report};
use bytes::Bytes;
use prost::Message;

impl Node {
    /// Takes the next step: lets a member vote that has caught up, or removes one that has to
    /// leave. A member that is down loses its vote before its successor gets one. Otherwise the
    /// failure of the successor would count twice.
    pub(crate) fn change_members(&mut self) {
        // A split cluster of format 10 does not note which groups a member has.
        if !self.may_change_roster() || self.is_split() && self.roster.placements().is_empty() {
            return;
        }
        let members = &self.roster.members;
        let is_ready = |it: &Member| !it.is_voter && !it.is_leaving && self.has_caught_up(it.id);
        let ready = members.iter().position(is_ready);
        let replaced = ready.map_or(&[][..], |place| &members[place].replaces);
        let is_gone = |it: &Member| {
            it.is_voter && (it.is_leaving || replaced.contains(&it.id)) && self.is_gone(it.id)
        };
        let gone = members.iter().position(is_gone);
        if gone.is_some_and(|place| !self.can_do_without(members[place].id)) {
            return;
        }
        if let Some(place) = gone.or(ready) {
            let mut roster = self.roster.clone().with_leaving(replaced);
            roster.members[place].is_voter = gone.is_none();
            return self.propose_roster(&roster);
        }
        let leaving = members.iter().filter(|member| member.is_leaving);
        for id in leaving.map(|member| member.id).collect::<Vec<_>>() {
            if id == self.id() {
                self.successor().into_iter().for_each(|to| self.move_lead(to));
            } else if self.can_do_without(id)
                && self.roster.placements().iter().all(|group| group.on(id).is_none())
            {
                return self.propose_roster(&self.roster.clone().without(id));
            }
        }
    }

    /// Returns true if a member does not answer the leader, or a later one has its address.
    pub(crate) fn is_gone(&self, id: u64) -> bool {
        let newest = self.address_of(id).and_then(|address| self.roster.at(address).pop());
        let is_silent = !self.is_reachable(id) || self.silence_of(id) >= ELECTION_TICKS;
        id != self.id() && (is_silent || newest != Some(id))
    }

    /// A host that has just failed still counts as reachable. One that has the last roster was
    /// there after the request.
    fn can_do_without(&self, id: u64) -> bool {
        let is_there = |id| self.is_reachable(id) && self.copied_by(id) >= self.roster_index();
        self.roster.clone().without(id).has_majority(is_there)
    }

    /// Returns true if this node leads, or has applied what the leader had at its last report.
    pub(crate) fn is_up_to_date(&self) -> bool {
        let report = self.leader().and_then(|leader| self.host_report(leader));
        let has_its_log = |it: &Report| !it.version.is_empty() && self.applied() >= it.last_index;
        self.is_leader() || report.is_some_and(has_its_log)
    }

    /// A leader changes the roster only after an entry of its own term is committed. Before that,
    /// a change of an earlier leader could still take effect.
    pub(crate) fn may_change_roster(&self) -> bool {
        self.is_roster_settled() && self.handover.is_none()
    }

    /// Returns true if this node leads, and its log has no newer roster.
    pub(crate) fn is_roster_settled(&self) -> bool {
        let raft = &self.core.raft;
        self.is_leader() && !raft.has_pending_conf() && raft.commit_to_current_term()
    }

    pub(crate) fn propose_roster(&mut self, roster: &Roster) {
        self.append(vec![wire::entry(0, 0, Bytes::new(), roster.encode_to_vec().into())]);
    }

    /// Returns the index up to which the leader knows that a member has its log.
    pub(crate) fn copied_by(&self, id: u64) -> u64 {
        self.core.raft.prs().get(id).map_or(0, |progress| progress.matched)
    }

    /// Returns the index up to which no reachable member needs entries from this node.
    pub(super) fn copied_by_all(&self) -> u64 {
        let members = self.roster.members.iter().map(|member| member.id);
        let followers =
            members.filter(|id| self.is_leader() && self.is_reachable(*id) && !self.is_stuck(*id));
        followers.map(|id| self.copied_by(id)).fold(self.core.raft.raft_log.applied, u64::min)
    }

    /// Returns true if a member has what was committed at the last tick.
    pub(crate) fn has_caught_up(&self, id: u64) -> bool {
        self.is_reachable(id) && self.copied_by(id) >= self.committed.0.max(1)
    }

    /// Returns the entries of this log that a member lacks.
    pub(crate) fn lag_of(&self, id: u64) -> u64 {
        let last = |id| self.report_of(id).last_index;
        if self.is_leader() {
            // A new leader knows a host that is down only from its last report.
            let copied = Some(self.copied_by(id)).filter(|copied| *copied > 0);
            self.core.raft.raft_log.committed.saturating_sub(copied.unwrap_or_else(|| last(id)))
        } else {
            self.roster
                .members
                .iter()
                .map(|other| last(other.id))
                .max()
                .unwrap_or(0)
                .saturating_sub(last(id))
        }
    }

    /// Returns the index of the newest roster in the log of a leader.
    pub(crate) fn roster_index(&self) -> u64 {
        self.core.raft.pending_conf_index
    }

    /// Returns true if this leader has proposed a roster that is not committed.
    pub(crate) fn has_pending_roster(&self) -> bool {
        self.core.raft.has_pending_conf()
    }

    /// Returns true if the next start will find the current roster.
    pub(crate) fn is_roster_stored(&self) -> bool {
        self.log().files.writes >= self.roster_write
    }
}
