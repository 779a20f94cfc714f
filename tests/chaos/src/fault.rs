//! The faults, by name.

use clap::ValueEnum;
use ringway_checker::chance::Chance;
use serde::{Deserialize, Serialize};

/// Something that goes wrong on purpose.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// A client is killed, and another one comes.
    KillClient,
    /// A client stands still for a while.
    StopClient,
    /// Every connection ends in some way.
    Cut,
    /// Everything is late and arrives in pieces for a while.
    Slow,
    /// The server is killed and started again.
    KillServer,
    /// The server stands still for a while.
    StopServer,
    /// The server is asked to end, drains and is started again.
    DrainServer,
    /// The server's wall clock is set.
    Clock,
    /// The server may have fewer sockets than it has.
    Descriptors,
    /// The server may map hardly more memory than it has.
    Data,
    /// The server may use hardly more memory than it does.
    Memory,
    /// All hosts of a cluster are killed at once.
    KillAll,
    /// A host reaches neither other hosts nor clients.
    Unplug,
    /// A host reaches its clients, but no other host.
    Isolate,
    /// Nothing gets from one host to one other.
    CutLink,
    /// A host stands still for less than a second, again and again.
    Stutter,
    /// The disk of a host is full.
    FullDisk,
    /// A host is killed, loses its disk and joins again.
    EraseDisk,
    /// A host leaves, and joins again with an empty disk.
    Leave,
    /// Two of the three hosts of a Raft group are killed.
    LoseGroup,
    /// `cluster lead` lets the next host lead.
    MoveLeader,
    /// A pool is killed, and another one comes.
    KillPool,
    /// A pool stands still for a while.
    StopPool,
    /// A pool stands still until the server has taken its jobs away.
    FreezePool,
    /// The pools of a queue are replaced in turn, some by an old version of the application.
    Deploy,
    /// A pool is asked to end, and another one comes.
    DrainPool,
    /// A pool is asked to replace its workers.
    ReloadPool,
    /// A worker is killed during a job.
    KillWorker,
    /// A worker stands still for a while.
    StopWorker,
    /// The queue of a pool is paused for a while.
    PauseQueue,
    /// The queues of a user's workflows are paused for a while.
    PauseWorkflows,
    /// `StopServer` in the ledger of a cluster, where clients leave the host that stands still.
    #[value(skip)]
    StopHost,
    /// A cluster has elected a leader by itself, as it does on a busy machine.
    #[value(skip)]
    Election,
}

impl Fault {
    /// The faults of a cluster.
    pub const OF_CLUSTER: [Fault; 11] = [
        Fault::KillServer,
        Fault::StopServer,
        Fault::DrainServer,
        Fault::KillAll,
        Fault::Unplug,
        Fault::Isolate,
        Fault::CutLink,
        Fault::Stutter,
        Fault::FullDisk,
        Fault::EraseDisk,
        Fault::Leave,
    ];

    /// The faults of a single server.
    pub const OF_SERVER: [Fault; 11] = [
        Fault::KillClient,
        Fault::StopClient,
        Fault::Cut,
        Fault::Slow,
        Fault::KillServer,
        Fault::StopServer,
        Fault::DrainServer,
        Fault::Clock,
        Fault::Descriptors,
        Fault::Data,
        Fault::Memory,
    ];

    /// The faults of the application, both on a single server and on a cluster.
    pub const OF_APPLICATION: [Fault; 12] = [
        Fault::KillServer,
        Fault::StopServer,
        Fault::DrainServer,
        Fault::Deploy,
        Fault::KillPool,
        Fault::StopPool,
        Fault::DrainPool,
        Fault::ReloadPool,
        Fault::KillWorker,
        Fault::StopWorker,
        Fault::PauseQueue,
        Fault::PauseWorkflows,
    ];

    /// How it is called in the report.
    pub fn name(self) -> &'static str {
        match self {
            Fault::KillClient => "clients killed",
            Fault::StopClient => "clients stopped for a while",
            Fault::Cut => "connections ended",
            Fault::Slow => "ways made slow and narrow",
            Fault::KillServer => "servers killed",
            Fault::StopServer | Fault::StopHost => "servers stopped for a while",
            Fault::DrainServer => "servers drained",
            Fault::Clock => "steps of the wall clock",
            Fault::Descriptors => "limits on descriptors lowered",
            Fault::Data => "limits on data lowered",
            Fault::Memory => "limits on memory lowered",
            Fault::MoveLeader => "planned changes of the leader",
            Fault::KillAll => "whole clusters killed",
            Fault::Unplug => "hosts unplugged",
            Fault::Isolate => "hosts cut off from the others",
            Fault::CutLink => "links between two hosts cut",
            Fault::Stutter => "hosts that stood still repeatedly",
            Fault::FullDisk => "disks filled",
            Fault::EraseDisk => "disks erased",
            Fault::Leave => "hosts that left and joined",
            Fault::LoseGroup => "majorities of groups killed",
            Fault::KillPool => "pools killed",
            Fault::StopPool => "pools stopped for a while",
            Fault::FreezePool => "pools frozen",
            Fault::Deploy => "rolling deploys",
            Fault::DrainPool => "pools drained",
            Fault::ReloadPool => "pools reloaded",
            Fault::KillWorker => "workers killed",
            Fault::StopWorker => "workers stopped for a while",
            Fault::PauseQueue => "queues paused",
            Fault::PauseWorkflows => "workflows paused",
            Fault::Election => "elections without a fault",
        }
    }
}

/// Draws faults so that each comes once before any comes again.
pub struct Deck {
    possible: Vec<Fault>,
    left: Vec<Fault>,
}

impl Deck {
    /// One of these faults.
    pub fn new(possible: Vec<Fault>) -> Self {
        Self { possible, left: Vec::new() }
    }

    /// The next fault.
    pub fn draw(&mut self, chance: &mut Chance) -> Fault {
        if self.left.is_empty() {
            self.left.clone_from(&self.possible);
        }
        self.left.swap_remove(chance.below(self.left.len()))
    }
}
