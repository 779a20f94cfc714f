//! Joins the states of slices to one state.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use ringway_protocol::{BlobId, LeaseId};

use super::survey::{Address, Blob, Kind, Step, Survey, visit_steps};
use super::{Visit, unfit};
use crate::clock::Now;
use crate::log::cache::{Key, StoredRun};
use crate::log::changes::{Change, List};
use crate::log::piece::Piece;
use crate::log::records::{NOTES, run_of};
use crate::replay::payloads::visit_blobs;
use crate::replay::record::{RECORD_BYTES_MAX, Write, Writer};
use crate::store::Store;

/// A lease with gaps, which other slices may fill.
struct SplitLease {
    queue: u32,
    group: u16,
    count: u32,
    /// The unsettled messages, each with its index in the lease.
    pieces: Vec<(u32, Piece)>,
    /// The changes that follow its `Leased`. They are the same in each slice.
    taker: Vec<u8>,
}

/// The state that is being written.
pub(super) struct Output<'a> {
    survey: &'a Survey<'a>,
    pub writer: Writer<'a>,
    visit: Visit<'a>,
    written_blobs: BTreeSet<BlobId>,
    /// By their deadlines and ids.
    leases: BTreeMap<(u64, LeaseId), SplitLease>,
    /// The key of the last lease, if it is among these.
    last_lease: Option<(u64, LeaseId)>,
    /// The slot of the queue, the position and the length of each record with notes.
    notes: Vec<(u32, u64, u32)>,
    /// Whether the next messages may follow a gap.
    has_gap: bool,
}

impl<'a> Output<'a> {
    pub fn new(survey: &'a Survey<'a>, write: Write<'a>, visit: Visit<'a>) -> Self {
        let (mut writer, (written_blobs, leases, notes)) = (Writer::new(write), Default::default());
        writer.add_encoded(&survey.began);
        Self {
            survey,
            writer,
            visit,
            written_blobs,
            leases,
            notes,
            last_lease: None,
            has_gap: false,
        }
    }

    /// Adds the changes of these kinds from the state of a slice.
    pub fn add(&mut self, slice: &Store, kinds: &[Kind]) -> io::Result<()> {
        let mut now = Now::default();
        if kinds != [Kind::Note] {
            slice.visit_weighed(&mut *self.visit);
        }
        slice.write_state(&mut |part| {
            let visited = visit_steps(part, 0, &mut now, |step| {
                if kinds.contains(&Kind::of(&step.change)) {
                    self.add_change(step)?;
                }
                Ok(true)
            });
            visited.map(|_| ())
        })
    }

    fn add_change(&mut self, step: &Step<'_>) -> io::Result<()> {
        let (change, queue, ms) = (&step.change, step.slot, step.now.ms());
        match *change {
            Change::Continued { .. } => {
                self.has_gap = true;
                return Ok(());
            }
            Change::Outlined { sequence, .. } | Change::Held { sequence, .. } => {
                if !self.survey.blobs.is_empty() {
                    let mut blobs = Vec::new();
                    visit_blobs(change, |blob| blobs.push(blob)).map_err(unfit)?;
                    blobs.into_iter().try_for_each(|blob| self.add_blob(queue, blob))?;
                }
                // A short gap is filled at its time, and the times of a segment never go back.
                if std::mem::take(&mut self.has_gap) {
                    self.writer.add_at(ms, &Change::Continued { queue, sequence })?;
                }
                return self.writer.add_timed(ms, change);
            }
            Change::Leased { group, lease, ends_ns, messages, .. } => {
                let has_gaps = messages.iter().any(|piece| piece.is_settled());
                self.last_lease = has_gaps.then_some((ends_ns, lease));
                if let Some(key) = self.last_lease {
                    let (count, pieces, taker) = Default::default();
                    let new = SplitLease { queue, group, count, pieces, taker };
                    self.leases.entry(key).or_insert(new).add(messages);
                    return Ok(());
                }
            }
            Change::JobPacked { position, length, .. } => {
                if self.notes.len() == self.notes.capacity() {
                    self.notes.reserve_exact(1 + self.notes.len() / 8);
                }
                self.notes.push((queue, position, length));
            }
            _ if Kind::of(change) == Kind::Lease => {
                if let Some(lease) = self.last_lease.and_then(|key| self.leases.get_mut(&key)) {
                    change.encode(&mut lease.taker);
                    return Ok(());
                }
            }
            _ => {}
        }
        self.writer.add_at(ms, change)
    }

    /// Writes a blob, unless it is written already or was lost.
    fn add_blob(&mut self, queue: u32, blob: BlobId) -> io::Result<()> {
        let found = self.survey.blobs.get(&blob).filter(|_| self.written_blobs.insert(blob));
        let Some(&Blob { length: end, total, .. }) = found else { return Ok(()) };
        (0..end).step_by(RECORD_BYTES_MAX).try_for_each(|offset| {
            let length = (end - offset).min(RECORD_BYTES_MAX as u64) as u32;
            (self.visit)(StoredRun { key: Key::Blob(blob.0), first: offset, count: length }, None);
            let change = Change::OutlinedChunk { queue, blob, offset, total, length };
            self.writer.add_at(self.survey.now.ms(), &change)
        })
    }

    /// Names the records with notes after their last slice. A host that receives the checkpoint
    /// needs them in the order of their positions.
    pub fn end_notes(&mut self) -> io::Result<()> {
        let mut notes = std::mem::take(&mut self.notes);
        notes.sort_unstable();
        for (slot, position, length) in notes {
            let queue = self.survey.queues[&slot].id;
            (self.visit)(run_of(queue, NOTES, position..position + u64::from(length)), None);
            self.writer.add(&Change::OutlinedHistory { queue, kind: NOTES, position, length })?;
        }
        Ok(())
    }

    /// Completes the logs with these ends, after their last slice.
    pub fn end_logs(&mut self, ends: &[Address]) -> io::Result<()> {
        for &(queue, sequence) in ends {
            self.writer.add(&Change::Continued { queue, sequence })?;
        }
        for ((ends_ns, lease), mut split) in std::mem::take(&mut self.leases) {
            let (pieces, SplitLease { queue, group, .. }) = (split.pieces_with_gaps(), &split);
            let (queue, group, messages) = (*queue, *group, List::Values(&pieces));
            self.writer.add(&Change::Leased { queue, group, lease, ends_ns, messages })?;
            self.writer.add_encoded(&split.taker);
        }
        Ok(())
    }

    /// Writes the blobs to which no message refers yet, and the time.
    pub fn finish(mut self) -> io::Result<()> {
        let Survey { blobs, queues, now, .. } = self.survey;
        for (blob, keeper) in blobs.iter().filter_map(|(id, blob)| Some((*id, blob.keeper?))) {
            let slot = keeper.slot() as u32;
            if queues.get(&slot).is_some_and(|queue| queue.id == keeper) {
                self.add_blob(slot, blob)?;
            }
        }
        self.writer.add(&Change::Time { ns: now.ns, wall_ms: now.wall_ms })?;
        self.writer.flush()
    }
}

impl SplitLease {
    fn add(&mut self, messages: List<'_, Piece>) {
        self.taker.clear();
        self.count = 0;
        self.pieces.reserve_exact(messages.iter().filter(|it| !it.is_settled()).count());
        for piece in messages.iter() {
            self.pieces.extend((!piece.is_settled()).then_some((self.count, piece)));
            self.count += piece.count;
        }
    }

    fn pieces_with_gaps(&mut self) -> Vec<Piece> {
        self.pieces.sort_unstable_by_key(|(index, _)| *index);
        let (mut all, mut next) = (Vec::new(), 0);
        for &(index, piece) in &self.pieces {
            all.extend((index > next).then(|| Piece::settled(index - next)));
            all.push(piece);
            next = index + piece.count;
        }
        all.extend((self.count > next).then(|| Piece::settled(self.count - next)));
        Piece::join_cuts(&mut all);
        all
    }
}
