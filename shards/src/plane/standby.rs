//! The shards of a host that follows the leader of a cluster. They apply its changes without
//! keeping payloads, as a start
//! applies those of a data directory, and become a [`Plane`] if this host has to lead.
//!
//! In a split cluster they stay empty, and get the [`GroupStores`] of a layout when it begins.

use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, Barrier};

use bytes::Bytes;

use super::drive::Source;
use super::{GroupStores, Plane, PlaneConfig, Ports, StartError, Starting, first_id_number};
use crate::machine::linux::LinuxSocket;
use crate::machine::parcel::Parcel;
use crate::queue::partitions::Partitions;
use crate::remote::{self, Hosts, Place, Remote};
use crate::replication::Proposer;
use crate::shard::{Begin, Destination, Known, Restored};
use crate::storage::archive::Archive;

/// Changes with their partitions.
pub type Sections = Vec<(u16, Bytes)>;

/// What a shard needs to lead.
pub struct Lead {
    pub begin: Begin,
    /// The shift of its clock.
    pub shift_ns: i64,
    /// Its place, if other hosts lead partitions too or the cluster is split.
    pub place: Option<Place<LinuxSocket>>,
    /// Its stores, if the cluster is split.
    pub(super) stores: Vec<Parcel>,
    /// No shard accepts a put before all have published their usage of quotas.
    pub(super) together: Arc<Barrier>,
}

/// Shards that apply changes and serve no clients. Dropping it stops them.
pub struct Standby {
    // Declared first, so that the shards end before the plane joins them.
    feeds: Vec<SyncSender<Sections>>,
    begins: Vec<Sender<Lead>>,
    starting: Starting,
    groups: Vec<GroupStores>,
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
        let mut standby =
            Self { feeds: Vec::new(), begins: Vec::new(), starting, groups: Vec::new(), archive };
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
            by_shard[self.starting.plane.partitions.shard(section.0.into())].push(section);
        }
        for (feed, sections) in self.feeds.iter().zip(by_shard).filter(|(_, it)| !it.is_empty()) {
            // A shard ends before its feed only by a panic, which ends the process.
            let _ = feed.send(sections);
        }
    }

    /// Adds the stores of a Raft group that the shards will lead.
    pub fn add_group(&mut self, stores: GroupStores) {
        self.groups.push(stores);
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
        let partitions = Partitions::across(self.partitions(), &hosts.shards);
        Ok(self.lead_as(restored, proposers, hosts, partitions))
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
        hosts: &Hosts,
        partitions: Partitions,
    ) -> (Plane, Vec<Remote>) {
        let shift_ns = self.archive.folder().timeline().resume(restored.iter().map(Restored::time));
        let first_id_number = first_id_number();
        let (known, mut plane) = (Known::of_all(&mut restored), self.starting.plane);
        let (mut places, mut remotes) = (Vec::new().into_iter(), Vec::new());
        if hosts.shards.len() > 1 || partitions.is_split() {
            let doorbells: Vec<_> = plane.shards.iter().map(|it| it.doorbell.clone()).collect();
            let all = remote::connect(hosts, partitions, &doorbells, &plane.users);
            all.1.iter().for_each(|remote| remote.inlet.assume(&known.held));
            plane.stats = all.0[0].stats.clone();
            (places, remotes) = (all.0.into_iter(), all.1);
        }
        let mut groups = Vec::from_iter(self.groups.into_iter().map(|it| it.parcels.into_iter()));
        let together = Arc::new(Barrier::new(self.begins.len()));
        for ((to, shard), proposer) in self.begins.iter().zip(&plane.shards).zip(proposers) {
            proposer.wake_with(shard.doorbell.clone());
            let destination =
                Destination::Cluster { proposer, first_id_number, archive: self.archive.clone() };
            let begin = Begin { destination, known: known.clone() };
            let stores = groups.iter_mut().filter_map(Iterator::next).collect();
            let (place, together) = (places.next(), together.clone());
            // A shard ends before this only by a panic, which ends the process.
            let _ = to.send(Lead { begin, shift_ns, place, stores, together });
        }
        (plane, remotes)
    }
}
