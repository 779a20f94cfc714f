//! Stores a moved message in its new queue, and ends it in the old one.
//!
//! A moved message is stored as a new one, and its delay or due time does not apply again.
//!
//! A dead letter names the queue and the group that it came from. If it is moved back to that
//! queue, only this group gets it. For the other groups it counts as acknowledged from the start.
//! For groups that are created later, it is an ordinary message. One that had come to that queue as
//! a dead letter keeps the headers of the earlier death.

use ringway_protocol::reply::Settlement;
use ringway_protocol::request::{DEFAULT_GROUP_NAME, Put, Settle};
use ringway_protocol::{QueueId, Record, Records, Rejection, record};

use crate::clock::Now;
use crate::log::dead_letter::{Death, deaths};
use crate::operations::moving::{Return, named_queue, rewrite};
use crate::state::control::jobs::noted;
use crate::state::control::tracking::Putting;
use crate::state::groups::GroupSlot;
use crate::state::leases::End;
use crate::state::placements::Stored;
use crate::store::Store;

impl Store {
    /// Stores a message that has left another queue. Refuses a returning dead letter if the group
    /// in which it died was deleted.
    pub fn put_moved(
        &mut self,
        target: QueueId,
        record: &Record<'_>,
        how: Return,
        now: Now,
    ) -> Result<(), Rejection> {
        let death = self.death_in(target, record, how)?;
        let groups = &self.catalog.get(target)?.groups;
        let group = death.group.map(|group| groups.named(group)).transpose()?;
        let other = self.check_return(target, record, death)?;
        let mut copy = Vec::new();
        let name = self.name(target)?;
        let there = deaths(record).zip(1..).filter(|(death, _)| death.queue == Some(name));
        let undone = there.last().map_or(usize::MAX, |(_, deaths)| deaths);
        rewrite(record, if how.redrive { undone } else { 0 }, &mut copy);
        self.controlled.is_redriving = how.redrive;
        self.controlled.returns_other_letter = other.is_some();
        let outcome = self.put_for_group(target, group, &copy, now);
        (self.controlled.is_redriving, self.controlled.returns_other_letter) = (false, false);
        if let Some(id) = other.filter(|_| outcome.is_ok()) {
            self.catalog.get_mut(target)?.jobs().mark(
                id,
                noted::FORGOTTEN,
                &mut self.segments.changes,
            );
        }
        if let Some((stored, _)) = record::first(&copy).filter(|_| outcome.is_ok()) {
            for origin in deaths(&stored).filter_map(|death| death.queue) {
                self.note_origin(target.slot() as u32, origin);
            }
        }
        outcome
    }

    /// Returns the death that a message undoes by its move, which is empty if there is none. Only
    /// the group of that death gets the message.
    fn death_in<'a>(
        &self,
        target: QueueId,
        record: &Record<'a>,
        how: Return,
    ) -> Result<Death<'a>, Rejection> {
        let queue = self.catalog.get(target)?;
        // A redrive can pass over the queues in which the letter has died since.
        let mut known = deaths(record).take(if how.redrive { usize::MAX } else { 1 });
        let death = known.find(|it| it.queue == Some(queue.name.as_str()));
        Ok(death.or_else(|| deaths(record).next().filter(|_| how.to_origin)).unwrap_or_default())
    }

    /// Stores one message for one group, or for all groups if `group` is `None`.
    fn put_for_group(
        &mut self,
        target: QueueId,
        group: Option<usize>,
        record: &[u8],
        now: Now,
    ) -> Result<(), Rejection> {
        let mut stored = Stored::new();
        // For a workflow, a letter is a start like any other.
        let is_dead = !self.has_workflow(target)
            && record::first(record).is_some_and(|(it, _)| named_queue(&it).is_some());
        let putting = group.map_or(Putting::Moved, Putting::Replayed);
        self.put_as(putting, &Put::new(target, Records::parse(record, 1)?), now, &mut stored)?;
        if let Some(group) = group {
            let queue = self.catalog.at_mut(target.slot() as u32);
            queue.leave_to(&mut self.segments, group, stored.first_sequence());
            queue.check();
            let holder = GroupSlot { slot: target.slot() as u32, group };
            self.note_return(holder, stored.first_sequence(), now);
            self.hold_replayed_step(holder, stored.first_sequence(), now);
        } else if is_dead {
            if let Ok(base) = self.base_of(target) {
                self.adopt_letters(base.slot() as u32, stored.first_sequence());
            }
            self.report_moved_letter(target, record, stored.first_sequence());
        }
        Ok(())
    }

    /// Tells a workflow where the dead letter of its step is now. Those of further consumer groups
    /// are not its concern.
    fn report_moved_letter(&mut self, target: QueueId, record: &[u8], sequence: u64) {
        if let Some((letter, _)) = record::first(record)
            && let Some(death) = deaths(&letter).last()
            && death.queue != self.name(target).ok()
            && death.group.is_none_or(|group| group == DEFAULT_GROUP_NAME)
        {
            let notice = self.notice_of_letter(&letter, target, sequence);
            self.segments.notices.extend(notice);
        }
    }

    /// Ends the lease of a move. The named messages are in their new queue, and the rest return.
    pub fn settle_moved(&mut self, moved: &Settle<'_>, now: Now) {
        self.note_letters_moved(moved);
        let outcome = self.settle(moved, now, &mut Vec::new(), End::Acknowledged);
        let Ok((Settlement { settled, .. }, Some(group))) = outcome else { return };
        let queue = self.catalog.at_mut(moved.queue.slot() as u32);
        queue.counters.moved_out += u64::from(settled);
        queue.groups.at_mut(group).counters.removed += u64::from(settled);
        queue.check();
        self.release(moved.queue, moved.lease, now);
        self.stir(moved.queue, now.ns);
        self.offer(moved.queue, group);
    }
}
