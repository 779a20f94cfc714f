//! How group 0 gives its partitions to other Raft groups.
//!
//! 1. Each host tries what it will need. Then the leader ends the layout, and appends a roster with
//!    the split. No change of a queue follows it in this log.
//! 2. Each host writes a checkpoint with that entry, creates the directories of its groups from it,
//!    and opens their nodes. All hosts get the same state, so no queue is sent.
//! 3. When a majority of each group has them, the leader notes that the split is done. Later
//!    checkpoints of group 0 have no queues, so a host that gets one copies each group instead.
//!
//! A host finds its next step in its roster and its checkpoint, so it can end at any point.

use super::moves::plan;
use super::progress::{Progress, conflict};
use super::survey::{group_count, lack_of_room, replicas_of};
use crate::jobs::Job;
use crate::limits::{
    GROUPS_MAX, MAJORITY_TICKS, MOVE_BYTES_PER_SECOND_MIN, PARTING_TICKS, SILENT_TICKS,
};
use crate::node::Node;
use crate::placement::{Placement, Replica};
use crate::planning::{Plan, divide};
use crate::roster::{Member, Roster, Split};
use crate::wire::{Body, Trial};
use ringway_gateway::cluster::Refusal;
use ringway_proto::SplitClusterRequest;
use ringway_protocol::Code;
use ringway_shards::storage::format::TOPICS_VERSION;
use std::collections::BTreeMap;

/// What a host knows of a split that is not in the log yet.
#[derive(Debug, Default)]
pub struct Splitting {
    wanted: Option<SplitClusterRequest>,
    trials: Option<Trials>,
    own: OwnTrial,
}

/// The answers of the hosts to the question whether they can run their groups.
#[derive(Debug)]
struct Trials {
    request: SplitClusterRequest,
    number: u64,
    /// The last tick in which an operator was waiting for them.
    asked_at: Option<u64>,
    obstacles: BTreeMap<u64, String>,
}

/// The trial of this host.
#[derive(Debug, Default)]
struct OwnTrial {
    is_running: bool,
    last: Trial,
}

impl OwnTrial {
    /// Begins the trial, or returns its result.
    fn answer(&mut self, node: &mut Node, asked: Trial) -> Option<Trial> {
        if asked.number == self.last.number {
            return Some(self.last.clone());
        }
        if !std::mem::replace(&mut self.is_running, true) {
            node.output().jobs.push(Job::Try(asked));
        }
        None
    }
}

impl Splitting {
    /// Begins to split the cluster, or changes the settings of its split. It has to be asked again
    /// if this node loses the lead first.
    pub fn split(
        &mut self,
        node: &mut Node,
        request: &SplitClusterRequest,
        tried_at: &mut Option<u64>,
    ) -> Progress {
        let SplitClusterRequest { groups, replicas, move_bytes_per_second } = *request;
        let (partitions, invalid) =
            (node.roster().partitions, |why| Err((Code::InvalidOption, why)));
        if ![0, 3, 5].contains(&replicas) {
            invalid("a group has 3 or 5 replicas".to_owned())
        } else if (1..MOVE_BYTES_PER_SECOND_MIN).contains(&move_bytes_per_second) {
            invalid("groups move with 1 MiB a second at least".to_owned())
        } else if node.is_split() {
            change_split(node, request)
        } else if !(2..=partitions.min(GROUPS_MAX.into())).contains(&groups) {
            invalid(format!(
                "a split makes 2 to {GROUPS_MAX} groups of the {partitions} partitions"
            ))
        } else if let Some(SplitClusterRequest { groups: count, .. }) = self.wanted {
            let why = || conflict(format!("the cluster is being split into {count} groups"));
            (count == groups).then_some(true).ok_or_else(why)
        } else {
            let waited = node.now() - *tried_at.get_or_insert(node.now());
            let have_passed = self.try_hosts(node, request, waited)?;
            self.wanted = have_passed.then_some(*request);
            Ok(have_passed)
        }
    }

    /// Handles the leader's question before a split, which it repeats until it has the answer.
    pub fn receive_try(&mut self, node: &mut Node, from: u64, asked: Trial) {
        match self.own.answer(node, asked) {
            Some(result) if from == node.id() => self.receive_tried(from, result),
            Some(result) => node.send(from, Body::Tried(result)),
            None => {}
        }
    }

    /// Notes the result of this host's trial.
    pub fn tried(&mut self, result: Trial) {
        self.own = OwnTrial { is_running: false, last: result };
    }

    pub fn receive_tried(&mut self, from: u64, result: Trial) {
        if let Some(trials) = self.trials.as_mut().filter(|it| it.number == result.number) {
            trials.obstacles.insert(from, result.obstacle);
        }
    }

    /// Returns true when all members have passed their trials. These go on while the operator
    /// repeats a request that has `waited` for too many ticks.
    fn try_hosts(
        &mut self,
        node: &mut Node,
        request: &SplitClusterRequest,
        waited: u64,
    ) -> Progress {
        let is_old = |it: &Trials| it.asked_at.is_some_and(|at| node.now() - at > MAJORITY_TICKS);
        self.trials.take_if(|trials| trials.request != *request || is_old(trials));
        let (request, number, obstacles) = (*request, node.new_id(0), BTreeMap::new());
        let trials =
            self.trials.get_or_insert(Trials { request, number, asked_at: None, obstacles });
        if trials.asked_at == Some(node.now()) {
            return Ok(false);
        }
        check_members(node, &request)?;
        trials.asked_at = Some(node.now());
        if let Some((id, obstacle)) = trials.obstacles.iter().find(|(_, it)| !it.is_empty()) {
            let address = node.address_of(*id).map_or("a host", |address| address);
            let refusal = conflict(format!("the cluster is not split: {address} {obstacle}"));
            self.trials = None;
            return Err(refusal);
        }
        let (number, mut open) = (trials.number, node.roster().members.clone());
        open.retain(|member| !trials.obstacles.contains_key(&member.id));
        let placements = first_split(node, &request).placements;
        for Member { id, .. } in &open {
            let groups = placements.iter().flat_map(|it| it.on(*id)).count() as u32;
            let asked = Trial { number, groups, obstacle: String::new() };
            if *id == node.id() {
                self.receive_try(node, *id, asked)
            } else {
                node.send(*id, Body::Try(asked))
            }
        }
        match open.first() {
            Some(Member { address, .. }) if waited >= SILENT_TICKS => Err((
                Code::Draining,
                format!("{address} is still checking for the split: try again"),
            )),
            first => Ok(first.is_none()),
        }
    }

    /// Appends the split between two layouts.
    pub fn split_if_wanted(&mut self, node: &mut Node) {
        let Some(request) = self.wanted else { return };
        if node.is_split() {
            self.wanted = None;
        } else if node.layout().is_some() {
            node.end_layout(node.now() + PARTING_TICKS);
        } else if node.may_change_roster() {
            let split = Some(first_split(node, &request));
            let format = node.roster().format.max(TOPICS_VERSION.into());
            log::info!("the cluster is being split into {} Raft groups", request.groups);
            node.propose_roster(&Roster {
                split,
                is_balanced: true,
                format,
                ..node.roster().clone()
            });
        }
    }
}

/// Takes the next step of this host. It `has_groups` when their directories exist.
pub fn tend_split(node: &mut Node, has_groups: bool) {
    node.drop_standby();
    let Some((checkpoint, split)) =
        node.log().checkpoint.as_ref().zip(node.roster().split.as_ref())
    else {
        return;
    };
    match &checkpoint.roster.split {
        _ if !node.may_checkpoint() || !node.takes_part() => {}
        None => node.write_checkpoint_at(split.index),
        Some(Split { is_done: false, .. }) if split.is_done && has_groups => {
            node.write_checkpoint_at(node.applied());
        }
        Some(_) => {}
    }
}

/// Notes that the split is done when a majority of each group has its files.
pub fn complete_split(node: &mut Node) {
    let has_files = |group: u8| {
        node.roster().placement(group).has_majority(|replica| {
            replicas_of(node, replica.host)
                .iter()
                .any(|it| it.group == u32::from(group) && it.has_files)
        })
    };
    if node.is_split()
        && !node.roster().has_no_queues()
        && node.may_change_roster()
        && (1..=group_count(node)).all(has_files)
    {
        let mut roster = node.roster().clone();
        roster.split.iter_mut().for_each(|split| split.is_done = true);
        node.propose_roster(&roster);
    }
}

fn check_members(node: &Node, request: &SplitClusterRequest) -> Result<(), Refusal> {
    let placements = first_split(node, request).placements;
    let obstacle = |member @ Member { id, address, .. }: &Member| match *id {
        id if !node.is_reachable(id) => Some(format!("{address} is down")),
        id if node.format_of(id) < node.config().format => {
            Some(format!("{address} needs an upgrade"))
        }
        id if !node.has_good_disk(id) => Some(format!("the disk of {address} is not well")),
        id if !node.may_lead(id) => Some(format!("{address} is joining or leaving")),
        id => lack_of_room(node, member, placements.iter().flat_map(|it| it.on(id)).count(), 0),
    };
    node.roster().members.iter().find_map(obstacle).map_or(Ok(()), |obstacle| {
        Err(conflict(format!("a split needs all members and room on their disks, but {obstacle}")))
    })
}

fn change_split(node: &mut Node, request: &SplitClusterRequest) -> Progress {
    let (mut roster, count) = (node.roster().clone(), u32::from(group_count(node)));
    let split = roster.split.as_mut().expect("it is split");
    if count != request.groups {
        return Err(conflict(format!("the cluster has {count} groups, and keeps that number")));
    }
    if request.replicas > 0 {
        split.replicas = request.replicas;
    }
    if request.move_bytes_per_second > 0 {
        split.move_bytes_per_second = request.move_bytes_per_second;
    }
    let is_done = roster == *node.roster();
    if !is_done && node.roster().placements().is_empty() {
        return Err(conflict("these settings need the upgrade of all members"));
    }
    if !is_done && node.may_change_roster() {
        node.propose_roster(&roster);
    }
    Ok(is_done)
}

fn first_split(node: &Node, request: &SplitClusterRequest) -> Split {
    let SplitClusterRequest { groups: count, replicas, move_bytes_per_second } = *request;
    // Without a choice, the cluster survives as many failures as before, up to two.
    let usual = if node.roster().voters().count() < 5 { 3 } else { 5 };
    let replicas = if replicas == 0 { usual } else { replicas };
    let empty = vec![Placement::default(); count as usize];
    let mut plan = Plan { replicas: replicas as usize, ..plan(node, &empty, false) };
    plan.complete();
    let placement = |hosts: Vec<u64>| {
        let replicas = hosts.into_iter().map(|host| Replica::founder(host, host)).collect();
        Placement { replicas, version: 1, cluster: 0 }
    };
    Split {
        groups: divide(node.roster().partitions as usize, count as usize),
        index: node.last_index() + 1,
        placements: plan.groups.into_iter().map(placement).collect(),
        replicas,
        move_bytes_per_second,
        ..Split::default()
    }
}
