//! One simulated host: its process, its clock and its disk.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::task::Waker;

use raft::eraftpb::MessageType;
use ringway_cluster::jobs::{Done, Job, Worker, Write};
use ringway_cluster::node::{Node, NodeConfig, Order};
use ringway_cluster::wire::{Body, Envelope, LayoutId};
use ringway_gateway::cluster::{Answer, Request};
use ringway_proto::ClusterStatus;
use ringway_shards::storage::StorageError;
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::files::FileSizes;
use ringway_shards::storage::folder::Folder;
use ringway_shards::storage::format::OWNERS_VERSION;
use ringway_shards::storage::inspect::Snapshot;
use ringway_shards::storage::replicated::{DISCARD, VOTE};
use tempfile::TempDir;

use crate::planes::Standby;
use crate::stores::{PARTITIONS, Queues};
use crate::world::{Bug, Shared};

/// Little, so that a run has many files and checkpoints.
pub const SIZES: FileSizes = FileSizes { log_bytes: 8 << 10, checkpoint_bytes: 24 << 10 };
/// A disk writes so many bytes completely or not at all.
const SECTOR_BYTES: usize = 64;

pub struct Host {
    pub id: u64,
    pub address: String,
    pub paused_until_ms: u64,
    pub stalled_until_ms: u64,
    pub full_until_ms: u64,
    pub is_outdated: bool,
    /// Whether its next process names no format, like a program before format 7.
    pub is_old: bool,
    /// Its `--cluster-hosts`.
    pub list: Vec<String>,
    number: usize,
    folder: TempDir,
    process: Option<Process>,
    starts_at_ms: u64,
    /// The last term in which another host was told that it has the vote, and its id.
    granted: (u64, u64),
}

struct Process {
    node: Node,
    worker: Worker,
    jobs: [VecDeque<Job>; Job::WORKERS],
    orders: VecDeque<Order>,
    inbox: Vec<Envelope>,
    shards: Box<dyn Shards>,
    /// How long a tick takes by the clock of this host, and when the next one is.
    tick_ms: u64,
    ticks_at_ms: u64,
    last_written: u64,
    /// The last write, if a planted bug has not synced it.
    unsynced: Option<Write>,
    is_stopping: bool,
}

/// What carries out the orders of a host's node.
pub trait Shards {
    fn obey(&mut self, order: Order, shared: &mut Shared) -> Option<Done>;

    /// Returns the layout in which they lead.
    fn served_layout(&self) -> Option<LayoutId>;

    /// Returns the addresses and ids of the hosts of that layout.
    fn hosts(&self) -> &[(String, u64)];

    /// Lets the queues that lead have one turn, if these are all of the shards.
    fn serve(&mut self, _: &mut Shared) {}

    /// Returns the number of partitions that those queues lead and that have no message.
    fn empty_partitions(&self) -> usize {
        0
    }

    /// Returns the standby from which real shards begin, if the run has those.
    fn standby(&mut self) -> Option<&mut Standby> {
        None
    }
}

fn new_folder() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a temporary folder")
}

impl Host {
    pub fn new(number: usize, shared: &mut Shared) -> Self {
        Self {
            id: shared.chance.between(1, u64::MAX),
            address: format!("host-{number}:7310"),
            paused_until_ms: 0,
            stalled_until_ms: 0,
            full_until_ms: 0,
            is_outdated: false,
            is_old: false,
            list: Vec::new(),
            number,
            folder: new_folder(),
            process: None,
            starts_at_ms: 0,
            granted: (0, 0),
        }
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub fn is_well(&self, now_ms: u64) -> bool {
        let until_ms = self.paused_until_ms.max(self.stalled_until_ms).max(self.full_until_ms);
        until_ms + 2_000 < now_ms && self.process.as_ref().is_some_and(|it| !it.is_stopping)
    }

    pub fn status(&self) -> Option<ClusterStatus> {
        self.process.as_ref().map(|process| process.node.status())
    }

    pub fn served_layout(&self) -> Option<LayoutId> {
        self.process.as_ref()?.shards.served_layout()
    }

    pub fn standby(&mut self) -> Option<&mut Standby> {
        self.process.as_mut()?.shards.standby()
    }

    pub fn empty_partitions(&self) -> usize {
        self.process.as_ref().map_or(0, |process| process.shards.empty_partitions())
    }

    /// Breaks the connection of the shards to those of the host with this address, if there is one.
    pub fn lose_shards_of(&mut self, address: &str) {
        let Some(Process { node, shards, .. }) = &mut self.process else { return };
        let host = shards.hosts().iter().find(|host| host.0 == address && host.1 != self.id);
        shards.served_layout().zip(host).into_iter().for_each(|(it, host)| node.lost(it, host.1));
    }

    pub fn ask(&mut self, request: Request) {
        self.answer_to(request);
    }

    pub fn answer_to(&mut self, request: Request) -> Receiver<Answer> {
        let (reply, answer) = channel();
        self.process.iter_mut().for_each(|it| it.node.ask(request.clone(), reply.clone()));
        answer
    }

    pub fn receive(&mut self, envelope: Envelope) {
        self.process.iter_mut().for_each(|process| process.inbox.push(envelope.clone()));
    }

    pub fn refused_by(&mut self, address: &str) {
        self.process.iter_mut().for_each(|it| it.node.unreachable(address, "refused"));
    }

    /// Asks the process to end. It starts again at once.
    pub fn stop(&mut self) {
        if let Some(process) = &mut self.process {
            process.node.stop();
            process.is_stopping = true;
        }
    }

    /// Cuts the power. Any sectors of the write under way may have reached the disk, and other jobs
    /// may be done without the node knowing it.
    pub fn crash(&mut self, starts_at_ms: u64, shared: &mut Shared) {
        self.starts_at_ms = starts_at_ms;
        let Some(Process { jobs, mut worker, unsynced, .. }) = self.process.take() else { return };
        if let Some(write) = unsynced {
            return write.file.file.write_all_at(&[0; 8], write.at).expect("it is writable");
        }
        for job in jobs.into_iter().filter_map(|mut jobs| jobs.pop_front()) {
            if shared.chance.once_in(2) {
                worker.run(job).expect("the disk works");
            } else if let Job::Write(write) = job {
                shared.count("torn writes");
                let mut bytes = Vec::new();
                write.encode(&mut bytes);
                let sectors = (write.at..).step_by(SECTOR_BYTES).zip(bytes.chunks(SECTOR_BYTES));
                for (at, sector) in sectors.filter(|_| shared.chance.once_in(2)) {
                    write.file.file.write_all_at(sector, at).expect("it is writable");
                }
            }
        }
        let report = Snapshot::open(self.folder.path()).expect("it is readable").check();
        assert_eq!(report.damages, []);
    }

    pub fn erase(&mut self, shared: &mut Shared) {
        *self = Self { list: self.list.clone(), ..Self::new(self.number, shared) };
    }

    pub fn back_up(&self) -> TempDir {
        let (files, backup) = (Snapshot::open(self.folder.path()), new_folder());
        files.and_then(|files| files.copy_to(backup.path())).expect("it is intact");
        backup
    }

    pub fn restore(&mut self, backup: TempDir, shared: &mut Shared) {
        self.crash(0, shared);
        (self.folder, self.is_outdated, self.granted) = (backup, true, (0, 0));
    }

    /// Lets each thread of the process continue, or not. Returns the messages for other hosts.
    pub fn turn(&mut self, shared: &mut Shared) -> Vec<(String, Envelope)> {
        if shared.now_ms < self.paused_until_ms.max(self.starts_at_ms) {
            return Vec::new();
        }
        let mut process = self.process.take().unwrap_or_else(|| self.start(shared));
        process.shards.serve(shared);
        if let Some(order) = process.orders.pop_front_if(|_| shared.chance.once_in(2)) {
            process.shards.obey(order, shared).into_iter().for_each(|it| process.node.done(it));
        }
        if shared.now_ms >= self.stalled_until_ms {
            process.use_disk(shared.now_ms < self.full_until_ms, shared);
        }
        process.inbox.drain(..).for_each(|envelope| process.node.receive(envelope));
        if shared.now_ms >= process.ticks_at_ms {
            process.ticks_at_ms = shared.now_ms + process.tick_ms;
            process.node.tick();
        }
        let (output, (term, _)) = (process.node.advance(Waker::noop()), process.node.vote());
        output.jobs.into_iter().for_each(|job| process.jobs[job.worker()].push_back(job));
        process.orders.extend(output.orders);
        if process.node.is_leader() {
            assert!(!self.is_outdated, "an outdated host leads");
            let first = *shared.leaders.entry(term).or_insert(self.id);
            assert_eq!(first, self.id, "term {term} has two leaders");
        }
        output.envelopes.iter().for_each(|(_, envelope)| self.note_vote(envelope));
        if self.process.insert(process).node.has_stopped() {
            self.crash(0, shared);
        }
        output.envelopes
    }

    fn note_vote(&mut self, envelope: &Envelope) {
        if let Some(Body::Raft(raft)) = envelope.body.clone()
            && let Some(message) = raft.into_message(envelope.from, envelope.to)
            && (message.msg_type, message.reject) == (MessageType::MsgRequestVoteResponse, false)
        {
            self.granted = (message.term, message.to);
        }
    }

    fn start(&self, shared: &mut Shared) -> Process {
        let folder = Folder::open(self.folder.path(), shared.partitions(), (0, [self.id; 2]));
        let archive = folder.and_then(|folder| Archive::open(Arc::new(folder), SIZES));
        let (archive, chance) = (archive.expect("it is intact"), &mut shared.chance);
        // Checkpoints are made from abstracts, from the log files, or from both in turn.
        archive.limit_abstracts(chance.pick(&[usize::MAX, 0, SIZES.log_bytes as usize]));
        let real = shared.real_shards.map(|partitions| partitions.shards());
        let shards = real.map_or_else(|| 1 + chance.below(PARTITIONS + 1), Standby::proposers_for);
        let node = Node::open(NodeConfig {
            archive: archive.clone(),
            address: self.address.clone(),
            clients: String::new(),
            hosts: self.list.clone(),
            shards: vec![String::new(); shards],
            piece_bytes: chance.pick(&[1 << 10, 1 << 20]),
            format: if self.is_old { 0 } else { OWNERS_VERSION.into() },
            run: chance.between(1, u64::MAX),
        });
        let node = node.expect("what was stored is intact");
        let remembers = node.vote().0 > self.granted.0 || node.vote() == self.granted;
        assert!(remembers, "{} has forgotten its vote", self.address);
        Process {
            node,
            worker: Worker::new(archive.clone()),
            jobs: Default::default(),
            orders: VecDeque::new(),
            inbox: Vec::new(),
            shards: match real {
                Some(_) => Box::new(Standby::new(archive)),
                None => Box::new(Queues::new(archive, shards, chance.pick(&[0, 0, 300, 5_000]))),
            },
            tick_ms: chance.between(75, 120),
            ticks_at_ms: 0,
            last_written: 0,
            unsynced: None,
            is_stopping: false,
        }
    }
}

impl Process {
    fn use_disk(&mut self, is_full: bool, shared: &mut Shared) {
        for (worker, slowness) in [2, 3, 10].into_iter().enumerate() {
            let job = self.jobs[worker].pop_front_if(|_| shared.chance.once_in(slowness));
            let Some(mut job) = job else { continue };
            let full =
                || StorageError::Io { path: "".into(), source: ErrorKind::StorageFull.into() };
            let done = match &mut job {
                Job::Prepare { .. } if is_full => Some(Done::Prepared(Err(full()))),
                Job::Checkpoint(_) | Job::Receive(..) if is_full => {
                    Some(Done::Checkpoint(Err(full())))
                }
                other => {
                    self.observe(other, shared);
                    self.worker.run(job).expect("the disk works")
                }
            };
            assert!(is_full || !matches!(done, Some(Done::Checkpoint(Err(_)))), "{done:?}");
            done.into_iter().for_each(|done| self.node.done(done));
        }
    }

    /// Counts what happens, and plants bugs.
    fn observe(&mut self, job: &mut Job, shared: &mut Shared) {
        let write = match job {
            Job::Checkpoint(_) => return shared.count("checkpoints"),
            Job::Receive(..) => return shared.count("pieces"),
            Job::Write(write) => write,
            _ => return,
        };
        for (header, content) in &mut write.entries {
            match header.partition {
                VOTE if shared.bug == Some(Bug::VoteForgotten) => {
                    *content = [&[0; 8], &content[8..]].concat().into();
                }
                VOTE => {}
                DISCARD => shared.count("discarded entries"),
                _ if std::mem::replace(&mut self.last_written, header.index) >= header.index => {
                    shared.count("replaced entries");
                }
                _ => {}
            }
        }
        if shared.bug == Some(Bug::ConfirmedBeforeSync) {
            self.unsynced = Some(Write { file: write.file.clone(), at: write.at, entries: vec![] });
        }
    }
}
