//! A host's part in group 0, with all decisions about the cluster: its members, the placement of
//! its groups, its layouts, and the health of its hosts. It has no thread, socket or clock.
//!
//! Each part keeps its own state, and acts through the [`Node`], which knows none of them.
//!
//! | file | purpose |
//! |---|---|
//! | `requests`, `progress`, `status` | what operators ask for, and what they are told |
//! | `forming`, `membership` | how hosts find or found a cluster, join it and leave it |
//! | `recovering` | how a cluster or a group continues whose majority is lost |
//! | `upgrades` | when the log may have changes of a newer format |
//! | `health` | which hosts should lead no partitions |
//! | `readiness`, `safety` | whether this host has its data; how many hosts may fail |
//! | `revocations` | how a token that one host has revoked is refused by all |
//! | `balancing` | the layouts of a cluster that is not split |
//! | `splitting` | how group 0 gives its partitions to further groups |
//! | `survey` | what the hosts report of these groups |
//! | `moves`, `hosting` | how the leader moves replicas; how a host runs its own |
//! | `placing`, `gathering` | how the leader lays out the groups; how a host begins such a layout |
//! | `topics` | how the roster stores the names that each group may have bound |
//! | `cuts` | how the groups find a common end for a backup |

mod balancing;
mod cuts;
mod forming;
mod gathering;
mod health;
mod hosting;
mod membership;
mod moves;
mod placing;
mod progress;
mod readiness;
mod recovering;
mod requests;
mod revocations;
mod safety;
mod splitting;
mod status;
mod survey;
mod topics;
mod upgrades;

pub use hosting::ForGroups;
pub use status::Route;

use crate::group::GroupState;
use crate::jobs::{Done, Job};
use crate::limits::{PARTING_TICKS, SILENT_TICKS, UPKEEP_TICKS};
use crate::node::{Node, NodeConfig, Output};
use crate::refusals;
use crate::wire::{Body, Envelope, LayoutId};
use health::Health;
use progress::{Progress, conflict};
use ringway_gateway::cluster::{Answer, Request, Survey};
use ringway_gateway::resources::Monitor;
use ringway_proto::ClusterStatus;
use ringway_protocol::{Code, Rejection};
use ringway_shards::storage::StorageError;
use std::sync::mpsc::Sender;
use std::task::Waker;

/// The node of group 0, and what decides for it.
pub struct Coordinator {
    node: Node,
    requests: requests::Requests,
    hosting: hosting::Hosting,
    summaries: gathering::Summaries,
    backup: cuts::Backup,
    readiness: readiness::Readiness,
    health: Health,
    homes: placing::Homes,
    lead: Lead,
}

/// What a host forgets when it gains or loses the lead of group 0.
#[derive(Default)]
struct Lead {
    /// `None` while it follows.
    term: Option<u64>,
    balancing: balancing::Balancing,
    splitting: splitting::Splitting,
    placing: placing::Placing,
    bound: topics::Bound,
}

impl Coordinator {
    /// Continues with what the data directory has.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn open(config: NodeConfig) -> Result<Self, StorageError> {
        let (requests, zone) = (requests::Requests::new(config.run), config.zone.clone());
        let mut node = Node::open(config)?;
        if let Some(split) = &node.roster().split {
            let replicas = node.roster().replicas_on(node.id());
            node.config().archive.require_groups(&replicas, split.count())?;
        }
        let report = node.host_report_mut();
        (report.zone, report.is_behind) = (zone, true);
        let (hosting, summaries, backup, health, homes, lead) = Default::default();
        let readiness = readiness::Readiness::new(&node);
        Ok(Self { node, requests, hosting, summaries, backup, readiness, health, homes, lead })
    }

    /// Returns the node of group 0.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Handles a message of another host.
    pub fn receive(&mut self, envelope: Envelope) {
        let (from, node) = (envelope.from, &mut self.node);
        match node.receive(envelope) {
            Some(Body::Join(join)) => membership::add_member(node, from, join),
            Some(Body::JoinRefused(why)) => self.requests.fail_join(node, None, &why),
            Some(Body::Ask(ask)) => self.requests.receive_request(node, from, ask),
            Some(Body::Answer(answer)) => self.requests.receive_answer(node, answer),
            Some(Body::Facts(facts)) => self.summaries.receive_facts(node, from, facts),
            Some(Body::Try(asked)) => self.lead.splitting.receive_try(node, from, asked),
            Some(Body::Tried(result)) => self.lead.splitting.receive_tried(from, result),
            _ => {}
        }
    }

    /// Notes that the connection to an address has failed.
    pub fn unreachable(&mut self, address: &str, why: &str) {
        self.node.unreachable(address, why);
        let why = format!("cannot reach {address}: {why}");
        self.requests.fail_join(&mut self.node, Some(address), &why);
    }

    /// Notes that the shards of this host have lost their connection to those of another one.
    pub fn lost(&mut self, layout: LayoutId, id: u64) {
        self.node.lost(layout, id);
    }

    /// Handles the result of a job or an order.
    pub fn done(&mut self, done: Done) {
        let node = &mut self.node;
        if let Done::Checkpoint(Err(error)) = &done {
            self.requests.fail_founding(node, error);
        }
        match done {
            Done::Arranged(present, failure) => self.hosting.arranged(node, present, failure),
            Done::Tried(result) => self.lead.splitting.tried(result),
            Done::Closed(group) => self.hosting.closed(group),
            Done::Backup(token) => self.backup.note(node, token),
            Done::Gathered(layout, summary) => self.summaries.gathered(layout, summary),
            done => node.done(done),
        }
    }

    /// Takes a request of an operator.
    pub fn ask(&mut self, request: Request, reply: Sender<Answer>) {
        self.requests.ask(&mut self.node, request, reply);
    }

    /// Notes the state of a further group of this host.
    pub fn note_group(&mut self, state: GroupState) {
        self.hosting.note_group(&mut self.node, state);
    }

    /// Begins the end of the process.
    pub fn stop(&mut self) {
        self.node.stop();
    }

    /// Returns true if the process can end.
    pub fn has_stopped(&self) -> bool {
        self.node.has_stopped(!self.hosting.have_stopped())
    }

    /// Lets a [tick](crate::limits::TICK) pass.
    pub fn tick(&mut self) {
        let Self { node, health, lead, .. } = self;
        node.begin_tick();
        if node.is_split() && node.now().is_multiple_of(UPKEEP_TICKS) {
            node.output().jobs.push(Job::Backup(None));
        }
        if !node.takes_part() {
            return;
        }
        node.check_layout();
        lead.follow_term(node, health);
        tend_roster(node, &mut lead.placing);
        node.watch_disks();
        health.tick(node);
        if node.is_leader() {
            lead.watch_layout(node, health);
        }
        self.summaries.repeat_facts(node);
        node.end_tick();
        forming::form(node);
    }

    /// Does everything that follows from the calls since the last one. The shards wake `waker` when
    /// they have a proposal.
    pub fn advance(&mut self, waker: &Waker) -> (Output, ForGroups) {
        let Self { node, requests, hosting, summaries, backup, readiness, health, homes, lead } =
            self;
        lead.follow_term(node, health);
        hosting.report_news(node);
        node.take_proposals();
        node.is_split().then(|| node.tell_of_parting());
        health.hear_news(node);
        node.hand_over();
        lead.placing.watch_offers(node, health);
        node.end_layout_if_due();
        lead.splitting.split_if_wanted(node);
        node.run_core();
        requests.answer_all(node, |node, request, tried_at| {
            let has_effect = lead.carry_out(node, health, request, tried_at);
            let status = || status::status(node, health, lead.lacks_group_leader(node, hosting));
            has_effect.map(|it| it.then(status)).transpose()
        });
        lead.bound.store_topics(node, |node| tend_roster(node, &mut lead.placing));
        node.commit();
        if node.is_split() {
            splitting::tend_split(node, hosting.has_groups());
            hosting.tend_replicas(node, backup);
            homes.follow(node);
            lead.placing.place_groups(node, health, homes);
            summaries.gather(node, hosting, waker);
            backup.answer(node);
            hosting.steer_groups(node, backup);
        } else if let Some(index) = node.feed_standby() {
            lead.balancing.lay_out(node, health, index);
            node.begin_to_lead(index, waker);
        }
        // The checkpoint of a split has to keep the queues for the groups of this host.
        if !node.is_split() || hosting.has_groups() {
            node.plan_checkpoint();
        }
        readiness.update(node, hosting);
        (node.take_output(), hosting.take_output())
    }

    /// Returns what happens to the connections of clients now.
    pub fn route(&self) -> Route {
        status::route(&self.node, self.lead.lacks_group_leader(&self.node, &self.hosting))
    }

    /// Returns why this host is not ready, although it serves its clients on this route.
    pub fn ailment(&self, route: &Route) -> Option<Rejection> {
        let lacks_data = (!self.readiness.has_data()).then_some(refusals::BEHIND);
        match route {
            Route::Leader(_) => status::ailment(&self.node).or(lacks_data),
            Route::Here => lacks_data,
            // Shards that stop may still answer.
            Route::Wait => lacks_data.filter(|_| self.node.led_layout().is_some()),
            Route::Refuse(_) => None,
        }
    }

    /// Returns the cluster as this host sees it.
    pub fn status(&self) -> ClusterStatus {
        status::status(
            &self.node,
            &self.health,
            self.lead.lacks_group_leader(&self.node, &self.hosting),
        )
    }

    /// Returns true if this tick needs a [survey](Coordinator::survey).
    pub fn is_survey_due(&self) -> bool {
        survey::is_due(&self.node)
    }

    /// Notes the resources of this host for its next reports. Returns the status with those of all
    /// members.
    pub fn survey(&mut self, own: &Monitor) -> Survey {
        revocations::exchange(&mut self.node, own);
        let (report, resources) = (self.node.host_report_mut(), own.read());
        let has_departed = report.resources.is_some_and(|it| it.is_departing);
        (report.resources, report.counters) = (Some(resources), own.counters());
        if resources.is_departing && !has_departed {
            self.node.report_now();
        }
        let reports = self.node.roster().members.iter().map(|it| self.node.report_of(it.id));
        let (resources, drivers, counters) = reports
            .map(|it| (it.resources.unwrap_or_default(), it.drivers.clone(), it.counters.clone()))
            .collect();
        Survey { status: self.status(), resources, drivers, counters }
    }
}

impl Lead {
    fn follow_term(&mut self, node: &mut Node, health: &mut Health) {
        let term = node.is_leader().then(|| node.term());
        if term != self.term {
            *self = Self { term, ..Self::default() };
            let report = node.host_report_mut();
            (report.wishes, report.pause, report.cut) = Default::default();
            term.is_some().then(|| health.take_over(node));
        }
    }

    /// Ends the layout if a better one is possible.
    fn watch_layout(&mut self, node: &mut Node, health: &Health) {
        self.placing.tick(node);
        if !node.is_split() && balancing::could_be_better(node, health) {
            // The answer to the request that has caused this can leave first.
            node.end_layout(node.now() + PARTING_TICKS);
        }
        node.repeat_layout();
    }

    fn lacks_group_leader(&self, node: &Node, hosting: &hosting::Hosting) -> bool {
        hosting.has_groups() && self.placing.lacks_group_leader(node)
    }

    fn carry_out(
        &mut self,
        node: &mut Node,
        health: &mut Health,
        request: &Request,
        tried_at: &mut Option<u64>,
    ) -> Progress {
        if matches!(request, Request::Balance | Request::Lead(_) | Request::Leave(_)) {
            self.placing.wait_for_answer(node);
        }
        let is_member = node.roster().cluster != 0 || node.leader().is_some();
        match request {
            Request::Status => Ok(!status::is_electing(node)),
            _ if node.is_founding() => Ok(false),
            Request::Recover(_) if tried_at.is_some() => Ok(!node.has_pending_roster()),
            Request::Init if tried_at.is_some() => Ok(true),
            // The others have to report first.
            Request::Recover(_) if is_member && node.now() < SILENT_TICKS => Ok(false),
            Request::Recover(recover) => {
                recovering::recover(node, &self.placing, recover, tried_at)
            }
            _ if node.excluded().is_some() => Err(conflict(status::refusal(node).sentence)),
            Request::Join(join) if is_member && tried_at.is_none() && !join.replaces.is_empty() => {
                Err(conflict(format!(
                    "this host is a member of a cluster already: run `ringway cluster leave {}`",
                    join.replaces
                )))
            }
            Request::Init | Request::Join(_) if is_member => match tried_at {
                Some(_) => Ok(true),
                None => Err(conflict("this host is a member of a cluster already")),
            },
            Request::Init => membership::init(node, tried_at),
            Request::Join(join) => membership::join(node, join, tried_at),
            Request::Leave(_) | Request::Lead(_) | Request::Balance | Request::Split(_)
                if !node.is_leader() =>
            {
                Err((Code::Draining, status::refusal(node).sentence.to_owned()))
            }
            Request::Leave(leave) => membership::leave(node, &leave.member, tried_at),
            Request::Lead(lead) => {
                health.forgive(node);
                membership::lead(node, &lead.member)
            }
            Request::Split(split) => {
                (!node.is_split()).then(|| health.forgive(node));
                self.splitting.split(node, split, tried_at)
            }
            Request::Balance => {
                health.forgive(node);
                self.placing.even_out();
                Ok(membership::note_balance(node, true))
            }
        }
    }
}

/// Begins the next change of the roster that is due.
fn tend_roster(node: &mut Node, placing: &mut placing::Placing) {
    node.change_members();
    splitting::complete_split(node);
    upgrades::raise_format(node);
    revocations::store(node);
    moves::move_replicas(node, placing);
}
