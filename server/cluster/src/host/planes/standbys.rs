//! The standbys of a host. That of each Raft group has a thread, so a restore delays neither a
//! layout nor another group.
//!
//! The standby of group 0 consists of shards. That of a further group has only stores, and *spare*
//! shards wait to run those of the next layout.

use super::Planes;
use crate::checkpoint::Checkpoint;
use crate::entries::Payload;
use crate::host::nodes::Nodes;
use crate::host::spawn;
use crate::jobs::Done;
use crate::limits::TICK;
use crate::roster::Roster;
use ringway_shards::plane::{GroupStores, Standby, StartError};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const RESTORED: &str = "the group was restored, and no layout has its stores";

/// Work for the thread of a group. The numbers are those of the node's orders.
pub enum Task {
    Restore(u64, Arc<Checkpoint>),
    Apply(u64, Vec<Payload>),
    /// For group 0 of a split cluster, whose own standby is not needed any more.
    StartSpare(Box<Roster>),
    Close,
}

/// The ends of the thread that begins and ends layouts.
pub struct Standbys {
    host: Arc<Host>,
    threads: BTreeMap<u8, (Sender<Task>, Shelf)>,
}

/// The stores of a further group, unless a layout has them. A node makes an offer only after its
/// last task, so a layout does not wait for this lock.
type Shelf = Arc<Mutex<Option<GroupStores>>>;

/// What all threads use.
struct Host {
    planes: Arc<Planes>,
    nodes: Nodes,
    /// The standby of group 0.
    whole: Mutex<Option<Standby>>,
    spare: Mutex<Option<Standby>>,
}

impl Standbys {
    pub fn new(planes: Arc<Planes>, nodes: Nodes) -> Self {
        let (whole, spare, threads) = Default::default();
        Self { host: Arc::new(Host { planes, nodes, whole, spare }), threads }
    }

    /// Passes a task to the thread of a group, which answers the node.
    pub fn order(&mut self, group: u8, task: Task) -> io::Result<()> {
        if let Task::Restore(_, checkpoint) = &task
            && group > 0
            && self.threads.keys().all(|group| *group == 0)
        {
            self.order(0, Task::StartSpare(Box::new(checkpoint.roster.clone())))?;
        }
        let (to, _) = match self.threads.entry(group) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let ((to, tasks), shelf, host) = (channel(), Shelf::default(), self.host.clone());
                let follower = Follower { host, group, shelf: shelf.clone(), threads_max: 1 };
                spawn(&format!("standby-{group}"), move || follower.run(&tasks))?;
                new.insert((to, shelf))
            }
        };
        // A thread that fails ends the process.
        let _ = to.send(task);
        Ok(())
    }

    /// Lets the thread of a further group drop its stores, and end.
    pub fn close(&mut self, group: u8) -> io::Result<()> {
        self.order(group, Task::Close)?;
        self.threads.remove(&group);
        Ok(())
    }

    /// Takes the stores that a further group has offered.
    pub fn take(&self, group: u8) -> GroupStores {
        lock(&self.threads[&group].1).take().expect(RESTORED)
    }

    /// Keeps them for its next offer.
    pub fn keep(&self, group: u8, stores: GroupStores) {
        let before = lock(&self.threads[&group].1).replace(stores);
        assert!(before.is_none(), "a group with kept stores has no standby");
    }

    /// Takes the standby of group 0.
    pub fn take_whole(&self) -> Standby {
        lock(&self.host.whole).take().expect(RESTORED)
    }

    /// Takes the spare shards, or starts some.
    pub fn take_spare(&self, roster: &Roster) -> Result<Standby, StartError> {
        let mut spare = lock(&self.host.spare);
        spare.take().map_or_else(|| self.host.start_spare(roster), Ok)
    }
}

impl Host {
    fn start_spare(&self, roster: &Roster) -> Result<Standby, StartError> {
        let mut shards = self.planes.start_standby(roster)?;
        shards.finish()?;
        Ok(shards)
    }

    fn prepare_spare(&self, roster: &Roster) {
        drop(lock(&self.whole).take());
        // The clients that have waited for a layout get the CPUs first.
        std::thread::sleep(TICK);
        let mut spare = lock(&self.spare);
        if spare.is_none() {
            let failed = |why: &_| log::warn!("the next layout has to start its shards: {why}");
            *spare = self.start_spare(roster).inspect_err(failed).ok();
        }
    }

    /// Returns false if no shards can be started beside those that lead. If that ended the process,
    /// a balanced cluster would lose all its hosts.
    fn restore_whole(&self, checkpoint: &Checkpoint) -> Result<bool, StartError> {
        let mut whole = lock(&self.whole);
        // The old shards free their memory first.
        *whole = None;
        let leads = self.planes.current().leading.is_some();
        let shards = match self.planes.start_standby(&checkpoint.roster) {
            Err(error) if leads => {
                log::error!("no standby can run beside the shards that lead: {error}");
                return Ok(false);
            }
            started => whole.insert(started?),
        };
        for section in checkpoint.sections() {
            shards.apply(vec![section?]);
        }
        Ok(true)
    }
}

/// The thread of one group.
struct Follower {
    host: Arc<Host>,
    group: u8,
    shelf: Shelf,
    /// How many threads may apply its changes. All groups together get one for each shard.
    threads_max: usize,
}

impl Follower {
    fn run(mut self, tasks: &Receiver<Task>) -> Result<(), StartError> {
        loop {
            let pause = lock(&self.shelf).as_mut().map_or(Duration::MAX, GroupStores::tidy);
            match tasks.recv_timeout(pause) {
                Ok(task) => self.carry_out(task)?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    fn carry_out(&mut self, task: Task) -> Result<(), StartError> {
        let (host, group) = (self.host.clone(), self.group);
        match task {
            Task::Restore(number, checkpoint) if group == 0 => {
                let is_restored = host.restore_whole(&checkpoint)?;
                let done = if is_restored { Done::Applied } else { Done::NotRestored };
                host.nodes.answer(0, done(number));
            }
            Task::Restore(number, checkpoint) => {
                self.restore(&checkpoint)?;
                host.nodes.answer(group, Done::Applied(number));
            }
            Task::Apply(number, entries) => {
                self.apply(entries)?;
                host.nodes.answer(group, Done::Applied(number));
            }
            Task::StartSpare(roster) => host.prepare_spare(&roster),
            Task::Close => {
                lock(&self.shelf).take().into_iter().for_each(GroupStores::give_up);
                host.nodes.answer(0, Done::Closed(group));
            }
        }
        Ok(())
    }

    fn restore(&mut self, checkpoint: &Checkpoint) -> Result<(), StartError> {
        let (planes, mut shelf) = (&self.host.planes, lock(&self.shelf));
        // The old stores free their memory first.
        shelf.take().into_iter().for_each(GroupStores::give_up);
        let split = checkpoint.roster.split.as_ref().expect("a further group is part of a split");
        let config = planes.config_for(&checkpoint.roster);
        let partitions = Vec::from_iter(split.partitions(self.group));
        let stores = shelf.insert(GroupStores::following(&config, &partitions));
        for section in checkpoint.sections() {
            stores.apply(&vec![section?], &planes.archive, 1);
        }
        self.threads_max = config.shards.div_ceil(split.count().into());
        Ok(())
    }

    fn apply(&self, entries: Vec<Payload>) -> Result<(), StartError> {
        let mut sections = Vec::new();
        for entry in entries {
            sections.append(&mut entry.sections()?);
        }
        if self.group == 0 {
            lock(&self.host.whole).as_ref().expect(RESTORED).apply(sections);
        } else {
            let archive = &self.host.planes.archive;
            lock(&self.shelf).as_mut().expect(RESTORED).apply(&sections, archive, self.threads_max);
        }
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
