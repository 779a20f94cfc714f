//! Salvages a partition, again and again until a server could start with the result.
//!
//! A store is useless after a panic. So a change at which it panics is left out of the next
//! attempt. If no single change is to blame, or a queue has many such changes, that queue is left
//! out. The other queues are saved either way.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;

use ringway_protocol::QueueId;

use super::remains::Entry;
use crate::machine::panics;
use crate::queue::cache::StoredRun;
use crate::queue::partitions::Partitions;
use crate::queue::{Loss, Omissions, Salvage, Store, StoreConfig};
use crate::storage::checkpoint::offset_in;
use crate::storage::inspect::Damage;
use crate::storage::places::Places;
use crate::storage::recovery::{apply, try_to_lead};
use crate::storage::{StorageError, Unfit};

/// Maximum number of changes of one queue that are left out. Each costs another attempt.
const OMITTED_CHANGES_MAX: u32 = 16;

/// A partition as far as it is intact.
pub(super) struct Salvaged {
    pub store: Store,
    pub places: Places,
    pub losses: Vec<Loss>,
    pub damages: Vec<Damage>,
    pub has_lost_changes: bool,
}

/// The partition that is salvaged, and the directory that has it.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub config: StoreConfig,
    pub partitions: Partitions,
    pub folder: &'a Path,
}

/// Gives an attempt the intact changes. It has to give the same ones to each attempt.
type Feed<'a> = &'a dyn Fn(&mut Attempt) -> Result<(), StorageError>;

/// A salvage that is under way.
pub(super) struct Attempt {
    pub salvage: Salvage,
    pub places: Places,
    damages: Vec<Damage>,
    has_lost_changes: bool,
    /// The valid entry that was begun last.
    entry: Option<Entry>,
}

/// Why an attempt has no result.
struct Fault {
    why: Unfit,
    /// The entry, the number and the queue of the change that was being applied.
    change: Option<(Entry, u64, Option<QueueId>)>,
    /// The queues at that time.
    queues: Vec<QueueId>,
}

impl Subject<'_> {
    /// Returns all that can be served of the changes that `feed` applies.
    pub fn salvage(self, feed: Feed<'_>) -> Result<Salvaged, StorageError> {
        let (mut omissions, mut damages) = (Omissions::default(), Vec::new());
        let mut counts = BTreeMap::new();
        loop {
            let Fault { why, change, queues } = match self.attempt(&omissions, feed)? {
                Err(fault) => fault,
                Ok(mut salvaged) => {
                    salvaged.has_lost_changes |= !omissions.changes.is_empty();
                    salvaged.damages.append(&mut damages);
                    return Ok(salvaged);
                }
            };
            match change {
                Some((entry, number, queue)) if omissions.changes.insert(number) => {
                    damages.push(unfit(&entry, why));
                    let count = counts.entry(queue).and_modify(|it| *it += 1).or_insert(1);
                    omissions.queues.extend(queue.filter(|_| *count > OMITTED_CHANGES_MAX));
                }
                _ => {
                    let partition = self.config.partition;
                    let what = format!("a queue of partition {partition} cannot be served: {why}");
                    let Some(queue) = self.find_culprit(&omissions, queues, feed)? else {
                        return Err(StorageError::at(self.folder)(io::Error::other(what)));
                    };
                    omissions.queues.insert(queue);
                    damages.push(Damage { path: self.folder.to_owned(), offset: 0, what });
                }
            }
        }
    }

    /// Returns the first of the queues with which an attempt fails. It does with all of them.
    fn find_culprit(
        self,
        omissions: &Omissions,
        mut queues: Vec<QueueId>,
        feed: Feed<'_>,
    ) -> Result<Option<QueueId>, StorageError> {
        queues.retain(|queue| !omissions.queues.contains(queue));
        // Bounds of the smallest number of the first queues with which it fails.
        let (mut low, mut high) = (0, queues.len());
        while low < high {
            let (kept, mut omissions) = (low.midpoint(high), omissions.clone());
            omissions.queues.extend(&queues[kept..]);
            match self.attempt(&omissions, feed)? {
                Ok(_) => low = kept + 1,
                Err(_) => high = kept,
            }
        }
        Ok(queues[..low].last().copied())
    }

    fn attempt(
        self,
        omissions: &Omissions,
        feed: Feed<'_>,
    ) -> Result<Result<Salvaged, Fault>, StorageError> {
        let salvage = Salvage::new(self.config, self.partitions).without(omissions.clone());
        let (places, damages) = Default::default();
        let mut attempt =
            Attempt { salvage, places, damages, has_lost_changes: false, entry: None };
        let fed = panics::catch(|| feed(&mut attempt));
        let queues = attempt.salvage.queue_ids();
        let (why, change) = match fed {
            Err(panic) => {
                let change = attempt.entry.zip(attempt.salvage.unfinished());
                (panic.into(), change.map(|(entry, (number, queue))| (entry, number, queue)))
            }
            Ok(fed) => match fed.map(|()| panics::catch(|| attempt.finish(self.config)))? {
                Ok(Ok(salvaged)) => return Ok(Ok(salvaged)),
                Ok(Err(why)) => (why, None),
                Err(panic) => (panic.into(), None),
            },
        };
        Ok(Err(Fault { why, change, queues }))
    }
}

impl Attempt {
    /// Applies an entry, or notes its loss.
    pub fn apply(&mut self, entry: &Entry) -> Result<(), StorageError> {
        let changes = entry.read()?;
        if !entry.is_valid {
            self.salvage.note_loss(&changes);
            return Ok(());
        }
        self.entry = Some(entry.clone());
        let refused = self.salvage.apply(&changes, |payload| {
            let offset = entry.start() + offset_in(&changes, payload.bytes);
            self.places.add(payload, (&entry.file, offset));
        });
        self.has_lost_changes |= refused.is_some();
        self.damages.extend(refused.map(|why| unfit(entry, why.into())));
        Ok(())
    }

    /// Applies the entries after the index `last`.
    pub fn replay(&mut self, mut last: u64, entries: &[Entry]) -> Result<(), StorageError> {
        for entry in entries {
            if entry.header.index <= last {
                continue;
            }
            if entry.is_valid
                && entry.header.index > std::mem::replace(&mut last, entry.header.index) + 1
            {
                self.has_lost_changes = true;
                self.salvage.note_loss(&[]);
            }
            self.has_lost_changes |= !entry.is_valid;
            self.apply(entry)?;
        }
        Ok(())
    }

    /// Restores the messages that have a place, although the checkpoint's changes for them are
    /// damaged.
    pub fn hold_unnamed(&mut self, wall_ms: u64) {
        let mut bytes = Vec::new();
        for (key, extent) in self.places.after(None) {
            for block in extent.blocks() {
                let run = StoredRun { key, first: block.first, count: block.count };
                if self.salvage.lacks(run) && block.unreadable_blocks(&mut bytes).is_empty() {
                    self.salvage.hold(run, &bytes, wall_ms);
                }
            }
        }
    }

    /// Verifies the payloads that are needed, and that a start accepts the state.
    fn finish(self, config: StoreConfig) -> Result<Salvaged, Unfit> {
        let Self { salvage, places, mut damages, has_lost_changes, .. } = self;
        let (store, losses) = salvage.finish(&mut |run| check(&places, run, &mut damages));
        if store.queues() > 0 {
            let (mut started, mut outcome) = (Store::new(config), Ok(()));
            started.keep_outlines();
            let written = store.write_state(&mut |changes| {
                outcome = apply(&mut started, changes);
                outcome.as_ref().map_or(Err(io::ErrorKind::InvalidData.into()), |()| Ok(()))
            });
            outcome?;
            written.expect("only applying can fail");
            try_to_lead(started)?;
        }
        Ok(Salvaged { store, places, losses, damages, has_lost_changes })
    }
}

fn unfit(entry: &Entry, why: Unfit) -> Damage {
    StorageError::unfit(&entry.file.stored.path, entry.offset, why).into()
}

/// Returns the positions of a run that cannot be read, and adds the places to `damages`.
fn check(places: &Places, run: StoredRun, damages: &mut Vec<Damage>) -> Vec<Range<u64>> {
    let (mut lost, mut bytes) = (Vec::new(), Vec::new());
    let (mut at, end) = (run.first, run.first + u64::from(run.count));
    while at < end {
        let Some(extent) = places.find(run.key, at) else {
            let next = places.after(Some((run.key, at))).next().filter(|it| it.0 == run.key);
            let until = next.map_or(end, |(_, next)| next.first.min(end));
            lost.push(std::mem::replace(&mut at, until)..until);
            continue;
        };
        let part = extent.part(at..end);
        for (block, error) in part.unreadable_blocks(&mut bytes) {
            lost.push(block.first.max(at)..block.end().min(end));
            damages.push(error.into());
        }
        at = part.end();
    }
    lost
}
