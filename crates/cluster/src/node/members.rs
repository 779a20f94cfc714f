//! How the leader adds and removes hosts.
//!
//! A request only notes its goal in the roster: a member that does not vote yet, or one that has
//! to leave. The leader then takes one step after the other, so a new leader completes them.

use super::Node;
use crate::limits::MEMBERS_MAX;
use crate::roster::{Member, Roster};
use crate::wire::{self, Body, Join};
use bytes::Bytes;
use prost::Message;

impl Node {
    /// Handles the wish of a host to join, which it repeats until the leader talks to it.
    pub(super) fn add_member(&mut self, from: u64, join: Join) {
        let refusal = if self.roster.cluster == 0 {
            let host = &self.config.address;
            format!("{host} is no member of a cluster: run `ringway cluster init` there first")
        } else if !self.is_leader() {
            let leader = self.leader().filter(|_| from == join.id);
            return leader.into_iter().for_each(|to| self.send(to, Body::Join(join.clone())));
        } else if self.roster.at(&join.address).contains(&join.id) || !self.may_change_roster() {
            return;
        } else {
            match self.roster_with(&join) {
                Ok(roster) => return self.propose_roster(&roster),
                Err(refusal) => refusal,
            }
        };
        self.send_to(join.address, join.id, Body::JoinRefused(refusal));
    }

    fn roster_with(&self, join: &Join) -> Result<Roster, String> {
        let (mut roster, Join { id, address, .. }) = (self.roster.clone(), join.clone());
        if roster.member(id).is_some() || roster.removed.contains(&id) {
            return Err("the cluster knows this data directory: start with an empty one".to_owned());
        }
        if join.format < roster.format {
            return Err(format!(
                "the cluster uses format {}, which this version cannot read: upgrade Ringway on \
                 this host",
                roster.format
            ));
        }
        if roster.members.len() >= MEMBERS_MAX {
            return Err(format!(
                "a cluster has at most {MEMBERS_MAX} members: let one leave first"
            ));
        }
        // A host at the address of a member has lost its disk.
        let mut replaces = roster.at(&address);
        if !join.replaces.is_empty() {
            replaces.extend(self.members_at(&join.replaces)?);
        }
        roster.members.push(Member { id, address, replaces, ..Member::default() });
        Ok(roster)
    }

    /// Returns the ids of the members with an address, or a sentence that lists all addresses.
    pub(super) fn members_at(&self, address: &str) -> Result<Vec<u64>, String> {
        Some(self.roster.at(address)).filter(|ids| !ids.is_empty()).ok_or_else(|| {
            let all: Vec<_> = self.roster.members.iter().map(|member| &*member.address).collect();
            format!("{address} is no member: the members are {}", all.join(", "))
        })
    }

    /// Takes the next step: lets a member vote that has caught up, or removes one that has to
    /// leave.
    pub(super) fn change_members(&mut self) {
        // A split cluster of format 10 does not note which groups a member has.
        if !self.may_change_roster() || self.is_split() && self.roster.placements().is_empty() {
            return;
        }
        let is_ready = |it: &Member| !it.is_voter && !it.is_leaving && self.has_caught_up(it.id);
        if let Some(place) = self.roster.members.iter().position(is_ready) {
            let mut roster = self.roster.clone();
            roster.members[place].is_voter = true;
            let replaced = std::mem::take(&mut roster.members[place].replaces);
            return self.propose_roster(&roster.with_leaving(&replaced));
        }
        // A host that has just failed still counts as reachable. One that has the last roster was
        // there after the request.
        let noted = self.core.raft.pending_conf_index;
        let leaving = self.roster.members.iter().filter(|member| member.is_leaving);
        for id in leaving.map(|member| member.id).collect::<Vec<_>>() {
            let rest = self.roster.clone().without(id);
            if id == self.id() {
                self.successor().into_iter().for_each(|to| self.move_lead(to));
            } else if rest.has_majority(|id| self.is_reachable(id) && self.copied_by(id) >= noted)
                && self.roster.placements().iter().all(|group| group.on(id).is_none())
            {
                return self.propose_roster(&rest);
            }
        }
    }

    /// A leader changes the roster only after an entry of its own term is committed. Before that,
    /// a change of an earlier leader could still take effect.
    pub(super) fn may_change_roster(&self) -> bool {
        self.is_roster_settled() && self.handover.is_none()
    }

    /// Returns true if this node leads, and its log has no newer roster.
    pub(super) fn is_roster_settled(&self) -> bool {
        let raft = &self.core.raft;
        self.is_leader() && !raft.has_pending_conf() && raft.commit_to_current_term()
    }

    pub(super) fn propose_roster(&mut self, roster: &Roster) {
        self.append(vec![wire::entry((0, 0), Bytes::new(), roster.encode_to_vec().into())]);
    }

    /// Returns the index up to which the leader knows that a member has its log.
    pub(super) fn copied_by(&self, id: u64) -> u64 {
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
    pub(super) fn has_caught_up(&self, id: u64) -> bool {
        self.is_reachable(id) && self.copied_by(id) >= self.committed.0.max(1)
    }
}
