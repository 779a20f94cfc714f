//! Slices of instances, outcomes, notes and schedules.
//!
//! Tables without an order are divided by the hashes of their ids. Outcomes and packed instances
//! have to keep their order, so they are divided by stretches of the input, like messages.

use std::collections::BTreeMap;
use std::io;

use ringway_workflows::packed_ids;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::survey::{Kind, Position, Step};
use super::{Queues, Slice, Slicer, unfit};
use crate::log::changes::job::Job;
use crate::log::changes::{Change, List, UNFIT};
use crate::state::control::jobs::Jobs;

/// The number of different hashes.
const HASHES: u64 = 1 << 16;

/// The hashes of a slice.
struct Hashes {
    range: std::ops::Range<u64>,
    seed: u64,
}

impl Hashes {
    fn has_name(&self, step: &Step<'_>, name: &str) -> bool {
        self.has(xxh3_64_with_seed(name.as_bytes(), self.seed ^ u64::from(step.slot)).into())
    }

    /// The lowest bits of a job's hash choose its place in the index, so they must still differ.
    fn has(&self, hash: u128) -> bool {
        self.range.contains(&((hash as u64 >> 32) % HASHES))
    }
}

impl Slicer<'_> {
    pub(super) fn write_schedules(&mut self, queues: &Queues) -> io::Result<()> {
        self.write_by_hashes(queues, &[Kind::Schedule], |slice, step, hashes| match step.change {
            Change::Scheduled { name, .. }
            | Change::ScheduleRan { name, .. }
            | Change::ScheduleOwned { name, .. } => {
                slice.apply_if(hashes.has_name(step, name), step)
            }
            _ => Err(unfit(UNFIT)),
        })
    }

    /// Writes the instances that are whole, and then the packed ones. Each form of an instance
    /// replaces the other one.
    pub(super) fn write_instances(&mut self, queues: &Queues) -> io::Result<()> {
        let remove = |slice: &mut Slice, step: &Step<'_>, id: &str| {
            slice.apply(step, Change::InstanceGone { queue: step.slot, id })
        };
        let kinds = [Kind::Instance, Kind::Packed];
        self.write_by_hashes(queues, &kinds, |slice, step, hashes| match step.change {
            Change::Instance { id, .. }
            | Change::InstanceGone { id, .. }
            | Change::OutlinedPart { id, .. } => slice.apply_if(hashes.has_name(step, id), step),
            Change::InstancesPacked { rows, .. } => {
                let mut own = packed_ids(rows).filter(|id| hashes.has_name(step, id));
                own.try_for_each(|id| remove(slice, step, id))
            }
            Change::InstancesForgotten { .. } => Ok(()),
            _ => Err(unfit(UNFIT)),
        })?;
        let (read, written) = ([Kind::Packed, Kind::Instance], [Kind::Packed, Kind::Records]);
        self.write_by_stretches(queues, &read, &written, |slice, step, is_open| match step.change {
            // An id is packed again only after it has had a new head, which is part 0.
            Change::InstancesPacked { .. } => slice.apply_if(is_open, step),
            Change::Instance { id, part: 0, .. } => remove(slice, step, id),
            Change::Instance { .. } | Change::OutlinedPart { .. } => Ok(()),
            _ => slice.apply(step, step.change),
        })
    }

    /// Writes the outcomes of jobs, and then the notes about them.
    pub(super) fn write_jobs(&mut self, queues: &Queues) -> io::Result<()> {
        let (mut order, kinds) = (Order::default(), [Kind::Note, Kind::Outcome, Kind::Mark]);
        self.write_by_stretches(queues, &kinds[1..], &kinds[1..], |slice, step, is_open| {
            order.follow_outcomes(slice, step, is_open)
        })?;
        self.write_by_hashes(queues, &kinds, |slice, step, hashes| {
            order.follow_notes(slice, step, hashes)
        })?;
        self.output.end_notes()
    }

    /// Writes the changes of the first kind, from slices that follow those of all these kinds.
    fn write_by_hashes(
        &mut self,
        queues: &Queues,
        kinds: &[Kind],
        mut follow: impl FnMut(&mut Slice, &Step<'_>, &Hashes) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut first, mut share, seed) = (0, HASHES, self.survey.replay.config.seed);
        while first < HASHES && self.survey.has(kinds[0], &queues.slots) {
            let hashes = Hashes { range: first..HASHES.min(first + share), seed };
            let mut slice = self.begin(&queues.definitions)?;
            let is_complete = self.survey.scan_kinds(&queues.slots, kinds, |step| {
                follow(&mut slice, step, &hashes)?;
                Ok(slice.fits() || share == 1)
            })?;
            share = slice.next_share(hashes.range.end - first, is_complete);
            if is_complete {
                self.end(slice, &kinds[..1])?;
                first = hashes.range.end;
            }
        }
        Ok(())
    }

    /// Writes slices of the entries that the first kind of changes adds, and the second one alters.
    /// `follow` is told whether its slice still takes new entries.
    fn write_by_stretches(
        &mut self,
        queues: &Queues,
        read: &[Kind],
        written: &[Kind],
        mut follow: impl FnMut(&mut Slice, &Step<'_>, bool) -> io::Result<()>,
    ) -> io::Result<()> {
        let (survey, slots) = (self.survey, &queues.slots);
        let mut next = survey.has(read[0], slots).then(Position::default);
        while let Some(from) = next.take() {
            let (mut slice, mut scan) =
                (self.begin(&queues.definitions)?, survey.scan(slots, from));
            while scan.read_next(|block| {
                block.has(read[1], slots) || next.is_none() && block.has(read[0], slots)
            })? {
                scan.visit(|step| {
                    if let Change::JobsEnded { .. } | Change::InstancesPacked { .. } = step.change
                        && Kind::of(&step.change) == read[0]
                        && slice.peak_bytes >= slice.aimed_bytes()
                        && step.position > from
                    {
                        next.get_or_insert(step.position);
                    }
                    if read.contains(&Kind::of(&step.change)) {
                        follow(&mut slice, step, next.is_none())?;
                    }
                    Ok(true)
                })?;
            }
            self.end(slice, written)?;
        }
        Ok(())
    }
}

/// Finds the outcomes that a `JobsForgotten` means, since it has only their number.
#[derive(Default)]
struct Order {
    /// Where the input has each outcome of the current slice, by the slots of queue and job.
    positions: BTreeMap<u32, Vec<Position>>,
    /// For each such change, the number of its outcomes that the slices so far have had, and the
    /// position of the last one.
    forgotten: BTreeMap<Position, (u32, Position)>,
}

impl Order {
    fn follow_outcomes(
        &mut self,
        slice: &mut Slice,
        step: &Step<'_>,
        is_open: bool,
    ) -> io::Result<()> {
        match step.change {
            Change::JobsEnded { jobs, .. } if is_open => self.add(slice, step, jobs, |_| true),
            Change::JobsEnded { .. } | Change::JobsLabelled { .. } => slice.apply_if(is_open, step),
            Change::JobNoted { id, .. } => {
                let is_own = jobs_of(slice, step).find(id).is_some();
                slice.apply_if(is_own, step)
            }
            Change::JobsForgotten { queue, count } => {
                let (found, last) = self.forgotten.entry(step.position).or_default();
                let before = *found;
                for slot in jobs_of(slice, step).tracked().take((count - before) as usize) {
                    (*found, *last) = (*found + 1, self.positions[&queue][slot as usize]);
                }
                slice.apply(step, Change::JobsForgotten { queue, count: *found - before })
            }
            _ => Err(unfit(UNFIT)),
        }
    }

    fn follow_notes(
        &mut self,
        slice: &mut Slice,
        step: &Step<'_>,
        hashes: &Hashes,
    ) -> io::Result<()> {
        match step.change {
            Change::JobsEnded { jobs, .. } => self.add(slice, step, jobs, |id| hashes.has(id)),
            Change::JobsLabelled { .. } => Ok(()),
            Change::JobNoted { id, .. } | Change::JobPacked { id, .. } => {
                slice.apply_if(hashes.has(id), step)
            }
            Change::JobsForgotten { queue, .. } => {
                let (_, last) = self.forgotten.get(&step.position).ok_or_else(|| unfit(UNFIT))?;
                let is_meant = |slot: &u32| self.positions[&queue][*slot as usize] <= *last;
                let count = jobs_of(slice, step).tracked().take_while(is_meant).count() as u32;
                slice.apply(step, Change::JobsForgotten { queue, count })
            }
            _ => Err(unfit(UNFIT)),
        }
    }

    /// Adds some of the outcomes of a step to a slice.
    fn add(
        &mut self,
        slice: &mut Slice,
        step: &Step<'_>,
        jobs: List<'_, Job>,
        is_own: impl Fn(u128) -> bool,
    ) -> io::Result<()> {
        let own = (step.position.offset..).zip(jobs.iter()).filter(|(_, job)| is_own(job.id));
        let (offsets, own): (Vec<_>, Vec<_>) = own.unzip();
        slice.apply(step, Change::JobsEnded { queue: step.slot, jobs: List::Values(&own) })?;
        let (positions, jobs) =
            (self.positions.entry(step.slot).or_default(), jobs_of(slice, step));
        for (offset, slot) in offsets.into_iter().rev().zip(jobs.latest_first(None)) {
            positions.resize(positions.len().max(slot as usize + 1), Position::default());
            positions[slot as usize] = Position { offset, ..step.position };
        }
        Ok(())
    }
}

fn jobs_of<'a>(slice: &'a mut Slice, step: &Step<'_>) -> &'a Jobs {
    slice.store.catalog.at_mut(step.slot).jobs()
}
