//! Turns a checkpoint and the later changes of a partition into its next checkpoint, without
//! holding its whole state.
//!
//! A small state is restored in one store. A larger one is restored in *slices*: each is a store
//! that gets only some of the changes, writes its state, and is dropped. For each range of queues,
//! these are, in order:
//!
//! | slices | contents |
//! |---|---|
//! | one | the queues without the state below |
//! | for ranges of hashes, or stretches of the input | instances, [`jobs`] and schedules |
//! | none | deduplication ids, which are copied while they are read |
//! | for stretches of the input | the [`messages`] that were appended there |
//!
//! No size is predicted. A slice that outgrows its memory is begun again with a smaller share.

mod checking;
mod due;
mod jobs;
mod messages;
mod output;
mod survey;

use std::io;
use std::ops::RangeInclusive;

use ringway_protocol::bytes::Reader;
use ringway_protocol::{QueueId, Records, Rejection};

use self::output::Output;
use self::survey::{Kind, Position, Step, Survey};
use super::payloads::BytesOf;
use super::record::{Write, Writer, write_queue};
use crate::log::cache::StoredRun;
use crate::log::changes::Change;
use crate::log::content::Content;
use crate::state::dedup::remembered_id;
use crate::state::dedup::window::Digest;
use crate::store::{Store, StoreConfig};
use crate::trials::Size;

/// A slice may take this fraction of the state. Each slice reads a part of the input again, so
/// with a fixed size the time would grow with the square of the state.
const STATE_DIVISOR: u64 = 12;
/// The factor by which the share of a slice changes at most.
const SHARE_FACTOR: u64 = 4;
/// The memory of a slice is measured after one change for so many bytes that it may still take.
const BYTES_PER_UNMEASURED_CHANGE: u64 = 8 << 10;
/// A long change counts as one more for so many of its bytes.
const CHANGE_BYTES: usize = 256;

/// The slots of some queues.
type Slots = RangeInclusive<u32>;

/// Queues that are written together, and changes that create them as they are in the end.
struct Queues {
    slots: Slots,
    definitions: Vec<u8>,
}

/// Appends the changes of the block with this index.
type ReadBlock<'a> = &'a dyn Fn(usize, &mut Vec<u8>) -> io::Result<()>;

/// All changes of a partition from a checkpoint on, in blocks that can be read repeatedly.
#[derive(Clone, Copy)]
pub struct Replay<'a> {
    config: StoreConfig,
    blocks: usize,
    read: ReadBlock<'a>,
}

impl std::fmt::Debug for Replay<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Replay").field("blocks", &self.blocks).finish_non_exhaustive()
    }
}

impl<'a> Replay<'a> {
    /// Describes so many blocks. No change may be split between two of them.
    pub fn new(config: StoreConfig, blocks: usize, read: ReadBlock<'a>) -> Self {
        Self { config, blocks, read }
    }

    /// Writes the state after all changes without payloads, like [`Store::write_state`]. A slice
    /// takes up to `slice_bytes` of memory, or a twelfth of the state if that is more.
    ///
    /// Calls `visit` for the payloads that the state needs, and returns its queues.
    ///
    /// # Errors
    /// Those of the callbacks, or if a change does not fit.
    pub fn write_state(
        self,
        slice_bytes: u64,
        write: Write<'_>,
        visit: Visit<'_>,
    ) -> io::Result<Vec<QueueId>> {
        match Size::Slice.or(0) {
            0 => Ok(self.write_unchecked(slice_bytes, write, visit)?.0),
            bytes => self.write_checked(bytes as u64, write, visit),
        }
    }

    /// Counts the messages after all changes, with the memory of [`Replay::write_state`].
    ///
    /// # Errors
    /// As there.
    pub fn count_messages(self, slice_bytes: u64) -> io::Result<u64> {
        Ok(self.write_unchecked(slice_bytes, &mut |_| Ok(()), &mut |_, _| ())?.1)
    }

    /// Returns the queues, and the number of their messages.
    fn write_unchecked(
        self,
        bytes: u64,
        write: Write<'_>,
        visit: Visit<'_>,
    ) -> io::Result<(Vec<QueueId>, u64)> {
        if let Some(store) = self.restore(bytes)? {
            // A partition without changes has no state.
            if store.segments.changes.follows {
                store.write_state(write)?;
            }
            store.visit_weighed(visit);
            return Ok((store.queue_ids(), store.messages()));
        }
        let survey = &Survey::of(self)?;
        let output = Output::new(survey, write, visit);
        let slicer = Slicer { survey, output, bytes_min: bytes, state_bytes: 0, messages: 0 };
        Ok((survey.queues.values().map(|queue| queue.id).collect(), slicer.write()?))
    }

    /// Applies all changes to one store. Returns `None` if that needs too much memory.
    fn restore(self, bytes_max: u64) -> io::Result<Option<Store>> {
        let (mut slice, mut block) = (Slice::new(self.empty_store(), bytes_max), Vec::new());
        for index in 0..self.blocks {
            block.clear();
            (self.read)(index, &mut block)?;
            let mut reader = Reader::new(&block);
            slice.store.segments.changes.follows |= !block.is_empty();
            while !reader.is_empty() {
                let before = reader.peek().len();
                let change = Change::decode_series(&mut reader).map_err(unfit)?;
                slice.store.apply_one(change).map_err(unfit)?;
                slice.count(before - reader.peek().len());
                if !slice.fits() {
                    return Ok(None);
                }
            }
        }
        let now_ms = slice.store.segments.changes.now.ms();
        slice.complete(now_ms);
        Ok(Some(slice.store))
    }

    fn empty_store(self) -> Store {
        let mut store = Store::new(self.config);
        store.keep_outlines();
        store
    }

    fn store_with(self, changes: &[u8]) -> io::Result<Store> {
        let mut store = self.empty_store();
        store.apply(changes).map_err(unfit)?;
        Ok(store)
    }
}

impl Store {
    /// Returns the memory that a checkpoint needs for the largest state that slices cannot divide:
    /// the producers of one queue, which displace each other, or an instance. Visits the queues.
    pub fn undivided_bytes(&self) -> u64 {
        let known = self.catalog.iter().filter_map(|it| Some((it.id, it.memory.as_ref()?)));
        let stored = known.filter(|(id, _)| self.is_recorded(*id));
        let producers = stored.map(|(_, memory)| memory.producers.copy_bytes() as u64);
        let flows = self.workflows.all.values().filter(|it| it.workflow.sheds);
        producers.chain(flows.map(|it| it.workflow.largest_bytes())).max().unwrap_or(0)
    }
}

/// A function that receives payloads: see [`Store::visit_weighed`].
type Visit<'a> = &'a mut dyn FnMut(StoredRun, Option<BytesOf<'_>>);

/// Restores and writes one slice after the other.
struct Slicer<'a> {
    survey: &'a Survey<'a>,
    output: Output<'a>,
    bytes_min: u64,
    /// The memory and the messages of all slices so far.
    state_bytes: u64,
    messages: u64,
}

impl Slicer<'_> {
    /// Returns the number of messages.
    fn write(mut self) -> io::Result<u64> {
        let all = Vec::from_iter(self.survey.queues.keys().copied());
        let (mut rest, mut share) = (&all[..], u64::MAX);
        while !rest.is_empty() {
            let count = rest.len().min(share as usize);
            let slots = rest[0]..=rest[count - 1];
            let mut slice = self.begin(&self.survey.began)?;
            let kinds = [Kind::Definition, Kind::Rest, Kind::Records];
            let is_complete = self.survey.scan_kinds(&slots, &kinds, |step| {
                slice.apply(step, step.change)?;
                Ok(slice.fits() || count == 1)
            })?;
            share = slice.next_share(count as u64, is_complete);
            if is_complete {
                let queues = &Queues { slots, definitions: definitions(&slice.store)? };
                self.end(slice, &kinds)?;
                self.write_instances(queues)?;
                self.write_jobs(queues)?;
                self.write_schedules(queues)?;
                self.write_ids(&queues.slots)?;
                self.write_messages(queues)?;
                rest = &rest[count..];
            }
        }
        self.output.finish().map(|()| self.messages)
    }

    /// Copies the deduplication ids that are still in the windows of their queues.
    fn write_ids(&mut self, slots: &Slots) -> io::Result<()> {
        let Self { survey, output, .. } = self;
        let mut counts = std::collections::BTreeMap::new();
        let mut copy = |step: &Step<'_>, sequence: u64, hashes: &[u8]| {
            let (ids, queue) = (&survey.queues[&step.slot].ids, step.slot);
            let (before, count) = (counts.entry(queue).or_insert(0), hashes.len() as u64 / 16);
            let skipped = ids.first.saturating_sub(*before);
            *before += count;
            if skipped >= count || step.now.ms() < ids.first_ms {
                return Ok(());
            }
            let (sequence, hashes) = (sequence + skipped, &hashes[16 * skipped as usize..]);
            output.writer.add_at(step.now.ms(), &Change::Remembered { queue, sequence, hashes })
        };
        let (mut hashes, mut scan) = (Vec::new(), survey.scan(slots, Position::default()));
        while scan.read_next(|block| block.has(Kind::Ids, slots))? {
            scan.visit(|step| {
                match step.change {
                    Change::Remembered { sequence, hashes, .. } => copy(step, sequence, hashes)?,
                    Change::Stored { sequence, count, records, .. }
                    | Change::Identified { sequence, count, records, .. } => {
                        let records = Records::parse(records, count).map_err(unfit)?;
                        let has_dedup = survey.queues[&step.slot].ids.has_dedup_at(step.position);
                        let digests = records.iter().map(|it| {
                            let (id, seed) =
                                (remembered_id(&it, has_dedup)?, survey.replay.config.seed);
                            Some(Digest::of_message(id, Content::of(&it), seed))
                        });
                        for (at, digest) in (sequence..).zip(digests.chain([None])) {
                            if let Some(digest) = digest {
                                hashes.extend(digest.to_bytes());
                            } else if !hashes.is_empty() {
                                copy(step, at - hashes.len() as u64 / 16, &hashes)?;
                                hashes.clear();
                            }
                        }
                    }
                    _ => {}
                }
                Ok(true)
            })?;
        }
        Ok(())
    }

    /// Begins a slice with these changes, whose memory does not count.
    fn begin(&self, changes: &[u8]) -> io::Result<Slice> {
        let bytes_max = self.bytes_min.max(self.state_bytes / STATE_DIVISOR);
        Ok(Slice::new(self.survey.replay.store_with(changes)?, bytes_max))
    }

    /// Writes the changes of these kinds from the state of a slice.
    fn end(&mut self, mut slice: Slice, kinds: &[Kind]) -> io::Result<()> {
        slice.measure();
        slice.complete(self.survey.now.ms());
        self.state_bytes += slice.peak_bytes;
        self.messages += slice.store.messages();
        self.output.add(&slice.store, kinds)
    }
}

/// A store whose memory is watched.
struct Slice {
    store: Store,
    /// The memory that does not count, the most that it has had beyond that, and the limit.
    fixed_bytes: u64,
    peak_bytes: u64,
    bytes_max: u64,
    /// Changes until the next measurement.
    unmeasured: usize,
}

impl Slice {
    fn new(mut store: Store, bytes_max: u64) -> Self {
        store.count_all();
        Self { fixed_bytes: store.memory_bytes(), store, peak_bytes: 0, bytes_max, unmeasured: 0 }
    }

    /// Applies a change in the place of that of a step.
    fn apply(&mut self, step: &Step<'_>, change: Change<'_>) -> io::Result<()> {
        self.store.tell_time(step.now);
        self.store.apply_one(change).map_err(unfit)?;
        self.count(step.bytes);
        Ok(())
    }

    fn apply_if(&mut self, is_own: bool, step: &Step<'_>) -> io::Result<()> {
        if is_own { self.apply(step, step.change) } else { Ok(()) }
    }

    #[inline]
    fn count(&mut self, change_bytes: usize) {
        self.unmeasured = self.unmeasured.saturating_sub(1 + change_bytes / CHANGE_BYTES);
        if self.unmeasured == 0 {
            self.measure();
        }
    }

    fn measure(&mut self) {
        self.store.shed_applied();
        self.store.count_all();
        let bytes = self.store.memory_bytes().saturating_sub(self.fixed_bytes);
        self.peak_bytes = self.peak_bytes.max(bytes);
        let room = self.bytes_max.saturating_sub(bytes).max(self.bytes_max / 4);
        self.unmeasured = (room / BYTES_PER_UNMEASURED_CHANGE) as usize;
    }

    /// Drops what the timers of the store that leads have dropped without recording it.
    fn complete(&mut self, now_ms: u64) {
        self.store.shed_all_applied();
        for memory in self.store.catalog.iter_mut().filter_map(|queue| queue.memory.as_mut()) {
            while memory.forget_old(now_ms) {}
        }
    }

    fn fits(&self) -> bool {
        self.peak_bytes <= self.bytes_max
    }

    /// Returns the memory at which a slice aims, so that few have to be begun again.
    fn aimed_bytes(&self) -> u64 {
        self.bytes_max - self.bytes_max / 4
    }

    /// Returns the number of queues, hashes or messages for the next slice, after this one has had
    /// `share` of them.
    fn next_share(&self, share: u64, is_complete: bool) -> u64 {
        if !is_complete {
            return share.div_ceil(SHARE_FACTOR);
        }
        let fitting = share.saturating_mul(self.aimed_bytes()).checked_div(self.peak_bytes);
        fitting.unwrap_or(u64::MAX).min(share * SHARE_FACTOR).max(1)
    }
}

/// Returns changes that create the queues and groups of a store, with empty logs that continue
/// where those of the store end.
fn definitions(store: &Store) -> io::Result<Vec<u8>> {
    let mut changes = Vec::new();
    let mut append = |part: &[u8]| io::Write::write_all(&mut changes, part);
    let mut writer = Writer::new(&mut append);
    writer.add(&store.catalog.began())?;
    store.catalog.iter().try_for_each(|queue| write_queue(queue, &mut writer))?;
    ends(store)
        .try_for_each(|(queue, sequence)| writer.add(&Change::Continued { queue, sequence }))?;
    writer.flush()?;
    Ok(changes)
}

/// Returns the slot of the queue and the next sequence of each log.
fn ends(store: &Store) -> impl Iterator<Item = (u32, u64)> {
    let queues = store.catalog.iter();
    queues.flat_map(|it| it.logs.iter().map(|log| (it.id.slot() as u32, log.next_sequence())))
}

#[cold]
fn unfit(why: Rejection) -> io::Error {
    io::Error::other(format!("the log does not continue the last checkpoint: {why}"))
}

#[cfg(test)]
mod tests {
    use ringway_protocol::{LeaseId, Level, QueueOptions};

    use super::*;

    #[test]
    fn a_log_with_the_ends_of_leases_after_the_deletion_of_their_queue_is_whole() {
        let options = QueueOptions { level: Level::Durable, ..QueueOptions::default() };
        let config = StoreConfig::for_checkpoints(options, 1);
        let (mut store, mut log) = (Store::new(config), Vec::new());
        store.record_changes();
        let [kept, deleted] =
            ["kept", "deleted"].map(|name| store.declare(name, Some(options)).unwrap().0);
        store.delete(deleted).unwrap();
        store.append_changes(&mut log);
        let (queue, lease) = (deleted.slot() as u32, LeaseId(1 << 32));
        Change::Extended { queue, lease, ends_ns: 1 }.encode(&mut log);
        Change::Released { queue, lease, first: 0, count: 1 }.encode(&mut log);

        let read = |_, out: &mut Vec<u8>| io::Write::write_all(out, &log);
        for slice_bytes in [1, u64::MAX / 2] {
            let replay = Replay::new(config, 1, &read);
            let queues = replay.write_state(slice_bytes, &mut |_| Ok(()), &mut |_, _| ());
            assert_eq!(queues.unwrap(), [kept]);
        }
    }
}
