//! Stores moved messages in their new queue. `select` takes them out of the old one.
//!
//! A moved message is stored as a new one, and its delay or due time does not apply again.
//!
//! A dead letter names the queue and the group that it came from. If it is moved back to that
//! queue, only this group gets it. For the other groups it counts as acknowledged from the start.
//! For groups that are created later, it is an ordinary message. One that had come to that queue as
//! a dead letter keeps the headers of the earlier death.

pub(crate) mod select;

use ringway_protocol::name::DEAD_LETTER_SUFFIX;
use ringway_protocol::request::Put;
use ringway_protocol::{Attribute, QueueId, Record, Records, Rejection, record};

use crate::clock::Now;
use crate::log::dead_letter::{
    DEAD_LETTER_HEADERS, Death, LastError, QUEUE_HEADER, begins_death, deaths,
};
use crate::state::control::jobs::noted;
use crate::state::control::tracking::Putting;
use crate::state::groups::GroupSlot;
use crate::state::placements::Stored;
use crate::store::Store;

impl Store {
    /// Returns the queue whose dead letters this queue receives.
    pub fn base_of(&self, dead_letters: QueueId) -> Result<QueueId, Rejection> {
        let base = self.name(dead_letters)?.strip_suffix(DEAD_LETTER_SUFFIX).unwrap_or_default();
        self.catalog.open(base)
    }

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
        let is_dead = record::first(record).is_some_and(|(it, _)| named_queue(&it).is_some());
        let putting =
            group.map_or(if is_dead { Putting::Dead } else { Putting::Moved }, Putting::Replayed);
        self.put_as(putting, &Put::new(target, Records::parse(record, 1)?), now, &mut stored)?;
        if let Some(group) = group {
            let queue = self.catalog.at_mut(target.slot() as u32);
            queue.leave_to(&mut self.segments, group, stored.first_sequence());
            queue.check();
            let holder = GroupSlot { slot: target.slot() as u32, group };
            self.note_return(holder, stored.first_sequence(), now);
            self.hold_replayed_step(holder, stored.first_sequence(), now);
        } else if let Some(base) = self.base_of(target).ok().filter(|_| is_dead) {
            self.adopt_letters(base.slot() as u32, stored.first_sequence());
        }
        Ok(())
    }
}

/// How a message is moved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Return {
    /// Whether to remove the headers that made the message a dead letter.
    pub redrive: bool,
    /// Whether the target is the queue that the message came from. It may have been renamed since.
    pub to_origin: bool,
}

/// Returns the name of the queue in which a dead letter has died last, according to its header.
pub fn named_queue<'a>(record: &Record<'a>) -> Option<&'a str> {
    record.header(QUEUE_HEADER).and_then(|name| str::from_utf8(name).ok())
}

/// Appends a moved message to `out` in the form that its target queue stores: without delay, due
/// time and deduplication id, and without the headers of its last `undone` deaths. All other
/// headers are kept, even if their names are reserved for the server, because the sender may have
/// set them: for example, one says where to send a reply.
fn rewrite(record: &Record<'_>, undone: usize, out: &mut Vec<u8>) {
    let mut deaths = 0;
    let is_kept = |attribute: &Attribute<'_>| match attribute {
        Attribute::DelayMs(_) | Attribute::AtMs(_) | Attribute::DeduplicationId(_) => false,
        Attribute::Header { name, .. } if undone > 0 => {
            deaths += usize::from(begins_death(name));
            deaths > undone || !DEAD_LETTER_HEADERS.contains(name) && !LastError::is_header(name)
        }
        _ => true,
    };
    let attributes: Vec<_> = record.attributes().filter(is_kept).collect();
    record::write(out, &attributes, record.payload);
}
