//! Moves the lead to another host: on request, before this host ends or leaves, and when its disk
//! is full or stalled. The shards first answer the requests that they have carried out.

use super::Node;
use crate::limits::{ELECTION_TICKS, LAST_REPLY_TICKS, PARTING_TICKS, REPEAT_TICKS};

/// A move of the lead that has begun.
#[derive(Clone, Copy, Debug)]
pub struct Handover {
    /// `None` if the process ends and no other host can lead.
    to: Option<u64>,
    /// The tick at which the shards stop.
    at: u64,
    is_asked: bool,
}

impl Node {
    /// Begins the end of the process.
    pub(crate) fn stop(&mut self) {
        self.stopped_at.get_or_insert(self.now);
        self.report_now();
        self.leave_layout();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopped_at.is_some()
    }

    /// Returns true if the process can end. An old leader waits for the next, which may need its
    /// vote.
    pub(crate) fn has_stopped(&self, are_groups_needed: bool) -> bool {
        let is_needed = match self.handover {
            Some(Handover { to, is_asked, .. }) => to.is_some() || !is_asked,
            None => self.is_leader() || self.leading.is_some(),
        };
        let is_needed = is_needed || are_groups_needed;
        self.stopped_at.is_some_and(|at| !is_needed || self.now - at > 2 * REPEAT_TICKS)
    }

    /// Begins to move the lead, or changes the successor if that has not been asked yet. Group 0
    /// waits for a moment, in which the answer to a request can leave.
    pub(crate) fn move_lead(&mut self, to: u64) {
        let at = self.now + if self.config.group == 0 { PARTING_TICKS } else { 0 };
        let handover = self.handover.get_or_insert(Handover { to: None, at, is_asked: false });
        if !handover.is_asked {
            handover.to = Some(to);
        }
    }

    pub(crate) fn has_handover(&self) -> bool {
        self.handover.is_some()
    }

    /// Returns true if the shards have begun to stop, so that another host can lead.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.handover.is_some_and(|it| it.to.is_some() && self.now >= it.at)
    }

    /// Returns true if a member can take over now.
    pub(crate) fn can_lead(&self, id: u64) -> bool {
        self.may_lead(id) && self.has_caught_up(id)
    }

    /// Returns true if a member votes and stays, and its disk works.
    pub(crate) fn may_lead(&self, id: u64) -> bool {
        let stays = self.roster.member(id).is_some_and(|it| it.is_voter && !it.is_leaving);
        stays && self.has_good_disk(id)
    }

    /// Returns the other member that can take over soonest. One that rests is the second choice.
    pub(crate) fn successor(&self) -> Option<u64> {
        let others = self.roster.voters().map(|voter| voter.id).filter(|id| *id != self.id());
        let rests = |id: u64| self.of_host.verdicts.iter().any(|it| it.id == id && it.rests);
        let rank = |id: &u64| {
            let report = self.report_of(*id);
            (!report.lacks_coordinator, report.is_ready, !rests(*id), self.copied_by(*id))
        };
        others.filter(|id| self.can_lead(*id)).max_by_key(rank)
    }

    /// Hands over if the own disk is bad, and has puts refused while too many disks are full.
    pub(crate) fn watch_disks(&mut self) {
        if !self.is_leader() {
            return;
        }
        if !self.has_good_disk(self.id())
            && self.handover.is_none()
            && let Some(to) = self.successor()
        {
            log::warn!("the disk is full, stalled or damaged, so another host will lead");
            self.move_lead(to);
        }
        let is_own_full = self.lacks_room();
        let is_full = |id| if id == self.id() { is_own_full } else { self.report_of(id).is_full };
        let has_room = self.roster.has_majority(|id| self.is_reachable(id) && !is_full(id));
        let is_any_full = self.roster.voters().any(|voter| is_full(voter.id));
        let refuses = is_full(self.id()) || (is_any_full && !has_room);
        let state_bytes_max = self.state_bytes_max_of_majority();
        if let Some(layout) = &mut self.known.layout {
            (layout.is_full, layout.state_bytes_max) = (refuses, state_bytes_max);
        }
    }

    pub(crate) fn hand_over(&mut self) {
        if self.stopped_at.is_some() && self.is_leader() && self.handover.is_none() {
            self.handover = Some(Handover { to: self.successor(), at: self.now, is_asked: false });
        }
        let Some(Handover { to, at, is_asked }) = self.handover else { return };
        let parting = if is_asked { PARTING_TICKS } else { LAST_REPLY_TICKS };
        let has_failed = self.now > at + parting + ELECTION_TICKS;
        if has_failed || self.leader().is_some_and(|leader| leader != self.id()) {
            self.core.raft.abort_leader_transfer();
            self.handover = None;
            return;
        }
        if self.now < at || is_asked {
            return;
        }
        self.end_layout(at);
        self.end_layout_if_due();
        if !self.layouts.sharers.is_empty() {
            return;
        }
        to.into_iter().for_each(|to| self.core.transfer_leader(to));
        let at = at.max(self.now.saturating_sub(PARTING_TICKS));
        self.handover = Some(Handover { to, at, is_asked: true });
    }

    pub(crate) fn has_good_disk(&self, id: u64) -> bool {
        if id == self.id() {
            return !self.lacks_room() && !self.is_stalled();
        }
        let report = self.report_of(id);
        !report.is_full && !report.is_stalled
    }
}
