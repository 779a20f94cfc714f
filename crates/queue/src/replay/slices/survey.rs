//! The first pass over the changes. It notes what no slice can know by itself, and which blocks
//! each slice has to read.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;

use ringway_protocol::bytes::Reader;
use ringway_protocol::{BlobId, QueueId, QueueOptions, Records, Rejection, Tags};

use super::{Replay, Slots, unfit};
use crate::clock::Now;
use crate::log::changes::returned::unpack;
use crate::log::changes::{Change, UNFIT};
use crate::log::logs::{SCHEDULED, priority_of};
use crate::operations::blobs::DROPPED;
use crate::replay::payloads::{visit_blobs, visit_messages};
use crate::state::control::jobs::noted::{FORGOTTEN, KEPT, MOVED_ON, REPLAYED};
use crate::state::dedup::{ids_max, remembered_id};

/// Says which slices need a change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// Only the survey needs it.
    Surveyed,
    /// It defines a queue or its groups, which the slices of messages need too.
    Definition,
    /// It neither reads nor changes the state of the following kinds.
    Rest,
    /// It names records of history.
    Records,
    /// It changes or removes instances, or adds packed ones.
    Instance,
    Packed,
    /// It adds outcomes, changes or removes them, or adds a note.
    Outcome,
    Mark,
    Note,
    Schedule,
    Ids,
    /// It moves the end of a log.
    Append,
    /// It may change any message of a queue, and fits whichever of them exist.
    Sweep,
    /// It names messages by their sequences.
    Named,
    /// It names an existing lease.
    Lease,
    /// Only for blocks: they append scheduled messages.
    Delay,
}

impl Kind {
    #[inline]
    pub fn of(change: &Change<'_>) -> Self {
        match change {
            Change::Time { .. }
            | Change::Began { .. }
            | Change::Deleted { .. }
            | Change::Chunk { .. }
            | Change::OutlinedChunk { .. } => Self::Surveyed,
            Change::Declared { .. }
            | Change::Renamed { .. }
            | Change::Altered { .. }
            | Change::Group { .. }
            | Change::GroupNumbered { .. }
            | Change::Consumed { .. }
            | Change::Joined { .. }
            | Change::GroupDeleted { .. } => Self::Definition,
            Change::Paused { .. }
            | Change::Bound { .. }
            | Change::Unbound { .. }
            | Change::Spread { .. }
            | Change::Numbered { .. }
            | Change::Forgot { .. }
            | Change::Workflow { .. }
            | Change::Controlled { .. }
            | Change::Settings { .. }
            | Change::Paced { .. }
            | Change::Moves { .. }
            | Change::MoveAdvanced { .. } => Self::Rest,
            Change::History { .. } | Change::OutlinedHistory { .. } => Self::Records,
            Change::Instance { .. }
            | Change::InstanceGone { .. }
            | Change::InstancesForgotten { .. }
            | Change::OutlinedPart { .. } => Self::Instance,
            Change::InstancesPacked { .. } => Self::Packed,
            Change::JobsEnded { .. } | Change::JobsLabelled { .. } => Self::Outcome,
            Change::JobsForgotten { .. }
            | Change::JobNoted { what: FORGOTTEN | REPLAYED | KEPT | MOVED_ON, .. } => Self::Mark,
            Change::JobNoted { .. } | Change::JobPacked { .. } => Self::Note,
            Change::Scheduled { .. }
            | Change::ScheduleRan { .. }
            | Change::ScheduleOwned { .. } => Self::Schedule,
            Change::Remembered { .. } | Change::Identified { .. } => Self::Ids,
            Change::Stored { .. }
            | Change::Held { .. }
            | Change::Outlined { .. }
            | Change::Continued { .. }
            | Change::Due { .. } => Self::Append,
            Change::Purged { .. } | Change::Forgotten { .. } => Self::Sweep,
            Change::Reserved { .. }
            | Change::Leased { .. }
            | Change::LeasedEach { .. }
            | Change::Returned { .. }
            | Change::Ready { .. }
            | Change::Delayed { .. }
            | Change::Condemned { .. }
            | Change::Explained { .. }
            | Change::Done { .. }
            | Change::Removed { .. } => Self::Named,
            Change::Extended { .. }
            | Change::Acknowledged { .. }
            | Change::AcknowledgedEach { .. }
            | Change::Released { .. }
            | Change::Pushed { .. }
            | Change::Pooled { .. }
            | Change::Received { .. }
            | Change::Begun { .. } => Self::Lease,
        }
    }
}

/// The place of a change in the input.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Position {
    pub block: usize,
    pub offset: usize,
}

/// A change of a queue, as it is read.
pub(super) struct Step<'a> {
    pub change: Change<'a>,
    pub slot: u32,
    pub position: Position,
    pub bytes: usize,
    pub now: Now,
}

/// The slot of a queue, and a sequence.
pub(super) type Address = (u32, u64);

/// What a block contains.
#[derive(Default)]
pub(super) struct Block {
    /// The time before its first change.
    now: Now,
    /// For each kind, bounds of the addresses in its changes.
    bounds: [Option<(Address, Address)>; Kind::Delay as usize + 1],
}

impl Block {
    /// Returns false if it has no change of this kind for these queues.
    pub fn has(&self, kind: Kind, slots: &Slots) -> bool {
        self.meets(kind, (*slots.start(), 0)..=(*slots.end(), u64::MAX))
    }

    /// Returns false if it has no change of this kind for these messages.
    pub fn meets(&self, kind: Kind, addresses: RangeInclusive<Address>) -> bool {
        let bounds = self.bounds[kind as usize];
        bounds.is_some_and(|(low, high)| low <= *addresses.end() && *addresses.start() <= high)
    }

    fn note(&mut self, step: &Step<'_>) -> Result<(), Rejection> {
        let mut add = |kind, first, count: u32| self.add(kind, step.slot, first, count.into());
        match step.change {
            Change::Leased { messages, .. } => {
                let pieces = messages.iter().filter(|it| !it.is_settled());
                pieces.for_each(|it| add(Kind::Named, it.sequence, it.count));
            }
            Change::LeasedEach { messages, .. }
            | Change::Ready { messages, .. }
            | Change::Delayed { messages, .. }
            | Change::Condemned { messages, .. } => {
                add(Kind::Named, messages.sequence, messages.count);
            }
            Change::Done { sequence, count, .. } | Change::Removed { sequence, count, .. } => {
                add(Kind::Named, sequence, count);
            }
            Change::Returned { queue, group, rows } => {
                for change in unpack(queue, group, rows)? {
                    self.note(&Step { change, ..*step })?;
                }
            }
            Change::Due { sequence, .. } => {
                add(Kind::Named, sequence, 1);
                add(Kind::Append, sequence, 1);
            }
            Change::Stored { sequence, .. }
            | Change::Held { sequence, .. }
            | Change::Outlined { sequence, .. }
                if priority_of(sequence) == SCHEDULED =>
            {
                add(Kind::Append, sequence, 1);
                visit_messages(&step.change, |first, it| add(Kind::Delay, first, it.count))?;
            }
            _ => self.add(Kind::of(&step.change), step.slot, 0, u64::MAX),
        }
        Ok(())
    }

    fn add(&mut self, kind: Kind, slot: u32, first: u64, count: u64) {
        let new = ((slot, first), (slot, first.saturating_add(count)));
        let bounds = self.bounds[kind as usize].get_or_insert(new);
        *bounds = (bounds.0.min(new.0), bounds.1.max(new.1));
    }
}

/// A queue that exists after the last change.
pub(super) struct Surviving {
    pub id: QueueId,
    /// Earlier changes of its slot belong to deleted queues.
    declared: Position,
    pub ids: Ids,
}

/// Finds the deduplication ids that a queue remembers. They are numbered in the order of the input.
#[derive(Default)]
pub(super) struct Ids {
    count: u64,
    /// The current limits.
    count_max: u32,
    window_ms: u32,
    /// Ids with a lower number or an earlier time are forgotten.
    pub first: u64,
    pub first_ms: u64,
    /// The changes that have switched `dedup_ms` on or off, in turn.
    switches: Vec<Position>,
}

impl Ids {
    /// Returns true if the queue has `dedup_ms` after the change at a position.
    pub fn has_dedup_at(&self, position: Position) -> bool {
        self.switches.partition_point(|it| *it <= position) % 2 == 1
    }

    fn set_limits(&mut self, options: &QueueOptions, position: Position) {
        (self.count_max, self.window_ms) = (ids_max(options), options.dedup_ids_ms());
        if self.has_dedup_at(position) != (options.dedup_ms > 0) {
            self.switches.push(position);
            self.first = if options.dedup_ms == 0 { self.count } else { self.first };
        }
    }

    fn forget_old(&mut self, now: Now) {
        self.first = self.first.max(self.count.saturating_sub(self.count_max.into()));
        self.first_ms = self.first_ms.max((now.ms() + 1).saturating_sub(self.window_ms.into()));
    }
}

/// A blob. Messages of several slices may refer to it.
#[derive(Default)]
pub(super) struct Blob {
    pub length: u64,
    pub total: u64,
    /// The queue that keeps it until a message refers to it.
    pub keeper: Option<QueueId>,
}

/// The result of the first pass.
pub(super) struct Survey<'a> {
    pub replay: Replay<'a>,
    blocks: Vec<Block>,
    /// The first change of the state, encoded.
    pub began: Vec<u8>,
    pub queues: BTreeMap<u32, Surviving>,
    pub blobs: BTreeMap<BlobId, Blob>,
    /// The time of the last change.
    pub now: Now,
}

impl<'a> Survey<'a> {
    pub fn of(replay: Replay<'a>) -> io::Result<Self> {
        let (blocks, began, queues, blobs, now) = Default::default();
        let mut survey = Self { replay, blocks, began, queues, blobs, now };
        let (mut catalog, mut bytes) = (replay.empty_store().catalog, Vec::new());
        for index in 0..replay.blocks {
            bytes.clear();
            (replay.read)(index, &mut bytes)?;
            let mut now = survey.now;
            let mut block = Block { now, ..Block::default() };
            visit_steps(&bytes, index, &mut now, |step| {
                match step.change {
                    Change::Began { number, ns, slots } => {
                        catalog.begin_again((number, ns), slots);
                        return Ok(true);
                    }
                    Change::Declared { .. } => catalog.reach(step.slot),
                    _ => {}
                }
                survey.note(step, &mut block).map(|()| true).map_err(unfit)
            })?;
            survey.blocks.push(block);
            survey.now = now;
        }
        catalog.began().encode(&mut survey.began);
        survey.queues.values_mut().for_each(|queue| queue.ids.forget_old(survey.now));
        Ok(survey)
    }

    fn note(&mut self, step: &Step<'_>, block: &mut Block) -> Result<(), Rejection> {
        block.note(step)?;
        if let Change::Declared { queue: id, options, .. } = step.change {
            let mut queue = Surviving { id, declared: step.position, ids: Ids::default() };
            queue.ids.set_limits(&options, step.position);
            return self.queues.insert(step.slot, queue).map_or(Ok(()), |_| Err(UNFIT));
        }
        let Some(queue) = self.queues.get_mut(&step.slot) else {
            return step.change.without_queue();
        };
        let mut add_chunk = |id, offset: u64, length: u64, total| {
            let (blob, end) = (self.blobs.entry(id).or_default(), offset.saturating_add(length));
            if length == 0 && total == DROPPED {
                blob.keeper = None;
            } else if end > blob.length {
                (blob.length, blob.total) = (end, blob.total.max(total));
                blob.keeper.get_or_insert(queue.id);
            }
        };
        match step.change {
            Change::Chunk { blob, offset, total, bytes, .. } => {
                add_chunk(blob, offset, bytes.len() as u64, total);
            }
            Change::OutlinedChunk { blob, offset, total, length, .. } => {
                add_chunk(blob, offset, length.into(), total);
            }
            Change::Deleted { .. } => _ = self.queues.remove(&step.slot),
            Change::Altered { options, .. } => {
                queue.ids.forget_old(step.now);
                queue.ids.set_limits(&options, step.position);
            }
            Change::Remembered { hashes, .. } => queue.ids.count += hashes.len() as u64 / 16,
            Change::Stored { count, records, .. } | Change::Identified { count, records, .. } => {
                let records = Records::parse(records, count)?;
                if records.tags().meets(Tags::DEDUPLICATION) {
                    let has_dedup = queue.ids.has_dedup_at(step.position);
                    let ids = records.iter().filter_map(|it| remembered_id(&it, has_dedup));
                    queue.ids.count += ids.count() as u64;
                    block.add(Kind::Ids, step.slot, 0, 0);
                }
            }
            _ => {}
        }
        if self.blobs.is_empty() {
            return Ok(());
        }
        visit_blobs(&step.change, |id| _ = self.blobs.entry(id).and_modify(|it| it.keeper = None))
    }

    /// Returns false if there is no change of this kind for these queues.
    pub fn has(&self, kind: Kind, slots: &Slots) -> bool {
        self.blocks.iter().any(|block| block.has(kind, slots))
    }

    /// Begins another pass over the changes of these queues.
    pub fn scan(&self, slots: &Slots, from: Position) -> Scan<'_> {
        Scan { survey: self, slots: slots.clone(), from, next: from.block, bytes: Vec::new() }
    }

    /// Like [`Scan::visit`], for all changes of these queues and kinds.
    pub fn scan_kinds(
        &self,
        slots: &Slots,
        kinds: &[Kind],
        mut visit: impl FnMut(&Step<'_>) -> io::Result<bool>,
    ) -> io::Result<bool> {
        let mut scan = self.scan(slots, Position::default());
        while scan.read_next(|block| kinds.iter().any(|kind| block.has(*kind, slots)))? {
            if !scan.visit(|step| Ok(!kinds.contains(&Kind::of(&step.change)) || visit(step)?))? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// A pass over the changes of some surviving queues.
pub(super) struct Scan<'a> {
    survey: &'a Survey<'a>,
    slots: Slots,
    from: Position,
    /// The index of the block after the one in `bytes`.
    next: usize,
    bytes: Vec<u8>,
}

impl Scan<'_> {
    /// Reads the next block that is needed. Returns false if there is none.
    pub fn read_next(&mut self, is_needed: impl FnMut(&Block) -> bool) -> io::Result<bool> {
        let Some(skipped) = self.survey.blocks[self.next..].iter().position(is_needed) else {
            return Ok(false);
        };
        self.next += skipped + 1;
        self.bytes.clear();
        (self.survey.replay.read)(self.next - 1, &mut self.bytes).map(|()| true)
    }

    /// Calls `visit` for the changes of that block. Stops and returns false if `visit` does.
    pub fn visit(&self, mut visit: impl FnMut(&Step<'_>) -> io::Result<bool>) -> io::Result<bool> {
        let (Survey { blocks, queues, .. }, index) = (self.survey, self.next - 1);
        visit_steps(&self.bytes, index, &mut { blocks[index].now }, |step| {
            let is_own = step.position >= self.from
                && self.slots.contains(&step.slot)
                && queues.get(&step.slot).is_some_and(|it| it.declared <= step.position);
            Ok(!is_own || visit(step)?)
        })
    }
}

/// Calls `visit` for all changes but those of the time. Stops and returns false if `visit` does.
pub(super) fn visit_steps(
    changes: &[u8],
    block: usize,
    now: &mut Now,
    mut visit: impl FnMut(&Step<'_>) -> io::Result<bool>,
) -> io::Result<bool> {
    let mut reader = Reader::new(changes);
    while !reader.is_empty() {
        let left = reader.peek().len();
        let change = Change::decode(&mut reader).map_err(unfit)?;
        let slot = match change {
            Change::Time { ns, wall_ms } => {
                *now = Now { ns, wall_ms };
                continue;
            }
            Change::Declared { queue, .. } => queue.slot() as u32,
            _ => change.queue().unwrap_or(u32::MAX),
        };
        let position = Position { block, offset: changes.len() - left };
        if !visit(&Step { change, slot, position, bytes: left - reader.peek().len(), now: *now })? {
            return Ok(false);
        }
    }
    Ok(true)
}
