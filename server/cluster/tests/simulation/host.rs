//! One simulated host: its process, its clock and its disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};

use raft::eraftpb::MessageType;
use ringway_cluster::coordinator::Route;
use ringway_cluster::limits::GROUPS_MAX;
use ringway_cluster::node::{NodeConfig, Order};
use ringway_cluster::wire::{Body, Envelope, LayoutId};
use ringway_gateway::cluster::{Answer, Request};
use ringway_proto::{ClusterStatus, SplitClusterRequest};
use ringway_shards::plane::Sections;
use ringway_shards::storage::archive::Archive;
use ringway_shards::storage::files::FileSizes;
use ringway_shards::storage::folder::Folder;
use ringway_shards::storage::format::NEWEST_VERSION;
use ringway_shards::storage::groups::path_of;
use ringway_shards::storage::inspect::Snapshot;
use tempfile::TempDir;

use crate::planes::Standby;
use crate::process::{Granted, Process};
use crate::stores::{PARTITIONS, Queues};
use crate::world::Shared;

/// Little, so that a run has many files and checkpoints.
pub const SIZES: FileSizes = FileSizes { log_bytes: 8 << 10, checkpoint_bytes: 24 << 10 };

pub struct Host {
    pub id: u64,
    pub address: String,
    pub paused_until_ms: u64,
    pub stalled_until_ms: u64,
    pub full_until_ms: u64,
    pub is_outdated: bool,
    /// By how many storage formats its next process is older than this program.
    pub formats_behind: u16,
    /// Its `--cluster-hosts`.
    pub list: Vec<String>,
    pub zone: &'static str,
    number: usize,
    folder: TempDir,
    process: Option<Process>,
    starts_at_ms: u64,
    granted: Granted,
}

/// What carries out the orders of a host's node.
pub trait Shards {
    /// Gets `Restore`, `Apply` and `Lead` from the group with this archive. Returns false if it
    /// cannot restore.
    fn obey(&mut self, order: Order, from: (u8, &Arc<Archive>), shared: &mut Shared) -> bool;

    /// Sets the stores of a group aside for the next `Lead`. Kept ones have to equal `log`.
    fn gather(&mut self, group: u8, log: Option<Sections>);

    /// Ends the layout, and keeps the stores of these groups.
    fn depose(&mut self, kept: &[u8]);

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

pub fn new_folder() -> TempDir {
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
            formats_behind: 0,
            list: Vec::new(),
            zone: "",
            number,
            folder: new_folder(),
            process: None,
            starts_at_ms: 0,
            granted: BTreeMap::new(),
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
        self.process.as_ref().map(|process| process.coordinator().status())
    }

    /// Returns true if `/readyz` would answer 200.
    pub fn is_ready(&self) -> bool {
        self.process.as_ref().map(Process::coordinator).is_some_and(|coordinator| {
            let route = coordinator.route();
            matches!(route, Route::Here | Route::Leader(_)) && coordinator.ailment(&route).is_none()
        })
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
        let Some(process) = &mut self.process else { return };
        let host = process.shards.hosts().iter().find(|it| it.0 == address && it.1 != self.id);
        if let Some((layout, id)) = process.shards.served_layout().zip(host.map(|host| host.1)) {
            process.coordinator_mut().lost(layout, id);
        }
    }

    pub fn split(&mut self, groups: u8) -> Receiver<Answer> {
        let request =
            SplitClusterRequest { groups: groups.into(), replicas: 3, ..Default::default() };
        self.answer_to(Request::Split(request))
    }

    pub fn directory(&self) -> PathBuf {
        self.folder.path().to_owned()
    }

    /// Returns the number of groups beside group 0 whose nodes run.
    pub fn groups(&self) -> usize {
        self.process.as_ref().map_or(0, |process| process.nodes().count() - 1)
    }

    /// Returns the number of those whose directories exist.
    pub fn stored_groups(&self) -> usize {
        directories(self.folder.path()).count() - 1
    }

    /// Returns the number of messages that the files of group 0 have.
    pub fn messages_of_group_0(&self) -> u64 {
        let report = Snapshot::open(self.folder.path()).expect("it is readable").check();
        report.partitions.iter().map(|partition| partition.messages).sum()
    }

    pub fn ask(&mut self, request: Request) {
        self.answer_to(request);
    }

    pub fn answer_to(&mut self, request: Request) -> Receiver<Answer> {
        let (reply, answer) = channel();
        self.process
            .iter_mut()
            .for_each(|it| it.coordinator_mut().ask(request.clone(), reply.clone()));
        answer
    }

    pub fn receive(&mut self, envelope: Envelope) {
        self.process.iter_mut().for_each(|process| process.inbox.push(envelope.clone()));
    }

    pub fn refused_by(&mut self, address: &str) {
        self.process.iter_mut().for_each(|it| it.refused_by(address));
    }

    /// Asks the process to end. It starts again at once.
    pub fn stop(&mut self) {
        if let Some(process) = &mut self.process {
            process.coordinator_mut().stop();
            process.is_stopping = true;
        }
    }

    /// Cuts the power. Any sectors of the write under way may have reached the disk, and other jobs
    /// may be done without the node knowing it.
    pub fn crash(&mut self, starts_at_ms: u64, shared: &mut Shared) {
        self.starts_at_ms = starts_at_ms;
        if self.process.take().is_some_and(|process| process.crash(shared)) {
            for (_, path) in directories(self.folder.path()) {
                let damages = Snapshot::open(&path).expect("it is readable").check().damages;
                assert!(damages.iter().all(|it| it.what.contains("given up")), "{damages:?}");
            }
        }
    }

    pub fn erase(&mut self, shared: &mut Shared) {
        *self = Self { list: self.list.clone(), zone: self.zone, ..Self::new(self.number, shared) };
    }

    pub fn back_up(&self) -> TempDir {
        let backup = new_folder();
        for (group, path) in directories(self.folder.path()) {
            let to = if group == 0 { backup.path().into() } else { path_of(backup.path(), group) };
            Snapshot::open(&path).and_then(|files| files.copy_to(&to)).expect("it is intact");
        }
        backup
    }

    pub fn restore(&mut self, backup: TempDir, shared: &mut Shared) {
        self.crash(0, shared);
        (self.folder, self.is_outdated, self.granted) = (backup, true, BTreeMap::new());
    }

    /// Lets each thread of the process continue, or not. Returns the messages for other hosts.
    pub fn turn(&mut self, shared: &mut Shared) -> Vec<(String, Envelope)> {
        if shared.now_ms < self.paused_until_ms.max(self.starts_at_ms) {
            return Vec::new();
        }
        let mut process = self.process.take().unwrap_or_else(|| self.start(shared));
        let disk = (shared.now_ms < self.stalled_until_ms, shared.now_ms < self.full_until_ms);
        let envelopes = process.turn(disk, &self.granted, shared);
        // Most turns do nothing. A planted bug has to show in what clients see.
        let is_checked = !envelopes.is_empty() && shared.bug.is_none();
        for node in process.nodes().filter(|_| is_checked) {
            let (index, term) = node.check_invariants(shared.partitions());
            let entry = (node.cluster().id, node.config().group, index);
            assert_eq!(*shared.terms.entry(entry).or_insert(term), term, "{entry:?} was replaced");
        }
        for node in process.nodes().filter(|node| node.is_leader()) {
            let (group, term) = (node.config().group, node.vote().0);
            // In a split cluster, some of its logs may have had no write since the backup.
            assert!(!self.is_outdated || shared.groups.is_some(), "an outdated host leads");
            let leaders = match group {
                0 => &mut shared.leaders,
                _ => shared.group_leaders.entry((group, node.cluster().id)).or_default(),
            };
            assert_eq!(*leaders.entry(term).or_insert(self.id), self.id, "{term} has two leaders");
            shared.note_election((group, node.cluster().id), term);
        }
        envelopes.iter().for_each(|(_, envelope)| self.note_vote(envelope));
        if self.process.insert(process).coordinator().has_stopped() {
            self.crash(0, shared);
        }
        envelopes
    }

    fn note_vote(&mut self, envelope: &Envelope) {
        if let Some(Body::Raft(raft)) = envelope.body.clone()
            && let Some(message) = raft.into_message(envelope.from, envelope.to)
            && (message.msg_type, message.reject) == (MessageType::MsgRequestVoteResponse, false)
        {
            self.granted.insert((envelope.group as u8, envelope.from), (message.term, message.to));
        }
    }

    fn start(&self, shared: &mut Shared) -> Process {
        let folder = Folder::open(self.folder.path(), shared.partitions(), 0, [self.id; 2]);
        let archive = folder.and_then(|folder| Archive::open(Arc::new(folder), SIZES));
        let (archive, chance) = (archive.expect("it is intact"), &mut shared.chance);
        let real = shared.real_shards.map(|partitions| partitions.shards());
        let shards = real.map_or_else(|| 1 + chance.below(PARTITIONS + 1), Standby::proposers_for);
        let config = NodeConfig {
            group: 0,
            archive: archive.clone(),
            address: self.address.clone(),
            clients: String::new(),
            hosts: self.list.clone(),
            zone: self.zone.to_owned(),
            shards,
            piece_bytes: chance.pick(&[1 << 10, 1 << 20]),
            format: (NEWEST_VERSION - self.formats_behind).into(),
            run: chance.between(1, u64::MAX),
        };
        let shards: Box<dyn Shards> = match real {
            Some(_) => Box::new(Standby::new(archive)),
            None => Box::new(Queues::new(archive, shards, chance.pick(&[0, 0, 300, 5_000]))),
        };
        Process::new(config, shards, &self.granted, shared)
    }
}

/// Returns the directories of a host by their groups.
fn directories(host: &Path) -> impl Iterator<Item = (u8, PathBuf)> {
    let groups = (1..=GROUPS_MAX).map(|group| (group, path_of(host, group)));
    [(0, host.to_owned())].into_iter().chain(groups.filter(|(_, path)| path.exists()))
}
