//! How the node of a further group follows group 0 of its host.
//!
//! It is a node like any other, whose layouts have only its own host. But it only
//! [offers](crate::offers) them, and takes its members and its leader from group 0.

use super::standby::State;
use super::{GroupState, Node, status};
use crate::placement::Replica;
use crate::roster::{Member, Roster};
use crate::wire::{GroupReport, Holding, Lag, LayoutId};
use raft::eraftpb::Entry;
use ringway_protocol::Rejection;
use ringway_shards::storage::groups::FIRST_TERM;
use std::sync::Arc;

/// What group 0 tells the other nodes of its host.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Steer {
    /// The id of the host.
    pub(super) host: u64,
    pub(super) roster: Arc<Roster>,
    /// The term in which each group may [doze](super::dozing), or 0.
    pub(super) watched: Vec<u64>,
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
        if !Arc::ptr_eq(&self.steering.steer.roster, &steer.roster) {
            let mut placements = steer.roster.placements().iter();
            let host = steer.host;
            self.config.archive.set_lacks_groups(placements.any(|it| it.on(host).is_none()));
        }
        self.steering.steer = steer;
        self.follow_wish();
    }

    /// Returns false until a further group knows that its host is still in the same cluster.
    pub(super) fn is_in_cluster_of_host(&self) -> bool {
        let (whole, group) = (&self.steering.steer.roster, self.config.group);
        group == 0
            || whole.cluster != 0 && [0, whole.cluster_of(group)].contains(&self.roster.cluster)
    }

    /// Takes the next step towards the members and the leader that group 0 wants.
    pub(super) fn follow_steer(&mut self) {
        if self.config.group == 0 {
            return;
        }
        self.follow_wish();
        if !self.may_change_roster() {
            return;
        }
        // The placement on this host may be older than the one that another leader has followed.
        // So it only adds new members, and only removes those that it knows to leave.
        let whole = &self.steering.steer.roster;
        let placement = whole.placement(self.config.group);
        let (leaving, staying): (Vec<_>, Vec<_>) =
            placement.replicas.iter().partition(|it| it.is_leaving);
        let leaving = Vec::from_iter(leaving.into_iter().map(|replica: &Replica| replica.id));
        let is_new =
            |id: u64| self.roster.member(id).is_none() && !self.roster.removed.contains(&id);
        let mut roster = self.roster.clone().with_leaving(&leaving);
        roster.removed.extend(leaving.into_iter().filter(|id| is_new(*id)));
        roster.members.extend(
            staying.into_iter().find(|it| is_new(it.id)).and_then(|it| whole.member_for(it)),
        );
        if roster != self.roster {
            self.propose_roster(&roster);
        }
    }

    /// Returns the id of the host of a member.
    fn host_of(&self, id: u64) -> u64 {
        self.roster.member(id).map_or(0, Member::host)
    }

    fn follow_wish(&mut self) {
        let Steer { wishes, is_cut_off, .. } = &self.steering.steer;
        let wish = wishes.get(usize::from(self.config.group - 1));
        let wish = self.roster.voters().find(|it| Some(&it.host()) == wish).map(|it| it.id);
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
                holding: self.holding_here(),
                cluster: self.roster.cluster,
                is_outdated: self.excluded == Some(status::OUTDATED),
                is_full: self.lacks_room(),
                is_stalled: self.is_stalled(),
                lacks_files: self.lacks_files(),
                disk_bytes: self.config.archive.bytes(),
                lags: members
                    .map(|it| Lag { id: it.host(), entries: self.lag_of(it.id) })
                    .collect(),
                has_stopped,
            }));
        }
    }

    fn holding_here(&self) -> Holding {
        let (archive, (to, sent_bytes)) = (&self.config.archive, self.pace.sent);
        Holding {
            group: self.config.group.into(),
            bytes: archive.retained_bytes() + archive.checkpoint().bytes() + self.log().bytes(),
            sent_bytes: if self.is_leader() && self.is_paced(to) { sent_bytes } else { 0 },
            last_term: self.core.raft.raft_log.last_term(),
            last_index: self.log().last(),
        }
    }

    /// Returns the version of the placement if the stored members are those that it asks for.
    fn followed_version(&self) -> u64 {
        let placements = self.steering.steer.roster.placements();
        let is_stored =
            self.log().files.writes >= self.roster_write && self.is_in_cluster_of_host();
        let placement = placements.get(usize::from(self.config.group - 1));
        placement
            .filter(|it| is_stored && it.is_followed_by(&self.roster))
            .map_or(0, |it| it.version)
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
            leader: self.leader().map_or(0, |leader| self.host_of(leader)),
            replica: self.id(),
            followed: self.followed_version(),
            is_unproven: self.is_leader() && !self.core.raft.commit_to_current_term(),
            offer: leading.map_or(0, |_| self.known.begun.1),
            is_used: leading.is_some_and(|leading| leading.is_used),
            is_confirmed,
            has_files: self.log().checkpoint.is_some(),
            is_ready: self.standby.is_ready() && self.core.raft.promotable(),
        }
    }
}
