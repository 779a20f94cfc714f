//! The shards of a host that follows the leader of a cluster. They apply its changes without
//! keeping payloads, as a start
//! applies those of a data directory, and become a [`Plane`] if this host has to lead.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};

use bytes::Bytes;

use super::drive::Source;
use super::{Plane, PlaneConfig, Ports, StartError, Starting, first_id_number};
use crate::machine::clock;
use crate::machine::linux::LinuxSocket;
use crate::queue::ids::NS_PER_NUMBER;
use crate::remote::{self, Hosts, Place, Remote};
use crate::replication::Proposer;
use crate::shard::{Begin, Destination, Known};
use crate::storage::archive::Archive;

/// Changes with their partitions.
pub type Sections = Vec<(u16, Bytes)>;

/// What a shard needs to lead. It gets another place if other hosts lead partitions too.
type Lead = (Begin, Option<Place<LinuxSocket>>);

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
            Source::Leader(Feed { created_ms, sections, begin })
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
        self.feeds.clear();
        let mut restored = self.starting.await_shards(None)?;
        // The clock of this host may be behind that of the last leader.
        clock::continue_from(restored.iter().map(|restored| restored.time_ns).max().unwrap_or(0));
        let first_id_number = first_id_number().max(clock::monotonic_ns() / NS_PER_NUMBER);
        let (known, mut plane) = (Known::of_all(&mut restored), self.starting.plane);
        let (mut places, mut remotes) = (Vec::new().into_iter(), Vec::new());
        if hosts.addresses.len() > 1 {
            let doorbells: Vec<_> = plane.shards.iter().map(|it| it.doorbell.clone()).collect();
            let all = remote::connect(hosts, plane.partitions.count(), (&doorbells, &plane.users));
            plane.stats = all.0[0].stats.clone();
            (places, remotes) = (all.0.into_iter(), all.1);
        }
        for ((begin, shard), proposer) in self.begins.iter().zip(&plane.shards).zip(proposers) {
            proposer.wake_with(shard.doorbell.clone());
            let destination =
                Destination::Cluster { proposer, first_id_number, archive: self.archive.clone() };
            // A shard that has ended meanwhile is reported when its thread is joined.
            let _ = begin.send((Begin { destination, known: known.clone() }, places.next()));
        }
        Ok((plane, remotes))
    }
}
