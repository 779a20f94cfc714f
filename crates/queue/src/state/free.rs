//! Finds messages that no group has under a lease, so that they can be removed, or dropped to make
//! room.
//!
//! A message is free if it is waiting in every group that needs it: the group's cursor has not
//! reached it, or the group has it as returned, delayed or set aside. Adjacent messages are often
//! in the same state for every group, so they are examined in stretches.
//!
//! The policy `drop-oldest` chooses all messages that it drops before the first one is dropped, so
//! a put that is refused costs no message. The oldest messages of the least urgent priority are
//! dropped first, and no more than necessary. Messages that a replay brought back are dropped only
//! if the other messages do not make enough room, since they count only towards the limit on bytes.

use ringway_protocol::record::HANDLER;
use ringway_protocol::{Code, FullPolicy, Records, Rejection};

use super::ending::Ending;
use super::groups::Group;
use super::leases::Leases;
use super::queue::Queue;
use crate::containers::slab::NIL;
use crate::log::Log;
use crate::log::cursor::Cursor;
use crate::log::logs::{SCHEDULED, first_of, priority_of};
use crate::log::piece::{Budget, FreeRun, Piece};
use crate::log::segment::Segment;
use crate::log::segments::Segments;

pub(crate) const FULL: Rejection = Rejection::new(
    Code::QueueFull,
    "the queue is full: this would exceed messages_max or bytes_max; `ringway queue alter` raises \
        them with --messages-max and --bytes-max",
);

const NONE_TO_DROP: Rejection = Rejection::new(
    Code::QueueFull,
    "the queue is full, and too few messages can be dropped, since leased and scheduled ones stay; \
        `ringway queue alter` raises --messages-max and --bytes-max",
);

/// The priority of the failure handlers' jobs under `drop-oldest`, which reaches it last.
pub(crate) const HANDLER_PRIORITY: usize = SCHEDULED - 1;

/// Maximum number of leased messages and stretches that one put examines.
const LOOKS_MAX: u32 = 65_536;

/// So many adjacent messages that are gone count as one look. A leased message keeps its segment,
/// in which all others may have been dropped.
const GONE_PER_LOOK: u32 = 1_024;

/// The number of bytes that a full queue tries to drop at once when it exceeds its limit on bytes.
const DROPPED_BYTES: u64 = 64 << 10;

/// The parameters of a search for free messages.
struct Search {
    /// True if messages that a replay brought back are skipped.
    pub spares_replays: bool,
    /// The number of messages and stretches that may still be examined.
    pub looks: u32,
}

impl Queue {
    /// Returns true if a group has neither finished a message nor let it die. Visits the leases of
    /// the group unless the message is waiting.
    pub fn needs(&self, segments: &Segments, leases: &Leases, index: usize, one: &Piece) -> bool {
        let (group, sequence) = (self.groups.at(index), one.sequence);
        if priority_of(sequence) == SCHEDULED {
            return true;
        }
        let cursor = self.logs.at(priority_of(sequence)).cursors.at(index);
        let key = segments[one.segment].key_of(sequence);
        let waits = cursor.awaits(sequence)
            || group.waiting_from(cursor, sequence).any(|run| run.sequence <= sequence)
            || group.keys.aside_with(key, sequence).is_some();
        let mut leased = leases.of_group(group.leases).flat_map(|it| it.unsettled_pieces(segments));
        waits && !group.is_pending(sequence)
            || leased.any(|piece| (piece.sequence..piece.end()).contains(&sequence))
    }

    /// Returns true if no group that needs a message has it under a lease.
    pub fn is_free(&self, segment: &Segment, log: &Log, sequence: u64) -> bool {
        let (waiting, _) = self.standing(segment, log, sequence);
        waiting == log.needing(segment, sequence)
    }

    /// Returns in how many groups a message is waiting, and the next sequence for which the answer
    /// may be different.
    fn standing(&self, segment: &Segment, log: &Log, sequence: u64) -> (u16, u64) {
        let (mut waiting, mut until) = (0, log.next_sequence());
        for (index, group) in self.groups.iter() {
            let cursor = log.cursors.at(index);
            if !cursor.active || cursor.start > sequence {
                until = if cursor.active { until.min(cursor.start) } else { until };
            } else if cursor.sequence <= sequence {
                let (skipped, end) = cursor.skipped.look(sequence);
                waiting += u16::from(!skipped);
                until = until.min(end);
            } else {
                let aside = group.keys.aside_with(segment.key_of(sequence), sequence);
                let runs = group.waiting_from(cursor, sequence).chain(aside.map(Piece::run));
                match runs.min_by_key(|run| run.sequence) {
                    Some(run) if run.sequence <= sequence => {
                        (waiting, until) = (waiting + 1, until.min(run.end()));
                    }
                    // The next message may be set aside.
                    _ if group.keys.count > 0 => until = sequence + 1,
                    next => until = until.min(next.map_or(cursor.sequence, |run| run.sequence)),
                }
            }
        }
        (waiting, until)
    }

    /// Returns the first sequence at or after `from` that may be waiting in some group, and a
    /// segment at or before that message.
    fn next_waiting(&self, segments: &Segments, log: &Log, from: u64) -> Option<(u64, u32)> {
        let groups = self.groups.iter().map(|(index, group)| (group, log.cursors.at(index)));
        let firsts = groups.filter(|(_, cursor)| cursor.active).filter_map(|(group, cursor)| {
            let ahead = from.max(cursor.sequence);
            let fresh = cursor.segment != NIL && ahead < log.next_sequence();
            let behind = group.waiting_from(cursor, from);
            let behind = behind.map(|run| (run.sequence.max(from), run.slot));
            let first = behind.chain(fresh.then_some((ahead, cursor.segment))).min();
            let end = first.map_or(cursor.sequence, |(first, _)| first.min(cursor.sequence));
            group.keys.first_aside(log, segments, from..end).or(first)
        });
        firsts.min()
    }

    /// Returns the next free messages of a priority, starting at the sequence `from`. Returns at
    /// most `messages_max`.
    fn next_free(
        &self,
        segments: &Segments,
        priority: usize,
        from: u64,
        messages_max: u32,
        search: &mut Search,
    ) -> Option<FreeRun> {
        let log = self.logs.get(priority)?;
        let (mut at, mut near) = (from, NIL);
        while search.looks > 0 {
            let (first, known) = self.next_waiting(segments, log, at)?;
            if near == NIL || segments[near].first_sequence < segments[known].first_sequence {
                near = known;
            }
            near = log.find_from(segments, Some(near), first)?;
            let segment = &segments[near];
            at = first.max(segment.first_sequence);
            let (index, last) = (segment.index(at), segment.index(segment.end()));
            if let gone @ 1.. = segment.done.alike(index, last, true) {
                search.looks = search.looks.saturating_sub(gone.div_ceil(GONE_PER_LOOK));
                at += u64::from(gone);
                continue;
            }
            let (waiting, until) = self.standing(segment, log, at);
            let end = until.min(segment.end());
            let needing = log.cursors.needing(at);
            let (passed, count) =
                free_run(segment, index, segment.index(end), waiting, needing, search);
            search.looks = search.looks.saturating_sub(1 + passed);
            if count > 0 {
                let sequence = at + u64::from(passed);
                return Some(FreeRun { sequence, slot: near, count: count.min(messages_max) });
            }
            at = end;
        }
        None
    }

    /// Returns the oldest messages that must be dropped to reduce the queue by `over`. Returns
    /// `None` if too few messages are free.
    pub fn oldest_to_drop(&self, segments: &Segments, over: Wanted) -> Option<Vec<FreeRun>> {
        if over.messages == 0 && over.bytes < DROPPED_BYTES {
            // Drop more than necessary, so that most puts find room that an earlier put has made.
            let more = Wanted { bytes: DROPPED_BYTES, ..over };
            if let Some(plan) = self.plan_drops(segments, more, true) {
                return Some(plan);
            }
        }
        let plan = self.plan_drops(segments, over, true);
        if plan.is_none() && self.logs.counted() < self.logs.live() {
            return self.plan_drops(segments, over, false);
        }
        plan
    }

    fn plan_drops(
        &self,
        segments: &Segments,
        mut over: Wanted,
        spares_replays: bool,
    ) -> Option<Vec<FreeRun>> {
        let mut search = Search { spares_replays, looks: LOOKS_MAX };
        let mut places = Vec::new();
        let names_blobs = self.logs.blob_bytes() > 0;
        for priority in 0..if self.logs.is_single() { 1 } else { SCHEDULED } {
            let mut at = first_of(priority);
            while over.messages > 0 || over.bytes > 0 {
                // A blob is freed with the last message that refers to it, so these messages are
                // examined one by one.
                let most = match over.messages {
                    0 if names_blobs => 1,
                    0 => u32::MAX,
                    messages => u32::try_from(messages).unwrap_or(u32::MAX),
                };
                let next = self.next_free(segments, priority, at, most, &mut search);
                let Some(mut place) = next else { break };
                let segment = &segments[place.slot];
                let offset = segment.offset_of(place.sequence);
                // Take the records that fit into one byte less than is needed. One more record then
                // frees enough.
                let most = if over.messages == 0 { over.bytes - 1 } else { u64::MAX };
                let most = u32::try_from(most).unwrap_or(u32::MAX);
                let (mut count, mut bytes) = match segment.is_plain() {
                    false => {
                        segment.reach(offset, Budget { messages_max: place.count, bytes_max: most })
                    }
                    // Old records are not in the CPU's cache, so use the marks instead of reading
                    // each length.
                    true => segment.within(
                        place.sequence,
                        offset,
                        Budget { messages_max: place.count, bytes_max: most },
                    ),
                };
                if count < place.count {
                    (count, bytes) = (count + 1, bytes + segment.span(offset + bytes, 1));
                }
                place.count = count;
                let freed = segments.blob_bytes(place.slot, place.sequence, count);
                over.bytes = over.bytes.saturating_sub(u64::from(bytes) + freed);
                let counted = count - self.revived(segments, &place);
                over.messages = over.messages.saturating_sub(counted.into());
                at = place.end();
                places.push(place);
            }
        }
        (over.messages == 0 && over.bytes == 0).then_some(places)
    }

    /// Returns how many of the messages a replay brought back. These do not count towards the limit
    /// on messages.
    fn revived(&self, segments: &Segments, place: &FreeRun) -> u32 {
        let segment = &segments[place.slot];
        if segment.revived == 0 {
            return 0;
        }
        let first = segment.index(place.sequence);
        (first..first + place.count).filter(|index| segment.done.is_revived(*index)).count() as u32
    }
}

/// Finds the first free messages of a stretch that begins with one that is not gone. Returns how
/// many messages precede them, and their number.
///
/// `waiting` is the number of groups in which the stretch is waiting. `needing` is the number of
/// groups that need it, if the segment does not count them for each message.
fn free_run(
    segment: &Segment,
    from: u32,
    end: u32,
    waiting: u16,
    needing: u16,
    search: &Search,
) -> (u32, u32) {
    let done = &segment.done;
    if !done.is_shared() {
        return (0, if waiting == needing { done.alike(from, end, false) } else { 0 });
    }
    let is_free = |index: &u32| {
        done.left(*index) == waiting
            && !done.is_gone(*index)
            && !(search.spares_replays && done.is_revived(*index))
    };
    let most = end.min(from.saturating_add(search.looks));
    let passed = (from..most).take_while(|index| !is_free(index)).count() as u32;
    (passed, (from + passed..end).take_while(is_free).count() as u32)
}

impl Group {
    /// Returns the first run of returned messages that ends after `sequence`, and that of delayed
    /// ones.
    fn waiting_from(
        &self,
        cursor: &Cursor,
        sequence: u64,
    ) -> impl Iterator<Item = FreeRun> + use<> {
        let delayed = self.delayed.as_ref().and_then(|delayed| delayed.from(sequence).next());
        let delayed = delayed.map(|(piece, _)| piece.run());
        // Delayed messages can belong to any priority.
        let delayed = delayed.filter(|run| priority_of(run.sequence) == priority_of(sequence));
        [cursor.returned_runs(sequence).next(), delayed].into_iter().flatten()
    }
}

impl Queue {
    /// Returns the log of the failure handlers' jobs, if its first free or its last message is one.
    fn handler_jobs(&self, segments: &Segments) -> Option<&Log> {
        let log = self.logs.get(HANDLER_PRIORITY).filter(|log| log.live > 0)?;
        let search = &mut Search { spares_replays: false, looks: LOOKS_MAX };
        let first =
            self.next_free(segments, HANDLER_PRIORITY, first_of(HANDLER_PRIORITY), 1, search);
        let ends = first.map(|it| it.sequence).into_iter().chain([log.next_sequence() - 1]);
        let mut messages = ends.filter_map(|sequence| self.message(segments, sequence));
        messages.any(|one| segments.traits_of(&one).header(HANDLER).is_some()).then_some(log)
    }

    /// Returns the refusal of a put for which the queue has no room.
    #[cold]
    pub(crate) fn full(&self) -> Rejection {
        let mut delayed = self.groups.iter().filter_map(|(_, group)| group.delayed.as_deref());
        let sentence = "the queue is full, and has failed jobs that wait for room in its queue of \
                        dead letters or on the disk: make room there";
        match delayed.any(|it| it.has_pending()) {
            true => Rejection::new(Code::QueueFull, sentence),
            false => FULL,
        }
    }
}

/// Finds room for a put. Returns the messages that must be dropped before it is stored. Drops kept
/// messages if necessary, but none that a group needs.
pub(crate) fn find_room(
    queue: &mut Queue,
    segments: &mut Segments,
    wanted: Wanted,
) -> Result<Vec<FreeRun>, Rejection> {
    queue.could_hold(wanted)?;
    let drops = queue.options.full_policy == FullPolicy::DropOldest;
    let excess = |queue: &Queue| Wanted {
        messages: (queue.logs.counted() + wanted.messages)
            .saturating_sub(queue.options.messages_max),
        bytes: (queue.used_bytes() + wanted.bytes).saturating_sub(queue.options.bytes_max),
    };
    let mut over = excess(queue);
    if over.bytes > 0 && (drops || over.messages == 0 && over.bytes <= queue.logs.kept().bytes) {
        queue.give_kept_up(segments, wanted.bytes);
        over = excess(queue);
    }
    if drops && let Some(handlers) = queue.handler_jobs(segments) {
        // These may exceed the limits. Dropping further jobs for them would only add more.
        let less =
            |over: u64, own, of_handlers| over.saturating_sub(of_handlers).max(over.min(own));
        over.messages = less(over.messages, wanted.messages, handlers.live);
        over.bytes = less(over.bytes, wanted.bytes, handlers.live_bytes);
    }
    match (over, drops) {
        (Wanted { messages: 0, bytes: 0 }, _) => Ok(Vec::new()),
        (_, true) => queue.oldest_to_drop(segments, over).ok_or(NONE_TO_DROP),
        (_, false) => Err(queue.full()),
    }
}

/// Drops the messages that [`find_room`] has chosen.
pub(crate) fn drop_oldest(queue: &mut Queue, segments: &mut Segments, oldest: &[FreeRun]) {
    queue.remove_all(segments, oldest, Ending::Dropped, |group: &mut Group, count| {
        group.counters.dropped += u64::from(count);
        group.untold_drops = group.untold_drops.saturating_add(count);
    });
}

/// The messages and bytes that a put adds to its queue, which count against the queue's limits.
#[derive(Clone, Copy, Default, Debug)]
pub struct Wanted {
    /// The number of messages.
    pub messages: u64,
    /// The bytes of the records, and of blobs that do not count for the queue yet.
    pub bytes: u64,
}

impl Wanted {
    /// Describes records that refer to no blobs.
    #[inline]
    pub fn of(records: &Records<'_>) -> Self {
        Self { messages: records.count().into(), bytes: records.as_bytes().len() as u64 }
    }
}
