//! How the node of a further group follows group 0 of its host.
//!
//! It is a node like any other, whose layouts have only its own host. But it only
//! [offers](crate::offers) them, and takes its members and its leader from group 0.

use super::standby::State;
use super::{GroupState, Node, status};
use crate::roster::{Member, Roster};
use crate::wire::{GroupReport, Lag, LayoutId};
use raft::eraftpb::Entry;
use ringway_protocol::Rejection;
use ringway_shards::storage::groups::FIRST_TERM;

/// What group 0 tells the other nodes of its host.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Steer {
    pub(super) roster: Roster,
    /// The id of the host that should lead each group, or nothing.
    pub(super) wishes: Vec<u64>,
    /// The number of the current [pause](super::cuts), or 0; `None` without a leader.
    pub(super) pause: Option<u64>,
    /// Whether a backup needs the entries of its cut.
    pub(super) keeps_logs: bool,
    /// Whether the host has lost the leader of group 0, so that no layout can use its offers.
    pub(super) is_cut_off: bool,
    pub(super) is_stopping: bool,
    pub(super) excluded: Option<Rejection>,
}

#[derive(Debug, Default)]
pub struct Steering {
    pub steer: Steer,
    /// What group 0 was last told, and whether it has to be told again in any case.
    told: (GroupReport, bool),
    pub is_due: bool,
}

impl Node {
    /// Takes what group 0 says.
    pub fn steer(&mut self, steer: Steer) {
        if let Some(why) = steer.excluded.filter(|_| self.excluded.is_none()) {
            self.exclude(why);
        }
        if steer.is_stopping && self.stopped_at.is_none() {
            self.stop();
        }
        if let Some((leading, pause)) = self.leading.as_mut().zip(steer.pause) {
            leading.pause = pause;
        }
        self.steering.steer = steer;
        self.follow_wish();
    }

    /// Returns false until a further group knows that its host is still in the same cluster.
    pub(super) fn is_in_cluster_of_host(&self) -> bool {
        let of_host = self.steering.steer.roster.cluster;
        self.config.group == 0 || of_host != 0 && [0, of_host].contains(&self.roster.cluster)
    }

    /// Begins a new group with the queues of this one, after group 0 was recovered on this host.
    pub(super) fn follow_recovery(&mut self) {
        let Roster { cluster, members, .. } = &self.steering.steer.roster;
        let own = members.iter().find(|member| member.id == self.id());
        let is_idle = self.checkpoints.is_idle(self.now) && self.log().files.is_synced();
        if let Some(own) = own.filter(|_| is_idle && !self.is_in_cluster_of_host()) {
            let (cluster, own) = (*cluster, own.clone());
            self.step_down();
            self.found_cluster_as(cluster, vec![own]);
        }
    }

    /// Takes the next step towards the members and the leader that group 0 wants.
    pub(super) fn follow_steer(&mut self) {
        if self.config.group == 0 {
            return;
        }
        self.follow_wish();
        // The roster of group 0 on this host may be older than the one that another leader has
        // followed. So it only adds new members, and only removes those that it knows to leave.
        let whole = &self.steering.steer.roster;
        let leaving = whole.members.iter().filter(|it| it.is_leaving).map(|it| it.id);
        let leaving = Vec::from_iter(leaving.chain(whole.removed.iter().copied()));
        let mut roster = self.roster.clone().with_leaving(&leaving);
        let is_known = |id| roster.member(id).is_some() || roster.removed.contains(&id);
        let new = whole.members.iter().find(|it| !it.is_leaving && !is_known(it.id));
        roster.members.extend(new.map(|member| Member { is_voter: false, ..member.clone() }));
        if roster != self.roster && self.may_change_roster() {
            self.propose_roster(&roster);
        }
    }

    fn follow_wish(&mut self) {
        let Steer { wishes, is_cut_off, .. } = &self.steering.steer;
        let wish = wishes.get(usize::from(self.config.group - 1)).copied();
        if self.is_leader() {
            let to = if *is_cut_off { self.successor() } else { wish };
            let to = to.filter(|to| *to != self.id() && self.can_lead(*to));
            to.into_iter().for_each(|to| self.move_lead(to));
        } else if wish == Some(self.id())
            && self.core.raft.term == u64::from(FIRST_TERM)
            && self.core.raft.promotable()
            && self.takes_part()
        {
            // A new group need not wait for the timeout of an election.
            self.core.campaign().expect("this node is a voter");
        }
    }

    /// Returns true while the standby has to stay as it was offered.
    pub(super) fn is_offering(&self) -> bool {
        self.config.group > 0 && self.leading.as_ref().is_some_and(|leading| !leading.is_used)
    }

    pub(super) fn note_taken(&mut self, offer: Option<LayoutId>) {
        self.standby.state = State::Missing;
        if let Some(leading) = self.leading.as_mut().filter(|_| offer == Some(self.known.begun)) {
            leading.is_used = true;
        }
    }

    /// Ends an offer that its shards have dropped, and has one confirmed that a layout uses.
    ///
    /// An offer may be that of a leader which was replaced long ago. Its queues would make the
    /// shards of other groups delete the parts of newer spread queues as lost.
    pub(super) fn tend_offer(&mut self) {
        let Some(leading) = self.leading.as_mut().filter(|_| self.config.group > 0) else { return };
        if leading.shards.iter().all(|shard| shard.has_ended()) {
            self.end_layout(self.now);
        } else if leading.is_used && leading.confirming.is_none() {
            leading.confirming = Some(self.core.raft.raft_log.last_index() + 1);
            self.append(vec![Entry::default()]);
        }
    }

    /// Tells group 0 of a change.
    pub(super) fn tell_state(&mut self) {
        if self.config.group == 0 {
            return;
        }
        let (report, has_stopped) = (self.group_report(), self.has_stopped());
        let before = std::mem::replace(&mut self.steering.told, (report, has_stopped));
        if std::mem::take(&mut self.steering.is_due) || before != (report, has_stopped) {
            let members = self.roster.members.iter().filter(|_| self.is_leader());
            self.output.state = Some(Box::new(GroupState {
                report,
                roster: self.roster.clone(),
                is_outdated: self.excluded == Some(status::OUTDATED),
                is_full: self.lacks_room(),
                is_stalled: self.is_stalled(),
                lacks_files: self.lacks_files(),
                disk_bytes: self.config.archive.bytes(),
                last_index: self.log().last(),
                lags: members.map(|it| Lag { id: it.id, entries: self.lag_of(it.id) }).collect(),
                has_stopped,
            }));
        }
    }

    fn group_report(&self) -> GroupReport {
        let layout = self.known.layout.as_ref().filter(|layout| !layout.is_ending);
        let leading = layout.and(self.leading.as_ref());
        let confirming = leading.and_then(|leading| leading.confirming);
        let log = &self.core.raft.raft_log;
        let is_confirmed = confirming.is_some_and(|index| index <= log.committed);
        let is_drained = is_confirmed && log.committed == log.last_index();
        let pause = leading.filter(|_| is_drained).map_or(0, |leading| leading.pause);
        GroupReport {
            pause,
            end: if pause == 0 { 0 } else { log.committed },
            group: self.config.group.into(),
            term: self.core.raft.term,
            leader: self.leader().unwrap_or(0),
            offer: leading.map_or(0, |_| self.known.begun.1),
            is_used: leading.is_some_and(|leading| leading.is_used),
            is_confirmed,
            has_files: self.log().checkpoint.is_some(),
            is_ready: self.standby.is_ready() && self.core.raft.promotable(),
        }
    }
}
