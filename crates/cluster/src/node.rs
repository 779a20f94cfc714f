//! One host's part in a cluster: messages, ticks and results go in, and [`Output`] comes out.
//!
//! | file | purpose |
//! |---|---|
//! | `consensus` | drives Raft's core, and holds messages back until the disk has caught up |
//! | `standby` | gives committed entries to shards that could take over |
//! | `layouts` | how the leader decides which hosts lead the partitions |
//! | `leading`, `sharers` | how such a host proposes changes; how the leader appends them |
//! | `handover` | moves the lead to another host |
//! | `peers` | what the node knows of other hosts |
//! | `callers`, `forming` | hosts outside of the cluster; how new hosts find or found one |
//! | `members` | how the leader adds and removes hosts |
//! | `upgrades` | when the log may have changes of a newer format |
//! | `checkpoints`, `transfer` | when checkpoints are written; how a follower gets the leader's |
//! | `mending` | how a host replaces damaged payloads |
//! | `requests`, `forwarding`, `status` | what operators ask for |

mod callers;
mod checkpoints;
mod consensus;
mod forming;
mod forwarding;
mod handover;
mod layouts;
mod leading;
mod members;
mod mending;
mod peers;
mod requests;
mod sharers;
mod standby;
mod status;
mod transfer;
mod upgrades;

pub use status::Route;

use crate::checkpoint::Checkpoint;
use crate::jobs::{Done, Job, OUTDATED};
use crate::log::{Log, Payload};
use crate::roster::Roster;
use crate::wire::{Body, Envelope, Layout};
use raft::{RawNode, StateRole};
use ringway_gateway::resources::Resources;
use ringway_protocol::Rejection;
use ringway_protocol::greeting::ClusterId;
use ringway_shards::replication::Proposer;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::format::{FileHeader, FileKind};
use ringway_shards::storage::replicated::CLUSTER;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;

/// What a node is told once.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The data directory. Its id is that of the node.
    pub archive: Arc<Archive>,
    /// Where other hosts reach this one.
    pub address: String,
    /// Where clients do.
    pub clients: String,
    /// The addresses of the hosts that form a cluster by themselves, including this one, in lower
    /// case and sorted. Empty if operators create the cluster.
    pub hosts: Vec<String>,
    /// Where they reach each shard of this host.
    pub shards: Vec<String>,
    /// Bytes of a checkpoint that are sent at once.
    pub piece_bytes: usize,
    /// The version of the storage format that this program writes.
    pub format: u32,
    /// A random number, another one for each start.
    pub run: u64,
}

/// What a node needs to have done.
#[derive(Debug, Default)]
pub struct Output {
    /// Messages, with the addresses of their recipients.
    pub envelopes: Vec<(String, Envelope)>,
    /// Addresses whose connections may lead to a process that hangs. They are opened again, which
    /// also resolves their names again.
    pub renewals: Vec<String>,
    /// Work for the disk.
    pub jobs: Vec<Job>,
    /// Work for the shards.
    pub orders: Vec<Order>,
}

/// Work for the shards. The first two are answered by [`Done::Applied`] with their number.
#[derive(Debug)]
pub enum Order {
    /// Replace the standby by new shards that have the state of this checkpoint.
    Restore(u64, Arc<Checkpoint>),
    /// Let the standby apply the next entries.
    Apply(u64, Vec<Payload>),
    /// Let it serve clients as the host with this index. There is one proposer for each shard.
    Lead(Layout, usize, Vec<Proposer>),
    /// End the shards that serve. They are deposed already.
    Depose,
}

/// One host's part in a cluster.
pub struct Node {
    config: NodeConfig,
    core: RawNode<Log>,
    /// The last roster that is committed.
    roster: Roster,
    /// Why this host takes no part in its cluster.
    excluded: Option<Rejection>,
    /// Whether the directory has queues that were stored without a cluster.
    has_own_queues: bool,
    writes_at_start: u64,
    mending: mending::Mending,
    /// Ticks since the start, and when the node last knew a leader.
    now: u64,
    led_at: u64,
    /// When another host last sent something as the leader.
    followed_at: u64,
    /// The commit index at the last tick, and since when a later entry has waited for a majority.
    committed: (u64, u64),
    held: VecDeque<consensus::Held>,
    /// The numbers of the writes that store the current term and vote, and that the roster is
    /// committed.
    vote_write: u64,
    roster_write: u64,
    peers: BTreeMap<u64, peers::Peer>,
    /// The addresses of hosts that have another secret.
    strangers: Vec<String>,
    callers: callers::Callers,
    standby: standby::Standby,
    known: leading::Known,
    leading: Option<leading::Leading>,
    layouts: layouts::Layouts,
    handover: Option<handover::Handover>,
    /// When the process was told to end.
    stopped_at: Option<u64>,
    checkpoints: checkpoints::Checkpoints,
    transfers: transfer::Transfers,
    requests: Vec<requests::Pending>,
    /// The number of the last request that was passed on to the leader.
    asked: u64,
    resources: Resources,
    output: Output,
}

impl Node {
    /// Continues with what the data directory has.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn open(config: NodeConfig) -> Result<Self, StorageError> {
        let folder = config.archive.folder().clone();
        let (log, id) = (Log::open(&config.archive)?, folder.id());
        let roster = log.roster_at(log.state.commit);
        let has_moved = roster.member(id).is_some() && !roster.at(&config.address).contains(&id);
        let is_outdated = folder.path().join(OUTDATED).exists();
        let excluded =
            is_outdated.then_some(status::OUTDATED).or(has_moved.then_some(status::MOVED));
        excluded.iter().for_each(|why| log::error!("{}", why.sentence));
        // Files of records may be left of a first checkpoint that was received in part.
        let is_own = |it: &FileHeader| it.owner != CLUSTER && it.kind != FileKind::Records;
        Ok(Self {
            has_own_queues: log.checkpoint.is_none()
                && folder.files()?.iter().any(|it| is_own(&it.header)),
            writes_at_start: log.files.writes,
            core: consensus::start(id, log),
            standby: standby::Standby::new(config.run),
            known: leading::Known::default(),
            leading: None,
            layouts: layouts::Layouts::default(),
            asked: config.run,
            config,
            roster,
            excluded,
            mending: mending::Mending::default(),
            now: 0,
            led_at: 0,
            followed_at: 0,
            committed: (0, 0),
            held: VecDeque::new(),
            vote_write: 0,
            roster_write: 0,
            peers: BTreeMap::new(),
            strangers: Vec::new(),
            callers: callers::Callers::default(),
            handover: None,
            stopped_at: None,
            checkpoints: checkpoints::Checkpoints::default(),
            transfers: transfer::Transfers::default(),
            requests: Vec::new(),
            resources: Resources::default(),
            output: Output::default(),
        })
    }

    /// Handles a message of another host.
    pub fn receive(&mut self, envelope: Envelope) {
        if !self.screen(&envelope) {
            return;
        }
        // An excluded host has to know the others, so that it can refuse a needless recovery.
        let is_report = matches!(envelope.body, Some(Body::Report(_)));
        if !(self.takes_part() || is_report) || !self.admit(&envelope) {
            return;
        }
        let Envelope { from, body: Some(body), .. } = envelope else { return };
        match body {
            Body::Raft(message) => self.step(from, message),
            Body::Report(report) => self.peers.entry(from).or_default().report = report,
            Body::Piece(piece) => self.receive_piece(from, piece),
            Body::Wanted(wanted) => self.send_wanted(from, wanted),
            Body::Join(join) => self.add_member(from, join),
            Body::JoinRefused(why) => self.fail_join(None, &why),
            Body::Removed(()) => self.exclude(status::REMOVED),
            Body::Outdated(run) if run == self.config.run => self.exclude(status::OUTDATED),
            Body::Outdated(_) | Body::Seek(()) | Body::Standing(_) => {}
            Body::Layout(layout) => self.receive_layout(layout),
            Body::Share(share) => self.receive_share(from, share),
            Body::Receipt(receipt) => self.receive_receipt(receipt),
            Body::Ask(ask) => self.receive_request(from, ask),
            Body::Answer(answer) => self.receive_answer(answer),
            Body::Fetch(wanted) => self.output.jobs.push(Job::Lend(from, wanted)),
            Body::Fetched(payloads) => self.receive_payloads(payloads),
        }
    }

    /// Handles the result of a job or an order.
    pub fn done(&mut self, done: Done) {
        match done {
            Done::Written => self.core.mut_store().written(),
            Done::Prepared(file) => {
                self.core.mut_store().files.prepared(file);
                // The leader has to know of a full disk before puts use up its reserve.
                self.report_now();
            }
            Done::Checkpoint(checkpoint) => self.adopt(checkpoint),
            Done::Read(to, piece) => self.piece_read(to, piece),
            Done::Examined(blocks) => self.examined(blocks),
            Done::Lent(to, payloads) => self.send(to, Body::Fetched(payloads)),
            Done::Mended(outcome) => self.mended(outcome),
            Done::Received(missing) => self.piece_stored(missing),
            Done::Applied(order) => self.standby.applied(order),
            Done::NotRestored(order) => self.standby.failed(order),
        }
    }

    /// Lets a [tick](crate::limits::TICK) pass.
    pub fn tick(&mut self) {
        self.now += 1;
        self.core.mut_store().files.tick();
        self.standby.tick(self.now);
        self.tend_files();
        if self.takes_part() {
            self.check_layout();
            self.change_members();
            self.raise_format();
            self.append_if_wanted();
            self.watch_disks();
            self.watch_layout();
            self.remind_leader();
            self.tick_core();
            self.report_to_peers();
            self.renew_connections();
            self.repeat_pieces();
            self.mend();
            self.form();
        }
    }

    /// Does everything that follows from the calls since the last one. The shards wake `waker` when
    /// they have a proposal.
    pub fn advance(&mut self, waker: &Waker) -> Output {
        self.check_layout();
        self.propose();
        self.append_proposals();
        self.hand_over();
        self.end_layout_if_due();
        self.run_core();
        self.answer_requests();
        self.run_core();
        self.check_layout();
        self.send_receipts(false);
        self.note_payloads(self.log().state.commit);
        self.feed_standby(waker);
        self.plan_checkpoint();
        let log = self.core.mut_store();
        let logs_from = log.checkpoint.as_ref().map_or(0, |it| it.state.contents.logs_from);
        log.files.advance(&log.state, (log.base(), logs_from), &mut self.output.jobs);
        std::mem::take(&mut self.output)
    }

    /// Returns the term, and the id of the host that has this node's vote in it, or 0.
    pub fn vote(&self) -> (u64, u64) {
        (self.core.raft.term, self.core.raft.vote)
    }

    /// Returns what identifies the cluster for clients.
    pub fn cluster(&self) -> ClusterId {
        ClusterId { id: self.roster.cluster, created_ms: self.roster.created_ms }
    }

    /// Returns true if this node was elected in its term.
    pub fn is_leader(&self) -> bool {
        self.core.raft.state == StateRole::Leader
    }

    fn id(&self) -> u64 {
        self.core.raft.id
    }

    fn log(&self) -> &Log {
        self.core.store()
    }

    fn takes_part(&self) -> bool {
        self.excluded.is_none() && !self.checkpoints.is_founding
    }

    fn exclude(&mut self, why: Rejection) {
        if why == status::OUTDATED {
            self.output.jobs.push(Job::MarkOutdated);
        }
        self.excluded = Some(why);
        self.step_down();
    }
}
