//! Makes room in a full queue whose jobs may have failure handlers. The handler of a job that
//! `drop-oldest` drops gets a job of its own, which no later put drops.

use ringway_protocol::record::{HANDLER, ON_FAILURE};
use ringway_protocol::{Code, Rejection};

use crate::log::logs::priority_of;
use crate::log::piece::{FreeRun, Piece};
use crate::operations::settle::failures::Failure;
use crate::state::free::{FULL, HANDLER_PRIORITY, Wanted, drop_oldest, find_room};
use crate::state::groups::GroupSlot;
use crate::store::Store;

const HANDLERS_WAIT: Rejection = Rejection::new(
    Code::QueueFull,
    "the queue is full, and cannot drop more jobs until the failure handlers of the dropped ones \
     have run: start workers for them",
);

impl Store {
    /// Makes room for a put. If there is not enough, drops no message that a group needs, but
    /// possibly kept ones.
    pub(super) fn make_room(&mut self, slot: u32, wanted: Wanted) -> Result<(), Rejection> {
        let oldest = find_room(self.catalog.at_mut(slot), &mut self.segments, wanted)?;
        if oldest.is_empty() {
            return Ok(());
        }
        if self.controlled.is_redriving {
            return Err(FULL);
        }
        if self.catalog.at(slot).may_have_handlers() {
            self.call_handlers(slot, &oldest)?;
        }
        drop_oldest(self.catalog.at_mut(slot), &mut self.segments, &oldest);
        Ok(())
    }

    fn call_handlers(&mut self, slot: u32, oldest: &[FreeRun]) -> Result<(), Rejection> {
        let (queue, segments) = (self.catalog.at(slot), &self.segments);
        let pieces = oldest.iter().map(|run| segments.piece(run.slot, run.sequence, run.count));
        let (mut jobs, mut has_handler_job) = (Vec::<(GroupSlot, Piece)>::new(), false);
        for piece in pieces {
            segments[piece.segment].for_each_traits(piece, |one, traits| {
                has_handler_job |= priority_of(one.sequence) == HANDLER_PRIORITY
                    && traits.header(HANDLER).is_some();
                if queue.task_handlers().is_some() || traits.header(ON_FAILURE).is_some() {
                    let mut groups = queue.groups.iter().map(|(group, _)| group);
                    let group = groups.find(|it| {
                        queue.answers(*it) && queue.needs(segments, &self.leases, *it, &one)
                    });
                    jobs.extend(group.map(|group| (GroupSlot { slot, group }, one)));
                }
            });
        }
        let lacks_room = !jobs.is_empty()
            && (self.segments.changes.lacks_last_room(slot)
                || self.lacks_memory_for_handlers(slot));
        if has_handler_job || lacks_room {
            return Err(HANDLERS_WAIT);
        }
        jobs.iter().for_each(|(holder, one)| self.note_failure(*holder, one, Failure::Dropped));
        Ok(())
    }
}
