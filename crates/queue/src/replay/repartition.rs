//! Converts the state of all partitions into the state of another number of partitions.
//!
//! Each queue moves to the partition of its name. Ids contain their partition, so queues and blobs
//! get new ones, and every stored reference to them is replaced: the parts of spread queues, the
//! steps of workflows, and the blobs in records. The new numbers are higher than all earlier ones,
//! so an id that a client has kept names nothing afterwards.
//!
//! Leases end, because their consumers cannot settle them any more: their messages are ready again,
//! and keep their history of deliveries. Blobs to which no message refers are dropped.
//!
//! A reference can point to a queue that comes later, so there are two passes. The memory needed
//! grows with the number of queues and blobs, but not with messages or payloads.

use std::collections::BTreeMap;

use ringway_protocol::bytes::Reader;
use ringway_protocol::name::partition_of;
use ringway_protocol::{
    Attribute, BlobId, Code, QueueId, QueueOptions, Records, Rejection, Tags, record,
};
use ringway_workflows::replace_queues;

use crate::clock::Now;
use crate::containers::ids::{FIRST_NUMBER, LOWER_BITS, NS_PER_NUMBER, id_of, number};
use crate::log::changes::{Change, List};

const NOT_STATE: Rejection =
    Rejection::new(Code::Conflict, "a change is not part of the written state of a partition");
const TOO_MANY_PARTS: Rejection = Rejection::new(
    Code::InvalidOption,
    "a spread queue has more parts than there would be partitions: choose more partitions",
);

/// A function that receives a new partition, and changes for it.
type Write<'a> = &'a mut dyn FnMut(u16, &[u8]);

/// A conversion. Pass the output of [`Store::write_state`](crate::Store::write_state) for
/// each old partition first to [`Repartition::note`], and then again to [`Repartition::convert`].
/// End with [`Repartition::finish`]. The new stores must have the seed of the old ones.
#[derive(Debug)]
pub struct Repartition {
    /// The old partitions and the new ones.
    sources: Vec<Source>,
    targets: Vec<Target>,
    /// The queues, by their old partition and slot.
    queues: BTreeMap<(u16, u32), Queue>,
    /// The blobs to which messages refer, by their old ids.
    blobs: BTreeMap<BlobId, Blob>,
    /// A number above those of all ids that the first pass has seen.
    unused_number: u64,
    /// The first number of the new ids, and the latest time of all partitions. They are set when
    /// the first pass has ended.
    begin: Option<(u64, Now)>,
}

#[derive(Clone, Default, Debug)]
struct Source {
    /// The number after that of its last slot, and the time at which its numbers began.
    began: Option<(u64, u64)>,
    /// The time of the change that is being read.
    now: Now,
}

#[derive(Clone, Default, Debug)]
struct Target {
    queues: u32,
    /// The last time that was written. `None` before the first change.
    now: Option<Now>,
}

#[derive(Debug)]
struct Queue {
    old_id: QueueId,
    /// The new partition, and the index among its queues.
    target: u16,
    index: u32,
    /// The part number, options and name, until the declaration is written.
    declaration: Option<Box<(u8, QueueOptions, String)>>,
}

#[derive(Debug)]
struct Blob {
    index: u64,
    /// The old slot of one queue for each new partition in which messages refer to the blob. Each
    /// of these partitions gets a copy.
    holders: Vec<u32>,
}

impl Repartition {
    /// Prepares a conversion. Panics unless both numbers are 1 to 256.
    pub fn new(partitions_before: usize, partitions_after: usize) -> Self {
        let is_valid = |count| (1..=256).contains(&count);
        assert!(is_valid(partitions_before) && is_valid(partitions_after), "ids have 8 bits");
        Self {
            sources: vec![Source::default(); partitions_before],
            targets: vec![Target::default(); partitions_after],
            queues: BTreeMap::new(),
            blobs: BTreeMap::new(),
            unused_number: FIRST_NUMBER,
            begin: None,
        }
    }

    /// Reads the next part of an old partition's state in the first pass.
    ///
    /// # Errors
    /// The changes are not valid, or a spread queue has more parts than there will be partitions.
    pub fn note(&mut self, partition: u16, changes: &[u8]) -> Result<(), Rejection> {
        assert!(self.begin.is_none(), "the first pass ends before the second one begins");
        let mut reader = Reader::new(changes);
        while !reader.is_empty() {
            let source = self.sources.get_mut(usize::from(partition)).ok_or(NOT_STATE)?;
            match Change::decode(&mut reader)? {
                Change::Time { ns, wall_ms } => source.now = Now { ns, wall_ms },
                Change::Began { number, ns, slots } => {
                    source.began = Some((number.saturating_add(slots.into()), ns));
                }
                Change::Declared { queue, part, options, name } => {
                    self.note_queue(partition, queue, (part, options, name.to_owned()))?;
                }
                Change::Held { queue, count, records, .. } => {
                    self.note_blobs((partition, queue), Records::parse(records, count)?)?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Converts the next part of an old partition's state in the second pass. `write` gets changes
    /// that the new partitions must apply in this order. One call can write to many of them.
    ///
    /// # Errors
    /// The changes are not valid, or differ from those of the first pass.
    pub fn convert(
        &mut self,
        partition: u16,
        changes: &[u8],
        write: Write<'_>,
    ) -> Result<(), Rejection> {
        // This reads the times of the first pass before they are replaced.
        self.begin();
        let (mut reader, mut output) = (Reader::new(changes), Output::new(write));
        while !reader.is_empty() {
            let source = self.sources.get(usize::from(partition)).ok_or(NOT_STATE)?;
            let (before, now) = (reader.peek(), source.now);
            match Change::decode(&mut reader)? {
                Change::Time { ns, wall_ms } => {
                    self.sources[usize::from(partition)].now = Now { ns, wall_ms };
                }
                Change::Began { .. } => {}
                Change::Declared { queue, .. } => {
                    self.turn_to((partition, queue.slot() as u32), now, &mut output)?;
                }
                Change::Chunk { blob, offset, total, bytes, .. } => {
                    let holders = self.blobs.get(&blob).map(|blob| blob.holders.clone());
                    for holder in holders.unwrap_or_default() {
                        let id = self.turn_to((partition, holder), now, &mut output)?;
                        let (queue, blob) = (id.slot() as u32, self.blob_id(blob, id)?);
                        Change::Chunk { queue, blob, offset, total, bytes }
                            .encode(&mut output.bytes);
                    }
                }
                change => {
                    let slot = change.queue().ok_or(NOT_STATE)?;
                    let queue = self.turn_to((partition, slot), now, &mut output)?;
                    let encoded = &before[..before.len() - reader.peek().len()];
                    self.convert_change(change, encoded, queue, &mut output.bytes)?;
                }
            }
        }
        output.flush();
        Ok(())
    }

    /// Ends the state of each new partition with the latest time, also of those without queues.
    pub fn finish(mut self, write: Write<'_>) {
        let ((_, now), mut output) = (self.begin(), Output::new(write));
        for target in 0..self.targets.len() as u16 {
            self.write_time(target, now, &mut output);
        }
        output.flush();
    }

    fn note_queue(
        &mut self,
        partition: u16,
        old_id: QueueId,
        declaration: (u8, QueueOptions, String),
    ) -> Result<(), Rejection> {
        let (part, count) = (usize::from(declaration.0), self.targets.len());
        if part >= count {
            return Err(TOO_MANY_PARTS);
        }
        // The parts of a spread queue are in the partitions after that of their name.
        let target = (partition_of(&declaration.2, count) + part) % count;
        let index = self.targets[target].queues;
        self.targets[target].queues += 1;
        self.unused_number = self.unused_number.max(number(old_id.0) + 1);
        let declaration = Some(Box::new(declaration));
        let queue = Queue { old_id, target: target as u16, index, declaration };
        let before = self.queues.insert((partition, old_id.slot() as u32), queue);
        before.map_or(Ok(()), |_| Err(NOT_STATE))
    }

    fn note_blobs(&mut self, place: (u16, u32), records: Records<'_>) -> Result<(), Rejection> {
        if !records.tags().meets(Tags::BLOB) {
            return Ok(());
        }
        let target_of = |slot: u32| self.queues.get(&(place.0, slot)).map(|queue| queue.target);
        let target = target_of(place.1).ok_or(NOT_STATE)?;
        for (id, _) in records.iter().filter_map(|record| record.blob()) {
            self.unused_number = self.unused_number.max(number(id.0) + 1);
            let index = self.blobs.len() as u64;
            let blob = self.blobs.entry(id).or_insert(Blob { index, holders: Vec::new() });
            if blob.holders.iter().all(|holder| target_of(*holder) != Some(target)) {
                blob.holders.push(place.1);
            }
        }
        Ok(())
    }

    /// Ends the first pass, unless it has ended. Returns the first number and the latest time.
    fn begin(&mut self) -> (u64, Now) {
        *self.begin.get_or_insert_with(|| {
            // A deleted queue may have had any number up to a round beyond its partition's clock.
            let reached = self.sources.iter().filter_map(|source| {
                let (number, ns) = source.began?;
                let passed = source.now.ns.saturating_sub(ns) / NS_PER_NUMBER;
                Some(number.saturating_add(passed + (1 << LOWER_BITS) + 1))
            });
            let latest = self.sources.iter().map(|source| source.now).max_by_key(|now| now.ns);
            (reached.fold(self.unused_number, u64::max), latest.unwrap_or_default())
        })
    }

    fn new_id(&self, target: u16, index: u64) -> u64 {
        let (first, _) = self.begin.expect("the first pass has ended");
        id_of(target as u8, first.wrapping_add(index))
    }

    /// Returns the new id of a queue. The id of a deleted queue keeps its number, which no new
    /// queue has.
    fn queue_id(&self, old: QueueId) -> QueueId {
        let queue = self.queues.get(&(old.partition() as u16, old.slot() as u32));
        QueueId(match queue.filter(|queue| queue.old_id == old) {
            Some(queue) => self.new_id(queue.target, queue.index.into()),
            None => id_of((old.partition() % self.targets.len()) as u8, number(old.0)),
        })
    }

    /// Returns the new id of a blob in the partition of a queue, which has its new id.
    fn blob_id(&self, old: BlobId, queue: QueueId) -> Result<BlobId, Rejection> {
        let blob = self.blobs.get(&old).ok_or(NOT_STATE)?;
        Ok(BlobId(self.new_id(queue.partition() as u16, blob.index)))
    }

    /// Prepares the output for a change of the queue in an old partition and slot, and returns the
    /// queue's new id. Declares the queue before its first change, which can be the copy of a blob
    /// that was written for an earlier queue.
    fn turn_to(
        &mut self,
        place: (u16, u32),
        now: Now,
        output: &mut Output<'_>,
    ) -> Result<QueueId, Rejection> {
        let queue = self.queues.get_mut(&place).ok_or(NOT_STATE)?;
        let (target, index, declaration) = (queue.target, queue.index, queue.declaration.take());
        let queue = QueueId(self.new_id(target, index.into()));
        self.write_time(target, now, output);
        if let Some((part, options, name)) = declaration.map(|boxed| *boxed) {
            Change::Declared { queue, part, options, name: &name }.encode(&mut output.bytes);
        }
        Ok(queue)
    }

    /// Directs the output to a new partition, and sets the time of its next changes.
    fn write_time(&mut self, target: u16, now: Now, output: &mut Output<'_>) {
        if output.target != target {
            output.flush();
            output.target = target;
        }
        let (number, Now { ns, .. }) = self.begin();
        let target = &mut self.targets[usize::from(target)];
        if target.now.is_none() {
            Change::Began { number, ns, slots: target.queues }.encode(&mut output.bytes);
        }
        if target.now.replace(now) != Some(now) {
            Change::Time { ns: now.ns, wall_ms: now.wall_ms }.encode(&mut output.bytes);
        }
    }

    /// Appends what a change becomes for its queue, which has this new id.
    fn convert_change(
        &self,
        change: Change<'_>,
        encoded: &[u8],
        id: QueueId,
        out: &mut Vec<u8>,
    ) -> Result<(), Rejection> {
        let queue = id.slot() as u32;
        match change {
            Change::Held { sequence, count, records, .. } => {
                let replaced = self.replace_blobs(Records::parse(records, count)?, id)?;
                let records = replaced.as_deref().unwrap_or(records);
                Change::Held { queue, sequence, count, records }.encode(out);
            }
            Change::Leased { group, messages, .. } => {
                for messages in messages.iter().filter(|piece| !piece.is_settled()) {
                    Change::Ready { queue, group, messages }.encode(out);
                }
            }
            Change::Pushed { .. }
            | Change::Pooled { .. }
            | Change::Received { .. }
            | Change::Begun { .. } => {}
            Change::Spread { per_key, parts, .. } => {
                let parts = Vec::from_iter(parts.iter().map(|part| self.queue_id(QueueId(part)).0));
                Change::Spread { queue, per_key, parts: List::Values(&parts) }.encode(out);
            }
            Change::Instance { id, part, bytes, .. } => {
                let bytes = &replace_queues(part, bytes, |old| self.queue_id(old))?;
                Change::Instance { queue, id, part, bytes }.encode(out);
            }
            Change::Paused { .. }
            | Change::Group { .. }
            | Change::GroupNumbered { .. }
            | Change::Consumed { .. }
            | Change::Joined { .. }
            | Change::GroupDeleted { .. }
            | Change::Bound { .. }
            | Change::Workflow { .. }
            | Change::Controlled { .. }
            | Change::Paced { .. }
            | Change::JobsEnded { .. }
            | Change::JobNoted { .. }
            | Change::History { .. }
            | Change::InstancesPacked { .. }
            | Change::JobPacked { .. }
            | Change::JobsLabelled { .. }
            | Change::ScheduleOwned { .. }
            | Change::JobsForgotten { .. }
            | Change::Scheduled { .. }
            | Change::ScheduleRan { .. }
            | Change::Settings { .. }
            | Change::Moves { .. }
            | Change::Numbered { .. }
            | Change::Forgot { .. }
            | Change::Remembered { .. }
            | Change::Continued { .. }
            | Change::Done { .. }
            | Change::Ready { .. }
            | Change::Returned { .. }
            | Change::Delayed { .. }
            | Change::Explained { .. }
            | Change::Condemned { .. } => {
                // These contain no id. The slot follows the number of the change.
                out.push(encoded[0]);
                out.extend_from_slice(&queue.to_le_bytes());
                out.extend_from_slice(&encoded[1 + size_of_val(&queue)..]);
            }
            _ => return Err(NOT_STATE),
        }
        Ok(())
    }

    /// Returns the records with the new ids of their blobs, or `None` if they refer to no blob.
    fn replace_blobs(
        &self,
        records: Records<'_>,
        queue: QueueId,
    ) -> Result<Option<Vec<u8>>, Rejection> {
        if !records.tags().meets(Tags::BLOB) {
            return Ok(None);
        }
        let mut out = Vec::with_capacity(records.as_bytes().len());
        for record in records.iter() {
            let mut attributes: Vec<_> = record.attributes().collect();
            for attribute in &mut attributes {
                if let Attribute::Blob { id, .. } = attribute {
                    *id = self.blob_id(*id, queue)?;
                }
            }
            record::write(&mut out, &attributes, record.payload);
        }
        Ok(Some(out))
    }
}

/// Collects consecutive changes for one new partition.
struct Output<'a> {
    write: Write<'a>,
    target: u16,
    bytes: Vec<u8>,
}

impl<'a> Output<'a> {
    fn new(write: Write<'a>) -> Self {
        Self { write, target: 0, bytes: Vec::new() }
    }

    fn flush(&mut self) {
        if !self.bytes.is_empty() {
            (self.write)(self.target, &self.bytes);
            self.bytes.clear();
        }
    }
}
