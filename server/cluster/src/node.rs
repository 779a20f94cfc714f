//! One host's part in one Raft group: messages, ticks and results go in, and [`Output`] comes out.
//!
//! It is driven by the [coordinator](crate::coordinator) in group 0, and by a
//! [`Group`](crate::group::Group) in the others. It calls neither of them.
//!
//! | file | purpose |
//! |---|---|
//! | `consensus` | drives Raft's core, and holds messages back until the disk has caught up |
//! | `standby` | gives committed entries to shards that could take over |
//! | `layouts` | how the leader begins and ends the layout of the hosts that lead partitions |
//! | `leading`, `sharers` | how such a host proposes changes; how the leader appends them |
//! | `offering` | how a further group offers its partitions for a layout of group 0 |
//! | `handover` | moves the lead to another host |
//! | `peers` | what the node knows of other hosts |
//! | `restored` | how a host from a backup votes |
//! | `callers` | hosts outside of the cluster |
//! | `members` | how the leader adds and removes hosts |
//! | `checkpoints`, `transfer` | when checkpoints are written; how a follower gets the leader's |
//! | `room` | how a follower with a full disk stays able to catch up |
//! | `mending` | how a host replaces damaged payloads |
//! | `pacing`, `dozing` | how fast a new replica gets the backlog; how an idle group saves work |

mod callers;
mod checkpoints;
mod consensus;
mod dozing;
mod handover;
mod layouts;
mod leading;
mod members;
mod mending;
mod offering;
mod pacing;
mod peers;
mod restored;
mod room;
mod sharers;
mod standby;
mod transfer;

use crate::checkpoint::{Checkpoint, OUTDATED};
use crate::entries::Payload;
use crate::jobs::{Done, Job};
use crate::log::Log;
use crate::offers::{Gathering, Offer};
use crate::refusals;
use crate::roster::Roster;
use crate::wire::{Body, Envelope, Layout, Report};
use bytes::Bytes;
use raft::{RawNode, StateRole};
use ringway_protocol::Rejection;
use ringway_protocol::greeting::ClusterId;
use ringway_shards::replication::Proposer;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::format::{FileHeader, FileKind};
use ringway_shards::storage::replicated::CLUSTER;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// What a node is told once.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The Raft group. Each host has a node of group 0, which opens the others.
    pub group: u8,
    /// The data directory. Its id is that of the node.
    pub archive: Arc<Archive>,
    /// Where other hosts reach this one.
    pub address: String,
    /// Where clients do.
    pub clients: String,
    /// The addresses of the hosts that form a cluster by themselves, including this one, in lower
    /// case and sorted. Empty if operators create the cluster.
    pub hosts: Vec<String>,
    /// The `--cluster-zone` of the host.
    pub zone: String,
    /// The number of shards of this host.
    pub shards: usize,
    /// Bytes of a checkpoint that are sent at once.
    pub piece_bytes: usize,
    /// The newest version of the storage format that this program knows.
    pub format: u32,
    /// A random number, another one for each start.
    pub run: u64,
}

impl NodeConfig {
    /// Opens the files of one of so many groups, and returns the configuration of its node.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn of_group(&self, group: u8, groups: u8) -> Result<Self, StorageError> {
        let archive = self.archive.open_group(group, groups)?;
        // With one number, the same host would win the elections of all groups.
        let run = xxhash_rust::xxh3::xxh3_64_with_seed(&[group], self.run);
        Ok(Self { group, archive, run, hosts: Vec::new(), ..self.clone() })
    }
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
    /// Replace the standby of the group, or its kept stores, by the state of this checkpoint.
    Restore(u64, Arc<Checkpoint>),
    /// Let the standby apply the next entries.
    Apply(u64, Vec<Payload>),
    /// Let it serve clients as the host with this index. There is one proposer for each shard.
    Lead(Layout, usize, Vec<Proposer>),
    /// From a further group: let the next layout begin with its partitions.
    Offer(Offer),
    /// Take the stores of such offers for a layout. [`Done::Gathered`] is the answer.
    Gather(Box<Gathering>),
    /// Let it serve clients, with the summaries of all hosts of that layout.
    Begin(Vec<Bytes>),
    /// End the shards that serve. They are deposed already. A further group withdraws its offer.
    Depose,
    /// After the end of a further group's node: drop its stores.
    Close,
}

/// What the node of a further group has to know of its host.
#[derive(Debug, Default)]
pub(crate) struct Guidance {
    /// The cluster in which the node may take part; 0 until the coordinator has said so.
    pub cluster: u64,
    /// The term in which it may doze.
    pub watched_term: Option<u64>,
    /// The bytes of its backlog that a new replica gets in a second.
    pub move_rate: u64,
    /// Whether a backup needs the entries of its cut.
    pub keeps_logs: bool,
}

/// What may have changed since the owner of a node last asked.
#[derive(Debug, Default)]
pub(crate) struct News {
    /// The state of the node itself.
    pub of_node: bool,
    /// The report of any member, or whether it is reachable.
    pub of_members: bool,
}

/// One host's part in one Raft group.
pub struct Node {
    config: NodeConfig,
    core: RawNode<Log>,
    /// The last roster that is committed.
    roster: Roster,
    /// Why this host takes no part in its cluster.
    excluded: Option<Rejection>,
    /// Whether it has started from a backup, and has not caught up since.
    is_restored: bool,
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
    pace: pacing::Pace,
    doze: dozing::Doze,
    /// The number of the last report.
    reports: u64,
    handover: Option<handover::Handover>,
    /// When the process was told to end.
    stopped_at: Option<u64>,
    checkpoints: checkpoints::Checkpoints,
    transfers: transfer::Transfers,
    /// The last index of the log when the next entry did not fit on the disk.
    declined_at: Option<u64>,
    /// Whether the disk was full at the last tick.
    was_full: bool,
    /// What the coordinator adds to the reports of group 0.
    of_host: Report,
    guidance: Guidance,
    news: News,
    output: Output,
}

impl Node {
    /// Continues with what the data directory has.
    pub(crate) fn open(config: NodeConfig) -> Result<Self, StorageError> {
        let folder = config.archive.folder().clone();
        let (log, id) = (Log::open(&config.archive)?, folder.id());
        let roster = log.roster_at(log.state.commit);
        if roster.cluster != 0 && roster.group != u32::from(config.group) {
            let why = format!("this is the directory of the Raft group {}", roster.group);
            return Err(StorageError::at(folder.path())(std::io::Error::other(why)));
        }

        let has_moved = roster.member(id).is_some() && !roster.at(&config.address).contains(&id);
        let is_outdated = folder.path().join(OUTDATED).exists();
        let excluded =
            is_outdated.then_some(refusals::OUTDATED).or(has_moved.then_some(refusals::MOVED));
        excluded.iter().for_each(|why| log::error!("{}", why.sentence));
        // Files of records may be left of a first checkpoint that was received in part.
        let is_own = |it: &FileHeader| it.owner != CLUSTER && it.kind != FileKind::Records;
        Ok(Self {
            has_own_queues: log.checkpoint.is_none()
                && folder.files()?.iter().any(|it| is_own(&it.header)),
            is_restored: config.group == 0
                && roster.cluster != 0
                && restored::is_restored(&folder)?,
            writes_at_start: log.files.writes,
            core: consensus::start(id, log, config.archive.budget()),
            standby: standby::Standby::new(config.run),
            known: leading::Known::default(),
            leading: None,
            layouts: layouts::Layouts::default(),
            pace: pacing::Pace::default(),
            doze: dozing::Doze::default(),
            reports: 1,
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
            declined_at: None,
            was_full: false,
            of_host: Report::default(),
            guidance: Guidance::default(),
            news: News::default(),
            output: Output::default(),
        })
    }

    /// Handles a message of another host. Returns its body if that is for the coordinator.
    pub(crate) fn receive(&mut self, envelope: Envelope) -> Option<Body> {
        if envelope.group != u32::from(self.config.group) || !self.screen(&envelope) {
            return None;
        }
        // An excluded host has to know the others, so that it can refuse a needless recovery.
        let is_report = matches!(envelope.body, Some(Body::Report(_)));
        if !(self.takes_part() || is_report) || !self.admit(&envelope) {
            return None;
        }
        let Envelope { from, body: Some(body), .. } = envelope else { return None };
        match body {
            Body::Raft(message) => self.step(from, message),
            Body::Report(report) => self.receive_report(from, *report),
            Body::Piece(piece) => self.receive_piece(from, piece),
            Body::Wanted(wanted) => self.send_wanted(from, wanted),
            Body::Removed(()) => self.exclude(refusals::REMOVED),
            Body::Outdated(run) if run == self.config.run => self.exclude(refusals::OUTDATED),
            Body::Outdated(_) | Body::Seek(()) | Body::Standing(_) => {}
            Body::Layout(layout) => self.receive_layout(layout),
            Body::Share(share) => self.receive_share(from, share),
            Body::Receipt(receipt) => self.receive_receipt(receipt),
            Body::Fetch(wanted) => self.output.jobs.push(Job::Lend(from, wanted)),
            Body::Fetched(payloads) => self.receive_payloads(payloads),
            other => return Some(other),
        }
        None
    }

    /// Handles the result of a job or an order.
    pub(crate) fn done(&mut self, done: Done) {
        match done {
            Done::Written => self.core.mut_store().written(),
            Done::Prepared(file) => {
                self.core.mut_store().files.prepared(file);
                // The leader has to know of a full disk before puts use up its reserve.
                self.report_now();
            }
            Done::Checkpoint(checkpoint) => self.adopt(checkpoint),
            Done::Tried(_)
            | Done::Arranged(..)
            | Done::Closed(_)
            | Done::Backup(_)
            | Done::Gathered(..) => {
                unreachable!("the coordinator takes the results of its own jobs")
            }
            Done::Taken(offer) => self.note_taken(offer),
            Done::Read(to, piece) => self.piece_read(to, piece),
            Done::Examined(blocks) => self.examined(blocks),
            Done::Lent(to, payloads) => self.send(to, Body::Fetched(payloads)),
            Done::Mended(outcome) => self.mended(outcome),
            Done::Received(missing) => self.piece_stored(missing),
            Done::Applied(order) => self.standby.applied(order),
            Done::NotRestored(order) => self.standby.failed(order),
        }
    }

    /// Lets a [tick](crate::limits::TICK) pass. Returns false if the node dozes through it.
    pub(crate) fn begin_tick(&mut self) -> bool {
        if self.skips_tick() {
            return false;
        }
        self.now += 1;
        self.core.mut_store().files.tick();
        self.standby.tick(self.now);
        self.tend_files();
        true
    }

    /// Sends what a node that takes part has to repeat.
    pub(crate) fn end_tick(&mut self) {
        self.append_if_wanted();
        self.remind_leader();
        self.tick_core();
        self.end_restore();
        self.report_to_peers();
        self.renew_connections();
        self.refill_pace();
        self.repeat_pieces();
        self.mend();
    }

    /// Begins a turn: passes the proposals of the shards to the log of the leader.
    pub(crate) fn take_proposals(&mut self) {
        self.check_layout();
        self.propose();
        self.append_proposals();
    }

    /// Replicates new entries, and tells the shards which of theirs are committed.
    pub(crate) fn commit(&mut self) {
        self.run_core();
        self.release_paced();
        self.check_layout();
        self.send_receipts(false);
        self.note_payloads(self.log().state.commit);
    }

    /// Ends a turn.
    pub(crate) fn take_output(&mut self) -> Output {
        self.wake_if_busy();
        let log = self.core.mut_store();
        let logs_from = log.checkpoint.as_ref().map_or(0, |it| it.state.contents.logs_from);
        log.files.are_fixed = !self.config.archive.can_grow();
        log.files.advance(&log.state, log.base(), logs_from, &mut self.output.jobs);
        std::mem::take(&mut self.output)
    }

    pub(crate) fn output(&mut self) -> &mut Output {
        &mut self.output
    }

    pub(crate) fn take_news(&mut self) -> News {
        std::mem::take(&mut self.news)
    }

    pub(crate) fn has_news_of_members(&self) -> bool {
        self.news.of_members
    }

    pub(crate) fn guide(&mut self, guidance: Guidance) {
        self.guidance = guidance;
    }

    /// Returns what it was told at its start.
    pub fn config(&self) -> &NodeConfig {
        &self.config
    }

    /// Returns the term, and the id of the host that has this node's vote in it, or 0.
    pub fn vote(&self) -> (u64, u64) {
        (self.core.raft.term, self.core.raft.vote)
    }

    /// Returns what identifies the cluster for clients.
    pub fn cluster(&self) -> ClusterId {
        ClusterId { id: self.roster.cluster, created_ms: self.roster.created_ms }
    }

    /// Panics unless the invariants of its log, its roster and its archive hold between two turns.
    /// Returns the index and the term of its last committed entry, on which all hosts must agree.
    /// Only simulations can afford this.
    pub fn check_invariants(&self, partitions: usize) -> (u64, u64) {
        self.log().check_invariants();
        self.config.archive.check_invariants(partitions);
        let (raft, members) = (&self.core.raft, &self.roster.members);
        let (applied, committed) = (raft.raft_log.applied, raft.raft_log.committed);
        let indices = [self.log().base(), applied, committed, raft.raft_log.last_index()];
        assert!(indices.is_sorted(), "checkpoint <= applied <= committed <= last: {indices:?}");
        assert!(raft.raft_log.last_term() <= raft.term, "no entry is of a later term");
        for (at, member) in members.iter().enumerate() {
            assert!(members[..at].iter().all(|it| it.id != member.id), "a member has one vote");
        }
        (committed, raft.raft_log.term(committed).expect("the log has its last committed entry"))
    }

    /// Returns true if this node was elected in its term.
    pub fn is_leader(&self) -> bool {
        self.core.raft.state == StateRole::Leader
    }

    /// Returns true for group 0 of a cluster in which other groups have the partitions.
    pub fn is_split(&self) -> bool {
        self.config.group == 0 && self.roster.split.is_some()
    }

    /// Returns the last roster that is committed.
    pub(crate) fn roster(&self) -> &Roster {
        &self.roster
    }

    /// Returns the ticks since the start.
    pub(crate) fn now(&self) -> u64 {
        self.now
    }

    pub(crate) fn term(&self) -> u64 {
        self.core.raft.term
    }

    /// Returns the index of the last entry that is committed and stored.
    pub(crate) fn applied(&self) -> u64 {
        self.core.raft.raft_log.applied
    }

    /// Returns the index of the last entry, which the log may not have yet.
    pub(crate) fn last_index(&self) -> u64 {
        self.core.raft.raft_log.last_index()
    }

    pub(crate) fn id(&self) -> u64 {
        self.core.raft.id
    }

    pub(crate) fn log(&self) -> &Log {
        self.core.store()
    }

    pub(crate) fn takes_part(&self) -> bool {
        self.excluded.is_none() && !self.checkpoints.is_founding && self.is_in_cluster_of_host()
    }

    /// Returns false until a further group knows that its host is still in the same cluster.
    pub(crate) fn is_in_cluster_of_host(&self) -> bool {
        let cluster = self.guidance.cluster;
        self.config.group == 0 || cluster != 0 && [0, cluster].contains(&self.roster.cluster)
    }

    /// Returns why this host takes no part in its cluster.
    pub(crate) fn excluded(&self) -> Option<Rejection> {
        self.excluded
    }

    pub(crate) fn exclude(&mut self, why: Rejection) {
        if why == refusals::OUTDATED {
            self.output.jobs.push(Job::MarkOutdated);
        }
        (self.excluded, self.news.of_node) = (Some(why), true);
        self.step_down();
    }
}
