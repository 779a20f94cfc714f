//! The shards of a host that follows the leader of a cluster. They apply its changes without
//! keeping payloads, as a start
//! applies those of a data directory, and become a [`Plane`] if this host has to lead.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};

use bytes::Bytes;

use super::drive::Source;
use super::{Plane, PlaneConfig, Ports, StartError, Starting, first_id_number};
use crate::machine::linux::LinuxSocket;
use crate::queue::partitions::Partitions;
use crate::remote::{self, Hosts, Place, Remote};
use crate::replication::Proposer;
use crate::shard::{Begin, Destination, Known, Restored};
use crate::storage::archive::Archive;
use crate::storage::replicated::FORGET;

/// Changes with their partitions.
pub type Sections = Vec<(u16, Bytes)>;

/// What a shard needs to lead, with the shift of its clock. It gets another place if other hosts
/// lead partitions too.
type Lead = (Begin, i64, Option<Place<LinuxSocket>>);

/// Shards that apply changes and serve no clients. Dropping it stops them.
pub struct Standby {
    // Declared first, so that the shards end before the plane joins them.
    feeds: Vec<SyncSender<Sections>>,
    begins: Vec<Sender<Lead>>,
    starting: Starting,
    archive: Arc<Archive>,
}

/// What a shard needs to follow.
pub struct Feed {
    /// When the queues were created, in milliseconds since 1970.
    pub created_ms: u64,
    /// Ends when the shard has to lead or to stop.
    pub sections: Receiver<Sections>,
    /// Tells the shard to lead.
    pub begin: Receiver<Lead>,
    /// Keeps room for a checkpoint of the shard's queues.
    pub archive: Arc<Archive>,
}

impl Standby {
    /// Starts shards without queues. They do not accept connections before [`Standby::lead`].
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(
        config: &PlaneConfig,
        ports: Ports,
        (archive, created_ms): (Arc<Archive>, u64),
    ) -> Result<Self, StartError> {
        let starting = Starting::new(config, &ports)?;
        let mut standby = Self { feeds: Vec::new(), begins: Vec::new(), starting, archive };
        standby.starting.start_shards(config, ports, || {
            let ((feed, sections), (to, begin)) = (sync_channel(1), channel());
            standby.feeds.push(feed);
            standby.begins.push(to);
            Source::Leader(Feed { created_ms, sections, begin, archive: standby.archive.clone() })
        })?;
        standby.starting.await_shards(None)?;
        Ok(standby)
    }

    /// Passes changes to the shards of their partitions. Waits if a shard is behind.
    pub fn apply(&self, sections: Sections) {
        let mut by_shard = vec![Vec::new(); self.feeds.len()];
        for section in sections {
            by_shard[self.starting.plane.partitions.shard((section.0 & !FORGET).into())]
                .push(section);
        }
        for (feed, sections) in self.feeds.iter().zip(by_shard).filter(|(_, it)| !it.is_empty()) {
            // A shard ends before its feed only by a panic, which ends the process.
            let _ = feed.send(sections);
        }
    }

    /// Lets the shards drop the queues of some partitions.
    pub fn forget(&self, partitions: impl Iterator<Item = u16>) {
        self.apply(partitions.map(|partition| (partition | FORGET, Bytes::new())).collect());
    }

    /// Returns the number of partitions.
    pub fn partitions(&self) -> usize {
        self.plane().partitions.count()
    }

    /// Returns the plane that the shards will be. They read its commands when they lead.
    pub fn plane(&self) -> &Plane {
        &self.starting.plane
    }

    /// Lets the shards serve clients, and propose their changes to the cluster. Also returns what
    /// connects them with each of the other `hosts`.
    ///
    /// # Errors
    /// When a shard's thread was lost.
    pub fn lead(
        mut self,
        proposers: Vec<Proposer>,
        hosts: &Hosts,
    ) -> Result<(Plane, Vec<Remote>), StartError> {
        let restored = self.finish()?;
        let counts = Vec::from_iter(hosts.addresses.iter().map(Vec::len));
        let partitions = Partitions::across(self.partitions(), &counts);
        Ok(self.lead_as(restored, proposers, (hosts, partitions)))
    }

    /// Waits until the shards have applied all changes, and returns their summaries. They take no
    /// further ones.
    ///
    /// # Errors
    /// When a shard's thread was lost.
    pub fn finish(&mut self) -> Result<Vec<Restored>, StartError> {
        self.feeds.clear();
        self.starting.await_shards(None)
    }

    /// Like [`Standby::lead`], after [`Standby::finish`]. The summaries must cover all partitions.
    pub fn lead_as(
        self,
        mut restored: Vec<Restored>,
        proposers: Vec<Proposer>,
        (hosts, partitions): (&Hosts, Partitions),
    ) -> (Plane, Vec<Remote>) {
        let shift_ns = self.archive.folder().timeline().resume(restored.iter().map(Restored::time));
        let first_id_number = first_id_number();
        let (known, mut plane) = (Known::of_all(&mut restored), self.starting.plane);
        let (mut places, mut remotes) = (Vec::new().into_iter(), Vec::new());
        if hosts.addresses.len() > 1 || partitions.is_split() {
            let doorbells: Vec<_> = plane.shards.iter().map(|it| it.doorbell.clone()).collect();
            let all = remote::connect(hosts, partitions, (&doorbells, &plane.users));
            plane.stats = all.0[0].stats.clone();
            (places, remotes) = (all.0.into_iter(), all.1);
        }
        for ((begin, shard), proposer) in self.begins.iter().zip(&plane.shards).zip(proposers) {
            proposer.wake_with(shard.doorbell.clone());
            let destination =
                Destination::Cluster { proposer, first_id_number, archive: self.archive.clone() };
            // A shard that has ended meanwhile is reported when its thread is joined.
            let _ =
                begin.send((Begin { destination, known: known.clone() }, shift_ns, places.next()));
        }
        (plane, remotes)
    }
}
