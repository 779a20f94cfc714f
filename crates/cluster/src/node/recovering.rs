//! How a cluster or a further group continues whose majority is lost for good.
//!
//! One node begins a new cluster with its own log, under an id that the lost ones do not know.

use super::Node;
use super::moves::with_placements;
use super::requests::{Progress, conflict};
use crate::checkpoint::roster_in;
use crate::placement::{Placement, Replica};
use crate::roster::{Member, Roster};
use crate::wire::GroupReport;
use ringway_gateway::cluster::Refusal;
use ringway_proto::RecoverClusterRequest;
use ringway_shards::storage::groups::{path_of, replica_in};

const GIVING_UP: &str = "--without-lost-groups gives up their queues, with the parts and \
    bindings that spread queues have there";

impl Node {
    /// Carries out the request of an operator.
    pub(super) fn recover(
        &mut self,
        request: &RecoverClusterRequest,
        tried_at: &mut Option<u64>,
    ) -> Progress {
        if self.roster.cluster == 0 {
            return Err(conflict("this host has no data of a cluster: use `ringway cluster init`"));
        }
        let counts = |id| self.is_reachable(id) && (id != self.id() || self.excluded.is_none());
        if self.roster.has_majority(counts) || self.leader().is_some_and(|id| id != self.id()) {
            return self.recover_groups(request, tried_at);
        }
        let roster = self.roster_alone(request)?;
        self.check_newest()?;
        let warning = "changes that only the lost hosts have will be gone, even if they were \
            acknowledged, and these hosts must never start with their data again: confirm that \
            with --accept-data-loss";
        request.accept_data_loss.then_some(()).ok_or_else(|| conflict(warning))?;
        self.found(roster, tried_at)
    }

    /// Lets the node of a further group begin again, if group 0 has made it the only replica.
    pub(super) fn follow_recovery(&mut self) {
        let (whole, group) = (self.steering.steer.roster.clone(), self.config.group);
        if whole.split.is_none() || self.roster.cluster == whole.cluster_of(group) {
            return;
        }
        let placement = whole.placement(group);
        let own = placement.replicas.first().filter(|it| it.id == self.id() && it.is_voter);
        let is_empty = self.roster.cluster == 0;
        // In format 10, the other members are those that have joined since the recovery.
        let is_alone = placement.replicas.len() == 1 || whole.placements().is_empty();
        if let Some(own) = own.and_then(|own| whole.member_for(own))
            && is_alone
            && (placement.cluster != 0 || !is_empty)
            && self.checkpoints.is_idle(self.now)
            && self.log().files.is_synced()
        {
            self.step_down();
            let roster =
                self.next_roster(whole.cluster_of(group), vec![Member { is_voter: true, ..own }]);
            self.found_with(whole.of_group(group).filter(|_| is_empty).unwrap_or(roster));
        }
    }

    /// Returns the roster in which this host is the only member, with the groups that it has.
    fn roster_alone(&self, request: &RecoverClusterRequest) -> Result<Roster, Refusal> {
        let mut roster = self.next_roster(self.new_id(0), vec![self.as_voter()]);
        let Some(split) = &mut roster.split else { return Ok(roster) };
        let newest = self.roster.split.clone().unwrap_or_default();
        (split.replicas, split.move_bytes_per_second) =
            (newest.replicas, newest.move_bytes_per_second);
        // The groups may have bindings that this log has not heard of.
        split.topics.clear();
        // After the split, the queues of the checkpoint are outdated.
        let (host, has_queues) = (self.config.archive.folder().path(), !newest.is_done);
        let (mut placements, mut lost) = (Vec::new(), Vec::new());
        for group in 1..=split.count() {
            let has_files = roster_in(&path_of(host, group)).is_ok_and(|it| it.is_some());
            let found = replica_in(host, group).filter(|_| has_files);
            let id = found.or(has_queues.then_some(self.id())).unwrap_or_else(|| {
                lost.push(group);
                self.new_id(group.into())
            });
            placements.push(alone(Replica::founder(id, self.id()), 0, roster.cluster));
        }
        if !lost.is_empty() && !request.without_lost_groups {
            return Err(conflict(format!(
                "this host lacks the Raft groups {lost:?}: stop it, and add them from the \
                 directories or backups of other hosts with `ringway data merge`; \
                 {GIVING_UP}"
            )));
        }
        Ok(with_placements(roster, placements))
    }

    fn check_newest(&self) -> Result<(), Refusal> {
        let has_all = |id| self.stored_groups(id).len() == usize::from(self.group_count());
        let end = |id| {
            let report = self.report_of(id);
            (report.group_entries, report.last_term, report.last_index)
        };
        // Hosts with different groups cannot be compared.
        let left = self.roster.members.iter().filter(|it| self.is_reachable(it.id));
        let left = left.filter(|it| has_all(it.id) && has_all(self.id()));
        match left.max_by_key(|it| end(it.id)).filter(|it| end(it.id) > end(self.id())) {
            Some(best) => Err(conflict(format!("{} has newer data: recover there", best.address))),
            None => Ok(()),
        }
    }

    /// Lets each group without a majority continue with its newest replica that is left.
    fn recover_groups(
        &mut self,
        request: &RecoverClusterRequest,
        tried_at: &mut Option<u64>,
    ) -> Progress {
        let mut placements = self.roster.placements().to_vec();
        let is_lost = |group: &u8| self.is_absent(*group) && !self.missing_hosts(*group).is_empty();
        let lost = Vec::from_iter((1..=placements.len() as u8).filter(is_lost));
        if lost.is_empty() {
            return Err(conflict("the cluster has a majority, so it needs no recovery"));
        }
        let gone = Vec::from_iter(lost.iter().filter(|it| self.newest_replica(**it).is_none()));
        if !gone.is_empty() && !request.without_lost_groups {
            return Err(conflict(format!(
                "no host that is left has the Raft groups {gone:?}: start one of their hosts; \
                 {GIVING_UP}"
            )));
        }
        if !request.accept_data_loss {
            let known = lost.iter().map(|group| self.entries_out_of_reach(*group)).sum::<u64>();
            return Err(conflict(format!(
                "the Raft groups {lost:?} will lose the changes that only their missing hosts \
                 have, even if they were acknowledged, and even if these hosts return; by their \
                 last reports, that is {known} log entries or more: confirm that with \
                 --accept-data-loss"
            )));
        }
        if self.may_change_roster() {
            for group in lost {
                let id = self.new_id(group.into());
                let replica = self.newest_replica(group).unwrap_or(Replica::founder(id, self.id()));
                let placement = &mut placements[usize::from(group - 1)];
                *placement = alone(replica, placement.version, id);
                log::warn!("the Raft group {group} continues without its missing hosts");
            }
            self.propose_roster(&with_placements(self.roster.clone(), placements));
            *tried_at = Some(self.now);
        }
        Ok(false)
    }

    fn newest_replica(&self, group: u8) -> Option<Replica> {
        let has_files = |it: &GroupReport| it.group == u32::from(group) && it.has_files;
        let is_left =
            |host| self.is_reachable(host) && self.replicas_of(host).iter().any(has_files);
        let placement = self.roster.placement(group);
        let left = placement.replicas.iter().filter(|it| is_left(it.host));
        left.max_by_key(|it| self.end_on(it.host, group)).map(|it| Replica::founder(it.id, it.host))
    }

    /// Returns how many entries of a group only its missing hosts are known to have.
    fn entries_out_of_reach(&self, group: u8) -> u64 {
        let index = |replica: &Replica| self.end_on(replica.host, group).1;
        let most = self.roster.placement(group).replicas.iter().map(index).max().unwrap_or(0);
        most - self.newest_replica(group).as_ref().map_or(0, index)
    }

    /// Returns the term and the index of the last entry that a host has reported of a group.
    fn end_on(&self, host: u64, group: u8) -> (u64, u64) {
        let report = self.report_of(host);
        let holding = report.holdings.iter().find(|it| it.group == u32::from(group));
        holding.map_or((0, 0), |it| (it.last_term, it.last_index))
    }
}

/// Returns the placement of a recovered group, which follows this version.
fn alone(replica: Replica, version: u64, cluster: u64) -> Placement {
    Placement { replicas: vec![replica], version: version + 1, cluster }
}
