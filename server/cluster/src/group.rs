//! A host's part in a further Raft group of a split cluster.
//!
//! Its node only [offers](crate::offers) its partitions, and takes its members and its leader from
//! the [coordinator](crate::coordinator) of its host. The two run on different threads, and
//! exchange a [`Steer`] and a [`GroupState`].

use crate::jobs::Done;
use crate::limits::{DOUBT_TICKS, REPEAT_TICKS};
use crate::node::{Guidance, Node, NodeConfig, Output};
use crate::placement::Replica;
use crate::refusals;
use crate::roster::{Member, Roster};
use crate::wire::{Envelope, GroupReport, Holding, Lag};
use ringway_protocol::Rejection;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::groups::FIRST_TERM;
use std::sync::Arc;
use std::task::Waker;

/// What the coordinator tells the further groups of its host.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Steer {
    /// The id of the host.
    pub(crate) host: u64,
    pub(crate) roster: Arc<Roster>,
    /// The term in which each group may doze, or 0.
    pub(crate) watched: Vec<u64>,
    /// The id of the host that should lead each group, or nothing.
    pub(crate) wishes: Vec<u64>,
    /// The ids of the hosts that the leader of group 0 has given up.
    pub(crate) lost: Vec<u64>,
    /// The number of the current pause for a backup, or 0; `None` without a leader.
    pub(crate) pause: Option<u64>,
    /// Whether a backup needs the entries of its cut.
    pub(crate) keeps_logs: bool,
    /// Whether the host knows no leader of group 0 at the moment.
    pub(crate) lacks_coordinator: bool,
    /// Whether that has lasted so long that no layout can use its offers.
    pub(crate) is_cut_off: bool,
    pub(crate) is_stopping: bool,
    pub(crate) excluded: Option<Rejection>,
}

/// What a further group tells the coordinator.
#[derive(Clone, Debug)]
pub struct GroupState {
    pub(crate) report: GroupReport,
    pub(crate) holding: Holding,
    /// That of its roster; 0 before it has one.
    pub(crate) cluster: u64,
    /// Whether it has been up to date since its start.
    pub(crate) has_caught_up: bool,
    pub(crate) is_outdated: bool,
    pub(crate) is_full: bool,
    pub(crate) is_stalled: bool,
    pub(crate) lacks_files: bool,
    pub(crate) disk_bytes: u64,
    /// Empty unless it leads.
    pub(crate) lags: Vec<Lag>,
    pub(crate) has_stopped: bool,
}

/// The node of a further group, which follows the coordinator.
pub struct Group {
    node: Node,
    steer: Steer,
    /// The report that the coordinator last got, and whether the node had stopped.
    told: (GroupReport, bool),
    has_caught_up: bool,
    /// The term whose leader the coordinator has given up, and the tick at which it did.
    orphaned: Option<(u64, u64)>,
    /// The last tick at which it did not lead.
    followed_at: u64,
}

impl Group {
    /// Continues with what the directory of the group has.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn open(config: NodeConfig) -> Result<Self, StorageError> {
        let (steer, told, has_caught_up, orphaned, followed_at) = Default::default();
        Ok(Self { node: Node::open(config)?, steer, told, has_caught_up, orphaned, followed_at })
    }

    /// Returns its node.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Handles a message of another host.
    pub fn receive(&mut self, envelope: Envelope) {
        // Only group 0 gets the messages that a node passes up.
        self.node.receive(envelope);
    }

    /// Notes that the connection to an address has failed.
    pub fn unreachable(&mut self, address: &str, why: &str) {
        self.node.unreachable(address, why);
    }

    /// Handles the result of a job or an order.
    pub fn done(&mut self, done: Done) {
        self.node.done(done);
    }

    /// Takes what the coordinator says.
    pub fn steer(&mut self, steer: Steer) {
        let (group, node) = (self.node.config().group, &mut self.node);
        if let Some(why) = steer.excluded.filter(|_| node.excluded().is_none()) {
            node.exclude(why);
        }
        if steer.is_stopping && !node.is_stopping() {
            node.stop();
        }
        steer.pause.into_iter().for_each(|pause| node.pause_offer(pause));
        if !Arc::ptr_eq(&self.steer.roster, &steer.roster) {
            let mut placements = steer.roster.placements().iter();
            node.config()
                .archive
                .set_lacks_groups(placements.any(|it| it.on(steer.host).is_none()));
        }
        node.guide(Guidance {
            cluster: steer.roster.cluster_of(group),
            watched_term: steer.watched.get(usize::from(group - 1)).copied().filter(|it| *it > 0),
            move_rate: steer.roster.split.as_ref().map_or(0, |split| split.move_rate()),
            keeps_logs: steer.keeps_logs,
        });
        if steer.lacks_coordinator != self.steer.lacks_coordinator {
            node.host_report_mut().lacks_coordinator = steer.lacks_coordinator;
            node.report_now();
        }
        self.steer = steer;
        self.campaign_if_due();
    }

    /// Lets a [tick](crate::limits::TICK) pass.
    pub fn tick(&mut self) {
        if !self.node.begin_tick() {
            return;
        }
        self.follow_recovery();
        if self.node.takes_part() {
            self.node.check_layout();
            self.campaign_if_due();
            self.follow_placement();
            self.node.change_members();
            self.node.watch_disks();
            self.node.end_tick();
        }
    }

    /// Does everything that follows from the calls since the last one. The shards wake `waker` when
    /// they have a proposal. The state must reach the coordinator after the shards have the orders.
    pub fn advance(&mut self, waker: &Waker) -> (Output, Option<Box<GroupState>>) {
        self.hand_over_if_wished();
        let node = &mut self.node;
        node.take_proposals();
        node.tend_offer();
        node.hand_over();
        node.end_layout_if_due();
        node.commit();
        node.offer(waker);
        let state = self.new_state();
        self.node.plan_checkpoint();
        (self.node.take_output(), state)
    }

    /// Takes the next step towards the members that the coordinator wants.
    fn follow_placement(&mut self) {
        let node = &mut self.node;
        if !node.may_change_roster() {
            return;
        }
        // The placement on this host may be older than the one that another leader has followed.
        // So it only adds new members, and only removes those that it knows to leave.
        let whole = &self.steer.roster;
        let placement = whole.placement(node.config().group);
        let (leaving, staying): (Vec<_>, Vec<_>) =
            placement.replicas.iter().partition(|it| it.is_leaving);
        let leaving = Vec::from_iter(leaving.into_iter().map(|replica: &Replica| replica.id));
        let is_new =
            |id: u64| node.roster().member(id).is_none() && !node.roster().removed.contains(&id);
        let mut roster = node.roster().clone().with_leaving(&leaving);
        roster.removed.extend(leaving.into_iter().filter(|id| is_new(*id)));
        roster.members.extend(
            staying.into_iter().find(|it| is_new(it.id)).and_then(|it| whole.member_for(it)),
        );
        if roster != *node.roster() {
            node.propose_roster(&roster);
        }
    }

    /// Returns the member that the coordinator wants as the leader.
    fn wish(&self) -> Option<u64> {
        let host = self.steer.wishes.get(usize::from(self.node.config().group - 1))?;
        self.node.roster().voters().find(|voter| voter.host() == *host).map(|voter| voter.id)
    }

    /// A host that is cut off only hands over to one that is not. Otherwise the lead would go round
    /// without a pause while group 0 has no leader, and this load would prevent its election. The
    /// reports that a new leader has may be from before an outage, so it waits for the next ones.
    fn hand_over_if_wished(&mut self) {
        if self.node.is_leader() {
            let has_reports = self.node.now() > self.followed_at + REPEAT_TICKS;
            let is_better = |id: &u64| has_reports && !self.node.report_of(*id).lacks_coordinator;
            let to = match self.steer.is_cut_off {
                true => self.node.successor().filter(is_better),
                false => self.wish(),
            };
            let to = to.filter(|to| *to != self.node.id() && self.node.can_lead(*to));
            to.into_iter().for_each(|to| self.node.move_lead(to));
        } else {
            self.followed_at = self.node.now();
        }
    }

    /// A group that is new, or whose leader is lost, need not wait for the timeout of an election.
    /// The wished member asks first. The others follow, because its log may be too short.
    fn campaign_if_due(&mut self) {
        let (is_wished, node) = (self.wish() == Some(self.node.id()), &mut self.node);
        self.orphaned.take_if(|(term, _)| *term != node.term() || self.steer.lost.is_empty());
        if node.give_up_leader(&self.steer.lost) {
            self.orphaned.get_or_insert((node.term(), node.now()));
        }
        let is_due = match self.orphaned.filter(|_| node.leader().is_none()) {
            Some((_, at)) => is_wished || node.now() >= at + DOUBT_TICKS,
            None => is_wished && node.term() == u64::from(FIRST_TERM),
        };
        is_due.then(|| node.campaign());
    }

    /// Lets the node begin again, if the coordinator has made it the only replica.
    fn follow_recovery(&mut self) {
        let node = &mut self.node;
        let (whole, group) = (self.steer.roster.clone(), node.config().group);
        if whole.split.is_none() || node.roster().cluster == whole.cluster_of(group) {
            return;
        }
        let placement = whole.placement(group);
        let own = placement.replicas.first().filter(|it| it.id == node.id() && it.is_voter);
        let is_empty = node.roster().cluster == 0;
        // In format 10, the other members are those that have joined since the recovery.
        let is_alone = placement.replicas.len() == 1 || whole.placements().is_empty();
        if let Some(own) = own.and_then(|own| whole.member_for(own))
            && is_alone
            && (placement.cluster != 0 || !is_empty)
            && node.may_checkpoint()
            && node.log().files.is_synced()
        {
            node.step_down();
            let roster =
                node.next_roster(whole.cluster_of(group), vec![Member { is_voter: true, ..own }]);
            node.found_with(whole.of_group(group).filter(|_| is_empty).unwrap_or(roster));
        }
    }

    /// Returns the state if the coordinator has to be told of it.
    fn new_state(&mut self) -> Option<Box<GroupState>> {
        let report = self.node.group_report(self.followed_version());
        let (has_stopped, node) = (self.node.has_stopped(false), &mut self.node);
        let before = std::mem::replace(&mut self.told, (report, has_stopped));
        let catches_up = !self.has_caught_up && node.is_up_to_date();
        self.has_caught_up |= catches_up;
        (node.take_news().of_node || catches_up || before != (report, has_stopped)).then_some(())?;
        let members = node.roster().members.iter().filter(|_| node.is_leader());
        Some(Box::new(GroupState {
            report,
            holding: node.holding(),
            cluster: node.roster().cluster,
            has_caught_up: self.has_caught_up,
            is_outdated: node.excluded() == Some(refusals::OUTDATED),
            is_full: node.lacks_room(),
            is_stalled: node.is_stalled(),
            lacks_files: node.lacks_files(),
            disk_bytes: node.config().archive.bytes(),
            lags: members.map(|it| Lag { id: it.host(), entries: node.lag_of(it.id) }).collect(),
            has_stopped,
        }))
    }

    /// Returns the version of the placement if the stored members are those that it asks for.
    fn followed_version(&self) -> u64 {
        let node = &self.node;
        let is_stored = node.is_roster_stored() && node.is_in_cluster_of_host();
        let placement = self.steer.roster.placements().get(usize::from(node.config().group - 1));
        placement.filter(|it| is_stored && node.roster().follows(it)).map_or(0, |it| it.version)
    }
}
