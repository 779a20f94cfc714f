//! Slices of messages.
//!
//! A slice begins with empty logs, at the change at which the slice before it was *closed*. It
//! appends messages until it is closed too, so it has one range of sequences of each log. It then
//! follows these messages to the end of the input. Each change is cut down to them, and the other
//! messages of a lease count as settled.

use std::collections::BTreeMap;
use std::io;

use ringway_protocol::LeaseId;

use super::due::DueMessages;
use super::survey::{Block, Kind, Position, Step};
use super::{Queues, Slice, Slicer, Slots, definitions, ends, unfit};
use crate::log::changes::returned::unpack;
use crate::log::changes::series::Counted;
use crate::log::changes::{Change, List, UNFIT};
use crate::log::logs::{LOGS, priority_of};
use crate::log::piece::Piece;

/// Where a slice begins, and the changes that create its empty queues.
struct Cut {
    position: Position,
    definitions: Vec<u8>,
}

struct Messages {
    slice: Slice,
    /// The first sequences of the logs that existed before it, by slot and priority.
    firsts: BTreeMap<(u32, usize), u64>,
    /// The changes that have appended messages, and these messages.
    appends: u64,
    appended: u64,
    /// The number of messages at which it is closed.
    share: u64,
    closed: Option<Cut>,
    /// Reused memory for the pieces of a lease.
    pieces: Vec<Piece>,
}

impl Slicer<'_> {
    pub(super) fn write_messages(
        &mut self,
        Queues { slots, definitions }: &Queues,
    ) -> io::Result<()> {
        let (survey, fixed_bytes) = (self.survey, self.begin(definitions)?.fixed_bytes);
        let mut cut = Cut { position: Position::default(), definitions: survey.began.clone() };
        let (mut share, mut due) = (u64::MAX, DueMessages::new(survey, slots));
        loop {
            let mut slice = self.begin(&cut.definitions)?;
            slice.fixed_bytes = slice.fixed_bytes.max(fixed_bytes);
            let (mut messages, mut is_complete) = (Messages::new(slice, share), true);
            let mut scan = survey.scan(slots, cut.position);
            while is_complete && scan.read_next(|block| messages.needs(block, slots))? {
                is_complete = scan.visit(|step| {
                    messages.follow(step, &mut due)?;
                    Ok(messages.slice.fits() || messages.appends <= 1)
                })?;
            }
            let Messages { slice, appended, closed, .. } = messages;
            // The last change can exceed the share, which has to fall with each attempt.
            let had = if is_complete { appended } else { appended.min(share) };
            share = slice.next_share(had, is_complete);
            if is_complete {
                let ends = Vec::from_iter(ends(&slice.store));
                self.end(slice, &[Kind::Append, Kind::Named, Kind::Lease])?;
                let Some(next) = closed else { return self.output.end_logs(&ends) };
                cut = next;
            }
        }
    }
}

impl Messages {
    fn new(slice: Slice, share: u64) -> Self {
        let firsts = ends(&slice.store).map(|(slot, at)| ((slot, priority_of(at)), at)).collect();
        Self { slice, firsts, appends: 0, appended: 0, share, closed: None, pieces: Vec::new() }
    }

    /// Returns false if a block cannot change the slice.
    fn needs(&self, block: &Block, slots: &Slots) -> bool {
        let (store, has) = (&self.slice.store, |kind| block.has(kind, slots));
        let mut groups = store.catalog.iter().flat_map(|queue| queue.groups.iter());
        let is_named = |(slot, end)| {
            let first = self.first(slot, end);
            first < end && block.meets(Kind::Named, (slot, first)..=(slot, end))
        };
        has(Kind::Definition)
            || has(Kind::Sweep)
            || has(Kind::Append) && self.closed.is_none()
            || has(Kind::Lease) && groups.any(|(_, group)| group.leased > 0)
            || has(Kind::Named) && ends(store).any(is_named)
    }

    fn follow(&mut self, step: &Step<'_>, due: &mut DueMessages<'_>) -> io::Result<()> {
        match Kind::of(&step.change) {
            Kind::Definition | Kind::Sweep => self.slice.apply(step, step.change),
            Kind::Append => self.append(step, due),
            Kind::Named => self.change_named(step),
            Kind::Lease => self.change_lease(step),
            _ => Ok(()),
        }
    }

    fn append(&mut self, step: &Step<'_>, due: &mut DueMessages<'_>) -> io::Result<()> {
        let is_full =
            self.appended >= self.share || self.slice.peak_bytes >= self.slice.aimed_bytes();
        if is_full && self.appends > 0 && self.closed.is_none() {
            let definitions = definitions(&self.slice.store)?;
            self.closed = Some(Cut { position: step.position, definitions });
        }
        let change = match (step.change, &self.closed) {
            (Change::Due { queue, sequence }, Some(_)) if self.has(queue, sequence) => {
                return self.slice.apply(step, Change::Removed { queue, sequence, count: 1 });
            }
            (_, Some(_)) => return Ok(()),
            (Change::Due { queue, sequence }, None) if !self.has(queue, sequence) => {
                due.outlined(step, sequence, &self.slice)?
            }
            // Its deduplication ids are written already.
            (Change::Stored { queue, sequence, count, records }, None) => {
                Change::Held { queue, sequence, count, records }
            }
            (change, None) => change,
        };
        let before = self.slice.store.segments.live;
        self.slice.apply(step, change)?;
        self.appends += 1;
        self.appended += self.slice.store.segments.live.saturating_sub(before).max(1);
        Ok(())
    }

    fn change_named(&mut self, step: &Step<'_>) -> io::Result<()> {
        let (mut change, slot) = (step.change, step.slot);
        let is_own = match &mut change {
            Change::Returned { queue, group, rows } => {
                let mut changes = unpack(*queue, *group, rows).map_err(unfit)?.into_iter();
                return changes
                    .try_for_each(|change| self.change_named(&Step { change, bytes: 0, ..*step }));
            }
            Change::Reserved { sequence, .. } | Change::Explained { sequence, .. } => {
                self.has(slot, *sequence)
            }
            Change::Done { sequence, count, .. }
            | Change::Removed { sequence, count, .. }
            | Change::Ready { messages: Piece { sequence, count, .. }, .. }
            | Change::Delayed { messages: Piece { sequence, count, .. }, .. }
            | Change::Condemned { messages: Piece { sequence, count, .. }, .. } => {
                (*sequence, *count) = self.own(slot, *sequence, *count);
                *count > 0
            }
            Change::LeasedEach { lease, messages, .. } => {
                let (sequence, count) = self.own(slot, messages.sequence, messages.count);
                *lease = LeaseId(lease.0.wrapping_add(sequence - messages.sequence));
                (messages.sequence, messages.count) = (sequence, count);
                count > 0
            }
            Change::Leased { messages, .. } => {
                self.cut_lease(slot, *messages);
                *messages = List::Values(&self.pieces);
                self.pieces.iter().any(|piece| !piece.is_settled())
            }
            _ => return Err(unfit(UNFIT)),
        };
        if is_own { self.slice.apply(step, change) } else { Ok(()) }
    }

    /// Fills `pieces` with those of a lease, in which the messages of other slices are settled.
    fn cut_lease(&mut self, slot: u32, messages: List<'_, Piece>) {
        self.pieces.clear();
        let mut gap = 0;
        for piece in messages.iter() {
            let (sequence, count) = self.own(slot, piece.sequence, piece.count);
            if count == 0 {
                gap += piece.count;
                continue;
            }
            let before = (sequence - piece.sequence) as u32;
            self.pieces.extend((gap + before > 0).then_some(Piece::settled(gap + before)));
            self.pieces.push(Piece { sequence, count, ..piece });
            gap = piece.count - before - count;
        }
        self.pieces.extend((gap > 0).then_some(Piece::settled(gap)));
    }

    fn change_lease(&mut self, step: &Step<'_>) -> io::Result<()> {
        let slice = &mut self.slice;
        let has = |slice: &Slice, lease| slice.store.leases.slot(lease).is_some();
        match step.change {
            Change::AcknowledgedEach { queue, lease: first, count } => {
                for lease in (Counted { first, count }).ids() {
                    if has(slice, lease) {
                        slice.apply(step, Change::Acknowledged { queue, lease })?;
                    }
                }
            }
            Change::Received { queue, lease, attempt } if !has(slice, lease) => {
                slice.store.leases.forget_attempt(queue, attempt);
            }
            Change::Extended { lease, .. }
            | Change::Acknowledged { lease, .. }
            | Change::Released { lease, .. }
            | Change::Pushed { lease, .. }
            | Change::Pooled { lease, .. }
            | Change::Received { lease, .. }
            | Change::Begun { lease, .. } => {
                if has(slice, lease) {
                    slice.apply(step, step.change)?;
                }
            }
            _ => return Err(unfit(UNFIT)),
        }
        Ok(())
    }

    fn has(&self, slot: u32, sequence: u64) -> bool {
        self.own(slot, sequence, 1).1 > 0
    }

    /// Returns the first sequence and the number of the slice's messages among consecutive ones.
    fn own(&self, slot: u32, sequence: u64, count: u32) -> (u64, u32) {
        let log = priority_of(sequence);
        let queue = self.slice.store.catalog.find(slot).filter(|_| log < LOGS);
        let end = queue.map_or(0, |queue| queue.logs.next_sequence(log));
        let first = self.first(slot, sequence).max(sequence);
        (first, end.min(sequence.saturating_add(count.into())).saturating_sub(first) as u32)
    }

    /// Returns a lower bound for the slice's messages in the log of a sequence.
    fn first(&self, slot: u32, sequence: u64) -> u64 {
        self.firsts.get(&(slot, priority_of(sequence))).copied().unwrap_or(0)
    }
}
