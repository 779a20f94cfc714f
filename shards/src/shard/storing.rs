//! Stores the changes of a shard's queues, and lets replies leave when the changes that they depend
//! on are safe.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use ringway_protocol::{Code, QueueId, Rejection};
use ringway_queue::limits::TIDY_NS;

use super::{Life, Shard, ShardConfig, read_clocks};
use crate::limits::{LOG_START_BYTES, QUIET_BYTES_MAX, RELEASED_BYTES_MIN};
use crate::path::operations::among::{Change, Part};
use crate::path::perform::Performer;
use crate::queue::ids::NS_PER_NUMBER;
use crate::queue::stores::{Bundle, Stores};
use crate::queue::{GroupsOfPart, Now, QuotaUse, Quotas, Store};
use crate::remote::Place;
use crate::replication::Proposer;
use crate::storage::StorageError;
use crate::storage::archive::{Archive, Shortage};
use crate::storage::loader::Loader;
use crate::storage::log::Log;
use crate::storage::recovery::{Progress, recover};
use crate::storage::replicated::add_section;
use crate::world::{Purpose, World};

/// Full followers report their room much less often than a shard turns. So steps, results and dead
/// letters get only this fraction of it for so long. Otherwise their payloads would take the room
/// of the next checkpoint, and only a checkpoint frees files.
const PORTIONS: usize = 32;
const PORTION_NS: u64 = 200_000_000;

const FULL: Rejection = Rejection::new(
    Code::ResourceExhausted,
    "the disk of the server is full: takes and acknowledgements are served, puts when it has room",
);
const MEMBER_FULL: Rejection = Rejection::new(
    Code::ResourceExhausted,
    "a disk of the cluster is full: puts need room, and other requests a majority that keeps up; \
     `ringway cluster ls` names its host",
);
const LOST: Rejection = Rejection::new(
    Code::ResourceExhausted,
    "files of the server's data directory were deleted, so a restart would lose puts: put back \
     those that its log names",
);
const BEHIND: Rejection =
    Rejection::new(Code::Overloaded, "the disk of the server is slower than the puts");

impl<W: World> Shard<W> {
    /// Notes which changes have reached the disk, or the disks of a majority.
    ///
    /// Their replies leave at once, so that clients send their next requests during this turn.
    pub(super) fn note_stored(&mut self) {
        let before = self.performer.stores.journal().committed();
        self.note_commits();
        if self.performer.stores.journal().committed() > before && self.start_sends() > 0 {
            self.world.submit();
        }
    }

    fn note_commits(&mut self) {
        if let Some(proposer) = &mut self.proposer {
            let (now_ns, syncs) = (self.performer.now.ns, &self.performer.stats().syncs);
            let on_commit = |proposed_ns| syncs.add(now_ns.saturating_sub(proposed_ns));
            proposer.note_committed(&self.performer.stores, on_commit);
        }
        if self.must_hand_over() {
            self.stop();
            // Puts that have already arrived are still stored, because clients would not repeat a
            // refused put.
            self.performer.draining = false;
        }
        let Self { log: Some(log), performer, world, completions, .. } = self else { return };
        let is_of_disk = |purpose| purpose == Some(Purpose::Disk);
        let stored = completions.iter().filter(|it| is_of_disk(it.token.purpose()));
        for completion in stored {
            if let Some(position) = log.completed(completion.result, world, performer.now.ns) {
                performer.stores.journal().commit(position);
            }
            let stats = performer.stats();
            log.take_sync().into_iter().for_each(|took_ns| stats.syncs.add(took_ns));
            stats.stored_bytes.set(log.written_bytes());
        }
    }

    /// Passes the changes of this turn to the cluster or to the log. The log starts a write unless
    /// one is in progress. If the shard has neither, replies may be sent at once.
    pub(super) fn commit(&mut self) {
        self.work += usize::from(self.performer.stores.put_failure_jobs(self.performer.now));
        if let Some(proposer) = &mut self.proposer {
            if let Some(sections) =
                self.performer.bindings.unproposed.as_mut().filter(|it| !it.is_empty())
            {
                proposer.add_bindings(std::mem::take(sections));
            }
            proposer.propose(self.config.shard, &mut self.performer.stores, || self.world.now_ns());
            let Some(loader) = &self.loader else { return };
            report_sizes(loader.archive(), &mut self.performer.stores);
            limit_by_cluster(&mut self.performer, proposer, loader.archive());
            self.handoffs.note_renames(self.performer.stats().renames.get());
            return;
        }
        let Self { log: Some(log), performer, world, .. } = self else {
            let journal = self.performer.stores.journal();
            return journal.commit(journal.appended());
        };
        report_sizes(log.archive(), &mut performer.stores);
        log.gather(&mut performer.stores, || world.now_ns());
        if self.life >= Life::Stopping {
            log.hurry();
        }
        log.advance(world, performer.now.ns);
        performer.not_stored =
            refusal(log.is_full().then_some(FULL), log.archive().lacks_files(), log.is_behind());
        performer.shortage = log.archive().shortage(log.waiting_bytes());
        let room = log.archive().moved_bytes_max().map(|it| it.saturating_sub(log.waiting_bytes()));
        performer.stores.journal().set_room(room);
    }

    /// Returns true if the disk has no room for puts; in a cluster, the disks of a majority.
    pub(super) fn is_disk_full(&self) -> bool {
        let is_full = self.log.as_ref().is_some_and(Log::is_full)
            || self.proposer.as_ref().is_some_and(|proposer| proposer.is_full());
        is_full && !self.lacks_files()
    }

    /// Returns by how many bytes the state of all shards may grow, so that checkpoints still fit.
    pub fn checkpoint_room_bytes(&self) -> u64 {
        let Some(archive) = self.loader.as_ref().map(|it| it.archive()) else { return u64::MAX };
        let Some(proposer) = &self.proposer else { return archive.checkpoint_room_bytes() };
        let own = written_by(proposer, archive).map(Archive::checkpoint_room_bytes);
        own.fold(proposer.checkpoint_room_bytes(archive).unwrap_or(u64::MAX), u64::min)
    }

    pub(super) fn lacks_files(&self) -> bool {
        self.loader.as_ref().is_some_and(|loader| loader.archive().lacks_files())
    }

    /// Returns true if the shard has to stop, because another host of the cluster will lead.
    #[inline]
    pub(super) fn must_hand_over(&self) -> bool {
        self.proposer.as_ref().is_some_and(|it| it.must_stop()) && self.life < Life::Stopping
    }
}

/// Reports the sizes of the states that this turn may have changed.
#[inline]
fn report_sizes(archive: &Archive, stores: &mut Stores) {
    stores.active_partitions_mut().for_each(|(partition, it)| archive.note_state(partition, it));
}

/// Returns the archives that get the changes of queues: that of the host, or those of its groups.
fn written_by<'a>(proposer: &'a Proposer, host: &'a Archive) -> impl Iterator<Item = &'a Archive> {
    let groups = proposer.archives();
    groups.iter().map(|(_, archive)| &**archive).chain(groups.is_empty().then_some(host))
}

/// Decides for which requests the disks of a cluster have room.
fn limit_by_cluster(performer: &mut Performer, proposer: &Proposer, host: &Archive) {
    let (is_full, waiting) = (proposer.is_full(), proposer.waiting_bytes());
    // The leader learns of a full disk only with its next tick.
    let outruns_disk = waiting as u64 >= host.log_room_bytes(false) / 2 / host.shards() as u64;
    let is_behind = proposer.is_behind() || outruns_disk;
    performer.not_stored = refusal(is_full.then_some(MEMBER_FULL), host.lacks_files(), is_behind);
    let (mut room, mut shortage, mut portion) = (host.moved_bytes_max(), Shortage::Nothing, None);
    if is_full {
        // Of the other hosts, only the room for the state is known.
        let reported = proposer.checkpoint_room_bytes(host);
        let shared = reported.unwrap_or(u64::MAX).saturating_sub(LOG_START_BYTES / 2) as usize;
        portion = reported.map(|_| shared.div_ceil(PORTIONS * host.shards()));
        room = [if host.is_full() { shared } else { 0 }, shared];
        shortage = if shared <= waiting { Shortage::Growth } else { shortage };
        for archive in written_by(proposer, host) {
            let [copies, answers] = archive.moved_bytes_max();
            room = [room[0].min(copies), room[1].min(answers)];
            shortage = shortage.max(archive.shortage(waiting));
        }
    }
    performer.shortage = shortage;
    let room = room.map(|bytes| bytes.saturating_sub(waiting).min(portion.unwrap_or(usize::MAX)));
    let is_portioned = portion.is_some() && room[1] > 0;
    if !is_portioned || performer.now.ns >= performer.room.portion_ends_ns {
        performer.stores.journal().set_room(room);
        performer.room.portion_ends_ns =
            if is_portioned { performer.now.ns + PORTION_NS } else { 0 };
    }
}

/// Returns why no further messages can be stored.
fn refusal(full: Option<Rejection>, lacks_files: bool, is_behind: bool) -> Option<Rejection> {
    full.map(|full| if lacks_files { LOST } else { full }).or(is_behind.then_some(BEHIND))
}

/// Restores the queues of a shard from the data directory, or from the leader of a cluster.
impl<W: World> Shard<W> {
    /// Restores the queues of this shard's partitions.
    ///
    /// # Errors
    /// See [`StorageError`].
    pub fn restore(
        &mut self,
        archive: &Archive,
        progress: &Progress,
    ) -> Result<Restored, StorageError> {
        let stores = &mut self.performer.stores;
        let last = recover(archive, self.config.shard, stores, progress)?;
        Ok(Restored { last, ..self.restored(archive.folder().created_ms()) })
    }

    /// Applies the changes of a cluster's log, each with its partition, and keeps no payloads. The
    /// queues were created at `created_ms`.
    pub fn follow(
        &mut self,
        sections: impl Iterator<Item = (u16, Bytes)>,
        created_ms: u64,
    ) -> Restored {
        self.performer.stores.iter_mut().for_each(Store::stand_by);
        self.apply_sections(None, sections);
        self.performer.stores.iter_mut().for_each(|store| _ = store.tidy_following());
        self.restored(created_ms)
    }

    /// Like [`Shard::follow`], until the channel ends. Tells the archive of the host how large the
    /// states are, and gives back spare memory some time after a change.
    pub(crate) fn follow_for(
        &mut self,
        archive: &Archive,
        sections: &Receiver<Vec<(u16, Bytes)>>,
        created_ms: u64,
    ) -> Restored {
        self.performer.stores.iter_mut().for_each(Store::stand_by);
        let mut tidying = Tidying::default();
        loop {
            match sections.recv_timeout(tidying.pause(self.world.now_ns())) {
                Ok(new) => {
                    tidying.note(&new, self.world.now_ns());
                    self.apply_sections(Some(archive), new.into_iter());
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return self.restored(created_ms),
            }
            let tidy = || self.performer.stores.iter_mut().map(Store::tidy_following).sum();
            if tidying.run_if_due(self.world.now_ns(), tidy) {
                self.world.release_free_memory();
            }
        }
    }

    fn apply_sections(
        &mut self,
        archive: Option<&Archive>,
        sections: impl Iterator<Item = (u16, Bytes)>,
    ) {
        for (partition, changes) in sections {
            let store = self.performer.stores.at(partition.into());
            store.apply(&changes).expect("the leader has made these changes to the same state");
            store.follow_accounts();
            archive.iter().for_each(|archive| archive.note_state(partition.into(), store));
        }
    }

    /// Summarizes the changes that this shard has applied, for the start of all shards.
    pub fn restored(&mut self, created_ms: u64) -> Restored {
        self.performer.data_created_ms = Some(created_ms);
        Restored::of(
            self.performer.stores.iter(),
            self.config.first_id_number,
            self.config.quotas.as_ref(),
        )
    }

    /// Turns the shard into a shard of a plane that spans several hosts. It keeps the queues of the
    /// partitions that it runs in that plane, and has no gateway yet. Also returns the other ones.
    pub(crate) fn moved_to(self, place: Place<W::Socket>) -> (Self, Bundle) {
        let Self { world, config, performer, lanes, .. } = self;
        let Place { partitions, handoffs, stats } = place;
        let (before, number) = (config.shard, handoffs.local().start + config.shard);
        stats[number].cpu.set(performer.stats().cpu.get());
        let config = ShardConfig { shard: number, partitions, ..config };
        let mut shard = Self::new(config, world, handoffs, stats);
        let rest = shard.performer.stores.adopt(number, performer.stores, before);
        (shard.lanes, shard.performer.data_created_ms) = (lanes, performer.data_created_ms);
        (shard, rest)
    }

    /// Begins to serve the restored queues, and stores their changes.
    pub fn begin_to_serve(&mut self, begin: Begin) {
        self.performer.now = read_clocks(&mut self.world);
        self.performer.started_ms = self.performer.now.ms();
        let archive = match begin.destination {
            Destination::Log(log) => {
                self.performer.stores.iter_mut().for_each(Store::join_series);
                self.log.insert(*log).archive().clone()
            }
            Destination::Cluster { mut proposer, first_id_number, archive } => {
                // The journal has to know of old readers before the first change.
                proposer.note_committed(&self.performer.stores, |_| {});
                self.proposer = Some(Box::new(proposer));
                self.config.first_id_number = first_id_number;
                archive
            }
        };
        let groups = self.proposer.iter().flat_map(|it| it.archives()).map(|(_, it)| it);
        self.performer.archives = groups.chain([&archive]).map(Arc::downgrade).collect();
        let loader = self.loader.insert(Box::new(Loader::new(archive, &mut self.performer.stores)));
        let partitions = self.performer.stores.partitions();
        self.proposer.iter().for_each(|it| loader.add_groups(it.archives(), partitions));
        self.performer.cache = Some(loader.cache().clone());
        let now = self.performer.now;
        // The wall clock, from which the configured number comes, may have been set back.
        let number = self.config.first_id_number.max(now.ns / NS_PER_NUMBER);
        self.config.first_id_number = number;
        let since_boot = now.wall_ms.saturating_sub(self.world.uptime_ms())..=now.wall_ms;
        let last = self.performer.stores.iter().map(Store::time).max_by_key(|time| time.ns);
        let archives = self.performer.archives.iter().filter_map(Weak::upgrade);
        let restored_ms = archives.map(|it| it.folder().restored_ms()).max().unwrap_or(0);
        // Taking over builds the indexes, as far as they have room.
        self.config.budget.headroom().set_used(self.world.memory_bytes());
        let stores = self.performer.stores.iter();
        let are_of_backup = Vec::from_iter(stores.map(|it| it.time().wall_ms < restored_ms));
        self.performer.stores.iter_mut().for_each(|store| {
            store.tell_time(now);
            if store.has_served() {
                store.lead_again()
            } else {
                store.lead()
            }
            store.count_all_as_used(now);
            store.continue_ids_at(number);
            store.publish_usage();
        });
        if partitions.is_split() && self.config.shard == 0 {
            // The first proposal has all bindings, so it is needed even if there are none.
            add_section(self.performer.bindings.unproposed.insert(Vec::new()), 0, |_| ());
            self.performer.stores.journal().append();
        }
        for change in &begin.known.changes {
            let change = Change::decode(change).expect("this process has encoded it");
            change.apply(&mut self.performer);
        }
        self.performer.stores.iter_mut().for_each(Store::record_changes);
        // A cluster syncs all changes.
        if self.log.is_some() && !last.is_some_and(|time| since_boot.contains(&time.wall_ms)) {
            self.performer.stores.iter_mut().for_each(Store::skip_unsynced_sequences);
        }
        let stores = self.performer.stores.iter_mut().zip(are_of_backup);
        stores.filter(|it| it.1).for_each(|(store, _)| store.skip_sequences_after_backup());
        self.mend_spread_queues(&begin.known);
        // Other hosts would not do the same for their parts. A recovered host is alone at first.
        if restored_ms > 0 && self.handoffs.local().len() == partitions.shards() {
            let stores = self.performer.stores.iter_mut();
            stores.for_each(|store| store.skip_groups_after_backup(restored_ms));
        }
        self.performer.resume_workflows();
        self.performer.update_queue_count();
    }
}

/// Decides when stores that follow give back spare memory: some time after a change.
#[derive(Debug, Default)]
pub(crate) struct Tidying {
    due_ns: Option<u64>,
    /// The bytes of the changes since the last time.
    bytes: u64,
    was_busy: bool,
}

impl Tidying {
    pub fn note(&mut self, sections: &[(u16, Bytes)], now_ns: u64) {
        self.bytes += sections.iter().map(|(_, changes)| changes.len() as u64).sum::<u64>();
        self.due_ns.get_or_insert(now_ns + TIDY_NS);
    }

    /// Returns the time until it is due.
    pub fn pause(&self, now_ns: u64) -> Duration {
        self.due_ns.map_or(Duration::MAX, |ns| Duration::from_nanos(ns.saturating_sub(now_ns)))
    }

    /// `tidy` returns the freed bytes. Returns true if the allocator should release free memory.
    pub fn run_if_due(&mut self, now_ns: u64, tidy: impl FnOnce() -> u64) -> bool {
        if self.due_ns.is_none_or(|due_ns| now_ns < due_ns) {
            return false;
        }
        let has_freed = tidy() > RELEASED_BYTES_MIN;
        let is_busy = std::mem::take(&mut self.bytes) > QUIET_BYTES_MAX;
        self.due_ns = is_busy.then_some(now_ns + TIDY_NS);
        std::mem::replace(&mut self.was_busy, is_busy) && !is_busy || has_freed
    }
}

/// The summary of a shard's restored queues.
#[derive(Debug, Default)]
pub struct Restored {
    /// The index of the last entry of each partition.
    pub last: Vec<(u16, u64)>,
    /// The facts about these queues that every shard needs.
    pub known: Known,
    /// The last time that was stored, in nanoseconds of the monotonic clock.
    pub time_ns: u64,
    /// The wall clock at that time.
    pub wall_ms: u64,
}

impl Restored {
    /// Summarizes some stores. `id_number` is that of [`Known`].
    pub(crate) fn of<'a>(
        stores: impl Iterator<Item = &'a Store>,
        id_number: u64,
        quotas: Option<&Quotas>,
    ) -> Self {
        let (mut known, mut time) = (Known { id_number, ..Known::default() }, Now::default());
        for store in stores {
            time = std::cmp::max_by_key(time, store.time(), |time| time.ns);
            known.used.extend(store.used_partition());
            known.held.extend(quotas.into_iter().flat_map(|it| store.use_of(it)));
            let mut parts = store.further_parts();
            for (queue, all) in store.all_known_to_plane() {
                for (pattern, number) in &all.patterns {
                    let change = Change::Bind { number: *number, queue, pattern };
                    known.changes.push(change.encode());
                }
                if let Some((order, parts_of_queue)) = &all.spread {
                    let ids = parts_of_queue.iter().flat_map(|part| part.to_le_bytes());
                    let ids: Vec<u8> = ids.collect();
                    known.changes.push(Change::Spread { order: *order, parts: &ids }.encode());
                    parts.push(queue);
                }
            }
            let facts =
                |it| Some((it, (store.groups_of_part(it).ok()?, Part::describe(store, it).ok()?)));
            known.parts.extend(parts.into_iter().filter_map(facts));
        }
        Self { last: Vec::new(), known, time_ns: time.ns, wall_ms: time.wall_ms }
    }

    pub(crate) fn time(&self) -> Now {
        Now { ns: self.time_ns, wall_ms: self.wall_ms }
    }
}

/// The facts about the queues of other shards that every shard needs.
#[derive(Debug, Default)]
pub struct Known {
    /// The bindings and spread queues, as encoded changes.
    pub changes: Vec<Vec<u8>>,
    /// The groups of each part of a spread queue, and the request that would declare it.
    pub parts: BTreeMap<QueueId, (GroupsOfPart, Vec<u8>)>,
    /// The partitions that have ever had a queue.
    pub used: BTreeSet<u8>,
    /// What the partitions hold under quotas. It counts until their hosts report newer figures.
    pub held: Vec<QuotaUse>,
    /// The first number in the ids of parts that replace lost ones; 0 if `used` is incomplete.
    pub id_number: u64,
}

impl Known {
    /// Merges the facts of all shards.
    pub fn of_all(restored: &mut [Restored]) -> Arc<Self> {
        let id_number = restored.iter().map(|it| it.known.id_number).min().unwrap_or(0);
        let mut all = Self { id_number, ..Self::default() };
        for known in restored.iter_mut().map(|restored| &mut restored.known) {
            all.changes.append(&mut known.changes);
            all.parts.append(&mut known.parts);
            all.used.append(&mut known.used);
            all.held.append(&mut known.held);
        }
        Arc::new(all)
    }

    /// Returns true if a partition has never had a queue, so none was deleted there.
    pub(super) fn was_never_used(&self, partition: usize) -> bool {
        self.id_number > 0 && !self.used.contains(&(partition as u8))
    }
}

/// The data with which a shard starts to serve, after all shards have restored their queues.
pub struct Begin {
    /// Where the shard stores its changes from now on.
    pub destination: Destination,
    /// The merged facts of all shards.
    pub known: Arc<Known>,
}

/// Where a shard stores its changes.
pub enum Destination {
    /// In its own log.
    Log(Box<Log>),
    /// In the logs of a majority of the hosts.
    Cluster {
        /// Passes the changes to the cluster.
        proposer: Proposer,
        /// The first number for ids, which is above those of earlier leaders.
        first_id_number: u64,
        /// Knows where this host has stored the payloads.
        archive: Arc<Archive>,
    },
}
