//! What a node says about its cluster: to operators, and to the clients that connect to its host.

use super::Node;
use crate::limits::{MAJORITY_TICKS, SURVEY_TICKS};
use crate::roster::Member;
use ringway_gateway::cluster::Survey;
use ringway_gateway::resources::Resources;
use ringway_proto::{AbsentGroup, ClusterMember, ClusterStatus};
use ringway_protocol::{Code, Rejection};

/// Released clients know this code, and try again or elsewhere.
const fn unavailable(sentence: &'static str) -> Rejection {
    Rejection::new(Code::Draining, sentence)
}

const NO_MEMBER: Rejection = unavailable(
    "this host is no member of a cluster yet: run `ringway cluster init` or `ringway cluster join`",
);
const NO_MAJORITY: Rejection = unavailable(
    "this host reaches no majority of its cluster: `ringway cluster ls` shows the missing hosts, \
     and its log why; if they are lost, see `ringway cluster recover`",
);
const NO_GROUP_LEADER: Rejection = unavailable(
    "some partitions have no leader, because their Raft group has no majority: see `ringway \
     cluster ls`",
);
pub const OTHER_SECRET: Rejection = unavailable(crate::wire::OTHER_SECRET);
const LACKS_FILES: Rejection = unavailable(
    "files of this host's data directory were deleted: start it with an empty one, and let it join",
);
pub const REMOVED: Rejection =
    unavailable("this host has left its cluster: it needs an empty data directory to join again");
pub const OUTDATED: Rejection = unavailable(
    "the data directory of this host has lost changes that it had confirmed: start the host with \
     an empty one, and run `ringway cluster join`; `recover` restores a lost cluster from it",
);
pub const MOVED: Rejection = unavailable(
    "the data directory belongs to a member with another --cluster-listen: use its address, or \
     join with an empty directory and remove the old address with `ringway cluster leave`",
);
pub const CLAIMED: Rejection = unavailable(
    "two clusters have a member at the address of this host, so it serves neither: \
     docs/cluster.md says how to keep its messages, and how to let it join again",
);
const ERASED: Rejection = unavailable(
    "this host is no member of a cluster yet, but one has a member at its address: run `ringway \
     cluster join`",
);
const CANNOT_WRITE: Rejection = unavailable(
    "the disk of this host is full or stalled, so it does not keep up with its cluster",
);
const BEHIND: Rejection =
    unavailable("this host is copying the queues from the leader of its cluster");

// Why a host with --cluster-hosts is no member yet.
pub const FORMING: Rejection = unavailable("the hosts are forming their cluster: try again");
pub const JOINING: Rejection =
    unavailable("this host is joining its cluster, whose leader has to reach it: try again");
pub const UNANSWERED: Rejection = unavailable(
    "a new cluster needs an answer of all --cluster-hosts, since a silent one may have the queues: \
     start the missing hosts",
);
pub const LEADERLESS: Rejection = unavailable(
    "the cluster of the other hosts has no majority, so this host cannot join: start its missing \
     hosts, or run `ringway cluster recover` on a host that has the queues",
);
pub const DIVIDED: Rejection = unavailable(
    "the other hosts belong to different clusters: stop those of the wrong one, or run `ringway \
     cluster join`",
);
pub const OTHER_LIST: Rejection =
    unavailable("the hosts have different --cluster-hosts: give all of them the same list");
pub const OLDER: Rejection = unavailable(
    "some hosts run an older version, which could not read the new cluster: upgrade them",
);
pub const COPIED: Rejection = unavailable(
    "several hosts have copies of one data directory: start all but one of them with an empty one",
);
pub const SEVERAL_WITH_QUEUES: Rejection = unavailable(
    "several hosts have stored queues without a cluster, which can keep those of only one: start \
     the others with an empty data directory",
);
pub const OWN_QUEUES: Rejection = unavailable(
    "this host has stored queues without a cluster, and would lose them if it joined the other \
     hosts: start it with an empty data directory",
);

/// What happens to the connections of clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Route {
    /// They wait for an election, or for the layout that follows it.
    Wait,
    /// The shards of this host serve them.
    Here,
    /// They are passed on to the leader with this address.
    Leader(String),
    /// They can only ask about the cluster, and get this refusal otherwise.
    Refuse(Rejection),
}

impl Node {
    /// Returns what happens to the connections of clients now.
    pub fn route(&self) -> Route {
        let may_wait = self.roster.cluster != 0 && self.now - self.led_at < MAJORITY_TICKS;
        match self.leader().and_then(|leader| self.address_of(leader)) {
            _ if self.excluded.is_some() => Route::Refuse(self.refusal()),
            Some(_) if self.lacks_group_leader() => Route::Refuse(NO_GROUP_LEADER),
            // Clients of other hosts wait there for the next leader.
            Some(_) if self.is_leader() && self.is_handing_over() => Route::Wait,
            Some(_) if self.is_leader() || self.place().is_some() => Route::Here,
            Some(_) if self.expects_layout() => Route::Wait,
            Some(address) => Route::Leader(address.clone()),
            None if may_wait => Route::Wait,
            None => Route::Refuse(self.refusal()),
        }
    }

    /// Returns true if the disk has no room for the log, or for a copy of the queues.
    pub(super) fn lacks_room(&self) -> bool {
        self.is_disk_full()
            || self.lacks_room_for_transfer()
            || self.groups.states.values().any(|group| group.is_full)
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.log().files.is_stalled() || self.groups.states.values().any(|group| group.is_stalled)
    }

    pub(super) fn lacks_files(&self) -> bool {
        self.config.archive.lacks_files() || self.groups.states.values().any(|it| it.lacks_files)
    }

    /// Returns why a follower is not ready, although it passes its clients on to the leader.
    pub fn ailment(&self) -> Option<Rejection> {
        let cannot_write = (self.lacks_room() || self.is_stalled()).then_some(CANNOT_WRITE);
        let lacks_files = self.lacks_files().then_some(LACKS_FILES);
        lacks_files.or(cannot_write).or(self.is_far_behind().then_some(BEHIND))
    }

    /// Returns the cluster as this node sees it.
    pub fn status(&self) -> ClusterStatus {
        let leader = self.leader().and_then(|leader| self.address_of(leader));
        let is_member = self.roster.cluster != 0 && self.excluded != Some(REMOVED);
        let members = self.roster.members.iter().filter(|_| is_member);
        ClusterStatus {
            host: self.config.address.clone(),
            problem: match leader {
                Some(_) if self.lacks_group_leader() => NO_GROUP_LEADER.sentence.to_owned(),
                Some(_) => String::new(),
                None if self.is_forming() && self.excluded.is_none() => self.forming_problem(),
                None => self.refusal().sentence.to_owned(),
            },
            cluster_id: if is_member {
                format!("{:016x}", self.roster.cluster)
            } else {
                String::new()
            },
            term: self.core.raft.term,
            leader: leader.cloned().unwrap_or_default(),
            members: members.map(|member| self.status_of(member)).collect(),
            balanced: self.roster.is_balanced,
            groups: self.group_count().into(),
            replicas: self.roster.split.as_ref().map_or(0, |split| split.replicas),
            move_bytes_per_second: self.roster.split.as_ref().map_or(0, |split| split.move_rate()),
            moves: if self.roster.placements().is_empty() { Vec::new() } else { self.moves() },
            absent_groups: self.absent_groups(),
        }
    }

    fn absent_groups(&self) -> Vec<AbsentGroup> {
        let absences = self.known.layout.iter().flat_map(|layout| &layout.absences);
        // Other hosts may be missing by now than when the layout began.
        let absent =
            |group: u8| AbsentGroup { group: group.into(), reason: self.why_absent(group) };
        absences.map(|absence| absent(absence.group as u8)).collect()
    }

    /// Returns true if this tick needs a [survey](Node::survey), which costs more after a split.
    pub fn is_survey_due(&self) -> bool {
        !self.is_split() || self.now % SURVEY_TICKS == 1
    }

    /// Notes the resources of this host for its next reports. Returns the status with those of all
    /// members.
    pub fn survey(&mut self, own: Resources) -> Survey {
        self.resources = own;
        let reports = self.roster.members.iter().map(|member| self.report_of(member.id));
        let (resources, drivers) =
            reports.map(|it| (it.resources.unwrap_or_default(), it.drivers.clone())).unzip();
        Survey { status: self.status(), resources, drivers }
    }

    /// Returns why this host serves no queues while it knows no leader.
    pub(super) fn refusal(&self) -> Rejection {
        match self.excluded {
            Some(why) => why,
            None if !self.strangers.is_empty() => OTHER_SECRET,
            None if self.roster.cluster != 0 => NO_MAJORITY,
            None if self.is_forming() => self.obstacle().0,
            None if self.earlier_cluster().is_some() => ERASED,
            None => NO_MEMBER,
        }
    }

    /// Returns the entries of this log that a member lacks.
    pub(super) fn lag_of(&self, id: u64) -> u64 {
        let last = |id| self.report_of(id).last_index;
        if self.is_leader() {
            // A new leader knows a host that is down only from its last report.
            let copied = Some(self.copied_by(id)).filter(|copied| *copied > 0);
            self.core.raft.raft_log.committed.saturating_sub(copied.unwrap_or_else(|| last(id)))
        } else {
            self.roster.members.iter().map(|other| last(other.id)).max().unwrap_or(0) - last(id)
        }
    }

    fn status_of(&self, member: &Member) -> ClusterMember {
        let report = self.report_of(member.id);
        let others = self.peers.iter().filter(|(id, _)| self.is_reachable(**id));
        let own = self.groups.states.values().flat_map(|state| &state.lags);
        let lags =
            own.chain(others.flat_map(|it| &it.1.report.lags)).filter(|it| it.id == member.id);
        let lag = lags.fold(self.lag_of(member.id), |sum, lag| sum + lag.entries);
        let role = match member {
            Member { is_leaving: true, .. } => "leaving",
            Member { is_voter: false, .. } => "joining",
            _ if self.leader() == Some(member.id) => "leader",
            _ => "follower",
        };
        let disk = match (report.is_full, report.is_stalled) {
            _ if report.version.is_empty() => "",
            _ if report.lacks_files => "damaged",
            (true, _) => "full",
            (_, true) => "stalled",
            _ => "ok",
        };
        let layout = self.known.layout.as_ref().filter(|_| self.have_all_begun());
        let partitions = layout.map(|it| it.partitions_of(member.id, self.roster.partitions));
        let leads = (1..).zip(layout.iter().flat_map(|layout| &layout.leads));
        ClusterMember {
            groups: leads.filter(|(_, lead)| lead.host == member.id).map(|it| it.0).collect(),
            partitions: partitions.unwrap_or_default(),
            address: member.address.clone(),
            id: format!("{:016x}", member.id),
            role: role.to_owned(),
            reachable: self.is_reachable(member.id),
            clients: report.clients.clone(),
            lag,
            disk: disk.to_owned(),
            disk_bytes: report.disk_bytes,
            version: report.version.clone(),
            zone: report.zone.clone(),
            stored_groups: self.stored_groups(member.id).into_iter().map(u32::from).collect(),
        }
    }
}
