//! Restores a partition although some of its changes or payloads are lost.
//!
//! Up to the first loss, changes are applied as usual. Later ones may not fit the state, so each is
//! checked and applied as far as it does. In doubt a message is kept, and is delivered again.

mod messages;
mod payloads;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ringway_protocol::bytes::Reader;
use ringway_protocol::{QueueId, QueueName, QueueOptions, Records, Rejection};

use self::messages::Leased;
use super::payloads::{Payload, Payloads};
use crate::containers::ids::{LOWER_BITS, NS_PER_NUMBER, id_of, number};
use crate::log::changes::{Change, List};
use crate::log::logs::{LOGS, SCHEDULED, priority_of};
use crate::partitions::Partitions;
use crate::store::{Store, StoreConfig};

/// Earlier slots for which a catalog leaves room if it is not known where its slots begin.
const EARLIER_SLOTS: u64 = 1 << 16;

/// Something that a repair could not restore.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Loss {
    /// Messages with consecutive sequences. Some may have been acknowledged already.
    Messages {
        /// The name of their queue.
        queue: String,
        /// Their sequences.
        sequences: Range<u64>,
    },
    /// The declaration of a queue. It has this name now, and the default options.
    Declaration(String),
    /// A queue with this name, which was left out or has no intact change with a message.
    Queue(String),
    /// A group, with its position.
    Group {
        /// The name of its queue.
        queue: String,
        /// Its name, as far as the damaged bytes have it.
        name: String,
    },
    /// A schedule. The fields are those of a group.
    Schedule {
        /// The name of its queue.
        queue: String,
        /// Its name.
        name: String,
    },
    /// The result or the errors of a finished job.
    Outcome {
        /// The name of its queue.
        queue: String,
        /// The id of the job.
        id: String,
    },
    /// An instance of a workflow.
    Instance {
        /// The name of the workflow's queue.
        queue: String,
        /// The id of the instance.
        id: String,
    },
}

/// What a salvage leaves out, because an earlier one has failed at it.
#[derive(Clone, Default, Debug)]
pub struct Omissions {
    /// Changes, numbered in the order in which [`Salvage::apply`] gets them.
    pub changes: BTreeSet<u64>,
    /// Whole queues.
    pub queues: BTreeSet<QueueId>,
}

/// A partition that is being restored.
#[derive(Debug)]
pub struct Salvage {
    store: Store,
    partitions: Partitions,
    defaults: QueueOptions,
    has_began: bool,
    /// False after the first loss. The store has no leases from then on.
    is_exact: bool,
    leases: BTreeMap<u64, Leased>,
    /// The queues and priorities whose next sequence is not known, because changes are lost.
    unsure: BTreeSet<(u32, usize)>,
    /// The queues whose messages have got other sequences than later changes name.
    renumbered: BTreeSet<u32>,
    /// What damaged changes seem to say: the queue in each slot, and the messages that were stored.
    declared: BTreeMap<u32, (QueueId, QueueName)>,
    stored: Vec<(u32, Range<u64>)>,
    /// The same for the groups and the schedules of each queue.
    groups: BTreeSet<(u32, String)>,
    schedules: BTreeSet<(u32, String)>,
    losses: Vec<Loss>,
    omissions: Omissions,
    /// The number of changes so far.
    count: u64,
    unfinished: Option<(u64, Option<QueueId>)>,
}

impl Salvage {
    /// Begins with an empty store, which keeps no payloads.
    pub fn new(config: StoreConfig, partitions: Partitions) -> Self {
        let mut store = Store::new(config);
        store.keep_outlines();
        store.segments.changes.follows = true;
        Self {
            store,
            partitions,
            defaults: config.defaults,
            has_began: false,
            is_exact: true,
            leases: BTreeMap::new(),
            unsure: BTreeSet::new(),
            renumbered: BTreeSet::new(),
            declared: BTreeMap::new(),
            stored: Vec::new(),
            groups: BTreeSet::new(),
            schedules: BTreeSet::new(),
            losses: Vec::new(),
            omissions: Omissions::default(),
            count: 0,
            unfinished: None,
        }
    }

    /// Makes it leave out some changes and queues.
    pub fn without(self, omissions: Omissions) -> Self {
        Self { omissions, ..self }
    }

    /// Returns the number and the queue of the change at which [`Salvage::apply`] has panicked.
    pub fn unfinished(&self) -> Option<(u64, Option<QueueId>)> {
        self.unfinished
    }

    /// Returns the queues so far.
    pub fn queue_ids(&self) -> Vec<QueueId> {
        self.store.queue_ids()
    }

    /// Returns true if bytes consist of whole changes with whole records.
    pub fn is_well_formed(changes: &[u8]) -> bool {
        let mut reader = Reader::new(changes);
        let mut all =
            std::iter::from_fn(|| (!reader.is_empty()).then(|| Change::decode(&mut reader)));
        all.all(|change| match change {
            Ok(Change::Stored { records, count, .. } | Change::Held { records, count, .. }) => {
                Records::parse(records, count).is_ok()
            }
            other => other.is_ok(),
        })
    }

    /// Applies the next intact changes. Calls `place` for their payloads. Returns the reason if one
    /// of them cannot be read, or does not fit although no earlier change is lost.
    pub fn apply<'a>(
        &mut self,
        changes: &'a [u8],
        mut place: impl FnMut(Payload<'a>),
    ) -> Option<Rejection> {
        let (mut reader, mut refused) = (Reader::new(changes), None);
        while let rest @ [_, ..] = reader.peek() {
            let change = match Change::decode(&mut reader) {
                Ok(change) => change,
                Err(why) => {
                    self.note_loss(&[]);
                    return Some(why);
                }
            };
            let (encoded, next) = rest.split_at(rest.len() - reader.peek().len());
            self.count += 1;
            self.unfinished = Some((self.count, self.queue_of(&change)));
            let applied = if self.is_of_omitted_queue(&change) {
                None
            } else if self.omissions.changes.contains(&self.count) {
                self.note_loss_in(change.queue(), encoded);
                None
            } else if !self.is_exact {
                self.adapt(change, next)
            } else if let Err(why) = self.store.apply_one(change) {
                self.note_loss_in(change.queue(), encoded);
                refused = Some(why);
                None
            } else {
                Some(change)
            };
            self.has_began |= matches!(applied, Some(Change::Began { .. }));
            let id = |slot| self.store.catalog.find(slot).map(|queue| queue.id);
            applied.and_then(|it| Payloads::of_change(&it, id)).into_iter().for_each(&mut place);
            self.unfinished = None;
        }
        self.store.shed_applied();
        refused
    }

    fn queue_of(&self, change: &Change<'_>) -> Option<QueueId> {
        self.store.catalog.find(change.queue()?).map(|queue| queue.id)
    }

    /// Such a queue exists until the end. It keeps its name, and the blobs that other queues share.
    fn is_of_omitted_queue(&self, change: &Change<'_>) -> bool {
        use Change::{Chunk, Deleted, OutlinedChunk, Renamed};
        !matches!(change, Renamed { .. } | Deleted { .. } | Chunk { .. } | OutlinedChunk { .. })
            && self.queue_of(change).is_some_and(|queue| self.omissions.queues.contains(&queue))
    }

    /// Applies only those of the changes that define queues, and none about their messages.
    pub fn apply_definitions(&mut self, changes: &[u8]) {
        self.note_loss(&[]);
        let mut reader = Reader::new(changes);
        while let Ok(change) = Change::decode(&mut reader) {
            if !change.is_of_messages() && !self.is_of_omitted_queue(&change) {
                self.has_began |= self.adapt(change, reader.peek()).is_some();
            }
        }
    }

    /// Notes that changes are missing here. `damaged` are their bytes, if any are left. These only
    /// serve to name what is lost.
    pub fn note_loss(&mut self, damaged: &[u8]) {
        self.note_loss_in(None, damaged);
    }

    /// Like [`Salvage::note_loss`]. `only` is the slot of the changes' queue, if that is known.
    fn note_loss_in(&mut self, only: Option<u32>, damaged: &[u8]) {
        if std::mem::take(&mut self.is_exact) {
            self.take_leases();
        }
        let slots = self.store.catalog.iter().map(|queue| queue.id.slot() as u32);
        let slots = slots.filter(|slot| only.is_none_or(|only| only == *slot));
        self.unsure.extend(slots.flat_map(|slot| (0..SCHEDULED).map(move |log| (slot, log))));
        let mut reader = Reader::new(damaged);
        while let Ok(change) = Change::decode(&mut reader) {
            match change {
                Change::Declared { queue, name, .. } if self.is_here(queue, name) => {
                    let name = QueueName::new(name).ok();
                    self.declared.extend(name.map(|name| (queue.slot() as u32, (queue, name))));
                }
                Change::Stored { queue, sequence, count, .. } if priority_of(sequence) < LOGS => {
                    self.stored.push((queue, sequence..sequence + u64::from(count)));
                }
                Change::Group { queue, name, .. } => _ = self.groups.insert((queue, name.into())),
                Change::Scheduled { queue, name, rule } if !rule.is_empty() => {
                    self.schedules.insert((queue, name.into()));
                }
                _ => {}
            }
        }
    }

    fn is_here(&self, queue: QueueId, name: &str) -> bool {
        let partition = usize::from(self.store.catalog.shard());
        queue.partition() == partition && self.partitions.named(name) == partition
    }

    /// Applies a change as far as it fits. Returns it as it was applied, if it may have payloads.
    /// `next` are the changes after it.
    fn adapt<'a>(&mut self, change: Change<'a>, next: &[u8]) -> Option<Change<'a>> {
        let slot = change.queue();
        match change {
            Change::Began { .. } if self.has_began => return None,
            Change::Declared { queue, name, .. } => self.make_way(queue, name)?,
            Change::Stored { .. } | Change::Held { .. } | Change::Outlined { .. } => {
                return self.append(change);
            }
            Change::Chunk { queue, blob, offset, .. }
            | Change::OutlinedChunk { queue, blob, offset, .. } => {
                let blobs = &self.store.segments.blobs;
                let length = blobs.find(blob).map_or(0, |slot| blobs[slot].length());
                (offset <= length).then_some(())?;
                self.find_or_declare(queue, None)?;
            }
            _ if slot.is_some_and(|slot| self.store.catalog.find(slot).is_none()) => return None,
            Change::Renamed { queue, name } => self.free_name(name, queue),
            Change::Group { queue, group, .. } if !self.has_group(queue, group.index()) => {
                self.store.apply_one(change).ok()?;
                let mut reader = Reader::new(next);
                let mut next = std::iter::from_fn(|| Change::decode(&mut reader).ok());
                let starts = match next.find(|it| !matches!(it, Change::GroupNumbered { .. })) {
                    Some(Change::Joined { starts, .. }) => starts,
                    _ => List::Values(&[]),
                };
                let joined = Change::Joined { queue, group: group.index() as u16, starts };
                return self.store.apply_one(joined).ok().and(None);
            }
            Change::Joined { .. } => return None,
            Change::GroupDeleted { queue, group } | Change::Consumed { queue, group } => {
                self.has_group(queue, group.into()).then_some(())?;
            }
            _ if self.adapt_messages(change) => return None,
            _ => {}
        }
        self.store.apply_one(change).ok().map(|()| change)
    }

    fn has_group(&self, slot: u32, group: usize) -> bool {
        self.store.catalog.find(slot).is_some_and(|queue| queue.groups.get(group).is_some())
    }

    /// Frees the slot and the name of a new queue. Returns `None` if it exists.
    fn make_way(&mut self, id: QueueId, name: &str) -> Option<()> {
        let slot = id.slot() as u32;
        match self.store.catalog.find(slot) {
            Some(queue) if queue.id == id => return None,
            // A slot is used again only after its queue was deleted.
            Some(_) => self.store.apply_one(Change::Deleted { queue: slot }).ok()?,
            None => {}
        }
        if !std::mem::replace(&mut self.has_began, true) {
            let number = number(id.0).saturating_sub(EARLIER_SLOTS);
            let began = Change::Began { number, ns: self.store.time_ns(), slots: 0 };
            self.store.apply_one(began).ok()?;
        }
        self.free_name(name, slot);
        self.renumbered.remove(&slot);
        self.unsure.retain(|(other, _)| *other != slot);
        Some(())
    }

    /// Renames the queue with a name, unless it is in this slot. It was deleted or renamed.
    fn free_name(&mut self, name: &str, slot: u32) {
        let other = self.store.open(name).ok().map(|id| id.slot() as u32);
        if let Some(other) = other.filter(|other| *other != slot) {
            let name = self.unused_name();
            self.losses.push(Loss::Declaration(name.as_str().to_owned()));
            self.store.give_name(other, name);
        }
    }

    fn unused_name(&self) -> QueueName {
        let partition = usize::from(self.store.catalog.shard());
        let is_free = |name: &String| {
            self.partitions.named(name) == partition && self.store.open(name).is_err()
        };
        let name = (1..).map(|number| format!("recovered-{number}")).find(is_free);
        QueueName::new(&name.expect("each partition has names")).expect("it is valid")
    }

    /// Returns the queue in a slot. Declares one if its declaration is lost, with its `id` if that
    /// is known.
    fn find_or_declare(&mut self, slot: u32, id: Option<QueueId>) -> Option<QueueId> {
        if let Some(queue) = self.store.catalog.find(slot) {
            return Some(queue.id);
        }
        let declared = self.declared.remove(&slot);
        let upper = (self.store.time_ns() / NS_PER_NUMBER) >> LOWER_BITS << LOWER_BITS;
        let new = QueueId(id_of(self.store.catalog.shard(), upper | u64::from(slot)));
        let queue = id.or(declared.as_ref().map(|(id, _)| *id)).unwrap_or(new);
        let name =
            declared.map(|(_, name)| name).filter(|it| self.store.open(it.as_str()).is_err());
        let (name, options) = (name.unwrap_or_else(|| self.unused_name()), self.defaults);
        self.adapt(Change::Declared { queue, part: 0, options, name: name.as_str() }, &[])?;
        self.unsure.extend((0..SCHEDULED).map(|log| (slot, log)));
        self.losses.push(Loss::Declaration(name.as_str().to_owned()));
        Some(queue)
    }

    fn lose(&mut self, slot: u32, sequences: Range<u64>) {
        let name = self.store.catalog.at(slot).name.as_str();
        match self.losses.last_mut() {
            _ if sequences.is_empty() => {}
            Some(Loss::Messages { queue, sequences: last })
                if queue == name && last.end == sequences.start =>
            {
                last.end = sequences.end;
            }
            _ => self.losses.push(Loss::Messages { queue: name.to_owned(), sequences }),
        }
    }
}
